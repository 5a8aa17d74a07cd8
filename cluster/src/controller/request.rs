//! The requests between the controllers of two nodes, on the lane `store`. Their layouts never change; new cases are added at the end.

use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use futures_util::future::join_all;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::{Controller, ControllerError};
use crate::executor::{LaneService, TaskRefusal};
use crate::feature::Feature;
use crate::link::frame::Lane;
use crate::members::quorum::Quorum;
use crate::node_id::{Incarnation, NodeId};
use crate::raft::{StoreGroup, ask_member};
use crate::redundancy::Backlogs;
use crate::wire;

/// Time limit for a request. The leader may have to ask another node.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(6);
/// Time limit for a question.
const QUESTION_TIMEOUT: Duration = Duration::from_secs(2);

/// A request to the leader of `routes`. It is repeated until the reply is final, and a repetition does no harm.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum MemberRequest {
    /// Removes a member.
    Remove(NodeId),
    /// Sets the number of replicas.
    Replicas(u8),
    /// Requests or renews the permission for this incarnation of the sender to stop.
    Leave(Incarnation),
}

/// The answer to a [`MemberRequest`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum MemberReply {
    /// It is done, or permitted.
    Done,
    /// The node may stop, as all others do. Nobody takes its sessions.
    AllStop,
    /// It is not done yet. The text names what is missing.
    Wait(String),
    /// No leader has answered, for this reason.
    NoLeader(String),
    /// Nothing was done. Only a leader of 0.9.0 sends this, until it has reached the members that the text names.
    TooOld(String),
    /// It will not be done, for this reason.
    Refused(String),
}

/// A request to another controller.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
enum Question {
    /// Answer: [`MemberReply`].
    Member(MemberRequest),
    /// Answer: [`StoreReport`]; `None` unless the node leads `store`.
    Store,
    /// Answer: as [`ReplicaData::lacks`](super::ReplicaData::lacks).
    Lacks,
    /// Answer: [`Backlogs`].
    Backlogs,
    /// Answer: the running hash at this index, if the node knows it. Needs [`Feature::RunningHash`].
    Hash(u64),
    /// The sender has diverged, and stops. Answer: nothing. Needs [`Feature::RunningHash`].
    Diverged,
}

/// The state of `store` as its leader sees it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct StoreReport {
    pub(super) quorum: Quorum,
    /// The reason why the seats do not change yet.
    pub(super) waits: Option<String>,
}

impl Controller {
    /// Sends a request to the leader of `routes`, which may be this node.
    pub(crate) async fn request(&self, request: MemberRequest) -> MemberReply {
        let Some(leader) = self.parts.routes.leader() else {
            return MemberReply::NoLeader("the cluster has no leader".to_owned());
        };
        let name = self.parts.links.name(leader);

        let reply = if leader == self.own() {
            let reply = tokio::time::timeout(REQUEST_TIMEOUT, self.decide(leader, request)).await;
            reply.map_err(|_| ControllerError::NotDecided)
        } else {
            self.ask(leader, Question::Member(request), REQUEST_TIMEOUT).await
        };
        reply.unwrap_or_else(|why| {
            MemberReply::NoLeader(format!("the leader {name} is not responding: {why}"))
        })
    }

    /// The state of `store`; `None` if no replica answers that it leads.
    pub(super) async fn store_report(&self) -> Option<StoreReport> {
        self.find_store_leader().await.map(|(_, report)| report)
    }

    /// The leader of `store`, with its report.
    pub(super) async fn find_store_leader(&self) -> Option<(NodeId, StoreReport)> {
        if let Some(report) = self.own_store_report() {
            return Some((self.own(), report));
        }
        for node in self.parts.store.leader().into_iter().chain(self.parts.table.seats()) {
            if let Ok(Some(report)) = self.ask(node, Question::Store, QUESTION_TIMEOUT).await {
                return Some((node, report));
            }
        }
        None
    }

    /// The replication backlogs of the members of `store`, according to its `leader`.
    pub(super) async fn backlogs_of(&self, leader: NodeId) -> Result<Backlogs, ControllerError> {
        if leader == self.own() {
            return Ok(self.own_backlogs());
        }
        self.ask(leader, Question::Backlogs, QUESTION_TIMEOUT).await
    }

