//! Tells senders that their stanzas have not reached another server, and deletes the rows that are done.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio::time::sleep;
use tracing::debug;

use althing_base::metrics::{Delivery, Dropped};
use althing_base::rules::delivery_rules::is_chat_state;
use althing_base::rules::own_xml;
use althing_proto::ns;
use althing_proto::stanza::{Kind, PresenceType, Stanza, StanzaCondition, StanzaError};
use althing_proto::stanza_id::StanzaId;
use althing_proto::stream::server::Pair;
use althing_proto::xml::build::BuilderExt;
use althing_proto::xml::writer::hashed_form;
use althing_proto::xml::{Element, name};
use althing_storage::{
    DeliverySession, InboxDelivery, MAX_PAGE, MessageOwner, OwnerOutcome, SettleOutbox, StoreMessage,
};

use super::link::{ConnectFailure, FailureKind};
use super::send_queue::Entry;
use super::senders::Item;
use super::threads;
use crate::core::context::NodeContext;
use crate::core::effect::Effect;
use crate::core::message_entry::{self, CopyDirection};
use crate::core::pipeline::Effects;
use crate::core::why::{Event, Reason, describe_error};
use crate::routing::drive;
use crate::routing::messages::notifications::{Recipient, notify_sessions};
use crate::routing::messages::{stored_messages, waiting_messages};

/// The pause before a deletion is repeated.
const RETRY_DELAY: Duration = Duration::from_millis(250);
/// A larger error is not stored, so that a command with [`MAX_PAGE`] errors fits into the log.
const MAX_ERROR_BYTES: usize = 2 << 10;
/// Maximum length of the reason in an error, in characters. A part of it can come from the other server.
const MAX_REASON_CHARS: usize = 400;
/// Separates the domain from the reason in the text of an error.
const UNREACHABLE: &str = " cannot be reached: ";
/// The application-specific condition (RFC 6120 §8.3.4) of an error whose cause is a refused certificate, and its namespace.
const CERTIFICATE_REFUSED: &str = "certificate-refused";
const NS_FEDERATION: &str = "urn:althing:federation:0";

/// The error for a stanza of more than `limit` bytes.
pub fn too_large(limit: usize) -> StanzaError {
    let text = format!("the remote server accepts stanzas of at most {limit} bytes");
    StanzaError::new(StanzaCondition::PolicyViolation, text)
}

/// The error for a stanza that has no space in a queue or in the outbox.
pub(crate) fn queue_full(pair: &Pair) -> StanzaError {
    let text = format!("too many stanzas are waiting for {}: try again later", pair.remote());
    StanzaError::new(StanzaCondition::ResourceConstraint, text)
}

/// The error for a stanza that is given up after `failure`, or without one (RFC 6120 §8.3.3.16, §8.3.3.17).
pub(super) fn unreachable(pair: &Pair, failure: Option<&ConnectFailure>) -> StanzaError {
    let condition = match failure.map(|failure| failure.kind) {
        None | Some(FailureKind::Timeout | FailureKind::Unreachable) => StanzaCondition::RemoteServerTimeout,
        Some(_) => StanzaCondition::RemoteServerNotFound,
    };
    let reason = failure.map_or("it did not respond in time", |failure| failure.text.as_str());
    let reason: String = reason.chars().filter(|char| !char.is_control()).take(MAX_REASON_CHARS).collect();
    let mut error = StanzaError::new(condition, format!("{}{UNREACHABLE}{reason}", pair.remote()));

    if failure.is_some_and(|failure| failure.kind == FailureKind::Certificate) {
        error.application = Some(Box::new(Element::bare(CERTIFICATE_REFUSED, NS_FEDERATION)));
    }
    error
}

/// Whether an error stanza says that this server has refused the certificate of the recipient's server.
pub fn is_certificate_refusal(answer: &Stanza) -> bool {
    let error = answer.element().get_child("error", ns::CLIENT);
    error.is_some_and(|error| error.has_child(CERTIFICATE_REFUSED, NS_FEDERATION))
}

