//! `althing cluster status`: shows the cluster as a running node sees it.

use std::fmt::Write as _;
use std::process::ExitCode;

use serde::Serialize;

use althing_admin::control::copies::{StoreCopy, are_writes_blocked};
use althing_admin::control::protocol::{Answer, Request};
use althing_admin::control::status::{ClusterStatus, GroupStatus, MemberState, MemberStatus, Role, Standing};
use althing_admin::operations::server::list_shares::NodeShare;
use althing_admin::operations::server::{ListCopies, ListReleases, NodeRelease};
use althing_services::conditions::{Condition, Topic};

use super::shares;
use crate::cli::backup::note;
use crate::cli::connection::Connection;
use crate::cli::table::table;
use crate::cli::{CommonOptions, exit_code, health};

/// The output with `--json`.
#[derive(Serialize)]
struct Shown<'a> {
    #[serde(flatten)]
    status: &'a ClusterStatus,
    releases: &'a [NodeRelease],
    copies: &'a [StoreCopy],
    shares: &'a [NodeShare],
}

pub(super) fn status(args: &CommonOptions) -> anyhow::Result<ExitCode> {
    let mut node = args.node_options.open()?;
    let status = read(&mut node)?;
    let releases = match node.run(&ListReleases {}) {
        Ok(releases) => releases.items,
        Err(error) => {
            note(format_args!("the releases are not known: {error:#}"));
            Vec::new()
        }
    };
    let copies = read_copies(&mut node);
    let shares = shares::read(&mut node);

    let mut out = text(&status, &releases, &copies);
    out.push_str(&shares::text(&shares));

    // The health list waits for all nodes, so JSON output reads it only if the exit code may depend on it. A node without a replica
    // does not know of a restore.
    let is_in_doubt = status.waiting_for.is_some() || status.groups.iter().any(GroupStatus::is_foreign);
    let needs_health = !args.format.json || (status.settled() && is_in_doubt);
    let problems = if needs_health { health::problems(&mut node) } else { Vec::new() };
    for problem in &problems {
        let _ = write!(out, "\n{:10}{}", problem.severity.name(), problem.summary);
    }
    let shown = Shown { status: &status, releases: &releases, copies: &copies, shares: &shares.items };
    args.format.print(&shown, || out)?;

    let refuses_logins = |problem: &Condition| {
        problem.is(Topic::Restore)
            || (problem.is(Topic::Store) && problem.node.as_ref() == Some(&status.node.name))
    };
    Ok(exit_code(status.settled() && !problems.iter().any(refuses_logins)))
}

pub(super) fn read(node: &mut Connection) -> anyhow::Result<ClusterStatus> {
    expect_answer!(Answer::ClusterStatus(status) = node.ask(Request::ClusterStatus)?);
    Ok(*status)
}

/// The copies of the store, as an addition to a command that must work without them.
pub(super) fn read_copies(node: &mut Connection) -> Vec<StoreCopy> {
    match node.run(&ListCopies {}) {
        Ok(copies) => copies.items,
        Err(error) => {
            note(format_args!("the state of the copies is not known: {error:#}"));
            Vec::new()
        }
    }
}

/// The state of the cluster in one line.
pub(super) fn summary(status: &ClusterStatus, copies: &[StoreCopy]) -> String {
    let is_up = |member: &&MemberStatus| member.state == MemberState::Up && member.connected;
    let up = status.members.iter().filter(is_up);
    let is_replica = |member: &&MemberStatus| member.role == Some(Role::Replica);
    let lacks_copy =
        |member: &&MemberStatus| copies.iter().any(|copy| copy.id == member.id && copy.is_incomplete());
    let replicas = status.members.iter().filter(|member| is_replica(member) || lacks_copy(member)).count();
    let replicas_up = up.clone().filter(|member| is_replica(member) && !lacks_copy(member)).count();
    let margin = match status.may_fail {
        None => return format!("{} of {} members up", up.count(), status.members.len()),
        Some(..0) => "no quorum: clients are not being served".to_owned(),
        Some(_) if are_writes_blocked(status, copies) => {
            "too few current copies: writes are failing".to_owned()
        }
        Some(0) if replicas_up < replicas => "no further replica may fail".to_owned(),
        Some(0) => "no replica may fail".to_owned(),
        Some(1) => "1 replica may fail".to_owned(),
        Some(more) => format!("{more} replicas may fail"),
    };
    format!(
        "{} of {} members up, {replicas_up} of {replicas} replicas; {margin}",
        up.count(),
        status.members.len()
    )
}

/// The status as text.
fn text(status: &ClusterStatus, releases: &[NodeRelease], copies: &[StoreCopy]) -> String {
    let node = &status.node;
    let mut out = format!("node      {} ({}), start {}\n", node.name, node.id, node.incarnation);
    let standing = match (node.standing, node.lease_remaining_ms) {
        (Standing::Serving, _) if status.waiting_for.is_some() => "not ready for new clients".to_owned(),
        (Standing::Serving, Some(left)) => format!("serving; the lease is valid for {left} ms"),
        (Standing::Serving, None) => "serving".to_owned(),
        (Standing::Suspended, _) => "suspended: cannot reach a quorum; clients are paused".to_owned(),
        (Standing::Lost, _)
            if status.database.as_ref().is_some_and(|database| database.problem.is_some()) =>
        {
            "not serving: clients cannot log in".to_owned()
        }
        (Standing::Lost, _) => "lost: cannot reach a quorum; clients cannot log in".to_owned(),
    };
    let _ = writeln!(out, "standing  {standing}");

    if let Some(what) = &status.waiting_for {
        let _ = writeln!(out, "waiting   for {what}");
    }
    if let Some(database) = &status.database {
        let state = database.problem.clone().unwrap_or_else(|| format!("connected to {}", database.host));
        let _ = writeln!(out, "database  {}: {state}", database.name);
    }
    let _ = writeln!(out, "sessions  {}", status.sessions);

    if status.groups.is_empty() {
        out.push_str("cluster   none: the node is a single server\n");
    } else {
        let _ = writeln!(out, "cluster   {}", summary(status, copies));
        for copy in copies.iter().filter(|copy| copy.is_incomplete()) {
            let _ = writeln!(out, "copy      {} is {}", copy.name, copy.summary);
            if let Some(fix) = &copy.fix {
                let _ = writeln!(out, "          {fix}");
            }
        }
        out.push('\n');
        out.push_str(&groups(status));
    }

    out.push('\n');
    out.push_str(&members(status, releases));
    out
}

