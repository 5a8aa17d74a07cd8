//! Logins on a slow cluster do not make it slower.

#![allow(clippy::unwrap_used, reason = "the whole file is a test")]

use std::time::Duration;

use althing_proto::ns;
use althing_tests::client::Security;
use althing_tests::cluster::TestCluster;
use althing_tests::deadline::{step, within_time};
use althing_tests::login::authenticated;
use althing_tests::node::POLL;
use althing_tests::resumable::{Resumable, SM};
use tokio::time::sleep;

fn bind_request(resource: &str) -> String {
    format!("<iq type='set' id='bind'><bind xmlns='{}'><resource>{resource}</resource></bind></iq>", ns::BIND)
}

async fn until_waiting(cluster: &TestCluster, count: f64) {
    let reached = async {
        while cluster.metric(0, "althing_binds_waiting").await? < count {
            sleep(POLL).await;
        }
        Ok(())
    };
    within_time(step(), "waiting binds", reached).await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_login_that_its_client_has_given_up_does_not_replace_its_session() {
    let overlay =
        "[cluster]\nsuspend_ms = 20000\nclose_ms = 50000\ndown_ms = 60000\n[limits]\nbinds_at_once = 1";
    let cluster = TestCluster::start(3, overlay).await.unwrap();
    let endpoint = cluster.endpoint(0);
    let mut phone = Resumable::newcomer(&endpoint).await.unwrap();
    let open = async || authenticated(&endpoint, &phone.account, Security::StartTls).await.unwrap();
    let (mut first, mut second, mut last) = (open().await, open().await, open().await);
    let (mut binding, mut resuming) = (open().await, open().await);

    // Without a majority, one bind keeps the permit.
    (1..3).for_each(|index| cluster.node(index).pause().unwrap());
    first.send(&bind_request("first")).await.unwrap();
    second.send(&bind_request("second")).await.unwrap();
    until_waiting(&cluster, 1.0).await;
    binding.send(&bind_request("phone")).await.unwrap();
    resuming
        .send(&format!("<resume xmlns='{SM}' previd='{}' h='{}'/>", phone.id, phone.handled))
        .await
        .unwrap();
    until_waiting(&cluster, 3.0).await;
    drop((binding, resuming));
    last.send(&bind_request("last")).await.unwrap();
    // After a shorter wait, a closed connection still gets its session.
    sleep(Duration::from_secs(1)).await;
    (1..3).for_each(|index| cluster.node(index).resume().unwrap());

    assert_eq!(last.element().await.unwrap().attr("type"), Some("result"));
    phone.client.ping().await.unwrap();
}

/// The nice values of the threads of a process whose names begin with `prefix`.
fn nice_values(process: u32, prefix: &str) -> Vec<i32> {
    let threads = std::fs::read_dir(format!("/proc/{process}/task")).unwrap();
    let stats = threads.filter_map(|thread| std::fs::read_to_string(thread.ok()?.path().join("stat")).ok());
    // proc(5): `nice` is the 17th field after the name.
    let nice = |stat: String| stat.rsplit_once(')')?.1.split_whitespace().nth(16)?.parse().ok();
    stats.filter(|stat| stat.contains(&format!("({prefix}"))).filter_map(nice).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_threads_of_the_cluster_go_before_those_of_clients() {
    let cluster = TestCluster::start(3, "[runtime]\nworkers = 1").await.unwrap();
    Resumable::newcomer(&cluster.endpoint(0)).await.unwrap();
    let process = cluster.node(0).process_id().unwrap();
    let own = nice_values(process, "probes")[0];
    for (name, expected) in [("cluster", own), ("raft-log", own), ("actix", (own + 5).min(19))] {
        let values = nice_values(process, name);
        assert!(!values.is_empty() && values.iter().all(|nice| *nice == expected), "{name}: {values:?}");
    }
}
