//! XEP-0160: Best Practices for Handling Offline Messages. This module announces the feature, and limits how many
//! messages an account leaves for strangers (XEP-0205 §4).
//!
//! `server/src/routing/stored_messages.rs` stores the messages for absent users. When a session becomes available,
//! `server/src/session/actor/offline_messages.rs` sends them.

use parking_lot::Mutex;

use althing_proto::jid::BareJid;
use althing_proto::ns;
use althing_proto::roster::Subscription;
use althing_proto::stanza::{Kind, StanzaCondition, StanzaError};

use super::{Feature, Module, Spec};
use crate::config::Config;
use crate::core::context::State;
use crate::core::effect::Effect;
use crate::core::module::Stage;
use crate::core::pipeline::{At, Packet, Pass, Verdict, View};
use crate::core::rate_limit::RateLimit;
use crate::routing::stored_messages::is_stored_offline;

/// The module.
pub(super) const MODULE: Offline = Offline;

const SPEC: Spec = Spec {
    name: "offline",
    document: "XEP-0160",
    version: "1.0.1",
    title: "Best Practices for Handling Offline Messages",
};

pub(super) struct Offline;

/// The messages that each account can still leave for strangers.
struct Allowances(Mutex<RateLimit<BareJid>>);

impl Module for Offline {
    fn spec(&self) -> Spec {
        SPEC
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
        state.add(Allowances(Mutex::new(RateLimit::new(1, 1))));
        Ok(())
    }

    fn preprocess(&self, packet: &Packet, view: &View<'_>) -> Verdict {
        let Some(sender) = sender_to_absent_stranger(packet, view) else { return Verdict::Pass };
        let per_hour = view.node.config().offline.to_strangers_per_hour;
        let mut allowances = view.node.state::<Allowances>().0.lock();
        allowances.set(per_hour, per_hour);
        if allowances.admit_as(sender.clone(), view.now) {
            return Verdict::Pass;
        }
        let text = "too many messages to absent users who are not your contacts: try again later";
        let answer = packet.stanza.error(StanzaError::new(StanzaCondition::ResourceConstraint, text));
        Verdict::Block(answer.map(Effect::Route).into_iter().collect())
    }
}

/// The sender, if the packet is a message that counts towards `offline.to_strangers_per_hour`.
fn sender_to_absent_stranger<'a>(packet: &Packet, view: &View<'a>) -> Option<&'a BareJid> {
    let (node, stanza) = (view.node, &packet.stanza);
    let session = view
        .session
        .filter(|_| matches!((&packet.pass, stanza.kind()), (Pass::Outbound, Kind::Message(_))))?;
    let to = stanza.to().filter(|_| node.config().offline.to_strangers_per_hour > 0)?;
    if to.node().is_none() || !node.serves(to.domain().as_str()) {
        return None;
    }
    let receiver = to.to_bare();
    if session.subscription(&receiver) != Subscription::None || receiver == *session.account() {
        return None;
    }
    let mut is_present = false;
    node.routes
        .visit_account(&receiver, &mut |jid, route| is_present |= route.priority >= Some(0) || **jid == *to);
    (!is_present && is_stored_offline(node, stanza) && !node.is_admin(session.jid()))
        .then(|| session.account())
}
