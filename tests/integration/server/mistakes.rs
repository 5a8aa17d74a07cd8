//! `check-config`, `run`, `reload` and `user` report mistakes of the operator, with a solution.

#![allow(clippy::unwrap_used, clippy::expect_used, reason = "the whole file is a test")]

use std::fs;
use std::process::Stdio;

use althing_tests::cluster::TestCluster;
use althing_tests::node::TestNode;
use althing_tests::postgres::skip_unless_embedded;
use althing_tests::setup::binary;

/// Runs `althing` with the node's configuration and a password on standard input. Returns the exit code and the output.
/// Fails if the command does not end, because the node serves.
async fn althing(node: &TestNode, arguments: &[&str]) -> (i32, String) {
    let mut command = tokio::process::Command::new(binary().unwrap());
    command.args(arguments).arg("--config").arg(node.setup().file()).kill_on_drop(true);
    let input = node.setup().directory.join("password");
    fs::write(&input, "a password\n").unwrap();
    command.stdin(Stdio::from(fs::File::open(input).unwrap()));
    let ended = tokio::time::timeout(std::time::Duration::from_secs(60), command.output());
    let output = ended.await.expect("it refuses").unwrap();
    (output.status.code().unwrap(), String::from_utf8([output.stdout, output.stderr].concat()).unwrap())
}

const ADD: &[&str] = &["user", "add", "eve@localhost", "--password-stdin"];
const ALONE: &str = "[cluster]\nenabled = false\n";

/// Otherwise, changes that the node makes on its own would remain when it belongs to the cluster again.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_directory_of_a_cluster_is_no_single_nodes_and_the_other_way_round() {
    if skip_unless_embedded("rows in the data directory") {
        return;
    }
    let mut cluster = TestCluster::start(1, "").await.unwrap();
    let node = cluster.node_mut(0);
    assert_eq!(althing(node, ADD).await.0, 0);
    node.terminate().await.unwrap();
    node.rewrite(ALONE).unwrap();
    for command in [&["run"][..], ADD, &["user", "list"]] {
        let (code, output) = althing(node, command).await;
        assert_eq!(code, 1, "{output}");
        let data = node.setup().data().display().to_string();
        assert!(output.contains(&format!("{data} belongs to a node of cluster ")), "{output}");
        assert!(output.contains("set cluster.enabled = true"), "{output}");
    }
    node.rewrite("").unwrap();
    node.restart().await.unwrap();
    assert_eq!(althing(node, &["user", "list"]).await.1, "eve@localhost\n");

    // After the node was removed from the cluster, its data can be used by a single node.
    node.terminate().await.unwrap();
    let (logs, moved) = (node.setup().data().join("cluster"), node.setup().directory.join("away"));
    fs::rename(&logs, &moved).unwrap();
    node.rewrite(ALONE).unwrap();
    assert_eq!(althing(node, &["user", "list"]).await.1, "eve@localhost\n");
    node.restart().await.unwrap();
    node.terminate().await.unwrap();
    node.rewrite("").unwrap();
    fs::rename(&moved, &logs).unwrap();
    let (code, output) = althing(node, &["run"]).await;
    assert_eq!(code, 1, "{output}");
    assert!(output.contains("data from a single server"), "{output}");
    assert!(
        output.contains("an empty node.data_dir, or move ") && output.contains("cluster.enabled = false"),
        "{output}"
    );

    // Without the logs of its old cluster, it can found a new one.
    fs::remove_dir_all(&logs).unwrap();
    node.spawn().unwrap();
    node.until_cluster_init().await.unwrap();
    node.until_ready().await.unwrap();
    assert_eq!(althing(node, &["user", "list"]).await.1, "eve@localhost\n");
}

#[tokio::test]
async fn a_domain_that_the_certificate_is_not_for_is_named() {
    let mut node = TestNode::start("[xmpp]\ndomains = [\"localhost\", \"chat.example\"]\n").await.unwrap();
    let warning = "tls.certificate does not cover chat.example: ";
    for command in ["check-config", "reload"] {
        let (code, output) = althing(&node, &[command]).await;
        assert_eq!((code, output.contains(warning)), (0, true), "{output}");
    }
    let uncovered = "uncovered=[\"chat.example\"]";
    let log = node.until_logged_times(uncovered, 2).await.unwrap();
    assert_eq!(log.matches(uncovered).count(), 2, "at the start, and at the reload");
    node.rewrite("").unwrap();
    let (_, output) = althing(&node, &["check-config"]).await;
    assert!(!output.contains("warning"), "{output}");
}

