//! Keeps a copy of each file on each node with a seat, that is with a replica of the store, and on no other node.
//!
//! Each node looks after its own directory, in rounds. With a seat, it copies the files that the store lists and it does not have.
//! So a deleted file is never copied, whichever node still has it. Without a seat, it deletes the files that all replicas have.

use std::fmt;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures_util::stream::{self, StreamExt as _};
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep, timeout, timeout_at};
use tracing::{debug, info, warn};

use althing_base::runtime::wait::until;
use althing_cluster::incidents::Incident;
use althing_cluster::node_id::{Incarnation, NodeId};
use althing_cluster::tick;
use althing_engine::core::context::NodeContext;
use althing_storage::{DiskFile, GetUploads, ListUploads, MAX_UPLOADS, StorageError, UploadId};

use super::cleanup::ROUND_INTERVAL;
use super::copies::{self, CopyError};
use super::{Uploads, remote};

/// How often the node looks whether a round is due.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Delay between the round after a change and the next one, which finds the uploads that were running then. Each further delay is
/// four times as long, up to [`ROUND_INTERVAL`].
const FIRST_DELAY: Duration = Duration::from_secs(5);
/// After a round, the node rests four times as long as it has taken, within these limits.
const MIN_ROUND_PAUSE: Duration = Duration::from_secs(1);
const MAX_ROUND_PAUSE: Duration = Duration::from_mins(1);
/// Delay between two pages of the list of files.
const STEP_DELAY: Duration = Duration::from_millis(20);
/// Number of files that a round copies at the same time.
const PARALLEL_COPIES: usize = 4;
/// Delay after each piece, so that one file is copied at 16 MiB a second at most.
const PIECE_DELAY: Duration = Duration::from_millis(8);

/// Calls of [`lacks`] that are closer than this belong to one change of the seats.
const SERIES_GAP: Duration = Duration::from_secs(10);
/// How long a node keeps copies like a replica after the last call of [`lacks`].
const CANDIDATE_PERIOD: Duration = Duration::from_mins(2);
/// How long [`lacks`] waits for a round.
const ANSWER_DELAY: Duration = Duration::from_millis(600);

/// The state of the rounds.
#[derive(Default)]
pub(super) struct Repair {
    progress: Mutex<Progress>,
    is_requested: AtomicBool,
    /// Notified when [`lacks`] waits for a round.
    asked: Notify,
    /// Notified when a round has ended.
    ended: Notify,
}

impl Repair {
    /// Makes a round begin soon.
    pub(super) fn request_round(&self) {
        self.is_requested.store(true, Ordering::Relaxed);
    }
}

/// A number of files and their size.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
struct Amount {
    files: u64,
    bytes: u64,
}

impl Amount {
    fn add(&mut self, file: DiskFile) {
        self.files += 1;
        self.bytes += file.size;
    }

    fn remove(&mut self, file: DiskFile) {
        self.files = self.files.saturating_sub(1);
        self.bytes = self.bytes.saturating_sub(file.size);
    }
}

impl fmt::Display for Amount {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (noun, verb) = if self.files == 1 { ("file", "is") } else { ("files", "are") };
        let size = match self.bytes.div_ceil(1 << 20) {
            mib @ ..1024 => format!("{mib} MiB"),
            mib => format!("{}.{} GiB", mib / 1024, mib % 1024 * 10 / 1024),
        };
        write!(f, "{} uploaded {noun} ({size}) {verb} still to copy", self.files)
    }
}

/// PURE: what the rounds have found, and whether the leader asks for it.
#[derive(Default)]
struct Progress {
    calls: Option<Calls>,
    /// The replicas and the nodes that were up at the last call. A round says nothing about the files of other nodes, or about
    /// uploads to earlier replicas.
    nodes: (Vec<NodeId>, Vec<NodeId>),
    /// The last round that was to copy files.
    last_round: Option<Round>,
    /// The files that are known to be missing.
    missing: Amount,
}

