//! The overview: problems and their fixes first, then the state of the service, its history and its disks.

use tokio::time::timeout;

use althing_admin::control::copies::{StoreCopy, StoreCopyState};
use althing_admin::control::status::{ClusterStatus, MemberState};
use althing_admin::health::{HealthReport, HealthStatus};
use althing_admin::operations::server::{GetCluster, GetHealth, ListCopies, describe_point_age};
use althing_proto::time::Timestamp;
use althing_services::acme;
use althing_services::acme::report::CertificatesReport;
use althing_services::backup::continuous;
use althing_services::conditions::{Severity, Topic};
use althing_services::history;
use althing_services::objectives::{self, Score};
use althing_storage::GetLastBackup;

use super::{health, health_history, usage};
use crate::prelude::*;
use crate::visit::READ_TIMEOUT;

pub(super) const SECTION: Section = Section {
    title: "Overview",
    path: "/console",
    needs: READ_SERVER,
    routes: &[get!("/console", show), get!("/console/health", health_history::show)],
};

const HOUR_S: u64 = 3_600;
const DAY_S: u64 = 24 * HOUR_S;

async fn show(visit: Visit) -> Answer {
    let node = &visit.node;
    let status = visit.read(GetCluster {}).await?;
    let (report, certificates, last_backup, backup_state, nodes, last_hour) = tokio::join!(
        visit.read(GetHealth {}),
        timeout(READ_TIMEOUT / 2, Box::pin(acme::report::report(node))),
        timeout(READ_TIMEOUT / 2, Box::pin(node.storage.ask(GetLastBackup))),
        timeout(READ_TIMEOUT / 2, Box::pin(continuous::state(node))),
        Box::pin(history::usage_of_all_nodes(node)),
        Box::pin(objectives::of_cluster(node))
    );
    let report = report?;
    let copies = visit.read(ListCopies {}).await?.items;

    let problems =
        health::card(&visit, "Needs attention", &report, |found| found.severity > Severity::Notice);
    let notices = health::card(&visit, "Notices", &report, |found| found.severity == Severity::Notice);
    let members = status.members.iter().map(|member| member.name.as_str());
    let missing: Vec<&str> = members.filter(|name| nodes.iter().all(|usage| usage.name != *name)).collect();

    let body = html! {
        div id="problems" data-live { (problems) (coverage(&report)) }
        div.tiles id="health" data-live {
            (service(&status, &report)) (redundancy(&status, &copies, &report))
            (certificate(certificates.ok().as_ref(), &report, node.now()))
            @match (backup_state, last_backup) {
                (Ok(Ok(Some(state))), _) => { (restorable_point(state.restorable_at, &report, node.now())) }
                (Ok(Ok(None)), Ok(Ok(time))) => { (backup(time, &report, node.now())) }
                _ => { (tile(Tone::Plain, "Last backup", "Unknown", "The store is not responding.")) }
            }
        }
        div id="objectives" data-live { (objective_tiles(&last_hour)) }
        div id="notices" data-live { (notices) }
        p { a href="/console/health" { "View past problems" } }
        (usage::charts(&visit, &nodes))
        div id="disks" data-live {
            @if !missing.is_empty() { p.muted { "Not responding, and missing from the charts: " (missing.join(", ")) "." } }
            (usage::disks(&visit, &nodes, &report))
        }
    };
    Ok(Reply::page("Overview", body))
}

/// Gives the all-clear only if every node has reported.
fn coverage(report: &HealthReport) -> Html {
    if !report.silent_nodes.is_empty() {
        let names = report.silent_nodes.join(", ");
        ui::notice(Tone::Plain, format!("No health report from {names}: not responding."))
    } else if report.status == HealthStatus::Ok {
        ui::notice(Tone::Good, "Nothing needs attention.")
    } else {
        Html::default()
    }
}

pub(super) fn tile(tone: Tone, label: &str, value: &str, detail: &str) -> Html {
    html! { section class={ "card tile " (tone.class()) } { h2 { (label) } strong { (value) } p.muted { (ui::prose(detail)) } } }
}

fn service(status: &ClusterStatus, report: &HealthReport) -> Html {
    let (tone, value) = match report.status {
        HealthStatus::Ok => (Tone::Good, "Serving users"),
        HealthStatus::Warning => (Tone::Warning, "Serving users"),
        HealthStatus::Critical => (Tone::Bad, "Users are affected"),
    };
    let detail = match status.settled() {
        true => format!("Sessions on all nodes: {}", status.sessions),
        false => "This node is not serving users.".to_owned(),
    };
    tile(tone, "Service", value, &detail)
}

