//! Runs the [`DeviceQueue`] of each device that has notifications waiting: gathers its facts, sends, and records the results in the
//! store, from where `owed.rs` takes over if this node fails.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep, timeout, timeout_at};
use tracing::debug;

use althing_base::metrics::Pushed;
use althing_base::rules::push::{Candidate, DeviceQueue, Facts, Failure, HOLD, Next, Reading, Verdict};
use althing_cluster::boxed;
use althing_cluster::incidents::Incident;
use althing_engine::core::context::NodeContext;
use althing_engine::core::why::Reason;
use althing_proto::jid::BareJid;
use althing_storage::{
    DeletePrivate, GetPrivate, PushOutcome, PushPosition, PushResult, PushServiceId, StorageError,
};

use super::content::Content;
use super::direct::{self, Delivery, RESPONSE_TIMEOUT};
use super::news::{News, Summary};
use super::registrations::{Registered, Registrations, settle, settle_unhurried};
use super::{PUSH, Pushes, web, xmpp};
use crate::inbox::read::Reader;

/// Maximum number of devices with a queue. Beyond it, notifications stay owed.
const MAX_DEVICES: usize = 100_000;
/// Maximum number of conversations that a device's queue tells apart.
pub(super) const MAX_CONVERSATIONS: usize = 32;
/// While the node has more notices than this, additional conversations of a device share one alert, and the store does the retries.
const MAX_NOTICES: usize = MAX_DEVICES / 2;
/// By this time after an alert was read, other nodes have sent or dropped the earlier ones, or their failure has been noticed.
const OTHER_HOLDS_TIME: Duration = HOLD.saturating_mul(2);

type Key = (BareJid, PushServiceId);

/// The queues of a node.
#[derive(Default)]
pub(super) struct Queues(Mutex<Devices>);

#[derive(Default)]
struct Devices {
    slots: HashMap<Key, Slot>,
    /// The number of notices in all queues.
    notices: usize,
}

struct Slot {
    queue: DeviceQueue<Arc<Summary>>,
    /// Wakes the queue's task, if it has one.
    task: Option<Arc<Notify>>,
}

impl Devices {
    /// Changes a slot. `change` also learns whether the node has memory to spare.
    fn change<T>(&mut self, key: &Key, change: impl FnOnce(&mut Slot, bool) -> T) -> Option<T> {
        let slot = self.slots.get_mut(key)?;
        let others = self.notices.saturating_sub(slot.queue.count());
        let result = change(slot, others < MAX_NOTICES);
        self.notices = others + slot.queue.count();
        Some(result)
    }
}

impl Queues {
    fn change<T>(&self, key: &Key, change: impl FnOnce(&mut Slot, bool) -> T) -> Option<T> {
        self.0.lock().change(key, change)
    }

    /// Whether this node is already notifying the device.
    pub(super) fn is_busy(&self, account: &BareJid, service: PushServiceId) -> bool {
        self.0
            .lock()
            .slots
            .get(&(account.clone(), service))
            .is_some_and(|slot| slot.queue.is_busy(Instant::now()))
    }

    /// Forgets the devices that have been quiet for a while.
    pub(super) fn prune(&self) {
        let slots = &mut self.0.lock().slots;
        let now = Instant::now();
        slots.retain(|_, slot| slot.task.is_some() || !slot.queue.is_disposable(now));
        slots.shrink_to(slots.len() * 4);
    }
}

/// A registration, and the state of its account when it was read.
pub(super) struct Target {
    pub(super) account: BareJid,
    pub(super) registered: Registered,
    /// An alert that is sent now covers the ledger up to here.
    pub(super) position: PushPosition,
    /// The number of pending messages.
    pub(super) pending: u32,
}

