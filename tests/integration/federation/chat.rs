//! Users of two servers chat.

use althing_tests::federation::{body_of, chat, two_servers};

#[tokio::test]
async fn users_of_two_servers_chat_in_both_directions() {
    let (north, south) = two_servers(1, 1, "").await.unwrap();
    let mut alice = north.online(0, "alice").await.unwrap();
    let mut bob = south.online(0, "bob").await.unwrap();

    alice.send(&chat(bob.bare(), "question")).await.unwrap();
    let question = bob.recv_until(|stanza| stanza.name() == "message").await.unwrap();
    assert_eq!((question.attr("from"), body_of(&question).as_deref()), (Some(alice.jid()), Some("question")));

    bob.send(&chat(alice.jid(), "answer")).await.unwrap();
    let answer = alice.recv_until(|stanza| stanza.name() == "message").await.unwrap();
    assert_eq!((answer.attr("from"), body_of(&answer).as_deref()), (Some(bob.jid()), Some("answer")));
}
