//! Reads the event log.

use std::time::Duration;

use althing_services::events::{self, Batch, Event, Filter, ReadError};
use althing_storage::{EventKind, EventKinds, GetApiKey};

use crate::operations::prelude::*;

/// It is less than the timeouts of the API and of the admin socket.
const MAX_WAIT_S: u64 = 25;

/// Read events
///
/// Events are returned in log order, which is the same on all nodes. A key gets the events of its domains. Message bodies need
/// the scope `messages:read`, and the audit log needs `server:read`. The status 410 means that events after the cursor are lost.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ListEvents {
    /// The `next` of the previous response, the `cursor` of an event, or `now`. The default is the oldest event.
    pub after: Option<String>,
    /// Only these event types: comma-separated names or prefixes.
    pub kinds: Option<String>,
    /// Only the events of this domain and its rooms.
    pub domain: Option<String>,
    /// The maximum number of items.
    #[serde(default)]
    pub limit: Limit,
    /// Long polling: how many seconds to wait if there are no events yet.
    #[serde(default)]
    #[schemars(range(max = 25))]
    pub wait: u64,
}

/// A page of the event log.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct EventBatch {
    /// The events. A page may be short or empty even if more follow.
    pub items: Vec<Event>,
    /// The value of `after` for the next request. It also changes if there are no items.
    pub next: String,
    /// The number of later events, across all types and domains.
    pub lag: u64,
}

impl Operation for ListEvents {
    type Output = EventBatch;

    const SPEC: Spec = Spec::get("list_events", "/v1/events", Scope::EventsRead)
        .errors(&[ErrorKind::Gone])
        .example(r#"{"domain": "example.org", "kinds": "message,room.joined"}"#);

    async fn run(self, call: &Call<'_>) -> Result<EventBatch, Error> {
        let filter = self.filter(call)?;
        if self.wait > MAX_WAIT_S {
            return Err(Error::invalid(format!("wait must be at most {MAX_WAIT_S}")));
        }
        let mut after = match self.after.as_deref() {
            None => events::bounds(call.node, filter.visible_kinds()).await?.first,
            Some("now") => events::bounds(call.node, filter.kinds).await?.last,
            Some(cursor) => cursor.parse().map_err(Error::invalid)?,
        };
        loop {
            match events::read(call.node, &filter, after, self.limit.0, Duration::from_secs(self.wait)).await
            {
                // The oldest events have expired just now.
                Err(ReadError::Gap { first }) if self.after.is_none() && first != after => after = first,
                result => {
                    let Batch { events, next, lag } = result?;
                    if self.wait > 0 && !events.is_empty() {
                        check_key(call).await?;
                    }
                    return Ok(EventBatch { items: events, next: next.to_string(), lag });
                }
            }
        }
    }
}

/// The key may have been revoked while the request was waiting for events.
async fn check_key(call: &Call<'_>) -> Result<(), Error> {
    let Some(id) = call.caller.key() else { return Ok(()) };
    match call.node.storage.ask(GetApiKey { id }).await.map_err(Error::unavailable)? {
        Some(key) if !key.is_retired() && key.expires.is_none_or(|end| end > call.node.now()) => Ok(()),
        _ => Err(Error::new(ErrorKind::Unauthorized, "the key was revoked or has expired")),
    }
}

impl ListEvents {
    fn filter(&self, call: &Call<'_>) -> Result<Filter, Error> {
        let domains = match &self.domain {
            Some(domain) => call.domains(Some(domain))?,
            None => call.caller.domains.clone(),
        };
        let mut kinds =
            super::parse_kinds(&Vec::from_iter(self.kinds.as_deref().unwrap_or("all").split(',')))?;
        let audit = EventKinds::from(EventKind::Audit);
        match call.caller.need(Scope::ServerRead) {
            Err(error) if kinds == audit => return Err(error),
            Err(_) => kinds = kinds.without(audit),
            Ok(()) => {}
        }
        Ok(Filter { kinds, domains, with_texts: call.caller.need(Scope::MessagesRead).is_ok() })
    }
}
