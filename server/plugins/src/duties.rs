//! The work that one node does for the whole cluster: `plugin.on`, `plugin.every`, and deleting the values of removed plug-ins.
//!
//! The progress of events and timers is in the store, so another node continues where a failed one has stopped.

mod runs;

use std::cell::RefCell;
use std::collections::HashSet;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use futures_util::StreamExt;
use futures_util::future::join_all;
use futures_util::stream::FuturesUnordered;
use serde::de::IgnoredAny;
use tokio::time::{Instant, sleep};

use althing_base::runtime::rate_limit::{Bucket, Rate};
use althing_cluster::backoff::Backoff;
use althing_engine::core::context::NodeContext;
use althing_engine::core::jobs::{Job, Next, Scope};
use althing_proto::jid::{self, BareJid};
use althing_proto::time::Timestamp;
use althing_services::events::{self, Batch, Event, Filter, ReadError};
use althing_storage::{
    DeleteOrphanedValues, EventCursor, EventKind, FindOrphanedValues, GetAccountStatus, GetInboxSummary,
    GetPluginValue, ListRemovedPlugins, StorageError, SummarizeAccounts, SwapPluginValue, ValueOwner,
};

use self::runs::Run;
pub(crate) use self::runs::TimerRuns;
use crate::api::KEY_PREFIX;
use crate::diagnostics::Problem;
use crate::handler::Handler;
use crate::host::EventCall;
use crate::plugin::{Invocation, Plugin};
use crate::registry::{self, Plugins};
use crate::runtime::Failure;

const CURSOR_KEY: &str = "cursor";
/// The interval of each timer, in the order of their keys.
const TIMERS_KEY: &str = "timers";
/// The account whose inbox was last found to be filling up.
const UNREAD_KEY: &str = "unread";
const BATCH_EVENTS: usize = 100;
/// How long one read waits for events.
const POLL_TIME: Duration = Duration::from_secs(5);
/// The progress within a batch is stored after this time, which limits what is repeated after a crash.
const MAX_BATCH_TIME: Duration = Duration::from_secs(1);
const EVENT_BACKOFF: Backoff = Backoff::new(Duration::from_millis(250), Duration::from_secs(5));
/// After this many attempts, an event that keeps failing is a health condition.
const MAX_QUIET_ATTEMPTS: u32 = 3;
/// Handling an older event is a health condition.
const MAX_HEALTHY_LAG: Duration = Duration::from_mins(1);
/// The rate at which handlers may react to what plug-ins have done, with further changes.
const CHAIN_RATE: Rate = Rate::per_second(20, Duration::from_secs(10));
/// A timer compares its stored time with the clock at least this often.
const TIMER_CHECK_INTERVAL: Duration = Duration::from_mins(1);
/// Long enough for the last calls of a removed plug-in to end.
const PURGE_INTERVAL: Duration = Duration::from_mins(1);

/// A value that the node keeps for a plug-in, as text.
struct Progress<'a> {
    node: &'a NodeContext,
    plugin: u64,
    key: &'a str,
}

impl Progress<'_> {
    fn owner(&self) -> ValueOwner {
        ValueOwner { plugin: self.plugin, user: None }
    }

    async fn read<T: std::str::FromStr>(&self) -> Result<Option<T>, StorageError> {
        let value =
            self.node.storage.ask(GetPluginValue { owner: self.owner(), key: self.key.to_owned() }).await?;
        let corrupt = || StorageError::Corrupt {
            path: self.key.into(),
            what: "the progress of a plug-in is unreadable".to_owned(),
        };
        value.map(|value| String::from_utf8_lossy(&value).parse().map_err(|_| corrupt())).transpose()
    }

    /// Returns `false` if it is no longer `from`.
    async fn swap<T: ToString>(&self, from: Option<T>, to: T) -> Result<bool, StorageError> {
        let bytes = |value: T| Bytes::from(value.to_string());
        let expected = Some(from.map(bytes));
        let value = Some(bytes(to));
        self.node
            .storage
            .run(SwapPluginValue {
                owner: self.owner(),
                key: self.key.to_owned(),
                expected,
                value,
                quota: u64::MAX,
            })
            .await
    }
}

/// The position in the event log up to which the plug-in with this id has handled events.
///
/// # Errors
/// The store does not respond.
pub async fn read_cursor(node: &NodeContext, plugin: u64) -> Result<Option<EventCursor>, StorageError> {
    Progress { node, plugin, key: CURSOR_KEY }.read().await
}

