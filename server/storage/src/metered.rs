//! Times the reads and writes of a store, and counts its failures.

use std::time::Instant;

use althing_cluster::delays::{self, Seam};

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

    /// An operation got no result, because the store was closed or its Raft group did not answer. This is normal while a node
    /// starts or stops.
    fn record_unavailable(&self);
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
    delays::pause(Seam::Store).await;
    meter.record_duration(work, began.elapsed().as_secs_f64());
    if let Err(error) = &answer {
        record_error(meter, error);
    }
    answer
}

/// Reports the error to `meter`, unless the request caused it.
pub(crate) fn record_error(meter: &dyn Meter, error: &StorageError) {
    match error {
        StorageError::TooLarge { .. } | StorageError::Full { .. } | StorageError::UnknownUser { .. } => {}
        // The metric for free space reports these.
        StorageError::NoRoom { .. } | StorageError::NoRoomInGroup => {}
        StorageError::DatabaseFull => meter.failed(),
        StorageError::Io { .. }
        | StorageError::Corrupt { .. }
        | StorageError::UnreadableXml
        | StorageError::Busy
        | StorageError::WrongVersion { .. }
        | StorageError::LaterRelease { .. }
        | StorageError::Locked { .. } => meter.failed(),
        StorageError::Closed | StorageError::Unavailable { .. } | StorageError::Unknown => {
            meter.record_unavailable();
        }
        StorageError::Restoring | StorageError::Backup { .. } => {}
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};

    use super::*;

    #[derive(Default)]
    struct Counts {
        failed: AtomicUsize,
        unavailable: AtomicUsize,
    }

    impl Meter for Counts {
        fn record_duration(&self, _: Work, _: f64) {}

        fn failed(&self) {
            self.failed.fetch_add(1, Ordering::Relaxed);
        }

        fn record_unavailable(&self) {
            self.unavailable.fetch_add(1, Ordering::Relaxed);
        }
    }

    #[test]
    fn a_cluster_without_a_leader_is_no_failure_of_the_disk() {
        let counts = Counts::default();
        record_error(&counts, &StorageError::Unavailable { why: "no leader".to_owned() });
        record_error(&counts, &StorageError::Unknown);
        assert_eq!(counts.failed.load(Ordering::Relaxed), 0);
        record_error(&counts, &StorageError::Io { path: "store".into(), what: "read", error: String::new() });
        assert_eq!(counts.failed.load(Ordering::Relaxed), 1);
        assert_eq!(counts.unavailable.load(Ordering::Relaxed), 2);
    }
}
