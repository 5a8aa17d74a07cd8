//! Tests of cases that only a store on disk has: restarts, crashes, damaged files, other formats, other processes.

use std::path::Path;

use althing_proto::time::Timestamp;

use super::super::conformance::messages::{JULIET, archived, ids, keep, message};
use super::super::conformance::{account, ask, change, jid, named, run, with_users};
use super::super::{Roster, Storage, StorageError};
use super::rows::Rows;
use super::tree::Tree;
use super::{Embedded, EmbeddedOptions, keys};
use crate::concerns::accounts::{ACCOUNTS, DELETIONS, DELETIONS_PER_BATCH};
use crate::concerns::private::row_key;
use crate::format::LADDER;
use crate::{
    CreateAccount, DeletePrivate, GetAccount, GetPrivate, ListAccounts, ListPrivate, LoadRoster, PutPrivate,
    SetCredentials, SetDisabled,
};

pub(super) const OPTIONS: EmbeddedOptions =
    EmbeddedOptions { cache_bytes: 8 << 20, readers: 1, queue: 1_024, reserve_bytes: 0 };

fn open(dir: &Path) -> Result<Storage, StorageError> {
    Storage::open_embedded(dir, OPTIONS)
}

fn failure(dir: &Path) -> StorageError {
    open(dir).err().expect("the store must not open")
}

/// Gives direct access to the rows of a closed store, without the recovery after a crash.
pub(crate) fn with_rows<T>(dir: &Path, access: impl FnOnce(&Tree) -> T) -> T {
    let rows = Rows::open(dir, OPTIONS, LADDER).unwrap();
    let result = access(rows.tree());
    rows.flush().unwrap();
    result
}

/// Fills a store: an account, two items of its roster, a private row.
async fn fill(storage: &Storage) -> Roster {
    let juliet = jid("juliet@example.com");
    storage.run(CreateAccount { user: juliet.clone(), account: account(1) }).await.unwrap();
    change(storage, "juliet@example.com", "nurse@example.com", named("Nurse")).await.unwrap();
    change(storage, "juliet@example.com", "romeo@example.net", named("Romeo")).await.unwrap();
    storage
        .run(PutPrivate {
            user: juliet.clone(),
            namespace: "urn:a".to_owned(),
            key: "k".to_owned(),
            value: vec![7],
        })
        .await
        .unwrap();
    storage.ask(LoadRoster { owner: juliet.clone() }).await.unwrap()
}

async fn assert_filled(storage: &Storage, roster: &Roster) {
    let juliet = jid("juliet@example.com");
    assert_eq!(storage.ask(GetAccount { user: juliet.clone() }).await, Ok(Some(account(1))));
    assert_eq!(storage.ask(LoadRoster { owner: juliet.clone() }).await.as_ref(), Ok(roster));
    assert_eq!(
        storage
            .ask(GetPrivate { user: juliet.clone(), namespace: "urn:a".to_owned(), key: "k".to_owned() })
            .await,
        Ok(Some(vec![7]))
    );
}

#[tokio::test]
async fn a_restart_finds_everything() {
    let dir = tempfile::tempdir().unwrap();
    let storage = open(dir.path()).unwrap();
    let roster = fill(&storage).await;
    storage.close().await.unwrap();

    let storage = open(dir.path()).unwrap();
    assert_filled(&storage, &roster).await;
    let next = change(&storage, "juliet@example.com", "tybalt@example.com", named("T")).await.unwrap();
    assert_eq!(next.version, roster.version + 1);
    assert!(storage.engine.size_on_disk().await.unwrap() > 0);
}

/// A copy of the files at the moment of the answer has the state that a killed process leaves.
#[tokio::test]
async fn what_was_answered_survives_a_kill() {
    let dir = tempfile::tempdir().unwrap();
    let storage = open(dir.path()).unwrap();
    let roster = fill(&storage).await;

    let left = tempfile::tempdir().unwrap();
    copy_all(dir.path(), left.path());
    drop(storage);
    assert_filled(&open(left.path()).unwrap(), &roster).await;
}

pub(super) fn copy_all(from: &Path, to: &Path) {
    std::fs::create_dir_all(to).unwrap();
    for entry in std::fs::read_dir(from).unwrap() {
        let entry = entry.unwrap();
        let target = to.join(entry.file_name());
        if entry.file_type().unwrap().is_dir() {
            copy_all(&entry.path(), &target);
        } else {
            std::fs::copy(entry.path(), target).unwrap();
        }
    }
}

