//! T15: the configuration changes while the node runs. Connections only notice the changes that concern them.

#![allow(clippy::unwrap_used, clippy::panic, reason = "the whole file is a test")]

use std::sync::Arc;

use althing_proto::ns;
use althing_proto::sasl::Mechanism;
use althing_tests::client::{Client, Security, condition_of, connect_tcp, stanza_error};
use althing_tests::component;
use althing_tests::endpoint::Endpoint;
use althing_tests::login::{Account, Binding, Verdict, authenticate, bind, connect, newcomer, register_at};
use althing_tests::node::TestNode;
use althing_tests::setup::client_certificates;
use althing_tests::tls::{Versions, handshake};
use althing_tests::websocket;
use anyhow::{Context, Result};
use minidom::Element;
use tokio::sync::Semaphore;

/// Sends a message with this number of bytes to the client itself and waits until it arrives.
async fn fits(client: &mut Client, bytes: usize) -> Result<()> {
    let (id, to) = (client.fresh_id(), client.jid().to_owned());
    let body = "x".repeat(bytes);
    client.send(&format!("<message to='{to}' id='{id}'><body>{body}</body></message>")).await?;
    let message = client.recv_until(|stanza| stanza.attr("id") == Some(&id)).await?;
    message.get_child("body", ns::CLIENT).map(drop).context("the message has bounced")
}

/// The serial number of the certificate that the node uses for a new connection.
async fn serial(endpoint: &Endpoint) -> Result<Vec<u8>> {
    let tcp = connect_tcp((endpoint.c2s.ip(), websocket::WEB_TLS).into()).await?;
    let stream = handshake(tcp, &endpoint.domain, &endpoint.authority, Versions::Any, false).await?;
    let chain = stream.get_ref().1.peer_certificates().context("no certificate")?;
    let (_, leaf) = x509_parser::parse_x509_certificate(chain.first().context("no certificate")?)?;
    Ok(leaf.raw_serial().to_vec())
}

const SMALL: &str = "[limits]\nstanza_bytes = 20000\n";
const LARGE: &str = "[limits]\nstanza_bytes = 200000\nsessions_per_account = 1\n";

#[tokio::test]
async fn t15_limits_change_for_clients_that_stay() {
    let mut node = TestNode::start(SMALL).await.unwrap();
    let endpoint = node.endpoint();
    let account = Account::fresh("alice");
    register_at(&endpoint, &account).await.unwrap();
    let mut alice = connect(&endpoint, &account, "one").await.unwrap();
    let mut bob = newcomer(&endpoint, "bob").await.unwrap();
    fits(&mut alice, 10_000).await.unwrap();
    connect(&endpoint, &account, "two").await.unwrap();

    node.rewrite(LARGE).unwrap();
    node.hang_up().unwrap();
    node.until_metric("althing_config_reloads_total{result=\"success\"}", |n| n == 1.0).await.unwrap();
    fits(&mut alice, 100_000).await.unwrap();
    assert!(connect(&endpoint, &account, "three").await.is_err());

    node.rewrite(SMALL).unwrap();
    let (code, output) = node.reload().await.unwrap();
    assert_eq!(code, 0, "{output}");
    assert!(
        output.starts_with("now in effect: limits.stanza_bytes, limits.sessions_per_account\n"),
        "{output}"
    );
    fits(&mut bob, 10_000).await.unwrap();
    bob.send(&format!("<message><body>{}</body></message>", "x".repeat(100_000))).await.unwrap();
    assert_eq!(stanza_error(&bob.recv().await.unwrap()).unwrap(), "policy-violation");
    alice.ping().await.unwrap();
}

/// The limits that the server announces after the login (XEP-0478 §2).
async fn announced(stream: &mut Client, account: &Account) -> (String, Option<String>) {
    let verdict = authenticate(stream, account, Mechanism::ScramSha256, Binding::Unsupported).await.unwrap();
    assert_eq!(verdict, Verdict::Accepted);
    let features = stream.restart().await.unwrap();
    let limits = features.get_child("limits", ns::STREAM_LIMITS).unwrap();
    let text = |name: &str| limits.get_child(name, ns::STREAM_LIMITS).map(Element::text);
    (text("max-bytes").unwrap(), text("idle-seconds"))
}

