//! The course of a run: the seed chooses the cluster, faults and commands run side by side, and then the cluster must heal.

use std::fmt;
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::time::Duration;

use futures_util::future::join_all;
use tokio::net::HOSTS;
use tokio::task::JoinHandle;
use tokio::time::sleep;
use tokio::world;
use tracing::info;

use crate::dice::Dice;
use crate::host::{Host, Plan, Site};
use crate::invariants::{acknowledged_survives, heals, majority_goes_on, starved_stays_up};
use crate::{faults, operator};

/// Each clock is off by at most this many parts in a million (`docs/consensus.md`, "Leases").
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
        let all = [Scene::Faults, Scene::Life, Scene::Starved, Scene::Straggler];
        all.into_iter()
            .find(|scene| scene.name() == name)
            .unwrap_or_else(|| panic!("SCENE is one of {:?}", all.map(Scene::name)))
    }

    pub(crate) async fn play(self, seed: u64, dir: PathBuf) -> Totals {
        let mut dice = Dice::new(seed);
        let site = self.site(&mut dice, &dir);
        tokio::spawn(site.clone().supervise());
        let totals = match self {
            Scene::Faults => disturb(&site, dice.millis(30_000..=120_000), 10_000, dice).await,
            Scene::Life => disturb(&site, Duration::from_secs(6 * 3_600), 600_000, dice).await,
            Scene::Starved => starve(&site).await,
            Scene::Straggler => cripple_leader(&site, dice).await,
        };
        Totals { runs: 1, time: world::now(), writes: acknowledged_survives::count(), ..totals }
    }

    fn site(self, dice: &mut Dice, dir: &Path) -> Rc<Site> {
        let (hosts, client_pause) = match self {
            Scene::Faults => {
                (dice.pick(&[1, 2, 3, 3, 3, 3, 4, 4, 4, 5, 5, 6, 7, 8, 9]), dice.pick(&[300, 1_000, 3_000]))
            }
            Scene::Life => (dice.pick(&[1, 2, 3, 3, 3, 4]), 30_000),
            Scene::Starved => (HOSTS, 1_000),
            Scene::Straggler => (dice.pick(&[3, 4]), 1_000),
        };
        let initial = if matches!(self, Scene::Starved | Scene::Straggler) {
            3
        } else {
            dice.pick(&[1, 2, 3, 3, 3, 5, HOSTS]).min(hosts)
        };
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
            remove_after: Duration::from_secs(dice.pick(&[10, 600])),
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
    heals::check(site, async {
        Totals { faults: sum(faults).await, commands: sum(commands).await, ..Totals::default() }
    })
    .await
}

async fn starve(site: &Rc<Site>) -> Totals {
    heals::check(site, async {}).await;
    for host in &site.hosts {
        tokio::spawn(faults::starve(host.clone(), starved_stays_up::STALL, Duration::from_secs(3_600)));
    }
    tokio::spawn(starved_stays_up::watch(site.hosts.clone()));
    let added = site.planned(Plan::Off);
    added.iter().for_each(|host| operator::join(host));
    heals::check_starved(site, sleep(Duration::from_secs(60))).await;
    heals::check_starved(site, join_all(added.iter().map(|host| operator::remove(site, host)))).await;
    Totals { faults: site.hosts.len(), commands: 2 * added.len(), ..Totals::default() }
}

async fn cripple_leader(site: &Site, mut dice: Dice) -> Totals {
    site.planned(Plan::Off).iter().for_each(|host| operator::join(host));
    heals::check(site, async {}).await;
    let group = dice.below(2);
    let leads =
        |host: &Rc<Host>| host.server().is_some_and(|server| server.cluster.groups()[group].is_leader);
    let (leader, others): (Vec<_>, Vec<_>) = site.hosts.iter().cloned().partition(leads);
    tokio::spawn(starved_stays_up::watch(others.clone()));
    let fault = faults::cripple(leader[0].clone(), Duration::from_secs(60), dice);
    heals::check(site, async { tokio::join!(fault, majority_goes_on::check(&others)) }).await;
    Totals { faults: 1, ..Totals::default() }
}
