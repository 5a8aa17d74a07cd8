//! The course of a run: the seed chooses the cluster, faults and commands run side by side, and then the cluster must heal.

use std::fmt;
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_util::future::join_all;
use tokio::net::HOSTS;
use tokio::task::JoinHandle;
use tokio::time::sleep;
use tokio::world;
use tracing::info;

use crate::dice::Dice;
use crate::host::{Host, Plan, Site};
use crate::invariants::{acknowledged_survives, heals};
use crate::{crowd, faults, old_disks, operator, refill, scripts};

/// Each clock is off by at most this many parts in a million (`docs/contributors/consensus.md`, "Leases").
pub(crate) const MAX_DRIFT_PPM: i64 = 10_000;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Scene {
    /// Up to three faults and two commands at a time, for a minute or two.
    Faults,
    /// The same with some minutes between them, for six hours.
    Life,
    /// All nodes are short of CPU, while the cluster grows from three nodes to nine and shrinks again.
    Starved,
    /// Only one leader has a fault, for a minute, and the other nodes must go on.
    Straggler,
    /// The only seat passes from one node to another, while both read and write.
    Handover,
    /// A leader is cut off, and removed meanwhile.
    Exile,
    /// A node comes up while it is being removed.
    Comeback,
    /// A stale or empty replica is filled several times, with a fault at each stage of the transfer.
    Refill,
    /// A stale replica has no room for a second copy of the store.
    Cramped,
    /// A replica returns from an old disk snapshot, and can form a quorum with one that is behind.
    Fork,
    /// The cluster grows to 50 nodes without faults, and the work of its nodes is counted.
    Crowd,
}

/// The work of some runs.
#[derive(Default)]
pub(crate) struct Totals {
    runs: usize,
    time: Duration,
    faults: usize,
    commands: usize,
    writes: usize,
}

impl Totals {
    pub(crate) fn of(faults: usize, commands: usize) -> Self {
        Totals { faults, commands, ..Totals::default() }
    }

    pub(crate) fn add(&mut self, more: &Totals) {
        self.runs += more.runs;
        self.time += more.time;
        self.faults += more.faults;
        self.commands += more.commands;
        self.writes += more.writes;
    }
}

impl fmt::Display for Totals {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (Totals { runs, faults, commands, writes, .. }, days) =
            (self, self.time.as_secs_f64() / 86_400.0);
        write!(
            f,
            "{runs} runs without a violation, {days:.3} simulated days, {faults} faults, {commands} commands, {writes} writes"
        )
    }
}

impl Scene {
    pub(crate) fn name(self) -> String {
        format!("{self:?}").to_lowercase()
    }

    pub(crate) fn named(name: &str) -> Scene {
        use Scene::*;
        let all = [Faults, Life, Starved, Straggler, Handover, Exile, Comeback, Refill, Cramped, Fork, Crowd];
        all.into_iter()
            .find(|scene| scene.name() == name)
            .unwrap_or_else(|| panic!("SCENE is one of {:?}", all.map(Scene::name)))
    }

    pub(crate) async fn play(self, seed: u64, dir: PathBuf) -> Totals {
        let mut dice = Dice::new(seed);
        let site = self.site(&mut dice, &dir);
        if self == Scene::Faults {
            // In some runs, one host has an engine that cannot stream.
            site.hosts
                .get((seed % 8) as usize)
                .inspect(|host| host.store.needs_files.store(true, Ordering::Relaxed));
        }
        tokio::spawn(site.clone().supervise());
        let totals = match self {
            Scene::Faults => disturb(&site, dice.millis(30_000..=120_000), 10_000, dice).await,
            Scene::Life => disturb(&site, Duration::from_hours(6), 600_000, dice).await,
            Scene::Starved => scripts::starve(&site).await,
            Scene::Straggler => scripts::cripple_leader(&site, dice).await,
            Scene::Handover => scripts::pass_only_seat(&site, dice).await,
            Scene::Exile => scripts::exile_leader(&site).await,
            Scene::Comeback => scripts::return_during_removal(&site, dice).await,
            Scene::Refill => refill::interrupt_each_stage(&site, dice).await,
            Scene::Cramped => refill::replace_cramped_replica(&site, dice).await,
            Scene::Fork => old_disks::restore_in_any_order(&site, dice).await,
            Scene::Crowd => crowd::count_work(&site).await,
        };
        Totals { runs: 1, time: world::now(), writes: acknowledged_survives::count(), ..totals }
    }

