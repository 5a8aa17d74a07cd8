//! PURE: what the rules see of a stanza, and how it is rewritten.
//!
//! The sender chooses the form of a message, and must not get around a rule by that. So all parts count as text except those that
//! are known to have none, and a message counts for each receiver that this server passes it on to.
//!
//! A room on a remote server or component sends one copy for each occupant, and each is filtered. A refused copy is dropped
//! silently, because an error would make that room remove the occupant.

use std::collections::HashSet;

use althing_base::config::{Config, FilterKind};
use althing_proto::jid::{self, Jid};
use althing_proto::ns;
use althing_proto::stanza::{Kind, MessageType, PresenceType, Stanza};
use althing_proto::xml::build::ElementExt;
use althing_proto::xml::{Element, name};

/// XEP-0071.
const XHTML: &str = "http://www.w3.org/1999/xhtml";
/// The elements of XHTML that separate words.
const BLOCKS: &[&str] = &["blockquote", "body", "br", "div", "li", "ol", "p", "pre", "td", "ul"];

/// The namespaces of children that no user has written.
const SIGNALS: &[&str] = &[
    ns::CHAT_STATES,
    ns::RECEIPTS,
    ns::CHAT_MARKERS,
    ns::HINTS,
    ns::STANZA_ID,
    ns::OCCUPANT_ID,
    ns::DELAY,
    ns::ADDRESS,
    ns::PUBSUB_EVENT,
    ns::MAM,
    ns::LEGACY_MAM,
    "urn:xmpp:mds:displayed:0",
];

/// The namespaces of encoded data, in which short words would occur by chance.
const ENCODED: &[&str] = &[
    "eu.siacs.conversations.axolotl",
    "urn:xmpp:omemo:2",
    "urn:xmpp:openpgp:0",
    "jabber:x:encrypted",
    "urn:xmpp:bob",
    ns::HASHES,
];

/// The attributes that clients show or follow.
const SHOWN_ATTRIBUTES: &[&str] = &["alt", "href", "jid", "reason", "src", "target", "title", "uri", "url"];

/// The server refuses a message with more addresses (XEP-0033), and a room one with more invitations.
const MAX_ADDRESSES: usize = 100;

/// An address that gets a message.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Receiver {
    pub(super) address: Jid,
    /// What the message is for this receiver.
    pub(super) kinds: &'static [FilterKind],
    /// Whether it is a user of this server.
    pub(super) is_account: bool,
}

/// The receivers of a stanza. None if the rules do not apply to it.
pub(super) fn receivers(config: &Config, stanza: &Stanza) -> Vec<Receiver> {
    use FilterKind::{Chat, Groupchat, Invitation, Private, Subscription};

    let (element, Some(from)) = (stanza.element(), stanza.from()) else { return Vec::new() };
    let is_served = |jid: &Jid| config.serves(jid.domain().as_str());
    let receiver = |address: Jid, kinds: &'static [FilterKind]| {
        let is_account = address.node().is_some() && is_served(&address);
        Receiver { address, kinds, is_account }
    };
    // RFC 6120 §10.3.1.
    let to = || stanza.to().cloned().unwrap_or_else(|| from.to_bare().into());
    let (to, is_groupchat) = match stanza.kind() {
        Kind::Presence(PresenceType::Subscribe) => return vec![receiver(to(), &[Subscription])],
        Kind::Message(kind) if kind != MessageType::Error && !element.children().all(is_signal) => {
            (to(), kind == MessageType::Groupchat)
        }
        _ => return Vec::new(),
    };
    let addresses =
        if to.node().is_none() && is_served(&to) { multicast_addresses(element) } else { vec![to] };
    let invites = element.children().any(is_invitation);
    let mut invitees = Vec::new();
    let mut receivers = Vec::with_capacity(addresses.len());
    for address in addresses {
        let is_room = address.node().is_some() && config.rooms_host(address.domain().as_str()).is_some();
        if is_room && address.is_bare() && !is_groupchat {
            invitees = mediated_invitees(element);
            if !invitees.is_empty() {
                continue;
            }
        }
        let kinds: &[FilterKind] = match (is_room && !address.is_bare(), invites) {
            (true, false) => &[Private],
            (true, true) => &[Private, Invitation],
            _ if is_groupchat && !(is_served(from) && is_served(&address)) => &[Groupchat],
            (false, true) if element.has_child("body", ns::CLIENT) => &[Chat, Invitation],
            (false, true) => &[Invitation],
            (false, false) => &[Chat],
        };
        receivers.push(receiver(address, kinds));
    }
    receivers.extend(invitees.into_iter().map(|invitee| receiver(invitee, &[Invitation])));
    receivers
}

/// XEP-0033 §4.6.
pub(super) fn multicast_addresses(message: &Element) -> Vec<Jid> {
    let children = message.get_child("addresses", ns::ADDRESS).into_iter().flat_map(Element::children);
    children
        .filter(|child| child.is("address", ns::ADDRESS))
        .take(MAX_ADDRESSES)
        .filter(|address| matches!(address.attr("type"), Some("to" | "cc" | "bcc")))
        .filter(|address| address.attr("delivered") != Some("true"))
        .filter_map(|address| jid::parse(address.attr("jid")?).ok())
        .collect()
}

