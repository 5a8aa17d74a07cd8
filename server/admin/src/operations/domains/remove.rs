//! Removes a domain.

use std::sync::Arc;
use std::time::{Duration, Instant};

use futures_util::future::try_join_all;

use althing_engine::auth::{deleted_names, life_cycle};
use althing_engine::core::context::NodeContext;
use althing_services::events;
use althing_storage::{LifeCycle, ListAccounts, StorageError, StoredDomain, SwapDomain};

use super::{Known, configured, contents, parse_name, swap};
use crate::operations::parse_address;
use crate::operations::prelude::*;
use crate::operations::values::{decode_cursor, encode_cursor};

/// A call that purges begins no further batch after this time.
const PURGE_TIME: Duration = Duration::from_secs(5);
/// The number of accounts whose credentials are revoked concurrently.
const CONCURRENT_REVOCATIONS: usize = 128;

/// Remove an added domain
///
/// Its sessions end on all nodes. A domain that has accounts, rooms, pubsub nodes, keys, open invitations, groups or abuse reports
/// is removed only with `keep_data` or `purge`.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct RemoveDomain {
    /// Its name.
    pub domain: String,
    /// Whether to remove it even if it has data. The data stays in the store and in backups, and the domain stays in the list.
    /// Adding it again restores everything.
    #[serde(default)]
    pub keep_data: bool,
    /// Whether to delete its data permanently. Repeat the request until `waiting_for` is absent.
    #[serde(default)]
    pub purge: bool,
}

/// The result of removing a domain.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct DomainRemoval {
    /// The kinds of data that are kept: `accounts`, `rooms`, `pubsub nodes`, `API keys`, `invitations`, `groups` and `abuse reports`.
    /// Empty if the domain is gone.
    pub kept: Vec<String>,
    /// The number of nodes that did not respond. They pick up the change later.
    pub unanswered: usize,
    /// The remaining work of a purge. Absent if the domain is removed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub waiting_for: Option<String>,
}

impl Operation for RemoveDomain {
    type Output = DomainRemoval;

    const SPEC: Spec = Spec::delete("remove_domain", "/v1/domains/{domain}", Scope::All)
        .errors(&[ErrorKind::Conflict])
        .long_running()
        .example(r#"{"domain": "example.com"}"#);

    async fn run(self, call: &Call<'_>) -> Result<DomainRemoval, Error> {
        let name = parse_name(&self.domain)?;
        call.name_target(&name);
        if self.purge && self.keep_data {
            return Err(Error::invalid("give keep_data or purge, not both"));
        }

        let old = find_added(call.node, &name).await?;
        if self.purge {
            Box::pin(contents::purge(call, &old, Instant::now() + PURGE_TIME)).await?;
        }
        let kept = contents::list(call.node, &old).await?;
        if !kept.is_empty() && !self.keep_data {
            let kinds = kept.join(", ");
            if self.purge {
                return Ok(DomainRemoval {
                    kept,
                    unanswered: 0,
                    waiting_for: Some(format!("the deletion of {kinds}")),
                });
            }
            return Err(Error::conflict(format!(
                "{name} has {kinds}: delete them with purge (--purge), or keep them with keep_data (--keep-data)"
            )));
        }

        if self.purge {
            Box::pin(deleted_names::release_domain(call.node, &parse_address(&name)?.into_bare())).await?;
        }
        if kept.is_empty() {
            // The removal records the end of the event log, which has to include all events of the domain.
            events::flush(call.node).await?;
        }
        let new = (!kept.is_empty()).then(|| StoredDomain { is_removed: true, ..old.clone() });
        let unanswered = swap(call, SwapDomain { name: name.clone(), old: Some(old), new }, None).await?;

        // A task, so that it completes even if the caller stops waiting.
        let revocation = tokio::spawn(revoke_access(Arc::clone(call.node), name.clone()));
        revocation.await.map_err(|error| Error::new(ErrorKind::Unknown, error))??;
        tracing::info!(domain = name, "domain removed by {}", call.caller.role);
        Ok(DomainRemoval { kept, unanswered, waiting_for: None })
    }

    fn is_pending(output: &DomainRemoval) -> bool {
        output.waiting_for.is_some()
    }
}

/// Preview the purge of a domain
///
/// Lists what `remove_domain` with `purge` would delete, and changes nothing.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct PreviewDomainPurge {
    /// Its name.
    pub domain: String,
    /// The value of `next` in the previous page.
    pub after: Option<String>,
}

/// Something that belongs to a domain.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct DomainItem {
    /// `accounts`, `rooms`, `pubsub nodes`, `API keys`, `plug-in assignments`, `invitations`, `groups` or `abuse reports`.
    pub kind: String,
    /// Its address, name or id.
    pub name: String,
}

impl Operation for PreviewDomainPurge {
    type Output = Page<DomainItem>;

    const SPEC: Spec = Spec::get("preview_domain_purge", "/v1/domains/{domain}/contents", Scope::All)
        .errors(&[ErrorKind::Conflict])
        .example(r#"{"domain": "example.com"}"#);

    async fn run(self, call: &Call<'_>) -> Result<Page<DomainItem>, Error> {
        let domain = find_added(call.node, &parse_name(&self.domain)?).await?;
        contents::check_purge(call.node, &domain).await?;
        let position = decode_cursor(self.after.as_deref())?;
        let (items, next) = Box::pin(contents::names(call.node, &domain, position)).await?;
        Ok(Page { items, next: next.as_ref().map(encode_cursor).transpose()? })
    }
}

async fn find_added(node: &NodeContext, name: &str) -> Result<StoredDomain, Error> {
    let known = Known::read(node).await?;
    if known.is_configured(name) {
        return Err(configured(name));
    }
    known.row(name).cloned().ok_or_else(|| Error::not_found(format!("{name} is not a domain of this server")))
}

/// Revokes the console logins, login tokens and reset links of the accounts, which must not return with the domain.
async fn revoke_access(node: Arc<NodeContext>, domain: String) -> Result<(), StorageError> {
    let mut after = None;
    loop {
        let mut users =
            node.storage.ask(ListAccounts::of(&domain, after.as_ref(), CONCURRENT_REVOCATIONS)).await?.rows;
        let mut revocations = Vec::new();
        for user in &users {
            revocations.push(life_cycle::apply(&node, user, LifeCycle::DomainRemoved));
        }
        if try_join_all(revocations).await?.is_empty() {
            return Ok(());
        }
        after = users.pop();
    }
}
