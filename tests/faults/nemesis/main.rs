//! `make test-nemesis SEED=… SECONDS=…`: five nodes have one fault or change of members after another, derived from a seed. Meanwhile, clients send
//! messages to each other and to rooms, and resume their streams on any node. Then their logs are checked
//! (`src/nemesis/checker.rs`, `src/nemesis/room_checker.rs`). Sleeping phones have to get an alert after each text
//! (`src/nemesis/phones.rs`). Accounts with several devices have to get each chat on all of them (`carbons.rs`), and the users of
//! iPhones have to see each chat once. The seed also varies buffer sizes, and delays inside the nodes (`cluster/src/delays.rs`).
//!
//! The last line contains the statistics. With root, `ip` and `nft`, there are also network faults. With
//! `ALTHING_NEMESIS_SCENE=fixed` there are three nodes that never change; with `slow` they are only starved or get a slow disk;
//! with `journey` the cluster grows and shrinks by a script. `relays` adds broken links to `fixed`, and `upgrade` is a rolling upgrade.
//! With `ALTHING_TEST_STORE=postgres` the store is a PostgreSQL with a standby, which has faults too.
//!
//! | clients | behaviour | checked for |
//! |---|---|---|
//! | users | chat, join rooms, resume on any node | loss, duplicates, order, acknowledged counts |
//! | devices | share an account, lag, log out without acknowledging | each chat or its carbon copy, `<delay/>` on late chats |
//! | sleeping phones | never read | a push alert after each text |
//! | iPhones | like Monal: purge offline messages unread, read the archive, resend, freeze | each chat shown once, no `<r/>` loop |
//!
//! | variable | default | meaning |
//! |---|---|---|
//! | `ALTHING_BIN_NODE_0` | `ALTHING_BIN` | the first node's binary, for a cluster with mixed releases |
//! | `ALTHING_NEMESIS_RATE` | 25 | chats per second from each user; lower it on a busy machine |
//! | `ALTHING_NEMESIS_SCENE` | `general` | `fixed`, `relays`, `slow` or `upgrade` |
//! | `ALTHING_NEMESIS_OUTAGE_S` | 6 | downtime of a killed PostgreSQL server. From 10 s on, temporary errors from rooms fail the test |
//! | `ALTHING_NEMESIS_LOGS` | | an existing folder for the client and node logs |
//!
//! The scene `upgrade` takes the earlier release from `ALTHING_RELEASED`. No resumption may fail in it, and no message may be
//! refused. Use an optimized build, because a debug replica may not keep up with released ones.
//!
//! # What is not covered
//!
//! - Two exceptions to the guarantees are untested: messages behind a refused message or a slow request are stored twice, and a
//!   message that a failed node commits late arrives out of order.
//! - The fault test injects one fault at a time, except during membership changes. It checks only messages of the types `chat`
//!   and `groupchat`. Accounts with several devices enter no rooms, never write to themselves, and use neither
//!   `offline.per_device` nor individual receipts. Its occupants do not change nicknames or roles, and all their messages have an
//!   `<origin-id/>`.
//! - Runs with an earlier release check neither iPhones nor timestamps.
//! - The iPhones imitate Monal; the app itself is not tested. They join no rooms, and do not register for push notifications.
//! - The network is never cut between nodes and PostgreSQL, or between federating clusters.

#![allow(clippy::print_stdout, reason = "a test harness speaks to its terminal")]

mod carbons;
mod database;
mod journey;
mod members;
mod reasons;
mod relays;
mod upgrade;

use std::collections::BTreeMap;
use std::fmt::Debug;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::sync::Arc;
use std::time::{Duration, Instant};

