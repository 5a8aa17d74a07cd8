//! Tests of the conversion, with stores as earlier releases have left them.

use std::collections::BTreeMap;
use std::os::unix::fs::PermissionsExt as _;

use tempfile::TempDir;

use super::super::sled_store::{DATABASE_FILE, PART_BYTES, SPLIT_FORMAT};
use super::*;
use crate::concerns::accounts::{ACCOUNTS, DELETIONS};
use crate::conformance::messages::{JULIET, ROMEO, archived, ids, message};
use crate::conformance::{jid, with_users};
use crate::embedded::rows::Rows;
use crate::embedded::tests::{OPTIONS, copy_all};
use crate::embedded::{discard, exists, keys, recovery};
use crate::format::{CURRENT, LADDER};
use crate::{BeginRestore, Engine, GetAccount, Storage};

type Map = BTreeMap<Vec<u8>, Vec<u8>>;

/// Sizes around the limits at which a row gets another part.
const SIZES: [usize; 7] =
    [0, PART_BYTES - 1, PART_BYTES, PART_BYTES + 1, 3 * PART_BYTES, 3 * PART_BYTES + 1, 64 << 10];

/// A data directory with a sled store. Format 2 has whole rows, and all later ones split them.
fn sled_store(format: Option<u32>, rows: &Map) -> TempDir {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join(SLED_DIRECTORY);
    {
        let database = durable::Database::open(&path, sled::Config::new()).unwrap();
        let tree = database.open_tree("rows").unwrap();
        for (key, value) in rows {
            let first_bytes = if format == Some(2) { value.len() } else { value.len().min(PART_BYTES) };
            let (first, rest) = value.split_at(first_bytes);
            tree.insert(key, first).unwrap();
            for (number, part) in (0_u16..).zip(rest.chunks(PART_BYTES)) {
                let length = u16::try_from(key.len()).unwrap().to_be_bytes();
                tree.insert([&[0], &length[..], key, &number.to_be_bytes()].concat(), part).unwrap();
            }
        }

        // An old value of a snapshot that was being read.
        database.open_tree("undo").unwrap().insert(b"\x01\0\0\0\0\0\0\0key", b"\x01old").unwrap();
        if let Some(format) = format {
            database.insert(b"format", &format.to_be_bytes()).unwrap();
        }
        database.flush().unwrap();
    }
    durable::await_release(&path.join(DATABASE_FILE)).unwrap();
    fs::write(dir.path().join(keys::LOCK_FILE), "The store beside this file has been in use.\n").unwrap();
    dir
}

/// Rows of all sizes, for several batches. Some keys are prefixes of others.
fn sample_rows() -> Map {
    let row = |number: usize| {
        let value = (0..SIZES[number % SIZES.len()]).map(|offset| ((number + offset) % 251) as u8);
        (format!("key{number}").into_bytes(), value.collect())
    };
    (0..150).map(row).collect()
}

/// The rows of a store in memory.
fn rows_of(storage: &Storage) -> Map {
    let Engine::Memory(memory) = &storage.engine else { panic!("not in memory") };
    memory.rows().into_iter().collect()
}

fn open(dir: &Path) -> Result<Rows, StorageError> {
    Rows::open(dir, OPTIONS, LADDER)
}

fn all(rows: &Rows) -> Map {
    rows.tree().iter().map(Result::unwrap).map(|(key, value)| (key.to_vec(), value.to_vec())).collect()
}

fn folders(dir: &Path) -> Vec<&'static str> {
    keys::FOLDERS.into_iter().filter(|name| dir.join(name).exists()).collect()
}

#[tokio::test]
async fn users_find_their_data_and_keep_later_changes() {
    let old = Storage::memory();
    with_users(&old).await;
    old.store_message(message(1, 20_000)).await.unwrap();
    let dir = sled_store(Some(SPLIT_FORMAT), &rows_of(&old));
    assert!(exists(dir.path()));

    for number in 2..=3 {
        let storage = Storage::open_embedded(dir.path(), OPTIONS).unwrap();
        storage.store_message(message(number, 0)).await.unwrap();
        assert_eq!(archived(&storage, JULIET).await, ids(1..=number));
        storage.close().await.unwrap();
    }
    assert_eq!(folders(dir.path()), [DIRECTORY, OLD]);
    assert_eq!(fs::metadata(dir.path().join(DIRECTORY)).unwrap().permissions().mode() & 0o777, 0o700);

    discard(dir.path()).unwrap();
    assert!(folders(dir.path()).is_empty());
}

