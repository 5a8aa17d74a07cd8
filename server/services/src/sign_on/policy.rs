//! PURE. How access ends: what is due for a bound account.

use std::time::Duration;

use althing_proto::time::Timestamp;
use althing_storage::{ProviderGrant, SignOn, SuspensionReason};

pub(super) const DAY: Duration = Duration::from_secs(86_400);
/// How long an account works without a confirmation, and how early a periodic login is announced. It covers a weekend.
const GRACE_PERIOD: Duration = DAY.saturating_mul(3);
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

/// The settings and circumstances of a domain.
#[derive(Debug, Clone, Copy)]
pub(super) struct Policy<'a> {
    pub(super) issuer: &'a str,
    pub(super) refresh_after: Duration,
    pub(super) login_days: u32,
    pub(super) now: Timestamp,
    /// Deadlines follow this time, which lags while the clock is in doubt.
    pub(super) expiry_time: Timestamp,
    pub(super) is_provider_down: bool,
}

impl Policy<'_> {
    /// Whether the account can be refreshed. A token is never sent to another issuer.
    pub(super) fn has_token(&self, SignOn { binding, grant }: &SignOn) -> bool {
        binding.suspension.is_none()
            && binding.person.issuer == self.issuer
            && grant.as_ref().is_some_and(|grant| grant.refresh_token.is_some())
    }

    pub(super) fn decide(&self, state: &SignOn, is_connected: bool) -> Option<Action> {
        // A provisioned account has no credentials before its first login.
        let last_login = state.binding.last_login.filter(|_| state.binding.suspension.is_none())?;
        let Some(grant) = &state.grant else { return Some(Action::StartGrace) };
        let (has_token, is_restored) = (self.has_token(state), grant.attempted == NEVER);
        let can_refresh = has_token && !self.is_provider_down;
        // An attempt in the future was recorded by a wrong clock.
        let is_due =
            self.now.since(grant.attempted).max(grant.attempted.since(self.now)) >= self.refresh_after;

        let login_period = DAY.saturating_mul(self.login_days);
        let login_end = (self.login_days > 0 && !is_restored).then(|| last_login.after(login_period));
        if login_end.is_some_and(|end| end <= self.expiry_time) {
            return Some(Action::Suspend(SuspensionReason::LoginDue));
        }
        // The provider gets a last chance, because this server may have been the one that was down.
        let grace_end = grant.unconfirmed_since.map(|since| since.after(GRACE_PERIOD));
        if grace_end.is_some_and(|end| end <= self.expiry_time && (!can_refresh || end <= grant.attempted)) {
            return Some(Action::Suspend(SuspensionReason::Unconfirmed));
        }
        let announced = self.expiry_time.after(GRACE_PERIOD.min(login_period / 4));
        // Until the next attempt is due, a missing token may just be in use.
        let ends = [login_end.filter(|end| *end <= announced), grace_end.filter(|_| !has_token && is_due)];
        // A trial restore has no sessions, and must not alert production's phones.
        let may_remind = grant.reminded.is_none() && (is_connected || !is_restored);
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
    use althing_storage::SuspensionReason::{LoginDue, Unconfirmed};
    use althing_storage::{Binding, Suspension};

    use super::Action::{Refresh, Remind, StartGrace, Suspend};
    use super::*;

    fn hour(hour: u64) -> Timestamp {
        Timestamp::from_millis((1_000 + hour) * 3_600_000)
    }

    fn at(now: u64) -> Policy<'static> {
        let (now, refresh_after) = (hour(now), DAY / 24);
        Policy { issuer: "", refresh_after, login_days: 30, now, expiry_time: now, is_provider_down: false }
    }

    /// An account that has logged in at hour 0.
    fn account(has_token: bool, attempted: Timestamp, unconfirmed: Option<u64>) -> SignOn {
        let mut state = SignOn { binding: Binding::default(), grant: None };
        record_login(&mut state, has_token.then(String::new), hour(0));
        let grant = ensure_grant(&mut state);
        (grant.attempted, grant.unconfirmed_since) = (attempted, unconfirmed.map(hour));
        state
    }

    #[test]
    fn each_situation_has_its_action() {
        let down = |now| Policy { is_provider_down: true, ..at(now) };
        let (fresh, tokenless) = (account(true, hour(0), None), account(false, hour(0), None));
        let (failed, lost) = (account(true, hour(1), Some(1)), account(false, hour(1), Some(1)));
        let restored = account(false, NEVER, Some(900));
        let (mut reminded, mut suspended) = (fresh.clone(), fresh.clone());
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
        ] {
            assert_eq!(policy.decide(state, false), action, "{name}");
        }
        assert_eq!(at(901).decide(&restored, true), Some(Remind(hour(972))));
    }
}
