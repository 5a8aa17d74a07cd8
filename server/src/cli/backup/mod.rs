//! `althing backup`: writes a copy of all data of a running server.

mod list;
mod scheduled;

use std::fs::File;
use std::io::{self, IsTerminal as _, Write};
use std::num::NonZeroUsize;
use std::os::fd::AsFd as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context, anyhow, bail, ensure};
use bytes::Bytes;
use clap::{Args, Subcommand};
use serde_json::json;
use signal_hook::consts::{SIGINT, SIGTERM};
use signal_hook::flag;

use althing_admin::control::protocol::{Answer, OperationInput, Request};
use althing_admin::control::restore::GET_SETTINGS;
use althing_base::config::{AgeRecipients, Config, bucket_address};
use althing_base::runtime::clock;
use althing_base::runtime::random::random_bytes;
use althing_services::backup::destination::{Destination, has_credentials_in_environment};
use althing_services::backup::failure::Failure;
use althing_services::backup::file::{Head, Totals, Trigger};
use althing_services::backup::settings::Settings;
use althing_services::backup::writing::{Options, Source, Stage, Written, conclude, uploaded_files};
use althing_storage::{BackupRun, DiskFile};
pub(super) use althing_transfer::share;
use althing_upload::Absence;

use super::connection::Connection;
use super::console::Format;
use super::permanent::permanent;
use super::vocabulary::refuse_verb;
use super::{NodeOptions, OTHER_ANSWER};

/// How often the progress is shown on a terminal, where one line is overwritten.
const TERMINAL_INTERVAL: Duration = Duration::from_millis(200);
/// How often it is written to a log.
const LOG_INTERVAL: Duration = Duration::from_secs(5);

/// Arguments of `althing backup`.
#[derive(Debug, Args)]
#[command(args_conflicts_with_subcommands = true)]
pub(super) struct BackupArgs {
    #[command(subcommand)]
    command: Option<BackupCommand>,
    #[command(flatten)]
    format: Format,
    #[command(flatten)]
    node_options: NodeOptions,
    /// Overwrite FILE once the new backup is complete
    #[arg(long, conflicts_with = "keep", requires = "file")]
    replace: bool,
    /// Treat FILE as a directory or bucket: write a timestamped backup, then keep only the newest N that this command wrote
    #[arg(long, value_name = "N", requires = "file")]
    keep: Option<NonZeroUsize>,
    /// Exclude uploaded files
    #[arg(long, requires = "file")]
    no_files: bool,
    /// Encrypt to this public key from age-keygen; can be repeated
    #[arg(long, value_name = "KEY", requires = "file")]
    recipient: Vec<String>,
    /// Output file, readable only by its owner. "-": standard output. s3://BUCKET/PREFIX: a timestamped object, using the
    /// credentials in AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or else backup.credentials_file. Without FILE, the server
    /// makes its scheduled backup now; with continuous backups, it writes a restorable point
    #[arg(value_name = "FILE")]
    file: Option<PathBuf>,
}

#[derive(Debug, Subcommand)]
enum BackupCommand {
    /// List the restorable periods of continuous backups, and the last 30 attempts, whose backups may have been deleted since
    List(list::ListArgs),
}

/// Writes its messages to standard error, because the backup may go to standard output.
pub(super) fn backup(args: &BackupArgs) -> anyhow::Result<()> {
    if let Some(BackupCommand::List(list_args)) = &args.command {
        return list::list(list_args);
    }
    let Some(path) = &args.file else { return scheduled::run_now(&args.node_options, args.format) };

    let recipients = check_arguments(args, path).map_err(permanent)?;
    let is_encrypted = !recipients.keys.is_empty();
    let id = number()?;
    // With --socket, there may be no configuration.
    let config = Config::load_for_command(&args.node_options.config.path).unwrap_or_default();
    if !is_encrypted && !config.backup.recipients.is_empty() {
        note(
            "warning: this backup is not encrypted; backup.recipients applies only to the schedule, so use --recipient",
        );
    }

    let mut run = BackupRun::begin(id, clock::now(), path.display().to_string(), is_encrypted);
    let client = args.node_options.open()?;
    let mut node = NodeSource { client, id, progress: Progress::default(), is_cancelled: Arc::default() };
    expect_answer!(Answer::BackupDisk(disk) = node.client.ask(Request::BackupDisk)?);
    let options = Options { has_files: !args.no_files, recipients, data_disk: Some(disk) };

    let result = write(node, path, &options, args);
    conclude(&mut run, &result, clock::now());
    if let Ok(written) = &result {
        report(written, path, args);
    }

    // A rotating backup usually runs unattended, so its failure becomes a health condition.
    if result.is_ok() || args.keep.is_some() {
        let is_complete = result.as_ref().is_ok_and(Written::is_complete);
        if let Err(error) = record(&args.node_options, run, is_complete) {
            note(format_args!("the server has not recorded the result: {error:#}"));
        }
    }

    let written = result.map_err(|error| match Failure::of(&error) {
        Some(Failure::Permanent) => permanent(error),
        _ => error,
    })?;
    if args.format.json {
        let Totals { accounts, files, bytes, .. } = written.totals;
        let fields = json!({
            "location": written.location, "accounts": accounts, "files": files, "bytes": bytes,
            "deleted": written.rotation.deleted, "problem": written.failure(),
        });
        args.format.confirm(&fields, "")?;
    }
    written.failure().map_or(Ok(()), |failure| Err(anyhow!(failure)))
}

