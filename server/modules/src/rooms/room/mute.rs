//! PURE: the mute of one user, as the store has it. `voice.rs` applies it.

use std::collections::HashMap;

use serde::{Deserialize, Serialize};

use althing_cluster::wire::{self, WireError};
use althing_proto::jid::BareJid;
use althing_proto::time::Timestamp;
use althing_storage::RoomChange;

/// The namespace of the element that tells a user of its mute.
pub(super) const VOICE: &str = "urn:althing:voice:0";

/// A user who may not post, with or without an affiliation. The store has it in this form, so the fields never change.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Mute {
    /// The user.
    pub user: BareJid,
    /// When the mute ends; `None` if it lasts until it is lifted.
    pub until: Option<Timestamp>,
}

impl Mute {
    /// Reads the row of a mute.
    ///
    /// # Errors
    /// The row is damaged.
    pub fn from_row(row: &[u8]) -> Result<Self, WireError> {
        wire::decode(row)
    }

    pub(super) fn to_change(&self) -> Result<RoomChange, WireError> {
        Ok(RoomChange::Mute(self.user.clone(), Some(wire::encode(self)?.into())))
    }

    /// Whether it has not ended by this time.
    pub fn is_in_effect(&self, now: Timestamp) -> bool {
        self.until.is_none_or(|until| now < until)
    }

    /// Those of `wanted` that `stored` lacks, or has with an earlier end.
    pub(super) fn missing_from<'a>(stored: &[Mute], wanted: &'a [Mute]) -> Vec<&'a Mute> {
        let ends: HashMap<_, _> = stored.iter().map(|mute| (&mute.user, mute.until)).collect();
        let is_missing = |mute: &&Mute| match ends.get(&mute.user) {
            Some(end) => end.is_some_and(|end| mute.is_in_effect(end)),
            None => true,
        };
        wanted.iter().filter(is_missing).collect()
    }
}
