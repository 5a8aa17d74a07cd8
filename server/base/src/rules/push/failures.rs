//! PURE: when a failed notification is retried, and when its registration ends (XEP-0357, "Publish Errors").

use std::time::Duration;

use althing_cluster::backoff::jitter;
use althing_proto::time::Timestamp;
use althing_storage::PushFailure;

/// The delay before the next attempt is a quarter of the time since the first failure, within these limits.
pub(super) const MIN_RETRY_DELAY: Duration = Duration::from_secs(2);
/// The longest delay before a retry, whatever the service asks for.
pub const MAX_RETRY_DELAY: Duration = Duration::from_hours(1);

/// A registration ends after failures over this time, and in this many attempts. The time alone also passes while the server is
/// stopped.
const MAX_FAILING_TIME: Duration = Duration::from_hours(7 * 24);
const MIN_ATTEMPTS: u32 = 50;

/// Why a service has not accepted a notification.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Failure {
    /// The cause may be in the operator's hands, such as credentials or a firewall, so it is a health condition.
    Suspect {
        /// The least delay before a retry that the service's documentation asks for.
        backoff: Duration,
    },
    /// This server has refused the certificate of the service's server, or may have. That is a health condition, and says nothing
    /// about the device, so it never ends a registration.
    Untrusted,
    /// The cause is elsewhere, or concerns only this device.
    Passing,
    /// The service wants no notification for this device during this time.
    RateLimit(Duration),
}

impl Failure {
    /// The series of failures after this one. `None`: the registration ends.
    pub fn continue_series(
        self,
        earlier: Option<PushFailure>,
        is_urgent: bool,
        random: u64,
        now: Timestamp,
    ) -> Option<PushFailure> {
        let since = earlier.map_or(now, |earlier| earlier.since);
        let attempts = match earlier {
            // The count begins again, so that the first ordinary failure after a week of refusals is not final either.
            Some(earlier) if self != Failure::Untrusted => earlier.attempts.saturating_add(1),
            _ => 1,
        };
        let least = match self {
            Failure::Suspect { backoff: delay } | Failure::RateLimit(delay) => delay,
            Failure::Untrusted | Failure::Passing => Duration::ZERO,
        };
        let delay = (now.since(since) / 4).max(least).clamp(MIN_RETRY_DELAY, MAX_RETRY_DELAY);
        // Up to half as much again, so that the devices of one outage do not retry together.
        let retry_at = now.after((delay / 2 + jitter(delay, random)).min(MAX_RETRY_DELAY));
        let is_over = now.since(since) >= MAX_FAILING_TIME && attempts >= MIN_ATTEMPTS;
        (!is_over).then_some(PushFailure { since, attempts, retry_at, is_urgent })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const START: Timestamp = Timestamp::from_millis(1);

    fn add_failure(earlier: Option<PushFailure>, is_urgent: bool, now: Timestamp) -> Option<PushFailure> {
        Failure::Passing.continue_series(earlier, is_urgent, 0, now)
    }

    #[test]
    fn a_registration_ends_after_a_week_of_attempts() {
        let mut last = add_failure(None, true, START).unwrap();
        assert_eq!(last.retry_at, START.after(MIN_RETRY_DELAY));
        while let Some(next) = add_failure(Some(last), true, last.retry_at) {
            last = next;
        }
        assert!((MAX_FAILING_TIME..MAX_FAILING_TIME + MAX_RETRY_DELAY).contains(&last.retry_at.since(START)));
        assert!(last.attempts < 250, "{last:?}");
    }

    #[test]
    fn neither_a_burst_nor_a_stopped_server_ends_a_registration() {
        let first = add_failure(None, true, START);
        assert!(add_failure(first, true, START.after(9 * MAX_FAILING_TIME)).is_some());
        let last = (0..1_000).fold(first, |earlier, _| add_failure(earlier, true, START));
        assert_eq!(last.unwrap().attempts, 1_001);
    }

    #[test]
    fn a_refused_certificate_never_ends_a_registration() {
        let mut last = (0..1_000).fold(None, |earlier, _| add_failure(earlier, true, START)).unwrap();
        while last.retry_at.since(START) < 3 * MAX_FAILING_TIME {
            last = Failure::Untrusted.continue_series(Some(last), true, 0, last.retry_at).unwrap();
        }
        assert!(add_failure(Some(last), true, last.retry_at).is_some());
    }

    #[test]
    fn retries_are_spread_out_and_never_earlier_than_the_service_asks() {
        let failure = Failure::Suspect { backoff: Duration::from_secs(10) };
        let delay =
            |random| failure.continue_series(None, true, random, START).unwrap().retry_at.since(START);
        let seconds = std::collections::BTreeSet::from_iter((0..2_000).map(|random| delay(random).as_secs()));
        assert_eq!(Vec::from_iter(seconds), [10, 11, 12, 13, 14]);
    }
}
