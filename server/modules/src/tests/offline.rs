//! Messages for absent users, while sessions start and end.

use std::time::Duration;

use tokio::time::timeout;

use althing_proto::jid::Jid;
use althing_proto::stanza_id::StanzaId;
use althing_proto::xml::Element;
use althing_storage::{EmbeddedOptions, GetInboxSummary, InboxDelivery, MessageOwner, Storage, StoreMessage};

use super::*;

/// How many messages are sent while a session starts.
const MESSAGES: usize = 4;

pub(super) fn work(xml: &str) -> Work {
    let element: Element = xml.parse().unwrap();
    Work { elements: [element].into(), ..Work::default() }
}

pub(super) async fn turns(count: usize) {
    for _ in 0..count {
        tokio::task::yield_now().await;
    }
}

/// Reads what is written to a client until there are `count` messages.
pub(super) async fn until_messages(outbox: &Outbox, count: usize) -> String {
    let (mut all, mut out) = (String::new(), Vec::new());
    let enough = async {
        while all.matches("<message ").count() < count {
            if !outbox.take(&mut out).await {
                return;
            }
            outbox.written(out.len());
            all += &String::from_utf8(std::mem::take(&mut out)).unwrap();
        }
    };
    let _ = timeout(Duration::from_secs(120), enough).await;
    all
}

/// Reads what is written to a client until it contains `wanted`.
pub(super) async fn until_text(outbox: &Outbox, wanted: &str) -> String {
    let (mut all, mut out) = (String::new(), Vec::new());
    let there = async {
        while !all.contains(wanted) && outbox.take(&mut out).await {
            outbox.written(out.len());
            all += &String::from_utf8(std::mem::take(&mut out)).unwrap();
        }
    };
    timeout(Duration::from_secs(120), there).await.unwrap();
    all
}

/// S14, R19, R21: a message that is sent while a session starts reaches it once, whichever of the two is first. Later sessions do
/// not get it again.
#[actix_rt::test]
async fn s14_r19_r21_what_is_sent_while_somebody_comes_gets_there_once() {
    const ROUNDS: usize = 300;
    let dir = tempfile::tempdir().unwrap();
    let mut node = crate::testing::context();
    node.storage = Storage::open_embedded(dir.path(), EmbeddedOptions::default()).unwrap();
    let node = Arc::new(node);
    let sender = bind_as(&node, "a@localhost/x", &outbox()).await;
    for round in 0..ROUNDS {
        let own = outbox();
        let session = bind(&node, "r", &own).await;
        let sent = async {
            for number in 0..MESSAGES {
                turns((round * 7 + number * 3) % 13).await;
                let id = format!("{round}-{number}");
                let xml = format!(
                    "<message xmlns='jabber:client' to='b@localhost' type='chat' id='{id}'><body>x</body></message>"
                );
                done(&sender, work(&xml)).await;
            }
        };
        let comes = async {
            turns(round % 17).await;
            done(&session, work("<presence xmlns='jabber:client'/>")).await;
        };
        let (text, ..) = tokio::join!(until_messages(&own, MESSAGES), sent, comes);
        session.end(EndReason::ClientGone).await;
        for number in 0..MESSAGES {
            let id = format!(" id='{round}-{number}'");
            assert_eq!(text.matches(&id).count(), 1, "{id}: {text}");
        }
        let places: Vec<_> =
            (0..MESSAGES).map(|number| text.find(&format!(" id='{round}-{number}'"))).collect();
        assert!(places.is_sorted(), "an earlier message was overtaken: {text}");
        assert_eq!(text.matches("<message ").count(), MESSAGES, "{text}");
        let user = BareJid::new("b@localhost").unwrap();
        assert_eq!(
            node.storage.ask(GetInboxSummary { user: user.clone() }).await.unwrap().messages,
            0,
            "round {round}"
        );
    }
}

