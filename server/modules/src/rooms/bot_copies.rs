//! Stores the messages that address a bot in its inbox. `room/bots.rs` finds them.
//!
//! They are stored before the room commits its step, so the bot gets each message that the room has acknowledged.

use std::sync::Arc;

use futures_util::future::join_all;

use althing_engine::core::context::NodeContext;
use althing_engine::core::message_entry::{CopyDirection, Entry};
use althing_engine::routing::bots;
use althing_storage::{MessageOwner, OwnerOutcome, StorageError, StoreMessage, StoreOptions};

use super::room::BotCopy;

/// Returns the notifications for the bots, which the caller sends after its commit.
///
/// # Errors
/// The store does not respond, so the step has to be repeated.
pub(super) async fn store(node: &NodeContext, copies: Vec<BotCopy>) -> Result<Vec<Arc<Entry>>, StorageError> {
    let storing = copies.iter().map(|BotCopy { id, bot, author, message }| {
        let stamp = node.now();
        // With the author as its peer, the copy counts against that user's share, and not against the room's.
        let owner = MessageOwner {
            owner: bot.clone(),
            peer: author.clone(),
            outgoing: false,
            archive: None,
            inbox: Some(bots::inbox_delivery(stamp)),
        };
        let message = StoreMessage {
            id: *id,
            stamp,
            xml: message.to_standalone().into(),
            owners: vec![owner],
            name: None,
        };
        node.storage.store_stream_message(
            message,
            StoreOptions { handled: None, is_durable: true, shares: bots::SHARES },
        )
    });
    let results = join_all(storing).await;

    let mut entries = Vec::new();
    for (BotCopy { id, bot, .. }, result) in copies.into_iter().zip(results) {
        let number = match result.as_deref() {
            Ok([OwnerOutcome::At(number)]) => Some(*number),
            Err(error) if error.is_transient() || *error == StorageError::Closed => return Err(error.clone()),
            // The author's share is full, or the bot blocks the author. The other occupants still get the message.
            _ => None,
        };
        node.metrics
            .rooms
            .mentions
            .with_label_values(&[if number.is_some() { "notified" } else { "skipped" }])
            .inc();

        let way = CopyDirection::Received;
        let entry = Entry {
            account: bot,
            number,
            id,
            stamp: node.now(),
            way,
            message: None,
            owed: Vec::new(),
            is_pending: true,
        };
        entries.extend(number.map(|_| Arc::new(entry)));
    }
    Ok(entries)
}
