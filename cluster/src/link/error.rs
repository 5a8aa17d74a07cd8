//! Errors of links: [`LinkError`] for tasks and requests, [`ConnectError`] for connections.

use std::io;

use rustls::CertificateError;

use crate::executor::TaskRefusal;
use crate::link::frame::FrameError;
use crate::link::hello::Refusal;
use crate::node_id::NodeId;
use crate::wire::WireError;

/// Why a task or request was not accepted, or has no reply.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum LinkError {
    /// The node is not a member.
    #[error("node {0} is not a member")]
    NotMember(NodeId),
    /// There is no connection now. Only on lanes that do not repeat requests.
    #[error("not connected")]
    NotConnected,
    /// The connection broke before the reply, so the request may have been executed. Only on lanes that do not repeat
    /// requests.
    #[error("the connection broke before the reply")]
    Disconnected,
    /// The queue for this node is full. The task was not sent.
    #[error("the queue for the node is full")]
    Full,
    /// There was no reply in time. The task may have been executed, but it is not sent again.
    #[error("no reply in time")]
    Deadline,
    /// The node was declared down before it replied. The task may have been executed.
    #[error("the node was declared down")]
    PeerDown,
    /// The task is larger than a frame of the lane may be.
    #[error("{0} bytes exceed the lane's size limit")]
    TooLarge(usize),
    /// The node uses an older protocol version, which does not know the task.
    #[error("needs protocol version {needed}, the node speaks {spoken}")]
    TooOld {
        /// The first version that knows the task.
        needed: u16,
        /// The protocol version agreed on with the node.
        spoken: u16,
    },
    /// The node refused the task. After `ReplyLost` and `Failed`, it may have been executed.
    #[error("refused: {0}")]
    Refused(#[from] TaskRefusal),
    /// The task cannot be encoded, or the reply cannot be decoded or belongs to another task.
    #[error("{0}")]
    Wire(#[from] WireError),
}

/// Why there is no connection to a peer.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ConnectError {
    /// An error of the network.
    #[error("{why}")]
    Io {
        /// The kind of the error. A refused connection has another meaning than a timeout.
        kind: io::ErrorKind,
        /// The error as text.
        why: String,
    },
    /// One side does not trust the other's certificate.
    #[error("TLS: {0}")]
    Tls(String),
    /// The connection was not established in time.
    #[error("the connection attempt timed out")]
    Timeout,
    /// The peer has sent nothing for longer than allowed.
    #[error("the peer is silent")]
    Silent,
    /// The peer has accepted no data for longer than allowed.
    #[error("the peer is not reading")]
    Stuck,
    /// The peer closed the connection.
    #[error("closed by the peer")]
    Closed,
    /// The peer refused this node.
    #[error("refused by the peer: {0}")]
    Refused(Refusal),
    /// This node refused the peer.
    #[error("peer not accepted: {0}")]
    NotAccepted(Refusal),
    /// The peer has sent an invalid frame.
    #[error("{0}")]
    Frame(#[from] FrameError),
    /// The peer has sent a frame that is not allowed at this point.
    #[error("unexpected frame")]
    Unexpected,
}

/// Why a question on the lane `discovery` has no answer.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum DiscoveryError {
    /// There was no connection, or it broke.
    #[error("{0}")]
    Connect(#[from] ConnectError),
    /// There was a connection, but no answer.
    #[error("{0}")]
    Link(#[from] LinkError),
}

impl From<io::Error> for ConnectError {
    fn from(error: io::Error) -> Self {
        match error.get_ref().and_then(|inner| inner.downcast_ref::<rustls::Error>()) {
            // If the CAs of two clusters have the same name, only the signature shows the difference.
            Some(rustls::Error::InvalidCertificate(
                CertificateError::UnknownIssuer | CertificateError::BadSignature,
            )) => ConnectError::Tls(
                "the peer's certificate is signed by a different CA than this node's".to_owned(),
            ),
            Some(tls) => ConnectError::Tls(tls.to_string()),
            // rustls reports this for each process that was killed, with a link to an explanation for programmers.
            None if error.kind() == io::ErrorKind::UnexpectedEof => {
                ConnectError::Io { kind: error.kind(), why: "closed by the peer".to_owned() }
            }
            None => ConnectError::Io { kind: error.kind(), why: error.to_string() },
        }
    }
}
