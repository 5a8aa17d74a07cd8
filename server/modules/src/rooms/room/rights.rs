//! PURE: roles and affiliations: who can change them, and what follows (§5, §8.2 to §9.8, §10.3 to §10.8).

use std::collections::{BTreeSet, HashSet};
use std::time::Duration;

use serde::{Deserialize, Serialize};

use althing_cluster::wire::{self, WireError};
use althing_proto::jid::{BareJid, Jid};
use althing_proto::muc::{self, Affiliation, Role, Status};
use althing_proto::ns;
use althing_proto::stanza::{MessageType, StanzaCondition};
use althing_proto::xml::build::BuilderExt;
use althing_proto::xml::{Element, name};

use super::occupants::{Cause, Occupant, Review};
use super::{Handled, Room, Sender, bad_request, limit_size, require, text_element};
use crate::rooms::operator::OccupantDetails;
use crate::rooms::subscriptions::{Subscriber, Subscription};

/// Maximum number of changes in one request.
pub(super) const MAX_ITEMS: usize = 100;
/// Maximum size of a reason in bytes.
const MAX_REASON_BYTES: usize = 1_024;
/// Maximum size of the hats of a user in bytes.
const MAX_HATS_BYTES: usize = 1_024;

/// The reason of a membership that its user has obtained alone, by registering with an open room. Admins see it in the list, and
/// replace it by confirming the membership. Stored members have this text, so it never changes.
pub(super) const UNAPPROVED: &str = "Registered without approval";

/// The affiliation and subscription of a user. The store has it in this form, so the fields never change.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Membership {
    /// The user, or a banned domain.
    pub user: BareJid,
    /// The affiliation.
    pub affiliation: Affiliation,
    /// The nickname that is reserved for the user.
    pub nick: Option<String>,
    /// The reason that was given for the affiliation.
    pub reason: Option<String>,
    /// The titles that the others see.
    pub hats: Vec<Hat>,
    /// The user's subscription (MucSub). In [the row](Self::from_row) it follows the other fields, if there is one.
    #[serde(skip)]
    pub subscription: Option<Subscription>,
}

/// A title of a user in a room (XEP-0317).
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Hat {
    /// Identifies the hat.
    pub uri: String,
    /// The text that clients show.
    pub title: String,
}

impl Membership {
    pub(super) fn new(user: BareJid, affiliation: Affiliation) -> Self {
        Membership { user, affiliation, nick: None, reason: None, hats: Vec::new(), subscription: None }
    }

    /// Reads the row of an affiliation.
    ///
    /// # Errors
    /// The row is damaged.
    pub fn from_row(row: &[u8]) -> Result<Self, WireError> {
        let (member, rest) = wire::decode_first::<Membership>(row)?;
        let subscription = (!rest.is_empty()).then(|| wire::decode(rest)).transpose()?;
        Ok(Membership { subscription, ..member })
    }

    pub(super) fn to_row(&self) -> Result<Vec<u8>, WireError> {
        match &self.subscription {
            Some(subscription) => wire::encode(&(self, subscription)),
            None => wire::encode(self),
        }
    }

    /// The member as a subscriber, if it is one.
    pub fn subscriber(&self) -> Option<Subscriber> {
        let nodes = self.subscription.as_ref()?.nodes.clone();
        Some(Subscriber { user: self.user.clone(), nick: self.nick.clone()?, nodes })
    }

    pub(super) fn is_banned(&self) -> bool {
        self.affiliation == Affiliation::Outcast
    }

    /// Whether the user is a member only by its own registration. That brings no rights that an admin would have to grant.
    pub(in crate::rooms) fn is_unapproved(&self) -> bool {
        self.affiliation == Affiliation::Member && self.reason.as_deref() == Some(UNAPPROVED)
    }

    /// XEP-0317 §3.1.
    pub(super) fn hats_element(&self) -> Option<Element> {
        let hat = |hat: &Hat| {
            Element::builder("hat", ns::HATS).set(name!("uri"), &hat.uri).set(name!("title"), &hat.title)
        };
        (!self.hats.is_empty())
            .then(|| Element::builder("hats", ns::HATS).append_all(self.hats.iter().map(hat)).build())
    }

