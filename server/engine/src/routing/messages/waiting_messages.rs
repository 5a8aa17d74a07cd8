//! Messages that wait in the store for a session: which session gets them next, and how the sessions are told.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;

use tracing::{debug, warn};

use althing_base::metrics::{Delivery, Dropped};
use althing_base::rules::delivery_rules;
use althing_base::rules::delivery_rules::{Presence, Rule};
use althing_cluster::link::LinkError;
use althing_cluster::task::DrainInbox;
use althing_proto::jid::BareJid;
use althing_proto::stanza::{Kind, Stanza};
use althing_proto::stanza_id::StanzaId;
use althing_storage::{MAX_LARGE_MESSAGE_BYTES, ReleaseMessages};

use super::notifications::{Recipient, notify_sessions};
use crate::auth::policy::{Ability, allows};
use crate::core::context::NodeContext;
use crate::core::effect::UserEvent;
use crate::core::message_entry;
use crate::core::message_entry::Entry;
use crate::core::module::WaitingMessage;
use crate::core::why::{Event, Reason};
use crate::routing::nodes::account_events;
use crate::routing::receivers::{self, SessionsByNode};
use crate::routing::{Next, bounce, drive};

/// Handles a message whose recipients have ended. The session that has taken over the address gets it. Without such a session, it
/// stays in the store for the next one, or returns to its sender.
pub(crate) async fn find_next_recipient(node: &Arc<NodeContext>, entry: &Entry) {
    let account = &entry.account;
    let stanza = entry.message.as_ref();
    if let Some(to) = stanza.and_then(|stanza| stanza.to()?.try_as_full().ok())
        && node.routes.barrier().await.is_ok()
        && let Some(route) = node.routes.locate(to).filter(|route| !entry.is_recipient(route.index))
    {
        let entry = Arc::new(Entry { owed: vec![route.index], ..entry.clone() });
        if notify_sessions(node, &entry).recipient().await != Recipient::None {
            return;
        }
    }
    if !entry.is_pending {
        let answer = stanza.map(|stanza| bounce::unavailable(node, stanza));
        return drive(node, answer.unwrap_or_default()).await;
    }
    debug!(stop = "delivery.keep", jid = %account, "stored until the recipient is available");
    node.metrics.delivery(Delivery::Pending);
    WaitingMessage { account, resource: None, message: stanza }.announce(node);
    notify_available(node, account).await;
}

/// As [`find_next_recipient`], in a background task. When the node stops, its runtime runs longer than the threads of the sessions.
pub fn spawn_find_next_recipient(node: &Arc<NodeContext>, entry: Arc<Entry>) {
    node.routing().in_flight.begin_announcement();
    let own = Arc::clone(node);
    node.runtime.spawn(node.begin_write().during(async move {
        find_next_recipient(&own, &entry).await;
        own.routing().in_flight.end_announcement();
    }));
}

/// How long another node may take to notify its sessions of pending messages.
const NOTIFICATION_TIMEOUT: Duration = Duration::from_secs(5);

/// How long the release of a message is retried while the store is unavailable, and the pause between two attempts.
const RELEASE_TIMEOUT: Duration = Duration::from_mins(2);
const RELEASE_RETRY_DELAY: Duration = Duration::from_secs(5);

/// The number of attempts to bring the route table up to date while the cluster does not answer.
const ATTEMPTS: u32 = 8;

/// Handles a stanza that is not stored and that no session has accepted. Whatever the route table contains, the rules for an
/// account without available sessions apply (RFC 6121 §8.5.2.2, §8.5.3.2).
pub(crate) fn no_recipient(node: &Arc<NodeContext>, stanza: &Stanza, account: &BareJid) -> Next {
    if let Some(id) = message_entry::id_of(stanza, account) {
        // The message is in the store, where the next session finds it.
        let node = Arc::clone(node);
        let account = account.clone();
        return Next::Wait(Box::pin(async move {
            release(&node, &account, id).await;
            Vec::new()
        }));
    }
    match rule_without_sessions(stanza) {
        Rule::StoreForLater if is_stored_offline(node, stanza) => {
            Next::Effects(bounce::too_large(node, stanza, MAX_LARGE_MESSAGE_BYTES))
        }
        rule if rule == Rule::Ignore || matches!(stanza.kind(), Kind::Presence(_)) => {
            let is_message = matches!(stanza.kind(), Kind::Message(_));
            let event = Event::stanza(Reason::RecipientOffline, stanza).routine_if(!is_message);
            node.record(event.counted(Dropped::Rule));
            Next::NOTHING
        }
        _ => Next::Effects(bounce::unavailable(node, stanza)),
    }
}

