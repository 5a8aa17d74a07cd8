//! Removes a domain.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use althing_engine::core::context::NodeContext;
use althing_storage::{ListAccounts, ListApiKeys, StoredDomain, SwapDomain};

use super::{Known, configured, has_nodes, has_rooms, parse_name, swap};
use crate::operations::{Call, Error, ErrorKind, Method, Operation, Scope, Spec};

/// Remove an added domain
///
/// Its sessions end on all nodes. No data is deleted: a domain that has accounts, rooms, pubsub nodes or keys is removed only with
/// `keep_data`.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct RemoveDomain {
    /// Its name.
    pub domain: String,
    /// Whether to remove it although it has data. The data stays in the store and in backups, and the domain stays in the list. When
    /// it is added again, everything is back.
    #[serde(default)]
    pub keep_data: bool,
}

/// The result of the removal of a domain.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct DomainRemoval {
    /// The kinds of data that are kept: `accounts`, `rooms`, `pubsub nodes` and `API keys`. Empty if the domain is gone.
    pub kept: Vec<String>,
    /// The number of nodes that have not answered, and learn of it later.
    pub unanswered: usize,
}

impl Operation for RemoveDomain {
    type Output = DomainRemoval;

    const SPEC: Spec = Spec {
        name: "remove_domain",
        method: Method::Delete,
        path: "/v1/domains/{domain}",
        scope: Scope::All,
        errors: &[ErrorKind::Conflict],
        is_long: false,
        example: r#"{"domain": "example.com"}"#,
    };

    async fn run(self, call: &Call<'_>) -> Result<DomainRemoval, Error> {
        let name = parse_name(&self.domain)?;
        call.name_target(&name);
        let known = Known::read(call.node).await?;
        if known.is_configured(&name) {
            return Err(configured(&name));
        }
        let old = known.row(&name).cloned();
        let old = old.ok_or_else(|| Error::not_found(format!("{name} is not a domain of this server")))?;
        let kept = kinds_of_data(call.node, &old).await?;
        if !kept.is_empty() && !self.keep_data {
            let kinds = kept.join(", ");
            return Err(Error::conflict(format!(
                "{name} has {kinds}: delete them while it is served, or keep them with keep_data (--keep-data)"
            )));
        }
        let new = (!kept.is_empty()).then(|| StoredDomain { is_removed: true, ..old.clone() });
        let unanswered = swap(call, SwapDomain { name: name.clone(), old: Some(old), new }).await?;
        tracing::info!(domain = name, "domain removed by {}", call.caller.role);
        Ok(DomainRemoval { kept, unanswered })
    }
}

/// The kinds of data that a domain has. Keys count, because they would have power over the next owner of the name.
async fn kinds_of_data(node: &NodeContext, domain: &StoredDomain) -> Result<Vec<String>, Error> {
    let accounts = node.storage.ask(ListAccounts::of(&domain.name, None, 1)).await?;
    let keys = node.storage.ask(ListApiKeys).await?;
    let kinds = [
        ("accounts", !accounts.rows.is_empty()),
        ("rooms", has_rooms(node, &domain.rooms).await?),
        ("pubsub nodes", has_nodes(node, &domain.pubsub).await?),
        ("API keys", keys.iter().any(|key| key.domains.contains(&domain.name))),
    ];
    Ok(kinds.into_iter().filter(|(_, is_there)| *is_there).map(|(kind, _)| kind.to_owned()).collect())
}
