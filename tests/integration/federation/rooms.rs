//! Users of other servers in the rooms of this one, and notifications of mentioned members.

use althing_proto::ns;
use althing_tests::client::{Client, stanza_error};
use althing_tests::cluster::SHORT_TIMES;
use althing_tests::component;
use althing_tests::federation::{
    NORTH, Network, PEER, PeerStream, SOUTH, Server, body_of, server_and_peer, two_servers,
};
use althing_tests::friends::is_presence;
use althing_tests::rooms::nick_of;
use minidom::Element;

const SERVICE: &str = "conference.north.test";
const ROOM: &str = "hall@conference.north.test";
const PING: &str = "<ping xmlns='urn:xmpp:ping'/>";

fn entry(nick: &str) -> String {
    format!("<presence to='{ROOM}/{nick}'><x xmlns='{}'/></presence>", ns::MUC)
}

fn groupchat(text: &str, extra: &str) -> String {
    let origin = format!("<origin-id xmlns='{}' id='{text}'/>", ns::STANZA_ID);
    format!("<message to='{ROOM}' type='groupchat'><body>{text}</body>{origin}{extra}</message>")
}

fn has_child(stanza: &Element, name: &str) -> bool {
    stanza.children().any(|child| child.name() == name)
}

fn has_status(stanza: &Element, code: &str) -> bool {
    let mut parts = stanza.get_child("x", ns::MUC_USER).into_iter().flat_map(Element::children);
    parts.any(|part| part.attr("code") == Some(code))
}

fn is_error(stanza: &Element) -> bool {
    stanza.attr("type") == Some("error")
}

/// Enters the room. Returns its stanzas before the subject.
async fn enter(client: &mut Client, nick: &str) -> Vec<Element> {
    client.send(&entry(nick)).await.unwrap();
    let mut stanzas = Vec::new();
    loop {
        let stanza = client.recv().await.unwrap();
        assert!(!is_error(&stanza), "{stanza:?}");
        if has_child(&stanza, "subject") {
            return stanzas;
        }
        stanzas.extend(stanza.attr("from").is_some_and(|from| from.starts_with(ROOM)).then_some(stanza));
    }
}

async fn change(owner: &mut Client, payload: &str) {
    let answer = owner.iq("set", Some(ROOM), payload).await.unwrap();
    assert_eq!(answer.attr("type"), Some("result"), "{answer:?}");
}

async fn affiliate(owner: &mut Client, attributes: &str) {
    change(owner, &format!("<query xmlns='{}'><item {attributes}/></query>", ns::MUC_ADMIN)).await;
}

/// Creates the persistent room. Returns its owner, who is in it as `ann`.
async fn open_room(server: &Server) -> Client {
    let mut ann = server.online(0, "ann").await.unwrap();
    enter(&mut ann, "ann").await;
    let form = format!(
        "<query xmlns='{}'><x xmlns='{}' type='submit'><field var='FORM_TYPE'><value>{}#roomconfig</value></field>\
         <field var='muc#roomconfig_persistentroom'><value>1</value></field></x></query>",
        ns::MUC_OWNER,
        ns::DATA_FORMS,
        ns::MUC
    );
    change(&mut ann, &form).await;
    ann
}

async fn next_text(client: &mut Client) -> String {
    body_of(&client.recv_until(|stanza| body_of(stanza).is_some()).await.unwrap()).unwrap()
}

async fn say(client: &mut Client, text: &str, extra: &str) {
    client.send(&groupchat(text, extra)).await.unwrap();
    assert_eq!(next_text(client).await, text);
}

/// The nickname of the next occupant that leaves, which has to be for a technical reason.
async fn next_removed(client: &mut Client) -> String {
    let gone = client.recv_until(|stanza| stanza.attr("type") == Some("unavailable")).await.unwrap();
    assert!(has_status(&gone, "333"), "{gone:?}");
    nick_of(&gone).unwrap().to_owned()
}

fn at_peer(user: &str) -> String {
    format!("{user}@{PEER}/phone")
}

