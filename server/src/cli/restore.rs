//! `althing restore`: restores a backup, either completely or not at all.

use std::fs::{File, OpenOptions};
use std::io::{BufReader, Read, Seek, SeekFrom, Write};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};
use std::{fs, io};

use anyhow::{Context, bail, ensure};
use clap::Args;
use serde::Serialize;

use althing_admin::control::AdminClient;
use althing_admin::control::protocol::{Answer, Request};
use althing_base::config::Config;
use althing_services::backup::file::{FilePiece, Head, Reader, Totals};

use super::backup::bucket::BucketLocation;
use super::backup::target::open_backup;
use super::backup::{Progress, counted, note, number, share};
use super::console::Format;
use super::{NodeOptions, OTHER_ANSWER};

/// Arguments of `althing restore`.
#[derive(Debug, Args)]
pub(super) struct RestoreArgs {
    #[command(flatten)]
    node_options: NodeOptions,
    /// Only verify the backup and describe its contents; needs no running node
    #[arg(long)]
    check: bool,
    /// Exclude uploaded files
    #[arg(long, conflicts_with = "check")]
    no_files: bool,
    #[command(flatten)]
    format: Format,
    /// The backup; "-": standard input. s3://BUCKET/PREFIX/NAME: an object in a bucket; without NAME, the backups there are listed
    #[arg(value_name = "FILE")]
    file: PathBuf,
}

/// The output with `--json` for a complete backup.
#[derive(Serialize)]
struct Checked<'a> {
    #[serde(flatten)]
    head: &'a Head,
    #[serde(flatten)]
    totals: Totals,
}

/// Reads the whole file to check it before anything is changed, and then reads it again to restore it.
pub(super) fn restore(args: &RestoreArgs) -> anyhow::Result<()> {
    if let Some(location) = BucketLocation::open(&args.file)? {
        return restore_from(location.open_backup().with_context(|| refused(&args.file))?, args);
    }
    let file = if args.file.as_os_str() == "-" { from_input(args) } else { open_backup(&args.file) };
    restore_from(file.with_context(|| refused(&args.file))?, args)
}

fn restore_from(mut file: impl Read + Seek, args: &RestoreArgs) -> anyhow::Result<()> {
    let (head, totals) = check(&mut file).with_context(|| refused(&args.file))?;
    let file_name = args.file.display();
    let (domains, counts) = (head.domains.join(", "), counted(&totals));
    let text = format!("{file_name}: of {domains}, made at {} by {}; {counts}", head.made, head.node);
    if args.check {
        return args.format.print(&Checked { head: &head, totals }, || text);
    }
    note(text);
    file.rewind()?;
    actix_rt::System::new().block_on(async {
        let mut node = args.node_options.connect().await?;
        take_in(&mut node, file, totals, args).await.context("the backup was not restored")?;
        note("restored: the server is ready");
        if args.format.json {
            args.format.print(&Checked { head: &head, totals }, String::new)?;
        }
        Ok(())
    })
}

/// Reads a backup to its end.
fn check(file: &mut (impl Read + Seek)) -> anyhow::Result<(Head, Totals)> {
    // A pipe has no size, but can be checked.
    let size = file.seek(SeekFrom::End(0)).unwrap_or(0);
    if size > 0 {
        file.rewind()?;
    }
    let mut progress = Progress::default();
    let mut reader = Reader::open(BufReader::new(file))?;
    while reader.next_rows()?.is_some() || reader.next_piece()?.is_some() {
        progress.report(|| format!("checking: {}", share(reader.totals().bytes, size)));
    }
    Ok(reader.check()?)
}

fn refused(file: &Path) -> String {
    format!("{}: nothing was changed", file.display())
}

