//! Data from another server, and the marks by which a repeated import changes nothing that it has brought before.
//!
//! An [`Import`] only adds, and [`UpdateImport`] also follows the changes of the source. A mark stays when its data is changed or deleted
//! here, so a contact that the user has removed does not come back, and a message is not delivered twice.

mod erasures;
mod extended;
mod keys;
mod restores;
mod rooms;
#[cfg(test)]
mod tests;
mod token_history;
mod updates;

use althing_proto::jid::Jid;
use althing_proto::privacy::{Connected, Item, PrivacyChange, SessionKey};
use althing_proto::pubsub::{AccessModel, Affiliation, NodeConfig, NodeOptions, SubscriptionState};
use althing_proto::roster::RosterItem;
use althing_proto::sasl::Credentials;
use althing_proto::stanza_id::StanzaId;
use bytes::Bytes;

use super::accounts::{ACCOUNTS, Account, DISABLED};
use super::archive::{ArchiveRow, FIRST_IMPORTED};
use super::documents::{self, PART_BYTES};
use super::messages::{
    ARCHIVE_PREFERENCES, ARCHIVES, BodyHead, Scope, contact_index_key, number_of, text_key,
};
use super::{privacy, private, pubsub, rosters};
use crate::concern::prelude::*;
use crate::concern::within;
use crate::keyspace::{Keyspace, RowContent};
use crate::outcomes::{Imported, OwnerOutcome};
use crate::{
    ArchivePreferences, ChangePrivacy, ChangeSubscriptions, ConfigureNode, InboxDelivery, InboxQuota,
    ItemUpload, MAX_DOCUMENT_BYTES, MAX_ITEM_BYTES, MAX_KEY_BYTES, MAX_LARGE_MESSAGE_BYTES,
    MAX_NODE_NAME_BYTES, MAX_VALUE_BYTES, MessageOwner, PrivacyLimits, PublishItem, PubsubItem, PubsubNode,
    PutPubsubNode, SealDocument, SetArchivePreferences, StoreMessage, Word,
};

pub use erasures::{EndPendingErasure, GetErasure, ListPendingErasures, PendingErasure, RecordErasure};
pub(crate) use erasures::{erasure_key, may_be_erasure};
pub use extended::{ExtendedAction, ExtendedImport, ImportedIdentity};
pub(crate) use keys::index_keys;
pub use keys::{CompleteKeys, GetMissingKeys};
pub use restores::{ListPastRestores, PastRestore};
pub use rooms::RoomData;
pub(crate) use rooms::{end_imported_room, find_imported_message, forget_imported_messages};
pub use token_history::{
    ForgetDeletions, GetHistoryAtDeletion, GetTokenHistory, ListDeletedNames, NoteTokenLogin, PastDeletion,
    RecordDeletion, SetPastDeletion, TokenHistory,
};
pub(crate) use token_history::{key as history_key, name_in, name_of as history_name};
pub use updates::{
    ImportAction, ImportMark, ImportPlace, ImportUpdate, ListImportMarks, UpdateImport, import_digest,
};

/// `+` user: empty. The account takes imported data. `+` user hash: the [`ImportMark`] of the data with this hash.
pub(super) const MARKS: Keyspace = Keyspace::of_users(b'+', RowContent::Data);
/// `,` hash: an account or a room was imported. The row outlasts it, so it does not contain the address. See also `rooms.rs`,
/// `erasures.rs`, `restores.rs` and `token_history.rs`.
const OWNERS: Keyspace = Keyspace::of_ids(b',', RowContent::Data);
pub(crate) const ROWS: &[Keyspace] =
    &[MARKS, OWNERS, keys::WITHOUT_SHA1, keys::WITHOUT_SHA256, keys::WITHOUT_SHA512];

