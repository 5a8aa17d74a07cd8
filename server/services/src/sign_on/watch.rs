//! PURE. The refresh job's state for a domain: when a round is due, the provider's outage, and the safeguard against mass refusals.

use std::collections::BTreeSet;
use std::time::Duration;

use tokio::time::Instant;

use althing_engine::auth::sources::Step;
use althing_engine::auth::sources::oidc::Refreshed;
use althing_proto::jid::BareJid;
use althing_proto::time::Timestamp;
use althing_storage::SignOn;

use super::policy::counts_for_safeguard;
use crate::conditions::{Condition, Severity, Topic};
use crate::directory::accounts::max_leavers;

/// The unit of the backoff during an outage.
const FIRST_RETRY_DELAY: Duration = Duration::from_secs(1);
/// Maximum backoff between real tokens while the provider refuses the probe, but keeps losing them.
const MAX_LOSS_BACKOFF: Duration = Duration::from_hours(1);
/// A real token is risked after this time even if the probe fails, in case the provider mishandles only the probe.
const MAX_PROBE_TIME: Duration = Duration::from_hours(6);

/// A domain's state on the node that runs the job. A successor rebuilds it.
#[derive(Default)]
pub(super) struct Watch {
    /// The start of the last complete round.
    pub(super) last_round: Option<Instant>,
    outage: Option<Outage>,
    /// How many more refusals may suspend their accounts today.
    pub(super) allowance: usize,
    /// The refused accounts beyond the allowance.
    pub(super) spared: BTreeSet<BareJid>,
    /// The number of suspended accounts.
    pub(super) suspended: usize,
}

/// A time in which requests fail regardless of the person.
struct Outage {
    last_failure: Step,
    /// The rounds that have begun since the first failure.
    rounds: u32,
    /// The last request with an unknown outcome.
    last_loss: Option<Instant>,
    /// The number of tokens that were risked since the first loss.
    risked_tokens: u32,
}

/// How a round begins. Its first request goes alone, so that an outage costs one token.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Opening {
    /// With an account's token, if one is due.
    Token,
    /// With a worthless token, because the provider has lost a real one or no account has any.
    Probe,
}

impl Watch {
    pub(super) fn is_down(&self) -> bool {
        self.outage.is_some()
    }

    /// Rounds are `period` apart. During an outage, they follow an exponential backoff up to that.
    pub(super) fn is_round_due(&self, period: Duration, now: Instant) -> bool {
        let delay = match &self.outage {
            Some(outage) => period.min(FIRST_RETRY_DELAY * 2_u32.saturating_pow(outage.rounds)),
            None => period,
        };
        self.last_round.is_none_or(|last| now.duration_since(last) >= delay)
    }

    /// Updates the counts from all enabled accounts of the domain.
    pub(super) fn count(&mut self, accounts: &[(BareJid, SignOn)], expiry_time: Timestamp) {
        let refused = accounts.iter().filter(|(_, state)| counts_for_safeguard(state, expiry_time)).count();
        let active = Vec::from_iter(accounts.iter().filter(|(_, state)| state.binding.suspension.is_none()));
        self.suspended = accounts.len() - active.len();
        self.allowance = max_leavers(active.len() + refused).saturating_sub(refused);

        let mut spared = std::mem::take(&mut self.spared);
        for (user, state) in active {
            if state.grant.as_ref().is_some_and(|grant| grant.unconfirmed_since.is_some()) {
                self.spared.extend(spared.take(user));
            }
        }
    }

    /// Begins a round. `has_token` says whether an account has a token for its first request.
    pub(super) fn begin_round(&mut self, has_token: bool) -> Opening {
        let Some(outage) = &mut self.outage else { return Opening::Token };
        outage.rounds = outage.rounds.saturating_add(1);
        if has_token && outage.last_loss.is_none() { Opening::Token } else { Opening::Probe }
    }

    /// Records the outcome of a probe, and returns whether a real token follows. If there is one, only its outcome ends the outage.
    pub(super) fn record_probe(&mut self, outcome: &Refreshed, has_token: bool, now: Instant) -> bool {
        if !has_token {
            self.record_response(outcome);
            return false;
        }
        let Some(outage) = &mut self.outage else { return true };
        let backoff = match outcome {
            Refreshed::Refused(_) | Refreshed::ClientRejected(_) => {
                MAX_LOSS_BACKOFF.min(FIRST_RETRY_DELAY * (8_u32.saturating_pow(outage.risked_tokens) - 1))
            }
            Refreshed::Confirmed { .. } | Refreshed::Unreachable(_) | Refreshed::Unknown(_) => MAX_PROBE_TIME,
        };
        let is_risked = outage.last_loss.is_none_or(|last| now.duration_since(last) >= backoff);
        outage.risked_tokens = outage.risked_tokens.saturating_add(u32::from(is_risked));
        is_risked
    }

    /// Records the outcome of a request with a real token.
    pub(super) fn record_refresh(&mut self, outcome: &Refreshed, now: Instant) {
        self.record_response(outcome);
        if let (Some(outage), Refreshed::Unknown(_)) = (&mut self.outage, outcome) {
            outage.last_loss = Some(now);
        }
    }

    /// Begins, continues or ends an outage.
    fn record_response(&mut self, outcome: &Refreshed) {
        let last_failure = match outcome {
            Refreshed::ClientRejected(step) | Refreshed::Unreachable(step) | Refreshed::Unknown(step) => {
                step.clone()
            }
            Refreshed::Confirmed { .. } | Refreshed::Refused(_) => {
                self.outage = None;
                return;
            }
        };
        self.outage = Some(match self.outage.take() {
            Some(outage) => Outage { last_failure, ..outage },
            None => Outage { last_failure, rounds: 0, last_loss: None, risked_tokens: 0 },
        });
    }

