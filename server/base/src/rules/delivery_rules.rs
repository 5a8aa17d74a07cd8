//! PURE: who receives a stanza, and which messages are stored.
//!
//! The delivery rules of RFC 6121 §8.5 as a table:
//!
//! |                        | bare JID, available | bare JID, unavailable | full JID, bound | full JID, not bound |
//! |------------------------|---------------------|-----------------------|-----------------|---------------------|
//! | RFC 6121               | §8.5.2.1            | §8.5.1, §8.5.2.2      | §8.5.3.1        | §8.5.3.2            |
//! | message normal         | most available      | keep                  | deliver         | bounce              |
//! | message chat           | most available      | keep                  | deliver         | as to the bare JID  |
//! | message headline       | all non-negative    | ignore                | deliver         | ignore              |
//! | message groupchat      | bounce              | bounce                | deliver         | bounce              |
//! | message error          | ignore              | ignore                | deliver         | ignore              |
//! | presence (un)available | all available       | ignore                | deliver         | ignore              |
//! | presence subscribe…    | account             | account               | account         | account             |
//! | presence probe         | account             | account               | deliver         | ignore              |
//! | presence error         | account             | account               | deliver         | ignore              |
//! | iq get, set            | account             | account               | deliver         | bounce              |
//! | iq result, error       | account             | account               | deliver         | ignore              |
//!
//! "Bounce" returns `service-unavailable` to the sender. "Keep" stores the message until a session is available (XEP-0160), or
//! bounces it; the second table says which. An account that does not exist is treated like one without
//! available sessions; only the store finds out, and then some senders get an error. A message with only a chat state is discarded instead of bounced.
//!
//! Where the RFC allows several ways:
//!
//! - "Most available" (§8.5.2.1.1) means all resources with the highest priority. Users set priorities to choose where messages
//!   go. Most users set none, and then all resources get the message. Resources with a lower priority can enable carbons
//!   (XEP-0280). Only resources that the rules pass over get these copies, otherwise some would get the message twice.
//! - Normal and groupchat messages to an absent full JID are bounced and not discarded. Headlines are discarded, because their
//!   sender expects no answer. §8.5.3.2.1 leaves this open.
//! - A message or subscription request to an account that does not exist is handled like one to an account without available
//!   sessions (§8.5.1).
//! - The RFC does not cover presence errors to a bare JID. They may answer a subscription request, which is sent from the bare
//!   JID (§3.1.2), so the account handles them.
//!
//! Which messages are stored as pending for an absent receiver, and which are archived:
//!
//! | message                                          | pending (XEP-0160 §3) | archive (XEP-0313 §5.1.1) |
//! |--------------------------------------------------|-----|-----|
//! | normal, chat: with a body                        | yes | yes |
//! | normal, chat: a receipt (XEP-0184), a chat marker (XEP-0333) | yes | yes |
//! | normal, chat: an invitation, a call, a subject, a mention, a follow-up, or encrypted content | yes | yes |
//! | normal, chat: other content                      | yes | no  |
//! | normal, chat: chat states only (XEP-0085), or without content | no | no |
//! | headline                                         | no  | no  |
//! | groupchat, error: with any content               | no  | no  |
//! | a carbon copy (XEP-0280), or what looks like one | no  | no  |
//! | with `<store/>` (XEP-0334): normal, chat, headline | yes | yes |
//! | with `<no-permanent-store/>`                     | as above | no |
//! | with `<no-store/>`                               | no  | no  |
//!
//! Some clients purge their pending messages (XEP-0013) and read only the archive, so it has everything that they show to users.
//!
//! If hints contradict each other, the one that stores less applies. Hints, ids, threads and delays do not count as content. A
//! headline with `<store/>` is stored only if a session is available, because the router discards headlines to absent receivers
//! (RFC 6121 §8.5.2.2.1). Chat rooms archive their messages themselves.

use minidom::Element;

use althing_proto::jid::{BareJid, Jid};
use althing_proto::ns;
use althing_proto::stanza::{IqType, Kind, MessageType, PresenceType, Stanza};
use althing_proto::xml::namespaces::namespace_of;

