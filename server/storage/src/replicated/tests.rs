//! Tests of cases that only a cluster has: outdated replicas, lost leaders, missing answers.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use althing_cluster::node_id::NodeId;
use althing_cluster::store_log::{StoreLog, StoreLogError};
use bytes::Bytes;
use tokio::sync::{Semaphore, watch};
use tokio::time::Instant;

use super::super::conformance::messages::{JULIET, ROMEO, id, message};
use super::super::conformance::{account, ask, jid, run};
use super::super::*;
use super::fake::{Cluster, Links, Outside};
use super::{Deadlines, RemoteError, Replicated, Reply};
use crate::{GetInboxMessage, OwnerOutcome};

fn unavailable() -> StoreLogError {
    StoreLogError::Unavailable("an election is going on".to_owned())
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

#[tokio::test]
async fn while_a_replica_is_behind_its_node_uses_others() {
    let cluster = Cluster::start(3);
    let member = &cluster.members[1];
    *member.replicas.lock() = vec![NodeId::new(0), NodeId::new(2)];
    member.runs.send_replace(false);
    let user = jid("juliet@example.com");
    run(&cluster.nodes[0], CreateAccount { user: user.clone(), account: account(1) }).await.unwrap();
    let node = Replicated::new(member.clone(), Some(member.rows.clone()), cluster.links.clone());
    assert_eq!(ask(&node, GetAccount { user: user.clone() }).await, Ok(Some(account(1))));
    assert_eq!(run(&node, DeleteAccount { user: user.clone() }).await, Ok(true));
    assert!(node.current_replica().is_none());
    member.runs.send_replace(true);
    while node.current_replica().is_none() {
        tokio::task::yield_now().await;
    }
    let tried = cluster.links.tried.load(Ordering::SeqCst);
    assert_eq!(ask(&node, GetAccount { user }).await, Ok(None));
    assert_eq!(cluster.links.tried.load(Ordering::SeqCst), tried);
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
    cluster.links.faults.lock().push_back(RemoteError::Unknown("the link broke".to_owned()));
    assert_eq!(
        run(&cluster.outsider, CreateAccount { user: juliet.clone(), account: account(1) }).await,
        Err(StorageError::Unknown)
    );
    assert_eq!(cluster.links.tried.load(Ordering::SeqCst), 2);
}

#[tokio::test]
async fn the_next_replica_is_asked_when_one_refuses() {
    let cluster = Cluster::start(3);
    let juliet = jid("juliet@example.com");
    let refused = || RemoteError::Refused("the node is suspended".to_owned());
    cluster.links.faults.lock().extend([refused(), refused()]);
    assert_eq!(
        run(&cluster.outsider, CreateAccount { user: juliet.clone(), account: account(1) }).await,
        Ok(true)
    );
    cluster.links.faults.lock().extend([refused(), RemoteError::Unknown("the link broke".to_owned())]);
    assert_eq!(ask(&*cluster.outsider, GetAccount { user: juliet.clone() }).await, Ok(Some(account(1))));
    assert_eq!(cluster.links.tried.load(Ordering::SeqCst), 6);
}

#[tokio::test]
async fn without_a_group_requests_end_at_the_deadline() {
    let outside = Outside { replicas: 0, turn: AtomicUsize::new(0), version: u16::MAX };
    let store = Replicated::new(Arc::new(outside), None, Arc::new(Links::default()));
    let store = within(Duration::from_millis(150), store);
    let juliet = jid("juliet@example.com");
    for error in [
        ask(&store, GetAccount { user: juliet.clone() }).await.unwrap_err(),
        run(&store, CreateAccount { user: juliet.clone(), account: account(1) }).await.unwrap_err(),
    ] {
        let text = error.to_string();
        assert!(matches!(error, StorageError::Unavailable { .. }), "{text}");
        assert!(text.contains("no node is known to hold a replica"), "{text}");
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
async fn a_node_without_a_replica_passes_nothing_on() {
    let cluster = Cluster::start(1);
    let user = jid("juliet@example.com");
    let query = Query::GetAccount(GetAccount { user: user.clone() }).encode().unwrap();
    let command = Command::DeleteAccount(DeleteAccount { user }).encode().unwrap();
    for refused in
        [cluster.outsider.answer_read(query).await, cluster.outsider.answer_write(command.clone()).await]
    {
        assert!(refused.unwrap_err().contains("no replica"));
    }
    assert_eq!(cluster.links.tried.load(Ordering::SeqCst), 0);
    let damaged = command.slice(..command.len() - 1);
    assert!(cluster.nodes[0].answer_write(damaged.clone()).await.is_err());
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
    let bytes = Command::PutPrivate(put).encode().unwrap();
    let reply = cluster.nodes[0].answer_write(bytes).await.unwrap();
    let refused = bool::of_reply(Reply::decode(&reply).unwrap());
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

/// R19: a message that had its position in the log for long and was given up is not repeated behind later ones. It is
/// certain that it is not stored, so the result is not [`StorageError::Unknown`].
#[tokio::test]
async fn r19_a_message_that_has_had_its_place_for_long_is_given_up_for_sure() {
    let cluster = Cluster::start(1);
    let log = Arc::new(Leaderless { after: Duration::from_millis(1_500), tried: AtomicUsize::new(0) });
    let rows = Some(cluster.members[0].rows.clone());
    let node = Replicated::new(log.clone(), rows, Arc::<Links>::default());
    let node = within(Duration::from_secs(1), node);
    let kept = run(&node, message(1, 0)).await;
    assert!(matches!(kept, Err(StorageError::Unavailable { .. })), "{kept:?}");
    assert_eq!(log.tried.load(Ordering::SeqCst), 1);
}

/// While a refused message is repeated, the next ones of its sender do not overtake it.
#[tokio::test]
async fn messages_of_one_sender_keep_their_order_through_other_nodes() {
    let cluster = Cluster::start(3);
    for user in [ROMEO, JULIET] {
        run(&cluster.nodes[0], CreateAccount { user: jid(user), account: account(1) }).await.unwrap();
    }
    let refused = || RemoteError::Refused("the node is suspended".to_owned());
    cluster.links.faults.lock().extend([refused(), refused(), refused()]);
    let keep = |number| run(&*cluster.outsider, message(number, 0));
    let (first, second, third) = tokio::join!(keep(1), keep(2), keep(3));
    for (kept, place) in [(first, 1), (second, 2), (third, 3)] {
        assert_eq!(kept, Ok(vec![OwnerOutcome::At(place), OwnerOutcome::At(place)]));
    }
}

/// R19: the order is also kept if the result of a message is unknown. The message is repeated before the next one is
/// sent, and is stored once.
#[tokio::test]
async fn r19_messages_of_one_sender_keep_their_order_where_a_replica_is_lost() {
    let cluster = Cluster::start(3);
    for user in [ROMEO, JULIET] {
        run(&cluster.nodes[0], CreateAccount { user: jid(user), account: account(1) }).await.unwrap();
    }
    let unknown = || RemoteError::Unknown("the link broke".to_owned());
    cluster.links.faults.lock().extend([unknown(), unknown()]);
    let keep = |number| run(&*cluster.outsider, message(number, 0));
    let (first, second, third) = tokio::join!(keep(1), keep(2), keep(3));
    for (kept, place) in [(first, 1), (second, 2), (third, 3)] {
        assert_eq!(kept, Ok(vec![OwnerOutcome::At(place), OwnerOutcome::At(place)]));
    }
    // The fourth message is stored, but its answer is lost. For the fifth, the replica itself reports an unknown
    // result.
    cluster.links.lost.store(1, Ordering::SeqCst);
    cluster.members[1].faults.lock().push_back(StoreLogError::Unknown);
    let (fourth, fifth) = tokio::join!(keep(4), keep(5));
    for (kept, place) in [(fourth, 4), (fifth, 5)] {
        assert_eq!(kept, Ok(vec![OwnerOutcome::At(place), OwnerOutcome::At(place)]));
    }
    let (messages, unanswered) = (5, 2 + 1 + 1);
    assert_eq!(cluster.links.tried.load(Ordering::SeqCst), messages + unanswered);
}

/// A message whose result stays unknown is given up at the deadline, and the next ones of its sender follow.
#[tokio::test]
async fn what_nobody_knows_of_is_given_up_at_the_deadline() {
    let cluster = Cluster::start(1);
    for user in [ROMEO, JULIET] {
        run(&cluster.nodes[0], CreateAccount { user: jid(user), account: account(1) }).await.unwrap();
    }
    let outside = Arc::new(Outside { replicas: 1, turn: AtomicUsize::new(0), version: u16::MAX });
    let node = Replicated::new(outside, None, cluster.links.clone());
    let node = within(Duration::from_millis(100), node);
    let unknown = || RemoteError::Unknown("the link broke".to_owned());
    cluster.links.faults.lock().extend((0..100).map(|_| unknown()));
    assert_eq!(run(&node, message(1, 0)).await, Err(StorageError::Unknown));
    // The last attempt was certainly refused, but the result of the first one is unknown.
    let refused = || RemoteError::Refused("the node is suspended".to_owned());
    *cluster.links.faults.lock() = std::iter::once(unknown()).chain((0..100).map(|_| refused())).collect();
    assert_eq!(run(&node, message(1, 0)).await, Err(StorageError::Unknown));
    cluster.links.faults.lock().clear();
    assert_eq!(run(&node, message(2, 0)).await, Ok(vec![OwnerOutcome::At(1), OwnerOutcome::At(1)]));
}

/// Waiting for all earlier messages of a sender uses the lane of that sender too.
#[tokio::test]
async fn what_was_sent_before_is_kept_when_that_is_said_through_other_nodes_too() {
    let cluster = Cluster::start(3);
    for user in [ROMEO, JULIET] {
        run(&cluster.nodes[0], CreateAccount { user: jid(user), account: account(1) }).await.unwrap();
    }
    let storage = Storage::replicated(cluster.outsider.clone());
    let refused = || RemoteError::Refused("the node is suspended".to_owned());
    cluster.links.faults.lock().extend([refused(), refused(), refused()]);
    let keeping = tokio::spawn(storage.store_message(message(1, 0)));
    storage.wait_for_messages_of(&jid(ROMEO)).await.unwrap();
    assert!(storage.ask(GetInboxMessage { user: jid(JULIET), id: id(1) }).await.unwrap().is_some());
    assert_eq!(keeping.await.unwrap(), Ok(vec![OwnerOutcome::At(1), OwnerOutcome::At(1)]));
}

/// The group as seen by a node that loses its replica while a message is pending.
struct Turning {
    has_replica: AtomicBool,
    tried: watch::Sender<usize>,
    lost: Semaphore,
}

#[async_trait::async_trait]
impl StoreLog for Turning {
    fn is_replica(&self) -> bool {
        self.has_replica.load(Ordering::SeqCst)
    }

    fn replicas(&self) -> Vec<NodeId> {
        vec![NodeId::new(0)]
    }

    async fn write(&self, _: Bytes) -> Result<Bytes, StoreLogError> {
        self.tried.send_modify(|tried| *tried += 1);
        // The semaphore has no permits, so this waits until the test closes it.
        drop(self.lost.acquire().await);
        Err(unavailable())
    }

    async fn write_in_order(&self, command: Bytes, _: Instant) -> Result<Bytes, StoreLogError> {
        self.write(command).await
    }

    async fn barrier(&self) -> Result<(), StoreLogError> {
        Err(unavailable())
    }
}

#[tokio::test]
async fn a_message_that_is_still_under_way_here_is_not_passed_through_another_node() {
    let cluster = Cluster::start(1);
    for user in [ROMEO, JULIET] {
        run(&cluster.nodes[0], CreateAccount { user: jid(user), account: account(1) }).await.unwrap();
    }
    let (has_replica, tried, lost) = (AtomicBool::new(true), watch::Sender::new(0), Semaphore::new(0));
    let log = Arc::new(Turning { has_replica, tried, lost });
    let rows = Some(cluster.members[0].rows.clone());
    let node = Arc::new(Replicated::new(log.clone(), rows, cluster.links.clone()));
    let keep = |number| {
        let node = node.clone();
        tokio::spawn(async move { run(&*node, message(number, 0)).await })
    };
    let first = keep(1);
    log.tried.subscribe().wait_for(|tried| *tried == 1).await.unwrap();
    log.has_replica.store(false, Ordering::SeqCst);
    let second = keep(2);
    // If the second message had been sent to another node, it would have arrived before this change was complete.
    run(&cluster.nodes[0], CreateAccount { user: jid("witness@example.com"), account: account(1) })
        .await
        .unwrap();
    assert_eq!(cluster.links.tried.load(Ordering::SeqCst), 0);
    log.lost.close();
    for (kept, place) in [(first, 1), (second, 2)] {
        assert_eq!(kept.await.unwrap(), Ok(vec![OwnerOutcome::At(place), OwnerOutcome::At(place)]));
    }
}
