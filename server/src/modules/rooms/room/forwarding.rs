//! PURE: stanzas that a room passes from one user to another: private messages (§7.5), invitations (§7.8.2) and requests (§17.4).

use althing_proto::jid::{BareJid, Jid};
use althing_proto::muc::{self, Affiliation, Status};
use althing_proto::ns;
use althing_proto::stanza::{IqType, Kind, MessageType, Stanza, StanzaCondition, StanzaError};
use althing_proto::stanza_id::StanzaId;
use althing_proto::xml::build::{BuilderExt, ElementExt};
use althing_proto::xml::{Element, name};

use super::occupants::{Cause, Occupant};
use super::rights::{AffiliationChange, MAX_ITEMS, reason_in};
use super::{Handled, Incoming, Room, bad_request, filtered, limit_size, require, text_element};
use crate::core::room_events::Notice;
use crate::core::shared_stanza::SharedStanza;

/// Maximum size of the id of a forwarded request, in bytes.
const MAX_ID_BYTES: usize = 1_024;

/// The errors that say that an occupant cannot be reached (§18.1.2).
const DELIVERY_ERRORS: [StanzaCondition; 7] = [
    StanzaCondition::Gone,
    StanzaCondition::ItemNotFound,
    StanzaCondition::RecipientUnavailable,
    StanzaCondition::Redirect,
    StanzaCondition::RemoteServerNotFound,
    StanzaCondition::RemoteServerTimeout,
    StanzaCondition::ServiceUnavailable,
];

/// A copy of an answer without the parts that can name its real sender (§17.4): the address in a vCard, and all of an error but its
/// type and conditions.
fn anonymized(answer: &Stanza, is_kept: impl Fn(&Element) -> bool) -> Element {
    let mut element = filtered(answer, is_kept);
    for child in element.children_mut() {
        if child.is("error", ns::CLIENT) {
            let conditions = child.children().filter(|part| part.name() != "text");
            *child = Element::builder("error", ns::CLIENT)
                .attr(name!("type").to_owned(), child.attr("type"))
                .append_all(conditions.map(|condition| Element::bare(condition.name(), condition.ns())))
                .build();
        } else if child.is("vCard", ns::VCARD) {
            let fields = child.children().filter(|field| field.name() != "JABBERID");
            *child = Element::builder("vCard", ns::VCARD).append_all(fields.cloned()).build();
        }
    }
    element
}

impl Room {
    pub(super) fn occupant_named(&self, nick: &str) -> Handled<&Occupant> {
        self.occupants
            .get(nick)
            .ok_or_else(|| StanzaError::new(StanzaCondition::ItemNotFound, "nobody has this nickname"))
    }

    pub(super) fn forward_private_message(&mut self, incoming: &Incoming<'_>, nick: &str) -> Handled {
        let kind = incoming.stanza.kind();
        if kind == Kind::Message(MessageType::Groupchat) {
            return Err(bad_request("a private message cannot have the type groupchat"));
        }
        let author = self.sending_occupant(&incoming.sender)?;
        let is_allowed =
            self.settings.options.private_messages_from.is_some_and(|least| author.role >= least);
        require(is_allowed, StanzaCondition::Forbidden, "you cannot send private messages in this room")?;
        let mut clients: Vec<_> = self.occupant_named(nick)?.clients().cloned().collect();
        let mut element = self.reflected_message(incoming)?;
        element.append_child(muc::user_element([], &[]));
        let message = Stanza::from_parts(kind, Some(author.address.clone().into()), None, element);
        self.limit_rate(incoming)?;
        // The receiver's account stores each routed copy, so only one is routed.
        self.draft.routed.extend(clients.pop().map(|client| message.with_to(client)));
        self.send_to_each(&clients, message);
        Ok(())
    }

    pub(super) fn send_to_each(&mut self, clients: &[Jid], stanza: Stanza) {
        let stanza = SharedStanza::from(stanza);
        clients.iter().for_each(|client| self.notify(client, Notice::Stanzas(vec![stanza.clone()])));
    }

