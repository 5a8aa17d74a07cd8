//! Makes this node the only voter of a group without the consent of a majority, before the group is started.
//!
//! This breaks Raft's promise: entries that the other voters have committed without this node are lost. Each function can be repeated.

use std::collections::{BTreeMap, BTreeSet};
use std::io;

use openraft::alias::{EntryOf, LogIdOf, StoredMembershipOf};
use openraft::impls::leader_id_adv::LeaderId;
use openraft::storage::{
    RaftLogReader as _, RaftLogStorage as _, RaftLogStorageExt as _, RaftStateMachine as _,
};
use openraft::{EntryPayload, Membership, Vote};

use super::snapshot::RouteSnapshotMeta;
use super::{LogStore, Member, RouteGroup, RouteSnapshot, RouteStateMachine, StoreGroup, StoreMachine};
use crate::node_id::NodeId;
use crate::routes::RouteTable;

/// The new term is higher by this number, and so higher than any that the lost voters have reached.
const TERM_GAP: u64 = 1 << 20;
/// The log of `routes` continues after a gap of this many entries. Rows of the store may name binds that this node has not seen, and
/// a new bind must be later than those.
const INDEX_GAP: u64 = 1 << 32;

fn membership(node: NodeId, member: &Member) -> io::Result<Membership<NodeId, Member>> {
    Membership::new(vec![BTreeSet::from([node])], BTreeMap::from([(node, member.clone())]))
        .map_err(io::Error::other)
}

/// Replaces the log and the state of `routes` by a snapshot with `table`.
pub(crate) async fn take_routes(
    log: &mut LogStore<RouteGroup>,
    machine: &mut RouteStateMachine,
    table: RouteTable,
    node: NodeId,
    member: &Member,
) -> io::Result<()> {
    let vote = log.get_log_reader().await.read_vote().await?;
    let term = vote.map_or(0, |vote| vote.leader_id.term) + TERM_GAP;
    log.save_vote(&Vote::new(term, node)).await?;
    let index = log.get_log_state().await?.last_log_id.map_or(0, |id| id.index) + INDEX_GAP;
    let id = LogIdOf::<RouteGroup>::new(LeaderId { term, node_id: node }, index);
    let last_membership = StoredMembershipOf::<RouteGroup>::new(Some(id), membership(node, member)?);
    let meta = RouteSnapshotMeta { last_log_id: Some(id), last_membership };
    machine.install_snapshot(&meta, RouteSnapshot::Table(Box::new(table))).await?;
    log.purge(id).await
}

/// Appends the new membership to the log of `store`. All entries before it are committed with it, also those of which this node has
/// not learned that they were.
pub(crate) async fn take_store(
    log: &mut LogStore<StoreGroup>,
    machine: &mut StoreMachine,
    node: NodeId,
    member: &Member,
) -> io::Result<()> {
    let vote = log.get_log_reader().await.read_vote().await?;
    let term = vote.map_or(0, |vote| vote.leader_id.term) + TERM_GAP;
    log.save_vote(&Vote::new(term, node)).await?;
    let (logged, (applied, _)) = (log.get_log_state().await?.last_log_id, machine.applied_state().await?);
    // A crash after the installation of a snapshot leaves the rows ahead of the log.
    if let Some(applied) = applied.filter(|applied| logged < Some(*applied)) {
        log.purge(applied).await?;
    }
    let index = logged.max(applied).map_or(0, |id| id.index + 1);
    let entry = EntryOf::<StoreGroup> {
        log_id: LogIdOf::<StoreGroup>::new(LeaderId { term, node_id: node }, index),
        payload: EntryPayload::Membership(membership(node, member)?),
    };
    log.blocking_append([entry]).await.map_err(io::Error::other)
}
