//! Leases: a node serves clients only while it has a lease from the leader (`docs/contributors/consensus.md`, "Leases").
//!
//! The clock is `CLOCK_BOOTTIME`, which continues while the process is stopped or the machine sleeps. So a process
//! that resumes notices that its lease has expired before it acts on old input.
//!
//! | module      | content                                                         |
//! |-------------|-----------------------------------------------------------------|
//! | [`granter`] | PURE: the leader's part: grants leases and declares nodes down  |
//! | [`message`] | the request for a lease and its reply                           |
//! | `rule`      | PURE: derives the state of a lease from the grants and the time |
//! | [`times`]   | PURE: T1, T2 and T3                                             |

pub mod granter;
pub mod message;
mod rule;
pub mod times;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::watch;

pub use crate::machine::boot_time;
pub use granter::Granter;
pub use message::{LeaseReply, LeaseRequest};
pub use times::LeaseTimes;

use rule::Rule;

/// The state of a node's lease.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum LeaseState {
    /// The lease is lost: the node closes its sessions and has to return under a new incarnation.
    Lost,
    /// The lease has expired: the node binds, delivers, executes and acknowledges nothing.
    Suspended,
    /// The lease is valid.
    Serving,
}

/// The lease of a node. Clones share one state.
#[derive(Debug, Clone)]
pub struct Lease {
    shared: Arc<Shared>,
}

#[derive(Debug)]
struct Shared {
    /// The rules of the lease; `None` for a node that needs no lease.
    rule: Option<Mutex<Rule>>,
    /// The time until which the node serves, in nanoseconds of [`boot_time`]. It is a copy from the rule, so that
    /// reading it needs no lock.
    suspend_at: AtomicU64,
    /// How often the lease was lost.
    losses: AtomicU64,
    /// Whether the lease has ever been valid.
    was_held: AtomicBool,
    state: watch::Sender<LeaseState>,
}

impl Lease {
    /// The lease of a single server, which is always valid.
    pub fn always() -> Self {
        Lease::with(None, u64::MAX, LeaseState::Serving)
    }

    /// A lease with the default times that was not granted yet. It counts as lost until [`Lease::begin_anew`].
    pub fn none() -> Self {
        Lease::new(LeaseTimes::default())
    }

    /// As [`Lease::none`], with these times.
    pub fn new(times: LeaseTimes) -> Self {
        Lease::with(Some(Mutex::new(Rule::new(times))), 0, LeaseState::Lost)
    }

    fn with(rule: Option<Mutex<Rule>>, suspend_at: u64, state: LeaseState) -> Self {
        let suspend_at = AtomicU64::new(suspend_at);
        let was_held = AtomicBool::new(state == LeaseState::Serving);
        let state = watch::Sender::new(state);
        Lease { shared: Arc::new(Shared { rule, suspend_at, losses: AtomicU64::new(0), was_held, state }) }
    }

    /// The state of the lease now. Reads the clock: call this before each batch of reads, writes and tasks. After
    /// [`LeaseState::Lost`] it does not change until [`Lease::begin_anew`].
    pub fn state(&self) -> LeaseState {
        let suspend_at = self.shared.suspend_at.load(Ordering::SeqCst);
        // The lease of a single server never ends, so it needs no clock.
        if suspend_at == u64::MAX || nanos(boot_time()) < suspend_at {
            return LeaseState::Serving;
        }
        self.tick()
    }

    /// Whether the lease is valid now.
    pub fn holds(&self) -> bool {
        self.state() == LeaseState::Serving
    }

    /// Whether the lease has ever been valid, however briefly.
    pub fn was_held(&self) -> bool {
        self.shared.was_held.load(Ordering::SeqCst)
    }

    /// How often the lease was lost. Sessions that began under a smaller number must end, even if the lease is valid
    /// again: the loss may have been too short for them to notice.
    pub fn losses(&self) -> u64 {
        self.shared.losses.load(Ordering::SeqCst)
    }

    /// Reports changes of the state, with a delay of up to one interval between calls of [`Lease::tick`].
    pub fn changes(&self) -> watch::Receiver<LeaseState> {
        self.shared.state.subscribe()
    }

    /// Waits while the node is suspended. Returns `true` when the lease is valid, `false` when it is lost.
    pub async fn serving(&self) -> bool {
        let mut changes = self.changes();
        loop {
            match self.state() {
                LeaseState::Serving => return true,
                LeaseState::Lost => return false,
                LeaseState::Suspended => {}
            }
            if changes.changed().await.is_err() {
                return false;
            }
        }
    }

    /// Waits until the lease is valid, even if it is lost now: the node may return.
    pub async fn held(&self) {
        self.until(LeaseState::Serving).await;
    }

    /// Waits until the lease is lost.
    pub async fn lost(&self) {
        self.until(LeaseState::Lost).await;
    }

    async fn until(&self, state: LeaseState) {
        let mut changes = self.changes();
        while self.state() != state {
            if changes.changed().await.is_err() {
                // The sender is gone, so the state does not change any more.
                std::future::pending::<()>().await;
            }
        }
    }

    /// The remaining time of the lease.
    pub fn remaining(&self) -> Duration {
        let until = self.shared.suspend_at.load(Ordering::SeqCst);
        Duration::from_nanos(until.saturating_sub(nanos(boot_time())))
    }

