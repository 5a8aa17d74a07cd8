//! Batches of offline messages, in the namespace `http://jabber.org/protocol/offmsg`. The client asks for the number of
//! pending messages, gets them in pages, and acknowledges them. Until then, they stay in the store. Off by default
//! (`offline.batches`), because XEP-0013 and XEP-0313 have the same purpose.
//!
//! | step | sender | IQ | content |
//! |---|---|---|---|
//! | 1 | client | `get`, id `1` | `<query xmlns='…offmsg#bif'/>` |
//! | 2 | server | `result`, id `1` | `<query xmlns='…offmsg#bifs'><size/><count/><idset><item id=''/>…</idset></query>` |
//! | 3 | client | `get`, id `2` | `<query xmlns='…offmsg#start'><pagesize>10</pagesize></query>` |
//! | 4 | server | `result`, ids `2/1`, `2/2` and so on | `<query xmlns='…offmsg#start' page='1'><message/>…</query>` |
//! | 5 | server | `result`, id `2`: the answer to step 3 | `<query xmlns='…offmsg#end' count=''/>` |
//! | 6 | client | `set`, id `3`, for some or all messages | `<query xmlns='…offmsg#ack'><item id=''/>…</query>` |
//!
//! The ids of the items are those in the `<stanza-id/>` of the messages. After step 1, the server sends pending
//! messages to this client only in this way.

use std::sync::Arc;

use althing_engine::core::background::Capacity;
use althing_engine::core::context::NodeContext;
use althing_engine::core::effect::{Effect, SessionChange};
use althing_engine::core::pipeline::{At, Effects, Interest, Outcome, Packet, View};
use althing_engine::routing::messages::inbox::Reader;
use althing_engine::session::state::SessionState;
use althing_proto::stanza::{Kind, Stanza, StanzaCondition, StanzaError};
use althing_proto::stanza_id::StanzaId;
use althing_proto::xml::build::{BuilderExt, ElementExt};
use althing_proto::xml::{Element, name};
use althing_storage::{MAX_PAGE, StorageError};

use super::roster::or_refusal;
use super::{Feature, Module, Spec};

/// The feature that is announced.
const BATCHES: &str = "http://jabber.org/protocol/offmsg";
const INFO: &str = "http://jabber.org/protocol/offmsg#bif";
const INFO_RESULT: &str = "http://jabber.org/protocol/offmsg#bifs";
const START: &str = "http://jabber.org/protocol/offmsg#start";
const END: &str = "http://jabber.org/protocol/offmsg#end";
const ACK: &str = "http://jabber.org/protocol/offmsg#ack";

/// Default and maximum number of messages in a page.
const PAGE: usize = 10;
const MOST: usize = 250;

/// The module.
pub(super) const MODULE: OfflineBatch = OfflineBatch;

pub(super) struct OfflineBatch;

impl Module for OfflineBatch {
    fn spec(&self) -> Spec {
        Spec { name: "offline_batch", document: "offmsg", version: "", title: "Offline messages in batches" }
    }

    fn interests(&self) -> &'static [Interest] {
        const {
            let accounts = At::OWN_ACCOUNT.or(At::OTHER_ACCOUNT);
            &[
                Interest::iq_get(INFO, accounts),
                Interest::iq_get(START, accounts),
                Interest::iq_set(ACK, accounts),
            ]
        }
    }

    fn features(&self, view: &View<'_>) -> Vec<Feature> {
        is_on(view.node).then_some(Feature { var: BATCHES, at: At::SERVER }).into_iter().collect()
    }

    /// While a client reads slowly, its job waits. There are many workers, so the jobs of other clients continue.
    fn capacity(&self) -> Capacity {
        Capacity { jobs: 4_096, workers: 1_024 }
    }

    fn process(&self, packet: &Packet, view: &View<'_>) -> Outcome {
        if !is_on(view.node) {
            return Outcome::Pass;
        }
        if packet.at() != At::OWN_ACCOUNT {
            return Outcome::refuse(packet, StanzaCondition::Forbidden);
        }
        let (Some(session), Some(query), Kind::Iq(_)) =
            (view.session, packet.stanza.payload(), packet.stanza.kind())
        else {
            return Outcome::Pass;
        };
        match BatchRequest::read(query) {
            Ok(asked) => perform(packet, asked, session, view.node),
            Err(error) => Outcome::refuse(packet, error),
        }
    }
}

