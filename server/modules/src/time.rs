//! XEP-0202: Entity Time. The server answers with its time in UTC.

use althing_engine::core::pipeline::{At, Interest, Outcome, Packet, View};
use althing_proto::ns;
use althing_proto::xml::Element;

use super::{Feature, Module, Spec};

/// The module.
pub(super) const MODULE: Time = Time;

pub(super) struct Time;

impl Module for Time {
    fn spec(&self) -> Spec {
        Spec { name: "time", document: "XEP-0202", version: "2.0", title: "Entity Time" }
    }

    fn interests(&self) -> &'static [Interest] {
        const { &[Interest::iq_get(ns::TIME, At::SERVER)] }
    }

    fn features(&self, _: &View<'_>) -> Vec<Feature> {
        vec![Feature { var: ns::TIME, at: At::SERVER }]
    }

    fn process(&self, packet: &Packet, view: &View<'_>) -> Outcome {
        // The users are in many time zones, so the time zone of the server has no meaning for them.
        let time = Element::builder("time", ns::TIME)
            .append(Element::builder("tzo", ns::TIME).append("+00:00"))
            .append(Element::builder("utc", ns::TIME).append(view.now.to_xep0082()))
            .build();
        Outcome::reply(packet.stanza.result(Some(time)))
    }
}