    /// Records that the leader has granted the request sent at `sent` (see [`boot_time`]). The lease is valid until
    /// `sent` plus `granted`, at most T1. A lost lease stays lost until [`Lease::begin_anew`].
    pub fn grant(&self, sent: Duration, granted: Duration) {
        self.step(|rule, now| rule.grant(now, sent, granted));
    }

    /// Updates the state to the present time and publishes it. Must be called several times per second.
    pub fn tick(&self) -> LeaseState {
        self.step(|_, _| {})
    }

    /// Ends the lost state, so that the next grant makes the lease valid. Call this only when a new incarnation of
    /// the node is up in the applied route table, because nothing of the old incarnation may continue.
    pub fn begin_anew(&self) {
        self.step(Rule::begin_anew);
    }

    /// Ends the lease at once, because the cluster has declared this node down or the node stops.
    pub fn lose(&self) {
        self.step(|rule, _| rule.lose());
    }

    fn step(&self, step: impl FnOnce(&mut Rule, Duration)) -> LeaseState {
        let Some(rule) = &self.shared.rule else { return LeaseState::Serving };
        let mut rule = rule.lock();
        // Read the clock under the lock, so that of two concurrent calls the later one uses the later time.
        let now = boot_time();
        let before = *self.shared.state.borrow();
        // Apply the time first: a loss that was not noticed yet must count, even if `step` begins anew.
        let mut lost = rule.tick(now) == LeaseState::Lost;
        step(&mut rule, now);
        let state = rule.tick(now);
        lost |= state == LeaseState::Lost;
        if lost && before != LeaseState::Lost {
            self.shared.losses.fetch_add(1, Ordering::SeqCst);
        }
        self.shared.was_held.fetch_or(state == LeaseState::Serving, Ordering::SeqCst);
        self.shared.suspend_at.store(nanos(rule.serves_until()), Ordering::SeqCst);
        if *self.shared.state.borrow() != state {
            self.shared.state.send_replace(state);
        }
        state
    }
}

/// Nanoseconds, as far as a u64 goes: 584 years.
fn nanos(time: Duration) -> u64 {
    u64::try_from(time.as_nanos()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn short() -> Lease {
        let [suspend, close, down] = [500, 800, 1_000].map(Duration::from_millis);
        Lease::new(LeaseTimes { suspend, close, down })
    }

    #[tokio::test]
    async fn always_serves_and_none_never() {
        assert!(Lease::always().holds() && Lease::always().serving().await);
        Lease::always().begin_anew();
        let none = Lease::none();
        none.grant(boot_time(), Duration::from_secs(3));
        assert_eq!((none.state(), none.serving().await), (LeaseState::Lost, false));
        assert_eq!(none.remaining(), Duration::ZERO);
    }

    #[tokio::test]
    async fn time_alone_ends_a_lease_and_who_waits_gets_to_know() {
        let lease = short();
        lease.begin_anew();
        assert_eq!(lease.state(), LeaseState::Suspended);
        lease.grant(boot_time(), Duration::from_secs(1));
        assert!(lease.holds() && lease.serving().await);
        assert!(lease.remaining() <= Duration::from_millis(500));
        let mut changes = lease.changes();
        let keeper = async {
            while lease.tick() != LeaseState::Lost {
                tokio::time::sleep(Duration::from_millis(1)).await;
            }
        };
        let told = async { changes.wait_for(|state| *state == LeaseState::Lost).await.is_ok() };
        assert_eq!(tokio::join!(told, keeper), (true, ()));
        lease.grant(boot_time(), Duration::from_secs(1));
        assert_eq!(lease.state(), LeaseState::Lost, "lost is sticky");
        assert_eq!(lease.losses(), 1);
    }

    #[test]
    fn a_loss_counts_once_also_when_nobody_has_seen_it() {
        let lease = short();
        assert_eq!(lease.losses(), 0, "it was never there");
        lease.begin_anew();
        lease.grant(boot_time(), Duration::from_secs(1));
        lease.lose();
        lease.lose();
        assert_eq!(lease.losses(), 1);
        let mut changes = lease.changes();
        lease.begin_anew();
        lease.grant(boot_time(), Duration::from_secs(1));
        assert!(lease.holds() && lease.losses() == 1);
        lease.lose();
        lease.begin_anew();
        lease.grant(boot_time(), Duration::from_secs(1));
        assert_eq!((*changes.borrow_and_update(), lease.losses()), (LeaseState::Serving, 2));
    }

    #[test]
    fn a_lease_counts_as_held_from_its_first_grant_on() {
        let lease = short();
        lease.begin_anew();
        lease.lose();
        assert!(!lease.was_held(), "it was never granted");

        lease.begin_anew();
        lease.grant(boot_time(), Duration::from_secs(1));
        lease.lose();
        assert!(lease.was_held());
    }

    #[tokio::test]
    async fn who_waits_while_suspended_goes_on_with_a_grant() {
        let lease = Lease::none();
        lease.begin_anew();
        let granted = async { lease.grant(boot_time(), Duration::from_secs(3)) };
        assert_eq!(tokio::join!(lease.serving(), granted), (true, ()));
        assert!(lease.remaining() > Duration::from_secs(1));
    }

    #[test]
    fn a_grant_for_a_request_of_long_ago_is_none() {
        let lease = Lease::none();
        lease.begin_anew();
        lease.grant(boot_time().saturating_sub(Duration::from_secs(4)), Duration::from_secs(3));
        assert_eq!(lease.state(), LeaseState::Suspended);
    }
}
