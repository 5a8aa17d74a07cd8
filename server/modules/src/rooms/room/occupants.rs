//! PURE: the occupants of a room, and the presence that the room sends for them.
//!
//! An occupant is a nickname. Several clients of one user can share it (§7.2.8); the others see the presence that was sent last.

use std::sync::OnceLock;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use althing_base::rules::own_xml;
use althing_base::rules::room_events::{Attendance, Event, Notice, Occupancy, OccupantIdentity};
use althing_base::rules::shared_stanza::SharedStanza;
use althing_cluster::routes::BindIndex;
use althing_proto::jid::{BareJid, FullJid, Jid};
use althing_proto::muc::{self, Affiliation, Role, Status};
use althing_proto::ns;
use althing_proto::stanza::{Kind, PresenceType, Stanza};
use althing_proto::time::Timestamp;
use althing_proto::xml::build::{BuilderExt, ElementExt};
use althing_proto::xml::{Element, name};

use super::lifecycle::Phase;
use super::mute::Mute;
use super::rights::Membership;
use super::{MAX_ANSWER_BYTES, Room, STEP_STORED_BYTES, text_element};

/// An occupant. The store has it in this form, so the fields never change.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Occupant {
    pub(super) address: FullJid,
    pub(super) user: BareJid,
    pub(crate) role: Role,
    /// Whether the others get its presence.
    pub(super) is_shown: bool,
    /// Its clients. The last one has sent presence last.
    pub(super) devices: Vec<Device>,
    /// When it last sent a message with a body or a subject.
    #[serde(skip)]
    pub(super) last_spoke: Option<Timestamp>,
    /// Its presence for new occupants, without and with the real address.
    #[serde(skip)]
    rendered: [OnceLock<SharedStanza>; 2],
}

/// A client of an occupant.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) struct Device {
    pub(super) jid: Jid,
    /// Its session, if it is a client of this server. A resumption changes it only in memory.
    pub(super) session: Option<BindIndex>,
    /// Its presence as a standalone XML document, without the elements that only the room may add.
    pub(super) presence: Bytes,
}

impl Occupant {
    pub(super) fn new(address: FullJid, user: BareJid, role: Role) -> Self {
        Occupant {
            address,
            user,
            role,
            is_shown: false,
            devices: Vec::new(),
            last_spoke: None,
            rendered: Default::default(),
        }
    }

    pub(crate) fn nick(&self) -> &str {
        self.address.resource().as_str()
    }

    /// The real addresses of its clients.
    pub(crate) fn clients(&self) -> impl DoubleEndedIterator<Item = &Jid> {
        self.devices.iter().map(|device| &device.jid)
    }

    pub(super) fn identity(&self) -> OccupantIdentity {
        OccupantIdentity { address: self.address.clone(), is_moderator: self.role == Role::Moderator }
    }

    /// Removes a client. Returns the same occupant with only this client.
    pub(super) fn split_off(&mut self, jid: &Jid) -> Occupant {
        let devices = self.devices.extract_if(.., |device| device.jid == *jid).collect();
        Occupant {
            devices,
            last_spoke: self.last_spoke,
            ..Occupant::new(self.address.clone(), self.user.clone(), self.role)
        }
    }
}

/// The change that a presence reports. Subscribers choose among these by their nodes.
#[derive(Default, Clone, Copy)]
pub(super) enum PresenceChange {
    /// The status or the nickname, or a departure.
    #[default]
    Status,
    /// The others see the occupant from now on.
    Arrival,
    /// The role, the affiliation or the hats, or a removal.
    Rights,
}

/// The reason for a presence of an occupant.
#[derive(Default, Clone)]
pub(super) struct Cause<'a> {
    pub(super) change: PresenceChange,
    pub(super) codes: Vec<Status>,
    /// The nickname of the moderator who has caused it.
    pub(super) actor: Option<&'a str>,
    pub(super) reason: Option<&'a str>,
    /// §7.6.
    pub(super) new_nick: Option<&'a str>,
    /// The client's own unavailable presence, with its last words.
    pub(super) exit: Option<&'a Element>,
    /// The id of the client's presence, which its own copy repeats.
    pub(super) id: Option<&'a str>,
}

