//! PURE: the creation (§10.1), configuration (§10.2) and destruction (§10.9) of a room, by its owners or by an operator.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use althing_base::runtime::percent;
use althing_proto::form::{Field, FieldKind, Form, FormKind};
use althing_proto::jid::{BareJid, Jid};
use althing_proto::muc::{self, Affiliation, Role, Status};
use althing_proto::ns;
use althing_proto::stanza::{MessageType, StanzaCondition, StanzaError};
use althing_proto::time::Timestamp;
use althing_proto::xml::build::BuilderExt;
use althing_proto::xml::{Element, name};
use althing_storage::{RoomChange, RoomTombstone};

use super::applications::form_in;
use super::messages::Subject;
use super::non_posts::NonPosts;
use super::occupants::Cause;
use super::rights::{AffiliationChange, Membership, check_reason, reason_in};
use super::{Handled, Requester, Room, Sender, bad_request, not_found, require, text_element};
use crate::rooms::operator::{Change, RoomOption, SubscriptionChange, Update, with_condition};
use crate::rooms::options::{FORM_TYPE, Options, PREFIX};
use crate::rooms::subscriptions::Node;

/// A new room that its owner has not configured opens with the default configuration after this time (§10.1.1).
const LOCK_TIMEOUT: Duration = Duration::from_mins(5);
const DAY: Duration = Duration::from_hours(24);

/// The part of a room that rarely changes. It is stored as JSON, so fields can be added.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Settings {
    pub(super) phase: Phase,
    pub(crate) options: Options,
    pub(crate) subject: Option<Subject>,
    /// The hash of the photo in the vCard (XEP-0486). It is empty after a photo was removed, so that returning occupants learn of that.
    pub(super) avatar: Option<String>,
    /// The user for whom the room counts against `rooms.created_per_user`.
    creator: Option<BareJid>,
    /// Whether an application has created the room. It then needs no owner, and stays without members.
    pub(crate) is_managed: bool,
    /// The ids of messages and occupants are derived from it.
    pub(crate) secret: [u8; 32],
    /// When the room was created, unless an earlier release did that. Its head can stem from an earlier room with this address.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) created: Option<Timestamp>,
    /// When somebody was last removed or banned. An invitation link records this value, and admits to the room only while it is
    /// the same. Nothing compares it with a clock.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) last_removal: Option<Timestamp>,
    /// The digest of the password that an import has set. A later import replaces only that password.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) imported_password: Option<u64>,
    /// Whether the room is persistent only by the built-in default, and so ends once it has nothing to lose.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(super) ends_when_unused: bool,
    /// Whether the room is no longer read-only, but not all occupants have their voice back yet. A takeover continues with that.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(super) restores_voice: bool,
    #[serde(skip_serializing_if = "NonPosts::is_empty")]
    pub(super) non_posts: NonPosts,
}

impl Settings {
    /// Whether the room exists and is not being destroyed.
    pub(crate) fn is_in_use(&self) -> bool {
        matches!(self.phase, Phase::Locked(_) | Phase::Open)
    }

    /// Whether the room has an archive that each member can read without joining.
    pub(crate) fn is_readable_by_members(&self) -> bool {
        self.is_in_use() && self.options.is_archived && self.options.password.is_none()
    }

    /// Whether a persistent room ends with its last member, because no user could enter it any more.
    pub(crate) fn needs_members(&self) -> bool {
        self.options.is_members_only && !self.is_managed
    }
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Phase {
    /// The room does not exist.
    #[default]
    Absent,
    /// It was created at this time, and waits for its configuration.
    Locked(Timestamp),
    Open,
    /// Its occupants and rows are being removed.
    Destroyed(Destruction),
}

/// The information for the occupants of a destroyed room.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Destruction {
    alternative: Option<BareJid>,
    /// The password of the alternative.
    password: Option<String>,
    reason: Option<String>,
}

impl Phase {
    /// The `<destroy/>` element for the occupants of a destroyed room.
    pub(super) fn destruction(&self) -> Option<Element> {
        let Phase::Destroyed(Destruction { alternative, password, reason }) = self else { return None };
        let child =
            |name, text: &Option<String>| text.as_deref().map(|text| text_element(name, ns::MUC_USER, text));
        let element = Element::builder("destroy", ns::MUC_USER)
            .attr(name!("jid").to_owned(), alternative.as_ref().map(|room| room.as_str()))
            .append_all(child("reason", reason))
            .append_all(child("password", password));
        Some(element.build())
    }
}

