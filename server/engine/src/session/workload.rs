//! The work that an account causes with presence, requests, room messages, large stanzas and logins, and the share of a node that it gets.
//!
//! Each account has an allowance. One that has used it up is *heavy*. While the node is busy and other accounts are active, the
//! heavy ones share a part of the node's time equally: their connections pause between stanzas. Nothing is held during the work, so
//! a job that waits for a client or for another server delays nobody.
//!
//! The node is *busy* if its processors are nearly saturated, or if heavy accounts compete with each other. Otherwise a heavy account
//! *borrows* the idle time. The loan is bounded, because a node cannot see the load on the database and on other nodes.
//!
//! Work is processor time, estimated from the effects of a stanza. It cannot be measured per account, because it is spread over threads and
//! nodes, and waiting times would blame the victims of a flood.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use minidom::{Element, Node};
use parking_lot::Mutex;
use rustix::time::{ClockId, clock_gettime};
use tokio::time::Instant;

use althing_proto::stanza::{IqType, Kind, Stanza};

use crate::core::background::Job;
use crate::core::context::NodeContext;
use crate::core::effect::Effect;
use crate::routing::rooms::is_room;
use crate::routing::rooms::listeners::RoomListeners;
use crate::routing::rooms::rates::count_receivers;

/// The work of a login, with its handshake and the commits of its route.
pub const LOGIN_WORK: Duration = Duration::from_millis(5);
/// The work of a change of the store or the route table, or of a search in an archive.
pub(super) const COMMIT_WORK: Duration = Duration::from_millis(1);
/// The work of any other query of the store.
const READ_WORK: Duration = Duration::from_micros(200);
/// The work of a request to a room that may return a page of its archive.
const ROOM_PAGE_WORK: Duration = Duration::from_millis(4);
/// The work to create a stanza, and to send a copy of it to one more receiver.
const STANZA_WORK: Duration = Duration::from_micros(50);
const COPY_WORK: Duration = Duration::from_micros(5);
/// A stanza counts once more for each this many bytes.
const BYTES_PER_UNIT: usize = 4_096;
/// Above this [`weight`], parsing, writing and copying a stanza outweigh the rest of its work.
const LARGE_STANZA_WEIGHT: usize = 32 << 10;
/// An element or attribute is as much work as this many bytes of text.
const MARKUP_WEIGHT: usize = 32;
/// The work for each byte of a large stanza, on all nodes that it passes.
const LARGE_BYTE_WORK: Duration = Duration::from_nanos(40);

/// After a quiet time, an account can cause this much work at once, even on a busy node.
const BURST_WORK: Duration = Duration::from_millis(500);
/// An account earns one part in this many of the time that passes.
const ALLOWANCE_DIVISOR: u32 = 500;
/// The heavy accounts together get one part in this many of each thread. Queues stay short only while threads are mostly idle.
const SHARE_DIVISOR: u32 = 8;
/// The processors are saturated if the process uses this percentage of them for a [`SAMPLE_INTERVAL`].
const SATURATED_PERCENT: u32 = 75;
const SAMPLE_INTERVAL: Duration = Duration::from_millis(250);
/// A heavy account has competition if the other heavy accounts use one part in this many of the share. Throttled floods still use
/// more than that, so the throttle does not turn itself off.
const COMPETITION_DIVISOR: u32 = 4;
/// How far an account can get ahead of the share on a node that is not busy.
const MAX_BORROWED_WORK: Duration = Duration::from_secs(15);
/// An account counts as heavy, or as active, for this long after its last work.
const MEMORY_DURATION: Duration = Duration::from_secs(2);
/// Shorter pauses add up first, because timers count in milliseconds.
const MIN_PAUSE: Duration = Duration::from_millis(2);
/// A client whose socket is not read for longer would miss its timeouts.
const MAX_PAUSE: Duration = Duration::from_secs(10);

/// Whether a stanza is costly because of its size, whatever its type.
pub fn is_large(stanza: &Element) -> bool {
    weight(stanza) > LARGE_STANZA_WEIGHT
}

/// The number of bytes of plain text that are as much work as this element.
fn weight(element: &Element) -> usize {
    let mut total = MARKUP_WEIGHT + element.name().len();
    for ((_, name), value) in element.attrs() {
        total += MARKUP_WEIGHT + name.len() + value.len();
    }
    for node in element.nodes() {
        total += match node {
            Node::Element(child) => weight(child),
            Node::Text(text) => text.len(),
        };
    }
    total
}

