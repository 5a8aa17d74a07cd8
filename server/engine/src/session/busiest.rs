//! The history behind `althing stats --top`: the accounts and rooms that caused the most load on this node in each minute.
//!
//! It stays in memory, for at most `why.retention_s`. Ages are monotonic, so a wrong clock changes only the times that are shown.

use std::cmp::Reverse;
use std::collections::HashMap;
use std::sync::{Arc, LazyLock};
use std::time::Duration;

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::task::{JoinError, spawn_blocking};
use tokio::time::{Instant, sleep, timeout};
use tracing::warn;

use althing_proto::jid::BareJid;
use althing_proto::time::Timestamp;
use althing_storage::GetAccount;

use super::account_rates::AccountRates;
use super::load::{Load, Reading, RoomLoads, Sample, heaviest};
use crate::core::context::NodeContext;
use crate::core::timers::scaled;

/// The number of accounts that a minute keeps, and also of rooms.
const SAMPLES_PER_MINUTE: usize = 10;
/// A day, which is the longest retention.
const MAX_MINUTES: usize = 24 * 60;
/// The maximum number of accounts in a report, and also of rooms.
pub const MAX_ROWS: usize = 20;
/// A report is most needed while the store is slow, so it does not wait for long.
const STORE_TIMEOUT: Duration = Duration::from_secs(1);

/// The length of a minute, which tests shorten with `ALTHING_TEST_MINUTE_MS`.
static MINUTE_MILLIS: LazyLock<u64> = LazyLock::new(|| {
    let millis = std::env::var("ALTHING_TEST_MINUTE_MS").ok().and_then(|text| text.parse().ok());
    millis.unwrap_or(60_000_u64).clamp(100, 60_000)
});

/// The busiest accounts and rooms of one node. Nodes exchange this type, so it never changes.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Report {
    /// How much of the requested time the node remembers.
    pub covered: Duration,
    /// The accounts, with the highest peak first.
    pub accounts: Vec<Row>,
    /// The rooms, in the same order.
    pub rooms: Vec<Row>,
    /// Whether the store has confirmed that the accounts still exist.
    pub is_confirmed: bool,
}

/// An account or a room in a [`Report`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Row {
    /// Its address.
    pub jid: BareJid,
    /// The start of the minute with the most load.
    pub peak_minute: Timestamp,
    /// The load in that minute.
    pub peak: Load,
    /// The sum over the minutes in which it was among the busiest.
    pub total: Load,
}

#[derive(Debug, Clone)]
struct Minute {
    began: Instant,
    /// The time at `began`.
    time: Timestamp,
    accounts: Vec<Sample>,
    rooms: Vec<Sample>,
}

impl Minute {
    fn new(began: Instant, time: Timestamp) -> Self {
        Minute { began, time, accounts: Vec::new(), rooms: Vec::new() }
    }

    fn time_on_the_minute(&self) -> Timestamp {
        let millis = self.time.as_millis();
        Timestamp::from_millis(millis - millis % *MINUTE_MILLIS)
    }

    /// Removes the samples that are not of the present owner of their name.
    fn remove_former_owners(&mut self, owners: &Owners) {
        self.accounts.retain(|sample| match owners.get(&*sample.jid) {
            Some(Some(created)) => *created <= self.time.after(sample.first.duration_since(self.began)),
            Some(None) => false,
            None => true,
        });
    }
}

/// When accounts were created. The value is `None` for a name without an account.
type Owners = HashMap<BareJid, Option<Timestamp>>;

/// The minutes that a node remembers. No stanza waits for its lock.
#[derive(Debug)]
pub(crate) struct History(Mutex<Minutes>);

impl Default for History {
    fn default() -> Self {
        let now = Instant::now();
        let current = Minute::new(now, althing_base::runtime::clock::now());
        History(Mutex::new(Minutes { complete_since: now, past: Vec::new(), current }))
    }
}

#[derive(Debug)]
struct Minutes {
    /// The start of the node, or the end of the last minute that has expired.
    complete_since: Instant,
    /// The oldest comes first.
    past: Vec<Minute>,
    /// It has no samples, because the accounts and rooms still hold them.
    current: Minute,
}

impl Minutes {
    /// The current minute with its samples. Visits all accounts.
    fn read_current(&self, node: &NodeContext, reading: Reading) -> Minute {
        Minute {
            accounts: heaviest(node.state::<AccountRates>().samples(reading), SAMPLES_PER_MINUTE),
            rooms: heaviest(node.state::<RoomLoads>().samples(reading), SAMPLES_PER_MINUTE),
            ..Minute::new(self.current.began, self.current.time)
        }
    }

