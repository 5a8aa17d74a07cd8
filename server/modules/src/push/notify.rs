//! Sends push notifications (XEP-0357 §8), and records their results in the store, from where `owed.rs` repeats those that fail.
//!
//! While the notification for an account waits in the module's queue, it also covers all further messages. A service
//! gets one notification at a time, and then one more for all messages that have arrived before its answer. So a sender
//! of a thousand messages causes no more notifications than the service can process.

use std::collections::HashMap;
use std::collections::hash_map::Entry;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures_util::future::{BoxFuture, FutureExt, ready};
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};
use tracing::{debug, warn};

use althing_base::config;
use althing_base::metrics::Pushed;
use althing_base::rules::alerts::is_alert_for;
use althing_base::rules::own_xml;
use althing_engine::core::background::Job;
use althing_engine::core::context::NodeContext;
use althing_engine::core::effect::Effect;
use althing_engine::core::module::WaitingMessage;
use althing_engine::core::own_requests::{Answer, NoAnswer, TooMany};
use althing_engine::core::pipeline::{Effects, Packet, Pass};
use althing_engine::routing::background;
use althing_engine::routing::messages::waiting_messages::is_stored_offline;
use althing_proto::form::{Field, Form};
use althing_proto::jid::{BareJid, FullJid};
use althing_proto::ns;
use althing_proto::stanza::{IqType, Kind, MessageType, Stanza};
use althing_proto::xml::build::BuilderExt;
use althing_proto::xml::{Element, name};
use althing_storage::{
    DeletePrivate, GetPrivate, PushFailure, PushMark, PushOutcome, PushPosition, PushResult, PushServiceId,
    StorageError,
};

use super::content::{Content, RecentNames};
use super::direct::{self, Delivery, Device, PluginServices};
use super::failures::{MAX_RETRY_DELAY, add_failure, is_unknown_node};
use super::recent::RecentKeys;
use super::registrations::{Registered, Registrations, settle, settle_unhurried};
use super::room_texts::{Sleeper, is_muted};
use super::web::WebPush;
use super::{PUSH, PushService, Registration};
use crate::truncate_to_bytes;

const PUBSUB: &str = "http://jabber.org/protocol/pubsub";
const SUMMARY: &str = "urn:xmpp:push:summary";

/// Timeout for the answer of a service.
pub(super) const SERVICE_ANSWER_TIMEOUT: Duration = Duration::from_secs(60);

/// Maximum length of the message text in a notification, in bytes.
pub(super) const MAX_TEXT: usize = 500;

/// Takes the place of the text of an urgent message. Services send a notification without a text at a low priority, or without an
/// alert, so that a sleeping phone shows nothing.
pub(super) const PLACEHOLDER: &str = "New message";

/// Maximum number of services that a node waits for. Beyond it, notifications stay owed.
const MAX_ASKED: usize = 100_000;

/// The messages that a notification is about.
#[derive(Default, Clone)]
pub(super) struct MessageSummary {
    /// The latest urgent one, or else the latest one. `None` if it is not known.
    pub(super) message: Option<Stanza>,
    /// Its author, if a local room sends the notification. The room has then checked the user's setting.
    pub(super) author: Option<BareJid>,
    /// The user's nickname in the message's room, if it is known.
    pub(super) nick: Option<String>,
    /// Whether the user wants an alert for one of them.
    pub(super) is_urgent: bool,
}

impl MessageSummary {
    /// An unknown message counts as urgent: a missing alert is worse than a needless one.
    pub(super) fn of(account: &BareJid, message: Option<&Stanza>) -> Self {
        let is_urgent = message.is_none_or(|message| is_alert_for(account, message));
        MessageSummary { message: message.cloned(), is_urgent, ..MessageSummary::default() }
    }

    fn add(&mut self, later: MessageSummary) {
        if later.is_urgent || !self.is_urgent {
            *self = later;
        } else if later.message.is_some_and(|it| it.element().has_child("retract", ns::RETRACTION)) {
            // It may be the one that is retracted.
            self.message = None;
        }
    }
}

/// The account for which a notification is sent, and which of its services get it.
type NotificationTarget = (BareJid, Services);

#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(super) enum Services {
    All,
    /// Those that this resource has registered.
    Of(String),
    /// Those of resources whose session has ended or is ending. Nothing is owed any more to those that are connected.
    Absent {
        /// A resource whose acknowledgement will settle its registrations, which are therefore left alone.
        recipient: Option<String>,
    },
    /// This one, unless its device has connected meanwhile.
    One(PushServiceId),
}

