//! Sends push notifications, and removes the registrations of services that refuse them (XEP-0357 §8).
//!
//! While the notification for an account waits in the module's queue, it also covers all further messages. A service
//! gets one notification at a time, and then one more for all messages that have arrived before its answer. So a sender
//! of a thousand messages causes no more notifications than the service can process.

use std::collections::HashMap;
use std::collections::hash_map::Entry;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tracing::{debug, warn};

use althing_cluster::wire;
use althing_proto::form::{Field, Form};
use althing_proto::jid::{BareJid, Jid};
use althing_proto::ns;
use althing_proto::stanza::{IqType, Kind, MessageType, Stanza, StanzaCondition};
use althing_proto::xml::build::BuilderExt;
use althing_proto::xml::{Element, name};

use super::{MOST, PUSH, PushService, Registration};
use crate::config;
use crate::core::background::Job;
use crate::core::context::NodeContext;
use crate::core::effect::{Effect, Later};
use crate::core::module::WaitingMessage;
use crate::core::own_requests::NoAnswer;
use crate::core::pipeline::{Effects, Packet, Pass};
use crate::metrics::Pushed;
use crate::modules::truncate_to_bytes;
use crate::routing::background;
use crate::rules::own_xml;
use crate::storage::{DeletePrivate, GetInboxSummary, GetPrivate, ListPrivate};

const PUBSUB: &str = "http://jabber.org/protocol/pubsub";
const SUMMARY: &str = "urn:xmpp:push:summary";

/// Timeout for the answer of a service. A missing answer does not count as an error.
const PATIENCE: Duration = Duration::from_secs(60);

/// Maximum length of the message text in a notification, in bytes.
const MAX_TEXT: usize = 500;

/// The account for which a notification is sent, and which of its services get it.
type NotificationTarget = (BareJid, Services);

#[derive(Debug, Clone, PartialEq, Eq, Hash)]
enum Services {
    All,
    /// Those that this resource has registered.
    Of(String),
    /// The one with this key.
    One(String),
}

/// The state of the push notifications of a node.
#[derive(Default)]
pub(super) struct Pushes {
    /// The notifications that wait in the module's queue, each with the latest message. The capacity of the queue
    /// limits their number.
    waiting: Mutex<HashMap<NotificationTarget, Option<Stanza>>>,
    /// The services that have not answered yet, and whether further messages have arrived since. The maximum number of
    /// pending requests of the node limits their number.
    asked: Mutex<HashMap<Registered, bool>>,
}

/// A registration: the account, and the key of the row.
type Registered = (BareJid, String);

impl Pushes {
    /// Starts a notification of a service. Returns `false` if the service has not answered the previous one. Then it
    /// gets another one after its answer.
    fn begin(&self, registered: &Registered) -> bool {
        match self.asked.lock().entry(registered.clone()) {
            Entry::Vacant(free) => {
                free.insert(false);
                true
            }
            Entry::Occupied(mut asked) => {
                asked.insert(true);
                false
            }
        }
    }

