//! Files that users have uploaded (XEP-0363). The rows say which files exist and to whom they belong. The contents are
//! elsewhere.
//!
//! A row by the id of a file names its owner. The row with the details belongs to the account and is deleted with it, so
//! a file without this row no longer exists for anybody.

mod quota;
mod reported;
mod slots;

use crate::concern::within;
use crate::keyspace::{Keyspace, RowContent};
pub use quota::{CheckUploadSpace, MIN_UPLOAD_BYTES, UploadLimit, UploadSpace, counted_upload_bytes};
use quota::{count_step, space_for, write_upload};
use reported::REPORTED;
pub use reported::WithholdUpload;
pub(crate) use reported::{keep_for_report, release_from_report};
use slots::slot_key;

use crate::concern::prelude::*;
pub use slots::{DueSlots, FindDueSlots, SettleUploadSlots, UploadSlot};

/// `U` user id: the [`Upload`].
pub(crate) const UPLOADS: Keyspace = Keyspace::of_users(b'U', RowContent::Data);
/// `V` id: the user.
const OWNERS: Keyspace = Keyspace::of_ids(b'V', RowContent::Data);
/// `T` user: the sums of the sizes, see `quota`.
const TOTALS: Keyspace = Keyspace::of_users(b'T', RowContent::Data);
/// `B` id: the [`UploadSlot`].
const SLOTS: Keyspace = Keyspace::of_ids(b'B', RowContent::Data);
/// `0xbc`: the days of [`RecordUploadExpiry`]. It is not restored, so a restore with a lower setting deletes no files.
const LONGEST_EXPIRY: Keyspace = Keyspace::of_nobody(0xbc, RowContent::Data).left_out();
pub(crate) const ROWS: &[Keyspace] = &[UPLOADS, OWNERS, TOTALS, SLOTS, LONGEST_EXPIRY, REPORTED];

/// Maximum size of a file name and of a media type, in bytes.
pub const MAX_UPLOAD_TEXT: usize = 255;
/// Maximum number of files that one query or change is about.
pub const MAX_UPLOADS: usize = 500;
/// The value of [`Upload::node`] for files in a bucket.
pub const IN_BUCKET: u64 = 0;

/// The id of a file: a random number that cannot be guessed.
pub type UploadId = [u8; 16];

/// A file.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Upload {
    /// Its size in bytes; 0 while a bucket is known not to have it.
    pub size: u64,
    /// Its name.
    pub name: String,
    /// Its media type.
    pub media_type: String,
    /// The node that has received the file, or [`IN_BUCKET`]. It says nothing about where the copies are.
    pub node: u64,
    /// When it was uploaded.
    pub stored: Timestamp,
    /// When it expires. `None`: it is deleted with the account.
    pub expires: Option<Timestamp>,
    /// Whether it counts towards the limit for files that users want to keep for long.
    pub is_lasting: bool,
}

impl Upload {
    fn check(&self) -> Result<(), StorageError> {
        within("name", self.name.len(), MAX_UPLOAD_TEXT)?;
        within("value", self.media_type.len(), MAX_UPLOAD_TEXT)
    }
}

fn upload_key(user: &BareJid, id: &UploadId) -> Vec<u8> {
    [UPLOADS.of(user), id.to_vec()].concat()
}

fn owner_key(id: &UploadId) -> Vec<u8> {
    [&[OWNERS.kind()], id.as_slice()].concat()
}

/// The id at the end of a key.
fn id_in(key: &[u8]) -> Result<UploadId, Fault> {
    key.last_chunk().copied().ok_or_else(|| Fault::Row("the row of a file has no id".to_owned()))
}

/// Records a file. Returns `false` if there is one with this id already.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecordUpload {
    /// The user, or the domain of a component, which needs no account.
    pub owner: BareJid,
    /// The id.
    pub id: UploadId,
    /// The file.
    pub upload: Upload,
    /// Maximum size of all files of this kind of the owner, in bytes; `None` if there is no limit.
    pub limit_bytes: Option<u64>,
    /// The slot, if the file is still to be uploaded to a bucket.
    pub slot: Option<UploadSlot>,
}

impl Apply for RecordUpload {
    type Outcome = bool;

    fn check(&self) -> Result<(), StorageError> {
        self.upload.check()
    }

