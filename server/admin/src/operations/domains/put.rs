//! Adds or changes a domain.

use althing_base::config::{DomainService, Host, HostError};
use althing_storage::{MAX_DOMAINS, StoredDomain, SwapDomain};

use super::{Domain, Known, configured, has_nodes, has_rooms, parse_name, swap};
use crate::operations::parse_address;
use crate::operations::prelude::*;

/// Add or change a domain
///
/// All nodes serve it without a restart, and order its certificates if ACME is on. Omitted fields keep their values. A removed
/// domain is served again, with its data and settings. Domains in the configuration file must be changed in that file.
#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct PutDomain {
    /// Its name.
    pub domain: String,
    /// The address of its rooms; initially `conference.DOMAIN`. It cannot change while there are rooms.
    pub rooms: Option<String>,
    /// The address of its publish-subscribe service; initially `pubsub.DOMAIN`. It cannot change while there are nodes.
    pub pubsub: Option<String>,
    /// The XMPP address of its upload service; initially `upload.DOMAIN`.
    pub upload: Option<String>,
    /// All accounts of this domain that administer it, and no other domain. They need not exist yet.
    pub admins: Option<Vec<String>>,
    /// Days after which archived messages of its users and rooms are deleted; 0 for never.
    pub retention_days: Option<u32>,
    /// Whether to revert to the server's retention period.
    #[serde(default)]
    pub reset_retention: bool,
    /// Whether it is isolated from all other domains and servers; initially false. Turning this on permanently ends existing
    /// subscriptions with them.
    pub isolated: Option<bool>,
    /// With `create`, a domain that is served stays unchanged, and `created` is false. With `change`, any other is an error.
    pub only: Option<DomainAction>,
}

/// Restricts a request to creating or to changing a domain.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum DomainAction {
    /// Adds a domain.
    Create,
    /// Changes a domain that was added.
    Change,
}

/// The result of a request for a domain.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct DomainChange {
    /// Whether this request added the domain.
    pub created: bool,
    /// False if nothing needed to change.
    pub changed: bool,
    /// The domain as it is now.
    pub domain: Domain,
    /// The number of nodes that did not respond. They pick up the change later.
    pub unanswered: usize,
}

impl Operation for PutDomain {
    type Output = DomainChange;

