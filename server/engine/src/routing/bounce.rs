//! Error answers for stanzas that cannot be delivered, and the metric and records of all error stanzas that this server creates.

use std::sync::Arc;

use tracing::debug;

use althing_base::metrics::{Delivery, Dropped};
use althing_base::rules::delivery_rules::is_chat_state;
use althing_proto::jid::{FullJid, Jid};
use althing_proto::ns;
use althing_proto::stanza::{IqType, Kind, MessageType, PresenceType, Stanza, StanzaCondition, StanzaError};
use althing_storage::{InboxAck, StorageError};

use super::messages::inbox_acks::InboxAcks;
use crate::core::context::NodeContext;
use crate::core::effect::Effect;
use crate::core::message_entry;
use crate::core::pipeline::Effects;
use crate::core::why::{Event, Reason, describe_answer, describe_error};

/// No session is available (RFC 6121 §8.5).
pub fn unavailable(node: &NodeContext, stanza: &Stanza) -> Effects {
    answer_unless_chat_state(
        node,
        stanza,
        Reason::RecipientOffline,
        StanzaCondition::ServiceUnavailable.into(),
    )
}

/// The recipient's account does not exist (RFC 6121 §8.5.1).
pub(super) fn no_account(node: &NodeContext, stanza: &Stanza) -> Effects {
    answer_unless_chat_state(node, stanza, Reason::NoAccount, StanzaCondition::ServiceUnavailable.into())
}

/// The receiver's mailbox is full. The sender is told to wait and try again (RFC 6120 §8.3.3.18); nothing is stored.
pub fn congested(node: &Arc<NodeContext>, stanza: &Stanza) -> Effects {
    if let Some(account) = stanza.to().map(Jid::to_bare)
        && let Some(id) = message_entry::id_of(stanza, &account)
    {
        // The message was stored at the first attempt. It must not stay pending, because its sender gets an error now.
        InboxAcks::queue(node, InboxAck { user: account, id, device: None });
    }
    let text = "the recipient is receiving stanzas faster than it can handle them";
    answer_unless_chat_state(
        node,
        stanza,
        Reason::RecipientBusy,
        StanzaError::new(StanzaCondition::ResourceConstraint, text),
    )
}

/// No session is available, and the message is too large to be stored.
pub fn too_large(node: &NodeContext, stanza: &Stanza, most: usize) -> Effects {
    let text = format!("the recipient is offline, and messages of more than {most} bytes are not stored");
    answer(node, stanza, Reason::TooLargeToStore, StanzaError::new(StanzaCondition::PolicyViolation, text))
}

/// The message cannot be stored now, so it is not delivered either.
pub(crate) fn storage_full(node: &NodeContext, stanza: &Stanza) -> Effects {
    let text = "the server cannot store more messages: its disks are nearly full";
    answer(node, stanza, Reason::StorageFull, StanzaError::new(StanzaCondition::ResourceConstraint, text))
}

/// The message could not be stored.
pub(crate) fn not_stored(node: &NodeContext, stanza: &Stanza, error: &StorageError) -> Effects {
    let error = match error {
        // XEP-0160 §2 step 3 proposes `service-unavailable`, but a sender could not tell this from a permanent error.
        StorageError::Full { .. } => {
            let text = "the recipient is offline, and no more messages can be stored";
            let error = StanzaError::new(StanzaCondition::ResourceConstraint, text);
            return answer(node, stanza, Reason::InboxFull, error);
        }
        StorageError::NoRoom { .. } | StorageError::NoRoomInGroup | StorageError::DatabaseFull => {
            return storage_full(node, stanza);
        }
        error => {
            tracing::warn!(%error, "cannot store a message: the sender gets an error");
            match error {
                StorageError::Busy | StorageError::Unavailable { .. } => {
                    StanzaCondition::ResourceConstraint.into()
                }
                StorageError::TooLarge { .. } => StanzaCondition::PolicyViolation.into(),
                StorageError::Unknown => {
                    let text = "the store is not responding: the message may still be delivered";
                    StanzaError::new(StanzaCondition::InternalServerError, text)
                }
                _ => StanzaCondition::InternalServerError.into(),
            }
        }
    };
    answer(node, stanza, Reason::StoreFailed, error)
}

