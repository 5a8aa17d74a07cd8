//! The keys that the store has instead of passwords (RFC 5802 §3). They are salted and stretched, and cannot be reversed.

use std::borrow::Cow;
use std::fmt;
use std::num::NonZeroU32;

use ring::hmac;
use serde::{Deserialize, Serialize};
use subtle::ConstantTimeEq;

use super::mechanism::Hash;
use crate::jid::prepare::opaque;

/// Minimum number of PBKDF2 iterations, as RFC 5802 §5.1 and RFC 7677 §4 require.
pub(crate) const MIN_ITERATIONS: u32 = 4_096;
/// Maximum number of PBKDF2 iterations. Without it, the configuration or a foreign server could block a CPU core for long.
pub const MAX_ITERATIONS: u32 = 1_000_000;
/// Maximum length of a password in octets. It does not slow PBKDF2 down, but SASLprep.
pub(crate) const MAX_PASSWORD_BYTES: usize = 1_024;

/// A password that is to be checked. `Debug` does not show it.
#[derive(Clone, PartialEq, Eq)]
pub struct Secret(String);

impl Secret {
    /// Wraps a password.
    pub fn new(password: impl Into<String>) -> Self {
        Secret(password.into())
    }

    /// The password itself, for hashing only. It must never be logged.
    pub fn expose(&self) -> &str {
        &self.0
    }
}

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Secret(..)")
    }
}

/// The reason why a password cannot be used.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum PasswordError {
    /// The password is empty after preparation.
    #[error("the password is empty")]
    Empty,
    /// The password is longer than [`MAX_PASSWORD_BYTES`].
    #[error("the password is longer than {MAX_PASSWORD_BYTES} bytes")]
    TooLong,
    /// The password contains a character that is not allowed, for example a control character (RFC 8265 §4.2).
    #[error("the password contains a character that is not allowed")]
    Prohibited,
    /// The iteration count is not between [`MIN_ITERATIONS`] and [`MAX_ITERATIONS`].
    #[error("the iteration count must be between {MIN_ITERATIONS} and {MAX_ITERATIONS}")]
    Iterations,
}

/// Prepares text by SASLprep (RFC 4013). Texts that it refuses, such as those with characters newer than Unicode 3.2,
/// are prepared by its successor (RFC 8265 §4.2).
pub(super) fn prepare(text: &str) -> Option<Cow<'_, str>> {
    stringprep::saslprep(text).ok().or_else(|| opaque(text).map(Cow::Owned))
}

/// Prepares a password by [`prepare`] and checks its length (RFC 5802 §2.2 `Normalize`).
pub(super) fn prepare_password(password: &str) -> Result<String, PasswordError> {
    if password.len() > MAX_PASSWORD_BYTES {
        return Err(PasswordError::TooLong);
    }
    let prepared = prepare(password).ok_or(PasswordError::Prohibited)?;
    if prepared.is_empty() { Err(PasswordError::Empty) } else { Ok(prepared.into_owned()) }
}

/// Checks that an iteration count is between [`MIN_ITERATIONS`] and [`MAX_ITERATIONS`].
pub(super) fn bounded_iterations(iterations: u32) -> Result<NonZeroU32, PasswordError> {
    if !(MIN_ITERATIONS..=MAX_ITERATIONS).contains(&iterations) {
        return Err(PasswordError::Iterations);
    }
    NonZeroU32::new(iterations).ok_or(PasswordError::Iterations)
}

/// The server's keys for one password and one hash function (RFC 5802 §3). An attacker who has stolen them can
/// impersonate the server and search for the password, but cannot log in with them.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ScramKeys {
    /// Iteration count of PBKDF2.
    pub iterations: u32,
    /// Salt, in octets.
    pub salt: Vec<u8>,
    /// `StoredKey`, for checking the client's proof.
    pub stored_key: Vec<u8>,
    /// `ServerKey`, for the server's signature.
    pub server_key: Vec<u8>,
}

impl ScramKeys {
    pub(super) fn derive(hash: Hash, prepared: &str, iterations: NonZeroU32, salt: &[u8]) -> ScramKeys {
        let salted = hash.hi(prepared.as_bytes(), salt, iterations);
        ScramKeys {
            iterations: iterations.get(),
            salt: salt.to_vec(),
            stored_key: hash.digest(&hash.hmac(&salted, b"Client Key")),
            server_key: hash.hmac(&salted, b"Server Key"),
        }
    }
}

impl fmt::Debug for ScramKeys {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ScramKeys").field("iterations", &self.iterations).finish_non_exhaustive()
    }
}

