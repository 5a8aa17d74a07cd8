//! The open reports of abuse, by users (XEP-0377) and by filter rules. Closing a report deletes it.

mod evidence;

use std::ops::Bound::Excluded;
use std::time::Duration;

use althing_proto::jid::Jid;

use super::events::{self, Fact};
use crate::concern::prelude::*;
use crate::concern::within;
use crate::keyspace::{Keyspace, RowContent};
pub use evidence::{
    DropEvidence, Evidence, EvidenceKind, FileReportWithEvidence, MAX_REPORTED_FILES, OpenReport,
    ReadOpenReports,
};

/// `[` number: an [`AbuseReport`], followed by its [`Evidence`] if it has any. `[` alone: the [`Counts`].
const REPORTS: Keyspace = Keyspace::of_nobody(b'[', RowContent::Data);
pub(crate) const ROWS: &[Keyspace] = &[REPORTS];

/// Maximum size of the texts of a report together, in bytes.
pub const MAX_REPORT_BYTES: usize = 16 << 10;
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

impl AbuseReport {
    /// The bytes that count towards [`MAX_REPORT_BYTES`].
    pub fn size(&self) -> usize {
        let ids: usize = self.stanzas.iter().map(|(by, id)| by.len() + id.len()).sum();
        self.reason.len() + self.text.len() + ids
    }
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
        within("value", self.report.size(), MAX_REPORT_BYTES)
    }

    fn apply(self, rows: &mut Tx<'_, '_>) -> Result<Option<u64>, Refusal> {
        self.add(rows, Vec::new())
    }
}

impl FileReport {
    fn add(self, rows: &mut Tx<'_, '_>, mut evidence: Vec<Evidence>) -> Result<Option<u64>, Refusal> {
        let FileReport { report, limit } = self;
        let prefix = counts_key();
        let mut counts: Counts = rows.read(&prefix)?.unwrap_or_default();
        if counts.open >= limit {
            let Some((key, value)) = rows.scan(&prefix, Excluded(&prefix)).next().transpose()? else {
                return Ok(None);
            };
            let oldest = OpenReport::from_row(&key, &value)?;
            if report.at.since(oldest.report.at) < REPLACEABLE_AGE {
                return Ok(None);
            }
            oldest.delete(rows)?;
        } else {
            counts.open += 1;
        }

        counts.last_number += 1;
        evidence::keep_files(rows, &mut evidence)?;
        let open = OpenReport { number: counts.last_number, report, evidence };
        open.write(rows)?;
        rows.put(prefix, &counts)?;

        let report = open.report;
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
        let Some(open) = OpenReport::read(rows, self.number)? else { return Ok(false) };
        if self.domains.is_some_and(|domains| !domains.contains(&open.report.domain)) {
            return Ok(false);
        }
        let counts: Counts = rows.read(&counts_key())?.unwrap_or_default();
        open.delete(rows)?;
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
        let Page { rows, more } = scan_reports(rows, self.after, u64::MAX)?;
        Ok(Page { rows: rows.into_iter().map(|open| (open.number, open.report)).collect(), more })
    }
}

fn scan_reports(rows: &Rows, after: u64, wanted: u64) -> Result<Page<OpenReport>, Fault> {
    Page::read(wanted, MAX_PAGE_REPORTS, |limit| {
        rows.scan(&counts_key(), Some(&report_key(after)), limit, |key, value| {
            OpenReport::from_row(&key, &value)
        })
    })
}

#[cfg(test)]
mod tests {
    use althing_proto::stanza_id::StanzaId;

    use super::*;
    use crate::conformance::on_every_backend;
    use crate::tagged::assert_golden;
    use crate::{Command, GetUploads, Query, RecordUpload, Storage, Upload, WithholdUpload};

    on_every_backend!(a_full_queue_gives_up_only_old_reports, a_withheld_file_expires_with_its_last_report);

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

    /// A report about a message that shares a file of the component `m`.
    fn file_with_evidence(at: Timestamp) -> FileReportWithEvidence {
        let message = Evidence {
            id: StanzaId::from_bytes([1; 16]),
            kind: EvidenceKind::Chat,
            from: Jid::new("m").unwrap(),
            author: BareJid::new("m").ok(),
            time: Timestamp::from_millis(5),
            texts: vec!["x".to_owned()],
            is_encrypted: false,
            files: vec![[2; 16]],
        };
        FileReportWithEvidence { filing: file(at), evidence: vec![message] }
    }

    fn withhold(name: &str) -> WithholdUpload {
        WithholdUpload { owner: BareJid::new("m").unwrap(), id: [2; 16], name: name.to_owned() }
    }

    async fn a_withheld_file_expires_with_its_last_report(storage: Storage) {
        let stored = Timestamp::from_millis(7);
        let upload = Upload {
            size: 1,
            name: "public".to_owned(),
            media_type: "image/png".to_owned(),
            node: 1,
            stored,
            expires: None,
            is_lasting: false,
        };
        let owner = BareJid::new("m").unwrap();
        storage
            .run(RecordUpload { owner, id: [2; 16], upload, limit_bytes: None, slot: None })
            .await
            .unwrap();
        let read = async || storage.ask(GetUploads { ids: vec![[2; 16]] }).await.unwrap().remove(0).unwrap();
        assert_eq!(storage.run(withhold("early")).await, Ok(false));

        for number in [1, 2] {
            assert_eq!(storage.run(file_with_evidence(stored)).await, Ok(Some(number)));
        }
        for name in ["secret", "repeated"] {
            assert_eq!(storage.run(withhold(name)).await, Ok(true));
        }
        assert_eq!(read().await.name, "secret");

        let drop = DropEvidence { number: 2, ids: vec![StanzaId::from_bytes([1; 16])] };
        assert_eq!(storage.run(drop.clone()).await, Ok(true));
        assert_eq!(storage.run(drop).await, Ok(false));
        let page = storage.ask(ReadOpenReports { after: 0, limit: 9 }).await.unwrap();
        assert_eq!(page.rows.iter().map(|open| open.evidence.len()).collect::<Vec<_>>(), [1, 0]);
        assert_eq!(read().await.expires, None);

        // The full queue evicts the first report.
        assert_eq!(storage.run(file(stored.after(REPLACEABLE_AGE))).await, Ok(Some(3)));
        assert_eq!(read().await.expires, Some(stored));
    }

    #[test]
    fn golden_bytes() {
        let commands: [(&str, Command); 5] = [
            (
                "07f80701640003614064016d017201740002010101010101010101010101010101010100016d01016d05010178000102020202020202020202020202020202",
                file_with_evidence(Timestamp::from_millis(7)).into(),
            ),
            ("07f90700", DropEvidence { number: 7, ids: Vec::new() }.into()),
            ("07fa016d02020202020202020202020202020202016e", withhold("n").into()),
            ("01e50701640003614064016d017201740002", file(Timestamp::from_millis(7)).into()),
            ("01e60700", RemoveReport { number: 7, domains: None }.into()),
        ];
        assert_golden!(Command, commands);
        assert_golden!(Query, [("01e507", Query::from(ReadReports { after: 7 }))]);
        assert_golden!(Query, [("07f80701", Query::from(ReadOpenReports { after: 7, limit: 1 }))]);
    }
}
