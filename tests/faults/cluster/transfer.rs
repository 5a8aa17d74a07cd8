//! A stale replica is sent a snapshot, and something fails at each stage of the transfer. The receiver then has its old rows or the new
//! ones, and in the end all replicas have the same rows. Power cuts and full disks need root.

#![allow(clippy::print_stderr, reason = "a long test says where it is")]

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use althing_tests::cluster::TestCluster;
use althing_tests::deadline::{eventually, step, within};
use althing_tests::disk::{PowerDisk, SmallDisk};
use althing_tests::login::{Account, register_at};
use althing_tests::offline::{Writer, take};
use althing_tests::random;
use althing_tests::skip::skip;
use anyhow::{Context, Result, bail, ensure};

use crate::power_cut::in_mount_namespace;

const RECEIVER: usize = 2;
const RESERVE_MIB: u64 = 64;
/// Number of messages that the receiver misses each time. They are more than the log keeps, and fill several chunks.
const MESSAGES: usize = 80;
/// Every message contains this text.
const MARKER: &str = "missed-by-the-receiver";

const APPLIED: &str = "althing_raft_applied_index{group=\"store\"}";
const STREAMING: &str = "streaming a snapshot to a member";
const CAUGHT_UP: &str = "a member has caught up after its snapshot";
const RECEIVING: &str = "receiving a streamed snapshot";
const STAGED: &str = "snapshot staged";
const INSTALLED: &str = "snapshot installed";

/// A fault follows the start of a stage as closely as possible. The store's unit tests stop at exact steps.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Stage {
    /// The receiver has logged this line.
    Logged(&'static str),
    /// The receiver has written some rows.
    Copying,
}

const STAGES: [Stage; 5] = [
    Stage::Logged(RECEIVING),
    Stage::Copying,
    Stage::Logged("snapshot received"),
    Stage::Logged(STAGED),
    Stage::Logged(INSTALLED),
];

type Rows = BTreeMap<Vec<u8>, Vec<u8>>;

struct Scene {
    cluster: TestCluster,
    /// An offline account for each absence of the receiver.
    recipients: Vec<Account>,
    /// The length of each node's log before the current transfer.
    logged: [usize; 3],
}

impl Scene {
    /// The nodes from `first` on keep their data on `disks`.
    async fn start(first: usize, disks: &[&Path]) -> Result<Scene> {
        // The writers are strangers to the recipients.
        let offline = "[offline]\nsender_percent = 100\nstrangers_percent = 100\n";
        let overlay = format!("{offline}[storage]\ncache_mib = 8\nreserve_mib = {RESERVE_MIB}\n");
        let mut cluster = TestCluster::prepare(3, &overlay).await?;
        for (node, disk) in (first..).zip(disks) {
            std::fs::create_dir(disk.join("data"))?;
            std::os::unix::fs::symlink(disk.join("data"), cluster.node(node).setup().data())?;
        }
        for node in cluster.nodes_mut() {
            node.set_variable("ALTHING_TEST_SHORT_LOG", "20");
        }
        cluster.start_all().await?;
        for node in 0..3 {
            cluster.node(node).until_logged(&["earlier releases cannot open this store"]).await?;
        }
        Ok(Scene { cluster, recipients: Vec::new(), logged: [0; 3] })
    }

    fn store(&self, node: usize) -> PathBuf {
        self.cluster.node(node).setup().data().join("store-fjall")
    }

    fn keyspaces(&self) -> Vec<PathBuf> {
        entries(&self.store(RECEIVER).join("keyspaces")).collect()
    }

    fn has_logged(&self, node: usize, text: &str) -> bool {
        let log = self.cluster.node(node).log();
        log[self.logged[node]..].lines().any(|line| line.contains(text) && !line.contains("routes"))
    }