fn is_on(node: &NodeContext) -> bool {
    let config = node.config();
    config.offline.enabled && config.offline.batches
}

/// A request of a client.
#[derive(Debug, PartialEq, Eq)]
enum BatchRequest {
    /// Describe the pending messages.
    Info,
    /// Send all pending messages, in pages with this number of messages.
    Start(usize),
    /// Acknowledge these messages.
    Ack(Vec<StanzaId>),
}

impl BatchRequest {
    fn read(query: &Element) -> Result<Self, StanzaError> {
        let bad = |text: &str| StanzaError::new(StanzaCondition::BadRequest, text);
        if query.name() != "query" {
            return Err(bad("no <query/>"));
        }
        if query.is_ns(INFO) {
            return Ok(BatchRequest::Info);
        }

        if query.is_ns(START) {
            let page = match query.get_child("pagesize", START) {
                None => PAGE,
                Some(size) => {
                    size.text().trim().parse().map_err(|_| bad("the page size must be a number"))?
                }
            };
            return if page == 0 {
                Err(bad("the page size must be at least 1"))
            } else {
                Ok(BatchRequest::Start(page.min(MOST)))
            };
        }

        let items = query.children().filter(|child| child.is("item", ACK));
        let ids: Option<Vec<StanzaId>> = items.map(|item| item.attr("id")?.parse().ok()).collect();
        let ids = ids.filter(|ids| !ids.is_empty()).ok_or_else(|| bad("the ids of messages are missing"))?;
        if ids.len() > MAX_PAGE {
            let text = format!("more than {MAX_PAGE} messages in one request");
            return Err(StanzaError::new(StanzaCondition::NotAcceptable, text));
        }
        Ok(BatchRequest::Ack(ids))
    }
}

fn perform(packet: &Packet, asked: BatchRequest, session: &SessionState, node: &Arc<NodeContext>) -> Outcome {
    let reader = Reader::new(node, session);
    let packet = packet.clone();
    let fetches = vec![Effect::Session(SessionChange::Fetches)];
    match asked {
        BatchRequest::Info => Outcome::First(
            fetches,
            Box::pin(async move {
                let told = describe_pending(&reader).await;
                or_refusal(&packet, told.map(|told| vec![Effect::Route(packet.stanza.result(Some(told)))]))
            }),
        ),
        BatchRequest::Start(size) => Outcome::First(
            fetches,
            Box::pin(async move { or_refusal(&packet, send(&reader, &packet, size).await) }),
        ),
        BatchRequest::Ack(ids) => Outcome::background(async move {
            // Messages that are not pending are ignored, so a client can acknowledge a message twice.
            let settled = reader.mark_received(ids).await;
            or_refusal(&packet, settled.map(|_count| vec![Effect::Route(packet.stanza.result(None))]))
        }),
    }
}

/// Step 2: describes the pending messages. If there are very many, only the first ids are listed.
async fn describe_pending(reader: &Reader) -> Result<Element, StorageError> {
    let live = reader.live().await?;
    let mut idset = Element::bare("idset", INFO_RESULT);
    let mut count = 0_u64;
    let mut size = 0_u64;
    let mut after = None;
    // An item has about 64 bytes.
    let most = u64::try_from(reader.most_bytes() / 64).unwrap_or(u64::MAX);

    loop {
        let page = reader.page(&live, after, MAX_PAGE).await?;
        for entry in &page.entries {
            count += 1;
            size += u64::from(entry.size);
            if count <= most {
                let item = Element::builder("item", INFO_RESULT).set(name!("id"), entry.id.to_string());
                idset.append_child(item.build());
            }
        }
        match page.next {
            Some(next) => after = Some(next),
            None => break,
        }
    }

    if count > most {
        idset.set(name!("complete"), "false");
    }
    let number = |name, number: u64| Element::builder(name, INFO_RESULT).append(number.to_string()).build();
    let children = [number("size", size), number("count", count), idset];
    Ok(Element::builder("query", INFO_RESULT).append_all(children).build())
}

