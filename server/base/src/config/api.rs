//! Section `[api]`: the HTTP API at `listen.api` and `listen.api_tls`.

use super::Config;
use super::section::section;
use super::validate::{Finding, finding};

section! {
    /// The HTTP API for applications, at `listen.api` and `listen.api_tls`. The limits apply to each node.
    Api = "api" {
        /// Whether `listen.api` may have addresses other than loopback. Keys and messages then cross the network without
        /// encryption, so set this only behind a TLS-terminating reverse proxy, or in a network that you trust.
        allow_plaintext: bool = false => Machine, Reload;
        /// Maximum number of connections. One IP address other than loopback can use up to half.
        connections: usize = 1_024, in 2..=1000000 => Kept, Reload;
        /// Rate limit per API key, in requests per second. Excess requests are delayed, or rejected with status 429 if
        /// the delay would exceed a second. 0: no limit.
        requests_per_second: u32 = 2_000, in 0..=1000000 => Kept, Reload;
    }
}

impl Config {
    pub(super) fn check_api(&self, found: &mut Vec<Finding>) {
        if self.api.allow_plaintext {
            return;
        }

        for address in self.listen.api.iter().filter(|address| !address.ip().is_loopback()) {
            found.push(finding(
                "listen.api",
                format!("{address} is reachable from other hosts without TLS"),
                "loopback addresses; use listen.api_tls for others, or set api.allow_plaintext = true",
            ));
        }
    }
}
