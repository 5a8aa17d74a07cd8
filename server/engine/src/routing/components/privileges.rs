//! XEP-0356: what the stream of a privileged component and the router have to know. `server/admin/src/privileges/` performs the
//! requests of such components.

use std::collections::BTreeSet;
use std::sync::Arc;

use althing_base::config::Privileges;
use althing_proto::jid::{self, BareJid, Jid};
use althing_proto::ns;
use althing_proto::stanza::{Kind, MessageType, Stanza};
use althing_proto::xml::build::BuilderExt;
use althing_proto::xml::{Element, name};

use super::to_component;
use crate::core::context::NodeContext;
use crate::routing::origin::Origin;
use crate::routing::{route, spawn_effects};

/// The namespace since version 0.4.
pub const PRIVILEGE: &str = "urn:xmpp:privilege:2";
/// The namespace of earlier versions, in which Spectrum 2 wraps messages.
const PRIVILEGE_1: &str = "urn:xmpp:privilege:1";

/// PURE: the messages that tell a component its privileges (§4.2, §5.2, §6.2), one for each domain. A domain that only `before`
/// names says that there are none.
pub fn advertisements(component: &BareJid, now: &Privileges, before: &Privileges) -> Vec<Stanza> {
    let none = Privileges::default();
    let advertise = |domain: &String| {
        let granted = if now.domains.contains(domain) { now } else { &none };
        let perm = |access: &str| Element::builder("perm", PRIVILEGE).set(name!("access"), access);
        let namespaces = granted.iq.iter().map(|namespace| {
            let element = Element::builder("namespace", PRIVILEGE).set(name!("ns"), namespace);
            element.set(name!("type"), "both").build()
        });
        let roster = perm("roster")
            .set(name!("type"), if granted.roster { "both" } else { "none" })
            .set(name!("push"), granted.roster_pushes.to_string());
        let privilege = Element::builder("privilege", PRIVILEGE)
            .append(roster)
            .append(perm("message").set(name!("type"), if granted.message { "outgoing" } else { "none" }))
            .append(perm("iq").append_all(namespaces));
        let from = Jid::new(domain).ok()?;
        let to = component.clone().into();
        Some(Stanza::message(MessageType::Normal, from, Some(to), [privilege.build()]))
    };
    BTreeSet::from_iter(now.domains.iter().chain(&before.domains)).into_iter().filter_map(advertise).collect()
}

/// §4.4: sends a roster push of `account` to the components that get such pushes and are connected.
pub(in crate::routing) fn push_roster(node: &Arc<NodeContext>, account: &BareJid, push: &Stanza) {
    let config = node.config();
    let components = config.components.external.iter().filter(|component| {
        component.privileges.roster_pushes && component.privileges.has_domain(account.domain().as_str())
    });
    for to in components.filter_map(|component| Jid::new(&component.domain).ok()) {
        let push = push.with_from(account.clone()).with_to(to);
        if to_component::find(node, &push).is_some() {
            spawn_effects(node, route(node, push, Origin::Elsewhere).into());
        }
    }
}

/// PURE: the element `<privilege/>` of a message to a domain (§5.3).
pub fn wrapper(stanza: &Stanza) -> Option<&Element> {
    if !matches!(stanza.kind(), Kind::Message(_)) || stanza.to()?.node().is_some() {
        return None;
    }
    let message = stanza.element();
    message.get_child("privilege", PRIVILEGE).or_else(|| message.get_child("privilege", PRIVILEGE_1))
}

/// PURE: the message that `parent` forwards (XEP-0297).
pub fn forwarded(parent: &Element) -> Option<&Element> {
    parent.get_child("forwarded", ns::FORWARD)?.get_child("message", ns::CLIENT)
}

/// PURE: the original of a carbon copy of a sent message (XEP-0280 §8). Spectrum 2 reports the user's own messages like this.
pub fn sent_original(message: &Element) -> Option<&Element> {
    forwarded(message.get_child("sent", ns::CARBONS)?)
}

/// PURE: the receiver and the sender of the message that a component sends in a user's name.
pub(in crate::routing) fn conversation(stanza: &Stanza) -> Option<[Jid; 2]> {
    let message = forwarded(wrapper(stanza)?)?;
    let message = sent_original(message).unwrap_or(message);
    Some([jid::parse(message.attr("to")?).ok()?, jid::parse(message.attr("from")?).ok()?])
}

/// PURE: recognizes the further carbon copies of one message. Spectrum 2 sends one for each resource of the user, one directly
/// after the other and without an id. The server archives the first, and makes the copies for all resources itself.
#[derive(Debug, Default)]
pub(in crate::routing) struct RepeatedCopies(Option<FirstCopy>);

#[derive(Debug)]
struct FirstCopy {
    original: Element,
    to: String,
}

impl RepeatedCopies {
    /// Records the next stanza of a stream. Returns whether it repeats the previous one for another resource.
    pub(in crate::routing) fn record(&mut self, stanza: &Stanza) -> bool {
        let message = wrapper(stanza).and_then(forwarded);
        let copy = message.and_then(|message| sent_original(message).zip(message.attr("to")));
        if let (Some((original, to)), Some(first)) = (copy, &self.0)
            && first.to != to
            && first.original == *original
        {
            return true;
        }
        self.0 = copy.map(|(original, to)| FirstCopy { original: original.clone(), to: to.to_owned() });
        false
    }
}
