//! Section `[federation]`: connections to other servers.

use std::net::{IpAddr, Ipv6Addr, SocketAddr};
use std::path::PathBuf;

use althing_proto::jid::DomainPart;

use super::section::section;
use super::validate::{Finding, finding};
use super::{Config, network};

section! {
    /// Connections to other XMPP servers (RFC 6120 §3.2). Keep the section the same on all nodes of a cluster.
    Federation = "federation" {
        /// Whether users can reach other servers, and be reached from them.
        enabled: bool = false, example "true";
        /// Addresses where other servers connect and continue with STARTTLS. TLS is required.
        listen: Vec<SocketAddr> = vec![SocketAddr::from((Ipv6Addr::UNSPECIFIED, 5269))];
        /// Addresses where other servers connect over direct TLS (XEP-0368). May be empty.
        listen_tls: Vec<SocketAddr> = vec![SocketAddr::from((Ipv6Addr::UNSPECIFIED, 5270))];
        /// If the list is not empty, only these domains and their subdomains are permitted.
        allow: Vec<String> = Vec::new();
        /// These domains and their subdomains are refused, in both directions.
        block: Vec<String> = Vec::new();
        /// Whether a server without a valid certificate may prove its domain by dialback (XEP-0220), which relies on DNS.
        dialback: bool = true;
        /// Addresses that replace the DNS records of a domain and its subdomains, as `example.net=192.0.2.1:5269`. A domain can
        /// have several entries. These addresses may be private. With `example.net=tls://192.0.2.1:5270`, TLS begins at once.
        hosts: Vec<String> = Vec::new();
        /// Private, loopback and other special addresses or networks to which DNS records may lead, such as `10.1.0.0/16`.
        /// All others of that kind are refused, so that strangers cannot direct the server into your network.
        private_targets: Vec<String> = Vec::new();
        /// PEM file with certificate authorities that are trusted for other servers, besides those of the system and of the
        /// environment variable `SSL_CERT_FILE`.
        ca: Option<PathBuf> = None, like "\"/etc/althing/tls/partners.pem\"";
        /// Maximum number of connections from other servers to a node. Further ones are closed immediately.
        connections: usize = 10_000, in 1..=10000000;
        /// Maximum number of such connections from one IP address. Loopback addresses have no limit.
        connections_per_ip: usize = 100, in 1..=10000000;
        /// Bytes per second that a node reads from one domain. A faster server is slowed down, and loses nothing. 0: no limit.
        bytes_per_second: u32 = 2_097_152, in 0..=1073741824;
        /// First contacts per minute that a node accepts from one domain: subscription requests, joins of rooms, and the first
        /// message or invitation to a user who does not have the sender in the roster. Five times as many may come at once. Further
        /// ones are refused with `resource-constraint`. 0: no limit.
        strangers_per_minute: u32 = 120, in 0..=1000000;
        /// Seconds in which a connection to another server has to be authenticated, from the first DNS query on.
        connect_timeout_s: u64 = 30, in 1..=600;
        /// Seconds after which a request to a server that cannot be reached gets an error.
        request_timeout_s: u64 = 30, in 1..=3600;
        /// Seconds for which the server tries to deliver a message to another server. Then its sender gets an error.
        message_timeout_s: u64 = 900, in 1..=604800;
        /// Seconds without stanzas after which a stream to another server is closed. One from another server gets six times
        /// as long. Pings keep it open while users are in rooms of that server, or see contacts there.
        idle_timeout_s: u64 = 600, in 1..=86400;
        /// Maximum number of stored messages that wait for one other server, from one domain of this server.
        outbox_messages: u32 = 100_000, in 1..=10000000;
        /// Maximum number of these messages from one account or room. For all servers together, it can have ten times as many.
        outbox_messages_per_sender: u32 = 10_000, in 1..=10000000;
        /// Maximum size of these messages, in MiB. One sender can use a quarter of it, and this much for all servers together.
        outbox_mib: u64 = 128, in 4..=65536;
        /// Maximum number of pairs of domains for which one node sends at a time. Messages for further ones wait in the store,
        /// and other stanzas are refused with `resource-constraint`. A domain with all its subdomains gets an eighth.
        pairs_per_node: usize = 4096, in 1..=1000000;
        /// Seconds after which the users of a server that cannot be reached are shown as unavailable, and leave rooms.
        lost_after_s: u64 = 180, in 1..=86400;
    }
}

/// Whether `domain` is `parent` or one of its subdomains.
fn is_within(domain: &str, parent: &str) -> bool {
    domain.strip_suffix(parent).is_some_and(|labels| labels.is_empty() || labels.ends_with('.'))
}

/// An entry of `federation.hosts`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HostEntry {
    /// The domain, which stands for its subdomains too.
    pub domain: String,
    /// The address of its server.
    pub address: SocketAddr,
    /// Whether TLS begins at once (XEP-0368).
    pub is_direct_tls: bool,
}

