//! A day of load and disk use, for the console. Each node keeps its own history outside the store, so it also covers outages.

use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use parking_lot::{Mutex, MutexGuard};
use serde::{Deserialize, Serialize};
use tokio::task::spawn_blocking;
use tokio::time::sleep;
use tracing::{debug, info};

use althing_base::config::Backend;
use althing_base::metrics::Direction;
use althing_cluster::node_id::NodeId;
use althing_cluster::task::ReadUsage;
use althing_cluster::wire;
use althing_engine::core::context::NodeContext;
use althing_proto::stanza::{Kind, MessageType};

use crate::{objectives, state_file};

/// The time between two samples, in seconds.
pub const INTERVAL_S: u64 = 5;
/// The periods of the day, in the data directory.
const HISTORY_FILE: &str = "history.json";
const SAVE_INTERVAL_S: u64 = 60;
/// How long another node may take to answer.
pub(crate) const ANSWER_TIMEOUT: Duration = Duration::from_millis(700);

/// One interval of a node. Nodes of different releases exchange it: fields never change.
#[derive(Debug, Clone, Copy, Default, Serialize, Deserialize)]
pub struct Sample {
    /// The end of the interval, in seconds since 1970: a multiple of [`INTERVAL_S`].
    pub time_s: u64,
    /// The sessions at that time.
    pub sessions: u64,
    /// The messages from clients.
    pub messages: u64,
    /// The stored messages whose delay was measured.
    pub measured: u64,
    /// The sum of these delays, in seconds.
    pub delay_s: f64,
}

/// The sum of the samples in one period. Nodes exchange and save it: fields never change.
#[derive(Debug, Clone, Copy, Default, Serialize, Deserialize)]
pub struct Period {
    /// Its start, in seconds since 1970.
    pub start_s: u64,
    /// The number of samples, each of which covers [`INTERVAL_S`].
    pub samples: u64,
    /// The sum of their session counts.
    pub sessions: u64,
    /// The messages from clients.
    pub messages: u64,
    /// The stored messages whose delay was measured.
    pub measured: u64,
    /// The sum of these delays, in seconds.
    pub delay_s: f64,
    /// The lowest free disk space, if it was measured.
    pub free_bytes: Option<u64>,
}

impl Period {
    /// A period without samples.
    pub fn empty(start_s: u64) -> Self {
        Period { start_s, ..Period::default() }
    }

    /// Adds another node's figures for the same time.
    pub fn add_concurrent(&mut self, other: &Period) {
        self.samples = self.samples.max(other.samples);
        self.sessions += other.sessions;
        self.messages += other.messages;
        self.measured += other.measured;
        self.delay_s += other.delay_s;
        self.free_bytes = self.free_bytes.into_iter().chain(other.free_bytes).min();
    }
}

/// The length and resolution of a history.
#[derive(Debug, Clone, Copy)]
pub struct Span {
    period_s: u64,
    periods: u64,
}

impl Span {
    /// 30 minutes of single samples.
    pub const HALF_HOUR: Span = Span { period_s: INTERVAL_S, periods: 360 };
    /// 24 hours in periods of 5 minutes.
    pub const DAY: Span = Span { period_s: 300, periods: 288 };

    /// Its length in seconds.
    pub fn length_s(self) -> u64 {
        self.period_s * self.periods
    }

    /// The starts of its periods in ascending order, if the latest sample was taken at `end_s`.
    pub fn starts(self, end_s: u64) -> impl Iterator<Item = u64> {
        (0..self.periods).rev().filter_map(move |age| self.start_of(end_s).checked_sub(age * self.period_s))
    }

    /// A sample describes the interval before its time.
    fn start_of(self, time_s: u64) -> u64 {
        time_s.saturating_sub(1) / self.period_s * self.period_s
    }

