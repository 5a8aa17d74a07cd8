//! Integration tests wait for metrics and log lines, because a node may update them after it has responded.
//!
//! The check reads single lines, so it finds the usual form of the mistake, but not a value that passes through a variable.

use super::{Finding, Tree};

/// Expressions that read a metric or the log once, in Rust and in Python.
const READS: &[&str] = &[".metric(", ".metrics()", "metrics.contains(", ".log().contains(", "node.log "];
/// An assertion of absence or of an upper bound has nothing to wait for.
const ABSENCE: &[&str] = &["(!", " not ", " < ", " <= "];

/// Finds assertions that expect a metric or a log line without waiting for it.
pub fn unawaited_reads(tree: &Tree, findings: &mut Vec<Finding>) {
    for (path, text) in tree.files().filter(|(path, _)| path.starts_with("tests/integration/")) {
        for (index, _) in text.lines().enumerate().filter(|(_, line)| is_racy(line)) {
            let what = "metrics and logs can lag behind a response: use `until_metric` or `until_logged`";
            findings.push(Finding::new(format!("{path}:{}", index + 1), what));
        }
    }
}

fn is_racy(line: &str) -> bool {
    if !line.trim_start().starts_with("assert") {
        return false;
    }
    let outside_strings = line.split('"').step_by(2).collect::<String>() + " ";
    // In Python, the log may be the message of the assertion.
    let code = outside_strings.trim_end_matches(", node.log ");
    let has = |parts: &[&str]| parts.iter().any(|part| code.contains(part));
    has(READS) && !has(ABSENCE)
}

#[cfg(test)]
mod tests {
    use super::is_racy;

    #[test]
    fn only_absence_may_be_asserted_without_waiting() {
        assert!(is_racy("    assert_eq!(north.metric(SENT).await, 4.0);"));
        assert!(is_racy("    assert \"is not bound\" in node.log"));
        assert!(!is_racy("    assert PASSWORD not in node.log"));
        assert!(!is_racy("    assert done, node.log"));
        assert!(!is_racy("    assert!(!node.log().contains(SECRET));"));
        assert!(!is_racy("    before = node.metric(PAUSES)"));
    }
}
