//! PURE. How access ends and returns: the state machine of a bound account.
//!
//! [`Policy::decide`] says what is due. A refresh has three steps: [`Request::take`] removes the token from the account,
//! [`Policy::judge`] turns the provider's response into a [`Verdict`], and [`Policy::settle`] records that.
//!
//! Refresh tokens rotate, and a second use revokes the successor too (RFC 9700 §4.14.2). So a token is removed from the store before
//! it is sent, and stored again only if the outcome is known. No crash and no second node can then use it twice.
//!
//! | suspension    | cause                                                              | ends with          |
//! |---------------|--------------------------------------------------------------------|--------------------|
//! | `Unconfirmed` | three days without a confirmation                                  | a refresh or login |
//! | `LoginDue`    | `login_days` have passed, or the token has expired                 | a login            |
//! | `Refused`     | any other refusal                                                  | a login            |

use std::time::Duration;

use althing_engine::auth::sources::oidc::{RefreshReport, Refreshed, RefusalCause};
use althing_proto::time::Timestamp;
use althing_storage::{Person, ProviderGrant, SignOn, Suspension, SuspensionReason};

pub(super) const DAY: Duration = Duration::from_hours(24);
/// How long an account works without a confirmation, and how early a periodic login is announced. It covers a weekend.
const GRACE_PERIOD: Duration = DAY.saturating_mul(3);
/// How many times in a refresh interval a failing account is retried while it is suspended.
const EARLY_RETRIES: u32 = 20;
/// The time of the last attempt after a restore or an import.
const NEVER: Timestamp = Timestamp::from_millis(0);

/// The next step for an account.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Action {
    Refresh,
    /// A confirmation is due, but cannot be requested.
    StartGrace,
    /// Only a login before this time prevents a suspension.
    Remind(Timestamp),
    Suspend(SuspensionReason),
}

/// The consequence of a refresh request's outcome for an account.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Verdict {
    /// The provider accepts the person. Only a checked confirmation ends a suspension.
    Confirm {
        is_checked: bool,
    },
    /// The token is unused.
    Retry,
    /// The token may have been rotated, and is not stored again.
    Lose,
    /// The token has expired routinely, and the grace period runs. The provider is still asked, since it may report a leaver.
    AwaitLogin,
    /// The person is refused, but the safeguard's allowance is used up.
    Spare,
    Suspend(SuspensionReason),
    /// A suspension as refused, which also revokes the device passwords and tokens.
    Revoke,
}

/// The work that remains after a verdict is stored.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum FollowUp {
    Nothing,
    ApplyClaims,
    /// Apply the claims first, so that the account does not return with a role that it has lost. Then [`Policy::restore`] it.
    Restore,
    Remind(Timestamp),
    EndAccess(SuspensionReason),
}

/// A refresh request in progress, which has the only copy of the token.
pub(super) struct Request {
    pub(super) token: String,
    pub(super) person: Person,
    pub(super) groups: Vec<String>,
    sent: Timestamp,
    last_login: Option<Timestamp>,
    was_suspended: bool,
}

impl Request {
    /// Removes the token from an account, unless that has changed since it had `revision`.
    pub(super) fn take(state: &mut SignOn, revision: u64, now: Timestamp) -> Option<Request> {
        let SignOn { binding, grant } = state;
        if binding.revision != revision {
            return None;
        }

        let grant = grant.as_mut()?;
        let token = grant.refresh_token.take()?;
        grant.attempted = now;
        grant.unconfirmed_since.get_or_insert(now);
        Some(Request {
            token,
            person: binding.person.clone(),
            groups: grant.groups.clone(),
            sent: now,
            last_login: binding.last_login,
            was_suspended: binding.suspension.is_some(),
        })
    }

    /// Returns the token of a request that was never sent. `false` if the account is not waiting for it.
    pub(super) fn cancel(&self, state: &mut SignOn) -> bool {
        let is_waiting = self.is_current(state);
        is_waiting && ensure_grant(state).refresh_token.replace(self.token.clone()).is_none()
    }

    /// Whether the account has had no login and no other request since this one.
    pub(super) fn is_current(&self, SignOn { binding, grant }: &SignOn) -> bool {
        binding.person == self.person
            && binding.last_login == self.last_login
            && grant.as_ref().is_some_and(|grant| grant.attempted == self.sent)
    }
}

