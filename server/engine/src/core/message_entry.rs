//! A stored message as the sessions of an account are notified of it: its number and id (XEP-0359), and the carbon copies for the
//! account's other clients (XEP-0280 §6 to §9).

use std::sync::Arc;

use althing_base::rules::delivery_rules::is_of_account;
use althing_cluster::routes::{BindIndex, Routes};
use althing_proto::jid::{BareJid, FullJid};
use althing_proto::ns;
use althing_proto::stanza::{Kind, MessageType, Stanza};
use althing_proto::stanza_id::StanzaId;
use althing_proto::time::Timestamp;
use althing_proto::xml::build::ElementExt;
use althing_proto::xml::namespaces::{bare_element, namespace_of};
use althing_proto::xml::{Element, name};

use super::effect::Effect;

/// A message, as the sessions of one account are notified of it.
#[derive(Debug, Clone)]
pub struct Entry {
    /// The account that is notified: the sender's or the receiver's.
    pub account: BareJid,
    /// The number of the message in the account. `None` if it is not stored there.
    pub number: Option<u64>,
    /// The id of the message in the store (XEP-0359).
    pub id: StanzaId,
    /// When the server received the message. If only a room or another node knows that, the time of its notification.
    pub stamp: Timestamp,
    /// Whether the account sent or received the message.
    pub way: CopyDirection,
    /// The message as it was sent. `None` if no session needs its text.
    pub message: Option<Stanza>,
    /// The sessions chosen to receive the message itself. Other sessions may get a carbon copy.
    pub owed: Vec<BindIndex>,
    /// Whether the message stays pending in the store until a session has received it.
    pub is_pending: bool,
}

impl Entry {
    /// Whether that session was chosen to receive the message itself.
    pub fn is_recipient(&self, session: BindIndex) -> bool {
        self.owed.contains(&session)
    }

    /// The message with the `<stanza-id/>` of the account, if it is stored there.
    pub(crate) fn with_stanza_id(&self) -> Option<Stanza> {
        let message = self.message.as_ref()?;
        Some(match self.number {
            Some(_) => with_id(message, &self.account, self.id),
            None => message.clone(),
        })
    }

    /// As [`with_stanza_id`](Self::with_stanza_id). The message is copied only if it is still in use elsewhere.
    pub(crate) fn into_stanza_with_id(self: Arc<Self>) -> Option<Stanza> {
        match Arc::try_unwrap(self) {
            Ok(Entry { number: Some(_), message, account, id, .. }) => Some(add_id(message?, &account, id)),
            Ok(entry) => entry.message,
            Err(shared) => shared.with_stanza_id(),
        }
    }

    /// The carbon copy (XEP-0280) for another session of the account, if the message is one to be copied.
    pub(crate) fn carbon_for(&self, session: &FullJid) -> Option<Stanza> {
        let message = self.message.as_ref()?;
        let is_sender = message.from().is_some_and(|from| from.as_str() == session.as_str());
        if is_sender || !is_eligible(message, self.way) {
            return None;
        }
        Some(copy(&self.with_stanza_id()?, self.way, &self.account).with_to(session.clone()))
    }
}

/// The id that the message has in the archive and the pending messages of `account` (XEP-0359 §3). Only this server may set it.
pub fn id_of(stanza: &Stanza, account: &BareJid) -> Option<StanzaId> {
    if !matches!(stanza.kind(), Kind::Message(_)) {
        return None;
    }
    id_in(stanza.element(), account)
}

fn id_in(message: &Element, account: &BareJid) -> Option<StanzaId> {
    let text = message.children().find(|child| is_id_of(child, account))?.attr("id")?;
    Some(StanzaId::in_inbox_of(text, account))
}

/// A stored message with the `<stanza-id/>` of `account`. An imported message has the one from its previous server already.
pub fn with_id(message: &Stanza, account: &BareJid, id: StanzaId) -> Stanza {
    add_id(message.clone(), account, id)
}

fn add_id(message: Stanza, account: &BareJid, id: StanzaId) -> Stanza {
    match id_in(message.element(), account) == Some(id) {
        true => message,
        false => message.into_with_child(stanza_id(account, id)),
    }
}

/// The element `<stanza-id/>` with the id that a message has for `account`.
pub fn stanza_id(account: &BareJid, id: StanzaId) -> Element {
    let mut element = bare_element("stanza-id", ns::STANZA_ID);
    element.set(name!("by"), account.as_str());
    element.set(name!("id"), id.to_string());
    element
}

/// Whether `child` is the `<stanza-id/>` of `account`.
pub(crate) fn is_id_of(child: &Element, account: &BareJid) -> bool {
    child.is("stanza-id", ns::STANZA_ID) && child.attr("by") == Some(account.as_str())
}

/// The direction of the copied message, as seen from the account.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CopyDirection {
    /// The account received it (§7).
    Received,
    /// One of the account's resources sent it (§8).
    Sent,
}

