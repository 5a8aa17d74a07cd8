//! Creates a backup of a cluster while messages are sent, and restores it in a new cluster. The new cluster has all
//! data that was acknowledged before the backup began.

#![allow(clippy::unwrap_used, clippy::expect_used, reason = "the whole file is a test")]

mod bucket;

use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::Output;
use std::time::Duration;

use althing_tests::cluster::TestCluster;
use althing_tests::friends::{add_contact, roster};
use althing_tests::login::{Account, connect, newcomer, register_at};
use althing_tests::node::TestNode;
use althing_tests::offline::{Writer, take};
use althing_tests::setup::binary;
use althing_tests::upload::{MIB, get, put, slot};
use anyhow::{Context, Result, ensure};

/// Maximum time for an answer.
const TIMEOUT: Duration = Duration::from_mins(1);

/// Number of messages that are acknowledged before the backup begins.
const BEFORE: usize = 60;
/// Stays within the quota for offline messages from one stranger, however long the backup takes.
const MAX_WRITTEN: usize = 190;

async fn althing(node: &TestNode, command: &str, more: &[&str]) -> Result<Output> {
    let mut run = tokio::process::Command::new(binary()?);
    run.arg(command).arg("--config").arg(node.setup().file()).args(more);
    Ok(run.output().await?)
}

fn text_of(output: &Output) -> String {
    String::from_utf8_lossy(&[&output.stdout[..], &output.stderr[..]].concat()).into_owned()
}

/// Number of messages in the archive of an account.
async fn archived(node: &TestNode, account: &Account) -> Result<usize> {
    let mut owner = connect(&node.endpoint(), account, "archive").await?;
    let ask = "<query xmlns='urn:xmpp:mam:2'><set xmlns='http://jabber.org/protocol/rsm'><max>0</max></set></query>";
    let answer = owner.iq("set", None, ask).await?;
    let text = String::from(&answer);
    let count = text.split("<count>").nth(1).and_then(|rest| rest.split('<').next()).context("no count")?;
    Ok(count.parse()?)
}

async fn refused(node: &TestNode, file: &Path, why: &str) -> Result<()> {
    let output = althing(node, "restore", &[file.to_str().context("no text")?]).await?;
    let text = text_of(&output);
    ensure!(output.status.code() == Some(1) && text.contains(why), "{text}");
    Ok(())
}

#[tokio::test]
async fn a_backup_of_a_cluster_that_writes_is_restored_into_a_new_one() {
    let keep = tempfile::tempdir().unwrap();
    let file = keep.path().join("backup");
    let name = file.to_str().unwrap();
    let (alice, bob) = (Account::fresh("alice"), Account::fresh("bob"));
    let mut written = BEFORE;
    let (before, contacts) = {
        let cluster = TestCluster::start(3, "").await.unwrap();
        register_at(&cluster.endpoint(0), &bob).await.unwrap();
        register_at(&cluster.endpoint(0), &alice).await.unwrap();
        let mut writer = connect(&cluster.endpoint(1), &alice, "phone").await.unwrap();
        add_contact(&mut writer, "romeo@example.net", "name='Romeo'/>").await.unwrap();
        let contacts = roster(&mut writer).await.unwrap();
        let mut writer = Writer::with(writer).await.unwrap();
        let to = bob.bare(writer.client.domain());
        writer.write(&to, 0..BEFORE).await.unwrap();
        // A backup that fails because the disk is full does not prevent later ones.
        let mut full = tokio::process::Command::new(binary().unwrap());
        full.args(["backup", "-", "--config"]).arg(cluster.node(2).setup().file());
        full.stdout(std::fs::File::create("/dev/full").unwrap()).stderr(std::process::Stdio::piped());
        let full = full.spawn().unwrap().wait_with_output().await.unwrap();
        assert!(!full.status.success() && text_of(&full).contains("cannot be written"), "{}", text_of(&full));
        // Messages are sent while the backup is created.
        let arguments = [name];
        let mut backup = std::pin::pin!(althing(cluster.node(2), "backup", &arguments));
        let made = loop {
            if written >= MAX_WRITTEN {
                break backup.await.unwrap();
            }
            let from = written;
            written += 5;
            let wrote = writer.write(&to, from..written);
            tokio::select! {
                biased;
                made = &mut backup => break made.unwrap(),
                wrote = wrote => wrote.unwrap(),
            }
        };
        let text = text_of(&made);
        assert!(made.status.success(), "{text}");
        assert_eq!(text.contains("of the store group"), cluster.node(2).setup().database.is_none(), "{text}");
        assert_eq!(std::fs::metadata(&file).unwrap().permissions().mode() & 0o777, 0o600);
        let again = althing(cluster.node(2), "backup", &[name]).await.unwrap();
        assert!(!again.status.success() && text_of(&again).contains("Use --replace"), "{}", text_of(&again));
        refused(cluster.node(0), &file, "the server has accounts").await.unwrap();
        (archived(cluster.node(0), &alice).await.unwrap(), contacts)
    };

    let mut cluster = TestCluster::start(3, "").await.unwrap();
    // Errors in the file are detected before any data is changed.
    let bytes = std::fs::read(&file).unwrap();
    let damaged = keep.path().join("damaged");
    for (what, why) in [
        (bytes[..bytes.len() / 2].to_vec(), "is truncated"),
        (b"something else".to_vec(), "not an Althing backup"),
        ([&bytes[..bytes.len() - 200], &[0], &bytes[bytes.len() - 199..]].concat(), "damaged"),
        ([&bytes[..18], &[9], &bytes[19..]].concat(), "and this release"),
    ] {
        std::fs::write(&damaged, what).unwrap();
        refused(cluster.node(1), &damaged, why).await.unwrap();
    }
    newcomer_is_refused_nothing(&cluster).await;
    drop(cluster);

    cluster = TestCluster::start(3, "").await.unwrap();
    // Reads the backup from standard input, as in a container, which only has the files in its volume.
    let mut restore = tokio::process::Command::new(binary().unwrap());
    restore.args(["restore", "-", "--config"]).arg(cluster.node(1).setup().file());
    let restored = restore.stdin(std::fs::File::open(&file).unwrap()).output().await.unwrap();
    assert!(restored.status.success(), "{}", text_of(&restored));
    // The nodes report that they are ready after their next check.
    for index in 0..3 {
        cluster.node_mut(index).until_ready().await.unwrap();
    }
    let wrong = Account { password: "wrong".to_owned(), ..alice.clone() };
    assert!(connect(&cluster.endpoint(0), &wrong, "phone").await.is_err());
    let mut owner = connect(&cluster.endpoint(0), &alice, "phone").await.unwrap();
    assert_eq!(roster(&mut owner).await.unwrap(), contacts);
    let kept = archived(cluster.node(2), &alice).await.unwrap();
    assert!((BEFORE..=before).contains(&kept), "{kept} of {before}");
    // The backup contains the state of one moment: both archives have the same number of messages.
    assert_eq!(archived(cluster.node(0), &bob).await.unwrap(), kept);
    take(&cluster.node(0).endpoint(), &bob, kept, TIMEOUT).await.unwrap();
    newcomer(&cluster.endpoint(1), "carol").await.unwrap();
}

