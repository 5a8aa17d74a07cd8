//! PURE: presence to a room: entering (§7.2), changes of the nickname (§7.6) and the status (§7.7), and leaving (§7.14).

use std::borrow::Cow;

use althing_base::rules::room_events::{Event, Notice};
use althing_engine::core::rights::JOIN_ONLY;
use althing_engine::routing::rooms::rates::Cost;
use althing_proto::jid::{BareJid, FullJid, Jid};
use althing_proto::muc::{self, Affiliation, Role, Status};
use althing_proto::ns;
use althing_proto::stanza::{ErrorType, Kind, PresenceType, Stanza, StanzaCondition, StanzaError};
use althing_proto::stanza_id::StanzaId;
use althing_proto::xml::build::ElementExt;
use althing_proto::xml::{Element, name};

use super::lifecycle::Phase;
use super::mute::VOICE;
use super::occupants::{Cause, Device, Occupant};
use super::{Handled, Incoming, Room, Sender, filtered, limit_size, require};

/// Maximum size of a presence in bytes. Each new occupant gets those of all others at once.
const MAX_PRESENCE_BYTES: usize = 6 << 10;
/// Maximum size of a nickname in bytes.
const MAX_NICK_BYTES: usize = 128;
/// Maximum number of clients with one nickname.
const MAX_DEVICES: usize = 16;
/// §7.2.9: this many admins and owners can enter a full room.
const EXTRA_ADMINS: usize = 10;
/// Maximum number of occupants that one attempt to join a full room checks for a connection. The room waits meanwhile.
const MAX_EVICTION_CANDIDATES: usize = 256;

/// A limit that keeps a client from joining, and who could give way to it.
pub(crate) struct Crowding {
    /// How many places have to be freed.
    pub(crate) excess: usize,
    /// The clients that hold each place. Earlier ones give way first.
    pub(crate) candidates: Vec<Vec<Jid>>,
}

/// Whether a character looks like a space. Resourceprep permits the Hangul fillers and the empty Braille pattern.
fn is_blank(letter: char) -> bool {
    letter.is_whitespace() || matches!(letter, '\u{115f}' | '\u{1160}' | '\u{3164}' | '\u{ffa0}' | '\u{2800}')
}

/// A nickname as a room uses it: without blanks around it (§17.1).
pub fn trim_nick(nick: &str) -> &str {
    nick.trim_matches(is_blank)
}

impl Room {
    /// The content of a presence that the others get (§17.3).
    fn reflected_presence(&self, incoming: &Incoming<'_>) -> Element {
        let reserved = [ns::MUC, ns::MUC_USER, ns::OCCUPANT_ID, ns::HATS, ns::DELAY, JOIN_ONLY, VOICE];
        let is_reserved = |child: &Element| reserved.iter().any(|namespace| child.has_ns(*namespace));
        let hides_status =
            self.settings.options.occupant_rules.forbids_visitor_status && self.is_visitor(incoming);
        let is_hidden = |child: &Element| hides_status && child.is("status", ns::CLIENT);

        let mut element = filtered(incoming.stanza, |child| !is_reserved(child) && !is_hidden(child));
        element.unset(name!("id"));
        element
    }

    /// Whether the sender of a presence is a visitor, or would enter as one.
    fn is_visitor(&self, incoming: &Incoming<'_>) -> bool {
        let sender = &incoming.sender;
        // An additional client of an occupant shares its role.
        let shared = || self.occupants.get(trim_nick(incoming.nick()?));
        let role = match self.occupant_of(&sender.jid).or_else(shared) {
            Some(occupant) => occupant.role,
            None => self.default_role(&sender.user),
        };
        role == Role::Visitor
    }

