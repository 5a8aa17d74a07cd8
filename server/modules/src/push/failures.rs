//! PURE: what follows from a failed notification: when it is repeated, and when the registration ends (XEP-0357, "Publish Errors").

use std::time::Duration;

use althing_proto::ns;
use althing_proto::stanza::{Stanza, StanzaCondition};
use althing_proto::time::Timestamp;
use althing_storage::PushFailure;

/// The pause before the next attempt is a quarter of the time since the first failure, within these limits.
const MIN_RETRY_DELAY: Duration = Duration::from_secs(2);
pub(super) const MAX_RETRY_DELAY: Duration = Duration::from_secs(3_600);

/// A registration ends after failures over this time, and in this many attempts. The time alone also passes while the server is
/// stopped.
const MAX_FAILING_TIME: Duration = Duration::from_secs(7 * 24 * 3_600);
const MIN_ATTEMPTS: u32 = 50;

/// Whether the service says that it does not know the node, as p2 does for a device that is gone.
///
/// No other error is final, whatever its type. fpush answers `bad-request` of the type `cancel` while Apple fails, and
/// `policy-violation` both for a token that is gone and for one that it blocks for a while after an unexpected error.
pub(super) fn is_unknown_node(answer: &Stanza) -> bool {
    answer.element().get_child("error", ns::CLIENT).is_some_and(|error| {
        error.has_child(StanzaCondition::ItemNotFound.name(), ns::STANZA_ERRORS)
            && error.attr("type") != Some("wait")
    })
}

/// The series of failures after a further one. `None`: the registration ends.
pub(super) fn add_failure(
    earlier: Option<PushFailure>,
    is_urgent: bool,
    now: Timestamp,
) -> Option<PushFailure> {
    let since = earlier.map_or(now, |earlier| earlier.since);
    let attempts = earlier.map_or(0, |earlier| earlier.attempts).saturating_add(1);
    let retry_at = now.after((now.since(since) / 4).clamp(MIN_RETRY_DELAY, MAX_RETRY_DELAY));
    let is_over = now.since(since) >= MAX_FAILING_TIME && attempts >= MIN_ATTEMPTS;
    (!is_over).then_some(PushFailure { since, attempts, retry_at, is_urgent })
}

#[cfg(test)]
mod tests {
    use super::*;

    const START: Timestamp = Timestamp::from_millis(1);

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
}
