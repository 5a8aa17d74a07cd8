//! Whether a user accepts a subscription (MucSub) that somebody else requests.
//!
//! A user refuses by blocking the requester or the room, or by having unsubscribed from the room. The account remembers the latter
//! in a private row, which outlasts the membership and the room. Filters and the limits on strangers have been applied where the
//! request entered the server (`subscription_requests.rs` of the engine).
//!
//! Where a request to subscribe another user enters the server, filters and the limits on strangers check an invitation in its
//! place. The room reads the user's privacy list, and a private row that the user's own unsubscription has written.

use tracing::warn;

use althing_engine::core::context::NodeContext;
use althing_proto::jid::{BareJid, Jid};
use althing_proto::stanza::{MessageType, Stanza};
use althing_storage::{
    DeletePrivate, GetPrivate, ListPrivate, PutPrivate, PutPrivateWithQuota, RowQuota, StorageError,
};

use super::mentions::{Addressed, are_accepted};

/// The namespace of the private rows. The key is the room's address, and the value is the time in big-endian milliseconds.
const UNSUBSCRIBED: &str = "urn:althing:unsubscribed:0";
/// An account remembers this many rooms. A further one replaces the oldest.
const MAX_UNSUBSCRIBED: u32 = 1_000;

/// A user's reasons to refuse a subscription.
#[derive(Default)]
pub(super) struct Objections {
    /// The user has ended its last subscription to the room.
    pub(super) has_unsubscribed: bool,
    /// The user's privacy list denies messages from the requester or the room. The requester must not be told.
    pub(super) is_blocked: bool,
}

/// Reads the objections of `user` to a subscription that `requester` asks for.
pub(super) async fn objections(
    node: &NodeContext,
    room: &BareJid,
    user: &BareJid,
    requester: &Jid,
) -> Result<Objections, StorageError> {
    let event = Stanza::message(MessageType::Normal, room.clone(), None, []);
    let addressed = Addressed { member: user, author: requester.clone(), message: &event };
    let is_blocked = are_accepted(node, &[addressed]).await? != [true];

    Ok(Objections { has_unsubscribed: has_unsubscribed(node, room, user).await?, is_blocked })
}

async fn has_unsubscribed(node: &NodeContext, room: &BareJid, user: &BareJid) -> Result<bool, StorageError> {
    let query = GetPrivate { user: user.clone(), namespace: UNSUBSCRIBED.to_owned(), key: room.to_string() };
    Ok(node.storage.ask(query).await?.is_some())
}

/// Records that `user` has subscribed to `room`, or unsubscribed from it, by a request of its own.
///
/// # Errors
/// The store does not respond. If it refuses the row, for example for lack of space, the user's request still succeeds.
pub(super) async fn record_choice(
    node: &NodeContext,
    room: &BareJid,
    user: &BareJid,
    is_subscribed: bool,
) -> Result<(), StorageError> {
    let result =
        if is_subscribed { forget(node, room, user).await } else { remember(node, room, user).await };
    match result {
        Err(error) if !error.is_transient() && error != StorageError::Closed => {
            warn!(
                jid = %user,
                to = %room,
                %error,
                "cannot record a user's choice of a room subscription: the previous one still binds moderators"
            );
            Ok(())
        }
        result => result,
    }
}

async fn forget(node: &NodeContext, room: &BareJid, user: &BareJid) -> Result<(), StorageError> {
    if has_unsubscribed(node, room, user).await? {
        delete(node, user, room.to_string()).await?;
    }
    Ok(())
}

async fn delete(node: &NodeContext, user: &BareJid, key: String) -> Result<bool, StorageError> {
    node.storage.run(DeletePrivate { user: user.clone(), namespace: UNSUBSCRIBED.to_owned(), key }).await
}

async fn remember(node: &NodeContext, room: &BareJid, user: &BareJid) -> Result<(), StorageError> {
    let row = PutPrivate {
        user: user.clone(),
        namespace: UNSUBSCRIBED.to_owned(),
        key: room.to_string(),
        value: node.now().as_millis().to_be_bytes().to_vec(),
    };
    let change = PutPrivateWithQuota { row, bound: RowQuota { rows: MAX_UNSUBSCRIBED, bytes: u64::MAX } };

    // Another room of the user can take the freed place first.
    loop {
        match node.storage.run(change.clone()).await {
            Err(StorageError::Full { what: "rows", .. }) => {}
            result => return result,
        }
        let rows = node.storage.list(ListPrivate::of(user, UNSUBSCRIBED, usize::MAX)).await?;
        if let Some((oldest, _)) = rows.into_iter().min_by(|first, second| first.1.cmp(&second.1)) {
            delete(node, user, oldest).await?;
        }
    }
}
