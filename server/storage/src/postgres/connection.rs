//! A connection to the first host that accepts writes, and its round trips.
//!
//! Each connection has a runtime of its own, which runs only while a thread of the store waits for an answer. So these threads are
//! ordinary blocking code, and dropping a connection closes its socket at once.

use std::collections::HashMap;
use std::fmt;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use bytes::BytesMut;
use futures_util::FutureExt as _;
use futures_util::future::{Either, ready};
use parking_lot::Mutex;
use tokio::runtime::{Builder, Runtime};
use tokio::time::timeout;
use tokio_postgres::config::SslMode;
use tokio_postgres::types::{FromSql, IsNull, ToSql, Type};
use tokio_postgres::{Client, Config, Row, Statement};
use tokio_postgres_rustls::MakeRustlsConnect;

use super::error::{DatabaseError, Failure, optional};
use super::options::PostgresOptions;
use super::tls::TlsMode;
use super::url::{Host, Target};

/// The default of `connect_timeout`, for each address of a host. The whole login may take twice as long.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);

/// The default of `tcp_user_timeout`: a connection ends if sent data is not acknowledged for this long.
const TCP_TIMEOUT: Duration = Duration::from_secs(5);

/// A node that is paused in a transaction keeps its locks for 5 s at most, and others wait for 1 s at a time.
const SETTINGS: &str = "SET lock_timeout = '1s'; SET idle_in_transaction_session_timeout = '5s'";

/// Settings that only PostgreSQL itself may know.
const TUNING: [&str; 2] = [
    // Each statement has one good plan, by the primary key. A plan for a table that was empty would be kept while it grows.
    "SET jit = off; SET enable_seqscan = off; SET enable_bitmapscan = off; SET plan_cache_mode = force_generic_plan",
    // The server notices a node that has vanished, also while it sends to it.
    "SET tcp_keepalives_idle = 5; SET tcp_keepalives_interval = 2; SET tcp_user_timeout = 10000",
];

/// Begins a transaction in which each statement sees what was committed before it, and so what the last holder of a lock wrote.
pub(super) const BEGIN: &str = "BEGIN ISOLATION LEVEL READ COMMITTED";

/// Begins a transaction that sees one snapshot.
pub(super) const BEGIN_SNAPSHOT: &str = "BEGIN ISOLATION LEVEL REPEATABLE READ, READ ONLY";
pub(super) const COMMIT: &str = "COMMIT";
pub(super) const ROLLBACK: &str = "ROLLBACK";

/// Opens connections.
pub(super) struct Connector {
    pub(super) target: Target,
    timeout: Duration,
    /// The index of the host that worked last. It is tried first, so a former primary that comes back does not get the node back.
    preferred: AtomicUsize,
}

impl Connector {
    /// Checks the options and the files that they name.
    pub(super) fn new(options: &PostgresOptions) -> Result<Self, DatabaseError> {
        let target = Target::of(options)?;
        let connector = Connector { target, timeout: options.patience, preferred: AtomicUsize::new(0) };
        connector.target.tls.connector()?;
        connector.config()?;
        Ok(connector)
    }

    /// Connects to the first host that accepts writes, as libpq does with `target_session_attrs=read-write`.
    pub(super) fn connect(&self) -> Result<Connection, Failure> {
        let (hosts, first) = (&self.target.hosts, self.preferred.load(Ordering::Relaxed));
        let (mut reasons, mut refusal) = (Vec::new(), None);
        for (index, host) in hosts.iter().enumerate().cycle().skip(first).take(hosts.len()) {
            match self.connect_to(host).and_then(|connection| Ok((connection.is_writable()?, connection))) {
                Ok((true, connection)) => {
                    self.preferred.store(index, Ordering::Relaxed);
                    return Ok(connection);
                }
                Ok((false, _)) => reasons.push(format!("{host}: it accepts no writes")),
                Err(Failure { error: DatabaseError::Away(why), .. }) => {
                    reasons.push(format!("{host}: {why}"))
                }
                Err(other) => refusal = refusal.or(Some(other)),
            }
        }
        Err(refusal.unwrap_or_else(|| Failure::away(reasons.join("; "))))
    }

