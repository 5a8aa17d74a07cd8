//! PURE: which messages alert a user. `docs/operators/push.md` has the table, and `tests/integration/federation/push.rs` tests it.

use serde::Serialize;

use althing_proto::jid::BareJid;
use althing_proto::ns;
use althing_proto::stanza::{IqType, Kind, MessageType, Stanza};
use althing_proto::xml::Element;

use super::subscription_events::alerting_message_in;

/// The children of a message that refers to an earlier one. Its text or its encrypted content is no news.
const FOLLOW_UPS: [(&str, &str); 3] = [
    // XEP-0308.
    ("replace", "urn:xmpp:message-correct:0"),
    // XEP-0424.
    ("retract", ns::RETRACTION),
    // XEP-0444.
    ("reactions", "urn:xmpp:reactions:0"),
];

/// The children of a message that make a phone ring.
const CALLS: [(&str, &str); 2] = [("propose", JINGLE_MESSAGE), ("invite", CALL_INVITES)];

/// XEP-0166.
const JINGLE: &str = "urn:xmpp:jingle:1";
/// XEP-0353: calls.
const JINGLE_MESSAGE: &str = "urn:xmpp:jingle-message:0";
/// XEP-0482: invitations to calls.
const CALL_INVITES: &str = "urn:xmpp:call-invites:0";

/// Other children that alert without a text.
const ALERTS: [(&str, &str); 2] = [
    // XEP-0249: an invitation to a room.
    ("x", ns::DIRECT_INVITATION),
    // XEP-0452: a mention in a room of another server.
    ("mentions", "urn:xmpp:mmn:0"),
];

/// XEP-0384 0.3 and 0.8.
const OMEMO: [&str; 2] = ["eu.siacs.conversations.axolotl", "urn:xmpp:omemo:2"];

/// XEP-0380.
const EXPLICIT_ENCRYPTION: &str = "urn:xmpp:eme:0";

/// Whether an element of this namespace can alert a user, or updates one that did, such as the end of a call. These are archived,
/// so that an alerted client finds the cause.
pub(super) fn is_conversation_namespace(namespace: &str) -> bool {
    FOLLOW_UPS.iter().chain(&CALLS).chain(&ALERTS).any(|(_, known)| *known == namespace)
        || OMEMO.contains(&namespace)
        || namespace == EXPLICIT_ENCRYPTION
}

/// Whether a message to `account` alerts it. Its own messages, from another device, do not.
pub fn is_alert_for(account: &BareJid, message: &Stanza) -> bool {
    is_alert(message.element()) && message.from().is_none_or(|from| from.to_bare() != *account)
}

/// Whether a message has something new to read or to answer, also inside a room's event for a subscriber.
pub fn is_alert(message: &Element) -> bool {
    has_news(message) || alerting_message_in(message).is_some_and(has_news)
}

fn has_news(message: &Element) -> bool {
    let has_any = |children: &[(&str, &str)]| children.iter().any(|(name, ns)| message.has_child(name, *ns));
    // Without a payload, the message only carries keys, whatever its text says.
    let has_only_keys = omemo(message).is_some_and(|omemo| omemo.children().all(|it| it.name() != "payload"));
    if has_any(&FOLLOW_UPS) || has_only_keys {
        return false;
    }
    message.children().any(|child| child.is("body", ns::CLIENT) && child.texts().any(|it| !it.is_empty()))
        || is_encrypted(message)
        || has_any(&ALERTS)
        || is_call(message)
        || message.get_child("x", ns::MUC_USER).is_some_and(|x| x.has_child("invite", ns::MUC_USER))
}

/// Whether the sender of a stanza is waiting for the user to pick up: a message that proposes a call, or an IQ that initiates a
/// Jingle session (XEP-0166 §6.2).
pub fn is_call(stanza: &Element) -> bool {
    if stanza.name() != "iq" {
        return CALLS.iter().any(|(name, ns)| stanza.has_child(name, *ns));
    }
    jingle_action(stanza) == Some("session-initiate") && stanza.attr("type") == Some("set")
}

fn jingle_action(iq: &Element) -> Option<&str> {
    iq.get_child("jingle", JINGLE)?.attr("action")
}

/// Why the devices of a called user have to stop ringing.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum CallEnd {
    /// One of them has answered.
    Answered,
    /// One of them has declined.
    Declined,
    /// The caller has given up.
    Missed,
}

/// How a stanza from or to `account` ends the ringing of its devices. The steps of its own calls to others end none.
pub fn call_end_for(account: &BareJid, stanza: &Stanza) -> Option<CallEnd> {
    let element = stanza.element();
    let end = match stanza.kind() {
        Kind::Message(MessageType::Chat | MessageType::Normal) => element.children().find_map(call_end_in)?,
        Kind::Iq(IqType::Set) if jingle_action(element) == Some("session-terminate") => CallEnd::Missed,
        _ => return None,
    };

    let is_own = stanza.from().is_none_or(|from| from.to_bare() == *account);
    let is_by_callee = end != CallEnd::Missed;
    (is_own == is_by_callee).then_some(end)
}

/// XEP-0353 §3.3 to §3.5, and XEP-0482. Clients of earlier versions of XEP-0353 also send `<accept/>` to their own account.
fn call_end_in(child: &Element) -> Option<CallEnd> {
    let end = match child.name() {
        "proceed" | "accept" => CallEnd::Answered,
        "reject" => CallEnd::Declined,
        "retract" => CallEnd::Missed,
        _ => return None,
    };
    (child.has_ns(JINGLE_MESSAGE) || child.has_ns(CALL_INVITES)).then_some(end)
}

/// Whether the server cannot read the message (XEP-0380, XEP-0384).
pub fn is_encrypted(message: &Element) -> bool {
    message.has_child("encryption", EXPLICIT_ENCRYPTION) || omemo(message).is_some()
}

fn omemo(message: &Element) -> Option<&Element> {
    OMEMO.iter().find_map(|omemo| message.get_child("encrypted", *omemo))
}