/// The configuration after an operator has set these options.
fn with_options(current: &Options, options: Vec<RoomOption>) -> Handled<Options> {
    let form = current.accepted_form();
    let mut submission = Form::submit().typed(FORM_TYPE);
    for RoomOption { name, value } in options {
        let var = format!("{PREFIX}{name}");
        let Some(field) = form.field(&var) else {
            let names: Vec<_> =
                form.fields.iter().filter_map(|field| field.var.as_ref()?.strip_prefix(PREFIX)).collect();
            return Err(bad_request(format!("rooms have no option {name:?}: use {}", names.join(", "))));
        };
        let values =
            if field.kind == Some(FieldKind::ListMulti) { value.split(',').collect() } else { vec![&*value] };
        submission = submission.with(Field::text(var).all(values));
    }
    current.changed_by(&submission)
}

/// The URI that makes a client join a room (§16.7.1).
pub(super) fn join_uri(room: &BareJid) -> String {
    let node = room.node().map(|node| format!("{}@", percent::encode(node.as_str()))).unwrap_or_default();
    format!("xmpp:{node}{}?join", percent::encode(room.domain().as_str()))
}

impl Room {
    /// The error for a sender for whom the room does not exist.
    pub(super) fn absence(&self) -> StanzaError {
        let Some(tombstone) = &self.tombstone else { return not_found() };
        StanzaError::new(
            StanzaCondition::Gone,
            tombstone.reason.as_deref().unwrap_or("the room was destroyed"),
        )
    }

    /// The room that replaces this destroyed one, as a URI.
    pub(super) fn alternative_uri(&self) -> Option<String> {
        self.tombstone.as_ref()?.alternative.as_ref().map(join_uri)
    }

    /// The name in the list of public rooms, if the room belongs there.
    pub(super) fn public_name(&self) -> Option<String> {
        (self.settings.phase == Phase::Open && self.settings.options.is_public)
            .then(|| self.name().to_owned())
    }

    /// Whether the room exists for a sender. A locked one does only for its owners (§7.2.10).
    pub(super) fn exists_for(&self, sender: &Sender) -> bool {
        match self.settings.phase {
            Phase::Open => true,
            Phase::Locked(_) => self.authority(sender) == Affiliation::Owner,
            Phase::Absent | Phase::Destroyed(_) => false,
        }
    }

    /// The name for lists of rooms.
    pub(super) fn name(&self) -> &str {
        match self.settings.options.name.as_str() {
            "" => self.jid.node().map_or("", |node| node.as_str()),
            name => name,
        }
    }

    pub(super) fn create(&mut self, owner: &BareJid, is_limited: bool) -> Handled {
        self.check_disk()?;
        let limit = self.facts.config.rooms.created_per_user;
        if is_limited && self.facts.is_creator_at_limit {
            let text = format!("you have created {limit} rooms: destroy one of them first");
            return Err(StanzaError::new(StanzaCondition::NotAllowed, text));
        }
        self.begin(Some(owner.clone()))?;
        self.settings.ends_when_unused = self.facts.config.rooms.default_persistent.is_none();
        self.draft
            .changes
            .push(RoomChange::Created { by: owner.clone(), limit: is_limited.then_some(limit) });
        self.put_member(Membership::new(owner.clone(), Affiliation::Owner));
        Ok(())
    }

    /// Creates a room that counts for nobody.
    fn create_managed(&mut self) -> Handled {
        self.check_disk()?;
        self.begin(None)?;
        self.settings.is_managed = true;
        // The store deletes the tombstone only for a room with a creator, so the service is one for this commit.
        let service = BareJid::from_parts(None, self.jid.domain());
        self.draft.changes.push(RoomChange::Created { by: service.clone(), limit: None });
        self.draft.changes.push(RoomChange::Destroyed(service));
        Ok(())
    }

    /// Gives the room the settings of a new, locked one.
    fn begin(&mut self, creator: Option<BareJid>) -> Handled {
        let secret = self.facts.random.ok_or(StanzaCondition::InternalServerError)?;
        let phase = Phase::Locked(self.facts.now);
        let options = Options::initial(&self.facts.config);
        let created = Some(self.facts.now);
        self.settings = Settings { phase, creator, secret, options, created, ..Settings::default() };
        self.tombstone = None;
        self.draft.has_new_settings = true;
        Ok(())
    }

