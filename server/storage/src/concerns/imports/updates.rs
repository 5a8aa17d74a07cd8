//! A later import from the same source, which replaces what has changed there, and removes what is gone.
//!
//! The mark of each piece has a digest of what the source had. If the source still has that, the piece stays as users have left it here.

use althing_cluster::wire;
use althing_proto::jid::Jid;
use althing_proto::privacy::PrivacyChange;
use althing_proto::sasl::{Credentials, Hash};
use althing_proto::stanza_id::StanzaId;

use super::{
    ExtendedAction, ImportData, ImportEntry, MARKS, MAX_IMPORT_ENTRIES, RoomData, added, change_lists,
    new_node, no_session, put_parts, rooms,
};
use crate::concern::prelude::*;
use crate::concern::within;
use crate::concerns::accounts::{ACCOUNTS, Account};
use crate::concerns::{documents, private, pubsub, rosters};
use crate::outcomes::Imported;
use crate::{
    AcknowledgeMessages, ChangeSubscriptions, ConfigureNode, DeletePubsubNode, InboxAck, PubsubNode,
    PutPubsubNode, RecordUpload, RetractItems, RoomChange, SealDocument, SetArchivePreferences,
    SetCredentials, SetDisabled, Upload, UploadId,
};

/// Maximum number of marks in a page.
const MAX_PAGE_MARKS: usize = 250;

/// Identifies a piece of data within its account or room. New cases are added at the end.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[allow(missing_docs, reason = "the cases are those of `ImportData`")]
pub enum ImportPlace {
    Standing,
    Keys,
    Contact(BareJid),
    PrivacyList(String),
    DefaultList,
    Blocked(Jid),
    Private {
        namespace: String,
        key: String,
    },
    Document(String),
    Node(String),
    Item {
        node: String,
        id: String,
    },
    Subscription {
        node: String,
        subscriber: Jid,
    },
    ArchivePreferences,
    Waiting(StanzaId),
    GroupMember(String),
    /// The archive is imported up to the time in the digest. `limits` is a digest of the limits by which messages were left out.
    Archive {
        limits: u64,
    },
    /// The settings of a room, with its subject and vCard.
    RoomSettings,
    /// All affiliations of a room.
    RoomMembers,
}

impl ImportPlace {
    /// The end of the key of its mark.
    pub fn hash(&self) -> StanzaId {
        let hash = |kind: &str, first: &str, second: &str| {
            StanzaId::derived(kind.as_bytes(), &[first.as_bytes(), second.as_bytes()])
        };
        match self {
            ImportPlace::Standing => hash("standing", "", ""),
            ImportPlace::Keys => hash("keys", "", ""),
            ImportPlace::Contact(jid) => hash("contact", &jid.stored(), ""),
            ImportPlace::PrivacyList(name) => hash("list", name, ""),
            ImportPlace::DefaultList => hash("default list", "", ""),
            ImportPlace::Blocked(jid) => hash("blocked", &jid.stored(), ""),
            ImportPlace::Private { namespace, key } => hash("private", namespace, key),
            ImportPlace::Document(name) => hash("document", name, ""),
            ImportPlace::Node(node) => hash("node", node, ""),
            ImportPlace::Item { node, id } => hash("item", node, id),
            ImportPlace::Subscription { node, subscriber } => {
                hash("subscription", node, &subscriber.stored())
            }
            ImportPlace::ArchivePreferences => hash("preferences", "", ""),
            ImportPlace::Waiting(id) => *id,
            ImportPlace::GroupMember(group) => hash("group", group, ""),
            ImportPlace::Archive { .. } => hash("archive", "", ""),
            ImportPlace::RoomSettings => hash("settings", "", ""),
            ImportPlace::RoomMembers => hash("members", "", ""),
        }
    }

    /// Whether [`ImportAction::Remove`] deletes the data. Other servers replace the rest, but do not delete it.
    pub fn is_removable(&self) -> bool {
        use ImportPlace::{Archive, ArchivePreferences, Document, Keys, RoomMembers, RoomSettings, Standing};
        !matches!(
            self,
            Standing | Keys | Document(_) | ArchivePreferences | Archive { .. } | RoomSettings | RoomMembers
        )
    }

