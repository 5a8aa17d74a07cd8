//! The output of the readers of other servers' data: a stream of records that is the same for all sources.
//!
//! A reader translates the format and decides nothing else. Addresses stay text, and most data is the XML of the protocol by
//! which a client would read it. The loader checks it, and reports what it cannot use with the origin of the record.
//!
//! The order of the records:
//!
//! 1. [`Record::User`] or [`Record::Room`] begins an owner, and all its records follow before the next owner.
//! 2. Within an owner any order is allowed, except that archived messages, waiting messages and the items of a node each
//!    come oldest first, and that the archived messages of a room are its last records.
//! 3. [`Record::Group`] comes after all users, and [`Record::File`] after its owner.

use std::fmt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use althing_proto::sasl::{Hash, ScramKeys, Secret};
use althing_proto::time::Timestamp;
use althing_proto::xml::Element;
use althing_storage::{Bindings, ImportedIdentity, Provisioned, UploadId};

/// Where a record stands in the source.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Origin {
    /// The file or directory.
    pub file: Arc<Path>,
    /// The position in it.
    pub position: Position,
}

/// A position in a file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[allow(missing_docs, reason = "each variant describes its fields")]
pub enum Position {
    /// The file as a whole.
    Whole,
    /// A line; the first is 1.
    Line(u64),
    /// A table of a database.
    Table(&'static str),
    /// A row of a database table.
    Row { table: &'static str, id: i64 },
}

impl fmt::Display for Origin {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let file = self.file.display();
        match self.position {
            Position::Whole => write!(f, "{file}"),
            Position::Line(line) => write!(f, "{file}:{line}"),
            Position::Table(table) => write!(f, "{file}: table {table}"),
            Position::Row { table, id } => write!(f, "{file}: table {table}, row {id}"),
        }
    }
}

/// One piece of data. Stanzas in it have the namespace `jabber:client`.
#[derive(Debug, Clone)]
#[allow(missing_docs, reason = "each variant describes its fields")]
pub enum Record {
    /// Begins an account. `name` is the local part, without the escapes of file names.
    User { name: String, host: String },
    /// The password in plain text.
    Password(Secret),
    /// The keys of one SCRAM mechanism, as octets. An account can have several.
    Keys(Hash, ScramKeys),
    /// When the account was created.
    Created(Timestamp),
    /// The account is disabled.
    Disabled,
    /// `<item xmlns='jabber:iq:roster'/>` with `jid`, `name`, `subscription`, `ask`, `approved` and groups (RFC 6121 §2.1.2).
    Contact(Element),
    /// `<presence type='subscribe' from='…'/>`: a request that the user has not answered.
    SubscriptionRequest(Element),
    /// `<vCard xmlns='vcard-temp'/>` of the user or the room.
    Vcard(Element),
    /// An address on the block list (XEP-0191).
    Blocked(String),
    /// `<list xmlns='jabber:iq:privacy' name='…'/>` with its items (XEP-0016).
    PrivacyList(Element),
    /// The name of the default privacy list.
    DefaultPrivacyList(String),
    /// One child of `<query xmlns='jabber:iq:private'/>` (XEP-0049).
    Private(Element),
    /// The configuration of a PEP node, with the names and values of XEP-0060 §16.4.4, such as `pubsub#access_model`. Fields that
    /// are left out get the default of this server, so a reader adds those whose default differs in its source.
    Node { node: String, config: Vec<Setting> },
    /// An affiliation with a PEP node (XEP-0060 §4.1).
    NodeAffiliation { node: String, jid: String, affiliation: String },
    /// A subscription to a PEP node, with its state (XEP-0060 §4.2).
    NodeSubscription { node: String, jid: String, state: String },
    /// An item of a PEP node. The node needs no [`Record::Node`].
    Item {
        node: String,
        id: String,
        published: Option<Timestamp>,
        publisher: Option<String>,
        payload: Element,
    },
    /// A message that waits for the user. Without `stamp`, the time is that of its `<delay/>`.
    Waiting { stamp: Option<Timestamp>, message: Element },
    /// `<prefs xmlns='urn:xmpp:mam:2'/>` (XEP-0441).
    ArchivePreferences(Element),
    /// A message in the archive of the user or the room, with the id that clients know. In a room, its `from` has the nickname, and
    /// `author` is the real address.
    Archived { id: Option<String>, stamp: Timestamp, author: Option<String>, message: Element },
    /// Begins a persistent room. `config` has the names and values of XEP-0045 §16.5.3, such as `muc#roomconfig_membersonly`.
    Room { name: String, host: String, config: Vec<Setting> },
    /// An affiliation with the room (XEP-0045 §5.2), and the reserved nickname.
    RoomAffiliation { jid: String, affiliation: String, nick: Option<String> },
    /// The subject of the room, and the nickname of its author.
    Subject { text: String, nick: Option<String>, stamp: Option<Timestamp> },
    /// A user who may not post in the room, until this time or for good.
    RoomMute { jid: String, until: Option<Timestamp> },
    /// A shared roster group, with the addresses of its members.
    Group { name: String, members: Vec<String> },
    /// An uploaded file (XEP-0363). It ends the current owner.
    File(UploadedFile),
    /// A whole domain, before all its data. Only Althing's own exports have this and the following records.
    Domain(DomainSettings),
    /// The identity of the account; `None` if it is unreadable. Only its credentials may precede it.
    Identity(Option<ImportedIdentity>),
    /// The account has been disabled since this time.
    DisabledSince(Timestamp),
    /// The state of the room besides its configuration. It follows the subject.
    RoomState { secret: [u8; 32], is_managed: bool, subject_author: Option<String> },
    /// The reason for the preceding affiliation, and the user's hats (XEP-0317) as URI and title.
    MemberDetails { jid: String, reason: Option<String>, hats: Vec<(String, String)> },
    /// Begins a node of a pubsub service. Its records are those of a PEP node.
    ServiceNode { service: String, creator: Option<String> },
    /// An item without a payload.
    EmptyItem { node: String, id: String, published: Option<Timestamp>, publisher: Option<String> },
    /// A shared roster group, with the domain that it belongs to, and the domains whose directories fill it.
    ExportedGroup { name: String, domain: Option<String>, directories: Vec<String>, members: Vec<String> },
    /// Begins an uploaded file whose content is in the source itself.
    EmbeddedFile(EmbeddedFile),
    /// The next part of that content.
    FileChunk(Vec<u8>),
    /// The values that a domain has instead of the server's settings, by name. They follow its [`Record::Domain`].
    OwnSettings { domain: String, values: std::collections::BTreeMap<String, String> },
    /// A [`Record::Group`] or [`Record::ExportedGroup`] whose members are visible to all users of their domain.
    VisibleGroup(Box<Record>),
    /// A contact who does not get the user's presence, although a group that both are in would share it.
    PresenceWithdrawnFrom(String),
    /// A contact whose presence the user does not get, likewise.
    PresenceWithdrawnBy(String),
}

impl Record {
    pub(crate) fn visible_if(self, is_visible: bool) -> Self {
        if is_visible { Record::VisibleGroup(Box::new(self)) } else { self }
    }
}

/// The settings of an exported domain.
#[derive(Debug, Clone, PartialEq, Eq)]
#[allow(missing_docs, reason = "the fields are those of `althing domain add`")]
pub struct DomainSettings {
    pub name: String,
    pub rooms: Option<String>,
    pub pubsub: Option<String>,
    pub upload: Option<String>,
    pub admins: Vec<String>,
    pub retention_days: Option<u32>,
    pub is_isolated: bool,
}

/// An uploaded file that keeps its id, and so the path of its URL.
#[derive(Debug, Clone, PartialEq, Eq)]
#[allow(missing_docs, reason = "the fields are those of a stored upload")]
pub struct EmbeddedFile {
    pub owner: String,
    pub id: UploadId,
    pub name: String,
    pub media_type: String,
    pub size: u64,
    pub uploaded: Timestamp,
    pub expires: Option<Timestamp>,
    pub is_lasting: bool,
}

/// A file whose URL ends with `/SECRET/NAME`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct UploadedFile {
    /// The address of the user who has uploaded it.
    pub owner: String,
    /// The part of the URL that nobody can guess.
    pub secret: String,
    /// Its name, without the escapes of a URL.
    pub name: String,
    /// Its media type, if the source has one.
    pub media_type: Option<String>,
    /// The place of its content.
    pub path: PathBuf,
}