/// Steps 4 and 5: sends the pages as fast as the client reads, and then the answer.
async fn send(reader: &Reader, packet: &Packet, size: usize) -> Result<Effects, StorageError> {
    let most = reader.most_bytes();
    let live = reader.live().await?;
    let mut pages = 0;
    let mut messages = Vec::new();
    let mut bytes = 0;
    let mut count = 0;
    let mut after = None;

    loop {
        let batch = reader.page(&live, after, 8).await?;
        for (_, stanza) in reader.texts(&batch.entries).await? {
            let length = stanza.to_bytes().len();
            if messages.len() == size || (bytes + length > most && !messages.is_empty()) {
                pages += 1;
                bytes = 0;
                if !reader.show(vec![page(packet, pages, std::mem::take(&mut messages))]).await {
                    return Ok(Effects::new());
                }
            }
            bytes += length;
            count += 1;
            messages.push(stanza.to_element());
        }
        match batch.next {
            Some(next) => after = Some(next),
            None => break,
        }
    }

    let end = Element::builder("query", END).set(name!("count"), count.to_string()).build();
    let last = (!messages.is_empty()).then(|| page(packet, pages + 1, messages));
    // If the session has moved to another node in the meantime, neither of the two is sent.
    Ok(vec![Effect::Copies(last.into_iter().chain([packet.stanza.result(Some(end))]).collect())])
}

/// Creates a page. It is a result with its own id, because a request has only one answer (RFC 6120 §8.2.3).
fn page(packet: &Packet, number: usize, messages: Vec<Element>) -> Stanza {
    let query =
        Element::builder("query", START).set(name!("page"), number.to_string()).append_all(messages).build();
    let mut element = packet.stanza.result(Some(query)).to_element();
    let id = packet.stanza.id().unwrap_or_default();
    element.set(name!("id"), format!("{id}/{number}"));
    Stanza::parse(element).unwrap_or_else(|_| packet.stanza.result(None))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(namespace: &str, content: &str) -> Result<BatchRequest, StanzaCondition> {
        let xml = format!("<query xmlns='{namespace}'>{content}</query>");
        BatchRequest::read(&xml.parse().unwrap()).map_err(|error| error.condition)
    }

    /// R17: the valid and invalid requests.
    #[test]
    fn r17_the_steps_of_the_dialogue() {
        let id = StanzaId::from_bytes([7; 16]);
        assert_eq!(read(INFO, ""), Ok(BatchRequest::Info));
        assert_eq!(read(START, ""), Ok(BatchRequest::Start(PAGE)));
        assert_eq!(read(START, "<pagesize>3</pagesize>"), Ok(BatchRequest::Start(3)));
        assert_eq!(read(START, "<pagesize>100000</pagesize>"), Ok(BatchRequest::Start(MOST)));
        assert_eq!(
            read(ACK, &format!("<item id='{id}'/><item id='{id}'/>")),
            Ok(BatchRequest::Ack(vec![id, id]))
        );
        for (namespace, content) in [
            (START, "<pagesize>0</pagesize>"),
            (START, "<pagesize>all</pagesize>"),
            (ACK, ""),
            (ACK, "<item/>"),
            (ACK, "<item id='1'/>"),
        ] {
            assert_eq!(read(namespace, content), Err(StanzaCondition::BadRequest), "{content}");
        }
        let many = format!("<item id='{id}'/>").repeat(MAX_PAGE + 1);
        assert_eq!(read(ACK, &many), Err(StanzaCondition::NotAcceptable));
    }
}