    /// Ends a notification of a service, because it has answered or the notification was not sent. Returns whether the
    /// service must get another one.
    fn end(&self, registered: &Registered) -> bool {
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
    notify_at(node, (account.clone(), services), message);
}

fn notify_at(node: &Arc<NodeContext>, who: NotificationTarget, message: Option<&Stanza>) {
    let account = who.0.clone();
    if node.state::<Pushes>().waiting.lock().insert(who.clone(), message.cloned()).is_some() {
        return;
    }
    let waiting = Waiting { node: Arc::clone(node), who, taken: false };
    let Some(member) =
        node.modules.members().iter().find(|member| member.name == crate::modules::push::SPEC.name)
    else {
        return;
    };
    let nothing = || {
        let element = Element::bare("message", ns::CLIENT);
        Stanza::from_parts(Kind::Message(MessageType::Normal), None, Some(account.clone().into()), element)
    };
    let packet = Packet::new(message.cloned().unwrap_or_else(nothing), Pass::Account(account.clone()));
    let job = Job::new(Arc::clone(&member.queue), packet, Box::pin(publish(waiting)));
    if background::submit(node, job, None).is_err() {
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
    fn take(&mut self) -> Option<Stanza> {
        self.taken = true;
        self.node.state::<Pushes>().waiting.lock().remove(&self.who).flatten()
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
    let message = waiting.take();
    let (node, (account, services)) = (Arc::clone(&waiting.node), &waiting.who);
    let rows = match node.storage.list(ListPrivate::of(account, PUSH, MOST)).await {
        Ok(rows) => rows,
        Err(error) => {
            warn!(jid = %account, %error, "who is to be notified is not known");
            node.metrics.pushed(Pushed::Dropped);
            return Effects::new();
        }
    };
    let registered = rows.into_iter().filter_map(|(key, row)| {
        let registration: Registration = wire::decode(&row).ok()?;
        let wanted = match services {
            Services::All => true,
            Services::Of(resource) => registration.resource.as_ref() == Some(resource),
            Services::One(wanted) => key == *wanted,
        };
        wanted.then_some((PushService::of_key(&key)?, registration, row))
    });
    let registered: Vec<_> = registered.collect();
    if registered.is_empty() {
        return Effects::new();
    }
    let waits = node
        .storage
        .ask(GetInboxSummary { user: account.clone() })
        .await
        .ok()
        .map(|summary| summary.messages);
    let form = summary(&node.config().push, waits, message.as_ref());
    let mut effects = Effects::new();
    let Ok(server) = Jid::new(account.domain().as_str()) else { return effects };
    for (service, registration, row) in registered {
        let registered = (account.clone(), service.key());
        if !node.state::<Pushes>().begin(&registered) {
            continue;
        }
        let payload = notification(&service, &registration, &form);
        let begun =
            node.requests.begin((server.clone(), service.jid.clone()), IqType::Set, payload, PATIENCE);
        let Ok((iq, answer)) = begun else {
            node.state::<Pushes>().end(&registered);
            node.metrics.pushed(Pushed::Dropped);
            continue;
        };
        let own = Arc::clone(&node);
        answer.then(&node, move |outcome| {
            let more = own.state::<Pushes>().end(&registered);
            let mut effects = answered(&own, registered.clone(), row, outcome);
            if more {
                effects.push(notify_of_later_messages(&own, registered));
            }
            effects
        });
        debug!(jid = %waiting.who.0, "a push notification");
        node.metrics.pushed(Pushed::Sent);
        effects.push(Effect::Route(iq));
    }
    effects
}

/// §8: creates the summary. By default, it contains only the number of pending messages, but no senders and no text (§10).
fn summary(config: &config::Push, waits: Option<u32>, message: Option<&Stanza>) -> Form {
    let mut form = Form::submit().typed(SUMMARY);
    if let Some(waits) = waits {
        form = form.with(Field::text("message-count").value(waits.to_string()));
    }
    if let Some(from) = message.and_then(Stanza::from).filter(|_| config.sender) {
        form = form.with(Field::jid("last-message-sender").value(from.to_string()));
    }
    let text = message.and_then(|message| message.element().get_child("body", ns::CLIENT)).map(Element::text);
    if let Some(text) = text.filter(|_| config.body) {
        form = form.with(Field::text("last-message-body").value(truncate_to_bytes(&text, MAX_TEXT)));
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
/// already know of them.
fn notify_of_later_messages(node: &Arc<NodeContext>, (account, key): Registered) -> Effect {
    let node = Arc::clone(node);
    Effect::Later(Later(Box::pin(async move {
        if node
            .storage
            .ask(GetInboxSummary { user: account.clone() })
            .await
            .is_ok_and(|waits| waits.messages > 0)
        {
            notify_at(&node, (account, Services::One(key)), None);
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
