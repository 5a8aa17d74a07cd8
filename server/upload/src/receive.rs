//! Uploads: `PUT` with a slot (§7). A file is written in pieces, so its size does not matter for the memory of the server.

use std::fmt::Display;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::TryStreamExt as _;
use http_body_util::BodyExt as _;
use hyper::body::Body;
use hyper::header::{AUTHORIZATION, CONTENT_LENGTH, CONTENT_TYPE};
use hyper::{HeaderMap, Request, Response, StatusCode, Uri};
use tokio::time::timeout;
use tracing::debug;

use althing_base::metrics::Direction;
use althing_base::runtime::web_body::{SendBudget, WebBody, whole};
use althing_engine::core::context::NodeContext;
use althing_engine::core::why::{Event, Reason};
use althing_storage::DiskFile;

use super::admission::Running;
use super::content::{self, Pieces};
use super::http::{Refusal, find, header};
use super::media_type::essence;
use super::slot::{self, Slot, SlotKey};
use super::writer::{self, Digest, FileWriter};
use super::{Uploads, copies, quota};

/// The time in which a client has to send the next bytes of a file.
const READ_TIMEOUT: Duration = Duration::from_mins(1);

/// Stores a file. The answer follows when it is on disk, in a cluster on those of a majority of the replicas, and recorded (§7:
/// then the server is ready to serve it).
pub(super) async fn put<B>(
    node: &Arc<NodeContext>,
    budget: &SendBudget,
    request: Request<B>,
) -> Result<Response<WebBody>, Refusal>
where
    B: Body<Data = Bytes, Error: Display>,
{
    let slot = signed_slot(node, request.uri(), request.headers())?;
    let result = receive(node, budget, request, &slot).await;
    if let Err(refusal) = &result {
        record_failure(node, &slot, refusal);
    }
    result
}

/// Remembers for `althing why` that the slot's owner could not upload the file.
fn record_failure(node: &NodeContext, slot: &Slot, refusal: &Refusal) {
    let detail = match refusal {
        // The app has chosen the type's name.
        Refusal::Type { .. } => "the slot is for a file of another type".to_owned(),
        _ => refusal.to_string(),
    };
    node.record(Event::of(Reason::UploadFailed, &slot.user).detail(&detail).answered());
}

async fn receive<B>(
    node: &Arc<NodeContext>,
    budget: &SendBudget,
    request: Request<B>,
    slot: &Slot,
) -> Result<Response<WebBody>, Refusal>
where
    B: Body<Data = Bytes, Error: Display>,
{
    check(node, slot, request.headers())?;
    let uploads = node.state::<Uploads>();
    let running = uploads.admission.enter(slot).await?;
    let body = pin!(request.into_body());
    let mut incoming = Incoming { node, body, running, left: slot.size };

    let is_recorded = find(node, slot.id).await?.is_some();
    if is_recorded || uploads.files.exists(&slot.id).await? {
        // RFC 9110 §9.2.2: a client that has not got the answer repeats the request, and gets the same answer.
        let stored = content::open(node, budget, slot.id, 0..slot.size).await?;
        incoming.compare(stored).await?;
        // Without a record, the first request has ended between the disk and the store.
        if !is_recorded && copies::replicas(node).is_some() {
            copy_and_record(node, slot, writer::digest_of(&uploads.files, &slot.id).await?).await?;
        } else if !is_recorded {
            quota::record(node, slot, node.node_id.get()).await?;
        }
    } else {
        let digest = incoming.store(slot).await?;
        match copies::replicas(node) {
            Some(_) => copy_and_record(node, slot, digest).await?,
            None => record(node, slot).await?,
        }
    }

    let mut answer = Response::new(whole(""));
    *answer.status_mut() = StatusCode::CREATED;
    Ok(answer)
}

/// The slot that this server has signed for the request's URL (§7).
fn signed_slot(node: &NodeContext, url: &Uri, headers: &HeaderMap) -> Result<Slot, Refusal> {
    let (id, name) = slot::read_path(url.path()).ok_or(Refusal::NotFound)?;
    let secret = node.stream_secret.get().ok_or(Refusal::Unavailable)?;
    let key = SlotKey::new(secret);
    let signed = header(headers, AUTHORIZATION).and_then(|signed| key.verify(signed));
    let signed = signed.or_else(|| key.open(&id, url.query()?));
    signed.filter(|slot| slot.id == id && slot.name == name).ok_or(Refusal::Forbidden)
}

/// Checks the request against its slot (§7).
fn check(node: &NodeContext, slot: &Slot, headers: &HeaderMap) -> Result<(), Refusal> {
    if slot.valid_until <= node.now() {
        return Err(Refusal::Forbidden);
    }

    let found = header(headers, CONTENT_LENGTH).and_then(|length| length.parse().ok());
    let found = found.ok_or(Refusal::NoLength)?;
    if found != slot.size {
        return Err(Refusal::Size { expected: slot.size, found });
    }
    if let (Some(expected), Some(found)) = (&slot.media_type, header(headers, CONTENT_TYPE))
        && !essence(expected).eq_ignore_ascii_case(essence(found))
    {
        return Err(Refusal::Type { expected: expected.clone() });
    }
    Ok(())
}

