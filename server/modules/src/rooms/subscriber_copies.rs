//! Commits a step of a room together with the copies for its subscribers, and delivers them. `room/fan_out.rs` chooses them.
//!
//! After the commit a copy is an ordinary message of its account, so sessions keep it in order and find it after a failure.
//!
//! The id of each copy is derived from the room's secret, the message and the user. A copy names only the room as its sender, so
//! neither a block list nor an archive query reveals an author.
//!
//! A queue behind the commit would keep commits smaller, but would need its own progress row, takeover and rules for members who
//! are removed in between. With one commit, a subscriber has exactly the messages that the room has, and a failover has nothing
//! to repeat. The price is that a commit grows with the room, and in PostgreSQL locks every recipient's account. So
//! `rooms.subscribers` caps the copies, those of one message may have 32 MiB together, and a step takes no further request after
//! 512 copies.
//!
//! - **Full inboxes.** The copies for an absent account have their own quota (`CommitRoomWithEventQuota`), and beyond it are only
//!   archived.
//! - **Notices.** Events about the room itself are queued in memory, and become copies as steps have space for them, before the
//!   next request. The event of a destroyed room is committed with the deletion of each subscription.
//! - **Push.** An event alerts as its message would in a chat. A subscriber is a follower only while it is an occupant, and gets
//!   no mention alerts, so nothing alerts twice. The author's own copy has `<silent xmlns='urn:althing:push:0'/>`, and so has the
//!   copy for a disconnected occupant who is alerted as a follower.
//! - **Retraction.** The room derives the ids again, and replaces the copies of its current subscribers in the commit of the
//!   tombstone. An erasure finds copies by their occupant id.
//! - **Private messages** are not wrapped. They are stored as for an occupant, and addressed to the account.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;

use bytes::Bytes;

use althing_base::metrics::Dropped;
use althing_base::rules::delivery_rules::{StoragePolicy, top_priority};
use althing_engine::core::context::NodeContext;
use althing_engine::core::message_entry::{CopyDirection, Entry};
use althing_engine::core::why::{self, Reason};
use althing_engine::routing::deliver::Receiver;
use althing_engine::routing::messages::notifications::{Notified, Recipient, notify_sessions};
use althing_engine::routing::messages::stored_messages::device;
use althing_engine::routing::messages::waiting_messages::{
    notify_all_available, release_when_possible, spawn_find_next_recipient,
};
use althing_proto::jid::BareJid;
use althing_proto::ns;
use althing_proto::stanza::Stanza;
use althing_proto::xml::Element;
use althing_storage::{
    CommitRoomAndCopy, CommitRoomAndSend, CommitRoomWithEventQuota, CopiedMessage, CopiedText,
    DeliverySession, InboxDelivery, RoomCopied, RoomCopiesStored, StorageError, StoredCopy,
    SubscribedAccount,
};

use super::room::{FanOut, Purpose};
use super::stored::Interruption;
use crate::push::is_alert;

/// The sessions that get a message to the bare address of `account` (RFC 6121 §8.5.2.1.1).
pub(super) fn most_available(node: &NodeContext, account: &BareJid) -> Vec<DeliverySession> {
    let sessions = Receiver::of_account(node, account);
    let Some(top) = top_priority(sessions.iter().filter_map(|it| it.route.priority)) else {
        return Vec::new();
    };
    let chosen = sessions.iter().filter(|it| it.route.priority == Some(top));
    chosen
        .map(|it| DeliverySession { bind: it.route.index, device: device(node, it.jid.resource().as_str()) })
        .collect()
}