/// XEP-0045 §7.8.2.
fn mediated_invitees(message: &Element) -> Vec<Jid> {
    let children = message.get_child("x", ns::MUC_USER).into_iter().flat_map(Element::children);
    let requests = children.filter(|child| is_mediated_request(child)).take(MAX_ADDRESSES);
    requests.filter_map(|request| Jid::new(request.attr("to")?).ok()).collect()
}

fn is_mediated_request(element: &Element) -> bool {
    matches!(element.name(), "invite" | "decline")
}

fn is_invitation(child: &Element) -> bool {
    child.is("x", ns::DIRECT_INVITATION)
        || child.is("x", ns::MUC_USER) && child.children().any(is_mediated_request)
}

/// Whether a child of a message is no content, such as a chat state or a receipt.
fn is_signal(child: &Element) -> bool {
    match child.name() {
        "body" if child.is_ns(ns::CLIENT) => false,
        "thread" if child.is_ns(ns::CLIENT) => true,
        "private" if child.is_ns(ns::CARBONS) => true,
        "x" if child.is_ns(ns::MUC_USER) => !is_invitation(child),
        // A MucSub event carries a message and alerts like it, and anybody can send one.
        "event" if child.is_ns(ns::PUBSUB_EVENT) => !child
            .children()
            .any(|items| items.attr("node").is_some_and(|it| it.starts_with("urn:xmpp:mucsub:"))),
        _ => SIGNALS.iter().any(|namespace| child.is_ns(namespace)),
    }
}

/// Whether XML can carry the text.
pub(super) fn is_xml_text(text: &str) -> bool {
    !text.chars().any(|c| c < ' ' && !matches!(c, '\t' | '\n' | '\r') || matches!(c, '\u{fffe}' | '\u{ffff}'))
}

/// A stanza with its texts.
#[derive(Debug)]
pub(super) struct Message {
    pub(super) stanza: Stanza,
    pub(super) from: Jid,
    /// All that a receiver may be shown, each text once.
    pub(super) texts: Vec<String>,
}

/// The place of the main text of a stanza.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum MainText {
    Child(&'static str),
    Reason,
}

impl Message {
    /// `None` if the stanza has no sender.
    pub(super) fn read(stanza: Stanza) -> Option<Self> {
        let mut texts: Vec<String> = Vec::new();
        for child in stanza.element().children().filter(|child| !is_signal(child)) {
            collect_texts(child, &mut texts);
        }
        if texts.len() > 1 {
            let mut seen = HashSet::new();
            texts.retain(|text| seen.insert(text.clone()));
        }
        Some(Message { from: stanza.from()?.clone(), stanza, texts })
    }

    fn main_place(&self) -> MainText {
        let element = self.stanza.element();
        match self.stanza.kind() {
            Kind::Presence(_) => MainText::Child("status"),
            _ if element.has_child("body", ns::CLIENT) => MainText::Child("body"),
            _ if element.has_child("subject", ns::CLIENT) => MainText::Child("subject"),
            _ if element.children().any(is_invitation) => MainText::Reason,
            _ => MainText::Child("body"),
        }
    }

    /// The first body; or else the subject, the reason of an invitation, or the status of a subscription request.
    pub(super) fn main_text(&self) -> Option<String> {
        let element = self.stanza.element();
        if let MainText::Child(name) = self.main_place() {
            return element.get_child(name, ns::CLIENT).map(Element::text);
        }
        element.children().filter(|child| is_invitation(child)).find_map(|invitation| {
            let mediated =
                || invitation.children().find_map(|request| request.get_child("reason", ns::MUC_USER));
            invitation.attr("reason").map(str::to_owned).or_else(|| mediated().map(Element::text))
        })
    }

    /// The stanza with `text` as its [main text](Self::main_text), and without its other texts: they may say the same.
    pub(super) fn rewrite(&self, text: &str) -> Stanza {
        let place = self.main_place();
        let mut element = self.stanza.element().clone();
        drop(element.take_nodes());
        if let MainText::Child(name) = place {
            element.append_child(Element::builder(name, ns::CLIENT).append(text).build());
        }
        for child in self.stanza.element().children() {
            if is_invitation(child) {
                element.append_child(with_reason(child, (place == MainText::Reason).then_some(text)));
            } else if is_signal(child) || !depends_on_text(child) {
                element.append_child(child.clone());
            }
        }
        let stanza = &self.stanza;
        Stanza::from_parts(stanza.kind(), stanza.from().cloned(), stanza.to().cloned(), element)
    }
}

fn is_plain_text(element: &Element) -> bool {
    matches!(element.name(), "body" | "subject" | "status") && element.is_ns(ns::CLIENT)
}

