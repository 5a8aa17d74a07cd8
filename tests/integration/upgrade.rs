//! A rolling upgrade: the nodes of a cluster change from an earlier release to this one, one after another, while
//! clients exchange messages, talk in chat rooms and use personal eventing.
//!
//! `ALTHING_RELEASED` names the binary of 0.9.0 or a later release; `make test-gate` sets it. Without it, the test is skipped.
//! `ALTHING_UPGRADE_NODES=5` upgrades five nodes instead of three.

#![allow(clippy::print_stdout, reason = "a test harness speaks to its terminal")]

use std::cell::Cell;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode};
use std::time::Duration;

use althing_proto::ns;
use althing_tests::admin::ClusterStatus;
use althing_tests::archive::catch_up_at;
use althing_tests::client::Client;
use althing_tests::cluster::TestCluster;
use althing_tests::converse::{Speaker, round};
use althing_tests::deadline::{number, sized, step};
use althing_tests::login::newcomer;
use althing_tests::rooms;
use anyhow::{Context, Result, ensure};
use minidom::Element;
use tokio::time::{Instant, sleep};

/// Number of chat rooms. They are spread over the nodes, so some of them move when a node stops.
const ROOMS: usize = 6;

/// Number of messages in each direction before both sides wait for each other. It exceeds the window between two nodes.
const LONG_ROUND: usize = 300;

/// The same for new sessions and while a node is upgraded.
fn short_round() -> usize {
    sized(5, 20)
}

/// Waits between two rounds. Without a limit, two optimized nodes would write faster than a debug build can catch up.
async fn pause() {
    sleep(Duration::from_millis(sized(500, 200) as u64)).await;
}

fn nodes() -> usize {
    number("ALTHING_UPGRADE_NODES", 3)
}

async fn speakers(cluster: &TestCluster, first: usize, second: usize) -> Result<(Speaker, Speaker)> {
    let alice = newcomer(&cluster.endpoint(first), "alice").await?;
    let bob = newcomer(&cluster.endpoint(second), "bob").await?;
    let (to_alice, to_bob) = (alice.jid().to_owned(), bob.jid().to_owned());
    Ok((Speaker::new(alice, to_bob), Speaker::new(bob, to_alice)))
}

async fn upgrade(cluster: &mut TestCluster, node: usize) -> Result<()> {
    cluster.node_mut(node).terminate().await?;
    cluster.node_mut(node).set_binary(None);
    cluster.node_mut(node).restart().await?;
    cluster.until_settled().await
}

/// Waits until all replicas of the store have what the first of them has now.
async fn until_caught_up(cluster: &mut TestCluster) -> Result<()> {
    let applied = |status: &Option<ClusterStatus>| status.as_ref()?.group("store")?.applied;
    let goal = cluster.view().await.iter().filter_map(applied).max();
    let has_all = |view: &[Option<ClusterStatus>]| view.iter().all(|status| applied(status) >= goal);
    cluster.wait_until(step(), "replicas that have caught up", has_all).await.map(drop)
}

/// One occupant of all rooms on each of two nodes.
struct Occupants([Client; 2]);

impl Occupants {
    async fn join(cluster: &TestCluster, nodes: [usize; 2]) -> Result<Occupants> {
        let join = async |node| -> Result<Client> {
            let mut client = newcomer(&cluster.endpoint(node), "occupant").await?;
            let nick = client.bare().replace('@', "-");
            for room in 0..ROOMS {
                rooms::join(&mut client, room, &nick).await?;
            }
            Ok(client)
        };
        Ok(Occupants([join(nodes[0]).await?, join(nodes[1]).await?]))
    }

    /// Each occupant sends a message to each room, which must be the next message for both. `sent` counts the messages of one room.
    async fn talk(&mut self, sent: &mut usize) -> Result<()> {
        for speaker in 0..2 {
            for room in 0..ROOMS {
                let id = format!("m{sent}");
                self.0[speaker].send(&rooms::message(room, &id)).await?;
                for client in &mut self.0 {
                    let next = client.recv_until(|stanza| stanza.name() == "message").await?;
                    let is_right = next.attr("type") == Some("groupchat") && next.attr("id") == Some(&id);
                    ensure!(is_right && rooms::room_of(&next) == Some(room), "not {id} in {room}: {next:?}");
                }
            }
            *sent += 1;
        }
        Ok(())
    }

