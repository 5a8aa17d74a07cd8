//! Where a stanza comes from. This determines what it waits for.

use althing_cluster::routes::BindIndex;

use crate::session::state::SessionState;
use crate::session::stream::acknowledgements::AckGuard;

/// The origin of a stanza.
#[derive(Debug, Clone, Copy)]
pub enum Origin<'a> {
    /// This session's own client has caused the stanza. The client is slowed down if the receivers do not keep up.
    Client(&'a SessionState),
    /// This session has caused the stanza for another reason. It does not wait for receivers, since all who send to it would wait
    /// too.
    Session(&'a SessionState),
    /// The stanza has arrived on a stream from another server or from a component. Its lane waits as a client does.
    Server(ServerOrigin<'a>),
    /// A message of a client, another server or a component has waited for admission, on the thread of its stream.
    AfterTurn(Brake),
    /// No session has caused the stanza.
    Elsewhere,
}

/// Which receivers slow down a sender if they do not keep up.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Brake {
    /// None of them.
    Off,
    /// All of them.
    On,
    /// All except the sender's own session.
    Except(BindIndex),
}

/// The routing context of a stanza from another server or from a component.
#[derive(Debug, Clone, Copy)]
pub struct ServerOrigin<'a> {
    /// Delays the acknowledgement of the stanza.
    pub ack_guard: &'a AckGuard,
    /// Whether the stanza waits for receivers that do not keep up.
    pub is_braked: bool,
}

impl<'a> Origin<'a> {
    pub(super) fn session(self) -> Option<&'a SessionState> {
        match self {
            Origin::Client(session) | Origin::Session(session) => Some(session),
            Origin::Server(_) | Origin::AfterTurn(_) | Origin::Elsewhere => None,
        }
    }

    /// The guard that delays the acknowledgement of the stanza (XEP-0198).
    pub(super) fn ack_guard(self) -> Option<&'a AckGuard> {
        match self {
            Origin::Server(server) => Some(server.ack_guard),
            _ => self.session()?.ack_guard(),
        }
    }

    pub(super) fn brake(self) -> Brake {
        match self {
            Origin::Client(session) => Brake::Except(session.index()),
            Origin::Server(server) if server.is_braked => Brake::On,
            Origin::AfterTurn(brake) => brake,
            Origin::Server(_) | Origin::Session(_) | Origin::Elsewhere => Brake::Off,
        }
    }
}
