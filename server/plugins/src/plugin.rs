//! One installed version of a plug-in on a node, and a call of one of its handlers.

use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use serde::de::DeserializeOwned;
use tokio::time::{Instant, timeout};

use althing_base::config::Config;
use althing_base::runtime::http_client::{HttpClient, LazyHttpClient};
use althing_base::runtime::shares::{Holder, Share, Shares};
use althing_engine::core::context::NodeContext;
use althing_engine::core::priority::WorkPriority;
use althing_engine::session::account_rates::AccountRates;
use althing_proto::jid::{BareJid, Jid};
use althing_proto::stanza::Stanza;
use althing_services::conditions::{Condition, Severity, Topic};
use althing_storage::{PluginHead, PluginSecrets, PluginVersion};

use crate::api::{Api, RequestError};
use crate::bots::{Chat, MAX_CONVERSATIONS, MESSAGE_TIME_LIMIT};
use crate::diagnostics::{Diagnostics, Problem, missing_secrets_fix};
use crate::handler::Handler;
use crate::host::{CallHost, EventCall, Limits};
use crate::manifest::Description;
use crate::runtime::{CPU_LIMIT, Call, Failure, Finished, Program, Runtime};
use crate::stanzas;

/// Maximum number of concurrent calls of a plug-in on a node, apart from its events and timers.
const MAX_CALLS: usize = 128;
/// How often a queued call checks whether the thread is stuck, which would keep all permits.
const STUCK_CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// How long the top-level code of a module is waited for.
const LOAD_TIMEOUT: Duration = Duration::from_secs(8);

/// A plug-in as this node has loaded it. A change by the operator replaces it.
pub(crate) struct Plugin {
    pub(crate) head: PluginHead,
    pub(crate) description: Description,
    /// Empty for all.
    pub(crate) domains: Vec<String>,
    /// The accounts and rooms in its settings, apart from secret ones. Users cannot create them.
    pub(crate) addresses: Vec<BareJid>,
    /// The origins that `fetch` may reach.
    pub(crate) origins: Vec<String>,
    pub(crate) limits: Limits,
    /// Shared by all versions.
    pub(crate) diagnostics: Arc<Diagnostics>,
    runtime: Result<Runtime, Inactive>,
    shares: Shares,
    /// The permits of its bots' handlers, apart from those of the others.
    pub(crate) conversations: Shares,
    /// Each version has its own connections, because APNs ties a connection to one key.
    client: LazyHttpClient,
    pub(crate) calls: AtomicU64,
    pub(crate) failures: AtomicU64,
}

/// Why a plug-in has no thread.
enum Inactive {
    Disabled,
    /// It comes from a backup, which lacks these settings.
    MissingSecrets(Vec<String>),
    Unreadable(String),
}

/// The arguments of a call.
#[derive(Default)]
pub(crate) struct Invocation {
    /// The argument of the handler in JSON.
    pub(crate) input: String,
    /// The tree of its stanza in JSON.
    pub(crate) tree: String,
    /// Whose share of the concurrent calls it takes.
    pub(crate) holder: Option<Holder>,
    /// The account towards whose workload the CPU time counts.
    pub(crate) account: Option<BareJid>,
    pub(crate) event: Option<Arc<EventCall>>,
    /// The conversation of a bot's handler. Dropping such a call aborts it.
    pub(crate) chat: Option<Arc<Chat>>,
}

impl Invocation {
    /// The argument of a handler for a stanza of `from`.
    pub(crate) fn of_stanza(config: &Config, stanza: &Stanza, from: &Jid) -> Self {
        Invocation {
            input: stanzas::describe(config, stanza, from).to_string(),
            tree: stanzas::tree_of(stanza.element()).to_string(),
            account: stanzas::is_local_user(config, from).then(|| from.to_bare()),
            ..Invocation::default()
        }
    }
}

/// The time that a handler may take, and its CPU time over all its waits.
fn time_limits(handler: &Handler) -> (Duration, Duration) {
    match handler {
        Handler::Stanza(_) | Handler::Veto(_) => (Duration::from_secs(5), CPU_LIMIT),
        Handler::Request { .. } | Handler::Route { .. } => (Duration::from_secs(10), 5 * CPU_LIMIT),
        Handler::Push(_) => (Duration::from_secs(30), 5 * CPU_LIMIT),
        Handler::Event(_) => (Duration::from_secs(30), Duration::MAX),
        Handler::Bot { .. } => (MESSAGE_TIME_LIMIT, Duration::MAX),
        Handler::Command { .. } => (Duration::from_secs(30), 5 * CPU_LIMIT),
        Handler::Timer { .. } => (Duration::from_secs(600), Duration::MAX),
    }
}