impl Cause<'_> {
    pub(super) fn with(&self, code: Status) -> Self {
        Cause { codes: [self.codes.as_slice(), &[code]].concat(), ..self.clone() }
    }
}

/// An occupant or client to examine.
pub(super) enum Review {
    /// The settings may not permit the occupant with this nickname any more, or show it differently.
    Occupant(String),
    /// The session of this client has ended.
    Ended(Jid),
    /// Another session may have the address of this client.
    Replaced(Jid),
    /// This client has become a moderator, and gets the real addresses of the others.
    Promoted(Jid),
    /// The room is members-only, and no admin may have approved the registration of this user.
    Registration(BareJid),
    /// The account of this member was deleted.
    Deleted(BareJid),
    /// This mute has expired, unless another one has replaced it.
    Expired(Mute),
    /// All users of this other server have to leave.
    Domain(String),
    /// The announcement of this affiliation did not fit into the step of its request.
    Affiliation(BareJid),
    /// This change of a role did not fit into the step of its request.
    Role { nick: String, role: Role, codes: Vec<Status>, actor: Option<String>, reason: Option<String> },
}

impl Room {
    pub(crate) fn occupant_count(&self) -> usize {
        self.occupants.len()
    }

    pub(super) fn occupant_of(&self, client: &Jid) -> Option<&Occupant> {
        self.occupants.get(self.nicks.get(client)?)
    }

    pub(super) fn device(&self, client: &Jid) -> Option<&Device> {
        self.occupant_of(client)?.devices.iter().find(|device| device.jid == *client)
    }

    /// The session with which `client` is in the room.
    pub(crate) fn session_of(&self, client: &Jid) -> Option<BindIndex> {
        self.device(client)?.session
    }

    /// All clients, each with its state after the last events.
    pub(crate) fn occupancies(&self) -> impl Iterator<Item = (&Jid, Occupancy)> {
        self.occupants.values().flat_map(|occupant| {
            occupant.clients().map(|jid| (jid, Occupancy::new(occupant.identity(), self.head.last_events)))
        })
    }

    /// Takes an occupant out of the room, to change it or for good.
    pub(super) fn take_occupant(&mut self, nick: &str) -> Option<Occupant> {
        self.remember_occupant(nick);
        let occupant = self.occupants.remove(nick)?;
        occupant.clients().for_each(|client| drop(self.nicks.remove(client)));
        self.take_remote_clients(&occupant);
        self.shown.remove(nick);
        self.draft.changed_occupants.insert(nick.to_owned());
        Some(Occupant { rendered: Default::default(), ..occupant })
    }

    pub(super) fn put_occupant(&mut self, occupant: Occupant) {
        let nick = occupant.nick().to_owned();
        self.remember_occupant(&nick);
        self.nicks.extend(occupant.clients().map(|client| (client.clone(), nick.clone())));
        self.add_remote_clients(&occupant);
        self.list_for(&occupant.user);
        self.shown.extend(occupant.is_shown.then(|| nick.clone()));
        self.draft.changed_occupants.insert(nick.clone());
        self.draft.stored_bytes += occupant.devices.iter().map(|device| device.presence.len()).sum::<usize>();
        self.occupants.insert(nick.clone(), occupant);
        self.record_follower(&nick);
    }

