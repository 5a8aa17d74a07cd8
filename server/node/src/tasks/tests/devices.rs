//! Several devices of one account, each on another node.

use std::sync::Arc;

use althing_engine::core::message_entry::{CopyDirection, Entry};
use althing_engine::routing::messages::{stored_messages, waiting_messages};
use althing_engine::session::handle::EndReason;
use althing_proto::jid::BareJid;
use althing_proto::stanza::Stanza;
use althing_proto::stanza_id::StanzaId;
use althing_proto::time::Timestamp;
use althing_storage::{DeleteAccount, GetLastNumber};

use super::LONG;
use super::support::{Client, Node, cluster, message, sized};

/// Number of messages from each sender.
const COUNT: usize = 60;

async fn available(node: &Node, resource: &str, priority: i8) -> Client {
    let mut client = node.bind("a", resource).await;
    client.send(&format!("<presence id='p'><priority>{priority}</priority></presence>")).await;
    client.until("id='p'", 1).await;
    client
}

async fn enable_carbons(client: &mut Client) {
    client.send("<iq type='set' id='c'><enable xmlns='urn:xmpp:carbons:2'/></iq>").await;
    client.until("id='c'", 1).await;
}

/// Sends the messages `first`, `first + 2`, ... to the account.
async fn send_all(client: &Client, first: usize) {
    for number in (first..first + 2 * COUNT).step_by(2) {
        client.send(&message("a@localhost", "chat", number)).await;
    }
}

#[actix_rt::test]
async fn three_devices_on_three_nodes_see_the_messages_of_two_senders_in_one_order() {
    let (_log, nodes) = cluster(3).await;
    let mut devices = Vec::new();
    for (node, resource) in nodes.iter().zip(["desk", "phone", "tablet"]) {
        devices.push(available(node, resource, 0).await);
    }
    let (bob, carol) = (nodes[0].bind("b", "r").await, nodes[1].bind("c", "r").await);
    tokio::join!(send_all(&bob, 0), send_all(&carol, 1));
    for device in &mut devices {
        device.until("</message>", 2 * COUNT).await;
    }
    let order = devices[0].ids();
    assert!(devices.iter().all(|device| device.ids() == order), "{order:?}");
    for sender in 0..2 {
        let of_sender = order.iter().filter(|number| *number % 2 == sender);
        assert!(of_sender.eq((sender..2 * COUNT).step_by(2).collect::<Vec<_>>().iter()), "{order:?}");
    }
}

#[actix_rt::test]
async fn a_device_that_comes_between_commits_sees_the_same_order_from_there_on() {
    let (_log, nodes) = cluster(2).await;
    let mut desk = available(&nodes[0], "desk", 0).await;
    let bob = nodes[1].bind("b", "r").await;
    let (mut phone, ()) = tokio::join!(available(&nodes[1], "phone", 0), send_all(&bob, 0));
    bob.send(&message("a@localhost", "chat", 9_999)).await;
    for device in [&mut desk, &mut phone] {
        device.until("id='n9999'", 1).await;
    }
    assert_eq!(desk.ids().len(), COUNT + 1);
    assert!(desk.ids().ends_with(&phone.ids()), "{:?}", phone.ids());
}

#[actix_rt::test]
async fn copies_go_to_devices_that_want_them_and_no_message_to_a_negative_priority() {
    let (_log, nodes) = cluster(2).await;
    let mut main = available(&nodes[0], "main", 5).await;
    let mut copied = available(&nodes[1], "copied", 0).await;
    let mut plain = available(&nodes[1], "plain", 0).await;
    let mut negative = available(&nodes[0], "negative", -1).await;
    for device in [&mut copied, &mut negative] {
        enable_carbons(device).await;
    }
    let bob = nodes[1].bind("b", "r").await;
    for number in 0..COUNT {
        bob.send(&message("a@localhost", "chat", number)).await;
    }
    bob.send(&message("a@localhost", "chat", 9_999)).await;
    for device in [&mut main, &mut copied, &mut negative] {
        device.until("id='n9999'", 1).await;
        assert!(device.ids()[..COUNT].iter().copied().eq(0..COUNT), "{:?}", device.ids());
    }
    assert!(!main.read.contains("<received "));
    for device in [&copied, &negative] {
        assert_eq!(device.read.matches("<received ").count(), COUNT + 1, "each is a copy");
    }
    // A message to the device itself shows that nothing came before it.
    bob.send(&message("a@localhost/plain", "chat", 10_000)).await;
    plain.until("id='n10000'", 1).await;
    assert_eq!(plain.ids(), [10_000]);
}

