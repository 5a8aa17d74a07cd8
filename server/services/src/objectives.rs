//! The two objectives: their last hour for the console, and their error budgets for health. The rules in `deploy/alerts` define them
//! in the same way.

mod budget;

use std::collections::VecDeque;
use std::time::Duration;

use futures_util::future::join_all;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::time::sleep;
use tracing::info;

use althing_base::config::Backend;
use althing_base::metrics::ObjectiveTotals;
use althing_cluster::node_id::NodeId;
use althing_cluster::task::ReadObjectives;
use althing_cluster::wire;
use althing_engine::core::context::NodeContext;

use crate::history::ANSWER_TIMEOUT;
use crate::state_file;

use budget::Counts;
pub use budget::{Budget, Burn};

/// The share of chats and of logins that must meet their objective.
pub const TARGET: f64 = 0.995;

const SAMPLE_INTERVAL: Duration = Duration::from_mins(1);
/// The 61 ends of an hour's minutes, and the sample before them.
const MAX_SAMPLES: usize = 62;
/// The counts of the last days, in the data directory. Prometheus also remembers them across a restart.
const COUNTS_FILE: &str = "objectives.json";

/// The events of one objective. Nodes exchange it: fields never change.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Score {
    /// All events.
    pub events: u64,
    /// Those that missed the objective.
    pub misses: u64,
}

impl Score {
    /// The share of the events that met the objective, if there were any.
    pub fn share(self) -> Option<f64> {
        if self.events == 0 {
            return None;
        }
        Some(self.events.saturating_sub(self.misses) as f64 / self.events as f64)
    }

    fn add(&mut self, other: Score) {
        self.events = self.events.saturating_add(other.events);
        self.misses = self.misses.saturating_add(other.misses);
    }
}

/// Both objectives. Nodes exchange it: fields never change.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Objectives {
    /// Chats within a second.
    pub chats: Score,
    /// Logins without a server error.
    pub logins: Score,
}

impl Objectives {
    fn add(&mut self, other: Objectives) {
        self.chats.add(other.chats);
        self.logins.add(other.logins);
    }

    /// PURE: what has happened from `start` to `end`, if `throttled` of the unavailable logins were no server errors.
    fn between(start: ObjectiveTotals, end: ObjectiveTotals, throttled: u64) -> Objectives {
        let chats = Score {
            events: end.chats.saturating_sub(start.chats),
            misses: end.slow_chats.saturating_sub(start.slow_chats),
        };

        let unchecked =
            end.unavailable_logins.saturating_sub(start.unavailable_logins).saturating_sub(throttled);
        let logins = Score {
            events: end.logins.saturating_sub(start.logins) + unchecked,
            misses: end.refused_sessions.saturating_sub(start.refused_sessions) + unchecked,
        };

        Objectives { chats, logins }
    }
}

/// The objectives of a cluster.
#[derive(Debug, Default)]
pub struct Report {
    /// The sums of the nodes that responded.
    pub objectives: Objectives,
    /// The names of the running nodes that did not respond.
    pub silent_nodes: Vec<String>,
}

/// The node's totals in each of the last minutes, oldest first.
#[derive(Default)]
struct Samples(VecDeque<ObjectiveTotals>);

impl Samples {
    fn record(&mut self, totals: ObjectiveTotals) {
        if self.0.len() == MAX_SAMPLES {
            self.0.pop_front();
        }
        self.0.push_back(totals);
    }

    /// The totals in the minute that is `age` samples before the next one. They were 0 before the node started.
    fn at(&self, age: usize) -> ObjectiveTotals {
        self.0.iter().rev().nth(age - 1).copied().unwrap_or_default()
    }

    /// PURE: what has happened in the hour before `now`.
    fn last_hour(&self, now: ObjectiveTotals) -> Objectives {
        // A throttled login also ends as unavailable, but only after a delay. So the throttled ones get a longer window.
        let throttled = now.throttled_logins.saturating_sub(self.at(MAX_SAMPLES).throttled_logins);
        Objectives::between(self.at(MAX_SAMPLES - 1), now, throttled)
    }

    /// PURE: what has happened between the latest sample and `now`.
    fn last_minute(&self, now: ObjectiveTotals) -> Objectives {
        // As for the hour, the throttled logins get a longer window, so that guessing passwords cannot raise a warning.
        let throttled = now.throttled_logins.saturating_sub(self.at(2).throttled_logins);
        Objectives::between(self.at(1), now, throttled)
    }
}

