//! `althing backup`: writes a copy of all data of a running server.

pub(super) mod bucket;
mod s3_client;
mod s3_role;
pub(super) mod target;

use std::io::{self, BufWriter, IsTerminal as _, Write};
use std::num::NonZeroUsize;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use anyhow::{Context, anyhow, bail, ensure};
use clap::Args;
use ring::rand::{SecureRandom, SystemRandom};
use tokio::signal::unix::{SignalKind, signal};

use althing_admin::control::AdminClient;
use althing_admin::control::protocol::{Answer, Request};
use althing_base::runtime::clock;
use althing_modules::upload::Absence;
use althing_services::backup::file::{FilePiece, Head, Totals, Writer};
use althing_storage::{DiskFile, UploadList};

use super::{NodeOptions, OTHER_ANSWER};
use bucket::BucketLocation;
use target::PartialFile;

/// How often the progress is shown on a terminal, where one line is overwritten.
const TERMINAL_INTERVAL: Duration = Duration::from_millis(200);
/// How often it is written to a log.
const LOG_INTERVAL: Duration = Duration::from_secs(5);

const NOT_WRITTEN: &str = "the backup cannot be written";

/// Arguments of `althing backup`.
#[derive(Debug, Args)]
pub(super) struct BackupArgs {
    #[command(flatten)]
    node_options: NodeOptions,
    /// Overwrite FILE once the new backup is complete
    #[arg(long, conflicts_with = "keep")]
    replace: bool,
    /// Treat FILE as a directory or bucket: write a timestamped backup, then keep only the newest N
    #[arg(long, value_name = "N")]
    keep: Option<NonZeroUsize>,
    /// Exclude uploaded files
    #[arg(long)]
    no_files: bool,
    /// Output file, readable only by its owner. "-": standard output. s3://BUCKET/PREFIX: a timestamped object, using the
    /// credentials in AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY
    #[arg(value_name = "FILE")]
    file: PathBuf,
}

/// Writes its messages to standard error, because the backup may go to standard output.
pub(super) fn backup(args: &BackupArgs) -> anyhow::Result<()> {
    if let Some(location) = BucketLocation::open(&args.file)? {
        return actix_rt::System::new().block_on(backup_to_bucket(&location, args));
    }
    let is_output = args.file.as_os_str() == "-";
    ensure!(
        !is_output || (!args.replace && args.keep.is_none()),
        "--replace and --keep need a path, not \"-\""
    );
    actix_rt::System::new().block_on(async {
        let mut node = args.node_options.connect().await?;
        if is_output {
            let copied = copy(&mut node, BufWriter::new(io::stdout()), args).await?;
            return copied.finish(&mut node, args).await;
        }
        let path = if args.keep.is_some() { target::dated_path(&args.file)? } else { args.file.clone() };
        let file = PartialFile::make(&path, args.replace)?;
        let copied = copy(&mut node, BufWriter::new(file.file.try_clone()?), args).await?;
        if file.replaces {
            copied.check_reachable().with_context(|| format!("{} was not replaced", path.display()))?;
        }
        file.finish()?;
        if args.keep.is_some() {
            note(format_args!("written to {}", path.display()));
        }
        copied.finish(&mut node, args).await?;
        if let Some(keep) = args.keep {
            let deleted = target::delete_old(&args.file, &path, keep.get());
            for old in deleted.context("the backup is complete, but older ones cannot be deleted")? {
                note(format_args!("deleted {}", old.display()));
            }
        }
        Ok(())
    })
}

/// Writes a backup with a dated name below `location`.
async fn backup_to_bucket(location: &BucketLocation, args: &BackupArgs) -> anyhow::Result<()> {
    ensure!(
        !args.replace,
        "a backup in a bucket has the date in its name: use --keep 1 instead of --replace"
    );
    let mut node = args.node_options.connect().await?;
    let mut upload = location.begin_backup().context(NOT_WRITTEN)?;
    // The default action of these signals would leave the uploaded parts in the bucket.
    let (mut interrupt, mut terminate) = (signal(SignalKind::interrupt())?, signal(SignalKind::terminate())?);
    let copied = tokio::select! {
        biased;
        _ = interrupt.recv() => bail!("{NOT_WRITTEN}: interrupted"),
        _ = terminate.recv() => bail!("{NOT_WRITTEN}: terminated"),
        copied = copy(&mut node, &mut upload, args) => copied?,
    };
    let new = upload.finish().context(NOT_WRITTEN)?;
    note(format_args!("written to {}", location.url(&new.key)));
    copied.finish(&mut node, args).await?;
    match args.keep {
        Some(keep) => location
            .delete_old(&new, keep.get())
            .context("the backup is complete, but older ones cannot be deleted"),
        None => Ok(()),
    }
}

/// A backup that was written to its end.
struct Copied {
    head: Head,
    totals: Totals,
    /// The uploaded files that its rows describe.
    uploads: UploadList,
    absent: AbsentFiles,
}

/// The numbers of uploaded files that no node has sent.
#[derive(Default)]
struct AbsentFiles {
    lost: u64,
    unreachable: u64,
}

impl Copied {
    /// Reports the backup to the operator, and to the server if it is complete.
    async fn finish(&self, node: &mut AdminClient, args: &BackupArgs) -> anyhow::Result<()> {
        self.report(args)?;
        if let Err(error) = node.ask(&Request::BackupFinish).await {
            note(format_args!("the backup is complete, but the server has not recorded its time: {error:#}"));
        }
        Ok(())
    }

