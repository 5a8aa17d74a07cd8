//! XEP-0357: Push Notifications. A client registers a push service through which the user's device can be reached
//! without a connection. The server notifies this service of new messages (`notify.rs`).
//!
//! A registration is a row of the user's private data. Its key contains the service and the node there, and its value
//! contains the resource that has registered. For an absent user, all services are notified. For a session that waits
//! to be resumed, only those of its resource are notified. If another device gets the message, those of resources
//! without a session are notified.
//!
//! `althing_base::rules::push` decides when a device is notified, and these files carry that out:
//!
//! | file | content |
//! |---|---|
//! | `notify.rs` | chooses the devices for a message |
//! | `room_texts.rs` | which texts of rooms alert a user, by mentions and the user's setting (XEP-0492) |
//! | `confirmation.rs` | checks that connected devices have received a message |
//! | `sender.rs` | runs the queue of each device, and records the results |
//! | `owed.rs` | sends the notifications that the store still has as owed |
//! | `news.rs`, `content.rs` | the summary of a message, and the names that a direct service shows with it |
//! | `xmpp.rs` | the services of XMPP apps |
//! | `direct.rs`, `web/` | the services that the server calls itself: those of plug-ins, and Web Push |
//! | `enabling.rs`, `registrations.rs`, `revocation.rs` | store, read and end registrations |
//! | `operator.rs` | registrations through the API, and test notifications |
//! | `records.rs` | what `althing why` shows of notifications and registrations |
//! | `recent.rs`, `batches.rs` | keep the cost of a burst low |
//!
//! The commit of a message also records a pending notification, which the push service's response clears. Receipts and markers
//! record nothing.
//!
//! - **Connected devices.** The change that stores a session's acknowledgement also clears its own registrations up to that
//!   message. Acknowledgements of carbon copies are not stored, so for an account with several sessions the sender's node asks
//!   their watches 5 s later, and clears the record with its next commit.
//! - **Held alerts** stay pending. The record has one position for all conversations, so in a cluster an alert that was read is
//!   cleared only after other nodes' holds have ended.
//! - **Retries.** Each node scans its share of the accounts with pending notifications, and retries them after a node failure, or
//!   after 70 s.

pub(crate) mod batches;
pub(crate) mod confirmation;
mod content;
mod direct;
mod enabling;
mod news;
mod notify;
mod operator;
mod owed;
mod recent;
mod records;
mod registrations;
mod revocation;
mod room_texts;
mod sender;
mod state;
mod web;
mod xmpp;

use std::sync::Arc;

use futures_util::future::{BoxFuture, FutureExt};

use althing_base::config::Config;
use althing_cluster::incidents::Incident;
use althing_engine::core::context::{NodeContext, State};
use althing_engine::core::effect::Effect;
use althing_engine::core::module::{RoomText, WaitingMessage};
use althing_engine::core::pipeline::{At, Interest, Outcome, Packet, Pass, Verdict, View, refusal};
use althing_engine::core::rights::WEB_PUSH_KEY;
use althing_engine::core::why::{Event, Reason};
use althing_proto::form::{Form, FormKind};
use althing_proto::jid::{BareJid, FullJid};
use althing_proto::stanza::{Stanza, StanzaCondition, StanzaError};
use althing_proto::xml::build::ElementExt;
use althing_proto::xml::{Element, name, writer};
use althing_proto::{jid, ns};
use althing_storage::{
    DeletePrivate, ListPrivate, PUSH_REGISTRATIONS, PushOrigin, PushRegistration as Registration,
    StorageError,
};

use super::roster::storage_failed;
use super::{Feature, Module, Spec, Stage};
use registrations::{can_be_woken, settle};
use state::Pushes;

pub(crate) use crate::pubsub::notify_setting::Setting;
pub(crate) use althing_base::rules::alerts::is_alert;
pub(crate) use notify::notify_of_request;
pub use owed::supervise;
pub use registrations::{PushState, states};
pub(crate) use revocation::on_life_cycle;
pub(crate) use room_texts::{AbsentDevices, ConnectedDevice, Text, has_word, is_mention, is_reference};
pub use {
    content::Content,
    direct::{Delivery, Device, PluginServices, provide_services},
    operator::{RegisterError, register_device, send_test},
    web::WEB_PUSH,
};

const PUSH: &str = PUSH_REGISTRATIONS;
const PUBLISH_OPTIONS: &str = "http://jabber.org/protocol/pubsub#publish-options";

/// Maximum number of registrations of an account that are read. `push.registrations` cannot be larger.
const MOST: usize = 100;

/// Maximum size of the publish options, in bytes. Each notification contains them.
const MAX_OPTIONS: usize = 4 * 1024;