/// R18, R21: a message to the full JID of a new session does not overtake earlier messages of its sender. It does not wait if
/// none are pending, and not forever if the session does not take them.
#[actix_rt::test]
async fn r18_r21_nothing_for_a_session_overtakes_what_waits_for_its_account() {
    let node = Arc::new(crate::testing::context());
    let sender = bind_as(&node, "a@localhost/x", &outbox()).await;
    node.has_account(&BareJid::new("b@localhost").unwrap()).await;
    let write = async |id: u32, to: &str| {
        let xml = format!(
            "<message xmlns='jabber:client' to='{to}' type='chat' id='{id}'><body>x</body></message>"
        );
        done(&sender, work(&xml)).await;
    };
    let order = |text: &str, ids: [u32; 3]| {
        let places = ids.map(|id| text.find(&format!(" id='{id}'")));
        assert!(places.is_sorted() && places.iter().all(Option::is_some), "{ids:?}: {text}");
    };
    for (first, presence) in [
        (10, Some("<presence xmlns='jabber:client'/>")),
        (20, Some("<presence xmlns='jabber:client'><priority>-1</priority></presence>")),
        (30, None),
    ] {
        // The first two messages are sent before there is a session, the third one is for the session.
        write(first, "b@localhost").await;
        write(first + 1, "b@localhost").await;
        let own = outbox();
        let session = bind(&node, "r", &own).await;
        write(first + 2, "b@localhost/r").await;
        turns(50).await;
        let mut out = Vec::new();
        own.take_now(&mut out);
        assert!(!String::from_utf8(out).unwrap().contains("<message "), "it has overtaken {first}");
        if let Some(presence) = presence {
            done(&session, work(presence)).await;
        }
        let takes = first == 10;
        let text = until_messages(&own, if takes { 3 } else { 1 }).await;
        if takes {
            order(&text, [first, first + 1, first + 2]);
        } else {
            assert!(text.contains(&format!(" id='{}'", first + 2)), "{text}");
            // The other messages are still pending.
            done(&session, work("<presence xmlns='jabber:client'/>")).await;
            let text = until_messages(&own, 2).await;
            order(&text, [first, first + 1, first + 1]);
        }
        session.end(EndReason::ClientGone).await;
    }
    let own = outbox();
    let session = bind(&node, "r", &own).await;
    write(40, "b@localhost/r").await;
    assert!(written(&session, &own).await.contains(" id='40'"), "nothing waits");
}

/// R18, R19: if too many messages are pending, the sender of the next one gets an error. The others stay for the next session.
#[actix_rt::test]
async fn r18_r19_who_writes_to_a_full_inbox_hears_so() {
    let node = Arc::new(crate::testing::context());
    // A stranger gets a fifth.
    node.configure(|config| config.offline.messages = 10);
    node.has_account(&BareJid::new("b@localhost").unwrap()).await;
    let own = outbox();
    let sender = bind_as(&node, "a@localhost/x", &own).await;
    for (id, to) in [("1", "b"), ("2", "b"), ("3", "b"), ("4", "nobody")] {
        let xml = format!(
            "<message xmlns='jabber:client' to='{to}@localhost' type='chat' id='{id}'><body>x</body></message>"
        );
        done(&sender, work(&xml)).await;
        turns(20).await;
    }
    let told = written(&sender, &own).await;
    assert_eq!(told.matches("<message ").count(), 2, "{told}");
    assert!(told.contains("id='3'") && told.contains("<resource-constraint "), "{told}");
    assert!(told.contains("id='4'") && told.contains("<service-unavailable "), "{told}");
    let own = outbox();
    let session = bind(&node, "r", &own).await;
    done(&session, work("<presence xmlns='jabber:client'/>")).await;
    let text = until_messages(&own, 2).await;
    let places = ["id='1'", "id='2'"].map(|id| text.find(id));
    assert!(places.is_sorted() && places[0].is_some(), "{text}");
    assert!(text.contains("<delay ") && text.contains("<stanza-id "), "{text}");
}