/// The work for an effect of a client's stanza.
pub(super) fn of_effect(node: &NodeContext, effect: &Effect) -> Duration {
    let large_bytes = match effect {
        // Escaping and repeated namespaces show only in the written form.
        Effect::Route(stanza) | Effect::FanOut { stanza, .. } if is_large(stanza.element()) => {
            weight(stanza.element()).max(stanza.to_bytes().len())
        }
        _ => 0,
    };
    of_handling(node, effect) + times(LARGE_BYTE_WORK, large_bytes)
}

/// The work that depends on the type of an effect. Messages to single receivers take turns at the store instead.
fn of_handling(node: &NodeContext, effect: &Effect) -> Duration {
    match effect {
        Effect::Background(job) => of_job(job),
        Effect::Later(_) => COMMIT_WORK,
        Effect::Deliver(stanza) => of_stanza(stanza, 0),
        Effect::Copies(stanzas) => stanzas.iter().map(|stanza| of_stanza(stanza, 0)).sum(),
        Effect::FanOut { stanza, to, .. } => of_stanza(stanza, to.len()),
        Effect::Probe { targets, .. } => times(COPY_WORK, targets.len()),
        Effect::Route(stanza) => match (stanza.kind(), stanza.to().filter(|to| is_room(node, to))) {
            (Kind::Message(_), None) => Duration::ZERO,
            (_, None) => of_stanza(stanza, 0),
            (_, Some(to)) => in_room(stanza, || {
                // The other nodes have about as many occupants.
                let here = node.state::<RoomListeners>().count(&to.to_bare());
                let occupants = here * node.nodes_up().len().max(1);
                of_stanza(stanza, count_receivers(stanza, occupants, &node.config().rooms))
            }),
        },
        Effect::Notify { .. } | Effect::Session(_) | Effect::Resume(_) => Duration::ZERO,
    }
}

/// The work of a stanza with this many bytes for the room that handles it.
pub fn of_room_stanza(stanza: &Stanza, bytes: usize, occupants: usize) -> Duration {
    in_room(stanza, || of_bytes(bytes, occupants))
}

/// The work of a stanza to a room. `broadcast` is the work of sending it to the occupants.
fn in_room(stanza: &Stanza, broadcast: impl FnOnce() -> Duration) -> Duration {
    match stanza.kind() {
        Kind::Iq(IqType::Set) if stanza.to().is_some_and(|to| to.resource().is_none()) => ROOM_PAGE_WORK,
        Kind::Iq(_) => READ_WORK,
        _ => COMMIT_WORK + broadcast(),
    }
}

/// The work of a background job, without its results.
pub(super) fn of_job(job: &Job) -> Duration {
    if job.packet().stanza.kind() == Kind::Iq(IqType::Set) { COMMIT_WORK } else { READ_WORK }
}

/// The work for the effects of a client's background job. Messages count too: the server has created them.
pub(super) fn of_results(node: &NodeContext, effects: &[Effect]) -> Duration {
    let work = |effect: &Effect| match effect {
        Effect::Route(stanza) => of_stanza(stanza, 0),
        _ => of_handling(node, effect),
    };
    effects.iter().map(work).sum()
}

fn of_stanza(stanza: &Stanza, copies: usize) -> Duration {
    of_bytes(stanza.to_bytes().len(), copies)
}

fn of_bytes(bytes: usize, copies: usize) -> Duration {
    times(STANZA_WORK + times(COPY_WORK, copies), 1 + bytes / BYTES_PER_UNIT)
}

fn times(work: Duration, count: usize) -> Duration {
    work.saturating_mul(u32::try_from(count).unwrap_or(u32::MAX))
}

/// The part of a node's time that its heavy accounts get.
#[derive(Debug)]
pub struct HeavyShare {
    threads: u32,
    /// Seconds are counted from here.
    started: Instant,
    /// From this second on, only heavy accounts are active, and nobody needs them to pause.
    contended_until: AtomicU64,
    /// Reads the processor time that the process has used.
    cpu_clock: fn() -> Duration,
    load: Mutex<Load>,
}

/// The processor time that the process has used.
pub fn process_cpu_time() -> Duration {
    Duration::try_from(clock_gettime(ClockId::ProcessCPUTime)).unwrap_or_default()
}

