//! XEP-0279: Server IP Check. Tells a client the IP address and port from which it is connected.

use althing_engine::core::pipeline::{At, Interest, Outcome, Packet, View};
use althing_engine::session::handle::ClientConnection;
use althing_proto::stanza::StanzaCondition;
use althing_proto::xml::Element;

use super::{Feature, Module, Spec};

/// XEP-0279 §2.
const ADDRESS: &str = "urn:xmpp:sic:1";

/// The module.
pub(super) const MODULE: IpCheck = IpCheck;

/// The places that answer: the server, and the own account if the request has no `to`.
const ANSWERS: At = At::SERVER.or(At::OWN_ACCOUNT);

pub(super) struct IpCheck;

impl Module for IpCheck {
    fn spec(&self) -> Spec {
        Spec { name: "ip_check", document: "XEP-0279", version: "0.2", title: "Server IP Check" }
    }

    fn interests(&self) -> &'static [Interest] {
        const { &[Interest::iq_get(ADDRESS, ANSWERS.or(At::OTHER_ACCOUNT))] }
    }

    fn features(&self, _: &View<'_>) -> Vec<Feature> {
        vec![Feature { var: ADDRESS, at: ANSWERS }]
    }

    fn process(&self, packet: &Packet, view: &View<'_>) -> Outcome {
        // §4. The answer does not depend on whether the account exists.
        if packet.at() == At::OTHER_ACCOUNT {
            return Outcome::refuse(packet, StanzaCondition::Forbidden);
        }
        if packet.stanza.payload().is_none_or(|payload| payload.name() != "address") {
            return Outcome::refuse(packet, StanzaCondition::BadRequest);
        }
        // A component has no session: it gets `service-unavailable`, as for an unknown request.
        let session = view.session.and_then(|session| view.node.sessions.get(session.index()));
        match session.and_then(|session| session.client()) {
            Some(connection) => Outcome::reply(packet.stanza.result(Some(address(&connection)))),
            None => Outcome::Pass,
        }
    }
}

fn address(connection: &ClientConnection) -> Element {
    let mut address = Element::builder("address", ADDRESS)
        .append(Element::builder("ip", ADDRESS).append(connection.address.to_string()));
    if let Some(port) = connection.port {
        address = address.append(Element::builder("port", ADDRESS).append(port.to_string()));
    }
    address.build()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_answer_has_the_address_and_the_port_if_it_is_known() {
        for (ip, port, expected) in [
            ("192.0.2.1", Some(12345), "<ip>192.0.2.1</ip><port>12345</port>"),
            ("2001:db8::9:1", Some(12345), "<ip>2001:db8::9:1</ip><port>12345</port>"),
            ("192.0.2.1", None, "<ip>192.0.2.1</ip>"),
        ] {
            let address = ip.parse().unwrap();
            let framing = althing_proto::stream::Framing::Tcp;
            let connection = ClientConnection {
                address,
                port,
                framing,
                is_encrypted: true,
                device: None,
                grant: None,
                rights: Default::default(),
            };
            let expected = format!("<address xmlns='urn:xmpp:sic:1'>{expected}</address>");
            assert_eq!(super::address(&connection), expected.parse().unwrap());
        }
    }
}
