//! The power fails while clients send data. After a restart, the nodes have all data that was acknowledged. This is
//! tested with a single node, and with three nodes that fail at the same time. Needs root, a loop device and
//! `mkfs.ext4`. `ALTHING_TEST_POWER_CUTS` is the number of power failures.

#![allow(clippy::unwrap_used, clippy::expect_used, reason = "the whole file is a test")]
#![allow(clippy::print_stderr, reason = "a long test says where it is")]

use std::process::Command;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use althing_tests::client::Client;
use althing_tests::cluster::{SHORT_TIMES, TestCluster};
use althing_tests::deadline::{number, within_time};
use althing_tests::disk::PowerDisk;
use althing_tests::endpoint::Endpoint;
use althing_tests::login::{Account, connect, newcomer, register_at};
use althing_tests::node::TestNode;
use althing_tests::offline::Writer;
use althing_tests::random;
use althing_tests::setup::binary;
use althing_tests::skip::skip;
use anyhow::{Context, Result, ensure};
use tokio::task::JoinSet;

/// This variable is set in the process that has its own mount namespace.
const INSIDE: &str = "ALTHING_TEST_POWER_CUT_INSIDE";
const DISK_MIB: u64 = 4_096;
const TIMEOUT: Duration = Duration::from_mins(1);
/// Time between two checks.
const POLL: Duration = Duration::from_millis(5);
/// Number of clients that set photos, and of clients that send long messages, at the same time.
const PHOTOGRAPHERS: usize = 6;
const AUTHORS: usize = 3;
/// Length of a long message in bytes.
const LETTER: usize = 12_000;
/// Number of answers before the backup is created, and before the first power failure.
const ANSWERS: usize = 40;

/// The data that the server has acknowledged.
#[derive(Default)]
struct Answered {
    /// Accounts with the photos in their vCards.
    photos: Vec<(Account, String)>,
    /// Offline accounts with the number of their pending messages.
    letters: Vec<(Account, usize)>,
    count: usize,
}

type Shared = Arc<Mutex<Answered>>;

enum Server {
    One(Box<TestNode>),
    Three(Box<TestCluster>),
}

impl Server {
    /// Starts a server on an empty disk.
    async fn start(nodes: usize, disk: &PowerDisk) -> Result<Server> {
        // The writers are strangers to their receivers.
        let offline = "[offline]\nsender_percent = 100\nstrangers_percent = 100\n";
        let storage = format!("{offline}[storage]\nbackend = \"embedded\"\ncache_mib = 8\n");
        if nodes == 1 {
            let overlay = format!("[node]\ndata_dir = \"{}/data\"\n{storage}", disk.path().display());
            return Ok(Server::One(Box::new(TestNode::start(&overlay).await?)));
        }
        let mut cluster = TestCluster::prepare(nodes, &format!("{SHORT_TIMES}{storage}")).await?;
        for index in 0..nodes {
            let place = disk.path().join(format!("node-{index}"));
            std::fs::create_dir(&place)?;
            std::os::unix::fs::symlink(place, cluster.node(index).setup().data())?;
        }
        cluster.start_all().await?;
        Ok(Server::Three(Box::new(cluster)))
    }

    fn node(&self, index: usize) -> &TestNode {
        match self {
            Server::One(node) => node,
            Server::Three(cluster) => cluster.node(index % 3),
        }
    }

    /// Starts clients that send data until the server stops.
    fn keep_writing(&self, answered: &Shared) -> JoinSet<Result<()>> {
        let mut writing = JoinSet::new();
        for index in 0..PHOTOGRAPHERS {
            writing.spawn(set_photos(self.node(index).endpoint(), Arc::clone(answered)));
        }
        for index in 0..AUTHORS {
            writing.spawn(write_letters(self.node(index).endpoint(), Arc::clone(answered)));
        }
        writing
    }