    fn item(&self, namespace: &str, shows_reason: bool) -> Element {
        let reason = if shows_reason { self.reason.as_deref() } else { None };
        Element::builder("item", namespace)
            .set(name!("affiliation"), self.affiliation.name())
            .set(name!("jid"), self.user.as_str())
            .attr(name!("nick").to_owned(), self.nick.as_deref())
            .append_all(reason.map(|text| text_element("reason", namespace, text)))
            .build()
    }
}

impl OccupantDetails {
    pub(in crate::rooms) fn of(occupant: &Occupant) -> Self {
        OccupantDetails {
            nick: occupant.nick().to_owned(),
            role: occupant.role,
            clients: occupant.clients().map(ToString::to_string).collect(),
        }
    }

    /// Reads the row of an occupant.
    pub(in crate::rooms) fn decode(row: &[u8]) -> Result<Self, WireError> {
        Ok(Self::of(&wire::decode(row)?))
    }
}

/// A requested affiliation.
pub(super) struct AffiliationChange {
    pub(super) user: BareJid,
    pub(super) affiliation: Affiliation,
    /// The nickname to reserve. An empty one ends the reservation, and `None` keeps it.
    pub(super) nick: Option<String>,
    pub(super) reason: Option<String>,
    /// Whether the user has asked for it. Leaving a room is no removal.
    pub(super) is_own: bool,
}

impl AffiliationChange {
    pub(super) fn new(user: BareJid, affiliation: Affiliation) -> Self {
        AffiliationChange { user, affiliation, nick: None, reason: None, is_own: false }
    }
}

/// A requested role.
struct RoleChange {
    nick: String,
    role: Role,
    reason: Option<String>,
}

pub(super) fn check_reason(reason: Option<String>) -> Handled<Option<String>> {
    limit_size("a reason", reason.as_ref().map_or(0, String::len), MAX_REASON_BYTES)?;
    Ok(reason.filter(|reason| !reason.is_empty()))
}

/// The text of the child `<reason/>`.
pub(super) fn reason_in(element: &Element) -> Handled<Option<String>> {
    check_reason(element.children().find(|child| child.name() == "reason").map(Element::text))
}

/// The subject of an `<item/>` in a request.
enum Rank {
    Role(Role),
    Affiliation(Affiliation),
}

/// §17.4: an item has either a role or an affiliation.
fn rank_in(item: &Element) -> Handled<Rank> {
    let rank = match (item.attr("role"), item.attr("affiliation")) {
        (Some(role), None) => Role::from_name(role).map(Rank::Role),
        (None, Some(affiliation)) => Affiliation::from_name(affiliation).map(Rank::Affiliation),
        _ => None,
    };
    rank.ok_or_else(|| bad_request("an item needs either a valid role or a valid affiliation"))
}

fn items_in(query: &Element) -> Handled<Vec<&Element>> {
    let items: Vec<_> = query.children().filter(|child| child.is("item", ns::MUC_ADMIN)).collect();
    match items.len() {
        1..=MAX_ITEMS => Ok(items),
        _ => Err(bad_request(format!("a request needs 1 to {MAX_ITEMS} items"))),
    }
}

impl Room {
    /// The affiliation of a user. The ban of a domain applies to those who have none of their own (§9.2), and so does an
    /// entry of a block list. A registration that nobody has approved does not protect against the list.
    /// Domain isolation overrides every affiliation.
    pub(super) fn affiliation(&self, user: &BareJid) -> Affiliation {
        if self.facts.config.separates(self.jid.domain().as_str(), user.domain().as_str()) {
            return Affiliation::Outcast;
        }
        if self.facts.blocked.contains(user, &self.facts.config)
            && self.members.get(user).is_none_or(Membership::is_unapproved)
        {
            return Affiliation::Outcast;
        }
        let ban = || {
            self.members.get(&BareJid::from_parts(None, user.domain())).filter(|domain| domain.is_banned())
        };
        // Such a registration has ended with the change of the room, even if its row is still to be deleted.
        let is_void = |member: &Membership| self.settings.options.is_members_only && member.is_unapproved();
        self.members
            .get(user)
            .filter(|member| !is_void(member))
            .or_else(ban)
            .map_or(Affiliation::None, |member| member.affiliation)
    }

    /// The affiliation whose rights a sender has for requests.
    pub(super) fn authority(&self, sender: &Sender) -> Affiliation {
        if sender.is_operator { Affiliation::Owner } else { self.affiliation(&sender.user) }
    }

