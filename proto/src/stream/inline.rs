//! The requests and results of Bind 2 and FAST inside a login by SASL2.

use minidom::Element;

use crate::jid::{BareJid, FullJid};
use crate::sasl::token::{IssuedToken, TokenMechanism, TokenProof};
use crate::sasl::user_agent::UserAgent;

/// The features with which a session begins (XEP-0386 §3.2).
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct SessionFeatures {
    /// Whether the client wants carbon copies (XEP-0280).
    pub carbons: bool,
    /// Whether the client is inactive (XEP-0352).
    pub inactive: bool,
    /// Set if the client enables stream management (XEP-0198 §9.1).
    pub management: Option<Enable>,
}

/// The attributes of `<enable/>` (XEP-0198 §3).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Enable {
    /// Whether the client wants to be able to resume the stream.
    pub resume: bool,
    /// The maximum time for this in seconds.
    pub max: Option<u64>,
}

/// A login with a token.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TokenAttempt {
    /// The account, which may not exist.
    pub user: BareJid,
    /// The device.
    pub agent: UserAgent,
    /// The proof that the client has the token.
    pub proof: TokenProof,
    /// The other attributes that the client has sent with its token.
    pub fast: FastRequest,
    /// The SM-ID of the stream that the same request resumes (XEP-0198 §9.2). If the token is valid, that is the next resumption.
    pub previd: Option<String>,
}

/// The content of `<fast/>` and `<request-token/>` in `<authenticate/>`.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct FastRequest {
    /// The number of this attempt with the token (XEP-0484 §3.4).
    pub count: Option<u32>,
    /// Whether the token ends with this login (XEP-0484 §3.6).
    pub invalidate: bool,
    /// The mechanism for which the client wants a token (XEP-0484 §3.2).
    pub request: Option<TokenMechanism>,
}

/// A session that has begun by Bind 2.
#[derive(Debug, Clone, PartialEq)]
pub struct InlineBinding {
    /// The full JID of the session.
    pub jid: FullJid,
    /// The children of `<bound/>`: `<enabled/>` of XEP-0198, and `<metadata/>` of XEP-0313.
    pub results: Vec<Element>,
}

/// The answer to a valid token.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TokenGrant {
    /// The server's proof that it has the token too.
    pub responder: Vec<u8>,
    /// The next token, if the client has requested one or its token is rotated (XEP-0484 §3.5).
    pub token: Option<IssuedToken>,
}
