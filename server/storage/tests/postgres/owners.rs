//! The owner of a database: the first start, other clusters, take-overs, fences and second processes.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use althing_cluster::node_id::{Incarnation, NodeId};
use althing_cluster::routes::BindIndex;
use althing_storage::format::{LADDER, Step};
use althing_storage::postgres::{DatabaseError, FORMAT, Identity, PostgresOptions};
use althing_storage::{ChangeStreams, DeliverySession, GetStream, ListInbox, StreamChange};
use futures_util::future::{join, join_all};

use crate::conformance::messages::{JULIET, message};
use crate::conformance::streams::{began, stream};
use crate::conformance::{jid, with_users};
use crate::database::{Database, Node, OWNER, identity, is_unavailable, until};

#[tokio::test]
async fn nodes_that_start_at_once_create_the_tables_once() {
    let Some(database) = Database::create().await else { return };
    let joining = Node::start(database.options());
    let refused = joining.database.attach(Identity { may_claim: false, ..identity(9) }).await;
    assert_eq!(refused, Err(DatabaseError::Unclaimed));
    let nodes = join_all((1..=5).map(|number| database.node(number))).await;
    let created = join_all(nodes.iter().map(|node| node.create("juliet"))).await;
    assert_eq!(created.iter().filter(|created| **created == Ok(true)).count(), 1);
    assert_eq!(joining.has("juliet").await, Ok(true), "it has attached by itself");
}

#[tokio::test]
async fn a_later_format_and_an_emptied_database_are_refused() {
    let Some(database) = Database::create().await else { return };
    let node = database.node(1).await;
    database.sql("UPDATE althing_meta SET format = 99").await;
    let joining = Identity { may_claim: false, ..identity(2) };
    let refused = Node::start(database.options()).database.attach(joining).await;
    assert_eq!(refused, Err(DatabaseError::Format { found: 99 }));
    database.sql("DROP TABLE althing_meta, althing_writers, althing_slots, althing_hot, althing_cold").await;
    node.until(|status| status.problem == Some(DatabaseError::Unclaimed)).await;
}

#[tokio::test]
async fn the_tables_climb_step_by_step_and_never_descend() {
    let Some(database) = Database::create().await else { return };
    let (node, other) = (database.node(1).await, database.node(2).await);
    let (first, own) = (LADDER.first(), LADDER.last());
    let next = Step::new(own.since + 1, own.embedded + 1, own.postgres + 1);
    let stored = async || {
        let row = database.client.query_one("SELECT format FROM althing_meta", &[]).await.unwrap();
        u32::try_from(row.get::<_, i64>(0)).unwrap()
    };
    let format_after = async |node: &Node, step: Step| {
        node.storage.engine.raise_format(step).await.unwrap();
        // The format is raised before the next change.
        node.create("juliet").await.unwrap();
        stored().await
    };
    assert_eq!(format_after(&node, first).await, 1);
    assert_eq!(format_after(&node, own).await, FORMAT);
    assert_eq!(format_after(&other, first).await, FORMAT);
    assert_eq!(database.node(3).await.has("juliet").await, Ok(true));

    node.storage.engine.raise_format(next).await.unwrap();
    until(async || stored().await == next.postgres).await;
    let refused = Node::start(database.options()).database.attach(identity(4)).await;
    assert_eq!(refused, Err(DatabaseError::Format { found: next.postgres }));
}

