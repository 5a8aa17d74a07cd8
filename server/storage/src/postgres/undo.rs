//! The old values of the rows that change during a backup.
//!
//! While a snapshot is open, PostgreSQL keeps each version of a row, and each use of the row steps over all of them. So a backup
//! holds no snapshot between its pages. Instead, while the row [`MARKER`] exists, each transaction first copies the rows that it
//! writes to `althing_undo`, unless they are there already. The backup reads these in place of the current ones.
//!
//! Release 0.3.0 saves nothing, and can reach the database before its cluster refuses it. But each release counts its transactions in
//! `althing_writers`. So `althing_undo` has a copy of each count, which follows only the steps that save. The backup fails if they differ.
//!
//! The marker expires 3 minutes after its last renewal. The backup fails if the marker or the copies disappear, as in a database
//! crash, failover, repair or takeover.

use std::time::{Duration, Instant};

use ring::rand::SystemRandom;

use super::connection::{BEGIN, BEGIN_SNAPSHOT, COMMIT, Call, Connection, ROLLBACK};
use super::error::{Failure, optional};
use super::layout::Table;
use super::schema::{LOCK_META, roll_back};
use super::tables::{self, Page, Scan};
use super::writers::{LOCK_ALL_WRITERS, Writing, signed};
use crate::embedded::keys;

/// A row about the store: the second at which it expires by the clock of the database (i64), and the ID of the backup.
pub(super) const MARKER: &[u8] = b"mbackup";

/// The marker of a node that has crashed expires after this time. A node gives up a slow client earlier.
const LIFETIME_S: i64 = 180;
const RENEWAL_INTERVAL: Duration = Duration::from_secs(30);

/// `v` is one byte and the old value, or empty if there was no row. Earlier releases ignore the table, so it needs no new format.
const CREATE: &str = "CREATE UNLOGGED TABLE IF NOT EXISTS althing_undo (k bytea PRIMARY KEY, long_key bytea, v bytea NOT NULL) \
                      WITH (autovacuum_enabled = false)";
const LOCK: &str = "LOCK TABLE althing_undo NOWAIT";
const EMPTY: &str = "TRUNCATE althing_undo";
const FIND: &str = "SELECT k FROM althing_hot WHERE k = ANY($1)";
const MARK: &str =
    "INSERT INTO althing_hot VALUES ($1, NULL, int8send(extract(epoch FROM now())::bigint + $3) || $2)";
const RENEW: &str = "UPDATE althing_hot SET v = int8send(extract(epoch FROM now())::bigint + $3) || $2 \
                     WHERE k = $1 AND substr(v, 9) = $2";
const UNMARK: &str = "DELETE FROM althing_hot WHERE k = $1 AND substr(v, 9) = $2";

/// Keeps the marker out of the backup. A crash or a failover empties the table, and [`IS_INTACT`] then misses this row.
const SAVE_MARKER: &str = "INSERT INTO althing_undo VALUES ($1, NULL, '')";
const IS_INTACT: &str = "SELECT k FROM althing_hot WHERE k = $1 AND substr(v, 9) = $2 \
                         AND EXISTS (SELECT 1 FROM althing_undo WHERE k = $1)";

/// The key of a copied count is 255, which no kind of rows has, and the ID of the node. A missing copy stands for 0.
const COPY_COUNTS: &str = "INSERT INTO althing_undo SELECT '\\xff'::bytea || int8send(node), NULL, int8send(batch) FROM althing_writers";
const ADD_COUNT: &str = "INSERT INTO althing_undo VALUES ('\\xff'::bytea || int8send($1), NULL, int8send(0::bigint)) ON CONFLICT DO NOTHING";
const ADVANCE_COUNT: &str =
    "UPDATE althing_undo SET v = int8send($3) WHERE k = '\\xff'::bytea || int8send($1) AND v = int8send($2)";
const FIND_OLDER_WRITERS: &str = "SELECT node FROM althing_writers WHERE int8send(batch) <> \
     COALESCE((SELECT v FROM althing_undo WHERE k = '\\xff'::bytea || int8send(node)), int8send(0::bigint))";
const HAS_TABLE: &str = "SELECT to_regclass('althing_undo') IS NOT NULL";

/// Deletes an expired marker. Returns a row if there are old values without a marker.
const EXPIRE: &str = "WITH expired AS (DELETE FROM althing_hot WHERE k = $1 AND v < int8send(extract(epoch FROM now())::bigint)) \
                      SELECT 1 WHERE pg_relation_size(to_regclass('althing_undo')) > 0 \
                      AND NOT EXISTS (SELECT 1 FROM althing_hot WHERE k = $1)";

/// The backup for which old values are saved. A database has one at a time.
pub(super) struct Undo {
    id: Vec<u8>,
    writing: Writing,
    renewed: Instant,
}

