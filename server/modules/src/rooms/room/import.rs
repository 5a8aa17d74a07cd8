//! PURE: makes the rows of a room from the data of another server.

use std::collections::{BTreeMap, BTreeSet};

use althing_proto::form::{Field, Form};
use althing_proto::jid::BareJid;
use althing_proto::muc::Affiliation;
use althing_proto::ns;
use althing_proto::stanza::{IqType, Kind, MessageType, Stanza};
use althing_proto::stanza_id::StanzaId;
use althing_proto::time::Timestamp;
use althing_proto::vcard::Photo;
use althing_proto::xml::build::ElementExt;
use althing_proto::xml::writer::hashed_form;
use althing_proto::xml::{Element, name};
use althing_storage::{AccountId, MAX_DOCUMENT_BYTES, RoomChange, RoomData, import_digest};

use super::lifecycle::{Phase, Settings};
use super::messages::{MAX_SUBJECT_BYTES, Subject};
use super::rights::UNAPPROVED;
use super::{Hat, Membership, Mute, filtered};
use crate::pubsub::import::UnusedOption;
use crate::rooms::options::{Options, PREFIX, submitted_logging};
use crate::rooms::subscriptions::Subscription;

/// Number of affiliations in one entry of an import.
const MEMBERS_PER_ENTRY: usize = 50;

/// Why a part of a room is not imported. The texts are for the operator.
#[derive(Debug, thiserror::Error)]
pub enum RoomImportError {
    /// The nickname of an affiliation is no resourcepart. The affiliation is added without it.
    #[error("the reserved nickname is not valid, and is left out")]
    ReservedNick,
    /// The subject exceeds the limit of rooms.
    #[error("the subject is too long")]
    LongSubject,
    /// Neither the nickname of the author nor the name of the room is a resourcepart.
    #[error("the author of the subject has no valid nickname")]
    SubjectAuthor,
    /// The vCard exceeds the limit of documents.
    #[error("the vCard is larger than 1 MiB")]
    LargeVcard,
}

/// Why a subscriber is not imported. The texts are for the operator.
#[derive(Debug, thiserror::Error)]
pub enum SubscriberImportError {
    /// The subscriber is banned.
    #[error("the subscriber is banned from the room")]
    Banned,
    /// The nickname of a subscriber is no resourcepart, or another member has reserved it.
    #[error("the nickname of the subscriber is not valid, or belongs to another member")]
    Nick,
}

/// A persistent room.
pub struct ImportedRoom {
    jid: BareJid,
    settings: Settings,
    members: BTreeMap<BareJid, Membership>,
    mutes: Vec<Mute>,
    /// The members whose accounts were deleted here. Their names may belong to others by now.
    deleted: BTreeSet<BareJid>,
    vcard: Option<Vec<u8>>,
    /// The options that the room has here, if an earlier import has created it.
    current_options: Option<Options>,
    /// The secret that the room had on another Althing server.
    old_secret: Option<[u8; 32]>,
}

/// The changes of a repeated import to the affiliations of a room.
pub struct MemberChanges {
    /// The rows to write.
    pub changes: Vec<RoomChange>,
    /// The users who do not get the higher affiliation that they have in the source.
    pub withheld: Vec<BareJid>,
    /// Whether the room has to stay without members from now on, which [`ImportedRoom::settings_changes`] stores.
    pub needs_settings: bool,
}

fn digest_of<'a>(members: impl Iterator<Item = &'a Membership>) -> u64 {
    let parts = members.flat_map(|member| {
        let nodes = member.subscription.iter().flat_map(|it| &it.nodes).map(|node| node.uri());
        [member.user.as_str(), member.affiliation.name(), member.nick.as_deref().unwrap_or_default()]
            .into_iter()
            .chain(nodes)
    });
    import_digest(&parts.map(str::as_bytes).collect::<Vec<_>>())
}

fn password_digest(options: &Options) -> Option<u64> {
    options.password.as_ref().map(|password| import_digest(&[password.as_bytes()]))
}

fn row(member: &Membership) -> anyhow::Result<RoomChange> {
    let user = member.user.clone();
    let value = Some(member.to_row()?.into());
    Ok(RoomChange::Affiliation { user, value, outlasts_account: member.is_banned() })
}

