//! Logins with a token instead of a password: the mechanisms HT-SHA-256-* (draft-schmaus-kitten-sasl-ht-09, XEP-0484).
//!
//! The client sends its user name, a NUL, and `HMAC(token, "Initiator" + channel binding data)`. The server answers with
//! `HMAC(token, "Responder" + channel binding data)`.

use std::fmt;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use subtle::ConstantTimeEq;

use super::binding::{ChannelBinding, TlsInfo};
use super::failure::{SaslCondition, SaslFailure};
use super::keys::Secret;
use super::mechanism::Hash;
use crate::time::Timestamp;

/// A mechanism for tokens. A token can only be used with the mechanism that it was issued for (XEP-0484 §3.4).
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum TokenMechanism {
    /// With the channel binding `tls-exporter`.
    Exporter,
    /// With the channel binding `tls-server-end-point`.
    EndPoint,
    /// Without channel binding, for browsers.
    Unbound,
}

impl TokenMechanism {
    /// All mechanisms, the strongest first.
    pub const ALL: [TokenMechanism; 3] =
        [TokenMechanism::Exporter, TokenMechanism::EndPoint, TokenMechanism::Unbound];

    /// The name on the wire.
    pub const fn name(self) -> &'static str {
        match self {
            TokenMechanism::Exporter => "HT-SHA-256-EXPR",
            TokenMechanism::EndPoint => "HT-SHA-256-ENDP",
            TokenMechanism::Unbound => "HT-SHA-256-NONE",
        }
    }

    /// The mechanism with this name.
    pub fn from_name(name: &str) -> Option<TokenMechanism> {
        TokenMechanism::ALL.into_iter().find(|mechanism| mechanism.name() == name)
    }

    /// The channel binding that the mechanism requires.
    pub const fn binding(self) -> Option<ChannelBinding> {
        match self {
            TokenMechanism::Exporter => Some(ChannelBinding::TlsExporter),
            TokenMechanism::EndPoint => Some(ChannelBinding::TlsServerEndPoint),
            TokenMechanism::Unbound => None,
        }
    }

    /// The mechanisms whose channel binding this connection has, the strongest first.
    pub fn available(tls: Option<&TlsInfo>) -> impl Iterator<Item = TokenMechanism> + '_ {
        TokenMechanism::ALL.into_iter().filter(move |mechanism| mechanism.binding_data(tls).is_some())
    }

    /// The channel binding data, which is empty without channel binding. `None` if the connection does not have it.
    fn binding_data(self, tls: Option<&TlsInfo>) -> Option<&[u8]> {
        match self.binding() {
            Some(binding) => tls?.data(binding),
            None => Some(&[]),
        }
    }
}

/// The initial response of a client.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TokenMessage {
    /// The simple user name (RFC 6120 §6.3.8), unprepared.
    pub username: String,
    /// The proof that the client has the token.
    pub proof: TokenProof,
}

/// A client's proof that it has a token, with the channel binding data of its connection.
#[derive(Clone, PartialEq, Eq)]
pub struct TokenProof {
    mechanism: TokenMechanism,
    binding_data: Vec<u8>,
    hashed_token: [u8; 32],
}

impl TokenProof {
    /// The mechanism that the client uses.
    pub const fn mechanism(&self) -> TokenMechanism {
        self.mechanism
    }

    /// Whether the proof was made with the token of this secret. The comparison takes constant time.
    pub fn is_made_with(&self, secret: &[u8; 32]) -> bool {
        hashed_token(&token_text(secret), "Initiator", &self.binding_data).ct_eq(&self.hashed_token).into()
    }

    /// The server's proof that it has the token too: the additional data of `<success/>`.
    pub fn responder(&self, secret: &[u8; 32]) -> Vec<u8> {
        hashed_token(&token_text(secret), "Responder", &self.binding_data)
    }
}

// Without `tls-exporter`, the proof is as good as the token, so it must not be logged.
impl fmt::Debug for TokenProof {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("TokenProof").field("mechanism", &self.mechanism).finish_non_exhaustive()
    }
}

/// A token for a client (XEP-0484 §3.3).
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct IssuedToken {
    /// The value of the attribute `token`.
    pub token: Secret,
    /// The value of the attribute `expiry`.
    pub expiry: Timestamp,
}