/// The latest series of calls of [`lacks`].
#[derive(Clone, Copy)]
struct Calls {
    first: Instant,
    last: Instant,
}

struct Round {
    began: Instant,
    /// Why it has not copied all files that other nodes have.
    problem: Option<String>,
}

impl Progress {
    fn note_call(&mut self, now: Instant, nodes: (Vec<NodeId>, Vec<NodeId>)) {
        let is_same = std::mem::replace(&mut self.nodes, nodes) == self.nodes;
        let series = if is_same && self.is_called_within(SERIES_GAP, now) { self.calls } else { None };
        self.calls = Some(Calls { first: series.map_or(now, |calls| calls.first), last: now });
    }

    fn is_called_within(&self, period: Duration, now: Instant) -> bool {
        self.calls.is_some_and(|calls| now.duration_since(calls.last) < period)
    }

    /// The last round, if it began during the latest series of calls.
    fn fresh_round(&self) -> Option<&Round> {
        self.last_round.as_ref().filter(|round| self.calls.is_some_and(|calls| round.began >= calls.first))
    }

    /// The answer of [`lacks`].
    fn lack(&self) -> Option<String> {
        match self.fresh_round().map(|round| &round.problem) {
            Some(None) => None,
            Some(Some(problem)) if self.missing.files > 0 => Some(format!("{}: {problem}", self.missing)),
            Some(Some(problem)) => Some(format!("uploaded files cannot be copied: {problem}")),
            None if self.missing.files > 0 => Some(self.missing.to_string()),
            None => Some("the uploaded files are being checked".to_owned()),
        }
    }
}

/// Prepares this node for a seat: it copies the files that it does not have, and keeps them for a while. Returns within a second.
///
/// `None` if a round that began during this series of calls has found no file that only other reachable nodes have. Otherwise what
/// is missing, for the operator. A series ends after [`SERIES_GAP`] without a call, and when the replicas or the nodes that are up
/// change.
pub async fn lacks(node: &Arc<NodeContext>) -> Option<String> {
    let uploads = node.state::<Uploads>();
    let mut replicas = copies::replicas(node)?;
    replicas.sort_unstable();
    let repair = &uploads.repair;
    repair.progress.lock().note_call(Instant::now(), (replicas, node.nodes_up()));
    repair.asked.notify_one();
    let has_answer = || repair.progress.lock().fresh_round().is_some();
    // After the timeout, the answer says how far the round is.
    let _ = timeout(ANSWER_DELAY, until(&repair.ended, has_answer)).await;
    repair.progress.lock().lack()
}

/// Whether this node has a seat, or is about to get one.
fn keeps_copies(node: &NodeContext) -> bool {
    let repair = &node.state::<Uploads>().repair;
    copies::is_replica(node) || repair.progress.lock().is_called_within(CANDIDATE_PERIOD, Instant::now())
}

/// The facts after whose change a round is due.
#[derive(Clone, PartialEq, Eq)]
struct View {
    replicas: Vec<NodeId>,
    up: Vec<NodeId>,
    /// It changes when the others have declared this node down, and have sent it no files.
    incarnation: Incarnation,
    keeps_copies: bool,
}

impl View {
    /// `None` while no copies can be made.
    fn of(node: &NodeContext) -> Option<View> {
        let mut replicas =
            copies::replicas(node).filter(|replicas| !replicas.is_empty() && node.lease.holds())?;
        replicas.sort_unstable();
        let incarnation = node.links.incarnation();
        Some(View { replicas, up: node.nodes_up(), incarnation, keeps_copies: keeps_copies(node) })
    }
}

