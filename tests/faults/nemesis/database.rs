//! The faults of PostgreSQL. After each of them, there is a primary with a synchronous standby again.

use std::fmt;
use std::time::Duration;

use althing_tests::cluster::DOWN;
use althing_tests::deadline::number;
use althing_tests::nemesis::plan::{Fault, Kind};
use anyhow::{Context, Result, bail, ensure};
use tokio::time::sleep;

use super::Scene;

/// The numbers of the faults of the database.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct DatabaseFaults {
    kills: usize,
    standby_kills: usize,
    failovers: usize,
}

impl DatabaseFaults {
    pub(crate) fn has_failed_over(self) -> bool {
        self.failovers > 0
    }

    pub(crate) fn is_enough(self) -> bool {
        self.kills > 0 && self.failovers == 1
    }
}

impl fmt::Display for DatabaseFaults {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let DatabaseFaults { kills, standby_kills, failovers } = self;
        write!(f, "kills {kills} standby kills {standby_kills} failovers {failovers}")
    }
}

impl Scene {
    pub(crate) async fn inject_into_database(&mut self, Fault { kind, node, hold, .. }: Fault) -> Result<()> {
        let (Some(database), Some(counts)) = (&mut self.database, &mut self.database_faults) else {
            bail!("the nodes use no database");
        };
        let outage = Duration::from_secs(number("ALTHING_NEMESIS_OUTAGE_S", 6) as u64) + hold;
        match kind {
            Kind::RestartDatabase | Kind::KillDatabase => {
                database.primary.kill();
                if kind == Kind::KillDatabase {
                    sleep(outage).await;
                }
                database.primary.restart();
                counts.kills += 1;
            }
            Kind::KillDatabaseAndNode => {
                database.primary.kill();
                self.cluster.node_mut(node).kill()?;
                sleep(DOWN + hold).await;
                self.cluster.node_mut(node).spawn()?;
                database.primary.restart();
                counts.kills += 1;
            }
            Kind::KillStandby => {
                database.standby.kill();
                sleep(outage).await;
                database.standby.restart();
                counts.standby_kills += 1;
            }
            Kind::Failover => {
                let next = database.next_standby();
                database.fail_over(next);
                counts.failovers += 1;
            }
            other => bail!("{other:?} is no fault of the database"),
        }
        database.until_synchronous().await?;
        for node in &mut self.cluster.nodes_mut()[..self.nodes] {
            // This fails if the node has exited.
            node.until_ready().await?;
        }
        self.until_healed().await?;
        for node in 0..self.nodes {
            let lost = self.cluster.metric(node, "althing_database_lost_commits_total").await;
            ensure!(lost.context("the node uses no database")? == 0.0, "node-{node} reports lost commits");
        }
        Ok(())
    }
}
