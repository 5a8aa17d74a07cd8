//! PURE: the conditions for failures of background work that is not a periodic job.

use althing_cluster::incidents::{Incident, Report};
use althing_services::conditions::{Condition, Severity, Topic};

/// The condition for a failure on the node called `node`.
pub(super) fn condition(report: &Report, node: &str) -> Condition {
    let subject = &report.subject;
    let (name, problem, fix) = match report.incident {
        Incident::AccountSource => (
            "account_source",
            format!("cannot use the account source of {subject}, so its users may be unable to log in"),
            "Run `althing check login USER` on that node, and fix the step that fails.",
        ),
        Incident::AddedDomains => (
            "added_domains",
            "cannot apply the added domains, so their users may be unable to connect".to_owned(),
            "Run `althing check-config` on that node, fix the cause, and restart the node.",
        ),
        Incident::BlockListLength => (
            "block_list_length",
            format!("cannot store all entries of the block list {subject}, so some are not blocked"),
            "Shorten the list, or replace it in moderation.block_lists.",
        ),
        Incident::BlockListRefresh => (
            "block_list",
            format!("cannot refresh the block list {subject}, so new entries are not blocked"),
            "Check the list's address and server, or remove it from moderation.block_lists.",
        ),
        Incident::BucketFiles => (
            "bucket_files",
            "cannot delete expired files in a bucket, because upload.bucket_url is not set".to_owned(),
            "Delete the files in the former bucket manually.",
        ),
        Incident::CatchUp => (
            "catch_up",
            format!("cannot bring the member {subject} up to date, so another failure may break quorum"),
            "Check that member's disk and network, and the free disk space of this node. It is retried automatically.",
        ),
        Incident::CertificateCopy => (
            "certificate_copy",
            format!(
                "cannot update its copy of the certificate for {subject}, which it needs after a restart"
            ),
            "Check the permissions and the free space of the folder acme in the data directory, and restart the node.",
        ),
        Incident::ClientCertificate => (
            "client_certificate",
            "cannot load the changed certificate files, and is still using the old certificate".to_owned(),
            "Correct the files named in [tls], and make them readable. They are loaded automatically.",
        ),
        Incident::ClockFile => (
            "clock_file",
            "cannot save the last known time, so data may expire late after a restart".to_owned(),
            "Check the permissions and the free space of the data directory.",
        ),
        Incident::CorruptXml => (
            "corrupt_xml",
            "has read corrupt XML, so a message or a stored item was not delivered".to_owned(),
            "Check the node's disk and memory, and report this with the node's log.",
        ),
        Incident::DamagedFile => (
            "damaged_file",
            format!("has found the uploaded file {subject} damaged, and no running node has a good copy"),
            "Check the node's disk. Put the file back from a backup, or delete it with `althing file delete ID`.",
        ),
        Incident::DivergedReplica => (
            "diverged_replica",
            format!(
                "has other data than {subject}, probably because a replica was started from an old disk snapshot. Acknowledged \
                 writes may be missing"
            ),
            "The replica that differs from the majority stops. Move its data directory aside, and start it with an empty one.",
        ),
        Incident::FilterUrl => (
            "filter_url",
            format!("gets no verdict for the filter rule {subject}, so messages are refused or unchecked"),
            "Repair the service at the rule's URL, or remove the rule.",
        ),
        Incident::Listener => (
            "listener",
            format!("cannot accept {subject} connections"),
            "Check the node's memory and its limit of open files.",
        ),
        Incident::LogFormat => (
            "log_format",
            "cannot convert its Raft log to the current format, so writes are slower".to_owned(),
            "Free some disk space, and restart the node.",
        ),
        Incident::NodeCertificate => (
            "node_certificate",
            "cannot replace its cluster certificate, and is still using the old one".to_owned(),
            "Correct the certificate files in [cluster], and make them readable. They are loaded automatically.",
        ),
        Incident::Panic => (
            "panic",
            format!("has restarted the task {subject} after a panic"),
            "This is a bug: report it with the node's log.",
        ),
        Incident::PushService => (
            "push_service",
            format!("cannot deliver push notifications through {subject}, so devices may miss alerts"),
            "Check the service's settings, outgoing HTTPS and federation. `althing push test USER` shows the response.",
        ),
        Incident::Room => (
            "room",
            format!("cannot load the room {subject}, so it is unavailable"),
            "Run the same release on all nodes. If they already do, restore a backup.",
        ),
        Incident::StorageFormat => (
            "storage_format",
            "cannot upgrade the storage format".to_owned(),
            "Check the free disk space. The upgrade is retried every minute.",
        ),
        Incident::UnavailableFiles => (
            "unavailable_files",
            "cannot find some uploaded files on any running node, so they cannot be downloaded".to_owned(),
            "Start the nodes that are down. Lost files are reported until they expire or are deleted.",
        ),
        Incident::UploadDeletion => (
            "upload_deletion",
            "cannot delete expired uploaded files, so their space is not freed".to_owned(),
            "Check the permissions of the upload directory. The node's log names the files.",
        ),
        Incident::UploadDirectory => (
            "upload_directory",
            "cannot create upload.directory, so file upload is unavailable".to_owned(),
            "Create the directory, and give the server's user write access to it.",
        ),
        Incident::UploadRepair => (
            "upload_repair",
            "cannot repair the replication of uploaded files".to_owned(),
            "Check the permissions and the free space of the upload directory. The repair is retried automatically.",
        ),
        Incident::WebhookGap => (
            "webhook_gap",
            format!(
                "has skipped events for the webhook {subject}, because they had expired or were rejected"
            ),
            "Resynchronize the application from the API. `althing webhook list` shows the webhook's state.",
        ),
        Incident::WebPushKey => (
            "web_push_key",
            "cannot use the Web Push key, so browsers cannot subscribe to notifications".to_owned(),
            "Report this with the node's log.",
        ),
    };

    let summary = match report.error.as_str() {
        "" => format!("{node} {problem}."),
        error => format!("{node} {problem}: {error}"),
    };
    let subject = if subject.is_empty() { name.to_owned() } else { format!("{name}:{subject}") };
    Condition::new(Topic::Task, Severity::Warning, summary, fix).on(node).about(subject)
}
