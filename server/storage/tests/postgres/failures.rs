//! The database breaks connections, stops answering, fails over, loses commits, or refuses data.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use althing_storage::postgres::{PostgresOptions, inspect};
use althing_storage::{DeleteAccount, GetLastNumber, OwnerOutcome, PutPrivate, StorageError};
use futures_util::future::{join, join_all};
use parking_lot::Mutex;

use crate::conformance::messages::{JULIET, message};
use crate::conformance::{jid, with_users};
use crate::database::{Database, Node, identity, is_installed, is_unavailable, options, until};
use crate::proxy::{Cut, Proxy};
use crate::server::Server;

#[tokio::test]
async fn a_change_is_made_once_wherever_its_commit_is_cut() {
    let Some(database) = Database::create().await else { return };
    let (proxy, next) = (Proxy::start(database.port), Arc::new(Mutex::new(None::<Cut>)));
    let (switches, armed) = (Arc::clone(&proxy.switches), Arc::clone(&next));
    let mut options = database.options_at(&[proxy.port]);
    options.observer = Some(Arc::new(move |_, _| *switches.cut.lock() = armed.lock().take()));
    let node = Node::attached(options, 1).await;
    assert_eq!(node.create("first").await, Ok(true));
    for cut in [Cut::Request, Cut::End, Cut::Answer, Cut::Late] {
        let (name, connects) = (format!("{cut:?}"), node.database.counters().connects);
        *next.lock() = Some(cut);
        assert_eq!(node.create(&name).await, Ok(true), "{cut:?}");
        assert_eq!(node.has(&name).await, Ok(true), "{cut:?}");
        assert!(node.database.counters().connects > connects, "{cut:?}");
    }
    assert_eq!((node.database.counters().changes, node.database.status().losses), (5, 0));
}

#[tokio::test]
async fn a_server_that_stops_answering_is_left_for_the_next_host() {
    let Some(database) = Database::create().await else { return };
    let proxy = Proxy::start(database.port);
    let node = Node::with_short_timeouts(database.options_at(&[proxy.port, database.port])).await;
    until(async || node.create("earlier").await.is_ok()).await;
    proxy.switches.is_frozen.store(true, Ordering::SeqCst);
    until(async || node.create("later").await.is_ok()).await;
    assert_eq!(node.database.status().host, format!("127.0.0.1:{}", database.port));
    assert_eq!(node.has("later").await, Ok(true));
}

#[tokio::test]
async fn the_result_is_unknown_while_the_database_cannot_tell() {
    let Some(database) = Database::create().await else { return };
    let proxy = Proxy::start(database.port);
    let switches = Arc::clone(&proxy.switches);
    let mut options = database.options_at(&[proxy.port]);
    options.observer = Some(Arc::new(move |_, _| switches.is_frozen.store(true, Ordering::SeqCst)));
    let node = Node::with_short_timeouts(options).await;
    assert_eq!(node.create("unsure").await, Err(StorageError::Unknown));
    proxy.switches.is_frozen.store(false, Ordering::SeqCst);
    node.until(|status| status.is_connected).await;
    assert_eq!(node.has("unsure").await, Ok(false));
}

#[tokio::test]
async fn a_paused_node_loses_its_locks_and_repeats_its_change() {
    let Some(database) = Database::create().await else { return };
    let (is_paused, pause) = (Arc::new(AtomicBool::new(false)), Arc::new(tokio::sync::Mutex::new(())));
    let (paused, held) = (Arc::clone(&is_paused), Arc::clone(&pause));
    let mut options = database.options();
    options.observer = Some(Arc::new(move |_, _| {
        paused.store(true, Ordering::SeqCst);
        drop(held.blocking_lock());
    }));
    let (slow, other) = (Node::attached(options, 1).await, database.node(2).await);
    let pause = pause.lock().await;
    let overtake = async {
        until(async || is_paused.load(Ordering::SeqCst)).await;
        let created = other.create("juliet").await;
        drop(pause);
        created
    };
    assert_eq!(join(slow.create("juliet"), overtake).await, (Ok(false), Ok(true)));
}

