//! Sends push notifications, and removes the registrations of services that refuse them (XEP-0357 §8).
//!
//! While the notification for an account waits in the module's queue, it also covers all further messages. A service
//! gets one notification at a time, and then one more for all messages that have arrived before its answer. So a sender
//! of a thousand messages causes no more notifications than the service can process.

use std::collections::HashMap;
use std::collections::hash_map::Entry;
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tracing::{debug, warn};

use althing_base::config;
use althing_base::metrics::Pushed;
use althing_base::rules::own_xml;
use althing_cluster::wire;
use althing_engine::core::background::Job;
use althing_engine::core::context::NodeContext;
use althing_engine::core::effect::{Effect, Later};
use althing_engine::core::module::WaitingMessage;
use althing_engine::core::own_requests::NoAnswer;
use althing_engine::core::pipeline::{Effects, Packet, Pass};
use althing_engine::routing::background;
use althing_proto::form::{Field, Form};
use althing_proto::jid::{BareJid, Jid};
use althing_proto::ns;
use althing_proto::stanza::{IqType, Kind, MessageType, Stanza, StanzaCondition};
use althing_proto::xml::build::BuilderExt;
use althing_proto::xml::{Element, name};
use althing_storage::{DeletePrivate, GetInboxSummary, GetPrivate, ListPrivate};

use super::known::KnownResources;
use super::{MOST, PUSH, PushService, Registration};
use crate::truncate_to_bytes;

const PUBSUB: &str = "http://jabber.org/protocol/pubsub";
const SUMMARY: &str = "urn:xmpp:push:summary";

/// Timeout for the answer of a service. A missing answer does not count as an error.
const SERVICE_ANSWER_TIMEOUT: Duration = Duration::from_secs(60);

/// Maximum length of the message text in a notification, in bytes.
const MAX_TEXT: usize = 500;

/// Takes the place of the text of an urgent message. Services send a notification without a text at a low priority, or without an
/// alert, so that a sleeping phone shows nothing.
const PLACEHOLDER: &str = "New message";

/// The children that make a message urgent besides a text: encrypted content (XEP-0380), a call (XEP-0353), and a direct
/// invitation (XEP-0249).
const URGENT: [(&str, &str); 3] = [
    ("encryption", "urn:xmpp:eme:0"),
    ("propose", "urn:xmpp:jingle-message:0"),
    ("x", ns::DIRECT_INVITATION),
];

/// XEP-0384 0.3 and 0.8.
const OMEMO: [&str; 2] = ["eu.siacs.conversations.axolotl", "urn:xmpp:omemo:2"];

/// The messages that a notification is about.
#[derive(Default)]
struct MessageSummary {
    /// The latest urgent one, or else the latest one. `None` if it is not known.
    message: Option<Stanza>,
    /// Whether the user wants an alert for one of them.
    is_urgent: bool,
}

impl MessageSummary {
    /// An unknown message counts as urgent: a missing alert is worse than a needless one.
    fn of(message: Option<&Stanza>) -> Self {
        let is_urgent = message.is_none_or(|message| message.element().children().any(is_urgent_content));
        MessageSummary { message: message.cloned(), is_urgent }
    }
}

/// PURE: whether this child of a message is something to read or to answer, unlike a receipt or a marker.
fn is_urgent_content(child: &Element) -> bool {
    child.is("body", ns::CLIENT)
        || URGENT.iter().any(|(name, namespace)| child.is(name, *namespace))
        // Without a payload, the message only carries keys.
        || OMEMO.iter().any(|omemo| child.is("encrypted", *omemo) && child.has_child("payload", *omemo))
        || child.is("x", ns::MUC_USER) && child.has_child("invite", ns::MUC_USER)
}

/// A notification that its service has not answered yet.
#[derive(Default, Clone, Copy)]
struct Unanswered {
    is_urgent: bool,
    /// Whether further messages have arrived since, and whether one of them is urgent.
    has_more: bool,
    has_more_urgent: bool,
}

/// The account for which a notification is sent, and which of its services get it.
type NotificationTarget = (BareJid, Services);

#[derive(Debug, Clone, PartialEq, Eq, Hash)]
enum Services {
    All,
    /// Those that this resource has registered.
    Of(String),
    /// Those of resources that have no session.
    Absent,
    /// The one with this key.
    One(String),
}

/// The state of the push notifications of a node.
#[derive(Default)]
pub(super) struct Pushes {
    /// The notifications that wait in the module's queue. The capacity of the queue limits their number.
    waiting: Mutex<HashMap<NotificationTarget, MessageSummary>>,
    /// The services that have not answered yet. The maximum number of pending requests of the node limits their number.
    asked: Mutex<HashMap<Registered, Unanswered>>,
    pub(super) known: KnownResources,
}

