//! PURE: requests to the room itself. This file answers service discovery (§6.4), and decides who can read the archive (XEP-0313)
//! and change the vCard (XEP-0486).

use althing_base::rules::own_xml;
use althing_proto::disco::{Identity, Info, Item};
use althing_proto::form::{Field, Form};
use althing_proto::muc::Status;
use althing_proto::ns;
use althing_proto::stanza::{IqType, Kind, PresenceType, Stanza, StanzaCondition, StanzaError};
use althing_proto::vcard::Photo;
use althing_proto::xml::Element;
use althing_storage::{ConversationMessage, RoomChange};

use super::bots::refuse_excluded_bots;
use super::commands::is_list_request;
use super::messages::{with_author, without_author};
use super::mute::VOICE;
use super::retraction::FASTENING;
use super::{Handled, Incoming, Room, Sender, bad_request, limit_size, require};
use crate::archive::query;
use crate::archive::query::Query;
use crate::archive::search::FULL_TEXT;
use crate::archive::{EXTENDED, TOMBSTONES};
use crate::rooms::subscriptions::MUCSUB;

/// The `FORM_TYPE` of the information about a room.
const ROOM_INFO: &str = "http://jabber.org/protocol/muc#roominfo";
/// The feature of a read-only room.
const READ_ONLY: &str = "urn:althing:voice:0#read-only";
/// The node with the reserved nickname of the user who asks (§7.12).
const RESERVED_NICK: &str = "x-roomuser-item";
/// The node with the permitted extensions (§18.1.1).
const TRAFFIC: &str = "http://jabber.org/protocol/muc#traffic";

/// The features of every room.
///
/// Hats (XEP-0317) are not among them: apps show hats without the feature, but take it as an offer of the commands to manage them.
const FEATURES: [&str; 15] = [
    ns::DISCO_INFO,
    ns::DISCO_ITEMS,
    ns::MUC,
    ns::MUC_STABLE_ID,
    "http://jabber.org/protocol/muc#self-ping-optimization",
    "http://jabber.org/protocol/muc#request",
    ns::REGISTER,
    ns::PING,
    ns::STANZA_ID,
    ns::OCCUPANT_ID,
    ns::RETRACTION,
    TOMBSTONES,
    ns::MODERATION,
    ns::MODERATION_0,
    ns::VCARD,
];

/// A request whose answer is read from the store after the step.
pub(crate) struct Read {
    pub(crate) request: Stanza,
    pub(crate) wanted: Wanted,
}

impl Read {
    pub(crate) fn is_search(&self) -> bool {
        matches!(&self.wanted, Wanted::ArchivePage(query, _) if !query.search.is_empty())
    }
}

pub(crate) enum Wanted {
    Vcard,
    ArchiveEnds,
    ArchivePage(Box<Query>, Authors),
}

/// The authors whose real addresses a reader of the archive sees (XEP-0313 §6.1.2).
#[derive(Clone, Copy)]
pub(crate) enum Authors {
    None,
    /// Those who wrote while the room was non-anonymous.
    Public,
    All,
}

impl Authors {
    /// Adds the address to a message from the store, or removes it.
    pub(crate) fn apply_to(self, message: &mut ConversationMessage) {
        let Some(stanza) = own_xml::read_stanza(&message.archived.xml) else { return };
        let changed = match (self, stanza.element().has_child("x", ns::MUC_USER), &message.author) {
            (Authors::None, true, _) => without_author(&stanza),
            (Authors::All, false, Some(author)) => with_author(stanza, author.as_str()),
            _ => return,
        };
        message.archived.xml = changed.to_standalone().into();
    }
}

impl Room {
    pub(super) fn receive_request(&mut self, incoming: &Incoming<'_>) -> Handled {
        let Incoming { stanza, sender, .. } = incoming;
        let payload = stanza.payload().ok_or(StanzaCondition::BadRequest)?;
        let is_get = stanza.kind() == Kind::Iq(IqType::Get);
        if let Some(wanted) = self.wanted_from_store(sender, payload, is_get)? {
            self.draft.reads.push(Read { request: (*stanza).clone(), wanted });
        } else if is_get && is_list_request(payload) {
            self.answer(incoming.stanza, stanza.result(Some(self.list_commands(incoming)?)));
        } else if is_get {
            self.answer(incoming.stanza, stanza.result(self.answer_query(sender, payload)?));
        } else if !incoming.is_repeated {
            self.change(incoming, payload)?;
            // The occupants are notified before the sender (§10.9), as far as they fit into the step.
            self.continue_work();
            self.answer(incoming.stanza, stanza.result(None));
        }
        Ok(())
    }

