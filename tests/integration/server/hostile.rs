//! Hostile clients get a stream error or are disconnected, after a limited time and with limited memory. Another client
//! on the same node is not affected.

#![allow(clippy::unwrap_used, clippy::panic, reason = "the whole file is a test")]

mod corpus;

use std::time::Duration;

use althing_proto::ns;
use althing_tests::client::{Client, Event, Security, client_header, condition_of};
use althing_tests::endpoint::Endpoint;
use althing_tests::login::{Account, connect, logged_in, newcomer, register_at};
use althing_tests::node::TestNode;
use althing_tests::tls::Versions;
use anyhow::{Context, Result, ensure};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::sync::watch;

use corpus::{Expected, Opening, Port};

/// The buffer is small, so that slow clients are disconnected soon.
const OVERLAY: &str = "[limits]\noutbox_bytes = 1048576\n";
/// Maximum time until the server closes the connection: the login timeout, and some time for a busy machine.
const CLOSED_WITHIN: Duration = Duration::from_mins(1);
/// Maximum growth of the process in bytes after all hostile clients.
const GROWTH: u64 = 64 << 20;

/// Pings the server until `stop` is set. Returns the number of answers.
async fn bystander(mut client: Client, stop: watch::Receiver<bool>) -> Result<usize> {
    let mut pings = 0;
    while !*stop.borrow() {
        client.ping().await?;
        pings += 1;
        // Wait a little, so that the node is also idle at times.
        tokio::time::sleep(Duration::from_millis(2)).await;
    }
    Ok(pings)
}

/// Sends the input of a hostile client and waits until the connection ends. Returns the condition of the stream error,
/// if there was one.
async fn play(endpoint: &Endpoint, opening: &Opening) -> Result<Option<String>> {
    let address = match opening.port {
        Port::StartTls => endpoint.c2s,
        Port::DirectTls => endpoint.c2s_tls,
    };
    let (mut reader, mut writer) = TcpStream::connect(address).await?.into_split();
    let chunks = (opening.chunks)(&endpoint.domain);
    let writing = tokio::spawn(async move {
        for chunk in chunks {
            // The server can close the connection before it has read everything.
            if writer.write_all(&chunk).await.is_err() {
                break;
            }
        }
        writer
    });
    let mut answer = Vec::new();
    let mut chunk = [0_u8; 4096];
    // A reset is also an end of the connection: the server does not read all input of a hostile client.
    while let Ok(count @ 1..) = reader.read(&mut chunk).await {
        answer.extend_from_slice(&chunk[..count]);
        ensure!(answer.len() < 1 << 20, "the server answers without end");
    }
    writing.abort();
    let text = String::from_utf8_lossy(&answer);
    Ok(condition_in(&text))
}

/// The condition of the stream error in XML text.
fn condition_in(text: &str) -> Option<String> {
    let error = &text[text.find("<stream:error")?..];
    let end = error.find("/>").or_else(|| error.find("</"))?;
    let name = error[..end].rsplit('<').next()?;
    Some(name.split([' ', '>', '/']).next().unwrap_or_default().to_owned())
}

async fn check(endpoint: &Endpoint, opening: &Opening) -> Result<()> {
    let condition = tokio::time::timeout(CLOSED_WITHIN, play(endpoint, opening))
        .await
        .with_context(|| format!("still open after {CLOSED_WITHIN:?}"))??;
    match opening.expected {
        Expected::Closed => Ok(()),
        Expected::Error(names) => {
            let condition = condition.unwrap_or_else(|| "nothing".to_owned());
            ensure!(
                names.contains(&condition.as_str()),
                "expected one of {names:?}, the server said {condition}"
            );
            Ok(())
        }
    }
}

/// Runs all hostile clients one after another, and then at the same time. Meanwhile, another client measures the
/// answers to its pings.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn hostile_openings_are_refused_and_nobody_else_notices() {
    let mut node = TestNode::start(OVERLAY).await.unwrap();
    let endpoint = node.endpoint();
    let client = newcomer(&endpoint, "bystander").await.unwrap();
    // Only the hostile clients get the short timeout, which a login could exceed on a busy machine.
    node.rewrite(&format!("{OVERLAY}login_timeout_s = 2")).unwrap();
    assert_eq!(node.reload().await.unwrap().0, 0);
    let (stop, stopped) = watch::channel(false);
    let talking = tokio::spawn(bystander(client, stopped));
    let before = node.resident().unwrap();

    let mut failures = Vec::new();
    for opening in corpus::ALL {
        if let Err(error) = check(&endpoint, opening).await {
            failures.push(format!("{}: {error:#}", opening.name));
        }
    }
    let all = corpus::ALL.iter().map(|opening| {
        let endpoint = endpoint.clone();
        tokio::spawn(async move { check(&endpoint, opening).await })
    });
    for (opening, result) in corpus::ALL.iter().zip(futures_util::future::join_all(all).await) {
        if let Err(error) = result.unwrap() {
            failures.push(format!("{}, with all others: {error:#}", opening.name));
        }
    }

    stop.send(true).unwrap();
    let pings = talking.await.unwrap().unwrap();
    let after = node.resident().unwrap();
    assert!(failures.is_empty(), "{}", failures.join("\n"));
    assert!(node.is_alive(), "the node is gone");
    assert!(after < before + GROWTH, "resident memory grew from {before} to {after} bytes");
    assert!(pings > corpus::ALL.len(), "only {pings} pings were answered meanwhile");
}

