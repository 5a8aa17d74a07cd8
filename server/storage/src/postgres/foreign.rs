//! The database of another server, from which `althing import` reads. It is reached by the same URLs and TLS as the store.

use std::cell::{Cell, RefCell};
use std::fmt::Write as _;
use std::time::Duration;

use bytes::BytesMut;
use futures_util::future::try_join;
use tokio::runtime::Runtime;
use tokio_postgres::types::{Format, IsNull, ToSql, Type, to_sql_checked};
use tokio_postgres::{Client, SimpleQueryMessage};

use super::connection::{BEGIN_SNAPSHOT, Connector, wait};
use super::error::{DatabaseError, Failure};
use super::options::PostgresOptions;

/// Number of rows that one round trip fetches.
const PAGE_ROWS: usize = 200;
/// The time for one round trip, in which the server may have to read or sort a large table.
const TIMEOUT: Duration = Duration::from_hours(1);
/// The transaction waits while its rows are stored, and its queries scan whole tables.
const SETTINGS: &str = "SET LOCAL idle_in_transaction_session_timeout = 0; SET LOCAL statement_timeout = 0; \
                        SET LOCAL lock_timeout = '1min'; SET LOCAL enable_seqscan TO DEFAULT; \
                        SET LOCAL enable_bitmapscan TO DEFAULT; SET LOCAL DateStyle = ISO";

/// Why the database cannot be read. The text never contains a password.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct ForeignError(String);

impl From<DatabaseError> for ForeignError {
    /// The advice of most errors is for the database of the store.
    fn from(error: DatabaseError) -> Self {
        ForeignError(match error {
            DatabaseError::Settings(why) => why.trim_start_matches("storage.url: ").to_owned(),
            DatabaseError::NoRights(why) => format!("{why}; connect as the user of the old server"),
            DatabaseError::Login(why) => {
                format!("{why}; check the user, and give its password in PGPASSWORD")
            }
            DatabaseError::Away(why) | DatabaseError::Tls(why) | DatabaseError::NoDatabase(why) => why,
            other => other.to_string(),
        })
    }
}

impl From<Failure> for ForeignError {
    fn from(failure: Failure) -> Self {
        failure.error.into()
    }
}

/// One snapshot of a database, in a transaction that cannot write. It must not be used in a task of a runtime.
pub struct ForeignDatabase {
    name: String,
    cursors: Cell<u64>,
    /// Statements that close the cursors that are no longer used. They are sent with the next fetch.
    closing: RefCell<String>,
    client: Client,
    runtime: Runtime,
}

/// Some rows of a result, with all values as text.
#[derive(Debug, Default)]
pub struct ForeignRows {
    /// The names of the columns.
    pub columns: Vec<String>,
    /// The rows.
    pub rows: Vec<Vec<Option<String>>>,
}

/// The result of a query, page by page.
pub struct ForeignCursor<'a> {
    database: &'a ForeignDatabase,
    number: u64,
    first: Option<ForeignRows>,
    has_more: bool,
}

/// A value that is sent as text, and gets the type that its place in the statement needs.
#[derive(Debug)]
struct Text<'a>(&'a str);

impl ToSql for Text<'_> {
    fn to_sql(
        &self,
        _: &Type,
        out: &mut BytesMut,
    ) -> Result<IsNull, Box<dyn std::error::Error + Sync + Send>> {
        out.extend_from_slice(self.0.as_bytes());
        Ok(IsNull::No)
    }

    fn accepts(_: &Type) -> bool {
        true
    }

    fn encode_format(&self, _: &Type) -> Format {
        Format::Text
    }

    to_sql_checked!();
}

impl ForeignDatabase {
    /// Connects to the first host of `url` that answers, which may be a standby. `password` is used if the URL has none.
    ///
    /// # Errors
    /// The URL is not valid, or no host accepts the login.
    pub fn open(url: &str, password: Option<&str>) -> Result<Self, ForeignError> {
        let mut connector = Connector::new(&PostgresOptions::new(url))?;
        if let Some(password) = password
            && connector.target.config.get_password().is_none()
        {
            connector.target.config.password(password);
        }

        let mut connection = Err(Failure::away("the URL has no host"));
        for host in &connector.target.hosts {
            connection = connection.or_else(|_| connector.connect_to(host));
        }
        let (client, runtime) = connection?.into_parts();

        wait(&runtime, TIMEOUT, client.batch_execute(&format!("{BEGIN_SNAPSHOT}; {SETTINGS}")))?;
        let name = format!("postgresql://{}", connector.target);
        Ok(ForeignDatabase { name, cursors: Cell::new(0), closing: RefCell::default(), client, runtime })
    }

    /// The URL, without its password and options.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Begins to read the result of `query`. Several results can be read at a time.
    ///
    /// # Errors
    /// The statement or the connection has failed. No later query succeeds.
    pub fn query(&self, query: &str, values: &[&str]) -> Result<ForeignCursor<'_>, ForeignError> {
        let number = self.cursors.replace(self.cursors.get() + 1);
        let declare = format!("DECLARE c{number} NO SCROLL CURSOR FOR {query}");
        let values: Vec<Text<'_>> = values.iter().map(|value| Text(value)).collect();
        let values: Vec<_> =
            values.iter().map(|value| (value as &(dyn ToSql + Sync), Type::UNKNOWN)).collect();
        // The first poll of each queues its request, so both need one round trip.
        let both = try_join(self.client.query_typed(&declare, &values), self.fetch(number));
        let (_, first) = wait(&self.runtime, TIMEOUT, both)?;
        Ok(ForeignCursor { database: self, number, first: Some(first), has_more: true })
    }

    async fn fetch(&self, cursor: u64) -> Result<ForeignRows, tokio_postgres::Error> {
        let script = format!("{}FETCH {PAGE_ROWS} FROM c{cursor}", self.closing.take());
        let mut page = ForeignRows::default();
        for message in self.client.simple_query(&script).await? {
            let SimpleQueryMessage::Row(row) = message else { continue };
            if page.columns.is_empty() {
                page.columns = row.columns().iter().map(|column| column.name().to_owned()).collect();
            }
            let values = (0..row.len()).map(|index| Ok(row.try_get(index)?.map(str::to_owned)));
            page.rows.push(values.collect::<Result<_, tokio_postgres::Error>>()?);
        }
        Ok(page)
    }
}

impl ForeignCursor<'_> {
    /// The next rows; `None` after the last ones.
    ///
    /// # Errors
    /// As [`ForeignDatabase::query`].
    pub fn next_page(&mut self) -> Result<Option<ForeignRows>, ForeignError> {
        let page = match self.first.take() {
            Some(first) => first,
            None if self.has_more => wait(&self.database.runtime, TIMEOUT, self.database.fetch(self.number))?,
            None => return Ok(None),
        };
        self.has_more = page.rows.len() == PAGE_ROWS;
        Ok(Some(page))
    }
}

impl Drop for ForeignCursor<'_> {
    fn drop(&mut self) {
        // Writing to a `String` cannot fail.
        let _ = write!(self.database.closing.borrow_mut(), "CLOSE c{}; ", self.number);
    }
}
