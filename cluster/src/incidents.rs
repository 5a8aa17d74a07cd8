//! Failures of background work that is not a periodic job. Each is a health condition until the work succeeds, or for an hour after
//! its last report. They are recorded here, because every crate that runs tasks can reach the supervisor.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

/// How long a failure is listed after its last report.
const LIFETIME: Duration = Duration::from_hours(1);
/// Maximum number of listed subjects for one kind. The log has the others.
const MAX_SUBJECTS: usize = 5;

/// The work that has failed. `server/admin/src/health/incidents.rs` has the text and the fix for each.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Incident {
    /// A request to the account source of a domain.
    AccountSource,
    /// Serving the added domains.
    AddedDomains,
    /// Storing all entries of a block list.
    BlockListLength,
    /// Refreshing a block list.
    BlockListRefresh,
    /// Deleting expired files in a bucket that is not configured.
    BucketFiles,
    /// Bringing a member up to date after its snapshot.
    CatchUp,
    /// Updating the local copy of a certificate from ACME.
    CertificateCopy,
    /// Loading the changed certificate files for clients.
    ClientCertificate,
    /// Saving the last known time.
    ClockFile,
    /// Parsing XML from the store or from another node.
    CorruptXml,
    /// Finding a good copy of a damaged uploaded file.
    DamagedFile,
    /// Keeping another replica's data equal to this node's.
    DivergedReplica,
    /// A request to the URL of a filter rule.
    FilterUrl,
    /// Accepting connections on a listener.
    Listener,
    /// Converting the Raft log to segments.
    LogFormat,
    /// Loading the changed certificate files for other nodes.
    NodeCertificate,
    /// A task that is restarted after a panic.
    Panic,
    /// Delivering notifications to a push service.
    PushService,
    /// Loading a room.
    Room,
    /// Upgrading the storage format.
    StorageFormat,
    /// Finding a node that has an uploaded file.
    UnavailableFiles,
    /// Deleting uploaded files on this node.
    UploadDeletion,
    /// Creating the upload directory.
    UploadDirectory,
    /// Copying uploaded files to this replica.
    UploadRepair,
    /// Delivering all events to a webhook.
    WebhookGap,
    /// Reading the Web Push key.
    WebPushKey,
}

/// The last failure of some work.
#[derive(Debug, Clone)]
pub struct Report {
    /// The work.
    pub incident: Incident,
    /// What it concerns, such as a domain or a room. May be empty.
    pub subject: String,
    /// The cause. May be empty.
    pub error: String,
    at: Instant,
}

/// The recent failures of one node. Clones share one state.
#[derive(Debug, Clone, Default)]
pub struct Incidents(Arc<Mutex<BTreeMap<Incident, Vec<Report>>>>);

impl Incidents {
    /// Records a failure. Health lists show `error`, so it must contain no secrets.
    pub fn report(&self, incident: Incident, subject: &str, error: impl Display) {
        let report =
            Report { incident, subject: subject.to_owned(), error: format!("{error:#}"), at: Instant::now() };
        let mut all = self.0.lock();
        let reports = all.entry(incident).or_default();
        reports.retain(|earlier| earlier.subject != subject && earlier.at.elapsed() < LIFETIME);
        if reports.len() < MAX_SUBJECTS {
            reports.push(report);
        }
    }

    /// Records that the work has succeeded.
    pub fn resolve(&self, incident: Incident, subject: &str) {
        if let Some(reports) = self.0.lock().get_mut(&incident) {
            reports.retain(|report| report.subject != subject);
        }
    }

    /// Reports a failure if there is an `error`, and otherwise resolves it.
    pub fn update(&self, incident: Incident, subject: &str, error: Option<impl Display>) {
        match error {
            Some(error) => self.report(incident, subject, error),
            None => self.resolve(incident, subject),
        }
    }

    /// The failures that are neither resolved nor outdated.
    pub fn current(&self) -> Vec<Report> {
        self.0.lock().values().flatten().filter(|report| report.at.elapsed() < LIFETIME).cloned().collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn failures_are_bounded_and_end_by_success_or_age() {
        let incidents = Incidents::default();
        for room in 0..100 {
            incidents.report(Incident::Room, &room.to_string(), "damaged");
        }
        incidents.report(Incident::Listener, "c2s", "too many open files");
        assert_eq!(incidents.current().len(), MAX_SUBJECTS + 1);
        incidents.update(Incident::Listener, "c2s", None::<&str>);
        assert_eq!(incidents.current().len(), MAX_SUBJECTS);
        tokio::time::advance(LIFETIME / 2).await;
        incidents.report(Incident::Room, "0", "still damaged");
        tokio::time::advance(LIFETIME / 2).await;
        let errors: Vec<_> = incidents.current().into_iter().map(|report| report.error).collect();
        assert_eq!(errors, ["still damaged"]);
    }
}