impl Undo {
    /// Sets the marker while no node is in a transaction. `None` during another backup or a restore.
    pub(super) fn begin(connection: &Connection, writing: Writing) -> Result<Option<Undo>, Failure> {
        let id = ring::rand::generate::<[u8; 16]>(&SystemRandom::new());
        let id = id.map_err(|_| Failure::away("no random numbers"))?.expose().to_vec();
        let undo = Undo { id, writing, renewed: Instant::now() };
        connection.execute(CREATE)?;
        let is_marked = undo.mark(connection).or_else(|failure| roll_back(connection, failure))?;
        Ok(is_marked.then_some(undo))
    }

    fn mark(&self, connection: &Connection) -> Result<bool, Failure> {
        let [begin, meta, writers] = [BEGIN, LOCK_META, LOCK_ALL_WRITERS].map(Call::new);
        Writing::check(connection.round_trip(&[begin, meta, writers, self.writing.find_batch()])?.last())?;
        if !connection.query(Call::new(FIND).with(vec![MARKER, keys::RESTORING]))?.is_empty() {
            return connection.execute(ROLLBACK).map(|()| false);
        }
        let save = Call::new(SAVE_MARKER).with(MARKER);
        let mark = self.call(MARK).with(LIFETIME_S);
        connection.round_trip(&[Call::new(EMPTY), Call::new(COPY_COUNTS), save, mark, Call::new(COMMIT)])?;
        Ok(true)
    }

    fn call(&self, sql: &'static str) -> Call<'_> {
        Call::new(sql).with(MARKER).with(&self.id)
    }

    /// Reads one page as it was when the backup began.
    pub(super) fn scan(&mut self, connection: &Connection, scan: &Scan) -> Result<Page, Failure> {
        if self.renewed.elapsed() >= RENEWAL_INTERVAL {
            self.renewed = Instant::now();
            connection.query(self.call(RENEW).with(LIFETIME_S))?;
        }

        let begin = [
            Call::new(BEGIN_SNAPSHOT),
            self.writing.find_batch(),
            self.call(IS_INTACT),
            Call::new(FIND_OLDER_WRITERS),
        ];
        let mut answers = connection.round_trip(&begin)?;
        let older_writers = answers.pop().unwrap_or_default();
        if answers.iter().skip(1).any(Vec::is_empty) {
            connection.execute(ROLLBACK)?;
            return Err(Failure::away("the old values of changed rows are gone: start a new backup"));
        }
        if !older_writers.is_empty() {
            connection.execute(ROLLBACK)?;
            return Err(Failure::away(
                "a node running an older release has used the database: stop or upgrade it, and start a new \
                 backup",
            ));
        }

        let mut page = tables::scan(connection, scan)?;
        let old = tables::scan_in(connection, &Scan { range: page.range, ..*scan }, &[Table::Undo])?;
        connection.execute(COMMIT)?;

        page.rows.retain(|key, _| key[..] < old.range.end[..]);
        for (key, value) in old.rows {
            match value.is_empty() {
                true => page.rows.remove(&key),
                false => page.rows.insert(key, value.slice(1..)),
            };
        }
        Ok(Page { range: old.range, rows: page.rows, limit: scan.limit })
    }

    /// Deletes the marker. [`sweep`] deletes the old values.
    pub(super) fn end(self, connection: &Connection) -> Result<(), Failure> {
        connection.query(self.call(UNMARK)).map(drop)
    }
}

/// The call by which a transaction that saves old values advances the copy of its count.
pub(super) fn count_batch(writing: Writing) -> Call<'static> {
    writing.call(ADVANCE_COUNT).with(writing.batch + 1)
}

/// The calls by which a node that attaches during a backup advances the copy of its count from `found`. `althing_meta` is locked before.
pub(super) fn count_attachment(
    connection: &Connection,
    writing: Writing,
    found: i64,
) -> Result<Vec<Call<'static>>, Failure> {
    // A marker without the table must not keep nodes out, since only an attached node deletes it.
    if found == writing.batch
        || connection.query(Call::new(FIND).with(vec![MARKER]))?.is_empty()
        || !connection.value::<bool>(HAS_TABLE)?
    {
        return Ok(Vec::new());
    }
    let advance = Writing { batch: found, ..writing }.call(ADVANCE_COUNT).with(writing.batch);
    Ok(vec![Call::new(ADD_COUNT).with(signed(writing.identity.node.get())), advance])
}

/// Deletes what a backup has left. If the database refuses that, the next call tries again.
pub(super) fn sweep(connection: &Connection) -> Result<(), Failure> {
    if optional(connection.query(Call::new(EXPIRE).with(MARKER)))?.is_none_or(|rows| rows.is_empty()) {
        return Ok(());
    }
    let empty = || {
        // Another backup may have begun since. None can while the table is locked.
        let calls = [Call::new(BEGIN), Call::new(LOCK), Call::new(FIND).with(vec![MARKER])];
        if connection.round_trip(&calls)?.last().is_some_and(Vec::is_empty) {
            connection.execute(EMPTY)?;
        }
        connection.execute(COMMIT)
    };
    optional(empty().or_else(|failure| roll_back(connection, failure))).map(drop)
}
