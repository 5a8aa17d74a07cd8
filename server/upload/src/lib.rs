//! XEP-0363: HTTP File Upload. Users send files to each other through this server.
//!
//! | file            | content                                                         |
//! |-----------------|-----------------------------------------------------------------|
//! | `slot.rs`       | PURE: requests for slots, their signatures, names and paths     |
//! | `legacy.rs`     | PURE: requests and slots in the namespace before version 0.3    |
//! | `media_type.rs` | PURE: which types are valid, and which a browser may show       |
//! | `service.rs`    | the component of each domain, which grants slots                |
//! | `quota.rs`      | the limits of users and components, and the records of files    |
//! | `http.rs`       | answers to HTTP requests: refusals and downloads                |
//! | `receive.rs`    | uploads                                                         |
//! | `admission.rs`  | which uploads run and wait                                      |
//! | `writer.rs`     | writes a new file, if the disk has space for it                 |
//! | `headers.rs`    | PURE: the headers of downloads                                  |
//! | `content.rs`    | reads a file in pieces, wherever it is                          |
//! | `files.rs`      | the directory with the files of this node                       |
//! | `checksums.rs`  | the checksums of a file's blocks                                |
//! | `scrub.rs`      | verifies files in the background, and reports damaged ones      |
//! | `remote.rs`     | files on the other nodes of a cluster                           |
//! | `copies.rs`     | copies a new file to the replicas                               |
//! | `repair.rs`     | makes missing copies, and deletes those that are not needed     |
//! | `backup.rs`     | reads files for a backup, and writes those of a restore         |
//! | `imported.rs`   | PURE: the ids of files from another server                      |
//! | `bucket.rs`     | files in a bucket (S3) instead of a directory                   |
//! | `applications.rs` | slots and deletions for the HTTP API                          |
//! | `deletion.rs`   | deletes a file at the request of its owner's client             |
//! | `attachments.rs` | deletes a file with its retracted message                      |
//! | `reported.rs`   | keeps the file of a reported message for moderators             |
//! | `listing.rs`    | lists and finds files for operators                             |
//! | `expiry.rs`     | applies a lowered `upload.expiry_days` to existing files        |
//! | `check.rs`      | slots for `althing check`                                       |
//! | `claim.rs`      | keeps the files that a new or restored store has never known    |
//! | `cleanup.rs`    | deletes old files, and gives back the quota of unused slots     |
//!
//! The store records each complete file with its owner (`server/storage/src/concerns/uploads.rs`). A file without
//! this record does not exist for clients. So the deletion of an account needs no further steps.
//!
//! In a cluster, each node with a replica of the store keeps a copy of each file. Nothing records where the copies are: nodes ask
//! each other.

mod admission;
mod applications;
mod attachments;
mod backup;
mod bucket;
mod check;
mod checksums;
mod claim;
mod cleanup;
mod content;
mod copies;
mod deletion;
mod expiry;
mod files;
mod headers;
mod http;
mod imported;
mod legacy;
mod listing;
mod media_type;
mod quota;
mod receive;
mod remote;
mod repair;
mod reported;
mod scrub;
mod service;
mod slot;
#[cfg(test)]
mod tests;
mod writer;

use std::sync::Arc;
use std::sync::atomic::AtomicU32;
use std::time::Duration;

use arc_swap::ArcSwapOption;
use parking_lot::Mutex;
use tokio::time::sleep;
use tracing::{debug, warn};

use althing_base::config::Config;
use althing_base::runtime::web_body::{NODE_SEND_BYTES, SendBudget};
use althing_cluster::incidents::Incident;
use althing_engine::core::context::{NodeContext, State};
use althing_engine::core::module::Apply;
use althing_engine::routing::components::host;

use admission::Admission;
pub use applications::{FileError, delete_file, grant_slot};
pub use attachments::{RemovedMessage, linked_files};
pub use backup::{Absence, FileRestore, copy_restored, read_for_backup};
use bucket::Bucket;
pub use check::{CHECK_USER_PREFIX, test_slot};
pub use claim::UnknownFiles;
use claim::{Directory, Surveys};
use copies::Copies;
pub use copies::copy_here;
pub use expiry::expiry_days_here;
use files::Files;
pub use http::answer;
pub use imported::{imported_file, imported_id};
pub use legacy::current_request;
pub use listing::{FilePage, OwnedFile, find_file, list_files};
use quota::AgedFiles;
pub use remote::{delete_here, find_here, read_here};
use repair::Repair;
pub use repair::lacks;
pub use reported::reported_files;
pub use service::Granted;
use service::Service;
pub use slot::{PATH, file_name};
use writer::DiskLedger;

