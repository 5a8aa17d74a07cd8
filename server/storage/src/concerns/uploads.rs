//! Files that users have uploaded (XEP-0363). The rows say where a file is and to whom it belongs. The contents are
//! elsewhere.
//!
//! A row by the id of a file names its owner. The row with the details belongs to the account and is deleted with it, so
//! a file without this row no longer exists for anybody.

use std::cmp::Reverse;

use althing_cluster::disk::Room;
use althing_proto::jid::BareJid;
use althing_proto::time::Timestamp;
use serde::{Deserialize, Serialize};

use crate::StorageError;
use crate::concern::{Change, Fault, Question, ReadRows, Refusal, Rows, Tx, decode};
use crate::keyspace::Keyspace;

/// `U` user id: the [`Upload`].
const UPLOADS: Keyspace = Keyspace::of_users(b'U');
/// `V` id: the user.
const OWNERS: Keyspace = Keyspace::of_nobody(b'V');
pub(crate) const ROWS: &[Keyspace] = &[UPLOADS, OWNERS];

/// Maximum size of a file name and of a media type, in bytes.
pub const MAX_UPLOAD_TEXT: usize = 255;
/// The size that a smaller file counts as. This also limits the number of files of an account.
pub const MIN_UPLOAD_BYTES: u64 = 65_536;
/// Maximum number of files that one query or change is about.
pub const MAX_UPLOADS: usize = 500;

/// The id of a file: a random number that cannot be guessed.
pub type UploadId = [u8; 16];

/// A file.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Upload {
    /// Its size in bytes.
    pub size: u64,
    /// Its name.
    pub name: String,
    /// Its media type.
    pub media_type: String,
    /// The node that has the file; 0 for a file in a bucket.
    pub node: u64,
    /// When it was uploaded.
    pub stored: Timestamp,
    /// When it expires. `None`: it is deleted with the account.
    pub expires: Option<Timestamp>,
    /// Whether it counts towards the limit for files that users want to keep for long.
    pub is_lasting: bool,
}

/// Whether a file fits into the limit of its owner.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum UploadRoom {
    /// There is room now.
    Now,
    /// There is room as soon as older files have expired.
    At(Timestamp),
    /// No file expires that could make room.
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

/// PURE: whether a file of `size` bytes fits beside `others`.
fn room(others: impl Iterator<Item = Upload>, size: u64, is_lasting: bool, limit: UploadLimit) -> UploadRoom {
    let counted = |size: u64| size.max(MIN_UPLOAD_BYTES);
    let others = others.filter(|other| other.is_lasting == is_lasting);
    let mut others: Vec<_> = others.map(|other| (other.expires, counted(other.size))).collect();
    others.retain(|(expires, _)| expires.is_none_or(|expires| expires > limit.now));
    let mut bytes = others.iter().fold(counted(size), |sum, (_, size)| sum.saturating_add(*size));
    if bytes <= limit.bytes {
        return UploadRoom::Now;
    }
    // The first to expire is the last in the list.
    others.sort_unstable_by_key(|(expires, _)| Reverse(expires.unwrap_or(Timestamp::from_millis(u64::MAX))));
    while let Some((Some(expires), size)) = others.pop() {
        bytes = bytes.saturating_sub(size);
        if bytes <= limit.bytes {
            return UploadRoom::At(expires);
        }
    }
    UploadRoom::Never
}

fn upload_key(user: &BareJid, id: &UploadId) -> Vec<u8> {
    [UPLOADS.of(user), id.to_vec()].concat()
}

fn owner_key(id: &UploadId) -> Vec<u8> {
    [&[OWNERS.kind()], id.as_slice()].concat()
}

/// Records a file. Returns `false` if there is one with this id already.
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

impl Change for StoreUpload {
    type Outcome = bool;

    fn check(&self) -> Result<(), StorageError> {
        for (what, text) in [("name", &self.upload.name), ("value", &self.upload.media_type)] {
            if text.len() > MAX_UPLOAD_TEXT {
                return Err(StorageError::TooLarge { what, size: text.len(), limit: MAX_UPLOAD_TEXT });
            }
        }
        Ok(())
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
            if room(others.into_iter(), size, is_lasting, limit) != UploadRoom::Now {
                return Err(StorageError::Full { what: "bytes", limit: limit.bytes }.into());
            }
        }
        rows.put(owner_key(&self.id), &self.user)?;
        rows.put(upload_key(&self.user, &self.id), &self.upload)?;
        Ok(true)
    }
}

/// Deletes the rows of files, at most [`MAX_UPLOADS`]. Unknown ids are ignored.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DropUploads {
    /// The ids.
    pub ids: Vec<UploadId>,
}

impl Change for DropUploads {
    type Outcome = ();

    fn room(&self) -> Room {
        Room::Nothing
    }