    /// Handles an error for a stanza of the room.
    pub(super) fn receive_error(&mut self, incoming: &Incoming<'_>) {
        let Incoming { stanza, sender, .. } = incoming;
        let Some(address) = self.occupant_of(&sender.jid).map(|occupant| occupant.address.clone()) else {
            return;
        };
        // For a client of this server, the route table says whether it is there. Its errors come from blocking, for example.
        if self.session_of(&sender.jid).is_none()
            && stanza.error_condition().is_some_and(|it| DELIVERY_ERRORS.contains(&it))
        {
            return self.remove_client(&sender.jid, &Cause::default().with(Status::Failure));
        }
        // The server itself reports that it could not deliver a private message.
        if matches!(stanza.kind(), Kind::Message(_))
            && sender.session.is_none()
            && let Some(author) = incoming.nick().and_then(|nick| self.occupants.get(nick))
        {
            let element = anonymized(stanza, |child| child.is("error", ns::CLIENT));
            let error = Stanza::from_parts(stanza.kind(), Some(address.into()), None, element);
            self.draft.routed.extend(author.clients().map(|client| error.with_to(client.clone())));
        }
    }

    /// Forwards the invitations in a message, or the refusal of one.
    pub(super) fn forward_invitations(&mut self, incoming: &Incoming<'_>) -> Handled {
        let children =
            incoming.stanza.element().get_child("x", ns::MUC_USER).into_iter().flat_map(Element::children);
        let requests: Vec<_> =
            children.filter(|child| matches!(child.name(), "invite" | "decline")).collect();
        if requests.is_empty() {
            return Err(bad_request("a message to all occupants needs the type groupchat"));
        }
        require(
            requests.len() <= MAX_ITEMS,
            StanzaCondition::PolicyViolation,
            "too many invitations at once",
        )?;
        let is_banned = self.authority(&incoming.sender) == Affiliation::Outcast;
        require(!is_banned, StanzaCondition::Forbidden, "you are banned from this room")?;
        for request in requests {
            let to =
                request.attr("to").and_then(|to| Jid::new(to).ok()).ok_or(StanzaCondition::JidMalformed)?;
            let reason = reason_in(request)?;
            let forwarded = Element::builder(request.name(), ns::MUC_USER)
                .set(name!("from"), incoming.sender.user.as_str())
                .append_all(reason.as_deref().map(|reason| text_element("reason", ns::MUC_USER, reason)))
                .append_all(request.get_child("continue", ns::MUC_USER).cloned())
                .build();
            self.limit_rate(incoming)?;
            let children = match request.name() {
                "invite" => self.invite(incoming, &to, forwarded, reason.as_deref())?,
                // Without an error, which would tell strangers who is in the room.
                _ if !self.is_possible_inviter(&to.to_bare()) => continue,
                _ => vec![muc::user_element([forwarded], &[])],
            };
            let message = self.own_message(MessageType::Normal, children);
            let mut element = message.element().clone();
            incoming.stanza.id().into_iter().for_each(|id| element.set(name!("id"), id));
            self.draft.routed.push(Stanza::from_parts(
                message.kind(),
                message.from().cloned(),
                Some(to),
                element,
            ));
        }
        Ok(())
    }

    fn is_possible_inviter(&self, user: &BareJid) -> bool {
        self.affiliation(user) >= Affiliation::Admin
            || self.occupants.values().any(|occupant| occupant.user == *user)
    }