/// Releases a message in the store, so that any session of the account can receive it, and notifies the available sessions.
pub(crate) async fn release(node: &Arc<NodeContext>, account: &BareJid, id: StanzaId) {
    // A message that is no longer in the store has been delivered.
    if let Err(error) = node.storage.run(ReleaseMessages { messages: vec![(account.clone(), id)] }).await {
        warn!(jid = %account, %error, "cannot release a message: it is delayed until its session ends");
    }
    notify_available(node, account).await;
}

/// As [`release`], for a message that may have been stored without a notification. Waits for the store to return. After a timeout,
/// a session finds the message together with the next one, or at its next login.
pub async fn release_when_possible(node: Arc<NodeContext>, account: BareJid, id: StanzaId) {
    let released = async {
        while node.storage.run(ReleaseMessages { messages: vec![(account.clone(), id)] }).await.is_err() {
            tokio::time::sleep(RELEASE_RETRY_DELAY).await;
        }
    };
    if tokio::time::timeout(RELEASE_TIMEOUT, released).await.is_ok() {
        notify_available(&node, &account).await;
    }
}

/// Whether a message is stored if no session is available.
pub fn is_stored_offline(node: &NodeContext, stanza: &Stanza) -> bool {
    can_wait(node, stanza) && delivery_rules::policy_of(stanza).is_pending
}

/// Whether the recipient has an inbox. A bot always has one.
pub(super) fn can_wait(node: &NodeContext, stanza: &Stanza) -> bool {
    node.config().offline.enabled || stanza.to().is_some_and(|to| allows(node, to, Ability::RunByPlugin))
}

/// The delivery rule for a stanza if no session of the account is available.
pub fn rule_without_sessions(stanza: &Stanza) -> Rule {
    rule_for(stanza, false)
}

/// The delivery rule for a stanza to an account or an absent resource. The account is `reachable` if a session is available.
pub(crate) fn rule_for(stanza: &Stanza, reachable: bool) -> Rule {
    let there = match stanza.to().is_some_and(|to| to.resource().is_some()) {
        true => Presence::ResourceAbsent { reachable },
        false => Presence::Account { reachable },
    };
    delivery_rules::rule(stanza.kind(), there)
}

/// Notifies the available sessions of the account of pending messages, after bringing the route table up to date.
pub(crate) async fn notify_available(node: &Arc<NodeContext>, account: &BareJid) {
    if update_routes(node).await {
        notify_available_and_wait(node, account).await;
    }
}

/// As [`notify_available`], for many accounts with one update of the route table.
pub async fn notify_all_available(node: &Arc<NodeContext>, accounts: &[BareJid]) {
    if update_routes(node).await {
        accounts.iter().for_each(|account| notify_available_now(node, account));
    }
}

/// Brings the route table up to date. Returns whether that has succeeded.
async fn update_routes(node: &NodeContext) -> bool {
    for _ in 0..ATTEMPTS {
        match node.routes.barrier().await {
            Ok(()) => return true,
            Err(error) => warn!(%error, "route table update failed: messages may be late"),
        }
        // If this node is cut off from the cluster, it ends its sessions. Sessions of other nodes then look for messages
        // themselves.
        tokio::time::sleep(Duration::from_millis(250)).await;
    }
    false
}

/// Notifies the available sessions of the account of pending messages. Uses this node's route table as it is.
pub fn notify_available_now(node: &Arc<NodeContext>, account: &BareJid) {
    let mut there = false;
    node.routes.visit_account(account, &mut |_, route| there |= route.priority >= Some(0));
    if there {
        account_events::notify(node, account, &UserEvent::Drain);
    }
}

/// As [`notify_available_now`], and waits until the other nodes have notified their sessions, or until a timeout. Whatever is
/// sent to these sessions afterwards, from any node, arrives after the notification.
async fn notify_available_and_wait(node: &Arc<NodeContext>, account: &BareJid) {
    let elsewhere = SessionsByNode::of(node, account, |route| route.priority >= Some(0)).elsewhere;
    notify_available_here(node, account);
    let task = || DrainInbox { account: account.clone() };
    let notify = async |target| match node.links.request(target, task(), NOTIFICATION_TIMEOUT).await {
        Err(LinkError::Full) => node.routing().overflow.send(node, target, task().into()),
        Err(error) => debug!(jid = %account, %error, "cannot notify another node of pending messages"),
        Ok(_) => {}
    };
    join_all(elsewhere.into_keys().map(notify)).await;
}

/// As [`notify_available_now`], but only for sessions of this node.
pub(crate) fn notify_available_here(node: &Arc<NodeContext>, account: &BareJid) {
    for index in SessionsByNode::of(node, account, |route| route.priority >= Some(0)).here {
        receivers::notify(node, index, &UserEvent::Drain);
    }
}
