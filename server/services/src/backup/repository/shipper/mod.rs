//! The writer of a repository. It works in short steps on one thread, and always takes the most urgent task, so a piece never waits for
//! a whole base, file or expiry.
//!
//! Two writers may run at once. Each swaps the store's head before it reads changes or deletes objects, and after it has written a point.
//! The first one to lose a swap stops.

mod base;
mod check;
mod expiry;
mod files;
mod foreign;
mod mount;
mod piece;
mod retention;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::path::PathBuf;
use std::time::Duration;

use anyhow::Context as _;
use bytes::Bytes;
use tracing::warn;

use althing_base::config::{AgeRecipients, Backup};
use althing_cluster::backoff::Backoff;
use althing_proto::time::Timestamp;
use althing_storage::{BackupHead, BackupRun, DiskFile, UploadId, UploadList};
use althing_upload::Absence;

use super::chain::Setup;
use super::names::{FileFolder, Hash};
use super::objects::Objects;
use super::state::{State, Task};
use crate::backup::file::Header;
use base::Base;
use expiry::Expiry;
use files::Backlog;

/// The delay before a failed step is retried.
const RETRY_DELAY: Duration = Duration::from_secs(10);
/// The delays before a failed base starts over.
const BASE_RETRY_DELAYS: Backoff = Backoff::new(RETRY_DELAY, Duration::from_hours(6));
/// The interval at which the destination is opened again, to read its credentials.
const REOPEN_INTERVAL: Duration = Duration::from_mins(10);
/// The history would not keep more records.
const MAX_UNRECORDED: usize = 60;
/// Longer problems are truncated.
const MAX_PROBLEM_CHARS: usize = 500;

/// Rows or changes that are being read. Dropping this releases them.
pub(in crate::backup) type Chunks = Box<dyn Iterator<Item = anyhow::Result<Bytes>>>;

/// The server that is backed up.
pub(in crate::backup) trait Server {
    fn now(&self) -> Timestamp;
    /// The time by which chains expire. It does not follow a clock that has jumped.
    fn expiry_time(&self) -> anyhow::Result<Timestamp>;
    /// A monotonic clock.
    fn elapsed(&self) -> Duration;
    fn random(&self) -> u64;
    fn open_destination(&self) -> anyhow::Result<Box<dyn Objects>>;
    fn head(&self) -> anyhow::Result<BackupHead>;
    /// See [`SwapBackupHead`](althing_storage::SwapBackupHead).
    fn swap(&self, head: BackupHead) -> anyhow::Result<bool>;
    fn was_restored(&self) -> anyhow::Result<bool>;
    /// The server's domains, if it is unused: it was never restored, and a restore would replace all that it has.
    fn domains_if_unused(&self) -> anyhow::Result<Option<Vec<String>>>;
    /// All rows as of the header's time.
    fn read_rows(&self) -> anyhow::Result<(Header, Chunks)>;
    /// The rows that have changed since the head got the revision `since`, as of the header's time. `None` if that is not known.
    fn read_changes(&self, since: u64) -> anyhow::Result<Option<(Header, Chunks)>>;
    fn list_uploads(&self, after: Option<UploadId>) -> anyhow::Result<UploadList>;
    /// Up to [`PIECE_BYTES`](crate::backup::file::PIECE_BYTES) of an uploaded file.
    fn read_file(&self, file: DiskFile, from: u64) -> anyhow::Result<Result<Bytes, Absence>>;
    /// Adds a base or a requested point to the history, or updates it. The server adds the number of accounts to a point.
    fn record_run(&self, run: &BackupRun) -> anyhow::Result<()>;
    /// Adds an expired chain to the history.
    fn record_deleted(&self, location: String);
}

/// Another writer has swapped the head.
#[derive(Debug, thiserror::Error)]
#[error("another node has taken over the backups")]
pub(in crate::backup) struct Superseded;

/// The purpose of a writer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::backup) enum Duty {
    /// All tasks. The other duties delete no chains.
    Continuous,
    /// The requested backup of a drained node.
    Request,
    /// One piece and its files, when the server stops.
    LastPoint,
}