/// T15: new limits are announced to all clients that log in afterwards, also on streams that were already open.
#[tokio::test]
async fn t15_limits_are_announced_as_they_are_now() {
    let open = async |node: &TestNode| {
        Client::open(&node.endpoint(), Security::StartTls, Versions::Any).await.unwrap().0
    };
    let mut node = TestNode::start("[limits]\nstanza_bytes = 20000\nclient_ping_s = 100\n").await.unwrap();
    let account = Account::fresh("alice");
    register_at(&node.endpoint(), &account).await.unwrap();
    let (mut before, mut early) = (open(&node).await, open(&node).await);
    assert_eq!(announced(&mut before, &account).await, ("20000".to_owned(), Some("100".to_owned())));

    node.rewrite("[limits]\nstanza_bytes = 200000\nclient_ping_s = 50\n").unwrap();
    assert_eq!(node.reload().await.unwrap().0, 0);
    let now = ("200000".to_owned(), Some("50".to_owned()));
    assert_eq!(announced(&mut early, &account).await, now);
    assert_eq!(announced(&mut open(&node).await, &account).await, now);
    // The new limit is in force.
    let jid = bind(&mut early, Some("early")).await.unwrap();
    let mut early = early.bound(jid);
    fits(&mut early, 100_000).await.unwrap();
}

/// T15: the external services (XEP-0215) follow the configuration. The shared secret is never sent or logged, only
/// passwords that are derived from it.
#[tokio::test]
async fn t15_external_services_follow_the_configuration() {
    const ASK: &str = "<services xmlns='urn:xmpp:extdisco:2'/>";
    const SECRET: &str = "known to the relay alone";
    let service = |secret: &str| {
        format!(
            "[[services.external]]\ntype = \"turn\"\nhost = \"turn.localhost\"\n{secret}\n[log]\nfilter = \"trace\"\n"
        )
    };
    let mut node = TestNode::start("").await.unwrap();
    let mut alice = newcomer(&node.endpoint(), "alice").await.unwrap();
    let domain = alice.domain().to_owned();
    let none = alice.iq("get", Some(&domain), ASK).await.unwrap();
    assert_eq!(stanza_error(&none).unwrap(), "service-unavailable");

    node.rewrite(&service(&format!("secret = \"{SECRET}\""))).unwrap();
    let (code, output) = node.reload().await.unwrap();
    assert_eq!(
        (code, output.contains("services.external"), output.contains(SECRET)),
        (0, true, false),
        "{output}"
    );
    let answer = alice.iq("get", Some(&domain), ASK).await.unwrap();
    let services = answer.get_child("services", ns::EXTERNAL_SERVICES).unwrap();
    let password = services.children().next().and_then(|service| service.attr("password")).unwrap();

    // If the secret file does not exist, nothing changes.
    node.rewrite(&service("secret_file = \"nowhere\"")).unwrap();
    let (code, output) = node.reload().await.unwrap();
    assert_eq!((code, output.contains("turn.localhost")), (1, true), "{output}");
    assert!(alice.iq("get", Some(&domain), ASK).await.unwrap().has_child("services", ns::EXTERNAL_SERVICES));
    let log = node.log();
    assert!(!log.contains(SECRET) && !log.contains(password), "a secret is in the log");
}

/// T15: new limits also apply to components that are already attached.
#[tokio::test]
async fn t15_limits_change_for_components_that_stay() {
    let mut node = TestNode::start(LARGE).await.unwrap();
    let mut gateway = component::attach(&node.endpoint(), "gateway.localhost").await.unwrap();
    let padding = " ".repeat(100_000);
    let padded = format!(
        "<iq type='get' id='p' from='gateway.localhost' to='localhost'><ping xmlns='urn:xmpp:ping'/>{padding}</iq>"
    );
    gateway.send(&padded).await.unwrap();
    assert_eq!(gateway.element().await.unwrap().attr("type"), Some("result"));
    node.rewrite(SMALL).unwrap();
    assert_eq!(node.reload().await.unwrap().0, 0);
    gateway.send(&padded).await.unwrap();
    let error = gateway.element().await.unwrap();
    assert!(error.is("error", ns::STREAM), "{error:?}");
    assert_eq!(condition_of(&error), "policy-violation");
}

#[tokio::test]
async fn t15_a_new_certificate_is_for_new_connections() {
    let node = TestNode::start("").await.unwrap();
    let mut alice = newcomer(&node.endpoint(), "alice").await.unwrap();
    let before = serial(&node.endpoint()).await.unwrap();
    let renewed = tempfile::tempdir().unwrap();
    client_certificates(renewed.path()).unwrap();
    for file in ["ca.pem", "server.pem", "server.key"] {
        std::fs::copy(renewed.path().join(file), node.setup().certificates.join(file)).unwrap();
    }
    let (code, output) = node.reload().await.unwrap();
    assert_eq!(code, 0, "{output}");
    assert!(output.starts_with("no key has changed\ncertificate read: valid until "), "{output}");
    assert_ne!(serial(&node.endpoint()).await.unwrap(), before);
    // New clients accept the certificate of the new authority, also with STARTTLS. The old stream continues.
    newcomer(&node.endpoint(), "bob").await.unwrap();
    alice.ping().await.unwrap();
}

