//! The job for `backup.continuous`. It runs on the leader of the store, whose replica is always current.
//!
//! The [`Shipper`] has a thread of its own, so that a hanging destination blocks neither the node nor its shutdown. That thread reaches
//! the node only through calls that the job runs, and ends at its next call after the job has dropped it.

use std::cell::Cell;
use std::hash::{BuildHasher as _, RandomState};
use std::ops::ControlFlow;
use std::rc::Rc;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context as _, anyhow, bail};
use bytes::Bytes;
use futures_util::FutureExt as _;
use futures_util::future::LocalBoxFuture;
use tokio::sync::{mpsc, oneshot};
use tokio::time::timeout_at;
use tracing::warn;

use althing_base::config::Backup;
use althing_base::runtime::clock;
use althing_cluster::priority;
use althing_engine::core::context::NodeContext;
use althing_engine::core::housekeeping;
use althing_engine::core::jobs::{Job, Next, Scope};
use althing_proto::time::Timestamp;
use althing_storage::embedded::ChangeReader;
use althing_storage::{
    BackupHead, BackupHistory, BackupRun, DiskFile, GetBackupHead, GetBackupHistory, ListAccounts,
    ListUploads, StorageError, SwapBackupHead, UploadId, UploadList, WasRestored,
};
use althing_upload::Absence;

use super::destination::Destination;
use super::file::{Head, Header, Trigger};
use super::last;
use super::repository::shipper::{Chunks, Duty, Server, Shipper, Superseded};
use super::repository::{Objects, Repository, State};
use super::schedule::CANCELLED;
use super::source::{BackupSources, read_piece};
use super::space::DataDisk;
use super::unused::find_use;

/// Interval at which the job checks its settings and its role, and at which the writer looks for requests.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// The time after which changes are released if the writer does not read on. They keep replaced tables on the data disk.
const CHANGES_TIMEOUT: Duration = Duration::from_secs(280);
/// How long the writer waits for an unavailable store before it starts over.
const STORE_OUTAGE_TIMEOUT: Duration = Duration::from_mins(1);

/// A number that is unique, but need not be secret.
fn random() -> u64 {
    RandomState::new().hash_one(clock::now().as_millis())
}

/// Whether this node has the replica that backups are written from.
pub(super) fn is_writer(node: &NodeContext) -> bool {
    !housekeeping::is_paused(node)
        && node.storage.engine.replicas().is_none_or(|replicas| replicas.first() == Some(&node.node_id))
}

/// PURE: whether a backup was requested that no writer has begun.
pub(super) fn has_open_request(history: &BackupHistory) -> bool {
    history.requested > history.scheduled().filter_map(|run| run.request).max().unwrap_or(0)
}

/// Runs until it is dropped.
pub async fn run(node: Arc<NodeContext>) {
    let mut worker: Option<Worker> = None;
    let mut may_be_recording = true;
    let round = async || {
        let config = node.config().backup.clone();
        let is_wanted = is_writer(&node) && node.config().backup.continuous;
        worker.take_if(|worker| !is_wanted || worker.config != config);
        if !is_writer(&node) || (worker.is_none() && !node.lease.holds()) {
            may_be_recording = true;
            return Ok(Next::Interval);
        }
        if !is_wanted {
            if may_be_recording && node.storage.engine.records_changes() {
                stop_recording(&node).await?;
            }
            may_be_recording = false;
            return Ok(Next::Interval);
        }

        may_be_recording = true;
        let mut running = worker.take().map_or_else(|| Worker::start(&node, config, Duty::Continuous), Ok)?;
        if running.serve().await?.is_continue() {
            worker = Some(running);
        }
        Ok(Next::After(Duration::ZERO))
    };

    Job::new("continuous_backup", POLL_INTERVAL, Scope::EveryNode).run(&node, round).await;
}

