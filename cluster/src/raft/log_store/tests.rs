//! Tests of the files of a log: damage, crashes, and the conversion to segments.

use std::fs;

use futures_util::FutureExt as _;
use openraft::EntryPayload;
use openraft::alias::EntryOf;
use openraft::impls::leader_id_adv::LeaderId;
use openraft::storage::RaftLogStorageExt as _;
use proptest::collection::vec;
use proptest::prelude::*;
use proptest::test_runner::RngSeed;

use super::database::LogDatabase;
use super::deferral::MAX_DEFERRED_ENTRIES;
use super::record::{Record, checksum};
use super::segments::Segments;
use super::*;
use crate::disk::SpaceLevel;
use crate::disk::tests::TestDisk;
use crate::node_id::NodeId;
use crate::raft::types::{RouteGroup, StoreBatch, StoreGroup};

fn database<C: RaftTypeConfig>(log: &LogStore<C>) -> sled::Db {
    let DiskReader::Database(db) = &log.shared.disk else { panic!("it is converted") };
    db.clone()
}

#[tokio::test]
async fn entries_behind_a_gap_are_not_read() {
    let dir = tempfile::tempdir().unwrap();
    let options = LogOptions { tail_bytes: 0, ..LogOptions::default() };
    let mut log = LogStore::<RouteGroup>::open(dir.path(), options, Gate::default()).unwrap();
    let leader = LeaderId { term: 1, node_id: NodeId::new(7) };
    let entries = (0..9).map(|index| EntryOf::<RouteGroup> {
        log_id: LogIdOf::<RouteGroup>::new(leader, index),
        payload: EntryPayload::Blank,
    });
    log.blocking_append(entries).await.unwrap();
    let mut reader = log.get_log_reader().await;
    assert_eq!(reader.try_get_log_entries(2..7).await.unwrap().len(), 5);
    database(&log).remove(entries::key(4)).unwrap();
    let error = reader.try_get_log_entries(2..7).await.err().unwrap();
    assert!(error.to_string().contains("entry 4"), "{error}");
    assert_eq!(reader.try_get_log_entries(5..).await.unwrap().len(), 4);
}

/// Replication may still read when the runtime of a stopped node shuts down. openraft logs each error of a read.
#[test]
fn a_read_that_the_end_of_the_runtime_cancels_is_no_error() {
    let dir = tempfile::tempdir().unwrap();
    let open = || LogStore::<RouteGroup>::open(dir.path(), LogOptions::default(), Gate::default()).unwrap();
    let leader = LeaderId { term: 1, node_id: NodeId::new(7) };
    let entries = (0..9).map(|index| EntryOf::<RouteGroup> {
        log_id: LogIdOf::<RouteGroup>::new(leader, index),
        payload: EntryPayload::Blank,
    });
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    runtime.block_on(open().blocking_append(entries)).unwrap();
    // A log that was just opened has no entries in memory.
    let mut reader = runtime.block_on(open().get_log_reader());
    let handle = runtime.handle().clone();
    runtime.shutdown_background();
    let _entered = handle.enter();
    let read = reader.try_get_log_entries(2..7).now_or_never();
    assert!(read.is_none(), "{read:?}");
}

/// Photos and long messages are written and purged for a long time. sled never releases some large pages.
#[tokio::test]
async fn a_log_of_large_entries_that_is_purged_does_not_grow() {
    const ROUNDS: u64 = 24;
    const ENTRIES: u64 = 100;
    let dir = tempfile::tempdir().unwrap();
    let mut log = LogStore::<StoreGroup>::open(dir.path(), LogOptions::default(), Gate::default()).unwrap();
    let leader = LeaderId { term: 1, node_id: NodeId::new(7) };
    let id = |index| LogIdOf::<StoreGroup>::new(leader, index);
    let mut sizes = Vec::new();
    for round in 0..ROUNDS {
        let entries = (round * ENTRIES..(round + 1) * ENTRIES).map(|index| EntryOf::<StoreGroup> {
            log_id: id(index),
            payload: EntryPayload::Normal(StoreBatch {
                commands: vec![vec![index as u8; 60_000].into()],
                ..StoreBatch::default()
            }),
        });
        log.blocking_append(entries).await.unwrap();
        log.purge(id((round + 1) * ENTRIES - 10)).await.unwrap();
        sizes.push(database(&log).size_on_disk().unwrap() >> 20);
    }
    let (early, late) = (sizes[7], sizes[23]);
    assert!(late <= 2 * early, "MiB on disk after each round of 6 MB: {sizes:?}");
    let files = std::fs::read_dir(dir.path().join("log/blobs")).unwrap().count();
    assert_eq!(files, 0, "pages in files of their own, of which sled leaves some");
}