/// With `messages.durability = "memory"`, a crash may lose the last messages, but none before them. Later messages
/// follow without a gap.
#[tokio::test]
async fn a_restart_without_a_flush_loses_only_the_last_messages() {
    let (dir, left) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let storage = open(dir.path()).unwrap();
    with_users(&storage).await;
    keep(&storage, 1..=20).await;
    for number in 21..=40 {
        storage
            .store_stream_message(
                message(number, 0),
                crate::StoreOptions { is_durable: false, ..crate::StoreOptions::DURABLE },
            )
            .await
            .unwrap();
    }
    copy_all(dir.path(), left.path());
    drop(storage);
    let storage = open(left.path()).unwrap();
    let found = archived(&storage, JULIET).await;
    let count = found.len() as u64;
    assert!((20..=40).contains(&count) && found == ids(1..=count), "{count} messages");
    keep(&storage, 41..=42).await;
    assert_eq!(archived(&storage, JULIET).await, ids((1..=count).chain(41..=42)));
}

/// After a power failure, the end of the journal may consist of zeros. Wherever they begin, the store opens without the rows that
/// are affected.
#[tokio::test]
async fn a_torn_journal_opens_with_all_that_came_before() {
    let (dir, left) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let storage = open(dir.path()).unwrap();
    fill(&storage).await;
    // The last change is torn, so its flush has not ended.
    let flushed = Path::new(keys::DIRECTORY).join("flushed");
    let count = std::fs::read(dir.path().join(&flushed)).unwrap();
    storage.run(CreateAccount { user: jid("romeo@example.com"), account: account(2) }).await.unwrap();
    copy_all(dir.path(), left.path());
    std::fs::write(left.path().join(flushed), count).unwrap();
    drop(storage);
    let journals = std::fs::read_dir(left.path().join(keys::DIRECTORY)).unwrap();
    let mut journals = journals.map(|entry| entry.unwrap().path());
    let journal = journals.find(|path| path.extension().is_some_and(|kind| kind == "jnl")).unwrap();
    let whole = std::fs::read(&journal).unwrap();
    let end = whole.iter().rposition(|byte| *byte != 0).unwrap();
    // The header of the last row is here.
    for from in end - 46..=end - 30 {
        let mut torn = whole.clone();
        torn[from..].fill(0);
        std::fs::write(&journal, torn).unwrap();
        let storage = open(left.path()).unwrap();
        let juliet = jid("juliet@example.com");
        assert_eq!(storage.ask(GetAccount { user: juliet }).await, Ok(Some(account(1))), "from {from}");
        storage.close().await.unwrap();
    }
}

#[tokio::test]
async fn only_the_owner_may_look_into_the_store() {
    use std::os::unix::fs::PermissionsExt;

    let dir = tempfile::tempdir().unwrap();
    let _storage = open(dir.path()).unwrap();
    let mode = std::fs::metadata(dir.path().join(keys::DIRECTORY)).unwrap().permissions().mode();
    assert_eq!(mode & 0o777, 0o700);
}

#[tokio::test]
async fn a_second_process_is_kept_out() {
    let dir = tempfile::tempdir().unwrap();
    let storage = open(dir.path()).unwrap();
    let path = dir.path().join(keys::DIRECTORY);
    assert_eq!(failure(dir.path()), StorageError::Locked { path });
    storage.close().await.unwrap();
    assert!(open(dir.path()).is_ok(), "a closed store lets go of its directory");
}

#[tokio::test]
async fn another_format_is_refused_untouched() {
    let dir = tempfile::tempdir().unwrap();
    Rows::open(dir.path(), OPTIONS, LADDER).unwrap().lsm().unwrap().set_format(99_u32.to_be_bytes()).unwrap();
    let path = dir.path().join(keys::DIRECTORY);
    let refused = StorageError::WrongVersion { path, found: 99, expected: crate::format::CURRENT };
    assert_eq!(failure(dir.path()), refused);
    assert_eq!(failure(dir.path()), refused);
}

#[tokio::test]
async fn the_format_is_raised_by_the_switch() {
    let dir = tempfile::tempdir().unwrap();
    let has_reached = |step| Rows::open(dir.path(), OPTIONS, LADDER).unwrap().has_reached(step);
    open(dir.path()).unwrap().close().await.unwrap();
    assert!(!has_reached(LADDER.steps()[1]));

    let storage = open(dir.path()).unwrap();
    storage.engine.raise_format(LADDER.last()).await.unwrap();
    storage.close().await.unwrap();
    assert!(has_reached(LADDER.last()));
}

#[tokio::test]
async fn an_emptied_store_is_not_taken_for_a_new_one() {
    let dir = tempfile::tempdir().unwrap();
    let storage = open(dir.path()).unwrap();
    fill(&storage).await;
    storage.close().await.unwrap();
    std::fs::remove_dir_all(dir.path().join(keys::DIRECTORY)).unwrap();
    assert!(matches!(failure(dir.path()), StorageError::Corrupt { .. }));
}

