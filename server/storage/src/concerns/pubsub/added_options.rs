//! The options of a node that are stored apart from its configuration, whose encoding never changes.

use althing_proto::pubsub::AccessModel;

use super::{ConfigureNode, MAX_NODE_NAME_BYTES, NodeName, PubsubNode, check_sizes, node_key, within};
use crate::concern::prelude::*;
use crate::keyspace::{Keyspace, RowContent};
use crate::outcomes::Imported;

/// `0xd8` owner length(node, u16) node: the [`AddedNodeOptions`], once they have differed from the default ones.
pub(super) const ADDED_OPTIONS: Keyspace = Keyspace::of_users(0xd8, RowContent::Data);

/// Maximum size of the language and the contacts together, in bytes.
const MAX_TEXT_BYTES: usize = 4 << 10;

/// Options of XEP-0060 §16.4.4. The default describes a node of release 0.7.0.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct AddedNodeOptions {
    /// Whether subscribers get messages of type `normal` instead of headlines.
    pub has_normal_notifications: bool,
    /// Whether only available subscribers are notified.
    pub is_presence_based: bool,
    /// Whether requests to subscribe are refused.
    pub refuses_subscriptions: bool,
    /// Maximum size of a payload in bytes. `None`: only the server's limits apply.
    pub max_payload_bytes: Option<u32>,
    /// The default language of the items, or empty.
    pub language: String,
    /// The addresses to ask about the node.
    pub contacts: Vec<String>,
}

impl AddedNodeOptions {
    fn check(&self) -> Result<(), StorageError> {
        let bytes = self.language.len() + self.contacts.iter().map(String::len).sum::<usize>();
        check_sizes(&[("note", bytes, MAX_TEXT_BYTES)])
    }
}

/// As [`ConfigureNode`], and also writes the added options.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ConfigureWholeNode {
    /// The node.
    pub node: ConfigureNode,
    /// Its added options.
    pub added: AddedNodeOptions,
}

impl Apply for ConfigureWholeNode {
    type Outcome = bool;

    fn check(&self) -> Result<(), StorageError> {
        self.node.check()?;
        self.added.check()
    }

    fn apply(self, rows: &mut Tx<'_, '_>) -> Result<bool, Refusal> {
        let key = within(&ADDED_OPTIONS, &self.node.node.owner, &self.node.node.node);
        if !self.node.apply(rows)? {
            return Ok(false);
        }
        // A row with default values stays, so that a repeated import does not undo the owner's change.
        rows.put(key, &self.added)?;
        Ok(true)
    }
}

/// Gives an imported node its added options. Options that the node already has are kept.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ImportNodeOptions {
    /// The node.
    pub name: NodeName,
    /// Its creator in the source, if it belongs to a service. A node with another creator is not changed.
    pub creator: Option<BareJid>,
    /// Its access model in the source. As with imported items, a node with another one is not changed.
    pub access: AccessModel,
    /// The options.
    pub added: AddedNodeOptions,
}

impl Apply for ImportNodeOptions {
    type Outcome = Vec<Imported>;

    fn check(&self) -> Result<(), StorageError> {
        check_sizes(&[("name", self.name.node.len(), MAX_NODE_NAME_BYTES)])?;
        self.added.check()
    }

    fn apply(self, rows: &mut Tx<'_, '_>) -> Result<Vec<Imported>, Refusal> {
        let NodeName { owner, node } = &self.name;
        let stored: Option<PubsubNode> = rows.read(&node_key(owner, node))?;
        if !stored.is_some_and(|stored| stored.creator == self.creator && stored.config.access == self.access)
        {
            return Ok(vec![Imported::Conflict]);
        }
        let key = within(&ADDED_OPTIONS, owner, node);
        let outcome = match rows.read::<AddedNodeOptions>(&key)? {
            Some(existing) if existing == self.added => Imported::Known,
            Some(_) => Imported::Conflict,
            None => {
                rows.put(key, &self.added)?;
                Imported::Added
            }
        };
        Ok(vec![outcome])
    }
}

/// The added options of several nodes, in the same order. A node that does not exist has the default ones.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct GetAddedNodeOptions {
    /// The nodes.
    pub nodes: Vec<NodeName>,
}

impl Lookup for GetAddedNodeOptions {
    type Answer = Vec<AddedNodeOptions>;

    fn read(&self, rows: &Rows) -> Result<Self::Answer, Fault> {
        let options = |name: &NodeName| rows.read(&within(&ADDED_OPTIONS, &name.owner, &name.node));
        self.nodes.iter().map(|name| Ok(options(name)?.unwrap_or_default())).collect()
    }
}