    /// Whether the sender has the rights of a moderator. Admins have them without entering.
    pub(super) fn is_moderator(&self, sender: &Sender) -> bool {
        self.authority(sender) >= Affiliation::Admin
            || self.occupant_of(&sender.jid).is_some_and(|occupant| occupant.role == Role::Moderator)
    }

    /// The role with which a user enters.
    pub(super) fn default_role(&self, user: &BareJid) -> Role {
        match self.role_by_affiliation(user) {
            Role::Participant if self.is_silenced(user) => Role::Visitor,
            role => role,
        }
    }

    /// §5.1.2.
    pub(super) fn role_by_affiliation(&self, user: &BareJid) -> Role {
        let options = &self.settings.options;
        match self.affiliation(user) {
            Affiliation::Owner | Affiliation::Admin => Role::Moderator,
            Affiliation::Outcast => Role::None,
            Affiliation::None if options.is_members_only => Role::None,
            Affiliation::None if options.is_moderated => Role::Visitor,
            Affiliation::Member
                if options.is_moderated && self.members.get(user).is_some_and(Membership::is_unapproved) =>
            {
                Role::Visitor
            }
            Affiliation::Member | Affiliation::None => Role::Participant,
        }
    }

    pub(super) fn take_member(&mut self, user: &BareJid) -> Option<Membership> {
        self.remember_affiliation(user);
        let member = self.members.remove(user)?;
        self.subscribers.remove(user);
        member.nick.iter().for_each(|nick| drop(self.reserved.remove(nick)));
        self.draft.changed_members.insert(user.clone());
        Some(member)
    }

    pub(super) fn put_member(&mut self, member: Membership) {
        self.remember_affiliation(&member.user);
        self.reserved.extend(member.nick.clone().map(|nick| (nick, member.user.clone())));
        self.subscribers.extend(member.subscription.is_some().then(|| member.user.clone()));
        self.draft.changed_members.insert(member.user.clone());
        self.members.insert(member.user.clone(), member);
    }

    pub(super) fn users_with(&self, affiliation: Affiliation) -> impl Iterator<Item = &Membership> {
        self.members.values().filter(move |member| member.affiliation == affiliation)
    }

    /// Answers a request for the users with a role or an affiliation.
    pub(super) fn list_rights(&self, sender: &Sender, query: &Element) -> Handled<Element> {
        let mut roles = BTreeSet::new();
        let mut affiliations = BTreeSet::new();
        let authority = self.authority(sender);
        let options = &self.settings.options;
        for item in items_in(query)? {
            let is_allowed = match rank_in(item)? {
                Rank::Role(role) => {
                    roles.insert(role);
                    self.is_moderator(sender)
                }
                Rank::Affiliation(affiliation) => {
                    affiliations.insert(affiliation);
                    authority
                        >= match affiliation {
                            Affiliation::Outcast | Affiliation::None => Affiliation::Admin,
                            // §9.5: members need the addresses of all others to encrypt for them.
                            _ if options.is_non_anonymous => Affiliation::Member,
                            Affiliation::Member => Affiliation::Admin,
                            Affiliation::Admin | Affiliation::Owner => Affiliation::Owner,
                        }
                }
            };
            require(is_allowed, StanzaCondition::Forbidden, "you cannot read this list")?;
        }

        let members = self.members.values().filter(|member| affiliations.contains(&member.affiliation));
        let occupants =
            self.occupants.values().filter(|occupant| roles.contains(&occupant.role)).map(|occupant| {
                Element::builder("item", ns::MUC_ADMIN)
                    .set(name!("nick"), occupant.nick())
                    .set(name!("role"), occupant.role.name())
                    .set(name!("affiliation"), self.affiliation(&occupant.user).name())
                    .attr(name!("jid").to_owned(), occupant.clients().next_back().map(Jid::as_str))
            });
        let members = members.map(|member| member.item(ns::MUC_ADMIN, authority >= Affiliation::Admin));
        Ok(Element::builder("query", ns::MUC_ADMIN).append_all(members).append_all(occupants).build())
    }

