//! PURE: the tombstone of a message that an operator has removed. An archive must have no holes (XEP-0313 §3.2), so the message
//! keeps its id and its place, and clients can continue their queries after it.

use althing_proto::jid::BareJid;
use althing_proto::stanza::{Kind, MessageType, Stanza};
use althing_proto::time::Timestamp;
use althing_proto::xml::build::{BuilderExt, ElementExt};
use althing_proto::xml::{Element, name};
use althing_proto::{muc, ns};

use super::own_xml;

/// The stored message `xml` without its content (XEP-0424 §5). Only its addresses, its type and its ids stay, of which an
/// imported message has one in the archive of `owner`.
pub fn tombstone(xml: &[u8], owner: &BareJid, now: Timestamp) -> Stanza {
    let mark = Element::builder("retracted", ns::RETRACTION).set(name!("stamp"), now.to_xep0082());
    let mut element = Element::builder("message", ns::CLIENT).append(mark).build();
    let Some(original) = own_xml::read_stanza(xml) else {
        return Stanza::from_parts(Kind::Message(MessageType::Normal), None, None, element);
    };

    let kind = match original.kind() {
        Kind::Message(kind @ (MessageType::Chat | MessageType::Groupchat)) => kind,
        _ => MessageType::Normal,
    };
    element.set(name!("type"), kind.name());
    if let Some(id) = original.id() {
        element.set(name!("id"), id);
    }

    let is_own_id =
        |it: &&Element| it.is("stanza-id", ns::STANZA_ID) && it.attr("by") == Some(owner.as_str());
    for id in original.element().children().filter(is_own_id) {
        element.append_child(id.clone());
    }
    // In a chat, a read marker can name the message by this id.
    let origin = original.element().get_child("origin-id", ns::STANZA_ID).and_then(|it| it.attr("id"));
    if let Some(id) = origin.filter(|id| kind != MessageType::Groupchat && Some(*id) != original.id()) {
        element.append_child(Element::builder("origin-id", ns::STANZA_ID).set(name!("id"), id).build());
    }
    // The mark of a private message in a room (XEP-0045 §7.5).
    if kind == MessageType::Chat && original.element().has_child("x", ns::MUC_USER) {
        element.append_child(muc::user_element([], &[]));
    }

    Stanza::from_parts(Kind::Message(kind), original.from().cloned(), original.to().cloned(), element)
}
