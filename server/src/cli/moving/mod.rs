//! `althing import` and `althing export`: moving users from and to another server. `docs/moving.md` is their manual.
//! The crate `althing-moving` reads the formats of other servers.
//!
//! | file | content |
//! |---|---|
//! | `loader.rs` | decides which accounts and rooms are imported, and sends their data in batches |
//! | `account.rs` | PURE: checks the records of an account, and converts them for the store |
//! | `room.rs` | PURE: the same for a room |
//! | `messages.rs` | PURE: the same for messages |
//! | `report.rs` | counts what was imported and skipped |
//! | `store.rs` | access to the store, through the running node or directly |
//! | `export.rs` | writes XEP-0227 |

mod account;
mod export;
mod loader;
mod messages;
mod report;
mod room;
mod store;

use std::path::PathBuf;
use std::process::ExitCode;

use anyhow::{Context, ensure};
use clap::Args;

use althing_moving::readers;
use althing_proto::jid::BareJid;

use super::account_access::AccountOptions;
use super::backup::note;
use super::console::Format;
pub(super) use export::{ExportArgs, export};
use loader::Loader;
use store::Store;

/// The exit code of an import that has read all it could, but found broken data.
const EXIT_BROKEN: u8 = 3;

/// Arguments of `althing import`.
#[derive(Debug, Args)]
pub(super) struct ImportArgs {
    #[command(flatten)]
    options: AccountOptions,
    /// Only say what would be imported, and what is skipped or broken
    #[arg(long)]
    dry_run: bool,
    /// Also add data to accounts that exist here already; they keep their passwords and all that they have
    #[arg(long)]
    merge: bool,
    /// Only this account or room, even if it was deleted after an earlier import; can be repeated
    #[arg(long, value_name = "JID", value_parser = BareJid::new)]
    only: Vec<BareJid>,
    /// Leave out messages that are older than archive.retention_days, instead of stopping at the first one
    #[arg(long)]
    skip_expired: bool,
    /// Name each piece of data that is skipped
    #[arg(long)]
    verbose: bool,
    #[command(flatten)]
    format: Format,
    /// Prosody's data directory or SQLite file, or a file or directory in the format of XEP-0227
    #[arg(value_name = "PATH")]
    source: PathBuf,
}

/// Imports a source. What was imported before an error stays, and the report is printed in any case.
pub(super) fn import(args: &ImportArgs) -> anyhow::Result<ExitCode> {
    let mut source = readers::open(&args.source)?;
    let store = Store::open(&args.options)?;
    note(format!("reading {}: {}", args.source.display(), source.description()));
    let mut loader = Loader::new(store, args);
    let is_complete = source.read(&mut loader).is_ok();
    let (report, outcome) = loader.finish(is_complete);
    args.format.print(&report, || report.text())?;
    outcome.context("the import is not complete: the same command continues it")?;
    ensure!(report.has_owners(), "nothing in {} can be imported into this server", args.source.display());
    Ok(if report.is_broken() { ExitCode::from(EXIT_BROKEN) } else { ExitCode::SUCCESS })
}
