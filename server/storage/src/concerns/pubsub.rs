//! Pubsub nodes and their items (XEP-0060). The owner is an account (XEP-0163), or the domain of a pubsub service.
//!
//! Who may do what is decided before a change is sent. A change names the revision of the node that the decision is based
//! on, and does nothing if the node has changed since.

mod added_options;
mod large_items;
pub(super) mod memberships;
mod oldest;
mod options;
mod positions;
#[cfg(test)]
mod tests;

use std::collections::BTreeSet;

use althing_proto::jid::Jid;
use althing_proto::pubsub::{Affiliation, NodeConfig};
use bytes::Bytes;

use crate::concern::Tree;
use crate::concern::prelude::*;
use crate::concerns::documents::delete_document;
use crate::concerns::subscriptions;
use crate::keyspace::{Keyspace, RowContent, push_user};
pub use added_options::{AddedNodeOptions, ConfigureWholeNode, GetAddedNodeOptions, ImportNodeOptions};
pub use large_items::{DropItemParts, ItemUpload, PutItemPart};
pub use memberships::ListServiceAffiliations;
pub use oldest::{ITEMS_PER_STEP, TrimItems};
pub use options::{
    ConfigureNode, ExpiredNodes, FindExpiredItems, GetConfiguredNode, GetNodeOptions, NodeName,
};
pub use positions::{ChangeItems, GetPubsubPosition, GetPubsubPositions, PubsubChange};

/// `v` owner node: the [`PubsubNode`].
pub(crate) const NODES: Keyspace = Keyspace::of_users(b'v', RowContent::Data);
/// `y` owner length(node, u16) node number(u64): the [`PubsubItem`].
pub(super) const ITEMS: Keyspace = Keyspace::of_users(b'y', RowContent::Data);
/// `j` owner length(node, u16) node id: the number of the item.
const ITEM_NUMBERS: Keyspace = Keyspace::of_users(b'j', RowContent::Data);
/// `C` owner creator: what the creator's nodes [use](Used).
pub(super) const USED: Keyspace = Keyspace::of_users(b'C', RowContent::Data);
pub(crate) const ROWS: &[Keyspace] = &[
    NODES,
    ITEMS,
    ITEM_NUMBERS,
    USED,
    memberships::MEMBERSHIPS,
    oldest::OLDEST,
    options::OPTIONS,
    added_options::ADDED_OPTIONS,
    positions::POSITION,
];

/// Maximum size of the name of a node or item, in bytes.
pub(crate) const MAX_NODE_NAME_BYTES: usize = 1 << 10;
/// Maximum size of a payload within its item, in bytes. Larger ones are documents.
pub(crate) const MAX_ITEM_BYTES: usize = 48 << 10;
/// What a row counts as, besides its texts: the addresses in its key, and the overhead of the store.
const ROW_BYTES: usize = 64;
/// Maximum number of affiliations of a node.
pub const MAX_NODE_USERS: usize = 500;
/// Maximum size of the ids and payloads of one answer, in bytes. One item is always returned.
const MAX_ANSWER_BYTES: usize = 1 << 20;
/// An answer of at most this size has space for any item, so nothing was left out of it.
const COMPLETE_ANSWER_BYTES: usize = MAX_ANSWER_BYTES - MAX_ITEM_BYTES - MAX_NODE_NAME_BYTES;
/// Maximum number of nodes in one answer.
const NODES_PER_PAGE: usize = 100;
/// Up to this many nodes of an owner are read by their names. For more, reading all nodes of the owner is cheaper.
const MAX_NODES_BY_NAME: usize = 24;

/// A node without its items.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct PubsubNode {
    /// The configuration.
    pub config: NodeConfig,
    /// Users with an affiliation. The owner of the account is not among them.
    pub affiliations: Vec<(BareJid, Affiliation)>,
    /// The user who has created the node at a pubsub service. `None` for the nodes of an account.
    pub creator: Option<BareJid>,
    /// Increases with each change of the configuration and of the affiliations.
    pub revision: u64,
    /// The number of subscriptions.
    pub subscriptions: u32,
    /// What they use, in bytes.
    pub subscription_bytes: u64,
    /// The number of items.
    pub items: u32,
    /// What they use, in bytes.
    pub bytes: u64,
    /// The number of the item that was published last.
    pub last: u64,
}

