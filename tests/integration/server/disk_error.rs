//! If the store cannot write, the node stops and logs the reason. After a restart it works again, so nobody has to kill
//! the old process.

#![allow(clippy::unwrap_used, reason = "the whole file is a test")]

use althing_tests::login::{Account, connect, register_at};
use althing_tests::node::TestNode;
use althing_tests::random;

/// fjall begins a new file after 64 MiB.
const PHOTO_BYTES: usize = 100_000;
const TRIES: usize = 1_000;

#[tokio::test]
async fn a_node_that_gets_no_more_files_ends_with_an_error_and_serves_again() {
    let mut node = TestNode::start("[storage]\nengine = \"fjall\"\n").await.unwrap();
    let endpoint = node.endpoint();
    let account = Account::fresh("alice");
    register_at(&endpoint, &account).await.unwrap();
    let mut client = connect(&endpoint, &account, "phone").await.unwrap();
    let vcard = |photo: &str| {
        format!(
            "<vCard xmlns='vcard-temp'><PHOTO><TYPE>image/png</TYPE><BINVAL>{photo}</BINVAL></PHOTO></vCard>"
        )
    };
    node.refuse_files().unwrap();
    let (mut answered, bulk) = (None, random::hex(PHOTO_BYTES));
    for number in 0..TRIES {
        let photo = format!("{number:08}{bulk}");
        match client.iq("set", None, &vcard(&photo)).await {
            Ok(answer) if answer.attr("type") == Some("result") => answered = Some(photo),
            _ => break,
        }
    }
    assert_eq!(node.ended().await.unwrap(), Some(1), "the node reported success");
    let log = node.log();
    assert!(log.contains("Too many open files"), "{log}");
    let last = log.lines().last().unwrap_or_default();
    assert!(last.contains("cannot write") && last.contains("store-fjall"), "{last}");

    node.restart().await.unwrap();
    let mut client = connect(&endpoint, &account, "phone").await.unwrap();
    let found = String::from(&client.iq("get", None, "<vCard xmlns='vcard-temp'/>").await.unwrap());
    assert!(answered.is_none_or(|photo| found.contains(&photo)), "an answered photo is lost: {found:.200}");
    // Writing works too.
    let answer = client.iq("set", None, &vcard(&bulk)).await.unwrap();
    assert_eq!(answer.attr("type"), Some("result"));
}
