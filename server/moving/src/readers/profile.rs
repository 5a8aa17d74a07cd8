//! Makes a vCard (XEP-0054) of a vCard 4 in PEP (XEP-0292). Prosody's `mod_vcard_legacy` stores only the latter, and converts it
//! for each request. Most clients ask for the older form.

use althing_proto::ns;
use althing_proto::xml::Element;

use super::elements::text_element;
use crate::model::{Origin, Record};

const VCARD4_NODE: &str = "urn:xmpp:vcard4";

const NAME_PARTS: &[(&str, &str)] = &[
    ("surname", "FAMILY"),
    ("given", "GIVEN"),
    ("additional", "MIDDLE"),
    ("prefix", "PREFIX"),
    ("suffix", "SUFFIX"),
];
const ADDRESS_PARTS: &[(&str, &str)] = &[
    ("pobox", "POBOX"),
    ("ext", "EXTADD"),
    ("street", "STREET"),
    ("locality", "LOCALITY"),
    ("region", "REGION"),
    ("code", "PCODE"),
    ("country", "CTRY"),
];

/// The facts about the vCard in the records of one user.
#[derive(Default)]
pub(super) struct Profile {
    has_vcard: bool,
    /// Anybody can read a vCard, so the node is only used if anybody can read it.
    is_open: bool,
    vcard4: Option<(Origin, Element)>,
}

impl Profile {
    pub(super) fn observe(&mut self, record: &Record, origin: &Origin) {
        match record {
            Record::Vcard(_) => self.has_vcard = true,
            Record::Node { node, config } if node == VCARD4_NODE => {
                self.is_open =
                    config.iter().any(|field| field.var == "pubsub#access_model" && field.values == ["open"]);
            }
            Record::Item { node, payload, .. } if node == VCARD4_NODE => {
                self.vcard4 = Some((origin.clone(), payload.clone()))
            }
            _ => {}
        }
    }

    /// The vCard and the origin of its data, if the user has only a vCard 4.
    pub(super) fn into_vcard(self) -> Option<(Origin, Element)> {
        if !self.is_open || self.has_vcard {
            return None;
        }

        let (origin, vcard4) = self.vcard4?;
        Some((
            origin,
            Element::builder("vCard", ns::VCARD).append_all(vcard4.children().filter_map(convert)).build(),
        ))
    }
}

fn child<'a>(parent: &'a Element, name: &str) -> Option<&'a Element> {
    parent.children().find(|child| child.name() == name)
}

/// XEP-0292 §11, in the other direction. Other properties remain in the vCard 4.
fn convert(property: &Element) -> Option<Element> {
    let text = |name| child(property, name).map(Element::text).filter(|text| !text.is_empty());
    let value = |name: &str, text: &str| text_element(name, ns::VCARD, text);
    let parts = |names: &[(&'static str, &str)]| -> Vec<Element> {
        names.iter().filter_map(|(from, to)| Some(value(to, &text(from)?))).collect()
    };
    let group = |name: &str, parts: Vec<Element>| {
        let kinds = child(property, "parameters").and_then(|parameters| child(parameters, "type"));
        let kinds =
            kinds.into_iter().flat_map(Element::children).map(|kind| kind.text().to_ascii_uppercase());
        let kinds = kinds.filter(|kind| ["HOME", "WORK"].contains(&kind.as_str()));
        let flags = kinds.map(|kind| Element::bare(kind, ns::VCARD));
        Element::builder(name, ns::VCARD).append_all(flags).append_all(parts).build()
    };

    Some(match property.name() {
        name @ ("fn" | "nickname" | "title" | "role" | "note" | "categories") => {
            value(&name.to_ascii_uppercase(), &text("text")?)
        }
        "url" => value("URL", &text("uri")?),
        "bday" => value("BDAY", &text("date")?),
        "impp" => value("JABBERID", text("uri")?.strip_prefix("xmpp:")?),
        "n" => group("N", parts(NAME_PARTS)),
        "adr" => group("ADR", parts(ADDRESS_PARTS)),
        "org" => group("ORG", parts(&[("text", "ORGNAME")])),
        "email" => group("EMAIL", parts(&[("text", "USERID")])),
        "tel" => group(
            "TEL",
            vec![value("NUMBER", text("uri").or_else(|| text("text"))?.trim_start_matches("tel:"))],
        ),
        _ => return None,
    })
}
