//! Slots and deletions that an application requests on behalf of a user.

use std::sync::Arc;

use minidom::Element;

use althing_engine::core::context::NodeContext;
use althing_proto::jid::BareJid;
use althing_proto::ns;
use althing_proto::stanza::{StanzaCondition, StanzaError};
use althing_proto::xml::build::BuilderExt;
use althing_proto::xml::name;
use althing_storage::{DropUploads, IN_BUCKET, ListUploadsOf, StorageError};

use super::service::{Granted, Service};
use super::{Uploads, quota, remote, slot};

/// Why a slot was not granted, or a file not deleted.
#[derive(Debug, thiserror::Error)]
pub enum FileError {
    /// The user's domain has no upload service.
    #[error("file upload is not available: check upload.enabled and upload.url")]
    Disabled,
    /// The file would exceed the user's quota of this many bytes.
    #[error("the user's files may use {0} bytes in total: delete some first")]
    Quota(u64),
    /// A client would get this error.
    #[error("{}", .0.text.as_deref().unwrap_or("the slot was refused"))]
    Refused(StanzaError),
    /// The bucket has not deleted the file.
    #[error("the file cannot be deleted from the bucket: {0}")]
    Bucket(String),
    /// The store has failed.
    #[error(transparent)]
    Storage(#[from] StorageError),
}

/// Grants a slot under the same limits as for a client of `user`.
///
/// # Errors
/// Uploads are off, or the request exceeds a limit.
pub async fn grant_slot(
    node: &Arc<NodeContext>,
    user: BareJid,
    file_name: &str,
    size: u64,
    media_type: Option<&str>,
) -> Result<Granted, FileError> {
    let host = user.domain().as_str();
    let service = Service::new(&node.config(), host).ok_or(FileError::Disabled)?;
    if node.config().upload_obstacle(host).is_some() {
        return Err(FileError::Disabled);
    }

    let request = Element::builder("request", ns::UPLOAD)
        .set(name!("filename"), file_name)
        .set(name!("size"), size.to_string())
        .attr(name!("content-type").to_owned(), media_type)
        .build();
    let error = match service.grant(&request, user.clone(), node).await {
        Ok(slot) => return Ok(slot),
        Err(error) => error,
    };

    // XMPP has one condition for a full quota and for a busy server.
    if error.condition == StanzaCondition::ResourceConstraint
        && let Some(limit) = quota::check(node, &user, size, false).await?
    {
        return Err(FileError::Quota(limit.bytes));
    }
    Err(FileError::Refused(error))
}

/// Deletes a file of `user`. Returns `false` if the user has none with this id. All nodes stop serving it immediately.
///
/// # Errors
/// The store or the bucket is unavailable.
pub async fn delete_file(node: &NodeContext, user: &BareJid, id: &str) -> Result<bool, FileError> {
    let Some(id) = slot::read_id(id) else { return Ok(false) };
    // The user's list also proves ownership. This page of it begins with the file.
    let after = u128::from_be_bytes(id).checked_sub(1).map(u128::to_be_bytes);
    let page = node.storage.ask(ListUploadsOf { user: user.clone(), after }).await?;
    let Some((_, file)) = page.rows.first().filter(|(first, _)| *first == id) else { return Ok(false) };
    let uploads = node.state::<Uploads>();
    if file.node == IN_BUCKET {
        let bucket = uploads.bucket.load_full();
        let bucket = bucket.ok_or_else(|| FileError::Bucket("upload.bucket_url is not set".to_owned()))?;
        bucket.delete(id, node.now()).await.map_err(|error| FileError::Bucket(error.to_string()))?;
    }
    node.storage.run(DropUploads { ids: vec![id] }).await?;
    remote::delete_everywhere(node, id).await;
    Ok(true)
}
