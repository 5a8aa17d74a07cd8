//! A person's groups at the identity provider, as its claims and its provisioning have last reported them.
//!
//! They include the groups that no room uses yet, because providers report a group only when it changes. They never grant a role.

use std::collections::BTreeSet;

use crate::concern::prelude::*;
use crate::concern::within;
use crate::keyspace::{Keyspace, RowContent};

/// `0xcb` user: the [`GroupReports`].
pub(super) const REPORTS: Keyspace = Keyspace::of_users(0xcb, RowContent::Data);
pub(crate) const ROWS: &[Keyspace] = &[REPORTS];

/// Maximum size of the names in one report: about 1,800 UUIDs.
pub const MAX_REPORTED_GROUP_BYTES: usize = 64 << 10;

/// One source's report of a person's groups.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum GroupReport {
    /// Nothing is stored, as after an upgrade or an import.
    #[default]
    Unknown,
    /// The source knows the person, but has never mentioned groups.
    Silent,
    /// All of the person's groups.
    Listed(BTreeSet<String>),
}

impl GroupReport {
    /// The listed groups.
    pub fn groups(&self) -> impl Iterator<Item = &String> {
        let listed = if let GroupReport::Listed(groups) = self { Some(groups) } else { None };
        listed.into_iter().flatten()
    }

    /// Whether the report can be stored.
    pub fn fits(&self) -> bool {
        size_of_names(self.groups()) <= MAX_REPORTED_GROUP_BYTES
    }
}

pub(super) fn size_of_names<'a>(names: impl Iterator<Item = &'a String>) -> usize {
    // An empty name takes a byte too.
    names.map(|name| name.len() + 1).sum()
}

/// The reports about one person.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct GroupReports {
    /// The report from the claims of a login or a refresh.
    pub claimed: GroupReport,
    /// The report from provisioning.
    pub provisioned: GroupReport,
}

/// News about a person's groups.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum GroupNews {
    /// The claims of a login or a refresh.
    Claimed(GroupReport),
    /// All groups that provisioning has.
    Provisioned(BTreeSet<String>),
    /// Provisioning removes the person from some groups, and then adds them to others.
    Amended {
        /// The groups that the person leaves.
        removed: BTreeSet<String>,
        /// The groups that the person joins.
        added: BTreeSet<String>,
    },
    /// No report by provisioning is outstanding.
    NothingProvisioned,
}

impl GroupReports {
    /// PURE. Applies `news`.
    pub fn update(&mut self, news: GroupNews) {
        match news {
            GroupNews::Claimed(report) => self.claimed = report,
            GroupNews::Provisioned(groups) => self.provisioned = GroupReport::Listed(groups),
            GroupNews::Amended { removed, mut added } => {
                added.extend(self.provisioned.groups().filter(|group| !removed.contains(*group)).cloned());
                self.provisioned = GroupReport::Listed(added);
            }
            GroupNews::NothingProvisioned if self.provisioned == GroupReport::Unknown => {
                self.provisioned = GroupReport::Silent;
            }
            GroupNews::NothingProvisioned => {}
        }
    }
}

/// Stores news about a person's groups. Returns `false`, and changes nothing, if the person would have too many.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReportGroups {
    /// The account.
    pub user: BareJid,
    /// The news about its person.
    pub news: Box<GroupNews>,
}

impl Apply for ReportGroups {
    type Outcome = bool;
    const NEEDED_SPACE: SpaceLevel = SpaceLevel::Routes;

    fn check(&self) -> Result<(), StorageError> {
        let size = match &*self.news {
            GroupNews::Claimed(report) => size_of_names(report.groups()),
            GroupNews::Provisioned(groups) => size_of_names(groups.iter()),
            GroupNews::Amended { removed, added } => size_of_names(removed.iter().chain(added)),
            GroupNews::NothingProvisioned => 0,
        };
        within("list of groups", size, MAX_REPORTED_GROUP_BYTES)
    }

    fn apply(self, rows: &mut Tx<'_, '_>) -> Result<bool, Refusal> {
        rows.need_account(&self.user)?;
        let mut reports: GroupReports = rows.read(&REPORTS.of(&self.user))?.unwrap_or_default();
        reports.update(*self.news);
        let fits = reports.provisioned.fits();
        if fits {
            rows.put(REPORTS.of(&self.user), &reports)?;
        }
        Ok(fits)
    }
}

/// The reports about an account's person.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct GetGroupReports {
    /// The account.
    pub user: BareJid,
}

impl Lookup for GetGroupReports {
    type Answer = Box<GroupReports>;

    fn read(&self, rows: &Rows) -> Result<Self::Answer, Fault> {
        Ok(Box::new(rows.read(&REPORTS.of(&self.user))?.unwrap_or_default()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::conformance::{account, jid};
    use crate::tagged::assert_golden;
    use crate::test_backends::on_every_backend;
    use crate::{Answer, Command, CreateAccount, Query, Storage};

    fn names(text: &str) -> BTreeSet<String> {
        text.split_whitespace().map(str::to_owned).collect()
    }

    fn report(news: GroupNews) -> ReportGroups {
        ReportGroups { user: jid("j@d"), news: Box::new(news) }
    }

    fn amended(removed: &str, added: &str) -> ReportGroups {
        report(GroupNews::Amended { removed: names(removed), added: names(added) })
    }

    async fn each_source_keeps_its_own_bounded_list(storage: Storage) {
        storage.run(CreateAccount { user: jid("j@d"), account: account(1) }).await.unwrap();
        let claimed = GroupReport::Listed(names("a"));
        let long_name = "x".repeat(MAX_REPORTED_GROUP_BYTES - 1);
        for (change, is_stored) in [
            (report(GroupNews::Claimed(claimed.clone())), true),
            (amended("", "a b"), true),
            (amended("a", "c"), true),
            (report(GroupNews::NothingProvisioned), true),
            (amended("", &long_name), false),
        ] {
            assert_eq!(storage.run(change).await, Ok(is_stored));
        }
        let reports = storage.ask(GetGroupReports { user: jid("j@d") }).await.unwrap();
        assert_eq!(*reports, GroupReports { claimed, provisioned: GroupReport::Listed(names("b c")) });
    }

    on_every_backend!(each_source_keeps_its_own_bounded_list);

    #[test]
    fn golden_bytes() {
        assert_golden!(Command, [("052b036a406402010161010162", Command::from(amended("a", "b")))]);
        assert_golden!(Query, [("0529036a4064", Query::from(GetGroupReports { user: jid("j@d") }))]);
        let reports =
            GroupReports { claimed: GroupReport::Silent, provisioned: GroupReport::Listed(names("a")) };
        assert_golden!(Answer, [("05290102010161", Answer::GetGroupReports(Box::new(reports)))]);
    }
}