/// Adds news to the queue of a device.
pub(super) fn enqueue(node: &Arc<NodeContext>, target: Target, news: Vec<News>) {
    let key = (target.account.clone(), target.registered.id);
    let now = Instant::now();
    let mut devices = node.state::<Pushes>().queues.0.lock();
    if devices.slots.len() < MAX_DEVICES {
        let queue = || DeviceQueue::new(target.registered.channel(), now);
        devices.slots.entry(key.clone()).or_insert_with(|| Slot { queue: queue(), task: None });
    }

    let new_task = devices.change(&key, |slot, has_memory| {
        for mut news in news {
            news.position = news.position.or(news.is_alert().then_some(target.position));
            let most = if has_memory { MAX_CONVERSATIONS } else { 1 };
            slot.queue.add(news, target.registered.is_user_elsewhere, most, now);
        }
        match &slot.task {
            Some(task) => task.notify_one(),
            None if slot.queue.count() > 0 => return Some(Arc::clone(slot.task.insert(Arc::default()))),
            None => {}
        }
        None
    });
    drop(devices);

    match new_task {
        None => node.metrics.pushed(Pushed::Dropped),
        Some(None) => {}
        Some(Some(added)) => {
            let mut fresh = Some(target);
            let start = move |node| run(node, key.clone(), Arc::clone(&added), fresh.take());
            boxed::spawn(node.restarting("device_push", start));
        }
    }
}

/// Works off a queue. A notification that goes out immediately needs no other read than the `fresh` one.
async fn run(node: Arc<NodeContext>, key: Key, added: Arc<Notify>, mut fresh: Option<Target>) {
    loop {
        let next = node.state::<Pushes>().queues.change(&key, |slot, _| {
            let next = slot.queue.poll(Instant::now());
            slot.task.take_if(|_| matches!(next, Next::Idle));
            next
        });

        match next {
            None | Some(Next::Idle) => return,
            Some(Next::Wait(time)) => {
                // The ledger may have been waiting since an earlier receipt, which settles nothing.
                let owed_since = fresh.take().and_then(|target| target.registered.record?.owed_since);
                if owed_since.is_some_and(|since| node.now().since(since) > HOLD) {
                    keep_held(&node, &key).await;
                }
                let _is_early = timeout_at(time, added.notified()).await;
            }
            Some(Next::Examine(candidate)) => {
                let _busy = node.begin_write();
                if let Err(error) = Box::pin(examine(&node, &key, candidate, fresh.take())).await {
                    debug!(jid = %key.0, %error, "a push notification stays owed");
                    node.state::<Pushes>().queues.change(&key, |slot, _| slot.queue.postpone(Instant::now()));
                }
            }
        }
    }
}

/// Gathers the facts about a candidate, and performs the verdict.
async fn examine(
    node: &Arc<NodeContext>,
    key: &Key,
    Candidate { notice: news, needs_reading }: Candidate<Arc<Summary>>,
    fresh: Option<Target>,
) -> Result<(), StorageError> {
    let queues = &node.state::<Pushes>().queues;
    let mut facts = Facts::default();
    let target = match fresh {
        Some(target) => target,
        None => {
            let Some(target) = read_target(node, key).await? else {
                queues.change(key, |slot, _| slot.queue.clear());
                return Ok(());
            };
            facts.reception = target.registered.reception;
            facts.is_settled = target.registered.is_settled();
            target
        }
    };

    if needs_reading && let Some(message) = news.message.as_deref() {
        facts.reading = match find_reading(node, &target.account, message).await {
            Err(error) if error.is_transient() => return Err(error),
            // A missing alert is worse than a needless one.
            reading => reading.unwrap_or_default(),
        };
    }

    let result = |through, outcome| vec![PushResult { service: key.1, through: Some(through), outcome }];
    let verdict = queues.change(key, |slot, _| slot.queue.decide(facts, Instant::now()));
    let withheld = match verdict {
        _ if !news.is_alert() => None,
        Some(Verdict::Send { .. }) | None => None,
        Some(Verdict::Held) => Some(Reason::PushHeld),
        Some(Verdict::Read(_)) => Some(Reason::PushRead),
        Some(Verdict::Unneeded(_)) => Some(Reason::PushUnneeded),
    };
    if let Some(reason) = withheld {
        target.registered.record_event(node, &target.account, reason, None);
    }

    match verdict {
        Some(Verdict::Send { has_text, settles }) => {
            let position = if settles { target.position } else { PushPosition::default() };
            Target { position, ..target }.send(node, key, &news, has_text).await;
        }
        Some(Verdict::Unneeded(through)) if !facts.is_settled => {
            let outcome = if news.is_alert() { PushOutcome::Done } else { PushOutcome::DoneSilently };
            record(node, &key.0, result(through, outcome)).await;
        }
        Some(Verdict::Read(through)) => {
            let node = Arc::clone(node);
            let account = key.0.clone();
            let results = result(through, PushOutcome::DoneSilently);
            // The ledger has one position for all conversations, and must keep what other nodes still hold.
            let delay = if node.nodes_up().len() > 1 { OTHER_HOLDS_TIME } else { Duration::ZERO };
            boxed::spawn(async move {
                sleep(delay).await;
                record(&node, &account, results).await;
            });
        }
        Some(Verdict::Held) => keep_held(node, key).await,
        Some(Verdict::Unneeded(_)) | None => {}
    }
    Ok(())
}