#[tokio::test]
async fn uploaded_files_come_back_with_a_backup() {
    let keep = tempfile::tempdir().unwrap();
    let path = |name: &str| keep.path().join(name).to_str().unwrap().to_owned();
    let succeeds = async |node: &TestNode, command: &str, more: &[&str]| {
        let output = althing(node, command, more).await.unwrap();
        assert!(output.status.success(), "{}", text_of(&output));
        text_of(&output)
    };
    let old = TestNode::start("").await.unwrap();
    let mut alice = newcomer(&old.endpoint(), "alice").await.unwrap();
    let mut files = Vec::new();
    for size in [1, MIB, 2 * MIB + 5, 7] {
        let file = slot(&mut alice, size).await;
        assert_eq!(put(&old.endpoint(), &file, size, || ()).await, 201);
        files.push((file, size));
    }
    let (lost, _) = files.pop().unwrap();
    std::fs::remove_file(lost.copy_at(&old)).unwrap();
    let text = succeeds(&old, "backup", &[&path("one"), "--no-files"]).await;
    assert!(text.contains("not in the backup: 4 uploaded files (--no-files)"), "{text}");
    std::fs::copy(path("one"), path("small")).unwrap();
    let text = succeeds(&old, "backup", &[&path("one"), "--replace"]).await;
    assert!(
        text.contains("rows, 3 uploaded files") && text.contains("1 uploaded file (already lost"),
        "{text}"
    );

    let dated =
        || std::fs::read_dir(path("folder")).unwrap().map(|entry| entry.unwrap().path()).collect::<Vec<_>>();
    succeeds(&old, "backup", &[&path("folder"), "--keep", "1"]).await;
    let first = dated();
    succeeds(&old, "backup", &[&path("folder"), "--keep", "1"]).await;
    let second = dated();
    assert!(second.len() == 1 && second != first, "{second:?}");
    // A backup that lacks a file which it may get later takes the place of no other.
    std::fs::create_dir(lost.copy_at(&old)).unwrap();
    for more in [&[&path("folder"), "--keep", "1"][..], &[&path("one"), "--replace"]] {
        let output = althing(&old, "backup", more).await.unwrap();
        assert!(
            !output.status.success() && text_of(&output).contains("1 uploaded file cannot be read"),
            "{}",
            text_of(&output)
        );
    }
    assert!(second[0].exists());

    for (backup, status) in [("one", 200), ("small", 404)] {
        let new = TestNode::start("").await.unwrap();
        succeeds(&new, "restore", &[&path(backup)]).await;
        for (file, size) in &files {
            let found = get(&new.endpoint(), file).await;
            assert_eq!(found, (status, (status == 200).then_some(*size)));
        }
        assert_eq!(get(&new.endpoint(), &lost).await.0, 404);
    }
}

/// After a refused restore, accounts can be created as before.
async fn newcomer_is_refused_nothing(cluster: &TestCluster) {
    newcomer(&cluster.endpoint(2), "carol").await.unwrap();
}