impl Plugin {
    /// Starts the thread of the plug-in, if it is to run.
    pub(crate) fn start(
        node: &NodeContext,
        head: PluginHead,
        (version, PluginSecrets(secrets)): (PluginVersion, PluginSecrets),
        diagnostics: Arc<Diagnostics>,
    ) -> Self {
        let PluginVersion { source, description, mut settings, mut secret_names, domains, .. } = version;
        diagnostics.begin_version(secrets.values());
        secret_names.retain(|name| !secrets.contains_key(name));
        let (description, inactive) = match serde_json::from_str::<Description>(&description) {
            Ok(description) if !secret_names.is_empty() => {
                (description, Some(Inactive::MissingSecrets(secret_names)))
            }
            Ok(description) => (description, None),
            Err(error) => (Description::default(), Some(Inactive::Unreadable(error.to_string()))),
        };

        let addresses = description.manifest.addresses(&settings);
        settings.extend(secrets);
        let origins = description.manifest.origins(&settings);

        let runtime = match (!head.is_enabled).then_some(Inactive::Disabled).or(inactive) {
            Some(inactive) => Err(inactive),
            None => {
                let name = head.name.clone();
                let catalog = (node.state::<Api>().catalog)();
                let expected = Some(description.clone());
                let fixture = crate::fixture::Fixture::of(node).cloned();
                let program =
                    Program { name, source, settings, domains: domains.clone(), catalog, expected, fixture };
                Ok(Runtime::start(
                    program,
                    Arc::clone(&diagnostics),
                    node.runtime.clone(),
                    WorkPriority::of(&node.config()),
                ))
            }
        };

        Plugin {
            head,
            description,
            domains,
            addresses,
            origins,
            limits: Limits::default(),
            diagnostics,
            runtime,
            shares: Shares::new(MAX_CALLS),
            conversations: Shares::new(MAX_CONVERSATIONS),
            client: LazyHttpClient::default(),
            calls: AtomicU64::new(0),
            failures: AtomicU64::new(0),
        }
    }

    /// Whether it has been started. If it has failed to load, its calls fail.
    pub(crate) fn is_active(&self) -> bool {
        self.runtime.is_ok()
    }

    /// Whether it should run, but cannot.
    pub(crate) fn is_broken(&self) -> bool {
        match &self.runtime {
            Ok(runtime) => runtime.problem().is_some(),
            Err(inactive) => !matches!(inactive, Inactive::Disabled),
        }
    }

    /// Waits until its thread has tried to load it.
    pub(crate) async fn wait_until_loaded(&self) {
        if let Ok(runtime) = &self.runtime
            && let Err(failure) = runtime.loaded(LOAD_TIMEOUT).await
        {
            self.diagnostics.record_failure("loading", &failure);
        }
    }

    /// The client for `fetch`. It is created for the first request, since it reads the system's CAs.
    pub(crate) async fn http_client(&self) -> Result<&HttpClient, RequestError> {
        self.client.get().await.map_err(|error| RequestError::new("network", error))
    }

    /// Its handlers with their positions.
    pub(crate) fn handlers(&self) -> impl Iterator<Item = (usize, &Handler)> {
        self.description.handlers.iter().enumerate()
    }

    /// Whether `address` belongs to one of its domains, or to a service of one.
    pub(crate) fn covers(&self, config: &Config, address: &Jid) -> bool {
        self.domains.is_empty()
            || config
                .domain_of(address.domain().as_str())
                .is_some_and(|domain| self.domains.iter().any(|own| own == domain))
    }

