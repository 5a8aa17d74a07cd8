//! The sizes of the files of an owner, and whether another file fits.
//!
//! One row has the sums, so a new file costs the same however many the owner has. The first [`RecordUpload`](super::RecordUpload)
//! of an owner creates this row. Files that exist by then are counted in steps, one with each further file.

use super::slots::{UploadSlot, slot_key};
use super::{IN_BUCKET, MAX_UPLOADS, TOTALS, UPLOADS, Upload, UploadId, id_in, upload_key};
use crate::concern::prelude::*;

/// The size that a smaller file counts as. This also limits the number of files of an account.
pub const MIN_UPLOAD_BYTES: u64 = 65_536;

/// Maximum number of files that one change adds to the sums.
pub(super) const COUNTED_PER_STEP: usize = 200;

/// Maximum number of files that are read to tell when there is space again. Further files could only make this time earlier.
const MAX_EXAMINED: usize = 4 * MAX_UPLOADS;

/// Whether a file fits into the limit of its owner.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum UploadSpace {
    /// There is space now.
    Now,
    /// There is space as soon as the files that are due at this time have been deleted. The time can be in the past.
    At(Timestamp),
    /// No time is known at which there is space.
    Never,
}

/// The limit that applies to a new file.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct UploadLimit {
    /// Maximum size of all files of the user in bytes, separately for lasting files and others.
    pub bytes: u64,
    /// The current time.
    pub now: Timestamp,
}

/// The bytes that a file of `size` bytes takes from the limit of its owner.
pub fn counted_upload_bytes(size: u64) -> u64 {
    size.max(MIN_UPLOAD_BYTES)
}

/// The sums of the files of an owner. A file counts until its row is deleted, also if it has expired.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct Totals {
    expiring_bytes: u64,
    lasting_bytes: u64,
    /// The last file that the sums include, in the order of the ids. `None`: they include all files.
    counted_through: Option<UploadId>,
}

impl Totals {
    /// The sum of the files of one kind.
    pub(super) fn bytes(&self, is_lasting: bool) -> u64 {
        if is_lasting { self.lasting_bytes } else { self.expiring_bytes }
    }

    fn sum_for(&mut self, upload: &Upload) -> &mut u64 {
        if upload.is_lasting { &mut self.lasting_bytes } else { &mut self.expiring_bytes }
    }

    fn add(&mut self, upload: &Upload) {
        let sum = self.sum_for(upload);
        *sum = sum.saturating_add(counted_upload_bytes(upload.size));
    }

    fn subtract(&mut self, upload: &Upload) {
        let sum = self.sum_for(upload);
        *sum = sum.saturating_sub(counted_upload_bytes(upload.size));
    }
}

/// Adds the next files of `owner` to the sums, unless these include all files. Returns the sums.
pub(super) fn count_step(rows: &mut Tx<'_, '_>, owner: &BareJid) -> Result<Totals, Fault> {
    let prefix = UPLOADS.of(owner);
    let (mut totals, mut after) = match rows.read::<Totals>(&TOTALS.of(owner))? {
        None => (Totals::default(), prefix.clone()),
        Some(totals) => match totals.counted_through {
            Some(id) => (totals, upload_key(owner, &id)),
            None => return Ok(totals),
        },
    };
    for _ in 0..COUNTED_PER_STEP {
        let Some((key, value)) = rows.next(&prefix, &after)? else {
            totals.counted_through = None;
            break;
        };
        totals.add(&decode(&key, &value)?);
        totals.counted_through = Some(id_in(&key)?);
        after = key;
    }
    rows.put(TOTALS.of(owner), &totals)?;
    Ok(totals)
}

/// Writes the row of a file, or deletes it with `None`, and keeps the sums right. All changes of these rows go through here.
pub(super) fn write_upload(
    rows: &mut Tx<'_, '_>,
    owner: &BareJid,
    id: &UploadId,
    upload: Option<&Upload>,
) -> Result<(), Fault> {
    let key = upload_key(owner, id);
    let totals = rows.read::<Totals>(&TOTALS.of(owner))?;
    if let Some(mut totals) = totals.filter(|totals| totals.counted_through.is_none_or(|last| *id <= last)) {
        if let Some(old) = rows.read::<Upload>(&key)? {
            totals.subtract(&old);
        }
        if let Some(new) = upload {
            totals.add(new);
        }
        rows.put(TOTALS.of(owner), &totals)?;
    }
    match upload {
        Some(upload) => rows.put(key, upload)?,
        None => rows.remove(key),
    }
    Ok(())
}

