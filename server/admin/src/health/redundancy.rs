//! PURE: the conditions for missing members and missing copies of the store.

use althing_services::conditions::{Condition, Severity, Topic};

use crate::control::copies::{StoreCopy, StoreCopyState, are_writes_blocked};
use crate::control::status::{ClusterStatus, MemberState, Role};

/// The members that are down or have no current copy, or else the lack of fault tolerance.
pub(super) fn conditions(status: &ClusterStatus, copies: &[StoreCopy]) -> Vec<Condition> {
    let mut found = incomplete_copies(status, copies);
    if are_writes_blocked(status, copies) {
        let summary = "Too few replicas have a current copy of the store, so messages and other changes cannot be stored.";
        let fix = "Start any replica that is down, or wait for a copy to finish. `althing cluster status` shows the progress.";
        found.push(Condition::new(Topic::Quorum, Severity::Critical, summary, fix));
    }

    for member in status.members.iter().filter(|member| member.state != MemberState::Up || !member.connected)
    {
        let name = &member.name;
        let has_successor = status.members.iter().any(|other| other.name == *name && other.id != member.id);
        if member.role == Some(Role::BeingRemoved) && has_successor {
            // The advice to remove it by name would hit its replacement.
            continue;
        }

        let state = match member.state {
            MemberState::Up => format!("unreachable from {}", status.node.name),
            MemberState::Down | MemberState::Unknown => "down".to_owned(),
        };
        let fix = format!(
            "Check that node and its network. If it is permanently gone, run `althing cluster remove {name}`."
        );
        let condition = if member.role == Some(Role::Replica) {
            let risk = risk(status, copies);
            Condition::new(
                Topic::Replicas,
                Severity::Warning,
                format!("The replica {name} is {state}.{risk}"),
                fix,
            )
        } else {
            // After scaling down, a node stays a member for some minutes.
            let severity = if member.state == MemberState::Up { Severity::Warning } else { Severity::Notice };
            Condition::new(Topic::Node, severity, format!("The non-voting node {name} is {state}."), fix)
        };
        found.push(condition.on(name));
    }

    let is_known = copies.iter().all(|copy| copy.state != StoreCopyState::Unknown);
    if found.is_empty() && is_known && status.may_fail == Some(0) {
        let summary = "The cluster would not survive the failure of a replica.";
        let fix = "Run at least three nodes. `althing cluster status` shows their roles.";
        found.push(Condition::new(Topic::Replicas, Severity::Notice, summary, fix));
    }
    found
}

fn risk(status: &ClusterStatus, copies: &[StoreCopy]) -> &'static str {
    let is_at_risk = status.may_fail == Some(0) && !are_writes_blocked(status, copies);
    if is_at_risk { " Another failure would break quorum." } else { "" }
}

fn incomplete_copies(status: &ClusterStatus, copies: &[StoreCopy]) -> Vec<Condition> {
    let current = copies.iter().filter(|copy| copy.state == StoreCopyState::Current).count();
    // A replica that moves to another node keeps its copy meanwhile.
    let is_redundant = status.replicas.is_some_and(|wanted| current >= wanted.into());
    let severity = if is_redundant { Severity::Notice } else { Severity::Warning };
    let mut found = Vec::new();
    for StoreCopy { name, summary, fix, .. } in copies.iter().filter(|copy| copy.is_incomplete()) {
        let progress = if fix.is_none() { format!(" It is {summary}.") } else { String::new() };
        let missing = format!("{name} has no current copy of the store.{progress}{}", risk(status, copies));
        let wait =
            "Keep the other replicas running until it has one. `althing cluster status` shows the progress.";
        found.push(Condition::new(Topic::Replicas, severity, missing, wait).on(name));
        // A separate condition, so that operators who are already waiting get another notification.
        if let Some(fix) = fix {
            let stuck = format!("The replica {name} is {summary}.");
            found
                .push(Condition::new(Topic::Replicas, Severity::Warning, stuck, fix).on(name).about("stuck"));
        }
    }
    found
}
