//! `althing man`: writes a manual page for each command, from the definition of the command line.

use std::path::PathBuf;

use anyhow::Context;
use clap::{Args, CommandFactory};

use super::Cli;

/// The last section of `althing(1)`.
const MORE: &str = "Set up a new server with `althing init DOMAIN`.

The configuration is /etc/althing/althing.toml; `althing reference single` prints all its keys. The data is in /var/lib/althing.

The exit code is 0 on success, 1 on failure, and 2 for invalid arguments.

The package installs the manual in /usr/share/doc/althing/docs. Start with operators/install.md.";

/// Arguments of `althing man`.
#[derive(Debug, Args)]
pub(super) struct ManArgs {
    /// Directory for the pages, such as /usr/local/share/man/man1; created if missing
    dir: PathBuf,
}

pub(super) fn man(ManArgs { dir }: &ManArgs) -> anyhow::Result<()> {
    std::fs::create_dir_all(dir)
        .and_then(|()| clap_mangen::generate_to(Cli::command().after_long_help(MORE), dir))
        .with_context(|| format!("the pages cannot be written to {}", dir.display()))
}
