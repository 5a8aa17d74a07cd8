//! Records which store the upload directory belongs to, and which of its files that store has never known.
//!
//! A file without a record has expired, or belongs to a deleted account. But the directory can outlive its store, and a new or restored
//! store lacks the records of files that are still wanted. So a store that finds the directory of another lists such files in the
//! claim, and leaves them to the operator.
//!
//! The claim names the store by a hash of its stream secret, which no backup contains, and of whether it was restored. So it
//! needs no row of its own.

use std::collections::BTreeSet;
use std::io;
use std::path::PathBuf;
use std::time::Duration;

use data_encoding::HEXLOWER;
use parking_lot::Mutex;
use ring::hmac;
use tokio::time::sleep;
use tracing::{debug, warn};

use althing_engine::core::context::NodeContext;
use althing_engine::core::housekeeping::{self, Ownership, UnrecordedFile};
use althing_engine::core::jobs::{Job, Next, Scope};
use althing_proto::time::Timestamp;
use althing_storage::{
    GetAccount, GetUploads, ListAccounts, MAX_UPLOADS, StorageError, UploadId, WasRestored,
};

use super::files::{CLAIM_FILE, Files, ListedFile};
use super::slot;

/// How soon a restore into a running server is noticed.
const CHECK_INTERVAL: Duration = Duration::from_mins(1);
/// Delay after each query for records.
const STEP_DELAY: Duration = Duration::from_millis(50);
/// The number of accounts per domain from which the age of a store is estimated. A later estimate only keeps more files.
const SAMPLED_ACCOUNTS: usize = 200;
/// The number of files whose arrival a node remembers between two surveys.
const MAX_ARRIVALS: usize = 10_000;
/// The start of the line that names the store.
const STORE_LINE: &str = "# store ";

/// The files in a node's directory that housekeeping leaves alone.
#[derive(Debug, Clone)]
pub struct UnknownFiles {
    /// Their number.
    pub count: usize,
    /// The file that lists their names.
    pub list: PathBuf,
    /// Whether the store was restored from a backup.
    pub was_restored: bool,
}

/// Why the directory could not be compared with the store.
#[derive(Debug, thiserror::Error)]
pub(super) enum SurveyError {
    #[error(transparent)]
    Storage(#[from] StorageError),
    #[error("the directory of uploaded files cannot be read: {0}")]
    Files(#[from] io::Error),
    #[error("the list of unknown files cannot be written to the upload directory: {0}")]
    Claim(io::Error),
}

/// The state of a node's surveys.
#[derive(Default)]
pub(super) struct Surveys {
    /// Two jobs make surveys, and each replaces the claim.
    running: tokio::sync::Mutex<()>,
    unknown: Mutex<Option<UnknownFiles>>,
    /// The files that this node has written since a survey last found the directory claimed.
    arrivals: Mutex<BTreeSet<UploadId>>,
}

impl Surveys {
    /// Remembers that the store knows a file. Its record can be gone again before the survey that claims the directory.
    pub(super) fn note_arrival(&self, id: UploadId) {
        let mut arrivals = self.arrivals.lock();
        if arrivals.len() < MAX_ARRIVALS {
            arrivals.insert(id);
        }
    }

    fn has_arrived(&self, id: &UploadId) -> bool {
        self.arrivals.lock().contains(id)
    }

    /// The result of the last survey, unless it has found no unknown file.
    pub(super) fn unknown_files(&self) -> Option<UnknownFiles> {
        self.unknown.lock().clone()
    }
}

/// A node's upload directory.
#[derive(Clone, Copy)]
pub(super) struct Directory<'a> {
    pub(super) files: &'a Files,
    pub(super) surveys: &'a Surveys,
}

/// The content of [`CLAIM_FILE`].
#[derive(Debug, Default, PartialEq, Eq)]
struct Claim {
    /// `None` while the store has recorded none of the files. A restore may still follow, and more files may be copied in for it.
    store: Option<String>,
    unknown: BTreeSet<UploadId>,
}

impl Claim {
    /// The store is named last, so a truncated file claims nothing. Neither does a damaged one.
    fn parse(text: &str) -> Claim {
        let names = text.lines().filter(|line| !line.starts_with('#'));
        let Some(unknown) = names.map(slot::read_id).collect() else { return Claim::default() };

        let store = text.lines().last().and_then(|line| line.strip_prefix(STORE_LINE));
        Claim { store: store.map(str::to_owned), unknown }
    }

    fn to_text(&self) -> String {
        let mut text =
            "# Althing keeps these files, because its store has never known them. Do not edit this list.\n"
                .to_owned();
        for id in &self.unknown {
            text += &format!("{}\n", slot::id_text(id));
        }
        if let Some(store) = &self.store {
            text += &format!("{STORE_LINE}{store}\n");
        }
        text
    }
}

/// Tells stores apart, and a restored store from the empty one that it was.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Store {
    name: String,
    was_restored: bool,
}

impl Store {
    /// `None` while the node is starting.
    async fn of(node: &NodeContext) -> Result<Option<Store>, StorageError> {
        // Each store creates this secret, and no backup contains it.
        let Some(secret) = node.stream_secret.get() else { return Ok(None) };
        let was_restored = node.storage.ask(WasRestored).await?;

        let purpose = if was_restored { "upload directory after a restore" } else { "upload directory" };
        let tag = hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, secret), purpose.as_bytes());
        let name = HEXLOWER.encode(&tag.as_ref()[..16]);
        Ok(Some(Store { name, was_restored }))
    }
}

