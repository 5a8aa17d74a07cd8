//! PURE: which hosts and addresses of another server are tried, and in which order (RFC 2782, RFC 6120 §3.2, XEP-0368).

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use ipnet::Ipv4Net;

use althing_base::config::Federation;

/// Maximum number of SRV records of a domain that are used.
const MAX_RECORDS: usize = 8;
/// Maximum number of addresses of a host that are used.
const MAX_ADDRESSES: usize = 8;

/// The IPv4 networks that are not reachable on the internet (RFC 6890).
pub const SPECIAL_V4: &[Ipv4Net] = &[
    Ipv4Net::new_assert(Ipv4Addr::UNSPECIFIED, 8),
    Ipv4Net::new_assert(Ipv4Addr::new(10, 0, 0, 0), 8),
    Ipv4Net::new_assert(Ipv4Addr::new(100, 64, 0, 0), 10),
    Ipv4Net::new_assert(Ipv4Addr::new(127, 0, 0, 0), 8),
    Ipv4Net::new_assert(Ipv4Addr::new(169, 254, 0, 0), 16),
    Ipv4Net::new_assert(Ipv4Addr::new(172, 16, 0, 0), 12),
    Ipv4Net::new_assert(Ipv4Addr::new(192, 0, 0, 0), 24),
    Ipv4Net::new_assert(Ipv4Addr::new(192, 0, 2, 0), 24),
    Ipv4Net::new_assert(Ipv4Addr::new(192, 88, 99, 0), 24),
    Ipv4Net::new_assert(Ipv4Addr::new(192, 168, 0, 0), 16),
    Ipv4Net::new_assert(Ipv4Addr::new(198, 18, 0, 0), 15),
    Ipv4Net::new_assert(Ipv4Addr::new(198, 51, 100, 0), 24),
    Ipv4Net::new_assert(Ipv4Addr::new(203, 0, 113, 0), 24),
    Ipv4Net::new_assert(Ipv4Addr::new(224, 0, 0, 0), 3),
];

/// An SRV record.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Service {
    /// Lower values are tried first.
    pub priority: u16,
    /// The share among records with the same priority.
    pub weight: u16,
    /// In A-labels, without the last dot. Empty for the target ".".
    pub host: String,
    /// The TCP port.
    pub port: u16,
    /// Whether TLS begins at once (XEP-0368).
    pub is_direct_tls: bool,
}

impl Service {
    /// Whether the record names a target.
    pub(super) fn is_offered(&self) -> bool {
        !self.host.is_empty() && self.port != 0
    }
}

/// Orders records by priority, and those of one priority by lot according to their weights (RFC 2782). Records that name no
/// service are left out.
pub fn order(mut records: Vec<Service>, mut random: impl FnMut() -> u64) -> Vec<Service> {
    // A record of weight 0 has a small chance too.
    let share = |record: &Service| (u64::from(record.weight) * 100).max(1);
    records.retain(Service::is_offered);
    records.sort_by_key(|record| record.priority);

    let mut ordered = Vec::new();
    while ordered.len() < MAX_RECORDS
        && let Some(first) = records.first()
    {
        let shares = records.iter().take_while(|record| record.priority == first.priority).map(share);
        let lot = random() % shares.clone().sum::<u64>();
        let mut sum = 0;
        let passed = shares.take_while(|share| {
            sum += share;
            sum <= lot
        });
        let index = passed.count();
        ordered.push(records.remove(index));
    }
    ordered
}

/// The addresses of a host that are public or in `federation.private_targets`, in the order in which they are tried.
pub(super) fn permitted(addresses: &[IpAddr], federation: &Federation) -> Vec<IpAddr> {
    let all = addresses.iter().map(IpAddr::to_canonical);
    alternate(all.filter(|ip| is_public(*ip) || federation.permits_private_target(*ip)).collect())
}

/// Orders the addresses of a host so that IPv6 and IPv4 take turns (RFC 8305 §4).
fn alternate(addresses: Vec<IpAddr>) -> Vec<IpAddr> {
    let (v6, v4): (Vec<IpAddr>, Vec<IpAddr>) = addresses.into_iter().partition(IpAddr::is_ipv6);
    (0..MAX_ADDRESSES).flat_map(|n| [v6.get(n), v4.get(n)]).flatten().copied().take(MAX_ADDRESSES).collect()
}