    pub(super) fn unlock_if_overdue(&mut self) {
        if matches!(self.settings.phase, Phase::Locked(since) if self.facts.now.since(since) >= LOCK_TIMEOUT)
        {
            self.unlock();
        }
    }

    /// Opens a locked room with its default configuration (§10.1.2).
    pub(super) fn unlock(&mut self) {
        if matches!(self.settings.phase, Phase::Locked(_)) {
            self.configure(self.settings.options.clone());
        }
    }

    /// §10.1.3: destroys a room that its owner leaves before it is configured.
    pub(super) fn cancel_creation_if_empty(&mut self) {
        if self.occupants.is_empty() && matches!(self.settings.phase, Phase::Locked(_)) {
            self.destroy(Destruction::default());
        }
    }

    pub(super) fn check_owner(&self, sender: &Sender) -> Handled {
        require(
            self.authority(sender) == Affiliation::Owner,
            StanzaCondition::Forbidden,
            "only owners of the room can do this",
        )
    }

    /// Handles an owner's request to configure or destroy the room.
    pub(super) fn receive_owner_request(&mut self, sender: &Sender, query: &Element) -> Handled {
        if let Some(request) = query.get_child("destroy", ns::MUC_OWNER) {
            let alternative = request.attr("jid").filter(|jid| !jid.is_empty()).map(Jid::new).transpose();
            let destruction = Destruction {
                alternative: alternative.map_err(|_| StanzaCondition::JidMalformed)?.map(Jid::into_bare),
                password: check_reason(request.get_child("password", ns::MUC_OWNER).map(Element::text))?,
                reason: reason_in(request)?,
            };
            self.destroy_on_request(destruction, Some(&sender.user));
            return Ok(());
        }

        let form = form_in(query)?;
        match (form.kind, &self.settings.phase) {
            // §10.1.3.
            (FormKind::Cancel, Phase::Locked(_)) => self.destroy(Destruction::default()),
            (FormKind::Cancel, _) => {}
            _ => {
                let options = self.settings.options.changed_by(&form)?;
                self.check_read_only(&options)?;
                let changes = self.staff_changes(&form)?;
                // Before the options, so that new admins stay in a room that becomes members-only.
                let actor = self.nicks.get(&sender.jid).cloned();
                self.change_affiliations(&changes, actor.as_deref())?;
                self.settings.ends_when_unused &= form.field(&format!("{PREFIX}persistentroom")).is_none();
                self.configure(options);
            }
        }
        Ok(())
    }

    /// Opens the room with this configuration, and notifies the occupants of a change (§10.2.1).
    ///
    /// The first configuration is a change too. Conversations reads a room's features again only after this notice; without it,
    /// it takes a new private group for a public channel, and does not encrypt.
    pub(super) fn configure(&mut self, options: Options) {
        let was_logged = self.is_logged();
        if self.settings.phase == Phase::Open && self.settings.options.name != options.name {
            self.activity.record_renaming();
        }
        self.settings.phase = Phase::Open;
        let old = std::mem::replace(&mut self.settings.options, options);
        self.draft.has_new_settings = true;
        if old == self.settings.options {
            return;
        }
        let mut codes = vec![Status::Reconfigured];
        if was_logged != self.is_logged() {
            codes.push(if was_logged { Status::NotLogged } else { Status::Logged });
        }
        if old.is_non_anonymous != self.settings.options.is_non_anonymous {
            codes.push(if old.is_non_anonymous { Status::NowSemiAnonymous } else { Status::NowNonAnonymous });
        }
        self.settings.restores_voice |= old.is_read_only && !self.settings.options.is_read_only;
        self.announce_change(&codes);
        self.limit_archive();
        self.review_all();
        self.review_registrations();
        self.review_subscriptions(&old);
    }

    pub(super) fn announce_change(&mut self, codes: &[Status]) {
        let message = self.own_message(MessageType::Groupchat, [muc::user_element([], codes)]);
        self.queue_message_notice(Node::Config, &message);
        self.broadcast(message);
    }

