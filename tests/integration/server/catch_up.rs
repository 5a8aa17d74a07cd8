//! Catching up has an end that clients can see: the response to a ping after the initial presence, or to the first `<r/>` after a
//! resumption (XEP-0198). Clients treat every later message as live, and ring for a call proposal among them.

#![allow(clippy::unwrap_used, reason = "the whole file is a test")]

use althing_proto::ns;
use althing_tests::client::{Client, Security};
use althing_tests::cluster::{LONG_LEASES, TestCluster};
use althing_tests::deadline::{eventually, step};
use althing_tests::endpoint::Endpoint;
use althing_tests::login::{Account, authenticated, connect, register_at};
use althing_tests::node::TestNode;
use althing_tests::offline::Writer;
use althing_tests::resumable::{Resumable, SM};

/// A quota of which a stranger may fill more than a window.
const QUOTA: &str = "[offline]\nmessages = 10000\n";
/// A disconnected session queues half of this: about 130 of the test's chats. Later ones stay in the store.
const SMALL_BUFFER: &str =
    "[limits]\noutbox_bytes = 65536\nstanza_bytes = 65536\nblock_entries = 1000\nblock_bytes = 16384\n";
/// More than two pages of 50 offline messages.
const SEVERAL_PAGES: usize = 120;
/// More than a small buffer takes, but within the window of 250 unacknowledged stanzas.
const BEYOND_BUFFER: usize = 230;
const BEYOND_WINDOW: usize = 400;

/// How a client uses XEP-0198.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Acknowledgements {
    Disabled,
    OnRequest,
    Never,
}

/// A client that reads its backlog.
struct Reader {
    client: Client,
    acknowledgements: Acknowledgements,
    handled: u32,
}

impl Reader {
    /// Logs in to a new account that has this many offline messages, and sends presence and a ping.
    async fn log_in(endpoint: &Endpoint, messages: usize, acknowledgements: Acknowledgements) -> Reader {
        let account = Account::fresh("callee");
        register_at(endpoint, &account).await.unwrap();
        write(endpoint, &account, messages).await;
        let mut client = connect(endpoint, &account, "phone").await.unwrap();
        if acknowledgements != Acknowledgements::Disabled {
            client.send(&format!("<enable xmlns='{SM}' resume='true'/>")).await.unwrap();
            assert!(client.recv().await.unwrap().is("enabled", SM));
        }
        let ping = format!("<iq type='get' id='ping'><ping xmlns='{}'/></iq>", ns::PING);
        client.send(&format!("<presence/>{ping}")).await.unwrap();
        Reader { client, acknowledgements, handled: 0 }
    }

    /// Resumes a stream, and requests an acknowledgement in the same write.
    async fn resume(phone: &Resumable, endpoint: &Endpoint) -> Reader {
        let mut stream = authenticated(endpoint, &phone.account, Security::StartTls).await.unwrap();
        let resume = format!("<resume xmlns='{SM}' previd='{}' h='{}'/>", phone.id, phone.handled);
        stream.send(&format!("{resume}<r xmlns='{SM}'/>")).await.unwrap();
        let response = stream.recv().await.unwrap();
        assert!(response.is("resumed", SM), "{response:?}");
        let client = stream.bound(phone.client.jid().to_owned());
        Reader { client, acknowledgements: Acknowledgements::OnRequest, handled: phone.handled }
    }

    /// Reads up to the response to the ping or the `<r/>`, and returns the number of chats before it. They must be in order.
    async fn count_backlog(&mut self) -> usize {
        let mut chats = 0;
        loop {
            let element = self.client.recv().await.unwrap();
            self.handled += u32::from(element.ns() != SM);
            match element.name() {
                "a" | "iq" => return chats,
                "r" if self.acknowledgements == Acknowledgements::OnRequest => {
                    self.client.send(&format!("<a xmlns='{SM}' h='{}'/>", self.handled)).await.unwrap();
                }
                "message" => {
                    assert_eq!(element.attr("id"), Some(&*format!("m{chats}")));
                    chats += 1;
                }
                _ => {}
            }
        }
    }
}

/// Returns when this many chats to the account are committed.
async fn write(endpoint: &Endpoint, account: &Account, chats: usize) {
    let mut writer = Writer::connect(endpoint, step()).await.unwrap();
    writer.write(&account.bare(&endpoint.domain), 0..chats).await.unwrap();
}

