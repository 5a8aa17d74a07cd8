//! Messages of which a session was not notified.

use althing_engine::routing::messages::inbox_acks::InboxAcks;
use althing_proto::jid::BareJid;
use althing_proto::stanza_id::StanzaId;
use althing_storage::{ArchiveDefault, DeliverySession, InboxAck, InboxDelivery, MessageOwner, StoreMessage};

use super::support::{cluster, message};

/// Another device has acknowledged the message already: it is in the archive, and pending for nobody.
#[actix_rt::test]
async fn a_message_without_notification_arrives_in_order_though_another_device_has_it() {
    let (_log, nodes) = cluster(1).await;
    let (mut desk, bob) = (nodes[0].bind("a", "desk").await, nodes[0].bind("b", "r").await);
    desk.send("<presence id='p'/>").await;
    bob.send(&message("a@localhost", "chat", 1)).await;
    desk.until("id='n1'", 1).await;
    let sent = |to: &str| {
        let stanza = message(to, "chat", 2)
            .replace("<message ", "<message xmlns='jabber:client' from='b@localhost/r' ");
        StoreMessage {
            name: None,
            id: StanzaId::from_bytes([to.len() as u8; 16]),
            stamp: nodes[0].context.now(),
            xml: stanza.into(),
            owners: vec![MessageOwner {
                owner: BareJid::new("a@localhost").unwrap(),
                peer: bob.session.jid.clone().into(),
                outgoing: false,
                archive: Some(ArchiveDefault::Always),
                inbox: None,
            }],
        }
    };
    for to in ["a@localhost", "a@localhost/phone"] {
        nodes[0].context.storage.store_message(sent(to)).await.unwrap();
    }
    bob.send(&message("a@localhost", "chat", 3)).await;
    desk.until("id='n3'", 1).await;
    assert_eq!(desk.ids(), [1, 2, 3], "{}", desk.read);
}

/// The router chose the receivers before the second device was available, and the commit came afterwards.
#[actix_rt::test]
async fn a_device_that_becomes_available_while_a_message_is_stored_gets_it_too() {
    let (_log, nodes) = cluster(1).await;
    let mut desk = nodes[0].bind("a", "desk").await;
    let mut phone = nodes[0].bind("a", "phone").await;
    for device in [&mut desk, &mut phone] {
        device.send("<presence id='p'/>").await;
        device.until("id='p'", 1).await;
    }
    let (bob, context) = (nodes[0].bind("b", "r").await, &nodes[0].context);
    let xml = message("a@localhost", "chat", 1)
        .replace("<message ", "<message xmlns='jabber:client' from='b@localhost/r' ");
    let inbox = InboxDelivery {
        sessions: vec![DeliverySession { bind: desk.session.index, device: None }],
        expires: context.config().offline.expires(context.now()),
        quota: context.config().offline.quota(),
        each_device: false,
    };
    let owner = MessageOwner {
        owner: desk.session.jid.to_bare(),
        peer: bob.session.jid.clone().into(),
        outgoing: false,
        archive: Some(ArchiveDefault::Always),
        inbox: Some(inbox),
    };
    let id = StanzaId::from_bytes([1; 16]);
    let stored = StoreMessage { name: None, id, stamp: context.now(), xml: xml.into(), owners: vec![owner] };
    context.storage.store_message(stored).await.unwrap();
    bob.send(&message("a@localhost", "chat", 2)).await;
    for device in [&mut desk, &mut phone] {
        device.until("id='n2'", 1).await;
        assert_eq!(device.ids(), [1, 2]);
    }
}

/// The desk has claimed a chat that the phone has received, because the phone's acknowledgement is not in the store yet.
#[actix_rt::test]
async fn a_chat_that_another_device_has_just_acknowledged_arrives_as_a_copy() {
    let (_log, nodes) = cluster(1).await;
    let context = &nodes[0].context;
    let mut desk = nodes[0].bind("a", "desk").await;
    let bob = nodes[0].bind("b", "r").await;
    desk.send("<iq type='set' id='c'><enable xmlns='urn:xmpp:carbons:2'/></iq>").await;
    desk.send("<presence id='p'/>").await;
    bob.send(&message("a@localhost", "chat", 1)).await;
    desk.until("id='n1'", 1).await;
    let user = desk.session.jid.to_bare();
    // Otherwise the next acknowledgement could join a batch that is about to be written.
    context.routing().acks.flush(&user).await;

    let xml = message("a@localhost/phone", "chat", 2)
        .replace("<message ", "<message xmlns='jabber:client' from='b@localhost/r' ");
    let inbox = InboxDelivery {
        sessions: vec![DeliverySession { bind: desk.session.index, device: None }],
        expires: context.config().offline.expires(context.now()),
        quota: context.config().offline.quota(),
        each_device: false,
    };
    let owner = MessageOwner {
        owner: user.clone(),
        peer: bob.session.jid.clone().into(),
        outgoing: false,
        archive: Some(ArchiveDefault::Always),
        inbox: Some(inbox),
    };
    let id = StanzaId::from_bytes([2; 16]);
    let stored = StoreMessage { name: None, id, stamp: context.now(), xml: xml.into(), owners: vec![owner] };
    context.storage.store_message(stored).await.unwrap();
    InboxAcks::queue(context, InboxAck { user, id, device: None });

    // The next chat reveals the gap.
    bob.send(&message("a@localhost", "chat", 3)).await;
    desk.until("id='n3'", 1).await;
    assert_eq!(desk.ids(), [1, 2, 3], "{}", desk.read);
    assert_eq!(desk.read.matches("<received ").count(), 1, "{}", desk.read);
}
