//! PURE: the presence that a session publishes, with the hash of the account's avatar (XEP-0153; for servers XEP-0398).

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard, RecursiveRwLock, RecursiveRwLockReadGuard, RwLock};
use serde::{Deserialize, Serialize};

use althing_proto::jid::{BareJid, FullJid, Jid};
use althing_proto::ns;
use althing_proto::privacy::Kinds;
use althing_proto::roster::Subscription;
use althing_proto::stanza::{Broadcast, Stanza};
use althing_proto::time::Timestamp;
use althing_proto::xml::Element;
use althing_storage::DocumentHead;

use super::contacts::Contacts;
use super::event_order::EventOrder;
use super::privacy_rules::{Decision, Rules};

/// A client counts as idle when this time has passed since its last message or presence.
pub(crate) const IDLE_AFTER: Duration = Duration::from_mins(10);

/// A client that is in use is disconnected for balance at most once in this time.
const REBALANCE_INTERVAL: Duration = Duration::from_hours(1);

/// How long a session that was moved as a used one keeps counting as used.
const REBALANCE_MEMORY: Duration = Duration::from_hours(24);

/// What a session carries to its next node once it has been moved as a used one. This type never changes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Rebalanced {
    /// When that last happened.
    pub at: Timestamp,
    /// When the client last sent a message or presence.
    pub last_active: Timestamp,
}

/// The presence of an available session, and who may see it.
#[derive(Debug)]
pub struct PresenceView {
    jid: FullJid,
    account: BareJid,
    presence: Stanza,
    contacts: Arc<Contacts>,
    /// The privacy list that applies to the session.
    rules: Option<Arc<Rules>>,
    /// The serialized presence, created for the first user who asks.
    prepared: OnceLock<Broadcast>,
}

impl PresenceView {
    /// The presence that the session `jid` broadcast last, for all `contacts` whose subscription permits it.
    pub fn new(jid: FullJid, account: BareJid, presence: Stanza, contacts: Arc<Contacts>) -> Self {
        PresenceView { jid, account, presence, contacts, rules: None, prepared: OnceLock::new() }
    }

    /// Excludes the users from whom the session hides according to `rules`.
    #[must_use]
    pub fn within(mut self, rules: Option<Arc<Rules>>) -> Self {
        self.rules = rules;
        self
    }

    /// The presence, regardless of who may see it.
    pub fn presence(&self) -> &Stanza {
        &self.presence
    }

    /// The presence for a user who asks, if this user may see it: a contact with a subscription, or another resource of the
    /// account (RFC 6121 §4.3.2).
    pub fn answer(&self, from: &Jid) -> Option<Stanza> {
        self.may_see(from).then(|| self.prepared().copy_for(from.clone()))
    }

    /// As [`PresenceView::answer`], for a user on another node: a standalone XML document without `to`.
    pub fn answer_elsewhere(&self, from: &Jid) -> Option<Vec<u8>> {
        self.may_see(from).then(|| self.presence.to_standalone())
    }

    /// Whether `from` may see the presence.
    pub fn may_see(&self, from: &Jid) -> bool {
        let asker = from.to_bare();
        if asker == self.account {
            return from.as_str() != self.jid.as_str();
        }
        let subscription = self.contacts.subscription(&asker);
        if !subscription.is_from() {
            return false;
        }
        // The probe of a blocked user is not answered. Neither is one whose answer would be presence that the list denies.
        self.rules.as_ref().is_none_or(|rules| {
            let allows = |kind| rules.decide(from, || subscription, kind) == Decision::Allow;
            allows(Kinds::OTHER) && allows(Kinds::PRESENCE_OUT)
        })
    }

    /// Whether the presence is serialized already.
    #[cfg(any(test, feature = "testing"))]
    pub fn is_prepared(&self) -> bool {
        self.prepared.get().is_some()
    }

    fn prepared(&self) -> &Broadcast {
        self.prepared.get_or_init(|| Broadcast::new(self.presence.clone()))
    }
}

