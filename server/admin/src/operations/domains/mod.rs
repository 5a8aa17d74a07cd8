//! The domains of the server. Those that are not in the configuration can be added, changed and removed.

mod contents;
mod list;
mod put;
mod remove;
mod settings;

use althing_base::config::{Config, RefusedDomain};
use althing_engine::core::context::NodeContext;
use althing_modules::rooms::operator;
use althing_proto::jid::BareJid;
use althing_services::domains;
use althing_storage::{ChangeDomain, ListPubsubNodes, StoredDomain, SwapDomain};

use super::parse_address;
use crate::operations::prelude::*;

pub use list::ListDomains;
pub use put::{DomainAction, DomainChange, PutDomain};
pub use remove::{DomainItem, PreviewDomainPurge};
pub use remove::{DomainRemoval, RemoveDomain};
pub use settings::{
    DomainSetting, DomainSettings, DomainSettingsChange, GetDomainSettings, PutDomainSettings,
};

pub(super) const TABLE: &[Entry] = &[
    Entry::of::<PutDomain>(),
    Entry::of::<ListDomains>(),
    Entry::of::<RemoveDomain>(),
    Entry::of::<PreviewDomainPurge>(),
    Entry::of::<GetDomainSettings>(),
    Entry::of::<PutDomainSettings>(),
];

/// A domain with the settings that apply to it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Domain {
    /// Its name.
    pub domain: String,
    /// Where it comes from, and whether it is served.
    pub state: DomainState,
    /// The address of its rooms. Null if it has none.
    pub rooms: Option<String>,
    /// The address of its publish-subscribe service. Null if it has none.
    pub pubsub: Option<String>,
    /// The XMPP address of its upload service. Null if it has none.
    pub upload: Option<String>,
    /// The accounts that administer this domain only.
    pub admins: Vec<String>,
    /// Days after which archived messages of its users and rooms are deleted, 0 for never. Null if the server's value applies.
    pub retention_days: Option<u32>,
    /// Whether it is isolated from all other domains and servers.
    #[serde(default)]
    pub isolated: bool,
    /// Whether the node has a certificate for it, or orders one by ACME.
    pub has_certificate: bool,
    /// Why its stored settings do not apply, if they do not.
    pub problem: Option<String>,
}

/// The state of a domain.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum DomainState {
    /// It is in the configuration.
    Configured,
    /// It was added, and is served.
    Added,
    /// It is not served, and its data is kept.
    Removed,
    /// It is not served, because the configuration uses one of its addresses for something else.
    Refused,
}

/// The stored domains, and the configuration of this node with them.
struct Known {
    stored: Vec<StoredDomain>,
    config: Config,
    refused: Vec<RefusedDomain>,
}

impl Known {
    async fn read(node: &NodeContext) -> Result<Self, Error> {
        let (stored, isolated) = domains::read(&node.storage).await?;
        let (config, refused) = node.config().with_added(&stored);
        Ok(Known { stored, config: config.with_stored_isolation(isolated), refused })
    }

    fn row(&self, name: &str) -> Option<&StoredDomain> {
        self.stored.iter().find(|stored| stored.name == name)
    }

    fn is_configured(&self, name: &str) -> bool {
        self.config.configured_domains().iter().any(|domain| domain == name)
    }

    fn describe(&self, node: &NodeContext, name: &str) -> Domain {
        let config = &self.config;
        let names = [name.to_owned()];
        let has_upload = config.upload_url(name).is_some() && config.upload_obstacle(name).is_none();
        let refused = self.refused.iter().find(|refused| refused.domain == name);
        let served = Domain {
            domain: name.to_owned(),
            state: if self.is_configured(name) { DomainState::Configured } else { DomainState::Added },
            rooms: config.rooms_service(name),
            pubsub: config.pubsub_service(name),
            upload: has_upload.then(|| config.upload_address(name)),
            admins: config.host(name).map(|host| host.admins.clone()).unwrap_or_default(),
            retention_days: config.host(name).and_then(|host| host.retention_days),
            isolated: config.is_isolated(name),
            has_certificate: node.tls().is_some_and(|tls| tls.uncovered(&names).is_empty()),
            problem: refused.map(|refused| refused.error.to_string()),
        };
        if config.serves(name) {
            return served;
        }

        let Some(row) = self.row(name) else { return served };
        Domain {
            state: if row.is_removed { DomainState::Removed } else { DomainState::Refused },
            rooms: Some(row.rooms.clone()),
            pubsub: Some(row.pubsub.clone()),
            upload: Some(row.upload.clone()),
            admins: row.admins.clone(),
            retention_days: row.retention_days,
            ..served
        }
    }
}

/// Parses and prepares a domain name that need not be served.
fn parse_name(text: &str) -> Result<String, Error> {
    let address = parse_address(text)?;
    match address.node().is_none() && address.is_bare() {
        true => Ok(address.into_inner()),
        false => Err(Error::invalid(format!("\"{text}\" is not a domain"))),
    }
}

fn configured(name: &str) -> Error {
    Error::conflict(format!(
        "{name} is in the configuration: change xmpp.domains and xmpp.hosts on all nodes"
    ))
}

/// Stores the change, and makes the nodes read it. Returns the number of those that have not answered.
async fn swap(call: &Call<'_>, change: SwapDomain, is_isolated: Option<bool>) -> Result<usize, Error> {
    let is_unchanged = is_isolated.is_none() && change.old == change.new;
    let is_made = is_unchanged || call.node.storage.run(ChangeDomain { swap: change, is_isolated }).await?;
    if !is_made {
        return Err(Error::conflict("another request changed the domains concurrently: retry this one"));
    }
    Ok(domains::reload_everywhere(call.node).await)
}

/// Whether there is a room at the address `service`.
async fn has_rooms(node: &NodeContext, service: &str) -> Result<bool, Error> {
    Ok(!first_rooms(node, service).await?.is_empty())
}

/// Some rooms at the address `service`, if it has any.
async fn first_rooms(node: &NodeContext, service: &str) -> Result<Vec<BareJid>, Error> {
    const ROOMS_PER_PAGE: usize = 20;
    let mut next = Some(parse_address(service)?.into_bare());
    while let Some(after) = next {
        let page = operator::list_service(node, None, &after, ROOMS_PER_PAGE).await?;
        if !page.rooms.is_empty() {
            return page.rooms.iter().map(|it| Ok(parse_address(&it.room)?.into_bare())).collect();
        }
        next = page.next;
    }
    Ok(Vec::new())
}

/// Whether there is a pubsub node at the address `service`.
async fn has_nodes(node: &NodeContext, service: &str) -> Result<bool, Error> {
    let owner: BareJid = parse_address(service)?.into_bare();
    Ok(!node.storage.ask(ListPubsubNodes { owner, after: None, limit: 1 }).await?.rows.is_empty())
}
