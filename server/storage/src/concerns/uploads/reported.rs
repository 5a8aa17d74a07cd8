//! Files that open abuse reports keep as evidence.
//!
//! When its owner deletes such a file, it is *withheld* instead: it gets a secret name. The name is a part of the URL, so the old
//! URL stops working, and downloads need no additional lookup. The file expires when its last report ends.

use super::quota::write_upload;
use super::{MAX_UPLOAD_TEXT, Upload, UploadId, owner_key, upload_key};
use crate::concern::prelude::*;
use crate::concern::within;
use crate::keyspace::{Keyspace, RowContent};

/// `0xdb` id: the [`ReportedFile`].
pub(super) const REPORTED: Keyspace = Keyspace::of_ids(0xdb, RowContent::Data);

#[derive(Debug, Default, Serialize, Deserialize)]
struct ReportedFile {
    /// The number of messages in open reports that share the file.
    references: u32,
    is_withheld: bool,
}

fn reported_key(id: &UploadId) -> Vec<u8> {
    [&[REPORTED.kind()], id.as_slice()].concat()
}

/// Adds a reference to a file. Returns `false` if `owner` has no such file.
pub(crate) fn keep_for_report(rows: &mut Tx<'_, '_>, owner: &BareJid, id: &UploadId) -> Result<bool, Fault> {
    if !rows.has(&upload_key(owner, id))? {
        return Ok(false);
    }
    let file: ReportedFile = rows.read(&reported_key(id))?.unwrap_or_default();
    rows.put(reported_key(id), &ReportedFile { references: file.references + 1, ..file })?;
    Ok(true)
}

/// Removes a reference to a file. With the last one, a withheld file expires.
pub(crate) fn release_from_report(rows: &mut Tx<'_, '_>, id: &UploadId) -> Result<(), Fault> {
    let Some(file) = rows.read::<ReportedFile>(&reported_key(id))? else { return Ok(()) };
    if file.references > 1 {
        return rows.put(reported_key(id), &ReportedFile { references: file.references - 1, ..file });
    }

    rows.remove(reported_key(id));
    if file.is_withheld
        && let Some(owner) = rows.read::<BareJid>(&owner_key(id))?
        && let Some(upload) = rows.read::<Upload>(&upload_key(&owner, id))?
    {
        // The time of the upload has passed on every node's clock.
        write_upload(rows, &owner, id, Some(&Upload { expires: Some(upload.stored), ..upload }))?;
    }
    Ok(())
}

/// Withholds a file in place of deleting it. Returns `false` if no report keeps it, or if `owner` has no such file.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct WithholdUpload {
    /// The user who wants to delete it.
    pub owner: BareJid,
    /// The id.
    pub id: UploadId,
    /// Its new name, which must not be guessable.
    pub name: String,
}

impl Apply for WithholdUpload {
    type Outcome = bool;
    const NEEDED_SPACE: SpaceLevel = SpaceLevel::Nothing;

    fn check(&self) -> Result<(), StorageError> {
        within("name", self.name.len(), MAX_UPLOAD_TEXT)
    }

    fn apply(self, rows: &mut Tx<'_, '_>) -> Result<bool, Refusal> {
        let WithholdUpload { owner, id, name } = self;
        let Some(file) = rows.read::<ReportedFile>(&reported_key(&id))? else { return Ok(false) };
        let Some(upload) = rows.read::<Upload>(&upload_key(&owner, &id))? else { return Ok(false) };

        if !file.is_withheld {
            write_upload(rows, &owner, &id, Some(&Upload { name, ..upload }))?;
            rows.put(reported_key(&id), &ReportedFile { is_withheld: true, ..file })?;
        }
        Ok(true)
    }
}
