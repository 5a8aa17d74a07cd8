//! Measures how much each account sends to this node and how much work it causes, and decides when its connections have to pause.
//!
//! A connection looks up its account once. After that, it shares a lock only with the other connections of this account.

use std::cmp::Reverse;
use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

use althing_base::config::Limits;
use althing_base::runtime::rate_limit::{Bucket, Rate};
use althing_proto::jid::BareJid;

use super::load::{Load, Reading, Sample, Tally};
use super::workload::{HeavyShare, Pace, Workload};

/// A rate is the average over the current window and the previous one.
const WINDOW_DURATION: Duration = Duration::from_secs(5);
/// Unused entries are removed when there are this many entries, or twice as many as after the last removal.
const MIN_CLEANUP_ACCOUNTS: usize = 1_024;
/// Maximum number of accounts without a connection that a removal keeps.
const MAX_DISCONNECTED_ACCOUNTS: usize = 100_000;

/// An amount of data from a client.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub struct Volume {
    /// Messages, presence and IQs.
    pub stanzas: u64,
    /// Bytes of the stream, after TLS.
    pub bytes: u64,
}

/// The rate limit of each account.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub struct AccountLimit {
    /// 0 means no limit.
    per_second: Volume,
    burst: Duration,
}

impl AccountLimit {
    /// The limit of a configuration.
    pub fn of(limits: &Limits) -> Self {
        let stanzas = limits.account_stanzas_per_second;
        let bytes = limits.account_bytes_per_second;
        AccountLimit {
            per_second: Volume { stanzas, bytes },
            burst: Duration::from_secs(limits.account_burst_s),
        }
    }
}

/// The permission to process stanzas.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Grant {
    /// The number of stanzas.
    pub stanzas: u64,
    /// The end of the pause that comes first, if there is one.
    pub pause_until: Option<Instant>,
}

/// The rate of one account, shared by its connections.
#[derive(Debug)]
pub struct AccountRate(Mutex<Meter>);

impl AccountRate {
    /// Counts all bytes of `received`, and as many of its stanzas as the limit permits now, but at least one. So pauses are
    /// short, and the connections of an account take turns.
    pub fn charge(&self, received: Volume, limit: AccountLimit, now: Instant) -> Grant {
        let mut meter = self.0.lock();
        if meter.limit != limit {
            meter.limit = limit;
            meter.stanzas = Bucket::default();
            meter.bytes = Bucket::default();
            meter.paused_until = meter.paused_until.min(Some(now));
        }
        let AccountLimit { per_second, burst } = limit;
        let [stanza_rate, byte_rate] =
            [per_second.stanzas, per_second.bytes].map(|tokens| Rate::per_second(tokens, burst));
        let age = now.duration_since(meter.created);
        let stanzas = received.stanzas.min(meter.stanzas.available(stanza_rate, age).max(1));
        let for_stanzas = (stanzas > 0).then(|| meter.stanzas.take(stanza_rate, stanzas, age));
        let for_bytes = (received.bytes > 0).then(|| meter.bytes.take(byte_rate, received.bytes, age));
        let pause_until =
            for_stanzas.max(for_bytes).filter(|delay| !delay.is_zero()).map(|delay| now + delay);
        meter.paused_until = meter.paused_until.max(pause_until);
        meter.count(Load { stanzas, bytes: received.bytes, work: Duration::ZERO }, now);
        Grant { stanzas, pause_until }
    }

    /// Records that the account is active, and returns the pace that its earlier work permits.
    pub fn begin_work(&self, share: &HeavyShare, now: Instant) -> Pace {
        let mut meter = self.0.lock();
        let pace = meter.workload.begin(share, now);
        if let Pace::Heavy { pause_until } = pace {
            meter.paused_until = meter.paused_until.max(pause_until);
        }
        pace
    }

    /// Counts work that the account has caused.
    pub fn charge_work(&self, work: Duration, share: &HeavyShare, now: Instant) {
        let mut meter = self.0.lock();
        meter.count(Load { work, ..Load::default() }, now);
        meter.workload.charge(work, share, now);
    }

    /// Holds a heavy account to its share for a moment, even if this node is not busy. For work that burdens all nodes.
    pub fn suspend_borrowing(&self) {
        self.0.lock().workload.suspend_borrowing();
    }

    /// Whether the account has used up its allowance of work.
    pub(super) fn is_heavy(&self, now: Instant) -> bool {
        self.0.lock().workload.is_heavy(now)
    }
}

