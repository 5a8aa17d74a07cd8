//! The TURN relay's addresses: the public address that it announces behind NAT, and the local addresses that it may relay to.

use std::fs;
use std::net::{IpAddr, Ipv4Addr, ToSocketAddrs};

use anyhow::Context;
use ipnet::IpNet;

use althing_net::servers::targets::is_public;

/// This machine's addresses, from its interfaces and from DNS.
#[derive(Debug, Default)]
pub(super) struct Network {
    /// The interface addresses, except loopback and link-local ones. The default route's interface comes first.
    own: Vec<IpAddr>,
    /// The addresses that the advertised host name resolves to.
    resolved: Vec<IpAddr>,
}

/// A public address that is forwarded to this machine.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Nat {
    pub(super) public: Ipv4Addr,
    pub(super) private: Ipv4Addr,
}

/// The addresses for coturn's configuration.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Addresses {
    pub(super) nat: Option<Nat>,
    /// This machine's addresses that relays use. If both parties of a call have a relay, one relay sends to the other.
    pub(super) relays: Vec<IpAddr>,
}

impl Network {
    /// Reads the interfaces, and looks up `host`. A new domain may have no records yet.
    ///
    /// # Errors
    /// The system does not list its interfaces.
    pub(super) fn discover(host: &str) -> anyhow::Result<Self> {
        let mut interfaces = if_addrs::get_if_addrs().context("the network interfaces cannot be listed")?;
        interfaces.retain(|interface| !interface.is_loopback() && !interface.is_link_local());
        let routes = fs::read_to_string("/proc/net/route").unwrap_or_default();
        let default = default_interface(&routes);
        interfaces.sort_by_key(|interface| Some(interface.name.as_str()) != default);
        let resolved = (host, 0).to_socket_addrs().into_iter().flatten();
        Ok(Network {
            own: interfaces.iter().map(if_addrs::Interface::ip).collect(),
            resolved: resolved.map(|address| address.ip()).collect(),
        })
    }

    /// PURE. Chooses the public IPv4 address in this order: `given`, an interface address, the DNS record, `previous`.
    pub(super) fn addresses(&self, given: Option<Ipv4Addr>, previous: Option<Ipv4Addr>) -> Addresses {
        let public_in = |list: &[IpAddr]| list.iter().filter(|ip| is_public(**ip)).find_map(ipv4);
        let public = given.or(public_in(&self.own)).or(public_in(&self.resolved)).or(previous);
        let own_public = public.filter(|public| self.own.contains(&IpAddr::V4(*public)));
        let local = own_public.or(self.own.iter().find_map(ipv4));
        let nat = public.zip(local).filter(|(public, private)| public != private);
        let is_relay =
            |ip: &IpAddr| Some(*ip) == local.map(IpAddr::V4) || is_public(*ip) || self.resolved.contains(ip);
        Addresses {
            nat: nat.map(|(public, private)| Nat { public, private }),
            relays: self.own.iter().copied().filter(is_relay).collect(),
        }
    }
}

impl Addresses {
    /// Whether clients on the internet can reach a relay over IPv4.
    pub(super) fn has_public_ipv4(&self) -> bool {
        self.nat.is_some() || self.relays.iter().any(|ip| ip.is_ipv4() && is_public(*ip))
    }

    /// The /64 networks that this machine is in. Other hosts there have public addresses, and often rely on
    /// the router's firewall.
    pub(super) fn ipv6_networks(&self) -> Vec<IpNet> {
        let addresses = self.relays.iter().filter(|ip| ip.is_ipv6());
        let mut networks = Vec::from_iter(addresses.map(|ip| IpNet::new_assert(*ip, 64).trunc()));
        networks.sort_unstable();
        networks.dedup();
        networks
    }
}

fn ipv4(address: &IpAddr) -> Option<Ipv4Addr> {
    match address {
        IpAddr::V4(address) => Some(*address),
        IpAddr::V6(_) => None,
    }
}

/// The interface of the default route, in the text of `/proc/net/route`. The kernel lists the lowest metric first.
fn default_interface(routes: &str) -> Option<&str> {
    routes.lines().find_map(|line| match line.split_whitespace().collect::<Vec<_>>()[..] {
        [name, "00000000", _, _, _, _, _, "00000000", ..] => Some(name),
        _ => None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nat_is_recognized_and_only_the_relays_addresses_are_allowed() {
        let list =
            |text: &str| text.split_whitespace().map(|ip| ip.parse().unwrap()).collect::<Vec<IpAddr>>();
        // Own addresses, DNS, the option, the previous setting; the public address behind NAT, the relays.
        for (own, resolved, given, previous, public, relays) in [
            ("11.0.0.2 172.17.0.1", "", "", "", "", "11.0.0.2"),
            ("10.0.0.2 11.0.0.2", "11.0.0.9", "", "11.0.0.8", "", "11.0.0.2"),
            ("10.0.0.2 172.17.0.1", "11.0.0.9", "", "11.0.0.8", "11.0.0.9", "10.0.0.2"),
            ("10.0.0.2", "11.0.0.9", "11.0.0.7", "", "11.0.0.7", "10.0.0.2"),
            ("10.0.0.2", "127.0.1.1", "", "11.0.0.8", "11.0.0.8", "10.0.0.2"),
            ("10.0.0.2 10.8.0.1 172.17.0.1", "10.8.0.1", "", "", "", "10.0.0.2 10.8.0.1"),
            ("10.0.0.2 2a00::2 fd00::2", "2a00::2", "", "", "", "10.0.0.2 2a00::2"),
            ("", "11.0.0.9", "", "", "", ""),
        ] {
            let network = Network { own: list(own), resolved: list(resolved) };
            let found = network.addresses(given.parse().ok(), previous.parse().ok());
            assert_eq!(found.nat.map(|nat| nat.public), public.parse().ok(), "{network:?}");
            assert_eq!(found.relays, list(relays), "{network:?}");
        }
    }

    #[test]
    fn the_default_route_has_no_destination_and_no_mask() {
        let routes = "Iface Destination Gateway Flags RefCnt Use Metric Mask\n\
                      tun0 00000000 0100080A 0003 0 0 0 00000080\n\
                      eth0 00000000 0101A8C0 0003 0 0 0 00000000 0 0 0\n";
        assert_eq!((default_interface(routes), default_interface("")), (Some("eth0"), None));
    }
}