/// The recent load of the node. It is only measured while there are heavy accounts.
#[derive(Debug)]
struct Load {
    heavy: RecentUsage,
    /// When the processor time was last read, and its value.
    sampled_at: Instant,
    cpu_time: Duration,
    saturated_until: Instant,
}

impl Load {
    fn sample_cpu(&mut self, share: &HeavyShare, now: Instant) {
        let elapsed = now.duration_since(self.sampled_at);
        if elapsed < SAMPLE_INTERVAL {
            return;
        }
        let cpu_time = (share.cpu_clock)();
        if cpu_time.saturating_sub(self.cpu_time) / share.threads >= elapsed / 100 * SATURATED_PERCENT {
            self.saturated_until = now + MEMORY_DURATION;
        }
        self.sampled_at = now;
        self.cpu_time = cpu_time;
    }
}

/// The work beyond allowances in one second, and the number of accounts that have caused it.
#[derive(Debug, Default, Clone, Copy)]
struct Usage {
    work: Duration,
    accounts: u32,
}

/// The usage in one second, and in the one before.
#[derive(Debug, Default)]
struct RecentUsage {
    second: u64,
    current: Usage,
    previous: Usage,
}

impl RecentUsage {
    fn add(&mut self, work: Duration, second: u64) {
        if second > self.second {
            let previous = if second == self.second + 1 { self.current } else { Usage::default() };
            *self = RecentUsage { second, current: Usage::default(), previous };
        }
        self.current.work += work;
    }

    /// The work per second, apart from `own`.
    fn work_of_others(&self, own: &RecentUsage) -> Duration {
        let current = self.current.work.saturating_sub(own.current.work);
        current.max(self.previous.work.saturating_sub(own.previous.work))
    }
}

impl HeavyShare {
    /// The share of a node with this many threads for sessions.
    pub(crate) fn new(threads: usize, now: Instant) -> Self {
        Self::with_clock(threads, process_cpu_time, now)
    }

    fn with_clock(threads: usize, cpu_clock: fn() -> Duration, now: Instant) -> Self {
        let threads = u32::try_from(threads).unwrap_or(u32::MAX).max(1);
        let load = Load {
            heavy: RecentUsage::default(),
            sampled_at: now,
            cpu_time: cpu_clock(),
            saturated_until: now,
        };
        HeavyShare {
            threads,
            started: now,
            contended_until: AtomicU64::new(0),
            cpu_clock,
            load: Mutex::new(load),
        }
    }

    /// The time in which the whole share pays for `work`.
    fn time_to_pay(&self, work: Duration) -> Duration {
        work.saturating_mul(SHARE_DIVISOR) / self.threads
    }

    fn second(&self, at: Instant) -> u64 {
        at.duration_since(self.started).as_secs()
    }

    /// Records that others would feel a flood now.
    pub(super) fn mark_contended(&self, now: Instant) {
        let until = self.second(now + MEMORY_DURATION) + 1;
        // Each read from a client comes here, so threads only write once a second.
        if self.contended_until.load(Ordering::Relaxed) < until {
            self.contended_until.store(until, Ordering::Relaxed);
        }
    }

    /// Counts `work` of a heavy account, also in its `own` usage. Returns the time in which the account gets it done.
    fn charge(&self, work: Duration, own: &mut RecentUsage, may_borrow: bool, now: Instant) -> Duration {
        let mut load = self.load.lock();
        // Another thread may have begun the next second.
        let second = self.second(now).max(load.heavy.second);
        load.sample_cpu(self, now);
        load.heavy.add(work, second);
        own.add(work, second);
        load.heavy.current.accounts += 1 - std::mem::replace(&mut own.current.accounts, 1);
        let has_competition =
            self.time_to_pay(load.heavy.work_of_others(own)) >= Duration::from_secs(1) / COMPETITION_DIVISOR;
        let is_busy = has_competition || now < load.saturated_until;
        if (may_borrow && !is_busy) || second >= self.contended_until.load(Ordering::Relaxed) {
            return Duration::ZERO;
        }
        let time = self
            .time_to_pay(work)
            .saturating_mul(load.heavy.current.accounts.max(load.heavy.previous.accounts));
        time.min(work.saturating_mul(ALLOWANCE_DIVISOR))
    }
}