/// A user's subscription to the current room (MucSub).
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RoomSubscription {
    /// The address of the user.
    pub jid: String,
    /// The user's nickname in the room.
    pub nick: String,
    /// The nodes, such as `urn:xmpp:mucsub:nodes:messages`.
    pub nodes: Vec<String>,
    /// Whether the user is a member only because of the subscription.
    pub owns_membership: bool,
    /// Whether the nickname is reserved only because of the subscription.
    pub owns_nick: bool,
    /// Whether a moderator has revoked the user's voice.
    pub is_muted: bool,
}

/// A field of a configuration form. Flags are `1` or `0`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Setting {
    /// The name of the field.
    pub var: String,
    /// Its values.
    pub values: Vec<String>,
}

/// The import has ended: it was interrupted, or the server does not answer. The reader returns at once; the sink knows the reason.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Stopped;

/// Receives what a reader finds. A reader runs on a thread of its own, and these methods may block.
pub trait Sink {
    /// Takes the next record. Records of owners on other hosts are given too: the sink selects.
    fn record(&mut self, origin: &Origin, record: Record) -> Result<(), Stopped>;

    /// Takes the bindings of the current account, just before its [`Record::Identity`].
    fn bind(&mut self, _bindings: Bindings) {}

    /// Takes SCIM's hold and groups, likewise.
    fn provision(&mut self, _state: Provisioned) {}