/// The settings and circumstances of a domain.
#[derive(Debug, Clone, Copy)]
pub(super) struct Policy<'a> {
    pub(super) issuer: &'a str,
    pub(super) refresh_after: Duration,
    pub(super) login_days: u32,
    pub(super) revocation_codes: &'a [String],
    pub(super) now: Timestamp,
    /// Deadlines follow this time, which lags while the clock is in doubt.
    pub(super) expiry_time: Timestamp,
    pub(super) is_provider_down: bool,
}

impl Policy<'_> {
    /// Whether the account can be refreshed. A token is never sent to another issuer.
    pub(super) fn has_token(&self, state: &SignOn) -> bool {
        matches!(suspension_reason(state), None | Some(SuspensionReason::Unconfirmed))
            && state.binding.person.issuer == self.issuer
            && state.grant.as_ref().is_some_and(|grant| grant.refresh_token.is_some())
    }

    /// When the periodic login is due. A restored account has only the grace period, because its last login may be long outdated.
    fn login_end(&self, SignOn { binding, grant }: &SignOn) -> Option<Timestamp> {
        let applies = self.login_days > 0 && grant.as_ref().is_some_and(|grant| grant.attempted != NEVER);
        if !applies {
            return None;
        }
        Some(binding.last_login?.after(DAY.saturating_mul(self.login_days)))
    }

    fn is_login_overdue(&self, state: &SignOn) -> bool {
        self.login_end(state).is_some_and(|end| end <= self.expiry_time)
    }

    /// When the periodic login is due, if a reminder at `time` announces it.
    fn announced_login_end(&self, state: &SignOn, time: Timestamp) -> Option<Timestamp> {
        let notice_period = GRACE_PERIOD.min(DAY.saturating_mul(self.login_days) / 4);
        self.login_end(state).filter(|end| *end <= time.after(notice_period))
    }

    /// The action that is due for an account.
    pub(super) fn decide(&self, state: &SignOn, is_connected: bool) -> Option<Action> {
        // A provisioned account has no credentials before its first login.
        state.binding.last_login?;
        let is_suspended = match suspension_reason(state) {
            None => false,
            Some(SuspensionReason::Unconfirmed) => true,
            Some(SuspensionReason::Refused | SuspensionReason::LoginDue) => return None,
        };
        let Some(grant) = &state.grant else { return (!is_suspended).then_some(Action::StartGrace) };
        if self.is_login_overdue(state) {
            return Some(Action::Suspend(SuspensionReason::LoginDue));
        }

        let has_token = self.has_token(state);
        let can_refresh = has_token && !self.is_provider_down;
        // An attempt in the future was recorded by a wrong clock.
        let is_due =
            self.now.since(grant.attempted).max(grant.attempted.since(self.now)) >= self.refresh_after;
        let grace_end = grace_end(grant);
        if is_suspended {
            // Its user is locked out, so a failed attempt is retried early. Without a delay, an account that alone keeps failing
            // would start an outage in every round.
            let may_retry =
                grace_end.is_some() && self.now.since(grant.attempted) >= self.refresh_after / EARLY_RETRIES;
            return (can_refresh && (is_due || may_retry)).then_some(Action::Refresh);
        }

        // The provider gets a last chance, because this server may have been the one that was down.
        if grace_end.is_some_and(|end| end <= self.expiry_time && (!can_refresh || end <= grant.attempted)) {
            return Some(Action::Suspend(SuspensionReason::Unconfirmed));
        }

        // Until the next attempt is due, a missing token may just be in use.
        let tokenless_end = if !has_token && is_due { grace_end } else { None };
        let ends = [self.announced_login_end(state, self.expiry_time), tokenless_end];
        // A trial restore has no sessions, and must not alert production's phones.
        let may_remind = grant.reminded.is_none() && (is_connected || grant.attempted != NEVER);
        // A first failure is retried early. At some providers, only that distinguishes a refusal from a wrong client secret.
        let has_failed_once = grant.unconfirmed_since == Some(grant.attempted);
        match ends.into_iter().flatten().min() {
            Some(end) if may_remind => Some(Action::Remind(end)),
            _ if can_refresh && (is_due || has_failed_once) => Some(Action::Refresh),
            _ => {
                (is_due && grant.refresh_token.is_some() && grace_end.is_none()).then_some(Action::StartGrace)
            }
        }
    }

    /// Records an action other than a refresh. Returns `false` if it is no longer due.
    pub(super) fn record(&self, state: &mut SignOn, action: Action, is_connected: bool) -> bool {
        if self.decide(state, is_connected) != Some(action) {
            return false;
        }
        match action {
            Action::Refresh => return false,
            Action::StartGrace => ensure_grant(state).unconfirmed_since = Some(self.now),
            Action::Remind(_) => ensure_grant(state).reminded = Some(self.now),
            Action::Suspend(reason) => suspend(state, reason, self.now),
        }
        true
    }

    /// Judges the outcome of a request. A refusal that ends an account's access is deducted from the safeguard's `allowance`.
    ///
    /// A privileged account gets no grace after a refusal, because a dismissed administrator could use it to create an API key.
    pub(super) fn judge(
        &self,
        request: &Request,
        report: &RefreshReport,
        is_privileged: bool,
        allowance: &mut usize,
    ) -> Verdict {
        let cause = match &report.outcome {
            Refreshed::Confirmed { .. } => return Verdict::Confirm { is_checked: report.is_checked },
            Refreshed::ClientRejected(_) | Refreshed::Unreachable(_) => return Verdict::Retry,
            Refreshed::Unknown(_) => return Verdict::Lose,
            Refreshed::Refused(_) => report.codes.cause(self.revocation_codes),
        };

        let may_get_grace = !is_privileged && !request.was_suspended;
        let verdict = match cause {
            RefusalCause::Expired if may_get_grace => return Verdict::AwaitLogin,
            RefusalCause::Expired => return Verdict::Suspend(SuspensionReason::LoginDue),
            _ if may_get_grace && *allowance == 0 => return Verdict::Spare,
            RefusalCause::Revoked => Verdict::Revoke,
            RefusalCause::Other => Verdict::Suspend(SuspensionReason::Refused),
        };

        if !request.was_suspended {
            *allowance = allowance.saturating_sub(1);
        }
        verdict
    }

    /// Records a verdict, and the token's `successor` if the provider has sent one. Returns `None` if nothing is to be stored.
    ///
    /// It is idempotent, so a commit with an unknown result can be retried.
    pub(super) fn settle(
        &self,
        state: &mut SignOn,
        request: &Request,
        verdict: Verdict,
        successor: Option<&str>,
    ) -> Option<FollowUp> {
        let has_logged_in =
            state.binding.person == request.person && state.binding.last_login != request.last_login;
        // After an unknown commit, another node may already have used the next token.
        if !has_logged_in && !request.is_current(state) {
            return None;
        }

        let grant = state.grant.as_mut()?;
        match verdict {
            Verdict::Lose => return None,
            Verdict::Suspend(_) | Verdict::Revoke => {}
            Verdict::Confirm { .. } | Verdict::Retry | Verdict::AwaitLogin | Verdict::Spare => {
                grant.refresh_token.get_or_insert_with(|| successor.unwrap_or(&request.token).to_owned());
            }
        }
        // A login during the request is the newer information.
        if has_logged_in {
            return Some(FollowUp::Nothing);
        }

        let reason = match verdict {
            Verdict::Confirm { is_checked } => return Some(self.confirm(state, is_checked)),
            Verdict::AwaitLogin => {
                return Some(self.reminder(state).map_or(FollowUp::Nothing, FollowUp::Remind));
            }
            Verdict::Retry | Verdict::Lose | Verdict::Spare => return Some(FollowUp::Nothing),
            Verdict::Suspend(reason) => reason,
            Verdict::Revoke => SuspensionReason::Refused,
        };
        suspend(state, reason, request.sent);
        Some(FollowUp::EndAccess(reason))
    }

    fn confirm(&self, state: &mut SignOn, is_checked: bool) -> FollowUp {
        // A reminder of the grace period is now obsolete, and must not suppress the reminder of the periodic login.
        let reminded =
            ensure_grant(state).reminded.filter(|at| self.announced_login_end(state, *at).is_some());
        let grant = ensure_grant(state);
        grant.reminded = reminded;
        grant.unconfirmed_since = None;
        if is_checked && self.may_restore(state) { FollowUp::Restore } else { FollowUp::ApplyClaims }
    }

    /// The deadline to announce to a user whose token has expired, unless they have been reminded or it has passed.
    fn reminder(&self, state: &SignOn) -> Option<Timestamp> {
        let grant = state.grant.as_ref().filter(|grant| grant.reminded.is_none())?;
        let end = grace_end(grant).into_iter().chain(self.login_end(state)).min();
        end.filter(|end| *end > self.expiry_time)
    }

    /// Records the reminder of [`FollowUp::Remind`]. Returns `false` if a login has made it obsolete.
    pub(super) fn record_reminder(&self, state: &mut SignOn, request: &Request) -> bool {
        request.is_current(state) && ensure_grant(state).reminded.replace(self.now).is_none()
    }

    fn may_restore(&self, state: &SignOn) -> bool {
        suspension_reason(state) == Some(SuspensionReason::Unconfirmed) && !self.is_login_overdue(state)
    }

    /// Lifts the suspension after [`FollowUp::Restore`]. Returns `false` if the account has changed meanwhile.
    pub(super) fn restore(&self, state: &mut SignOn, request: &Request) -> bool {
        request.is_current(state) && self.may_restore(state) && state.binding.suspension.take().is_some()
    }
}