/// A registration: the account, and the key of the row.
type Registered = (BareJid, String);

impl Pushes {
    /// Starts a notification of a service. Returns `false` if the service has not answered the previous one. Then it
    /// gets another one after its answer.
    fn begin(&self, registered: &Registered, is_urgent: bool) -> bool {
        match self.asked.lock().entry(registered.clone()) {
            Entry::Vacant(free) => {
                free.insert(Unanswered { is_urgent, ..Unanswered::default() });
                true
            }
            Entry::Occupied(mut asked) => {
                asked.get_mut().has_more = true;
                asked.get_mut().has_more_urgent |= is_urgent;
                false
            }
        }
    }

    /// Ends a notification of a service, because it has answered or the notification was not sent.
    fn end(&self, registered: &Registered) -> Unanswered {
        self.asked.lock().remove(registered).unwrap_or_default()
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
    notify_at(node, (account.clone(), services), MessageSummary::of(message));
}

/// Notifies the devices without a session of a message that another device has received. They find it in the archive.
pub(super) fn notify_absent(node: &Arc<NodeContext>, account: &BareJid, message: &Stanza) {
    let config = node.config();
    let can_reach_services = config.federation.enabled || !config.components.external.is_empty();
    if !config.push.enabled || !can_reach_services || !message.element().children().any(is_urgent_content) {
        return;
    }
    let is_absent = |resource: &str| !has_session(node, account, resource);
    if node.state::<Pushes>().known.should_read(account, Instant::now(), is_absent) {
        notify_at(node, (account.clone(), Services::Absent), MessageSummary::of(Some(message)));
    }
}

fn has_session(node: &NodeContext, account: &BareJid, resource: &str) -> bool {
    let mut is_found = false;
    node.routes.visit_account(account, &mut |jid, _| is_found |= jid.resource().as_str() == resource);
    is_found
}

fn notify_at(node: &Arc<NodeContext>, who: NotificationTarget, news: MessageSummary) {
    let (account, message) = (who.0.clone(), news.message.clone());
    match node.state::<Pushes>().waiting.lock().entry(who.clone()) {
        Entry::Vacant(free) => _ = free.insert(news),
        Entry::Occupied(mut earlier) => {
            if news.is_urgent || !earlier.get().is_urgent {
                earlier.insert(news);
            }
            return;
        }
    }
    let waiting = Waiting { node: Arc::clone(node), who, taken: false };
    let Some(member) = node.modules.members().iter().find(|member| member.name == crate::push::SPEC.name)
    else {
        return;
    };
    let nothing = || {
        let element = Element::bare("message", ns::CLIENT);
        Stanza::from_parts(Kind::Message(MessageType::Normal), None, Some(account.clone().into()), element)
    };
    let packet = Packet::new(message.unwrap_or_else(nothing), Pass::Account(account.clone()));
    let job = Job::new(Arc::clone(&member.queue), packet, Box::pin(publish(waiting)));
    if background::submit(node, job, None).is_err() {
        node.state::<Pushes>().known.forget(&account);
        // The message is stored anyway, so its sender gets no error.
        node.metrics.pushed(Pushed::Dropped);
    }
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
    let rows = match node.storage.list(ListPrivate::of(account, PUSH, MOST)).await {
        Ok(rows) => rows,
        Err(error) => {
            warn!(jid = %account, %error, "who is to be notified is not known");
            node.state::<Pushes>().known.forget(account);
            node.metrics.pushed(Pushed::Dropped);
            return Effects::new();
        }
    };
    let mut resources = Vec::new();
    let registered = rows.into_iter().filter_map(|(key, row)| {
        let registration: Registration = match wire::decode(&row) {
            Ok(registration) => registration,
            Err(error) => {
                warn!(jid = %account, %error, "a push registration is damaged");
                return None;
            }
        };
        resources.extend(registration.resource.clone());
        let wanted = match services {
            Services::All => true,
            Services::Of(resource) => registration.resource.as_ref() == Some(resource),
            Services::Absent => {
                registration.resource.as_ref().is_some_and(|own| !has_session(&node, account, own))
            }
            Services::One(wanted) => key == *wanted,
        };
        wanted.then_some((PushService::of_key(&key)?, registration, row))
    });
    let registered: Vec<_> = registered.collect();
    if *services == Services::Absent {
        node.state::<Pushes>().known.set(account, resources, Instant::now());
    }
    if registered.is_empty() {
        return Effects::new();
    }
    let waits = node
        .storage
        .ask(GetInboxSummary { user: account.clone() })
        .await
        .ok()
        .map(|summary| summary.messages);
    let form = summary(&node.config().push, waits, &news);
    let mut effects = Effects::new();
    let Ok(server) = Jid::new(account.domain().as_str()) else { return effects };
    for (service, registration, row) in registered {
        let registered = (account.clone(), service.key());
        if !node.state::<Pushes>().begin(&registered, news.is_urgent) {
            continue;
        }
        let payload = notification(&service, &registration, &form);
        let begun = node.requests.begin(
            (server.clone(), service.jid.clone()),
            IqType::Set,
            payload,
            SERVICE_ANSWER_TIMEOUT,
        );
        let Ok((iq, answer)) = begun else {
            node.state::<Pushes>().end(&registered);
            node.metrics.pushed(Pushed::Dropped);
            continue;
        };
        let own = Arc::clone(&node);
        answer.then(&node, move |outcome| {
            let ended = own.state::<Pushes>().end(&registered);
            let mut effects = answered(&own, registered.clone(), row, outcome);
            if ended.has_more {
                effects.push(notify_of_later_messages(&own, registered, ended));
            }
            effects
        });
        debug!(jid = %waiting.who.0, "a push notification");
        node.metrics.pushed(Pushed::Sent);
        effects.push(Effect::Route(iq));
    }
    effects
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

/// PURE: whether an error can come from the way to the service, or from a failure that passes. Only other errors are a refusal by
/// the service itself.
fn is_temporary(error: &Stanza) -> bool {
    let Some(error) = error.element().get_child("error", ns::CLIENT) else { return false };
    let passing = [
        StanzaCondition::ResourceConstraint,
        StanzaCondition::RemoteServerNotFound,
        StanzaCondition::RemoteServerTimeout,
        // The component of the service is not connected.
        StanzaCondition::ServiceUnavailable,
        StanzaCondition::RecipientUnavailable,
        StanzaCondition::InternalServerError,
    ];
    error.attr("type") == Some("wait")
        || passing.iter().any(|known| error.has_child(known.name(), ns::STANZA_ERRORS))
}

/// Whether the error is in the name of a domain that the configuration does not permit, so that this server has made it.
fn is_refused_here(node: &NodeContext, error: &Stanza) -> bool {
    error
        .from()
        .is_some_and(|from| node.is_remote(from) && !node.config().federation.permits(from.domain().as_str()))
}

/// Notifies a service of the messages that have arrived before its answer, if any are still pending. Other services
/// already know of them. A text in a room is never pending, so it is notified if the phone has got no alert yet.
fn notify_of_later_messages(
    node: &Arc<NodeContext>,
    (account, key): Registered,
    ended: Unanswered,
) -> Effect {
    let node = Arc::clone(node);
    Effect::Later(Later(Box::pin(async move {
        let is_urgent = ended.has_more_urgent;
        if is_urgent && !ended.is_urgent
            || node
                .storage
                .ask(GetInboxSummary { user: account.clone() })
                .await
                .is_ok_and(|waits| waits.messages > 0)
        {
            notify_at(&node, (account, Services::One(key)), MessageSummary { message: None, is_urgent });
        }
        Effects::new()
    })))
}

/// §8.1: processes the answer of a service. Only its permanent refusal removes the registration: a phone that sleeps would not
/// register again after an outage.
fn answered(
    node: &Arc<NodeContext>,
    registered: Registered,
    row: Vec<u8>,
    outcome: Result<Stanza, NoAnswer>,
) -> Effects {
    match outcome {
        Ok(_) => return Effects::new(),
        Err(NoAnswer::Error(error)) if !is_temporary(&error) && !is_refused_here(node, &error) => {}
        Err(NoAnswer::Error(_) | NoAnswer::TimedOut) => {
            node.metrics.pushed(Pushed::Failed);
            return Effects::new();
        }
    }
    let (node, (account, key)) = (Arc::clone(node), registered);
    vec![Effect::Later(Later(Box::pin(async move {
        let storage = &node.storage;
        // If the client has registered again in the meantime, the new registration stays.
        let same = storage
            .ask(GetPrivate { user: account.clone(), namespace: PUSH.to_owned(), key: key.clone() })
            .await
            .is_ok_and(|found| found.as_ref() == Some(&row));
        if same {
            match storage
                .run(DeletePrivate { user: account.clone(), namespace: PUSH.to_owned(), key: key.clone() })
                .await
            {
                Ok(_) => {
                    debug!(jid = %account, "a push service has refused a notification: it gets no more");
                    node.metrics.pushed(Pushed::Disabled);
                }
                Err(error) => warn!(jid = %account, %error, "a push service that refuses stays enabled"),
            }
        }
        Effects::new()
    })))]
}

#[cfg(test)]
mod tests;