    /// Makes all changes of a request, or none (§9.2).
    pub(super) fn change_rights(&mut self, sender: &Sender, query: &Element) -> Handled {
        require(
            self.is_moderator(sender),
            StanzaCondition::Forbidden,
            "only moderators can change roles and affiliations",
        )?;

        let mut roles = Vec::new();
        let mut affiliations = Vec::new();
        for item in items_in(query)? {
            match rank_in(item)? {
                Rank::Role(role) => roles.push(self.read_role_change(sender, item, role)?),
                Rank::Affiliation(affiliation) => {
                    affiliations.push(self.read_affiliation_change(sender, item, affiliation)?)
                }
            }
        }
        // §17.4. A role was checked against the old affiliation, so a new admin could lose its voice.
        let mut targets = roles.iter().filter_map(|change| self.user_named(&change.nick).ok());
        if targets.any(|target| affiliations.iter().any(|change| change.user == *target)) {
            return Err(bad_request(
                "a request can change either the role or the affiliation of a user, not both",
            ));
        }

        let actor = self.nicks.get(&sender.jid).cloned();
        self.change_affiliations(&affiliations, actor.as_deref())?;
        if sender.is_operator {
            affiliations.iter().for_each(|change| self.list_for(&change.user));
        }
        for RoleChange { nick, role, reason } in roles {
            let cause = Cause { actor: actor.as_deref(), reason: reason.as_deref(), ..Cause::default() };
            self.impose_role(
                &nick,
                role,
                &if role == Role::None { cause.with(Status::Kicked) } else { cause },
            );
        }
        Ok(())
    }

    fn read_role_change(&self, sender: &Sender, item: &Element, role: Role) -> Handled<RoleChange> {
        let nick = item.attr("nick").ok_or_else(|| bad_request("a role change requires a nickname"))?;
        let target = self.user_named(nick)?;
        let current = match self.occupants.get(nick) {
            Some(occupant) => occupant.role,
            None => self.check_role_of_absent(target, role).map(|()| self.default_role(target))?,
        };
        // A membership that comes only from subscribing must not put a user above a moderator without one.
        let is_only_subscriber = self.subscription_of(target).is_some_and(|it| it.owns_membership);
        let other = if is_only_subscriber { Affiliation::None } else { self.affiliation(target) };
        let own = self.authority(sender);

        let is_allowed = match role {
            // §8.2.
            Role::None => other <= own,
            // §8.4.
            Role::Visitor => other < Affiliation::Admin && other < own,
            // §9.7.
            Role::Participant => other < Affiliation::Admin,
            Role::Moderator => true,
        };
        require(
            is_allowed,
            StanzaCondition::NotAllowed,
            "the affiliation of this occupant is too high for that",
        )?;
        // §9.6, §9.7.
        let is_allowed = own >= Affiliation::Admin || role != Role::Moderator && current != Role::Moderator;
        require(is_allowed, StanzaCondition::Forbidden, "only admins can appoint and remove moderators")?;
        self.check_voice_change(target, current, role)?;
        Ok(RoleChange { nick: nick.to_owned(), role, reason: reason_in(item)? })
    }

    fn read_affiliation_change(
        &self,
        sender: &Sender,
        item: &Element,
        affiliation: Affiliation,
    ) -> Handled<AffiliationChange> {
        let own = self.authority(sender);
        require(
            own >= Affiliation::Admin,
            StanzaCondition::Forbidden,
            "only admins can change affiliations",
        )?;

        let (user, nick) = match (item.attr("jid"), item.attr("nick")) {
            (Some(jid), nick) => {
                (Jid::new(jid).map_err(|_| StanzaCondition::JidMalformed)?.into_bare(), nick)
            }
            (None, Some(nick)) => (self.user_named(nick)?.clone(), None),
            (None, None) => return Err(bad_request("an affiliation change requires an address")),
        };

        let is_separated = self.facts.config.separates(self.jid.domain().as_str(), user.domain().as_str());
        require(
            !is_separated || affiliation < Affiliation::Member,
            StanzaCondition::NotAllowed,
            "users of that domain cannot enter this room",
        )?;
        let is_own = user == sender.user;
        let is_ban = affiliation == Affiliation::Outcast;
        // §9.1.
        require(!(is_own && is_ban), StanzaCondition::Conflict, "you cannot ban yourself")?;
        if own < Affiliation::Owner {
            let text = "only owners can appoint and remove admins and owners";
            let condition = if is_ban { StanzaCondition::NotAllowed } else { StanzaCondition::Forbidden };
            require(
                affiliation < Affiliation::Admin && (is_own || self.affiliation(&user) < Affiliation::Admin),
                condition,
                text,
            )?;
        }

        let nick = match nick {
            Some(nick) if !nick.is_empty() => Some(self.address_for(nick)?.resource().as_str().to_owned()),
            other => other.map(str::to_owned),
        };
        Ok(AffiliationChange { user, affiliation, nick, reason: reason_in(item)?, is_own })
    }

