//! Counts the frames and socket writes of each lane.

use std::sync::atomic::{AtomicU64, Ordering};

use crate::link::frame::Lane;

/// The data that this process has sent on one lane, to all peers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LaneTraffic {
    /// The lane.
    pub lane: Lane,
    /// Number of tasks, requests, responses and acknowledgements.
    pub frames: u64,
    /// Number of writes, each with one or more frames or with a heartbeat.
    pub writes: u64,
}

/// The counters of a node, in the order of [`Lane::KEPT`].
#[derive(Default)]
pub(crate) struct Traffic([Row; Lane::KEPT.len()]);

#[derive(Default)]
struct Row {
    frames: AtomicU64,
    writes: AtomicU64,
}

impl Traffic {
    pub(crate) fn count_write(&self, lane: Lane, frames: u64) {
        if let Some((_, row)) = Lane::KEPT.into_iter().zip(&self.0).find(|(kept, _)| *kept == lane) {
            row.frames.fetch_add(frames, Ordering::Relaxed);
            row.writes.fetch_add(1, Ordering::Relaxed);
        }
    }

    pub(crate) fn all(&self) -> Vec<LaneTraffic> {
        let rows = Lane::KEPT.into_iter().zip(&self.0);
        rows.map(|(lane, row)| LaneTraffic {
            lane,
            frames: row.frames.load(Ordering::Relaxed),
            writes: row.writes.load(Ordering::Relaxed),
        })
        .collect()
    }
}
