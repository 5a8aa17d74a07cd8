//! The description that a client gives of itself when it logs in (XEP-0388 §2.3).

use std::fmt;

use data_encoding::HEXLOWER_PERMISSIVE;
use serde::{Deserialize, Serialize};

use super::mechanism::Hash;

/// Maximum length of the name of a program or a device, in characters. Longer names are cut.
pub const MAX_NAME_CHARS: usize = 64;

/// The first bytes of the id of a device password.
const PASSWORD_PREFIX: [u8; 4] = [0xd0, 0, 0, 0];

/// Identifies a device among those of an account. It is a hash of the id of the user agent, which is not shown to others
/// (XEP-0388 §2.3). As text, it is 16 hexadecimal digits.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct DeviceId(pub [u8; 8]);

impl DeviceId {
    /// The device whose user agent has this id.
    pub(crate) fn of_user_agent(id: &str) -> Self {
        let hash = Hash::Sha256.digest(&[b"device\0", id.as_bytes()].concat());
        DeviceId(hash.first_chunk().copied().unwrap_or_default())
    }

    /// The id of a device password. Its prefix tells on every node that a session has used one.
    pub fn of_password(random: [u8; 4]) -> Self {
        DeviceId([PASSWORD_PREFIX, random].as_flattened().try_into().unwrap_or_default())
    }

    /// Whether this is the id of a device password.
    pub fn is_password(self) -> bool {
        self.0.starts_with(&PASSWORD_PREFIX)
    }

    /// Reads the text that `Display` writes.
    pub fn parse(text: &str) -> Option<Self> {
        HEXLOWER_PERMISSIVE.decode(text.as_bytes()).ok()?.try_into().ok().map(DeviceId)
    }
}

impl fmt::Display for DeviceId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}", u64::from_be_bytes(self.0))
    }
}

/// The content of `<user-agent/>`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct UserAgent {
    /// The installation of the client.
    pub id: DeviceId,
    /// The name of the program; may be empty.
    pub software: String,
    /// The name of the device; may be empty.
    pub device: String,
}

impl UserAgent {
    /// Takes the attribute `id` and the texts of `<software/>` and `<device/>`, as the client has sent them. Returns `None` if the
    /// id is empty. The names become single lines of at most [`MAX_NAME_CHARS`] that are safe to show.
    pub fn new(id: &str, software: &str, device: &str) -> Option<Self> {
        (!id.is_empty()).then(|| UserAgent {
            id: DeviceId::of_user_agent(id),
            software: printable(software),
            device: printable(device),
        })
    }
}

/// Replaces characters that control a terminal or the direction of text by spaces, and joins the words by single spaces.
fn printable(name: &str) -> String {
    let is_separator = |c: char| {
        let is_direction = matches!(c, '\u{61c}' | '\u{200e}' | '\u{200f}' | '\u{202a}'..='\u{202e}' | '\u{2066}'..='\u{2069}');
        c.is_control() || c.is_whitespace() || is_direction
    };
    let words = name.split(is_separator).filter(|word| !word.is_empty());
    let line: String = words.flat_map(|word| word.chars().chain([' '])).take(MAX_NAME_CHARS).collect();
    line.trim_end().to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_short_single_lines() {
        let agent = UserAgent::new("a", " Gajim\n 2\u{9b}31m\u{202e}x ", &"ä".repeat(1_000)).unwrap();
        assert_eq!(agent.software, "Gajim 2 31m x");
        assert_eq!(agent.device, "ä".repeat(MAX_NAME_CHARS));
        assert_eq!(UserAgent::new("", "Gajim", ""), None);
    }

    #[test]
    fn ids_go_both_ways() {
        for id in [DeviceId::of_user_agent("a"), DeviceId([0; 8])] {
            assert_eq!(DeviceId::parse(&id.to_string()), Some(id));
        }
        for bad in ["", "1", "+123456789abcdef", "0123456789abcdeg", "0123456789abcdef0"] {
            assert_eq!(DeviceId::parse(bad), None, "{bad}");
        }
    }
}