/// Maximum number of entries of an [`Import`].
pub const MAX_IMPORT_ENTRIES: usize = 100;
/// Maximum size of an imported message in bytes. It can be larger than others by the id that it had.
const MAX_IMPORTED_MESSAGE_BYTES: usize = MAX_LARGE_MESSAGE_BYTES + (8 << 10);
/// The number of an imported message has its time, followed by this many bits for the order of messages with the same time.
const ORDER_BITS: u32 = 16;
/// The number of the upload of each imported document.
const UPLOAD: u64 = 0;

fn owner_key(kind: &str, owner: &BareJid) -> Vec<u8> {
    let hash = StanzaId::derived(kind.as_bytes(), &[owner.stored().as_bytes()]);
    [&[OWNERS.kind()], hash.as_bytes().as_slice()].concat()
}

/// Adds data to accounts and rooms. Returns the result of each entry. Repeating it changes nothing.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Import {
    /// At most [`MAX_IMPORT_ENTRIES`].
    pub entries: Vec<ImportEntry>,
}

/// One piece of imported data.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ImportEntry {
    /// The account or the room.
    pub owner: BareJid,
    /// The data.
    pub data: ImportData,
}

/// The kinds of imported data. New cases are added at the end.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[allow(missing_docs, reason = "the fields are those of the changes that make the same rows")]
pub enum ImportData {
    /// Creates the account, without keys. Other data is accepted only after this. With `merges`, an existing account takes the
    /// data too. With `recreates`, an account is created although it was deleted after an earlier import.
    Account { now: Timestamp, merges: bool, recreates: bool },
    /// The times since which the account exists and is disabled. They are set only while it has no keys.
    Standing { created: Option<Timestamp>, disabled: Option<Timestamp> },
    /// The keys, if the account has none.
    Keys(Box<Credentials>),
    /// A roster item.
    Contact(RosterItem),
    /// A privacy list.
    PrivacyList { name: String, rules: Vec<Item> },
    /// The name of the default privacy list.
    DefaultList(String),
    /// An entry of the block list.
    Blocked(Jid),
    /// A private row.
    Private { namespace: String, key: String, value: Bytes },
    /// A document.
    Document { name: String, content: Bytes, note: Bytes, words: Vec<Word>, shown: Bytes },
    /// A pubsub node.
    Node { node: String, config: NodeConfig, options: NodeOptions, affiliations: Vec<(BareJid, Affiliation)> },
    /// An item. It is added only if the node has this access model, and replaces no other item.
    Item { node: String, access: AccessModel, item: PubsubItem },
    /// A subscription to a pubsub node with this access model.
    Subscription { node: String, access: AccessModel, subscriber: Jid, state: SubscriptionState },
    /// The archive preferences.
    ArchivePreferences(ArchivePreferences),
    /// A message for the inbox.
    Waiting { id: StanzaId, stamp: Timestamp, expires: Timestamp, from: Jid, xml: Bytes },
    /// A message for the archive. `id` is [`StanzaId::named`] for its earlier id. `position` counts the messages before it that
    /// have the same time.
    Archived { id: StanzaId, stamp: Timestamp, position: u16, with: Jid, outgoing: bool, xml: Bytes },
    /// Data of a room.
    Room(RoomData),
    /// Only the mark that the user was added to the shared roster group with this name.
    GroupMember(String),
}

impl Apply for Import {
    type Outcome = Vec<Imported>;

    fn check(&self) -> Result<(), StorageError> {
        within("list of ids", self.entries.len(), MAX_IMPORT_ENTRIES)?;
        self.entries.iter().try_for_each(ImportEntry::check)
    }

    fn apply(self, rows: &mut Tx<'_, '_>) -> Result<Vec<Imported>, Refusal> {
        self.entries.into_iter().map(|entry| entry.apply(rows)).collect()
    }
}

impl ImportEntry {
    /// Refuses data that exceeds a limit of the store.
    ///
    /// # Errors
    /// [`StorageError::TooLarge`].
    pub fn check(&self) -> Result<(), StorageError> {
        self.data.check(&self.owner)
    }

