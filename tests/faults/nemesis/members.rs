//! The faults that change the members. After each of them, the cluster has the same five names again.

use std::time::Duration;

use althing_tests::nemesis::plan::{Fault, Kind};
use anyhow::{Result, bail, ensure};

use super::Scene;

pub(crate) const ALL: [usize; 5] = [0, 1, 2, 3, 4];

impl Scene {
    pub(crate) async fn change_members(&mut self, Fault { kind, node, hold, .. }: Fault) -> Result<()> {
        let (via, victim) = ((node + 2) % ALL.len(), (node + 1) % ALL.len());
        match kind {
            Kind::Drain => self.cluster.drain_and_stop(node).await?,
            Kind::Wipe => {
                self.cluster.node_mut(node).kill()?;
                std::fs::remove_dir_all(self.cluster.node(node).setup().data())?;
            }
            Kind::KillAndRemove => {
                self.cluster.node_mut(node).kill()?;
                self.cluster.remove(node, via).await?;
            }
            Kind::Remove | Kind::RemoveAndKill => {
                if kind == Kind::RemoveAndKill {
                    self.kill_during(&["cluster", "remove", &format!("node-{node}")], (via, victim), hold)
                        .await?;
                } else {
                    self.cluster.remove(node, via).await?;
                }
                ensure!(self.cluster.node_mut(node).terminate().await?, "the node did not report success");
            }
            Kind::ReplicasAndKill => {
                self.replicas = if self.replicas == 3 { 5 } else { 3 };
                let replicas = self.replicas.to_string();
                self.kill_during(&["cluster", "replicas", &replicas], (via, node), hold).await?;
            }
            other => bail!("{other:?} changes no members"),
        }
        if kind != Kind::ReplicasAndKill {
            self.cluster.node_mut(node).restart().await?;
        }
        self.until_healed().await
    }

    /// Runs a command on `via`. After `delay`, `victim` is killed and started again.
    async fn kill_during(
        &mut self,
        arguments: &[&str],
        (via, victim): (usize, usize),
        delay: Duration,
    ) -> Result<()> {
        let mut command = tokio::process::Command::new(althing_tests::setup::binary()?);
        command.args(arguments).arg("--config").arg(self.cluster.node(via).setup().file()).kill_on_drop(true);
        let command = althing_tests::deadline::within_time(super::HEAL_TIMEOUT, "the command", async {
            Ok(command.output().await?)
        });
        let killing = async {
            tokio::time::sleep(delay).await;
            self.cluster.node_mut(victim).kill()?;
            self.cluster.node_mut(victim).restart().await
        };
        let (output, ()) = tokio::try_join!(command, killing)?;
        ensure!(output.status.success(), "{arguments:?}: {output:?}");
        Ok(())
    }
}