impl CopyDirection {
    fn name(self) -> &'static str {
        match self {
            CopyDirection::Received => "received",
            CopyDirection::Sent => "sent",
        }
    }
}

/// Whether §6.1 permits copies of the message. Always `false` for errors: an error does not show which message it answers, so the
/// session that has sent this message decides (`session/carbons.rs`).
pub fn is_eligible(stanza: &Stanza, way: CopyDirection) -> bool {
    let Kind::Message(kind @ (MessageType::Chat | MessageType::Normal | MessageType::Headline)) =
        stanza.kind()
    else {
        return false;
    };

    let mut is_conversation = false;
    let mut is_invitation = false;
    let mut is_from_room = false;
    for child in stanza.element().children() {
        match (child.name(), &*namespace_of(child)) {
            // §9: a copy, or a message that looks like one, is not copied again.
            ("private" | "received" | "sent", ns::CARBONS) | ("no-copy", ns::HINTS) => return false,
            ("body", ns::CLIENT) => is_conversation |= kind == MessageType::Normal,
            (_, ns::RECEIPTS | ns::CHAT_STATES | ns::CHAT_MARKERS) => is_conversation = true,
            ("x", ns::DIRECT_INVITATION) => is_invitation = true,
            ("x", ns::MUC_USER) if child.children().any(|child| child.is("invite", ns::MUC_USER)) => {
                is_invitation = true;
            }
            ("x", ns::MUC_USER) => is_from_room = true,
            _ => {}
        }
    }

    // A room sends private messages of occupants to each joined resource itself.
    let is_from_occupant = is_from_room && stanza.from().is_some_and(|from| from.resource().is_some());
    if way == CopyDirection::Received && is_from_occupant && !is_invitation {
        return false;
    }
    kind == MessageType::Chat || is_conversation || is_invitation
}

/// The copies of a message for the account's resources, except for its sender and for the sessions that get the message itself.
pub fn copies(
    routes: &dyn Routes,
    stanza: &Stanza,
    way: CopyDirection,
    account: &BareJid,
    gets_it: impl Fn(&FullJid, BindIndex) -> bool,
) -> Vec<Effect> {
    let mut others = Vec::new();
    routes.visit_account(account, &mut |jid, route| {
        let sender = stanza.from().is_some_and(|from| from.as_str() == jid.as_str());
        if !sender && !gets_it(jid, route.index) {
            others.push(jid.clone());
        }
    });
    if others.is_empty() {
        return Vec::new();
    }
    let copy = copy(stanza, way, account);
    others.into_iter().map(|jid| Effect::Route(copy.with_to(jid))).collect()
}

/// The copy of a message in its wrapper (XEP-0297), still without `to`.
pub fn copy(stanza: &Stanza, way: CopyDirection, account: &BareJid) -> Stanza {
    // RFC 6120 §10.3.1: a message without `to` is for the sender's own account.
    let original = match stanza.to() {
        Some(_) => stanza.to_element(),
        None => stanza.with_to(account.clone()).to_element(),
    };
    let forwarded = Element::builder("forwarded", ns::FORWARD).append(original).build();
    let mut element = Element::bare("message", ns::CLIENT);
    if let Kind::Message(kind) = stanza.kind()
        && kind != MessageType::Normal
    {
        element.set(name!("type"), kind.name());
    }
    element.append_child(Element::builder(way.name(), ns::CARBONS).append(forwarded).build());
    Stanza::from_parts(stanza.kind(), Some(account.clone().into()), None, element)
}

/// If a stanza is a copy for a resource, returns the direction and the copied message.
pub fn copied(stanza: &Stanza) -> Option<(CopyDirection, &Element)> {
    let (Kind::Message(_), Some(from), Some(to)) = (stanza.kind(), stanza.from(), stanza.to()) else {
        return None;
    };
    let account = from.try_as_full().err().filter(|from| from.node().is_some())?;
    if to.resource().is_none() || !is_of_account(to, account) {
        return None;
    }
    let (way, wrapping) = [CopyDirection::Received, CopyDirection::Sent]
        .into_iter()
        .find_map(|way| Some((way, stanza.element().get_child(way.name(), ns::CARBONS)?)))?;
    let original = wrapping.get_child("forwarded", ns::FORWARD)?.get_child("message", ns::CLIENT)?;
    Some((way, original))
}

/// If a stanza is the copy of a stored message that `account` has received, returns the id of this message.
pub(crate) fn id_of_copied(stanza: &Stanza, account: &BareJid) -> Option<StanzaId> {
    let (_, original) = copied(stanza).filter(|(way, _)| *way == CopyDirection::Received)?;
    id_in(original, account)
}

#[cfg(test)]
mod carbons_tests {
    use althing_cluster::node_id::{Incarnation, NodeId};
    use althing_cluster::routes::LocalRoutes;
    use althing_proto::jid;

    use super::*;

