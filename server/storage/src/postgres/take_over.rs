//! Gives the database to another cluster.
//!
//! Rows name sessions by their positions in the route log of a cluster, and the log of the new one begins again. So these rows are
//! converted as in a restore. Until that is done, no node can attach.

use super::connection::{Call, Connection};
use super::error::{DatabaseError, Failure};
use super::layout::KeyRange;
use super::rewind;
use super::schema::{self, Meta, transact};
use super::tables::{self, Scan};
use crate::concerns::keyspaces;
use crate::keyspace::Keyspace;

const BEGIN_TAKE_OVER: &str = "UPDATE althing_meta SET owner = $1, is_taking_over = true";

/// Waits for the open transactions of the old nodes. Without their rows they can begin no other.
const DELETE_WRITERS: &str = "DELETE FROM althing_writers";

/// Maximum number of rows that one transaction converts.
const ROWS_PER_STEP: usize = 1_000;

/// Makes `owner` the owner. Returns the number of rows that were changed or deleted. Can be repeated after a failure.
pub(super) fn take_over(connection: &Connection, owner: u128, slots: u32) -> Result<u64, Failure> {
    let meta = Meta::read(connection)?;
    meta.check_format()?;
    schema::upgrade(connection, meta.format, slots)?;

    let id = owner.to_be_bytes().to_vec();
    transact(connection, |meta| {
        if meta.owner != Some(owner) {
            connection.round_trip(&[Call::new(BEGIN_TAKE_OVER).with(&id), Call::new(DELETE_WRITERS)])?;
            rewind::cancel(connection)?;
        }
        Ok(())
    })?;

    let mut changed = 0;
    for kind in keyspaces().filter(|kind| kind.has_sessions) {
        let mut scan =
            Scan { range: KeyRange::of_kind(kind.kind()), is_backwards: false, limit: ROWS_PER_STEP };
        while scan.range.start < scan.range.end {
            let step = transact(connection, |meta| match meta.owner {
                Some(other) if other != owner => Err(DatabaseError::Foreign { owner: other }.into()),
                _ if meta.is_taking_over => convert(connection, kind, &scan).map(Some),
                // It is finished, and new sessions may have rows.
                _ => Ok(None),
            })?;
            let Some(step) = step else { return Ok(changed) };
            scan.range.start = step.next;
            changed += step.changed;
        }
    }

    // The database may have been restored too, and no node is left that would notice. The repair ends the take-over.
    transact(connection, |meta| match meta.is_taking_over && meta.owner == Some(owner) {
        true => rewind::schedule(connection),
        false => Ok(()),
    })?;
    rewind::complete(connection, owner)?;
    Ok(changed)
}

struct Converted {
    /// The key at which the next step begins.
    next: Vec<u8>,
    changed: u64,
}

fn convert(connection: &Connection, kind: &Keyspace, scan: &Scan) -> Result<Converted, Failure> {
    let page = tables::scan(connection, scan)?;
    let mut changed = Vec::new();
    for (key, value) in &page.rows {
        // None of these conversions uses the number of the restore.
        let converted = (kind.restored)(key, value, 0)
            .map_err(|_| Failure::away(format!("the row {:?} is damaged", String::from_utf8_lossy(key))))?;
        if converted.as_deref() != Some(&value[..]) {
            changed.push((key, converted));
        }
    }
    connection
        .round_trip(&tables::writes(changed.iter().map(|(key, value)| (&key[..], value.as_deref()))))?;
    Ok(Converted { changed: changed.len() as u64, next: page.range.end })
}
