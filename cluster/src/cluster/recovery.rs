//! `althing cluster recover`: the last replica continues the cluster as its only member.
//!
//! The running node only records the decision in a file. The next process has new IDs for itself and the cluster, rewrites the
//! logs before it starts the groups, and deletes the file last. So a crash at any step leads to the same result.
//!
//! The new process takes these steps:
//!
//! 1. It generates a new node ID and a new upper half of the cluster ID, so that the lost nodes are rejected if they return.
//!    Empty nodes and spares recognize their cluster by the lower half and follow; replicas keep their data and wait. With
//!    PostgreSQL the cluster ID is kept, because the database records it.
//! 2. It replaces the `routes` log with a snapshot that has no sessions, all former IDs removed, and itself as the only voter.
//!    The index jumps by 2^32, since the store may reference binds that this node never saw.
//! 3. It appends the same membership to the `store` log, which commits all the entries that it has.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io;
use std::path::Path;

use futures_util::future::join_all;
use serde::{Deserialize, Serialize};

use super::{Cluster, MemberView};
use crate::controller::MembershipState;
use crate::lease::{LeaseState, boot_time};
use crate::link::hello::ClusterId;
use crate::members::identity::replace;
use crate::members::message::{Answer, Question};
use crate::members::state::LAST_INCARNATION;
use crate::members::{Asker, ClusterIdentity, Seed, quorum};
use crate::node_id::NodeId;
use crate::routes::command::NodeDown;
use crate::routes::{Amend, BindIndex, RouteTable};
use crate::{blocking, wire};

const FILE: &str = "recovery";

/// The data and the members that a recovery on this node would start from.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecoverySurvey {
    /// The index of the last entry in this node's log of `store`.
    pub last_entry: u64,
    /// Seconds since this process last had contact with a majority; `None` if it never had.
    pub seconds_alone: Option<u64>,
    /// The other members, in the order of their names.
    pub others: Vec<SurveyedMember>,
}

/// Another member, as a recovery finds it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SurveyedMember {
    /// Its name.
    pub name: String,
    /// The state of its data.
    pub remains: Remains,
}

/// The state of a member's data.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Remains {
    /// No node of this cluster answers at its address.
    Silent,
    /// A node without data answers under its name.
    Empty,
    /// It runs, and has no copy of the store.
    Spare,
    /// It runs, and has a copy of the store.
    Replica,
}

/// Why the cluster is not recovered from this node.
#[derive(Debug, thiserror::Error)]
pub enum RecoveryError {
    /// The node has a lease, or had one a moment ago.
    #[error("this node is in contact with a quorum, or was a moment ago: see `althing cluster status`")]
    HasLease,
    /// Enough replicas run.
    #[error(
        "a majority of the replicas is running with its data, so the cluster will recover automatically: see \
         `althing cluster status`"
    )]
    HasMajority,
    /// The node is empty, a spare, or removed.
    #[error("this node has no copy of the store: run the command on a replica that still has its data")]
    NoReplica,
    /// A node has data of this cluster that are later than those of this node.
    #[error(
        "{0} has become a member without this node knowing, so the cluster was recovered or has continued \
         elsewhere: see `althing cluster status` there. To discard its data, stop it and rerun the command"
    )]
    Outdated(String),
    /// The decision cannot be written.
    #[error("the recovery cannot be recorded in the data directory: {0}")]
    Disk(#[from] io::Error),
}

/// The content of the file: the facts that the recovered cluster keeps from the route table.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Recovery {
    /// All node IDs so far. Their logs may have entries that the recovered cluster lacks.
    removed: BTreeSet<NodeId>,
    version: u16,
    replicas: u8,
}

/// Whether the node with its logs in `dir` is to recover its cluster at this start. It then needs a new node ID: with the old one, it
/// would follow a leader that the lost nodes elect if they return.
///
/// # Errors
/// An error of the file system.
pub fn is_recovering(dir: &Path) -> io::Result<bool> {
    dir.join(FILE).try_exists()
}

impl Recovery {
    /// The recorded decision, if there is one. Blocks.
    pub(super) fn read(dir: &Path) -> io::Result<Option<Self>> {
        let path = dir.join(FILE);
        let bytes = match fs::read(&path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            read => read?,
        };
        let damaged =
            |_| io::Error::new(io::ErrorKind::InvalidData, format!("{} is damaged", path.display()));
        wire::decode(&bytes).map(Some).map_err(damaged)
    }

    /// Records that both logs are rewritten. Blocks.
    pub(super) fn finish(dir: &Path) -> io::Result<()> {
        fs::remove_file(dir.join(FILE))?;
        File::open(dir)?.sync_all()
    }

