//! A node of three loses its data, or a part of it. It either works again, or logs the reason why it refuses to start,
//! and works after the rest of its data was removed. The data of the other nodes is never lost.

#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic, reason = "the whole file is a test")]
#![allow(clippy::print_stderr, reason = "a long test says where it is")]

use std::collections::BTreeSet;
use std::fs::File;
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use althing_tests::cluster::{DOWN, SHORT_TIMES, TestCluster};
use althing_tests::login::{Account, register_at};
use althing_tests::offline::{Writer, take};
use anyhow::{Context, Result, bail, ensure};

const DAMAGED: usize = 2;
/// Number of messages before each damage. All together must fit into the part of an inbox for strangers.
const MESSAGES: usize = 25;
/// Size of a page of the file system in bytes.
const PAGE: usize = 4_096;
const MARGIN: Duration = Duration::from_secs(8);

/// The files below a data directory that have its data: sled's databases, the segments of a log, and fjall's journal.
fn databases(data: &Path) -> Result<Vec<PathBuf>> {
    let (mut found, mut folders) = (BTreeSet::new(), vec![data.to_owned()]);
    while let Some(folder) = folders.pop() {
        for entry in std::fs::read_dir(folder)? {
            let path = entry?.path();
            if path.is_dir() {
                folders.push(path);
            } else if path.ends_with("db")
                || path.extension().is_some_and(|kind| kind == "jnl" || kind == "segment")
            {
                found.insert(path);
            }
        }
    }
    Ok(found.into_iter().collect())
}

/// The length of the written part of a file. The file itself can be longer.
fn written_length(file: &Path) -> Result<u64> {
    let last = std::fs::read(file)?.iter().rposition(|byte| *byte != 0);
    Ok(last.map_or(0, |last| last as u64 + 1))
}

/// Truncates a file, as after a power failure during a write. `keep` returns the new length.
fn tear(file: &Path, keep: impl FnOnce(u64) -> u64) -> Result<()> {
    let length = written_length(file)?;
    Ok(File::options().write(true).open(file)?.set_len(keep(length))?)
}

/// Clears the last written page of a file, as if it had not reached the disk before a power failure.
fn blank(file: &Path) -> Result<()> {
    let from = written_length(file)?.saturating_sub(PAGE as u64);
    Ok(File::options().write(true).open(file)?.write_all_at(&[0; PAGE], from)?)
}

