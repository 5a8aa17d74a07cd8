//! Async code does not wait for files: a slow disk or mount would stall everything else on its thread.
//!
//! The rule reads the indentation. It finds a known blocking call directly in an async function or block, but not one in a closure,
//! which `spawn_blocking` usually runs, or in a plain function that async code calls.

use super::checks::without_comment;
use super::table::CODE;
use super::{Finding, Tree};

/// Calls that read or write files.
const BLOCKING: &[&str] = &[
    "std::fs::",
    "File::open(",
    "File::create(",
    "OpenOptions::new(",
    "statvfs(",
    ".exists()",
    "read_text(",
    "read_secret(",
    "read_pem(",
    "Config::load(",
    "HttpClient::new(",
    "HttpClient::with_http2(",
    "thread::sleep(",
];
/// Test code, and commands, which serve nobody else.
const EXEMPT: &[&str] = &["tests", "testing.rs", "server/src/cli/", "server/moving/", "server/transfer/"];
const CLOSURES: &[&str] = &["move |", "(|", ", |", "= |"];

/// Finds blocking calls in async code. An `allowed` row has a path, a part of the line, and a reason.
pub fn blocking_calls(tree: &Tree, allowed: &[(&str, &str, &str)], findings: &mut Vec<Finding>) {
    for (path, text) in tree.rust() {
        if !CODE.iter().any(|folder| path.starts_with(folder)) || has_any(path, EXEMPT) {
            continue;
        }

        let code: Vec<&str> =
            text.lines().take_while(|line| !line.ends_with("mod tests {")).map(without_comment).collect();
        let imports_std_fs =
            code.iter().any(|line| *line == "use std::fs;" || line.starts_with("use std::fs::{self"));

        for (index, line) in code.iter().enumerate() {
            let blocks = has_any(line, BLOCKING) || (imports_std_fs && line.contains("fs::"));
            let is_allowed = allowed.iter().any(|(file, part, _)| *file == path && line.contains(part));
            if blocks && !line.contains(".await") && !is_allowed && is_async(&code[..=index]) {
                let what = "this call blocks the thread of async code: use `spawn_blocking` or `tokio::fs`";
                findings.push(Finding::new(format!("{path}:{}", index + 1), what));
            }
        }
    }
}

/// Whether the innermost function, closure or async block around the last line is async.
fn is_async(code: &[&str]) -> bool {
    let mut depth = usize::MAX;
    for line in code.iter().rev() {
        let statement = line.trim_start();
        let indent = line.len() - statement.len();
        // The end of a long signature has the indentation of its beginning.
        let is_continuation = statement.starts_with([')', '{']) || statement == "where";
        if statement.is_empty() || is_continuation || indent >= depth {
            continue;
        }
        depth = indent;

        if has_any(statement, &["async fn ", "async move {", "async {", "async |"]) {
            return true;
        }
        if statement.contains("fn ") || has_any(statement, CLOSURES) {
            return false;
        }
    }
    false
}

fn has_any(text: &str, parts: &[&str]) -> bool {
    parts.iter().any(|part| text.contains(part))
}

#[cfg(test)]
mod tests {
    use super::*;

    const SOURCE: &str = "use std::fs;
async fn direct(
    path: &Path,
) {
    if is_wanted {
        fs::write(path, text);
    }
    spawn_blocking(move || {
        fs::write(path, text);
    });
    read_text(excused);
}
fn plain() {
    read_text(path);
    spawn(async move {
        read_text(path);
    });
}";

    #[test]
    fn only_calls_that_async_code_runs_itself_are_found() {
        let path = "server/node/src/a.rs";
        let mut findings = Vec::new();
        blocking_calls(&Tree::of(&[(path, SOURCE)]), &[(path, "excused", "")], &mut findings);

        let places: Vec<String> = findings.into_iter().map(|finding| finding.place).collect();
        assert_eq!(places, [format!("{path}:6"), format!("{path}:16")]);
    }
}
