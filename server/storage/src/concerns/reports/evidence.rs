//! The copies of reported messages. They follow the [`AbuseReport`] in its row, so they end with it.

use althing_cluster::wire;
use althing_proto::jid::Jid;
use althing_proto::stanza_id::StanzaId;

use super::{AbuseReport, FileReport, MAX_REPORT_BYTES, report_key, scan_reports};
use crate::concern::prelude::*;
use crate::concern::within;
use crate::concerns::uploads::{UploadId, keep_for_report, release_from_report};
use crate::keyspace::number_in;

/// Maximum number of files that one report keeps.
pub const MAX_REPORTED_FILES: usize = 32;

/// How a reported message was sent.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum EvidenceKind {
    /// To the reporter, without a room of this server.
    Chat,
    /// To all occupants of a room of this server.
    Post,
    /// To the reporter, through a room of this server.
    Private {
        /// The author's occupant id (XEP-0421), by which an erasure recognizes an unknown author.
        occupant_id: String,
    },
}

/// A reported message, as the archive had it when the report was filed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Evidence {
    /// The archive id of its first version. A post is in its room's archive, anything else in the reporter's.
    pub id: StanzaId,
    /// How it was sent.
    pub kind: EvidenceKind,
    /// The sender that the reporter has seen: in a room, its address with a nickname.
    pub from: Jid,
    /// The real address of the author, which a room may hide from the reporter.
    pub author: Option<BareJid>,
    /// When its first version was archived.
    pub time: Timestamp,
    /// The texts of its versions (XEP-0308), oldest first. There are none if it was already retracted.
    pub texts: Vec<String>,
    /// Whether it claims to be encrypted.
    pub is_encrypted: bool,
    /// The author's uploaded files that it shares.
    pub files: Vec<UploadId>,
}

impl Evidence {
    /// The room of this server in which it was sent.
    pub fn room(&self) -> Option<BareJid> {
        (self.kind != EvidenceKind::Chat).then(|| self.from.to_bare())
    }

    /// The size of its addresses, which count towards [`MAX_REPORT_BYTES`] as its texts do.
    pub fn address_bytes(&self) -> usize {
        self.from.as_str().len() + self.author.as_ref().map_or(0, |author| author.as_str().len())
    }

    fn size(&self) -> usize {
        self.address_bytes() + self.texts.iter().map(String::len).sum::<usize>()
    }
}

/// A report with its evidence.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct OpenReport {
    /// Its number.
    pub number: u64,
    /// The report.
    pub report: AbuseReport,
    /// Those of the reported messages that were found.
    pub evidence: Vec<Evidence>,
}

impl OpenReport {
    pub(super) fn from_row(key: &[u8], value: &[u8]) -> Result<Self, Fault> {
        let (report, tail) = wire::decode_first(value).map_err(|error| Fault::row(key, &error))?;
        let evidence = if tail.is_empty() { Vec::new() } else { decode(key, tail)? };
        Ok(OpenReport { number: number_in(key)?, report, evidence })
    }

    pub(super) fn read(rows: &Tx<'_, '_>, number: u64) -> Result<Option<Self>, Fault> {
        let key = report_key(number);
        rows.get(&key)?.map(|value| OpenReport::from_row(&key, &value)).transpose()
    }

    /// Without evidence, the row has the form that earlier releases read.
    pub(super) fn write(&self, rows: &mut Tx<'_, '_>) -> Result<(), Fault> {
        let key = report_key(self.number);
        if self.evidence.is_empty() {
            rows.put(key, &self.report)
        } else {
            rows.put(key, &(&self.report, &self.evidence))
        }
    }

    pub(super) fn delete(&self, rows: &mut Tx<'_, '_>) -> Result<(), Fault> {
        rows.remove(report_key(self.number));
        release_files(rows, &self.evidence)
    }
}

/// Keeps the files of the messages, and takes those that the author does not own out of the lists.
pub(super) fn keep_files(rows: &mut Tx<'_, '_>, evidence: &mut [Evidence]) -> Result<(), Fault> {
    for message in evidence {
        for id in std::mem::take(&mut message.files) {
            if let Some(author) = &message.author
                && keep_for_report(rows, author, &id)?
            {
                message.files.push(id);
            }
        }
    }
    Ok(())
}

fn release_files(rows: &mut Tx<'_, '_>, evidence: &[Evidence]) -> Result<(), Fault> {
    for id in evidence.iter().flat_map(|message| &message.files) {
        release_from_report(rows, id)?;
    }
    Ok(())
}

/// As [`FileReport`], with copies of the reported messages.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct FileReportWithEvidence {
    /// The report.
    pub filing: FileReport,
    /// The messages.
    pub evidence: Vec<Evidence>,
}

impl Apply for FileReportWithEvidence {
    type Outcome = Option<u64>;

    fn check(&self) -> Result<(), StorageError> {
        let files = self.evidence.iter().map(|message| message.files.len()).sum();
        within("list of ids", files, MAX_REPORTED_FILES)?;
        let evidence: usize = self.evidence.iter().map(Evidence::size).sum();
        within("value", self.filing.report.size() + evidence, MAX_REPORT_BYTES)
    }

    fn apply(self, rows: &mut Tx<'_, '_>) -> Result<Option<u64>, Refusal> {
        self.filing.add(rows, self.evidence)
    }
}

/// Deletes some of the evidence of a report, which stays open. Returns `false` if it has none of these messages.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DropEvidence {
    /// The number of the report.
    pub number: u64,
    /// The values of [`Evidence::id`].
    pub ids: Vec<StanzaId>,
}

impl Apply for DropEvidence {
    type Outcome = bool;
    const NEEDED_SPACE: SpaceLevel = SpaceLevel::Nothing;

    fn apply(self, rows: &mut Tx<'_, '_>) -> Result<bool, Refusal> {
        let Some(mut open) = OpenReport::read(rows, self.number)? else { return Ok(false) };
        let dropped: Vec<_> =
            open.evidence.extract_if(.., |message| self.ids.contains(&message.id)).collect();
        if dropped.is_empty() {
            return Ok(false);
        }

        open.write(rows)?;
        release_files(rows, &dropped)?;
        Ok(true)
    }
}

/// As [`ReadReports`](super::ReadReports), with the evidence.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReadOpenReports {
    /// The last number of the previous page, or 0.
    pub after: u64,
    /// Maximum number of reports.
    pub limit: u64,
}

impl Lookup for ReadOpenReports {
    type Answer = Page<OpenReport>;

    fn read(&self, rows: &Rows) -> Result<Self::Answer, Fault> {
        scan_reports(rows, self.after, self.limit)
    }
}