#[derive(Debug)]
struct Meter {
    created: Instant,
    /// The limit that the buckets were charged by. With another one, they start full.
    limit: AccountLimit,
    stanzas: Bucket,
    bytes: Bucket,
    paused_until: Option<Instant>,
    window_start: Instant,
    current: Load,
    previous: Load,
    minute: Tally,
    workload: Workload,
}

impl Meter {
    fn new(now: Instant) -> Self {
        Meter {
            created: now,
            limit: AccountLimit::default(),
            stanzas: Bucket::default(),
            bytes: Bucket::default(),
            paused_until: None,
            window_start: now,
            current: Load::default(),
            previous: Load::default(),
            minute: Tally::default(),
            workload: Workload::new(now),
        }
    }

    fn count(&mut self, load: Load, now: Instant) {
        self.advance_window(now);
        self.current += load;
        self.minute.add(load, now);
    }

    fn advance_window(&mut self, now: Instant) {
        let age = now.duration_since(self.window_start);
        if age >= 2 * WINDOW_DURATION {
            self.previous = Load::default();
            self.current = Load::default();
            self.window_start = now;
        } else if age >= WINDOW_DURATION {
            self.previous = std::mem::take(&mut self.current);
            self.window_start += WINDOW_DURATION;
        }
    }

    /// Returns the usage per second, rounded up.
    fn measure(&mut self, now: Instant) -> Load {
        self.advance_window(now);
        let period = millis(WINDOW_DURATION + now.duration_since(self.window_start));
        let rate = |count: u64| count.saturating_mul(1_000).div_ceil(period);
        Load {
            stanzas: rate(self.previous.stanzas + self.current.stanzas),
            bytes: rate(self.previous.bytes + self.current.bytes),
            work: Duration::from_millis(rate(millis(self.previous.work + self.current.work))),
        }
    }

    /// Whether a new meter would behave the same.
    fn is_idle(&self, now: Instant) -> bool {
        self.workload.is_idle(now)
            && self.minute.is_empty()
            && [self.stanzas, self.bytes].iter().all(|bucket| bucket.is_full(now - self.created))
            && now >= self.window_start + 2 * WINDOW_DURATION
    }
}

fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}

/// An account that has sent something in the last seconds.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ActiveAccount {
    /// Its address.
    pub account: BareJid,
    /// Its rate.
    pub per_second: Volume,
    /// The estimated work that it causes in a second, without that for its chat messages.
    pub work: Duration,
    /// Whether one of its connections has paused in the last seconds.
    pub is_slowed: bool,
}

/// The rates of the accounts that have a connection to this node, or had one recently.
#[derive(Debug, Default)]
pub struct AccountRates(Mutex<Table>);

#[derive(Debug, Default)]
struct Table {
    accounts: HashMap<Arc<BareJid>, Arc<AccountRate>>,
    cleanup_at: usize,
}

impl Table {
    fn remove_unused(&mut self, now: Instant) {
        let mut disconnected = 0;
        self.accounts.retain(|_, rate| {
            if Arc::strong_count(rate) > 1 {
                return true;
            }
            let is_kept = disconnected < MAX_DISCONNECTED_ACCOUNTS && !rate.0.lock().is_idle(now);
            disconnected += usize::from(is_kept);
            is_kept
        });
        self.cleanup_at = MIN_CLEANUP_ACCOUNTS.max(2 * self.accounts.len());
    }
}

impl AccountRates {
    /// Returns the rate of `account` for a new connection.
    pub fn register(&self, account: BareJid, now: Instant) -> Arc<AccountRate> {
        let mut table = self.0.lock();
        if table.accounts.len() >= table.cleanup_at {
            table.remove_unused(now);
        }
        let entry = table.accounts.entry(Arc::new(account));
        Arc::clone(entry.or_insert_with(|| Arc::new(AccountRate(Mutex::new(Meter::new(now))))))
    }

    /// The rate of an account that has a connection, or had one recently.
    pub(super) fn get(&self, account: &BareJid) -> Option<Arc<AccountRate>> {
        self.0.lock().accounts.get(account).cloned()
    }

    /// The accounts that have caused load in this minute. Visits all accounts.
    pub(super) fn samples(&self, reading: Reading) -> Vec<Sample> {
        // A copy, because logins wait for the table.
        let accounts = self.0.lock().accounts.clone();
        accounts.iter().filter_map(|(account, rate)| rate.0.lock().minute.read(account, reading)).collect()
    }

    /// Removes the figures of an account. Its limits stay in force.
    pub(super) fn clear_load(&self, account: &BareJid) {
        if let Some(rate) = self.get(account) {
            let mut meter = rate.0.lock();
            meter.current = Load::default();
            meter.previous = Load::default();
            meter.minute = Tally::default();
        }
    }