    /// Connects to one host, which may be a standby.
    pub(super) fn connect_to(&self, host: &Host) -> Result<Connection, Failure> {
        let (mut config, tls) = (self.config()?, self.target.tls.connector()?);
        config.host(host.name.as_str()).port(host.port);
        if let Some(address) = host.address {
            config.hostaddr(address);
        }
        let mode = match self.target.tls.mode {
            // As in libpq, a Unix socket has no TLS.
            _ if host.name.starts_with('/') => SslMode::Disable,
            TlsMode::Disable => SslMode::Disable,
            TlsMode::Prefer => SslMode::Prefer,
            TlsMode::Require | TlsMode::VerifyCa | TlsMode::VerifyFull => SslMode::Require,
        };
        let connection = match self.log_in(config.ssl_mode(mode), tls.clone(), host) {
            Err(Failure { error: DatabaseError::Tls(_), .. }) if mode == SslMode::Prefer => {
                self.log_in(config.ssl_mode(SslMode::Disable), tls, host)
            }
            other => other,
        }?;
        connection.execute(SETTINGS)?;
        for settings in TUNING {
            optional(connection.execute(settings))?;
        }
        Ok(connection)
    }

    /// The options of the URL with the password and the defaults.
    fn config(&self) -> Result<Config, DatabaseError> {
        let mut config = self.target.config.clone();
        if let Some(path) = &self.target.password_file {
            let password = std::fs::read_to_string(path).map_err(|error| {
                DatabaseError::Settings(format!(
                    "cannot read storage.password_file {}: {error}",
                    path.display()
                ))
            })?;
            config.password(password.trim_end_matches(['\r', '\n']));
        }
        if config.get_application_name().is_none() {
            config.application_name("althing");
        }
        if config.get_connect_timeout().is_none() {
            config.connect_timeout(CONNECT_TIMEOUT);
        }
        if config.get_tcp_user_timeout().is_none() {
            config.tcp_user_timeout(TCP_TIMEOUT);
        }
        if config.get_keepalives_idle() == Config::new().get_keepalives_idle() {
            config.keepalives_idle(TCP_TIMEOUT);
        }
        if config.get_keepalives_interval().is_none() {
            config.keepalives_interval(Duration::from_secs(1));
        }
        Ok(config)
    }

    fn log_in(&self, config: &Config, tls: MakeRustlsConnect, host: &Host) -> Result<Connection, Failure> {
        let runtime = Builder::new_current_thread().enable_all().build();
        let runtime = runtime.map_err(|error| Failure::away(error.to_string()))?;
        let limit = config.get_connect_timeout().copied().unwrap_or(CONNECT_TIMEOUT).saturating_mul(2);
        match wait(&runtime, limit, Box::pin(config.connect(tls))) {
            Ok((client, socket)) => {
                runtime.spawn(socket);
                let (host, timeout) = (host.to_string(), self.timeout);
                Ok(Connection { host, client, statements: Mutex::default(), timeout, runtime })
            }
            Err(failure) => {
                // The lookup of a name may still run.
                runtime.shutdown_background();
                Err(failure)
            }
        }
    }
}

fn wait<T>(
    runtime: &Runtime,
    limit: Duration,
    answer: impl Future<Output = Result<T, tokio_postgres::Error>>,
) -> Result<T, Failure> {
    match runtime.block_on(async { timeout(limit, answer).await }) {
        Ok(answer) => Ok(answer?),
        Err(_) => Err(Failure::away(format!("no answer within {limit:?}"))),
    }
}

/// An open connection. It must not be used or dropped in a task of another runtime.
pub(super) struct Connection {
    /// Name and port.
    pub(super) host: String,
    client: Client,
    statements: Mutex<HashMap<&'static str, Statement>>,
    timeout: Duration,
    runtime: Runtime,
}