use super::alerts;

/// The state of the account or resource that a stanza is addressed to.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Presence {
    /// The address is a bare JID.
    Account {
        /// Whether some session is available with a priority of at least 0.
        reachable: bool,
    },
    /// The address is a full JID with a session.
    ResourceBound,
    /// The address is a full JID without a session.
    ResourceAbsent {
        /// Whether some session of the account is available with a priority of at least 0.
        reachable: bool,
    },
}

/// What the router does with a stanza.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Rule {
    /// Deliver it to the session with this full JID.
    ToResource,
    /// Deliver it to the available sessions with the highest priority, if that is at least 0.
    ToMostAvailable,
    /// Deliver it to every available session with a priority of at least 0.
    ToNonNegative,
    /// Deliver it to every available session.
    ToAvailable,
    /// The server handles it on behalf of the account.
    ToAccount,
    /// Store it until a session is available, if it is a message to be stored. Otherwise return it to the sender.
    StoreForLater,
    /// Return it to the sender with `service-unavailable`.
    Bounce,
    /// Discard it without an answer, as the RFC requires, and count it.
    Ignore,
}

/// Looks up the rule in the table.
pub fn rule(kind: Kind, there: Presence) -> Rule {
    use Presence::{Account, ResourceAbsent, ResourceBound};

    match (kind, there) {
        // Subscriptions always concern the account: servers handle the bare JID (RFC 6121 §3.1.2).
        (Kind::Presence(presence), _) if presence.is_subscription() => Rule::ToAccount,
        (_, ResourceBound) => Rule::ToResource,
        (Kind::Message(message), Account { reachable }) => match message {
            MessageType::Normal | MessageType::Chat if reachable => Rule::ToMostAvailable,
            MessageType::Headline if reachable => Rule::ToNonNegative,
            MessageType::Normal | MessageType::Chat => Rule::StoreForLater,
            MessageType::Groupchat => Rule::Bounce,
            MessageType::Headline | MessageType::Error => Rule::Ignore,
        },
        (Kind::Message(message), ResourceAbsent { reachable }) => match message {
            MessageType::Chat if reachable => Rule::ToMostAvailable,
            MessageType::Chat => Rule::StoreForLater,
            MessageType::Normal | MessageType::Groupchat => Rule::Bounce,
            MessageType::Headline | MessageType::Error => Rule::Ignore,
        },
        (Kind::Presence(presence), Account { .. }) => match presence {
            PresenceType::Available | PresenceType::Unavailable => Rule::ToAvailable,
            PresenceType::Probe | PresenceType::Error => Rule::ToAccount,
            _ => Rule::Ignore,
        },
        (Kind::Presence(_), ResourceAbsent { .. }) => Rule::Ignore,
        (Kind::Iq(_), Account { .. }) => Rule::ToAccount,
        (Kind::Iq(IqType::Get | IqType::Set), ResourceAbsent { .. }) => Rule::Bounce,
        (Kind::Iq(IqType::Result | IqType::Error), ResourceAbsent { .. }) => Rule::Ignore,
    }
}

/// The highest priority of the available sessions, if it is at least 0.
pub fn top_priority(priorities: impl Iterator<Item = i8>) -> Option<i8> {
    priorities.filter(|priority| *priority >= 0).max()
}

/// The lowest priority with which an available session receives a stanza under this rule. `None` if the rule delivers to none of
/// them. `priorities` contains the priorities of the available sessions.
pub fn least_priority(rule: Rule, priorities: impl Iterator<Item = i8>) -> Option<i8> {
    match rule {
        Rule::ToAvailable => Some(i8::MIN),
        Rule::ToNonNegative => Some(0),
        Rule::ToMostAvailable => top_priority(priorities),
        Rule::ToResource | Rule::ToAccount | Rule::StoreForLater | Rule::Bounce | Rule::Ignore => None,
    }
}

/// Where a message is stored.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct StoragePolicy {
    /// Whether the message stays pending for an absent receiver.
    pub is_pending: bool,
    /// Whether the message may be archived.
    pub archive: bool,
}

