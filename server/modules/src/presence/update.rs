//! RFC 6121 §4.2, §4.4, §4.5: initial presence, changes of the presence, unavailable presence.

use althing_base::rules::own_xml;
use althing_engine::core::effect::{Effect, SessionChange};
use althing_engine::core::pipeline::Effects;
use althing_engine::session::state::SessionState;
use althing_proto::stanza::{Kind, PresenceType, Stanza};

/// Returns the effects of presence that a client broadcasts. The state of the session changes first, so the route table contains
/// the priority before others get the presence. The recipients are determined after that, which can take a while.
pub(super) fn decide(session: &SessionState, stanza: &Stanza) -> Effects {
    if stanza.kind() == Kind::Presence(PresenceType::Unavailable) {
        let changes = [
            SessionChange::ClientPresence(stanza.clone()),
            SessionChange::Left(stanza.clone()),
            SessionChange::Shutdown,
        ];
        let mut effects = Effects::from(changes.map(Effect::Session));
        if session.presence().is_some() {
            // §4.5.2: the client gets its unavailable presence too. Its session is no longer available, so the
            // broadcast does not reach it.
            effects.push(Effect::Deliver(stanza.with_to(session.account().clone())));
        }
        return effects;
    }

    let initial = session.presence().is_none();
    let shown = session.advertised(stanza);
    let announcement = if initial { SessionChange::Arrive } else { SessionChange::Broadcast };
    let changes =
        [SessionChange::ClientPresence(stanza.clone()), SessionChange::Presence(shown), announcement];
    let mut effects = Effects::from(changes.map(Effect::Session));
    if initial {
        // §3.1.3: pending subscription requests are delivered at every login until the user answers them.
        let waiting = session.pending_requests().filter_map(|xml| own_xml::read_stanza(xml));
        let to = session.account().clone();
        effects.extend(waiting.map(|request| Effect::Deliver(request.with_to(to.clone()))));
    }

    let takes_messages = |presence: &Stanza| presence.priority() >= Some(0);
    if takes_messages(stanza) && !session.presence().is_some_and(takes_messages) {
        effects.push(Effect::Session(SessionChange::Drain));
    }
    effects
}
