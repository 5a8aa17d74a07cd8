//! PURE: the state and the decisions of a session. It processes events and returns effects, but performs none.

pub mod archive;
pub mod carbons;
pub mod carried;
pub mod directed;
mod groups;
pub mod invisible;
pub mod occupants;
pub mod online;
pub mod privacy;
pub mod reception;
pub mod remote;
mod rooms;
pub mod roster_pushes;
pub(crate) mod sent_messages;
pub mod sleep;

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use bytes::Bytes;

use althing_base::rules::contacts::{Contacts, Groups};
use althing_base::rules::known_presences::{KnownPresences, Lost};
use althing_base::rules::privacy_rules::Decision;
use althing_base::rules::published_presence::{Avatar, PresenceView};
use althing_base::rules::{known_presences, published_presence};
use althing_cluster::routes::BindIndex;
use althing_proto::jid::{BareJid, FullJid, Jid};
use althing_proto::privacy::Kinds;
use althing_proto::roster::{RosterItem, Subscription};
use althing_proto::stanza::{Kind, PresenceType, Stanza};
use althing_proto::stream::error::StreamCondition;
use althing_storage::ArchivePreferences;

use super::state::roster_pushes::{Next, Pushes};
use super::stream::acknowledgements::AckGuard;
use crate::core::effect::{Audience, Effect, RosterChanged, SessionChange, UserEvent};
use crate::core::rights::Rights;
use carbons::Carbons;
use directed::Directed;
pub use directed::{MAX_DIRECTED, MAX_DIRECTED_BYTES};
use privacy::Privacy;
pub use privacy::{LoadedPrivacy, SessionsOf, block_item, probe};
use reception::PendingMessageMode;
pub use reception::SenderFilter;

/// Maximum number of roster changes that a session remembers. The changes come from several threads in any order, but at nearly
/// the same time. At the limit, the oldest is removed.
const MAX_RECENT: usize = 64;

/// The state of one session.
#[derive(Debug)]
pub struct SessionState {
    jid: FullJid,
    account: BareJid,
    index: BindIndex,
    rights: Rights,
    /// The last available presence that was broadcast, as other users got it.
    presence: Option<Stanza>,
    /// The roster version that the client has.
    pushes: Pushes,
    /// The last presence that the client has broadcast, available or unavailable.
    client_presence: Option<Stanza>,
    /// The account's avatar, which is part of the published presence.
    avatar: Avatar,
    /// Contacts with a subscription in either direction.
    contacts: Arc<Contacts>,
    /// Whether the account is or was in a shared roster group.
    has_groups: bool,
    /// Finds the viewers of a member of a visible group.
    pub(super) online: Option<online::OnlineAccounts>,
    /// The groups in the client's roster, if they are older than those of `contacts`.
    outdated_groups: Option<Groups>,
    /// Subscription requests that the user has not answered, as XML.
    pending: BTreeMap<BareJid, Bytes>,
    /// The version of the roster that the session has loaded.
    loaded_version: u64,
    /// The last changes after this version, in the order of arrival: version and contact.
    recent: VecDeque<(u64, BareJid)>,
    /// The receivers of available directed presence.
    directed: Directed,
    /// Unavailable presence that is not sent yet.
    untold: Vec<Effect>,
    /// The addresses whose available presence was delivered to this session.
    seen: KnownPresences,
    /// Whether contacts may still see an earlier session with this address as available.
    took_over: bool,
    /// The privacy lists of the user.
    privacy: Privacy,
    /// The guard of the client's stanza whose effects are being performed, on a stream with XEP-0198.
    ack_guard: Option<AckGuard>,
    /// Set while the session is invisible (XEP-0186). The value says whether it asks for the presence of others.
    invisible: Option<bool>,
    /// Whether the client wants carbon copies (XEP-0280), and which messages were copied.
    carbons: Carbons,
    /// The archive settings of the account.
    archive: Option<ArchivePreferences>,
    /// How the client receives pending messages.
    reception: PendingMessageMode,
    /// The chat rooms that the session is in.
    rooms: rooms::Rooms,
    /// Receivers, contacts and rooms on other servers.
    remote: remote::Remote,
    /// Whether an earlier account with this name was deleted.
    pub(super) has_reused_name: bool,
    /// Tells the client's repetitions from its resends.
    pub(crate) sent_messages: sent_messages::SharedSentMessages,
}

