//! File upload (XEP-0363) as users see it: on one node, on a cluster, and with `althing check`.

#![allow(clippy::unwrap_used, clippy::panic, clippy::print_stdout, reason = "the whole file is a test")]

use std::net::SocketAddr;
use std::process::{Command, Output, Stdio};

use althing_tests::cluster::TestCluster;
use althing_tests::component;
use althing_tests::deadline::within;
use althing_tests::endpoint::Endpoint;
use althing_tests::login::newcomer;
use althing_tests::node::TestNode;
use althing_tests::setup::{COMPONENT_SECRET, binary};
use althing_tests::tls;
use althing_tests::upload::{MIB, Slot, UPLOAD, get, piece, put, slot};
use althing_tests::websocket::{WEB, WEB_TLS};
use bytes::Bytes;
use futures_util::future::join_all;
use h2::client::SendRequest;
use hyper::Request;
use tokio::net::TcpStream;

/// The size of a file does not matter for the memory of the node. `ALTHING_UPLOAD_MIB` sets another size.
#[tokio::test]
async fn a_large_file_takes_no_memory() {
    let size = std::env::var("ALTHING_UPLOAD_MIB").map_or(64, |size| size.parse().unwrap()) * MIB;
    let overlay = "[upload]\nmax_file_bytes = 10000000000\nmax_bytes_per_user = 0\n";
    let node = TestNode::start(overlay).await.unwrap();
    let endpoint = node.endpoint();
    let mut alice = newcomer(&endpoint, "alice").await.unwrap();
    // The first files also load code and start threads.
    for _ in 0..3 {
        let small = slot(&mut alice, 4 * MIB).await;
        assert_eq!(put(&endpoint, &small, 4 * MIB, || ()).await, 201);
        assert_eq!(get(&endpoint, &small).await, (200, Some(4 * MIB)));
    }
    let large = slot(&mut alice, size).await;
    let (before, mut most) = (node.resident().unwrap(), 0);
    let status = put(&endpoint, &large, size, || most = node.resident().unwrap().max(most)).await;
    assert_eq!(status, 201);
    let growth = most.saturating_sub(before);
    println!("{} MiB: the node has grown by {} KiB", size / MIB, growth / 1024);
    assert!(growth < 10 * MIB, "{growth} bytes");
    assert_eq!(get(&endpoint, &large).await, (200, Some(size)));
    let after = node.resident().unwrap().saturating_sub(before);
    assert!(after < 10 * MIB, "{after} bytes after the download");
}

/// An HTTP/2 connection whose client accepts `window` bytes of each answer before it reads them.
async fn http2(endpoint: &Endpoint, window: u32) -> SendRequest<Bytes> {
    let tcp = TcpStream::connect(SocketAddr::new(endpoint.c2s.ip(), WEB_TLS)).await.unwrap();
    let stream = tls::handshake_http2(tcp, &endpoint.domain, &endpoint.authority).await.unwrap();
    let (requests, connection) =
        h2::client::Builder::new().initial_window_size(window).handshake(stream).await.unwrap();
    tokio::spawn(connection);
    requests.ready().await.unwrap()
}

/// A download needs no login, so strangers can begin many and read none.
#[tokio::test]
async fn downloads_that_nobody_reads_take_no_descriptors_and_little_memory() {
    const CONNECTIONS: u64 = 30;
    let node = TestNode::start_with_descriptors(256, 256, "").await.unwrap();
    let endpoint = node.endpoint();
    let mut alice = newcomer(&endpoint, "alice").await.unwrap();
    let file = slot(&mut alice, MIB).await;
    assert_eq!(put(&endpoint, &file, MIB, || ()).await, 201);
    assert_eq!(get(&endpoint, &file).await, (200, Some(MIB)));
    let (before, mut unread) = (node.resident().unwrap(), Vec::new());
    for _ in 0..CONNECTIONS {
        let mut requests = http2(&endpoint, 1).await;
        for _ in 0..32 {
            let request = Request::get(format!("https://localhost{}", file.path)).body(()).unwrap();
            let answer = requests.send_request(request, true).unwrap().0.await.unwrap();
            assert_eq!(answer.status(), 200);
            unread.push(answer);
        }
    }
    let growth = node.resident().unwrap().saturating_sub(before) / CONNECTIONS;
    println!("a connection takes {} KiB", growth / 1024);
    assert!(growth < 2 * MIB, "{growth} bytes for each connection");
    newcomer(&endpoint, "bob").await.unwrap();
    assert_eq!(get(&endpoint, &file).await, (200, Some(MIB)));
}

/// The requests of an HTTP/2 connection share one window, so one that the server did not read would stop the others.
#[tokio::test]
async fn an_album_arrives_over_one_http2_connection() {
    let node = TestNode::start("").await.unwrap();
    let endpoint = node.endpoint();
    let mut alice = newcomer(&endpoint, "alice").await.unwrap();
    let mut files = Vec::new();
    for _ in 0..20 {
        files.push(slot(&mut alice, MIB).await);
    }
    let (mut requests, content) = (http2(&endpoint, 65_535).await, Bytes::from(piece(0, 1 << 20)));
    let mut answers = Vec::new();
    for file in &files {
        let request = Request::put(format!("https://localhost{}", file.path));
        let request = request.header("authorization", &file.authorization).header("content-length", MIB);
        let (answer, mut body) = requests.send_request(request.body(()).unwrap(), false).unwrap();
        body.send_data(content.clone(), true).unwrap();
        answers.push(answer);
    }
    for answer in within("the uploads", async { Ok(join_all(answers).await) }).await.unwrap() {
        assert_eq!(answer.unwrap().status(), 201);
    }
    assert_eq!(get(&endpoint, &files[19]).await, (200, Some(MIB)));
}

