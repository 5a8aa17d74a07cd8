//! The reference of the HTTP API, from its description in OpenAPI.

use std::sync::LazyLock;

use serde_json::Value;

use althing_admin::api::openapi;
use althing_admin::operations::{Method, SUBJECTS, Spec};

use crate::prelude::*;

pub(super) const SECTION: Section = Section {
    title: "API reference",
    path: "/console/reference",
    needs: READ_SERVER,
    routes: &[get!("/console/reference", show)],
};

async fn show(_: Visit) -> Answer {
    static PAGE: LazyLock<Html> = LazyLock::new(|| render(&openapi::document()));
    Ok(Reply::page(SECTION.title, PAGE.clone()))
}

fn render(document: &Value) -> Html {
    html! {
        p {
            "Send a key as " code { "Authorization: Bearer KEY" } ". To generate a client, use "
            a href="/v1/openapi.json" { "the OpenAPI description" } "."
        }
        @for subject in SUBJECTS {
            (ui::card(subject.name, html! { @for entry in subject.entries { (operation(document, &entry.spec)) } }))
        }
    }
}

fn operation(document: &Value, spec: &Spec) -> Html {
    let operation = &document["paths"][spec.path][spec.method.name().to_lowercase()];
    let body = &operation["requestBody"]["content"]["application/json"];
    let answer = &operation["responses"]["200"]["content"]["application/json"]["schema"];
    let tone = match spec.method {
        Method::Get => Tone::Good,
        Method::Put | Method::Post => Tone::Warning,
        Method::Delete => Tone::Bad,
    };
    let parameters = operation["parameters"].as_array().into_iter().flatten();
    let parameters = parameters
        .map(|it| row(text(&it["name"]), &it["schema"], it["required"] == true, &it["description"]));
    let request = Vec::from_iter(parameters.chain(fields(document, &body["schema"], "", true)));
    html! {
        details id=(spec.name) {
            summary { (ui::badge(tone, spec.method.name())) " " code { (spec.path) } " " (text(&operation["summary"])) }
            @for paragraph in text(&operation["description"]).split("\n\n") { p { (ui::prose(paragraph)) } }
            (ui::table(&["Request", "Type", "Meaning"], request, html! {}))
            @if body["example"].as_object().is_some_and(|example| !example.is_empty()) {
                p { "Example request body: " code { (body["example"].to_string()) } }
            }
            (ui::table(&["Response", "Type", "Meaning"], fields(document, answer, "", false), html! {}))
        }
    }
}

/// The rows for the fields of an object, and of the objects in it.
fn fields(document: &Value, schema: &Value, prefix: &str, is_request: bool) -> Vec<Html> {
    const MAX_DEPTH: usize = 3;
    let schema = resolve(document, schema);
    let is_required =
        |name: &str| schema["required"].as_array().is_some_and(|all| all.iter().any(|it| it == name));
    let mut rows = Vec::new();
    for (name, field) in schema["properties"].as_object().into_iter().flatten() {
        let path = format!("{prefix}{name}");
        let resolved = resolve(document, field);
        rows.push(row(&path, resolved, is_request && is_required(name), &field["description"]));
        if prefix.matches('.').count() < MAX_DEPTH {
            rows.extend(match resolved.get("items") {
                Some(item) => fields(document, item, &format!("{path}[]."), is_request),
                None => fields(document, resolved, &format!("{path}."), is_request),
            });
        }
    }
    rows
}

/// Follows a reference, also that of an optional field.
fn resolve<'a>(document: &'a Value, schema: &'a Value) -> &'a Value {
    let schema = schema.pointer("/anyOf/0").unwrap_or(schema);
    schema["$ref"].as_str().and_then(|path| document.pointer(path.strip_prefix('#')?)).unwrap_or(schema)
}

fn row(name: &str, schema: &Value, is_required: bool, about: &Value) -> Html {
    let constants = schema["oneOf"].as_array().into_iter().flatten().map(|case| &case["const"]);
    let words = Vec::from_iter(
        schema["enum"].as_array().into_iter().flatten().chain(constants).filter_map(Value::as_str),
    );
    let kind = text(schema["type"].get(0).unwrap_or(&schema["type"]));
    html! {
        td { code { (name) } }
        td { @if words.is_empty() { (kind) } @else { (words.join(" | ")) } @if is_required { ", required" } }
        td { (ui::prose(text(about))) }
    }
}

fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}