    /// Calls the handler at `position`. `interpret` checks its result, and names it for the metrics. Failures are recorded.
    pub(crate) async fn call<R: DeserializeOwned, T>(
        self: &Arc<Self>,
        node: &Arc<NodeContext>,
        position: usize,
        invocation: Invocation,
        interpret: impl FnOnce(R) -> Result<(T, &'static str), String>,
    ) -> Result<T, Failure> {
        let (Some(handler), Ok(runtime)) = (self.description.handlers.get(position), &self.runtime) else {
            return Err(Failure::Load("it is not running".to_owned()));
        };

        let began = Instant::now();
        let Invocation { input, tree, holder, account, event, chat } = invocation;
        let Finished { result, cpu } = match self.take_share(runtime, holder).await {
            Ok(share) => {
                // The time limit begins now, so a flood only slows its sender.
                let (time_limit, cpu_limit) = time_limits(handler);
                let is_long = chat.is_some();
                let deadline = Instant::now() + time_limit;
                let host = Arc::new(CallHost::new(node, self, share, event, chat));
                let call = Call { handler: position, input, tree, host, deadline, cpu_limit };
                if is_long { runtime.call_long(call).await } else { runtime.call(call).await }
            }
            Err(failure) => failure.into(),
        };

        let now = Instant::now();
        if let Some(account) = account {
            node.state::<AccountRates>().register(account, now).charge_work(cpu, node.state(), now);
        }

        let result = result.and_then(|json| {
            serde_json::from_str(&json)
                .map_err(|error| error.to_string())
                .and_then(interpret)
                .map_err(Failure::Invalid)
        });

        let name = &self.head.name;
        let metrics = &node.metrics.plugins;
        metrics.count(name, handler.metric_label(), result.as_ref().map_or("failed", |(_, label)| label));
        metrics.record(name, now - began, cpu);
        self.calls.fetch_add(1, Ordering::Relaxed);
        result.map(|(value, _)| value).inspect_err(|failure| {
            self.failures.fetch_add(1, Ordering::Relaxed);
            self.diagnostics.record_failure(&handler.to_string(), failure);
        })
    }

    async fn take_share(&self, runtime: &Runtime, holder: Option<Holder>) -> Result<Option<Share>, Failure> {
        let Some(holder) = holder else { return Ok(None) };
        let mut taking = pin!(self.shares.take(holder));
        while !runtime.is_stuck() {
            if let Ok(share) = timeout(STUCK_CHECK_INTERVAL, &mut taking).await {
                return Ok(Some(share));
            }
        }
        Err(Failure::Stuck)
    }

    /// Its health condition on the node with this name.
    pub(crate) fn condition(&self, node: &str) -> Option<Condition> {
        let name = &self.head.name;
        let condition = |severity, what: String, fix: String| {
            Condition::new(Topic::Plugin, severity, format!("The plug-in {name} {what}"), fix).about(name)
        };
        let repair = format!(
            "`althing plugin logs {name}` shows details. Install a fix, or run `althing plugin rollback {name}` or `althing plugin disable {name}`."
        );
        let (severity, effect) = match self.description.refuses_in_outage() {
            true => (Severity::Critical, ", so everything that it hooks is refused"),
            false => (Severity::Warning, ""),
        };

        let failure = match &self.runtime {
            Ok(runtime) => runtime.problem(),
            Err(Inactive::Disabled) => return None,
            Err(Inactive::MissingSecrets(names)) => {
                let what = format!(
                    "is not running{effect}. Backups omit its secret settings: {}.",
                    names.join(", ")
                );
                return Some(condition(severity, what, missing_secrets_fix(name, names)));
            }
            Err(Inactive::Unreadable(error)) => {
                Some(Failure::Load(format!("its description is unreadable: {error}")))
            }
        };
        if let Some(failure) = failure {
            let what = format!("is not working{effect}: {}.", self.diagnostics.clean(&failure.to_string()));
            return Some(condition(severity, what, repair).on(node));
        }

        let (what, fix) = match self.diagnostics.problem()? {
            Problem::Stalled { event, error } => (
                format!(
                    "keeps failing on an event of the type {event}, so later events are queued: {error}."
                ),
                format!("Install a fix, or skip the event with `althing plugin skip {name}`."),
            ),
            Problem::Backlog { bot, reason } => (
                format!("has unanswered messages for its bot {bot}: {reason}."),
                format!("`althing plugin logs {name}` shows details. Check the store, and the services that the bot waits for."),
            ),
            Problem::Unable { bot, error } => (
                format!("cannot answer the messages for its bot {bot}: {error}."),
                format!("Check the service that the bot uses, and correct its settings with `althing plugin set {name}`. The next answer clears this warning."),
            ),
            Problem::Looping => (
                "is being throttled, because its event handlers react to what plug-ins have done.".to_owned(),
                "If this is a loop, make the handler ignore events whose apikey begins with \"plugin:\"."
                    .to_owned(),
            ),
            Problem::Gap => (
                "has missed events, which expired before it handled them.".to_owned(),
                "Check whether the missed events matter. This warning clears automatically.".to_owned(),
            ),
            Problem::Behind { since } => (
                format!("is falling behind: it is still handling the events of {}.", since.to_xep0082()),
                "Events are handled one at a time. Make the handler faster, or use `plugin.bot` for conversations."
                    .to_owned(),
            ),
            Problem::Unread { account, count } => (
                format!("sends as {account}, which has {count} unread messages and refuses new ones when its inbox is full."),
                "Use `plugin.bot`, or call `markConversationRead` for each message that it has handled.".to_owned(),
            ),
            Problem::Failing { count, error } => {
                (format!("has recently had {count} failed calls. The last: {error}."), repair)
            }
        };
        Some(condition(Severity::Warning, what, fix).on(node))
    }
}
