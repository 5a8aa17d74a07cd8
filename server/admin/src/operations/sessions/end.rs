//! Ends sessions of an account.

use althing_cluster::task::SessionEnding;
use althing_engine::session::ending;

use super::ReachedSessions;
use crate::operations::parse_address;
use crate::operations::prelude::*;

const MAX_REASON_BYTES: usize = 4_096;

/// End one or all of a user's sessions
///
/// The clients get the stream error `policy-violation`, and can log in again. To prevent that, disable the user.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct EndSessions {
    /// The address: `name@domain`.
    pub user: String,
    /// Only the session with this resource.
    pub resource: Option<String>,
    /// A message for the clients, up to 4096 bytes.
    pub reason: Option<String>,
}

impl EndSessions {
    /// Ends the session of a full address, or all sessions of a bare one.
    pub fn at(address: &str, reason: Option<String>) -> Self {
        let (user, resource) = address.split_once('/').map_or((address, None), |(user, it)| (user, Some(it)));
        EndSessions { user: user.to_owned(), resource: resource.map(str::to_owned), reason }
    }
}

impl Operation for EndSessions {
    type Output = ReachedSessions;

    const SPEC: Spec = Spec::delete("end_sessions", "/v1/users/{user}/sessions", Scope::UsersWrite)
        .example(r#"{"user": "ann@example.org", "resource": "phone", "reason": "The phone was stolen"}"#);

    async fn run(self, call: &Call<'_>) -> Result<ReachedSessions, Error> {
        let user = call.account_to_change(&self.user).await?;
        let reason = self.reason.as_deref();
        let jid = match &self.resource {
            Some(resource) => parse_address(&format!("{user}/{resource}"))?,
            None => user.into(),
        };
        if reason.is_some_and(|reason| reason.len() > MAX_REASON_BYTES) {
            return Err(Error::invalid(format!("a reason may have at most {MAX_REASON_BYTES} bytes")));
        }
        let ended = match jid.try_as_full() {
            Ok(full) => ending::end_session(call.node, full, SessionEnding::Administrator, reason).await,
            Err(bare) => ending::end_account(call.node, bare, SessionEnding::Administrator, reason).await,
        };
        if ended.sessions > 0 {
            tracing::info!(%jid, sessions = ended.sessions, "sessions ended by {}", call.caller.role);
        }
        Ok(ReachedSessions { sessions: ended.sessions as u64, unanswered: ended.unanswered })
    }
}
