//! The stanzas of a session arrive before those that its client sends later from another node or in a new session.

use std::time::Duration;

use althing_cluster::node_id::{Incarnation, NodeId};
use althing_cluster::routes::command::Bind;
use althing_cluster::task::{ClusterTask, DescribeSession};
use althing_engine::session::stream::records;
use althing_engine::session::transfer::handoff::Handoff;
use althing_engine::session::transfer::handover;
use althing_engine::session::transfer::resume;
use althing_proto::jid::FullJid;
use althing_proto::stream::management::Count;

use super::support::{Client, Node, cluster, connection, message};

/// Timeout for what must happen.
const TEST_TIMEOUT: Duration = Duration::from_mins(2);

/// Sends many other tasks between the nodes. This takes longer than a change of the route table and a stanza.
async fn some_time(nodes: &[Node]) {
    for _ in 0..50 {
        for (from, to) in [(0, 1), (1, 2), (2, 0), (0, 2)] {
            let asked: ClusterTask =
                DescribeSession { jid: FullJid::new("nobody@localhost/r").unwrap() }.into();
            let target = nodes[to].context.node_id;
            nodes[from].context.links.request(target, asked, Duration::from_secs(5)).await.unwrap();
        }
    }
}

/// How Alice, who was on the first node, continues on the second.
#[derive(Debug, Clone, Copy)]
enum MoveKind {
    Resumes,
    BindsAnew,
    IsGiven,
}

async fn goes(nodes: &[Node], how: MoveKind, alice: &Client, id: &str) -> Client {
    match how {
        MoveKind::Resumes => nodes[1].resume("a", id, 0).await.unwrap().0,
        MoveKind::BindsAnew => nodes[1].bind("a", "r").await,
        MoveKind::IsGiven => {
            // The third node accepts no sessions.
            nodes[2].context.stopping.send_replace(true);
            assert!(Handoff::new(&nodes[0].context, TEST_TIMEOUT).give(&alice.session).await);
            nodes[2].context.stopping.send_replace(false);
            nodes[1].resume("a", id, 0).await.unwrap().0
        }
    }
}

/// A stanza that another node has not accepted yet is not overtaken by those that the client sends from its new node.
#[actix_rt::test]
async fn what_is_out_is_brought_before_a_session_goes_on_elsewhere() {
    for how in [MoveKind::Resumes, MoveKind::BindsAnew, MoveKind::IsGiven] {
        let (_log, nodes) = cluster(3).await;
        let (mut alice, mut bob) = (nodes[0].bind("a", "r").await, nodes[2].bind("b", "r").await);
        let id = alice.enable(200).await;
        nodes[2].tasks.hold(Some(nodes[0].context.node_id));
        alice.send(&message("b@localhost/r", "chat", 1)).await;
        let later = async {
            some_time(&nodes).await;
            nodes[2].tasks.hold(None);
        };
        let then = async {
            let alice = goes(&nodes, how, &alice, &id).await;
            alice.send(&message("b@localhost/r", "chat", 2)).await;
            alice
        };
        let (_later, _alice) = tokio::join!(later, then);
        bob.until("id='n2'", 1).await;
        bob.until("id='n1'", 1).await;
        assert_eq!(bob.ids(), [1, 2], "{how:?}");
    }
}

/// A stanza for a session that is about to start here waits for it, in order. Stanzas for other sessions do not wait.
#[actix_rt::test]
async fn a_session_that_is_on_its_way_holds_up_nobody_else() {
    let (log, nodes) = cluster(2).await;
    let (alice, mut bob) = (nodes[0].bind("a", "r").await, nodes[1].bind("b", "r").await);
    let carol = FullJid::new("c@localhost/r").unwrap();
    nodes[1].context.has_account(&carol.to_bare()).await;
    // The route table contains her session, but the session has not started yet.
    log.append(None, Bind { jid: carol.clone(), node: NodeId::new(2), incarnation: Incarnation(1) });
    let index = nodes[1].context.routes.locate(&carol).unwrap().index;
    alice.send(&message("c@localhost/r", "chat", 1)).await;
    alice.send(&message("b@localhost/r", "chat", 2)).await;
    alice.send(&message("c@localhost/r", "chat", 3)).await;
    bob.until("id='n2'", 1).await;
    let mut carol = nodes[1].begin(&carol, index);
    carol.until("id='n3'", 1).await;
    assert_eq!(carol.ids(), [1, 3]);
}

#[actix_rt::test]
async fn many_stanzas_wait_for_a_session_that_is_about_to_start() {
    const COUNT: usize = 100;
    let (_log, nodes) = cluster(2).await;
    let (a, mut c) = (nodes[0].bind("a", "r").await, nodes[1].bind("c", "r").await);
    let jid = FullJid::new("b@localhost/r").unwrap();
    nodes[1].context.has_account(&jid.to_bare()).await;
    let index = nodes[1].context.routes.bind(&jid).await.unwrap().index;
    for number in 0..COUNT {
        a.send(&message("b@localhost/r", "headline", number)).await;
    }
    // The tasks of a node start in order, so all others wait when this one is done.
    a.send(&message("c@localhost/r", "headline", 0)).await;
    c.until("id='n0'", 1).await;
    let mut b = nodes[1].begin(&jid, index);
    b.until("</message>", COUNT).await;
    assert!(b.ids().into_iter().eq(0..COUNT), "{:?}", b.ids());
}

#[actix_rt::test]
async fn a_drain_does_not_end_a_session_that_is_being_resumed() {
    let (_log, nodes) = cluster(3).await;
    let (mut alice, _bob) = (nodes[0].bind("a", "r").await, nodes[2].bind("b", "r").await);
    let id = alice.enable(200).await;
    // The resumption waits until this message is delivered.
    nodes[2].tasks.hold(Some(nodes[0].context.node_id));
    alice.send(&message("b@localhost/r", "chat", 1)).await;
    let draining = async {
        alice.outbox.ended().await;
        let later = async {
            some_time(&nodes).await;
            nodes[2].tasks.hold(None);
        };
        tokio::join!(crate::stop::end_sessions(&nodes[0].context), later);
    };
    let (resumed, ()) = tokio::join!(nodes[1].resume("a", &id, 0), draining);
    assert!(resumed.unwrap().0.outbox.is_open());
}

/// A node that cannot reach a session closes its record. The store then refuses the stream's messages until a move reopens it.
#[actix_rt::test]
async fn no_connection_attaches_to_a_stream_with_a_closed_record() {
    let (_log, nodes) = cluster(1).await;
    let (node, mut alice) = (&nodes[0].context, nodes[0].bind("a", "r").await);
    let (id, jid) = (alice.enable(200).await, alice.session.jid.clone());
    let connection = connection();
    let (user, claim) = (jid.to_bare(), (id.as_str(), Count(0)));
    node.records.flush(node).await.unwrap();
    assert!(resume::locate(node, &user, claim, &alice.outbox, connection, None).await.is_some());
    records::close(node, &jid, &handover::hash(&id, &jid)).await.unwrap();
    assert!(resume::locate(node, &user, claim, &alice.outbox, connection, None).await.is_none());
}
