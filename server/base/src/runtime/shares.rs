//! Limits concurrent work so that no sender can take all of it.

use std::collections::HashMap;
use std::sync::{Arc, Weak};

use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// One sender gets one of this many parts of the permits.
const SENDER_PARTS: usize = 8;
/// So do all senders of a group together.
const GROUP_PARTS: usize = 2;

/// On whose behalf work is done, as hashes.
#[derive(Debug, Clone, Copy)]
pub struct Holder {
    /// The sender.
    pub sender: u64,
    /// The remote server, component or application, which can make up any number of senders.
    pub group: Option<u64>,
}

/// A fixed number of permits. Their queue is fair, and has only a few entries of each sender.
pub struct Shares {
    permits: usize,
    all: Arc<Semaphore>,
    /// The permits of each sender and group that has work.
    holders: Mutex<HashMap<u64, Weak<Semaphore>>>,
}

/// The permission for one piece of work.
pub struct Share {
    _permits: [Option<OwnedSemaphorePermit>; 3],
}

impl Shares {
    /// Allows this much concurrent work.
    pub fn new(permits: usize) -> Self {
        Shares { permits, all: Arc::new(Semaphore::new(permits)), holders: Mutex::default() }
    }

    /// Waits for a permit. The semaphores are never closed, so there always is one.
    pub async fn take(&self, Holder { sender, group }: Holder) -> Share {
        let of_sender = self.part_of(sender, SENDER_PARTS).acquire_owned().await.ok();
        let of_group = match group {
            Some(group) => self.part_of(group, GROUP_PARTS).acquire_owned().await.ok(),
            None => None,
        };
        Share { _permits: [Arc::clone(&self.all).acquire_owned().await.ok(), of_group, of_sender] }
    }

    fn part_of(&self, holder: u64, parts: usize) -> Arc<Semaphore> {
        let mut holders = self.holders.lock();
        holders.get(&holder).and_then(Weak::upgrade).unwrap_or_else(|| {
            if holders.len() == holders.capacity() {
                holders.retain(|_, part| part.strong_count() > 0);
            }
            let part = Arc::new(Semaphore::new(self.permits.div_ceil(parts)));
            holders.insert(holder, Arc::downgrade(&part));
            part
        })
    }
}
