//! PURE. What the nodes remember about each name and about the authority, and when the next order may begin.
//!
//! The types are stored as JSON, so a later release can add fields. Those with private keys do not implement `Debug`.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use althing_base::config::Acme;
use althing_cluster::backoff::Backoff;
use althing_cluster::node_id::NodeId;
use althing_proto::time::Timestamp;

use super::failure::{Failure, FailureKind};

/// Delay after the first failure that is no refusal. It doubles with each further one.
const FIRST_RETRY_DELAY: Duration = Duration::from_secs(5);
const MAX_RETRY_DELAY: Duration = Duration::from_hours(1);

/// Delay after the first refusal. It doubles with each further one, so no hour has more than the five failed validations that
/// Let's Encrypt permits for a name.
const FIRST_REFUSAL_DELAY: Duration = Duration::from_mins(2);
/// Let's Encrypt suspends a name that keeps failing more often than once a day.
const MAX_REFUSAL_DELAY: Duration = Duration::from_hours(24);

/// How long a node that is up keeps its attempt when another node has become the first. Most attempts take a few seconds.
const CLAIM_PERIOD: Duration = Duration::from_mins(1);

/// A stored time that is further ahead of the clock than this was written by a node with a wrong clock.
const MAX_CLOCK_SKEW: Duration = Duration::from_hours(1);

/// Whether `now` is in the period from `since` to `until`. A period from a wrong clock must not stop renewals for years.
fn is_within(now: Timestamp, since: Timestamp, until: Timestamp) -> bool {
    now < until && since <= now.after(MAX_CLOCK_SKEW)
}

/// A certificate from the authority.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Issued {
    /// The directory of the authority.
    pub(crate) directory: String,
    /// The private key and the chain.
    pub(crate) pem: String,
    pub(crate) not_before: Timestamp,
    pub(crate) not_after: Timestamp,
    /// When it arrived, by the clock of the node that has ordered it.
    pub(crate) received: Timestamp,
}

impl Issued {
    fn lifetime(&self) -> Duration {
        self.not_after.since(self.not_before)
    }

    /// When a third of its lifetime is left. If the clock is far ahead, each new certificate looks old, so it is also kept for
    /// a third of its lifetime after its arrival.
    fn renewal(&self, now: Timestamp) -> Timestamp {
        let third = self.lifetime() / 3;
        let due = self.not_before.after(third * 2);
        let kept = self.received.after(third.max(FIRST_RETRY_DELAY));
        if is_within(now, self.received, kept) { due.max(kept) } else { due }
    }
}

/// The last failure, and the time without attempts after it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Pause {
    since: Timestamp,
    pub(crate) until: Timestamp,
    /// The problem and its cure.
    pub(crate) error: String,
    /// Whether the authority has demanded the pause, so that an operator cannot end it.
    is_demanded: bool,
}

impl Pause {
    fn new(failure: &Failure, delay: Duration, now: Timestamp) -> Pause {
        Pause {
            since: now,
            until: now.after(delay.max(failure.retry_after.unwrap_or_default())),
            error: failure.text.clone(),
            is_demanded: failure.retry_after.is_some(),
        }
    }

    fn is_active(&self, now: Timestamp) -> bool {
        is_within(now, self.since, self.until)
    }

    /// Ends the pause for an operator. Returns whether this has changed it.
    pub(crate) fn end(&mut self, now: Timestamp) -> bool {
        let can_end = self.is_active(now) && !self.is_demanded;
        if can_end {
            // Not `now`: the clock of the node that orders may be behind.
            self.until = Timestamp::from_millis(0);
        }
        can_end
    }
}

/// An order that has begun. Any node can continue it, so a crash costs no second certificate.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct OpenOrder {
    /// `None` until the authority has accepted it.
    pub(crate) url: Option<String>,
    /// The private key for the certificate, as PEM.
    pub(crate) key: String,
}

/// The node that has begun an attempt, and when.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Claim {
    pub(crate) node: NodeId,
    pub(crate) since: Timestamp,
}

/// The state of one name.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct NameRow {
    pub(crate) certificate: Option<Issued>,
    /// The directory of the authority to which the following fields refer.
    directory: String,
    pub(crate) order: Option<OpenOrder>,
    /// Number of attempts that have begun since the last one that has ended.
    pub(crate) unfinished: u32,
    /// The last of these attempts.
    pub(crate) claim: Option<Claim>,
    /// Whether an operator wants a new certificate although this one is not due.
    pub(crate) is_requested: bool,
    /// Number of refusals since the last certificate.
    refusals: u32,
    /// Number of other failures since the last certificate.
    failures: u32,
    pub(crate) pause: Option<Pause>,
}

