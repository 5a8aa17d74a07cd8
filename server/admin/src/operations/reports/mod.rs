//! The open reports of abuse, by users (XEP-0377) and by filter rules.

mod close;
mod list;

use super::{Call, Entry, Error};

pub use close::CloseReport;
pub use list::{ListReports, Report, ReportedStanza};

pub(super) const TABLE: &[Entry] = &[Entry::of::<ListReports>(), Entry::of::<CloseReport>()];

/// The domains whose reports a call covers. `None` for all, also for those that the server does not have any more.
fn covered_domains(call: &Call<'_>, only: Option<&str>) -> Result<Option<Vec<String>>, Error> {
    (only.is_some() || !call.caller.domains.is_empty()).then(|| call.domains(only)).transpose()
}
