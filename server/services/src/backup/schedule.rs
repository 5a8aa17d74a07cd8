//! Scheduled backups. One node makes them, and the history in the store tells it when the next one is due.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, anyhow, ensure};
use bytes::Bytes;
use tokio::sync::{mpsc, oneshot};
use tracing::{info, warn};

use althing_base::config::{AgeRecipients, Backup};
use althing_cluster::backoff::Backoff;
use althing_engine::core::context::NodeContext;
use althing_engine::core::housekeeping;
use althing_engine::core::jobs::{Job, Next, Scope};
use althing_proto::time::Timestamp;
use althing_storage::{BackupHistory, BackupRun, ChangeBackupHistory, DiskFile};
use althing_upload::Absence;

use super::destination::Destination;
use super::file::{Head, Trigger};
use super::last;
use super::rotation::Limit;
use super::settings::Settings;
use super::source::{BackupSources, read_piece};
use super::space::DataDisk;
use super::writing::{Options, Source, Stage, Written, conclude};

/// Interval at which the history is read, which is also how requests from other nodes arrive.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
const RETRY_DELAYS: Backoff = Backoff::new(Duration::from_secs(60), Duration::from_hours(6));
pub(super) const CANCELLED: &str = "its node stopped, lost quorum or handed the schedule over";

/// PURE: the first scheduled time after `time`.
pub(super) fn slot_after(config: &Backup, time: Timestamp) -> Timestamp {
    let period = u64::from(config.interval_hours.max(1)) * 3_600_000;
    let offset = config.time_of_day().unwrap_or_default().as_secs() * 1_000 % period;
    time.after(Duration::from_millis(period - (time.as_millis() % period + period - offset) % period))
}

/// PURE: when the next backup is due. It is in the past if one was missed.
pub fn next_due(config: &Backup, history: &BackupHistory, now: Timestamp) -> Timestamp {
    let last = history.scheduled().next();
    // Counted from the end, so that backups which outlast the interval do not run back to back.
    let since = last.map(|run| run.ended.unwrap_or(run.began)).or(history.enabled_at).unwrap_or(now);
    if history.requested > last.and_then(|run| run.request).unwrap_or(0) || since.is_future(now) {
        return now;
    }
    let slot = slot_after(config, since);
    let mut backoff = RETRY_DELAYS;
    let mut due = slot;
    for _ in history.scheduled().take_while(|run| run.error.is_some()) {
        due = slot.min(since.after(backoff.next_delay()));
    }
    due
}

/// PURE: a backup is the scheduled one if none has succeeded since the last scheduled time, even if an operator has requested it.
fn trigger_at(config: &Backup, history: &BackupHistory, now: Timestamp) -> Trigger {
    let last = history.scheduled().find(|run| run.error.is_none()).map(|run| run.began);
    let is_due = last.or(history.enabled_at).is_some_and(|since| slot_after(config, since) <= now);
    if is_due { Trigger::Schedule } else { Trigger::Request }
}

/// PURE: the limit for a backup that begins `now`. `None` if it is due only because the clock has returned from the future.
fn limit_at(
    config: &Backup,
    history: &BackupHistory,
    now: Timestamp,
    expiry_time: Timestamp,
) -> Option<Limit> {
    if history.scheduled().next().is_some_and(|last| last.began.is_future(now)) {
        return None;
    }
    Some(Limit { keep: config.keep, trusted_until: housekeeping::backups_trusted_until(now, expiry_time) })
}

/// Runs until it is dropped. It does not use the store unless backups are scheduled.
pub async fn run(node: Arc<NodeContext>) {
    let mut unsaved = BackupHistory::default();
    let round = async || make_due_backup(&node, &mut unsaved).await;
    Job::new("backup", POLL_INTERVAL, Scope::OneNode).run(&node, round).await;
}

