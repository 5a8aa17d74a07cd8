//! Avoids copies of namespace names. minidom makes one for each new element, and for each call of [`Element::ns`].

use std::borrow::Cow;
use std::cell::RefCell;

use minidom::Element;

use crate::ns;

/// The namespaces of the usual messages, presence and acknowledgements. The list only affects speed.
const FREQUENT: [&str; 16] = [
    ns::CLIENT,
    ns::STREAM_MANAGEMENT,
    ns::STANZA_ID,
    ns::HINTS,
    ns::RECEIPTS,
    ns::CHAT_MARKERS,
    ns::CHAT_STATES,
    ns::CLIENT_STATE,
    ns::DELAY,
    ns::FORWARD,
    ns::MAM,
    ns::CAPS,
    ns::MUC_USER,
    ns::OCCUPANT_ID,
    ns::SASL,
    // XEP-0384 0.3.
    "eu.siacs.conversations.axolotl",
];

/// The number of templates that a thread keeps.
const TEMPLATE_SLOTS: usize = 256;

/// An element whose name and namespace together are longer than this gets no template.
const MAX_TEMPLATE_BYTES: usize = 96;

thread_local! {
    /// Recently created elements without attributes and content. Each has one possible slot.
    static TEMPLATES: RefCell<Vec<Option<Element>>> = RefCell::new(vec![None; TEMPLATE_SLOTS]);
}

/// As [`Element::ns`], without an allocation for a frequent namespace.
pub fn namespace_of(element: &Element) -> Cow<'static, str> {
    let frequent = FREQUENT.iter().copied().find(|namespace| element.has_ns(*namespace));
    frequent.map_or_else(|| Cow::Owned(element.ns()), Cow::Borrowed)
}

/// The constant that equals `namespace`, if that is frequent.
pub(super) fn find_constant(namespace: &str) -> Option<&'static str> {
    FREQUENT.iter().copied().find(|known| *known == namespace)
}

/// As [`Element::bare`]. The clone of a template shares its namespace, so it needs one allocation instead of three.
pub fn bare_element(name: &str, namespace: &str) -> Element {
    if name.len() + namespace.len() > MAX_TEMPLATE_BYTES {
        return Element::bare(name, namespace);
    }

    let hash = name.bytes().fold(namespace.len(), |hash, byte| hash.wrapping_mul(37) ^ usize::from(byte));
    TEMPLATES.with_borrow_mut(|templates| match &mut templates[hash % TEMPLATE_SLOTS] {
        Some(template) if template.is(name, namespace) => template.clone(),
        slot => slot.insert(Element::bare(name, namespace)).clone(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn elements_that_share_a_slot_keep_their_own_names_and_namespaces() {
        let long = "u".repeat(MAX_TEMPLATE_BYTES);
        for number in 0..2 * TEMPLATE_SLOTS {
            let name = format!("n{number}");
            for namespace in ["urn:a", "urn:a", "urn:b", "", ns::HINTS, &long] {
                let mut element = bare_element(&name, namespace);
                assert_eq!(element, Element::bare(&name, namespace));
                assert_eq!(namespace_of(&element), namespace);
                element.append_text("no later element has this text");
            }
        }
    }
}