    async fn write_messages(&mut self) -> Result<()> {
        let recipient = Account::fresh("recipient");
        register_at(&self.cluster.endpoint(0), &recipient).await?;
        let mut writer = Writer::connect(&self.cluster.endpoint(0), step()).await?;
        let to = recipient.bare(writer.client.domain());
        for number in 0..MESSAGES {
            let body = format!("<body>{MARKER} {}</body>", random::hex(15_000));
            writer
                .client
                .send(&format!("<message to='{to}' type='chat' id='m{number}'>{body}</message>"))
                .await?;
            writer.has_written(1);
            // Waits for the acknowledgement, so that each message has its own log entry.
            writer.write(&to, 0..0).await?;
        }
        self.recipients.push(recipient);
        writer.client.close().await
    }

    /// Makes the receiver miss messages, and returns when its transfer has reached `stage`.
    async fn transfer_until(&mut self, stage: Stage) -> Result<()> {
        eprintln!("{stage:?}");
        while !self.try_transfer_until(stage).await? {
            self.until_repaired().await?;
        }
        Ok(())
    }

    /// Returns `false` if the receiver needed no snapshot. That happens if it stops before the leader has noticed that it caught up after
    /// the previous one: the leader then still holds the log for it.
    async fn try_transfer_until(&mut self, stage: Stage) -> Result<bool> {
        ensure!(self.cluster.node_mut(RECEIVER).terminate().await?, "the receiver has failed");
        self.cluster.until_settled().await?;
        self.write_messages().await?;
        self.logged = [0, 1, 2].map(|node| self.cluster.node(node).log().len());
        let old = self.keyspaces();
        self.cluster.node_mut(RECEIVER).spawn()?;
        let has_rows = |keyspace: &PathBuf| {
            entries(&keyspace.join("tables")).any(|table| table.metadata().is_ok_and(|file| file.len() > 0))
        };
        let is_reached = || match stage {
            Stage::Logged(text) => self.has_logged(RECEIVER, text),
            Stage::Copying => {
                self.keyspaces().iter().filter(|keyspace| !old.contains(keyspace)).any(has_rows)
            }
        };
        let has_used_log = || {
            (0..RECEIVER).any(|node| self.has_logged(node, CAUGHT_UP))
                && !self.has_logged(RECEIVER, RECEIVING)
        };
        self.until("the stage", || is_reached() || has_used_log()).await?;
        Ok(!has_used_log())
    }

    async fn sender(&self) -> Result<usize> {
        let sender = || (0..RECEIVER).find(|node| self.has_logged(*node, STREAMING));
        self.until("a sender", || sender().is_some()).await?;
        sender().context("no sender")
    }

    /// Fills the disk of a node into its reserve or to the last byte, and returns when the node has noticed.
    async fn fill_disk(&self, node: usize, disk: &SmallDisk, is_completely_full: bool) -> Result<()> {
        self.cluster.node(node).pause()?;
        disk.fill(RESERVE_MIB * 5 / 8)?;
        if is_completely_full {
            disk.fill_rest()?;
        }
        self.cluster.node(node).resume()?;
        let reactions = ["the disk is nearly full", "No space left", "the store has failed"];
        self.until("a reaction", || reactions.iter().any(|text| self.has_logged(node, text))).await
    }

    /// Polls often, because a stage can be over in milliseconds.
    async fn until(&self, what: &str, is_reached: impl Fn() -> bool) -> Result<()> {
        let reached = async {
            while !is_reached() {
                tokio::time::sleep(Duration::from_millis(1)).await;
            }
            Ok(())
        };
        within(what, reached).await.with_context(|| self.cluster.node(RECEIVER).log_end())
    }

