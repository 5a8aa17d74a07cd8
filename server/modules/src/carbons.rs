//! XEP-0280: Message Carbons. Creates copies of the messages that a client sends, and decides which copies a session
//! accepts. The rules are in `core/message_entry.rs`. Others create the remaining copies:
//!
//! * `routing/router.rs` copies received messages that are not stored, when it selects the receiving sessions.
//! * Sessions copy stored messages after the commit (`core/message_entry.rs`).
//!
//! A copy is sent to every other resource, and the session there discards it if its client has not enabled carbons. So the route
//! table need not contain this setting. Copies are delivered like all messages: in order, and also to a stream that is being
//! resumed. They are not stored. `<private/>` stays in the message, because the receiver may see it (§9).

use std::hash::BuildHasher;

use althing_base::metrics::Dropped;
use althing_base::rules::delivery_rules::is_of_account;
use althing_base::rules::privacy_rules::Decision;
use althing_engine::core::context::NodeContext;
use althing_engine::core::effect::{Effect, SessionChange};
use althing_engine::core::message_entry::{CopyDirection, copied, copies, is_eligible};
use althing_engine::core::pipeline::{At, Effects, Interest, Outcome, Packet, Pass, Verdict, View};
use althing_engine::routing::messages::stored_messages::is_stored;
use althing_engine::session::state::SessionState;
use althing_proto::jid::Jid;
use althing_proto::privacy::Kinds;
use althing_proto::stanza::{Kind, MessageType, Stanza, StanzaCondition, StanzaError};
use althing_proto::{jid, ns};

use super::{Feature, Module, Spec, Stage};

/// The module.
pub(super) const MODULE: Carbons = Carbons;

/// §6.2: the server follows all recommended rules.
const RULES: &str = "urn:xmpp:carbons:rules:0";

pub(super) struct Carbons;

impl Module for Carbons {
    fn spec(&self) -> Spec {
        Spec { name: "carbons", document: "XEP-0280", version: "1.0.1", title: "Message Carbons" }
    }

    fn stages(&self) -> &'static [Stage] {
        &[Stage::Preprocess]
    }

    fn interests(&self) -> &'static [Interest] {
        const {
            &[
                Interest::iq_set(ns::CARBONS, At::OWN_ACCOUNT.or(At::OTHER_ACCOUNT).or(At::SERVER)),
                Interest::message(At::OUTBOUND.or(At::INBOUND)),
            ]
        }
    }

    fn features(&self, _: &View<'_>) -> Vec<Feature> {
        [ns::CARBONS, RULES].map(|var| Feature { var, at: At::SERVER }).into()
    }

    /// Discards copies that the session does not accept.
    fn preprocess(&self, packet: &Packet, view: &View<'_>) -> Verdict {
        let (Pass::Inbound, Some(session)) = (&packet.pass, view.session) else {
            return Verdict::Pass;
        };
        let Some((way, original)) = copied(&packet.stanza) else { return Verdict::Pass };
        if !session.wants_carbons() {
            view.node.metrics.dropped(Dropped::Rule);
            return Verdict::Block(Vec::new());
        }

        // The privacy list of this session applies to the copy too. The session that got the message may use another list.
        if way == CopyDirection::Received
            && let Some(from) = original.attr("from").and_then(|from| jid::parse(from).ok())
            && session.decide(&from, Kinds::inbound(packet.stanza.kind())) != Decision::Allow
        {
            view.node.metrics.dropped(Dropped::Blocked);
            return Verdict::Block(Vec::new());
        }
        Verdict::Pass
    }

    fn process(&self, packet: &Packet, view: &View<'_>) -> Outcome {
        let Some(session) = view.session else { return Outcome::Pass };
        match packet.pass {
            Pass::Outbound => sent(&packet.stanza, session, view.node),
            Pass::Inbound => received_error(&packet.stanza, session, view.node),
            Pass::Server | Pass::Account(_) => asked(packet),
            Pass::Service(_) | Pass::RoomService => Outcome::Pass,
        }
    }
}

/// §4, §5: enables or disables copies for the client. It is not an error to do this twice (§10.1).
fn asked(packet: &Packet) -> Outcome {
    if packet.at() != At::OWN_ACCOUNT {
        return Outcome::refuse(packet, StanzaCondition::NotAllowed);
    }
    let enabled = match packet.stanza.payload().map(|payload| payload.name()) {
        Some("enable") => true,
        Some("disable") => false,
        _ => {
            let text = "neither <enable/> nor <disable/>";
            return Outcome::refuse(packet, StanzaError::new(StanzaCondition::BadRequest, text));
        }
    };
    Outcome::Done(vec![
        Effect::Session(SessionChange::Carbons(enabled)),
        Effect::Route(packet.stanza.result(None)),
    ])
}

/// §8: copies a message of the client to the other resources of its account.
fn sent(stanza: &Stanza, session: &SessionState, node: &NodeContext) -> Outcome {
    let account = session.account();
    // A message to the own account is copied when it is received, so that each resource gets it once.
    let Some(to) = stanza.to() else { return Outcome::Pass };
    if is_of_account(to, account) || !is_eligible(stanza, CopyDirection::Sent) {
        return Outcome::Pass;
    }

    let mut effects = Effects::new();
    // Stored messages are copied after the commit, in the order of the store (`server/engine/src/core/message_entry.rs`).
    if has_other_session(session, node) && !is_stored(node, stanza) {
        effects = copies(&*node.routes, stanza, CopyDirection::Sent, account, |jid, _| jid == session.jid());
    }

    // The message is routed last. If this fails at once, the session already knows that the message was copied, and
    // copies the error too (§6.1).
    effects.extend(hash(to, stanza, node).map(|hash| Effect::Session(SessionChange::Copied(hash))));
    effects.push(Effect::Route(stanza.clone()));
    Outcome::Done(effects)
}

fn has_other_session(session: &SessionState, node: &NodeContext) -> bool {
    let mut count = 0;
    node.routes.visit_account(session.account(), &mut |_, _| count += 1);
    count > 1
}

/// §6.1: copies an error if the message that it answers was copied.
fn received_error(stanza: &Stanza, session: &SessionState, node: &NodeContext) -> Outcome {
    let (Kind::Message(MessageType::Error), Some(from)) = (stanza.kind(), stanza.from()) else {
        return Outcome::Pass;
    };
    if copied(stanza).is_some() || !hash(from, stanza, node).is_some_and(|hash| session.was_copied(hash)) {
        return Outcome::Pass;
    }

    let mut effects = vec![Effect::Deliver(stanza.clone())];
    let own = |jid: &_, _| jid == session.jid();
    effects.extend(copies(&*node.routes, stanza, CopyDirection::Received, session.account(), own));
    Outcome::Done(effects)
}

/// Returns a hash that is the same for a message and the error that answers it: of the message's id and the bare JID of
/// its receiver, because another resource of the receiver may answer.
fn hash(peer: &Jid, stanza: &Stanza, node: &NodeContext) -> Option<u64> {
    let bare = peer.as_str().split('/').next();
    stanza.id().map(|id| node.seen_keys.hash_one((bare, id)))
}
