//! The work that one node does for the whole cluster: `plugin.on`, `plugin.every`, and deleting the values of removed plug-ins.
//!
//! The progress of events and timers is in the store, so another node continues where a failed one has stopped.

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
use althing_cluster::feature::Feature;
use althing_engine::core::context::NodeContext;
use althing_engine::core::jobs::{Job, Next, Scope};
use althing_proto::jid::BareJid;
use althing_proto::time::Timestamp;
use althing_services::events::{self, Batch, Event, Filter, ReadError};
use althing_storage::{
    DeleteOrphanedValues, EventCursor, EventKind, FindOrphanedValues, GetAccountStatus, GetPluginValue,
    ListRemovedPlugins, StorageError, SwapPluginValue, ValueOwner,
};

use crate::api::KEY_PREFIX;
use crate::diagnostics::Problem;
use crate::handler::Handler;
use crate::host::EventCall;
use crate::plugin::{Invocation, Plugin};
use crate::registry::{self, Plugins};
use crate::runtime::Failure;

const CURSOR_KEY: &str = "cursor";
const BATCH_EVENTS: usize = 100;
/// How long one read waits for events.
const POLL_TIME: Duration = Duration::from_secs(5);
/// The progress within a batch is stored after this time, which limits what is repeated after a crash.
const MAX_BATCH_TIME: Duration = Duration::from_secs(1);
const EVENT_BACKOFF: Backoff = Backoff::new(Duration::from_millis(250), Duration::from_secs(5));
/// After this many attempts, an event that keeps failing is a health condition.
const MAX_QUIET_ATTEMPTS: u32 = 3;
/// The rate at which handlers may react to what plug-ins have done, with further changes.
const CHAIN_RATE: Rate = Rate::per_second(20, Duration::from_secs(10));
/// A timer compares its stored time with the clock at least this often.
const TIMER_CHECK_INTERVAL: Duration = Duration::from_secs(60);
/// Long enough for the last calls of a removed plug-in to end.
const PURGE_INTERVAL: Duration = Duration::from_secs(60);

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
        let (expected, value) = (Some(from.map(bytes)), Some(bytes(to)));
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
#[doc(hidden)]
pub async fn read_cursor(node: &NodeContext, plugin: u64) -> Result<Option<EventCursor>, StorageError> {
    Progress { node, plugin, key: CURSOR_KEY }.read().await
}

/// Changes that position. Returns `false` if it is no longer `from`.
///
/// # Errors
/// The store does not respond.
#[doc(hidden)]
pub async fn move_cursor(
    node: &NodeContext,
    plugin: u64,
    from: Option<EventCursor>,
    to: EventCursor,
) -> Result<bool, StorageError> {
    Progress { node, plugin, key: CURSOR_KEY }.swap(from, to).await
}

/// Runs the event handlers and timers of all plug-ins whenever this node is responsible. Never returns.
#[doc(hidden)]
pub async fn run_duties(node: Arc<NodeContext>) {
    let (mut changes, running) =
        (node.state::<Plugins>().installed.subscribe(), RefCell::new(HashSet::new()));
    let mut duties = FuturesUnordered::new();
    loop {
        let plugins = Arc::clone(&changes.borrow_and_update());
        for id in plugins.active().map(|plugin| plugin.head.id).filter(|id| running.borrow_mut().insert(*id))
        {
            let (node, running) = (&node, &running);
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
            let mut consumer =
                Consumer { node, plugin, handling: &handling, attempts: 0, chain: Bucket::default() };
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

/// Runs a timer if it is due. The run is recorded first, so it happens at most once for each interval, across restarts too.
async fn tick(
    node: &Arc<NodeContext>,
    plugin: &Arc<Plugin>,
    position: usize,
    interval: Duration,
) -> anyhow::Result<Next> {
    // Not the position, so that an update which adds other handlers keeps the schedule.
    let earlier =
        plugin.handlers().take(position).filter(|(_, handler)| matches!(handler, Handler::Timer { .. }));
    let key = format!("timer {}", earlier.count());
    let (progress, now) = (Progress { node, plugin: plugin.head.id, key: &key }, node.now());
    let stored = progress.read::<u64>().await?;
    // A time in the future is from a wrong clock, and would stop the timer.
    let last = stored.map(Timestamp::from_millis).filter(|last| !last.is_future(now));
    if let Some(remaining) =
        last.map(|last| last.after(interval).since(now)).filter(|remaining| !remaining.is_zero())
    {
        return Ok(Next::After(remaining.min(TIMER_CHECK_INTERVAL)));
    }
    if progress.swap(stored, now.as_millis()).await? && last.is_some() {
        let invocation = Invocation { input: "null".to_owned(), ..Invocation::default() };
        // The failure is recorded, and the next run is the retry.
        drop(plugin.call(node, position, invocation, accept_any).await);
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
}

impl Consumer<'_> {
    async fn round(&mut self) -> anyhow::Result<Next> {
        let (node, plugin) = (self.node, self.plugin);
        let filter = Filter {
            kinds: plugin.description.event_kinds(),
            domains: plugin.domains.clone(),
            with_texts: true,
        };
        // Each time, because the operator can skip events.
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
        let (began, mut reached) = (Instant::now(), None);
        for event in &batch.events {
            if began.elapsed() >= MAX_BATCH_TIME || !is_current(self.node, self.plugin) {
                return Ok((reached, None));
            }
            if let Err(failure) = self.handle(event).await? {
                let error = self.plugin.diagnostics.clean(&failure.to_string());
                return Ok((reached, Some(Problem::Stalled { event: event.kind.clone(), error })));
            }
            reached = Some(event.cursor.parse()?);
        }
        Ok((Some(batch.next), None))
    }

    async fn handle(&mut self, event: &Event) -> serde_json::Result<Result<(), Failure>> {
        let (node, plugin, kind) = (self.node, self.plugin, EventKind::named(&event.kind));
        let is_chained = event.apikey.as_deref().is_some_and(|key| key.starts_with(KEY_PREFIX));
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
                    "an event of the type {} is not retried: its account is deleted or disabled",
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

    /// Whether the account of an event is deleted or disabled. Retrying what it cannot get would hold up everybody else's events.
    async fn is_account_gone(&self, event: &Event) -> bool {
        let user = event.data.get("user").and_then(|user| BareJid::new(user.as_str()?).ok());
        let Some(user) = user.filter(|user| self.node.serves(user.domain().as_str())) else { return false };
        let status = self.node.storage.ask(GetAccountStatus { user }).await;
        status.is_ok_and(|status| status.is_none_or(|status| status.disabled.is_some()))
    }
}

/// Deletes the values of removed plug-ins. Never returns.
#[doc(hidden)]
pub async fn purge_values(node: Arc<NodeContext>) {
    let mut seen = Vec::new();
    let round = async || {
        if !node.storage.engine.supports(Feature::Plugins) {
            return Ok(Next::Interval);
        }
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

    #[tokio::test]
    async fn only_the_values_of_the_removed_plugin_are_deleted() {
        let (node, user) = (althing_engine::testing::context(), BareJid::new("ann@localhost").unwrap());
        node.has_account(&user).await;
        let owners = [1, 2].map(|plugin| [None, Some(user.clone())].map(|user| ValueOwner { plugin, user }));
        for owner in owners.as_flattened() {
            for number in 0..150 {
                let (owner, key, value) = (owner.clone(), format!("v{number}"), Some(Bytes::from("1")));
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
