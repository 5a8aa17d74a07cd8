//! PURE: where a vCard (XEP-0054) has the fields of a profile.
#![allow(missing_docs, reason = "each constant is named after its field")]

use althing_proto::ns;
use althing_proto::xml::Element;

/// The place of a text in a vCard.
#[derive(Debug, Clone, Copy)]
pub enum Field {
    /// A child of the vCard.
    Plain(&'static str),
    /// One of several parts of a child.
    Part(&'static str, &'static str),
    /// The value in a child whose other elements only describe it. Some clients write it directly into the child.
    Described(&'static str, &'static str),
}

pub const FULL_NAME: Field = Field::Plain("FN");
pub const GIVEN_NAME: Field = Field::Part("N", "GIVEN");
pub const FAMILY_NAME: Field = Field::Part("N", "FAMILY");
pub const NICKNAME: Field = Field::Plain("NICKNAME");
pub const EMAIL: Field = Field::Described("EMAIL", "USERID");
pub const PHONE: Field = Field::Described("TEL", "NUMBER");
pub const ORGANIZATION: Field = Field::Part("ORG", "ORGNAME");
pub const TITLE: Field = Field::Plain("TITLE");
pub const URL: Field = Field::Plain("URL");
pub const DESCRIPTION: Field = Field::Plain("DESC");

impl Field {
    /// Its first value. `None` if that is blank.
    pub fn read(self, vcard: &Element) -> Option<String> {
        let element = match self {
            Field::Plain(name) => vcard.get_child(name, ns::VCARD)?,
            Field::Part(name, part) => vcard.get_child(name, ns::VCARD)?.get_child(part, ns::VCARD)?,
            Field::Described(name, value) => {
                let child = vcard.get_child(name, ns::VCARD)?;
                child.get_child(value, ns::VCARD).unwrap_or(child)
            }
        };
        Some(element.text()).filter(|text| !text.trim().is_empty())
    }

    /// Replaces its first value. An empty text removes all values.
    pub fn write(self, vcard: &mut Element, text: &str) {
        match self {
            Field::Plain(name) => set_child(vcard, name, text),
            Field::Described(name, _) if text.is_empty() => set_child(vcard, name, text),
            Field::Part(name, inner) | Field::Described(name, inner) => {
                if !text.is_empty() && !vcard.has_child(name, ns::VCARD) {
                    vcard.append_child(Element::bare(name, ns::VCARD));
                }
                if let Some(child) = vcard.get_child_mut(name, ns::VCARD) {
                    set_child(child, inner, text);
                }
            }
        }
    }
}

fn set_child(parent: &mut Element, name: &str, text: &str) {
    if text.is_empty() {
        while parent.remove_child(name, ns::VCARD).is_some() {}
        return;
    }
    let new = Element::builder(name, ns::VCARD).append(text).build();
    match parent.get_child_mut(name, ns::VCARD) {
        Some(old) => *old = new,
        None => {
            parent.append_child(new);
        }
    }
}
