//! PURE: the conditions for objectives that the cluster is missing. They last at least as long as the objectives' alerts.

use althing_services::conditions::{Condition, Severity, Topic};
use althing_services::objectives::{Budget, Burn, TARGET};

const CHATS_FIX: &str = "`althing health --since 6h` shows whether a stage or a node was slow, and `althing stats --top --since 6h` \
                         lists the busiest accounts.";
const LOGINS_FIX: &str =
    "`althing health --since 6h` lists the outages, and `althing why` the failed logins with their reasons.";

/// The conditions for the `budget` of all nodes.
pub(super) fn conditions(budget: &Budget) -> Vec<Condition> {
    let chats =
        budget.burn(|it| it.chats).map(|burn| describe(burn, "chats", "took more than a second", CHATS_FIX));
    let logins =
        budget.burn(|it| it.logins).map(|burn| describe(burn, "logins", "met a server error", LOGINS_FIX));
    chats.into_iter().chain(logins).collect()
}

/// Only a warning, because it outlasts its cause. While users are affected, the cause has its own condition.
fn describe(Burn { score, period }: Burn, events: &str, miss: &str, fix: &str) -> Condition {
    let summary = format!(
        "In the last {period}, {} of {} {events} {miss}. The objective allows {:.1}%.",
        score.misses,
        score.events,
        100.0 * (1.0 - TARGET)
    );
    let fix = format!("{fix} Once the cause is fixed, this warning can last about six more hours.");
    Condition::new(Topic::Objective, Severity::Warning, summary, fix).about(events)
}
