//! A cluster of real replicas with a simulated log, clock and destination.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hasher as _};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use bytes::Bytes;
use parking_lot::Mutex;
use tokio::runtime::Runtime;

use althing_cluster::store_log::Replica as _;
use althing_proto::jid::BareJid;
use althing_proto::time::Timestamp;
use althing_storage::embedded::backup::changes::{backed_up_rows, decode_rows};
use althing_storage::embedded::backup::split_rows;
use althing_storage::embedded::{Embedded, EmbeddedReplica};
use althing_storage::{
    BackupHead, BackupRun, Command, DiskFile, DropUploads, EmbeddedOptions, RecordUpload, Reply, Storage,
    SwapBackupHead, Upload, UploadId, UploadList,
};
use althing_upload::Absence;

use crate::backup::destination::Entry as Object;
use crate::backup::file::{Head, Header};
use crate::backup::repository::objects::{Listing, Objects};
use crate::backup::repository::shipper::{Chunks, Server};

const DOMAIN: &str = "example.org";

pub(super) type Rows = Vec<(Bytes, Bytes)>;

/// Seeded random numbers.
pub(super) struct Dice(DefaultHasher);

impl Dice {
    fn new(seed: u64) -> Self {
        let mut hasher = DefaultHasher::new();
        hasher.write_u64(seed);
        Dice(hasher)
    }

    pub(super) fn below(&mut self, limit: usize) -> usize {
        self.0.write_u8(0);
        self.0.finish() as usize % limit
    }
}

/// A destination in memory. A failed write or deletion may have taken effect.
pub(super) struct Bucket {
    pub(super) objects: BTreeMap<String, Bytes>,
    pub(super) failure_percent: usize,
    /// The total size beyond which writes fail.
    pub(super) capacity: Option<usize>,
    pub(super) refuses_overwrites: bool,
    dice: Dice,
}

impl Bucket {
    fn new(objects: BTreeMap<String, Bytes>, dice: Dice) -> Self {
        Bucket { objects, failure_percent: 0, capacity: None, refuses_overwrites: false, dice }
    }

    fn admit(&self, path: &str, size: usize) -> anyhow::Result<()> {
        ensure!(!(self.refuses_overwrites && self.objects.contains_key(path)), "the object is locked");
        let used = || self.objects.values().map(Bytes::len).sum::<usize>();
        ensure!(self.capacity.is_none_or(|capacity| used() + size <= capacity), "the bucket is full");
        Ok(())
    }
}

#[derive(Clone)]
pub(super) struct SharedBucket(pub(super) Arc<Mutex<Bucket>>);

impl SharedBucket {
    fn request<T>(&self, run: impl FnOnce(&mut BTreeMap<String, Bytes>) -> T) -> anyhow::Result<T> {
        let mut bucket = self.0.lock();
        ensure!(bucket.dice.below(200) >= bucket.failure_percent, "the request was lost");
        let result = run(&mut bucket.objects);
        ensure!(bucket.dice.below(200) >= bucket.failure_percent, "the response was lost");
        Ok(result)
    }

    /// A copy that never fails.
    pub(super) fn copy(&self) -> SharedBucket {
        let objects = self.0.lock().objects.clone();
        SharedBucket(Arc::new(Bucket::new(objects, Dice::new(0)).into()))
    }

    pub(super) fn paths(&self, part: &str) -> Vec<String> {
        self.0.lock().objects.keys().filter(|path| path.contains(part)).cloned().collect()
    }
}

impl Objects for SharedBucket {
    fn location(&self, path: &str) -> String {
        format!("s3://test/{path}")
    }

    fn list(&self, folder: &str) -> anyhow::Result<Listing> {
        let prefix = if folder.is_empty() { String::new() } else { format!("{folder}/") };
        self.request(|objects| {
            let mut listing = Listing::default();
            for (name, bytes) in
                objects.iter().filter_map(|(path, bytes)| Some((path.strip_prefix(&prefix)?, bytes)))
            {
                match name.split_once('/') {
                    Some((folder, _)) => listing.folders.push(folder.to_owned()),
                    None => listing.objects.push(Object { name: name.to_owned(), size: bytes.len() as u64 }),
                }
            }
            listing.folders.dedup();
            listing
        })
    }

    fn has(&self, path: &str) -> anyhow::Result<bool> {
        self.request(|objects| objects.contains_key(path))
    }

