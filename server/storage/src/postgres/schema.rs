//! Creates and upgrades the tables. Several nodes may do so at once, and each may be interrupted.

use tokio_postgres::Row;

use super::connection::{BEGIN, COMMIT, Call, Connection, ROLLBACK};
use super::error::{DatabaseError, Failure, optional};
use crate::format::{LADDER, log_switch};

/// The newest format of the tables that this release reads and writes. It also covers the encoding of the rows, and the table and slot
/// of each key. The later formats of the [ladder](crate::format) have the tables of format 1.
pub const FORMAT: u32 = LADDER.last().postgres;

/// How often a statement is tried while other nodes create the same tables. A wait for a lock takes a second.
const ATTEMPTS: usize = 30;

/// The way from one format to the next.
struct Step {
    /// Statements that can be repeated. They run outside of transactions, because not all databases can roll them back.
    tables: &'static [&'static str],
    /// Statements that only PostgreSQL itself may know.
    tuning: &'static [&'static str],
    /// Statements that run once, in the transaction that sets the format.
    rows: &'static [&'static str],
}

const STEPS: &[Step] = &[Step {
    tables: &[
        "CREATE TABLE IF NOT EXISTS althing_hot (k bytea PRIMARY KEY, long_key bytea, v bytea NOT NULL)",
        "CREATE TABLE IF NOT EXISTS althing_cold (k bytea PRIMARY KEY, long_key bytea, v bytea NOT NULL)",
        "CREATE TABLE IF NOT EXISTS althing_slots (slot bigint PRIMARY KEY)",
        "CREATE TABLE IF NOT EXISTS althing_writers (node bigint PRIMARY KEY, incarnation bigint NOT NULL, \
         fenced bigint NOT NULL, batch bigint NOT NULL, seen timestamptz)",
    ],
    // Free space in each page lets an update stay there, without a new entry in the index.
    tuning: &["ALTER TABLE althing_hot SET (fillfactor = 70, autovacuum_vacuum_scale_factor = 0.05)"],
    rows: &["INSERT INTO althing_slots SELECT generate_series(0, (SELECT slots - 1 FROM althing_meta))"],
}];

const _: () = assert!(
    STEPS.len() == LADDER.first().postgres as usize,
    "these steps run when a node attaches, so another one would shut out earlier releases during an upgrade"
);

const CREATE_META: &str = "CREATE TABLE IF NOT EXISTS althing_meta (id bigint PRIMARY KEY, format bigint NOT NULL, \
                           slots bigint NOT NULL, owner bytea, is_taking_over boolean NOT NULL)";
const INSERT_META: &str = "INSERT INTO althing_meta VALUES (1, 0, $1, NULL, false) ON CONFLICT DO NOTHING";
const SET_FORMAT: &str = "UPDATE althing_meta SET format = format + 1 WHERE format = $1 RETURNING format";
const RAISE_FORMAT: &str = "UPDATE althing_meta SET format = $1 WHERE format < $1";
const READ_META: &str = "SELECT format, slots, owner, is_taking_over FROM althing_meta";

/// Reads the [`Meta`], and keeps it as it is until the transaction ends.
pub(super) const SHARE_META: &str = "SELECT format, slots, owner, is_taking_over FROM althing_meta FOR SHARE";

/// Reads the [`Meta`], and lets no node attach until the transaction ends.
pub(super) const LOCK_META: &str = "SELECT format, slots, owner, is_taking_over FROM althing_meta FOR UPDATE";

/// The only row of `althing_meta`.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Meta {
    /// 0 until the tables exist.
    pub(super) format: u32,
    pub(super) slots: u32,
    /// The ID of the cluster or single server.
    pub(super) owner: Option<u128>,
    pub(super) is_taking_over: bool,
}

impl Meta {
    /// Reads the row, outside of a transaction.
    pub(super) fn read(connection: &Connection) -> Result<Self, Failure> {
        match connection.query(Call::new(READ_META)) {
            Err(failure) if failure.is_missing_table() => Ok(Meta::default()),
            rows => Self::of(&rows?),
        }
    }