    fn apply(self, rows: &mut Tx<'_, '_>) -> Result<bool, Refusal> {
        if self.owner.node().is_some() {
            rows.need_account(&self.owner)?;
        }
        if rows.get(&owner_key(&self.id))?.is_some() {
            return Ok(false);
        }
        // Sums that do not include all files yet are too low. `CheckUploadSpace` is exact during that time too.
        let used = count_step(rows, &self.owner)?.bytes(self.upload.is_lasting);
        let wanted = used.saturating_add(counted_upload_bytes(self.upload.size));
        if let Some(limit) = self.limit_bytes.filter(|limit| wanted > *limit) {
            return Err(StorageError::Full { what: "bytes", limit }.into());
        }
        rows.put(owner_key(&self.id), &self.owner)?;
        write_upload(rows, &self.owner, &self.id, Some(&self.upload))?;
        if let Some(slot) = &self.slot {
            rows.put(slot_key(&self.id), slot)?;
        }
        Ok(true)
    }
}

/// As [`RecordUpload`], for a cluster with nodes that do not know it. With a limit, this reads all files of the user.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoreUpload {
    /// The owner.
    pub user: BareJid,
    /// The id.
    pub id: UploadId,
    /// The file.
    pub upload: Upload,
    /// The limit of the owner; `None` if there is none.
    pub limit: Option<UploadLimit>,
}

impl Apply for StoreUpload {
    type Outcome = bool;

    fn check(&self) -> Result<(), StorageError> {
        self.upload.check()
    }

    fn apply(self, rows: &mut Tx<'_, '_>) -> Result<bool, Refusal> {
        rows.need_account(&self.user)?;
        if rows.get(&owner_key(&self.id))?.is_some() {
            return Ok(false);
        }
        if let Some(limit) = self.limit {
            let others = rows.rows(&UPLOADS.of(&self.user))?;
            let others: Vec<Upload> =
                others.iter().map(|(key, value)| decode(key, value)).collect::<Result<_, _>>()?;
            let Upload { size, is_lasting, .. } = self.upload;
            if space_for(&others, size, is_lasting, limit) != UploadSpace::Now {
                return Err(StorageError::Full { what: "bytes", limit: limit.bytes }.into());
            }
        }
        rows.put(owner_key(&self.id), &self.user)?;
        write_upload(rows, &self.user, &self.id, Some(&self.upload))?;
        Ok(true)
    }
}

/// Deletes the rows of files, at most [`MAX_UPLOADS`]. Unknown ids are ignored.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DropUploads {
    /// The ids.
    pub ids: Vec<UploadId>,
}

impl Apply for DropUploads {
    type Outcome = ();
    const NEEDED_SPACE: SpaceLevel = SpaceLevel::Nothing;

    fn check(&self) -> Result<(), StorageError> {
        within("list of ids", self.ids.len(), MAX_UPLOADS)
    }

    fn apply(self, rows: &mut Tx<'_, '_>) -> Result<(), Refusal> {
        for id in self.ids.iter().take(MAX_UPLOADS) {
            if let Some(user) = rows.read::<BareJid>(&owner_key(id))? {
                write_upload(rows, &user, id, None)?;
                rows.take(slot_key(id))?;
                rows.remove(owner_key(id));
            }
        }
        Ok(())
    }
}

/// Reads files by their ids, at most [`MAX_UPLOADS`]. The answer has an entry for each id, in the same order.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct GetUploads {
    /// The ids.
    pub ids: Vec<UploadId>,
}

impl Lookup for GetUploads {
    type Answer = Vec<Option<Upload>>;

    fn check(&self) -> Result<(), StorageError> {
        within("list of ids", self.ids.len(), MAX_UPLOADS)
    }

    fn read(&self, rows: &Rows) -> Result<Self::Answer, Fault> {
        self.ids.iter().take(MAX_UPLOADS).map(|id| find(rows, id)).collect()
    }
}

fn find(rows: &Rows, id: &UploadId) -> Result<Option<Upload>, Fault> {
    match rows.read::<BareJid>(&owner_key(id))? {
        Some(user) => rows.read(&upload_key(&user, id)),
        None => Ok(None),
    }
}

/// Finds files that have expired or whose account was deleted, except those that may still arrive in a bucket. It looks at
/// [`MAX_UPLOADS`] files.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct FindDueUploads {
    /// The last file of the previous answer; `None` to begin.
    pub after: Option<UploadId>,
    /// The current time.
    pub now: Timestamp,
}