    /// The rows of a stopped node. They are read from a copy, so that the node has to recover by itself.
    fn rows(&self, node: usize) -> Result<Rows> {
        let directory = tempfile::tempdir()?;
        let copy = directory.path().join("store");
        ensure!(Command::new("cp").arg("-r").arg(self.store(node)).arg(&copy).status()?.success());
        let pointer = std::fs::read(copy.join("generation")).unwrap_or_default();
        let name = match pointer.first_chunk().copied().map(u64::from_be_bytes) {
            None | Some(0) => "rows".to_owned(),
            Some(generation) => format!("rows-{generation}"),
        };
        let database = fjall::Database::builder(copy).open()?;
        ensure!(database.keyspace_exists(&name), "{name} is missing");
        let mut rows = Rows::new();
        for row in database.keyspace(&name, Default::default)?.iter() {
            let (key, value) = row.into_inner()?;
            rows.insert(key.to_vec(), value.to_vec());
        }
        rows.remove(&b"mbatches"[..]);
        Ok(rows)
    }

    /// Checks that the stopped receiver has all of the missed messages or none, and starts it.
    async fn check_and_restart_receiver(&mut self) -> Result<()> {
        let found = count_messages(&self.rows(RECEIVER)?);
        let all = self.recipients.len() * MESSAGES;
        eprintln!("the receiver has {found} of {all} messages");
        ensure!(found == all || (found == all - MESSAGES && !self.has_logged(RECEIVER, INSTALLED)));
        self.cluster.node_mut(RECEIVER).spawn()?;
        self.until_repaired().await
    }

    async fn until_repaired(&mut self) -> Result<()> {
        self.cluster.until_settled().await?;
        let applied = || async {
            let of = |node| self.cluster.metric(node, APPLIED);
            Ok([of(0).await?, of(1).await?, of(2).await?])
        };
        eventually("equal replicas", applied, |indexes| *indexes == [indexes[0]; 3]).await?;
        // Besides the rows: fjall's list of keyspaces, the old values and the format.
        self.until("the deletion of other generations", || self.keyspaces().len() == 4).await
    }

    /// Compares the replicas, and reads all messages through the receiver.
    async fn finish(mut self) -> Result<()> {
        // A background job can write while the nodes are being killed.
        for _attempt in 0..3 {
            self.cluster.until_written().await?;
            self.until_repaired().await?;
            self.cluster.kill_all()?;
            let replicas = [self.rows(0)?, self.rows(1)?, self.rows(2)?];
            self.cluster.start_all().await?;
            if replicas.iter().all(|rows| *rows == replicas[0]) {
                for recipient in &self.recipients {
                    take(&self.cluster.endpoint(RECEIVER), recipient, MESSAGES, step()).await?;
                }
                return Ok(());
            }
        }
        bail!("the replicas have different rows")
    }
}

fn entries(folder: &Path) -> impl Iterator<Item = PathBuf> + use<> {
    std::fs::read_dir(folder).into_iter().flatten().flatten().map(|entry| entry.path())
}

