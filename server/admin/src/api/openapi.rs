//! PURE: the description of the API in OpenAPI 3.1, made from the table of operations.

use std::collections::BTreeMap;
use std::sync::LazyLock;

use schemars::SchemaGenerator;
use schemars::generate::SchemaSettings;
use serde_json::{Map, Value, json};

use super::responses::{PROBLEM, problem_type};
use super::routes::{IDEMPOTENCY_HEADER, Place};
use crate::operations::{Entry, ErrorKind, SUBJECTS};

/// The path at which a node serves the description. It needs no key.
pub(super) const PATH: &str = "/v1/openapi.json";

/// The description in JSON.
pub fn text() -> &'static str {
    static TEXT: LazyLock<String> = LazyLock::new(|| format!("{:#}\n", document()));
    &TEXT
}

/// The description.
pub fn document() -> Value {
    let settings = SchemaSettings::draft2020_12().with(|settings| {
        settings.definitions_path = "/components/schemas".into();
    });
    let mut generator = settings.into_generator();

    let mut paths = json!({});
    for subject in SUBJECTS {
        for entry in subject.entries {
            let method = entry.spec.method.name().to_lowercase();
            paths[entry.spec.path][method] = operation(entry, subject.name, &mut generator);
        }
    }

    let mut schemas = generator.take_definitions(true);
    schemas.insert("Problem".to_owned(), problem());
    let responses: Map<_, _> = titles(ErrorKind::ALL).into_iter().map(error_response).collect();
    let mut document = json!({
        "openapi": "3.1.0",
        "info": {
            "title": "Althing",
            "version": "1",
            "description": "The HTTP API of Althing, a clustered XMPP server. Responses may gain new fields.",
        },
        "servers": [{ "url": "/" }],
        "security": [{ "key": [] }],
        "tags": SUBJECTS.iter().map(|subject| json!({ "name": subject.name })).collect::<Vec<_>>(),
        "paths": paths,
        "components": {
            "schemas": schemas,
            "responses": responses,
            "securitySchemes": {
                "key": { "type": "http", "scheme": "bearer", "description": "A key created with `althing api-key create`." },
            },
        },
    });
    bound_integers(&mut document);
    document
}

/// States the maximum of each integer, which its format only implies.
fn bound_integers(value: &mut Value) {
    match value {
        Value::Object(fields) => {
            let maximum = match fields.get("format").and_then(Value::as_str) {
                Some("uint32") => u32::MAX.into(),
                Some("uint" | "uint64") => u64::MAX,
                _ => return fields.values_mut().for_each(bound_integers),
            };
            fields.entry("maximum").or_insert(maximum.into());
        }
        Value::Array(items) => items.iter_mut().for_each(bound_integers),
        _ => {}
    }
}

fn operation(entry: &Entry, subject: &str, generator: &mut SchemaGenerator) -> Value {
    let spec = &entry.spec;
    let input = (entry.input)(generator).to_value();
    let about = input["description"].as_str().unwrap_or_default();
    let (summary, description) = about.split_once("\n\n").unwrap_or((about, ""));
    let mut operation = json!({
        "operationId": spec.name,
        "summary": summary,
        "description": format!("{description}\n\nScope: `{}`.", spec.scope.name()).trim_start(),
        "tags": [subject],
        "responses": responses(entry, generator),
    });

    let example: Value = serde_json::from_str(spec.example).unwrap_or_default();
    let required = input["required"].as_array().cloned().unwrap_or_default();
    let mut parameters = Vec::new();
    let mut body = Map::new();
    for (field, schema) in input["properties"].as_object().into_iter().flatten() {
        let (name, place) = match Place::of(entry, field) {
            Place::Body => {
                body.insert(field.clone(), schema.clone());
                continue;
            }
            Place::Path => (field.as_str(), "path"),
            Place::Query => (field.as_str(), "query"),
            Place::Header => (IDEMPOTENCY_HEADER, "header"),
        };
        let mut parameter = json!({
            "name": name,
            "in": place,
            "required": required.iter().any(|name| name == field),
            "description": schema["description"],
            "schema": parameter_schema(schema),
        });
        if let Some(example) = example.get(field) {
            parameter["example"] = example.clone();
        }
        parameters.push(parameter);
    }
    if !parameters.is_empty() {
        operation["parameters"] = parameters.into();
    }

    if !body.is_empty() {
        let is_in_body = |field: &str| body.contains_key(field);
        let required: Vec<_> =
            required.iter().filter_map(Value::as_str).filter(|field| is_in_body(field)).collect();
        let example: BTreeMap<_, _> =
            example.as_object().into_iter().flatten().filter(|(field, _)| is_in_body(field)).collect();
        let schema = json!({ "type": "object", "properties": body, "required": required, "additionalProperties": false });
        operation["requestBody"] = json!({
            "required": !required.is_empty(),
            "content": { "application/json": { "schema": schema, "example": example } },
        });
    }

    operation
}

/// A parameter has its own description, and is absent instead of null.
fn parameter_schema(schema: &Value) -> Value {
    let mut schema = schema.pointer("/anyOf/0").unwrap_or(schema).as_object().cloned().unwrap_or_default();
    schema.remove("description");
    schema.retain(|_, value| !value.is_null());
    if let Some(kind) = schema.get("type").and_then(|kinds| kinds.get(0)).cloned() {
        schema.insert("type".to_owned(), kind);
    }
    schema.into()
}

fn responses(entry: &Entry, generator: &mut SchemaGenerator) -> Value {
    let content = json!({ "application/json": { "schema": (entry.output)(generator) } });
    let mut responses = json!({ "200": { "description": "Done", "content": content } });
    if entry.spec.is_long {
        responses["202"] = json!({ "description": "In progress; retry the request", "content": content });
    }
    for status in titles(&[ErrorKind::COMMON, entry.spec.errors].concat()).into_keys() {
        responses[status.to_string()] = json!({ "$ref": format!("#/components/responses/{status}") });
    }
    responses
}

/// The meanings of each status.
fn titles(kinds: &[ErrorKind]) -> BTreeMap<u16, Vec<&'static str>> {
    let mut titles = BTreeMap::<_, Vec<_>>::new();
    for kind in kinds {
        titles.entry(kind.status()).or_default().push(kind.title());
    }
    titles
}

fn error_response((status, titles): (u16, Vec<&str>)) -> (String, Value) {
    let content = json!({ PROBLEM: { "schema": { "$ref": "#/components/schemas/Problem" } } });
    (status.to_string(), json!({ "description": titles.join(". "), "content": content }))
}

fn problem() -> Value {
    let types: Vec<_> = ErrorKind::ALL.iter().copied().map(problem_type).collect();
    json!({
        "description": "An error (RFC 9457).",
        "type": "object",
        "required": ["type", "title", "status", "detail"],
        "properties": {
            "type": { "type": "string", "description": "A stable identifier for the error type.", "examples": types },
            "title": { "type": "string", "description": "A summary of the error type." },
            "status": { "type": "integer", "description": "The HTTP status." },
            "detail": { "type": "string", "description": "A human-readable explanation of the problem and how to fix it." },
        },
    })
}
