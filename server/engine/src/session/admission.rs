//! Limits how many sessions start at the same time. After a restart, all clients connect at once, and the node still has to serve
//! those that are already connected.
//!
//! Only a limited number of binds run at a time. Others wait, in order. A bind keeps its permit until the session has loaded its
//! data. If too many wait (`limits.binds_waiting`), the bind is refused with `resource-constraint` (RFC 6120 §7.6.2.1), and the
//! client tries again later.
//!
//! One commit ends many binds at once. The next ones would then start together, and meet again in each later queue. So each of
//! them waits for a different time first ([`MAX_START_DELAY`]).
//!
//! Each thread interleaves small batches of connections, logins, initial presence and session teardown with other work, which
//! they would otherwise delay by several hundred milliseconds. After every 16 such steps, the thread catches up with the messages
//! and store results that other threads have sent it. A resumption gives up its place among `limits.binds_at_once` while its
//! session's node is unreachable. A bind or resumption that has been queued for more than 1 s is dropped if its client has
//! disconnected, except with BOSH.

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, AtomicUsize, Ordering};
use std::time::Duration;

use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use althing_base::metrics::Waiting;

use crate::core::context::NodeContext;

/// Binds that had to wait start within this time after they have got their permit.
const MAX_START_DELAY: Duration = Duration::from_millis(20);

/// Limits the binds of one node.
#[derive(Debug)]
pub struct Admission {
    permits: Arc<Semaphore>,
    waiting: AtomicUsize,
    waited: AtomicU32,
    most: usize,
    gauge: Waiting,
}

/// The permit of a running bind. When it is dropped, the next bind gets it.
#[derive(Debug)]
pub struct BindPermit {
    _held: OwnedSemaphorePermit,
}

/// Too many binds are waiting.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TooMany;

impl NodeContext {
    /// The limit for new sessions.
    pub fn admission(&self) -> &Admission {
        self.state()
    }
}

impl Admission {
    /// Allows `at_once` running binds and `most` waiting ones, which `gauge` counts.
    pub fn new(at_once: usize, most: usize, gauge: Waiting) -> Self {
        let permits = Arc::new(Semaphore::new(at_once));
        let waiting = 0.into();
        let waited = 0.into();
        Admission { permits, waiting, waited, most, gauge }
    }

    /// Waits for a permit.
    ///
    /// # Errors
    /// [`TooMany`], without waiting.
    pub async fn enter(&self) -> Result<BindPermit, TooMany> {
        // Usually there is a permit.
        if let Ok(permit) = Arc::clone(&self.permits).try_acquire_owned() {
            return Ok(BindPermit { _held: permit });
        }
        let _waiter = self.wait()?;
        // The semaphore is never closed.
        let permit = Arc::clone(&self.permits).acquire_owned().await.map_err(|_| TooMany)?;
        tokio::time::sleep(jitter(self.waited.fetch_add(1, Ordering::Relaxed))).await;
        Ok(BindPermit { _held: permit })
    }

    fn wait(&self) -> Result<Waiter<'_>, TooMany> {
        if self.waiting.fetch_add(1, Ordering::AcqRel) >= self.most {
            self.waiting.fetch_sub(1, Ordering::AcqRel);
            return Err(TooMany);
        }
        self.gauge.changed(0, 1);
        Ok(Waiter(self))
    }
}

/// PURE: how long the bind with this number waits after it has got its permit. Multiples of the golden ratio are distributed more
/// evenly than random numbers, for any number of binds in a row.
fn jitter(number: u32) -> Duration {
    /// 2^32 divided by the golden ratio.
    const STEP: u32 = 0x9e37_79b9;
    MAX_START_DELAY.mul_f64(f64::from(number.wrapping_mul(STEP)) / f64::from(u32::MAX))
}

/// Counts a waiting bind until it is dropped.
struct Waiter<'a>(&'a Admission);

impl Drop for Waiter<'_> {
    fn drop(&mut self) {
        self.0.waiting.fetch_sub(1, Ordering::AcqRel);
        self.0.gauge.changed(1, 0);
    }
}

#[cfg(test)]
mod tests {
    use std::time::Instant;

    use futures_util::FutureExt;
    use futures_util::future::{join, join_all};

    use super::*;

    /// P11: even if one commit frees many permits, only few binds start at the same moment.
    #[test]
    fn p11_binds_that_had_to_wait_are_spread() {
        for first in [0, 7, 1_000_000, u32::MAX - 30] {
            let waits: Vec<Duration> =
                (0..64).map(|number| jitter(u32::wrapping_add(first, number))).collect();
            for ms in 0..20 {
                let here = waits.iter().filter(|wait| wait.as_millis() == ms).count();
                assert!((1..=6).contains(&here), "{here} in millisecond {ms}: {waits:?}");
            }
            assert!(waits.iter().all(|wait| *wait <= MAX_START_DELAY), "{waits:?}");
        }
    }

    /// P11: a bind that had to wait for a permit starts some time after it was free. Others start at once.
    #[tokio::test]
    async fn p11_binds_that_get_their_permits_at_once_begin_one_after_the_other() {
        let admission = Admission::new(8, 8, Waiting::for_tests());
        let enter = || admission.enter().now_or_never().expect("there is space").unwrap();
        let held: Vec<_> = (0..8).map(|_| enter()).collect();
        let freed = Instant::now();
        let begun = join_all((0..8).map(async |_| {
            let permit = admission.enter().await.unwrap();
            (permit, freed.elapsed())
        }));
        let (begun, ()) = join(begun, async { drop(held) }).await;
        for (number, (_, after)) in begun.iter().enumerate() {
            let least = jitter(u32::try_from(number).unwrap());
            assert!(*after >= least, "{number} began after {after:?}, not {least:?}");
        }
        drop(begun);
        enter();
    }

    /// P11: if many clients connect, their binds wait in a bounded queue. Beyond its limit they are refused.
    #[tokio::test]
    async fn p11_binds_wait_their_turn_and_too_many_are_refused() {
        let admission = Admission::new(1, 2, Waiting::for_tests());
        let first = admission.enter().await.unwrap();
        let mut second = Box::pin(admission.enter());
        let mut third = Box::pin(admission.enter());
        assert!(second.as_mut().now_or_never().is_none());
        assert!(third.as_mut().now_or_never().is_none());
        assert_eq!(admission.enter().await.unwrap_err(), TooMany);
        drop(first);
        let permit = second.await.unwrap();
        assert!(third.as_mut().now_or_never().is_none(), "one at a time");
        // A bind that gives up leaves the queue.
        drop(third);
        let mut fourth = Box::pin(admission.enter());
        let mut fifth = Box::pin(admission.enter());
        assert!(fourth.as_mut().now_or_never().is_none());
        assert!(fifth.as_mut().now_or_never().is_none());
        drop(permit);
        fourth.await.unwrap();
        fifth.await.unwrap();
    }
}
