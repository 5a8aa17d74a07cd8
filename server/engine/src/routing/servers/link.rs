//! The contract between the sender of a pair of domains and its connection.

use std::sync::Arc;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use tokio::sync::{mpsc, watch};

use althing_proto::stream::server::{Authentication, Pair};

use crate::core::context::NodeContext;

/// An authenticated stream to another server. A task of its own writes and reads the socket.
///
/// If `stanzas` is dropped, the task writes the rest, waits briefly for its confirmation, and closes the stream in order.
#[derive(Debug)]
pub struct OutgoingStream {
    /// Takes one serialized stanza at a time, as `Stanza::to_bytes` returns it: it has the default namespace of the stream.
    pub stanzas: mpsc::Sender<Bytes>,
    /// How many of the stanzas the other server has confirmed, by XEP-0198 or by the answer to a ping. The channel is closed when
    /// the stream has ended. A server that confirms nothing for `federation.request_timeout_s` loses its stream.
    pub confirmed: watch::Receiver<u64>,
    /// The size of the largest stanza that the other server accepts (XEP-0478), in bytes.
    pub max_stanza_bytes: usize,
    /// The address and the port of the other server.
    pub peer: String,
    /// How this server has proven its domain.
    pub authentication: Authentication,
    /// Whether the other server has presented a valid certificate. Otherwise the configuration has excused it.
    pub is_certified: bool,
}

/// Why no stream was opened.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FailureKind {
    /// The domain does not exist, or has no XMPP service.
    NoService,
    /// The configuration does not permit the domain, or any of its addresses.
    Forbidden,
    /// DNS has failed, no address accepts the connection, or it has broken.
    Unreachable,
    /// The time for the connection has passed.
    Timeout,
    /// TLS has failed.
    Tls,
    /// This server has refused the certificate of the other one.
    Certificate,
    /// The other server has refused the stream or the authentication.
    Refused,
}

/// A failed attempt to open a stream.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{text}")]
pub struct ConnectFailure {
    /// The kind.
    pub kind: FailureKind,
    /// The reason, for users and operators.
    pub text: String,
}

/// The result of an attempt to open a stream.
pub type Connecting = BoxFuture<'static, Result<OutgoingStream, ConnectFailure>>;

/// Opens a stream, within `federation.connect_timeout_s`. The layer of the sockets adds this function to the state of the node.
pub struct Connector(pub fn(Arc<NodeContext>, Pair) -> Connecting);