#[tokio::test]
async fn a_gateway_uploads_attachments_if_the_operator_allows_it() {
    let overlay = format!(
        "[[components.external]]\ndomain = 'gateway.localhost'\nsecret = '{COMPONENT_SECRET}'\nupload = true\n"
    );
    let node = TestNode::start(&overlay).await.unwrap();
    let endpoint = node.endpoint();
    // The service has started when a user gets a slot.
    slot(&mut newcomer(&endpoint, "alice").await.unwrap(), 1).await;
    let mut gateway = component::attach(&endpoint, "gateway.localhost").await.unwrap();
    let request = format!(
        "<iq type='get' id='1' from='gateway.localhost' to='upload.localhost'>\
         <request xmlns='{UPLOAD}' filename='a.jpg' size='5'/></iq>"
    );
    gateway.send(&request).await.unwrap();
    let file = Slot::read(&gateway.element().await.unwrap()).unwrap();
    assert_eq!(put(&endpoint, &file, 5, || ()).await, 201);
    assert_eq!(get(&endpoint, &file).await, (200, Some(5)));
}

/// Each node accepts files and serves all of them, also without the node that has received them.
#[tokio::test]
async fn a_file_is_served_by_all_nodes() {
    let mut cluster = TestCluster::start(3, "").await.unwrap();
    let mut alice = newcomer(&cluster.endpoint(0), "alice").await.unwrap();
    let size = 3 * MIB + 5;
    let file = slot(&mut alice, size).await;
    assert_eq!(put(&cluster.endpoint(1), &file, size, || ()).await, 201);
    assert_eq!(put(&cluster.endpoint(2), &file, 0, || ()).await, 400);
    assert_eq!(put(&cluster.endpoint(2), &file, size, || ()).await, 201, "repeated at another node");
    for index in 0..3 {
        assert_eq!(get(&cluster.endpoint(index), &file).await, (200, Some(size)), "node {index}");
    }
    let last = slot(&mut alice, size).await;
    assert_eq!(put(&cluster.endpoint(1), &last, size, || ()).await, 201);
    cluster.node_mut(1).kill().unwrap();
    cluster.until_settled().await.unwrap();
    for index in [0, 2] {
        assert_eq!(get(&cluster.endpoint(index), &last).await, (200, Some(size)), "node {index}");
    }
    // Only the node that is down has the first file now.
    for index in [0, 2] {
        std::fs::remove_file(file.copy_at(cluster.node(index))).unwrap();
    }
    assert_eq!(get(&cluster.endpoint(0), &file).await.0, 503);
    std::fs::remove_file(file.copy_at(cluster.node(1))).unwrap();
    cluster.node_mut(1).restart().await.unwrap();
    cluster.until_settled().await.unwrap();
    assert_eq!(get(&cluster.endpoint(0), &file).await.0, 404);
}

#[tokio::test]
async fn uploads_continue_while_their_settings_are_reloaded() {
    let mut node = TestNode::start("").await.unwrap();
    let endpoint = node.endpoint();
    let mut alice = newcomer(&endpoint, "alice").await.unwrap();
    // This waits for the service. Afterwards the client asks only once, as real ones do.
    slot(&mut alice, MIB).await;
    let request = format!("<request xmlns='{UPLOAD}' filename='film.mp4' size='{MIB}'/>");
    for url in ["https://one.example", "https://two.example"] {
        node.rewrite(&format!("[upload]\nurl = \"{url}\"\n")).unwrap();
        assert_eq!(node.reload().await.unwrap().0, 0);
        let answer = alice.iq("get", Some("upload.localhost"), &request).await.unwrap();
        assert!(String::from(&answer).contains(url), "{answer:?}");
        let file = Slot::read(&answer).unwrap();
        assert_eq!(put(&endpoint, &file, MIB, || ()).await, 201);
    }
}

fn check(node: &TestNode) -> Output {
    let mut command = Command::new(binary().unwrap());
    command.args(["check", "upload"]).env("ALTHING_CONFIG", node.setup().file()).stdin(Stdio::null());
    command.output().unwrap()
}

/// `althing check` takes the way of the clients, and names the step that fails.
#[tokio::test]
async fn an_operator_learns_whether_files_arrive() {
    let mut node = TestNode::start("").await.unwrap();
    let _alice = newcomer(&node.endpoint(), "alice").await.unwrap();
    let address = node.setup().address;
    node.rewrite(&format!("[upload]\nurl = \"http://{address}:{WEB}\"\n")).unwrap();
    assert_eq!(node.reload().await.unwrap().0, 0);
    let output = check(&node);
    let text = String::from_utf8(output.stdout).unwrap();
    assert!(output.status.success(), "{text}{}", String::from_utf8_lossy(&output.stderr));
    for step in ["slot        ok", "upload      ok", "download    ok", "large file  ok"] {
        assert!(text.contains(step), "{text}");
    }
    // Metrics and health checks are not for clients, so nothing can be uploaded there.
    node.rewrite(&format!("[upload]\nurl = \"http://{address}:5280\"\n")).unwrap();
    assert_eq!(node.reload().await.unwrap().0, 0);
    let output = check(&node);
    let text = String::from_utf8(output.stdout).unwrap();
    assert_eq!(output.status.code(), Some(1), "{text}");
    assert!(text.contains("upload      the response is 40"), "{text}");
}