    /// The last failure of the current outage.
    pub(super) fn failure(&self) -> Option<&Step> {
        self.outage.as_ref().map(|outage| &outage.last_failure)
    }

    pub(super) fn conditions(&self, domain: &str) -> Vec<Condition> {
        let mut conditions = Vec::new();
        // One lost response is no outage.
        if let Some(outage) = self.outage.as_ref().filter(|outage| outage.rounds > 0) {
            let summary = format!(
                "Single sign-on for {domain} is failing, and its accounts will be suspended after three days: {}",
                outage.last_failure.text
            );
            let fix = format!("{} Then run `althing check sso`.", outage.last_failure.cure);
            conditions.push(Condition::new(Topic::Sso, Severity::Warning, summary, fix).about(domain));
        }
        if let Some(example) = self.spared.first() {
            let summary = format!(
                "The provider of {domain} has refused unusually many people, so {} of them, such as {example}, keep their \
                 access for up to three days.",
                self.spared.len()
            );
            let fix = "If they have left, run `althing user disable` for each; the log names them. Otherwise check the client \
                       secret and the provider's session limits, and ask them to log in again.";
            let condition = Condition::new(Topic::Sso, Severity::Warning, summary, fix);
            conditions.push(condition.about(format!("{domain}/refusals")));
        }
        conditions
    }
}

#[cfg(test)]
mod tests {
    use althing_storage::{Binding, Suspension, SuspensionReason};

    use super::super::policy::DAY;
    use super::*;

    const PERIOD: Duration = Duration::from_mins(3);

    fn step() -> Step {
        Step::refused("grant", "", "")
    }

    fn refused() -> Refreshed {
        Refreshed::Refused(step())
    }

    #[test]
    fn an_outage_is_retried_with_backoff_and_reported_from_its_second_round() {
        let start = Instant::now();
        let after = |seconds| start + Duration::from_secs(seconds);
        let mut watch = Watch { last_round: Some(start), ..Watch::default() };
        watch.record_refresh(&Refreshed::Unreachable(step()), start);
        assert!(watch.conditions("example.org").is_empty());
        for delay in [1, 2, 4, 8, 16, 32, 64, 128, 180, 180] {
            assert!(!watch.is_round_due(PERIOD, after(delay - 1)), "{delay}");
            assert!(watch.is_round_due(PERIOD, after(delay)), "{delay}");
            assert_eq!(watch.begin_round(true), Opening::Token);
            watch.record_refresh(&Refreshed::ClientRejected(step()), start);
            assert_eq!(watch.conditions("example.org").len(), 1);
        }
        // Without any token, the probe ends the outage.
        assert_eq!(watch.begin_round(false), Opening::Probe);
        assert!(!watch.record_probe(&refused(), false, start));
        assert!(!watch.is_down() && !watch.is_round_due(PERIOD, after(179)));
    }

    #[test]
    fn after_a_lost_token_the_next_one_waits_for_the_probe() {
        for (probe, losses, wait_s) in [
            (refused(), 1, 0),
            (refused(), 2, 7),
            (Refreshed::ClientRejected(step()), 3, 63),
            (refused(), 40, 3_600),
            (Refreshed::Unknown(step()), 1, 21_600),
            (Refreshed::Unreachable(step()), 1, 21_600),
        ] {
            let mut now = Instant::now();
            let mut watch = Watch::default();
            watch.record_refresh(&Refreshed::Unknown(step()), now);
            for _ in 1..losses {
                now += DAY;
                assert!(watch.record_probe(&refused(), true, now));
                watch.record_refresh(&Refreshed::Unknown(step()), now);
            }
            assert_eq!(watch.begin_round(true), Opening::Probe);
            if let Some(earlier) = u64::checked_sub(wait_s, 1) {
                assert!(!watch.record_probe(&probe, true, now + Duration::from_secs(earlier)), "{wait_s}");
            }
            assert!(watch.record_probe(&probe, true, now + Duration::from_secs(wait_s)), "{wait_s}");
            assert!(watch.is_down());
        }
    }

    #[test]
    fn only_the_refusals_of_the_last_day_use_up_the_allowance() {
        let since = Timestamp::from_millis(1_000);
        let account = |reason: Option<SuspensionReason>| {
            let suspension = reason.map(|reason| Suspension { since, reason });
            let binding = Binding { suspension, ..Binding::default() };
            (BareJid::new("ann@example.org").unwrap(), SignOn { binding, grant: None })
        };
        for (active, reason, age, allowance) in [
            (10, SuspensionReason::Refused, Duration::ZERO, 2),
            (97, SuspensionReason::Refused, Duration::ZERO, 17),
            (10, SuspensionReason::Refused, DAY, 5),
            (10, SuspensionReason::LoginDue, Duration::ZERO, 5),
            (10, SuspensionReason::Unconfirmed, Duration::ZERO, 5),
        ] {
            let accounts = [vec![account(None); active], vec![account(Some(reason)); 3]].concat();
            let mut watch = Watch::default();
            watch.count(&accounts, since.after(age));
            assert_eq!(watch.suspended, 3);
            assert_eq!(watch.allowance, allowance, "{active} {reason:?} {age:?}");
        }
    }
}