impl SessionState {
    /// A new session that has loaded `version` of its roster.
    pub fn new(jid: FullJid, index: BindIndex, version: u64, roster: Vec<RosterItem>) -> Self {
        let account = jid.to_bare();
        let mut contacts = Contacts::default();
        let mut pending = BTreeMap::new();
        for item in roster {
            if let Some(request) = item.pending_in {
                pending.insert(item.jid.clone(), Bytes::from(request));
            }
            contacts.set(item.jid, item.subscription);
        }

        SessionState {
            jid,
            account,
            index,
            rights: Rights::default(),
            presence: None,
            pushes: Pushes::new(version),
            client_presence: None,
            avatar: Avatar::default(),
            contacts: Arc::new(contacts),
            has_groups: false,
            online: None,
            outdated_groups: None,
            pending,
            loaded_version: version,
            recent: VecDeque::new(),
            directed: Directed::default(),
            untold: Vec::new(),
            seen: KnownPresences::default(),
            took_over: false,
            privacy: Privacy::default(),
            ack_guard: None,
            invisible: None,
            carbons: Carbons::default(),
            archive: None,
            reception: PendingMessageMode::default(),
            rooms: rooms::Rooms::default(),
            remote: remote::Remote::default(),
            has_reused_name: false,
            sent_messages: Arc::default(),
        }
    }

    /// Sets the avatar of the account.
    #[must_use]
    pub(crate) fn with_avatar(self, avatar: Avatar) -> Self {
        SessionState { avatar, ..self }
    }

    /// An available presence of the client in the form for other users, with the avatar (XEP-0153).
    pub fn advertised(&self, presence: &Stanza) -> Stanza {
        published_presence::advertise(presence, &self.avatar)
    }

    /// The rights that the session has from its login.
    pub fn rights(&self) -> Rights {
        self.rights
    }

    pub(super) fn set_rights(&mut self, rights: Rights) {
        self.rights = rights;
    }

    /// The session's full JID.
    pub fn jid(&self) -> &FullJid {
        &self.jid
    }

    /// The account.
    pub fn account(&self) -> &BareJid {
        &self.account
    }

    /// The bind that started the session.
    pub fn index(&self) -> BindIndex {
        self.index
    }

    /// The last available presence, while the session is available.
    pub fn presence(&self) -> Option<&Stanza> {
        self.presence.as_ref()
    }

    /// The number of contacts with a subscription.
    pub fn contact_count(&self) -> usize {
        self.contacts.iter().count()
    }

    /// The guard of the client's stanza whose effects are being performed, on a stream with XEP-0198. If something has to be
    /// committed for the stanza, the guard is cloned. The server does not acknowledge the stanza until the clone is dropped.
    pub(crate) fn ack_guard(&self) -> Option<&AckGuard> {
        self.ack_guard.as_ref()
    }

    /// Sets the guard of the current stanza, and returns the previous one.
    pub(crate) fn replace_ack_guard(&mut self, ack_guard: Option<AckGuard>) -> Option<AckGuard> {
        std::mem::replace(&mut self.ack_guard, ack_guard)
    }

    /// The user's subscription with a contact.
    pub fn subscription(&self, contact: &BareJid) -> Subscription {
        self.contacts.subscription(contact)
    }

