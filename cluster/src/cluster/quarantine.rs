//! Stops a node whose applied entries are not those of the cluster's log.
//!
//! A replica may have the only copy of writes that the others have lost. So it keeps its data, and does not start again until an
//! operator has decided. Without that, a snapshot would overwrite the data.
//!
//! **Detecting data loss.** A voter that has lost acknowledged entries or votes could elect a leader that lacks committed
//! entries. Each log therefore records its flush count twice: with its entries, and in `log.flushes`. If the entries have the
//! lower count, the node refuses to start. If the whole directory is a stale copy, either the leader notices the missing entries,
//! or the node finds its new incarnation already in the route table. The node then exits, and needs an empty `node.data_dir`.
//! Only the leader that received the acknowledgements can notice missing entries. A stale copy that shows neither symptom, or
//! receives a snapshot first, catches up like any follower.
//!
//! **Detecting divergence.** Such a copy can help to elect a leader that lacks committed entries, and openraft assumes that
//! committed entries match. Two checks notice the difference:
//!
//! - Each node compares its last committed log id with a new leader's log, and refuses a leader that lacks it. Once that leader
//!   has committed an entry of its own, a quorum contradicts the node, and it stops. Until then the leader may be the odd one,
//!   and the others replace it.
//! - A stale disk can also reuse a term, which gives different entries the same id. So replicas keep a running CRC-32 of the
//!   applied commands, and compare it every 2 s. It starts at an empty entry that the leader writes once version 11 is committed,
//!   and is part of the mark, so snapshots carry it. A replica stops only if a majority agrees on another hash.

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