/// The body of a request.
struct Incoming<'a, B> {
    node: &'a NodeContext,
    body: Pin<&'a mut B>,
    running: Running<'a>,
    /// Bytes that have not arrived yet.
    left: u64,
}

impl<B: Body<Data = Bytes, Error: Display>> Incoming<'_, B> {
    /// The next bytes of the file. `None` when it is complete.
    async fn read(&mut self) -> Result<Option<Bytes>, Refusal> {
        loop {
            let frame = tokio::select! {
                biased;
                () = self.running.replaced() => return Err(Refusal::Replaced),
                frame = timeout(READ_TIMEOUT, self.body.frame()) => frame.map_err(|_| Refusal::Timeout)?,
            };
            let Some(frame) = frame else {
                return if self.left == 0 { Ok(None) } else { Err(Refusal::Incomplete) };
            };
            let frame = frame.map_err(|error| {
                debug!(%error, "upload interrupted");
                Refusal::Incomplete
            })?;
            // Trailers do not belong to the file.
            let Ok(bytes) = frame.into_data() else { continue };
            self.left = self.left.checked_sub(bytes.len() as u64).ok_or(Refusal::Incomplete)?;
            self.node.metrics.files.transferred(Direction::In, bytes.len());
            return Ok(Some(bytes));
        }
    }

    /// Writes the file to the disk, if the disk and the limit of its owner have space for it and the other running uploads.
    async fn store(&mut self, slot: &Slot) -> Result<Digest, Refusal> {
        let node = self.node;
        if quota::check(node, &slot.user, self.running.owner_bytes, slot.is_lasting).await?.is_some() {
            return Err(Refusal::Quota);
        }
        let mut file = FileWriter::begin(node, DiskFile { id: slot.id, size: slot.size }).await?;
        while let Some(bytes) = self.read().await? {
            file.write(node, &bytes).await?;
        }
        file.finish(node).await
    }

    /// Reads the file, and refuses it unless it is the one that is stored. Receivers may have that one already.
    async fn compare(&mut self, mut stored: Pieces) -> Result<(), Refusal> {
        let mut known = Bytes::new();
        while let Some(mut sent) = self.read().await? {
            while !sent.is_empty() {
                if known.is_empty() {
                    known = stored.try_next().await?.ok_or(Refusal::Used)?;
                }
                let length = sent.len().min(known.len());
                if sent.split_to(length) != known.split_to(length) {
                    return Err(Refusal::Used);
                }
            }
        }
        Ok(())
    }
}

/// Copies a file of this node to the replicas, and records it. This goes on if the client leaves: a file without a record would
/// take space on all replicas and count towards no limit.
async fn copy_and_record(node: &Arc<NodeContext>, slot: &Slot, digest: Digest) -> Result<(), Refusal> {
    let node = Arc::clone(node);
    let slot = slot.clone();
    let work = tokio::spawn(async move {
        let uploads = node.state::<Uploads>();
        let copied =
            copies::to_majority(&node, DiskFile { id: slot.id, size: slot.size }, Some(digest)).await;
        // After `Used` the replicas have another content, and this copy must not be served in its place.
        if matches!(copied, Err(Refusal::Used))
            || (matches!(copied, Err(Refusal::DiskFull)) && find(&node, slot.id).await?.is_none())
        {
            uploads.files.delete(&slot.id).await;
        }
        copied?;

        let recorded = record(&node, &slot).await;
        if !copies::is_replica(&node) {
            uploads.repair.request_round();
        }
        match recorded {
            // Another node has recorded it. Two majorities have a node in common, so the content is the same.
            Err(Refusal::Used) => Ok(()),
            recorded => recorded,
        }
    });
    work.await.unwrap_or(Err(Refusal::Unavailable))
}

/// Records a file that is on disk. It is deleted at once only if the store refuses it for good. Otherwise a repeated request may
/// record it, in a common directory also at another node, and the cleanup deletes it when it has no record.
async fn record(node: &NodeContext, slot: &Slot) -> Result<(), Refusal> {
    let own = node.node_id.get();
    match quota::record(node, slot, own).await {
        Ok(true) => Ok(()),
        // The change was made twice, or another node has received a file with the same slot.
        Ok(false) if find(node, slot.id).await?.is_some_and(|record| record.node == own) => Ok(()),
        Ok(false) => Err(Refusal::Used),
        Err(error) if error.is_transient() => Err(Refusal::Unavailable),
        Err(error) => {
            node.state::<Uploads>().files.delete(&slot.id).await;
            Err(error.into())
        }
    }
}