/// Changes that position. Returns `false` if it is no longer `from`.
///
/// # Errors
/// The store does not respond.
pub async fn move_cursor(
    node: &NodeContext,
    plugin: u64,
    from: Option<EventCursor>,
    to: EventCursor,
) -> Result<bool, StorageError> {
    Progress { node, plugin, key: CURSOR_KEY }.swap(from, to).await
}

/// Runs the event handlers and timers of all plug-ins whenever this node is responsible. Never returns.
pub async fn run_duties(node: Arc<NodeContext>) {
    let mut changes = node.state::<Plugins>().installed.subscribe();
    let running = RefCell::new(HashSet::new());
    let mut duties = FuturesUnordered::new();
    loop {
        let plugins = Arc::clone(&changes.borrow_and_update());
        for id in plugins.active().map(|plugin| plugin.head.id).filter(|id| running.borrow_mut().insert(*id))
        {
            let node = &node;
            let running = &running;
            duties.push(Box::pin(async move {
                // One version after the other, so that an update handles no event twice.
                while let Some(plugin) = registry::installed(node).find_active(id) {
                    serve(node, &plugin).await;
                }
                running.borrow_mut().remove(&id);
            }));
        }
        drop(plugins);
        tokio::select! {
            Some(()) = duties.next() => {}
            _ = changes.changed() => {}
        }
    }
}

fn is_current(node: &NodeContext, plugin: &Arc<Plugin>) -> bool {
    registry::installed(node).0.iter().any(|other| Arc::ptr_eq(other, plugin))
}

/// Returns when the plug-in has been replaced, and its last event is recorded.
async fn serve(node: &Arc<NodeContext>, plugin: &Arc<Plugin>) {
    let handling = tokio::sync::Mutex::new(());
    let replaced = async {
        let mut changes = node.state::<Plugins>().installed.subscribe();
        // The node owns the sender, so the channel cannot be closed.
        while is_current(node, plugin) && changes.changed().await.is_ok() {}
        drop(handling.lock().await);
    };

    let events = async {
        if !plugin.description.event_kinds().is_empty() {
            let mut consumer = Consumer {
                node,
                plugin,
                handling: &handling,
                attempts: 0,
                chain: Bucket::default(),
                sender: None,
                next_inbox_check: Instant::now(),
            };
            Job::new("plugin_events", POLL_TIME, Scope::OneNode)
                .run(node, async || consumer.round().await)
                .await;
        }
    };

    let timers = join_all(plugin.handlers().map(async |(position, handler)| {
        if let Handler::Timer { seconds } = handler {
            let round = async || tick(node, plugin, position, Duration::from_secs(*seconds)).await;
            Job::new("plugin_timers", TIMER_CHECK_INTERVAL, Scope::OneNode).run(node, round).await;
        }
    }));

    let work = async {
        tokio::join!(events, timers);
        std::future::pending::<()>().await;
    };
    tokio::select! {
        biased;
        () = replaced => {}
        () = Box::pin(work) => {}
    }
}

fn accept_any(_: IgnoredAny) -> Result<((), &'static str), String> {
    Ok(((), "ok"))
}

/// PURE: gives each of `intervals` a slot. It keeps a slot with the same interval, or else takes one that no other timer has kept.
fn assign_slots(mut slots: Vec<u64>, mut intervals: Vec<u64>) -> Vec<u64> {
    let mut unused = Vec::new();
    for slot in &mut slots {
        match intervals.iter().position(|interval| interval == slot) {
            Some(index) => drop(intervals.remove(index)),
            None => unused.push(slot),
        }
    }
    let mut intervals = intervals.into_iter();
    for (slot, interval) in unused.into_iter().zip(&mut intervals) {
        *slot = interval;
    }
    slots.extend(intervals);
    slots
}

/// The slots that hold the time of a timer's last run.
struct TimerSlots {
    /// It stays the same if an update adds, removes or reorders timers with other intervals.
    own: usize,
    /// The first slot with the same interval.
    first: usize,
}

fn timer_key(slot: usize) -> String {
    format!("timer {slot}")
}

/// Finds the slots of the timer at `position`, and stores them after an update.
async fn resolve_slots(
    node: &NodeContext,
    plugin: &Plugin,
    position: usize,
    seconds: u64,
) -> anyhow::Result<TimerSlots> {
    let intervals = |count| {
        plugin.handlers().take(count).filter_map(|(_, handler)| match handler {
            Handler::Timer { seconds } => Some(*seconds),
            _ => None,
        })
    };

    let progress = Progress { node, plugin: plugin.head.id, key: TIMERS_KEY };
    let stored = progress.read::<String>().await?;
    let before: Vec<u64> = serde_json::from_str(stored.as_deref().unwrap_or("[]"))?;
    let slots = assign_slots(before.clone(), intervals(usize::MAX).collect());
    if slots != before {
        // If the swap fails, another timer of the plug-in has already stored the same slots.
        progress.swap(stored, serde_json::to_string(&slots)?).await?;
    }

    let earlier = intervals(position).filter(|other| *other == seconds).count();
    let find = |skipped: usize| {
        let mut equal = slots.iter().enumerate().filter(|(_, other)| **other == seconds);
        equal.nth(skipped).map_or(0, |(index, _)| index)
    };
    Ok(TimerSlots { own: find(earlier), first: find(0) })
}

