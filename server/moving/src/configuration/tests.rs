//! Tests of the two syntaxes and of the limits. `test_init_from.py` tests the meaning of options.

use proptest::prelude::*;
use proptest::test_runner::RngSeed;

use super::tree::{Node, Value};
use super::*;

const EJABBERD: &str =
    "define_macro: {PORT: 5222}\nhosts: [a.test]\nacl: {admin: {user: &boss [ann]}, bad: {user: *boss}}
listen:\n  - {port: PORT, module: ejabberd_c2s}\naccess_rules: {new: {deny: bad, allow: all}}
modules:\n  mod_muc: {host: \"rooms.@HOST@\"}\n  mod_register: {access: new}\n";
const PROSODY: &str = "local name = 'a' .. \".test\" --[==[ ]] ]==]\nmodules_enabled = { [[mam]]; 'register' }
if x then repeat y() until z end\nVirtualHost (name)\narchive_expires_after = 2 * (86400 + 0)\nComponent 'r.a.test' 'muc'\n";

/// Every file has this text.
struct Same<'a>(&'a str);

impl Files for Same<'_> {
    fn read(&self, _: &Path) -> io::Result<String> {
        Ok(self.0.to_owned())
    }

    fn find(&self, pattern: &Path) -> io::Result<Vec<PathBuf>> {
        Ok(vec![pattern.to_owned()])
    }
}

fn run(name: &str, text: &str) -> Result<Translation, Unreadable> {
    translate(Path::new(name), &Same(text))
}

fn file() -> Place {
    Place { file: "file".into(), line: 0 }
}

fn to_json(node: &Node) -> serde_json::Value {
    match &node.value {
        Value::Text(text) => text.as_str().into(),
        Value::Table(children) => children.iter().map(to_json).collect(),
        Value::Code => serde_json::Value::Null,
    }
}

fn values() -> impl Strategy<Value = serde_json::Value> {
    let text = "[a-cé🎉\"'\\\\\n\t#: -]{0,8}".prop_map(serde_json::Value::from);
    text.prop_recursive(4, 24, 4, |inner| {
        proptest::collection::vec(inner, 0..4).prop_map(serde_json::Value::from)
    })
}

proptest! {
    #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn values_are_read_unchanged(value in values()) {
        let root = yaml::parse(&format!("a: {value}"), &file(), &mut Budget::default()).unwrap();
        prop_assert_eq!(&to_json(root.get("a").unwrap()), &value);
        let text = format!("a = {value}").replace('[', "{").replace(']', "}");
        let statements = lua::parse(&text, &file(), &mut Budget::default()).unwrap();
        prop_assert!(matches!(&statements[..], [lua::Statement::Set(node)] if to_json(node) == value));
    }

    #[test]
    fn damage_gives_a_result_or_names_the_file(at in 0..300_usize, length in 0..300_usize, junk in "[ -~é\n]{0,3}") {
        for (name, text) in [("a.yml", EJABBERD), ("a.lua", PROSODY)] {
            let (start, end) = (at.min(text.len()), (at + length).min(text.len()));
            match run(name, &[&text[..start], &junk, &text[end..]].concat()) {
                Ok(translation) => prop_assert!(!translation.domains.is_empty()),
                Err(error) => prop_assert!(error.to_string().starts_with(name)),
            }
        }
    }
}

#[test]
fn macros_aliases_and_variables_are_resolved() {
    let settings = run("a.yml", EJABBERD).unwrap().settings;
    assert_eq!(settings["listen.c2s"].to_string(), r#"["0.0.0.0:5222"]"#);
    assert_eq!(settings["registration.reserved_names"].to_string(), r#"["ann"]"#);
    assert_eq!(run("a.lua", PROSODY).unwrap().domains, ["a.test"]);
}

#[test]
fn limits_end_what_would_grow_without_bound() {
    let doubled = |line: fn(usize) -> String| (1..60).map(line).collect::<String>();
    let aliases = doubled(|n| format!("a{n}: &a{n} [*a{0}, *a{0}]\n", n - 1));
    let macros = doubled(|n| format!("  M{n}: [M{0}, M{0}]\n", n - 1));
    for (name, text, cause) in [
        ("a.yml", format!("a0: &a0 x\n{aliases}"), "expand to more than"),
        ("a.yml", format!("define_macro:\n{macros}"), "macros are too large"),
        ("a.yml", "define_macro: {A: B, B: A}".to_owned(), "refer to each other"),
        ("a.yml", "- ".repeat(10_000), "nested more than"),
        ("a.yml", "include_config_file: a.yml".to_owned(), "cycle"),
        ("a.lua", format!("local a = 'x'\n{}", "a = a .. a\n".repeat(60)), "expand to more than"),
        ("a.lua", format!("a = {}", "{(-".repeat(10_000)), "nested more than"),
        ("a.lua", format!("a = {}", "f[".repeat(10_000)), "nested more than"),
        ("a.lua", "Include 'a.lua'".to_owned(), "cycle"),
    ] {
        let error = run(name, &text).err().unwrap().to_string();
        assert!(error.contains(cause), "{error}");
    }
}
