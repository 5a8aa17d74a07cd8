//! The open reports of abuse, by users (XEP-0377) and by filter rules.

mod close;
mod get;
mod list;
mod messages;

use super::{Call, Entry, Error};

pub use close::CloseReport;
pub use get::GetReport;
pub use list::{ListReports, Report, ReportedStanza};
pub use messages::{ReportedFile, ReportedMessage, ReportedMessageState};

pub(super) const TABLE: &[Entry] =
    &[Entry::of::<ListReports>(), Entry::of::<GetReport>(), Entry::of::<CloseReport>()];

fn no_report(id: &str) -> Error {
    Error::not_found(format!("no open report has the id {id}"))
}

/// The domains whose reports a call covers. `None` for all, also for those that the server does not have any more.
fn covered_domains(call: &Call<'_>, only: Option<&str>) -> Result<Option<Vec<String>>, Error> {
    (only.is_some() || !call.caller.domains.is_empty()).then(|| call.domains(only)).transpose()
}