/// Settles nothing, but renews the time since which something is owed. Otherwise another node would take the alerts for forgotten.
async fn keep_held(node: &NodeContext, (account, service): &Key) {
    let through = Some(PushPosition::default());
    let outcome = PushOutcome::DoneSilently;
    record(node, account, vec![PushResult { service: *service, through, outcome }]).await;
}

/// `None` if the registration has ended, or may not be notified.
async fn read_target(node: &NodeContext, (account, id): &Key) -> Result<Option<Target>, StorageError> {
    let mut found = Registrations::read(node, account).await?;
    found.services.retain(|it| it.id == *id && node.config().push.enabled);
    found.look(node).await;
    Ok(found.into_targets().next())
}

async fn find_reading(
    node: &NodeContext,
    account: &BareJid,
    message: &Summary,
) -> Result<Reading, StorageError> {
    let with = message.from.to_bare();
    let reader = Reader::new(node, account, &with);
    let reader = if message.is_groupchat { reader } else { reader.of_private_messages() };
    reader.find_reading(&|stanza| message.is_of(stanza), message.room_id.as_deref()).await
}

/// If this fails, the notification is sent again.
pub(super) async fn record(node: &NodeContext, account: &BareJid, results: Vec<PushResult>) {
    if let Err(error) = settle_unhurried(node, account, results).await {
        debug!(jid = %account, %error, "the result of a push notification is not stored");
    }
}

impl Target {
    async fn send(&self, node: &Arc<NodeContext>, key: &Key, news: &News, has_text: bool) {
        debug!(jid = %self.account, "a push notification");
        node.metrics.pushed(Pushed::Sent);
        let delivery = self.deliver(node, news, has_text).await;
        self.report_health(node, &delivery);
        match &delivery {
            Delivery::Accepted(_) if news.is_alert() => {
                self.registered.record_event(node, &self.account, Reason::PushSent, None)
            }
            Delivery::Failed { detail, .. } => {
                self.registered.record_event(node, &self.account, Reason::PushFailed, Some(detail))
            }
            Delivery::Accepted(_) | Delivery::Gone(_) => {}
        }

        let retry_delay = self.record_delivery(node, news, &delivery).await;
        node.state::<Pushes>().queues.change(key, |slot, has_memory| match delivery {
            Delivery::Accepted(_) => slot.queue.on_accepted(Instant::now()),
            Delivery::Gone(_) => slot.queue.on_failed(Failure::Passing, None, Instant::now()),
            Delivery::Failed { failure, .. } => {
                let retry_delay = if has_memory { retry_delay } else { None };
                slot.queue.on_failed(failure, retry_delay, Instant::now())
            }
        });
    }

