//! The layers inside a crate: a module may use only its own layer and those before it.

use super::checks::without_comment;
use super::{Finding, Tree};

/// Each import below `folder` refers to the same or an earlier layer in `order`. Tests can use all layers.
pub fn layers(tree: &Tree, folder: &str, order: &[&[&str]], findings: &mut Vec<Finding>) {
    for (path, text) in tree.rust() {
        let Some(file) = path.strip_prefix(folder) else { continue };
        if file == "lib.rs"
            || file.contains("tests/")
            || file.ends_with("tests.rs")
            || file.ends_with("testing.rs")
        {
            continue;
        }
        let module = file.trim_end_matches(".rs").trim_end_matches("/mod").replace('/', "::");
        let Some(own) = layer_of(&module, order) else {
            findings.push(Finding::new(path, "its folder is in no layer of `LAYERS`"));
            continue;
        };
        let code = text.split("#[cfg(test)]\nmod ").next().unwrap_or_default();
        for (index, line) in code.lines().enumerate() {
            for used in used_paths(without_comment(line), &module) {
                if layer_of(&used, order).is_some_and(|layer| layer > own) {
                    let what = format!("`{module}` may not use `{used}`: layers use only those before them");
                    findings.push(Finding::new(format!("{path}:{}", index + 1), what));
                }
            }
        }
    }
}

/// The position of the first layer that lists `path` or a module around it.
fn layer_of(path: &str, order: &[&[&str]]) -> Option<usize> {
    let contains = |module: &&str| {
        path.strip_prefix(module).is_some_and(|rest| rest.is_empty() || rest.starts_with("::"))
    };
    order.iter().position(|layer| layer.iter().any(contains))
}

/// The paths from the root of the crate that follow `crate::` or `super::` in a line of `module`.
fn used_paths(line: &str, module: &str) -> Vec<String> {
    let is_in_path = |c: char| c.is_alphanumeric() || c == '_' || c == ':';
    let path_at =
        |text: &str| text.trim_start().split(|c| !is_in_path(c)).next().unwrap_or_default().to_owned();
    let parent = module.rsplit_once("::").map_or(String::new(), |(parent, _)| format!("{parent}::"));
    let mut used = Vec::new();
    for (keyword, base) in [("crate::", ""), ("super::", parent.as_str())] {
        for rest in line.split(keyword).skip(1).filter(|rest| !rest.is_empty()) {
            let path = path_at(rest);
            match rest[path.len()..].strip_prefix('{') {
                Some(group) => {
                    let names = group.split('}').next().unwrap_or_default().split(',');
                    used.extend(names.map(|name| format!("{base}{path}{}", path_at(name))));
                }
                None => used.push(format!("{base}{path}")),
            }
        }
    }
    used
}

#[cfg(test)]
mod tests {
    use super::*;

    fn places(files: &[(&str, &str)]) -> Vec<String> {
        let mut findings = Vec::new();
        layers(
            &Tree::of(files),
            "src/",
            &[&["core", "session::state"], &["session"], &["net"]],
            &mut findings,
        );
        findings.into_iter().map(|finding| finding.place).collect()
    }

    #[test]
    fn a_layer_uses_only_those_before_it() {
        let below = "//! A.\nuse crate::core::context;\nuse crate::session::actor;\n";
        assert!(places(&[("src/net/a.rs", below)]).is_empty());
        assert_eq!(places(&[("src/core/a.rs", below)]), ["src/core/a.rs:3"]);
        let group = "use crate::{core, net};\n";
        assert_eq!(places(&[("src/session/a.rs", group)]), ["src/session/a.rs:1"]);
        let inline = "fn a() { crate::net::b() } // crate::net\n// crate::net\n";
        assert_eq!(places(&[("src/core/a.rs", inline)]), ["src/core/a.rs:1"]);
    }

    #[test]
    fn a_part_of_a_folder_can_be_in_an_earlier_layer() {
        assert!(places(&[("src/core/a.rs", "use crate::session::state::A;")]).is_empty());
        assert_eq!(places(&[("src/core/a.rs", "use crate::session::{state, actor};")]).len(), 1);
        assert_eq!(places(&[("src/session/state.rs", "use super::actor;")]).len(), 1);
    }

    #[test]
    fn tests_may_use_everything_and_each_folder_is_a_layer() {
        let test = "#[cfg(test)]\nmod tests {\n    use crate::net::a;\n}\n";
        assert!(places(&[("src/core/a.rs", test), ("src/core/tests.rs", "crate::net")]).is_empty());
        assert_eq!(places(&[("src/other/a.rs", "")]), ["src/other/a.rs"]);
    }
}
