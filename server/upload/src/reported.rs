//! Files that open abuse reports keep for moderators. `server/storage/src/concerns/uploads/reported.rs` explains how.

use althing_cluster::feature::Feature;
use althing_engine::core::context::NodeContext;
use althing_proto::jid::BareJid;
use althing_proto::stanza::{StanzaCondition, StanzaError};
use althing_storage::{GetUploads, StorageError, Upload, UploadId, WithholdUpload};

use super::applications::FileError;
use super::listing::OwnedFile;
use super::slot;

/// The name of a withheld file is this, a secret, a hyphen and its former name.
const WITHHELD_PREFIX: &str = "reported-";

/// Takes a file away from its URL if a report keeps it. Returns `false` if none does, or if `owner` has not uploaded it.
///
/// # Errors
/// The store is unavailable.
pub(super) async fn withhold(
    node: &NodeContext,
    owner: &BareJid,
    id: UploadId,
    file: &Upload,
) -> Result<bool, FileError> {
    if !node.storage.engine.supports(Feature::ReportEvidence) {
        return Ok(false);
    }
    let Some(secret) = node.random() else {
        let error = StanzaError::new(StanzaCondition::InternalServerError, "no random numbers are available");
        return Err(FileError::Refused(error));
    };

    let name = slot::file_name(&format!("{WITHHELD_PREFIX}{}-{}", slot::id_text(&secret), file.name));
    Ok(node.storage.run(WithholdUpload { owner: owner.clone(), id, name }).await?)
}

/// PURE: the name under which a file was uploaded.
fn original_name(name: &str) -> &str {
    match name.strip_prefix(WITHHELD_PREFIX).and_then(|rest| rest.split_once('-')) {
        Some((secret, original)) if slot::read_id(secret).is_some() => original,
        _ => name,
    }
}

/// Those of a report's files that still exist, with their original names and their current URLs.
///
/// # Errors
/// The store is unavailable.
pub async fn reported_files(
    node: &NodeContext,
    owner: &BareJid,
    ids: &[UploadId],
) -> Result<Vec<OwnedFile>, StorageError> {
    if ids.is_empty() {
        return Ok(Vec::new());
    }
    let uploads = node.storage.ask(GetUploads { ids: ids.to_vec() }).await?;

    let mut files = Vec::new();
    for (id, upload) in ids.iter().zip(uploads) {
        let Some(upload) = upload else { continue };
        let mut file = OwnedFile::new(node, id, owner.clone(), upload);
        if file.upload.expires.is_none_or(|expires| expires > node.now()) {
            file.upload.name = original_name(&file.upload.name).to_owned();
            files.push(file);
        }
    }
    Ok(files)
}
