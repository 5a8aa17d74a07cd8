//! XEP-0424 §5: replaces a retracted chat message and its corrections by tombstones in all archives. Versions that are still
//! pending for an absent user are no longer delivered.
//!
//! A message is identified by its archive id. A client's retraction usually has the `id` attribute instead, which the store
//! indexes by a hash ([`MessageName`]). That id is unique only within a stream (RFC 6120 §8.1.3), so it means its latest use.
//!
//! A message is searched for in its sender's archive, then in its recipient's, and then in the recipient's inbox. Either user may keep
//! no archive, and a sender on another server or behind a component has none here.

use std::ops::ControlFlow;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::{BoxFuture, try_join_all};
use tracing::{debug, warn};

use althing_base::rules::delivery_rules::is_of_account;
use althing_base::rules::own_xml;
use althing_engine::core::context::NodeContext;
use althing_engine::core::pipeline::{Packet, Pass, Verdict, View};
use althing_proto::jid::{BareJid, Jid};
use althing_proto::ns;
use althing_proto::stanza::{Kind, MessageType, Stanza};
use althing_proto::stanza_id::StanzaId;
use althing_proto::time::Timestamp;
use althing_proto::xml::build::{BuilderExt, ElementExt};
use althing_proto::xml::{Element, name};
use althing_storage::{
    ArchiveQuery, ArchivedMessage, InboxMessage, ListInbox, MAX_PAGE, MessageName, ReadArchive, ReadInbox,
    RetractMessage, StorageError,
};

use super::corrections::{CORRECTION, Version, versions_of};
use althing_upload::RemovedMessage;

/// Maximum number of pages of a conversation that one search reads.
const MAX_PAGES: usize = 10;
/// Number of messages in the first page when searching for an id. Most retractions are about a recent message.
const FIRST_PAGE_MESSAGES: u32 = 50;
/// The two copies of an imported message have at most this difference between their times.
const MAX_COPY_SKEW: Duration = Duration::from_mins(1);
/// Number of tombstones that are stored concurrently.
const CONCURRENT_TOMBSTONES: usize = 16;
/// Each tombstone has a copy of the retraction's id, unless the id is longer than this.
const MAX_COPIED_ID_BYTES: usize = 1_024;

type ChatVersion = Version<ArchivedMessage>;

/// The id of the message that `stanza` retracts. `None` if it is no retraction, or has no effect on the store.
fn retracted_id<'a>(node: &NodeContext, stanza: &'a Stanza) -> Option<&'a str> {
    let Kind::Message(MessageType::Chat | MessageType::Normal) = stanza.kind() else { return None };
    let retracted = stanza.element().get_child("retract", ns::RETRACTION)?.attr("id")?;
    // If the disk is nearly full, the retraction itself is refused.
    (!node.storage.engine.is_full()).then_some(retracted)
}

/// Removes the message that the packet retracts from the archives. Then the packet continues through the pipeline.
pub(super) fn retract(packet: &Packet, view: &View<'_>) -> Verdict {
    let (Pass::Outbound, Some(from)) = (&packet.pass, packet.stanza.from()) else { return Verdict::Pass };
    let (Some(retracted), Some(peer)) = (retracted_id(view.node, &packet.stanza), packet.stanza.to()) else {
        return Verdict::Pass;
    };

    let node = Arc::clone(view.node);
    let account = from.to_bare();
    let retracted = retracted.to_owned();
    let peer = Jid::from(peer.to_bare());
    let mark = retraction_mark(packet.stanza.id(), view.now);
    let is_of_application = from.is_bare();
    Verdict::Later(Box::pin(async move {
        match replace(&node, &account, peer, &retracted, &mark).await {
            Ok(true) => debug!(jid = %account, "a message was retracted"),
            Ok(false) => debug!(jid = %account, "the message to retract is not stored"),
            // The application gets an error, and repeats its request.
            Err(_) if is_of_application => return Verdict::Block(Vec::new()),
            // The retraction is delivered anyway. Then the archives contain both the message and the retraction.
            Err(error) => warn!(
                jid = %account,
                %error,
                "cannot remove a retracted message: it remains in the archive"
            ),
        }
        Verdict::Pass
    }))
}

