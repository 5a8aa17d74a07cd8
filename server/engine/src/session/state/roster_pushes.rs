//! PURE: roster pushes (RFC 6121 §2.1.6). A session sends each change to its client once and in order. If one is missing, it
//! reads the changes from the store.

use bytes::Bytes;

use althing_proto::jid::{BareJid, FullJid};
use althing_proto::ns;
use althing_proto::roster::RosterItem;
use althing_proto::stanza::{IqType, Stanza};
use althing_proto::stream::error::{StreamCondition, StreamError};
use althing_proto::xml::build::{BuilderExt, ElementExt};
use althing_proto::xml::{Element, name};
use althing_storage::{Changed, RosterUpdates};

use crate::core::effect::{Effect, RosterChanged, SessionChange, UserEvent};
use crate::core::pipeline::Effects;

/// Returns the event that tells the owner's sessions of a change.
pub fn event(contact: &BareJid, changed: &Changed) -> UserEvent {
    let item = changed.outcome.item.as_ref();
    let push = changed.outcome.push.then(|| push(contact, item, changed.version));
    UserEvent::Roster(RosterChanged {
        version: changed.version,
        contact: contact.clone(),
        subscription: item.map(|item| item.subscription).unwrap_or_default(),
        pending: item.and_then(|item| item.pending_in.clone()).map(Bytes::from),
        push,
    })
}

/// The roster version that the client of a session has.
#[derive(Debug, Clone)]
pub struct Pushes {
    /// The latest version that the session knows.
    known: u64,
    client: Client,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Client {
    /// The client has not asked for its roster, so it gets no pushes (§2.2).
    Uninterested,
    /// The client has this version, or it is being sent.
    Has(u64),
    /// The client has this version, and the later changes are being read from the store.
    Lacks(u64),
}

/// What the session has to do after a change.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Next {
    /// Nothing.
    Nothing,
    /// Send the push of this change.
    Push,
    /// An earlier push is missing. Read the changes after this version from the store, and then call [`Pushes::told`].
    Ask(u64),
}

impl Pushes {
    /// The state of a new session, which has loaded `version` of the roster. Its client has not asked for the roster yet.
    pub fn new(version: u64) -> Self {
        Pushes { known: version, client: Client::Uninterested }
    }

    /// The latest version that the session knows.
    pub fn known(&self) -> u64 {
        self.known
    }

    /// The version that the client has, if it has asked for its roster.
    pub fn has(&self) -> Option<u64> {
        match self.client {
            Client::Uninterested => None,
            Client::Has(has) | Client::Lacks(has) => Some(has),
        }
    }

    /// Whether the client has asked for its roster.
    pub(crate) fn is_interested(&self) -> bool {
        self.client != Client::Uninterested
    }

    /// Processes a change that resulted in `version` and has a push.
    pub fn changed(&mut self, version: u64) -> Next {
        self.known = self.known.max(version);
        match self.client {
            Client::Has(has) if version == has + 1 => {
                self.client = Client::Has(version);
                Next::Push
            }
            Client::Has(has) if version > has => {
                self.client = Client::Lacks(has);
                Next::Ask(has)
            }
            _ => Next::Nothing,
        }
    }

    /// The push for `version` is not sent after all. Returns the version after which changes have to be read.
    pub(super) fn withhold(&mut self, version: u64) -> u64 {
        let has = version.saturating_sub(1);
        self.client = Client::Lacks(has);
        has
    }

    /// The client was sent `version` of the roster, completely or by pushes. If the session knows a later version, returns the
    /// version after which it has to read changes from the store.
    pub(crate) fn record_sent(&mut self, version: u64) -> Option<u64> {
        let before = match self.client {
            Client::Uninterested => None,
            Client::Has(has) | Client::Lacks(has) => Some(has),
        };
        let has = before.map_or(version, |has| has.max(version));
        // If the store returned nothing new, it is read again only after the next change.
        let is_outdated = self.known > has && before != Some(has);
        self.client = if is_outdated { Client::Lacks(has) } else { Client::Has(has) };
        is_outdated.then_some(has)
    }
}

/// The effects that send missed changes to a client.
pub fn missed_pushes(jid: &FullJid, news: RosterUpdates) -> Effects {
    match news {
        RosterUpdates::Changes { version, changes } => {
            let pushes =
                changes.iter().map(|change| push(&change.contact, change.item.as_ref(), change.version));
            let pushes = pushes.map(|push| Effect::Deliver(push.with_to(jid.clone())));
            pushes.chain([Effect::Session(SessionChange::Interested { version })]).collect()
        }
        // The store no longer has all missed changes, so pushes cannot say which items were removed. The client has to connect
        // again and load the whole roster.
        RosterUpdates::Whole(_) => {
            vec![connect_again("too many roster changes were missed: connect again")]
        }
    }
}

