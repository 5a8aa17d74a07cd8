//! Reads the groups of a directory as administrators, shared roster groups and the members of rooms. [`crate::memberships`] applies
//! the latter two.
//!
//! Only users of the directory are added and removed. Local accounts and users of other domains stay.

use std::collections::{BTreeMap, BTreeSet};

use tracing::{info, warn};

use althing_engine::auth::sources::{Source, Step};
use althing_modules::groups::{check_name, delete_group};
use althing_proto::jid::BareJid;
use althing_storage::{DirectoryChange, GetGroupMembers, GroupName, ListDirectoryGroups};

use super::accounts::Person;
use super::groups::Groups;
use super::round::{Round, SyncError, Users, count};
use crate::memberships::{Directory, Options, ReconcileError, Reconciled, Sources, Target};

/// Maximum number of roster groups from one directory.
const MAX_ROSTER_GROUPS: usize = 1_000;
/// Maximum number of administrators from one directory. A larger group is a mistake, and gives nobody any rights.
const MAX_ADMINS: usize = 100;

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
        let settings = self.settings;
        let mut wanted = Wanted::default();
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

    pub(super) async fn update_memberships(&mut self, users: Users, wanted: Wanted) -> Result<(), SyncError> {
        let node = self.node;
        let domain = &self.config.domain;
        let filled =
            BTreeSet::from_iter(node.storage.ask(ListDirectoryGroups { domain: domain.clone() }).await?);
        let chosen = Box::pin(self.choose_groups(&wanted, &filled)).await?;

        let mut members = BTreeMap::new();
        for (room, named) in &wanted.rooms {
            members.insert(Target::Room(room.clone()), Some(named.clone()));
        }
        for key in filled.union(&chosen) {
            let name = GroupName::from_key(key).name;
            let named = if chosen.contains(key) { wanted.roster_groups.get(name) } else { None };
            members.insert(Target::RosterGroup(key.clone()), Some(named.cloned().unwrap_or_default()));
        }
        if members.is_empty() {
            return Ok(());
        }
        let mut sources = Box::pin(Sources::of_domain(node, domain)).await?;
        sources.directory =
            Directory { members, active: users.active.into_keys().collect(), gone: users.gone };

        for room in wanted.rooms.keys() {
            let creates_room = !wanted.rooms_without_group.contains(room);
            let options = Options { is_forced: self.is_forced, creates_room, rereads_people: true };
            self.reconcile(&mut sources, &Target::Room(room.clone()), options).await?;
        }
        // Without the setting, the operator has asked for the groups to go.
        let is_forced = self.is_forced || self.settings.roster_groups.is_none();
        let options = Options { is_forced, creates_room: false, rereads_people: true };
        // Groups that are gone come first, because a user can be in a limited number of groups.
        for key in filled.difference(&chosen).chain(&chosen) {
            let record = |is_filled| DirectoryChange::Group { name: key.clone(), is_filled };
            if !filled.contains(key) {
                self.record(record(true)).await?;
            }
            let reconciled = self.reconcile(&mut sources, &Target::RosterGroup(key.clone()), options).await?;
            if let Some(reconciled) = reconciled
                && !chosen.contains(key)
            {
                if reconciled.members == 0 {
                    Box::pin(delete_group(node, key)).await?;
                }
                self.record(record(false)).await?;
            }
        }
        Ok(())
    }

    /// Returns `None` if the target is skipped.
    async fn reconcile(
        &mut self,
        sources: &mut Sources,
        target: &Target,
        options: Options,
    ) -> Result<Option<Reconciled>, SyncError> {
        match Box::pin(sources.reconcile(self.node, target, options)).await {
            Ok(reconciled) => {
                self.counts.memberships += count(reconciled.changed);
                for user in &reconciled.refused {
                    self.note(format_args!(
                        "{user} is not in {target}: it is full, or the user has too many groups"
                    ));
                }
                Ok(Some(reconciled))
            }
            Err(ReconcileError::NoMembers) => Err(SyncError::NoMembers),
            Err(ReconcileError::Storage(error)) => Err(error.into()),
            Err(error) => {
                self.note(format_args!("{target} is not up to date: {error}"));
                Ok(None)
            }
        }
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
        let config = self.config;
        let needs_own = self.node.config().is_isolated(&config.domain);
        let mut chosen = BTreeSet::new();
        let mut undecided = Vec::new();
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
                is_usable =
                    !members.is_empty() && members.iter().all(|user| user.domain().as_str() == config.domain);
            }
            if is_usable && !taken.contains(name) {
                chosen.insert(name.clone());
            } else {
                chosen.insert(own);
            }
        }
        Ok(chosen)
    }
}
