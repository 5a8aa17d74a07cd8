//! The stub that replaces a stanza that was skipped because it exceeds a limit (RFC 6120 §13.12).
//!
//! A client resends unacknowledged stanzas on each new stream (XEP-0198 §4), so a stream error would repeat forever. Instead, a stub
//! takes the stanza's path, where it is counted and bounced in order. A client that forges a stub only gets the error.

use minidom::Element;

use super::{StanzaCondition, StanzaError};
use crate::ns;
use crate::xml::build::ElementExt as _;
use crate::xml::error::{LimitExceeded, XmlError};
use crate::xml::name;

/// The namespace of a stub's only child, whose text names the limit.
const SKIPPED: &str = "urn:althing:skipped";

/// Replaces the content of a stanza. An IQ response cannot be bounced (RFC 6120 §8.2.3), so it becomes an error for the entity that
/// is waiting for it.
///
/// # Errors
/// The element is not a stanza, so the stream must end.
pub(crate) fn stub(mut element: Element, limit: LimitExceeded) -> Result<Element, XmlError> {
    if !element.is_ns(ns::CLIENT) || !matches!(element.name(), "message" | "presence" | "iq") {
        return Err(limit.into());
    }
    let mut stub = Element::bare(element.name(), ns::CLIENT);
    for name in [name!("from"), name!("id"), name!("to"), name!("type")] {
        if let Some(value) = element.unset(name) {
            stub.set(name, value);
        }
    }
    if stub.name() == "iq" && matches!(stub.attr("type"), Some("result" | "error")) {
        stub.set(name!("type"), "error");
        stub.append_child(StanzaError::new(StanzaCondition::PolicyViolation, limit.to_string()).to_element());
    } else {
        stub.append_child(Element::builder("skipped", SKIPPED).append(limit.to_string()).build());
    }
    Ok(stub)
}

/// The error for the sender of a stub; `None` for an element that is to be delivered.
pub(crate) fn refusal(element: &Element) -> Option<StanzaError> {
    let reason = element.children().next().filter(|child| child.is("skipped", SKIPPED))?;
    Some(StanzaError::new(StanzaCondition::PolicyViolation, reason.text()))
}
