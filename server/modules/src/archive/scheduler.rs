//! Schedules the full-text searches of clients, and charges their time to the accounts.
//!
//! Few searches scan at once, so that threads and store readers stay available for chats. Accounts take turns.

use std::collections::HashMap;
use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::{Mutex as AsyncMutex, Semaphore};
use tokio::time::{Instant, sleep_until, timeout};

use althing_engine::core::context::NodeContext;
use althing_engine::session::account_rates::AccountRates;
use althing_engine::session::workload::Pace;
use althing_proto::jid::{BareJid, Jid};
use althing_proto::stanza::{StanzaCondition, StanzaError};
use althing_storage::ArchivedMessage;

use super::query::Query;
use super::search::{ArchiveOf, Found, SCAN_DURATION};

/// One search scans for each this many session threads, up to [`MAX_SCANS`].
const THREADS_PER_SCAN: usize = 4;
/// Half of the store's default readers.
const MAX_SCANS: usize = 2;
const QUEUE_TIMEOUT: Duration = Duration::from_secs(20);
/// A scan that takes longer has waited for the store, which is not the account's fault.
const MAX_CHARGE: Duration = SCAN_DURATION.saturating_mul(2);

/// The searches that are waiting or scanning in one kind of archive.
struct Queue {
    /// Each search holds a reference to its account's lock.
    accounts: Mutex<HashMap<BareJid, Weak<AsyncMutex<()>>>>,
    max_per_account: usize,
    max_total: usize,
}

impl Queue {
    /// Adds a search until the returned lock is dropped. `None` if the queue is full.
    fn admit(&self, account: &BareJid) -> Option<Arc<AsyncMutex<()>>> {
        let mut accounts = self.accounts.lock();
        accounts.retain(|_, lock| lock.strong_count() > 0);
        let total: usize = accounts.values().map(Weak::strong_count).sum();
        let entry = accounts.entry(account.clone()).or_default();
        if total >= self.max_total || entry.strong_count() >= self.max_per_account {
            return None;
        }
        let lock = entry.upgrade().unwrap_or_default();
        *entry = Arc::downgrade(&lock);
        Some(lock)
    }
}

/// The searches of a node.
pub(super) struct Scheduler {
    scans: Semaphore,
    users: Queue,
    rooms: Queue,
}

impl Scheduler {
    pub(super) fn new(threads: usize) -> Self {
        Scheduler {
            scans: Semaphore::new((threads / THREADS_PER_SCAN).clamp(1, MAX_SCANS)),
            // Each of these occupies one of the module's 64 workers, which ordinary queries need too.
            users: Queue { accounts: Mutex::default(), max_per_account: 8, max_total: 48 },
            rooms: Queue { accounts: Mutex::default(), max_per_account: 64, max_total: 1_024 },
        }
    }
}

/// Reads the page that `reader` has requested. A search first waits for its turn, and fails if it gets none.
pub(crate) async fn read(
    node: &NodeContext,
    reader: &Jid,
    archive: ArchiveOf<'_>,
    query: &Query,
) -> Result<Found, StanzaError> {
    if query.search.is_empty() {
        return Ok(archive.read_page(&node.storage, query.archive.clone()).await);
    }

    let busy = || {
        StanzaError::new(
            StanzaCondition::ResourceConstraint,
            "too many searches are running: try again later",
        )
    };
    let scheduler = node.state::<Scheduler>();
    let queue = match archive {
        ArchiveOf::User(_) => &scheduler.users,
        ArchiveOf::Room(_) => &scheduler.rooms,
    };

    // A remote server can invent users, so it counts as one account.
    let account = if node.is_remote(reader)
        && let Ok(server) = BareJid::new(reader.domain().as_str())
    {
        server
    } else {
        reader.to_bare()
    };
    let lock = queue.admit(&account).ok_or_else(busy)?;
    let rate = node.state::<AccountRates>().register(account, Instant::now());

    let turn = async {
        let guard = lock.lock().await;
        // Pausing the account's connections is not enough: they can be on another node than the room.
        if let Pace::Heavy { pause_until: Some(until) } = rate.begin_work(node.state(), Instant::now()) {
            sleep_until(until).await;
        }
        (guard, scheduler.scans.acquire().await)
    };
    let _turn = timeout(QUEUE_TIMEOUT, turn).await.map_err(|_| busy())?;

    let started = Instant::now();
    let is_match = |message: &ArchivedMessage| query.search.matches(message);
    let found = Box::pin(archive.scan(&node.storage, &query.archive, &is_match)).await;
    rate.charge_work(started.elapsed().min(MAX_CHARGE), node.state(), Instant::now());
    Ok(found)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_account_cannot_fill_the_queue() {
        let queue = Queue { accounts: Mutex::default(), max_per_account: 2, max_total: 3 };
        let admit = |account: &str| queue.admit(&BareJid::new(account).unwrap());
        let searches = ["a@x", "a@x", "a@x", "b@x", "c@x"].map(admit);
        assert_eq!(searches.each_ref().map(Option::is_some), [true, true, false, true, false]);
        drop(searches);
        assert!(admit("a@x").is_some());
        assert_eq!(queue.accounts.lock().len(), 1);
    }
}
