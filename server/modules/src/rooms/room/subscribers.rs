//! PURE: who can subscribe to the room (MucSub), and when a subscription ends.
//!
//! A subscription belongs to the membership of a local user, so whatever ends that ends the subscription too.

use std::collections::HashSet;

use althing_proto::jid::{BareJid, Jid};
use althing_proto::muc::{Affiliation, Role};
use althing_proto::ns;
use althing_proto::stanza::{IqType, Kind, Stanza, StanzaCondition, StanzaError};
use althing_proto::xml::Element;

use super::notices::PendingNotice;
use super::occupants::{Cause, Review};
use super::rights::{AffiliationChange, Membership, UNAPPROVED};
use super::{Handled, Incoming, Room, Sender, bad_request, require, text_element};
use crate::rooms::options::Options;
use crate::rooms::subscriptions::{MUCSUB, Node, Subscriber, Subscription};

/// The party that asks for a subscription.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Requester {
    User,
    Moderator,
    Operator,
}

/// The payload of a MucSub request.
pub(super) fn subscription_request(stanza: &Stanza) -> Option<&Element> {
    stanza.payload().filter(|payload| payload.has_ns(MUCSUB))
}

/// The user whom a request concerns.
fn user_in(request: &Element, sender: &Sender) -> Handled<BareJid> {
    match request.attr("jid").filter(|jid| !jid.is_empty()) {
        Some(jid) => Ok(Jid::new(jid).map_err(|_| StanzaCondition::JidMalformed)?.into_bare()),
        None => Ok(sender.user.clone()),
    }
}

/// The user whom a stanza subscribes, and who therefore needs an account.
pub(crate) fn subscribed_user(incoming: &Incoming<'_>) -> Option<BareJid> {
    if incoming.stanza.kind() != Kind::Iq(IqType::Set) {
        return None;
    }
    let request = subscription_request(incoming.stanza).filter(|request| request.name() == "subscribe")?;
    user_in(request, &incoming.sender).ok()
}

/// The request to join (§7.2.5) with the password of a request to subscribe.
fn join_request(request: &Element) -> Element {
    let child = request.get_child("password", MUCSUB).map(Element::text);
    let password = request.attr("password").or(child.as_deref());
    Element::builder("x", ns::MUC)
        .append_all(password.map(|password| text_element("password", ns::MUC, password)))
        .build()
}

impl Room {
    pub(super) fn subscription_of(&self, user: &BareJid) -> Option<&Subscription> {
        self.members.get(user)?.subscription.as_ref()
    }

    /// Whether a user has a subscription that no block list or domain isolation overrides.
    pub(crate) fn is_subscriber(&self, user: &BareJid) -> bool {
        self.subscribers.contains(user) && self.affiliation(user) >= Affiliation::Member
    }

    /// Whether a user is alerted of messages by their events, and needs no other notification.
    pub(super) fn is_subscribed_to_messages(&self, user: &BareJid) -> bool {
        self.subscribers.contains(user)
            && self.subscription_of(user).is_some_and(|it| it.nodes.contains(&Node::Messages))
    }

    /// Whether users can subscribe.
    pub(crate) fn offers_subscriptions(&self) -> bool {
        self.settings.options.allows_subscriptions
    }

    /// The user who is in the room or has subscribed under this nickname.
    pub(super) fn user_named(&self, nick: &str) -> Handled<&BareJid> {
        let subscriber = || self.reserved.get(nick).filter(|user| self.is_subscriber(user));
        self.occupant_named(nick).map(|occupant| &occupant.user).or_else(|error| subscriber().ok_or(error))
    }

    /// The address and the role of the sender of a message, who has to be an occupant or a subscriber.
    pub(super) fn speaker(&self, sender: &Sender) -> Handled<(Jid, Role)> {
        match self.sending_occupant(sender) {
            Ok(occupant) => Ok((occupant.address.clone().into(), occupant.role)),
            Err(_) if self.is_subscriber(&sender.user) => self.author(sender),
            Err(error) => Err(error),
        }
    }

