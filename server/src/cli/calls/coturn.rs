//! PURE: the text of coturn's configuration file, and whether somebody has edited such a file.

use std::net::Ipv4Addr;

use ipnet::IpNet;

use althing_net::servers::targets::SPECIAL_V4;

use super::network::{Addresses, Nat};

/// The file that Debian's service reads.
pub(super) const DEBIAN_FILE: &str = "/etc/turnserver.conf";
/// The port for STUN and TURN (RFC 8489 §8.1).
pub(super) const PORT: u16 = 3478;
/// The first and last UDP port for relays (RFC 8656 §7.2).
pub(super) const RELAY_PORTS: [u16; 2] = [49152, 65535];

/// Begins the first line, which ends with the checksum of the other lines.
const SIGNATURE: &str =
    "# Written by `althing calls setup`, which does not replace this file once it is edited. ";

/// Everything outside 2000::/3, and the prefixes that lead to IPv4 addresses: compatible, mapped, NAT64, Teredo and 6to4.
///
/// coturn 4.6 compares each byte of an IPv6 address separately, so a range must hold for every byte. A range that begins
/// at `::` would also cover all of IPv4; coturn itself refuses `::` and `::1`.
const DENIED_V6: [&str; 8] = [
    "::100:0-::ffff:ffff",
    "::ffff:0:0-::ffff:ffff:ffff",
    "64:ff9b::-64:ff9b:1:ffff:ffff:ffff:ffff:ffff",
    "100::-1fff:ffff:ffff:ffff:ffff:ffff:ffff:ffff",
    "2001::-2001:1ff:ffff:ffff:ffff:ffff:ffff:ffff",
    "2002::-2002:ffff:ffff:ffff:ffff:ffff:ffff:ffff",
    "3fff::-3fff:fff:ffff:ffff:ffff:ffff:ffff:ffff",
    "4000::-ffff:ffff:ffff:ffff:ffff:ffff:ffff:ffff",
];

/// The whole file.
pub(super) fn configuration(realm: &str, secret: &str, addresses: &Addresses) -> String {
    let [first_port, last_port] = RELAY_PORTS;
    let nat = addresses.nat.map_or_default(|Nat { public, private }| {
        format!("# This machine is behind NAT.\nexternal-ip={public}/{private}\n")
    });
    let range = |network: IpNet| format!("{}-{}", network.network(), network.broadcast());
    let special = SPECIAL_V4.iter().copied().map(IpNet::V4).map(range);
    let neighbours = addresses.ipv6_networks().into_iter().map(range);
    let ranges = special.chain(DENIED_V6.map(str::to_owned)).chain(neighbours);
    let denied: String = ranges.map(|range| format!("denied-peer-ip={range}\n")).collect();
    let allowed: String = addresses.relays.iter().map(|ip| format!("allowed-peer-ip={ip}\n")).collect();
    let settings = format!(
        "
listening-port={PORT}
min-port={first_port}
max-port={last_port}
{nat}no-tls
no-dtls
no-cli
syslog

# Althing derives each user's credentials from the same secret.
realm={realm}
use-auth-secret
static-auth-secret={secret}
# One account cannot take all ports. A call can need a dozen relays, which may linger for ten minutes.
user-quota=200

# Small responses make the server less useful for amplification attacks.
no-rfc5780
no-stun-backward-compatibility
response-origin-only-with-rfc5780
no-software-attribute

# Users must not reach loopback or private networks through the relay.
no-tcp-relay
no-multicast-peers
{denied}
# If both parties of a call use the relay, it sends to its own address.
{allowed}"
    );
    format!("{SIGNATURE}{}\n{settings}", checksum(settings.as_bytes()))
}

/// Detects edits, not forgeries. dpkg uses the same function.
fn checksum(content: &[u8]) -> String {
    format!("{:x}", md5::compute(content))
}

/// Whether [`configuration`] has made exactly this text, in any release.
pub(super) fn is_generated(text: &str) -> bool {
    let parts = text.strip_prefix(SIGNATURE).and_then(|rest| rest.split_once('\n'));
    parts.is_some_and(|(sum, settings)| sum == checksum(settings.as_bytes()))
}

/// Whether this is the file of Debian's package, according to the package's `Conffiles` field.
pub(super) fn is_packaged(content: &[u8], conffiles: &str) -> bool {
    let entry = format!(" {DEBIAN_FILE} {}", checksum(content));
    conffiles.lines().any(|line| line == entry)
}

/// The public address in a generated file.
pub(super) fn public_address(text: &str) -> Option<Ipv4Addr> {
    text.lines().find_map(|line| line.strip_prefix("external-ip=")?.split_once('/')?.0.parse().ok())
}

/// Whether coturn reads this secret back unchanged. It strips quotes, and cuts long values.
pub(super) fn can_hold(secret: &str) -> bool {
    (1..=128).contains(&secret.len())
        && !secret.starts_with('=')
        && secret.chars().all(|c| c.is_ascii_alphanumeric() || "+/=-_.".contains(c))
}
