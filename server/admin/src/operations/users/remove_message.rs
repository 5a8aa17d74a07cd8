//! Removes a message from the archive of a user.

use althing_base::rules::removed_messages::tombstone;
use althing_proto::jid::Jid;
use althing_proto::stanza_id::StanzaId;
use althing_storage::{ArchiveQuery, ReadArchive, RetractMessage};

use crate::operations::prelude::*;

/// Remove a message from a user's archive
///
/// A tombstone takes its place, and the message is no longer delivered if it is still pending. If the other party is a user of
/// this server, this also applies to that user's copy, so the key needs both domains. Clients are not notified and keep their
/// copies. A correction counts as a separate message.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct RemoveUserMessage {
    /// The address of the user, who has sent or received the message.
    pub user: String,
    /// The id of the message in the archive.
    pub id: String,
}

impl Operation for RemoveUserMessage {
    type Output = Changed;

    const SPEC: Spec =
        Spec::delete("remove_user_message", "/v1/users/{user}/messages/{id}", Scope::UsersWrite)
            .example(r#"{"user": "ann@example.org", "id": "5f0c6e1d9a7b4c3e8d2f1a0b9c8d7e6f"}"#);

    async fn run(self, call: &Call<'_>) -> Result<Changed, Error> {
        let user = call.account_to_change(&self.user).await?;
        let node = call.node;
        let query =
            ArchiveQuery { ids: vec![StanzaId::named(&self.id)], limit: 1, ..ArchiveQuery::default() };
        let page = node.storage.ask(ReadArchive { user: user.clone(), query }).await?;
        let Some(message) = page.unwrap_or_default().messages.pop() else {
            return Err(Error::not_found(format!("the archive of {user} has no message with this id")));
        };
        let stanza = tombstone(&message.xml, &user, node.now());
        for party in [stanza.from(), stanza.to()].into_iter().flatten() {
            if party.node().is_some() && node.serves(party.domain().as_str()) {
                call.need_account(&party.to_bare())?;
            }
        }
        call.name_target(message.id);
        let sender = stanza.from().map_or_else(|| user.clone(), Jid::to_bare);
        let change = RetractMessage { sender, id: message.id, tombstone: stanza.to_standalone().into() };
        let changed = node.storage.run(change).await?;
        if changed {
            tracing::info!(jid = %user, "archived message removed by {}", call.caller.role);
        }
        Ok(Changed { changed })
    }
}
