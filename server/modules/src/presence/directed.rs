//! RFC 6121 §4.6: directed presence, to one address.

use althing_engine::core::effect::{Effect, SessionChange};
use althing_engine::core::pipeline::{Effects, Packet, refusal};
use althing_engine::session::state::{MAX_DIRECTED, MAX_DIRECTED_BYTES, SessionState};
use althing_proto::jid::Jid;
use althing_proto::stanza::{Kind, PresenceType, StanzaCondition, StanzaError};

/// Returns the effects of presence that a client sends to `to`.
pub(super) fn decide(session: &SessionState, packet: &Packet, to: &Jid) -> Effects {
    let available = packet.stanza.kind() == Kind::Presence(PresenceType::Available);
    if available && !session.may_direct_to([to]) {
        let text = format!(
            "directed presence to more than {MAX_DIRECTED} addresses, or to {MAX_DIRECTED_BYTES} bytes of them"
        );
        return refusal(packet, StanzaError::new(StanzaCondition::ResourceConstraint, text));
    }
    // §4.6.3: the target also gets the unavailable presence when the session ends, unless the broadcast reaches it.
    if available {
        // XEP-0398: directed presence contains the avatar too.
        let stanza = session.advertised(&packet.stanza);
        return vec![Effect::Session(SessionChange::Directed(to.clone())), Effect::Route(stanza)];
    }
    // Forget the target only after the stanza is sent. If the session ends in between, it must still notify the target.
    vec![Effect::Route(packet.stanza.clone()), Effect::Session(SessionChange::Undirected(to.clone()))]
}
