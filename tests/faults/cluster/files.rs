//! Uploaded files in a cluster: their copies are made again, leave a node without a replica, and are in backups.

#![allow(clippy::unwrap_used, reason = "the whole file is a test")]

use std::time::Duration;

use althing_tests::client::Client;
use althing_tests::cluster::TestCluster;
use althing_tests::deadline::within_time;
use althing_tests::login::{Account, connect, newcomer, register_at};
use althing_tests::node::TestNode;
use althing_tests::skip::skip;
use althing_tests::upload::{MIB, Slot, get, get_during, piece, put, slot};

const SIZE: u64 = MIB + 5;

/// Time limit for work in the background.
const TIMEOUT: Duration = Duration::from_secs(90);

async fn until(what: &str, condition: impl AsyncFn() -> bool) {
    let met = async {
        while !condition().await {
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
        Ok(())
    };
    within_time(TIMEOUT, what, met).await.unwrap();
}

async fn upload(client: &mut Client, node: &TestNode) -> Slot {
    let file = slot(client, SIZE).await;
    assert_eq!(put(&node.endpoint(), &file, SIZE, || ()).await, 201);
    file
}

fn has(node: &TestNode, file: &Slot) -> bool {
    let path = file.copy_at(node);
    path.metadata().is_ok_and(|found| found.len() == SIZE)
        && std::fs::read(path).is_ok_and(|found| found == piece(0, found.len()))
}

async fn althing(node: &TestNode, arguments: &[&str]) -> String {
    let (code, output) = node.run(arguments).await.unwrap();
    assert_eq!(code, 0, "{output}");
    output
}

/// Starts four nodes. Returns them with the indexes of the replicas and of the node without one.
async fn with_a_spare(overlay: &str) -> (TestCluster, Vec<usize>, usize) {
    let mut cluster = TestCluster::founded(4, overlay).await.unwrap();
    cluster.start_all().await.unwrap();
    (cluster, vec![0, 1, 2], 3)
}

#[tokio::test]
async fn a_node_gets_the_copies_that_it_has_missed_or_lost() {
    let mut cluster = TestCluster::start(3, "").await.unwrap();
    let (endpoint, leaver) = (cluster.endpoint(0), Account::fresh("bob"));
    let mut alice = newcomer(&endpoint, "alice").await.unwrap();
    register_at(&endpoint, &leaver).await.unwrap();
    let mut bob = connect(&endpoint, &leaver, "phone").await.unwrap();
    let (cut, lost) = (upload(&mut alice, cluster.node(2)).await, upload(&mut alice, cluster.node(2)).await);
    let deleted = upload(&mut bob, cluster.node(0)).await;
    let everywhere = |cluster: &TestCluster, file: &Slot| (0..3).all(|index| has(cluster.node(index), file));
    until("three copies", async || [&cut, &lost, &deleted].iter().all(|file| everywhere(&cluster, file)))
        .await;

    cluster.node_mut(2).terminate().await.unwrap();
    cluster.until_settled().await.unwrap();
    let missed = upload(&mut alice, cluster.node(0)).await;
    assert!(has(cluster.node(0), &missed) && has(cluster.node(1), &missed));
    althing(cluster.node(0), &["user", "delete", &leaver.bare(bob.domain())]).await;
    std::fs::remove_file(deleted.copy_at(cluster.node(2))).unwrap();
    std::fs::write(cut.copy_at(cluster.node(2)), piece(0, 1000)).unwrap();
    (0..3).for_each(|index| std::fs::remove_file(lost.copy_at(cluster.node(index))).unwrap());
    cluster.start_all().await.unwrap();
    assert_eq!(get(&cluster.endpoint(2), &cut).await, (200, Some(SIZE)));
    until("the repair", async || everywhere(&cluster, &missed) && everywhere(&cluster, &cut)).await;
    let shows = async |name, value| cluster.metric(2, name).await.unwrap() == value;
    until("the metrics", async || {
        shows("althing_files_unavailable", 1.0).await && shows("althing_file_copies_missing", 0.0).await
    })
    .await;
    assert!(!deleted.copy_at(cluster.node(2)).exists());

    // The node comes back with an empty disk, and so with another ID.
    cluster.node_mut(2).kill().unwrap();
    std::fs::remove_dir_all(cluster.node(2).setup().data()).unwrap();
    cluster.node_mut(2).spawn().unwrap();
    until("the copies on a new disk", async || everywhere(&cluster, &missed) && everywhere(&cluster, &cut))
        .await;
}

#[tokio::test]
async fn a_download_goes_on_when_its_copy_is_gone() {
    let cluster = TestCluster::start(3, "").await.unwrap();
    let mut alice = newcomer(&cluster.endpoint(0), "alice").await.unwrap();
    // More than the buffers of the sockets take.
    let size = 40 * MIB;
    let file = slot(&mut alice, size).await;
    assert_eq!(put(&cluster.endpoint(0), &file, size, || ()).await, 201);
    let remove = || std::fs::remove_file(file.copy_at(cluster.node(0))).unwrap();
    assert_eq!(get_during(&cluster.endpoint(0), &file, remove).await, (200, Some(size)));
    until("a new copy", async || file.copy_at(cluster.node(0)).exists()).await;
}

#[tokio::test]
async fn an_upload_is_refused_unless_a_majority_stores_it() {
    let cluster = TestCluster::start(3, "").await.unwrap();
    let mut alice = newcomer(&cluster.endpoint(0), "alice").await.unwrap();
    let file = upload(&mut alice, cluster.node(0)).await;
    until("three copies", async || (0..3).all(|index| has(cluster.node(index), &file))).await;
    for (index, status) in [(1, 201), (2, 503)] {
        let directory = cluster.node(index).setup().data().join("uploads");
        std::fs::remove_dir_all(&directory).unwrap();
        std::fs::write(&directory, "no directory").unwrap();
        let file = slot(&mut alice, SIZE).await;
        assert_eq!(put(&cluster.endpoint(0), &file, SIZE, || ()).await, status);
        assert_eq!(get(&cluster.endpoint(0), &file).await.0 == 200, status == 201);
    }
}

#[tokio::test]
async fn a_node_without_a_replica_keeps_no_files_and_backs_up_all_of_them() {
    let keep = tempfile::tempdir().unwrap();
    let backup = keep.path().join("backup");
    let backup = backup.to_str().unwrap();
    let (mut cluster, replicas, spare) = with_a_spare("").await;
    let on_replicas = |cluster: &TestCluster, replicas: &[usize], file: &Slot| {
        replicas.iter().filter(|index| has(cluster.node(**index), file)).count()
    };
    let mut alice = newcomer(&cluster.endpoint(spare), "alice").await.unwrap();
    let file = upload(&mut alice, cluster.node(spare)).await;
    assert!(on_replicas(&cluster, &replicas, &file) * 2 > replicas.len());
    let has_moved = |cluster: &TestCluster| {
        !has(cluster.node(spare), &file) && on_replicas(cluster, &replicas, &file) == replicas.len()
    };
    until("the copies", async || has_moved(&cluster)).await;
    assert_eq!(get(&cluster.endpoint(spare), &file).await, (200, Some(SIZE)));

    // An older release has left the only copy on this node.
    cluster.node_mut(spare).terminate().await.unwrap();
    std::fs::copy(file.copy_at(cluster.node(replicas[0])), file.copy_at(cluster.node(spare))).unwrap();
    replicas.iter().for_each(|index| std::fs::remove_file(file.copy_at(cluster.node(*index))).unwrap());
    cluster.start_all().await.unwrap();
    assert_eq!(get(&cluster.endpoint(replicas[0]), &file).await, (200, Some(SIZE)));
    until("the move to the replicas", async || has_moved(&cluster)).await;

    let text = althing(cluster.node(spare), &["backup", backup]).await;
    assert!(text.contains("1 uploaded file,") && text.contains("whole"), "{text}");
    drop(cluster);
    let (cluster, replicas, spare) = with_a_spare("").await;
    althing(cluster.node(spare), &["restore", backup]).await;
    assert!(on_replicas(&cluster, &replicas, &file) * 2 > replicas.len());
    until("the restored copies", async || !has(cluster.node(spare), &file)).await;
    assert_eq!(get(&cluster.endpoint(spare), &file).await, (200, Some(SIZE)));
}

#[tokio::test]
async fn a_node_without_a_replica_deletes_nothing_in_a_common_directory() {
    let common = tempfile::tempdir().unwrap();
    let overlay = format!(
        "[upload]\ndirectory = '{}'\n[log]\nfilter = 'info,althing_upload=debug'\n",
        common.path().display()
    );
    let (cluster, _, spare) = with_a_spare(&overlay).await;
    let mut alice = newcomer(&cluster.endpoint(spare), "alice").await.unwrap();
    let file = upload(&mut alice, cluster.node(spare)).await;
    until("a round", async || cluster.node(spare).log().contains("shares upload.directory")).await;
    for index in 0..=spare {
        assert_eq!(get(&cluster.endpoint(index), &file).await, (200, Some(SIZE)), "node {index}");
    }
}

#[tokio::test]
async fn the_files_of_an_earlier_release_are_copied_after_the_upgrade() {
    let Some(released) = std::env::var_os("ALTHING_RELEASED") else {
        return skip("needs ALTHING_RELEASED, the binary of an earlier release");
    };
    let mut cluster = TestCluster::prepare(3, "").await.unwrap();
    cluster.nodes_mut().iter_mut().for_each(|node| node.set_binary(Some(released.clone().into())));
    cluster.start_all().await.unwrap();
    let (keep, mut files) = (tempfile::tempdir().unwrap(), Vec::new());
    for index in 0..3 {
        // An upgraded node receives the second file and the third.
        let mut alice = newcomer(&cluster.endpoint(0), "alice").await.unwrap();
        files.push(upload(&mut alice, cluster.node(0)).await);
        cluster.node_mut(index).terminate().await.unwrap();
        cluster.node_mut(index).set_binary(None);
        cluster.start_all().await.unwrap();
        for (reader, file) in (0..3).flat_map(|reader| files.iter().map(move |file| (reader, file))) {
            assert_eq!(get(&cluster.endpoint(reader), file).await, (200, Some(SIZE)), "node {reader}");
        }
        let backup = keep.path().join(index.to_string());
        let text = althing(cluster.node(index), &["backup", backup.to_str().unwrap()]).await;
        assert!(text.contains(&format!("rows, {} uploaded file", files.len())), "{text}");
    }
    let everywhere = |file: &Slot| (0..3).all(|index| has(cluster.node(index), file));
    until("three copies", async || files.iter().all(everywhere)).await;
}