    async fn deliver(&self, node: &Arc<NodeContext>, news: &News, has_text: bool) -> Delivery {
        let Target { account, registered, pending, .. } = self;
        let Some(device) = &registered.device else {
            let summary = xmpp::summary(&node.config().push, *pending, news, has_text);
            return xmpp::deliver(node, account, registered, &summary).await;
        };
        let delivery = async {
            match Content::of(node, account, news, has_text, *pending).await {
                Ok(content) => direct::deliver(node, account, device, &content).await,
                Err(error) => Delivery::Failed { detail: error.to_string(), failure: Failure::Passing },
            }
        };
        // This includes the wait for a permit. A retry checks again whether the user still has access.
        timeout(RESPONSE_TIMEOUT, delivery).await.unwrap_or_else(|_| Delivery::timed_out(RESPONSE_TIMEOUT))
    }

    /// Any success ends the condition, so one broken device or one app's defunct service raises no lasting warning.
    fn report_health(&self, node: &NodeContext, delivery: &Delivery) {
        let service = match &self.registered.device {
            Some(device) => web::service_origin(device).unwrap_or_else(|| device.service.clone()),
            None => "XMPP".to_owned(),
        };
        match delivery {
            Delivery::Accepted(_) => node.incidents().resolve(Incident::PushService, &service),
            Delivery::Failed { detail, failure: Failure::Suspect { .. } | Failure::Untrusted } => {
                let from = self.registered.device.is_none().then(|| self.registered.service.jid.domain());
                let from = from.map(|domain| format!(" from {domain}")).unwrap_or_default();
                let error = format_args!("{detail}{from} for {}", self.account);
                node.incidents().report(Incident::PushService, &service, error);
            }
            Delivery::Failed { .. } | Delivery::Gone(_) => {}
        }
    }

    /// Stores the result of a notification. Returns the delay before its retry, if the store knows of one.
    pub(super) async fn record_delivery(
        &self,
        node: &NodeContext,
        news: &News,
        delivery: &Delivery,
    ) -> Option<Duration> {
        // A notification without an alert leaves the messages owed, because the node that was to alert of one may have failed.
        let through = if news.is_alert() { Some(self.position) } else { news.position };
        let earlier = self.registered.record.as_ref().map(|record| record.failure);
        let now = node.now();
        let mut retry_delay = None;

        let outcome = match delivery {
            // The ledger would stay as it is.
            Delivery::Accepted(_) if through.is_none() && earlier == Some(None) => return None,
            Delivery::Accepted(_) if news.is_alert() => Some(PushOutcome::Done),
            Delivery::Accepted(_) => Some(PushOutcome::DoneSilently),
            Delivery::Gone(_) => None,
            Delivery::Failed { detail, failure } => {
                debug!(jid = %self.account, error = detail, "a push notification has failed, and will be retried");
                node.metrics.pushed(Pushed::Failed);
                let random = node.random().map_or(0, u64::from_le_bytes);
                let series = failure.continue_series(earlier.flatten(), news.is_alert(), random, now);
                retry_delay = series.map(|it| it.retry_at.since(now));
                series.map(PushOutcome::Failed)
            }
        };

        match outcome {
            Some(outcome) => {
                record(
                    node,
                    &self.account,
                    vec![PushResult { service: self.registered.id, through, outcome }],
                )
                .await
            }
            None => {
                if let Err(error) = self.end_registration(node).await {
                    debug!(jid = %self.account, %error, "the result of a push notification is not stored");
                }
            }
        }
        retry_delay
    }

    async fn end_registration(&self, node: &NodeContext) -> Result<(), StorageError> {
        let user = self.account.clone();
        let namespace = PUSH.to_owned();
        let key = self.registered.service.key();
        let question = GetPrivate { user: user.clone(), namespace: namespace.clone(), key: key.clone() };
        // If the client has registered again in the meantime, the new registration stays.
        if node.storage.ask(question).await?.as_ref() != Some(&self.registered.row) {
            return Ok(());
        }
        node.storage.run(DeletePrivate { user, namespace, key }).await?;
        debug!(jid = %self.account, "a push registration has ended");
        node.metrics.pushed(Pushed::Disabled);
        self.registered.record_event(node, &self.account, Reason::PushRemoved, None);
        settle(node, &self.account, Vec::new()).await
    }
}
