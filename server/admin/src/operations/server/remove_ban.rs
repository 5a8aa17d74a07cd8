//! Removes a ban.

use super::bans::{canonical, reload_everywhere};
use crate::operations::prelude::*;

/// Remove a ban
///
/// This removes the ban of exactly this address or network, and not those that overlap with it.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct RemoveBan {
    /// An IP address, or a network such as `192.0.2.0/24`.
    pub network: String,
}

/// A ban that was removed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct RemovedBan {
    /// Its address or network.
    pub network: String,
    /// The number of nodes that did not respond. They pick up the change later.
    pub unanswered: usize,
}

impl Operation for RemoveBan {
    type Output = RemovedBan;

    const SPEC: Spec =
        Spec::delete("remove_ban", "/v1/bans", Scope::ServerWrite).example(r#"{"network": "192.0.2.0/24"}"#);

    async fn run(self, call: &Call<'_>) -> Result<RemovedBan, Error> {
        call.name_target(&self.network);
        let network = canonical(&self.network)?;
        if !call.node.storage.run(althing_storage::RemoveBan { network: network.clone() }).await? {
            let detail = format!("there is no ban for exactly {network}; `althing ban list` shows the bans");
            return Err(Error::not_found(detail));
        }
        tracing::info!(network, "ban removed by {}", call.caller.role);
        Ok(RemovedBan { network, unanswered: reload_everywhere(call.node).await.unanswered })
    }
}
