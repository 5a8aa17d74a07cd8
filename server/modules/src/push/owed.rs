//! Sends the notifications that the store still has as owed: those that have failed, and those of a node that has.
//!
//! The node that learns of a message notifies at once (`notify.rs`). The remaining marks are divided among the nodes
//! by hash bucket. Those in the earlier layout are read by all nodes, and assigned like rooms.

use std::sync::Arc;
use std::time::Duration;

use futures_util::{StreamExt, stream};
use tracing::debug;

use althing_base::rules::own_xml;
use althing_base::rules::push::{MAX_RETRY_DELAY, Notice, Urgency};
use althing_engine::core::context::NodeContext;
use althing_engine::core::jobs::{Job, Next, Scope};
use althing_engine::routing::rooms::host_of;
use althing_proto::jid::BareJid;
use althing_proto::time::Timestamp;
use althing_storage::{ListPushBuckets, ListPushMarks, PushMark, PushRecord, ReadNumbers, StorageError};

use super::Pushes;
use super::direct::RESPONSE_TIMEOUT;
use super::news::{News, RoomFacts, news_of};
use super::registrations::{Registrations, settle};
use super::sender::enqueue;

/// Without a membership change, the marks are read at this interval.
const SCAN_INTERVAL: Duration = Duration::from_secs(5);
/// While no node fails, a message is left to the node that has learned of it for this long.
const GRACE_PERIOD: Duration = RESPONSE_TIMEOUT.saturating_add(Duration::from_secs(10));
/// A retry is left this long to the node whose attempt has failed, which still knows the conversations.
const RETRY_GRACE_PERIOD: Duration = Duration::from_secs(10);
/// How many accounts are examined at the same time.
const CONCURRENT_ACCOUNTS: usize = 16;

/// The times that decide whether a notification is due.
#[derive(Clone, Copy)]
pub(super) struct Clock {
    pub(super) now: Timestamp,
    /// When this node has last noticed that a node has ended, or when it has started itself.
    pub(super) last_loss: Timestamp,
}

impl Clock {
    fn is_due(self, mark: PushMark) -> bool {
        // A time from a wrong clock must not postpone the notification.
        mark.retry_at.is_some_and(|at| {
            at.after(RETRY_GRACE_PERIOD) <= self.now || at.is_future(self.now.after(MAX_RETRY_DELAY))
        }) || mark.owed_since.is_some_and(|at| at.is_future(self.now))
            || mark.owed_since.is_some_and(|at| at <= self.last_loss || self.now.since(at) >= GRACE_PERIOD)
    }
}

/// Sends the owed notifications of this node's accounts. Never returns.
pub async fn supervise(node: Arc<NodeContext>) {
    let count_losses = || (node.routes.losses(), node.lease.losses());
    let mut losses = count_losses();
    let mut nodes = node.nodes_up();
    let mut last_loss = node.now();
    let round = async || {
        let old_losses = std::mem::replace(&mut losses, count_losses());
        let old_nodes = std::mem::replace(&mut nodes, node.nodes_up());
        if losses != old_losses || old_nodes.iter().any(|old| !nodes.contains(old)) {
            last_loss = node.now();
            node.state::<Pushes>().node_losses.send_replace(());
        }
        node.state::<Pushes>().queues.prune();
        if !node.config().push.enabled {
            return Ok(Next::NotReady);
        }
        last_loss = last_loss.min(node.now());
        scan(&node, Clock { now: node.now(), last_loss }).await?;
        Ok(Next::Interval)
    };
    Job::new("push", SCAN_INTERVAL, Scope::Share).run(&node, round).await;
}

pub(super) async fn scan(node: &Arc<NodeContext>, clock: Clock) -> Result<(), StorageError> {
    scan_marks(node, clock, None).await?;
    let buckets = node.placement().buckets_of(node.node_id, ListPushBuckets::BUCKETS);
    if !buckets.is_empty() {
        let share = ListPushBuckets { start: buckets.start, end: buckets.end, after: None };
        scan_marks(node, clock, Some(share)).await?;
    }
    Ok(())
}

