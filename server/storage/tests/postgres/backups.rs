//! Backups while rows change.

use althing_storage::*;
use futures_util::future::try_join_all;

use crate::conformance::messages::{JULIET, message};
use crate::conformance::{jid, with_users};
use crate::database::{Database, Node, OWNER, read_to_end, rows_of, until};
use crate::rows::{noise, put};

/// A node with so many messages that a backup waits for its client among their texts, before most other kinds of rows.
async fn filled(database: &Database) -> Node {
    let node = database.node(1).await;
    with_users(&node.storage).await;
    try_join_all((0..200).map(|number| node.storage.store_message(message(number, 40_000)))).await.unwrap();
    node
}

async fn count(database: &Database, rows: &str) -> i64 {
    database.client.query_one(&format!("SELECT count(*) FROM {rows}"), &[]).await.unwrap().get(0)
}

#[tokio::test]
async fn a_backup_has_one_moment_and_holds_no_snapshot() {
    let Some(database) = Database::create().await else { return };
    let (node, other) = (filled(&database).await, database.node(2).await);
    let long = noise(3_000);
    let key = |number: u32| format!("{}{number:03}", if number < 150 { "" } else { long.as_str() });
    try_join_all((0..300).step_by(3).map(|number| node.storage.run(put(key(number), vec![1]))))
        .await
        .unwrap();
    let before = rows_of(&node.storage).await;

    let first = node.storage.engine.read_rows().await.unwrap();
    // A transaction keeps this lock to its end.
    until(async || count(&database, "pg_locks WHERE relation = 'althing_cold'::regclass").await == 0).await;
    for (value, writer) in [(2, &node), (3, &other)] {
        try_join_all((0..300).map(|number| writer.storage.run(put(key(number), vec![value])))).await.unwrap();
        writer.storage.store_message(message(1_000 + u64::from(value), 0)).await.unwrap();
    }
    let between = rows_of(&other.storage).await;
    let second = other.storage.engine.read_rows().await.unwrap();
    other.storage.run(DeleteAccount { user: jid(JULIET) }).await.unwrap();
    assert_eq!(other.create("tybalt").await, Ok(true));
    assert!(read_to_end(first).await.unwrap() == before);
    let data = |rows: Vec<(Vec<u8>, Vec<u8>)>| rows.into_iter().filter(|(key, _)| key != b"mbackup");
    assert!(data(read_to_end(second).await.unwrap()).eq(data(between)));
    until(async || count(&database, "althing_undo").await == 0).await;
}

#[tokio::test]
async fn a_backup_fails_if_old_values_are_missing() {
    let Some(database) = Database::create().await else { return };
    let node = filled(&database).await;
    // As after a crash of the database behind a pooler.
    let backup = node.storage.engine.read_rows().await.unwrap();
    database.sql("TRUNCATE althing_undo").await;
    assert!(read_to_end(backup).await.is_err());

    let backup = node.storage.engine.read_rows().await.unwrap();
    node.database.take_over(OWNER + 1).await.unwrap();
    assert!(read_to_end(backup).await.is_err());
}

#[tokio::test]
async fn a_backup_fails_if_an_older_release_writes() {
    let Some(database) = Database::create().await else { return };
    let node = filled(&database).await;
    // Release 0.3.0 changes its row like this, and saves no old values.
    let attach = "INSERT INTO althing_writers VALUES (2, 1, 0, 2, now())";
    let commit = "UPDATE althing_writers SET batch = batch + 1 WHERE node = 2";
    for (older, is_upgraded_afterwards) in [(attach, false), (commit, false), (commit, true)] {
        let backup = node.storage.engine.read_rows().await.unwrap();
        database.sql(older).await;
        if is_upgraded_afterwards {
            assert_eq!(database.node(2).await.create("tybalt").await, Ok(true));
        }
        let error = read_to_end(backup).await.map(drop).unwrap_err();
        assert!(error.to_string().contains("older release"), "{error}");
    }
    assert!(!rows_of(&node.storage).await.is_empty(), "the next backup works");
}

#[tokio::test]
async fn nodes_join_and_restart_during_a_backup() {
    let Some(database) = Database::create().await else { return };
    let node = filled(&database).await;
    drop(database.node(2).await);
    let before = rows_of(&node.storage).await;
    let backup = node.storage.engine.read_rows().await.unwrap();
    for (number, name) in [(2, "tybalt"), (3, "paris"), (3, "mercutio")] {
        assert_eq!(database.node(number).await.create(name).await, Ok(true));
    }
    assert!(read_to_end(backup).await.unwrap() == before);
}

#[tokio::test]
async fn an_unfinished_backup_leaves_nothing() {
    let Some(database) = Database::create().await else { return };
    let node = filled(&database).await;
    drop(node.storage.engine.read_rows().await.unwrap());
    until(async || count(&database, "althing_hot WHERE k = 'mbackup'").await == 0).await;

    // As if its node had crashed long ago.
    let backup = node.storage.engine.read_rows().await.unwrap();
    database.sql("UPDATE althing_hot SET v = int8send(1) || substr(v, 9) WHERE k = 'mbackup'").await;
    until(async || count(&database, "althing_undo").await == 0).await;
    assert!(read_to_end(backup).await.is_err());
}

#[tokio::test]
async fn a_backup_works_if_old_values_cannot_be_saved() {
    let Some(database) = Database::create().await else { return };
    let node = filled(&database).await;
    let before = rows_of(&node.storage).await;
    // As `pg_dump` does.
    database.sql("BEGIN; LOCK TABLE althing_undo IN ACCESS SHARE MODE").await;
    let backup = node.storage.engine.read_rows().await.unwrap();
    node.storage.store_message(message(1_000, 0)).await.unwrap();
    assert!(read_to_end(backup).await.unwrap() == before);
}
