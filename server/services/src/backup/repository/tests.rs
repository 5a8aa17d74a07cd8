//! Tests of the writer and the reader together.

mod histories;
mod seeded;
mod world;

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use age::secrecy::ExposeSecret as _;
use anyhow::ensure;
use bytes::Bytes;

use althing_base::config::Backup;
use althing_proto::time::Timestamp;
use althing_storage::BackupHead;
use althing_storage::embedded::backup::changes::decode_rows;

use super::catalog::Catalog;
use super::names::{ChainName, Entry, Kind};
use super::packing::files_in;
use super::shipper::Shipper;
use super::{MissingFile, Restorable, State};
use crate::backup::encryption::Keys;
use crate::backup::file::Reader;
use world::{Node, Rows, SharedBucket, World, content};

const MINUTE: Duration = Duration::from_mins(1);
const DAY: Duration = Duration::from_hours(24);

type Shared = Rc<RefCell<World>>;

fn config() -> Backup {
    Backup { destination: Some("s3://test".into()), keep: 2, ..Backup::default() }
}

fn take_over(world: &Shared, number: usize, config: Backup) -> anyhow::Result<Shipper<Node>> {
    Shipper::take_over(Node { world: Rc::clone(world), number }, config, true)
}

fn wait(world: &Shared, time: Duration) {
    let mut world = world.borrow_mut();
    world.now = world.now.after(time);
}

fn state(world: &Shared) -> State {
    State::of(&world.borrow().head).unwrap()
}

/// Lets a minute pass with `changes`, and the writer finish its work.
fn minute(world: &Shared, shipper: &mut Shipper<Node>, changes: usize) {
    (0..changes).for_each(|_| world.borrow_mut().change());
    wait(world, MINUTE);
    assert!((0..5_000).any(|_| !shipper.step().unwrap()), "the writer never rests");
}

/// A server with a base and four more points.
fn backed_up(config: Backup) -> (Shared, Shipper<Node>) {
    let world = World::new(1, 1);
    let mut shipper = take_over(&world, 0, config).unwrap();
    (0..5).for_each(|_| minute(&world, &mut shipper, 8));
    (world, shipper)
}

fn catalog(bucket: &SharedBucket) -> Catalog {
    Catalog::read(Arc::new(bucket.copy()), None).unwrap()
}

fn chain_catalog(bucket: &SharedBucket, chain: ChainName) -> Catalog {
    Catalog::read(Arc::new(bucket.clone()), Some(chain)).unwrap()
}

#[derive(Debug)]
struct Restored {
    time: Timestamp,
    rows: Rows,
    missing: Vec<MissingFile>,
    notes: Vec<String>,
}

/// Restores a point, and checks that each of its files is right or named.
fn restore(catalog: &Catalog, at: Option<Timestamp>, keys: Keys) -> anyhow::Result<Restored> {
    let point = catalog.choose(at, Timestamp::from_millis(u64::MAX))?;
    let mut restored =
        Restored { time: point.time, rows: Vec::new(), missing: Vec::new(), notes: point.notes.clone() };
    let input = Restorable::open(point, keys, true, &std::env::temp_dir(), &mut |_, _| {})?;
    let missing = input.missing_files();
    let mut reader = Reader::open(input)?;
    let mut files = Vec::new();
    while let Some(parts) = reader.next_rows()? {
        for rows in parts {
            files.extend(files_in(&rows)?);
            restored.rows.extend(decode_rows(&rows)?);
        }
    }
    let mut contents: BTreeMap<_, Vec<u8>> = BTreeMap::new();
    while let Some(piece) = reader.next_piece()? {
        contents.entry(piece.file.id).or_default().extend(piece.bytes);
    }
    restored.missing = missing.to_vec();
    let right =
        files.iter().filter(|file| contents.get(&file.id).is_some_and(|bytes| content(**file) == *bytes));
    ensure!(right.count() + restored.missing.len() == files.len(), "a file is wrong, or missing in silence");
    Ok(restored)
}

/// Compares the listed points whose paths `is_wanted` accepts with the store's rows at their times.
fn compare_points(world: &Shared, mut is_wanted: impl FnMut(&str) -> bool) -> anyhow::Result<()> {
    let bucket = world.borrow().bucket.copy();
    for path in bucket.paths(".point").iter().filter(|path| is_wanted(path)) {
        let (chain, point) = path.split_once('/').unwrap();
        let point = Entry::parse(point).unwrap();
        let catalog = chain_catalog(&bucket, ChainName::parse(chain).unwrap());
        let restored = restore(&catalog, Some(point.time), Keys::default())?;
        ensure!(restored.rows == world.borrow().history[&point.time], "{point} differs from the store");
        ensure!(
            restored.missing.iter().all(|file| !file.is_damage),
            "{point} has lost {:?}",
            restored.missing
        );
    }
    Ok(())
}