/// The state of the push notifications of a node.
#[derive(Default)]
pub(super) struct Pushes {
    /// The notifications that wait in the module's queue. The capacity of the queue limits their number.
    waiting: Mutex<HashMap<NotificationTarget, MessageSummary>>,
    /// The services that have not answered yet, each with the messages that have arrived since.
    asked: Mutex<HashMap<(BareJid, PushServiceId), Option<MessageSummary>>>,
    /// The accounts without registrations. One that is made on another node is noticed when the entry expires.
    pub(super) unregistered: RecentKeys<BareJid, 300>,
    /// The sleeping occupants that only mentions alert, or nothing.
    pub(super) quiet: RecentKeys<Sleeper, 60>,
    /// Changes when a node has gone. A notification or its answer may have been on the way through it.
    pub(super) node_losses: watch::Sender<()>,
    pub(super) names: RecentNames,
    pub(super) web: WebPush,
    /// `None` until the node has read its plug-ins.
    pub(super) plugins: Mutex<Option<Arc<dyn PluginServices>>>,
}

impl Pushes {
    /// Starts a notification of a service. Returns `false` if the service has not answered the previous one. Then it
    /// gets another one after its answer.
    fn begin(&self, account: &BareJid, service: PushServiceId, news: &MessageSummary) -> bool {
        match self.asked.lock().entry((account.clone(), service)) {
            Entry::Vacant(free) => {
                free.insert(None);
                true
            }
            Entry::Occupied(mut asked) => {
                asked.get_mut().get_or_insert_default().add(news.clone());
                false
            }
        }
    }

    /// Ends a notification of a service. Returns the messages that have arrived since its beginning.
    fn end(&self, account: &BareJid, service: PushServiceId) -> Option<MessageSummary> {
        self.asked.lock().remove(&(account.clone(), service)).flatten()
    }

    /// Whether this node waits for an answer of the service.
    pub(super) fn is_waiting_for(&self, account: &BareJid, service: PushServiceId) -> bool {
        self.asked.lock().contains_key(&(account.clone(), service))
    }
}

/// Notifies the services of an account, or of one of its resources, of `message`. `None`: it is unknown whether the
/// client has received the message.
pub(super) fn notify(node: &Arc<NodeContext>, waiting: &WaitingMessage<'_>) {
    let WaitingMessage { account, resource, message } = *waiting;
    if !node.config().push.enabled {
        return;
    }
    let services = resource.map_or(Services::All, |resource| Services::Of(resource.to_owned()));
    notify_at(node, (account.clone(), services), MessageSummary::of(account, message));
}

/// Notifies the services of a resource, without an alert.
pub(super) fn notify_silently(node: &Arc<NodeContext>, session: &FullJid) {
    if node.config().push.enabled {
        let services = Services::Of(session.resource().as_str().to_owned());
        notify_at(node, (session.to_bare(), services), MessageSummary::default());
    }
}

/// Notifies the devices without a session of a message that another device has received. They find it in the archive.
pub(super) fn notify_absent(node: &Arc<NodeContext>, account: &BareJid, message: &Stanza) {
    if node.config().push.enabled
        && is_alert_for(account, message)
        && node.state::<Pushes>().unregistered.insert(account, Instant::now())
    {
        let news = MessageSummary::of(account, Some(message));
        let recipient = acknowledging_resource(node, account, message);
        notify_at(node, (account.clone(), Services::Absent { recipient }), news);
    }
}

/// The account's only session, if the store will learn of its acknowledgement. Of several sessions, some get a carbon copy or
/// nothing, and acknowledge no pending message.
fn acknowledging_resource(node: &NodeContext, account: &BareJid, message: &Stanza) -> Option<String> {
    let mut resources = Vec::new();
    if node.storage.has_push_buckets() && is_stored_offline(node, message) {
        node.routes.visit_account(account, &mut |jid, _| resources.push(jid.resource().as_str().to_owned()));
    }
    if resources.len() == 1 { resources.pop() } else { None }
}

/// Queues a notification. If a service does not accept it, it is repeated.
pub(super) fn notify_at(node: &Arc<NodeContext>, who: NotificationTarget, news: MessageSummary) {
    let account = who.0.clone();
    match node.state::<Pushes>().waiting.lock().entry(who.clone()) {
        Entry::Vacant(free) => _ = free.insert(news),
        Entry::Occupied(mut earlier) => return earlier.get_mut().add(news),
    }
    let waiting = Waiting { node: Arc::clone(node), who, taken: false };
    if !submit(node, &account, Box::pin(publish(waiting))) {
        node.state::<Pushes>().unregistered.forget(&account);
    }
}