/// The error stanza for the sender, unless nobody would act on it.
fn error_for(node: &NodeContext, stanza: &Stanza, error: &StanzaError) -> Option<Stanza> {
    node.metrics.servers.record_failed();
    let is_ephemeral = is_chat_state(stanza)
        || matches!(stanza.kind(), Kind::Presence(PresenceType::Unavailable | PresenceType::Probe));
    let answer = if is_ephemeral { None } else { stanza.error(error.clone()) };
    if answer.is_some() {
        node.metrics.delivery(Delivery::Bounced);
    }

    let reason = match error.condition {
        StanzaCondition::RemoteServerNotFound | StanzaCondition::RemoteServerTimeout => {
            Reason::RemoteUnreachable
        }
        _ => Reason::RemoteNotSent,
    };
    // A record is short. It names the recipient anyway, and must keep the advice at the end of a refusal.
    let is_refusal = error.application.as_ref().is_some_and(|it| it.is(CERTIFICATE_REFUSED, NS_FEDERATION));
    let detail = match error.text.as_deref().and_then(|text| text.split_once(UNREACHABLE)) {
        Some((_, reason)) if is_refusal => reason.to_owned(),
        _ => describe_error(error),
    };
    let event = Event::stanza(reason, stanza).detail(&detail).counted(Dropped::Undeliverable);
    node.record(event.answered_if(answer.is_some()));
    answer
}

/// The effects that tell the sender of a stanza that it is not sent.
pub fn refuse(node: &NodeContext, stanza: &Stanza, error: &StanzaError) -> Effects {
    error_for(node, stanza, error).map(Effect::Route).into_iter().collect()
}

/// Refuses stanzas that are not stored, in a background task.
pub(super) fn refuse_all(
    node: &Arc<NodeContext>,
    stanzas: impl Iterator<Item = Stanza>,
    error: &StanzaError,
) {
    let effects: Effects = stanzas.flat_map(|stanza| refuse(node, &stanza, error)).collect();
    if !effects.is_empty() {
        let own = Arc::clone(node);
        threads::spawn(node, async move { drive(&own, effects).await });
    }
}

/// Refuses the stanzas among `items`.
pub(super) fn refuse_items(node: &Arc<NodeContext>, items: &[Item], error: &StanzaError) {
    let stanzas = items.iter().filter_map(|item| match item {
        Item::Stanza { xml, .. } => own_xml::read_stanza(xml),
        Item::Stored(_) | Item::Incoming | Item::Outage { .. } => None,
    });
    refuse_all(node, stanzas, error);
}

/// An error without the content of the refused message, which some servers return with it (RFC 6120 §8.3.1).
fn without_original(answer: &Stanza) -> Stanza {
    let element = Element::builder("message", ns::CLIENT)
        .set(name!("type"), "error")
        .set(name!("id"), answer.id().unwrap_or_default())
        .append_all(answer.element().get_child("error", ns::CLIENT).cloned());
    Stanza::from_parts(answer.kind(), answer.from().cloned(), answer.to().cloned(), element.build())
}

/// The error for a copy of a row.
pub(super) struct FailedRow {
    number: u64,
    /// The same at each attempt and on each node, so that the error is stored once.
    id: StanzaId,
    answer: Stanza,
}

impl FailedRow {
    /// `None` if the sender needs no error.
    pub(super) fn new(node: &NodeContext, entry: &Entry, error: &StanzaError) -> Option<Self> {
        let stanza = entry.content.stanza()?;
        let xml = stanza.to_bytes();
        let parts =
            [&entry.number.to_be_bytes()[..], &entry.expires.as_millis().to_be_bytes(), &hashed_form(&xml)];
        let id = StanzaId::derived(b"outbox error", &parts);
        Some(FailedRow { number: entry.number, id, answer: error_for(node, &stanza, error)? })
    }