/// The node starts all the same, since the rest of the service works.
#[tokio::test]
async fn settings_that_do_not_have_their_effect_are_named() {
    let turn = "[[services.external]]\ntype = 'turn'\nhost = 'turn.example'\nport = 5349\nsecret = 's'\n";
    for (overlay, warning) in [
        ("web.websocket_url = 'wss://chat.example/ws'".to_owned(), "so users cannot upload files"),
        (
            "upload.url = 'https://files.example'\nlisten = { web = [], web_tls = [] }".to_owned(),
            "upload.url: is set, but this node has no listener",
        ),
        (format!("{turn}transport = 'tls'"), "which clients ignore"),
    ] {
        let node = TestNode::start(&overlay).await.unwrap();
        for command in ["check-config", "reload"] {
            let (code, output) = althing(&node, &[command]).await;
            let is_named = output.lines().any(|line| line.starts_with("warning: ") && line.contains(warning));
            assert_eq!((code, is_named), (0, true), "{command}: {output}");
        }
        let log = node.until_logged_times(warning, 2).await.unwrap();
        assert_eq!(log.matches(warning).count(), 2, "at the start, and at the reload");
    }
}

#[tokio::test]
async fn a_missing_file_with_a_secret_is_found_before_the_start() {
    let mut node = TestNode::start("").await.unwrap();
    for overlay in [
        "[upload]\nbucket_url = 'https://s3.example/a'\nbucket_key_id = 'a'\nbucket_secret_file = 'absent'",
        "[[services.external]]\ntype = 'turn'\nhost = 'turn.example'\nsecret_file = 'absent'",
        "[[components.external]]\ndomain = 'irc.localhost'\nsecret_file = 'absent'",
    ] {
        node.rewrite(overlay).unwrap();
        let (code, output) = althing(&node, &["check-config"]).await;
        assert_eq!((code, output.contains("absent cannot be read")), (1, true), "{output}");
    }
}

#[tokio::test]
async fn a_log_filter_that_would_log_nothing_is_refused() {
    let mut node = TestNode::start("").await.unwrap();
    node.rewrite("[log]\nfilter = \"verbose\"\n").unwrap();
    for command in ["check-config", "reload", "run"] {
        let (code, output) = althing(&node, &[command]).await;
        assert_eq!(code, 1, "{command}: {output}");
        assert!(
            output.contains("log.filter: is not a valid filter: \"verbose\" is neither a level"),
            "{command}: {output}"
        );
    }
}

/// Notepad and PowerShell write such files.
#[tokio::test]
async fn a_configuration_in_another_encoding_is_named() {
    let node = TestNode::start("").await.unwrap();
    let file = node.setup().file();
    let text = fs::read_to_string(&file).unwrap();
    let windows = format!("\u{feff}{}", text.replace('\n', "\r\n"));
    fs::write(&file, &windows).unwrap();
    assert_eq!(althing(&node, &["reload"]).await.0, 0);
    let utf16: Vec<u8> = windows.encode_utf16().flat_map(u16::to_le_bytes).collect();
    fs::write(&file, &utf16).unwrap();
    assert_eq!(althing(&node, &["reload"]).await.0, 0);
    for (bytes, why) in [
        (utf16[2..].to_vec(), "it is UTF-16 without a byte order mark: save the file as UTF-8"),
        ([b"# one\n# M\xfcnchen\n", text.as_bytes()].concat(), "line 2 is not UTF-8: save the file as UTF-8"),
    ] {
        fs::write(&file, bytes).unwrap();
        for command in ["check-config", "reload"] {
            let (code, output) = althing(&node, &[command]).await;
            assert_eq!((code, output.contains(why)), (1, true), "{command}: {output}");
        }
    }
}