/// How fast the connections of an account may go on.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Pace {
    /// The account is within its allowance.
    Light,
    /// The account is heavy.
    Heavy {
        /// The end of the pause before its next work, if there is one.
        pause_until: Option<Instant>,
    },
}

/// The work of one account, with all its sessions on this node.
#[derive(Debug)]
pub(super) struct Workload {
    /// When the account has its whole burst again.
    full_at: Instant,
    /// Set once the account has exceeded its allowance, which most never do.
    excess: Option<Box<Excess>>,
}

/// The work of an account beyond its allowance.
#[derive(Debug)]
struct Excess {
    usage: RecentUsage,
    /// When its share has paid for the work that was not borrowed.
    paid_at: Instant,
    /// When the whole share would have paid for all of it.
    repaid_at: Instant,
    /// The account cannot borrow before this time.
    borrows_from: Instant,
}

impl Workload {
    pub(super) fn new(now: Instant) -> Self {
        Workload { full_at: now, excess: None }
    }

    /// Takes `work` from the allowance, and the rest from the share.
    pub(super) fn charge(&mut self, work: Duration, share: &HeavyShare, now: Instant) {
        let used = self.full_at.duration_since(now) / ALLOWANCE_DIVISOR + work;
        self.full_at = now + used.min(BURST_WORK) * ALLOWANCE_DIVISOR;
        let Some(work) = used.checked_sub(BURST_WORK) else { return };
        let excess = self.excess.get_or_insert_with(|| {
            Box::new(Excess {
                usage: RecentUsage::default(),
                paid_at: now,
                repaid_at: now,
                borrows_from: now,
            })
        });
        let debt = excess.repaid_at.duration_since(now).saturating_add(share.time_to_pay(work));
        let max_debt = share.time_to_pay(MAX_BORROWED_WORK);
        excess.repaid_at = now + debt.min(max_debt);
        if debt > max_debt {
            excess.borrows_from = excess.borrows_from.max(now + MEMORY_DURATION);
        }
        let time = share.charge(work, &mut excess.usage, now >= excess.borrows_from, now);
        excess.paid_at = now + excess.paid_at.duration_since(now).saturating_add(time).min(MAX_PAUSE);
    }

    /// Keeps a heavy account from borrowing for a moment.
    pub(super) fn suspend_borrowing(&mut self) {
        if let Some(excess) = &mut self.excess {
            excess.borrows_from = excess.paid_at + MEMORY_DURATION;
        }
    }

    fn paid_at(&self) -> Option<Instant> {
        self.excess.as_ref().map(|excess| excess.paid_at)
    }

    /// Records that the account is active, and returns its pace.
    pub(super) fn begin(&self, share: &HeavyShare, now: Instant) -> Pace {
        if self.is_heavy(now) {
            return Pace::Heavy { pause_until: self.paid_at().filter(|at| *at > now + MIN_PAUSE) };
        }
        share.mark_contended(now);
        Pace::Light
    }

    pub(super) fn is_heavy(&self, now: Instant) -> bool {
        self.paid_at().is_some_and(|at| now < at + MEMORY_DURATION)
    }

