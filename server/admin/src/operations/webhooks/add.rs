//! Adds a webhook.

use hyper::Uri;

use althing_services::events;
use althing_services::webhooks::reload_everywhere;
use althing_storage::{EventKinds, MAX_WEBHOOKS, SwitchEvents, Webhook, WebhookProgress, WebhookSecret};

use super::{NewWebhookSecret, all, random};
use crate::operations::events::parse_kinds;
use crate::operations::prelude::*;
use crate::operations::values::{MAX_NAME_BYTES, check_name};

const MAX_URL_BYTES: usize = 2_000;

/// Add a webhook
///
/// The webhook receives new events from all domains, including message bodies. Its event types are enabled automatically.
/// The secret is returned only in this response.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct AddWebhook {
    /// The endpoint: an `https` or `http` URL without credentials.
    pub url: String,
    /// The event types: names, prefixes such as `room`, or `all`.
    pub events: Vec<String>,
    /// Its name: up to 64 letters, digits, `-`, `_` and `.`, beginning with a letter or digit. Defaults to the URL's host.
    pub name: Option<String>,
}

impl Operation for AddWebhook {
    type Output = NewWebhookSecret;

    const SPEC: Spec = Spec::post("add_webhook", "/v1/webhooks", Scope::All)
        .errors(&[ErrorKind::Conflict, ErrorKind::Full])
        .example(
            r#"{"url": "https://app.example.org/hook", "events": ["message.undelivered"], "name": "push"}"#,
        );

    async fn run(self, call: &Call<'_>) -> Result<NewWebhookSecret, Error> {
        let host = host_of(&self.url)?;
        let name = self.name.unwrap_or_else(|| default_name(&host));
        check_name(&name)?;
        call.name_target(&name);
        let kinds = parse_kinds(&self.events)?;
        if kinds.is_empty() {
            return Err(Error::invalid("a webhook needs at least one event type"));
        }

        // Before the kinds are turned on. The store checks both again.
        let others = all(call).await?;
        let taken = || {
            Error::conflict(format!(
                "a webhook named {name} already exists: remove it, or choose another name"
            ))
        };
        if others.iter().any(|other| other.name == name) {
            return Err(taken());
        }
        if others.len() >= MAX_WEBHOOKS {
            return Err(Error::new(
                ErrorKind::Full,
                format!("a server can have at most {MAX_WEBHOOKS} webhooks"),
            ));
        }

        let id = u64::from_be_bytes(random(call)?);
        let secret = WebhookSecret(random(call)?);
        call.node.storage.run(SwitchEvents { enable: kinds, disable: EventKinds::default() }).await?;
        let cursor = events::bounds(call.node, kinds).await?.last;
        let webhook = Box::new(Webhook {
            id,
            name: name.clone(),
            url: self.url,
            kinds,
            created: call.node.now(),
            revision: 0,
            holder: None,
            progress: WebhookProgress { cursor, ..WebhookProgress::default() },
        });
        if !call.node.storage.run(althing_storage::AddWebhook { webhook, secret }).await? {
            return Err(taken());
        }

        reload_everywhere(call.node).await;
        tracing::info!(webhook = name, "webhook added by {}", call.caller.role);
        Ok(NewWebhookSecret::new(name, secret))
    }
}

/// Checks a URL, and returns its host.
fn host_of(text: &str) -> Result<String, Error> {
    let invalid_url = || {
        Error::invalid(format!(
            "a URL such as https://app.example.org/hook is needed, in ASCII, with up to {MAX_URL_BYTES} characters"
        ))
    };
    if !text.is_ascii() || text.len() > MAX_URL_BYTES {
        return Err(invalid_url());
    }

    let url: Uri = text.parse().map_err(|_| invalid_url())?;
    if !matches!(url.scheme_str(), Some("http" | "https")) {
        return Err(invalid_url());
    }
    let authority = url.authority().ok_or_else(invalid_url)?;
    if authority.as_str().contains('@') {
        return Err(Error::invalid(
            "the URL cannot have a user or password: the signature authenticates requests",
        ));
    }

    // `Uri` takes an invalid port for none.
    let has_valid_port =
        authority.as_str() == authority.host() || authority.port_u16().is_some_and(|port| port > 0);
    let host = authority.host().trim_matches(['[', ']']);
    if has_valid_port && !host.is_empty() { Ok(host.to_owned()) } else { Err(invalid_url()) }
}

fn default_name(host: &str) -> String {
    let name = host.replace(':', "-");
    name.trim_start_matches('-').chars().take(MAX_NAME_BYTES).collect()
}
