//! A node of a cluster finds data or nodes of a release that it cannot work with. It says what to do, while the other nodes
//! continue. With the right release, the node works again, and nothing is lost.

#![allow(clippy::unwrap_used, clippy::expect_used, reason = "the whole file is a test")]
#![allow(clippy::print_stderr, reason = "a long test says where it is")]

use std::path::Path;
use std::time::Duration;

use althing_tests::cluster::TestCluster;
use althing_tests::deadline::within_time;
use althing_tests::login::{Account, register_at};
use althing_tests::offline::{Writer, take};
use althing_tests::postgres::skip_unless_embedded;
use althing_tests::skip::skip;
use anyhow::{Context, Result};

const REFUSES: usize = 2;
const MESSAGES: usize = 10;
const LATE: Duration = Duration::from_mins(1);
const POLL: Duration = Duration::from_millis(20);

/// The databases of a node: the path, the key of the format number, and the serialized number of another format.
const FORMATS: [(&str, &[u8], &[u8]); 3] = [
    (STORE, b"format", &[0, 0, 0, 99]),
    ("cluster/store/log", b"\0format", &[99]),
    ("cluster/routes/log", b"\0format", &[99]),
];

/// The database of the store. The other two are logs.
const STORE: &str = "store-fjall";

/// Writes a format number and returns the previous one.
fn set_format(database: &Path, key: &[u8], value: &[u8]) -> Result<Vec<u8>> {
    if database.ends_with(STORE) {
        let db = fjall::Database::builder(database).open()?;
        let rows = db.keyspace("format", fjall::KeyspaceCreateOptions::default)?;
        let before = rows.get(key)?.context("no format")?;
        rows.insert(key, value)?;
        db.persist(fjall::PersistMode::SyncAll)?;
        return Ok(before.to_vec());
    }
    let db = sled::Config::new().path(database).flush_every_ms(None).open()?;
    let before = db.insert(key, value)?.context("no format")?;
    db.flush()?;
    Ok(before.to_vec())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_with_data_of_another_release_refuses_and_the_others_go_on() {
    let mut cluster = TestCluster::start(3, "").await.unwrap();
    let account = Account::fresh("owner");
    register_at(&cluster.endpoint(0), &account).await.unwrap();
    let data = cluster.node(REFUSES).setup().data();
    let mut written = 0;
    for (place, key, other) in FORMATS {
        eprintln!("{place} of another format");
        assert!(cluster.node_mut(REFUSES).terminate().await.unwrap());
        let database = data.join(place);
        let own = set_format(&database, key, other).unwrap();
        let before = cluster.node(REFUSES).log().len();
        cluster.node_mut(REFUSES).spawn().unwrap();
        let ended = async {
            while cluster.node_mut(REFUSES).is_alive() {
                tokio::time::sleep(POLL).await;
            }
            Ok(())
        };
        within_time(LATE, "its end", ended).await.unwrap();
        let log = cluster.node(REFUSES).log();
        let logged = log.get(before..).unwrap_or_default();
        let named = ["format 99", "start the release that wrote it", data.to_str().unwrap()];
        assert!(logged.lines().any(|line| named.iter().all(|word| line.contains(word))), "{place}: {logged}");
        assert!(!logged.contains("panicked"), "{place}: {logged}");
        let mut writer = Writer::connect(&cluster.endpoint(0), LATE).await.unwrap();
        let to = account.bare(writer.client.domain());
        writer.write(&to, written..written + MESSAGES).await.unwrap();
        written += MESSAGES;

        set_format(&database, key, &own).unwrap();
        // The process has already ended.
        let _ended = cluster.node_mut(REFUSES).kill();
        cluster.node_mut(REFUSES).restart().await.unwrap();
        cluster.until_settled().await.unwrap();
    }
    take(&cluster.endpoint(REFUSES), &account, written, LATE).await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn nodes_of_the_first_release_are_refused_and_their_data_opens_after_a_stop_of_all() {
    if skip_unless_embedded("the first release does not support PostgreSQL") {
        return;
    }
    let Some(first) = std::env::var_os("ALTHING_FIRST_RELEASE") else {
        return skip("needs ALTHING_FIRST_RELEASE, the binary of release 0.1.0");
    };
    let mut cluster = TestCluster::prepare(3, "").await.unwrap();
    cluster.nodes_mut().iter_mut().for_each(|node| node.set_binary(Some(first.clone().into())));
    cluster.start_all().await.unwrap();
    let account = Account::fresh("owner");
    register_at(&cluster.endpoint(0), &account).await.unwrap();
    let mut writer = Writer::connect(&cluster.endpoint(0), LATE).await.unwrap();
    let to = account.bare(writer.client.domain());
    writer.write(&to, 0..MESSAGES).await.unwrap();

    assert!(cluster.node_mut(REFUSES).terminate().await.unwrap());
    cluster.node_mut(REFUSES).set_binary(None);
    cluster.node_mut(REFUSES).spawn().unwrap();
    assert_eq!(cluster.node_mut(REFUSES).ended().await.unwrap(), Some(1));
    let log = cluster.node(REFUSES).log();
    assert!(log.contains("a release older than 0.9.0 is running on node-0, node-1"), "{log}");

    cluster.node_mut(REFUSES).set_binary(Some(first.into()));
    cluster.node_mut(REFUSES).restart().await.unwrap();
    writer.write(&to, MESSAGES..2 * MESSAGES).await.unwrap();

    for node in cluster.nodes_mut() {
        assert!(node.terminate().await.unwrap());
        node.set_binary(None);
    }
    cluster.start_all().await.unwrap();
    take(&cluster.endpoint(REFUSES), &account, 2 * MESSAGES, LATE).await.unwrap();
}
