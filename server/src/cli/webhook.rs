//! `althing webhook`: endpoints to which the server posts events.

use anyhow::bail;
use clap::{Args, Subcommand};
use serde_json::json;

use althing_admin::operations::values::{Limit, Time};
use althing_admin::operations::webhooks::{
    AddWebhook, ListWebhooks, RemoveWebhook, ReplayWebhook, RotateWebhookSecret, SkipWebhookEvents,
    TestWebhook, WebhookPosition, WebhookStatus,
};
use althing_base::runtime::clock;
use althing_storage::EventKind;

use super::CommonOptions;
use super::console::Format;

#[derive(Debug, Subcommand)]
pub(super) enum WebhookCommand {
    /// Start posting events to a URL and print the signing secret, which cannot be shown again
    Add {
        /// The endpoint to post events to
        url: String,
        /// Event types, prefixes such as room, or all; they are enabled automatically
        #[arg(long, value_name = "KIND", required = true, num_args = 1.., value_delimiter = ',')]
        events: Vec<String>,
        /// The name of the webhook; defaults to the URL's host
        #[arg(long)]
        name: Option<String>,
        #[command(flatten)]
        common: CommonOptions,
    },
    /// List the webhooks, with their lag and their last error
    List(CommonOptions),
    /// Post a webhook.test event; exit code 1 unless the endpoint accepts it
    Test(NameArgs),
    /// Skip pending events
    Skip {
        #[command(flatten)]
        webhook: NameArgs,
        /// Skip only this many, oldest first
        #[arg(long, value_name = "NUMBER")]
        count: Option<usize>,
    },
    /// Resend the events that are still in the log
    Replay {
        #[command(flatten)]
        webhook: NameArgs,
        /// Only events after this cursor
        #[arg(long, value_name = "CURSOR")]
        after: Option<String>,
    },
    /// Generate and print a new secret; for 24 hours, requests are signed with the previous one too
    Rotate(NameArgs),
    /// Remove a webhook; its event types stay enabled
    Remove(NameArgs),
}

#[derive(Debug, Args)]
pub(super) struct NameArgs {
    /// The name of the webhook
    name: String,
    #[command(flatten)]
    common: CommonOptions,
}

pub(super) fn webhook(command: WebhookCommand) -> anyhow::Result<()> {
    match command {
        WebhookCommand::Add { url, events, name, common } => {
            let added = common.open()?.run(&AddWebhook { url, events, name })?;
            common.format.print(&added, || added.secret.clone())
        }
        WebhookCommand::List(common) => {
            let input = ListWebhooks { after: None, limit: Limit::default() };
            print_list(common.open()?.list(&input)?, common.format)
        }
        WebhookCommand::Test(NameArgs { name, common }) => {
            if let Some(error) = common.open()?.run(&TestWebhook { name: name.clone() })?.error {
                bail!("{name}: {error}");
            }
            let text = format!("{name}: the endpoint has accepted the event");
            common.format.confirm(&json!({"name": name, "result": "accepted"}), text)
        }
        WebhookCommand::Skip { webhook, count } => {
            let input = SkipWebhookEvents { name: webhook.name.clone(), count };
            print_position(&webhook, &webhook.common.open()?.run(&input)?)
        }
        WebhookCommand::Replay { webhook, after } => {
            let input = ReplayWebhook { name: webhook.name.clone(), after };
            print_position(&webhook, &webhook.common.open()?.run(&input)?)
        }
        WebhookCommand::Rotate(NameArgs { name, common }) => {
            let rotated = common.open()?.run(&RotateWebhookSecret { name })?;
            common.format.print(&rotated, || rotated.secret.clone())
        }
        WebhookCommand::Remove(NameArgs { name, common }) => {
            common.open()?.run(&RemoveWebhook { name: name.clone() })?;
            common
                .format
                .confirm(&json!({"name": name, "result": "removed"}), format_args!("{name}: removed"))
        }
    }
}

fn print_position(NameArgs { name, common }: &NameArgs, position: &WebhookPosition) -> anyhow::Result<()> {
    let WebhookPosition { cursor, previous } = position;
    common.format.print(position, || format!("{name}: continues after {cursor}, was at {previous}"))
}

fn print_list(webhooks: Vec<WebhookStatus>, format: Format) -> anyhow::Result<()> {
    let row = |webhook: WebhookStatus| {
        let is_all = webhook
            .events
            .iter()
            .map(String::as_str)
            .eq(althing_storage::EventKinds::ALL.iter().map(EventKind::name));
        let events = if is_all { "all".to_owned() } else { webhook.events.join(",") };
        let age = webhook.oldest.map(|Time(oldest)| format!(" ({} s)", clock::now().since(oldest).as_secs()));
        let bound = if webhook.lag_is_exact { "" } else { "up to " };
        let lag = format!("{bound}{}{}", webhook.lag, age.unwrap_or_default());
        let state = state_of(&webhook);
        let or_dash = |text: Option<String>| text.unwrap_or_else(|| "-".to_owned());
        vec![
            webhook.name,
            webhook.url,
            events,
            or_dash(webhook.node),
            lag,
            state,
            or_dash(webhook.last_error),
        ]
    };
    let head = ["NAME", "URL", "EVENTS", "NODE", "LAG", "STATE", "LAST ERROR"];
    format.list(&head, webhooks, row)
}

fn state_of(webhook: &WebhookStatus) -> String {
    let failing = webhook.failing_since.map(|Time(since)| format!("failing since {}", since.to_xep0082()));
    let mut parts = vec![failing.unwrap_or_else(|| "ok".to_owned())];
    parts.extend(webhook.last_gap.map(|Time(time)| format!("gap at {}", time.to_xep0082())));
    if !webhook.events_off.is_empty() {
        parts.push(format!("turned off: {}", webhook.events_off.join(",")));
    }
    parts.join("; ")
}
