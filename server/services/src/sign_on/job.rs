//! The job that asks providers to confirm their people, and suspends accounts.
//!
//! Refresh tokens rotate, and a second use revokes the successor too (RFC 9700 §4.14.2). So a token is removed from the store before
//! it is sent, and stored again only if the outcome is known. No crash and no second node can then use it twice.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use futures_util::{StreamExt, stream};
use tokio::time::{Instant, sleep};
use tracing::{info, warn};

use althing_cluster::feature::Feature;
use althing_engine::auth::sign_on::{end_suspended_sessions, login_advice, update};
use althing_engine::auth::sources::Step;
use althing_engine::auth::sources::oidc::{Provider, Refreshed};
use althing_engine::auth::sources::provider_of;
use althing_engine::core::context::NodeContext;
use althing_engine::core::jobs::{Job, Next, Scope};
use althing_proto::jid::BareJid;
use althing_storage::{
    ListAccounts, ListDisabled, ListSignOns, Person, SignOn, StorageError, Suspension, SuspensionReason,
};

use super::policy::{Action, DAY, Policy, ensure_grant};
use super::{claims, notices};
use crate::conditions::{AddedTopic, Condition, Severity};
use crate::directory::accounts::max_leavers;

const TICK: Duration = Duration::from_secs(1);
/// Rounds in each refresh interval. A refresh is due two rounds early, so that a refusal takes effect within the interval.
const ROUNDS_PER_INTERVAL: u32 = 20;
/// A round starts no work after this time, so that a slow provider does not hold up other domains.
const MAX_ROUND_TIME: Duration = Duration::from_secs(30);
/// Enough for 100,000 accounts an hour at one second each.
const CONCURRENT_ACCOUNTS: usize = 32;
/// How long a rotated token waits for the store, for example during an election.
const STORE_RETRY_TIME: Duration = Duration::from_secs(300);
/// A provider that refuses this token is responding again.
const PROBE_TOKEN: &str = "althing-availability-probe";
/// Maximum backoff between real tokens while the provider refuses the probe, but keeps losing them.
const MAX_LOSS_BACKOFF: Duration = Duration::from_secs(3_600);
/// A real token is risked after this time even if the probe fails, in case the provider mishandles only the probe.
const MAX_PROBE_TIME: Duration = Duration::from_secs(6 * 3_600);

/// A domain's state on the node that runs the job. A successor rebuilds it.
#[derive(Default)]
struct Watch {
    /// The start of the last complete round.
    last_round: Cell<Option<Instant>>,
    /// The failure of the last request, and the number of rounds since the last success.
    outage: RefCell<Option<Step>>,
    failed_rounds: Cell<u32>,
    /// The last unknown outcome during this outage, and the number of tokens that were risked since the first.
    last_loss: Cell<Option<Instant>>,
    risked_tokens: Cell<u32>,
    /// How many more refusals may suspend their accounts today, and the refused accounts beyond that.
    allowance: Cell<usize>,
    spared: RefCell<BTreeSet<BareJid>>,
    suspended: Cell<i64>,
}

impl Watch {
    fn is_down(&self) -> bool {
        self.outage.borrow().is_some()
    }

    fn conditions(&self, domain: &str) -> impl Iterator<Item = Condition> + use<> {
        // One lost response is no outage.
        let outage = self.outage.borrow().as_ref().filter(|_| self.failed_rounds.get() > 0).map(|step| {
            let summary = format!(
                "Single sign-on for {domain} is failing, and its accounts will be suspended after three days: {}",
                step.text
            );
            let fix = format!("{} Then run `althing check sso`.", step.cure);
            AddedTopic::SSO.condition(Severity::Warning, summary, fix).about(domain)
        });
        let spared = self.spared.borrow();
        let refusals = spared.first().map(|example| {
            let summary = format!(
                "The provider of {domain} has refused unusually many people, so {} of them, such as {example}, keep their \
                 access for up to three days.",
                spared.len()
            );
            let fix = "If they have left, run `althing user disable` for each; the log names them. Otherwise check the client \
                       secret and the provider's session limits, and ask them to log in again.";
            AddedTopic::SSO.condition(Severity::Warning, summary, fix).about(format!("{domain}/refusals"))
        });
        outage.into_iter().chain(refusals)
    }
}