    /// Checks that the archive of each room has all messages, in order.
    async fn check_archives(&mut self, sent: usize) -> Result<()> {
        for room in 0..ROOMS {
            let archived = catch_up_at(&mut self.0[0], Some(&rooms::address(room)), None).await?.archived;
            let texts = archived.iter().filter_map(|(_, message)| message.get_child("body", ns::CLIENT));
            let texts: Vec<_> = texts.map(Element::text).collect();
            let is_whole = texts.iter().cloned().eq((0..sent).map(|number| format!("m{number}")));
            ensure!(is_whole, "room {room} has not {sent} messages in order: {texts:?}");
        }
        Ok(())
    }
}

/// An account that publishes numbered items (XEP-0163), and a subscriber on another node.
struct Feed {
    owner: Client,
    subscriber: Client,
    published: usize,
}

/// The last item of a [`Feed`].
struct LastItem {
    owner: String,
    number: usize,
}

const NODE: &str = "urn:example:feed";

async fn pubsub(client: &mut Client, kind: &str, to: Option<&str>, request: &str) -> Result<Element> {
    let answer = client.iq(kind, to, &format!("<pubsub xmlns='{}'>{request}</pubsub>", ns::PUBSUB)).await?;
    ensure!(answer.attr("type") == Some("result"), "{request} is refused: {answer:?}");
    Ok(answer)
}

/// The number in the first payload below `element`.
fn number_in(element: &Element) -> Option<usize> {
    if element.is("number", NODE) {
        element.text().parse().ok()
    } else {
        element.children().find_map(number_in)
    }
}

impl Feed {
    async fn start(cluster: &TestCluster, [first, second]: [usize; 2]) -> Result<Feed> {
        let mut owner = newcomer(&cluster.endpoint(first), "owner").await?;
        let mut subscriber = newcomer(&cluster.endpoint(second), "subscriber").await?;
        subscriber.come_online().await?;
        let create = format!(
            "<create node='{NODE}'/><configure><x xmlns='{}' type='submit'>\
             <field var='pubsub#access_model'><value>open</value></field></x></configure>",
            ns::DATA_FORMS
        );
        pubsub(&mut owner, "set", None, &create).await?;
        let subscribe = format!("<subscribe node='{NODE}' jid='{}'/>", subscriber.jid());
        pubsub(&mut subscriber, "set", Some(owner.bare()), &subscribe).await?;
        Ok(Feed { owner, subscriber, published: 0 })
    }

    /// Publishes an item, of which the subscriber must be notified next.
    async fn publish(&mut self) -> Result<()> {
        self.published += 1;
        let item = format!("<item id='current'><number xmlns='{NODE}'>{}</number></item>", self.published);
        pubsub(&mut self.owner, "set", None, &format!("<publish node='{NODE}'>{item}</publish>")).await?;
        let event = self.subscriber.recv_until(|stanza| stanza.name() == "message").await?;
        ensure!(number_in(&event) == Some(self.published), "not item {}: {event:?}", self.published);
        Ok(())
    }

    fn last_item(&self) -> LastItem {
        LastItem { owner: self.owner.bare().to_owned(), number: self.published }
    }
}

impl LastItem {
    async fn check(&self, reader: &mut Client) -> Result<()> {
        let answer = pubsub(reader, "get", Some(&self.owner), &format!("<items node='{NODE}'/>")).await?;
        ensure!(number_in(&answer) == Some(self.number), "not item {}: {answer:?}", self.number);
        Ok(())
    }
}

/// The data that the clients have stored so far.
#[derive(Default)]
struct Stored {
    /// Number of messages in each room.
    sent: usize,
    items: Vec<LastItem>,
}

