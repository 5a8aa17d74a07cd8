//! PURE: how much the busy senders of a node may have in the store's queue.
//!
//! Every other message and every login waits behind that queue, so it should be short in time. But the store needs batches, and
//! the slower its commits are, the larger ones. So the window follows the duration of commits, as delay-based congestion control
//! does: it aims at a small multiple of the fastest recent commit.

use std::time::Duration;

use tokio::time::Instant;

use althing_proto::time::Timestamp;

/// The smallest window, in units of cost.
const MIN_WINDOW: u32 = 8;

/// The window before the first measurement.
pub(super) const INITIAL_WINDOW: u32 = 64;

/// The largest window. It leaves a quarter of the node's store permits to quiet senders.
const MAX_WINDOW: u32 = 768;

/// A commit may always take this long. Nobody would notice a shorter queue.
const MIN_TARGET: Duration = Duration::from_millis(10);

/// The target, as a multiple of the fastest commit. It is above 2, since a message usually waits for the commit before its own.
const TARGET_FACTOR: f64 = 2.5;

/// Each period begins with a probe, in which the window is minimal. Otherwise the fastest commit of a long flood would include
/// the queue, and the target would keep growing. The nodes of a cluster share the queue, so the wall clock aligns their probes.
const PERIOD_MS: u64 = 20_000;
const PROBE_MS: u64 = 200;

/// A node that is flooded from its start has seen no commit without a queue. So in the first seconds in which its window is full,
/// each second begins with a probe.
const EARLY_SECONDS: u32 = 4;
const EARLY_PERIOD_MS: u64 = 1_000;

/// The commit of one message.
#[derive(Debug, Clone, Copy)]
pub(super) struct Commit {
    pub(super) submitted: Instant,
    pub(super) duration: Duration,
    /// The wall clock at its end.
    pub(super) at: Timestamp,
}

#[derive(Debug)]
pub(super) struct Window {
    size: u32,
    /// Only messages that were submitted since then show the effect of `size`.
    resized: Option<Instant>,
    /// Whether a sender had to wait since then. If none had to, commits say nothing about the window.
    was_full: bool,
    is_probing: bool,
    period: u64,
    /// The number of seconds in which the window was full, and the last of them.
    full_seconds: u32,
    last_full_second: u64,
    fastest: Duration,
    fastest_of_last_period: Duration,
}

impl Default for Window {
    fn default() -> Self {
        Window {
            size: INITIAL_WINDOW,
            resized: None,
            was_full: false,
            is_probing: false,
            period: 0,
            full_seconds: 0,
            last_full_second: 0,
            fastest: Duration::MAX,
            fastest_of_last_period: Duration::MAX,
        }
    }
}

impl Window {
    pub(super) fn size(&self) -> u32 {
        if self.is_probing { MIN_WINDOW } else { self.size }
    }

    /// Records that a sender has to wait.
    pub(super) fn mark_full(&mut self) {
        self.was_full = true;
    }

    /// Adapts the size, by a factor of two at most for each round trip to the store.
    pub(super) fn record(&mut self, commit: Commit) {
        let period = commit.at.as_millis() / PERIOD_MS;
        if std::mem::replace(&mut self.period, period) != period {
            self.fastest_of_last_period = std::mem::replace(&mut self.fastest, Duration::MAX);
        }
        self.fastest = self.fastest.min(commit.duration);
        let second = commit.at.as_millis() / EARLY_PERIOD_MS;
        if self.was_full && std::mem::replace(&mut self.last_full_second, second) != second {
            self.full_seconds = self.full_seconds.saturating_add(1);
        }
        let period_ms =
            if (2..=EARLY_SECONDS).contains(&self.full_seconds) { EARLY_PERIOD_MS } else { PERIOD_MS };
        let was_probing =
            std::mem::replace(&mut self.is_probing, commit.at.as_millis() % period_ms < PROBE_MS);
        if Some(commit.submitted) < self.resized && !was_probing {
            return;
        }
        self.resized = Some(commit.submitted + commit.duration);
        if std::mem::take(&mut self.was_full) && !was_probing {
            let target = self.fastest.min(self.fastest_of_last_period).mul_f64(TARGET_FACTOR).max(MIN_TARGET);
            let factor = target.div_duration_f64(commit.duration).clamp(0.5, 2.0);
            self.size = ((f64::from(self.size) * factor).round() as u32).clamp(MIN_WINDOW, MAX_WINDOW);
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
        let (start, mut elapsed) = (Instant::now(), Duration::from_millis(1_500));
        loop {
            let messages: u32 = windows.iter().map(Window::size).sum();
            let (submitted, duration) = (start + elapsed, fixed + each * messages);
            elapsed += duration;
            if elapsed > Duration::from_millis(end_ms) {
                return (duration, messages);
            }
            for window in &mut windows {
                window.mark_full();
                let at = Timestamp::from_millis(u64::try_from(elapsed.as_millis()).unwrap());
                window.record(Commit { submitted, duration, at });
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
        let (mut window, start, duration) = (Window::default(), Instant::now(), Duration::from_millis(1));
        for number in 0..100 {
            window.record(Commit {
                submitted: start + duration * number,
                duration,
                at: Timestamp::from_millis(1_000),
            });
        }
        assert_eq!(window.size(), INITIAL_WINDOW);
    }
}
