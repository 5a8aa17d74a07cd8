//! The step of a room that has occupants on other servers: its rows and its stanzas for them are one commit.

use std::ops::Range;

use althing_proto::jid::Jid;
use althing_proto::stream::server::Pair;
use bytes::Bytes;

use super::{CreateOrEndRoom, OVERFLOWS};
use crate::concern::prelude::*;
use crate::concerns::outbox::{self, OutboundRow, OutboxLimits};
use crate::outcomes::RoomCopiesStored;

/// Commits a step of a room, and appends its stanzas to the outboxes. Returns the result for each of `outboxes`; `None` if the
/// room has another revision, and nothing is changed then.
///
/// Each stanza and each address is in the command once, so its size does not grow with their product.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CommitRoomAndSend {
    /// The changes of the room.
    pub step: CreateOrEndRoom,
    /// The stanzas, as XML elements that declare their own namespaces.
    pub stanzas: Vec<Bytes>,
    /// The copies for each other server.
    pub outboxes: Vec<RoomCopies>,
    /// The outboxes that were full in earlier steps, and whose occupants the room has not yet removed.
    pub overflows: Vec<Pair>,
    /// The time of the step.
    pub stamp: Timestamp,
    /// The capacity of each outbox.
    pub limits: OutboxLimits,
}

/// The stanzas of a step for one other server.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RoomCopies {
    /// The outbox.
    pub pair: Pair,
    /// The clients that get any of the stanzas.
    pub receivers: Vec<Jid>,
    /// One row of the outbox each, in order.
    pub rows: Vec<RoomCopy>,
}

/// A stanza for some clients of one other server.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RoomCopy {
    /// An index into [`CommitRoomAndSend::stanzas`].
    pub stanza: usize,
    /// Indexes into [`RoomCopies::receivers`].
    pub to: Vec<Range<usize>>,
    /// Whether the stanza tells a client that it has left. It can use twice the capacity, since a full outbox causes such stanzas.
    pub is_last: bool,
}

impl Apply for CommitRoomAndSend {
    type Outcome = Option<Vec<RoomCopiesStored>>;

    fn needed_space(&self) -> SpaceLevel {
        self.step.needed_space()
    }

    fn apply(self, rows: &mut Tx<'_, '_>) -> Result<Self::Outcome, Refusal> {
        let CommitRoomAndSend { step, stanzas, outboxes, mut overflows, stamp, limits } = self;
        let room = step.commit.room.clone();
        let has_head = step.commit.head.is_some();
        if !step.apply(rows)? {
            return Ok(None);
        }

        let with_reserve = OutboxLimits {
            rows: limits.rows.saturating_mul(2),
            bytes: limits.bytes.saturating_mul(2),
            rows_per_sender: limits.rows_per_sender.saturating_mul(2),
        };
        let mut results = Vec::new();
        for RoomCopies { pair, receivers, rows: copies } in outboxes {
            let mut result = RoomCopiesStored::default();
            for copy in copies {
                if result.is_full && !copy.is_last {
                    continue;
                }
                let Some(xml) = stanzas.get(copy.stanza) else { continue };
                let to = copy.to.into_iter().filter_map(|range| receivers.get(range)).flatten().cloned();
                let row =
                    OutboundRow { from: room.clone().into(), to: to.collect(), stamp, xml: xml.clone() };
                match outbox::append(rows, &pair, &row, if copy.is_last { with_reserve } else { limits })? {
                    Some(number) => result.last = Some(number),
                    None => result.is_full = true,
                }
            }
            if result.is_full && !overflows.contains(&pair) {
                overflows.push(pair);
            }
            results.push(result);
        }

        let key = OVERFLOWS.of(&room);
        if has_head && !overflows.is_empty() {
            rows.put(key, &overflows)?;
        } else if rows.get(&key)?.is_some() {
            rows.remove(key);
        }
        Ok(Some(results))
    }
}

/// The outboxes that have refused stanzas of a room. The occupants behind them have missed events, and have to leave.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct GetRoomOverflows {
    /// The room.
    pub room: BareJid,
}

impl Lookup for GetRoomOverflows {
    type Answer = Vec<Pair>;

    fn read(&self, rows: &Rows) -> Result<Vec<Pair>, Fault> {
        Ok(rows.read(&OVERFLOWS.of(&self.room))?.unwrap_or_default())
    }
}