    /// Destroys the room, and leaves a tombstone if it was open. Otherwise the first client that was offline and has a bookmark
    /// would create the room again, and its user would own it.
    fn destroy_on_request(&mut self, destruction: Destruction, destroyer: Option<&BareJid>) {
        let now = self.facts.now;
        let days = self.facts.config.rooms.tombstone_days;
        if self.settings.phase == Phase::Open && days > 0 {
            self.tombstone = Some(RoomTombstone {
                since: now,
                until: now.after(DAY * days),
                creator: self.settings.creator.clone(),
                destroyer: destroyer.cloned(),
                alternative: destruction.alternative.clone(),
                reason: destruction.reason.clone(),
            });
            self.draft.has_new_tombstone = true;
        }
        self.note_destruction();
        self.destroy(destruction);
    }

    fn destroy(&mut self, destruction: Destruction) {
        self.settings.phase = Phase::Destroyed(destruction);
        self.draft.has_new_settings = true;
        self.review_all();
    }

    /// Whether the rows of the room are to be deleted.
    pub(super) fn is_abandoned(&self) -> bool {
        self.occupants.is_empty()
            && match self.settings.phase {
                Phase::Absent => false,
                Phase::Locked(_) | Phase::Destroyed(_) => true,
                Phase::Open => {
                    !self.settings.options.is_persistent && self.subscribers.is_empty()
                        || self.settings.needs_members() && self.members.values().all(Membership::is_banned)
                        || self.settings.ends_when_unused && self.is_unused()
                }
            }
    }

    /// Whether the room has no history, no subscribers, no mutes, and no affiliation but its creator's.
    fn is_unused(&self) -> bool {
        self.head.messages.is_empty()
            && self.subscribers.is_empty()
            && self.mutes.is_empty()
            && self.members.keys().all(|user| Some(user) == self.settings.creator.as_ref())
    }

    /// Deletes an affiliation or a mute of an abandoned room, or else the rest.
    pub(super) fn delete_next_row(&mut self) {
        // Subscribers still need the reason and the alternative.
        self.destroy(match &self.settings.phase {
            Phase::Destroyed(destruction) => destruction.clone(),
            _ => Destruction::default(),
        });
        if let Some(user) = self.members.keys().next().cloned() {
            self.send_destruction_notice(&user);
            self.take_member(&user);
            self.list_for(&user);
            return;
        }
        if let Some(user) = self.mutes.keys().next().cloned() {
            self.delete_mute(&user);
            return;
        }
        let creator = std::mem::take(&mut self.settings).creator;
        self.draft.changes.extend(creator.map(RoomChange::Destroyed));
        self.draft.changes.push(RoomChange::Vcard(None));
        self.remove_messages_before(self.head.messages.end);
    }

    /// Makes the change of an operator. Only the text of the error reaches the sender, so it names the condition too.
    pub(crate) fn apply_change(&mut self, change: Change) -> Handled {
        let is_configured = match &change {
            Change::Create { .. } | Change::Configure(_) => true,
            Change::Update(update) | Change::UpdateWithNick(update, _) => !update.options.is_empty(),
            _ => false,
        };
        self.make_change(change).map_err(with_condition)?;
        // An operator expects a room to stay after configuring it.
        self.settings.ends_when_unused &= !is_configured;
        Ok(())
    }

    /// As [`Self::apply_change`].
    pub(crate) fn apply_subscription_change(&mut self, change: SubscriptionChange) -> Handled {
        if !self.settings.is_in_use() {
            return Err(with_condition(not_found()));
        }
        match change {
            SubscriptionChange::Subscribe(subscribers) => {
                self.subscribe_for_operator(subscribers).map_err(with_condition)
            }
            SubscriptionChange::Unsubscribe(user) => {
                self.end_subscription(&user);
                Ok(())
            }
        }
    }