    fn get(&self, path: &str) -> anyhow::Result<Option<Bytes>> {
        self.request(|objects| objects.get(path).cloned())
    }

    fn put(&self, path: &str, bytes: Bytes) -> anyhow::Result<()> {
        self.0.lock().admit(path, bytes.len())?;
        self.request(|objects| drop(objects.insert(path.to_owned(), bytes)))
    }

    fn delete(&self, path: &str) -> anyhow::Result<()> {
        self.request(|objects| drop(objects.remove(path)))
    }
}

struct Replica {
    storage: Storage,
    store: Arc<Embedded>,
    /// Number of commands of the log that it has.
    applied: usize,
    folder: tempfile::TempDir,
}

impl Replica {
    fn open(folder: tempfile::TempDir, applied: usize) -> Self {
        let options = EmbeddedOptions {
            cache_bytes: 1 << 20,
            readers: 1,
            reserve_bytes: 0,
            ..EmbeddedOptions::default()
        };
        let storage = Storage::open_embedded(folder.path(), options).unwrap();
        Replica { store: Arc::clone(storage.engine.backup_source().unwrap()), storage, applied, folder }
    }
}

/// The content of an uploaded file.
pub(super) fn content(file: DiskFile) -> Bytes {
    file.id.into_iter().cycle().take(file.size as usize).collect()
}

/// A store, as the snapshot of a disk has it.
#[derive(Clone)]
pub(super) struct StoreCopy {
    head: BackupHead,
    files: Vec<DiskFile>,
    log: Vec<Bytes>,
}

pub(super) struct World {
    pub(super) dice: Dice,
    pub(super) bucket: SharedBucket,
    /// The time by the server's clock.
    pub(super) now: Timestamp,
    /// How far that clock is ahead.
    clock_error_ms: i64,
    pub(super) head: BackupHead,
    /// The store's backed-up rows at each time that a writer has read them.
    pub(super) history: BTreeMap<Timestamp, Rows>,
    pub(super) runs: Vec<BackupRun>,
    pub(super) expired: Vec<String>,
    /// The share of failing swaps and unreadable files.
    pub(super) failure_percent: usize,
    /// Makes the next piece skip its changes.
    pub(super) skips_changes: bool,
    pub(super) is_unused: bool,
    /// Distinguishes the new files of the copies of a store.
    generation: usize,
    files: Vec<DiskFile>,
    log: Vec<Bytes>,
    replicas: Vec<Replica>,
    runtime: Runtime,
}

impl World {
    pub(super) fn new(seed: u64, replicas: usize) -> Rc<RefCell<World>> {
        let replica = |_| Replica::open(tempfile::tempdir().unwrap(), 0);
        let bucket = Bucket::new(BTreeMap::new(), Dice::new(!seed));
        Rc::new(RefCell::new(World {
            dice: Dice::new(seed),
            bucket: SharedBucket(Arc::new(bucket.into())),
            now: Timestamp::from_millis(1_800_000_000_000),
            clock_error_ms: 0,
            head: BackupHead::default(),
            history: BTreeMap::new(),
            runs: Vec::new(),
            expired: Vec::new(),
            failure_percent: 0,
            skips_changes: false,
            is_unused: false,
            generation: 0,
            files: Vec::new(),
            log: Vec::new(),
            replicas: (0..replicas).map(replica).collect(),
            runtime: tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap(),
        }))
    }

    pub(super) fn true_time(&self) -> Timestamp {
        Timestamp::from_millis(self.now.as_millis().saturating_add_signed(-self.clock_error_ms))
    }

    pub(super) fn set_clock_error(&mut self, error_ms: i64) {
        self.now = Timestamp::from_millis(self.true_time().as_millis().saturating_add_signed(error_ms));
        self.clock_error_ms = error_ms;
    }

    pub(super) fn take_clock(&mut self, other: &World) {
        self.now = other.now;
        self.clock_error_ms = other.clock_error_ms;
    }

    pub(super) fn copy_store(&self) -> StoreCopy {
        StoreCopy { head: self.head.clone(), files: self.files.clone(), log: self.log.clone() }
    }

