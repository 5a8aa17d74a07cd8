//! The steps that the restore of one user or room adds to an import. It leaves out what has become invalid since the backup, and
//! brings back a user's memberships and files.

use std::collections::{BTreeMap, HashMap};

use althing_modules::rooms::export::ExportedSettings;
use althing_modules::rooms::operator::{Change, Membership, Update};
use althing_moving::model::{EmbeddedFile, Origin, Record};
use althing_proto::jid::{self, BareJid};
use althing_proto::muc::Affiliation;
use althing_proto::time::Timestamp;
use althing_proto::xml::build::ElementExt;
use althing_proto::xml::{Element, name};
use althing_storage::{
    GetErasure, GetGroupMembers, GroupName, IN_BUCKET, ImportAction, ImportMark, ImportPlace, ListGroups,
    ListRoomsOfUser, ListServiceAffiliations,
};

use super::{Loader, Note, digest_of};
use crate::backup::Backup;
use crate::report::{Effect, Kind};
use crate::server::Action;
use crate::store::Store;

/// An account with this mark has its memberships back. Restoring them again would undo later removals from rooms and groups.
const MEMBERSHIPS: ImportPlace = ImportPlace::RoomMembers;
/// The bits in the digest of that mark, for what another run may still restore.
const WITHOUT_FILES: u64 = 1;
const WITHOUT_PRIVATE_ROOMS: u64 = 2;
const COMPLETE: u64 = 0;

/// Whether this mark of an account says that nothing is left to restore.
pub(crate) fn is_completion(mark: &ImportMark) -> bool {
    mark.place == MEMBERSHIPS && mark.digest == COMPLETE
}

/// The rooms whose memberships a run restores.
#[derive(Clone, Copy)]
struct WantedRooms {
    open: bool,
    private: bool,
}

/// The backup from which the records come.
pub(crate) struct Restoration<'a> {
    /// Its rows.
    pub(crate) backup: &'a mut Store,
    /// Its file.
    pub(crate) origin: Origin,
    /// Whether each sender that was looked up has been erased since.
    pub(crate) erased: HashMap<BareJid, bool>,
}

/// The time at which a user was erased, if that was after the backup.
pub(crate) fn erasure_since(
    backup: &mut Store,
    server: &mut Store,
    user: &BareJid,
) -> anyhow::Result<Option<Timestamp>> {
    let earlier = backup.ask(GetErasure { user: user.clone() })?;
    Ok(server.ask(GetErasure { user: user.clone() })?.filter(|time| Some(*time) != earlier))
}

fn bare(address: &str) -> Option<BareJid> {
    jid::parse(address).ok().map(|jid| jid.into_bare())
}

fn affiliation_of(members: &[Membership], user: &BareJid) -> Affiliation {
    members.iter().find(|member| member.user == *user).map_or(Affiliation::None, |member| member.affiliation)
}

impl<'a> Loader<'a> {
    /// Turns the import into a restore. `source` identifies the backup in the marks.
    pub(crate) fn restoring(self, restoration: Restoration<'a>, source: u64) -> Self {
        Loader { restoration: Some(restoration), source, ..self }
    }

    /// Adapts a record of a backup to the changes since then. Returns `false` if it is left out.
    pub(super) fn adapt_restored(&mut self, origin: &Origin, record: &mut Record) -> anyhow::Result<bool> {
        let omission = match record {
            Record::Contact(item) => {
                self.adapt_contact(item)?;
                None
            }
            Record::SubscriptionRequest(_) => Some("the deletion has cancelled the subscription request"),
            Record::RoomAffiliation { jid, affiliation, .. } => {
                if affiliation != "outcast" && self.note_if_replaced(jid)? {
                    let warning =
                        "not a member, because this account was deleted or belongs to someone else now";
                    self.report.warn_of(bare(jid).as_ref(), warning);
                }
                None
            }
            Record::NodeAffiliation { affiliation, .. } if affiliation == "outcast" => None,
            Record::NodeAffiliation { jid, .. } | Record::NodeSubscription { jid, .. } => {
                self.note_if_replaced(jid)?.then_some("the member of a PEP node was deleted after the backup")
            }
            Record::Archived { author, message, .. } => {
                self.check_sender(author.as_deref().or(message.attr("from")))?
            }
            Record::Waiting { message, .. } => self.check_sender(message.attr("from"))?,
            _ => None,
        };

        if let Some(reason) = omission {
            self.report.omit(origin, reason);
        }
        Ok(omission.is_none())
    }

