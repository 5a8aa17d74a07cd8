//! Runs the plug-ins that are in the store.
//!
//! A new version is loaded before it replaces the old one, which finishes its calls. So no stanza passes between the two.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use serde::{Deserialize, Serialize};
use tokio::sync::watch;
use tracing::{info, warn};

use althing_cluster::task::DescribePlugins;
use althing_engine::assembly::stream_config;
use althing_engine::core::cached_tables::CachedTable;
use althing_engine::core::context::NodeContext;
use althing_engine::routing::filters::plugins::{self as engine_hooks, Hooks};
use althing_modules::mode::{Modes, TeamDomains};
use althing_modules::push::{self, PluginServices};
use althing_modules::reserved::reserve_for_plugins;
use althing_services::conditions::{self, Topic};
use althing_services::domains;
use althing_storage::{GetPluginVersion, ListPlugins, StorageError};

use crate::diagnostics::{Diagnostics, LogLine};
use crate::duties::TimerRuns;
use crate::handler::Handler;
use crate::hooks::Unknown;
use crate::plugin::Plugin;
use crate::routes::BodyBudget;

/// How long a node has to describe its plug-ins.
const REPORT_TIMEOUT: Duration = Duration::from_secs(3);

/// The installed plug-ins. While they are unknown, stanzas and logins wait, so that nothing slips past a hook.
pub static TABLE: CachedTable = CachedTable {
    unready_reason: Some("the plug-ins have not been loaded yet"),
    on_unknown: |node| {
        engine_hooks::replace(node, Some(Arc::new(Unknown)));
        althing_engine::routing::bots::expect_replacement(node);
    },
    ..CachedTable::new("plugins", Duration::from_secs(5), |node| Box::pin(load(node)))
};

/// The plug-ins of a node.
#[derive(Default)]
pub(crate) struct Plugins {
    pub(crate) installed: watch::Sender<Arc<PluginSet>>,
    pub(crate) bodies: BodyBudget,
    pub(crate) timer_runs: TimerRuns,
    pub(crate) fixture: std::sync::OnceLock<Arc<crate::fixture::Fixture>>,
}

/// The plug-ins at one moment, sorted by name.
#[derive(Default)]
pub(crate) struct PluginSet(pub(crate) Vec<Arc<Plugin>>);

impl PluginSet {
    pub(crate) fn active(&self) -> impl Iterator<Item = &Arc<Plugin>> {
        self.0.iter().filter(|plugin| plugin.is_active())
    }

    /// Also those that cannot run, for example without their secrets. Their hooks and routes fail, instead of vanishing.
    pub(crate) fn enabled(&self) -> impl Iterator<Item = &Arc<Plugin>> {
        self.0.iter().filter(|plugin| plugin.head.is_enabled)
    }

    pub(crate) fn find_active(&self, id: u64) -> Option<Arc<Plugin>> {
        self.active().find(|plugin| plugin.head.id == id).cloned()
    }

    /// The namespaces of their IQ handlers.
    pub(crate) fn namespaces(&self) -> BTreeSet<&str> {
        let handlers = self.active().flat_map(|plugin| &plugin.description.handlers);
        handlers
            .filter_map(|handler| match handler {
                Handler::Request { interest, .. } => interest.namespace.as_deref(),
                _ => None,
            })
            .collect()
    }
}

/// Prepares the node of a stopped server, which lacks the plug-in module. It lists the stored plug-ins, but runs none.
pub fn add_offline_state(context: &mut NodeContext) {
    context.add_state(Plugins::default());
}

pub(crate) fn installed(node: &NodeContext) -> Arc<PluginSet> {
    Arc::clone(&node.state::<Plugins>().installed.borrow())
}

/// As [`installed`], once they have been read. `None` if that takes too long.
pub(crate) async fn known_soon(node: &NodeContext) -> Option<Arc<PluginSet>> {
    TABLE.is_known_soon(node).await.then(|| installed(node))
}

/// Reads the plug-ins, and returns when they are in force.
async fn load(node: &Arc<NodeContext>) -> Result<(), StorageError> {
    // The health of a plug-in also changes while it runs.
    publish_conditions(node);
    let heads = node.storage.ask(ListPlugins).await?;
    let before = installed(node);
    if TABLE.is_known(node) && heads.iter().eq(before.0.iter().map(|plugin| &plugin.head)) {
        return Ok(());
    }

    let mut plugins = Vec::new();
    let mut started = Vec::new();
    for head in heads {
        let earlier = before.0.iter().find(|plugin| plugin.head.id == head.id);
        if let Some(same) = earlier.filter(|earlier| earlier.head == head) {
            plugins.push(Arc::clone(same));
            continue;
        }
        // A version is only missing if the plug-in has just changed again.
        let version = node.storage.ask(GetPluginVersion { id: head.id, number: head.version }).await?;
        let diagnostics =
            earlier.map_or_else(|| Arc::new(Diagnostics::new(&head.name)), |it| Arc::clone(&it.diagnostics));
        let plugin = Arc::new(Plugin::start(node, head, *version.ok_or(StorageError::Busy)?, diagnostics));
        plugins.push(Arc::clone(&plugin));
        started.push(plugin);
    }

    join_all(started.iter().map(|plugin| plugin.wait_until_loaded())).await;
    put_in_force(node, PluginSet(plugins));
    for plugin in started.iter().filter(|plugin| plugin.is_active()) {
        info!(plugin = plugin.head.name, "plug-in started");
    }
    Ok(())
}