impl HostEntry {
    fn parse(text: &str) -> Option<HostEntry> {
        let (domain, target) = text.split_once('=')?;
        let direct = target.strip_prefix("tls://");
        let address = direct.unwrap_or(target).parse().ok()?;
        Some(HostEntry { domain: domain.to_owned(), address, is_direct_tls: direct.is_some() })
    }
}

/// The form of a domain in which it is compared. `None` if `text` is no domain.
fn prepared(text: &str) -> Option<String> {
    let domain = DomainPart::new(text).ok().filter(|_| !text.starts_with(['*', '.']))?;
    Some(domain.as_str().to_owned())
}

impl Federation {
    /// The entries of `hosts` for `domain`, or else for its nearest parent that has some.
    #[must_use]
    pub fn hosts_of(&self, domain: &str) -> Vec<HostEntry> {
        let entries = self.hosts.iter().filter_map(|text| HostEntry::parse(text));
        let mut entries: Vec<HostEntry> = entries.filter(|entry| is_within(domain, &entry.domain)).collect();
        let longest = entries.iter().map(|entry| entry.domain.len()).max();
        entries.retain(|entry| Some(entry.domain.len()) == longest);
        entries
    }

    /// Whether `private_targets` contains `address`.
    #[must_use]
    pub fn permits_private_target(&self, address: IpAddr) -> bool {
        network::contains(&self.private_targets, address)
    }

    /// Gives the domains the form in which they are compared. Other texts are left for [`Federation::check`].
    pub(super) fn prepare_domains(&mut self) {
        for text in self.allow.iter_mut().chain(&mut self.block) {
            if let Some(domain) = prepared(text) {
                *text = domain;
            }
        }
        for text in &mut self.hosts {
            let parts = text.split_once('=');
            if let Some(entry) = parts.and_then(|(domain, to)| Some(format!("{}={to}", prepared(domain)?))) {
                *text = entry;
            }
        }
    }

    pub(super) fn check(&self, found: &mut Vec<Finding>) {
        let is_prepared = |text: &str| prepared(text).is_some_and(|domain| domain == text);
        for (key, list) in [("federation.allow", &self.allow), ("federation.block", &self.block)] {
            for text in list.iter().filter(|text| !is_prepared(text)) {
                let allowed = "domains such as example.net, which stands for its subdomains too";
                found.push(finding(key, format!("\"{text}\" is no domain"), allowed));
            }
        }
        for text in &self.hosts {
            if !HostEntry::parse(text).is_some_and(|entry| is_prepared(&entry.domain)) {
                let what = format!("\"{text}\" is no domain with an IP address and a port");
                found.push(finding("federation.hosts", what, "entries such as example.net=192.0.2.1:5269"));
            }
        }
        network::check("federation.private_targets", &self.private_targets, found);
    }

    /// Whether `allow` and `block` permit streams to and from `domain`.
    #[must_use]
    pub fn permits(&self, domain: &str) -> bool {
        let names = |list: &[String]| list.iter().any(|listed| is_within(domain, listed));
        (self.allow.is_empty() || names(&self.allow)) && !names(&self.block)
    }
}

impl Config {
    /// The domains of rooms and publish-subscribe, which other servers have to find and verify. Empty if federation is off.
    #[must_use]
    pub fn federated_services(&self) -> Vec<String> {
        let is_federated =
            |host: &&String| self.federation.enabled && !self.auth.anonymous_hosts.contains(*host);
        let hosts = self.xmpp.domains.iter().filter(is_federated);
        hosts.flat_map(|host| [self.rooms_service(host), self.pubsub_service(host)]).flatten().collect()
    }

    /// Whether `domain` is a domain of this server, of one of its services, or of one of its components.
    #[must_use]
    pub fn is_own_domain(&self, domain: &str) -> bool {
        self.serves(domain)
            || self.rooms_host(domain).is_some()
            || self.pubsub_host(domain).is_some()
            || self.proxy65_host(domain).is_some()
            || self.upload_host(domain).is_some()
            || self.components.external.iter().any(|external| external.domain == domain)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn texts(texts: &[&str]) -> Vec<String> {
        texts.iter().map(|text| (*text).to_owned()).collect()
    }

    #[test]
    fn domains_match_in_any_spelling_and_the_nearest_entry_wins() {
        let mut federation = Federation {
            block: texts(&["XN--Bcher-kva.example."]),
            hosts: texts(&[
                "A.example=192.0.2.1:1",
                "rooms.a.example=tls://192.0.2.1:2",
                "a.example=[::1]:3",
            ]),
            private_targets: texts(&["10.1.0.0/16"]),
            ..Federation::default()
        };
        federation.prepare_domains();
        assert!(!federation.permits("rooms.bücher.example"));
        let ports =
            |domain| federation.hosts_of(domain).iter().map(|to| to.address.port()).collect::<Vec<_>>();
        assert_eq!(ports("pubsub.a.example"), [1, 3]);
        assert_eq!(ports("rooms.a.example"), [2]);
        assert!(ports("aa.example").is_empty());
        assert!(federation.permits_private_target("::ffff:10.1.2.3".parse().unwrap()));
        assert!(!federation.permits_private_target("10.2.2.3".parse().unwrap()));
    }
}