/// Runs until it is dropped. It does not use the store unless a domain has a provider.
pub async fn run(node: Arc<NodeContext>) {
    let mut watches = BTreeMap::<String, Watch>::new();
    let round = async || {
        let is_runner = Scope::OneNode.includes(&node) && node.storage.engine.supports(Feature::SignOn);
        let mut earlier = std::mem::take(&mut watches);
        for source in
            node.config().extensions().sources.oidc.iter().filter(|it| is_runner && node.serves(&it.domain))
        {
            watches.insert(source.domain.clone(), earlier.remove(&source.domain).unwrap_or_default());
        }
        let rounds = watches.iter().filter_map(|(domain, watch)| {
            Some(Box::pin(Round { node: &node, provider: provider_of(&node, domain)?, watch }.run_if_due()))
        });
        let results = join_all(rounds).await;
        AddedTopic::SSO.set(
            &node,
            "",
            watches.iter().flat_map(|(domain, it)| it.conditions(domain)).collect(),
        );
        node.metrics.sources.suspended.set(watches.values().map(|watch| watch.suspended.get()).sum());
        results.into_iter().collect::<Result<(), _>>()?;
        Ok(Next::Interval)
    };
    // `Scope::OneNode` would cancel a round when another node takes over, and lose the tokens that are in use.
    Job::new("single_sign_on", TICK, Scope::EveryNode).run(&node, round).await;
}