/// Starts the node. If it refuses to start, it must have logged the reason, and is started without its data.
async fn serve_again(cluster: &mut TestCluster, what: &str) -> Result<()> {
    let before = cluster.node(DAMAGED).log().len();
    let (data, node) = (cluster.node(DAMAGED).setup().data(), cluster.node_mut(DAMAGED));
    let served = node.restart().await;
    if let Err(error) = served {
        ensure!(!node.is_alive(), "{what}: it neither serves nor refuses: {error:#}");
        let logged = node.log().get(before..).unwrap_or_default().to_owned();
        let named = logged.lines().any(|line| line.contains(data.to_str().unwrap_or_default()));
        ensure!(named, "{what}: it refuses and does not say which file: {logged}");
        ensure!(!logged.contains("panicked"), "{what}: it panicked: {logged}");
        eprintln!("  refused: {}", logged.lines().last().unwrap_or_default());
        // The process has already ended.
        let _ended = node.kill();
        std::fs::remove_dir_all(&data)?;
        node.restart().await.context("without its data")?;
    }
    cluster.until_settled().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_that_lost_its_data_or_a_part_of_it_serves_again_and_nothing_is_lost() {
    let mut cluster = TestCluster::start(3, SHORT_TIMES).await.unwrap();
    let data = cluster.node(DAMAGED).setup().data();
    let files = databases(&data).unwrap();
    assert!(files.len() >= 4, "the store, two logs and a format number: {files:?}");
    let mut damages: Vec<(String, Option<PathBuf>, u64)> = vec![("all of it is gone".to_owned(), None, 0)];
    for file in files {
        let name = file.strip_prefix(&data).unwrap().display().to_string();
        damages.push((format!("the last bytes of {name}"), Some(file.clone()), 100));
        damages.push((format!("a piece of the end of {name}"), Some(file.clone()), 300_000));
        damages.push((format!("the last page of {name}"), Some(file), 0));
    }
    let account = Account::fresh("owner");
    register_at(&cluster.endpoint(0), &account).await.unwrap();
    let mut written = 0;
    for (what, file, bytes) in damages {
        eprintln!("{what}");
        let mut writer = Writer::connect(&cluster.endpoint(DAMAGED), MARGIN).await.unwrap();
        let to = account.bare(writer.client.domain());
        writer.write(&to, written..written + MESSAGES).await.unwrap();
        written += MESSAGES;
        cluster.node_mut(DAMAGED).kill().unwrap();
        match &file {
            None => std::fs::remove_dir_all(&data).unwrap(),
            Some(file) if bytes == 0 => blank(file).unwrap(),
            Some(file) => tear(file, |length| length.saturating_sub(bytes)).unwrap(),
        }
        // A node that has lost its data is only replaced after it was silent for long enough.
        let name = format!("node-{DAMAGED}");
        let down = cluster.wait_until(DOWN + MARGIN, "the others giving its addresses away", |view| {
            view[0].as_ref().is_some_and(|status| status.state_of(&name) == "down")
        });
        down.await.unwrap();
        if let Err(error) = Box::pin(serve_again(&mut cluster, &what)).await {
            panic!("{what}: {error:#}");
        }
    }
    // The node has all data that the others have, so it continues to serve if one of them fails.
    until_voter(&mut cluster).await.unwrap();
    cluster.node_mut(0).kill().unwrap();
    cluster
        .wait_until(DOWN + MARGIN, "service without node-0", |view| {
            let serves = |index: usize| view[index].as_ref().is_some_and(|s| s.settled() && s.up() == 2);
            serves(1) && serves(DAMAGED)
        })
        .await
        .unwrap();
    take(&cluster.endpoint(DAMAGED), &account, written, MARGIN).await.unwrap();
}

fn copy(from: &Path, to: &Path) {
    assert!(std::process::Command::new("cp").arg("-a").args([from, to]).status().unwrap().success());
}

/// An older copy of a log looks complete to its node. Only the leader knows that the node has acknowledged more entries.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_with_an_older_copy_of_its_logs_is_refused_and_comes_back_as_a_new_member() {
    let mut cluster = TestCluster::start(3, SHORT_TIMES).await.unwrap();
    let leader = cluster.leader().await.unwrap();
    let damaged = (leader + 1) % 3;
    let account = Account::fresh("owner");
    register_at(&cluster.endpoint(leader), &account).await.unwrap();
    let mut writer = Writer::connect(&cluster.endpoint(leader), MARGIN).await.unwrap();
    let to = account.bare(writer.client.domain());

    let logs = cluster.node(damaged).setup().data().join("cluster/routes");
    let older = logs.with_extension("older");
    cluster.node_mut(damaged).kill().unwrap();
    copy(&logs, &older);
    cluster.node_mut(damaged).restart().await.unwrap();
    cluster.until_settled().await.unwrap();
    // Each session is an entry in the log.
    for _ in 0..5 {
        Writer::connect(&cluster.endpoint(damaged), MARGIN).await.unwrap();
    }
    cluster.node_mut(damaged).kill().unwrap();
    std::fs::remove_dir_all(&logs).unwrap();
    copy(&older, &logs);

    for start in ["the leader finds the loss", "the node remembers it"] {
        let node = cluster.node_mut(damaged);
        node.spawn().unwrap();
        assert_eq!(node.ended().await.unwrap(), Some(1), "{start}: the node reported success");
        let log = node.log_end();
        assert!(log.lines().last().unwrap().contains("empty node.data_dir"), "{start}: {log}");
        writer.write(&to, 0..0).await.unwrap();
    }
    std::fs::remove_dir_all(cluster.node(damaged).setup().data()).unwrap();
    cluster.node_mut(damaged).restart().await.unwrap();
    cluster.until_settled().await.unwrap();
}

/// Waits until the node is a voting member of both groups again.
async fn until_voter(cluster: &mut TestCluster) -> Result<()> {
    let name = format!("node-{DAMAGED}");
    let votes = cluster.wait_until(Duration::from_secs(60), "a vote for the node", |view| {
        let status = view[0].as_ref();
        status.is_some_and(|status| status.groups.iter().all(|group| group.voters.contains(&name)))
    });
    match votes.await {
        Ok(_) => Ok(()),
        Err(error) => bail!("{error:#}"),
    }
}
