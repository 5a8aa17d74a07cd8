//! A connection to the first host that accepts writes, and its round trips.
//!
//! Each connection has a runtime of its own, which runs only while a thread of the store waits for an answer. So these threads are
//! ordinary blocking code, and dropping a connection closes its socket at once.
//!
//! A pooler such as PgBouncer may give each transaction another session of the server, which other clients use too. So a connection
//! through a pooler leaves nothing in a session: its statements have no names, and each transaction makes its own settings.

use std::collections::HashMap;
use std::fmt;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use bytes::BytesMut;
use futures_util::FutureExt as _;
use futures_util::future::{Either, poll_fn, ready};
use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::runtime::{Builder, Runtime};
use tokio::time::timeout;
use tokio_postgres::config::SslMode;
use tokio_postgres::types::{FromSql, IsNull, ToSql, Type};
use tokio_postgres::{AsyncMessage, Client, Config, Row, Socket, Statement};

use althing_proto::text::decode_secret;

use super::error::{DatabaseError, Failure, optional};
use super::options::PostgresOptions;
use super::tls::{Handshake, TlsMode};
use super::url::{Host, Target};

/// The default of `connect_timeout`, for each address of a host. The whole login may take twice as long.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);

/// The default of `tcp_user_timeout`: a connection ends if sent data is not acknowledged for this long.
const TCP_TIMEOUT: Duration = Duration::from_secs(5);

/// The `application_name` of the login. A pooler logs in by itself, and then sets the name of its client with a statement.
const LOGIN_NAME: &str = "althing (connecting)";
const IS_DIRECT: &str = "SELECT EXISTS (SELECT 1 FROM pg_settings \
                         WHERE name = 'application_name' AND setting = 'althing (connecting)' AND source = 'client')";
/// Poolers keep this setting for each of their clients.
const SET_NAME: &str = "SELECT set_config('application_name', $1, false)";

const NO_FREE_SESSION: &str = "the login works, but statements get no response; if this is a pooler, its pool is exhausted or its \
     database is unavailable";

/// The types of all values of statements.
const TYPES: [Type; 5] = [Type::INT8, Type::BYTEA, Type::INT8_ARRAY, Type::BYTEA_ARRAY, Type::TEXT];

/// A node that is paused in a transaction keeps its locks for 5 s at most, and others wait for 1 s at a time.
const SETTINGS: &str = "SET lock_timeout = '1s'; SET idle_in_transaction_session_timeout = '5s'";

/// Each statement has one good plan, by the primary key. A plan for a table that was empty would be kept while it grows. Only
/// PostgreSQL itself may know these settings.
const PLANNING: &str = "SET jit = off; SET enable_seqscan = off; SET enable_bitmapscan = off; SET plan_cache_mode = force_generic_plan";

/// The server notices a node that has vanished, also while it sends to it. Only PostgreSQL itself may know this.
const KEEPALIVE: &str =
    "SET tcp_keepalives_idle = 5; SET tcp_keepalives_interval = 2; SET tcp_user_timeout = 10000";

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
    /// Whether the log has said that a server offers no TLS.
    has_warned: AtomicBool,
}

impl Connector {
    /// Checks the options and the files that they name.
    pub(super) fn new(options: &PostgresOptions) -> Result<Self, DatabaseError> {
        let target = Target::of(options)?;
        let connector = Connector {
            target,
            timeout: options.patience,
            preferred: AtomicUsize::new(0),
            has_warned: AtomicBool::new(false),
        };
        connector.target.tls.handshake()?;
        connector.config()?;
        Ok(connector)
    }

