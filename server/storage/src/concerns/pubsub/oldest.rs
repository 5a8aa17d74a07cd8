//! Deletes the oldest items of a node: in steps, and without a search through the rows that were deleted before.
//!
//! An engine keeps a mark for each deleted row until its next compaction, and a search walks over these marks. A node that replaces its
//! items again and again has thousands of them before its oldest item. So a row records where the items begin.

use super::{
    ITEMS, PubsubItem, PubsubNode, Used, delete_payload, item_key, node_key, number_key, options, within,
    write_node,
};
use crate::concern::prelude::*;
use crate::keyspace::{Keyspace, RowContent, number_in};

/// `1` owner length(node, u16) node: no item has a lower number than this one. Only changes of protocol version 4 write it.
pub(super) const OLDEST: Keyspace = Keyspace::of_users(b'1', RowContent::Data);

/// Maximum number of items that one step deletes.
pub const ITEMS_PER_STEP: u32 = 200;

/// How much one change may delete.
#[derive(Debug, Clone, Copy)]
pub(super) struct Step {
    items: u32,
    bytes: u64,
}

impl Step {
    /// A few milliseconds of work. Replicas must delete the same rows, so the values never change.
    pub(super) const SHORT: Step = Step { items: ITEMS_PER_STEP, bytes: 4 << 20 };
    /// For changes that have to delete everything at once.
    pub(super) const UNLIMITED: Step = Step { items: u32::MAX, bytes: u64::MAX };
}

/// A number that no item of the node is below.
pub(super) fn lower_bound(rows: &impl ReadRows, (owner, name): (&BareJid, &str)) -> Result<u64, Fault> {
    Ok(rows.read(&within(&OLDEST, owner, name))?.unwrap_or(1))
}

/// Records where the items of the node begin now.
pub(super) fn record(
    rows: &mut Tx<'_, '_>,
    (owner, name): (&BareJid, &str),
    node: &PubsubNode,
) -> Result<(), Fault> {
    let before = lower_bound(rows, (owner, name))?;
    let oldest = match node.items {
        0 => None,
        _ => rows.next(&within(&ITEMS, owner, name), &item_key(owner, name, before.saturating_sub(1)))?,
    };
    let now = oldest.map_or(Ok(node.last + 1), |(key, _)| number_in(&key))?;
    if now == before { Ok(()) } else { rows.put(within(&OLDEST, owner, name), &now) }
}

/// Deletes the oldest items while the node has more than `keep` and the oldest one `is_due`. Returns their number. The caller writes
/// the node.
pub(super) fn delete_while(
    rows: &mut Tx<'_, '_>,
    (owner, name): (&BareJid, &str),
    node: &mut PubsubNode,
    step: Step,
    keep: u32,
    is_due: impl Fn(&PubsubItem) -> bool,
) -> Result<u32, Fault> {
    if node.items <= keep {
        return Ok(0);
    }

    let prefix = within(&ITEMS, owner, name);
    let mut after = item_key(owner, name, lower_bound(rows, (owner, name))?.saturating_sub(1));
    let mut deleted = 0;
    let mut bytes = 0;
    while node.items > keep
        && deleted < step.items
        && bytes < step.bytes
        && let Some((key, value)) = rows.next(&prefix, &after)?
    {
        let item: PubsubItem = decode(&key, &value)?;
        if !is_due(&item) {
            break;
        }

        rows.remove(key.clone());
        rows.remove(number_key(owner, name, &item.id));
        delete_payload(rows, (owner, name), &item)?;
        node.subtract(name, &item);
        deleted += 1;
        bytes += item.bytes(name);
        after = key;
    }
    Ok(deleted)
}

/// Deletes the oldest items beyond what `most` and the configuration of the node permit. The caller writes the node.
pub(super) fn delete_excess(
    rows: &mut Tx<'_, '_>,
    address: (&BareJid, &str),
    node: &mut PubsubNode,
    most: u32,
    step: Step,
) -> Result<u32, Fault> {
    let keep = node.config.max_items.min(most);
    delete_while(rows, address, node, step, keep, |_| true)
}

/// Deletes some of the oldest items of a node, at most [`ITEMS_PER_STEP`]. Returns their number: the caller repeats the change until
/// it is 0.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TrimItems {
    /// The owner.
    pub owner: BareJid,
    /// The node.
    pub node: String,
    /// The revision of the node. Nothing is deleted if it has another one.
    pub seen: u64,
    /// How many items stay in any case.
    pub keep: u32,
    /// If set, only items are deleted that have expired at this time.
    pub now: Option<Timestamp>,
}

impl Apply for TrimItems {
    type Outcome = u32;
    const NEEDED_SPACE: SpaceLevel = SpaceLevel::Nothing;

    fn apply(self, rows: &mut Tx<'_, '_>) -> Result<u32, Refusal> {
        let address = (&self.owner, self.node.as_str());
        let found = rows.read::<PubsubNode>(&node_key(&self.owner, &self.node))?;
        let Some(mut node) = found.filter(|node| node.revision == self.seen) else { return Ok(0) };
        let used = Used::by(Some(&node));
        let options = options::read(rows, address)?;
        let is_due = |item: &PubsubItem| self.now.is_none_or(|now| options.has_expired(item.stamp, now));
        let deleted = delete_while(rows, address, &mut node, Step::SHORT, self.keep, is_due)?;
        if deleted > 0 {
            record(rows, address, &node)?;
            write_node(rows, address, node.creator.as_ref(), used, Some(&node))?;
        }
        Ok(deleted)
    }
}
