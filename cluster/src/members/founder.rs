//! Founds a cluster from the rows of a single server, when the operator runs `althing cluster init`.
//!
//! These rows are in no log. A node that replayed the log of `store` from its start would lack them, and nothing would
//! notice. So the log is purged first, which makes each new member get a snapshot. A node admits nobody until it has a
//! cluster ID, and the ID is stored last.
//!
//! | after a crash the node has       | at its next start it                              |
//! |----------------------------------|---------------------------------------------------|
//! | rows without a mark              | discards its logs and waits for the command again |
//! | a mark, but no cluster ID        | purges the log and stores an ID by itself         |
//! | a cluster ID                     | starts like any member                            |

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;

use async_trait::async_trait;
use tokio::sync::{mpsc, oneshot};

use super::bootstrap::{Bootstrap, BootstrapError, Bootstrapped, Waiting};
use super::group::GroupError;
use super::identity::ClusterIdentity;
use super::plan;
use crate::raft::Member;

/// The discovery answer of a node with the rows of a single server. All releases wait for a node that does not say
/// that it is empty.
pub(super) const HAS_ROWS: &str =
    "it has the data of a single server, and is waiting for `althing cluster init`";
/// The reason for waiting that this node reports.
const AWAITED: &str = "`althing cluster init` on this node, which has the data of a single server";

/// The replica and the log of `store` on the founding node.
#[async_trait]
pub trait FounderStore: Send + Sync {
    /// Removes everything from the rows that refers to a session. The bind indexes of a cluster begin anew.
    ///
    /// # Errors
    /// An error of the store.
    async fn clear_sessions(&self) -> io::Result<()>;

    /// Takes a snapshot and deletes the start of the log. That is on disk when this returns.
    ///
    /// # Errors
    /// [`GroupError::Failed`], if the group has stopped.
    async fn purge_log(&self) -> Result<(), GroupError>;
}

/// Why `althing cluster init` has not founded a cluster.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum InitError {
    /// The node has a cluster ID.
    #[error("this node already belongs to a cluster")]
    Member,
    /// The node has no rows of a single server.
    #[error(
        "this node has no data from a single server: run the command on the node that has it. Empty nodes \
         form a cluster automatically"
    )]
    NoRows,
    /// Not all other nodes are known to be empty.
    #[error("no cluster was created: all other nodes in cluster.initial must be running and empty. {0}")]
    Blocked(String),
    /// The node has failed.
    #[error("{0}")]
    Failed(String),
}

type Reply = oneshot::Sender<Result<(), InitError>>;

/// Passes the operator's command to the [`Founder`].
pub struct Init {
    has_rows: bool,
    requests: mpsc::Sender<Reply>,
    identity: Arc<dyn ClusterIdentity>,
}

impl Init {
    /// Whether the node has started with the rows of a single server.
    pub fn has_rows(&self) -> bool {
        self.has_rows
    }

    /// Founds the cluster. Returns when other nodes can join it.
    ///
    /// # Errors
    /// [`InitError`].
    pub async fn run(&self) -> Result<(), InitError> {
        let (reply, answer) = oneshot::channel();
        if self.requests.send(reply).await.is_ok()
            && let Ok(result) = answer.await
        {
            return result;
        }
        Err(if self.identity.cluster().is_some() { InitError::Member } else { InitError::NoRows })
    }
}

/// The steps before [`Bootstrap::run`] for a node that was a single server.
pub(crate) struct Founder {
    has_rows: bool,
    store: Arc<dyn FounderStore>,
    requests: mpsc::Receiver<Reply>,
}

impl Founder {
    /// `has_rows` says whether the node has started with the rows of a single server.
    pub(crate) fn new(
        has_rows: bool,
        store: Arc<dyn FounderStore>,
        identity: Arc<dyn ClusterIdentity>,
    ) -> (Self, Init) {
        let (init_requests, requests) = mpsc::channel(1);
        (Founder { has_rows, store, requests }, Init { has_rows, requests: init_requests, identity })
    }

    /// As [`Bootstrap::run`]. A node with the rows of a single server first waits for [`Init::run`].
    ///
    /// # Errors
    /// [`BootstrapError`]: an operator has to act.
    pub(crate) async fn bootstrap(mut self, bootstrap: &Bootstrap) -> Result<Bootstrapped, BootstrapError> {
        if self.has_rows {
            let reply = self.wait_for_command(bootstrap).await?;
            bootstrap.status.send_replace("`althing cluster init` to finish".to_owned());
            let bootstrapped = match self.store.clear_sessions().await {
                Ok(()) => self.found(bootstrap).await,
                Err(error) => Err(error.into()),
            };
            let result =
                bootstrapped.as_ref().map(drop).map_err(|error| InitError::Failed(error.to_string()));
            // The command may have stopped waiting.
            let _ = reply.send(result);
            return bootstrapped;
        }
        if is_interrupted(bootstrap).await? {
            return self.found(bootstrap).await;
        }
        drop(self);
        bootstrap.run().await
    }

