//! Sends an announcement.

use althing_engine::routing::nodes::account_events;

use super::ReachedSessions;
use crate::operations::prelude::*;

/// Send an announcement to online users
///
/// Each session gets a headline from its domain. It is not stored, so nobody gets it later. A repeated request sends it again.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Announce {
    /// The text.
    pub text: String,
    /// Only to the sessions of this domain. Without `domain` and `user`, it goes to all domains of the key.
    pub domain: Option<String>,
    /// Only to the sessions of this user.
    pub user: Option<String>,
}

impl Operation for Announce {
    type Output = ReachedSessions;

    /// Unlike other messages, it has no event of its own.
    const IS_AUDITED: bool = true;

    const SPEC: Spec = Spec::post("announce", "/v1/announcements", Scope::MessagesSend)
        .example(r#"{"domain": "example.org", "text": "The chat pauses at 18:00."}"#);

    async fn run(self, call: &Call<'_>) -> Result<ReachedSessions, Error> {
        let domains = call.domains(self.domain.as_deref())?;
        let text = self.text;
        let user = match self.user {
            Some(user) => Some(call.account_to_change(&user).await?),
            None => None,
        };

        if text.trim().is_empty() {
            return Err(Error::invalid("the announcement is empty"));
        }
        // A longer message would end the streams of slow clients. In XML, an escape has up to four more bytes.
        let escapes = text.bytes().filter(|byte| b"&<>\r".contains(byte)).count();
        let bytes = text.len() + 4 * escapes;
        let max_bytes = call.node.config().limits.outbox_bytes / 4;
        if bytes > max_bytes {
            return Err(Error::invalid(format!(
                "the announcement has {bytes} bytes; the limit is {max_bytes}"
            )));
        }

        let mut all = ReachedSessions::default();
        for domain in domains {
            let announced = match &user {
                Some(user) if user.domain().as_str() != domain => continue,
                Some(user) => account_events::to_account(call.node, user, &text).await,
                None => account_events::to_domain(call.node, &call.domain(&domain)?, &text).await,
            };
            all.sessions += announced.sessions;
            all.unanswered = all.unanswered.max(announced.silent);
        }

        tracing::info!(sessions = all.sessions, "announcement sent by {}", call.caller.role);
        Ok(all)
    }
}