    /// Says what the backup has and what it does not.
    fn report(&self, args: &BackupArgs) -> anyhow::Result<()> {
        let when = self
            .head
            .index
            .map_or_else(String::new, |index| format!(", as of entry {index} of the store group"));
        let state = if self.absent.unreachable == 0 { "whole" } else { "written" };
        note(format_args!("{}: {state}{when}", counted(&self.totals)));
        let left_out = if args.no_files { self.uploads.files.len() as u64 } else { 0 };
        for (files, why) in [
            (left_out, "--no-files"),
            (self.uploads.in_bucket, "in the bucket, which needs a backup of its own"),
            (self.absent.lost, "already lost, not on any node"),
        ] {
            if files > 0 {
                note(format_args!("not in the backup: {} ({why})", uploaded_files(files)));
            }
        }
        self.check_reachable().context("the backup can be restored, but is not complete")
    }

    /// Fails if a later backup may have more files, so that no older one gives way to this one.
    fn check_reachable(&self) -> anyhow::Result<()> {
        ensure!(
            self.absent.unreachable == 0,
            "{} cannot be read from any node that is up: see `althing cluster status` and the log",
            uploaded_files(self.absent.unreachable)
        );
        Ok(())
    }
}

/// Copies all rows from the node to `out`, and then the uploaded files that they describe.
async fn copy(node: &mut AdminClient, out: impl Write, args: &BackupArgs) -> anyhow::Result<Copied> {
    let (id, now) = (number()?, clock::now());
    let Answer::BackupBegun { head } = node.ask(&Request::BackupBegin { id }).await? else {
        bail!(OTHER_ANSWER);
    };
    let writer = if args.no_files { Writer::begin(out, &head) } else { Writer::begin_with_files(out, &head) };
    let mut writer = writer.context(NOT_WRITTEN)?;
    let (mut progress, mut uploads) = (Progress::default(), UploadList::default());
    loop {
        let Answer::BackupRows { rows } = node.ask(&Request::BackupRows { id }).await? else {
            bail!(OTHER_ANSWER);
        };
        if rows.is_empty() {
            break;
        }
        writer.rows(&rows).context(NOT_WRITTEN)?;
        uploads.add_rows(&rows, now).map_err(|why| anyhow!("{NOT_WRITTEN}: {why}"))?;
        progress.report(|| format!("{} so far", counted(&writer.totals())));
    }
    let files = if args.no_files { &[] } else { uploads.files.as_slice() };
    let absent = copy_files(node, &mut writer, files, &mut progress).await?;
    let (_, totals) = writer.finish().context(NOT_WRITTEN)?;
    Ok(Copied { head, totals, uploads, absent })
}

async fn copy_files(
    node: &mut AdminClient,
    writer: &mut Writer<impl Write>,
    files: &[DiskFile],
    progress: &mut Progress,
) -> anyhow::Result<AbsentFiles> {
    let all_bytes = files.iter().map(|file| file.size).sum();
    let (mut absent, mut earlier_bytes) = (AbsentFiles::default(), 0);
    for (index, &file) in files.iter().enumerate() {
        let mut from = 0;
        loop {
            progress.report(|| {
                format!(
                    "uploaded file {} of {}: {}",
                    index + 1,
                    files.len(),
                    share(earlier_bytes + from, all_bytes)
                )
            });
            let answer = node.ask(&Request::BackupFile { file, from }).await;
            let piece =
                match answer.context("an uploaded file cannot be read (--no-files leaves them out)")? {
                    Answer::BackupFile { bytes } if !bytes.is_empty() || file.size == 0 => {
                        FilePiece { file, from, bytes }
                    }
                    Answer::BackupFileAbsent { absence } => {
                        absent.lost += u64::from(absence == Absence::Lost);
                        absent.unreachable += u64::from(absence == Absence::Unreachable);
                        break;
                    }
                    _ => bail!(OTHER_ANSWER),
                };
            writer.piece(&piece).context(NOT_WRITTEN)?;
            if piece.is_last() {
                break;
            }
            from += piece.bytes.len() as u64;
        }
        earlier_bytes += file.size;
    }
    Ok(absent)
}

/// Returns a random number for a backup or a restore.
pub(super) fn number() -> anyhow::Result<u64> {
    let mut bytes = [0; 8];
    ensure!(SystemRandom::new().fill(&mut bytes).is_ok(), "the system's random number generator failed");
    Ok(u64::from_be_bytes(bytes))
}

/// The size as text.
pub(super) fn counted(totals: &Totals) -> String {
    let mib = totals.bytes.div_ceil(1 << 20);
    let accounts = if totals.accounts == 1 { "account" } else { "accounts" };
    let files = if totals.files == 0 { String::new() } else { format!(", {}", uploaded_files(totals.files)) };
    format!("{} {accounts}, {} rows{files}, {mib} MiB", totals.accounts, totals.rows)
}

fn uploaded_files(files: u64) -> String {
    format!("{files} uploaded {}", if files == 1 { "file" } else { "files" })
}

/// A part of some bytes as text.
pub(super) fn share(done: u64, all: u64) -> String {
    let percent = done.saturating_mul(100).checked_div(all).unwrap_or(100);
    format!("{} of {} MiB ({percent} %)", done >> 20, all.div_ceil(1 << 20))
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