impl IssuedToken {
    /// The token of a random secret.
    pub fn new(secret: &[u8; 32], expiry: Timestamp) -> Self {
        IssuedToken { token: Secret::new(token_text(secret)), expiry }
    }
}

fn token_text(secret: &[u8; 32]) -> String {
    URL_SAFE_NO_PAD.encode(secret)
}

fn hashed_token(token: &str, role: &str, binding_data: &[u8]) -> Vec<u8> {
    Hash::Sha256.hmac(token.as_bytes(), &[role.as_bytes(), binding_data].concat())
}

/// Parses the initial response of a client.
///
/// # Errors
/// `invalid-mechanism` if the connection does not have the channel binding of the mechanism. `malformed-request` if the message
/// is not a user name in UTF-8, a NUL and 32 octets.
pub fn parse(
    mechanism: TokenMechanism,
    tls: Option<&TlsInfo>,
    message: &[u8],
) -> Result<TokenMessage, SaslFailure> {
    let binding_data = mechanism.binding_data(tls).ok_or(SaslCondition::InvalidMechanism)?.to_vec();
    let malformed =
        || SaslFailure::new(SaslCondition::MalformedRequest, "HT needs a user, a NUL and 32 octets");
    // The hash can contain NULs, so the message is split by length.
    let (head, hashed_token) = message.split_last_chunk::<32>().ok_or_else(malformed)?;
    let username = head.strip_suffix(&[0]).and_then(|name| std::str::from_utf8(name).ok());
    let username = username.filter(|name| !name.is_empty() && !name.contains('\0')).ok_or_else(malformed)?;
    let proof = TokenProof { mechanism, binding_data, hashed_token: *hashed_token };
    Ok(TokenMessage { username: username.to_owned(), proof })
}

/// Builds the initial response of a client. `binding_data` is empty without channel binding.
pub fn write(username: &str, token: &str, binding_data: &[u8]) -> Vec<u8> {
    [username.as_bytes(), &[0], &hashed_token(token, "Initiator", binding_data)].concat()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::entropy::Entropy;

    const SECRET: [u8; 32] = [7; 32];

    fn tls(byte: u8) -> TlsInfo {
        TlsInfo { exporter: Some(vec![byte; 32]), server_end_point: Some(vec![9; 32]) }
    }

    #[test]
    fn a_proof_is_bound_to_its_token_and_its_channel() {
        let message = write("juliet", &token_text(&SECRET), &[1; 32]);
        let proof = |mechanism, byte| parse(mechanism, Some(&tls(byte)), &message).unwrap().proof;
        assert!(proof(TokenMechanism::Exporter, 1).is_made_with(&SECRET));
        assert!(!proof(TokenMechanism::Exporter, 1).is_made_with(&[8; 32]));
        assert!(!proof(TokenMechanism::Exporter, 2).is_made_with(&SECRET));
        assert!(!proof(TokenMechanism::EndPoint, 1).is_made_with(&SECRET));
        assert!(!proof(TokenMechanism::Unbound, 1).is_made_with(&SECRET));
    }

    #[test]
    fn a_mechanism_needs_its_channel_binding() {
        assert_eq!(Vec::from_iter(TokenMechanism::available(None)), [TokenMechanism::Unbound]);
        assert_eq!(Vec::from_iter(TokenMechanism::available(Some(&tls(1)))), TokenMechanism::ALL);
        let refused = parse(TokenMechanism::Exporter, None, &write("juliet", "t", &[])).unwrap_err();
        assert_eq!(refused.condition, SaslCondition::InvalidMechanism);
    }

    /// About one of eight hashes contains a NUL.
    #[test]
    fn any_hash_is_read_and_no_other_length() {
        let mut entropy = Entropy::from_seed([1; 32]);
        let read = |message: &[u8]| parse(TokenMechanism::Unbound, None, message);
        for _ in 0..500 {
            let mut secret = [0; 32];
            entropy.fill(&mut secret);
            let message = write("jülia", &token_text(&secret), &[]);
            let parsed = read(&message).unwrap();
            assert!(parsed.username == "jülia" && parsed.proof.is_made_with(&secret));
            assert!((0..message.len()).all(|end| read(&message[..end]).is_err()));
            assert!(read(&[message.as_slice(), &[0]].concat()).is_err());
        }
        assert!(read(&write("", "t", &[])).is_err());
    }
}