/// Refuses options that do not fit `path`, and parses the recipients.
fn check_arguments(args: &BackupArgs, path: &Path) -> anyhow::Result<AgeRecipients> {
    // With one of these options, the word is meant as a path.
    if !args.replace && !args.no_files && args.keep.is_none() && args.recipient.is_empty() {
        let word = path.to_string_lossy();
        let advice = format!(
            "`althing backup list [OPTIONS]` lists the backups. For a file of this name, write ./{word}"
        );
        refuse_verb(&word, &advice)?;
    }
    ensure!(
        path.as_os_str() != "-" || !args.format.json,
        "--json needs standard output, so give a path, not \"-\""
    );
    ensure!(
        path.as_os_str() != "-" || (!args.replace && args.keep.is_none()),
        "--replace and --keep need a path, not \"-\""
    );
    ensure!(
        !args.replace || bucket_address(path).is_none(),
        "a backup in a bucket has the date in its name: use --keep 1 instead of --replace"
    );

    // The keys are not quoted, because one may be a private key.
    AgeRecipients::parse(&args.recipient)
        .with_context(|| format!("--recipient takes {}", AgeRecipients::ALLOWED))
}

fn write(mut node: NodeSource, path: &Path, options: &Options, args: &BackupArgs) -> anyhow::Result<Written> {
    if path.as_os_str() == "-" {
        return options.write_stream(&mut node, &File::from(io::stdout().as_fd().try_clone_to_owned()?));
    }
    if bucket_address(path).is_some() {
        // The default action of these signals would leave the uploaded parts in the bucket. A second one exits immediately.
        for signal in [SIGINT, SIGTERM] {
            flag::register_conditional_shutdown(signal, 1, Arc::clone(&node.is_cancelled))?;
            flag::register(signal, Arc::clone(&node.is_cancelled))?;
        }
    } else if args.keep.is_none() {
        return options.write_file(&mut node, path, args.replace);
    }

    let credentials = credentials_file(&args.node_options.config.path);
    let destination = Destination::new(path, credentials.as_deref()).map_err(permanent)?;
    options.write_dated(&mut node, &destination, args.keep.map(NonZeroUsize::get))
}

/// The file with a command's variables for a bucket: `backup.credentials_file`, unless the environment has credentials, which may be
/// those of another bucket. There may be no configuration.
pub(super) fn credentials_file(config: &Path) -> Option<PathBuf> {
    if has_credentials_in_environment() {
        return None;
    }
    Config::load_for_command(config).unwrap_or_default().backup.credentials_file
}

/// Uses a new connection, because verification can outlast the idle timeout of the first.
fn record(options: &NodeOptions, run: BackupRun, is_complete: bool) -> anyhow::Result<()> {
    let mut node = options.open()?;
    if is_complete {
        node.ask(Request::BackupFinish)?;
    }
    node.ask(Request::BackupReport { run: Box::new(run) }).map(drop)
}

/// Says what the backup has and what it does not.
fn report(written: &Written, path: &Path, args: &BackupArgs) {
    if args.keep.is_some() || bucket_address(path).is_some() {
        note(format_args!("written to {}", written.location));
    }
    let when = written.head.index.map_or_default(|index| format!(", as of entry {index} of the store group"));
    let state = if written.is_complete() { "whole" } else { "written" };
    note(format_args!("{}: {state}{when}", counted(&written.totals)));
    let left_out = if args.no_files { written.uploads.files.len() as u64 } else { 0 };
    for (files, why) in [
        (left_out, "--no-files"),
        (written.uploads.in_bucket, "in the bucket, which needs a backup of its own"),
        (written.lost_files, "already lost, not on any node"),
    ] {
        if files > 0 {
            note(format_args!("not in the backup: {} ({why})", uploaded_files(files)));
        }
    }
    written.rotation.notes.iter().for_each(note);
    if let Some(warning) = written.rotation.warning() {
        note(format_args!("warning: {warning}"));
    }
}

/// Reads the backup from a node's admin socket or port.
struct NodeSource {
    client: Connection,
    id: u64,
    progress: Progress,
    is_cancelled: Arc<AtomicBool>,
}

