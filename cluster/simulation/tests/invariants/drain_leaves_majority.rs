//! A drain begins only if the other voters are a majority without the node, or if no other node goes on.
//!
//! The leader decides between the request and the reply. So only facts count that hold at both times.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::time::Duration;

use simulated_cluster::controller::MemberReply;
use simulated_cluster::node_id::NodeId;
use tokio::world::{self, Process};

use super::down_serves_nobody;
use crate::host::Site;
use crate::server::{Server, Stage};

/// The leader may count on a voter whose process has ended within this time.
const DETECTION_TIME: Duration = Duration::from_secs(2);

thread_local! {
    static ASKED: RefCell<BTreeSet<Process>> = RefCell::default();
    /// The processes that a leader has permitted to stop.
    static PERMITTED: RefCell<BTreeSet<Process>> = RefCell::default();
}

/// The state of the cluster when a node asks for the permission to stop.
pub(crate) struct Question {
    /// The voters of each group, if the nodes that serve agree on them.
    voters: [Option<Vec<NodeId>>; 2],
    gone: BTreeSet<NodeId>,
    /// The processes that are up in the table of the asking node and in truth, and have never asked to stop.
    staying: BTreeSet<Process>,
    /// Whether a leader has given the permission before. Its reply may have been lost, and it cannot know that.
    is_repeated: bool,
}

impl Question {
    pub(crate) fn new(server: &Server, site: &Site) -> Self {
        ASKED.with_borrow_mut(|asked| asked.insert(server.process));
        let voters = [0, 1].map(|group| {
            let voters = |server: &Server| server.cluster.groups().swap_remove(group).voters;
            Some(voters(server))
                .filter(|own| site.servers().all(|other| !other.is_serving() || voters(&other) == *own))
        });
        let gone = site.hosts.iter().filter(|host| match host.process.get() {
            Some(process) => PERMITTED.with_borrow(|permitted| permitted.contains(&process)),
            None => host.stopped_at.get() + DETECTION_TIME < world::now(),
        });
        let state = server.process.enter(|| server.cluster.view().state);
        let staying = site.servers().filter(|other| {
            other.stage.get() == Stage::Serving
                && other.has_served.get()
                && state.states.get(&other.cluster.node()).map(|known| known.incarnation())
                    == Some(other.cluster.links().incarnation())
                && !down_serves_nobody::is_over(other)
                && !ASKED.with_borrow(|asked| asked.contains(&other.process))
        });
        let is_repeated = site.servers().any(|other| {
            let leave = other.process.enter(|| other.cluster.view().state.leave(server.cluster.node()));
            leave.is_some_and(|leave| {
                leave.permitted && leave.incarnation == server.cluster.links().incarnation()
            })
        });
        Question {
            is_repeated,
            voters,
            gone: gone.map(|host| host.id.get()).collect(),
            staying: staying.map(|other| other.process).collect(),
        }
    }

    pub(crate) fn permitted(self, server: &Server, site: &Site, reply: &MemberReply) {
        let (now, own, name) = (Question::new(server, site), server.cluster.node(), &server.name);
        let is_repeated = !matches!(reply, MemberReply::NoLeader(_))
            && (!PERMITTED.with_borrow_mut(|all| all.insert(server.process)) || self.is_repeated);
        if is_repeated || !server.has_served.get() || self.staying.is_disjoint(&now.staying) {
            return;
        }
        let stable = self.voters.iter().zip(&now.voters).filter(|(before, after)| before == after);
        for voters in stable.filter_map(|(voters, _)| voters.as_ref()).filter(|voters| voters.contains(&own))
        {
            require!(*reply == MemberReply::Done, "{name} stops after {reply:?}, although other nodes stay");
            let left = voters
                .iter()
                .filter(|node| **node != own && !(self.gone.contains(node) && now.gone.contains(node)));
            require!(
                left.count() > voters.len() / 2,
                "{name} may stop, although no majority of the {} voters is left",
                voters.len()
            );
        }
    }
}