    /// Returns the content of an invitation. In a members-only room, the invitee becomes a member (§9.5).
    fn invite(
        &mut self,
        incoming: &Incoming<'_>,
        to: &Jid,
        invitation: Element,
        reason: Option<&str>,
    ) -> Handled<Vec<Element>> {
        let is_admin = self.authority(&incoming.sender) >= Affiliation::Admin;
        if !is_admin {
            self.sending_occupant(&incoming.sender)?;
        }
        if self.settings.options.is_members_only {
            let is_allowed = is_admin || self.settings.options.members_invite;
            require(is_allowed, StanzaCondition::Forbidden, "only admins can invite to this room")?;
            if self.affiliation(&to.to_bare()) == Affiliation::None {
                self.change_affiliations(&[AffiliationChange::new(to.to_bare(), Affiliation::Member)], None)?;
            }
        }
        let password = self.settings.options.password.as_deref();
        // For clients that know only XEP-0249.
        let direct = Element::builder("x", ns::DIRECT_INVITATION)
            .set(name!("jid"), self.jid.as_str())
            .attr(name!("password").to_owned(), password)
            .attr(name!("reason").to_owned(), reason);
        let password = password.map(|password| text_element("password", ns::MUC_USER, password));
        Ok(vec![muc::user_element([invitation].into_iter().chain(password), &[]), direct.build()])
    }

    /// The id under which the request `id` of `client` is forwarded to `target`. It leads the answer back without any state, and only
    /// the room can make it: a tag, the length of the target's nickname, the nickname, and the original id.
    fn forwarded_id(&self, client: &Jid, target: &Occupant, id: &str) -> String {
        let parts = ["request", client.as_str(), target.user.as_str(), id].map(str::as_bytes);
        format!(
            "{}:{}:{}{id}",
            StanzaId::derived(&self.settings.secret, &parts),
            target.nick().len(),
            target.nick()
        )
    }

    /// Handles a request to an occupant.
    pub(super) fn forward_request(&mut self, incoming: &Incoming<'_>, nick: &str) -> Handled {
        let Incoming { stanza, sender, .. } = incoming;
        let is_about = |namespace| stanza.payload().is_some_and(|payload| payload.has_ns(namespace));
        let asker = match self.sending_occupant(sender) {
            // §6.6.
            Err(_) if is_about(ns::DISCO_INFO) || is_about(ns::DISCO_ITEMS) => {
                Err(bad_request("you are not in the room"))
            }
            result => result,
        }?;
        if asker.nick() == nick && is_about(ns::PING) {
            // XEP-0410 §3.3.
            self.answer(incoming, stanza.result(None));
            return Ok(());
        }
        let (target, id) = (self.occupant_named(nick)?, stanza.id().unwrap_or_default());
        limit_size("the id of a request", id.len(), MAX_ID_BYTES)?;
        // The account has the vCard, not the client.
        let is_for_account = is_about(ns::VCARD) && stanza.kind() == Kind::Iq(IqType::Get);
        let to = if is_for_account {
            Some(target.user.clone().into())
        } else {
            target.clients().next_back().cloned()
        };
        let mut element = filtered(stanza, |_| true);
        element.set(name!("id"), self.forwarded_id(&sender.jid, target, id));
        self.draft.routed.push(Stanza::from_parts(
            stanza.kind(),
            Some(asker.address.clone().into()),
            to,
            element,
        ));
        Ok(())
    }

    /// Returns an answer to the client that has asked. Others are dropped (RFC 6120 §8.2.3).
    pub(super) fn forward_answer(&mut self, incoming: &Incoming<'_>) {
        let answer = || {
            let forwarded_id = incoming.stanza.id()?;
            let (length, rest) = forwarded_id.split_once(':')?.1.split_once(':')?;
            let (nick, id) = rest.split_at_checked(length.parse().ok()?)?;
            let target = self.occupants.get(nick).filter(|target| target.user == incoming.sender.user)?;
            let mut clients = self.occupants.get(incoming.nick()?)?.clients();
            let client = clients.find(|client| self.forwarded_id(client, target, id) == forwarded_id)?;
            let mut element = anonymized(incoming.stanza, |_| true);
            element.set(name!("id"), id);
            Some(Stanza::from_parts(
                incoming.stanza.kind(),
                Some(target.address.clone().into()),
                Some(client.clone()),
                element,
            ))
        };
        let answer = answer();
        self.draft.routed.extend(answer);
    }
}
