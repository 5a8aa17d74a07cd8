//! `althing api-key`: the keys of the HTTP API.

use std::time::Duration;

use clap::builder::{PossibleValue, PossibleValuesParser};
use clap::{Args, Subcommand};
use serde_json::json;

use althing_admin::operations::Scope;
use althing_admin::operations::keys::{CreateKey, Key, ListKeys, RevokeKey};
use althing_admin::operations::values::{Limit, Time};
use althing_base::runtime::clock;

use super::console::Format;
use super::domain;
use super::invite::parse_seconds;
use super::{CommonOptions, NodeOptions};

#[derive(Debug, Subcommand)]
pub(super) enum ApiKeyCommand {
    /// Create a key and print it; it cannot be shown again
    Create(CreateArgs),
    /// List the keys, with their last use
    List {
        /// Only the keys that can act on this domain
        #[arg(long)]
        domain: Option<String>,
        #[command(flatten)]
        common: CommonOptions,
    },
    /// Revoke a key immediately on all nodes, with its login tokens and their sessions
    Revoke(RevokeArgs),
}

#[derive(Debug, Args)]
pub(super) struct RevokeArgs {
    #[command(flatten)]
    key: NameArgs,
    /// Keep users logged in, for a routine rotation; the key stays listed as expired until you revoke it again
    #[arg(long)]
    keep_sessions: bool,
}

#[derive(Debug, Args)]
pub(super) struct NameArgs {
    /// The key's name, which identifies its changes in the log
    name: String,
    #[command(flatten)]
    node_options: NodeOptions,
    #[command(flatten)]
    format: Format,
}

#[derive(Debug, Args)]
pub(super) struct CreateArgs {
    #[command(flatten)]
    key: NameArgs,
    /// The key's permissions; repeat the option, or separate scopes with commas
    #[arg(long = "scope", value_name = "SCOPE", required = true, value_delimiter = ',', value_parser = scopes())]
    scopes: Vec<String>,
    /// Restrict the key to this domain and its rooms; can be repeated
    #[arg(long = "domain", value_name = "DOMAIN", value_delimiter = ',')]
    domains: Vec<String>,
    /// How long the key is valid, such as 12h or 90d; by default, until revoked
    #[arg(long = "for", value_name = "TIME", value_parser = parse_seconds)]
    duration_s: Option<u64>,
}

fn scopes() -> PossibleValuesParser {
    Scope::ALL.iter().map(|scope| PossibleValue::new(scope.name()).help(scope.about())).into()
}

pub(super) fn api_key(command: ApiKeyCommand) -> anyhow::Result<()> {
    match command {
        ApiKeyCommand::Create(args) => create(args),
        ApiKeyCommand::List { domain, common } => list(domain.as_deref(), common),
        ApiKeyCommand::Revoke(RevokeArgs { key: NameArgs { name, node_options, format }, keep_sessions }) => {
            node_options.open()?.run(&RevokeKey { name: name.clone(), keep_sessions })?;
            format.confirm(&json!({"name": name, "result": "revoked"}), format_args!("{name}: revoked"))
        }
    }
}

fn create(CreateArgs { key, scopes, domains, duration_s }: CreateArgs) -> anyhow::Result<()> {
    let expires = duration_s.map(|seconds| Time(clock::now().after(Duration::from_secs(seconds))));
    // The argument parser accepts only known names.
    let scopes = scopes.iter().filter_map(|name| Scope::named(name)).collect();
    let input = CreateKey { name: key.name, scopes, domains, expires };
    let created = key.node_options.open()?.run(&input)?;
    key.format.print(&created, || created.key.clone())
}

fn list(only: Option<&str>, CommonOptions { node_options, format }: CommonOptions) -> anyhow::Result<()> {
    let mut node = node_options.open()?;
    let only = domain::find(&mut node, only)?;
    let mut keys = node.list(&ListKeys { after: None, limit: Limit::default() })?;
    keys.retain(|key| domain::applies_to(&key.domains, only.as_ref()));
    let time = |time: Option<Time>| time.map_or_else(|| "never".to_owned(), |Time(time)| time.to_xep0082());
    let row = |key: Key| {
        let scopes = key.scope_labels();
        let domains = if key.domains.is_empty() { "all".to_owned() } else { key.domains.join(",") };
        vec![key.name, scopes.join(","), domains, time(key.expires), time(key.last_used)]
    };
    let head = ["NAME", "SCOPES", "DOMAINS", "EXPIRES", "LAST USED"];
    format.list(&head, keys, row)
}
