//! The requests between the stewards of two nodes, on the lane `store`. Their layouts never change; new cases are added at the end.

use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::Steward;
use crate::executor::{LaneService, TaskRefusal};
use crate::link::frame::Lane;
use crate::members::quorum::Quorum;
use crate::node_id::{Incarnation, NodeId};
use crate::raft::{StoreGroup, ask_member};
use crate::routes::roster::ROSTER_SINCE;
use crate::wire;

/// Time limit for a petition. The leader may have to ask another node.
const PETITION: Duration = Duration::from_secs(6);
/// Time limit for a question.
const QUESTION: Duration = Duration::from_secs(2);

/// A request to the leader of `routes`. It is repeated until the verdict is final, and a repetition does no harm.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Petition {
    /// Removes a member.
    Remove(NodeId),
    /// Sets the number of replicas.
    Replicas(u8),
    /// Requests or renews the permission for this incarnation of the sender to stop.
    Leave(Incarnation),
}

/// The answer to a [`Petition`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Verdict {
    /// It is done, or permitted.
    Done,
    /// The node may stop, as all others do. Nobody takes its sessions.
    AllStop,
    /// It is not done yet. The text names what is missing.
    Wait(String),
    /// No leader has answered, for this reason.
    NoLeader(String),
    /// The cluster has nodes of an older release, which this text names. Nothing was done.
    TooOld(String),
    /// It will not be done, for this reason.
    Refused(String),
}

/// A request to another steward.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
enum Question {
    /// Answer: [`Verdict`].
    Petition(Petition),
    /// Answer: [`StoreReport`]; `None` unless the node leads `store`.
    Store,
    /// Answer: as [`Holdings::lacks`](super::Holdings::lacks).
    Lacks,
}

/// The state of `store` as its leader sees it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct StoreReport {
    pub(super) quorum: Quorum,
    /// The reason why the seats do not change yet.
    pub(super) waits: Option<String>,
}

impl Steward {
    /// Sends a petition to the leader of `routes`, which may be this node.
    pub(crate) async fn petition(&self, petition: Petition) -> Verdict {
        let links = &self.reach.links;
        let Some(leader) = self.reach.routes.leader() else {
            return Verdict::NoLeader("the cluster has no leader".to_owned());
        };
        let name = links.name(leader);

        let verdict = if leader == self.own() {
            let verdict = tokio::time::timeout(PETITION, self.decide(leader, petition)).await;
            verdict.map_err(|_| "it cannot write its log".to_owned())
        } else if links.is_connected(leader) && links.spoken_by(leader) < ROSTER_SINCE {
            Ok(Verdict::TooOld(name.clone()))
        } else {
            self.ask(leader, Question::Petition(petition), PETITION).await
        };
        verdict.unwrap_or_else(|why| Verdict::NoLeader(format!("the leader {name} does not answer: {why}")))
    }

    /// The state of `store`; `None` if no replica answers that it leads.
    pub(super) async fn store_report(&self) -> Option<StoreReport> {
        if let Some(report) = self.own_store_report() {
            return Some(report);
        }
        for node in self.reach.store.leader().into_iter().chain(self.reach.table.seats()) {
            if let Ok(Some(report)) = self.ask(node, Question::Store, QUESTION).await {
                return Some(report);
            }
        }
        None
    }

    /// The data that `node` lacks to be a replica.
    pub(super) async fn lacks_of(&self, node: NodeId) -> Option<String> {
        if node == self.own() {
            return self.own_lacks().await;
        }
        self.ask(node, Question::Lacks, QUESTION).await.unwrap_or_else(Some)
    }

    fn own_store_report(&self) -> Option<StoreReport> {
        let view = self.store_members.view();
        let waits = self.store_waits.lock().clone();
        view.leads.then(|| StoreReport { quorum: Quorum::of(&view, self.alive), waits })
    }

    async fn own_lacks(&self) -> Option<String> {
        match self.holdings.get() {
            Some(holdings) => holdings.lacks().await,
            None => Some("it is starting".to_owned()),
        }
    }

    async fn ask<T: DeserializeOwned>(
        &self,
        node: NodeId,
        question: Question,
        deadline: Duration,
    ) -> Result<T, String> {
        let question = wire::encode(&question).map_err(|error| error.to_string())?;
        let answer = ask_member::<StoreGroup>(&self.reach.links, node, question.into(), deadline).await;
        wire::decode(&answer.map_err(|error| error.to_string())?).map_err(|error| error.to_string())
    }
}

#[async_trait]
impl LaneService for Steward {
    async fn answer(&self, from: NodeId, _: Lane, request: Bytes) -> Result<Bytes, TaskRefusal> {
        let answer =
            match wire::decode(&request).map_err(|error| TaskRefusal::Malformed(error.to_string()))? {
                Question::Petition(petition) => wire::encode(&self.decide(from, petition).await),
                Question::Store => wire::encode(&self.own_store_report()),
                Question::Lacks => wire::encode(&self.own_lacks().await),
            };
        answer.map(Bytes::from).map_err(|error| TaskRefusal::Failed(error.to_string()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn golden_bytes() {
        let petitions =
            [Petition::Remove(NodeId::new(7)), Petition::Replicas(5), Petition::Leave(Incarnation(2))];
        let questions = (petitions.map(Question::Petition), Question::Store, Question::Lacks);
        assert_eq!(wire::encode(&questions).unwrap(), [0, 0, 7, 0, 1, 5, 0, 2, 2, 1, 2]);
        let with_text = [Verdict::Wait, Verdict::NoLeader, Verdict::TooOld, Verdict::Refused];
        let verdicts = (Verdict::Done, Verdict::AllStop, with_text.map(|verdict| verdict(String::new())));
        assert_eq!(wire::encode(&verdicts).unwrap(), [0, 1, 2, 0, 3, 0, 4, 0, 5, 0]);
        let one = std::collections::BTreeSet::from([NodeId::new(7)]);
        let report = StoreReport { quorum: Quorum { voters: vec![one.clone()], fit: one }, waits: None };
        assert_eq!(wire::encode(&report).unwrap(), [1, 1, 7, 1, 7, 0]);
    }
}