/// The credentials of an account in the store: keys for each hash function, never the password.
///
/// The three sets of keys have the same salt. Their PBKDF2 functions differ, so one set does not help to compute
/// another, and a client that changes to a stronger mechanism gets the same salt as before.
///
/// An imported account has the keys that its previous server had, with their salts. The other sets are empty.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Credentials {
    /// Keys for SCRAM-SHA-1.
    pub sha1: ScramKeys,
    /// Keys for SCRAM-SHA-256.
    pub sha256: ScramKeys,
    /// Keys for SCRAM-SHA-512.
    pub sha512: ScramKeys,
}

/// Identifies one setting of a password. Each has a new salt, so the stamp differs even if the password is the same.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct PasswordStamp(pub [u8; 16]);

impl Credentials {
    /// Derives the keys of a new password. This runs PBKDF2 three times and takes milliseconds, so it must not run on
    /// an event loop.
    ///
    /// `salt` must be random, and new for each password.
    ///
    /// # Errors
    /// [`PasswordError`] if the password cannot be used or the iteration count is outside the limits.
    pub fn derive(password: &str, iterations: u32, salt: [u8; 16]) -> Result<Credentials, PasswordError> {
        let iterations = bounded_iterations(iterations)?;
        let prepared = prepare_password(password)?;
        let keys = |hash| ScramKeys::derive(hash, &prepared, iterations, &salt);
        Ok(Credentials { sha1: keys(Hash::Sha1), sha256: keys(Hash::Sha256), sha512: keys(Hash::Sha512) })
    }

    /// Derives the keys of another password for `hashes`, with the same salts and iteration counts. `None` if these or the password
    /// cannot be used. Like [`Credentials::derive`], it must not run on an event loop.
    pub fn with_password(&self, password: &str, hashes: &[Hash]) -> Option<Credentials> {
        let prepared = prepare_password(password).ok()?;
        let mut derived = Credentials::default();
        for &hash in hashes {
            let keys = self.keys(hash);
            let iterations =
                NonZeroU32::new(keys.iterations).filter(|count| count.get() <= MAX_ITERATIONS)?;
            *derived.keys_mut(hash) = ScramKeys::derive(hash, &prepared, iterations, &keys.salt);
        }
        Some(derived)
    }

    /// The keys for one hash function.
    pub fn keys(&self, hash: Hash) -> &ScramKeys {
        match hash {
            Hash::Sha1 => &self.sha1,
            Hash::Sha256 => &self.sha256,
            Hash::Sha512 => &self.sha512,
        }
    }

    /// The keys for one hash function, to replace them.
    pub fn keys_mut(&mut self, hash: Hash) -> &mut ScramKeys {
        match hash {
            Hash::Sha1 => &mut self.sha1,
            Hash::Sha256 => &mut self.sha256,
            Hash::Sha512 => &mut self.sha512,
        }
    }

    /// Whether there are keys for this hash function.
    pub fn has(&self, hash: Hash) -> bool {
        !self.keys(hash).stored_key.is_empty()
    }

    /// Whether there are no keys, so that nobody can log in.
    pub fn is_empty(&self) -> bool {
        !Hash::ALL.into_iter().any(|hash| self.has(hash))
    }

    /// The stamp of the password; `None` if there are no keys.
    pub fn stamp(&self) -> Option<PasswordStamp> {
        self.stamps().next()
    }

    /// Whether these are still the credentials that had `stamp`. They may have got keys for more hash functions since.
    pub fn has_stamp(&self, stamp: PasswordStamp) -> bool {
        self.stamps().any(|own| own == stamp)
    }

    fn stamps(&self) -> impl Iterator<Item = PasswordStamp> + '_ {
        Hash::ALL.into_iter().filter(|hash| self.has(*hash)).filter_map(|hash| {
            Hash::Sha256.digest(&self.keys(hash).stored_key).first_chunk().copied().map(PasswordStamp)
        })
    }

    /// Whether the keys were derived from `password`. The comparison takes constant time. This runs PBKDF2 once and
    /// takes milliseconds, so it must not run on an event loop. For an unknown user, call it on [`decoy`] credentials,
    /// so that the answer takes as long.
    pub fn verify_password(&self, password: &str) -> bool {
        let Some(hash) = [Hash::Sha256, Hash::Sha512, Hash::Sha1].into_iter().find(|hash| self.has(*hash))
        else {
            return false;
        };
        let keys = self.keys(hash);
        // Imported keys can have fewer iterations than new ones.
        let iterations = NonZeroU32::new(keys.iterations).filter(|count| count.get() <= MAX_ITERATIONS);
        let (Ok(prepared), Some(iterations)) = (prepare_password(password), iterations) else { return false };
        ScramKeys::derive(hash, &prepared, iterations, &keys.salt).stored_key.ct_eq(&keys.stored_key).into()
    }
}