    /// Handles available presence.
    pub(super) fn receive_presence(&mut self, incoming: &Incoming<'_>) -> Handled {
        let Incoming { stanza, sender, .. } = incoming;
        let request = stanza.element().get_child("x", ns::MUC);
        let mut cause = Cause { id: stanza.id(), ..Cause::default() };
        if incoming.is_repeated {
            let request = self.join_request(stanza);
            return request.map_or(Ok(()), |request| self.welcome_again(sender, &request, &cause));
        }

        let address = self.address_for(incoming.nick().unwrap_or_default())?;
        if incoming.nick() != Some(address.resource().as_str()) {
            cause.codes.push(Status::NickModified);
        }
        limit_size("presence in a room", incoming.bytes, MAX_PRESENCE_BYTES)?;
        let presence =
            Stanza::from_parts(stanza.kind(), None, None, self.reflected_presence(incoming)).to_standalone();
        let device = Device { jid: sender.jid.clone(), session: sender.session, presence: presence.into() };
        let Some(current) = self.occupant_of(&sender.jid) else {
            let Some(request) = self.join_request(stanza) else {
                self.answer(incoming.stanza, muc::not_in_room(&address));
                return Ok(());
            };
            return self.enter(incoming, &request, address, device, &cause);
        };

        let old_nick = current.nick().to_owned();
        let is_same_nick = current.address == address;
        let is_unchanged = self.device(&sender.jid).is_some_and(|known| known.presence == device.presence);
        let is_same_session = self.session_of(&sender.jid) == sender.session;
        self.limit_rate(incoming)?;
        if !is_same_nick {
            // §7.6: the condition for a room whose nicknames are locked down.
            require(
                !self.settings.options.nick_rules.forbids_change,
                StanzaCondition::NotAcceptable,
                "nicknames cannot be changed in this room",
            )?;
            require(
                !(self.settings.options.occupant_rules.forbids_visitor_nick_change
                    && self.is_visitor(incoming)),
                StanzaCondition::NotAllowed,
                "visitors cannot change their nickname in this room",
            )?;
            self.check_reserved_nick(address.resource().as_str(), sender)?;
            self.check_nick(address.resource().as_str(), &sender.user)?;
            // The other clients keep the old nickname, so the room gets a further occupant.
            if self.occupant_named(&old_nick)?.devices.len() > 1 {
                self.check_capacity(address.resource().as_str(), &sender.user)?;
            }
        }

        // §7.2.1: a client that enters again has lost track of the room. Some clients add the element to a change of the nickname.
        let request = if is_same_nick || !is_same_session { request } else { None };
        let Some(mut occupant) = self.take_occupant(&old_nick) else { return Ok(()) };
        if !is_same_nick {
            occupant = self.change_nick(occupant, &sender.jid, address);
        }
        occupant.devices.retain(|other| other.jid != device.jid);
        occupant.devices.push(device);
        if request.is_some() && is_same_nick && is_unchanged && occupant.devices.len() == 1 {
            self.put_occupant(occupant);
        } else {
            self.announce(occupant, &cause, request.map(|_| &sender.jid));
        }
        if request.is_some() {
            self.welcome(&sender.jid, request, &cause, false);
        }
        Ok(())
    }

