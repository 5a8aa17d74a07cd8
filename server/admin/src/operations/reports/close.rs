//! Closes a report.

use althing_storage::RemoveReport;

use super::{covered_domains, no_report};
use crate::operations::prelude::*;

/// Close an abuse report
///
/// The report is deleted, with its copies of messages. Nothing happens to the reported address, and the reporter is not told.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct CloseReport {
    /// The id of the report.
    pub id: String,
    /// Only if it is a report of this domain.
    pub domain: Option<String>,
}

impl Operation for CloseReport {
    type Output = Changed;

    const SPEC: Spec = Spec::delete("close_report", "/v1/reports/{id}", Scope::ReportsWrite)
        .example(r#"{"id": "17", "domain": "example.org"}"#);

    async fn run(self, call: &Call<'_>) -> Result<Changed, Error> {
        let domains = covered_domains(call, self.domain.as_deref())?;
        let number = self.id.parse().map_err(|_| no_report(&self.id))?;
        if !call.node.storage.run(RemoveReport { number, domains }).await? {
            return Err(no_report(&self.id));
        }
        call.name_target(&self.id);
        tracing::info!(report = self.id, "report closed by {}", call.caller.role);
        Ok(Changed { changed: true })
    }
}