/// Scans these buckets, or else the earlier layout.
async fn scan_marks(
    node: &Arc<NodeContext>,
    clock: Clock,
    share: Option<ListPushBuckets>,
) -> Result<(), StorageError> {
    let mut after = None;
    loop {
        let mut page = match &share {
            Some(share) => node.storage.ask(ListPushBuckets { after, ..*share }).await?,
            None => node.storage.ask(ListPushMarks { after }).await?,
        };
        after = page.rows.last().map(|(account, _)| account.clone());
        page.rows.retain(|(account, mark)| {
            clock.is_due(*mark) && (share.is_some() || host_of(node, account) == node.node_id)
        });

        let send_one = |(account, _)| async move {
            if let Err(error) = send_due(node, &account, clock).await {
                debug!(jid = %account, %error, "a push notification stays owed");
            }
        };
        stream::iter(page.rows).for_each_concurrent(CONCURRENT_ACCOUNTS, send_one).await;
        if !page.more {
            return Ok(());
        }
    }
}

async fn send_due(node: &Arc<NodeContext>, account: &BareJid, clock: Clock) -> Result<(), StorageError> {
    let mut due = Registrations::read(node, account).await?;
    due.delete_revoked(node).await?;
    let has_no_services = due.services.is_empty();
    due.services.retain(|it| {
        it.record.as_ref().is_some_and(|record| clock.is_due(record.mark()))
            && !node.state::<Pushes>().queues.is_busy(account, it.id)
    });

    let mut unneeded = std::mem::take(&mut due.lost);
    due.look(node).await;
    // Its session alerts a connected device if it falls silent. Until it has acknowledged everything, the alert stays owed.
    let connected = due.services.extract_if(.., |it| it.is_connected());
    unneeded.extend(
        connected.filter(|it| it.reception.is_some_and(|it| it.unconfirmed.is_none())).map(|it| it.id),
    );

    for target in due.split_off(|_| true).into_targets() {
        let Some(record) = &target.registered.record else { continue };
        let mut news = find_news(node, account, record, target.position.message).await?;
        news.retain(|news| news.is_alert() || !target.registered.is_browser());
        for news in &mut news {
            news.is_overdue = true;
            news.position = Some(target.position);
        }
        if news.is_empty() { unneeded.push(target.registered.id) } else { enqueue(node, target, news) }
    }

    if unneeded.is_empty() && !has_no_services {
        return Ok(());
    }
    settle(node, account, unneeded.into_iter().map(|service| due.unneeded(service)).collect()).await
}

/// What a service is to be notified of. `last` is the number of the account's last message. Messages that alert nobody, such as
/// receipts, are not worth a late notification.
async fn find_news(
    node: &NodeContext,
    account: &BareJid,
    record: &PushRecord,
    last: u64,
) -> Result<Vec<News>, StorageError> {
    // The store knows no more of a room's text than that it is owed.
    let mut has_unknown_alert = record.last_room_text.is_some();
    let mut news = Vec::new();
    if let Some(first) = record.first_message {
        let page = node.storage.ask(ReadNumbers { user: account.clone(), first, last }).await?;
        has_unknown_alert |= page.through < last;
        for message in page.messages.iter().filter(|message| !message.sent) {
            match own_xml::read_stanza(&message.xml) {
                Some(message) => news.push(news_of(account, &message, RoomFacts::default())),
                None => has_unknown_alert = true,
            }
        }
        news.retain(Notice::is_alert);
    }

    if has_unknown_alert || record.failure.is_some_and(|failure| failure.is_urgent) {
        news.insert(0, Notice::generic(Urgency::Alert));
    } else if news.is_empty() && record.failure.is_some() {
        news.push(Notice::generic(Urgency::Silent));
    }
    Ok(news)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_time_from_a_wrong_clock_postpones_no_notification() {
        let clock = Clock { now: Timestamp::from_millis(1), last_loss: Timestamp::from_millis(0) };
        let soon = clock.now.after(MAX_RETRY_DELAY);
        let wrong = clock.now.after(MAX_RETRY_DELAY * 2);
        assert!(!clock.is_due(PushMark { owed_since: Some(clock.now), retry_at: Some(soon) }));
        assert!(clock.is_due(PushMark { owed_since: None, retry_at: Some(wrong) }));
        assert!(clock.is_due(PushMark { owed_since: Some(wrong), retry_at: None }));
    }
}