impl StoragePolicy {
    const NOWHERE: StoragePolicy = StoragePolicy { is_pending: false, archive: false };
}

/// Applies the table above to a stanza.
pub fn policy_of(stanza: &Stanza) -> StoragePolicy {
    let Kind::Message(kind) = stanza.kind() else { return StoragePolicy::NOWHERE };
    let mut policy = match kind {
        // XEP-0334 §5: the hints in an error are those of the refused message.
        MessageType::Error | MessageType::Groupchat => return StoragePolicy::NOWHERE,
        MessageType::Headline => StoragePolicy::NOWHERE,
        MessageType::Normal | MessageType::Chat => by_content(stanza.element()),
    };
    let hint = |name| stanza.element().children().any(|child| child.is(name, ns::HINTS));
    if hint("store") {
        policy = StoragePolicy { is_pending: true, archive: true };
    }
    if hint("no-permanent-store") {
        policy.archive = false;
    }
    let copy = |child: &Element| matches!(child.name(), "received" | "sent") && child.has_ns(ns::CARBONS);
    if hint("no-store") || stanza.element().children().any(copy) {
        policy = StoragePolicy::NOWHERE;
    }
    policy
}

/// Whether a message between two users has a chat state (XEP-0085) and nothing that would be stored. If it cannot be delivered,
/// it is discarded without an error (XEP-0085 §5.8): clients would show the error as a lost message.
pub fn is_chat_state(stanza: &Stanza) -> bool {
    let message = stanza.element();
    matches!(stanza.kind(), Kind::Message(MessageType::Chat | MessageType::Normal))
        && message.children().any(|child| child.has_ns(ns::CHAT_STATES))
        && !by_content(message).is_pending
        && !message.has_child("store", ns::HINTS)
}

/// Whether a message has no content other than delivery receipts (XEP-0184) and chat markers (XEP-0333).
pub fn is_receipt(message: &Element) -> bool {
    let mut content =
        message.children().filter(|child| !matches!(weight(child), ContentKind::None)).peekable();
    content.peek().is_some()
        && content.all(|child| child.has_ns(ns::RECEIPTS) || child.has_ns(ns::CHAT_MARKERS))
}

/// Whether a chat room archives a message to all occupants. Any content counts, such as a reaction, because no message stays
/// pending for absent occupants.
pub fn is_archived_in_room(message: &Element) -> bool {
    let hint = |name| message.has_child(name, ns::HINTS);
    (by_content(message).is_pending || hint("store")) && !hint("no-store") && !hint("no-permanent-store")
}

fn by_content(message: &Element) -> StoragePolicy {
    let mut policy = StoragePolicy::NOWHERE;
    for child in message.children() {
        match weight(child) {
            ContentKind::None => {}
            ContentKind::Passing => policy.is_pending = true,
            ContentKind::Lasting => return StoragePolicy { is_pending: true, archive: true },
        }
    }
    policy
}

/// How an element of a message affects the policy.
enum ContentKind {
    /// It does not count as content.
    None,
    /// The receiver should get it, but nobody needs it later.
    Passing,
    /// It is also useful in the archive.
    Lasting,
}

fn weight(child: &Element) -> ContentKind {
    const MARKERS: [&str; 3] = ["received", "displayed", "acknowledged"];
    if child.is("body", ns::CLIENT) {
        return ContentKind::Lasting;
    }

    match (child.name(), &*namespace_of(child)) {
        // XEP-0424 §5: clients that have already received the message learn from the archive that it was retracted.
        ("received", ns::RECEIPTS) | ("retract", ns::RETRACTION) => ContentKind::Lasting,
        (name, ns::CHAT_MARKERS) if MARKERS.contains(&name) => ContentKind::Lasting,
        // XEP-0045 §7.8.2.
        ("x", ns::MUC_USER) if child.children().any(|it| matches!(it.name(), "invite" | "decline")) => {
            ContentKind::Lasting
        }
        // XEP-0027 and XEP-0373 are the two kinds of OpenPGP.
        ("subject", ns::CLIENT) | ("x", "jabber:x:encrypted") | ("openpgp", "urn:xmpp:openpgp:0") => {
            ContentKind::Lasting
        }
        (_, namespace) if alerts::is_conversation_namespace(namespace) => ContentKind::Lasting,

        // XEP-0313 §4.2: an archive result is part of a response, and of no use to a later session.
        ("result", ns::MAM | ns::LEGACY_MAM) => ContentKind::None,
        // XEP-0045 §7.5: the mark of a private message in a room.
        ("x", ns::MUC_USER) if child.children().next().is_none() => ContentKind::None,
        // These elements request something or describe how to process the rest.
        (_, ns::RECEIPTS | ns::CHAT_MARKERS | ns::CHAT_STATES | ns::HINTS | ns::STANZA_ID | ns::DELAY)
        | ("occupant-id", ns::OCCUPANT_ID)
        | ("thread", ns::CLIENT) => ContentKind::None,
        _ => ContentKind::Passing,
    }
}

