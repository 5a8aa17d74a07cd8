//! PURE: reduces a part of a stream to one line without secrets, such as `<message type='chat' id='#5d41402a'><body>(5 characters)</body></message>`.
//!
//! The line is built from the [allow list](super::allowed), and not by removing what is known to be secret. Only JIDs and small
//! numbers are copied from the input.

use data_encoding::HEXLOWER;
use minidom::Element;
use ring::digest;

use althing_proto::jid::Jid;
use althing_proto::ns;
use althing_proto::stream::observer::Part;
use althing_proto::xml::reader::StreamHeader;

use super::allowed::{Names, Shown, is_word};

/// No further element is added to a line of this length.
const MAX_LINE_BYTES: usize = 2_000;
/// A JID is cut off after this length.
const MAX_ADDRESS_BYTES: usize = 120;
/// Elements below this depth are not shown.
const MAX_DEPTH: usize = 16;
/// Enough for a 32-bit counter.
const MAX_DIGITS: usize = 10;
/// Enough to tell the ids of one watch apart.
const HASH_BYTES: usize = 4;

/// Stands for anything that is not shown.
const HIDDEN: &str = "...";

/// The secret in the hashes of ids. Without it, a short id could be found by trying.
#[derive(Clone, Copy, Default)]
pub(super) struct HashKey([u8; 32]);

impl HashKey {
    /// Derives the key from a secret that has other uses too.
    pub(super) fn new(secret: &[u8; 32]) -> Self {
        let mut key = [0; 32];
        key.copy_from_slice(sha256(b"althing watch", secret).as_ref());
        HashKey(key)
    }

    fn hash(&self, id: &str) -> String {
        format!("#{}", HEXLOWER.encode(&sha256(&self.0, id.as_bytes()).as_ref()[..HASH_BYTES]))
    }
}

fn sha256(first: &[u8], second: &[u8]) -> digest::Digest {
    let mut context = digest::Context::new(&digest::SHA256);
    context.update(first);
    context.update(second);
    context.finish()
}

/// Makes the outlines of one connection.
pub(super) struct Outliner {
    pub(super) key: HashKey,
    /// Before the login, the only addresses that are shown are domains.
    pub(super) is_authenticated: bool,
}

impl Outliner {
    pub(super) fn outline(&self, part: Part<'_>) -> String {
        match part {
            Part::Header(header) => self.header(header),
            Part::Element(element) => {
                let mut line = String::new();
                self.write_element(element, ns::CLIENT, 0, &mut line);
                line
            }
            Part::End => "</stream:stream>".to_owned(),
            Part::Malformed { condition, offset } => {
                format!("malformed XML: {} at byte {offset}", condition.name())
            }
        }
    }

    fn header(&self, header: &StreamHeader) -> String {
        // The client's `from` is a login name, which the server's `to` repeats.
        let before_login = Outliner { key: self.key, is_authenticated: false };
        let attributes = [
            ("from", &header.from, Shown::Address),
            ("to", &header.to, Shown::Address),
            ("version", &header.version, Shown::Word),
        ];

        let mut line = "<stream:stream".to_owned();
        for (name, value, form) in attributes {
            if let Some(value) = value {
                line.push_str(&format!(" {name}='{}'", before_login.value(value, form)));
            }
        }
        line + ">"
    }

    fn write_element(&self, element: &Element, parent_namespace: &str, depth: usize, line: &mut String) {
        let Some(names) = Names::of(&element.ns()) else { return line.push_str("<?/>") };
        let is_allowed = names.has_element(element.name());
        let prefix = if names.namespace == ns::STREAM { "stream:" } else { "" };
        let name = format!("{prefix}{}", if is_allowed { element.name() } else { "?" });

        line.push('<');
        line.push_str(&name);
        if names.namespace != parent_namespace && prefix.is_empty() {
            line.push_str(&format!(" xmlns='{}'", names.namespace));
        }
        if !is_allowed {
            return line.push_str("/>");
        }

        for (attribute, form) in names.attributes() {
            if let Some(value) = element.attr(attribute) {
                line.push_str(&format!(" {attribute}='{}'", self.value(value, form)));
            }
        }

        let text = element.text();
        let has_text = !text.trim_ascii().is_empty();
        if !has_text && element.children().next().is_none() {
            return line.push_str("/>");
        }

        line.push('>');
        if has_text {
            line.push_str(&self.value(&text, names.text_form(element.name())));
        }
        for child in element.children() {
            if line.len() >= MAX_LINE_BYTES || depth >= MAX_DEPTH {
                line.push_str(HIDDEN);
                break;
            }
            self.write_element(child, names.namespace, depth + 1, line);
        }
        line.push_str(&format!("</{name}>"));
    }

    fn value(&self, value: &str, form: Shown) -> String {
        match form {
            Shown::Address => self.address(value).unwrap_or_else(|| HIDDEN.to_owned()),
            Shown::Number if is_number(value) => value.to_owned(),
            Shown::Word if is_word(value) => value.to_owned(),
            Shown::Hash => self.key.hash(value),
            Shown::Length => format!("({} characters)", value.chars().count()),
            Shown::Number | Shown::Word | Shown::Hidden => HIDDEN.to_owned(),
        }
    }

    /// A JID in a form that can neither control a terminal nor look like the end of its attribute.
    fn address(&self, value: &str) -> Option<String> {
        // A resource can contain a URL.
        if value.contains("://") {
            return None;
        }

        let jid = Jid::new(value).ok()?;
        if !self.is_authenticated && (jid.node().is_some() || jid.resource().is_some()) {
            return None;
        }

        let mut shown = String::new();
        for character in jid.as_str().chars() {
            if shown.len() >= MAX_ADDRESS_BYTES {
                shown.push_str(HIDDEN);
                break;
            }
            match character {
                '<' | '>' => shown.extend(character.escape_unicode()),
                _ => shown.extend(character.escape_debug()),
            }
        }
        Some(shown)
    }
}

fn is_number(value: &str) -> bool {
    let digits = value.trim_prefix('-');
    (1..=MAX_DIGITS).contains(&digits.len()) && digits.bytes().all(|byte| byte.is_ascii_digit())
}

#[cfg(test)]
mod tests;