    /// PURE: adds a sample to its period. Eviction is by count and not by age, so a clock jump cannot erase the history.
    fn record(self, periods: &mut Vec<Period>, sample: Sample, free_bytes: Option<u64>) {
        let Sample { time_s, sessions, messages, measured, delay_s } = sample;
        let start_s = self.start_of(time_s);
        let mut period = Period { start_s, samples: 1, sessions, messages, measured, delay_s, free_bytes };
        if let Some(index) = periods.iter().rposition(|earlier| earlier.start_s == start_s) {
            let earlier = periods.remove(index);
            // A complete period recurs only if the clock was set back, and then starts over.
            if earlier.samples < self.period_s / INTERVAL_S {
                period.add_concurrent(&earlier);
                period.samples = earlier.samples + 1;
            }
        }
        periods.push(period);
        if periods.len() as u64 > self.periods {
            periods.remove(0);
        }
    }
}

/// The disk that holds a node's data directory. Nodes exchange it: fields never change.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub struct DiskUse {
    /// The size of the file system.
    pub total_bytes: u64,
    /// The free space, without the part that compactions of the store can need.
    pub free_bytes: u64,
    /// The size of the store, which is elsewhere if it is PostgreSQL.
    pub store_bytes: u64,
}

/// The history and disk use of one node. Nodes exchange it: fields never change.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct Usage {
    /// The name of the node.
    pub name: String,
    /// The periods of [`Span::HALF_HOUR`], in the order in which they were recorded.
    pub recent: Vec<Period>,
    /// The same for [`Span::DAY`].
    pub day: Vec<Period>,
    /// The latest measurement, if any.
    pub disk: Option<DiskUse>,
}

impl Usage {
    fn record(&mut self, sample: Sample) {
        let free_bytes = self.disk.map(|disk| disk.free_bytes);
        Span::HALF_HOUR.record(&mut self.recent, sample, free_bytes);
        Span::DAY.record(&mut self.day, sample, free_bytes);
    }
}

/// The [`Usage`] in the node's context.
#[derive(Default)]
pub(crate) struct History(Mutex<Usage>);

fn state(node: &NodeContext) -> MutexGuard<'_, Usage> {
    node.state::<History>().0.lock()
}

/// The usage of this node.
pub fn usage(node: &NodeContext) -> Usage {
    let own = state(node).clone();
    Usage { name: node.config().node.name.clone(), ..own }
}

/// The usage of each running node that responds in time.
pub async fn usage_of_all_nodes(node: &NodeContext) -> Vec<Usage> {
    let requests: Vec<_> = node.nodes_up().into_iter().map(|member| usage_of(node, member)).collect();
    join_all(requests).await.into_iter().flatten().collect()
}

async fn usage_of(node: &NodeContext, member: NodeId) -> Option<Usage> {
    if member == node.node_id {
        return Some(usage(node));
    }
    let reply = node.links.request(member, ReadUsage {}, ANSWER_TIMEOUT).await.ok()?;
    wire::decode(&reply).ok()
}

/// This node's samples of the last half hour. A node of 0.9.0 requests them while it does not know this node's protocol version.
pub fn of_node(node: &NodeContext) -> Vec<Sample> {
    let sample = |&Period { start_s, sessions, messages, measured, delay_s, .. }: &Period| Sample {
        time_s: start_s + INTERVAL_S,
        sessions,
        messages,
        measured,
        delay_s,
    };
    state(node).recent.iter().map(sample).collect()
}

/// Records the history, and the last hour of the objectives. Runs until it is dropped.
pub async fn run(node: Arc<NodeContext>) {
    tokio::join!(record_usage(Arc::clone(&node)), objectives::take_samples(&node));
}

/// Records the history, and keeps it across restarts.
async fn record_usage(node: Arc<NodeContext>) {
    if node.config().storage.backend == Backend::Memory {
        return take_samples(&node).await;
    }
    let file = node.config().node.data_dir.join(HISTORY_FILE);
    match state_file::load(&file).await {
        Ok(day) => state(&node).day = day,
        // This is expected after a power loss, because the file is not synced.
        Err(error) => {
            info!(path = %file.display(), %error, "the chart history cannot be read, and starts empty")
        }
    }
    // Separate loops, so that a stalled disk leaves no gap in the charts.
    tokio::join!(take_samples(&node), watch_disk(&node, &file));
}

