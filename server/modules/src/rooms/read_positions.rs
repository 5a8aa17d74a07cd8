//! Stores the read positions for the markers that a room has not archived (`room/signals.rs`).
//!
//! On PostgreSQL, each position locks its reader's account, so it is no part of the room's commit. A task beside the room works
//! in rounds instead. Each has one marker per reader, so a slow store cannot build up a backlog, and no two overtake each other.

use std::collections::BTreeMap;
use std::sync::Arc;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use tokio::task::{JoinError, JoinSet};
use tracing::warn;

use althing_cluster::boxed;
use althing_engine::core::context::NodeContext;
use althing_proto::jid::BareJid;
use althing_proto::stanza_id::StanzaId;

use super::room::ReadMark;
use crate::displayed::{Mark, Marked, mark_read};

/// How many positions of one room are stored concurrently.
const CONCURRENT_READERS: usize = 16;

/// The positions of one room that are not stored yet.
#[derive(Default)]
pub(super) struct ReadPositions {
    /// The marked id of each member, for the next round.
    pending: BTreeMap<BareJid, String>,
    /// At most one task. It returns the readers whose positions are stored.
    round: JoinSet<Vec<BareJid>>,
    /// The result that has ended [`wait`](Self::wait).
    joined: Option<Result<Vec<BareJid>, JoinError>>,
}

impl ReadPositions {
    pub(super) fn is_empty(&self) -> bool {
        self.round.is_empty() && self.joined.is_none()
    }

    /// Adds the markers of a step, and starts the next round if none is running. Returns the readers of a round that has ended.
    pub(super) fn advance(
        &mut self,
        node: &Arc<NodeContext>,
        room: &BareJid,
        marks: Vec<ReadMark>,
    ) -> Vec<BareJid> {
        for ReadMark { reader, id } in marks {
            if !self.pending.get(&reader).is_some_and(|pending| is_later(pending, &id)) {
                self.pending.insert(reader, id);
            }
        }

        let ended = self.joined.take().or_else(|| self.round.try_join_next());
        if self.round.is_empty() {
            self.start_round(node, room);
        }
        ended.and_then(Result::ok).unwrap_or_default()
    }

    /// Waits until the round has ended. Cancel safe.
    pub(super) async fn wait(&mut self) {
        if self.joined.is_none() {
            self.joined = self.round.join_next().await;
        }
    }

    /// Lets the remaining positions be stored, although the room stops running on this node.
    pub(super) fn detach(mut self, node: &Arc<NodeContext>, room: &BareJid) {
        self.start_round(node, room);
        self.round.detach_all();
    }

    fn start_round(&mut self, node: &Arc<NodeContext>, room: &BareJid) {
        let marks = std::mem::take(&mut self.pending);
        if !marks.is_empty() {
            self.round.spawn(boxed::future(store(Arc::clone(node), room.clone(), marks)));
        }
    }
}

/// Whether the first message is known to follow the second. The id of an archived message begins with its number, unless the
/// message was imported.
fn is_later(first: &str, second: &str) -> bool {
    match (first.parse::<StanzaId>(), second.parse::<StanzaId>()) {
        (Ok(first), Ok(second)) => first.as_bytes() > second.as_bytes(),
        _ => false,
    }
}

/// Returns the readers who now have a position at their marked message, or beyond it.
async fn store(node: Arc<NodeContext>, room: BareJid, marks: BTreeMap<BareJid, String>) -> Vec<BareJid> {
    let mut waiting = marks.iter();
    let mut running = FuturesUnordered::new();
    let mut readers = Vec::new();
    let mut failure = None;
    loop {
        while running.len() < CONCURRENT_READERS
            && let Some((reader, id)) = waiting.next()
        {
            let marking = mark_read(&node, reader, &room, Mark::Id(id));
            running.push(async move { (reader, marking.await) });
        }
        match running.next().await {
            Some((reader, Ok(Marked::Moved | Marked::Unchanged))) => readers.push(reader.clone()),
            Some((_, Ok(Marked::NoMessage))) => {}
            Some((_, Err(error))) => failure = Some(error),
            None => break,
        }
    }

    if let Some(error) = failure {
        warn!(jid = %room, %error, "cannot store a read position: unread counts may be wrong");
    }
    readers
}