/// A store that accepts no writes still needs its backups, so `unsaved` holds results until they are recorded.
pub(super) async fn make_due_backup(
    node: &Arc<NodeContext>,
    unsaved: &mut BackupHistory,
) -> anyhow::Result<Next> {
    let config = node.config().backup.clone();
    let Some(destination) = &config.destination else { return Ok(Next::Interval) };
    if node.config().backup.continuous {
        return Ok(Next::Interval);
    }

    let mut saved = Ok(());
    while saved.is_ok()
        && let Some(oldest) = unsaved.runs.last().cloned()
    {
        saved = last::record_run(node, oldest).await;
        unsaved.runs.pop_if(|_| saved.is_ok());
    }

    let mut history = last::refresh(node).await?.history;
    for run in unsaved.runs.iter().rev() {
        history.record(run.clone());
    }

    let now = node.now();
    let unfinished = history.scheduled().find(|run| run.ended.is_none()).cloned();
    if let Some(run) = unfinished {
        // As a failure it is retried with backoff, so a backup that crashes its node causes no crash loop.
        unsaved.record(BackupRun { ended: Some(now), error: Some(CANCELLED.to_owned()), ..run });
    } else if next_due(&config, &history, now) <= now {
        let trigger = trigger_at(&config, &history, now);
        let limit = limit_at(&config, &history, now, node.expiry_time());
        let backup = make_backup(node, &config, destination, history.requested, trigger, limit);
        unsaved.record(Box::pin(backup).await?);
        return Ok(Next::After(Duration::ZERO));
    } else if history.enabled_at.is_none() {
        node.storage.run(ChangeBackupHistory::Enable(now)).await?;
    }

    saved.context("the result of the last backup cannot be recorded")?;
    Ok(Next::Interval)
}

async fn make_backup(
    node: &Arc<NodeContext>,
    config: &Backup,
    destination: &Path,
    request: u32,
    trigger: Trigger,
    limit: Option<Limit>,
) -> anyhow::Result<BackupRun> {
    let id = u64::from_be_bytes(node.random().context("the system's random number generator failed")?);
    let mut run =
        BackupRun::begin(id, node.now(), destination.display().to_string(), !config.recipients.is_empty());
    run.request = Some(request);
    run.node = node.config().node.name.clone();
    if let Err(error) = last::record_run(node, run.clone()).await {
        warn!(%error, "cannot record the start of a backup; the backup continues");
    }

    let result = write(node, config.clone(), destination, id, trigger, limit).await;
    let ended = node.now();
    conclude(&mut run, &result, ended);
    if let Ok(written) = &result {
        for reason in &written.rotation.notes {
            info!(reason, "backup rotation");
        }
        if let Err(error) = last::record_deleted(node, &written.rotation.deleted, ended).await {
            warn!(%error, "cannot record which backups were deleted: only this log names them");
        }
        if written.is_complete()
            && let Err(error) = last::record(node).await
        {
            warn!(%error, "cannot record the time of a successful backup: it may be reported as overdue");
        }
    }

    match (&run.error, &run.warning) {
        (Some(error), _) => warn!(error, "a scheduled backup has failed; it will be retried"),
        (None, Some(error)) => warn!(error, "a scheduled backup needs attention"),
        (None, None) => {
            info!(path = run.location, "scheduled backup written and verified")
        }
    }
    Ok(run)
}

/// Writes on a separate thread, so that a hanging mount blocks neither the node nor its shutdown. If this future is dropped, the
/// thread fails at its next step and cleans up.
async fn write(
    node: &Arc<NodeContext>,
    config: Backup,
    destination: &Path,
    id: u64,
    trigger: Trigger,
    limit: Option<Limit>,
) -> anyhow::Result<Written> {
    let options = Options {
        has_files: config.files,
        recipients: AgeRecipients::parse(&config.recipients).context("backup.recipients is invalid")?,
        data_disk: Some(DataDisk::for_schedule(node)),
    };

    let (sender, mut calls) = mpsc::channel(1);
    let (finish, finished) = oneshot::channel();
    let path = destination.to_owned();
    std::thread::Builder::new().name("backup".to_owned()).spawn(move || {
        let mut source = NodeSource(sender);
        let result = Destination::new(&path, config.credentials_file.as_deref())
            .and_then(|destination| options.write_and_rotate(&mut source, &destination, limit));
        let _cancelled = finish.send(result);
    })?;

    let snapshot = Snapshot { node, sources: BackupSources::default(), id };
    while let Some(call) = calls.recv().await {
        match call {
            Call::Begin(reply) => {
                let head = snapshot.sources.begin(node, id).await;
                drop(reply.send(head.map(|head| Head { trigger: Some(trigger), ..head })));
            }
            Call::Settings(reply) => drop(reply.send(Ok(Settings::of(&node.config())))),
            Call::Rows(reply) => drop(reply.send(snapshot.sources.next(node, id).await)),
            Call::Piece(file, from, reply) => drop(reply.send(read_piece(node, file, from).await)),
        }
    }
    finished.await.context("its thread panicked, which is a bug")?
}

