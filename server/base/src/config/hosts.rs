//! The settings of single domains: the addresses of their services, their administrators and their retention.
//!
//! They come from `xmpp.hosts`, or from the store for a domain that was added while the server runs. [`Config::with_added`] puts such
//! domains into the configuration, so other code does not tell them apart.

use std::collections::HashMap;
use std::sync::Arc;

use althing_proto::jid;
use althing_proto::time::Timestamp;
use althing_storage::{StoredDomain, SweepRules};
use serde::{Deserialize, Serialize};

use super::domain_settings::Overrides;
use super::section::{Described, Kind};
use super::validate::{Finding, finding};
use super::{Archive, Config};

/// The largest value of `archive.retention_days`.
const MAX_RETENTION_DAYS: u32 = 36_500;
/// Maximum number of administrators of one domain.
const MAX_ADMINS: usize = 20;

/// A service that each domain has at an address of its own.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DomainService {
    /// Chat rooms.
    Rooms,
    /// Publish-subscribe.
    Pubsub,
    /// File upload.
    Upload,
    /// The proxy for file transfers.
    Proxy,
}

impl DomainService {
    const ALL: [Self; 4] = [Self::Rooms, Self::Pubsub, Self::Upload, Self::Proxy];

    fn label(self) -> &'static str {
        match self {
            Self::Rooms => "conference.",
            Self::Pubsub => "pubsub.",
            Self::Upload => "upload.",
            Self::Proxy => "proxy.",
        }
    }

    /// Its address for `domain`, unless another one is chosen.
    pub fn default_address(self, domain: &str) -> String {
        format!("{}{domain}", self.label())
    }
}

/// The beginning of the address of a domain's user search service.
const SEARCH_LABEL: &str = "search.";

/// The settings of one domain.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Host {
    /// The domain.
    pub domain: String,
    /// The address of its rooms.
    pub rooms: Option<String>,
    /// The address of its publish-subscribe service.
    pub pubsub: Option<String>,
    /// The address of its upload service.
    pub upload: Option<String>,
    /// Its accounts that administer this domain, and no other.
    #[serde(default)]
    pub admins: Vec<String>,
    /// As `archive.retention_days`, for its users and rooms.
    pub retention_days: Option<u32>,
    /// Whether it is cut off from all other domains. See [`Config::is_isolated`].
    pub isolated: Option<bool>,
}

impl Described for Vec<Host> {
    const KIND: Kind =
        Kind::Tables("`domain`, `rooms`, `pubsub`, `upload`, `admins`, `retention_days` and `isolated`");
}

impl From<&StoredDomain> for Host {
    fn from(stored: &StoredDomain) -> Self {
        Host {
            domain: stored.name.clone(),
            rooms: Some(stored.rooms.clone()),
            pubsub: Some(stored.pubsub.clone()),
            upload: Some(stored.upload.clone()),
            admins: stored.admins.clone(),
            retention_days: stored.retention_days,
            isolated: None,
        }
    }
}

impl Host {
    /// Takes the addresses and the retention that are not set from `other`.
    fn completed_by(self, other: Host) -> Host {
        Host {
            rooms: self.rooms.or(other.rooms),
            pubsub: self.pubsub.or(other.pubsub),
            upload: self.upload.or(other.upload),
            retention_days: self.retention_days.or(other.retention_days),
            ..self
        }
    }

    fn chosen_address(&self, service: DomainService) -> Option<&str> {
        match service {
            DomainService::Rooms => self.rooms.as_deref(),
            DomainService::Pubsub => self.pubsub.as_deref(),
            DomainService::Upload => self.upload.as_deref(),
            DomainService::Proxy => None,
        }
    }

    fn address(&self, service: DomainService) -> String {
        self.chosen_address(service).map_or_else(|| service.default_address(&self.domain), str::to_owned)
    }

    pub(super) fn addresses_mut(&mut self) -> impl Iterator<Item = &mut String> {
        let services = [&mut self.rooms, &mut self.pubsub, &mut self.upload].into_iter().flatten();
        services.chain([&mut self.domain]).chain(&mut self.admins)
    }
}

/// Why a domain cannot have these settings.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum HostError {
    /// An address is not valid.
    #[error("\"{0}\" is not a domain name")]
    NoDomain(String),
    /// An address would have two meanings.
    #[error("{address} is in use {usage}")]
    Taken {
        /// The address.
        address: String,
        /// Its other meaning, in words.
        usage: String,
    },
    /// An administrator is not an account of the domain.
    #[error("the administrator \"{0}\" is not an account of this domain")]
    ForeignAdmin(String),
    /// The list of administrators is too long.
    #[error("a domain can have at most {MAX_ADMINS} administrators")]
    TooManyAdmins,
    /// The retention is out of range.
    #[error("the retention can be at most {MAX_RETENTION_DAYS} days; 0 keeps all messages")]
    Retention,
}

