//! The job that asks providers to confirm their people, and suspends accounts.
//!
//! This file makes the requests and changes the store. `policy` decides about each account, and `watch` about the domain.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use futures_util::{StreamExt, stream};
use tokio::time::Instant;
use tracing::{info, warn};

use althing_base::config::Config;
use althing_engine::auth::life_cycle;
use althing_engine::auth::policy::{Ability, allows, privilege_of};
use althing_engine::auth::sign_on::{end_suspended_sessions, state_of, update};
use althing_engine::auth::sources::oidc::{Provider, Refreshed};
use althing_engine::auth::sources::provider_of;
use althing_engine::core::context::NodeContext;
use althing_engine::core::jobs::{Job, Next, Scope};
use althing_engine::core::store_retry::retry;
use althing_proto::jid::BareJid;
use althing_storage::{
    LifeCycle, ListAccounts, ListDisabled, ListSignOns, Person, SignOn, StorageError, SuspensionReason,
};

use super::policy::{Action, FollowUp, Policy, Request, Verdict, ensure_grant};
use super::watch::{Opening, Watch};
use super::{claims, notices};
use crate::conditions::{self, Condition, Severity, Topic};
use crate::memberships;

const TICK: Duration = Duration::from_secs(1);
/// Rounds in each refresh interval. A refresh is due two rounds early, so that a refusal takes effect within the interval.
const ROUNDS_PER_INTERVAL: u32 = 20;
/// A round starts no work after this time, so that a slow provider does not hold up other domains.
const MAX_ROUND_TIME: Duration = Duration::from_secs(30);
/// Enough for 100,000 accounts an hour at one second each.
const CONCURRENT_ACCOUNTS: usize = 32;
/// How long a provider's response waits for the store, for example during an election. It cannot be requested again.
const STORE_RETRY_TIME: Duration = Duration::from_mins(5);
/// A provider that refuses this token is responding again.
const PROBE_TOKEN: &str = "althing-availability-probe";

/// Runs until it is dropped. It does not use the store unless a domain has a provider.
pub async fn run(node: Arc<NodeContext>) {
    let mut watches = BTreeMap::<String, RefCell<Watch>>::new();
    let round = async || {
        let config = Arc::clone(&node.config());
        let is_runner = Scope::OneNode.includes(&node);
        let mut earlier = std::mem::take(&mut watches);
        for source in config.sources.oidc.iter().filter(|it| is_runner && node.serves(&it.domain)) {
            watches.insert(source.domain.clone(), earlier.remove(&source.domain).unwrap_or_default());
        }

        let rounds = watches.iter().filter_map(|(domain, watch)| {
            let round = Round { node: &node, config: &config, provider: provider_of(&node, domain)?, watch };
            Some(Box::pin(round.run_if_due()))
        });
        let results = join_all(rounds).await;

        let conditions = watches.iter().flat_map(|(domain, watch)| watch.borrow().conditions(domain));
        conditions::set(&node, Topic::Sso, conditions.collect());
        let rejections =
            config.sources.oidc.iter().filter_map(|source| rejected_logins(&node, &source.domain));
        conditions::set_part(&node, Topic::Sso, "logins", rejections.collect());
        let suspended: usize = watches.values().map(|watch| watch.borrow().suspended).sum();
        node.metrics.sources.suspended.set(i64::try_from(suspended).unwrap_or(i64::MAX));
        results.into_iter().collect::<Result<(), _>>()?;
        Ok(Next::Interval)
    };

    // `Scope::OneNode` would cancel a round when another node takes over, and lose the tokens that are in use.
    Job::new("single_sign_on", TICK, Scope::EveryNode).run(&node, round).await;
}

/// The condition for a client secret that was rejected in a login on this node. A round notices that only when a refresh is due,
/// and never if no account has a token. Its condition has the same subject, so only one of them is listed.
fn rejected_logins(node: &NodeContext, domain: &str) -> Option<Condition> {
    let step = provider_of(node, domain)?.login_rejection()?;
    let summary =
        format!("Single sign-on for {domain} is failing, so nobody can log in with a browser: {}", step.text);
    let fix = format!("{} Then run `althing reload` and `althing check sso`.", step.cure);
    Some(Condition::new(Topic::Sso, Severity::Warning, summary, fix).about(domain))
}

