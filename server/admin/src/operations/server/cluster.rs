//! What the operations that change the cluster have in common. Each returns within seconds, and is repeated until it is done.

use althing_cluster::cluster::Cluster;
use althing_cluster::controller::MemberReply;

use crate::operations::values::Progress;
use crate::operations::{Call, Error};

/// The cluster of this node.
pub(super) fn cluster_of<'a>(call: &Call<'a>) -> Result<&'a Cluster, Error> {
    let cluster = call.operations.members.cluster.as_deref();
    cluster.ok_or_else(|| Error::conflict("this node is a single server: cluster.enabled is false"))
}

/// PURE: the state of a change after this reply of the leader.
pub(super) fn progress(reply: MemberReply) -> Result<Progress, Error> {
    let waiting_for = match reply {
        MemberReply::Done | MemberReply::AllStop => None,
        MemberReply::Wait(what) => Some(what),
        MemberReply::NoLeader(why) => Some(format!("a leader ({why})")),
        MemberReply::TooOld(names) => {
            return Err(Error::conflict(format!(
                "this needs the current release on all members: upgrade {names} first. A member that is \
                 permanently lost can be removed once the leader is upgraded"
            )));
        }
        MemberReply::Refused(why) => return Err(Error::conflict(why)),
    };
    Ok(Progress { waiting_for })
}
