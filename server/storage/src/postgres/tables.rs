//! The statements that read and write the rows of the store.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use tokio_postgres::Row;

use super::connection::{COMMIT, Call, Connection};
use super::error::Failure;
use super::layout::{KeyRange, MAX_INDEXED_BYTES, Table, indexed, is_long, successor};
use super::writers::{Writing, signed};

/// The values after the first `$3` bytes are null: a run asks for all keys that it may need, without knowing their sizes.
macro_rules! get {
    () => {
        "SELECT COALESCE(long_key, k), \
         CASE WHEN sum(octet_length(v)) OVER (ROWS UNBOUNDED PRECEDING) - octet_length(v) < $3::bigint THEN v END \
         FROM (SELECT k, long_key, v FROM althing_hot WHERE k = ANY($1) \
         UNION ALL SELECT k, long_key, v FROM althing_cold WHERE k = ANY($2)) AS found"
    };
}

const GET: &str = get!();

/// Adds a row without a key if the server has this node's commits, like [`Writing::find_batch`].
const GET_AND_FIND_BATCH: &str =
    concat!(get!(), " UNION ALL SELECT NULL, NULL FROM althing_writers WHERE node = $4 AND batch >= $5");

/// The bytes of values that one round trip fetches by key, apart from the last value.
const MAX_VALUE_BYTES: i64 = 8 << 20;

/// The statements of one table.
struct Statements {
    put: &'static str,
    delete: &'static str,
    /// Copies rows to `althing_undo`.
    save: &'static str,
    /// Forwards and backwards, in the order of the index.
    scan: [&'static str; 2],
    /// The same in the order of the whole keys, which needs a sort.
    sorted_scan: [&'static str; 2],
}

macro_rules! scan {
    ($table:literal, $order:literal) => {
        concat!(
            "SELECT COALESCE(long_key, k), v FROM ",
            $table,
            " WHERE k >= $1 AND k < $2 AND COALESCE(long_key, k) >= $3 AND COALESCE(long_key, k) < $4 ORDER BY ",
            $order,
            " LIMIT $5"
        )
    };
}

macro_rules! statements {
    ($table:literal) => {
        Statements {
            put: concat!(
                "INSERT INTO ",
                $table,
                " (k, long_key, v) SELECT * FROM unnest($1::bytea[], $2::bytea[], $3::bytea[]) \
                 ON CONFLICT (k) DO UPDATE SET v = excluded.v"
            ),
            delete: concat!("DELETE FROM ", $table, " WHERE k = ANY($1)"),
            save: concat!(
                "INSERT INTO althing_undo SELECT k, long_key, COALESCE((SELECT '+'::bytea || v FROM ",
                $table,
                " WHERE k = written.k), '') FROM unnest($1::bytea[], $2::bytea[]) AS written (k, long_key) \
                 ON CONFLICT DO NOTHING"
            ),
            scan: [scan!($table, "k"), scan!($table, "k DESC")],
            sorted_scan: [scan!($table, "1"), scan!($table, "1 DESC")],
        }
    };
}

fn statements(table: Table) -> Statements {
    match table {
        Table::Hot => statements!("althing_hot"),
        Table::Cold => statements!("althing_cold"),
        Table::Undo => statements!("althing_undo"),
    }
}

/// The first or last rows of a range.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Scan {
    pub(super) range: KeyRange,
    pub(super) is_backwards: bool,
    /// At least 1.
    pub(super) limit: usize,
}

impl Scan {
    fn call(&self, statements: [&'static str; 2]) -> Call<'_> {
        let KeyRange { start, end } = self.range.indexed();
        let call = Call::new(statements[usize::from(self.is_backwards)]).with(start).with(end);
        call.with(&self.range.start).with(&self.range.end).with(self.limit as i64)
    }

    /// The part of the range up to and including `key`, in the direction of the scan.
    fn through(&self, key: &[u8]) -> KeyRange {
        let KeyRange { start, end } = self.range.clone();
        match self.is_backwards {
            true => KeyRange { start: start.max(key.to_vec()), end },
            false => KeyRange { start, end: end.min(successor(key)) },
        }
    }

    /// The key at which the limit has ended `rows`, if it is a long one.
    fn long_end<'a>(&self, rows: &'a [(Bytes, Bytes)]) -> Option<&'a [u8]> {
        rows.get(self.limit - 1).map(|(last, _)| &last[..]).filter(|last| is_long(last))
    }

