//! Writes changes to the audit log. That happens after the change, so an operator can act while the store does not answer.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::Semaphore;
use tokio::time::{Instant, sleep, timeout};

use althing_engine::core::context::NodeContext;
use althing_storage::{AuditedAction, EventKind, GetEventSwitch, RecordAction, StorageError};

use super::{Caller, Role};

/// How long the answer to the caller waits for the record.
const ANSWER_DELAY: Duration = Duration::from_secs(1);
/// How long a record waits for the store, and how many can wait.
const RECORD_TIMEOUT: Duration = Duration::from_secs(600);
const MAX_WAITING_RECORDS: usize = 1_024;
const RETRY_DELAY: Duration = Duration::from_secs(1);
/// A caller that repeats a call for unfinished work within this time only watches it.
const WATCH_INTERVAL: Duration = Duration::from_secs(60);

/// The records of a node that are not written yet.
pub(crate) struct Audit {
    permits: Arc<Semaphore>,
    /// The last action whose work has gone on after its call, and the time of that call.
    unfinished: Mutex<Option<(AuditedAction, Instant)>>,
}

impl Default for Audit {
    fn default() -> Self {
        Audit { permits: Arc::new(Semaphore::new(MAX_WAITING_RECORDS)), unfinished: Mutex::default() }
    }
}

/// A change that was made.
pub(crate) struct Action {
    pub(crate) operation: &'static str,
    pub(crate) targets: Vec<String>,
    /// Whether the caller repeats its request until the work is done.
    pub(crate) is_pending: bool,
    /// Whether it is recorded whatever the switch says, because it has turned the audit log off.
    pub(crate) is_forced: bool,
}

impl Audit {
    /// Whether the action continues the previous unfinished one.
    fn is_repeated(&self, action: &AuditedAction, is_pending: bool) -> bool {
        let mut unfinished = self.unfinished.lock();
        let same = unfinished.take_if(|(earlier, _)| *earlier == *action);
        if is_pending {
            *unfinished = Some((action.clone(), Instant::now()));
        }
        same.is_some_and(|(_, called)| called.elapsed() < WATCH_INTERVAL)
    }
}

/// Records an action if the audit log is on. Returns when that is done, or after [`ANSWER_DELAY`].
pub(crate) async fn record(node: &Arc<NodeContext>, caller: &Caller, action: Action) {
    let role = match caller.role {
        Role::Operator => "operator",
        Role::Administrator => "administrator",
        Role::Key { .. } => "key",
        // It acts for its users, whose own changes are not recorded either.
        Role::Component { .. } => return,
    };
    let Action { operation, targets, is_pending, is_forced } = action;
    let action = AuditedAction {
        operation: operation.to_owned(),
        role: role.to_owned(),
        caller: caller.name.clone(),
        node: node.config().node.name.clone(),
        targets,
    };
    let audit = node.state::<Audit>();
    if !node.storage.has_events() || audit.is_repeated(&action, is_pending) {
        return;
    }
    let Ok(permit) = Arc::clone(&audit.permits).try_acquire_owned() else {
        return give_up(node, &StorageError::Busy);
    };
    let (node, change) = (Arc::clone(node), RecordAction { action, time: node.now(), cause: caller.cause() });
    let writing = tokio::spawn(async move {
        let (_permit, deadline) = (permit, Instant::now() + RECORD_TIMEOUT);
        while let Err(error) = write(&node, &change, is_forced).await {
            if Instant::now() >= deadline || error == StorageError::Closed {
                return give_up(&node, &error);
            }
            sleep(RETRY_DELAY).await;
        }
    });
    let _goes_on = timeout(ANSWER_DELAY, writing).await;
}

async fn write(node: &NodeContext, change: &RecordAction, is_forced: bool) -> Result<(), StorageError> {
    if is_forced || node.storage.ask(GetEventSwitch).await?.contains(EventKind::Audit) {
        node.storage.run(change.clone()).await?;
    }
    Ok(())
}

fn give_up(node: &NodeContext, error: &StorageError) {
    node.metrics.events.unaudited.inc();
    tracing::info!(%error, "a change is not in the audit log, if that is on");
}
