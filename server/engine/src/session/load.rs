//! The load that an account or a room causes on this node, added up until `busiest.rs` takes it at the end of a minute.

use std::cmp::Reverse;
use std::collections::HashMap;
use std::ops::AddAssign;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use althing_proto::jid::BareJid;

/// In a ranking, this many bytes weigh as much as one stanza.
const BYTES_PER_STANZA: u128 = 1_024;
/// And this many as much as a microsecond of work.
const BYTES_PER_WORK_MICRO: u128 = 8;

/// The traffic and the work in some time. Nodes exchange this type, so it never changes.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Load {
    /// Messages, presence and IQs from the account, or to the room.
    pub stanzas: u64,
    /// Their size.
    pub bytes: u64,
    /// The processor time, as `workload.rs` estimates it.
    pub work: Duration,
}

impl Load {
    /// The number by which loads are ranked.
    pub fn weight(self) -> u128 {
        let traffic = u128::from(self.stanzas) * BYTES_PER_STANZA + u128::from(self.bytes);
        traffic + self.work.as_micros() * BYTES_PER_WORK_MICRO
    }
}

impl AddAssign for Load {
    fn add_assign(&mut self, other: Load) {
        self.stanzas = self.stanzas.saturating_add(other.stanzas);
        self.bytes = self.bytes.saturating_add(other.bytes);
        self.work = self.work.saturating_add(other.work);
    }
}

/// The load of one account or room in one minute.
#[derive(Debug, Clone)]
pub(super) struct Sample {
    pub(super) jid: Arc<BareJid>,
    pub(super) load: Load,
    /// When the first part of it was counted.
    pub(super) first: Instant,
}

/// What happens to a [`Tally`] when it is read.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Reading {
    /// The minute continues.
    Peek,
    /// The minute is over.
    Take,
}

/// The load of the current minute.
#[derive(Debug, Default)]
pub(super) struct Tally {
    load: Load,
    first: Option<Instant>,
}

impl Tally {
    pub(super) fn add(&mut self, load: Load, now: Instant) {
        if load != Load::default() {
            self.load += load;
            self.first.get_or_insert(now);
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.first.is_none()
    }

    pub(super) fn read(&mut self, jid: &Arc<BareJid>, reading: Reading) -> Option<Sample> {
        let sample = Sample { first: self.first?, jid: Arc::clone(jid), load: self.load };
        if reading == Reading::Take {
            *self = Tally::default();
        }
        Some(sample)
    }
}

/// The `count` samples with the most load.
pub(super) fn heaviest(mut samples: Vec<Sample>, count: usize) -> Vec<Sample> {
    if samples.len() > count {
        samples.select_nth_unstable_by_key(count, |sample| Reverse(sample.load.weight()));
        samples.truncate(count);
    }
    samples.shrink_to_fit();
    samples
}

/// The load of one room. The room looks it up once, and then shares no lock with other rooms.
#[derive(Debug, Default)]
pub struct RoomLoad(Mutex<Tally>);

impl RoomLoad {
    /// Counts the load of a step.
    pub fn add(&self, load: Load, now: Instant) {
        self.0.lock().add(load, now);
    }
}

/// The loads of the rooms that run on this node, or did so in this minute.
#[derive(Debug, Default)]
pub struct RoomLoads(Mutex<HashMap<Arc<BareJid>, Arc<RoomLoad>>>);

impl RoomLoads {
    /// Returns the load of a room. The room must exist, so that requests to invented addresses use no memory.
    pub fn register(&self, room: &BareJid) -> Arc<RoomLoad> {
        Arc::clone(self.0.lock().entry(Arc::new(room.clone())).or_default())
    }

    /// The rooms that have had load in this minute.
    pub(super) fn samples(&self, reading: Reading) -> Vec<Sample> {
        let mut samples = Vec::new();
        self.0.lock().retain(|room, load| {
            // This is checked first, because a room that is still running can add load after it was read.
            let is_running = Arc::strong_count(load) > 1;
            samples.extend(load.0.lock().read(room, reading));
            is_running || reading == Reading::Peek
        });
        samples
    }
}
