//! Stops a node whose applied entries are not those of the cluster's log.
//!
//! A replica may have the only copy of writes that the others have lost. So it keeps its data, and does not start again until an
//! operator has decided. Without that, a snapshot would overwrite the data.

use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use super::Parts;
use crate::blocking;
use crate::controller::{Controller, MembershipState};

/// The file that marks the data as diverged.
const MARK: &str = "diverged";

/// Fails if the data below `dir` is marked.
pub(super) fn check(dir: &Path) -> io::Result<()> {
    if dir.join(MARK).try_exists()? { Err(io::Error::other(instructions(dir))) } else { Ok(()) }
}

/// Returns when this node has diverged and is stopping.
pub(super) async fn watch(parts: Parts, controller: Arc<Controller>) {
    tokio::select! {
        () = parts.route_group.divergence.wait() => {}
        () = parts.store_group.divergence.wait() => {}
    }

    let has_replica = parts.external.is_none() && parts.store_group.is_voter(parts.links.node());
    if !has_replica {
        tracing::warn!(
            "this node's log differs from the cluster's: it will discard it and join as a new member"
        );
        return controller.advance_to(MembershipState::Returning);
    }

    let dir = parts.dir.clone();
    if let Err(error) = blocking::run(move || mark(dir)).await.flatten() {
        tracing::warn!(%error, "cannot record that this replica has diverged: do not restart it before copying its data");
    }
    controller.announce_divergence().await;
    let error = instructions(&parts.dir);
    tracing::error!(%error, "this replica has diverged: the node is shutting down");
    parts.links.supervisor().fail(error);
}

fn mark(dir: PathBuf) -> io::Result<()> {
    File::create(dir.join(MARK))?;
    File::open(dir)?.sync_all()
}

fn instructions(dir: &Path) -> String {
    format!(
        "this replica has diverged: it has applied writes that the rest of its cluster lacks, probably because another \
         replica was started from an old disk snapshot. It may have their only copy, so move its data directory aside. \
         With an empty node.data_dir, the node joins as a new member. To read the lost writes, remove {} from the old data \
         and recover it as a separate server, as described in docs/operators/cluster.md",
        dir.join(MARK).display()
    )
}
