//! Reports a test that cannot run on this machine.
//!
//! Rust's test harness has no such result and counts the test as passed. `tests/steps` reads the report and corrects the count.

use std::io::Write as _;

/// Reports the current test as skipped. The caller then returns. `reason` says what the test needs.
pub fn skip(reason: &str) {
    let thread = std::thread::current();
    let line =
        format!("\nSKIPPED {}: {}\n", thread.name().unwrap_or("test"), reason.trim().replace('\n', " "));
    // The harness hides the output of `eprintln!` unless the test fails. If standard error is closed, nobody reads the report.
    let _ = std::io::stderr().write_all(line.as_bytes());
}
