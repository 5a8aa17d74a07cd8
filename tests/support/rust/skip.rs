//! Reports a test that cannot run on this machine.
//!
//! Rust's test harness has no such result and counts the test as passed. `tests/steps` reads the report and corrects the count.

use std::fs::File;
use std::io::Write as _;

/// Environment variable with a file to which the reports are appended. nextest does not show the output of a test that passes.
const REPORTS: &str = "ALTHING_TEST_SKIPPED";

/// Reports the current test as skipped: in the file `ALTHING_TEST_SKIPPED`, otherwise on standard error. The caller then
/// returns. `reason` says what the test needs.
pub fn skip(reason: &str) {
    let thread = std::thread::current();
    let line =
        format!("\nSKIPPED {}: {}\n", thread.name().unwrap_or("test"), reason.trim().replace('\n', " "));
    let append = |path| File::options().create(true).append(true).open(path)?.write_all(line.as_bytes());
    if !matches!(std::env::var_os(REPORTS).map(append), Some(Ok(()))) {
        // The harness hides the output of `eprintln!` unless the test fails. If standard error is closed, nobody reads the report.
        let _ = std::io::stderr().write_all(line.as_bytes());
    }
}
