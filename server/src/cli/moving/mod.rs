//! `althing import`, `althing export`, and `althing restore` of single users or rooms. The crate `althing-transfer` does the work.

mod connection;

use std::io;
use std::path::PathBuf;
use std::process::ExitCode;

use anyhow::{Context, bail, ensure};
use clap::Args;
use serde::Serialize;
use serde_json::json;

use althing_admin::control::account_address;
use althing_base::config::Config;
use althing_moving::readers::Options;
use althing_proto::jid::BareJid;
use althing_proto::time::Timestamp;
use althing_transfer::{Destination, Finished, ImportOptions, RestoreOptions, RestoreTarget, Selection};

use super::account_access::{AccountAccess, AccountOptions};
use super::backup::note;
use super::connection::Connection;
use super::console::Format;
use super::restore::{RestoreArgs, verify};
use super::vocabulary::refuse_verb;
use connection::{STANDARD_ERROR, open};

/// The folder for the temporary store, unless `TMPDIR` names another. `/tmp` is often in memory.
const TEMPORARY_FOLDER: &str = "/var/tmp";
/// The exit code of an import that has read all it could, but found broken data.
const EXIT_BROKEN: u8 = 3;
/// The exit code of an import that leaves data behind which users may miss.
const EXIT_LEFT_BEHIND: u8 = 4;

/// Arguments of `althing import`.
#[derive(Debug, Args)]
pub(super) struct ImportArgs {
    #[command(flatten)]
    options: AccountOptions,
    /// Only report what would be imported, and what is skipped or corrupt
    #[arg(long)]
    dry_run: bool,
    /// Merge data into existing accounts, which keep their passwords and current data
    #[arg(long)]
    merge: bool,
    /// Only this account, room or domain, even if it was deleted after an earlier import; can be repeated
    #[arg(long, value_name = "JID", value_parser = BareJid::new)]
    only: Vec<BareJid>,
    /// Skip messages older than archive.retention_days, instead of stopping at the first one
    #[arg(long)]
    skip_expired: bool,
    /// List every skipped item
    #[arg(long)]
    verbose: bool,
    /// The domain of the accounts, if the database does not name it and this server has several
    #[arg(long)]
    domain: Option<String>,
    /// The folder with ejabberd's uploaded files: the docroot of mod_http_upload
    #[arg(long, value_name = "FOLDER")]
    uploads: Option<PathBuf>,
    #[command(flatten)]
    format: Format,
    /// Prosody's data directory, ejabberd's dump, Openfire's embedded-db, an SQLite file, a MySQL or PostgreSQL dump (may be gzipped),
    /// postgresql://USER@HOST/DATABASE (password: PGPASSWORD), or a file or directory in XEP-0227 format
    #[arg(value_name = "PATH")]
    source: PathBuf,
}

/// Arguments of `althing export`.
#[derive(Debug, Args)]
pub(super) struct ExportArgs {
    #[command(flatten)]
    options: AccountOptions,
    /// Export one whole domain: settings, accounts, uploaded files, rooms, pubsub nodes and groups
    #[arg(long, conflicts_with_all = ["user", "personal", "room", "rooms", "groups"], value_parser = BareJid::new)]
    domain: Option<BareJid>,
    /// Only this account
    #[arg(long, value_name = "JID")]
    user: Option<String>,
    /// Personal data export: FILE is a new directory that also gets the user's room messages and files, but no password hashes
    #[arg(long, requires = "user", conflicts_with_all = ["replace", "room", "rooms", "groups"])]
    personal: bool,
    /// This room, instead of all accounts; can be repeated
    #[arg(long, value_name = "JID", value_parser = BareJid::new)]
    room: Vec<BareJid>,
    /// All rooms, instead of all accounts
    #[arg(long, conflicts_with = "room")]
    rooms: bool,
    /// All shared roster groups, instead of all accounts
    #[arg(long)]
    groups: bool,
    /// Omit the contacts that shared roster groups add to rosters. Only an import into Althing restores them
    #[arg(long, conflicts_with_all = ["user", "personal", "room", "rooms", "groups"])]
    compact_rosters: bool,
    /// Only archived messages since this day (UTC) or time: 2030-01-31, or 2030-01-31T12:00:00Z
    #[arg(long, value_name = "TIME", value_parser = |text: &str| parse_time(text, "00:00:00"))]
    since: Option<Timestamp>,
    /// Only archived messages up to and including this day (UTC) or time
    #[arg(long, value_name = "TIME", value_parser = |text: &str| parse_time(text, "23:59:59.999"))]
    until: Option<Timestamp>,
    /// Replace FILE if it exists
    #[arg(long)]
    replace: bool,
    #[command(flatten)]
    format: Format,
    /// The file to write, which only its owner can read; "-": standard output
    file: PathBuf,
}

/// Parses a time, or a day that then gets `time_of_day`.
fn parse_time(text: &str, time_of_day: &str) -> anyhow::Result<Timestamp> {
    let time =
        Timestamp::from_xep0082(text).or_else(|| Timestamp::from_xep0082(&format!("{text}T{time_of_day}Z")));
    time.context("use a date such as 2030-01-31, or a time such as 2030-01-31T12:00:00Z")
}

