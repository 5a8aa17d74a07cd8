//! Makes the groups of a directory into administrators, shared roster groups and the members of rooms.
//!
//! Only users of the directory are added and removed. Local accounts and users of other domains stay.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use tracing::{info, warn};

use althing_engine::auth::sources::{Source, Step};
use althing_engine::core::context::NodeContext;
use althing_modules::groups::{check_name, delete_group, set_members};
use althing_modules::rooms::operator::{self, Change, MAX_UPDATED_AFFILIATIONS, RoomError, Update};
use althing_proto::jid::BareJid;
use althing_proto::muc::Affiliation;
use althing_proto::stanza::StanzaCondition;
use althing_storage::{DirectoryChange, GetGroupMembers, GroupName, ListDirectoryGroups};

use super::accounts::Person;
use super::groups::Groups;
use super::round::{Round, SyncError, Users, count};

/// Maximum number of roster groups from one directory.
const MAX_ROSTER_GROUPS: usize = 1_000;
/// Maximum number of administrators from one directory. A larger group is a mistake, and gives nobody any rights.
const MAX_ADMINS: usize = 100;
/// The author of changes of rooms, for the log.
const AUTHOR: &str = "the directory";

/// The members that the directory names.
#[derive(Default)]
pub(super) struct Wanted {
    pub(super) admins: BTreeSet<BareJid>,
    roster_groups: BTreeMap<String, BTreeSet<BareJid>>,
    rooms: BTreeMap<BareJid, BTreeSet<BareJid>>,
    /// The rooms whose group does not exist. They have no members, and are not created.
    rooms_without_group: BTreeSet<BareJid>,
}