/// Runs a timer if it is due. The run is recorded first, so it happens at most once for each interval, across restarts too.
pub(crate) async fn tick(
    node: &Arc<NodeContext>,
    plugin: &Arc<Plugin>,
    position: usize,
    interval: Duration,
) -> anyhow::Result<Next> {
    let seconds = interval.as_secs();
    let slots = resolve_slots(node, plugin, position, seconds).await?;
    let progress = Progress { node, plugin: plugin.head.id, key: &timer_key(slots.own) };
    let run = Run { plugin: plugin.head.id, revision: plugin.head.revision, slot: slots.own, seconds };
    let runs = &node.state::<Plugins>().timer_runs;

    loop {
        let stored = progress.read::<u64>().await?;
        let now = crate::fixture::now(node);
        // A time in the future is from a wrong clock, and would stop the timer.
        let Some(last) = stored.map(Timestamp::from_millis).filter(|last| !last.is_future(now)) else {
            // Only their order tells timers with equal intervals apart, so the new slot may belong to the older timer.
            let first = Progress { node, plugin: plugin.head.id, key: &timer_key(slots.first) };
            let start = first.read::<u64>().await?.unwrap_or(u64::MAX).min(now.as_millis());
            progress.swap(stored, start).await?;
            break;
        };

        let remaining = last.after(interval).since(now);
        if !remaining.is_zero() {
            return Ok(Next::After(remaining.min(TIMER_CHECK_INTERVAL)));
        }
        let Some(guard) = runs.try_begin(run) else {
            runs.until_free(run).await;
            continue;
        };

        if progress.swap(stored, now.as_millis()).await? {
            let node = Arc::clone(node);
            let plugin = Arc::clone(plugin);
            // In a task, because an update drops this future, while the handler continues.
            let call = tokio::spawn(async move {
                let invocation = Invocation { input: "null".to_owned(), ..Invocation::default() };
                // The failure is recorded, and the next run is the retry.
                drop(plugin.call(&node, position, invocation, accept_any).await);
                drop(guard);
            });
            call.await?;
        }
        break;
    }
    Ok(Next::After(Duration::ZERO))
}

/// Passes the event log to the handlers of one plug-in, in order.
struct Consumer<'a> {
    node: &'a Arc<NodeContext>,
    plugin: &'a Arc<Plugin>,
    /// Held from the first handler of a batch until its progress is stored.
    handling: &'a tokio::sync::Mutex<()>,
    /// The failed attempts on the next event.
    attempts: u32,
    chain: Bucket,
    /// The account in whose name the plug-in has last sent a message, until its inbox is checked.
    sender: Option<BareJid>,
    next_inbox_check: Instant,
}

