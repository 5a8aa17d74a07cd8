//! Files that operators write go through one reader, which handles byte order marks, UTF-16 and line endings.
//!
//! The check reads single lines, so it finds the usual calls, but not a function that is imported under another name.

use super::checks::without_comment;
use super::table::CODE;
use super::{Finding, Tree};

/// Expressions that read a file or standard input.
const READS: &[&str] = &[
    "fs::read(",
    "fs::read)",
    "fs::read;",
    "fs::read_to_string",
    "File::open",
    "read(true)",
    "pem_file",
    "stdin()",
];
/// The line decodes what it reads, or does not read at all.
const HARMLESS: &[&str] = &["decode_text", "decode_secret", "decode_pem", ".sync_all()", ".is_terminal()"];

/// Finds direct reads outside of tests. An `allowed` row has a path prefix, a part of the line, and a reason.
pub fn direct_reads(tree: &Tree, allowed: &[(&str, &str, &str)], findings: &mut Vec<Finding>) {
    for (path, text) in tree.rust() {
        if !CODE.iter().any(|folder| path.starts_with(folder)) || path.contains("/tests") {
            continue;
        }
        let code = text.lines().take_while(|line| !line.ends_with("mod tests {")).map(without_comment);
        for (index, line) in code.enumerate().filter(|(_, line)| is_direct(line)) {
            if !allowed.iter().any(|(prefix, part, _)| path.starts_with(prefix) && line.contains(part)) {
                let what = "a direct read: use `config::read_text`, `read_secret` or `read_pem`, or add a row to DIRECT_READS if no operator writes this file";
                findings.push(Finding::new(format!("{path}:{}", index + 1), what));
            }
        }
    }
}

fn is_direct(line: &str) -> bool {
    // `Cutoffs::read` and `IdentityFile::open` only end like a read.
    let mut calls = READS.iter().flat_map(|call| line.match_indices(*call));
    calls.any(|(index, _)| !line[..index].ends_with(char::is_alphabetic))
        && !HARMLESS.iter().any(|part| line.contains(part))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_read_is_decoded_or_listed() {
        let code =
            "fs::read(key)\nfs::read(state)\nfs::read(key).and_then(decode_pem)\nmod tests {\nfs::read(key)";
        let mut findings = Vec::new();
        direct_reads(&Tree::of(&[("server/src/a.rs", code)]), &[("server/", "state", "")], &mut findings);
        let places: Vec<String> = findings.into_iter().map(|finding| finding.place).collect();
        assert_eq!(places, ["server/src/a.rs:1"]);
    }
}
