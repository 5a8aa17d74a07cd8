//! The delivery guarantees hold while the network fails: each node is cut off in turn, single directions and
//! connections are cut, and frames are lost. Needs root, `ip` and `nft`.

#![allow(clippy::unwrap_used, clippy::expect_used, reason = "the whole file is a test")]
#![allow(clippy::print_stderr, reason = "a long test says where it is")]

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use althing_tests::admin;
use althing_tests::cluster::{CLOSE, DOWN, SHORT_TIMES, TestCluster};
use althing_tests::deadline::{number, within_time};
use althing_tests::history::History;
use althing_tests::lab::Lab;
use althing_tests::login::Account;
use althing_tests::route_checker::RouteChecker;
use althing_tests::setup::DOMAIN;
use althing_tests::skip::skip;
use althing_tests::talker::{Crowd, RESOURCE, Talker};
use anyhow::{Result, bail, ensure};

const TEST: &str = "partition::no_partition_breaks_a_promise_and_all_heal_by_themselves";
const NODES: usize = 3;
/// Number of talkers with the same home node.
const EACH: usize = 2;
/// Maximum time until every client reaches all others again.
const HEAL_TIMEOUT: Duration = Duration::from_secs(20);
/// Additional time for an election and for a busy machine.
const MARGIN: Duration = Duration::from_secs(5);
/// Time between two checks of a condition.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

struct Scene {
    lab: Lab,
    cluster: TestCluster,
    history: Arc<History>,
    talkers: Vec<Talker>,
}

impl Scene {
    async fn open(lab: Lab) -> Result<(Scene, RouteChecker)> {
        let mut cluster = TestCluster::on_hosts(&lab.hosts(), SHORT_TIMES).await?;
        cluster.start_all().await?;
        let accounts: Vec<Account> = (0..NODES * EACH).map(|_| Account::fresh("talker")).collect();
        for account in &accounts {
            let (data, jid) = (cluster.node(0).setup().data(), account.bare(DOMAIN));
            admin::add_user(&data, &jid, &account.password).await?;
        }
        let jids: Vec<String> =
            accounts.iter().map(|account| format!("{}/{RESOURCE}", account.bare(DOMAIN))).collect();
        let data = (0..NODES).map(|node| cluster.node(node).setup().data()).collect();
        let route_checker = RouteChecker::begin(data, jids.clone());
        let history = Arc::new(History::default());
        let crowd = Crowd { endpoints: cluster.endpoints(), jids, history: Arc::clone(&history) };
        let talkers =
            accounts.into_iter().enumerate().map(|(index, one)| crowd.talker(one, index % NODES)).collect();
        let scene = Scene { lab, cluster, history, talkers };
        within_time(HEAL_TIMEOUT, "all talkers online", async {
            while scene.history.generations().len() < NODES * EACH {
                tokio::time::sleep(POLL_INTERVAL).await;
            }
            Ok(())
        })
        .await?;
        scene.until_all_heard().await?;
        Ok((scene, route_checker))
    }

    /// Waits until each talker has received a message from each other one that was sent after this call.
    async fn until_all_heard(&self) -> Result<()> {
        let since = self.history.now();
        let heard = within_time(HEAL_TIMEOUT, "all hearing all", async {
            while !self.history.silent_pairs(since).is_empty() {
                tokio::time::sleep(POLL_INTERVAL).await;
            }
            Ok(())
        });
        match heard.await {
            Ok(()) => Ok(()),
            Err(error) => bail!("{error:#}; silent are {}", self.history.silent(since)),
        }
    }

    /// Ends the fault. The cluster must recover without an operator, and clients that were not affected must not have
    /// lost messages.
    async fn heal(&mut self, began: u64, before: &BTreeMap<String, usize>) -> Result<()> {
        self.lab.heal()?;
        let healed = self.history.now();
        self.cluster.until_settled().await?;
        self.until_all_heard().await?;
        let lost = self.history.lost(began..healed, before);
        ensure!(lost.is_empty(), "{} messages were lost between streams that lasted: {lost:?}", lost.len());
        let refused = self.history.refused(began..healed, before);
        ensure!(refused.is_empty(), "{} messages came back between them: {refused:?}", refused.len());
        self.history.check()?;
        let away = self.history.generations();
        for talker in &self.talkers {
            talker.move_to(talker.home());
        }
        // The old streams keep talking meanwhile, so hearing everyone does not show that the clients are home.
        self.until_rebound("all clients at home", &away).await?;
        self.until_all_heard().await?;
        eprintln!("  healed: {:?}", self.history.summary());
        Ok(())
    }

