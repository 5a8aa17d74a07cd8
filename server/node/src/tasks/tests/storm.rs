//! The work that follows the loss of a node does not delay the users of other nodes.

use althing_base::rules::copies::OtherReceivers;
use althing_base::rules::known_presences::Lost;
use althing_engine::session::node_loss;
use althing_proto::jid::FullJid;
use althing_proto::stanza::{PresenceType, Stanza};
use althing_proto::stream::ResumeError;

use super::left::lose;
use super::support::{cluster, message};

const UNAVAILABLE: &str = "type='unavailable'";

/// P11: a session with a message does not wait until all idle sessions have processed a loss, but it processes the loss first.
#[actix_rt::test]
async fn p11_a_message_does_not_wait_until_idle_sessions_know_of_a_loss() {
    let (_log, nodes) = cluster(1).await;
    let node = &nodes[0].context;
    let contact = FullJid::new("contact@localhost/r").unwrap();
    let mut clients = Vec::new();
    for number in 0..200 {
        let mut client = nodes[0].bind(&format!("u{number}"), "r").await;
        let to = Some(client.session.jid.clone().into());
        let presence = Stanza::presence(PresenceType::Available, contact.clone(), to);
        client.session.deliver(presence, OtherReceivers::Alone).unwrap();
        client.until(contact.as_str(), 1).await;
        clients.push(client);
    }
    let mut active = clients.pop().unwrap();

    node_loss::notify_all(node, Lost::new([contact], &node.seen_keys));
    active.send(&message(active.session.jid.as_str(), "headline", 1)).await;
    active.until("id='n1'", 1).await;
    assert!(active.read.split_once("id='n1'").unwrap().0.contains(UNAVAILABLE), "{}", active.read);
    assert!(!clients.last_mut().unwrap().read_now().contains(UNAVAILABLE));

    for client in &mut clients {
        client.until(UNAVAILABLE, 1).await;
    }
}

/// P11: a client that waits for the session of a dead node does not keep others from logging in. The node has one bind permit.
#[actix_rt::test]
async fn p11_a_resumption_from_a_dead_node_does_not_block_logins() {
    let (log, mut nodes) = cluster(2).await;
    let mut dead = nodes.pop().unwrap();
    let id = dead.bind("a", "r").await.enable(200).await;
    dead.stop();

    let mut resuming = Box::pin(nodes[0].resume("a", &id, 0));
    let logins = async {
        // The first ones may get the permit before the resumption.
        for user in ["b", "c", "d"] {
            nodes[0].bind(user, "r").await;
        }
    };
    tokio::select! {
        biased;
        _ = &mut resuming => panic!("the logins have waited for the resumption"),
        () = logins => {}
    }
    lose(&log, &mut dead);
    // A real node does this when it applies the entry, which fails the waiting requests.
    let links = &nodes[0].context.links;
    links.add_peer(&links.peer(dead.context.node_id).unwrap());
    assert!(matches!(resuming.await, Err(ResumeError::Unknown { .. })));
}