impl NameRow {
    /// The row of a name that has this certificate, and nothing to do.
    pub(crate) fn with(certificate: Issued) -> NameRow {
        NameRow {
            directory: certificate.directory.clone(),
            certificate: Some(certificate),
            ..NameRow::default()
        }
    }

    /// The state for the configured authority. Orders and failures at another one do not count.
    pub(crate) fn under(self, acme: &Acme) -> NameRow {
        if self.directory == acme.directory {
            return self;
        }
        NameRow { certificate: self.certificate, directory: acme.directory.clone(), ..NameRow::default() }
    }

    /// When the name needs an order, without regard to failures.
    fn due(&self, now: Timestamp) -> Timestamp {
        let is_open = self.is_requested || self.order.is_some();
        let current =
            self.certificate.as_ref().filter(|issued| issued.directory == self.directory && !is_open);
        current.map_or(now, |issued| issued.renewal(now).max(now))
    }

    /// Whether the name needs an order.
    pub(crate) fn is_due(&self, now: Timestamp) -> bool {
        self.due(now) <= now
    }

    /// When the next attempt begins; `now` at the earliest.
    pub(crate) fn next_attempt(&self, authority: &AuthorityRow, now: Timestamp) -> Timestamp {
        let pauses = self.pause.iter().chain(&authority.pause).filter(|pause| pause.is_active(now));
        pauses.map(|pause| pause.until).fold(self.due(now), Ord::max)
    }

    /// Why the name has not got the certificate that it needs.
    pub(crate) fn error<'a>(&'a self, authority: &'a AuthorityRow, now: Timestamp) -> Option<&'a str> {
        let last = self.pause.iter().chain(&authority.pause).max_by_key(|pause| pause.since)?;
        self.is_due(now).then_some(last.error.as_str())
    }

    /// The node whose attempt may still be running.
    pub(crate) fn claimant(&self, now: Timestamp) -> Option<NodeId> {
        if self.unfinished == 0 {
            return None;
        }
        let claim = self.claim.as_ref()?;
        is_within(now, claim.since, claim.since.after(CLAIM_PERIOD)).then_some(claim.node)
    }

    /// Records a failed attempt.
    pub(crate) fn fail(&mut self, failure: &Failure, now: Timestamp) {
        self.unfinished = 0;
        let delay = if failure.kind == FailureKind::Refused {
            self.order = None;
            self.refusals = self.refusals.saturating_add(1);
            // A certificate for a few days needs several attempts before it expires too.
            let valid = self.certificate.as_ref().filter(|issued| now < issued.not_after);
            let most = valid.map_or(MAX_REFUSAL_DELAY, |issued| issued.lifetime() / 20);
            Backoff::new(FIRST_REFUSAL_DELAY, most.clamp(MAX_RETRY_DELAY, MAX_REFUSAL_DELAY))
                .delay_after(self.refusals)
        } else {
            self.failures = self.failures.saturating_add(1);
            Backoff::new(FIRST_RETRY_DELAY, MAX_RETRY_DELAY).delay_after(self.failures)
        };
        self.pause = Some(Pause::new(failure, delay, now));
    }

    /// Whether nothing in the row is of use if its name is configured again.
    pub(crate) fn is_obsolete(&self, now: Timestamp) -> bool {
        self.certificate.as_ref().is_none_or(|issued| issued.not_after < now)
            && !self.pause.as_ref().is_some_and(|pause| pause.is_active(now))
    }
}

/// An account at an authority.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct StoredAccount {
    pub(crate) directory: String,
    /// The address that the authority knows.
    pub(crate) email: Option<String>,
    /// The URL and the private key of the account, in the JSON of the library.
    pub(crate) credentials: String,
}

/// The account, and failures that concern all names.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct AuthorityRow {
    pub(crate) account: Option<StoredAccount>,
    /// The settings with which the failures have happened.
    directory: String,
    email: Option<String>,
    failures: u32,
    pub(crate) pause: Option<Pause>,
}

impl AuthorityRow {
    /// The state for these settings. A corrected setting is tried at once.
    pub(crate) fn under(self, acme: &Acme) -> AuthorityRow {
        if self.directory == acme.directory && self.email == acme.email {
            return self;
        }
        let directory = acme.directory.clone();
        let email = acme.email.clone();
        AuthorityRow { account: self.account, directory, email, failures: 0, pause: None }
    }