/// A stored domain whose settings do not apply, because they do not go with the configuration.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RefusedDomain {
    /// The domain.
    pub domain: String,
    /// The reason.
    pub error: HostError,
}

/// The part of a configuration that comes from the store.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct AddedDomains {
    /// Copies of the configuration share this map and the next.
    hosts: Arc<HashMap<String, Host>>,
    /// The service and the domain for each address in `hosts`.
    services: Arc<HashMap<String, (DomainService, String)>>,
    /// The number of entries at the end of `xmpp.domains` that are not in the file.
    appended: usize,
    /// The number of entries at the end of `federation.block` that are not in the file.
    pub(super) blocks: usize,
    /// The domains that the store marks as isolated, sorted.
    pub(super) isolated: Vec<String>,
    /// The stored settings of added and configured domains.
    pub(super) overrides: Overrides,
}

impl Config {
    /// Whether `domain` is one of `xmpp.domains`, which include the added ones.
    pub fn serves(&self, domain: &str) -> bool {
        self.configured_domains().iter().any(|served| served == domain)
            || self.added.hosts.contains_key(domain)
    }

    /// `xmpp.domains` without the added ones.
    pub fn configured_domains(&self) -> &[String] {
        let domains = &self.xmpp.domains;
        domains.split_at(domains.len().saturating_sub(self.added.appended)).0
    }

    /// The settings of `domain`, if it has any of its own.
    pub fn host(&self, domain: &str) -> Option<&Host> {
        self.added.hosts.get(domain).or_else(|| self.xmpp.hosts.iter().find(|host| host.domain == domain))
    }

    /// The address of a service of `domain`, even if that service is off.
    pub fn service_address(&self, service: DomainService, domain: &str) -> String {
        self.host(domain).map_or_else(|| service.default_address(domain), |host| host.address(service))
    }

    /// The domain whose service has this address, even if something else has it too.
    fn owner_of<'a>(&'a self, service: DomainService, address: &'a str) -> Option<&'a str> {
        if let Some((found, domain)) = self.added.services.get(address) {
            return (*found == service).then_some(domain.as_str());
        }
        if let Some(host) = self.xmpp.hosts.iter().find(|host| host.chosen_address(service) == Some(address))
        {
            return Some(&host.domain);
        }
        let domain = address.strip_prefix(service.label()).filter(|domain| self.serves(domain))?;
        self.host(domain).is_none_or(|host| host.chosen_address(service).is_none()).then_some(domain)
    }

    /// The domain whose service has this address, unless a served domain or a component has taken its place.
    pub(super) fn service_host<'a>(&'a self, service: DomainService, address: &'a str) -> Option<&'a str> {
        let host = self.owner_of(service, address)?;
        if self.serves(address) || self.is_component(address) { None } else { Some(host) }
    }

    pub(super) fn is_component(&self, address: &str) -> bool {
        self.components.external.iter().any(|external| external.domain == address)
    }

    /// The domain that `address` is, or whose service it is.
    pub fn domain_of<'a>(&'a self, address: &'a str) -> Option<&'a str> {
        let of_service =
            || DomainService::ALL.iter().find_map(|service| self.service_host(*service, address));
        self.serves(address).then_some(address).or_else(of_service).or_else(|| self.search_host(address))
    }

    /// The address of the user search service of `domain`, as on Openfire. `None` if there is no such service.
    pub fn search_service(&self, domain: &str) -> Option<String> {
        let address = format!("{SEARCH_LABEL}{domain}");
        self.search_host(&address).is_some().then_some(address)
    }

    /// The domain whose user search service has this address. A served domain, a component or another service takes its place.
    pub(super) fn search_host<'a>(&'a self, address: &'a str) -> Option<&'a str> {
        let domain =
            address.strip_prefix(SEARCH_LABEL).filter(|it| self.search.enabled && self.serves(it))?;
        let is_taken = self.serves(address)
            || self.is_component(address)
            || DomainService::ALL.iter().any(|service| self.owner_of(*service, address).is_some());
        (!is_taken).then_some(domain)
    }

