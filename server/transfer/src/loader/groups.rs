//! Imports the members of shared roster groups. A running node makes them contacts of each other.

use std::collections::BTreeSet;

use althing_modules::groups::check_name;
use althing_moving::model::{Origin, Record};
use althing_proto::jid::BareJid;
use althing_proto::roster::Subscription;
use althing_storage::{
    CheckImportMarks, CheckPeer, ExtendedAction, GetGroupMembers, GroupName, ImportAction, ImportData,
    ImportEntry, ImportPlace, ImportUpdate, Imported, ListDirectoryGroups, UpdateImport,
};

use super::{DAMAGED, Loader, SkipReason};
use crate::messages::address;
use crate::report::{Effect, Kind};
use crate::server::Action;

const NO_NODE: &str = "groups need a running server: start it and import again";

/// A user's presence, which another member of a group no longer gets.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Withdrawal {
    publisher: BareJid,
    subscriber: BareJid,
}

impl Loader<'_> {
    /// Keeps a record of `user` for [`Self::repeat_withdrawals`]. Returns `false` if it is about something else.
    pub(super) fn note_withdrawal(&mut self, origin: &Origin, user: &BareJid, record: &Record) -> bool {
        let (Record::PresenceWithdrawnFrom(contact) | Record::PresenceWithdrawnBy(contact)) = record else {
            return false;
        };
        match address(contact, "the contact").map(|contact| contact.into_bare()) {
            Ok(contact) if self.is_local(&contact) => {
                let withdrawal = match record {
                    Record::PresenceWithdrawnBy(_) => {
                        Withdrawal { publisher: contact, subscriber: user.clone() }
                    }
                    _ => Withdrawal { publisher: user.clone(), subscriber: contact },
                };
                self.withdrawals.insert(withdrawal, origin.clone());
            }
            Ok(_) => {}
            Err(unusable) => self.report_unusable(origin, unusable),
        }
        true
    }

    /// Ends those subscriptions again. This follows all groups, because each of them grants the subscription anew.
    pub(super) fn repeat_withdrawals(&mut self) -> anyhow::Result<()> {
        let withdrawals = std::mem::take(&mut self.withdrawals);
        if self.args.dry_run || !self.store.server.has_node() || withdrawals.is_empty() {
            return Ok(());
        }
        self.flush()?;

        // Each roster is narrowed separately, so that no source can use this to obtain a subscription.
        for (Withdrawal { publisher, subscriber }, origin) in &withdrawals {
            self.narrow_subscription(origin, publisher, subscriber, Subscription::To)?;
            self.narrow_subscription(origin, subscriber, publisher, Subscription::From)?;
        }
        Ok(())
    }

    /// Removes all but `most` from the subscription in the roster of `user`.
    fn narrow_subscription(
        &mut self,
        origin: &Origin,
        user: &BareJid,
        contact: &BareJid,
        most: Subscription,
    ) -> anyhow::Result<()> {
        let policy = self.store.ask(CheckPeer { owner: user.clone(), peer: contact.clone().into() })?;
        let current = policy.item.map_or(Subscription::None, |item| item.subscription);
        let to = Subscription::new(current.is_to() && most.is_to(), current.is_from() && most.is_from());

        if to != current
            && let Err(error) =
                self.store.server.perform(Action::SetSubscription { user, contact, to, is_one_sided: true })
        {
            let reason = format!("a group shares presence that a user had withdrawn: {error}");
            self.report.skip_of(Some(user), origin, 1, &reason);
        }
        Ok(())
    }

    /// Adds the imported accounts among `members` to a shared roster group. Only Althing's own exports have `directories`.
    pub(super) fn add_group(
        &mut self,
        origin: &Origin,
        wanted: GroupName<'_>,
        members: &[String],
        directories: Option<&[String]>,
    ) -> anyhow::Result<()> {
        let mut users = BTreeSet::new();
        for member in members {
            match address(member, "the member") {
                Ok(user) => drop(users.insert(user.into_bare())),
                Err(unusable) => self.report_unusable(origin, unusable),
            }
        }

        if let Some(domain) = wanted.domain
            && !self.store.settings.hosts.contains_key(domain)
        {
            self.report.skip(origin, &SkipReason::Domain(domain.to_owned()).to_string());
            return Ok(());
        }
        let Some(key) = self.choose_key(origin, wanted, &users, directories.unwrap_or_default())? else {
            return Ok(());
        };

        self.groups.insert(key.clone());
        let name = key.as_str();
        if let Some(directories) = directories {
            self.prepare_exported_group(origin, name, &users, directories)?;
        }

        let mut is_new = users.is_empty() && directories.is_some() && self.args.only.is_empty();
        let mut is_known = false;
        for user in users {
            if !self.is_selected(&user) {
                continue;
            }
            self.memberships.remove(&(name.to_owned(), user.clone()));
            let entry = ImportEntry { owner: user.clone(), data: ImportData::GroupMember(name.to_owned()) };
            let refusal = match self.store.ask(CheckImportMarks { entry: Box::new(entry.clone()) })? {
                Some(Imported::Known) => {
                    self.report.count(Kind::GroupMembers, Effect::Known);
                    is_known = true;
                    continue;
                }
                Some(_) if self.is_deleted(&user)? => {
                    self.report.omit_of(Some(&user), origin, 1, "the member of a group was deleted here");
                    continue;
                }
                _ if GroupName::from_key(name).domain.is_some_and(|it| it != user.domain().as_str()) => {
                    Some("the group belongs to another domain than this member".to_owned())
                }
                _ if !self.store.server.has_node() => Some(NO_NODE.to_owned()),
                _ if self.args.dry_run => None,
                Some(_) => Some("this member of a group has no imported account".to_owned()),
                None => self.store.add_to_group(name, &user)?,
            };

            match refusal {
                Some(reason) => self.report.skip_of(Some(&user), origin, 1, &reason),
                None => {
                    self.record_membership(ImportUpdate {
                        owner: user,
                        action: ImportAction::Put(entry.data),
                    })?;
                    self.report.count(Kind::GroupMembers, Effect::New);
                    is_new = true;
                }
            }
        }

        if is_new || is_known {
            self.import_visibility(origin, name, is_known)?;
        }
        Ok(())
    }

    /// Only the first import makes a group visible, so that a later one cannot undo the operator's choice.
    fn import_visibility(&mut self, origin: &Origin, key: &str, is_known: bool) -> anyhow::Result<()> {
        let group = GroupName::from_key(key);
        let label = group.to_string();
        if self.store.is_group_visible(key)? == self.is_group_visible {
            return Ok(());
        }
        if is_known || !self.is_group_visible {
            let place = if self.is_group_visible { "in the source" } else { "here" };
            self.report.warn(&format!(
                "non-members see the group {label:?} only {place}; `althing group visibility` changes that"
            ));
        } else if !self.args.dry_run
            && let Err(error) = self.store.server.perform(Action::MakeVisible(group))
        {
            self.report.skip(origin, &format!("the group {label:?} is visible only to its members: {error}"));
        } else {
            self.report.warn(&format!(
                "the group {label:?} is visible to all users of its domain, as in the source"
            ));
        }
        Ok(())
    }

    /// Creates a group that has no members, and leaves one that a directory has filled to that directory.
    fn prepare_exported_group(
        &mut self,
        origin: &Origin,
        key: &str,
        users: &BTreeSet<BareJid>,
        directories: &[String],
    ) -> anyhow::Result<()> {
        let domain = GroupName::from_key(key).domain;
        let is_selected =
            self.args.only.is_empty() || self.args.only.iter().any(|only| Some(only.as_str()) == domain);
        if users.is_empty() && is_selected {
            if !self.store.server.has_node() {
                self.report.skip(origin, NO_NODE);
            } else if !self.args.dry_run {
                self.store.server.perform(Action::CreateGroup(key))?;
            }
        }

        for domain in directories {
            if self.store.settings.domains.contains(domain)
                && let Some(user) =
                    users.iter().find(|user| user.domain().as_str() == domain && self.is_selected(user))
            {
                let action = ImportAction::Extended(ExtendedAction::DirectoryGroup(key.to_owned()));
                self.record_membership(ImportUpdate {
                    owner: BareJid::from_parts(None, user.domain()),
                    action,
                })?;
            }
        }
        Ok(())
    }

    /// The key that the group gets here; `None` if it is skipped. In another group, strangers would get each other's presence.
    fn choose_key(
        &mut self,
        origin: &Origin,
        wanted: GroupName<'_>,
        users: &BTreeSet<BareJid>,
        directories: &[String],
    ) -> anyhow::Result<Option<String>> {
        for domain in directories {
            // The source must not reach the groups of a domain that `--only` excludes.
            let only = &self.args.only;
            if !only.is_empty() && only.iter().all(|jid| jid.domain().as_str() != domain) {
                continue;
            }
            let filled = self.store.ask(ListDirectoryGroups { domain: domain.clone() })?;
            if let Some(key) = filled.into_iter().find(|key| GroupName::from_key(key).name == wanted.name) {
                return Ok(Some(key));
            }
        }

        let moved = self.moved_domain.clone();
        let mut domain = wanted.domain;
        // Even an empty group may be that of another customer.
        if domain.is_none() && moved.is_some() && self.other_group_size(&wanted.key(), users)?.is_some() {
            domain = moved.as_deref();
        }

        let mut name = wanted.name.to_owned();
        for number in 2..=u32::MAX {
            if let Err(error) = check_name(&name) {
                self.report.skip(origin, &error.to_string());
                return Ok(None);
            }
            let key = GroupName { domain, name: &name }.key();
            if !self.groups.contains(&key)
                && self.other_group_size(&key, users)?.is_none_or(|members| members == 0)
            {
                break;
            }
            name = format!("{} ({number})", wanted.name);
        }

        let chosen = GroupName { domain, name: &name };
        if chosen.key() != wanted.key() {
            self.report.warn(&format!(
                "another group has the name {:?}, so this one is {:?}",
                wanted.name,
                chosen.to_string()
            ));
        }
        Ok(Some(chosen.key()))
    }

    /// The size of the group with this key, unless there is none, or it is the group of `users`: an earlier import has added one of
    /// them to it, or it is a domain's group that has nobody else.
    fn other_group_size(&mut self, key: &str, users: &BTreeSet<BareJid>) -> anyhow::Result<Option<usize>> {
        let Some(present) = self.store.ask(GetGroupMembers { name: key.to_owned() })? else {
            return Ok(None);
        };
        // The server applies the provider's groups to the imported accounts, and may get to this group before the import does.
        if GroupName::from_key(key).domain.is_some() && present.iter().all(|it| users.contains(&it.user)) {
            return Ok(None);
        }
        for member in present.iter().filter(|member| users.contains(&member.user)) {
            let entry =
                ImportEntry { owner: member.user.clone(), data: ImportData::GroupMember(key.to_owned()) };
            if self.store.ask(CheckImportMarks { entry: Box::new(entry) })? == Some(Imported::Known) {
                return Ok(None);
            }
        }
        Ok(Some(present.len()))
    }

    /// Removes the members that an earlier import has added, and that the source no longer has.
    pub(super) fn leave_groups(&mut self) -> anyhow::Result<()> {
        for (group, user) in std::mem::take(&mut self.memberships) {
            if self.report.is_broken() || !self.store.server.has_node() {
                self.report
                    .warn_of(Some(&user), if self.store.server.has_node() { DAMAGED } else { NO_NODE });
                continue;
            }

            if !self.args.dry_run
                && let Err(error) = self.store.server.perform(Action::SetMember {
                    group: &group,
                    user: &user,
                    is_member: false,
                })
            {
                self.report
                    .warn_of(Some(&user), &format!("the member stays in a group that it has left: {error}"));
                continue;
            }

            self.record_membership(ImportUpdate {
                owner: user,
                action: ImportAction::Remove(ImportPlace::GroupMember(group)),
            })?;
            self.report.count(Kind::GroupMembers, Effect::Removed);
        }
        Ok(())
    }

    fn record_membership(&mut self, update: ImportUpdate) -> anyhow::Result<()> {
        if !self.args.dry_run {
            self.store.import(UpdateImport { source: self.source, updates: vec![update] })?;
        }
        Ok(())
    }
}