fn objective_tiles(last_hour: &objectives::Report) -> Html {
    let silent_nodes = last_hour.silent_nodes.join(", ");
    html! {
        div.tiles {
            (objective("Chats within a second", "chats", last_hour.objectives.chats))
            (objective("Logins without a server error", "logins", last_hour.objectives.logins))
        }
        @if !silent_nodes.is_empty() {
            p.muted { "These two figures omit " (silent_nodes) ": not responding." }
        }
    }
}

fn objective(label: &str, events: &str, score: Score) -> Html {
    let Some(share) = score.share() else {
        return tile(Tone::Plain, label, &format!("No {events}"), "In the last hour.");
    };

    let tone = if share >= objectives::TARGET { Tone::Good } else { Tone::Warning };
    // Rounded down, so that 100% means that nothing was missed.
    let percent = (10_000.0 * share).floor() / 100.0;
    let met = score.events.saturating_sub(score.misses);
    let target = 100.0 * objectives::TARGET;
    let detail =
        format!("{met} of {} {events} in the last hour. The objective is {target:.1}%.", score.events);
    tile(tone, label, &format!("{percent}%"), &detail)
}

pub(super) fn redundancy(status: &ClusterStatus, copies: &[StoreCopy], report: &HealthReport) -> Html {
    let up =
        status.members.iter().filter(|member| member.state == MemberState::Up && member.connected).count();
    let mut detail = format!("{up} of {} nodes are up", status.members.len());
    if copies.iter().any(StoreCopy::is_incomplete) {
        let current = copies.iter().filter(|copy| copy.state == StoreCopyState::Current).count();
        detail = format!("{current} of {} copies of the store are current", copies.len());
    }
    let (usual, value) = match status.may_fail {
        None => {
            return tile(
                Tone::Plain,
                "Nodes",
                "Single server",
                "A cluster of three survives the loss of a node.",
            );
        }
        Some(..0) => (Tone::Plain, "No quorum".to_owned()),
        Some(0) => (Tone::Plain, "No replica may fail".to_owned()),
        Some(1) => (Tone::Good, "1 replica may fail".to_owned()),
        Some(count) => (Tone::Good, format!("{count} replicas may fail")),
    };
    let tone = health::tone(report, &[Topic::Quorum, Topic::Replicas, Topic::Node]);
    tile(tone.unwrap_or(usual), "Nodes", &value, &detail)
}

fn certificate(certificates: Option<&CertificatesReport>, report: &HealthReport, now: Timestamp) -> Html {
    let tone = health::tone(report, &[Topic::Certificate]);
    let show =
        |usual: Tone, value: &str, detail: &str| tile(tone.unwrap_or(usual), "Certificates", value, detail);
    let Some(CertificatesReport { names, .. }) = certificates else {
        return show(Tone::Plain, "Unknown", "The store is not responding.");
    };
    if let Some(name) = names.iter().find(|name| !name.valid) {
        return show(Tone::Plain, "Not valid", &format!("For {}. See `althing cert status`.", name.name));
    }
    let ends =
        names.iter().filter_map(|name| Some((Timestamp::from_xep0082(name.until.as_ref()?)?, &name.name)));
    let Some((end, name)) = ends.min() else { return show(Tone::Plain, "None", "") };
    let left = describe_duration(end.since(now).as_secs());
    show(Tone::Good, &format!("{left} left"), &format!("The certificate for {name} expires next."))
}

fn backup(time: Option<Timestamp>, report: &HealthReport, now: Timestamp) -> Html {
    let (usual, value, detail) = match time {
        None => (Tone::Plain, "None yet".to_owned(), "The Backups page shows the schedule."),
        Some(time) if time.is_future(now) => {
            (Tone::Plain, "Unknown".to_owned(), "Its date is in the future.")
        }
        Some(time) => {
            let age = describe_duration(now.since(time).as_secs());
            (Tone::Good, format!("{age} ago"), "The Backups page shows each run.")
        }
    };
    tile(health::tone(report, &[Topic::Backup]).unwrap_or(usual), "Last backup", &value, detail)
}

fn restorable_point(time: Option<Timestamp>, report: &HealthReport, now: Timestamp) -> Html {
    let Some(past) = time.filter(|time| !time.is_future(now)) else { return backup(time, report, now) };
    let tone = health::tone(report, &[Topic::Backup]).unwrap_or(Tone::Good);
    let age = describe_point_age(now.since(past).as_secs());
    tile(tone, "Newest restorable point", &age, "The Backups page shows the periods.")
}

fn describe_duration(seconds: u64) -> String {
    match seconds / HOUR_S {
        0 => format!("{} min", (seconds / 60).max(1)),
        hours @ 1..48 => format!("{hours} h"),
        _ => format!("{} days", seconds / DAY_S),
    }
}