    /// The presence of an occupant. It is unavailable if the occupant has no role or changes its nickname.
    pub(super) fn presence(&self, occupant: &Occupant, cause: &Cause<'_>, shows_address: bool) -> Stanza {
        let is_available = occupant.role != Role::None && cause.new_nick.is_none();
        let device = occupant.devices.last();
        let content = match is_available {
            true => device
                .filter(|device| !device.presence.is_empty())
                .and_then(|device| Some(own_xml::read_stanza(&device.presence)?.to_element())),
            false => cause.exit.cloned(),
        };
        let mut element = content.unwrap_or_else(|| Element::bare("presence", ns::CLIENT));
        let kind = if is_available { PresenceType::Available } else { PresenceType::Unavailable };
        if !is_available {
            element.set(name!("type"), kind.name());
        }
        if cause.codes.contains(&Status::OwnPresence)
            && let Some(id) = cause.id
        {
            element.set(name!("id"), id);
        }

        let destruction = self.settings.phase.destruction();
        let affiliation =
            if destruction.is_some() { Affiliation::None } else { self.affiliation(&occupant.user) };
        let shown_address = if shows_address { device.map(|device| device.jid.as_str()) } else { None };
        let item = Element::builder("item", ns::MUC_USER)
            .set(name!("affiliation"), affiliation.name())
            .set(name!("role"), occupant.role.name())
            .attr(name!("jid").to_owned(), shown_address)
            .attr(name!("nick").to_owned(), cause.new_nick)
            .append_all(
                cause.actor.map(|nick| Element::builder("actor", ns::MUC_USER).set(name!("nick"), nick)),
            )
            .append_all(cause.reason.map(|reason| text_element("reason", ns::MUC_USER, reason)));

        element.append_child(muc::user_element([item.build()].into_iter().chain(destruction), &cause.codes));
        element.append_child(self.occupant_id(&occupant.user));
        if let Some(hats) = self.members.get(&occupant.user).and_then(|member| member.hats_element()) {
            element.append_child(hats);
        }
        if cause.codes.contains(&Status::OwnPresence)
            && let Some(mute) = self.mute_element(occupant)
        {
            element.append_child(mute);
        }
        Stanza::from_parts(Kind::Presence(kind), Some(occupant.address.clone().into()), None, element)
    }

    /// The presence of an occupant for its own clients.
    pub(super) fn own_presence(&self, occupant: &Occupant, cause: &Cause<'_>) -> SharedStanza {
        self.presence(occupant, &cause.with(Status::OwnPresence), true).into()
    }

    /// The presence of all others that `viewer` sees (§7.2.2).
    pub(super) fn presence_of_others(&self, viewer: &Occupant) -> Vec<SharedStanza> {
        let shows_address = self.settings.options.is_non_anonymous || viewer.role == Role::Moderator;
        let others = self
            .shown
            .iter()
            .filter(|nick| *nick != viewer.nick())
            .filter_map(|nick| self.occupants.get(nick));
        let presences = others.map(|other| {
            let render = || self.presence(other, &Cause::default(), shows_address).into();
            other.rendered[usize::from(shows_address)].get_or_init(render).clone()
        });
        let mut bytes = 0;
        let fits = |presence: &SharedStanza| {
            bytes += presence.xml().len();
            bytes <= MAX_ANSWER_BYTES
        };
        presences.take_while(fits).collect()
    }

    /// Sends the presence of an occupant to all others, if they see it.
    pub(super) fn broadcast_presence(&mut self, occupant: &Occupant, cause: &Cause<'_>) {
        if !occupant.is_shown {
            return;
        }
        let is_non_anonymous = self.settings.options.is_non_anonymous;
        self.emit(Event::Broadcast {
            stanza: self.presence(occupant, cause, is_non_anonymous).into(),
            for_moderators: (!is_non_anonymous).then(|| self.presence(occupant, cause, true).into()),
            except: occupant.clients().cloned().collect(),
        });
        self.queue_presence_notice(occupant, cause);
    }

    /// Puts a new or changed occupant into the room, and sends its presence to all but the client that is `entering`.
    pub(super) fn announce(&mut self, mut occupant: Occupant, cause: &Cause<'_>, entering: Option<&Jid>) {
        let is_shown = self.is_to_be_shown(&occupant);
        if occupant.is_shown && !is_shown {
            self.hide(&mut occupant);
        }
        let change = if occupant.is_shown { cause.change } else { PresenceChange::Arrival };
        occupant.is_shown = is_shown;
        // Only the occupant itself is told that its nickname was modified (§7.6).
        self.broadcast_presence(&occupant, &Cause { change, codes: Vec::new(), ..cause.clone() });
        for client in occupant.clients().filter(|client| Some(*client) != entering) {
            let notice = Notice::Updated(occupant.identity(), self.own_presence(&occupant, cause));
            self.emit(Event::Direct { to: client.clone(), notice, is_stored: true });
        }
        self.put_occupant(occupant);
    }

