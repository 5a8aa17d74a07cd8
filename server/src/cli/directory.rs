//! `althing directory`: the synchronization with LDAP directories, and the reassignment of accounts.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::ensure;
use clap::{Args, Subcommand};
use serde_json::json;

use althing_admin::operations::directories::{
    AdoptAccount, Directory, DirectoryRound, LinkByExternalId, ListDirectories, ResetBinding, SyncDirectory,
};
use althing_admin::operations::users::{GetUser, ListUsers};

use super::CommonOptions;
use super::backup::note;
use super::connection::Connection;
use super::console::{print_next, to_json};

/// Interval at which the command looks whether a round has ended.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
const NO_DIRECTORY: &str = "no directory is synchronized: add [sources.ldap.sync] to the configuration";

#[derive(Debug, Subcommand)]
pub(super) enum DirectoryCommand {
    /// Show the last synchronization, and the administrators from the directory
    Status(StatusArgs),
    /// Synchronize now, and wait for the result
    Sync(SyncArgs),
    /// Reassign accounts and their data to the people who now have their names in the directory or at the provider
    Adopt(AdoptArgs),
    /// Link existing accounts to the people whom SCIM has matched with them, so that nobody needs the old password
    Link(LinkArgs),
}

#[derive(Debug, Args)]
pub(super) struct StatusArgs {
    /// Only this domain
    domain: Option<String>,
    #[command(flatten)]
    common: CommonOptions,
}

#[derive(Debug, Args)]
pub(super) struct SyncArgs {
    #[command(flatten)]
    status: StatusArgs,
    /// Proceed even if many users or all group members are gone, and read all profiles again
    #[arg(long)]
    force: bool,
}

#[derive(Debug, Args)]
pub(super) struct AdoptArgs {
    /// The accounts, as name@domain
    #[arg(value_name = "USER", required_unless_present = "all")]
    users: Vec<String>,
    /// All enabled accounts of this domain, and those that SCIM knows by id, after migrating to a new directory or issuer
    #[arg(long, value_name = "DOMAIN", conflicts_with = "users")]
    all: Option<String>,
    #[command(flatten)]
    common: CommonOptions,
}

#[derive(Debug, Args)]
pub(super) struct LinkArgs {
    /// The accounts, as name@domain
    #[arg(value_name = "USER", required_unless_present = "all")]
    users: Vec<String>,
    /// All enabled accounts of this domain that SCIM has matched
    #[arg(long, value_name = "DOMAIN", conflicts_with = "users")]
    all: Option<String>,
    #[command(flatten)]
    common: CommonOptions,
}

pub(super) fn directory(command: DirectoryCommand) -> anyhow::Result<()> {
    match command {
        DirectoryCommand::Status(args) => status(args, None),
        DirectoryCommand::Sync(SyncArgs { status: args, force }) => status(args, Some(force)),
        DirectoryCommand::Adopt(args) => adopt(args),
        DirectoryCommand::Link(args) => link(args),
    }
}

/// Prints the state of the directories. With `force`, each has a round first.
fn status(StatusArgs { domain, common }: StatusArgs, force: Option<bool>) -> anyhow::Result<()> {
    let mut node = common.open()?;
    let mut directories = node.run(&ListDirectories {})?.directories;
    directories.retain(|it| domain.as_ref().is_none_or(|domain| domain.eq_ignore_ascii_case(&it.domain)));
    ensure!(!directories.is_empty(), NO_DIRECTORY);

    let mut has_failed = false;
    for mut directory in directories {
        if let Some(force) = force {
            let input = SyncDirectory { domain: directory.domain.clone(), force };
            let request = node.run(&input)?.request;
            while directory.last_round.as_ref().is_none_or(|round| round.request < request) {
                std::thread::sleep(POLL_INTERVAL);
                let all = node.run(&ListDirectories {})?.directories;
                let found = all.into_iter().find(|it| it.domain == directory.domain);
                directory = found.ok_or_else(|| anyhow::anyhow!(NO_DIRECTORY))?;
            }
        }

        has_failed |= directory.last_round.as_ref().is_some_and(|round| round.failure.is_some());
        print_next(if common.format.json { to_json(&directory)? } else { describe(&directory) })?;
    }

    ensure!(!has_failed, "the last synchronization failed");
    Ok(())
}

