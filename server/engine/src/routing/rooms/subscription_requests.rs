//! PURE: recognizes a request to subscribe another user to a room (MucSub), so that the rules for messages apply to it.

use althing_base::config::Config;
use althing_proto::jid::Jid;
use althing_proto::ns;
use althing_proto::stanza::{IqType, Kind, MessageType, Stanza};
use althing_proto::xml::build::BuilderExt;
use althing_proto::xml::{Element, name};

/// The namespace of requests.
pub const MUCSUB: &str = "urn:xmpp:mucsub:0";

/// The message that stands for a request to subscribe another local user: a direct invitation (XEP-0249) from the requester, with
/// the room's address as its body. It is only checked, and never sent. `None` for all other stanzas.
pub fn as_invitation(config: &Config, stanza: &Stanza) -> Option<Stanza> {
    if stanza.kind() != Kind::Iq(IqType::Set) {
        return None;
    }
    let request = stanza.payload().filter(|payload| payload.is("subscribe", MUCSUB))?;
    let room = stanza.to().filter(|to| config.rooms_host(to.domain().as_str()).is_some())?;
    let requester = stanza.from()?;
    let user = Jid::new(request.attr("jid")?).ok()?.into_bare();
    if user == requester.to_bare() || user.node().is_none() || !config.serves(user.domain().as_str()) {
        return None;
    }

    let body = Element::builder("body", ns::CLIENT).append(room.as_str()).build();
    let invitation = Element::builder("x", ns::DIRECT_INVITATION).set(name!("jid"), room.as_str()).build();
    Some(Stanza::message(MessageType::Normal, requester.clone(), Some(user.into()), [body, invitation]))
}
