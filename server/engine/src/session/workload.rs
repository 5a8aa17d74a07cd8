//! The work that an account causes with presence, requests, texts to rooms and logins, and the share of a node that it gets.
//!
//! Each account has an allowance. One that has used it up is *heavy*. While other accounts are active, the heavy ones share a part
//! of the node's time equally: their connections pause between stanzas. Nothing is held during the work, so a job that waits for a
//! client or for another server delays nobody.
//!
//! Work is processor time, estimated from the effects of a stanza. It cannot be measured, because it is spread over threads and
//! nodes, and waiting times would blame the victims of a flood.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

use althing_proto::stanza::{IqType, Kind, Stanza};

use crate::core::background::Job;
use crate::core::context::NodeContext;
use crate::core::effect::Effect;
use crate::routing::rooms::is_room;
use crate::routing::rooms::listeners::RoomListeners;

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

/// After a quiet time, an account can cause this much work at once. It covers the first login of a device.
const BURST_WORK: Duration = Duration::from_millis(500);
/// An account earns one part in this many of the time that passes.
const ALLOWANCE_DIVISOR: u32 = 500;
/// The heavy accounts together get one part in this many of each thread. Queues stay short only while threads are mostly idle.
const SHARE_DIVISOR: u32 = 8;
/// An account counts as heavy, or as active, for this long after its last work.
const MEMORY_DURATION: Duration = Duration::from_secs(2);
/// Shorter pauses add up first, because timers count in milliseconds.
const MIN_PAUSE: Duration = Duration::from_millis(2);
/// A client whose socket is not read for longer would miss its timeouts.
const MAX_PAUSE: Duration = Duration::from_secs(10);

/// The work for an effect of a client's stanza. Messages to single receivers take turns at the store instead.
pub(super) fn of_effect(node: &NodeContext, effect: &Effect) -> Duration {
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
            (Kind::Iq(IqType::Set), Some(to)) if to.resource().is_none() => ROOM_PAGE_WORK,
            (Kind::Iq(_), Some(_)) => READ_WORK,
            (_, Some(to)) => {
                // The other nodes have about as many occupants.
                let here = node.state::<RoomListeners>().count(&to.to_bare());
                COMMIT_WORK + of_stanza(stanza, here * node.nodes_up().len().max(1))
            }
        },
        Effect::Notify { .. } | Effect::Session(_) | Effect::Resume(_) => Duration::ZERO,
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
        _ => of_effect(node, effect),
    };
    effects.iter().map(work).sum()
}

fn of_stanza(stanza: &Stanza, copies: usize) -> Duration {
    times(STANZA_WORK + times(COPY_WORK, copies), 1 + stanza.to_bytes().len() / BYTES_PER_UNIT)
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
    counts: Mutex<HeavyCounts>,
}

/// The number of heavy accounts that have caused work in one second, and in the one before.
#[derive(Debug, Default)]
struct HeavyCounts {
    second: u64,
    current: u32,
    previous: u32,
}

impl HeavyShare {
    /// The share of a node with this many threads for sessions.
    pub(crate) fn new(threads: usize, now: Instant) -> Self {
        let threads = u32::try_from(threads).unwrap_or(u32::MAX).max(1);
        HeavyShare { threads, started: now, contended_until: AtomicU64::new(0), counts: Mutex::default() }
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

    /// The time in which a heavy account gets `work` done. `counted` is the last second in which it was counted.
    fn time_for(&self, work: Duration, counted: &mut Option<u64>, now: Instant) -> Duration {
        let (second, mut counts) = (self.second(now), self.counts.lock());
        if second > counts.second {
            let previous = if second == counts.second + 1 { counts.current } else { 0 };
            *counts = HeavyCounts { second, current: 0, previous };
        }
        counts.current += u32::from(counted.replace(second) != Some(second));
        if second >= self.contended_until.load(Ordering::Relaxed) {
            return Duration::ZERO;
        }
        let time = work.saturating_mul(counts.current.max(counts.previous) * SHARE_DIVISOR) / self.threads;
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
    /// When its share has paid for the work beyond the allowance.
    paid_at: Option<Instant>,
    counted_second: Option<u64>,
}

impl Workload {
    pub(super) fn new(now: Instant) -> Self {
        Workload { full_at: now, paid_at: None, counted_second: None }
    }

    /// Takes `work` from the allowance, and the rest from the share.
    pub(super) fn charge(&mut self, work: Duration, share: &HeavyShare, now: Instant) {
        let used = self.full_at.duration_since(now) / ALLOWANCE_DIVISOR + work;
        self.full_at = now + used.min(BURST_WORK) * ALLOWANCE_DIVISOR;
        if let Some(excess) = used.checked_sub(BURST_WORK) {
            let owed = self.paid_at.map_or(Duration::ZERO, |at| at.duration_since(now));
            let time = share.time_for(excess, &mut self.counted_second, now);
            self.paid_at = Some(now + owed.saturating_add(time).min(MAX_PAUSE));
        }
    }

    /// Records that the account is active, and returns its pace.
    pub(super) fn begin(&self, share: &HeavyShare, now: Instant) -> Pace {
        if self.is_heavy(now) {
            return Pace::Heavy { pause_until: self.paid_at.filter(|at| *at > now + MIN_PAUSE) };
        }
        share.mark_contended(now);
        Pace::Light
    }

    pub(super) fn is_heavy(&self, now: Instant) -> bool {
        self.paid_at.is_some_and(|at| now < at + MEMORY_DURATION)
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

    /// Each account has a number of sessions, which repeat a stanza with some milliseconds of work as soon as they may. Returns the
    /// milliseconds of work that each gets per second on two threads, once the bursts are over.
    fn compete(accounts: &[(usize, u32)], has_quiet_user: bool) -> Vec<u32> {
        let start = Instant::now();
        let (share, quiet) = (HeavyShare::new(2, start), Workload::new(start));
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
        let (share, mut account) = (HeavyShare::new(1, now), Workload::new(now));
        // Three requests for each of 200 contacts, 20 rooms, and 3,000 messages from the archive.
        let work =
            (READ_WORK + STANZA_WORK * 2) * 600 + (COMMIT_WORK + ROOM_PAGE_WORK) * 20 + STANZA_WORK * 3_000;
        account.charge(LOGIN_WORK + work, &share, now);
        assert_eq!(account.begin(&share, now), Pace::Light);
    }

    #[test]
    fn a_pause_is_bounded_and_a_flood_is_forgotten() {
        let now = Instant::now();
        let (share, mut account) = (HeavyShare::new(1, now), Workload::new(now));
        account.begin(&share, now);
        account.charge(Duration::from_secs(3_600), &share, now);
        assert_eq!(account.begin(&share, now), Pace::Heavy { pause_until: Some(now + MAX_PAUSE) });
        assert_eq!(account.begin(&share, now + MAX_PAUSE + MEMORY_DURATION), Pace::Light);
        assert!(account.is_idle(now + BURST_WORK * ALLOWANCE_DIVISOR));
    }
}
