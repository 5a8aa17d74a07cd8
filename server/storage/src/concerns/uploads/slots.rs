//! Slots for files in a bucket, of which it is not known yet whether their clients have used them.
//!
//! The server does not see these uploads, so a file is recorded with its slot. It is treated as uploaded until the bucket says
//! otherwise: a bucket that does not answer costs quota, but no file.

use super::quota::write_upload;
use super::{MAX_UPLOADS, SLOTS, Upload, UploadId, id_in, owner_key, upload_key};
use crate::concern::prelude::*;
use crate::concern::within;

/// An open slot.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct UploadSlot {
    /// The size of the file in bytes.
    pub size: u64,
    /// When the bucket is asked for the file.
    pub check_at: Timestamp,
    /// When an upload cannot be running any more. Until then, the rows stay, so that a late file is deleted too.
    pub closes_at: Timestamp,
}

pub(super) fn slot_key(id: &UploadId) -> Vec<u8> {
    [&[SLOTS.kind()], id.as_slice()].concat()
}

/// Notes what a bucket has answered, for at most [`MAX_UPLOADS`] files. Files without an open slot stay as they are.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SettleUploadSlots {
    /// Files that the bucket has. They count with their size, and their slots are closed.
    pub uploaded: Vec<UploadId>,
    /// Files that the bucket does not have yet. They count as empty, and are due again when their slots close.
    pub missing: Vec<UploadId>,
}

impl Apply for SettleUploadSlots {
    type Outcome = ();
    const NEEDED_SPACE: SpaceLevel = SpaceLevel::Nothing;

    fn check(&self) -> Result<(), StorageError> {
        within("list of ids", self.uploaded.len() + self.missing.len(), MAX_UPLOADS)
    }

    fn apply(self, rows: &mut Tx<'_, '_>) -> Result<(), Refusal> {
        for id in &self.uploaded {
            if let Some(slot) = rows.read::<UploadSlot>(&slot_key(id))? {
                rows.remove(slot_key(id));
                resize(rows, id, slot.size)?;
            }
        }
        for id in &self.missing {
            if let Some(slot) = rows.read::<UploadSlot>(&slot_key(id))? {
                rows.put(slot_key(id), &UploadSlot { check_at: slot.closes_at, ..slot })?;
                resize(rows, id, 0)?;
            }
        }
        Ok(())
    }
}

/// Sets the size of a file, unless its account was deleted.
fn resize(rows: &mut Tx<'_, '_>, id: &UploadId, size: u64) -> Result<(), Fault> {
    let Some(owner) = rows.read::<BareJid>(&owner_key(id))? else { return Ok(()) };
    match rows.read::<Upload>(&upload_key(&owner, id))? {
        Some(upload) if upload.size != size => {
            write_upload(rows, &owner, id, Some(&Upload { size, ..upload }))
        }
        _ => Ok(()),
    }
}

/// Finds slots for whose files the bucket is to be asked. It looks at [`MAX_UPLOADS`] slots.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct FindDueSlots {
    /// [`DueSlots::next`] of the previous answer; `None` to begin.
    pub after: Option<UploadId>,
    /// The current time.
    pub now: Timestamp,
}

/// The answer to [`FindDueSlots`].
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DueSlots {
    /// Files whose uploads may still be running.
    pub open: Vec<UploadId>,
    /// Files that will not arrive any more if they are missing.
    pub closed: Vec<UploadId>,
    /// Where the next query continues; `None` if this was the last one.
    pub next: Option<UploadId>,
}

impl Lookup for FindDueSlots {
    type Answer = DueSlots;

    fn read(&self, rows: &Rows) -> Result<DueSlots, Fault> {
        let after = self.after.map(|id| slot_key(&id));
        let seen = rows.scan(&[SLOTS.kind()], after.as_deref(), MAX_UPLOADS, |key, value| {
            Ok((id_in(&key)?, decode::<UploadSlot>(&key, &value)?))
        })?;
        let next = seen.get(MAX_UPLOADS - 1).map(|(id, _)| *id);

        let mut due = DueSlots { next, ..DueSlots::default() };
        for (id, slot) in seen {
            if slot.closes_at <= self.now {
                due.closed.push(id);
            } else if slot.check_at <= self.now {
                due.open.push(id);
            }
        }
        Ok(due)
    }
}