/// The presence that a session publishes now. Empty while the session is not available.
#[derive(Debug, Default)]
pub struct PublishedPresence {
    // Recursive, because a caller that holds guards of several sessions may already hold this one.
    visible: RecursiveRwLock<Option<PresenceView>>,
    fetches: AtomicBool,
    /// The time of the client's last message or presence in milliseconds, or 0.
    spoke: AtomicU64,
    /// When the session was last moved as a used one, in milliseconds, or 0.
    rebalanced: AtomicU64,
    /// Whether the client has declared itself inactive.
    unwatched: AtomicBool,
    detached: AtomicBool,
    resuming: AtomicBool,
    interests: RwLock<Arc<Interests>>,
    /// The capabilities in the client's latest presence. The interests follow when their meaning is known.
    latest_capabilities: Mutex<String>,
    event_order: Mutex<EventOrder>,
    watched_servers: WatchedServers,
    addressed: WatchedServers,
}

/// The hashes of the domains or accounts with which a session has exchanged presence, sorted.
#[derive(Debug, Default)]
pub struct WatchedServers(Mutex<Vec<u64>>);

impl WatchedServers {
    /// A session with this number of domains watches all.
    const MAX_DOMAINS: usize = 1_024;

    /// Adds a domain.
    pub fn insert(&self, hash: u64) {
        let mut hashes = self.0.lock();
        if let (Err(at), true) = (hashes.binary_search(&hash), hashes.len() < Self::MAX_DOMAINS) {
            hashes.insert(at, hash);
        }
    }

    /// Whether the session watches no domain.
    pub fn is_empty(&self) -> bool {
        self.0.lock().is_empty()
    }

    /// Whether the session watches the domain.
    pub fn contains(&self, hash: u64) -> bool {
        let hashes = self.0.lock();
        hashes.len() >= Self::MAX_DOMAINS || hashes.binary_search(&hash).is_ok()
    }
}

/// What a client wants to be notified of (XEP-0163 §4.2).
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Interests {
    /// The capabilities of the client (XEP-0115) that the nodes are taken from.
    pub capabilities: String,
    /// The names of the pubsub nodes.
    pub nodes: Vec<String>,
}

impl PublishedPresence {
    /// The other servers whose loss concerns the session.
    pub fn watched_servers(&self) -> &WatchedServers {
        &self.watched_servers
    }

    /// The accounts and rooms on other servers that have got presence of the session without a subscription.
    pub fn addressed(&self) -> &WatchedServers {
        &self.addressed
    }

    /// Whether the session is available, and has a subscription with `account` in either direction.
    pub fn has_contact(&self, account: &BareJid) -> bool {
        self.visible
            .read()
            .as_ref()
            .is_some_and(|view| view.contacts.subscription(account) != Subscription::None)
    }

    /// Publishes a new presence.
    pub fn set(&self, visible: Option<PresenceView>) {
        *self.visible.write() = visible;
    }

    /// Sets whether the client fetches pending messages itself (XEP-0013).
    pub fn set_fetches(&self, fetches: bool) {
        self.fetches.store(fetches, Ordering::Release);
    }

    /// Whether the client fetches pending messages itself (XEP-0013).
    pub fn fetches(&self) -> bool {
        self.fetches.load(Ordering::Acquire)
    }

    /// The client has lost its connection.
    pub fn set_detached(&self) {
        self.detached.store(true, Ordering::Relaxed);
        self.resuming.store(false, Ordering::Relaxed);
    }

    /// The client has resumed its stream on a new connection.
    pub fn set_attached(&self) {
        self.detached.store(false, Ordering::Relaxed);
    }

    /// Whether the session waits to be resumed (XEP-0198).
    pub fn is_detached(&self) -> bool {
        self.detached.load(Ordering::Relaxed)
    }

    /// The client is back, and the session is moving to its new connection.
    pub fn set_resuming(&self) {
        self.resuming.store(true, Ordering::Relaxed);
    }

    /// Whether the session is detached and its client has not returned. Only then does it give way to other sessions.
    pub fn is_client_away(&self) -> bool {
        self.is_detached() && !self.resuming.load(Ordering::Relaxed)
    }

    /// Records the time when the session began, or when the client sent a message or presence.
    pub fn set_last_active(&self, now: Timestamp) {
        self.spoke.store(now.as_millis(), Ordering::Relaxed);
    }

