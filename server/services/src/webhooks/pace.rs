//! PURE: how many events the next request has, and when it is sent.

use std::time::Duration;

use althing_cluster::backoff::Backoff;

/// Maximum number of events in a request.
const MAX_EVENTS: usize = 500;
/// Number of full requests that have to succeed before they get twice as large.
const SUCCESSES_TO_GROW: u32 = 4;
/// After this many consecutive rejections of a single event, its content is the likely cause.
const REJECTIONS_TO_OMIT: u32 = 5;
const BACKOFF: Backoff = Backoff::new(Duration::from_millis(250), Duration::from_secs(60));
/// A mistaken `Retry-After`, such as a Unix time, must not stop a webhook permanently.
const MAX_RETRY_AFTER: Duration = Duration::from_secs(3600);

/// The likely cause of a failed request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Failure {
    /// The endpoint is unreachable, or wants fewer requests (RFC 6585 §4) and at least this delay. Smaller batches would not help.
    Unavailable(Duration),
    /// RFC 9110 §15.5.14.
    TooLarge,
    /// A validator or a firewall may object to a user's text.
    Rejected,
    /// The endpoint is faulty, or too slow for the batch.
    Other,
}

/// A failing batch is halved until it succeeds, or until the event at fault is first and alone. If the endpoint rejects that event, it is
/// offered without its content. Otherwise it is retried until an operator skips it.
#[derive(Debug)]
pub(super) struct Pace {
    limit: usize,
    /// The size of the next request, if the last one has failed.
    retry: Option<usize>,
    successes: u32,
    rejections: u32,
    backoff: Backoff,
}

impl Pace {
    pub(super) fn new() -> Self {
        Pace { limit: MAX_EVENTS, retry: None, successes: 0, rejections: 0, backoff: BACKOFF }
    }

    /// The maximum number of events of the next request.
    pub(super) fn limit(&self) -> usize {
        if self.rejections > 0 { 1 } else { self.retry.unwrap_or(self.limit) }
    }

    /// Whether the next request is a single event without its content.
    pub(super) fn omits_content(&self) -> bool {
        self.rejections == REJECTIONS_TO_OMIT
    }

    /// Records that a request with this number of events has succeeded.
    pub(super) fn succeed(&mut self, events: usize) {
        (self.retry, self.rejections, self.backoff) = (None, 0, BACKOFF);
        self.successes += u32::from(events >= self.limit);
        if self.successes == SUCCESSES_TO_GROW {
            (self.limit, self.successes) = ((2 * self.limit).min(MAX_EVENTS), 0);
        }
    }

    /// Records that a request with this number of events has failed. Returns the delay before the next one.
    pub(super) fn fail(&mut self, events: usize, failure: Failure) -> Duration {
        self.rejections = match failure {
            Failure::Unavailable(wanted) => {
                self.retry = None;
                return self.backoff.next_delay().max(wanted.min(MAX_RETRY_AFTER));
            }
            _ if events > 1 || self.omits_content() => 0,
            Failure::TooLarge => REJECTIONS_TO_OMIT,
            Failure::Rejected => self.rejections + 1,
            Failure::Other => 0,
        };
        let splits_now = events > 1 && failure != Failure::Other;
        if splits_now || events > 1 && self.retry.is_some() {
            (self.limit, self.successes) = (events / 2, 0);
        }
        self.retry = Some(events.min(self.limit));
        // Content is omitted only right after a rejection, so an endpoint that is repaired during a backoff gets the whole event.
        if splits_now || self.omits_content() { Duration::ZERO } else { self.backoff.next_delay() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn after_an_outage_of_days_the_requests_soon_have_their_full_size() {
        let mut pace = Pace::new();
        let delays: Vec<_> =
            (0..10_000).map(|_| pace.fail(pace.limit(), Failure::Other).as_millis()).collect();
        assert_eq!((delays[0], delays[9_999], pace.limit()), (250, 60_000, 1));
        for _ in 0..40 {
            pace.succeed(pace.limit());
        }
        assert_eq!((pace.limit(), pace.fail(1, Failure::Other).as_millis()), (MAX_EVENTS, 250));
    }

    #[test]
    fn single_failures_do_not_shrink_the_requests() {
        let mut pace = Pace::new();
        pace.fail(7, Failure::Other);
        assert_eq!(pace.limit(), 7);
        pace.succeed(7);
        assert_eq!(pace.limit(), MAX_EVENTS);
    }

    #[test]
    fn an_endpoint_that_rejects_everything_gets_the_whole_event_after_each_backoff() {
        for failure in [Failure::TooLarge, Failure::Rejected] {
            let (mut pace, mut backoffs) = (Pace::new(), 0);
            for _ in 0..100 {
                if !pace.fail(pace.limit(), failure).is_zero() {
                    assert!(!pace.omits_content());
                    backoffs += 1;
                }
            }
            assert!(backoffs > 40, "{backoffs}");
        }
    }

    #[test]
    fn a_rate_limit_is_bounded_and_does_not_undo_a_size_limit() {
        let mut pace = Pace::new();
        pace.fail(1, Failure::TooLarge);
        assert_eq!(pace.fail(1, Failure::Unavailable(Duration::MAX)), MAX_RETRY_AFTER);
        assert_eq!((pace.limit(), pace.omits_content()), (1, true));
    }
}