fn route_id(index: u64) -> LogIdOf<RouteGroup> {
    LogIdOf::<RouteGroup>::new(LeaderId { term: 1, node_id: NodeId::new(7) }, index)
}

fn open_as_learner(dir: &Path) -> LogStore<RouteGroup> {
    let log = LogStore::<RouteGroup>::open(
        dir,
        LogOptions { tail_bytes: 0, ..LogOptions::default() },
        Gate::default(),
    )
    .unwrap();
    log.deferral().set_learner_at(Some(0));
    log
}

/// Appends entries one at a time. Returns the number of flushes that this took.
async fn append_singly(log: &mut LogStore<RouteGroup>, indexes: std::ops::Range<u64>) -> u64 {
    let before = log.flushes.load(Ordering::Relaxed);
    for index in indexes {
        let entry = EntryOf::<RouteGroup> { log_id: route_id(index), payload: EntryPayload::Blank };
        log.blocking_append([entry]).await.unwrap();
    }
    log.flushes.load(Ordering::Relaxed) - before
}

#[tokio::test]
async fn a_learner_does_not_flush_each_entry_and_restarts_with_a_prefix_of_its_log() {
    let (dir, most) = (tempfile::tempdir().unwrap(), MAX_DEFERRED_ENTRIES as u64);
    let mut log = open_as_learner(dir.path());
    assert_eq!(append_singly(&mut log, 0..most).await, 0);
    assert_eq!(append_singly(&mut log, most..most + 10).await, 1);
    let entries = log.get_log_reader().await.try_get_log_entries(0..).await.unwrap();
    assert_eq!(entries.len() as u64, most + 10);
    drop(log);
    let mut log = open_as_learner(dir.path());
    assert_eq!(log.get_log_state().await.unwrap().last_log_id, Some(route_id(most)));
    assert_eq!(append_singly(&mut log, most + 1..most + 3).await, 2, "the log may hold a promotion");
}

#[tokio::test]
async fn a_learner_that_may_have_been_promoted_flushes_everything() {
    let dir = tempfile::tempdir().unwrap();
    let mut log = open_as_learner(dir.path());
    assert_eq!(append_singly(&mut log, 0..5).await, 0);
    let payload = EntryPayload::Membership(openraft::Membership::default());
    log.blocking_append([EntryOf::<RouteGroup> { log_id: route_id(5), payload }]).await.unwrap();
    assert_eq!(log.shared.disk.read(0..9).count(), 6);
    log.deferral().set_learner_at(Some(4));
    assert_eq!(append_singly(&mut log, 6..8).await, 2, "the report is outdated");
    log.deferral().set_learner_at(Some(5));
    assert_eq!(append_singly(&mut log, 8..10).await, 0);
    log.purge(route_id(20)).await.unwrap();
    assert_eq!(append_singly(&mut log, 21..23).await, 2, "a snapshot was installed");
}

#[tokio::test]
async fn retries_for_a_follower_that_is_down_read_little() {
    let dir = tempfile::tempdir().unwrap();
    let mut log = open_as_learner(dir.path());
    let entry = |index| EntryOf::<RouteGroup> { log_id: route_id(index), payload: EntryPayload::Blank };
    log.blocking_append((0..3_000).map(entry)).await.unwrap();
    let mut reader = log.get_log_reader().await;
    assert_eq!(reader.limited_get_log_entries(0, 3_000).await.unwrap().len(), 3_000);
    assert!((1..1_000).contains(&reader.limited_get_log_entries(0, 3_000).await.unwrap().len()));
    assert_eq!(reader.limited_get_log_entries(1, 3_000).await.unwrap().len(), 2_999);
}