    /// Sets whether the client has declared itself inactive (XEP-0352).
    pub fn set_unwatched(&self, unwatched: bool) {
        self.unwatched.store(unwatched, Ordering::Relaxed);
    }

    /// Whether somebody is using the client: it has sent a message or presence within [`IDLE_AFTER`] and is not declared
    /// inactive. IQs do not count, because they can be keep-alives or automatic answers.
    pub fn is_used(&self, now: Timestamp) -> bool {
        let spoke = Timestamp::from_millis(self.spoke.load(Ordering::Relaxed));
        !self.unwatched.load(Ordering::Relaxed) && now.since(spoke) < IDLE_AFTER
    }

    /// Records that the session is moved for balance as a used one.
    pub fn set_rebalanced(&self, at: Timestamp) {
        self.rebalanced.store(at.as_millis(), Ordering::Relaxed);
    }

    /// The last move as a used session, if there was one within a day.
    pub fn rebalanced(&self, now: Timestamp) -> Option<Rebalanced> {
        let at = Timestamp::from_millis(self.rebalanced.load(Ordering::Relaxed));
        let last_active = Timestamp::from_millis(self.spoke.load(Ordering::Relaxed));

        // A time far ahead comes from a wrong clock, and would keep the session in place until then.
        let is_recent = now.since(at) < REBALANCE_MEMORY && at.since(now) < REBALANCE_INTERVAL;
        (at.as_millis() > 0 && is_recent).then_some(Rebalanced { at, last_active })
    }

    /// Whether balancing treats the session as used. One that it has moved as such stays in that class during pauses, or else it
    /// would move back and forth between replicas and spares.
    pub fn counts_as_used(&self, now: Timestamp) -> bool {
        self.is_used(now) || self.rebalanced(now).is_some()
    }

    /// Whether the hourly limit for clients that are in use permits a move.
    pub fn may_rebalance(&self, now: Timestamp) -> bool {
        !self.is_used(now) || self.rebalanced(now).is_none_or(|last| now.since(last.at) >= REBALANCE_INTERVAL)
    }

    /// Sets what the client wants to be notified of.
    pub fn set_interests(&self, interests: Interests) {
        *self.interests.write() = Arc::new(interests);
    }

    /// The capabilities in the client's latest presence. They cannot change while the guard exists.
    pub fn latest_capabilities(&self) -> MutexGuard<'_, String> {
        self.latest_capabilities.lock()
    }

    /// The latest pubsub notifications that the client has got.
    pub fn event_order(&self) -> MutexGuard<'_, EventOrder> {
        self.event_order.lock()
    }

    /// What the client wants to be notified of.
    pub fn interests(&self) -> Arc<Interests> {
        Arc::clone(&self.interests.read())
    }

    /// Changes the contacts who may see the presence. `change` returns the new contacts. The contacts are changed in place, and
    /// the serialized presence is kept. Nobody can read the presence in the meantime.
    pub fn change_contacts<T>(&self, change: impl FnOnce() -> (T, Arc<Contacts>)) -> T {
        let mut shown = self.visible.write();
        if let Some(visible) = shown.as_mut() {
            // Otherwise the contacts would have two owners, and each change would copy them.
            visible.contacts = Arc::default();
        }
        let (result, contacts) = change();
        if let Some(visible) = shown.as_mut() {
            visible.contacts = contacts;
        }
        result
    }

    /// The published presence. It cannot change while the guard exists.
    pub fn get(&self) -> RecursiveRwLockReadGuard<'_, Option<PresenceView>> {
        self.visible.read()
    }
}

/// The avatar of an account, as a session knows it.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Avatar {
    /// How often the vCard was stored. 0 if there is none.
    pub revision: u64,
    /// The hash of the photo, in hexadecimal digits.
    pub hash: Option<String>,
}

/// The avatar information in a client's presence.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum AnnouncedAvatar<'a> {
    /// None, or the client does not know the avatar yet.
    Unknown,
    /// The client shows no avatar.
    None,
    /// The hash of an avatar.
    Hash(&'a str),
}

fn update(presence: &Element) -> Option<&Element> {
    presence.get_child("x", ns::VCARD_UPDATE)
}