    /// Makes changes that their sender is entitled to, all or none. `actor` is its nickname.
    pub(super) fn change_affiliations(
        &mut self,
        changes: &[AffiliationChange],
        actor: Option<&str>,
    ) -> Handled {
        self.check_owner_stays(changes)?;
        self.check_affiliations(changes)?;
        self.apply_affiliations(changes, actor);
        Ok(())
    }

    /// §10.4.
    pub(super) fn check_owner_stays(&self, changes: &[AffiliationChange]) -> Handled {
        let mut owners: HashSet<_> = self.users_with(Affiliation::Owner).map(|owner| &owner.user).collect();
        let had_owner = !owners.is_empty();
        for change in changes {
            if change.affiliation == Affiliation::Owner {
                owners.insert(&change.user)
            } else {
                owners.remove(&change.user)
            };
        }
        require(
            !had_owner || !owners.is_empty(),
            StanzaCondition::Conflict,
            "the room needs an owner: appoint another one first",
        )
    }

    /// Checks the reserved nicknames, and `rooms.affiliations`.
    pub(super) fn check_affiliations(&self, changes: &[AffiliationChange]) -> Handled {
        let mut nicks = HashSet::new();
        let mut added = 0;
        for change in changes {
            added += usize::from(
                change.affiliation != Affiliation::None && !self.members.contains_key(&change.user),
            );
            if let Some(nick) = change
                .nick
                .as_deref()
                .filter(|nick| !nick.is_empty() && change.affiliation >= Affiliation::Member)
            {
                self.check_nick_owner(nick, &change.user)?;
                require(
                    nicks.insert(nick),
                    StanzaCondition::Conflict,
                    "two users cannot reserve the same nickname",
                )?;
            }
        }
        let has_capacity = added == 0 || self.members.len() + added <= self.facts.config.rooms.affiliations;
        require(
            has_capacity,
            StanzaCondition::ResourceConstraint,
            "the room has too many members and bans (rooms.affiliations)",
        )
    }

    pub(super) fn apply_affiliations(&mut self, changes: &[AffiliationChange], actor: Option<&str>) {
        if self.facts.stores_removals && changes.iter().any(|change| self.is_removal(change)) {
            self.record_removal();
        }

        changes.iter().for_each(|change| self.change_affiliation(change, actor));
        if changes.iter().any(|change| change.user.node().is_none()) {
            self.end_subscriptions_of_banned_domains();
            self.review_all();
        }
    }

    /// Whether a change bans somebody, or ends a membership at the request of somebody else.
    fn is_removal(&self, change: &AffiliationChange) -> bool {
        let old = self.members.get(&change.user).map_or(Affiliation::None, |member| member.affiliation);
        match change.affiliation {
            Affiliation::Outcast => old != Affiliation::Outcast,
            Affiliation::None => old >= Affiliation::Member && !change.is_own,
            Affiliation::Member | Affiliation::Admin | Affiliation::Owner => false,
        }
    }

    /// Voids the room in all invitation links so far. The value must differ from all earlier ones, whatever the clock does.
    fn record_removal(&mut self) {
        let earliest = self.settings.last_removal.map(|last| last.after(Duration::from_millis(1)));
        self.settings.last_removal = earliest.max(Some(self.facts.now));
        self.draft.has_new_settings = true;
    }

