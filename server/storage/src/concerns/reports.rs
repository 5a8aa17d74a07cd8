//! The open reports of abuse, by users (XEP-0377) and by filter rules. Closing a report deletes it.

use std::ops::Bound::Excluded;
use std::time::Duration;

use althing_proto::jid::Jid;

use super::events::{self, Fact};
use crate::concern::prelude::*;
use crate::concern::within;
use crate::keyspace::{Keyspace, RowContent, number_in};

/// `[` number: an [`AbuseReport`]. `[` alone: the [`Counts`].
const REPORTS: Keyspace = Keyspace::of_nobody(b'[', RowContent::Data);
pub(crate) const ROWS: &[Keyspace] = &[REPORTS];

/// Maximum size of the texts of a report together, in bytes.
const MAX_REPORT_BYTES: usize = 16 << 10;
/// Maximum number of reports in a page.
const MAX_PAGE_REPORTS: usize = 50;
/// In a full queue, a report of this age gives way to a new one. So a flood erases no recent report.
const REPLACEABLE_AGE: Duration = Duration::from_hours(30 * 24);

fn counts_key() -> Vec<u8> {
    vec![REPORTS.kind()]
}

fn report_key(number: u64) -> Vec<u8> {
    [[REPORTS.kind()].as_slice(), &number.to_be_bytes()].concat()
}

#[derive(Debug, Default, Serialize, Deserialize)]
struct Counts {
    last_number: u64,
    open: u32,
}

/// Who has filed a report.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Reporter {
    /// A user of this server.
    User(BareJid),
    /// A filter rule.
    Rule {
        /// Its name.
        name: String,
        /// The receiver of the message that it has matched.
        to: Jid,
    },
}

/// A report of abuse.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct AbuseReport {
    /// When it was filed.
    pub at: Timestamp,
    /// The domain of this server that it concerns.
    pub domain: String,
    /// Who has filed it.
    pub reporter: Reporter,
    /// The reported address.
    pub about: Jid,
    /// `spam`, `abuse`, `rule`, or the URN of another reason.
    pub reason: String,
    /// The words of the user, or the text of the message that the rule has matched.
    pub text: String,
    /// The reported stanzas: `by` and `id` of their stanza-ids (XEP-0359).
    pub stanzas: Vec<(String, String)>,
}

/// Adds a report. Returns its number, or `None` if the queue is full.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct FileReport {
    /// The report.
    pub report: AbuseReport,
    /// The queue counts as full with this many reports.
    pub limit: u32,
}

impl Apply for FileReport {
    type Outcome = Option<u64>;

    fn check(&self) -> Result<(), StorageError> {
        let AbuseReport { reason, text, stanzas, .. } = &self.report;
        let ids: usize = stanzas.iter().map(|(by, id)| by.len() + id.len()).sum();
        within("value", reason.len() + text.len() + ids, MAX_REPORT_BYTES)
    }

    fn apply(self, rows: &mut Tx<'_, '_>) -> Result<Option<u64>, Refusal> {
        let FileReport { report, limit } = self;
        let prefix = counts_key();
        let mut counts: Counts = rows.read(&prefix)?.unwrap_or_default();
        if counts.open >= limit {
            let Some((key, value)) = rows.scan(&prefix, Excluded(&prefix)).next().transpose()? else {
                return Ok(None);
            };
            if report.at.since(decode::<AbuseReport>(&key, &value)?.at) < REPLACEABLE_AGE {
                return Ok(None);
            }
            rows.remove(key);
        } else {
            counts.open += 1;
        }

        counts.last_number += 1;
        rows.put(report_key(counts.last_number), &report)?;
        rows.put(prefix, &counts)?;

        events::record(rows, || Fact::ReportFiled {
            id: counts.last_number.to_string(),
            domain: report.domain,
            reporter: match report.reporter {
                Reporter::User(user) => Some(user),
                Reporter::Rule { .. } => None,
            },
            reported: report.about,
            // Any other reason is a user's text.
            reason: match report.reason.as_str() {
                "spam" | "abuse" | "rule" => report.reason,
                _ => "other".to_owned(),
            },
        })?;
        Ok(Some(counts.last_number))
    }
}

/// Deletes a report. Returns `false` if there is none with this number in these domains.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RemoveReport {
    /// Its number.
    pub number: u64,
    /// The domains whose reports may be deleted; `None` for all.
    pub domains: Option<Vec<String>>,
}

impl Apply for RemoveReport {
    type Outcome = bool;
    const NEEDED_SPACE: SpaceLevel = SpaceLevel::Nothing;

    fn apply(self, rows: &mut Tx<'_, '_>) -> Result<bool, Refusal> {
        let key = report_key(self.number);
        let Some(report) = rows.read::<AbuseReport>(&key)? else { return Ok(false) };
        if self.domains.is_some_and(|domains| !domains.contains(&report.domain)) {
            return Ok(false);
        }
        let counts: Counts = rows.read(&counts_key())?.unwrap_or_default();
        rows.remove(key);
        rows.put(counts_key(), &Counts { open: counts.open.saturating_sub(1), ..counts })?;
        Ok(true)
    }
}

/// A page of the reports with their numbers, oldest first.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReadReports {
    /// The last number of the previous page, or 0.
    pub after: u64,
}

impl Lookup for ReadReports {
    type Answer = Page<(u64, AbuseReport)>;

    fn read(&self, rows: &Rows) -> Result<Self::Answer, Fault> {
        Page::read(u64::MAX, MAX_PAGE_REPORTS, |limit| {
            rows.scan(&counts_key(), Some(&report_key(self.after)), limit, |key, value| {
                Ok((number_in(&key)?, decode(&key, &value)?))
            })
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::conformance::on_every_backend;
    use crate::tagged::assert_golden;
    use crate::{Command, Query, Storage};

    on_every_backend!(a_full_queue_gives_up_only_old_reports);

    fn file(at: Timestamp) -> FileReport {
        let report = AbuseReport {
            at,
            domain: "d".to_owned(),
            reporter: Reporter::User(BareJid::new("a@d").unwrap()),
            about: Jid::new("m").unwrap(),
            reason: "r".to_owned(),
            text: "t".to_owned(),
            stanzas: Vec::new(),
        };
        FileReport { report, limit: 2 }
    }

    async fn a_full_queue_gives_up_only_old_reports(storage: Storage) {
        let first = Timestamp::from_millis(7);
        for expected in [Some(1), Some(2), None] {
            assert_eq!(storage.run(file(first)).await, Ok(expected));
        }
        for (domain, expected) in [("other", false), ("d", true), ("d", false)] {
            let remove = RemoveReport { number: 2, domains: Some(vec![domain.to_owned()]) };
            assert_eq!(storage.run(remove).await, Ok(expected));
        }
        for expected in [Some(3), Some(4), None] {
            assert_eq!(storage.run(file(first.after(REPLACEABLE_AGE))).await, Ok(expected));
        }
        let page = storage.ask(ReadReports { after: 0 }).await.unwrap();
        assert_eq!(page.rows.iter().map(|(number, _)| *number).collect::<Vec<_>>(), [3, 4]);
    }

    #[test]
    fn golden_bytes() {
        let commands: [(&str, Command); 2] = [
            ("01e50701640003614064016d017201740002", file(Timestamp::from_millis(7)).into()),
            ("01e60700", RemoveReport { number: 7, domains: None }.into()),
        ];
        assert_golden!(Command, commands);
        assert_golden!(Query, [("01e507", Query::from(ReadReports { after: 7 }))]);
    }
}
