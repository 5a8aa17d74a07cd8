//! Writes changes and their outcomes to the audit log. That happens afterwards, so an operator can act while the store is down.

use std::collections::VecDeque;
use std::fmt::Display;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::Semaphore;
use tokio::task::JoinHandle;
use tokio::time::{Instant, timeout};

use althing_base::config::{Config, ConsoleRole, HeldRole};
use althing_engine::core::context::NodeContext;
use althing_engine::core::store_retry;
use althing_engine::core::timers::scaled;
use althing_proto::jid::{self, BareJid};
use althing_services::events::AUDIT_CHANGE_PREFIX;
use althing_storage::{
    AuditedAction, EventKind, GetEventSwitch, RecordAction, RecordFailedAction, StorageError,
};

use super::caller::{Caller, Role};
use super::error::{Error, ErrorKind};
use super::roles::{Roles, permits};

/// How long the answer to the caller waits for the record.
const ANSWER_DELAY: Duration = Duration::from_secs(1);
/// How long a record waits for the store, and how many can wait.
const RECORD_TIMEOUT: Duration = Duration::from_mins(10);
const MAX_WAITING_RECORDS: usize = 1_024;
/// How long unfinished work and failures are remembered, so that repeated calls do not flood the log, and how many.
const REPEAT_INTERVAL: Duration = Duration::from_mins(1);
const MAX_REMEMBERED: usize = 256;
/// Maximum number of targets and of changes in a record, and of characters of each.
const MAX_TARGETS: usize = 32;
const MAX_TARGET_CHARS: usize = 512;

/// The records of a node that are not written yet.
pub(crate) struct Audit {
    permits: Arc<Semaphore>,
    recent: Mutex<VecDeque<RecentCall>>,
}

struct RecentCall {
    action: AuditedAction,
    failure: Option<ErrorKind>,
    at: Instant,
}

impl Default for Audit {
    fn default() -> Self {
        Audit { permits: Arc::new(Semaphore::new(MAX_WAITING_RECORDS)), recent: Mutex::default() }
    }
}

/// How a call has ended. An action can take many calls, and gets one record unless it fails later.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Outcome {
    /// The action is complete.
    Done,
    /// A new action has begun. Its further calls are `Pending`, and have no targets.
    Begun,
    /// More calls may follow.
    Pending,
    /// Another call of this action writes the record.
    Step,
    Failed(ErrorKind),
}

impl Audit {
    /// Remembers a call. Returns whether it needs a record.
    fn note(&self, action: &AuditedAction, outcome: Outcome, failure: Option<ErrorKind>) -> bool {
        let mut recent = self.recent.lock();
        let mut action = action.clone();
        if outcome == Outcome::Begun {
            action.targets.clear();
        }
        recent.retain(|call| call.at.elapsed() < REPEAT_INTERVAL);
        let same = recent.iter().position(|call| call.failure == failure && call.action == action);
        if outcome == Outcome::Step || (failure.is_some() && same.is_some()) {
            return false;
        }
        let earlier = same.and_then(|position| recent.remove(position));
        if outcome != Outcome::Done {
            recent.push_front(RecentCall { action, failure, at: Instant::now() });
            recent.truncate(MAX_REMEMBERED);
        }
        earlier.is_none() || outcome == Outcome::Begun
    }
}

/// The record of a running call. If it is dropped, after a timeout or a disconnect, the outcome is recorded as unknown.
pub(crate) struct Record(Mutex<Option<Draft>>);

struct Draft {
    node: Arc<NodeContext>,
    action: AuditedAction,
    changes: Vec<String>,
    cause: Option<String>,
    is_forced: bool,
    console_roles: ConsoleRoles,
}

impl Draft {
    fn new(node: &Arc<NodeContext>, operation: &str, role: &str, caller: String) -> Self {
        let action = AuditedAction {
            operation: operation.to_owned(),
            role: role.to_owned(),
            caller,
            node: node.config().node.name.clone(),
            targets: Vec::new(),
        };
        let console_roles = ConsoleRoles::default();
        Draft {
            node: Arc::clone(node),
            action,
            changes: Vec::new(),
            cause: None,
            is_forced: false,
            console_roles,
        }
    }
}