/// Runs a writer outside the job, until it has done its duty.
pub(super) async fn run_duty(node: &Arc<NodeContext>, duty: Duty) -> anyhow::Result<()> {
    let config = node.config().backup.clone();
    let mut worker = Worker::start(node, config, duty)?;
    while worker.serve().await?.is_continue() {}
    Ok(())
}

/// Tells the replicas to delete their records of changes. The state stays, so that the old chains expire if the setting returns.
async fn stop_recording(node: &NodeContext) -> anyhow::Result<()> {
    let head = node.storage.ask(GetBackupHead).await?;
    if head.record_from.is_some() {
        let stopped = BackupHead { revision: head.revision + 1, record_from: None, ..head };
        anyhow::ensure!(node.storage.run(SwapBackupHead(stopped)).await?, Superseded);
    }
    Ok(())
}

/// The node's state for the writer's calls. Dropping it closes the store's snapshot.
struct Session {
    node: Arc<NodeContext>,
    sources: BackupSources,
    backup_id: u64,
    changes: Cell<Option<ChangeReader>>,
}

impl Drop for Session {
    fn drop(&mut self) {
        self.sources.end(&self.node, self.backup_id);
    }
}

type Call = Box<dyn FnOnce(Rc<Session>) -> LocalBoxFuture<'static, ()> + Send>;

/// The node's end of a running writer.
struct Worker {
    config: Backup,
    session: Rc<Session>,
    calls: mpsc::Receiver<Call>,
    last_call: Instant,
    ended: oneshot::Receiver<anyhow::Result<()>>,
}

impl Worker {
    fn start(node: &Arc<NodeContext>, config: Backup, duty: Duty) -> anyhow::Result<Self> {
        let (sender, calls) = mpsc::channel(1);
        let (end, ended) = oneshot::channel();
        let server = NodeServer { caller: Caller(sender), config: config.clone(), started: Instant::now() };
        let has_pieces = node.storage.engine.records_changes();
        std::thread::Builder::new().name("backup".to_owned()).spawn(move || {
            priority::lower();
            let _cancelled = end.send(ship(server, has_pieces, duty));
        })?;
        let session = Session {
            node: Arc::clone(node),
            sources: BackupSources::default(),
            backup_id: random(),
            changes: Cell::new(None),
        };
        Ok(Worker { config, session: Rc::new(session), calls, last_call: Instant::now(), ended })
    }

    /// Runs the writer's calls for one interval, or until it has done its duty.
    async fn serve(&mut self) -> anyhow::Result<ControlFlow<()>> {
        let deadline = tokio::time::Instant::now() + POLL_INTERVAL;
        while tokio::time::Instant::now() < deadline
            && let Ok(call) = timeout_at(deadline, self.calls.recv()).await
        {
            let Some(call) = call else {
                (&mut self.ended).await.context("its thread panicked, which is a bug")??;
                return Ok(ControlFlow::Break(()));
            };
            call(Rc::clone(&self.session)).await;
            self.last_call = Instant::now();
        }
        if self.last_call.elapsed() > CHANGES_TIMEOUT {
            self.session.changes.take();
        }
        Ok(ControlFlow::Continue(()))
    }
}

/// The writer's thread.
fn ship(server: NodeServer, has_pieces: bool, duty: Duty) -> anyhow::Result<()> {
    let caller = server.caller.clone();
    let config = server.config.clone();
    let mut shipper = Shipper::take_over(server, config, has_pieces)?.with_duty(duty);
    caller.call(async |session| cancel_unfinished_runs(&session.node).await)?;

    let mut polled: Option<Instant> = None;
    let mut failing_since = None;
    loop {
        let mut step = || {
            if duty != Duty::LastPoint && polled.is_none_or(|time| time.elapsed() >= POLL_INTERVAL) {
                polled = Some(Instant::now());
                let history =
                    caller.call(async |session| Ok(session.node.storage.ask(GetBackupHistory).await?))?;
                shipper.set_request(history.requested, has_open_request(&history));
            }
            shipper.step()
        };
        match step() {
            Ok(is_busy) => {
                failing_since = None;
                if is_busy {
                    continue;
                }
                if shipper.is_finished() {
                    return Ok(());
                }
            }
            // A base survives a short outage of the store. After a longer one, the job reports the error.
            Err(error) => {
                let failing = failing_since.get_or_insert_with(Instant::now).elapsed();
                if error.is::<Superseded>() || caller.0.is_closed() || failing > STORE_OUTAGE_TIMEOUT {
                    return Err(error);
                }
            }
        }

        std::thread::sleep(POLL_INTERVAL);
    }
}