/// Makes a survey at startup and after a restore, before expiry has deleted any record. Runs until it is dropped.
pub(super) async fn run(node: &NodeContext, directory: Directory<'_>) {
    let mut surveyed = None;
    let round = async || {
        if housekeeping::is_paused(node) {
            return Ok(Next::NotReady);
        }
        let Some(store) = Store::of(node).await? else { return Ok(Next::NotReady) };

        if surveyed.as_ref() != Some(&store) {
            match survey(node, directory).await {
                Ok(_) => {}
                Err(SurveyError::Storage(error)) => return Err(error.into()),
                // The cleanup retries at its own pace, and reports a lasting error.
                Err(error) => debug!(%error, "cannot compare the upload directory with the store"),
            }
            surveyed = Some(store);
        }
        Ok(Next::Interval)
    };
    Job::new("upload_directory", CHECK_INTERVAL, Scope::EveryNode).run(node, round).await;
}

/// Makes a survey unless the store has claimed the directory.
pub(super) async fn ensure(node: &NodeContext, directory: Directory<'_>) -> Result<(), SurveyError> {
    let store = Store::of(node).await?.map(|store| store.name);
    let claim = directory.files.read_claim().await?.map(|text| Claim::parse(&text));
    if claim.is_none_or(|claim| claim.store != store) {
        survey(node, directory).await?;
    }
    Ok(())
}

/// Compares the directory with the store, and updates the claim. Returns the files that may be deleted.
pub(super) async fn survey(
    node: &NodeContext,
    directory: Directory<'_>,
) -> Result<Vec<ListedFile>, SurveyError> {
    let _running = directory.surveys.running.lock().await;
    let Some(store) = Store::of(node).await? else { return Ok(Vec::new()) };
    let files = directory.files.list_with_times().await?;
    let unrecorded = without_records(node, &files).await?;
    let knows_files = unrecorded.len() < files.len()
        || unrecorded.iter().any(|file| directory.surveys.has_arrived(&file.id));

    // Some of the responses may be those of the store before a restore.
    if housekeeping::is_paused(node) || Store::of(node).await?.as_ref() != Some(&store) {
        return Ok(Vec::new());
    }

    let old = directory.files.read_claim().await?.map(|text| Claim::parse(&text));
    let ownership = match &old {
        Some(claim) if claim.store.as_ref() == Some(&store.name) => Ownership::Claimed,
        None if !store.was_restored && !unrecorded.is_empty() => {
            Ownership::Unmarked { store_existed_at: oldest_account(node).await? }
        }
        _ => Ownership::Foreign,
    };
    let old = old.unwrap_or_default();
    let (garbage, unknown): (Vec<_>, Vec<_>) = unrecorded.into_iter().partition(|file| {
        let is_listed = old.unknown.contains(&file.id);
        directory.surveys.has_arrived(&file.id)
            || housekeeping::is_garbage(UnrecordedFile { written: file.written, is_listed }, ownership)
    });

    let is_claimed = knows_files || ownership == Ownership::Claimed;
    let new = Claim {
        store: is_claimed.then(|| store.name.clone()),
        unknown: unknown.iter().map(|file| file.id).collect(),
    };
    let written =
        if new == old { Ok(()) } else { directory.files.write_claim(new.to_text(), node.node_id).await };
    // The report refers to the list, so it comes second.
    report(directory, unknown.len(), &store);
    if is_claimed && written.is_ok() {
        directory.surveys.arrivals.lock().clear();
    }

    if let Err(error) = written {
        // Deleting the garbage is what frees a full disk.
        if garbage.is_empty() {
            return Err(SurveyError::Claim(error));
        }
        warn!(%error, "cannot update the list of unknown uploaded files; it will be retried");
    }
    Ok(garbage)
}

async fn without_records(node: &NodeContext, files: &[ListedFile]) -> Result<Vec<ListedFile>, StorageError> {
    let mut unrecorded = Vec::new();
    for files in files.chunks(MAX_UPLOADS) {
        let records =
            node.storage.ask(GetUploads { ids: files.iter().map(|file| file.id).collect() }).await?;
        let pairs = files.iter().zip(records);
        unrecorded.extend(pairs.filter(|(_, record)| record.is_none()).map(|(file, _)| *file));
        sleep(STEP_DELAY).await;
    }
    Ok(unrecorded)
}

/// When the oldest of a sample of accounts was created.
async fn oldest_account(node: &NodeContext) -> Result<Option<Timestamp>, StorageError> {
    let mut times = Vec::new();
    for domain in node.config().xmpp.domains.clone() {
        for user in node.storage.ask(ListAccounts::of(&domain, None, SAMPLED_ACCOUNTS)).await?.rows {
            times.extend(node.storage.ask(GetAccount { user }).await?.map(|account| account.created));
        }
    }
    Ok(times.into_iter().min())
}

fn report(directory: Directory<'_>, count: usize, store: &Store) {
    let list = directory.files.directory().join(CLAIM_FILE);
    let mut unknown = directory.surveys.unknown.lock();
    if count > 0 && unknown.is_none() {
        warn!(
            files = count,
            path = %list.display(),
            "uploaded files that the store has never known are kept: run `althing health`"
        );
    }
    *unknown = (count > 0).then_some(UnknownFiles { count, list, was_restored: store.was_restored });
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_damaged_claim_belongs_to_no_store() {
        let claim = Claim { store: Some("abc".to_owned()), unknown: BTreeSet::from([[1; 16], [2; 16]]) };
        let text = claim.to_text();
        assert_eq!(Claim::parse(&text), claim);

        for length in 0..text.len() - 1 {
            assert_ne!(Claim::parse(&text[..length]).store, claim.store, "{length} bytes");
        }
        assert_eq!(Claim::parse(&text.replace("0101\n", "01\n")).store, None);
    }
}