    /// Deletes the data. Returns whether it is gone.
    fn clear(self, rows: &mut Tx<'_, '_>, owner: BareJid) -> Result<bool, Refusal> {
        match self {
            ImportPlace::Contact(jid) => drop(rosters::replace_item(rows, &owner, &jid, |_| None)?),
            ImportPlace::PrivacyList(name) => {
                let sessions = no_session(rows, &owner)?;
                return change_lists(rows, owner, PrivacyChange::RemoveList { name, sessions });
            }
            ImportPlace::DefaultList => {
                let sessions = no_session(rows, &owner)?;
                return change_lists(rows, owner, PrivacyChange::SetDefault { name: None, sessions });
            }
            ImportPlace::Blocked(jid) => return change_lists(rows, owner, PrivacyChange::Unblock(vec![jid])),
            ImportPlace::Private { namespace, key } => {
                rows.take(private::row_key(&owner, &namespace, &key))?;
            }
            ImportPlace::Node(node) => {
                DeletePubsubNode { owner, node }.apply(rows)?;
            }
            ImportPlace::Item { node, id } => {
                RetractItems { owner, node, ids: Some(vec![id]), publisher: None }.apply(rows)?;
            }
            ImportPlace::Subscription { node, subscriber } => {
                let Some(found) = rows.read::<PubsubNode>(&pubsub::node_key(&owner, &node))? else {
                    return Ok(true);
                };
                let seen = found.revision;
                let changes = vec![(subscriber, None)];
                return ChangeSubscriptions { owner, node, seen, changes, limit: u32::MAX, bytes: u64::MAX }
                    .apply(rows);
            }
            ImportPlace::Waiting(id) => {
                let ids = [id, StanzaId::of_copy(id, &owner)];
                let messages = ids.map(|id| InboxAck { user: owner.clone(), id, device: None }).into();
                AcknowledgeMessages { messages }.apply(rows)?;
            }
            // The group itself is changed by the node.
            ImportPlace::GroupMember(_) => {}
            _ => return Ok(false),
        }
        Ok(true)
    }
}

/// The digest of a value for an [`ImportMark`].
pub fn import_digest(parts: &[&[u8]]) -> u64 {
    StanzaId::derived(b"digest", parts).tag()
}

/// The digests of the keys for each hash function. They say nothing about a password once its salt is gone.
fn key_digests(credentials: &Credentials) -> impl Iterator<Item = u64> + '_ {
    let present = Hash::ALL.into_iter().filter(|hash| credentials.has(*hash));
    present.map(|hash| import_digest(&[&credentials.keys(hash).stored_key]))
}

impl ImportData {
    /// The place of the data. `None` for data that is recognized in another way.
    pub fn place(&self) -> Option<ImportPlace> {
        Some(match self {
            ImportData::Account { .. } | ImportData::Archived { .. } | ImportData::Room(_) => return None,
            ImportData::Standing { .. } => ImportPlace::Standing,
            ImportData::Keys(_) => ImportPlace::Keys,
            ImportData::Contact(item) => ImportPlace::Contact(item.jid.clone()),
            ImportData::PrivacyList { name, .. } => ImportPlace::PrivacyList(name.clone()),
            ImportData::DefaultList(_) => ImportPlace::DefaultList,
            ImportData::Blocked(jid) => ImportPlace::Blocked(jid.clone()),
            ImportData::Private { namespace, key, .. } => {
                ImportPlace::Private { namespace: namespace.clone(), key: key.clone() }
            }
            ImportData::Document { name, .. } => ImportPlace::Document(name.clone()),
            ImportData::Node { node, .. } => ImportPlace::Node(node.clone()),
            ImportData::Item { node, item, .. } => {
                ImportPlace::Item { node: node.clone(), id: item.id.clone() }
            }
            ImportData::Subscription { node, subscriber, .. } => {
                ImportPlace::Subscription { node: node.clone(), subscriber: subscriber.clone() }
            }
            ImportData::ArchivePreferences(_) => ImportPlace::ArchivePreferences,
            ImportData::Waiting { id, .. } => ImportPlace::Waiting(*id),
            ImportData::GroupMember(group) => ImportPlace::GroupMember(group.clone()),
        })
    }