/// Takes the samples, at the same times on all nodes.
async fn take_samples(node: &NodeContext) {
    let totals = |time_s| Sample {
        time_s,
        sessions: node.sessions.len() as u64,
        messages: node.metrics.stanzas(Kind::Message(MessageType::Normal), Direction::In),
        measured: node.metrics.stored_messages.wait_count(),
        delay_s: node.metrics.stored_messages.wait_seconds(),
    };

    let mut before = totals(0);
    loop {
        let now_ms = node.now().as_millis();
        let time_s = (now_ms / 1_000 / INTERVAL_S + 1) * INTERVAL_S;
        sleep(Duration::from_millis(time_s * 1_000 - now_ms)).await;
        if time_s == before.time_s {
            continue;
        }

        let total = totals(time_s);
        state(node).record(Sample {
            messages: total.messages.saturating_sub(before.messages),
            measured: total.measured.saturating_sub(before.measured),
            delay_s: total.delay_s - before.delay_s,
            ..total
        });
        before = total;
    }
}

/// Measures the disk, and saves the day to `file`. Disk problems have their own health conditions, so failures are not warnings.
async fn watch_disk(node: &NodeContext, file: &Path) {
    let mut saved_round = None;
    loop {
        let disk = measure_disk(node).await;
        state(node).disk = disk.inspect_err(|error| debug!(%error, "cannot measure disk usage")).ok();
        let round = state(node).recent.last().map(|latest| latest.start_s / SAVE_INTERVAL_S);
        if round != saved_round {
            saved_round = round;
            let day = state(node).day.clone();
            if let Err(error) = state_file::save(file, &day).await {
                info!(path = %file.display(), %error, "the chart history cannot be saved");
            }
        }
        sleep(Duration::from_secs(INTERVAL_S)).await;
    }
}

async fn measure_disk(node: &NodeContext) -> io::Result<DiskUse> {
    let directory = node.config().node.data_dir.clone();
    let stat = spawn_blocking(move || rustix::fs::statvfs(&directory)).await??;
    let available = stat.f_bavail.saturating_mul(stat.f_frsize);
    Ok(DiskUse {
        total_bytes: stat.f_blocks.saturating_mul(stat.f_frsize),
        free_bytes: available.saturating_sub(node.storage.engine.compaction_bytes()),
        store_bytes: node.metrics.storage_size_bytes(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    const DAY_S: u64 = 86_400;

    fn record(usage: &mut Usage, from_s: u64, length_s: u64) {
        for step in 1..=length_s / INTERVAL_S {
            usage.record(Sample { time_s: from_s + step * INTERVAL_S, messages: 2, ..Sample::default() });
        }
    }

    #[test]
    fn a_day_is_kept_and_survives_a_clock_jump() {
        let mut usage = Usage::default();
        record(&mut usage, 0, DAY_S + 600);
        assert!(usage.day.iter().map(|period| period.start_s).eq(Span::DAY.starts(DAY_S + 600)));
        record(&mut usage, 400 * DAY_S, 300);
        record(&mut usage, DAY_S, 600);
        assert_eq!((usage.recent.len(), usage.day.len(), usage.day[0].start_s), (360, 288, 900));
        assert!(usage.day.iter().all(|period| (period.samples, period.messages) == (60, 120)));
    }

    #[test]
    fn the_encoding_never_changes() {
        let day = vec![Period {
            start_s: 1,
            samples: 2,
            sessions: 3,
            messages: 4,
            measured: 5,
            delay_s: 0.0,
            free_bytes: Some(6),
        }];
        let disk = Some(DiskUse { total_bytes: 9, free_bytes: 8, store_bytes: 7 });
        let bytes = wire::encode(&Usage { name: "a".to_owned(), recent: Vec::new(), day, disk }).unwrap();
        assert_eq!(bytes, [1, b'a', 0, 1, 1, 2, 3, 4, 5, 0, 0, 0, 0, 0, 0, 0, 0, 1, 6, 1, 9, 8, 7]);
    }
}