/// Removes the message that a user of another server or of a component retracts from the recipient's archive.
pub(super) fn retract_for_peer(node: &Arc<NodeContext>, stanza: &Stanza) -> Option<BoxFuture<'static, ()>> {
    let retracted = retracted_id(node, stanza)?.to_owned();
    let sender = stanza.from()?.to_bare();
    let recipient = stanza.to()?.to_bare();
    let is_for_account = recipient.node().is_some() && node.serves(recipient.domain().as_str());
    if !is_for_account || node.serves(sender.domain().as_str()) || is_from_occupant(stanza) {
        return None;
    }
    let mark = retraction_mark(stanza.id(), node.now());
    let node = Arc::clone(node);
    Some(Box::pin(async move {
        let chat = Chat { node: &node, sender: &sender, peer: &recipient, is_received: true };
        if let Err(error) = chat.retract_named(&retracted, &mark).await {
            warn!(jid = %recipient, %error, "cannot remove a retracted message: it remains in the archive");
        }
    }))
}

/// Whether this is a private message in a room (XEP-0045 §7.5). All occupants share the room's bare address, so it names no author.
fn is_from_occupant(message: &Stanza) -> bool {
    message.element().has_child("x", ns::MUC_USER)
}

/// Retracts the message that a client calls `retracted`. Returns `false` if it is unknown or already retracted.
async fn replace(
    node: &NodeContext,
    account: &BareJid,
    peer: Jid,
    retracted: &str,
    mark: &Element,
) -> Result<bool, StorageError> {
    // The client may have sent the message just before, so it may not be committed yet.
    node.storage.wait_for_messages_of(account).await?;
    let chat = Chat { node, sender: account, peer: &peer.to_bare(), is_received: false };
    chat.retract_named(retracted, mark).await
}

/// A chat message with all its versions (XEP-0308), from one archive or inbox.
pub struct ChatMessage<'a> {
    chat: Chat<'a>,
    /// The version by which it was found.
    id: StanzaId,
    /// Oldest first.
    versions: Vec<ChatVersion>,
}

impl<'a> ChatMessage<'a> {
    /// Finds a message from `sender` to `peer` by the archive id of any version, even if that version is already retracted.
    ///
    /// # Errors
    /// The store is unavailable.
    pub async fn find(
        node: &'a NodeContext,
        sender: &'a BareJid,
        peer: &'a BareJid,
        id: StanzaId,
    ) -> Result<Option<Self>, StorageError> {
        let chat = Chat { node, sender, peer, is_received: false };
        for chat in [chat].into_iter().chain(chat.at_recipient()) {
            if let Some(named) = chat.find_by_id(id).await? {
                return chat.with_versions(named).await.map(Some);
            }
        }
        Ok(None)
    }

    /// The id that a retraction has to name: normally the `id` attribute of the original. If the sender has reused that, clients
    /// and remote servers would remove the wrong message, so it is the origin-id or the archive id instead.
    ///
    /// # Errors
    /// The store is unavailable.
    pub async fn unambiguous_name(&self) -> Result<String, StorageError> {
        for name in self.versions.first().map(|original| original.names.as_slice()).unwrap_or_default() {
            let meant = self.chat.find_by_name(name).await?;
            if meant.is_none_or(|meant| self.versions.iter().any(|version| version.id == meant.id)) {
                return Ok(name.clone());
            }
        }
        Ok(self.id.to_string())
    }

    /// Replaces all versions by tombstones that refer to the retraction with the id `by`.
    ///
    /// # Errors
    /// The store is unavailable. A retry completes the work.
    pub async fn retract(&self, by: &str, now: Timestamp) -> Result<(), StorageError> {
        self.retract_everywhere(&retraction_mark(Some(by), now)).await
    }

    async fn retract_everywhere(&self, mark: &Element) -> Result<(), StorageError> {
        // First, so that a retry after a failure finds this one unretracted.
        if let Some(copy) = Box::pin(self.find_separate_copy()).await? {
            copy.replace_versions(mark).await?;
        }
        self.replace_versions(mark).await?;

        let Chat { node, sender, .. } = self.chat;
        for version in &self.versions {
            let removed =
                RemovedMessage { author: sender.clone(), room: None, original: version.message.clone() };
            removed.delete_files(node).await;
        }
        Ok(())
    }