/// Upgrades a node while clients of the two others talk, write to rooms and publish.
async fn upgrade_in_use(cluster: &mut TestCluster, node: usize, stored: &mut Stored) -> Result<()> {
    let others = [(node + 1) % nodes(), (node + 2) % nodes()];
    let (mut alice, mut bob) = speakers(cluster, others[0], others[1]).await?;
    let mut occupants = Occupants::join(cluster, others).await?;
    let mut feed = Feed::start(cluster, others).await?;
    let is_upgraded = Cell::new(false);
    let upgrading = async {
        upgrade(cluster, node).await?;
        is_upgraded.set(true);
        Ok(())
    };
    let talking = async {
        while !is_upgraded.get() {
            round(&mut alice, &mut bob, short_round()).await.context("messages")?;
            pause().await;
        }
        anyhow::Ok(())
    };
    let in_rooms = async {
        while !is_upgraded.get() {
            occupants.talk(&mut stored.sent).await.context("rooms")?;
            pause().await;
        }
        Ok(())
    };
    let publishing = async {
        while !is_upgraded.get() {
            feed.publish().await.context("personal eventing")?;
            pause().await;
        }
        Ok(())
    };
    tokio::try_join!(upgrading, talking, in_rooms, publishing)?;
    until_caught_up(cluster).await?;
    stored.items.push(feed.last_item());
    let published = feed.published;
    println!(
        "node {node} is upgraded; meanwhile {} messages each way and {published} items, so far {} messages in each room",
        alice.received(),
        stored.sent
    );
    Ok(())
}

/// Checks that new clients of an upgraded node and of another one work together, and find what was stored before.
async fn check_pair(cluster: &TestCluster, [node, other]: [usize; 2], stored: &mut Stored) -> Result<()> {
    // The first messages to a new session may be routed before the sender's node knows it.
    for _ in 0..sized(2, 8) {
        let (mut alice, mut bob) = speakers(cluster, node, other).await?;
        round(&mut alice, &mut bob, short_round()).await?;
    }
    let (mut alice, mut bob) = speakers(cluster, node, other).await?;
    // Nodes 0 and 1 are checked twice: with different releases, and with the same one.
    let length = if node + other == 1 { LONG_ROUND } else { sized(20, LONG_ROUND) };
    round(&mut alice, &mut bob, length).await?;
    let mut readers = [alice.finish().await?, bob.finish().await?];
    let mut occupants = Occupants::join(cluster, [node, other]).await.context("rooms")?;
    occupants.talk(&mut stored.sent).await.context("rooms")?;
    occupants.check_archives(stored.sent).await?;
    for nodes in [[node, other], [other, node]] {
        let mut feed = Feed::start(cluster, nodes).await?;
        feed.publish().await.context("personal eventing")?;
        stored.items.push(feed.last_item());
    }
    for reader in &mut readers {
        for item in &stored.items {
            item.check(reader).await?;
        }
    }
    Ok(())
}

/// The last upgraded node reports no outage, and only nodes of the earlier release may be missing from its report.
async fn check_health(cluster: &TestCluster, node: usize) -> Result<()> {
    let deadline = Instant::now() + step();
    loop {
        let (code, output) = cluster.node(node).run(&["health", "--json"]).await?;
        let report: serde_json::Value = serde_json::from_str(&output).context(output.clone())?;
        if code == 0 && report["silent_nodes"].as_array().is_some_and(|silent| silent.len() < nodes() - node)
        {
            return Ok(());
        }
        ensure!(Instant::now() < deadline, "the health of node {node}: {output}");
        pause().await;
    }
}

/// An upgraded node can go back to the earlier release while another node runs it, or if both have the same storage format.
async fn go_back_and_forth(cluster: &mut TestCluster, node: usize, released: &Path) -> Result<()> {
    cluster.node_mut(node).terminate().await?;
    cluster.node_mut(node).set_binary(Some(released.to_owned()));
    cluster.node_mut(node).restart().await?;
    cluster.until_settled().await?;
    upgrade(cluster, node).await
}