    fn answer_query(&self, sender: &Sender, query: &Element) -> Handled<Option<Element>> {
        Ok(Some(match (query.ns().as_str(), query.attr("node")) {
            (ns::PING, _) => return Ok(None),
            (ns::DISCO_INFO, None) => self.describe(sender).to_element(None),
            (ns::DISCO_INFO, node @ Some(RESERVED_NICK)) => {
                let identity =
                    self.reserved_nick(sender).map(|nick| Identity::new("conference", "text").named(nick));
                Info { identities: identity.into_iter().collect(), ..Info::default() }.to_element(node)
            }
            // §6.5: the occupants are private.
            (ns::DISCO_ITEMS, None) => Item::list(None, &[]),
            (ns::DISCO_INFO | ns::DISCO_ITEMS, Some(node)) if node != TRAFFIC => {
                return Err(StanzaCondition::ItemNotFound.into());
            }
            (ns::MUC_ADMIN, _) => self.list_rights(sender, query)?,
            (VOICE, _) => self.list_mutes(sender)?,
            (ns::MUC_OWNER, _) => {
                self.check_owner(sender)?;
                Element::builder("query", ns::MUC_OWNER)
                    .append(self.configuration_form().to_element())
                    .build()
            }
            (ns::REGISTER, _) => self.describe_registration(sender)?,
            (ns::MAM | ns::LEGACY_MAM, _) if self.is_archived() => query::form(query::namespace_of(query)),
            _ => return Err(StanzaCondition::ServiceUnavailable.into()),
        }))
    }

    fn change(&mut self, incoming: &Incoming<'_>, payload: &Element) -> Handled {
        match payload.ns().as_str() {
            ns::MUC_ADMIN => {
                refuse_excluded_bots(incoming)?;
                if incoming.found.lacks_required_account {
                    return Err(StanzaError::new(
                        StanzaCondition::ItemNotFound,
                        "this account does not exist",
                    ));
                }
                self.change_rights(&incoming.sender, payload)
            }
            ns::MUC_OWNER => {
                self.check_owner(&incoming.sender)?;
                self.receive_owner_request(&incoming.sender, payload)
            }
            VOICE => self.change_mute(&incoming.sender, payload),
            ns::REGISTER => self.register(incoming, payload),
            ns::MODERATION | FASTENING => self.moderate(incoming, payload).map(drop),
            ns::VCARD => self.set_vcard(incoming, payload),
            _ => Err(StanzaCondition::ServiceUnavailable.into()),
        }
    }

    /// Whether the sender is in the room, has subscribed, or may read its archive from outside.
    pub(in crate::rooms) fn can_read(&self, sender: &Sender) -> bool {
        self.nicks.contains_key(&sender.jid)
            || self.is_subscriber(&sender.user)
            || self.affiliation(&sender.user) >= self.settings.options.least_reader()
    }

    fn wanted_from_store(&self, sender: &Sender, payload: &Element, is_get: bool) -> Handled<Option<Wanted>> {
        if payload.has_ns(ns::VCARD) && is_get {
            return Ok(Some(Wanted::Vcard));
        }
        if !payload.has_ns(ns::ANY_MAM) || !self.is_archived() {
            return Ok(None);
        }

        // XEP-0313 §6.1.2.
        require(
            self.can_read(sender),
            StanzaCondition::Forbidden,
            "you cannot read the archive of this room",
        )?;

        match (payload.name(), is_get) {
            ("query", true) => Ok(None),
            ("metadata", true) if payload.has_ns(ns::MAM) => Ok(Some(Wanted::ArchiveEnds)),
            ("query", false) => {
                let query = Query::read(payload)?;
                // Also in a non-anonymous room, which may have messages from an anonymous time.
                let author = query.archive.with.as_ref().map(|with| with.to_bare());
                let is_allowed =
                    author.is_none_or(|it| it == self.jid || it == sender.user) || self.is_moderator(sender);
                require(
                    is_allowed,
                    StanzaCondition::Forbidden,
                    "only moderators can search by real addresses",
                )?;
                let authors = match (self.is_moderator(sender), self.settings.options.is_non_anonymous) {
                    (true, _) => Authors::All,
                    (false, true) => Authors::Public,
                    (false, false) => Authors::None,
                };
                Ok(Some(Wanted::ArchivePage(Box::new(query), authors)))
            }
            _ => Err(bad_request("expected a query or metadata request")),
        }
    }

