//! Lists the open reports.

use althing_modules::reporting::evidence::read_open;
use althing_storage::{OpenReport, Reporter};

use super::{ReportedMessage, covered_domains};
use crate::operations::prelude::*;

/// Maximum number of pages of the store that one call examines.
const MAX_STORE_PAGES: usize = 10;

/// List open abuse reports
///
/// Users file them when they block somebody, and filter rules when they match a message. The oldest comes first.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ListReports {
    /// Only the reports of this domain.
    pub domain: Option<String>,
    /// The value of `next` in the previous page.
    pub after: Option<String>,
    /// The maximum number of items.
    #[serde(default)]
    pub limit: Limit,
}

/// An abuse report.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Report {
    /// Its id, which is never used again.
    pub id: String,
    /// When it was filed.
    pub time: Time,
    /// The reporting user's domain. For a rule, the recipient's domain if it is local, otherwise the sender's.
    pub domain: String,
    /// The user who filed it. Null for a rule.
    pub reporter: Option<String>,
    /// The filter rule that filed it. Null for a user.
    pub rule: Option<String>,
    /// The reported address.
    pub about: String,
    /// The recipient of the message that the rule has matched. Null for a user.
    pub to: Option<String>,
    /// `spam`, `abuse`, `rule`, or any other reason that a client has given.
    pub reason: String,
    /// The user's comment, or the text that the rule has matched. Up to 2,000 bytes; can be empty.
    pub text: String,
    /// The ids that the reporter has given.
    pub stanzas: Vec<ReportedStanza>,
    /// Copies of the reported messages that were archived. Later retractions and corrections do not change them.
    #[serde(default)]
    pub messages: Vec<ReportedMessage>,
}

/// A reported message.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ReportedStanza {
    /// The user or the room whose archive has it, according to the client. Can be empty.
    pub by: String,
    /// Its id in that archive.
    pub id: String,
}

impl Report {
    pub(super) fn new(call: &Call<'_>, OpenReport { number, report, evidence }: OpenReport) -> Self {
        let (reporter, rule, to) = match report.reporter {
            Reporter::User(user) => (Some(user.to_string()), None, None),
            Reporter::Rule { name, to } => (None, Some(name), Some(to.to_string())),
        };
        Report {
            id: number.to_string(),
            time: Time(report.at),
            domain: report.domain,
            reporter,
            rule,
            about: report.about.to_string(),
            to,
            reason: report.reason,
            text: report.text,
            stanzas: report.stanzas.into_iter().map(|(by, id)| ReportedStanza { by, id }).collect(),
            messages: evidence.into_iter().map(|message| ReportedMessage::new(call, message)).collect(),
        }
    }
}

impl Operation for ListReports {
    type Output = Page<Report>;

    const SPEC: Spec =
        Spec::get("list_reports", "/v1/reports", Scope::ReportsRead).example(r#"{"domain": "example.org"}"#);

    async fn run(self, call: &Call<'_>) -> Result<Page<Report>, Error> {
        let domains = covered_domains(call, self.domain.as_deref())?;
        let after = self.after.map_or(Ok(0), |after| after.parse::<u64>());
        let mut after = after.map_err(|_| Error::invalid("`after` is not a `next` cursor from this list"))?;
        let mut items = Vec::new();
        for _ in 0..MAX_STORE_PAGES {
            let page = read_open(call.node, after, u64::MAX).await?;
            for open in page.rows {
                if items.len() == self.limit.0 {
                    return Ok(Page { items, next: Some(after.to_string()) });
                }
                after = open.number;
                if domains.as_ref().is_none_or(|domains| domains.contains(&open.report.domain)) {
                    items.push(Report::new(call, open));
                }
            }
            if !page.more {
                return Ok(Page { items, next: None });
            }
        }
        Ok(Page { items, next: Some(after.to_string()) })
    }
}