/// Fake credentials for an unknown user. The same name always gets the same salt, so that a stranger cannot find out by
/// a second attempt that the account does not exist (RFC 5802 §9 leaves this to the server). No password matches them,
/// because the keys are not derived from a password.
///
/// `secret` must be the same on all nodes and after restarts. `iterations` should be the count of real accounts. If
/// this setting changes, older accounts can be distinguished from fake ones.
pub fn decoy(secret: &[u8], user: &str, iterations: u32) -> Credentials {
    let key = hmac::Key::new(hmac::HMAC_SHA512, secret);
    let bytes = |label: &str, len: usize| {
        // Each label ends with a NUL, so different inputs never have the same bytes.
        let mut context = hmac::Context::with_key(&key);
        context.update(label.as_bytes());
        context.update(&[0]);
        context.update(user.as_bytes());
        context.sign().as_ref().get(..len).map_or_default(<[u8]>::to_vec)
    };
    let salt = bytes("salt", 16);
    let keys = |stored: &str, server: &str, hash: Hash| ScramKeys {
        iterations,
        salt: salt.clone(),
        stored_key: bytes(stored, hash.output_len()),
        server_key: bytes(server, hash.output_len()),
    };
    Credentials {
        sha1: keys("stored sha1", "server sha1", Hash::Sha1),
        sha256: keys("stored sha256", "server sha256", Hash::Sha256),
        sha512: keys("stored sha512", "server sha512", Hash::Sha512),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SALT: [u8; 16] = *b"sixteen octets!!";

    #[test]
    fn only_the_password_itself_verifies() {
        let credentials = Credentials::derive("pencil", 4096, SALT).unwrap();
        assert!(credentials.verify_password("pencil"));
        for wrong in ["", "pencil ", "Pencil", "penci", "\u{7}"] {
            assert!(!credentials.verify_password(wrong), "{wrong:?}");
        }
    }

    #[test]
    fn saslprep_makes_equal_what_looks_equal() {
        // RFC 4013 §3: the soft hyphen is removed, the Roman numeral becomes letters, the non-breaking space a space.
        let credentials = Credentials::derive("IX I", 4096, SALT).unwrap();
        assert!(credentials.verify_password("\u{2168}\u{a0}\u{ad}I"));
    }

    #[test]
    fn unusable_passwords_are_refused() {
        let derive = |password: &str, iterations| Credentials::derive(password, iterations, SALT).err();
        assert_eq!(derive("", 4096), Some(PasswordError::Empty));
        assert_eq!(derive("\u{ad}", 4096), Some(PasswordError::Empty));
        assert_eq!(derive("bell\u{7}", 4096), Some(PasswordError::Prohibited));
        assert_eq!(derive(&"x".repeat(1025), 4096), Some(PasswordError::TooLong));
        assert_eq!(derive("x", 4095), Some(PasswordError::Iterations));
        assert_eq!(derive("x", 1_000_001), Some(PasswordError::Iterations));
    }

    #[test]
    fn a_decoy_is_stable_has_the_right_shape_and_opens_to_nobody() {
        let real = Credentials::derive("pencil", 4096, SALT).unwrap();
        let fake = decoy(b"secret", "nobody", 4096);
        assert_eq!(fake, decoy(b"secret", "nobody", 4096));
        assert_ne!(fake.sha1.salt, decoy(b"secret", "noone", 4096).sha1.salt);
        assert_ne!(fake.sha1.salt, decoy(b"other", "nobody", 4096).sha1.salt);
        for hash in Hash::ALL {
            assert_eq!(fake.keys(hash).salt.len(), real.keys(hash).salt.len());
            assert_eq!(fake.keys(hash).stored_key.len(), real.keys(hash).stored_key.len());
            assert_eq!(fake.keys(hash).server_key.len(), real.keys(hash).server_key.len());
        }
        assert!(!fake.verify_password("pencil"));
    }

    #[test]
    fn keys_do_not_show_in_debug_output() {
        let credentials = Credentials::derive("pencil", 4096, SALT).unwrap();
        let shown = format!("{credentials:?} {:?}", Secret::new("pencil"));
        assert!(!shown.contains("pencil") && !shown.contains("stored_key"), "{shown}");
    }
}
