//! Makes a burst of requests share one HTTP/2 connection (RFC 9113 §9.1).
//!
//! The pool learns a server's protocol only from the TLS handshake, so it opens a connection for each request that finds none. Here, the
//! requests to one origin take turns until each has a connection, which takes no time once there is one to share.

use std::collections::HashMap;
use std::future::pending;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use hyper::http::uri::Authority;
use hyper_util::client::legacy::connect::CaptureConnection;
use parking_lot::Mutex;
use tokio::time::timeout;

/// How long a connection attempt runs alone, before the next request starts another one beside it.
const ATTEMPT_DELAY: Duration = Duration::from_secs(1);
/// The number of such delays after which a request stops waiting for the attempts of others.
const MAX_DELAYS: u32 = 3;
/// The number of origins at which unused ones are forgotten.
const MAX_ORIGINS: usize = 1_024;

#[derive(Default)]
struct Origin {
    /// Held by the request that is getting its connection.
    turn: tokio::sync::Mutex<()>,
    /// Whether the last connection used HTTP/1.1. Each request then needs its own, so none waits.
    is_http1: AtomicBool,
}

impl Origin {
    fn is_http1(&self) -> bool {
        self.is_http1.load(Ordering::Relaxed)
    }

    fn record_protocol(&self, connection: &CaptureConnection) {
        if let Some(connected) = &*connection.connection_metadata() {
            self.is_http1.store(!connected.is_negotiated_h2(), Ordering::Relaxed);
        }
    }
}

/// The HTTPS origins of one pool.
pub(super) struct ConnectionGate {
    origins: Mutex<HashMap<Authority, Arc<Origin>>>,
    attempt_delay: Duration,
}

impl Default for ConnectionGate {
    fn default() -> Self {
        Self::new(ATTEMPT_DELAY)
    }
}

impl ConnectionGate {
    pub(super) fn new(attempt_delay: Duration) -> Self {
        ConnectionGate { origins: Mutex::default(), attempt_delay }
    }

    fn origin(&self, authority: Authority) -> Arc<Origin> {
        let mut origins = self.origins.lock();
        if origins.len() >= MAX_ORIGINS && !origins.contains_key(&authority) {
            origins.retain(|_, origin| Arc::strong_count(origin) > 1);
        }
        Arc::clone(origins.entry(authority).or_default())
    }

    /// Starts `request` when it is its turn, and returns its result. `connection` is the capture of that request.
    pub(super) async fn pass<T>(
        &self,
        authority: Authority,
        mut connection: CaptureConnection,
        request: impl Future<Output = T>,
    ) -> T {
        let origin = self.origin(authority);
        let mut turn = match origin.is_http1() {
            true => None,
            false => timeout(self.attempt_delay * MAX_DELAYS, origin.turn.lock()).await.ok(),
        };
        // The previous request may have found out that the origin uses HTTP/1.
        if turn.is_some() && origin.is_http1() {
            turn = None;
        }

        let end_turn = async {
            let connected = async { drop(connection.wait_for_connection_metadata().await) };
            if timeout(self.attempt_delay, connected).await.is_err() {
                drop(turn.take());
                drop(connection.wait_for_connection_metadata().await);
            }
            origin.record_protocol(&connection);
            drop(turn.take());
            pending::<!>().await
        };
        tokio::select! {
            biased;
            never = end_turn => never,
            result = request => result,
        }
    }
}

#[cfg(test)]
mod tests {
    use futures_util::future::join_all;
    use hyper::Request;
    use hyper_util::client::legacy::connect::capture_connection;
    use tokio::time::Instant;

    use super::*;

    /// The seconds after which requests to these hosts start, if no connection attempt ends.
    async fn start_times(gate: &ConnectionGate, hosts: &[&'static str]) -> Vec<u64> {
        let start = Instant::now();
        let hang = async |host: &&'static str| {
            let mut request = Request::new(());
            let attempt = async {
                let started = start.elapsed().as_secs();
                tokio::time::sleep(Duration::from_secs(60)).await;
                started
            };
            gate.pass(Authority::from_static(host), capture_connection(&mut request), attempt).await
        };
        join_all(hosts.iter().map(hang)).await
    }

    #[tokio::test(start_paused = true)]
    async fn attempts_that_hang_delay_the_others_briefly_and_other_origins_not_at_all() {
        let hosts = ["a.test", "a.test", "a.test", "a.test", "a.test", "a.test", "b.test"];
        assert_eq!(start_times(&ConnectionGate::default(), &hosts).await, [0, 1, 2, 3, 3, 3, 0]);
    }

    #[tokio::test(start_paused = true)]
    async fn requests_to_an_origin_with_http1_connect_concurrently() {
        let gate = ConnectionGate::default();
        gate.origin(Authority::from_static("a.test")).is_http1.store(true, Ordering::Relaxed);
        assert_eq!(start_times(&gate, &["a.test"; 3]).await, [0; 3]);
    }

    #[test]
    fn only_unused_origins_are_forgotten() {
        let gate = ConnectionGate::default();
        let used = gate.origin(Authority::from_static("used.test"));
        for number in 0..2 * MAX_ORIGINS {
            gate.origin(format!("{number}.test").parse().unwrap());
        }
        assert!(gate.origins.lock().len() <= MAX_ORIGINS);
        assert!(Arc::ptr_eq(&used, &gate.origin(Authority::from_static("used.test"))));
    }
}
