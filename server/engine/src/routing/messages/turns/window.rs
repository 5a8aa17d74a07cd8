//! PURE: how much the busy senders of a node may have in the store's queue.
//!
//! Every other message and every login waits behind that queue, so it should be short in time. But the store needs batches, and
//! the slower its commits are, the larger ones. So the window follows the duration of commits, as delay-based congestion control
//! does: it aims at a small multiple of the fastest recent commit.
//!
//! Under load, a commit also waits for its batch to fill and for the processors of all replicas, so even a minimal window can miss that target.
//! Shrinking it then mostly costs throughput. The window therefore has a floor, which grows with the number of busy senders: a few flooding
//! accounts get a short queue, and many busy ones get full batches. While no quiet sender is there to notice the queue, the floor is higher.

use std::time::Duration;

use tokio::time::Instant;

/// The smallest window for each sender, in units of cost.
const MIN_WINDOW: u32 = 8;

/// Senders beyond this number do not raise the floor, which then holds about one full batch of short messages.
const MAX_FLOOR_SENDERS: usize = 16;

/// The window before the first measurement.
pub(super) const INITIAL_WINDOW: u32 = 64;

/// The largest window. It leaves a quarter of the node's store permits to quiet senders.
const MAX_WINDOW: u32 = 768;

/// A commit may take this long, however fast the store is.
const MIN_TARGET: Duration = Duration::from_millis(6);

/// The same while the window [is contended](Window::set_contended). A quiet sender waits for about one and a half commits of the busy
/// ones, and then for the delivery of their batch.
const MIN_CONTENDED_TARGET: Duration = Duration::from_millis(3);

/// The target, as a multiple of the fastest commit. It is above 2, since a message usually waits for the commit before its own.
const TARGET_FACTOR: f64 = 2.5;

/// The fastest commit is that of the last two periods. A period ends only when no sender has waited for [`CALM_TIME`]: in a flood, all
/// commits include the queue, which the nodes of a cluster share, so the target would keep growing.
///
/// A period also ends if the window cannot shrink any further. The store may have become slower, and a minimal window would then
/// keep senders waiting forever. Since the cause may instead be another node's queue, the window then stays within [`INITIAL_WINDOW`].
const MIN_PERIOD: Duration = Duration::from_secs(20);
const CALM_TIME: Duration = Duration::from_secs(1);

/// A node that is flooded from its start has seen no commit without a queue. So its first flood begins with a minimal window for this time.
const PROBE_TIME: Duration = Duration::from_millis(200);

/// The commit of one message.
#[derive(Debug, Clone, Copy)]
pub(super) struct Commit {
    pub(super) submitted: Instant,
    pub(super) duration: Duration,
}

#[derive(Debug)]
pub(super) struct Window {
    size: u32,
    /// The largest size in this period.
    max_size: u32,
    /// Only messages that were submitted since then show the effect of `size`.
    resized: Option<Instant>,
    /// Whether a sender had to wait since then. If none had to, commits say nothing about the window.
    was_full: bool,
    is_probing: bool,
    min_target: Duration,
    period_began: Option<Instant>,
    /// The ends of the first and the last commit with a full window.
    first_full: Option<Instant>,
    last_full: Option<Instant>,
    fastest: Duration,
    fastest_of_last_period: Duration,
}

impl Default for Window {
    fn default() -> Self {
        Window {
            size: INITIAL_WINDOW,
            max_size: MAX_WINDOW,
            resized: None,
            was_full: false,
            is_probing: false,
            min_target: MIN_TARGET,
            period_began: None,
            first_full: None,
            last_full: None,
            fastest: Duration::MAX,
            fastest_of_last_period: Duration::MAX,
        }
    }
}

impl Window {
    /// The size while this many busy senders share the window.
    pub(super) fn size(&self, senders: usize, has_quiet_senders: bool) -> u32 {
        let senders = senders.min(MAX_FLOOR_SENDERS) as u32;
        let mut floor = MIN_WINDOW * senders;
        if has_quiet_senders {
            floor = floor * senders / MAX_FLOOR_SENDERS as u32;
        }
        if self.is_probing { MIN_WINDOW } else { self.size.max(floor) }
    }

    /// Records whether several busy senders compete with quiet ones.
    pub(super) fn set_contended(&mut self, is_contended: bool) {
        self.min_target = if is_contended { MIN_CONTENDED_TARGET } else { MIN_TARGET };
    }

    /// Records that a sender has to wait.
    pub(super) fn mark_full(&mut self) {
        self.was_full = true;
    }