use althing_tests::admin;
use althing_tests::cluster::{CLOSE, DOWN, LONG_LEASES, SHORT_TIMES, TestCluster, loopback_hosts};
use althing_tests::deadline::{number, within_time};
use althing_tests::lab::Lab;
use althing_tests::login::{Account, connect};
use althing_tests::members::FOUNDERS;
use althing_tests::nemesis::buffers::Buffers;
use althing_tests::nemesis::checker::{Figures, Rules, Violation, check};
use althing_tests::nemesis::crowd::{Behaviour, Crowd, Stage};
use althing_tests::nemesis::device_checker;
use althing_tests::nemesis::devices::{self, Devices};
use althing_tests::nemesis::iphone_checker;
use althing_tests::nemesis::iphones::{IPHONES, IPhones};
use althing_tests::nemesis::log::Log;
use althing_tests::nemesis::phones::{PHONES, Phones};
use althing_tests::nemesis::plan::{Fault, Kind, Plan};
use althing_tests::nemesis::room_checker::Report;
use althing_tests::nemesis::room_log::check_at_rest;
use althing_tests::nemesis::slowness::{can_delay_flushes, delay_flushes, starve};
use althing_tests::nemesis::user::{User, chat_rate};
use althing_tests::postgres::{self, ReplicatedDatabase};
use althing_tests::rooms;
use althing_tests::setup::DOMAIN;
use anyhow::{Context, Result, bail, ensure};
use tokio::sync::watch;
use tokio::task::JoinHandle;

use self::database::DatabaseFaults;
use self::relays::Hits;

const CLIENTS: usize = 9;
/// Number of clients that also talk in rooms. A room without a node delays all their stanzas; the others keep sending meanwhile.
const OCCUPANTS: usize = 6;
const ROOMS: usize = 6;
const ROOMS_PER_OCCUPANT: usize = 4;
/// A client sends this many chats for each message to a room.
const CHATS_PER_ROOM_MESSAGE: f64 = 10.0;
/// Maximum time until all clients are served again, on a busy machine.
const HEAL_TIMEOUT: Duration = Duration::from_secs(90);
/// Minimum number of faults. A run continues until enough has happened, for at most four times its time.
const LEAST_FAULTS: usize = 5;
const LEAST_SHOWN_ON_IPHONES: usize = 50;
/// Additional time for an election and for a busy machine.
const MARGIN: Duration = Duration::from_secs(8);
/// Time between two checks of a condition.
const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// Time between two lines with the progress.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(5);
/// The server collects acknowledgements for one second before it stores them. On a busy machine it takes longer.
const SETTLE_MS: u64 = 4_000;
/// Maximum number of violations of each kind that are printed.
const SHOWN: usize = 6;
/// How long a node stays slow. The others have time to declare it down, and it has time to return while it is still slow.
const SLOW_TIME: Duration = DOWN.saturating_mul(2);
/// On a slow machine, backlogs would exceed the default quota. A refused chat whose sender abandons the stream before it has
/// read the error cannot be told from a lost one.
const LARGE_BACKLOGS: &str = "[offline]\nmessages = 100000\nbytes = 268435456\n";
const FAILOVER: Fault = Fault { delay: Duration::ZERO, kind: Kind::Failover, node: 0, hold: Duration::ZERO };

/// What happens to the cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Script {
    /// Faults of three nodes.
    Fixed,
    /// The same, and single links break.
    Relays,
    /// Three nodes, of which one at a time is slow.
    Slow,
    /// Faults of five nodes, and changes of the members.
    Members,
    /// The steps in `journey.rs`.
    Journey,
    /// The steps in `upgrade.rs`.
    Upgrade,
}

impl Script {
    fn chosen() -> Script {
        match std::env::var("ALTHING_NEMESIS_SCENE").as_deref() {
            Ok("fixed") => Script::Fixed,
            Ok("relays") => Script::Relays,
            Ok("upgrade") => Script::Upgrade,
            Ok("slow") => Script::Slow,
            Ok("journey") => Script::Journey,
            _ => Script::Members,
        }
    }

    /// Whether the faults are derived from the seed.
    fn is_random(self) -> bool {
        !matches!(self, Script::Journey | Script::Upgrade)
    }

    /// Whether the nodes have seeded delays and short logs. The gate runs `fixed`, whose result should not depend on luck.
    fn has_delays(self) -> bool {
        matches!(self, Script::Members | Script::Relays)
    }

