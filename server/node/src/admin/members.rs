//! Answers the requests that change the members. Each returns within seconds, and the command line repeats it until it is done.

use std::sync::Arc;

use anyhow::{Context, bail};

use althing_cluster::cluster::{Cluster, GroupNumbers};
use althing_cluster::controller::{MemberReply, MemberRequest};
use althing_cluster::lease::LeaseState;
use althing_engine::core::context::NodeContext;

use super::protocol::Answer;
use crate::database::Database;
use crate::drain::{Drain, DrainStage};

/// The parts of a node that these requests need.
#[derive(Debug, Clone, Default)]
pub struct Members {
    /// `None` for a single server.
    pub cluster: Option<Arc<Cluster>>,
    /// `None` unless the store is PostgreSQL.
    pub database: Option<Arc<Database>>,
    /// The stage of the node.
    pub drain: Drain,
}

impl Members {
    /// The database, for a request that needs one.
    pub(super) fn database(&self) -> anyhow::Result<&Arc<Database>> {
        self.database.as_ref().context("this server has no database: storage.backend is not \"postgres\"")
    }

    /// Removes the member with this ID.
    pub(super) async fn remove(&self, id: &str) -> anyhow::Result<Answer> {
        let node =
            u64::from_str_radix(id, 16).with_context(|| format!("\"{id}\" is not the id of a node"))?;
        let answer = self.change(MemberRequest::Remove(node.into())).await?;
        if matches!(answer, Answer::Progress { waiting_for: None }) {
            tracing::info!(member = id, "member of the cluster removed by an operator");
        }
        Ok(answer)
    }

    /// Sets the number of replicas.
    pub(super) async fn set_replicas(&self, replicas: u8) -> anyhow::Result<Answer> {
        let answer = self.change(MemberRequest::Replicas(replicas)).await?;
        if matches!(answer, Answer::Progress { waiting_for: None }) {
            tracing::info!(voters = replicas, "number of replicas set by an operator");
        }
        Ok(answer)
    }

    /// Says what a recovery from this node would do, and begins it if it is confirmed.
    pub(super) async fn recover(&self, is_confirmed: bool) -> anyhow::Result<Answer> {
        let cluster =
            self.cluster.as_ref().context("this node is a single server: cluster.enabled is false")?;
        if !is_confirmed {
            return Ok(Answer::Recovery(cluster.survey_recovery().await?));
        }
        let survey = cluster.begin_recovery().await?;
        tracing::warn!("recovery of the cluster begun by an operator: this node starts again");
        Ok(Answer::Recovery(survey))
    }

    /// Asks for the permission to stop, and begins to drain the node when it has it.
    pub(super) async fn drain(&self, node: &NodeContext) -> anyhow::Result<Answer> {
        if self.drain.stage() == DrainStage::Serving {
            let reply = match &self.cluster {
                Some(cluster) => cluster.request(MemberRequest::Leave(node.links.incarnation())).await,
                None => MemberReply::AllStop,
            };
            match reply {
                // Nodes of an older release know no permissions, so this node decides by what it sees itself.
                MemberReply::TooOld(_) if self.is_last_of_majority() => {
                    return progress(MemberReply::Wait(
                        "a replica that is down: the others are no majority without this node".to_owned(),
                    ));
                }
                MemberReply::Done | MemberReply::TooOld(_) => self.drain.begin(true),
                MemberReply::AllStop => self.drain.begin(false),
                MemberReply::NoLeader(_) if node.lease.state() == LeaseState::Lost => {
                    if self.cluster.as_ref().is_some_and(|cluster| !cluster.may_stop_alone()) {
                        let what = "a majority: the other replicas may need this node to form one again";
                        return progress(MemberReply::Wait(what.to_owned()));
                    }
                    self.drain.begin(false);
                }
                other => return progress(other),
            }
            tracing::info!("drain begun by an operator");
        }
        let waiting_for = match (self.drain.stage(), node.sessions.len()) {
            (DrainStage::Drained, _) => None,
            (_, 0) => Some("rooms and leadership to move".to_owned()),
            (_, 1) => Some("1 session to move".to_owned()),
            (_, sessions) => Some(format!("{sessions} sessions to move")),
        };
        Ok(Answer::Progress { waiting_for })
    }

    fn is_last_of_majority(&self) -> bool {
        self.cluster.as_ref().is_some_and(|cluster| {
            let is_one_of_several =
                |routes: &GroupNumbers| routes.voters.len() > 1 && routes.voters.contains(&cluster.node());
            cluster.groups().first().is_some_and(is_one_of_several) && cluster.may_fail() == Some(0)
        })
    }

    async fn change(&self, request: MemberRequest) -> anyhow::Result<Answer> {
        let cluster =
            self.cluster.as_ref().context("this node is a single server: cluster.enabled is false")?;
        progress(cluster.request(request).await)
    }
}

/// PURE: the answer for the command line.
fn progress(reply: MemberReply) -> anyhow::Result<Answer> {
    let waiting_for = match reply {
        MemberReply::Done | MemberReply::AllStop => None,
        MemberReply::Wait(what) => Some(what),
        MemberReply::NoLeader(why) => Some(format!("a leader ({why})")),
        MemberReply::TooOld(names) => bail!(
            "this needs the present release on all members: upgrade {names} first. A member that is gone for good can be \
             removed once the leader is upgraded"
        ),
        MemberReply::Refused(why) => bail!(why),
    };
    Ok(Answer::Progress { waiting_for })
}