#[tokio::test]
async fn a_damaged_row_hurts_nobody_else() {
    let dir = tempfile::tempdir().unwrap();
    let storage = open(dir.path()).unwrap();
    let romeo = jid("romeo@example.net");
    fill(&storage).await;
    storage.run(CreateAccount { user: romeo.clone(), account: account(2) }).await.unwrap();
    storage.close().await.unwrap();
    with_rows(dir.path(), |tree| tree.insert(ACCOUNTS.of(&romeo), vec![0xff; 2]).unwrap());

    let storage = open(dir.path()).unwrap();
    let error = storage.ask(GetAccount { user: romeo.clone() }).await.unwrap_err();
    assert!(matches!(&error, StorageError::Corrupt { what, .. } if what.contains("romeo")), "{error}");
    let error = storage
        .run(SetCredentials { user: romeo.clone(), credentials: account(3).credentials })
        .await
        .unwrap_err();
    assert!(matches!(error, StorageError::Corrupt { .. }), "{error}");
    assert_eq!(storage.ask(GetAccount { user: jid("juliet@example.com") }).await, Ok(Some(account(1))));
    assert_eq!(
        storage.run(CreateAccount { user: jid("new@example.com"), account: account(4) }).await,
        Ok(true)
    );
    assert_eq!(storage.engine.failure(), None);
}

#[tokio::test]
async fn an_interrupted_deletion_ends_at_the_next_start() {
    let dir = tempfile::tempdir().unwrap();
    let storage = open(dir.path()).unwrap();
    let roster = fill(&storage).await;
    storage.close().await.unwrap();
    let romeo = jid("romeo@example.net");
    with_rows(dir.path(), |tree| {
        for number in 0..DELETIONS_PER_BATCH + 1 {
            tree.insert(row_key(&romeo, "urn:a", &number.to_string()), "old").unwrap();
        }
        tree.insert(DELETIONS.of(&romeo), "").unwrap();
    });

    let storage = open(dir.path()).unwrap();
    storage.run(CreateAccount { user: romeo.clone(), account: account(2) }).await.unwrap();
    assert_eq!(
        storage
            .list(ListPrivate { user: romeo.clone(), namespace: "urn:a".to_owned(), after: None, limit: 10 })
            .await,
        Ok(vec![])
    );
    assert_filled(&storage, &roster).await;
}

#[tokio::test]
async fn a_full_queue_refuses_and_what_it_took_is_done() {
    let dir = tempfile::tempdir().unwrap();
    let options = EmbeddedOptions { queue: 1, ..OPTIONS };
    let store = Embedded::open(dir.path(), options).unwrap();
    let users: Vec<_> = (0..1_000).map(|number| jid(&format!("u{number}@example.com"))).collect();
    let results = futures_util::future::join_all(
        users.iter().map(|user| run(&store, CreateAccount { user: user.clone(), account: account(1) })),
    )
    .await;
    let mut taken = Vec::new();
    for (user, result) in users.iter().zip(results) {
        match result {
            Ok(true) => taken.push(user.clone()),
            other => assert_eq!(other, Err(StorageError::Busy)),
        }
    }
    assert!(!taken.is_empty() && taken.len() < users.len());
    // In the order of `ListAccounts`: `u7` before `u760`, although `u7@` is greater than `u760@`.
    taken.sort_by(|one, other| one.node().cmp(&other.node()));
    assert_eq!(
        ask(&store, ListAccounts { domain: "example.com".to_owned(), after: None, limit: u64::MAX })
            .await
            .unwrap()
            .rows,
        taken
    );
    assert_eq!(store.failure(), None);
}

/// The last part of the reserve is for changes that free space. If the system refused a write, the store could not be
/// used.
#[tokio::test]
async fn on_a_full_disk_only_what_frees_space_is_done() {
    let dir = tempfile::tempdir().unwrap();
    let juliet = jid("juliet@example.com");
    let storage = open(dir.path()).unwrap();
    let roster = fill(&storage).await;
    let since = Some(Timestamp::from_millis(5));
    assert_eq!(storage.run(SetDisabled { user: juliet.clone(), since }).await, Ok(true));
    storage.close().await.unwrap();
    // More than the size of any disk.
    let options = EmbeddedOptions { reserve_bytes: u64::MAX, ..OPTIONS };
    let storage = Storage::open_embedded(dir.path(), options).unwrap();
    assert!(storage.engine.free_space().await.unwrap().unwrap().is_low);
    let refused = storage.run(SetDisabled { user: juliet.clone(), since: None }).await;
    assert!(matches!(refused, Err(StorageError::NoRoom { .. })), "{refused:?}");
    assert_eq!(
        storage
            .run(DeletePrivate { user: juliet.clone(), namespace: "urn:a".to_owned(), key: "k".to_owned() })
            .await,
        Ok(true)
    );
    storage.close().await.unwrap();
    // When there is free space again, the store needs no repair.
    let storage = open(dir.path()).unwrap();
    assert_eq!(storage.ask(LoadRoster { owner: juliet.clone() }).await, Ok(roster));
    assert_eq!(storage.run(SetDisabled { user: juliet.clone(), since: None }).await, Ok(true));
}
