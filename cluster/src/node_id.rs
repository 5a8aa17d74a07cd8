//! Node IDs and incarnations. A restarted node has a new incarnation, so routes of the old one no longer apply to it.

use std::fmt;
use std::num::ParseIntError;
use std::str::FromStr;

/// A node ID: a random 63-bit number that is created with the data directory. It is never reused, and never derived
/// from the ordinal of a StatefulSet (`docs/contributors/consensus.md`, "Members").
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, serde::Serialize, serde::Deserialize)]
pub struct NodeId(u64);

impl NodeId {
    /// Creates the ID with this number, without its top bit.
    pub const fn new(number: u64) -> Self {
        NodeId(number & (u64::MAX >> 1))
    }

    /// The ID as a number.
    pub const fn get(self) -> u64 {
        self.0
    }
}

impl From<u64> for NodeId {
    fn from(number: u64) -> Self {
        NodeId::new(number)
    }
}

impl fmt::Display for NodeId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}", self.0)
    }
}

impl FromStr for NodeId {
    type Err = ParseIntError;

    fn from_str(text: &str) -> Result<Self, ParseIntError> {
        u64::from_str_radix(text, 16).map(NodeId::new)
    }
}

/// The incarnation of a node: a number that the node raises at each start and each time it loses its lease.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, serde::Serialize, serde::Deserialize,
)]
pub struct Incarnation(pub u64);
