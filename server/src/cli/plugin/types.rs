//! PURE: `althing.d.ts`, the TypeScript declarations for plug-ins and their tests.

use std::fmt::Write as _;

use serde_json::{Value, json};

use althing_admin::api::openapi;
use althing_admin::operations::entries;
use althing_plugins::api::camel_case;
use althing_storage::EventKind;

/// The fields that an event has if it refers to a stored message.
const CONTENT: &str = "type?: string; body?: string | null; json?: any; xml?: string";

/// The hand-written interface, and the parts that are made from the events and the operations.
pub(in crate::cli) fn declarations() -> String {
    let document = openapi::document();
    let mut out = format!(
        "{}\n{}\n/** The `data` of each event type. */\nexport interface Events {{\n",
        include_str!("interface.d.ts"),
        include_str!("globals.d.ts")
    );
    for kind in EventKind::ALL {
        let _ = writeln!(out, "  \"{}\": {{ {} }};", kind.name(), event_fields(kind.name()));
    }
    out += "}\n\n/** The operations of the HTTP API. */\nexport interface Api {\n";
    for spec in entries().map(|entry| &entry.spec) {
        let operation = &document["paths"][spec.path][spec.method.name().to_lowercase()];
        let about = format!("{}. {}", text(&operation["summary"]), text(&operation["description"]));
        let input = input_of(operation);
        let optional = if items(&input["required"]).is_empty() { "?" } else { "" };
        let output = type_of(&operation["responses"]["200"]["content"]["application/json"]["schema"], "  ");
        let method = camel_case(spec.name);
        let input = type_of(&input, "  ");
        let _ = writeln!(
            out,
            "{}  {method}(input{optional}: {input}): Promise<{output}>;",
            comment(&about, "  ")
        );
    }
    out += "}\n\n/** The objects of the HTTP API. */\nexport namespace Objects {\n";
    for (name, schema) in document["components"]["schemas"].as_object().into_iter().flatten() {
        let about = comment(text(&schema["description"]), "  ");
        let _ = writeln!(out, "{about}  export type {name} = {};", type_of(schema, "  "));
    }
    out + "}\n"
}

fn event_fields(name: &str) -> String {
    let fields = match name {
        "account.presence" => r#"user: string; status: "connected" | "sleeping" | "offline""#,
        _ if name.starts_with("account.") => "user: string",
        "roster.changed" => {
            "user: string; contact: string; subscription: string | null; pending_out: boolean; pending_in: boolean"
        }
        "message.stored" => "id: string; from: string; to: string; users: string[]",
        "message.retracted" => "id: string; from: string; users: string[]",
        "message.undelivered" => "id: string; from: string; room: string | null; users: string[]",
        "room.created" | "room.destroyed" => "room: string",
        "room.message" => "room: string; id: string; from: string; nick: string | null",
        "room.retracted" => "room: string; id: string; from: string",
        "room.affiliation" => "room: string; user: string; affiliation: string",
        "room.joined" | "room.left" => "room: string; user: string; nick: string",
        "report.filed" => "id: string; reporter: string | null; reported: string; reason: string",
        "audit.action" => {
            "operation: string; role: string; caller: string; node: string; targets: string[]; changes: string[]; outcome: string"
        }
        _ => "[field: string]: any",
    };
    let has_content = matches!(name, "message.stored" | "message.undelivered" | "room.message");
    if has_content { format!("{fields}; {CONTENT}") } else { fields.to_owned() }
}

/// One schema for the fields of an operation's path, query and body.
fn input_of(operation: &Value) -> Value {
    let body = &operation["requestBody"]["content"]["application/json"]["schema"];
    let mut properties = body["properties"].as_object().cloned().unwrap_or_default();
    let mut required = items(&body["required"]).to_vec();
    for parameter in items(&operation["parameters"]) {
        let name = if parameter["in"] == "header" { "idempotency_key" } else { text(&parameter["name"]) };
        properties.insert(
            name.to_owned(),
            json!({ "anyOf": [parameter["schema"]], "description": parameter["description"] }),
        );
        required.extend((parameter["required"] == true).then(|| Value::from(name)));
    }
    json!({ "type": "object", "properties": properties, "required": required })
}

/// The TypeScript type of a JSON schema, in a line that begins with `indent`.
fn type_of(schema: &Value, indent: &str) -> String {
    if let Some((_, name)) = text(&schema["$ref"]).rsplit_once('/') {
        return format!("Objects.{name}");
    }

    let primitive = |name: &Value| match text(name) {
        "integer" => "number".to_owned(),
        "array" => format!("Array<{}>", type_of(&schema["items"], indent)),
        "object" => object_of(schema, indent),
        "" => "any".to_owned(),
        other => other.to_owned(),
    };
    let mut choices =
        Vec::from_iter(schema.get("const").into_iter().chain(items(&schema["enum"])).map(Value::to_string));
    if schema.get("properties").is_none() {
        choices.extend(
            items(&schema["oneOf"])
                .iter()
                .chain(items(&schema["anyOf"]))
                .map(|choice| type_of(choice, indent)),
        );
    }

    match &schema["type"] {
        _ if !choices.is_empty() => choices.join(" | "),
        Value::Array(names) => Vec::from_iter(names.iter().map(primitive)).join(" | "),
        name => primitive(name),
    }
}

fn object_of(schema: &Value, indent: &str) -> String {
    let Some(properties) = schema["properties"].as_object() else {
        return format!("Record<string, {}>", type_of(&schema["additionalProperties"], indent));
    };
    let mut out = "{\n".to_owned();
    let inner = format!("{indent}  ");
    for (name, field) in properties {
        let optional =
            if items(&schema["required"]).iter().any(|required| text(required) == name) { "" } else { "?" };
        let about = comment(text(&field["description"]), &inner);
        let _ = writeln!(out, "{about}{inner}{name:?}{optional}: {};", type_of(field, &inner));
    }
    format!("{out}{indent}}}")
}

/// A line with a documentation comment, or nothing.
fn comment(about: &str, indent: &str) -> String {
    let about = Vec::from_iter(about.split_whitespace()).join(" ").replace("*/", "*\\/");
    if about.is_empty() { about } else { format!("{indent}/** {about} */\n") }
}

fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

fn items(value: &Value) -> &[Value] {
    value.as_array().map(Vec::as_slice).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_event_type_has_its_fields_declared() {
        for kind in EventKind::ALL {
            assert!(!event_fields(kind.name()).starts_with('['), "{}", kind.name());
        }
    }
}
