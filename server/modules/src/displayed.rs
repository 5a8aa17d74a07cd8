//! XEP-0490: Message Displayed Synchronization. Clients publish how far the user has read each chat. Instead of a request, a client
//! can add this to a message for the chat, such as a displayed marker (XEP-0333), and the server publishes it ("server assist").
//!
//! The server also publishes positions that it learns from markers and from the API. `inbox/read.rs` stores them.

use std::sync::Arc;

use futures_util::future::BoxFuture;
use tracing::warn;

use althing_base::rules::delivery_rules::{is_archived_in_room, is_receipt};
use althing_base::rules::privacy_rules::Decision;
use althing_engine::core::context::NodeContext;
use althing_engine::core::effect::{Effect, Later, Resumed};
use althing_engine::core::pipeline::{At, Interest, Outcome, Packet, Pass, Verdict, View};
use althing_engine::routing::drive;
use althing_engine::routing::messages::stored_messages::storage_policy;
use althing_engine::routing::rooms::is_room;
use althing_engine::session::state::SessionState;
use althing_proto::jid::BareJid;
use althing_proto::privacy::Kinds;
use althing_proto::stanza::{Kind, MessageType, Stanza};
use althing_proto::xml::Element;
use althing_storage::StorageError;

use super::inbox::read::{DISPLAYED, Reader, store_published};
use super::inbox::unread::marked_id;
use super::pubsub::{Request, publish};
use super::{Feature, Module, Spec, Stage};

/// The module.
pub(super) const MODULE: Displayed = Displayed;

/// §4.5.2.
const ASSIST: &str = "urn:xmpp:mds:server-assist:0";

pub(super) struct Displayed;

impl Module for Displayed {
    fn spec(&self) -> Spec {
        Spec {
            name: "displayed",
            document: "XEP-0490",
            version: "1.0.1",
            title: "Message Displayed Synchronization, with server assist",
        }
    }

    fn stages(&self) -> &'static [Stage] {
        &[Stage::Preprocess]
    }

    fn features(&self, view: &View<'_>) -> Vec<Feature> {
        let is_announced = view.node.config().pubsub.announce_server_assist;
        is_announced.then_some(Feature { var: ASSIST, at: At::OWN_ACCOUNT }).into_iter().collect()
    }

    /// §4.5.3: removes the element from a message of the client and publishes it. The receiver, the archive and carbon copies must
    /// not have it (§5.2).
    fn preprocess(&self, packet: &Packet, view: &View<'_>) -> Verdict {
        let is_sent = packet.pass == Pass::Outbound && matches!(packet.stanza.kind(), Kind::Message(_));
        if !is_sent {
            return Verdict::Pass;
        }
        let (Some(session), Some((displayed, stripped))) = (view.session, strip(&packet.stanza)) else {
            return follow_marker(&packet.stanza, view);
        };

        let stripped = Packet::new(stripped, Pass::Outbound);
        // This module is the first. It is skipped, or it would publish the message's marker as well.
        let mut effects = vec![Effect::Resume(Box::new(Resumed { packet: stripped, asked: 1 }))];
        if let Some(chat) = packet.stanza.to() {
            let request = Request::new(packet, session.account(), view);
            let node = Arc::clone(view.node);
            let user = session.account().clone();
            let chat = chat.as_str().to_owned();
            // Later messages of the client wait, so that the state of a chat only moves forward.
            effects.push(Effect::Later(Later(Box::pin(async move {
                let later = store_published(&node, &user, &chat, &displayed).await.unwrap_or_else(|error| {
                    warn!(jid = %user, %error, "cannot store a read position: unread counts may be wrong");
                    None
                });
                let displayed = later.unwrap_or(displayed);
                publish::publish_privately(&request, DISPLAYED, chat, &displayed).await
            }))));
        }
        Verdict::Block(effects)
    }

    fn interests(&self) -> &'static [Interest] {
        const { &[Interest::message(At::SERVER)] }
    }

    /// Accepts a marker for one of the domain's notices. Other messages to a domain get an error.
    fn process(&self, packet: &Packet, _: &View<'_>) -> Outcome {
        let message = packet.stanza.element();
        if marked_id(message).is_some() && is_receipt(message) {
            Outcome::Done(Vec::new())
        } else {
            Outcome::Pass
        }
    }
}