    /// Removes the minutes that began `max_age` ago or earlier, and those beyond the limit.
    fn expire(&mut self, max_age: Duration, now: Instant) {
        let expired = self.past.partition_point(|minute| now.duration_since(minute.began) >= max_age);
        let removed = expired.max(self.past.len().saturating_sub(MAX_MINUTES));
        if removed > 0 {
            self.past.drain(..removed);
            self.complete_since = self.past.first().unwrap_or(&self.current).began;
        }
    }
}

/// Ends each minute, and keeps its busiest accounts and rooms.
pub async fn run(node: Arc<NodeContext>) {
    loop {
        // All nodes follow the clock, so that their minutes can be compared.
        sleep(Duration::from_millis(*MINUTE_MILLIS - node.now().as_millis() % *MINUTE_MILLIS)).await;

        let node = Arc::clone(&node);
        if let Err(error) = spawn_blocking(move || end_minute(&node)).await {
            warn!(%error, "cannot record the busiest accounts and rooms of a minute");
        }
    }
}

fn end_minute(node: &NodeContext) {
    let mut minutes = node.state::<History>().0.lock();
    let now = Instant::now();
    let ended = minutes.read_current(node, Reading::Take);
    minutes.past.push(ended);
    minutes.current = Minute::new(now, node.now());

    // A minute that would expire before the next call is removed now.
    let retention = node.config().why.retention();
    minutes.expire(retention.saturating_sub(Duration::from_millis(*MINUTE_MILLIS)), now);
}

/// Removes all figures of an account that was deleted or erased.
pub(super) fn forget(node: &NodeContext, account: &BareJid) {
    let mut minutes = node.state::<History>().0.lock();
    node.state::<AccountRates>().clear_load(account);
    for minute in &mut minutes.past {
        minute.accounts.retain(|sample| *sample.jid != *account);
    }
}

/// The busiest accounts and rooms of this node in the minutes that overlap the last `period`, including the current one.
///
/// # Errors
/// The node is stopping.
pub async fn report(node: &Arc<NodeContext>, period: Duration) -> Result<Report, JoinError> {
    let shared = Arc::clone(node);
    let Recent { mut minutes, covered } = spawn_blocking(move || recent(&shared, period)).await?;

    // This node may have missed a deletion, and the sessions of a deleted account cause load until they have ended.
    let candidates = rank(&minutes, |minute| &minute.accounts, 2 * MAX_ROWS);
    let owners = read_owners(node, &candidates).await;
    if let Some(owners) = &owners {
        let mut remembered = node.state::<History>().0.lock();
        for minute in minutes.iter_mut().chain(&mut remembered.past) {
            minute.remove_former_owners(owners);
        }
    }

    let mut accounts = rank(&minutes, |minute| &minute.accounts, usize::MAX);
    accounts.retain(|row| candidates.iter().any(|candidate| candidate.jid == row.jid));
    accounts.truncate(MAX_ROWS);

    let rooms = rank(&minutes, |minute| &minute.rooms, MAX_ROWS);
    Ok(Report { covered, accounts, rooms, is_confirmed: owners.is_some() })
}

/// A copy of the minutes that a report is about.
struct Recent {
    minutes: Vec<Minute>,
    covered: Duration,
}

fn recent(node: &NodeContext, period: Duration) -> Recent {
    let retention = node.config().why.retention();
    let mut remembered = node.state::<History>().0.lock();
    let now = Instant::now();
    remembered.expire(retention, now);
    if now.duration_since(remembered.current.began) >= retention {
        return Recent { minutes: Vec::new(), covered: Duration::ZERO };
    }

    let mut minutes = vec![remembered.read_current(node, Reading::Peek)];
    let mut end = remembered.current.began;
    for minute in remembered.past.iter().rev() {
        if now.duration_since(end) >= period {
            break;
        }
        minutes.push(minute.clone());
        end = minute.began;
    }
    Recent { minutes, covered: period.min(now.duration_since(remembered.complete_since)) }
}

