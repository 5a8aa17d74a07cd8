//! Tests of cases that only a cluster has: outdated replicas, lost leaders, missing answers.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use althing_cluster::node_id::NodeId;
use althing_cluster::store_log::{StoreLog, StoreLogError};
use bytes::Bytes;
use futures_util::FutureExt as _;
use tokio::time::Instant;

use super::super::conformance::messages::{JULIET, ROMEO, id, message};
use super::super::conformance::{account, ask, jid, run};
use super::super::*;
use super::fake::{Cluster, Links, Outside};
use super::{Deadlines, Replicated};
use crate::{GetInboxMessage, OwnerOutcome};

fn unavailable() -> StoreLogError {
    StoreLogError::Unavailable("an election is going on".to_owned())
}

/// tokio rounds its timers up to this.
const TIMER_RESOLUTION: Duration = Duration::from_millis(1);

/// Until the result is dropped, a paused clock moves only by `advance`. It would otherwise jump to the next timeout whenever the test
/// waits for a thread of the store.
fn hold_clock() -> std::sync::mpsc::Sender<()> {
    let (guard, dropped) = std::sync::mpsc::channel();
    drop(tokio::task::spawn_blocking(move || dropped.recv()));
    guard
}

/// The same store with this time limit for a request.
fn within(limit: Duration, node: Replicated) -> Replicated {
    Replicated { deadlines: Deadlines { request: limit, ..Deadlines::default() }, ..node }
}

#[tokio::test]
async fn a_replica_that_lags_answers_when_it_has_caught_up() {
    let cluster = Cluster::start(3);
    let juliet = jid("juliet@example.com");
    cluster.members[1].runs.send_replace(false);
    run(&cluster.nodes[0], CreateAccount { user: juliet.clone(), account: account(1) }).await.unwrap();
    let read = tokio::spawn({
        let (node, juliet) = (cluster.nodes[1].clone(), juliet.clone());
        async move { ask(&*node, GetAccount { user: juliet.clone() }).await }
    });
    assert_eq!(ask(&*cluster.nodes[2], GetAccount { user: juliet.clone() }).await, Ok(Some(account(1))));
    assert!(!read.is_finished(), "it does not have the account yet");
    cluster.members[1].runs.send_replace(true);
    assert_eq!(read.await.unwrap(), Ok(Some(account(1))));
}

#[tokio::test(start_paused = true)]
async fn while_a_replica_is_behind_its_node_uses_others() {
    let _clock = hold_clock();
    let cluster = Cluster::start(3);
    let member = &cluster.members[1];
    *member.replicas.lock() = vec![NodeId::new(0), NodeId::new(2)];
    member.runs.send_replace(false);
    let user = jid("juliet@example.com");
    run(&cluster.nodes[0], CreateAccount { user: user.clone(), account: account(1) }).await.unwrap();
    let node = Replicated::new(member.clone(), Some(member.rows.clone()), cluster.links.clone());
    let mut read = Box::pin(ask(&node, GetAccount { user: user.clone() }));
    assert!((&mut read).now_or_never().is_none());
    tokio::time::advance(Deadlines::default().lag + TIMER_RESOLUTION).await;
    assert_eq!(read.await, Ok(Some(account(1))));
    assert_eq!(run(&cluster.nodes[0], DeleteAccount { user: user.clone() }).await, Ok(true));
    assert!(node.current_replica().is_none());
    member.runs.send_replace(true);
    while node.current_replica().is_none() {
        tokio::task::yield_now().await;
    }
    let asked = cluster.links.asked.lock().len();
    assert_eq!(ask(&node, GetAccount { user }).await, Ok(None));
    assert_eq!(cluster.links.asked.lock().len(), asked);
}

#[tokio::test]
async fn a_write_that_was_not_made_is_repeated() {
    let cluster = Cluster::start(1);
    cluster.members[0].faults.lock().extend([unavailable(), unavailable()]);
    assert_eq!(
        run(&cluster.nodes[0], CreateAccount { user: jid("juliet@example.com"), account: account(1) }).await,
        Ok(true)
    );
    assert_eq!(cluster.members[0].tried.load(Ordering::SeqCst), 3);
}

#[tokio::test]
async fn a_write_of_unknown_fate_is_not_repeated() {
    let cluster = Cluster::start(3);
    let juliet = jid("juliet@example.com");
    cluster.members[0].faults.lock().push_back(StoreLogError::Unknown);
    assert_eq!(
        run(&cluster.nodes[0], CreateAccount { user: juliet.clone(), account: account(1) }).await,
        Err(StorageError::Unknown)
    );
    assert_eq!(cluster.members[0].tried.load(Ordering::SeqCst), 1);

    // A node without a replica also learns that the result is unknown.
    cluster.members[0].faults.lock().push_back(StoreLogError::Unknown);
    assert_eq!(
        run(&cluster.outsider, CreateAccount { user: juliet.clone(), account: account(1) }).await,
        Err(StorageError::Unknown)
    );
    assert_eq!(cluster.members[0].tried.load(Ordering::SeqCst), 2);
}

