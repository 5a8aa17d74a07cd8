//! The state of a stream. Each variant only has the data that its state needs, so invalid combinations cannot be represented.

use crate::jid::{BareJid, FullJid};
use crate::sasl::server::{ScramChallenge, ScramStart};
use crate::sasl::{Mechanism, SaslCondition, SaslFailure};
use crate::time::Timestamp;

use super::input::AccountRestriction;

pub(super) enum State {
    /// The client must send its header. `user` is set if it has logged in on the previous stream.
    Header { user: Option<BareJid> },
    /// The machine waits for the keys of the account in the header, to offer their mechanisms.
    Offer,
    /// The features were sent. The client has not logged in.
    Login,
    /// `<proceed/>` was sent. The machine waits for the TLS handshake.
    TlsHandshake,
    /// The machine waits for the answer to an IQ before the login.
    PreLogin,
    /// An empty challenge was sent. The client must send the first message of the mechanism.
    SaslFirst { mechanism: Mechanism },
    /// The machine waits for the keys of `user`.
    ScramKeys { start: Box<ScramStart>, user: BareJid },
    /// A challenge was sent. The client must send its proof. `known` is false if the keys are fake.
    ScramProof { challenge: Box<ScramChallenge>, user: BareJid, known: bool, bar: Option<AccountRestriction> },
    /// The error about a token was sent as a challenge. The client must answer, and then gets this failure.
    BearerRefused(SaslCondition),
    /// The proof is checked. The machine waits until it may send `result`: the last message of SCRAM, or the failure.
    ScramResult { user: BareJid, result: Result<Vec<u8>, SaslFailure> },
    /// The machine waits for the result of a password check.
    Password { user: BareJid },
    /// The machine waits for the result of a token check.
    Token { user: BareJid },
    /// The client has logged in by SASL2. The machine waits for its new token.
    IssuingToken { user: BareJid },
    /// The client has logged in by SASL2. The machine waits for the result of its bind.
    BindingInline { user: BareJid },
    /// The client has logged in, and the features were sent. The client must bind a resource.
    Bind { user: BareJid },
    /// The machine waits for the result of a bind. `id` is the id of the IQ.
    Binding { user: BareJid, id: String },
    /// The machine waits for the earlier stream with this SM-ID.
    Resuming { user: BareJid, previd: String },
    /// A resource is bound.
    Established { jid: FullJid },
    /// The server has sent its end tag. The client must send its own before the deadline. Stanzas from a bound client
    /// are still processed.
    Ending { jid: Option<FullJid>, deadline: Timestamp },
    /// The stream has ended. Inputs are ignored.
    Ended,
}

impl State {
    /// Whether the machine waits for an answer. Bytes from the client are buffered until it arrives.
    pub(super) fn waits(&self) -> bool {
        matches!(
            self,
            State::Offer
                | State::PreLogin
                | State::ScramKeys { .. }
                | State::ScramResult { .. }
                | State::Password { .. }
                | State::Token { .. }
                | State::IssuingToken { .. }
                | State::BindingInline { .. }
                | State::Binding { .. }
                | State::Resuming { .. }
        )
    }
}
