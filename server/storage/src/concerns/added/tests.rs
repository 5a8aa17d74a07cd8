//! Tests of the added changes and queries, with a sample of each.

use std::sync::Arc;
use std::time::Duration;

use althing_cluster::node_id::{Incarnation, NodeId};

use super::*;
use crate::concern::prelude::*;
use crate::concern::within;
use crate::conformance::messages::JULIET;
use crate::conformance::{jid, with_users};
use crate::format::LADDER;
use crate::postgres::{Identity, Postgres, PostgresOptions};
use crate::replicated::Replicated;
use crate::replicated::fake::{Cluster, Outside};
use crate::tagged::assert_golden;
use crate::test_backends::on_every_backend;
use crate::{AddedOutcome, GetLastNumber, GetPrivate, Outcome, PutPrivate, Storage, with_cause_now};

#[path = "../../../tests/postgres/server.rs"]
#[allow(unreachable_pub, reason = "test programs share the file")]
mod server;

/// Writes a private row.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SwapSample {
    user: BareJid,
    value: Vec<u8>,
}

/// The result of [`SwapSample`].
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Swapped {
    bytes: u64,
    has_life_cycle: bool,
}

impl AddedOutcome for Swapped {}

impl Apply for SwapSample {
    type Outcome = Swapped;

    fn check(&self) -> Result<(), StorageError> {
        within("value", self.value.len(), 300)
    }

    fn apply(self, rows: &mut Tx<'_, '_>) -> Result<Swapped, Refusal> {
        let swapped = Swapped { bytes: self.value.len() as u64, has_life_cycle: rows.has_life_cycle };
        PutPrivate { user: self.user, namespace: "n".into(), key: "k".into(), value: self.value }
            .apply(rows)?;
        Ok(swapped)
    }
}

/// Reads the row of [`SwapSample`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct GetSample {
    user: BareJid,
}

impl Lookup for GetSample {
    type Answer = Option<Vec<u8>>;

    fn check(&self) -> Result<(), StorageError> {
        within("name", self.user.as_str().len(), 30)
    }

    fn read(&self, rows: &Rows) -> Result<Self::Answer, Fault> {
        GetPrivate { user: self.user.clone(), namespace: "n".into(), key: "k".into() }.read(rows)
    }
}

fn swap(user: &str, bytes: usize) -> SwapSample {
    SwapSample { user: jid(user), value: vec![7; bytes] }
}

fn get(user: &str) -> GetSample {
    GetSample { user: jid(user) }
}

#[test]
fn each_kind_has_its_own_encoding_name_and_version() {
    let (command, query) = (Command::from(swap("j@d", 1)), Query::from(get("j@d")));
    assert_eq!(
        (command.name(), command.innermost().name(), command.since()),
        ("SwapSample", "SwapSample", 8)
    );
    assert_eq!((query.name(), query.since()), ("GetSample", 8));
    let caused = with_cause_now(Some("k".to_owned()), || command.clone().with_current_cause());
    assert_eq!((caused.innermost(), caused.required_version()), (&command, 8));
    assert_golden!(Command, [("fde8036a40640107", command), ("01c7016b08fde8036a40640107", caused)]);
    assert_golden!(Query, [("fde8036a4064", query)]);
    assert_golden!(Answer, [("fde8010107", Answer::from(AddedAnswer::GetSample(Some(vec![7]))))]);
    assert_golden!(Reply, [("005a020101", Swapped { bytes: 1, has_life_cycle: true }.into_reply())]);
}

#[test]
fn an_answer_is_not_mistaken_for_its_carrier() {
    let answer = Answer::from(AddedAnswer::GetSample(None));
    assert_eq!(<Vec<GetSample> as crate::Asked>::answer(answer), None);
    assert_eq!(<GetSample as crate::Asked>::answer(Answer::Together(Answers::new(Vec::new()))), None);
}

