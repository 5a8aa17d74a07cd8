//! Which senders are slowed down by a client that does not read.

use std::time::Instant;

use althing_engine::core::effect::UserEvent;
use althing_engine::session::pressure::MAX_SENDER_DELAY;
use althing_proto::jid::Jid;
use althing_proto::privacy::{BlockDelta, PrivacyChanged};

use super::*;

fn message(from: &str, to: &str) -> Stanza {
    let xml = format!("<message xmlns='jabber:client' from='{from}' to='{to}' type='chat'/>");
    Stanza::parse(xml.parse().unwrap()).unwrap()
}

/// An element that the client has sent.
fn from_client(xml: &str) -> Work {
    Work { elements: [xml.parse().unwrap()].into(), ..Work::default() }
}

/// A client that sends messages without reading the answers delays nobody else.
#[actix_rt::test]
async fn answers_to_one_who_does_not_read_stop_nobody() {
    let node = Arc::new(crate::testing::context());
    let (deaf, own) = (outbox(), outbox());
    let mallory = bind_as(&node, "m@localhost/x", &deaf).await;
    let bob = bind(&node, "r", &own).await;
    let block = PrivacyChanged {
        version: 1,
        changed: true,
        list: 1,
        default: Some(1),
        edited: None,
        blocks: BlockDelta::Blocked(vec![Jid::new("m@localhost").unwrap()]),
        reload: false,
    };
    bob.notify(UserEvent::Privacy(Arc::new(block))).unwrap();
    mallory.pressure().set_congested(true);
    let begun = Instant::now();
    for _ in 0..10 {
        bob.deliver(message("m@localhost/x", "b@localhost/r"), OtherReceivers::Alone).unwrap();
    }
    bob.deliver(message("c@localhost/x", "b@localhost/r"), OtherReceivers::Alone).unwrap();
    let written = written(&bob, &own).await;
    assert!(written.contains("from='c@localhost/x'") && !written.contains("m@localhost"), "{written}");
    assert!(begun.elapsed() < MAX_SENDER_DELAY, "the mailbox stood still for {:?}", begun.elapsed());
    let answers = self::written(&mallory, &deaf).await;
    assert_eq!(answers.matches("<service-unavailable ").count(), 10, "{answers}");
}

/// If a message goes to several sessions, its sender is slowed down to the pace of the slowest.
#[actix_rt::test]
async fn a_client_keeps_to_the_pace_of_the_slowest_of_several_receivers() {
    let node = Arc::new(crate::testing::context());
    let outboxes = [outbox(), outbox(), outbox()];
    let sender = bind_as(&node, "a@localhost/x", &outboxes[0]).await;
    let fast = bind(&node, "fast", &outboxes[1]).await;
    let slow = bind(&node, "slow", &outboxes[2]).await;
    for session in [&fast, &slow] {
        node.routes.set_priority(&session.jid, session.index, Some(0)).await.unwrap();
    }
    let message = "<message xmlns='jabber:client' to='b@localhost' type='chat'/>";
    let progress = sender.advance(from_client(message)).await.unwrap();
    assert!(matches!(progress, Progress::Done), "both read");
    slow.pressure().set_congested(true);
    let progress = sender.advance(from_client(message)).await.unwrap();
    let Progress::Waiting(pause, _) = progress else { panic!("the slow one is not waited for") };
    slow.pressure().set_congested(false);
    assert!(pause.await.is_empty());
    for (session, outbox) in [(&fast, &outboxes[1]), (&slow, &outboxes[2])] {
        let written = written(session, outbox).await;
        assert_eq!(written.matches("<message ").count(), 2, "{written}");
    }
}
