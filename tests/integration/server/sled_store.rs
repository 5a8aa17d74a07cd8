//! A server whose data is in sled, as earlier releases kept it with `storage.engine = "sled"`, needs no step by its operator.

#![allow(clippy::unwrap_used, reason = "the whole file is a test")]

use std::path::Path;

use althing_tests::login::{Account, connect, register_at};
use althing_tests::node::TestNode;

/// Moves the rows of a stopped server into a sled store of release 0.9.0.
fn move_to_sled(data: &Path) {
    {
        let source = fjall::Database::builder(data.join("store-fjall")).open().unwrap();
        let target = sled::Config::new().path(data.join("store")).flush_every_ms(None).open().unwrap();
        let rows = target.open_tree("rows").unwrap();
        for row in source.keyspace("rows", fjall::KeyspaceCreateOptions::default).unwrap().iter() {
            let (key, value) = row.into_inner().unwrap();
            rows.insert(&*key, &*value).unwrap();
        }
        target.insert("format", &8_u32.to_be_bytes()).unwrap();
        target.flush().unwrap();
    }
    std::fs::remove_dir_all(data.join("store-fjall")).unwrap();
}

/// A stopped server with a sled store, and its account.
async fn stopped_server() -> (TestNode, Account) {
    let mut node = TestNode::start("[storage]\nengine = \"sled\"\n").await.unwrap();
    let account = Account::fresh("alice");
    register_at(&node.endpoint(), &account).await.unwrap();
    assert!(node.terminate().await.unwrap());
    move_to_sled(&node.setup().data());
    (node, account)
}

#[tokio::test]
async fn a_server_converts_its_store_and_warns_about_the_setting() {
    let (mut node, account) = stopped_server().await;
    node.restart().await.unwrap();

    connect(&node.endpoint(), &account, "phone").await.unwrap();
    node.until_logged(&["the store now uses fjall"]).await.unwrap();
    node.until_logged(&["storage.engine", "converted to fjall"]).await.unwrap();
    assert!(node.setup().data().join("store-sled.old").exists());
}

#[tokio::test]
async fn a_command_finds_the_accounts_of_a_stopped_server() {
    let (mut node, account) = stopped_server().await;
    let (code, output) = node.run(&["user", "list"]).await.unwrap();
    assert!(code == 0 && output.contains(&account.user), "{output}");

    node.restart().await.unwrap();
    connect(&node.endpoint(), &account, "phone").await.unwrap();
}
