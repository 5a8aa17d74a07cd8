//! The state of the database, for `althing check`.

use serde::{Deserialize, Serialize};

use althing_storage::postgres;
use althing_storage::postgres::{DatabaseError, Durability, PostgresOptions, Report};

use super::Database;
use super::claim::Claim;

/// The cure for too few connections.
pub const MORE_CONNECTIONS: &str = "Raise max_connections, the CONNECTION LIMIT of the user or the database, or max_client_conn of the pooler.";

/// Whose the database is, as one node sees it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Ownership {
    /// It belongs to this node, or to its cluster.
    Own,
    /// It has no owner, and this node may claim it.
    Free,
    /// It has no owner, and this node may not claim it.
    Empty,
    /// It belongs to another server or cluster.
    Foreign,
    /// The node does not run, or has not found its cluster.
    Unknown,
}

impl Ownership {
    /// Why the node does not use such a database, and the cure.
    pub fn obstacle(self) -> Option<(&'static str, &'static str)> {
        match self {
            Ownership::Own | Ownership::Free | Ownership::Unknown => None,
            Ownership::Empty => Some((
                "the database has no data from this server",
                "Check storage.url, which has to be the same on all nodes; a new cluster also needs the node \
                 that bootstrapped it. If the data is permanently lost, `althing database take-over` starts \
                 over with the empty database",
            )),
            Ownership::Foreign => Some((
                "the database belongs to another server or cluster",
                "If that one is permanently gone, run `althing database take-over` on the new one. Otherwise \
                 point storage.url at a different database",
            )),
        }
    }
}

/// The result of one connection to each host of the database. It contains no secret.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DatabaseReport {
    /// User, hosts and name of the database.
    pub name: String,
    /// The hosts, in the order of `storage.url`.
    pub hosts: Vec<Host>,
    /// How many connections the node opens if it can.
    #[serde(default)]
    pub wanted_connections: usize,
    /// Why the running node cannot use the database now.
    pub problem: Option<String>,
}

/// One host of `storage.url`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Host {
    /// Its `host:port`, or the path of its socket.
    pub address: String,
    /// Its answer, or the reason why there is none.
    pub answer: Result<Server, Failure>,
}

/// Why a host has not answered.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Failure {
    /// The step that has failed.
    pub step: Step,
    /// The error.
    pub text: String,
    /// What to do, if the step does not tell.
    #[serde(default)]
    pub cure: Option<String>,
}

/// The steps of a connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Step {
    /// Reaching the server.
    Connection,
    /// The handshake, and the check of the certificate.
    Tls,
    /// User and password.
    Login,
    /// Opening the database, and reading from it.
    Database,
}

/// A PostgreSQL server that has answered.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Server {
    /// Its version.
    pub version: String,
    /// Whether it accepts changes. Otherwise it is a standby.
    pub is_primary: bool,
    /// Whether the connection uses TLS.
    pub is_encrypted: bool,
    /// The time of one round trip, in microseconds.
    pub round_trip_us: u64,
    /// The format of the tables; `None` if there are none.
    pub format: Option<u32>,
    /// Whether the user may create tables.
    pub can_create_tables: bool,
    /// Whose the database is.
    pub ownership: Ownership,
    /// The number of connected standbys that a failover may promote; `None` if the server does not tell how durable its
    /// commits are.
    pub standbys: Option<u32>,
    /// How acknowledged data can be lost, each with its cure.
    pub warnings: Vec<String>,
    /// Whether the connection goes through a pooler.
    #[serde(default)]
    pub is_pooled: bool,
    /// How many connections all nodes together can have, if that is known.
    #[serde(default)]
    pub available_connections: Option<u32>,
    /// The result of a transaction that writes; `None` if none was tried.
    #[serde(default)]
    pub trial: Option<Result<(), Failure>>,
}

