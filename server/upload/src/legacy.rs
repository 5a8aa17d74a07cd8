//! PURE: requests and slots of XEP-0363 before version 0.3, which XMPPFramework still uses. They have child elements in place of
//! attributes, and no headers.

use std::borrow::Cow;

use althing_proto::ns;
use althing_proto::stanza::StanzaError;
use althing_proto::xml::{Element, name};

use super::Granted;

/// A request in the current namespace. Any other element than a legacy request is returned unchanged.
pub fn current_request(request: &Element) -> Cow<'_, Element> {
    if !request.is("request", ns::LEGACY_UPLOAD) {
        return Cow::Borrowed(request);
    }
    let text = |name| request.get_child(name, ns::LEGACY_UPLOAD).map(|child| child.text().trim().to_owned());
    let current = Element::builder("request", ns::UPLOAD)
        .attr(name!("filename").to_owned(), text("filename"))
        .attr(name!("size").to_owned(), text("size"))
        .attr(name!("content-type").to_owned(), text("content-type"));
    Cow::Owned(current.build())
}

/// The response to a legacy request.
pub(super) fn slot(granted: &Granted) -> Element {
    Element::builder("slot", ns::LEGACY_UPLOAD)
        .append(Element::builder("put", ns::LEGACY_UPLOAD).append(granted.put.as_str()))
        .append(Element::builder("get", ns::LEGACY_UPLOAD).append(granted.get.as_str()))
        .build()
}

/// The error for a legacy request. That version defines only `<file-too-large/>`.
pub(super) fn error(mut error: StanzaError) -> StanzaError {
    let limit = error.application.as_ref().and_then(|detail| detail.get_child("max-file-size", ns::UPLOAD));
    if let Some(limit) = limit.map(Element::text) {
        let limit = Element::builder("max-file-size", ns::LEGACY_UPLOAD).append(limit);
        error.application =
            Some(Box::new(Element::builder("file-too-large", ns::LEGACY_UPLOAD).append(limit).build()));
    }
    error
}