    /// The scan that ends with the long keys that begin like `key`.
    fn through_group(&self, key: &[u8]) -> Scan {
        let mut bound = key.get(..MAX_INDEXED_BYTES).unwrap_or(key).to_vec();
        if !self.is_backwards {
            bound.resize(usize::from(u16::MAX), u8::MAX);
        }
        Scan { range: self.through(&bound), ..*self }
    }
}

/// The keys and ranges that are to be fetched.
#[derive(Debug, Clone, Default)]
pub(super) struct Wanted {
    pub(super) keys: BTreeSet<Vec<u8>>,
    pub(super) scans: BTreeSet<Scan>,
}

impl Wanted {
    pub(super) fn len(&self) -> usize {
        self.keys.len() + self.scans.len()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.len() == 0
    }

    pub(super) fn add(&mut self, other: Wanted) {
        self.keys.extend(other.keys);
        self.scans.extend(other.scans);
    }
}

/// The result of a scan.
pub(super) struct Page {
    /// A part of the range of the scan, from where it began.
    pub(super) range: KeyRange,
    /// All rows of that part.
    pub(super) rows: BTreeMap<Bytes, Bytes>,
    /// The limit of the scan.
    pub(super) limit: usize,
}

/// The answers of a round trip.
pub(super) struct Fetched {
    /// The rows of each call that came before the reads.
    pub(super) answers: Vec<Vec<Row>>,
    /// The wanted keys that have rows.
    pub(super) rows: Vec<(Bytes, Bytes)>,
    /// The wanted keys whose rows did not fit into the round trip.
    pub(super) postponed: Vec<Bytes>,
    pub(super) pages: Vec<Page>,
}

impl Fetched {
    fn of_keys(answers: Vec<Vec<Row>>, found: &[Row]) -> Result<Self, Failure> {
        let (mut rows, mut postponed) = (Vec::new(), Vec::new());
        for row in found {
            let key = Bytes::copy_from_slice(row.try_get(0)?);
            match row.try_get::<_, Option<&[u8]>>(1)? {
                Some(value) => rows.push((key, Bytes::copy_from_slice(value))),
                None => postponed.push(key),
            }
        }
        Ok(Fetched { answers, rows, postponed, pages: Vec::new() })
    }
}

/// Sends `calls` and then reads what is wanted, in one round trip. Pages that end among long keys need another.
pub(super) fn fetch<'a>(
    connection: &Connection,
    calls: Vec<Call<'a>>,
    wanted: &'a Wanted,
) -> Result<Fetched, Failure> {
    fetch_and_end(connection, calls, wanted, false)
}

/// As [`fetch`]. With `commits`, the same round trip ends the transaction, and a page that would need another is left out.
pub(super) fn fetch_and_end<'a>(
    connection: &Connection,
    mut calls: Vec<Call<'a>>,
    wanted: &'a Wanted,
    commits: bool,
) -> Result<Fetched, Failure> {
    let before = calls.len();
    if !wanted.keys.is_empty() {
        calls.push(get_call(GET, wanted));
    }
    for scan in &wanted.scans {
        calls.extend(scan.range.tables().iter().map(|table| scan.call(statements(*table).scan)));
    }
    calls.extend(commits.then(|| Call::new(COMMIT)));
    let mut answers = connection.round_trip(&calls)?;
    let mut reads = answers.split_off(before).into_iter();
    let by_key = if wanted.keys.is_empty() { Vec::new() } else { reads.next().unwrap_or_default() };
    let mut fetched = Fetched::of_keys(answers, &by_key)?;
    for scan in &wanted.scans {
        let tables = scan.range.tables();
        let found =
            reads.by_ref().take(tables.len()).map(|rows| decode(&rows)).collect::<Result<Vec<_>, _>>()?;
        if !commits || found.iter().all(|rows| scan.long_end(rows).is_none()) {
            fetched.pages.push(read_page(connection, scan, tables, found)?);
        }
    }
    Ok(fetched)
}

/// Reads the wanted keys without a transaction: a single statement sees one snapshot anyway. The last of the
/// [answers](Fetched::answers) is for [`Writing::check`].
pub(super) fn fetch_keys(
    connection: &Connection,
    writing: Writing,
    wanted: &Wanted,
) -> Result<Fetched, Failure> {
    let call =
        get_call(GET_AND_FIND_BATCH, wanted).with(signed(writing.identity.node.get())).with(writing.batch);
    let has_no_key = |row: &Row| matches!(row.try_get::<_, Option<&[u8]>>(0), Ok(None));
    let (batch, by_key): (Vec<Row>, Vec<Row>) = connection.query(call)?.into_iter().partition(has_no_key);
    Fetched::of_keys(vec![batch], &by_key)
}