    /// Whether the bare address `account` is among the administrators of its own domain.
    pub fn is_domain_admin(&self, account: &str) -> bool {
        let host = account.split_once('@').and_then(|(_, domain)| self.host(domain));
        host.is_some_and(|host| host.admins.iter().any(|admin| admin == account))
    }

    /// Days after which the archived messages of a domain, or of the rooms at an address, are deleted. 0: never. This is also the
    /// answer for an address that is not served, whose retention is not known.
    pub fn retention_days(&self, address: &str) -> u32 {
        let domain =
            self.serves(address).then_some(address).or_else(|| self.owner_of(DomainService::Rooms, address));
        let Some(domain) = domain else { return 0 };
        self.host(domain).and_then(|host| host.retention_days).unwrap_or(self.archive.retention_days)
    }

    /// [`Archive::sweep_rules`] with [the retention of `address`](Self::retention_days).
    pub fn sweep_rules(&self, address: &str, now: Timestamp) -> SweepRules {
        Archive { retention_days: self.retention_days(address), ..self.archive.clone() }.sweep_rules(now)
    }

    /// This configuration as it is in the file.
    pub fn without_added(&self) -> Config {
        let mut config = Config { added: AddedDomains::default(), ..self.clone() };
        config.xmpp.domains.truncate(self.configured_domains().len());
        config.federation.block.truncate(self.configured_blocks());
        config
    }

    /// This configuration with the `stored` domains in place of those that it has, and the ones that do not fit. A stored domain that
    /// is in the file too keeps its addresses and retention, as far as its entry of `xmpp.hosts` leaves them out.
    pub fn with_added(&self, stored: &[StoredDomain]) -> (Config, Vec<RefusedDomain>) {
        let mut config = self.without_added();
        config.added.isolated.clone_from(&self.added.isolated);
        config.added.overrides.clone_from(&self.added.overrides);
        if let Some(extended) = config.with_only_additions(&self.added, stored) {
            return (extended, Vec::new());
        }

        let mut refused = Vec::new();
        let is_served =
            |stored: &&StoredDomain| !stored.is_removed || self.configured_domains().contains(&stored.name);
        for mut host in stored.iter().filter(is_served).map(Host::from) {
            let entry = self.xmpp.hosts.iter().find(|entry| entry.domain == host.domain);
            // The addresses of an entry were checked with the file.
            if let Some(entry) = entry {
                host.rooms.take_if(|_| entry.rooms.is_some());
                host.pubsub.take_if(|_| entry.pubsub.is_some());
                host.upload.take_if(|_| entry.upload.is_some());
            }
            match config.check_host(&host) {
                Ok(()) => config.add_host(match entry.cloned() {
                    Some(entry) => entry.completed_by(host),
                    None => host,
                }),
                Err(error) => refused.push(RefusedDomain { domain: host.domain, error }),
            }
        }
        (config, refused)
    }

    /// The usual case of [`with_added`](Self::with_added), for a configuration without added domains: `stored` has all `known`
    /// domains unchanged, so only the others need a check. `None` in any other case.
    ///
    /// The result must not depend on what a node has known before. So this also gives up wherever the order of the checks matters:
    /// after a conflict, and if a stored domain changes the addresses of a configured one.
    fn with_only_additions(&self, known: &AddedDomains, stored: &[StoredDomain]) -> Option<Config> {
        if stored.iter().any(|stored| self.serves(&stored.name)) {
            return None;
        }

        let mut config = self.clone();
        config.added.hosts = Arc::clone(&known.hosts);
        config.added.services = Arc::clone(&known.services);
        let mut unchanged = 0;
        for host in stored.iter().filter(|stored| !stored.is_removed).map(Host::from) {
            match known.hosts.get(&host.domain) {
                Some(old) if *old == host => {
                    unchanged += 1;
                    config.append_domain(host.domain);
                }
                Some(_) => return None,
                None => {
                    config.check_host(&host).ok()?;
                    config.add_host(host);
                }
            }
        }
        (unchanged == known.hosts.len()).then_some(config)
    }

    fn append_domain(&mut self, domain: String) {
        self.xmpp.domains.push(domain);
        self.added.appended += 1;
    }

    fn add_host(&mut self, host: Host) {
        if !self.serves(&host.domain) {
            self.append_domain(host.domain.clone());
        }
        let services = Arc::make_mut(&mut self.added.services);
        for service in DomainService::ALL {
            if let Some(address) = host.chosen_address(service) {
                services.insert(address.to_owned(), (service, host.domain.clone()));
            }
        }
        Arc::make_mut(&mut self.added.hosts).insert(host.domain.clone(), host);
    }

