//! A running node: it survives a lack of file descriptors, its log contains the names of accounts, and it stops quickly.

#![allow(clippy::unwrap_used, clippy::expect_used, reason = "the whole file is a test")]

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use althing_proto::ns;
use althing_proto::sasl::Mechanism;
use althing_tests::client::{Client, Security};
use althing_tests::deadline::{step, within};
use althing_tests::login::{Account, Binding, authenticate, connect, newcomer, register_at};
use althing_tests::node::{POLL, TestNode};
use althing_tests::offline::{Writer, take};
use althing_tests::tls::Versions;
use anyhow::Result;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use tokio::net::TcpStream;

/// The lines of `log` that contain `text`.
fn lines<'a>(log: &'a str, text: &str) -> Vec<&'a str> {
    log.lines().filter(|line| line.contains(text)).collect()
}

/// There are more idle connections than file descriptors. Existing clients are not affected, and new ones can connect
/// after the idle connections have ended.
#[tokio::test]
async fn idle_strangers_cost_nobody_the_store() {
    const LIMIT: usize = 300;
    let node =
        TestNode::start_with_descriptors(100, LIMIT, "[limits]\nlogin_timeout_s = 600\n").await.unwrap();
    let endpoint = node.endpoint();
    let absent = Account::fresh("absent");
    register_at(&endpoint, &absent).await.unwrap();
    let mut writer = Writer::connect(&endpoint, step()).await.unwrap();

    let address = endpoint.c2s.ip();
    let ports = [5222, 5223, 5281, 5282, 5347];
    let mut strangers = Vec::new();
    for number in 0..2 * LIMIT {
        let address = SocketAddr::new(address, ports[number % ports.len()]);
        strangers.push(TcpStream::connect(address).await.unwrap());
    }
    node.until_metric("althing_connections_rejected_total{reason=\"limit\"}", |n| n >= 100.0).await.unwrap();
    writer.write(&format!("{}@localhost", absent.user), 0..20).await.unwrap();
    let (code, output) = node.reload().await.unwrap();
    assert_eq!(code, 0, "{output}");

    drop(strangers);
    let logs_in = Box::pin(async {
        while connect(&endpoint, &absent, "first").await.is_err() {
            tokio::time::sleep(POLL).await;
        }
        Ok(())
    });
    within("logging in", logs_in).await.unwrap();
    take(&endpoint, &absent, 20, step()).await.unwrap();
    newcomer(&endpoint, "late").await.unwrap();
    assert_eq!(lines(&node.log(), "limits.connections exceeds the open file limit").len(), 1);
}

#[tokio::test]
async fn a_node_stops_quickly_and_without_an_error() {
    let mut node = TestNode::start("").await.unwrap();
    let mut client = newcomer(&node.endpoint(), "alice").await.unwrap();
    let began = Instant::now();
    let (ended, condition) = tokio::join!(node.terminate(), async {
        let condition = client.expect_stream_error().await;
        drop(client);
        condition
    });
    assert!(ended.unwrap());
    assert_eq!(condition.unwrap(), "system-shutdown");
    let took = began.elapsed();
    assert!(took < Duration::from_secs(3), "{took:?}");
    let log = node.log();
    let end = log.split_once("node is stopping").expect("it says that it stops").1;
    assert!(end.contains("node has stopped") && !end.contains("ERROR") && !end.contains("WARN"), "{log}");
}

#[tokio::test]
async fn a_second_interrupt_ends_the_process_at_once() {
    let mut node = TestNode::start("").await.unwrap();
    // A TLS handshake is in progress. The node gives it some time before it stops.
    let _stranger = TcpStream::connect(node.endpoint().c2s_tls).await.unwrap();
    let accepted = "althing_connections{listener=\"c2s_tls\"}";
    node.until_metric(accepted, |n| n == 1.0).await.unwrap();
    node.interrupt().unwrap();
    node.until_logged_times("node is stopping", 1).await.unwrap();
    node.interrupt().unwrap();
    assert_eq!(node.ended().await.unwrap(), Some(130));
    assert!(!node.log().contains("node has stopped"));
    // The store is not damaged.
    node.restart().await.unwrap();
    newcomer(&node.endpoint(), "next").await.unwrap();
}

/// The answer to a login attempt with PLAIN.
async fn plain(node: &TestNode, user: &str, password: &str) -> Result<String> {
    let (mut stream, _) = Client::open(&node.endpoint(), Security::StartTls, Versions::Any).await?;
    let message = BASE64.encode(format!("\0{user}\0{password}"));
    stream.send(&format!("<auth xmlns='{}' mechanism='PLAIN'>{message}</auth>", ns::SASL)).await?;
    Ok(stream.element().await?.name().to_owned())
}

#[tokio::test]
async fn the_log_says_who_logs_in_and_who_fails_to() {
    let node = TestNode::start("").await.unwrap();
    let endpoint = node.endpoint();
    let alice = Account::fresh("alice");
    register_at(&endpoint, &alice).await.unwrap();
    let wrong = Account { password: "mistyped-secret".to_owned(), ..alice.clone() };
    for mechanism in [Mechanism::ScramSha256, Mechanism::Plain] {
        for account in [&alice, &wrong] {
            let (mut stream, _) = Client::open(&endpoint, Security::StartTls, Versions::Any).await.unwrap();
            authenticate(&mut stream, account, mechanism, Binding::Unsupported).await.unwrap();
        }
    }
    node.until_logged_times("login failed", 2).await.unwrap();
    for user in
        ["nobody-here", "a\nb\r\u{1b}[31mc", &"x".repeat(5_000), &format!("{}\nINFO forged", alice.user)]
    {
        assert_eq!(plain(&node, user, "mistyped-secret").await.unwrap(), "failure");
    }
    let log = node.until_logged_times("login failed", 6).await.unwrap();
    let jid = format!("{}@localhost", alice.user);
    let (right, failed) = (lines(&log, "login succeeded"), lines(&log, "login failed"));
    assert_eq!(right.iter().filter(|line| line.contains(&jid)).count(), 2, "{log}");
    assert!(failed[..2].iter().all(|line| line.contains(&jid) && line.contains("wrong password")), "{log}");
    assert_eq!(failed.len(), 6, "{log}");
    // A line break in a name would start a line without a timestamp.
    assert!(log.lines().all(|line| line.starts_with(|first: char| first.is_ascii_digit())), "{log}");
    assert!(lines(&log, "no such account").len() == 1 && log.lines().all(|line| line.len() < 1_000), "{log}");
    // If there is no account with this name, the name may be a password that was entered in the wrong field.
    assert!(!log.contains("mistyped-secret") && !log.contains("nobody-here"), "{log}");
}

#[tokio::test]
async fn texts_of_users_reach_the_log_without_control_characters() {
    for format in ["human", "json"] {
        let node =
            TestNode::start(&format!("[log]\nformat = \"{format}\"\nfilter = \"debug\"\n")).await.unwrap();
        let mut alice = althing_tests::login::newcomer(&node.endpoint(), "alice").await.unwrap();
        // The id of a stanza is a field of events and of spans.
        let ping = "<iq type='get' id='marked\u{9b}2J\u{7f}\u{202e}&#9;'><ping xmlns='urn:xmpp:ping'/></iq>";
        alice.send(ping).await.unwrap();
        alice.recv().await.unwrap();
        let log = node.until_logged_times("marked", 2).await.unwrap();
        assert!(!log.contains(['\u{9b}', '\u{7f}', '\u{202e}', '\t']), "{format}: {log}");
    }
}