/// The available presence as other users get it: with the hash of the avatar, unless the client says that it shows none. Without
/// an avatar, the presence is returned unchanged and not copied.
pub fn advertise(presence: &Stanza, avatar: &Avatar) -> Stanza {
    let Some(hash) = &avatar.hash else { return presence.clone() };
    let photo = update(presence.element()).and_then(|x| x.get_child("photo", ns::VCARD_UPDATE));
    let text = photo.map(Element::text).unwrap_or_default();
    let announced = match photo {
        None => AnnouncedAvatar::Unknown,
        Some(_) if text.trim().is_empty() => AnnouncedAvatar::None,
        Some(_) => AnnouncedAvatar::Hash(text.trim()),
    };
    match announced {
        AnnouncedAvatar::None => presence.clone(),
        AnnouncedAvatar::Hash(announced) if announced.eq_ignore_ascii_case(hash) => presence.clone(),
        AnnouncedAvatar::Unknown | AnnouncedAvatar::Hash(_) => with_photo(presence, hash),
    }
}

/// The presence that announces a change of the avatar, or `None` if other users would see no difference. `shown` is the presence
/// that they have.
pub fn changed(own: &Stanza, shown: &Stanza, avatar: &Avatar) -> Option<Stanza> {
    let hash = |presence: &Stanza| {
        let photo = update(presence.element()).and_then(|x| x.get_child("photo", ns::VCARD_UPDATE));
        photo.map(|photo| photo.text().trim().to_owned())
    };
    let now = match &avatar.hash {
        Some(_) => advertise(own, avatar),
        // The photo was removed. Users who have seen one must be notified.
        None if hash(shown).is_some_and(|shown| !shown.is_empty()) => with_photo(own, ""),
        None => return None,
    };
    (hash(&now) != hash(shown)).then_some(now)
}

/// A copy of the presence with this photo in its update element.
fn with_photo(presence: &Stanza, hash: &str) -> Stanza {
    let mut element = presence.element().clone();
    while element.remove_child("x", ns::VCARD_UPDATE).is_some() {}
    let mut photo = Element::bare("photo", ns::VCARD_UPDATE);
    if !hash.is_empty() {
        photo.append_text_node(hash);
    }
    element.append_child(Element::builder("x", ns::VCARD_UPDATE).append(photo).build());
    Stanza::from_parts(presence.kind(), presence.from().cloned(), presence.to().cloned(), element)
}

/// The names of the documents whose heads a session reads when it begins.
pub fn login_documents() -> Vec<String> {
    vec![ns::VCARD.to_owned()]
}

/// The avatar, from the head of a vCard.
pub fn from_document(vcard: Option<DocumentHead>) -> Avatar {
    vcard.map_or_else(Avatar::default, |head| {
        let hash = String::from_utf8(head.note.to_vec()).ok().filter(|hash| !hash.is_empty());
        Avatar { revision: head.revision, hash }
    })
}

#[cfg(test)]
mod shown_tests {
    use super::*;

    /// XEP-0133 §4.16: a client is idle if it has sent nothing for a long time, or has declared itself inactive (XEP-0352).
    #[test]
    fn a_client_is_used_while_it_speaks_and_somebody_looks() {
        let shown = PublishedPresence::default();
        let at = |seconds: u64| Timestamp::from_millis(1_700_000_000_000 + seconds * 1000);
        assert!(!shown.is_used(at(0)), "it has said nothing yet");
        shown.set_last_active(at(0));
        assert!(shown.is_used(at(599)));
        assert!(!shown.is_used(at(600)));
        shown.set_last_active(at(600));
        shown.set_unwatched(true);
        assert!(!shown.is_used(at(601)));
        shown.set_unwatched(false);
        assert!(shown.is_used(at(601)));
    }

    #[test]
    fn a_wrong_clock_does_not_keep_a_used_session_in_place() {
        let now = Timestamp::from_millis(1_700_000_000_000);
        let shown = PublishedPresence::default();
        shown.set_last_active(now);

        shown.set_rebalanced(now.after(Duration::from_secs(300)));
        assert!(!shown.may_rebalance(now), "the limit holds between nodes whose clocks differ a little");

        shown.set_rebalanced(now.after(365 * REBALANCE_MEMORY));
        assert!(shown.may_rebalance(now));
        assert_eq!(shown.rebalanced(now), None);
    }

