//! Checks that each promise in `docs/contributors/promises.md` names tests that exist.
//!
//! A promise is an item of a numbered list. Each bullet below it has a path in backticks, and then any test functions of that file.

use super::rust_tests;
use crate::tidy::Tree;

/// The page that defines the promises.
pub const PAGE: &str = "docs/contributors/promises.md";

/// The text of an item that only keeps the later numbers in place.
const UNASSIGNED: &str = "*Not assigned.*";

struct Promise<'a> {
    number: usize,
    is_assigned: bool,
    bullets: Vec<&'a str>,
}

fn parse(page: &str) -> Vec<Promise<'_>> {
    let mut promises = Vec::new();
    for line in page.lines() {
        if let Some(number) = line.split_once(". ").and_then(|(number, _)| number.parse().ok()) {
            promises.push(Promise { number, is_assigned: !line.ends_with(UNASSIGNED), bullets: Vec::new() });
        } else if let Some(promise) = promises.last_mut() {
            promise.bullets.extend(line.trim_start().strip_prefix("- "));
        }
    }
    promises
}

/// The mistakes on the page.
pub fn problems(tree: &Tree) -> Vec<String> {
    let promises = parse(tree.text(PAGE).unwrap_or_default());
    if promises.is_empty() {
        return vec!["no promises are listed".to_owned()];
    }
    let mut problems = Vec::new();
    for (position, Promise { number, is_assigned, bullets }) in (1..).zip(promises) {
        // Markdown renumbers a list, so readers would see another number than the code cites.
        if number != position {
            problems.push(format!("promise {number} is at position {position}"));
        }
        let mut names_test = false;
        for bullet in bullets {
            let mut quoted = bullet.split('`').skip(1).step_by(2);
            let path = quoted.next().unwrap_or(bullet);
            let Some(text) = tree.text(path) else {
                problems.push(format!("promise {number}: {path} does not exist"));
                continue;
            };
            for name in quoted {
                names_test = true;
                if !has_test(path, text, name) {
                    problems.push(format!("promise {number}: {path} has no test {name}"));
                }
            }
        }
        if is_assigned && !names_test {
            problems.push(format!("promise {number} names no test function"));
        }
    }
    problems
}

fn has_test(path: &str, text: &str, name: &str) -> bool {
    if path.ends_with(".py") {
        let start = format!("def {name}(");
        name.starts_with("test_")
            && text.lines().any(|line| line.trim_start_matches("async ").starts_with(&start))
    } else {
        rust_tests(text).iter().any(|test| test.name == name)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn problems_of(page: &str) -> Vec<String> {
        let rust = "#[tokio::test]\nasync fn holds() {}\nfn helper() {}";
        let python = "def test_holds(node):\ndef helper():\n# def test_old():";
        problems(&Tree::of(&[(PAGE, page), ("a.rs", rust), ("a.py", python)]))
    }

    #[test]
    fn promises_with_existing_tests_pass() {
        let page =
            "1. One `word`.\n  - `a.rs`: `holds`\n  - `a.py`, a script\n2. Two.\n  - `a.py`: `test_holds`";
        assert_eq!(problems_of(page), [""; 0]);
    }

    #[test]
    fn each_mistake_is_reported() {
        for (page, problem) in [
            ("", "no promises are listed"),
            ("1. A\n2. B\n- `a.rs`: `holds`", "promise 1 names no test function"),
            ("1. A\n- `a.rs`", "promise 1 names no test function"),
            ("2. A\n- `a.rs`: `holds`", "promise 2 is at position 1"),
            ("1. A\n- `a.rs`: `holds`\n- `b.rs`", "promise 1: b.rs does not exist"),
            ("1. A\n- `a.rs`: `holds`, `helper`", "promise 1: a.rs has no test helper"),
            ("1. A\n- `a.py`: `helper`", "promise 1: a.py has no test helper"),
            ("1. A\n- `a.py`: `test_hold`", "promise 1: a.py has no test test_hold"),
            ("1. A\n- `a.py`: `test_old`", "promise 1: a.py has no test test_old"),
        ] {
            assert_eq!(problems_of(page), [problem]);
        }
    }
}
