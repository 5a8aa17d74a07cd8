//! What alerts a phone and what does not, from senders of this server and of another one: the table of `docs/operators/push.md`.

use althing_proto::ns;
use althing_tests::client::Client;
use althing_tests::component;
use althing_tests::federation::{NORTH, Network, Server, body_of, chat, two_servers};
use althing_tests::push::{Notification, fall_asleep, register};

pub(crate) const SERVICE: &str = "gateway.north.test";
const DETACHED: &str = "althing_sessions_detached";
/// With the real texts, each notification shows which message has caused it.
const WITH_TEXTS: &str = "[push]\nbody = true";
const PRIVATE: &str = "private@conference.north.test";
const PUBLIC: &str = "public@conference.north.test";
const REMOTE: &str = "hall@conference.south.test";

/// The content of a message, and whether it alerts.
const CONTENTS: [(&str, bool); 17] = [
    ("<body>text</body>", true),
    ("<encrypted xmlns='eu.siacs.conversations.axolotl'><payload>eA==</payload></encrypted>", true),
    ("<encrypted xmlns='urn:xmpp:omemo:2'><payload>eA==</payload></encrypted>", true),
    ("<encryption xmlns='urn:xmpp:eme:0' namespace='urn:xmpp:openpgp:0'/>", true),
    ("<propose xmlns='urn:xmpp:jingle-message:0' id='1'/>", true),
    ("<invite xmlns='urn:xmpp:call-invites:0'/>", true),
    ("<x xmlns='jabber:x:conference' jid='r@c'/>", true),
    ("<x xmlns='http://jabber.org/protocol/muc#user'><invite from='a@b'/></x>", true),
    ("<mentions xmlns='urn:xmpp:mmn:0'/>", true),
    ("<body>fixed</body><replace xmlns='urn:xmpp:message-correct:0' id='1'/>", false),
    ("<body>retracted</body><retract xmlns='urn:xmpp:message-retract:1' id='1'/>", false),
    ("<body>+1</body><reactions xmlns='urn:xmpp:reactions:0' id='1'/>", false),
    ("<received xmlns='urn:xmpp:receipts' id='1'/>", false),
    ("<displayed xmlns='urn:xmpp:chat-markers:0' id='1'/>", false),
    ("<body>keys</body><encrypted xmlns='urn:xmpp:omemo:2'/><encryption xmlns='urn:xmpp:eme:0'/>", false),
    ("<retract xmlns='urn:xmpp:jingle-message:0' id='1'/>", false),
    ("<body/>", false),
];

pub(crate) async fn phone(server: &Server, user: &str) -> Client {
    server.register(user).await.unwrap();
    let mut phone = server.connect(0, user, "phone").await.unwrap();
    register(&mut phone, SERVICE, user).await.unwrap();
    phone
}

pub(crate) async fn accept(service: &mut Client) -> Notification {
    let notification = Notification::receive(service).await.unwrap();
    service.send(&notification.result()).await.unwrap();
    notification
}

/// Asserts that the next notifications are alerts with this text for these users.
async fn expect_alerts(service: &mut Client, text: &str, users: &[&str]) {
    let mut alerted = Vec::new();
    for _ in users {
        let notification = accept(service).await;
        assert_eq!(notification.text.as_deref(), Some(text), "{notification:?}");
        alerted.push(notification.node);
    }
    alerted.sort();
    assert_eq!(alerted, users, "{text}");
}

async fn request(client: &mut Client, to: Option<&str>, payload: &str) {
    let answer = client.iq("set", to, payload).await.unwrap();
    assert_eq!(answer.attr("type"), Some("result"), "{answer:?}");
}

async fn enter(client: &mut Client, room: &str, nick: &str) {
    client.send(&format!("<presence to='{room}/{nick}'><x xmlns='{}'/></presence>", ns::MUC)).await.unwrap();
    client.recv_until(|stanza| stanza.has_child("subject", ns::CLIENT)).await.unwrap();
}

