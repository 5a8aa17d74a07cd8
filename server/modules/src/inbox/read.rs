//! Finds the message that a user has marked as read, and stores it as the conversation's read position.

use futures_util::future::BoxFuture;

use althing_base::rules::own_xml;
use althing_base::rules::push::{HOLD, Reading};
use althing_engine::core::context::NodeContext;
use althing_engine::routing::rooms::is_room;
use althing_proto::jid::{BareJid, Jid};
use althing_proto::ns;
use althing_proto::stanza::Stanza;
use althing_proto::stanza_id::StanzaId;
use althing_proto::xml::build::BuilderExt;
use althing_proto::xml::{Element, name};
use althing_storage::{
    AdvanceReadPosition, ArchiveQuery, ArchivedMessage, CheckReadPosition, ConversationKind, CountUnread,
    GetInboxSummary, GetReadPosition, ItemChoice, ReadItems, ReleaseReadMessages, StorageError,
};

use super::unread::{ReadPositions, Tally, client_ids, is_content};
use crate::archive::results::archived_id;
use crate::archive::search::{ArchiveOf, Words};

/// XEP-0490 §4.1: the PEP node, which has an item for each chat, and the namespace of the payload.
pub(crate) const DISPLAYED: &str = "urn:xmpp:mds:displayed:0";

/// The page sizes of a search among the newest messages. The first page nearly always has the result.
const SEARCH_PAGES: [u32; 2] = [8, 192];

/// One conversation of a user.
pub(crate) struct Reader<'a> {
    node: &'a NodeContext,
    user: &'a BareJid,
    with: &'a BareJid,
    kind: ConversationKind,
}

impl<'a> Reader<'a> {
    pub(crate) fn new(node: &'a NodeContext, user: &'a BareJid, with: &'a BareJid) -> Self {
        let kind = if is_room(node, with) { ConversationKind::Room } else { ConversationKind::Chat };
        Reader { node, user, with, kind }
    }

    /// In a room, reads the private messages, which are in the user's own archive.
    pub(crate) fn of_private_messages(self) -> Self {
        Reader { kind: ConversationKind::Chat, ..self }
    }

    pub(super) async fn positions(&self) -> Result<ReadPositions, StorageError> {
        let choice = ItemChoice::Ids(vec![self.with.to_string()]);
        let items = ReadItems { owner: self.user.clone(), node: DISPLAYED.to_owned(), choice };
        let stored = GetReadPosition { user: self.user.clone(), with: self.with.clone() };
        let (items, stored) = self.node.storage.ask((items, stored)).await?;
        let item = items.first().filter(|item| !item.payload.is_empty());
        Ok(ReadPositions { stored, published: item.and_then(|item| displayed_in(&item.payload)) })
    }

    /// The message with this archive id.
    async fn find(&self, id: &str) -> Result<Option<ArchivedMessage>, StorageError> {
        let (archive, with) = match self.kind {
            ConversationKind::Chat => (ArchiveOf::User(self.user), Some(Jid::from(self.with.clone()))),
            ConversationKind::Room => (ArchiveOf::Room(self.with), None),
        };
        let query =
            ArchiveQuery { with, ids: vec![StanzaId::named(id)], limit: 1, ..ArchiveQuery::default() };
        Ok(match archive.read(&self.node.storage, &query, &Words::default()).await? {
            Ok(mut page) => page.messages.pop().map(|message| message.archived),
            Err(_unknown) => None,
        })
    }

    /// The message that a marker names (XEP-0333). In a chat, that can be by the id that its sender chose.
    pub(crate) async fn find_marked(&self, id: &str) -> Result<Option<ArchivedMessage>, StorageError> {
        let found = self.find(id).await?;
        if found.is_some() || self.kind == ConversationKind::Room {
            return Ok(found);
        }
        let is_named = |stanza: &Stanza| {
            stanza.from().is_some_and(|from| from.to_bare() == *self.with)
                && client_ids(stanza).contains(&Some(id))
        };
        // Letters and digits are never escaped.
        let word = id.split(|it: char| !it.is_ascii_alphanumeric()).max_by_key(|word| word.len());
        self.find_recent(word.unwrap_or_default(), &is_named).await
    }