    /// The deletion has cancelled all requests and subscriptions, and only a remote contact can grant its side again.
    fn adapt_contact(&mut self, item: &mut Element) -> anyhow::Result<()> {
        item.unset(name!("ask"));
        item.unset(name!("approved"));
        let Some(contact) = item.attr("jid").and_then(bare) else { return Ok(()) };
        if self.is_local(&contact) {
            return self.note_if_replaced(contact.as_str()).map(drop);
        }
        let subscription = item.unset(name!("subscription")).unwrap_or_default();
        if matches!(subscription.as_str(), "from" | "both") {
            item.set(name!("approved"), "true");
        }
        if matches!(subscription.as_str(), "to" | "from" | "both") {
            let warning = "no subscription, because this contact is remote: the user has to ask again";
            self.report.warn_of(Some(&contact), warning);
        }
        Ok(())
    }

    /// Whether the account that an address had in the backup is gone. It then counts among the namesakes.
    fn note_if_replaced(&mut self, address: &str) -> anyhow::Result<bool> {
        let user = bare(address).filter(|user| self.is_local(user) && !self.is_named(user));
        let (Some(user), Some(restoration)) = (user, &mut self.restoration) else { return Ok(false) };
        let is_replaced = restoration.backup.holder(&user)? != self.store.holder(&user)?;
        self.namesakes.extend(is_replaced.then(|| digest_of(&user)));
        Ok(is_replaced)
    }

