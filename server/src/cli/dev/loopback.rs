//! Assigns loopback addresses and ports to the nodes of `althing dev`.

use std::io::ErrorKind;
use std::net::{Ipv4Addr, TcpListener};

use anyhow::Context;

use super::MAX_NODES;

/// The distance between the ports of two nodes that share an address. The web chat's demo recognizes the nodes by it.
const PORT_STEP: usize = 100;

/// The addressing scheme of development nodes. The first node has the same addresses in both schemes.
#[derive(Debug, Clone, Copy)]
pub(super) enum Loopback {
    /// Node i listens on 127.0.0.(i+1).
    Addresses,
    /// All nodes listen on 127.0.0.1, and node i adds 100 * i to each port.
    Ports,
}

impl Loopback {
    /// Linux has all of 127.0.0.0/8, but macOS has only 127.0.0.1. The result does not depend on `--nodes`, so that a cluster
    /// keeps its addresses when it grows.
    pub(super) fn detect() -> Self {
        let is_missing = |last: u8| {
            TcpListener::bind((Ipv4Addr::new(127, 0, 0, last), 0))
                .is_err_and(|error| error.kind() == ErrorKind::AddrNotAvailable)
        };
        if (1..=u8::MAX).take(MAX_NODES).any(is_missing) { Loopback::Ports } else { Loopback::Addresses }
    }

    /// Where node `index` listens for the service whose usual port is `port`.
    pub(super) fn address(self, index: usize, port: u16) -> anyhow::Result<String> {
        Ok(match self {
            Loopback::Addresses => {
                let last = u8::try_from(index + 1)
                    .context("there are not enough loopback addresses for this many nodes")?;
                format!("{}:{port}", Ipv4Addr::new(127, 0, 0, last))
            }
            Loopback::Ports => format!("{}:{}", Ipv4Addr::LOCALHOST, usize::from(port) + index * PORT_STEP),
        })
    }
}
