//! Benchmark of adding nodes: the processor time of each node for the same load of chat and presence, first with three nodes,
//! then with six. The rates are fixed and far below what the machine can do.
//!
//! `cargo build --release -p althing-server && cargo bench -p althing-tests --bench scaling`

#![allow(clippy::print_stdout, reason = "the result is printed")]

use std::collections::HashSet;
use std::time::Duration;

use althing_proto::ns;
use althing_tests::client::Client;
use althing_tests::cluster::TestCluster;
use althing_tests::deadline::number;
use althing_tests::login::{Account, connect, register_at};
use althing_tests::members::FOUNDERS;
use althing_tests::setup::DOMAIN;
use anyhow::{Result, ensure};
use futures_util::future::try_join_all;
use tokio::time::{Instant, interval_at, sleep_until};

const NODES: usize = 6;
const USERS: usize = 120;
/// A user's contacts are this number of neighbours on each side. So each node has an equal share of them.
const NEIGHBOURS: usize = 6;
/// A user changes its presence once for this number of messages.
const MESSAGES_PER_PRESENCE: usize = 4;
/// Time for which the load runs before it is measured.
const WARM_UP: Duration = Duration::from_secs(5);

/// The load.
#[derive(Clone, Copy)]
struct Load {
    /// Messages a second, of all users together.
    rate: usize,
    /// The number of measured seconds.
    seconds: usize,
}

impl Load {
    fn measured(self) -> Duration {
        Duration::from_secs(self.seconds as u64)
    }

    /// The number of messages that each user sends, and receives.
    fn messages(self) -> usize {
        (self.seconds + WARM_UP.as_secs() as usize) * self.rate / USERS + 1
    }
}

/// A client with stream management (XEP-0198).
struct User {
    index: usize,
    client: Client,
    contacts: Vec<String>,
    handled: usize,
}

impl User {
    async fn come_online(mut client: Client, accounts: &[Account], index: usize) -> Result<User> {
        client.send(&format!("<enable xmlns='{}' resume='true'/><presence/>", ns::STREAM_MANAGEMENT)).await?;
        client.recv_until(|element| element.name() == "enabled").await?;
        let neighbours = (1..=NEIGHBOURS).flat_map(|step| [index + step, index + USERS - step]);
        let contacts = neighbours.map(|other| accounts[other % USERS].bare(DOMAIN)).collect();
        Ok(User { index, client, contacts, handled: 0 })
    }

    /// Acknowledges all stanzas first, so that no message comes again after the next login.
    async fn log_out(mut self) -> Result<()> {
        self.acknowledge().await?;
        self.client.close().await
    }

    async fn acknowledge(&mut self) -> Result<()> {
        self.client.send(&format!("<a xmlns='{}' h='{}'/>", ns::STREAM_MANAGEMENT, self.handled)).await
    }

    /// Counts a stanza, or answers a request for an acknowledgement.
    async fn handle(&mut self, element: &minidom::Element) -> Result<()> {
        ensure!(element.attr("type") != Some("error"), "an error came: {element:?}");
        if element.is("r", ns::STREAM_MANAGEMENT) {
            self.acknowledge().await?;
        }
        self.handled += usize::from(element.has_ns(ns::CLIENT));
        Ok(())
    }

    /// Subscribes to all contacts, and approves their requests.
    async fn befriend(&mut self) -> Result<()> {
        for contact in &self.contacts {
            self.client.send(&format!("<presence type='subscribe' to='{contact}'/>")).await?;
        }
        let (mut approved, mut seen) = (HashSet::new(), HashSet::new());
        while approved.len() < self.contacts.len() || seen.len() < self.contacts.len() {
            let element = self.client.recv().await?;
            self.handle(&element).await?;
            let Some(from) = element.attr("from").filter(|from| *from != self.client.jid()) else { continue };
            match element.attr("type") {
                Some("subscribe") => {
                    self.client.send(&format!("<presence type='subscribed' to='{from}'/>")).await?;
                    approved.insert(from.to_owned());
                }
                None => _ = seen.insert(from.to_owned()),
                Some(_) => {}
            }
        }
        Ok(())
    }

    /// Writes to the contacts in turn, until all messages are sent and as many are received.
    async fn chat(&mut self, load: Load, first: Instant, period: Duration) -> Result<()> {
        let mut ticks = interval_at(first, period);
        let (mut sent, mut received) = (0, 0);
        while sent < load.messages() || received < load.messages() {
            tokio::select! {
                element = self.client.recv() => {
                    let element = element?;
                    self.handle(&element).await?;
                    received += usize::from(element.name() == "message");
                }
                _ = ticks.tick(), if sent < load.messages() => {
                    let (to, id) = (self.contacts[sent % self.contacts.len()].clone(), self.client.fresh_id());
                    let body = "Wherefore art thou? ".repeat(4);
                    let mut xml = format!("<message to='{to}' type='chat' id='{id}'><body>{body}</body></message>");
                    if (self.index + sent).is_multiple_of(MESSAGES_PER_PRESENCE) {
                        xml.push_str(&format!("<presence><status>{sent}</status></presence>"));
                    }
                    self.client.send(&xml).await?;
                    sent += 1;
                }
            }
        }
        Ok(())
    }
}

