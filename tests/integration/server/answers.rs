//! A client can fetch all data that it has stored, even if it exceeds the limit for unsent output.

#![allow(clippy::unwrap_used, reason = "the whole file is a test")]

use althing_tests::login::{Account, connect, register_at};
use althing_tests::node::TestNode;

/// The server buffers up to 64 KiB of output for a client. No stanza from a client can be longer.
const OVERLAY: &str =
    "[limits]\noutbox_bytes = 65536\nstanza_bytes = 65536\nblock_entries = 1000\nblock_bytes = 16384\n";

/// RFC 6121 §2.1.4. The client always reads, so the server must not close it as a slow one.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn answers_longer_than_the_queue_of_a_client_arrive() {
    const CONTACTS: usize = 30;
    const REQUESTS: usize = 100;
    let node = TestNode::start(OVERLAY).await.unwrap();
    let (endpoint, account) = (node.endpoint(), Account::fresh("alice"));
    register_at(&endpoint, &account).await.unwrap();
    let mut client = connect(&endpoint, &account, "phone").await.unwrap();

    let groups: String = (0..5).map(|group| format!("<group>{group}{}</group>", "g".repeat(1_000))).collect();
    for number in 0..CONTACTS {
        let item = format!("<item jid='c{number}@example.org'>{groups}</item>");
        let answer = client.iq("set", None, &format!("<query xmlns='jabber:iq:roster'>{item}</query>")).await;
        assert_eq!(answer.unwrap().attr("type"), Some("result"));
    }
    let roster = client.iq("get", None, "<query xmlns='jabber:iq:roster'/>").await.unwrap();
    assert_eq!(roster.children().next().unwrap().children().count(), CONTACTS);

    // Many requests at the same time. Each answer nearly fills the buffer.
    let note = format!("<note xmlns='urn:example:note'>{}</note>", "n".repeat(60_000));
    let stored = client.iq("set", None, &format!("<query xmlns='jabber:iq:private'>{note}</query>")).await;
    assert_eq!(stored.unwrap().attr("type"), Some("result"));
    let request = |number| {
        let query = "<query xmlns='jabber:iq:private'><note xmlns='urn:example:note'/></query>";
        format!("<iq type='get' id='n{number}'>{query}</iq>")
    };
    client.send(&(0..REQUESTS).map(request).collect::<String>()).await.unwrap();
    for _ in 0..REQUESTS {
        let answer = client.recv_until(|stanza| stanza.name() == "iq").await.unwrap();
        assert_eq!(answer.attr("type"), Some("result"));
    }
}