    /// Adapts the size, by a factor of two at most for each round trip to the store.
    pub(super) fn record(&mut self, commit: Commit) {
        let now = commit.submitted + commit.duration;
        if self.was_full {
            self.first_full.get_or_insert(now);
            self.last_full = Some(now);
        }

        let is_calm = self.last_full.is_none_or(|full| commit.submitted >= full + CALM_TIME);
        let is_period_over = now >= *self.period_began.get_or_insert(now) + MIN_PERIOD;
        if is_period_over && (is_calm || self.size == MIN_WINDOW) {
            self.max_size = if is_calm { MAX_WINDOW } else { INITIAL_WINDOW };
            self.period_began = Some(now);
            self.fastest_of_last_period = std::mem::replace(&mut self.fastest, Duration::MAX);
        }
        self.fastest = self.fastest.min(commit.duration);

        let is_probing = self.first_full.is_some_and(|first| now < first + PROBE_TIME);
        let was_probing = std::mem::replace(&mut self.is_probing, is_probing);
        if Some(commit.submitted) < self.resized && !was_probing {
            return;
        }

        self.resized = Some(now);
        if std::mem::take(&mut self.was_full) && !was_probing {
            let fastest = self.fastest.min(self.fastest_of_last_period);
            let target = fastest.mul_f64(TARGET_FACTOR).max(self.min_target);
            let factor = target.div_duration_f64(commit.duration).clamp(0.5, 2.0);
            self.size = ((f64::from(self.size) * factor).round() as u32).clamp(MIN_WINDOW, self.max_size);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Keeps the windows of `nodes` full from 1.5 s until `end_ms`. They share a store, whose commits take `fixed` and `each`
    /// for each message. Returns the duration and the number of messages of the last commit.
    fn flood(nodes: usize, fixed: Duration, each: Duration, end_ms: u64) -> (Duration, u32) {
        let mut windows: Vec<_> = (0..nodes).map(|_| Window::default()).collect();
        let start = Instant::now();
        let mut elapsed = Duration::from_millis(1_500);
        loop {
            let messages: u32 = windows.iter().map(|window| window.size(1, true)).sum();
            let submitted = start + elapsed;
            let duration = fixed + each * messages;
            elapsed += duration;
            if elapsed > Duration::from_millis(end_ms) {
                return (duration, messages);
            }
            for window in &mut windows {
                window.mark_full();
                window.record(Commit { submitted, duration });
            }
        }
    }

    #[test]
    fn the_queue_is_short_after_a_second_and_stays_short() {
        for (nodes, end_ms) in [(1, 2_700), (3, 2_700), (1, 630_000), (3, 630_000)] {
            let (duration, messages) =
                flood(nodes, Duration::from_millis(3), Duration::from_micros(200), end_ms);
            assert!(duration < Duration::from_millis(21), "{duration:?} with {nodes} nodes");
            assert!(messages >= 40, "{messages} messages with {nodes} nodes");
        }
    }

    #[test]
    fn a_store_with_slow_commits_gets_large_batches() {
        assert_eq!(flood(1, Duration::from_millis(100), Duration::from_micros(50), 630_000).1, MAX_WINDOW);
    }

    #[test]
    fn a_window_that_is_not_used_does_not_grow() {
        let mut window = Window::default();
        let start = Instant::now();
        let duration = Duration::from_millis(1);
        for number in 0..100 {
            window.record(Commit { submitted: start + duration * number, duration });
        }
        assert_eq!(window.size(1, true), INITIAL_WINDOW);
    }

    /// Records consecutive commits of `millis` each.
    fn commit_for(seconds: u64, window: &mut Window, now: &mut Instant, millis: u64, is_full: bool) {
        let duration = Duration::from_millis(millis);
        for _ in 0..seconds * 1_000 / millis {
            if is_full {
                window.mark_full();
            }
            window.record(Commit { submitted: *now, duration });
            *now += duration;
        }
    }

    #[test]
    fn many_senders_keep_full_batches_if_the_target_is_out_of_reach() {
        let mut window = Window::default();
        let mut now = Instant::now();
        commit_for(1, &mut window, &mut now, 3, false);
        commit_for(10, &mut window, &mut now, 15, true);
        assert_eq!([1, 4, 17, 1_000].map(|senders| window.size(senders, false)), [8, 32, 128, 128]);
        assert_eq!([1, 4, 8, 17].map(|senders| window.size(senders, true)), [8, 8, 32, 128]);
    }

    #[test]
    fn a_contended_window_aims_at_a_shorter_queue() {
        for (is_contended, size) in [(false, MAX_WINDOW), (true, MIN_WINDOW)] {
            let mut window = Window::default();
            let mut now = Instant::now();
            window.set_contended(is_contended);
            commit_for(1, &mut window, &mut now, 1, false);
            commit_for(10, &mut window, &mut now, 4, true);
            assert_eq!(window.size(4, true), size);
        }
    }

    #[test]
    fn the_target_follows_a_store_that_has_become_slower() {
        let mut window = Window::default();
        let mut now = Instant::now();
        for (millis, is_full, size) in [
            (3, true, MAX_WINDOW),
            (50, true, INITIAL_WINDOW),
            (50, false, INITIAL_WINDOW),
            (60, true, MAX_WINDOW),
        ] {
            commit_for(60, &mut window, &mut now, millis, is_full);
            assert_eq!(window.size(1, true), size);
        }
    }
}