/// Looks up the local accounts among `rows`. Returns `None` if the store is unavailable.
async fn read_owners(node: &NodeContext, rows: &[Row]) -> Option<Owners> {
    // Remote servers and the users of components have load too.
    let is_account = |jid: &&BareJid| jid.node().is_some() && node.serves(jid.domain().as_str());
    let users: Vec<BareJid> = rows.iter().map(|row| &row.jid).filter(is_account).cloned().collect();
    if users.is_empty() {
        return Some(Owners::new());
    }

    let queries: Vec<GetAccount> = users.iter().map(|user| GetAccount { user: user.clone() }).collect();
    let Ok(Ok(accounts)) = timeout(scaled(STORE_TIMEOUT), node.storage.ask(queries)).await else {
        return None;
    };
    let created = accounts.into_iter().map(|account| account.map(|account| account.created));
    Some(users.into_iter().zip(created).collect())
}

/// PURE: the `count` addresses with the highest peaks. By the total, steady users would hide a short burst.
fn rank(minutes: &[Minute], samples_of: fn(&Minute) -> &Vec<Sample>, count: usize) -> Vec<Row> {
    let mut rows: HashMap<&BareJid, Row> = HashMap::new();
    for minute in minutes {
        for sample in samples_of(minute) {
            let row = rows.entry(&*sample.jid).or_insert_with(|| Row {
                jid: BareJid::clone(&sample.jid),
                peak_minute: minute.time_on_the_minute(),
                peak: sample.load,
                total: Load::default(),
            });
            row.total += sample.load;
            if sample.load.weight() > row.peak.weight() {
                row.peak = sample.load;
                row.peak_minute = minute.time_on_the_minute();
            }
        }
    }

    let mut rows: Vec<Row> = rows.into_values().collect();
    rows.sort_by_key(|row| Reverse(row.peak.weight()));
    rows.truncate(count);
    rows
}

#[cfg(test)]
mod tests {
    use super::*;

    const MINUTE: Duration = Duration::from_mins(1);

    fn jid(name: &str) -> BareJid {
        BareJid::new(&format!("{name}@example.org")).unwrap()
    }

    /// The minute with this number, in which accounts have sent so many stanzas.
    fn minute(start: Instant, number: u32, stanzas: &[(&str, u64)]) -> Minute {
        let mut minute =
            Minute::new(start + number * MINUTE, Timestamp::from_millis(0).after(number * MINUTE));
        for (name, stanzas) in stanzas {
            let load = Load { stanzas: *stanzas, ..Load::default() };
            minute.accounts.push(Sample { jid: Arc::new(jid(name)), load, first: minute.began + MINUTE / 2 });
        }
        minute
    }

    #[test]
    fn a_short_burst_ranks_above_a_larger_steady_total() {
        let start = Instant::now();
        let minutes = [
            minute(start, 0, &[("steady", 60), ("burst", 1)]),
            minute(start, 1, &[("steady", 60), ("burst", 100)]),
            minute(start, 2, &[("steady", 60), ("quiet", 2)]),
        ];

        let rows = rank(&minutes, |minute| &minute.accounts, 2);
        let figures: Vec<_> = rows.iter().map(|row| (row.peak.stanzas, row.total.stanzas)).collect();
        assert_eq!(figures, [(100, 101), (60, 180)]);
        assert_eq!(rows[0].peak_minute, Timestamp::from_millis(60_000));
    }

    #[test]
    fn a_node_that_missed_a_deletion_shows_only_the_present_owner() {
        let mut minute = minute(Instant::now(), 0, &[("deleted", 1), ("replaced", 1), ("new", 1)]);
        let owners = Owners::from([
            (jid("deleted"), None),
            (jid("replaced"), Some(Timestamp::from_millis(40_000))),
            (jid("new"), Some(Timestamp::from_millis(20_000))),
        ]);

        minute.remove_former_owners(&owners);
        let names: Vec<_> = minute.accounts.iter().map(|sample| sample.jid.as_str()).collect();
        assert_eq!(names, ["new@example.org"]);
    }

    #[test]
    fn minutes_are_limited_by_number_and_by_age() {
        let start = Instant::now();
        let past = (0..2_000).map(|number| minute(start, number, &[])).collect();
        let mut minutes = Minutes { complete_since: start, past, current: minute(start, 2_000, &[]) };
        let now = minutes.current.began;

        minutes.expire(Duration::MAX, now);
        assert_eq!(minutes.past.len(), MAX_MINUTES);

        minutes.expire(3 * MINUTE, now);
        assert_eq!(minutes.past.len(), 2);
        assert_eq!(minutes.complete_since + 2 * MINUTE, now);
    }
}