    fn apply(self, rows: &mut Tx<'_, '_>) -> Result<Imported, Refusal> {
        // Imported data is not news, and would push all other events out of the log.
        rows.is_silent = true;
        let mark = self.mark_key();
        if let Some(result) = self.result_by_marks(&*rows, mark.as_deref())? {
            return Ok(result);
        }
        if let Some(key) = mark {
            rows.put_bytes(key, "");
        }
        self.data.add(rows, self.owner)
    }

    fn mark_key(&self) -> Option<Vec<u8>> {
        self.data.place().map(|place| updates::mark_key(&self.owner, false, &place))
    }

    /// The result, if the account takes no imported data, or has the `mark` of this entry.
    fn result_by_marks(&self, rows: &impl ReadRows, mark: Option<&[u8]>) -> Result<Option<Imported>, Fault> {
        let is_of_account = !matches!(self.data, ImportData::Account { .. } | ImportData::Room(_));
        if is_of_account && rows.get(&MARKS.of(&self.owner))?.is_none() {
            return Ok(Some(Imported::Conflict));
        }
        Ok(mark.map(|key| rows.get(key)).transpose()?.flatten().map(|_| Imported::Known))
    }
}

/// The result for data whose place is taken by something `is_same` or else.
fn found(is_same: bool) -> Imported {
    if is_same { Imported::Known } else { Imported::Conflict }
}

fn added(is_added: bool) -> Imported {
    if is_added { Imported::Added } else { Imported::Conflict }
}

impl ImportData {
    /// See [`ImportEntry::check`].
    ///
    /// # Errors
    /// [`StorageError::TooLarge`].
    pub fn check(&self, owner: &BareJid) -> Result<(), StorageError> {
        match self {
            ImportData::PrivacyList { name, rules } => {
                let list = PrivacyChange::SetList { name: name.clone(), rules: rules.clone() };
                within("value", list.size(), MAX_DOCUMENT_BYTES)
            }
            ImportData::Private { namespace, key, value } => {
                within("key", namespace.len().max(key.len()), MAX_KEY_BYTES)?;
                within("value", value.len(), MAX_VALUE_BYTES)
            }
            ImportData::Document { content, .. } => within("document", content.len(), MAX_DOCUMENT_BYTES),
            ImportData::Node { node, config, affiliations, .. } => {
                new_node(owner, node.clone(), config.clone(), affiliations.clone()).check()
            }
            ImportData::Item { node, item, .. } => {
                within("name", node.len().max(item.id.len()), MAX_NODE_NAME_BYTES)?;
                within("document", item.payload.len(), MAX_DOCUMENT_BYTES)
            }
            ImportData::Subscription { node, .. } => within("name", node.len(), MAX_NODE_NAME_BYTES),
            ImportData::ArchivePreferences(preferences) => {
                SetArchivePreferences { user: owner.clone(), preferences: preferences.clone() }.check()
            }
            ImportData::Waiting { xml, .. }
            | ImportData::Archived { xml, .. }
            | ImportData::Room(RoomData::Message { xml, .. }) => {
                within("message", xml.len(), MAX_IMPORTED_MESSAGE_BYTES)
            }
            _ => Ok(()),
        }
    }

