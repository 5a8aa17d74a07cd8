//! Times the reads and writes of a store, and counts its failures.

use std::time::Instant;

use super::StorageError;

/// The kind of an operation.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Work {
    /// A read.
    Read,
    /// A write. Its time includes the queue and the flush to the disk.
    Write,
}

/// Receives the measurements of a store.
pub trait Meter: Send + Sync {
    /// A read or write was answered after this many seconds.
    fn record_duration(&self, work: Work, seconds: f64);

    /// An operation failed because of the store, not because of the request.
    fn failed(&self);
}

/// Waits for the answer of the store, and reports it to `meter`.
pub(crate) async fn measure<T>(
    meter: Option<&dyn Meter>,
    work: Work,
    answer: impl Future<Output = Result<T, StorageError>>,
) -> Result<T, StorageError> {
    let Some(meter) = meter else { return answer.await };
    let began = Instant::now();
    let answer = answer.await;
    meter.record_duration(work, began.elapsed().as_secs_f64());
    if answer.as_ref().is_err_and(is_failure) {
        meter.failed();
    }
    answer
}

/// Whether the error is a failure of the store, not of the request.
fn is_failure(error: &StorageError) -> bool {
    match error {
        StorageError::TooLarge { .. } | StorageError::Full { .. } | StorageError::UnknownUser { .. } => false,
        // The metric for free space reports these.
        StorageError::NoRoom { .. } | StorageError::NoRoomInGroup => false,
        StorageError::Io { .. }
        | StorageError::Corrupt { .. }
        | StorageError::UnreadableXml
        | StorageError::Busy
        | StorageError::Closed
        | StorageError::WrongVersion { .. }
        | StorageError::LaterRelease { .. }
        | StorageError::Locked { .. }
        | StorageError::OtherEngine { .. }
        | StorageError::Unavailable { .. }
        | StorageError::Unknown => true,
        StorageError::Restoring | StorageError::Backup { .. } => false,
    }
}