    fn nodes(self) -> usize {
        match self {
            Script::Fixed | Script::Relays | Script::Slow | Script::Upgrade => FOUNDERS,
            Script::Members => members::ALL.len(),
            Script::Journey => journey::NODES,
        }
    }
}

/// Minimum number of acknowledged chats.
fn least_acknowledged() -> usize {
    200 * chat_rate()
}

/// Whether a node runs an earlier release. Those before 0.8 omit some timestamps, and purge chats that an iPhone has not seen.
fn has_earlier_release() -> bool {
    Script::chosen() == Script::Upgrade || std::env::var_os("ALTHING_BIN_NODE_0").is_some()
}

fn main() -> ExitCode {
    if std::env::args().any(|word| word == "--list") {
        return ExitCode::SUCCESS;
    }
    let network = match (Lab::inside(), Lab::missing()) {
        _ if !Script::chosen().is_random() => None,
        (Some(lab), _) => Some(lab),
        (None, Some(reason)) => {
            println!("the network is left alone: that {reason}");
            None
        }
        (None, None) => {
            return match Lab::run(Script::chosen().nodes(), "nemesis") {
                Ok(()) => ExitCode::SUCCESS,
                Err(_) => ExitCode::FAILURE,
            };
        }
    };
    match tokio::runtime::Runtime::new() {
        Ok(runtime) => runtime.block_on(report(network)),
        Err(error) => {
            println!("no runtime: {error}");
            ExitCode::FAILURE
        }
    }
}