impl PubsubNode {
    fn add(&mut self, name: &str, item: &PubsubItem) {
        self.items += 1;
        self.bytes += item.bytes(name);
    }

    fn subtract(&mut self, name: &str, item: &PubsubItem) {
        self.items = self.items.saturating_sub(1);
        self.bytes = self.bytes.saturating_sub(item.bytes(name));
    }
}

/// An item.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PubsubItem {
    /// Its id, unique within the node.
    pub id: String,
    /// Who has published it.
    pub publisher: Jid,
    /// When it was published.
    pub stamp: Timestamp,
    /// The payload as an XML element that declares its own namespaces. Empty if there is none, or if it is a document.
    pub payload: Bytes,
    /// The size of the payload in bytes if it is stored as the [document](Self::document) of the item, else 0.
    pub document_bytes: u32,
    /// Its number within the node, which increases with each publication. The store sets it.
    pub number: u64,
}

impl PubsubItem {
    /// The name of the document with the payload of this item.
    pub fn document(node: &str, id: &str) -> String {
        // XML has no NUL, so no other node and id have the same name.
        format!("pubsub\0{node}\0{id}")
    }

    /// The size of the item in an answer.
    fn answer_bytes(&self) -> usize {
        self.id.len() + self.payload.len()
    }

    /// What the item uses in the node `name`. It has two rows, both with its id.
    fn bytes(&self, name: &str) -> u64 {
        let texts = self.payload.len() + self.publisher.as_str().len();
        (texts + 2 * row_bytes(name, &self.id)) as u64 + u64::from(self.document_bytes)
    }
}

/// What a row of the node `name` for `text` counts as.
pub(super) fn row_bytes(name: &str, text: &str) -> usize {
    name.len() + text.len() + ROW_BYTES
}

/// What the nodes of one creator use of the owner's limits.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub(super) struct Used {
    nodes: u32,
    bytes: u64,
    /// Counted separately, so that subscribers cannot prevent the creator from publishing.
    pub(super) subscription_bytes: u64,
}

impl Used {
    pub(super) fn by(node: Option<&PubsubNode>) -> Used {
        node.map_or(Used::default(), |node| Used {
            nodes: 1,
            bytes: node.bytes,
            subscription_bytes: node.subscription_bytes,
        })
    }
}

/// Writes or deletes a node that has used `before`. Returns what all nodes of its creator use now.
pub(super) fn write_node(
    rows: &mut Tx<'_, '_>,
    (owner, name): (&BareJid, &str),
    creator: Option<&BareJid>,
    before: Used,
    after: Option<&PubsubNode>,
) -> Result<Used, Fault> {
    let mut key = USED.of(owner);
    push_user(&mut key, creator.unwrap_or(owner));
    let all = rows.read::<Used>(&key)?.unwrap_or_default();
    let now = Used::by(after);
    let used = Used {
        nodes: (all.nodes + now.nodes).saturating_sub(before.nodes),
        bytes: (all.bytes + now.bytes).saturating_sub(before.bytes),
        subscription_bytes: (all.subscription_bytes + now.subscription_bytes)
            .saturating_sub(before.subscription_bytes),
    };
    match used.nodes {
        0 => rows.remove(key),
        _ if used != all => rows.put(key, &used)?,
        _ => {}
    }

    match after {
        Some(node) => rows.put(node_key(owner, name), node)?,
        None => rows.remove(node_key(owner, name)),
    }
    Ok(used)
}

pub(super) fn node_key(owner: &BareJid, node: &str) -> Vec<u8> {
    [NODES.of(owner), node.as_bytes().to_vec()].concat()
}

/// The prefix of all rows of a node. It contains the length of the name, so no name is a prefix of another.
pub(super) fn within(kind: &Keyspace, owner: &BareJid, node: &str) -> Vec<u8> {
    let length = u16::try_from(node.len()).unwrap_or(u16::MAX).to_be_bytes();
    [kind.of(owner).as_slice(), &length, node.as_bytes()].concat()
}

pub(super) fn item_key(owner: &BareJid, node: &str, number: u64) -> Vec<u8> {
    [within(&ITEMS, owner, node).as_slice(), &number.to_be_bytes()].concat()
}