/// See the module documentation.
pub(in crate::backup) struct Shipper<S> {
    server: S,
    duty: Duty,
    config: Backup,
    destination: PathBuf,
    recipients: AgeRecipients,
    setup: Setup,
    /// The destination, and when it was opened.
    objects: Option<(Box<dyn Objects>, Duration)>,
    /// The head that the store has.
    head: BackupHead,
    /// The next head, while the outcome of its swap is unknown.
    unconfirmed: Option<BackupHead>,
    state: State,
    /// The earliest time for each task, by [`Server::elapsed`].
    due: BTreeMap<Task, Duration>,
    /// When the current chain is next compared with the repository.
    check_due: Duration,
    /// When the repository is next searched for the chains of other servers.
    search_due: Duration,
    base: Option<Base>,
    base_delays: Backoff,
    expiry: Option<Expiry>,
    backlog: Backlog,
    /// The missing files that the current chain has listed.
    listed_missing: BTreeSet<Hash>,
    /// The number of the last request for a backup.
    last_request: u32,
    is_requested: bool,
    /// The record of a requested point whose uploaded files are still being written.
    requested_run: Option<BackupRun>,
    /// The records that are still to be written. They wait until the store has the state that they describe.
    unrecorded: VecDeque<BackupRun>,
    is_on_data_disk: bool,
}

impl<S: Server> Shipper<S> {
    /// Continues where the last writer has stopped. `has_pieces` says whether the store records its changes.
    pub(in crate::backup) fn take_over(server: S, config: Backup, has_pieces: bool) -> anyhow::Result<Self> {
        let keys: BTreeSet<String> = config.recipients.iter().map(|key| format!("{key}\n")).collect();
        let setup = Setup {
            recipients: Hash::of(String::from_iter(keys).as_bytes()),
            has_files: config.files,
            has_pieces,
        };
        let destination = config.destination.clone().context("backup.destination is not set")?;
        let head = server.head()?;
        let mut state = State::of(&head)?;
        state.writer = server.random();
        state.server.get_or_insert_with(|| server.random());
        state.has_pieces = has_pieces;
        if state.chain.take_if(|chain| chain.destination != destination).is_some() {
            state.problems.clear();
            state.foreign = None;
            state.restorable_at = None;
        }
        state.active_at = state.restorable_at.is_none().then(|| server.now());
        let mut shipper = Shipper {
            recipients: AgeRecipients::parse(&config.recipients).context("backup.recipients is invalid")?,
            backlog: Backlog::new(state.chain.is_some() && state.pending_files > 0),
            server,
            duty: Duty::Continuous,
            config,
            destination,
            setup,
            objects: None,
            head,
            unconfirmed: None,
            state,
            due: BTreeMap::new(),
            check_due: Duration::ZERO,
            search_due: Duration::ZERO,
            base: None,
            base_delays: BASE_RETRY_DELAYS,
            expiry: None,
            listed_missing: BTreeSet::new(),
            last_request: 0,
            is_requested: false,
            requested_run: None,
            unrecorded: VecDeque::new(),
            is_on_data_disk: false,
        };
        shipper.swap()?;
        Ok(shipper)
    }

    /// Limits the writer to the tasks of `duty`.
    pub(in crate::backup) fn with_duty(self, duty: Duty) -> Self {
        Shipper { duty, ..self }
    }

    /// Whether a writer without a due task can end.
    pub(in crate::backup) fn is_finished(&self) -> bool {
        let has_open_run = self.is_requested || self.base.is_some() || self.requested_run.is_some();
        self.duty != Duty::Continuous && !has_open_run && self.unrecorded.is_empty()
    }

    /// Tells the writer the number of the last request for a backup, and whether that request is still open.
    pub(in crate::backup) fn set_request(&mut self, number: u32, is_open: bool) {
        if is_open && number > self.last_request {
            self.is_requested = true;
            self.due.remove(&Task::Piece);
            self.due.remove(&Task::Base);
            self.search_due = Duration::ZERO;
        }
        self.last_request = number;
    }

    /// Does one step of the most urgent task. Returns `false` if none is due. The failure of a task becomes a problem in the [`State`].
    ///
    /// # Errors
    /// The head cannot be swapped. Unless the error is [`Superseded`], the next step tries again.
    pub(in crate::backup) fn step(&mut self) -> anyhow::Result<bool> {
        self.confirm()?;
        self.record_runs();
        let Some(task) = self.next_task() else { return Ok(false) };
        if let Err(error) = self.run(task) {
            self.confirm()?;
            self.due.insert(task, self.server.elapsed() + RETRY_DELAY);
            self.fail(task, &error);
        }
        if State::of(&self.head)? != self.state {
            self.swap()?;
        }
        Ok(true)
    }