impl Source for NodeSource {
    fn begin(&mut self) -> anyhow::Result<Head> {
        expect_answer!(Answer::BackupBegun { head } = self.client.ask(Request::BackupBegin { id: self.id })?);
        Ok(Head { trigger: Some(Trigger::Command), ..head })
    }

    fn settings(&mut self) -> anyhow::Result<Option<Settings>> {
        settings_of(&mut self.client)
    }

    fn rows(&mut self) -> anyhow::Result<Option<Bytes>> {
        expect_answer!(Answer::BackupRows { rows } = self.client.ask(Request::BackupRows { id: self.id })?);
        Ok(Some(rows).filter(|rows| !rows.is_empty()))
    }

    fn piece(&mut self, file: DiskFile, from: u64) -> anyhow::Result<Result<Bytes, Absence>> {
        let answer = self.client.ask(Request::BackupFile { file, from });
        match answer.context("an uploaded file cannot be read (--no-files leaves them out)")? {
            Answer::BackupFile { bytes } => Ok(Ok(bytes)),
            Answer::BackupFileAbsent { absence } => Ok(Err(absence)),
            _ => bail!(OTHER_ANSWER),
        }
    }

    fn advance(&mut self, stage: Stage) -> anyhow::Result<()> {
        ensure!(!self.is_cancelled.load(Ordering::Relaxed), "the backup was interrupted");
        self.progress.report(|| match stage {
            Stage::Rows(totals) => format!("{} so far", counted(&totals)),
            Stage::Files(done, all) => format!("uploaded files: {}", share(done, all)),
            Stage::Verifying(done, all) => format!("verifying: {}", share(done, all)),
        });
        Ok(())
    }
}

/// The settings of a running node.
pub(super) fn settings_of(node: &mut Connection) -> anyhow::Result<Option<Settings>> {
    let request = Request::Operation { name: GET_SETTINGS.to_owned(), input: OperationInput(json!({})) };
    expect_answer!(Answer::Operation { output } = node.ask(request)?);
    Ok(serde_json::from_value(output)?)
}

/// Returns a random number for a backup or a restore.
pub(super) fn number() -> anyhow::Result<u64> {
    random_bytes().map(u64::from_be_bytes)
}

/// The size as text.
pub(super) fn counted(totals: &Totals) -> String {
    let mib = totals.bytes.div_ceil(1 << 20);
    let accounts = if totals.accounts == 1 { "account" } else { "accounts" };
    let files = if totals.files == 0 { String::new() } else { format!(", {}", uploaded_files(totals.files)) };
    format!("{} {accounts}, {} rows{files}, {mib} MiB", totals.accounts, totals.rows)
}

/// Writes a line to standard error. If this is closed, the backup or the restore continues anyway.
pub(super) fn note(line: impl std::fmt::Display) {
    let _ = writeln!(io::stderr(), "{line}");
}

/// Reports the progress on standard error. On a terminal it is one line, which is erased when this value is dropped.
pub(super) struct Progress<W: Write = io::Stderr> {
    out: W,
    is_terminal: bool,
    told_at: Instant,
    is_shown: bool,
}

/// Moves to the start of the line and erases it.
const ERASE_LINE: &str = "\r\x1b[K";

impl Default for Progress {
    fn default() -> Self {
        let out = io::stderr();
        Progress { is_terminal: out.is_terminal(), out, told_at: Instant::now(), is_shown: false }
    }
}

impl<W: Write> Progress<W> {
    /// Writes a report if the last one is long enough ago. The work goes on if that fails.
    pub(super) fn report(&mut self, text: impl FnOnce() -> String) {
        if self.told_at.elapsed() < if self.is_terminal { TERMINAL_INTERVAL } else { LOG_INTERVAL } {
            return;
        }
        (self.told_at, self.is_shown) = (Instant::now(), self.is_terminal);
        let line = if self.is_terminal { format!("{ERASE_LINE}{}", text()) } else { text() + "\n" };
        let _ = self.out.write_all(line.as_bytes());
    }
}

impl<W: Write> Drop for Progress<W> {
    fn drop(&mut self) {
        if self.is_shown {
            let _ = self.out.write_all(ERASE_LINE.as_bytes());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_terminal_gets_one_line_that_goes_and_a_log_gets_few_that_stay() {
        let shown = |is_terminal, silent_for| {
            let mut out = Vec::new();
            let told_at = Instant::now() - silent_for;
            Progress { out: &mut out, is_terminal, told_at, is_shown: false }
                .report(|| share(3 << 20, 12 << 20));
            String::from_utf8(out).unwrap()
        };
        assert_eq!(shown(true, TERMINAL_INTERVAL), "\r\x1b[K3 of 12 MiB (25 %)\r\x1b[K");
        assert_eq!(shown(false, TERMINAL_INTERVAL), "");
        assert_eq!(shown(false, LOG_INTERVAL), "3 of 12 MiB (25 %)\n");
    }
}
