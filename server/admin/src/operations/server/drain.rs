//! Prepares this node for its stop.

use std::time::Duration;

use althing_cluster::cluster::Cluster;
use althing_cluster::controller::{MemberReply, MemberRequest};
use althing_cluster::lease::LeaseState;
use althing_cluster::raft::GroupNumbers;
use althing_cluster::task::DrainFor;
use althing_engine::core::context::NodeContext;

use super::cluster::progress;
use crate::drain::DrainStage;
use crate::operations::prelude::*;
use crate::operations::{Caller, Operations, Role};

/// How long another node may take to answer a request to drain itself.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(10);

/// Drain the node that receives this request
///
/// As soon as the node can stop without breaking quorum, its sessions, rooms and leadership move to the others. It serves no
/// clients until it is started again. Send the request to the node itself, not to a load balancer, and repeat it while it
/// waits. When the drain begins, the node also closes its API port, so you cannot poll for completion here.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct DrainNode {}

impl Operation for DrainNode {
    type Output = Progress;

    const SPEC: Spec = Spec::post("drain_node", "/v1/node/drain", Scope::ServerWrite)
        .errors(&[ErrorKind::Conflict])
        .long_running();

    async fn run(self, call: &Call<'_>) -> Result<Progress, Error> {
        let node = call.node;
        let members = &call.operations.members;
        let cluster = members.cluster.as_deref();
        let drain = &members.drain;
        let defer = |reply| progress(reply).inspect(|_| node.metrics.upkeep.drain_deferrals.inc());

        if drain.stage() == DrainStage::Serving {
            let reply = match cluster {
                // A request to stop would already cost a new replica its place, and so its transfer.
                Some(cluster) if cluster.must_finish_receiving() => MemberReply::Wait(
                    "this node to receive the store: a restart would begin the transfer again".to_owned(),
                ),
                Some(cluster) => cluster.request(MemberRequest::Leave(node.links.incarnation())).await,
                None => MemberReply::AllStop,
            };
            match reply {
                // A leader of 0.9.0 gives no permission while it counts an older member, so this node decides by what it sees.
                MemberReply::TooOld(_) if cluster.is_some_and(is_last_of_majority) => {
                    return defer(MemberReply::Wait(
                        "a replica that is down: stopping this node would break quorum".to_owned(),
                    ));
                }
                MemberReply::Done | MemberReply::TooOld(_) => drain.begin(true),
                MemberReply::AllStop => drain.begin(false),
                MemberReply::NoLeader(_) if node.lease.state() == LeaseState::Lost => {
                    if cluster.is_some_and(|cluster| !cluster.may_stop_alone()) {
                        let what = "a quorum: the other replicas may need this node to form one again";
                        return defer(MemberReply::Wait(what.to_owned()));
                    }
                    drain.begin(false);
                }
                other => return defer(other),
            }
            tracing::info!("drain started by {}", call.caller.role);
        }

        let waiting_for = match (drain.stage(), node.sessions.len()) {
            (DrainStage::Drained, _) => None,
            (_, 0) => Some("rooms and leadership to move".to_owned()),
            (_, 1) => Some("1 session to move".to_owned()),
            (_, sessions) => Some(format!("{sessions} sessions to move")),
        };
        Ok(Progress { waiting_for })
    }

    fn is_pending(progress: &Progress) -> bool {
        progress.waiting_for.is_some()
    }
}

/// Performs [`DrainNode`] on the member with this id.
///
/// # Errors
/// Those of the operation, or the member does not answer.
pub async fn drain_member(node: &NodeContext, caller: &Caller, id: &str) -> Result<Progress, Error> {
    caller.need(Scope::All)?;
    let member = u64::from_str_radix(id, 16)
        .map_err(|_| Error::invalid(format!("\"{id}\" is not the id of a node")))?;
    if node.node_id == member.into() {
        return Operations::of(node)?.run(caller, DrainNode {}).await;
    }
    let task = DrainFor { name: caller.name.clone(), is_administrator: caller.role == Role::Administrator };
    match node.links.request(member.into(), task, ANSWER_TIMEOUT).await {
        Ok(result) => Ok(Progress { waiting_for: result.map_err(Error::conflict)? }),
        Err(_) => Err(Error::unavailable("that node is not responding: run `althing drain` there")),
    }
}

/// Answers [`drain_member`] of another node.
pub async fn drain_for(node: &NodeContext, task: DrainFor) -> Result<Option<String>, String> {
    let role = if task.is_administrator { Role::Administrator } else { Role::Operator };
    let caller = Caller { role, name: task.name, ..Caller::operator() };
    let operations = Operations::of(node).map_err(|error| error.detail)?;
    let progress = operations.run(&caller, DrainNode {}).await.map_err(|error| error.detail)?;
    Ok(progress.waiting_for)
}

fn is_last_of_majority(cluster: &Cluster) -> bool {
    let is_one_of_several =
        |routes: &GroupNumbers| routes.voters.len() > 1 && routes.voters.contains(&cluster.node());
    cluster.groups().first().is_some_and(is_one_of_several) && cluster.may_fail() == Some(0)
}