    /// Simulates a power failure of all nodes, and starts them again with the data on their disk.
    async fn lose_power(&mut self, disk: &PowerDisk, writing: JoinSet<Result<()>>) -> Result<()> {
        // The nodes are killed first. Otherwise they would notice the failing disk and inform their clients, which is
        // impossible without power.
        match self {
            Server::One(node) => node.kill()?,
            Server::Three(cluster) => (0..3).try_for_each(|index| cluster.node_mut(index).kill())?,
        }
        disk.cut()?;
        // All answers that have arrived before the kill count.
        drop(writing.join_all().await);
        disk.restore_power()?;
        match self {
            Server::One(node) => node.restart().await,
            Server::Three(cluster) => cluster.start_all().await,
        }
    }

    async fn check(&self, photos: &[(Account, String)], letters: &[(Account, usize)]) -> Result<()> {
        let mut client = newcomer(&self.node(0).endpoint(), "visitor").await?;
        for (account, photo) in photos {
            check_photo(&mut client, account, photo).await?;
        }
        for (account, written) in letters {
            check_letters(&self.node(1).endpoint(), account, *written).await?;
        }
        Ok(())
    }
}

async fn set_photos(endpoint: Endpoint, answered: Shared) -> Result<()> {
    loop {
        let account = Account::fresh("photographer");
        register_at(&endpoint, &account).await?;
        let mut client = connect(&endpoint, &account, "camera").await?;
        let size = answered.lock().unwrap().count % 10;
        let photo = random::hex(20_000 + 4_000 * size);
        let photo_element = format!("<PHOTO><TYPE>image/png</TYPE><BINVAL>{photo}</BINVAL></PHOTO>");
        let answer =
            client.iq("set", None, &format!("<vCard xmlns='vcard-temp'>{photo_element}</vCard>")).await?;
        ensure!(answer.attr("type") == Some("result"), "refused: {}", String::from(&answer));
        let mut answered = answered.lock().unwrap();
        answered.photos.push((account, photo));
        answered.count += 1;
    }
}

async fn check_photo(client: &mut Client, account: &Account, photo: &str) -> Result<()> {
    let jid = account.bare(client.domain());
    let answer = String::from(&client.iq("get", Some(&jid), "<vCard xmlns='vcard-temp'/>").await?);
    ensure!(answer.contains(photo), "the photo of {jid} is lost: {answer:.300}");
    Ok(())
}

/// Sends long messages to an offline account.
async fn write_letters(endpoint: Endpoint, answered: Shared) -> Result<()> {
    let reader = Account::fresh("reader");
    register_at(&endpoint, &reader).await?;
    let mut writer = Writer::connect(&endpoint, TIMEOUT).await?;
    let to = reader.bare(writer.client.domain());
    let place = {
        let letters = &mut answered.lock().unwrap().letters;
        letters.push((reader, 0));
        letters.len() - 1
    };
    let text = "x".repeat(LETTER);
    for letter in 0..=usize::MAX {
        let message = format!("<message to='{to}' type='chat' id='m{letter}'><body>{text}</body></message>");
        writer.client.send(&message).await?;
        writer.has_written(1);
        // Sends no further message, but waits for the acknowledgement.
        writer.write(&to, 0..0).await?;
        let mut answered = answered.lock().unwrap();
        answered.letters[place].1 += 1;
        answered.count += 1;
    }
    Ok(())
}

async fn check_letters(endpoint: &Endpoint, account: &Account, written: usize) -> Result<()> {
    let mut reader = connect(endpoint, account, "phone").await?;
    reader.send("<presence/>").await?;
    for letter in 0..written {
        let wanted = format!("m{letter}");
        let message = reader.recv_until(|stanza| stanza.name() == "message").await;
        let message = message.with_context(|| format!("{wanted} of {written} for {}", account.user))?;
        ensure!(message.attr("id") == Some(&wanted), "{:?} in the place of {wanted}", message.attr("id"));
    }
    reader.close().await
}