/// Asserts for backlogs of these sizes that all offline messages precede the response to the ping.
async fn assert_ping_follows(backlogs: &[usize], acknowledgements: Acknowledgements) {
    let node = TestNode::start(QUOTA).await.unwrap();
    let mut counts = Vec::new();
    for backlog in backlogs {
        counts.push(Reader::log_in(&node.endpoint(), *backlog, acknowledgements).await.count_backlog().await);
    }
    assert_eq!(counts, backlogs, "messages before the response");
}

#[tokio::test]
async fn offline_messages_precede_the_response_to_a_ping() {
    assert_ping_follows(&[0, 1, SEVERAL_PAGES, BEYOND_WINDOW], Acknowledgements::Disabled).await;
}

#[tokio::test]
async fn offline_messages_precede_the_response_to_a_ping_with_stream_management() {
    assert_ping_follows(&[0, 1, SEVERAL_PAGES, BEYOND_WINDOW], Acknowledgements::OnRequest).await;
}

#[tokio::test]
async fn offline_messages_within_the_window_need_no_acknowledgement_to_precede_the_response() {
    assert_ping_follows(&[SEVERAL_PAGES], Acknowledgements::Never).await;
}

/// Asserts that chats which did not fit into the queue of a disconnected session on `owner` precede the first `<a/>`.
async fn assert_acknowledgement_follows(owner: &TestNode, resumed_at: &Endpoint) {
    let (backlogs, mut counts) = ([BEYOND_BUFFER, BEYOND_WINDOW], Vec::new());
    for backlog in backlogs {
        let mut phone = Resumable::newcomer(&owner.endpoint()).await.unwrap();
        phone.client.disconnect();
        owner.until_metric("althing_sessions_detached", |sessions| sessions == 1.0).await.unwrap();
        write(&owner.endpoint(), &phone.account, backlog).await;
        let mut reader = Reader::resume(&phone, resumed_at).await;
        counts.push(reader.count_backlog().await);
        // A lost connection would leave a second disconnected session.
        reader.client.close().await.unwrap();
        owner.until_metric("althing_sessions_detached", |sessions| sessions == 0.0).await.unwrap();
    }
    assert_eq!(counts, backlogs, "chats before the acknowledgement");
}

#[tokio::test]
async fn chats_in_the_store_precede_the_first_acknowledgement_on_the_same_node() {
    let node = TestNode::start(&format!("{QUOTA}{SMALL_BUFFER}")).await.unwrap();
    assert_acknowledgement_follows(&node, &node.endpoint()).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn chats_in_the_store_precede_the_first_acknowledgement_on_another_node() {
    let cluster = TestCluster::start(3, &format!("{QUOTA}{SMALL_BUFFER}{LONG_LEASES}")).await.unwrap();
    assert_acknowledgement_follows(cluster.node(0), &cluster.endpoint(1)).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn chats_for_a_session_that_has_moved_precede_the_first_acknowledgement() {
    const CHATS: usize = 3;
    let mut cluster = TestCluster::start(3, LONG_LEASES).await.unwrap();
    let mut phones = Vec::new();
    for _ in 0..2 {
        phones.push(Resumable::newcomer(&cluster.endpoint(2)).await.unwrap());
    }
    assert!(cluster.node_mut(2).terminate().await.unwrap());
    let mut counts = Vec::new();
    // The first phone resumes on the new node of its session, and the second on the other one.
    for (shift, phone) in phones.iter().enumerate() {
        let owner = || async {
            let route = cluster.route(0, phone.client.jid()).await?;
            let name = route.sessions.first().and_then(|session| session.node.as_ref());
            Ok((0..2).find(|node| name == Some(&cluster.node(*node).setup().name)))
        };
        let owner = eventually("the move", owner, Option::is_some).await.unwrap().unwrap();
        write(&cluster.endpoint(owner), &phone.account, CHATS).await;
        counts
            .push(Reader::resume(phone, &cluster.endpoint((owner + shift) % 2)).await.count_backlog().await);
    }
    assert_eq!(counts, [CHATS; 2], "chats before the acknowledgement");
}
