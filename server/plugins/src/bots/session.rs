//! The session of a bot. It acts as a client that is online, accepts contact requests and sits in rooms. Its messages stay in the inbox.

use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{Notify, mpsc};
use tokio::time::{MissedTickBehavior, interval, timeout};
use tracing::debug;

use althing_base::metrics::Dropped;
use althing_base::rules::own_xml;
use althing_engine::core::context::NodeContext;
use althing_engine::core::effect::{Effect, SessionChange};
use althing_engine::routing::rooms::is_room;
use althing_engine::session::bind::bind;
use althing_engine::session::handle::{EndReason, Progress, SessionHandle, Work};
use althing_engine::session::outbox::Outbox;
use althing_engine::session::pressure::Pressure;
use althing_proto::jid::BareJid;
use althing_proto::ns;
use althing_proto::stanza::{IqType, Kind, MessageType, PresenceType, Stanza, StanzaCondition, StanzaError};
use althing_proto::stream::{Framing, SessionFeatures};
use althing_proto::xml::build::BuilderExt;
use althing_proto::xml::{Element, name};

use super::rooms::{Occupancy, is_about_self};
use super::{Bot, RESOURCE};
use crate::diagnostics::Diagnostics;

/// Maximum number of stanzas that wait for the bot's reaction.
const MAX_QUEUED_STANZAS: usize = 256;
/// How often the bot tries to enter the rooms that it is missing from.
const JOIN_INTERVAL: Duration = Duration::from_secs(5);
/// How long the end of the session is waited for.
const END_TIMEOUT: Duration = Duration::from_secs(5);

/// A session's view of its bot. It does not keep a replaced version of the plug-in running.
pub(super) struct Profile {
    pub(super) user: BareJid,
    pub(super) name: Option<String>,
    pub(super) diagnostics: Arc<Diagnostics>,
    invited: Arc<Notify>,
}

impl Profile {
    pub(super) fn of(Bot { user, name, plugin, invited, .. }: Bot) -> Self {
        Profile { user, name, diagnostics: Arc::clone(&plugin.diagnostics), invited }
    }
}

/// The session could not begin, or the server has ended it.
pub(super) struct Ended;

/// Keeps the bot online until `stop`.
pub(super) async fn run(
    node: &Arc<NodeContext>,
    bot: &Profile,
    stop: impl Future<Output = ()>,
) -> Result<(), Ended> {
    let pressure = Arc::new(Pressure::new(node.bounds.mailbox_bytes.clone()));
    let outbox = Outbox::new(
        node.bounds.outbox_bytes.clone(),
        pressure,
        Framing::Tcp,
        node.metrics.presence_waiting(),
    );
    let outbox = Rc::new(outbox);

    let client = bot.user.with_resource_str(RESOURCE).map_err(|_| Ended)?;
    let resource = client.resource().to_owned();
    let (session, _) = bind(node, &bot.user, &resource, &outbox, None, SessionFeatures::default())
        .await
        .map_err(|error| {
            debug!(jid = %client, ?error, "a bot's session cannot begin");
            Ended
        })?;

    let (received, queued) = mpsc::channel(MAX_QUEUED_STANZAS);
    let result = tokio::select! {
        () = stop => Ok(()),
        () = read(node, &outbox, received) => Err(Ended),
        () = react(node, bot, &session, queued) => Err(Ended),
    };

    outbox.hang_up();
    // A node without a lease ends its sessions itself.
    drop(timeout(END_TIMEOUT, session.end(EndReason::ClientGone)).await);
    result
}

