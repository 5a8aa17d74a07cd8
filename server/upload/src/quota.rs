//! The limits for the files of an owner, and the records by which the store enforces them.

use std::collections::HashMap;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

use althing_base::config::{Config, Upload as Settings};
use althing_engine::core::context::NodeContext;
use althing_proto::jid::BareJid;
use althing_proto::time::Timestamp;
use althing_storage::{
    CheckUploadSpace, IN_BUCKET, ListUploadsOf, RecordUpload, StorageError, UploadLimit, UploadSlot,
    UploadSpace, counted_upload_bytes,
};

use super::Uploads;
use super::cleanup::ROUND_INTERVAL;
use super::slot::Slot;

/// The time after which a slot counts as empty if the bucket does not have its file.
pub(super) const UNUSED_AFTER: Duration = Duration::from_hours(1);

/// The time after which such a slot is forgotten. A bucket checks the signature only when an upload begins.
pub(super) const CLOSED_AFTER: Duration = Duration::from_hours(24);

/// The time for which a file counts towards the quota, unless `upload.expiry_days` is set.
const COUNTING_PERIOD: Duration = Duration::from_secs(Settings::MIN_DEFAULT_DAYS as u64 * 24 * 60 * 60);

/// How long the size of an owner's aged files is remembered. Determining it reads the records of all of the owner's files.
const AGED_LIFETIME: Duration = Duration::from_mins(5);

/// The files that still exist, but no longer count. The store's sums include them, so the limit is raised by their size.
#[derive(Default)]
pub(super) struct AgedFiles(Mutex<HashMap<BareJid, Aged>>);

#[derive(Clone, Copy)]
struct Aged {
    bytes: u64,
    /// When the next file stops counting.
    next_at: Option<Timestamp>,
    measured: Instant,
}

impl AgedFiles {
    /// `None` if all files of this kind count.
    async fn of(
        &self,
        node: &NodeContext,
        owner: &BareJid,
        is_lasting: bool,
    ) -> Result<Option<Aged>, StorageError> {
        if is_lasting || node.config().upload.expiry_days.is_some() {
            return Ok(None);
        }
        let known = self.0.lock().get(owner).copied().filter(|aged| aged.measured.elapsed() < AGED_LIFETIME);
        if known.is_some() {
            return Ok(known);
        }

        let aged = measure_aged(node, owner).await?;
        let mut all = self.0.lock();
        all.retain(|_, aged| aged.measured.elapsed() < AGED_LIFETIME);
        all.insert(owner.clone(), aged);
        Ok(Some(aged))
    }
}

async fn measure_aged(node: &NodeContext, owner: &BareJid) -> Result<Aged, StorageError> {
    let mut aged = Aged { bytes: 0, next_at: None, measured: Instant::now() };
    let mut after = None;
    loop {
        let page = node.storage.ask(ListUploadsOf { user: owner.clone(), after }).await?;
        for (_, file) in page.rows.iter().filter(|(_, file)| !file.is_lasting) {
            let counts_until = file.stored.after(COUNTING_PERIOD);
            if counts_until <= node.now() {
                aged.bytes += counted_upload_bytes(file.size);
            } else {
                aged.next_at = Some(aged.next_at.map_or(counts_until, |at| at.min(counts_until)));
            }
        }

        after = page.rows.last().map(|(id, _)| *id);
        if !page.more {
            return Ok(aged);
        }
    }
}

/// A limit that a new file would exceed.
#[derive(Debug, Clone, Copy)]
pub(super) struct Exceeded {
    /// The limit in bytes.
    pub(super) bytes: u64,
    /// When there may be space again, if that is known.
    pub(super) retry_at: Option<Timestamp>,
}

/// PURE: the limit for one kind of files of a user or a component, in bytes. `None` if there is none.
fn limit_bytes(config: &Config, owner: &BareJid, is_lasting: bool) -> Option<u64> {
    let bytes = match (is_lasting, owner.node()) {
        (true, _) => config.upload.lasting_bytes_per_user,
        (false, Some(_)) => config.settings_of(owner.domain().as_str()).upload_max_bytes_per_user,
        (false, None) => config.upload.max_bytes_per_component,
    };
    (bytes > 0).then_some(bytes)
}

/// The limit that `size` more bytes of an owner would exceed. `None` if they fit.
///
/// # Errors
/// The store does not answer.
pub(super) async fn check(
    node: &NodeContext,
    owner: &BareJid,
    size: u64,
    is_lasting: bool,
) -> Result<Option<Exceeded>, StorageError> {
    let Some(bytes) = limit_bytes(&node.config(), owner, is_lasting) else { return Ok(None) };
    let now = node.now();
    let space_within = |bytes| {
        let limit = UploadLimit { bytes, now };
        node.storage.ask(CheckUploadSpace { user: owner.clone(), size, is_lasting, limit })
    };
    let mut space = space_within(bytes).await?;
    if space == UploadSpace::Now {
        return Ok(None);
    }

    let aged = node.state::<Uploads>().aged.of(node, owner, is_lasting).await?;
    if let Some(aged) = aged.filter(|aged| aged.bytes > 0) {
        space = space_within(bytes + aged.bytes).await?;
    }
    let expiry = match space {
        UploadSpace::Now => return Ok(None),
        UploadSpace::At(due) => Some(due),
        UploadSpace::Never => None,
    };

    // Files count until the next round has deleted them.
    let ageing = if size <= bytes { aged.and_then(|aged| aged.next_at) } else { None };
    let retry_at = expiry.into_iter().chain(ageing).min().map(|due| due.max(now).after(ROUND_INTERVAL));
    Ok(Some(Exceeded { bytes, retry_at }))
}

/// PURE: the store's row for a slot in the bucket.
pub(super) fn open_slot(size: u64, granted: Timestamp) -> UploadSlot {
    UploadSlot { size, check_at: granted.after(UNUSED_AFTER), closes_at: granted.after(CLOSED_AFTER) }
}

/// Records the file of a slot, which the node `holder` has received or which goes to [`IN_BUCKET`]. Returns `false` if it has a record already.
///
/// # Errors
/// [`StorageError::Full`] if it exceeds the limit of its owner; other errors of the store.
pub(super) async fn record(node: &NodeContext, slot: &Slot, holder: u64) -> Result<bool, StorageError> {
    let limit = limit_bytes(&node.config(), &slot.user, slot.is_lasting);
    let recorded = record_within(node, slot, holder, limit).await;
    let (Err(StorageError::Full { .. }), Some(limit)) = (&recorded, limit) else { return recorded };

    let aged = node.state::<Uploads>().aged.of(node, &slot.user, slot.is_lasting).await?;
    let Some(aged) = aged.filter(|aged| aged.bytes > 0) else { return recorded };
    match record_within(node, slot, holder, Some(limit + aged.bytes)).await {
        // The first error has the configured limit.
        Err(StorageError::Full { .. }) => recorded,
        result => result,
    }
}

async fn record_within(
    node: &NodeContext,
    slot: &Slot,
    holder: u64,
    limit_bytes: Option<u64>,
) -> Result<bool, StorageError> {
    let now = node.now();
    let owner = slot.user.clone();
    let id = slot.id;
    let upload = slot.file(holder, now);
    let slot = (holder == IN_BUCKET).then(|| open_slot(slot.size, now));
    node.storage.run(RecordUpload { owner, id, upload, limit_bytes, slot }).await
}
