//! Keeps the time of a node right when its system clock is not. docs/operators/clocks.md describes the rules.
//!
//! A node compares its system clock with those of the voters at startup, after a jump, and periodically. The subject of its `clock`
//! condition names the case:
//!
//! | subject    | case                                                      | effect                                            |
//! |------------|-----------------------------------------------------------|---------------------------------------------------|
//! | `outvoted` | the clock differs from the cluster's time                 | the node uses the cluster's time                  |
//! | `disputed` | no majority agrees after a restart of all nodes           | nodes use their own clocks, and expiry is paused  |
//! | `ahead`    | a single clock is far ahead of the saved time             | stamps follow the clock, and expiry the uptime    |
//! | `behind`   | a single clock is far behind the saved time               | stamps and expiry continue from the saved time    |
//! | `archives` | archives end in the future, and no jump ahead explains it | nothing changes until the operator has confirmed  |

pub mod repair;
mod saved;
mod timekeeper;

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::Instant;

use althing_base::config::Config;
use althing_base::runtime::clock::{self, Offset, offset_of, system_offset, time_at};
use althing_cluster::cluster::Cluster;
use althing_cluster::incidents::Incident;
use althing_cluster::lease::boot_time;
use althing_cluster::node_id::NodeId;
use althing_cluster::task::{ClockReading, ReadClock};
use althing_engine::core::context::NodeContext;
use althing_engine::core::jobs::{Job, Next, Scope};
use althing_proto::time::Timestamp;

use crate::conditions::{self, Condition, Severity, Topic};
use timekeeper::{DAY, HOUR, MINUTE, Problem, SAVE_INTERVAL, SECOND, Timekeeper, Times, Vote};

/// The interval between two readings of the system clock.
const READ_INTERVAL: Duration = Duration::from_secs(1);
/// The same while a starting member waits for its lease. Its readiness depends on the first comparison.
const STARTUP_INTERVAL: Duration = Duration::from_millis(25);
/// The interval between two comparisons with the voters, while this node's clock is steady.
const VOTE_INTERVAL: Duration = Duration::from_secs(15);
/// How long a voter has to respond. It bounds the error of the comparison.
const VOTE_TIMEOUT: Duration = Duration::from_secs(1);

const SYNCHRONIZE: &str = "Correct the system clock, and enable time synchronization (NTP).";
const CORRECT_OR_CONFIRM: &str = "Check `date` on that node. If it is wrong, correct the clock. If it is right, run \
    `althing clock confirm YYYY-MM-DD` there with today's date.";

/// The clock state of a node.
pub struct Clock {
    state: Mutex<State>,
    is_checked: watch::Sender<bool>,
}

struct State {
    keeper: Timekeeper,
    /// Whether the store has future times that this node may not lower.
    has_future_times: bool,
    /// The subject of the condition that was last logged.
    logged: Option<String>,
}

impl Default for Clock {
    fn default() -> Self {
        Clock::new(Timekeeper::new(system_offset(), None, false))
    }
}

impl Clock {
    fn new(keeper: Timekeeper) -> Self {
        let state = Mutex::new(State { keeper, has_future_times: false, logged: None });
        Clock { state, is_checked: watch::Sender::new(keeper.settled().is_some()) }
    }

    /// Reads the last known time, and sets the time of the process. A starting node calls this before it uses the time.
    pub fn load(config: &Config) -> Self {
        let saved = saved::path(config).and_then(|path| saved::read(&path));
        let keeper = Timekeeper::new(system_offset(), saved, config.cluster.enabled);
        clock::set(keeper.now());
        Clock::new(keeper)
    }

    /// Makes this the clock of `node`, after [`add_state`](crate::add_state).
    pub fn install(self, node: &mut NodeContext) {
        node.add_state(self);
        update(node, |_| ());
    }
}

fn keeper_of(node: &NodeContext) -> Timekeeper {
    node.state::<Clock>().state.lock().keeper
}

/// Changes the state, and publishes the resulting times and condition.
fn update<T>(node: &NodeContext, change: impl FnOnce(&mut State) -> T) -> T {
    let mut state = node.state::<Clock>().state.lock();
    let result = change(&mut state);
    clock::set(state.keeper.now());
    let epoch = offset_of(Timestamp::from_millis(0));
    node.expiry_clock.set(state.keeper.settled().map_or(epoch, |times| times.expiry));
    let condition = describe(&state, &node.config().node.name);
    let subject = condition.as_ref().and_then(|condition| condition.subject.clone());
    if subject != state.logged {
        match &condition {
            Some(found) => tracing::warn!(reason = %found.summary, "clock problem: run `althing health`"),
            None => tracing::info!("the clock problem is resolved"),
        }
        state.logged = subject;
    }
    conditions::set(node, Topic::Clock, Vec::from_iter(condition));
    result
}

fn describe(state: &State, name: &str) -> Option<Condition> {
    let (subject, finding, fix) = match state.keeper.problem() {
        Some(Problem::Outvoted(by)) => {
            let side = if by > 0 { "ahead of" } else { "behind" };
            let by = in_words(by.abs());
            (
                "outvoted",
                format!("is {by} {side} the cluster's time, which the node uses instead"),
                SYNCHRONIZE,
            )
        }
        Some(Problem::Disputed) => (
            "disputed",
            "differs from other voters' clocks, and no majority agrees. Expiry is paused on this node"
                .to_owned(),
            "Enable time synchronization (NTP) on all nodes.",
        ),
        Some(Problem::Behind(by)) => (
            "behind",
            format!("is {} behind the last known time, which the node uses instead", in_words(by)),
            CORRECT_OR_CONFIRM,
        ),
        Some(Problem::Ahead(by)) => (
            "ahead",
            format!("jumped {} ahead, or the node was down that long. Expiry ignores the gap", in_words(by)),
            CORRECT_OR_CONFIRM,
        ),
        None if state.has_future_times => (
            "archives",
            "is behind the newest archived messages, so new messages in those archives get future times"
                .to_owned(),
            CORRECT_OR_CONFIRM,
        ),
        None => return None,
    };

    let summary = format!("The clock of {name} {finding}.");
    Some(Condition::new(Topic::Clock, Severity::Warning, summary, fix).on(name).about(subject))
}