fn suspension_reason(state: &SignOn) -> Option<SuspensionReason> {
    state.binding.suspension.map(|suspension| suspension.reason)
}

fn grace_end(grant: &ProviderGrant) -> Option<Timestamp> {
    grant.unconfirmed_since.map(|since| since.after(GRACE_PERIOD))
}

/// A suspension that only changes its reason keeps its start.
fn suspend(state: &mut SignOn, reason: SuspensionReason, now: Timestamp) {
    let since = state.binding.suspension.map_or(now, |suspension| suspension.since);
    state.binding.suspension = Some(Suspension { since, reason });
}

/// Whether a refusal has ended the account's access within the last day. A request that was made during a suspension has not.
pub(super) fn counts_for_safeguard(SignOn { binding, grant }: &SignOn, expiry_time: Timestamp) -> bool {
    binding.suspension.is_some_and(|Suspension { since, reason }| {
        reason == SuspensionReason::Refused
            && expiry_time.since(since) < DAY
            && grant.as_ref().is_none_or(|grant| grant.attempted <= since)
    })
}

/// The account's grant, which is created if it is missing.
pub(super) fn ensure_grant(state: &mut SignOn) -> &mut ProviderGrant {
    state.grant.get_or_insert(ProviderGrant {
        refresh_token: None,
        attempted: NEVER,
        unconfirmed_since: None,
        reminded: None,
        groups: Vec::new(),
    })
}

