//! Revokes the access of a directory's password when the user's entry shows a newer one.

use std::sync::Arc;

use futures_util::future::try_join_all;
use tracing::info;

use althing_cluster::feature::Feature;
use althing_proto::jid::BareJid;
use althing_storage::{GetDirectoryPasswords, LifeCycle, MAX_PAGE, NotePasswordTime, StorageError};

use crate::auth::{life_cycle, sign_on};
use crate::core::context::NodeContext;

/// The number of changes that are committed at the same time.
const CHANGES_AT_ONCE: usize = 16;

/// Compares the [password times](althing_storage::DirectoryPassword::time) that entries show with the stored ones. A user with a newer
/// password loses all tokens, sessions and push registrations. Returns the number of these users.
///
/// # Errors
/// The error of the store. The call can be retried.
pub async fn note(node: &Arc<NodeContext>, times: &[(&BareJid, Option<u64>)]) -> Result<usize, StorageError> {
    if !node.storage.engine.supports(Feature::PasswordChanges) {
        return Ok(0);
    }

    let mut changes = Vec::new();
    for page in times.chunks(MAX_PAGE) {
        let users = Vec::from_iter(page.iter().map(|&(user, _)| user.clone()));
        let known = node.storage.ask(GetDirectoryPasswords { users }).await?;
        for (&(user, time), known) in page.iter().zip(known) {
            if known.is_none_or(|known| known.is_replaced_at(time)) {
                let is_in_use = !sign_on::refuses_passwords(node, user);
                changes.push(NotePasswordTime { user: user.clone(), time, is_in_use });
            }
        }
    }

    let mut revoked = 0;
    for changes in changes.chunks(CHANGES_AT_ONCE) {
        let mut commits = Vec::new();
        for change in changes {
            commits.push(commit(node, change.clone()));
        }
        revoked += try_join_all(commits).await?.into_iter().filter(|has_revoked| *has_revoked).count();
    }
    Ok(revoked)
}

/// Returns whether the user's access was revoked.
async fn commit(node: &Arc<NodeContext>, change: NotePasswordTime) -> Result<bool, StorageError> {
    let user = change.user.clone();
    let has_revoked = node.storage.run(change).await?;
    if has_revoked {
        let ended = life_cycle::announce(node, &user, LifeCycle::PasswordReset, None).await?;
        info!(jid = %user, sessions = ended.sessions, "password changed in the directory");
    }
    Ok(has_revoked)
}