    /// The digest of the data, without the times that the import itself gives it.
    pub fn digest(&self) -> u64 {
        match self {
            ImportData::Standing { disabled, .. } => disabled.is_some().into(),
            ImportData::Keys(credentials) => key_digests(credentials).next().unwrap_or(0),
            ImportData::Item { item, .. } => import_digest(&[&item.payload]),
            ImportData::Document { content, .. } => import_digest(&[content]),
            ImportData::Waiting { .. } => 0,
            // Data that is too large to be encoded is not stored either.
            other => wire::encode(other).map_or(0, |bytes| import_digest(&[&bytes])),
        }
    }

    /// Stores the data in place of that with the digest `earlier`.
    fn replace(self, rows: &mut Tx<'_, '_>, owner: BareJid, earlier: u64) -> Result<Imported, Refusal> {
        let digest = self.digest();
        Ok(added(match self {
            ImportData::Standing { disabled, .. } => {
                SetDisabled { user: owner, since: disabled }.apply(rows)?
            }
            ImportData::Keys(credentials) => {
                // A password that was set here stays: the old one may have been stolen.
                let account: Option<Account> = rows.read(&ACCOUNTS.of(&owner))?;
                account.is_some_and(|account| key_digests(&account.credentials).any(|own| own == earlier))
                    && SetCredentials { user: owner, credentials: *credentials }.apply(rows)?
            }

            ImportData::Contact(item) => {
                rosters::replace_item(rows, &owner, &item.jid.clone(), |_| Some(item))?;
                true
            }
            ImportData::PrivacyList { name, rules } => {
                change_lists(rows, owner, PrivacyChange::SetList { name, rules })?
            }
            ImportData::DefaultList(name) => {
                let sessions = no_session(rows, &owner)?;
                change_lists(rows, owner, PrivacyChange::SetDefault { name: Some(name), sessions })?
            }
            ImportData::Private { namespace, key, value } => {
                rows.put_bytes(private::row_key(&owner, &namespace, &key), value);
                true
            }
            ImportData::Document { name, mut content, note, words, shown } => {
                // With another number of the upload, the earlier parts are deleted.
                let parts = put_parts(rows, (&owner, &name), digest, &mut content)?;
                let user = owner;
                let document = name;
                let last = content;
                let seal = SealDocument { user, document, upload: digest, parts, last, note, words, shown };
                documents::seal(rows, seal)?.is_some()
            }

            ImportData::Node { node, config, options, affiliations } => {
                let seen =
                    rows.read::<PubsubNode>(&pubsub::node_key(&owner, &node))?.map(|node| node.revision);
                let node = PutPubsubNode { seen, ..new_node(&owner, node, config, affiliations) };
                ConfigureNode { node, options }.apply(rows)?
            }
            ImportData::Item { node, access, item } => {
                if super::node_with(rows, &owner, &node, access)?.is_some() {
                    ImportPlace::Item { node: node.clone(), id: item.id.clone() }
                        .clear(rows, owner.clone())?;
                }
                return super::add_item(rows, owner, node, access, item);
            }

            ImportData::ArchivePreferences(preferences) => {
                SetArchivePreferences { user: owner, preferences }.apply(rows)?;
                true
            }
            other => return other.add(rows, owner),
        }))
    }
}

/// The value of a mark. That of an [`Import`](super::Import) is empty instead.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ImportMark {
    /// The place of the data.
    pub place: ImportPlace,
    /// The kind of source. Another kind has less or other data, so it replaces nothing.
    pub source: u64,
    /// The digest of what the source had.
    pub digest: u64,
    /// Whether an import has stored the data. Otherwise the place had data of this server, which is never replaced.
    pub is_stored: bool,
}

/// Brings accounts and rooms to the state of a source. Returns the result of each update, which is [`Imported::Added`] for any change.
/// Repeating it changes nothing.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct UpdateImport {
    /// See [`ImportMark::source`].
    pub source: u64,
    /// At most [`MAX_IMPORT_ENTRIES`].
    pub updates: Vec<ImportUpdate>,
}

