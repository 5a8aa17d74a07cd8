//! `althing spam`: finds the source of spam, blocks it, and removes what it has sent.

use anyhow::Context;
use clap::{Args, Subcommand};

use althing_admin::operations::spam::{
    BlockServer, BlockedServer, ListBlockedServers, ListSpamSources, PreviewSpamPurge, PurgeSpam,
    ServerBlockChange, SpamPurge, SpamSource, SpamSources, UnblockServer,
};
use althing_admin::operations::values::Limit;

use super::CommonOptions;
use super::backup::Progress;
use super::destruction::{Losses, Outcome, Pass, Safeguards};
use super::table::table;

#[derive(Debug, Subcommand)]
pub(super) enum SpamCommand {
    /// List the remote domains that have sent the most in the last 24 hours
    Sources(CommonOptions),
    /// Block a remote server and its subdomains on all nodes
    Block(RemoteDomainArgs),
    /// Unblock a remote server
    Unblock(RemoteDomainArgs),
    /// List the blocked servers
    Blocked(CommonOptions),
    /// Permanently remove a sender's pending and archived messages, room messages and subscription requests
    Purge {
        /// The sender: user@domain, or a domain for all its addresses
        sender: String,
        #[command(flatten)]
        options: CommonOptions,
        #[command(flatten)]
        safeguards: Safeguards,
    },
}

/// Arguments that name a remote server.
#[derive(Debug, Args)]
pub(super) struct RemoteDomainArgs {
    /// The remote domain
    domain: String,
    #[command(flatten)]
    options: CommonOptions,
}

pub(super) fn spam(command: SpamCommand) -> anyhow::Result<()> {
    match command {
        SpamCommand::Sources(CommonOptions { node_options, format }) => {
            let sources = node_options.open()?.run(&ListSpamSources { limit: Limit::default() })?;
            format.print(&sources, || describe_sources(&sources))
        }
        SpamCommand::Block(RemoteDomainArgs { domain, options }) => {
            let change = options.open()?.run(&BlockServer { domain })?;
            options.format.print(&change, || describe_change(&change, "blocked"))
        }
        SpamCommand::Unblock(RemoteDomainArgs { domain, options }) => {
            let change = options.open()?.run(&UnblockServer { domain })?;
            let text = match change.blocked {
                true => "block removed, but the configuration or the block of a parent domain still applies",
                false => "unblocked",
            };
            options.format.print(&change, || describe_change(&change, text))
        }
        SpamCommand::Blocked(CommonOptions { node_options, format }) => {
            let servers =
                node_options.open()?.list(&ListBlockedServers { after: None, limit: Limit::default() })?;
            let row = |server: BlockedServer| {
                let source = if server.configured { "federation.block" } else { "operator" };
                vec![server.domain, source.to_owned()]
            };
            format.list(&["DOMAIN", "BLOCKED BY"], servers, row)
        }
        SpamCommand::Purge { sender, options, safeguards } => {
            let action = format!("Permanently remove what {sender} has sent");
            safeguards
                .run(options.config_file(), options.format, &action, &|pass| purge(&sender, &options, pass))
        }
    }
}

fn describe_sources(SpamSources { domains, silent_nodes }: &SpamSources) -> String {
    let row = |source: &SpamSource| {
        vec![
            source.domain.clone(),
            source.messages.to_string(),
            source.room_messages.to_string(),
            source.requests.to_string(),
            if source.blocked { "yes" } else { "no" }.to_owned(),
        ]
    };
    let text = match domains.is_empty() {
        true => "No messages or subscription requests from remote servers have been counted.\n".to_owned(),
        false => table(&["DOMAIN", "MESSAGES", "IN ROOMS", "REQUESTS", "BLOCKED"], domains.iter().map(row)),
    };
    super::servers::with_silent_nodes(&text, silent_nodes)
}

fn describe_change(ServerBlockChange { domain, unanswered, .. }: &ServerBlockChange, text: &str) -> String {
    match *unanswered {
        0 => format!("{domain}: {text}"),
        count => format!("{domain}: {text}; nodes that did not respond and will apply this later: {count}"),
    }
}

fn purge(sender: &str, options: &CommonOptions, pass: Pass) -> anyhow::Result<Outcome<SpamPurge>> {
    let mut node = options.open()?;
    let mut all = SpamPurge::default();
    let mut progress = Progress::default();

    loop {
        let step = match pass {
            Pass::Preview => node.run(&PreviewSpamPurge { sender: sender.to_owned(), after: all.next })?,
            Pass::Real => node
                .run(&PurgeSpam { sender: sender.to_owned(), after: all.next })
                .with_context(|| format!("the purge of {sender} is not complete"))?,
        };
        all = SpamPurge {
            messages: all.messages + step.messages,
            room_messages: all.room_messages + step.room_messages,
            requests: all.requests + step.requests,
            ..step
        };
        let Some(stage) = &all.stage else { break };
        progress.report(|| format!("{stage}; so far {}", counted(&all)));
    }

    let mut losses = Losses::default();
    losses.add_count("messages to others", all.messages);
    losses.add_count("messages in rooms", all.room_messages);
    losses.add_count("subscription requests", all.requests);
    Ok(Outcome { summary: format!("{sender}: purged; {}", counted(&all)), fields: all, losses })
}

fn counted(SpamPurge { messages, room_messages, requests, .. }: &SpamPurge) -> String {
    format!("messages: {messages}, in rooms: {room_messages}, subscription requests: {requests}")
}