/// One pass over the bound accounts of a domain.
struct Round<'a> {
    node: &'a Arc<NodeContext>,
    provider: Arc<Provider>,
    watch: &'a Watch,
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
            now: self.node.now(),
            expiry_time: self.node.expiry_time(),
            is_provider_down: self.watch.is_down(),
        }
    }

    async fn run_if_due(self) -> Result<(), StorageError> {
        let (watch, mut delay, mut result) = (self.watch, self.period(), Ok(()));
        if watch.is_down() {
            delay = delay.min(TICK * 2_u32.saturating_pow(watch.failed_rounds.get()));
        }
        if watch.last_round.get().is_some_and(|last| last.elapsed() < delay) {
            return Ok(());
        }
        let mut accounts = self.read_accounts().await?;
        let began = Instant::now();
        // The first request goes alone, so that an outage costs one token.
        let first = accounts.iter().position(|(user, state)| match watch.is_down() {
            true => self.policy().has_token(state),
            false => decide(self.node, self.policy(), user, state) == Some(Action::Refresh),
        });
        if (!watch.is_down() || Box::pin(self.probe(first.is_some())).await)
            && let Some((user, mut state)) = first.map(|index| accounts.remove(index))
        {
            result = Box::pin(self.refresh(&user, &state)).await;
            // A deadline may still be due during an outage.
            ensure_grant(&mut state).attempted = self.node.now();
            accounts.push((user, state));
        }
        let may_continue = || began.elapsed() < MAX_ROUND_TIME && Scope::OneNode.includes(self.node);
        let tasks = accounts.iter().take_while(|_| may_continue()).filter_map(|(user, state)| {
            Some(Box::pin(self.act(user, state, decide(self.node, self.policy(), user, state)?)))
        });
        // An error must not cancel the other requests.
        let mut results = stream::iter(tasks).buffer_unordered(CONCURRENT_ACCOUNTS);
        while let Some(next) = results.next().await {
            result = result.and(next);
        }
        watch.last_round.set((result.is_ok() && may_continue()).then_some(began));
        result
    }

    /// Returns the accounts that are neither disabled nor suspended, longest without an attempt first, and updates the counts.
    async fn read_accounts(&self) -> Result<Vec<(BareJid, SignOn)>, StorageError> {
        let Round { node, watch, provider } = self;
        let list = ListAccounts::of(&provider.config().domain, None, usize::MAX);
        let disabled = BTreeSet::from_iter(node.storage.list(ListDisabled { list: list.clone() }).await?);
        let mut accounts = node.storage.list(ListSignOns { list }).await?;
        accounts.retain(|(user, state)| {
            state.binding.last_login.is_some()
                && !disabled.contains(user)
                && node.config().oidc_of(user).is_some()
        });
        let mut suspensions =
            Vec::from_iter(accounts.iter().filter_map(|(_, state)| state.binding.suspension));
        watch.suspended.set(i64::try_from(suspensions.len()).unwrap_or(i64::MAX));
        suspensions
            .retain(|it| it.reason == SuspensionReason::Refused && node.expiry_time().since(it.since) < DAY);
        accounts.retain(|(_, state)| state.binding.suspension.is_none());
        watch
            .allowance
            .set(max_leavers(accounts.len() + suspensions.len()).saturating_sub(suspensions.len()));

        let mut spared = watch.spared.take();
        let unconfirmed = accounts
            .iter()
            .filter(|(_, it)| it.grant.as_ref().is_some_and(|it| it.unconfirmed_since.is_some()));
        watch.spared.replace(unconfirmed.filter_map(|(user, _)| spared.take(user)).collect());
        accounts.sort_by_key(|(_, state)| state.grant.as_ref().map(|grant| grant.attempted));
        Ok(accounts)
    }

    /// During an outage: returns whether to try a real token. Once one is lost, the provider must first refuse a worthless one.
    async fn probe(&self, has_token: bool) -> bool {
        let watch = self.watch;
        watch.failed_rounds.set(watch.failed_rounds.get().saturating_add(1));
        if has_token && watch.last_loss.get().is_none() {
            return true;
        }
        let nobody = Person { issuer: self.provider.config().issuer.clone(), id: String::new() };
        let outcome = Box::pin(self.provider.refresh(&nobody, PROBE_TOKEN)).await;
        let Some(last_loss) = watch.last_loss.get().filter(|_| has_token) else {
            self.observe(&outcome);
            return false;
        };
        let backoff = match outcome {
            Refreshed::Refused(_) | Refreshed::ClientRejected(_) => {
                MAX_LOSS_BACKOFF.min(TICK * (8_u32.saturating_pow(watch.risked_tokens.get()) - 1))
            }
            _ => MAX_PROBE_TIME,
        };
        let is_risked = last_loss.elapsed() >= backoff;
        watch.risked_tokens.set(watch.risked_tokens.get().saturating_add(u32::from(is_risked)));
        is_risked
    }

    /// Begins or ends an outage.
    fn observe(&self, outcome: &Refreshed) {
        let (watch, domain) = (self.watch, self.provider.config().domain.as_str());
        if let Refreshed::ClientRejected(step) | Refreshed::Unreachable(step) | Refreshed::Unknown(step) =
            outcome
        {
            if watch.outage.replace(Some(step.clone())).is_none() {
                warn!(
                    domain,
                    error = step.text,
                    "the provider cannot confirm people: run `althing check sso`"
                );
            }
        } else if watch.outage.take().is_some() {
            info!(domain, "the provider is responding again");
            watch.failed_rounds.set(0);
            watch.risked_tokens.set(0);
            watch.last_loss.set(None);
        }
    }

    async fn act(&self, user: &BareJid, listed: &SignOn, action: Action) -> Result<(), StorageError> {
        let (node, policy) = (self.node, self.policy());
        if action == Action::Refresh {
            return Box::pin(self.refresh(user, listed)).await;
        }
        if let Action::Remind(end) = action {
            let time =
                end.to_xep0082().chars().take("2030-01-31T12:00".len()).collect::<String>().replace('T', " ");
            let text = format!(
                "To keep your devices connected after {time} UTC, {}",
                login_advice(&node.config(), user)
            );
            if !notices::send(node, user, &text).await {
                // A reminder must not hold up the refresh.
                let may_refresh = policy.has_token(listed) && !self.watch.is_down();
                return if may_refresh { Box::pin(self.refresh(user, listed)).await } else { Ok(()) };
            }
        }
        let is_stored = update(node, user, &mut |state| {
            let is_still_due = decide(node, policy, user, state) == Some(action);
            match action {
                Action::Suspend(reason) => {
                    state.binding.suspension = Some(Suspension { since: policy.now, reason })
                }
                Action::Remind(_) => ensure_grant(state).reminded = Some(policy.now),
                Action::StartGrace | Action::Refresh => {
                    ensure_grant(state).unconfirmed_since = Some(policy.now)
                }
            }
            is_still_due
        })
        .await?;
        let reason = match action {
            Action::Suspend(SuspensionReason::LoginDue) if is_stored => "no browser login within login_days",
            Action::Suspend(_) if is_stored => "the provider has not confirmed the person for three days",
            _ => return Ok(()),
        };
        end_access(node, user, reason).await;
        Ok(())
    }

    async fn refresh(&self, user: &BareJid, listed: &SignOn) -> Result<(), StorageError> {
        let (node, watch, now, before) = (self.node, self.watch, self.node.now(), &listed.binding);
        let (mut token, mut groups) = (None, Vec::new());
        let taken = update(node, user, &mut |state| {
            let grant = ensure_grant(state);
            (token, grant.attempted) = (grant.refresh_token.take(), now);
            grant.unconfirmed_since.get_or_insert(now);
            groups.clone_from(&grant.groups);
            token.is_some() && state.binding.revision == before.revision
        })
        .await;
        let Some(token) = token.filter(|_| !matches!(taken, Ok(false))) else { return taken.map(drop) };
        if let Err(error) = taken {
            // The commit may have happened, but the token is certainly unused.
            self.store(user, &mut |state| {
                let grant = ensure_grant(state);
                grant.attempted == now && grant.refresh_token.replace(token.clone()).is_none()
            })
            .await?;
            return Err(error);
        }

        let outcome = Box::pin(self.provider.refresh(&before.person, &token)).await;
        self.observe(&outcome);
        let next_token = match &outcome {
            Refreshed::Confirmed { refresh_token, .. } => refresh_token.clone().or(Some(token)),
            Refreshed::ClientRejected(_) | Refreshed::Unreachable(_) => Some(token),
            Refreshed::Refused(_) if watch.allowance.get() > 0 || is_privileged(node, user, &groups) => {
                watch.allowance.set(watch.allowance.get().saturating_sub(1));
                None
            }
            Refreshed::Refused(step) => {
                if watch.spared.borrow_mut().insert(user.clone()) {
                    warn!(jid = %user, reason = step.text, "too many refusals in a day: the account is not suspended yet");
                }
                Some(token)
            }
            Refreshed::Unknown(step) => {
                warn!(jid = %user, error = step.text, "refresh token lost: the user must log in within three days");
                watch.last_loss.set(Some(Instant::now()));
                return Ok(());
            }
        };
        let mut has_logged_in = false;
        let settle: &mut Change<'_> = &mut |state| {
            // A login during the request is the newer information.
            has_logged_in = state.binding.last_login != before.last_login;
            if next_token.is_none() && !has_logged_in {
                state.binding.suspension = Some(Suspension { since: now, reason: SuspensionReason::Refused });
            }
            let Some(grant) = &mut state.grant else { return false };
            grant.refresh_token = grant.refresh_token.take().or_else(|| next_token.clone());
            if matches!(outcome, Refreshed::Confirmed { .. }) {
                grant.unconfirmed_since = None;
            }
            // After an unknown commit, another node may already have used the next token.
            state.binding.person == before.person && (grant.attempted == now || has_logged_in)
        };
        if !self.store(user, settle).await? || has_logged_in {
            return Ok(());
        }
        match outcome {
            Refreshed::Refused(step) if next_token.is_none() => end_access(node, user, &step.text).await,
            Refreshed::Confirmed { verified: Some(verified), .. } => {
                Box::pin(claims::apply(node, self.provider.config(), user, &verified)).await?;
            }
            _ => {}
        }
        Ok(())
    }

    /// As [`update`], with retries, because the change has the only copy of a token.
    async fn store(&self, user: &BareJid, change: &mut Change<'_>) -> Result<bool, StorageError> {
        let began = Instant::now();
        loop {
            match update(self.node, user, change).await {
                Err(error @ StorageError::TooLarge { .. }) => return Err(error),
                Err(_) if began.elapsed() < STORE_RETRY_TIME => sleep(TICK).await,
                result => return result,
            }
        }
    }
}

type Change<'a> = dyn FnMut(&mut SignOn) -> bool + Send + 'a;

fn decide(node: &NodeContext, policy: Policy<'_>, user: &BareJid, state: &SignOn) -> Option<Action> {
    policy.decide(state, !node.routes.locate_account(user).is_empty())
}

/// The safeguard never spares these accounts, because a dismissed administrator could use the time to create an API key.
fn is_privileged(node: &NodeContext, user: &BareJid, groups: &[String]) -> bool {
    let config = node.config();
    let of_roles = config.role_groups(user.domain().as_str());
    node.is_any_admin(user)
        || config.has_console_role(user)
        || groups.iter().any(|group| of_roles.contains(&group.as_str()))
}

/// If this misses a node, that node's periodic check of its sessions ends them.
async fn end_access(node: &NodeContext, user: &BareJid, reason: &str) {
    info!(jid = %user, reason, "account suspended until its next single sign-on");
    Box::pin(end_suspended_sessions(node, user)).await;
}
