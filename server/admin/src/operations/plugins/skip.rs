//! Skips events that a plug-in has not handled yet.

use std::time::Duration;

use althing_plugins::{move_cursor, read_cursor};
use althing_services::events::{self, Filter};

use super::{Content, find};
use crate::operations::prelude::*;

/// Skip a plug-in's pending events
///
/// Skips the oldest pending event, which is the one that a failing handler keeps retrying.
#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct SkipPluginEvents {
    /// The name of the plug-in.
    pub name: String,
    /// Whether to skip all pending events instead.
    #[serde(default)]
    pub all: bool,
}

/// The result of skipping events.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
pub struct SkippedEvents {
    /// The id of the first skipped event. Null if none was pending.
    pub first: Option<String>,
    /// The plug-in continues after this cursor.
    pub cursor: String,
}

impl Operation for SkipPluginEvents {
    type Output = SkippedEvents;

    const SPEC: Spec = Spec::post("skip_plugin_events", "/v1/plugins/{name}/skip", Scope::All)
        .errors(&[ErrorKind::Conflict, ErrorKind::Gone])
        .example(r#"{"name": "welcome"}"#);

    async fn run(self, call: &Call<'_>) -> Result<SkippedEvents, Error> {
        let head = find(call, &self.name).await?;
        let Content { version, description, .. } = Content::read(call, &head, head.version).await?;
        let filter = Filter { kinds: description.event_kinds(), domains: version.domains, with_texts: false };
        let stored = match read_cursor(call.node, head.id).await? {
            Some(stored) if !filter.kinds.is_empty() => stored,
            _ => return Err(Error::conflict(format!("{} handles no events", head.name))),
        };

        let pending = events::read(call.node, &filter, stored, 1, Duration::ZERO).await;
        let first = pending.iter().flat_map(|batch| &batch.events).next().map(|event| event.id.clone());
        let cursor =
            if self.all { events::bounds(call.node, filter.kinds).await?.last } else { pending?.next };
        if !move_cursor(call.node, head.id, Some(stored), cursor).await? {
            return Err(Error::conflict(format!(
                "{} has handled further events meanwhile: check whether it still fails",
                head.name
            )));
        }

        tracing::info!(plugin = self.name, "plug-in events skipped by {}", call.caller.role);
        Ok(SkippedEvents { first, cursor: cursor.to_string() })
    }
}
