//! Creates the accounts of the users of a directory, and disables those of leavers.

use std::collections::{BTreeMap, BTreeSet};

use futures_util::future::try_join_all;
use tracing::info;

use althing_engine::auth::holds;
use althing_engine::auth::life_cycle::announce;
use althing_engine::auth::policy::{Ability, allows};
use althing_engine::auth::sources::{
    Entry, OTHER_ENTRY_CURE, Source, StepResult, password_changes, user_attributes,
};
use althing_proto::jid::BareJid;
use althing_storage::{
    CopiedProfile, EntryLink, GetAccountStatus, Hold, LifeCycle, LinkAccount, ListAccounts,
    ListBoundAccounts, ListDisabled, ListEntryLinks,
};

use super::groups::{MEMBER_KEY_ATTRIBUTES, MemberKey};
use super::profiles::{VERSION_ATTRIBUTES, version};
use super::round::{Round, SyncError, Users, count};

/// The number of accounts that are created at the same time.
const LINKS_AT_ONCE: usize = 16;
/// A round that is not forced disables at most this many accounts, or this share of the enabled ones if that is more.
const FEW_LEAVERS: usize = 5;
const LEAVERS_PERCENT: usize = 20;

/// A user with an active entry.
#[derive(Debug, Clone)]
pub(super) struct Person {
    pub(super) dn: String,
    id: Vec<u8>,
    /// The values by which groups name the entry.
    pub(super) keys: Vec<MemberKey>,
    /// See [`CopiedProfile::version`].
    pub(super) version: u64,
    /// See [`Entry::password_time`].
    password_time: Option<u64>,
    /// The entry's values as the profile has last got them.
    pub(super) copied: CopiedProfile,
}

/// The accounts of a domain.
struct Stored {
    accounts: BTreeSet<BareJid>,
    disabled: BTreeSet<BareJid>,
    links: BTreeMap<BareJid, EntryLink>,
    /// The accounts of the provider's people.
    bound: BTreeSet<BareJid>,
}

impl Stored {
    fn excludes(&self, user: &BareJid, entry: &[u8]) -> bool {
        self.links.get(user).is_some_and(|link| link.excludes(entry))
    }

    /// The directory has no say about the provider's people who have never had an entry, such as contractors.
    fn was_never_listed(&self, user: &BareJid) -> bool {
        self.bound.contains(user) && !self.links.contains_key(user)
    }

    /// Lets the account of a provider's person follow its entry to a new name, since the person still logs in to that account.
    fn follow_renamed_entries(&self, active: &mut BTreeMap<BareJid, Person>) {
        let mut unlisted = BTreeMap::new();
        // A newcomer may have taken the old name.
        let is_unlisted =
            |user: &&BareJid| active.get(*user).is_none_or(|person| self.excludes(user, &person.id));
        for user in self.bound.iter().filter(is_unlisted) {
            let link = self.links.get(user).filter(|link| !link.entry.is_empty());
            unlisted.extend(link.map(|link| (&link.entry, user)));
        }
        let renamed =
            active.iter().filter_map(|(name, person)| Some((name.clone(), *unlisted.get(&person.id)?)));
        for (name, account) in Vec::from_iter(renamed) {
            let person = match self.accounts.contains(&name) {
                // An earlier release has moved the person to that account.
                true if self.has_left(account) && !self.has_left(&name) => None,
                true => active.get(&name).cloned(),
                false => active.remove(&name),
            };
            active.extend(person.map(|person| (account.clone(), person)));
        }
    }

    fn has_left(&self, user: &BareJid) -> bool {
        self.links.get(user).is_some_and(|link| link.left.is_some())
    }
}

/// Whether the loss of so many entries is more likely a mistake in the directory or the configuration.
pub(super) fn are_too_many(leavers: usize, enabled: usize) -> bool {
    leavers > 1 && (leavers == enabled || leavers > max_leavers(enabled))
}

/// The largest plausible number of leavers among `enabled` accounts.
pub(crate) fn max_leavers(enabled: usize) -> usize {
    FEW_LEAVERS.max(enabled * LEAVERS_PERCENT / 100)
}