    /// The last message. Clients may ignore a position that names a receipt or reaction, so those are the second choice.
    pub(crate) async fn find_last(&self) -> Result<Option<ArchivedMessage>, StorageError> {
        let is_shown = |stanza: &Stanza| is_content(self.kind, stanza.element());
        match self.find_recent("", &is_shown).await? {
            None => self.find_recent("", &|_: &Stanza| true).await,
            found => Ok(found),
        }
    }

    /// Parses only the messages whose XML contains `word`.
    async fn find_recent(
        &self,
        word: &str,
        is_wanted: &(dyn Fn(&Stanza) -> bool + Sync),
    ) -> Result<Option<ArchivedMessage>, StorageError> {
        let mut before = None;
        for limit in SEARCH_PAGES {
            let user = self.user.clone();
            let with = self.with.clone();
            let page =
                self.node.storage.ask(CountUnread { user, with, kind: self.kind, before, limit }).await?;
            for message in page.rows {
                before = Some(message.archived.id);
                let xml = &message.archived.xml;
                let may_match = str::from_utf8(xml).map_or(true, |text| text.contains(word));
                if may_match && own_xml::read_stanza(xml).is_some_and(|stanza| is_wanted(&stanza)) {
                    return Ok(Some(message.archived));
                }
            }
            if !page.more {
                break;
            }
        }
        Ok(None)
    }

    /// Whether the user has read a recent message, or has replied to it. `room_id` is the id that its room has given it.
    pub(crate) async fn find_reading(
        &self,
        is_message: &(dyn Fn(&Stanza) -> bool + Sync),
        room_id: Option<&str>,
    ) -> Result<Reading, StorageError> {
        let positions = self.positions().await?;
        // The archive of a remote room is not here.
        if room_id.is_some() && positions.published.as_deref() == room_id {
            return Ok(Reading::Read);
        }

        let mut tally = Tally::new(self.user, self.kind, positions);
        let mut before = None;
        let mut is_retracted = None;
        let mut oldest_unread = None;
        let mut corrected = Vec::<String>::new();
        'pages: for limit in SEARCH_PAGES {
            let user = self.user.clone();
            let with = self.with.clone();
            let page =
                self.node.storage.ask(CountUnread { user, with, kind: self.kind, before, limit }).await?;
            for message in page.rows {
                let ArchivedMessage { id, stamp, retracted, .. } = message.archived;
                let stanza =
                    is_retracted.is_none().then(|| own_xml::read_stanza(&message.archived.xml)).flatten();
                let is_found = stanza.as_ref().is_some_and(is_message);
                let element = stanza.as_ref().map(Stanza::element);
                let replace = element.and_then(|it| it.children().find(|child| child.name() == "replace"));
                corrected.extend(replace.and_then(|it| it.attr("id")).map(str::to_owned));
                // A correction withdraws the text too.
                let is_corrected =
                    || corrected.iter().any(|id| stanza.as_ref().and_then(Stanza::id) == Some(id.as_str()));
                before = Some(id);
                is_retracted = is_retracted.or(is_found.then(|| retracted || is_corrected()));

                let unread = tally.unread;
                tally.add(message);
                if is_retracted.is_some() && tally.has_reached_read {
                    break 'pages;
                }
                // The message itself counts even if the list of conversations does not show it.
                if is_found && !retracted || is_retracted.is_some() && tally.unread > unread {
                    oldest_unread = Some(stamp);
                }
            }
            if !page.more || oldest_unread.is_some_and(|stamp| self.node.now().since(stamp) >= HOLD) {
                break;
            }
        }

