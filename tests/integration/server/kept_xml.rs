//! Whatever a stream accepts comes back unchanged from each place that keeps or forwards XML, or is refused at once.
//!
//! The sender, the receiver and its second device are on three nodes. `ALTHING_TEST_SEED` chooses the payloads, and
//! `ALTHING_TEST_PAYLOADS` their number.

#![allow(clippy::unwrap_used, reason = "the whole file is a test")]

use althing_proto::ns;
use althing_proto::xml::limits::Limits;
use althing_proto::xml::writer::to_string;
use althing_tests::any_xml::{Payload, Shape, generate};
use althing_tests::archive::{catch_up, catch_up_at};
use althing_tests::client::{Client, stanza_error};
use althing_tests::cluster::TestCluster;
use althing_tests::deadline::number;
use althing_tests::endpoint::Endpoint;
use althing_tests::friends::{is_presence, subscribe};
use althing_tests::login::{Account, connect, newcomer, register_at};
use althing_tests::nemesis::rng::Rng;
use althing_tests::resumption::Resumable;
use althing_tests::rooms;
use anyhow::{Context, Result, ensure};
use futures_util::future::{FutureExt, LocalBoxFuture, join_all};
use minidom::Element;

/// Levels around a payload in the request that publishes it, which has the most.
const WRAPPERS: usize = 4;

/// The id of each stanza with a payload.
const ID: &str = "payload";

/// One payload on its way through one cluster.
struct Case {
    number: usize,
    nodes: Vec<Endpoint>,
    payload: Payload,
    /// The size of the payload as the server writes it.
    bytes: usize,
}

impl Case {
    async fn sender(&self) -> Result<Client> {
        newcomer(&self.nodes[0], "sender").await
    }

    async fn account(&self) -> Result<Account> {
        let account = Account::fresh("receiver");
        register_at(&self.nodes[1], &account).await?;
        Ok(account)
    }

    /// A stanza with the payload behind `content`.
    fn stanza(&self, name: &str, attributes: &str, content: &str) -> String {
        format!("<{name} id='{ID}' {attributes}>{content}{}</{name}>", self.payload.text)
    }

    fn message(&self, kind: &str, to: &str) -> String {
        self.stanza("message", &format!("type='{kind}' to='{to}'"), "<body>look</body>")
    }

    /// Checks that the payload is somewhere in `stanza`.
    fn check(&self, what: &str, stanza: &Element) -> Result<()> {
        fn find(element: &Element) -> Option<&Element> {
            if element.name() == "payload" { Some(element) } else { element.children().find_map(find) }
        }
        let is_unchanged = find(stanza) == Some(&self.payload.element);
        ensure!(is_unchanged, "{what} is changed: {:.600}", to_string(stanza, ns::CLIENT));
        Ok(())
    }

    /// Checks the next stanza that matches.
    async fn expect(&self, what: &str, client: &mut Client, wanted: impl Fn(&Element) -> bool) -> Result<()> {
        self.check(what, &client.recv_until(wanted).await.with_context(|| what.to_owned())?)
    }

    /// Whether the answer is an error. This is only right for a payload of more than `capacity` bytes.
    fn is_refused(&self, answer: &Element, capacity: usize) -> Result<bool> {
        let Ok(condition) = stanza_error(answer) else { return Ok(false) };
        let is_about_size =
            ["policy-violation", "not-acceptable", "resource-constraint"].contains(&&*condition);
        ensure!(is_about_size && self.bytes > capacity, "refused: {}", to_string(answer, ns::CLIENT));
        Ok(true)
    }

    /// Sends a stanza that has no answer unless it is refused. Returns whether it is.
    async fn send(&self, sender: &mut Client, stanza: &str, capacity: usize) -> Result<bool> {
        sender.send(&format!("{stanza}<iq type='get' id='next'><ping xmlns='{}'/></iq>", ns::PING)).await?;
        let is_answer = |it: &Element| it.attr("type") == Some("error") || it.attr("id") == Some("next");
        self.is_refused(&sender.recv_until(is_answer).await?, capacity)
    }

    /// Stores the payload with one request, and reads it with another on another node.
    async fn store_and_load(&self, set: &str, get: &str, capacity: usize) -> Result<()> {
        let account = self.account().await?;
        let mut writer = connect(&self.nodes[0], &account, "writer").await?;
        if self.is_refused(&writer.iq("set", None, set).await?, capacity)? {
            return Ok(());
        }
        let mut reader = connect(&self.nodes[1], &account, "reader").await?;
        self.check("the answer", &reader.iq("get", None, get).await?)
    }
}

fn has_payload(stanza: &Element) -> bool {
    stanza.attr("id") == Some(ID)
}