    /// Takes a value that the plug-in with this name has stored for the current account. `json` is valid JSON.
    fn plugin_value(&mut self, _origin: &Origin, _plugin: &str, _key: &str, _json: String) {}

    /// Takes a subscription to the current room, after the user's [`Record::RoomAffiliation`]. A user without one becomes a
    /// member until the subscription ends.
    fn room_subscription(&mut self, _origin: &Origin, _subscription: RoomSubscription) {}

    /// Reports `count` pieces of valid data that have no place in this server, and that users may miss. `reason` is the same for all
    /// data of its kind, such as "hats are not imported", because the report counts by it.
    fn skipped(&mut self, origin: &Origin, count: u64, reason: &str);

    /// The same for data that is not needed here, such as a cache.
    fn omitted(&mut self, origin: &Origin, count: u64, reason: &str);

    /// Reports something that the operator has to know.
    fn warn(&mut self, warning: &str);

    /// The same about the current account or room, which the report names.
    fn warn_of_owner(&mut self, warning: &str) {
        self.warn(warning);
    }

    /// The time from which the archive of the current owner has to be read, since an earlier import has brought the messages before it.
    /// A reader that asks this gives all later messages.
    fn archive_start(&mut self) -> Timestamp;

    /// Reports data that cannot be read. The reader continues with the next part that it can find. `problem` contains no password
    /// and no text of a message.
    fn broken(&mut self, origin: &Origin, problem: &str);

    /// Tells how much of the source is read, in any unit: bytes, files or rows.
    fn progress(&mut self, done: u64, total: u64);
}

/// The data that a source is sure to have. A later import takes the lack of such data for its deletion.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Coverage {
    /// The name of this kind of source in the marks of imports, which never changes. Only the same kind replaces imported data.
    pub kind: &'static str,
    /// Whether it has all contacts, lists, items and waiting messages of its accounts.
    pub has_whole_accounts: bool,
    /// Whether it has all accounts of its domains.
    pub has_all_accounts: bool,
    /// Whether it reads [`Options::uploads`](crate::readers::Options::uploads).
    pub has_upload_folder: bool,
}

impl Coverage {
    /// That of a server's whole database.
    pub const fn of_database(kind: &'static str) -> Self {
        Coverage { kind, has_whole_accounts: true, has_all_accounts: true, has_upload_folder: false }
    }
}

/// Data of another server.
pub trait Source: Send {
    /// The kind of source, for the operator: "Prosody's data directory".
    fn description(&self) -> String;

    /// The data that it is sure to have. An export can have any part.
    fn coverage(&self) -> Coverage {
        Coverage {
            kind: "export",
            has_whole_accounts: false,
            has_all_accounts: false,
            has_upload_folder: false,
        }
    }

    /// Reads everything once, with memory that does not grow with the number of users or messages.
    fn read(&mut self, sink: &mut dyn Sink) -> Result<(), Stopped>;
}

/// Why a path is no source.
#[derive(Debug, thiserror::Error)]
#[allow(missing_docs, reason = "each variant describes its fields")]
pub enum OpenError {
    /// It cannot be read.
    #[error("cannot read {}: {source}", path.display())]
    Io { path: PathBuf, source: std::io::Error },
    /// It has no known format. The text says what was expected, and what to do.
    #[error("{0}")]
    Unknown(String),
}