async fn create(owner: &mut Client, room: &str, is_members_only: bool, members: &[&str]) {
    enter(owner, room, "owner").await;
    let field = format!("<field var='muc#roomconfig_membersonly'><value>{is_members_only}</value></field>");
    let form = format!("<x xmlns='{}' type='submit'>{field}</x>", ns::DATA_FORMS);
    request(owner, Some(room), &format!("<query xmlns='{}'>{form}</query>", ns::MUC_OWNER)).await;
    for member in members {
        let item = format!("<item affiliation='member' jid='{member}'/>");
        request(owner, Some(room), &format!("<query xmlns='{}'>{item}</query>", ns::MUC_ADMIN)).await;
    }
}

async fn say(client: &mut Client, room: &str, text: &str, extra: &str) {
    let message = format!("<message to='{room}' type='groupchat'><body>{text}</body>{extra}</message>");
    client.send(&message).await.unwrap();
    client.recv_until(|stanza| body_of(stanza).as_deref() == Some(text)).await.unwrap();
}

/// Sets the notifications of a room (XEP-0492).
async fn set_notifications(client: &mut Client, room: &str, setting: &str) {
    let publish = format!(
        "<pubsub xmlns='{}'><publish node='urn:xmpp:bookmarks:1'><item id='{room}'><conference xmlns='urn:xmpp:bookmarks:1'>\
         <extensions><notify xmlns='urn:xmpp:notification-settings:1'><{setting}/></notify></extensions>\
         </conference></item></publish></pubsub>",
        ns::PUBSUB
    );
    request(client, None, &publish).await;
}

/// Lets a phone sleep, and waits until its session has noticed.
async fn sleep(server: &Server, phone: Client) {
    let before = server.metric(DETACHED).await;
    fall_asleep(phone).await.unwrap();
    wait_for_detached(server, before + 1.0).await;
}

