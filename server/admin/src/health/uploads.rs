//! The condition for uploaded files that housekeeping keeps, because the store has never known them.

use althing_engine::core::context::NodeContext;
use althing_services::backup::writing::uploaded_files;
use althing_services::conditions::{Condition, Severity, Topic};
use althing_upload::{UnknownFiles, unknown_files};

/// The condition of the node called `name`, if it has such files.
pub(super) fn condition(node: &NodeContext, name: &str) -> Option<Condition> {
    let UnknownFiles { count, list, was_restored } = unknown_files(node)?;
    let files = uploaded_files(count as u64);

    // Most restores leave some files behind: those that were uploaded after the backup.
    let (severity, store, first_step) = if was_restored {
        (Severity::Notice, "the restored store", "If you may still restore a later backup, leave them.")
    } else {
        (Severity::Warning, "its store", "If this server replaces a lost one, run `althing restore`.")
    };
    let summary = format!(
        "{name} has {files} that {store} has never known. Such files are neither served nor deleted."
    );
    let fix = format!("{first_step} Otherwise move or delete the files that {} lists.", list.display());
    Some(Condition::new(Topic::Uploads, severity, summary, fix).on(name))
}