    #[test]
    fn only_those_who_receive_the_presence_are_answered() {
        let bare = |text: &str| BareJid::new(text).unwrap();
        let contacts = [("from", Subscription::From), ("both", Subscription::Both), ("to", Subscription::To)];
        let contacts = contacts.map(|(user, subscription)| (bare(&format!("{user}@b")), subscription));
        let presence = "<presence xmlns='jabber:client' from='a@b/c'><show>away</show></presence>";
        let presence = Stanza::parse(presence.parse().unwrap()).unwrap();
        let jid = FullJid::new("a@b/c").unwrap();
        let visible = PresenceView::new(jid.clone(), jid.to_bare(), presence, Arc::new(contacts.into()));
        for (asker, may_see) in [
            ("from@b/x", true),
            ("both@b", true),
            ("to@b/x", false),
            ("else@b/x", false),
            ("a@b/d", true),
            ("a@b/c", false),
        ] {
            let asker = Jid::new(asker).unwrap();
            let answer = visible.answer(&asker);
            assert_eq!(answer.is_some(), may_see, "{asker}");
            assert_eq!(visible.answer_elsewhere(&asker).is_some(), may_see, "{asker}");
            if let Some(answer) = answer {
                assert_eq!(answer.to(), Some(&asker));
                let text = String::from_utf8(answer.to_bytes().to_vec()).unwrap();
                assert!(text.contains("<show>away</show>"), "{text}");
            }
        }
    }
}

#[cfg(test)]
mod avatar_tests {
    use super::*;

    fn presence(xml: &str) -> Stanza {
        let xml = format!("<presence xmlns='jabber:client' from='a@b/c'><show>away</show>{xml}</presence>");
        Stanza::parse(xml.parse().unwrap()).unwrap()
    }

    fn x(photo: &str) -> String {
        format!("<x xmlns='vcard-temp:x:update'>{photo}</x>")
    }

    fn avatar(hash: Option<&str>) -> Avatar {
        Avatar { revision: 1, hash: hash.map(str::to_owned) }
    }

    /// Each sentence of XEP-0398, "Presence Broadcast".
    #[test]
    fn the_hash_is_put_in_unless_the_client_shows_none() {
        let advertised = presence(&x("<photo>ab12</photo>")).to_bytes();
        for announced in [String::new(), x(""), x("<photo>cd34</photo>"), x("<photo>ab12</photo>")] {
            let shown = advertise(&presence(&announced), &avatar(Some("ab12")));
            assert_eq!(shown.to_bytes(), advertised, "{announced}");
        }
        let none = presence(&x("<photo/>"));
        assert_eq!(advertise(&none, &avatar(Some("ab12"))).to_bytes(), none.to_bytes());
        let upper = presence(&x("<photo>AB12</photo>"));
        assert_eq!(advertise(&upper, &avatar(Some("ab12"))).to_bytes(), upper.to_bytes());
    }

    #[test]
    fn without_an_avatar_nothing_is_copied() {
        let own = presence(&x("<photo>cd34</photo>"));
        let shown = advertise(&own, &avatar(None));
        assert!(std::ptr::eq(shown.element(), own.element()));
    }

    #[test]
    fn a_change_is_told_once_and_a_photo_that_goes_too() {
        let own = presence("");
        let first = changed(&own, &own, &avatar(Some("ab12"))).unwrap();
        assert_eq!(first.to_bytes(), presence(&x("<photo>ab12</photo>")).to_bytes());
        assert!(changed(&own, &first, &avatar(Some("ab12"))).is_none());
        let gone = changed(&own, &first, &avatar(None)).unwrap();
        assert_eq!(gone.to_bytes(), presence(&x("<photo/>")).to_bytes());
        assert!(changed(&own, &gone, &avatar(None)).is_none());
        let again = changed(&own, &gone, &avatar(Some("cd34"))).unwrap();
        assert_eq!(again.to_bytes(), presence(&x("<photo>cd34</photo>")).to_bytes());
        let silent = presence(&x("<photo/>"));
        assert!(changed(&silent, &silent, &avatar(Some("ab12"))).is_none(), "the client shows none");
    }
}
