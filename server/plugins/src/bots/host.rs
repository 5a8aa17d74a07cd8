//! Runs each bot on one node: the live node with the lowest ID that is not stopping.
//!
//! Nodes learn of a membership change at different times, so two may briefly run a bot. Its session outlasts an update of the plug-in,
//! and its conversations outlast the loss of its session.

use std::cell::RefCell;
use std::collections::{BTreeMap, HashSet};
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, sleep, timeout};
use tracing::debug;

use althing_engine::core::context::NodeContext;
use althing_engine::routing::bots;
use althing_proto::jid::BareJid;
use althing_services::conditions::{self, Condition, Severity, Topic};

use super::account::{BotAccountState, account_state};
use super::{Bot, conversations, declarations, session};
use crate::registry::{self, Plugins};

/// How often a node checks whether it is the host.
const HOST_CHECK_INTERVAL: Duration = Duration::from_millis(250);
/// How often the host reads the state of the account.
const ACCOUNT_CHECK_INTERVAL: Duration = Duration::from_secs(2);
/// An installation creates the account within this time. Until then, it is checked more often, and its absence is no problem.
const INSTALLATION_TIME: Duration = Duration::from_secs(3);
const INSTALLATION_CHECK_INTERVAL: Duration = Duration::from_millis(50);
/// Delay before a session that has ended is replaced.
const SESSION_RETRY_DELAY: Duration = Duration::from_secs(1);
/// How long conversations may take to stop.
const STOP_TIMEOUT: Duration = Duration::from_secs(2);

/// The health conditions of the bots on this node.
type Problems = RefCell<BTreeMap<BareJid, Condition>>;

/// Runs the bots of all plug-ins whenever this node is their host. Never returns.
pub async fn run_bots(node: Arc<NodeContext>) {
    let running = RefCell::new(HashSet::new());
    let problems = Problems::default();
    let mut changes = node.state::<Plugins>().installed.subscribe();
    let mut hosts = FuturesUnordered::new();
    loop {
        let plugins = Arc::clone(&changes.borrow_and_update());
        let declared = plugins.active().flat_map(|plugin| declarations(&plugin.description));
        for user in
            declared.map(|bot| bot.user.clone()).filter(|user| running.borrow_mut().insert(user.clone()))
        {
            let host = Host { node: &node, user, invited: Arc::default(), problems: &problems };
            let running = &running;
            hosts.push(Box::pin(async move {
                host.run().await;
                running.borrow_mut().remove(&host.user);
            }));
        }
        drop(plugins);
        tokio::select! {
            Some(()) = hosts.next() => {}
            _ = changes.changed() => {}
        }
    }
}

/// This node's part in the bot at one address.
struct Host<'a> {
    node: &'a Arc<NodeContext>,
    user: BareJid,
    invited: Arc<Notify>,
    problems: &'a Problems,
}