pub(super) fn number_key(owner: &BareJid, node: &str, id: &str) -> Vec<u8> {
    [within(&ITEM_NUMBERS, owner, node).as_slice(), id.as_bytes()].concat()
}

fn check_sizes(sizes: &[(&'static str, usize, usize)]) -> Result<(), StorageError> {
    match sizes.iter().find(|(_, size, limit)| size > limit) {
        Some(&(what, size, limit)) => Err(StorageError::TooLarge { what, size, limit }),
        None => Ok(()),
    }
}

/// Creates a node, or changes all but its items. Returns `false` if the node is not as the caller has seen it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PutPubsubNode {
    /// The owner.
    pub owner: BareJid,
    /// The name of the node; at most [`MAX_NODE_NAME_BYTES`].
    pub node: String,
    /// The revision of the node; `None` if it does not exist yet.
    pub seen: Option<u64>,
    /// The configuration.
    pub config: NodeConfig,
    /// Users with an affiliation; at most [`MAX_NODE_USERS`].
    pub affiliations: Vec<(BareJid, Affiliation)>,
    /// The user who creates the node at a pubsub service. Without effect for a node that exists.
    pub creator: Option<BareJid>,
    /// How many nodes the creator may have.
    pub limit: u32,
    /// How many items the server keeps in a node, even if the configuration permits more.
    pub most_items: u32,
}

impl Apply for PutPubsubNode {
    type Outcome = bool;

    fn check(&self) -> Result<(), StorageError> {
        let NodeConfig { title, description, payload_type, groups, .. } = &self.config;
        let texts = title.len() + description.len() + payload_type.len();
        check_sizes(&[
            ("name", self.node.len(), MAX_NODE_NAME_BYTES),
            ("note", texts + groups.iter().map(String::len).sum::<usize>(), MAX_NODE_NAME_BYTES * 8),
            ("entry", self.affiliations.len(), MAX_NODE_USERS),
        ])
    }

    fn apply(self, rows: &mut Tx<'_, '_>) -> Result<bool, Refusal> {
        self.put(rows, oldest::Step::UNLIMITED)
    }
}

impl PutPubsubNode {
    /// Makes the change, and deletes as many items beyond the new limit as `step` permits.
    fn put(self, rows: &mut Tx<'_, '_>, step: oldest::Step) -> Result<bool, Refusal> {
        need_owner(rows, &self.owner)?;
        let before: Option<PubsubNode> = rows.read(&node_key(&self.owner, &self.node))?;
        if before.as_ref().map(|node| node.revision) != self.seen {
            return Ok(false);
        }
        let is_new = before.is_none();
        let used = Used::by(before.as_ref());
        let before = before.unwrap_or(PubsubNode { creator: self.creator, ..PubsubNode::default() });
        let address = (&self.owner, self.node.as_str());
        memberships::change_affiliations(rows, address, &before.affiliations, &self.affiliations)?;
        let mut node = PubsubNode {
            config: self.config,
            affiliations: self.affiliations,
            revision: before.revision + 1,
            ..before
        };
        oldest::delete_excess(rows, address, &mut node, self.most_items, step)?;
        let used = write_node(rows, (&self.owner, &self.node), node.creator.as_ref(), used, Some(&node))?;
        match is_new && used.nodes > self.limit {
            true => Err(StorageError::Full { what: "rows", limit: u64::from(self.limit) }.into()),
            false => Ok(true),
        }
    }
}

/// Refuses a change for an account that does not exist. A pubsub service needs no account.
fn need_owner(rows: &Tx<'_, '_>, owner: &BareJid) -> Result<(), Refusal> {
    match owner.node() {
        Some(_) => rows.need_account(owner),
        None => Ok(()),
    }
}

/// Publishes an item, in place of an older one with the same id. Returns `false` if the node is not as the caller has seen
/// it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PublishItem {
    /// The owner.
    pub owner: BareJid,
    /// The node.
    pub node: String,
    /// The revision of the node.
    pub seen: u64,
    /// The item.
    pub item: PubsubItem,
    /// The earlier parts of a payload that is stored as a document. The item contains its last part.
    pub upload: Option<ItemUpload>,
    /// How many bytes the items in all nodes of the creator may use.
    pub limit: u64,
    /// How many items the server keeps in a node, even if the configuration permits more.
    pub most_items: u32,
}