    /// Stores the data, unless its place is taken. The configured limits do not apply, as if they had been lowered afterwards.
    fn add(self, rows: &mut Tx<'_, '_>, owner: BareJid) -> Result<Imported, Refusal> {
        Ok(match self {
            ImportData::Account { now, merges, recreates } => match account_state(rows, &owner)? {
                ImportState::Imported => Imported::Known,
                ImportState::Other if !merges => Imported::Conflict,
                ImportState::Deleted if !recreates => Imported::Conflict,
                state => add_account(rows, &owner, (state != ImportState::Other).then_some(now))?,
            },
            ImportData::Standing { created, disabled } => {
                let Some(account) = without_keys(rows, &owner)? else { return Ok(found(disabled.is_none())) };
                rows.put(
                    ACCOUNTS.of(&owner),
                    &Account { created: created.unwrap_or(account.created), ..account },
                )?;
                if let Some(since) = disabled {
                    rows.put(DISABLED.of(&owner), &since)?;
                    rows.note_change(&owner, crate::LifeCycle::Disabled);
                }
                Imported::Added
            }
            ImportData::Keys(credentials) => {
                let Some(account) = without_keys(rows, &owner)? else { return Ok(Imported::Conflict) };
                index_keys(rows, &owner, &credentials)?;
                rows.put(ACCOUNTS.of(&owner), &Account { credentials: *credentials, ..account })?;
                Imported::Added
            }

            ImportData::Contact(item) => match rosters::add_item(rows, &owner, &item)? {
                Some(existing) => found(existing == item),
                None => Imported::Added,
            },
            ImportData::PrivacyList { name, rules } => {
                let is_free = privacy::overview(rows, &owner)?.heads.iter().all(|list| list.name != name);
                added(is_free && change_lists(rows, owner, PrivacyChange::SetList { name, rules })?)
            }
            ImportData::DefaultList(name) => {
                let sessions = no_session(rows, &owner)?;
                let is_free = privacy::overview(rows, &owner)?.default.is_none();
                added(
                    is_free
                        && change_lists(
                            rows,
                            owner,
                            PrivacyChange::SetDefault { name: Some(name), sessions },
                        )?,
                )
            }
            ImportData::Blocked(jid) => added(change_lists(rows, owner, PrivacyChange::Block(vec![jid]))?),
            ImportData::Private { namespace, key, value } => {
                let key = private::row_key(&owner, &namespace, &key);
                if let Some(existing) = rows.get(&key)? {
                    return Ok(found(existing == value));
                }
                rows.put_bytes(key, value);
                Imported::Added
            }
            ImportData::Document { name, mut content, note, words, shown } => {
                if documents::has_document(rows, &owner, &name)? {
                    return Ok(Imported::Conflict);
                }
                let parts = put_parts(rows, (&owner, &name), UPLOAD, &mut content)?;
                let user = owner;
                let document = name;
                let last = content;
                let seal = SealDocument { user, document, upload: UPLOAD, parts, last, note, words, shown };
                added(documents::seal(rows, seal)?.is_some())
            }

            ImportData::Node { node, config, options, affiliations } => added(
                ConfigureNode { node: new_node(&owner, node, config, affiliations), options }.apply(rows)?,
            ),
            ImportData::Item { node, access, item } => add_item(rows, owner, node, access, item)?,
            ImportData::Subscription { node, access, subscriber, state } => {
                let Some(found) = node_with(rows, &owner, &node, access)? else {
                    return Ok(Imported::Conflict);
                };
                let seen = found.revision;
                let changes = vec![(subscriber, Some(state))];
                added(
                    ChangeSubscriptions { owner, node, seen, changes, limit: u32::MAX, bytes: u64::MAX }
                        .apply(rows)?,
                )
            }

            ImportData::ArchivePreferences(preferences) => {
                if let Some(existing) = rows.read::<ArchivePreferences>(&ARCHIVE_PREFERENCES.of(&owner))? {
                    return Ok(found(existing == preferences));
                }
                SetArchivePreferences { user: owner, preferences }.apply(rows)?;
                Imported::Added
            }
            ImportData::Waiting { id, stamp, expires, from, xml } => {
                if number_of(rows, &owner, id)?.is_some() {
                    return Ok(Imported::Known);
                }
                // The owner must never get the text of another user's message that has this id.
                let id = if rows.get(&text_key(id))?.is_some() { StanzaId::of_copy(id, &owner) } else { id };
                let quota = InboxQuota { messages: u32::MAX, bytes: u64::MAX };
                let inbox = Some(InboxDelivery { sessions: Vec::new(), expires, quota, each_device: false });
                let owners = vec![MessageOwner { owner, peer: from, outgoing: false, archive: None, inbox }];
                let outcomes = StoreMessage { id, stamp, xml, owners, name: None }.apply(rows)?;
                added(matches!(outcomes[..], [OwnerOutcome::At(_)]))
            }
            ImportData::Archived { id, stamp, position, with, outgoing, xml } => {
                let is_own = super::archive::find_archived(rows, &owner, id)?.is_some();
                let id = id.in_archive_of(&owner);
                let size = u32::try_from(xml.len()).unwrap_or(u32::MAX);
                if is_own || rows.get(&text_key(id))?.is_some() {
                    return Ok(Imported::Known);
                }
                add_archived(
                    rows,
                    &owner,
                    &ArchiveRow { id, stamp, with, outgoing, size, name: None },
                    position,
                    &xml,
                )?
            }

            ImportData::Room(data) => data.add(rows, &owner)?,
            ImportData::GroupMember(_) => Imported::Added,
        })
    }
}

