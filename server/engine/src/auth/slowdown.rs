//! Slows down the guessing of passwords, for each address and each account.
//!
//! Each wrong password adds time to a debt, which shrinks as time passes. While the debt is above the configured burst, the result
//! of a login is delayed, whether its password is right or wrong. So a client learns nothing from the lack of a quick answer. A
//! wrong password is counted before the delay begins, so neither parallel connections nor closing them saves time. If the delay
//! would be too long, the login is refused without a result, and does not count.
//!
//! Three separate counts for each account keep its owner from being locked out:
//!
//! - An address from which the account has logged in has a count of its own, and no other count applies to it.
//! - Addresses that have sent few wrong passwords for the account share one count.
//! - The other addresses share another one. A guesser soon belongs to them.
//!
//! Nothing here depends on whether an account exists. The counts are in the memory of each node.
//!
//! An attacker who shares an address with a user can infer from the delays that the account has logged in from there.

use std::collections::HashSet;
use std::hash::{BuildHasher as _, RandomState};
use std::net::{IpAddr, Ipv4Addr};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::{Instant, sleep};
use tracing::info;

use althing_base::config::Auth;
use althing_base::metrics::Slowed;
use althing_base::runtime::clock::Stopwatch;
use althing_base::runtime::rate_limit::{Buckets, Rate, network};
use althing_proto::jid::BareJid;

use crate::core::context::NodeContext;

/// The number of recent pairs of account and address with a successful login that are remembered at least. Twice as many at most.
const KNOWN_PAIRS: usize = 100_000;

/// The longest delay. Clients have timeouts too.
const MAX_DELAY: Duration = Duration::from_secs(20);

/// The time that a client needs after a delay to bind its resource.
const BIND_MARGIN: Duration = Duration::from_secs(3);

/// A refusal is sent this long after the password has arrived. This hides how long the check has taken.
const REFUSAL_DELAY: Duration = Duration::from_secs(1);

/// The wrong passwords that a node has seen.
#[derive(Default)]
pub(crate) struct Slowdown {
    clock: Stopwatch,
    counts: Mutex<Counts>,
}

/// A login with a password, from the arrival of the password or its proof until the result.
pub struct Attempt<'a> {
    node: &'a NodeContext,
    user: &'a BareJid,
    peer: IpAddr,
    /// Whether many users are behind `peer`, so that only the limits of the account apply.
    is_shared: bool,
    began: Instant,
    /// The end of the longest delay that leaves time for the rest of the login.
    latest: Instant,
}

impl<'a> Attempt<'a> {
    /// Begins an attempt. `time_left` is the rest of `limits.login_timeout_s`.
    pub fn new(node: &'a NodeContext, user: &'a BareJid, peer: IpAddr, time_left: Duration) -> Self {
        let began = Instant::now();
        let is_shared = node.config().auth.is_shared_address(peer);
        Attempt { node, user, peer, is_shared, began, latest: began + time_left.saturating_sub(BIND_MARGIN) }
    }

    /// Begins an attempt that an application makes for a user whose address is not known. It is refused instead of delayed.
    pub fn of_application(node: &'a NodeContext, user: &'a BareJid) -> Self {
        Attempt { is_shared: true, ..Attempt::new(node, user, Ipv4Addr::UNSPECIFIED.into(), Duration::ZERO) }
    }

    /// Whether the password may be checked. If not, the login is refused before it costs a hash or a request to a directory.
    pub async fn admit(&self) -> bool {
        let is_admitted = self.count(false).is_some();
        if !is_admitted {
            self.refuse().await;
        }
        is_admitted
    }

    /// Counts the result of the check, and waits until the client may get it. Returns `false` if the client must not get it.
    pub async fn release(&self, is_wrong: bool) -> bool {
        let Some(delay) = self.count(is_wrong) else {
            self.refuse().await;
            return false;
        };
        if delay.is_zero() {
            return true;
        }
        self.node.metrics.login_slowed(Slowed::Delayed);
        info!(peer = %self.peer, "login delayed: too many wrong passwords");
        let mut stopping = self.node.stopping.subscribe();
        tokio::select! {
            () = sleep(delay) => true,
            _ = stopping.wait_for(|stopping| *stopping) => false,
        }
    }

