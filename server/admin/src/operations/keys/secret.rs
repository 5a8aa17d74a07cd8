//! PURE: the text of a key, which is `althing_` and 40 bytes in Base64: an id of 8, and a secret of 32.
//!
//! The prefix lets scanners find keys that have leaked. The secret is random, so a fast hash protects it.

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use ring::digest::{SHA256, digest};

const PREFIX: &str = "althing_";

/// Number of random bytes of a key.
pub(crate) const KEY_BYTES: usize = 40;

/// What the store has of the text of a key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Fingerprint {
    pub(crate) id: u64,
    pub(crate) hash: [u8; 32],
}

impl Fingerprint {
    pub(crate) fn of(bytes: &[u8; KEY_BYTES]) -> Self {
        let mut id = [0; 8];
        let mut hash = [0; 32];
        id.copy_from_slice(&bytes[..8]);
        hash.copy_from_slice(digest(&SHA256, bytes).as_ref());
        Fingerprint { id: u64::from_be_bytes(id), hash }
    }

    /// `None` if the text does not have the form of a key.
    pub(crate) fn parse(text: &str) -> Option<Self> {
        let bytes = URL_SAFE_NO_PAD.decode(text.strip_prefix(PREFIX)?).ok()?;
        Some(Fingerprint::of(&bytes.try_into().ok()?))
    }
}

pub(crate) fn text(bytes: &[u8; KEY_BYTES]) -> String {
    format!("{PREFIX}{}", URL_SAFE_NO_PAD.encode(bytes))
}