impl ImportedRoom {
    /// A room with these options, and those of them that have no effect. `secret` is random.
    pub fn new(jid: BareJid, mut fields: Vec<Field>, secret: [u8; 32]) -> (Self, Vec<UnusedOption>) {
        let mut settings = Settings::default();
        let mut unused = Vec::new();
        let known = settings
            .options
            .nick_rules
            .fields()
            .into_iter()
            .fold(settings.options.accepted_form(), Form::with);

        // The flag for the password is valid only after the password.
        fields.sort_by_key(|field| field.var != Some(format!("{PREFIX}roomsecret")));
        for field in fields {
            if submitted_logging(&Form::submit().with(field.clone())) == Some(false) {
                settings.options.is_archive_private = true;
                continue;
            }
            let Some(var) = field.var.clone().filter(|var| known.field(var).is_some()) else {
                unused.extend(UnusedOption::unknown(&field));
                continue;
            };
            match settings.options.changed_by(&Form::submit().with(field)) {
                Ok(options) => settings.options = options,
                Err(_) => {
                    // A room that was closed must not be open.
                    settings.options.is_members_only |=
                        ["roomsecret", "passwordprotectedroom", "membersonly"]
                            .iter()
                            .any(|name| var.ends_with(name));
                    settings.options.is_public &= !var.ends_with("publicroom");
                    settings.options.is_moderated |= var.ends_with("moderatedroom");
                    settings.options.is_read_only |= var.ends_with("readonly");
                    unused.push(UnusedOption::Invalid(var));
                }
            }
        }

        settings.phase = Phase::Open;
        settings.secret = secret;
        settings.options.is_persistent = true;
        settings.imported_password = password_digest(&settings.options);
        (
            ImportedRoom {
                jid,
                settings,
                members: BTreeMap::new(),
                mutes: Vec::new(),
                deleted: BTreeSet::new(),
                vcard: None,
                current_options: None,
                old_secret: None,
            },
            unused,
        )
    }

    /// Takes the secret from the `stored` settings of an earlier import, so that authors keep their ids. It has to precede all data.
    /// Returns `false` if the room is being destroyed.
    pub fn continue_room(&mut self, stored: &[u8]) -> anyhow::Result<bool> {
        let mut settings: Settings = serde_json::from_slice(stored)?;
        let imported = std::mem::take(&mut self.settings.options);
        self.current_options = Some(std::mem::replace(&mut settings.options, imported));
        (settings.subject, settings.avatar) = (None, None);
        self.settings = settings;
        Ok(self.settings.is_in_use())
    }

    /// Takes the state that the room had on another Althing server, after its subject. With its secret, occupants keep their ids.
    pub fn restore_state(&mut self, secret: [u8; 32], is_managed: bool, subject_author: Option<BareJid>) {
        self.old_secret = Some(secret);
        self.settings.is_managed |= is_managed;
        if self.current_options.is_none() {
            self.settings.secret = secret;
        }
        if let Some((subject, author)) = self.settings.subject.as_mut().zip(subject_author) {
            subject.user = author;
        }
    }

    /// Adds the reason for an affiliation, and the user's hats as URI and title. Returns `false` if the user has no affiliation.
    pub fn describe_member(
        &mut self,
        user: &BareJid,
        reason: Option<String>,
        hats: Vec<(String, String)>,
    ) -> bool {
        let Some(member) = self.members.get_mut(user) else { return false };
        member.reason = reason;
        member.hats = hats.into_iter().map(|(uri, title)| Hat { uri, title }).collect();
        true
    }

    /// Whether the room comes from another Althing server, which has kept it even if it has no members.
    pub fn is_moved(&self) -> bool {
        self.old_secret.is_some()
    }

    /// Whether the room keeps more messages than its history.
    pub fn is_archived(&self) -> bool {
        self.settings.options.is_archived
    }

    /// Adds an affiliation. Returns the number of all.
    pub fn affiliate(
        &mut self,
        user: BareJid,
        affiliation: Affiliation,
        nick: Option<&str>,
    ) -> Result<usize, RoomImportError> {
        let address =
            nick.filter(|nick| !nick.is_empty()).map(|nick| self.jid.with_resource_str(nick)).transpose();
        let nick =
            address.as_ref().ok().and_then(|address| Some(address.as_ref()?.resource().as_str().to_owned()));
        if affiliation != Affiliation::None {
            self.members.insert(user.clone(), Membership { nick, ..Membership::new(user, affiliation) });
        }
        address.map(|_| self.members.len()).map_err(|_| RoomImportError::ReservedNick)
    }

