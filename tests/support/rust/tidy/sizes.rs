//! Limits the size of a crate. Tests do not count, so that adding one never forces code into another crate.

use super::{Finding, Tree};

const TEST_ONLY: [&str; 2] = ["#[cfg(test)]", "#[cfg(any(test, feature = \"testing\"))]"];

/// A formatted file without its test modules.
#[derive(Default)]
struct Source {
    /// Its path without `.rs` or `/mod.rs`, and with a final slash: the folder of its submodules.
    module: String,
    product_lines: usize,
    /// The same paths for the test modules that it declares.
    test_modules: Vec<String>,
}

impl Source {
    fn parse(path: &str, text: &str) -> Source {
        let stem = ["/mod.rs", "/lib.rs", "/main.rs", ".rs"].iter().find_map(|end| path.strip_suffix(end));
        let mut source = Source { module: format!("{}/", stem.unwrap_or(path)), ..Source::default() };
        let mut lines = text.lines();
        while let Some(line) = lines.next() {
            if !TEST_ONLY.contains(&line) {
                source.product_lines += 1;
                continue;
            }
            let item = lines.find(|line| !line.starts_with(['#', '/'])).unwrap_or_default();
            if item.ends_with('{') {
                lines.find(|line| line.starts_with('}'));
            } else if let Some((_, name)) = item.trim_end_matches(';').split_once("mod ") {
                source.test_modules.push(format!("{}{name}/", source.module));
            }
        }
        source
    }
}

fn product_lines(tree: &Tree, folder: &str) -> usize {
    let files = tree.rust().filter(|(path, _)| path.starts_with(folder));
    let sources: Vec<Source> = files.map(|(path, text)| Source::parse(path, text)).collect();
    let tests: Vec<&String> = sources.iter().flat_map(|source| &source.test_modules).collect();
    let product = sources.iter().filter(|source| !tests.iter().any(|test| source.module.starts_with(*test)));
    product.map(|source| source.product_lines).sum()
}

/// No crate in `folders` has more than `max_lines` lines outside its tests.
pub fn crate_sizes(tree: &Tree, folders: &[&str], max_lines: usize, findings: &mut Vec<Finding>) {
    for folder in folders {
        let lines = product_lines(tree, folder);
        if lines > max_lines {
            let what = format!("has {lines} lines without its tests, above {max_lines}: split the crate");
            findings.push(Finding::new(*folder, what));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_crate_is_measured_with_all_its_files() {
        let tree = Tree::of(&[("a/x.rs", "1\n2\n"), ("a/y.rs", "3\n"), ("b/x.rs", "1\n2\n")]);
        let mut findings = Vec::new();
        crate_sizes(&tree, &["a/", "b/"], 2, &mut findings);
        assert_eq!(findings.iter().map(|finding| finding.place.as_str()).collect::<Vec<_>>(), ["a/"]);
    }

    #[test]
    fn test_modules_do_not_count_whatever_their_names() {
        let tree = Tree::of(&[
            ("a/lib.rs", "1\n#[cfg(test)]\npub(crate) mod fake;\n"),
            ("a/fake/mod.rs", "test\n"),
            ("a/fake/more.rs", "test\n"),
            ("a/fakery.rs", "2\n#[cfg(test)]\nmod samples;\n"),
            ("a/fakery/samples.rs", "test\n"),
            ("a/testing.rs", "3\n#[cfg(test)]\nmod first {\n    fn test() {\n    }\n}\n4\n"),
        ]);
        assert_eq!(product_lines(&tree, "a/"), 4);
    }
}