/// The node's records, in its context.
#[derive(Default)]
pub(crate) struct State {
    samples: Mutex<Samples>,
    counts: Mutex<Counts>,
}

/// Takes the samples, and keeps the counts across restarts. Runs until it is dropped.
pub(crate) async fn take_samples(node: &NodeContext) {
    let state = node.state::<State>();
    let has_disk = node.config().storage.backend != Backend::Memory;
    let file = node.config().node.data_dir.join(COUNTS_FILE);
    if has_disk {
        match state_file::load(&file).await {
            Ok(saved) => *state.counts.lock() = saved,
            // This is expected after a power loss, because the file is not synced.
            Err(error) => {
                info!(path = %file.display(), %error, "the objectives' counts cannot be read, and start empty")
            }
        }
    }

    loop {
        sleep(SAMPLE_INTERVAL).await;
        let totals = node.metrics.objective_totals();
        let minute = state.samples.lock().last_minute(totals);
        state.samples.lock().record(totals);
        if minute == Objectives::default() {
            continue;
        }

        state.counts.lock().record(minute, node.now());
        state.counts.lock().expire(node.expiry_time());
        let counts = state.counts.lock().clone();
        if has_disk && let Err(error) = state_file::save(&file, &counts).await {
            info!(path = %file.display(), %error, "the objectives' counts cannot be saved");
        }
    }
}

/// This node's part of the error budgets, up to its last complete minute.
pub fn budget_of_node(node: &NodeContext) -> Budget {
    node.state::<State>().counts.lock().budget(node.now())
}

/// The last hour of this node, or the time since its start if that is shorter.
pub fn of_node(node: &NodeContext) -> Objectives {
    let totals = node.metrics.objective_totals();
    node.state::<State>().samples.lock().last_hour(totals)
}

/// The last hour of all running nodes.
pub async fn of_cluster(node: &NodeContext) -> Report {
    let members = node.nodes_up();
    let requests: Vec<_> = members.iter().map(|member| of_member(node, *member)).collect();
    let replies = join_all(requests).await;

    let mut report = Report::default();
    for (member, reply) in members.iter().zip(replies) {
        match reply {
            Some(objectives) => report.objectives.add(objectives),
            None => report.silent_nodes.push(node.links.name(*member)),
        }
    }
    report
}

async fn of_member(node: &NodeContext, member: NodeId) -> Option<Objectives> {
    if member == node.node_id {
        return Some(of_node(node));
    }
    let bytes = node.links.request(member, ReadObjectives {}, ANSWER_TIMEOUT).await.ok()?;
    wire::decode(&bytes).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn chats_are_forgotten_after_an_hour() {
        let after =
            |minutes: u64| ObjectiveTotals { chats: 10 * minutes, slow_chats: 7, ..Default::default() };
        let mut samples = Samples::default();
        for minute in 1..=60 {
            samples.record(after(minute));
        }
        assert_eq!(samples.last_hour(after(60)).chats, Score { events: 600, misses: 7 });

        for minute in 61..=200 {
            samples.record(after(minute));
            assert_eq!(samples.last_hour(after(minute)).chats, Score { events: 600, misses: 0 });
        }
    }

    #[test]
    fn throttled_guesses_are_no_server_errors_even_at_the_start_of_the_hour() {
        let guessing =
            ObjectiveTotals { throttled_logins: 500, unavailable_logins: 400, ..Default::default() };
        let ended = ObjectiveTotals { unavailable_logins: 500, ..guessing };
        let mut samples = Samples::default();
        samples.record(guessing);
        for _ in 0..2 * MAX_SAMPLES {
            assert_eq!(samples.last_minute(ended).logins, Score::default());
            samples.record(ended);
            assert_eq!(samples.last_hour(ended).logins, Score::default());
        }

        let outage = ObjectiveTotals { logins: 8, unavailable_logins: 502, refused_sessions: 1, ..ended };
        assert_eq!(samples.last_hour(outage).logins, Score { events: 10, misses: 3 });
        assert_eq!(samples.last_minute(outage).logins, Score { events: 10, misses: 3 });
    }

    #[test]
    fn the_encoding_never_changes() {
        let objectives =
            Objectives { chats: Score { events: 4, misses: 3 }, logins: Score { events: 2, misses: 1 } };
        assert_eq!(wire::encode(&objectives).unwrap(), [4, 3, 2, 1]);
    }
}
