//! Metrics of uploaded files (XEP-0363).

use prometheus::IntGauge;

use super::factory::metrics;
use super::labels::{Counters, Direction, FileRequest};

metrics! {
    /// Metrics of uploaded files.
    pub struct FileMetrics {
        requests: Counters<FileRequest> = "althing_file_requests_total",
        bytes: Counters<Direction> = "althing_file_bytes_total",
        missing: IntGauge = "althing_file_copies_missing",
        unavailable: IntGauge = "althing_files_unavailable",
    }
}

impl FileMetrics {
    /// Counts an answer to an HTTP request for a file.
    pub fn request(&self, answer: FileRequest) {
        self.requests.inc(answer);
    }

    /// Sets the number of files that this node has yet to copy.
    pub fn set_missing(&self, files: u64) {
        self.missing.set(i64::try_from(files).unwrap_or(i64::MAX));
    }

    /// Sets the number of files that no node that is up has. Returns the previous number.
    pub fn set_unavailable(&self, files: u64) -> u64 {
        let before = self.unavailable.get();
        self.unavailable.set(i64::try_from(files).unwrap_or(i64::MAX));
        before.unsigned_abs()
    }

    /// Counts bytes of files that were received from clients or sent to them.
    pub fn transferred(&self, direction: Direction, bytes: usize) {
        self.bytes.add(direction, bytes as u64);
    }
}
