//! A rolling upgrade from `ALTHING_RELEASED`, and then a rolling restart. No resumption may fail.

use althing_tests::nemesis::crowd::Redirection;
use althing_tests::nemesis::plan::Kind;
use anyhow::{Result, ensure};

use super::{CLIENTS, HEAL_TIMEOUT, Scene, least_acknowledged};

impl Scene {
    pub(crate) async fn upgrade(&mut self) -> Result<()> {
        let nodes = self.nodes;
        for step in 0..2 * nodes {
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