/// Whether `jid` is `account` or one of its resources. Does not allocate.
pub fn is_of_account(jid: &Jid, account: &BareJid) -> bool {
    jid.as_str().strip_prefix(account.as_str()).is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
}

#[cfg(test)]
mod tests;

#[cfg(test)]
mod storage_policy_tests {
    use super::*;

    const BODY: &str = "<body>x</body>";
    const RECEIPT: &str = "<received xmlns='urn:xmpp:receipts' id='1'/>";
    const MARKER: &str = "<displayed xmlns='urn:xmpp:chat-markers:0' id='1'/>";
    const OTHER: &str = "<move xmlns='urn:example:game'/>";
    const STATE: &str = "<composing xmlns='http://jabber.org/protocol/chatstates'/><thread>t</thread>";
    const ASKS: &str = "<request xmlns='urn:xmpp:receipts'/><markable xmlns='urn:xmpp:chat-markers:0'/>\
                        <origin-id xmlns='urn:xmpp:sid:0' id='1'/>";
    const NOTHING: &str = "";
    const CONTENTS: [&str; 7] = [BODY, RECEIPT, MARKER, OTHER, STATE, ASKS, NOTHING];

    /// One row for each type and hint, one column for each of the [`CONTENTS`]: `A` is pending and archived, `w` only pending,
    /// `-` neither.
    const TABLE: &str = "
        normal    ''                        A A A w - - -
        chat      ''                        A A A w - - -
        headline  ''                        - - - - - - -
        groupchat ''                        - - - - - - -
        error     ''                        - - - - - - -
        normal    store                     A A A A A A A
        chat      store                     A A A A A A A
        headline  store                     A A A A A A A
        groupchat store                     - - - - - - -
        error     store                     - - - - - - -
        normal    no-permanent-store        w w w w - - -
        chat      no-permanent-store        w w w w - - -
        headline  no-permanent-store        - - - - - - -
        chat      store+no-permanent-store  w w w w w w w
        normal    no-store                  - - - - - - -
        chat      no-store                  - - - - - - -
        chat      store+no-store            - - - - - - -
        headline  store+no-store            - - - - - - -
        chat      no-copy                   A A A w - - -
    ";

    /// S14, R18: the policy for each type of message, each content and each hint.
    #[test]
    fn s14_r18_xep_0160_and_xep_0334_cell_by_cell() {
        let mut cells = 0;
        for row in TABLE.lines().filter(|line| !line.trim().is_empty()) {
            let mut words = row.split_whitespace();
            let kind = words.next().unwrap();
            let hints = words.next().unwrap();
            let hints: String = hints
                .split('+')
                .filter(|hint| *hint != "''")
                .map(|hint| format!("<{hint} xmlns='urn:xmpp:hints'/>"))
                .collect();
            for content in CONTENTS {
                let xml = format!("<message xmlns='jabber:client' type='{kind}'>{content}{hints}</message>");
                let found = policy_of(&Stanza::parse(xml.parse().unwrap()).unwrap());
                let expected = match words.next().unwrap() {
                    "A" => StoragePolicy { is_pending: true, archive: true },
                    "w" => StoragePolicy { is_pending: true, archive: false },
                    "-" => StoragePolicy::NOWHERE,
                    other => panic!("{other}"),
                };
                assert_eq!(found, expected, "{xml}");
                cells += 1;
            }
        }
        assert_eq!(cells, 19 * CONTENTS.len());
    }

