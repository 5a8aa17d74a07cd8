//! Notices when the replica of this node is behind, for example after a restart. Other replicas answer until it has caught
//! up, because clients would wait too long for it.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use althing_cluster::store_log::StoreLog;
use tokio::time::{sleep, timeout};
use tracing::{debug, info};

/// The pause after a check that failed at once.
const PAUSE: Duration = Duration::from_millis(250);

/// Whether the replica of this node is behind.
#[derive(Default)]
pub(crate) struct Lag(Arc<AtomicBool>);

impl Lag {
    /// Whether other replicas should be used.
    pub(crate) fn is_behind(&self) -> bool {
        self.0.load(Ordering::Acquire)
    }

    /// Called if a request has waited for `limit`. If the reason is that this replica is behind, starts to use others, until this one
    /// has caught up. While there is no leader, others would not answer sooner.
    pub(crate) fn report(&self, log: &Arc<dyn StoreLog>, limit: Duration) {
        if !log.is_behind() || log.replicas().len() < 2 || self.0.swap(true, Ordering::AcqRel) {
            return;
        }
        debug!("this node's replica may be behind: reading from other replicas");
        // The task ends when the store is dropped.
        let is_behind = Arc::clone(&self.0);
        let log = Arc::downgrade(log);
        tokio::spawn(async move {
            while let Some(log) = log.upgrade().filter(|log| log.is_replica() && log.is_behind()) {
                match timeout(limit, log.barrier()).await {
                    Ok(Ok(())) => break,
                    Ok(Err(_)) => sleep(PAUSE).await,
                    Err(_) => {}
                }
            }
            info!("this node's replica has caught up");
            is_behind.store(false, Ordering::Release);
        });
    }
}
