//! PURE: invitations that a room passes on, and their refusals (§7.8.2).

use althing_proto::jid::{BareJid, Jid};
use althing_proto::muc::{self, Affiliation};
use althing_proto::ns;
use althing_proto::stanza::{Kind, MessageType, Stanza, StanzaCondition, StanzaError};
use althing_proto::xml::build::{BuilderExt, ElementExt};
use althing_proto::xml::{Element, name};
use althing_storage::MAX_MESSAGE_BYTES;

use super::bots::refuse_excluded_bots;
use super::lifecycle::join_uri;
use super::rights::{AffiliationChange, MAX_ITEMS, reason_in};
use super::{Handled, Incoming, Room, Sender, bad_request, limit_size, require, text_element};
use crate::rooms::bot_access::exclusion_text;

const NEEDS_GROUPCHAT: &str = "a message to all occupants needs the type groupchat";

/// The invitations and refusals in a message, each with its receiver.
fn requests_in(message: &Stanza) -> Handled<Vec<(&Element, Jid)>> {
    let children = message.element().get_child("x", ns::MUC_USER).into_iter().flat_map(Element::children);
    let requests: Vec<_> = children.filter(|child| matches!(child.name(), "invite" | "decline")).collect();
    if requests.is_empty() {
        return Err(bad_request(NEEDS_GROUPCHAT));
    }
    require(requests.len() <= MAX_ITEMS, StanzaCondition::PolicyViolation, "too many invitations at once")?;
    let with_receiver = |request| {
        let to = Element::attr(request, "to").and_then(|to| Jid::new(to).ok());
        Ok((request, to.ok_or(StanzaCondition::JidMalformed)?))
    };
    requests.into_iter().map(with_receiver).collect()
}

/// The addresses that a stanza to a room invites.
pub(crate) fn invitees(stanza: &Stanza) -> Vec<Jid> {
    let is_invitation = matches!(
        stanza.kind(),
        Kind::Message(MessageType::Normal | MessageType::Chat | MessageType::Headline)
    ) && stanza.to().is_some_and(Jid::is_bare)
        && !stanza.element().has_child("x", ns::DATA_FORMS);
    let requests = is_invitation.then(|| requests_in(stanza)).into_iter().flatten().flatten();
    requests.filter(|(request, _)| request.name() == "invite").map(|(_, to)| to).collect()
}

impl Room {
    /// The users who would get the invitations and refusals in a message. A refusal usually comes from outside the room, so its
    /// sender only has to be within the rate.
    pub(super) fn invitation_recipients(&self, incoming: &Incoming<'_>) -> Vec<BareJid> {
        if !self.is_within_rate(incoming) || self.check_invitation_sender(incoming).is_err() {
            return Vec::new();
        }
        let requests = requests_in(incoming.stanza).unwrap_or_default().into_iter();
        requests
            .map(|(request, to)| (request, to.into_bare()))
            .filter(|(request, user)| request.name() == "invite" || self.is_possible_inviter(user))
            .map(|(_, user)| user)
            .collect()
    }

    /// Forwards the invitations in a message, or the refusal of one. An invitee that does not exist causes an error (§7.8.2), but
    /// the others get their invitations.
    pub(super) fn forward_invitations(&mut self, incoming: &Incoming<'_>) -> Handled {
        let requests = requests_in(incoming.stanza)?;
        // First, since each request can have caused a search, even if it is refused.
        self.limit_rate(incoming)?;
        limit_size("a message in a room", incoming.bytes, MAX_MESSAGE_BYTES)?;
        self.check_invitation_sender(incoming)?;

        let mut missing = Vec::new();
        for (request, to) in requests {
            let reason = reason_in(request)?;
            let forwarded = Element::builder(request.name(), ns::MUC_USER)
                .set(name!("from"), incoming.sender.user.as_str())
                .append_all(reason.as_deref().map(|reason| text_element("reason", ns::MUC_USER, reason)))
                .append_all(request.get_child("continue", ns::MUC_USER).cloned())
                .build();
            let is_blocked = incoming.found.blockers.contains(&to.to_bare());
            if request.name() == "invite" && incoming.found.excluded_bots.contains(&to.to_bare()) {
                // Most clients do not display the error of an invitation.
                self.notify_privately(&incoming.sender.jid, &exclusion_text(&to.to_bare()));
            } else if request.name() == "invite" {
                match incoming.found.invitees.get(&to).cloned().unwrap_or(Err(StanzaCondition::ItemNotFound))
                {
                    Ok(_) if is_blocked => {}
                    Ok(to) => {
                        let content = self.invite(&to, forwarded, reason.as_deref())?;
                        self.route_for(incoming, to, content);
                    }
                    Err(condition) => missing.push((to, condition)),
                }
            } else if !is_blocked && self.is_possible_inviter(&to.to_bare()) {
                // Other refusals cause no error, which would tell strangers who is in the room.
                self.route_for(incoming, to, vec![muc::user_element([forwarded], &[])]);
            }
        }

        let Some((_, condition)) = missing.first() else { return refuse_excluded_bots(incoming) };
        let addresses: Vec<_> = missing.iter().map(|(to, _)| to.as_str()).collect();
        Err(StanzaError::new(*condition, format!("nobody can be invited at {}", addresses.join(", "))))
    }

