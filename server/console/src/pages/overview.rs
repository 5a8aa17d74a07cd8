//! The overview: whether users are served, what needs attention, and charts of the last half hour.

use std::collections::BTreeMap;

use serde_json::json;
use tokio::time::timeout;

use althing_admin::control::certificates::{self, CertificatesReport};
use althing_admin::control::status::{ClusterStatus, MemberState};
use althing_admin::operations::server::GetCluster;
use althing_proto::time::Timestamp;
use althing_services::history::{self, INTERVAL_S, Sample};
use althing_storage::GetLastBackup;

use crate::prelude::*;
use crate::visit::READ_TIMEOUT;

pub(super) const SECTION: Section =
    Section { title: "Overview", path: "/console", needs_all: false, routes: &[get!("/console", show)] };

const HOUR_S: u64 = 3_600;
const DAY_S: u64 = 24 * HOUR_S;
/// A certificate with fewer days left, or an older backup, gets a warning.
const CERTIFICATE_WARNING_DAYS: u64 = 14;
const BACKUP_WARNING_HOURS: u64 = 48;

async fn show(visit: Visit) -> Answer {
    let (node, status) = (&visit.node, visit.read(GetCluster {}).await?);
    let (certificates, last_backup, samples) = tokio::join!(
        timeout(READ_TIMEOUT / 2, Box::pin(certificates::report(node))),
        timeout(READ_TIMEOUT / 2, Box::pin(node.storage.ask(GetLastBackup))),
        Box::pin(history::of_all_nodes(node))
    );
    let warnings: Vec<String> = node.config().warnings().iter().map(ToString::to_string).collect();
    let silent = samples.iter().filter(|samples| samples.is_none()).count();
    let sums = add_up(samples.into_iter().flatten().collect());
    let delay = |sum: &Sample| (sum.measured > 0).then(|| 1_000.0 * sum.delay_s / sum.measured as f64);
    let body = html! {
        div id="health" data-live {
            div.tiles {
                (service(&status)) (redundancy(&status))
                (certificate(certificates.ok().as_ref(), node.now()))
                @if let Ok(Ok(time)) = last_backup { (backup(time, node.now())) }
                @else { (tile(Tone::Plain, "Last backup", "Unknown", "The store is not responding.")) }
            }
            @for warning in &warnings { (ui::notice(Tone::Warning, warning)) }
            @if silent > 0 {
                (ui::notice(Tone::Warning, format!("These nodes are not responding and are missing from the charts: {silent}.")))
            }
        }
        div.charts {
            (chart("sessions", "Sessions", &sums, |sum| Some(sum.sessions as f64)))
            (chart("messages", "Messages per second", &sums, |sum| Some(sum.messages as f64 / INTERVAL_S as f64)))
            (chart("delay", "Mean commit latency, ms", &sums, delay))
        }
    };
    Ok(Reply::page("Overview", body))
}

fn tile(tone: Tone, label: &str, value: &str, detail: &str) -> Markup {
    html! { section class={ "card tile " (tone.class()) } { h2 { (label) } strong { (value) } p.muted { (ui::prose(detail)) } } }
}

fn service(status: &ClusterStatus) -> Markup {
    if status.settled() {
        return tile(
            Tone::Good,
            "Service",
            "Serving users",
            &format!("Sessions on all nodes: {}", status.sessions),
        );
    }
    let problem = status.database.as_ref().and_then(|database| database.problem.clone());
    let waiting = || format!("Waiting for {}.", status.waiting_for.as_deref().unwrap_or("a leader"));
    tile(Tone::Bad, "Service", "This node is not serving users", &problem.unwrap_or_else(waiting))
}

