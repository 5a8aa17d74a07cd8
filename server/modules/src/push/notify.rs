//! Chooses the devices that are notified of a message, and passes it to their queues (`sender.rs`).
//!
//! While the job for an account waits in the module's queue, it also takes all further messages. So a sender of a thousand messages
//! causes no more reads than the store can process.

use std::collections::HashMap;
use std::collections::hash_map::Entry;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use tokio::time::{Instant, sleep};
use tracing::warn;

use althing_base::metrics::Pushed;
use althing_base::rules::alerts::{CallEnd, call_end_for, is_alert_for};
use althing_base::rules::push::{Notice, Urgency};
use althing_base::runtime::rate_limit::Rate;
use althing_cluster::raft::Urgency as ReadUrgency;
use althing_cluster::task::DeviceState;
use althing_engine::core::background::Job;
use althing_engine::core::context::NodeContext;
use althing_engine::core::module::WaitingMessage;
use althing_engine::core::pipeline::{Effects, Packet, Pass};
use althing_engine::core::why::Reason;
use althing_engine::routing::background;
use althing_engine::routing::messages::waiting_messages::is_stored_offline;
use althing_proto::jid::{BareJid, FullJid};
use althing_proto::ns;
use althing_proto::stanza::{Kind, MessageType, Stanza};
use althing_proto::xml::namespaces::bare_element;
use althing_storage::{PushMark, PushOutcome, PushResult};

use super::Pushes;
use super::confirmation::{Awaited, settle_when_received};
use super::news::{News, RoomFacts, news_of};
use super::registrations::{Registered, Registrations};
use super::room_texts::{is_muted, unchecked};
use super::sender::{MAX_CONVERSATIONS, enqueue};

/// How often contact requests wake the devices of an account. Any stranger can send one.
const REQUEST_RATE: Rate = Rate::per_hour(12, 5);
/// A busy device declines a call instantly. That must not overtake the notification of the call, which another node may be sending.
const DECLINE_DELAY: Duration = Duration::from_secs(1);

/// The account for which a notification is sent, and which of its services get it.
pub(super) type Recipients = (BareJid, Services);

#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(super) enum Services {
    All,
    /// Those that this resource has registered.
    Of(String),
    /// Those of resources whose session has ended or is ending. The others get the message, or ask for their own notification.
    Absent {
        /// A resource whose acknowledgement will settle its registrations, which are therefore left alone.
        recipient: Option<String>,
    },
    /// Those of all devices that are not connected.
    Disconnected,
}

/// The news of the jobs that wait in the module's queue. The capacity of that queue limits their number.
pub(super) type WaitingNews = HashMap<Recipients, Vec<News>>;

/// Notifies the services of an account, or of one of its resources, of `message`. An unknown message alerts: a missing alert is
/// worse than a needless one.
pub(super) fn notify(node: &Arc<NodeContext>, waiting: &WaitingMessage<'_>) {
    let WaitingMessage { account, resource, message } = *waiting;
    if !node.config().push.enabled {
        return;
    }
    let services = resource.map_or(Services::All, |resource| Services::Of(resource.to_owned()));
    let name = account.node().map(|name| name.as_str()).unwrap_or_default();
    let news = message.map(|message| news_of(account, message, unchecked(message, account, name)));
    notify_at(node, (account.clone(), services), news.unwrap_or(Notice::generic(Urgency::Alert)));
}

/// Notifies the services of a resource, without an alert.
pub(super) fn notify_silently(node: &Arc<NodeContext>, session: &FullJid) {
    if node.config().push.enabled {
        let services = Services::Of(session.resource().as_str().to_owned());
        notify_at(node, (session.to_bare(), services), Notice::generic(Urgency::Silent));
    }
}

/// Wakes the apps of an account, so that they can show a new contact request.
pub(crate) fn notify_of_request(node: &Arc<NodeContext>, account: &BareJid) {
    if node.config().push.enabled && node.state::<Pushes>().requests.admit(account, REQUEST_RATE) {
        notify_at(node, (account.clone(), Services::Disconnected), Notice::generic(Urgency::Silent));
    }
}

/// Stops the ringing of the disconnected devices, if the user answers or declines a call with this message.
pub(super) fn notify_of_own_message(node: &Arc<NodeContext>, account: &BareJid, message: &Stanza) {
    let Some(end) = call_end_for(account, message) else { return };
    if !node.config().push.enabled {
        return;
    }

    let who = (account.clone(), Services::Disconnected);
    let news = news_of(account, message, RoomFacts::default());
    if end == CallEnd::Declined {
        let own = Arc::clone(node);
        node.runtime.spawn(async move {
            sleep(DECLINE_DELAY).await;
            notify_at(&own, who, news);
        });
    } else {
        notify_at(node, who, news);
    }
}

/// Notifies the devices without a session of a message that another device has received. They find it in the archive.
pub(super) fn notify_absent(node: &Arc<NodeContext>, account: &BareJid, message: &Stanza) {
    if node.config().push.enabled
        && (is_alert_for(account, message) || call_end_for(account, message) == Some(CallEnd::Missed))
        && !node.state::<Pushes>().unregistered.contains(account, Instant::now())
    {
        let recipient = acknowledging_resource(node, account, message);
        let news = news_of(account, message, RoomFacts::default());
        notify_at(node, (account.clone(), Services::Absent { recipient }), news);
    }
}

/// The account's only session, if the store will learn of its acknowledgement. Of several sessions, some get a carbon copy or
/// nothing, and acknowledge no pending message.
fn acknowledging_resource(node: &NodeContext, account: &BareJid, message: &Stanza) -> Option<String> {
    if !is_stored_offline(node, message) {
        return None;
    }

    let mut only_resource = None;
    let mut sessions = 0;
    node.routes.visit_account(account, &mut |jid, _| {
        sessions += 1;
        only_resource = (sessions == 1).then(|| jid.resource().as_str().to_owned());
    });
    only_resource
}