/// R5, R23: if messages are pending for each device, each device gets them once.
#[actix_rt::test]
async fn r5_r23_each_device_gets_what_waits() {
    let node = Arc::new(crate::testing::context());
    node.configure(|config| config.offline.per_device = true);
    let sender = bind_as(&node, "a@localhost/x", &outbox()).await;
    let come = async |resource: &str, expected: usize| {
        let own = outbox();
        let session = bind(&node, resource, &own).await;
        done(&session, work("<presence xmlns='jabber:client'/>")).await;
        // After the session has looked for pending messages.
        turns(20).await;
        session.advance(Work::default()).await.unwrap();
        turns(20).await;
        let mut out = Vec::new();
        own.take_now(&mut out);
        own.written(out.len());
        session.end(EndReason::ClientGone).await;
        let text = String::from_utf8(out).unwrap();
        assert_eq!(text.matches("<message ").count(), expected, "{resource}: {text}");
    };
    come("phone", 0).await;
    come("desk", 0).await;
    let xml = "<message xmlns='jabber:client' to='b@localhost' type='chat' id='1'><body>x</body></message>";
    done(&sender, work(xml)).await;
    turns(20).await;
    for (resource, expected) in [("phone", 1), ("phone", 0), ("desk", 1), ("desk", 0)] {
        come(resource, expected).await;
    }
    let user = BareJid::new("b@localhost").unwrap();
    assert_eq!(node.storage.ask(GetInboxSummary { user: user.clone() }).await.unwrap().messages, 0);
}

/// R19: more can be pending than a client may leave unacknowledged (XEP-0198). It gets the rest as it acknowledges.
#[actix_rt::test]
async fn r19_a_long_inbox_comes_as_fast_as_it_is_acknowledged() {
    const LONG: usize = 40;
    let node = Arc::new(crate::testing::context());
    node.has_account(&BareJid::new("b@localhost").unwrap()).await;
    let sender = bind_as(&node, "a@localhost/x", &outbox()).await;
    for number in 0..LONG {
        let text = "x".repeat(60_000);
        let xml = format!(
            "<message xmlns='jabber:client' to='b@localhost' type='chat' id='{number}'><body>{text}</body></message>"
        );
        done(&sender, work(&xml)).await;
        turns(20).await;
    }
    let own = outbox();
    let session = bind(&node, "r", &own).await;
    done(&session, work("<enable xmlns='urn:xmpp:sm:3'/>")).await;
    done(&session, work("<presence xmlns='jabber:client'/>")).await;
    let (mut all, mut out, mut stanzas) = (String::new(), Vec::new(), 0);
    let read = async {
        while all.matches("<message ").count() < LONG && own.take(&mut out).await {
            own.written(out.len());
            let text = String::from_utf8(std::mem::take(&mut out)).unwrap();
            stanzas += text.matches("<message ").count() + text.matches("<presence ").count();
            done(&session, work(&format!("<a xmlns='urn:xmpp:sm:3' h='{stanzas}'/>"))).await;
            all += &text;
        }
    };
    timeout(Duration::from_secs(120), read).await.unwrap();
    let places: Vec<_> = (0..LONG).map(|number| all.find(&format!(" id='{number}'"))).collect();
    assert!(places.is_sorted() && places[0].is_some());
}

