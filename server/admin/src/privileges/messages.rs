//! §5: a component sends a message in the name of a user or a domain.

use althing_engine::routing::components::privileges::{forwarded, sent_original, wrapper};
use althing_proto::jid::Jid;
use althing_proto::ns;
use althing_proto::stanza::{Kind, MessageType, Stanza, StanzaError};
use althing_proto::xml::{Element, writer};

use super::{Delegate, bad_request, forbidden};
use crate::operations::messages::{SendMessage, SendType};

/// Sends the message that `outer` wraps. Returns when it is committed.
pub(super) async fn send(delegate: &Delegate, outer: &Stanza) -> Result<(), StanzaError> {
    if !delegate.privileges.message {
        return Err(forbidden("the component has no privilege for messages"));
    }
    let inner = wrapper(outer).and_then(forwarded);
    let inner = inner.ok_or_else(|| bad_request("<privilege/> must forward a jabber:client message"))?;
    let mut message = parse(inner)?;
    // §5.1.
    let is_managed =
        |from: &&Jid| from.is_bare() && outer.to().is_some_and(|to| to.domain() == from.domain());
    let from = message.from().filter(is_managed).cloned();
    let from = from.ok_or_else(|| forbidden("the sender must be a bare address in the addressed domain"))?;

    // A carbon copy reports a message that the user has sent in the other network, which must not get it again.
    let original = sent_original(inner);
    if let Some(original) = original {
        message = parse(original)?;
        let is_own = message.from().is_some_and(|sender| sender.to_bare() == from.to_bare());
        if !is_own || !message.to().is_some_and(|to| delegate.owns(to)) {
            return Err(forbidden(
                "a copy must be of a message from the user to an address of the component",
            ));
        }
    }
    let to = message.to().unwrap_or(&from);
    // Rooms, services and other components would obey an administrator.
    if delegate.node.is_any_admin(&from) && !delegate.owns(to) {
        return Err(forbidden(
            "on behalf of an administrator, a component can only send to its own addresses",
        ));
    }
    let kind = match message.kind() {
        Kind::Message(MessageType::Chat) => SendType::Chat,
        Kind::Message(MessageType::Normal) => SendType::Normal,
        Kind::Message(MessageType::Headline) => SendType::Headline,
        Kind::Message(MessageType::Groupchat) => SendType::Groupchat,
        _ => return Err(bad_request("an error cannot be sent on a user's behalf")),
    };
    let operation = SendMessage {
        from: from.to_string(),
        to: to.to_string(),
        kind: Some(kind),
        xml: Some(message.element().children().map(|child| writer::to_string(child, ns::CLIENT)).collect()),
        id: message.id().filter(|id| !id.is_empty()).map(str::to_owned),
        is_delivered: original.is_some(),
        ..SendMessage::default()
    };
    delegate.run(operation).await.map(drop)
}

fn parse(message: &Element) -> Result<Stanza, StanzaError> {
    Stanza::parse(message.clone()).map_err(|_| bad_request("the forwarded message has a malformed address"))
}