    async fn replace_versions(&self, mark: &Element) -> Result<(), StorageError> {
        let Chat { node, sender, .. } = self.chat;
        store_tombstones(node, sender, self.id, &self.versions, |original| tombstone(original, mark.clone()))
            .await
    }

    /// The recipient's copy, if it is stored apart from the sender's, as after an import.
    async fn find_separate_copy(&self) -> Result<Option<Self>, StorageError> {
        let (Some(chat), Some(original)) = (self.chat.at_recipient(), self.versions.first()) else {
            return Ok(None);
        };
        let Some(name) = original.names.first() else { return Ok(None) };

        let stamp = original.message.stamp;
        let start =
            Timestamp::from_millis(stamp.as_millis().saturating_sub(MAX_COPY_SKEW.as_millis() as u64));
        let period = ArchiveQuery { start: Some(start), end: Some(stamp.after(MAX_COPY_SKEW)), ..latest() };
        if chat.find_by_id(original.id).await?.is_some() {
            return Ok(None);
        }
        let Some(copy) = chat.find_named(period, name).await? else { return Ok(None) };
        chat.with_versions(copy).await.map(Some)
    }
}

/// The query for the first page of a backward search.
fn latest() -> ArchiveQuery {
    ArchiveQuery { limit: FIRST_PAGE_MESSAGES, backwards: true, ..ArchiveQuery::default() }
}

/// The messages from `sender` to `peer`.
#[derive(Clone, Copy)]
struct Chat<'a> {
    node: &'a NodeContext,
    sender: &'a BareJid,
    peer: &'a BareJid,
    /// Whether they are read from the archive of `peer`, and not from the sender's.
    is_received: bool,
}

impl<'a> Chat<'a> {
    /// The same messages in the recipient's archive, if the recipient is local and this is not that archive already.
    fn at_recipient(self) -> Option<Self> {
        let is_local = self.peer.node().is_some() && self.node.serves(self.peer.domain().as_str());
        (is_local && !self.is_received && self.peer != self.sender)
            .then_some(Chat { is_received: true, ..self })
    }

    /// Returns `false` if the message is unknown or already retracted.
    async fn retract_named(self, name: &str, mark: &Element) -> Result<bool, StorageError> {
        for chat in [self].into_iter().chain(self.at_recipient()) {
            match chat.find_by_name(name).await? {
                Some(named) if named.message.retracted => return Ok(false),
                Some(named) => {
                    return chat.with_versions(named).await?.retract_everywhere(mark).await.map(|()| true);
                }
                None => {}
            }
        }

        let pending = Box::pin(self.pending_messages()).await?;
        let Some(id) = pending.iter().rev().find(|version| version.is_named(name)).map(|version| version.id)
        else {
            return Ok(false);
        };
        let chat = Chat { is_received: true, ..self };
        ChatMessage { chat, id, versions: versions_of(id, pending) }
            .retract_everywhere(mark)
            .await
            .map(|()| true)
    }

    /// The sender's messages in the recipient's inbox, oldest first.
    async fn pending_messages(self) -> Result<Vec<ChatVersion>, StorageError> {
        let storage = &self.node.storage;
        let mut messages = Vec::new();
        let mut after = None;
        for _ in 0..MAX_PAGES {
            let list = ListInbox { user: self.peer.clone(), device: None, after, limit: MAX_PAGE as u32 };
            let entries = storage.ask(list).await?;
            let own = entries.iter().filter(|entry| is_of_account(&entry.from, self.sender));
            let seqs: Vec<u64> = own.map(|entry| entry.seq).collect();

            for seqs in seqs.chunks(FIRST_PAGE_MESSAGES as usize) {
                for pending in storage.ask(ReadInbox { user: self.peer.clone(), seqs: seqs.to_vec() }).await?
                {
                    let InboxMessage { id, stamp, xml, retracted, .. } = pending;
                    let message = ArchivedMessage { id, stamp, xml, retracted };
                    messages.extend(Version::in_chat(message, |stanza| !is_from_occupant(stanza)));
                }
            }
            if entries.len() < MAX_PAGE {
                break;
            }
            after = entries.last().map(|entry| entry.seq);
        }
        Ok(messages)
    }