/// S14: a message that becomes pending while a page is being sent is not on this page. So the session reads the pending messages
/// again afterwards.
#[actix_rt::test]
async fn s14_what_begins_to_wait_while_others_are_handed_out_comes_behind_them() {
    const WAIT: usize = 12;
    let node = Arc::new(crate::testing::context());
    let user = BareJid::new("b@localhost").unwrap();
    node.has_account(&user).await;
    let message = |number: usize, size: usize| {
        let text = "x".repeat(size);
        let inbox = InboxDelivery {
            sessions: Vec::new(),
            expires: node.now().after(Duration::from_secs(3_600)),
            quota: node.config().offline.quota(),
            each_device: false,
        };
        let peer = Jid::new("a@localhost/x").unwrap();
        let owner =
            MessageOwner { owner: user.clone(), peer, outgoing: false, archive: None, inbox: Some(inbox) };
        StoreMessage {
            id: StanzaId::derived(b"test", &[&number.to_be_bytes()]),
            stamp: node.now(),
            xml: format!(
                "<message xmlns='jabber:client' from='a@localhost/x' to='b@localhost' type='chat' id='n{number}'>\
                 <body>{text}</body></message>"
            )
            .into(),
            owners: vec![owner],
            name: None,
        }
    };
    for number in 0..WAIT {
        node.storage.store_message(message(number, 60_000)).await.unwrap();
    }
    let own = outbox();
    let session = bind(&node, "r", &own).await;
    done(&session, work("<presence xmlns='jabber:client'/>")).await;
    while !session.pressure().is_congested() {
        turns(1).await;
    }
    node.storage.store_message(message(WAIT, 1)).await.unwrap();
    althing_engine::routing::messages::waiting_messages::notify_available_now(&node, &user);
    // This waits until the notification is processed. The page is not sent completely yet.
    done(&session, Work::default()).await;
    assert!(session.pressure().is_congested());
    let text = until_messages(&own, WAIT + 1).await;
    let places: Vec<_> = (0..=WAIT).map(|number| text.find(&format!(" id='n{number}'"))).collect();
    assert!(places.is_sorted() && places[0].is_some(), "{places:?}");
}

/// R18, R19: if a session has no connection and its queue is full, messages stay in the store, up to the same limit as for an
/// absent user. Beyond it, the sender gets an error.
#[actix_rt::test]
async fn r18_r19_what_a_session_without_a_connection_has_no_room_for_is_bounded_as_an_inbox_is() {
    const WAIT: u32 = 12;
    const CAPACITY: u32 = 1_024;
    let node = Arc::new(crate::testing::context());
    node.configure(|config| config.offline.messages = WAIT + CAPACITY + 4);
    let user = BareJid::new("b@localhost").unwrap();
    node.has_account(&user).await;
    let at_sender = outbox();
    let sender = bind_as(&node, "a@localhost/x", &at_sender).await;
    let send = async |number: u32| {
        let text = "x".repeat(if number < WAIT { 60_000 } else { 1 });
        let xml = format!(
            "<message xmlns='jabber:client' from='a@localhost/x' to='b@localhost' type='chat' id='{number}'>\
             <body>{text}</body></message>"
        );
        let stanza = Stanza::parse(xml.parse().unwrap()).unwrap();
        althing_engine::routing::drive(&node, vec![Effect::Route(stanza)]).await;
        turns(20).await;
    };
    for number in 0..WAIT {
        send(number).await;
    }
    let own = outbox();
    let session = bind(&node, "r", &own).await;
    done(&session, work("<enable xmlns='urn:xmpp:sm:3' resume='1'/>")).await;
    done(&session, work("<presence xmlns='jabber:client'/>")).await;
    turns(50).await;
    assert!(session.pressure().is_congested() && session.detach().await);
    for number in WAIT..WAIT + CAPACITY + 20 {
        send(number).await;
    }
    let refused = written(&sender, &at_sender).await.matches("<resource-constraint ").count();
    node.routing().acks.flush(&user).await;
    let waits = node.storage.ask(GetInboxSummary { user: user.clone() }).await.unwrap().messages;
    assert_eq!((waits, refused), (WAIT + CAPACITY + 4, 16));
    session.end(EndReason::ClientGone).await;
    while node.routing().in_flight.contains_receiver(&user) {
        turns(1).await;
    }
    let own = outbox();
    let session = bind(&node, "s", &own).await;
    done(&session, work("<presence xmlns='jabber:client'/>")).await;
    let text = until_messages(&own, 1_040).await;
    let places: Vec<_> =
        (0..WAIT + CAPACITY + 4).map(|number| text.find(&format!(" id='{number}'"))).collect();
    assert!(places.is_sorted() && places[0].is_some(), "{:?}", places.iter().position(Option::is_none));
}

