//! Reads a file in pieces, from this node or from another one. If a node fails meanwhile, the rest comes from the next one.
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

use althing_base::runtime::web_body::{Reservation, SMALL_PIECE_BYTES, SendBudget};
use althing_cluster::node_id::NodeId;
use althing_cluster::task::ReadUpload;
use althing_engine::core::context::NodeContext;
use althing_storage::UploadId;

use super::http::Refusal;
use super::remote::{self, Location};
use super::{Uploads, copies};

/// Size of the pieces in which a file on this node is read.
const LOCAL_PIECE_BYTES: u32 = 64 * 1024;

/// Maximum number of pieces that are requested from another node at the same time.
const MAX_REQUESTED: usize = 3;

/// The bytes of a file, in order.
pub(super) type Pieces = BoxStream<'static, io::Result<Bytes>>;

/// A part of a file. Returns when the first piece has been read. `budget` is that of the client's connection.
///
/// # Errors
/// [`Refusal::HolderDown`], [`Refusal::Lost`], or an error of the file system.
pub(super) async fn open(
    node: &Arc<NodeContext>,
    budget: &SendBudget,
    id: UploadId,
    range: Range<u64>,
) -> Result<Pieces, Refusal> {
    let mut reader = Reader {
        node: Arc::clone(node),
        budget: budget.clone(),
        source: node.node_id,
        tried: Vec::new(),
        failure: None,
        id,
        position: range.start,
        unread: range,
        requested: FuturesOrdered::new(),
    };
    let first = reader.read().await.transpose()?;
    let rest = stream::unfold(reader, |mut reader| async move {
        Some((reader.read().await?.map_err(io::Error::other), reader))
    });
    Ok(stream::iter(first.map(Ok)).chain(rest).boxed())
}

struct Reader {
    node: Arc<NodeContext>,
    budget: SendBudget,
    /// The node from which the file is read.
    source: NodeId,
    /// The nodes from which it could not be read.
    tried: Vec<NodeId>,
    /// The last failure of a node that has the file.
    failure: Option<Refusal>,
    id: UploadId,
    /// The position of the next piece that is returned.
    position: u64,
    /// The bytes that are not requested yet.
    unread: Range<u64>,
    requested: FuturesOrdered<BoxFuture<'static, io::Result<Bytes>>>,
}

impl Reader {
    /// The next piece. `None` at the end, and after an error.
    async fn read(&mut self) -> Option<Result<Bytes, Refusal>> {
        loop {
            let error = match self.read_from_source().await? {
                Ok(piece) => {
                    self.position += piece.len() as u64;
                    return Some(Ok(piece));
                }
                Err(error) => error,
            };
            if let Err(refusal) = Box::pin(self.change_source(error)).await {
                self.unread.start = self.unread.end;
                return Some(Err(refusal));
            }
        }
    }

    /// Goes on with another node after `error` of the present one.
    async fn change_source(&mut self, error: io::Error) -> Result<(), Refusal> {
        self.requested = FuturesOrdered::new();
        self.unread.start = self.position;
        self.tried.push(self.source);
        let is_here = self.source == self.node.node_id;
        match error.kind() {
            io::ErrorKind::NotFound => {}
            _ if is_here => self.failure = Some(error.into()),
            _ => {
                warn!(%error, "cannot fetch an uploaded file from another node; looking for another copy");
                self.failure = Some(Refusal::HolderDown);
            }
        }

        self.source = match remote::locate(&self.node, self.id, self.unread.end, &self.tried).await {
            Location::At(source) => source,
            Location::Unknown => return Err(self.failure.take().unwrap_or(Refusal::HolderDown)),
            Location::Nowhere => return Err(self.failure.take().unwrap_or(Refusal::Lost)),
        };

        if is_here && let Some(Refusal::Io(error)) = &self.failure {
            warn!(%error, "cannot read an uploaded file on this node; fetching it from another node");
        }
        if is_here && copies::is_replica(&self.node) {
            self.node.state::<Uploads>().repair.request_round();
        }
        Ok(())
    }

    /// The next piece from the present source. The error is [`io::ErrorKind::NotFound`] if it does not have the file.
    async fn read_from_source(&mut self) -> Option<io::Result<Bytes>> {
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
        let node = Arc::clone(&self.node);
        let source = self.source;
        let piece = ReadUpload { id: self.id, from: self.unread.start, length };
        self.unread.start += u64::from(length);
        self.requested.push_back(Box::pin(async move {
            let bytes = match source == node.node_id {
                true => remote::read_here(&node, &piece).await?,
                false => remote::read_there(&node, source, piece).await.map_err(io::Error::other)?,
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
