//! Decides whether housekeeping may delete (promise 34), and lists the jobs that do.
//!
//! A [`Job`](super::jobs::Job) in [`DELETING_JOBS`] runs no round while a restore is awaited or running. Within a round, it deletes by
//! [`NodeContext::expiry_time`], which does not follow a clock that has jumped. Backups and uploaded files are outside the store, so
//! their jobs also ask [`backups_trusted_until`] and [`is_garbage`].
//!
//! | job | deletes | evidence |
//! |---|---|---|
//! | `message_expiry`, `rooms` | archived and pending messages | the expiry time |
//! | `pubsub_expiry`, `event_log`, `invitation_expiry`, `report_expiry`, `idempotency_keys` | items, events and audit records, invitations, filter reports, records of sends | the expiry time |
//! | `anonymous_accounts` | guests that a failed node has left behind | the expiry time, and no session |
//! | `account_deletions`, `plugin_values` | the remaining rows of deleted accounts and removed plug-ins, and the data of erased users that a restore has brought back | a stored request |
//! | `upload_expiry` | upload records, files in the bucket, and incomplete files | the expiry time, or a deleted owner |
//! | `upload_expiry` | files in the upload directory | no record, in a store that could have known the file |
//! | `rollback_copies` | the stores that rollbacks have set aside | the expiry time |
//! | `backup` | single-file backups | enough later ones that are not dated after the expiry time |
//! | `continuous_backup` | chains, and their uploaded files | a later chain that covers the period by the expiry time |
//!
//! Other deletions are not housekeeping. Erasure follows a request, directory synchronization follows its source, and queues
//! delete what they have delivered or returned. A node without a replica deletes a file only after all replicas have confirmed
//! their copies.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use althing_proto::time::Timestamp;

use super::context::NodeContext;

/// The names of the jobs that delete data. `make lint-tidy` rejects a job that is neither here nor among those that delete nothing,
/// and `server/node/src/background/tests.rs` needs a case for each.
pub const DELETING_JOBS: &[&str] = &[
    "account_deletions",
    "anonymous_accounts",
    "backup",
    CONTINUOUS_BACKUP,
    "event_log",
    "idempotency_keys",
    "invitation_expiry",
    "message_expiry",
    "plugin_values",
    "pubsub_expiry",
    "report_expiry",
    "rollback_copies",
    "rooms",
    "upload_expiry",
];

/// This job needs a round to stop its writer when a restore begins, so it asks [`is_paused`] itself.
const CONTINUOUS_BACKUP: &str = "continuous_backup";

/// The two clocks of a node are read one after the other, so they can differ by this much although neither has jumped.
const CLOCK_TOLERANCE: Duration = Duration::from_secs(20);

/// Whether `restore.wait` is set, and no restore is known to have finished.
#[derive(Default)]
pub(crate) struct AwaitedRestore(AtomicBool);

/// Tells housekeeping whether the node is waiting for a restore.
pub fn set_restore_awaited(node: &NodeContext, is_awaited: bool) {
    node.state::<AwaitedRestore>().0.store(is_awaited, Ordering::Relaxed);
}

/// Whether nothing may be deleted now, because the store does not have the site's data yet.
pub fn is_paused(node: &NodeContext) -> bool {
    node.state::<AwaitedRestore>().0.load(Ordering::Relaxed) || node.storage.engine.is_restoring()
}

/// Whether the job with this name must skip its round.
pub(super) fn holds_back(node: &NodeContext, job: &str) -> bool {
    job != CONTINUOUS_BACKUP && DELETING_JOBS.contains(&job) && is_paused(node)
}

/// PURE: while the clock is in doubt, the time after which a backup replaces no older one. A jump makes the next backup due early.
pub fn backups_trusted_until(now: Timestamp, expiry_time: Timestamp) -> Option<Timestamp> {
    (now.since(expiry_time) > CLOCK_TOLERANCE).then_some(expiry_time)
}

/// What a node knows about the relation between the store and a directory of files.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Ownership {
    /// This store has claimed the directory, and has listed the files that it did not know then.
    Claimed,
    /// Another store has used the directory, or this one has been restored since.
    Foreign,
    /// The directory names no store, as after an upgrade, and the store was never restored.
    Unmarked {
        /// A time at which the store already existed. `None` if it is empty.
        store_existed_at: Option<Timestamp>,
    },
}

/// A file for which the store has no record.
#[derive(Debug, Clone, Copy)]
pub struct UnrecordedFile {
    /// When it was written.
    pub written: Timestamp,
    /// Whether it was unknown when the directory was claimed.
    pub is_listed: bool,
}

/// PURE: whether the missing record proves that the file was deleted. Otherwise the store may never have known it.
pub fn is_garbage(file: UnrecordedFile, ownership: Ownership) -> bool {
    match ownership {
        Ownership::Claimed => !file.is_listed,
        Ownership::Foreign => false,
        Ownership::Unmarked { store_existed_at } => store_existed_at.is_some_and(|time| time <= file.written),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(seconds: u64) -> Timestamp {
        Timestamp::from_millis(seconds * 1_000)
    }

    #[test]
    fn only_a_store_that_could_know_a_file_takes_it_for_garbage() {
        let unmarked = |since: Option<u64>| Ownership::Unmarked { store_existed_at: since.map(at) };
        for (case, ownership, is_listed, expected) in [
            ("an expired file", Ownership::Claimed, false, true),
            ("a file that the restore did not know", Ownership::Claimed, true, false),
            ("the directory of a lost store", Ownership::Foreign, false, false),
            ("an upgraded store", unmarked(Some(50)), false, true),
            ("a new store with an administrator", unmarked(Some(150)), false, false),
            ("an empty store", unmarked(None), false, false),
        ] {
            assert_eq!(
                is_garbage(UnrecordedFile { written: at(100), is_listed }, ownership),
                expected,
                "{case}"
            );
        }
    }

    #[test]
    fn backups_are_in_doubt_only_after_a_jump() {
        assert_eq!(backups_trusted_until(at(101), at(100)), None);
        assert_eq!(backups_trusted_until(at(100), at(101)), None);
        assert_eq!(backups_trusted_until(at(900_000), at(100)), Some(at(100)));
    }
}
