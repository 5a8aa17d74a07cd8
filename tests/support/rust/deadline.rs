//! Deadlines. All tests have a deadline for each wait, and wait for conditions instead of sleeping.

use std::future::Future;
use std::time::Duration;

use anyhow::{Context, Result};

/// Maximum time for one step of a test, for example a stanza, a handshake or an answer. It is so long that only missing
/// events reach it, also on a busy machine. `ALTHING_TEST_DEADLINE_S` (seconds) changes it, to see failures sooner.
#[must_use]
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

/// A number that can be changed by an environment variable, for long runs that are started manually.
#[must_use]
pub fn number(variable: &str, usual: usize) -> usize {
    std::env::var(variable).ok().and_then(|text| text.parse().ok()).unwrap_or(usual)
}
