//! `althing events`: prints the event log, and turns its kinds on and off.

use clap::{Args, Subcommand};
use serde_json::json;

use althing_admin::operations::events::{
    EventKindState, ListEventKinds, ListEvents, SwitchEventKinds, parse_kinds,
};
use althing_admin::operations::values::Limit;
use althing_services::events::Event;

use super::CommonOptions;
use super::backup::note;
use super::connection::Connection;
use super::console::{print_next, to_json};

/// How long each request of `--follow` waits for an event, in seconds.
const FOLLOW_WAIT_S: u64 = 10;

#[derive(Debug, Args)]
#[command(args_conflicts_with_subcommands = true)]
pub(super) struct EventsArgs {
    #[command(subcommand)]
    command: Option<EventsCommand>,
    #[command(flatten)]
    selection: Selection,
}

#[derive(Debug, Args)]
struct Selection {
    /// Print new events as they happen; without --after, skip past events
    #[arg(long)]
    follow: bool,
    /// Begin after this cursor, which --json shows for each event
    #[arg(long, value_name = "CURSOR")]
    after: Option<String>,
    /// Only this event type or prefix, such as audit; can be repeated
    #[arg(long = "kind", value_name = "KIND", value_delimiter = ',')]
    kinds: Vec<String>,
    /// Only the events of this domain and its rooms
    #[arg(long, value_name = "DOMAIN")]
    domain: Option<String>,
    #[command(flatten)]
    common: CommonOptions,
}

#[derive(Debug, Subcommand)]
enum EventsCommand {
    /// Print the event log; the default
    List(Selection),
    /// Start recording these event types on all nodes
    Enable(SwitchArgs),
    /// Stop recording these event types
    Disable(SwitchArgs),
    /// List the event types and whether they are enabled
    Kinds(CommonOptions),
}

#[derive(Debug, Args)]
struct SwitchArgs {
    /// Event types, prefixes such as room, or all
    #[arg(value_name = "KIND", required = true, value_delimiter = ',')]
    kinds: Vec<String>,
    #[command(flatten)]
    common: CommonOptions,
}

pub(super) fn events(args: EventsArgs) -> anyhow::Result<()> {
    match args.command {
        Some(EventsCommand::Enable(args)) => switch(&args.common, args.kinds, Vec::new()),
        Some(EventsCommand::Disable(args)) => switch(&args.common, Vec::new(), args.kinds),
        Some(EventsCommand::Kinds(args)) => list_kinds(args),
        Some(EventsCommand::List(selection)) => print_events(selection),
        None => print_events(args.selection),
    }
}

fn switch(common: &CommonOptions, enable: Vec<String>, disable: Vec<String>) -> anyhow::Result<()> {
    let kinds = common.open()?.run(&SwitchEventKinds { enable, disable })?.items;
    let enabled = Vec::from_iter(kinds.iter().filter(|kind| kind.enabled).map(|kind| kind.name.as_str()));
    let names = if enabled.is_empty() { "none".to_owned() } else { enabled.join(" ") };
    common.format.confirm(&json!({"enabled": enabled}), format_args!("enabled: {names}"))
}

fn list_kinds(CommonOptions { node_options, format }: CommonOptions) -> anyhow::Result<()> {
    let kinds = node_options.open()?.run(&ListEventKinds {})?.items;
    let row = |kind: EventKindState| {
        vec![kind.name, if kind.enabled { "on" } else { "off" }.to_owned(), kind.description]
    };
    format.list(&["KIND", "STATE", "WRITTEN WHEN"], kinds, row)
}

fn print_events(Selection { follow, after, kinds, domain, common }: Selection) -> anyhow::Result<()> {
    let mut node = common.open()?;
    note_disabled(&mut node, &kinds);

    let after = after.or_else(|| follow.then(|| "now".to_owned()));
    let kinds = (!kinds.is_empty()).then(|| kinds.join(","));
    let wait = if follow { FOLLOW_WAIT_S } else { 0 };
    let mut input = ListEvents { after, kinds, domain, limit: Limit(Limit::MAX), wait };
    loop {
        let batch = node.run(&input)?;
        for event in batch.items {
            print_next(if common.format.json { to_json(&event)? } else { line(event) })?;
        }
        if batch.lag == 0 && !follow {
            return Ok(());
        }
        input.after = Some(batch.next);
    }
}

/// Gives a hint if none of `kinds` is enabled. Errors are left to the request for the events.
fn note_disabled(node: &mut Connection, kinds: &[String]) {
    let wanted = if kinds.is_empty() { parse_kinds(&["all"]) } else { parse_kinds(kinds) };
    let (Ok(wanted), Ok(states)) = (wanted, node.run(&ListEventKinds {})) else { return };
    let is_wanted = |state: &EventKindState| wanted.iter().any(|kind| kind.name() == state.name);
    if states.items.iter().any(|state| state.enabled && is_wanted(state)) {
        return;
    }

    let names = if kinds.is_empty() { "KIND".to_owned() } else { kinds.join(" ") };
    note(format_args!(
        "these events are not being recorded; turn them on with `althing events enable {names}`"
    ));
}

/// An event in one line. The values are JSON, so a user's text cannot begin another line or control the terminal.
fn line(Event { time, kind, apikey, data, .. }: Event) -> String {
    let fields = data.into_iter().chain([("apikey".to_owned(), json!(apikey))]);
    let fields = fields.filter(|(name, value)| name != "xml" && !value.is_null());
    let fields: String = fields.map(|(name, value)| format!(" {name}={value}")).collect();
    format!("{} {kind}{}", time.0.to_xep0082(), fields.replace(char::is_control, "\u{fffd}"))
}
