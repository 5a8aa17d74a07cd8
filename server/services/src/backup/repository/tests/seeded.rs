//! Random events and faults. `ALTHING_SEED` chooses other events, and `ALTHING_TEST_SIZE=full` runs more seeds.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use anyhow::{Context as _, ensure};

use althing_proto::time::Timestamp;

use super::world::{Node, SharedBucket, StoreCopy, World};
use super::{DAY, MINUTE, Shared, catalog, compare_points, config, minute, restore, state, take_over, wait};
use crate::backup::encryption::Keys;
use crate::backup::repository::chain::list_chains;
use crate::backup::repository::history::server_name;
use crate::backup::repository::names::{ChainName, Entry};
use crate::backup::repository::shipper::{Shipper, Superseded};
use crate::backup::repository::state::Relation;

const ROUNDS: usize = 250;
/// The error of a clock that has jumped. A run never catches up with it.
const JUMP_MS: i64 = 400 * 86_400_000;
/// The period that [`config`] keeps restorable.
const PERIOD: Duration = Duration::from_hours(2 * 24);

/// A copy of the server that writes to the same destination.
struct ClonedServer {
    world: Shared,
    writer: Option<Shipper<Node>>,
}

/// The run of one seed.
struct Run {
    world: Shared,
    bucket: SharedBucket,
    /// The writers, each with the number of its node.
    writers: Vec<(usize, Shipper<Node>)>,
    /// The snapshot of a virtual machine.
    snapshot: Option<StoreCopy>,
    clone: Option<ClonedServer>,
    /// The true time at which each point was written.
    written: BTreeMap<String, Timestamp>,
}

impl Run {
    fn new(seed: u64) -> Self {
        let world = World::new(seed, 3);
        let bucket = world.borrow().bucket.clone();
        bucket.0.lock().refuses_overwrites = seed % 2 == 1;
        Run { world, bucket, writers: Vec::new(), snapshot: None, clone: None, written: BTreeMap::new() }
    }

    fn roll(&self, limit: usize) -> usize {
        self.world.borrow_mut().dice.below(limit)
    }

    fn change(&self, count: usize) {
        (0..count).for_each(|_| self.world.borrow_mut().change());
    }

    fn set_failures(&self, percent: usize) {
        self.world.borrow_mut().failure_percent = percent;
        self.bucket.0.lock().failure_percent = percent;
    }

    fn fill_destination(&self, free_bytes: usize) {
        let mut bucket = self.bucket.0.lock();
        bucket.capacity = Some(bucket.objects.values().map(|bytes| bytes.len()).sum::<usize>() + free_bytes);
    }

    fn chains(&self) -> Vec<ChainName> {
        list_chains(&self.bucket.copy()).unwrap()
    }

    fn delete_chain(&self, chain: ChainName) {
        let folder = format!("{chain}/");
        self.bucket.0.lock().objects.retain(|path, _| !path.starts_with(&folder));
    }

    /// The manual's remedy for a full destination.
    fn delete_oldest_chain(&self) {
        let Some(current) = state(&self.world).chain.map(|open| open.end.chain) else { return };
        // After a rollback, the state can name a chain that has expired.
        if !self.chains().contains(&current) {
            return;
        }

        let is_older = |chain: &ChainName| chain.server == current.server && chain.number < current.number;
        if let Some(oldest) = self.chains().into_iter().filter(is_older).min_by_key(|chain| chain.number) {
            self.delete_chain(oldest);
        }
    }

    fn start_writer(&mut self, node: usize) {
        self.writers.extend(take_over(&self.world, node, config()).map(|writer| (node, writer)));
    }

    fn apply_event(&mut self, round: usize) {
        let node = self.roll(3);
        match self.roll(120) {
            // A new leader starts its writer while the old one is still running.
            0..5 => self.start_writer(node),
            5..7 => self.writers.clear(),
            7..9 => {
                self.writers.retain(|(number, _)| *number != node);
                self.world.borrow_mut().restart(node);
            }
            9..11 => self.world.borrow_mut().install_snapshot(node, (node + 1) % 3),
            11..16 => self.set_failures([0, 0, 2, 5, 30][self.roll(5)]),
            16..20 => wait(&self.world, DAY * 3),
            20..30 => drop(self.world.borrow_mut().catch_up(node)),
            30..60 => self.change(self.roll(12)),
            60..63 => {
                let error = [0, 0, 0, JUMP_MS, -JUMP_MS][self.roll(5)];
                self.world.borrow_mut().set_clock_error(error);
            }
            63..66 => self.snapshot_or_roll_back(round),
            66..68 => self.start_or_stop_clone(round),
            68..70 => self.fill_destination(self.roll(5_000)),
            70..76 => self.bucket.0.lock().capacity = None,
            76 => self.delete_oldest_chain(),
            _ => wait(&self.world, MINUTE),
        }

        if self.writers.is_empty() {
            self.start_writer(node);
        }
    }

