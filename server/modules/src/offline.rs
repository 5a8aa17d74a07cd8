//! XEP-0160: Best Practices for Handling Offline Messages. This module announces the feature, and limits to how many
//! strangers an account writes (XEP-0205 §4).
//!
//! `server/engine/src/routing/messages/stored_messages.rs` stores the messages for absent users. When a session becomes available,
//! `server/engine/src/session/delivery.rs` sends them.

use std::collections::HashSet;
use std::hash::BuildHasher as _;
use std::time::Duration;

use parking_lot::Mutex;

use althing_base::config::Config;
use althing_base::runtime::clock::Stopwatch;
use althing_base::runtime::rate_limit::{Limiter, Rate};
use althing_engine::core::context::State;
use althing_engine::core::effect::Effect;
use althing_engine::core::module::Stage;
use althing_engine::core::pipeline::{At, Packet, Pass, Verdict, View};
use althing_engine::core::why::{Event, Reason};
use althing_engine::routing::messages::waiting_messages::is_stored_offline;
use althing_engine::routing::rooms::subscription_requests::as_invitation;
use althing_proto::jid::BareJid;
use althing_proto::ns;
use althing_proto::roster::Subscription;
use althing_proto::stanza::{Kind, StanzaCondition, StanzaError};

use super::{Feature, Module, Spec};

/// The module.
pub(super) const MODULE: Offline = Offline;

pub(super) struct Offline;

/// A conversation is remembered this long after its last message, and at most twice as long.
const CONVERSATION_TIMEOUT: Duration = Duration::from_hours(1);
/// Maximum number of conversations in each of the two sets of [`Conversations`].
const MAX_CONVERSATIONS: usize = 100_000;

/// The conversations of this node's users with strangers, by a hash of both addresses.
#[derive(Default)]
struct Conversations {
    /// How many more each account can begin.
    allowances: Limiter,
    /// Those with a message since `since`, and those of the period before.
    current: HashSet<u64>,
    previous: HashSet<u64>,
    since: Stopwatch,
}

impl Conversations {
    /// Whether `sender` may write in a conversation: it has begun, or the sender can begin another one.
    fn admit(&mut self, conversation: u64, sender: &BareJid, per_hour: u32) -> bool {
        if self.current.len() >= MAX_CONVERSATIONS || self.since.elapsed() >= CONVERSATION_TIMEOUT {
            (self.previous, self.since) = (std::mem::take(&mut self.current), Stopwatch::default());
        }
        if self.current.contains(&conversation) {
            return true;
        }
        let rate = Rate::per_hour(per_hour, per_hour);
        let is_admitted = self.previous.remove(&conversation) || self.allowances.admit(sender, rate);
        is_admitted && self.current.insert(conversation)
    }
}

impl Module for Offline {
    fn spec(&self) -> Spec {
        Spec {
            name: "offline",
            document: "XEP-0160",
            version: "1.0.1",
            title: "Best Practices for Handling Offline Messages",
        }
    }

    /// §4: announces the feature if offline messages are stored.
    fn features(&self, view: &View<'_>) -> Vec<Feature> {
        let offered = view.node.config().offline.enabled;
        offered.then_some(Feature { var: ns::OFFLINE, at: At::SERVER }).into_iter().collect()
    }

    fn stages(&self) -> &'static [Stage] {
        &[Stage::Preprocess]
    }

    fn start(&self, _: &Config, state: &mut State) -> anyhow::Result<()> {
        state.add(Mutex::new(Conversations::default()));
        Ok(())
    }

    fn preprocess(&self, packet: &Packet, view: &View<'_>) -> Verdict {
        let node = view.node;
        let per_hour = view.node.config().offline.strangers_per_hour;
        let Some((sender, receiver)) = to_stranger(packet, view) else { return Verdict::Pass };
        if per_hour == 0 {
            return Verdict::Pass;
        }

        let conversation = node.seen_keys.hash_one((sender.as_str(), receiver.as_str()));
        if node.state::<Mutex<Conversations>>().lock().admit(conversation, sender, per_hour) {
            return Verdict::Pass;
        }

        let event = Event::stanza(Reason::StrangerLimit, &packet.stanza);
        node.record(event.detail("offline.strangers_per_hour").answered());
        let text = "you have messaged too many users who are not your contacts: try again later";
        let answer = packet.stanza.error(StanzaError::new(StanzaCondition::ResourceConstraint, text));
        Verdict::Block(answer.map(Effect::Route).into_iter().collect())
    }
}

/// Sender and receiver, if the packet is a message that counts towards `offline.strangers_per_hour`. Whether the receiver has
/// a session must not matter: a refusal would tell it. A request to subscribe the receiver to a room counts too.
fn to_stranger<'a>(packet: &Packet, view: &View<'a>) -> Option<(&'a BareJid, BareJid)> {
    let (Pass::Outbound, Some(session)) = (&packet.pass, view.session) else { return None };
    let node = view.node;
    let invitation = as_invitation(&node.config(), &packet.stanza);
    let stanza = invitation.as_ref().unwrap_or(&packet.stanza);
    if !matches!(stanza.kind(), Kind::Message(_)) {
        return None;
    }

    let receiver =
        stanza.to().filter(|to| to.node().is_some() && node.serves(to.domain().as_str()))?.to_bare();
    let is_stranger = session.subscription(&receiver) == Subscription::None && receiver != *session.account();
    (is_stranger && is_stored_offline(node, stanza) && !node.is_admin(session.jid()))
        .then(|| (session.account(), receiver))
}