/// Logs in, sends `text`, and returns the condition of the stream error.
async fn after_login(endpoint: &Endpoint, text: &str) -> String {
    let account = Account::fresh("hostile");
    register_at(endpoint, &account).await.unwrap();
    let (stream, jid) = logged_in(endpoint, &account, None, Security::StartTls).await.unwrap();
    let mut client = stream.bound(jid);
    // The server can close the connection before it has read everything.
    let _ = client.send(text).await;
    client.expect_stream_error().await.unwrap()
}

#[tokio::test]
async fn hostile_clients_are_cut_off_after_login_too() {
    let node = TestNode::start(OVERLAY).await.unwrap();
    let endpoint = node.endpoint();
    let long = "x".repeat(4 << 20);
    let deep = "<a>".repeat(1000) + &"</a>".repeat(1000);
    let wide: String = (0..1000).map(|index| format!(" a{index}=''")).collect();
    let many = "<a/>".repeat(10_000);
    let cases = [
        (
            "a stanza of 4 MiB",
            format!("<message to='x@localhost'><body>{long}</body></message>"),
            "policy-violation",
        ),
        // Only stanzas can be bounced.
        ("1,000 deep", deep, "policy-violation"),
        ("1,000 attributes", format!("<a{wide}/>"), "policy-violation"),
        ("10,000 children", format!("<a>{many}</a>"), "policy-violation"),
        ("a forged sender", "<message from='admin@localhost' to='x@localhost'/>".to_owned(), "invalid-from"),
        ("a comment", "<message><!-- --></message>".to_owned(), "restricted-xml"),
        ("a processing instruction", "<message><?php?></message>".to_owned(), "restricted-xml"),
        ("an entity", "<message><body>&lol;</body></message>".to_owned(), "restricted-xml"),
        ("crossed tags", "<message><body></message></body>".to_owned(), "not-well-formed"),
        ("an attribute twice", "<message to='a' to='b'/>".to_owned(), "not-well-formed"),
        (
            "an unknown first-level child",
            "<letter xmlns='urn:example:post'/>".to_owned(),
            "unsupported-stanza-type",
        ),
    ];
    for (name, text, expected) in cases {
        assert_eq!(after_login(&endpoint, &text).await, expected, "{name}");
    }
}

/// CVE-2011-0411 and similar attacks: the server must not process data that was sent before the TLS handshake as if it
/// was encrypted.
#[tokio::test]
async fn bytes_pipelined_after_starttls_are_not_obeyed() {
    let node = TestNode::start(OVERLAY).await.unwrap();
    let endpoint = node.endpoint();
    let mut stream = Client::connect(&endpoint, Security::Plain, Versions::Any).await.unwrap();
    stream.restart().await.unwrap();
    let injected = format!("<starttls xmlns='{}'/>{}<evil/>", ns::TLS, client_header(&endpoint.domain));
    stream.send(&injected).await.unwrap();
    loop {
        match stream.event().await.unwrap() {
            Event::Element(element) if element.is("error", ns::STREAM) => {
                assert_ne!(condition_of(&element), "no condition");
            }
            Event::Element(element) => assert!(!element.is("proceed", ns::TLS), "the server went on to TLS"),
            Event::Header(_) => panic!("the server obeyed what came before the handshake"),
            Event::End | Event::Eof => break,
        }
    }
}

/// A message to `jid`. It is large, so that it fills buffers quickly.
fn large_message(jid: &str, number: usize) -> String {
    let body = "x".repeat(16 * 1024);
    format!("<message to='{jid}' type='chat' id='{number}'><body>{body}</body></message>")
}

