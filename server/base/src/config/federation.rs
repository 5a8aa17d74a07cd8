//! Section `[federation]`: connections to other servers.

use std::net::{IpAddr, Ipv6Addr, SocketAddr};
use std::path::PathBuf;

use althing_proto::jid::DomainPart;

use super::section::section;
use super::validate::{Finding, finding};
use super::{Config, network};

section! {
    /// Server-to-server connections (RFC 6120 §3.2). Keep the section the same on all nodes of a cluster.
    Federation = "federation" {
        /// Whether federation with remote servers is enabled.
        enabled: bool = false, example "true" => Kept, Restart;
        /// Listen addresses for server-to-server connections with STARTTLS. TLS is required.
        listen: Vec<SocketAddr> = vec![SocketAddr::from((Ipv6Addr::UNSPECIFIED, 5269))] => Machine, Restart;
        /// Listen addresses for server-to-server connections with direct TLS (XEP-0368). May be empty.
        listen_tls: Vec<SocketAddr> = vec![SocketAddr::from((Ipv6Addr::UNSPECIFIED, 5270))] => Machine, Restart;
        /// If the list is not empty, only these domains and their subdomains are permitted.
        allow: Vec<String> = Vec::new() => Kept, Reload;
        /// These domains and their subdomains are refused, in both directions. `althing spam block` adds more on all nodes.
        block: Vec<String> = Vec::new() => Kept, Reload;
        /// These domains and their subdomains need no valid certificate. Whoever controls DNS or the network can impersonate them.
        insecure_domains: Vec<String> = Vec::new() => Kept, Reload;
        /// If this is not set, a server that connects without a valid client certificate can prove its domain by dialback
        /// (XEP-0220), for which Althing connects to that domain and verifies its certificate. `false` also requires the client
        /// certificate, except from `insecure_domains`. `true` accepts any certificate from every domain, and health warns of it.
        dialback: Option<bool> = None, like "false" => Kept, Reload;
        /// Addresses that override the DNS records of a domain and its subdomains, as `example.net=192.0.2.1:5269`. A domain
        /// can have several entries. These addresses may be private. Use `example.net=tls://192.0.2.1:5270` for direct TLS.
        hosts: Vec<String> = Vec::new() => Kept, Reload;
        /// Private, loopback and other special addresses or networks that remote domains may resolve to, such as `10.1.0.0/16`.
        /// All other such addresses are refused, so that outsiders cannot make the server connect into your network (SSRF).
        private_targets: Vec<String> = Vec::new() => Machine, Reload;
        /// PEM file with CAs to trust for remote servers, in addition to the system's and those in `SSL_CERT_FILE`.
        ca: Option<PathBuf> = None, like "\"/etc/althing/tls/partners.pem\"" => Machine, Reload;
        /// Maximum number of incoming server connections per node. Excess connections are closed immediately.
        connections: usize = 10_000, in 1..=10000000 => Kept, Reload;
        /// Maximum number of incoming server connections from one IP address. Loopback addresses have no limit.
        connections_per_ip: usize = 100, in 1..=10000000 => Kept, Reload;
        /// Bytes per second that a node reads from one domain. A faster server is throttled without data loss. 0: no limit.
        bytes_per_second: u32 = 2_097_152, in 0..=1073741824 => Kept, Reload;
        /// First contacts per minute that a node accepts from one domain: subscription requests, room joins, and the first message
        /// or invitation to a user who does not have the sender in the roster. The burst size is five times this value. Excess
        /// stanzas are rejected with `resource-constraint`. 0: no limit.
        strangers_per_minute: u32 = 120, in 0..=1000000 => Kept, Reload;
        /// Timeout for connecting to a remote server, in seconds, from the first DNS query until authentication.
        connect_timeout_s: u64 = 30, in 1..=600 => Kept, Reload;
        /// Seconds before a request to an unreachable server fails.
        request_timeout_s: u64 = 30, in 1..=3600 => Kept, Reload;
        /// How long delivery of a message to a remote server is retried, in seconds. The message then bounces.
        message_timeout_s: u64 = 900, in 1..=604800 => Kept, Reload;
        /// Idle timeout for outgoing streams, in seconds; six times as long for incoming streams. Pings keep a stream open
        /// while users are in that server's rooms or see contacts there.
        idle_timeout_s: u64 = 600, in 1..=86400 => Kept, Reload;
        /// Maximum number of stored messages queued from one local domain to one remote server.
        outbox_messages: u32 = 100_000, in 1..=10000000 => Kept, Reload;
        /// Maximum number of messages in one outbox from one account or room. Across all servers, the limit is ten times as high.
        outbox_messages_per_sender: u32 = 10_000, in 1..=10000000 => Kept, Reload;
        /// Maximum size of one outbox, in MiB. One sender can use a quarter of it, and the full amount across all servers.
        outbox_mib: u64 = 128, in 4..=65536 => Kept, Reload;
        /// Maximum number of active outgoing domain pairs per node. Messages for additional pairs wait in the store, and other
        /// stanzas are refused with `resource-constraint`. A domain with all its subdomains gets an eighth.
        pairs_per_node: usize = 4096, in 1..=1000000 => Kept, Reload;
        /// Seconds after which the users of an unreachable server are shown as unavailable, and leave rooms.
        lost_after_s: u64 = 180, in 1..=86400 => Kept, Reload;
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
    if text.starts_with(['*', '.']) {
        return None;
    }
    let domain = DomainPart::new(text).ok()?;
    Some(domain.as_str().to_owned())
}

impl Federation {
    /// The entries of `hosts` for `domain`, or else for its nearest parent that has some.
    pub fn hosts_of(&self, domain: &str) -> Vec<HostEntry> {
        let entries = self.hosts.iter().filter_map(|text| HostEntry::parse(text));
        let mut entries: Vec<HostEntry> = entries.filter(|entry| is_within(domain, &entry.domain)).collect();
        let longest = entries.iter().map(|entry| entry.domain.len()).max();
        entries.retain(|entry| Some(entry.domain.len()) == longest);
        entries
    }

    /// Whether the server of `domain` must present a valid certificate when this one connects to it.
    pub fn requires_certificate(&self, domain: &str) -> bool {
        self.dialback != Some(true) && !self.insecure_domains.iter().any(|listed| is_within(domain, listed))
    }

    /// Whether a caller may prove `domain` by dialback. `None` stands for a caller that has not named its domain yet.
    pub fn accepts_dialback(&self, domain: Option<&str>) -> bool {
        self.dialback != Some(false) || domain.is_some_and(|domain| !self.requires_certificate(domain))
    }

    /// Tells an operator how to admit `domain` without a valid certificate. It ends with TOML, so it has no full stop.
    pub fn exception_advice(&self, domain: &str) -> String {
        if self.insecure_domains.is_empty() {
            format!("To accept it anyway, add to [federation]: insecure_domains = [\"{domain}\"]")
        } else {
            // A second line would be invalid, and users see this text too, so it does not repeat the list.
            format!("To accept it anyway, add to federation.insecure_domains: \"{domain}\"")
        }
    }

    /// Whether `private_targets` contains `address`.
    pub fn permits_private_target(&self, address: IpAddr) -> bool {
        network::contains(&self.private_targets, address)
    }

    /// Gives the domains the form in which they are compared. Other texts are left for [`Federation::check`].
    pub(super) fn prepare_domains(&mut self) {
        for text in self.allow.iter_mut().chain(&mut self.block).chain(&mut self.insecure_domains) {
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
        let lists = [
            ("federation.allow", &self.allow),
            ("federation.block", &self.block),
            ("federation.insecure_domains", &self.insecure_domains),
        ];
        for (key, list) in lists {
            for text in list.iter().filter(|text| !is_prepared(text)) {
                let allowed = "domains such as example.net, which also matches its subdomains";
                found.push(finding(key, format!("\"{text}\" is not a valid domain"), allowed));
            }
        }
        for text in &self.hosts {
            if !HostEntry::parse(text).is_some_and(|entry| is_prepared(&entry.domain)) {
                let what = format!("\"{text}\" is not a domain with an IP address and a port");
                found.push(finding("federation.hosts", what, "entries such as example.net=192.0.2.1:5269"));
            }
        }
        network::check("federation.private_targets", &self.private_targets, found);
    }

    /// Whether `allow` and `block` permit streams to and from `domain`.
    pub fn permits(&self, domain: &str) -> bool {
        let names = |list: &[String]| list.iter().any(|listed| is_within(domain, listed));
        (self.allow.is_empty() || names(&self.allow)) && !names(&self.block)
    }
}

impl Config {
    /// The number of entries of `federation.block` that are in the file.
    pub(super) fn configured_blocks(&self) -> usize {
        self.federation.block.len().saturating_sub(self.added.blocks)
    }

    /// The entries of `federation.block` that come from the store.
    pub fn stored_blocks(&self) -> &[String] {
        &self.federation.block[self.configured_blocks()..]
    }

    /// This configuration with `domains` in place of its [`stored_blocks`](Self::stored_blocks).
    pub fn with_stored_blocks(&self, domains: &[String]) -> Config {
        let mut config = self.clone();
        config.federation.block.truncate(self.configured_blocks());
        config.federation.block.extend_from_slice(domains);
        config.added.blocks = domains.len();
        config
    }

    /// The domains of rooms and publish-subscribe, which other servers have to find and verify. Empty if federation is off.
    pub fn federated_services(&self) -> Vec<String> {
        let is_federated =
            |host: &&String| self.federation.enabled && !self.auth.anonymous_hosts.contains(*host);
        let hosts = self.xmpp.domains.iter().filter(is_federated);
        hosts.flat_map(|host| [self.rooms_service(host), self.pubsub_service(host)]).flatten().collect()
    }

    /// Whether `domain` is a domain of this server, of one of its services, or of one of its components.
    pub fn is_own_domain(&self, domain: &str) -> bool {
        self.serves(domain)
            || self.rooms_host(domain).is_some()
            || self.pubsub_host(domain).is_some()
            || self.proxy65_host(domain).is_some()
            || self.upload_host(domain).is_some()
            || self.search_host(domain).is_some()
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
    fn only_listed_domains_and_their_subdomains_need_no_certificate() {
        let mut federation =
            Federation { insecure_domains: texts(&["Old.example."]), ..Federation::default() };
        federation.prepare_domains();
        for dialback in [None, Some(false)] {
            federation.dialback = dialback;
            assert!(!federation.requires_certificate("rooms.old.example"));
            assert!(federation.accepts_dialback(Some("old.example")));
            assert!(federation.requires_certificate("bold.example"));
            assert_eq!(federation.accepts_dialback(Some("bold.example")), dialback.is_none());
        }

        federation.dialback = Some(true);
        assert!(!federation.requires_certificate("bold.example"));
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
