//! Clients behind a load balancer that uses the PROXY protocol.

use std::net::SocketAddr;

use althing_tests::client::client_header;
use althing_tests::deadline::within;
use althing_tests::endpoint::Endpoint;
use althing_tests::login::{Account, connect, register_at};
use althing_tests::node::TestNode;
use althing_tests::tls::{self, Versions};
use althing_tests::websocket::{WEB_TLS, WebSocket};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};

const OVERLAY: &str = "[listen]\nproxy_protocol = [\"127.0.0.0/8\"]\n";
const VERSION_1: &[u8] = b"PROXY TCP4 203.0.113.9 192.0.2.1 4711 5222\r\n";
const VERSION_2: &[u8] = b"\r\n\r\n\0\r\nQUIT\n\x21\x11\0\x0c\xcb\0\x71\x09\xc0\0\x02\x01\x12\x67\x14\x66";
const LOCAL: &[u8] = b"\r\n\r\n\0\r\nQUIT\n\x20\0\0\0";
const ADDRESS: &str = "<address xmlns='urn:xmpp:sic:1'/>";

/// Starts a balancer for the port `to`. It sends the header in one segment with the first bytes of the client.
async fn balancer(to: SocketAddr, header: &'static [u8]) -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    tokio::spawn(async move {
        while let Ok((mut client, _)) = listener.accept().await {
            tokio::spawn(async move {
                let (mut node, mut first) = (TcpStream::connect(to).await?, header.to_vec());
                first.reserve(4_096);
                client.read_buf(&mut first).await?;
                node.write_all(&first).await?;
                tokio::io::copy_bidirectional(&mut client, &mut node).await
            });
        }
    });
    address
}

/// Opens a stream after `header`. Returns the connection if the node answers, and `None` if it closes it.
async fn open(node: &TestNode, header: &[u8]) -> Option<TcpStream> {
    let mut tcp = TcpStream::connect(node.endpoint().c2s).await.unwrap();
    tcp.write_all(&[header, client_header("localhost").as_bytes()].concat()).await.unwrap();
    let is_answered = within("an answer or the end", async { Ok(tcp.read_u8().await.is_ok()) }).await;
    is_answered.unwrap().then_some(tcp)
}

#[tokio::test]
async fn a_client_behind_a_balancer_has_its_own_address_on_each_port() {
    let node = TestNode::start(OVERLAY).await.unwrap();
    let direct = node.endpoint();
    for header in [VERSION_1, VERSION_2] {
        let (c2s, c2s_tls) = (balancer(direct.c2s, header).await, balancer(direct.c2s_tls, header).await);
        let (endpoint, alice) = (Endpoint { c2s, c2s_tls, ..direct.clone() }, Account::fresh("alice"));
        register_at(&endpoint, &alice).await.unwrap();
        let mut client = connect(&endpoint, &alice, "phone").await.unwrap();
        let answer = String::from(&client.iq("get", None, ADDRESS).await.unwrap());
        assert!(answer.contains("<ip>203.0.113.9</ip><port>4711</port>"), "{answer}");
        let (_, sessions) = node.run(&["session", "list"]).await.unwrap();
        assert!(sessions.contains("203.0.113.9"), "{sessions}");

        let secure = async |port, is_direct| {
            let tcp = TcpStream::connect(port).await.unwrap();
            tls::handshake(tcp, &direct.domain, &direct.authority, Versions::Any, is_direct).await.unwrap()
        };
        secure(c2s_tls, true).await;
        let web_tls = balancer(SocketAddr::new(direct.c2s.ip(), WEB_TLS), header).await;
        let mut web = WebSocket::open_on(secure(web_tls, false).await, &direct, "").await.unwrap();
        web.log_in(&alice).await.unwrap();
        web.send(&format!("<iq xmlns='jabber:client' type='get' id='a'>{ADDRESS}</iq>")).await.unwrap();
        let answer = String::from(&web.recv_until(|stanza| stanza.attr("id") == Some("a")).await.unwrap());
        assert!(answer.contains("<ip>203.0.113.9</ip>"), "{answer}");
    }
}

#[tokio::test]
async fn the_limit_is_for_the_client_and_a_balancer_must_send_a_header() {
    let node = TestNode::start(&format!("{OVERLAY}[limits]\nconnections_per_ip = 1\n")).await.unwrap();
    // A balancer that has sent half a header delays nobody.
    let mut slow = TcpStream::connect(node.endpoint().c2s).await.unwrap();
    slow.write_all(&VERSION_2[..14]).await.unwrap();
    let first = open(&node, VERSION_1).await.unwrap();
    assert!(open(&node, VERSION_2).await.is_none());
    assert!(open(&node, b"PROXY TCP6 2001:db8::9 ::1 1 2\r\n").await.is_some());
    drop(first);
    let again = async {
        while open(&node, VERSION_2).await.is_none() {}
        Ok(())
    };
    within("the place given back", again).await.unwrap();
    // Health checks.
    drop(TcpStream::connect(node.endpoint().c2s).await.unwrap());
    assert!(open(&node, LOCAL).await.is_some() && open(&node, b"PROXY UNKNOWN\r\n").await.is_some());
    for _ in 0..3 {
        assert!(open(&node, b"").await.is_none());
    }
    node.until_metric("althing_connections_rejected_total{reason=\"proxy_header\"}", |n| n == 3.0)
        .await
        .unwrap();
    node.until_logged(&["listen.proxy_protocol"]).await.unwrap();
    assert_eq!(node.log().matches("listen.proxy_protocol").count(), 1);
}

#[tokio::test]
async fn others_cannot_claim_an_address() {
    let node = TestNode::start("[listen]\nproxy_protocol = [\"192.0.2.0/24\"]\n").await.unwrap();
    let (direct, alice) = (node.endpoint(), Account::fresh("alice"));
    register_at(&direct, &alice).await.unwrap();
    let (c2s, c2s_tls) = (balancer(direct.c2s, VERSION_1).await, balancer(direct.c2s_tls, VERSION_1).await);
    assert!(connect(&Endpoint { c2s, c2s_tls, ..direct }, &alice, "phone").await.is_err());
}
