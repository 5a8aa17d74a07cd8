//! Lists the plug-ins with their state on each node, and reads their source.

use std::collections::BTreeMap;

use althing_plugins::{NodeReport, Outage, read_cursor, reports_of_all_nodes};
use althing_services::events;
use althing_storage::{GetEventSwitch, PluginHead, PluginVersion};

use super::{Content, all, find};
use crate::operations::prelude::*;

/// List the plug-ins
///
/// Results are sorted by name, which is also the order of their hooks.
#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ListPlugins {
    /// The value of `next` in the previous page.
    pub after: Option<String>,
    /// The maximum number of items.
    #[serde(default)]
    pub limit: Limit,
}

/// A plug-in, without its source and its secrets.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
pub struct PluginStatus {
    /// Its name.
    pub name: String,
    /// The description in its manifest.
    pub description: Option<String>,
    /// Whether it runs. False if it is disabled, or lacks its secrets after a restore.
    pub enabled: bool,
    /// Whether everything that it hooks is refused, because it lacks its secrets and has not been disabled.
    #[serde(default)]
    pub refusing: bool,
    /// The number of its version. Each change of the source, settings or domains adds one.
    pub version: u64,
    /// The version that a rollback restores.
    pub previous_version: Option<u64>,
    /// When this version was installed.
    pub installed: Time,
    /// The domains that it is limited to. Empty if it applies to all.
    pub domains: Vec<String>,
    /// The scopes of its API calls.
    pub scopes: Vec<String>,
    /// The origins in its manifest.
    pub http: Vec<String>,
    /// The policy for a hook that fails: `pass` or `refuse`.
    pub outage: String,
    /// Its handlers, such as `before message`.
    pub handlers: Vec<String>,
    /// The settings that the operator has set, except secret ones.
    pub settings: BTreeMap<String, String>,
    /// The names of its secret settings.
    pub secrets: Vec<String>,
    /// The number of pending events of its types; an upper bound if there are too many to count.
    pub lag: u64,
    /// The event types that it handles but that are disabled, and so never occur.
    pub events_off: Vec<String>,
    /// Its state on each live node.
    pub nodes: Vec<PluginNode>,
}

/// The state of a plug-in on one node.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
pub struct PluginNode {
    /// The name of the node.
    pub node: String,
    /// Whether the node has confirmed the last change.
    pub current: bool,
    /// Whether the plug-in is enabled but cannot run there at all.
    pub broken: bool,
    /// The current problem. Null if there is none.
    pub problem: Option<String>,
    /// The number of handler calls since the last change or restart.
    pub calls: u64,
    /// How many of them have failed.
    pub failures: u64,
}

type Reports = [(String, Result<Vec<NodeReport>, String>)];

impl Operation for ListPlugins {
    type Output = Page<PluginStatus>;

    const SPEC: Spec = Spec::get("list_plugins", "/v1/plugins", Scope::All);

    async fn run(self, call: &Call<'_>) -> Result<Page<PluginStatus>, Error> {
        let mut heads = all(call).await?;
        heads.retain(|head| self.after.as_ref().is_none_or(|after| head.name > *after));
        let next = self.limit.truncate(&mut heads).map(|head| head.name.clone());
        let reports = if heads.is_empty() { Vec::new() } else { reports_of_all_nodes(call.node, None).await };
        let mut items = Vec::new();
        for head in heads {
            items.push(describe(call, head, &reports).await?);
        }
        Ok(Page { items, next })
    }
}

pub(super) async fn status(call: &Call<'_>, head: PluginHead) -> Result<PluginStatus, Error> {
    let reports = reports_of_all_nodes(call.node, None).await;
    describe(call, head, &reports).await
}

async fn describe(call: &Call<'_>, head: PluginHead, reports: &Reports) -> Result<PluginStatus, Error> {
    let content = Content::read(call, &head, head.version).await?;
    let enabled = head.is_enabled && content.missing_secrets().is_empty();
    let Content {
        version: PluginVersion { settings, secret_names, domains, installed, .. },
        description,
        ..
    } = content;

    let kinds = description.event_kinds();
    let cursor = read_cursor(call.node, head.id).await?;
    let lag = match cursor {
        Some(cursor) if !kinds.is_empty() => events::backlog(call.node, kinds, cursor).await?.events,
        _ => 0,
    };
    let switch = call.node.storage.ask(GetEventSwitch).await?;

    Ok(PluginStatus {
        description: description.summary().map(str::to_owned),
        enabled,
        refusing: head.is_enabled && !enabled && description.refuses_in_outage(),
        version: head.version,
        previous_version: head.previous,
        installed: Time(installed),
        domains,
        scopes: description.scopes().to_vec(),
        http: description.origins().to_vec(),
        outage: if description.outage() == Outage::Pass { "pass" } else { "refuse" }.to_owned(),
        handlers: description.labels(),
        settings,
        secrets: secret_names,
        lag,
        events_off: kinds.without(switch).iter().map(|kind| kind.name().to_owned()).collect(),
        nodes: reports.iter().map(|(node, reports)| node_state(&head, node, reports)).collect(),
        name: head.name,
    })
}

fn node_state(head: &PluginHead, node: &str, reports: &Result<Vec<NodeReport>, String>) -> PluginNode {
    let report =
        reports.iter().flatten().find(|report| report.name == head.name && report.revision == head.revision);
    let problem = match (report, reports) {
        (Some(report), _) => report.problem.clone(),
        (None, Ok(_)) => Some("The node has not loaded the last change yet.".to_owned()),
        (None, Err(error)) => Some(format!("The node is not responding: {error}.")),
    };
    let (calls, failures) = report.map_or((0, 0), |report| (report.calls, report.failures));
    PluginNode {
        node: node.to_owned(),
        current: report.is_some(),
        broken: report.is_some_and(|report| report.is_broken),
        problem,
        calls,
        failures,
    }
}

/// Get the source of a plug-in
#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct GetPluginSource {
    /// The name of the plug-in.
    pub name: String,
}

/// The current version of a plug-in.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
pub struct PluginSource {
    /// The JavaScript module.
    pub source: String,
}

impl Operation for GetPluginSource {
    type Output = PluginSource;

    const SPEC: Spec = Spec::get("get_plugin_source", "/v1/plugins/{name}/source", Scope::All)
        .example(r#"{"name": "welcome"}"#);

    async fn run(self, call: &Call<'_>) -> Result<PluginSource, Error> {
        let head = find(call, &self.name).await?;
        Ok(PluginSource { source: Content::read(call, &head, head.version).await?.version.source })
    }
}
