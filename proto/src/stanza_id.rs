//! The id that the server gives to a message (XEP-0359 §3). The archive and offline messages use it as their key.

use std::fmt;
use std::str::FromStr;

use ring::hmac;

use crate::jid::BareJid;

/// A stanza id: 128 bits. Its text form has 32 lower-case hexadecimal digits.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, serde::Serialize, serde::Deserialize)]
pub struct StanzaId([u8; Self::BYTES]);

/// The error for a text that is not a stanza id.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("a stanza id must have 32 hexadecimal digits")]
pub struct NoStanzaId;

impl StanzaId {
    /// Length in bytes.
    pub const BYTES: usize = 16;

    /// Creates an id from bytes. They are random for messages without a [derived](Self::derived) id.
    pub const fn from_bytes(bytes: [u8; Self::BYTES]) -> Self {
        StanzaId(bytes)
    }

    /// The bytes.
    pub const fn as_bytes(&self) -> &[u8; Self::BYTES] {
        &self.0
    }

    /// Derives an id from `parts` by HMAC-SHA-256. The same parts always give the same id, so a message that is stored
    /// twice counts as one. Without `key`, nobody can compute the id. Different lists of parts have different ids, also
    /// if their concatenations are equal.
    pub fn derived(key: &[u8], parts: &[&[u8]]) -> Self {
        let mut context = hmac::Context::with_key(&hmac::Key::new(hmac::HMAC_SHA256, key));
        for part in parts {
            context.update(&(part.len() as u64).to_be_bytes());
            context.update(part);
        }
        let mut id = [0; Self::BYTES];
        for (byte, from) in id.iter_mut().zip(context.sign().as_ref()) {
            *byte = *from;
        }
        StanzaId(id)
    }

    /// The id that a client means by `text`: the parsed one, or else a hash of an id from another server.
    pub fn named(text: &str) -> Self {
        text.parse().unwrap_or_else(|_| StanzaId::derived(b"named", &[text.as_bytes()]))
    }

    /// The id in the store of a message that had this [named](Self::named) id before it was imported into the archive of `owner`.
    /// Other servers can use the same id in several archives.
    pub fn in_archive_of(self, owner: &BareJid) -> Self {
        StanzaId::derived(b"archive", &[owner.stored().as_bytes(), &self.0])
    }

    /// The id in the store of a waiting message of `owner` whose `<stanza-id/>` has `text`.
    pub fn in_inbox_of(text: &str, owner: &BareJid) -> Self {
        text.parse().unwrap_or_else(|_| StanzaId::of_copy(StanzaId::named(text), owner))
    }

    /// The id for the copy that `owner` has of an imported waiting message.
    pub fn of_copy(id: StanzaId, owner: &BareJid) -> Self {
        StanzaId::derived(b"inbox", &[owner.stored().as_bytes(), &id.0])
    }

    /// The second half. In a room, the first one is the number of the message.
    pub const fn tag(self) -> u64 {
        u128::from_be_bytes(self.0) as u64
    }
}

impl fmt::Display for StanzaId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // Every delivered message has an id, and formatting a `u128` takes several times as long.
        let digits =
            self.0.map(|byte| [byte >> 4, byte & 15].map(|half| b"0123456789abcdef"[usize::from(half)]));
        f.write_str(str::from_utf8(digits.as_flattened()).map_err(|_| fmt::Error)?)
    }
}

impl fmt::Debug for StanzaId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "StanzaId({self})")
    }
}

impl FromStr for StanzaId {
    type Err = NoStanzaId;

    /// Parses the text form and accepts no other notation, because ids from clients are compared as text.
    fn from_str(text: &str) -> Result<Self, NoStanzaId> {
        // No branch depends on a digit: they are random, so the processor could not predict it.
        let mut number = 0_u128;
        let mut is_valid = text.len() == 2 * Self::BYTES;
        for byte in text.bytes() {
            is_valid &= byte.is_ascii_digit() | (b'a'..=b'f').contains(&byte);
            number = number << 4 | u128::from((byte & 15) + 9 * (byte >> 6));
        }
        is_valid.then(|| StanzaId(number.to_be_bytes())).ok_or(NoStanzaId)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_text_form_comes_back_and_is_the_only_one() {
        let id = StanzaId::from_bytes([0, 1, 2, 3, 4, 5, 6, 7, 8, 9, 10, 11, 12, 13, 14, 0xff]);
        let text = "000102030405060708090a0b0c0d0eff";
        assert_eq!(id.to_string(), text);
        assert_eq!(text.parse(), Ok(id));
        for other in [&text[1..], &text.to_uppercase(), &format!("+{}", &text[1..]), &format!("0{text}"), ""]
        {
            assert_eq!(other.parse::<StanzaId>(), Err(NoStanzaId), "{other}");
        }
    }

    #[test]
    fn what_is_derived_depends_on_every_part_and_on_where_it_ends() {
        let id = |parts: &[&[u8]]| StanzaId::derived(b"key", parts);
        assert_eq!(id(&[b"ab", b"c"]), id(&[b"ab", b"c"]));
        assert_ne!(id(&[b"ab", b"c"]), id(&[b"a", b"bc"]));
        assert_ne!(id(&[b"ab"]), StanzaId::derived(b"other", &[b"ab"]));
        assert_eq!(id(&[b"stream", &7_u32.to_be_bytes()]).to_string(), "e7015a7bb8b455e116b303750827e2e4");
    }
}
