//! The failover gate: closed while the database may be failing over, so that messages wait instead of bouncing (promise 25).

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tokio::sync::Notify;

use super::error::DatabaseError;

/// The gate opens after this time even if the database is still unavailable.
const MAX_HOLD: Duration = Duration::from_mins(3);

/// After an outage, deadlines stay suspended for as long as it lasted, up to this time: queues drain, and clients reconnect.
const MAX_GRACE: Duration = Duration::from_mins(1);

/// See the module documentation. Only the writer thread closes and opens it.
#[derive(Debug, Default)]
pub struct FailoverGate {
    is_closed: AtomicBool,
    changed: Notify,
    outage: Mutex<Outage>,
}

#[derive(Debug, Default)]
struct Outage {
    since: Option<Instant>,
    grace_until: Option<Instant>,
}

impl FailoverGate {
    /// Whether messages are being held.
    pub fn is_closed(&self) -> bool {
        self.is_closed.load(Ordering::Acquire)
    }

    /// Waits until [`is_closed`](Self::is_closed) has this value.
    pub async fn wait_until(&self, is_closed: bool) {
        loop {
            let changed = self.changed.notified();
            if self.is_closed() == is_closed {
                return;
            }
            changed.await;
        }
    }

    /// Whether a deadline that passed `overdue` ago is suspended. A series of outages cannot suspend it forever.
    pub fn is_suspending(&self, overdue: Duration) -> bool {
        overdue < MAX_HOLD + MAX_GRACE
            && (self.is_closed() || self.outage.lock().grace_until.is_some_and(|end| Instant::now() < end))
    }

    /// Records a lost connection or a failed attempt to connect.
    pub(super) fn record_failure(&self, error: &DatabaseError, now: Instant) {
        use DatabaseError::{Away, NoStandby, Tls, TooManyConnections};
        let mut outage = self.outage.lock();
        // A proxy without a backend can abort the TLS handshake. The remaining errors need an operator.
        if matches!(error, Away(_) | NoStandby | Tls(_) | TooManyConnections(_)) {
            outage.since.get_or_insert(now);
        }
        let is_closed = outage.since.is_some_and(|since| now < since + MAX_HOLD);
        if self.is_closed() && !is_closed {
            tracing::warn!("the database outage is too long for a failover: messages will bounce");
        }
        self.set(is_closed);
    }

    /// Records that the database accepts writes.
    pub(super) fn record_recovery(&self, now: Instant) {
        let mut outage = self.outage.lock();
        let end = outage.since.take().map(|since| now + now.duration_since(since).min(MAX_GRACE));
        outage.grace_until = outage.grace_until.max(end);
        self.set(false);
    }

    fn set(&self, is_closed: bool) {
        if self.is_closed.swap(is_closed, Ordering::AcqRel) != is_closed {
            self.changed.notify_waiters();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_outage_closes_the_gate_for_a_limited_time() {
        let gate = FailoverGate::default();
        let start = Instant::now();
        gate.record_failure(&DatabaseError::DiskFull(String::new()), start);
        assert!(!gate.is_suspending(Duration::ZERO));
        for (seconds, is_closed) in [(0, true), (179, true), (180, false), (181, false)] {
            gate.record_failure(&DatabaseError::NoStandby, start + Duration::from_secs(seconds));
            assert_eq!((gate.is_closed(), gate.is_suspending(Duration::ZERO)), (is_closed, is_closed));
        }
        gate.record_recovery(start + MAX_HOLD * 2);
        assert!(!gate.is_closed() && gate.is_suspending(MAX_HOLD));
        gate.record_failure(&DatabaseError::NoStandby, start + MAX_HOLD * 2);
        assert!(gate.is_closed() && !gate.is_suspending(MAX_HOLD + MAX_GRACE));
    }
}