    /// Gives an occupant a role and sends its presence. Without a role, it leaves the room.
    pub(super) fn set_role(&mut self, nick: &str, role: Role, cause: &Cause<'_>) {
        // One request can concern so many clients that the store would refuse their presence in one commit.
        if self.draft.stored_bytes >= 2 * STEP_STORED_BYTES || self.draft.outbox_load.is_overfull() {
            let actor = cause.actor.map(str::to_owned);
            let reason = cause.reason.map(str::to_owned);
            let nick = nick.to_owned();
            let codes = cause.codes.clone();
            return self.reviews.push_back(Review::Role { nick, role, codes, actor, reason });
        }
        let Some(mut occupant) = self.take_occupant(nick) else { return };
        let cause = &Cause { change: PresenceChange::Rights, ..cause.clone() };
        if role == Role::None {
            return self.dismiss(occupant, cause);
        }
        let is_promoted = std::mem::replace(&mut occupant.role, role) != role && role == Role::Moderator;
        self.announce(occupant, cause, None);
        if is_promoted && !self.settings.options.is_non_anonymous {
            let clients = self.occupants.get(nick).into_iter().flat_map(Occupant::clients);
            self.reviews.extend(clients.cloned().map(Review::Promoted));
        }
    }

    /// Sends the unavailable presence of an occupant that was taken out of the room.
    fn dismiss(&mut self, mut occupant: Occupant, cause: &Cause<'_>) {
        self.note_removal(&occupant, cause);
        occupant.role = Role::None;
        self.may_show_more |= occupant.is_shown;
        self.end_subscribed_follower(&occupant.user);
        let presence = self.own_presence(&occupant, cause);
        for client in occupant.clients() {
            self.emit(Event::Direct {
                to: client.clone(),
                notice: Notice::Left(presence.clone()),
                is_stored: true,
            });
        }
        self.broadcast_presence(&occupant, cause);
    }

    /// Removes one client. The occupant leaves with its last one.
    pub(super) fn remove_client(&mut self, client: &Jid, cause: &Cause<'_>) {
        let nick = self.nicks.get(client).cloned();
        let Some(mut occupant) = nick.and_then(|nick| self.take_occupant(&nick)) else { return };
        if occupant.devices.len() == 1 {
            self.cancel_creation_if_empty();
            return self.dismiss(occupant, cause);
        }
        let was_shown_client = occupant.clients().next_back() == Some(client);
        self.dismiss(occupant.split_off(client), cause);
        if was_shown_client {
            self.announce(occupant, &Cause::default(), None)
        } else {
            self.put_occupant(occupant)
        }
    }

    pub(super) fn review_all(&mut self) {
        self.reviews.extend(self.occupants.keys().cloned().map(Review::Occupant));
    }

    /// Removes the occupants that a block list or domain isolation has just excluded.
    pub(super) fn review_outcasts(&mut self) {
        let outcasts =
            self.occupants.values().filter(|it| self.affiliation(&it.user) == Affiliation::Outcast);
        let reviews: Vec<_> = outcasts.map(|occupant| Review::Occupant(occupant.nick().to_owned())).collect();
        self.reviews.extend(reviews);
    }

    /// Compares the clients with the sessions that have their addresses now. `current_session` also gets the last known one.
    pub(crate) fn check_sessions(
        &mut self,
        mut current_session: impl FnMut(&Jid, BindIndex) -> Option<BindIndex>,
    ) {
        let devices = self.occupants.values().flat_map(|occupant| &occupant.devices);
        for device in devices {
            let Some(known) = device.session else { continue };
            match current_session(&device.jid, known) {
                None => self.reviews.push_back(Review::Ended(device.jid.clone())),
                current if current != device.session => {
                    self.reviews.push_back(Review::Replaced(device.jid.clone()))
                }
                Some(_) => {}
            }
        }
        if !self.is_served() {
            self.review_all();
        }
        // The operator may have raised `rooms.broadcast_occupants`, and earlier refills may have been put off.
        (self.may_show_more, self.refills) = (true, 0);
    }

