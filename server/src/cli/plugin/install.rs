//! `althing plugin add --wait`: retries an installation for as long as the cluster, and not the plug-in, may be why it fails.

use std::time::{Duration, Instant};

use anyhow::ensure;

use althing_admin::control::protocol::{Answer, Request};
use althing_admin::operations::plugins::{PluginStatus, PutPlugin};
use althing_admin::operations::server::ListReleases;
use althing_base::config::Config;

use super::summarize;
use crate::cli::NodeOptions;
use crate::cli::backup::note;
use crate::cli::connection::Connection;
use crate::cli::permanent::permanent;

const RETRY_DELAY: Duration = Duration::from_secs(1);
/// New features become available a moment after the last node has been upgraded.
const SETTLING_TIME: Duration = Duration::from_secs(10);

/// Installs the plug-in. Retries for up to `wait`, unless a ready cluster fails twice in the same way.
pub(super) fn install(
    options: &NodeOptions,
    input: &PutPlugin,
    wait: Duration,
) -> anyhow::Result<PluginStatus> {
    if wait.is_zero() {
        return options.open()?.run(input);
    }

    // In a rollout, a job has the new configuration before the nodes do.
    let domains = match options.remote()? {
        Some(_) => Config::load_for_command(&options.config.path)?.xmpp.domains,
        None => Vec::new(),
    };

    let began = Instant::now();
    let mut shown = String::new();
    // A response has no error type, so only its repetition tells a rejection from a passing failure.
    let mut last_rejection = None;
    let mut settled_at = began;
    loop {
        let (error, obstacle) = match options.open() {
            Err(error) => (error, Some("no connection".to_owned())),
            Ok(mut node) => {
                // First, because the upgrade may finish during the attempt.
                let mut obstacle = check_ready(&mut node, &domains).err().map(|error| format!("{error:#}"));
                let attempt = node.run(input).and_then(|status| {
                    if status.nodes.iter().any(|node| !node.current) {
                        obstacle.get_or_insert_with(|| "a node is behind".to_owned());
                    }
                    summarize(&status).map(|_| status)
                });
                match attempt {
                    Ok(status) => return Ok(status),
                    Err(error) => (error, obstacle),
                }
            }
        };

        if obstacle.is_some() {
            settled_at = Instant::now() + SETTLING_TIME;
        }
        let rejection = (Instant::now() >= settled_at).then(|| format!("{error:#}"));
        if rejection.is_some() && rejection == last_rejection {
            return Err(permanent(error));
        }
        if began.elapsed() >= wait {
            return Err(error);
        }
        last_rejection = rejection;

        let line = obstacle.map(|obstacle| format!("retrying ({obstacle}): {error:#}"));
        if let Some(line) = line.filter(|line| *line != shown) {
            note(&line);
            shown = line;
        }
        std::thread::sleep(RETRY_DELAY);
    }
}

/// Fails while the cluster is starting, or a rollout has not yet brought it this command's release and `domains`.
fn check_ready(node: &mut Connection, domains: &[String]) -> anyhow::Result<()> {
    expect_answer!(Answer::ClusterStatus(status) = node.ask(Request::ClusterStatus)?);
    let name = &status.node.name;
    let is_stopping = status.members.iter().any(|member| member.id == status.node.id && member.stopping);
    ensure!(status.settled() && !is_stopping, "{name} is not serving clients");
    let releases = node.run(&ListReleases {})?.items;
    let mut known = releases.iter().filter_map(|member| member.release.as_deref());
    ensure!(known.all(|release| release == env!("CARGO_PKG_VERSION")), "a node runs another release");
    expect_answer!(Answer::ImportSettings(settings) = node.ask(Request::ImportSettings)?);
    ensure!(
        domains.iter().all(|domain| settings.domains.contains(domain)),
        "{name} lacks a configured domain"
    );
    Ok(())
}
