//! A rolling upgrade from `ALTHING_RELEASED`, and then a rolling restart. Sessions move with their clients while a node runs a release
//! before 0.5.0, and are relayed otherwise. No resumption may fail.

use std::process::Command;

use althing_tests::nemesis::crowd::Redirection;
use althing_tests::nemesis::plan::Kind;
use anyhow::{Result, ensure};

use super::{CLIENTS, HEAL_TIMEOUT, Scene, least_acknowledged};

/// Version 0.3 sends each push notification only once, so it cannot promise an alert for each text.
fn release_retries_pushes() -> Result<bool> {
    let version = Command::new(std::env::var("ALTHING_RELEASED")?).arg("--version").output()?;
    Ok(!version.stdout.starts_with(b"althing 0.3."))
}

impl Scene {
    pub(crate) async fn upgrade(&mut self) -> Result<()> {
        let nodes = self.nodes;
        let first_step_with_phones = if release_retries_pushes()? { 0 } else { nodes };
        for step in 0..2 * nodes {
            if step == first_step_with_phones {
                // Version 0.3 has not recorded which members want alerts.
                self.phones.revisit_rooms().await?;
                self.phones.start_writing();
            }
            let (node, is_upgraded) = (step % nodes, step >= nodes);
            // Sessions pass between the releases in both directions.
            for shift in 0..2 {
                let next =
                    |client: usize| (client, Redirection { node: (client + shift) % nodes, resumes: true });
                self.redirect((0..CLIENTS).map(next).collect()).await?;
            }
            if is_upgraded {
                self.aim(Kind::Terminate, node).await?;
            }
            let began = self.crowd.now();
            println!(
                "{:>4} s  {} node-{node}",
                began / 1_000,
                if is_upgraded { "Restart" } else { "Upgrade" }
            );
            ensure!(self.cluster.node_mut(node).terminate().await?, "the node did not report success");
            self.cluster.node_mut(node).set_binary(None);
            self.cluster.node_mut(node).restart().await?;
            self.cluster.until_settled().await?;
            self.until_served(self.crowd.now()).await?;
            self.faults.push((began, self.crowd.now()));
        }
        self.until(HEAL_TIMEOUT, "enough messages", |crowd| {
            let progress = crowd.progress();
            (progress.acknowledged < least_acknowledged()).then(|| progress.to_string())
        })
        .await
    }
}
