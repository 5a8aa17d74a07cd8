//! PURE: picks the client's IQ responses out of the stanzas behind a held request.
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
}

impl EarlyResponses {
    /// Takes the element if it is a response that overtakes only queries to its recipient.
    pub(super) fn examine(&mut self, element: &mut Element) {
        let is_response = match element.attr("type").filter(|_| element.is("iq", ns::CLIENT)) {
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

    /// The work for the responses that were found since the last call.
    pub(super) fn take_work(&mut self) -> Option<Work> {
        let elements = std::mem::take(&mut self.found);
        (!elements.is_empty()).then(|| Work { elements: elements.into(), is_early: true, ..Work::default() })
    }
}