/// The roles of a console session's account, of which the record names one.
#[derive(Default)]
pub(super) struct ConsoleRoles {
    held: Vec<HeldRole>,
    /// The permission that the call needs.
    permission: &'static str,
}

impl ConsoleRoles {
    pub(super) fn new(roles: &Roles, permission: &'static str) -> Self {
        ConsoleRoles { held: roles.held().to_vec(), permission }
    }

    /// The role that permits the call in the domain of its first address. If none does, the closest one, which has been refused.
    fn acting(&self, config: &Config, targets: &[String]) -> Option<ConsoleRole> {
        let domain = targets.iter().find_map(|target| {
            let address = jid::parse(target).ok()?;
            config.domain_of(address.domain().as_str()).map(str::to_owned)
        });
        let covers = |held: &HeldRole| domain.is_none() || held.domain.is_none() || held.domain == domain;
        self.held
            .iter()
            .min_by_key(|held| (!covers(held), !permits(held, self.permission)))
            .map(|held| held.role)
    }
}

/// The name of a role in records, which is also its name in `console.roles`.
fn role_name(role: ConsoleRole) -> &'static str {
    match role {
        ConsoleRole::Administrator => "administrator",
        ConsoleRole::HelpDesk => "help_desk",
        ConsoleRole::Moderator => "moderator",
        ConsoleRole::Auditor => "auditor",
    }
}

impl Record {
    pub(crate) fn begin(node: &Arc<NodeContext>, caller: &Caller, operation: &str) -> Self {
        Record::begin_with_roles(node, caller, operation, ConsoleRoles::default())
    }

    /// As [`begin`](Self::begin), for a call that may come from the console.
    pub(super) fn begin_with_roles(
        node: &Arc<NodeContext>,
        caller: &Caller,
        operation: &str,
        console_roles: ConsoleRoles,
    ) -> Self {
        let role = match caller.role {
            Role::Operator => "operator",
            Role::Administrator => "administrator",
            Role::Key { .. } => "key",
            // It acts for its users, whose own changes are not recorded either.
            Role::Component { .. } => return Record::none(),
        };
        let mut draft = Draft::new(node, operation, role, caller.name.clone());
        draft.cause = caller.cause();
        // A session that a login link has opened is the operator's, whatever it may do.
        if caller.role == Role::Administrator {
            draft.console_roles = console_roles;
        }
        Record(Mutex::new(Some(draft)))
    }

    /// For a call that is not audited.
    pub(crate) fn none() -> Self {
        Record(Mutex::new(None))
    }

    pub(crate) fn name_target(&self, target: &dyn Display) {
        if let Some(Draft { action, .. }) = self.0.lock().as_mut() {
            // A group or a nickname must not pose as a change.
            let target = target.to_string();
            let is_ambiguous = target.starts_with(AUDIT_CHANGE_PREFIX);
            add_once(&mut action.targets, &if is_ambiguous { format!("\"{target}\"") } else { target });
        }
    }

    /// See [`Call::name_change`](super::Call::name_change).
    pub(crate) fn name_change(&self, change: &dyn Display) {
        if let Some(Draft { changes, .. }) = self.0.lock().as_mut() {
            add_once(changes, &format!("{AUDIT_CHANGE_PREFIX}{change}"));
        }
    }

    /// Forgets the changes that were named so far.
    pub(super) fn clear_changes(&self) {
        if let Some(Draft { changes, .. }) = self.0.lock().as_mut() {
            changes.clear();
        }
    }

    /// Has the call recorded even if it turns the audit log off.
    pub(super) fn force(&self) {
        if let Some(draft) = self.0.lock().as_mut() {
            draft.is_forced = true;
        }
    }