    const STATE: &str = "<composing xmlns='http://jabber.org/protocol/chatstates'/>";
    const INVITED: &str = "<x xmlns='http://jabber.org/protocol/muc#user'><invite to='a@here'/></x>";
    const OCCUPANT: &str = "<x xmlns='http://jabber.org/protocol/muc#user'/>";

    fn message(kind: &str, content: &str) -> Stanza {
        let xml = format!(
            "<message xmlns='jabber:client' type='{kind}' from='r@rooms/b' to='a@here/x'>{content}</message>"
        );
        Stanza::parse(xml.parse().unwrap()).unwrap()
    }

    #[test]
    fn section_6_1_of_xep_0280_rule_by_rule() {
        let body = "<body>x</body>";
        let receipt = "<received xmlns='urn:xmpp:receipts' id='1'/>";
        let marker = "<displayed xmlns='urn:xmpp:chat-markers:0' id='1'/>";
        let direct = "<x xmlns='jabber:x:conference' jid='r@rooms'/>";
        let other = "<x xmlns='urn:x'/>";
        for (kind, content, received, sent) in [
            ("chat", "", true, true),
            ("chat", other, true, true),
            ("normal", "", false, false),
            ("normal", other, false, false),
            ("normal", body, true, true),
            ("headline", body, false, false),
            ("normal", receipt, true, true),
            ("normal", STATE, true, true),
            ("normal", marker, true, true),
            ("headline", marker, true, true),
            ("groupchat", body, false, false),
            ("groupchat", STATE, false, false),
            ("error", body, false, false),
            ("normal", direct, true, true),
            ("normal", INVITED, true, true),
            ("chat", OCCUPANT, false, true),
            ("chat", &format!("{body}{OCCUPANT}"), false, true),
        ] {
            let stanza = message(kind, content);
            let found = [CopyDirection::Received, CopyDirection::Sent].map(|way| is_eligible(&stanza, way));
            assert_eq!(found, [received, sent], "{kind} {content}");
            for hint in [
                "<private xmlns='urn:xmpp:carbons:2'/>",
                "<no-copy xmlns='urn:xmpp:hints'/>",
                "<received xmlns='urn:xmpp:carbons:2'/>",
                "<sent xmlns='urn:xmpp:carbons:2'/>",
            ] {
                let stanza = message(kind, &format!("{content}{hint}"));
                assert!(
                    !is_eligible(&stanza, CopyDirection::Received)
                        && !is_eligible(&stanza, CopyDirection::Sent),
                    "{hint}"
                );
            }
        }
        let bare = message("chat", OCCUPANT).with_from(BareJid::new("r@rooms").unwrap());
        assert!(is_eligible(&bare, CopyDirection::Received), "said by the room itself");
    }

    #[tokio::test]
    async fn a_copy_is_for_whoever_has_not_got_the_message_and_tells_its_way() {
        let routes = LocalRoutes::new(NodeId::new(1), Incarnation(1));
        let mut binds = Vec::new();
        for resource in ["x", "y", "z"] {
            let jid = FullJid::new(&format!("a@here/{resource}")).unwrap();
            binds.push(routes.bind(&jid).await.unwrap().index);
        }
        let account = BareJid::new("a@here").unwrap();
        let made = |stanza: &Stanza, way| -> Vec<Stanza> {
            let effects = copies(&routes, stanza, way, &account, |_, index| index == binds[0]);
            let stanza = |effect| match effect {
                Effect::Route(stanza) => stanza,
                other => panic!("{other:?}"),
            };
            effects.into_iter().map(stanza).collect()
        };
        let received = made(&message("chat", "<body>x</body>"), CopyDirection::Received);
        let to: Vec<&str> = received.iter().map(|copy| copy.to().unwrap().as_str()).collect();
        assert_eq!(to, ["a@here/y", "a@here/z"]);
        assert_eq!(
            received[0].to_bytes(),
            "<message to='a@here/y' from='a@here' type='chat'><received xmlns='urn:xmpp:carbons:2'>\
             <forwarded xmlns='urn:xmpp:forward:0'><message xmlns='jabber:client' from='r@rooms/b' \
             to='a@here/x' type='chat'><body>x</body></message></forwarded></received></message>"
        );
        let (way, original) = copied(&received[0]).unwrap();
        assert_eq!((way, original.attr("from")), (CopyDirection::Received, Some("r@rooms/b")));

        let own = message("normal", "<body>x</body>").with_from(FullJid::new("a@here/z").unwrap());
        let sent = made(&own, CopyDirection::Sent);
        assert_eq!(sent.len(), 1, "not for its sender");
        assert!(
            matches!(copied(&sent[0]), Some((CopyDirection::Sent, _)))
                && sent[0].element().attr("type").is_none()
        );
        for (from, to) in [("a@here/x", "a@here/y"), ("b@here", "a@here/y"), ("a@here", "a@here")] {
            let forged = received[0].with_from(jid::parse(from).unwrap()).with_to(jid::parse(to).unwrap());
            assert!(copied(&forged).is_none(), "{from} {to}");
        }
    }
}
