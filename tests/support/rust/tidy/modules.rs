//! Rules for `server/modules/src`: each module is registered, has a `Spec`, declares its stages and has a wire script.

use std::collections::BTreeSet;

use super::{Finding, Tree};

const FOLDER: &str = "server/modules/src/";
const REGISTRY: &str = "server/modules/src/lib.rs";

/// Each module (a file or folder) has a line in `modules!`, a `Spec`, and a script `tests/wire/NAME.wire`.
pub fn registered(tree: &Tree, findings: &mut Vec<Finding>) {
    let names: BTreeSet<&str> = tree
        .rust()
        .filter_map(|(path, _)| path.strip_prefix(FOLDER))
        .filter_map(|rest| rest.split('/').next())
        .map(|name| name.trim_end_matches(".rs"))
        .filter(|name| !["lib", "testing", "tests"].contains(name))
        .collect();
    let registry = tree.text(REGISTRY).and_then(registry_of).unwrap_or_default();
    for name in names {
        let place = format!("{FOLDER}{name}");
        let own: Vec<&str> = tree
            .rust()
            .filter(|(path, _)| *path == format!("{place}.rs") || path.starts_with(&format!("{place}/")))
            .map(|(_, text)| text)
            .collect();
        if !registry.contains(name) {
            findings.push(Finding::new(&place, format!("has no line in `modules!` of {REGISTRY}")));
        }
        if !own.iter().any(|text| text.contains("fn spec(")) {
            findings.push(Finding::new(&place, "has no `fn spec`"));
        }
        for (method, stage) in STAGES {
            if own.iter().any(|text| text.contains(method)) && !own.iter().any(|text| text.contains(stage)) {
                findings.push(Finding::new(&place, format!("has `{method}`, but `stages` lacks `{stage}`")));
            }
        }
        let script = format!("tests/wire/{name}.wire");
        if tree.text(&script).is_none() {
            findings.push(Finding::new(&place, format!("has no wire script {script}")));
        }
    }
}

/// The methods of a module that are only called if it declares the stage.
const STAGES: [(&str, &str); 3] = [
    ("fn preprocess(&self", "Stage::Preprocess"),
    ("fn postprocess(&self", "Stage::Postprocess"),
    ("fn filter(&self", "Stage::Filter"),
];

/// The names in `modules! { .. }`. This macro creates `mod` and `REGISTRY`.
fn registry_of(text: &str) -> Option<BTreeSet<&str>> {
    let (_, rest) = text.split_once("\nmodules! {\n")?;
    let (list, _) = rest.split_once("\n}")?;
    let lines = list.lines().map(str::trim).filter(|line| !line.starts_with("//"));
    Some(lines.filter_map(|line| line.trim_start_matches("pub ").split([':', ',']).next()).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn found(files: &[(&str, &str)]) -> Vec<String> {
        let mut findings = Vec::new();
        registered(&Tree::of(files), &mut findings);
        findings.into_iter().map(|finding| finding.what).collect()
    }

    const ONE: &str = "//! Modules.\n\nmodules! {\n    // First.\n    ping,\n}\n";

    #[test]
    fn a_whole_module_is_in_order() {
        let files =
            [(REGISTRY, ONE), ("server/modules/src/ping.rs", "fn spec()"), ("tests/wire/ping.wire", "")];
        assert!(found(&files).is_empty());
    }

    #[test]
    fn each_missing_part_is_named() {
        let files = [(REGISTRY, ONE), ("server/modules/src/time.rs", "")];
        assert_eq!(found(&files).len(), 3);
    }

    #[test]
    fn a_folder_is_one_module() {
        let files = [
            (REGISTRY, "\nmodules! {\n    pub presence,\n}\n"),
            ("server/modules/src/presence/mod.rs", "fn spec()"),
            ("server/modules/src/presence/probe.rs", ""),
            ("tests/wire/presence.wire", ""),
        ];
        assert!(found(&files).is_empty());
    }
}