fn groups(status: &ClusterStatus) -> String {
    let number = |number: Option<u64>| number.map_or_else(|| "-".to_owned(), |number| number.to_string());
    let names = |names: &[String]| if names.is_empty() { "-".to_owned() } else { names.join(" ") };
    let rows = status.groups.iter().map(|group| {
        vec![
            group.name.clone(),
            group
                .leader
                .clone()
                .unwrap_or_else(|| if group.last_log.is_some() { "none" } else { "-" }.to_owned()),
            number(group.last_log.and(Some(group.term))),
            number(group.last_log),
            number(group.applied),
            names(&group.voters),
            names(&group.learners),
        ]
    });
    table(&["GROUP", "LEADER", "TERM", "LAST LOG", "APPLIED", "VOTERS", "LEARNERS"], rows)
}

fn members(status: &ClusterStatus, releases: &[NodeRelease]) -> String {
    let rows = status.members.iter().map(|member| {
        let state = match member.state {
            MemberState::Up if !member.connected => "unreachable",
            MemberState::Up if member.stopping => "stopping",
            MemberState::Up => "up",
            MemberState::Down => "down",
            MemberState::Unknown => "unknown",
        };
        let role = match member.role {
            Some(Role::Replica) => "replica",
            Some(Role::Copying) => "copying",
            Some(Role::Spare) => "spare",
            Some(Role::BeingRemoved) => "being removed",
            None => "-",
        };
        let release = releases.iter().find(|it| it.id == member.id).and_then(|it| it.release.as_deref());
        vec![
            member.name.clone(),
            member.id.clone(),
            state.to_owned(),
            if member.connected { "yes" } else { "no" }.to_owned(),
            member.sessions.to_string(),
            if member.address.is_empty() { "-".to_owned() } else { member.address.clone() },
            role.to_owned(),
            release.unwrap_or("-").to_owned(),
        ]
    });

    table(&["MEMBER", "ID", "STATE", "LINK", "SESSIONS", "ADDRESS", "ROLE", "RELEASE"], rows)
}

#[cfg(test)]
mod tests {
    use althing_admin::control::status::NodeStatus;

    use super::*;

    fn status() -> ClusterStatus {
        let member = |index: u64, state, connected| MemberStatus {
            id: format!("{index:016x}"),
            name: format!("dev-{index}"),
            address: format!("127.0.0.{}:5275", index + 1),
            state,
            connected,
            sessions: 4,
            role: Some(if index == 0 { Role::Replica } else { Role::Spare }),
            stopping: false,
        };
        ClusterStatus {
            node: NodeStatus {
                id: format!("{:016x}", 0),
                name: "dev-0".into(),
                incarnation: 3,
                standing: Standing::Serving,
                lease_remaining_ms: Some(2_310),
                accepted_connections: Some(0),
            },
            groups: vec![GroupStatus {
                name: "routes".into(),
                leader: Some("dev-0".into()),
                term: 4,
                last_log: Some(1_203),
                applied: Some(1_202),
                voters: vec!["dev-0".into(), "dev-1".into()],
                learners: vec![],
            }],
            members: vec![member(0, MemberState::Up, true), member(1, MemberState::Down, false)],
            sessions: 8,
            waiting_for: None,
            replicas: Some(3),
            database: None,
            may_fail: Some(0),
        }
    }

    #[test]
    fn people_read_tables() {
        let expected = "\
node      dev-0 (0000000000000000), start 3
standing  serving; the lease is valid for 2310 ms
sessions  8
cluster   1 of 2 members up, 1 of 1 replicas; no replica may fail

GROUP   LEADER  TERM  LAST LOG  APPLIED  VOTERS       LEARNERS
routes  dev-0   4     1203      1202     dev-0 dev-1  -

MEMBER  ID                STATE  LINK  SESSIONS  ADDRESS         ROLE     RELEASE
dev-0   0000000000000000  up     yes   4         127.0.0.1:5275  replica  0.7.0
dev-1   0000000000000001  down   no    4         127.0.0.2:5275  spare    -
";
        let own = NodeRelease { id: status().node.id, name: "dev-0".into(), release: Some("0.7.0".into()) };
        assert_eq!(text(&status(), &[own], &[]), expected);
    }

    #[test]
    fn a_waiting_node_says_for_what() {
        let mut status = status();
        status.node.standing = Standing::Lost;
        status.groups[0].leader = None;
        status.waiting_for = Some("dev-1, which cannot be reached".into());
        let text = text(&status, &[], &[]);
        assert!(text.contains("standing  lost: "), "{text}");
        assert!(text.contains("waiting   for dev-1, which cannot be reached\n"), "{text}");
        assert!(text.contains("routes  none    4"), "{text}");
    }

    #[test]
    fn a_single_node_says_so() {
        let mut status = status();
        status.groups.clear();
        assert!(text(&status, &[], &[]).contains("cluster   none: the node is a single server\n"));
    }
}
