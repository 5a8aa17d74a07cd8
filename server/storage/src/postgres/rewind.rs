//! Repairs a database that has gone back, by a restore with the tools of PostgreSQL or by a failover.
//!
//! Clients remember what the database has forgotten. So, as after `althing restore`, each roster gets a version that no client
//! knows, and the records of streams are deleted, whose counts are too low. The event log gets a new epoch. No node attaches until
//! that is done, and each node that wants to attach continues it.

use std::collections::BTreeMap;

use althing_cluster::node_id::NodeId;
use althing_cluster::wire;
use ring::rand::SystemRandom;
use serde::{Deserialize, Serialize};

use super::connection::{Call, Connection};
use super::error::{DatabaseError, Failure};
use super::layout::{KeyRange, successor};
use super::schema::{Meta, transact};
use super::tables::{self, Scan, Wanted};
use super::{undo, writers};
use crate::concern::{Fault, decode};
use crate::concerns::accounts::{ACCOUNTS, Account};
use crate::concerns::events::{EVENT_LOG_KEY, event_log_with_epoch};
use crate::concerns::rosters::{CHANGES, ROSTERS, RosterHead};
use crate::concerns::streams::STREAMS;
use crate::embedded::keys;

/// The flag of a take-over, because nodes of earlier releases wait for it too.
const SHUT_OUT: &str = "UPDATE althing_meta SET is_taking_over = true";
const ADMIT: &str = "UPDATE althing_meta SET is_taking_over = false";
const DELETE_RANGE: &str = "DELETE FROM althing_hot WHERE k >= $1 AND k < $2";

/// Maximum number of accounts that one transaction repairs.
const ACCOUNTS_PER_STEP: usize = 500;

/// The value of [`keys::REPAIRING`].
#[derive(Serialize, Deserialize)]
struct Progress {
    /// Takes the place of the number of a restore.
    number: u64,
    /// The key of the account with which the next step begins.
    next: Vec<u8>,
}

fn damaged(fault: impl std::fmt::Debug) -> Failure {
    Failure::away(format!("a row is damaged: {fault:?}"))
}

fn note(connection: &Connection, progress: Option<&Progress>) -> Result<(), Failure> {
    let value = progress.map(wire::encode).transpose().map_err(damaged)?;
    // Repairs and take-overs save no old values, so they make a running backup fail.
    let rows = [(keys::REPAIRING, value.as_deref()), (undo::MARKER, None)];
    connection.round_trip(&tables::writes(rows.into_iter())).map(drop)
}

/// Begins the repair, in a transaction that has locked `althing_meta`.
pub(super) fn schedule(connection: &Connection) -> Result<(), Failure> {
    let number =
        ring::rand::generate(&SystemRandom::new()).map_err(|_| Failure::away("no random numbers"))?;
    connection.execute(SHUT_OUT)?;
    note(
        connection,
        Some(&Progress { number: u64::from_be_bytes(number.expose()), next: vec![ACCOUNTS.kind()] }),
    )
}

/// Forgets a repair that has begun, in a transaction that has locked `althing_meta`.
pub(super) fn cancel(connection: &Connection) -> Result<(), Failure> {
    note(connection, None)
}

/// Fences the other nodes and begins the repair, unless one has begun since `node` has attached.
pub(super) fn begin(connection: &Connection, owner: u128, node: NodeId) -> Result<(), Failure> {
    transact(connection, |meta| {
        if meta.owner != Some(owner) || meta.is_taking_over {
            return Err(DatabaseError::TakingOver.into());
        }
        if writers::mark_repaired(connection, node)? { schedule(connection) } else { Ok(()) }
    })
}

/// Completes the repair of the database of `owner`, if one has begun.
pub(super) fn complete(connection: &Connection, owner: u128) -> Result<(), Failure> {
    let is_due = |meta: Meta| meta.is_taking_over && meta.owner == Some(owner) && meta.check_format().is_ok();
    if is_due(Meta::read(connection)?) {
        while transact(connection, |meta| Ok(is_due(meta) && step(connection)?))? {}
    }
    Ok(())
}

/// Repairs the next accounts. Returns whether more are left.
fn step(connection: &Connection) -> Result<bool, Failure> {
    let wanted = Wanted { keys: [keys::REPAIRING.to_vec()].into(), ..Wanted::default() };
    let found = tables::fetch(connection, vec![Call::new(writers::LOCK_ALL_WRITERS)], &wanted)?;
    let Some((key, value)) = found.rows.first() else { return Ok(false) };
    let Progress { number, next: start } = decode(key, value).map_err(damaged)?;
    let end = KeyRange::of_kind(ACCOUNTS.kind()).end;
    let scan = Scan { range: KeyRange { start, end }, is_backwards: false, limit: ACCOUNTS_PER_STEP };
    let page = tables::scan(connection, &scan)?;

    // The keys of a user differ only in their first byte, and continue with NUL or a name.
    let of_kind = |kind: u8, account: &[u8]| [&[kind], &account[1..]].concat();
    let heads = page.rows.keys().map(|account| of_kind(ROSTERS.kind(), account)).collect();
    let heads = tables::fetch(connection, Vec::new(), &Wanted { keys: heads, ..Wanted::default() })?.rows;
    let heads: BTreeMap<_, _> = heads.into_iter().collect();
    let mut rows = Vec::new();
    for (account, value) in &page.rows {
        let key = of_kind(ROSTERS.kind(), account);
        let head: Result<RosterHead, Fault> = match heads.get(&key[..]) {
            Some(head) => decode(&key, head),
            None => decode::<Account>(account, value).map(|account| RosterHead::of_new(account.created)),
        };
        // A damaged row serves nobody, and must not keep all others waiting.
        match head {
            Ok(head) => rows.push((key, wire::encode(&head.restored(number)).map_err(damaged)?)),
            Err(error) => tracing::error!(?error, "a roster is corrupt: clients may keep an outdated copy"),
        }
    }
    let mut calls = tables::writes(rows.iter().map(|(key, head)| (&key[..], Some(&head[..]))));
    let has_more = page.range.end < scan.range.end;
    let last = if has_more { page.rows.keys().next_back() } else { None };
    for kind in [CHANGES.kind(), STREAMS.kind()] {
        let end = last.map_or_else(|| KeyRange::of_kind(kind).end, |last| after_user(of_kind(kind, last)));
        calls.push(Call::new(DELETE_RANGE).with(of_kind(kind, &scan.range.start)).with(end));
    }
    connection.round_trip(&calls)?;
    note(connection, last.map(|last| Progress { number, next: successor(last) }).as_ref())?;
    if last.is_none() {
        renew_event_log(connection, number)?;
        connection.execute(ADMIT)?;
    }
    Ok(last.is_some())
}

/// Ends the cursors of all readers, because the numbers of lost events are used again.
fn renew_event_log(connection: &Connection, number: u64) -> Result<(), Failure> {
    let wanted = Wanted { keys: [EVENT_LOG_KEY.to_vec()].into(), ..Wanted::default() };
    let Some((_, log)) = tables::fetch(connection, Vec::new(), &wanted)?.rows.pop() else { return Ok(()) };
    let log = event_log_with_epoch(&log, number).map_err(damaged)?;
    connection.round_trip(&tables::writes([(EVENT_LOG_KEY, Some(log.as_slice()))].into_iter())).map(drop)
}

/// The first key after all that begin with `prefix`, which ends with NUL.
fn after_user(mut prefix: Vec<u8>) -> Vec<u8> {
    prefix.pop();
    prefix.push(1);
    prefix
}