    fn apply(self, rows: &mut Tx<'_, '_>) -> Result<(), Refusal> {
        for id in self.ids.iter().take(MAX_UPLOADS) {
            if let Some(user) = rows.read::<BareJid>(&owner_key(id))? {
                rows.remove(upload_key(&user, id));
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

impl Question for GetUploads {
    type Answer = Vec<Option<Upload>>;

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

/// Asks whether a user can upload a file.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CheckUploadRoom {
    /// The user.
    pub user: BareJid,
    /// The size of the file in bytes.
    pub size: u64,
    /// See [`Upload::is_lasting`].
    pub is_lasting: bool,
    /// The limit of the user.
    pub limit: UploadLimit,
}

impl Question for CheckUploadRoom {
    type Answer = UploadRoom;

    fn read(&self, rows: &Rows) -> Result<UploadRoom, Fault> {
        let others =
            rows.scan(&UPLOADS.of(&self.user), None, usize::MAX, |key, value| decode(&key, &value))?;
        Ok(room(others.into_iter(), self.size, self.is_lasting, self.limit))
    }
}

/// Finds files that have expired or whose account was deleted. It looks at [`MAX_UPLOADS`] files.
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

impl Question for FindDueUploads {
    type Answer = DueUploads;

    fn read(&self, rows: &Rows) -> Result<DueUploads, Fault> {
        let after = self.after.map(|id| owner_key(&id));
        let seen = rows.scan(&[OWNERS.kind()], after.as_deref(), MAX_UPLOADS, |key, _| {
            let id = key.get(1..).and_then(|id| id.try_into().ok());
            id.ok_or_else(|| Fault::Row("the row of a file has no id".to_owned()))
        })?;
        let mut ids: Vec<UploadId> = Vec::new();
        for id in &seen {
            let is_current = |upload: &Upload| upload.expires.is_none_or(|expires| expires > self.now);
            if !find(rows, id)?.is_some_and(|upload| is_current(&upload)) {
                ids.push(*id);
            }
        }
        Ok(DueUploads { ids, next: seen.last().copied().filter(|_| seen.len() == MAX_UPLOADS) })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::conformance::{on_every_place, with_users};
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

    on_every_place!(
        a_file_is_stored_once_and_goes_with_its_account,
        a_user_has_a_limit_for_each_kind,
        files_expire,
        a_long_list_is_read_in_steps,
    );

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
            storage.ask(CheckUploadRoom { user: juliet(), size, is_lasting, limit })
        };
        assert_eq!(asked(MIB, false).await, Ok(UploadRoom::Now));
        assert_eq!(asked(2 * MIB, false).await, Ok(UploadRoom::At(at(100))));
        assert_eq!(asked(3 * MIB, false).await, Ok(UploadRoom::At(at(200))));
        assert_eq!(asked(4 * MIB, false).await, Ok(UploadRoom::Never));
        assert_eq!(asked(1, true).await, Ok(UploadRoom::Never));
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
    }

    #[test]
    fn small_files_count_as_larger_ones() {
        let limit = UploadLimit { bytes: 2 * MIN_UPLOAD_BYTES, now: at(0) };
        let files = |count| std::iter::repeat_n(upload(1, Some(5)), count);
        assert_eq!(room(files(1), 1, false, limit), UploadRoom::Now);
        assert_eq!(room(files(2), 1, false, limit), UploadRoom::At(at(5)));
        // They have expired, but are not deleted yet.
        assert_eq!(room(files(2), 1, false, UploadLimit { now: at(5), ..limit }), UploadRoom::Now);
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
        let commands = [
            (hex("00be036a4064IDfb2c01016e01740705010601010905"), store.into()),
            (hex("00bf01ID"), Command::DropUploads(DropUploads { ids: vec![[2; 16]] })),
        ];
        assert_golden!(Command, commands);
        let check = CheckUploadRoom { user: user(), size: 3, is_lasting: true, limit: limit() };
        let due = FindDueUploads { after: Some([2; 16]), now: at(5) };
        let queries = [
            (hex("00be01ID"), Query::GetUploads(GetUploads { ids: vec![[2; 16]] })),
            (hex("00bf036a406403010905"), Query::CheckUploadRoom(check)),
            (hex("00c001ID05"), Query::FindDueUploads(due)),
        ];
        assert_golden!(Query, queries);
        let answers = [
            (hex("00be0101fb2c01016e01740705010601"), Answer::GetUploads(vec![Some(upload())])),
            (hex("00bf0105"), Answer::CheckUploadRoom(UploadRoom::At(at(5)))),
            (
                hex("00c001ID01ID"),
                Answer::FindDueUploads(DueUploads { ids: vec![[2; 16]], next: Some([2; 16]) }),
            ),
        ];
        assert_golden!(Answer, answers);
    }
}