/// Commits the step, and delivers its events. Returns the result for each outbox.
pub(super) async fn commit(
    node: &Arc<NodeContext>,
    step: CommitRoomAndSend,
    events: Vec<FanOut>,
) -> Result<Vec<RoomCopiesStored>, Interruption> {
    let room = step.step.commit.room.clone();
    let mut sessions = Sessions::new();
    for (user, _) in events.iter().flat_map(|it| &it.copies) {
        sessions.entry(user).or_insert_with(|| most_available(node, user));
    }
    let command = command(node, step, &events, &sessions)?;

    let in_flight = &node.routing().in_flight;
    in_flight.begin_announcement();
    let quota = node.config().offline.quota();
    let result = node.storage.run(CommitRoomWithEventQuota { commit: command, quota }).await;
    match &result {
        Ok(Some(copied)) => deliver(node, &room, &events, &sessions, &copied.copies),
        Err(StorageError::Unknown) => {
            release(node, &events);
            return Err(StorageError::Unknown.into());
        }
        Ok(None) | Err(_) => {}
    }
    in_flight.end_announcement();

    result?.map(|RoomCopied { outboxes, .. }| outboxes).ok_or(Interruption::Outdated)
}

/// The sessions that were chosen for each subscriber.
type Sessions<'a> = HashMap<&'a BareJid, Vec<DeliverySession>>;

/// Where accounts store an event; `None` if it is only sent, or only replaces others.
fn storage_of(event: &FanOut) -> Option<StoragePolicy> {
    let Purpose::Message(policy) = event.purpose else { return None };
    (policy.is_pending || policy.archive).then_some(policy)
}

/// The event for one subscriber. Sessions show the account's stanza id (XEP-0359) only on a message that looks archived.
fn stanza_for(event: &FanOut, user: &BareJid) -> Stanza {
    let stanza = event.event.stanza_for(user);
    match storage_of(event).is_some_and(|policy| policy.archive) {
        true => stanza.with_child(Element::bare("store", ns::HINTS)),
        false => stanza,
    }
}

fn alerts(FanOut { event, .. }: &FanOut) -> bool {
    !event.is_silent && is_alert(event.payload.element())
}

fn command(
    node: &NodeContext,
    step: CommitRoomAndSend,
    events: &[FanOut],
    sessions: &Sessions<'_>,
) -> Result<CommitRoomAndCopy, Interruption> {
    let config = node.config();
    let mut accounts = Vec::new();
    let mut indexes = HashMap::new();
    let mut text_of = |event: &FanOut| -> Result<CopiedText, Interruption> {
        let mut copies = Vec::with_capacity(event.copies.len());
        for (user, id) in &event.copies {
            let Some((&user, sessions)) = sessions.get_key_value(user) else { continue };
            let index = *indexes.entry(user).or_insert(accounts.len());
            if index == accounts.len() {
                let has_archive = config.settings_of(user.domain().as_str()).archive;
                let archive = has_archive.then(|| config.archive.default.into());
                accounts.push(SubscribedAccount { user: user.clone(), sessions: sessions.clone(), archive });
            }
            copies.push((index, *id));
        }
        Ok(CopiedText { parts: parts_of(event)?, copies })
    };

    let mut tombstones = Vec::new();
    let mut messages = Vec::new();
    for event in events {
        if let Some(StoragePolicy { is_pending, archive }) = storage_of(event) {
            let text = text_of(event)?;
            messages.push(CopiedMessage { text, is_pending, is_archived: archive, is_alert: alerts(event) });
        } else if matches!(event.purpose, Purpose::Tombstone) {
            tombstones.push(text_of(event)?);
        }
    }

    let offline = &config.offline;
    let inbox = offline.enabled.then(|| InboxDelivery {
        sessions: Vec::new(),
        expires: offline.expires(step.stamp),
        // Absent subscribers have the quota for events instead. With more than one share, busy rooms would lock out the chats of
        // all other strangers.
        quota: offline.shares().of_one_stranger(offline.quota()),
        each_device: offline.per_device,
    });
    Ok(CommitRoomAndCopy { step, accounts, tombstones, messages, inbox })
}

