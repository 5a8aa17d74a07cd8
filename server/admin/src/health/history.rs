//! The conditions of the last days, for `althing health --since`: keeps this node's journal, and combines those of all nodes.

use std::path::Path;
use std::time::Duration;

use bytes::Bytes;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;
use tracing::{info, warn};

use althing_base::config::Backend;
use althing_cluster::task::ReadHealthHistory;
use althing_cluster::tick;
use althing_engine::core::context::NodeContext;
use althing_proto::time::Timestamp;
use althing_services::conditions::Condition;
use althing_services::state_file;
use althing_services::values::Time;

use super::exchange::{self, READ_TIMEOUT, state};
use super::journal::{Episode, Journal, Period, RETENTION};
use super::report::HealthStatus;
use crate::operations::Operations;

/// The node's journal, in the data directory.
const JOURNAL_FILE: &str = "conditions.json";
/// A new episode is saved within this time.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Otherwise only the times advance, and a stop may lose this much of them.
const SAVE_INTERVAL: Duration = Duration::from_secs(20);

/// The conditions of a period.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct HealthHistory {
    /// The current result.
    pub status: HealthStatus,
    /// The start of the period.
    pub since: Time,
    /// The conditions, ordered by their beginning.
    pub episodes: Vec<HealthEpisode>,
    /// The times of which no responding node has records.
    pub gaps: Vec<HealthGap>,
    /// If set, some episodes up to this time were dropped for lack of space.
    pub incomplete_until: Option<Time>,
    /// Members that have sent no records.
    pub silent_nodes: Vec<String>,
}

impl HealthHistory {
    /// How far back the nodes remember.
    pub const RETENTION: Duration = RETENTION;
}

/// A time in which a condition had one severity.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct HealthEpisode {
    /// Its first wording, or the current one while it lasts.
    pub condition: Condition,
    /// When it was first seen.
    pub began: Time,
    /// When it was last seen. Null while it lasts.
    pub ended: Option<Time>,
}

/// More than a minute without records.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct HealthGap {
    /// Its start.
    pub began: Time,
    /// Its end.
    pub ended: Time,
}

/// Returns the conditions of the last `length` of time, or as far back as the nodes remember.
pub(crate) async fn read_history(operations: &Operations, length: Duration) -> HealthHistory {
    let node = &operations.node;
    let (report, journals) = tokio::join!(Box::pin(exchange::read(operations)), Box::pin(ask_peers(node)));

    let mut silent_nodes = Vec::from_iter((operations.status)().members.into_iter().map(|it| it.name));
    silent_nodes.retain(|name| *name != node.config().node.name);
    let mut journal = state(node).journal.clone();
    for (name, theirs) in journals {
        silent_nodes.retain(|silent| *silent != name);
        journal.merge(theirs);
    }

    let now = node.now();
    let length_ms = length.min(RETENTION).as_secs() * 1_000;
    let since = Timestamp::from_millis(now.as_millis().saturating_sub(length_ms));
    let window = Period { first: since, last: now };
    journal.record(&report.conditions, now);

    let gaps = journal.gaps(window);
    journal.episodes.retain(|episode| episode.period.overlaps(window));
    journal.episodes.sort_by_key(|episode| episode.period.first);
    HealthHistory {
        status: report.status,
        since: Time(since),
        episodes: journal.episodes.into_iter().map(|it| describe(it, &report.conditions, now)).collect(),
        gaps: gaps.iter().map(|gap| HealthGap { began: Time(gap.first), ended: Time(gap.last) }).collect(),
        incomplete_until: journal.incomplete_until.filter(|until| *until >= since).map(Time),
        silent_nodes,
    }
}

/// PURE: `episode` as the API shows it, given the `current` conditions.
fn describe(episode: Episode, current: &[Condition], now: Timestamp) -> HealthEpisode {
    let began = Time(episode.period.first);
    match current.iter().find(|found| episode.is_about(found)) {
        Some(found) if episode.period.last >= now => {
            HealthEpisode { condition: found.clone(), began, ended: None }
        }
        _ => HealthEpisode { condition: episode.condition, began, ended: Some(Time(episode.period.last)) },
    }
}

/// The journal of each other node that sends one, with its name. A node of 0.9.0 has none.
async fn ask_peers(node: &NodeContext) -> Vec<(String, Journal)> {
    let peers = exchange::connected_peers(node);
    let mut journals = Vec::new();
    for (peer, reply) in node.links.request_each(peers, &ReadHealthHistory {}, READ_TIMEOUT).await {
        // The history names the nodes without a reply.
        let Ok(bytes) = reply else { continue };
        let name = node.links.name(peer);
        match serde_json::from_slice(&bytes) {
            Ok(journal) => journals.push((name, journal)),
            Err(error) => warn!(member = name, %error, "cannot parse a node's health history"),
        }
    }
    journals
}

/// This node's journal, as the reply to another node.
///
/// # Errors
/// It cannot be encoded.
pub fn encode_journal(node: &NodeContext) -> serde_json::Result<Bytes> {
    let journal = state(node).journal.clone();
    Ok(serde_json::to_vec(&journal)?.into())
}

/// Keeps the journal across restarts. Runs until it is dropped.
pub(super) async fn persist(node: &NodeContext) {
    if node.config().storage.backend == Backend::Memory {
        return;
    }

    let file = node.config().node.data_dir.join(JOURNAL_FILE);
    match state_file::load(&file).await {
        Ok(saved) => state(node).journal.merge(saved),
        // This is expected after a power loss, because the file is not synced. The history shows the gap.
        Err(error) => {
            info!(path = %file.display(), %error, "the health history cannot be read, and starts empty")
        }
    }

    let mut saved_episodes = 0;
    let mut saved_at = Instant::now();
    loop {
        tick::wait(CHECK_INTERVAL).await;
        let episodes = state(node).journal.episodes.len();
        if episodes != saved_episodes || saved_at.elapsed() >= SAVE_INTERVAL {
            save(node, &file).await;
            saved_episodes = episodes;
            saved_at = Instant::now();
        }
    }
}

/// Disk problems have their own conditions, so a failure is not a warning.
async fn save(node: &NodeContext, file: &Path) {
    let journal = state(node).journal.clone();
    if let Err(error) = state_file::save(file, &journal).await {
        info!(path = %file.display(), %error, "the health history cannot be saved");
    }
}
