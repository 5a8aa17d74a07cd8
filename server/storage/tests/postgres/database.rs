//! An empty database for each test, as a schema of a server that the tests of one process share, and nodes that use it.

use std::io::Write as _;
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Arc, LazyLock};
use std::time::Duration;

use althing_cluster::node_id::{Incarnation, NodeId};
use althing_cluster::store_log::RowReader;
use althing_storage::postgres::{Identity, Postgres, PostgresOptions, Status};
use althing_storage::{CreateAccount, GetAccount, Outcome as _, Storage, StorageError};
use tokio_postgres::{Client, NoTls};

use crate::conformance::{account, jid};
use crate::server::{self, Server};

/// How long a test waits for a condition.
pub const DEADLINE: Duration = Duration::from_mins(1);

/// The ID of the cluster in most tests.
pub const OWNER: u128 = 7;

static SERVER: LazyLock<Result<Server, String>> =
    LazyLock::new(|| server::programs().map(|_| Server::start(&["fsync = off", "max_connections = 300"])));

/// Whether PostgreSQL is installed. If not, reports the test as skipped, in the form that `tests/steps` counts.
pub fn is_installed() -> bool {
    let programs = server::programs();
    if let Err(reason) = &programs {
        let line = format!("\nSKIPPED {}: {reason}\n", std::thread::current().name().unwrap_or("test"));
        // The harness would hide the output of `eprintln!`.
        std::io::stderr().write_all(line.as_bytes()).unwrap();
    }
    programs.is_ok()
}

pub struct Database {
    pub port: u16,
    schema: String,
    /// A connection of the test itself.
    pub client: Client,
}

impl Database {
    /// `None` if PostgreSQL is not installed.
    pub async fn create() -> Option<Database> {
        static COUNT: AtomicU32 = AtomicU32::new(0);
        let (server, schema) = (SERVER.as_ref().ok()?, format!("s{}", COUNT.fetch_add(1, Ordering::Relaxed)));
        let (client, connection) = tokio_postgres::connect(&server.url("postgres"), NoTls).await.unwrap();
        tokio::spawn(connection);
        client.batch_execute(&format!("CREATE SCHEMA {schema}; SET search_path = {schema}")).await.unwrap();
        client.batch_execute(&server::layout()).await.unwrap();
        Some(Database { port: server.port(), schema, client })
    }

    pub async fn sql(&self, sql: &str) {
        self.client.batch_execute(sql).await.unwrap();
    }

    /// The options with these ports, of the server or of proxies.
    pub fn options_at(&self, ports: &[u16]) -> PostgresOptions {
        let hosts: Vec<_> = ports.iter().map(|port| format!("127.0.0.1:{port}")).collect();
        let (hosts, schema) = (hosts.join(","), &self.schema);
        options(&format!(
            "postgresql://althing@{hosts}/postgres?sslmode=disable&options=-csearch_path%3D{schema}"
        ))
    }

    pub fn options(&self) -> PostgresOptions {
        self.options_at(&[self.port])
    }

    pub async fn node(&self, number: u64) -> Node {
        Node::attached(self.options(), number).await
    }
}

/// Few slots, which are created quickly, and which unrelated accounts share.
pub fn options(url: &str) -> PostgresOptions {
    PostgresOptions { slots: 251, readers: 2, patience: DEADLINE, ..PostgresOptions::new(url) }
}

pub fn identity(number: u64) -> Identity {
    Identity { owner: OWNER, node: NodeId::new(number), incarnation: Incarnation(1), may_claim: true }
}

pub struct Node {
    pub database: Arc<Postgres>,
    pub storage: Storage,
}

impl Node {
    pub fn start(options: PostgresOptions) -> Node {
        let database = Postgres::start(options).unwrap();
        Node { storage: Storage::postgres(Arc::clone(&database), None), database }
    }

    pub async fn attached(options: PostgresOptions, number: u64) -> Node {
        let node = Node::start(options);
        node.database.attach(identity(number)).await.unwrap();
        node
    }

    /// As [`attached`](Self::attached), with timeouts so short that the first attempts can fail on a busy machine.
    pub async fn with_short_timeouts(options: PostgresOptions) -> Node {
        let url = format!("{}&connect_timeout=1", options.url);
        let node = Node::start(PostgresOptions { url, patience: Duration::from_secs(2), ..options });
        until(async || node.database.attach(identity(1)).await.is_ok()).await;
        node
    }

    /// Creates an account. This returns `true` only the first time, so it shows a change that is made twice.
    pub async fn create(&self, name: &str) -> Result<bool, StorageError> {
        // Without the life cycle, whose format switch would be another commit for the tests to cut.
        let create = CreateAccount { user: jid(&format!("{name}@example.com")), account: account(1) };
        bool::of_reply(self.storage.backend.run(create.into()).await?)
    }

    pub async fn has(&self, name: &str) -> Result<bool, StorageError> {
        Ok(self.storage.ask(GetAccount { user: jid(&format!("{name}@example.com")) }).await?.is_some())
    }

    pub async fn until(&self, holds: impl FnMut(&Status) -> bool) {
        let mut status = self.database.watch();
        let is_met = tokio::time::timeout(DEADLINE, status.wait_for(holds)).await.is_ok();
        assert!(is_met, "{:?}", self.database.status());
    }
}

/// Waits for a condition.
pub async fn until(mut holds: impl AsyncFnMut() -> bool) {
    let waiting = async {
        while !holds().await {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    tokio::time::timeout(DEADLINE, waiting).await.unwrap();
}

pub fn is_unavailable<T>(result: &Result<T, StorageError>) -> bool {
    matches!(result, Err(StorageError::Unavailable { .. }))
}

/// All rows as a backup has them.
pub async fn rows_of(storage: &Storage) -> Vec<(Vec<u8>, Vec<u8>)> {
    read_to_end(storage.engine.read_rows().await.unwrap()).await.unwrap()
}

/// The rows of a backup that has begun.
pub async fn read_to_end(mut reader: Box<dyn RowReader>) -> std::io::Result<Vec<(Vec<u8>, Vec<u8>)>> {
    let mut rows = Vec::new();
    while let Some(chunk) = reader.next().await? {
        let mut rest = &chunk[..];
        while !rest.is_empty() {
            rows.push((field(&mut rest), field(&mut rest)));
        }
    }
    Ok(rows)
}

fn field(bytes: &mut &[u8]) -> Vec<u8> {
    let (length, rest) = bytes.split_first_chunk().unwrap();
    let (field, rest) = rest.split_at(u32::from_be_bytes(*length) as usize);
    *bytes = rest;
    field.to_vec()
}
