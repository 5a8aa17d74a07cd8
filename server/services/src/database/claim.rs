//! The file in the data directory that says whether a node may claim an empty database.
//!
//! Only a new single server and the founder of a cluster may, and only once. Otherwise a wrong URL would lead to a server without
//! accounts, whose names anybody can register, and which deletes its uploaded files because no row lists them.

use std::fs;
use std::io::ErrorKind;
use std::path::Path;

use anyhow::{Context, bail, ensure};

use althing_cluster::link::hello::ClusterId;
use althing_cluster::members::identity::replace;

const FILE: &str = "database";
const USED: &str = "used";

/// The cure for a data directory that belongs to another backend.
pub const MOVE: &str = "To change the store, make a backup with the former settings, and restore it into a server with an \
                               empty node.data_dir";

/// A node's record of its use of a database.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Claim {
    /// It has used none, and may claim one if this becomes the ID of its cluster, or is its ID as a single server.
    Pending(ClusterId),
    /// It has used one.
    Used,
}

impl Claim {
    /// `None` if the node was never started with PostgreSQL.
    pub(super) fn read(data_dir: &Path) -> anyhow::Result<Option<Claim>> {
        let path = data_dir.join(FILE);
        let text = match fs::read_to_string(&path) {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
            read => read.with_context(|| format!("{} cannot be read", path.display()))?,
        };
        match (text.trim(), u128::from_str_radix(text.trim(), 16)) {
            (USED, _) => Ok(Some(Claim::Used)),
            (_, Ok(owner)) => Ok(Some(Claim::Pending(ClusterId(owner)))),
            _ => bail!("{} is damaged: write the word \"{USED}\" into it", path.display()),
        }
    }

    /// The claim is on disk when this returns.
    pub(super) fn write(self, data_dir: &Path) -> anyhow::Result<()> {
        let text = match self {
            Claim::Pending(owner) => format!("{owner}\n"),
            Claim::Used => format!("{USED}\n"),
        };
        let path = data_dir.join(FILE);
        replace(&path, text.as_bytes()).with_context(|| format!("{} cannot be written", path.display()))
    }
}

/// Refuses the embedded store for a node whose data is in PostgreSQL.
///
/// # Errors
/// The node has used a database, or its data directory cannot be used.
pub fn ensure_unused(data_dir: &Path) -> anyhow::Result<()> {
    let Some(claim) = Claim::read(data_dir)? else { return Ok(()) };
    ensure!(
        claim != Claim::Used,
        "{} belongs to a server that keeps its data in PostgreSQL: set storage.backend = \"postgres\". {MOVE}",
        data_dir.display()
    );
    let path = data_dir.join(FILE);
    fs::remove_file(&path).with_context(|| format!("{} cannot be deleted", path.display()))
}
