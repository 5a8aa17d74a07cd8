//! The inputs of a stream machine.

use minidom::Element;

use super::error::StreamError;
use super::inline::{InlineBinding, TokenGrant};
use super::management::{Count, TooHigh};
use crate::jid::FullJid;
use crate::sasl::token::IssuedToken;
use crate::sasl::{Credentials, SaslCondition, TlsInfo};
use crate::stanza::{StanzaCondition, StanzaError};

/// The state of a connection when the machine is created.
#[derive(Debug, Clone)]
pub enum Transport {
    /// No TLS. The client can use STARTTLS.
    Plain,
    /// TLS from the first byte (XEP-0368). The handshake is complete.
    DirectTls(TlsInfo),
    /// A WebSocket after its opening handshake (RFC 7395), with the TLS data of the connection if it has TLS. In both
    /// directions, the bytes are WebSocket frames.
    WebSocket(Option<TlsInfo>),
    /// A [BOSH session](crate::bosh::Session). Its requests use several connections, so there is no channel binding.
    Bosh {
        /// Whether all requests have TLS.
        is_encrypted: bool,
    },
}

/// An input for [`StreamMachine::handle`](super::StreamMachine::handle). An input that does not match the state is
/// ignored, for example an answer that arrives after the end of the stream.
#[derive(Debug)]
pub enum Input<'a> {
    /// Decrypted bytes from the peer.
    Bytes(&'a [u8]),
    /// [`Action::StartTls`](super::Action::StartTls) is complete. If the handshake fails, the input is `PeerClosed` instead.
    TlsEstablished(TlsInfo),
    /// The answer to [`Action::FetchCredentials`](super::Action::FetchCredentials).
    Credentials(CredentialsReply),
    /// The answer to [`Action::CheckPassword`](super::Action::CheckPassword).
    PasswordChecked(PasswordVerdict),
    /// The answer to [`Action::ProofChecked`](super::Action::ProofChecked): the client gets the result.
    ProofReleased,
    /// An answer to `CheckPassword` or `ProofChecked`: the login fails without a result, because of too many wrong passwords.
    Throttled,
    /// The answer to [`Action::CheckToken`](super::Action::CheckToken).
    TokenChecked(Result<TokenGrant, SaslCondition>),
    /// The answer to [`Action::IssueToken`](super::Action::IssueToken). The login also succeeds without a token.
    TokenIssued(Option<IssuedToken>),
    /// The answer to [`Action::BindInline`](super::Action::BindInline).
    BoundInline(Result<InlineBinding, BindError>),
    /// The answer to [`Action::Bind`](super::Action::Bind), with the full JID of the session.
    Bound(Result<FullJid, BindError>),
    /// The answer to [`Action::Resume`](super::Action::Resume).
    Resumed(Result<Resumption, ResumeError>),
    /// The answer to [`Action::PreLogin`](super::Action::PreLogin), with the stanza to send.
    PreLoginReply(Element),
    /// The time may have reached [`StreamMachine::deadline`](super::StreamMachine::deadline).
    Timer,
    /// The connection is closed or lost, or the TLS handshake has failed.
    PeerClosed,
    /// The server closes the stream with an error.
    Fail(StreamError),
    /// The server closes the stream normally and waits until the peer does the same (RFC 6120 §4.4).
    End,
}

/// The reason why an account cannot log in although the password is right. Clients only learn it after they have proven
/// the password.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum AccountRestriction {
    /// The account is temporarily disabled (RFC 6120 §6.5.2).
    Disabled,
    /// The credentials have expired (RFC 6120 §6.5.3).
    Expired,
}

impl AccountRestriction {
    pub(super) fn condition(self) -> SaslCondition {
        match self {
            AccountRestriction::Disabled => SaslCondition::AccountDisabled,
            AccountRestriction::Expired => SaslCondition::CredentialsExpired,
        }
    }
}

/// The result of a look-up in the account store.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum CredentialsReply {
    /// The account exists.
    Found {
        /// The keys of the account.
        credentials: Box<Credentials>,
        /// The reason why the account cannot log in, if there is one.
        bar: Option<AccountRestriction>,
    },
    /// The account does not exist. The login continues with fake keys, so that the client cannot notice this.
    Unknown,
    /// The store temporarily cannot answer.
    Unavailable,
}

/// The result of a password check.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PasswordVerdict {
    /// The password is right.
    Right,
    /// The password is wrong, or the account does not exist.
    Wrong,
    /// The password is right, but the account cannot log in.
    Barred(AccountRestriction),
    /// The store temporarily cannot answer.
    Unavailable,
}

/// The reason why a resource was not bound.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum BindError {
    /// The resource cannot be used (RFC 6120 §7.7.2.1).
    BadRequest,
    /// Another session has this resource and keeps it (RFC 6120 §7.7.2.2).
    Conflict,
    /// The account may not bind resources (RFC 6120 §7.6.2.2).
    NotAllowed,
    /// The account has the maximum number of sessions (RFC 6120 §7.6.2.1).
    ResourceConstraint,
    /// The server temporarily cannot bind resources.
    Unavailable,
}

/// A resumed stream, which continues an earlier one (XEP-0198 §5).
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Resumption {
    /// The full JID of the session.
    pub jid: FullJid,
    /// The number of the client's stanzas that the server has handled.
    pub handled: Count,
}

/// The reason why an earlier stream is not resumed (XEP-0198 §5, §6).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ResumeError {
    /// There is no stream with this SM-ID, or it has expired.
    Unknown {
        /// The number of the client's stanzas that were handled on that stream, if it is known.
        handled: Option<Count>,
    },
    /// The server does not resume streams.
    Unsupported,
    /// The server temporarily cannot find out whether the stream exists. The client must try again.
    Unavailable,
    /// The client acknowledges more stanzas than it has received. Its stream is closed.
    TooHigh(TooHigh),
}

impl From<BindError> for StanzaError {
    fn from(error: BindError) -> Self {
        StanzaError::from(match error {
            BindError::BadRequest => StanzaCondition::BadRequest,
            BindError::Conflict => StanzaCondition::Conflict,
            BindError::NotAllowed => StanzaCondition::NotAllowed,
            BindError::ResourceConstraint => StanzaCondition::ResourceConstraint,
            BindError::Unavailable => StanzaCondition::InternalServerError,
        })
    }
}
