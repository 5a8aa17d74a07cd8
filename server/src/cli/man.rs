//! `althing man`: writes a manual page for each command, from the definition of the command line.

use std::path::PathBuf;

use anyhow::Context;
use clap::{Args, CommandFactory};

use super::Cli;

/// The last section of `althing(1)`.
const MORE: &str = "A new server begins with `althing init DOMAIN`.

The configuration is /etc/althing/althing.toml; `althing reference single` prints all its keys. The data is in /var/lib/althing.

The exit code is 0 if the command is done, 1 if it is not, and 2 if its arguments are wrong.

The package has the manual in /usr/share/doc/althing/docs, beginning with operators/install.md.";

/// Arguments of `althing man`.
#[derive(Debug, Args)]
pub(super) struct ManArgs {
    /// Directory for the pages, such as /usr/local/share/man/man1; made when missing
    dir: PathBuf,
}

pub(super) fn man(ManArgs { dir }: &ManArgs) -> anyhow::Result<()> {
    std::fs::create_dir_all(dir)
        .and_then(|()| clap_mangen::generate_to(Cli::command().after_long_help(MORE), dir))
        .with_context(|| format!("the pages cannot be written to {}", dir.display()))
}
