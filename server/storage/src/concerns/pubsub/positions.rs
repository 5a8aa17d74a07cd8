//! Changes of items that get a position in the order of the store. Their notifications take different ways through the cluster, and
//! the position tells a receiver which one is the later.
//!
//! Only positions of the same owner are comparable. They keep increasing when a node or its owner is deleted and created again.

use super::oldest::{self, Step};
use super::{DeletePubsubNode, PublishItem, PubsubNode, RetractItems, node_key};
use crate::concern::prelude::*;
use crate::concerns::counters::Counter;
use crate::keyspace::{Keyspace, RowContent};
use crate::outcomes::ItemsChanged;

/// `3`: the shared row of [`COUNTER`]. Only sessions compare positions, so a backup does not need it.
pub(super) const POSITION: Keyspace = Keyspace::of_nobody(b'3', RowContent::Data).left_out();
/// Until a node learns that the upgrade is complete, it labels last items with the shared value. The headroom keeps that value below
/// all buckets, so that such an item cannot make later notifications look outdated.
pub(super) const COUNTER: Counter = Counter { shared: POSITION.kind(), headroom: 1 << 32 };

/// A change that subscribers are notified of.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum PubsubChange {
    /// Publishes an item.
    Publish(PublishItem),
    /// Deletes items.
    Retract(RetractItems),
    /// Deletes a node with its items.
    Delete(DeletePubsubNode),
}

impl PubsubChange {
    fn address(&self) -> (&BareJid, &str) {
        match self {
            PubsubChange::Publish(PublishItem { owner, node, .. })
            | PubsubChange::Retract(RetractItems { owner, node, .. })
            | PubsubChange::Delete(DeletePubsubNode { owner, node }) => (owner, node),
        }
    }
}

/// Makes a change and gives it the next position. Of the items beyond the limit of the node, a publication deletes one step:
/// [`TrimItems`](super::TrimItems) deletes the rest.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ChangeItems {
    /// The change.
    pub change: PubsubChange,
}

impl Apply for ChangeItems {
    type Outcome = ItemsChanged;

    fn check(&self) -> Result<(), StorageError> {
        match &self.change {
            PubsubChange::Publish(change) => change.check(),
            PubsubChange::Retract(change) => change.check(),
            PubsubChange::Delete(change) => change.check(),
        }
    }

    fn needed_space(&self) -> SpaceLevel {
        match &self.change {
            PubsubChange::Publish(change) => change.needed_space(),
            PubsubChange::Retract(change) => change.needed_space(),
            PubsubChange::Delete(change) => change.needed_space(),
        }
    }

    fn apply(self, rows: &mut Tx<'_, '_>) -> Result<ItemsChanged, Refusal> {
        let (owner, name) = self.change.address();
        let owner = owner.clone();
        let name = name.to_owned();
        let (is_done, retracted) = match self.change {
            PubsubChange::Publish(change) => (change.publish(rows, Step::SHORT)?, Vec::new()),
            PubsubChange::Retract(change) => (true, change.apply(rows)?),
            PubsubChange::Delete(change) => (change.apply(rows)?, Vec::new()),
        };
        if !is_done {
            return Ok(ItemsChanged::default());
        }
        let node: Option<PubsubNode> = rows.read(&node_key(&owner, &name))?;
        if let Some(node) = &node {
            oldest::record(rows, (&owner, &name), node)?;
        }
        let position = COUNTER.advance(rows, &POSITION.of(&owner))?;
        let subscriptions = node.map_or(0, |node| node.subscriptions);
        Ok(ItemsChanged { is_done, position: Some(position), retracted, subscriptions })
    }
}

/// The position that all owners share while a node runs a release without [`GetPubsubPositions`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct GetPubsubPosition {}

impl Lookup for GetPubsubPosition {
    type Answer = u64;

    fn read(&self, rows: &Rows) -> Result<u64, Fault> {
        Ok(rows.read(&[COUNTER.shared])?.unwrap_or(0))
    }
}

/// The current position of each owner. Later queries see at least the owner's changes up to it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct GetPubsubPositions {
    /// The accounts or services.
    pub owners: Vec<BareJid>,
}

impl Lookup for GetPubsubPositions {
    type Answer = Vec<u64>;

    fn read(&self, rows: &Rows) -> Result<Vec<u64>, Fault> {
        self.owners.iter().map(|owner| COUNTER.current(rows, &POSITION.of(owner))).collect()
    }
}
