//! The progress of the writer. It is part of the store's [`BackupHead`], so that another node can continue, and every node can report it.
//!
//! The store has one row with the backups' *head*: a revision, the revision from which replicas must keep their records, and the
//! writer's state, including the last entry of the current chain. The revision is a position that all replicas understand, so
//! they label their records with it.
//!
//! Replicas trim their records only after the head has moved past a piece, so no change can be skipped.
//!
//! Nodes of different releases share the writer's state. They ignore its unknown fields, and drop them when they write, so the
//! loss of a newer field must be harmless.
//!
//! A restore leaves the head out. The restored store takes a new `SERVER`, and so never extends or expires the original's chains.

use std::collections::BTreeMap;
use std::path::PathBuf;

use anyhow::Context as _;
use serde::{Deserialize, Serialize};

use althing_proto::time::Timestamp;
use althing_storage::BackupHead;

use super::chain::{ChainEnd, Setup};
use super::history::server_name;
use super::names::{ChainName, Hash};

/// The tasks of the writer, the most urgent first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Task {
    Piece,
    Expiry,
    Base,
    Files,
}

/// A chain that is being extended.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct OpenChain {
    #[serde(rename = "tip")]
    pub(super) end: ChainEnd,
    pub(super) destination: PathBuf,
    pub(super) setup: Setup,
    /// The chain has all changes from before the head got this revision.
    pub(super) revision: u64,
    /// The hash of the last point's header, without the fields that always differ.
    pub(super) header: Hash,
}

/// Where the disk of a destination was last mounted.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Mount {
    pub(super) destination: PathBuf,
    /// A text, because JSON cannot hold every path.
    pub(super) point: String,
}

/// The relation between the chains of other servers and those of this one.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(in crate::backup) enum Relation {
    /// This server continues them all.
    Earlier,
    /// A restore cannot tell which server is meant.
    Conflicting,
    /// This server is unused, and writes nothing until they are restored.
    Awaited,
}

/// The other server in the destination that matters most.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(in crate::backup) struct ForeignChains {
    pub(in crate::backup) relation: Relation,
    /// The chain with its last point.
    pub(super) chain: ChainName,
    pub(in crate::backup) last_point: Timestamp,
}

impl ForeignChains {
    pub(in crate::backup) fn last_chain(&self) -> String {
        self.chain.to_string()
    }

    /// The patterns of all folders of that server.
    pub(in crate::backup) fn folders(&self) -> String {
        format!("chain-*-{0}-* and files-{0}-*", server_name(self.chain.server))
    }
}

/// The state of a server's continuous backups.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct State {
    /// The number of this store in the names of its folders.
    pub(super) server: Option<u64>,
    /// Its first number, if it has taken another one since.
    pub(super) predecessor: Option<u64>,
    /// The result of the last search for the chains of other servers.
    pub(in crate::backup) foreign: Option<ForeignChains>,
    /// A random number of the last writer, so that two writers never swap in the same value.
    pub(super) writer: u64,
    /// The last chain that a writer of this store has begun, even if it was abandoned.
    pub(super) last_begun: Option<ChainName>,
    /// Whether the store records its changes.
    pub(super) has_pieces: bool,
    pub(super) chain: Option<OpenChain>,
    /// When the writer last made progress, before there is a restorable point.
    pub(in crate::backup) active_at: Option<Timestamp>,
    /// The latest time at which the store had the rows of the newest point. It also advances while nothing changes.
    pub restorable_at: Option<Timestamp>,
    /// Number of uploaded files that are not in the repository yet.
    pub pending_files: u64,
    /// The reason why the last attempt at a task has failed, or needs attention.
    pub(super) problems: BTreeMap<Task, String>,
    /// Damage that has ended a chain, and when it was found. It is reported for a day, because a new base may take only seconds.
    pub(super) incident: Option<(Timestamp, String)>,
    /// The starts of this store's oldest chains, by which an expiry can confirm that one has been deleted.
    pub(super) known_chains: Vec<ChainEnd>,
    /// The destination's disk, unless it is the data disk.
    pub(super) mount: Option<Mount>,
}

impl State {
    /// The state in the store's head.
    ///
    /// # Errors
    /// It is damaged.
    pub fn of(head: &BackupHead) -> anyhow::Result<Self> {
        if head.state.is_empty() {
            return Ok(State::default());
        }
        serde_json::from_slice(&head.state).context("the stored state of the continuous backups is damaged")
    }

    /// The most urgent problem, as a clause.
    pub fn problem(&self) -> Option<&str> {
        self.problems.values().next().or(self.incident.as_ref().map(|(_, text)| text)).map(String::as_str)
    }

    /// The problem that prevents a new point, as a clause.
    pub(in crate::backup) fn point_problem(&self) -> Option<&str> {
        self.problems.get(&Task::Piece).or(self.problems.get(&Task::Base)).map(String::as_str)
    }

    /// When the current chain began; `None` if the next backup is a base.
    pub(crate) fn chain_began(&self) -> Option<Timestamp> {
        self.chain.as_ref().map(|chain| chain.end.chain.began)
    }

    /// Whether each minute gets a point, rather than each base.
    pub(crate) fn has_pieces(&self) -> bool {
        self.has_pieces
    }
}
