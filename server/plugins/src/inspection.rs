//! Checks a plug-in before it is installed, so that a mistake leaves the old version running.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use althing_engine::core::context::NodeContext;
use althing_engine::core::module::Module;
use althing_engine::core::pipeline::{View, Wanted};
use althing_engine::core::priority::WorkPriority;
use althing_storage::EventKind;

use crate::api::{Api, Catalog};
use crate::diagnostics::Diagnostics;
use crate::handler::Handler;
use crate::manifest::Description;
use crate::registry;
use crate::requests::MODULE;
use crate::runtime::{Program, Runtime};

const MAX_SOURCE_BYTES: usize = 1 << 20;
/// Most of an operation's 30 s, so that the CPU limit decides about a plug-in even on a busy node.
const TIMEOUT: Duration = Duration::from_secs(25);

/// A version that an operator wants to install.
pub struct Candidate<'a> {
    /// The name of the plug-in.
    pub name: &'a str,
    /// The JavaScript module.
    pub source: &'a str,
    /// The settings that are not secret.
    pub settings: &'a BTreeMap<String, String>,
    /// The secret ones.
    pub secrets: &'a BTreeMap<String, String>,
    /// The domains that it is limited to; empty for all.
    pub domains: &'a [String],
}

/// Loads a plug-in without calling its handlers, and returns what it has declared and registered.
///
/// # Errors
/// The mistake with its line, for the author.
pub async fn inspect(node: &Arc<NodeContext>, candidate: Candidate<'_>) -> Result<Description, String> {
    let Candidate { name, source, settings, secrets, domains } = candidate;
    if source.len() > MAX_SOURCE_BYTES {
        return Err(format!(
            "a plug-in can have at most {} KiB of source: minify it",
            MAX_SOURCE_BYTES >> 10
        ));
    }

    let catalog = (node.state::<Api>().catalog)();
    let diagnostics = Arc::new(Diagnostics::new(name));
    diagnostics.begin_version(secrets.values());
    let settings = settings.clone().into_iter().chain(secrets.clone()).collect();
    let program = Program {
        name: name.to_owned(),
        source: source.to_owned(),
        settings,
        domains: domains.to_vec(),
        catalog,
        expected: None,
        fixture: None,
    };

    let runtime = Runtime::start(
        program,
        Arc::clone(&diagnostics),
        node.runtime.clone(),
        WorkPriority::of(&node.config()),
    );
    let description = runtime.loaded(TIMEOUT).await.map_err(|error| diagnostics.clean(&error.to_string()))?;

    check_operations(source, description.scopes(), catalog)
        .map_err(|(line, text)| format!("{text} [at {name}.js:{line}]"))?;
    for handler in &description.handlers {
        match handler {
            Handler::Request { interest, .. } => {
                check_namespace(node, name, domains, interest.namespace.as_deref().unwrap_or_default())?
            }
            Handler::Command { name: command, .. } => {
                let is_same =
                    |other: &Handler| matches!(other, Handler::Command { name, .. } if name == command);
                if description.handlers.iter().filter(|other| is_same(other)).count() > 1 {
                    return Err(format!("the command /{command} is registered twice"));
                }
                if let Some(other) = find_conflicting_plugin(node, name, domains, is_same) {
                    return Err(format!(
                        "the plug-in {other} already has the command /{command}: choose another name"
                    ));
                }
            }
            Handler::Push(service) => {
                if let Some(other) = find_conflicting_plugin(node, name, domains, |other| other == handler) {
                    return Err(format!(
                        "the plug-in {other} already provides the push service {service}: remove it first"
                    ));
                }
            }
            Handler::Event(_) if !domains.is_empty() && handler.event_kinds().contains(EventKind::Audit) => {
                return Err("the audit log belongs to no domain, so a plug-in that is limited to domains cannot handle it".to_owned());
            }
            _ => {}
        }
    }

    Ok(Arc::unwrap_or_clone(description))
}

/// PURE: finds the calls `plugin.api.name(` that would fail. Other spellings are checked when they run.
fn check_operations(source: &str, scopes: &[String], catalog: &Catalog) -> Result<(), (usize, String)> {
    let is_code = |line: &str| !["//", "/*", "*"].iter().any(|start| line.trim_start().starts_with(start));
    for (index, line) in source.lines().enumerate().filter(|(_, line)| is_code(line)) {
        let methods = line.split("plugin.api.").skip(1).filter_map(|rest| rest.split_once('('));
        for (method, _) in
            methods.filter(|(method, _)| method.chars().all(|c| c.is_alphanumeric() || c == '_'))
        {
            let scope = catalog.find(method).map_err(|text| (index + 1, text))?.scope;
            if !scopes.iter().any(|own| own == scope || own == "all") {
                return Err((
                    index + 1,
                    format!("{method}() needs the scope {scope:?}: add it to the manifest's scopes"),
                ));
            }
        }
    }
    Ok(())
}

fn check_namespace(
    node: &Arc<NodeContext>,
    name: &str,
    domains: &[String],
    namespace: &str,
) -> Result<(), String> {
    let view = View { node, session: None, now: node.now() };
    let is_wanted = |wanted| matches!(wanted, Wanted::IqGet(own) | Wanted::IqSet(own) if own == namespace);
    let has_namespace = |module: &&dyn Module| {
        module.spec() != MODULE.spec()
            && (module.interests().iter().any(|interest| is_wanted(interest.wanted))
                || module.features(&view).iter().any(|feature| feature.var == namespace))
    };
    if let Some(module) = node.modules.modules().find(has_namespace) {
        return Err(format!(
            "the server handles {namespace} itself ({}): use before(\"iq\") to check such requests",
            module.spec().document
        ));
    }
    let is_same = |handler: &Handler| matches!(handler, Handler::Request { interest, .. } if interest.namespace.as_deref() == Some(namespace));
    match find_conflicting_plugin(node, name, domains, is_same) {
        Some(other) => Err(format!("the plug-in {other} already handles {namespace}: remove it first")),
        None => Ok(()),
    }
}

/// The name of another plug-in that has such a handler for one of these domains.
fn find_conflicting_plugin(
    node: &NodeContext,
    name: &str,
    domains: &[String],
    is_same: impl Fn(&Handler) -> bool,
) -> Option<String> {
    let installed = registry::installed(node);
    let conflicting = installed.0.iter().find(|other| {
        let overlaps = domains.is_empty()
            || other.domains.is_empty()
            || domains.iter().any(|domain| other.domains.contains(domain));
        other.head.name != name && overlaps && other.description.handlers.iter().any(&is_same)
    });
    conflicting.map(|other| other.head.name.clone())
}
