//! Tests of what all nodes must see alike: the events of the route table, and the leader of a term.

use super::*;
use crate::routes::command::NodeDown;
use crate::routes::{NodeState, RouteEvent};

/// The next `count` events of a node.
async fn events(node: &Node, count: usize) -> Vec<RouteEvent> {
    let (mut queue, mut events) = (node.events.lock().await, Vec::new());
    while events.len() < count {
        events.push(tokio::time::timeout(TIMEOUT, queue.next()).await.expect("an event is missing").unwrap());
    }
    events
}

/// Declares the first incarnation of a node down, as the leader would.
async fn down(by: &Node, node: &Node) -> RouteReply {
    let down = NodeDown { node: node.id, incarnation: Incarnation(1) };
    by.route_group.proposer.propose(Urgency::Now, down.into(), TIMEOUT).await.unwrap()
}

/// C2: a route names the incarnation of its node. It ends with a restart, and the old incarnation binds nothing.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn c2_routes_belong_to_one_start_of_their_node() {
    let (nodes, _dirs, _ca) = cluster().await;
    let owner = async |text| {
        nodes[1].routes.barrier().await.unwrap();
        nodes[1].routes.locate(&jid(text)).map(|route| (route.node, route.incarnation))
    };
    nodes[0].routes.bind(&jid("a@b/old")).await.unwrap();
    assert_eq!(owner("a@b/old").await, Some((nodes[0].id, Incarnation(1))));
    let restart = NodeUp { node: nodes[0].id, incarnation: Incarnation(2) };
    nodes[0].route_group.proposer.propose(Urgency::Now, restart.into(), TIMEOUT).await.unwrap();
    assert!(nodes[0].routes.bind(&jid("a@b/late")).await.is_err());
    nodes[0].links.set_incarnation(Incarnation(2));
    nodes[0].routes.bind(&jid("a@b/new")).await.unwrap();
    assert_eq!((owner("a@b/old").await, owner("a@b/late").await), (None, None));
    assert_eq!(owner("a@b/new").await, Some((nodes[0].id, Incarnation(2))));
}

/// C5: all nodes change the table at once, and two report the same failure.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn c5_each_node_sees_each_change_once_and_in_the_same_order() {
    const BINDS: usize = 20;
    let (nodes, _dirs, _ca) = cluster().await;
    let bind = async |node: &Node| {
        for _ in 0..BINDS {
            node.routes.bind(&jid("a@b/c")).await.unwrap();
        }
    };
    join_all(nodes.iter().map(bind)).await;
    tokio::join!(down(&nodes[0], &nodes[2]), down(&nodes[1], &nodes[2]));
    // Three starts, all binds but the first, and one failure.
    let count = 3 + (3 * BINDS - 1) + 1;
    let seen = join_all(nodes.iter().map(|node| events(node, count))).await;
    assert!(seen[0] == seen[1] && seen[0] == seen[2], "{seen:#?}");
    for node in &nodes {
        node.routes.barrier().await.unwrap();
        assert_eq!(node.events.lock().await.waiting().load(Ordering::SeqCst), 0, "an event came twice");
    }
}

/// C12: a node joins, fails and returns. The table shows each change before its event is reported. The node has so many
/// sessions that its failure is applied to a copy of the table.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn c12_events_of_members_come_in_order_and_after_the_table() {
    const SESSIONS: usize = 2_500;
    let (nodes, _dirs, _ca) = cluster().await;
    let (watcher, member) = (&nodes[0], &nodes[2]);
    let ended = async |count| {
        let ended = events(watcher, count).await.into_iter().map(|event| match event {
            RouteEvent::Ended(ended) => (ended.node, ended.sessions.len(), ended.is_orderly),
            other => panic!("{other:?}"),
        });
        (ended.collect::<Vec<_>>(), watcher.routes.node_state(member.id), watcher.routes.sessions())
    };
    let joined = nodes.iter().map(|node| (node.id, 0, true)).collect();
    assert_eq!(ended(3).await, (joined, Some(NodeState::Up(Incarnation(1))), 0));
    let bind = async |number| member.routes.bind(&jid(&format!("u{number}@b/c"))).await.unwrap();
    join_all((0..SESSIONS).map(bind)).await;
    watcher.routes.bind(&jid("u1@b/stays")).await.unwrap();
    let (failed, _) = tokio::join!(ended(1), down(&nodes[1], member));
    assert_eq!(failed, (vec![(member.id, SESSIONS, false)], Some(NodeState::Down(Incarnation(1))), 1));
    let (returned, ()) = tokio::join!(ended(1), up(member, 2));
    assert_eq!(returned, (vec![(member.id, 0, false)], Some(NodeState::Up(Incarnation(2))), 1));
}

/// C11: leadership changes several times. A term has one leader, and in the end all nodes name the same.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn c11_there_is_one_leader_at_a_time() {
    let (nodes, _dirs, _ca) = cluster().await;
    let mut leaders = BTreeMap::new();
    let compete = async {
        while leaders.len() < 4 {
            for node in &nodes {
                let Some(leadership) = node.route_group.leadership() else { continue };
                assert_eq!(*leaders.entry(leadership.term).or_insert(node.id), node.id, "two in one term");
                if node.route_group.write_once(RouteBatch::default()).await.is_ok() {
                    // If the transfer fails, the next round tries again.
                    let _ =
                        tokio::time::timeout(Duration::from_secs(2), node.route_group.transfer_leadership())
                            .await;
                }
            }
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
        let is_agreed = || {
            let leading: Vec<_> =
                nodes.iter().filter(|node| node.route_group.leadership().is_some()).collect();
            leading.len() == 1 && nodes.iter().all(|node| node.route_group.leader() == Some(leading[0].id))
        };
        while !is_agreed() {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    };
    tokio::time::timeout(TIMEOUT, compete).await.expect("the nodes agree on one leader");
}

/// The table is small, so a snapshot is due after the minimum of bytes. The entries before it are deleted.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_log_of_routes_is_cut_by_size_and_a_newcomer_gets_the_present_table() {
    let (nodes, _dirs, ca) = cluster().await;
    for node in &nodes {
        let limits = &mut node.route_group.compaction.lock().limits;
        (limits.snapshot_bytes, limits.kept_entries) = (20_000, 1);
    }
    for number in 0..25 {
        nodes[0].routes.bind(&jid(&format!("u{number}@b/{}", "r".repeat(900)))).await.unwrap();
    }
    for node in &nodes {
        let wait = node.route_group.raft.wait(Some(TIMEOUT));
        wait.metrics(|metrics| metrics.purged.is_some(), "log cut off").await.unwrap();
    }
    nodes[0].routes.bind(&jid("last@b/c")).await.unwrap();
    let dir = tempfile::tempdir().unwrap();
    let newcomer = start(4, 1, &ca, dir.path(), Rows::default()).await;
    let join = async {
        for node in nodes.iter().cycle() {
            if node.route_group.raft.add_learner(newcomer.id, newcomer.member.clone(), false).await.is_ok() {
                break;
            }
        }
        assert!(newcomer.route_group.barrier.pass(TIMEOUT).await);
    };
    tokio::time::timeout(TIMEOUT, join).await.expect("the newcomer joins");
    assert_eq!(newcomer.routes.sessions(), 26);
}