impl Connection {
    /// Sends all calls at once, and returns the rows of each, or the first failure.
    pub(super) fn round_trip(&self, calls: &[Call<'_>]) -> Result<Vec<Vec<Row>>, Failure> {
        let statements = calls.iter().map(|call| self.prepare(call.sql)).collect::<Result<Vec<_>, _>>()?;
        wait(&self.runtime, self.timeout, async {
            let mut sent = Vec::with_capacity(calls.len());
            for (call, statement) in calls.iter().zip(&statements) {
                let mut answer = Box::pin(async move {
                    let values: Vec<_> =
                        call.values.iter().map(|value| value as &(dyn ToSql + Sync)).collect();
                    self.client.query(statement, &values).await
                });
                // The first poll queues the request. If that fails, no later call is sent, and so no COMMIT.
                sent.push(match answer.as_mut().now_or_never() {
                    Some(rows) => Either::Left(ready(Ok(rows?))),
                    None => Either::Right(answer),
                });
            }
            let mut answers = Vec::with_capacity(sent.len());
            for answer in sent {
                answers.push(answer.await?);
            }
            Ok(answers)
        })
    }

    /// The rows of one call.
    pub(super) fn query(&self, call: Call<'_>) -> Result<Vec<Row>, Failure> {
        Ok(self.round_trip(&[call])?.pop().unwrap_or_default())
    }

    /// The first column of the first row of a statement.
    pub(super) fn value<T: for<'a> FromSql<'a>>(&self, sql: &'static str) -> Result<T, Failure> {
        let rows = self.query(Call::new(sql))?;
        Ok(rows.first().ok_or_else(|| Failure::away("a statement has returned no row"))?.try_get(0)?)
    }

    /// Runs statements without values.
    pub(super) fn execute(&self, sql: &'static str) -> Result<(), Failure> {
        wait(&self.runtime, self.timeout, self.client.batch_execute(sql))
    }

    /// Whether the server is a primary that accepts writes.
    pub(super) fn is_writable(&self) -> Result<bool, Failure> {
        Ok(self.value::<String>("SELECT current_setting('transaction_read_only')")? == "off")
    }

    fn prepare(&self, sql: &'static str) -> Result<Statement, Failure> {
        let mut statements = self.statements.lock();
        if let Some(known) = statements.get(sql) {
            return Ok(known.clone());
        }
        let statement = wait(&self.runtime, self.timeout, self.client.prepare(sql))?;
        statements.insert(sql, statement.clone());
        Ok(statement)
    }
}

/// A statement with its values. The text is a constant, so no data can become a part of it.
pub(super) struct Call<'a> {
    sql: &'static str,
    values: Vec<Value<'a>>,
}

impl<'a> Call<'a> {
    pub(super) fn new(sql: &'static str) -> Self {
        Call { sql, values: Vec::new() }
    }

    /// Adds the next value: `$1`, then `$2`.
    pub(super) fn with(mut self, value: impl ToSql + Sync + 'a) -> Self {
        self.values.push(Value(Box::new(value)));
        self
    }
}

/// A value that is hidden from the log. At the level `debug` the library logs all values, which are messages and credentials.
struct Value<'a>(Box<dyn ToSql + Sync + 'a>);

impl fmt::Debug for Value<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("_")
    }
}

type Encoded = Result<IsNull, Box<dyn std::error::Error + Sync + Send>>;

impl ToSql for Value<'_> {
    fn to_sql(&self, kind: &Type, out: &mut BytesMut) -> Encoded {
        self.0.to_sql_checked(kind, out)
    }

    fn accepts(_: &Type) -> bool {
        true
    }

    fn to_sql_checked(&self, kind: &Type, out: &mut BytesMut) -> Encoded {
        self.0.to_sql_checked(kind, out)
    }
}

/// Runs blocking work in a thread of its own, and waits for its result.
pub(super) async fn on_own_thread<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, Failure> + Send + 'static,
) -> Result<T, DatabaseError> {
    let (reply, result) = tokio::sync::oneshot::channel();
    spawn("store-job", move || {
        let _gone = reply.send(work());
    })?;
    let result =
        result.await.map_err(|_| DatabaseError::Away("a thread of the store panicked".to_owned()))?;
    result.map_err(|failure| failure.error)
}

/// Starts a thread of the store.
pub(super) fn spawn(name: &str, work: impl FnOnce() + Send + 'static) -> Result<(), DatabaseError> {
    let started = std::thread::Builder::new().name(name.to_owned()).spawn(work);
    started.map(drop).map_err(|error| DatabaseError::Away(format!("cannot start a thread: {error}")))
}
