//! `make test-nemesis-federation SEED=… SECONDS=…`: the nodes of two clusters are killed, paused and stopped, one at a time,
//! while their users write to each other and share rooms. Clients and checkers are those of `make test-nemesis`.

#![allow(clippy::print_stdout, reason = "the figures of the run are its result")]

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use althing_tests::cluster::{DOWN, SHORT_TIMES};
use althing_tests::deadline::{number, within_time};
use althing_tests::federation::{Network, SOUTH, Server};
use althing_tests::nemesis::checker::{Rules, Violation, check};
use althing_tests::nemesis::crowd::{Behaviour, Crowd, Stage};
use althing_tests::nemesis::rng::Rng;
use althing_tests::nemesis::room_log::check_at_rest;
use althing_tests::nemesis::user::User;
use althing_tests::rooms;
use althing_tests::setup::DOMAIN;
use anyhow::{Result, ensure};
use tokio::sync::watch;
use tokio::time::sleep;

const NODES: usize = 3;
/// Those with even numbers are users of the server that has the rooms.
const CLIENTS: usize = 6;
const OCCUPANTS: usize = 4;
const ROOMS: usize = 3;
const ROOM_INTERVAL: Duration = Duration::from_millis(400);
/// Maximum time until all clients are served again, on a busy machine.
const HEAL_TIMEOUT: Duration = Duration::from_secs(90);
const LEAST_FAULTS: usize = 4;
const LEAST_ACKNOWLEDGED: usize = 1_000;
/// See [`Rules::settle_ms`].
const SETTLE_MS: u64 = 4_000;
/// The clients are strangers to each other. On a busy machine, the limits against spam would refuse the backlog of one that is away.
const LARGE_INBOXES: &str = "[offline]\nmessages = 10000\nsender_percent = 100\nstrangers_percent = 100\n";
/// Maximum number of violations that are printed.
const SHOWN: usize = 20;

async fn until(what: &str, condition: impl Fn() -> bool) -> Result<()> {
    let reached = async {
        while !condition() {
            sleep(Duration::from_millis(20)).await;
        }
        Ok(())
    };
    within_time(HEAL_TIMEOUT, what, reached).await
}

/// Waits until all acknowledged messages have arrived, or no further one does. The checker reports the rest.
async fn until_arrived(crowd: &Crowd) {
    let (mut last, mut since) = (crowd.progress(), Instant::now());
    while last.outstanding > 0 && since.elapsed() < HEAL_TIMEOUT / 4 {
        sleep(Duration::from_millis(100)).await;
        if crowd.progress() != last {
            (last, since) = (crowd.progress(), Instant::now());
        }
    }
    println!("{:>4} s  {last}", crowd.now() / 1_000);
}

/// Causes one fault, and ends it. Some faults end before the other nodes declare the node down.
async fn inject(server: &mut Server, rng: &mut Rng, crowd: &Crowd) -> Result<()> {
    let (index, kind) = (rng.index(NODES), ["kill", "pause", "stop"][rng.index(3)]);
    let time = DOWN / 2 + Duration::from_millis(rng.below(8_000));
    println!("{:>4} s  {kind} node-{index} of {} for {time:?}", crowd.now() / 1_000, server.domain());
    let node = server.node_mut(index);
    match kind {
        "kill" => node.kill()?,
        "pause" => node.pause()?,
        _ => ensure!(node.terminate().await?, "the node did not report success"),
    }
    sleep(time).await;
    if kind == "pause" {
        node.resume()?;
    }
    server.start_all().await?;
    let healed = crowd.now();
    until("all clients are served", || crowd.unserved_since(healed).is_empty()).await
}

/// Writes a log to the folder `ALTHING_NEMESIS_LOGS`, if that is set.
fn keep(name: &str, log: &str) -> Result<()> {
    let Some(folder) = std::env::var_os("ALTHING_NEMESIS_LOGS") else { return Ok(()) };
    Ok(std::fs::write(Path::new(&folder).join(name), log)?)
}