    /// Refuses commands until one comes while all other nodes are empty.
    async fn wait_for_command(&mut self, bootstrap: &Bootstrap) -> Result<Reply, BootstrapError> {
        tracing::info!(
            "this node has single-server data: run `althing cluster init` to bootstrap the cluster from it"
        );
        bootstrap.status.send_replace(AWAITED.to_owned());

        let mut waiting = Waiting::new(&bootstrap.status);
        let initial: Vec<String> = bootstrap.initial.iter().map(|seed| seed.name.clone()).collect();
        let mut request: Option<Reply> = None;
        loop {
            // After the command has come, so that no older answer counts.
            let heard = bootstrap.hear().await;
            let obstacles = plan::init_obstacles(&bootstrap.own, &initial, &heard);
            let obstacles = match obstacles {
                Ok(obstacles) => {
                    obstacles.iter().map(|(name, why)| format!("{name}: {why}")).collect::<Vec<_>>()
                }
                Err(error) => {
                    if let Some(reply) = request {
                        let _ = reply.send(Err(InitError::Failed(error.to_string())));
                    }
                    return Err(error.into());
                }
            };

            match request.take() {
                Some(reply) if obstacles.is_empty() => return Ok(reply),
                Some(reply) => drop(reply.send(Err(InitError::Blocked(obstacles.join("; "))))),
                None => {}
            }

            let reasons = [vec![AWAITED.to_owned()], obstacles].concat().join("; ");
            tokio::select! {
                () = waiting.pause(&reasons) => {}
                Some(reply) = self.requests.recv() => request = Some(reply),
            }
        }
    }

    /// Starts the groups with this node as their only member. Each step can be repeated.
    async fn found(&self, bootstrap: &Bootstrap) -> Result<Bootstrapped, BootstrapError> {
        let own = Member { name: bootstrap.own.name.clone(), address: bootstrap.own.address.clone() };
        for group in &bootstrap.groups {
            group.initialize(BTreeMap::from([(bootstrap.own.node, own.clone())])).await?;
        }
        self.store.purge_log().await?;
        // The groups have data and the node has no cluster ID, so this completes the founding.
        bootstrap.run().await
    }
}

/// Whether the node was stopped while it founded a cluster as its only member. It may have been empty, but then a
/// purged log does no harm.
async fn is_interrupted(bootstrap: &Bootstrap) -> Result<bool, BootstrapError> {
    let Some(routes) = bootstrap.groups.first() else { return Ok(false) };
    Ok(bootstrap.identity.cluster().is_none()
        && routes.is_initialized().await?
        && routes.view().members.len() <= 1)
}

#[cfg(test)]
mod tests {
    use parking_lot::Mutex;
    use tokio::sync::watch;

    use super::super::message::{Answer, Question};
    use super::super::{Asker, Change, Group, GroupName, GroupView, NodeAddress, Seed};
    use super::*;
    use crate::link::hello::ClusterId;
    use crate::node_id::{Incarnation, NodeId};

    /// The disk of a node that is alone in `cluster.initial`. It records the steps.
    #[derive(Default)]
    struct Disk(Mutex<Vec<&'static str>>);

    impl Disk {
        fn record(&self, step: &'static str) {
            let mut steps = self.0.lock();
            if !steps.contains(&step) {
                steps.push(step);
            }
        }
    }

    #[async_trait]
    impl FounderStore for Disk {
        async fn clear_sessions(&self) -> io::Result<()> {
            self.record("clear");
            Ok(())
        }

        async fn purge_log(&self) -> Result<(), GroupError> {
            self.record("purge");
            Ok(())
        }
    }

    impl ClusterIdentity for Disk {
        fn cluster(&self) -> Option<ClusterId> {
            self.0.lock().contains(&"admit").then_some(ClusterId(7))
        }

        fn store(&self, _: ClusterId) -> io::Result<()> {
            self.record("admit");
            Ok(())
        }
    }

    #[async_trait]
    impl Group for Disk {
        fn name(&self) -> GroupName {
            GroupName::Routes
        }

        fn view(&self) -> GroupView {
            GroupView::default()
        }

        async fn is_initialized(&self) -> Result<bool, GroupError> {
            Ok(self.0.lock().contains(&"initialize"))
        }

        async fn initialize(&self, _: BTreeMap<NodeId, Member>) -> Result<(), GroupError> {
            self.record("initialize");
            Ok(())
        }

        async fn change(&self, _: Change) -> Result<(), GroupError> {
            Ok(())
        }
    }

    #[async_trait]
    impl Asker for Disk {
        async fn ask(&self, _: &Seed, _: &Question) -> Result<Answer, String> {
            Err("there is no other node".to_owned())
        }

        fn set_cluster(&self, _: ClusterId) {}
    }

    fn bootstrap(disk: &Arc<Disk>) -> Bootstrap {
        let name = "a-0".to_owned();
        let address = "h:1".to_owned();
        Bootstrap {
            own: NodeAddress { node: NodeId::new(1), name: name.clone(), address: address.clone() },
            incarnation: Incarnation(1),
            initial: vec![Seed { name, address }],
            known: Vec::new(),
            groups: vec![disk.clone()],
            identity: disk.clone(),
            asker: disk.clone(),
            fresh: ClusterId(7),
            status: watch::Sender::default(),
        }
    }

    const STEPS: [&str; 4] = ["clear", "initialize", "purge", "admit"];

    #[tokio::test]
    async fn the_log_is_purged_before_anybody_is_admitted() {
        let disk = Arc::new(Disk::default());
        let ((founder, init), bootstrap) = (Founder::new(true, disk.clone(), disk.clone()), bootstrap(&disk));
        let (bootstrapped, first, second) =
            tokio::join!(biased; founder.bootstrap(&bootstrap), init.run(), init.run());
        assert_eq!(bootstrapped.unwrap(), Bootstrapped::Founded(ClusterId(7)));
        assert_eq!((first, second), (Ok(()), Err(InitError::Member)));
        assert_eq!(*disk.0.lock(), STEPS);
    }

    #[tokio::test]
    async fn the_log_is_purged_after_a_crash_too() {
        for done in 2..STEPS.len() {
            let disk = Arc::new(Disk(Mutex::new(STEPS[..done].to_vec())));
            let (founder, _) = Founder::new(false, disk.clone(), disk.clone());
            founder.bootstrap(&bootstrap(&disk)).await.unwrap();
            assert_eq!(*disk.0.lock(), STEPS);
        }
    }
}
