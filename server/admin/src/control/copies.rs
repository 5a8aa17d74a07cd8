//! PURE: describes the copies of the store for operators. [`althing_cluster::redundancy`] judges them.

use std::time::Duration;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use althing_cluster::redundancy::{CopyState, Obstacle, ReplicaCopy};

use super::status::{ClusterStatus, MemberState, Role};

/// One replica's copy of the store.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct StoreCopy {
    /// The node's id: 16 hexadecimal digits.
    pub id: String,
    /// The node's `node.name`.
    pub name: String,
    /// The state of the copy.
    pub state: StoreCopyState,
    /// The state with its progress or cause, as text for the operator.
    pub summary: String,
    /// The recommended action. Null unless the copy is stuck.
    pub fix: Option<String>,
    /// The bytes that a transfer has sent. Null without a transfer of known size.
    pub done_bytes: Option<u64>,
    /// The estimated size of that transfer.
    pub total_bytes: Option<u64>,
    /// The number of log entries that the node still has to fetch, if known.
    pub entries_behind: Option<u64>,
    /// The estimated remaining time of the transfer or of catching up, in seconds.
    pub remaining_s: Option<u64>,
}

/// The state of a copy of the store. Only a current one provides redundancy.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum StoreCopyState {
    /// The replica has caught up.
    Current,
    /// The replica is fetching the changes that it has missed.
    Behind,
    /// The node is receiving the whole store.
    Filling,
    /// The node is running, but makes no progress.
    Stuck,
    /// The node is down or unreachable.
    Down,
    /// The store has no leader.
    Unknown,
}

impl StoreCopy {
    /// Whether the copy will become current without an operator.
    pub fn is_progressing(&self) -> bool {
        matches!(self.state, StoreCopyState::Behind | StoreCopyState::Filling)
    }

    /// Whether the node is running, and is known to lack a current copy.
    pub fn is_incomplete(&self) -> bool {
        self.is_progressing() || self.state == StoreCopyState::Stuck
    }
}

impl From<ReplicaCopy> for StoreCopy {
    fn from(copy: ReplicaCopy) -> Self {
        let mut fix = None;
        let (state, summary) = match &copy.state {
            CopyState::Current => (StoreCopyState::Current, "current".to_owned()),
            CopyState::Down => (StoreCopyState::Down, "down or unreachable".to_owned()),
            CopyState::Unknown => (StoreCopyState::Unknown, "unknown: the store has no leader".to_owned()),
            CopyState::Behind => (StoreCopyState::Behind, progress(&copy)),
            CopyState::Filling => (StoreCopyState::Filling, progress(&copy)),
            CopyState::Stuck(obstacle) => {
                fix = Some(advice(obstacle, &copy.name));
                (StoreCopyState::Stuck, format!("stuck: {}", cause(obstacle)))
            }
        };

        let transfer = copy.transfer.as_ref().filter(|transfer| transfer.total_bytes > 0);
        StoreCopy {
            id: copy.node.to_string(),
            name: copy.name,
            state,
            summary,
            fix,
            done_bytes: transfer.map(|transfer| transfer.done_bytes),
            total_bytes: transfer.map(|transfer| transfer.total_bytes),
            entries_behind: copy.lag,
            remaining_s: copy.remaining.map(|time| time.as_secs()),
        }
    }
}

/// Whether writes must wait for an incomplete copy. Such a replica votes, so there is a leader, but it cannot commit new entries.
pub fn are_writes_blocked(status: &ClusterStatus, copies: &[StoreCopy]) -> bool {
    let mut working = 0;
    let mut incomplete = 0;
    let mut stopped = 0;
    for member in &status.members {
        let lacks_copy = copies.iter().any(|copy| copy.id == member.id && copy.is_incomplete());
        // A drained replica still commits, and so does one that only this node cannot reach.
        let is_running = member.connected || member.state == MemberState::Up;
        match member.role {
            Some(Role::Replica) if lacks_copy => incomplete += 1,
            Some(Role::Replica | Role::BeingRemoved) if is_running => working += 1,
            Some(Role::Replica) => stopped += 1,
            _ => {}
        }
    }
    incomplete > 0 && working <= incomplete + stopped
}

fn progress(copy: &ReplicaCopy) -> String {
    let done = match (&copy.transfer, copy.lag) {
        (Some(transfer), _) if transfer.total_bytes > 0 => {
            format!("receiving the store: {:.0}% of {}", 100.0 * transfer.ratio(), size(transfer.total_bytes))
        }
        (Some(_), _) => "receiving the store".to_owned(),
        (None, Some(entries)) => format!("catching up: {entries} log entries behind"),
        (None, None) if copy.state == CopyState::Behind => "catching up".to_owned(),
        (None, None) => "copying the store and uploaded files".to_owned(),
    };
    match copy.remaining {
        Some(time) => format!("{done}, about {} left", estimate(time)),
        None => done,
    }
}

fn cause(obstacle: &Obstacle) -> &str {
    match obstacle {
        Obstacle::DiskFull => "its disk is full",
        Obstacle::NoRoom(cause) | Obstacle::Transfer(cause) => cause,
        Obstacle::TooSlow => "it has not gained on the leader for a minute",
    }
}

fn advice(obstacle: &Obstacle, name: &str) -> String {
    let action = match obstacle {
        Obstacle::DiskFull | Obstacle::NoRoom(_) => {
            format!("Enlarge the disk of {name}, or delete other files on it.")
        }
        Obstacle::Transfer(_) => {
            format!("Check the network, the free disk space and the logs of {name} and the store's leader.")
        }
        Obstacle::TooSlow => format!("Check the disk speed, CPU, network and log of {name}."),
    };
    format!("{action} Copying continues automatically.")
}

fn estimate(time: Duration) -> String {
    match time.as_secs().div_ceil(60) {
        minutes @ ..60 => format!("{} min", minutes.max(1)),
        minutes => format!("{} h {} min", minutes / 60, minutes % 60),
    }
}

/// A number of bytes in the largest unit that fits.
pub fn size(bytes: u64) -> String {
    let units: [(u64, &str); 4] = [(1 << 40, "TiB"), (1 << 30, "GiB"), (1 << 20, "MiB"), (1 << 10, "KiB")];
    match units.into_iter().find(|(unit, _)| bytes >= *unit) {
        Some((unit, name)) => format!("{:.1} {name}", bytes as f64 / unit as f64),
        None => format!("{bytes} B"),
    }
}
