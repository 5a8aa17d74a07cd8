//! The database has gone back, and clients know what it has forgotten.

use althing_cluster::node_id::Incarnation;
use althing_storage::postgres::{DatabaseError, Identity, PostgresOptions};
use althing_storage::{ChangeStreams, GetStream, LoadRoster, StreamChange};
use futures_util::future::join_all;

use crate::conformance::jid;
use crate::conformance::streams::{began, stream};
use crate::database::{Database, Node, identity};

/// More than two steps of the repair.
const USERS: usize = 1_001;

const GO_BACK: &str = "UPDATE althing_writers SET batch = batch - 1";

async fn versions(node: &Node) -> Vec<u64> {
    let load = |number| node.storage.ask(LoadRoster { owner: jid(&format!("u{number}@example.com")) });
    join_all((0..USERS).map(load)).await.into_iter().map(|roster| roster.unwrap().version).collect()
}

#[tokio::test]
async fn the_first_node_that_misses_commits_repairs_all_accounts() {
    let Some(database) = Database::create().await else { return };
    let files = tempfile::tempdir().unwrap();
    let start = async |number: u64, incarnation: u64| {
        let position_file = Some(files.path().join(number.to_string()));
        let node = Node::start(PostgresOptions { position_file, ..database.options() });
        node.database
            .attach(Identity { incarnation: Incarnation(incarnation), ..identity(number) })
            .await
            .unwrap();
        node
    };
    let (first, second) = (start(1, 1).await, start(2, 1).await);
    let names: Vec<_> = (0..USERS).map(|number| format!("u{number}")).collect();
    join_all(names.iter().map(|name| first.create(name))).await;
    let streams = ["u0@example.com", "u999@example.com"].map(|user| stream(user, "phone", 1));
    let changes = streams.iter().map(|key| StreamChange::Began(began(key.clone(), 5, 7))).collect();
    second.storage.run(ChangeStreams { changes }).await.unwrap();
    let known = versions(&first).await;
    first.storage.close().await.unwrap();
    second.storage.close().await.unwrap();

    let first = start(1, 2).await;
    assert_eq!(
        (versions(&first).await, first.database.status().has_lost_before_start),
        (known.clone(), false)
    );
    first.storage.close().await.unwrap();
    database.sql(GO_BACK).await;
    let running = database.node(3).await;
    let first = start(1, 3).await;
    assert!(first.database.status().has_lost_before_start);
    let repaired = versions(&first).await;
    assert!(known.iter().zip(&repaired).all(|(known, repaired)| known != repaired));
    for key in streams {
        assert_eq!(first.storage.ask(GetStream { jid: key.jid }).await, Ok(None));
    }
    running.until(|status| status.problem == Some(DatabaseError::Fenced)).await;

    let second = start(2, 2).await;
    assert_eq!(versions(&second).await, repaired, "the second node does not repair it again");
    assert_eq!(first.create("later").await, Ok(true));
}