    fn site(self, dice: &mut Dice, dir: &Path) -> Rc<Site> {
        let (hosts, client_pause) = match self {
            Scene::Faults => {
                (dice.pick(&[1, 2, 3, 3, 3, 3, 4, 4, 4, 5, 5, 6, 7, 8, 9]), dice.pick(&[300, 1_000, 3_000]))
            }
            Scene::Life => (dice.pick(&[1, 2, 3, 3, 3, 4]), 30_000),
            Scene::Starved => (9, 1_000),
            Scene::Straggler => (dice.pick(&[3, 4]), 1_000),
            Scene::Handover => (2, 50),
            Scene::Exile => (5, 3_000),
            Scene::Comeback => (4, 3_000),
            Scene::Refill | Scene::Cramped => (3, 3_000),
            // The scene writes by itself, and compares the replicas while nobody does.
            Scene::Fork => (3, 1 << 40),
            // The scene brings its own load, which is the same for each size.
            Scene::Crowd => (HOSTS, 86_400_000),
        };
        let is_random = matches!(self, Scene::Faults | Scene::Life);
        let initial = if is_random { dice.pick(&[1, 2, 3, 3, 3, 5, HOSTS]) } else { 3 }.min(hosts);
        let host = |number: usize| {
            Rc::new(Host::new(
                number,
                dir.join(number.to_string()),
                dice.pick(&[-MAX_DRIFT_PPM, 0, MAX_DRIFT_PPM]),
            ))
        };
        let site = Site {
            hosts: (0..hosts).map(host).collect(),
            initial: initial.into(),
            remove_after: Duration::from_secs(if self == Scene::Exile { 10 } else { dice.pick(&[10, 600]) }),
            client_pause: Duration::from_millis(client_pause),
            faults: Default::default(),
            commands: Default::default(),
        };
        info!("{initial} of {hosts} hosts begin; absent members are removed after {:?}", site.remove_after);
        site.hosts[..initial].iter().for_each(|host| host.plan.set(Plan::Member));
        if dice.one_in(4) {
            dice.pick(&site.hosts[..initial]).store.write_unlogged();
        }
        Rc::new(site)
    }
}

async fn disturb(site: &Rc<Site>, until: Duration, longest_pause_ms: usize, mut dice: Dice) -> Totals {
    let repeat = |is_fault: bool, mut dice: Dice| {
        let site = site.clone();
        tokio::spawn(async move {
            let mut count = 0;
            loop {
                sleep(dice.millis(0..=longest_pause_ms).min(until.saturating_sub(world::now()))).await;
                if world::now() >= until {
                    return count;
                }
                match is_fault {
                    true => faults::strike(&site, dice.fork()).await,
                    false => operator::act(&site, dice.fork()).await,
                }
                count += 1;
            }
        })
    };
    let sum =
        async |tasks: Vec<JoinHandle<usize>>| join_all(tasks).await.into_iter().map(Result::unwrap).sum();
    let faults = (0..dice.pick(&[1, 1, 2, 3])).map(|_| repeat(true, dice.fork())).collect();
    let commands = (0..dice.pick(&[0, 1, 1, 2, 2])).map(|_| repeat(false, dice.fork())).collect();
    sleep(until).await;
    info!("no further fault begins");
    heals::check(site, async { Totals::of(sum(faults).await, sum(commands).await) }).await
}