    /// The accounts whose presence the session asks for when it becomes available: contacts whose presence the user receives, and
    /// the account itself (RFC 6121 §4.3.1, §4.2.2).
    pub fn probe_targets(&self) -> impl Iterator<Item = &BareJid> {
        let contacts = self
            .contacts
            .iter()
            .filter(|(contact, subscription)| subscription.is_to() && self.wants_to_see(contact));
        contacts.map(|(contact, _)| contact).chain([&self.account])
    }

    /// Subscription requests that the user has not answered, as XML, except those from blocked users.
    pub fn pending_requests(&self) -> impl Iterator<Item = &Bytes> {
        let wanted =
            self.pending.iter().filter(|(from, _)| self.decide(from, Kinds::OTHER) == Decision::Allow);
        wanted.map(|(_, request)| request)
    }

    /// The contacts and their subscriptions.
    pub fn contacts(&self) -> Arc<Contacts> {
        Arc::clone(&self.contacts)
    }

    /// Whether the session can remember all these receivers of directed presence.
    pub fn may_direct_to<'a>(&self, targets: impl IntoIterator<Item = &'a Jid>) -> bool {
        self.directed.has_capacity_for(targets)
    }

    /// The latest version of the roster that the session knows.
    pub fn roster_version(&self) -> u64 {
        self.pushes.known()
    }

    /// The client was sent `version` of its roster and gets pushes from now on. If it lacks later changes, returns the version
    /// after which they have to be read.
    pub(crate) fn roster_sent(&mut self, version: u64) -> Option<u64> {
        self.pushes.record_sent(version)
    }

    /// Applies a change to the state. The session actor does the rest.
    pub fn apply(&mut self, change: SessionChange) {
        match change {
            SessionChange::Presence(presence) => {
                self.took_over = false;
                self.presence = Some(presence);
            }
            SessionChange::Left(word) => {
                self.leave(&word);
                self.forget_remote_presence();
            }
            SessionChange::ClientPresence(presence) => self.client_presence = Some(presence),
            SessionChange::Directed(target) => {
                self.remote.note_directed(&target);
                self.directed.insert(target);
            }
            SessionChange::Undirected(target) => self.undirect(&target),
            SessionChange::TookOver => self.took_over = true,
            SessionChange::AskedForBlocks => self.ask_for_blocks(),
            SessionChange::Carbons(enabled) => self.set_carbons(enabled),
            SessionChange::Copied(hash) => self.note_copied(hash),
            SessionChange::Fetches => self.set_fetches(),
            SessionChange::GivesReceipts => self.set_gives_receipts(),

            // Handled by the session actor, which has access to the node.
            SessionChange::Arrive
            | SessionChange::Broadcast
            | SessionChange::Probe
            | SessionChange::Shutdown
            | SessionChange::Invisible(_)
            | SessionChange::Privacy(_)
            | SessionChange::ReloadPrivacy
            | SessionChange::PrivacyLoaded(_)
            | SessionChange::ActiveList(_)
            | SessionChange::ReloadBlocks
            | SessionChange::BlocksLoaded(_)
            | SessionChange::Interested { .. }
            | SessionChange::GroupsSent(_)
            | SessionChange::MissingPush { .. }
            | SessionChange::Drain
            | SessionChange::Receipt(_)
            | SessionChange::Close(_) => {}
        }
    }

    /// The addresses whose available presence was delivered to this session, as hashes of full JIDs.
    pub(crate) fn seen_mut(&mut self) -> &mut KnownPresences {
        &mut self.seen
    }

    /// The unavailable presence that the client must get for sessions that were lost with a failed node. `is_back` tells whether
    /// an address is available again on another node. Then the client gets no unavailable presence, because the new presence may
    /// already have arrived.
    pub(crate) fn on_lost(&self, lost: &Lost, is_back: impl Fn(&FullJid) -> bool) -> Vec<Effect> {
        let gone = lost.seen_by(&self.seen).into_iter().filter(|jid| !is_back(jid));
        gone.map(|jid| Effect::Deliver(known_presences::unavailable(jid, self.account.clone()))).collect()
    }

    /// Processes an event of the account.
    pub(crate) fn on_event(&mut self, event: UserEvent) -> Vec<Effect> {
        match event {
            UserEvent::Roster(change) => self.on_roster_changed(change),
            UserEvent::Probe { from } => self.answer_probe(&from).into_iter().collect(),
            UserEvent::Avatar(avatar) => self.on_avatar(avatar),
            UserEvent::Removed => {
                let close = SessionChange::Close(StreamCondition::NotAuthorized.into());
                vec![Effect::Session(close)]
            }
            UserEvent::Stanza { stanza, audience } => {
                let wanted = match audience {
                    Audience::Available => self.presence.is_some(),
                    Audience::Interested => self.pushes.is_interested(),
                };
                let denied = stanza
                    .from()
                    .is_some_and(|from| self.decide(from, Kinds::inbound(stanza.kind())) != Decision::Allow);
                if wanted && !denied { vec![Effect::Deliver(stanza)] } else { Vec::new() }
            }
            UserEvent::Privacy(change) => vec![Effect::Session(SessionChange::Privacy(change))],
            // Handled by the session actor.
            UserEvent::Drain | UserEvent::Archive | UserEvent::Groups => Vec::new(),
        }
    }

    /// The answer to a probe, if the session is available and the user may see its presence: a contact with a subscription, or
    /// another resource of the account (RFC 6121 §4.3.2).
    pub fn answer_probe(&self, from: &Jid) -> Option<Effect> {
        self.visible()?.answer(from).map(Effect::Route)
    }

    /// The presence to publish, while the session is available and not invisible.
    pub fn visible(&self) -> Option<PresenceView> {
        let presence = self.announced_presence()?.clone();
        let visible =
            PresenceView::new(self.jid.clone(), self.account.clone(), presence, Arc::clone(&self.contacts));
        Some(visible.within(self.privacy.rules()))
    }

    /// Publishes a new avatar to all who can see the presence of the session.
    fn on_avatar(&mut self, avatar: Avatar) -> Vec<Effect> {
        // Changes of the vCard can arrive from several nodes in any order.
        if avatar.revision <= self.avatar.revision {
            return Vec::new();
        }
        self.avatar = avatar;
        let told = self.client_presence.as_ref().zip(self.presence.as_ref());
        match told.and_then(|(sent, shown)| published_presence::changed(sent, shown, &self.avatar)) {
            Some(presence) => {
                [SessionChange::Presence(presence), SessionChange::Broadcast].map(Effect::Session).into()
            }
            None => Vec::new(),
        }
    }

    /// Processes a roster change: sends the push, and presence to a contact who may see it now, or unavailable presence to one
    /// who no longer may (RFC 6121 §3.1.5, §3.2.1).
    fn on_roster_changed(&mut self, change: RosterChanged) -> Vec<Effect> {
        let mut effects = Vec::new();
        if let Some(push) = &change.push {
            effects.extend(match self.pushes.changed(change.version) {
                Next::Nothing => None,
                // The push lacks the additions of visible groups, so the item is read from the store.
                Next::Push if self.contacts.given_by_visibility(&change.contact) != Subscription::None => {
                    Some(Effect::Session(SessionChange::MissingPush {
                        since: self.pushes.withhold(change.version),
                    }))
                }
                Next::Push => Some(Effect::Deliver(push.with_to(self.jid.clone()))),
                Next::Ask(since) => Some(Effect::Session(SessionChange::MissingPush { since })),
            });
        }
        if change.push.is_some() && self.privacy.by_group() {
            // XEP-0016 §2.2 rule 9: the roster groups of the contact may have changed.
            effects.push(Effect::Session(SessionChange::ReloadPrivacy));
        }

        let overtaken =
            |(version, contact): &(u64, BareJid)| *contact == change.contact && *version > change.version;
        if self.recent.iter().any(overtaken) {
            return effects;
        }

        // A new subscription request is not visible in the roster and does not change its version.
        match &change.pending {
            Some(request) => self.pending.insert(change.contact.clone(), request.clone()),
            None => self.pending.remove(&change.contact),
        };
        if change.version <= self.loaded_version {
            // The roster that the session has loaded already contains the change.
            return effects;
        }

        let before = self.subscription(&change.contact);
        if before != change.subscription {
            Arc::make_mut(&mut self.contacts).set(change.contact.clone(), change.subscription);
        }
        if before != change.subscription || change.push.is_some() {
            self.recent.push_back((change.version, change.contact.clone()));
            if self.recent.len() > MAX_RECENT {
                self.recent.pop_front();
            }
        }

        if let Some(presence) = self.announced_presence()
            && self.may_be_seen_by(&change.contact)
        {
            match (before.is_from(), self.subscription(&change.contact).is_from()) {
                (false, true) => effects.push(Effect::Route(presence.with_to(change.contact))),
                (true, false) => {
                    effects.push(Effect::Route(self.unavailable().with_to(change.contact)));
                }
                _ => {}
            }
        }
        effects
    }

    /// Sends the current presence to all who may see it now.
    pub(crate) fn presence_broadcast(&self) -> Option<Effect> {
        let presence = self.presence.clone()?;
        Some(match self.invisible {
            None => self.broadcast(presence),
            // XEP-0186 §3.1.1 rule 1: only the client itself gets a copy.
            Some(_) => Effect::Deliver(presence.with_to(self.account.clone())),
        })
    }

    /// Asks for the presence of all accounts that the session may see now. Only this session gets the answers.
    pub fn probes(&self) -> Option<Effect> {
        // XEP-0186 §3.1.1 rule 3.
        let asks = self.presence.is_some() && self.invisible != Some(false);
        asks.then(|| Effect::Probe {
            from: self.jid.clone(),
            asker: self.index,
            targets: self.probe_targets().cloned().collect(),
            here: Vec::new(),
        })
    }

    /// The session becomes unavailable. Prepares the presence `word` for all who have seen it as available: contacts, the
    /// account's other resources, and the receivers of directed presence (RFC 6121 §4.5.2, §4.6.3).
    fn leave(&mut self, word: &Stanza) {
        let told = self.announced_presence().is_some();
        let directed = self.directed.take();
        if told || self.took_over {
            let broadcast = self.broadcast(word.clone());
            self.untold.push(broadcast);
        }
        for target in directed {
            let account = target.to_bare();
            // Also if the session was not available: the receivers of directed presence have seen it, and no broadcast reaches
            // them.
            if !told || !(self.subscription(&account).is_from() || account == self.account) {
                self.untold.push(Effect::Route(word.with_to(target)));
            }
        }
        // The session gets no more presence updates. When it becomes available again, it asks for the current presence.
        self.seen.clear();
        self.took_over = false;
        self.presence = None;
    }

    /// Removes and returns the unavailable presence that is not sent yet.
    pub(crate) fn take_untold(&mut self) -> Vec<Effect> {
        std::mem::take(&mut self.untold)
    }

    /// Ends the availability of a session that ends. Returns the unavailable presence that is not sent yet.
    pub fn shutdown(&mut self) -> Vec<Effect> {
        self.leave(&self.unavailable());
        self.take_untold()
    }

    /// The final presence of the session: the client's own unavailable presence, or one that the server creates.
    pub(crate) fn final_presence(&self) -> Stanza {
        let gone = |sent: &&Stanza| sent.kind() == Kind::Presence(PresenceType::Unavailable);
        self.client_presence.as_ref().filter(gone).cloned().unwrap_or_else(|| self.unavailable())
    }

    /// An unavailable presence that the server creates for the session.
    pub fn unavailable(&self) -> Stanza {
        Stanza::presence(PresenceType::Unavailable, self.jid.clone(), None)
    }
}

#[cfg(test)]
mod tests;