/// One pass over the bound accounts of a domain.
struct Round<'a> {
    node: &'a Arc<NodeContext>,
    config: &'a Config,
    provider: Arc<Provider>,
    watch: &'a RefCell<Watch>,
}

impl Round<'_> {
    fn period(&self) -> Duration {
        Duration::from_secs(self.provider.config().refresh_interval_s) / ROUNDS_PER_INTERVAL
    }

    fn policy(&self) -> Policy<'_> {
        Policy {
            issuer: &self.provider.config().issuer,
            refresh_after: self.period() * (ROUNDS_PER_INTERVAL - 2),
            login_days: self.provider.config().login_days,
            revocation_codes: &self.config.sources.revocation_codes,
            now: self.node.now(),
            expiry_time: self.node.expiry_time(),
            is_provider_down: self.watch.borrow().is_down(),
        }
    }

    fn decide(&self, user: &BareJid, state: &SignOn) -> Option<Action> {
        self.policy().decide(state, is_connected(self.node, user))
    }

    async fn run_if_due(self) -> Result<(), StorageError> {
        if !self.watch.borrow().is_round_due(self.period(), Instant::now()) {
            return Ok(());
        }
        let mut accounts = self.read_accounts().await?;
        self.watch.borrow_mut().count(&accounts, self.node.expiry_time());
        let began = Instant::now();
        let mut result = Box::pin(self.open(&mut accounts)).await;
        let may_continue = || began.elapsed() < MAX_ROUND_TIME && Scope::OneNode.includes(self.node);
        let tasks = accounts
            .iter()
            .take_while(|_| may_continue())
            .filter_map(|(user, state)| Some(Box::pin(self.act(user, state, self.decide(user, state)?))));
        // An error must not cancel the other requests.
        let mut results = stream::iter(tasks).buffer_unordered(CONCURRENT_ACCOUNTS);
        while let Some(next) = results.next().await {
            result = result.and(next);
        }
        self.watch.borrow_mut().last_round = (result.is_ok() && may_continue()).then_some(began);
        result
    }

    /// Returns the enabled accounts that have had a login, longest without an attempt first.
    async fn read_accounts(&self) -> Result<Vec<(BareJid, SignOn)>, StorageError> {
        let node = self.node;
        let list = ListAccounts::of(&self.provider.config().domain, None, usize::MAX);
        let disabled = BTreeSet::from_iter(node.storage.list(ListDisabled { list: list.clone() }).await?);
        let mut accounts = node.storage.list(ListSignOns { list }).await?;
        accounts.retain(|(user, state)| {
            state.binding.last_login.is_some()
                && !disabled.contains(user)
                && allows(node, user, Ability::SingleSignOn)
        });
        accounts.sort_by_key(|(_, state)| state.grant.as_ref().map(|grant| grant.attempted));
        Ok(accounts)
    }

    /// Makes the round's first request, which finds out whether the provider is responding.
    async fn open(&self, accounts: &mut [(BareJid, SignOn)]) -> Result<(), StorageError> {
        let policy = self.policy();
        let first = accounts.iter_mut().find(|(user, state)| match policy.is_provider_down {
            true => policy.has_token(state),
            false => self.decide(user, state) == Some(Action::Refresh),
        });
        let has_token = first.is_some();
        let opening = self.watch.borrow_mut().begin_round(has_token);
        if opening == Opening::Probe {
            let nobody = Person { issuer: policy.issuer.to_owned(), id: String::new() };
            let outcome = Box::pin(self.provider.refresh(&nobody, PROBE_TOKEN)).await.outcome;
            if !self.observe(|watch| watch.record_probe(&outcome, has_token, Instant::now())) {
                return Ok(());
            }
        }
        let Some((user, state)) = first else { return Ok(()) };
        let result = Box::pin(self.refresh(user, state)).await;
        // The account stays in the round, because a deadline may be due during an outage.
        ensure_grant(state).attempted = self.node.now();
        result
    }

    /// Records a response, and logs the start or the end of an outage.
    fn observe<T>(&self, record: impl FnOnce(&mut Watch) -> T) -> T {
        let domain = self.provider.config().domain.as_str();
        let mut watch = self.watch.borrow_mut();
        let was_down = watch.is_down();
        let result = record(&mut watch);
        match watch.failure() {
            Some(step) if !was_down => {
                warn!(
                    domain,
                    error = step.text,
                    "the provider cannot confirm people: run `althing check sso`"
                );
            }
            None if was_down => info!(domain, "the provider is responding again"),
            _ => {}
        }
        result
    }

    async fn act(&self, user: &BareJid, listed: &SignOn, action: Action) -> Result<(), StorageError> {
        let node = self.node;
        let policy = self.policy();
        match action {
            Action::Refresh => return Box::pin(self.refresh(user, listed)).await,
            Action::Remind(end) if !notices::remind(node, user, end).await => {
                // A reminder must not hold up the refresh.
                let may_refresh = policy.has_token(listed) && !self.policy().is_provider_down;
                return if may_refresh { Box::pin(self.refresh(user, listed)).await } else { Ok(()) };
            }
            Action::Remind(_) | Action::StartGrace | Action::Suspend(_) => {}
        }
        let is_stored =
            update(node, user, &mut |state| policy.record(state, action, is_connected(node, user))).await?;
        if is_stored && let Action::Suspend(reason) = action {
            let text = match reason {
                SuspensionReason::LoginDue => "no browser login within login_days",
                _ => "the provider has not confirmed the person for three days",
            };
            Box::pin(end_access(node, user, reason, text)).await;
        }
        Ok(())
    }

    async fn refresh(&self, user: &BareJid, listed: &SignOn) -> Result<(), StorageError> {
        let Some(request) = self.take_token(user, listed).await? else { return Ok(()) };
        let report = Box::pin(self.provider.refresh(&request.person, &request.token)).await;
        let outcome = &report.outcome;
        self.observe(|watch| watch.record_refresh(outcome, Instant::now()));

        let is_privileged = privilege_of(self.node, user, &request.groups).is_some();
        let policy = self.policy();
        let mut verdict =
            policy.judge(&request, &report, is_privileged, &mut self.watch.borrow_mut().allowance);
        let mut result = Ok(());
        match verdict {
            Verdict::Lose => {
                let error = reason_of(outcome);
                warn!(jid = %user, error, "refresh token lost: the user must log in within three days");
                return Ok(());
            }
            Verdict::Spare if self.watch.borrow_mut().spared.insert(user.clone()) => {
                let reason = reason_of(outcome);
                warn!(jid = %user, reason, "too many refusals in a day: the account is not suspended yet");
            }
            // Before the suspension, which ends the requests: after a crash in between, a login would revive the devices.
            Verdict::Revoke => result = Box::pin(self.revoke(user, &request)).await,
            _ => {}
        }
        if result.is_err() {
            // The provider will repeat its refusal.
            verdict = Verdict::Retry;
        }

        let successor = match outcome {
            Refreshed::Confirmed { refresh_token, .. } => refresh_token.as_deref(),
            _ => None,
        };
        let follow_up = retry(STORE_RETRY_TIME, || async {
            let mut follow_up = None;
            let is_stored = update(self.node, user, &mut |state| {
                follow_up = policy.settle(state, &request, verdict, successor);
                follow_up.is_some()
            })
            .await?;
            Ok(match follow_up {
                Some(follow_up) if is_stored => follow_up,
                _ => FollowUp::Nothing,
            })
        })
        .await?;

        Box::pin(self.follow_up(user, &request, outcome, follow_up)).await?;
        result
    }

    /// Removes the token from the store. Returns `None` if the account has changed since it was listed.
    async fn take_token(&self, user: &BareJid, listed: &SignOn) -> Result<Option<Request>, StorageError> {
        let node = self.node;
        let now = node.now();
        let mut request = None;
        let taken = update(node, user, &mut |state| {
            request = Request::take(state, listed.binding.revision, now);
            request.is_some()
        })
        .await;
        if taken.is_err()
            && let Some(request) = &request
        {
            // The commit may have happened, but the token is certainly unused.
            retry(STORE_RETRY_TIME, || async {
                update(node, user, &mut |state| request.cancel(state)).await
            })
            .await?;
        }
        Ok(if taken? { request } else { None })
    }

    /// Revokes the account's device passwords and tokens, unless its user has logged in during the request.
    async fn revoke(&self, user: &BareJid, request: &Request) -> Result<(), StorageError> {
        retry(STORE_RETRY_TIME, || async {
            if state_of(self.node, user).await?.is_some_and(|state| request.is_current(&state)) {
                life_cycle::apply(self.node, user, LifeCycle::CredentialsRevoked).await?;
                info!(jid = %user, "device passwords and tokens revoked: the provider has revoked the person's sessions");
            }
            Ok(())
        })
        .await
    }

    async fn follow_up(
        &self,
        user: &BareJid,
        request: &Request,
        outcome: &Refreshed,
        follow_up: FollowUp,
    ) -> Result<(), StorageError> {
        let node = self.node;
        if matches!(follow_up, FollowUp::ApplyClaims | FollowUp::Restore)
            && let Refreshed::Confirmed { verified: Some(verified), .. } = outcome
        {
            Box::pin(claims::apply(node, self.provider.config(), user, verified)).await?;
        }

        let policy = self.policy();
        match follow_up {
            FollowUp::Nothing | FollowUp::ApplyClaims => {}
            FollowUp::Restore => {
                if update(node, user, &mut |state| policy.restore(state, request)).await? {
                    info!(jid = %user, "suspension lifted: the provider has confirmed the person");
                    notices::announce_restored_access(node, user).await;
                    update_memberships(node, user).await;
                }
            }
            FollowUp::Remind(end) => {
                if notices::remind(node, user, end).await {
                    info!(jid = %user, reason = reason_of(outcome), "refresh token expired: the user is asked to log in");
                    update(node, user, &mut |state| policy.record_reminder(state, request)).await?;
                }
            }
            FollowUp::EndAccess(reason) => Box::pin(end_access(node, user, reason, reason_of(outcome))).await,
        }
        Ok(())
    }
}