#[tokio::test]
async fn a_take_over_shuts_out_the_old_cluster_and_clears_its_sessions() {
    let Some(database) = Database::create().await else { return };
    let old = database.node(1).await;
    with_users(&old.storage).await;
    let (key, mut sent) = (stream(JULIET, "r", 1), message(1, 0));
    let changes = vec![StreamChange::Began(began(key.clone(), 5, 0))];
    old.storage.run(ChangeStreams { changes: changes.clone() }).await.unwrap();
    sent.owners[1]
        .inbox
        .as_mut()
        .unwrap()
        .sessions
        .push(DeliverySession { bind: BindIndex(5), device: None });
    old.storage.store_message(sent).await.unwrap();

    let new = Node::start(database.options());
    let own = Identity { owner: OWNER + 1, ..identity(2) };
    assert_eq!(new.database.attach(own).await, Err(DatabaseError::Foreign { owner: OWNER }));
    assert!(new.database.last_seen().await.unwrap().is_some());
    assert_eq!(new.database.take_over(own.owner).await, Ok(2));
    let inbox =
        new.storage.ask(ListInbox { user: jid(JULIET), device: None, after: None, limit: 9 }).await.unwrap();
    assert!(inbox.len() == 1 && inbox[0].sessions.is_empty());
    assert_eq!(new.storage.ask(GetStream { jid: key.jid.clone() }).await, Ok(None));
    old.until(|status| status.problem == Some(DatabaseError::Foreign { owner: own.owner })).await;

    new.storage.run(ChangeStreams { changes }).await.unwrap();
    assert_eq!(new.database.take_over(own.owner).await, Ok(0), "the new sessions stay");
    database.sql("UPDATE althing_meta SET is_taking_over = true").await;
    assert_eq!(new.database.attach(own).await, Err(DatabaseError::TakingOver));
    assert_eq!(new.database.take_over(own.owner).await, Ok(1), "an interrupted one is continued");
    new.database.attach(own).await.unwrap();
    new.storage.close().await.unwrap();
    until(async || new.database.last_seen().await == Ok(None)).await;
}

#[tokio::test]
async fn a_fence_waits_for_the_open_transaction_and_stops_later_ones() {
    let Some(database) = Database::create().await else { return };
    let [is_paused, is_released] = [(); 2].map(|()| Arc::new(AtomicBool::new(false)));
    let (paused, released) = (Arc::clone(&is_paused), Arc::clone(&is_released));
    let mut options = database.options();
    options.observer = Some(Arc::new(move |_, _| {
        paused.store(true, Ordering::SeqCst);
        while !released.load(Ordering::SeqCst) {
            std::thread::sleep(Duration::from_millis(5));
        }
    }));
    let (lost, other) = (Node::attached(options, 1).await, database.node(2).await);
    let fence = async {
        until(async || is_paused.load(Ordering::SeqCst)).await;
        let release = async {
            let waiting =
                "SELECT 1 FROM pg_stat_activity WHERE wait_event_type = 'Lock' AND query LIKE '%GREATEST%'";
            until(async || !database.client.query(waiting, &[]).await.unwrap().is_empty()).await;
            is_released.store(true, Ordering::SeqCst);
        };
        join(other.database.fence(NodeId::new(1), Incarnation(1)), release).await.0.unwrap();
        other.has("before").await
    };
    let (created, is_seen) = join(lost.create("before"), fence).await;
    assert_eq!(created.is_ok(), is_seen.unwrap(), "its result is final when the fence returns");
    assert!(is_unavailable(&lost.create("after").await));
    assert_eq!(lost.database.status().problem, Some(DatabaseError::Fenced));
    lost.database.attach(Identity { incarnation: Incarnation(2), ..identity(1) }).await.unwrap();
    assert_eq!(lost.create("after").await, Ok(true));

    other.database.fence(NodeId::new(3), Incarnation(u64::MAX)).await.unwrap();
    assert_eq!(
        Node::start(database.options()).database.attach(identity(3)).await,
        Err(DatabaseError::Fenced)
    );
}

#[tokio::test]
async fn a_second_process_of_a_node_shuts_out_the_first() {
    let Some(database) = Database::create().await else { return };
    let first = Node::attached(PostgresOptions { readers: 1, ..database.options() }, 1).await;
    let second = database.node(1).await;
    assert!(is_unavailable(&first.create("juliet").await));
    assert_eq!(first.database.status().problem, Some(DatabaseError::Replaced));
    assert_eq!(second.create("juliet").await, Ok(true));
}
