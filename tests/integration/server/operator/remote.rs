//! Commands on another machine (`--server`), and `althing check chat`.

use std::net::SocketAddr;
use std::path::Path;
use std::process::Stdio;

use althing_tests::admin;
use althing_tests::cluster::TestCluster;
use althing_tests::login::{Account, connect, register_at};
use althing_tests::node::{POLL, TestNode};
use althing_tests::setup::{DOMAIN, binary, client_certificates, cluster_certificates};
use althing_tests::tls::{self, Versions};
use serde_json::json;
use tempfile::TempDir;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpStream;
use tokio::process::Command;

fn admin_port(node: &TestNode) -> SocketAddr {
    SocketAddr::new(node.setup().address, 5276)
}

/// A cluster with admin ports, whose nodes do not run yet.
async fn prepare(size: usize) -> TestCluster {
    let mut cluster = TestCluster::prepare(size, "").await.unwrap();
    for node in cluster.nodes_mut() {
        node.rewrite(&format!("[listen]\nadmin = ['{}']", admin_port(node))).unwrap();
    }
    cluster
}

/// The folder with the CA of the node's cluster.
fn authority(node: &TestNode) -> &Path {
    &node.setup().cluster.as_ref().unwrap().certificates
}

/// Another machine. It has the key of the CA, but no node name, certificate or data.
struct Machine {
    dir: TempDir,
    server: SocketAddr,
}

impl Machine {
    fn new(node: &TestNode) -> Machine {
        let dir = tempfile::tempdir().unwrap();
        for name in ["ca.pem", "ca.key"] {
            std::fs::copy(authority(node).join(name), dir.path().join(name)).unwrap();
        }
        std::fs::copy(node.setup().certificates.join("server.pem"), dir.path().join("server.pem")).unwrap();
        let config = "node.data_dir = 'data'\ntls.certificate = 'server.pem'\n\
                      [cluster]\nenabled = true\nca = 'ca.pem'\nca_key = 'ca.key'\ninitial = ['chat-0=chat-0:5275']";
        std::fs::write(dir.path().join("althing.toml"), config).unwrap();
        Machine { dir, server: admin_port(node) }
    }

    fn command(&self, line: &str) -> Command {
        let mut command = Command::new(binary().unwrap());
        command.args(line.split(' ')).current_dir(self.dir.path()).kill_on_drop(true);
        command.env("ALTHING_CONFIG", "althing.toml").env("ALTHING_SERVER", self.server.to_string());
        command
    }

    /// Runs a command that must end with `code`, and returns its output.
    async fn expect(&self, code: i32, line: &str) -> String {
        expect(code, &mut self.command(line)).await
    }
}

async fn expect(code: i32, command: &mut Command) -> String {
    let output = command.output().await.unwrap();
    let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
    assert_eq!(output.status.code(), Some(code), "{text}");
    text
}

#[tokio::test]
async fn the_admin_port_serves_only_certificates_of_the_cluster() {
    let mut cluster = prepare(1).await;
    cluster.start_all().await.unwrap();
    let node = cluster.node(0);
    let (machine, server) = (Machine::new(node), admin_port(node));
    let mut silent = TcpStream::connect(server).await.unwrap();
    assert!(machine.expect(0, "cluster status").await.contains("node-0"));
    // The certificate of a node is as good as the key of the CA.
    assert_eq!(node.run(&["stats", "--server", &server.to_string()]).await.unwrap().0, 0);

    let (tcp, ca) = (TcpStream::connect(server).await.unwrap(), authority(node).join("ca.pem"));
    let mut anonymous = tls::handshake(tcp, "node-0", &ca, Versions::Any, false).await.unwrap();
    let _ = anonymous.write_all(b"{\"request\":\"cluster_status.1\"}\n").await;
    assert!(anonymous.read(&mut [0; 1]).await.is_err(), "a client without a certificate gets an answer");

    let stranger = Machine::new(node);
    let (other, own) = (stranger.dir.path().join("other"), stranger.dir.path());
    cluster_certificates(&other, &["node-0".to_owned()]).unwrap();
    std::fs::copy(other.join("ca.key"), own.join("ca.key")).unwrap();
    let [ours, theirs] = [ca, other.join("ca.pem")].map(|path| std::fs::read_to_string(path).unwrap());
    // First the node refuses the command, which trusts both CAs. Then the command refuses the node.
    for (bundle, why) in
        [(ours + &theirs, "the node is not responding"), (theirs, "invalid peer certificate")]
    {
        std::fs::write(own.join("ca.pem"), bundle).unwrap();
        let mut list = stranger.command("user list");
        // Without `--server`, this would be a single server whose store can be opened.
        let text = expect(1, list.env("ALTHING__CLUSTER__ENABLED", "false")).await;
        assert!(text.contains(why) && text.contains("must belong to this cluster"), "{text}");
    }
    assert!(!own.join("data").exists());

    let mut byte = [0; 1];
    let closed = tokio::time::timeout(std::time::Duration::from_secs(60), silent.read(&mut byte)).await;
    assert_eq!(closed.expect("a connection without a handshake stays open").unwrap_or(0), 0);
}