/// One step of an [`UpdateImport`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ImportUpdate {
    /// The account or the room.
    pub owner: BareJid,
    /// The step.
    pub action: ImportAction,
}

/// The kinds of [`ImportUpdate`]. New cases are added at the end.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[allow(missing_docs, reason = "each variant describes its fields")]
pub enum ImportAction {
    /// Adds data, or replaces what this kind of source has brought if that had another digest.
    Put(ImportData),
    /// Deletes what this kind of source has brought, and its mark.
    Remove(ImportPlace),
    /// Only writes a mark, for data of several entries.
    Mark { place: ImportPlace, digest: u64, is_room: bool },
    /// Changes rows of an imported room.
    RoomRows(Vec<RoomChange>),
    /// Records a file that is on the disks. It has no mark, and no limit applies.
    File { id: UploadId, upload: Upload },
    /// A step that needs an [`ExtendedImport`](super::ExtendedImport).
    Extended(ExtendedAction),
}

impl UpdateImport {
    /// Whether it has to be sent as an [`ExtendedImport`](super::ExtendedImport).
    pub fn is_extended(&self) -> bool {
        self.updates.iter().any(|update| matches!(update.action, ImportAction::Extended(_)))
    }

    pub(super) fn check_sizes(&self) -> Result<(), StorageError> {
        within("list of ids", self.updates.len(), MAX_IMPORT_ENTRIES)?;
        self.updates.iter().try_for_each(ImportUpdate::check)
    }
}

impl Apply for UpdateImport {
    type Outcome = Vec<Imported>;

    fn check(&self) -> Result<(), StorageError> {
        within("entry", self.is_extended().into(), 0)?;
        self.check_sizes()
    }

    fn apply(self, rows: &mut Tx<'_, '_>) -> Result<Vec<Imported>, Refusal> {
        rows.is_silent = true;
        self.updates.into_iter().map(|update| update.apply(rows, self.source)).collect()
    }
}

fn marks_of(owner: &BareJid, is_room: bool) -> Vec<u8> {
    if is_room { rooms::marks_key(owner) } else { MARKS.of(owner) }
}

pub(super) fn mark_key(owner: &BareJid, is_room: bool, place: &ImportPlace) -> Vec<u8> {
    [marks_of(owner, is_room).as_slice(), place.hash().as_bytes()].concat()
}

fn read_mark(key: &[u8], value: &[u8]) -> Result<Option<ImportMark>, Fault> {
    (!value.is_empty()).then(|| decode(key, value)).transpose()
}

impl ImportUpdate {
    fn check(&self) -> Result<(), StorageError> {
        match &self.action {
            ImportAction::Put(data) => data.check(&self.owner),
            ImportAction::Extended(action) => action.check(&self.owner),
            ImportAction::File { id, upload } => record_file(self.owner.clone(), *id, upload.clone()).check(),
            _ => Ok(()),
        }
    }

    fn apply(self, rows: &mut Tx<'_, '_>, source: u64) -> Result<Imported, Refusal> {
        let ImportUpdate { owner, action } = self;
        match action {
            ImportAction::Put(data) => put(rows, owner, data, source, false),
            ImportAction::Extended(action) => action.apply(rows, owner, source),
            ImportAction::Remove(place) => {
                let key = mark_key(&owner, false, &place);
                let mark = rows.get(&key)?.map(|value| read_mark(&key, &value)).transpose()?.flatten();
                if !mark.is_some_and(|mark| mark.source == source && mark.is_stored) {
                    return Ok(Imported::Known);
                }

                rows.remove(key);
                Ok(added(place.clear(rows, owner)?))
            }
            ImportAction::Mark { place, digest, is_room } => {
                let is_imported = match is_room {
                    true => rooms::room_state(&*rows, &owner)? == super::ImportState::Imported,
                    false => rows.get(&MARKS.of(&owner))?.is_some(),
                };
                if is_imported {
                    let key = mark_key(&owner, is_room, &place);
                    rows.put(key, &ImportMark { place, source, digest, is_stored: true })?;
                }
                Ok(Imported::Known)
            }
            ImportAction::RoomRows(changes) => rooms::change_rows(rows, &owner, changes),
            ImportAction::File { .. } if owner.node().is_some() && !rows.has_account(&owner)? => {
                Ok(Imported::Conflict)
            }
            ImportAction::File { id, upload } => Ok(if record_file(owner, id, upload).apply(rows)? {
                Imported::Added
            } else {
                Imported::Known
            }),
        }
    }
}

