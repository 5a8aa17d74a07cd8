//! Changed certificate files are taken up without a command, and nodes with the key of the CA need no files of their own.

#![allow(clippy::unwrap_used, reason = "the whole file is a test")]

use std::fs;
use std::os::unix::fs::symlink;
use std::path::Path;

use althing_tests::client::Security;
use althing_tests::cluster::TestCluster;
use althing_tests::endpoint::Endpoint;
use althing_tests::login::{Account, authenticated, newcomer, register_at};
use althing_tests::node::TestNode;
use althing_tests::setup::{binary, cluster_certificates, run_cert};
use althing_tests::websocket;
use rustls_pki_types::CertificateDer;
use rustls_pki_types::pem::PemObject;

const CLIENT_EXPIRY: &str = "althing_tls_certificate_expiry_timestamp_seconds";
const NODE_EXPIRY: &str = "althing_cluster_certificate_expiry_timestamp_seconds";

/// Unlike those of the test authority, these certificates expire at a time that depends on their creation.
fn dev_certificates(directory: &Path) {
    run_cert(&["dev", "--domain", "localhost"], directory).unwrap();
}

fn expiry(certificate: &Path) -> f64 {
    let der = CertificateDer::from_pem_file(certificate).unwrap();
    x509_parser::parse_x509_certificate(&der).unwrap().1.validity().not_after.timestamp() as f64
}

/// Checks that each listener shows a certificate of the CA in `directory`.
async fn assert_served(node: &TestNode, account: &Account, directory: &Path) {
    let endpoint = Endpoint { authority: directory.join("ca.pem"), ..node.endpoint() };
    for security in [Security::StartTls, Security::DirectTls] {
        authenticated(&endpoint, account, security).await.unwrap();
    }
    websocket::connect(&endpoint, true).await.unwrap();
    let components = tokio::net::TcpStream::connect(endpoint.components_tls.unwrap()).await.unwrap();
    let versions = althing_tests::tls::Versions::Any;
    althing_tests::tls::handshake(components, &endpoint.domain, &endpoint.authority, versions, false)
        .await
        .unwrap();
}

/// Points the link `..data` of `secret` to another directory in one step, as Kubernetes does.
fn swap(secret: &Path, to: &Path) {
    symlink(to, secret.join("..data_tmp")).unwrap();
    fs::rename(secret.join("..data_tmp"), secret.join("..data")).unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn t15_a_certificate_for_clients_is_replaced_without_a_command() {
    const REPLACED: &str = "certificate for clients replaced";
    let [secret, first, second, third] = [(); 4].map(|()| tempfile::tempdir().unwrap());
    let (secret, first, second, third) = (secret.path(), first.path(), second.path(), third.path());
    dev_certificates(first);
    swap(secret, first);
    symlink("..data/server.pem", secret.join("tls.crt")).unwrap();
    symlink("..data/server.key", secret.join("tls.key")).unwrap();
    let overlay = format!("[tls]\ncertificate = \"{0}/tls.crt\"\nkey = \"{0}/tls.key\"\n", secret.display());
    let node = TestNode::start(&overlay).await.unwrap();
    let (endpoint, alice) =
        (Endpoint { authority: first.join("ca.pem"), ..node.endpoint() }, Account::fresh("alice"));
    register_at(&endpoint, &alice).await.unwrap();
    let mut stays = newcomer(&endpoint, "bob").await.unwrap();

    // More than once: a watch on the first directory would miss the second change.
    for (count, directory) in [(1, second), (2, third)] {
        dev_certificates(directory);
        swap(secret, directory);
        node.until_logged_times(REPLACED, count).await.unwrap();
        assert_served(&node, &alice, directory).await;
        let expected = expiry(&directory.join("server.pem"));
        node.until_metric(CLIENT_EXPIRY, |time| time == expected).await.unwrap();
    }

    // The certificate comes before its key.
    fs::copy(first.join("server.pem"), third.join("server.pem")).unwrap();
    node.until_logged(&["not replaced: the old one stays", "the key belongs to a different certificate"])
        .await
        .unwrap();
    assert_served(&node, &alice, third).await;
    fs::copy(first.join("server.key"), third.join("server.key")).unwrap();
    node.until_logged_times(REPLACED, 3).await.unwrap();
    assert_served(&node, &alice, first).await;
    assert_eq!(node.log().matches("not replaced").count(), 1);
    stays.ping().await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn nodes_change_to_another_ca_while_they_run() {
    const REPLACED: &str = "certificate for other nodes replaced";
    let mut cluster = TestCluster::start(2, "").await.unwrap();
    let old = cluster.node(0).setup().cluster.clone().unwrap().certificates;
    let new = tempfile::tempdir().unwrap();
    cluster_certificates(new.path(), &["node-0".to_owned(), "node-1".to_owned()]).unwrap();
    let copy = |file: &str| fs::copy(new.path().join(file), old.join(file)).unwrap();
    for file in ["node-0.pem", "node-0.key", "node-1.pem", "node-1.key"] {
        copy(file);
    }
    cluster
        .node(0)
        .until_logged(&["the old one stays", "is not signed by the CA in cluster.ca"])
        .await
        .unwrap();
    copy("ca.pem");
    cluster.node(0).until_logged_times(REPLACED, 1).await.unwrap();
    let expected = expiry(&new.path().join("node-0.pem"));
    cluster.node(0).until_metric(NODE_EXPIRY, |time| time == expected).await.unwrap();

    // The restarted node knows only the new CA. Links go in both directions.
    cluster.node_mut(1).terminate().await.unwrap();
    cluster.start_all().await.unwrap();
    newcomer(&cluster.endpoint(1), "alice").await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn one_secret_serves_all_nodes() {
    let mut cluster = TestCluster::prepare(2, "").await.unwrap();
    let secret = tempfile::tempdir().unwrap();
    let made = std::process::Command::new(binary().unwrap())
        .args(["cert", "cluster", "--dir"])
        .arg(secret.path())
        .output();
    assert!(String::from_utf8(made.unwrap().stdout).unwrap().contains("(cluster.ca_key)"));
    for node in cluster.nodes_mut() {
        let file = node.setup().file();
        let mut config: toml::Table = fs::read_to_string(&file).unwrap().parse().unwrap();
        let section = config["cluster"].as_table_mut().unwrap();
        section.retain(|key, _| key != "certificate" && key != "key");
        for (key, name) in [("ca", "ca.pem"), ("ca_key", "ca.key")] {
            section.insert(key.to_owned(), secret.path().join(name).display().to_string().into());
        }
        fs::write(file, config.to_string()).unwrap();
    }
    cluster.start_all().await.unwrap();
    newcomer(&cluster.endpoint(1), "alice").await.unwrap();
    let now = std::time::UNIX_EPOCH.elapsed().unwrap().as_secs_f64();
    cluster
        .node(1)
        .until_metric(NODE_EXPIRY, |time| ((time - now) / 86_400.0).round() == 90.0)
        .await
        .unwrap();
    assert_eq!(fs::read_dir(secret.path()).unwrap().count(), 2);
}
