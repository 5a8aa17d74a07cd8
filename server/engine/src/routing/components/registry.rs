//! The components that are attached to this node, as the rest of the node sees them.

use std::collections::HashMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use arc_swap::ArcSwap;
use parking_lot::RwLock;
use tokio::sync::{Notify, oneshot, watch};
use tokio::time::timeout;

use althing_base::config::Config;
use althing_base::rules::known_presences::Lost;
use althing_base::runtime::connections::Connections;
use althing_base::runtime::wait;
use althing_cluster::routes::{BindIndex, Route, Routes};
use althing_proto::disco::Info;
use althing_proto::jid::{BareJid, DomainPart, DomainRef, FullJid};
use althing_proto::stanza::Stanza;
use althing_proto::stream::component::ComponentConfig;
use althing_proto::time::Timestamp;

use super::balance::{Domain, claim};
use super::inbox::InboxItem;
use super::{Ending, Inbox, QueuedStanza, Refused, Statistic};
use crate::core::context::NodeContext;
use crate::core::timers::scaled;

/// How long a component may take to report its counters.
const STATISTICS_TIMEOUT: Duration = Duration::from_secs(2);

/// One attached component.
#[derive(Debug)]
pub struct ComponentHandle {
    /// Its address in the route table.
    pub jid: FullJid,
    /// The bind index with which it was attached.
    pub index: BindIndex,
    /// How often the node had lost its lease when the component was attached. After another loss, the component has ended.
    pub losses: u64,
    /// When it was attached.
    pub since: Timestamp,
    /// The address from which it connects. `None` inside the process.
    pub peer: Option<IpAddr>,
    /// Its description for service discovery. `None` if it answers these requests itself.
    pub description: Option<Info>,
    /// Its queue.
    pub inbox: Inbox,
    domain: Arc<Domain>,
    taken: AtomicU64,
    refused: AtomicU64,
    sent: AtomicU64,
    ending: watch::Sender<Option<Ending>>,
    detached: watch::Sender<bool>,
}

/// The origin of a component.
#[derive(Debug, Clone, Default)]
pub struct Origin {
    /// The address from which it connects. `None` inside the process.
    pub peer: Option<IpAddr>,
    /// Its description for service discovery.
    pub description: Option<Info>,
}

/// The facts about a component that are known when it is attached. [`ComponentHandle`] explains them.
#[derive(Debug)]
pub struct ComponentStart {
    /// Its address in the route table.
    pub jid: FullJid,
    /// Its bind index.
    pub index: BindIndex,
    /// How often the node had lost its lease.
    pub losses: u64,
    /// When it was attached.
    pub since: Timestamp,
}

impl ComponentHandle {
    /// A handle for a component of `domain` that was attached.
    pub fn new(start: ComponentStart, domain: Arc<Domain>, origin: Origin, inbox: Inbox) -> Self {
        let ComponentStart { jid, index, losses, since } = start;
        ComponentHandle {
            jid,
            index,
            losses,
            since,
            peer: origin.peer,
            description: origin.description,
            inbox,
            domain,
            taken: AtomicU64::new(0),
            refused: AtomicU64::new(0),
            sent: AtomicU64::new(0),
            ending: watch::Sender::new(None),
            detached: watch::Sender::new(false),
        }
    }

    /// Its domain.
    pub fn domain(&self) -> &str {
        self.domain.name()
    }

    /// Its domain with the addresses of the lanes.
    pub fn lanes(&self) -> &Arc<Domain> {
        &self.domain
    }

    /// Puts a stanza into its inbox.
    ///
    /// # Errors
    /// [`Refused`]. The caller applies the policy of [`inbox`](super::inbox).
    pub fn put(&self, lane: u8, stanza: Stanza) -> Result<(), Refused> {
        let result = self.inbox.put(QueuedStanza { lane, stanza });
        let counter = if result.is_ok() { &self.taken } else { &self.refused };
        counter.fetch_add(1, Ordering::Relaxed);
        result
    }

