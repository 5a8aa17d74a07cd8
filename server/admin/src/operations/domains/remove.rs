//! Removes a domain.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use althing_engine::core::context::NodeContext;
use althing_storage::{ListAccounts, ListApiKeys, ListInvitations, StoredDomain, SwapDomain};

use super::{Known, configured, has_nodes, has_rooms, parse_name, swap};
use crate::operations::{Call, Error, ErrorKind, Operation, Scope, Spec};

/// Remove an added domain
///
/// Its sessions end on all nodes. No data is deleted: a domain that has accounts, rooms, pubsub nodes, keys or open invitations is
/// removed only with `keep_data`.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct RemoveDomain {
    /// Its name.
    pub domain: String,
    /// Whether to remove it even if it has data. The data stays in the store and in backups, and the domain stays in the list.
    /// Adding it again restores everything.
    #[serde(default)]
    pub keep_data: bool,
}

/// The result of removing a domain.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct DomainRemoval {
    /// The kinds of data that are kept: `accounts`, `rooms`, `pubsub nodes`, `API keys` and `invitations`. Empty if the domain is gone.
    pub kept: Vec<String>,
    /// The number of nodes that did not respond. They pick up the change later.
    pub unanswered: usize,
}

impl Operation for RemoveDomain {
    type Output = DomainRemoval;

    const SPEC: Spec = Spec::delete("remove_domain", "/v1/domains/{domain}", Scope::All)
        .errors(&[ErrorKind::Conflict])
        .example(r#"{"domain": "example.com"}"#);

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

/// The kinds of data that a domain has. Keys and invitations count, because they would have power over the next owner of the name.
async fn kinds_of_data(node: &NodeContext, domain: &StoredDomain) -> Result<Vec<String>, Error> {
    let accounts = node.storage.ask(ListAccounts::of(&domain.name, None, 1)).await?;
    let keys = node.storage.ask(ListApiKeys).await?;
    let kinds = [
        ("accounts", !accounts.rows.is_empty()),
        ("rooms", has_rooms(node, &domain.rooms).await?),
        ("pubsub nodes", has_nodes(node, &domain.pubsub).await?),
        ("API keys", keys.iter().any(|key| key.domains.contains(&domain.name))),
        ("invitations", has_open_invitation(node, &domain.name).await?),
    ];
    Ok(kinds.into_iter().filter(|(_, is_there)| *is_there).map(|(kind, _)| kind.to_owned()).collect())
}

async fn has_open_invitation(node: &NodeContext, domain: &str) -> Result<bool, Error> {
    let mut after = None;
    loop {
        let page = node.storage.ask(ListInvitations { prefix: Vec::new(), after, limit: u64::MAX }).await?;
        let is_open =
            page.rows.iter().any(|it| it.domain.as_str() == domain && it.check_open(node.now()).is_ok());
        if is_open || !page.more {
            return Ok(is_open);
        }
        after = page.rows.last().map(|last| last.hash);
    }
}
