//! Metrics of the store.

use althing_storage::{Meter, Work};

use super::{NodeMetrics, StoreOp};

impl NodeMetrics {
    /// Counts rows that range scans have read.
    pub fn count_scanned_rows(&self, rows: u64) {
        self.storage_scanned.inc_by(rows);
    }

    /// Sets the number of writes that wait for the store.
    pub fn storage_queue(&self, commands: usize) {
        self.storage_queue.set(i64::try_from(commands).unwrap_or(i64::MAX));
    }

    /// Sets the size of the store on disk in bytes.
    pub fn storage_size(&self, bytes: u64) {
        self.storage_size.set(i64::try_from(bytes).unwrap_or(i64::MAX));
    }

    /// The size of the store in bytes, as last measured.
    pub fn storage_size_bytes(&self) -> u64 {
        self.storage_size.get().unsigned_abs()
    }

    /// Sets the free space on the store's disk in bytes, and whether it is too low.
    pub fn storage_free_space(&self, free: u64, is_low: bool) {
        self.storage_free.set(i64::try_from(free).unwrap_or(i64::MAX));
        self.storage_full.set(i64::from(is_low));
    }
}

impl Meter for NodeMetrics {
    fn record_duration(&self, work: Work, seconds: f64) {
        let op = match work {
            Work::Read => StoreOp::Read,
            Work::Write => StoreOp::Write,
        };
        if let Some(histogram) = self.storage_duration.get(op) {
            histogram.observe(seconds);
        }
    }

    fn failed(&self) {
        self.storage_errors.inc();
    }

    fn record_unavailable(&self) {
        self.storage_unavailable.inc();
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use althing_proto::jid::BareJid;
    use althing_storage::{GetAccount, PutPrivate};
    use althing_storage::{Storage, StorageError};

    use prometheus::{Registry, TextEncoder};

    use super::*;

    fn shows(registry: &Registry, line: &str) -> bool {
        let text = TextEncoder::new().encode_to_string(&registry.gather()).unwrap();
        text.lines().any(|shown| shown == line)
    }

    #[actix_rt::test]
    async fn reads_writes_and_failures_are_counted_apart() {
        let registry = Registry::new();
        let metrics = Arc::new(NodeMetrics::register(&registry, "node-0").unwrap());
        let storage = Storage::memory().metered(Arc::clone(&metrics) as Arc<_>);
        let user = BareJid::new("a@b").unwrap();
        assert_eq!(storage.ask(GetAccount { user: user.clone() }).await, Ok(None));
        let refused = storage
            .run(PutPrivate {
                user: user.clone(),
                namespace: "n".to_owned(),
                key: "k".to_owned(),
                value: Vec::new(),
            })
            .await;
        assert!(matches!(refused, Err(StorageError::UnknownUser { .. })));
        assert!(shows(&registry, "althing_storage_duration_seconds_count{op=\"read\"} 1"));
        assert!(shows(&registry, "althing_storage_duration_seconds_count{op=\"write\"} 1"));
        assert!(shows(&registry, "althing_storage_errors_total 0"), "the caller was wrong, not the store");
        storage.close().await.unwrap();
        assert_eq!(storage.ask(GetAccount { user: user.clone() }).await, Err(StorageError::Closed));
        assert!(shows(&registry, "althing_storage_unavailable_total 1"));
        assert!(shows(&registry, "althing_storage_errors_total 0"), "a node that stops has no failure");
        metrics.failed();
        assert!(shows(&registry, "althing_storage_errors_total 1"));
    }
}
