//! The data that a session needs when it begins, read with one query.

use althing_proto::privacy::Lists;

use super::accounts::{ACCOUNTS, DISABLED};
use super::documents::{DocumentHead, document_head};
use super::privacy::{LoadPrivacy, WhichList};
use super::rosters::{Roster, stored_roster};
use crate::concern::prelude::*;
use crate::keyspace::Keyspace;
use crate::{ArchivePreferences, GetArchivePreferences};

pub(crate) const ROWS: &[Keyspace] = &[];

/// The data that a session needs when it begins.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct LoginData {
    /// Whether the account exists and is not disabled.
    pub account: bool,
    /// Its roster, without what derived groups give: see [`LoadOwnRoster`](crate::LoadOwnRoster).
    pub roster: Roster,
    /// The heads of the requested documents, in the same order.
    pub documents: Vec<Option<DocumentHead>>,
    /// The overview of its privacy lists, with the content of the default list.
    pub privacy: Lists,
    /// Its archive preferences, if it has set any.
    pub archive: Option<ArchivePreferences>,
}

/// The roster, privacy lists and archive preferences of an account, and the heads of some documents.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Login {
    /// The user whose session begins.
    pub user: BareJid,
    /// The names of the documents.
    pub documents: Vec<String>,
}

impl Lookup for Login {
    type Answer = LoginData;

    fn read(&self, rows: &Rows) -> Result<LoginData, Fault> {
        let user = &self.user;
        let tree = rows.tree();
        let exists = tree.contains_key(ACCOUNTS.of(user))?;
        let is_disabled = tree.contains_key(DISABLED.of(user))?;
        Ok(LoginData {
            account: exists && !is_disabled,
            roster: stored_roster(rows, user)?,
            documents: (self.documents.iter())
                .map(|name| rows.between_batches(|rows| document_head(rows, user, name)))
                .collect::<Result<_, _>>()?,
            privacy: LoadPrivacy { owner: user.clone(), which: WhichList::Default }.read(rows)?,
            archive: GetArchivePreferences { user: user.clone() }.read(rows)?,
        })
    }
}