    /// Adds the subscription of a local user, after the affiliations. A user without one gets a membership that ends with the
    /// subscription. Returns the number of all affiliations.
    pub fn subscribe(
        &mut self,
        user: BareJid,
        nick: &str,
        mut subscription: Subscription,
    ) -> Result<usize, SubscriberImportError> {
        let domain = BareJid::from_parts(None, user.domain());
        if self.members.get(&user).or_else(|| self.members.get(&domain)).is_some_and(Membership::is_banned) {
            return Err(SubscriberImportError::Banned);
        }
        let address = self.jid.with_resource_str(nick).map_err(|_| SubscriberImportError::Nick)?;
        let nick = Some(address.resource().as_str().to_owned());
        if self.members.values().any(|other| other.nick == nick && other.user != user) {
            return Err(SubscriberImportError::Nick);
        }
        subscription.owns_membership |= !self.members.contains_key(&user);
        let reason = (!self.settings.options.is_members_only).then(|| UNAPPROVED.to_owned());
        let new = Membership { reason, ..Membership::new(user.clone(), Affiliation::Member) };
        let member = self.members.entry(user).or_insert(new);
        subscription.owns_nick |= member.nick.is_none();
        member.nick = nick;
        member.subscription = Some(subscription);
        self.settings.options.allows_subscriptions = true;
        Ok(self.members.len())
    }

    /// Adds a mute.
    pub fn mute(&mut self, mute: Mute) {
        self.mutes.push(mute);
    }

    /// The number of mutes.
    pub fn mute_count(&self) -> usize {
        self.mutes.len()
    }

    /// Whether the room has mutes or is read-only, which older nodes would ignore.
    pub fn restricts_voice(&self) -> bool {
        self.settings.options.is_read_only || !self.mutes.is_empty()
    }

    /// The changes that add the mutes to the `stored` ones, but lift or shorten none.
    pub fn mute_changes(&self, stored: &[Mute]) -> anyhow::Result<Vec<RoomChange>> {
        let missing = Mute::missing_from(stored, &self.mutes);
        Ok(missing.into_iter().map(Mute::to_change).collect::<Result<_, _>>()?)
    }

    /// Leaves out the affiliation of a user whose account was deleted here, unless it is a ban. The digest still has it.
    pub fn leave_out(&mut self, user: BareJid) {
        self.deleted.insert(user);
    }

    fn stored_members(&self) -> impl Iterator<Item = &Membership> {
        self.members.values().filter(|member| member.is_banned() || !self.deleted.contains(&member.user))
    }

    /// Sets the subject. Without a valid nickname, its author has the name of the room.
    pub fn set_subject(
        &mut self,
        text: String,
        nick: Option<&str>,
        stamp: Timestamp,
    ) -> Result<(), RoomImportError> {
        if text.len() > MAX_SUBJECT_BYTES {
            return Err(RoomImportError::LongSubject);
        }
        let mut nicks = nick.into_iter().chain(self.jid.node().map(|node| node.as_str()));
        let address = nicks.find_map(|nick| self.jid.with_resource_str(nick).ok());
        let address = address.ok_or(RoomImportError::SubjectAuthor)?;
        let subject = Subject { text, address, user: self.jid.clone(), account: AccountId::default(), stamp };
        self.settings.subject = Some(subject).filter(|subject| !subject.text.is_empty());
        Ok(())
    }

    /// Sets the vCard of the room.
    pub fn set_vcard(&mut self, vcard: Element) -> Result<(), RoomImportError> {
        let avatar = Photo::find(&vcard).map(|photo| photo.hash());
        // The row has the request by which an owner has set the vCard.
        let xml = Stanza::iq(IqType::Set, "import", None, None, vcard).to_standalone();
        if xml.len() > MAX_DOCUMENT_BYTES {
            return Err(RoomImportError::LargeVcard);
        }
        (self.vcard, self.settings.avatar) = (Some(xml), avatar);
        Ok(())
    }

    /// Makes a room that has no owner in the source like one that an application has created, which stays without members.
    pub fn manage_if_ownerless(&mut self) {
        let has_owner = self.members.values().any(|member| member.affiliation == Affiliation::Owner);
        self.settings.is_managed |= !has_owner && !self.is_moved();
    }