/// Whether an element has a text, or positions in the body (XEP-0394, XEP-0428).
fn depends_on_text(element: &Element) -> bool {
    let mut texts = Vec::new();
    collect_texts(element, &mut texts);
    is_plain_text(element)
        || !texts.is_empty()
        || element.children().any(|child| child.attr("start").is_some())
}

fn with_reason(invitation: &Element, reason: Option<&str>) -> Element {
    let mut copy = invitation.clone();
    drop(copy.take_nodes());
    if copy.is_ns(ns::DIRECT_INVITATION) {
        drop(copy.unset(name!("reason")));
        reason.into_iter().for_each(|reason| copy.set(name!("reason"), reason));
        return copy;
    }
    for child in invitation.children() {
        if is_mediated_request(child) {
            let mut request = child.clone();
            drop(request.take_nodes());
            if let Some(reason) = reason {
                request.append_child(Element::builder("reason", ns::MUC_USER).append(reason).build());
            }
            copy.append_child(request);
        } else if child.is("password", ns::MUC_USER) {
            copy.append_child(child.clone());
        }
    }
    copy
}

fn push_text(texts: &mut Vec<String>, text: &str) {
    let text = text.trim();
    if !text.is_empty() {
        texts.push(text.to_owned());
    }
}

/// The parser limits the depth of this recursion.
fn collect_texts(element: &Element, texts: &mut Vec<String>) {
    if is_plain_text(element) || element.is_ns(XHTML) {
        let mut whole = String::new();
        flatten(element, &mut whole, texts);
        push_text(texts, &whole);
        // Clients differ in whether they show the text of an element within a body.
        if !element.is_ns(XHTML) && element.children().next().is_some() {
            push_text(texts, &element.text());
        }
    } else if is_readable(element) {
        collect_attributes(element, texts);
        push_text(texts, &element.text());
        element.children().for_each(|child| collect_texts(child, texts));
    }
}

fn is_readable(element: &Element) -> bool {
    // A room passes these on whatever their namespace is.
    matches!(element.name(), "invite" | "decline" | "reason")
        || !element.is("password", ns::MUC_USER) && !ENCODED.iter().any(|encoded| element.is_ns(encoded))
}

/// Appends the text of an element to `whole` as it is shown, so that markup within a word does not divide it.
fn flatten(element: &Element, whole: &mut String, texts: &mut Vec<String>) {
    collect_attributes(element, texts);
    let separator = if element.is_ns(XHTML) && BLOCKS.contains(&element.name()) { "\n" } else { "" };
    whole.push_str(separator);
    for node in element.nodes() {
        match node.as_element() {
            Some(child) => flatten(child, whole, texts),
            None => whole.push_str(node.as_text().unwrap_or_default()),
        }
    }
    whole.push_str(separator);
}

fn collect_attributes(element: &Element, texts: &mut Vec<String>) {
    for ((_, name), value) in element.attrs() {
        let is_image = matches!(name.as_str(), "src" | "uri") && value.starts_with("data:image/");
        if SHOWN_ATTRIBUTES.contains(&name.as_str()) && !is_image {
            push_text(texts, value);
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;

    use super::*;

    /// Each has a text in place of the braces.
    const PARTS: &[&str] = &[
        "<body>{}</body>",
        "<body xml:lang='is'><x xmlns='urn:x'>{}</x></body>",
        "<subject>{}</subject>",
        "<html xmlns='http://jabber.org/protocol/xhtml-im'><p xmlns='http://www.w3.org/1999/xhtml'><a href='{}'/></p></html>",
        "<x xmlns='jabber:x:oob'><url>{}</url></x>",
        "<x xmlns='jabber:x:conference' jid='r@rooms' reason='{}'/>",
        "<x xmlns='http://jabber.org/protocol/muc#user'><invite to='c@here'><reason>{}</reason></invite></x>",
        "<reactions xmlns='urn:xmpp:reactions:0' id='1'><reaction>{}</reaction></reactions>",
    ];

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(44), ..ProptestConfig::default() })]

        #[test]
        fn each_text_is_seen_and_none_survives_a_rewrite(
            parts in prop::collection::vec(prop::sample::select(PARTS), 1..5),
            text in "[a-z<&'\"\u{1f600}]{1,9}",
        ) {
            let content: String =
                parts.iter().enumerate().map(|(at, part)| part.replace("{}", &format!("OLD{at}"))).collect();
            let xml = format!("<message xmlns='jabber:client' from='a@here/x' to='b@here'>{content}</message>");
            let message = Message::read(Stanza::parse(xml.parse().unwrap()).unwrap()).unwrap();
            for at in 0..parts.len() {
                let old = format!("OLD{at}");
                prop_assert!(message.texts.contains(&old));
            }
            let stored = message.rewrite(&text).to_standalone();
            prop_assert!(!String::from_utf8_lossy(&stored).contains("OLD"));
            let again = Message::read(Stanza::from_own(&stored).unwrap()).unwrap();
            prop_assert_eq!(again.main_text(), Some(text));
        }
    }
}