    /// Connects to the first host that accepts writes, as libpq does with `target_session_attrs=read-write`.
    pub(super) fn connect(&self) -> Result<Connection, Failure> {
        let hosts = &self.target.hosts;
        let first = self.preferred.load(Ordering::Relaxed);
        let mut reasons = Vec::new();
        let mut refusal = None;

        for (index, host) in hosts.iter().enumerate().cycle().skip(first).take(hosts.len()) {
            match self.connect_to(host).and_then(|connection| Ok((connection.is_writable()?, connection))) {
                Ok((true, connection)) => {
                    self.preferred.store(index, Ordering::Relaxed);
                    let prefers_tls = self.target.tls.mode == TlsMode::Prefer && !host.is_local();
                    if prefers_tls
                        && !connection.is_encrypted
                        && !self.has_warned.swap(true, Ordering::Relaxed)
                    {
                        tracing::warn!(
                            host = connection.host,
                            "the database does not offer TLS, so traffic to it is unencrypted: set ssl = on \
                             in PostgreSQL, or sslmode=disable in storage.url"
                        );
                    }
                    return Ok(connection);
                }
                Ok((false, _)) => reasons.push(format!("{host}: it is read-only")),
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
        let mut config = self.config()?;
        let tls = self.target.tls.handshake()?;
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
        let mut connection = self.log_in(config.ssl_mode(mode), tls, host)?;
        let name = self.target.config.get_application_name().unwrap_or("althing");
        connection.set_up(name).map_err(|failure| match failure.is_timeout {
            true => Failure::away(NO_FREE_SESSION),
            false => failure,
        })?;
        connection.timeout = self.timeout;
        Ok(connection)
    }

    /// The options of the URL with the password and the defaults.
    fn config(&self) -> Result<Config, DatabaseError> {
        let mut config = self.target.config.clone();
        if let Some(path) = &self.target.password_file {
            let password = std::fs::read(path).and_then(decode_secret).map_err(|error| {
                DatabaseError::Settings(format!(
                    "cannot read storage.password_file {}: {error}",
                    path.display()
                ))
            })?;
            if password.contains(['\r', '\n']) {
                tracing::warn!(
                    path = %path.display(),
                    "password file has several lines, and all are part of the password: remove any comments"
                );
            }
            config.password(password);
        }

        config.application_name(LOGIN_NAME);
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

    fn log_in(&self, config: &Config, tls: Handshake, host: &Host) -> Result<Connection, Failure> {
        let runtime = Builder::new_current_thread().enable_all().build();
        let runtime = runtime.map_err(|error| Failure::away(error.to_string()))?;
        let limit = config.get_connect_timeout().copied().unwrap_or(CONNECT_TIMEOUT).saturating_mul(2);
        match wait(&runtime, limit, Box::pin(config.connect(tls.connector))) {
            Ok((client, socket)) => {
                runtime.spawn(drive(socket));
                // A pooler accepts the login, and then lets the first statement wait. So that has the limit of the login.
                let host = host.to_string();
                let timeout = limit;
                let is_encrypted = tls.verifier.was_asked();
                let session = Session::Shared { settings: String::new() };
                Ok(Connection { host, is_encrypted, client, session, timeout, runtime })
            }
            Err(failure) => {
                // The lookup of a name may still run.
                runtime.shutdown_background();
                Err(failure)
            }
        }
    }
}

/// Sends requests and reads responses until the connection ends.
///
/// If a commit is cancelled while it waits for a standby, PostgreSQL warns and then reports success, although a failover could
/// lose it. Closing the connection at the warning leaves the outcome unknown until a later commit has been replicated.
async fn drive<T: AsyncRead + AsyncWrite + Unpin>(mut socket: tokio_postgres::Connection<Socket, T>) {
    while let Some(Ok(message)) = poll_fn(|context| socket.poll_message(context)).await {
        let AsyncMessage::Notice(notice) = message else { continue };
        tracing::debug!(reason = notice.message(), "the database has sent a notice");
        // The warning has no code of its own, and its text is translated.
        if notice.routine() == Some("SyncRepWaitForLSN") {
            return;
        }
    }
}

/// Runs the connection's runtime until `answer` is there, for `limit` at most.
pub(super) fn wait<T>(
    runtime: &Runtime,
    limit: Duration,
    answer: impl Future<Output = Result<T, tokio_postgres::Error>>,
) -> Result<T, Failure> {
    match runtime.block_on(async { timeout(limit, answer).await }) {
        Ok(answer) => Ok(answer?),
        Err(_) => Err(Failure { is_timeout: true, ..Failure::away(format!("no response within {limit:?}")) }),
    }
}

/// The session of the server behind a connection.
enum Session {
    /// Only this connection uses it. It keeps the settings, and these prepared statements.
    Own(Mutex<HashMap<&'static str, Statement>>),
    /// It belongs to a pooler. These statements follow each `BEGIN`.
    Shared { settings: String },
}

/// How a call is sent.
enum Form {
    Prepared(Statement),
    Unnamed,
    /// Several statements without values and rows.
    Script(String),
}

/// An open connection. It must not be used or dropped in a task of another runtime.
pub(super) struct Connection {
    /// Name and port.
    pub(super) host: String,
    pub(super) is_encrypted: bool,
    client: Client,
    session: Session,
    timeout: Duration,
    runtime: Runtime,
}

impl Connection {
    /// Finds out whether a pooler is in between, and makes the settings. Until then, nothing relies on the session.
    fn set_up(&mut self, name: &str) -> Result<(), Failure> {
        let is_direct = optional(self.value(IS_DIRECT))?.unwrap_or(false);
        self.query(Call::new(SET_NAME).with(name))?;
        if is_direct {
            self.session = Session::Own(Mutex::default());
            self.execute(SETTINGS)?;
            optional(self.execute(PLANNING))?;
            return optional(self.execute(KEEPALIVE)).map(drop);
        }
        let [mut settings, planning] = [SETTINGS, PLANNING].map(|sql| sql.replace("SET ", "SET LOCAL "));
        // The statements of one script are a transaction.
        if optional(self.run_script(&planning))?.is_some() {
            settings = format!("{settings}; {planning}");
        }
        self.session = Session::Shared { settings };
        Ok(())
    }

    /// Sends all calls at once, and returns the rows of each, or the first failure.
    pub(super) fn round_trip(&self, calls: &[Call<'_>]) -> Result<Vec<Vec<Row>>, Failure> {
        // PgBouncer takes the session away after a commit, also if it has already forwarded a part of the next statement.
        let mut answers = Vec::with_capacity(calls.len());
        for part in calls.split_inclusive(|call| self.is_pooled() && call.sql == COMMIT) {
            answers.extend(self.pipeline(part)?);
        }
        Ok(answers)
    }

    fn pipeline(&self, calls: &[Call<'_>]) -> Result<Vec<Vec<Row>>, Failure> {
        let forms = calls.iter().map(|call| self.prepare(call.sql)).collect::<Result<Vec<_>, _>>()?;
        wait(&self.runtime, self.timeout, async {
            let mut sent = Vec::with_capacity(calls.len());
            for (call, form) in calls.iter().zip(&forms) {
                let mut answer = Box::pin(async move {
                    let values = call.values.iter().map(|value| value as &(dyn ToSql + Sync));
                    match form {
                        Form::Prepared(statement) => {
                            self.client.query(statement, &values.collect::<Vec<_>>()).await
                        }
                        Form::Unnamed => {
                            let types = call.values.iter().map(|value| value.1.clone());
                            self.client.query_typed(call.sql, &values.zip(types).collect::<Vec<_>>()).await
                        }
                        Form::Script(sql) => self.client.batch_execute(sql).await.map(|()| Vec::new()),
                    }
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

    /// Runs statements without values. A transaction has to begin with a [`Call`], which adds its settings.
    pub(super) fn execute(&self, sql: &'static str) -> Result<(), Failure> {
        self.run_script(sql)
    }

    fn run_script(&self, sql: &str) -> Result<(), Failure> {
        wait(&self.runtime, self.timeout, self.client.batch_execute(sql))
    }

    /// The client and its runtime, for statements that are no [`Call`].
    pub(super) fn into_parts(self) -> (Client, Runtime) {
        (self.client, self.runtime)
    }

    /// Whether the connection goes through a pooler.
    pub(super) fn is_pooled(&self) -> bool {
        matches!(self.session, Session::Shared { .. })
    }

    /// Whether the server is a primary that accepts writes.
    pub(super) fn is_writable(&self) -> Result<bool, Failure> {
        Ok(self.value::<String>("SELECT current_setting('transaction_read_only')")? == "off")
    }

    fn prepare(&self, sql: &'static str) -> Result<Form, Failure> {
        let mut statements = match &self.session {
            Session::Own(statements) => statements.lock(),
            Session::Shared { settings } if [BEGIN, BEGIN_SNAPSHOT].contains(&sql) => {
                return Ok(Form::Script(format!("{sql}; {settings}")));
            }
            Session::Shared { .. } => return Ok(Form::Unnamed),
        };
        if let Some(known) = statements.get(sql) {
            return Ok(Form::Prepared(known.clone()));
        }
        let statement = wait(&self.runtime, self.timeout, self.client.prepare(sql))?;
        statements.insert(sql, statement.clone());
        Ok(Form::Prepared(statement))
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
    pub(super) fn with<T: ToSql + Sync + 'a>(mut self, value: T) -> Self {
        // With another type, the call fails when it is sent.
        let kind = TYPES.into_iter().find(T::accepts).unwrap_or(Type::UNKNOWN);
        self.values.push(Value(Box::new(value), kind));
        self
    }
}

/// A value that is hidden from the log. At the level `debug` the library logs all values, which are messages and credentials.
struct Value<'a>(Box<dyn ToSql + Sync + 'a>, Type);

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
