//! Messages for users who are online: they are in the store until the client has received them.

use althing_base::config::Durability;
use althing_engine::core::message_entry::{CopyDirection, Entry};
use althing_engine::routing::messages::notifications;
use althing_proto::stanza_id::StanzaId;
use althing_proto::time::Timestamp;
use althing_storage::{
    ArchiveDefault, ArchivePreferences, ArchiveQuery, DeliverySession, GetInboxSummary, InboxDelivery,
    InboxQuota, MessageOwner, ReadArchive, SetArchivePreferences, StoreMessage,
};

use super::offline::until_text;
use super::*;

fn message(number: usize) -> Work {
    let xml = format!(
        "<message xmlns='jabber:client' to='b@localhost' type='chat' id='n{number}'><body>x</body></message>"
    );
    Work { elements: [xml.parse().unwrap()].into(), ..Work::default() }
}

fn presence() -> Work {
    Work { elements: ["<presence xmlns='jabber:client'/>".parse().unwrap()].into(), ..Work::default() }
}

fn user(name: &str) -> BareJid {
    BareJid::new(&format!("{name}@localhost")).unwrap()
}

/// Takes the queued bytes out of the outbox, without confirming that they were written.
async fn taken(session: &SessionHandle, outbox: &Outbox) -> String {
    for _ in 0..30 {
        tokio::task::yield_now().await;
    }
    session.advance(Work::default()).await.ok();
    let mut out = Vec::new();
    outbox.take_now(&mut out);
    String::from_utf8(out).unwrap()
}

async fn waiting(node: &NodeContext) -> u32 {
    node.storage.ask(GetInboxSummary { user: user("b") }).await.unwrap().messages
}

async fn archived(node: &NodeContext, name: &str) -> Vec<StanzaId> {
    let query = ArchiveQuery { limit: 9, ..ArchiveQuery::default() };
    let page = node.storage.ask(ReadArchive { user: user(name), query }).await.unwrap().unwrap();
    page.messages.into_iter().map(|message| message.id).collect()
}

/// R1, R2: a message is stored first, and removed when the client has it. The next session gets the others, once and with the
/// same id.
#[actix_rt::test]
async fn r1_r2_what_goes_to_who_is_online_is_kept_until_it_has_arrived() {
    let node = Arc::new(crate::testing::context());
    let sender = bind_as(&node, "a@localhost/x", &outbox()).await;
    let own = outbox();
    let session = bind(&node, "r", &own).await;
    done(&session, presence()).await;
    taken(&session, &own).await;
    own.written(usize::MAX);
    for number in 0..2 {
        done(&sender, message(number)).await;
    }
    let text = taken(&session, &own).await;
    assert_eq!(text.matches("<message ").count(), 2, "{text}");
    assert_eq!(waiting(&node).await, 2);
    let ids = archived(&node, "b").await;
    assert_eq!(archived(&node, "a").await, ids, "one text, two owners");
    assert!(ids.len() == 2 && ids.iter().all(|id| text.contains(&id.to_string())), "{text}");

    // The first message is written to the socket, the second is not.
    own.written(text.find("<message to='b@localhost' from='a@localhost/x' id='n1'").unwrap());
    node.routing().acks.flush(&user("b")).await;
    assert_eq!(waiting(&node).await, 1);
    session.end(EndReason::ClientGone).await;
    let own = outbox();
    let session = bind(&node, "s", &own).await;
    done(&session, presence()).await;
    let text = taken(&session, &own).await;
    assert_eq!(text.matches("<message ").count(), 1, "{text}");
    assert!(text.contains(&ids[1].to_string()) && text.contains("<delay "), "{text}");
    own.written(text.len());
    session.end(EndReason::ClientGone).await;
    assert_eq!(waiting(&node).await, 0);
}

/// With `messages.durability = "memory"`, messages are stored and delivered in the same way, but their senders do not wait for
/// the store.
#[actix_rt::test]
async fn in_memory_messages_take_the_same_way() {
    let node = Arc::new(crate::testing::context());
    node.configure(|config| config.messages.durability = Durability::Memory);
    let sender = bind_as(&node, "a@localhost/x", &outbox()).await;
    let own = outbox();
    let session = bind(&node, "r", &own).await;
    done(&session, presence()).await;
    done(&sender, message(0)).await;
    let text = taken(&session, &own).await;
    assert_eq!((text.matches("<message ").count(), waiting(&node).await), (1, 1), "{text}");
    own.written(usize::MAX);
    node.routing().acks.flush(&user("b")).await;
    assert_eq!(waiting(&node).await, 0);
    assert_eq!(archived(&node, "b").await.len(), 1);
    session.end(EndReason::ClientGone).await;
    done(&sender, message(1)).await;
    taken(&sender, &outbox()).await;
    assert_eq!((waiting(&node).await, archived(&node, "b").await.len()), (1, 2), "it waits for who is away");
}

/// The sender's archive has a message once, even if the receiver has no archive, does not acknowledge the message, and it is
/// delivered to another session.
#[actix_rt::test]
async fn in_memory_what_goes_elsewhere_is_archived_once() {
    let node = Arc::new(crate::testing::context());
    node.configure(|config| config.messages.durability = Durability::Memory);
    node.has_account(&user("b")).await;
    let never = ArchivePreferences { default: ArchiveDefault::Never, always: Vec::new(), never: Vec::new() };
    node.storage.run(SetArchivePreferences { user: user("b"), preferences: never }).await.unwrap();
    let sender = bind_as(&node, "a@localhost/x", &outbox()).await;
    let (first, second) = (outbox(), outbox());
    let session = bind(&node, "r", &first).await;
    let enable = "<enable xmlns='urn:xmpp:sm:3'/>".parse().unwrap();
    done(&session, Work { elements: [enable].into(), ..Work::default() }).await;
    done(&session, presence()).await;
    taken(&session, &first).await;
    done(&sender, message(0)).await;
    let text = taken(&session, &first).await;
    assert!(text.contains("id='n0'") && !text.contains("<stanza-id "), "{text}");
    let other = bind(&node, "s", &second).await;
    done(&other, presence()).await;
    session.end(EndReason::ClientGone).await;
    let text = taken(&other, &second).await;
    assert!(text.contains("id='n0'") && !text.contains("<stanza-id "), "{text}");
    assert_eq!((archived(&node, "a").await.len(), archived(&node, "b").await.len()), (1, 0));
}