/// Adds a job for `account` to the module's queue. Returns `false` if that is full.
pub(super) fn submit(node: &Arc<NodeContext>, account: &BareJid, work: BoxFuture<'static, Effects>) -> bool {
    let Some(member) = node.modules.members().iter().find(|member| member.name == super::SPEC.name) else {
        return false;
    };
    // Not the message itself: it is stored anyway, so its sender must get no error.
    let element = Element::bare("message", ns::CLIENT);
    let stanza =
        Stanza::from_parts(Kind::Message(MessageType::Error), None, Some(account.clone().into()), element);
    let job = Job::new(Arc::clone(&member.queue), Packet::new(stanza, Pass::Account(account.clone())), work);
    background::submit(node, job, None).inspect_err(|_| node.metrics.pushed(Pushed::Dropped)).is_ok()
}

/// A notification that waits in the queue. If it is dropped before it is sent, the next message starts a new one.
struct Waiting {
    node: Arc<NodeContext>,
    who: NotificationTarget,
    taken: bool,
}

impl Waiting {
    fn take(&mut self) -> MessageSummary {
        self.taken = true;
        self.node.state::<Pushes>().waiting.lock().remove(&self.who).unwrap_or_default()
    }
}

impl Drop for Waiting {
    fn drop(&mut self) {
        if !self.taken {
            self.take();
        }
    }
}

async fn publish(mut waiting: Waiting) -> Effects {
    let news = waiting.take();
    let (node, (account, services)) = (Arc::clone(&waiting.node), &waiting.who);
    if matches!(services, Services::Of(_)) {
        // The count must not include messages that the device acknowledged just before it disconnected.
        node.routing().acks.flush(account).await;
    }
    let mut found = match Registrations::read(&node, account).await {
        Ok(found) => found,
        Err(error) => {
            warn!(jid = %account, %error, "the push registrations of an account cannot be read");
            node.state::<Pushes>().unregistered.forget(account);
            node.metrics.pushed(Pushed::Dropped);
            return Effects::new();
        }
    };
    let mut connected = Vec::new();
    match services {
        Services::All => {}
        Services::Of(resource) => {
            found.services.retain(|it| it.registration.resource.as_ref() == Some(resource))
        }
        Services::Absent { recipient } => {
            found.services.retain(|it| recipient.is_none() || it.registration.resource != *recipient);
            connected = found.keep_absent(&node).await;
        }
        Services::One(id) => {
            found.services.retain(|it| it.id == *id);
            connected = found.take_connected(&node).await;
        }
    }
    connected.retain(|it| it.record.as_ref().is_none_or(|record| record.mark() != PushMark::default()));
    // Before this is committed, the device may disconnect and its alert may fail. That retry has to stay.
    let mut results = Vec::new();
    for registered in connected {
        let has_failed = registered.record.is_some_and(|record| record.failure.is_some());
        let outcome = if has_failed { PushOutcome::Done } else { PushOutcome::DoneSilently };
        results.push(PushResult { outcome, ..found.unneeded(registered.id) });
    }
    // A notification without an alert leaves the messages owed, because the node that was to alert of one may have failed.
    let through = news.is_urgent.then_some(found.position);
    let effects = send(&node, account, found.services, &news, through, found.pending);
    if !results.is_empty() {
        let account = account.clone();
        // The wait must not occupy the module's queue. The store's queue bounds these tasks.
        tokio::spawn(async move {
            let settled = match results.iter().any(|result| result.outcome == PushOutcome::Done) {
                true => settle(&node, &account, results).await,
                false => settle_unhurried(&node, &account, results).await,
            };
            if let Err(error) = settled {
                debug!(jid = %account, %error, "a needless push notification stays owed");
            }
        });
    }
    effects
}

