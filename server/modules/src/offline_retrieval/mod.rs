//! XEP-0013: Flexible Offline Message Retrieval. A client reads the headers of its pending messages, fetches the
//! messages that it wants, and removes them. After its first request, the server no longer sends it pending messages
//! automatically. A message that was fetched stays pending until the client removes it.

mod asked;

use std::sync::Arc;

use althing_engine::core::background::Capacity;
use althing_engine::core::context::NodeContext;
use althing_engine::core::effect::{Effect, SessionChange};
use althing_engine::core::pipeline::{At, Effects, Interest, Outcome, Packet, View, refusal};
use althing_engine::routing::messages::inbox::{InboxPosition, Reader};
use althing_engine::session::state::SessionState;
use althing_proto::disco::{Identity, Info, Item};
use althing_proto::form::{Field, Form};
use althing_proto::rsm;
use althing_proto::stanza::{Kind, Stanza, StanzaCondition, StanzaError};
use althing_proto::xml::build::{BuilderExt, ElementExt};
use althing_proto::xml::{Element, name};
use althing_storage::{InboxEntry, StorageError};

use super::roster::or_refusal;
use super::{Discovered, Feature, Module, Spec, is_info};
use asked::{Headers, RetrievalRequest};

/// The namespace. It is also the feature, the disco node and the `FORM_TYPE`.
const OFFLINE: &str = "http://jabber.org/protocol/offline";

/// Number of messages that are read from the store at a time.
const PAGE: usize = 100;

/// The module.
pub(super) const MODULE: OfflineRetrieval = OfflineRetrieval;

pub(super) struct OfflineRetrieval;

impl Module for OfflineRetrieval {
    fn spec(&self) -> Spec {
        Spec {
            name: "offline_retrieval",
            document: "XEP-0013",
            version: "1.3",
            title: "Flexible Offline Message Retrieval",
        }
    }

    fn interests(&self) -> &'static [Interest] {
        use althing_proto::ns::{DISCO_INFO, DISCO_ITEMS};
        const {
            let accounts = At::OWN_ACCOUNT.or(At::OTHER_ACCOUNT);
            &[
                Interest::iq_get(OFFLINE, accounts),
                Interest::iq_set(OFFLINE, accounts),
                Interest::iq_get(DISCO_INFO, At::OWN_ACCOUNT),
                Interest::iq_get(DISCO_ITEMS, At::OWN_ACCOUNT),
            ]
        }
    }

    /// §2.1: announces the feature if offline messages are stored.
    fn features(&self, view: &View<'_>) -> Vec<Feature> {
        let offered = view.node.config().offline.enabled;
        offered.then_some(Feature { var: OFFLINE, at: At::SERVER }).into_iter().collect()
    }

    /// While a client reads slowly, its job waits. There are many workers, so the jobs of other clients continue.
    fn capacity(&self) -> Capacity {
        Capacity { jobs: 4_096, workers: 1_024 }
    }

    /// §2.2, §2.3: the disco node with the number of pending messages and their headers.
    fn discover(&self, packet: &Packet, node: &str, view: &View<'_>) -> Option<Discovered> {
        if node != OFFLINE || !view.node.config().offline.enabled {
            return None;
        }
        match (packet.at(), view.session) {
            (At::OWN_ACCOUNT, Some(session)) => Some(answer_disco(packet, Reader::new(view.node, session))),
            (At::SERVER, _) => None,
            _ => Some(Discovered::Refused(StanzaCondition::Forbidden.into())),
        }
    }

    fn process(&self, packet: &Packet, view: &View<'_>) -> Outcome {
        if !view.node.config().offline.enabled {
            return Outcome::Pass;
        }
        let Some(payload) = packet.stanza.payload() else { return Outcome::Pass };
        if !payload.is_ns(OFFLINE) {
            // §2.2: the `disco` module answers. From now on, the client does not get pending messages automatically.
            let asks = payload.attr("node") == Some(OFFLINE);
            return if asks { Outcome::Done(vec![stop_automatic_delivery()]) } else { Outcome::Pass };
        }

        if packet.at() != At::OWN_ACCOUNT {
            return Outcome::refuse(packet, StanzaCondition::Forbidden);
        }
        let (Some(session), Kind::Iq(kind)) = (view.session, packet.stanza.kind()) else {
            return Outcome::Pass;
        };

        match RetrievalRequest::read(kind, payload) {
            Ok(asked) => perform(packet, asked, session, view.node),
            Err(error) => Outcome::refuse(packet, error),
        }
    }
}