#[tokio::test]
async fn a_configuration_that_cannot_be_used_changes_nothing() {
    let mut node = TestNode::start(SMALL).await.unwrap();
    let mut alice = newcomer(&node.endpoint(), "alice").await.unwrap();
    let key = node.setup().certificates.join("server.key");
    let good_key = std::fs::read(&key).unwrap();

    for (overlay, why) in [
        ("[limits]\nstanza_bytes = 200000\ndepth = 1\n", "limits.depth: 1 is out of range"),
        ("[limits]\nstanza_bytes = 200000\n[log]\nfilter = \"a=b=c\"\n", "log.filter: is not a valid filter"),
        (
            "[limits]\nstanza_bytes = 200000\n[listen]\nweb = []\n[web]\nwebsocket_url = \"x\"\n",
            "web.websocket_url",
        ),
    ] {
        node.rewrite(overlay).unwrap();
        let (code, output) = node.reload().await.unwrap();
        assert_eq!(code, 1, "{output}");
        assert!(output.contains(why), "{output}");
    }
    // The configuration file is valid, but the key is not. Nothing changes until both are valid.
    node.rewrite("[limits]\nstanza_bytes = 200000\n").unwrap();
    std::fs::write(&key, "no key").unwrap();
    let (code, output) = node.reload().await.unwrap();
    assert_eq!(code, 1, "{output}");
    assert!(output.contains("server.key: holds no private key"), "{output}");
    node.until_metric("althing_config_reloads_total{result=\"failure\"}", |n| n == 4.0).await.unwrap();
    node.until_metric("althing_config_last_reload_successful", |n| n == 0.0).await.unwrap();
    node.until_logged(&["configuration not reloaded"]).await.unwrap();
    serial(&node.endpoint()).await.unwrap();
    fits(&mut alice, 10_000).await.unwrap();
    alice.send(&format!("<message><body>{}</body></message>", "x".repeat(100_000))).await.unwrap();
    assert_eq!(stanza_error(&alice.recv().await.unwrap()).unwrap(), "policy-violation");

    std::fs::write(&key, good_key).unwrap();
    assert_eq!(node.reload().await.unwrap().0, 0);
    node.until_metric("althing_config_last_reload_successful", |n| n == 1.0).await.unwrap();
}

/// T15: the durability of a domain can be changed. A domain that is not served is refused, also if the new file alone
/// would be valid, and nothing changes.
#[tokio::test]
async fn t15_a_hosts_durability_changes_or_is_refused() {
    let overlay = |domains: &str, hosts: &str| {
        format!("[xmpp]\ndomains = [\"localhost\"{domains}]\n[messages]\nhosts = [{hosts}]\n")
    };
    let host = |domain: &str| format!("{{ domain = \"{domain}\", durability = \"memory\" }}");
    let both = ", \"quick.localhost\"";
    let mut node = TestNode::start(&overlay(both, &host("quick.localhost"))).await.unwrap();
    for (domains, hosts, why) in [
        (both, host("other.localhost"), "\"other.localhost\" is not in xmpp.domains"),
        (both, host("quick.localhost").repeat(2).replace("}{", "}, {"), "is listed twice"),
        (
            ", \"quick.localhost\", \"new.localhost\"",
            host("new.localhost"),
            "\"new.localhost\" is not in xmpp.domains",
        ),
    ] {
        node.rewrite(&overlay(domains, &hosts)).unwrap();
        let (code, output) = node.reload().await.unwrap();
        assert_eq!((code, output.contains(why)), (1, true), "{output}");
    }
    node.rewrite(&overlay(both, &host("localhost"))).unwrap();
    let (code, output) = node.reload().await.unwrap();
    assert_eq!((code, output.starts_with("now in effect: messages.hosts\n")), (0, true), "{output}");
}