#[test]
fn whole_and_split_rows_arrive_and_the_format_keeps_its_step() {
    let expected = sample_rows();
    for (format, step) in [(2, 0), (SPLIT_FORMAT, 0), (4, 1), (8, 5)] {
        let dir = sled_store(Some(format), &expected);
        let rows = open(dir.path()).unwrap();
        assert!(all(&rows) == expected, "format {format}");
        assert!(rows.has_reached(LADDER.steps()[step]) && !rows.has_reached(LADDER.steps()[step + 1]));
    }
}

/// A copy of the files has the state that a killed process leaves.
#[test]
fn a_kill_at_any_stage_loses_nothing() {
    let expected = sample_rows();
    let dir = sled_store(Some(8), &expected);
    let dir = dir.path();
    let mut kills = Vec::new();
    let mut kill = |stage: &'static str| {
        let left = tempfile::tempdir().unwrap();
        copy_all(dir, left.path());
        kills.push((stage, left));
    };

    let store = SledStore::open(&dir.join(SLED_DIRECTORY), true, OPTIONS.cache_bytes, LADDER).unwrap();
    kill("the sled store is open");
    fs::create_dir(dir.join(COPY)).unwrap();
    fs::write(dir.join(COPY).join("version"), "damaged").unwrap();
    kill("the copy is being created or removed");
    let rows = store.rows().enumerate().map(|(number, row)| {
        match number {
            0 => kill("the copy is empty"),
            149 => kill("the copy has some batches"),
            _ => {}
        }
        row
    });
    copy(dir, rows, store.step, OPTIONS.cache_bytes).unwrap();
    kill("the copy is complete");
    rename(dir, COPY, DIRECTORY).unwrap();
    kill("the copy is renamed");
    rename(dir, SLED_DIRECTORY, OLD).unwrap();
    kill("the sled store is renamed");

    assert_eq!(kills.len(), 7);
    for (stage, left) in kills {
        assert!(exists(left.path()), "{stage}");
        let rows = open(left.path()).unwrap();
        assert!(all(&rows) == expected, "{stage}");
        assert!(rows.has_reached(LADDER.at(10)), "{stage}");
        assert_eq!(folders(left.path()), [DIRECTORY, OLD], "{stage}");
    }
}

#[test]
fn a_failed_copy_leaves_the_sled_store_for_the_next_start() {
    let expected = sample_rows();
    let dir = sled_store(Some(SPLIT_FORMAT), &expected);
    let obstacle = dir.path().join(COPY);
    fs::write(&obstacle, "not a folder").unwrap();
    assert!(matches!(open(dir.path()), Err(StorageError::Io { .. })));
    assert!(!dir.path().join(DIRECTORY).exists());

    fs::remove_file(obstacle).unwrap();
    assert!(all(&open(dir.path()).unwrap()) == expected);
}

#[test]
fn the_store_of_an_earlier_conversion_is_not_overwritten() {
    let expected = sample_rows();
    let dir = sled_store(Some(SPLIT_FORMAT), &expected);
    let earlier = dir.path().join(OLD);
    fs::create_dir(&earlier).unwrap();
    fs::write(earlier.join(DATABASE_FILE), "rows").unwrap();
    assert!(matches!(open(dir.path()), Err(StorageError::Io { path, .. }) if path == earlier));

    fs::remove_dir_all(earlier).unwrap();
    assert!(all(&open(dir.path()).unwrap()) == expected);
}

#[test]
fn a_store_without_its_lock_file_is_converted_and_then_counts_as_used() {
    let expected = sample_rows();
    let dir = sled_store(Some(SPLIT_FORMAT), &expected);
    fs::remove_file(dir.path().join(keys::LOCK_FILE)).unwrap();
    assert!(all(&open(dir.path()).unwrap()) == expected);

    fs::remove_dir_all(dir.path().join(DIRECTORY)).unwrap();
    assert!(matches!(open(dir.path()), Err(StorageError::Corrupt { .. })));
}

