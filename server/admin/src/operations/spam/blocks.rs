//! Blocks remote servers on all nodes. The stored blocks are added to `federation.block`.

use althing_services::domains::reload_everywhere;
use althing_storage::{ListServerBlocks, SetServerBlock};

use crate::operations::parse_address;
use crate::operations::prelude::*;

/// Maximum number of stored blocks.
const MAX_BLOCKS: usize = 1_000;

/// Block a remote server
///
/// This has the effect of an entry in `federation.block` on all nodes: it includes subdomains and existing contacts, applies in
/// both directions, and closes incoming streams.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct BlockServer {
    /// The remote domain.
    pub domain: String,
}

/// Unblock a remote server
///
/// This removes the block of exactly this domain. It cannot remove an entry of `federation.block`.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct UnblockServer {
    /// The remote domain.
    pub domain: String,
}

/// The result of blocking or unblocking a server.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ServerBlockChange {
    /// The domain.
    pub domain: String,
    /// Whether it is now blocked. After unblocking, the configuration or the block of a parent domain may still apply.
    pub blocked: bool,
    /// The number of nodes that did not respond. They pick up the change later.
    pub unanswered: usize,
}

/// List blocked servers
///
/// The list includes the entries of `federation.block`.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ListBlockedServers {
    /// The value of `next` in the previous page.
    pub after: Option<String>,
    /// The maximum number of items.
    #[serde(default)]
    pub limit: Limit,
}

/// A blocked remote server.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct BlockedServer {
    /// The domain.
    pub domain: String,
    /// Whether it is only in `federation.block`, where it must be removed to unblock it.
    pub configured: bool,
}

impl Operation for BlockServer {
    type Output = ServerBlockChange;

    const SPEC: Spec = Spec::put("block_server", "/v1/blocked-servers/{domain}", Scope::ServerWrite)
        .errors(&[ErrorKind::Conflict, ErrorKind::Full])
        .example(r#"{"domain": "spam.example.com"}"#);

    async fn run(self, call: &Call<'_>) -> Result<ServerBlockChange, Error> {
        let domain = parse_server(call, &self.domain)?;
        if call.node.config().is_own_domain(&domain) {
            return Err(Error::invalid(format!(
                "{domain} belongs to this server; `althing user disable` locks out an account"
            )));
        }
        let stored = call.node.storage.ask(ListServerBlocks).await?;
        if stored.len() >= MAX_BLOCKS && !stored.contains(&domain) {
            let detail = format!("{MAX_BLOCKS} servers are blocked, which is the limit; unblock some first");
            return Err(Error::new(ErrorKind::Full, detail));
        }
        let change = set_block(call, domain, true).await?;
        tracing::info!(domain = change.domain.as_str(), "remote server blocked by {}", call.caller.role);
        Ok(change)
    }
}

impl Operation for UnblockServer {
    type Output = ServerBlockChange;

    const SPEC: Spec = Spec::delete("unblock_server", "/v1/blocked-servers/{domain}", Scope::ServerWrite)
        .errors(&[ErrorKind::Conflict])
        .example(r#"{"domain": "spam.example.com"}"#);

    async fn run(self, call: &Call<'_>) -> Result<ServerBlockChange, Error> {
        let domain = parse_server(call, &self.domain)?;
        if !call.node.storage.ask(ListServerBlocks).await?.contains(&domain) {
            let is_configured = call.node.config().without_added().federation.block.contains(&domain);
            return Err(match is_configured {
                true => Error::conflict(format!(
                    "{domain} is in federation.block: remove it there and run `althing reload` on each node"
                )),
                false => Error::not_found(format!(
                    "there is no block for exactly {domain}; `althing spam blocked` shows the blocks"
                )),
            });
        }
        let change = set_block(call, domain, false).await?;
        tracing::info!(domain = change.domain.as_str(), "remote server unblocked by {}", call.caller.role);
        Ok(change)
    }
}

impl Operation for ListBlockedServers {
    type Output = Page<BlockedServer>;

    const SPEC: Spec = Spec::get("list_blocked_servers", "/v1/blocked-servers", Scope::ServerRead);

    async fn run(self, call: &Call<'_>) -> Result<Page<BlockedServer>, Error> {
        let config = call.node.config();
        let mut domains = config.federation.block.clone();
        domains.retain(|domain| self.after.as_ref().is_none_or(|after| domain > after));
        domains.sort();
        domains.dedup();
        let next = self.limit.truncate(&mut domains).cloned();
        let items = domains.into_iter().map(|domain| {
            let configured = !config.stored_blocks().contains(&domain);
            BlockedServer { domain, configured }
        });
        Ok(Page { items: items.collect(), next })
    }
}

/// The domain whose block is changed, in the form in which domains are compared.
fn parse_server(call: &Call<'_>, text: &str) -> Result<String, Error> {
    if text.starts_with(['*', '.']) || text.contains(['@', '/']) {
        return Err(Error::invalid(format!(
            "\"{text}\" is not a domain; write one such as spam.example, which includes its users and subdomains"
        )));
    }
    let domain = parse_address(text)?.domain().as_str().to_owned();
    call.name_target(&domain);
    Ok(domain)
}

async fn set_block(call: &Call<'_>, domain: String, is_blocked: bool) -> Result<ServerBlockChange, Error> {
    call.node.storage.run(SetServerBlock { domain: domain.clone(), is_blocked }).await?;
    let unanswered = reload_everywhere(call.node).await;
    let blocked = is_blocked || !call.node.config().federation.permits(&domain);
    Ok(ServerBlockChange { domain, blocked, unanswered })
}