/// Empties the outbox, and queues the stanzas that need a reaction. Returns when the session has ended.
async fn read(node: &NodeContext, outbox: &Outbox, received: mpsc::Sender<Stanza>) {
    let mut bytes = Vec::new();
    // A closed outbox ends with the closing tag of the stream, which cannot be parsed.
    while outbox.take(&mut bytes).await && outbox.is_open() {
        outbox.written(bytes.len());
        let xml = [b"<stanzas>", std::mem::take(&mut bytes).as_slice(), b"</stanzas>"].concat();
        // The error is logged.
        let Ok(mut elements) = own_xml::read_element(&xml) else { continue };
        for stanza in elements.take_contents_as_children().filter_map(|element| Stanza::parse(element).ok()) {
            let is_from_room = stanza.from().is_some_and(|from| is_room(node, from));
            if is_from_room && is_about_self(&stanza) {
                // A flood of requests must not displace this, so it waits for its place.
                drop(received.send(stanza).await);
            } else if needs_response(&stanza, is_from_room) && received.try_send(stanza).is_err() {
                node.metrics.dropped(Dropped::MailboxFull);
            }
        }
        tokio::task::yield_now().await;
    }
}

fn needs_response(stanza: &Stanza, is_from_room: bool) -> bool {
    match stanza.kind() {
        Kind::Presence(PresenceType::Subscribe) | Kind::Iq(IqType::Get | IqType::Set) => true,
        // A room removes an occupant that responds to a message with an error.
        Kind::Message(MessageType::Chat | MessageType::Normal) => {
            !is_from_room && stanza.element().has_child("body", ns::CLIENT)
        }
        _ => false,
    }
}

async fn react(
    node: &NodeContext,
    bot: &Profile,
    session: &SessionHandle,
    mut queued: mpsc::Receiver<Stanza>,
) {
    // As for a client that fetches its messages (XEP-0013), presence does not empty the inbox.
    let effects = [Effect::Session(SessionChange::Fetches)].into();
    let mut work =
        Work { effects, elements: [Element::bare("presence", ns::CLIENT)].into(), ..Work::default() };
    let mut rooms = Occupancy::new(node, bot);
    let mut ticks = interval(JOIN_INTERVAL);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);

    loop {
        match session.advance(work).await {
            Ok(Progress::Done) => {}
            Ok(Progress::Waiting(future, rest)) => {
                work = rest;
                future.await.into_iter().rev().for_each(|effect| work.effects.push_front(effect));
                continue;
            }
            Ok(Progress::Ended) | Err(_) => return,
        }

        let elements = tokio::select! {
            Some(stanza) = queued.recv() => match is_about_self(&stanza) && stanza.from().is_some_and(|from| is_room(node, from)) {
                true => Vec::from_iter(rooms.update(&stanza).await),
                false => Vec::from_iter(response(bot, &stanza)),
            },
            () = bot.invited.notified() => rooms.joins(true).await,
            _ = ticks.tick() => rooms.joins(false).await,
        };
        work = Work { elements: elements.into(), ..Work::default() };
    }
}

/// PURE: the response to a stanza that [needs one](needs_response).
fn response(bot: &Profile, stanza: &Stanza) -> Option<Element> {
    let asks = |name, namespace| {
        stanza.payload().is_some_and(|it| it.is(name, namespace) && it.attr("node").is_none())
    };

    let response = match stanza.kind() {
        Kind::Presence(_) => Stanza::presence(
            PresenceType::Subscribed,
            bot.user.clone(),
            Some(stanza.from()?.to_bare().into()),
        ),
        Kind::Iq(IqType::Get) if asks("ping", ns::PING) => stanza.result(None),
        Kind::Iq(IqType::Get) if asks("query", ns::DISCO_INFO) => {
            let identity = Element::builder("identity", ns::DISCO_INFO)
                .set(name!("category"), "client")
                .set(name!("type"), "bot");
            let features = [ns::DISCO_INFO, ns::PING]
                .map(|var| Element::builder("feature", ns::DISCO_INFO).set(name!("var"), var));
            stanza.result(Some(
                Element::builder("query", ns::DISCO_INFO).append(identity).append_all(features).build(),
            ))
        }
        Kind::Iq(_) => stanza.error(StanzaCondition::ServiceUnavailable)?,
        Kind::Message(_) => {
            let text = "a bot gets only messages that the server can store: remove the hint no-store, or shorten the message";
            stanza.error(StanzaError::new(StanzaCondition::NotAcceptable, text))?
        }
    };

    Some(response.to_element())
}
