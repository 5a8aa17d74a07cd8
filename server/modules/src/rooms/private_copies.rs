//! Stores private messages in the accounts of their receivers, and retracts them there. `room/private.rs` explains why.

use std::sync::Arc;

use futures_util::future::join_all;

use althing_base::rules::delivery_rules::is_receipt;
use althing_engine::core::context::NodeContext;
use althing_engine::core::message_entry::{CopyDirection, Entry};
use althing_engine::routing::messages::notifications::notify_sessions;
use althing_engine::routing::messages::stored_messages::{device, needs_durable_commit};
use althing_engine::routing::messages::waiting_messages::spawn_find_next_recipient;
use althing_proto::jid::{BareJid, Jid};
use althing_proto::muc;
use althing_proto::ns;
use althing_proto::stanza::{Stanza, StanzaCondition, StanzaError};
use althing_storage::{
    ArchiveQuery, DeliverySession, InboxDelivery, MAX_PAGE, MessageOwner, OwnerOutcome, ReadArchive,
    StorageError, StoreMessage, StoreOptions,
};

use super::room::{PrivateCopy, Room, tombstone_of};
use super::subscriber_copies::{Deliveries, most_available};
use crate::archive::corrections::{Version, versions_of};
use crate::archive::retraction::{retraction_mark, store_tombstones};

/// Stores the private messages of the room's current step. The room takes back those that the store refuses.
///
/// # Errors
/// The store does not answer, so the step has to be repeated.
pub(super) async fn store(
    node: &Arc<NodeContext>,
    jid: &BareJid,
    room: &mut Room,
) -> Result<(), StorageError> {
    let copies = room.take_private_copies();
    if copies.is_empty() {
        return Ok(());
    }

    node.routing().in_flight.begin_announcement();
    // Each message has its place in the order of the store when the call returns.
    let storing = copies.iter().map(|copy| {
        let sessions = match copy.clients.is_empty() {
            true => most_available(node, &copy.account),
            false => sessions_of(node, &copy.clients),
        };
        let message = command(node, copy, sessions.clone());
        let is_durable = needs_durable_commit(node, &copy.message, Some(&copy.account), false);
        let options = StoreOptions { handled: None, is_durable, shares: node.config().offline.shares() };
        let stored = match is_receipt(copy.message.element()) {
            true => node.storage.store_receipt(None, message, options),
            false => node.storage.store_stream_message(message, options),
        };
        async move { stored.await.map(|outcomes| (outcomes, sessions)) }
    });

    for (copy, result) in copies.iter().zip(join_all(storing).await) {
        match result {
            Ok((outcomes, sessions)) => {
                if let [OwnerOutcome::At(number)] = outcomes[..] {
                    if copy.clients.is_empty() {
                        deliver_to_subscriber(node, copy, number, &sessions);
                    } else {
                        // A session can have ended while the message was being stored.
                        let has_sessions =
                            sessions_of(node, &copy.clients).iter().any(|it| sessions.contains(it));
                        announce(node, copy, number, has_sessions);
                    }
                    retract_earlier(node, jid, copy).await?;
                }
            }
            Err(error) if error.is_transient() || error == StorageError::Closed => return Err(error),
            Err(_) => {
                let text = "the recipient's account cannot store more messages now";
                room.withdraw_private_message(
                    copy,
                    StanzaError::new(StanzaCondition::ResourceConstraint, text),
                );
            }
        }
    }

    node.routing().in_flight.end_announcement();
    Ok(())
}

fn sessions_of(node: &NodeContext, clients: &[Jid]) -> Vec<DeliverySession> {
    let session = |client: &Jid| {
        let client = client.try_as_full().ok()?;
        Some(DeliverySession {
            bind: node.routes.locate(client)?.index,
            device: device(node, client.resource().as_str()),
        })
    };
    clients.iter().filter_map(session).collect()
}

