//! The settings of the server that an import or export depends on. `althing-admin` re-exports these types.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use althing_base::config::{Config, DomainService};
use althing_engine::core::context::NodeContext;

/// The parts of the configuration that an import depends on. The running node has to tell them, since its file may have changed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ImportSettings {
    /// `xmpp.domains`.
    pub domains: Vec<String>,
    /// The domains of their rooms.
    pub room_domains: Vec<String>,
    /// `auth.mechanisms`.
    pub mechanisms: Vec<String>,
    /// `auth.scram_iterations`.
    pub scram_iterations: u32,
    /// `archive.enabled`.
    pub has_archive: bool,
    /// `archive.retention_days`.
    pub retention_days: u32,
    /// The same for each of `domains` and `room_domains`, which may have their own.
    #[serde(default)]
    pub retention_by_domain: BTreeMap<String, u32>,
    /// `archive.max_bytes_per_user`.
    pub archive_bytes: u64,
    /// `rooms.archive_messages`.
    pub room_messages: u64,
    /// `offline.enabled`.
    pub has_offline: bool,
    /// `offline.expiry_days`.
    pub expiry_days: u32,
    /// The longest time for which any domain keeps new files; 0 for ever.
    #[serde(default)]
    pub upload_days: u32,
    /// `limits.roster_items`.
    pub roster_items: usize,
    /// `limits.pubsub_items`.
    pub pubsub_items: usize,
    /// Whether an import has to wait until other nodes notice it, because no running node notifies them.
    pub is_cluster: bool,
    /// The settings of each of `domains`.
    pub hosts: BTreeMap<String, HostSettings>,
    /// Always `true`. Without it, the command line of 0.9.0 omits account identities, directory links and whole domains.
    pub has_extensions: bool,
}

/// The settings that move with a domain.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct HostSettings {
    /// The address of its room service, if that is enabled.
    pub rooms: Option<String>,
    /// The address of its pubsub service, if that is enabled.
    pub pubsub: Option<String>,
    /// The address of its upload service.
    pub upload: Option<String>,
    /// The accounts that administer only this domain.
    pub admins: Vec<String>,
    /// Its own retention period in days, if it has one.
    pub retention_days: Option<u32>,
    /// Whether it is isolated from the other domains.
    pub is_isolated: bool,
}

impl HostSettings {
    fn of(config: &Config, domain: &str) -> Self {
        let host = config.host(domain);
        HostSettings {
            rooms: config.rooms_service(domain),
            pubsub: config.pubsub_service(domain),
            upload: Some(config.service_address(DomainService::Upload, domain)),
            admins: host.map(|host| host.admins.clone()).unwrap_or_default(),
            retention_days: host.and_then(|host| host.retention_days),
            is_isolated: config.is_isolated(domain),
        }
    }
}

impl ImportSettings {
    /// The settings of a node with this configuration.
    pub fn of(config: &Config) -> Self {
        let domains = config.xmpp.domains.clone();
        let room_domains: Vec<_> = domains.iter().filter_map(|domain| config.rooms_service(domain)).collect();
        let retention = |domain: &String| (domain.clone(), config.retention_days(domain));

        ImportSettings {
            retention_by_domain: domains.iter().chain(&room_domains).map(retention).collect(),
            hosts: domains.iter().map(|name| (name.clone(), HostSettings::of(config, name))).collect(),
            has_extensions: true,
            room_domains,
            domains,
            mechanisms: config.auth.mechanisms.clone(),
            scram_iterations: config.auth.scram_iterations,
            has_archive: config.archive.enabled,
            retention_days: config.archive.retention_days,
            archive_bytes: config.archive.max_bytes_per_user,
            room_messages: config.rooms.archive_messages,
            has_offline: config.offline.enabled,
            expiry_days: config.offline.pending_days(),
            upload_days: config
                .xmpp
                .domains
                .iter()
                .map(|domain| config.upload_days(domain))
                .max_by_key(|days| days.wrapping_sub(1))
                .unwrap_or(0),
            roster_items: config.limits.roster_items,
            pubsub_items: config.limits.pubsub_items,
            is_cluster: config.cluster.enabled,
        }
    }

    /// The settings of a running node.
    pub fn of_node(node: &NodeContext) -> Self {
        ImportSettings { is_cluster: false, ..Self::of(&node.config()) }
    }

    /// Adds a domain to these settings only, for a dry run.
    pub(crate) fn add_host(&mut self, domain: &str, host: HostSettings) {
        let days = host.retention_days.unwrap_or(self.retention_days);
        let addresses = host.rooms.iter().cloned().chain([domain.to_owned()]);
        self.retention_by_domain.extend(addresses.map(|address| (address, days)));
        self.domains.push(domain.to_owned());
        self.room_domains.extend(host.rooms.clone());
        self.hosts.insert(domain.to_owned(), host);
    }

    /// Whether `address` is `domain` itself, or its room or pubsub service.
    pub(crate) fn is_part_of(&self, address: &str, domain: &str) -> bool {
        let has = |host: &HostSettings| host.rooms.iter().chain(&host.pubsub).any(|own| own == address);
        address == domain || self.hosts.get(domain).is_some_and(has)
    }

    /// Days after which the archived messages of one of `domains` or `room_domains` are deleted. 0: never.
    pub(crate) fn retention_of(&self, domain: &str) -> u32 {
        self.retention_by_domain.get(domain).copied().unwrap_or(self.retention_days)
    }
}