/// Records that the backups of an earlier writer will never end.
async fn cancel_unfinished_runs(node: &NodeContext) -> anyhow::Result<()> {
    let history = node.storage.ask(GetBackupHistory).await?;
    for run in history.scheduled().filter(|run| run.ended.is_none()) {
        let cancelled =
            BackupRun { ended: Some(node.now()), error: Some(CANCELLED.to_owned()), ..run.clone() };
        last::record_run(node, cancelled).await?;
    }
    Ok(())
}

/// A piece does not show how many accounts there are, but an operator who requests one wants to know.
async fn count_accounts(node: &NodeContext) -> anyhow::Result<u64> {
    let mut count = 0;
    for domain in node.config().xmpp.domains.clone() {
        let mut after = None;
        loop {
            let mut page = node.storage.ask(ListAccounts::of(&domain, after.as_ref(), usize::MAX)).await?;
            count += page.rows.len() as u64;
            after = page.rows.pop();
            if !page.more {
                break;
            }
        }
    }
    Ok(count)
}

/// The writer's end of the connection to the node.
#[derive(Clone)]
struct Caller(mpsc::Sender<Call>);

impl Caller {
    fn call<T: Send + 'static>(
        &self,
        run: impl AsyncFnOnce(Rc<Session>) -> anyhow::Result<T> + Send + 'static,
    ) -> anyhow::Result<T> {
        let (reply, response) = oneshot::channel();
        let call: Call =
            Box::new(move |session| async move { drop(reply.send(run(session).await)) }.boxed_local());
        self.0.blocking_send(call).map_err(|_| anyhow!(CANCELLED))?;
        response.blocking_recv().context(CANCELLED)?
    }
}

/// The rows of the session's snapshot.
struct Rows(Caller);

impl Iterator for Rows {
    type Item = anyhow::Result<Bytes>;

    fn next(&mut self) -> Option<Self::Item> {
        self.0.call(async |session| session.sources.next(&session.node, session.backup_id).await).transpose()
    }
}

impl Drop for Rows {
    fn drop(&mut self) {
        let _session_ended = self.0.call(async |session| {
            session.sources.end(&session.node, session.backup_id);
            Ok(())
        });
    }
}

/// The changes of the session's reader.
struct Changes(Caller);

impl Iterator for Changes {
    type Item = anyhow::Result<Bytes>;

    fn next(&mut self) -> Option<Self::Item> {
        let next = async |session: Rc<Session>| {
            let Some(mut reader) = session.changes.take() else { bail!("the destination is too slow") };
            let changes = reader.next().await?;
            session.changes.set(Some(reader));
            Ok(changes)
        };
        self.0.call(next).transpose()
    }
}

impl Drop for Changes {
    fn drop(&mut self) {
        let _session_ended = self.0.call(async |session| {
            session.changes.take();
            Ok(())
        });
    }
}

fn header_of(node: &NodeContext, head: Option<Head>) -> Header {
    let header = Header::of(node);
    Header { head: Head { trigger: Some(Trigger::Schedule), ..head.unwrap_or(header.head) }, ..header }
}

struct NodeServer {
    caller: Caller,
    config: Backup,
    started: Instant,
}

impl Server for NodeServer {
    fn now(&self) -> Timestamp {
        clock::now()
    }

    fn expiry_time(&self) -> anyhow::Result<Timestamp> {
        self.caller.call(async |session| Ok(session.node.expiry_time()))
    }

    fn elapsed(&self) -> Duration {
        self.started.elapsed()
    }

