//! The outboxes: stanzas for other servers, until these have confirmed them.

use althing_proto::jid::Jid;
use althing_proto::stream::server::Pair;
use althing_proto::time::Timestamp;
use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::concern::{Refusal, Tx};
use crate::keyspace::Keyspace;

pub(crate) const ROWS: &[Keyspace] = &[];

/// A stanza in the outbox of a pair of domains.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct OutboundRow {
    /// The sender, which gets the error if the stanza cannot be delivered.
    pub from: Jid,
    /// The receivers, each of which gets a copy with its address. Empty: the stanza has its receiver.
    pub to: Vec<Jid>,
    /// When the server accepted the stanza.
    pub stamp: Timestamp,
    /// The stanza as an XML element that declares its own namespaces.
    pub xml: Bytes,
}

/// The capacity of an outbox.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct OutboxLimits {
    /// Maximum number of rows.
    pub rows: u32,
    /// Maximum size of all rows, in bytes.
    pub bytes: u64,
    /// Maximum number of rows of one account or room.
    pub rows_per_sender: u32,
}

/// Appends a row, as a part of any change. Returns its number; `None` if the outbox is full, and nothing is written then.
pub(crate) fn append(
    rows: &mut Tx<'_, '_>,
    pair: &Pair,
    row: &OutboundRow,
    limits: OutboxLimits,
) -> Result<Option<u64>, Refusal> {
    // SKELETON(outbox)
    let _ = (rows, pair, row, limits);
    Ok(None)
}