/// Copies standard input to a file, because the backup is read twice. The file has no name, so no other process can open it, and
/// it is removed when this process ends.
fn from_input(args: &RestoreArgs) -> anyhow::Result<File> {
    let dir = match &args.node_options.socket {
        Some(socket) => socket.parent().map(Path::to_owned).unwrap_or_default(),
        None if args.node_options.server.name().is_some() => std::env::temp_dir(),
        None => match Config::data_dir(&args.node_options.config.path) {
            Err(_) if args.check => std::env::temp_dir(),
            dir => dir?,
        },
    };
    let path = dir.join(format!("restore.{}", number()?));
    let mut options = OpenOptions::new();
    let file = options.read(true).write(true).create_new(true).mode(0o600).open(&path);
    let mut file = file.with_context(|| format!("{} cannot be written", path.display()))?;
    fs::remove_file(&path)?;
    spool(&mut io::stdin().lock(), &mut file, || {
        let disk = rustix::fs::statvfs(&dir)?;
        Ok(disk.f_bavail.saturating_mul(disk.f_frsize))
    })?;
    file.rewind()?;
    Ok(file)
}

/// Bytes that stay free on the disk of a running node. With less free space, the store accepts no new data.
const SPARE: u64 = 256 << 20;

/// Copies as long as there is enough free space, because a node fails if its disk is full.
fn spool(
    from: &mut impl Read,
    to: &mut impl Write,
    free: impl Fn() -> io::Result<u64>,
) -> anyhow::Result<()> {
    const STEP: u64 = 8 << 20;
    let (mut bytes, mut progress) = (0, Progress::default());
    loop {
        ensure!(
            free()? >= SPARE + STEP,
            "it is buffered in the node's data directory until it has been verified, and there is not enough \
             space for that: pass it as a file"
        );
        match io::copy(&mut from.by_ref().take(STEP), to)? {
            0 => return Ok(()),
            copied => bytes += copied,
        }
        progress.report(|| format!("receiving: {} MiB", bytes >> 20));
    }
}

async fn take_in(
    node: &mut AdminClient,
    file: impl Read,
    all: Totals,
    args: &RestoreArgs,
) -> anyhow::Result<()> {
    let id = number()?;
    let (mut file, mut progress) = (Reader::open(BufReader::new(file))?, Progress::default());
    while !done(node, &Request::RestoreBegin { id, head: file.head().clone() }).await? {}
    // The checksum is verified again, because the file may have changed.
    while let Some(parts) = file.next_rows()? {
        for rows in parts {
            done(node, &Request::RestoreRows { id, rows }).await?;
        }
        let read = file.totals();
        progress.report(|| format!("{} of {} rows: {}", read.rows, all.rows, share(read.bytes, all.bytes)));
    }
    while let Some(piece) = file.next_piece()? {
        if !args.no_files {
            restore_piece(node, piece).await?;
        }
        let read = file.totals();
        progress.report(|| {
            format!("{} of {} uploaded files: {}", read.files, all.files, share(read.bytes, all.bytes))
        });
    }
    done(node, &Request::RestoreFinish { id }).await?;
    Ok(())
}

/// After the last piece of a file, returns when a majority of the replicas has it.
async fn restore_piece(node: &mut AdminClient, piece: FilePiece) -> anyhow::Result<()> {
    let is_last = piece.is_last();
    let FilePiece { file, from, bytes } = piece;
    done(node, &Request::RestoreFile { file, from, bytes }).await?;
    while is_last && !done(node, &Request::RestoreCopies { file }).await? {}
    Ok(())
}

async fn done(node: &mut AdminClient, request: &Request) -> anyhow::Result<bool> {
    match node.ask(request).await? {
        Answer::Done { changed } => Ok(changed),
        _ => bail!(OTHER_ANSWER),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_backup_that_comes_by_standard_input_does_not_fill_the_disk_of_the_node() {
        let bytes = vec![7; 20 << 20];
        let mut copied = Vec::new();
        spool(&mut &bytes[..], &mut copied, || Ok(u64::MAX)).unwrap();
        assert_eq!(copied, bytes);
        let free = std::cell::Cell::new(SPARE + (16 << 20));
        let less = || {
            free.set(free.get() - (8 << 20));
            Ok(free.get())
        };
        copied.clear();
        let refused = spool(&mut &bytes[..], &mut copied, less).unwrap_err().to_string();
        assert!(refused.contains("not enough space"), "{refused}");
        assert_eq!(copied.len(), 8 << 20);
    }
}