    fn snapshot_or_roll_back(&mut self, round: usize) {
        match self.snapshot.take() {
            Some(snapshot) => {
                self.writers.clear();
                self.world.borrow_mut().replace_store(snapshot.clone(), round);
                // An operator may return to the same snapshot again.
                if self.roll(3) == 0 {
                    self.snapshot = Some(snapshot);
                }
            }
            None if state(&self.world).chain.is_some() => {
                self.snapshot = Some(self.world.borrow().copy_store())
            }
            None => {}
        }
    }

    fn start_or_stop_clone(&mut self, round: usize) {
        if self.clone.take().is_some() || state(&self.world).chain.is_none() {
            return;
        }

        let world = World::new(self.roll(usize::MAX) as u64, 1);
        world.borrow_mut().replace_store(self.world.borrow().copy_store(), round);
        world.borrow_mut().bucket = self.bucket.clone();
        self.clone = Some(ClonedServer { world, writer: None });
    }

    fn step_writers(&mut self) {
        for _ in 0..self.roll(30) {
            if !self.writers.is_empty() {
                let writer = self.roll(self.writers.len());
                if self.writers[writer].1.step().is_err_and(|error| error.is::<Superseded>()) {
                    self.writers.remove(writer);
                }
            }
        }
    }

    fn step_clone(&mut self) {
        let steps = self.roll(30);
        let Some(ClonedServer { world, writer }) = &mut self.clone else { return };

        // Both servers read one clock, so each time belongs to the rows of one of them.
        world.borrow_mut().take_clock(&self.world.borrow());
        world.borrow_mut().change();
        let writer = writer.get_or_insert_with(|| take_over(world, 0, config()).unwrap());
        for _ in 0..steps {
            writer.step().unwrap();
        }
        self.world.borrow_mut().take_clock(&world.borrow());
        self.world.borrow_mut().history.append(&mut world.borrow_mut().history);
    }

    /// The true time of the oldest point. `None` if a clock that was behind has made the age of a chain unknown.
    fn oldest_point(&self) -> Option<Timestamp> {
        let now = self.world.borrow().true_time();
        if self.chains().iter().any(|chain| now.since(chain.began) > DAY * 300) {
            return None;
        }
        self.bucket.paths(".point").iter().map(|path| self.written.get(path).copied().unwrap_or(now)).min()
    }

    fn play_round(&mut self, round: usize) -> anyhow::Result<()> {
        self.apply_event(round);
        let had_points = !self.bucket.paths(".point").is_empty();
        let oldest = self.oldest_point();
        self.step_writers();
        self.step_clone();

        // Promise 34.
        let now = self.world.borrow().true_time();
        let points = self.bucket.paths(".point");
        ensure!(!had_points || !points.is_empty(), "the last chain has expired");
        if let Some((before, after)) = oldest.zip(self.oldest_point()) {
            ensure!(after <= before || now.since(after) >= PERIOD, "an expiry has shortened the period");
        }

        // Older points are compared again now and then, because an expiry could have damaged them.
        compare_points(&self.world, |path| !self.written.contains_key(path) || self.roll(100) == 0)?;
        for path in points {
            self.written.entry(path).or_insert(now);
        }
        Ok(())
    }

    /// Ends all faults. The writer must catch up, and health must warn if a restore would not find its point.
    fn heal(&mut self) -> anyhow::Result<Shipper<Node>> {
        self.set_failures(0);
        self.bucket.0.lock().capacity = None;
        self.world.borrow_mut().set_clock_error(0);
        self.clone = None;
        self.writers.clear();
        let mut writer = take_over(&self.world, 0, config())?;
        (0..4).for_each(|_| minute(&self.world, &mut writer, 1));

        compare_points(&self.world, |_| true)?;
        let state = state(&self.world);
        ensure!(state.problems.is_empty(), "problems remain: {:?}", state.problems);
        let chain = state.chain.context("there is no chain")?.end.chain;
        self.check_newest_point(Some(chain))?;
        if !self.has_conflict() {
            self.check_newest_point(None).context("health is silent")?;
        }
        Ok(writer)
    }

