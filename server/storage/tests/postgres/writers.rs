//! Several nodes write at the same time.

use std::sync::Arc;

use althing_storage::embedded::Memory;
use althing_storage::postgres::PostgresOptions;
use althing_storage::*;
use futures_util::future::{join, join_all};
use parking_lot::Mutex;

use crate::conformance::messages::id;
use crate::database::{Database, Node, rows_of, until};
use crate::random::{Random, USERS, between, user};

/// `ALTHING_SEED` chooses other changes.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn random_changes_of_three_nodes_give_the_rows_of_their_commit_order() {
    let Some(database) = Database::create().await else { return };
    let seed: u64 = std::env::var("ALTHING_SEED").map_or(1, |seed| seed.parse().unwrap());
    let order = Arc::new(Mutex::new(Vec::new()));
    let (mut options, committed) = (PostgresOptions { batch: 8, ..database.options() }, Arc::clone(&order));
    options.observer =
        Some(Arc::new(move |command, result| committed.lock().push((command.clone(), result.clone()))));
    let nodes = join_all((1..=3).map(|number| Node::attached(options.clone(), number))).await;
    for name in (0..USERS).map(|number| format!("user{number}")).chain(["stays".to_owned()]) {
        nodes[0].create(&name).await.unwrap();
    }
    let clients = (0..12_u64).zip(nodes.iter().cycle()).map(|(client, node)| async move {
        let mut random = Random(seed << 8 | client);
        for _ in 0..100 {
            node.storage.backend.run(random.command()).await.unwrap();
        }
    });
    join_all(clients).await;

    let (memory, order) = (Memory::default(), std::mem::take(&mut *order.lock()));
    let counters: Vec<_> = nodes.iter().map(|node| node.database.counters()).collect();
    assert_eq!(counters.iter().map(|counters| counters.changes).sum::<u64>(), order.len() as u64);
    assert!(counters.iter().any(|counters| counters.deferred > 0), "the nodes have met");
    for (command, result) in order {
        assert_eq!(memory.run(command.clone()).await, result, "{command:?}");
    }
    assert!(rows_of(&nodes[0].storage).await == memory.rows());
    let mut random = Random(seed);
    let queries: Vec<_> = (0..300).map(|_| random.query()).collect();
    let answers = join_all(queries.iter().map(|query| nodes[1].storage.backend.ask(query.clone()))).await;
    for (query, answer) in queries.into_iter().zip(answers) {
        assert_eq!(memory.ask(query.clone()).await, answer, "{query:?}");
    }
}

#[tokio::test]
async fn the_messages_of_a_node_keep_their_order_in_each_account() {
    let Some(database) = Database::create().await else { return };
    let options = PostgresOptions { batch: 16, ..database.options() };
    let nodes = join_all((1..=3).map(|number| Node::attached(options.clone(), number))).await;
    for number in 0..40 {
        nodes[0].create(&format!("user{number}")).await.unwrap();
    }
    let mut random = Random(2);
    let sent: Vec<_> = (0..900).map(|number| (number % 3, random.below(20), 20 + random.below(20))).collect();
    let storing = (0..).zip(&sent).map(|(number, &(node, from, to))| {
        nodes[node].storage.store_message(between(number, &user(from), &user(to)))
    });
    let outcomes = join_all(storing).await;
    for account in 0..40 {
        let (mut last, mut all) = ([0; 3], Vec::new());
        for (&(node, from, to), outcome) in sent.iter().zip(&outcomes) {
            let Some(owner) = [from, to].iter().position(|owner| *owner == account) else { continue };
            let OwnerOutcome::At(number) = outcome.as_ref().unwrap()[owner] else { panic!("{outcome:?}") };
            assert!(std::mem::replace(&mut last[node], number) < number);
            all.push(number);
        }
        all.sort_unstable();
        assert!(all.iter().copied().eq(1..=all.len() as u64), "each number is given once");
    }
}

#[tokio::test]
async fn a_locked_account_delays_only_its_own_changes() {
    let Some(database) = Database::create().await else { return };
    let node = database.node(1).await;
    for number in 0..3 {
        node.create(&format!("user{number}")).await.unwrap();
    }
    // A lock leaves the ID of its transaction in the row, which shows the slot of the last account.
    let locked = "SELECT 1 FROM althing_slots ORDER BY xmax::text::bigint DESC LIMIT 1 FOR UPDATE";
    database.sql(&format!("BEGIN; {locked}")).await;
    let first = node.storage.store_message(between(1, &user(0), &user(2)));
    let others = async {
        until(async || node.database.counters().lock_waits > 0).await;
        let free = node.storage.store_message(between(2, &user(1), &user(1))).await;
        let behind = node.storage.store_message(between(3, &user(0), &user(1)));
        let deferred = node.database.counters().deferred;
        until(async || node.database.counters().deferred > deferred + 1).await;
        database.sql("COMMIT").await;
        (free.unwrap(), behind.await.unwrap())
    };
    let (first, (free, behind)) = join(first, others).await;
    assert_eq!([first.unwrap(), free, behind], [1, 1, 2].map(|number| vec![OwnerOutcome::At(number); 2]));

    let acks = [(2, 1), (1, 9), (1, 3), (0, 9)].map(|(owner, number)| InboxAck {
        user: user(owner),
        id: id(number),
        device: None,
    });
    assert_eq!(node.storage.run(AcknowledgeEarlyMessages { messages: acks.to_vec() }).await, Ok(vec![1, 3]));
}