    const SPEC: Spec = Spec::put("put_domain", "/v1/domains/{domain}", Scope::All)
        .errors(&[ErrorKind::Conflict, ErrorKind::Full])
        .example(r#"{"domain": "example.com", "admins": ["kim@example.com"], "retention_days": 90}"#);

    async fn run(self, call: &Call<'_>) -> Result<DomainChange, Error> {
        let node = call.node;
        let name = parse_name(&self.domain)?;
        call.name_target(&name);

        let known = Known::read(node).await?;
        let old = known.row(&name).cloned();
        let is_new = old.as_ref().is_none_or(|old| old.is_removed);
        let has_entry = known.config.xmpp.hosts.iter().any(|host| host.domain == name);
        if known.is_configured(&name) && (old.is_none() || has_entry) {
            return Err(configured(&name));
        }

        let new = match (self.only, &old) {
            (Some(DomainAction::Change), _) if is_new => {
                return Err(Error::not_found(format!("{name} is not a domain of this server: add it")));
            }
            (Some(DomainAction::Create), Some(old)) if !is_new => old.clone(),
            _ => self.applied_to(old.clone().unwrap_or_else(|| with_defaults(&name)))?,
        };
        let may_change = is_new || self.only != Some(DomainAction::Create);
        let is_isolated =
            self.isolated.filter(|wanted| may_change && *wanted != known.config.is_isolated(&name));
        let changed = old.as_ref() != Some(&new) || is_isolated.is_some();
        let former = old.clone().unwrap_or_else(|| with_defaults(&name));
        call.set_changes(&[
            ("created", is_new),
            ("rooms", former.rooms != new.rooms),
            ("pubsub", former.pubsub != new.pubsub),
            ("upload", former.upload != new.upload),
            ("admins", former.admins != new.admins),
            ("retention_days", former.retention_days != new.retention_days),
            ("isolated=true", is_isolated == Some(true)),
            ("isolated=false", is_isolated == Some(false)),
        ]);

        if changed {
            check(&known, &new)?;
        }
        if let Some(old) = &old {
            if old.rooms != new.rooms && has_rooms(node, &old.rooms).await? {
                return Err(Error::conflict(format!("there are rooms at {}: destroy them first", old.rooms)));
            }
            if old.pubsub != new.pubsub && has_nodes(node, &old.pubsub).await? {
                return Err(Error::conflict(format!("there are nodes at {}: delete them first", old.pubsub)));
            }
        }

        // Data that another domain has left at an address must not get new owners.
        let is_foreign =
            |before: &str, address: &str| before != address && !address.ends_with(&format!(".{name}"));
        if is_foreign(&former.rooms, &new.rooms) && has_rooms(node, &new.rooms).await? {
            return Err(Error::conflict(format!("{} has rooms of another domain", new.rooms)));
        }
        if is_foreign(&former.pubsub, &new.pubsub) && has_nodes(node, &new.pubsub).await? {
            return Err(Error::conflict(format!("{} has nodes of another domain", new.pubsub)));
        }

        let unanswered =
            swap(call, SwapDomain { name: name.clone(), old, new: Some(new) }, is_isolated).await?;
        if is_new {
            tracing::info!(domain = name, "domain added by {}", call.caller.role);
        } else if changed {
            tracing::info!(domain = name, "domain changed by {}", call.caller.role);
        }

        let domain = Known::read(node).await?.describe(node, &name);
        Ok(DomainChange { created: is_new, changed, domain, unanswered })
    }
}

impl PutDomain {
    fn applied_to(&self, mut domain: StoredDomain) -> Result<StoredDomain, Error> {
        if self.reset_retention && self.retention_days.is_some() {
            return Err(Error::invalid("give retention_days or reset_retention, not both"));
        }

        for (address, wanted) in [
            (&mut domain.rooms, &self.rooms),
            (&mut domain.pubsub, &self.pubsub),
            (&mut domain.upload, &self.upload),
        ] {
            if let Some(wanted) = wanted {
                *address = parse_name(wanted)?;
            }
        }
        if let Some(admins) = &self.admins {
            let admins = admins.iter().map(|admin| Ok(parse_address(admin)?.into_inner()));
            domain.admins = admins.collect::<Result<_, Error>>()?;
            domain.admins.sort();
            domain.admins.dedup();
        }
        domain.retention_days =
            if self.reset_retention { None } else { self.retention_days.or(domain.retention_days) };

        Ok(StoredDomain { is_removed: false, ..domain })
    }
}

fn with_defaults(name: &str) -> StoredDomain {
    StoredDomain {
        name: name.to_owned(),
        rooms: DomainService::Rooms.default_address(name),
        pubsub: DomainService::Pubsub.default_address(name),
        upload: DomainService::Upload.default_address(name),
        admins: Vec::new(),
        retention_days: None,
        is_removed: false,
    }
}

/// Checks `new` against the configuration and the other domains. Removed ones keep their addresses, since their data has them.
fn check(known: &Known, new: &StoredDomain) -> Result<(), Error> {
    let others = known.stored.iter().filter(|other| other.name != new.name);
    let others: Vec<_> = others.map(|other| StoredDomain { is_removed: false, ..other.clone() }).collect();
    if others.len() >= MAX_DOMAINS {
        return Err(Error::new(
            ErrorKind::Full,
            format!("the limit of {MAX_DOMAINS} added domains has been reached"),
        ));
    }
    known.config.with_added(&others).0.check_host(&Host::from(new)).map_err(|error| match error {
        HostError::Taken { .. } => Error::conflict(error),
        _ => Error::invalid(error),
    })
}
