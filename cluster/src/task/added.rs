//! PURE: the table of the tasks that are newer than release 0.6.0. It shares its rules and its numbers with the table in `task.rs`.
//!
//! Its enums are hidden from other programs, so they can grow.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::table::task_table;
use crate::routes::BindIndex;

task_table! {
    /// A task for another node.
    AddedTask,
    /// The reply to a task.
    AddedReply;

    /// Asks whether the devices of sessions on the node have received their alerts. The reply has one entry for each.
    200 CheckReception {
        /// The bind indices of the sessions.
        sessions: Vec<BindIndex>,
    } -> Vec<Reception>, since PushPolicy, Aside;

    /// For tests. The reply is the length of the text.
    65000 MeasureText {
        /// The text.
        text: String,
    } -> u64, since 8, InOrder, if test;
}

/// What a session knows of its device: an entry of the reply to [`CheckReception`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Reception {
    /// Whether the device can be reached.
    pub state: DeviceState,
    /// The age of the oldest alert that it has not acknowledged.
    pub unconfirmed: Option<Duration>,
    /// The time since its last sign of life.
    pub quiet: Option<Duration>,
    /// The time since its user has read or written something there.
    pub idle: Option<Duration>,
}

/// Whether a session can reach its device.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum DeviceState {
    /// It has a connection.
    Connected,
    /// It has a connection, but the device shows no sign of life.
    Silent,
    /// It waits to be resumed.
    Detached,
    /// It has ended, is ending, or is leaving its node.
    Leaving,
}

#[cfg(test)]
mod tests;