impl Apply for PublishItem {
    type Outcome = bool;

    fn check(&self) -> Result<(), StorageError> {
        check_sizes(&[
            ("name", self.item.id.len(), MAX_NODE_NAME_BYTES),
            ("value", self.item.payload.len(), MAX_ITEM_BYTES),
        ])
    }

    fn apply(self, rows: &mut Tx<'_, '_>) -> Result<bool, Refusal> {
        self.publish(rows, oldest::Step::UNLIMITED)
    }
}

impl PublishItem {
    /// Makes the change, and deletes as many items beyond the limit as `step` permits.
    fn publish(mut self, rows: &mut Tx<'_, '_>, step: oldest::Step) -> Result<bool, Refusal> {
        let address = (&self.owner, self.node.as_str());
        let found = rows.read::<PubsubNode>(&node_key(&self.owner, &self.node))?;
        let Some(mut node) = found.filter(|node| node.revision == self.seen) else { return Ok(false) };
        let used = Used::by(Some(&node));
        // The new document replaces that of an older item with this id, which is therefore not deleted.
        let has_document = self.upload.is_some();
        if let Some(upload) = self.upload.take()
            && !upload.seal(rows, address, &mut self.item)?
        {
            return Ok(false);
        }
        delete_item(rows, address, &mut node, &self.item.id, has_document)?;
        node.add(&self.node, &self.item);
        node.last += 1;
        self.item.number = node.last;
        rows.put(number_key(&self.owner, &self.node, &self.item.id), &node.last)?;
        rows.put(item_key(&self.owner, &self.node, node.last), &self.item)?;
        oldest::delete_excess(rows, address, &mut node, self.most_items, step)?;
        let used = write_node(rows, address, node.creator.as_ref(), used, Some(&node))?;
        match used.bytes > self.limit {
            true => Err(StorageError::Full { what: "bytes", limit: self.limit }.into()),
            false => Ok(true),
        }
    }
}

/// Deletes the payload of a deleted item if it is a document.
fn delete_payload(
    rows: &mut Tx<'_, '_>,
    (owner, name): (&BareJid, &str),
    item: &PubsubItem,
) -> Result<(), Fault> {
    match item.document_bytes {
        0 => Ok(()),
        _ => delete_document(rows, owner, &PubsubItem::document(name, &item.id)),
    }
}

/// Deletes one item. Returns whether it existed.
fn delete_item(
    rows: &mut Tx<'_, '_>,
    (owner, name): (&BareJid, &str),
    node: &mut PubsubNode,
    id: &str,
    keeps_document: bool,
) -> Result<bool, Fault> {
    let of_item = number_key(owner, name, id);
    let Some(number) = rows.read::<u64>(&of_item)? else { return Ok(false) };
    let key = item_key(owner, name, number);
    if let Some(item) = rows.read::<PubsubItem>(&key)? {
        node.subtract(name, &item);
        if !keeps_document {
            delete_payload(rows, (owner, name), &item)?;
        }
    }
    rows.remove(key);
    rows.remove(of_item);
    Ok(true)
}

/// Deletes items. Returns the indexes of those ids that existed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RetractItems {
    /// The owner.
    pub owner: BareJid,
    /// The node.
    pub node: String,
    /// The ids; `None` for all items. Then the answer is empty.
    pub ids: Option<Vec<String>>,
    /// The account that has published the items. The `ids` of other items are ignored. `None`: whoever has published them.
    pub publisher: Option<BareJid>,
}

impl Apply for RetractItems {
    type Outcome = Vec<u32>;
    const NEEDED_SPACE: SpaceLevel = SpaceLevel::Nothing;

    fn apply(self, rows: &mut Tx<'_, '_>) -> Result<Vec<u32>, Refusal> {
        let found = rows.read::<PubsubNode>(&node_key(&self.owner, &self.node))?;
        let Some(mut node) = found else { return Ok(Vec::new()) };
        let used = Used::by(Some(&node));
        let mut found = Vec::new();
        match &self.ids {
            None => {
                delete_items(rows, (&self.owner, &self.node), &mut node)?;
            }
            Some(ids) => {
                for (index, id) in (0..).zip(ids) {
                    if !is_published_by(rows, (&self.owner, &self.node), id, self.publisher.as_ref())? {
                        continue;
                    }
                    if delete_item(rows, (&self.owner, &self.node), &mut node, id, false)? {
                        found.push(index);
                    }
                }
            }
        }
        write_node(rows, (&self.owner, &self.node), node.creator.as_ref(), used, Some(&node))?;
        Ok(found)
    }
}

