//! An owner's request to delete a file. XEP-0363 has none, so it is an extension of this server.

use minidom::Element;
use tracing::{debug, info, warn};

use althing_engine::core::context::NodeContext;
use althing_proto::jid::BareJid;
use althing_proto::stanza::{StanzaCondition, StanzaError};
use althing_storage::{IN_BUCKET, RecordUpload, StorageError, Upload, UploadId};

use super::applications::{FileError, delete_file};
use super::{http, listing, quota, reported, slot};

/// Deletes the file whose URL the request names, if `owner` has uploaded it.
///
/// # Errors
/// The error for the client.
pub(super) async fn delete(
    node: &NodeContext,
    owner: &BareJid,
    request: &Element,
) -> Result<(), StanzaError> {
    let Some(url) = request.attr("url") else {
        return Err(StanzaError::new(StanzaCondition::BadRequest, "the attribute url is missing"));
    };
    let found = http::find_by_path(node, listing::path_of(url)).await.map_err(to_stanza_error)?;
    let now = node.now();
    let Some((id, file)) = found.filter(|(_, file)| file.expires.is_none_or(|expires| expires > now)) else {
        let text = "there is no such file: it may have expired";
        return Err(StanzaError::new(StanzaCondition::ItemNotFound, text));
    };

    let is_deleted = delete_own(node, owner, id, file).await.map_err(to_stanza_error)?;
    // The retraction of its message may have deleted it meanwhile.
    if !is_deleted && http::find(node, id).await.map_err(to_stanza_error)?.is_some() {
        return Err(StanzaError::new(StanzaCondition::Forbidden, "only its uploader can delete a file"));
    }
    info!(jid = %owner, "uploaded file deleted by its owner");
    Ok(())
}

/// Deletes a file, or leaves it to the moderators if it was reported. Returns `false` if `owner` has not uploaded it.
///
/// # Errors
/// The store or the bucket is unavailable.
pub(super) async fn delete_own(
    node: &NodeContext,
    owner: &BareJid,
    id: UploadId,
    file: Upload,
) -> Result<bool, FileError> {
    if reported::withhold(node, owner, id, &file).await? {
        return Ok(true);
    }
    if !delete_file(node, owner, &slot::id_text(&id)).await? {
        return Ok(false);
    }
    keep_open_slot(node, owner, id, file).await?;
    Ok(true)
}

/// Records a deleted file of the bucket as expired while its slot is open. A presigned URL cannot be revoked, and a second upload
/// to it would otherwise count towards no quota and never be deleted.
async fn keep_open_slot(
    node: &NodeContext,
    owner: &BareJid,
    id: UploadId,
    file: Upload,
) -> Result<(), StorageError> {
    let slot = quota::open_slot(file.size, file.stored);
    let is_open = file.node == IN_BUCKET && slot.closes_at > node.now();
    if !is_open {
        return Ok(());
    }

    // The time of the upload has passed on every node's clock.
    let upload = Upload { expires: Some(file.stored), ..file };
    let record = RecordUpload { owner: owner.clone(), id, upload, limit_bytes: None, slot: Some(slot) };
    node.storage.run(record).await.map(|_is_new| ())
}

fn to_stanza_error(error: impl Into<FileError>) -> StanzaError {
    match error.into() {
        FileError::Storage(error) if error.is_transient() => {
            debug!(%error, "file deletion refused: the store is not responding");
            let text = "the server cannot delete the file now: try again soon";
            StanzaError::new(StanzaCondition::ResourceConstraint, text)
        }
        error => {
            warn!(%error, "an owner's request to delete an uploaded file has failed");
            let text = "the server cannot delete the file: ask its operator";
            StanzaError::new(StanzaCondition::ServiceUnavailable, text)
        }
    }
}
