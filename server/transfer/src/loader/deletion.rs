//! Lets the name of a restored user forget its deletion, so that the user's tokens work again.

use althing_proto::jid::BareJid;
use althing_storage::{GetTokenHistory, SetPastDeletion};

use super::Loader;

impl Loader<'_> {
    /// Gives the name the record that it has in the backup: the deletion of an earlier account with that name stays in force.
    pub(super) fn undo_deletion(&mut self, user: &BareJid) -> anyhow::Result<()> {
        if self.restoration.is_none() || !self.store.server.has_deleted_names()? {
            return Ok(());
        }

        // Until the account is stored, someone else could take the name.
        self.flush()?;
        let Some(restoration) = &mut self.restoration else { return Ok(()) };
        if restoration.backup.holder(user)? == self.store.holder(user)? {
            let deletion = restoration.backup.ask(GetTokenHistory { user: user.clone() })?.deletion;
            self.store.server.import(SetPastDeletion { user: user.clone(), deletion }.into())?;
        }
        Ok(())
    }
}