#[test]
fn the_comparison_finds_a_skipped_piece() {
    let (world, mut shipper) = backed_up(config());
    compare_points(&world, |_| true).unwrap();
    world.borrow_mut().skips_changes = true;
    (0..2).for_each(|_| minute(&world, &mut shipper, 8));
    assert!(compare_points(&world, |_| true).unwrap_err().to_string().contains("differs from the store"));
}

/// Lets a new writer continue from the point that was the head `points` minutes ago.
fn fork(points: usize) -> Shared {
    let (world, mut shipper) = backed_up(config());
    let end = state(&world).chain.unwrap().end;
    (0..points).for_each(|_| minute(&world, &mut shipper, 8));
    let mut forked = state(&world);
    forked.chain.as_mut().unwrap().end = end;
    let head = world.borrow().head.clone();
    let state = serde_json::to_vec(&forked).unwrap();
    assert!(world.borrow_mut().swap(0, BackupHead { revision: head.revision + 1, state, ..head }));
    minute(&world, &mut take_over(&world, 0, config()).unwrap(), 1);
    world
}

#[test]
fn the_comparison_finds_a_forked_chain() {
    assert!(compare_points(&fork(1), |_| true).unwrap_err().to_string().contains("differs from the store"));
}

#[test]
fn a_store_that_was_rolled_back_leaves_its_old_chains_alone() {
    let world = fork(2);
    let catalog = catalog(&world.borrow().bucket);
    let [old, new] = &catalog.periods()[..] else { panic!("there is no new chain") };
    assert_eq!((old.points, new.points), (7, 1));
    assert_ne!(old.server, new.server);
    let newest = restore(&catalog, None, Keys::default()).unwrap();
    assert!(newest.rows == world.borrow_mut().rows(0));
    assert!(newest.notes.concat().contains(&old.location), "{:?}", newest.notes);
}

/// The ways in which an object can go wrong, given the bytes of another one.
fn damages(bytes: &Bytes, other: &Bytes) -> [Option<Bytes>; 4] {
    let mut flipped = bytes.to_vec();
    flipped[bytes.len() - 6] ^= 1;
    [None, Some(bytes.slice(..bytes.len() - 1)), Some(flipped.into()), Some(other.clone())]
}

/// Promise 28.
#[test]
fn every_damaged_object_is_named() {
    let (world, _) = backed_up(config());
    let bucket = world.borrow().bucket.copy();
    let objects = bucket.0.lock().objects.clone();
    let newest = restore(&catalog(&bucket), None, Keys::default()).unwrap();
    let last_entry = bucket.paths("chain-").pop().unwrap();
    let mut named_files = 0;
    for ((path, bytes), other) in objects.iter().zip(objects.values().cycle().skip(1)) {
        for damaged in damages(bytes, other) {
            // Nothing in the repository can show that its very last object is missing.
            if damaged.is_none() && *path == last_entry {
                continue;
            }
            let copy = bucket.copy();
            copy.0.lock().objects.remove(path);
            copy.0.lock().objects.extend(damaged.map(|bytes| (path.clone(), bytes)));
            let result = restore(&catalog(&copy), None, Keys::default());
            let Some(entry) = Entry::parse(path.split_once('/').unwrap().1) else {
                // `restore` has compared the other files. This one may belong only to an earlier point.
                let restored = result.unwrap();
                assert!(
                    restored.missing.iter().all(|file| file.is_damage && file.description.contains(path)),
                    "{path}"
                );
                named_files += restored.missing.len();
                continue;
            };
            let error = format!("{:#}", result.unwrap_err());
            assert!(error.contains(&entry.hash.to_string()), "{path}: {error}");
            if let Some((_, advised)) = error.split_once("--at ") {
                let earlier =
                    restore(&catalog(&copy), Timestamp::from_xep0082(advised), Keys::default()).unwrap();
                assert!(earlier.time < newest.time && earlier.rows == world.borrow().history[&earlier.time]);
            }
        }
    }
    assert!(named_files > 20);
}

#[test]
fn a_gap_in_the_current_chain_causes_a_new_base() {
    let (world, mut shipper) = backed_up(config());
    let lost = world.borrow().bucket.paths(".point").remove(2);
    world.borrow().bucket.0.lock().objects.remove(&lost);
    let before_gap = catalog(&world.borrow().bucket).periods()[0].restorable.unwrap().1;
    let restored = restore(&catalog(&world.borrow().bucket), Some(before_gap.after(MINUTE)), Keys::default());
    assert!(
        restored
            .map_or_else(|error| error.to_string(), |restored| restored.notes.concat())
            .contains("is missing")
    );
    wait(&world, MINUTE * 60);
    minute(&world, &mut shipper, 1);
    let newest = restore(&catalog(&world.borrow().bucket), None, Keys::default()).unwrap();
    assert!(newest.rows == world.borrow_mut().rows(0));
}

