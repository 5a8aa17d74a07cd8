//! The factor by which tests stretch the fixed timeouts that a busy machine can miss.

use std::sync::LazyLock;
use std::time::Duration;

const MAX_FACTOR: u32 = 100;

/// Multiplies a timeout by `ALTHING_TEST_TIMER_FACTOR`, which only the test harnesses set.
///
/// Use it for a short wait that normally ends early, and after which the node continues with a weaker guarantee. Optimized
/// builds read the variable too, because the same tests run on them.
pub fn scaled(timeout: Duration) -> Duration {
    static FACTOR: LazyLock<u32> = LazyLock::new(|| {
        let factor = std::env::var("ALTHING_TEST_TIMER_FACTOR").ok().and_then(|text| text.parse().ok());
        factor.unwrap_or(1_u32).clamp(1, MAX_FACTOR)
    });
    // Unit tests control the time themselves.
    if cfg!(test) { timeout } else { timeout * *FACTOR }
}
