//! Reads the layers: the TOML file and the environment.

use std::collections::BTreeSet;
use std::io::ErrorKind;
use std::path::Path;

use figment::providers::Serialized;
use figment::value::{Dict, Map, Value};
use figment::{Figment, Metadata, Profile, Provider, Source};

use super::error::{ConfigError, Problem};
use super::section::{Key, Kind};
use super::{Config, SECTIONS, find_key, find_section, read_text, syntax};

/// Every environment variable with this beginning is part of the configuration.
pub const ENV_PREFIX: &str = "ALTHING__";

/// Reads `file` and `variables` over the defaults. The figment knows where each value came from.
pub(super) fn read(
    file: &Path,
    variables: impl IntoIterator<Item = (String, String)>,
) -> Result<(Config, Figment), ConfigError> {
    let table = read_table(file)?;
    let variables = Variables::from(variables);

    let mut problems = unknown_in_file(file, &table);
    problems.extend(variables.unknown());
    if !problems.is_empty() {
        return Err(ConfigError::new(problems));
    }

    let explicit_keys = explicit_keys(&table, &variables);
    let defaults = Serialized::defaults(Config::default());
    let figment = Figment::from(defaults).merge(ParsedFile { path: file, table }).merge(variables);
    // `Figment::extract` would compile each struct several times, for special types that the configuration does not use.
    let failed = |error| ConfigError::new(vec![problem(&figment, &error)]);
    let config = figment.find_value("").map_err(failed)?.deserialize().map_err(failed)?;
    Ok((Config { explicit_keys, ..config }, figment))
}

/// The keys that either layer sets, as `section.key`.
fn explicit_keys(file: &toml::Table, variables: &Variables) -> BTreeSet<String> {
    let mut keys = BTreeSet::new();
    for (section, value) in file {
        for (key, _) in value.as_table().into_iter().flatten() {
            keys.insert(format!("{section}.{key}"));
        }
    }
    for Variable { section, key, .. } in &variables.0 {
        keys.insert(format!("{section}.{key}"));
    }
    keys
}

/// A configuration file as a layer. figment's own provider would read the file again, with a second TOML parser.
struct ParsedFile<'a> {
    path: &'a Path,
    table: toml::Table,
}

impl Provider for ParsedFile<'_> {
    fn metadata(&self) -> Metadata {
        Metadata::from("TOML file", self.path)
    }

    fn data(&self) -> Result<Map<Profile, Dict>, figment::Error> {
        Serialized::defaults(&self.table).data()
    }
}

/// The content of a configuration file. An error does not quote its line, which may have a secret.
pub(super) fn read_table(file: &Path) -> Result<toml::Table, ConfigError> {
    let text = read_file(file)?;
    text.parse().map_err(|error: toml::de::Error| {
        let what = format!("is not TOML: {}", syntax::explain(&text, &error));
        ConfigError::in_source(file.display().to_string(), what)
    })
}

/// The text of a configuration file.
pub(super) fn read_file(file: &Path) -> Result<String, ConfigError> {
    read_text(file).map_err(|error| {
        let what = match error.kind() {
            ErrorKind::NotFound => {
                "does not exist: name the configuration with --config FILE or the variable \
                 ALTHING_CONFIG, or write one with `althing init DOMAIN`; `althing reference single` prints an example"
                    .to_owned()
            }
            _ => format!("cannot be read: {error}"),
        };
        ConfigError::in_source(file.display().to_string(), what)
    })
}

/// The file or variable that `section.key` was set in.
pub(super) fn origin(figment: &Figment, key: &str) -> String {
    let path: Vec<String> = key.split('.').map(str::to_owned).collect();
    figment.find_metadata(key).map_or_else(|| "built-in default".to_owned(), |from| describe(from, &path))
}

fn describe(metadata: &Metadata, path: &[String]) -> String {
    match &metadata.source {
        Some(Source::File(file)) => file.display().to_string(),
        Some(Source::Custom(_)) => match path {
            [section, key, ..] => format!("environment variable {}", variable(section, key)),
            _ => "environment".to_owned(),
        },
        _ => "built-in default".to_owned(),
    }
}

fn variable(section: &str, key: &str) -> String {
    format!("{ENV_PREFIX}{}__{}", section.to_uppercase(), key.to_uppercase())
}

fn problem(figment: &Figment, error: &figment::Error) -> Problem {
    // A list comes from one layer as a whole, so the section and the key identify the source.
    let source = origin(figment, &error.path[..error.path.len().min(2)].join("."));
    let key = match error.path.as_slice() {
        [section, key, ..] => find_key(section, key),
        _ => None,
    };
    Problem {
        source,
        key: error.path.join("."),
        what: error.kind.to_string(),
        allowed: key.map(Key::allowed).unwrap_or_default(),
    }
}