    /// The request in the presence of a client that is not in the room. Without the MUC element, there is one only if
    /// `compatibility.plain_joins` overrides §7.2.18.
    fn join_request<'a>(&self, presence: &'a Stanza) -> Option<Cow<'a, Element>> {
        let allows_plain = self.facts.config.compatibility.plain_joins;
        match presence.element().get_child("x", ns::MUC) {
            Some(request) => Some(Cow::Borrowed(request)),
            None => allows_plain.then(|| Cow::Owned(Element::bare("x", ns::MUC))),
        }
    }

    /// The address of the occupant with this nickname, without spaces around it (§17.1). If users of other servers can enter, it is
    /// also one that their servers accept (§7.2.2).
    pub(super) fn address_for(&self, nick: &str) -> Handled<FullJid> {
        limit_size("a nickname", nick.len(), MAX_NICK_BYTES)?;
        let invalid = |_| StanzaError::new(StanzaCondition::JidMalformed, "a visible nickname is needed");
        let address = self.jid.with_resource_str(trim_nick(nick)).map_err(invalid)?;
        if !self.facts.config.federation.enabled || self.facts.config.rooms.remote_domains == 0 {
            return Ok(address);
        }
        let text = "remote servers do not accept this nickname: choose one without emoji, rare letters or mixed \
             text directions";
        let portable = address
            .resource()
            .to_portable_nick()
            .ok_or_else(|| StanzaError::new(StanzaCondition::JidMalformed, text))?;
        self.jid.with_resource_str(trim_nick(portable.as_str())).map_err(invalid)
    }

    /// Refuses a nickname that another user has or has reserved (§7.2.8).
    pub(super) fn check_nick_owner(&self, nick: &str, user: &BareJid) -> Handled {
        let is_free = self.occupants.get(nick).is_none_or(|occupant| occupant.user == *user);
        require(is_free, StanzaCondition::Conflict, "another occupant has this nickname")?;
        let is_free = self.reserved.get(nick).is_none_or(|owner| owner == user);
        require(is_free, StanzaCondition::Conflict, "another user has reserved this nickname")
    }

    /// Refuses a nickname for a further client.
    fn check_nick(&self, nick: &str, user: &BareJid) -> Handled {
        self.check_nick_owner(nick, user)?;
        let has_capacity =
            self.occupants.get(nick).is_none_or(|occupant| occupant.devices.len() < MAX_DEVICES);
        require(
            has_capacity,
            StanzaCondition::ResourceConstraint,
            "too many of your clients have this nickname",
        )
    }

    fn enter(
        &mut self,
        incoming: &Incoming<'_>,
        request: &Element,
        address: FullJid,
        device: Device,
        cause: &Cause<'_>,
    ) -> Handled {
        let sender = &incoming.sender;
        let nick = address.resource().as_str();
        let has_capacity = !self.facts.is_node_full || !self.occupants.is_empty();
        require(
            has_capacity,
            StanzaCondition::ResourceConstraint,
            "the server has too many rooms in use (rooms.per_node)",
        )?;
        // Before the password is checked, so that it limits guesses too.
        self.limit_rate(incoming)?;

        if self.settings.phase == Phase::Absent {
            if self.tombstone.as_ref().is_some_and(|it| it.destroyer.as_ref() != Some(&sender.user)) {
                return Err(self.absence());
            }
            require(
                sender.may_create
                    && !incoming.stanza.element().children().any(|child| child.has_ns(JOIN_ONLY)),
                StanzaCondition::NotAllowed,
                "the room does not exist, and you cannot create it",
            )?;
            self.create(&sender.user, !sender.is_operator)?;
        }

        self.check_admission(sender, request, nick)?;
        for client in &incoming.found.evicted {
            // §11.1: the status code 333 tells a client that resumes that it may join again.
            self.remove_client(client, &Cause::default().with(Status::Failure));
        }
        self.check_nick(nick, &sender.user)?;
        self.check_capacity(nick, &sender.user)?;
        self.check_remote_capacity(&sender.jid)?;

        let role = self.default_role(&sender.user);
        let occupant = self.take_occupant(nick);
        let mut occupant = occupant.unwrap_or_else(|| Occupant::new(address, sender.user.clone(), role));
        occupant.devices.push(device);
        self.announce(occupant, &Cause::default(), Some(&sender.jid));
        self.welcome(&sender.jid, Some(request), cause, false);
        // After the welcome, which tells the owner that the room is new. A client without MUC support cannot configure it.
        let is_plain = !incoming.stanza.element().has_child("x", ns::MUC);
        if is_plain || self.facts.config.compatibility.unlocked_rooms {
            self.unlock();
        }
        Ok(())
    }

    /// §7.2.5 to §7.2.10, without the limits.
    pub(super) fn check_admission(&self, sender: &Sender, request: &Element, nick: &str) -> Handled {
        if !self.exists_for(sender) {
            return Err(self.absence());
        }
        let affiliation = self.affiliation(&sender.user);
        let options = &self.settings.options;
        require(
            affiliation != Affiliation::Outcast,
            StanzaCondition::Forbidden,
            "you are banned from this room",
        )?;
        let is_admitted = !options.is_members_only || affiliation >= Affiliation::Member;
        require(is_admitted, StanzaCondition::RegistrationRequired, "only members can enter this room")?;
        if let Some(password) = &options.password {
            // The time to compare keyed hashes says nothing about the password.
            let hash = |text: &str| StanzaId::derived(&self.settings.secret, &[b"password", text.as_bytes()]);
            let is_right = request
                .get_child("password", ns::MUC)
                .is_some_and(|given| hash(&given.text()) == hash(password));
            require(is_right, StanzaCondition::NotAuthorized, "the room password is missing or wrong")?;
        }
        self.check_reserved_nick(nick, sender)?;
        self.check_nick_owner(nick, &sender.user)
    }

    /// Refuses another nickname than the reserved one, if the room enforces that (§7.2.2).
    fn check_reserved_nick(&self, nick: &str, sender: &Sender) -> Handled {
        let is_allowed = !self.settings.options.nick_rules.enforces_reserved
            || self.reserved_nick(sender).is_none_or(|reserved| reserved == nick);
        require(
            is_allowed,
            StanzaCondition::NotAcceptable,
            "you must use your reserved nickname in this room",
        )
    }

    /// `None` unless the stanza is a request to join that would fail only because its nickname or the room is full. Remote users
    /// evict nobody, and nobody evicts a higher affiliation.
    pub(crate) fn crowding(&self, incoming: &Incoming<'_>) -> Option<Crowding> {
        let Incoming { stanza, sender, .. } = incoming;
        let is_new =
            stanza.kind() == Kind::Presence(PresenceType::Available) && !self.nicks.contains_key(&sender.jid);
        if !is_new || incoming.is_repeated || sender.session.is_none() {
            return None;
        }

        let address = self.address_for(incoming.nick()?).ok()?;
        let nick = address.resource().as_str();
        let excess = 1 + match self.occupants.get(nick) {
            Some(occupant) => occupant.devices.len().checked_sub(MAX_DEVICES)?,
            None => self.occupants.len().checked_sub(self.occupant_limit(&sender.user))?,
        };

        let request = self.join_request(stanza)?;
        self.check_admission(sender, &request, nick).ok()?;
        let cost = Cost::of(stanza, incoming.bytes);
        if !self.rates.has_credit(sender.user.clone(), cost, &self.facts.config.rooms, self.facts.uptime) {
            return None;
        }

        if let Some(occupant) = self.occupants.get(nick) {
            let candidates = occupant.clients().map(|client| vec![client.clone()]).collect();
            return Some(Crowding { excess, candidates });
        }
        let affiliation = self.affiliation(&sender.user);
        let (own, mut others): (Vec<_>, Vec<_>) = self
            .occupants
            .values()
            .filter(|it| it.devices.iter().all(|device| device.session.is_some()))
            .filter(|it| self.affiliation(&it.user) <= affiliation)
            .partition(|it| it.user == sender.user);
        // Each attempt starts elsewhere, so no nickname is always the first to go, or is never checked.
        let start = self.facts.now.as_millis().checked_rem(others.len() as u64).unwrap_or(0);
        others.rotate_left(usize::try_from(start).unwrap_or(0));
        let candidates = own.into_iter().chain(others).take(MAX_EVICTION_CANDIDATES);
        Some(Crowding { excess, candidates: candidates.map(|it| it.clients().cloned().collect()).collect() })
    }

    /// §7.2.9: the number of occupants at which the room is full for this user.
    fn occupant_limit(&self, user: &BareJid) -> usize {
        let affiliation = self.affiliation(user);
        let options = &self.settings.options;
        let limit = self.facts.config.rooms.occupants.min(options.max_occupants.unwrap_or(usize::MAX));
        if affiliation >= Affiliation::Admin { limit + EXTRA_ADMINS } else { limit }
    }

    fn check_capacity(&self, nick: &str, user: &BareJid) -> Handled {
        let has_capacity =
            self.occupants.len() < self.occupant_limit(user) || self.occupants.contains_key(nick);
        require(has_capacity, StanzaCondition::ServiceUnavailable, "the room is full")
            .map_err(|error| StanzaError { error_type: ErrorType::Wait, ..error })
    }

    /// §7.1: sends a client the other occupants, its own presence, the history and the subject.
    pub(super) fn welcome(
        &mut self,
        client: &Jid,
        request: Option<&Element>,
        cause: &Cause<'_>,
        is_repeated: bool,
    ) {
        let Some(occupant) = self.occupant_of(client) else { return };
        let mut cause = cause.clone();
        cause.codes.extend(self.settings.options.is_non_anonymous.then_some(Status::NonAnonymous));
        cause.codes.extend(self.is_logged().then_some(Status::Logged));
        cause.codes.extend(matches!(self.settings.phase, Phase::Locked(_)).then_some(Status::Created));
        let mut stanzas = self.presence_of_others(occupant);
        stanzas.extend(self.settings.avatar.is_some().then(|| self.avatar_presence().into()));
        stanzas.push(self.own_presence(occupant, &cause));
        stanzas.extend(
            self.history_for(client, request.and_then(|request| request.get_child("history", ns::MUC))),
        );
        stanzas.push(self.subject_message().into());
        let session = self.session_of(client);
        let identity = occupant.identity();
        self.notify(client, Notice::Entered { session, identity, stanzas, is_repeated });
    }

    /// Answers a request to enter whose first answer may have been lost with the previous node of the room.
    fn welcome_again(&mut self, sender: &Sender, request: &Element, cause: &Cause<'_>) -> Handled {
        self.welcome(&sender.jid, Some(request), cause, true);
        require(
            self.nicks.contains_key(&sender.jid),
            StanzaCondition::ResourceConstraint,
            "the room was moving: try again",
        )
    }

    /// §7.6: ends the old nickname of a client. Its user's other clients keep it. Returns the occupant with the new one.
    fn change_nick(&mut self, mut old: Occupant, client: &Jid, address: FullJid) -> Occupant {
        let new_nick = address.resource().as_str();
        let cause = Cause { new_nick: Some(new_nick), ..Cause::default().with(Status::NickChanged) };
        let mut moved = old.split_off(client);
        let notice = Notice::Updated(moved.identity(), self.own_presence(&moved, &cause));
        self.emit(Event::Direct { to: client.clone(), notice, is_stored: true });
        if old.devices.is_empty() {
            moved.is_shown = old.is_shown;
            self.broadcast_presence(&moved, &cause);
        } else {
            self.announce(old, &Cause::default(), None);
        }
        let existing = self.take_occupant(new_nick);
        self.may_show_more |= existing.is_some();
        moved.address = address;
        existing.unwrap_or(moved)
    }

    /// §7.14. The presence of a user who is not in the room is ignored (§17.3).
    pub(super) fn exit(&mut self, incoming: &Incoming<'_>) {
        let exit = (incoming.bytes <= MAX_PRESENCE_BYTES).then(|| self.reflected_presence(incoming));
        let id = if exit.is_some() { incoming.stanza.id() } else { None };
        self.remove_client(&incoming.sender.jid, &Cause { exit: exit.as_ref(), id, ..Cause::default() });
    }
}