/// Moves the sender's read position to the message that its marker names (XEP-0333).
fn follow_marker(message: &Stanza, view: &View<'_>) -> Verdict {
    let (Some(id), Some(from), Some(to)) = (marked_id(message.element()), message.from(), message.to())
    else {
        return Verdict::Pass;
    };

    let node = Arc::clone(view.node);
    let user = from.to_bare();
    let with = to.to_bare();
    let is_conversation = match message.kind() {
        Kind::Message(MessageType::Groupchat) => is_room(&node, to),
        Kind::Message(MessageType::Chat | MessageType::Normal) => !is_room(&node, to),
        _ => false,
    };
    let is_of_user = user.node().is_some() && node.serves(user.domain().as_str());
    let is_redundant = view.session.is_some_and(|session| is_marker_enough(&node, session, message, &with));
    if !is_conversation || !is_of_user || is_redundant {
        return Verdict::Pass;
    }

    let id = id.to_owned();
    let is_of_application = view.session.is_none();
    Verdict::Later(Box::pin(async move {
        match mark_read(&node, &user, &with, Mark::Id(&id)).await {
            Ok(_) => {}
            // The application gets an error, and retries.
            Err(_) if is_of_application => return Verdict::Block(Vec::new()),
            Err(error) => warn!(
                jid = %user,
                %error,
                "cannot store a read position: unread counts may be wrong"
            ),
        }
        Verdict::Pass
    }))
}

/// Whether a client's marker does everything that a stored position would: it stays in the archive as long as its message, the
/// user's other devices see it, and no message is left pending. Phones mark every message, so this case must cost no commit.
fn is_marker_enough(node: &NodeContext, session: &SessionState, marker: &Stanza, with: &BareJid) -> bool {
    // A refused marker reaches no archive.
    if session.decide(with, Kinds::outbound(marker.kind())) != Decision::Allow {
        return false;
    }
    if is_room(node, with) {
        // The room reports the marker as activity to the user's sessions that have not joined. If it is too large to archive
        // markers, or the user has no voice, it stores the position itself.
        return is_archived_in_room(marker.element()) && session.occupancy(with).is_some();
    }
    let gets_pending = session.presence().and_then(Stanza::priority) >= Some(0) && !session.fetches();
    let has_archive = node.config().settings_of(session.account().domain().as_str()).archive;
    gets_pending && has_archive && with.node().is_some() && storage_policy(node, marker).archive
}

/// The message up to which a conversation is read.
#[derive(Debug, Clone, Copy)]
pub enum Mark<'a> {
    /// The last message.
    Last,
    /// The message with this archive id, or a recent chat message to which its sender gave this id.
    Id(&'a str),
}

/// The result of [`mark_read`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Marked {
    /// The position has moved forward.
    Moved,
    /// The position stays.
    Unchanged,
    /// The conversation has no such message.
    NoMessage,
}

/// Stores a read position, and publishes it if it has moved.
///
/// # Errors
/// The store is unavailable.
pub fn mark_read<'a>(
    node: &'a Arc<NodeContext>,
    user: &'a BareJid,
    with: &'a BareJid,
    mark: Mark<'a>,
) -> BoxFuture<'a, Result<Marked, StorageError>> {
    Box::pin(async move {
        let reader = Reader::new(node, user, with);
        let message = match mark {
            Mark::Last => reader.find_last().await?,
            Mark::Id(id) => reader.find_marked(id).await?,
        };
        let Some(message) = message else { return Ok(Marked::NoMessage) };
        if !reader.advance(message.id).await? {
            return Ok(Marked::Unchanged);
        }
        let payload = reader.payload_for(&message);
        let request = Request::of_owner(node, user);
        let effects = publish::publish_privately(&request, DISPLAYED, with.to_string(), &payload).await;
        Box::pin(drive(node, effects)).await;
        Ok(Marked::Moved)
    })
}

/// PURE: the displayed state in a message, and the message without it.
fn strip(message: &Stanza) -> Option<(Element, Stanza)> {
    let displayed = message.element().get_child("displayed", DISPLAYED)?.clone();
    let without = |message: &Stanza| {
        let mut element = message.element().clone();
        while element.remove_child("displayed", DISPLAYED).is_some() {}
        Stanza::from_parts(message.kind(), message.from().cloned(), message.to().cloned(), element)
    };
    let stripped = match message.original() {
        Some(original) => without(message).with_original(without(original)),
        None => without(message),
    };
    Some((displayed, stripped))
}
