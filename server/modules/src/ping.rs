//! XEP-0199: XMPP Ping. The server, its services and the own account answer. `server/net/src/connection/silence.rs` sends pings to silent clients.

use althing_engine::core::pipeline::{At, Interest, Outcome, Packet, View};
use althing_proto::ns;

use super::{Feature, Module, Spec};

/// The module.
pub(super) const MODULE: Ping = Ping;

/// The places that answer: the server and its services (§4.2), and the own account if the ping has no `to` (§4.1).
const ANSWERS: At = At::SERVER.or(At::SERVICE).or(At::OWN_ACCOUNT);

pub(super) struct Ping;

impl Module for Ping {
    fn spec(&self) -> Spec {
        Spec { name: "ping", document: "XEP-0199", version: "2.0.1", title: "XMPP Ping" }
    }

    fn interests(&self) -> &'static [Interest] {
        const { &[Interest::iq_get(ns::PING, ANSWERS)] }
    }

    fn features(&self, _: &View<'_>) -> Vec<Feature> {
        vec![Feature { var: ns::PING, at: ANSWERS }]
    }

    fn process(&self, packet: &Packet, _: &View<'_>) -> Outcome {
        Outcome::reply(packet.stanza.result(None))
    }
}
