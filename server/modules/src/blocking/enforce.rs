//! Applies privacy lists to stanzas: may the stanza be sent, and may it be delivered (XEP-0191 §3.3, XEP-0016 §2.14)?
//!
//! The list of the sender is checked in the sender's session, and the list of the receiver in each of the receiving
//! sessions. Sessions keep their lists in memory, so a check takes a few look-ups. If the server acts for an account
//! without a session, it checks the list in the store. Broadcast presence is not checked here, because it is not
//! created for blocked contacts (`core/session/privacy.rs`).

use std::sync::Arc;

use althing_base::rules::delivery_rules::{Rule, is_chat_state};
use althing_base::rules::privacy_rules::Decision;
use althing_engine::core::context::NodeContext;
use althing_engine::core::effect::Effect;
use althing_engine::core::pipeline::{Effects, Packet, Pass, Verdict, View};
use althing_engine::core::why::{Event, Reason};
use althing_engine::routing::messages::waiting_messages;
use althing_engine::routing::rooms::subscription_requests::as_invitation;
use althing_engine::session::state::SessionState;
use althing_proto::jid::{BareJid, Jid};
use althing_proto::ns;
use althing_proto::privacy::Kinds;
use althing_proto::stanza::{
    ErrorType, IqType, Kind, MessageType, PresenceType, StanzaCondition, StanzaError,
};
use althing_proto::xml::Element;
use althing_storage::CheckPeer;

use crate::disco;
use crate::roster::storage_failed;

/// Decides whether a packet passes.
pub(super) fn decide(packet: &Packet, view: &View<'_>) -> Verdict {
    match (&packet.pass, view.session) {
        (Pass::Outbound, Some(session)) => outbound(packet, session, view.node),
        (Pass::Inbound, Some(session)) => inbound(packet, session, view.node),
        (Pass::Account(account), _) => for_account(packet, account, view.node),
        _ => Verdict::Pass,
    }
}

/// Decides whether the packet may be sent. If not, the client gets an error, unless it must not be answered with one.
fn outbound(packet: &Packet, session: &SessionState, node: &NodeContext) -> Verdict {
    let Some(to) = packet.stanza.to() else { return Verdict::Pass };
    let mut error =
        StanzaError { error_type: ErrorType::Cancel, ..StanzaError::from(StanzaCondition::NotAcceptable) };
    let mut decision = session.decide(to, Kinds::outbound(packet.stanza.kind()));
    if decision == Decision::Allow
        && let Some(invitation) = as_invitation(&node.config(), &packet.stanza)
        && let Some(invitee) = invitation.to()
    {
        decision = session.decide(invitee, Kinds::outbound(invitation.kind()));
    }

    let event = match decision {
        Decision::Allow => return Verdict::Pass,
        Decision::Deny => {
            Event::stanza(Reason::OwnPrivacyListDenied, &packet.stanza).detail(list_of(session))
        }
        Decision::Block => {
            error.application = Some(Box::new(Element::bare("blocked", ns::BLOCKING_ERRORS)));
            Event::stanza(Reason::RecipientBlocked, &packet.stanza)
        }
    };
    let answer = packet.stanza.error(error);
    node.record(event.answered_if(answer.is_some()));

    let Some(answer) = answer else { return Verdict::Block(Vec::new()) };
    node.metrics.stanza_error(StanzaCondition::NotAcceptable);
    // The error is not routed. It comes from the blocked contact, so the inbound pass would discard it.
    Verdict::Block(vec![Effect::Deliver(answer)])
}

/// Decides whether the packet may be delivered to the client of this session.
fn inbound(packet: &Packet, session: &SessionState, node: &NodeContext) -> Verdict {
    let Some(from) = packet.stanza.from() else { return Verdict::Pass };
    let has_active_list = session.active_list().is_some();
    let event = match session.decide(from, Kinds::inbound(packet.stanza.kind())) {
        Decision::Allow => return Verdict::Pass,
        // The block list is a part of the default list.
        Decision::Block if !has_active_list => Event::stanza(Reason::SenderBlocked, &packet.stanza),
        Decision::Block | Decision::Deny => {
            Event::stanza(Reason::PrivacyListDenied, &packet.stanza).detail(list_of(session))
        }
    };
    if answers(packet, session, node) {
        return Verdict::Block(blocked(packet, node, event));
    }

    // The session that answers records the decision of the default list, so that a message counts once.
    node.record(event.routine_if(!has_active_list));
    Verdict::Block(Vec::new())
}