/// The answer to [`FindDueUploads`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DueUploads {
    /// The files that are to be deleted.
    pub ids: Vec<UploadId>,
    /// Where the next query continues; `None` if this was the last one.
    pub next: Option<UploadId>,
}

impl Lookup for FindDueUploads {
    type Answer = DueUploads;

    fn read(&self, rows: &Rows) -> Result<DueUploads, Fault> {
        let after = self.after.map(|id| owner_key(&id));
        let seen = rows.scan(&[OWNERS.kind()], after.as_deref(), MAX_UPLOADS, |key, _| id_in(&key))?;

        let mut ids: Vec<UploadId> = Vec::new();
        for id in &seen {
            let is_current = |upload: &Upload| upload.expires.is_none_or(|expires| expires > self.now);
            if find(rows, id)?.is_some_and(|upload| is_current(&upload)) {
                continue;
            }
            if rows.read::<UploadSlot>(&slot_key(id))?.is_none_or(|slot| slot.closes_at <= self.now) {
                ids.push(*id);
            }
        }

        Ok(DueUploads { ids, next: seen.get(MAX_UPLOADS - 1).copied() })
    }
}

/// Records that files are kept for this many days, unless a higher number is recorded.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecordUploadExpiry {
    /// The number of days.
    pub days: u32,
}

impl Apply for RecordUploadExpiry {
    type Outcome = ();
    const NEEDED_SPACE: SpaceLevel = SpaceLevel::Routes;

    fn apply(self, rows: &mut Tx<'_, '_>) -> Result<(), Refusal> {
        let longest = rows.read::<u32>(&[LONGEST_EXPIRY.kind()])?.unwrap_or(0).max(self.days);
        Ok(rows.put(vec![LONGEST_EXPIRY.kind()], &longest)?)
    }
}

/// The highest number of days of a [`RecordUploadExpiry`]; 0 before the first one.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct GetLongestUploadExpiry;

impl Lookup for GetLongestUploadExpiry {
    type Answer = u32;

    fn read(&self, rows: &Rows) -> Result<u32, Fault> {
        Ok(rows.read(&[LONGEST_EXPIRY.kind()])?.unwrap_or(0))
    }
}

/// A page of the ids of all files, with their owners. It includes files whose account was deleted.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ListUploadOwners {
    /// The last id of the previous page.
    pub after: Option<UploadId>,
    /// Maximum number of files.
    pub limit: u64,
}

impl Lookup for ListUploadOwners {
    type Answer = Page<(UploadId, BareJid)>;

    fn read(&self, rows: &Rows) -> Result<Self::Answer, Fault> {
        let prefix = [OWNERS.kind()];
        let after = self.after.map(|id| owner_key(&id));
        Page::read(self.limit, MAX_UPLOADS, |limit| {
            rows.scan(&prefix, after.as_deref(), limit, |key, value| {
                Ok((id_in(&key)?, decode(&key, &value)?))
            })
        })
    }
}

/// Lists the files that have not expired, in the order of their ids. It looks at [`MAX_UPLOADS`] files.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ListUploads {
    /// [`UploadList::next`] of the previous answer; `None` to begin.
    pub after: Option<UploadId>,
    /// The current time.
    pub now: Timestamp,
}

/// A file whose content is on the disks of nodes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct DiskFile {
    /// Its id.
    pub id: UploadId,
    /// Its size in bytes.
    pub size: u64,
}

/// Files that have not expired: the answer to [`ListUploads`].
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct UploadList {
    /// The files on the disks of nodes.
    pub files: Vec<DiskFile>,
    /// The number of files in a bucket.
    pub in_bucket: u64,
    /// Where the next query continues; `None` if this was the last one.
    pub next: Option<UploadId>,
}

impl UploadList {
    fn add(&mut self, id: UploadId, upload: &Upload, now: Timestamp) {
        if upload.expires.is_some_and(|expires| expires <= now) {
            return;
        }
        match upload.node {
            IN_BUCKET => self.in_bucket += 1,
            _ => self.files.push(DiskFile { id, size: upload.size }),
        }
    }

