//! Reads the log of a plug-in from all nodes.

use althing_plugins::{LogLine, reports_of_all_nodes};

use super::find;
use crate::operations::prelude::*;

const MAX_LINES: usize = 200;

/// Get the log of a plug-in
///
/// Returns its last 200 lines of `console` output and failures from all live nodes, oldest first. Nodes keep them in memory; their
/// own logs have the same lines.
#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct GetPluginLog {
    /// The name of the plug-in.
    pub name: String,
}

/// The log of a plug-in.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
pub struct PluginLog {
    /// The lines.
    pub lines: Vec<PluginLogLine>,
    /// The nodes that have not responded.
    pub silent_nodes: Vec<String>,
}

/// A line in the log of a plug-in.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
pub struct PluginLogLine {
    /// When it was written.
    pub time: Time,
    /// The name of the node.
    pub node: String,
    /// Whether it is a failure, or from `console.warn` or `console.error`.
    pub warning: bool,
    /// The text. The values of secret settings are masked.
    pub text: String,
}

impl Operation for GetPluginLog {
    type Output = PluginLog;

    const SPEC: Spec =
        Spec::get("get_plugin_log", "/v1/plugins/{name}/log", Scope::All).example(r#"{"name": "welcome"}"#);

    async fn run(self, call: &Call<'_>) -> Result<PluginLog, Error> {
        let name = find(call, &self.name).await?.name;
        let mut lines = Vec::new();
        let mut silent_nodes = Vec::new();
        for (node, reports) in reports_of_all_nodes(call.node, Some(name)).await {
            let line = |LogLine { time, is_warning, text }| PluginLogLine {
                time,
                node: node.clone(),
                warning: is_warning,
                text,
            };
            match reports {
                Ok(reports) => lines.extend(reports.into_iter().flat_map(|report| report.log).map(line)),
                Err(_) => silent_nodes.push(node),
            }
        }
        lines.sort_by_key(|line| line.time.0);
        lines.drain(..lines.len().saturating_sub(MAX_LINES));
        Ok(PluginLog { lines, silent_nodes })
    }
}