fn stop_automatic_delivery() -> Effect {
    Effect::Session(SessionChange::Fetches)
}

fn perform(
    packet: &Packet,
    asked: RetrievalRequest,
    session: &SessionState,
    node: &Arc<NodeContext>,
) -> Outcome {
    let reader = Reader::new(node, session);
    let packet = packet.clone();
    match asked {
        RetrievalRequest::View(positions) => Outcome::First(
            vec![stop_automatic_delivery()],
            Box::pin(async move { or_refusal(&packet, view(&reader, &packet, &positions).await) }),
        ),
        RetrievalRequest::Fetch => Outcome::First(
            vec![stop_automatic_delivery()],
            Box::pin(async move { or_refusal(&packet, fetch(&reader, &packet).await) }),
        ),
        RetrievalRequest::Remove(positions) => {
            Outcome::later(async move { or_refusal(&packet, remove(&reader, &packet, &positions).await) })
        }
        // Later requests of the client wait until the messages are removed.
        RetrievalRequest::Purge => {
            // Monal and Conversations purge without looking, and expect to find the messages in the archive.
            let is_blind = !session.fetches();
            Outcome::later(async move {
                let purged = if is_blind { reader.purge_archived().await } else { reader.purge().await };
                or_refusal(&packet, purged.map(|_count| vec![Effect::Route(packet.stanza.result(None))]))
            })
        }
    }
}

/// Answers a service discovery request for the disco node.
fn answer_disco(packet: &Packet, reader: Reader) -> Discovered {
    if is_info(packet) {
        return Discovered::Later(Box::pin(async move {
            match reader.count().await {
                Ok(count) => Discovered::Info(info(count)),
                Err(error) => Discovered::Refused(unavailable(&error)),
            }
        }));
    }
    match packet.stanza.payload().map(Headers::read) {
        Some(Ok(headers)) => Discovered::Later(Box::pin(async move {
            match list(&reader, headers).await {
                Ok(list) => Discovered::Told(list),
                Err(error) => Discovered::Refused(unavailable(&error)),
            }
        })),
        Some(Err(error)) => Discovered::Refused(error),
        None => Discovered::nothing(),
    }
}

fn unavailable(error: &StorageError) -> StanzaError {
    let condition = match error {
        StorageError::Busy | StorageError::Unavailable { .. } => StanzaCondition::ResourceConstraint,
        _ => StanzaCondition::InternalServerError,
    };
    condition.into()
}

/// §2.2: the number of pending messages.
fn info(count: usize) -> Info {
    let form = Form::result().typed(OFFLINE).with(Field::text("number_of_messages").value(count.to_string()));
    Info {
        identities: vec![Identity::new("automation", "message-list")],
        features: [OFFLINE.to_owned()].into(),
        forms: vec![form],
    }
}

/// §2.3: answers with the headers. The list is usually complete. If it would be too large for one answer, or if the
/// client has asked for a page, the answer says by XEP-0059 where the list ends.
async fn list(reader: &Reader, Headers { mut after, max, paged }: Headers) -> Result<Element, StorageError> {
    let most = reader.most_bytes();
    let live = reader.live().await?;
    let mut items = Vec::new();
    let mut bytes = 0;

    let complete = 'pages: loop {
        let page = reader.page(&live, after, PAGE).await?;
        for entry in &page.entries {
            let item = header(reader, entry);
            bytes += size(&item);
            if items.len() == max || (bytes > most && !items.is_empty()) {
                break 'pages false;
            }
            items.push(item);
        }
        match page.next {
            Some(next) => after = Some(next),
            None => break true,
        }
    };

    let mut query = Item::list(Some(OFFLINE), &items);
    if paged || !complete {
        let node = |item: Option<&Item>| item.and_then(|item| item.node.clone());
        let first = node(items.first());
        let last = node(items.last());
        query.append_child(rsm::page(first.as_deref().zip(last.as_deref()), None));
    }
    Ok(query)
}