#[test]
fn a_store_without_a_format_opens_only_if_it_was_never_used() {
    let dir = sled_store(None, &Map::new());
    assert!(matches!(open(dir.path()), Err(StorageError::Corrupt { .. })));

    fs::write(dir.path().join(keys::LOCK_FILE), "").unwrap();
    assert!(open(dir.path()).unwrap().tree().is_empty());
}

#[test]
fn an_unknown_format_is_refused_untouched() {
    let dir = sled_store(Some(99), &Map::new());
    let refused =
        StorageError::WrongVersion { path: dir.path().join(SLED_DIRECTORY), found: 99, expected: CURRENT };
    assert_eq!(open(dir.path()).err(), Some(refused));
    assert_eq!(folders(dir.path()), [SLED_DIRECTORY]);
}

#[test]
fn damaged_files_are_reported() {
    for name in [DATABASE_FILE, "conf"] {
        let dir = sled_store(Some(SPLIT_FORMAT), &Map::from([(b"key".to_vec(), b"value".to_vec())]));
        let file = dir.path().join(SLED_DIRECTORY).join(name);
        let size = fs::metadata(&file).unwrap().len();
        fs::write(&file, vec![0xa5; usize::try_from(size).unwrap()]).unwrap();

        let error = open(dir.path()).err().unwrap();
        assert!(matches!(error, StorageError::Corrupt { .. }), "{name}: {error}");
        assert!(error.to_string().contains(dir.path().to_str().unwrap()), "{error}");
        assert_eq!(folders(dir.path()), [SLED_DIRECTORY]);
    }
}

#[test]
fn a_replica_keeps_its_position_in_the_log() {
    let position = [(keys::MARK, &b"7"[..]), (keys::APPLIED_AFTER_MARK, &2_u64.to_be_bytes()[..])];
    let dir = sled_store(Some(8), &position.map(|(key, value)| (key.to_vec(), value.to_vec())).into());
    let rows = recovery::open(dir.path(), OPTIONS).unwrap();
    assert_eq!(rows.mark().unwrap(), Some("7".into()));
    assert_eq!(rows.commands_after_mark().unwrap(), 2);
}

#[test]
fn the_rows_of_an_interrupted_snapshot_installation_are_discarded() {
    let mut rows = sample_rows();
    rows.insert(keys::REPLACING.to_vec(), Vec::new());
    rows.insert(keys::MARK.to_vec(), b"7".to_vec());
    let dir = sled_store(Some(8), &rows);
    assert!(recovery::open(dir.path(), OPTIONS).unwrap().tree().is_empty());
}

#[tokio::test]
async fn an_interrupted_restore_still_hides_its_rows() {
    let old = Storage::memory();
    old.run(BeginRestore { id: 1 }).await.unwrap();
    let dir = sled_store(Some(8), &rows_of(&old));

    let storage = Storage::open_embedded(dir.path(), OPTIONS).unwrap();
    assert_eq!(storage.ask(GetAccount { user: jid(JULIET) }).await, Err(StorageError::Restoring));
}

#[tokio::test]
async fn an_interrupted_deletion_is_completed() {
    let old = Storage::memory();
    with_users(&old).await;
    let romeo = jid(ROMEO);
    let left = crate::concerns::private::row_key(&romeo, "urn:a", "k");
    let mut rows = rows_of(&old);
    rows.remove(&ACCOUNTS.of(&romeo)).unwrap();
    rows.insert(DELETIONS.of(&romeo), Vec::new());
    rows.insert(left.clone(), b"old".to_vec());
    let dir = sled_store(Some(SPLIT_FORMAT), &rows);

    let found = all(&recovery::open(dir.path(), OPTIONS).unwrap());
    assert!(!found.contains_key(&left) && !found.contains_key(&DELETIONS.of(&romeo)));
    assert!(found.contains_key(&ACCOUNTS.of(&jid(JULIET))));
}