impl Round<'_> {
    pub(super) async fn update_accounts(&mut self, source: &Source) -> Result<Users, SyncError> {
        // Before the directory, so that a user who joins and logs in meanwhile is not taken for a leaver.
        let stored = self.read_accounts().await?;
        let mut locked = BTreeMap::new();
        let mut active = Box::pin(self.read_people(source, &mut locked)).await?;
        let applied = Box::pin(self.apply_people(source, stored, &mut active, locked)).await;

        // Also if a safeguard has stopped the round, because it protects only the users who are missing.
        let times = Vec::from_iter(active.iter().map(|(user, person)| (user, person.password_time)));
        Box::pin(password_changes::note(self.node, &times)).await?;

        match applied {
            Ok(gone) => Ok(Users { active, gone }),
            Err(error) => {
                Box::pin(self.revoke_admins(source, &active)).await?;
                Err(error)
            }
        }
    }

    /// Removes from `active` the users whose account belongs to another entry. Returns the users who are gone.
    async fn apply_people(
        &mut self,
        source: &Source,
        stored: Stored,
        active: &mut BTreeMap<BareJid, Person>,
        mut locked: BTreeMap<BareJid, Vec<u8>>,
    ) -> Result<BTreeSet<BareJid>, SyncError> {
        if active.is_empty() {
            return Err(SyncError::NoUsers);
        }

        self.counts.users = count(active.len());
        stored.follow_renamed_entries(active);
        for (user, person) in std::mem::take(active) {
            if stored.excludes(&user, &person.id) {
                self.note(format_args!(
                    "{user} belongs to an earlier entry with this name. {OTHER_ENTRY_CURE}"
                ));
                continue;
            }
            let copied = stored.links.get(&user).map(|link| link.profile.clone()).unwrap_or_default();
            active.insert(user, Person { copied, ..person });
        }

        let mut listed = Vec::from_iter(&stored.accounts);
        listed.retain(|user| {
            !stored.was_never_listed(user) || active.contains_key(*user) || locked.contains_key(*user)
        });
        let absent: Vec<_> = listed.iter().copied().filter(|user| !active.contains_key(*user)).collect();
        let leavers: Vec<_> =
            absent.iter().copied().filter(|user| !stored.disabled.contains(*user)).collect();
        let enabled = listed.iter().filter(|user| !stored.disabled.contains(**user)).count();
        if let Some(&example) = leavers.first()
            && are_too_many(leavers.len(), enabled)
            && !self.is_forced
        {
            return Err(SyncError::TooManyLeavers {
                leavers: leavers.len(),
                enabled,
                example: example.clone(),
            });
        }

        let mut gone = BTreeSet::new();
        for user in absent {
            // Without its id, the entry would count as a new one when it is unlocked.
            if let Some(entry) = locked.remove(user)
                && !stored.links.contains_key(user)
            {
                let link = LinkAccount { user: user.clone(), entry, replaces: false, now: self.node.now() };
                holds::link_entry(self.node, link).await?;
            }
            if Box::pin(self.disable_leaver(source, &stored, user)).await? {
                gone.insert(user.clone());
            }
        }
        self.link_accounts(&stored, active).await?;
        Ok(gone)
    }

    fn is_managed(&self, user: &BareJid) -> bool {
        allows(self.node, user, Ability::DirectorySync)
    }

    async fn read_accounts(&self) -> Result<Stored, SyncError> {
        let storage = &self.node.storage;
        let list = ListAccounts::of(&self.config.domain, None, usize::MAX);
        let accounts = storage.list(list.clone()).await?;
        let links: BTreeMap<_, _> =
            storage.list(ListEntryLinks { list: list.clone() }).await?.into_iter().collect();
        let bound = storage.list(ListBoundAccounts { list: list.clone() }).await?;
        let mut bound = BTreeSet::from_iter(bound.into_iter().map(|(user, _)| user));
        bound.retain(|user| allows(self.node, user, Ability::SingleSignOn));
        Ok(Stored {
            accounts: accounts.into_iter().filter(|user| self.is_managed(user)).collect(),
            disabled: storage.list(ListDisabled { list }).await?.into_iter().collect(),
            links,
            bound,
        })
    }

    /// The users who could log in with the right password. `locked` gets the ids of the other entries.
    async fn read_people(
        &mut self,
        source: &Source,
        locked: &mut BTreeMap<BareJid, Vec<u8>>,
    ) -> Result<BTreeMap<BareJid, Person>, SyncError> {
        let config = self.config;
        let now = self.node.now();
        let filter =
            format!("(&({}=*){})", config.name_attribute, config.filter.as_deref().unwrap_or_default());
        let mut attributes = user_attributes(config);
        for attribute in MEMBER_KEY_ATTRIBUTES.into_iter().chain(VERSION_ATTRIBUTES) {
            if !attributes.iter().any(|known| known.eq_ignore_ascii_case(attribute)) {
                attributes.push(attribute);
            }
        }

        let mut people = BTreeMap::new();
        let mut seen = BTreeSet::new();
        let visit = |entry: Entry| {
            let accounts = entry.accounts(config);
            let is_active = entry.lock(now).is_none();
            // A pattern leaves out the users of other domains on purpose.
            if accounts.is_empty() && is_active && config.name_pattern.is_none() {
                self.note(format_args!(
                    "{}: its {} is not a valid user name",
                    entry.dn, config.name_attribute
                ));
            }
            for user in BTreeSet::from_iter(accounts) {
                if !self.is_managed(&user) {
                    continue;
                }
                if !seen.insert(user.clone()) {
                    self.note(format_args!("{user} has several entries, and cannot log in"));
                    people.remove(&user);
                    locked.remove(&user);
                } else if is_active {
                    let person = Person {
                        dn: entry.dn.clone(),
                        id: entry.id(config),
                        keys: MemberKey::of_user(&entry),
                        version: version(&entry),
                        password_time: entry.password_time(),
                        copied: CopiedProfile::default(),
                    };
                    people.insert(user, person);
                } else {
                    locked.insert(user, entry.id(config));
                }
            }
        };
        Box::pin(source.open_reader().await?.search(&config.base, &filter, &attributes, visit)).await?;

        let without_id = people.values().filter(|person| person.id.is_empty()).count();
        if without_id > 0 && !config.id_attributes.is_empty() {
            self.note(format_args!(
                "{without_id} entries show none of id_attributes, so a new entry with such a name gets the old account"
            ));
        }
        Ok(people)
    }

    /// Disables the account of a user whom the search has not found, and ends its sessions. Returns whether the user is gone.
    async fn disable_leaver(
        &mut self,
        source: &Source,
        stored: &Stored,
        user: &BareJid,
    ) -> Result<bool, SyncError> {
        let node = self.node;
        if !stored.disabled.contains(user) || !stored.has_left(user) {
            // A search in pages can miss an entry that changes meanwhile.
            match source.find_entry(node, user).await {
                Ok(entry) if !stored.excludes(user, &entry) => {
                    self.note(format_args!(
                        "{user} has an entry, but the search for all users has missed it"
                    ));
                    return Ok(false);
                }
                Err(step) if step.result == StepResult::Unavailable => return Err(step.into()),
                Ok(_) | Err(_) => {}
            }
            if holds::set(node, user, Hold::Directory).await?.is_some() && !stored.disabled.contains(user) {
                info!(jid = %user, "account disabled: its directory entry is deleted or locked");
                self.counts.left += 1;
            }
        } else if !node.routes.locate_account(user).is_empty() && self.is_still_disabled(user).await? {
            announce(node, user, LifeCycle::Disabled, None).await?;
        }

        Ok(true)
    }

    /// An earlier round may have been cut off before the sessions ended. But they may also be those of a user who has just returned.
    async fn is_still_disabled(&self, user: &BareJid) -> Result<bool, SyncError> {
        let status = self.node.storage.ask(GetAccountStatus { user: user.clone() }).await?;
        Ok(status.is_some_and(|status| status.disabled.is_some()))
    }

    async fn link_accounts(
        &mut self,
        stored: &Stored,
        active: &mut BTreeMap<BareJid, Person>,
    ) -> Result<(), SyncError> {
        let node = self.node;
        let changes: Vec<_> = active
            .iter()
            .filter(|(user, person)| !stored.links.get(*user).is_some_and(|link| link.is_current(&person.id)))
            .map(|(user, person)| LinkAccount {
                user: user.clone(),
                entry: person.id.clone(),
                replaces: false,
                now: node.now(),
            })
            .collect();

        for changes in changes.chunks(LINKS_AT_ONCE) {
            let results =
                try_join_all(changes.iter().map(|change| holds::link_entry(node, change.clone()))).await?;
            for (LinkAccount { user, .. }, is_linked) in changes.iter().zip(results) {
                if !is_linked {
                    active.remove(user);
                } else if !stored.accounts.contains(user) || stored.has_left(user) {
                    info!(jid = %user, "account linked to its directory entry");
                    self.counts.joined += 1;
                    if stored.has_left(user) && !self.is_still_disabled(user).await? {
                        announce(node, user, LifeCycle::Enabled, None).await?;
                    }
                }
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_round_never_disables_everybody_or_a_large_share() {
        for (leavers, enabled) in [(0, 0), (1, 1), (5, 6), (200, 1_000)] {
            assert!(!are_too_many(leavers, enabled), "{leavers} of {enabled}");
        }
        for (leavers, enabled) in [(2, 2), (6, 20), (201, 1_000)] {
            assert!(are_too_many(leavers, enabled), "{leavers} of {enabled}");
        }
    }
}
