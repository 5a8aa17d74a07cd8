//! IP addresses and networks, in lists of the configuration and in bans.

use std::fmt;
use std::net::IpAddr;

use ipnet::IpNet;

use super::validate::{Finding, finding};

/// Whether `peer` is in one of `networks`.
pub(super) fn contains(networks: &[String], peer: IpAddr) -> bool {
    let peer = peer.to_canonical();
    networks.iter().filter_map(|text| Network::parse(text)).any(|network| network.has(peer))
}

/// Reports the entries of the list `key` that are neither an address nor a network.
pub(super) fn check(key: &'static str, networks: &[String], found: &mut Vec<Finding>) {
    for text in networks.iter().filter(|text| Network::parse(text).is_none()) {
        found.push(finding(
            key,
            format!("\"{text}\" is not a valid address"),
            "IP addresses, or networks such as 10.0.0.0/8",
        ));
    }
}

/// Addresses that begin with the same bits.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Network(IpNet);

impl Network {
    /// `192.0.2.1`, `10.0.0.0/8`, `2001:db8::/32`.
    pub fn parse(text: &str) -> Option<Network> {
        text.parse().or_else(|_| text.parse::<IpAddr>().map(IpNet::from)).ok().map(Network)
    }

    /// The same network without the bits after the prefix, and as IPv4 if it is mapped to IPv6.
    pub fn to_canonical(self) -> Network {
        let prefix = self.0.prefix_len().checked_sub(96);
        let network = match (self.0.addr().to_canonical(), prefix) {
            (mapped @ IpAddr::V4(_), Some(prefix)) => IpNet::new_assert(mapped, prefix),
            _ => self.0,
        };
        Network(network.trunc())
    }

    /// Whether `other` is in the network.
    pub fn has(self, other: IpAddr) -> bool {
        self.0.contains(&other)
    }
}

/// A single address has no prefix length. Bans are stored under this text.
impl fmt::Display for Network {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.0.prefix_len() == self.0.max_prefix_len() { self.0.addr().fmt(f) } else { self.0.fmt(f) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_network_has_one_canonical_text() {
        for (text, canonical) in [
            ("192.0.2.1/32", "192.0.2.1"),
            ("192.0.2.77/24", "192.0.2.0/24"),
            ("192.0.2.1/0", "0.0.0.0/0"),
            ("::ffff:192.0.2.1", "192.0.2.1"),
            ("::ffff:192.0.2.77/120", "192.0.2.0/24"),
            ("::ffff:192.0.2.1/64", "::/64"),
            ("2001:DB8:0::1/128", "2001:db8::1"),
            ("2001:db8::1/32", "2001:db8::/32"),
        ] {
            assert_eq!(Network::parse(text).unwrap().to_canonical().to_string(), canonical);
        }
    }

    #[test]
    fn an_address_that_may_be_octal_is_refused() {
        assert_eq!(Network::parse("010.0.0.0/8"), None);
    }
}
