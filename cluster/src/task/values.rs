//! Values in tasks and their replies. Fields never change; new cases are added at the end.

use std::net::IpAddr;
use std::time::Duration;

use althing_proto::stream::Framing;
use althing_proto::time::Timestamp;
use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::routes::BindIndex;

/// The reason why the server ends a session. New cases are added at the end.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum SessionEnding {
    /// An administrator has requested it.
    Administrator,
    /// The account was disabled.
    Disabled,
}

/// Selects the sessions of an account that receive a stanza.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum TaskAudience {
    /// Available sessions.
    Available,
    /// Sessions that have requested the roster (RFC 6121 §2.2: "interested resources").
    Interested,
}

/// Whether a task has found its session. New cases are added at the end.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum SessionFound {
    /// The session was there, and the task is done.
    Done,
    /// The session was not there. The sender waits until its own route table has `applied` this index, then looks up
    /// the route again.
    NoSession {
        /// The index up to which the replying node has applied the log of `routes`.
        applied: u64,
    },
    /// The session was there, and the task is done, but its client reads too slowly. The sender should slow down.
    Slowly,
    /// The session was there, but its queue is full. It has not accepted the stanza.
    Congested,
}

/// The reply to [`CopyUpload`](super::CopyUpload). New cases are added at the end.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum UploadCopy {
    /// The node has flushed a file with this id and size.
    Stored {
        /// The SHA-256 of its content.
        digest: [u8; 32],
    },
    /// The copy is not complete, or has to wait for others.
    Pending,
    /// The disk of the node has no space for the file.
    NoRoom,
    /// The copy has failed for this reason.
    Failed(String),
}

/// The reply to [`FindUploads`](super::FindUploads).
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct UploadsFound {
    /// For each file in the order of the task, whether the node has it with this size.
    pub has: Vec<bool>,
    /// Whether the node has a replica of the store, and so keeps its copies.
    pub is_replica: bool,
}

/// Information about a session: the reply to [`DescribeSession`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SessionInfo {
    /// The bind index of the session.
    pub owner: BindIndex,
    /// The time at which the session began.
    pub since: Timestamp,
    /// Its presence priority, `None` while it is not available.
    pub priority: Option<i8>,
    /// The address of its client, if there is a connection.
    pub address: Option<String>,
    /// Number of bytes that wait to be written to the client.
    pub waiting: u64,
}

/// Details about a session: an entry of the reply to [`DescribeSessions`](super::DescribeSessions).
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SessionDetails {
    /// The bind index of the session.
    pub owner: BindIndex,
    /// The time at which the session began.
    pub since: Timestamp,
    /// The IP address of its client; `None` while there is no connection.
    pub address: Option<String>,
    /// Whether the client uses a WebSocket.
    pub is_websocket: bool,
    /// Whether the connection has TLS.
    pub is_encrypted: bool,
    /// Whether the session has lost its connection and can be resumed (XEP-0198).
    pub is_detached: bool,
}

/// The reply to [`ActivateBytestream`](super::ActivateBytestream).
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Activation {
    /// The node relays the data of both connections now.
    Activated,
    /// The node has no connection of the bytestream.
    Unknown,
    /// The node has only one connection of the bytestream.
    OneParty,
    /// The node has both connections, but the user has too many transfers.
    TooMany,
}

/// A metric of a node: an entry of the reply to [`NodeFigures`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeFigure {
    /// Its name.
    pub name: String,
    /// The unit of the value.
    pub units: String,
    /// Its value.
    pub value: u64,
}

/// The result of a request to take over a session: the reply to [`TakeStream`](super::TakeStream). New cases are
/// added at the end.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum StreamTaken {
    /// The session belongs to the requesting node now, in the route table too. Contains the session in the server's
    /// own encoding.
    Taken(Bytes),
    /// The token belongs to no session that can be resumed.
    Unknown,
    /// The session cannot be handed over now.
    Unavailable,
    /// The client acknowledges more stanzas than were sent to it.
    TooHigh {
        /// The number of stanzas that the client acknowledges.
        handled: u32,
        /// The number of stanzas that were sent.
        sent: u32,
    },
}

/// The clocks of a node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClockReading {
    /// Its system clock.
    pub system: Timestamp,
    /// The time that it uses.
    pub now: Timestamp,
    /// The time by which it expires data; `None` while its time is unverified.
    pub expiry: Option<Timestamp>,
}

/// The next lines of a watch on one node: the reply to [`ReadWatchLines`](super::ReadWatchLines).
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct WatchBatch {
    /// The bare JID or IP address that is watched.
    pub target: String,
    /// For how long the node still collects lines.
    pub time_left: Duration,
    /// The number of the first line. If it is higher than requested, the lines in between are lost.
    pub first: u64,
    /// Whether more lines are ready.
    pub has_more: bool,
    /// The lines, oldest first.
    pub lines: Vec<WatchLine>,
}

/// One element or another event of a watched connection.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct WatchLine {
    /// The time, in milliseconds since 1970.
    pub time_ms: u64,
    /// The number of the connection on its node.
    pub connection: u64,
    /// The client's address.
    pub address: IpAddr,
    /// The transport.
    pub framing: Framing,
    /// The session's JID, or the existing account that the client has named.
    pub jid: Option<String>,
    /// Who has sent the element.
    pub direction: WatchDirection,
    /// The outline, or the text of a note.
    pub text: String,
}

/// What a [`WatchLine`] describes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum WatchDirection {
    /// An element from the client.
    In,
    /// An element for the client.
    Out,
    /// Another event.
    Note,
}

/// The delivery state of a session's device: an entry of the reply to [`CheckReception`](super::CheckReception).
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Reception {
    /// Whether the device can be reached.
    pub state: DeviceState,
    /// The age of the oldest alert that the device has not acknowledged.
    pub unconfirmed: Option<Duration>,
    /// The time since the device last showed a sign of life.
    pub quiet: Option<Duration>,
    /// The time since the user last read or wrote a message on this device.
    pub idle: Option<Duration>,
}

/// Whether a session can reach its device.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum DeviceState {
    /// The session is connected.
    Connected,
    /// The connection is open, but the device is not responding.
    Silent,
    /// The session is disconnected and waiting to be resumed.
    Detached,
    /// The session has ended, is ending, or is moving to another node.
    Leaving,
}