fn is_connected(node: &NodeContext, user: &BareJid) -> bool {
    !node.routes.locate_account(user).is_empty()
}

/// The text of a failure, for the log.
fn reason_of(outcome: &Refreshed) -> &str {
    match outcome {
        Refreshed::Confirmed { .. } => "",
        Refreshed::Refused(step)
        | Refreshed::ClientRejected(step)
        | Refreshed::Unreachable(step)
        | Refreshed::Unknown(step) => &step.text,
    }
}

/// Follows a stored suspension. If this misses a node, that node's periodic check of its sessions ends them.
async fn end_access(node: &Arc<NodeContext>, user: &BareJid, reason: SuspensionReason, text: &str) {
    match reason {
        SuspensionReason::Unconfirmed => {
            info!(jid = %user, reason = text, "account suspended until the provider confirms the person");
        }
        SuspensionReason::Refused | SuspensionReason::LoginDue => {
            info!(jid = %user, reason = text, "account suspended until its next single sign-on");
        }
    }
    Box::pin(end_suspended_sessions(node, user)).await;
    if reason == SuspensionReason::Refused {
        update_memberships(node, user).await;
    }
}

/// After a failure, the periodic round over all memberships repairs them.
async fn update_memberships(node: &Arc<NodeContext>, user: &BareJid) {
    if let Err(error) = Box::pin(memberships::update_user(node, user)).await {
        warn!(jid = %user, %error, "cannot update the account's rooms and roster groups yet");
    }
}