/// Waits until exactly this many sessions have no connection.
pub(crate) async fn wait_for_detached(server: &Server, count: f64) {
    server.until_metric(DETACHED, |n| n == count).await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_new_content_of_others_alerts() {
    let (north, south) = two_servers(1, 1, "").await.unwrap();
    let mut service = component::attach(&north.endpoint(0), SERVICE).await.unwrap();
    phone(&north, "ann").await.close().await.unwrap();
    for server in [&north, &south] {
        let mut sender = server.online(0, "bob").await.unwrap();
        for (content, is_alert) in CONTENTS {
            let unnoticed = format!("<composing xmlns='{}'/>", ns::CHAT_STATES);
            for content in [&unnoticed, content] {
                sender
                    .send(&format!("<message to='ann@{NORTH}' type='chat'>{content}</message>"))
                    .await
                    .unwrap();
            }
            assert_eq!(
                accept(&mut service).await.text.is_some(),
                is_alert,
                "{content} from {}",
                sender.jid()
            );
        }
    }
    let mut desk = north.connect(0, "ann", "desk").await.unwrap();
    desk.send(&chat("ann@north.test", "a note")).await.unwrap();
    assert_eq!(accept(&mut service).await.text, None);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_members_only_room_alerts_those_who_have_entered_and_not_left() {
    let (north, south) = two_servers(1, 1, WITH_TEXTS).await.unwrap();
    let mut service = component::attach(&north.endpoint(0), SERVICE).await.unwrap();
    let (mut owner, mut far) =
        (north.online(0, "owner").await.unwrap(), south.online(0, "far").await.unwrap());
    let users = ["added", "asleep", "awake", "blocker", "gone", "left", "muted", "picky", "unavailable"];
    let members = users.map(|user| format!("{user}@{NORTH}"));
    let members: Vec<_> = members.iter().map(String::as_str).chain([far.bare()]).collect();
    create(&mut owner, PRIVATE, true, &members).await;
    enter(&mut far, PRIVATE, "far").await;
    let mut connected = Vec::new();
    for user in users {
        let mut phone = phone(&north, user).await;
        if user != "added" {
            enter(&mut phone, PRIVATE, user).await;
        }
        match user {
            "blocker" => {
                let block = format!("<block xmlns='urn:xmpp:blocking'><item jid='{}'/></block>", far.bare());
                request(&mut phone, None, &block).await;
            }
            "left" => {
                phone.send(&format!("<presence to='{PRIVATE}/left' type='unavailable'/>")).await.unwrap()
            }
            "muted" => set_notifications(&mut phone, PRIVATE, "never").await,
            "picky" => set_notifications(&mut phone, PRIVATE, "on-mention").await,
            "unavailable" => phone.send("<presence/><presence type='unavailable'/>").await.unwrap(),
            _ => {}
        }
        phone.ping().await.unwrap();
        match user {
            "asleep" => sleep(&north, phone).await,
            "awake" => connected.push(phone),
            _ => phone.close().await.unwrap(),
        }
    }
    say(&mut owner, PRIVATE, "local", "").await;
    expect_alerts(&mut service, "local", &["asleep", "blocker", "gone", "unavailable"]).await;
    say(&mut owner, PRIVATE, "fixed", "<replace xmlns='urn:xmpp:message-correct:0' id='1'/>").await;
    say(&mut far, PRIVATE, "added muted picky", "").await;
    expect_alerts(&mut service, "added muted picky", &["asleep", "gone", "picky", "unavailable"]).await;
    let mut desk = north.connect(0, "asleep", "desk").await.unwrap();
    enter(&mut desk, PRIVATE, "asleep").await;
    say(&mut desk, PRIVATE, "own", "").await;
    expect_alerts(&mut service, "own", &["blocker", "gone", "unavailable"]).await;
    owner.send(&chat("added@north.test", "last")).await.unwrap();
    expect_alerts(&mut service, "last", &["added"]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn other_rooms_alert_a_sleeping_occupant_by_its_setting() {
    let (north, south) = two_servers(1, 1, WITH_TEXTS).await.unwrap();
    let mut service = component::attach(&north.endpoint(0), SERVICE).await.unwrap();
    let (mut owner, mut far) =
        (north.online(0, "owner").await.unwrap(), south.online(0, "far").await.unwrap());
    create(&mut owner, PUBLIC, false, &[]).await;
    create(&mut far, REMOTE, false, &[]).await;
    for (user, setting) in [("eager", Some("always")), ("muted", Some("never")), ("plain", None)] {
        let mut phone = phone(&north, user).await;
        for room in [PUBLIC, REMOTE] {
            enter(&mut phone, room, user).await;
            if let Some(setting) = setting {
                set_notifications(&mut phone, room, setting).await;
            }
        }
        sleep(&north, phone).await;
    }
    say(&mut owner, PUBLIC, "anybody", "").await;
    expect_alerts(&mut service, "anybody", &["eager"]).await;
    say(&mut owner, PUBLIC, "Plain, muted?", "").await;
    expect_alerts(&mut service, "Plain, muted?", &["eager", "plain"]).await;
    say(&mut far, REMOTE, "+1", "<reactions xmlns='urn:xmpp:reactions:0' id='1'/>").await;
    say(&mut far, REMOTE, "remote", "").await;
    expect_alerts(&mut service, "remote", &["eager", "plain"]).await;
    let mut desk = north.connect(0, "plain", "desk").await.unwrap();
    enter(&mut desk, REMOTE, "plain").await;
    say(&mut desk, REMOTE, "own", "").await;
    expect_alerts(&mut service, "own", &["eager"]).await;
    owner.send(&chat("muted@north.test/phone", "last")).await.unwrap();
    expect_alerts(&mut service, "last", &["muted"]).await;
}

/// Promise 11.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_alert_is_repeated_after_an_error_and_after_a_crash() {
    let network = Network::new(&[(NORTH, 1)]).unwrap();
    let mut north = network.start(NORTH, "").await.unwrap();
    let mut service = component::attach(&north.endpoint(0), SERVICE).await.unwrap();
    phone(&north, "ann").await.close().await.unwrap();
    let mut bob = north.online(0, "bob").await.unwrap();
    bob.send(&chat("ann@north.test", "refused")).await.unwrap();
    let refused = Notification::receive(&mut service).await.unwrap();
    service.send(&refused.passing_error()).await.unwrap();
    expect_alerts(&mut service, "New message", &["ann"]).await;

    bob.send(&chat("ann@north.test", "unanswered")).await.unwrap();
    Notification::receive(&mut service).await.unwrap();
    north.kill_all().unwrap();
    north.start_all().await.unwrap();
    let mut service = component::attach(&north.endpoint(0), SERVICE).await.unwrap();
    expect_alerts(&mut service, "New message", &["ann"]).await;
}
