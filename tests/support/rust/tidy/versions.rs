//! Code asks for a `Feature` by name, so that protocol version numbers stay in one table.
//!
//! The check reads single lines, so it finds the usual forms of the mistake, but not a version that passes through a variable.

use super::checks::without_comment;
use super::table::CODE;
use super::{Finding, Tree};

/// Expressions whose value is a protocol version.
const VERSIONS: &[&str] = &[
    ".spoken()",
    ".spoken_by(",
    ".since()",
    ".required_version()",
    "log.version()",
    "metadata().version",
    "metadata().0.version",
    "VERSION_MAX",
];
const COMPARISONS: &[&str] = &[" < ", " <= ", " > ", " >= "];

/// Finds comparisons of protocol versions and constants for them, outside of tests and of the `allowed` path prefixes.
pub fn raw_comparisons(tree: &Tree, allowed: &[(&str, &str)], findings: &mut Vec<Finding>) {
    for (path, text) in tree.rust() {
        let is_product = CODE.iter().any(|folder| path.starts_with(folder)) && !path.contains("/tests");
        if !is_product || allowed.iter().any(|(prefix, _)| path.starts_with(prefix)) {
            continue;
        }
        let code = text.lines().take_while(|line| *line != "mod tests {").map(without_comment);
        for (index, _) in code.enumerate().filter(|(_, line)| is_raw(line)) {
            let what = "a raw protocol version: add a row to cluster/src/feature.rs, and call `supports`";
            findings.push(Finding::new(format!("{path}:{}", index + 1), what));
        }
    }
}

fn is_raw(line: &str) -> bool {
    let has = |parts: &[&str]| parts.iter().any(|part| line.contains(part));
    let is_constant = line.split_once(": u16 = ").is_some_and(|(name, value)| {
        (name.ends_with("VERSION") || name.ends_with("SINCE")) && value.starts_with(char::is_numeric)
    });
    is_constant || line.contains(".has_version(") || (has(VERSIONS) && has(COMPARISONS))
}

#[cfg(test)]
mod tests {
    use super::is_raw;

    #[test]
    fn versions_may_be_passed_on_but_not_compared() {
        assert!(is_raw("if node.links.spoken() < 7 {"));
        assert!(is_raw("links.spoken_by(peer) >= Feature::Notes.since()"));
        assert!(is_raw("storage.engine.has_version(7)"));
        assert!(is_raw("const NOTES_VERSION: u16 = 7;"));
        assert!(!is_raw("handed.encode(node.links.spoken_by(to))"));
        assert!(!is_raw("if now.since(last) < INTERVAL {"));
        assert!(!is_raw("pub const NOTES_VERSION: u16 = Feature::Notes.since();"));
    }
}
