//! The uploads that a node receives now: which of them run, and which wait.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::timeout;

use althing_proto::jid::BareJid;
use althing_storage::{UploadId, counted_upload_bytes};

use super::http::Refusal;
use super::slot::Slot;

/// Maximum number of files that a node receives at the same time, and of those that wait.
const MAX_UPLOADS: usize = 1_000;

/// Maximum number of files that a node receives from one owner at the same time, and of those that wait. Waiting is the exception,
/// because clients have timeouts for writing, and because a request that is not read holds up the others of an HTTP/2 connection.
pub(super) const MAX_UPLOADS_PER_USER: usize = 100;

/// The same while the node receives more than half of [`MAX_UPLOADS`], so that a few owners cannot take all places.
const FAIR_UPLOADS_PER_USER: usize = 8;

/// How long an upload waits to be admitted. Less than the time after which the uploads that it holds up are given up.
const WAIT_TIMEOUT: Duration = Duration::from_secs(30);

/// PURE: whether another upload begins, if its owner has `own` of `all` running ones.
fn can_admit(own: usize, all: usize) -> bool {
    let share = if all < MAX_UPLOADS / 2 { MAX_UPLOADS_PER_USER } else { FAIR_UPLOADS_PER_USER };
    own < share && all < MAX_UPLOADS
}

/// The uploads of a node.
#[derive(Default)]
pub(super) struct Admission {
    ledger: Mutex<Ledger>,
    /// Notified when an upload has ended.
    ended: Notify,
}

#[derive(Default)]
struct Ledger {
    running: HashMap<UploadId, Attempt>,
    shares: HashMap<BareJid, Share>,
    waiting: usize,
    /// Number of requests so far.
    requests: u64,
}

/// The request that receives a file.
struct Attempt {
    /// A later request has a higher number.
    number: u64,
    /// Notified when a later request wants to send the same file.
    replaced: Arc<Notify>,
}

/// The uploads of one owner.
#[derive(Default)]
struct Share {
    running: usize,
    waiting: usize,
    /// The sizes of the running uploads as the quota counts them: of expiring files, and of lasting ones.
    bytes: [u64; 2],
}

impl Ledger {
    fn change_share<T>(&mut self, owner: &BareJid, change: impl FnOnce(&mut Share) -> T) -> T {
        let share = self.shares.entry(owner.clone()).or_default();
        let result = change(share);
        if share.running == 0 && share.waiting == 0 {
            self.shares.remove(owner);
        }
        result
    }
}

impl Admission {
    /// Waits until the file of `slot` can be received. An earlier request for the same file is told to end: a client repeats a
    /// request when its network has changed (RFC 9110 §9.2.2), and the server sees only silence on the old connection.
    ///
    /// # Errors
    /// [`Refusal::Busy`], or [`Refusal::Replaced`] if a later request has come first.
    pub(super) async fn enter<'a>(&'a self, slot: &'a Slot) -> Result<Running<'a>, Refusal> {
        let number = {
            let mut ledger = self.ledger.lock();
            ledger.requests += 1;
            ledger.requests
        };
        let entering = async {
            let mut waiting = None;
            loop {
                // Created before the attempt, so that no end is missed.
                let ended = self.ended.notified();
                if let Some(running) = self.try_enter(slot, number)? {
                    return Ok(running);
                }
                if waiting.is_none() {
                    waiting = Some(self.begin_waiting(&slot.user).ok_or(Refusal::Busy)?);
                }
                ended.await;
            }
        };
        timeout(WAIT_TIMEOUT, entering).await.unwrap_or(Err(Refusal::Busy))
    }

    fn try_enter<'a>(&'a self, slot: &'a Slot, number: u64) -> Result<Option<Running<'a>>, Refusal> {
        let mut ledger = self.ledger.lock();
        if let Some(other) = ledger.running.get(&slot.id) {
            if other.number > number {
                return Err(Refusal::Replaced);
            }
            other.replaced.notify_one();
            return Ok(None);
        }
        if !can_admit(ledger.shares.get(&slot.user).map_or(0, |share| share.running), ledger.running.len()) {
            return Ok(None);
        }
        let replaced = Arc::new(Notify::new());
        ledger.running.insert(slot.id, Attempt { number, replaced: Arc::clone(&replaced) });
        let owner_bytes = ledger.change_share(&slot.user, |share| {
            share.running += 1;
            let bytes = &mut share.bytes[usize::from(slot.is_lasting)];
            *bytes += counted_upload_bytes(slot.size);
            *bytes
        });
        Ok(Some(Running { admission: self, slot, replaced, owner_bytes }))
    }

    fn begin_waiting<'a>(&'a self, owner: &'a BareJid) -> Option<Waiting<'a>> {
        let mut ledger = self.ledger.lock();
        let own = ledger.shares.get(owner).map_or(0, |share| share.waiting);
        if own >= MAX_UPLOADS_PER_USER || ledger.waiting >= MAX_UPLOADS {
            return None;
        }
        ledger.waiting += 1;
        ledger.change_share(owner, |share| share.waiting += 1);
        Some(Waiting { admission: self, owner })
    }
}

/// Counts a waiting upload until it is dropped.
struct Waiting<'a> {
    admission: &'a Admission,
    owner: &'a BareJid,
}

impl Drop for Waiting<'_> {
    fn drop(&mut self) {
        let mut ledger = self.admission.ledger.lock();
        ledger.waiting -= 1;
        ledger.change_share(self.owner, |share| share.waiting -= 1);
    }
}

/// The place of an upload, until it is dropped. No other request of this node has the same file meanwhile.
pub(super) struct Running<'a> {
    admission: &'a Admission,
    slot: &'a Slot,
    replaced: Arc<Notify>,
    /// The size of this file and of those of its kind that the owner was uploading when it began.
    pub(super) owner_bytes: u64,
}

impl Running<'_> {
    /// Returns when a later request wants to send the same file.
    pub(super) async fn replaced(&self) {
        self.replaced.notified().await;
    }
}

impl Drop for Running<'_> {
    fn drop(&mut self) {
        let mut ledger = self.admission.ledger.lock();
        ledger.running.remove(&self.slot.id);
        ledger.change_share(&self.slot.user, |share| {
            share.running -= 1;
            share.bytes[usize::from(self.slot.is_lasting)] -= counted_upload_bytes(self.slot.size);
        });
        drop(ledger);
        self.admission.ended.notify_waiters();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_few_owners_leave_half_of_the_capacity_to_others() {
        assert!(can_admit(MAX_UPLOADS_PER_USER - 1, MAX_UPLOADS / 2 - 1));
        assert!(!can_admit(MAX_UPLOADS_PER_USER, MAX_UPLOADS_PER_USER));
        assert!(!can_admit(FAIR_UPLOADS_PER_USER, MAX_UPLOADS / 2));
        assert!(can_admit(FAIR_UPLOADS_PER_USER - 1, MAX_UPLOADS - 1));
        assert!(!can_admit(0, MAX_UPLOADS));
    }
}