    async fn find_by_id(self, id: StanzaId) -> Result<Option<ChatVersion>, StorageError> {
        self.read(ArchiveQuery { ids: vec![id], limit: 1, ..ArchiveQuery::default() }, 1, ControlFlow::Break)
            .await
    }

    /// The latest message with this name. Tombstones count, or a resent retraction would hit an older message.
    async fn find_by_name(self, name: &str) -> Result<Option<ChatVersion>, StorageError> {
        if let Ok(id) = name.parse::<StanzaId>()
            && let Some(found) = self.find_by_id(id).await?
        {
            return Ok(Some(found));
        }
        if !self.is_received {
            let indexed = ArchiveQuery { name: Some(MessageName::of(self.peer, name)), ..latest() };
            if let Some(found) = self.find_named(indexed, name).await? {
                return Ok(Some(found));
            }
        }
        // Received messages have no index. Nor has the origin-id, which earlier versions of XEP-0424 name.
        self.find_named(latest(), name).await
    }

    async fn find_named(self, query: ArchiveQuery, name: &str) -> Result<Option<ChatVersion>, StorageError> {
        let select = |version: ChatVersion| match version.is_named(name) {
            true => ControlFlow::Break(version),
            false => ControlFlow::Continue(()),
        };
        self.read(query, 1 + MAX_PAGES, select).await
    }

    /// Reads the conversation back to the original of `named`, and forward for corrections.
    async fn with_versions(self, named: ChatVersion) -> Result<ChatMessage<'a>, StorageError> {
        let id = named.id;
        let mut wanted = named.replaces.clone();
        let all = ArchiveQuery { limit: MAX_PAGE as u32, ..ArchiveQuery::default() };
        let mut messages = vec![named];
        if wanted.is_some() {
            let query = ArchiveQuery { before: vec![id], backwards: true, ..all.clone() };
            self.read(query, MAX_PAGES, |earlier| {
                let next = earlier.trace_original(&mut wanted);
                messages.push(earlier);
                next
            })
            .await?;
            messages.reverse();
        }
        self.read(ArchiveQuery { after: vec![id], ..all }, MAX_PAGES, |later| {
            messages.push(later);
            ControlFlow::<()>::Continue(())
        })
        .await?;
        Ok(ChatMessage { chat: self, id, versions: versions_of(id, messages) })
    }

    /// Visits the matching messages in the direction of the query, until `visit` returns a result.
    async fn read<T>(
        self,
        mut query: ArchiveQuery,
        max_pages: usize,
        mut visit: impl FnMut(ChatVersion) -> ControlFlow<T>,
    ) -> Result<Option<T>, StorageError> {
        let (owner, with) =
            if self.is_received { (self.peer, self.sender) } else { (self.sender, self.peer) };
        query.with = Some(with.clone().into());

        for _ in 0..max_pages {
            let page = self.node.storage.ask(ReadArchive { user: owner.clone(), query: query.clone() });
            // The archive does not have an id of the query, or no longer has it.
            let Ok(mut page) = page.await? else { break };
            if query.backwards {
                page.messages.reverse();
            }
            let last = page.looked.or(page.messages.last().map(|message| message.id));

            let is_own = |stanza: &Stanza| {
                stanza.from().is_some_and(|from| is_of_account(from, self.sender))
                    && !(self.is_received && is_from_occupant(stanza))
            };
            let mut own = page.messages.into_iter().filter_map(|message| Version::in_chat(message, is_own));
            if let ControlFlow::Break(found) = own.try_for_each(&mut visit) {
                return Ok(Some(found));
            }

            if page.complete {
                break;
            }
            let Some(last) = last else { break };
            *(if query.backwards { &mut query.before } else { &mut query.after }) = vec![last];
            query.limit = MAX_PAGE as u32;
        }

        Ok(None)
    }
}

