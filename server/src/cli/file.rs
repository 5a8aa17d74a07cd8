//! `althing file`: lists and deletes uploaded files.

use std::cmp::Reverse;

use anyhow::{Context, bail};
use clap::{Args, Subcommand};

use althing_admin::operations::files::{ListFiles, TakeDownFile, UploadedFile};
use althing_admin::operations::values::Limit;

use super::backup::Progress;
use super::console::{print_json, print_next};
use super::destruction::{Losses, Outcome, Pass, Safeguards};
use super::table::table;
use super::vocabulary::parse_bytes;
use super::{CommonOptions, domain};

const NO_FILE: &str = "no file matches this URL or id: it may have expired, or be on another server";

#[derive(Debug, Subcommand)]
pub(super) enum FileCommand {
    /// List uploaded files, largest first
    List(FileListArgs),
    /// Delete files from all nodes or from the bucket
    Delete {
        /// The URLs or ids of the files
        #[arg(value_name = "URL", required = true)]
        urls: Vec<String>,
        #[command(flatten)]
        common: CommonOptions,
        #[command(flatten)]
        safeguards: Safeguards,
    },
}

/// Arguments of `file list`.
#[derive(Debug, Args)]
pub(super) struct FileListArgs {
    /// Only the files of this user or component
    #[arg(long, value_name = "ADDRESS")]
    owner: Option<String>,
    /// Only the files of this domain's users
    #[arg(long)]
    domain: Option<String>,
    /// Only the file with this URL or id
    #[arg(long)]
    url: Option<String>,
    /// Only files of at least this size, in bytes or with a unit: 500K, 10M, 1.5G
    #[arg(long, value_name = "SIZE", value_parser = parse_bytes)]
    min_size: Option<u64>,
    #[command(flatten)]
    common: CommonOptions,
}

pub(super) fn file(command: FileCommand) -> anyhow::Result<()> {
    match command {
        FileCommand::List(args) => list(args),
        FileCommand::Delete { urls, common, safeguards } => {
            let perform = |url: &str, pass: Pass| {
                delete(url, &common, pass).with_context(|| format!("cannot delete {url}"))
            };
            safeguards.run_each(common.config_file(), common.format, "Delete these files", &urls, &perform)
        }
    }
}

fn delete(url: &str, common: &CommonOptions, pass: Pass) -> anyhow::Result<Outcome<UploadedFile>> {
    let mut node = common.open()?;
    let url = url.to_owned();
    let file = match pass {
        Pass::Preview => {
            let input = ListFiles {
                owner: None,
                url: Some(url),
                min_size: None,
                after: None,
                limit: Limit::default(),
            };
            node.list(&input)?.pop().context(NO_FILE)?
        }
        Pass::Real => node.run(&TakeDownFile { url })?,
    };
    Ok(Outcome {
        summary: format!("{}: deleted; {} bytes of {}", file.url, file.size, file.owner),
        losses: Losses::of("uploaded files", format!("{} of {}", file.name, file.owner)),
        fields: file,
    })
}

fn list(FileListArgs { owner, domain, url, min_size, common }: FileListArgs) -> anyhow::Result<()> {
    let mut node = common.open()?;
    let only = domain::find(&mut node, domain.as_deref())?;
    let is_listed = |file: &UploadedFile| {
        only.as_ref().is_none_or(|only| file.owner.rsplit('@').next() == Some(&only.domain))
    };

    let mut input = ListFiles { owner, url, min_size, after: None, limit: Limit(Limit::MAX) };
    let mut files = Vec::<UploadedFile>::new();
    let mut progress = Progress::default();
    loop {
        let page = node.run(&input)?;
        files.extend(page.items.into_iter().filter(is_listed));
        let Some(next) = page.next else { break };
        input.after = Some(next);
        progress.report(|| format!("{} files so far", files.len()));
    }
    drop(progress);

    if input.url.is_some() && files.is_empty() {
        bail!(NO_FILE);
    }

    files.sort_by_key(|file| Reverse(file.size));
    if common.format.json {
        return files.iter().try_for_each(print_json);
    }
    let row = |file: UploadedFile| {
        let expires = file.expires.map_or_else(|| "never".to_owned(), |time| time.0.to_xep0082());
        vec![file.size.to_string(), file.owner, file.uploaded.0.to_xep0082(), expires, file.url]
    };
    print_next(
        table(&["BYTES", "OWNER", "UPLOADED", "EXPIRES", "URL"], files.into_iter().map(row)).trim_end(),
    )
}
