//! Receipts of clients for each message, in the namespace `urn:althing:receipts:0`. A message stays in the store until
//! its receipt arrives. Without a receipt, it is sent again, and the session ends after a timeout. Off by default
//! (`receipts.enabled`), because XEP-0198 does the same between a client and its server, and XEP-0184 from end to end.
//!
//! | sender | stanza |
//! |---|---|
//! | client | `<iq type='set' id='1'><enable xmlns='urn:althing:receipts:0'/></iq>` |
//! | server | `<iq type='result' id='1'><enabled xmlns='urn:althing:receipts:0' validity='10' repeat='3'/></iq>`, in seconds |
//! | server | messages with a `<stanza-id/>` (XEP-0359), and again after `repeat` if there is no receipt |
//! | client | `<message><received xmlns='urn:althing:receipts:0' id=''/>…</message>` |
//! | server | after `validity`, the stream error `connection-timeout`; messages without a receipt stay pending |
//!
//! The `id` in a receipt is the one in the `<stanza-id/>` of the message. A message with receipts has no `to`, or the
//! client's own account or server.
//!
//! With `receipts.legacy_crs`, a message or IQ of type `crs` without content is a receipt too. It has the `id` of the message.

use althing_engine::core::context::NodeContext;
use althing_engine::core::effect::{Effect, Receipt, SessionChange};
use althing_engine::core::pipeline::{At, Interest, Outcome, Packet, Pass, View};
use althing_engine::routing::messages::stored_messages;
use althing_engine::session::state::SessionState;
use althing_proto::jid::Jid;
use althing_proto::stanza::{Kind, StanzaCondition, StanzaError};
use althing_proto::stanza_id::StanzaId;
use althing_proto::xml::build::BuilderExt;
use althing_proto::xml::{Element, name};

use super::{Feature, Module, Spec};

/// The namespace.
const RECEIPTS: &str = "urn:althing:receipts:0";

/// The module.
pub(super) const MODULE: Receipts = Receipts;

pub(super) struct Receipts;

impl Module for Receipts {
    fn spec(&self) -> Spec {
        Spec { name: "receipts", document: RECEIPTS, version: "", title: "Per-message client receipts" }
    }

    fn interests(&self) -> &'static [Interest] {
        const {
            let accounts = At::OWN_ACCOUNT.or(At::OTHER_ACCOUNT);
            &[Interest::iq_set(RECEIPTS, accounts), Interest::message(At::OUTBOUND)]
        }
    }

    fn features(&self, view: &View<'_>) -> Vec<Feature> {
        let config = view.node.config();
        let somewhere = config.offline.enabled && config.messages.commits_somewhere(&config.xmpp.domains);
        let is_on = config.receipts.enabled && somewhere;
        is_on.then_some(Feature { var: RECEIPTS, at: At::SERVER }).into_iter().collect()
    }

    fn process(&self, packet: &Packet, view: &View<'_>) -> Outcome {
        let Some(session) = view.session else { return Outcome::Pass };
        match (packet.stanza.kind(), &packet.pass) {
            (Kind::Message(_), Pass::Outbound) => match receipts(packet, session, view.node) {
                Some(receipts) => Outcome::Done(receipts.into_iter().map(given).collect()),
                None => Outcome::Pass,
            },
            (Kind::Iq(_), Pass::Account(_)) if is_on(view.node) => enable(packet, view.node),
            _ => Outcome::Pass,
        }
    }
}

fn given(receipt: Receipt) -> Effect {
    Effect::Session(SessionChange::Receipt(receipt))
}

/// Whether clients can enable receipts. Messages must stay in the store until a client has received them.
fn is_on(node: &NodeContext) -> bool {
    node.config().receipts.enabled && stored_messages::has_inbox(node)
}

fn enable(packet: &Packet, node: &NodeContext) -> Outcome {
    if packet.at() != At::OWN_ACCOUNT {
        return Outcome::refuse(packet, StanzaCondition::Forbidden);
    }
    if packet.stanza.payload().is_none_or(|payload| payload.name() != "enable") {
        return Outcome::refuse(packet, StanzaError::new(StanzaCondition::BadRequest, "no <enable/>"));
    }
    let config = node.config();
    let enabled = Element::builder("enabled", RECEIPTS)
        .set(name!("validity"), config.receipts.validity_s.to_string())
        .set(name!("repeat"), config.receipts.repeat_s.to_string());
    let answer = packet.stanza.result(Some(enabled.build()));
    Outcome::Done(vec![Effect::Session(SessionChange::GivesReceipts), Effect::Route(answer)])
}

/// Returns the receipts in a message, or `None` if it contains none. Receipts without a valid id are ignored.
fn receipts(packet: &Packet, session: &SessionState, node: &NodeContext) -> Option<Vec<Receipt>> {
    let message = packet.stanza.element();
    let config = node.config();
    if config.receipts.legacy_crs
        && message.attr("type") == Some("crs")
        && message.children().next().is_none()
    {
        let name = packet.stanza.id().filter(|name| !name.is_empty());
        return Some(name.map(|name| Receipt::Name(name.to_owned())).into_iter().collect());
    }
    if !session.gives_receipts() || !packet.stanza.to().is_none_or(|to| is_own(to, session)) {
        return None;
    }
    let mut received = message.children().filter(|child| child.is("received", RECEIPTS)).peekable();
    received.peek()?;
    let id = |child: &Element| child.attr("id")?.parse::<StanzaId>().ok();
    Some(received.filter_map(id).map(Receipt::Id).collect())
}

fn is_own(to: &Jid, session: &SessionState) -> bool {
    to.as_str() == session.account().as_str()
        || (to.node().is_none() && to.domain() == session.account().domain())
}
