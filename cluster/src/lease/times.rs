//! PURE: the three times of a lease, and the conditions between them.
//!
//! The 2 s between T2 and T3 cover clock drift and a round trip. The default adds another 2 s for a busy machine that is slow to
//! close thousands of streams. This only delays failover from unresponsive nodes; a process exit is detected sooner.

use std::time::Duration;

/// Minimum time between T2 and T3, for clocks of different speed and for the delay of messages.
pub const MARGIN: Duration = Duration::from_secs(2);

/// An upper bound of the difference between two clocks after `time`, if each is off by 1 % at most.
pub(crate) fn drift(time: Duration) -> Duration {
    time / 32
}

/// The times at which a node without a lease is suspended, closes its sessions and may be declared down. They are
/// counted from when the node sent the last request that was granted.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LeaseTimes {
    /// T1: the node is suspended.
    pub suspend: Duration,
    /// T2: the node closes its sessions.
    pub close: Duration,
    /// T3: the leader may declare the node down. Counted from the grant.
    pub down: Duration,
}

impl Default for LeaseTimes {
    fn default() -> Self {
        let [suspend, close, down] = [3, 8, 10].map(Duration::from_secs);
        LeaseTimes { suspend, close, down }
    }
}

impl LeaseTimes {
    /// Checks that the times fit each other, and elections of up to `election` each: an election must not disconnect
    /// clients, and a node must close its sessions before others take over.
    ///
    /// # Errors
    /// A text for the operator: which time is wrong, and its minimum.
    pub fn check(&self, election: Duration) -> Result<(), String> {
        let LeaseTimes { suspend, close, down } = *self;
        if suspend.is_zero() {
            return Err("the time to suspend (T1) is zero: no node could ever serve".to_owned());
        }
        if suspend >= close {
            return Err(format!(
                "the time to close (T2, {close:?}) must be longer than the time to suspend (T1, {suspend:?})"
            ));
        }
        let least = suspend.saturating_add(election.saturating_mul(2));
        if close < least {
            return Err(format!(
                "the time to close (T2, {close:?}) must be at least {least:?}: T1 and two elections of {election:?}"
            ));
        }
        let least = close.saturating_add(MARGIN);
        if down < least {
            return Err(format!(
                "the time to declare a node down (T3, {down:?}) must be at least {least:?}: T2 and {MARGIN:?}"
            ));
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_that_do_not_fit_are_refused_with_what_would_fit() {
        let check = |times: [u64; 3]| {
            let [suspend, close, down] = times.map(Duration::from_secs);
            LeaseTimes { suspend, close, down }.check(Duration::from_secs(2))
        };
        assert_eq!(LeaseTimes::default().check(Duration::from_secs(2)), Ok(()));
        assert_eq!(check([3, 7, 9]), Ok(()));
        for (times, word) in [([0, 7, 9], "T1"), ([7, 7, 9], "longer"), ([3, 6, 9], "7s"), ([3, 7, 8], "9s")]
        {
            let error = check(times).unwrap_err();
            assert!(error.contains(word), "{times:?}: {error}");
        }
    }
}