/// Ends the stream, so that the client loads its whole roster (RFC 6120 §4.9.3.16).
pub(super) fn connect_again(text: &str) -> Effect {
    Effect::Session(SessionChange::Close(StreamError::new(StreamCondition::Reset, text)))
}

/// §2.1.6: the push for a changed or removed item, for all sessions of the account.
pub fn push(contact: &BareJid, item: Option<&RosterItem>, version: u64) -> Stanza {
    versioned_push(contact, item, &version.to_string())
}

/// As [`push`], with any text as the version.
pub(super) fn versioned_push(contact: &BareJid, item: Option<&RosterItem>, version: &str) -> Stanza {
    let element = match item.filter(|item| item.listed) {
        Some(item) => item_element(item),
        None => Element::builder("item", ns::ROSTER)
            .set(name!("jid"), contact.as_str())
            .set(name!("subscription"), "remove")
            .build(),
    };
    let query = Element::builder("query", ns::ROSTER).set(name!("ver"), version).append(element);
    // A push without `from` is from the account (RFC 6120 §8.1.2.1).
    Stanza::iq(IqType::Set, &format!("push-{version}"), None, None, query.build())
}

/// §2.1.2: the item in the form for clients.
pub fn item_element(item: &RosterItem) -> Element {
    let mut element = Element::builder("item", ns::ROSTER)
        .set(name!("jid"), item.jid.as_str())
        .set(name!("subscription"), item.subscription.as_str())
        .append_all(
            item.groups
                .iter()
                .map(|group| Element::builder("group", ns::ROSTER).append(group.as_str()).build()),
        )
        .build();
    if let Some(name) = &item.name {
        element.set(name!("name"), name);
    }
    if item.ask {
        element.set(name!("ask"), "subscribe");
    }
    if item.approved {
        element.set(name!("approved"), "true");
    }
    element
}

#[cfg(test)]
mod pushes_tests {
    use super::*;

    fn told(version: u64) -> Pushes {
        let mut pushes = Pushes::new(version);
        assert_eq!(pushes.record_sent(version), None);
        pushes
    }

    #[test]
    fn a_client_that_did_not_ask_gets_none() {
        let mut pushes = Pushes::new(7);
        assert_eq!(pushes.changed(8), Next::Nothing);
        assert_eq!((pushes.known(), pushes.is_interested()), (8, false));
    }

    #[test]
    fn each_is_the_next_version() {
        let mut pushes = told(7);
        assert_eq!([8, 8, 7, 9].map(|version| pushes.changed(version)), {
            [Next::Push, Next::Nothing, Next::Nothing, Next::Push]
        });
    }

    #[test]
    fn a_gap_is_asked_for_once_and_nothing_comes_twice() {
        let mut pushes = told(7);
        assert_eq!(pushes.changed(9), Next::Ask(7));
        assert_eq!(pushes.changed(8), Next::Nothing, "the answer has it");
        assert_eq!(pushes.changed(10), Next::Nothing);
        assert_eq!(pushes.record_sent(9), Some(9), "the answer was older than what is known");
        assert_eq!(pushes.record_sent(10), None);
        assert_eq!(pushes.changed(11), Next::Push);
    }

    #[test]
    fn changes_while_the_roster_was_on_its_way_are_asked_for() {
        let mut pushes = Pushes::new(7);
        pushes.changed(8);
        assert_eq!(pushes.record_sent(7), Some(7));
        assert_eq!(pushes.record_sent(8), None);
    }

    #[test]
    fn a_store_without_news_is_not_asked_for_ever() {
        let mut pushes = told(7);
        assert_eq!(pushes.changed(9), Next::Ask(7));
        assert_eq!(pushes.record_sent(7), None, "a replica that lags");
        assert_eq!(pushes.changed(10), Next::Ask(7));
    }

    #[test]
    fn a_second_request_takes_nothing_back() {
        let mut pushes = told(7);
        assert_eq!(pushes.changed(8), Next::Push);
        assert_eq!(pushes.record_sent(7), None, "a slow read");
        assert_eq!(pushes.changed(9), Next::Push);
    }
}
