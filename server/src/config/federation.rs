//! Section `[federation]`: connections to other servers.

use std::net::{Ipv6Addr, SocketAddr};

use super::Config;
use super::section::section;

section! {
    /// Connections to other XMPP servers (RFC 6120 §3.2). Keep the section the same on all nodes of a cluster.
    Federation = "federation" {
        /// Whether users can reach other servers, and be reached from them.
        enabled: bool = false;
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
        /// have several entries. These addresses may be private.
        hosts: Vec<String> = Vec::new();
        /// Seconds in which a connection to another server has to be authenticated, from the first DNS query on.
        connect_timeout_s: u64 = 30, in 1..=600;
        /// Seconds after which a request to a server that cannot be reached gets an error.
        request_timeout_s: u64 = 30, in 1..=3600;
        /// Seconds for which the server tries to deliver a message to another server. Then its sender gets an error.
        message_timeout_s: u64 = 900, in 1..=604800;
        /// Seconds after which the users of a server that cannot be reached are shown as unavailable, and leave rooms.
        lost_after_s: u64 = 180, in 1..=86400;
    }
}

/// Whether `domain` is `parent` or one of its subdomains.
fn is_within(domain: &str, parent: &str) -> bool {
    domain.strip_suffix(parent).is_some_and(|labels| labels.is_empty() || labels.ends_with('.'))
}

impl Federation {
    /// Whether `allow` and `block` permit streams to and from `domain`.
    #[must_use]
    pub fn permits(&self, domain: &str) -> bool {
        let names = |list: &[String]| list.iter().any(|listed| is_within(domain, listed));
        (self.allow.is_empty() || names(&self.allow)) && !names(&self.block)
    }
}

impl Config {
    /// Whether `domain` is a domain of this server, of one of its services, or of one of its components.
    #[must_use]
    pub fn is_own_domain(&self, domain: &str) -> bool {
        self.xmpp.domains.iter().any(|served| served == domain)
            || self.rooms_host(domain).is_some()
            || self.pubsub_host(domain).is_some()
            || self.service_host("upload.", domain).is_some()
            || self.components.external.iter().any(|external| external.domain == domain)
    }
}
