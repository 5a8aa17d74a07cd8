//! Assigns tests to the required behaviours in `tests/lint/behaviours.txt`, which also explains how a test cites them.

use std::collections::{BTreeMap, BTreeSet};

use crate::tidy::Tree;

/// The file that defines the required behaviours.
pub const PAGE: &str = "tests/lint/behaviours.txt";

/// A required behaviour.
#[derive(Debug, Clone, Copy)]
pub struct Row<'a> {
    /// The id: a letter and a number.
    pub id: &'a str,
    /// A short description.
    pub title: &'a str,
}

/// The names of the tests by behaviour id.
pub type Named = BTreeMap<String, BTreeSet<String>>;

/// The rows of all tables on the page whose first column is `id`. A malformed id is included, and so becomes a gap.
pub fn parse(page: &str) -> Vec<Row<'_>> {
    let tables = page.split("\n| id |").skip(1);
    let lines = tables.flat_map(|table| table.lines().skip(2).map_while(|line| line.strip_prefix('|')));
    let cells = lines.map(|line| line.split_once('|').unwrap_or((line, "")));
    cells.map(|(id, title)| Row { id: id.trim(), title: title.trim_matches([' ', '|']) }).collect()
}

/// Finds the ids of behaviours in the tests of a source tree.
pub fn named(tree: &Tree) -> Named {
    let mut named = Named::new();
    for (path, text) in tree.files() {
        let found: Vec<(String, String)> = if path.ends_with(".rs") {
            of_rust(path, text)
        } else if path.ends_with(".wire") {
            of_comments(path, text)
        } else {
            continue;
        };
        for (id, test) in found {
            named.entry(id).or_default().insert(test);
        }
    }
    named
}

/// The ids of the behaviours that have no test.
pub fn gaps<'a>(rows: &[Row<'a>], named: &Named) -> Vec<&'a str> {
    rows.iter().map(|row| row.id).filter(|id| !named.contains_key(*id)).collect()
}

/// Lists all behaviours with their tests, for output.
pub fn report(rows: &[Row<'_>], named: &Named) -> String {
    let mut out = String::new();
    for row in rows {
        out.push_str(&format!("{:<4}{}\n", row.id, row.title));
        match named.get(row.id) {
            Some(tests) => tests.iter().for_each(|test| out.push_str(&format!("      {test}\n"))),
            None => out.push_str("      GAP: no test names it\n"),
        }
    }
    out
}

/// The ids in the tests of a Rust file, with the names of the tests.
fn of_rust(path: &str, text: &str) -> Vec<(String, String)> {
    let mut found = Vec::new();
    for RustTest { name, doc } in rust_tests(text) {
        let ids = name.split('_').map(str::to_uppercase).take_while(|word| is_id(word));
        found.extend(ids.chain(leading(doc)).map(|id| (id, format!("{path} {name}"))));
    }
    found
}

struct RustTest<'a> {
    name: &'a str,
    /// The first line of its doc comment.
    doc: &'a str,
}

/// The test functions of a Rust file.
fn rust_tests(text: &str) -> Vec<RustTest<'_>> {
    let (mut found, mut doc, mut is_test) = (Vec::new(), None, false);
    for line in text.lines().map(str::trim) {
        if let Some(comment) = line.strip_prefix("///") {
            doc.get_or_insert(comment.trim());
        } else if line.starts_with("#[") {
            is_test |= line.contains("test]") || line.contains("test(");
        } else if let Some(name) = function(line) {
            if is_test {
                found.push(RustTest { name, doc: doc.unwrap_or_default() });
            }
            (doc, is_test) = (None, false);
        } else if !line.starts_with("//") {
            (doc, is_test) = (None, false);
        }
    }
    found
}

/// The name of the function that begins on this line.
fn function(line: &str) -> Option<&str> {
    let rest = line.trim_prefix("async ").strip_prefix("fn ")?;
    rest.split('(').next()
}

/// The ids at the beginning of a doc comment: `S4, S8: ...`.
fn leading(line: &str) -> Vec<String> {
    let Some((ids, _)) = line.split_once(':') else { return Vec::new() };
    let ids: Vec<&str> = ids.split(", ").collect();
    if ids.iter().all(|id| is_id(id)) { ids.into_iter().map(str::to_owned).collect() } else { Vec::new() }
}

/// The ids in the comments of a wire script.
fn of_comments(path: &str, text: &str) -> Vec<(String, String)> {
    let comments = text.lines().filter_map(|line| line.trim_start().strip_prefix('#'));
    let words = comments.flat_map(|line| line.split(|c: char| !c.is_alphanumeric()));
    words.filter(|word| is_id(word)).map(|id| (id.to_owned(), path.to_owned())).collect()
}

fn is_id(word: &str) -> bool {
    let mut chars = word.chars();
    chars.next().is_some_and(|letter| "PTCISR".contains(letter))
        && !chars.as_str().is_empty()
        && chars.all(|digit| digit.is_ascii_digit())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ids(files: &[(&str, &str)]) -> Vec<String> {
        named(&Tree::of(files)).into_keys().collect()
    }

    #[test]
    fn a_test_names_its_rows_by_its_name_or_its_doc_line() {
        let code = "#[test]\nfn s4_s8_a_guard() {}\n\n/// R4 is not meant.\n#[test]\nfn other() {}\n\n\
                    /// P6, P8: order.\n/// T1 neither.\n#[actix_rt::test]\nasync fn in_order() {}\n";
        assert_eq!(ids(&[("server/src/a.rs", code)]), ["P6", "P8", "S4", "S8"]);
    }

    #[test]
    fn what_is_no_test_names_nothing() {
        let code = "/// P6: a rule.\nfn rule() {}\nfn s4_helper() {}\n// I1: here\n";
        assert!(ids(&[("server/src/a.rs", code), ("A.md", "P6")]).is_empty());
    }

    #[test]
    fn a_wire_script_names_rows_in_its_comments() {
        let script = "# R15, its cases; I4.\nalice sends:\n    <iq id='P6'/>\n";
        assert_eq!(ids(&[("tests/wire/a.wire", script)]), ["I4", "R15"]);
    }

    #[test]
    fn a_row_that_no_test_names_is_a_gap() {
        let rows = parse(
            "| a | b |\n\n| id | x |\n|---|---|\n| P5 | one |\n| P6 | two |\n| p 7 | three |\n\n| c | d |",
        );
        let named = named(&Tree::of(&[("tests/wire/a.wire", "# P5")]));
        assert_eq!(gaps(&rows, &named), ["P6", "p 7"]);
        assert!(report(&rows, &named).contains("P6  two\n      GAP"));
    }
}
