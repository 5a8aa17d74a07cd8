//! PURE: how many events the next request has, in which form, and when it is sent.

use std::time::Duration;

use althing_cluster::backoff::Backoff;

use Form::{Gap, NoContent, NoNames, Probe, Whole};

/// Maximum number of events in a request.
const MAX_EVENTS: usize = 500;
/// Number of full requests that have to succeed before they get twice as large.
const SUCCESSES_TO_GROW: u32 = 4;
/// The attempts for a single event that keeps failing. The probe tells a faulty event from an outage, and the attempts after it show
/// that the endpoint has not just recovered.
const ATTEMPTS: [Form; 10] = [Whole, Whole, Whole, Probe, Whole, Whole, Whole, NoContent, NoNames, Gap];
/// For this many successful requests after a faulty event, the next one is isolated without backoff, because a user can send many.
const SUSPECT_REQUESTS: u32 = 100;
const BACKOFF: Backoff = Backoff::new(Duration::from_millis(250), Duration::from_secs(60));
/// A mistaken `Retry-After`, such as a Unix time, must not stop a webhook permanently.
pub const MAX_RETRY_AFTER: Duration = Duration::from_hours(1);

/// How a request presents its events.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd)]
pub(super) enum Form {
    Whole,
    /// An empty batch.
    Probe,
    NoContent,
    /// Also without nicknames and resources.
    NoNames,
    /// A gap in place of the event.
    Gap,
}

/// The likely cause of a failed request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Failure {
    /// The endpoint is unreachable or reports an outage, and wants at least this delay. Smaller batches would not help.
    Unavailable(Duration),
    /// The same for an endpoint that only wants fewer requests (RFC 6585 §4).
    Limited(Duration),
    /// RFC 9110 §15.5.14.
    TooLarge,
    /// A firewall may object to any string, even an address.
    Forbidden,
    /// A validator may object to a user's text.
    Rejected,
    /// The endpoint is faulty, or too slow for the batch.
    Other,
}

/// A failing batch is halved until it succeeds, or until the event at fault is first and alone. That event then goes through
/// [`ATTEMPTS`], repeatedly, until one succeeds or an operator skips it.
#[derive(Debug)]
pub(super) struct Pace {
    limit: usize,
    /// The size of the next request, if the last one has failed.
    retry: Option<usize>,
    successes: u32,
    /// An index into [`ATTEMPTS`].
    attempt: usize,
    suspect_requests: u32,
    backoff: Backoff,
}

impl Pace {
    pub(super) fn new() -> Self {
        Pace {
            limit: MAX_EVENTS,
            retry: None,
            successes: 0,
            attempt: 0,
            suspect_requests: 0,
            backoff: BACKOFF,
        }
    }

    /// The maximum number of events of the next request.
    pub(super) fn limit(&self) -> usize {
        if self.attempt > 0 { 1 } else { self.retry.unwrap_or(self.limit) }
    }

    /// The form of the next request.
    pub(super) fn form(&self) -> Form {
        ATTEMPTS.get(self.attempt).copied().unwrap_or(Whole)
    }

    /// Records that a request with this number of events has succeeded.
    pub(super) fn succeed(&mut self, events: usize) {
        if events == 0 {
            self.attempt += 1;
            return;
        }
        self.suspect_requests =
            if self.form() > Probe { SUSPECT_REQUESTS } else { self.suspect_requests.saturating_sub(1) };
        (self.retry, self.attempt, self.backoff) = (None, 0, BACKOFF);
        self.successes += u32::from(events >= self.limit);
        if self.successes == SUCCESSES_TO_GROW {
            (self.limit, self.successes) = ((2 * self.limit).min(MAX_EVENTS), 0);
        }
    }

    /// Records that a request with this number of events has failed. Returns the delay before the next one.
    pub(super) fn fail(&mut self, events: usize, failure: Failure) -> Duration {
        (self.attempt, self.suspect_requests) = match (failure, self.form()) {
            (Failure::Unavailable(_), _) => (0, 0),
            (Failure::Limited(_), _) => (self.attempt, self.suspect_requests),
            _ if events > 1 => (0, self.suspect_requests),
            (Failure::TooLarge, Whole) => {
                (ATTEMPTS.partition_point(|form| *form < NoContent), self.suspect_requests)
            }
            // Other statuses get no gap: an application whose database is down may accept it, and would miss every event.
            (_, Whole | NoContent) | (Failure::Forbidden, NoNames) => {
                (self.attempt + 1, self.suspect_requests)
            }
            _ => (0, 0),
        };

        if let Failure::Unavailable(wanted) | Failure::Limited(wanted) = failure {
            self.retry = None;
            return self.backoff.next_delay().max(wanted.min(MAX_RETRY_AFTER));
        }

        let splits_now = events > 1 && failure != Failure::Other;
        if splits_now || events > 1 && self.retry.is_some() {
            (self.limit, self.successes, self.backoff) = (events / 2, 0, BACKOFF);
        }
        self.retry = Some(events.clamp(1, self.limit));
        // Content is omitted only right after a failure, so an endpoint that is repaired during a backoff gets the whole event.
        let is_immediate = splits_now || self.form() != Whole || self.suspect_requests > 0;
        if is_immediate { Duration::ZERO } else { self.backoff.next_delay() }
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
        assert_eq!((delays[0], delays[9_998].max(delays[9_999]), pace.limit()), (250, 60_000, 1));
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
        for failure in [Failure::TooLarge, Failure::Forbidden, Failure::Rejected, Failure::Other] {
            let mut pace = Pace::new();
            let mut backoffs = 0;
            for _ in 0..100 {
                if !pace.fail(pace.limit(), failure).is_zero() {
                    assert_eq!(pace.form(), Whole);
                    backoffs += 1;
                }
            }
            assert!(backoffs >= 30, "{backoffs}");
        }
    }

    #[test]
    fn a_rate_limit_is_bounded_and_does_not_undo_a_size_limit() {
        let mut pace = Pace::new();
        pace.fail(1, Failure::TooLarge);
        assert_eq!(pace.fail(1, Failure::Limited(Duration::MAX)), MAX_RETRY_AFTER);
        assert_eq!((pace.limit(), pace.form()), (1, NoContent));
        pace.fail(1, Failure::Unavailable(Duration::ZERO));
        assert_eq!(pace.form(), Whole);
    }

    #[test]
    fn nothing_is_omitted_while_probes_fail() {
        let mut pace = Pace::new();
        for _ in 0..100 {
            pace.fail(usize::from(pace.form() != Probe), Failure::Other);
            assert!(pace.form() <= Probe);
        }
    }
}