/// What is not stored cannot be read again later, so it waits in the session of a device, up to a limit.
#[actix_rt::test]
async fn copies_of_unstored_messages_wait_for_a_device_up_to_a_limit() {
    const LIMIT: usize = 1_024;
    let (_log, nodes) = cluster(1).await;
    let (bob, account) = (nodes[0].bind("b", "r").await, BareJid::new("a@localhost").unwrap());
    nodes[0].context.has_account(&account).await;
    // While an older message is pending, a device without presence gets no new ones.
    bob.send(&message("a@localhost", "chat", 1)).await;
    stored_messages::flush_sender(&nodes[0].context, &bob.session.jid, LONG).await;
    let mut device = nodes[0].bind("a", "desk").await;
    enable_carbons(&mut device).await;
    let copied = message("a@localhost/other", "chat", 2);
    let copied = copied.replacen(' ', " xmlns='jabber:client' from='b@localhost/r' ", 1);
    let entry = Arc::new(Entry {
        account,
        number: None,
        id: StanzaId::from_bytes([1; 16]),
        stamp: nodes[0].context.now(),
        way: CopyDirection::Received,
        message: Stanza::parse(copied.parse().unwrap()).ok(),
        owed: Vec::new(),
        is_pending: false,
    });
    for _ in 0..LIMIT + 10 {
        assert!(device.session.notify_message(&entry));
        device.session.caught_up().await;
    }
    device.send("<presence />").await;
    device.until("id='n1'", 1).await;
    device.until("<received ", LIMIT).await;
    bob.send(&message("a@localhost/desk", "chat", 3)).await;
    device.until("id='n3'", 1).await;
    assert_eq!(device.read.matches("<received ").count(), LIMIT);
}

/// The burst is larger than the receiver's mailbox and reorder queue together, and another device of the account reads nothing.
#[actix_rt::test]
async fn thousands_of_messages_arrive_in_order_beside_a_device_that_reads_nothing() {
    let count = sized(2_500, 10_000);
    let (_log, nodes) = cluster(2).await;
    let mut desk = available(&nodes[0], "desk", 0).await;
    let stalled = nodes[1].bind_with("a", "stalled", 8_192).await;
    stalled.send("<presence id='p'/>").await;
    let bob = nodes[1].bind("b", "r").await;
    let send = async {
        for number in 0..count {
            bob.send(&message("a@localhost/desk", "chat", number)).await;
        }
    };
    tokio::join!(send, desk.until("</message>", count));
    assert!(desk.ids().iter().copied().eq(0..count), "{} messages", desk.ids().len());
}

/// The other device has acknowledged later messages by then, and gets none of them again.
#[actix_rt::test]
async fn a_message_for_a_device_that_goes_away_unconfirmed_comes_to_the_other() {
    let (_log, nodes) = cluster(2).await;
    let mut phone = available(&nodes[0], "phone", 0).await;
    let mut desk = available(&nodes[1], "desk", 0).await;
    phone.enable(200).await;
    let bob = nodes[1].bind("b", "r").await;
    bob.send(&message("a@localhost/phone", "chat", 1)).await;
    phone.until("id='n1'", 1).await;
    for number in [2, 3] {
        bob.send(&message("a@localhost/desk", "chat", number)).await;
    }
    desk.until("</message>", 2).await;
    phone.session.end(EndReason::ClientGone).await;
    desk.until("id='n1'", 1).await;
    bob.send(&message("a@localhost", "chat", 4)).await;
    desk.until("id='n4'", 1).await;
    assert_eq!(desk.ids(), [2, 3, 1, 4]);
}