/// A client receives messages but never reads. It is disconnected after `outbox_stall_s`. Until then it needs little
/// memory, and its sender is not blocked for longer.
/// Promise 7.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_client_that_never_reads_costs_little() {
    const FLOOD: usize = 64 << 20;
    let node = TestNode::start(&format!("{OVERLAY}outbox_stall_s = 2\n")).await.unwrap();
    let endpoint = node.endpoint();
    let sleeper = Account::fresh("sleeper");
    register_at(&endpoint, &sleeper).await.unwrap();
    let (mut sleeping, jid) = logged_in(&endpoint, &sleeper, Some("deaf"), Security::StartTls).await.unwrap();
    let mut sender = newcomer(&endpoint, "flood").await.unwrap();
    let before = node.resident().unwrap();

    let message = large_message(&jid, 0).replace("'chat'", "'headline'");
    for _ in 0..FLOOD / message.len() {
        sender.send(&message).await.unwrap();
    }
    sender.ping().await.unwrap();
    let after = node.resident().unwrap();
    assert!(after < before + GROWTH, "resident memory grew from {before} to {after} bytes");

    // Read the data that is still in the network, until the end.
    let mut received = 0;
    loop {
        match sleeping.event().await {
            Ok(Event::Element(element)) if element.name() == "message" => received += message.len(),
            Ok(Event::Element(_) | Event::Header(_)) => {}
            // The last TLS record can be incomplete.
            Ok(Event::End | Event::Eof) | Err(_) => break,
        }
    }
    assert!(received < FLOOD / 2, "{received} bytes of {FLOOD} were kept for it");
    // The account still works.
    logged_in(&endpoint, &sleeper, Some("deaf"), Security::StartTls).await.unwrap();
}

/// Maximum number of messages to a client that reads late. They must overflow the socket buffers of any system.
const MESSAGES: usize = 2_000;
/// Number of messages that are still sent after the sender was blocked: more than the server buffers.
const AFTER_BLOCK: usize = 200;

/// A client begins to read late. Its sender is slowed down, and nothing is lost.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_client_that_reads_late_gets_everything_in_order() {
    let node = TestNode::start(OVERLAY).await.unwrap();
    let endpoint = node.endpoint();
    let late = Account::fresh("late");
    register_at(&endpoint, &late).await.unwrap();
    let (reading, jid) = logged_in(&endpoint, &late, Some("slow"), Security::StartTls).await.unwrap();
    reads_late(&endpoint, jid, reading).await;
}

/// The same, while another client of the account always reads. Both stay connected and receive all messages.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_client_that_reads_late_is_waited_for_beside_one_that_reads() {
    let node = TestNode::start(OVERLAY).await.unwrap();
    let endpoint = node.endpoint();
    let late = Account::fresh("late");
    register_at(&endpoint, &late).await.unwrap();
    let (mut slow, jid) = logged_in(&endpoint, &late, Some("slow"), Security::StartTls).await.unwrap();
    slow.send("<presence/>").await.unwrap();
    assert!(matches!(slow.event().await.unwrap(), Event::Element(own) if own.name() == "presence"));
    let mut fast = connect(&endpoint, &late, "fast").await.unwrap();
    fast.come_online().await.unwrap();
    let account = jid.split('/').next().unwrap().to_owned();
    // A bound client reads ahead, so it can be checked afterwards.
    for _ in 0..reads_late(&endpoint, account, slow).await {
        fast.recv_until(|element| element.name() == "message").await.unwrap();
    }
}

/// Sends messages to `jid` as fast as possible. The client `reading` begins to read after the sender was blocked.
/// Returns the number of messages.
async fn reads_late(endpoint: &Endpoint, jid: String, mut reading: Client) -> usize {
    let mut sender = newcomer(endpoint, "fast").await.unwrap();

    let (sent, mut progress) = watch::channel(0);
    let (set_limit, limit) = watch::channel(MESSAGES);
    let sending = tokio::spawn(async move {
        for number in 0..MESSAGES {
            if number >= *limit.borrow() {
                break;
            }
            sender.send(&large_message(&jid, number)).await.unwrap();
            sent.send_replace(number + 1);
        }
        sender
    });
    // The reader begins when all buffers are full and the sender is blocked.
    while tokio::time::timeout(Duration::from_millis(400), progress.changed()).await.is_ok_and(|r| r.is_ok())
    {
    }
    assert!(*progress.borrow() < MESSAGES, "the sender was never held up: send more");
    // The lock keeps the sender from passing the new limit meanwhile.
    set_limit.send_modify(|limit| *limit = MESSAGES.min(*progress.borrow() + AFTER_BLOCK));
    let count = *set_limit.borrow();

    for number in 0..count {
        loop {
            if let Event::Element(element) = reading.event().await.unwrap()
                && element.name() == "message"
            {
                assert_eq!(element.attr("id"), Some(number.to_string().as_str()));
                break;
            }
        }
    }
    sending.await.unwrap().ping().await.unwrap();
    count
}