fn in_words(span: Offset) -> String {
    let units = [(DAY, "days"), (HOUR, "hours"), (MINUTE, "minutes")];
    let (unit, name) = units.into_iter().find(|(unit, _)| span >= 2 * unit).unwrap_or((SECOND, "seconds"));
    format!("{} {name}", (span + unit / 2) / unit)
}

/// Whether the node has tried to compare its clock with the voters' clocks. Always true on a single server.
pub fn is_checked(node: &NodeContext) -> bool {
    *node.state::<Clock>().is_checked.borrow()
}

/// Returns once [`is_checked`] is true.
pub async fn checked(node: &NodeContext) {
    let mut changes = node.state::<Clock>().is_checked.subscribe();
    // The node owns the sender, so this cannot fail.
    let _ = changes.wait_for(|is_checked| *is_checked).await;
}

/// Accepts the system clock on an operator's word. Returns `false` if the cluster contradicts it.
pub async fn confirm(node: &NodeContext) -> bool {
    let is_confirmed = update(node, |state| state.keeper.confirm(system_offset()));
    // The server may stop before the next round. A failure to write becomes a health condition.
    let _is_saved = save_if_due(node, &mut None).await.is_ok();
    is_confirmed
}

/// This node's response to [`ReadClock`].
pub fn reading(node: &NodeContext) -> ClockReading {
    let keeper = keeper_of(node);
    let expiry = keeper.settled().map(|times| time_at(times.expiry));
    ClockReading { system: time_at(system_offset()), now: time_at(keeper.now()), expiry }
}

/// Follows the clocks and saves the time, until it is dropped.
pub async fn run(node: Arc<NodeContext>, cluster: Option<Arc<Cluster>>) {
    let mut next_vote = Instant::now();
    let mut last_save = None;
    let round = async || {
        match &cluster {
            None => update(&node, |state| state.keeper.observe_alone(system_offset())),
            // The voters refuse the tasks of a node that is not up.
            Some(_) if !node.lease.holds() => {
                update(&node, |state| state.keeper.observe_offline(system_offset()));
                next_vote = Instant::now();
            }
            Some(cluster) => {
                if Instant::now() >= next_vote || keeper_of(&node).needs_votes(system_offset()) {
                    compare(&node, cluster).await;
                    next_vote = Instant::now() + VOTE_INTERVAL;
                }
            }
        }
        save_if_due(&node, &mut last_save).await?;
        Ok(if is_checked(&node) { Next::Interval } else { Next::After(STARTUP_INTERVAL) })
    };
    Job::new("clock", READ_INTERVAL, Scope::EveryNode).run(&node, round).await;
}

async fn compare(node: &NodeContext, cluster: &Cluster) {
    let voters = cluster.groups().into_iter().next().map(|routes| routes.voters).unwrap_or_default();
    if voters == [node.node_id] {
        update(node, |state| state.keeper.observe_alone(system_offset()));
    } else {
        let responses = join_all(voters.iter().map(|voter| ask(node, *voter))).await;
        let votes: Vec<Vote> = responses.into_iter().flatten().collect();
        update(node, |state| state.keeper.observe_votes(system_offset(), &votes, voters.len()));
    }
    node.state::<Clock>().is_checked.send_replace(true);
}

/// `None` if the voter is unreachable or slow.
async fn ask(node: &NodeContext, voter: NodeId) -> Option<Vote> {
    if voter == node.node_id {
        return Some(Vote { system: system_offset(), settled: None });
    }
    if !node.links.is_connected(voter) {
        return None;
    }
    let began = boot_time();
    let reply = node.links.request(voter, ReadClock {}, VOTE_TIMEOUT).await;
    let Ok(ClockReading { system, now, expiry }) = reply else { return None };
    let settled = expiry.map(|expiry| Times { now: offset_of(now), expiry: offset_of(expiry) });
    let vote = Vote { system: offset_of(system), settled };
    // If this process was frozen meanwhile, the response is stale although the request has not timed out.
    (boot_time().saturating_sub(began) <= 2 * VOTE_TIMEOUT).then_some(vote)
}

/// `last` has the times that were last saved, and the [`boot_time`] at which they are saved again.
async fn save_if_due(node: &NodeContext, last: &mut Option<(Times, Duration)>) -> anyhow::Result<()> {
    let Some(times) = keeper_of(node).settled() else { return Ok(()) };
    if last.is_some_and(|(saved, due)| boot_time() < due && !times.has_jumped(saved)) {
        return Ok(());
    }
    *last = Some((times, boot_time() + Duration::from_micros(SAVE_INTERVAL.unsigned_abs())));
    let Some(path) = saved::path(&node.config()) else { return Ok(()) };
    let written = tokio::task::spawn_blocking(move || saved::write(&path, times)).await?;
    node.incidents().update(Incident::ClockFile, "", written.err());
    Ok(())
}