#[test]
fn an_idle_server_writes_nothing_but_stays_restorable() {
    let (world, mut shipper) = backed_up(config());
    let before = world.borrow().bucket.paths("");
    (0..3).for_each(|_| minute(&world, &mut shipper, 0));
    assert_eq!(world.borrow().bucket.paths(""), before);
    assert_eq!(state(&world).restorable_at, Some(world.borrow().now));
    shipper.set_request(1, true);
    minute(&world, &mut shipper, 0);
    let run = world.borrow_mut().runs.pop().unwrap();
    assert_eq!((run.request, run.ended.is_some(), run.error), (Some(1), true, None));
}

#[test]
fn pieces_continue_during_a_base_and_expiry_deletes_only_unneeded_files() {
    let (world, mut shipper) = backed_up(config());
    let first_files = world.borrow().bucket.paths("files-");
    wait(&world, DAY * 8);
    for _ in 0..80 {
        world.borrow_mut().change();
        wait(&world, MINUTE / 3);
        shipper.step().unwrap();
        assert!(world.borrow().now.since(state(&world).restorable_at.unwrap()) <= MINUTE);
    }
    minute(&world, &mut shipper, 1);
    assert_eq!(catalog(&world.borrow().bucket).periods().len(), 2);
    assert!(!world.borrow().bucket.paths(".changes").is_empty());
    wait(&world, DAY * 3);
    minute(&world, &mut shipper, 1);
    assert_eq!((catalog(&world.borrow().bucket).periods().len(), world.borrow().expired.len()), (1, 1));
    let files = world.borrow().bucket.paths("files-");
    assert!(first_files.iter().any(|path| !files.contains(path)));
    compare_points(&world, |_| true).unwrap();
}

#[test]
fn new_recipients_get_a_chain_that_reveals_nothing() {
    let (world, _) = backed_up(config());
    let before = world.borrow().bucket.paths("");
    let key = age::pq::Identity::generate();
    let recipients = vec![key.to_public().to_string()];
    let mut shipper = take_over(&world, 0, Backup { recipients, ..config() }).unwrap();
    (0..2).for_each(|_| minute(&world, &mut shipper, 8));
    let bucket = world.borrow().bucket.copy();
    let refusal = restore(&catalog(&bucket), None, Keys::default()).unwrap_err();
    assert!(format!("{refusal:#}").contains("--identity"), "{refusal:#}");
    let restored =
        restore(&catalog(&bucket), None, Keys::parse(key.to_string().expose_secret()).unwrap()).unwrap();
    assert!(restored.missing.is_empty() && restored.rows == world.borrow_mut().rows(0));
    for (path, bytes) in bucket.0.lock().objects.iter().filter(|(path, _)| !before.contains(path)) {
        let text = format!("{path}{}", String::from_utf8_lossy(bytes));
        let kind = Entry::parse(path.split_once('/').unwrap().1).map(|entry| entry.kind);
        let is_public = matches!(kind, Some(Kind::Start | Kind::Summary | Kind::Files));
        assert_eq!(text.contains("age-encryption.org"), !is_public, "{path}");
        assert!(!text.contains("owner") && !text.contains("secret"), "{path}");
    }
}

#[test]
fn a_copy_of_the_store_takes_another_number_when_it_finds_a_later_chain() {
    let (world, mut shipper) = backed_up(config());
    let copied = world.borrow().head.state.clone();
    for _ in 0..2 {
        wait(&world, DAY * 8);
        minute(&world, &mut shipper, 1);
    }
    let original = world.borrow().bucket.paths("");
    let head = world.borrow().head.clone();
    assert!(world.borrow_mut().swap(0, BackupHead { revision: head.revision + 1, state: copied, ..head }));
    let mut copy = take_over(&world, 0, config()).unwrap();
    for _ in 0..3 {
        minute(&world, &mut copy, 1);
        assert!(world.borrow().bucket.paths("").iter().filter(|path| original.contains(path)).eq(&original));
        wait(&world, DAY * 8);
    }
}

#[test]
fn files_for_earlier_recipients_expire_with_their_chain() {
    let (world, _) = backed_up(config());
    let unencrypted = world.borrow().bucket.paths("");
    let recipients = vec![age::pq::Identity::generate().to_public().to_string()];
    let mut shipper = take_over(&world, 0, Backup { recipients, ..config() }).unwrap();
    minute(&world, &mut shipper, 0);
    wait(&world, DAY * 3);
    minute(&world, &mut shipper, 0);
    assert!(world.borrow().bucket.paths("").iter().all(|path| !unencrypted.contains(path)));
}