/// Whether `address` is on the internet. Strangers choose the addresses in their DNS records, and must not direct the server to
/// services of its own host or network.
pub fn is_public(address: IpAddr) -> bool {
    match address.to_canonical() {
        IpAddr::V4(address) => is_public_v4(address),
        IpAddr::V6(address) => is_public_v6(address),
    }
}

fn is_public_v4(address: Ipv4Addr) -> bool {
    !SPECIAL_V4.iter().any(|network| network.contains(&address))
}

fn is_public_v6(address: Ipv6Addr) -> bool {
    let embedded = |high: u16, low: u16| Ipv4Addr::from_bits((u32::from(high) << 16) | u32::from(low));
    match address.segments() {
        // NAT64 (RFC 6052) and 6to4 (RFC 3056) lead to an IPv4 address.
        [0x64, 0xff9b, 0, 0, 0, 0, high, low] | [0x2002, high, low, ..] => is_public_v4(embedded(high, low)),
        // Protocol assignments, among them Teredo, and the two networks for documentation.
        [0x2001, 0..=0x1ff | 0xdb8, ..] | [0x3fff, 0..=0xfff, ..] => false,
        [first, ..] => (0x2000..=0x3fff).contains(&first),
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn record(priority: u16, weight: u16, host: &str) -> Service {
        Service { priority, weight, host: host.to_owned(), port: 5269, is_direct_tls: false }
    }

    #[test]
    fn weights_share_the_first_place_and_a_dot_is_no_target() {
        let records =
            vec![record(9, 99, "spare"), record(1, 1, "small"), record(1, 3, "big"), record(0, 0, "")];
        let orders: Vec<_> = (0..400).map(|lot| order(records.clone(), || lot)).collect();
        assert_eq!(orders.iter().filter(|order| order[0].host == "big").count(), 300);
        assert!(orders.iter().all(|order| order.len() == 3 && order[2].host == "spare"));
    }

    #[test]
    fn only_addresses_of_the_internet_are_public() {
        let special = "0.0.0.0 10.255.0.1 100.64.0.1 100.127.255.255 127.8.0.1 169.254.7.7 172.16.0.1 172.31.255.255 \
                       192.0.0.8 192.168.1.1 198.19.0.1 224.0.0.1 255.255.255.255 :: ::1 ::10.0.0.1 ::ffff:127.0.0.1 \
                       64:ff9b::10.0.0.1 64:ff9b:1::1 2002:a00:1:: 2001::1 2001:db8::1 fd00::1 fe80::1 fec0::1 ff02::1";
        let public = "11.0.0.1 100.128.0.1 172.15.255.255 172.32.0.1 223.255.255.1 ::ffff:11.0.0.1 64:ff9b::11.0.0.1 \
                      2002:b00:1:: 2001:200::1 2a00::1";
        for (addresses, expected) in [(special, false), (public, true)] {
            for address in addresses.split_whitespace() {
                assert_eq!(is_public(address.parse().unwrap()), expected, "{address}");
            }
        }
    }

    #[test]
    fn families_take_turns() {
        let parse = |text: &str| text.split(' ').map(|ip| ip.parse().unwrap()).collect::<Vec<IpAddr>>();
        assert_eq!(alternate(parse("192.0.2.1 ::2 ::3 ::4")), parse("::2 192.0.2.1 ::3 ::4"));
        assert_eq!(alternate(parse("192.0.2.1").repeat(100)).len(), MAX_ADDRESSES);
    }

    #[test]
    fn private_addresses_need_an_entry() {
        let found =
            ["10.1.0.1", "::ffff:10.1.0.2", "10.2.0.1", "::1", "11.0.0.1"].map(|ip| ip.parse().unwrap());
        let mut federation = Federation::default();
        assert_eq!(permitted(&found, &federation), [found[4]]);
        federation.private_targets.push("10.1.0.0/16".to_owned());
        assert_eq!(permitted(&found, &federation), [found[0], found[1].to_canonical(), found[4]]);
    }

    proptest! {
        #[test]
        fn the_best_priorities_are_kept_in_order(
            numbers in prop::collection::vec((0..4_u16, any::<u16>()), 0..20),
            lot in any::<u64>(),
        ) {
            let records = numbers.iter().map(|(priority, weight)| record(*priority, *weight, "a")).collect();
            let found: Vec<u16> = order(records, || lot).iter().map(|record| record.priority).collect();
            let mut expected: Vec<u16> = numbers.iter().map(|(priority, _)| *priority).collect();
            expected.sort_unstable();
            expected.truncate(MAX_RECORDS);
            prop_assert_eq!(found, expected);
        }
    }
}
