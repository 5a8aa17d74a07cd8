//! PURE: finds a zone whose failure would break quorum.

use std::collections::BTreeMap;

use althing_services::conditions::{Condition, Severity, Topic};

use crate::control::status::{ClusterStatus, Role};

/// The subject of the condition.
pub(super) const SUBJECT: &str = "zone";

/// The name of each node's zone, by node name. A node that names no zone is missing.
pub(super) type Zones = BTreeMap<String, String>;

/// The condition, if one zone holds a quorum of the replicas.
pub(super) fn condition(status: &ClusterStatus, zones: &Zones) -> Option<Condition> {
    let replicas = status.members.iter().filter(|member| member.role == Some(Role::Replica));
    of_replicas(&Vec::from_iter(replicas.map(|member| member.name.as_str())), zones)
}

fn of_replicas(replicas: &[&str], zones: &Zones) -> Option<Condition> {
    // Such a cluster survives no failure at all, which has its own condition.
    if replicas.len() < 3 {
        return None;
    }

    let mut by_zone = BTreeMap::<&str, Vec<&str>>::new();
    for (name, zone) in zones {
        if replicas.contains(&name.as_str()) {
            by_zone.entry(zone).or_default().push(name);
        }
    }
    let (zone, names) = by_zone.into_iter().find(|(_, names)| 2 * names.len() > replicas.len())?;

    // A cluster that is entirely in one zone was probably meant to be.
    let has_other_zone = zones.values().any(|other| other != zone);
    let severity = if has_other_zone { Severity::Warning } else { Severity::Notice };
    let summary = format!(
        "The zone {zone} holds {} of the {} replicas ({}). Its failure would break quorum.",
        names.len(),
        replicas.len(),
        names.join(", ")
    );
    let fix = "Spread the replicas over three zones: replace one of these nodes at a time with a node of the same name in \
               another zone. Adding nodes does not help, because the names that sort first are the replicas. \
               See \"Zones\" in docs/operators/health.md.";
    Some(Condition::new(Topic::Replicas, severity, summary, fix).about(SUBJECT))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each letter is the zone of a node, and `-` names none. The first `replicas` nodes are the replicas.
    fn severity(replicas: usize, letters: &str) -> Option<Severity> {
        let names = ["0", "1", "2", "3", "4"];
        let named = names.iter().zip(letters.chars()).filter(|(_, zone)| *zone != '-');
        let zones = Zones::from_iter(named.map(|(name, zone)| ((*name).to_owned(), zone.to_string())));
        of_replicas(&names[..replicas], &zones).map(|condition| condition.severity)
    }

    #[test]
    fn only_a_zone_with_a_quorum_of_the_replicas_is_reported() {
        for (replicas, letters) in [(3, "abc"), (3, "abcaa"), (5, "aabbc"), (3, "a--"), (3, "---"), (1, "ab")]
        {
            assert_eq!(severity(replicas, letters), None, "{letters}");
        }
        for (replicas, letters) in [(3, "aab"), (3, "aaabc"), (5, "abaca")] {
            assert_eq!(severity(replicas, letters), Some(Severity::Warning), "{letters}");
        }
        assert_eq!(severity(3, "aaaa"), Some(Severity::Notice));
    }
}