/// Why a round has left work for the next one.
#[derive(Debug, thiserror::Error)]
enum RoundError {
    #[error(transparent)]
    Storage(#[from] StorageError),
    #[error(transparent)]
    Copy(#[from] CopyError),
    #[error("upload.directory cannot be used: {0}")]
    Files(#[from] io::Error),
    #[error("this node is giving up its replica")]
    NoSeat,
}

/// Runs until it is dropped. Returns at once on a single server.
pub(super) async fn run(node: &Arc<NodeContext>) {
    if node.storage.engine.replicas().is_none() {
        return;
    }

    let repair = &node.state::<Uploads>().repair;
    let mut seen = None;
    let mut delay = FIRST_DELAY;
    let mut rested_at = Instant::now();
    let mut due_at = Instant::now();
    loop {
        let _ = timeout_at(tick::next(CHECK_INTERVAL), repair.asked.notified()).await;
        let view = View::of(node);
        let began = Instant::now();
        if repair.is_requested.swap(false, Ordering::Relaxed) || view != seen {
            seen.clone_from(&view);
            delay = FIRST_DELAY;
            due_at = rested_at;
        }

        let is_awaited = {
            let progress = repair.progress.lock();
            progress.is_called_within(SERIES_GAP, began)
                && (progress.fresh_round().is_none() || began >= rested_at)
        };
        if !is_awaited && began < due_at {
            continue;
        }
        let Some(view) = view else { continue };

        let result = round(node, &view, began).await;
        rested_at = Instant::now() + (began.elapsed() * 4).clamp(MIN_ROUND_PAUSE, MAX_ROUND_PAUSE);
        due_at = rested_at.max(Instant::now() + delay);
        match result {
            // The store is being restored, or has no leader. Others report that.
            Err(error @ (RoundError::Storage(_) | RoundError::NoSeat)) => {
                debug!(%error, "cannot check the replication of uploaded files");
                continue;
            }
            Err(error) => {
                node.incidents().report(Incident::UploadRepair, "", &error);
                warn!(%error, "cannot repair the replication of uploaded files; it will be retried")
            }
            Ok(()) => node.incidents().resolve(Incident::UploadRepair, ""),
        }
        delay = (delay * 4).min(ROUND_INTERVAL);
    }
}

async fn round(node: &Arc<NodeContext>, view: &View, began: Instant) -> Result<(), RoundError> {
    if !view.keeps_copies {
        change_missing(node, |missing| *missing = Amount::default());
        node.metrics.files.set_unavailable(0);
        node.incidents().resolve(Incident::UnavailableFiles, "");
        return discard_copies(node, &view.replicas).await;
    }
    let result = copy_missing(node).await;
    let repair = &node.state::<Uploads>().repair;
    let problem = result.as_ref().err().map(ToString::to_string);
    repair.progress.lock().last_round = Some(Round { began, problem });
    repair.ended.notify_waiters();
    result
}

fn change_missing(node: &NodeContext, change: impl FnOnce(&mut Amount)) {
    let mut progress = node.state::<Uploads>().repair.progress.lock();
    change(&mut progress.missing);
    node.metrics.files.set_missing(progress.missing.files);
}

/// Reads the list of the store page by page.
#[derive(Default)]
struct MissingFiles {
    after: Option<UploadId>,
    has_ended: bool,
}

impl MissingFiles {
    /// The files of the next page that this node does not have. `None` after the last page.
    async fn next_page(&mut self, node: &NodeContext) -> Result<Option<Vec<DiskFile>>, RoundError> {
        if self.has_ended {
            return Ok(None);
        }
        if self.after.is_some() {
            sleep(STEP_DELAY).await;
        }
        if !keeps_copies(node) {
            return Err(RoundError::NoSeat);
        }
        let page = node.storage.ask(ListUploads { after: self.after, now: node.expiry_time() }).await?;
        (self.after, self.has_ended) = (page.next, page.next.is_none());
        let has = node.state::<Uploads>().files.has_each(&page.files).await;
        Ok(Some(page.files.into_iter().zip(has).filter(|(_, has)| !has).map(|(file, _)| file).collect()))
    }
}

/// Counts the missing files, and then copies them. A file that fails does not hold up the others.
async fn copy_missing(node: &Arc<NodeContext>) -> Result<(), RoundError> {
    let mut pages = MissingFiles::default();
    let mut missing = Amount::default();
    while let Some(files) = pages.next_page(node).await? {
        files.into_iter().for_each(|file| missing.add(file));
    }
    change_missing(node, |known| *known = missing);

    let mut copied = 0_u64;
    let mut unavailable = 0_u64;
    let mut failed = Amount::default();
    let mut first_error = None;
    let mut pages = MissingFiles { after: None, has_ended: missing.files == 0 };
    while let Some(files) = pages.next_page(node).await? {
        let work = find_sources(node, files).await;
        let mut results =
            stream::iter(work).map(|wanted| wanted.copy(node)).buffer_unordered(PARALLEL_COPIES);
        while let Some((file, result)) = results.next().await {
            match result {
                Ok(()) => copied += 1,
                Err(CopyError::Unreadable) => unavailable += 1,
                Err(error) => {
                    failed.add(file);
                    first_error.get_or_insert(error);
                    continue;
                }
            }
            change_missing(node, |missing| missing.remove(file));
        }
    }

    change_missing(node, |missing| *missing = failed);
    if copied > 0 {
        info!(files = copied, "uploaded files were copied from other nodes");
    }
    node.incidents().update(Incident::UnavailableFiles, "", (unavailable > 0).then_some(""));
    if node.metrics.files.set_unavailable(unavailable) < unavailable {
        warn!(files = unavailable, "some uploaded files cannot be downloaded: no running node has them");
    }
    first_error.map_or(Ok(()), |error| Err(error.into()))
}

/// A missing file and the nodes that have it.
struct MissingFile {
    file: DiskFile,
    sources: Vec<NodeId>,
    /// Whether all nodes that are up have answered.
    is_certain: bool,
}

async fn find_sources(node: &NodeContext, files: Vec<DiskFile>) -> Vec<MissingFile> {
    if files.is_empty() {
        return Vec::new();
    }
    let others = remote::others_up(node);
    let answers = remote::find_there(node, &others, &files).await;
    let wanted = |(index, file): (usize, DiskFile)| {
        let holders = answers.iter().filter(|(_, found)| found.has.get(index) == Some(&true));
        let mut sources: Vec<NodeId> = holders.map(|(other, _)| *other).collect();
        // The nodes share the work.
        let first = index.checked_rem(sources.len()).unwrap_or(0);
        sources.rotate_left(first);
        MissingFile { file, sources, is_certain: answers.len() == others.len() }
    };
    files.into_iter().enumerate().map(wanted).collect()
}

impl MissingFile {
    /// Tries one source after the other. The error is [`CopyError::Unreadable`] if no node that is up can send the file.
    async fn copy(self, node: &Arc<NodeContext>) -> (DiskFile, Result<(), CopyError>) {
        let mut failure = match self.is_certain {
            true => CopyError::Unreadable,
            false => CopyError::Link("it has not said which files it has".to_owned()),
        };
        for source in self.sources {
            match copies::fetch(node, source, self.file, PIECE_DELAY).await {
                Ok(_) => return (self.file, Ok(())),
                Err(CopyError::Unreadable) => {}
                Err(error @ CopyError::Link(_)) => failure = error,
                Err(error) => return (self.file, Err(error)),
            }
        }
        (self.file, Err(failure))
    }
}

/// Deletes the files that all replicas have.
async fn discard_copies(node: &NodeContext, replicas: &[NodeId]) -> Result<(), RoundError> {
    let files = &node.state::<Uploads>().files;
    let up = node.nodes_up();
    if !replicas.iter().all(|replica| up.contains(replica)) {
        return Ok(());
    }
    let ids = files.list().await?;
    if ids.is_empty() {
        return Ok(());
    }
    let Some(id) = node.random() else { return Ok(()) };

    // In a directory on a common file system, the copy of a replica is this very file. An empty file with a new id shows that.
    files.finish(files.create(&id, 0).await?).await?;
    let result = discard_unless_shared(node, replicas, &ids, DiskFile { id, size: 0 }).await;
    files.delete(&id).await;
    match result? {
        0 => {}
        files => info!(files, "local copies of uploaded files were deleted, because all replicas have them"),
    }
    Ok(())
}

/// Deletes those of `ids` that all replicas have, unless one of them has `marker` too. Returns their number.
async fn discard_unless_shared(
    node: &NodeContext,
    replicas: &[NodeId],
    ids: &[UploadId],
    marker: DiskFile,
) -> Result<u64, RoundError> {
    let mut deleted = 0;
    for ids in ids.chunks(MAX_UPLOADS) {
        // A file without a record is still being uploaded, or is left to the cleanup.
        let records = node.storage.ask(GetUploads { ids: ids.to_vec() }).await?;
        let mut files = vec![marker];
        for (id, record) in ids.iter().zip(records) {
            files.extend(record.map(|record| DiskFile { id: *id, size: record.size }));
        }
        let answers = remote::find_there(node, replicas, &files).await;
        if answers.iter().any(|(_, found)| found.has.first() == Some(&true)) {
            debug!("this node shares upload.directory with a replica");
            break;
        }

        // While the seats change, a node may count another one as a replica that is about to delete its copies too.
        let is_safe = answers.len() == replicas.len() && answers.iter().all(|(_, found)| found.is_replica);
        for (index, file) in files.iter().enumerate().skip(1) {
            if !is_safe || keeps_copies(node) {
                return Ok(deleted);
            }
            if answers.iter().all(|(_, found)| found.has.get(index) == Some(&true)) {
                node.state::<Uploads>().files.delete(&file.id).await;
                deleted += 1;
            }
        }
        sleep(STEP_DELAY).await;
    }
    Ok(deleted)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_round_of_this_series_of_calls_clears_a_node_for_a_seat() {
        let start = Instant::now();
        let at = |seconds| start + Duration::from_secs(seconds);
        let mut progress =
            Progress { last_round: Some(Round { began: at(0), problem: None }), ..Progress::default() };
        progress.note_call(at(1), Default::default());
        assert_eq!(progress.lack().unwrap(), "the uploaded files are being checked");
        progress.missing = Amount { files: 412, bytes: 1_300_000_000 };
        assert_eq!(progress.lack().unwrap(), "412 uploaded files (1.2 GiB) are still to copy");
        progress.missing = Amount { files: 1, bytes: 5 };
        progress.last_round = Some(Round { began: at(1), problem: Some("no space".to_owned()) });
        assert_eq!(progress.lack().unwrap(), "1 uploaded file (1 MiB) is still to copy: no space");
        progress.last_round = Some(Round { began: at(2), problem: None });
        for second in 2..60 {
            progress.note_call(at(second), Default::default());
            assert_eq!(progress.lack(), None);
        }
        assert!(progress.is_called_within(CANDIDATE_PERIOD, at(100)));
        progress.note_call(at(100), Default::default());
        assert!(progress.lack().is_some(), "files may have arrived since the last change of the seats");
        progress.last_round = Some(Round { began: at(100), problem: None });
        progress.note_call(at(101), (vec![NodeId::new(1)], Vec::new()));
        assert!(progress.lack().is_some(), "the former replica may have received files during the round");
    }

    #[tokio::test]
    async fn a_single_server_lacks_nothing() {
        let directory = tempfile::tempdir().unwrap();
        let mut node = althing_engine::testing::context();
        node.add_state(crate::Uploads::new(crate::Files::new(directory.path().to_owned()), None));

        assert_eq!(lacks(&Arc::new(node)).await, None);
    }
}
