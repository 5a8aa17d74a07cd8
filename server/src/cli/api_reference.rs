//! The reference page of the HTTP API, made from its OpenAPI description.

use std::fmt::Write as _;

use serde_json::Value;

use althing_node::api::openapi;
use althing_node::operations::{ErrorKind, SUBJECTS, Scope};

const FIELDS: &str = "\n| field | type | |\n|---|---|---|\n";

/// The page in Markdown.
pub(super) fn markdown() -> String {
    let document = openapi::document();
    let mut page = "# HTTP API\n\nMade by `althing reference api` from [openapi.json](openapi.json). \
                    [The manual](../developers/api.md) explains how to use it.\n\n## Scopes\n\n| scope | permits to |\n|---|---|\n"
        .to_owned();
    for scope in Scope::ALL {
        let _ = writeln!(page, "| `{}` | {} |", scope.name(), scope.about());
    }
    page += "\n## Errors\n\n| status | `type`, after `urn:althing:error:` | meaning |\n|---|---|---|\n";
    for kind in ErrorKind::ALL {
        let _ = writeln!(page, "| {} | `{}` | {} |", kind.status(), kind.name(), kind.title());
    }
    for subject in SUBJECTS {
        let _ = writeln!(page, "\n## Operations on {}", subject.name);
        for spec in subject.entries.iter().map(|entry| &entry.spec) {
            let operation = &document["paths"][spec.path][spec.method.name().to_lowercase()];
            let (summary, about) = (text(&operation["summary"]), text(&operation["description"]));
            let answer = kind(&operation["responses"]["200"]["content"]["application/json"]["schema"]);
            let (method, path) = (spec.method.name(), spec.path);
            let _ = writeln!(page, "\n### {summary}\n\n    {method} {path}\n\n{about} Answer: {answer}.");
            let mut rows = String::new();
            for parameter in operation["parameters"].as_array().into_iter().flatten() {
                let place = format!("{} in the {}", kind(&parameter["schema"]), text(&parameter["in"]));
                rows += &row(text(&parameter["name"]), &place, parameter["required"] == true, parameter);
            }
            rows += &field_rows(&operation["requestBody"]["content"]["application/json"]["schema"]);
            if !rows.is_empty() {
                page += &format!("{FIELDS}{rows}");
            }
        }
    }
    page += "\n## Objects\n";
    for (name, schema) in document["components"]["schemas"].as_object().into_iter().flatten() {
        let _ = writeln!(page, "\n### {name}\n\n{}", text(&schema["description"]));
        match field_rows(schema) {
            rows if rows.is_empty() => page += &format!("\nValues: {}.\n", kind(schema)),
            rows => page += &format!("{FIELDS}{rows}"),
        }
    }
    page
}

fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

fn field_rows(object: &Value) -> String {
    let is_required =
        |name: &str| object["required"].as_array().is_some_and(|all| all.contains(&name.into()));
    let fields = object["properties"].as_object().into_iter().flatten();
    fields.map(|(name, schema)| row(name, &kind(schema), is_required(name), schema)).collect()
}

fn row(name: &str, kind: &str, is_required: bool, described: &Value) -> String {
    let optional = if is_required { "" } else { ", optional" };
    let about = text(&described["description"]).split_whitespace().collect::<Vec<_>>().join(" ");
    format!("| `{name}` | {kind}{optional} | {} |\n", about.replace('|', "\\|"))
}

/// The type of a schema in words.
fn kind(schema: &Value) -> String {
    if let Some((_, name)) = text(&schema["$ref"]).rsplit_once('/') {
        return format!("[{name}](#{})", name.to_lowercase());
    }
    if let Some(choices) = schema["anyOf"].as_array().or(schema["oneOf"].as_array()) {
        let choices = choices.iter().filter(|choice| choice["type"] != "null");
        return choices.map(kind).collect::<Vec<_>>().join(", ");
    }
    let words = schema["enum"].as_array().into_iter().flatten().chain([&schema["const"]]);
    let words: Vec<_> = words.filter_map(Value::as_str).map(|word| format!("`{word}`")).collect();
    match text(schema["type"].get(0).unwrap_or(&schema["type"])) {
        _ if !words.is_empty() => words.join(", "),
        _ if schema["format"] == "date-time" => "time".to_owned(),
        "array" => format!("list of {}", kind(&schema["items"])),
        "" => "any JSON".to_owned(),
        other => other.to_owned(),
    }
}
