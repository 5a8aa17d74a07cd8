//! Counts the open connections of a node, in total and per address, and enforces the limits.

use std::collections::HashMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use parking_lot::Mutex;

use super::rate_limit::network;
use crate::metrics::Rejection;

/// The numbers of open connections of a node.
#[derive(Debug, Default)]
pub struct Connections {
    total: AtomicUsize,
    by_address: Mutex<HashMap<IpAddr, usize>>,
}

impl Connections {
    /// The total number of open connections.
    pub fn open(&self) -> usize {
        self.total.load(Ordering::Relaxed)
    }

    /// Counts a new connection, unless a limit is reached. The limit per address does not apply to loopback addresses, because
    /// proxies on the same machine connect from them.
    ///
    /// # Errors
    /// The limit that is reached.
    pub fn admit(
        self: &Arc<Self>,
        peer: IpAddr,
        most: usize,
        most_by_address: usize,
    ) -> Result<Admitted, Rejection> {
        let mut admitted = self.admit_without_address(most)?;
        admitted.count_for(peer, most_by_address)?;
        Ok(admitted)
    }

    /// Counts a new connection in the total only. [`Admitted::count_for`] follows when the client's address is known.
    ///
    /// # Errors
    /// The limit is reached.
    pub fn admit_without_address(self: &Arc<Self>, most: usize) -> Result<Admitted, Rejection> {
        if self.total.fetch_add(1, Ordering::Relaxed) >= most {
            self.total.fetch_sub(1, Ordering::Relaxed);
            return Err(Rejection::Limit);
        }
        Ok(Admitted { total: Total(Arc::clone(self)), _by_address: None })
    }

    /// Counts a connection for its address only. Used for clients behind a proxy, whose connection is already in the total.
    ///
    /// # Errors
    /// The limit is reached.
    pub fn admit_address(self: &Arc<Self>, peer: IpAddr, most: usize) -> Result<ByAddress, Rejection> {
        // Checked before the address is reduced to its network: the network of `::1` is not a loopback address.
        let is_loopback = peer.to_canonical().is_loopback();
        let peer = network(peer);
        let mut by_address = self.by_address.lock();
        let count = by_address.entry(peer).or_insert(0);
        if *count >= most && !is_loopback {
            return Err(Rejection::PerIpLimit);
        }
        *count += 1;
        drop(by_address);
        Ok(ByAddress { connections: Arc::clone(self), peer })
    }
}

/// A counted connection. Dropping it reduces the counts.
#[derive(Debug)]
pub struct Admitted {
    total: Total,
    _by_address: Option<ByAddress>,
}

impl Admitted {
    /// Counts the connection for the address of its client.
    ///
    /// # Errors
    /// The limit is reached.
    pub fn count_for(&mut self, peer: IpAddr, most: usize) -> Result<(), Rejection> {
        self._by_address = Some(self.total.0.admit_address(peer, most)?);
        Ok(())
    }
}

#[derive(Debug)]
struct Total(Arc<Connections>);

impl Drop for Total {
    fn drop(&mut self) {
        self.0.total.fetch_sub(1, Ordering::Relaxed);
    }
}

/// A connection that is counted for its address. Dropping it reduces the count.
#[derive(Debug)]
pub struct ByAddress {
    connections: Arc<Connections>,
    peer: IpAddr,
}

impl Drop for ByAddress {
    fn drop(&mut self) {
        let mut by_address = self.connections.by_address.lock();
        if let Some(count) = by_address.get_mut(&self.peer) {
            *count -= 1;
            if *count == 0 {
                by_address.remove(&self.peer);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn limits_hold_and_are_given_back() {
        let connections = Arc::new(Connections::default());
        let (a, b): (IpAddr, IpAddr) = ([192, 0, 2, 1].into(), [192, 0, 2, 2].into());
        let first = connections.admit(a, 3, 2).unwrap();
        let _second = connections.admit(a, 3, 2).unwrap();
        assert_eq!(connections.admit(a, 3, 2).unwrap_err(), Rejection::PerIpLimit);
        let _third = connections.admit(b, 3, 2).unwrap();
        assert_eq!(connections.admit(b, 3, 2).unwrap_err(), Rejection::Limit);
        drop(first);
        assert!(connections.admit(a, 3, 2).is_ok());
        for loopback in ["127.0.0.1", "::1", "::ffff:127.0.0.1"] {
            let loopback = loopback.parse().unwrap();
            let permits: Vec<_> = (0..3).map(|_| connections.admit_address(loopback, 2)).collect();
            assert!(permits.iter().all(Result::is_ok), "{loopback}: {permits:?}");
        }
    }
}