    fn is_served(&self) -> bool {
        self.facts.config.rooms_host(self.jid.domain().as_str()).is_some()
    }

    pub(super) fn review(&mut self, review: Review) {
        match review {
            Review::Occupant(nick) => self.review_occupant(&nick),
            // §11.1.
            Review::Ended(client) => self.remove_client(&client, &Cause::default().with(Status::Failure)),
            Review::Replaced(client) => self.notify(&client, Notice::Check),
            Review::Registration(user) => self.end_unapproved_registration(user),
            Review::Deleted(user) => self.announce_affiliation(&Membership::new(user, Affiliation::None)),
            Review::Expired(mute) => {
                if self.mutes.get(&mute.user) == Some(&mute) {
                    self.end_mute(&mute.user);
                }
            }
            Review::Domain(domain) => self.review_domain(domain),
            Review::Affiliation(user) => {
                let member = self.members.get(&user).cloned();
                self.announce_affiliation(
                    &member.unwrap_or_else(|| Membership::new(user, Affiliation::None)),
                );
            }
            Review::Role { nick, role, codes, actor, reason } => {
                let actor = actor.as_deref();
                let reason = reason.as_deref();
                self.set_role(&nick, role, &Cause { codes, actor, reason, ..Cause::default() });
            }
            Review::Promoted(client) => {
                let presences = self.occupant_of(&client).map(|occupant| self.presence_of_others(occupant));
                self.notify(&client, Notice::Stanzas(presences.unwrap_or_default()));
            }
        }
    }

    fn review_occupant(&mut self, nick: &str) {
        self.record_follower(nick);
        let Some(occupant) = self.occupants.get(nick) else { return };
        let affiliation = self.affiliation(&occupant.user);
        let cause = Cause::default();
        let is_destroyed = matches!(self.settings.phase, Phase::Destroyed(_));
        if is_destroyed || !self.is_served() {
            // §10.9, §11.2: each occupant gets only its own presence.
            let cause = if is_destroyed { cause } else { cause.with(Status::Shutdown) };
            if let Some(occupant) = self.take_occupant(nick) {
                self.dismiss(Occupant { is_shown: false, ..occupant }, &cause);
            }
        } else if affiliation == Affiliation::Outcast {
            self.set_role(nick, Role::None, &cause.with(Status::Banned));
        } else if affiliation == Affiliation::None && self.settings.options.is_members_only {
            self.set_role(nick, Role::None, &cause.with(Status::NowMembersOnly));
        } else if let Some(role) = self.corrected_role(occupant) {
            self.set_role(nick, role, &cause);
        } else if occupant.is_shown != self.is_to_be_shown(occupant) {
            self.set_role(nick, occupant.role, &cause);
        }
    }

    /// Handles the word of a session that was resumed, or that the room has asked.
    pub(crate) fn record_attendance(&mut self, client: &Jid, session: BindIndex, attendance: Attendance) {
        let occupant = self.nicks.get(client).and_then(|nick| self.occupants.get_mut(nick));
        let device =
            occupant.and_then(|occupant| occupant.devices.iter_mut().find(|device| device.jid == *client));
        let Some(device) = device else {
            if attendance == Attendance::Joined {
                self.notify(client, Notice::Unknown);
            }
            return;
        };
        if device.session > Some(session) {
            // The word of an earlier session.
            return;
        }
        device.session = Some(session);
        match attendance {
            Attendance::Joined => self.notify(client, Notice::Confirmed),
            Attendance::Joining => self.welcome(client, None, &Cause::default(), true),
            Attendance::Absent => self.remove_client(client, &Cause::default().with(Status::Failure)),
        }
    }
}