impl Server {
    fn of(report: Report, ownership: Ownership) -> Self {
        let warnings = report.durability.iter().flat_map(|durability| durability.warnings());
        let warnings = warnings.map(str::to_owned).collect();
        Server {
            version: report.version,
            is_primary: report.is_writable,
            is_encrypted: report.is_encrypted,
            round_trip_us: u64::try_from(report.round_trip.as_micros()).unwrap_or(u64::MAX),
            format: report.format,
            can_create_tables: report.can_create_tables,
            ownership,
            standbys: report.durability.map(|durability| durability.standbys),
            warnings,
            is_pooled: report.is_pooled,
            available_connections: report.available_connections,
            trial: report.trial.map(|trial| trial.map_err(trial_failure)),
        }
    }
}

/// A trial already has a connection, so the only setting that it can refuse is a distributed table.
fn trial_failure(error: DatabaseError) -> Failure {
    const CURE: &str = "Stop the nodes, and run SELECT undistribute_table('NAME') for each table.";
    match error {
        DatabaseError::Settings(text) => Failure { step: Step::Database, text, cure: Some(CURE.to_owned()) },
        other => other.into(),
    }
}

impl From<DatabaseError> for Failure {
    fn from(error: DatabaseError) -> Self {
        // Without the cure in the text of the error: the checklist has its own.
        let cure = match &error {
            DatabaseError::TooManyConnections(_) => Some(MORE_CONNECTIONS),
            DatabaseError::NoStandby => {
                Some("Start the standby, or change synchronous_standby_names on the primary.")
            }
            DatabaseError::NoRights(_) => {
                Some("Make the user in storage.url the owner of the database and its tables.")
            }
            DatabaseError::DiskFull(_) => Some("Expand the database's disk."),
            _ => None,
        };

        let (step, text) = match error {
            DatabaseError::NoStandby => (
                Step::Database,
                "commits are waiting for a synchronous standby that is not responding".to_owned(),
            ),
            DatabaseError::Away(why) | DatabaseError::TooManyConnections(why) => (Step::Connection, why),
            DatabaseError::Tls(why) => (Step::Tls, why),
            DatabaseError::Login(why) => (Step::Login, why),
            DatabaseError::NoDatabase(why) | DatabaseError::NoRights(why) => (Step::Database, why),
            other => (Step::Database, other.to_string()),
        };
        Failure { step, text, cure: cure.map(str::to_owned) }
    }
}

impl DatabaseReport {
    /// Connects to each host. `ownership` judges the owner that a host names.
    /// `has_replicated_disk` is the value of `storage.replicated_disk`.
    ///
    /// # Errors
    /// A file that the options name cannot be read.
    pub async fn read(
        options: &PostgresOptions,
        has_replicated_disk: bool,
        ownership: impl Fn(Option<u128>) -> Ownership,
    ) -> Result<Self, DatabaseError> {
        let hosts = Box::pin(postgres::inspect(options)).await?.into_iter().map(|host| {
            let answer = host.result.map_err(Failure::from).map(|mut report| {
                if has_replicated_disk {
                    report.durability = report.durability.map(Durability::on_replicated_disk);
                }
                let ownership = ownership(report.owner);
                Server::of(report, ownership)
            });
            Host { address: host.host, answer }
        });
        Ok(DatabaseReport {
            name: options.describe(),
            hosts: hosts.collect(),
            wanted_connections: options.readers + 1,
            problem: None,
        })
    }
}

impl Database {
    /// Connects to each host anew, with the present content of the files that the configuration names.
    ///
    /// # Errors
    /// A file cannot be read.
    pub async fn report(&self) -> anyhow::Result<DatabaseReport> {
        let own = self.owner.get().copied();
        let claim = self.read_claim().await?;
        let ownership = |found: Option<u128>| match (own, found) {
            (None, _) => Ownership::Unknown,
            (Some(own), Some(found)) if found == own.0 => Ownership::Own,
            (Some(_), Some(_)) => Ownership::Foreign,
            (Some(own), None) if claim == Some(Claim::Pending(own)) => Ownership::Free,
            (Some(_), None) => Ownership::Empty,
        };
        let report = DatabaseReport::read(&self.options, self.has_replicated_disk, ownership).await?;
        Ok(DatabaseReport { problem: self.problem(), ..report })
    }
}