/// Runs the test and prints the results. The statistics come last.
async fn report(network: Option<Lab>) -> ExitCode {
    let seed = number("ALTHING_NEMESIS_SEED", 1) as u64;
    let seconds = number("ALTHING_NEMESIS_SECONDS", 60) as u64;
    let began = Instant::now();
    let (mut in_rooms, mut of_database, mut hits) = (Report::default(), None, Hits::default());
    let mut on_devices = device_checker::Report::default();
    let mut on_iphones = iphone_checker::Report::default();
    let (faults, outcome) = match Scene::open(network, seed).await {
        Ok(mut scene) => {
            let outcome = Box::pin(scene.run(Duration::from_secs(seconds))).await;
            if outcome.is_err() {
                scene.show_logs();
            }
            if let Err(error) = scene.write_logs() {
                println!("the logs of the nodes cannot be written: {error}");
            }
            println!("store snapshots installed: {}", scene.count_snapshots());
            in_rooms = std::mem::take(&mut scene.in_rooms);
            on_devices = std::mem::take(&mut scene.on_devices);
            on_iphones = std::mem::take(&mut scene.on_iphones);
            hits = std::mem::take(&mut scene.hits);
            of_database = scene.database_faults;
            (std::mem::take(&mut scene.faults), outcome)
        }
        Err(error) => (Vec::new(), Err(error)),
    };
    let (figures, held) = match outcome {
        Ok(logs) => {
            let (figures, mut violations) = check(&logs, Rules { settle_ms: SETTLE_MS, faults: &faults });
            if let (Script::Journey, Some((_, founded))) = (Script::chosen(), faults.first()) {
                violations.retain(|violation| !journey::is_of_founding(violation, &logs, *founded));
            }
            show(&violations, &logs);
            if let Err(error) = write(&logs) {
                println!("the logs cannot be written: {error}");
            }
            let enough = faults.len() >= LEAST_FAULTS
                && figures.acknowledged >= least_acknowledged()
                && in_rooms.acknowledged >= least_acknowledged() / 50
                && on_devices.owed >= carbons::LEAST_OWED
                && hits.is_enough()
                && of_database.is_none_or(DatabaseFaults::is_enough);
            if !enough {
                println!(
                    "too little happened: {} faults, {} acknowledged, {} in rooms, {} owed to devices, {hits}",
                    faults.len(),
                    figures.acknowledged,
                    in_rooms.acknowledged,
                    on_devices.owed
                );
            }
            let is_disrupted = Script::chosen() == Script::Upgrade
                && figures.failed + figures.forgotten + figures.refused > 0;
            if is_disrupted {
                println!("BREACH a rolling restart has ended a stream or refused a message");
            }
            let is_clean = violations.is_empty()
                && in_rooms.violations.is_empty()
                && on_devices.violations.is_empty()
                && on_iphones.violations.is_empty();
            (figures, enough && !is_disrupted && is_clean)
        }
        Err(error) => {
            println!("the run was broken off: {error:#}");
            (Figures::default(), false)
        }
    };
    let word = if held { "held" } else { "FAILED" };
    let (time, faults) = (began.elapsed().as_secs(), faults.len());
    let of_database = of_database.map(|faults| format!("; database: {faults}")).unwrap_or_default();
    println!(
        "nemesis {word}: seed {seed} seconds {time} faults {faults} {figures}; in rooms: {in_rooms}; \
         on devices: {on_devices}; on iPhones: {on_iphones}; {hits}{of_database}"
    );
    if held { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

fn show(violations: &[Violation], logs: &[Log]) {
    let mut kinds: BTreeMap<&str, usize> = BTreeMap::new();
    for violation in violations {
        let count = kinds.entry(violation.label()).or_default();
        *count += 1;
        if *count > SHOWN {
            continue;
        }
        println!("BREACH {violation:?}");
        let (Violation::Lost(number)
        | Violation::Again(number)
        | Violation::Doubled(number)
        | Violation::NotArchived(number)
        | Violation::Missed(number)
        | Violation::OtherOrder(number)
        | Violation::OutOfOrder { late: number, .. }) = violation
        else {
            continue;
        };
        for (client, log) in logs.iter().enumerate() {
            for (at, entry) in log.about(*number) {
                println!("    {at:>7} ms  client {client}: {entry:?}");
            }
        }
    }
    if !kinds.is_empty() {
        println!("breaches in all: {kinds:?}");
    }
}

/// Whether the run can have a slow disk. Prints the reason if not.
fn has_slow_disk() -> bool {
    let is_possible = can_delay_flushes();
    if !is_possible {
        println!("no disk is made slow: that needs root and strace");
    }
    is_possible
}

/// The folder to which logs are written, if the variable is set.
fn folder() -> Option<PathBuf> {
    std::env::var_os("ALTHING_NEMESIS_LOGS").map(PathBuf::from)
}

/// Writes the logs of all clients.
fn write(logs: &[Log]) -> Result<()> {
    let Some(folder) = folder() else { return Ok(()) };
    for (client, log) in logs.iter().enumerate() {
        write_log(&folder.join(format!("client-{client}")), &log.0)?;
    }
    Ok(())
}

fn write_log(file: &Path, entries: &[(u64, impl Debug)]) -> Result<()> {
    let lines: Vec<String> = entries.iter().map(|(at, entry)| format!("{at} {entry:?}\n")).collect();
    Ok(std::fs::write(file, lines.concat())?)
}

struct Scene {
    network: Option<Lab>,
    cluster: TestCluster,
    /// The database, if it is to have faults.
    database: Option<ReplicatedDatabase>,
    database_faults: Option<DatabaseFaults>,
    crowd: Arc<Crowd>,
    stage: watch::Sender<Stage>,
    users: Vec<JoinHandle<Log>>,
    phones: Phones,
    devices: Devices,
    iphones: Option<IPhones>,
    progress: JoinHandle<()>,
    plan: Plan,
    /// The number of members: the first nodes.
    nodes: usize,
    /// The number of replicas that the cluster is to have.
    replicas: usize,
    /// The owner of the rooms, who reads them at the end.
    owner: Account,
    in_rooms: Report,
    on_devices: device_checker::Report,
    on_iphones: iphone_checker::Report,
    hits: Hits,
    /// The beginning and the end of each fault, in milliseconds.
    faults: Vec<(u64, u64)>,
}

impl Drop for Scene {
    fn drop(&mut self) {
        self.progress.abort();
        self.users.iter().for_each(JoinHandle::abort);
    }
}

impl Scene {
    async fn open(network: Option<Lab>, seed: u64) -> Result<Scene> {
        let script = Script::chosen();
        let keys = if script == Script::Journey { journey::KEYS } else { "" };
        let database = match postgres::is_chosen()? && script.is_random() {
            true => Some(ReplicatedDatabase::start().await?),
            false => None,
        };
        let storage = database.as_ref().map(ReplicatedDatabase::overlay).unwrap_or_default();
        let times = if script == Script::Upgrade { LONG_LEASES } else { SHORT_TIMES };
        let buffers = script.is_random().then(|| Buffers::small(seed));
        let limits = buffers.map(Buffers::overlay).unwrap_or_default();
        let buffers = buffers.unwrap_or(Buffers::DEFAULT);
        let overlay = format!("{storage}{times}{keys}{limits}{LARGE_BACKLOGS}{}", rooms::UNLIMITED);
        let cluster = if script == Script::Journey {
            TestCluster::start_single(script.nodes(), &overlay).await?
        } else {
            let hosts =
                network.as_ref().map_or_else(|| loopback_hosts(script.nodes()), |lab| Ok(lab.hosts()))?;
            let mut cluster = TestCluster::growing(FOUNDERS, &hosts, &overlay).await?;
            if script == Script::Upgrade {
                let released = std::env::var_os("ALTHING_RELEASED").context("ALTHING_RELEASED is not set")?;
                for node in cluster.nodes_mut() {
                    node.set_binary(Some(PathBuf::from(&released)));
                }
            }
            if script.has_delays() {
                for (index, node) in cluster.nodes_mut().iter_mut().enumerate() {
                    node.set_variable("ALTHING_DELAY_SEED", &format!("{seed}-{index}"));
                    // A returning replica then needs a snapshot under most leaders, and catches up from the log under this one.
                    if index != 1 {
                        node.set_variable("ALTHING_TEST_SHORT_LOG", "200");
                    }
                }
            }
            cluster.start_all().await?;
            cluster
        };
        let accounts: Vec<Account> = (0..CLIENTS).map(|_| Account::fresh("person")).collect();
        let owner = Account::fresh("owner");
        let sleepers: Vec<Account> = (0..PHONES).map(|_| Account::fresh("phone")).collect();
        let with_devices: Vec<Account> = (0..devices::ACCOUNTS).map(|_| Account::fresh("devices")).collect();
        let with_iphones: Vec<Account> = (0..IPHONES).map(|_| Account::fresh("iphone")).collect();
        for account in
            accounts.iter().chain(&sleepers).chain(&with_iphones).chain(&with_devices).chain([&owner])
        {
            let (data, jid) = (cluster.node(0).setup().data(), account.bare(DOMAIN));
            admin::add_user(&data, &jid, &account.password).await?;
        }
        let has_delays = cluster.node(0).log().contains("seeded delays are active");
        println!("{buffers:?}, {} seeded delays", if has_delays { "with" } else { "without" });
        let mut creator = connect(&cluster.endpoint(0), &owner, "creator").await?;
        for room in 0..ROOMS {
            rooms::create(&mut creator, room).await?;
        }
        creator.close().await?;
        let phones = Phones::start(cluster.endpoints(), owner.clone(), &sleepers, ROOMS).await?;
        let rooms_of = |client| (client..client + ROOMS_PER_OCCUPANT).map(|room| room % ROOMS).collect();
        let mut rooms: Vec<_> = (0..OCCUPANTS).map(rooms_of).collect();
        rooms.resize(CLIENTS, Vec::new());
        let room_interval = Duration::from_secs_f64(CHATS_PER_ROOM_MESSAGE / chat_rate() as f64);
        let behaviour = Behaviour { rooms, room_interval, is_steady: false };
        let crowd = Arc::new(Crowd::new(cluster.endpoints(), accounts, seed, behaviour));
        let iphones = match script.is_random() && !has_earlier_release() {
            true => Some(Box::pin(IPhones::start(Arc::clone(&crowd), with_iphones, &owner)).await?),
            false => None,
        };
        let (stage, stages) = watch::channel(Stage::Talk);
        let user = |own| tokio::spawn(User::new(own, Arc::clone(&crowd), stages.clone()).run());
        let users = (0..CLIENTS).map(user).collect();
        let devices = Devices::start(Arc::clone(&crowd), with_devices, buffers);
        let observed = Arc::clone(&crowd);
        let progress = tokio::spawn(async move {
            loop {
                tokio::time::sleep(PROGRESS_INTERVAL).await;
                println!("{:>4} s  {}", observed.now() / 1_000, observed.progress());
            }
        });
        let plan = Plan::new(seed, script.nodes(), network.is_some());
        let plan = match script {
            Script::Members => plan.with_members().with_slowness(has_slow_disk()),
            Script::Slow => plan.with_slowness_only(has_slow_disk()),
            Script::Relays if network.is_some() => plan.with_broken_links(),
            Script::Fixed | Script::Relays | Script::Journey | Script::Upgrade => plan,
        };
        let plan = if database.is_some() { plan.with_database() } else { plan };
        let mut scene = Scene {
            network,
            cluster,
            database_faults: database.is_some().then(DatabaseFaults::default),
            database,
            crowd,
            stage,
            users,
            phones,
            devices,
            iphones,
            progress,
            plan,
            nodes: if script == Script::Journey { 1 } else { script.nodes() },
            replicas: FOUNDERS,
            owner,
            in_rooms: Report::default(),
            on_devices: device_checker::Report::default(),
            on_iphones: iphone_checker::Report::default(),
            hits: Hits::default(),
            faults: Vec::new(),
        };
        scene.until_served(0).await?;
        Ok(scene)
    }

    /// Causes faults until the time is over. A database fails over after half of it.
    async fn disturb(&mut self, time: Duration) -> Result<()> {
        let began = Instant::now();
        let is_enough = |scene: &Self| {
            scene.faults.len() >= LEAST_FAULTS
                && scene.crowd.progress().acknowledged >= least_acknowledged()
                && scene.devices.arrivals() >= 2 * carbons::LEAST_OWED
                && scene.hits.is_enough()
        };
        while began.elapsed() < time
            || (!is_enough(self) && began.elapsed() < 4 * time)
            || self.database_faults.is_some_and(|faults| !faults.is_enough())
        {
            let fault = match self.database_faults {
                Some(faults) if !faults.has_failed_over() && began.elapsed() >= time / 2 => FAILOVER,
                _ => self.plan.next().context("no more faults")?,
            };
            tokio::time::sleep(fault.delay).await;
            if fault.kind.is_of_node() {
                self.aim(fault.kind, fault.node).await?;
            }
            let injected_at = self.crowd.now();
            self.inject(fault).await.with_context(|| format!("{fault:?}"))?;
            self.faults.push((injected_at, self.crowd.now()));
        }
        Ok(())
    }

    /// Plays the script, then waits until all messages have arrived.
    async fn run(&mut self, time: Duration) -> Result<Vec<Log>> {
        self.phones.start_writing();
        match Script::chosen() {
            Script::Journey => Box::pin(self.journey()).await?,
            Script::Upgrade => Box::pin(self.upgrade()).await?,
            Script::Fixed | Script::Relays | Script::Slow | Script::Members => {
                Box::pin(self.disturb(time)).await?
            }
        }
        self.stage.send_replace(Stage::Settle);
        self.phones.stop_writing();
        self.devices.settle();
        self.iphones.iter().for_each(IPhones::settle);
        self.until(HEAL_TIMEOUT, "all that was written acknowledged", |crowd| {
            let behind = crowd.behind(Stage::Settle);
            (!behind.is_empty()).then(|| format!("clients {behind:?} are not there"))
        })
        .await?;
        let mut reader = connect(&self.cluster.endpoint(0), &self.owner, "reader").await?;
        self.in_rooms = check_at_rest(&self.crowd, &mut reader).await?;
        if Script::chosen() == Script::Journey {
            self.excuse_founding_in_rooms();
        }
        for violation in self.in_rooms.violations.iter().take(SHOWN * ROOMS) {
            println!("BREACH {violation:?}");
        }
        self.stage.send_replace(Stage::Collect);
        self.until(HEAL_TIMEOUT, "all back once more", |crowd| {
            let behind = crowd.behind(Stage::Collect);
            (!behind.is_empty()).then(|| format!("clients {behind:?} are not there"))
        })
        .await?;
        // Messages that do not arrive in this time are lost. The checker reports them.
        let collected = self.until(HEAL_TIMEOUT / 2, "all that is owed", |crowd| {
            let progress = crowd.progress();
            (progress.outstanding > 0).then(|| progress.to_string())
        });
        if let Err(error) = collected.await {
            println!("{error:#}");
        }
        self.stage.send_replace(Stage::Leave);
        let mut logs = Vec::new();
        for user in self.users.drain(..) {
            logs.push(within_time(HEAL_TIMEOUT, "leaving", async { Ok(user.await?) }).await?);
        }
        self.on_devices = Box::pin(self.check_devices()).await?;
        self.on_iphones = self.check_iphones().await?;
        self.until_alerted().await?;
        self.check_reasons(&logs).await?;
        Ok(logs)
    }

    /// Waits until the iPhones show all chats, and prints the violations.
    async fn check_iphones(&self) -> Result<iphone_checker::Report> {
        let Some(iphones) = &self.iphones else { return Ok(iphone_checker::Report::default()) };
        let began = Instant::now();
        loop {
            let report = iphone_checker::check(&iphones.logs());
            let is_waiting =
                report.violations.iter().any(|it| matches!(it, iphone_checker::Violation::Unseen(_)));
            if is_waiting && began.elapsed() < HEAL_TIMEOUT / 3 {
                tokio::time::sleep(POLL_INTERVAL).await;
                continue;
            }
            for violation in report.violations.iter().take(SHOWN) {
                println!("BREACH on an iPhone: {violation:?}");
            }
            ensure!(report.shown >= LEAST_SHOWN_ON_IPHONES, "too little happened on the iPhones: {report}");
            return Ok(report);
        }
    }

    /// Waits until an alert has followed the last text for each phone.
    async fn until_alerted(&self) -> Result<()> {
        let alerted = async {
            while !self.phones.unalerted().is_empty() {
                tokio::time::sleep(POLL_INTERVAL).await;
            }
            Ok(())
        };
        let result = within_time(HEAL_TIMEOUT, "the last alerts", alerted).await;
        println!("texts that have alerted each phone: {:?}", self.phones.texts());
        result.with_context(|| format!("phones {:?} have got no alert", self.phones.unalerted()))
    }

    async fn inject(&mut self, fault: Fault) -> Result<()> {
        let Fault { kind, node, hold, .. } = fault;
        let place = if kind.is_of_node() { format!(" node-{node}") } else { String::new() };
        println!("{:>4} s  {kind:?}{place}", self.crowd.now() / 1_000);
        if kind.is_of_database() {
            return self.inject_into_database(fault).await;
        }
        if kind.changes_members() {
            return self.change_members(fault).await;
        }
        if matches!(kind, Kind::Starve | Kind::SlowDisk) {
            return self.slow_down(fault).await;
        }
        if kind == Kind::Sever {
            return self.sever(fault).await;
        }
        let (others, injected_at) = (self.cluster.others(node), tokio::time::Instant::now());
        match kind {
            Kind::Kill => self.cluster.node_mut(node).kill()?,
            Kind::Stop => self.cluster.node(node).pause()?,
            Kind::Terminate => {
                let ended = self.cluster.node_mut(node).terminate().await?;
                ensure!(ended, "the node did not report success");
            }
            _ => {
                let lab = self.network.as_ref().context("no network of its own")?;
                for other in &others {
                    if kind != Kind::Deaf {
                        lab.cut(node, *other)?;
                    }
                    if kind != Kind::Mute {
                        lab.cut(*other, node)?;
                    }
                }
            }
        }
        let name = format!("node-{node}");
        self.cluster
            .wait_until(CLOSE + DOWN + MARGIN, "its addresses given away", |view| {
                others.iter().all(|other| view[*other].as_ref().is_some_and(|s| s.state_of(&name) == "down"))
            })
            .await?;
        // A node that is known to be dead is declared down earlier. The fault must last at least until `DOWN` nevertheless.
        tokio::time::sleep_until(injected_at + DOWN + hold).await;
        match kind {
            Kind::Kill | Kind::Terminate => self.cluster.node_mut(node).restart().await?,
            Kind::Stop => self.cluster.node(node).resume()?,
            _ => self.network.as_ref().context("no network of its own")?.heal()?,
        }
        self.until_healed().await
    }

    /// Makes a node slow for some time. It may keep its lease or lose it.
    async fn slow_down(&mut self, Fault { kind, node, hold, .. }: Fault) -> Result<()> {
        let (before, delay) = (self.lost_leases(), hold / 2);
        if kind == Kind::Starve {
            starve(self.cluster.node(node), delay, SLOW_TIME).await?;
        } else {
            let flushes = delay_flushes(self.cluster.node(node), delay, SLOW_TIME).await?;
            println!("{:>4} s  {flushes} flushes were delayed", self.crowd.now() / 1_000);
        }
        self.until_healed().await?;
        let lost: Vec<_> = self.lost_leases().iter().zip(before).map(|(now, before)| now - before).collect();
        println!(
            "{:>4} s  with delays of {delay:?}, the nodes lost their clients {lost:?} times",
            self.crowd.now() / 1_000
        );
        Ok(())
    }

    /// How often each node has lost its lease and its clients so far.
    fn lost_leases(&self) -> Vec<usize> {
        let count = |node| self.cluster.node(node).log().matches("its clients are disconnected").count();
        (0..self.nodes).map(count).collect()
    }

    /// Waits until all nodes are members, the lowest names have the seats, and all clients are served.
    async fn until_healed(&mut self) -> Result<()> {
        let (healed, all) = (self.crowd.now(), (0..self.nodes).collect::<Vec<_>>());
        self.cluster.until_members(&all, &all[..self.replicas.min(self.nodes)]).await?;
        self.until_served(healed).await
    }

    /// Waits until each client has received an acknowledgement after `time`.
    async fn until_served(&mut self, time: u64) -> Result<()> {
        self.until(HEAL_TIMEOUT, "all served", |crowd| {
            let unserved = crowd.unserved_since(time);
            (!unserved.is_empty()).then(|| format!("clients {unserved:?} are not served"))
        })
        .await
    }

    /// Waits until `missing` returns `None`.
    async fn until(
        &mut self,
        limit: Duration,
        what: &str,
        missing: impl Fn(&Crowd) -> Option<String>,
    ) -> Result<()> {
        let began = Instant::now();
        while let Some(missing) = missing(&self.crowd) {
            if began.elapsed() > limit {
                bail!("{what}: not within {limit:?}; {missing}");
            }
            for user in &self.users {
                ensure!(!user.is_finished(), "a client has ended by itself");
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        Ok(())
    }

    fn write_logs(&self) -> Result<()> {
        let Some(folder) = folder() else { return Ok(()) };
        for node in 0..Script::chosen().nodes() {
            std::fs::write(folder.join(format!("node-{node}")), self.cluster.node(node).log())?;
        }
        if let Some(database) = &self.database {
            std::fs::write(folder.join("primary"), database.primary.log())?;
        }
        for (device, log) in self.devices.logs().iter().enumerate() {
            write_log(&folder.join(format!("device-{device}")), log)?;
        }
        for (phone, log) in self.iphones.iter().flat_map(IPhones::logs).enumerate() {
            write_log(&folder.join(format!("iphone-{phone}")), &log)?;
        }
        for log in self.crowd.room_logs() {
            write_log(&folder.join(format!("room-{}-client-{}", log.room, log.client)), &log.entries)?;
        }
        Ok(())
    }

    fn count_snapshots(&self) -> usize {
        let is_installed = |line: &&str| line.contains("snapshot installed") && line.contains("store");
        (0..Script::chosen().nodes())
            .map(|node| self.cluster.node(node).log().lines().filter(is_installed).count())
            .sum()
    }

    fn show_logs(&self) {
        for node in 0..Script::chosen().nodes() {
            println!("the end of the log of node-{node}:\n{}", self.cluster.node(node).log_end());
        }
    }
}
