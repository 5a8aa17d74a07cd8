//! The time of a user's last erasure, so that the restore of one user or room does not undo it unnoticed. The row has a hash of the
//! address.

use super::owner_key;
use crate::concern::prelude::*;

/// Records that the erasure of a user has begun.
#[doc(hidden)]
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecordErasure {
    pub user: BareJid,
    pub now: Timestamp,
}

impl Apply for RecordErasure {
    type Outcome = ();
    const NEEDED_SPACE: SpaceLevel = SpaceLevel::Nothing;

    fn apply(self, rows: &mut Tx<'_, '_>) -> Result<(), Refusal> {
        Ok(rows.put(owner_key("erasure", &self.user), &self.now)?)
    }
}

/// The time of the last [`RecordErasure`] for an address.
#[doc(hidden)]
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct GetErasure {
    pub user: BareJid,
}

impl Lookup for GetErasure {
    type Answer = Option<Timestamp>;

    fn read(&self, rows: &Rows) -> Result<Self::Answer, Fault> {
        rows.read(&owner_key("erasure", &self.user))
    }
}