    /// Handles a [`subscription_request`].
    pub(super) fn receive_subscription_request(&mut self, incoming: &Incoming<'_>) -> Handled {
        let Incoming { stanza, sender, .. } = incoming;
        let request = stanza.payload().ok_or(StanzaCondition::BadRequest)?;
        let payload = match (stanza.kind() == Kind::Iq(IqType::Set), request.name()) {
            (true, _) if incoming.is_repeated => return Ok(()),
            (true, "subscribe") => Some(self.subscribe_on_request(incoming, request)?),
            _ if !self.exists_for(sender) => return Err(self.absence()),
            (true, "unsubscribe") => {
                let user = self.permitted_user(request, sender)?;
                self.end_subscription(&user);
                None
            }
            (false, "subscriptions") => Some(self.list_subscribers(sender)?),
            _ => {
                return Err(bad_request(
                    "expected a request to subscribe, unsubscribe or list subscriptions",
                ));
            }
        };
        self.answer(stanza, stanza.result(payload));
        Ok(())
    }

    /// The user whom a request concerns, if its sender may decide for that user. The ranks are those of a kick (§8.2).
    fn permitted_user(&self, request: &Element, sender: &Sender) -> Handled<BareJid> {
        let user = user_in(request, sender)?;
        let is_permitted = user == sender.user
            || self.is_moderator(sender)
                && self.affiliation(&user) <= self.authority(sender).max(Affiliation::Member);
        let text = "only moderators can change the subscriptions of others, up to their own affiliation";
        require(is_permitted, StanzaCondition::Forbidden, text)?;
        Ok(user)
    }

    fn subscribe_on_request(&mut self, incoming: &Incoming<'_>, request: &Element) -> Handled<Element> {
        let sender = &incoming.sender;
        if !self.is_absent() {
            if !self.exists_for(sender) {
                return Err(self.absence());
            }
            self.check_subscriptions_offered()?;
        }
        let user = self.permitted_user(request, sender)?;
        let requester = if user == sender.user { Requester::User } else { Requester::Moderator };
        if requester == Requester::User {
            // Before the password is checked, so that it limits guesses too.
            self.limit_rate(incoming)?;
        }
        let nodes = Node::parse_all(request.children().filter_map(|event| event.attr("node")));
        let nick = request.attr("nick").unwrap_or_default().to_owned();
        let subscriber = self.checked_subscriber(Subscriber { user, nick, nodes })?;
        require(
            incoming.found.has_account,
            StanzaCondition::NotAllowed,
            "only registered users can subscribe",
        )?;
        if self.is_absent() {
            self.create_for_subscriber(sender)?;
        } else if !self.is_subscriber(&subscriber.user) {
            let user = subscriber.user.clone();
            let applicant = Sender {
                jid: user.clone().into(),
                user,
                session: None,
                is_operator: false,
                may_create: false,
            };
            self.check_admission(&applicant, &join_request(request), &subscriber.nick)?;
        }
        self.check_subscribers(std::slice::from_ref(&subscriber), requester)?;

        // Administrators of the service act for a back end, like the API.
        let objections = &incoming.found.objections;
        let is_refused =
            objections.has_unsubscribed && !self.is_subscriber(&subscriber.user) && !sender.is_operator;
        let text = "this user has unsubscribed from the room: send an invitation instead";
        require(!is_refused, StanzaCondition::NotAcceptable, text)?;

        // A blocked request has the same response as any other, just as a blocked message causes no error.
        let response = subscriber.to_element("subscribe", None);
        if !objections.is_blocked {
            self.add_subscriber(subscriber, requester);
        }
        Ok(response)
    }

    /// Apps create their rooms by subscribing, and never submit a configuration.
    fn create_for_subscriber(&mut self, sender: &Sender) -> Handled {
        if self.tombstone.as_ref().is_some_and(|it| it.destroyer.as_ref() != Some(&sender.user)) {
            return Err(self.absence());
        }
        let text = "the room does not exist, and you cannot create it";
        require(sender.may_create, StanzaCondition::NotAllowed, text)?;
        self.create(&sender.user, !sender.is_operator)?;
        self.configure(Options { allows_subscriptions: true, ..self.settings.options.clone() });
        Ok(())
    }

    fn check_subscriptions_offered(&self) -> Handled {
        let text = "this room has no subscriptions: its owner can turn on allow_subscription";
        require(self.offers_subscriptions(), StanzaCondition::NotAllowed, text)
    }

    /// The subscriber with its nickname as the room uses it, if such a user can subscribe at all.
    fn checked_subscriber(&self, subscriber: Subscriber) -> Handled<Subscriber> {
        let user = &subscriber.user;
        let is_local = user.node().is_some() && self.facts.config.serves(user.domain().as_str());
        require(is_local, StanzaCondition::NotAllowed, "only users of this server can subscribe")?;
        require(!self.facts.bots.contains(user), StanzaCondition::NotAllowed, "a bot cannot subscribe")?;
        if self.affiliation(user) == Affiliation::Outcast {
            return Err(StanzaError::new(
                StanzaCondition::Forbidden,
                format!("{user} is banned from this room"),
            ));
        }
        let nick = self.address_for(&subscriber.nick)?.resource().as_str().to_owned();
        Ok(Subscriber { nick, ..subscriber })
    }