/// Queues a notification. If a service does not accept it, it is repeated.
pub(super) fn notify_at(node: &Arc<NodeContext>, who: Recipients, news: News) {
    let account = who.0.clone();
    match node.state::<Pushes>().waiting.lock().entry(who.clone()) {
        Entry::Vacant(free) => _ = free.insert(vec![news]),
        Entry::Occupied(mut earlier) => return collect(earlier.get_mut(), news),
    }
    let waiting = Waiting { node: Arc::clone(node), who, taken: false };
    submit(node, &account, Box::pin(publish(waiting)));
}

/// PURE: keeps the latest news of each kind for each conversation, in order.
fn collect(all: &mut Vec<News>, mut news: News) {
    let is_same = |a: &News, b: &News| {
        (a.urgency, a.is_retraction, &a.conversation) == (b.urgency, b.is_retraction, &b.conversation)
    };
    if all.len() >= 2 * MAX_CONVERSATIONS && !all.iter().any(|it| is_same(it, &news)) {
        if news.is_retraction {
            all.iter_mut().filter(|it| it.conversation == news.conversation).for_each(|it| it.message = None);
        }
        news = Notice::generic(news.urgency);
    }
    all.retain(|it| !is_same(it, &news));
    all.push(news);
}

/// Adds a job for `account` to the module's queue. Returns `false` if that is full.
pub(super) fn submit(node: &Arc<NodeContext>, account: &BareJid, work: BoxFuture<'static, Effects>) -> bool {
    let Some(member) = node.modules.members().iter().find(|member| member.name == super::SPEC.name) else {
        return false;
    };
    // Not the message itself: it is stored anyway, so its sender must get no error.
    let element = bare_element("message", ns::CLIENT);
    let stanza =
        Stanza::from_parts(Kind::Message(MessageType::Error), None, Some(account.clone().into()), element);
    let job = Job::new(Arc::clone(&member.queue), Packet::new(stanza, Pass::Account(account.clone())), work);
    background::submit(node, job, None).inspect_err(|_| node.metrics.pushed(Pushed::Dropped)).is_ok()
}

/// A job that waits in the queue. If it is dropped before it runs, the next message starts a new one.
struct Waiting {
    node: Arc<NodeContext>,
    who: Recipients,
    taken: bool,
}

impl Waiting {
    fn take(&mut self) -> Vec<News> {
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
    let (node, (account, services)) = (&waiting.node, &waiting.who);
    if matches!(services, Services::Of(_)) {
        // The count must not include messages that the device acknowledged just before it disconnected.
        node.routing().acks.flush(account).await;
    }
    let unregistered = &node.state::<Pushes>().unregistered;
    let found = if matches!(services, Services::Absent { .. }) {
        unregistered.begin(account);
        // This read follows every delivered chat, and rarely finds a device to notify.
        Registrations::read_with(node, account, ReadUrgency::Unhurried).await
    } else {
        Registrations::read(node, account).await
    };
    match found {
        Ok(found) if found.is_empty() => unregistered.confirm(account, Instant::now()),
        Ok(found) => distribute(node, found, services, news).await,
        Err(error) => {
            warn!(jid = %account, %error, "the push registrations of an account cannot be read");
            node.metrics.pushed(Pushed::Dropped);
        }
    }
    Effects::new()
}

async fn distribute(node: &Arc<NodeContext>, mut found: Registrations, services: &Services, news: Vec<News>) {
    found.services.retain(|it| match services {
        Services::Of(resource) => it.registration.resource.as_ref() == Some(resource),
        Services::Absent { recipient } => recipient.is_none() || it.registration.resource != *recipient,
        Services::All | Services::Disconnected => true,
    });

    // Whether the user is at another device matters only to direct services.
    if !matches!(services, Services::All | Services::Of(_)) || found.has_direct_service() {
        found.look(node).await;
    }
    match services {
        Services::All | Services::Of(_) => {}
        Services::Disconnected => found.services.retain(|it| !it.is_connected()),
        Services::Absent { .. } => {
            let connected = found.services.iter().filter_map(|it| Some((it.id, await_receipt(&found, it)?)));
            settle_when_received(node, &found.account, connected.collect());
            found.services.retain(|it| it.route.is_none() || it.state() == Some(DeviceState::Leaving));
        }
    }

    for target in found.into_targets() {
        let mut unmuted = Vec::with_capacity(news.len());
        for news in &news {
            if is_muted(node, &target, news).await {
                target.registered.record_event(node, &target.account, Reason::PushMuted, None);
            } else {
                unmuted.push(news.clone());
            }
        }
        enqueue(node, target, unmuted);
    }
}

/// The result to record once a connected device has received the messages that are owed to it.
fn await_receipt(found: &Registrations, device: &Registered) -> Option<Awaited<PushResult>> {
    let is_owed = device.record.as_ref().is_none_or(|record| record.mark() != PushMark::default());
    let route = device.route?;
    if !is_owed || !device.is_connected() {
        return None;
    }

    // Before the result is committed, the device may disconnect and its alert may fail. That retry has to stay.
    let has_failed = device.record.as_ref().is_some_and(|record| record.failure.is_some());
    let outcome = if has_failed { PushOutcome::Done } else { PushOutcome::DoneSilently };
    Some(Awaited { route, since: Instant::now(), value: PushResult { outcome, ..found.unneeded(device.id) } })
}

#[cfg(test)]
mod tests;