impl Consumer<'_> {
    async fn round(&mut self) -> anyhow::Result<Next> {
        let node = self.node;
        let plugin = self.plugin;
        let filter = Filter {
            kinds: plugin.description.event_kinds(),
            domains: plugin.domains.clone(),
            with_texts: true,
        };
        if filter.kinds.contains(EventKind::MessageStored) && Instant::now() >= self.next_inbox_check {
            self.next_inbox_check = Instant::now() + POLL_TIME;
            self.check_inbox().await?;
        }

        // The cursor is read again in each round, because the operator can skip events.
        let stored = read_cursor(node, plugin.head.id).await?;
        let wait = if self.attempts > 0 { Duration::ZERO } else { POLL_TIME };
        let read = events::read(node, &filter, stored.unwrap_or_default(), BATCH_EVENTS, wait).await;

        let _handling = self.handling.lock().await;
        let (reached, failure) = match read {
            Ok(batch) => self.handle_batch(batch).await?,
            Err(ReadError::Gap { .. }) => {
                (Some(self.bridge_gap(&filter, stored.unwrap_or_default()).await?), None)
            }
            Err(ReadError::Storage(error)) => return Err(error.into()),
        };

        if let Some(reached) = reached {
            self.attempts = 0;
            plugin.diagnostics.clear_stall();
            if Some(reached) != stored {
                move_cursor(node, plugin.head.id, stored, reached).await?;
            }
        }

        let Some(problem) = failure else { return Ok(Next::After(Duration::ZERO)) };
        self.attempts += 1;
        if self.attempts >= MAX_QUIET_ATTEMPTS {
            plugin.diagnostics.report(problem);
        }
        Ok(Next::After(EVENT_BACKOFF.delay_after(self.attempts)))
    }

    /// Reports an account that only the plug-in uses, once it has half of the messages that strangers can send it. The server cannot
    /// empty that inbox, because a person may yet log in to read it.
    async fn check_inbox(&mut self) -> Result<(), StorageError> {
        let node = self.node;
        let config = Arc::clone(&self.node.config());
        let limit = config.offline.messages * config.offline.strangers_percent / 200;
        // It is stored, because a full inbox causes no more events.
        let progress = Progress { node, plugin: self.plugin.head.id, key: UNREAD_KEY };
        let known = progress.read::<BareJid>().await?;

        for account in known.clone().into_iter().chain(self.sender.take()) {
            let users = vec![account.clone()];
            let (inbox, summaries) = node
                .storage
                .ask((GetInboxSummary { user: account.clone() }, SummarizeAccounts { users }))
                .await?;
            let has_reader = summaries.iter().flatten().any(|summary| summary.last_login.is_some())
                || !node.routes.locate_account(&account).is_empty();

            if inbox.messages > limit && !has_reader {
                if known.as_ref() != Some(&account) {
                    progress.swap(known, account.clone()).await?;
                }
                self.plugin.diagnostics.report(Problem::Unread { account, count: inbox.messages });
                return Ok(());
            }
        }

        self.plugin.diagnostics.withdraw(|problem| matches!(problem, Problem::Unread { .. }));
        Ok(())
    }

    /// Records the time of the oldest event that is not handled yet, if there is one.
    fn note_lag(&self, oldest: Option<Timestamp>) {
        match oldest.filter(|oldest| self.node.now().since(*oldest) >= MAX_HEALTHY_LAG) {
            Some(since) => self.plugin.diagnostics.report(Problem::Behind { since }),
            None => self.plugin.diagnostics.withdraw(|problem| matches!(problem, Problem::Behind { .. })),
        }
    }

    /// Where to continue after a restore, or after events have expired. A backup has the cursor that goes with its log.
    async fn bridge_gap(&self, filter: &Filter, cursor: EventCursor) -> Result<EventCursor, StorageError> {
        let events::Bounds { first, last } = events::bounds(self.node, filter.kinds).await?;
        if cursor.number < first.number {
            self.plugin.diagnostics.log(true, "events expired before the plug-in handled them");
            self.plugin.diagnostics.report(Problem::Gap);
        }
        Ok(EventCursor { epoch: last.epoch, number: cursor.number.min(last.number).max(first.number) })
    }

    /// Returns the cursor after the last handled event, and the failure of the next one.
    async fn handle_batch(&mut self, batch: Batch) -> anyhow::Result<(Option<EventCursor>, Option<Problem>)> {
        let began = Instant::now();
        let mut reached = None;
        for event in &batch.events {
            if began.elapsed() >= MAX_BATCH_TIME || !is_current(self.node, self.plugin) {
                return Ok((reached, None));
            }
            self.note_lag(Some(event.time.0));
            if let Err(failure) = self.handle(event).await? {
                let error = self.plugin.diagnostics.clean(&failure.to_string());
                return Ok((reached, Some(Problem::Stalled { event: event.kind.clone(), error })));
            }
            reached = Some(event.cursor.parse()?);
        }
        if batch.lag == 0 {
            self.note_lag(None);
        }
        Ok((Some(batch.next), None))
    }

    async fn handle(&mut self, event: &Event) -> serde_json::Result<Result<(), Failure>> {
        let node = self.node;
        let plugin = self.plugin;
        let kind = EventKind::named(&event.kind);
        let cause = event.apikey.as_deref().and_then(|key| key.strip_prefix(KEY_PREFIX));
        let is_chained = cause.is_some();
        if cause == Some(plugin.head.name.as_str()) && kind == Some(EventKind::MessageStored) {
            self.sender = self.account_in(event, "from").or(self.sender.take());
        }

        let handlers = plugin
            .handlers()
            .filter(|(_, handler)| kind.is_some_and(|kind| handler.event_kinds().contains(kind)));
        for (number, (position, _)) in handlers.enumerate() {
            let call = Arc::new(EventCall { id: format!("{}/{number}", event.id), ..EventCall::default() });
            let invocation = Invocation {
                input: serde_json::to_string(event)?,
                event: Some(Arc::clone(&call)),
                ..Invocation::default()
            };

            if let Err(failure) = plugin.call(node, position, invocation, accept_any).await {
                let is_refused =
                    matches!(failure, Failure::Threw(_)) && call.is_refused.load(Ordering::Relaxed);
                if !is_refused || !self.is_account_gone(event).await {
                    return Ok(Err(failure));
                }
                let text = format!(
                    "an event of the type {} is not retried: one of its accounts is deleted or disabled",
                    event.kind
                );
                plugin.diagnostics.log(false, &text);
            }

            if is_chained && call.has_changes.load(Ordering::Relaxed) {
                let delay = self.chain.take(CHAIN_RATE, 1, node.uptime.elapsed());
                if !delay.is_zero() {
                    plugin.diagnostics.report(Problem::Looping);
                    sleep(delay).await;
                }
            }
        }
        Ok(Ok(()))
    }

    /// The local account in a field of an event.
    fn account_in(&self, event: &Event, field: &str) -> Option<BareJid> {
        let user = jid::parse(event.data.get(field)?.as_str()?).ok()?.into_bare();
        (user.node().is_some() && self.node.serves(user.domain().as_str())).then_some(user)
    }

    /// Whether an account of an event is deleted or disabled. Retrying what it cannot get would hold up everybody else's events.
    async fn is_account_gone(&self, event: &Event) -> bool {
        let users =
            ["user", "from", "to", "reporter"].into_iter().filter_map(|field| self.account_in(event, field));
        let statuses =
            self.node.storage.ask(Vec::from_iter(users.map(|user| GetAccountStatus { user }))).await;
        statuses.into_iter().flatten().any(|status| status.is_none_or(|status| status.disabled.is_some()))
    }
}