    /// Routes a message of the room, with the id of the stanza that has caused it.
    fn route_for(&mut self, incoming: &Incoming<'_>, to: Jid, content: Vec<Element>) {
        let message = self.own_message(MessageType::Normal, content);
        let mut element = message.element().clone();
        incoming.stanza.id().into_iter().for_each(|id| element.set(name!("id"), id));
        self.draft.routed.push(Stanza::from_parts(
            message.kind(),
            message.from().cloned(),
            Some(to),
            element,
        ));
    }

    /// Whether the sender of a message may send its invitations and refusals.
    pub(super) fn check_invitation_sender(&self, Incoming { stanza, sender, .. }: &Incoming<'_>) -> Handled {
        let requests = stanza.element().get_child("x", ns::MUC_USER);
        let has = |name| requests.is_some_and(|x| x.children().any(|child| child.name() == name));
        require(has("invite") || has("decline"), StanzaCondition::BadRequest, NEEDS_GROUPCHAT)?;
        let is_banned = self.authority(sender) == Affiliation::Outcast;
        require(!is_banned, StanzaCondition::Forbidden, "you are banned from this room")?;
        if has("invite") { self.check_inviter(sender) } else { Ok(()) }
    }

    fn check_inviter(&self, sender: &Sender) -> Handled {
        if self.authority(sender) >= Affiliation::Admin {
            return Ok(());
        }
        self.speaker(sender)?;
        let is_allowed = !self.settings.options.is_members_only || self.settings.options.members_invite;
        require(is_allowed, StanzaCondition::Forbidden, "only admins can invite to this room")
    }

    fn is_possible_inviter(&self, user: &BareJid) -> bool {
        self.affiliation(user) >= Affiliation::Admin
            || self.is_subscriber(user)
            || self.occupants.values().any(|occupant| occupant.user == *user)
    }

    /// Returns the content of an invitation. In a members-only room, the invitee becomes a member (§9.5).
    pub(super) fn invite(
        &mut self,
        to: &Jid,
        invitation: Element,
        reason: Option<&str>,
    ) -> Handled<Vec<Element>> {
        if self.settings.options.is_members_only && self.affiliation(&to.to_bare()) == Affiliation::None {
            self.change_affiliations(&[AffiliationChange::new(to.to_bare(), Affiliation::Member)], None)?;
        }
        let password = self.settings.options.password.as_deref();
        // For clients that know only XEP-0249.
        let direct = Element::builder("x", ns::DIRECT_INVITATION)
            .set(name!("jid"), self.jid.as_str())
            .attr(name!("password").to_owned(), password)
            .attr(name!("reason").to_owned(), reason);
        let password = password.map(|password| text_element("password", ns::MUC_USER, password));
        // Without a body, an invitee's ejabberd neither archives the invitation nor alerts a phone. The body has no text of a
        // user, so filters need not check it.
        let body =
            text_element("body", ns::CLIENT, &format!("Invitation to a group: {}", join_uri(&self.jid)));
        Ok(vec![muc::user_element([invitation].into_iter().chain(password), &[]), direct.build(), body])
    }
}