impl Round<'_> {
    pub(super) async fn read_memberships(
        &mut self,
        source: &Source,
        users: &Users,
    ) -> Result<Wanted, SyncError> {
        let (settings, mut wanted) = (self.settings, Wanted::default());
        if settings.roster_groups.is_none() && settings.admin_group.is_none() && settings.rooms.is_empty() {
            return Ok(wanted);
        }
        let base = settings.group_base.as_ref().unwrap_or(&self.config.base).clone();
        let mut groups = Box::pin(Groups::list(source.open_reader().await?, &base, &users.active)).await?;
        if let Some(dn) = &settings.admin_group {
            match groups.members(dn).await? {
                Some(admins) if admins.len() <= MAX_ADMINS => wanted.admins = admins,
                Some(_) => self.note(format_args!("admin_group is ignored: it has over {MAX_ADMINS} users")),
                None => self.note(format_args!("admin_group is ignored: {dn} is not a group below {base}")),
            }
        }
        for (room, dn) in &settings.rooms {
            // The configuration has validated the address.
            let Ok(room) = BareJid::new(room) else { continue };
            let members = groups.members(dn).await?;
            if members.is_none() {
                self.note(format_args!("{room} gets no members: {dn} is not a group below {base}"));
                wanted.rooms_without_group.insert(room.clone());
            }
            wanted.rooms.entry(room).or_default().extend(members.unwrap_or_default());
        }
        let Some(filter) = &settings.roster_groups else { return Ok(wanted) };
        let found = Box::pin(groups.find(filter)).await?;
        if found.is_empty() {
            self.note(format_args!("roster_groups matches no group below {base}"));
        }
        if found.len() > MAX_ROSTER_GROUPS {
            return Err(SyncError::TooManyGroups(MAX_ROSTER_GROUPS));
        }
        for (dn, name) in found {
            if let Err(error) = check_name(&name) {
                self.note(format_args!("{dn} is skipped: {error}"));
            } else if let Some(members) = groups.members(&dn).await?.filter(|members| !members.is_empty()) {
                wanted.roster_groups.entry(name).or_default().extend(members);
            }
        }
        Ok(wanted)
    }

    /// Refuses to remove several active users if the directory shows no members at all: `bind_dn` has probably lost a right.
    fn check_removals(&self, wanted: &Wanted, removals: usize) -> Result<(), SyncError> {
        let is_empty = wanted.roster_groups.values().chain(wanted.rooms.values()).all(BTreeSet::is_empty);
        if is_empty && removals > 1 && !self.is_forced { Err(SyncError::NoMembers) } else { Ok(()) }
    }

    /// For a round that stops early: removes the administrators who have left the directory or `admin_group`, and adds none.
    pub(super) async fn revoke_admins(
        &self,
        source: &Source,
        active: &BTreeMap<BareJid, Person>,
    ) -> Result<(), SyncError> {
        let mut admins: BTreeSet<BareJid> = self.state.admins.iter().cloned().collect();
        admins.retain(|admin| active.contains_key(admin));
        if !admins.is_empty() {
            match Box::pin(self.read_admin_group(source, active)).await {
                Ok(members) => admins.retain(|admin| members.contains(admin)),
                Err(step) => {
                    warn!(
                        error = %step.text,
                        "cannot read admin_group: active administrators keep their permissions"
                    )
                }
            }
        }
        self.update_admins(&admins).await
    }

    async fn read_admin_group(
        &self,
        source: &Source,
        active: &BTreeMap<BareJid, Person>,
    ) -> Result<BTreeSet<BareJid>, Step> {
        let Some(dn) = &self.settings.admin_group else { return Ok(BTreeSet::new()) };
        let base = self.settings.group_base.as_ref().unwrap_or(&self.config.base);
        let mut groups = Box::pin(Groups::list(source.open_reader().await?, base, active)).await?;
        Ok(groups.members(dn).await?.unwrap_or_default())
    }

    pub(super) async fn update_admins(&self, admins: &BTreeSet<BareJid>) -> Result<(), SyncError> {
        let before: BTreeSet<_> = self.state.admins.iter().cloned().collect();
        if before == *admins {
            return Ok(());
        }
        self.record(DirectoryChange::Admins(admins.iter().cloned().collect())).await?;
        for user in admins.difference(&before) {
            info!(jid = %user, "administrator added by the directory");
        }
        for user in before.difference(admins) {
            info!(jid = %user, "administrator removed by the directory");
        }
        Ok(())
    }

    pub(super) async fn update_roster_groups(
        &mut self,
        users: &Users,
        wanted: &Wanted,
    ) -> Result<(), SyncError> {
        let node = self.node;
        let filled = node.storage.ask(ListDirectoryGroups { domain: self.config.domain.clone() }).await?;
        let filled: BTreeSet<String> = filled.into_iter().collect();
        let chosen = Box::pin(self.choose_groups(wanted, &filled)).await?;
        // Groups that are gone come first, because a user can be in a limited number of groups.
        for key in filled.difference(&chosen).chain(&chosen) {
            let name = GroupName::from_key(key).name;
            let record = |is_filled| DirectoryChange::Group { name: key.clone(), is_filled };
            let current = self.members_of(key).await?.into_iter();
            let (own, mut members): (BTreeSet<_>, BTreeSet<_>) = current.partition(|user| users.has(user));
            let named = wanted.roster_groups.get(name).filter(|_| chosen.contains(key));
            if self.settings.roster_groups.is_some() {
                self.check_removals(wanted, own.difference(&users.gone).count())?;
            }
            if !filled.contains(key) {
                self.record(record(true)).await?;
            }
            members.extend(named.into_iter().flatten().cloned());
            if members.is_empty() {
                Box::pin(delete_group(node, key)).await?;
                self.counts.memberships += count(own.len());
            } else {
                let set = Box::pin(set_members(node, key, &members)).await?;
                self.counts.memberships += set.added + set.removed;
                for user in set.refused {
                    self.note(format_args!(
                        "{user} is not in \"{name}\": it is full, or the user has too many groups"
                    ));
                }
            }
            if named.is_none() {
                self.record(record(false)).await?;
            }
        }
        Ok(())
    }

    async fn members_of(&self, key: &str) -> Result<Vec<BareJid>, SyncError> {
        let members =
            self.node.storage.ask(GetGroupMembers { name: key.to_owned() }).await?.unwrap_or_default();
        Ok(members.into_iter().filter(|member| !member.is_leaving).map(|member| member.user).collect())
    }

    /// The keys of the groups that the directories of other domains fill.
    async fn groups_of_other_directories(&self) -> Result<BTreeSet<String>, SyncError> {
        let domains: Vec<String> =
            self.node.config().sources.synchronized().map(|(source, _)| source.domain.clone()).collect();
        let mut keys = BTreeSet::new();
        for domain in domains {
            if domain != self.config.domain {
                keys.extend(self.node.storage.ask(ListDirectoryGroups { domain }).await?);
            }
        }
        Ok(keys)
    }

    /// The keys of the roster groups that get the wanted members.
    ///
    /// A new group belongs to the domain. A server-wide group that the directory already fills, or that has only users of the domain,
    /// stays in use, unless another directory fills it too or the domain is isolated.
    async fn choose_groups(
        &mut self,
        wanted: &Wanted,
        filled: &BTreeSet<String>,
    ) -> Result<BTreeSet<String>, SyncError> {
        let (config, has_domain_groups) = (self.config, self.node.storage.has_domain_groups());
        let needs_own = has_domain_groups && self.node.config().is_isolated(&config.domain);
        let (mut chosen, mut undecided) = (BTreeSet::new(), Vec::new());
        for name in wanted.roster_groups.keys() {
            let own = GroupName { domain: Some(&config.domain), name }.key();
            if needs_own || filled.contains(&own) {
                chosen.insert(own);
            } else {
                undecided.push((name, own));
            }
        }
        if undecided.is_empty() {
            return Ok(chosen);
        }
        let taken = self.groups_of_other_directories().await?;
        for (name, own) in undecided {
            let mut is_usable = filled.contains(name);
            if !is_usable {
                let members = self.members_of(name).await?;
                is_usable = members.iter().all(|user| user.domain().as_str() == config.domain)
                    && !(members.is_empty() && has_domain_groups);
            }
            if is_usable && !taken.contains(name) {
                chosen.insert(name.clone());
            } else if has_domain_groups {
                chosen.insert(own);
            } else {
                self.note(format_args!(
                    "\"{name}\" is skipped until all nodes are upgraded: another domain uses a group with this name"
                ));
            }
        }
        Ok(chosen)
    }

    pub(super) async fn update_rooms(&mut self, users: &Users, wanted: &Wanted) -> Result<(), SyncError> {
        for (room, members) in &wanted.rooms {
            let creates = !wanted.rooms_without_group.contains(room);
            let result = match Box::pin(read_room(self.node, room, creates, AUTHOR)).await {
                Ok(current) => {
                    // Owners, admins and bans are the room's own decisions.
                    let is_removed = |user: &&BareJid| {
                        current.get(*user) == Some(&Affiliation::Member)
                            && users.has(user)
                            && !members.contains(*user)
                    };
                    let removed: Vec<_> = current.keys().filter(is_removed).collect();
                    let added: Vec<_> = members.iter().filter(|user| !current.contains_key(*user)).collect();
                    self.check_removals(
                        wanted,
                        removed.iter().filter(|user| !users.gone.contains(**user)).count(),
                    )?;
                    Box::pin(self.change_room(room, &removed, &added)).await
                }
                Err(error) => Err(error),
            };
            match result {
                Ok(()) => {}
                Err(RoomError::Storage(error)) => return Err(error.into()),
                Err(error) => self.note(format_args!("{room} is not up to date: {error}")),
            }
        }
        Ok(())
    }

    async fn change_room(
        &mut self,
        room: &BareJid,
        removed: &[&BareJid],
        added: &[&BareJid],
    ) -> Result<(), RoomError> {
        for (users, affiliation) in [(removed, Affiliation::None), (added, Affiliation::Member)] {
            for users in users.chunks(MAX_UPDATED_AFFILIATIONS) {
                affiliate(self.node, room, users, affiliation, AUTHOR).await?;
                self.counts.memberships += count(users.len());
            }
        }
        Ok(())
    }
}