    /// The reason to leave out a message from this sender, if there is one.
    fn check_sender(&mut self, sender: Option<&str>) -> anyhow::Result<Option<&'static str>> {
        let user = sender.and_then(bare).filter(|user| self.is_local(user) && !self.is_named(user));
        let (Some(user), Some(restoration)) = (user, &mut self.restoration) else { return Ok(None) };
        let is_erased = match restoration.erased.get(&user).copied() {
            Some(is_erased) => is_erased,
            None => erasure_since(restoration.backup, &mut self.store, &user)?.is_some(),
        };
        restoration.erased.insert(user, is_erased);
        Ok(is_erased.then_some("the author of the message was erased after the backup"))
    }

    /// Restores what the export of an account does not have, after its last record. `files` is `None` to skip uploaded files.
    pub(crate) fn complete_user(&mut self, user: &BareJid, rejoins: bool, files: Option<&mut Backup<'_>>) {
        if self.failure.is_none() {
            self.failure = self.restore_relations(user, rejoins, files).err();
        }
    }

    fn restore_relations(
        &mut self,
        user: &BareJid,
        rejoins: bool,
        files: Option<&mut Backup<'_>>,
    ) -> anyhow::Result<()> {
        self.end_owner()?;
        self.flush()?;
        self.repair_subscriptions()?;
        let Some(Restoration { backup, origin, .. }) = self.restoration.take() else { return Ok(()) };
        let earlier_run = self.read_marks(user, false)?.own(&MEMBERSHIPS).map(|mark| mark.digest);
        let is_first_run = earlier_run.is_none();
        let mut missing = earlier_run.unwrap_or(WITHOUT_FILES | WITHOUT_PRIVATE_ROOMS);
        if is_first_run {
            self.restore_groups(backup, &origin, user)?;
        }

        if missing & WITHOUT_PRIVATE_ROOMS != 0 {
            let wanted = WantedRooms { open: is_first_run, private: rejoins };
            let mut is_any_withheld = false;
            for room in backup.list(ListRoomsOfUser { user: user.clone(), after: None })? {
                (self.progress)(&|| format!("restoring the membership in {room}"));
                is_any_withheld |= self.restore_membership(backup, &origin, user, &room, wanted)?;
            }
            if !is_any_withheld {
                missing &= !WITHOUT_PRIVATE_ROOMS;
            }
            self.mark_progress(&origin, user, missing)?;
        }

        for node in backup.list(ListServiceAffiliations { user: user.clone(), after: None })? {
            let warning = format!("the affiliation with the node {:?} is not restored", node.node);
            self.report.warn_of(Some(&node.owner), &warning);
        }
        let Some(file) = files else { return Ok(()) };
        self.restore_files(backup, &origin, user, file)?;
        self.mark_progress(&origin, user, missing & !WITHOUT_FILES)
    }

    /// Records a finished step, unless something has failed that another run may restore.
    fn mark_progress(&mut self, origin: &Origin, user: &BareJid, digest: u64) -> anyhow::Result<()> {
        if self.report.leaves_data_behind() || self.report.is_broken() {
            return Ok(());
        }
        let mark = ImportAction::Mark { place: MEMBERSHIPS, digest, is_room: false };
        self.queue(user, mark, Note { origin: origin.clone(), kind: None, effect: Effect::Known })
    }

    fn restore_groups(&mut self, backup: &mut Store, origin: &Origin, user: &BareJid) -> anyhow::Result<()> {
        for group in backup.list(ListGroups { after: None, limit: u64::MAX })? {
            let members = backup.ask(GetGroupMembers { name: group.name.clone() })?.unwrap_or_default();
            if !members.iter().any(|member| member.user == *user && !member.is_leaving) {
                continue;
            }
            if self.store.ask(GetGroupMembers { name: group.name.clone() })?.is_none() {
                let label = GroupName::from_key(&group.name);
                self.report.warn_of(Some(user), &format!("the group {label} was deleted after the backup"));
                continue;
            }
            match self.store.add_to_group(&group.name, user)? {
                Some(reason) => self.report.skip_of(Some(user), origin, 1, &reason),
                None => self.report.count(Kind::GroupMembers, Effect::New),
            }
        }
        Ok(())
    }

    /// An affiliation that the user has got since the backup stays, especially a ban. Returns whether the room is private, and
    /// waits for the operator's consent: nobody can tell whether it had removed the user before the deletion.
    fn restore_membership(
        &mut self,
        backup: &mut Store,
        origin: &Origin,
        user: &BareJid,
        room: &BareJid,
        wanted: WantedRooms,
    ) -> anyhow::Result<bool> {
        let earlier = backup.room_members(room)?;
        let current = self.store.room_members(room)?;
        let member = earlier.iter().find(|it| it.user == *user && it.affiliation >= Affiliation::Member);
        let (Some(member), Some(settings)) = (member, backup.room_settings(room)?) else { return Ok(false) };

        let affiliation = affiliation_of(&current, user);
        let domain = BareJid::from_parts(None, user.domain());
        let is_banned = affiliation == Affiliation::Outcast
            || (affiliation_of(&current, &domain) == Affiliation::Outcast
                && affiliation_of(&earlier, &domain) != Affiliation::Outcast);

        let refusal = match self.store.room_settings(room)? {
            None => "this room does not exist: `althing restore --room` brings it back",
            Some(here) if here.secret != settings.secret => "another room has this address now",
            Some(_) if affiliation >= Affiliation::Member => {
                self.report.count(Kind::RoomMemberships, Effect::Known);
                return Ok(false);
            }
            Some(_) if is_banned => "this room has banned the user",
            Some(here) if here.is_private && !wanted.private => {
                // The report names only a few examples of each warning, so each room gets its own.
                let warning = format!(
                    "no membership in the private room {room}, which may have removed the user after the backup: \
                     to rejoin, run the same command with --rejoin-rooms"
                );
                self.report.warn_of(Some(user), &warning);
                return Ok(true);
            }
            Some(here) if !here.is_private && !wanted.open => return Ok(false),
            Some(here) => {
                let mut member = member.clone();
                if let Some(reason) = subscription_obstacle(&member, &settings, &here)
                    && let Some(ended) = member.subscription.take()
                {
                    self.report.warn_of(Some(room), &format!("no subscription, because {reason}"));
                    if ended.owns_membership {
                        return Ok(false);
                    }
                }
                self.add_member(origin, room, member);
                return Ok(false);
            }
        };
        self.report.warn_of(Some(room), &format!("no membership, because {refusal}"));
        Ok(false)
    }

    /// The nickname is a separate change, because someone else may have taken it.
    fn add_member(&mut self, origin: &Origin, room: &BareJid, member: Membership) {
        let mut subscriber = member.subscriber();
        let Membership { user, affiliation, nick, reason, hats, subscription } = member;
        let update =
            Update { affiliations: [(user.clone(), affiliation)].into(), reason, ..Update::default() };
        let server = &mut self.store.server;
        // A subscription reserves the nickname itself.
        let nick = if subscriber.is_none() { nick } else { None };

        // A membership that comes only from subscribing has to end with the subscription again.
        let owns_membership = subscription.is_some_and(|it| it.owns_membership);
        let added = match subscriber.take_if(|_| owns_membership) {
            Some(subscriber) => server.subscribe(room, subscriber),
            None => {
                server.perform(Action::ChangeRoom { room, change: Change::Update(update.clone()) }).map(drop)
            }
        };
        if let Err(error) = added {
            self.report.skip_of(Some(room), origin, 1, &format!("a membership was not restored: {error}"));
            return;
        }

        let mut errors = Vec::new();
        if let Some(subscriber) = subscriber {
            errors.extend(server.subscribe(room, subscriber).err());
        }
        let nick = nick.map(|nick| Change::UpdateWithNick(update, nick));
        let hats = (!hats.is_empty()).then_some(Change::SetHats { user, hats });
        for change in nick.into_iter().chain(hats) {
            errors.extend(server.perform(Action::ChangeRoom { room, change }).err());
        }

        for error in errors {
            self.report
                .warn_of(Some(room), &format!("a nickname, subscription or hat was not restored: {error}"));
        }
        self.report.count(Kind::RoomMemberships, Effect::New);
    }

    fn restore_files(
        &mut self,
        backup: &mut Store,
        origin: &Origin,
        user: &BareJid,
        file: &mut Backup<'_>,
    ) -> anyhow::Result<()> {
        let uploads = backup.uploads_of(user)?.into_iter();
        let (in_bucket, mut wanted): (BTreeMap<_, _>, BTreeMap<_, _>) =
            uploads.partition(|(_, upload)| upload.node == IN_BUCKET);

        let mut reader = file.reader()?;
        let has_work = reader.has_files() && !wanted.is_empty();
        while has_work && reader.next_rows()?.is_some() {
            self.store.keep_alive()?;
        }

        while has_work
            && !wanted.is_empty()
            && let Some(piece) = reader.next_piece()?
        {
            self.store.keep_alive()?;
            (self.progress)(&|| format!("uploaded files that are left to restore: {}", wanted.len()));
            let Some(upload) = wanted.get(&piece.file.id) else { continue };
            if piece.from == 0 {
                let embedded = EmbeddedFile {
                    owner: user.to_string(),
                    id: piece.file.id,
                    name: upload.name.clone(),
                    media_type: upload.media_type.clone(),
                    size: piece.file.size,
                    uploaded: upload.stored,
                    expires: upload.expires,
                    is_lasting: upload.is_lasting,
                };
                self.file = None;
                self.begin_file(origin, &embedded)?;
            }
            self.add_chunk(&piece.bytes)?;
            if piece.is_last() {
                wanted.remove(&piece.file.id);
            }
        }
        self.file = None;

        for (count, reason) in [
            (in_bucket.len(), "backups do not contain uploaded files that are stored in a bucket"),
            (wanted.len(), "the backup does not contain the uploaded file"),
        ] {
            if count > 0 {
                self.report.skip_of(Some(user), origin, count as u64, reason);
            }
        }
        Ok(())
    }
}

/// Why the subscription of `member` would give the user more than it did when the room had the `earlier` settings.
fn subscription_obstacle(
    member: &Membership,
    earlier: &ExportedSettings,
    current: &ExportedSettings,
) -> Option<&'static str> {
    let subscription = member.subscription.as_ref()?;
    if current.has_password() {
        Some("this room has a password")
    } else if subscription.is_muted {
        Some("a moderator had muted the user")
    } else if subscription.owns_membership && current.is_members_only() && !earlier.is_members_only() {
        Some("this room has become members-only")
    } else {
        None
    }
}
