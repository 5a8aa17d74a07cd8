//! PURE: how many events the next request has, and when it is sent.

use std::time::Duration;

/// Maximum number of events in a request.
const MAX_EVENTS: usize = 500;
/// Number of full requests that have to succeed before they get twice as large.
const SUCCESSES_TO_GROW: u32 = 4;
/// The pause after the first failure. Each further pause is twice as long.
const FIRST_BACKOFF: Duration = Duration::from_millis(250);
const MAX_BACKOFF: Duration = Duration::from_secs(60);

/// A request that has failed is repeated once as it is, and then with half of its events each time. So an endpoint that refuses
/// large bodies or needs long for each event gets all events, and an event that it always refuses ends up first and alone, where
/// an operator can skip it.
#[derive(Debug)]
pub(super) struct Pace {
    limit: usize,
    /// The size of the next request, if the last one has failed.
    retry: Option<usize>,
    successes: u32,
    backoff: Duration,
}

impl Pace {
    pub(super) fn new() -> Self {
        Pace { limit: MAX_EVENTS, retry: None, successes: 0, backoff: FIRST_BACKOFF }
    }

    /// The maximum number of events of the next request.
    pub(super) fn limit(&self) -> usize {
        self.retry.unwrap_or(self.limit)
    }

    /// Records that a request with this number of events has succeeded.
    pub(super) fn succeed(&mut self, events: usize) {
        (self.retry, self.backoff) = (None, FIRST_BACKOFF);
        self.successes += u32::from(events >= self.limit);
        if self.successes == SUCCESSES_TO_GROW {
            (self.limit, self.successes) = ((2 * self.limit).min(MAX_EVENTS), 0);
        }
    }

    /// Records that a request with this number of events has failed. Returns the pause before the next one.
    pub(super) fn fail(&mut self, events: usize) -> Duration {
        let pause = self.backoff;
        if self.retry.is_some() {
            (self.limit, self.successes) = ((events / 2).max(1), 0);
        }
        (self.retry, self.backoff) = (Some(events.min(self.limit)), (2 * pause).min(MAX_BACKOFF));
        pause
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn after_an_outage_of_days_the_requests_soon_have_their_full_size() {
        let mut pace = Pace::new();
        let pauses: Vec<_> = (0..10_000).map(|_| pace.fail(pace.limit())).collect();
        assert_eq!((pauses[0], pauses[9_999], pace.limit()), (FIRST_BACKOFF, MAX_BACKOFF, 1));
        for _ in 0..40 {
            pace.succeed(pace.limit());
        }
        assert_eq!((pace.limit(), pace.fail(1)), (MAX_EVENTS, FIRST_BACKOFF));
    }

    #[test]
    fn single_failures_do_not_shrink_the_requests() {
        let mut pace = Pace::new();
        pace.fail(7);
        assert_eq!(pace.limit(), 7);
        pace.succeed(7);
        assert_eq!(pace.limit(), MAX_EVENTS);
    }
}
