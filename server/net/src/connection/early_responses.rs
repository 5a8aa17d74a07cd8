//! PURE: picks the client's IQ responses out of the stanzas behind a held one, and notes what else is waiting there.
//!
//! A responder may have a request of its own to the client, and wait for that response before it sends its own. A placeholder stays
//! in the place of each response, so that stanzas are still counted in the order of the stream (XEP-0198 §4).

use std::collections::HashSet;

use minidom::Element;

use althing_engine::session::handle::Work;
use althing_proto::jid::{BareJid, Jid};
use althing_proto::ns;

/// A search through the waiting elements, each of which it sees once and in order.
#[derive(Default)]
pub(super) struct EarlyResponses {
    /// The recipients of waiting stanzas that a response must not overtake (RFC 6120 §10.1).
    blocked: HashSet<BareJid>,
    found: Vec<Element>,
    has_urgent_stanza: bool,
    has_ack_request: bool,
}

impl EarlyResponses {
    /// Takes the element if it is a response that overtakes only queries to its recipient.
    pub(super) fn examine(&mut self, element: &mut Element) {
        self.has_urgent_stanza |= element.name() == "message" || element.has_child("ping", ns::PING);
        self.has_ack_request |= element.is("r", ns::STREAM_MANAGEMENT);

        let iq_type = if element.is("iq", ns::CLIENT) { element.attr("type") } else { None };
        let is_response = match iq_type {
            Some("get") => return,
            kind => matches!(kind, Some("result" | "error")),
        };

        let Some(Ok(to)) = element.attr("to").map(Jid::new) else { return };
        if !is_response {
            self.blocked.insert(to.to_bare());
        } else if !self.blocked.contains(&to.to_bare()) {
            self.found.push(std::mem::replace(element, Work::placeholder()));
        }
    }

    /// Whether a message or a ping was found. Their delay is noticed by the user, or taken for a broken connection.
    pub(super) fn has_urgent_stanza(&self) -> bool {
        self.has_urgent_stanza
    }

    /// Whether an `<r/>` was found since the last call. It also stays in its place, for the stanzas in front of it.
    pub(super) fn take_ack_request(&mut self) -> bool {
        std::mem::take(&mut self.has_ack_request)
    }

    /// The work for the responses that were found since the last call.
    pub(super) fn take_work(&mut self) -> Option<Work> {
        let elements = std::mem::take(&mut self.found);
        (!elements.is_empty()).then(|| Work { elements: elements.into(), is_early: true, ..Work::default() })
    }
}