/// Pause before a service that has ended starts again, for example with a changed configuration.
const RESTART_DELAY: Duration = Duration::from_secs(1);

/// Adds the state of uploads to a node that is starting.
pub fn start(config: &Config, state: &mut State) -> anyhow::Result<()> {
    state.add(Uploads::new(Files::new(config.upload_directory()), Bucket::read(&config.upload)?));
    Ok(())
}

/// Reads the bucket's settings and credentials again.
pub fn reload(config: &Config) -> anyhow::Result<Apply> {
    let bucket = Bucket::read(&config.upload)?.map(Arc::new);
    Ok(Box::new(move |node| node.state::<Uploads>().bucket.store(bucket)))
}

/// The state of the module.
struct Uploads {
    files: Files,
    admission: Admission,
    disk: DiskLedger,
    copies: Copies,
    repair: Repair,
    surveys: Surveys,
    aged: AgedFiles,
    /// The size of the files on this node, once the scrub has counted them.
    stored_bytes: Mutex<Option<u64>>,
    /// The highest `upload.expiry_days` that the store has recorded; 0 until it is read.
    longest_expiry_days: AtomicU32,
    /// The memory for the downloads of all connections.
    send_budget: SendBudget,
    /// Where new files are stored, instead of the directory.
    bucket: ArcSwapOption<Bucket>,
}

impl Uploads {
    fn new(files: Files, bucket: Option<Bucket>) -> Self {
        Uploads {
            files,
            admission: Admission::default(),
            disk: DiskLedger::default(),
            copies: Copies::default(),
            repair: Repair::default(),
            surveys: Surveys::default(),
            aged: AgedFiles::default(),
            stored_bytes: Mutex::default(),
            longest_expiry_days: AtomicU32::new(0),
            send_budget: SendBudget::new(NODE_SEND_BYTES),
            bucket: bucket.map(Arc::new).into(),
        }
    }

    fn directory(&self) -> Directory<'_> {
        Directory { files: &self.files, surveys: &self.surveys }
    }
}

/// The files in this node's directory that are kept because the store has never known them, if there are any.
pub fn unknown_files(node: &NodeContext) -> Option<UnknownFiles> {
    node.state::<Uploads>().surveys.unknown_files()
}

/// The size of the files on this node as of the last hour, if it is known yet.
pub fn stored_bytes(node: &NodeContext) -> Option<u64> {
    *node.state::<Uploads>().stored_bytes.lock()
}

/// Offers the service to the users of each domain, deletes old files, and makes missing copies. Runs until it is dropped.
pub async fn run(node: Arc<NodeContext>) {
    let services = host::for_each_domain(&node, |domain| serve(&node, domain));
    tokio::join!(
        services,
        Box::pin(claim::run(&node, node.state::<Uploads>().directory())),
        Box::pin(cleanup::run(&node)),
        Box::pin(expiry::run(&node)),
        Box::pin(repair::run(&node)),
        Box::pin(scrub::run(&node))
    );
}

/// Runs the component of a domain as long as it is configured.
async fn serve(node: &Arc<NodeContext>, domain: String) {
    let mut is_warned = false;
    while node.serves(&domain) {
        let service = Service::new(&node.config(), &domain);
        let is_possible = node.config().upload_obstacle(&domain).is_none();
        if is_possible && let Some(service) = service {
            let address = service.address.clone();
            let files = &node.state::<Uploads>().files;
            let prepared = files.prepare().await;
            node.incidents().update(Incident::UploadDirectory, "", prepared.as_ref().err());
            match prepared {
                Ok(()) => match host::start(node, &address, service).await {
                    Ok(component) => component.detached().await,
                    Err(error) => debug!(jid = address, %error, "cannot start the upload service yet"),
                },
                Err(error) if !is_warned => {
                    is_warned = true;
                    let directory = files.directory().display();
                    warn!(
                        path = %directory,
                        %error,
                        "file upload is unavailable: cannot create upload.directory"
                    );
                }
                Err(_) => {}
            }
        }

        sleep(RESTART_DELAY).await;
    }
}
