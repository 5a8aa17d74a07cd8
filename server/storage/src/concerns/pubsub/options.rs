//! The [options](NodeOptions) of nodes, and the search for items that have expired.

use althing_proto::pubsub::NodeOptions;

use super::oldest::{self, Step};
use super::{PubsubItem, PubsubNode, PutPubsubNode, item_key, node_key, within};
use crate::concern::prelude::*;
use crate::keyspace::{self, Keyspace, RowContent};

/// `2` owner length(node, u16) node: the [`NodeOptions`], unless they are the default ones.
pub(super) const OPTIONS: Keyspace = Keyspace::of_users(b'2', RowContent::Data);

/// Maximum number of nodes that one search for expired items looks at.
const NODES_PER_SEARCH: usize = 500;

/// The options of a node.
pub(super) fn read(rows: &impl ReadRows, (owner, name): (&BareJid, &str)) -> Result<NodeOptions, Fault> {
    Ok(rows.read(&within(&OPTIONS, owner, name))?.unwrap_or_default())
}

/// The address of a node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeName {
    /// The owner.
    pub owner: BareJid,
    /// The node.
    pub node: String,
}

impl NodeName {
    /// The node that a row of [`OPTIONS`] belongs to.
    fn of_key(key: &[u8]) -> Result<Self, Fault> {
        let parsed = || {
            // The owner ends with the second NUL.
            let (end, _) = key.iter().enumerate().filter(|(_, byte)| **byte == 0).nth(1)?;
            let (owner, rest) = key.split_at_checked(end + 1)?;
            let node = std::str::from_utf8(rest.get(size_of::<u16>()..)?).ok()?.to_owned();
            Some(NodeName { owner: keyspace::user(owner)?, node })
        };
        parsed()
            .ok_or_else(|| Fault::Row(format!("the row {:?} names no node", String::from_utf8_lossy(key))))
    }
}

/// As [`PutPubsubNode`], and also writes the options. Of the items beyond a new limit it deletes one step:
/// [`TrimItems`](super::TrimItems) deletes the rest.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ConfigureNode {
    /// The node.
    pub node: PutPubsubNode,
    /// Its options.
    pub options: NodeOptions,
}

impl Apply for ConfigureNode {
    type Outcome = bool;

    fn check(&self) -> Result<(), StorageError> {
        self.node.check()
    }

    fn apply(self, rows: &mut Tx<'_, '_>) -> Result<bool, Refusal> {
        let key = within(&OPTIONS, &self.node.owner, &self.node.node);
        if !self.node.put(rows, Step::SHORT)? {
            return Ok(false);
        }
        if self.options == NodeOptions::default() {
            rows.take(key)?;
        } else {
            rows.put(key, &self.options)?;
        }
        Ok(true)
    }
}

/// A node and its options.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct GetConfiguredNode {
    /// The owner.
    pub owner: BareJid,
    /// The node.
    pub node: String,
}

impl Lookup for GetConfiguredNode {
    type Answer = Option<(PubsubNode, NodeOptions)>;

    fn read(&self, rows: &Rows) -> Result<Self::Answer, Fault> {
        rows.between_batches(|tree| {
            let options = read(tree, (&self.owner, &self.node))?;
            Ok(tree.read(&node_key(&self.owner, &self.node))?.map(|node| (node, options)))
        })
    }
}

/// The options of several nodes, in the same order. A node that does not exist has the default ones.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct GetNodeOptions {
    /// The nodes.
    pub nodes: Vec<NodeName>,
}

impl Lookup for GetNodeOptions {
    type Answer = Vec<NodeOptions>;

    fn read(&self, rows: &Rows) -> Result<Self::Answer, Fault> {
        let options = |name: &NodeName| rows.read(&within(&OPTIONS, &name.owner, &name.node));
        self.nodes.iter().map(|name| Ok(options(name)?.unwrap_or_default())).collect()
    }
}

/// One step of the search for nodes whose oldest item has expired.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct FindExpiredItems {
    /// Where the previous step has ended; `None` for the first one.
    pub after: Option<NodeName>,
    /// The current time.
    pub now: Timestamp,
}

/// The answer to [`FindExpiredItems`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ExpiredNodes {
    /// The nodes with expired items.
    pub nodes: Vec<NodeName>,
    /// Where the next step begins; `None` after the last one.
    pub next: Option<NodeName>,
}

impl Lookup for FindExpiredItems {
    type Answer = ExpiredNodes;

    fn read(&self, rows: &Rows) -> Result<ExpiredNodes, Fault> {
        let after = self.after.as_ref().map(|after| within(&OPTIONS, &after.owner, &after.node));
        let found: Vec<(NodeName, NodeOptions)> =
            rows.scan(&[OPTIONS.kind()], after.as_deref(), NODES_PER_SEARCH, |key, value| {
                Ok((NodeName::of_key(&key)?, decode(&key, &value)?))
            })?;
        let next = found.get(NODES_PER_SEARCH - 1).map(|(name, _)| name.clone());

        let mut nodes = Vec::new();
        for (name, options) in found.into_iter().filter(|(_, options)| options.item_expire_s.is_some()) {
            let oldest = rows.between_batches(|tree| {
                let first = oldest::lower_bound(tree, (&name.owner, &name.node))?;
                let key = |number| item_key(&name.owner, &name.node, number);
                let row = tree.range(key(first)..=key(u64::MAX)).next().transpose()?;
                row.map(|(key, value)| decode::<PubsubItem>(&key, &value)).transpose()
            })?;
            if oldest.is_some_and(|item| options.has_expired(item.stamp, self.now)) {
                nodes.push(name);
            }
        }
        Ok(ExpiredNodes { nodes, next })
    }
}