    fn random(&self) -> u64 {
        random()
    }

    fn open_destination(&self) -> anyhow::Result<Box<dyn Objects>> {
        let path = self.config.destination.as_ref().context("backup.destination is not set")?;
        let destination = Destination::new(path, self.config.credentials_file.as_deref())?;
        let data_disk = self.caller.call(async |session| Ok(DataDisk::for_schedule(&session.node)))?;
        Ok(Box::new(Repository { destination, data_disk: Some(data_disk) }))
    }

    fn head(&self) -> anyhow::Result<BackupHead> {
        self.caller.call(async |session| Ok(session.node.storage.ask(GetBackupHead).await?))
    }

    fn swap(&self, head: BackupHead) -> anyhow::Result<bool> {
        self.caller.call(async move |session| Ok(session.node.storage.run(SwapBackupHead(head)).await?))
    }

    fn was_restored(&self) -> anyhow::Result<bool> {
        self.caller.call(async |session| Ok(session.node.storage.ask(WasRestored).await?))
    }

    fn domains_if_unused(&self) -> anyhow::Result<Option<Vec<String>>> {
        self.caller.call(async |session| {
            let node = &session.node;
            if node.storage.ask(WasRestored).await? || find_use(node).await?.is_some() {
                return Ok(None);
            }
            Ok(Some(node.config().configured_domains().to_vec()))
        })
    }

    fn read_rows(&self) -> anyhow::Result<(Header, Chunks)> {
        let header = self.caller.call(async |session| {
            let head = session.sources.begin(&session.node, session.backup_id).await?;
            Ok(header_of(&session.node, Some(head)))
        })?;
        Ok((header, Box::new(Rows(self.caller.clone()))))
    }

    fn read_changes(&self, since: u64) -> anyhow::Result<Option<(Header, Chunks)>> {
        let header = self.caller.call(async move |session| {
            let reader = session.node.storage.engine.read_changes(since).await?;
            // The time is read after the rows are frozen, so a point has nothing that happened after its time.
            let header = reader.is_some().then(|| header_of(&session.node, None));
            session.changes.set(reader);
            Ok(header)
        })?;
        Ok(header.map(|header| (header, Box::new(Changes(self.caller.clone())) as Chunks)))
    }

    fn list_uploads(&self, after: Option<UploadId>) -> anyhow::Result<UploadList> {
        let query = ListUploads { after, now: Timestamp::from_millis(0) };
        self.caller.call(async move |session| Ok(session.node.storage.ask(query).await?))
    }

    fn read_file(&self, file: DiskFile, from: u64) -> anyhow::Result<Result<Bytes, Absence>> {
        self.caller.call(async move |session| read_piece(&session.node, file, from).await)
    }

    fn record_run(&self, run: &BackupRun) -> anyhow::Result<()> {
        let mut run = run.clone();
        self.caller.call(async move |session| {
            let node = &session.node;
            if run.ended.is_some() && run.error.is_none() {
                if run.accounts == 0 {
                    run.accounts = count_accounts(node).await?;
                }
                if run.warning.is_none() {
                    last::record(node).await?;
                }
            }
            Ok(last::record_run(node, BackupRun { node: node.config().node.name.clone(), ..run }).await?)
        })
    }

    fn record_deleted(&self, location: String) {
        let recorded = self.caller.call(async move |session| {
            Ok(last::record_deleted(&session.node, &[location], session.node.now()).await?)
        });
        if let Err(error) = recorded {
            warn!(%error, "cannot record which backups were deleted: only this log names them");
        }
    }
}

/// The state of the continuous backups; `None` unless they are active.
///
/// # Errors
/// The store cannot be read.
pub async fn state(node: &NodeContext) -> Result<Option<State>, StorageError> {
    if !node.config().backup.continuous {
        return Ok(None);
    }
    let state = State::of(&node.storage.ask(GetBackupHead).await?);
    state.map(Some).map_err(|error| StorageError::Backup { why: format!("{error:#}") })
}
