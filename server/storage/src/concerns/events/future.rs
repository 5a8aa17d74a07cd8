//! Repairs chunks with a future time. Lanes expire in order, so one such chunk would keep all later events.

use althing_cluster::wire;
use bytes::Bytes;

use super::LOG;
use super::log::{Chunk, EventLog, HEAD_KEY, WATCH_LANE};
use crate::concern::prelude::*;
use crate::concern::within;

/// The number of chunks that one query examines, or one change lowers.
const PAGE_CHUNKS: usize = 128;

/// Examines a page of the log for chunks [in the future](Timestamp::is_future).
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct FindFutureEvents {
    /// [`FutureEvents::next`] of the previous page.
    pub after: Option<Bytes>,
    /// The current time.
    pub now: Timestamp,
}

/// The response to [`FindFutureEvents`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct FutureEvents {
    /// The keys of the chunks that were found.
    pub chunks: Vec<Bytes>,
    /// The last key that was examined; `None` after the last page.
    pub next: Option<Bytes>,
}

impl Lookup for FindFutureEvents {
    type Answer = FutureEvents;

    fn read(&self, rows: &Rows) -> Result<FutureEvents, Fault> {
        // This key lies between the head and the first chunk.
        let start = [LOG.kind(), 0];
        let after = self.after.as_deref().unwrap_or(start.as_slice());
        let page = rows.scan(HEAD_KEY, Some(after), PAGE_CHUNKS, |key, value| {
            let (time, _): (Timestamp, _) =
                wire::decode_first(&value).map_err(|error| Fault::row(&key, &error))?;
            Ok((key, time))
        })?;
        let next = page.get(PAGE_CHUNKS - 1).map(|(key, _)| key.clone());
        let future = page.into_iter().filter(|(_, time)| time.is_future(self.now));
        Ok(FutureEvents { chunks: future.map(|(key, _)| key).collect(), next })
    }
}

/// Lowers the times of chunks and their events to `now`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LowerEventTimes {
    /// See [`FutureEvents::chunks`].
    pub chunks: Vec<Bytes>,
    /// The current time.
    pub now: Timestamp,
}

impl Apply for LowerEventTimes {
    type Outcome = ();
    const NEEDED_SPACE: SpaceLevel = SpaceLevel::Routes;

    fn check(&self) -> Result<(), StorageError> {
        within("list of ids", self.chunks.len(), PAGE_CHUNKS)
    }

    fn apply(self, rows: &mut Tx<'_, '_>) -> Result<(), Refusal> {
        let mut log = EventLog::read(&*rows)?;
        for key in self.chunks.iter().filter(|key| LOG.has(key)) {
            let (Some(&lane), Some(old)) = (key.get(1), rows.get(key)?) else { continue };
            let mut chunk: Chunk = decode(key, &old)?;
            chunk.time = chunk.time.min(self.now);
            for (_, entry) in &mut chunk.entries {
                entry.time = entry.time.min(Some(self.now));
            }
            let new = wire::encode(&chunk).map_err(|error| Fault::row(key, &error))?;
            if lane != WATCH_LANE {
                let totals = log.lane_mut(lane);
                totals.bytes = (totals.bytes + new.len() as u64).saturating_sub(old.len() as u64);
                totals.oldest = totals.oldest.min(Some(self.now));
            }
            rows.put_bytes(key.to_vec(), new);
        }
        Ok(rows.put(HEAD_KEY.to_vec(), &log)?)
    }
}
