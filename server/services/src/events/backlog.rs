//! Counts the events that a reader has still to handle.

use althing_engine::core::context::NodeContext;
use althing_storage::{EventCursor, EventKinds, EventPage, MAX_PAGE, ReadEvents, StorageError};

/// The log has no index by kind, so counting means reading. This many pages are read at most.
const MAX_COUNTED_PAGES: usize = 40;

/// The events that wait for a reader.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Backlog {
    /// Their number.
    pub events: u64,
    /// If false, `events` is an upper bound: it includes all kinds from the place at which the count stopped.
    pub is_exact: bool,
}

/// The events of these kinds after a cursor. Those that have expired do not count.
///
/// # Errors
/// The store does not answer.
pub async fn backlog(
    node: &NodeContext,
    kinds: EventKinds,
    mut after: EventCursor,
) -> Result<Backlog, StorageError> {
    let mut counted = 0;
    let mut unread = 0;
    for _ in 0..MAX_COUNTED_PAGES {
        let EventPage { events, through, log } =
            node.storage.ask(ReadEvents { after, kinds, limit: MAX_PAGE as u32 }).await?;
        counted += events.len() as u64;
        after = match log.continues(after, kinds) {
            true => EventCursor { epoch: log.epoch, number: through },
            false => log.start(kinds),
        };

        unread = log.last.saturating_sub(after.number);
        if unread == 0 {
            break;
        }
    }
    Ok(Backlog { events: counted + unread, is_exact: unread == 0 })
}