async fn run(servers: &mut [Server; 2], seed: u64, time: Duration) -> Result<()> {
    let mut accounts = Vec::new();
    for client in 0..CLIENTS {
        accounts.push(servers[client % 2].register(&format!("person{client}")).await?);
    }
    let mut owner = servers[0].online(0, "owner").await?;
    for room in 0..ROOMS {
        rooms::create(&mut owner, room).await?;
    }
    owner.close().await?;
    let mut rooms = vec![(0..ROOMS).collect(); OCCUPANTS];
    rooms.resize(CLIENTS, Vec::new());
    let behaviour = Behaviour { rooms, room_interval: ROOM_INTERVAL, is_steady: false };
    let endpoints =
        servers.iter().flat_map(|server| (0..NODES).map(|index| server.endpoint(index))).collect();
    let crowd = Arc::new(Crowd::new(endpoints, accounts, seed, behaviour));
    let (stage, stages) = watch::channel(Stage::Talk);
    let user = |own| tokio::spawn(User::new(own, Arc::clone(&crowd), stages.clone()).run());
    let users: Vec<_> = (0..CLIENTS).map(user).collect();
    until("all clients are served", || crowd.unserved_since(0).is_empty()).await?;

    let (mut rng, mut faults, began) = (Rng::new(seed, u64::MAX), Vec::new(), Instant::now());
    while began.elapsed() < time || faults.len() < LEAST_FAULTS {
        sleep(Duration::from_millis(1_000 + rng.below(2_000))).await;
        let injected_at = crowd.now();
        inject(&mut servers[faults.len() % 2], &mut rng, &crowd).await?;
        faults.push((injected_at, crowd.now()));
        println!("{:>4} s  {}", crowd.now() / 1_000, crowd.progress());
    }

    stage.send_replace(Stage::Settle);
    until("all messages are acknowledged", || crowd.behind(Stage::Settle).is_empty()).await?;
    // The archives of the rooms are complete only when the queues between the servers are empty.
    until_arrived(&crowd).await;
    let in_rooms = check_at_rest(&crowd, &mut servers[0].connect(0, "owner", "reader").await?).await?;
    for log in crowd.room_logs() {
        let lines: String = log.entries.iter().map(|(at, entry)| format!("{at} {entry:?}\n")).collect();
        keep(&format!("room-{}-client-{}", log.room, log.client), &lines)?;
    }
    stage.send_replace(Stage::Collect);
    until("all clients are back", || crowd.behind(Stage::Collect).is_empty()).await?;
    until_arrived(&crowd).await;
    stage.send_replace(Stage::Leave);
    let mut logs = Vec::new();
    for user in users {
        logs.push(within_time(HEAL_TIMEOUT, "leaving", async { Ok(user.await?) }).await?);
    }

    for (client, log) in logs.iter().enumerate() {
        let lines: String = log.0.iter().map(|(at, entry)| format!("{at} {entry:?}\n")).collect();
        keep(&format!("client-{client}"), &lines)?;
    }
    let (figures, violations) = check(&logs, Rules { settle_ms: SETTLE_MS, faults: &faults });
    let mut kinds: BTreeMap<&str, usize> = BTreeMap::new();
    for kind in violations.iter().map(Violation::label) {
        *kinds.entry(kind).or_default() += 1;
    }
    let broken = &in_rooms.violations;
    violations.iter().take(SHOWN).for_each(|violation| println!("BREACH {violation:?}"));
    broken.iter().take(SHOWN).for_each(|violation| println!("BREACH {violation:?}"));
    println!("seed {seed} faults {} {figures}; in rooms: {in_rooms}", faults.len());
    ensure!(violations.is_empty() && broken.is_empty(), "breaches: {kinds:?}, and {} in rooms", broken.len());
    ensure!(figures.acknowledged >= LEAST_ACKNOWLEDGED && in_rooms.acknowledged > 0, "too little happened");
    ensure!(figures.refused == 0, "messages were refused, although both servers had a majority");
    Ok(())
}

/// Promise 10.
#[tokio::test(flavor = "multi_thread")]
async fn slow_two_clusters_keep_their_promises_while_nodes_fail() {
    let seed = number("ALTHING_NEMESIS_SEED", 1) as u64;
    let time = Duration::from_secs(number("ALTHING_NEMESIS_SECONDS", 60) as u64);
    let network = Network::new(&[(DOMAIN, NODES), (SOUTH, NODES)]).unwrap();
    let overlay = &format!("{SHORT_TIMES}{}{LARGE_INBOXES}", rooms::UNLIMITED);
    let mut servers =
        [network.start(DOMAIN, overlay).await.unwrap(), network.start(SOUTH, overlay).await.unwrap()];
    let outcome = Box::pin(run(&mut servers, seed, time)).await;
    for server in &servers {
        for node in server.nodes() {
            keep(&format!("{}-{}", server.domain(), node.setup().name), &node.log()).unwrap();
        }
    }
    outcome.unwrap();
}