    /// Whether the room would be deleted as abandoned, because nobody could enter it.
    pub fn is_abandoned(&self) -> bool {
        self.settings.needs_members() && !self.has_members()
    }

    /// Whether somebody other than a banned user has an affiliation.
    pub fn has_members(&self) -> bool {
        !self.stored_members().all(Membership::is_banned)
    }

    /// The settings to store. A room of an earlier import keeps its restrictions, because the source cannot tell whether they
    /// were added here, or were lost there.
    fn stored_settings(&self) -> Settings {
        let mut settings = self.settings.clone();
        let Some(current) = &self.current_options else { return settings };
        settings.options = settings.options.restricted_by(current);

        // A password that was set here stays: the imported one may have leaked.
        let is_set_here =
            current.password.is_some() && password_digest(current) != settings.imported_password;
        if settings.options.password.is_none() || is_set_here && settings.options.password != current.password
        {
            settings.options.password.clone_from(&current.password);
        } else {
            settings.imported_password = password_digest(&settings.options);
        }

        // A room that stays closed would otherwise end, with its archive.
        settings.is_managed |= settings.options != self.settings.options && !self.has_members();
        settings
    }

    /// Whether the room keeps a restriction or a password that the source does not have.
    pub fn is_stricter_than_source(&self) -> bool {
        self.stored_settings().options != self.settings.options
    }

    fn settings_row(&self) -> anyhow::Result<RoomChange> {
        Ok(RoomChange::Settings(Some(serde_json::to_vec(&self.stored_settings())?.into())))
    }

    /// The name in the list of public rooms.
    fn listing(&self) -> Option<String> {
        let options = self.stored_settings().options;
        let local = self.jid.node().map_or("", |node| node.as_str());
        options.is_public.then(|| if options.name.is_empty() { local } else { &options.name }.to_owned())
    }

    /// The digest of the options, the subject, the vCard and the mutes.
    pub fn settings_digest(&self) -> anyhow::Result<u64> {
        let subject = self.settings.subject.as_ref().map_or("", |subject| &subject.text);
        let options = serde_json::to_vec(&self.settings.options)?;
        let vcard = hashed_form(self.vcard.as_deref().unwrap_or_default());
        // A room without mutes keeps the digest that an earlier release has stored.
        let mutes = self.mutes.iter().map(serde_json::to_vec).collect::<Result<Vec<_>, _>>()?;

        let mut parts: Vec<&[u8]> = vec![&options, subject.as_bytes(), &vcard];
        parts.extend(mutes.iter().map(Vec::as_slice));
        Ok(import_digest(&parts))
    }

    /// The changes that replace them in a room of an earlier import.
    pub fn settings_changes(&self) -> anyhow::Result<Vec<RoomChange>> {
        let vcard = RoomChange::Vcard(self.vcard.clone().map(Into::into));
        Ok(vec![self.settings_row()?, RoomChange::Listing(self.listing()), vcard])
    }

    /// The digest of the affiliations.
    pub fn members_digest(&self) -> u64 {
        digest_of(self.members.values())
    }

    /// The changes that replace the `stored` affiliations, but lift no ban. Removals are last, so the room always has an owner.
    ///
    /// `earlier` is the digest of the previous import. If the affiliations have changed here since then, a user who is missing
    /// may have been removed, so nobody is added or promoted.
    pub fn member_changes(&mut self, stored: Vec<Membership>, earlier: u64) -> anyhow::Result<MemberChanges> {
        let mut stored: BTreeMap<_, _> =
            stored.into_iter().map(|member| (member.user.clone(), member)).collect();
        let is_changed_here = digest_of(stored.values()) != earlier;

        let mut changes = Vec::new();
        let mut withheld = Vec::new();
        let mut keeps_owner = false;
        for member in self.stored_members() {
            let here = stored.remove(&member.user);
            let affiliation = here.as_ref().map_or(Affiliation::None, |here| here.affiliation);
            if affiliation == Affiliation::Outcast {
                continue;
            }
            if is_changed_here && member.affiliation > affiliation {
                withheld.push(member.user.clone());
                continue;
            }
            keeps_owner |= member.affiliation == Affiliation::Owner;

            let is_same = here.as_ref().is_some_and(|here| {
                here.affiliation == member.affiliation
                    && (member.nick.is_none() || here.nick == member.nick)
                    && here.subscriber() == member.subscriber()
            });
            if !is_same {
                let mut member = member.clone();
                if let Some(subscription) = &mut member.subscription {
                    subscription.is_muted |=
                        here.and_then(|here| here.subscription).is_some_and(|it| it.is_muted);
                }
                changes.push(row(&member)?);
            }
        }

        let removal = |user| RoomChange::Affiliation { user, value: None, outlasts_account: false };
        stored.retain(|user, here| !here.is_banned() && !self.deleted.contains(user));
        changes.extend(stored.into_keys().map(removal));

        // Without the setting that it needs no members, a room would end with its last one.
        let loses_owner = !keeps_owner && !withheld.is_empty() && !self.settings.is_managed;
        self.settings.is_managed |= loses_owner;
        Ok(MemberChanges { changes, withheld, needs_settings: loses_owner || !self.has_members() })
    }

