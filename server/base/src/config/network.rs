//! IP addresses and networks, in lists of the configuration and in bans.

use std::fmt;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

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
pub struct Network {
    address: IpAddr,
    prefix: u8,
}

impl Network {
    /// `192.0.2.1`, `10.0.0.0/8`, `2001:db8::/32`.
    pub fn parse(text: &str) -> Option<Network> {
        let (address, prefix) = match text.split_once('/') {
            Some((address, prefix)) => (address, Some(prefix.parse().ok()?)),
            None => (text, None),
        };
        let address: IpAddr = address.parse().ok()?;
        let most = if address.is_ipv4() { 32 } else { 128 };
        let prefix = prefix.unwrap_or(most);
        (prefix <= most).then_some(Network { address, prefix })
    }

    /// The same network without the bits after the prefix, and as IPv4 if it is mapped to IPv6.
    pub fn to_canonical(self) -> Network {
        let (address, prefix) = match (self.address.to_canonical(), self.prefix.checked_sub(96)) {
            (IpAddr::V4(mapped), Some(prefix)) => (IpAddr::V4(mapped), prefix),
            _ => (self.address, self.prefix),
        };
        let bits = u32::from(prefix);
        let address = match address {
            IpAddr::V4(own) => {
                IpAddr::V4(Ipv4Addr::from(u32::from(own) & !u32::MAX.checked_shr(bits).unwrap_or(0)))
            }
            IpAddr::V6(own) => {
                IpAddr::V6(Ipv6Addr::from(u128::from(own) & !u128::MAX.checked_shr(bits).unwrap_or(0)))
            }
        };
        Network { address, prefix }
    }

    /// Whether `other` is in the network.
    pub fn has(self, other: IpAddr) -> bool {
        let differing = match (self.address, other) {
            (IpAddr::V4(own), IpAddr::V4(other)) => (u32::from(own) ^ u32::from(other)).leading_zeros(),
            (IpAddr::V6(own), IpAddr::V6(other)) => (u128::from(own) ^ u128::from(other)).leading_zeros(),
            _ => return false,
        };
        differing >= u32::from(self.prefix)
    }
}

impl fmt::Display for Network {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match (self.address, self.prefix) {
            (IpAddr::V4(_), 32) | (IpAddr::V6(_), 128) => write!(f, "{}", self.address),
            (address, prefix) => write!(f, "{address}/{prefix}"),
        }
    }
}