#[tokio::test]
async fn backup_and_restore_work_through_the_port_also_after_an_interrupted_restore() {
    let alice = Account::fresh("alice");
    let mut old = prepare(1).await;
    old.start_all().await.unwrap();
    register_at(&old.endpoint(0), &alice).await.unwrap();
    let first = Machine::new(old.node(0));
    first.expect(0, "backup --keep 7 backups").await;
    let backup = std::fs::read_dir(first.dir.path().join("backups")).unwrap().next().unwrap().unwrap().path();
    let begun = admin::ask(&old.node(0).setup().data(), &json!({"request": "backup_begin.1", "id": 1}))
        .await
        .unwrap();
    drop(old);

    let mut new = prepare(3).await;
    new.start_all().await.unwrap();
    let begin = json!({"request": "restore_begin.1", "id": 1, "head": begun["head"]});
    while admin::ask(&new.node(0).setup().data(), &begin).await.unwrap()["changed"] != true {
        tokio::time::sleep(POLL).await;
    }
    let second = Machine::new(new.node(0));
    let text = second.expect(1, "user show nobody@localhost").await;
    assert!(text.contains("restor"), "{text}");
    expect(0, second.command("restore -").stdin(std::fs::File::open(backup).unwrap())).await;
    new.node_mut(2).until_ready().await.unwrap();
    connect(&new.endpoint(2), &alice, "phone").await.unwrap();
    assert_eq!(second.expect(0, "user list").await.trim(), alice.bare(DOMAIN));
}

#[tokio::test]
async fn check_chat_waits_for_a_new_cluster_and_leaves_no_account() {
    let mut cluster = prepare(3).await;
    let machine = Machine::new(cluster.node(0));
    let mut check = machine.command("check chat").stdout(Stdio::piped()).spawn().unwrap();
    let mut output = BufReader::new(check.stdout.take().unwrap());
    let mut text = String::new();
    cluster.node_mut(0).spawn().unwrap();
    output.read_line(&mut text).await.unwrap();
    assert!(text.starts_with("waiting"), "{text}");
    cluster.start_all().await.unwrap();
    output.read_to_string(&mut text).await.unwrap();
    assert!(check.wait().await.unwrap().success(), "{text}");
    assert!(["created", "STARTTLS", "arrived", "deleted"].iter().all(|word| text.contains(word)), "{text}");

    let other = cluster.node(1).setup().address;
    assert!(machine.expect(0, &format!("check chat --connect {other}:5223")).await.contains("direct TLS"));
    let (code, text) = cluster.node(2).run(&["check", "chat"]).await.unwrap();
    assert_eq!(code, 0, "{text}");

    let closed = format!("check chat --connect {other}:5224");
    let text = machine.expect(1, &format!("{closed} --timeout 0")).await;
    assert!(text.contains("clients cannot connect") && text.contains("deleted"), "{text}");

    let mut check = machine.command(&closed).stdout(Stdio::piped()).stderr(Stdio::null()).spawn().unwrap();
    let mut lines = BufReader::new(check.stdout.take().unwrap()).lines();
    while !lines.next_line().await.unwrap().unwrap().contains("created") {}
    expect(0, Command::new("kill").arg(check.id().unwrap().to_string())).await;
    assert_eq!(check.wait().await.unwrap().code(), Some(1));

    let certificates = machine.dir.path().join("other");
    client_certificates(&certificates).unwrap();
    std::fs::copy(certificates.join("server.pem"), machine.dir.path().join("server.pem")).unwrap();
    let text = machine.expect(1, "check chat --timeout 0").await;
    assert!(text.contains("not the one in tls.certificate"), "{text}");
    assert_eq!(machine.expect(0, "user list").await, "");
}

#[tokio::test]
async fn check_chat_passes_from_the_network_of_a_load_balancer() {
    let node = TestNode::start("[listen]\nproxy_protocol = ['127.0.0.0/8']").await.unwrap();
    let (code, text) = node.run(&["check", "chat", "--timeout", "0"]).await.unwrap();
    assert_eq!(code, 0, "{text}");
}
