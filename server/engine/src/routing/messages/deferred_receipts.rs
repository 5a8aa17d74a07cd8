//! Lets delivery receipts (XEP-0184) and chat markers (XEP-0333) share the commit of the next message.
//!
//! Phones send two of them for each chat, so they would cause most commits. A deferred receipt keeps its position, and is neither
//! acknowledged nor delivered before it is committed. A stanza that has to wait behind it starts the commit.

use std::time::Duration;

use althing_base::runtime::rate_limit::{Limiter, Rate};
use althing_storage::{Storage, StoreMessage, StoreMessageFuture, StoreOptions};

use super::in_flight::InFlightGuard;

/// Receipts up to this rate are committed immediately: a quiet node has no other commits to share, and CPU to spare.
const IMMEDIATE_RATE: Rate = Rate::per_second(1, Duration::from_secs(20));

/// The rate of a node's receipts.
#[derive(Debug, Default)]
pub(crate) struct ReceiptRate(Limiter);

impl ReceiptRate {
    /// Counts a receipt, and returns whether it gets a commit of its own.
    pub(super) fn admit(&self) -> bool {
        self.0.admit("receipts", IMMEDIATE_RATE)
    }
}

/// Submits a receipt to the store without starting a commit.
pub(super) fn submit(
    storage: &Storage,
    receipt: StoreMessage,
    options: StoreOptions,
    guard: &InFlightGuard,
) -> StoreMessageFuture {
    let storage = storage.clone();
    let awaited = guard.awaited();
    let mut storing = storage.store_receipt_unhurried(receipt, options);
    Box::pin(async move {
        let hurried = async {
            let _closed = awaited.await;
            storage.hurry().await;
        };
        tokio::select! {
            biased;
            stored = &mut storing => stored,
            () = hurried => storing.await,
        }
    })
}
