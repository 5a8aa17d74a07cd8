//! Room activity for sessions that have not joined the room, modelled on XEP-0437.
//!
//! A subscription is directed presence to the room service, which the session already tracks, also across resumptions. So rooms
//! keep no subscribers: they notify the absent sessions of their members, and each session decides whether its client gets that.
//!
//! Edits, reactions, the user's own read markers, new names and newly listed rooms are reported too. A busy room combines its reports
//! to about four per second, and fewer if it notifies more than 250 members.

use althing_base::rules::privacy_rules::Decision;
use althing_engine::core::context::NodeContext;
use althing_engine::core::pipeline::{Outcome, View};
use althing_proto::jid::{BareJid, Jid};
use althing_proto::privacy::Kinds;
use althing_proto::stanza::{Kind, MessageType, PresenceType, Stanza};
use althing_proto::stanza_id::StanzaId;
use althing_proto::xml::{Element, name};

/// XEP-0437 §3.1.
const RAI: &str = "urn:xmpp:rai:0";

fn is_room_service(node: &NodeContext, jid: &Jid) -> bool {
    jid.node().is_none() && node.config().rooms_host(jid.domain().as_str()).is_some()
}

/// Whether this is available presence to a room service that does not ask for activity. It must not count as a subscription.
pub(crate) fn is_plain_presence(node: &NodeContext, presence: &Stanza) -> bool {
    presence.kind() == Kind::Presence(PresenceType::Available)
        && presence.to().is_some_and(|to| is_room_service(node, to))
        && !presence.element().has_child("rai", RAI)
}

/// §3.1: a notification, extended by the id of the last message, and by the name of a room that was renamed.
pub(crate) fn notification(room: &BareJid, last: Option<StanzaId>, new_name: Option<&str>) -> Stanza {
    let id = last.map(|id| id.to_string());
    let activity = Element::builder("activity", RAI)
        .attr(name!("id").to_owned(), id.as_deref())
        .attr(name!("name").to_owned(), new_name)
        .append(room.as_str());
    let rai = Element::builder("rai", RAI).append(activity.build()).build();
    Stanza::message(MessageType::Headline, BareJid::from_parts(None, room.domain()), None, [rai])
}

/// Discards a notification if the session has not subscribed, is in the room, or blocks it.
pub(super) fn screen(message: &Stanza, view: &View<'_>) -> Outcome {
    let service = message.from().filter(|from| is_room_service(view.node, from));
    let (Some(service), Some(session)) = (service, view.session) else { return Outcome::Pass };
    let activity = message.element().get_child("rai", RAI).and_then(|rai| rai.get_child("activity", RAI));
    let Some(activity) = activity else { return Outcome::Pass };
    let is_wanted = session.is_directed_to(service)
        && BareJid::new(&activity.text()).is_ok_and(|room| {
            session.occupancy(&room).is_none() && session.decide(&room, Kinds::MESSAGE) == Decision::Allow
        });
    if is_wanted { Outcome::Pass } else { Outcome::Done(Vec::new()) }
}