    fn make_change(&mut self, change: Change) -> Handled {
        let exists = self.settings.phase != Phase::Absent;
        match change {
            Change::Create { owner, options } => {
                require(!exists, StanzaCondition::Conflict, "the room already exists")?;
                let initial = Options { is_persistent: true, ..Options::initial(&self.facts.config) };
                let options = with_options(&initial, options)?;
                self.check_read_only(&options)?;
                self.check_persistence(&options)?;
                self.create(&owner, false)?;
                self.configure(options);
            }
            Change::Update(update) if update.creates => {
                require(!exists, StanzaCondition::Conflict, "the room already exists")?;
                self.update(update, None)?;
            }
            Change::Erase(erasure) => {
                self.set_requester(Requester::Erasure);
                self.erase(erasure)?;
            }

            _ if !self.settings.is_in_use() => return Err(not_found()),
            Change::Update(update) => self.update(update, None)?,
            Change::UpdateWithNick(update, mut nick) => {
                if !nick.is_empty() {
                    nick = self.address_for(&nick)?.resource().as_str().to_owned();
                }
                self.update(update, Some(nick))?;
            }
            Change::Configure(options) => {
                let options = with_options(&self.settings.options, options)?;
                self.check_read_only(&options)?;
                self.configure(options);
            }
            Change::Affiliate { user, affiliation, reason } => {
                let change = AffiliationChange {
                    reason: check_reason(reason)?,
                    ..AffiliationChange::new(user, affiliation)
                };
                let is_new = self.affiliation(&change.user) < Affiliation::Member;
                self.change_affiliations(std::slice::from_ref(&change), None)?;
                self.list_for(&change.user);
                if is_new {
                    self.record_added_follower(&change.user);
                }
            }
            Change::SetHats { user, hats } => self.set_hats(&user, hats)?,
            Change::Kick { nick, reason } => {
                self.user_named(&nick)?;
                let reason = check_reason(reason)?;
                self.impose_role(
                    &nick,
                    Role::None,
                    &Cause { reason: reason.as_deref(), ..Cause::default().with(Status::Kicked) },
                );
            }
            Change::Mute { mute, reason } => self.mute(mute, check_reason(reason)?.as_deref())?,
            Change::Unmute(user) => self.unmute(&user)?,
            Change::Moderate { .. } => return Err(bad_request("the messages have to be read first")),
            Change::Destroy { alternative, reason } => {
                let reason = check_reason(reason)?;
                self.destroy_on_request(Destruction { alternative, password: None, reason }, None);
            }
        }
        Ok(())
    }

    /// Refuses options that would end the room at once.
    fn check_persistence(&self, options: &Options) -> Handled {
        require(
            options.is_persistent
                || !self.occupants.is_empty()
                || options.allows_subscriptions && !self.subscribers.is_empty(),
            StanzaCondition::NotAcceptable,
            "a room without occupants has to be persistent",
        )
    }

    /// Makes all changes of an update, or none.
    fn update(&mut self, update: Update, nick: Option<String>) -> Handled {
        let Update { creates, options, affiliations, reason, invites } = update;
        let current = match creates {
            true => Options::initial(&self.facts.config).into_private_group(),
            false => self.settings.options.clone(),
        };
        let is_configured = creates || !options.is_empty();
        let options = with_options(&current, options)?;
        self.check_read_only(&options)?;
        let reason = check_reason(reason)?;
        if is_configured {
            self.check_persistence(&options)?;
        }

        let mut changes = Vec::new();
        let mut added = Vec::new();
        let mut invited = Vec::new();
        for (user, affiliation) in affiliations {
            let is_effective = affiliation != Affiliation::None || self.has_affiliation(&user);
            require(is_effective, StanzaCondition::RegistrationRequired, "the user has no affiliation")?;
            if affiliation >= Affiliation::Member && self.affiliation(&user) < Affiliation::Member {
                added.push(user.clone());
            }
            if invites && affiliation >= Affiliation::Member {
                invited.push(Jid::from(user.clone()));
            }
            changes.push(AffiliationChange {
                user,
                affiliation,
                nick: nick.clone(),
                reason: reason.clone(),
                is_own: false,
            });
        }
        if !self.settings.is_managed {
            self.check_owner_stays(&changes)?;
        }
        self.check_affiliations(&changes)?;

        if creates {
            self.create_managed()?;
        }
        // Before the options, so that new members stay in a room that becomes members-only.
        self.apply_affiliations(&changes, None);
        changes.iter().for_each(|change| self.list_for(&change.user));
        if is_configured {
            self.configure(options);
        }
        added.iter().for_each(|user| self.record_added_follower(user));

        for to in invited {
            let invitation = Element::builder("invite", ns::MUC_USER)
                .set(name!("from"), self.jid.as_str())
                .append_all(reason.as_deref().map(|reason| text_element("reason", ns::MUC_USER, reason)));
            let content = self.invite(&to, invitation.build(), reason.as_deref())?;
            self.draft.routed.push(self.own_message(MessageType::Normal, content).with_to(to));
        }
        Ok(())
    }
}