    /// Counts a stanza that the component has sent.
    pub fn count_sent(&self) {
        self.sent.fetch_add(1, Ordering::Relaxed);
    }

    /// Asks the component to end. Only the first reason counts.
    pub fn end(&self, reason: Ending) {
        self.ending.send_if_modified(|ending| {
            let first = ending.is_none();
            if first {
                *ending = Some(reason);
            }
            first
        });
    }

    /// Waits until the component is asked to end.
    pub async fn asked_to_end(&self) -> Ending {
        let mut ending = self.ending.subscribe();
        match ending.wait_for(Option::is_some).await {
            Ok(reason) => reason.clone().unwrap_or(Ending::LeaseLost),
            // This handle owns the sender, so the channel cannot be closed.
            Err(_) => Ending::LeaseLost,
        }
    }

    /// Records that the route is removed, and that unhandled stanzas are on their way to other connections.
    pub(crate) fn set_detached(&self) {
        self.detached.send_replace(true);
    }

    /// Waits until the component is detached.
    pub async fn detached(&self) {
        // An error would mean that the value cannot change any more, and then there is nothing to wait for.
        let _ = self.detached.subscribe().wait_for(|detached| *detached).await;
    }

    /// The counters of the component. If it is too busy to answer soon, only those that this handle keeps.
    pub async fn statistics(&self) -> Vec<Statistic> {
        let (items, bytes) = self.inbox.waiting();
        let count = |name, counter: &AtomicU64| Statistic { name, value: counter.load(Ordering::Relaxed) };
        let number = |name, value| Statistic { name, value };
        let mut numbers = vec![
            number("connections", 1),
            count("stanzas_taken", &self.taken),
            count("stanzas_refused", &self.refused),
            count("stanzas_sent", &self.sent),
            number("stanzas_waiting", items as u64),
            number("bytes_waiting", bytes as u64),
        ];
        let (answer, own) = oneshot::channel();
        if self.inbox.push_notification(InboxItem::Asked(answer))
            && let Ok(Ok(own)) = timeout(scaled(STATISTICS_TIMEOUT), own).await
        {
            numbers.extend(own);
        }
        numbers
    }
}

/// How a reload has changed the configuration of a component.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Changed {
    /// The component was removed from the configuration.
    Removed,
    /// The component has a different secret.
    Secret,
}

/// The components of this node, and the domains of components on all nodes.
#[derive(Debug)]
pub struct ComponentRegistry {
    handles: RwLock<HashMap<BindIndex, Arc<ComponentHandle>>>,
    /// The domains that have or had a component, by name. There are few, since operators configure them.
    domains: RwLock<HashMap<Box<str>, Arc<Domain>>>,
    /// Notified of each component that is attached.
    added: Notify,
    /// The open connections, to limit their number.
    pub connections: Arc<Connections>,
    /// Which external components may attach, and with which secrets.
    external: ArcSwap<ComponentConfig>,
}

impl NodeContext {
    /// The components of this node.
    pub fn components(&self) -> &ComponentRegistry {
        self.state()
    }
}

impl ComponentRegistry {
    /// An empty registry.
    pub fn new(external: ComponentConfig) -> Self {
        ComponentRegistry {
            handles: RwLock::default(),
            domains: RwLock::default(),
            added: Notify::new(),
            connections: Arc::default(),
            external: ArcSwap::from_pointee(external),
        }
    }

    /// Adds a component.
    pub fn insert(&self, handle: Arc<ComponentHandle>) {
        self.handles.write().insert(handle.index, handle);
        self.added.notify_waiters();
    }

    /// Removes the component with the bind index `index`.
    pub fn remove(&self, index: BindIndex) {
        self.handles.write().remove(&index);
    }

    /// The component with the bind index `index`.
    pub fn get(&self, index: BindIndex) -> Option<Arc<ComponentHandle>> {
        self.handles.read().get(&index).cloned()
    }

