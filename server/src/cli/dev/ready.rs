//! Waits until all nodes of `althing dev` are ready, and reports what is missing until then.

use std::time::{Duration, Instant};

use anyhow::bail;
use futures_util::future::join_all;

use althing_admin::control::probe;

use super::layout::NodeFiles;
use crate::cli::console::print_line;

/// Interval between two checks of the starting nodes.
const CHECK_INTERVAL: Duration = Duration::from_millis(50);
/// Minimum interval between two reports. A normal start ends before the first.
const REPORT_INTERVAL: Duration = Duration::from_secs(10);
/// Timeout for a probe.
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);

/// Waits until every node is ready.
///
/// # Errors
/// A node is not ready after `limit`. The text says what is missing.
pub(super) async fn wait(nodes: &[NodeFiles], limit: Duration) -> anyhow::Result<()> {
    let began = Instant::now();
    let mut reported = String::new();
    let mut reported_at = began;
    loop {
        let missing: Vec<String> = join_all(nodes.iter().map(missing)).await.into_iter().flatten().collect();
        if missing.is_empty() {
            return Ok(());
        }
        let missing = missing.join("; ");
        if began.elapsed() > limit {
            bail!("not ready after {} s: {missing}", limit.as_secs());
        }
        if reported_at.elapsed() >= REPORT_INTERVAL && missing != reported {
            print_line(format_args!("waiting: {missing}"))?;
            (reported, reported_at) = (missing, Instant::now());
        }
        tokio::time::sleep(CHECK_INTERVAL).await;
    }
}

/// Returns what the node waits for, as text. `None` if the node is ready.
async fn missing(node: &NodeFiles) -> Option<String> {
    let why = match probe::get(node.config.listen.http, "/readyz?verbose", PROBE_TIMEOUT).await {
        Ok((200, _)) => return None,
        Ok((status, body)) => failed_checks(&body).unwrap_or_else(|| format!("HTTP status {status}")),
        Err(error) => format!("not reachable ({error})"),
    };
    Some(format!("{}: {why}", node.name))
}

/// The failed checks in an answer to `/readyz?verbose`. If the check of the cluster has failed, it has caused the other failures,
/// so they are left out.
fn failed_checks(body: &str) -> Option<String> {
    let body: serde_json::Value = serde_json::from_str(body).ok()?;
    let failed: Vec<(&str, &str)> = body
        .get("checks")?
        .as_array()?
        .iter()
        .filter(|check| check["ok"] == false)
        .map(|check| (check["name"].as_str().unwrap_or(""), check["why"].as_str().unwrap_or("")))
        .collect();
    if let Some((_, why)) = failed.iter().find(|(name, _)| *name == "cluster") {
        return Some((*why).to_owned());
    }
    (!failed.is_empty()).then(|| failed.iter().map(|(_, why)| *why).collect::<Vec<_>>().join(", "))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn failed_checks_are_reported_with_their_text() {
        let body = r#"{"ok":false,"checks":[{"name":"started","ok":false,"why":"not bound"},
            {"name":"storage","ok":true,"why":""},{"name":"listening","ok":false,"why":"no client"}]}"#;
        assert_eq!(failed_checks(body).unwrap(), "not bound, no client");
        let body = r#"{"ok":false,"checks":[{"name":"started","ok":false,"why":"not bound"},
            {"name":"cluster","ok":false,"why":"dev-1 cannot be reached"}]}"#;
        assert_eq!(failed_checks(body).unwrap(), "dev-1 cannot be reached");
        assert_eq!(failed_checks("nonsense"), None);
    }
}
