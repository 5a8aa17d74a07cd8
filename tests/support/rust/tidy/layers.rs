//! The layers inside a crate: a module may use only its own layer and those before it.

use super::imports::{Module, is_within, modules};
use super::{Finding, Tree};

/// Each import below `folder` refers to the same or an earlier layer in `order`. Tests can use all layers.
pub fn layers(tree: &Tree, folder: &str, order: &[&[&str]], findings: &mut Vec<Finding>) {
    for Module { file, name, imports } in
        modules(tree, folder).into_iter().filter(|module| !module.name.is_empty())
    {
        let Some(own) = layer_of(&name, order) else {
            findings.push(Finding::new(file, "its folder is in no layer of `LAYERS`"));
            continue;
        };
        for (line, used) in imports {
            if layer_of(&used, order).is_some_and(|layer| layer > own) {
                let what = format!("`{name}` may not use `{used}`: layers use only those before them");
                findings.push(Finding::new(format!("{file}:{line}"), what));
            }
        }
    }
}

/// The position of the first layer that lists `path` or a module around it.
fn layer_of(path: &str, order: &[&[&str]]) -> Option<usize> {
    order.iter().position(|layer| layer.iter().any(|module| is_within(path, module)))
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