    /// Checks the settings for a domain that has none in this configuration.
    ///
    /// # Errors
    /// The first thing that is wrong with them.
    pub fn check_host(&self, host: &Host) -> Result<(), HostError> {
        let domain = host.domain.as_str();
        let is_new = !self.serves(domain);
        if is_new {
            self.check_address(domain, domain, false)?;
        }

        let mut addresses = vec![domain.to_owned()];
        for service in DomainService::ALL {
            let address = host.address(service);
            if addresses.contains(&address) {
                return Err(HostError::Taken { address, usage: format!("for another part of {domain}") });
            }
            // The file can give the usual address of a service to something else, which then replaces the service.
            let is_usual = address == service.default_address(domain);
            if is_new || !is_usual {
                self.check_address(&address, domain, is_usual)?;
            }
            addresses.push(address);
        }

        let is_account = |admin: &str| {
            jid::parse(admin).is_ok_and(|jid| {
                jid.as_str() == admin
                    && jid.node().is_some()
                    && jid.is_bare()
                    && jid.domain().as_str() == domain
            })
        };
        if let Some(admin) = host.admins.iter().find(|admin| !is_account(admin)) {
            return Err(HostError::ForeignAdmin(admin.clone()));
        }
        if host.admins.len() > MAX_ADMINS {
            return Err(HostError::TooManyAdmins);
        }

        match host.retention_days {
            Some(days) if days > MAX_RETENTION_DAYS => Err(HostError::Retention),
            _ => Ok(()),
        }
    }

    /// Checks that `address` is a domain name that is free for a part of `domain`.
    fn check_address(&self, address: &str, domain: &str, may_be_component: bool) -> Result<(), HostError> {
        let is_domain = |jid: jid::Jid| jid.domain().as_str() == address;
        if !jid::parse(address).is_ok_and(is_domain) || super::dns_name(address).is_none() {
            return Err(HostError::NoDomain(address.to_owned()));
        }
        let mut owners = DomainService::ALL.iter().filter_map(|service| self.owner_of(*service, address));
        let usage = if self.serves(address) {
            "as a domain of this server".to_owned()
        } else if let Some(owner) = owners.find(|owner| *owner != domain) {
            format!("for a service of {owner}")
        } else if !may_be_component && self.is_component(address) {
            "in components.external".to_owned()
        } else {
            return Ok(());
        };
        Err(HostError::Taken { address: address.to_owned(), usage })
    }