/// Lets an account take imported data. With `created`, it is a new one.
fn add_account(rows: &mut Tx<'_, '_>, user: &BareJid, created: Option<Timestamp>) -> Result<Imported, Fault> {
    if let Some(created) = created {
        rows.put(ACCOUNTS.of(user), &Account { credentials: Credentials::default(), created })?;
        // Imported room messages have the occupant ids of the account id 0.
        super::accounts::create_identity(rows, user, crate::AccountId::default(), created)?;
    }
    rows.put_bytes(MARKS.of(user), "");
    rows.put_bytes(owner_key("account", user), "");
    Ok(if created.is_some() { Imported::Added } else { Imported::Known })
}

/// The account, if it has no keys.
fn without_keys(rows: &Tx<'_, '_>, user: &BareJid) -> Result<Option<Account>, Fault> {
    Ok(rows.read::<Account>(&ACCOUNTS.of(user))?.filter(|account| account.credentials.is_empty()))
}

/// The sessions for a change of privacy lists: none is asking, and none loses its active list.
fn no_session(rows: &Tx<'_, '_>, owner: &BareJid) -> Result<Connected, Fault> {
    let own = SessionKey { start: 0, bind: 0 };
    Ok(Connected { own, others: privacy::active_sessions(rows, owner)?, latest: 0 })
}

fn change_lists(rows: &mut Tx<'_, '_>, owner: BareJid, change: PrivacyChange) -> Result<bool, Refusal> {
    let limits = PrivacyLimits { entries: u32::MAX, entry_bytes: u32::MAX, lists: u32::MAX, items: u32::MAX };
    Ok(ChangePrivacy { owner, change, limits }.apply(rows)?.is_ok())
}

/// Writes all parts of a document but the last one, which stays in `content`. Returns their number.
fn put_parts(
    rows: &mut Tx<'_, '_>,
    document: (&BareJid, &str),
    upload: u64,
    content: &mut Bytes,
) -> Result<u32, Fault> {
    let mut parts = 0;
    while content.len() > PART_BYTES {
        documents::put_part(rows, document, upload, parts, content.split_to(PART_BYTES))?;
        parts += 1;
    }
    Ok(parts)
}

fn new_node(
    owner: &BareJid,
    node: String,
    config: NodeConfig,
    affiliations: Vec<(BareJid, Affiliation)>,
) -> PutPubsubNode {
    let owner = owner.clone();
    let limit = u32::MAX;
    let most_items = u32::MAX;
    PutPubsubNode { owner, node, seen: None, config, affiliations, creator: None, limit, most_items }
}

/// The node, if it has this access model. Otherwise others might read what was private.
fn node_with(
    rows: &Tx<'_, '_>,
    owner: &BareJid,
    node: &str,
    access: AccessModel,
) -> Result<Option<PubsubNode>, Fault> {
    Ok(rows.read::<PubsubNode>(&pubsub::node_key(owner, node))?.filter(|node| node.config.access == access))
}