    /// Subscribes users for an operator, all or none. They need neither a membership nor the password.
    pub(super) fn subscribe_for_operator(&mut self, subscribers: Vec<Subscriber>) -> Handled {
        self.check_subscriptions_offered()?;
        let checked = subscribers.into_iter().map(|subscriber| self.checked_subscriber(subscriber));
        let subscribers = checked.collect::<Handled<Vec<_>>>()?;
        self.check_subscribers(&subscribers, Requester::Operator)?;

        for subscriber in subscribers {
            self.add_subscriber(subscriber, Requester::Operator);
        }
        Ok(())
    }

    /// Refuses subscribers whose nicknames are taken, or for whom the room has no capacity.
    fn check_subscribers(&self, subscribers: &[Subscriber], requester: Requester) -> Handled {
        let users: HashSet<_> = subscribers.iter().map(|subscriber| &subscriber.user).collect();
        require(users.len() == subscribers.len(), StanzaCondition::BadRequest, "a user is listed twice")?;
        let reservation = |Subscriber { user, nick, .. }: &Subscriber| AffiliationChange {
            nick: Some(nick.clone()),
            ..AffiliationChange::new(user.clone(), Affiliation::Member)
        };
        self.check_affiliations(&Vec::from_iter(subscribers.iter().map(reservation)))?;
        let config = &self.facts.config;
        // As with registrations, strangers must leave space for the admins' bans.
        let has_capacity = requester != Requester::User
            || self.members.len() < config.rooms.affiliations / 2
            || users.iter().all(|user| self.has_affiliation(user));
        require(
            has_capacity,
            StanzaCondition::ResourceConstraint,
            "the room has too many members (half of rooms.affiliations)",
        )?;
        let added = users.iter().filter(|user| !self.subscribers.contains(**user)).count();
        let limit = config.rooms.subscribers;
        if added > 0 && self.subscribers.len() + added > limit {
            let text = format!("a room can have at most {limit} subscribers (rooms.subscribers)");
            return Err(StanzaError::new(StanzaCondition::ResourceConstraint, text));
        }
        Ok(())
    }

    fn add_subscriber(&mut self, Subscriber { user, nick, nodes }: Subscriber, requester: Requester) {
        let present = self.roles_of(&user);
        // Subscribing must not be a way around a moderator's decision.
        let is_muted = !self.mutes.contains_key(&user)
            && self.default_role(&user) > Role::Visitor
            && present.iter().any(|(_, role)| *role == Role::Visitor);
        let is_new = self.affiliation(&user) < Affiliation::Member;

        let mut member = match self.take_member(&user) {
            Some(member) if !is_new => member,
            _ => Membership {
                // Only an operator gets this far in a members-only room, where an unapproved membership is void.
                reason: (!self.settings.options.is_members_only).then(|| UNAPPROVED.to_owned()),
                ..Membership::new(user.clone(), Affiliation::Member)
            },
        };
        if member.subscription.is_none() {
            let subscriber = Subscriber { user: user.clone(), nick: nick.clone(), nodes: nodes.clone() };
            self.notices.push_back(PendingNotice::Subscribed(subscriber));
        }
        member.subscription = Some(match member.subscription.take() {
            Some(earlier) => Subscription { nodes, ..earlier },
            None => {
                Subscription { nodes, owns_membership: is_new, owns_nick: member.nick.is_none(), is_muted }
            }
        });
        member.nick = Some(nick);
        self.put_member(member);

        match requester {
            Requester::Moderator if is_new && present.is_empty() => self.unlist_for(&user),
            Requester::Moderator => {}
            Requester::User | Requester::Operator => self.list_for(&user),
        }
        self.end_subscribed_follower(&user);
        if is_new {
            present.iter().for_each(|(nick, role)| self.set_role(nick, *role, &Cause::default()));
            self.reviews.push_back(Review::Affiliation(user));
        }
    }