#[tokio::test]
async fn a_shortage_of_descriptors_purges_no_entries() {
    let dir = tempfile::tempdir().unwrap();
    let mut log = LogStore::<RouteGroup>::open(dir.path(), with_segments(), Gate::default()).unwrap();
    append_singly(&mut log, 0..3).await;
    log.save_committed(Some(route_id(2))).await.unwrap();
    let files = log.files();
    for (error, unreadable) in [(rustix::io::Errno::MFILE, None), (rustix::io::Errno::IO, Some(1))] {
        log.shared.mark_unreadable(1, error.into()).unwrap();
        assert_eq!(files.unreadable(), unreadable);
    }
}

fn open(dir: &Path) -> Disk {
    Disk::open(dir, LogOptions::default()).unwrap()
}

fn with_segments() -> LogOptions {
    LogOptions { uses_segments: true, ..LogOptions::default() }
}

fn convert(disk: &mut Disk, purged: Option<u64>) {
    disk.convert(purged, u64::MAX).unwrap();
    assert!(matches!(disk.reader(), DiskReader::Segments(_)));
}

/// The content that a log must have.
#[derive(Debug, Clone, Default, PartialEq)]
struct Model {
    entries: BTreeMap<u64, Vec<u8>>,
    purged: Option<u64>,
    /// Each append raises it, and fills its entry with it.
    vote: Option<u8>,
}

impl Model {
    fn of(disk: &Disk) -> Self {
        let entries = disk.reader().read(0..u64::MAX).map(Result::unwrap).collect();
        Model { entries, purged: disk.get(Value::Purged).unwrap(), vote: disk.get(Value::Vote).unwrap() }
    }

    fn first(&self) -> u64 {
        self.purged.map_or(0, |index| index + 1)
    }

    fn append(&mut self, disk: &mut Disk, size: usize) {
        let (index, vote) = (self.first() + self.entries.len() as u64, self.vote.unwrap_or(0) + 1);
        disk.set(Value::Vote, Some(&encode(&vote).unwrap())).unwrap();
        disk.append(&[(index, vec![vote; size])]).unwrap();
        self.entries.insert(index, vec![vote; size]);
        self.vote = Some(vote);
    }

    fn append_flushed(&mut self, disk: &mut Disk, count: usize, size: usize) {
        for _ in 0..count {
            self.append(disk, size);
            disk.flush().unwrap();
        }
    }

    fn truncate(&mut self, disk: &mut Disk, from: u64) {
        disk.truncate(from).unwrap();
        self.entries.retain(|index, _| *index < from);
    }

    fn purge(&mut self, disk: &mut Disk, through: u64) {
        disk.purge(through, &encode(&through).unwrap()).unwrap();
        self.entries.retain(|index, _| *index > through);
        self.purged = Some(through);
    }
}

fn segment_files(dir: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    let paths = fs::read_dir(dir.join("segments")).unwrap().map(|file| file.unwrap().path());
    let paths = paths.filter(|path| path.extension().is_some_and(|extension| extension == "segment"));
    paths.map(|path| (path.clone(), fs::read(path).unwrap())).collect()
}

/// Creates four segments with two entries each.
fn four_segments(dir: &Path) -> (Disk, Model) {
    let (mut disk, mut model) = (open(dir), Model::default());
    convert(&mut disk, None);
    model.append_flushed(&mut disk, 8, 10_000);
    assert_eq!(segment_files(dir).len(), 4);
    (disk, model)
}