/// The module.
pub(super) const MODULE: Push = Push;

const SPEC: Spec = Spec { name: "push", document: "XEP-0357", version: "0.4.1", title: "Push Notifications" };

pub(super) struct Push;

impl Module for Push {
    fn spec(&self) -> Spec {
        SPEC
    }

    fn interests(&self) -> &'static [Interest] {
        const {
            &[
                Interest::iq_set(PUSH, At::OWN_ACCOUNT.or(At::OTHER_ACCOUNT)),
                Interest::iq_get(WEB_PUSH_KEY, At::OWN_ACCOUNT),
            ]
        }
    }

    fn stages(&self) -> &'static [Stage] {
        &[Stage::Preprocess]
    }

    /// The user's response to a call goes to the caller, so it reaches no hook for the user's own account.
    fn preprocess(&self, packet: &Packet, view: &View<'_>) -> Verdict {
        if let (Pass::Outbound, Some(session)) = (&packet.pass, view.session) {
            notify::notify_of_own_message(view.node, session.account(), &packet.stanza);
        }
        Verdict::Pass
    }

    fn start(&self, _: &Config, state: &mut State) -> anyhow::Result<()> {
        state.add(Pushes::default());
        Ok(())
    }

    fn on_waiting(&self, node: &Arc<NodeContext>, waiting: &WaitingMessage<'_>) {
        notify::notify(node, waiting);
    }

    fn on_room_text(&self, node: &Arc<NodeContext>, text: &RoomText<'_>) {
        room_texts::notify_sleeper(node, text);
    }

    fn can_wake(
        &self,
        node: &Arc<NodeContext>,
        session: &FullJid,
    ) -> Option<BoxFuture<'static, Result<bool, StorageError>>> {
        let node = Arc::clone(node);
        let session = session.clone();
        node.config().push.enabled.then(|| async move { can_be_woken(&node, &session).await }.boxed())
    }

    fn wake(&self, node: &Arc<NodeContext>, session: &FullJid) {
        notify::notify_silently(node, session);
    }

    fn on_delivered(&self, node: &Arc<NodeContext>, account: &BareJid, message: &Stanza) {
        notify::notify_absent(node, account, message);
    }

    /// §5.1: the account announces the feature.
    fn features(&self, view: &View<'_>) -> Vec<Feature> {
        let config = view.node.config();
        let features = [config.push.enabled.then_some(PUSH), has_web_push(&config).then_some(WEB_PUSH_KEY)];
        features.into_iter().flatten().map(|var| Feature { var, at: At::OWN_ACCOUNT }).collect()
    }

    fn process(&self, packet: &Packet, view: &View<'_>) -> Outcome {
        if !view.node.config().push.enabled {
            return Outcome::Pass;
        }
        let Some(owner) = packet.account().filter(|account| packet.is_from_account(account)) else {
            return Outcome::refuse(packet, StanzaCondition::Forbidden);
        };
        let Some(payload) = packet.stanza.payload() else {
            return Outcome::refuse(packet, StanzaCondition::BadRequest);
        };
        if payload.has_ns(WEB_PUSH_KEY) {
            return send_key(packet, view);
        }

        match decide(payload) {
            Ok(PushRequest::Enable { to, .. }) if is_somebody_else(view.node, &to, owner) => {
                let text = format!("{} is another user's address, not a push service", to.jid);
                Outcome::refuse(packet, StanzaError::new(StanzaCondition::NotAllowed, text))
            }
            Ok(PushRequest::Enable { to, options }) if is_reachable(view.node, &to, owner) => {
                enable(packet, owner.clone(), to, options, view)
            }
            Ok(PushRequest::Enable { to, .. }) => {
                let text = format!(
                    "{} is neither a local component nor a server that this account may reach",
                    to.jid.domain()
                );
                Outcome::refuse(packet, StanzaError::new(StanzaCondition::RemoteServerNotFound, text))
            }
            Ok(PushRequest::Disable { service, node }) => disable(packet, owner.clone(), service, node, view),
            Err(error) => Outcome::refuse(packet, error),
        }
    }
}

fn has_web_push(config: &Config) -> bool {
    config.push.enabled && !config.push.web_origins.is_empty()
}

