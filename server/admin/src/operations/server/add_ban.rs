//! Bans an IP address or a network.

use std::time::Duration;

use althing_storage::{Ban, MAX_BAN_REASON_BYTES, MAX_BANS, PutBan};

use super::bans::{ListedBan, canonical, reload_everywhere};
use crate::operations::prelude::*;

/// Ban an IP address or a network
///
/// Its sessions end on all nodes. The ban replaces an earlier one of the same network.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct AddBan {
    /// An IP address, or a network such as `192.0.2.0/24`.
    pub network: String,
    /// The duration in seconds. Without one, the ban stays until it is removed.
    pub duration_s: Option<u64>,
    /// A note for operators.
    pub reason: Option<String>,
}

/// A new ban, and its effect.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct AddedBan {
    /// The ban.
    pub ban: ListedBan,
    /// The number of sessions that it closed.
    pub sessions: u64,
    /// The number of nodes that did not respond. They pick up the change later.
    pub unanswered: usize,
}

impl Operation for AddBan {
    type Output = AddedBan;

    const SPEC: Spec = Spec::post("add_ban", "/v1/bans", Scope::ServerWrite)
        .errors(&[ErrorKind::Full])
        .example(r#"{"network": "192.0.2.0/24", "duration_s": 3600, "reason": "spam"}"#);

    async fn run(self, call: &Call<'_>) -> Result<AddedBan, Error> {
        call.name_target(&self.network);
        let AddBan { network, duration_s, reason } = self;
        if duration_s == Some(0) {
            let detail =
                "a ban must last at least a second; without a duration, it lasts until it is removed";
            return Err(Error::invalid(detail));
        }
        let length = reason.as_ref().map_or(0, String::len);
        if length > MAX_BAN_REASON_BYTES {
            return Err(Error::invalid(format!(
                "the reason has {length} bytes; the limit is {MAX_BAN_REASON_BYTES}"
            )));
        }

        let since = call.node.now();
        let until = duration_s.map(|seconds| since.after(Duration::from_secs(seconds)));
        let ban = Ban { network: canonical(&network)?, since, until, reason };
        if !call.node.storage.run(PutBan { ban: ban.clone() }).await? {
            let detail = format!(
                "there are {MAX_BANS} bans, which is the limit; remove some, or ban their networks instead"
            );
            return Err(Error::new(ErrorKind::Full, detail));
        }

        let ban = ListedBan::from(ban);
        let reached = reload_everywhere(call.node).await;
        let network = ban.network.as_str();
        let until = ban.until.as_deref();
        let reason = ban.reason.as_deref();
        let sessions = reached.sessions;
        tracing::info!(network, until, reason, sessions, "address banned by {}", call.caller.role);
        Ok(AddedBan { ban, sessions, unanswered: reached.unanswered })
    }
}
