//! Reads a file in pieces, from this node or from another one.
//!
//! A download needs no login, and its client decides how long it takes. So it holds no file descriptor between two pieces, and
//! its pieces are small while its connection or the node has too many bytes that wait to be sent.

use std::io;
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use futures_util::stream::{self, BoxStream, FuturesOrdered, StreamExt as _};
use tracing::warn;

use althing_cluster::node_id::NodeId;
use althing_cluster::task::ReadUpload;

use super::Uploads;
use super::http::Refusal;
use super::remote::{self, Holder};
use crate::core::context::NodeContext;
use crate::core::web_body::{Reservation, SMALL_PIECE_BYTES, SendBudget};
use crate::storage::UploadId;

/// Size of the pieces in which a file on this node is read.
const LOCAL_PIECE_BYTES: u32 = 64 * 1024;

/// Maximum number of pieces that are requested from another node at the same time.
const MAX_REQUESTED: usize = 3;

/// The bytes of a file, in order.
pub(super) type Pieces = BoxStream<'static, io::Result<Bytes>>;

/// A part of a file, which was on the node `holder` when it was recorded. Returns when the first piece has been read. `budget` is
/// that of the client's connection.
///
/// # Errors
/// [`Refusal::HolderDown`], [`Refusal::Lost`], or an error of the file system.
pub(super) async fn open(
    node: &Arc<NodeContext>,
    budget: &SendBudget,
    id: UploadId,
    holder: u64,
    range: Range<u64>,
) -> Result<Pieces, Refusal> {
    let read_from = |source| {
        let (node, budget, unread) = (Arc::clone(node), budget.clone(), range.clone());
        Reader { node, budget, source, id, unread, requested: FuturesOrdered::new() }.start()
    };
    match read_from(node.node_id).await {
        Err(error) if error.kind() == io::ErrorKind::NotFound => {}
        here => return Ok(here?),
    }
    match remote::holder(node, holder) {
        Holder::Up(holder) => match read_from(holder).await {
            Ok(pieces) => return Ok(pieces),
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            Err(error) => {
                warn!(%error, "another node does not send an uploaded file");
                return Err(Refusal::HolderDown);
            }
        },
        Holder::Down => return Err(Refusal::HolderDown),
        Holder::Gone => {}
    }
    // An operator may have copied the file to another node, for example after a restore.
    for other in node.nodes_up().into_iter().filter(|other| *other != node.node_id) {
        if let Ok(pieces) = read_from(other).await {
            return Ok(pieces);
        }
    }
    Err(Refusal::Lost)
}

struct Reader {
    node: Arc<NodeContext>,
    budget: SendBudget,
    /// The node that has the file.
    source: NodeId,
    id: UploadId,
    /// The bytes that are not requested yet.
    unread: Range<u64>,
    requested: FuturesOrdered<BoxFuture<'static, io::Result<Bytes>>>,
}

impl Reader {
    /// Reads the first piece. The error is [`io::ErrorKind::NotFound`] if the source does not have the file.
    async fn start(mut self) -> io::Result<Pieces> {
        let first = self.read().await.transpose()?;
        let rest = stream::unfold(self, |mut reader| async move { Some((reader.read().await?, reader)) });
        Ok(stream::iter(first.map(Ok)).chain(rest).boxed())
    }

    /// The next piece. `None` at the end.
    async fn read(&mut self) -> Option<io::Result<Bytes>> {
        // Nothing is read from the own disk in advance: a future that nobody polls would keep its turn to open a file.
        let (piece_bytes, most) = match self.source == self.node.node_id {
            true => (LOCAL_PIECE_BYTES, 1),
            false => (remote::PIECE_BYTES, MAX_REQUESTED),
        };
        while !self.unread.is_empty() && self.requested.len() < most {
            let left = u32::try_from(self.unread.end - self.unread.start).unwrap_or(u32::MAX);
            let large = left.min(piece_bytes);
            match Reservation::take(&self.budget, &self.node.state::<Uploads>().send_budget, large) {
                Some(reservation) => self.request(large, Some(reservation)),
                None if self.requested.is_empty() => self.request(left.min(SMALL_PIECE_BYTES), None),
                None => break,
            }
        }
        self.requested.next().await
    }

    fn request(&mut self, length: u32, reservation: Option<Reservation>) {
        let (node, source) = (Arc::clone(&self.node), self.source);
        let piece = ReadUpload { id: self.id, from: self.unread.start, length };
        self.unread.start += u64::from(length);
        self.requested.push_back(Box::pin(async move {
            let bytes = match source == node.node_id {
                true => remote::read_here(&node, &piece).await?,
                false => remote::read_there(&node, source, piece).await?,
            };
            match (bytes, reservation) {
                (None, _) => Err(io::Error::from(io::ErrorKind::NotFound)),
                (Some(bytes), _) if bytes.len() != length as usize => {
                    Err(io::ErrorKind::UnexpectedEof.into())
                }
                (Some(bytes), Some(reservation)) => Ok(reservation.attach(bytes)),
                (Some(bytes), None) => Ok(bytes),
            }
        }));
    }
}