    /// Ends a subscription, if there is one, with the membership and the reservation that it has created.
    pub(super) fn end_subscription(&mut self, user: &BareJid) {
        let Some(subscription) = self.subscription_of(user).cloned() else { return };
        if subscription.owns_membership && !self.roles_of(user).is_empty() {
            return self.change_affiliation(&AffiliationChange::new(user.clone(), Affiliation::None), None);
        }
        let Some(member) = self.take_member(user) else { return };
        self.queue_unsubscribed_notice(member.subscriber());
        if subscription.owns_membership {
            // Without the notice of §18.1: the user has never asked for a membership.
            self.list_for(user);
            self.reviews.push_back(Review::Affiliation(user.clone()));
        } else {
            let nick = if subscription.owns_nick { None } else { member.nick };
            self.put_member(Membership { nick, subscription: None, ..member });
        }
    }

    /// Ends the subscriptions that the configuration no longer permits. All end in this step, so a failover cannot leave any.
    pub(super) fn review_subscriptions(&mut self, old: &Options) {
        let options = &self.settings.options;
        let has_new_password = options.password.is_some() && options.password != old.password;
        let must_end = |user: &&BareJid| {
            !options.allows_subscriptions || has_new_password && self.affiliation(user) < Affiliation::Owner
        };
        let ended: Vec<_> = self.subscribers.iter().filter(must_end).cloned().collect();
        ended.iter().for_each(|user| self.end_subscription(user));
    }

    /// The ban of a domain spares its members (§9.2), but not those who have only subscribed.
    pub(super) fn end_subscriptions_of_banned_domains(&mut self) {
        let must_end = |user: &&BareJid| {
            self.subscription_of(user).is_some_and(|it| it.owns_membership)
                && self
                    .members
                    .get(&BareJid::from_parts(None, user.domain()))
                    .is_some_and(Membership::is_banned)
        };
        let ended: Vec<_> = self.subscribers.iter().filter(must_end).cloned().collect();
        ended.iter().for_each(|user| self.end_subscription(user));
    }

    /// Gives an occupant or subscriber the role that a moderator has chosen. A kick ends a subscription, and a mute lasts.
    pub(super) fn impose_role(&mut self, nick: &str, role: Role, cause: &Cause<'_>) {
        let Ok(user) = self.user_named(nick).cloned() else { return };
        let concerns_all_nicks = self.record_voice(&user, role) || !self.occupants.contains_key(nick);
        if role != Role::None {
            self.set_subscription_muted(&user, role == Role::Visitor);
        }

        let highest = if self.settings.options.is_read_only { Role::Visitor } else { Role::Participant };
        self.set_role(nick, if role == Role::Moderator { role } else { role.min(highest) }, cause);
        if concerns_all_nicks {
            // The user may be in the room under other nicknames. A moderator among them has to be named itself.
            for (other, current) in self.roles_of(&user) {
                if other != nick && current < Role::Moderator {
                    self.set_role(&other, role.min(highest), cause);
                }
            }
        }
        if role == Role::None {
            self.end_subscription(&user);
        }
    }

    pub(super) fn set_subscription_muted(&mut self, user: &BareJid, is_muted: bool) {
        if self.subscription_of(user).is_some_and(|it| it.is_muted != is_muted)
            && let Some(mut member) = self.take_member(user)
        {
            member.subscription.iter_mut().for_each(|it| it.is_muted = is_muted);
            self.put_member(member);
        }
    }

    /// Refuses a role that a subscriber could not keep without being in the room.
    pub(super) fn check_role_of_absent(&self, user: &BareJid, role: Role) -> Handled {
        let text = "this subscriber is not in the room: make the user an admin instead";
        require(role != Role::Moderator, StanzaCondition::NotAllowed, text)?;
        let needs_approval = self.settings.options.is_moderated
            && self.members.get(user).is_some_and(Membership::is_unapproved);
        let text = "this subscriber is not in the room: make the user a member instead";
        require(role != Role::Participant || !needs_approval, StanzaCondition::NotAllowed, text)
    }

    fn list_subscribers(&self, sender: &Sender) -> Handled<Element> {
        let is_moderator = self.is_moderator(sender);
        let text = "only subscribers and moderators can read this list";
        require(is_moderator || self.is_subscriber(&sender.user), StanzaCondition::Forbidden, text)?;
        let shows_addresses = is_moderator || self.settings.options.is_non_anonymous;
        let mut subscribers: Vec<_> =
            self.subscribers.iter().filter_map(|user| self.members.get(user)?.subscriber()).collect();
        // The order of the addresses would be a hint at them.
        subscribers.sort_by(|first, second| first.nick.cmp(&second.nick));
        let entry = |it: &Subscriber| it.to_element("subscription", shows_addresses.then_some(&it.user));
        Ok(Element::builder("subscriptions", MUCSUB).append_all(subscribers.iter().map(entry)).build())
    }
}