/// Closes the store's snapshot when it is dropped.
struct Snapshot<'a> {
    node: &'a NodeContext,
    sources: BackupSources,
    id: u64,
}

impl Drop for Snapshot<'_> {
    fn drop(&mut self) {
        self.sources.end(self.node, self.id);
    }
}

type Reply<T> = oneshot::Sender<anyhow::Result<T>>;

/// A request from the writing thread to the node.
enum Call {
    Begin(Reply<Head>),
    Settings(Reply<Option<Settings>>),
    Rows(Reply<Option<Bytes>>),
    Piece(DiskFile, u64, Reply<Result<Bytes, Absence>>),
}

struct NodeSource(mpsc::Sender<Call>);

impl NodeSource {
    fn call<T>(&self, call: impl FnOnce(Reply<T>) -> Call) -> anyhow::Result<T> {
        let (reply, response) = oneshot::channel();
        self.0.blocking_send(call(reply)).map_err(|_| anyhow!(CANCELLED))?;
        response.blocking_recv().context(CANCELLED)?
    }
}

impl Source for NodeSource {
    fn begin(&mut self) -> anyhow::Result<Head> {
        self.call(Call::Begin)
    }

    fn settings(&mut self) -> anyhow::Result<Option<Settings>> {
        self.call(Call::Settings)
    }

    fn rows(&mut self) -> anyhow::Result<Option<Bytes>> {
        self.call(Call::Rows)
    }

    fn piece(&mut self, file: DiskFile, from: u64) -> anyhow::Result<Result<Bytes, Absence>> {
        self.call(|reply| Call::Piece(file, from, reply))
    }

    fn advance(&mut self, _: Stage) -> anyhow::Result<()> {
        ensure!(!self.0.is_closed(), CANCELLED);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(hours: u64, minutes: u64) -> Timestamp {
        Timestamp::from_millis((hours * 60 + minutes) * 60_000)
    }

    fn ended(time: Timestamp, request: Option<u32>, error: Option<&str>) -> BackupRun {
        let begun = BackupRun::begin(time.as_millis(), time, String::new(), false);
        BackupRun { request, ended: Some(time), error: error.map(str::to_owned), ..begun }
    }

    #[test]
    fn missed_backups_are_made_once_and_failed_ones_are_retried() {
        let mut history = BackupHistory { enabled_at: Some(at(10, 0)), ..BackupHistory::default() };
        let due = |history: &BackupHistory| next_due(&Backup::default(), history, at(100, 5));
        assert_eq!(due(&history), at(27, 0));
        history.record(ended(at(99, 30), None, None));
        assert_eq!(due(&history), at(27, 0), "a manual backup does not postpone the schedule");
        history.record(ended(at(100, 0), Some(0), Some("no route")));
        assert_eq!(due(&history), at(100, 1));
        history.record(ended(at(100, 1), Some(0), Some("no route")));
        assert_eq!(due(&history), at(100, 3));
        history.record(ended(at(100, 3), Some(0), None));
        assert_eq!(due(&history), at(123, 0));
        history.record(ended(at(9_000, 0), Some(0), None));
        assert_eq!(due(&history), at(100, 5), "a wrong clock does not suspend the schedule");
    }

    #[test]
    fn each_interval_has_one_scheduled_backup() {
        let mut history = BackupHistory { enabled_at: Some(at(10, 0)), ..BackupHistory::default() };
        let trigger = |history: &BackupHistory, hours| trigger_at(&Backup::default(), history, at(hours, 0));
        assert_eq!([trigger(&history, 26), trigger(&history, 27)], [Trigger::Request, Trigger::Schedule]);
        history.record(ended(at(27, 0), Some(0), Some("no route")));
        assert_eq!(trigger(&history, 28), Trigger::Schedule, "a retry");
        history.record(ended(at(28, 0), Some(1), None));
        assert_eq!([trigger(&history, 50), trigger(&history, 51)], [Trigger::Request, Trigger::Schedule]);
    }

    #[test]
    fn a_shorter_interval_includes_the_time_of_day() {
        let config = Backup { time: "15:30".to_owned(), interval_hours: 6, ..Backup::default() };
        let slots = [at(0, 0), at(9, 30), at(22, 0)].map(|time| slot_after(&config, time));
        assert_eq!(slots, [at(3, 30), at(15, 30), at(27, 30)]);
    }
}