    #[test]
    fn content_that_clients_show_is_archived_without_a_body() {
        for content in [
            "<x xmlns='jabber:x:conference' jid='r@m'/>",
            "<x xmlns='http://jabber.org/protocol/muc#user'><invite from='a@b'/></x>",
            "<x xmlns='http://jabber.org/protocol/muc#user'><decline from='a@b'/></x>",
            "<propose xmlns='urn:xmpp:jingle-message:0' id='1'/>",
            "<retract xmlns='urn:xmpp:jingle-message:0' id='1'/>",
            "<invite xmlns='urn:xmpp:call-invites:0'/>",
            "<left xmlns='urn:xmpp:call-invites:0' id='1'/>",
            "<mentions xmlns='urn:xmpp:mmn:0'/>",
            "<reactions xmlns='urn:xmpp:reactions:0' id='1'/>",
            "<replace xmlns='urn:xmpp:message-correct:0' id='1'/>",
            "<subject>s</subject>",
            "<encryption xmlns='urn:xmpp:eme:0' namespace='urn:example'/>",
            "<encrypted xmlns='eu.siacs.conversations.axolotl'/>",
            "<encrypted xmlns='urn:xmpp:omemo:2'/>",
            "<x xmlns='jabber:x:encrypted'/>",
            "<openpgp xmlns='urn:xmpp:openpgp:0'/>",
        ] {
            for (hint, archive) in [("", true), ("<no-permanent-store xmlns='urn:xmpp:hints'/>", false)] {
                let xml = format!("<message>{content}{hint}</message>");
                let policy = policy_of(&Stanza::from_own(xml.as_bytes()).unwrap());
                assert_eq!(policy, StoragePolicy { is_pending: true, archive }, "{xml}");
            }
        }
        let notice = format!("<message><x xmlns='{}'><status code='101'/></x></message>", ns::MUC_USER);
        assert!(!policy_of(&Stanza::from_own(notice.as_bytes()).unwrap()).archive);
    }

    #[test]
    fn only_a_chat_state_without_content_between_users_needs_no_error() {
        for (kind, content, expected) in [
            ("chat", STATE.to_owned(), true),
            ("normal", format!("{STATE}{ASKS}<no-store xmlns='urn:xmpp:hints'/>"), true),
            ("chat", format!("{STATE}{BODY}<no-store xmlns='urn:xmpp:hints'/>"), false),
            ("chat", format!("{STATE}{OTHER}"), false),
            ("chat", format!("{STATE}<store xmlns='urn:xmpp:hints'/>"), false),
            ("chat", NOTHING.to_owned(), false),
            // A room learns from the error that its occupant is gone.
            ("groupchat", STATE.to_owned(), false),
        ] {
            let xml = format!("<message type='{kind}'>{content}</message>");
            assert_eq!(is_chat_state(&Stanza::from_own(xml.as_bytes()).unwrap()), expected, "{xml}");
        }
    }

    /// R7: presence and IQs are never stored.
    #[test]
    fn r7_no_other_stanza_is_kept() {
        for xml in
            ["<iq xmlns='jabber:client' type='get' id='1'><body/></iq>", "<presence xmlns='jabber:client'/>"]
        {
            let stanza = Stanza::parse(xml.parse().unwrap()).unwrap();
            assert_eq!(policy_of(&stanza), StoragePolicy::NOWHERE);
        }
        let copy =
            "<message xmlns='jabber:client' type='chat'><body/><sent xmlns='urn:xmpp:carbons:2'/></message>";
        assert_eq!(policy_of(&Stanza::parse(copy.parse().unwrap()).unwrap()), StoragePolicy::NOWHERE);
        let hidden =
            "<message xmlns='jabber:client'><x xmlns='u:x'><no-store xmlns='urn:xmpp:hints'/></x></message>";
        let stanza = Stanza::parse(hidden.parse().unwrap()).unwrap();
        assert!(policy_of(&stanza).is_pending, "a hint is a child of the message");
    }
}
