//! Decides whether a host name or address means this machine.

use core::net::IpAddr;

use url::Host;

/// Whether a host is `localhost` or a loopback address, in any spelling that a URL permits. An IPv6 address needs no brackets.
///
/// Names below `localhost` do not count: only browsers are certain not to look them up in DNS.
pub fn is_loopback_host(host: &str) -> bool {
    let address = match Host::parse(host) {
        Ok(Host::Domain(name)) => return name == "localhost",
        Ok(Host::Ipv4(address)) => Ok(IpAddr::V4(address)),
        Ok(Host::Ipv6(address)) => Ok(IpAddr::V6(address)),
        Err(_) => host.parse(),
    };
    address.is_ok_and(|address| address.to_canonical().is_loopback())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_spelling_of_loopback_is_recognized() {
        for host in ["localhost", "LocalHost", "127.0.0.2", "127.1", "::1", "[::1]", "[::ffff:127.0.0.1]"] {
            assert!(is_loopback_host(host), "{host}");
        }
    }

    #[test]
    fn a_name_that_dns_resolves_is_not_loopback() {
        for host in ["127.example.org", "localhost.example.org", "db.localhost", "192.0.2.1", "[::]", ""] {
            assert!(!is_loopback_host(host), "{host}");
        }
    }
}