/// Which privacy list applies to the session, as the detail of a record.
fn list_of(session: &SessionState) -> &'static str {
    if session.active_list().is_some() { "active" } else { "default" }
}

/// Whether this session answers a packet that it has blocked. A message to the bare JID can reach several sessions
/// (RFC 6121 §8.5.2.1.1), but its sender must get only one answer. It comes from the session with the highest priority,
/// or from the oldest of these.
fn answers(packet: &Packet, session: &SessionState, node: &NodeContext) -> bool {
    if packet.stanza.to().is_some_and(|to| to.as_str() == session.jid().as_str()) {
        return true;
    }
    let mut top: Option<(i8, althing_cluster::routes::BindIndex)> = None;
    node.routes.visit_account(session.account(), &mut |_, route| {
        if let Some(priority) = route.priority
            && top.is_none_or(|(most, first)| priority > most || (priority == most && route.index < first))
        {
            top = Some((priority, route.index));
        }
    });
    top.is_none_or(|(_, first)| first == session.index())
}

/// Returns the answer to a blocked sender: the same as if the user were absent. The rules for absent users decide it,
/// so the two answers differ only for a room of another server. A headline, for example, is discarded without an answer in both cases.
fn blocked(packet: &Packet, node: &NodeContext, event: Event<'_>) -> Effects {
    if let Some(answer) = disco::answer_for_unknown_account(packet) {
        return vec![Effect::Route(answer)];
    }
    let is_from_remote_room = packet.stanza.kind() == Kind::Message(MessageType::Groupchat)
        && packet.stanza.from().is_some_and(|from| node.is_remote(from));
    let refused = match waiting_messages::rule_without_sessions(&packet.stanza) {
        _ if is_chat_state(&packet.stanza) => false,
        // A room removes an occupant whose server answers with an error (XEP-0045 §18.1.2).
        _ if is_from_remote_room => false,
        Rule::Bounce => true,
        // A message that would be stored for an absent user is discarded. The sender sees no difference.
        Rule::StoreForLater => !waiting_messages::is_stored_offline(node, &packet.stanza),
        // Requests to the account are refused, even if the server itself would answer them.
        Rule::ToAccount => matches!(packet.stanza.kind(), Kind::Iq(IqType::Get | IqType::Set)),
        _ => false,
    };
    let told = refused.then(|| packet.stanza.error(StanzaCondition::ServiceUnavailable));
    let answer = told.flatten();
    node.record(event.answered_if(answer.is_some()));
    answer.map(Effect::Route).into_iter().collect()
}

/// Decides whether the server may process the packet for the account. The store checks the default list (XEP-0016 §2.2 rule 2).
fn for_account(packet: &Packet, account: &BareJid, node: &Arc<NodeContext>) -> Verdict {
    let kind = packet.stanza.kind();
    let is_checked = match kind {
        Kind::Iq(IqType::Get | IqType::Set) | Kind::Message(_) => true,
        // The server ignores answers to an account. For a probe, the list is checked when the probe is answered.
        Kind::Iq(_) | Kind::Presence(PresenceType::Probe) => false,
        Kind::Presence(_) => true,
    };
    let Some(from) = packet.stanza.from() else { return Verdict::Pass };
    if !is_checked || packet.is_from_account(account) || is_server(from, account) {
        return Verdict::Pass;
    }

    let node = Arc::clone(node);
    let account = account.clone();
    let packet = packet.clone();
    let from = from.clone();
    Verdict::Later(Box::pin(async move {
        match node.storage.ask(CheckPeer { owner: account.clone(), peer: from.clone() }).await {
            Ok(judged) if judged.denied.meets(Kinds::inbound(kind)) => {
                let event = match judged.denied == Kinds::ALL {
                    true => Event::stanza(Reason::SenderBlocked, &packet.stanza),
                    false => Event::stanza(Reason::PrivacyListDenied, &packet.stanza).detail("default"),
                };
                Verdict::Block(blocked(&packet, &node, event))
            }
            Ok(_) => Verdict::Pass,
            Err(error) => Verdict::Block(storage_failed(&packet, &error)),
        }
    }))
}

/// Whether `from` is the account's own server.
fn is_server(from: &Jid, account: &BareJid) -> bool {
    from.node().is_none() && from.domain() == account.domain()
}