#[tokio::test]
async fn nodes_follow_a_failover_and_outlast_a_crash() {
    if !is_installed() {
        return;
    }
    let primary = Server::start(&[]);
    let mut standby = primary.standby("second");
    let url = format!(
        "host=127.0.0.1,127.0.0.1 port={},{} user=althing dbname=postgres",
        standby.port(),
        primary.port()
    );
    let node = Node::attached(options(&url), 1).await;
    assert_eq!(node.database.status().host, format!("127.0.0.1:{}", primary.port()));
    let warnings = || node.database.status().durability.unwrap().warnings();
    assert!(matches!(warnings()[..], [only] if only.contains("synchronous_standby_names")));
    let reports = inspect(&options(&url)).await.unwrap();
    assert_eq!(
        reports.into_iter().map(|host| host.result.unwrap().is_writable).collect::<Vec<_>>(),
        [false, true]
    );

    let set = |server: &Server, setting: &str| {
        server.sql("postgres", &format!("ALTER SYSTEM SET {setting}"));
        server.sql("postgres", "SELECT pg_reload_conf()");
    };
    set(&primary, "synchronous_standby_names = 'second'");
    until(async || primary.sql("postgres", "SELECT sync_state FROM pg_stat_replication") == "sync").await;
    node.database.attach(identity(1)).await.unwrap();
    assert!(warnings().is_empty());
    with_users(&node.storage).await;

    // The old primary keeps running and keeps its connections.
    set(&primary, "default_transaction_read_only = on");
    node.until(|status| !status.is_connected).await;
    let waiting = join_all((0..50).map(|number| node.storage.store_message(message(number, 0))));
    standby.promote();
    for (number, outcome) in (1..).zip(waiting.await) {
        assert_eq!(outcome, Ok(vec![OwnerOutcome::At(number); 2]));
    }
    assert_eq!(node.storage.ask(GetLastNumber { user: jid(JULIET) }).await, Ok(50));

    let short_timeout =
        PostgresOptions { patience: Duration::from_secs(1), queue: 4, batch: 4, ..options(&url) };
    let other = Node::start(short_timeout);
    until(async || other.database.attach(identity(2)).await.is_ok()).await;
    standby.kill();
    other.until(|status| !status.is_connected).await;
    let refused = join_all((0..20).map(|_| other.create("refused"))).await;
    assert!(refused.iter().any(is_unavailable) && refused.contains(&Err(StorageError::Busy)), "{refused:?}");
    assert!(is_unavailable(&other.has("juliet").await));
    assert_eq!(other.storage.engine.failure(), None);
    standby.restart();
    assert_eq!((node.create("refused").await, node.has("juliet").await), (Ok(true), Ok(true)));
    assert_eq!(node.database.status().losses, 0);
}

#[tokio::test]
async fn a_cancelled_wait_for_the_standby_acknowledges_nothing() {
    if !is_installed() {
        return;
    }
    let primary = Server::start(&[]);
    let url = format!("host=127.0.0.1 port={} user=althing dbname=postgres", primary.port());
    let node = Node::attached(options(&url), 1).await;
    let require_standby = |name: &str| {
        primary.sql("postgres", &format!("ALTER SYSTEM SET synchronous_standby_names = '{name}'"));
        primary.sql("postgres", "SELECT pg_reload_conf()");
    };
    let cancel = "SELECT pg_cancel_backend(pid) FROM pg_stat_activity WHERE wait_event = 'SyncRep'";
    let cancel_commits = async |count: usize| {
        for _ in 0..count {
            until(async || !primary.sql("postgres", cancel).is_empty()).await;
        }
    };
    require_standby("absent");
    cancel_commits(1).await;
    let mut created = std::pin::pin!(node.create("juliet"));
    tokio::select! {
        biased;
        result = &mut created => panic!("{result:?} without a standby"),
        () = cancel_commits(3) => require_standby(""),
    }
    assert_eq!(created.await, Ok(true));
}

#[tokio::test]
async fn lost_commits_and_settings_that_lose_them_are_reported() {
    let Some(database) = Database::create().await else { return };
    let mut options = database.options();
    options.url += "%20-csynchronous_commit%3Doff";
    let node = Node::attached(options, 1).await;
    let warnings = node.database.status().durability.unwrap().warnings().join("\n");
    assert!(warnings.contains("fsync = on") && warnings.contains("synchronous_commit = on"), "{warnings}");
    assert_eq!(node.create("lost").await, Ok(true));
    database.sql("UPDATE althing_writers SET batch = batch - 1; DELETE FROM althing_hot").await;
    assert_eq!(node.create("lost").await, Ok(true));
    assert_eq!(node.database.status().losses, 1);
}

#[tokio::test]
async fn a_full_disk_refuses_new_data_only() {
    let Some(database) = Database::create().await else { return };
    let node = database.node(1).await;
    with_users(&node.storage).await;
    let full = "CREATE FUNCTION no_space() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN RAISE disk_full; END $$; \
                CREATE TRIGGER no_space BEFORE INSERT ON althing_cold FOR EACH ROW EXECUTE FUNCTION no_space()";
    database.sql(full).await;
    assert_eq!(node.storage.store_message(message(1, 0)).await, Err(StorageError::DatabaseFull));
    assert!(node.storage.engine.is_full());
    assert_eq!(node.storage.run(DeleteAccount { user: jid("romeo@example.com") }).await, Ok(true));
    database.sql("DROP TRIGGER no_space ON althing_cold").await;
    node.until(|status| !status.is_full).await;
    assert!(node.storage.store_message(message(1, 0)).await.is_ok());
}

#[tokio::test]
async fn a_change_that_the_database_refuses_fails_alone() {
    let Some(database) = Database::create().await else { return };
    let node = database.node(1).await;
    with_users(&node.storage).await;
    database.sql("ALTER TABLE althing_hot ADD CHECK (v <> '\\x07')").await;
    let put = |byte: u8| PutPrivate {
        user: jid(JULIET),
        namespace: "n".to_owned(),
        key: byte.to_string(),
        value: vec![byte],
    };
    for (byte, result) in join_all((0..20).map(|byte| node.storage.run(put(byte)))).await.iter().enumerate() {
        assert!(if byte == 7 { is_unavailable(result) } else { result.is_ok() }, "{byte} {result:?}");
    }
}