    fn has_conflict(&self) -> bool {
        state(&self.world).foreign.is_some_and(|foreign| foreign.relation == Relation::Conflicting)
    }

    /// Restores the present from the whole repository, or from `only` one chain.
    fn check_newest_point(&self, only: Option<ChainName>) -> anyhow::Result<()> {
        let catalog = match only {
            Some(chain) => super::chain_catalog(&self.bucket.copy(), chain),
            None => catalog(&self.bucket),
        };
        let now = self.world.borrow().now;
        let newest = restore(&catalog, Some(now), Keys::default())?;
        ensure!(newest.rows == self.world.borrow_mut().rows(0), "the writer has not caught up");
        ensure!(newest.missing.is_empty(), "files are missing: {:?}", newest.missing);
        Ok(())
    }

    /// Once only this server has written for weeks, a restore needs no chain's name.
    fn pass_weeks(&self, writer: &mut Shipper<Node>) -> anyhow::Result<()> {
        // A stopped server's points in the future stay the newest, until the operator follows the warning.
        let now = self.world.borrow().now;
        for path in self.bucket.paths(".point") {
            let (chain, point) = path.split_once('/').context("a point is in a folder")?;
            let chain = ChainName::parse(chain).context("the name is valid")?;
            let is_future = Entry::parse(point).is_some_and(|point| point.time > now);
            if is_future && Some(chain.server) != state(&self.world).server {
                self.delete_chain(chain);
            }
        }

        for _ in 0..3 {
            wait(&self.world, DAY * 8);
            (0..2).for_each(|_| minute(&self.world, writer, 20));
        }
        self.check_newest_point(None).context("weeks after the last rollback or clone")?;
        ensure!(!self.has_conflict(), "health still warns of another server");
        ensure!(state(&self.world).problem().is_none(), "{:?}", state(&self.world).problem());
        Ok(())
    }

    /// The deletion of a chain must also free the space of its files.
    fn recover_from_full_destination(&self, writer: &mut Shipper<Node>) -> anyhow::Result<()> {
        self.fill_destination(0);
        minute(&self.world, writer, 1);
        ensure!(state(&self.world).problem().is_some(), "a full destination is not reported");

        self.delete_oldest_chain();
        self.bucket.0.lock().capacity = Some(0);
        (0..3).for_each(|_| minute(&self.world, writer, 1));
        let unlisted = self.unlisted_files();
        ensure!(unlisted.is_empty(), "{} files of a deleted chain fill the destination", unlisted.len());

        self.bucket.0.lock().capacity = None;
        (0..2).for_each(|_| minute(&self.world, writer, 1));
        compare_points(&self.world, |_| true)?;
        self.check_newest_point(None)
    }

    /// The objects of this server's uploaded files that no chain lists.
    fn unlisted_files(&self) -> Vec<String> {
        let server = server_name(state(&self.world).server.unwrap());
        let mut lists = String::new();
        for path in self.bucket.paths(".files").iter().filter(|path| path.contains(&server)) {
            lists.push_str(&String::from_utf8_lossy(&self.bucket.0.lock().objects[path]));
        }

        let is_listed = |path: &String| lists.contains(&path.rsplit('/').next().unwrap()[..32]);
        self.bucket.paths(&format!("files-{server}")).into_iter().filter(|path| !is_listed(path)).collect()
    }

    fn play(&mut self) -> anyhow::Result<()> {
        for round in 1..=ROUNDS {
            self.play_round(round).with_context(|| format!("round {round}"))?;
        }
        ensure!(self.written.len() > 10, "only {} points were written", self.written.len());

        let mut writer = self.heal()?;
        self.pass_weeks(&mut writer)?;
        self.recover_from_full_destination(&mut writer)
    }
}

/// Promise 28.
#[test]
fn every_listed_point_equals_the_store() {
    let first: u64 = std::env::var("ALTHING_SEED").map_or(1, |seed| seed.parse().unwrap());
    let seeds = if std::env::var("ALTHING_TEST_SIZE").is_ok_and(|size| size == "full") { 20 } else { 2 };
    let mut has_expired = false;
    let mut has_several_servers = false;
    for seed in first..first + seeds {
        let mut run = Run::new(seed);
        run.play().unwrap_or_else(|error| panic!("seed {seed}: {error:#}"));

        has_expired |= !run.world.borrow().expired.is_empty();
        has_several_servers |= BTreeSet::from_iter(run.chains().iter().map(|chain| chain.server)).len() > 1;
    }
    assert!(has_expired, "no chain has expired");
    assert!(has_several_servers, "no server has taken a new number");
}
