//! PURE: requests for voice (§7.13, §8.6) and for membership (§7.10, §9.9).
//!
//! The room does not remember a request. The form for its approval names the applicant, and can only do what its sender could also
//! do directly.

use althing_base::rules::room_events::Notice;
use althing_base::rules::shared_stanza::SharedStanza;
use althing_proto::form::{Field, Form, FormKind};
use althing_proto::jid::{BareJid, Jid};
use althing_proto::muc::{Affiliation, Role};
use althing_proto::ns;
use althing_proto::stanza::{MessageType, StanzaCondition};
use althing_proto::xml::Element;

use super::occupants::{Cause, Occupant, Review};
use super::rights::{AffiliationChange, Membership, UNAPPROVED};
use super::{Handled, Incoming, Room, Sender, bad_request, require, text_element};

/// The `FORM_TYPE` of a request for voice.
const VOICE: &str = "http://jabber.org/protocol/muc#request";
const NICK: &str = "muc#register_roomnick";
/// Maximum number of clients that are asked for an approval.
const MAX_APPROVERS: usize = 100;

fn is_true(form: &Form, var: &str) -> bool {
    matches!(form.value(var), Some("1" | "true"))
}

/// The form, with the nickname that the user has reserved.
fn registration_form(reserved: Option<&str>) -> Form {
    Form::ask("Registration")
        .typed(ns::MUC_REGISTER)
        .with(Field::text(NICK).labelled("Nickname to reserve").required().all(reserved))
}

/// The form among the children of `element`.
pub(super) fn form_in(element: &Element) -> Handled<Form> {
    Form::find(element).map_err(bad_request)?.ok_or_else(|| bad_request("a data form is needed"))
}

impl Room {
    /// Handles a message with a form.
    pub(super) fn receive_form(&mut self, incoming: &Incoming<'_>) -> Handled {
        let form = form_in(incoming.stanza.element())?;
        match (form.kind, form.form_type()) {
            (FormKind::Cancel, _) => Ok(()),
            _ if incoming.is_repeated => Ok(()),
            (FormKind::Submit, Some(VOICE)) if form.field("muc#request_allow").is_none() => {
                self.request_voice(incoming)
            }
            (FormKind::Submit, Some(VOICE)) => self.approve_voice(&incoming.sender, &form),
            (FormKind::Submit, Some(ns::MUC_REGISTER)) => self.approve_registration(&incoming.sender, &form),
            _ => Err(bad_request("the room does not support this form")),
        }
    }

    /// Sends a form to the occupants that can approve it.
    fn ask_for_approval(&mut self, form: &Form, can_approve: impl Fn(&Room, &Occupant) -> bool) -> Handled {
        let approvers = self.occupants.values().filter(|occupant| can_approve(self, occupant));
        let clients: Vec<Jid> = approvers.flat_map(Occupant::clients).take(MAX_APPROVERS).cloned().collect();
        require(
            !clients.is_empty(),
            StanzaCondition::RecipientUnavailable,
            "nobody who can approve this is in the room now",
        )?;
        let message = SharedStanza::from(self.own_message(MessageType::Normal, [form.to_element()]));
        clients.iter().for_each(|client| self.notify(client, Notice::Stanzas(vec![message.clone()])));
        Ok(())
    }

    fn request_voice(&mut self, incoming: &Incoming<'_>) -> Handled {
        let visitor = self.sending_occupant(&incoming.sender)?;
        require(visitor.role == Role::Visitor, StanzaCondition::NotAllowed, "you already have voice")?;
        let options = &self.settings.options;
        require(
            !options.occupant_rules.forbids_voice_requests && !options.is_read_only,
            StanzaCondition::Forbidden,
            "this room does not accept requests for voice",
        )?;

        let role = Role::Participant.name();
        let form = Form::ask("Voice request")
            .typed(VOICE)
            .with(Field::list("muc#role").labelled("Requested role").option(Some(role), role).value(role))
            .with(Field::jid("muc#jid").labelled("User").value(incoming.sender.jid.as_str()))
            .with(Field::text("muc#roomnick").labelled("Nickname").value(visitor.nick()))
            .with(Field::flag("muc#request_allow", false).labelled("Grant voice"));
        self.limit_rate(incoming)?;
        self.ask_for_approval(&form, |_, occupant| occupant.role == Role::Moderator)
    }

    fn approve_voice(&mut self, sender: &Sender, form: &Form) -> Handled {
        require(self.is_moderator(sender), StanzaCondition::Forbidden, "only moderators can grant voice")?;
        if !is_true(form, "muc#request_allow") {
            return Ok(());
        }
        // By the address if possible: somebody else can have the nickname by now.
        let visitor = match form.value("muc#jid").and_then(|jid| Jid::new(jid).ok()) {
            Some(client) => self.occupant_of(&client).ok_or(StanzaCondition::ItemNotFound)?,
            None => self.occupant_named(form.value("muc#roomnick").unwrap_or_default())?,
        };
        if visitor.role == Role::Visitor {
            self.check_voice_change(&visitor.user, Role::Visitor, Role::Participant)?;
            let nick = visitor.nick().to_owned();
            let actor = self.nicks.get(&sender.jid).cloned();
            self.impose_role(
                &nick,
                Role::Participant,
                &Cause { actor: actor.as_deref(), ..Cause::default() },
            );
        }
        Ok(())
    }