async fn waiting_message_and_archive(case: &Case) -> Result<()> {
    let (mut sender, account) = (case.sender().await?, case.account().await?);
    let message = case.message("chat", &account.bare(sender.domain()));
    if case.send(&mut sender, &message, 63 << 10).await? {
        return Ok(());
    }
    let mut receiver = connect(&case.nodes[1], &account, "desk").await?;
    receiver.send("<presence/>").await?;
    case.expect("the waiting message", &mut receiver, has_payload).await?;
    for client in [&mut sender, &mut receiver] {
        let archived = catch_up(client, None).await?.archived;
        case.check("the archive", &archived.first().context("the archive is empty")?.1)?;
    }
    Ok(())
}

async fn other_nodes(case: &Case) -> Result<()> {
    let account = case.account().await?;
    let mut receiver = connect(&case.nodes[1], &account, "desk").await?;
    let mut other = connect(&case.nodes[2], &account, "phone").await?;
    other.iq("set", None, &format!("<enable xmlns='{}'/>", ns::CARBONS)).await?;
    // The sender binds last, so its node knows the other sessions.
    let mut sender = case.sender().await?;
    let to = receiver.jid().to_owned();
    for (what, stanza) in [
        ("a chat message", case.message("chat", &to)),
        ("a headline", case.message("headline", &to)),
        ("directed presence", case.stanza("presence", &format!("to='{to}'"), "")),
        ("a request", case.stanza("iq", &format!("type='set' to='{to}'"), "")),
    ] {
        sender.send(&stanza).await?;
        case.expect(what, &mut receiver, has_payload).await?;
    }
    case.expect("the carbon copy", &mut other, |it| it.has_child("received", ns::CARBONS)).await
}

async fn resumption(case: &Case) -> Result<()> {
    let account = case.account().await?;
    let mut receiver = connect(&case.nodes[1], &account, "desk").await?;
    let stream = Resumable::enable(&mut receiver, &account).await?;
    let mut sender = case.sender().await?;
    for kind in ["chat", "headline"] {
        sender.send(&case.message(kind, receiver.jid())).await?;
        receiver.recv_until(has_payload).await?;
    }
    drop(receiver);
    let mut receiver = stream.resume(&case.nodes[2], 0).await?;
    case.expect("the chat message", &mut receiver, has_payload).await?;
    case.expect("the headline", &mut receiver, has_payload).await
}

async fn private_xml(case: &Case) -> Result<()> {
    let query =
        |content| format!("<query xmlns='{}'><a xmlns='urn:example'>{content}</a></query>", ns::PRIVATE);
    case.store_and_load(&query(&*case.payload.text), &query(""), 63 << 10).await
}

async fn vcard(case: &Case) -> Result<()> {
    let vcard = |content| format!("<vCard xmlns='{}'>{content}</vCard>", ns::VCARD);
    case.store_and_load(&vcard(&*case.payload.text), &vcard(""), 255 << 10).await
}

async fn pep_item(case: &Case) -> Result<()> {
    let pubsub = |content: &str| format!("<pubsub xmlns='{}'>{content}</pubsub>", ns::PUBSUB);
    let publish = format!("<publish node='urn:example'><item id='i'>{}</item></publish>", case.payload.text);
    case.store_and_load(&pubsub(&publish), &pubsub("<items node='urn:example'/>"), 47 << 10).await
}

async fn room_history_and_archive(case: &Case) -> Result<()> {
    let (mut sender, room) = (case.sender().await?, 2 * case.number);
    rooms::create(&mut sender, room).await?;
    rooms::join(&mut sender, room, "sender").await?;
    sender.send(&case.message("groupchat", &rooms::address(room))).await?;
    let reflected = sender.recv_until(has_payload).await?;
    if case.is_refused(&reflected, 62 << 10)? {
        return Ok(());
    }
    case.check("the reflection", &reflected)?;
    let mut reader = newcomer(&case.nodes[1], "reader").await?;
    reader.send(&rooms::join_request(room, "reader", "here")).await?;
    // The subject follows the history.
    case.expect("the history", &mut reader, |it| it.name() == "message").await?;
    let archived = catch_up_at(&mut reader, Some(&rooms::address(room)), None).await?.archived;
    case.check("the archive", &archived.last().context("the archive is empty")?.1)
}

async fn presence_in_room(case: &Case) -> Result<()> {
    let (mut sender, room) = (case.sender().await?, 2 * case.number + 1);
    rooms::create(&mut sender, room).await?;
    let occupant = format!("{}/sender", rooms::address(room));
    sender
        .send(&case.stanza("presence", &format!("to='{occupant}'"), &format!("<x xmlns='{}'/>", ns::MUC)))
        .await?;
    if case.is_refused(&sender.recv_until(|it| it.name() == "presence").await?, 5 << 10)? {
        return Ok(());
    }
    let mut reader = newcomer(&case.nodes[1], "reader").await?;
    reader.send(&rooms::join_request(room, "reader", "here")).await?;
    case.expect("the presence", &mut reader, |it| is_presence(it, &occupant, None)).await
}

