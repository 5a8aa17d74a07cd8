//! Lets delivery receipts (XEP-0184) and chat markers (XEP-0333) share the commit of the next message.
//!
//! Phones send two of them for each chat, so they would cause most commits. A deferred receipt keeps its position, and is neither
//! acknowledged nor delivered before it is committed. A stanza that has to wait behind it starts the commit.

use althing_storage::{Storage, StoreMessage, StoreMessageFuture, StoreOptions};

use super::in_flight::InFlightGuard;
use crate::core::shared_commits::hurry_when;

/// Submits a receipt to the store without starting a commit.
pub(super) fn submit(
    storage: &Storage,
    receipt: StoreMessage,
    options: StoreOptions,
    guard: &InFlightGuard,
) -> StoreMessageFuture {
    let storage = storage.clone();
    let awaited = guard.awaited();
    let storing = storage.store_receipt_unhurried(receipt, options);
    Box::pin(async move { hurry_when(&storage, storing, awaited).await })
}