    /// Adds the files that some rows of a backup describe.
    ///
    /// # Errors
    /// A description of what is wrong with the rows.
    pub fn add_rows(&mut self, rows: &[u8], now: Timestamp) -> Result<(), String> {
        let rows = crate::embedded::chunk::rows(rows).ok_or("its rows are truncated")?;
        for (key, value) in rows.into_iter().filter(|(key, _)| UPLOADS.has(key)) {
            let damaged = |_| "the record of an uploaded file is damaged";
            self.add(id_in(key).map_err(damaged)?, &decode(key, value).map_err(damaged)?, now);
        }
        Ok(())
    }
}

impl Lookup for ListUploads {
    type Answer = UploadList;

    fn read(&self, rows: &Rows) -> Result<UploadList, Fault> {
        let after = self.after.map(|id| owner_key(&id));
        let seen = rows.scan(&[OWNERS.kind()], after.as_deref(), MAX_UPLOADS, |key, _| id_in(&key))?;
        let next = seen.get(MAX_UPLOADS - 1).copied();

        let mut list = UploadList { next, ..UploadList::default() };
        for id in seen {
            if let Some(upload) = find(rows, &id)? {
                list.add(id, &upload, self.now);
            }
        }
        Ok(list)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::conformance::{on_every_backend, with_users};
    use crate::tagged::assert_golden;
    use crate::{Answer, Command, DeleteAccount, Query, Storage};

    const MIB: u64 = 1 << 20;

    fn juliet() -> BareJid {
        BareJid::new("juliet@example.com").unwrap()
    }

    fn at(millis: u64) -> Timestamp {
        Timestamp::from_millis(millis)
    }

    fn upload(size: u64, expires: Option<u64>) -> Upload {
        Upload {
            size,
            name: "a.jpg".to_owned(),
            media_type: "image/jpeg".to_owned(),
            node: 7,
            stored: at(0),
            expires: expires.map(at),
            is_lasting: expires.is_none(),
        }
    }

    async fn store(
        storage: &Storage,
        id: u8,
        upload: Upload,
        limit: Option<u64>,
    ) -> Result<bool, StorageError> {
        let limit = limit.map(|bytes| UploadLimit { bytes, now: at(0) });
        storage.run(StoreUpload { user: juliet(), id: [id; 16], upload, limit }).await
    }

    async fn found(storage: &Storage, ids: &[u8]) -> Vec<bool> {
        let ids = ids.iter().map(|id| [*id; 16]).collect();
        let found = storage.ask(GetUploads { ids }).await.unwrap();
        found.iter().map(Option::is_some).collect()
    }

    on_every_backend!(
        a_file_is_stored_once_and_goes_with_its_account,
        a_user_has_a_limit_for_each_kind,
        files_expire,
        only_files_that_clients_can_fetch_from_a_disk_are_listed,
        a_long_list_is_read_in_steps,
        earlier_files_are_counted_in_steps,
        a_component_has_files_and_a_limit_without_an_account,
        an_unused_slot_gives_its_bytes_back,
        a_new_account_does_not_pay_for_the_files_of_a_deleted_one,
    );

    fn numbered(number: usize) -> UploadId {
        (number as u128).to_be_bytes()
    }

    fn record(owner: BareJid, id: UploadId, upload: Upload, limit_bytes: Option<u64>) -> RecordUpload {
        RecordUpload { owner, id, upload, limit_bytes, slot: None }
    }

    async fn space_of_juliet(storage: &Storage, size: u64, bytes: u64) -> UploadSpace {
        let limit = UploadLimit { bytes, now: at(0) };
        storage.ask(CheckUploadSpace { user: juliet(), size, is_lasting: false, limit }).await.unwrap()
    }

    /// Asserts that the files of Juliet take exactly `bytes` from her limit.
    async fn assert_used(storage: &Storage, bytes: u64) {
        assert_eq!(space_of_juliet(storage, MIB, bytes + MIB).await, UploadSpace::Now);
        assert_ne!(space_of_juliet(storage, MIB + 1, bytes + MIB).await, UploadSpace::Now);
    }

    async fn earlier_files_are_counted_in_steps(storage: Storage) {
        with_users(&storage).await;
        let file = || upload(MIB, Some(9));
        let earlier = 2 * quota::COUNTED_PER_STEP + 10;
        for number in 1..=earlier {
            let stored =
                StoreUpload { user: juliet(), id: numbered(10 * number), upload: file(), limit: None };
            storage.run(stored).await.unwrap();
        }
        let mut used = earlier as u64 * MIB;
        // Files come and go before and behind the last one that is counted.
        for step in 1..=3 {
            storage.run(record(juliet(), numbered(step), file(), None)).await.unwrap();
            store(&storage, 200 + step as u8, file(), None).await.unwrap();
            let ids = vec![numbered(10 * step), numbered(10 * (earlier - step)), numbered(10 * (step + 5))];
            storage.run(DropUploads { ids }).await.unwrap();
            used -= MIB;
            assert_used(&storage, used).await;
        }
        let full = storage.run(record(juliet(), numbered(4), file(), Some(used + MIB - 1))).await;
        assert_eq!(full, Err(StorageError::Full { what: "bytes", limit: used + MIB - 1 }));
        assert_eq!(storage.run(record(juliet(), numbered(4), file(), Some(used + MIB))).await, Ok(true));
        assert_eq!(storage.run(record(juliet(), numbered(4), file(), Some(used + MIB))).await, Ok(false));
    }

    async fn a_component_has_files_and_a_limit_without_an_account(storage: Storage) {
        let of = |owner, id| record(BareJid::new(owner).unwrap(), [id; 16], upload(MIB, Some(9)), Some(MIB));
        assert_eq!(storage.run(of("irc.example.com", 1)).await, Ok(true));
        assert!(matches!(storage.run(of("irc.example.com", 2)).await, Err(StorageError::Full { .. })));
        assert!(matches!(storage.run(of("x@example.com", 3)).await, Err(StorageError::UnknownUser { .. })));
        assert_eq!(found(&storage, &[1, 2, 3]).await, [true, false, false]);
    }

    async fn an_unused_slot_gives_its_bytes_back(storage: Storage) {
        with_users(&storage).await;
        let slot = Some(UploadSlot { size: 2 * MIB, check_at: at(10), closes_at: at(50) });
        for (id, expires) in [(1, 900), (2, 5)] {
            let upload = Upload { node: IN_BUCKET, ..upload(2 * MIB, Some(expires)) };
            storage.run(RecordUpload { slot, ..record(juliet(), [id; 16], upload, None) }).await.unwrap();
        }
        let due = async |now| storage.ask(FindDueSlots { after: None, now: at(now) }).await.unwrap();
        let expired =
            async |now| storage.ask(FindDueUploads { after: None, now: at(now) }).await.unwrap().ids;
        assert_eq!(space_of_juliet(&storage, 3 * MIB, 4 * MIB).await, UploadSpace::At(at(10)));
        assert_eq!(due(9).await, DueSlots::default());
        let missing = due(10).await.open;
        storage.run(SettleUploadSlots { uploaded: Vec::new(), missing }).await.unwrap();
        assert_used(&storage, 2 * MIN_UPLOAD_BYTES).await;
        assert_eq!(due(49).await, DueSlots::default());
        assert!(expired(49).await.is_empty(), "the file may still arrive");
        assert_eq!(due(50).await.closed, [[1; 16], [2; 16]]);
        assert_eq!(expired(50).await, [[2; 16]]);
        storage.run(DropUploads { ids: vec![[2; 16]] }).await.unwrap();
        // The upload was slow. A stale answer of the bucket changes nothing afterwards.
        storage.run(SettleUploadSlots { uploaded: vec![[1; 16]], missing: Vec::new() }).await.unwrap();
        storage.run(SettleUploadSlots { uploaded: Vec::new(), missing: vec![[1; 16]] }).await.unwrap();
        assert_used(&storage, 2 * MIB).await;
        assert_eq!(due(99).await, DueSlots::default());
        assert_eq!(space_of_juliet(&storage, 3 * MIB, 4 * MIB).await, UploadSpace::At(at(900)));
    }

    async fn a_new_account_does_not_pay_for_the_files_of_a_deleted_one(storage: Storage) {
        with_users(&storage).await;
        storage.run(record(juliet(), [1; 16], upload(5 * MIB, Some(9)), None)).await.unwrap();
        storage.run(DeleteAccount { user: juliet() }).await.unwrap();
        let account = crate::conformance::account(1);
        storage.run(crate::CreateAccount { user: juliet(), account }).await.unwrap();
        storage.run(record(juliet(), [2; 16], upload(MIB, Some(9)), None)).await.unwrap();
        storage.run(DropUploads { ids: vec![[1; 16]] }).await.unwrap();
        assert_used(&storage, MIB).await;
    }

    async fn a_file_is_stored_once_and_goes_with_its_account(storage: Storage) {
        with_users(&storage).await;
        assert_eq!(store(&storage, 1, upload(5, Some(9)), None).await, Ok(true));
        assert_eq!(store(&storage, 1, upload(6, Some(9)), None).await, Ok(false));
        let [Some(first), None] = &storage.ask(GetUploads { ids: vec![[1; 16], [2; 16]] }).await.unwrap()[..]
        else {
            panic!("one")
        };
        assert_eq!(first.size, 5);
        storage.run(DeleteAccount { user: juliet() }).await.unwrap();
        assert_eq!(found(&storage, &[1]).await, [false]);
        let due = storage.ask(FindDueUploads { after: None, now: at(0) }).await.unwrap();
        assert_eq!(due, DueUploads { ids: vec![[1; 16]], next: None });
        storage.run(DropUploads { ids: due.ids }).await.unwrap();
        let due = storage.ask(FindDueUploads { after: None, now: at(0) }).await.unwrap();
        assert_eq!(due.ids, Vec::<UploadId>::new());
        assert!(matches!(
            store(&storage, 1, upload(5, None), None).await,
            Err(StorageError::UnknownUser { .. })
        ));
    }

    async fn a_user_has_a_limit_for_each_kind(storage: Storage) {
        with_users(&storage).await;
        let limit = Some(3 * MIB);
        assert_eq!(store(&storage, 1, upload(MIB, Some(200)), limit).await, Ok(true));
        assert_eq!(store(&storage, 2, upload(MIB, Some(100)), limit).await, Ok(true));
        let full = store(&storage, 3, upload(2 * MIB, Some(300)), limit).await;
        assert_eq!(full, Err(StorageError::Full { what: "bytes", limit: 3 * MIB }));
        assert_eq!(store(&storage, 3, upload(3 * MIB, None), limit).await, Ok(true));
        let asked = |size, is_lasting| {
            let limit = UploadLimit { bytes: 3 * MIB, now: at(0) };
            storage.ask(CheckUploadSpace { user: juliet(), size, is_lasting, limit })
        };
        assert_eq!(asked(MIB, false).await, Ok(UploadSpace::Now));
        assert_eq!(asked(2 * MIB, false).await, Ok(UploadSpace::At(at(100))));
        assert_eq!(asked(3 * MIB, false).await, Ok(UploadSpace::At(at(200))));
        assert_eq!(asked(4 * MIB, false).await, Ok(UploadSpace::Never));
        assert_eq!(asked(1, true).await, Ok(UploadSpace::Never));
    }

    async fn files_expire(storage: Storage) {
        with_users(&storage).await;
        for (id, expires) in [(1, Some(100)), (2, Some(101)), (3, None)] {
            store(&storage, id, upload(1, expires), None).await.unwrap();
        }
        let due = storage.ask(FindDueUploads { after: None, now: at(100) }).await.unwrap();
        assert_eq!(due.ids, [[1; 16]]);
        storage.run(DropUploads { ids: vec![[1; 16], [9; 16]] }).await.unwrap();
        assert_eq!(found(&storage, &[1, 2, 3]).await, [false, true, true]);
    }

    async fn only_files_that_clients_can_fetch_from_a_disk_are_listed(storage: Storage) {
        with_users(&storage).await;
        store(&storage, 1, upload(1, Some(100)), None).await.unwrap();
        store(&storage, 2, upload(2, Some(101)), None).await.unwrap();
        store(&storage, 3, Upload { node: IN_BUCKET, ..upload(3, None) }, None).await.unwrap();
        let list = || storage.ask(ListUploads { after: None, now: at(100) });
        let files = vec![DiskFile { id: [2; 16], size: 2 }];
        assert_eq!(list().await, Ok(UploadList { files, in_bucket: 1, next: None }));
        storage.run(DeleteAccount { user: juliet() }).await.unwrap();
        assert_eq!(list().await, Ok(UploadList::default()));
    }

    async fn a_long_list_is_read_in_steps(storage: Storage) {
        with_users(&storage).await;
        for number in 0..=MAX_UPLOADS {
            let mut id = [0; 16];
            id[8..].copy_from_slice(&(number as u64).to_be_bytes());
            let stored = StoreUpload { user: juliet(), id, upload: upload(1, Some(1)), limit: None };
            storage.run(stored).await.unwrap();
        }
        let first = storage.ask(FindDueUploads { after: None, now: at(5) }).await.unwrap();
        assert_eq!(first.ids.len(), MAX_UPLOADS);
        let rest = storage.ask(FindDueUploads { after: first.next, now: at(5) }).await.unwrap();
        assert_eq!((rest.ids.len(), rest.next), (1, None));
        let first = storage.ask(ListUploads { after: None, now: at(0) }).await.unwrap();
        let rest = storage.ask(ListUploads { after: first.next, now: at(0) }).await.unwrap();
        assert_eq!((first.files.len(), rest.files.len(), rest.next), (MAX_UPLOADS, 1, None));
    }

    #[test]
    fn small_files_count_as_larger_ones() {
        let limit = UploadLimit { bytes: 2 * MIN_UPLOAD_BYTES, now: at(0) };
        let files = |count| vec![upload(1, Some(5)); count];
        assert_eq!(space_for(&files(1), 1, false, limit), UploadSpace::Now);
        assert_eq!(space_for(&files(2), 1, false, limit), UploadSpace::At(at(5)));
        // They have expired, but are not deleted yet.
        assert_eq!(space_for(&files(2), 1, false, UploadLimit { now: at(5), ..limit }), UploadSpace::Now);
    }

    #[test]
    fn golden_bytes() {
        let user = || BareJid::new("j@d").unwrap();
        let upload = || Upload {
            size: 300,
            name: "n".to_owned(),
            media_type: "t".to_owned(),
            node: 7,
            stored: at(5),
            expires: Some(at(6)),
            is_lasting: true,
        };
        let limit = || UploadLimit { bytes: 9, now: at(5) };
        let hex = |text: &str| -> &'static str { text.replace("ID", &"02".repeat(16)).leak() };
        let store = StoreUpload { user: user(), id: [2; 16], upload: upload(), limit: Some(limit()) };
        let slot = Some(UploadSlot { size: 3, check_at: at(5), closes_at: at(6) });
        let record = RecordUpload { slot, ..record(user(), [2; 16], upload(), Some(9)) };
        let settle = SettleUploadSlots { uploaded: vec![[2; 16]], missing: Vec::new() };
        let commands = [
            (hex("00c1036a4064IDfb2c01016e01740705010601010901030506"), record.into()),
            (hex("00c201ID00"), settle.into()),
            (hex("00be036a4064IDfb2c01016e01740705010601010905"), store.into()),
            (hex("00bf01ID"), Command::DropUploads(DropUploads { ids: vec![[2; 16]] })),
        ];
        assert_golden!(Command, commands);
        let check = CheckUploadSpace { user: user(), size: 3, is_lasting: true, limit: limit() };
        let due = FindDueUploads { after: Some([2; 16]), now: at(5) };
        let queries = [
            (hex("00be01ID"), Query::GetUploads(GetUploads { ids: vec![[2; 16]] })),
            (hex("00bf036a406403010905"), Query::CheckUploadSpace(check)),
            (hex("00d201ID05"), Query::ListUploads(ListUploads { after: Some([2; 16]), now: at(5) })),
            (hex("00c001ID05"), Query::FindDueUploads(due)),
            (hex("00c101ID05"), Query::FindDueSlots(FindDueSlots { after: Some([2; 16]), now: at(5) })),
        ];
        assert_golden!(Query, queries);
        let slots = DueSlots { open: vec![[2; 16]], closed: Vec::new(), next: None };
        let list = UploadList { files: vec![DiskFile { id: [2; 16], size: 3 }], in_bucket: 4, next: None };
        let answers = [
            (hex("00d201ID030400"), Answer::ListUploads(list)),
            (hex("00c101ID0000"), Answer::FindDueSlots(slots)),
            (hex("00be0101fb2c01016e01740705010601"), Answer::GetUploads(vec![Some(upload())])),
            (hex("00bf0105"), Answer::CheckUploadSpace(UploadSpace::At(at(5)))),
            (
                hex("00c001ID01ID"),
                Answer::FindDueUploads(DueUploads { ids: vec![[2; 16]], next: Some([2; 16]) }),
            ),
        ];
        assert_golden!(Answer, answers);
    }
}
