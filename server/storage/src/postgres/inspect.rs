//! The facts about each host of the URL, for `althing check`. Nothing is changed.

use std::time::{Duration, Instant};

use super::connection::{Connection, Connector, on_own_thread};
use super::error::{DatabaseError, Failure, optional};
use super::options::PostgresOptions;
use super::schema::Meta;
use super::status::{Durability, read_durability};

const IS_ENCRYPTED: &str = "SELECT EXISTS (SELECT 1 FROM pg_stat_ssl WHERE pid = pg_backend_pid() AND ssl)";
const MAX_CONNECTIONS: &str = "SELECT current_setting('max_connections')::bigint";
const CAN_CREATE: &str = "SELECT COALESCE(has_schema_privilege(current_schema(), 'CREATE'), false)";

/// The result for one host.
#[derive(Debug, Clone)]
pub struct HostReport {
    /// Name and port.
    pub host: String,
    /// Its facts, or why it cannot be used.
    pub result: Result<Report, DatabaseError>,
}

/// The facts about a server.
#[derive(Debug, Clone)]
pub struct Report {
    /// The version of the server.
    pub version: String,
    /// Whether the server says that the connection has TLS.
    pub is_encrypted: bool,
    /// Whether it is a primary that accepts writes.
    pub is_writable: bool,
    /// The time of an empty round trip.
    pub round_trip: Duration,
    /// How many connections it accepts.
    pub max_connections: Option<u32>,
    /// The durability of its commits.
    pub durability: Option<Durability>,
    /// Whether the user may create tables.
    pub can_create_tables: bool,
    /// The format of the tables; `None` if there are none.
    pub format: Option<u32>,
    /// The ID of the cluster or single server to which the database belongs.
    pub owner: Option<u128>,
}

/// Connects once to each host, also to standbys.
///
/// # Errors
/// [`DatabaseError::Settings`].
pub async fn inspect(options: &PostgresOptions) -> Result<Vec<HostReport>, DatabaseError> {
    let connector = Connector::new(options)?;
    on_own_thread(move || {
        let hosts = &connector.target.hosts;
        let reports = hosts.iter().map(|host| {
            let result = connector.connect_to(host).and_then(|connection| report(&connection, hosts.len()));
            HostReport { host: host.to_string(), result: result.map_err(|failure| failure.error) }
        });
        Ok(reports.collect())
    })
    .await
}

fn report(connection: &Connection, hosts: usize) -> Result<Report, Failure> {
    let began = Instant::now();
    connection.execute("SELECT 1")?;
    let (round_trip, meta) = (began.elapsed(), Meta::read(connection)?);
    let max_connections = optional(connection.value::<i64>(MAX_CONNECTIONS))?;
    Ok(Report {
        version: connection.value("SELECT current_setting('server_version')")?,
        is_encrypted: optional(connection.value(IS_ENCRYPTED))?.unwrap_or(false),
        is_writable: connection.is_writable()?,
        round_trip,
        max_connections: max_connections.and_then(|count| u32::try_from(count).ok()),
        durability: read_durability(connection, hosts)?,
        can_create_tables: connection.value(CAN_CREATE)?,
        format: (meta.format > 0).then_some(meta.format),
        owner: meta.owner,
    })
}
