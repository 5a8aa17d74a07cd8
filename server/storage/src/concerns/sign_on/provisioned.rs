//! The part of provisioning's state that exports carry beside the [`Bindings`](super::Bindings), whose encoding cannot grow.

use std::collections::BTreeSet;

use crate::concern::prelude::*;
use crate::concern::within;
use crate::concerns::holds::DEACTIVATIONS;
use crate::concerns::person_groups::{
    GroupReport, GroupReports, MAX_REPORTED_GROUP_BYTES, REPORTS, size_of_names,
};
use crate::outcomes::Imported;

/// SCIM's hold and groups. Exports contain it as JSON, so field names never change.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Provisioned {
    /// When an account without a binding was deactivated. This is a hold only while the account is disabled.
    pub deactivated: Option<Timestamp>,
    /// `None` if provisioning has not listed them.
    pub groups: Option<BTreeSet<String>>,
}

impl Provisioned {
    /// Checks the sizes.
    pub fn check(&self) -> Result<(), StorageError> {
        within("list of groups", size_of_names(self.groups.iter().flatten()), MAX_REPORTED_GROUP_BYTES)
    }
}

/// Adds the state to an imported account. Groups that provisioning has listed here are newer, and stay.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ImportProvisioned {
    /// The account.
    pub user: BareJid,
    /// Its state in the export.
    pub state: Box<Provisioned>,
}

impl Apply for ImportProvisioned {
    type Outcome = Vec<Imported>;

    fn check(&self) -> Result<(), StorageError> {
        self.state.check()
    }

    fn apply(self, rows: &mut Tx<'_, '_>) -> Result<Vec<Imported>, Refusal> {
        let Provisioned { deactivated, groups } = *self.state;
        rows.need_account(&self.user)?;
        if let Some(since) = deactivated {
            rows.put(DEACTIVATIONS.of(&self.user), &since)?;
        }

        let here: GroupReports = rows.read(&REPORTS.of(&self.user))?.unwrap_or_default();
        if !matches!(here.provisioned, GroupReport::Listed(_))
            && let Some(groups) = groups
        {
            rows.put(
                REPORTS.of(&self.user),
                &GroupReports { provisioned: GroupReport::Listed(groups), ..here },
            )?;
        }
        Ok(vec![Imported::Added])
    }
}
