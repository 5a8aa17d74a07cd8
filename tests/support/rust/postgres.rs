//! PostgreSQL as the store of test nodes.
//!
//! With `ALTHING_TEST_STORE=postgres`, each single node and each cluster gets a [`Database`]. Each database has a server of its
//! own in a temporary folder, which ends with it, also if the test is killed.

#[path = "../../../server/storage/tests/postgres/server.rs"]
mod server;

use std::net::{IpAddr, Ipv4Addr};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use anyhow::{Context, Result, anyhow, bail};
use toml::Table;

pub use self::server::{Server, programs};
use crate::deadline::within;
use crate::lab::Lab;
use crate::node::POLL;
use crate::skip::skip;

/// Environment variable with the store of all test nodes.
const STORE: &str = "ALTHING_TEST_STORE";
/// The name of the database, and of its owner. As with most operators, this role is no superuser.
const NAME: &str = "chat";
/// The `application_name` of each standby.
const STANDBY: &str = "standby";
/// Settings of servers with a standby. It connects again soon, and finds all WAL that it has missed.
const REPLICATION: [&str; 2] = ["wal_retrieve_retry_interval = '200ms'", "wal_keep_size = '512MB'"];

/// Whether `ALTHING_TEST_STORE` asks for PostgreSQL.
///
/// # Errors
/// It names no store.
pub fn is_chosen() -> Result<bool> {
    match std::env::var(STORE).unwrap_or_default().as_str() {
        "" | "embedded" => Ok(false),
        "postgres" => Ok(true),
        other => bail!("{STORE} is {other:?}; use embedded or postgres"),
    }
}

/// Reports the current test as skipped if the nodes use PostgreSQL, and returns whether it has. `reason` says what the test
/// needs the embedded store for.
pub fn skip_unless_embedded(reason: &str) -> bool {
    let is_skipped = matches!(is_chosen(), Ok(true));
    if is_skipped {
        skip(&format!("needs the embedded store: {reason}"));
    }
    is_skipped
}

/// An empty database with its server.
#[derive(Debug)]
pub struct Database {
    server: Mutex<Server>,
}

impl Database {
    /// Starts a server, and creates the database.
    ///
    /// # Errors
    /// PostgreSQL is not installed.
    pub fn start() -> Result<Database> {
        Ok(Database { server: Mutex::new(start_server(&[])?) })
    }

    /// Like [`Database::start`]. Without PostgreSQL, it reports the current test as skipped.
    pub fn or_skip() -> Option<Database> {
        Database::start().map_err(|reason| skip(&reason.to_string())).ok()
    }

    /// The database for the nodes of one server, if PostgreSQL is chosen and their `overlay` names no store.
    pub(crate) fn for_nodes(overlay: &str) -> Result<Option<Arc<Database>>> {
        let overlay: Table = overlay.parse().context("the overlay is no TOML")?;
        let has_key = |key| overlay.get("storage").is_some_and(|storage| storage.get(key).is_some());
        if !is_chosen()? || has_key("backend") || has_key("engine") {
            return Ok(None);
        }
        Ok(Some(Arc::new(Database::start()?)))
    }

    /// The value of `storage.url`.
    pub fn url(&self) -> String {
        url(&[&self.server()])
    }

    /// TOML that makes a node use this database.
    pub fn overlay(&self) -> String {
        overlay(&self.url())
    }

    /// Runs statements as the superuser, and returns their rows.
    pub fn sql(&self, sql: &str) -> String {
        self.server().sql(NAME, sql)
    }

    /// Deletes all tables.
    pub fn clear(&self) {
        self.sql(&format!("DROP SCHEMA public CASCADE; CREATE SCHEMA public AUTHORIZATION {NAME}"));
    }

    /// Kills the server with SIGKILL.
    pub fn kill(&self) {
        self.server().kill();
    }

    /// Starts the killed server, and waits until it accepts connections.
    pub fn restart(&self) {
        self.server().restart();
    }

    fn server(&self) -> MutexGuard<'_, Server> {
        self.server.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// An empty database on a primary whose commits wait for a standby.
#[derive(Debug)]
pub struct ReplicatedDatabase {
    /// The server that accepts writes.
    pub primary: Server,
    /// Its synchronous standby.
    pub standby: Server,
    url: String,
}

impl ReplicatedDatabase {
    /// Starts both servers.
    ///
    /// # Errors
    /// PostgreSQL is not installed, or the standby does not become synchronous.
    pub async fn start() -> Result<ReplicatedDatabase> {
        let primary = start_server(&REPLICATION)?;
        // Before the copy, so that the standby has the setting too.
        primary.sql("postgres", &format!("ALTER SYSTEM SET synchronous_standby_names = '{STANDBY}'"));
        primary.sql("postgres", "SELECT pg_reload_conf()");
        let standby = primary.standby(STANDBY);
        let database = ReplicatedDatabase { url: url(&[&primary, &standby]), primary, standby };
        database.until_synchronous().await?;
        Ok(database)
    }

    /// TOML that makes a node use this database. The URL lists the first primary and the first standby.
    pub fn overlay(&self) -> String {
        overlay(&self.url)
    }

    /// Starts a server that follows the standby, for [`ReplicatedDatabase::fail_over`].
    pub fn next_standby(&self) -> Server {
        self.standby.standby(STANDBY)
    }

    /// Kills the primary for good, and promotes the standby. The new primary acknowledges no commit without a standby of its own:
    /// that is `next`.
    pub fn fail_over(&mut self, next: Server) {
        self.primary.kill();
        self.standby.promote();
        self.primary = std::mem::replace(&mut self.standby, next);
    }

    /// Waits until the primary has a synchronous standby.
    ///
    /// # Errors
    /// It takes too long.
    pub async fn until_synchronous(&self) -> Result<()> {
        let count = "SELECT count(*) FROM pg_stat_replication WHERE sync_state = 'sync'";
        within("a synchronous standby", async {
            while self.primary.sql("postgres", count) != "1" {
                tokio::time::sleep(POLL * 10).await;
            }
            Ok(())
        })
        .await
    }
}

/// Starts a server where the nodes reach it, and creates the database with its owner.
fn start_server(settings: &[&str]) -> Result<Server> {
    programs().map_err(|reason| anyhow!(reason))?;
    let address = Lab::inside().map_or(IpAddr::V4(Ipv4Addr::LOCALHOST), |lab| lab.client_address());
    let server = Server::start_on(address, settings);
    server.sql("postgres", &format!("CREATE ROLE {NAME} LOGIN"));
    server.sql("postgres", &format!("CREATE DATABASE {NAME} OWNER {NAME}"));
    server.sql(NAME, &format!("SET ROLE {NAME}; {}", server::layout()));
    Ok(server)
}

fn url(servers: &[&Server]) -> String {
    let hosts: Vec<String> = servers.iter().map(|server| server.address().to_string()).collect();
    format!("postgresql://{NAME}@{}/{NAME}", hosts.join(","))
}

fn overlay(url: &str) -> String {
    format!("[storage]\nbackend = \"postgres\"\nurl = \"{url}\"\n")
}