/// Responds with the key that a browser needs for a subscription.
fn send_key(packet: &Packet, view: &View<'_>) -> Outcome {
    if !has_web_push(&view.node.config()) {
        return Outcome::Pass;
    }
    let node = Arc::clone(view.node);
    let packet = packet.clone();
    Outcome::background(async move {
        match web::public_key(&node).await.map_err(anyhow::Error::downcast::<StorageError>) {
            Ok(key) => {
                let key = Element::builder("key", WEB_PUSH_KEY).append(key).build();
                vec![Effect::Route(packet.stanza.result(Some(key)))]
            }
            Err(Ok(error)) => storage_failed(&packet, &error),
            Err(Err(error)) => {
                node.incidents().report(Incident::WebPushKey, "", &error);
                tracing::error!(%error, "the Web Push key is unusable, so browsers cannot subscribe");
                refusal(&packet, StanzaCondition::InternalServerError)
            }
        }
    })
}

/// The address of a push service, and the node there.
#[derive(Debug, Clone, PartialEq, Eq)]
struct PushService {
    jid: jid::Jid,
    node: Option<String>,
}

/// Separates the address from the node in a key. Addresses never contain it, so the key of one service never begins
/// with the address of another.
const SEPARATOR: char = '\u{0}';

impl PushService {
    fn key(&self) -> String {
        let node = self.node.as_deref().unwrap_or_default();
        format!("{}{SEPARATOR}{node}", self.jid)
    }

    fn of_key(key: &str) -> Option<PushService> {
        let (jid, node) = key.split_once(SEPARATOR)?;
        Some(PushService {
            jid: jid::parse(jid).ok()?,
            node: Some(node.to_owned()).filter(|node| !node.is_empty()),
        })
    }
}

#[derive(Debug, PartialEq, Eq)]
enum PushRequest {
    /// Registers a service (§6).
    Enable { to: PushService, options: Vec<u8> },
    /// Removes registrations (§7).
    Disable { service: jid::Jid, node: Option<String> },
}

fn decide(payload: &Element) -> Result<PushRequest, StanzaError> {
    let refuse = |condition, text: &str| Err(StanzaError::new(condition, text.to_owned()));
    let Some(service) = payload.attr("jid") else {
        return refuse(StanzaCondition::BadRequest, "the jid of the push service is missing");
    };
    let Ok(service) = jid::parse(service) else {
        return refuse(StanzaCondition::JidMalformed, "the jid of the push service is invalid");
    };
    let node = payload.attr("node").map(str::to_owned).filter(|node| !node.is_empty());

    match payload.name() {
        "disable" => Ok(PushRequest::Disable { service, node }),
        "enable" => {
            let mut options = Vec::new();
            if let Some(form) = payload.get_child("x", ns::DATA_FORMS) {
                // Some libraries send the type `form`, or none. The service expects a submitted form (XEP-0060 §7.1.5).
                let mut form = form.clone();
                if matches!(form.attr("type"), None | Some("form")) {
                    form.set(name!("type"), FormKind::Submit.name());
                }
                let parsed = Form::parse(&form).ok().filter(|form| form.kind == FormKind::Submit);
                if parsed.as_ref().and_then(Form::form_type) != Some(PUBLISH_OPTIONS) {
                    return refuse(StanzaCondition::BadRequest, "the form has no publish options");
                }
                writer::write_element(&form, ns::CLIENT, &mut options);
                if options.len() > MAX_OPTIONS {
                    return refuse(StanzaCondition::NotAcceptable, "the publish options are too long");
                }
            }
            Ok(PushRequest::Enable { to: PushService { jid: service, node }, options })
        }
        _ => refuse(StanzaCondition::BadRequest, "expected <enable/> or <disable/>"),
    }
}

/// Whether the address is another account of this server. Such an address is refused: for each message to one user, the
/// server would send a stanza to the other.
fn is_somebody_else(node: &NodeContext, to: &PushService, owner: &BareJid) -> bool {
    node.serves(to.jid.domain().as_str()) && to.jid.node().is_some() && to.jid.to_bare() != *owner
}

/// Whether the service can be reached: on a domain of this server, on a component, or on another server that is permitted.
/// Anonymous users do not federate.
fn is_reachable(node: &NodeContext, to: &PushService, owner: &BareJid) -> bool {
    let domain = to.jid.domain();
    let config = node.config();
    let is_anonymous = config.auth.anonymous_hosts.iter().any(|host| host == owner.domain().as_str());
    let may_federate = !is_anonymous && !config.is_excluded_from_federation(owner.domain().as_str());
    node.serves(domain.as_str())
        || node.is_remote(&to.jid) && config.federation.permits(domain.as_str()) && may_federate
        || config.components.external.iter().any(|external| external.domain == domain.as_str())
        || node.components().domain(node.routes.as_ref(), domain).is_some()
}

