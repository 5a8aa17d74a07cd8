//! PURE: the form of addresses in the store and between nodes.
//!
//! An address is stored as its text, except for parts that stringprep refuses. Keys of rows depend on this form, so it
//! never changes. Such a part is stored in ASCII: a domain in its DNS form,
//! other parts as punycode after the prefix [`MARK`].

use std::borrow::Cow;

use idna::punycode;

use super::address::{TextParts, split};
use super::prepare;

/// Prefix of a part that is stored as punycode.
const MARK: &str = "=?u?";

type Profile = fn(&str) -> Result<Cow<'_, str>, stringprep::Error>;

/// Whether the profile accepts the text and leaves it unchanged.
fn is_prepared(text: &str, profile: Profile) -> bool {
    text.is_ascii() || profile(text).is_ok_and(|prepared| prepared == text)
}

/// The stored form of a part. Punycode only fails for texts that are much longer than a part can be.
pub(super) fn write(part: &str, profile: Profile) -> Cow<'_, str> {
    if is_prepared(part, profile) {
        return Cow::Borrowed(part);
    }
    Cow::Owned(punycode::encode_str(part).map_or_else(|| part.to_owned(), |code| format!("{MARK}{code}")))
}

pub(super) fn write_local(part: &str) -> Cow<'_, str> {
    write(part, stringprep::nodeprep)
}

pub(super) fn write_resource(part: &str) -> Cow<'_, str> {
    write(part, stringprep::resourceprep)
}

pub(super) fn write_domain(domain: &str) -> Cow<'_, str> {
    if is_prepared(domain, stringprep::nameprep) {
        return Cow::Borrowed(domain);
    }
    prepare::to_ascii(domain).unwrap_or(Cow::Borrowed(domain))
}

/// The original of a part that [`write`] has encoded; `None` if `part` is not encoded.
fn unescape(part: &str, profile: Profile) -> Option<String> {
    let text = punycode::decode_to_string(part.strip_prefix(MARK)?)?;
    (!is_prepared(&text, profile)).then_some(text)
}

/// Whether a part looks like the encoded form of another part. No address can have such a part, because two addresses
/// would have the same stored form.
pub(super) fn is_escaped(part: &str, profile: Profile) -> bool {
    unescape(part, profile).is_some()
}

/// Decodes the stored form of an address into its text.
pub(super) fn read(text: &str) -> Cow<'_, str> {
    if !text.contains(MARK) {
        return Cow::Borrowed(text);
    }
    let part = |part: &str, profile| unescape(part, profile).unwrap_or_else(|| part.to_owned());
    let TextParts { node, domain, resource } = split(text);
    let node = node.map_or(String::new(), |node| part(node, stringprep::nodeprep) + "@");
    let resource =
        resource.map_or(String::new(), |resource| format!("/{}", part(resource, stringprep::resourceprep)));
    Cow::Owned(format!("{node}{domain}{resource}"))
}
