//! The mechanisms and their hash functions (RFC 4616, RFC 5802 §4, RFC 7677).

use std::num::NonZeroU32;

use ring::{digest, hmac, pbkdf2};

use super::token::TokenMechanism;

/// A SASL mechanism that the server supports.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Mechanism {
    /// RFC 4505: login without an account.
    Anonymous,
    /// RFC 7628: the client sends a token, so TLS is required.
    OAuthBearer,
    /// RFC 4616: the client sends the password itself, so TLS is required.
    Plain,
    /// RFC 5802.
    ScramSha1,
    /// RFC 7677.
    ScramSha256,
    /// draft-melnikov-scram-sha-512.
    ScramSha512,
    /// RFC 5802, with channel binding.
    ScramSha1Plus,
    /// RFC 7677, with channel binding.
    ScramSha256Plus,
    /// draft-melnikov-scram-sha-512, with channel binding.
    ScramSha512Plus,
    /// XEP-0484: a token that the server has issued. Only in SASL2, and not found by [`Mechanism::from_name`].
    Token(TokenMechanism),
}

impl Mechanism {
    /// All mechanisms for clients with an account, the strongest first. Channel binding counts more than the hash
    /// function, because it protects against a man in the middle who has a valid certificate.
    pub const ALL: [Mechanism; 7] = [
        Mechanism::ScramSha512Plus,
        Mechanism::ScramSha256Plus,
        Mechanism::ScramSha1Plus,
        Mechanism::ScramSha512,
        Mechanism::ScramSha256,
        Mechanism::ScramSha1,
        Mechanism::Plain,
    ];

    /// The name on the wire (RFC 4422 §3.1).
    pub const fn name(self) -> &'static str {
        match self {
            Mechanism::Anonymous => "ANONYMOUS",
            Mechanism::OAuthBearer => "OAUTHBEARER",
            Mechanism::Plain => "PLAIN",
            Mechanism::ScramSha1 => "SCRAM-SHA-1",
            Mechanism::ScramSha256 => "SCRAM-SHA-256",
            Mechanism::ScramSha512 => "SCRAM-SHA-512",
            Mechanism::ScramSha1Plus => "SCRAM-SHA-1-PLUS",
            Mechanism::ScramSha256Plus => "SCRAM-SHA-256-PLUS",
            Mechanism::ScramSha512Plus => "SCRAM-SHA-512-PLUS",
            Mechanism::Token(mechanism) => mechanism.name(),
        }
    }

    /// The mechanism with this name. Names are case-sensitive, since RFC 4422 §3.1 only allows capital letters.
    pub fn from_name(name: &str) -> Option<Mechanism> {
        Mechanism::ALL
            .into_iter()
            .chain([Mechanism::OAuthBearer, Mechanism::Anonymous])
            .find(|mechanism| mechanism.name() == name)
    }

    /// The hash function of a SCRAM mechanism; `None` for the others.
    pub const fn hash(self) -> Option<Hash> {
        match self {
            Mechanism::Anonymous | Mechanism::OAuthBearer | Mechanism::Plain | Mechanism::Token(_) => None,
            Mechanism::ScramSha1 | Mechanism::ScramSha1Plus => Some(Hash::Sha1),
            Mechanism::ScramSha256 | Mechanism::ScramSha256Plus => Some(Hash::Sha256),
            Mechanism::ScramSha512 | Mechanism::ScramSha512Plus => Some(Hash::Sha512),
        }
    }

    /// Whether the mechanism requires channel binding (RFC 5802 §4).
    pub const fn is_plus(self) -> bool {
        matches!(self, Mechanism::ScramSha1Plus | Mechanism::ScramSha256Plus | Mechanism::ScramSha512Plus)
    }
}

/// The hash function of a SCRAM mechanism.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Hash {
    /// SHA-1: RFC 5802. Its collisions do not weaken SCRAM.
    Sha1,
    /// SHA-256: RFC 7677.
    Sha256,
    /// SHA-512: draft-melnikov-scram-sha-512.
    Sha512,
}

impl Hash {
    /// All hash functions.
    pub const ALL: [Hash; 3] = [Hash::Sha1, Hash::Sha256, Hash::Sha512];

    /// Length of the output in octets.
    pub const fn output_len(self) -> usize {
        match self {
            Hash::Sha1 => 20,
            Hash::Sha256 => 32,
            Hash::Sha512 => 64,
        }
    }

    /// `H(data)` of RFC 5802 §2.2.
    pub(super) fn digest(self, data: &[u8]) -> Vec<u8> {
        let algorithm = match self {
            Hash::Sha1 => &digest::SHA1_FOR_LEGACY_USE_ONLY,
            Hash::Sha256 => &digest::SHA256,
            Hash::Sha512 => &digest::SHA512,
        };
        digest::digest(algorithm, data).as_ref().to_vec()
    }

    /// `HMAC(key, data)` of RFC 5802 §2.2.
    pub(super) fn hmac(self, key: &[u8], data: &[u8]) -> Vec<u8> {
        let algorithm = match self {
            Hash::Sha1 => hmac::HMAC_SHA1_FOR_LEGACY_USE_ONLY,
            Hash::Sha256 => hmac::HMAC_SHA256,
            Hash::Sha512 => hmac::HMAC_SHA512,
        };
        hmac::sign(&hmac::Key::new(algorithm, key), data).as_ref().to_vec()
    }

    /// `Hi(password, salt, iterations)` of RFC 5802 §2.2.
    pub(super) fn hi(self, password: &[u8], salt: &[u8], iterations: NonZeroU32) -> Vec<u8> {
        let algorithm = match self {
            Hash::Sha1 => pbkdf2::PBKDF2_HMAC_SHA1,
            Hash::Sha256 => pbkdf2::PBKDF2_HMAC_SHA256,
            Hash::Sha512 => pbkdf2::PBKDF2_HMAC_SHA512,
        };
        let mut out = vec![0; self.output_len()];
        pbkdf2::derive(algorithm, iterations, salt, password, &mut out);
        out
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_go_both_ways() {
        for mechanism in Mechanism::ALL {
            assert_eq!(Mechanism::from_name(mechanism.name()), Some(mechanism));
            assert_eq!(mechanism.is_plus(), mechanism.name().ends_with("-PLUS"));
        }
        assert_eq!(Mechanism::from_name("scram-sha-1"), None);
        assert_eq!(Mechanism::from_name("ANONYMOUS"), Some(Mechanism::Anonymous));
    }
}
