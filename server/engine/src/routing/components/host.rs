//! The task that runs one component, inside the process or attached from outside: it passes stanzas in and performs the effects.

use std::collections::{HashSet, VecDeque};
use std::hash::BuildHasher;
use std::sync::Arc;
use std::time::Duration;

use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt as _, StreamExt as _};
use tokio::time::{sleep, timeout};
use tracing::debug;

use althing_base::rules::known_presences;
use althing_base::rules::known_presences::Lost;
use althing_cluster::boxed;
use althing_cluster::supervisor::catch_panic;
use althing_proto::disco::{Info, Item};
use althing_proto::jid::{FullJid, Jid};
use althing_proto::ns;
use althing_proto::stanza::{IqType, Kind, PresenceType, Stanza, StanzaCondition};
use althing_proto::stream::error::StreamCondition;

use super::attach::attach;
use super::balance::lane_of;
use super::inbox::InboxItem;
use super::registry::Origin;
use super::seen::KnownSenders;
use super::{Component, ComponentHandle, Ending, QueuedStanza, attach};
use crate::core::context::NodeContext;
use crate::core::effect::Effect;
use crate::core::pipeline::Effects;
use crate::routing::drive;

/// How long the last words of a component may wait until its route is removed.
const DETACH_TIMEOUT: Duration = Duration::from_secs(2);

/// The interval for a component that needs no ticks.
const NEVER: Duration = Duration::from_hours(24);

/// Attaches a component of this process, and runs it in a background task.
///
/// # Errors
/// As [`attach`].
pub async fn start(
    node: &Arc<NodeContext>,
    domain: &str,
    component: impl Component,
) -> anyhow::Result<Arc<ComponentHandle>> {
    let origin = Origin { peer: None, description: component.description() };
    let handle = attach(node, domain, false, origin).await?;
    boxed::spawn(run(Arc::clone(node), Arc::clone(&handle), component));
    Ok(handle)
}

/// Runs `serve` for each domain of the server, also for those that are added later, until it is dropped. `serve` returns when its
/// domain is no longer served.
pub async fn for_each_domain<F: Future<Output = ()>>(node: &NodeContext, serve: impl Fn(String) -> F) {
    let mut changes = node.config_changes.subscribe();
    let mut started = HashSet::new();
    let mut running = FuturesUnordered::new();
    loop {
        let domains = node.config().xmpp.domains.clone();
        for domain in domains {
            if started.insert(domain.clone()) {
                running.push(serve(domain.clone()).map(move |()| domain));
            }
        }
        tokio::select! {
            Some(ended) = running.next() => {
                started.remove(&ended);
            }
            _ = changes.changed() => {}
        }
    }
}

/// Runs an attached component until it ends, and detaches it.
pub async fn run(node: Arc<NodeContext>, handle: Arc<ComponentHandle>, mut component: impl Component) {
    let mut host = Host {
        node: &node,
        handle: &handle,
        seen: KnownSenders::default(),
        items: VecDeque::new(),
        is_stuck: false,
    };
    let steps = Box::pin(async {
        loop {
            if let Err(reason) = host.step(&mut component).await {
                break reason;
            }
        }
    });

    // After a panic the component is detached too, so that its owner can attach it again.
    let reason = catch_panic("component", steps)
        .await
        .unwrap_or_else(|_| Ending::Error(StreamCondition::InternalServerError.into()));

    let items = std::mem::take(&mut host.items);
    let mut detaching = boxed::spawn({
        let node = Arc::clone(&node);
        let handle = Arc::clone(&handle);
        async move { attach::detach(&node, &handle, items).await }
    });
    if matches!(reason, Ending::Gone(_)) {
        // A component that closes its stream takes our closing tag to mean that no more stanzas follow. So the tag waits for
        // the detachment, but only for a limited time.
        let _ = timeout(DETACH_TIMEOUT, &mut detaching).await;
    }

    component.end(&reason).await;
    handle.detached().await;
}

struct Host<'a> {
    node: &'a Arc<NodeContext>,
    handle: &'a Arc<ComponentHandle>,
    seen: KnownSenders,
    /// Stanzas that were taken out of the inbox and are not handled yet.
    items: VecDeque<QueuedStanza>,
    /// Whether the component has accepted none of them. It is then not called again before another event.
    is_stuck: bool,
}