/// Deletes the values of removed plug-ins. Never returns.
pub async fn purge_values(node: Arc<NodeContext>) {
    let mut seen = Vec::new();
    let round = async || {
        let removed = node.storage.ask(ListRemovedPlugins).await?;
        for plugin in
            std::mem::replace(&mut seen, removed.clone()).into_iter().filter(|id| removed.contains(id))
        {
            delete_values(&node, plugin).await?;
        }
        Ok(Next::Interval)
    };
    Job::cleanup("plugin_values", PURGE_INTERVAL, Scope::OneNode).run(&node, round).await;
}

async fn delete_values(node: &NodeContext, plugin: u64) -> Result<(), StorageError> {
    let mut next = Some(Bytes::new());
    while let Some(after) = next {
        let keys;
        (keys, next) = node.storage.ask(FindOrphanedValues { plugin, after }).await?;
        if !keys.is_empty() || next.is_none() {
            node.storage
                .run(DeleteOrphanedValues { keys, finished: next.is_none().then_some(plugin) })
                .await?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use althing_storage::ListPluginValues;

    use super::*;

    #[test]
    fn a_timer_keeps_its_slot_across_updates() {
        type Intervals = &'static [u64];
        let cases: [(&str, Intervals, Intervals, Intervals); 6] = [
            ("installed", &[], &[60, 5], &[60, 5]),
            ("reordered", &[60, 5], &[5, 60], &[60, 5]),
            ("inserted", &[60], &[5, 60], &[60, 5]),
            ("removed", &[60, 5], &[5], &[60, 5]),
            ("changed", &[60, 5], &[5, 90], &[90, 5]),
            ("doubled", &[5], &[5, 5], &[5, 5]),
        ];
        for (case, slots, intervals, expected) in cases {
            assert_eq!(assign_slots(slots.to_vec(), intervals.to_vec()), expected, "{case}");
        }
    }

    #[tokio::test]
    async fn only_the_values_of_the_removed_plugin_are_deleted() {
        let node = althing_engine::testing::context();
        let user = BareJid::new("ann@localhost").unwrap();
        node.has_account(&user).await;
        let owners = [1, 2].map(|plugin| [None, Some(user.clone())].map(|user| ValueOwner { plugin, user }));
        for owner in owners.as_flattened() {
            for number in 0..150 {
                let owner = owner.clone();
                let key = format!("v{number}");
                let value = Some(Bytes::from("1"));
                node.storage
                    .run(SwapPluginValue { owner, key, expected: None, value, quota: u64::MAX })
                    .await
                    .unwrap();
            }
        }
        delete_values(&node, 2).await.unwrap();
        for owner in owners.as_flattened() {
            let list = ListPluginValues { owner: owner.clone(), prefix: "v".to_owned(), after: None };
            assert_eq!(node.storage.ask(list).await.unwrap().rows.is_empty(), owner.plugin == 2, "{owner:?}");
        }
    }
}