/// Bytes that stop counting at a time.
#[derive(Debug, Clone, Copy)]
struct Release {
    at: Timestamp,
    bytes: u64,
}

/// PURE: when at least `missing` bytes are released.
fn space_after(mut releases: Vec<Release>, mut missing: u64) -> UploadSpace {
    releases.sort_unstable_by_key(|release| release.at);
    for release in releases {
        missing = missing.saturating_sub(release.bytes);
        if missing == 0 {
            return UploadSpace::At(release.at);
        }
    }
    UploadSpace::Never
}

/// PURE: whether a file of `size` bytes fits beside `others`, of which the expired ones do not count.
pub(super) fn space_for(others: &[Upload], size: u64, is_lasting: bool, limit: UploadLimit) -> UploadSpace {
    let is_current = |other: &&Upload| other.expires.is_none_or(|expires| expires > limit.now);
    let others = others.iter().filter(|other| other.is_lasting == is_lasting).filter(is_current);
    let sizes = others.clone().map(|other| counted_upload_bytes(other.size));
    match sizes.fold(counted_upload_bytes(size), u64::saturating_add).saturating_sub(limit.bytes) {
        0 => UploadSpace::Now,
        missing => space_after(others.filter_map(expiry).collect(), missing),
    }
}

fn expiry(upload: &Upload) -> Option<Release> {
    Some(Release { at: upload.expires?, bytes: counted_upload_bytes(upload.size) })
}

/// Asks whether an owner can upload a file.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CheckUploadSpace {
    /// The user, or the domain of a component.
    pub user: BareJid,
    /// The size of the file in bytes.
    pub size: u64,
    /// See [`Upload::is_lasting`].
    pub is_lasting: bool,
    /// The limit of the owner.
    pub limit: UploadLimit,
}

impl Lookup for CheckUploadSpace {
    type Answer = UploadSpace;

    fn read(&self, rows: &Rows) -> Result<UploadSpace, Fault> {
        let totals = rows.read::<Totals>(&TOTALS.of(&self.user))?;
        let Some(totals) = totals.filter(|totals| totals.counted_through.is_none()) else {
            let files = read_files(rows, &self.user, usize::MAX)?;
            let others: Vec<Upload> = files.into_iter().map(|(_, upload)| upload).collect();
            return Ok(space_for(&others, self.size, self.is_lasting, self.limit));
        };

        let wanted = totals.bytes(self.is_lasting).saturating_add(counted_upload_bytes(self.size));
        if wanted <= self.limit.bytes {
            return Ok(UploadSpace::Now);
        }

        let mut releases = Vec::new();
        let files = read_files(rows, &self.user, MAX_EXAMINED)?;
        for (id, upload) in files.iter().filter(|(_, upload)| upload.is_lasting == self.is_lasting) {
            let slot = if upload.node == IN_BUCKET { rows.read::<UploadSlot>(&slot_key(id))? } else { None };
            match slot {
                // The slot may turn out to be unused.
                Some(slot) => releases.extend([
                    Release { at: slot.check_at, bytes: upload.size.saturating_sub(MIN_UPLOAD_BYTES) },
                    Release { at: slot.closes_at, bytes: MIN_UPLOAD_BYTES },
                ]),
                None => releases.extend(expiry(upload)),
            }
        }
        Ok(space_after(releases, wanted - self.limit.bytes))
    }
}

/// The files of an owner, until there are `most`. They are read in pages, because the writer waits while a page is read.
fn read_files(rows: &Rows, owner: &BareJid, most: usize) -> Result<Vec<(UploadId, Upload)>, Fault> {
    let prefix = UPLOADS.of(owner);
    let mut files: Vec<(UploadId, Upload)> = Vec::new();
    loop {
        let after = files.last().map(|(id, _)| upload_key(owner, id));
        let page = rows.scan(&prefix, after.as_deref(), MAX_UPLOADS, |key, value| {
            Ok((id_in(&key)?, decode(&key, &value)?))
        })?;
        let is_last = page.len() < MAX_UPLOADS;
        files.extend(page);
        if is_last || files.len() >= most {
            return Ok(files);
        }
    }
}