/// Returns the notifications for these services, which the caller has to route. After its answer, nothing up to `through` is owed
/// to a service, except for a repetition. `pending` is the number of pending messages.
pub(super) fn send(
    node: &Arc<NodeContext>,
    account: &BareJid,
    services: Vec<Registered>,
    news: &MessageSummary,
    through: Option<PushPosition>,
    pending: u32,
) -> Effects {
    let (mut effects, pushes) = (Effects::new(), node.state::<Pushes>());
    for registered in services {
        let is_skipped = !news.is_urgent && registered.is_browser();
        if is_skipped && through.is_none() || !pushes.begin(account, registered.id, news) {
            continue;
        }
        let is_full = pushes.asked.lock().len() > MAX_ASKED;
        let delivery = match registered.device.clone() {
            _ if is_full => Err(TooMany),
            Some(_) if is_skipped => Ok(ready(Some(Delivery::Accepted(String::new()))).boxed()),
            Some(device) => {
                Ok(call(Arc::clone(node), account.clone(), device, news.clone(), pending).boxed())
            }
            None => begin_request(node, account, &registered, news, pending).map(|(request, answer)| {
                effects.push(Effect::Route(request));
                wait_for(answer, pushes.node_losses.subscribe()).map(Some).boxed()
            }),
        };
        let Ok(delivery) = delivery else {
            pushes.end(account, registered.id);
            node.metrics.pushed(Pushed::Dropped);
            continue;
        };
        let attempt = Attempt { account: account.clone(), registered, is_urgent: news.is_urgent, through };
        let own = Arc::clone(node);
        tokio::spawn(async move { attempt.finish(&own, delivery.await).await });
        debug!(jid = %account, "a push notification");
        node.metrics.pushed(Pushed::Sent);
    }
    effects
}

/// Notifies a direct service. `None` if the user has muted the message's room for this type of device.
async fn call(
    node: Arc<NodeContext>,
    account: BareJid,
    device: Device,
    news: MessageSummary,
    pending: u32,
) -> Option<Delivery> {
    let delivery = async {
        if is_muted(&node, &account, device.client_type(), &news).await {
            return None;
        }
        Some(match Content::of(&node, &account, &news, pending).await {
            Ok(content) => direct::deliver(&node, &account, &device, &content).await,
            Err(error) => Delivery::failed(error),
        })
    };
    // This includes the wait for a permit. A retry checks again whether the user still has access.
    let delivery = timeout(SERVICE_ANSWER_TIMEOUT, delivery).await;
    delivery.unwrap_or_else(|_| Some(Delivery::timed_out(SERVICE_ANSWER_TIMEOUT)))
}

/// Creates the request to an XMPP service, which the caller has to route.
pub(super) fn begin_request(
    node: &NodeContext,
    account: &BareJid,
    registered: &Registered,
    news: &MessageSummary,
    pending: u32,
) -> Result<(Stanza, Answer), TooMany> {
    let form = summary(&node.config().push, Some(pending), news);
    let payload = notification(&registered.service, &registered.registration, &form);
    let addresses = (BareJid::from_parts(None, account.domain()).into(), registered.service.jid.clone());
    node.requests.begin(addresses, IqType::Set, payload, SERVICE_ANSWER_TIMEOUT)
}

async fn wait_for(answer: Answer, mut node_losses: watch::Receiver<()>) -> Delivery {
    tokio::select! {
        answer = answer.wait() => interpret_answer(answer),
        _ = node_losses.changed() => Delivery::failed("a node has failed"),
    }
}

/// PURE: the meaning of an XMPP service's response.
pub(super) fn interpret_answer(answer: Result<Stanza, NoAnswer>) -> Delivery {
    match answer {
        Ok(_) => Delivery::Accepted("result".to_owned()),
        Err(NoAnswer::Error(error)) => {
            let detail = error.error_condition().map_or("error", |condition| condition.name());
            if is_unknown_node(&error) { Delivery::Gone(detail.to_owned()) } else { Delivery::failed(detail) }
        }
        Err(NoAnswer::TimedOut) => Delivery::timed_out(SERVICE_ANSWER_TIMEOUT),
    }
}

/// §8: creates the summary. By default, it contains the number of pending messages and their urgency, but no senders and no text (§10).
fn summary(config: &config::Push, waits: Option<u32>, news: &MessageSummary) -> Form {
    let (mut form, message) = (Form::submit().typed(SUMMARY), news.message.as_ref());
    if let Some(waits) = waits {
        form = form.with(Field::text("message-count").value(waits.to_string()));
    }
    if let Some(from) = message.and_then(Stanza::from).filter(|_| config.sender) {
        form = form.with(Field::jid("last-message-sender").value(from.to_string()));
    }
    let text = message.and_then(|message| message.element().get_child("body", ns::CLIENT)).map(Element::text);
    let text = text.filter(|text| config.body && !text.trim().is_empty());
    if news.is_urgent {
        let text = text.as_deref().unwrap_or(PLACEHOLDER);
        form = form.with(Field::text("last-message-body").value(truncate_to_bytes(text, MAX_TEXT)));
    }
    form
}

