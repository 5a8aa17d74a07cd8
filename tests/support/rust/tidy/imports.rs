//! The imports between the files of a crate, and their cycles.

use std::collections::{BTreeMap, BTreeSet};

use super::checks::without_comment;
use super::{Finding, Tree};

/// A source file, without its tests.
pub(super) struct Module<'a> {
    /// The path of the file.
    pub(super) file: &'a str,
    /// The path from the root of the crate, such as `session::state`. Empty for `lib.rs`.
    pub(super) name: String,
    /// The paths that begin with `crate::` or `super::`, in the form of `name`, with their line numbers.
    pub(super) imports: Vec<(usize, String)>,
}

/// The modules of the crate in `folder`.
pub(super) fn modules<'a>(tree: &'a Tree, folder: &str) -> Vec<Module<'a>> {
    let mut modules = Vec::new();
    for (file, text) in tree.rust() {
        let Some(name) = file.strip_prefix(folder).map(|name| name.trim_end_matches(".rs")) else { continue };
        if name.contains("tests/") || name.ends_with("tests") || name.ends_with("testing") {
            continue;
        }
        let name =
            if name == "lib" { String::new() } else { name.trim_end_matches("/mod").replace('/', "::") };
        modules.push(Module { file, imports: imports(&product_code(text), &name), name });
    }
    modules
}

/// Whether `path` is `module` or something in it.
pub(super) fn is_within(path: &str, module: &str) -> bool {
    module.is_empty()
        || path.strip_prefix(module).is_some_and(|rest| rest.is_empty() || rest.starts_with("::"))
}

/// The text before the inline test module, without comments.
fn product_code(text: &str) -> String {
    let lines = Vec::from_iter(text.lines().map(without_comment));
    let tests = lines
        .windows(2)
        .position(|pair| pair[0] == "#[cfg(test)]" && pair[1].contains("mod ") && pair[1].ends_with('{'));
    lines[..tests.unwrap_or(lines.len())].join("\n")
}

fn imports(code: &str, module: &str) -> Vec<(usize, String)> {
    let mut imports = Vec::new();
    for (start, _) in code.match_indices("crate::").chain(code.match_indices("super::")) {
        if !code[..start].ends_with("::") {
            let (line, mut paths) = (code[..start].matches('\n').count() + 1, Vec::new());
            read_paths(&code[start..], module.split_terminator("::").collect(), &mut paths);
            imports.extend(paths.into_iter().map(|path| (line, path)));
        }
    }
    imports
}

/// Reads a path or a tree of paths relative to `base`, and returns the text after it.
fn read_paths<'a>(text: &'a str, mut base: Vec<&'a str>, paths: &mut Vec<String>) -> &'a str {
    if let Some(mut rest) = text.strip_prefix('{') {
        loop {
            rest = rest.trim_start_matches([',', ' ', '\n']);
            if rest.is_empty() || rest.starts_with('}') {
                return rest.get(1..).unwrap_or_default();
            }
            // Also skips `as Name`.
            rest = read_paths(rest, base.clone(), paths).trim_start_matches(|c| c != ',' && c != '}');
        }
    }
    let rest = text.trim_start_matches(|c: char| c.is_alphanumeric() || c == '_');
    match &text[..text.len() - rest.len()] {
        "crate" => base.clear(),
        "super" => base.truncate(base.len().saturating_sub(1)),
        "self" | "" => {}
        name => base.push(name),
    }
    if let Some(rest) = rest.strip_prefix("::") {
        return read_paths(rest, base, paths);
    }
    paths.push(base.join("::"));
    rest
}

/// At most `max_files` files of the crate in `folder` import each other, directly or indirectly.
///
/// An import counts for the file that its path names, even if that file only re-exports the item. A module's use of its own
/// submodules does not count, since they are its parts.
pub fn cycles(tree: &Tree, folder: &str, max_files: usize, findings: &mut Vec<Finding>) {
    let modules = modules(tree, folder);
    let names = BTreeSet::from_iter(modules.iter().map(|module| module.name.as_str()));
    let mut graph = BTreeMap::new();
    for module in &modules {
        // Of the modules around a path, the innermost sorts last.
        let used =
            module.imports.iter().filter_map(|(_, path)| names.iter().rfind(|name| is_within(path, name)));
        graph.insert(
            module.name.as_str(),
            BTreeSet::from_iter(used.copied().filter(|used| !is_within(used, &module.name))),
        );
    }
    let reached = BTreeMap::from_iter(names.iter().map(|&name| (name, reachable(&graph, name))));
    for module in &modules {
        let name = module.name.as_str();
        let cycle =
            Vec::from_iter(reached[name].iter().copied().filter(|&other| reached[other].contains(name)));
        if cycle.len() > max_files && cycle[0] == name {
            let what = format!(
                "is in an import cycle of {} files, above {max_files}: move what they share into a file that imports none of them ({})",
                cycle.len(),
                cycle.join(", ")
            );
            findings.push(Finding::new(module.file, what));
        }
    }
}

fn reachable<'a>(graph: &BTreeMap<&'a str, BTreeSet<&'a str>>, start: &'a str) -> BTreeSet<&'a str> {
    let (mut seen, mut pending) = (BTreeSet::new(), vec![start]);
    while let Some(name) = pending.pop() {
        if seen.insert(name) {
            pending.extend(graph[name].iter().copied());
        }
    }
    seen
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The findings if `a` uses `b::c`, which uses `d`, which has this text.
    fn findings(last: &str, max_files: usize) -> Vec<Finding> {
        let tree = Tree::of(&[
            ("src/lib.rs", "use crate::a::A;"),
            ("src/a.rs", "use crate::{\n    Root as Other,\n    b::{B, c::*},\n};"),
            ("src/b/mod.rs", "use crate::b::c::C;"),
            ("src/b/c.rs", "#[cfg(test)]\nmod tests;\nfn c() { super::super::d::run() }"),
            ("src/d.rs", last),
        ]);
        let mut findings = Vec::new();
        cycles(&tree, "src/", max_files, &mut findings);
        findings
    }

    #[test]
    fn a_cycle_above_the_limit_is_reported_once() {
        assert!(findings("use super::a::A;", 3).is_empty());
        let found = findings("use super::a::A;", 2);
        assert!(found.len() == 1 && found[0].what.ends_with("(a, b::c, d)"), "{found:?}");
    }

    #[test]
    fn comments_and_tests_close_no_cycle() {
        assert!(findings("// crate::a\n#[cfg(test)]\nmod tests {\n    use crate::a;\n}", 1).is_empty());
    }
}
