//! Which id a message gets, and what happens if the store already has it (XEP-0359).
//!
//! A message with an origin-id gets an id that depends only on its sender and content. If its sender resends it on a new stream, it is
//! a *duplicate*, and is not stored again. If the same session sends it twice, it is a *repetition*, and gets another id.

use std::sync::Arc;

use tracing::warn;

use althing_base::metrics::Dropped;
use althing_base::rules::own_xml;
use althing_cluster::routes::BindIndex;
use althing_proto::ns;
use althing_proto::stanza::Stanza;
use althing_proto::stanza_id::StanzaId;
use althing_proto::time::Timestamp;
use althing_proto::xml::writer::hashed_form;
use althing_storage::{Deduplication, OwnerOutcome, ReadNumbers, Recurrence};

use super::{PreparedMessage, is_ours, random_id};
use crate::core::context::NodeContext;
use crate::routing::messages::waiting_messages;
use crate::session::state::sent_messages::{Occurrence, SharedSentMessages};
use crate::session::stream::acknowledgements::{AckGuard, as_first_sent};

/// The id of a message that has an origin-id (XEP-0359). It depends only on sender and content, so the message is stored once if
/// a client or a remote server resends it on a new stream. `xml` is the message as a standalone document.
pub(super) fn repeatable_id(node: &NodeContext, message: &Stanza, xml: &[u8]) -> Option<StanzaId> {
    if !message.element().has_child("origin-id", ns::STANZA_ID) {
        return None;
    }

    let from = message.from()?;
    let first = if node.is_remote(from) {
        as_first_sent(message).map(|first| first.to_standalone())
    } else if is_ours(node, from) && message.to().is_none_or(|to| is_ours(node, to)) {
        // The new session can have another resource.
        Some(as_first_sent(message).as_ref().unwrap_or(message).to_standalone_from(&from.to_bare()))
    } else {
        // A message to a remote server stays in its sender's archive if it bounces, so the user's retry would never be sent.
        return None;
    };

    Some(StanzaId::derived(
        node.stream_secret.get()?,
        &[b"origin-id", &hashed_form(first.as_deref().unwrap_or(xml))],
    ))
}

/// An id that no other stanza has. If the store has a record of the sender's stream, the id is derived from it, so a stanza that is
/// resent after a resumption is stored once.
pub(super) fn unique_id(
    node: &NodeContext,
    message: &Stanza,
    xml: &[u8],
    ack_guard: Option<&AckGuard>,
    stamp: Timestamp,
) -> StanzaId {
    // If the system provides no randomness, a hash that is unique in practice is good enough for an id.
    let derived = || {
        let parts = [&node.node_id.get().to_be_bytes()[..], &stamp.as_millis().to_be_bytes(), xml];
        StanzaId::derived(&node.decoy_secret, &parts)
    };
    ack_guard
        .zip(node.stream_secret.get())
        .and_then(|(ack_guard, secret)| ack_guard.stanza_id(secret, message, xml))
        .or_else(|| random_id(node))
        .unwrap_or_else(derived)
}

impl PreparedMessage {
    /// Adds the message to those of its session, and keeps a repetition from being discarded.
    pub(crate) fn record_in_session(
        &mut self,
        node: &NodeContext,
        sent_messages: &SharedSentMessages,
        ack_guard: Option<&AckGuard>,
    ) {
        if self.deduplication.is_none() {
            return;
        }
        let occurrence = sent_messages.lock().record(self.id, ack_guard.map(AckGuard::number), self.stamp);
        match occurrence {
            Occurrence::First => {}
            Occurrence::Repeated => {
                self.id = unique_id(node, &self.stanza, &self.xml, ack_guard, self.stamp);
                self.deduplication = None;
            }
            Occurrence::Unknown { first_attempt } => {
                self.deduplication = Some(Deduplication { first_attempt, may_be_resend: false });
            }
        }
    }

    /// Removes the store's report of an earlier message from the outcome. Returns whether this message is a duplicate.
    pub(super) fn take_duplicate_report(&mut self, outcome: &mut Vec<OwnerOutcome>) -> bool {
        let Some(deduplication) = self.deduplication else { return false };
        let recurrence = Recurrence::take_from(outcome);
        if recurrence == Recurrence::Repetition {
            self.id = deduplication.repetition_id(self.id);
        }
        recurrence == Recurrence::Duplicate
    }

    /// Replaces a duplicate with the stored message, which may never have been announced. The sender's copy must not be: the message
    /// can have been retracted or rewritten. Returns the sessions that are owed the message, or `None` if it is no longer pending.
    pub(super) async fn replace_with_stored(
        &mut self,
        node: &Arc<NodeContext>,
        outcome: &[OwnerOutcome],
        chosen: Vec<BindIndex>,
    ) -> Option<Vec<BindIndex>> {
        let (Some(account), Some(&OwnerOutcome::At(number))) = (&self.account, outcome.last()) else {
            // Only the sender has stored the message, so it is no duplicate for the recipient.
            return Some(chosen);
        };

        let read = ReadNumbers { user: account.clone(), first: number, last: number };
        let page = match node.storage.ask(read).await {
            Ok(page) => page,
            Err(error) => {
                warn!(jid = %account, %error, "cannot read a resent message from the store: it may arrive late");
                waiting_messages::notify_available_now(node, account);
                return None;
            }
        };

        // Without an inbox, nothing records a delivery, and a second copy is better than none.
        let stored = page
            .messages
            .into_iter()
            .find(|stored| stored.id == self.id && (stored.owed.is_some() || !self.policy.is_pending));
        let Some(stored) = stored else {
            node.metrics.dropped(Dropped::Twice);
            return None;
        };
        self.stanza = own_xml::read_stanza(&stored.xml)?;
        self.stamp = stored.stamp;
        Some(stored.owed.unwrap_or(chosen))
    }
}