#[test]
fn purged_segments_are_deleted_and_the_vote_stays() {
    let dir = tempfile::tempdir().unwrap();
    let (mut disk, mut model) = four_segments(dir.path());
    for (through, files) in [(2, 4), (3, 3), (99, 1)] {
        model.purge(&mut disk, through);
        disk.flush().unwrap();
        while disk.remove_earliest(through).unwrap() {}
        assert_eq!(segment_files(dir.path()).len(), files);
    }
    drop(disk);
    assert_eq!(Model::of(&open(dir.path())), model);
}

#[test]
fn damage_in_any_segment_is_found_and_the_files_are_not_changed() {
    let dir = tempfile::tempdir().unwrap();
    let (_, model) = four_segments(dir.path());
    for (path, whole) in segment_files(dir.path()) {
        let mut flipped = whole.clone();
        flipped[5_000] ^= 1;
        // The size of one flush, so that the rest of the file is valid.
        let flush = 10_063;
        let cut = |bytes: usize| Some(&whole[..whole.len() - bytes]);
        for damaged in [Some(&flipped[..]), cut(1), cut(flush), cut(whole.len()), None] {
            damaged.map_or_else(|| fs::remove_file(&path), |bytes| fs::write(&path, bytes)).unwrap();
            let before = segment_files(dir.path());
            let read = |disk: Disk| disk.reader().read(0..u64::MAX).try_for_each(|entry| entry.map(drop));
            let error = Disk::open(dir.path(), LogOptions::default()).and_then(read).unwrap_err();
            assert!(error.to_string().contains("empty node.data_dir"), "{error}");
            assert!(segment_files(dir.path()) == before);
        }
        fs::write(&path, whole).unwrap();
    }
    assert!(Model::of(&open(dir.path())) == model);
}

#[test]
fn a_lost_flush_does_not_bring_back_the_entry_that_it_has_replaced() {
    let dir = tempfile::tempdir().unwrap();
    let (mut disk, mut model) = four_segments(dir.path());
    model.append_flushed(&mut disk, 1, 10_000);
    let (path, older) = segment_files(dir.path()).pop_last().unwrap();
    model.truncate(&mut disk, 8);
    model.append_flushed(&mut disk, 2, 10_000);
    drop(disk);
    fs::write(path, older).unwrap();
    assert!(open(dir.path()).reader().read(8..9).next().unwrap().is_err());
}

#[test]
fn a_start_reads_no_full_segment_unless_its_index_is_missing_or_damaged() {
    let dir = tempfile::tempdir().unwrap();
    let (_, model) = four_segments(dir.path());
    let files: Vec<_> = segment_files(dir.path()).into_iter().collect();
    fs::remove_file(files[0].0.with_extension("index")).unwrap();
    fs::write(files[1].0.with_extension("index"), "torn").unwrap();
    assert!(Model::of(&open(dir.path())) == model);
    for (path, bytes) in &files[..3] {
        fs::write(path, vec![0; bytes.len()]).unwrap();
    }
    assert_eq!(open(dir.path()).first_gap(None).unwrap(), None);
}

#[test]
fn an_entry_that_is_damaged_later_is_not_read() {
    let dir = tempfile::tempdir().unwrap();
    let (disk, _) = four_segments(dir.path());
    let (path, mut bytes) = segment_files(dir.path()).pop_first().unwrap();
    bytes[5_000] ^= 1;
    fs::write(&path, bytes).unwrap();
    let error = disk.reader().read(0..1).next().unwrap().unwrap_err();
    assert!(error.to_string().contains(path.to_str().unwrap()), "{error}");
}

#[test]
fn a_conversion_keeps_the_entries_that_are_not_purged_and_frees_the_database() {
    for purged in [1, 10, 99] {
        let dir = tempfile::tempdir().unwrap();
        let (mut disk, mut model) = (open(dir.path()), Model::default());
        model.append_flushed(&mut disk, 9, 300_000);
        model.append_flushed(&mut disk, 4, 100);
        model.purge(&mut disk, purged);
        disk.flush().unwrap();
        convert(&mut disk, model.purged);
        assert!(fs::metadata(dir.path().join("log/db")).unwrap().len() < 1 << 20, "the space is free");
        drop(disk);
        assert!(Model::of(&open(dir.path())) == model);
    }
}

