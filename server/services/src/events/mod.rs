//! The event log for applications: reads it on any node, and maintains it on one. `docs/developers/events.md` describes what holds.

mod backlog;
mod cutoffs;
pub mod presence;
mod render;
mod undelivered;
mod upkeep;

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::Mutex;
use tokio::time::{Instant, sleep_until};

use althing_engine::core::context::NodeContext;
use althing_storage::{
    EventCursor, EventKinds, EventPage, EventText, GetEventLog, MAX_PAGE, ReadEventTexts, ReadEvents,
    StorageError,
};

pub use backlog::{Backlog, backlog};
pub use render::{AUDIT_CHANGE_PREFIX, Event};
pub use upkeep::{flush, run};

/// How often a node asks for the end of the log while readers wait.
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// Maximum number of pages of the store that one batch is collected from.
const MAX_PAGES: usize = 8;

/// The events that a reader gets.
#[derive(Debug, Clone)]
pub struct Filter {
    /// The kinds.
    pub kinds: EventKinds,
    /// Some of `xmpp.domains`, or none for all. The audit log belongs to no domain.
    pub domains: Vec<String>,
    /// Whether events have the content of their messages.
    pub with_texts: bool,
}

/// Events in the order of the log.
#[derive(Debug)]
pub struct Batch {
    /// The events.
    pub events: Vec<Event>,
    /// The place at which the reader goes on. It also passes events that the filter has left out.
    pub next: EventCursor,
    /// The number of events of all kinds after `next`.
    pub lag: u64,
}

/// Why no events were read.
#[derive(Debug, thiserror::Error)]
pub enum ReadError {
    /// The cursor has expired, or is from before the store went back.
    #[error(
        "events after this cursor have expired, or the store was restored since; the events that are left begin after {first}"
    )]
    Gap {
        /// The place at which reading can go on.
        first: EventCursor,
    },
    /// The store does not answer.
    #[error(transparent)]
    Storage(#[from] StorageError),
}

/// The part of the log that can be read.
#[derive(Debug, Clone, Copy)]
pub struct Bounds {
    /// The place before the oldest event.
    pub first: EventCursor,
    /// The place after the newest event.
    pub last: EventCursor,
}

/// The part of the log that has all events of these kinds.
///
/// # Errors
/// The store does not answer.
pub async fn bounds(node: &NodeContext, kinds: EventKinds) -> Result<Bounds, StorageError> {
    let log = node.storage.ask(GetEventLog).await?;
    Ok(Bounds { first: log.start(kinds), last: log.end() })
}

/// Up to `limit` events after a cursor. Returns as soon as there is one, and without any after `wait`.
///
/// # Errors
/// The log does not continue the cursor, or the store does not answer.
pub async fn read(
    node: &Arc<NodeContext>,
    filter: &Filter,
    mut after: EventCursor,
    limit: usize,
    wait: Duration,
) -> Result<Batch, ReadError> {
    let deadline = Instant::now() + wait;
    loop {
        let batch = Box::pin(read_now(node, filter, after, limit.clamp(1, MAX_PAGE))).await?;
        after = batch.next;
        if !batch.events.is_empty() || Instant::now() >= deadline {
            return Ok(batch);
        }
        if batch.lag == 0 && !Box::pin(wait_for_more(node, after, deadline)).await? {
            return Ok(batch);
        }
    }
}

async fn read_now(
    node: &NodeContext,
    filter: &Filter,
    mut next: EventCursor,
    limit: usize,
) -> Result<Batch, ReadError> {
    let kinds = filter.visible_kinds();
    let config = Arc::clone(&node.config());
    let cutoffs = cutoffs::Cutoffs::read(node, filter).await?;

    let mut found = Vec::new();
    let mut last = 0;
    for _ in 0..MAX_PAGES {
        let wanted = if filter.domains.is_empty() { limit - found.len() } else { MAX_PAGE };
        let EventPage { events, through, log } =
            node.storage.ask(ReadEvents { after: next, kinds, limit: wanted as u32 }).await?;
        if !log.continues(next, kinds) {
            return Err(ReadError::Gap { first: log.start(kinds) });
        }
        found.extend(
            events
                .into_iter()
                .filter_map(|event| cutoffs.narrow(filter, event.id.number)?.restrict(&config, event)),
        );
        next = EventCursor { epoch: log.epoch, number: through };
        last = log.last;
        if found.len() >= limit || through == last {
            break;
        }
    }

    let max_texts = if filter.with_texts { limit } else { 0 };
    let texts = found.iter().take(max_texts).filter_map(|event| event.fact.text());
    let mut texts = read_texts(node, texts.collect()).await?.into_iter();

    let mut events = Vec::new();
    for event in found {
        let has_text = filter.with_texts && event.fact.text().is_some();
        let text = if has_text { texts.next() } else { Some(None) };
        match text {
            Some(text) if events.len() < limit => events.push(Event::new(event, next.epoch, text.as_ref())),
            _ => {
                next.number = event.id.number - 1;
                break;
            }
        }
    }
    Ok(Batch { events, next, lag: last - next.number })
}

/// See [`ReadEventTexts`].
async fn read_texts(node: &NodeContext, texts: Vec<EventText>) -> Result<Vec<Option<Bytes>>, StorageError> {
    if texts.is_empty() { Ok(Vec::new()) } else { node.storage.ask(ReadEventTexts { texts }).await }
}

/// The end of the log as this node has read it last, and when. All waiting readers share one query.
#[derive(Default)]
pub(crate) struct KnownEnd(Mutex<Option<(EventCursor, Instant)>>);

/// Waits until the log no longer ends at `cursor`. Returns `false` at the deadline.
async fn wait_for_more(
    node: &NodeContext,
    cursor: EventCursor,
    deadline: Instant,
) -> Result<bool, StorageError> {
    loop {
        sleep_until(deadline.min(Instant::now() + POLL_INTERVAL)).await;
        let mut known = node.state::<KnownEnd>().0.lock().await;
        if Instant::now() >= deadline {
            return Ok(false);
        }
        if known.is_none_or(|(_, read)| read.elapsed() >= POLL_INTERVAL) {
            *known = Some((bounds(node, EventKinds::ALL).await?.last, Instant::now()));
        }
        if known.is_some_and(|(end, _)| end != cursor) {
            return Ok(true);
        }
    }
}
