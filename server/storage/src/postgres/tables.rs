//! The statements that read and write the rows of the store.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use tokio_postgres::Row;

use super::connection::{BEGIN_SNAPSHOT, COMMIT, Call, Connection};
use super::error::Failure;
use super::layout::{KeyRange, MAX_INDEXED_BYTES, Table, indexed, is_long, successor};
use super::writers::{Writing, signed};

/// The values after the first `$3` bytes are null: a run asks for all keys that it may need, without knowing their sizes.
macro_rules! get {
    () => {
        "SELECT COALESCE(long_key, k), \
         CASE WHEN sum(octet_length(v)) OVER (ROWS UNBOUNDED PRECEDING) - octet_length(v) < $3::bigint THEN v END, 0::bigint \
         FROM (SELECT k, long_key, v FROM althing_hot WHERE k = ANY($1) \
         UNION ALL SELECT k, long_key, v FROM althing_cold WHERE k = ANY($2)) AS found"
    };
}

/// Adds the rows of the [merged](Wanted::split_scans) scans. The third column has the number of the scan, from 1.
macro_rules! and_scans {
    ($table:literal) => {
        concat!(
            " UNION ALL SELECT COALESCE(long_key, k), v, number \
             FROM unnest($4::bytea[], $5::bytea[], $6::bigint[]) WITH ORDINALITY AS scans (low, high, most, number), \
             LATERAL (SELECT k, long_key, v FROM ",
            $table,
            " WHERE k >= low AND k < high ORDER BY k LIMIT most) AS page"
        )
    };
}

/// Adds a row without a key if the server has this node's commits, like [`Writing::find_batch`].
macro_rules! and_batch {
    ($condition:literal) => {
        concat!(" UNION ALL SELECT NULL, NULL, NULL FROM althing_writers WHERE ", $condition)
    };
}

/// Without and with the check of the batch. The server spends time on each part of a statement, even on one that reads nothing.
const GET: [&str; 2] = [get!(), concat!(get!(), and_batch!("node = $4 AND batch >= $5"))];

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
    /// As [`GET`], with scans of this table.
    get_and_scan: [&'static str; 2],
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
            get_and_scan: [
                concat!(get!(), and_scans!($table)),
                concat!(get!(), and_scans!($table), and_batch!("node = $7 AND batch >= $8")),
            ],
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
    fn can_merge(&self, table: Table) -> bool {
        let has_short_bounds = !is_long(&self.range.start) && !is_long(&self.range.end);
        !self.is_backwards && has_short_bounds && matches!(self.range.tables(), [only] if *only == table)
    }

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
    /// The scans that are merged into the statement that reads keys, all of one table, and those that need their own statements.
    fn split_scans(&self) -> (Vec<&Scan>, Vec<&Scan>) {
        let count = |table: Table| self.scans.iter().filter(|scan| scan.can_merge(table)).count();
        let table = if count(Table::Cold) > count(Table::Hot) { Table::Cold } else { Table::Hot };
        self.scans.iter().partition(|scan| scan.can_merge(table))
    }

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

/// Sends `calls` and then reads what is wanted, in one round trip. Pages that end among long keys need another.
pub(super) fn fetch<'a>(
    connection: &Connection,
    calls: Vec<Call<'a>>,
    wanted: &'a Wanted,
) -> Result<Fetched, Failure> {
    fetch_and_end(connection, calls, wanted, None, false)
}

/// Reads what is wanted from a new snapshot, which must have the commits of this node. With `ends`, the same round trip ends the
/// snapshot, and a page that would need another is left out.
pub(super) fn fetch_snapshot(
    connection: &Connection,
    writing: Writing,
    wanted: &Wanted,
    ends: bool,
) -> Result<Fetched, Failure> {
    // A single statement sees one snapshot anyway. But behind a pooler, only a transaction has the planner settings.
    let needs_transaction = !ends || connection.is_pooled() || !wanted.split_scans().1.is_empty();
    let begin = Vec::from_iter(needs_transaction.then(|| Call::new(BEGIN_SNAPSHOT)));
    fetch_and_end(connection, begin, wanted, Some(writing), ends)
}