    fn next_task(&self) -> Option<Task> {
        let now = self.server.elapsed();
        let tasks = [
            (Task::Piece, self.state.chain.is_some() || self.base.as_ref().is_some_and(Base::takes_pieces)),
            (Task::Expiry, self.duty == Duty::Continuous && self.base.is_none() && !self.is_requested),
            (Task::Base, self.has_base_work()),
            (Task::Files, self.backlog.has_work()),
        ];
        let is_due = |task: &Task| self.due.get(task).is_none_or(|due| *due <= now);
        tasks.into_iter().find_map(|(task, has_work)| (has_work && is_due(&task)).then_some(task))
    }

    fn run(&mut self, task: Task) -> anyhow::Result<()> {
        let now = self.server.elapsed();
        let (objects, opened) =
            match self.objects.take().filter(|(_, opened)| now < *opened + REOPEN_INTERVAL) {
                Some(open) => open,
                None => (self.server.open_destination()?, now),
            };
        self.ensure_mounted(&*objects)?;
        match task {
            Task::Piece => self.ship_piece(&*objects),
            Task::Expiry => self.continue_expiry(&*objects),
            Task::Base => self.continue_base(&*objects),
            Task::Files => self.continue_files(&*objects),
        }
        .inspect_err(|error| {
            if matches!(task, Task::Piece | Task::Base) {
                self.look_for_freed_space(&*objects, error);
            }
        })?;
        self.is_on_data_disk = objects.is_on_data_disk();
        self.objects = Some((objects, opened));
        Ok(())
    }

    fn fail(&mut self, task: Task, error: &anyhow::Error) {
        let error = format!("{error:#}");
        match task {
            Task::Piece => self.fail_request(&error),
            Task::Expiry => self.fail_expiry(),
            Task::Base => self.fail_base(&error),
            Task::Files => self.fail_files(&error),
        }
        self.set_problem(task, Some(error));
    }

    fn set_problem(&mut self, task: Task, problem: Option<String>) {
        let Some(problem) = problem else {
            self.state.problems.remove(&task);
            return;
        };
        let error: String = problem.chars().take(MAX_PROBLEM_CHARS).collect();
        if self.state.problems.insert(task, error.clone()).is_none() {
            warn!(error, "continuous backups need attention");
        }
    }

    /// Stores the state, and returns the new revision. Replicas keep the record of all changes that an open chain lacks.
    fn swap(&mut self) -> anyhow::Result<u64> {
        let revision = self.head.revision + 1;
        let chains = self.state.chain.iter().chain(self.base.as_ref().and_then(Base::chain));
        let record_from = chains.map(|chain| chain.revision).min().unwrap_or(revision);
        let record_from = self.setup.has_pieces.then_some(record_from);
        self.unconfirmed =
            Some(BackupHead { revision, record_from, state: serde_json::to_vec(&self.state)? });
        self.confirm()?;
        Ok(revision)
    }

    fn confirm(&mut self) -> anyhow::Result<()> {
        if let Some(head) = &self.unconfirmed {
            anyhow::ensure!(self.server.swap(head.clone())?, Superseded);
            self.head = head.clone();
            self.unconfirmed = None;
        }
        Ok(())
    }

    fn file_folder(&self) -> FileFolder {
        FileFolder { server: self.state.server.unwrap_or_default(), recipients: self.setup.recipients }
    }

    /// The record of a backup that begins now, and that answers the open request.
    fn begin_run(&mut self) -> BackupRun {
        self.is_requested = false;
        let location = self.destination.display().to_string();
        let run = BackupRun::begin(
            self.server.random(),
            self.server.now(),
            location,
            !self.recipients.keys.is_empty(),
        );
        BackupRun { request: Some(self.last_request), ..run }
    }

    fn end_run(&mut self, run: BackupRun, error: Option<&str>) {
        let warning = if error.is_none() { self.backlog.warning() } else { None };
        let ended = Some(self.server.now());
        self.unrecorded.push_back(BackupRun { ended, error: error.map(str::to_owned), warning, ..run });
    }

    fn record_runs(&mut self) {
        if let Some(run) = self.requested_run.take_if(|_| !self.backlog.has_work()) {
            self.end_run(run, None);
        }
        self.unrecorded.drain(..self.unrecorded.len().saturating_sub(MAX_UNRECORDED));
        // A run that never ends in the history would keep `althing backup` waiting, so the next step tries again.
        while let Some(run) = self.unrecorded.front()
            && self
                .server
                .record_run(&BackupRun { is_on_data_disk: self.is_on_data_disk, ..run.clone() })
                .is_ok()
        {
            self.unrecorded.pop_front();
        }
    }

    fn fail_request(&mut self, error: &str) {
        if self.is_requested {
            let run = self.begin_run();
            self.end_run(run, Some(error));
        }
    }
}
