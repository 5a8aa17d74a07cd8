//! The last logout of each user (XEP-0012).

use bytes::Bytes;

use crate::concern::prelude::*;
use crate::concern::within;
use crate::keyspace::{Keyspace, RowContent};

/// `l` user: the last [`Logout`].
pub(super) const LOGOUTS: Keyspace = Keyspace::of_users(b'l', RowContent::Data);
pub(crate) const ROWS: &[Keyspace] = &[LOGOUTS];

/// Maximum size of the logouts in one [`NoteLogouts`], in bytes.
pub const MAX_LOGOUT_BYTES: usize = 48 << 10;

/// The time at which the last session of a user became unavailable, and its last presence.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Logout {
    /// The user.
    pub user: BareJid,
    /// The time.
    pub at: Timestamp,
    /// The last unavailable presence, as XML.
    pub presence: Bytes,
}

impl Logout {
    /// The approximate size in bytes.
    pub fn size(&self) -> usize {
        self.user.as_str().len() + self.presence.len() + 16
    }
}

/// Stores several logouts in one change. A logout is ignored if a later one is stored already, or if the user has no
/// account.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NoteLogouts {
    /// The logouts; at most [`MAX_LOGOUT_BYTES`].
    pub logouts: Vec<Logout>,
}

impl Apply for NoteLogouts {
    type Outcome = ();
    const NEEDED_SPACE: SpaceLevel = SpaceLevel::Routes;

    fn check(&self) -> Result<(), StorageError> {
        within("list of logouts", self.logouts.iter().map(Logout::size).sum(), MAX_LOGOUT_BYTES)
    }

    fn apply(self, rows: &mut Tx<'_, '_>) -> Result<(), Refusal> {
        for logout in self.logouts {
            let key = LOGOUTS.of(&logout.user);
            let older: Option<Logout> = rows.read(&key)?;
            if rows.has_account(&logout.user)? && older.is_none_or(|older| older.at <= logout.at) {
                rows.put(key, &logout)?;
            }
        }
        Ok(())
    }
}

/// The last logout of a user, if one is stored.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct GetLogout {
    /// The user.
    pub user: BareJid,
}

impl Lookup for GetLogout {
    type Answer = Option<Logout>;

    fn read(&self, rows: &Rows) -> Result<Option<Logout>, Fault> {
        rows.read(&LOGOUTS.of(&self.user))
    }
}