    /// Whether a new workload would behave the same.
    pub(super) fn is_idle(&self, now: Instant) -> bool {
        now >= self.full_at
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: Duration = Duration::from_millis(1);

    fn idle_node(now: Instant) -> HeavyShare {
        HeavyShare::with_clock(2, || Duration::ZERO, now)
    }

    /// An account causes 1 ms of work in each of 10,000 ms, beside a quiet user. Returns the millisecond of its first pause.
    fn first_pause(share: &HeavyShare, mut each_tick: impl FnMut(&mut Workload, Instant)) -> Option<u32> {
        let mut account = Workload::new(share.started);
        (0..10_000).find(|tick| {
            let now = share.started + MS * *tick;
            share.mark_contended(now);
            each_tick(&mut account, now);
            account.charge(MS, share, now);
            matches!(account.begin(share, now), Pace::Heavy { pause_until: Some(_) })
        })
    }

    #[test]
    fn a_lone_heavy_account_pauses_only_if_the_processors_are_saturated() {
        static CPU_MICROS: AtomicU64 = AtomicU64::new(0);
        for (micros_per_tick, pauses) in [(1_200, false), (1_800, true)] {
            let clock = || Duration::from_micros(CPU_MICROS.load(Ordering::Relaxed));
            let pause = first_pause(&HeavyShare::with_clock(2, clock, Instant::now()), |_, _| {
                CPU_MICROS.fetch_add(micros_per_tick, Ordering::Relaxed);
            });
            assert_eq!(pause.is_some(), pauses);
        }
    }

    #[test]
    fn a_flood_is_competition_but_a_modest_bot_is_not() {
        for (work, pauses) in [(MS / 50, false), (MS / 8, true)] {
            let share = idle_node(Instant::now());
            let mut other = Workload::new(share.started);
            other.charge(BURST_WORK, &share, share.started);
            assert_eq!(first_pause(&share, |_, now| other.charge(work, &share, now)).is_some(), pauses);
        }
    }

    #[test]
    fn work_for_the_whole_cluster_cannot_be_borrowed() {
        let pause = first_pause(&idle_node(Instant::now()), |account, _| account.suspend_borrowing());
        assert!(pause.is_some_and(|tick| (500..510).contains(&tick)), "{pause:?}");
    }

    /// Each account has a number of sessions, which repeat a stanza with some milliseconds of work as soon as they may. Returns the
    /// milliseconds of work that each gets per second on two threads, once the bursts are over.
    fn compete(accounts: &[(usize, u32)], has_quiet_user: bool) -> Vec<u32> {
        let start = Instant::now();
        let share = idle_node(start);
        let quiet = Workload::new(start);
        let mut floods: Vec<_> =
            accounts.iter().map(|(sessions, _)| (Workload::new(start), vec![start; *sessions], 0)).collect();
        for tick in 0..60_000 {
            let now = start + MS * tick;
            if has_quiet_user && tick % 1_000 == 0 {
                assert_eq!(quiet.begin(&share, now), Pace::Light);
            }
            for ((account, sessions, done), (_, work)) in floods.iter_mut().zip(accounts) {
                for next in sessions.iter_mut().filter(|next| **next <= now) {
                    account.charge(MS * *work, &share, now);
                    *done += if tick >= 20_000 { *work } else { 0 };
                    if let Pace::Heavy { pause_until: Some(until) } = account.begin(&share, now) {
                        *next = until;
                    }
                }
            }
        }
        floods.iter().map(|(_, _, done)| done / 40).collect()
    }

    #[test]
    fn heavy_accounts_together_get_an_eighth_of_the_threads() {
        for count in [1, 12] {
            let sum: u32 = compete(&vec![(1, 3); count], true).iter().sum();
            assert!((230..290).contains(&sum), "{sum} ms for {count} accounts");
        }
    }

    #[test]
    fn an_account_gains_nothing_by_many_sessions_or_dear_stanzas() {
        let work = compete(&[(1, 1), (50, 1), (1, 30)], true);
        assert!(work.iter().all(|work| (75..95).contains(work)), "{work:?}");
    }

    #[test]
    fn nobody_pauses_for_idle_users() {
        assert_eq!(compete(&[(1, 1), (1, 2)], false), [1_000, 2_000]);
    }

    #[test]
    fn the_first_login_of_a_device_does_not_pause() {
        let now = Instant::now();
        let share = HeavyShare::new(1, now);
        let mut account = Workload::new(now);
        // Three requests for each of 200 contacts, 20 rooms, and 3,000 messages from the archive.
        let work =
            (READ_WORK + STANZA_WORK * 2) * 600 + (COMMIT_WORK + ROOM_PAGE_WORK) * 20 + STANZA_WORK * 3_000;
        account.charge(LOGIN_WORK + work, &share, now);
        assert_eq!(account.begin(&share, now), Pace::Light);
    }

    #[test]
    fn a_pause_is_bounded_and_a_flood_is_forgotten() {
        let now = Instant::now();
        let share = HeavyShare::new(1, now);
        let mut account = Workload::new(now);
        account.begin(&share, now);
        account.charge(Duration::from_secs(3_600), &share, now);
        assert_eq!(account.begin(&share, now), Pace::Heavy { pause_until: Some(now + MAX_PAUSE) });
        assert_eq!(account.begin(&share, now + MAX_PAUSE + MEMORY_DURATION), Pace::Light);
        assert!(account.is_idle(now + BURST_WORK * ALLOWANCE_DIVISOR));
    }
}
