//! R1, R2: the store records that a message is handled in the change that stores it. If it did this later and the node failed in
//! between, the client would learn that the message is not handled, and send it again.

use futures_util::FutureExt;
use futures_util::future::join;
use tokio::task::unconstrained;

use althing_engine::core::context::NodeContext;
use althing_engine::routing::messages::in_flight::StorePermit;
use althing_proto::jid::{BareJid, Jid};
use althing_proto::stream::management::Count;
use althing_storage::{GetInboxSummary, GetStream};

use super::support::{Client, Node, cluster, message};

/// Takes all store permits, so that no other message can be stored.
async fn all_permits(node: &NodeContext) -> Vec<StorePermit> {
    let mut permits = Vec::new();
    for number in 0..=u32::MAX {
        let sender = Jid::new(&format!("other{number}@localhost/x")).unwrap();
        let before = permits.len();
        while let Some(permit) = unconstrained(node.routing().permits.next(Some(&sender))).now_or_never() {
            permits.extend(permit);
        }
        // A new sender gets no permit either.
        if number > 64 && permits.len() == before {
            break;
        }
    }
    permits
}

/// Alice at the only node, with her presence handled and recorded, and Bob, who is absent.
async fn alice() -> (Node, Client, BareJid) {
    let (_log, mut nodes) = cluster(1).await;
    let (node, absent) = (nodes.remove(0), BareJid::new("b@localhost").unwrap());
    node.context.has_account(&absent).await;
    let mut alice = node.bind("a", "r").await;
    alice.enable(200).await;
    alice.send("<presence id='p'/>").await;
    node.context.records.flush(&node.context).await.unwrap();
    (node, alice, absent)
}

/// Waits until the message is stored, and checks that it is recorded as handled.
async fn is_handled(node: &NodeContext, alice: &Client, absent: &BareJid) {
    while node.storage.ask(GetInboxSummary { user: absent.clone() }).await.unwrap().messages < 1 {
        tokio::task::yield_now().await;
    }
    let record = node.storage.ask(GetStream { jid: alice.session.jid.clone() }).await.unwrap().unwrap();
    assert_eq!(record.handled, Count(2));
}

#[actix_rt::test]
async fn r1_r2_what_has_waited_for_its_turn_is_handled_when_it_is_kept() {
    let (node, alice, absent) = alice().await;
    let permits = all_permits(&node.context).await;
    let line = message("b@localhost", "chat", 1);
    let freed = async {
        tokio::task::yield_now().await;
        assert_eq!(
            node.context.storage.ask(GetInboxSummary { user: absent.clone() }).await.unwrap().messages,
            0
        );
        drop(permits);
    };
    join(alice.send(&line), freed).await;
    is_handled(&node.context, &alice, &absent).await;
}

/// The carbon copies for the sender's other resources (XEP-0280) are not stored.
#[actix_rt::test]
async fn r1_r2_what_is_copied_is_handled_when_it_is_kept() {
    let (node, alice, absent) = alice().await;
    let mut desk = node.bind("a", "desk").await;
    desk.send("<iq type='set' id='c'><enable xmlns='urn:xmpp:carbons:2'/></iq>").await;
    alice.send(&message("b@localhost", "chat", 1)).await;
    is_handled(&node.context, &alice, &absent).await;
    desk.until("<sent ", 1).await;
}