    /// Replaces all replicas. Their writers must have been dropped, and `generation` must be new.
    pub(super) fn replace_store(&mut self, copy: StoreCopy, generation: usize) {
        for replica in std::mem::take(&mut self.replicas) {
            self.runtime.block_on(replica.storage.close()).unwrap();
            self.replicas.push(Replica::open(tempfile::tempdir().unwrap(), 0));
        }
        self.head = copy.head;
        self.files = copy.files;
        self.log = copy.log;
        self.generation = generation;
    }

    /// Records or deletes an uploaded file, which writes, replaces and deletes rows.
    pub(super) fn change(&mut self) {
        let command: Command = if self.dice.below(24) < self.files.len() {
            let file = self.files.swap_remove(self.dice.below(self.files.len()));
            DropUploads { ids: vec![file.id] }.into()
        } else {
            let id = *format!("secret{:03}{:07}", self.generation, self.log.len())
                .as_bytes()
                .first_chunk()
                .unwrap();
            let file = DiskFile { id, size: [0, 9, 1_024, 2_500][self.dice.below(4)] };
            self.files.push(file);
            let upload = Upload {
                size: file.size,
                name: "photo".repeat(20),
                media_type: String::new(),
                node: 1,
                stored: self.now,
                expires: None,
                is_lasting: false,
            };
            let owner = BareJid::new(&format!("owner{}.example", self.dice.below(3))).unwrap();
            RecordUpload { owner, id, upload, limit_bytes: None, slot: None }.into()
        };
        self.log.push(command.encode().unwrap());
    }

    /// Applies the log to a replica, in groups of random size. Returns the last reply.
    pub(super) fn catch_up(&mut self, node: usize) -> Option<Bytes> {
        let replica = &mut self.replicas[node];
        let mut last = None;
        while replica.applied < self.log.len() {
            let is_far_behind = self.log.len() - replica.applied > 200;
            let size = if is_far_behind { 200 } else { 1 + self.dice.below(4) };
            let end = self.log.len().min(replica.applied + size);
            let commands = self.log[replica.applied..end].to_vec();
            let target = EmbeddedReplica::new(Arc::clone(&replica.store));
            last = self
                .runtime
                .block_on(target.apply(commands, Box::new(move |_| end.to_string().into())))
                .unwrap()
                .pop();
            replica.applied = end;
        }
        last
    }

    pub(super) fn swap(&mut self, node: usize, head: BackupHead) -> bool {
        self.log.push(Command::from(SwapBackupHead(head.clone())).encode().unwrap());
        let is_head = Reply::decode(&self.catch_up(node).unwrap()).unwrap() == Reply::Done(true);
        if is_head {
            self.head = head;
        }
        is_head
    }

    /// Its writers must have been dropped.
    pub(super) fn restart(&mut self, node: usize) {
        let Replica { storage, applied, folder, .. } = self.replicas.remove(node);
        self.runtime.block_on(storage.close()).unwrap();
        self.replicas.insert(node, Replica::open(folder, applied));
    }

    /// Replaces the rows of `node` by a snapshot of `source`, beside them or in place.
    pub(super) fn install_snapshot(&mut self, node: usize, source: usize) {
        self.change();
        self.catch_up(source);
        let is_staged = self.dice.below(2) == 0;
        let [source, target] =
            [source, node].map(|node| EmbeddedReplica::new(Arc::clone(&self.replicas[node].store)));
        self.runtime.block_on(async {
            let mut reader = source.read_rows().await.unwrap();
            let mut writer = if is_staged {
                target.stage_rows().await.unwrap().unwrap()
            } else {
                target.replace_rows().await.unwrap()
            };
            while let Some(rows) = reader.next().await.unwrap() {
                writer.write(rows).await.unwrap();
            }
            writer.finish(reader.mark().unwrap()).await.unwrap();
        });
        self.replicas[node].applied = self.log.len();
    }

    /// All rows of a current replica, as a snapshot has them.
    fn snapshot(&mut self, node: usize) -> Vec<Bytes> {
        self.catch_up(node);
        let replica = EmbeddedReplica::new(Arc::clone(&self.replicas[node].store));
        let mut reader = self.runtime.block_on(replica.read_rows()).unwrap();
        std::iter::from_fn(|| self.runtime.block_on(reader.next()).unwrap()).collect()
    }

    pub(super) fn rows(&mut self, node: usize) -> Rows {
        let chunks = self.snapshot(node).into_iter().filter_map(|rows| backed_up_rows(&rows).unwrap());
        chunks.flat_map(|rows| decode_rows(&rows).unwrap()).collect()
    }