/// Whether a release precedes the last row in the manual's table of protocol versions. Its storage format is then older too.
fn has_older_protocol(released: &Path) -> Result<bool> {
    let parse =
        |release: &str| release.trim().split('.').map(|part| part.parse().ok()).collect::<Option<Vec<u32>>>();
    let output = String::from_utf8(Command::new(released).arg("--version").output()?.stdout)?;
    let release = output.split_whitespace().nth(1).and_then(parse).context("no version")?;
    let manual = include_str!("../../docs/contributors/consensus.md");
    let (_, section) =
        manual.split_once("## Protocol versions").context("no section on protocol versions")?;
    let rows =
        section.lines().skip_while(|line| !line.starts_with('|')).take_while(|line| line.starts_with('|'));
    let first_with_own_protocol = rows.last().and_then(|row| parse(row.split('|').nth(2)?));
    Ok(release < first_with_own_protocol.context("no release in the last row")?)
}

/// After the upgrade, a release with an older storage format refuses the data directory and does it no harm.
async fn check_refusal(cluster: &mut TestCluster, released: &Path) -> Result<()> {
    let node = cluster.node_mut(0);
    node.until_logged(&["earlier releases cannot open this store", "format="]).await?;
    node.terminate().await?;
    node.set_binary(Some(released.to_owned()));
    node.spawn()?;
    ensure!(node.ended().await? == Some(1), "the earlier release reports no failure");
    node.set_binary(None);
    node.restart().await?;
    cluster.until_settled().await
}

async fn upgrade_all(cluster: &mut TestCluster, released: &Path) -> Result<()> {
    cluster.start_all().await?;
    let mut owner = newcomer(&cluster.endpoint(0), "owner").await?;
    for room in 0..ROOMS {
        rooms::create(&mut owner, room).await?;
    }
    let mut stored = Stored::default();
    for node in 0..nodes() {
        let upgraded = Box::pin(upgrade_in_use(cluster, node, &mut stored)).await;
        upgraded.with_context(|| format!("during the upgrade of node {node}"))?;
        for other in [(node + 1) % nodes(), (node + nodes() - 1) % nodes()] {
            let checked = Box::pin(check_pair(cluster, [node, other], &mut stored)).await;
            checked.with_context(|| format!("after the upgrade of node {node}, with node {other}"))?;
        }
        check_health(cluster, node).await?;
        if node + 2 == nodes() {
            go_back_and_forth(cluster, node, released).await.context("going back")?;
        }
    }
    if has_older_protocol(released)? {
        check_refusal(cluster, released).await?;
    } else {
        go_back_and_forth(cluster, 0, released).await.context("going back after the upgrade")?;
    }
    // The cluster keeps the replicas that it had, and takes the commands of this release.
    let all: Vec<usize> = (0..nodes()).collect();
    cluster.until_members(&all, &all).await?;
    cluster.operate(0, &["cluster", "replicas", "3"]).await?;
    cluster.until_members(&all, &all[..3]).await?;
    Box::pin(check_pair(cluster, [0, nodes() - 1], &mut stored)).await.context("with three replicas")
}

async fn run(released: PathBuf) -> Result<()> {
    println!("upgrading from {}", released.display());
    let mut cluster = TestCluster::prepare(nodes(), rooms::UNLIMITED).await?;
    for node in cluster.nodes_mut() {
        node.set_binary(Some(released.clone()));
    }
    let result = Box::pin(upgrade_all(&mut cluster, &released)).await;
    if result.is_err() {
        (0..nodes()).for_each(|node| {
            println!("the end of the log of node {node}:\n{}", cluster.node(node).log_end())
        });
    }
    result
}

fn main() -> ExitCode {
    let released = std::env::var_os("ALTHING_RELEASED");
    let is_ignored = released.is_none();
    let test =
        libtest_mimic::Trial::test("a_cluster_is_upgraded_node_by_node_while_clients_talk", move || {
            let released = released.ok_or("ALTHING_RELEASED is not set")?;
            let result = tokio::runtime::Runtime::new()?.block_on(Box::pin(run(released.into())));
            result.map_err(|error| format!("{error:#}").into())
        });
    libtest_mimic::run(&libtest_mimic::Arguments::from_args(), vec![test.with_ignored_flag(is_ignored)])
        .exit_code()
}
