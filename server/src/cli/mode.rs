//! `althing mode`: shows or changes whether the server is in private mode or in team mode.

use std::io::{self, IsTerminal as _};

use anyhow::{Context, ensure};
use clap::{Args, ValueEnum};
use serde_json::json;

use althing_admin::operations::plugins::{EnablePlugin, PluginStatus, PutPlugin, RemovePlugin};
use althing_admin::operations::server::mode::{DomainModes, GetModes, ListOmemoUsers, RemoveOmemoKeys};
use althing_base::config::Config;
use althing_plugins::bundled::TEAM_MODE;

use super::CommonOptions;
use super::account_access::AccountAccess;
use super::backup::Progress;
use super::connection::Connection;
use super::destruction::{Losses, Safeguards, confirm, print_preview};
use super::plugin::summarize;

/// Describes private mode in one line.
pub(super) const PRIVATE: &str =
    "private mode: apps can encrypt with OMEMO, and the web chat and bots cannot read those messages";
/// Describes team mode in one line.
pub(super) const TEAM: &str = "team mode: OMEMO is refused, so history, search and bots work on all devices";

/// Arguments of `althing mode`.
#[derive(Debug, Args)]
pub(super) struct ModeArgs {
    /// The new mode of all domains; without it, the current mode is shown
    mode: Option<NewMode>,
    #[command(flatten)]
    safeguards: Safeguards,
    #[command(flatten)]
    common: CommonOptions,
}

#[derive(Debug, Clone, Copy, ValueEnum)]
enum NewMode {
    /// Apps can encrypt with OMEMO, and invitations recommend them first
    Private,
    /// OMEMO is refused, and invitations recommend the web chat first; removing published keys always needs confirmation
    Team,
}

pub(super) fn mode(ModeArgs { mode, safeguards, common }: &ModeArgs) -> anyhow::Result<()> {
    let is_team = matches!(mode, Some(NewMode::Team));
    if safeguards.dry_run {
        let users = if is_team { list_omemo_users(common)? } else { Vec::new() };
        return print_preview(common.format, &json!({}), &lost_keys(users));
    }
    if is_team && !safeguards.yes {
        confirm_team_mode(common)?;
    }

    let mut node = common.open()?;
    let mut cleared_users = None;
    match mode {
        Some(NewMode::Team) => {
            // The plug-in comes first, because connected apps would publish their keys again.
            summarize(&install_plugin(&mut node)?).context(
                "team mode is not in force on all nodes, so no keys were removed: rerun the command",
            )?;
            let cleared = remove_keys(&mut node)
                .context("team mode is on, but some OMEMO keys are still published: rerun the command")?;
            cleared_users = Some(cleared);
        }
        Some(NewMode::Private) if !node.run(&GetModes {})?.team.is_empty() => {
            node.run(&RemovePlugin { name: TEAM_MODE.to_owned() })?;
        }
        Some(NewMode::Private) | None => {}
    }

    let modes = node.run(&GetModes {})?;
    let mut text = describe(&modes);
    if let Some(count) = cleared_users {
        text.push_str(&format!("\nusers whose OMEMO keys were removed: {count}"));
    }
    let fields = json!({"private": modes.private, "team": modes.team, "cleared_users": cleared_users});
    common.format.confirm(&fields, text)
}

/// Puts a new server into team mode. It need not be running.
pub(super) fn start_in_team_mode(config: &Config) -> anyhow::Result<()> {
    Connection::with(Box::pin(AccountAccess::by(config)), |node| {
        ensure!(
            node.list(&ListOmemoUsers::default())?.is_empty(),
            "users of this server have published OMEMO keys: omit --team, and then run `althing mode team`"
        );
        install_plugin(node).map(drop)
    })
}

/// Unlike other removals, this one ignores `commands.confirm`: it ends the encryption of other people's chats.
fn confirm_team_mode(common: &CommonOptions) -> anyhow::Result<()> {
    let users = list_omemo_users(common)?;
    if users.is_empty() {
        return Ok(());
    }
    ensure!(
        io::stdin().is_terminal(),
        "nothing was changed: team mode removes the published OMEMO keys (users: {}). Pass --yes to confirm",
        users.len()
    );
    confirm("Switch to team mode", Ok(lost_keys(users)))
}

fn list_omemo_users(common: &CommonOptions) -> anyhow::Result<Vec<String>> {
    Ok(common.open()?.list(&ListOmemoUsers::default())?.into_iter().map(|listed| listed.user).collect())
}

fn lost_keys(users: Vec<String>) -> Losses {
    let mut losses = Losses::default();
    for user in users {
        losses.add_name("users' published OMEMO keys", user);
    }
    if !losses.is_empty() {
        let note = "Encrypted chats stop working until their users turn off OMEMO in their apps.";
        losses.notes.push(note.to_owned());
    }
    losses
}

fn install_plugin(node: &mut Connection) -> anyhow::Result<PluginStatus> {
    let name = TEAM_MODE.to_owned();
    let plugin = PutPlugin {
        name: name.clone(),
        bundled: Some(name.clone()),
        domains: Some(Vec::new()),
        ..PutPlugin::default()
    };
    let status = node.run(&plugin)?;
    if status.enabled { Ok(status) } else { node.run(&EnablePlugin { name }) }
}

/// Returns the number of users who had keys. A failure for one user does not keep the others' keys published.
fn remove_keys(node: &mut Connection) -> anyhow::Result<usize> {
    let users = node.list(&ListOmemoUsers::default())?;
    let mut progress = Progress::default();
    let mut first_error = None;
    for (done, listed) in users.iter().enumerate() {
        progress.report(|| format!("removing OMEMO keys: {done} of {} users", users.len()));
        if let Err(error) = node.run(&RemoveOmemoKeys { user: listed.user.clone() }) {
            first_error.get_or_insert_with(|| error.context(listed.user.clone()));
        }
    }
    first_error.map_or(Ok(users.len()), Err)
}

/// The domains are named only if their modes differ.
fn describe(DomainModes { private, team }: &DomainModes) -> String {
    match (private.is_empty(), team.is_empty()) {
        (_, true) => PRIVATE.to_owned(),
        (true, false) => TEAM.to_owned(),
        (false, false) => format!("{PRIVATE}\n  {}\n{TEAM}\n  {}", private.join(", "), team.join(", ")),
    }
}
