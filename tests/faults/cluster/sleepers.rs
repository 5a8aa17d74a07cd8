//! Sleeping phones outlast a rolling restart.

#![allow(clippy::unwrap_used, reason = "the whole file is a test")]

use std::time::Instant;

use althing_tests::cluster::TestCluster;
use althing_tests::deadline::number;
use althing_tests::endpoint::Endpoint;
use althing_tests::login::{Account, connect, register_at};
use althing_tests::push::register;
use althing_tests::resumable::Resumable;
use althing_tests::setup::DOMAIN;
use anyhow::Result;
use futures_util::{StreamExt, TryStreamExt, stream};

/// Without their push service, the sessions would end at once.
const OVERLAY: &str = "[limits]\nresume_s = 1\nconnections_per_ip = 5000\n";
const PHONES_PER_ACCOUNT: usize = 5;
/// Number of clients that log in at the same time.
const TOGETHER: usize = 32;

async fn sleeping_phones(endpoint: &Endpoint) -> Result<Vec<Resumable>> {
    let account = Account::fresh("sleeper");
    register_at(endpoint, &account).await?;
    let mut phones = Vec::new();
    for name in (0..PHONES_PER_ACCOUNT).map(|number| format!("phone-{number}")) {
        let mut client = connect(endpoint, &account, &name).await?;
        register(&mut client, DOMAIN, &name).await?;
        let mut phone = Resumable::come_online(account.clone(), client).await?;
        phone.client.disconnect();
        phones.push(phone);
    }
    Ok(phones)
}

/// The first node is drained, and the others only get SIGTERM. `ALTHING_TEST_SLEEPERS` is the number of phones.
/// Promise 6.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_rolling_restart_ends_no_sleeping_session() {
    let mut cluster = TestCluster::start(3, OVERLAY).await.unwrap();
    let endpoints = cluster.endpoints();
    let began = Instant::now();
    let accounts = stream::iter(0..number("ALTHING_TEST_SLEEPERS", 1_200) / PHONES_PER_ACCOUNT);
    let phones = accounts.map(|number| sleeping_phones(&endpoints[number % 3])).buffer_unordered(TOGETHER);
    let mut phones: Vec<_> = phones.try_concat().await.unwrap();
    println!("{} phones have logged in after {:?}", phones.len(), began.elapsed());
    for index in 0..3 {
        let began = Instant::now();
        if index == 0 {
            assert_eq!(cluster.node(index).run(&["drain"]).await.unwrap().0, 0);
        }
        assert!(cluster.node_mut(index).terminate().await.unwrap());
        println!("node {index} has stopped after {:?}", began.elapsed());
        cluster.start_all().await.unwrap();
    }
    let resumed =
        stream::iter(phones.iter_mut().zip(endpoints.iter().cycle())).map(async |(phone, endpoint)| {
            phone.resume(endpoint).await?;
            phone.client.disconnect();
            anyhow::Ok(())
        });
    resumed.buffer_unordered(TOGETHER).try_collect::<()>().await.unwrap();
}
