//! Reads one open report, with what has become of its messages.

use futures_util::future::try_join_all;

use althing_engine::auth::deleted_names::last_deletion;
use althing_engine::core::context::NodeContext;
use althing_modules::reporting::evidence::{read_open, remaining_versions};
use althing_storage::{AbuseReport, Evidence};
use althing_upload::reported_files;

use super::messages::{ReportedFile, ReportedMessageState};
use super::{Report, covered_domains, no_report};
use crate::operations::prelude::*;

/// Get an abuse report
///
/// Unlike the list, this includes the `state` of each message.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct GetReport {
    /// The id of the report.
    pub id: String,
    /// Only if it is a report of this domain.
    pub domain: Option<String>,
}

impl Operation for GetReport {
    type Output = Report;

    const SPEC: Spec = Spec::get("get_report", "/v1/reports/{id}", Scope::ReportsRead)
        .example(r#"{"id": "17", "domain": "example.org"}"#);

    async fn run(self, call: &Call<'_>) -> Result<Report, Error> {
        let domains = covered_domains(call, self.domain.as_deref())?;
        let number: u64 = self.id.parse().map_err(|_| no_report(&self.id))?;
        let page = read_open(call.node, number.saturating_sub(1), 1).await?;
        let open = page.rows.into_iter().find(|open| open.number == number);
        let open = open
            .filter(|open| domains.is_none_or(|domains| domains.contains(&open.report.domain)))
            .ok_or_else(|| no_report(&self.id))?;

        let states = open.evidence.iter().map(|message| read_state(call.node, &open.report, message));
        let states = try_join_all(states).await?;

        let mut report = Report::new(call, open);
        for (message, state) in report.messages.iter_mut().zip(states) {
            // The time of a deletion would hint at a hidden author.
            let author_deleted = state.author_deleted && message.author.is_some();
            message.state = Some(ReportedMessageState { author_deleted, ..state });
        }
        Ok(report)
    }
}

async fn read_state(
    node: &NodeContext,
    report: &AbuseReport,
    message: &Evidence,
) -> Result<ReportedMessageState, Error> {
    let remaining = remaining_versions(node, report, message).await?;
    let mut state = ReportedMessageState {
        remaining_ids: remaining.iter().map(ToString::to_string).collect(),
        author_deleted: false,
        files: Vec::new(),
    };

    if let Some(author) = &message.author {
        let deletion = last_deletion(node, author).await?;
        state.author_deleted = deletion.is_some_and(|deletion| deletion.time >= message.time);
        let files = reported_files(node, author, &message.files).await?;
        state.files = files.into_iter().map(ReportedFile::from).collect();
    }
    Ok(state)
}
