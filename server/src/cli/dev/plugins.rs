//! `althing dev --plugin`: installs plug-ins, and reinstalls them when their files change.

use std::time::Duration;

use anyhow::{Context, ensure};
use serde_json::to_value;

use althing_admin::control::AdminClient;
use althing_admin::operations::plugins::PutPlugin;
use althing_base::config::Hidden;

use super::layout::NodeFiles;
use super::output::print_line;
use crate::cli::plugin::{Origin, parse_pairs, summarize};

/// Interval between two reads of the files.
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// The plug-ins of the command line.
pub(super) struct Plugins(Vec<Watched>);

struct Watched {
    origin: Origin,
    settings: PutPlugin,
    /// The last input that was tried, or why its file could not be read.
    seen: Option<Result<PutPlugin, String>>,
}

impl Plugins {
    /// A setting `NAME:KEY=VALUE` is for one plug-in, and `KEY=VALUE` is for all.
    pub(super) fn new(arguments: &[String], settings: &[Hidden]) -> anyhow::Result<Self> {
        let origins = Vec::from_iter(arguments.iter().map(|argument| Origin::parse(argument)));
        let settings = parse_pairs("--set", settings)?;
        for (name, _) in settings.keys().filter_map(|key| key.split_once(':')) {
            ensure!(origins.iter().any(|origin| origin.name == name), "--set: no --plugin is named {name}");
        }
        let watch = |origin: Origin| {
            let prefix = format!("{}:", origin.name);
            let shared = settings
                .iter()
                .filter(|(key, _)| !key.contains(':'))
                .map(|(key, value)| (key.as_str(), value));
            let own =
                settings.iter().filter_map(|(key, value)| Some((key.strip_prefix(prefix.as_str())?, value)));
            let all = shared.chain(own).map(|(key, value)| (key.to_owned(), Some(value.clone())));
            Watched {
                origin,
                settings: PutPlugin { settings: all.collect(), ..PutPlugin::default() },
                seen: None,
            }
        };
        Ok(Plugins(origins.into_iter().map(watch).collect()))
    }

    /// Installs the plug-ins that are new or have changed. A mistake is only printed, since the author is about to fix it.
    pub(super) async fn install(&mut self, nodes: &[NodeFiles]) {
        for plugin in &mut self.0 {
            let input = plugin.origin.complete(plugin.settings.clone()).map_err(|error| format!("{error:#}"));
            if plugin.seen.as_ref() == Some(&input) {
                continue;
            }
            let name = &plugin.origin.name;
            let is_reload = plugin.seen.replace(input.clone()).is_some();
            let installed = match input {
                Ok(input) => put(nodes, input).await.map_err(|error| format!("{error:#}")),
                Err(error) => Err(error),
            };
            match installed {
                Ok((_, true)) if is_reload => print_line(format_args!("{name}: reloaded")),
                Ok((summary, _)) => print_line(summary),
                Err(error) => print_line(format_args!("{name}: not installed: {error}")),
            }
        }
    }

    /// Keeps installing changes.
    pub(super) async fn follow(&mut self, nodes: &[NodeFiles]) -> ! {
        while !self.0.is_empty() {
            tokio::time::sleep(POLL_INTERVAL).await;
            self.install(nodes).await;
        }
        std::future::pending().await
    }
}

/// Installs through the first node that runs. Returns the summary, and whether the plug-in is enabled.
async fn put(nodes: &[NodeFiles], input: PutPlugin) -> anyhow::Result<(String, bool)> {
    let mut client = None;
    for node in nodes {
        if client.is_none() {
            client = AdminClient::connect(&node.config.node.data_dir).await?;
        }
    }
    let status = client.context("no node has an admin socket")?.run::<PutPlugin>(to_value(input)?).await?;
    Ok((summarize(&status)?, status.enabled))
}