/// The processor time of each node under the load, in percent of one core.
async fn measure(cluster: &TestCluster, nodes: usize, users: &mut [User], load: Load) -> Result<Vec<f64>> {
    let (start, gap) = (Instant::now(), Duration::from_secs_f64(1.0 / load.rate as f64));
    let chats = users
        .iter_mut()
        .zip(0..)
        .map(|(user, index)| user.chat(load, start + gap * index, gap * USERS as u32));
    let times = || (0..nodes).map(|index| cluster.node(index).cpu_time()).collect::<Result<Vec<_>>>();
    let sample = async {
        sleep_until(start + WARM_UP).await;
        let before = times()?;
        sleep_until(start + WARM_UP + load.measured()).await;
        let percent = |(after, before): (Duration, Duration)| {
            (after - before).div_duration_f64(load.measured()) * 100.0
        };
        Ok(times()?.into_iter().zip(before).map(percent).collect::<Vec<f64>>())
    };
    let (_, used) = tokio::try_join!(try_join_all(chats), sample)?;

    println!("{nodes} nodes");
    for (index, percent) in used.iter().enumerate() {
        let mut roles = Vec::new();
        for (metric, role) in [
            ("althing_raft_is_voter{group=\"store\"}", "replica"),
            ("althing_raft_is_leader{group=\"store\"}", "leads store"),
            ("althing_raft_is_leader{group=\"routes\"}", "leads routes"),
        ] {
            if cluster.metric(index, metric).await? > 0.0 {
                roles.push(role);
            }
        }
        println!("  node-{index} {percent:>6.1} % of a core  {}", roles.join(", "));
    }
    println!("  all    {:>6.1} %", used.iter().sum::<f64>());
    let late = start.elapsed().saturating_sub(WARM_UP + load.measured() + gap * 2 * USERS as u32);
    if late > Duration::from_secs(1) {
        println!("  the last message was {late:.1?} late: the machine is too busy, lower ALTHING_BENCH_RATE");
    }
    Ok(used)
}

/// Logs all users in. They come online only when all are connected, since they answer no requests before that.
async fn log_in(cluster: &TestCluster, nodes: usize, accounts: &[Account]) -> Result<Vec<User>> {
    let (endpoints, mut clients) = (cluster.endpoints(), Vec::new());
    for some in accounts.chunks(nodes) {
        let logins =
            some.iter().zip(&endpoints).map(|(account, endpoint)| connect(endpoint, account, "bench"));
        clients.extend(try_join_all(logins).await?);
    }
    try_join_all(
        clients.into_iter().enumerate().map(|(index, client)| User::come_online(client, accounts, index)),
    )
    .await
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<()> {
    let load = Load {
        rate: number("ALTHING_BENCH_RATE", 400).max(1),
        seconds: number("ALTHING_BENCH_SECONDS", 30).max(1),
    };
    let (presences, contacts) = (load.rate / MESSAGES_PER_PRESENCE, 2 * NEIGHBOURS);
    println!(
        "{USERS} users with {contacts} contacts; each second {} messages and {presences} changes of presence",
        load.rate
    );
    let mut cluster = TestCluster::founded(NODES, "").await?;
    let accounts: Vec<Account> = (0..USERS).map(|_| Account::fresh("user")).collect();
    for account in &accounts {
        register_at(&cluster.endpoint(0), account).await?;
    }
    let mut users = log_in(&cluster, FOUNDERS, &accounts).await?;
    try_join_all(users.iter_mut().map(User::befriend)).await?;
    let three = measure(&cluster, FOUNDERS, &mut users, load).await?;
    try_join_all(users.into_iter().map(User::log_out)).await?;

    cluster.start_all().await?;
    let mut users = log_in(&cluster, NODES, &accounts).await?;
    let six = measure(&cluster, NODES, &mut users, load).await?;

    let busiest = |used: &[f64]| used.iter().copied().fold(0.0, f64::max);
    let sum = |used: &[f64]| used.iter().sum::<f64>();
    println!("busiest node, 6 to 3 nodes: {:.2} (aim: at most 0.67)", busiest(&six) / busiest(&three));
    println!("all nodes,    6 to 3 nodes: {:.2} (aim: below 1.33)", sum(&six) / sum(&three));
    Ok(())
}