pub(super) fn redundancy(status: &ClusterStatus) -> Markup {
    let up =
        status.members.iter().filter(|member| member.state == MemberState::Up && member.connected).count();
    let detail = format!("{up} of {} nodes are up", status.members.len());
    let tone = if up == status.members.len() { Tone::Good } else { Tone::Warning };
    match status.may_fail {
        None => {
            tile(Tone::Plain, "Nodes", "Single server", "A cluster of three survives the loss of a node.")
        }
        Some(..0) => tile(Tone::Bad, "Nodes", "No quorum", &detail),
        Some(0) => tile(Tone::Warning, "Nodes", "No replica may fail", &detail),
        Some(1) => tile(tone, "Nodes", "1 replica may fail", &detail),
        Some(count) => tile(tone, "Nodes", &format!("{count} replicas may fail"), &detail),
    }
}

fn certificate(report: Option<&CertificatesReport>, now: Timestamp) -> Markup {
    let Some(report) = report else {
        return tile(Tone::Plain, "Certificates", "Unknown", "The store is not responding.");
    };
    if let Some(name) = report.names.iter().find(|name| !name.valid) {
        return tile(
            Tone::Bad,
            "Certificates",
            "Not valid",
            &format!("For {}. See `althing cert status`.", name.name),
        );
    }
    let ends = report
        .names
        .iter()
        .filter_map(|name| Some((Timestamp::from_xep0082(name.until.as_ref()?)?, &name.name)));
    let Some((end, name)) = ends.min() else { return tile(Tone::Plain, "Certificates", "None", "") };
    let days = end.since(now).as_secs() / DAY_S;
    let tone = if days < CERTIFICATE_WARNING_DAYS { Tone::Warning } else { Tone::Good };
    tile(
        tone,
        "Certificates",
        &format!("{days} days left"),
        &format!("The certificate for {name} expires next."),
    )
}

fn backup(time: Option<Timestamp>, now: Timestamp) -> Markup {
    let Some(time) = time else {
        return tile(Tone::Warning, "Last backup", "None yet", "Run `althing backup FILE` each day.");
    };
    let hours = now.since(time).as_secs() / HOUR_S;
    let (tone, age) = match hours {
        0 => (Tone::Good, "Within the hour".to_owned()),
        1..BACKUP_WARNING_HOURS => (Tone::Good, format!("{hours} h ago")),
        _ => (Tone::Warning, format!("{} days ago", hours / 24)),
    };
    tile(tone, "Last backup", &age, "Created with `althing backup`.")
}

/// PURE: the sums of all nodes. The newest interval is left out while some nodes have not finished it.
fn add_up(nodes: Vec<Vec<Sample>>) -> Vec<Sample> {
    let end = nodes
        .iter()
        .filter_map(|samples| samples.last())
        .map(|sample| sample.time_s)
        .min()
        .unwrap_or_default();
    let mut sums = BTreeMap::new();
    for sample in nodes.into_iter().flatten().filter(|sample| sample.time_s <= end) {
        let sum = sums.entry(sample.time_s).or_insert(Sample { time_s: sample.time_s, ..Sample::default() });
        sum.sessions += sample.sessions;
        sum.messages += sample.messages;
        sum.measured += sample.measured;
        sum.delay_s += sample.delay_s;
    }
    sums.into_values().collect()
}

fn chart(id: &str, title: &str, sums: &[Sample], value: impl Fn(&Sample) -> Option<f64>) -> Markup {
    let times: Vec<u64> = sums.iter().map(|sum| sum.time_s).collect();
    let values: Vec<Option<f64>> =
        sums.iter().map(|sum| value(sum).map(|value| (value * 10.0).round() / 10.0)).collect();
    let latest = values.last().copied().flatten().map_or_else(|| "–".to_owned(), |value| value.to_string());
    let series = json!([times, values]).to_string();
    html! {
        section.card {
            h2 { (title) }
            strong.figure id=(id) data-live data-series=(series) { (latest) }
            div.chart data-chart=(id) role="img" aria-label={ "Chart of the last half hour: " (title) } {}
        }
    }
}
