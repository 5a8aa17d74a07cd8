//! PURE: notifications of pubsub nodes (XEP-0060 §7.1.2, §7.2.2, §8).

use crate::jid::{BareJid, Jid};
use crate::ns;
use crate::pubsub::SubscriptionState;
use crate::stanza::{Kind, MessageType, Stanza};
use crate::xml::build::BuilderExt;
use crate::xml::{Element, name};

/// What has happened to a node.
#[derive(Debug, Clone, PartialEq)]
pub enum Event {
    /// An item was published.
    Published {
        /// Its id.
        id: String,
        /// Its payload, if notifications contain it.
        payload: Option<Element>,
        /// The account that has published it, if the items of the node name it (§7.1.2.3).
        publisher: Option<BareJid>,
    },
    /// Something was published to a node that has neither items nor payloads (§4.3).
    PublishedWithoutItem,
    /// Items were deleted.
    Retracted(Vec<String>),
    /// All items were deleted.
    Purged,
    /// The node was deleted.
    Deleted {
        /// The URI of the node that replaces it.
        redirect: Option<String>,
    },
    /// The configuration was changed.
    Configured {
        /// The form with the new configuration, if notifications contain payloads.
        form: Option<Element>,
    },
    /// A subscription was changed: the receiver's own (§8.6, §8.8.4), or one to the receiver's node.
    Subscription {
        /// The address that is or was subscribed.
        jid: Jid,
        /// The new state. `None` if the subscription has ended.
        state: Option<SubscriptionState>,
    },
}

impl Event {
    /// The notification that `owner` sends, still without `to`.
    pub fn message(self, owner: &BareJid, node: &str) -> Stanza {
        let element = |name: &str| Element::builder(name, ns::PUBSUB_EVENT).set(name!("node"), node);
        let with_id = |name: &str, id: String| Element::builder(name, ns::PUBSUB_EVENT).set(name!("id"), id);
        let event = match self {
            Event::Published { id, payload, publisher } => {
                let mut item = with_id("item", id);
                if let Some(publisher) = publisher {
                    item = item.set(name!("publisher"), publisher.as_str());
                }
                element("items").append(item.append_all(payload).build())
            }
            Event::PublishedWithoutItem => element("items"),
            Event::Retracted(ids) => {
                element("items").append_all(ids.into_iter().map(|id| with_id("retract", id).build()))
            }
            Event::Purged => element("purge"),
            Event::Deleted { redirect } => element("delete")
                .append_all(redirect.map(|uri| {
                    Element::builder("redirect", ns::PUBSUB_EVENT).set(name!("uri"), uri).build()
                })),
            Event::Configured { form } => element("configuration").append_all(form),
            Event::Subscription { jid, state } => element("subscription")
                .set(name!("jid"), jid.as_str())
                .set(name!("subscription"), state.map_or("none", SubscriptionState::name)),
        };

        let event = Element::builder("event", ns::PUBSUB_EVENT).append(event.build()).build();
        Stanza::message(MessageType::Headline, owner.clone(), None, [event])
    }
}

/// The node that a notification is about, if the stanza is one.
pub fn notified_node(stanza: &Stanza) -> Option<&str> {
    if !matches!(stanza.kind(), Kind::Message(_)) {
        return None;
    }
    let event = stanza.element().get_child("event", ns::PUBSUB_EVENT)?;
    event.children().next()?.attr("node")
}

#[cfg(test)]
mod tests {
    use super::*;

    /// XEP-0163 §4.3.1.
    #[test]
    fn a_notification_names_its_node() {
        let owner = BareJid::new("juliet@capulet.lit").unwrap();
        let payload = Some(Element::bare("tune", "http://jabber.org/protocol/tune"));
        let message =
            Event::Published { id: "1".to_owned(), payload, publisher: None }.message(&owner, "tune");
        assert_eq!(
            String::from_utf8(message.to_standalone()).unwrap(),
            "<message xmlns='jabber:client' from='juliet@capulet.lit' type='headline'>\
             <event xmlns='http://jabber.org/protocol/pubsub#event'><items node='tune'><item id='1'>\
             <tune xmlns='http://jabber.org/protocol/tune'/></item></items></event></message>"
        );
        assert_eq!(notified_node(&message), Some("tune"));
        let redirect = Some("xmpp:pubsub.capulet.lit?;node=tunes".to_owned());
        for event in [
            Event::Retracted(vec!["1".to_owned()]),
            Event::Purged,
            Event::Deleted { redirect },
            Event::Configured { form: None },
        ] {
            assert_eq!(notified_node(&event.message(&owner, "tune")), Some("tune"));
        }
    }
}