    /// Records that the authority or the account cannot be used.
    pub(crate) fn fail(&mut self, failure: &Failure, now: Timestamp) {
        self.failures = self.failures.saturating_add(1);
        self.pause = Some(Pause::new(
            failure,
            Backoff::new(FIRST_RETRY_DELAY, MAX_RETRY_DELAY).delay_after(self.failures),
            now,
        ));
    }

    /// Records that the authority has answered for this account.
    pub(crate) fn succeed(&mut self, account: StoredAccount) {
        (self.account, self.failures, self.pause) = (Some(account), 0, None);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR: u64 = 60 * 60 * 1_000;
    const DAY: u64 = 24 * HOUR;

    fn day(number: u64) -> Timestamp {
        Timestamp::from_millis(number * DAY)
    }

    /// A name with a certificate from day 0 to day 90.
    fn issued(received: Timestamp) -> NameRow {
        let directory = Acme::default().directory;
        NameRow::with(Issued {
            directory,
            pem: String::new(),
            not_before: day(0),
            not_after: day(90),
            received,
        })
    }

    fn failure(kind: FailureKind, retry_after: Option<Duration>) -> Failure {
        Failure { kind, text: "why".to_owned(), retry_after }
    }

    fn next(row: &NameRow, now: Timestamp) -> Timestamp {
        row.next_attempt(&AuthorityRow::default(), now)
    }

    #[test]
    fn a_certificate_is_renewed_after_two_thirds_or_for_another_authority() {
        let row = issued(day(0));
        assert_eq!(next(&row, day(1)), day(60));
        assert!(!row.is_due(day(59)) && row.is_due(day(60)));
        assert!(!row.clone().under(&Acme::default()).is_due(day(1)));
        let other = row.under(&Acme { directory: "https://b.example".to_owned(), ..Acme::default() });
        assert!(other.is_due(day(1)) && other.certificate.is_some());
    }

    #[test]
    fn a_wrong_clock_neither_repeats_orders_nor_stops_them() {
        let mut row = issued(day(1_000));
        assert_eq!(next(&row, day(1_000)), day(1_030));
        row.fail(&failure(FailureKind::Refused, None), day(1_000));
        assert_eq!(next(&row, day(1)), day(60), "the clock was corrected");
    }

    #[test]
    fn refusals_stay_below_five_an_hour_and_end_at_one_a_day() {
        let mut row = NameRow::default();
        let mut times = vec![day(1)];
        for index in 0..100 {
            row.fail(&failure(FailureKind::Refused, None), times[index]);
            times.push(next(&row, times[index]));
        }
        assert!(times.windows(6).all(|six| six[5].as_millis() - six[0].as_millis() > HOUR));
        assert_eq!(times[100].as_millis() - times[99].as_millis(), DAY);
    }

    #[test]
    fn only_a_refusal_ends_the_order() {
        let mut row =
            NameRow { order: Some(OpenOrder { url: None, key: String::new() }), ..NameRow::default() };
        row.fail(&failure(FailureKind::Passing, None), day(1));
        assert!(row.order.is_some());
        assert_eq!(next(&row, day(1)), day(1).after(FIRST_RETRY_DELAY));
        row.fail(&failure(FailureKind::Refused, None), day(1));
        assert!(row.order.is_none());
        assert_eq!(next(&row, day(1)), day(1).after(FIRST_REFUSAL_DELAY));
    }

    #[test]
    fn an_operator_cannot_end_a_pause_that_the_authority_demands() {
        let mut row = NameRow::default();
        row.fail(&failure(FailureKind::Refused, None), day(1));
        assert!(row.pause.as_mut().unwrap().end(day(1)));
        assert_eq!(next(&row, day(1)), day(1));
        row.fail(&failure(FailureKind::Passing, Some(Duration::from_millis(DAY))), day(1));
        assert!(!row.pause.as_mut().unwrap().end(day(1)));
        assert_eq!(next(&row, day(1)), day(2));
    }

    #[test]
    fn a_failure_of_the_authority_concerns_the_names_that_are_due() {
        let mut authority = AuthorityRow::default().under(&Acme::default());
        authority.fail(&failure(FailureKind::Passing, None), day(1));
        assert_eq!(NameRow::default().error(&authority, day(1)), Some("why"));
        assert_eq!(NameRow::default().next_attempt(&authority, day(1)), day(1).after(FIRST_RETRY_DELAY));
        assert_eq!(issued(day(0)).error(&authority, day(1)), None);
        let corrected = Acme { email: Some("a@b.example".to_owned()), ..Acme::default() };
        assert!(authority.under(&corrected).pause.is_none());
    }
}