    /// Takes a time for a backup, and remembers the rows of that moment.
    fn header(&mut self, node: usize) -> Header {
        self.now = self.now.after(Duration::from_millis(1));
        let rows = self.rows(node);
        self.history.insert(self.now, rows);
        Head { made: self.now.to_xep0082(), domains: vec![DOMAIN.to_owned()], ..Head::default() }.into()
    }

    fn fails(&mut self) -> bool {
        self.dice.below(100) < self.failure_percent
    }
}

/// A writer's view of the world.
pub(super) struct Node {
    pub(super) world: Rc<RefCell<World>>,
    pub(super) number: usize,
}

impl Server for Node {
    fn now(&self) -> Timestamp {
        self.world.borrow().now
    }

    fn expiry_time(&self) -> anyhow::Result<Timestamp> {
        Ok(self.now().min(self.world.borrow().true_time()))
    }

    fn elapsed(&self) -> Duration {
        Duration::from_millis(self.world.borrow().true_time().as_millis())
    }

    fn random(&self) -> u64 {
        self.world.borrow_mut().dice.below(usize::MAX) as u64
    }

    fn open_destination(&self) -> anyhow::Result<Box<dyn Objects>> {
        Ok(Box::new(self.world.borrow().bucket.clone()))
    }

    fn head(&self) -> anyhow::Result<BackupHead> {
        Ok(self.world.borrow().head.clone())
    }

    fn swap(&self, head: BackupHead) -> anyhow::Result<bool> {
        let mut world = self.world.borrow_mut();
        ensure!(!world.fails(), "there is no quorum");
        let is_head = world.swap(self.number, head);
        ensure!(!world.fails(), "the outcome is unknown");
        Ok(is_head)
    }

    fn was_restored(&self) -> anyhow::Result<bool> {
        Ok(false)
    }

    fn domains_if_unused(&self) -> anyhow::Result<Option<Vec<String>>> {
        Ok(self.world.borrow().is_unused.then(|| vec![DOMAIN.to_owned()]))
    }

    fn read_rows(&self) -> anyhow::Result<(Header, Chunks)> {
        let mut world = self.world.borrow_mut();
        let header = world.header(self.number);
        let parts =
            world.snapshot(self.number).into_iter().flat_map(|rows| split_rows(&rows, 500).unwrap().parts);
        Ok((header, Box::new(parts.map(Ok))))
    }

    fn read_changes(&self, since: u64) -> anyhow::Result<Option<(Header, Chunks)>> {
        let mut world = self.world.borrow_mut();
        let header = world.header(self.number);
        let since = if std::mem::take(&mut world.skips_changes) { world.head.revision } else { since };
        let store = Arc::clone(&world.replicas[self.number].store);
        let Some(mut reader) = world.runtime.block_on(store.read_changes(since))? else { return Ok(None) };
        let chunks: Vec<Bytes> = {
            // The reader must not see what is written after it has begun.
            if world.fails() {
                world.change();
                world.catch_up(self.number);
            }
            std::iter::from_fn(|| world.runtime.block_on(reader.next()).transpose())
                .collect::<Result<_, _>>()?
        };
        let parts = chunks.into_iter().flat_map(|changes| split_rows(&changes, 500).unwrap().parts);
        Ok(Some((header, Box::new(parts.map(Ok)))))
    }

    fn list_uploads(&self, _: Option<UploadId>) -> anyhow::Result<UploadList> {
        Ok(UploadList { files: self.world.borrow().files.clone(), ..UploadList::default() })
    }

    fn read_file(&self, file: DiskFile, from: u64) -> anyhow::Result<Result<Bytes, Absence>> {
        let mut world = self.world.borrow_mut();
        if !world.files.contains(&file) {
            return Ok(Err(Absence::Deleted));
        }
        let rest = content(file).get(from as usize..).context("the position is beyond the end")?.to_vec();
        Ok(if world.fails() { Err(Absence::Unreachable) } else { Ok(rest.into_iter().take(512).collect()) })
    }

    fn record_run(&self, run: &BackupRun) -> anyhow::Result<()> {
        self.world.borrow_mut().runs.push(run.clone());
        Ok(())
    }

    fn record_deleted(&self, location: String) {
        self.world.borrow_mut().expired.push(location);
    }
}
