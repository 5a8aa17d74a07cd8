//! Pubsub nodes and their items (XEP-0060). The owner is an account (XEP-0163), or the domain of a pubsub service.
//!
//! Who may do what is decided before a change is sent. A change names the revision of the node that the decision is based
//! on, and does nothing if the node has changed since.

mod large_items;
pub(super) mod memberships;

use althing_cluster::disk::Room;
use althing_proto::jid::{BareJid, Jid};
use althing_proto::pubsub::{Affiliation, NodeConfig};
use althing_proto::time::Timestamp;
use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::StorageError;
use crate::concern::{Change, Fault, Page, Paged, Question, ReadRows, Refusal, Rows, Tx, decode};
use crate::concerns::documents::delete_document;
use crate::concerns::subscriptions;
use crate::keyspace::{Keyspace, push_user};
pub use large_items::{DropItemParts, ItemUpload, PutItemPart};

/// `v` owner node: the [`PubsubNode`].
pub(crate) const NODES: Keyspace = Keyspace::of_users(b'v');
/// `y` owner length(node, u16) node number(u64): the [`PubsubItem`].
const ITEMS: Keyspace = Keyspace::of_users(b'y');
/// `j` owner length(node, u16) node id: the number of the item.
const ITEM_NUMBERS: Keyspace = Keyspace::of_users(b'j');
/// `C` owner creator: what the creator's nodes [use](Used).
const USED: Keyspace = Keyspace::of_users(b'C');
pub(crate) const ROWS: &[Keyspace] = &[NODES, ITEMS, ITEM_NUMBERS, USED, memberships::MEMBERSHIPS];

