//! Recent samples of sessions, messages and delay, for the charts of the console. Each node keeps its own in memory.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use althing_base::metrics::Direction;
use althing_cluster::task::{ReadHistory, TaskReply};
use althing_cluster::wire;
use althing_engine::core::context::NodeContext;
use althing_proto::stanza::{Kind, MessageType};

/// The time between two samples, in seconds.
pub const INTERVAL_S: u64 = 5;
/// The number of samples that a node keeps.
const MAX_SAMPLES: usize = 360;
/// How long another node may take to answer.
const ANSWER_TIMEOUT: Duration = Duration::from_millis(700);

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

/// The samples of this node, the oldest first.
#[derive(Default)]
pub(crate) struct History(Mutex<Vec<Sample>>);

/// The samples of this node.
pub fn of_node(node: &NodeContext) -> Vec<Sample> {
    node.state::<History>().0.lock().clone()
}

/// The samples of each running node, or `None` if it does not answer in time.
pub async fn of_all_nodes(node: &NodeContext) -> Vec<Option<Vec<Sample>>> {
    let others = node.nodes_up().into_iter().filter(|member| *member != node.node_id);
    let replies = node.links.ask_each(others, &ReadHistory {}.into(), ANSWER_TIMEOUT).await;
    let others = replies.into_iter().map(|(_, reply)| match reply {
        Ok(TaskReply::ReadHistory(bytes)) => wire::decode::<Vec<Sample>>(&bytes).ok(),
        _ => None,
    });
    others.chain([Some(of_node(node))]).collect()
}

/// Takes the samples, at the same times on all nodes.
pub async fn run(node: Arc<NodeContext>) {
    let mut before = Sample::default();
    loop {
        let now_ms = node.now().as_millis();
        let time_s = (now_ms / 1_000 / INTERVAL_S + 1) * INTERVAL_S;
        tokio::time::sleep(Duration::from_millis(time_s * 1_000 - now_ms)).await;
        if time_s == before.time_s {
            continue;
        }
        let total = Sample {
            time_s,
            sessions: node.sessions.len() as u64,
            messages: node.metrics.stanzas(Kind::Message(MessageType::Normal), Direction::In),
            measured: node.metrics.stored_messages.wait_count(),
            delay_s: node.metrics.stored_messages.wait_seconds(),
        };
        let mut samples = node.state::<History>().0.lock();
        if samples.len() >= MAX_SAMPLES {
            samples.remove(0);
        }
        samples.push(Sample {
            messages: total.messages.saturating_sub(before.messages),
            measured: total.measured.saturating_sub(before.measured),
            delay_s: total.delay_s - before.delay_s,
            ..total
        });
        before = total;
    }
}