async fn until(answered: &Shared, count: usize) -> Result<()> {
    let wait = async {
        while answered.lock().unwrap().count < count {
            tokio::time::sleep(POLL).await;
        }
        Ok(())
    };
    within_time(TIMEOUT, "answers", wait).await
}

/// Creates a backup of another server and returns the data that it contains.
async fn back_up(file: &str) -> Result<Answered> {
    let answered = Shared::default();
    let source = Server::One(Box::new(TestNode::start("").await?));
    let mut writing = source.keep_writing(&answered);
    until(&answered, ANSWERS).await?;
    writing.shutdown().await;
    althing(source.node(0), &["backup", file]).await?;
    Ok(std::mem::take(&mut *answered.lock().unwrap()))
}

async fn althing(node: &TestNode, arguments: &[&str]) -> Result<()> {
    let mut command = tokio::process::Command::new(binary()?);
    let output = command.args(arguments).arg("--config").arg(node.setup().file()).output().await?;
    ensure!(output.status.success(), "{arguments:?}: {}", String::from_utf8_lossy(&output.stderr));
    Ok(())
}

async fn cut_the_power_of(nodes: usize) -> Result<()> {
    let directory = tempfile::tempdir()?;
    let Some(disk) = PowerDisk::mount(directory.path(), DISK_MIB)? else {
        skip("needs a loop device");
        return Ok(());
    };
    let cuts = number("ALTHING_TEST_POWER_CUTS", 3);
    let file = directory.path().join("backup");
    let file = file.to_str().context("no text")?;
    let kept = back_up(file).await?;
    let mut server = Server::start(nodes, &disk).await?;
    althing(server.node(0), &["restore", file]).await?;
    server.lose_power(&disk, JoinSet::new()).await.context("after the restore")?;
    server.check(&kept.photos, &kept.letters).await.context("after the restore")?;

    let mut photos = kept.photos;
    for cut in 1..=cuts {
        let (answered, began) = (Shared::default(), Instant::now());
        let writing = server.keep_writing(&answered);
        until(&answered, ANSWERS + 13 * cut % 50).await?;
        server.lose_power(&disk, writing).await.with_context(|| format!("cut {cut} of {cuts}"))?;
        let answered = std::mem::take(&mut *answered.lock().unwrap());
        let checked = server.check(&answered.photos, &answered.letters).await;
        checked.with_context(|| format!("cut {cut} of {cuts}"))?;
        eprintln!(
            "{nodes} nodes, cut {cut}: all {} answers are there, {:?}",
            answered.count,
            began.elapsed()
        );
        photos.extend(answered.photos);
    }
    server.check(&photos, &[]).await.context("what was answered before earlier cuts")
}

/// Runs the test again in a process with its own mount namespace, so that all mounts end with it.
pub(crate) fn in_mount_namespace(test: &str, body: impl Future<Output = Result<()>>) {
    if std::env::var_os(INSIDE).is_some() {
        let runtime = tokio::runtime::Runtime::new().unwrap();
        return runtime.block_on(body).unwrap();
    }
    if !Command::new("unshare").args(["--mount", "true"]).status().is_ok_and(|status| status.success()) {
        skip("needs root and `unshare`");
        return;
    }
    let mut inside = Command::new("unshare");
    inside.arg("--mount").arg(std::env::current_exe().unwrap()).args([test, "--nocapture"]);
    assert!(inside.env(INSIDE, "1").status().unwrap().success(), "see above");
}

fn run_inside(test: &str, nodes: usize) {
    in_mount_namespace(test, cut_the_power_of(nodes));
}

/// Promise 2.
#[test]
fn a_node_has_all_that_it_answered_before_a_power_cut() {
    run_inside("a_node_has_all_that_it_answered_before_a_power_cut", 1);
}

/// Promise 2.
#[test]
fn three_nodes_have_all_that_they_answered_before_a_power_cut() {
    run_inside("three_nodes_have_all_that_they_answered_before_a_power_cut", 3);
}