fn describe(Directory { domain, admins, last_round, last_success }: &Directory) -> String {
    let Some(round) = last_round else {
        return format!("{domain}: the first synchronization has not finished yet");
    };
    let DirectoryRound { users, joined, left, profiles, memberships, skipped, .. } = round;
    let mut lines = vec![
        format!("{domain}: {users} users at {}", round.ended.0.to_xep0082()),
        format!(
            "  joined: {joined}, left: {left}, profiles: {profiles}, memberships: {memberships}, skipped: {skipped}"
        ),
    ];
    if !admins.is_empty() {
        lines.push(format!("  administrators: {}", admins.join(", ")));
    }
    lines.extend(round.problems.iter().map(|problem| format!("  skipped: {problem}")));
    if let Some(failure) = &round.failure {
        let success = last_success.map_or_else(|| "never".to_owned(), |time| time.0.to_xep0082());
        lines.push(format!("  failed: {failure}\n  last complete round: {success}"));
    }
    lines.join("\n")
}

fn adopt(AdoptArgs { users, all, common }: AdoptArgs) -> anyhow::Result<()> {
    let is_migration = all.is_some();
    let mut node = common.open()?;
    let enabled = [users, accounts_of(&mut node, all.clone(), false)?].concat();
    let disabled = BTreeSet::from_iter(accounts_of(&mut node, all, true)?);
    change_each(enabled.iter().chain(&disabled), &common, "adopted", &mut |user| {
        if disabled.contains(user) {
            // A leaver's name may have a new holder, so only an id can move this account.
            let is_identified = node.run(&GetUser { user: user.to_owned() })?.is_identified();
            let reset = ResetBinding { user: user.to_owned(), former_issuer: true };
            return Ok(is_identified && node.run(&reset)?.changed);
        }
        let changed = adopt_one(&mut node, user, is_migration)?;
        if changed && !is_migration && node.run(&GetUser { user: user.to_owned() })?.disabled {
            note(format_args!("{user} stays disabled until you run `althing user enable {user}`"));
        }
        Ok(changed)
    })
}

fn link(LinkArgs { users, all, common }: LinkArgs) -> anyhow::Result<()> {
    let if_matched = all.is_some();
    let mut node = common.open()?;
    let users = [users, accounts_of(&mut node, all, false)?].concat();
    change_each(users.iter(), &common, "linked", &mut |user| {
        Ok(node.run(&LinkByExternalId { user: user.to_owned(), if_matched })?.changed)
    })?;
    if if_matched {
        note(format_args!(
            "accounts that SCIM has not matched stay unlinked: see `althing user list --unlinked`"
        ));
    }
    Ok(())
}

/// The disabled or the enabled accounts of a domain, if one is given.
fn accounts_of(node: &mut Connection, domain: Option<String>, disabled: bool) -> anyhow::Result<Vec<String>> {
    if domain.is_none() {
        return Ok(Vec::new());
    }
    let listed = node.list(&ListUsers { domain, disabled: Some(disabled), ..ListUsers::default() })?;
    Ok(listed.into_iter().map(|item| item.user).collect())
}

/// Calls `change` for each user, and prints `verb` for each account that it has changed.
fn change_each<'a>(
    users: impl Iterator<Item = &'a String>,
    common: &CommonOptions,
    verb: &str,
    change: &mut dyn FnMut(&str) -> anyhow::Result<bool>,
) -> anyhow::Result<()> {
    let users = Vec::from_iter(users);
    let mut failures = 0;
    for user in &users {
        match change(user) {
            Ok(changed) => {
                let result = if changed { verb } else { "unchanged" };
                common
                    .format
                    .confirm(&json!({"jid": user, "result": result}), format_args!("{user}: {result}"))?;
            }
            Err(error) => {
                failures += 1;
                let fields = json!({"jid": user, "result": "failed", "error": format!("{error:#}")});
                common.format.confirm(&fields, format_args!("{user}: {error:#}"))?;
            }
        }
    }

    ensure!(failures == 0, "{failures} of {} accounts were not {verb}", users.len());
    Ok(())
}

/// Reassigns the account in each of its sources. Returns whether anything has changed.
fn adopt_one(node: &mut Connection, user: &str, is_migration: bool) -> anyhow::Result<bool> {
    let changed = match node.run(&ResetBinding { user: user.to_owned(), former_issuer: is_migration }) {
        Ok(reset) if !reset.has_directory => return Ok(reset.changed),
        Ok(reset) => reset.changed,
        // Resetting a binding needs all scopes, whereas `users:write` is enough for the directory entry.
        Err(error) => {
            let Ok(adopted) = node.run(&AdoptAccount { user: user.to_owned() }) else { return Err(error) };
            note(format_args!("{user}: only the directory entry was checked: {error:#}"));
            return Ok(adopted.changed);
        }
    };
    Ok(node.run(&AdoptAccount { user: user.to_owned() })?.changed || changed)
}