    /// Writes the record if the audit log is on. Returns when that is done, or after [`ANSWER_DELAY`].
    pub(crate) async fn finish(mut self, outcome: Outcome) {
        let is_outage = matches!(outcome, Outcome::Failed(ErrorKind::Unavailable | ErrorKind::Unknown));
        if let Some(writing) = self.submit(outcome)
            && !is_outage
        {
            let _goes_on = timeout(scaled(ANSWER_DELAY), writing).await;
        }
    }

    /// Starts writing the record, if one is needed.
    pub(crate) fn submit(&mut self, outcome: Outcome) -> Option<JoinHandle<()>> {
        let Draft { node, mut action, changes, cause, is_forced, console_roles } = self.0.get_mut().take()?;
        if let Some(role) = console_roles.acting(&node.config(), &action.targets) {
            role_name(role).clone_into(&mut action.role);
        }
        action.targets.extend(changes);

        let failure = if let Outcome::Failed(kind) = outcome { Some(kind) } else { None };
        let audit = node.state::<Audit>();
        if !audit.note(&action, outcome, failure) {
            return None;
        }

        // During an outage, an application's failing calls must leave room for the operator's repairs.
        let has_room = failure.is_none() || audit.permits.available_permits() > MAX_WAITING_RECORDS / 2;
        let permit = if has_room { Arc::clone(&audit.permits).try_acquire_owned().ok() } else { None };
        let Some(permit) = permit else {
            give_up(&node, &StorageError::Busy);
            return None;
        };

        let runtime = node.runtime.clone();
        let record = RecordAction { action, time: node.now(), cause };
        Some(runtime.spawn(node.begin_write().during(async move {
            let _permit = permit;
            let attempt = || write(&node, record.clone(), failure, is_forced);
            if let Err(error) = store_retry::retry(RECORD_TIMEOUT, attempt).await {
                give_up(&node, &error);
            }
        })))
    }
}

fn add_once(entries: &mut Vec<String>, entry: &str) {
    let entry: String = entry.chars().take(MAX_TARGET_CHARS).collect();
    if entries.len() < MAX_TARGETS && !entries.contains(&entry) {
        entries.push(entry);
    }
}

impl Drop for Record {
    fn drop(&mut self) {
        self.submit(Outcome::Failed(ErrorKind::Unknown));
    }
}

/// Records what a user has done on the account page.
pub async fn record_own_action(
    node: &Arc<NodeContext>,
    user: &BareJid,
    operation: &str,
    failure: Option<&Error>,
) {
    let record = Record(Mutex::new(Some(Draft::new(node, operation, "user", user.to_string()))));
    record.name_target(user);
    record.finish(failure.map_or(Outcome::Done, |error| Outcome::Failed(error.kind))).await;
}

/// Records that the console has refused the form at `path`, which needs `permission`, before it became an operation.
pub fn record_refused_form(
    node: &Arc<NodeContext>,
    caller: &Caller,
    roles: &Roles,
    path: &str,
    permission: &'static str,
) {
    let console_roles = ConsoleRoles::new(roles, permission);
    let mut record = Record::begin_with_roles(node, caller, "submit_form", console_roles);
    record.name_target(&path);
    record.name_target(&format_args!("permission:{permission}"));
    record.submit(Outcome::Failed(ErrorKind::Forbidden));
}

async fn write(
    node: &NodeContext,
    record: RecordAction,
    failure: Option<ErrorKind>,
    is_forced: bool,
) -> Result<(), StorageError> {
    if !is_forced && !node.storage.ask(GetEventSwitch).await?.contains(EventKind::Audit) {
        return Ok(());
    }
    let Some(kind) = failure else { return node.storage.run(record).await };
    node.storage.run(RecordFailedAction { record, outcome: kind.name().to_owned() }).await
}

fn give_up(node: &NodeContext, error: &StorageError) {
    node.metrics.events.unaudited.inc();
    tracing::info!(%error, "cannot record a change in the audit log, if that is enabled");
}
