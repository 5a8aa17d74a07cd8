//! The time of a user's last erasure, so that the restore of one user or room does not undo it unnoticed. The row has a hash of the
//! address.
//!
//! The restore of a whole server leaves a [`PendingErasure`] for each later erasure. Earlier releases keep these rows, and never read them.

use althing_proto::stanza_id::StanzaId;

use super::{OWNERS, owner_key};
use crate::concern::prelude::*;

pub(crate) fn erasure_key(user: &BareJid) -> Vec<u8> {
    owner_key("erasure", user)
}

/// Whether a key has the form of an [`erasure_key`]. The marks of imported accounts and rooms have it too.
pub(crate) fn may_be_erasure(key: &[u8]) -> bool {
    OWNERS.has(key) && key.len() == 1 + StanzaId::BYTES
}

/// Records that the erasure of a user has begun.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecordErasure {
    /// The account.
    pub user: BareJid,
    /// The current time.
    pub now: Timestamp,
}

impl Apply for RecordErasure {
    type Outcome = ();
    const NEEDED_SPACE: SpaceLevel = SpaceLevel::Nothing;

    fn apply(self, rows: &mut Tx<'_, '_>) -> Result<(), Refusal> {
        Ok(rows.put(erasure_key(&self.user), &self.now)?)
    }
}

/// The time of the last [`RecordErasure`] for an address.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct GetErasure {
    /// The account.
    pub user: BareJid,
}

impl Lookup for GetErasure {
    type Answer = Option<Timestamp>;

    fn read(&self, rows: &Rows) -> Result<Self::Answer, Fault> {
        rows.read(&erasure_key(&self.user))
    }
}

/// Maximum number of erasures in the answer to [`ListPendingErasures`].
const LISTED_ERASURES: usize = 100;

fn pending_prefix() -> Vec<u8> {
    [&[OWNERS.kind()], StanzaId::derived(b"pending erasures", &[]).as_bytes().as_slice()].concat()
}

fn pending_key(user: &BareJid) -> Vec<u8> {
    [pending_prefix(), erasure_key(user)].concat()
}

/// An erasure that came after the restored backup, and that the server has to repeat.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PendingErasure {
    /// The user.
    pub user: BareJid,
    /// When the original erasure began.
    pub time: Timestamp,
}

impl PendingErasure {
    pub(crate) fn put(&self, rows: &mut Tx<'_, '_>) -> Result<(), Fault> {
        rows.put(pending_key(&self.user), self)
    }
}

/// Deletes the [`PendingErasure`] of a user.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct EndPendingErasure {
    /// The user.
    pub user: BareJid,
}

impl Apply for EndPendingErasure {
    type Outcome = ();
    const NEEDED_SPACE: SpaceLevel = SpaceLevel::Nothing;

    fn apply(self, rows: &mut Tx<'_, '_>) -> Result<(), Refusal> {
        rows.take(pending_key(&self.user))?;
        Ok(())
    }
}

/// Some of the pending erasures. Empty only if there are none.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ListPendingErasures;

impl Lookup for ListPendingErasures {
    type Answer = Vec<PendingErasure>;

    fn read(&self, rows: &Rows) -> Result<Self::Answer, Fault> {
        rows.scan(&pending_prefix(), None, LISTED_ERASURES, |key, value| decode(&key, &value))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tagged::assert_golden;
    use crate::{Command, Query};

    #[test]
    fn the_encoding_is_stable() {
        let user = BareJid::new("j@d").unwrap();
        let commands: [(&str, Command); 1] = [("076c036a4064", EndPendingErasure { user }.into())];
        assert_golden!(Command, commands);

        let queries: [(&str, Query); 1] = [("076c", ListPendingErasures.into())];
        assert_golden!(Query, queries);
    }
}