/// Three replicas that have Juliet's account, and the query for it.
async fn with_juliet() -> (Cluster, GetAccount) {
    let (cluster, user) = (Cluster::start(3), jid(JULIET));
    run(&cluster.outsider, CreateAccount { user: user.clone(), account: account(1) }).await.unwrap();
    (cluster, GetAccount { user })
}

#[tokio::test]
async fn replicas_are_asked_in_turn_and_the_next_one_when_one_refuses() {
    let (cluster, query) = with_juliet().await;
    for refusals in [0, 0, 2] {
        cluster.links.faults.lock().extend(vec!["the node is suspended".to_owned(); refusals]);
        assert_eq!(ask(&*cluster.outsider, query.clone()).await, Ok(Some(account(1))));
    }
    assert_eq!(*cluster.links.asked.lock(), [0, 1, 2, 0, 1]);
}

#[tokio::test(start_paused = true)]
async fn a_replica_that_stands_still_delays_one_read_and_is_then_avoided() {
    let _clock = hold_clock();
    let (cluster, query) = with_juliet().await;
    cluster.members[1].runs.send_replace(false);
    run(&cluster.outsider, DeleteAccount { user: jid(JULIET) }).await.unwrap();
    let node = Replicated::new(Arc::new(cluster.outside()), None, cluster.links.clone());
    let reads = async {
        for _ in 0..6 {
            assert_eq!(ask(&node, query.clone()).await, Ok(None));
        }
    };
    let delay = async {
        while !cluster.links.asked.lock().contains(&1) {
            tokio::task::yield_now().await;
        }
        tokio::time::advance(Deadlines::default().lag + TIMER_RESOLUTION).await;
        // A second read of this replica would wait forever.
        while cluster.links.asked.lock().iter().filter(|node| **node == 1).count() == 1 {
            tokio::task::yield_now().await;
        }
    };
    tokio::select! {
        () = reads => {}
        () = delay => {}
    }
    assert_eq!(cluster.links.asked.lock().iter().filter(|node| **node == 1).count(), 1);
}

#[tokio::test]
async fn a_read_that_waits_when_the_own_replica_is_lost_is_answered_by_another_replica() {
    let (cluster, query) = with_juliet().await;
    let member = &cluster.members[1];
    *member.replicas.lock() = vec![NodeId::new(0)];
    member.runs.send_replace(false);
    run(&cluster.outsider, DeleteAccount { user: jid(JULIET) }).await.unwrap();
    let node = Replicated::new(member.clone(), Some(member.rows.clone()), cluster.links.clone());
    let mut read = Box::pin(ask(&node, query));
    assert!((&mut read).now_or_never().is_none());
    member.has_replica.store(false, Ordering::SeqCst);
    assert_eq!(read.await, Ok(None));
}

#[tokio::test]
async fn a_node_without_a_replica_reports_a_restore_too() {
    let cluster = Cluster::start(1);
    run(&cluster.outsider, BeginRestore { id: 1 }).await.unwrap();
    assert_eq!(ask(&*cluster.outsider, GetAccount { user: jid(JULIET) }).await, Err(StorageError::Restoring));
}

#[tokio::test(start_paused = true)]
async fn without_a_group_requests_end_at_the_deadline() {
    let cluster = Cluster::start(1);
    cluster.members[0].faults.lock().extend(vec![unavailable(); 100]);
    let outside = Outside { replicas: 0, ..cluster.outside() };
    let store = Replicated::new(Arc::new(outside), None, Arc::new(Links::default()));
    let store = within(Duration::from_millis(150), store);
    let juliet = jid("juliet@example.com");
    for error in [
        ask(&store, GetAccount { user: juliet.clone() }).await.unwrap_err(),
        run(&store, CreateAccount { user: juliet.clone(), account: account(1) }).await.unwrap_err(),
    ] {
        assert!(matches!(error, StorageError::Unavailable { .. }), "{error}");
    }
}

#[tokio::test]
async fn a_replica_that_never_catches_up_ends_at_the_deadline() {
    let cluster = Cluster::start(1);
    let juliet = jid("juliet@example.com");
    run(&cluster.nodes[0], CreateAccount { user: juliet.clone(), account: account(1) }).await.unwrap();
    cluster.members[0].runs.send_replace(false);
    let slow = Replicated::new(
        cluster.members[0].clone(),
        Some(cluster.members[0].rows.clone()),
        Arc::new(Links::default()),
    );
    let slow = within(Duration::from_millis(150), slow);
    assert_eq!(
        run(&slow, DeleteAccount { user: juliet.clone() }).await,
        Err(StorageError::Unknown),
        "it is in the log by now"
    );
    let error = ask(&slow, GetAccount { user: juliet.clone() }).await.unwrap_err();
    assert!(matches!(error, StorageError::Unavailable { .. }), "{error}");
}

