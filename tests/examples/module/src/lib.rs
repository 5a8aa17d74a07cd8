//! An example of a module in another crate: house rules, with all four stages of the pipeline.

use althing_engine::core::module::{Feature, Module, Spec, Stage};
use althing_engine::core::pipeline::{At, Interest, Outcome, Packet, Pass, Verdict, View, refusal};
use althing_proto::ns;
use althing_proto::stanza::{Kind, MessageType, Stanza, StanzaCondition};
use althing_proto::xml::Element;

/// The namespace of the module's elements.
pub const NAMESPACE: &str = "urn:example:house-rules";
/// The text of the rules.
pub const RULES: &str = "Please do not shout.";

/// The module.
#[derive(Debug)]
pub struct HouseRules;

/// The text of a message. Errors have none, so that they never cause a response.
fn body(stanza: &Stanza) -> Option<String> {
    match stanza.kind() {
        Kind::Message(kind) if kind != MessageType::Error => {
            stanza.element().get_child("body", ns::CLIENT).map(Element::text)
        }
        _ => None,
    }
}

impl Module for HouseRules {
    fn spec(&self) -> Spec {
        Spec { name: "house_rules", document: NAMESPACE, version: "1.0", title: "House Rules" }
    }

    fn interests(&self) -> &'static [Interest] {
        const { &[Interest::iq_get(NAMESPACE, At::SERVER)] }
    }

    fn stages(&self) -> &'static [Stage] {
        &[Stage::Preprocess, Stage::Postprocess, Stage::Filter]
    }

    fn features(&self, _: &View<'_>) -> Vec<Feature> {
        vec![Feature { var: NAMESPACE, at: At::SERVER }]
    }

    /// Refuses a client's message that shouts.
    fn preprocess(&self, packet: &Packet, _: &View<'_>) -> Verdict {
        if packet.pass == Pass::Outbound && body(&packet.stanza).is_some_and(|text| text.contains("!!!")) {
            return Verdict::Block(refusal(packet, StanzaCondition::PolicyViolation));
        }
        Verdict::Pass
    }

    /// Responds to a request for the rules.
    fn process(&self, packet: &Packet, _: &View<'_>) -> Outcome {
        let rules = Element::builder("rules", NAMESPACE).append(RULES).build();
        Outcome::reply(packet.stanza.result(Some(rules)))
    }

    /// Replies to a message for the server that no other module has handled.
    fn postprocess(&self, packet: &Packet, _: &View<'_>) -> Outcome {
        if packet.pass != Pass::Server || body(&packet.stanza).is_none() {
            return Outcome::Pass;
        }
        let text = Element::builder("body", ns::CLIENT).append(RULES).build();
        let message = Element::builder("message", ns::CLIENT).append(text).build();
        let (from, to) = (packet.stanza.to().cloned(), packet.stanza.from().cloned());
        Outcome::reply(Stanza::from_parts(Kind::Message(MessageType::Normal), from, to, message))
    }

    /// Silently discards stanzas that are marked as advertisements.
    fn filter(&self, stanza: &Stanza, _: &View<'_>) -> bool {
        !stanza.element().has_child("advertisement", NAMESPACE)
    }
}