/// XEP-0013 §2.2: a client that has asked for its pending messages gets none of them automatically, even after its stream has
/// moved. Neither do the other resources while it is connected. New messages are delivered.
#[actix_rt::test]
async fn r17_who_fetches_is_sent_nothing_unasked_and_neither_is_another_resource() {
    let node = Arc::new(crate::testing::context());
    node.has_account(&BareJid::new("b@localhost").unwrap()).await;
    let sender = bind_as(&node, "a@localhost/x", &outbox()).await;
    let send = async |id: &str| {
        let xml = format!(
            "<message xmlns='jabber:client' to='b@localhost' type='chat' id='{id}'><body>x</body></message>"
        );
        done(&sender, work(&xml)).await;
        turns(20).await;
    };
    send("kept").await;
    let (first, second) = (outbox(), outbox());
    let fetches = bind(&node, "fetches", &first).await;
    let asks = "<iq xmlns='jabber:client' type='get' id='i'><query xmlns='http://jabber.org/protocol/disco#info' \
                node='http://jabber.org/protocol/offline'/></iq>";
    done(&fetches, work(asks)).await;
    done(&fetches, work("<presence xmlns='jabber:client'/>")).await;
    let other = bind(&node, "other", &second).await;
    done(&other, work("<presence xmlns='jabber:client'/>")).await;
    turns(50).await;
    send("live").await;
    let (at_first, at_other) = (written(&fetches, &first).await, written(&other, &second).await);
    for text in [&at_first, &at_other] {
        assert!(text.contains(" id='live'") && !text.contains(" id='kept'"), "{text}");
    }
    let next = outbox();
    other.end(EndReason::ClientGone).await;
    fetches.end(EndReason::ClientGone).await;
    let later = bind(&node, "later", &next).await;
    done(&later, work("<presence xmlns='jabber:client'/>")).await;
    let text = until_messages(&next, 1).await;
    assert!(text.contains(" id='kept'"), "it has not gone: {text}");
}

/// R20: the data of an account is in memory only while it has sessions. It is read again for the next one, and is the same.
#[actix_rt::test]
async fn r20_an_account_is_forgotten_with_its_last_session_and_read_again() {
    let node = Arc::new(crate::testing::context());
    let asks = "<iq xmlns='jabber:client' type='get' id='r'><query xmlns='jabber:iq:roster'/></iq>";
    let blocks = "<iq xmlns='jabber:client' type='get' id='b'><blocklist xmlns='urn:xmpp:blocking'/></iq>";
    let first = outbox();
    let session = bind(&node, "r", &first).await;
    for (id, set) in [
        (
            "1",
            "<query xmlns='jabber:iq:roster'><item jid='c@localhost' name='C'><group>g</group></item></query>",
        ),
        ("2", "<query xmlns='jabber:iq:roster'><item jid='d@localhost'/></query>"),
        ("3", "<block xmlns='urn:xmpp:blocking'><item jid='e@localhost'/></block>"),
    ] {
        done(&session, work(&format!("<iq xmlns='jabber:client' type='set' id='{id}'>{set}</iq>"))).await;
        turns(20).await;
    }
    let ask = async |own: &Rc<Outbox>, session: &SessionHandle| {
        done(session, work(asks)).await;
        let roster = until_text(own, "id='r'").await;
        done(session, work(blocks)).await;
        let list = until_text(own, "id='b'").await;
        let after = |text: String, id: &str| text.split_once(id).unwrap().1.to_owned();
        (after(roster, "id='r'"), after(list, "id='b'"))
    };
    let before = ask(&first, &session).await;
    assert!(before.0.contains("c@localhost") && before.1.contains("e@localhost"), "{before:?}");
    session.end(EndReason::ClientGone).await;
    assert!(node.sessions.is_empty(), "nothing of it is left");
    let second = outbox();
    let session = bind(&node, "r", &second).await;
    assert_eq!(ask(&second, &session).await, before);
}

