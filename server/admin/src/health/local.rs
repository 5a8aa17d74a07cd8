//! The conditions of this node: those that its services report, and those that follow from its status.

use althing_base::metrics::take_unreadable_xml;
use althing_cluster::cluster::ExternalStore as _;
use althing_cluster::incidents::Incident;
use althing_engine::core::context::NodeContext;
use althing_engine::core::jobs;
use althing_services::conditions::{self, Condition, Severity, Topic};

use super::report::NodeHealth;
use super::{api_rooms, chart, exchange, federation, incidents, log, machines, redundancy, uploads, zones};
use crate::control::status::{ClusterStatus, Role, Standing};
use crate::operations::Operations;
use crate::telemetry;

/// Returns this node's view, and updates the metric to match. It does not block.
pub(super) fn evaluate(operations: &Operations) -> NodeHealth {
    let node = &operations.node;
    let status = (operations.status)();
    let name = &status.node.name;
    let is_stopping = *node.stopping.borrow();
    let has_lease = status.node.standing == Standing::Serving;

    let mut found = conditions::reported(node);
    if is_stopping {
        let severity = if status.members.len() > 1 { Severity::Warning } else { Severity::Critical };
        let summary = format!("{name} is being drained or stopped, and accepts no clients.");
        found.push(
            Condition::new(Topic::Node, severity, summary, "Restart it after the maintenance.").on(name),
        );
    } else {
        let database = operations.members.database.as_ref().and_then(|database| database.waiting_for());
        found.extend(outage(&status, database));
    }
    // Without a lease, the route table may be outdated.
    if has_lease {
        found.extend(redundancy::conditions(&status, &operations.members.copies()));
        found.extend(machines::shared(&status, &exchange::state(node).machines));
        found.extend(zones::condition(&status, &exchange::state(node).zones));
    }

    if node.storage.engine.is_restoring() {
        let summary = "A backup is being restored, so users cannot log in.";
        let fix = "Wait for it to finish. If it has failed, fix the cause and run `althing restore` again.";
        found.push(Condition::new(Topic::Restore, Severity::Critical, summary, fix));
    }
    if let Some(error) = node.storage.engine.failure() {
        let summary = format!("The store of {name} has failed, so the node cannot write data: {error}");
        let fix = "Check the node's disk, then restart the node.";
        found.push(Condition::new(Topic::Store, Severity::Critical, summary, fix).on(name));
    }

    found.extend(api_rooms::condition(node));
    found.extend(federation::conditions(node));
    found.extend(telemetry::output::status().and_then(|status| log::condition(&status, name)));
    found.extend(uploads::condition(node, name));
    if take_unreadable_xml() {
        node.incidents().report(Incident::CorruptXml, "", "");
    }
    found.extend(node.incidents().current().iter().map(|report| incidents::condition(report, name)));
    for (job, error) in jobs::failing(node) {
        let summary = format!("The periodic job {job} keeps failing on {name}: {error}");
        let fix = "Fix the cause, starting with any other conditions. The job is retried automatically.";
        found.push(Condition::new(Topic::Job, Severity::Warning, summary, fix).about(job));
    }

    if is_stopping && status.members.len() > 1 {
        // Its services no longer run, so it would report a shared problem long after the others have seen it fixed.
        found.retain(|condition| condition.node.is_some());
    }
    chart::extend_advice(&mut found);
    let missed_objectives = exchange::state(node).missed_objectives();
    publish(node, &[found.as_slice(), &missed_objectives].concat());
    NodeHealth {
        name: name.clone(),
        has_lease,
        is_serving: status.settled() && !is_stopping,
        conditions: found,
    }
}

fn publish(node: &NodeContext, found: &[Condition]) {
    for topic in Topic::ALL {
        let level = match found.iter().filter(|it| it.is(*topic)).map(|it| it.severity).max() {
            None => 0,
            Some(Severity::Notice) => 1,
            Some(Severity::Warning) => 2,
            Some(Severity::Critical) => 3,
        };
        node.metrics.upkeep.set_condition(topic.name(), level);
    }
}

/// PURE: the reason why the node is not serving, if any. `database` describes its wait for the database.
fn outage(status: &ClusterStatus, database: Option<String>) -> Option<Condition> {
    if status.settled() {
        return None;
    }

    let name = &status.node.name;
    let waiting = |what: &str| format!("{name} is not serving clients. It is waiting for {what}.");
    let unreachable =
        status.members.iter().filter(|member| member.role == Some(Role::Replica) && !member.connected);
    let unreachable: Vec<&str> = unreachable.map(|member| member.name.as_str()).collect();

    let (topic, summary, fix) = if status.may_fail.is_some_and(|count| count < 0) && !unreachable.is_empty() {
        let summary = format!(
            "{name} has no quorum and is not serving clients. It cannot reach {}.",
            unreachable.join(", ")
        );
        (
            Topic::Quorum,
            summary,
            "Start these nodes or repair the network. If they are permanently lost, see `althing help cluster recover`.",
        )
    } else if database.is_some() || status.groups.is_empty() {
        let summary = waiting(database.as_deref().unwrap_or("the database"));
        (Topic::Database, summary, "Run `althing check database` on that node. It reconnects automatically.")
    } else {
        let summary = waiting(status.waiting_for.as_deref().unwrap_or("a leader"));
        (Topic::Quorum, summary, "Run `althing cluster status` on that node, and check its log.")
    };

    Some(Condition::new(topic, Severity::Critical, summary, fix))
}