    async fn refuse(&self) {
        self.node.metrics.login_slowed(Slowed::Refused);
        info!(peer = %self.peer, "login refused: too many wrong passwords");
        tokio::time::sleep_until(self.began + REFUSAL_DELAY).await;
    }

    fn count(&self, is_wrong: bool) -> Option<Duration> {
        let config = self.node.config();
        let slowdown = self.node.state::<Slowdown>();
        let login = Login {
            user: self.user.as_str(),
            network: network(self.peer),
            is_shared: self.is_shared,
            is_wrong,
            max_delay: MAX_DELAY.min(self.latest.saturating_duration_since(Instant::now())),
        };
        let mut counts = slowdown.counts.lock();
        counts.count(&login, &config.auth, slowdown.clock.elapsed())
    }
}

/// Records that `user` has logged in from `peer`, by any mechanism.
pub fn record_login(node: &NodeContext, user: &BareJid, peer: IpAddr) {
    node.state::<Slowdown>().counts.lock().record_login(user.as_str(), network(peer));
}

/// The facts of a login.
#[derive(Debug, Clone, Copy)]
struct Login<'a> {
    user: &'a str,
    network: IpAddr,
    /// Whether the address is in `auth.shared_addresses`.
    is_shared: bool,
    is_wrong: bool,
    max_delay: Duration,
}

/// PURE: all counts of a node.
#[derive(Default)]
struct Counts {
    /// Random, so nobody can choose a name that shares its bucket with another one.
    keys: RandomState,
    addresses: Buckets,
    accounts: Buckets,
    /// For each pair of account and address.
    pairs: Buckets,
    /// The pairs with a successful login. When the set is full, it replaces `known_earlier`.
    known: HashSet<u64>,
    known_earlier: HashSet<u64>,
}

impl Counts {
    /// Counts a login, and returns the delay of its result. `None` if it is refused.
    fn count(&mut self, login: &Login<'_>, auth: &Auth, now: Duration) -> Option<Duration> {
        let account_burst = auth.wrong_passwords_per_account_burst;
        let account_rate = Rate::per_hour(auth.wrong_passwords_per_account_per_hour, account_burst);
        let address_rate =
            Rate::per_hour(auth.wrong_passwords_per_ip_per_hour, auth.wrong_passwords_per_ip_burst);
        // This rate is so low that one address cannot use up the burst of the account.
        let few_failures = Rate::per_hour(1, (account_burst / 2).max(1));
        let delay_of = |buckets: &Buckets, key: u64, rate: Rate| buckets.get(&key, rate).delay(rate, 1, now);

        let pair = self.keys.hash_one((login.user, login.network));
        let is_known = self.known.contains(&pair) || self.known_earlier.contains(&pair);
        let has_few_failures = delay_of(&self.pairs, pair, few_failures).is_zero();
        let account = if is_known { pair } else { self.keys.hash_one((has_few_failures, login.user)) };
        let address = (!is_known && !login.is_shared).then(|| self.keys.hash_one(login.network));

        let address_delay = address.map(|address| delay_of(&self.addresses, address, address_rate));
        let delay = delay_of(&self.accounts, account, account_rate).max(address_delay.unwrap_or_default());
        if delay > login.max_delay {
            return None;
        }

        if login.is_wrong {
            self.accounts.take(account, account_rate, 1, now);
            if let Some(address) = address {
                self.addresses.take(address, address_rate, 1, now);
            }
            if has_few_failures {
                self.pairs.take(pair, few_failures, 1, now);
            }
        }
        Some(delay)
    }