#[tokio::test]
async fn a_node_without_a_replica_passes_no_read_on() {
    let cluster = Cluster::start(1);
    let user = jid("juliet@example.com");
    let query = Query::GetAccount(GetAccount { user: user.clone() }).encode().unwrap();
    let command = Command::DeleteAccount(DeleteAccount { user }).encode().unwrap();
    assert!(cluster.outsider.answer_read(query).await.unwrap_err().contains("no replica"));
    assert!(cluster.links.asked.lock().is_empty());
    let damaged = command.slice(..command.len() - 1);
    assert!(cluster.nodes[0].answer_read(damaged).await.is_err());
    assert_eq!(cluster.members[0].tried.load(Ordering::SeqCst), 0);
}

#[tokio::test]
async fn what_is_too_large_never_gets_into_the_log() {
    let cluster = Cluster::start(1);
    let put = PutPrivate {
        user: jid("juliet@example.com"),
        namespace: "urn:a".to_owned(),
        key: "k".to_owned(),
        value: vec![0; MAX_VALUE_BYTES + 1],
    };
    let refused = run(&cluster.nodes[0], put).await;
    assert!(matches!(refused, Err(StorageError::TooLarge { what: "value", .. })), "{refused:?}");
    assert_eq!(cluster.members[0].tried.load(Ordering::SeqCst), 0);
}

#[tokio::test]
async fn long_lists_come_in_pages_that_nobody_sees() {
    let cluster = Cluster::start(3);
    let juliet = jid("juliet@example.com");
    run(&cluster.outsider, CreateAccount { user: juliet.clone(), account: account(1) }).await.unwrap();
    let expected: Vec<_> = (0..200_u8).map(|number| (format!("k{number:03}"), vec![number])).collect();
    for (key, value) in &expected {
        run(
            &cluster.outsider,
            PutPrivate {
                user: juliet.clone(),
                namespace: "urn:a".to_owned(),
                key: key.to_owned(),
                value: value.clone(),
            },
        )
        .await
        .unwrap();
    }
    for node in [&cluster.outsider, &cluster.nodes[2]] {
        let storage = Storage::replicated(Arc::clone(node));
        let list = |after: Option<&str>, limit| {
            let (user, namespace) = (juliet.clone(), "urn:a".to_owned());
            storage.list(ListPrivate { user, namespace, after: after.map(str::to_owned), limit })
        };
        assert_eq!(list(None, u64::MAX).await.unwrap(), expected);
        assert_eq!(list(Some("k009"), 150).await.unwrap(), expected[10..160]);
        assert_eq!(list(None, 0).await.unwrap(), []);
    }
}

/// A group without a leader. It gives up each command after this time.
struct Leaderless {
    after: Duration,
    tried: AtomicUsize,
}

#[async_trait::async_trait]
impl StoreLog for Leaderless {
    fn is_replica(&self) -> bool {
        true
    }

    fn replicas(&self) -> Vec<NodeId> {
        Vec::new()
    }

    async fn write(&self, _: Bytes) -> Result<Bytes, StoreLogError> {
        Err(unavailable())
    }

    async fn write_in_order(&self, _: Bytes, _: Instant) -> Result<Bytes, StoreLogError> {
        self.tried.fetch_add(1, Ordering::SeqCst);
        tokio::time::sleep(self.after).await;
        Err(unavailable())
    }

    async fn barrier(&self) -> Result<(), StoreLogError> {
        Err(unavailable())
    }
}

/// A message that had its position in the log for long and was given up is not repeated behind later ones. It is
/// certain that it is not stored, so the result is not [`StorageError::Unknown`].
#[tokio::test(start_paused = true)]
async fn a_message_that_has_had_its_position_for_long_is_given_up_for_sure() {
    let cluster = Cluster::start(1);
    let log = Arc::new(Leaderless { after: Duration::from_millis(1_500), tried: AtomicUsize::new(0) });
    let rows = Some(cluster.members[0].rows.clone());
    let node = Replicated::new(log.clone(), rows, Arc::<Links>::default());
    let node = within(Duration::from_secs(1), node);
    let kept = run(&node, message(1, 0)).await;
    assert!(matches!(kept, Err(StorageError::Unavailable { .. })), "{kept:?}");
    assert_eq!(log.tried.load(Ordering::SeqCst), 1);
}

/// The messages of a node without a replica have their positions at once, without waiting for each other.
#[tokio::test]
async fn messages_of_a_node_without_a_replica_are_in_progress_together_and_keep_their_order() {
    let (cluster, _) = with_juliet().await;
    run(&cluster.outsider, CreateAccount { user: jid(ROMEO), account: account(1) }).await.unwrap();
    let storage = Storage::replicated(cluster.outsider.clone());
    let storing = [1, 2, 3].map(|number| storage.store_message(message(number, 0)));
    assert_eq!(cluster.members[0].tried.load(Ordering::SeqCst), 2 + 3);
    storage.wait_for_messages_of(&jid(ROMEO)).await.unwrap();
    assert!(storage.ask(GetInboxMessage { user: jid(JULIET), id: id(3) }).await.unwrap().is_some());
    for (stored, number) in storing.into_iter().zip(1..) {
        assert_eq!(stored.await, Ok(vec![OwnerOutcome::At(number), OwnerOutcome::At(number)]));
    }
}
