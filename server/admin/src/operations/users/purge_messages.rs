//! Removes the pending messages and subscription requests of a sender.

use althing_services::spam::remove_requests;
use althing_storage::PurgedSender;

use crate::operations::addresses::parse_sender;
use crate::operations::prelude::*;

/// Remove a sender's pending messages to all users of a domain
///
/// This is meant for spam. It also removes the sender's subscription requests, but archives keep the messages. Each request
/// processes a batch of users: repeat it with `after` until `next` is null.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct PurgePendingMessages {
    /// The domain of the recipients.
    pub domain: String,
    /// The sender, of any server: `name@domain`, or a domain for all its addresses.
    pub sender: String,
    /// The value of `next` in the previous response.
    pub after: Option<String>,
}

/// The result of one purge request.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct PurgedMessages {
    /// The number of messages.
    pub messages: u64,
    /// The number of affected recipients.
    pub users: u64,
    /// The value of `after` for the next request. Null if the work is done.
    pub next: Option<String>,
}

impl Operation for PurgePendingMessages {
    type Output = PurgedMessages;

    // It needs every scope, because the recipients include the administrators.
    const SPEC: Spec = Spec::delete("purge_pending_messages", "/v1/pending-messages", Scope::All)
        .example(r#"{"domain": "example.org", "sender": "spam.example.com"}"#);

    async fn run(self, call: &Call<'_>) -> Result<PurgedMessages, Error> {
        let domain = call.domain(&self.domain)?;
        let sender = parse_sender(&self.sender)?;
        call.name_target(&sender);
        let after = self.after.map(|after| call.account(&after)).transpose()?;
        if after.as_ref().is_some_and(|after| after.domain().as_str() != domain.as_str()) {
            return Err(Error::invalid("`after` belongs to another domain"));
        }
        let requests = remove_requests(call.node, domain.as_str(), &sender, after.as_ref()).await?;
        let PurgedSender { messages, accounts, next } =
            call.node.storage.purge_sender(domain.as_str(), &sender, after).await?;
        // The next request continues with the search that is behind. The other one repeats some users, which does no harm.
        let ends = [next, requests.next].into_iter().flatten();
        let next = ends.min_by_key(|user| user.node().map(|name| name.as_str().to_owned()));
        if messages > 0 || requests.count > 0 {
            tracing::info!(jid = %sender, "pending messages of a sender removed by {}", call.caller.role);
        }
        Ok(PurgedMessages { messages, users: accounts, next: next.map(|next| next.to_string()) })
    }
}