fn get_call<'a>(sql: &'static str, wanted: &'a Wanted) -> Call<'a> {
    let keys = |table: Table| -> Vec<Cow<'a, [u8]>> {
        wanted.keys.iter().filter(|key| Table::of(key) == table).map(|key| indexed(key)).collect()
    };
    Call::new(sql).with(keys(Table::Hot)).with(keys(Table::Cold)).with(MAX_VALUE_BYTES)
}

/// Reads one page.
pub(super) fn scan(connection: &Connection, scan: &Scan) -> Result<Page, Failure> {
    scan_in(connection, scan, scan.range.tables())
}

/// Reads one page of these tables.
pub(super) fn scan_in(connection: &Connection, scan: &Scan, tables: &[Table]) -> Result<Page, Failure> {
    let calls: Vec<_> = tables.iter().map(|table| scan.call(statements(*table).scan)).collect();
    let found = connection.round_trip(&calls)?.iter().map(|rows| decode(rows)).collect::<Result<_, _>>()?;
    read_page(connection, scan, tables, found)
}

/// Makes a page of the rows that each table has returned.
fn read_page(
    connection: &Connection,
    scan: &Scan,
    tables: &[Table],
    found: Vec<Vec<(Bytes, Bytes)>>,
) -> Result<Page, Failure> {
    let (mut known, mut all) = (scan.clone(), BTreeMap::new());
    for (table, mut rows) in tables.iter().zip(found) {
        if let Some(last) = scan.long_end(&rows) {
            // The limit has cut a group that is sorted by hashes. The first rows by key are in this group or before it.
            let narrow = scan.through_group(last);
            rows = decode(&connection.query(narrow.call(statements(*table).sorted_scan))?)?;
        }
        if let Some((last, _)) = rows.get(scan.limit - 1) {
            known.range = known.through(last);
        }
        all.extend(rows);
    }
    all.retain(|key: &Bytes, _| known.range.start[..] <= key[..] && key[..] < known.range.end[..]);
    Ok(Page { range: known.range, rows: all, limit: scan.limit })
}

fn decode(rows: &[Row]) -> Result<Vec<(Bytes, Bytes)>, Failure> {
    let column = |row: &Row, index: usize| row.try_get::<_, &[u8]>(index).map(Bytes::copy_from_slice);
    rows.iter().map(|row| Ok((column(row, 0)?, column(row, 1)?))).collect()
}

/// The calls that save the old values of rows for a backup. They come before the [`writes`].
pub(super) fn saves<'a>(keys: impl Iterator<Item = &'a [u8]> + Clone) -> Vec<Call<'a>> {
    let save = |table: Table| {
        let keys = keys.clone().filter(|key| Table::of(key) == table);
        let (keys, long_keys): (Vec<_>, Vec<_>) =
            keys.map(|key| (indexed(key), is_long(key).then_some(key))).unzip();
        (!keys.is_empty()).then(|| Call::new(statements(table).save).with(keys).with(long_keys))
    };
    Table::ALL.into_iter().filter_map(save).collect()
}

/// The calls that write rows. A row without a value is deleted.
pub(super) fn writes<'a>(rows: impl Iterator<Item = (&'a [u8], Option<&'a [u8]>)> + Clone) -> Vec<Call<'a>> {
    let mut calls = Vec::new();
    for table in Table::ALL {
        let (mut keys, mut long_keys, mut values, mut deleted) =
            (Vec::new(), Vec::new(), Vec::new(), Vec::new());
        for (key, value) in rows.clone().filter(|(key, _)| Table::of(key) == table) {
            let Some(value) = value else {
                deleted.push(indexed(key));
                continue;
            };
            keys.push(indexed(key));
            long_keys.push(is_long(key).then_some(key));
            values.push(value);
        }
        if !keys.is_empty() {
            calls.push(Call::new(statements(table).put).with(keys).with(long_keys).with(values));
        }
        if !deleted.is_empty() {
            calls.push(Call::new(statements(table).delete).with(deleted));
        }
    }
    calls
}