pub(super) fn import(args: &ImportArgs) -> anyhow::Result<ExitCode> {
    let ImportArgs { dry_run, merge, skip_expired, verbose, .. } = *args;
    let options = ImportOptions { dry_run, merge, only: args.only.clone(), skip_expired, verbose };
    let reading = Options { domain: args.domain.clone(), uploads: args.uploads.clone() };
    let store = open(Connection::open(Box::pin(AccountAccess::open(&args.options)))?)?;
    print_report(args.format, althing_transfer::import(store, &args.source, reading, &options)?)
}

pub(super) fn export(args: &ExportArgs) -> anyhow::Result<()> {
    let ExportArgs { rooms, groups, compact_rosters, since, until, replace, .. } = *args;
    let name = args.file.to_string_lossy();
    if !replace {
        refuse_verb(&name, &format!("For a file of this name, write ./{name}"))?;
    }
    ensure!(name != "-" || !args.format.json, "--json needs standard output, so give a path, not \"-\"");
    ensure!(until.is_none() || since <= until, "--since is later than --until");
    let store = open(Connection::open(Box::pin(AccountAccess::open(&args.options)))?)?;
    let mut stdout = io::stdout();
    let user = args.user.as_ref().map(|jid| account_address(jid, &store.settings.domains)).transpose()?;
    let selection = Selection {
        domain: args.domain.clone(),
        user,
        room: args.room.clone(),
        rooms,
        groups,
        compact_rosters,
        since,
        until,
    };
    let destination = match (args.personal, args.file.as_os_str() == "-") {
        (true, true) => bail!("--personal writes a folder: give its name in place of \"-\""),
        (true, false) => Destination::PersonalFolder(&args.file),
        (false, true) => Destination::Stream(&mut stdout),
        (false, false) => Destination::File { path: &args.file, replace },
    };
    althing_transfer::export(store, &selection, destination)?;
    if args.format.json {
        args.format.confirm(&json!({"file": name}), "")?;
    }
    Ok(())
}

/// The output of `restore --json` for one user or room.
#[derive(Serialize)]
struct Restored<'a, R> {
    #[serde(flatten)]
    report: &'a R,
    jid: &'a str,
}

/// Restores the users or the rooms that `args` name. A failure does not stop the others.
pub(super) fn restore_some(args: &RestoreArgs) -> anyhow::Result<ExitCode> {
    // Fails before the backup is read. The node would close a connection that is idle for so long.
    args.node_options.open().context("restoring one user or room needs a running server")?;
    let mut file = verify(args)?;
    note(file.describe());
    file.describe_time().iter().for_each(note);

    // With --socket, there may be no configuration.
    let config = Config::load_for_command(&args.node_options.config.path).unwrap_or_default();
    let users = args.user.iter().cloned().map(RestoreTarget::User);
    let options = RestoreOptions {
        targets: users.chain(args.room.iter().cloned().map(RestoreTarget::Room)).collect(),
        undo_erasure: args.access.undo_erasure,
        rejoin_rooms: args.rejoin_rooms,
        no_files: args.no_files,
        temporary_parent: temporary_parent(args),
        reserve_bytes: config.storage.reserve_bytes(),
    };

    let connect = |target: &RestoreTarget| {
        let store = open(args.node_options.open()?)?;
        if let RestoreTarget::User(user) = target {
            account_address(user.as_str(), &store.settings.domains).context("nothing was changed")?;
        }
        Ok(store)
    };

    let count = options.targets.len();
    let mut codes = Vec::new();
    let mut errors = Vec::new();
    let mut on_result = |target: &RestoreTarget, result: anyhow::Result<Finished>| {
        let (RestoreTarget::User(jid) | RestoreTarget::Room(jid)) = target;
        let heading = if count > 1 { format!("{jid}:\n") } else { String::new() };
        let printed = result.and_then(|finished| {
            let report = &finished.report;
            let jid = jid.as_str();
            args.format.print(&Restored { report, jid }, || heading + &report.text())?;
            exit_status(finished)
        });
        match printed {
            Ok(code) => codes.push(code),
            Err(error) => errors.push((jid.clone(), error)),
        }
    };

    althing_transfer::restore(&mut file.as_backup(), &options, &connect, STANDARD_ERROR, &mut on_result)?;
    if let Some((_, error)) = errors.pop_if(|_| count == 1) {
        return Err(error);
    }
    for (jid, error) in &errors {
        note(format_args!("{jid}: {error:#}"));
    }
    ensure!(errors.is_empty(), "the restore failed for {} of {count}", errors.len());
    Ok([EXIT_BROKEN, EXIT_LEFT_BEHIND].into_iter().find(|code| codes.contains(code)).unwrap_or(0).into())
}

/// The folder in which the backup is unpacked. The container image can write only to the data directory.
fn temporary_parent(args: &RestoreArgs) -> PathBuf {
    let usual = PathBuf::from(TEMPORARY_FOLDER);
    match std::env::var_os("TMPDIR") {
        Some(folder) => PathBuf::from(folder),
        None if usual.is_dir() => usual,
        None => Config::data_dir(&args.node_options.config.path).unwrap_or(usual),
    }
}

fn print_report(format: Format, finished: Finished) -> anyhow::Result<ExitCode> {
    format.print(&finished.report, || finished.report.text())?;
    exit_status(finished).map(ExitCode::from)
}

fn exit_status(Finished { report, outcome }: Finished) -> anyhow::Result<u8> {
    outcome.map(|()| match (report.is_broken(), report.leaves_data_behind()) {
        (true, _) => EXIT_BROKEN,
        (false, true) => EXIT_LEFT_BEHIND,
        (false, false) => 0,
    })
}