/// With `ends`, `calls` are empty or begin the transaction.
fn fetch_and_end<'a>(
    connection: &Connection,
    mut calls: Vec<Call<'a>>,
    wanted: &'a Wanted,
    writing: Option<Writing>,
    ends: bool,
) -> Result<Fetched, Failure> {
    let before = calls.len();
    let (merged, separate) = wanted.split_scans();
    let has_get = !wanted.keys.is_empty() || !merged.is_empty() || writing.is_some();
    calls.extend(has_get.then(|| get_call(wanted, &merged, writing)));
    for &scan in &separate {
        calls.extend(scan.range.tables().iter().map(|table| scan.call(statements(*table).scan)));
    }
    calls.extend((ends && before > 0).then(|| Call::new(COMMIT)));

    let mut answers = connection.round_trip(&calls)?;
    let mut reads = answers.split_off(before).into_iter();
    let mut fetched = Fetched { answers, rows: Vec::new(), postponed: Vec::new(), pages: Vec::new() };
    let mut scanned: BTreeMap<i64, Vec<(Bytes, Bytes)>> = BTreeMap::new();
    let mut batch = Vec::new();
    for row in reads.by_ref().take(usize::from(has_get)).flatten() {
        let Some(number) = row.try_get::<_, Option<i64>>(2)? else {
            batch.push(row);
            continue;
        };
        let key = Bytes::copy_from_slice(row.try_get(0)?);
        match row.try_get::<_, Option<&[u8]>>(1)?.map(Bytes::copy_from_slice) {
            None => fetched.postponed.push(key),
            Some(value) if number == 0 => fetched.rows.push((key, value)),
            Some(value) => scanned.entry(number).or_default().push((key, value)),
        }
    }
    if writing.is_some() {
        Writing::check(Some(&batch))?;
    }

    for (number, scan) in (1_i64..).zip(merged.iter().chain(&separate).copied()) {
        let tables = scan.range.tables();
        let found = if number <= merged.len() as i64 {
            let mut rows = scanned.remove(&number).unwrap_or_default();
            // A union need not keep the order of its parts.
            rows.sort_by(|one, other| indexed(&one.0).cmp(&indexed(&other.0)));
            vec![rows]
        } else {
            reads.by_ref().take(tables.len()).map(|rows| decode(&rows)).collect::<Result<Vec<_>, _>>()?
        };
        if !ends || found.iter().all(|rows| scan.long_end(rows).is_none()) {
            fetched.pages.push(read_page(connection, scan, tables, found)?);
        }
    }
    Ok(fetched)
}

fn get_call<'a>(wanted: &'a Wanted, scans: &[&'a Scan], writing: Option<Writing>) -> Call<'a> {
    let keys = |table: Table| -> Vec<Cow<'a, [u8]>> {
        wanted.keys.iter().filter(|key| Table::of(key) == table).map(|key| indexed(key)).collect()
    };
    let forms = scans.first().map_or(GET, |scan| statements(Table::of(&scan.range.start)).get_and_scan);
    let sql = forms[usize::from(writing.is_some())];
    let mut call = Call::new(sql).with(keys(Table::Hot)).with(keys(Table::Cold)).with(MAX_VALUE_BYTES);
    if !scans.is_empty() {
        let (starts, ends): (Vec<&'a [u8]>, Vec<&'a [u8]>) =
            scans.iter().map(|&scan| (&scan.range.start[..], &scan.range.end[..])).unzip();
        call = call.with(starts).with(ends).with(Vec::from_iter(scans.iter().map(|scan| scan.limit as i64)));
    }
    match writing {
        Some(writing) => call.with(signed(writing.identity.node.get())).with(writing.batch),
        None => call,
    }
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
    let mut known = scan.clone();
    let mut all = BTreeMap::new();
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
        let mut keys = Vec::new();
        let mut long_keys = Vec::new();
        let mut values = Vec::new();
        let mut deleted = Vec::new();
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