    /// Cuts off a node in one or both directions. Its clients connect to another node while their old streams are still open.
    async fn cut_off(&mut self, node: usize, hears: bool, is_heard: bool) -> Result<()> {
        eprintln!("node-{node} is cut off; it hears: {hears}, it is heard: {is_heard}");
        let (began, before) = (self.history.now(), self.history.generations());
        let others = self.cluster.others(node);
        for other in &others {
            if !is_heard {
                self.lab.cut(node, *other)?;
            }
            if !hears {
                self.lab.cut(*other, node)?;
            }
        }
        for talker in self.talkers.iter().filter(|talker| talker.home() == node) {
            talker.move_to(others[0]);
        }
        let closed = self.cluster.wait_until(CLOSE + MARGIN, "the node closing its streams", |view| {
            view[node].as_ref().is_some_and(|status| status.node.standing == "lost")
        });
        let closed = closed.await?;
        let name = format!("node-{node}");
        let given_away = self.cluster.wait_until(DOWN + MARGIN, "its addresses given away", |view| {
            others.iter().all(|other| view[*other].as_ref().is_some_and(|s| s.state_of(&name) == "down"))
        });
        let given_away = closed + given_away.await?;
        let moved = before.iter().filter(|(jid, _)| self.is_of(jid, node));
        self.until_rebound("its clients online elsewhere", moved).await?;
        eprintln!("  closed after {closed:?}, given away after {given_away:?}");
        self.heal(began, &before).await
    }

    /// Waits until each of these JIDs has a later bind than the given one.
    async fn until_rebound(
        &self,
        what: &str,
        generations: impl IntoIterator<Item = (&String, &usize)>,
    ) -> Result<()> {
        within_time(HEAL_TIMEOUT, what, async {
            for (jid, generation) in generations {
                while self.history.generations().get(jid) <= Some(generation) {
                    tokio::time::sleep(POLL_INTERVAL).await;
                }
            }
            Ok(())
        })
        .await
    }

    /// Whether the home of the talker with this JID is `node`.
    fn is_of(&self, jid: &str, node: usize) -> bool {
        self.talkers.iter().any(|talker| talker.home() == node && talker.jid() == jid)
    }

    /// Waits until the talkers have sent this number of messages in the current state of the network.
    async fn talk(&self, messages: u64) -> Result<()> {
        let until = self.history.now() + messages;
        within_time(Duration::from_secs(60), "talking", async {
            while self.history.now() < until {
                tokio::time::sleep(POLL_INTERVAL).await;
            }
            Ok(())
        })
        .await
    }
}

async fn play(lab: Lab) -> Result<()> {
    let (mut scene, route_checker) = Box::pin(Scene::open(lab)).await?;
    let rounds = number("ALTHING_TEST_ROUNDS", 1);
    for _ in 0..rounds {
        for node in 0..NODES {
            Box::pin(scene.cut_off(node, false, false)).await?;
        }
        for node in 0..NODES {
            Box::pin(scene.cut_off(node, node % 2 == 0, node % 2 == 1)).await?;
        }
        eprintln!("node-0 and node-2 do not see each other");
        let (began, before) = (scene.history.now(), scene.history.generations());
        scene.lab.cut(0, 2)?;
        scene.lab.cut(2, 0)?;
        scene.talk(2_000).await?;
        Box::pin(scene.heal(began, &before)).await?;
        eprintln!("of a hundred frames five are lost");
        let (began, before) = (scene.history.now(), scene.history.generations());
        scene.lab.lose(5)?;
        scene.talk(3_000).await?;
        Box::pin(scene.heal(began, &before)).await?;
    }
    for talker in scene.talkers.drain(..) {
        talker.leave().await?;
    }
    scene.history.check()?;
    eprintln!("{} statements about routes agree; {:?}", route_checker.end().await?, scene.history.summary());
    Ok(())
}

/// Promise 5.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_partition_breaks_a_promise_and_all_heal_by_themselves() {
    if let Some(lab) = Lab::inside() {
        Box::pin(play(lab)).await.unwrap();
    } else if let Some(reason) = Lab::missing() {
        skip(reason);
    } else {
        Lab::run(NODES, TEST).unwrap();
    }
}