/// XEP-0313 §3.5: a client gets an id of its archive only if the message is there. This also applies to a client with a negative
/// priority, and to changes of its archive preferences.
#[actix_rt::test]
async fn who_takes_nothing_that_waits_knows_what_is_archived_all_the_same() {
    let node = Arc::new(crate::testing::context());
    node.has_account(&user("b")).await;
    let never = ArchivePreferences { default: ArchiveDefault::Never, always: Vec::new(), never: Vec::new() };
    node.storage.run(SetArchivePreferences { user: user("b"), preferences: never }).await.unwrap();
    let sender = bind_as(&node, "a@localhost/x", &outbox()).await;
    let own = outbox();
    let session = bind(&node, "r", &own).await;
    let shy = "<presence xmlns='jabber:client'><priority>-1</priority></presence>".parse().unwrap();
    done(&session, Work { elements: [shy].into(), ..Work::default() }).await;
    let send = async |number: usize| {
        let xml = format!(
            "<message xmlns='jabber:client' to='b@localhost/r' type='chat' id='n{number}'><body>x</body></message>"
        );
        done(&sender, Work { elements: [xml.parse().unwrap()].into(), ..Work::default() }).await;
        taken(&session, &own).await
    };
    let text = send(0).await;
    assert!(text.contains("id='n0'") && !text.contains("<stanza-id "), "{text}");
    let set =
        "<iq xmlns='jabber:client' type='set' id='s'><prefs xmlns='urn:xmpp:mam:2' default='always'/></iq>";
    done(&session, Work { elements: [set.parse().unwrap()].into(), ..Work::default() }).await;
    while !taken(&session, &own).await.contains("id='s'") {}
    let text = send(1).await;
    assert!(text.contains("id='n1'") && text.contains("<stanza-id "), "{text}");
    assert_eq!(archived(&node, "b").await.len(), 1);
}

/// A message that reaches a session in two ways is sent to its client once.
#[actix_rt::test]
async fn a_message_that_comes_twice_is_written_once() {
    let node = Arc::new(crate::testing::context());
    let sender = bind_as(&node, "a@localhost/x", &outbox()).await;
    let own = outbox();
    let session = bind(&node, "r", &own).await;
    done(&session, presence()).await;
    done(&sender, message(0)).await;
    let text = taken(&session, &own).await;
    let id = archived(&node, "b").await[0];
    let again = format!(
        "<message xmlns='jabber:client' to='b@localhost' from='a@localhost/x' type='chat' id='n0'><body>x</body>\
         <stanza-id xmlns='urn:xmpp:sid:0' by='b@localhost' id='{id}'/></message>"
    );
    let again = Stanza::parse(again.parse().unwrap()).unwrap();
    session.deliver(again, OtherReceivers::Alone).unwrap();
    assert_eq!(text.matches("<message ").count(), 1, "{text}");
    let more = taken(&session, &own).await;
    assert!(!more.contains("<message "), "{more}");
}

/// Messages were stored for the previous session of an address, which has ended, and their notifications arrive late. The session
/// takes them over in the store, and sends them in their order, however many they are.
#[actix_rt::test]
async fn notifications_for_the_previous_session_do_not_change_the_order() {
    const MESSAGES: u64 = 300;
    let node = Arc::new(crate::testing::context());
    let own = outbox();
    let session = bind(&node, "r", &own).await;
    done(&session, presence()).await;
    taken(&session, &own).await;
    let ended = BindIndex(u64::MAX);
    for number in 1..=MESSAGES {
        let xml = format!(
            "<message xmlns='jabber:client' from='a@localhost/x' to='b@localhost' type='normal' id='n{number}'/>"
        );
        let id = StanzaId::derived(b"test", &[&number.to_be_bytes()]);
        let quota = InboxQuota { messages: u32::MAX, bytes: u64::MAX };
        let delivery = InboxDelivery {
            sessions: vec![DeliverySession { bind: ended, device: None }],
            expires: Timestamp::from_millis(u64::MAX / 2),
            quota,
            each_device: false,
        };
        let owner = MessageOwner {
            owner: user("b"),
            peer: user("a").into(),
            outgoing: false,
            archive: None,
            inbox: Some(delivery),
        };
        let (stamp, xml) = (node.now(), bytes::Bytes::from(xml));
        let stored = StoreMessage { id, stamp, xml: xml.clone(), owners: vec![owner], name: None };
        node.storage.store_message(stored).await.unwrap();
        let entry = Entry {
            account: user("b"),
            number: Some(number),
            id,
            stamp,
            way: CopyDirection::Received,
            message: Some(Stanza::from_own(&xml).unwrap()),
            owed: vec![ended],
            is_pending: true,
        };
        drop(notifications::notify_sessions(&node, &Arc::new(entry)));
    }
    let text = until_text(&own, &format!(" id='n{MESSAGES}'")).await;
    let sent = text.split(" id='n").skip(1).map(|rest| rest.split_once('\'').unwrap().0.parse().unwrap());
    assert_eq!(sent.collect::<Vec<u64>>(), (1..=MESSAGES).collect::<Vec<_>>());
}
