//! PURE: the parts of a vCard (XEP-0054) that the server uses: the names, and the hash of the photo (XEP-0153).

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use data_encoding::HEXLOWER;
use minidom::Element;
use ring::digest::{SHA1_FOR_LEGACY_USE_ONLY, digest};

use crate::ns;

/// The photo of a user.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Photo {
    kind: String,
    bytes: Vec<u8>,
}

impl Photo {
    /// The photo in a vCard. `None` if there is none, if it is only a link (`EXTVAL`), or if its base64 is invalid.
    pub fn find(vcard: &Element) -> Option<Self> {
        let photo = vcard.get_child("PHOTO", ns::VCARD)?;
        let kind = photo.get_child("TYPE", ns::VCARD).map(Element::text).unwrap_or_default();
        Photo::from_base64(kind.trim(), &photo.get_child("BINVAL", ns::VCARD)?.text())
    }

    /// A photo of the media type `kind`. `None` if it is empty or the base64 is invalid.
    pub fn from_base64(kind: &str, base64: &str) -> Option<Self> {
        let base64: String = base64.chars().filter(|c| !c.is_ascii_whitespace()).collect();
        let bytes = STANDARD.decode(base64).ok().filter(|bytes| !bytes.is_empty())?;
        let kind = if kind.is_empty() { "image/png" } else { kind };
        Some(Photo { kind: kind.to_owned(), bytes })
    }

    /// The media type.
    pub fn kind(&self) -> &str {
        &self.kind
    }

    /// The content of the file.
    pub fn bytes(&self) -> &[u8] {
        &self.bytes
    }

    /// The content in base64.
    pub fn to_base64(&self) -> String {
        STANDARD.encode(&self.bytes)
    }

    /// The SHA-1 hash in hexadecimal, as in presence (XEP-0153 §3.1) and in the id of an avatar (XEP-0084 §4).
    pub fn hash(&self) -> String {
        HEXLOWER.encode(digest(&SHA1_FOR_LEGACY_USE_ONLY, &self.bytes).as_ref())
    }

    /// The element in a vCard.
    pub fn to_element(&self) -> Element {
        let child = |name: &str, text: &str| Element::builder(name, ns::VCARD).append(text).build();
        Element::builder("PHOTO", ns::VCARD)
            .append(child("TYPE", &self.kind))
            .append(child("BINVAL", &self.to_base64()))
            .build()
    }
}

/// The parts of a vCard that user search looks at. Missing parts are empty.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Names {
    /// The given name.
    pub given: String,
    /// The family name.
    pub family: String,
    /// The nickname.
    pub nick: String,
    /// The first mail address.
    pub email: String,
}

/// The names in a vCard. `None` if its owner does not want to be listed in directories: its class is private or
/// confidential (RFC 2426 §3.7.1).
pub fn names(vcard: &Element) -> Option<Names> {
    if let Some(class) = vcard.get_child("CLASS", ns::VCARD)
        && ["PRIVATE", "CONFIDENTIAL"].iter().any(|word| class.has_child(*word, ns::VCARD))
    {
        return None;
    }
    let text = |element: Option<&Element>| element.map(Element::text).unwrap_or_default().trim().to_owned();
    let child = |name| vcard.get_child(name, ns::VCARD);
    let name = |part| text(child("N").and_then(|name| name.get_child(part, ns::VCARD)));
    let email = child("EMAIL").map(|email| email.get_child("USERID", ns::VCARD).unwrap_or(email));
    Some(Names {
        given: name("GIVEN"),
        family: name("FAMILY"),
        nick: text(child("NICKNAME")),
        email: text(email),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn hash_of(vcard: &Element) -> Option<String> {
        Photo::find(vcard).map(|photo| photo.hash())
    }

    fn vcard(xml: &str) -> Element {
        format!("<vCard xmlns='vcard-temp'>{xml}</vCard>").parse().unwrap()
    }

    #[test]
    fn the_hash_is_of_the_image_and_not_of_its_text() {
        // The base64 of "abc". Its SHA-1 is in RFC 3174 §7.3.
        for binval in ["YWJj", "\n  YW\n  Jj\n"] {
            let photo = vcard(&format!("<PHOTO><TYPE>image/png</TYPE><BINVAL>{binval}</BINVAL></PHOTO>"));
            assert_eq!(hash_of(&photo).as_deref(), Some("a9993e364706816aba3e25717850c26c9cd0d89d"));
        }
        for none in ["", "<PHOTO/>", "<PHOTO><BINVAL/></PHOTO>", "<PHOTO><BINVAL>***</BINVAL></PHOTO>"] {
            assert_eq!(hash_of(&vcard(none)), None, "{none}");
        }
        assert_eq!(hash_of(&vcard("<PHOTO><EXTVAL>http://a</EXTVAL></PHOTO>")), None);
    }

    #[test]
    fn names_are_found_unless_the_vcard_is_private() {
        let xml = "<N><FAMILY> Capulet </FAMILY><GIVEN>Juliet</GIVEN></N><NICKNAME>JuliC</NICKNAME>\
                   <EMAIL><INTERNET/><USERID>juliet@shakespeare.lit</USERID></EMAIL>";
        let names = names(&vcard(xml)).unwrap();
        let expected = ("Juliet", "Capulet", "JuliC", "juliet@shakespeare.lit");
        assert_eq!((&*names.given, &*names.family, &*names.nick, &*names.email), expected);
        assert_eq!(super::names(&vcard("")), Some(Names::default()));
        assert_eq!(super::names(&vcard(&format!("{xml}<CLASS><PRIVATE/></CLASS>"))), None);
        assert!(super::names(&vcard(&format!("{xml}<CLASS><PUBLIC/></CLASS>"))).is_some());
    }
}
