//! Commits the steps of a room together with its stanzas for other servers, and tells rooms that such a server is lost.
//!
//! The rows of an outbox are in the order of the room's commits. So a room that moves has nothing to send again.

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;

use futures_util::future::try_join_all;
use parking_lot::Mutex;
use tracing::info;

use althing_engine::core::context::NodeContext;
use althing_engine::routing::rooms::requests;
use althing_engine::routing::rooms::requests::Request;
use althing_engine::routing::servers;
use althing_engine::routing::servers::reachability::Reachability;
use althing_engine::routing::servers::sending;
use althing_proto::jid::BareJid;
use althing_proto::stream::server::Pair;
use althing_storage::{
    CommitRoom, CommitRoomAndSend, CreateOrEndRoom, GetOutbox, GetRoomOverflows, RoomTombstone,
};

use super::foreign::{Delivery, Outbound};
use super::room::{FanOut, Room};
use super::stored::{self, Interruption};
use super::subscriber_copies;

/// The rooms of this node that have users of other servers, each with their domains.
#[derive(Default)]
pub(super) struct RemoteDomains(Mutex<HashMap<BareJid, BTreeSet<String>>>);

/// Passes the loss of another server to the rooms that have its users. After its return, they enter again by themselves.
pub(super) fn report_reachability(node: &Arc<NodeContext>, pair: &Pair, change: Reachability) {
    if change != Reachability::Lost {
        return;
    }
    let domain = pair.remote().as_str();
    let rooms: Vec<_> = {
        let rooms = node.state::<RemoteDomains>().0.lock();
        let concerned =
            rooms.iter().filter(|(room, it)| room.domain() == pair.local() && it.contains(domain));
        concerned.map(|(room, _)| room.clone()).collect()
    };
    for room in rooms {
        // If the queue is full, the room notices the loss by its pings.
        requests::post(node, room, Request::DomainLost(domain.to_owned()));
    }
}

/// The way of a running room to other servers.
pub(super) struct Outboxes {
    node: Arc<NodeContext>,
    room: BareJid,
    /// The full outboxes that the store has recorded for the room.
    overflows: Vec<Pair>,
    /// The room's entry in [`RemoteDomains`].
    domains: BTreeSet<String>,
}

impl Outboxes {
    pub(super) fn new(node: &Arc<NodeContext>, room: &BareJid) -> Self {
        Outboxes {
            node: Arc::clone(node),
            room: room.clone(),
            overflows: Vec::new(),
            domains: BTreeSet::new(),
        }
    }

    /// Continues after the last commit of a room that was just claimed. Its previous node may have ended right after that.
    pub(super) async fn take_over(&mut self, room: &mut Room) -> Result<(), Interruption> {
        self.overflows.clear();
        if room.revision().is_some() && servers::is_active(&self.node) {
            self.overflows = self.node.storage.ask(GetRoomOverflows { room: self.room.clone() }).await?;
            for pair in &self.overflows {
                room.remove_domain(pair.remote().as_str());
            }
            let address = self.room.clone().into();
            let pairs = room.client_of_each_remote_domain().map(|client| Pair::of(&address, client));
            let heads: Vec<_> = pairs.map(|pair| self.node.storage.ask(GetOutbox { pair })).collect();
            for head in try_join_all(heads).await?.into_iter().flatten() {
                sending::announce_stored(&self.node, &head.pair, head.last);
            }
        }
        self.register(room);
        Ok(())
    }

    /// Commits a step. Returns the deliveries that are in no outbox, which the caller routes.
    pub(super) async fn commit(
        &mut self,
        room: &mut Room,
        commit: CommitRoom,
        tombstone: Option<RoomTombstone>,
        deliveries: Vec<Delivery>,
        fan_out: Vec<FanOut>,
    ) -> Result<Vec<Delivery>, Interruption> {
        // Before the commit, so that no loss is missed that these stanzas reveal.
        self.register(room);
        let node = &self.node;
        let (stored, routed): (Vec<_>, Vec<_>) = deliveries.into_iter().partition(|it| {
            !it.is_oversized && it.to.first().is_some_and(|to| node.is_remote(to)) && servers::is_active(node)
        });
        if stored.is_empty() && self.overflows.is_empty() && fan_out.is_empty() {
            stored::commit(node, commit, tombstone).await?;
            return Ok(routed);
        }

        let Outbound { stanzas, outboxes } = Outbound::new(&self.room, &stored);
        let pairs: Vec<_> = outboxes.iter().map(|outbox| outbox.pair.clone()).collect();
        self.overflows.retain(|pair| room.is_removing(pair.remote().as_str()));
        let mut limits = sending::outbox_limits(node);
        // A room writes for all its occupants, and a single entry can take hundreds of rows.
        limits.rows_per_sender = limits.rows_per_sender.max(limits.rows / 2);
        let command = CommitRoomAndSend {
            step: CreateOrEndRoom { commit, tombstone },
            stanzas,
            outboxes,
            overflows: self.overflows.clone(),
            stamp: node.now(),
            limits,
        };
        let results = match fan_out.is_empty() {
            true => node.storage.run(command).await?.ok_or(Interruption::Outdated)?,
            false => Box::pin(subscriber_copies::commit(node, command, fan_out)).await?,
        };

        for (pair, result) in pairs.into_iter().zip(results) {
            if let Some(number) = result.last {
                sending::announce_stored(node, &pair, number);
            }
            if !result.is_full {
                continue;
            }
            room.remove_domain(pair.remote().as_str());
            if !self.overflows.contains(&pair) {
                info!(
                    jid = %self.room,
                    to = %pair.remote(),
                    "the outbox for a remote server is full: its users are removed from the room"
                );
                node.metrics.rooms.overflows.inc();
                self.overflows.push(pair);
            }
        }
        Ok(routed)
    }

    fn register(&mut self, room: &Room) {
        let domains = || room.client_of_each_remote_domain().map(|client| client.domain().as_str());
        if domains().eq(self.domains.iter().map(String::as_str)) {
            return;
        }
        self.domains = domains().map(str::to_owned).collect();
        let mut rooms = self.node.state::<RemoteDomains>().0.lock();
        match self.domains.is_empty() {
            true => rooms.remove(&self.room),
            false => rooms.insert(self.room.clone(), self.domains.clone()),
        };
    }
}

impl Drop for Outboxes {
    fn drop(&mut self) {
        if !self.domains.is_empty() {
            self.node.state::<RemoteDomains>().0.lock().remove(&self.room);
        }
    }
}