fn notification(service: &PushService, registration: &Registration, summary: &Form) -> Element {
    let notification = Element::builder("notification", PUSH).append(summary.to_element());
    let item = Element::builder("item", PUBSUB).append(notification.build());
    let mut publish = Element::builder("publish", PUBSUB);
    if let Some(node) = &service.node {
        publish = publish.set(name!("node"), node.as_str());
    }
    let mut pubsub = Element::builder("pubsub", PUBSUB).append(publish.append(item.build()).build());
    if !registration.options.is_empty()
        && let Ok(options) = own_xml::read_element(&registration.options)
    {
        pubsub = pubsub.append(Element::builder("publish-options", PUBSUB).append(options).build());
    }
    pubsub.build()
}

/// A notification that was sent.
struct Attempt {
    account: BareJid,
    registered: Registered,
    is_urgent: bool,
    through: Option<PushPosition>,
}

impl Attempt {
    /// Records the answer, and notifies the service of the messages that have arrived before it. Other services already know of them.
    ///
    /// Without a `delivery`, nothing was sent, so the other messages stay owed.
    async fn finish(self, node: &Arc<NodeContext>, delivery: Option<Delivery>) {
        let pause = match &delivery {
            Some(Delivery::Failed { retry_after, .. }) => retry_after.map(|pause| pause.min(MAX_RETRY_DELAY)),
            _ => None,
        };
        if let Some(delivery) = delivery
            && let Err(error) = self.record(node, delivery, pause).await
        {
            debug!(jid = %self.account, %error, "the result of a push notification is not stored");
        }
        if let Some(pause) = pause {
            // Meanwhile, this node collects new messages as if the service had not responded yet.
            sleep(pause).await;
        }
        if let Some(mut news) = node.state::<Pushes>().end(&self.account, self.registered.id) {
            // The message may have been deleted during the pause.
            news.message.take_if(|_| pause.is_some());
            notify_at(node, (self.account, Services::One(self.registered.id)), news);
        }
    }

    /// `pause` is the time for which the service wants no retry.
    async fn record(
        &self,
        node: &NodeContext,
        delivery: Delivery,
        pause: Option<Duration>,
    ) -> Result<(), StorageError> {
        let has_no_retry = self.registered.record.as_ref().is_some_and(|record| record.failure.is_none());
        let outcome = match delivery {
            // The ledger would stay as it is.
            Delivery::Accepted(_) if self.through.is_none() && !self.is_urgent && has_no_retry => {
                return Ok(());
            }
            Delivery::Accepted(_) if self.is_urgent => PushOutcome::Done,
            Delivery::Accepted(_) => PushOutcome::DoneSilently,
            Delivery::Gone(_) => return self.end_registration(node).await,
            Delivery::Failed { detail, .. } => {
                debug!(jid = %self.account, error = detail, "a push notification has failed, and will be retried");
                node.metrics.pushed(Pushed::Failed);
                let earlier = self.registered.record.as_ref().and_then(|record| record.failure);
                let Some(failure) = add_failure(earlier, self.is_urgent, node.now()) else {
                    return self.end_registration(node).await;
                };
                let retry_at = failure.retry_at.max(node.now().after(pause.unwrap_or_default()));
                PushOutcome::Failed(PushFailure { retry_at, ..failure })
            }
        };
        let result = PushResult { service: self.registered.id, through: self.through, outcome };
        settle_unhurried(node, &self.account, vec![result]).await
    }

    async fn end_registration(&self, node: &NodeContext) -> Result<(), StorageError> {
        let (user, namespace, key) = (self.account.clone(), PUSH.to_owned(), self.registered.service.key());
        let question = GetPrivate { user: user.clone(), namespace: namespace.clone(), key: key.clone() };
        // If the client has registered again in the meantime, the new registration stays.
        if node.storage.ask(question).await?.as_ref() != Some(&self.registered.row) {
            return Ok(());
        }
        node.storage.run(DeletePrivate { user, namespace, key }).await?;
        debug!(jid = %self.account, "a push registration has ended");
        node.metrics.pushed(Pushed::Disabled);
        settle(node, &self.account, Vec::new()).await
    }
}

#[cfg(test)]
mod tests;
