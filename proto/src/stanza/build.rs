//! Stanzas that the server originates.

use minidom::Element;

use super::{IqType, Kind, MessageType, PresenceType, Stanza};
use crate::jid::Jid;
use crate::ns;
use crate::xml::build::BuilderExt;
use crate::xml::name;

impl Stanza {
    /// Creates a message without an id.
    pub fn message(
        kind: MessageType,
        from: impl Into<Jid>,
        to: Option<Jid>,
        children: impl IntoIterator<Item = Element>,
    ) -> Stanza {
        let type_name = (kind != MessageType::Normal).then_some(kind.name());
        let element = Element::builder("message", ns::CLIENT).attr(name!("type").to_owned(), type_name);
        Stanza::from_parts(Kind::Message(kind), Some(from.into()), to, element.append_all(children).build())
    }

    /// Creates a presence without content.
    pub fn presence(kind: PresenceType, from: impl Into<Jid>, to: Option<Jid>) -> Stanza {
        let type_name = (kind != PresenceType::Available).then_some(kind.name());
        let element = Element::builder("presence", ns::CLIENT).attr(name!("type").to_owned(), type_name);
        Stanza::from_parts(Kind::Presence(kind), Some(from.into()), to, element.build())
    }

    /// Creates an IQ with a payload.
    pub fn iq(kind: IqType, id: &str, from: Option<Jid>, to: Option<Jid>, payload: Element) -> Stanza {
        let element = Element::builder("iq", ns::CLIENT).set(name!("type"), kind.name()).set(name!("id"), id);
        Stanza::from_parts(Kind::Iq(kind), from, to, element.append(payload).build())
    }
}