    /// The component with the bind index `index`, as soon as it is registered. The caller sets the timeout.
    pub async fn added(&self, index: BindIndex) -> Arc<ComponentHandle> {
        wait::until_some(&self.added, || self.get(index)).await
    }

    /// All components that are attached to this node now.
    pub fn all(&self) -> Vec<Arc<ComponentHandle>> {
        self.handles.read().values().cloned().collect()
    }

    /// The domain with this name, if the route table contains, or has contained, a component of it.
    pub fn domain(&self, routes: &dyn Routes, name: &DomainRef) -> Option<Arc<Domain>> {
        if let Some(domain) = self.domains.read().get(name.as_str()) {
            return Some(Arc::clone(domain));
        }
        // Most domains have no component here. The addresses of the lanes are created only if there is a connection.
        let mut found = false;
        routes.visit_account(&BareJid::from_parts(None, name), &mut |_, _| found = true);
        if !found {
            return None;
        }
        let domain = Arc::new(Domain::new(name.as_str())?);
        self.connection(routes, &domain, 0)?;
        Some(self.remember(domain))
    }

    /// The shared value for a domain.
    pub(crate) fn remember(&self, domain: Arc<Domain>) -> Arc<Domain> {
        Arc::clone(self.domains.write().entry(domain.name().into()).or_insert(domain))
    }

    /// Whether a component of this domain is attached to any node.
    pub fn is_attached(&self, routes: &dyn Routes, name: &str) -> bool {
        let name = DomainPart::new(name).ok();
        name.and_then(|name| self.domain(routes, &name))
            .is_some_and(|domain| self.connection(routes, &domain, 0).is_some())
    }

    /// The connection that serves a lane of the domain now. A connection of this node that is about to end serves none, although
    /// the route table still contains it: its unhandled stanzas go to other connections before other nodes learn of its end.
    pub fn connection(&self, routes: &dyn Routes, domain: &Domain, lane: u8) -> Option<Route> {
        let mut found: Option<(u64, Route)> = None;
        let handles = self.handles.read();
        routes.visit_account(domain.bare(), &mut |_, route| {
            let claim = claim(lane, route.index);
            if found.is_none_or(|(best, _)| best < claim)
                && handles.get(&route.index).is_none_or(|handle| !handle.inbox.is_closed())
            {
                found = Some((claim, *route));
            }
        });
        found.map(|(_, route)| route)
    }

    /// The configuration of external components that applies now.
    pub fn external(&self) -> Arc<ComponentConfig> {
        self.external.load_full()
    }

    /// Replaces the configuration of external components: which ones may attach, and with which secrets.
    pub fn set_external(&self, external: ComponentConfig) {
        self.external.store(Arc::new(external));
    }

    /// How the configuration of a component has changed since `shown` applied.
    pub fn changed_since(&self, shown: &Arc<ComponentConfig>, domain: &str) -> Option<Changed> {
        let now = self.external();
        if Arc::ptr_eq(shown, &now) {
            return None;
        }
        let secret_of = |config: &ComponentConfig| {
            let mut known = config.domains.iter();
            known.find(|(known, _)| known.as_str() == domain).map(|(_, secret)| secret.clone())
        };
        match secret_of(&now) {
            None => Some(Changed::Removed),
            secret => (secret_of(shown) != secret).then_some(Changed::Secret),
        }
    }

    /// Sends a new configuration to all components (T15).
    pub fn configure(&self, config: &Arc<Config>) {
        for handle in self.all() {
            handle.inbox.push_notification(InboxItem::Configured(Arc::clone(config)));
        }
    }

    /// Notifies all components of sessions that were lost together with their node.
    pub fn notify_lost(&self, lost: &Arc<Lost>) {
        for handle in self.all() {
            handle.inbox.push_notification(InboxItem::Lost(Arc::clone(lost)));
        }
    }
}
