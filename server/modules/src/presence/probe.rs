//! RFC 6121 §4.3: answers presence probes.

use std::sync::Arc;

use althing_engine::core::effect::{Effect, UserEvent};
use althing_engine::core::pipeline::{Outcome, Packet, View};
use althing_engine::routing::presence::probes;
use althing_proto::jid::BareJid;
use althing_proto::ns;
use althing_proto::privacy::Kinds;
use althing_proto::stanza::{PresenceType, Stanza};
use althing_proto::xml::Element;
use althing_storage::CheckPeer;

/// Answers a probe to an account. If sessions are available, they answer it. Otherwise, contacts who may see the
/// presence get `unavailable` (§4.3.2 rule 3), and others get `unsubscribed` (rule 1).
pub(super) fn of_account(packet: &Packet, account: &BareJid, view: &View<'_>) -> Outcome {
    let Some(from) = packet.stanza.from().cloned() else { return Outcome::Done(Vec::new()) };
    let node = Arc::clone(view.node);
    let account = account.clone();
    if packet.is_from_account(&account) {
        return Outcome::Done(vec![Effect::Notify { account, event: UserEvent::Probe { from } }]);
    }

    Outcome::background(async move {
        // Check the subscription before the sessions. Otherwise, strangers could find out whether the user is connected.
        let kind = match node.storage.ask(CheckPeer { owner: account.clone(), peer: from.clone() }).await {
            // The sessions can have other privacy lists than the default, so they check these themselves.
            Ok(judged) if judged.item.as_ref().is_some_and(|item| item.subscription.is_from()) => {
                // Check the sessions last, because one that has become available in the meantime must not be reported
                // as unavailable. An invisible session counts as absent (XEP-0186 §3.1.1 rule 8).
                if probes::any_shown(&node, &account, &from).await {
                    return vec![Effect::Notify { account, event: UserEvent::Probe { from } }];
                }
                if judged.denied.meets(Kinds::OTHER.or(Kinds::PRESENCE_OUT)) {
                    // XEP-0191 §3.3: blocked contacts get no answer.
                    return Vec::new();
                }
                PresenceType::Unavailable
            }
            Ok(judged) if judged.denied.meets(Kinds::OTHER) => return Vec::new(),
            Ok(_) => PresenceType::Unsubscribed,
            Err(error) => {
                tracing::warn!(%error, "storage request failed: a presence probe gets no response");
                return Vec::new();
            }
        };

        // Any server can cause this answer. In the outboxes, it would use up the account's share for all servers.
        let is_unstored = kind == PresenceType::Unsubscribed && node.is_remote(&from);
        let reply = Stanza::presence(kind, account.clone(), Some(from));
        let reply = if is_unstored { reply.with_child(Element::bare("no-store", ns::HINTS)) } else { reply };
        vec![Effect::Route(reply)]
    })
}

/// Answers a probe to one session with its presence, if the asking user may see it.
pub(super) fn of_session(packet: &Packet, view: &View<'_>) -> Outcome {
    let answer =
        view.session.zip(packet.stanza.from()).and_then(|(session, from)| session.answer_probe(from));
    Outcome::Done(answer.into_iter().collect())
}

#[cfg(test)]
mod tests {
    use althing_engine::core::context::NodeContext;
    use althing_engine::core::pipeline::Pass;
    use althing_proto::jid::{FullJid, Jid};
    use althing_proto::roster::{Direction, RosterChange, SubscriptionEvent, SubscriptionKind};
    use althing_storage::ChangeRoster;

    use super::*;

    async fn answer_to(node: &Arc<NodeContext>, asker: &str) -> String {
        let account = BareJid::new("b@localhost").unwrap();
        let packet = Packet::new(
            Stanza::presence(PresenceType::Probe, Jid::new(asker).unwrap(), Some(account.clone().into())),
            Pass::Account(account.clone()),
        );
        let view = View { node, session: None, now: node.now() };
        let effects = match of_account(&packet, &account, &view) {
            Outcome::Pass => Vec::new(),
            Outcome::Done(effects) => effects,
            Outcome::Later(future) | Outcome::Background(future) | Outcome::First(_, future) => future.await,
        };
        match &effects[..] {
            [Effect::Route(answer)] => format!("{:?}", answer.kind()),
            [Effect::Notify { .. }] => "its sessions answer".to_owned(),
            other => format!("{other:?}"),
        }
    }

    #[actix_rt::test]
    async fn a_stranger_cannot_tell_whether_somebody_is_there() {
        let node = Arc::new(crate::testing::context());
        let away = answer_to(&node, "stranger@localhost/x").await;
        let jid = FullJid::new("b@localhost/y").unwrap();
        let bound = node.routes.bind(&jid).await.unwrap();
        node.routes.set_priority(&jid, bound.index, Some(0)).await.unwrap();
        assert_eq!(answer_to(&node, "stranger@localhost/x").await, away);
        assert_eq!(away, "Presence(Unsubscribed)");
    }

    #[actix_rt::test]
    async fn p13_a_session_that_shows_nothing_looks_away_but_to_its_own_account() {
        let node = Arc::new(crate::testing::context());
        let account = BareJid::new("b@localhost").unwrap();
        let friend = BareJid::new("friend@localhost").unwrap();
        let password = althing_proto::sasl::Secret::new("secret".to_owned());
        althing_engine::auth::create_account(&node, &account, password).await.unwrap();
        for (direction, kind) in [
            (Direction::Inbound, SubscriptionKind::Subscribe),
            (Direction::Outbound, SubscriptionKind::Subscribed),
        ] {
            let event = SubscriptionEvent { direction, kind, request: None };
            let change = RosterChange::Subscription(event);
            node.storage
                .run(ChangeRoster {
                    owner: account.clone(),
                    contact: friend.clone(),
                    change,
                    limits: node.roster_limits(),
                })
                .await
                .unwrap()
                .unwrap();
        }
        assert_eq!(answer_to(&node, "friend@localhost/x").await, "Presence(Unavailable)");
        let jid = FullJid::new("b@localhost/y").unwrap();
        let bound = node.routes.bind(&jid).await.unwrap();
        node.routes.set_priority(&jid, bound.index, Some(0)).await.unwrap();
        assert_eq!(answer_to(&node, "friend@localhost/x").await, "Presence(Unavailable)");
        assert_eq!(answer_to(&node, "b@localhost/z").await, "its sessions answer");
    }
}