/// Whether the item is one of this `publisher`. True for all items if there is none.
fn is_published_by(
    rows: &Tx<'_, '_>,
    (owner, name): (&BareJid, &str),
    id: &str,
    publisher: Option<&BareJid>,
) -> Result<bool, Fault> {
    let Some(publisher) = publisher else { return Ok(true) };
    let Some(number) = rows.read::<u64>(&number_key(owner, name, id))? else { return Ok(false) };
    let item: Option<PubsubItem> = rows.read(&item_key(owner, name, number))?;
    Ok(item.is_some_and(|item| item.publisher.to_bare() == *publisher))
}

/// Deletes all items of a node. The caller writes the node.
fn delete_items(
    rows: &mut Tx<'_, '_>,
    address: (&BareJid, &str),
    node: &mut PubsubNode,
) -> Result<(), Fault> {
    oldest::delete_while(rows, address, node, oldest::Step::UNLIMITED, 0, |_| true)?;
    (node.items, node.bytes) = (0, 0);
    Ok(())
}

/// Deletes a node with its items and subscriptions. Returns whether it existed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeletePubsubNode {
    /// The owner.
    pub owner: BareJid,
    /// The node.
    pub node: String,
}

impl Apply for DeletePubsubNode {
    type Outcome = bool;
    const NEEDED_SPACE: SpaceLevel = SpaceLevel::Nothing;

    fn apply(self, rows: &mut Tx<'_, '_>) -> Result<bool, Refusal> {
        let found: Option<PubsubNode> = rows.read(&node_key(&self.owner, &self.node))?;
        let Some(node) = found else { return Ok(false) };
        delete_node(rows, (&self.owner, &self.node), &node)?;
        Ok(true)
    }
}

fn delete_node(
    rows: &mut Tx<'_, '_>,
    (owner, name): (&BareJid, &str),
    node: &PubsubNode,
) -> Result<(), Fault> {
    delete_items(rows, (owner, name), &mut node.clone())?;
    if node.subscriptions > 0 {
        subscriptions::delete_all(rows, owner, name)?;
    }
    for kind in [&oldest::OLDEST, &options::OPTIONS, &added_options::ADDED_OPTIONS] {
        rows.take(within(kind, owner, name))?;
    }
    memberships::change_affiliations(rows, (owner, name), &node.affiliations, &[])?;
    write_node(rows, (owner, name), node.creator.as_ref(), Used::by(Some(node)), None)?;
    Ok(())
}

/// A node, without its [options](NodeConfig::options).
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct GetPubsubNode {
    /// The owner.
    pub owner: BareJid,
    /// The node.
    pub node: String,
}

impl Lookup for GetPubsubNode {
    type Answer = Option<PubsubNode>;

    fn read(&self, rows: &Rows) -> Result<Option<PubsubNode>, Fault> {
        rows.read(&node_key(&self.owner, &self.node))
    }
}

/// The nodes of an owner, sorted by name and without their [options](NodeConfig::options).
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ListPubsubNodes {
    /// The owner.
    pub owner: BareJid,
    /// The last node of the previous page; `None` for the first page.
    pub after: Option<String>,
    /// Maximum number of nodes.
    pub limit: u64,
}

impl ListPubsubNodes {
    /// All nodes of an owner.
    pub fn of(owner: &BareJid) -> Self {
        ListPubsubNodes { owner: owner.clone(), after: None, limit: u64::MAX }
    }
}

impl Lookup for ListPubsubNodes {
    type Answer = Page<(String, PubsubNode)>;

    fn read(&self, rows: &Rows) -> Result<Self::Answer, Fault> {
        let prefix = NODES.of(&self.owner);
        let after = self.after.as_ref().map(|after| node_key(&self.owner, after));
        Page::read(self.limit, NODES_PER_PAGE, |limit| {
            rows.scan(&prefix, after.as_deref(), limit, |key, value| {
                let name = String::from_utf8_lossy(key.get(prefix.len()..).unwrap_or_default());
                Ok((name.into_owned(), decode(&key, &value)?))
            })
        })
    }
}