/// The affiliations of a room. With `creates`, a missing room is created, as a private one.
pub(crate) async fn read_room(
    node: &Arc<NodeContext>,
    room: &BareJid,
    creates: bool,
    author: &str,
) -> Result<BTreeMap<BareJid, Affiliation>, RoomError> {
    match operator::overview(node, room).await {
        Err(RoomError::NoRoom(_)) if !creates => return Ok(BTreeMap::new()),
        Err(RoomError::NoRoom(_)) => {
            let creation = Change::Update(Update { creates: true, ..Update::default() });
            match operator::change(node, room, &creation, author).await {
                // A concurrent login has created it.
                Err(RoomError::Refused { condition: StanzaCondition::Conflict, .. }) => {}
                created => created?,
            }
        }
        found => drop(found?),
    }
    let mut members = operator::all_members(node, room).await?;
    members.retain(|member| member.affiliation != Affiliation::None);
    Ok(members.into_iter().map(|member| (member.user, member.affiliation)).collect())
}

/// Sets the affiliation of at most [`MAX_UPDATED_AFFILIATIONS`] users, and invites new members.
pub(crate) async fn affiliate(
    node: &Arc<NodeContext>,
    room: &BareJid,
    users: &[&BareJid],
    affiliation: Affiliation,
    author: &str,
) -> Result<(), RoomError> {
    let affiliations = users.iter().map(|user| ((*user).clone(), affiliation)).collect();
    let change = Change::Update(Update { affiliations, invites: true, ..Update::default() });
    operator::change(node, room, &change, author).await
}
