//! The HTTP ports for clients: several requests on one connection, HTTP/2, and the limits for both.

#![allow(clippy::unwrap_used, clippy::panic, reason = "the whole file is a test")]

use std::net::SocketAddr;
use std::time::Duration;

use althing_proto::ns;
use althing_tests::deadline::within;
use althing_tests::login::{Account, newcomer, register_at};
use althing_tests::node::TestNode;
use althing_tests::websocket::{WEB_TLS, WebSocket, ask_on, connect};
use althing_tests::{tls, upload};
use h2::client::SendRequest;
use hyper::Request;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::task::JoinHandle;

const HOST_META: &str = "/.well-known/host-meta";

/// Also after other requests, the connection becomes a WebSocket, and its client has the whole time for the login.
#[tokio::test]
async fn a_connection_serves_several_requests_and_then_a_websocket() {
    let node = TestNode::start("[limits]\nlogin_timeout_s = 6\n").await.unwrap();
    let endpoint = node.endpoint();
    let alice = Account::fresh("alice");
    register_at(&endpoint, &alice).await.unwrap();
    let check = async |secure| {
        let mut socket = connect(&endpoint, secure).await.unwrap();
        for _ in 0..2 {
            let (status, _, body) = ask_on(&mut socket, HOST_META, "Host: localhost\r\n").await.unwrap();
            assert!(status == 200 && body.contains("wss://localhost:5281/xmpp-websocket"), "{body}");
            assert_eq!(ask_on(&mut socket, "/upload/x", "Host: localhost\r\n").await.unwrap().0, 404);
            // Longer in all than the time for the login, but not between two requests.
            tokio::time::sleep(Duration::from_millis(3_500)).await;
        }
        let mut web = WebSocket::open_on(socket, &endpoint, "").await.unwrap();
        if secure {
            web.log_in(&alice).await.unwrap();
        } else {
            assert!(web.begin().await.unwrap().is("features", ns::STREAM));
        }
    };
    tokio::join!(Box::pin(check(true)), Box::pin(check(false)));
}

/// Invalid requests are answered and counted. The client can read the answer even if it still sends.
#[tokio::test]
async fn invalid_requests_are_answered() {
    let node = TestNode::start("").await.unwrap();
    for (request, status) in [
        ("GET / HTTP/1.1\r\nHo st: a\r\n\r\n".to_owned(), 400),
        ("GET /upload/x HTTP/1.1\r\n\r\n".to_owned(), 400),
        ("GET /http-bind HTTP/1.1\r\nHost: a\r\nHost: a\r\n\r\n".to_owned(), 400),
        (format!("GET / HTTP/1.1\r\nHost: a\r\nX: {}\r\n\r\n", "x".repeat(200_000)), 431),
    ] {
        let mut socket = connect(&node.endpoint(), true).await.unwrap();
        socket.write_all(request.as_bytes()).await.unwrap();
        let mut start = [0; 12];
        socket.read_exact(&mut start).await.unwrap();
        assert_eq!(std::str::from_utf8(&start).unwrap(), format!("HTTP/1.1 {status}"));
    }
    // A request that cannot be parsed is counted after its answer.
    node.until_metric("althing_web_requests_total{answer=\"refused\"}", |n| n == 4.0).await.unwrap();
}

async fn http2(node: &TestNode) -> (SendRequest<bytes::Bytes>, JoinHandle<Result<(), h2::Error>>) {
    let endpoint = node.endpoint();
    let tcp = TcpStream::connect(SocketAddr::new(endpoint.c2s.ip(), WEB_TLS)).await.unwrap();
    let stream = tls::handshake_http2(tcp, &endpoint.domain, &endpoint.authority).await.unwrap();
    assert_eq!(stream.get_ref().1.alpn_protocol(), Some(b"h2".as_slice()));
    let (requests, connection) = h2::client::handshake(stream).await.unwrap();
    (requests.ready().await.unwrap(), tokio::spawn(connection))
}

async fn get(requests: &mut SendRequest<bytes::Bytes>, path: &str, field: &str) -> (u16, String) {
    let request = Request::get(format!("https://localhost{path}")).header("x", field).body(()).unwrap();
    let answer = requests.send_request(request, true).unwrap().0.await.unwrap();
    let (status, mut data, mut body) = (answer.status().as_u16(), answer.into_body(), Vec::new());
    while let Some(chunk) = data.data().await {
        body.extend_from_slice(&chunk.unwrap());
    }
    (status, String::from_utf8(body).unwrap())
}