impl Host<'_> {
    /// The bot in the current version of its plug-in, if that is running.
    fn bot(&self) -> Option<Bot> {
        let wake = bots::all(self.node).wake_signal(&self.user)?;
        registry::installed(self.node).active().find_map(|plugin| {
            let declared = declarations(&plugin.description).find(|bot| *bot.user == self.user)?;
            Some(Bot {
                user: self.user.clone(),
                name: declared.name.map(str::to_owned),
                plugin: Arc::clone(plugin),
                position: declared.position,
                wake: Arc::clone(&wake),
                invited: Arc::clone(&self.invited),
            })
        })
    }

    fn is_responsible(&self) -> bool {
        let node = self.node;
        let stopping = self.node.routes.stopping_nodes();
        node.nodes_up().into_iter().filter(|up| !stopping.contains(up)).min() == Some(node.node_id)
            && !*node.stopping.borrow()
            && node.serves(self.user.domain().as_str())
    }

    /// Returns when no running plug-in has this bot.
    async fn run(&self) {
        let mut since = Instant::now();
        while let Some(id) = self.bot().map(|bot| bot.plugin.head.id) {
            let is_new = since.elapsed() < INSTALLATION_TIME;
            if !self.node.lease.holds() || !self.is_responsible() {
                self.report(None);
                sleep(HOST_CHECK_INTERVAL).await;
            } else if self.check(!is_new).await == Some(true) {
                self.serve(id).await;
                since = Instant::now();
            } else {
                sleep(if is_new { INSTALLATION_CHECK_INTERVAL } else { ACCOUNT_CHECK_INTERVAL }).await;
            }
        }
        self.report(None);
    }

    /// Runs the bot of the plug-in with this id, until this node must not.
    async fn serve(&self, id: u64) {
        let node = self.node;
        let losses = self.node.lease.losses();
        let has_ended = watch::Sender::new(false);
        let session_ended = Notify::new();
        // Whichever part first finds the plug-in gone ends all of them, even if it is enabled again a moment later.
        let current = || {
            let bot = self.bot().filter(|bot| bot.plugin.head.id == id && !*has_ended.borrow());
            has_ended.send_if_modified(|has_ended| bot.is_none() && !std::mem::replace(has_ended, true));
            bot
        };

        let moved = async {
            // A short suspension of the lease aborts nothing.
            while self.is_responsible() && node.lease.losses() == losses && current().is_some() {
                sleep(HOST_CHECK_INTERVAL).await;
            }
        };
        let revoked = async {
            while self.check(false).await != Some(false) {
                // The end of the session is the first sign that the account is disabled or deleted.
                drop(timeout(ACCOUNT_CHECK_INTERVAL, session_ended.notified()).await);
            }
        };
        let watching = async {
            tokio::select! {
                () = moved => {}
                () = revoked => {}
            }
            has_ended.send_replace(true);
        };

        let presence = async {
            while let Some(profile) = current().map(session::Profile::of) {
                let is_renamed = || self.bot().is_none_or(|now| now.name != profile.name);
                if session::run(node, &profile, self.until(is_renamed, &has_ended)).await.is_err() {
                    session_ended.notify_one();
                    sleep(SESSION_RETRY_DELAY).await;
                }
            }
        };

        let talking = async {
            while let Some(bot) = current() {
                let is_replaced = || self.bot().is_none_or(|now| !Arc::ptr_eq(&now.plugin, &bot.plugin));
                let stop = watch::Sender::new(false);
                let mut running = pin!(conversations::run(node, &bot, stop.subscribe()));
                tokio::select! {
                    () = &mut running => sleep(HOST_CHECK_INTERVAL).await,
                    () = self.until(is_replaced, &has_ended) => {
                        stop.send_replace(true);
                        // Work that is still running then is dropped.
                        drop(timeout(STOP_TIMEOUT, running).await);
                    }
                }
            }
        };

        tokio::join!(watching, Box::pin(presence), Box::pin(talking));
    }

    /// Waits until a change of the plug-ins meets a condition, or the hosting has ended.
    async fn until(&self, is_met: impl Fn() -> bool, has_ended: &watch::Sender<bool>) {
        let mut changes = self.node.state::<Plugins>().installed.subscribe();
        let mut ended = has_ended.subscribe();
        while !is_met() && !*ended.borrow_and_update() {
            tokio::select! {
                _ = changes.changed() => {}
                _ = ended.changed() => {}
            }
        }
    }

    /// Whether the bot may use its account; `None` if that is unknown. If `is_reported`, problems become a health condition.
    async fn check(&self, is_reported: bool) -> Option<bool> {
        let node = self.node;
        let user = &self.user;
        let head = self.bot()?.plugin.head.clone();
        let state = match account_state(node, head.id, user).await {
            Ok(state) => state,
            Err(error) => {
                debug!(jid = %user, %error, "cannot check a bot's account");
                return None;
            }
        };

        let name = &head.name;
        let condition = |severity, what: &str, fix: String| {
            let summary = format!("The bot {user} of the plug-in {name} {what}.");
            Some(Condition::new(Topic::Plugin, severity, summary, fix).about(user.as_str()))
        };
        let problem = match state {
            BotAccountState::Missing => condition(
                Severity::Warning,
                "is offline, because it has no account",
                format!(
                    "Run `althing plugin enable {name}` to create one, or restore the account from a backup."
                ),
            ),
            BotAccountState::Foreign(_) => condition(
                Severity::Warning,
                "is offline, because another account has its address",
                format!("Run `althing plugin set {name} --adopt {user}`, or give the bot another address."),
            ),
            BotAccountState::Disabled => condition(
                Severity::Notice,
                "is offline, because its account is disabled",
                format!("Run `althing user enable {user}`, or `althing plugin disable {name}`."),
            ),
            BotAccountState::Active => None,
        };

        self.report(if is_reported { problem } else { None });
        Some(state == BotAccountState::Active)
    }

    fn report(&self, problem: Option<Condition>) {
        let mut problems = self.problems.borrow_mut();
        problems.remove(&self.user);
        problems.extend(problem.map(|problem| (self.user.clone(), problem)));
        conditions::set_part(self.node, Topic::Plugin, "bots", problems.values().cloned().collect());
    }
}