/// Replaces the versions of a message from `sender` by tombstones. The version `named` goes last, so that a retry after a failure
/// does not take the work for done.
pub(crate) async fn store_tombstones(
    node: &NodeContext,
    sender: &BareJid,
    named: StanzaId,
    versions: &[Version<ArchivedMessage>],
    tombstone: impl Fn(&Stanza) -> Bytes,
) -> Result<(), StorageError> {
    let (last, others): (Vec<_>, Vec<_>) =
        versions.iter().rev().filter(|it| !it.message.retracted).partition(|it| it.id == named);
    for batch in others.chunks(CONCURRENT_TOMBSTONES).chain([last.as_slice()]) {
        let mut changes = Vec::new();
        for version in batch {
            let Some(original) = own_xml::read_stanza(&version.message.xml) else { continue };
            let change =
                RetractMessage { sender: sender.clone(), id: version.id, tombstone: tombstone(&original) };
            changes.push(node.storage.run(change));
        }
        try_join_all(changes).await?;
    }
    Ok(())
}

/// The content of a tombstone: the id and the time of the retraction.
pub(crate) fn retraction_mark(by: Option<&str>, now: Timestamp) -> Element {
    Element::builder("retracted", ns::RETRACTION)
        .attr(name!("id").to_owned(), by.filter(|id| id.len() <= MAX_COPIED_ID_BYTES))
        .set(name!("stamp"), now.to_xep0082())
        .build()
}

/// Creates a tombstone. It keeps the addresses, the type and the id of the message. A correction also keeps its reference, so
/// that a retried request still finds the original.
fn tombstone(original: &Stanza, retracted: Element) -> Bytes {
    let mut element = Element::bare("message", ns::CLIENT);
    for (attribute, value) in [(name!("type"), original.element().attr("type")), (name!("id"), original.id())]
    {
        if let Some(value) = value {
            element.set(attribute, value);
        }
    }
    element.append_child(retracted);
    // An archived marker can name the message by this id. Without it, the earlier messages would be unread again.
    let origin = original.element().get_child("origin-id", ns::STANZA_ID).and_then(|it| it.attr("id"));
    if let Some(id) = origin.filter(|id| Some(*id) != original.id()) {
        element.append_child(Element::builder("origin-id", ns::STANZA_ID).set(name!("id"), id).build());
    }
    if let Some(id) = original.element().get_child("replace", CORRECTION).and_then(|it| it.attr("id")) {
        element.append_child(Element::builder("replace", CORRECTION).set(name!("id"), id).build());
    }
    let stanza =
        Stanza::from_parts(original.kind(), original.from().cloned(), original.to().cloned(), element);
    Bytes::from(stanza.to_standalone())
}

#[cfg(test)]
mod tests {
    use althing_storage::{
        ArchiveDefault, EmbeddedOptions, MessageOwner, Storage, StoreMessage, StoreMessageFuture,
    };

    use super::*;

    fn message(from: &str, to: &str, id: &str) -> Stanza {
        let xml = format!(
            "<message xmlns='jabber:client' from='{from}' to='{to}' id='{id}' type='chat'><body>{id}</body></message>"
        );
        Stanza::parse(xml.parse().unwrap()).unwrap()
    }

    async fn keep(node: &NodeContext, number: u8, stanza: &Stanza) {
        keeping(node, number, stanza).await.unwrap();
    }

    fn keeping(node: &NodeContext, number: u8, stanza: &Stanza) -> StoreMessageFuture {
        keeping_as(node, StanzaId::from_bytes([number; 16]), stanza)
    }

    fn keeping_as(node: &NodeContext, id: StanzaId, stanza: &Stanza) -> StoreMessageFuture {
        let from = stanza.from().unwrap().clone();
        let to = stanza.to().unwrap().clone();
        let owner = |owner: &Jid, peer: &Jid, outgoing| MessageOwner {
            owner: owner.to_bare(),
            peer: peer.clone(),
            outgoing,
            archive: Some(ArchiveDefault::Always),
            inbox: None,
        };
        let owners = vec![owner(&from, &to, true), owner(&to, &from, false)];
        let xml = Bytes::from(stanza.to_standalone());
        let name = Some(MessageName::of(&to.to_bare(), stanza.id().unwrap()));
        node.storage.store_message(StoreMessage { id, stamp: node.now(), xml, owners, name })
    }