    /// Decodes the answer to a statement that reads the row.
    pub(super) fn of(rows: &[Row]) -> Result<Self, Failure> {
        let Some(row) = rows.first() else { return Ok(Meta::default()) };
        let damaged = || Failure::away("the row of althing_meta is damaged");
        let number = |column: usize| u32::try_from(row.try_get::<_, i64>(column)?).map_err(|_| damaged());
        let owner = row.try_get::<_, Option<&[u8]>>(2)?.map(<[u8; 16]>::try_from).transpose();
        let owner = owner.map_err(|_| damaged())?.map(u128::from_be_bytes);
        Ok(Meta { format: number(0)?, slots: number(1)?, owner, is_taking_over: row.try_get(3)? })
    }

    /// Refuses the tables of a later release.
    pub(super) fn check_format(&self) -> Result<(), DatabaseError> {
        if self.format > FORMAT { Err(DatabaseError::Format { found: self.format }) } else { Ok(()) }
    }

    /// Refuses a database that `own` may not use.
    pub(super) fn check_owner(&self, own: u128, may_claim: bool) -> Result<(), DatabaseError> {
        self.check_format()?;
        match self.owner {
            None if !may_claim => Err(DatabaseError::Unclaimed),
            Some(owner) if owner != own => Err(DatabaseError::Foreign { owner }),
            _ if self.is_taking_over => Err(DatabaseError::TakingOver),
            _ => Ok(()),
        }
    }
}

/// Creates the tables that the format `found` lacks.
pub(super) fn upgrade(connection: &Connection, found: u32, slots: u32) -> Result<(), Failure> {
    if found == 0 {
        repeat(|| connection.execute(CREATE_META))?;
        repeat(|| connection.query(Call::new(INSERT_META).with(i64::from(slots.max(1)))).map(drop))?;
    }
    for (format, step) in (0_i64..).zip(STEPS).skip(found as usize) {
        for &sql in step.tables {
            repeat(|| connection.execute(sql))?;
        }
        for &sql in step.tuning {
            optional(connection.execute(sql))?;
        }
        repeat(|| set_format(connection, format, step).or_else(|failure| roll_back(connection, failure)))?;
    }
    Ok(())
}

/// Raises the format, so that earlier releases refuse the tables. It is never lowered.
pub(super) fn raise_format(connection: &Connection, format: u32) -> Result<(), Failure> {
    if Meta::read(connection)?.format < format {
        transact(connection, |_| connection.query(Call::new(RAISE_FORMAT).with(i64::from(format))))?;
        log_switch(format, LADDER.last().postgres);
    }
    Ok(())
}

fn set_format(connection: &Connection, from: i64, step: &Step) -> Result<(), Failure> {
    connection.query(Call::new(BEGIN))?;
    // Without a row, another node has made this step.
    if !connection.query(Call::new(SET_FORMAT).with(from))?.is_empty() {
        step.rows.iter().try_for_each(|sql| connection.execute(sql))?;
    }
    connection.execute(COMMIT)
}

/// Runs `work` in a transaction that has locked `althing_meta`.
pub(super) fn transact<T>(
    connection: &Connection,
    work: impl Fn(Meta) -> Result<T, Failure>,
) -> Result<T, Failure> {
    let attempt = || -> Result<T, Failure> {
        let answers = connection.round_trip(&[Call::new(BEGIN), Call::new(LOCK_META)])?;
        let result = work(Meta::of(answers.last().map(Vec::as_slice).unwrap_or_default())?)?;
        connection.execute(COMMIT)?;
        Ok(result)
    };
    repeat(|| attempt().or_else(|failure| roll_back(connection, failure)))
}

/// Ends a transaction in which the server has refused a statement, and returns the failure.
pub(super) fn roll_back<T>(connection: &Connection, failure: Failure) -> Result<T, Failure> {
    if failure.code.is_some() {
        connection.execute(ROLLBACK)?;
    }
    Err(failure)
}

/// Repeats statements while other nodes are in the way.
pub(super) fn repeat<T>(mut attempt: impl FnMut() -> Result<T, Failure>) -> Result<T, Failure> {
    for _ in 1..ATTEMPTS {
        match attempt() {
            Err(failure) if failure.is_contention() || failure.is_duplicate() => {}
            other => return other,
        }
    }
    attempt()
}
