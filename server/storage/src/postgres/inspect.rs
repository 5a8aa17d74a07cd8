//! The facts about each host of the URL, for `althing check`. A trial transaction is committed, but leaves nothing behind.

use std::time::{Duration, Instant};

use super::connection::{BEGIN, COMMIT, Call, Connection, Connector, on_own_thread};
use super::error::{DatabaseError, Failure, optional};
use super::options::PostgresOptions;
use super::schema::{FORMAT, Meta};
use super::status::{Durability, check_standby, read_durability};

const MAX_CONNECTIONS: &str = "SELECT current_setting('max_connections')::bigint";
const CAN_CREATE: &str = "SELECT COALESCE(has_schema_privilege(current_schema(), 'CREATE'), false)";
const IS_SYNCHRONOUS: &str = "SELECT current_setting('synchronous_standby_names') <> '' \
     AND current_setting('synchronous_commit') NOT IN ('off', 'local')";

/// What other programs leave of the limits of the server, the user and the database. A superuser has only the first.
const CONNECTIONS: &str = "WITH others AS (SELECT usename, datname FROM pg_stat_activity WHERE datname IS NOT NULL \
     AND usename IS NOT NULL AND application_name <> current_setting('application_name')) \
     SELECT LEAST(current_setting('max_connections')::bigint - (SELECT count(*) FROM others) \
     - CASE WHEN rolsuper THEN 0 ELSE current_setting('superuser_reserved_connections')::bigint END, \
     CASE WHEN rolconnlimit >= 0 AND NOT rolsuper THEN rolconnlimit - (SELECT count(*) FROM others WHERE usename = rolname) END, \
     CASE WHEN datconnlimit >= 0 AND NOT rolsuper THEN datconnlimit - (SELECT count(*) FROM others WHERE datname = d.datname) END) \
     FROM pg_roles, pg_database AS d WHERE rolname = session_user AND d.datname = current_database()";

/// Needs each right and each lock of a table that a node needs. No row of the store has such a key.
const TRY_TABLES: &str = "SELECT 1 FROM althing_meta WHERE false FOR SHARE; SELECT 1 FROM althing_slots WHERE false FOR UPDATE; \
     INSERT INTO althing_writers SELECT * FROM althing_writers WHERE false ON CONFLICT (node) DO UPDATE SET batch = 0; \
     INSERT INTO althing_hot VALUES ('\\xff'::bytea || int4send(pg_backend_pid()), NULL, '') ON CONFLICT (k) DO UPDATE SET v = ''; \
     INSERT INTO althing_cold VALUES ('\\xff'::bytea || int4send(pg_backend_pid()), NULL, '') ON CONFLICT (k) DO UPDATE SET v = ''; \
     DELETE FROM althing_hot WHERE k = '\\xff'::bytea || int4send(pg_backend_pid()); \
     DELETE FROM althing_cold WHERE k = '\\xff'::bytea || int4send(pg_backend_pid())";
const TRY_CREATE: &str = "CREATE TABLE althing_trial (k bytea PRIMARY KEY); DROP TABLE althing_trial";

const HAS_CITUS: &str = "SELECT to_regclass('pg_dist_partition') IS NOT NULL";
const DISTRIBUTED: &str = "SELECT string_agg(relname::text, ', ' ORDER BY relname) FROM pg_dist_partition \
     JOIN pg_class ON pg_class.oid = logicalrelid WHERE relname ~ '^althing_' AND pg_table_is_visible(pg_class.oid)";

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
    /// Whether the connection has TLS. With a pooler, that is the connection to the pooler.
    pub is_encrypted: bool,
    /// Whether the connection goes through a pooler.
    pub is_pooled: bool,
    /// Whether it is a primary that accepts writes.
    pub is_writable: bool,
    /// The time of an empty round trip.
    pub round_trip: Duration,
    /// How many connections it accepts.
    pub max_connections: Option<u32>,
    /// How many of them all nodes together can have; `None` if that is not known, as behind a pooler.
    pub available_connections: Option<u32>,
    /// The durability of its commits.
    pub durability: Option<Durability>,
    /// Whether the user may create tables.
    pub can_create_tables: bool,
    /// The format of the tables; `None` if there are none.
    pub format: Option<u32>,
    /// The ID of the cluster or single server to which the database belongs.
    pub owner: Option<u128>,
    /// The result of a transaction that writes; `None` if the other facts rule it out.
    pub trial: Option<Result<(), DatabaseError>>,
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
    let round_trip = began.elapsed();

    let meta = Meta::read(connection)?;
    let count = |sql| -> Result<Option<u32>, Failure> {
        Ok(optional(connection.value::<i64>(sql))?.and_then(|count| u32::try_from(count.max(0)).ok()))
    };
    let mut report = Report {
        version: connection.value("SELECT current_setting('server_version')")?,
        is_encrypted: connection.is_encrypted,
        is_pooled: connection.is_pooled(),
        is_writable: connection.is_writable()?,
        round_trip,
        max_connections: count(MAX_CONNECTIONS)?,
        available_connections: if connection.is_pooled() { None } else { count(CONNECTIONS)? },
        durability: read_durability(connection, hosts)?,
        can_create_tables: connection.value(CAN_CREATE)?,
        format: (meta.format > 0).then_some(meta.format),
        owner: meta.owner,
        trial: None,
    };

    let statements = match report.format {
        Some(format) => (format <= FORMAT).then_some(TRY_TABLES),
        None => report.can_create_tables.then_some(TRY_CREATE),
    };
    if report.is_writable
        && let Some(statements) = statements
    {
        let waits_for_standby = optional(connection.value::<bool>(IS_SYNCHRONOUS))?.unwrap_or(false);
        report.trial =
            Some(try_commit(connection, statements, waits_for_standby).map_err(|failure| failure.error));
    }
    Ok(report)
}

/// Citus has no snapshot across shards, so a node that holds a slot's lock can read half of an earlier commit.
fn refuse_distributed(connection: &Connection) -> Result<(), Failure> {
    if optional(connection.value::<bool>(HAS_CITUS))? == Some(true)
        && let Some(tables) = connection.value::<Option<String>>(DISTRIBUTED)?
    {
        let why =
            format!("Citus distributes {tables}, so nodes can read partial commits and reorder messages");
        return Err(DatabaseError::Settings(why).into());
    }
    Ok(())
}

fn try_commit(
    connection: &Connection,
    statements: &'static str,
    waits_for_standby: bool,
) -> Result<(), Failure> {
    refuse_distributed(connection)?;
    // A commit that waits for a standby keeps its connection, so no further one is added.
    check_standby(connection)?;
    connection.query(Call::new(BEGIN))?;
    connection.execute(statements).map_err(|failure| match failure.is_contention() {
        true => Failure::away("a table is locked, as by VACUUM FULL or an open transaction: see pg_locks"),
        false => failure,
    })?;
    connection.execute(COMMIT).map_err(|failure| match failure.is_timeout && waits_for_standby {
        true => DatabaseError::NoStandby.into(),
        false => failure,
    })
}