fn header(reader: &Reader, entry: &InboxEntry) -> Item {
    let node = InboxPosition::from(entry).to_string();
    Item::node(reader.account().clone(), &node, Some(entry.from.as_str()))
}

/// Returns the approximate size of an item, in bytes.
fn size(item: &Item) -> usize {
    let text = |text: &Option<String>| text.as_ref().map_or(0, String::len);
    64 + item.jid.as_str().len() + text(&item.node) + text(&item.name)
}

/// §2.4: sends the requested messages.
async fn view(
    reader: &Reader,
    packet: &Packet,
    positions: &[InboxPosition],
) -> Result<Effects, StorageError> {
    let Some(entries) = found(reader, positions).await? else { return Ok(unknown(packet)) };
    let mut copies = Copies::default();
    if !copies.add(reader, &entries).await? {
        return Ok(Effects::new());
    }
    Ok(copies.answered(packet))
}

/// §2.6: sends all messages, as fast as the client reads.
async fn fetch(reader: &Reader, packet: &Packet) -> Result<Effects, StorageError> {
    let live = reader.live().await?;
    let mut copies = Copies::default();
    let mut after = None;
    loop {
        let page = reader.page(&live, after, PAGE).await?;
        if !copies.add(reader, &page.entries).await? {
            return Ok(Effects::new());
        }
        match page.next {
            Some(next) => after = Some(next),
            None => return Ok(copies.answered(packet)),
        }
    }
}

/// §2.5: removes the messages. If one of them is not pending, none is removed.
async fn remove(
    reader: &Reader,
    packet: &Packet,
    positions: &[InboxPosition],
) -> Result<Effects, StorageError> {
    if found(reader, positions).await?.is_none() {
        return Ok(unknown(packet));
    }
    reader.mark_received(positions.iter().map(|position| position.id)).await?;
    Ok(vec![Effect::Route(packet.stanza.result(None))])
}

/// Returns the pending messages at these positions, or `None` if there is none at one of them.
async fn found(
    reader: &Reader,
    positions: &[InboxPosition],
) -> Result<Option<Vec<InboxEntry>>, StorageError> {
    let live = reader.live().await?;
    let mut entries = Vec::with_capacity(positions.len());
    for position in positions {
        match reader.entry_at(&live, *position).await? {
            Some(entry) => entries.push(entry),
            None => return Ok(None),
        }
    }
    Ok(Some(entries))
}

/// Messages that are about to be sent.
#[derive(Default)]
struct Copies {
    copies: Vec<Stanza>,
    bytes: usize,
}

impl Copies {
    /// Adds messages. When there are enough for one page, sends them. Returns `false` if the session has ended.
    async fn add(&mut self, reader: &Reader, entries: &[InboxEntry]) -> Result<bool, StorageError> {
        let most = reader.most_bytes();
        // Read only a few messages at a time, because each can be as large as a page.
        for some in entries.chunks(8) {
            for (position, stanza) in reader.texts(some).await? {
                let copy = copy(&stanza, position);
                self.bytes += copy.to_bytes().len();
                if self.bytes > most && !self.copies.is_empty() {
                    self.bytes = copy.to_bytes().len();
                    if !reader.show(std::mem::take(&mut self.copies)).await {
                        return Ok(false);
                    }
                }
                self.copies.push(copy);
            }
        }
        Ok(true)
    }

    /// Returns the last messages and the answer. If the session has moved to another node in the meantime, neither is sent.
    fn answered(mut self, packet: &Packet) -> Effects {
        self.copies.push(packet.stanza.result(None));
        vec![Effect::Copies(self.copies)]
    }
}

/// §2.4: adds the position to a message. Only the server may set it, so positions from the sender are removed.
fn copy(stanza: &Stanza, position: InboxPosition) -> Stanza {
    let mut element = stanza.to_element();
    while element.remove_child("offline", OFFLINE).is_some() {}
    let item = Element::builder("item", OFFLINE).set(name!("node"), position.to_string()).build();
    element.append_child(Element::builder("offline", OFFLINE).append(item).build());
    Stanza::parse(element).unwrap_or_else(|_| stanza.clone())
}

fn unknown(packet: &Packet) -> Effects {
    refusal(packet, StanzaError::new(StanzaCondition::ItemNotFound, "no such offline message"))
}

#[cfg(test)]
mod tests;
