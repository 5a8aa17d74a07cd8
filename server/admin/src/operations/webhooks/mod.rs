//! Webhooks: endpoints to which the server posts events.

mod add;
mod list;
mod remove;
mod replay;
mod rotate;
mod skip;
mod test;

use std::time::Duration;

use althing_base::runtime::standard_webhooks::secret_text;
use althing_services::events::{self, Batch, Filter, ReadError};
use althing_services::webhooks::reload_everywhere;
use althing_storage::{ChangeWebhook, ListWebhooks as ListRows, Webhook, WebhookChange, WebhookSecret};

use crate::operations::prelude::*;

pub use add::AddWebhook;
pub use list::{ListWebhooks, WebhookStatus};
pub use remove::RemoveWebhook;
pub use replay::ReplayWebhook;
pub use rotate::RotateWebhookSecret;
pub use skip::SkipWebhookEvents;
pub use test::TestWebhook;

pub(super) const TABLE: &[Entry] = &[
    Entry::of::<AddWebhook>(),
    Entry::of::<ListWebhooks>(),
    Entry::of::<TestWebhook>(),
    Entry::of::<SkipWebhookEvents>(),
    Entry::of::<ReplayWebhook>(),
    Entry::of::<RotateWebhookSecret>(),
    Entry::of::<RemoveWebhook>(),
];

/// The new secret of a webhook.
#[derive(Serialize, Deserialize, JsonSchema)]
pub struct NewWebhookSecret {
    /// The name of the webhook.
    pub name: String,
    /// The secret, in the format that Standard Webhooks libraries expect.
    pub secret: String,
}

impl NewWebhookSecret {
    fn new(name: String, secret: WebhookSecret) -> Self {
        NewWebhookSecret { name, secret: secret_text(&secret.0) }
    }
}

/// A webhook's position in the log.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
pub struct WebhookPosition {
    /// The delivery continues after this cursor.
    pub cursor: String,
    /// The cursor before this change.
    pub previous: String,
}

fn random<const N: usize>(call: &Call<'_>) -> Result<[u8; N], Error> {
    call.node.random().ok_or_else(|| Error::unavailable("the system's random number generator failed"))
}

async fn all(call: &Call<'_>) -> Result<Vec<Webhook>, Error> {
    Ok(call.node.storage.ask(ListRows).await?)
}

async fn find(call: &Call<'_>, name: &str) -> Result<Webhook, Error> {
    let found = all(call).await?.into_iter().find(|webhook| webhook.name == name);
    found.inspect(|_| call.name_target(name)).ok_or_else(|| unknown(name))
}

fn unknown(name: &str) -> Error {
    Error::not_found(format!("no webhook is named {name}"))
}

async fn change(call: &Call<'_>, webhook: &Webhook, change: WebhookChange) -> Result<(), Error> {
    let result = call.node.storage.run(ChangeWebhook { id: webhook.id, change }).await;
    // Also if the result is unknown.
    reload_everywhere(call.node).await;
    if result? { Ok(()) } else { Err(unknown(&webhook.name)) }
}

/// How often a read follows the start of the log, which retention moves while a webhook is lagging.
const MAX_GAPS: usize = 20;

/// The first events that wait for a webhook, without their texts.
async fn waiting(call: &Call<'_>, webhook: &Webhook, limit: usize) -> Result<Batch, Error> {
    let filter = Filter { kinds: webhook.kinds, domains: Vec::new(), with_texts: false };
    let mut cursor = webhook.progress.cursor;
    for _ in 0..MAX_GAPS {
        match events::read(call.node, &filter, cursor, limit, Duration::ZERO).await {
            Err(ReadError::Gap { first }) => cursor = first,
            result => return Ok(result?),
        }
    }
    Err(Error::unavailable("the oldest events are being deleted: try again"))
}