/// Maximum size of the name of a node or item, in bytes.
pub const MAX_NODE_NAME_BYTES: usize = 1 << 10;
/// Maximum size of a payload within its item, in bytes. Larger ones are documents.
pub const MAX_ITEM_BYTES: usize = 48 << 10;
/// What a row counts as, besides its texts: the addresses in its key, and the overhead of the store.
const ROW_BYTES: usize = 64;
/// Maximum number of affiliations of a node.
pub const MAX_NODE_USERS: usize = 500;
/// Maximum size of the payloads of one answer, in bytes. One item is always returned.
const MAX_ANSWER_BYTES: usize = 1 << 20;
/// Maximum number of nodes in one answer.
const NODES_PER_PAGE: usize = 100;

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
    #[must_use]
    pub fn document(node: &str, id: &str) -> String {
        // XML has no NUL, so no other node and id have the same name.
        format!("pubsub\0{node}\0{id}")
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
    let (all, now) = (rows.read::<Used>(&key)?.unwrap_or_default(), Used::by(after));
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

fn item_key(owner: &BareJid, node: &str, number: u64) -> Vec<u8> {
    [within(&ITEMS, owner, node).as_slice(), &number.to_be_bytes()].concat()
}

fn number_key(owner: &BareJid, node: &str, id: &str) -> Vec<u8> {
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

impl Change for PutPubsubNode {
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
        need_owner(rows, &self.owner)?;
        let before: Option<PubsubNode> = rows.read(&node_key(&self.owner, &self.node))?;
        if before.as_ref().map(|node| node.revision) != self.seen {
            return Ok(false);
        }
        let (is_new, used) = (before.is_none(), Used::by(before.as_ref()));
        let before = before.unwrap_or(PubsubNode { creator: self.creator, ..PubsubNode::default() });
        let place = (&self.owner, self.node.as_str());
        memberships::change_affiliations(rows, place, &before.affiliations, &self.affiliations)?;
        let node = PubsubNode {
            config: self.config,
            affiliations: self.affiliations,
            revision: before.revision + 1,
            ..before
        };
        let node = delete_oldest(rows, (&self.owner, &self.node), node, self.most_items)?;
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

/// Deletes the oldest items until the node has no more than `most` and its configuration permit.
fn delete_oldest(
    rows: &mut Tx<'_, '_>,
    (owner, name): (&BareJid, &str),
    mut node: PubsubNode,
    most: u32,
) -> Result<PubsubNode, Refusal> {
    let prefix = within(&ITEMS, owner, name);
    while node.items > node.config.max_items.min(most)
        && let Some((key, value)) = rows.next(&prefix, &prefix)?
    {
        let item: PubsubItem = decode(&key, &value)?;
        rows.remove(key);
        rows.remove(number_key(owner, name, &item.id));
        delete_payload(rows, (owner, name), &item)?;
        node.subtract(name, &item);
    }
    Ok(node)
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

impl Change for PublishItem {
    type Outcome = bool;

    fn check(&self) -> Result<(), StorageError> {
        check_sizes(&[
            ("name", self.item.id.len(), MAX_NODE_NAME_BYTES),
            ("value", self.item.payload.len(), MAX_ITEM_BYTES),
        ])
    }

    fn apply(mut self, rows: &mut Tx<'_, '_>) -> Result<bool, Refusal> {
        let place = (&self.owner, self.node.as_str());
        let found = rows.read::<PubsubNode>(&node_key(&self.owner, &self.node))?;
        let Some(mut node) = found.filter(|node| node.revision == self.seen) else { return Ok(false) };
        let used = Used::by(Some(&node));
        // The new document replaces that of an older item with this id, which is therefore not deleted.
        let has_document = self.upload.is_some();
        if let Some(upload) = self.upload.take()
            && !upload.seal(rows, place, &mut self.item)?
        {
            return Ok(false);
        }
        delete_item(rows, place, &mut node, &self.item.id, has_document)?;
        node.add(&self.node, &self.item);
        node.last += 1;
        self.item.number = node.last;
        rows.put(number_key(&self.owner, &self.node, &self.item.id), &node.last)?;
        rows.put(item_key(&self.owner, &self.node, node.last), &self.item)?;
        let node = delete_oldest(rows, place, node, self.most_items)?;
        let used = write_node(rows, place, node.creator.as_ref(), used, Some(&node))?;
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

impl Change for RetractItems {
    type Outcome = Vec<u32>;

    fn room(&self) -> Room {
        Room::Nothing
    }

    fn apply(self, rows: &mut Tx<'_, '_>) -> Result<Vec<u32>, Refusal> {
        let found = rows.read::<PubsubNode>(&node_key(&self.owner, &self.node))?;
        let Some(mut node) = found else { return Ok(Vec::new()) };
        let (used, mut found) = (Used::by(Some(&node)), Vec::new());
        match &self.ids {
            None => {
                delete_items(rows, &self.owner, &self.node)?;
                (node.items, node.bytes) = (0, 0);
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

fn delete_items(rows: &mut Tx<'_, '_>, owner: &BareJid, node: &str) -> Result<(), Fault> {
    for (key, value) in rows.rows(&within(&ITEMS, owner, node))? {
        delete_payload(rows, (owner, node), &decode(&key, &value)?)?;
    }
    for kind in [&ITEMS, &ITEM_NUMBERS] {
        let keys = rows.keys(&within(kind, owner, node), usize::MAX)?;
        keys.into_iter().for_each(|key| rows.remove(key));
    }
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

impl Change for DeletePubsubNode {
    type Outcome = bool;

    fn room(&self) -> Room {
        Room::Nothing
    }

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
    delete_items(rows, owner, name)?;
    subscriptions::delete_all(rows, owner, name)?;
    memberships::change_affiliations(rows, (owner, name), &node.affiliations, &[])?;
    write_node(rows, (owner, name), node.creator.as_ref(), Used::by(Some(node)), None)?;
    Ok(())
}

/// A node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct GetPubsubNode {
    /// The owner.
    pub owner: BareJid,
    /// The node.
    pub node: String,
}

impl Question for GetPubsubNode {
    type Answer = Option<PubsubNode>;

    fn read(&self, rows: &Rows) -> Result<Option<PubsubNode>, Fault> {
        rows.read(&node_key(&self.owner, &self.node))
    }
}

/// The nodes of an owner, sorted by name.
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
    #[must_use]
    pub fn of(owner: &BareJid) -> Self {
        ListPubsubNodes { owner: owner.clone(), after: None, limit: u64::MAX }
    }
}

impl Question for ListPubsubNodes {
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

impl Paged for ListPubsubNodes {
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

/// Takes items until their payloads exceed the limit of an answer.
fn take_items(
    items: impl Iterator<Item = Result<PubsubItem, Fault>>,
    limit: usize,
) -> Result<Vec<PubsubItem>, Fault> {
    let (mut taken, mut bytes) = (Vec::new(), 0);
    for item in items.take(limit) {
        let item = item?;
        bytes += item.payload.len();
        if bytes > MAX_ANSWER_BYTES && !taken.is_empty() {
            break;
        }
        taken.push(item);
    }
    Ok(taken)
}

impl Question for ReadItems {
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
            let most = |limit: u32| usize::try_from(limit).unwrap_or(usize::MAX);
            match choice {
                ItemChoice::Ids(ids) => {
                    let items = ids.iter().filter_map(|id| match number(id) {
                        Ok(number) => tree.read(&key(number?)).transpose(),
                        Err(fault) => Some(Err(fault)),
                    });
                    take_items(items, usize::MAX)
                }
                ItemChoice::First { after, limit } => {
                    let first = after.unwrap_or(0).saturating_add(1);
                    let rows = tree.range(key(first)..=key(u64::MAX));
                    take_items(rows.map(item), most(*limit))
                }
                ItemChoice::Last { before, limit } => {
                    let rows = tree.range(key(0)..key(before.unwrap_or(u64::MAX))).rev();
                    let mut items = take_items(rows.map(item), most(*limit))?;
                    items.reverse();
                    Ok(items)
                }
            }
        })
    }
}

/// The last items of several nodes of several owners, for a client that has come online.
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
    /// The node.
    pub node: PubsubNode,
    /// The item.
    pub item: PubsubItem,
}

impl Question for ReadLastItems {
    type Answer = Vec<LastItem>;

    fn read(&self, rows: &Rows) -> Result<Vec<LastItem>, Fault> {
        let (mut found, mut bytes) = (Vec::new(), 0);
        for owner in &self.owners {
            // Most owners have few nodes, and other requests are not delayed until all are read.
            rows.between_batches(|tree| {
                let prefix = NODES.of(owner);
                for row in tree.scan_prefix(&prefix) {
                    let (key, value) = row?;
                    let name = String::from_utf8_lossy(key.get(prefix.len()..).unwrap_or_default());
                    if !self.nodes.iter().any(|node| *node == name) {
                        continue;
                    }
                    let items = item_key(owner, &name, 0)..=item_key(owner, &name, u64::MAX);
                    let Some(row) = tree.range(items).next_back() else { continue };
                    let (item_key, item) = row?;
                    let item: PubsubItem = decode(&item_key, &item)?;
                    bytes += item.payload.len();
                    if bytes <= MAX_ANSWER_BYTES {
                        let (node, name) = (decode(&key, &value)?, name.into_owned());
                        found.push(LastItem { owner: owner.clone(), name, node, item });
                    }
                }
                Ok(())
            })?;
        }
        Ok(found)
    }
}

#[cfg(test)]
mod tests {
    use althing_proto::pubsub::MAX_ITEMS;

    use super::*;
    use crate::conformance::{on_every_place, with_users};
    use crate::tagged::assert_golden;
    use crate::{Answer, Command, LoadDocument, MeasureAccount, Query, Storage};

    const NODE: &str = "urn:xmpp:bookmarks:1";

    fn juliet() -> BareJid {
        BareJid::new("juliet@example.com").unwrap()
    }

    fn put(owner: BareJid, node: &str, seen: Option<u64>, max_items: u32) -> PutPubsubNode {
        let config = NodeConfig { max_items, ..NodeConfig::default() };
        let (affiliations, creator) = (Vec::new(), None);
        let node = node.to_owned();
        PutPubsubNode { owner, node, seen, config, affiliations, creator, limit: 3, most_items: 200 }
    }

    fn item(id: &str) -> PubsubItem {
        let payload = Bytes::from(format!("<x xmlns='urn:x'>{id}</x>"));
        let publisher = Jid::new("juliet@example.com/balcony").unwrap();
        PubsubItem {
            id: id.to_owned(),
            publisher,
            stamp: Timestamp::from_millis(5),
            payload,
            document_bytes: 0,
            number: 0,
        }
    }

    fn published(owner: BareJid, seen: u64, item: PubsubItem, limit: u64) -> PublishItem {
        let node = NODE.to_owned();
        PublishItem { owner, node, seen, item, upload: None, limit, most_items: 200 }
    }

    async fn publish(storage: &Storage, seen: u64, id: &str) -> bool {
        storage.publish(published(juliet(), seen, item(id), 2_000)).await.unwrap()
    }

    async fn ids(storage: &Storage, choice: ItemChoice) -> Vec<String> {
        let read = ReadItems { owner: juliet(), node: NODE.to_owned(), choice };
        storage.ask(read).await.unwrap().into_iter().map(|item| item.id).collect()
    }

    on_every_place!(
        items_are_read_in_the_order_of_publication,
        a_change_applies_only_to_the_node_that_was_seen,
        a_node_keeps_as_many_items_as_it_may,
        large_payloads_are_published_completely_or_not_at_all,
        simultaneous_uploads_of_an_item_leave_one_of_them,
        a_service_counts_what_each_creator_uses,
        last_items_are_found_for_several_owners,
        names_that_are_too_long_for_a_row_stop_nothing,
    );

    /// A client chooses the names in a request. With 64 KiB, an attribute is as long as it can be.
    async fn names_that_are_too_long_for_a_row_stop_nothing(storage: Storage) {
        with_users(&storage).await;
        assert!(storage.run(put(juliet(), NODE, None, 3)).await.unwrap());
        assert!(publish(&storage, 1, "a").await);
        let long = "x".repeat(65_530);
        let ids = Some(vec![long.clone()]);
        let retract = RetractItems { owner: juliet(), node: NODE.to_owned(), ids, publisher: None };
        assert_eq!(storage.run(retract).await, Ok(vec![]));
        assert_eq!(storage.run(DeletePubsubNode { owner: juliet(), node: long.clone() }).await, Ok(false));
        assert_eq!(storage.ask(GetPubsubNode { owner: juliet(), node: long.clone() }).await, Ok(None));
        let read =
            ReadItems { owner: juliet(), node: long, choice: ItemChoice::First { after: None, limit: 9 } };
        assert_eq!(storage.ask(read).await, Ok(vec![]));
        assert!(publish(&storage, 1, "b").await, "the store still works");
    }

    async fn items_are_read_in_the_order_of_publication(storage: Storage) {
        with_users(&storage).await;
        assert!(storage.run(put(juliet(), NODE, None, MAX_ITEMS)).await.unwrap());
        // A node whose name begins with that of the other.
        assert!(storage.run(put(juliet(), "urn:xmpp:bookmarks:10", None, 1)).await.unwrap());
        for id in ["a", "b", "c", "d", "b"] {
            assert!(publish(&storage, 1, id).await);
        }
        let first = |after, limit| ItemChoice::First { after, limit };
        let last = |before, limit| ItemChoice::Last { before, limit };
        assert_eq!(ids(&storage, first(None, 9)).await, ["a", "c", "d", "b"]);
        assert_eq!(ids(&storage, first(Some(1), 2)).await, ["c", "d"]);
        // The second item has been published again.
        assert_eq!(ids(&storage, first(Some(2), 2)).await, ["c", "d"]);
        assert!(ids(&storage, first(Some(u64::MAX), 2)).await.is_empty());
        assert_eq!(ids(&storage, last(None, 2)).await, ["d", "b"]);
        assert_eq!(ids(&storage, last(Some(4), 9)).await, ["a", "c"]);
        assert!(ids(&storage, last(Some(0), 9)).await.is_empty());
        let some = ["d", "gone", "a"].map(str::to_owned).to_vec();
        assert_eq!(ids(&storage, ItemChoice::Ids(some.clone())).await, ["d", "a"]);
        let retract = |ids| RetractItems { owner: juliet(), node: NODE.to_owned(), ids, publisher: None };
        let by = |user: BareJid| RetractItems { publisher: Some(user), ..retract(Some(some.clone())) };
        assert_eq!(storage.run(by(BareJid::new("romeo@example.net").unwrap())).await, Ok(vec![]));
        assert_eq!(storage.run(by(juliet())).await, Ok(vec![0, 2]));
        assert_eq!(ids(&storage, first(None, 9)).await, ["c", "b"]);
        assert_eq!(storage.run(retract(None)).await, Ok(vec![]));
        assert!(ids(&storage, first(None, 9)).await.is_empty());
    }

    async fn a_change_applies_only_to_the_node_that_was_seen(storage: Storage) {
        with_users(&storage).await;
        assert!(!publish(&storage, 1, "a").await, "there is no node");
        assert!(storage.run(put(juliet(), NODE, None, 1)).await.unwrap());
        assert!(!storage.run(put(juliet(), NODE, None, 1)).await.unwrap());
        assert!(storage.run(put(juliet(), NODE, Some(1), 2)).await.unwrap());
        assert!(!publish(&storage, 1, "a").await && publish(&storage, 2, "a").await);
        let get = GetPubsubNode { owner: juliet(), node: NODE.to_owned() };
        let node = storage.ask(get.clone()).await.unwrap().unwrap();
        assert_eq!((node.revision, node.items, node.last, node.config.max_items), (2, 1, 1, 2));
        for name in ["b", "c"] {
            assert!(storage.run(put(juliet(), name, None, 1)).await.unwrap());
        }
        let full = storage.run(put(juliet(), "d", None, 1)).await;
        assert_eq!(full, Err(StorageError::Full { what: "rows", limit: 3 }));
        let nobody = BareJid::new("nobody@example.com").unwrap();
        let unknown = storage.run(put(nobody.clone(), "d", None, 1)).await;
        assert_eq!(unknown, Err(StorageError::UnknownUser { user: nobody }));
        let nodes = storage.list(ListPubsubNodes::of(&juliet())).await.unwrap();
        assert_eq!(nodes.iter().map(|(name, _)| name.as_str()).collect::<Vec<_>>(), ["b", "c", NODE]);
        let delete = DeletePubsubNode { owner: juliet(), node: NODE.to_owned() };
        assert_eq!(storage.run(delete.clone()).await, Ok(true));
        assert_eq!((storage.run(delete).await, storage.ask(get).await), (Ok(false), Ok(None)));
    }

    async fn a_node_keeps_as_many_items_as_it_may(storage: Storage) {
        with_users(&storage).await;
        assert!(storage.run(put(juliet(), NODE, None, 3)).await.unwrap());
        for id in ["a", "b", "c", "d"] {
            assert!(publish(&storage, 1, id).await);
        }
        for id in ["b", "c", "d"] {
            assert!(publish(&storage, 1, id).await);
        }
        let all = || ItemChoice::First { after: None, limit: 9 };
        assert_eq!(ids(&storage, all()).await, ["b", "c", "d"]);
        // The limit of the server applies, too, and does not change the configuration.
        assert!(storage.run(put(juliet(), NODE, Some(1), MAX_ITEMS)).await.unwrap());
        let limited = PublishItem { most_items: 2, ..published(juliet(), 2, item("e"), 20_000) };
        assert!(storage.run(limited).await.unwrap());
        assert_eq!(ids(&storage, all()).await, ["d", "e"]);
        let node = GetPubsubNode { owner: juliet(), node: NODE.to_owned() };
        assert_eq!(storage.ask(node).await.unwrap().unwrap().config.max_items, MAX_ITEMS);
        let limited = PutPubsubNode { most_items: 1, ..put(juliet(), NODE, Some(2), 2) };
        assert!(storage.run(limited).await.unwrap());
        assert_eq!(ids(&storage, all()).await, ["e"]);
    }

    /// A payload that needs several changes replaces the old one only together with its item.
    async fn large_payloads_are_published_completely_or_not_at_all(storage: Storage) {
        with_users(&storage).await;
        assert!(storage.run(put(juliet(), NODE, None, 3)).await.unwrap());
        let large = |letter: u8, size| PubsubItem { payload: vec![letter; size].into(), ..item("large") };
        let load = LoadDocument { user: juliet(), document: PubsubItem::document(NODE, "large") };
        let full = StorageError::Full { what: "bytes", limit: 150_000 };
        let refused = storage.publish(published(juliet(), 1, large(b'a', 160_000), 150_000)).await;
        assert_eq!((refused, storage.ask(load.clone()).await), (Err(full.clone()), Ok(None)));
        for size in [130_000, 140_000] {
            let new = published(juliet(), 1, large(b'b', size), 150_000);
            assert_eq!(storage.publish(new).await, Ok(true));
        }
        let refused = storage.publish(published(juliet(), 1, large(b'c', 160_000), 150_000)).await;
        assert_eq!(refused, Err(full));
        assert_eq!(storage.publish(published(juliet(), 7, large(b'c', 60_000), 150_000)).await, Ok(false));
        let kept = storage.ask(load.clone()).await.unwrap().unwrap();
        assert_eq!(kept.content, vec![b'b'; 140_000]);
        let usage = MeasureAccount { user: juliet() };
        let before = storage.ask(usage.clone()).await.unwrap();
        assert!(storage.publish(published(juliet(), 1, large(b'd', 300_000), 150_000)).await.is_err());
        assert_eq!(storage.ask(usage).await.unwrap(), before, "nothing is left of what was refused");
        let retract = RetractItems { owner: juliet(), node: NODE.to_owned(), ids: None, publisher: None };
        assert_eq!(storage.run(retract).await, Ok(vec![]));
        assert_eq!(storage.ask(load).await, Ok(None));
    }

    async fn simultaneous_uploads_of_an_item_leave_one_of_them(storage: Storage) {
        with_users(&storage).await;
        assert!(storage.run(put(juliet(), NODE, None, 3)).await.unwrap());
        let (owner, node, id) = (juliet, || NODE.to_owned(), || "large".to_owned());
        let part = |upload, part| PutItemPart {
            owner: owner(),
            node: node(),
            item: id(),
            upload,
            part,
            bytes: vec![b'0' + upload as u8; 9].into(),
        };
        for upload in [1, 2, 3] {
            assert_eq!(storage.run(part(upload, 0)).await, Ok(true));
        }
        let drop = |upload| DropItemParts { owner: owner(), node: node(), item: id(), upload };
        assert_eq!(storage.run(drop(2)).await, Ok(true));
        assert_eq!(storage.run(part(2, 1)).await, Ok(false));
        let last = PubsubItem { payload: Bytes::from_static(b"1"), document_bytes: 10, ..item("large") };
        let upload = Some(ItemUpload { number: 1, parts: 1 });
        let complete = PublishItem { upload, ..published(juliet(), 1, last, 1_000) };
        assert_eq!(storage.run(complete).await, Ok(true));
        assert_eq!(storage.run(part(3, 1)).await, Ok(false), "the complete upload cancels others");
        for upload in [1, 3] {
            assert_eq!(storage.run(drop(upload)).await, Ok(true));
        }
        let load = LoadDocument { user: juliet(), document: PubsubItem::document(NODE, "large") };
        assert_eq!(storage.ask(load).await.unwrap().unwrap().content, "1111111111");
    }

    async fn a_service_counts_what_each_creator_uses(storage: Storage) {
        let service = || BareJid::new("pubsub.example.com").unwrap();
        let of = |creator: &str, node: &str| PutPubsubNode {
            creator: Some(BareJid::new(creator).unwrap()),
            limit: 1,
            ..put(service(), node, None, 1)
        };
        assert_eq!(storage.run(of("a@b", NODE)).await, Ok(true));
        let full = Err(StorageError::Full { what: "rows", limit: 1 });
        assert_eq!(storage.run(of("a@b", "second")).await, full);
        assert_eq!(storage.run(of("c@d", "other")).await, Ok(true));
        assert_eq!(storage.run(published(service(), 1, item("a"), 400)).await, Ok(true));
        let full = Err(StorageError::Full { what: "bytes", limit: 400 });
        let large = PubsubItem { payload: vec![b'x'; 400].into(), ..item("a") };
        assert_eq!(storage.run(published(service(), 1, large, 400)).await, full);
        // An item without a payload uses space too.
        let named = PubsubItem { payload: Bytes::new(), ..item(&"x".repeat(200)) };
        assert_eq!(storage.run(published(service(), 1, named, 400)).await, full);
        let delete = DeletePubsubNode { owner: service(), node: NODE.to_owned() };
        assert_eq!(storage.run(delete).await, Ok(true));
        assert_eq!(storage.run(of("a@b", "second")).await, Ok(true));
    }

    async fn last_items_are_found_for_several_owners(storage: Storage) {
        with_users(&storage).await;
        let service = BareJid::new("pubsub.example.com").unwrap();
        for owner in [juliet(), service.clone()] {
            assert!(storage.run(put(owner.clone(), NODE, None, 2)).await.unwrap());
            for id in ["a", "b"] {
                assert!(storage.run(published(owner.clone(), 1, item(id), 2_000)).await.unwrap());
            }
        }
        let (owners, nodes) = (vec![service.clone(), juliet()], vec!["other".to_owned(), NODE.to_owned()]);
        let found = storage.ask(ReadLastItems { owners, nodes }).await.unwrap();
        let found: Vec<_> = found.into_iter().map(|last| (last.owner, last.item.id)).collect();
        assert_eq!(found, [(service, "b".to_owned()), (juliet(), "b".to_owned())]);
    }

    #[test]
    fn golden_bytes() {
        let owner = || BareJid::new("j@d").unwrap();
        let node = || "n".to_owned();
        let small = PubsubItem { id: "i".to_owned(), payload: Bytes::from_static(b"x"), ..item("i") };
        let commands = [
            (
                "00aa036a4064016e01010000000100000201010100000102000003c8",
                Command::PutPubsubNode(put(owner(), "n", Some(1), 2)),
            ),
            (
                "00ab036a4064016e0101691a6a756c696574406578616d706c652e636f6d2f62616c636f6e79050178000001050209c8",
                Command::PublishItem(PublishItem {
                    owner: owner(),
                    node: node(),
                    seen: 1,
                    item: small,
                    upload: Some(ItemUpload { number: 5, parts: 2 }),
                    limit: 9,
                    most_items: 200,
                }),
            ),
            (
                "00ac036a4064016e0000",
                Command::RetractItems(RetractItems {
                    owner: owner(),
                    node: node(),
                    ids: None,
                    publisher: None,
                }),
            ),
            (
                "00ad036a4064016e",
                Command::DeletePubsubNode(DeletePubsubNode { owner: owner(), node: node() }),
            ),
            (
                "00ae036a4064016e016905010178",
                Command::PutItemPart(PutItemPart {
                    owner: owner(),
                    node: node(),
                    item: "i".to_owned(),
                    upload: 5,
                    part: 1,
                    bytes: Bytes::from_static(b"x"),
                }),
            ),
            (
                "00af036a4064016e016905",
                Command::DropItemParts(DropItemParts {
                    owner: owner(),
                    node: node(),
                    item: "i".to_owned(),
                    upload: 5,
                }),
            ),
        ];
        assert_golden!(Command, commands);
        let choice = ItemChoice::Last { before: None, limit: 1 };
        let questions = [
            ("00aa036a4064016e", Query::GetPubsubNode(GetPubsubNode { owner: owner(), node: node() })),
            ("00ab036a406400fdffffffffffffffff", Query::ListPubsubNodes(ListPubsubNodes::of(&owner()))),
            ("00ac036a4064016e010001", Query::ReadItems(ReadItems { owner: owner(), node: node(), choice })),
            (
                "00ad01036a406401016e",
                Query::ReadLastItems(ReadLastItems { owners: vec![owner()], nodes: vec![node()] }),
            ),
        ];
        assert_golden!(Query, questions);
        let answers = [(
            "00aa0100000001000001010101000001020000000000000000",
            Answer::GetPubsubNode(Some(PubsubNode::default())),
        )];
        assert_golden!(Answer, answers);
    }
}
