//! Disables, enables, rolls back and removes a plug-in.

use althing_plugins::{BotChange, reload_everywhere};
use althing_storage::PluginHead;

use super::{Content, PluginStatus, commit, find, subscribe};
use crate::key_sessions;
use crate::operations::prelude::*;

/// Disable a plug-in
///
/// Its handlers stop on all nodes, and the login tokens that it has issued are revoked. Its settings and stored values stay.
#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct DisablePlugin {
    /// The name of the plug-in.
    pub name: String,
}

impl Operation for DisablePlugin {
    type Output = PluginStatus;

    const SPEC: Spec = Spec::post("disable_plugin", "/v1/plugins/{name}/disable", Scope::All)
        .errors(&[ErrorKind::Conflict])
        .example(r#"{"name": "welcome"}"#);

    async fn run(self, call: &Call<'_>) -> Result<PluginStatus, Error> {
        let head = find(call, &self.name).await?;
        let content = Content::read(call, &head, head.version).await?;
        let status =
            commit(call, Some(&head), PluginHead { is_enabled: false, ..head.clone() }, &content).await?;
        tracing::info!(plugin = self.name, "plug-in disabled by {}", call.caller.role);
        Ok(status)
    }
}

/// Enable a plug-in
///
/// It also handles the events that occurred while it was disabled. A plug-in that is already enabled is restarted.
#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct EnablePlugin {
    /// The name of the plug-in.
    pub name: String,
}

impl Operation for EnablePlugin {
    type Output = PluginStatus;

    const SPEC: Spec = Spec::post("enable_plugin", "/v1/plugins/{name}/enable", Scope::All)
        .errors(&[ErrorKind::Conflict])
        .example(r#"{"name": "welcome"}"#);

    async fn run(self, call: &Call<'_>) -> Result<PluginStatus, Error> {
        let head = find(call, &self.name).await?;
        let content = Content::read(call, &head, head.version).await?;
        check_secrets(&head, &content)?;
        subscribe(call, head.id, Some(&content), &content).await?;
        let status =
            commit(call, Some(&head), PluginHead { is_enabled: true, ..head.clone() }, &content).await?;
        tracing::info!(plugin = self.name, "plug-in enabled by {}", call.caller.role);
        Ok(status)
    }
}

fn check_secrets(head: &PluginHead, content: &Content) -> Result<(), Error> {
    let Some(name) = content.missing_secrets().pop() else { return Ok(()) };
    Err(Error::conflict(format!(
        "this version was restored from a backup, which omits the secret setting {name}: run `althing plugin set {} --secret {name}=VALUE`",
        head.name
    )))
}

/// Roll a plug-in back
///
/// Restores the previous version, with its settings and domains. A second rollback undoes the first. Stored values stay as they are.
#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct RollBackPlugin {
    /// The name of the plug-in.
    pub name: String,
}

impl Operation for RollBackPlugin {
    type Output = PluginStatus;

    const SPEC: Spec = Spec::post("roll_back_plugin", "/v1/plugins/{name}/rollback", Scope::All)
        .errors(&[ErrorKind::Conflict])
        .example(r#"{"name": "welcome"}"#);

    async fn run(self, call: &Call<'_>) -> Result<PluginStatus, Error> {
        let head = find(call, &self.name).await?;
        let version = head.previous.ok_or_else(|| {
            Error::conflict(format!("{} has no previous version: disable it instead", head.name))
        })?;
        let current = Content::read(call, &head, head.version).await?;
        let content = Content::read(call, &head, version).await?;
        check_secrets(&head, &content)?;
        subscribe(call, head.id, Some(&current), &content).await?;
        let status = commit(
            call,
            Some(&head),
            PluginHead { version, previous: Some(head.version), ..head.clone() },
            &content,
        )
        .await?;
        tracing::info!(plugin = self.name, "plug-in rolled back by {}", call.caller.role);
        Ok(status)
    }
}

/// Remove a plug-in
///
/// Its settings are deleted immediately, and its stored values within minutes. Its bots leave their rooms, and their accounts are disabled. Its event types stay enabled.
#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct RemovePlugin {
    /// The name of the plug-in.
    pub name: String,
}

impl Operation for RemovePlugin {
    type Output = Changed;

    const SPEC: Spec =
        Spec::delete("remove_plugin", "/v1/plugins/{name}", Scope::All).example(r#"{"name": "welcome"}"#);

    async fn run(self, call: &Call<'_>) -> Result<Changed, Error> {
        let head = find(call, &self.name).await?;
        // First, because the request cannot be retried once the plug-in is gone.
        let bots = BotChange::removal(call.node, &head);
        Box::pin(bots.prepare()).await?;
        Box::pin(bots.end_memberships()).await?;
        let name = head.name;
        let result = call.node.storage.run(althing_storage::RemovePlugin { name }).await;
        // Also if the result is unknown.
        Box::pin(reload_everywhere(call.node)).await;
        Box::pin(key_sessions::end_everywhere(call.node)).await;
        let changed = result?;
        tracing::info!(plugin = self.name, "plug-in removed by {}", call.caller.role);
        Ok(Changed { changed })
    }
}