impl Paginate for ListPubsubNodes {
    type Row = (String, PubsubNode);

    fn after(self, last: Option<&Self::Row>, limit: u64) -> Self {
        ListPubsubNodes { after: last.map(|(name, _)| name.clone()).or(self.after), limit, ..self }
    }

    fn limit(&self) -> u64 {
        self.limit
    }
}

/// The items that a query is for.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum ItemChoice {
    /// Those with these ids, in this order.
    Ids(Vec<String>),
    /// The last `limit` items, or the last before the item `before`.
    Last {
        /// The number of an item, which may be deleted by now.
        before: Option<u64>,
        /// The number of items.
        limit: u32,
    },
    /// The first `limit` items, or the first after the item `after`.
    First {
        /// The number of an item, which may be deleted by now.
        after: Option<u64>,
        /// The number of items.
        limit: u32,
    },
}

/// Items of a node, the oldest first. There may be fewer than requested if they are large.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReadItems {
    /// The owner.
    pub owner: BareJid,
    /// The node.
    pub node: String,
    /// Which items.
    pub choice: ItemChoice,
}

impl ReadItems {
    /// Whether items may have been left out of this answer because of its size.
    pub fn may_be_incomplete(found: &[PubsubItem]) -> bool {
        found.iter().map(PubsubItem::answer_bytes).sum::<usize>() > COMPLETE_ANSWER_BYTES
    }
}

/// Takes items until they exceed the limit of an answer.
fn take_items(
    items: impl Iterator<Item = Result<PubsubItem, Fault>>,
    limit: usize,
) -> Result<Vec<PubsubItem>, Fault> {
    let mut taken = Vec::new();
    let mut bytes = 0;
    for item in items.take(limit) {
        let item = item?;
        bytes += item.answer_bytes();
        if bytes > MAX_ANSWER_BYTES && !taken.is_empty() {
            break;
        }
        taken.push(item);
    }
    Ok(taken)
}

impl Lookup for ReadItems {
    type Answer = Vec<PubsubItem>;

    fn read(&self, rows: &Rows) -> Result<Vec<PubsubItem>, Fault> {
        let ReadItems { owner, node, choice } = self;
        rows.between_batches(|tree| {
            let number = |id: &String| tree.read::<u64>(&number_key(owner, node, id));
            let key = |number| item_key(owner, node, number);
            let item = |row: Result<(Bytes, Bytes), Fault>| {
                let (key, value) = row?;
                decode(&key, &value)
            };

            // The search begins at the oldest item and ends with the last one, not among the deleted rows around them.
            let of_node = node_key(owner, node);
            let state = tree.read::<PubsubNode>(&of_node)?.unwrap_or_default();
            // PostgreSQL sends the first items together with the node.
            let count = if tree.has_missed(&of_node) { u32::MAX } else { state.items };
            let oldest = oldest::lower_bound(tree, (owner, node))?;
            let most = |limit: u32| usize::try_from(limit.min(count)).unwrap_or(usize::MAX);

            match choice {
                ItemChoice::Ids(ids) => {
                    let items = ids.iter().filter_map(|id| match number(id) {
                        Ok(number) => tree.read(&key(number?)).transpose(),
                        Err(fault) => Some(Err(fault)),
                    });
                    take_items(items, usize::MAX)
                }
                ItemChoice::First { after, limit } => {
                    let first = after.unwrap_or(0).saturating_add(1).max(oldest);
                    let rows = tree.range(key(first)..=key(u64::MAX));
                    take_items(rows.map(item), most(*limit))
                }
                ItemChoice::Last { before, limit } => {
                    let end = before.unwrap_or(u64::MAX);
                    let rows = tree.range(key(oldest.min(end))..key(end)).rev();
                    let mut items = take_items(rows.map(item), most(*limit))?;
                    items.reverse();
                    Ok(items)
                }
            }
        })
    }
}

/// The last items of several nodes of several owners, in the order of the owners and then of the names. A large answer is incomplete:
/// [`ReadLastItems::rest`] continues it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReadLastItems {
    /// The owners.
    pub owners: Vec<BareJid>,
    /// The names of the nodes.
    pub nodes: Vec<String>,
}