/// The name of the plug-in that puts its domains into team mode.
pub const TEAM_MODE: &str = "team-mode";

/// The domains for which [`TEAM_MODE`] is enabled.
fn team_domains(plugins: &PluginSet) -> TeamDomains {
    // An operator's own plug-in may have had this name before the bundled one existed.
    let hooks_omemo = |handler: &Handler| matches!(handler, Handler::Stanza(interest) if interest.namespace.as_deref() == Some("urn:xmpp:omemo:2"));
    let found = plugins
        .enabled()
        .find(|plugin| plugin.head.name == TEAM_MODE && plugin.description.handlers.iter().any(hooks_omemo));
    match found {
        None => TeamDomains::None,
        Some(plugin) if plugin.domains.is_empty() => TeamDomains::All,
        Some(plugin) => TeamDomains::Only(plugin.domains.clone()),
    }
}

fn put_in_force(node: &Arc<NodeContext>, plugins: PluginSet) {
    let state = node.state::<Plugins>();
    let plugins = Arc::new(plugins);
    // Also for disabled plug-ins, which can be enabled again.
    reserve_for_plugins(node, plugins.0.iter().flat_map(|plugin| plugin.addresses.clone()).collect());
    Modes::of(node).replace(team_domains(&plugins));
    crate::bots::put_in_force(node, &plugins);
    let before = state.installed.send_replace(Arc::clone(&plugins));
    let has_hooks = plugins.enabled().any(|plugin| plugin.handlers().any(|(_, handler)| handler.is_hook()));
    engine_hooks::replace(node, has_hooks.then(|| Arc::clone(&plugins) as Arc<dyn Hooks>));
    push::provide_services(node, Arc::clone(&plugins) as Arc<dyn PluginServices>);
    if before.namespaces() != plugins.namespaces() {
        let _unchanging = domains::lock(node);
        let modules = Vec::from_iter(node.modules.modules());
        match stream_config(&node.config(), &modules, node.tls().is_some(), node.decoy_secret) {
            Ok(stream) => node.offer(stream),
            Err(error) => {
                warn!(%error, "service discovery cannot be updated with the namespaces of plug-ins")
            }
        }
    }
    publish_conditions(node);
}

fn publish_conditions(node: &NodeContext) {
    let plugins = installed(node);
    let config = node.config();
    conditions::set(
        node,
        Topic::Plugin,
        plugins.0.iter().filter_map(|plugin| plugin.condition(&config.node.name)).collect(),
    );
}

/// Makes all nodes read the plug-ins, and waits for that.
pub async fn reload_everywhere(node: &NodeContext) {
    TABLE.reload_everywhere(node).await;
}

/// The state of a plug-in on one node. Nodes exchange it as JSON, so new fields need defaults.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct NodeReport {
    /// The name of the plug-in.
    pub name: String,
    /// The revision that the node has loaded.
    pub revision: u64,
    /// Whether it should run, but cannot.
    pub is_broken: bool,
    /// The summary of its health condition.
    pub problem: Option<String>,
    /// The calls of this revision.
    pub calls: u64,
    /// Those that have failed.
    pub failures: u64,
    /// Its last lines, if they were requested.
    pub log: Vec<LogLine>,
}

/// The reply to [`DescribePlugins`].
///
/// # Errors
/// It cannot be encoded.
pub fn encode_reports(node: &NodeContext, log_of: Option<&str>) -> serde_json::Result<Bytes> {
    let report = |plugin: &Arc<Plugin>| NodeReport {
        name: plugin.head.name.clone(),
        revision: plugin.head.revision,
        is_broken: plugin.is_broken(),
        problem: plugin.condition(&node.config().node.name).map(|condition| condition.summary),
        calls: plugin.calls.load(Ordering::Relaxed),
        failures: plugin.failures.load(Ordering::Relaxed),
        log: if log_of == Some(plugin.head.name.as_str()) { plugin.diagnostics.lines() } else { Vec::new() },
    };
    serde_json::to_vec(&Vec::from_iter(installed(node).0.iter().map(report))).map(Bytes::from)
}

/// The name of each node that is up, with its reports or the reason why they are missing. Sorted by name.
pub async fn reports_of_all_nodes(
    node: &NodeContext,
    log_of: Option<String>,
) -> Vec<(String, Result<Vec<NodeReport>, String>)> {
    let replies = node.links.request_each(node.nodes_up(), &DescribePlugins { log_of }, REPORT_TIMEOUT).await;
    let mut nodes = Vec::from_iter(replies.into_iter().map(|(member, reply)| {
        let name =
            if member == node.node_id { node.config().node.name.clone() } else { node.links.name(member) };
        let reports = match reply {
            Ok(json) => serde_json::from_slice(&json).map_err(|error| error.to_string()),
            Err(error) => Err(error.to_string()),
        };
        (name, reports)
    }));
    nodes.sort_by(|a, b| a.0.cmp(&b.0));
    nodes
}