    /// The data that `node` lacks to be a replica.
    pub(super) async fn lacks_of(&self, node: NodeId) -> Option<String> {
        if node == self.own() {
            return self.own_lacks().await;
        }
        self.ask(node, Question::Lacks, QUESTION_TIMEOUT)
            .await
            .unwrap_or_else(|error| Some(error.to_string()))
    }

    /// The running hash of another replica at `index`; `None` if it does not respond, or does not know it.
    pub(super) async fn hash_of(&self, node: NodeId, index: u64) -> Option<u32> {
        self.ask(node, Question::Hash(index), QUESTION_TIMEOUT).await.ok().flatten()
    }

    /// Tells the other nodes why this one stops, for their health reports.
    pub(crate) async fn announce_divergence(&self) {
        let links = &self.parts.links;
        let peers = links.peers().into_iter().filter(|peer| links.peer_supports(*peer, Feature::RunningHash));
        // A node that misses this reports only that the replica is down.
        join_all(peers.map(|peer| self.ask::<()>(peer, Question::Diverged, QUESTION_TIMEOUT))).await;
    }

    fn own_store_report(&self) -> Option<StoreReport> {
        let view = self.store_members.view();
        let waits = self.store_waits.lock().clone();
        let mut quorum = Quorum::of(&view, self.alive);
        // With a short log, even a member that lacks few entries may need the whole store.
        for transfer in self.parts.store.transfers() {
            quorum.fit.remove(&transfer.member);
        }
        view.leads.then_some(StoreReport { quorum, waits })
    }

    async fn own_lacks(&self) -> Option<String> {
        match self.replica_data.get() {
            Some(replica_data) => replica_data.lacks().await,
            None => Some("it is starting".to_owned()),
        }
    }

    async fn ask<T: DeserializeOwned>(
        &self,
        node: NodeId,
        question: Question,
        deadline: Duration,
    ) -> Result<T, ControllerError> {
        let question = wire::encode(&question)?;
        let answer = ask_member::<StoreGroup>(&self.parts.links, node, question.into(), deadline).await?;
        Ok(wire::decode(&answer)?)
    }
}

#[async_trait]
impl LaneService for Controller {
    async fn answer(&self, from: NodeId, _: Lane, request: Bytes) -> Result<Bytes, TaskRefusal> {
        let answer =
            match wire::decode(&request).map_err(|error| TaskRefusal::Malformed(error.to_string()))? {
                Question::Member(request) => wire::encode(&self.decide(from, request).await),
                Question::Store => wire::encode(&self.own_store_report()),
                Question::Backlogs => wire::encode(&self.own_backlogs()),
                Question::Lacks => wire::encode(&self.own_lacks().await),
                Question::Hash(index) => wire::encode(&self.parts.checkpoints.hash_at(index)),
                Question::Diverged => {
                    self.record_difference(from);
                    Ok(Vec::new())
                }
            };
        answer.map(Bytes::from).map_err(|error| TaskRefusal::Failed(error.to_string()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn golden_bytes() {
        let member_requests = [
            MemberRequest::Remove(NodeId::new(7)),
            MemberRequest::Replicas(5),
            MemberRequest::Leave(Incarnation(2)),
        ];
        let questions = (member_requests.map(Question::Member), Question::Store, Question::Lacks);
        assert_eq!(wire::encode(&questions).unwrap(), [0, 0, 7, 0, 1, 5, 0, 2, 2, 1, 2]);
        assert_eq!(wire::encode(&Question::Backlogs).unwrap(), [3]);
        assert_eq!(wire::encode(&(Question::Hash(7), Question::Diverged)).unwrap(), [4, 7, 5]);
        let with_text = [MemberReply::Wait, MemberReply::NoLeader, MemberReply::TooOld, MemberReply::Refused];
        let replies = (MemberReply::Done, MemberReply::AllStop, with_text.map(|reply| reply(String::new())));
        assert_eq!(wire::encode(&replies).unwrap(), [0, 1, 2, 0, 3, 0, 4, 0, 5, 0]);
        let one = std::collections::BTreeSet::from([NodeId::new(7)]);
        let report = StoreReport { quorum: Quorum { voters: vec![one.clone()], fit: one }, waits: None };
        assert_eq!(wire::encode(&report).unwrap(), [1, 1, 7, 1, 7, 0]);
    }
}