#[test]
fn a_conversion_survives_a_crash_after_each_step() {
    let steps: [fn(&Path); 7] = [
        |dir| drop(Segments::create(dir).unwrap()),
        |dir| fs::write(dir.join("segments/000000000000.segment"), "torn").unwrap(),
        |dir| {
            let database = LogDatabase::open(dir, LogOptions::default()).unwrap().unwrap();
            conversion::copy(&database, dir, None, database.flushes().unwrap(), u64::MAX).unwrap();
        },
        |dir| LogDatabase::open(dir, LogOptions::default()).unwrap().unwrap().mark_converted().unwrap(),
        |dir| fs::rename(dir.join("log"), dir.join("log.converted")).unwrap(),
        |dir| drop(sled::Config::new().path(dir.join("log")).flush_every_ms(None).open().unwrap()),
        |dir| fs::remove_file(dir.join("log.converted/db")).unwrap(),
    ];
    for done in 0..=steps.len() {
        let dir = tempfile::tempdir().unwrap();
        let (mut disk, mut model) = (open(dir.path()), Model::default());
        model.append_flushed(&mut disk, 3, 10);
        drop(disk);
        steps[..done].iter().for_each(|step| step(dir.path()));
        for is_converted in [done > 3, true] {
            let mut disk = open(dir.path());
            assert_eq!(Model::of(&disk), model, "after {done} steps");
            assert_eq!(dir.path().join("segments").exists(), is_converted);
            assert!(!dir.path().join("log.converted").exists());
            convert(&mut disk, None);
            model.append_flushed(&mut disk, 1, 10);
        }
    }
}

#[tokio::test]
async fn without_space_for_a_copy_the_log_stays_in_its_database_until_a_later_start() {
    let dir = tempfile::tempdir().unwrap();
    let space = TestDisk::new(SpaceLevel::Low);
    let start = |options| {
        let gate = Gate::new(Some(space.clone()), SpaceLevel::Routes);
        LogStore::<RouteGroup>::open(dir.path(), options, gate).unwrap()
    };
    append_singly(&mut start(LogOptions::default()), 0..1).await;

    let mut log = start(with_segments());
    assert!(!log.has_segments() && !dir.path().join("segments").exists());
    let vote = VoteOf::<RouteGroup>::new(3, NodeId::new(7));
    let committed = Some(route_id(0));
    log.save_committed(committed).await.unwrap();
    log.save_vote(&vote).await.unwrap();
    drop(log);

    space.set(SpaceLevel::Enough);
    drop(start(with_segments()));
    let disk = open(dir.path());
    assert!(matches!(disk.reader(), DiskReader::Segments(_)));
    assert_eq!(
        (disk.get(Value::Vote).unwrap(), disk.get(Value::Committed).unwrap()),
        (Some(vote), committed)
    );
}

#[test]
fn the_bytes_of_records_do_not_change() {
    let mut bytes = Vec::new();
    Record::Entry { index: 7, bytes: b"e" }.write(1, &mut bytes);
    Record::Flush { count: 3, entries: 5..8, values: [b"v", b"c", b""] }.write(1, &mut bytes);
    let hex: Vec<_> = bytes.iter().map(|byte| format!("{byte:02x}")).collect();
    assert_eq!(
        hex.concat(),
        "6e265aa20000000a01000000000000000765\
         3f33c2dc00000027020000000000000003000000000000000500000000000000080000000176000000016300000000"
    );
}

#[derive(Debug, Clone)]
enum Step {
    Append(usize),
    /// The indices count from the first entry.
    Truncate(u64),
    Purge(u64),
    Flush,
    Rotate,
    /// The power fails during a flush. The file ends early, or one of its new bytes is wrong.
    Tear {
        at: prop::sample::Index,
        is_cut: bool,
    },
}