    /// All data but the messages.
    pub fn rows(&self, now: Timestamp, recreates: bool) -> anyhow::Result<Vec<RoomData>> {
        // Mutes and bans come first, and one owner with the settings: the room can be entered from then on.
        let mut members: Vec<&Membership> = self.stored_members().collect();
        members.sort_by_key(|member| member.affiliation);
        let first = usize::from(!members.is_empty());
        members.rotate_right(first);
        let mut members = members.into_iter().map(row).collect::<anyhow::Result<Vec<_>>>()?;
        let others = members.split_off(first);
        members.extend(self.mute_changes(&[])?.into_iter().chain(others));

        let mut members = members.into_iter();
        let mut changes = vec![self.settings_row()?];
        changes.extend(self.listing().map(|name| RoomChange::Listing(Some(name))));
        changes.extend(members.by_ref().take(MEMBERS_PER_ENTRY));
        let mut data = vec![RoomData::Room { head: super::first_head(now), changes, recreates }];
        while members.len() > 0 {
            data.push(RoomData::Rows {
                changes: members.by_ref().take(MEMBERS_PER_ENTRY).collect(),
                is_last: false,
            });
        }
        let changes =
            self.vcard.clone().map(|vcard| RoomChange::Vcard(Some(vcard.into()))).into_iter().collect();
        data.push(RoomData::Rows { changes, is_last: true });
        Ok(data)
    }

    /// A message for the archive. `stanza_id` is the element with the id that it had, which is [`StanzaId::named`] `id`.
    pub fn message(
        &self,
        message: &Stanza,
        (id, stanza_id): (StanzaId, Element),
        stamp: Timestamp,
        author: Option<BareJid>,
    ) -> RoomData {
        // Only those who may see the real address get it, when they read the archive (XEP-0313 §6.1.2).
        let item =
            message.element().get_child("x", ns::MUC_USER).and_then(|x| x.get_child("item", ns::MUC_USER));
        let named = item.and_then(|item| althing_proto::jid::parse(item.attr("jid")?).ok());
        let author = author.or(named.map(|jid| jid.into_bare()));

        // The original occupant id tells the author from other holders of the name.
        let keeps_id = author.is_none() || self.old_secret == Some(self.settings.secret);
        let mut element = filtered(message, |child| {
            let names_sender =
                child.name() == "addresses" && child.children().any(|it| it.attr("type") == Some("ofrom"));
            !(child.has_ns(ns::MUC_USER) || names_sender || child.has_ns(ns::OCCUPANT_ID) && !keeps_id)
        });
        element.set(name!("type"), MessageType::Groupchat.name());
        if !keeps_id && let Some(author) = &author {
            element.append_child(self.settings.occupant_ids(author).element(AccountId::default()));
        }
        element.append_child(stanza_id);

        let is_history =
            element.has_child("body", ns::CLIENT) || element.has_child("retract", ns::RETRACTION);
        let nick = message.from().filter(|from| from.to_bare() == self.jid).and_then(|from| from.resource());
        let from = nick.map_or_else(|| self.jid.clone().into(), |nick| self.jid.with_resource(nick).into());
        let xml = Stanza::from_parts(Kind::Message(MessageType::Groupchat), Some(from), None, element)
            .to_standalone();
        let nick = nick.map(|nick| nick.as_str().to_owned()).unwrap_or_default();
        RoomData::Message { id, stamp, xml: xml.into(), author, nick, is_history }
    }
}
