//! The messages that wait for an absent user: what a spammer can fill, and how an operator removes them.

#![allow(clippy::unwrap_used, reason = "the whole file is a test")]

use std::process::Command;

use althing_tests::client::{Client, stanza_error};
use althing_tests::cluster::{TestCluster, View};
use althing_tests::deadline::step;
use althing_tests::friends::{add_contact, subscribe};
use althing_tests::login::{Account, connect, newcomer, register_at};
use althing_tests::node::TestNode;
use althing_tests::setup::binary;

/// Sends `count` messages to `to`, and asserts that all but `accepted` of them are refused.
async fn assert_accepted(sender: &mut Client, to: &str, count: usize, accepted: usize) {
    for number in 0..count {
        let message =
            format!("<message to='{to}' id='m{number}' type='chat'><body>{number}</body></message>");
        sender.send(&message).await.unwrap();
    }
    // Errors can queue in the session, and the response to a ping can overtake them there.
    for _ in accepted..count {
        let error = sender.recv_until(|stanza| stanza.name() == "message").await.unwrap();
        assert_eq!(stanza_error(&error).unwrap(), "resource-constraint");
    }
    // The server responds once it has stored or refused all earlier messages.
    sender.send("<iq type='get' id='last'><ping xmlns='urn:xmpp:ping'/></iq>").await.unwrap();
    let next = sender.recv_until(|stanza| stanza.name() == "message" || stanza.attr("id") == Some("last"));
    assert_eq!(next.await.unwrap().name(), "iq", "fewer than {accepted} messages are accepted");
}

fn user_command(node: &TestNode, words: &[&str]) -> String {
    let mut command = Command::new(binary().unwrap());
    let output = command.arg("user").args(words).env("ALTHING_CONFIG", node.setup().file()).output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).unwrap()
}

#[tokio::test]
async fn spam_leaves_room_for_a_friend_and_is_removed_after_its_sender() {
    let mut cluster = TestCluster::start(3, "[offline]\nmessages = 100\n").await.unwrap();
    let absent = Account::fresh("juliet");
    register_at(&cluster.endpoint(0), &absent).await.unwrap();
    let to = absent.bare("localhost");
    let mut friend = newcomer(&cluster.endpoint(1), "nurse").await.unwrap();
    let mut juliet = connect(&cluster.endpoint(0), &absent, "phone").await.unwrap();
    add_contact(&mut juliet, friend.bare(), "/>").await.unwrap();
    juliet.close().await.unwrap();
    // The shares apply to absent users, and a session ends a moment after its stream.
    let is_alone =
        |view: &View| view.iter().all(|status| status.as_ref().is_some_and(|status| status.sessions == 1));
    cluster.wait_until(step(), "the end of her session", is_alone).await.unwrap();

    let mut spammers = Vec::new();
    for (node, share) in [(0, 20), (1, 20), (2, 0)] {
        let mut spammer = newcomer(&cluster.endpoint(node), "spammer").await.unwrap();
        spammer.come_online().await.unwrap();
        assert_accepted(&mut spammer, &to, 120, share).await;
        spammers.push(spammer.bare().to_owned());
    }
    assert_accepted(&mut friend, &to, 30, 30).await;

    user_command(cluster.node(0), &["delete", &spammers[0]]);
    for (spammer, removed) in
        spammers.iter().zip(["20 pending messages removed from 1", "20 pending", "0 pending"])
    {
        let output = user_command(cluster.node(2), &["purge-sent", spammer]);
        assert!(output.starts_with(&format!("{spammer}: {removed}")), "{output}");
    }
    let mut juliet = connect(&cluster.endpoint(2), &absent, "phone").await.unwrap();
    juliet.send("<presence/>").await.unwrap();
    for number in 0..30 {
        let message = juliet.recv_until(|stanza| stanza.name() == "message").await.unwrap();
        assert_eq!(
            (message.attr("from"), message.attr("id")),
            (Some(friend.jid()), Some(&*format!("m{number}")))
        );
    }
}

#[tokio::test]
async fn an_account_writes_to_few_strangers_whether_they_are_there_or_not() {
    let node = TestNode::start("[offline]\nstrangers_per_hour = 1\n").await.unwrap();
    let mut clients = Vec::new();
    for name in ["sender", "contact", "present", "absent", "other"] {
        let mut client = newcomer(&node.endpoint(), name).await.unwrap();
        if !matches!(name, "absent" | "other") {
            client.come_online().await.unwrap();
        }
        clients.push(client);
    }
    let Ok([mut sender, mut contact, present, absent, other]) = <[Client; 5]>::try_from(clients) else {
        unreachable!("there are five")
    };
    subscribe(&mut sender, &mut contact).await.unwrap();
    let offline_contact = contact.bare().to_owned();
    contact.close().await.unwrap();

    assert_accepted(&mut sender, absent.bare(), 6, 6).await;
    assert_accepted(&mut sender, other.bare(), 1, 0).await;
    assert_accepted(&mut sender, present.bare(), 1, 0).await;
    assert_accepted(&mut sender, &offline_contact, 20, 20).await;
    assert_accepted(&mut sender, absent.bare(), 6, 6).await;
}