/// Sends a stanza in the name of a user of the peer.
async fn send_as(stream: &mut PeerStream, user: &str, stanza: &str) {
    stream.send(&stanza.replacen(' ', &format!(" from='{}' ", at_peer(user)), 1)).await.unwrap();
}

/// Returns an error for a stanza of the room, as the server of its receiver would.
async fn bounce(stream: &mut PeerStream, stanza: &Element, condition: &str) {
    let [id, from, to] = ["id", "from", "to"].map(|name| stanza.attr(name).unwrap_or("none"));
    let (name, error) = (stanza.name(), format!("<{condition} xmlns='{}'/>", ns::STANZA_ERRORS));
    let answer = format!(
        "<{name} type='error' id='{id}' from='{to}' to='{from}'><error type='cancel'>{error}</error></{name}>"
    );
    stream.send(&answer).await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_remote_user_takes_part_in_a_room() {
    let (north, south) = two_servers(1, 1, "").await.unwrap();
    let (mut ann, mut bob) = (open_room(&north).await, south.online(0, "bob").await.unwrap());
    say(&mut ann, "earlier", "").await;

    bob.send(&entry("bob").replace("hall@", "new@")).await.unwrap();
    assert_eq!(stanza_error(&bob.recv_until(is_error).await.unwrap()).unwrap(), "not-allowed");

    let invitation = format!("<x xmlns='{}'><invite to='{}'/></x>", ns::MUC_USER, bob.bare());
    ann.send(&format!("<message to='{ROOM}'>{invitation}</message>")).await.unwrap();
    bob.recv_until(|stanza| stanza.has_child("x", ns::DIRECT_INVITATION)).await.unwrap();

    let welcome = enter(&mut bob, "bob").await;
    assert_eq!(welcome.iter().map(|it| nick_of(it).unwrap()).collect::<Vec<_>>(), ["ann", "bob", "ann"]);
    assert!(!String::from(&welcome[0]).contains(ann.bare()), "only moderators see addresses");
    assert!(has_status(&welcome[1], "110"));
    assert_eq!(body_of(&welcome[2]).unwrap(), "earlier");

    // Texts, private messages and requests keep the order of their sender.
    let private =
        |nick, text| format!("<message to='{ROOM}/{nick}' type='chat'><body>{text}</body></message>");
    ann.send(&[groupchat("1", ""), private("bob", "2"), groupchat("3", "")].concat()).await.unwrap();
    for text in ["1", "2", "3"] {
        assert_eq!(next_text(&mut bob).await, text);
    }
    bob.send(&[groupchat("4", ""), private("ann", "5")].concat()).await.unwrap();
    for text in ["1", "3", "4", "5"] {
        assert_eq!(next_text(&mut ann).await, text);
    }
    let own = format!("{ROOM}/bob");
    assert_eq!(bob.iq("get", Some(&own), PING).await.unwrap().attr("type"), Some("result"));

    bob.send(&format!("<iq type='set' id='mam' to='{ROOM}'><query xmlns='{}'/></iq>", ns::MAM))
        .await
        .unwrap();
    let mut archived = Vec::new();
    while let stanza = bob.recv().await.unwrap()
        && stanza.attr("id") != Some("mam")
    {
        let forwarded =
            stanza.get_child("result", ns::MAM).and_then(|it| it.get_child("forwarded", ns::FORWARD));
        archived.extend(forwarded.and_then(|it| body_of(it.get_child("message", ns::CLIENT)?)));
    }
    assert_eq!(archived, ["earlier", "1", "3", "4"]);

    // As a moderator, the remote user gets the form of presence that has addresses.
    affiliate(&mut ann, "affiliation='admin' jid='bob@south.test' nick='bob'").await;
    ann.send(&format!("<presence to='{ROOM}/ann'><show>away</show></presence>")).await.unwrap();
    let away = bob.recv_until(|stanza| has_child(stanza, "show")).await.unwrap();
    assert!(String::from(&away).contains(ann.bare()), "{away:?}");

    bob.send(&format!("<presence to='{own}' type='unavailable'/>")).await.unwrap();
    ann.recv_until(|stanza| is_presence(stanza, &own, Some("unavailable"))).await.unwrap();
    assert_eq!(stanza_error(&bob.iq("get", Some(&own), PING).await.unwrap()).unwrap(), "not-acceptable");
    say(&mut ann, "where is bob?", "").await;
    let mention = bob.recv_until(|stanza| stanza.has_child("mentions", "urn:xmpp:mmn:0")).await.unwrap();
    assert!(String::from(&mention).contains("where is bob?"));

    enter(&mut bob, "bob").await;
    affiliate(&mut ann, "affiliation='outcast' jid='bob@south.test'").await;
    bob.recv_until(|stanza| has_status(stanza, "301")).await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn remote_occupants_are_limited_and_leave_when_they_are_gone() {
    let overlay = "[federation]\nlost_after_s = 2\n\
                   [rooms]\nremote_clients_per_domain = 4\nremote_ping_s = 1\nmessages_per_minute = 1\nmessage_burst = 20";
    let (north, peer) = server_and_peer(1, overlay).await.unwrap();
    let mut ann = open_room(&north).await;
    let mut out = peer.call_as(PEER, SERVICE, north.address(0)).await.unwrap();
    for user in ["asleep", "gone", "ended", "old", "fifth"] {
        send_as(&mut out, user, &entry(user)).await;
    }
    let mut input = peer.accept().await.unwrap();
    let refusal = input.recv_confirming(&mut out, is_error).await.unwrap();
    assert_eq!(refusal.attr("to"), Some(at_peer("fifth").as_str()));
    assert_eq!(stanza_error(&refusal).unwrap(), "resource-constraint");

    // The server sends a message twice. The same id with another text is another message.
    let other = groupchat("once", "").replace(">once<", ">other<");
    for message in [groupchat("once", ""), groupchat("once", ""), other] {
        send_as(&mut out, "old", &message).await;
    }
    assert_eq!([next_text(&mut ann).await, next_text(&mut ann).await], ["once", "other"]);

    // One client never answers, and `old` knows no pings but takes messages.
    let (mut bounced, mut is_probed) = (0, false);
    while bounced < 2 || !is_probed {
        let stanza = input.recv_confirming(&mut out, |it| it.attr("from") == Some(ROOM)).await.unwrap();
        let user = stanza.attr("to").unwrap().split('@').next().unwrap();
        match (user, stanza.name()) {
            ("gone", "iq") => bounce(&mut out, &stanza, "recipient-unavailable").await,
            ("ended" | "old", "iq") | ("ended", "message") => {
                bounce(&mut out, &stanza, "service-unavailable").await
            }
            _ => {}
        }
        bounced += usize::from(matches!((user, stanza.name()), ("gone", "iq") | ("ended", "message")));
        is_probed |= (user, stanza.name()) == ("old", "message");
    }
    let mut removed = [next_removed(&mut ann).await, next_removed(&mut ann).await];
    removed.sort();
    assert_eq!(removed, ["ended", "gone"]);

    // One timeout removes nobody.
    let is_ping = |it: &Element| it.name() == "iq" && it.attr("to") == Some(&at_peer("asleep"));
    let ping = input.recv_confirming(&mut out, is_ping).await.unwrap();
    bounce(&mut out, &ping, "remote-server-timeout").await;
    send_as(&mut out, "asleep", &groupchat("awake", "")).await;
    assert_eq!(next_text(&mut ann).await, "awake");

    // More than the server buffers for a remote domain.
    let padding = format!("<data xmlns='urn:example:data'>{}</data>", "x".repeat(20_000));
    for number in 0..20 {
        send_as(&mut out, "old", &groupchat(&format!("flood {number}"), &padding)).await;
    }
    let refusal = input.recv_confirming(&mut out, is_error).await.unwrap();
    assert_eq!(stanza_error(&refusal).unwrap(), "resource-constraint");

    drop((peer, input, out));
    assert_eq!([next_removed(&mut ann).await, next_removed(&mut ann).await], ["asleep", "old"]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_remote_burst_is_paced_and_does_not_delay_other_users_of_the_stream() {
    let (north, peer) = server_and_peer(1, "[rooms]\nmessage_burst = 20").await.unwrap();
    let mut ann = open_room(&north).await;
    let mut out = peer.call_as(PEER, SERVICE, north.address(0)).await.unwrap();
    for user in ["bot", "human"] {
        send_as(&mut out, user, &entry(user)).await;
    }
    let _input = peer.accept().await.unwrap();
    let lines = Vec::from_iter((0..45).map(|number| number.to_string()));
    for line in &lines {
        send_as(&mut out, "bot", &groupchat(line, "")).await;
    }
    send_as(&mut out, "human", &groupchat("hello", "")).await;
    let mut texts = Vec::new();
    while texts.last() != lines.last() {
        texts.push(next_text(&mut ann).await);
    }
    texts.remove(texts.iter().position(|text| text == "hello").expect("the human has waited for the bot"));
    assert_eq!(texts, lines);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_full_outbox_removes_only_the_users_of_its_domain() {
    let network = Network::new(&[(NORTH, 1), (SOUTH, 1), (PEER, 1)]).unwrap();
    let overlay = "[federation]\noutbox_messages = 30";
    let (north, south) = tokio::try_join!(network.start(NORTH, overlay), network.start(SOUTH, "")).unwrap();
    let (mut ann, mut bob) = (open_room(&north).await, south.online(0, "bob").await.unwrap());
    enter(&mut bob, "bob").await;
    let peer = network.peer(PEER).await.unwrap();
    let mut out = peer.call_as(PEER, SERVICE, north.address(0)).await.unwrap();
    send_as(&mut out, "slow", &entry("slow")).await;
    // The peer confirms nothing.
    let mut input = peer.accept().await.unwrap();
    let mut has_left = false;
    for number in 0..35 {
        ann.send(&groupchat(&number.to_string(), "")).await.unwrap();
        let stanza = loop {
            let stanza = bob.recv().await.unwrap();
            has_left |= has_status(&stanza, "333") && nick_of(&stanza) == Some("slow");
            if body_of(&stanza).is_some() {
                break stanza;
            }
        };
        assert_eq!(body_of(&stanza), Some(number.to_string()));
    }
    assert!(has_left);
    // The user has no gap before it learns that it has left.
    let mut texts = Vec::new();
    while let stanza = input.recv().await.unwrap()
        && !has_status(&stanza, "333")
    {
        texts.extend(body_of(&stanza));
    }
    assert!(texts.len() > 20 && texts.iter().zip(0..).all(|(text, at)| text.parse() == Ok(at)), "{texts:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn absent_members_get_a_push_notification_for_a_mention() {
    let network = Network::new(&[(NORTH, 1)]).unwrap();
    let north = network.start(NORTH, "[push]\nbody = true").await.unwrap();
    let mut service = component::attach(&north.endpoint(0), "gateway.north.test").await.unwrap();
    let mut ann = open_room(&north).await;
    let mut clients = Vec::new();
    for user in ["named", "linked", "last", "blocker", "present", "outsider"] {
        let mut client = north.online(0, user).await.unwrap();
        let enable = format!("<enable xmlns='urn:xmpp:push:0' jid='gateway.north.test' node='{user}'/>");
        client.iq("set", None, &enable).await.unwrap();
        if user != "outsider" {
            affiliate(&mut ann, &format!("affiliation='member' jid='{user}@{NORTH}' nick='{user}'")).await;
        }
        clients.push(client);
    }
    let block = format!("<block xmlns='urn:xmpp:blocking'><item jid='{}'/></block>", ann.bare());
    clients[3].iq("set", None, &block).await.unwrap();
    enter(&mut clients[4], "present").await;
    let reference =
        |user| format!("<reference xmlns='urn:xmpp:reference:0' type='mention' uri='xmpp:{user}@{NORTH}'/>");
    let mut expect_push = async |user: &str, text: &str| {
        let push = service.element().await.unwrap();
        let publish = push.get_child("pubsub", ns::PUBSUB).unwrap().get_child("publish", ns::PUBSUB).unwrap();
        assert_eq!(publish.attr("node"), Some(user));
        assert!(String::from(publish).contains(text), "{publish:?}");
        let [id, to] = ["id", "from"].map(|name| push.attr(name).unwrap());
        service
            .send(&format!("<iq type='result' id='{id}' from='gateway.north.test' to='{to}'/>"))
            .await
            .unwrap();
    };

    say(&mut ann, "unnamed blocker, present!", &reference("outsider")).await;
    say(&mut ann, "hello @named:", "").await;
    expect_push("named", "hello @named:").await;
    say(&mut ann, "named again", &reference("linked")).await;
    expect_push("linked", "named again").await;
    say(&mut ann, "(last)", "").await;
    expect_push("last", "(last)").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn slow_remote_occupants_miss_nothing_when_the_node_of_the_room_is_killed() {
    const ROUND: usize = 100;
    let (mut north, south) =
        two_servers(3, 1, &format!("{SHORT_TIMES}[rooms]\nmessages_per_minute = 0")).await.unwrap();
    open_room(&north).await.close().await.unwrap();
    let (mut bob, mut eve) = (south.online(0, "bob").await.unwrap(), south.online(0, "eve").await.unwrap());
    enter(&mut bob, "bob").await;
    enter(&mut eve, "eve").await;
    eve.set_timeout(std::time::Duration::from_secs(90));
    let mut expected = 0;
    for round in 0..3 {
        let mut host = None;
        for (index, node) in north.nodes().iter().enumerate() {
            let metrics = node.metrics().await.unwrap();
            host =
                host.or(metrics.iter().any(|(name, n)| name == "althing_rooms" && *n > 0.0).then_some(index));
        }
        for number in round * ROUND..(round + 1) * ROUND {
            bob.send(&groupchat(&number.to_string(), "")).await.unwrap();
            if number % ROUND == ROUND / 2 {
                north.node_mut(host.unwrap_or(round)).kill().unwrap();
            }
        }
        while expected < (round + 1) * ROUND {
            let stanza = eve.recv().await.unwrap();
            assert!(!has_status(&stanza, "333"), "{stanza:?}");
            // A stream that breaks repeats what was not confirmed.
            let Some(number) = body_of(&stanza).map(|text| text.parse::<usize>().unwrap()) else { continue };
            assert!(number <= expected, "{number} arrived in place of {expected}");
            expected += usize::from(number == expected);
        }
        north.start_all().await.unwrap();
    }
    let page = format!("<query xmlns='{}'><set xmlns='{}'><max>0</max></set></query>", ns::MAM, ns::RSM);
    let answer = String::from(&eve.iq("set", Some(ROOM), &page).await.unwrap());
    assert!(answer.contains(&format!("<count>{expected}</count>")), "{answer}");
}

#[tokio::test]
async fn nicknames_and_resources_are_those_that_all_servers_accept() {
    let (north, _peer) = server_and_peer(1, "").await.unwrap();
    let mut ann = open_room(&north).await;
    north.register("kim").await.unwrap();
    let mut kim = north.connect(0, "kim", "📱").await.unwrap();
    assert_eq!(kim.jid(), "kim@north.test/U+1F4F1");
    for nick in ["🐎", "علي1"] {
        kim.send(&entry(nick)).await.unwrap();
        assert_eq!(stanza_error(&kim.recv().await.unwrap()).unwrap(), "jid-malformed");
    }
    let own = enter(&mut kim, "Kim 🐎").await.pop().unwrap();
    assert!(nick_of(&own) == Some("Kim") && has_status(&own, "210"), "{own:?}");
    say(&mut kim, "hello", "").await;
    assert_eq!(nick_of(&ann.recv_until(|stanza| body_of(stanza).is_some()).await.unwrap()), Some("Kim"));
}