fn add_item(
    rows: &mut Tx<'_, '_>,
    owner: BareJid,
    node: String,
    access: AccessModel,
    mut item: PubsubItem,
) -> Result<Imported, Refusal> {
    let Some(state) = node_with(rows, &owner, &node, access)? else { return Ok(Imported::Conflict) };
    if state.items >= state.config.max_items
        || rows.get(&pubsub::number_key(&owner, &node, &item.id))?.is_some()
    {
        return Ok(Imported::Conflict);
    }
    let mut upload = None;
    if item.payload.len() > MAX_ITEM_BYTES {
        item.document_bytes = u32::try_from(item.payload.len()).unwrap_or(u32::MAX);
        let parts =
            put_parts(rows, (&owner, &PubsubItem::document(&node, &item.id)), UPLOAD, &mut item.payload)?;
        upload = Some(ItemUpload { number: UPLOAD, parts });
    }
    let seen = state.revision;
    let limit = u64::MAX;
    let most_items = u32::MAX;
    Ok(added(PublishItem { owner, node, seen, item, upload, limit, most_items }.apply(rows)?))
}

/// Gives the message a number by its time, so that messages of later imports find their place between the others.
fn add_archived(
    rows: &mut Tx<'_, '_>,
    user: &BareJid,
    row: &ArchiveRow,
    position: u16,
    xml: &[u8],
) -> Result<Imported, Fault> {
    let first = FIRST_IMPORTED | row.stamp.as_millis().min((FIRST_IMPORTED >> ORDER_BITS) - 2) << ORDER_BITS;
    let mut number = first + u64::from(position);
    while rows.get(&ARCHIVES.numbered(user, number))?.is_some() {
        number += 1;
        if number - first >= 1 << ORDER_BITS {
            return Ok(Imported::Conflict);
        }
    }

    let key = text_key(row.id);
    let text = BodyHead { retracted: false, owners: vec![(user.clone(), number)] }.join(&key, xml)?;
    rows.put_bytes(key, text);
    rows.put_bytes(contact_index_key(user, &row.with, number), "");
    rows.put(ARCHIVES.numbered(user, number), row)?;

    Scope::of(rows, |rows| {
        if let Some(totals) = rows.head(user)? {
            totals.archived += 1;
            totals.archived_bytes += u64::from(row.size);
        }
        Ok(Imported::Added)
    })
}

/// The state that an import finds at the address of an account or a room.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum ImportState {
    /// Nothing.
    Free,
    /// One that an import has created, or has added data to.
    Imported,
    /// One that was created in another way.
    Other,
    /// An imported one was deleted. A new account may have its name.
    Deleted,
}

fn account_state(rows: &impl ReadRows, user: &BareJid) -> Result<ImportState, Fault> {
    let has = |key: Vec<u8>| rows.get(&key).map(|row| row.is_some());
    Ok(match has(ACCOUNTS.of(user))? {
        true if has(MARKS.of(user))? => ImportState::Imported,
        true => ImportState::Other,
        false if has(owner_key("account", user))? => ImportState::Deleted,
        false => ImportState::Free,
    })
}

/// The [`ImportState`] of an address.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct GetImportState {
    /// The account or the room.
    pub owner: BareJid,
    /// Whether it is a room.
    pub is_room: bool,
}

impl Lookup for GetImportState {
    type Answer = ImportState;

    fn read(&self, rows: &Rows) -> Result<ImportState, Fault> {
        rows.between_batches(|tree| match self.is_room {
            true => rooms::room_state(tree, &self.owner),
            false => match account_state(tree, &self.owner)? {
                // The name belongs to another person now.
                ImportState::Other if tree.get(owner_key("account", &self.owner))?.is_some() => {
                    Ok(ImportState::Deleted)
                }
                state => Ok(state),
            },
        })
    }
}

/// The result that an entry would have because of the marks; `None` if it is new.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CheckImportMarks {
    /// The entry.
    pub entry: Box<ImportEntry>,
}

impl Lookup for CheckImportMarks {
    type Answer = Option<Imported>;

    fn read(&self, rows: &Rows) -> Result<Option<Imported>, Fault> {
        self.entry.result_by_marks(rows.tree(), self.entry.mark_key().as_deref())
    }
}