fn command(node: &NodeContext, copy: &PrivateCopy, sessions: Vec<DeliverySession>) -> StoreMessage {
    let config = node.config();
    let stamp = node.now();
    let owner = MessageOwner {
        owner: copy.account.clone(),
        peer: copy.message.from().cloned().unwrap_or_else(|| copy.account.clone().into()),
        outgoing: false,
        archive: copy.policy.archive.then(|| config.archive.default.into()),
        inbox: copy.policy.is_pending.then(|| InboxDelivery {
            sessions,
            expires: config.offline.expires(stamp),
            quota: config.offline.quota(),
            each_device: config.offline.per_device,
        }),
    };
    StoreMessage {
        id: copy.id,
        stamp,
        xml: copy.message.to_standalone().into(),
        owners: vec![owner],
        name: None,
    }
}

fn deliver_to_subscriber(
    node: &Arc<NodeContext>,
    copy: &PrivateCopy,
    number: u64,
    sessions: &[DeliverySession],
) {
    let entry = Entry {
        account: copy.account.clone(),
        number: Some(number),
        id: copy.id,
        stamp: node.now(),
        way: CopyDirection::Received,
        message: Some(copy.message.clone()),
        owed: sessions.iter().map(|session| session.bind).collect(),
        is_pending: true,
    };
    let mut deliveries = Deliveries::default();
    deliveries.add(node, entry);
    deliveries.finish(node);
    node.modules.modules().for_each(|module| module.on_delivered(node, &copy.account, &copy.message));
}

/// Tells the sessions of the account the number of the message, so that they see no gap before the next one.
fn announce(node: &Arc<NodeContext>, copy: &PrivateCopy, number: u64, has_sessions: bool) {
    let entry = Arc::new(Entry {
        account: copy.account.clone(),
        number: Some(number),
        id: copy.id,
        stamp: node.now(),
        way: CopyDirection::Received,
        message: None,
        owed: Vec::new(),
        is_pending: false,
    });
    drop(notify_sessions(node, &entry));
    if !has_sessions && copy.policy.is_pending {
        // The occupant has lost its sessions, which the room does not know yet.
        let entry = Entry { message: Some(copy.message.clone()), is_pending: true, ..Entry::clone(&entry) };
        spawn_find_next_recipient(node, Arc::new(entry));
    } else {
        node.modules.modules().for_each(|module| module.on_delivered(node, &copy.account, &copy.message));
    }
}

/// XEP-0424 §5: if the message retracts an earlier one, replaces all its versions in the receiver's archive. The module
/// `archive` does the same for the sender's.
async fn retract_earlier(node: &NodeContext, room: &BareJid, copy: &PrivateCopy) -> Result<(), StorageError> {
    let Some(id) = id_in(&copy.message, "retract", ns::RETRACTION) else { return Ok(()) };
    let query = ArchiveQuery {
        with: Some(room.clone().into()),
        limit: MAX_PAGE as u32,
        backwards: true,
        ..ArchiveQuery::default()
    };
    let Ok(page) = node.storage.ask(ReadArchive { user: copy.account.clone(), query }).await? else {
        return Ok(());
    };

    // By the occupant id, because another user can have had the nickname.
    let author = id_in(&copy.message, "occupant-id", ns::OCCUPANT_ID);
    let is_by_author = |stanza: &Stanza| id_in(stanza, "occupant-id", ns::OCCUPANT_ID) == author;
    let earlier = page.messages.into_iter().take_while(|message| message.id != copy.id);
    let earlier: Vec<_> = earlier.filter_map(|message| Version::in_chat(message, is_by_author)).collect();
    let Some(named) = earlier.iter().rfind(|it| it.is_named(id)).map(|it| it.id) else { return Ok(()) };

    let marks = [retraction_mark(copy.message.id(), node.now()), muc::user_element([], &[])];
    let tombstone = |original: &Stanza| tombstone_of(original, room, &marks);
    match store_tombstones(node, room, named, &versions_of(named, earlier), tombstone).await {
        Err(error) if !error.is_transient() => {
            tracing::warn!(
                jid = %copy.account,
                %error,
                "cannot remove a retracted message: it remains in the archive"
            );
            Ok(())
        }
        result => result,
    }
}

/// The attribute `id` of a child of the message.
fn id_in<'a>(message: &'a Stanza, child: &str, namespace: &str) -> Option<&'a str> {
    message.element().get_child(child, namespace)?.attr("id")
}
