//! Section `[proxy65]`: the proxy for file transfers between clients (XEP-0065).

use std::net::{IpAddr, Ipv6Addr, SocketAddr};

use super::section::section;
use super::validate::{Finding, finding};
use super::{Config, DomainService};

section! {
    /// The SOCKS5 proxy `proxy.DOMAIN` of each domain (XEP-0065). It relays files between two clients that cannot reach each
    /// other. The limits apply to each node.
    Proxy65 = "proxy65" {
        /// Whether the domains in `xmpp.domains` have the proxy. A component with the address `proxy.DOMAIN` replaces it. Keep
        /// this the same on all nodes of a cluster.
        enabled: bool = false => Kept, Restart;
        /// Listen addresses for both sides of a transfer. A cluster node with an empty list relays no files.
        listen: Vec<SocketAddr> = vec![SocketAddr::from((Ipv6Addr::UNSPECIFIED, 7777))] => Machine, Restart;
        /// DNS name or IP address at which clients reach `listen`. In a cluster, it is required and must point to this node only.
        /// A single server uses the user's domain if it is not set.
        host: Option<String> = None, like "\"node-1.example.org\"" => Machine, Restart;
        /// Port at which clients reach `listen`. Defaults to the port of the first listen address.
        port: Option<u16> = None, in 1..=65535, like "7777" => Machine, Restart;
        /// Maximum number of connections awaiting activation. Excess connections are closed.
        waiting: usize = 1_000, in 2..=1000000 => Kept, Reload;
        /// Maximum number of connections awaiting activation per IP address. Loopback addresses have no limit.
        waiting_per_ip: usize = 20, in 2..=1000000 => Kept, Reload;
        /// Activation timeout for a new connection, in seconds.
        activation_timeout_s: u64 = 60, in 1..=3600 => Kept, Reload;
        /// Seconds without data in either direction after which a transfer is ended.
        idle_timeout_s: u64 = 300, in 2..=86400 => Kept, Reload;
        /// Maximum number of concurrent transfers per user. Excess transfers are rejected with `resource-constraint`.
        transfers_per_user: usize = 10, in 1..=100000 => Kept, Reload;
        /// Bandwidth limit for each direction of a transfer, in bytes per second. 0: no limit.
        bytes_per_second: usize = 10_485_760, in 0..=100000000000 => Kept, Reload;
    }
}

impl Config {
    /// The domain whose proxy has the address `domain`, if it is one.
    pub fn proxy65_host<'a>(&'a self, domain: &'a str) -> Option<&'a str> {
        if self.proxy65.enabled { self.service_host(DomainService::Proxy, domain) } else { None }
    }

    /// The address of the proxy of `host`, if there is one.
    pub fn proxy65_service(&self, host: &str) -> Option<String> {
        let domain = self.service_address(DomainService::Proxy, host);
        self.proxy65_host(&domain).is_some().then_some(domain)
    }

    pub(super) fn check_proxy65(&self, found: &mut Vec<Finding>) {
        let proxy = &self.proxy65;
        if !proxy.enabled {
            return;
        }

        let is_name = |host: &str| {
            !host.is_empty() && host.chars().all(|c| c.is_ascii_alphanumeric() || "-._".contains(c))
        };
        let is_host =
            |host: &str| host.parse::<IpAddr>().map_or_else(|_| is_name(host), |ip| !ip.is_unspecified());
        match &proxy.host {
            Some(host) if !is_host(host) => found.push(finding(
                "proxy65.host",
                format!("\"{host}\" is not a host that clients can connect to"),
                "a DNS name in ASCII or an IP address, without brackets and without a port",
            )),
            None if self.cluster.enabled && !proxy.listen.is_empty() => found.push(finding(
                "proxy65.host",
                "is not set, but both clients of a transfer must reach the same node of the cluster",
                "a public name or address of this node only, or proxy65.listen = [] on this node",
            )),
            _ => {}
        }

        if proxy.listen.is_empty() && !self.cluster.enabled {
            let allowed = "an address such as \"[::]:7777\", or proxy65.enabled = false";
            found.push(finding("proxy65.listen", "is empty, so no client can connect to the proxy", allowed));
        }
    }

    pub(super) fn warn_about_proxy65(&self, found: &mut Vec<Finding>) {
        if !self.proxy65.enabled && self.proxy65.host.is_some() {
            found.push(finding("proxy65.host", "is set, but the proxy is off", "proxy65.enabled = true"));
        }
    }
}