    /// The `count` accounts that cost most, in descending order. Visits all accounts.
    pub fn top(&self, count: usize, now: Instant) -> Vec<ActiveAccount> {
        // A copy, because logins wait for the table.
        let accounts = self.0.lock().accounts.clone();
        let mut active = Vec::new();
        for (account, rate) in accounts {
            let mut meter = rate.0.lock();
            let Load { stanzas, bytes, work } = meter.measure(now);
            let per_second = Volume { stanzas, bytes };
            let is_slowed = meter.paused_until.is_some_and(|until| now < until + WINDOW_DURATION);
            if is_slowed || per_second != Volume::default() || !work.is_zero() {
                active.push(ActiveAccount { account: BareJid::clone(&account), per_second, work, is_slowed });
            }
        }
        active.sort_by_key(|it| {
            let Volume { stanzas, bytes } = it.per_second;
            Reverse(Load { stanzas, bytes, work: it.work }.weight())
        });
        active.truncate(count);
        active
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);
    const LIMIT: AccountLimit = AccountLimit { per_second: volume(10, 1_000), burst: Duration::from_secs(2) };

    const fn volume(stanzas: u64, bytes: u64) -> Volume {
        Volume { stanzas, bytes }
    }

    fn account(name: &str) -> BareJid {
        althing_proto::jid::parse(&format!("{name}@example.org")).unwrap().to_bare()
    }

    #[test]
    fn after_the_burst_stanzas_pass_one_at_a_time_also_on_new_connections() {
        let rates = AccountRates::default();
        let now = Instant::now();
        let send = |name, at| rates.register(account(name), at).charge(volume(50, 0), LIMIT, at);
        let burst = Grant { stanzas: 20, pause_until: None };
        assert_eq!(send("alice", now), burst);
        assert_eq!(send("alice", now), Grant { stanzas: 1, pause_until: Some(now + SECOND / 10) });
        assert_eq!(send("alice", now), Grant { stanzas: 1, pause_until: Some(now + SECOND / 5) });
        assert_eq!(send("bob", now), burst);
        assert_eq!(send("alice", now + 100 * SECOND), burst);
    }

    #[test]
    fn bytes_are_limited_until_the_limit_changes() {
        let now = Instant::now();
        let rate = AccountRates::default().register(account("alice"), now);
        assert_eq!(rate.charge(volume(0, 5_000), LIMIT, now).pause_until, Some(now + 3 * SECOND));
        let unlimited = rate.charge(volume(900, 90_000), AccountLimit::default(), now);
        assert_eq!(unlimited, Grant { stanzas: 900, pause_until: None });
        assert_eq!(rate.charge(volume(0, 2_000), LIMIT, now).pause_until, None);
    }

    #[test]
    fn the_top_has_recent_senders_in_order() {
        let rates = AccountRates::default();
        let now = Instant::now();
        rates.register(account("quiet"), now).charge(volume(1, 50), LIMIT, now);
        rates.register(account("large"), now).charge(volume(6, 6_000), LIMIT, now);
        rates.register(account("many"), now).charge(volume(60, 600), AccountLimit::default(), now);
        let many = ActiveAccount {
            account: account("many"),
            per_second: volume(10, 100),
            work: Duration::ZERO,
            is_slowed: false,
        };
        let large = ActiveAccount {
            account: account("large"),
            per_second: volume(1, 1_000),
            work: Duration::ZERO,
            is_slowed: true,
        };
        assert_eq!(rates.top(2, now + 6 * SECOND), [many, large]);
        assert!(rates.top(2, now + 10 * SECOND).is_empty());
    }

    #[test]
    fn work_counts_in_the_top() {
        let rates = AccountRates::default();
        let now = Instant::now();
        rates.register(account("chatty"), now).charge(volume(60, 600), AccountLimit::default(), now);
        rates.register(account("dear"), now).charge_work(SECOND / 10, &HeavyShare::new(1, now), now);
        let top = rates.top(1, now);
        assert_eq!((&top[0].account, top[0].work), (&account("dear"), SECOND / 50));
    }

    #[test]
    fn only_idle_accounts_without_a_connection_are_forgotten() {
        let rates = AccountRates::default();
        let now = Instant::now();
        let _connected = rates.register(account("connected"), now);
        rates.register(account("overdrawn"), now).charge(volume(0, 100_000), LIMIT, now);
        for number in 2..MIN_CLEANUP_ACCOUNTS {
            rates.register(account(&number.to_string()), now);
        }
        rates.register(account("new"), now + 60 * SECOND);
        assert_eq!(rates.0.lock().accounts.len(), 3);
    }
}
