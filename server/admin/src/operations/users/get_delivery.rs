//! Shows what waits for an account, and the state of its push notifications.

use althing_modules::push::{self, PushState};
use althing_storage::{GetApiKey, GetInboxSummary, InboxEntry, ListInbox};

use crate::operations::prelude::*;

/// Maximum number of messages that are described.
const MAX_MESSAGES: u32 = 100;

/// Get a user's pending messages and push status
///
/// Message bodies are not included. A message is pending until a client acknowledges it or it expires.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct GetDelivery {
    /// The address: `name@domain`.
    pub user: String,
}

/// A user's delivery status.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct UserDelivery {
    /// The number of pending messages.
    pub waiting: u32,
    /// Their size, without delivery receipts and chat markers.
    pub waiting_bytes: u64,
    /// The oldest 100 of them.
    pub messages: Vec<WaitingMessage>,
    /// Whether the server sends push notifications at all.
    pub push_enabled: bool,
    /// The registrations for push notifications.
    pub push: Vec<PushRegistration>,
}

/// A pending message, without its body.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct WaitingMessage {
    /// The sender.
    pub from: String,
    /// When the server received it.
    pub time: Time,
    /// When it is deleted unless a client has acknowledged it.
    pub expires: Time,
    /// Its size; 0 for a delivery receipt or a chat marker.
    pub bytes: u32,
    /// The number of the user's current sessions that have it, and have not acknowledged it.
    pub sessions: usize,
    /// The number of devices that have not received it. 0 if delivery to any one device is enough.
    pub devices: usize,
}

/// A registration for push notifications.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct PushRegistration {
    /// The id by which it is removed.
    pub id: String,
    /// The address of the push service, `webpush`, or the name of a plug-in's service.
    pub service: String,
    /// The resource of the session that has registered.
    pub resource: Option<String>,
    /// The id of the device that has registered, if known. Revoking the device removes the registration.
    pub device: Option<String>,
    /// The name of the API key that issued the session's login token, if any. Revoking the key removes the registration.
    pub key: Option<String>,
    /// When the pending notification became due. Null if there is none.
    pub owed_since: Option<Time>,
    /// When notifications started failing. Null if the last one succeeded or none was sent.
    pub failing_since: Option<Time>,
    /// The number of failures since then.
    pub failures: u32,
    /// When the failed notification will be retried.
    pub retry_at: Option<Time>,
}

impl From<PushState> for PushRegistration {
    fn from(PushState { id, origin, service, resource, record }: PushState) -> Self {
        let failure = record.as_ref().and_then(|record| record.failure);
        PushRegistration {
            service: service.to_string(),
            resource,
            id: format!("{:016x}", id.0),
            device: origin.device.map(|device| device.to_string()),
            key: None,
            owed_since: record.and_then(|record| record.owed_since).map(Time),
            failing_since: failure.map(|failure| Time(failure.since)),
            failures: failure.map_or(0, |failure| failure.attempts),
            retry_at: failure.map(|failure| Time(failure.retry_at)),
        }
    }
}

impl Operation for GetDelivery {
    type Output = UserDelivery;

    const SPEC: Spec = Spec::get("get_delivery", "/v1/users/{user}/delivery", Scope::UsersRead)
        .example(r#"{"user": "ann@example.org"}"#);

    async fn run(self, call: &Call<'_>) -> Result<UserDelivery, Error> {
        let user = call.account(&self.user)?;
        let node = call.node;
        call.need_existing(&user).await?;

        let summary = node.storage.ask(GetInboxSummary { user: user.clone() }).await?;
        let list = ListInbox { user: user.clone(), device: None, after: None, limit: MAX_MESSAGES };
        let entries = node.storage.ask(list).await?;
        let mut push = Vec::new();
        for state in push::states(node, &user).await? {
            let key = match state.origin.key {
                Some(id) => node.storage.ask(GetApiKey { id }).await?.map(|key| key.name),
                None => None,
            };
            push.push(PushRegistration { key, ..PushRegistration::from(state) });
        }

        let live: Vec<_> = node.routes.locate_account(&user).iter().map(|route| route.index).collect();
        let describe = |entry: InboxEntry| WaitingMessage {
            from: entry.from.to_string(),
            time: Time(entry.stamp),
            expires: Time(entry.expires),
            bytes: entry.size,
            sessions: entry.sessions.iter().filter(|session| live.contains(&session.bind)).count(),
            devices: entry.devices.len(),
        };
        Ok(UserDelivery {
            waiting: summary.messages,
            waiting_bytes: summary.bytes,
            messages: entries.into_iter().map(describe).collect(),
            push_enabled: node.config().push.enabled,
            push,
        })
    }
}