    pub(super) fn change_affiliation(&mut self, change: &AffiliationChange, actor: Option<&str>) {
        let AffiliationChange { user, affiliation, nick, reason, .. } = change;
        let old_role = self.default_role(user);
        let old = self.take_member(user).unwrap_or_else(|| Membership::new(user.clone(), Affiliation::None));
        let subscriber = old.subscriber();
        let mut member = Membership { reason: reason.clone(), ..Membership::new(user.clone(), *affiliation) };
        if *affiliation >= Affiliation::Member {
            member.nick = nick.clone().or(old.nick).filter(|nick| !nick.is_empty());
            member.hats = old.hats;
            // The membership no longer depends on the subscription, which in turn needs a nickname.
            if member.nick.is_some() {
                member.subscription = old.subscription.map(|it| Subscription {
                    owns_membership: false,
                    owns_nick: it.owns_nick && nick.is_none(),
                    ..it
                });
            }
        }

        if *affiliation != Affiliation::None {
            self.put_member(member.clone());
        }
        if *affiliation >= Affiliation::Admin {
            self.delete_mute(user);
            self.set_subscription_muted(user, false);
        }
        if member.subscription.is_none() {
            self.queue_unsubscribed_notice(subscriber);
        }
        if *affiliation < Affiliation::Member {
            self.list_for(user);
        } else if old.affiliation < Affiliation::Member && self.roles_of(user).is_empty() {
            self.unlist_for(user);
        }

        // The approval of a registration changes only the role.
        let role = self.default_role(user);
        if old.affiliation == *affiliation && role <= old_role {
            return;
        }
        let cause = Cause { actor, reason: reason.as_deref(), ..Cause::default() };
        let cause = match role {
            Role::None if self.affiliation(user) == Affiliation::Outcast => cause.with(Status::Banned),
            Role::None => cause.with(Status::MembershipRevoked),
            _ => cause,
        };
        let present = self.roles_of(user);
        let is_shown = present.iter().any(|(nick, _)| self.shown.contains(nick));
        for (nick, current) in &present {
            // A promotion takes no rights away, and a demotion gives none.
            self.set_role(
                nick,
                if *affiliation >= old.affiliation { role.max(*current) } else { role.min(*current) },
                &cause,
            );
        }

        if !is_shown && old.affiliation.max(*affiliation) >= Affiliation::Member {
            self.announce_affiliation(&member);
            self.queue_affiliation_notice(user, *affiliation);
        }
        if present.is_empty() && old.affiliation >= Affiliation::Member {
            // §18.1. Without the reason, so that nobody can write to strangers in this way.
            let notice = muc::user_element([member.item(ns::MUC_USER, false)], &[Status::AffiliationChanged]);
            self.draft.routed.push(self.own_message(MessageType::Headline, [notice]).with_to(user.clone()));
        }
    }

    /// §10.3: tells the clients in a non-anonymous room whom they have to encrypt for.
    pub(super) fn announce_affiliation(&mut self, member: &Membership) {
        if self.draft.outbox_load.is_overfull() {
            self.reviews.push_back(super::Review::Affiliation(member.user.clone()));
        } else if self.settings.options.is_non_anonymous {
            let notice = muc::user_element([member.item(ns::MUC_USER, false)], &[]);
            self.broadcast(self.own_message(MessageType::Normal, [notice]));
        }
    }

    /// The users that the occupants know as members.
    pub(crate) fn known_members(&self) -> impl Iterator<Item = &BareJid> {
        let are_known = self.settings.options.is_non_anonymous && !self.occupants.is_empty();
        self.members
            .values()
            .filter(move |member| are_known && !member.is_banned())
            .map(|member| &member.user)
    }

    /// The number of affiliations, including bans.
    pub(crate) fn affiliation_count(&self) -> usize {
        self.members.len()
    }

    /// Whether a user has an affiliation or a ban of its own.
    pub(crate) fn has_affiliation(&self, user: &BareJid) -> bool {
        self.members.contains_key(user)
    }

    /// Tells the occupants of a member whose affiliation has ended with its account.
    pub(crate) fn announce_deleted_member(&mut self, user: BareJid) {
        self.reviews.push_back(Review::Deleted(user));
    }

    /// The nicknames of a user in the room, each with its role.
    pub(super) fn roles_of(&self, user: &BareJid) -> Vec<(String, Role)> {
        let own = self.occupants.values().filter(|occupant| occupant.user == *user);
        own.map(|occupant| (occupant.nick().to_owned(), occupant.role)).collect()
    }

    pub(super) fn set_hats(&mut self, user: &BareJid, hats: Vec<Hat>) -> Handled {
        let bytes = hats.iter().map(|hat| hat.uri.len() + hat.title.len()).sum();
        limit_size("the list of hats", bytes, MAX_HATS_BYTES)?;
        let is_member = self.affiliation(user) >= Affiliation::Member;
        require(
            is_member,
            StanzaCondition::NotAllowed,
            "only members have hats: give the user an affiliation first",
        )?;
        if let Some(member) = self.take_member(user) {
            self.put_member(Membership { hats, ..member });
        }
        self.roles_of(user).iter().for_each(|(nick, role)| self.set_role(nick, *role, &Cause::default()));
        Ok(())
    }
}
