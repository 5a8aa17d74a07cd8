//! Imports the members of shared roster groups. A running node makes them contacts of each other.

use std::collections::BTreeSet;

use althing_modules::groups::check_name;
use althing_moving::model::Origin;
use althing_proto::jid::BareJid;
use althing_storage::{
    CheckImportMarks, GetGroupMembers, ImportAction, ImportData, ImportEntry, ImportPlace, ImportUpdate,
    Imported, UpdateImport,
};

use super::{DAMAGED, Loader};
use crate::cli::moving::messages::address;
use crate::cli::moving::report::{Effect, Kind};

const NO_NODE: &str = "groups need a running server: start it and import again";

impl Loader<'_> {
    /// Adds the imported accounts among `members` to a shared roster group.
    pub(super) fn add_group(
        &mut self,
        origin: &Origin,
        name: &str,
        members: &[String],
    ) -> anyhow::Result<()> {
        let mut users = BTreeSet::new();
        for member in members {
            match address(member, "the member") {
                Ok(user) => drop(users.insert(user.into_bare())),
                Err(unusable) => self.report_unusable(origin, unusable),
            }
        }
        let (wanted, mut name) = (name, name.to_owned());
        for number in 2.. {
            if let Err(error) = check_name(&name) {
                self.report.skip(origin, &error.to_string());
                return Ok(());
            } else if self.is_free_for(&name, &users)? {
                break;
            }
            name = format!("{wanted} ({number})");
        }
        if name != wanted {
            self.report.warn(&format!("another group has the name {wanted:?}, so this one is {name:?}"));
        }
        self.groups.insert(name.clone());
        let name = name.as_str();
        for user in users {
            if !self.args.only.is_empty() && !self.args.only.contains(&user) {
                continue;
            }
            self.memberships.remove(&(name.to_owned(), user.clone()));
            let entry = ImportEntry { owner: user.clone(), data: ImportData::GroupMember(name.to_owned()) };
            let refusal = match self.store.ask(CheckImportMarks { entry: Box::new(entry.clone()) })? {
                Some(Imported::Known) => {
                    self.report.count(Kind::GroupMembers, Effect::Known);
                    continue;
                }
                Some(_) if self.is_deleted(&user)? => {
                    self.report.omit_of(Some(&user), origin, 1, "the member of a group was deleted here");
                    continue;
                }
                _ if !self.store.has_node() => Some(NO_NODE.to_owned()),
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
                }
            }
        }
        Ok(())
    }

    /// Whether a group with these members can have this name. In another group, strangers would get each other's presence.
    fn is_free_for(&mut self, name: &str, users: &BTreeSet<BareJid>) -> anyhow::Result<bool> {
        if self.groups.contains(name) {
            return Ok(false);
        }
        let present = self.store.ask(GetGroupMembers { name: name.to_owned() })?.unwrap_or_default();
        for member in present.iter().filter(|member| users.contains(&member.user)) {
            let entry =
                ImportEntry { owner: member.user.clone(), data: ImportData::GroupMember(name.to_owned()) };
            if self.store.ask(CheckImportMarks { entry: Box::new(entry) })? == Some(Imported::Known) {
                return Ok(true);
            }
        }
        Ok(present.is_empty())
    }

    /// Removes the members that an earlier import has added, and that the source no longer has.
    pub(super) fn leave_groups(&mut self) -> anyhow::Result<()> {
        for (group, user) in std::mem::take(&mut self.memberships) {
            if self.report.is_broken() || !self.store.has_node() {
                self.report.warn_of(Some(&user), if self.store.has_node() { DAMAGED } else { NO_NODE });
                continue;
            }
            if !self.args.dry_run
                && let Err(error) = self.store.remove_from_group(&group, &user)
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
