//! Requests a round of synchronization.

use althing_services::directory::NewRequests;
use althing_storage::{ChangeDirectory, DirectoryChange};

use crate::operations::prelude::*;

/// Synchronize a domain with its directory now
///
/// The round begins within seconds, or after the one that is in progress. It has ended when `last_round.request` in the list of
/// directories has reached the number in the response.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct SyncDirectory {
    /// The domain.
    pub domain: String,
    /// Whether to proceed even if many users or all group members are gone. It also reads all profiles again. This needs the scope
    /// `all`.
    #[serde(default)]
    pub force: bool,
}

/// A synchronization request.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct RequestedSync {
    /// Its number.
    pub request: u32,
}

impl Operation for SyncDirectory {
    type Output = RequestedSync;

    const SPEC: Spec = Spec::post("sync_directory", "/v1/directories/{domain}/rounds", Scope::ServerWrite)
        .errors(&[ErrorKind::Conflict])
        .example(r#"{"domain": "example.org"}"#);

    async fn run(self, call: &Call<'_>) -> Result<RequestedSync, Error> {
        let domain = call.domain(&self.domain)?.as_str().to_owned();
        let node = call.node;
        if self.force {
            call.caller.need(Scope::All)?;
        }
        if !node.config().sources.synchronized().any(|(source, _)| source.domain == domain) {
            return Err(Error::conflict(format!(
                "{domain} has no directory with a [sources.ldap.sync] table"
            )));
        }
        if node.workers.get().is_none() {
            return Err(Error::conflict("synchronization requires a running server: start it first"));
        }
        let change = DirectoryChange::Request { is_forced: self.force };
        let request = node.storage.run(ChangeDirectory { domain, change }).await?;
        node.state::<NewRequests>().0.notify_one();
        Ok(RequestedSync { request })
    }
}