#[tokio::test]
async fn keys_that_need_a_restart_are_named() {
    let mut node = TestNode::start("").await.unwrap();
    node.rewrite("[listen]\nweb = []\n[log]\nfilter = \"debug\"\n[storage]\ncache_mib = 64\n").unwrap();
    let (code, output) = node.reload().await.unwrap();
    assert_eq!(code, 0, "{output}");
    assert!(output.starts_with("now in effect: log.filter\n"), "{output}");
    assert!(output.ends_with("requires a restart: listen.web, storage.cache_mib\n"), "{output}");
    // The new log filter is in force, and the port is still open.
    let mut alice = newcomer(&node.endpoint(), "alice").await.unwrap();
    alice.ping().await.unwrap();
    node.until_logged(&["connection accepted"]).await.unwrap();
    assert_eq!(websocket::ask(&node.endpoint(), false, "/", "").await.unwrap().0, 404);
}

/// The value of a metric.
async fn value(node: &TestNode, series: &str) -> Option<String> {
    let (_, text) = node.http("/metrics").await.unwrap();
    text.lines().find_map(|line| line.strip_prefix(series)).map(|value| value.trim().to_owned())
}

/// T15: the configuration is reloaded again and again: by the command and by SIGHUP, with a new certificate, and with
/// an invalid file, of which nothing is applied. No session ends, and no message is lost.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn t15_nothing_is_lost_while_it_is_read_again_and_again() {
    const MESSAGES: usize = 3_000;
    // The node refuses further messages if a client has not read 1,024. Bob does not read during a reload.
    const UNREAD: usize = 500;
    const BROKEN: &str = "[limits]\nstanza_bytes = 300000\nsessions_per_account = 2\ndepth = 1\n";
    const READ: &str = "althing_config_reloads_total{result=\"success\"}";
    let mut node = TestNode::start(SMALL).await.unwrap();
    let mut alice = newcomer(&node.endpoint(), "alice").await.unwrap();
    let mut bob = newcomer(&node.endpoint(), "bob").await.unwrap();
    let mut others = Vec::new();
    for _ in 0..4 {
        others.push(newcomer(&node.endpoint(), "other").await.unwrap());
    }
    let renewed = tempfile::tempdir().unwrap();
    client_certificates(renewed.path()).unwrap();
    let before = serial(&node.endpoint()).await.unwrap();
    let to = bob.jid().to_owned();
    let window = Arc::new(Semaphore::new(UNREAD));
    let sender_window = Arc::clone(&window);
    let sending = tokio::spawn(async move {
        for number in 0..MESSAGES {
            sender_window.acquire().await.unwrap().forget();
            alice.send(&format!("<message to='{to}'><body>{number}</body></message>")).await.unwrap();
        }
        alice
    });
    let (mut reloads, mut refused) = (0, 0);
    for number in 0..MESSAGES {
        let message = bob.recv().await.unwrap();
        let body = message.get_child("body", ns::CLIENT).map(Element::text);
        assert_eq!(body, Some(number.to_string()));
        window.add_permits(1);
        if number % 200 != 0 {
            continue;
        }
        match number / 200 % 4 {
            0 => {
                node.rewrite(LARGE).unwrap();
                assert_eq!(node.reload().await.unwrap().0, 0);
                reloads += 1;
            }
            1 => {
                let in_force = value(&node, "althing_config_hash").await;
                node.rewrite(BROKEN).unwrap();
                let (code, output) = node.reload().await.unwrap();
                assert_eq!((code, output.contains("limits.depth")), (1, true), "{output}");
                assert!(in_force.is_some() && value(&node, "althing_config_hash").await == in_force);
                refused += 1;
            }
            2 => {
                for file in ["ca.pem", "server.pem", "server.key"] {
                    std::fs::copy(renewed.path().join(file), node.setup().certificates.join(file)).unwrap();
                }
                node.rewrite(LARGE).unwrap();
                assert_eq!(node.reload().await.unwrap().0, 0);
                reloads += 1;
            }
            _ => {
                node.rewrite(SMALL).unwrap();
                node.hang_up().unwrap();
                reloads += 1;
                node.until_metric(READ, |n| n == f64::from(reloads)).await.unwrap();
            }
        }
    }
    // The client stays connected until the sessions are counted.
    let mut alice = sending.await.unwrap();
    alice.ping().await.unwrap();
    for other in &mut others {
        other.ping().await.unwrap();
    }
    assert_ne!(serial(&node.endpoint()).await.unwrap(), before);
    node.until_metric(READ, |n| n == f64::from(reloads)).await.unwrap();
    node.until_metric("althing_config_reloads_total{result=\"failure\"}", |n| n == f64::from(refused))
        .await
        .unwrap();
    assert_eq!(value(&node, "althing_sessions").await.as_deref(), Some("6"), "nobody has gone");
}
