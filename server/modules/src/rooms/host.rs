//! The rooms that this node runs. A room starts with the first request to it, or when this node takes it over.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{BoxFuture, join_all};
use parking_lot::Mutex;
use tokio::sync::{mpsc, oneshot};

use althing_engine::core::context::NodeContext;
use althing_engine::core::jobs::{Job, Next, Scope};
use althing_engine::core::shares;
use althing_engine::routing::rooms::host_of;
use althing_engine::routing::rooms::listeners::RoomListeners;
use althing_engine::routing::rooms::requests::{Batch, Refusals};
use althing_proto::jid::BareJid;
use althing_storage::{ListRooms, RoomHead};

use super::actor::{self, Envelope};
use super::refresh;
use super::room::EXPIRY_SLACK;

/// Maximum number of batches that wait for a room. Each node sends one at a time.
const MAILBOX_BATCHES: usize = 256;
/// A node runs at most this many rooms more than twice `rooms.per_node`, including empty ones and those of failed nodes.
const SPARE_ROOMS: usize = 10_000;
/// Without a membership change, the stored rooms are examined at this interval.
const SCAN_INTERVAL: Duration = Duration::from_mins(10);

/// The mailboxes of the rooms.
#[derive(Default)]
pub(super) struct RunningRooms(Mutex<HashMap<BareJid, mpsc::Sender<Envelope>>>);

/// The entry of a running room. It is removed when the room ends, also after a panic.
struct Registration {
    node: Arc<NodeContext>,
    room: BareJid,
}

impl Drop for Registration {
    fn drop(&mut self) {
        self.node.state::<RunningRooms>().0.lock().remove(&self.room);
    }
}

/// Hands a batch to its room, and starts the room if necessary. The result is `None` if the batch has to be sent again.
pub fn submit(node: &Arc<NodeContext>, batch: Batch) -> BoxFuture<'static, Option<Refusals>> {
    let (reply, handled) = oneshot::channel();
    if let Some(mailbox) = find_or_start(node, &batch) {
        // A full or closed mailbox drops the envelope, so the caller gets `None`.
        let _ = mailbox.try_send(Envelope::new(node, batch, reply));
    }
    Box::pin(async move { handled.await.ok() })
}

fn find_or_start(node: &Arc<NodeContext>, batch: &Batch) -> Option<mpsc::Sender<Envelope>> {
    let room = &batch.room;
    let mut running = node.state::<RunningRooms>().0.lock();
    if let Some(mailbox) = running.get(room) {
        return Some(mailbox.clone());
    }

    let limit = 2 * node.config().rooms.per_node + SPARE_ROOMS;
    // Other servers can start only half of the rooms.
    let is_remote = || batch.requests.iter().all(|(_, request)| request.is_from_other_server(node));
    if running.len() >= limit || running.len() >= limit / 2 && is_remote() {
        return None;
    }

    let (sender, mailbox) = mpsc::channel(MAILBOX_BATCHES);
    running.insert(room.clone(), sender.clone());
    drop(running);
    let registration = Registration { node: Arc::clone(node), room: room.clone() };
    let run = async move { actor::run(&registration.node, &registration.room, mailbox).await };
    match node.workers.get() {
        // Beside the sessions, so that a busy room does not delay the stanzas between nodes.
        Some(workers) => workers.spawn(move || drop(tokio::spawn(run))).then_some(sender),
        None => {
            node.runtime.spawn(run);
            Some(sender)
        }
    }
}

/// Takes over rooms whenever the placement changes, and lets rooms delete their old messages. Never returns.
pub async fn supervise(node: Arc<NodeContext>) {
    Job::new("rooms", SCAN_INTERVAL, Scope::Share).run(&node, async || refresh_rooms(&node).await).await;
}

/// Refreshes the rooms that have occupants or expired messages. The request starts each room on its own node.
async fn refresh_rooms(node: &Arc<NodeContext>) -> anyhow::Result<Next> {
    node.state::<RoomListeners>().remove_ended(node);
    if !shares::is_lister(node) {
        return Ok(Next::Interval);
    }

    let has_work = |room: &BareJid, head: &RoomHead| {
        let expiry = node.config().sweep_rules(room.domain().as_str(), node.expiry_time()).archive_before;
        head.is_active || head.oldest_message.is_some_and(|at| Some(at.after(EXPIRY_SLACK)) < expiry)
    };
    let mut after = None;
    loop {
        let page = node.storage.ask(ListRooms { after }).await?;
        after = page.rows.last().map(|(room, _)| room.clone());
        let due = page.rows.into_iter().filter(|(room, head)| has_work(room, head)).map(|(room, _)| room);
        let shares = shares::divide(node, due.collect::<Vec<_>>(), |room| host_of(node, room));
        join_all(shares.values().map(|rooms| refresh(node, rooms))).await;
        if !page.more {
            return Ok(Next::Interval);
        }
    }
}