    /// The route table with which the cluster continues.
    pub(super) fn table(&self) -> RouteTable {
        let mut table = RouteTable::default();
        // Only commands about sessions use their position.
        let at = BindIndex(0);
        table.apply(at, Amend::Version { version: self.version, replicas: self.replicas }.into());
        for node in &self.removed {
            table.apply(at, NodeDown { node: *node, incarnation: LAST_INCARNATION }.into());
        }
        table
    }
}

impl Cluster {
    /// Asks the other members, and checks that this node can recover the cluster. Changes nothing.
    ///
    /// # Errors
    /// [`RecoveryError`].
    pub async fn survey_recovery(&self) -> Result<RecoverySurvey, RecoveryError> {
        self.ensure_without_lease()?;
        let own = self.node();
        let store = self.parts.store_group.numbers();
        let is_member = *self.controller.membership_state.borrow() == MembershipState::Member;
        let has_copy = is_member && self.store_log().is_replica();
        if !has_copy {
            return Err(RecoveryError::NoReplica);
        }
        let cluster = self.parts.identity.cluster().ok_or(RecoveryError::NoReplica)?;

        let members: Vec<MemberView> = self.members().into_iter().filter(|member| member.id != own).collect();
        let found =
            join_all(members.iter().map(|member| self.remains_of(member, cluster, &store.voters))).await;
        let mut others = Vec::new();
        let mut running = BTreeSet::from([own]);
        for (member, remains) in members.into_iter().zip(found) {
            let remains = remains?;
            if matches!(remains, Remains::Spare | Remains::Replica) {
                running.insert(member.id);
            }
            others.push(SurveyedMember { name: member.name, remains });
        }

        let majorities = [self.parts.route_group.majorities(), self.parts.store_group.majorities()].concat();
        if majorities.iter().all(|voters| quorum::may_fail(voters, |node| running.contains(&node)) >= 0) {
            return Err(RecoveryError::HasMajority);
        }

        // Check again, because the responses have taken time.
        self.ensure_without_lease()?;
        let seconds_alone = self.controller.served_at().map(|at| boot_time().saturating_sub(at).as_secs());
        Ok(RecoverySurvey { last_entry: store.last_log, seconds_alone, others })
    }

    /// As [`Cluster::survey_recovery`], and records that the next process of this node recovers the cluster.
    ///
    /// # Errors
    /// [`RecoveryError`].
    pub async fn begin_recovery(&self) -> Result<RecoverySurvey, RecoveryError> {
        let survey = self.survey_recovery().await?;
        let state = self.controller.state();
        let store = self.parts.store_group.numbers();
        let known =
            state.members.keys().chain(state.states.keys()).chain(&store.voters).chain(&store.learners);
        let metadata = &state.metadata;
        let recovery = Recovery {
            removed: known.copied().collect(),
            version: metadata.version,
            replicas: metadata.replicas,
        };
        let path = self.parts.dir.join(FILE);
        let bytes = wire::encode(&recovery).map_err(io::Error::other)?;
        blocking::run(move || replace(&path, &bytes)).await??;
        self.parts.recovering.send_replace(true);
        Ok(survey)
    }

    /// Returns when [`Cluster::begin_recovery`] has succeeded. The process has to be replaced then.
    pub async fn recovery_begun(&self) {
        // This cannot fail, because `self` has the sender.
        let _ = self.parts.recovering.subscribe().wait_for(|has_begun| *has_begun).await;
    }

    fn ensure_without_lease(&self) -> Result<(), RecoveryError> {
        if self.parts.lease.state() == LeaseState::Lost { Ok(()) } else { Err(RecoveryError::HasLease) }
    }

    async fn remains_of(
        &self,
        member: &MemberView,
        cluster: ClusterId,
        replicas: &[NodeId],
    ) -> Result<Remains, RecoveryError> {
        let seed = Seed { name: member.name.clone(), address: member.address.clone() };
        let Ok(Answer::Iam(iam)) = Asker::ask(&*self.parts.links, &seed, &Question::Whoami).await else {
            return Ok(Remains::Silent);
        };
        if !iam.initialized {
            Ok(Remains::Empty)
        } else if !iam.cluster.is_some_and(|other| other.has_origin_of(cluster)) {
            Ok(Remains::Silent)
        } else if iam.cluster != Some(cluster) {
            Err(RecoveryError::Outdated(member.name.clone()))
        } else if iam.node == member.id {
            Ok(if replicas.contains(&member.id) { Remains::Replica } else { Remains::Spare })
        } else if self.parts.route_group.metrics().membership_config.get_node(&iam.node).is_some() {
            // For a short time, a node and its successor are both members.
            Ok(Remains::Silent)
        } else {
            Err(RecoveryError::Outdated(member.name.clone()))
        }
    }
}