    pub(super) fn check_xmpp_hosts(&self, found: &mut Vec<Finding>) {
        let mut checked = self.without_added();
        for host in std::mem::take(&mut checked.xmpp.hosts) {
            let domain = &host.domain;
            let (what, allowed) = if !checked.serves(domain) {
                ("it is not in xmpp.domains".to_owned(), self.xmpp.domains.join(", "))
            } else if checked.host(domain).is_some() {
                ("it is listed twice".to_owned(), "each domain once".to_owned())
            } else if let Err(error) = checked.check_host(&host) {
                let allowed = "a separate address for each service, and administrators of that domain";
                (error.to_string(), allowed.to_owned())
            } else {
                checked.xmpp.hosts.push(host);
                continue;
            };
            found.push(finding("xmpp.hosts", format!("\"{domain}\": {what}"), allowed));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::External;

    fn config(hosts: &str) -> Config {
        let text = format!("domains = ['a.example', 'b.example']\nadmins = []\nhosts = [{hosts}]");
        let mut config = Config { xmpp: toml::from_str(&text).unwrap(), ..Config::default() };
        config.components.external =
            vec![External { domain: "irc.example".to_owned(), ..External::default() }];
        config
    }

    fn stored(name: &str, rooms: &str) -> StoredDomain {
        StoredDomain {
            name: name.to_owned(),
            rooms: rooms.to_owned(),
            pubsub: format!("pubsub.{name}"),
            upload: format!("upload.{name}"),
            admins: vec![format!("ann@{name}")],
            retention_days: Some(7),
            is_removed: false,
        }
    }

    #[test]
    fn a_service_is_at_its_chosen_address_only() {
        let config = config("{ domain = 'a.example', rooms = 'groups.test', retention_days = 9 }");
        assert_eq!(config.rooms_service("a.example").as_deref(), Some("groups.test"));
        assert_eq!(config.rooms_host("groups.test"), Some("a.example"));
        assert_eq!(config.rooms_host("conference.b.example"), Some("b.example"));
        assert_eq!(config.pubsub_host("groups.test"), None);
        assert!(config.is_own_domain("pubsub.a.example") && !config.is_own_domain("conference.a.example"));
        let addresses = ["a.example", "groups.test", "conference.b.example", "conference.a.example"];
        assert_eq!(addresses.map(|address| config.retention_days(address)), [9, 9, 365, 0]);
    }

    #[test]
    fn wrong_settings_are_named() {
        for (hosts, expected) in [
            ("{ domain = 'c.example' }", "not in xmpp.domains"),
            ("{ domain = 'a.example' }, { domain = 'a.example' }", "twice"),
            ("{ domain = 'a.example', rooms = 'b.example' }", "as a domain of this server"),
            ("{ domain = 'a.example', rooms = 'pubsub.a.example' }", "another part of a.example"),
            ("{ domain = 'a.example', upload = 'conference.b.example' }", "a service of b.example"),
            (
                "{ domain = 'a.example', rooms = 'x.test' }, { domain = 'b.example', rooms = 'x.test' }",
                "a.example",
            ),
            ("{ domain = 'a.example', rooms = 'irc.example' }", "components.external"),
            ("{ domain = 'a.example', rooms = 'x@y' }", "not a domain name"),
            ("{ domain = 'a.example', admins = ['ann@b.example'] }", "not an account of this domain"),
            ("{ domain = 'a.example', retention_days = 36501 }", "at most 36500 days"),
        ] {
            let mut found = Vec::new();
            config(hosts).check_xmpp_hosts(&mut found);
            assert!(found.len() == 1 && found[0].what().contains(expected), "{hosts}: {found:?}");
        }
    }

    #[test]
    fn added_domains_come_and_go_and_take_no_address_of_another() {
        let file = config("{ domain = 'a.example', rooms = 'conference.a.example' }");
        let (config, refused) = file.with_added(&[
            StoredDomain { retention_days: Some(0), ..stored("a.example", "x.test") },
            stored("b.example", "groups.b.example"),
            stored("c.example", "groups.c.example"),
            stored("conference.a.example", "y.test"),
            stored("d.example", "groups.c.example"),
            StoredDomain { is_removed: true, ..stored("e.example", "z.test") },
        ]);
        let refused: Vec<_> = refused.iter().map(|refused| refused.domain.as_str()).collect();
        assert_eq!(refused, ["conference.a.example", "d.example"]);
        assert_eq!(config.xmpp.domains, ["a.example", "b.example", "c.example"]);
        let addresses = ["conference.a.example", "groups.b.example", "groups.c.example"];
        assert_eq!(addresses.map(|address| config.rooms_host(address).unwrap()), *config.xmpp.domains);
        assert!(config.is_domain_admin("ann@c.example") && !config.is_domain_admin("ann@a.example"));
        assert_eq!((file.retention_days("a.example"), config.retention_days("a.example")), (365, 0));
        assert_eq!(config.fingerprint(), file.fingerprint());
        assert_eq!(config.with_added(&[]).0, file);
    }

    #[test]
    fn unchanged_domains_are_not_built_again() {
        let domains = [stored("c.example", "x.test"), stored("d.example", "y.test")];
        let known = config("").with_added(&domains).0;
        let again = known.with_added(&domains).0;
        assert!(Arc::ptr_eq(&again.added.hosts, &known.added.hosts));

        // This conflict with the file can only be found by another check of the first domain.
        let mut edited = config("").with_added(&domains[..1]).0;
        edited.components.external[0].domain = "x.test".to_owned();
        assert_eq!(edited.with_added(&domains).1, []);
    }

    #[test]
    fn the_served_domains_do_not_depend_on_those_that_a_node_has_served_before() {
        let choices = [
            vec![stored("a.example", "conference.b.example"), stored("b.example", "groups.b.example")],
            vec![stored("c.example", "x.test"), stored("c.example", "conference.b.example")],
            vec![
                stored("d.example", "x.test"),
                StoredDomain { is_removed: true, ..stored("d.example", "y.test") },
            ],
            vec![stored("proxy.d.example", "y.test"), stored("x.test", "z.test")],
        ];
        let mut lists = vec![Vec::new()];
        for alternatives in &choices {
            for list in lists.clone() {
                lists.extend(
                    alternatives
                        .iter()
                        .map(|domain| [list.as_slice(), std::slice::from_ref(domain)].concat()),
                );
            }
        }

        let file = config("");
        let results: Vec<_> = lists.iter().map(|list| file.with_added(list)).collect();
        for (earlier, _) in &results {
            for (list, expected) in lists.iter().zip(&results) {
                assert_eq!(earlier.with_added(list), *expected);
            }
        }
    }
}
