//! The configuration with which this node runs, without secrets. It cannot be changed here.

use serde_json::Value;

use althing_admin::operations::ErrorKind;
use althing_base::config::{Config, SECTIONS};

use crate::prelude::*;

pub(super) const SECTION: Section = Section {
    title: "Configuration",
    path: "/console/configuration",
    needs: READ_SERVER,
    routes: &[get!("/console/configuration", show)],
};

async fn show(visit: Visit) -> Answer {
    // The type of a secret writes "(not shown)".
    let values = |config: &Config| {
        serde_json::to_value(config).map_err(|error| Error::new(ErrorKind::Internal, error))
    };
    let own = values(&visit.node.config())?;
    let defaults = values(&Config::default())?;
    let wanted = visit.optional("key").map(|key| key.to_lowercase());

    let mut rows = Vec::new();
    for section in SECTIONS {
        for key in section.keys {
            let name = format!("{}.{}", section.name, key.name);
            let value = &own[section.name][key.name];
            if wanted
                .as_ref()
                .map_or(*value != defaults[section.name][key.name], |wanted| name.contains(wanted.as_str()))
            {
                rows.push(html! {
                    td { code { (name) } }
                    td.value { @if value.is_null() { "not set" } @else { (without_credentials(value).to_string()) } }
                    td.muted { (ui::prose(&key.text.concat())) }
                });
            }
        }
    }

    let title = if wanted.is_some() { "Matching keys" } else { "Keys that differ from their defaults" };
    let empty = ui::empty("No such key", "Search for part of a key name, such as `limits`.");
    let body = html! {
        p.muted { (ui::prose("To change a key, edit the configuration file on each node and run `althing reload`.")) }
        (ui::search(&visit, "key", "Search all keys", &Html::default()))
        (ui::card(title, ui::table(&["Key", "Value", "Meaning"], rows, empty)))
    };
    Ok(Reply::page(SECTION.title, body))
}

/// PURE: leaves only the scheme and the host of each URL.
fn without_credentials(value: &Value) -> Value {
    match value {
        Value::Array(items) => items.iter().map(without_credentials).collect(),
        Value::Object(fields) => {
            fields.iter().map(|(name, value)| (name.clone(), without_credentials(value))).collect()
        }
        Value::String(text) => {
            let Some((scheme, rest)) = text.split_once("://") else { return value.clone() };
            let (authority, path) = rest.split_at(rest.find(['/', '?', '#']).unwrap_or(rest.len()));
            let host = authority.rsplit('@').next().unwrap_or_default();
            let rest = match path {
                "" | "/" => format!("{host}{path}"),
                // A password may have a slash, so the host is not known.
                _ if path.contains('@') => "(not shown)".to_owned(),
                _ => format!("{host}/(not shown)"),
            };
            format!("{scheme}://{rest}").into()
        }
        _ => value.clone(),
    }
}