#[actix_rt::test]
async fn stanzas_that_are_not_stored_keep_their_place_among_messages() {
    let (_log, nodes) = cluster(2).await;
    let mut desk = available(&nodes[0], "desk", 0).await;
    let bob = nodes[1].bind("b", "r").await;
    let to = "a@localhost/desk";
    for number in 0..COUNT {
        // A chat state by itself is not stored.
        let state = format!("<message to='{to}' type='chat' id='n{number}'><thread>x</thread></message>");
        bob.send(&if number % 3 == 1 { state } else { message(to, "chat", number) }).await;
    }
    desk.until("</message>", COUNT).await;
    assert!(desk.ids().iter().copied().eq(0..COUNT), "{:?}", desk.ids());
}

#[actix_rt::test]
async fn an_account_that_is_made_again_has_nothing_of_the_one_before() {
    let (_log, nodes) = cluster(2).await;
    let (account, storage) = (BareJid::new("a@localhost").unwrap(), &nodes[0].context.storage);
    let bob = nodes[1].bind("b", "r").await;
    let before = nodes[0].bind("a", "r").await;
    for number in 0..5 {
        bob.send(&message("a@localhost", "chat", number)).await;
    }
    before.session.end(EndReason::ClientGone).await;
    assert_eq!(storage.run(DeleteAccount { user: account.clone() }).await, Ok(true));
    assert_eq!(storage.ask(GetLastNumber { user: account.clone() }).await, Ok(0));
    let mut after = available(&nodes[1], "r", 0).await;
    bob.send(&message("a@localhost", "chat", 7)).await;
    after.until("id='n7'", 1).await;
    assert_eq!(after.ids(), [7]);
}

#[actix_rt::test]
async fn a_phone_whose_session_is_ending_is_alerted_of_a_chat_that_another_device_gets() {
    for phone_node in 0..2 {
        let (_log, nodes) = cluster(2).await;
        let (sender, mut service) = (nodes[0].bind("b", "r").await, nodes[0].bind("a", "service").await);
        let mut desktop = available(&nodes[0], "desktop", 0).await;
        let mut phone = nodes[phone_node].connect("a", "phone").await;
        let enable = "<enable xmlns='urn:xmpp:push:0' jid='a@localhost/service' node='n'/>";
        phone.send(&format!("<iq type='set' id='push'>{enable}</iq>")).await;
        phone.until("id='push'", 1).await;
        assert!(!phone.read.contains("type='error'"), "{}", phone.read);

        let _held = nodes[phone_node].view.unbinds.write().await;
        let session = phone.session.clone();
        actix_rt::spawn(async move { session.end(EndReason::ClientGone).await });
        phone.until("</stream:stream>", 1).await;
        sender.send(&message("a@localhost", "chat", 1)).await;
        desktop.until("id='n1'", 1).await;
        service.until("<publish ", 1).await;
    }
}

/// XEP-0203. After a node failure, it takes seconds to learn that the chosen session is gone.
#[actix_rt::test]
async fn an_old_chat_reaches_the_next_session_with_a_timestamp_on_any_node() {
    let (_log, nodes) = cluster(2).await;
    let context = &nodes[0].context;
    let stamp = Timestamp::from_millis(context.now().as_millis() - 10_000);

    for (node, resource) in nodes.iter().zip(["desk", "phone"]) {
        let mut device = node.bind("a", resource).await;
        let chat = message(device.session.jid.as_str(), "chat", 1);
        let chat = chat.replacen(' ', " xmlns='jabber:client' from='b@localhost/r' ", 1);
        let entry = Entry {
            account: device.session.jid.to_bare(),
            number: None,
            id: StanzaId::named(resource),
            stamp,
            way: CopyDirection::Received,
            message: Stanza::parse(chat.parse().unwrap()).ok(),
            owed: Vec::new(),
            is_pending: false,
        };
        waiting_messages::spawn_find_next_recipient(context, Arc::new(entry));

        device.until("</message>", 1).await;
        assert_eq!(device.read.matches("<delay ").count(), 1, "{}", device.read);
        assert!(device.read.contains(&stamp.to_xep0082()), "{}", device.read);
    }
}
