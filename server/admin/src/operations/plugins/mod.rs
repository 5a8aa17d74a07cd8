//! Plug-ins: JavaScript modules that run on all nodes.

mod change;
mod list;
mod logs;
mod put;
mod skip;

use althing_plugins::api::{KEY_PREFIX, unknown};
use althing_plugins::{BotChange, BotError, Description, move_cursor, read_cursor, reload_everywhere};
use althing_proto::jid::BareJid;
use althing_services::events;
use althing_storage::{
    ApiKey, EventKinds, GetPluginVersion, ListPlugins as ListHeads, PluginHead, PluginSecrets, PluginVersion,
    StorageError, SwapPlugin, SwitchEvents,
};

use super::scopes::plugin_entries;
use super::{Call, Entry, Error, ErrorKind};
use crate::key_sessions;

pub use change::{DisablePlugin, EnablePlugin, RemovePlugin, RollBackPlugin};
pub use list::{GetPluginSource, ListPlugins, PluginNode, PluginSource, PluginStatus};
pub use logs::{GetPluginLog, PluginLog, PluginLogLine};
pub use put::PutPlugin;
pub use skip::{SkipPluginEvents, SkippedEvents};

pub(super) const TABLE: &[Entry] = &[
    Entry::of::<PutPlugin>(),
    Entry::of::<ListPlugins>(),
    Entry::of::<GetPluginSource>(),
    Entry::of::<GetPluginLog>(),
    Entry::of::<DisablePlugin>(),
    Entry::of::<EnablePlugin>(),
    Entry::of::<RollBackPlugin>(),
    Entry::of::<SkipPluginEvents>(),
    Entry::of::<RemovePlugin>(),
];

/// A stored version of a plug-in.
#[derive(Clone)]
struct Content {
    version: PluginVersion,
    secrets: PluginSecrets,
    description: Description,
    /// The existing accounts that the request hands to its bots.
    adopted: Vec<BareJid>,
}

impl Content {
    async fn read(call: &Call<'_>, head: &PluginHead, number: u64) -> Result<Self, Error> {
        let found = call.node.storage.ask(GetPluginVersion { id: head.id, number }).await?;
        let (version, secrets) = *found.ok_or_else(|| changed_meanwhile(head))?;
        let description = serde_json::from_str(&version.description).map_err(|error| {
            Error::new(
                ErrorKind::Internal,
                format!("the plug-in {} is unreadable ({error}): remove it, and add it again", head.name),
            )
        })?;
        Ok(Content { version, secrets, description, adopted: Vec::new() })
    }

    async fn check_bots<'a>(
        &'a self,
        call: &'a Call<'_>,
        head: &'a PluginHead,
        current: Option<&Content>,
    ) -> Result<BotChange<'a>, Error> {
        Ok(Box::pin(BotChange::check(
            call.node,
            head,
            current.map(|current| &current.description),
            &self.description,
            &self.version.domains,
            &self.adopted,
        ))
        .await?)
    }

    /// The secret settings that a backup has omitted.
    fn missing_secrets(&self) -> Vec<String> {
        self.version.secret_names.iter().filter(|name| !self.secrets.0.contains_key(*name)).cloned().collect()
    }
}

impl From<BotError> for Error {
    fn from(error: BotError) -> Self {
        match error {
            BotError::Invalid(_) => Error::invalid(error),
            BotError::Conflict(_) => Error::conflict(error),
            BotError::Storage(error) => error.into(),
        }
    }
}

fn changed_meanwhile(head: &PluginHead) -> Error {
    Error::conflict(format!("the plug-in {} was changed by someone else just now: try again", head.name))
}

fn random<const N: usize>(call: &Call<'_>) -> Result<[u8; N], Error> {
    call.node.random().ok_or_else(|| Error::unavailable("the system's random number generator failed"))
}

/// All plug-ins, sorted by name.
async fn all(call: &Call<'_>) -> Result<Vec<PluginHead>, Error> {
    Ok(call.node.storage.ask(ListHeads).await?)
}

async fn find(call: &Call<'_>, name: &str) -> Result<PluginHead, Error> {
    let heads = all(call).await?;
    let found = heads.iter().find(|head| head.name == name).inspect(|_| call.name_target(name));
    found.cloned().ok_or_else(|| {
        Error::not_found(unknown("plug-in", name, heads.iter().map(|head| head.name.as_str())))
    })
}

/// Turns on the event types of `content`. A plug-in that had no event handlers begins with the next event.
async fn subscribe(
    call: &Call<'_>,
    id: u64,
    before: Option<&Content>,
    content: &Content,
) -> Result<(), Error> {
    let kinds = content.description.event_kinds();
    if kinds.is_empty() {
        return Ok(());
    }
    if before.is_none_or(|before| before.description.event_kinds().is_empty()) {
        events::flush(call.node).await?;
        let stored = read_cursor(call.node, id).await?;
        let last = events::bounds(call.node, kinds).await?.last;
        move_cursor(call.node, id, stored, last).await?;
    }
    Ok(call.node.storage.run(SwitchEvents { enable: kinds, disable: EventKinds::default() }).await?)
}

/// Stores `head`, whose current version is `content`, and returns when all nodes have loaded it.
async fn commit(
    call: &Call<'_>,
    before: Option<&PluginHead>,
    head: PluginHead,
    content: &Content,
) -> Result<PluginStatus, Error> {
    let head = PluginHead { revision: u64::from_be_bytes(random(call)?), ..head };
    // Nothing may keep an operator from disabling a plug-in.
    let is_disabling = !head.is_enabled && before.is_some_and(|before| before.version == head.version);
    let bots = match before {
        _ if is_disabling => None,
        Some(before) => {
            let current = Content::read(call, before, before.version).await?;
            Some(content.check_bots(call, &head, Some(&current)).await?)
        }
        None => Some(content.check_bots(call, &head, None).await?),
    };

    let key = Box::new(ApiKey {
        id: head.id,
        name: format!("{KEY_PREFIX}{}", head.name),
        // No secret has this hash, so only the plug-in can use the key.
        hash: random(call)?,
        scopes: plugin_entries(content.description.scopes(), &content.description.withheld_scopes),
        domains: content.version.domains.clone(),
        created: call.node.now(),
        expires: None,
        last_used: None,
    });
    let is_stored =
        before.is_some_and(|before| head.version == before.version || Some(head.version) == before.previous);
    let change = SwapPlugin {
        expected: before.map(|before| before.revision),
        head: head.clone(),
        added: (!is_stored).then(|| Box::new((content.version.clone(), content.secrets.clone()))),
        key: head.is_enabled.then_some(key),
    };

    let disabled = match &bots {
        Some(bots) => Box::pin(bots.prepare()).await?,
        None => Vec::new(),
    };
    let result = call.node.storage.run(change).await;
    // Also if the result is unknown.
    Box::pin(reload_everywhere(call.node)).await;
    // If the version may yet be stored, the accounts stay disabled. Health reports those that still have a bot.
    if let Some(bots) = &bots
        && !matches!(result, Ok(true) | Err(StorageError::Unknown))
    {
        Box::pin(bots.cancel(&disabled)).await?;
    }
    if !result? {
        return Err(changed_meanwhile(&head));
    }

    if !head.is_enabled {
        Box::pin(key_sessions::end_everywhere(call.node)).await;
    }
    if let Some(bots) = bots {
        Box::pin(bots.apply()).await?;
    }
    list::status(call, head).await
}