async fn callers_use_added_kinds_like_any_other(storage: Storage) {
    with_users(&storage).await;
    assert_eq!(storage.ask(get(JULIET)).await, Ok(None));
    assert_eq!(storage.run(swap(JULIET, 300)).await, Ok(Swapped { bytes: 300, has_life_cycle: true }));
    assert_eq!(storage.ask(get(JULIET)).await, Ok(Some(vec![7; 300])));
    let together = (vec![get(JULIET), get("j@d")], GetLastNumber { user: jid(JULIET) });
    assert_eq!(storage.ask(together).await, Ok((vec![Some(vec![7; 300]), None], 0)));

    assert_eq!(storage.run(swap("j@d", 1)).await, Err(StorageError::UnknownUser { user: jid("j@d") }));
    assert!(matches!(storage.run(swap(JULIET, 301)).await, Err(StorageError::TooLarge { .. })));
    let long_name = get(&format!("{}@d", "j".repeat(30)));
    assert!(matches!(storage.ask(long_name).await, Err(StorageError::TooLarge { .. })));
}

on_every_backend!(callers_use_added_kinds_like_any_other);

/// A node without a replica, in a cluster whose oldest member runs release 0.6.0.
fn beside_an_earlier_release(cluster: &Cluster) -> Arc<Replicated> {
    Arc::new(Replicated::new(
        Arc::new(Outside { version: 7, ..cluster.outside() }),
        None,
        cluster.links.clone(),
    ))
}

fn unavailable<T>(name: &str) -> Result<T, StorageError> {
    Err(crate::replicated::unknown_elsewhere(name))
}

#[tokio::test]
async fn added_kinds_never_reach_a_node_of_an_earlier_release() {
    let cluster = Cluster::start(1);
    let storage = Storage::replicated(beside_an_earlier_release(&cluster));
    assert_eq!(storage.run(swap(JULIET, 1)).await, unavailable("SwapSample"));
    assert_eq!(storage.ask(get(JULIET)).await, unavailable("GetSample"));
    assert_eq!(storage.ask(vec![get(JULIET); 2]).await, unavailable("GetSample"));
    assert_eq!(cluster.members[0].tried.load(std::sync::atomic::Ordering::SeqCst), 0);
    assert!(cluster.links.asked.lock().is_empty());
}

#[tokio::test]
async fn added_queries_share_a_batch() {
    let cluster = Cluster::start(1);
    let storage = Storage::replicated(cluster.outsider.clone());
    assert_eq!(storage.ask(vec![get(JULIET); 3]).await, Ok(vec![None; 3]));
    assert_eq!(cluster.links.asked.lock().len(), 1);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn postgres_takes_added_kinds_after_the_upgrade_and_raises_its_format() {
    if server::programs().is_err() {
        return;
    }
    let server = server::Server::start(&["fsync = off"]);
    let url = format!("{}?sslmode=disable", server.url("postgres"));
    let options =
        PostgresOptions { slots: 251, patience: Duration::from_secs(120), ..PostgresOptions::new(&url) };
    let database = Postgres::start(options).unwrap();
    let identity = Identity { owner: 7, node: NodeId::new(1), incarnation: Incarnation(1), may_claim: true };
    database.attach(identity).await.unwrap();
    let (client, connection) = tokio_postgres::connect(&url, tokio_postgres::NoTls).await.unwrap();
    tokio::spawn(connection);
    let format =
        async || client.query_one("SELECT format FROM althing_meta", &[]).await.unwrap().get::<_, i64>(0);

    let cluster = Cluster::start(1);
    let mixed = Storage::postgres(database.clone(), Some(beside_an_earlier_release(&cluster)));
    assert_eq!(mixed.run(swap(JULIET, 1)).await, unavailable("SwapSample"));
    assert_eq!(format().await, i64::from(LADDER.first().postgres));

    callers_use_added_kinds_like_any_other(Storage::postgres(database.clone(), None)).await;
    assert_eq!(format().await, i64::from(LADDER.at(8).postgres));
    database.close().await;
}
