//! The body of an answer at the HTTP ports for clients, and the memory that it may take while the client does not read it.

use std::io;
use std::sync::Arc;

use bytes::Bytes;
use http_body_util::combinators::UnsyncBoxBody;
use http_body_util::{BodyExt as _, Full};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// Size of a piece of a body that needs no [`Reservation`]. A client that pauses one download can so continue the others.
pub const SMALL_PIECE_BYTES: u32 = 4 * 1024;

/// Maximum size of the larger pieces that wait to be sent on one connection.
pub const CONNECTION_SEND_BYTES: usize = 384 * 1024;

/// Maximum size of the larger pieces that wait to be sent on all connections of a node.
pub const NODE_SEND_BYTES: usize = 128 << 20;

/// Data that is sent as it is read, or a short text.
pub type WebBody = UnsyncBoxBody<Bytes, io::Error>;

/// A body that is in memory.
pub fn whole(bytes: impl Into<Bytes>) -> WebBody {
    Full::new(bytes.into()).map_err(|never| match never {}).boxed_unsync()
}

/// The bytes that pieces of bodies may still take. Clones share them.
#[derive(Debug, Clone)]
pub struct SendBudget(Arc<Semaphore>);

impl SendBudget {
    /// A budget of this many bytes.
    pub fn new(bytes: usize) -> Self {
        SendBudget(Arc::new(Semaphore::new(bytes)))
    }
}

/// Bytes that are taken from the budgets of a connection and of its node until this value is dropped.
#[derive(Debug)]
pub struct Reservation {
    _of_connection: OwnedSemaphorePermit,
    _of_node: OwnedSemaphorePermit,
}

impl Reservation {
    /// Takes `bytes` from both budgets. `None` if one of them has less.
    pub fn take(connection: &SendBudget, node: &SendBudget, bytes: u32) -> Option<Self> {
        let take = |budget: &SendBudget| Arc::clone(&budget.0).try_acquire_many_owned(bytes).ok();
        Some(Reservation { _of_connection: take(connection)?, _of_node: take(node)? })
    }

    /// Ties the reservation to `piece`, so that it ends when the HTTP library has written the piece.
    pub fn attach(self, piece: Bytes) -> Bytes {
        Bytes::from_owner(ReservedPiece { piece, _reservation: self })
    }
}

struct ReservedPiece {
    piece: Bytes,
    _reservation: Reservation,
}

impl AsRef<[u8]> for ReservedPiece {
    fn as_ref(&self) -> &[u8] {
        &self.piece
    }
}