    fn set_vcard(&mut self, incoming: &Incoming<'_>, vcard: &Element) -> Handled {
        self.check_owner(&incoming.sender)?;
        limit_size("a vCard", incoming.bytes, self.facts.config.limits.vcard_bytes)?;
        self.check_disk()?;
        self.limit_rate(incoming)?;
        let stored = vcard.children().next().map(|_| incoming.stanza.to_standalone().into());
        self.draft.changes.push(RoomChange::Vcard(stored));
        self.draft.stored_bytes += incoming.bytes;
        let before = self.settings.avatar.take();
        let removed = before.is_some().then(String::new);
        self.settings.avatar = Photo::find(vcard).map(|photo| photo.hash()).or(removed);
        self.draft.has_new_settings = true;
        self.announce_change(&[Status::Reconfigured]);
        if before != self.settings.avatar {
            self.broadcast(self.avatar_presence());
        }
        Ok(())
    }

    fn avatar_hash(&self) -> Option<&str> {
        self.settings.avatar.as_deref().filter(|hash| !hash.is_empty())
    }

    /// The presence of the room itself, with the hash of its avatar (XEP-0153 §3.1). Dino and Gajim before 2.2 do not read the
    /// hash in service discovery.
    pub(super) fn avatar_presence(&self) -> Stanza {
        let photo = Element::builder("photo", ns::VCARD_UPDATE).append_all(self.avatar_hash());
        let update = Element::builder("x", ns::VCARD_UPDATE).append(photo);
        Stanza::presence(PresenceType::Available, self.jid.clone(), None).with_child(update.build())
    }

    fn describe(&self, sender: &Sender) -> Info {
        let options = &self.settings.options;
        let either = |is_first, first, second| if is_first { first } else { second };
        let kind = [
            either(options.is_public, "muc_public", "muc_hidden"),
            either(options.is_persistent, "muc_persistent", "muc_temporary"),
            either(options.is_members_only, "muc_membersonly", "muc_open"),
            // Clients hide their input field from a visitor only in a moderated room.
            either(options.is_moderated || options.is_read_only, "muc_moderated", "muc_unmoderated"),
            either(options.is_non_anonymous, "muc_nonanonymous", "muc_semianonymous"),
            either(options.password.is_some(), "muc_passwordprotected", "muc_unsecured"),
        ];
        let archive: &[&str] =
            if self.is_archived() { &[ns::MAM, ns::LEGACY_MAM, EXTENDED, FULL_TEXT] } else { &[] };

        let mut form = Form::result()
            .typed(ROOM_INFO)
            .with(Field::text("muc#roomconfig_roomname").labelled("Name").value(&options.name))
            .with(Field::text("muc#roominfo_description").labelled("Description").value(&options.description))
            .with(Field::text("muc#roominfo_lang").labelled("Language").value(&options.language))
            .with(
                Field::text("muc#roominfo_occupants")
                    .labelled("Occupants")
                    .value(self.occupants.len().to_string()),
            )
            .with(Field::text("muc#maxhistoryfetch").value(self.history_limit().to_string()))
            .with(Field::list("muc#roomconfig_allowpm").value(options.private_message_senders()))
            .with(Field::flag("muc#roomconfig_changesubject", options.participants_change_subject))
            .with(Field::flag(
                "muc#roomconfig_allowinvites",
                options.members_invite || !options.is_members_only,
            ));
        if let Some(subject) = &self.settings.subject
            && self.can_read(sender)
        {
            form = form.with(Field::text("muc#roominfo_subject").labelled("Subject").value(&subject.text));
        }
        if let Some(hash) = self.avatar_hash() {
            form = form.with(Field::lines("muc#roominfo_avatarhash").value(hash));
        }

        Info {
            identities: vec![Identity::new("conference", "text").named(self.name())],
            features: FEATURES
                .into_iter()
                .chain(kind)
                .chain(archive.iter().copied())
                .chain(self.offers_subscriptions().then_some(MUCSUB))
                .chain(options.is_read_only.then_some(READ_ONLY))
                .map(str::to_owned)
                .collect(),
            forms: vec![form],
        }
    }
}