/// §6: stores a registration.
fn enable(packet: &Packet, owner: BareJid, to: PushService, options: Vec<u8>, view: &View<'_>) -> Outcome {
    if let Some(Err(error)) = Device::of(&owner, &to, &options).map(|device| device.check(view.node, &owner))
    {
        return Outcome::refuse(packet, error);
    }
    let resource =
        packet.stanza.from().and_then(|from| from.resource()).map(|resource| resource.as_str().to_owned());
    let session = view.session.and_then(|state| view.node.sessions.get(state.index()));
    let mut registration = Registration { resource, options, ..Registration::default() };
    if let Some(session) = &session {
        registration.origin = PushOrigin { device: session.device, key: session.rights.key };
    }
    let node = Arc::clone(view.node);
    let packet = packet.clone();
    Outcome::background(async move {
        match enabling::register(&node, &owner, &to, registration, session.as_deref()).await {
            Ok(_) => vec![Effect::Route(packet.stanza.result(None))],
            Err(error @ (StorageError::Full { .. } | StorageError::TooLarge { .. })) => {
                refusal(&packet, StanzaError::new(StanzaCondition::ResourceConstraint, error.to_string()))
            }
            Err(error) => storage_failed(&packet, &error),
        }
    })
}

/// §7: removes the registration for one node of a service, or all registrations for this service. It is not an error if
/// there are none.
fn disable(
    packet: &Packet,
    owner: BareJid,
    service: jid::Jid,
    node: Option<String>,
    view: &View<'_>,
) -> Outcome {
    let context = Arc::clone(view.node);
    let packet = packet.clone();

    Outcome::background(async move {
        let storage = &context.storage;
        let disabled = async {
            let rows = storage.list(ListPrivate::of(&owner, PUSH, MOST)).await?;
            let mut is_changed = false;
            for (key, _) in rows {
                let Some(registered) = PushService::of_key(&key) else { continue };
                if registered.jid == service && (node.is_none() || registered.node == node) {
                    let user = owner.clone();
                    let namespace = PUSH.to_owned();
                    storage.run(DeletePrivate { user, namespace, key }).await?;
                    context.record(
                        Event::of(Reason::PushUnregistered, &owner)
                            .detail("the app turned push notifications off"),
                    );
                    is_changed = true;
                }
            }
            if is_changed { settle(&context, &owner, Vec::new()).await } else { Ok(()) }
        };

        match disabled.await {
            Ok(()) => vec![Effect::Route(packet.stanza.result(None))],
            Err(error) => storage_failed(&packet, &error),
        }
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn asked(xml: &str) -> Result<PushRequest, StanzaCondition> {
        decide(&xml.parse().unwrap()).map_err(|error| error.condition)
    }

    #[test]
    fn what_is_asked_is_told_apart() {
        let service = |node: Option<&str>| PushService {
            jid: jid::parse("p.d").unwrap(),
            node: node.map(str::to_owned),
        };
        let enable = |node| Ok(PushRequest::Enable { to: service(node), options: Vec::new() });
        assert_eq!(asked("<enable xmlns='urn:xmpp:push:0' jid='p.d' node='n'/>"), enable(Some("n")));
        assert_eq!(asked("<enable xmlns='urn:xmpp:push:0' jid='p.d'/>"), enable(None));
        let disable = PushRequest::Disable { service: jid::parse("p.d").unwrap(), node: None };
        assert_eq!(asked("<disable xmlns='urn:xmpp:push:0' jid='p.d'/>"), Ok(disable));
        assert_eq!(asked("<enable xmlns='urn:xmpp:push:0'/>"), Err(StanzaCondition::BadRequest));
        assert_eq!(asked("<enable xmlns='urn:xmpp:push:0' jid='@'/>"), Err(StanzaCondition::JidMalformed));
        assert_eq!(asked("<ask xmlns='urn:xmpp:push:0' jid='p.d'/>"), Err(StanzaCondition::BadRequest));
        let form = |form_type: &str, value: &str| {
            format!(
                "<enable xmlns='urn:xmpp:push:0' jid='p.d'><x xmlns='jabber:x:data' type='submit'><field \
                 var='FORM_TYPE'><value>{form_type}</value></field><field var='secret'><value>{value}</value></field></x></enable>"
            )
        };
        let Ok(PushRequest::Enable { options, .. }) = asked(&form(PUBLISH_OPTIONS, "s")) else {
            panic!("refused")
        };
        assert!(String::from_utf8(options).unwrap().contains("<value>s</value>"));
        assert_eq!(asked(&form("other", "s")), Err(StanzaCondition::BadRequest));
        assert_eq!(asked(&form(PUBLISH_OPTIONS, &"s".repeat(5_000))), Err(StanzaCondition::NotAcceptable));
        for service in [service(None), service(Some("n"))] {
            assert_eq!(PushService::of_key(&service.key()), Some(service));
        }
    }
}
