//! PURE: the events in which a room passes its messages and changes to subscribers (MucSub, `urn:xmpp:mucsub:0`).

use althing_proto::jid::BareJid;
use althing_proto::ns;
use althing_proto::stanza::{Kind, MessageType, Stanza};
use althing_proto::xml::build::BuilderExt;
use althing_proto::xml::{Element, name, writer};

/// The names of all nodes begin with this.
const NODE_PREFIX: &str = "urn:xmpp:mucsub:nodes:";
/// The namespace of `<silent/>`.
const PUSH_HINTS: &str = "urn:althing:push:0";

/// The content of an event's item.
pub enum Payload {
    /// A message or presence, which gets the address of each recipient.
    Stanza(Stanza),
    /// A `<subscribe/>` or `<unsubscribe/>`.
    Element(Element),
}

impl Payload {
    /// The content without a recipient.
    pub fn element(&self) -> &Element {
        match self {
            Payload::Stanza(stanza) => stanza.element(),
            Payload::Element(element) => element,
        }
    }

    /// The size of its XML in bytes.
    pub fn bytes(&self) -> usize {
        match self {
            Payload::Stanza(stanza) => stanza.to_bytes().len(),
            Payload::Element(element) => writer::to_string(element, ns::CLIENT).len(),
        }
    }

    fn element_for(&self, to: &BareJid) -> Element {
        match self {
            Payload::Stanza(stanza) => stanza.with_to(to.clone()).to_element(),
            Payload::Element(element) => element.clone(),
        }
    }
}

/// An event of a room, apart from its recipient.
pub struct NodeEvent {
    /// The room.
    pub room: BareJid,
    /// The name of the room's pubsub node.
    pub node: &'static str,
    /// The id of the event and of its item.
    pub id: String,
    /// The content of the item.
    pub payload: Payload,
    /// Whether it is for the author of the message, whom it must not alert.
    pub is_silent: bool,
}

impl NodeEvent {
    /// The stanza for one subscriber.
    pub fn stanza_for(&self, to: &BareJid) -> Stanza {
        let item = Element::builder("item", ns::PUBSUB_EVENT)
            .set(name!("id"), &self.id)
            .append(self.payload.element_for(to));
        let items = Element::builder("items", ns::PUBSUB_EVENT).set(name!("node"), self.node).append(item);
        let element = Element::builder("message", ns::CLIENT)
            .set(name!("id"), &self.id)
            .append(Element::builder("event", ns::PUBSUB_EVENT).append(items))
            .append_all(self.is_silent.then(|| Element::bare("silent", PUSH_HINTS)));
        let kind = Kind::Message(MessageType::Normal);
        let from = self.room.clone().into();
        Stanza::from_parts(kind, Some(from), Some(to.clone().into()), element.build())
    }
}

fn is_of_room(items: &Element) -> bool {
    items.is("items", ns::PUBSUB_EVENT)
        && items.attr("node").is_some_and(|node| node.starts_with(NODE_PREFIX))
}

/// Whether the child of a message is an `<event/>` that has only items of a room's nodes.
pub fn is_event_element(child: &Element) -> bool {
    child.is("event", ns::PUBSUB_EVENT)
        && child.children().next().is_some()
        && child.children().all(is_of_room)
}

/// The `<item/>` of an event.
pub fn item_in(event: &Element) -> Option<&Element> {
    let items = event.get_child("event", ns::PUBSUB_EVENT)?.get_child("items", ns::PUBSUB_EVENT);
    items.filter(|items| is_of_room(items))?.get_child("item", ns::PUBSUB_EVENT)
}

/// The message in an event.
pub(crate) fn message_in(event: &Element) -> Option<&Element> {
    item_in(event)?.get_child("message", ns::CLIENT)
}

/// As [`message_in`], unless the event is [silent](NodeEvent::is_silent).
pub(crate) fn alerting_message_in(event: &Element) -> Option<&Element> {
    let message = message_in(event)?;
    if event.has_child("silent", PUSH_HINTS) { None } else { Some(message) }
}

/// As [`alerting_message_in`], as a stanza. Anybody can send an event, so the message must come from its sender.
pub fn alerting_stanza_in(event: &Stanza) -> Option<Stanza> {
    let message = Stanza::parse(alerting_message_in(event.element())?.clone()).ok()?;
    (*event.from()? == message.from()?.to_bare()).then_some(message)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::rules::alerts::is_alert;

    fn event(room: &str, is_silent: bool) -> Stanza {
        let xml =
            "<message xmlns='jabber:client' type='groupchat' from='r@rooms/ann'><body>x</body></message>";
        let event = NodeEvent {
            room: BareJid::new(room).unwrap(),
            node: "urn:xmpp:mucsub:nodes:messages",
            id: "1".to_owned(),
            payload: Payload::Stanza(Stanza::parse(xml.parse().unwrap()).unwrap()),
            is_silent,
        };
        event.stanza_for(&BareJid::new("ben@here").unwrap())
    }

    #[test]
    fn an_event_alerts_as_its_message_does_unless_it_is_silent() {
        assert!(is_alert(event("r@rooms", false).element()));
        assert!(!is_alert(event("r@rooms", true).element()));
        assert!(message_in(event("r@rooms", true).element()).is_some());
    }

    #[test]
    fn only_a_room_speaks_for_its_occupants() {
        let message = alerting_stanza_in(&event("r@rooms", false)).unwrap();
        assert_eq!(message.from().unwrap().as_str(), "r@rooms/ann");
        assert!(alerting_stanza_in(&event("other@rooms", false)).is_none());
    }
}
