//! Tests of the table: what the version of a change or query decides.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use althing_cluster::feature::Feature;
use althing_cluster::node_id::{Incarnation, NodeId};
use althing_proto::time::Timestamp;

use super::*;
use crate::Storage;
use crate::conformance::messages::JULIET;
use crate::conformance::{account, jid, with_users};
use crate::format::LADDER;
use crate::postgres::{Postgres, PostgresOptions};
use crate::replicated::Replicated;
use crate::replicated::fake::{Cluster, Outside};
use crate::tagged::assert_golden;
use crate::test_backends::on_every_backend;

#[path = "../../tests/postgres/server.rs"]
#[allow(unreachable_pub, reason = "test programs share the file")]
mod server;

/// A change of version 9.
fn hold(user: &str) -> SetHolds {
    SetHolds {
        user: jid(user),
        holds: vec![Hold::Operator, Hold::Scim],
        since: Some(Timestamp::from_millis(5)),
    }
}

/// A change that needs a feature.
fn replace_password(user: &str) -> ReplacePassword {
    ReplacePassword { user: jid(user), credentials: account(3).credentials }
}

/// A query that needs the same feature.
fn directory_passwords() -> GetDirectoryPasswords {
    GetDirectoryPasswords { users: vec![jid(JULIET)] }
}

fn caused(command: Command) -> Command {
    with_cause_now(Some("k".to_owned()), || command.with_current_cause())
}

#[test]
fn no_kind_of_rows_is_declared_twice() {
    let kinds: Vec<u8> = keyspaces().map(Keyspace::kind).collect();
    assert_eq!(kinds.iter().collect::<BTreeSet<_>>().len(), kinds.len());
}

#[test]
fn a_change_that_implies_the_life_cycle_is_encoded_without_its_wrapper() {
    let command = Command::from(hold("j@d"));
    assert!(command.implies_life_cycle() && !command.needs_life_cycle_wrapper());

    let caused = caused(command.clone());
    assert_eq!((caused.innermost(), caused.required_version()), (&command, 9));
    assert_golden!(
        Command,
        [("0528036a40640200020105", command), ("01c7016b0b0528036a40640200020105", caused)]
    );
}

#[test]
fn the_life_cycle_is_implied_from_version_8_on() {
    let of_version_7 =
        Command::from(CreateDisabledAccount(CreateAccount { user: jid("j@d"), account: account(1) }));
    let of_version_8 = Command::from(ReleaseAccount {
        user: jid("j@d"),
        opens_binding: true,
        now: Timestamp::from_millis(5),
    });
    assert_eq!((of_version_7.since(), of_version_7.implies_life_cycle()), (7, false));
    assert_eq!((of_version_8.since(), of_version_8.implies_life_cycle()), (8, true));
}

/// The commands bypass [`Storage`], as log entries do.
async fn an_implied_life_cycle_revokes_credentials(storage: Storage) {
    with_users(&storage).await;
    let generation =
        async || storage.ask(GetAccess { user: jid(JULIET) }).await.unwrap().unwrap().identity.generation;

    let command = Command::from(replace_password(JULIET));
    for command in [command.clone(), caused(command)] {
        let before = generation().await;
        assert_eq!(storage.backend.run(command).await, Ok(Reply::Done(true)));
        assert_eq!(generation().await, before + 1);
    }
}

on_every_backend!(an_implied_life_cycle_revokes_credentials);

/// A node without a replica, in a cluster whose oldest member lacks [`Feature::PasswordChanges`].
fn beside_an_earlier_release(cluster: &Cluster) -> Arc<Replicated> {
    let log = Outside { version: Feature::PasswordChanges.since() - 1, ..cluster.outside() };
    Arc::new(Replicated::new(Arc::new(log), None, cluster.links.clone()))
}

fn unavailable<T>(name: &str) -> Result<T, StorageError> {
    Err(crate::replicated::unknown_elsewhere(name))
}

#[tokio::test]
async fn new_kinds_never_reach_a_node_of_an_earlier_release() {
    let cluster = Cluster::start(1);
    let storage = Storage::replicated(beside_an_earlier_release(&cluster));
    let last = || GetLastNumber { user: jid(JULIET) };

    assert_eq!(storage.run(replace_password(JULIET)).await, unavailable("ReplacePassword"));
    assert_eq!(storage.ask(directory_passwords()).await, unavailable("GetDirectoryPasswords"));
    assert_eq!(
        storage.ask((last(), vec![directory_passwords()])).await,
        unavailable("GetDirectoryPasswords")
    );
    assert_eq!(storage.ask_unhurried(directory_passwords()).await, unavailable("GetDirectoryPasswords"));
    assert_eq!(cluster.members[0].tried.load(Ordering::SeqCst), 0);
    assert!(cluster.links.asked.lock().is_empty());
}

#[tokio::test]
async fn new_queries_share_a_batch() {
    let cluster = Cluster::start(1);
    let storage = Storage::replicated(cluster.outsider.clone());
    assert_eq!(storage.ask(vec![directory_passwords(); 3]).await.unwrap().len(), 3);
    assert_eq!(cluster.links.asked.lock().len(), 1);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn postgres_takes_new_kinds_after_the_upgrade_and_raises_its_format() {
    if server::programs().is_err() {
        return;
    }
    let server = server::Server::start(&["fsync = off"]);
    let url = format!("{}?sslmode=disable", server.url("postgres"));
    let options =
        PostgresOptions { slots: 251, patience: Duration::from_secs(120), ..PostgresOptions::new(&url) };
    let database = Postgres::start(options).unwrap();
    let identity = crate::postgres::Identity {
        owner: 7,
        node: NodeId::new(1),
        incarnation: Incarnation(1),
        may_claim: true,
    };
    database.attach(identity).await.unwrap();
    let (client, connection) = tokio_postgres::connect(&url, tokio_postgres::NoTls).await.unwrap();
    tokio::spawn(connection);
    let format =
        async || client.query_one("SELECT format FROM althing_meta", &[]).await.unwrap().get::<_, i64>(0);

    let cluster = Cluster::start(1);
    let mixed = Storage::postgres(database.clone(), Some(beside_an_earlier_release(&cluster)));
    assert_eq!(mixed.run(replace_password(JULIET)).await, unavailable("ReplacePassword"));
    assert_eq!(format().await, i64::from(LADDER.first().postgres));
    assert_eq!(mixed.run(hold(JULIET)).await, Ok(RemainingHolds(None)));
    assert_eq!(format().await, i64::from(LADDER.at(9).postgres));

    an_implied_life_cycle_revokes_credentials(Storage::postgres(database.clone(), None)).await;
    assert_eq!(format().await, i64::from(LADDER.at(Feature::PasswordChanges.since()).postgres));
    database.close().await;
}