    /// An error that the other server has sent. It belongs to no row.
    pub(super) fn received(id: StanzaId, answer: Stanza) -> Self {
        let is_large = answer.to_standalone().len() > MAX_ERROR_BYTES;
        FailedRow { number: 0, id, answer: if is_large { without_original(&answer) } else { answer } }
    }

    /// The error as a pending message; `None` if its receiver has no inbox.
    fn pending(&self, node: &NodeContext) -> Option<StoreMessage> {
        let answer = &self.answer;
        let config = node.config();
        let stamp = node.now();
        let to = answer.to().filter(|to| to.node().is_some() && node.serves(to.domain().as_str()))?;
        let xml = Bytes::from(answer.to_standalone());
        if !matches!(answer.kind(), Kind::Message(_))
            || !config.offline.enabled
            || xml.len() > MAX_ERROR_BYTES
        {
            return None;
        }

        let session = to.try_as_full().ok().and_then(|full| {
            let device = stored_messages::device(node, full.resource().as_str());
            node.routes.locate(full).map(|route| DeliverySession { bind: route.index, device })
        });
        let inbox = Some(InboxDelivery {
            sessions: session.into_iter().collect(),
            expires: config.offline.expires(stamp),
            quota: config.offline.quota(),
            each_device: false,
        });
        let peer = answer.from()?.clone();
        let owners = vec![MessageOwner { owner: to.to_bare(), peer, outgoing: false, archive: None, inbox }];
        Some(StoreMessage { id: self.id, stamp, xml, owners, name: None })
    }
}

/// Deletes the rows `numbers`, and delivers the errors. An error is stored no later than its row is deleted, or else routed
/// before that, so a crash loses none. The future waits while the store is unavailable.
pub(super) async fn settle(
    node: Arc<NodeContext>,
    pair: Pair,
    mut numbers: Vec<u64>,
    failed: Vec<FailedRow>,
) {
    let mut pending = Vec::new();
    for row in failed {
        match row.pending(&node) {
            Some(message) => pending.push((row, message)),
            None => drive(&node, vec![Effect::Route(row.answer)]).await,
        }
    }

    while !numbers.is_empty() || !pending.is_empty() {
        let batch: Vec<_> = pending.drain(..pending.len().min(MAX_PAGE)).collect();
        let is_due = |number: &mut u64| pending.iter().all(|(row, _)| row.number != *number);
        let command = SettleOutbox {
            pair: pair.clone(),
            numbers: numbers.extract_if(.., is_due).take(MAX_PAGE).collect(),
            errors: batch.iter().map(|(_, message)| message.clone()).collect(),
        };

        let outcomes = loop {
            match node.storage.run(command.clone()).await {
                Ok(outcomes) => break outcomes,
                Err(error) => debug!(%error, "cannot delete outbox rows; retrying"),
            }
            sleep(RETRY_DELAY).await;
        };

        for ((row, message), outcome) in batch.into_iter().zip(outcomes) {
            deliver(&node, row, message, outcome).await;
        }
    }
}

/// Notifies the sessions of a stored error, or routes one that the inbox has not taken.
async fn deliver(node: &Arc<NodeContext>, row: FailedRow, message: StoreMessage, outcome: OwnerOutcome) {
    let (OwnerOutcome::At(number), Some(owner)) = (outcome, message.owners.into_iter().next()) else {
        return drive(node, vec![Effect::Route(row.answer)]).await;
    };
    let entry = Arc::new(message_entry::Entry {
        account: owner.owner,
        number: Some(number),
        id: row.id,
        stamp: message.stamp,
        way: CopyDirection::Received,
        message: Some(row.answer),
        owed: owner.inbox.iter().flat_map(|inbox| &inbox.sessions).map(|session| session.bind).collect(),
        is_pending: true,
    });
    let own = Arc::clone(node);
    let notified = notify_sessions(node, &entry);
    threads::spawn(node, async move {
        if notified.recipient().await == Recipient::None {
            waiting_messages::notify_available(&own, &entry.account).await;
        }
    });
}