impl Host<'_> {
    /// Handles one event: stanzas, a notification from the server, or the timeout for a tick.
    async fn step(&mut self, component: &mut impl Component) -> Result<(), Ending> {
        let tick_interval = component.patience().unwrap_or(NEVER);
        let received = if self.items.is_empty() || self.is_stuck {
            tokio::select! {
                biased;
                reason = self.handle.asked_to_end() => return Err(reason),
                received = self.handle.inbox.take() => Some(received),
                () = sleep(tick_interval) => None,
            }
        } else {
            self.handle.inbox.take_now()
        };
        let is_tick = received.is_none() && (self.items.is_empty() || self.is_stuck);

        // Recorded before the next wait, so that nothing is lost if the component ends there.
        match received {
            Some(InboxItem::StanzaBatch(items)) => {
                for item in &items {
                    self.see(item);
                }
                self.items.extend(items);
            }
            Some(InboxItem::Lost(lost)) => self.note_lost(&lost),
            Some(InboxItem::Configured(config)) => {
                let bounds = &config.components;
                self.handle.inbox.set_bounds(bounds.inbox_stanzas, bounds.inbox_bytes);
                component.configure(&config)?;
            }
            Some(InboxItem::Asked(answer)) => {
                // The caller may have stopped waiting.
                let _ = answer.send(component.statistics());
            }
            None => {}
        }

        let lease = &self.node.lease;
        // The losses are counted, because the node may have lost its lease and have a new one by now.
        if (!lease.holds() && !lease.serving().await) || lease.losses() != self.handle.losses {
            return Err(Ending::LeaseLost);
        }

        if is_tick {
            let effects = component.tick(self.node).await?;
            drive(self.node, effects).await;
        }
        if let Some(about) = &self.handle.description {
            let answers = self.discover(component, about);
            drive(self.node, answers).await;
        }
        if self.items.is_empty() { Ok(()) } else { self.hand_over(component).await }
    }

    /// Adds the unavailable presence of sessions that were lost with their node (RFC 6121 §4.5.2).
    fn note_lost(&mut self, lost: &Lost) {
        let routes = &self.node.routes;
        let is_back = |jid: &FullJid| routes.locate(jid).is_some_and(|route| route.priority.is_some());
        for (from, seen_at) in self.seen.lost(lost, is_back) {
            let lane = lane_of(Some(&from));
            for to in seen_at {
                let item = QueuedStanza { lane, stanza: known_presences::unavailable(&from, to) };
                self.handle.inbox.count_in(&item);
                self.items.push_back(item);
            }
        }
    }

    async fn hand_over(&mut self, component: &mut impl Component) -> Result<(), Ending> {
        let before: Vec<usize> = self.items.iter().map(QueuedStanza::bytes).collect();
        let result = tokio::select! {
            biased;
            result = component.receive(&mut self.items, self.node) => result,
            reason = self.handle.asked_to_end() => Err(reason),
        };
        let handled = before.len().saturating_sub(self.items.len());
        self.handle.inbox.done(handled, before.iter().take(handled).sum());
        self.is_stuck = handled == 0;
        drive(self.node, result?).await;
        Ok(())
    }

    /// Answers service discovery requests to the component itself (XEP-0030 §3, §4), and removes them from the queue.
    fn discover(&mut self, component: &impl Component, about: &Info) -> Effects {
        let handle = self.handle;
        let mut answers = Effects::new();
        self.items.retain(|item| {
            let Some(answer) = answer(component, about, handle.domain(), &item.stanza) else { return true };
            handle.inbox.done(1, item.bytes());
            answers.push(Effect::Route(answer));
            false
        });
        answers
    }

    fn see(&mut self, QueuedStanza { stanza, .. }: &QueuedStanza) {
        let Kind::Presence(kind @ (PresenceType::Available | PresenceType::Unavailable)) = stanza.kind()
        else {
            return;
        };
        let (Some(from), Some(to)) = (stanza.from(), stanza.to()) else { return };
        // Only the loss of sessions is reported, not that of other components.
        if from.resource().is_none() || !self.node.serves(from.domain().as_str()) {
            return;
        }
        let hash = self.node.seen_keys.hash_one(from.as_str());
        if kind == PresenceType::Unavailable {
            self.seen.unavailable(hash, to);
        } else if !self.seen.available(hash, to) {
            debug!(jid = %self.handle.jid, "the component's presence tracking limit is reached");
        }
    }
}

/// The answer to a service discovery request to the domain itself. `None` for any other stanza.
fn answer(component: &impl Component, about: &Info, domain: &str, stanza: &Stanza) -> Option<Stanza> {
    if stanza.kind() != Kind::Iq(IqType::Get) {
        return None;
    }
    let query = stanza.payload()?;
    let is_info = query.is("query", ns::DISCO_INFO);
    if stanza.to().map(Jid::as_str) != Some(domain) || !(is_info || query.is("query", ns::DISCO_ITEMS)) {
        return None;
    }

    if query.attr("node").is_some() {
        return stanza.error(StanzaCondition::ItemNotFound);
    }
    if !is_info {
        return Some(stanza.result(Some(Item::list(None, &component.items()))));
    }
    let mut about = about.clone();
    about.features.extend([ns::DISCO_INFO, ns::DISCO_ITEMS].map(str::to_owned));
    Some(stanza.result(Some(about.to_element(None))))
}
