//! The event log: what has happened, for applications.
//!
//! The change that causes an event appends it to a queue ([`record`]). One node then moves the queue to the log, which gives each event
//! its number (`log.rs`). In PostgreSQL, the queue takes no lock: its keys are assigned at the commit, in an order that agrees with that
//! of each account and room (`postgres/events.rs`).

mod cause;
mod cursor;
mod facts;
mod future;
mod log;
mod waiting;

use althing_cluster::wire;
use bytes::Bytes;

use crate::concern::prelude::*;
use crate::keyspace::{Keyspace, LockScope, RowContent};

pub use cause::{CausedChange, current_cause, with_cause, with_cause_now};
pub(crate) use cause::{decode_change, encode_change};
pub use cursor::{EventCursor, InvalidCursor};
pub use facts::{AuditedAction, EventKind, EventKinds, Fact, PresenceStatus};
pub use future::{FindFutureEvents, FutureEvents, LowerEventTimes};
pub use log::{
    EventLane, EventLog, EventPage, EventText, ExpireEvents, FindNewEvents, GetEventLog, LoggedEvent,
    NewEvents, NumberEvents, ReadEventTexts, ReadEvents,
};
pub(crate) use log::{HEAD_KEY as EVENT_LOG_KEY, with_epoch as event_log_with_epoch};
pub use waiting::{FindDueWatches, FindWaitingMessages, RecordUndelivered, WaitingMessage, WaitingMessages};
pub(crate) use waiting::{watch_inbox, watch_room};

/// `{`: the [`EventKinds`] that are on.
const SWITCH: Keyspace = Keyspace::of_nobody(b'{', RowContent::Data).locked_by(LockScope::Store);
/// `|`: the [`EventLog`]. `|` lane number: a chunk of events.
const LOG: Keyspace = Keyspace::of_nobody(b'|', RowContent::Data).restored(log::restored);
/// `}`: the last position. `}` position: one [`Entry`] or several, which have no numbers yet.
pub(crate) const EVENT_QUEUE: Keyspace =
    Keyspace::of_nobody(b'}', RowContent::Data).locked_by(LockScope::Queue).left_out();
pub(crate) const ROWS: &[Keyspace] = &[SWITCH, LOG, EVENT_QUEUE];

pub(crate) const EVENT_SWITCH_KEY: &[u8] = &[SWITCH.kind()];
pub(crate) const EVENT_QUEUE_KEY: &[u8] = &[EVENT_QUEUE.kind()];

/// An event in a row. Its fact stays encoded, because only a reader of its kind needs it.
#[derive(Debug, Serialize, Deserialize)]
struct Entry {
    /// The number of an [`EventKind`], or [`waiting::WATCH`].
    kind: u8,
    /// `None` if the change has no time. The event then has that of its chunk.
    time: Option<Timestamp>,
    /// The name of the API key that has caused it.
    cause: Option<String>,
    fact: Bytes,
}

pub(crate) fn is_on(rows: &Tx<'_, '_>, kind: EventKind) -> Result<bool, Fault> {
    Ok(kinds_on(rows)?.contains(kind))
}

fn kinds_on(rows: &Tx<'_, '_>) -> Result<EventKinds, Fault> {
    let kinds: EventKinds = rows.read(EVENT_SWITCH_KEY)?.unwrap_or_default();
    Ok(if rows.is_silent { EventKinds::default() } else { kinds })
}

/// Writes an event as a part of any change, if its kind is on.
pub(crate) fn record(rows: &mut Tx<'_, '_>, fact: impl FnOnce() -> Fact) -> Result<(), Fault> {
    record_at(rows, None, fact)
}

/// As [`record`], for a change that has a time.
pub(crate) fn record_at(
    rows: &mut Tx<'_, '_>,
    time: Option<Timestamp>,
    fact: impl FnOnce() -> Fact,
) -> Result<(), Fault> {
    let kinds = kinds_on(rows)?;
    match (!kinds.is_empty()).then(fact).filter(|fact| kinds.contains(fact.kind())) {
        Some(fact) => enqueue(rows, fact.kind() as u8, time, &fact),
        None => Ok(()),
    }
}

fn enqueue(
    rows: &mut Tx<'_, '_>,
    kind: u8,
    time: Option<Timestamp>,
    fact: &impl Serialize,
) -> Result<(), Fault> {
    let fact = wire::encode(fact).map_err(|error| Fault::row(EVENT_QUEUE_KEY, &error))?.into();
    let entry = Entry { kind, time, cause: rows.cause.clone(), fact };
    let position = rows.read::<u64>(EVENT_QUEUE_KEY)?.unwrap_or(0) + 1;
    rows.put(EVENT_QUEUE_KEY.to_vec(), &position)?;
    rows.put([EVENT_QUEUE_KEY, position.to_be_bytes().as_slice()].concat(), &entry)
}

/// Turns kinds of events on and off. Each later change writes those that are on.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SwitchEvents {
    /// The kinds to turn on.
    pub enable: EventKinds,
    /// The kinds to turn off, unless they are in `enable`.
    pub disable: EventKinds,
}

impl Apply for SwitchEvents {
    type Outcome = ();
    const NEEDED_SPACE: SpaceLevel = SpaceLevel::Nothing;

    fn apply(self, rows: &mut Tx<'_, '_>) -> Result<(), Refusal> {
        let before = kinds_on(rows)?;
        match before.without(self.disable).with(self.enable) {
            kinds if kinds == before => {}
            kinds if kinds.is_empty() => rows.remove(EVENT_SWITCH_KEY.to_vec()),
            kinds => rows.put(EVENT_SWITCH_KEY.to_vec(), &kinds)?,
        }
        Ok(())
    }
}

/// The kinds of events that are on.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct GetEventSwitch;

impl Lookup for GetEventSwitch {
    type Answer = EventKinds;

    fn read(&self, rows: &Rows) -> Result<EventKinds, Fault> {
        Ok(rows.read(EVENT_SWITCH_KEY)?.unwrap_or_default())
    }
}

/// Writes an event of the audit log. The caller has checked the switch, so the action that turns it off can be written too.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecordAction {
    /// The action.
    pub action: AuditedAction,
    /// When it was done.
    pub time: Timestamp,
    /// The name of the API key that has done it.
    pub cause: Option<String>,
}

impl Apply for RecordAction {
    type Outcome = ();
    const NEEDED_SPACE: SpaceLevel = SpaceLevel::Routes;

    fn apply(self, rows: &mut Tx<'_, '_>) -> Result<(), Refusal> {
        rows.cause = self.cause;
        Ok(enqueue(rows, EventKind::Audit as u8, Some(self.time), &Fact::Audit(self.action))?)
    }
}

/// As [`RecordAction`], for an action that failed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecordFailedAction {
    /// The attempt.
    pub record: RecordAction,
    /// The name of the error.
    pub outcome: String,
}

impl Apply for RecordFailedAction {
    type Outcome = ();
    const NEEDED_SPACE: SpaceLevel = SpaceLevel::Routes;

    fn apply(self, rows: &mut Tx<'_, '_>) -> Result<(), Refusal> {
        let RecordAction { action, time, cause } = self.record;
        rows.cause = cause;
        Ok(enqueue(rows, EventKind::Audit as u8, Some(time), &Fact::AuditFailure(action, self.outcome))?)
    }
}

#[cfg(test)]
mod tests;