    fn record_login(&mut self, user: &str, network: IpAddr) {
        if self.known.len() >= KNOWN_PAIRS {
            self.known_earlier = std::mem::take(&mut self.known);
        }
        self.known.insert(self.keys.hash_one((user, network)));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NO_DELAY: Option<Duration> = Some(Duration::ZERO);

    fn address(number: u32) -> IpAddr {
        IpAddr::from(number.to_be_bytes())
    }

    /// A login with the default limits, `second` seconds after the start.
    fn log_in(counts: &mut Counts, user: &str, from: u32, is_wrong: bool, second: u64) -> Option<Duration> {
        let login = Login { user, network: address(from), is_shared: false, is_wrong, max_delay: MAX_DELAY };
        counts.count(&login, &Auth::default(), Duration::from_secs(second))
    }

    #[test]
    fn many_addresses_get_no_more_results_than_the_rate_of_the_account() {
        let mut counts = Counts::default();
        let results = (0..36_000_u32)
            .filter(|step| log_in(&mut counts, "kim", step % 2_000, true, u64::from(step / 10)).is_some());
        assert!((360..=2 * (360 + 23)).contains(&results.count()));
    }

    #[test]
    fn one_address_gets_no_more_results_than_its_rate_for_all_accounts() {
        let mut counts = Counts::default();
        let results = (0..36_000_u64)
            .filter(|step| log_in(&mut counts, &step.to_string(), 1, true, step / 10).is_some());
        assert!((1_800..=1_800 + 111).contains(&results.count()));
        assert_eq!(log_in(&mut counts, "kim", 2, false, 3_600), NO_DELAY);
    }

    #[test]
    fn a_guesser_does_not_delay_the_known_users_of_its_address() {
        let mut counts = Counts::default();
        counts.record_login("kim", address(1));
        for name in 0..200 {
            log_in(&mut counts, &format!("user{name}"), 1, true, 0);
        }
        assert_eq!(log_in(&mut counts, "lee", 1, false, 0), None);
        assert_eq!(log_in(&mut counts, "kim", 1, false, 0), NO_DELAY);
    }

    #[test]
    fn a_right_password_waits_as_long_as_a_wrong_one_and_does_not_count() {
        let mut counts = Counts::default();
        for _ in 0..40 {
            let right = log_in(&mut counts, "kim", 1, false, 0);
            assert_eq!(log_in(&mut counts, "kim", 1, true, 0), right);
        }
        assert_eq!(log_in(&mut counts, "kim", 1, false, 0), None);
        assert_eq!(log_in(&mut counts, "kim", 1, false, 30), NO_DELAY);
    }

    #[test]
    fn the_owner_logs_in_while_others_guess() {
        let mut counts = Counts::default();
        counts.record_login("kim", address(0));
        for second in 0..600 {
            for from in 1..=3 {
                log_in(&mut counts, "kim", from, true, second);
            }
        }
        assert_eq!(log_in(&mut counts, "kim", 4, false, 600), NO_DELAY, "from a new address");
        for from in 100..200 {
            log_in(&mut counts, "kim", from, true, 600);
        }
        assert_eq!(log_in(&mut counts, "kim", 4, false, 600), None);
        assert_eq!(log_in(&mut counts, "kim", 0, false, 600), NO_DELAY, "from a known address");
    }

    #[test]
    fn a_device_with_an_old_password_locks_out_nobody_at_its_address() {
        let mut counts = Counts::default();
        counts.record_login("kim", address(1));
        let mut second = 0;
        for _ in 0..500 {
            let delay = log_in(&mut counts, "kim", 1, true, second).unwrap();
            assert!(log_in(&mut counts, "kim", 1, false, second).is_some());
            assert_eq!(log_in(&mut counts, "lee", 1, false, second), NO_DELAY);
            second += delay.as_secs();
        }
    }

    #[test]
    fn the_memory_for_known_addresses_is_bounded() {
        let mut counts = Counts::default();
        (0..250_000).for_each(|number| counts.record_login("kim", address(number)));
        assert!(counts.known.len() + counts.known_earlier.len() <= 2 * KNOWN_PAIRS);
    }
}
