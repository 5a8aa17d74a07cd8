//! RFC 3921 §3: session establishment. It is obsolete, but old clients still request it. The request has no effect.

use althing_engine::core::pipeline::{At, Interest, Outcome, Packet, View};
use althing_proto::ns;

use super::{Module, Spec};

/// The module. The stream machine of RFC 6120 announces the feature, and marks it as optional.
pub(super) const MODULE: Session = Session;

pub(super) struct Session;

impl Module for Session {
    fn spec(&self) -> Spec {
        Spec {
            name: "session", document: "RFC 3921 §3", version: "", title: "Session Establishment (no-op)"
        }
    }

    fn interests(&self) -> &'static [Interest] {
        const { &[Interest::iq_set(ns::SESSION, At::SERVER.or(At::OWN_ACCOUNT))] }
    }

    fn process(&self, packet: &Packet, _: &View<'_>) -> Outcome {
        Outcome::reply(packet.stanza.result(None))
    }
}