    pub(super) fn reserved_nick(&self, sender: &Sender) -> Option<&str> {
        self.members.get(&sender.user)?.nick.as_deref()
    }

    fn check_registrant(&self, sender: &Sender) -> Handled {
        let is_allowed = self.affiliation(&sender.user) != Affiliation::Outcast;
        require(is_allowed, StanzaCondition::NotAllowed, "you are banned from this room")
    }

    /// Answers the question for the requirements of a registration.
    pub(super) fn describe_registration(&self, sender: &Sender) -> Handled<Element> {
        self.check_registrant(sender)?;
        let registered =
            |nick| [Element::bare("registered", ns::REGISTER), text_element("username", ns::REGISTER, nick)];
        let query = Element::builder("query", ns::REGISTER)
            .append_all(self.reserved_nick(sender).into_iter().flat_map(registered));
        Ok(query.append(registration_form(self.reserved_nick(sender)).to_element()).build())
    }

    /// Reserves a nickname, or ends a registration (XEP-0077 §3.2).
    pub(super) fn register(&mut self, incoming: &Incoming<'_>, query: &Element) -> Handled {
        let sender = &incoming.sender;
        self.check_registrant(sender)?;
        self.limit_rate(incoming)?;
        if query.has_child("remove", ns::REGISTER) {
            let change = AffiliationChange::new(sender.user.clone(), Affiliation::None);
            return self.change_affiliations(&[AffiliationChange { is_own: true, ..change }], None);
        }

        // §7.10: the condition for a user who is not allowed to register.
        require(
            !self.settings.options.nick_rules.forbids_registration,
            StanzaCondition::NotAllowed,
            "this room does not accept registrations: ask an admin",
        )?;
        let answers = registration_form(None).read(&form_in(query)?).map_err(bad_request)?;
        let nick = answers.text(NICK);

        let options = &self.settings.options;
        let is_open = !options.is_members_only && !options.is_moderated && options.password.is_none();
        // Membership brings voice, so it must not be a way around a moderator's decision.
        let is_visitor = |occupant: &Occupant| occupant.user == sender.user && occupant.role == Role::Visitor;
        let is_muted = || !options.is_read_only && self.occupants.values().any(is_visitor);
        // Strangers must not fill the list, because the admins need it for bans.
        let has_capacity = self.members.len() < self.facts.config.rooms.affiliations / 2;
        if self.affiliation(&sender.user) >= Affiliation::Member || is_open && has_capacity && !is_muted() {
            let reason = match self.members.get(&sender.user) {
                Some(member) => member.reason.clone(),
                None => Some(UNAPPROVED.to_owned()),
            };
            self.add_registration(&sender.jid, &nick, reason, None)?;
            self.list_for(&sender.user);
            return Ok(());
        }

        let address = self.address_for(&nick)?;
        let is_free = !self.reserved.contains_key(address.resource().as_str());
        require(is_free, StanzaCondition::Conflict, "another user has reserved this nickname")?;
        let form = Form::ask("Registration request")
            .typed(ns::MUC_REGISTER)
            .with(Field::jid("muc#jid").labelled("User").value(sender.user.as_str()))
            .with(Field::text(NICK).labelled("Nickname").value(address.resource().as_str()))
            .with(Field::flag("muc#register_allow", false).labelled("Make this user a member"));
        self.ask_for_approval(&form, |room, occupant| room.affiliation(&occupant.user) >= Affiliation::Admin)
    }

    fn approve_registration(&mut self, sender: &Sender, form: &Form) -> Handled {
        let is_admin = self.authority(sender) >= Affiliation::Admin;
        require(is_admin, StanzaCondition::Forbidden, "only admins can approve a registration")?;
        if !is_true(form, "muc#register_allow") {
            return Ok(());
        }
        let user =
            form.value("muc#jid").and_then(|jid| Jid::new(jid).ok()).ok_or(StanzaCondition::JidMalformed)?;
        let is_applicant = self.affiliation(&user.to_bare()) <= Affiliation::Member;
        require(is_applicant, StanzaCondition::NotAllowed, "this user is already an admin or owner")?;
        let actor = self.nicks.get(&sender.jid).cloned();
        self.add_registration(&user, form.value(NICK).unwrap_or_default(), None, actor.as_deref())
    }

    fn add_registration(
        &mut self,
        user: &Jid,
        nick: &str,
        reason: Option<String>,
        actor: Option<&str>,
    ) -> Handled {
        let user = user.to_bare();
        let nick = Some(self.address_for(nick)?.resource().as_str().to_owned());
        let affiliation = self.affiliation(&user).max(Affiliation::Member);
        self.change_affiliations(
            &[AffiliationChange { user, affiliation, nick, reason, is_own: false }],
            actor,
        )
    }

    /// Ends the registrations that no admin has approved, if the room is members-only. Otherwise everybody could secure a place in
    /// a private room while it is still open.
    pub(super) fn review_registrations(&mut self) {
        if self.settings.options.is_members_only {
            let unapproved = self.members.values().filter(|member| member.is_unapproved());
            self.reviews.extend(unapproved.map(|member| Review::Registration(member.user.clone())));
        }
    }

    pub(super) fn end_unapproved_registration(&mut self, user: BareJid) {
        if self.settings.options.is_members_only
            && self.members.get(&user).is_some_and(Membership::is_unapproved)
        {
            self.change_affiliation(&AffiliationChange::new(user, Affiliation::None), None);
        }
    }
}