fn step() -> impl Strategy<Value = Step> {
    prop_oneof![
        6 => (0..300_usize).prop_map(Step::Append),
        1 => Just(Step::Rotate),
        4 => (0..12_000_usize).prop_map(Step::Append),
        1 => (0..9_u64).prop_map(Step::Truncate),
        1 => (0..5_u64).prop_map(Step::Purge),
        4 => Just(Step::Flush),
        1 => (any::<prop::sample::Index>(), any::<bool>()).prop_map(|(at, is_cut)| Step::Tear { at, is_cut }),
    ]
}

fn seeded(cases: u32) -> ProptestConfig {
    ProptestConfig {
        cases,
        rng_seed: RngSeed::Fixed(5),
        failure_persistence: None,
        ..ProptestConfig::default()
    }
}

proptest! {
    #![proptest_config(seeded(24))]

    #[test]
    fn after_a_power_failure_segments_have_exactly_what_was_flushed(steps in vec(step(), 30..80)) {
        let dir = tempfile::tempdir().unwrap();
        let (mut disk, mut model, mut flushed) = (open(dir.path()), Model::default(), Model::default());
        convert(&mut disk, None);
        for step in steps {
            match step {
                Step::Append(size) => model.append(&mut disk, size),
                Step::Truncate(from) => model.truncate(&mut disk, model.first() + from),
                Step::Purge(through) => model.purge(&mut disk, model.first() + through),
                Step::Flush | Step::Rotate => {
                    disk.flush().unwrap();
                    if matches!(step, Step::Rotate) {
                        disk.rotate().unwrap();
                    }
                    flushed = model.clone();
                }
                Step::Tear { at, is_cut } => {
                    let count_file = dir.path().join("log.flushes");
                    let (before, count) = (segment_files(dir.path()), fs::read(&count_file).unwrap());
                    disk.flush().unwrap();
                    drop(disk);
                    let (path, mut bytes) = segment_files(dir.path()).pop_last().unwrap();
                    let start = before.get(&path).map_or(0, Vec::len);
                    let at = start + at.index(bytes.len() - start);
                    if is_cut { bytes.truncate(at) } else { bytes[at] ^= 0xff }
                    fs::write(path, bytes).unwrap();
                    fs::write(count_file, count).unwrap();
                    (disk, model) = (open(dir.path()), flushed.clone());
                    prop_assert!(Model::of(&disk) == model && segment_files(dir.path()) == before);
                }
            }
            if let Some(through) = flushed.purged {
                disk.remove_earliest(through).unwrap();
            }
            prop_assert!(Model::of(&disk).entries == flushed.entries);
        }
    }
}

proptest! {
    #![proptest_config(seeded(256))]

    #[test]
    fn a_record_is_read_only_whole_and_in_its_segment(index: u64, start: u64, end: u64, values: [Vec<u8>; 3]) {
        let values = values.each_ref().map(Vec::as_slice);
        let flush = Record::Flush { count: index, entries: start..end, values };
        for record in [Record::Entry { index, bytes: values[0] }, flush] {
            let mut bytes = Vec::new();
            record.write(1, &mut bytes);
            prop_assert_eq!(Record::parse(1, &bytes), Some((record, bytes.len())));
            prop_assert_eq!(Record::parse(2, &bytes), None);
            for at in 0..bytes.len() {
                let mut damaged = bytes.clone();
                damaged[at] ^= 1 << (index % 8);
                prop_assert_eq!(Record::parse(1, &damaged).or(Record::parse(1, &bytes[..at])), None);
            }
        }
    }

    #[test]
    fn any_body_is_refused_or_written_back_alike(kind in 0..4_u8, rest in vec(prop_oneof![9 => Just(0_u8), 1 => 0..4_u8], 0..44)) {
        let checked = [&(rest.len() as u32 + 1).to_be_bytes()[..], &[kind], &rest].concat();
        let bytes = [&checksum(1, &checked)[..], &checked].concat();
        if let Some((record, _)) = Record::parse(1, &bytes) {
            let mut written = Vec::new();
            record.write(1, &mut written);
            prop_assert_eq!(&written, &bytes);
        }
    }
}