/// The XML of an event around the address of its recipient.
fn parts_of(event: &FanOut) -> Result<Vec<Bytes>, Interruption> {
    // The author of a new message cannot know this id, so the text does not contain it.
    let marker =
        format!("{}@invalid", event.copies.first().map(|(_, id)| id.to_string()).unwrap_or_default());
    let address = BareJid::new(&marker).map_err(|error| Interruption::Damaged(error.to_string()))?;
    let xml = stanza_for(event, &address).to_standalone();
    Ok(String::from_utf8_lossy(&xml).split(&marker).map(|part| Bytes::from(part.to_owned())).collect())
}

/// Notifies the sessions and the absent devices of the subscribers. `stored` has the results of the events that are stored.
fn deliver(
    node: &Arc<NodeContext>,
    room: &BareJid,
    events: &[FanOut],
    sessions: &Sessions<'_>,
    stored: &[StoredCopy],
) {
    let mut stored = stored.iter().copied();
    let mut deliveries = Deliveries::default();
    let has_inboxes = node.config().offline.enabled;
    let stamp = node.now();

    for event in events.iter().filter(|event| matches!(event.purpose, Purpose::Message(_))) {
        let policy = storage_of(event);
        // Push notifications do not show the recipient, so all absent subscribers share this stanza.
        let alert = alerts(event).then(|| event.event.stanza_for(room));
        for (user, id) in &event.copies {
            let StoredCopy { number, is_inbox_full } = policy.and_then(|_| stored.next()).unwrap_or_default();
            if is_inbox_full {
                node.record(why::Event::of(Reason::InboxFull, room).to(user).counted(Dropped::InboxFull));
            }
            let owed: Vec<_> = sessions.get(user).into_iter().flatten().map(|session| session.bind).collect();
            if number.is_none() && owed.is_empty() {
                continue;
            }

            let is_pending =
                has_inboxes && number.is_some() && !is_inbox_full && policy.is_some_and(|it| it.is_pending);
            let message = (!owed.is_empty()).then(|| stanza_for(event, user));
            let way = CopyDirection::Received;
            let entry =
                Entry { account: user.clone(), number, id: *id, stamp, way, message, owed, is_pending };
            deliveries.add(node, entry);
            if number.is_some()
                && let Some(alert) = &alert
            {
                node.modules.modules().for_each(|module| module.on_delivered(node, user, alert));
            }
        }
    }
    deliveries.finish(node);
}

/// Lets the sessions find copies that may have been stored without a notification.
fn release(node: &Arc<NodeContext>, events: &[FanOut]) {
    for (user, id) in events.iter().filter(|event| storage_of(event).is_some()).flat_map(|it| &it.copies) {
        node.runtime.spawn(release_when_possible(Arc::clone(node), user.clone(), *id));
    }
}

/// The pending messages of a commit, which share one task and one update of the route table.
#[derive(Default)]
pub(super) struct Deliveries {
    /// The accounts that had no available session. One may have become available during the commit.
    absent: HashSet<BareJid>,
    /// The messages for sessions, which may have ended during the commit.
    sent: Vec<(Arc<Entry>, Notified)>,
}

impl Deliveries {
    /// Notifies the sessions of an account.
    pub(super) fn add(&mut self, node: &Arc<NodeContext>, entry: Entry) {
        let entry = Arc::new(entry);
        let notified = notify_sessions(node, &entry);
        if entry.is_pending && entry.owed.is_empty() {
            self.absent.insert(entry.account.clone());
        } else if entry.is_pending {
            self.sent.push((entry, notified));
        }
    }

    /// Finds other sessions for the messages that none has got, in the background.
    pub(super) fn finish(self, node: &Arc<NodeContext>) {
        if self.absent.is_empty() && self.sent.is_empty() {
            return;
        }
        node.routing().in_flight.begin_announcement();
        let own = Arc::clone(node);
        node.runtime.spawn(node.begin_write().during(async move {
            if !self.absent.is_empty() {
                notify_all_available(&own, &Vec::from_iter(self.absent)).await;
            }
            for (entry, notified) in self.sent {
                if notified.recipient().await == Recipient::None {
                    spawn_find_next_recipient(&own, entry);
                }
            }
            own.routing().in_flight.end_announcement();
        }));
    }
}
