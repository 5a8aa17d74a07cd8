//! PURE: finds replicas that would fail together, because they run on one machine.

use std::collections::BTreeMap;

use althing_services::conditions::{Condition, Severity, Topic};

use crate::control::status::{ClusterStatus, Role};

/// The name of each node's machine, by node name. A node that has not been told its machine is missing.
pub(super) type Machines = BTreeMap<String, String>;

/// One warning for each machine with several replicas.
pub(super) fn shared(status: &ClusterStatus, machines: &Machines) -> Vec<Condition> {
    let replicas: Vec<_> =
        status.members.iter().filter(|member| member.role == Some(Role::Replica)).collect();
    let mut by_machine = BTreeMap::<&str, Vec<&str>>::new();
    for (name, machine) in machines {
        if replicas.iter().any(|replica| replica.name == *name) {
            by_machine.entry(machine).or_default().push(name);
        }
    }
    by_machine.retain(|_, names| names.len() > 1);
    let describe = |(machine, names): (&str, Vec<&str>)| {
        let effect = if 2 * names.len() >= replicas.len() { "break quorum" } else { "stop them together" };
        let summary = format!(
            "The replicas {} share the machine {machine}. Its failure would {effect}.",
            names.join(" and ")
        );
        let fix = "Give each replica its own machine. On Kubernetes, make sure that a node is free, then delete one of these pods.";
        Condition::new(Topic::Replicas, Severity::Warning, summary, fix).about(machine)
    };
    by_machine.into_iter().map(describe).collect()
}
