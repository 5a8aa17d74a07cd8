//! Deadlines. All tests have a deadline for each wait, and wait for conditions instead of sleeping.

use std::fmt::Debug;
use std::future::Future;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};

use crate::node::POLL;

/// The variable that stretches the short fixed timeouts of a node.
pub const TIMER_FACTOR: &str = "ALTHING_TEST_TIMER_FACTOR";

/// Maximum time for one step of a test, for example a stanza, a handshake or an answer. It is so long that only missing
/// events reach it, also on a busy machine. `ALTHING_TEST_DEADLINE_S` (seconds) changes it, to see failures sooner.
pub fn step() -> Duration {
    let seconds = std::env::var("ALTHING_TEST_DEADLINE_S").ok().and_then(|text| text.parse().ok());
    Duration::from_secs(seconds.unwrap_or(60))
}

/// Runs `future` for at most one [`step`].
///
/// # Errors
/// The future fails, or does not complete in time.
pub async fn within<T>(what: &str, future: impl Future<Output = Result<T>>) -> Result<T> {
    within_time(step(), what, future).await
}

/// Runs `future` for at most `limit`.
///
/// # Errors
/// The future fails, or does not complete in time.
pub async fn within_time<T>(
    limit: Duration,
    what: &str,
    future: impl Future<Output = Result<T>>,
) -> Result<T> {
    tokio::time::timeout(limit, future).await.with_context(|| format!("{what}: not within {limit:?}"))?
}

/// Sleeps between two polls of a wait that started at `began`. The pause grows with the wait, because each poll costs a debug
/// build milliseconds of CPU time.
pub async fn pause(began: Instant) {
    tokio::time::sleep((POLL + began.elapsed() / 20).min(POLL * 10)).await;
}

/// Polls `observe` until its value is the expected one, and returns that value.
///
/// A response orders only the events of its own stream. Use this function for everything else: metrics, logs and the state
/// of other nodes can all lag behind it.
///
/// # Errors
/// `observe` fails, or one [`step`] passes. The error shows the last value.
pub async fn eventually<T: Debug, F: Future<Output = Result<T>>>(
    what: &str,
    observe: impl Fn() -> F,
    is_expected: impl Fn(&T) -> bool,
) -> Result<T> {
    let (began, mut last) = (Instant::now(), None);
    let polling = Box::pin(async {
        loop {
            let value = observe().await?;
            if is_expected(&value) {
                return Ok(value);
            }
            last = Some(value);
            pause(began).await;
        }
    });
    let result = within(what, polling).await;
    result.with_context(|| format!("{what}: the last value was {last:?}"))
}

/// A number that can be changed by an environment variable, for long runs that are started manually.
pub fn number(variable: &str, usual: usize) -> usize {
    std::env::var(variable).ok().and_then(|text| text.parse().ok()).unwrap_or(usual)
}

/// The size of an expensive test: `full` with `ALTHING_TEST_SIZE=full`, which `make test-all` sets.
pub fn sized(usual: usize, full: usize) -> usize {
    if std::env::var("ALTHING_TEST_SIZE").is_ok_and(|size| size == "full") { full } else { usual }
}