fn unknown_in_file(file: &Path, table: &toml::Table) -> Vec<Problem> {
    let source = file.display().to_string();
    let mut problems = Vec::new();
    for (section, value) in table {
        let Some(table) = value.as_table() else {
            problems.extend(unknown(&source, section, None).or_else(|| {
                Some(Problem {
                    source: source.clone(),
                    key: section.clone(),
                    what: "is a section, not a key".to_owned(),
                    allowed: format!("[{section}], followed by its keys"),
                })
            }));
            continue;
        };
        match unknown(&source, section, None) {
            Some(problem) => problems.push(problem),
            None => problems.extend(table.iter().filter_map(|(key, value)| {
                misplaced(&source, section, key, value).or_else(|| unknown(&source, section, Some(key)))
            })),
        }
    }
    problems
}

/// The problem of a line such as `upload.enabled = true` below a header, where TOML makes it part of that header's section.
fn misplaced(source: &str, section: &str, intended: &str, value: &toml::Value) -> Option<Problem> {
    if find_key(section, intended).is_some() {
        return None;
    }
    let key = value.as_table()?.keys().find(|key| find_key(intended, key).is_some())?;
    Some(Problem {
        source: source.to_owned(),
        key: format!("{intended}.{key}"),
        what: format!(
            "is below the header [{section}], which makes it {section}.{intended}.{key}: write `{key} = ...` in the \
             section [{intended}]"
        ),
        allowed: String::new(),
    })
}

/// The problem of a section or key that does not exist.
fn unknown(source: &str, section: &str, key: Option<&str>) -> Option<Problem> {
    let names = |list: Vec<&str>| list.join(", ");
    let (key, what, allowed) = match (find_section(section), key) {
        (None, _) => {
            (section.to_owned(), "unknown section", names(SECTIONS.iter().map(|info| info.name).collect()))
        }
        (Some(info), Some(key)) if find_key(section, key).is_none() => {
            (format!("{section}.{key}"), "unknown key", names(info.keys.iter().map(|key| key.name).collect()))
        }
        _ => return None,
    };
    Some(Problem { source: source.to_owned(), key, what: what.to_owned(), allowed })
}

/// The variables `ALTHING__SECTION__KEY`, read by the kind of their key.
///
/// figment's own provider guesses types from the text, so that a node named `7` or a TLS version of
/// `1.2` would have to be quoted twice.
struct Variables(Vec<Variable>);

/// An environment variable that sets a key.
struct Variable {
    section: String,
    key: String,
    text: String,
}

impl Variables {
    fn from(variables: impl IntoIterator<Item = (String, String)>) -> Self {
        let split = |(name, text): (String, String)| {
            let rest = name.strip_prefix(ENV_PREFIX)?.to_lowercase();
            let (section, key) = rest.split_once("__").unwrap_or((&rest, ""));
            Some(Variable { section: section.to_owned(), key: key.to_owned(), text })
        };
        Variables(variables.into_iter().filter_map(split).collect())
    }

    fn unknown(&self) -> Vec<Problem> {
        self.0
            .iter()
            .filter_map(|Variable { section, key, .. }| {
                unknown(&format!("environment variable {}", variable(section, key)), section, Some(key))
            })
            .collect()
    }
}

impl Provider for Variables {
    fn metadata(&self) -> Metadata {
        Metadata::from("environment", Source::Custom(ENV_PREFIX.to_owned()))
    }

    fn data(&self) -> Result<Map<Profile, Dict>, figment::Error> {
        let mut sections = Dict::new();
        for Variable { section, key, text } in &self.0 {
            let kind = find_key(section, key).map_or(Kind::Text, |key| key.kind);
            let entry = sections.entry(section.clone()).or_insert_with(|| Value::from(Dict::new()));
            if let Value::Dict(_, keys) = entry {
                keys.insert(key.clone(), value(kind, text));
            }
        }
        Ok(Map::from([(Profile::Default, sections)]))
    }
}

/// A variable's text as a value; what does not fit stays text, and figment then says what is wrong.
fn value(kind: Kind, text: &str) -> Value {
    if kind.is_list() {
        return list(text);
    }
    match kind {
        Kind::Flag => text.parse::<bool>().map_or_else(|_| Value::from(text), Value::from),
        Kind::Tables(_) => tables(text).unwrap_or_else(|| Value::from(text)),
        Kind::Number => text.parse::<u64>().map_or_else(|_| Value::from(text), Value::from),
        _ => Value::from(text),
    }
}

/// A TOML list of tables.
fn tables(text: &str) -> Option<Value> {
    let mut table: toml::Table = format!("items = {text}").parse().ok()?;
    Value::serialize(table.remove("items")?).ok()
}

/// A TOML list, or texts separated by commas; nothing at all is the empty list.
fn list(text: &str) -> Value {
    #[derive(serde::Deserialize)]
    struct List {
        items: Vec<String>,
    }
    let items = match toml::from_str::<List>(&format!("items = {text}")) {
        Ok(list) => list.items,
        Err(_) => text.split(',').map(str::trim).filter(|item| !item.is_empty()).map(str::to_owned).collect(),
    };
    Value::from(items)
}