async fn subscription_request(case: &Case) -> Result<()> {
    let (mut sender, account) = (case.sender().await?, case.account().await?);
    let attributes = format!("type='subscribe' to='{}'", account.bare(sender.domain()));
    if case.send(&mut sender, &case.stanza("presence", &attributes, ""), 3_800).await? {
        return Ok(());
    }
    let mut receiver = connect(&case.nodes[1], &account, "desk").await?;
    receiver.send("<presence/>").await?;
    case.expect("the request", &mut receiver, |it| it.attr("type") == Some("subscribe")).await
}

async fn last_presence(case: &Case) -> Result<()> {
    let (mut sender, account) = (case.sender().await?, case.account().await?);
    let mut watcher = connect(&case.nodes[1], &account, "desk").await?;
    sender.come_online().await?;
    watcher.come_online().await?;
    subscribe(&mut watcher, &mut sender).await?;
    let (from, bare) = (sender.jid().to_owned(), sender.bare().to_owned());
    if case.send(&mut sender, &case.stanza("presence", "", ""), 15 << 10).await? {
        return Ok(());
    }
    case.expect("the broadcast", &mut watcher, has_payload).await?;
    let mut later = connect(&case.nodes[2], &account, "phone").await?;
    later.send("<presence/>").await?;
    case.expect("the presence at a login", &mut later, |it| is_presence(it, &from, None)).await?;

    sender.send(&case.stanza("presence", "type='unavailable'", "<status>gone</status>")).await?;
    case.expect("the logout", &mut watcher, |it| is_presence(it, &from, Some("unavailable"))).await?;
    sender.close().await?;
    // XEP-0012 shows the status of the stored presence. A busy node stores it after the notification.
    let query = format!("<query xmlns='{}'/>", ns::LAST);
    let stored = async {
        loop {
            let answer = watcher.iq("get", Some(&bare), &query).await?;
            if answer.get_child("query", ns::LAST).is_some_and(|query| query.text() == "gone") {
                return Ok(());
            }
        }
    };
    althing_tests::deadline::within("the status of the last presence", stored).await
}

/// Sends the payload to all places at the same time. Returns the failures.
async fn failures(case: &Case) -> Vec<String> {
    let places: [(&str, LocalBoxFuture<'_, Result<()>>); 10] = [
        ("waiting message and archive", waiting_message_and_archive(case).boxed_local()),
        ("other nodes", other_nodes(case).boxed_local()),
        ("resumption", resumption(case).boxed_local()),
        ("private XML", private_xml(case).boxed_local()),
        ("vCard", vcard(case).boxed_local()),
        ("PEP item", pep_item(case).boxed_local()),
        ("room history and archive", room_history_and_archive(case).boxed_local()),
        ("presence in a room", presence_in_room(case).boxed_local()),
        ("subscription request", subscription_request(case).boxed_local()),
        ("last presence", last_presence(case).boxed_local()),
    ];
    let run = async |(name, place): (&str, LocalBoxFuture<'_, Result<()>>)| {
        place.await.err().map(|error| format!("{name}: {error:#}"))
    };
    join_all(places.map(run)).await.into_iter().flatten().collect()
}

/// Promise 8.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn accepted_xml_comes_back_unchanged_from_every_place() {
    let overlay = format!("[limits]\ndepth = {}\n{}", Limits::MAX_DEPTH, rooms::UNLIMITED);
    let cluster = TestCluster::start(3, &overlay).await.unwrap();
    let seed = number("ALTHING_TEST_SEED", 1) as u64;
    let mut failed = Vec::new();
    let shapes = Shape::ALL.into_iter().cycle().take(number("ALTHING_TEST_PAYLOADS", Shape::ALL.len()));
    for (number, shape) in shapes.enumerate() {
        let payload = generate(&mut Rng::new(seed, number as u64), shape, Limits::MAX_DEPTH - WRAPPERS);
        let bytes = to_string(&payload.element, ns::CLIENT).len();
        let failures = failures(&Case { number, nodes: cluster.endpoints(), payload, bytes }).await;
        failed
            .extend(failures.iter().map(|why| format!("payload {number} ({shape:?}, {bytes} bytes), {why}")));
    }
    assert!(failed.is_empty(), "with the seed {seed}:\n{}", failed.join("\n"));
    for node in 0..3 {
        assert!(
            !cluster.node(node).log().contains("XML is corrupt"),
            "node-{node} could not read its own XML"
        );
    }
}