pub(super) fn record_login(state: &mut SignOn, refresh_token: Option<String>, now: Timestamp) {
    (state.binding.last_login, state.binding.suspension, state.binding.is_open) = (Some(now), None, false);
    let grant = ensure_grant(state);
    // Google sends a refresh token only with the first consent.
    grant.refresh_token = refresh_token.or(grant.refresh_token.take());
    (grant.attempted, grant.unconfirmed_since, grant.reminded) = (now, None, None);
}

#[cfg(test)]
mod tests {
    use althing_engine::auth::sources::Step;
    use althing_engine::auth::sources::oidc::ErrorCodes;
    use althing_storage::Binding;
    use althing_storage::SuspensionReason::{LoginDue, Refused, Unconfirmed};

    use super::Action::{Refresh, Remind, StartGrace, Suspend};
    use super::*;

    fn hour(hour: u64) -> Timestamp {
        Timestamp::from_millis((1_000 + hour) * 3_600_000)
    }

    fn at(now: u64) -> Policy<'static> {
        Policy {
            issuer: "",
            refresh_after: DAY / 24,
            login_days: 30,
            revocation_codes: &[],
            now: hour(now),
            expiry_time: hour(now),
            is_provider_down: false,
        }
    }

    /// An account that has logged in at hour 0.
    fn account(has_token: bool, attempted: Timestamp, unconfirmed: Option<u64>) -> SignOn {
        let mut state = SignOn { binding: Binding::default(), grant: None };
        record_login(&mut state, has_token.then(|| "old".to_owned()), hour(0));
        let grant = ensure_grant(&mut state);
        (grant.attempted, grant.unconfirmed_since) = (attempted, unconfirmed.map(hour));
        state
    }

    /// An account that an outage has suspended at hour 73.
    fn locked_out(has_token: bool, unconfirmed: Option<u64>) -> SignOn {
        let mut state = account(has_token, hour(73), unconfirmed);
        suspend(&mut state, Unconfirmed, hour(73));
        state
    }

    fn step() -> Step {
        Step::refused("grant", "", "")
    }

    fn confirmed(is_checked: bool) -> RefreshReport {
        let outcome = Refreshed::Confirmed { refresh_token: Some("new".to_owned()), verified: None };
        RefreshReport { is_checked, ..outcome.into() }
    }

    fn refused(code: u32) -> RefreshReport {
        let codes = ErrorCodes { error: String::new(), details: vec![format!("AADSTS{code}")] };
        RefreshReport { codes, ..Refreshed::Refused(step()).into() }
    }

    fn token(state: &SignOn) -> Option<&str> {
        state.grant.as_ref().unwrap().refresh_token.as_deref()
    }

    #[test]
    fn each_situation_has_its_action() {
        let down = |now| Policy { is_provider_down: true, ..at(now) };
        let fresh = account(true, hour(0), None);
        let tokenless = account(false, hour(0), None);
        let failed = account(true, hour(1), Some(1));
        let lost = account(false, hour(1), Some(1));
        let restored = account(false, NEVER, Some(900));
        let mut reminded = fresh.clone();
        let mut suspended = fresh.clone();
        ensure_grant(&mut reminded).reminded = Some(hour(648));
        suspended.binding.suspension = Some(Suspension { since: hour(1), reason: LoginDue });
        for (name, policy, state, action) in [
            ("just confirmed", at(0), &fresh, None),
            ("an hour later", at(1), &fresh, Some(Refresh)),
            ("never had a token", down(600), &tokenless, None),
            ("outage begins", down(1), &fresh, Some(StartGrace)),
            ("outage lasts", down(72), &failed, None),
            ("outage lasts too long", down(73), &failed, Some(Suspend(Unconfirmed))),
            ("outage ends", at(1), &failed, Some(Refresh)),
            ("last chance", at(99), &failed, Some(Refresh)),
            ("last chance failed", at(99), &account(true, hour(73), Some(1)), Some(Suspend(Unconfirmed))),
            ("token in use", at(1), &lost, None),
            ("token lost", at(2), &lost, Some(Remind(hour(73)))),
            ("token lost for too long", at(73), &lost, Some(Suspend(Unconfirmed))),
            ("new issuer", Policy { issuer: "new", ..at(1) }, &fresh, Some(StartGrace)),
            ("login due soon", at(648), &fresh, Some(Remind(hour(720)))),
            ("one reminder", at(700), &reminded, Some(Refresh)),
            ("login overdue", at(720), &tokenless, Some(Suspend(LoginDue))),
            ("no periodic login", Policy { login_days: 0, ..at(900) }, &fresh, Some(Refresh)),
            ("clock ahead", Policy { now: hour(9_000), ..down(2) }, &failed, None),
            ("clock corrected", at(2), &account(true, hour(9_000), None), Some(Refresh)),
            ("old backup", at(900), &SignOn { grant: None, ..fresh.clone() }, Some(StartGrace)),
            ("trial restore", at(971), &restored, None),
            ("no login after a restore", at(972), &restored, Some(Suspend(Unconfirmed))),
            ("provisioned", at(900), &SignOn { binding: Binding::default(), grant: None }, None),
            ("suspended", at(900), &suspended, None),
            ("locked out during the outage", down(80), &locked_out(true, Some(1)), None),
            ("locked out, and just tried", at(73), &locked_out(true, Some(1)), None),
            (
                "locked out after the outage",
                Policy { now: hour(73).after(DAY / 240), ..at(73) },
                &locked_out(true, Some(1)),
                Some(Refresh),
            ),
            ("locked out without a token", at(80), &locked_out(false, Some(1)), None),
            ("locked out after an unchecked confirmation", at(73), &locked_out(true, None), None),
            ("locked out and overdue", at(720), &locked_out(true, Some(1)), Some(Suspend(LoginDue))),
            ("locked out in a backup", at(80), &SignOn { grant: None, ..locked_out(true, None) }, None),
        ] {
            assert_eq!(policy.decide(state, false), action, "{name}");
        }
        assert_eq!(at(901).decide(&restored, true), Some(Remind(hour(972))));
    }

    #[derive(Debug, Clone, Copy, PartialEq, Eq)]
    enum Situation {
        Active,
        NoAllowance,
        /// Also without an allowance.
        Privileged,
        LockedOut,
        LockedOutWithoutAllowance,
    }

    #[test]
    fn each_outcome_has_its_verdict_in_each_situation() {
        use Situation::{Active, LockedOut, LockedOutWithoutAllowance, NoAllowance, Privileged};
        use Verdict::{AwaitLogin, Confirm, Lose, Retry, Revoke, Spare};

        let situations = [Active, NoAllowance, Privileged, LockedOut, LockedOutWithoutAllowance];
        let refuse = Verdict::Suspend(Refused);
        let login = Verdict::Suspend(LoginDue);
        let revocation_codes = ["AADSTS50173".to_owned()];
        let policy = Policy { revocation_codes: &revocation_codes, ..at(80) };
        for (name, outcome, verdicts) in [
            ("confirmed", confirmed(true), [Confirm { is_checked: true }; 5]),
            ("unchecked", confirmed(false), [Confirm { is_checked: false }; 5]),
            ("wrong secret", Refreshed::ClientRejected(step()).into(), [Retry; 5]),
            ("unreachable", Refreshed::Unreachable(step()).into(), [Retry; 5]),
            ("lost", Refreshed::Unknown(step()).into(), [Lose; 5]),
            ("expired", refused(70043), [AwaitLogin, AwaitLogin, login, login, login]),
            ("disabled", refused(50057), [refuse, Spare, refuse, refuse, refuse]),
            ("revoked", refused(50173), [Revoke, Spare, Revoke, Revoke, Revoke]),
        ] {
            for (situation, expected) in situations.into_iter().zip(verdicts) {
                let is_locked_out = matches!(situation, LockedOut | LockedOutWithoutAllowance);
                let mut state =
                    if is_locked_out { locked_out(true, Some(1)) } else { account(true, hour(79), None) };
                let request = Request::take(&mut state, 0, policy.now).unwrap();
                let before = usize::from(matches!(situation, Active | LockedOut));
                let mut allowance = before;
                let verdict = policy.judge(&request, &outcome, situation == Privileged, &mut allowance);
                assert_eq!(verdict, expected, "{name}, {situation:?}");

                // The next round must arrive at the same allowance from the stored state.
                policy.settle(&mut state, &request, verdict, None);
                let counts = !is_locked_out && (verdict == refuse || verdict == Revoke);
                assert_eq!(counts_for_safeguard(&state, policy.now), counts, "{name}, {situation:?}");
                assert_eq!(allowance, if counts { 0 } else { before }, "{name}, {situation:?}");
            }
        }
    }

    #[test]
    fn each_verdict_changes_each_state() {
        use FollowUp::{ApplyClaims, EndAccess, Nothing, Restore};
        use Verdict::{AwaitLogin, Confirm, Lose, Retry, Revoke, Spare};

        let active = account(true, hour(79), None);
        let out = locked_out(true, Some(1));
        let checked = Confirm { is_checked: true };
        let unchecked = Confirm { is_checked: false };
        let refuse = Verdict::Suspend(Refused);
        let login = Verdict::Suspend(LoginDue);
        for (before, now, verdict, follow_up, next_token, reason) in [
            (&active, 80, checked, Some(ApplyClaims), Some("new"), None),
            (&active, 80, Retry, Some(Nothing), Some("old"), None),
            (&active, 80, Lose, None, None, None),
            (&active, 80, Spare, Some(Nothing), Some("old"), None),
            (&active, 80, AwaitLogin, Some(FollowUp::Remind(hour(152))), Some("old"), None),
            (&active, 700, AwaitLogin, Some(FollowUp::Remind(hour(720))), Some("old"), None),
            (&account(true, hour(2), Some(1)), 80, AwaitLogin, Some(Nothing), Some("old"), None),
            (&active, 80, login, Some(EndAccess(LoginDue)), None, Some(LoginDue)),
            (&active, 80, refuse, Some(EndAccess(Refused)), None, Some(Refused)),
            (&active, 80, Revoke, Some(EndAccess(Refused)), None, Some(Refused)),
            (&out, 80, checked, Some(Restore), Some("new"), Some(Unconfirmed)),
            (&out, 80, unchecked, Some(ApplyClaims), Some("new"), Some(Unconfirmed)),
            (&out, 720, checked, Some(ApplyClaims), Some("new"), Some(Unconfirmed)),
            (&out, 80, Retry, Some(Nothing), Some("old"), Some(Unconfirmed)),
            (&out, 80, Lose, None, None, Some(Unconfirmed)),
            (&out, 80, login, Some(EndAccess(LoginDue)), None, Some(LoginDue)),
            (&out, 80, refuse, Some(EndAccess(Refused)), None, Some(Refused)),
        ] {
            let name = format!("{verdict:?} at hour {now} for {before:?}");
            let successor = matches!(verdict, Confirm { .. }).then_some("new");
            let mut state = before.clone();
            let request = Request::take(&mut state, 0, hour(now)).unwrap();
            let mut logged_in = state.clone();
            let mut overtaken = state.clone();
            // The second time is the retry after an unknown commit.
            for _ in 0..2 {
                assert_eq!(at(now).settle(&mut state, &request, verdict, successor), follow_up, "{name}");
                assert_eq!(token(&state), next_token, "{name}");
                assert_eq!(suspension_reason(&state), reason, "{name}");
            }

            record_login(&mut logged_in, Some("login".to_owned()), hour(now));
            let expected = logged_in.clone();
            let follow_up = at(now).settle(&mut logged_in, &request, verdict, successor);
            assert!(matches!(follow_up, None | Some(Nothing)), "{name}");
            assert_eq!(logged_in, expected, "{name}");

            ensure_grant(&mut overtaken).attempted = hour(now + 1);
            assert_eq!(at(now).settle(&mut overtaken, &request, verdict, successor), None, "{name}");
        }
    }

    #[test]
    fn only_one_request_has_the_token() {
        let mut state = account(true, hour(0), None);
        assert!(Request::take(&mut state, 1, hour(1)).is_none());
        let request = Request::take(&mut state, 0, hour(1)).unwrap();
        assert!(Request::take(&mut state, 0, hour(1)).is_none());
        assert!(request.cancel(&mut state));
        assert_eq!(Request::take(&mut state, 0, hour(2)).unwrap().token, "old");
        assert!(!request.cancel(&mut state));
    }

    #[test]
    fn a_confirmation_lifts_only_the_suspension_of_an_outage() {
        for (reason, is_lifted) in [(Unconfirmed, true), (LoginDue, false), (Refused, false)] {
            let mut state = locked_out(true, Some(1));
            let request = Request::take(&mut state, 0, hour(80)).unwrap();
            suspend(&mut state, reason, hour(80));
            assert_eq!(at(80).restore(&mut state, &request), is_lifted, "{reason:?}");
            assert_eq!(state.binding.suspension.is_none(), is_lifted, "{reason:?}");
        }
    }

    #[test]
    fn a_confirmation_forgets_only_the_reminder_of_the_grace_period() {
        for (reminded, expected) in [(10, Remind(hour(720))), (648, Refresh)] {
            let mut state = account(true, hour(0), None);
            let request = Request::take(&mut state, 0, hour(reminded)).unwrap();
            assert!(at(reminded).record_reminder(&mut state, &request));
            assert_eq!(
                at(reminded).settle(&mut state, &request, Verdict::AwaitLogin, None),
                Some(FollowUp::Nothing)
            );
            at(reminded).settle(&mut state, &request, Verdict::Confirm { is_checked: true }, None);
            assert_eq!(at(700).decide(&state, false), Some(expected));
        }
    }
}