/// The last item of a node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LastItem {
    /// The owner.
    pub owner: BareJid,
    /// The name of the node.
    pub name: String,
    /// The node, without its [options](NodeConfig::options).
    pub node: PubsubNode,
    /// The item.
    pub item: PubsubItem,
}

impl LastItem {
    /// Its size in an answer.
    fn answer_bytes(&self) -> usize {
        let users: usize = self.node.affiliations.iter().map(|(user, _)| user.as_str().len()).sum();
        self.item.answer_bytes() + self.name.len() + users
    }
}

impl ReadLastItems {
    /// The queries for what may have been left out of the answer `found`, in order.
    pub fn rest(self, found: &[LastItem]) -> Vec<ReadLastItems> {
        let is_large = found.iter().map(LastItem::answer_bytes).sum::<usize>() > COMPLETE_ANSWER_BYTES;
        if !is_large {
            return Vec::new();
        }
        let Some(last) = found.last() else { return Vec::new() };

        let nodes = self.nodes.iter().filter(|name| **name > last.name).cloned().collect();
        let of_last = ReadLastItems { owners: vec![last.owner.clone()], nodes };
        let owners = self.owners.into_iter().skip_while(|owner| *owner != last.owner);
        let owners = owners.filter(|owner| *owner != last.owner).collect();
        let rest = [of_last, ReadLastItems { owners, nodes: self.nodes }];
        rest.into_iter().filter(|query| !query.owners.is_empty() && !query.nodes.is_empty()).collect()
    }
}

/// The nodes of an owner that have these names, sorted by name.
fn named_nodes<'a>(
    tree: &Tree,
    owner: &BareJid,
    names: &BTreeSet<&'a str>,
) -> Result<Vec<(&'a str, PubsubNode)>, Fault> {
    let prefix = NODES.of(owner);
    let mut nodes = Vec::new();
    if names.len() <= MAX_NODES_BY_NAME {
        for name in names {
            let node: Option<PubsubNode> = tree.read(&[&prefix[..], name.as_bytes()].concat())?;
            nodes.extend(node.map(|node| (*name, node)));
        }
        return Ok(nodes);
    }
    for row in tree.scan_prefix(&prefix) {
        let (key, value) = row?;
        if let Some(name) = names.get(&*String::from_utf8_lossy(key.get(prefix.len()..).unwrap_or_default()))
        {
            nodes.push((*name, decode(&key, &value)?));
        }
    }
    Ok(nodes)
}

/// The newest item of a node. A search is needed only if the one that was published last is retracted.
fn last_item(
    tree: &Tree,
    (owner, name): (&BareJid, &str),
    node: &PubsubNode,
) -> Result<Option<PubsubItem>, Fault> {
    if node.items == 0 {
        return Ok(None);
    }
    let key = item_key(owner, name, node.last);
    let item: Option<PubsubItem> = tree.read(&key)?;
    if item.is_some() || tree.has_missed(&key) {
        return Ok(item);
    }
    let row = tree.range(item_key(owner, name, 0)..key).expecting(1).next_back().transpose()?;
    row.map(|(key, value)| decode(&key, &value)).transpose()
}

impl Lookup for ReadLastItems {
    type Answer = Vec<LastItem>;

    fn read(&self, rows: &Rows) -> Result<Vec<LastItem>, Fault> {
        let mut found = Vec::new();
        let mut bytes = 0;
        let names: BTreeSet<&str> = self.nodes.iter().map(String::as_str).collect();
        for owner in &self.owners {
            // Most owners have few nodes, and other requests are not delayed until all are read.
            rows.between_batches(|tree| {
                for (name, node) in named_nodes(tree, owner, &names)? {
                    let Some(item) = last_item(tree, (owner, name), &node)? else { continue };
                    let last = LastItem { owner: owner.clone(), name: name.to_owned(), node, item };
                    bytes += last.answer_bytes();
                    found.push(last);
                    if bytes > COMPLETE_ANSWER_BYTES {
                        break;
                    }
                }
                Ok(())
            })?;
            if bytes > COMPLETE_ANSWER_BYTES {
                break;
            }
        }
        Ok(found)
    }
}