fn record_file(owner: BareJid, id: UploadId, upload: Upload) -> RecordUpload {
    RecordUpload { owner, id, upload, limit_bytes: None, slot: None }
}

/// See [`ImportAction::Put`], and for `overwrites`, [`ExtendedAction::Overwrite`].
pub(super) fn put(
    rows: &mut Tx<'_, '_>,
    owner: BareJid,
    data: ImportData,
    source: u64,
    overwrites: bool,
) -> Result<Imported, Refusal> {
    if let ImportData::Room(RoomData::Message { id, stamp, .. }) = &data
        && rooms::is_missed(&*rows, &owner, *id, *stamp)?
    {
        return Ok(Imported::Conflict);
    }
    let Some(place) = data.place() else { return ImportEntry { owner, data }.apply(rows) };
    if rows.get(&MARKS.of(&owner))?.is_none() {
        return Ok(Imported::Conflict);
    }

    let key = mark_key(&owner, false, &place);
    let digest = data.digest();
    let earlier = rows.get(&key)?.map(|value| read_mark(&key, &value)).transpose()?;
    let result = match earlier {
        Some(Some(mark)) if mark.source == source && mark.digest != digest => match mark.is_stored {
            true => data.replace(rows, owner, mark.digest)?,
            false => Imported::Conflict,
        },
        // Any source can disable an account.
        Some(mark)
            if place == ImportPlace::Standing && digest > mark.as_ref().map_or(0, |mark| mark.digest) =>
        {
            match mark.is_none_or(|mark| mark.is_stored) {
                true => data.replace(rows, owner, 0)?,
                false => Imported::Conflict,
            }
        }
        Some(_) => return Ok(Imported::Known),
        None if overwrites && matches!(place, ImportPlace::Document(_)) => data.replace(rows, owner, 0)?,
        None => {
            if overwrites && matches!(place, ImportPlace::Node(_)) {
                place.clone().clear(rows, owner.clone())?;
            }
            data.add(rows, owner)?
        }
    };

    rows.put(key, &ImportMark { place, source, digest, is_stored: result == Imported::Added })?;
    Ok(result)
}

/// The marks of an account or a room, each with the hash of its place.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ListImportMarks {
    /// The account or the room.
    pub owner: BareJid,
    /// Whether it is a room.
    pub is_room: bool,
    /// The last hash of the previous page.
    pub after: Option<StanzaId>,
}

impl Lookup for ListImportMarks {
    type Answer = Page<(StanzaId, Option<ImportMark>)>;

    fn read(&self, rows: &Rows) -> Result<Self::Answer, Fault> {
        let prefix = marks_of(&self.owner, self.is_room);
        // Without `after`, this passes the row of the account itself.
        let last = self.after.as_ref().map_or(&[0][..], |hash| hash.as_bytes().as_slice());
        let after = [prefix.as_slice(), last].concat();
        Page::read(u64::MAX, MAX_PAGE_MARKS, |limit| {
            rows.scan(&prefix, Some(&after), limit, |key, value| {
                let hash = key.last_chunk().ok_or_else(|| Fault::Row("a mark has no hash".to_owned()))?;
                Ok((StanzaId::from_bytes(*hash), read_mark(&key, &value)?))
            })
        })
    }
}

impl Paginate for ListImportMarks {
    type Row = (StanzaId, Option<ImportMark>);

    fn after(self, last: Option<&Self::Row>, _: u64) -> Self {
        ListImportMarks { after: last.map(|(hash, _)| *hash), ..self }
    }

    fn limit(&self) -> u64 {
        u64::MAX
    }
}