fn count_messages(rows: &Rows) -> usize {
    rows.values().filter(|value| String::from_utf8_lossy(value).contains(MARKER)).count()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_receiver_is_killed_at_each_stage() -> Result<()> {
    let directory = tempfile::tempdir()?;
    let mut scene = Scene::start(RECEIVER, &[directory.path()]).await?;
    for stage in STAGES {
        scene.transfer_until(stage).await?;
        scene.cluster.node_mut(RECEIVER).kill()?;
        scene.check_and_restart_receiver().await?;
    }
    scene.finish().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_sender_is_killed_at_each_stage() -> Result<()> {
    let directory = tempfile::tempdir()?;
    let mut scene = Scene::start(RECEIVER, &[directory.path()]).await?;
    for stage in STAGES {
        scene.transfer_until(stage).await?;
        let sender = scene.sender().await?;
        scene.cluster.node_mut(sender).kill()?;
        scene.until("a snapshot without the sender", || scene.has_logged(RECEIVER, INSTALLED)).await?;
        scene.cluster.node_mut(sender).spawn()?;
        scene.until_repaired().await?;
    }
    scene.finish().await
}

/// Promise 27.
#[test]
fn the_receiver_loses_power_at_each_stage() {
    in_mount_namespace("the_receiver_loses_power_at_each_stage", async {
        let directory = tempfile::tempdir()?;
        let Some(disk) = PowerDisk::mount(directory.path(), 1_024)? else {
            skip("needs a loop device");
            return Ok(());
        };
        let mut scene = Scene::start(RECEIVER, &[disk.path()]).await?;
        for stage in STAGES {
            scene.transfer_until(stage).await?;
            scene.cluster.node_mut(RECEIVER).kill()?;
            disk.cut()?;
            disk.restore_power()?;
            scene.check_and_restart_receiver().await?;
        }
        scene.finish().await
    });
}

#[test]
fn the_receivers_disk_fills_up_at_each_stage() {
    in_mount_namespace("the_receivers_disk_fills_up_at_each_stage", async {
        let directory = tempfile::tempdir()?;
        let disk = SmallDisk::mount(directory.path(), 256)?.context("cannot mount a disk")?;
        let mut scene = Scene::start(RECEIVER, &[disk.path()]).await?;
        for is_completely_full in [false, true] {
            for stage in STAGES {
                scene.transfer_until(stage).await?;
                scene.fill_disk(RECEIVER, &disk, is_completely_full).await?;
                if is_completely_full && stage != Stage::Logged(STAGED) {
                    // A write that the system refuses can end the node, unless it belongs to the switch.
                    let _ended = scene.cluster.node_mut(RECEIVER).kill();
                    disk.clear()?;
                    scene.check_and_restart_receiver().await?;
                } else {
                    disk.clear()?;
                    scene.until_repaired().await?;
                }
            }
        }
        scene.finish().await
    });
}

#[test]
fn the_sender_loses_power_at_each_stage() {
    in_mount_namespace("the_sender_loses_power_at_each_stage", async {
        let directory = tempfile::tempdir()?;
        let mount = |name: &str| PowerDisk::mount(&directory.path().join(name), 1_024);
        let Some(disks) = mount("first")?.zip(mount("second")?).map(<[PowerDisk; 2]>::from) else {
            skip("needs two loop devices");
            return Ok(());
        };
        let mut scene = Scene::start(0, &[disks[0].path(), disks[1].path()]).await?;
        for stage in STAGES {
            scene.transfer_until(stage).await?;
            let sender = scene.sender().await?;
            scene.cluster.node_mut(sender).kill()?;
            disks[sender].cut()?;
            disks[sender].restore_power()?;
            scene.cluster.node_mut(sender).spawn()?;
            scene.until_repaired().await?;
        }
        scene.finish().await
    });
}

#[test]
fn the_senders_disk_fills_up_at_each_stage() {
    in_mount_namespace("the_senders_disk_fills_up_at_each_stage", async {
        let directories = [tempfile::tempdir()?, tempfile::tempdir()?];
        let mut disks = Vec::new();
        for directory in &directories {
            disks.push(SmallDisk::mount(directory.path(), 256)?.context("cannot mount a disk")?);
        }
        let mut scene = Scene::start(0, &[disks[0].path(), disks[1].path()]).await?;
        for is_completely_full in [false, true] {
            for stage in STAGES {
                scene.transfer_until(stage).await?;
                let sender = scene.sender().await?;
                scene.fill_disk(sender, &disks[sender], is_completely_full).await?;
                scene
                    .until("a snapshot despite the full disk", || scene.has_logged(RECEIVER, INSTALLED))
                    .await?;
                disks[sender].clear()?;
                if is_completely_full {
                    // A write that the system refuses can end the node.
                    let _ended = scene.cluster.node_mut(sender).kill();
                    scene.cluster.node_mut(sender).spawn()?;
                } else {
                    scene.until("free space", || scene.has_logged(sender, "enough space again")).await?;
                }
                scene.until_repaired().await?;
            }
        }
        scene.finish().await
    });
}