/// R18: the same for a session that has not sent presence yet. Messages for its full JID are stored too, behind the earlier ones,
/// and none is refused.
#[actix_rt::test]
async fn r18_what_comes_for_a_session_that_is_away_before_its_presence_waits() {
    const MESSAGES: u32 = 1_050;
    let node = Arc::new(crate::testing::context());
    node.configure(|config| config.offline.messages = 2 * MESSAGES);
    let user = BareJid::new("b@localhost").unwrap();
    node.has_account(&user).await;
    let at_sender = outbox();
    let sender = bind_as(&node, "a@localhost/x", &at_sender).await;
    let send = async |to: &str, number: u32| {
        let xml = format!(
            "<message xmlns='jabber:client' from='a@localhost/x' to='{to}' type='chat' id='{number}'>\
             <body>x</body></message>"
        );
        let stanza = Stanza::parse(xml.parse().unwrap()).unwrap();
        althing_engine::routing::drive(&node, vec![Effect::Route(stanza)]).await;
        turns(5).await;
    };
    send("b@localhost", 0).await;
    let own = outbox();
    let session = bind(&node, "r", &own).await;
    done(&session, work("<enable xmlns='urn:xmpp:sm:3' resume='1'/>")).await;
    assert!(session.detach().await);
    for number in 1..MESSAGES {
        send("b@localhost/r", number).await;
    }
    assert!(!written(&sender, &at_sender).await.contains("error"));
    session.end(EndReason::ClientGone).await;
    while node.routing().in_flight.contains_receiver(&user) {
        turns(1).await;
    }
    let own = outbox();
    let session = bind(&node, "s", &own).await;
    done(&session, work("<presence xmlns='jabber:client'/>")).await;
    let text = until_messages(&own, MESSAGES as usize).await;
    let places: Vec<_> = (0..MESSAGES).map(|number| text.find(&format!(" id='{number}'"))).collect();
    assert!(places.is_sorted() && places[0].is_some(), "{:?}", places.iter().position(Option::is_none));
}

/// A subscribed resource can end after pubsub has found it connected, and before the notification is routed.
#[actix_rt::test]
async fn a_notification_for_a_resource_that_has_just_ended_waits_for_its_account() {
    let node = Arc::new(crate::testing::context());
    let user = BareJid::new("b@localhost").unwrap();
    node.has_account(&user).await;
    let event = "<event xmlns='http://jabber.org/protocol/pubsub#event'><items node='jobs'/></event>";
    let route = async |id: &str, from: &str, kind: &str, content: &str| {
        let xml = format!(
            "<message xmlns='jabber:client' from='{from}' to='b@localhost/ended' type='{kind}' id='{id}'>\
             {content}</message>"
        );
        let stanza = Stanza::parse(xml.parse().unwrap()).unwrap();
        althing_engine::routing::drive(&node, vec![Effect::Route(stanza)]).await;
    };
    let body = "<body>x</body>";
    route("of-a-client", "a@localhost/x", "normal", event).await;
    route("of-another-server", "pubsub.example.org", "normal", event).await;
    route("no-event", "a@localhost", "normal", body).await;
    route("of-an-account", "a@localhost", "normal", event).await;
    route("of-the-service", "pubsub.localhost", "normal", event).await;
    route("stored", "a@localhost/x", "chat", body).await;

    let own = outbox();
    let session = bind(&node, "new", &own).await;
    done(&session, work("<presence xmlns='jabber:client'/>")).await;
    let text = until_text(&own, " id='stored'").await;
    assert!(text.contains(" id='of-an-account'") && text.contains(" id='of-the-service'"), "{text}");
    assert_eq!(text.matches("<message ").count(), 3, "{text}");

    // Notifications that are not kept do not go to another resource either.
    let presence_based = format!("{event}<no-store xmlns='urn:xmpp:hints'/>");
    route("headline", "a@localhost", "headline", event).await;
    route("presence-based", "a@localhost", "normal", &presence_based).await;
    route("live", "a@localhost/x", "chat", body).await;
    let text = until_text(&own, " id='live'").await;
    assert_eq!(text.matches("<message ").count(), 1, "{text}");
}