/// Content would make the answer malformed (RFC 9113 §8.1.1). Dino and Monal send `HEAD` for each file.
#[tokio::test]
async fn head_has_the_length_of_get_and_no_content_over_http2() {
    let node = TestNode::start("").await.unwrap();
    let file = upload::slot(&mut newcomer(&node.endpoint(), "alice").await.unwrap(), 20).await;
    let (mut requests, _connection) = http2(&node).await;
    let put = Request::put(format!("https://localhost{}", file.path));
    let put = put.header("authorization", &file.authorization).header("content-length", 20);
    let (answer, mut content) = requests.send_request(put.body(()).unwrap(), false).unwrap();
    content.send_data("x".repeat(20).into(), true).unwrap();
    assert_eq!(answer.await.unwrap().status(), 201);
    for (path, expected) in [
        (file.path.as_str(), 200),
        ("/upload/x", 404),
        (HOST_META, 200),
        ("/http-bind", 200),
        ("/bosh/", 200),
        ("/xmpp-websocket", 426),
        ("/invite/x", 404),
        ("/", 404),
    ] {
        let (status, content) = get(&mut requests, path, "").await;
        let head = Request::head(format!("https://localhost{path}")).body(()).unwrap();
        let answer = requests.send_request(head, true).unwrap().0.await.unwrap();
        assert_eq!((status, answer.status().as_u16()), (expected, expected), "{path}");
        assert_eq!(answer.headers()["content-length"], content.len().to_string(), "{path}");
        assert!(answer.body().is_end_stream(), "{path}");
    }
}

/// Sends a BOSH request, and returns its answer later.
fn post(requests: &mut SendRequest<bytes::Bytes>, attributes: &str) -> impl Future<Output = String> + use<> {
    let request = Request::post("https://localhost/http-bind").body(()).unwrap();
    let (answer, mut stream) = requests.send_request(request, false).unwrap();
    stream.send_data(format!("<body xmlns='{}' {attributes}/>", ns::BOSH).into(), true).unwrap();
    async move {
        let (mut data, mut body) = (answer.await.unwrap().into_body(), Vec::new());
        while let Some(chunk) = data.data().await {
            body.extend_from_slice(&chunk.unwrap());
        }
        String::from_utf8(body).unwrap()
    }
}

#[tokio::test]
async fn http2_holds_a_bosh_request_longer_than_a_transfer_may_stall() {
    let node = TestNode::start("[limits]\noutbox_stall_s = 1\n").await.unwrap();
    let (mut requests, _connection) = http2(&node).await;
    let created = post(&mut requests, "rid='1' to='localhost' ver='1.6' wait='2' hold='1'").await;
    assert!(created.contains("<mechanisms"), "{created}");
    let sid = created.split("sid='").nth(1).unwrap().split('\'').next().unwrap();
    let released = post(&mut requests, &format!("rid='2' sid='{sid}'"));
    let held = post(&mut requests, &format!("rid='3' sid='{sid}'"));
    let empty = format!("<body xmlns='{}'/>", ns::BOSH);
    assert_eq!([released.await, held.await], [empty.as_str(); 2]);
}

#[tokio::test]
async fn http2_serves_many_requests_at_once_and_ends_when_it_is_idle() {
    let mut node = TestNode::start("[limits]\nlogin_timeout_s = 3\n").await.unwrap();
    let (requests, connection) = http2(&node).await;
    let all = (0..20).map(|_| {
        let mut requests = requests.clone();
        async move { get(&mut requests, HOST_META, "").await }
    });
    for (status, body) in futures_util::future::join_all(all).await {
        assert!(status == 200 && body.contains("wss://localhost:5281/xmpp-websocket"), "{status} {body}");
    }
    let mut requests = requests;
    assert_eq!(get(&mut requests, "/metrics", "").await.0, 404);
    assert_eq!(get(&mut requests, "/xmpp-websocket", "").await.0, 426);
    assert_eq!(get(&mut requests, HOST_META, &"x".repeat(9_000)).await.0, 431);
    // The client keeps its handle, so only the server can end the connection.
    // The client may notice the end when it writes, which is an error for it.
    let _ended = within("the end of the idle connection", async { Ok(connection.await?) }).await.unwrap();
    drop(requests);

    let (requests, connection) = http2(&node).await;
    assert!(node.terminate().await.unwrap());
    let _ended = within("the end of the node", async { Ok(connection.await?) }).await.unwrap();
    drop(requests);
}