        Ok(match (is_retracted, oldest_unread) {
            (None, _) => Reading::Unknown,
            (Some(_), None) => Reading::Read,
            (Some(is_retracted), Some(stamp)) => {
                Reading::Unread { waited: self.node.now().since(stamp), is_retracted }
            }
        })
    }

    /// Marks a message of this conversation and all earlier ones as read. Returns whether the position has moved.
    pub(crate) async fn advance(&self, id: StanzaId) -> Result<bool, StorageError> {
        let storage = &self.node.storage;
        let stored = GetReadPosition { user: self.user.clone(), with: self.with.clone() };
        let check = CheckReadPosition { change: self.change_to(id) };
        let inbox = GetInboxSummary { user: self.user.clone() };
        let ((stored, is_forward), inbox) = storage.ask(((stored, check), inbox)).await?;
        if self.kind == ConversationKind::Chat && inbox.messages > 0 {
            // First, so that a retry after a failure still moves the position and publishes it.
            self.release_pending(id).await?;
        }
        if !is_forward {
            return Ok(false);
        }
        // An upgrade or import leaves the position only in the PEP item, which is about to be replaced.
        if stored.is_none()
            && let Some(published) = self.positions().await?.published
            && let Some(message) = self.find(&published).await?
        {
            storage.run(self.change_to(message.id)).await?;
        }
        storage.run(self.change_to(id)).await
    }

    fn change_to(&self, id: StanzaId) -> AdvanceReadPosition {
        AdvanceReadPosition { user: self.user.clone(), with: self.with.clone(), kind: self.kind, id }
    }

    /// XEP-0490 §4.1: the payload that names a message of this conversation.
    pub(crate) fn payload_for(&self, message: &ArchivedMessage) -> Element {
        let by = if self.kind == ConversationKind::Room { self.with } else { self.user };
        let id = archived_id(message.id, own_xml::read_stanza(&message.xml).as_ref().map(Stanza::element));
        let id =
            Element::builder("stanza-id", ns::STANZA_ID).set(name!("by"), by.as_str()).set(name!("id"), id);
        Element::builder("displayed", DISPLAYED).append(id.build()).build()
    }

    async fn release_pending(&self, id: StanzaId) -> Result<(), StorageError> {
        let storage = &self.node.storage;
        let mut next = Some(0);
        while let Some(after) = next {
            let live = self.node.routes.locate_account(self.user).iter().map(|route| route.index).collect();
            next = storage.run(ReleaseReadMessages { user: self.user.clone(), id, live, after }).await?.next;
        }
        Ok(())
    }
}

/// The stanza id in the payload of a XEP-0490 item.
fn displayed_id(payload: &Element) -> Option<&str> {
    payload.get_child("stanza-id", ns::STANZA_ID)?.attr("id")
}

/// As [`displayed_id`], for a serialized payload. A damaged one is reported, and must not break the whole list.
fn displayed_in(payload: &[u8]) -> Option<String> {
    let Ok(payload) = own_xml::read_element(payload) else { return None };
    displayed_id(&payload).map(str::to_owned)
}

/// Stores the position that a client is publishing, if it names an archived message. XEP-0490 §5.2 allows any values.
///
/// If the user has already read further, returns the payload to publish instead. Otherwise a device that was offline would make
/// messages unread for each client that fetches the item later.
pub(crate) fn store_published<'a>(
    node: &'a NodeContext,
    user: &'a BareJid,
    chat: &'a str,
    payload: &'a Element,
) -> BoxFuture<'a, Result<Option<Element>, StorageError>> {
    Box::pin(async move {
        let (Ok(with), Some(id)) = (BareJid::new(chat), displayed_id(payload)) else { return Ok(None) };
        let reader = Reader::new(node, user, &with);
        let Some(message) = reader.find(id).await? else { return Ok(None) };
        if reader.advance(message.id).await? {
            return Ok(None);
        }
        let Some(later) = reader.positions().await?.stored.filter(|stored| *stored != message.id) else {
            return Ok(None);
        };
        let later = reader.find(&later.to_string()).await?;
        Ok(later.map(|message| reader.payload_for(&message)))
    })
}
