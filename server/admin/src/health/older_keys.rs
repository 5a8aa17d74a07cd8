//! Reports the API keys and plug-ins that can provision only because they are older than the scope `users:provision`.

use std::sync::Arc;
use std::time::Duration;

use althing_engine::core::context::NodeContext;
use althing_engine::core::jobs::{Job, Next, Scope};
use althing_plugins::api::KEY_PREFIX;
use althing_plugins::bundled;
use althing_services::conditions::{self, Condition, Severity, Topic};
use althing_storage::{ApiKey, ListApiKeys, StorageError};

use crate::operations::scopes;

const CHECK_INTERVAL: Duration = Duration::from_secs(5);

/// The scope's permissions, as the end of a sentence.
const REACH: &str =
    "can change people's groups at the identity provider, which fill rooms, and deactivate administrators";

/// Keeps the conditions up to date. Never returns.
pub async fn report_older_keys(node: Arc<NodeContext>) {
    let round = async || {
        if !node.lease.holds() {
            return Ok(Next::NotReady);
        }
        let keys = find(&node).await?;
        conditions::set(&node, Topic::ApiKey, describe(&node, &keys));
        Ok(Next::Interval)
    };
    Job::new("older_keys", CHECK_INTERVAL, Scope::EveryNode).run(&node, round).await;
}

/// The valid keys with the implied scope, sorted by name. It permits nothing in a domain without a provider.
async fn find(node: &NodeContext) -> Result<Vec<ApiKey>, StorageError> {
    let domains: Vec<String> =
        node.config().sources.oidc.iter().map(|source| source.domain.clone()).collect();
    if domains.is_empty() {
        return Ok(Vec::new());
    }
    let mut keys = node.storage.ask(ListApiKeys).await?;
    keys.retain(|key| scopes::implied(&key.scopes).contains(&scopes::Scope::UsersProvision));
    keys.retain(|key| key.domains.is_empty() || key.domains.iter().any(|domain| domains.contains(domain)));
    keys.retain(|key| key.expires.is_none_or(|end| end > node.now()));
    keys.sort_by(|a, b| a.name.cmp(&b.name));
    Ok(keys)
}

/// One condition for each plug-in, and one for all other keys, of which there can be many.
fn describe(node: &NodeContext, keys: &[ApiKey]) -> Vec<Condition> {
    let mut found = Vec::new();
    let mut names = Vec::new();
    for key in keys {
        match key.name.strip_prefix(KEY_PREFIX) {
            Some(plugin) => found.push(plugin_condition(plugin, bundled::origin_of(node, plugin))),
            None => names.push(key.name.as_str()),
        }
    }
    if !names.is_empty() {
        let summary = format!(
            "These API keys are older than the scope users:provision, so they {REACH}: {}.",
            names.join(", ")
        );
        let fix = "Replace each key: run `althing api-key create`, with users:provision only if the application \
                   provisions people, and then `althing api-key revoke NAME --keep-sessions`.";
        found.push(Condition::new(Topic::ApiKey, Severity::Notice, summary, fix));
    }
    found
}

/// `origin` is the bundled plug-in that it was installed from.
fn plugin_condition(name: &str, origin: Option<&str>) -> Condition {
    let summary = format!("The plug-in {name} is older than the scope users:provision, so it {REACH}.");
    let fix = match origin {
        Some(origin) => {
            let option = if origin == name { String::new() } else { format!(" --name {name}") };
            format!(
                "Run `althing plugin add {origin}{option}`. This replaces its source with the bundled one, and keeps its \
                 settings and data."
            )
        }
        None => format!(
            "Add users:provision to its manifest only if it provisions people; otherwise, make any change to its \
             source. Then run `althing plugin add FILE --name {name}`."
        ),
    };
    Condition::new(Topic::ApiKey, Severity::Notice, summary, fix).about(name)
}