/// The component of this domain is configured, but not connected. Unavailable presence needs no answer: the component has not
/// seen the sender available.
pub fn detached(node: &NodeContext, stanza: &Stanza) -> Effects {
    if stanza.kind() == Kind::Presence(PresenceType::Unavailable) {
        node.metrics.dropped(Dropped::Rule);
        return Vec::new();
    }
    let text = "the component for this domain is not connected";
    answer_unless_chat_state(
        node,
        stanza,
        Reason::ComponentOffline,
        StanzaError::new(StanzaCondition::ServiceUnavailable, text),
    )
}

/// Without federation, all other domains are unknown (RFC 6120 §10.4).
pub fn remote(node: &NodeContext, stanza: &Stanza) -> Effects {
    answer(node, stanza, Reason::FederationOff, StanzaCondition::RemoteServerNotFound.into())
}

/// For a receiver that is absent or busy. The sender of a chat state loses nothing then.
fn answer_unless_chat_state(
    node: &NodeContext,
    stanza: &Stanza,
    reason: Reason,
    error: StanzaError,
) -> Effects {
    if is_chat_state(stanza) {
        node.metrics.dropped(Dropped::Rule);
        return Vec::new();
    }
    answer(node, stanza, reason, error)
}

/// Answers a stanza with an error, if it permits one, and records the reason.
pub(super) fn answer(node: &NodeContext, stanza: &Stanza, reason: Reason, error: StanzaError) -> Effects {
    debug!(stop = "delivery.bounce", condition = error.condition.name());
    let detail = describe_error(&error);
    let answer = stanza.error(error);

    // Requests often cross the logout of the device that they are for.
    let is_late_request = reason == Reason::RecipientOffline && matches!(stanza.kind(), Kind::Iq(_));
    let event = Event::stanza(reason, stanza).detail(&detail).routine_if(is_late_request);
    node.record(event.counted(Dropped::Undeliverable).answered_if(answer.is_some()));

    if answer.is_some() {
        node.metrics.delivery(Delivery::Bounced);
    }
    answer.map(Effect::Route).into_iter().collect()
}

/// Counts and records an error stanza of this server that is about to be routed. `client` is the session that has caused it. An
/// error that has the address of this session comes from its client and is not counted.
pub(crate) fn count_error(node: &NodeContext, stanza: &Stanza, client: Option<&FullJid>) {
    let clients_own = client.is_some_and(|client| {
        let from = stanza.from();
        from.is_some_and(|from| from.as_str() == client.as_str())
    });
    if !clients_own && let Some(condition) = error_condition(stanza) {
        node.metrics.stanza_error(condition);
        if let Some(detail) = describe_answer(&node.config(), stanza, condition) {
            node.record(Event::answered_by(Reason::Refused, stanza).detail(&detail));
        }
    }
}

/// The condition of a stanza of type `error` (RFC 6120 §8.3.2).
fn error_condition(stanza: &Stanza) -> Option<StanzaCondition> {
    match stanza.kind() {
        Kind::Message(MessageType::Error) | Kind::Presence(PresenceType::Error) | Kind::Iq(IqType::Error) => {
        }
        _ => return None,
    }
    let error = stanza.element().get_child("error", ns::CLIENT)?;
    let mut conditions = error.children().filter(|child| child.ns() == ns::STANZA_ERRORS);
    conditions.find_map(|child| StanzaCondition::from_name(child.name()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_condition_of_an_error_is_found_and_only_of_an_error() {
        let stanza = |xml: &str| Stanza::parse(xml.parse().unwrap()).unwrap();
        let message = stanza("<message xmlns='jabber:client' from='a@b/c' to='d@e'><body/></message>");
        assert_eq!(error_condition(&message), None);
        let text = StanzaError::new(StanzaCondition::ResourceConstraint, "later");
        let answer = message.error(text).unwrap();
        assert_eq!(error_condition(&answer), Some(StanzaCondition::ResourceConstraint));
    }
}