    /// A message can be retracted immediately after it was sent.
    #[actix_rt::test]
    async fn what_is_not_committed_yet_is_retracted_too() {
        let dir = tempfile::tempdir().unwrap();
        let mut node = crate::testing::context();
        node.storage = Storage::open_embedded(dir.path(), EmbeddedOptions::default()).unwrap();
        let [alice, bob] = ["alice@localhost", "bob@localhost"].map(|jid| BareJid::new(jid).unwrap());
        for user in [&alice, &bob] {
            node.has_account(user).await;
        }
        for number in 0..20 {
            let name = format!("m{number}");
            let keeping = keeping(&node, number, &message("alice@localhost/x", "bob@localhost", &name));
            let by = &retraction_mark(Some("r1"), Timestamp::from_millis(5));
            assert!(replace(&node, &alice, bob.clone().into(), &name, by).await.unwrap(), "{name}");
            keeping.await.unwrap();
        }
    }

    /// A message is found after many later ones, also if another contact was sent a message with the same id.
    #[actix_rt::test]
    async fn what_was_sent_long_ago_is_retracted_too() {
        let node = crate::testing::context();
        let [alice, bob] = ["alice@localhost", "bob@localhost"].map(|jid| BareJid::new(jid).unwrap());
        for user in [&alice, &bob] {
            node.has_account(user).await;
        }
        keep(&node, 1, &message("alice@localhost/x", "bob@localhost/y", "old")).await;
        keep(&node, 2, &message("alice@localhost/x", "carol@localhost", "old")).await;
        for number in 0..600_u32 {
            let stanza = message("alice@localhost/x", "bob@localhost", &format!("m{number}"));
            let id = StanzaId::derived(b"test", &[&number.to_be_bytes()]);
            keeping_as(&node, id, &stanza).await.unwrap();
        }
        let by = &retraction_mark(Some("r1"), Timestamp::from_millis(5));
        assert!(replace(&node, &alice, bob.clone().into(), "old", by).await.unwrap());
        let query = |number| ArchiveQuery {
            ids: vec![StanzaId::from_bytes([number; 16])],
            limit: 1,
            ..ArchiveQuery::default()
        };
        let retracted = async |number| {
            node.storage
                .ask(ReadArchive { user: alice.clone(), query: query(number) })
                .await
                .unwrap()
                .unwrap()
                .messages[0]
                .retracted
        };
        assert_eq!((retracted(1).await, retracted(2).await), (true, false));
    }

    #[actix_rt::test]
    async fn what_its_sender_retracts_leaves_a_tombstone_in_both_archives_and_nothing_else_does() {
        let node = crate::testing::context();
        let [alice, bob] = ["alice@localhost", "bob@localhost"].map(|jid| BareJid::new(jid).unwrap());
        for user in [&alice, &bob] {
            node.has_account(user).await;
        }
        for number in 0..120 {
            let from = if number % 2 == 0 { "alice@localhost/x" } else { "bob@localhost/y" };
            let to = if number % 2 == 0 { "bob@localhost" } else { "alice@localhost" };
            keep(&node, number, &message(from, to, &format!("m{number}"))).await;
        }
        let gone = async |owner: &BareJid, peer: &BareJid, id: &str| {
            replace(
                &node,
                owner,
                peer.clone().into(),
                id,
                &retraction_mark(Some("r1"), Timestamp::from_millis(5)),
            )
            .await
            .unwrap()
        };
        assert!(!gone(&bob, &alice, "m2").await, "not his");
        assert!(!gone(&alice, &bob, "m121").await, "unknown");
        assert!(gone(&alice, &bob, "m2").await);
        assert!(!gone(&alice, &bob, "m2").await, "gone already");
        for owner in [&alice, &bob] {
            let ids = vec![StanzaId::from_bytes([2; 16])];
            let query = ArchiveQuery { ids, limit: 1, ..ArchiveQuery::default() };
            let page = node.storage.ask(ReadArchive { user: owner.clone(), query }).await.unwrap().unwrap();
            assert!(page.messages[0].retracted);
            assert_eq!(
                page.messages[0].xml,
                "<message xmlns='jabber:client' to='bob@localhost' from='alice@localhost/x' id='m2' type='chat'>\
                 <retracted xmlns='urn:xmpp:message-retract:1' id='r1' stamp='1970-01-01T00:00:00.005Z'/></message>"
            );
        }
    }
}
