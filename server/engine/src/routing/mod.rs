//! Routing: finds the receivers of a stanza and delivers it.
//!
//! | file | content |
//! |---|---|
//! | `admission.rs`, `origin.rs` | what a stanza waits for before it is routed |
//! | `failover.rs`, `held_senders.rs`, `ended_backlogs.rs` | holds messages during a database failover, and refuses them if their session ends |
//! | `router.rs` | finds the receivers of a stanza |
//! | `deliver.rs`, `receivers.rs`, `bounce.rs` | hands a stanza that is not stored to sessions, or answers it with an error |
//! | `filters/` | applies the operator's rules to a message that enters the server |
//! | `isolation.rs` | stops stanzas at the boundary of an isolated domain |
//! | `messages/` | stores a message, and notifies the sessions |
//! | `new_accounts.rs` | holds a message back until its recipient has an account |
//! | `bots.rs` | the accounts whose inbox a plug-in reads |
//! | `background_writes.rs` | tells tests when the writes that follow a response have ended |
//! | `block_lists.rs` | the senders that real-time block lists name |
//! | `presence/` | broadcasts and probes |
//! | `nodes/` | takes stanzas to other nodes, in order |
//! | `components/` | components, which have a domain of their own |
//! | `rooms/` | takes stanzas to chat rooms, and their events to sessions |
//! | `servers/` | takes stanzas to other servers through their outboxes, and routes those that come from them |
//!
//! This file performs the effects that need no session.

pub(crate) mod admission;
pub mod background;
pub mod background_writes;
pub mod block_lists;
pub mod bots;
pub mod bounce;
pub mod components;
pub mod deliver;
pub mod ended_backlogs;
pub mod failover;
pub mod filters;
pub mod held_senders;
pub(crate) mod isolation;
pub mod messages;
pub mod new_accounts;
pub mod nodes;
mod origin;
pub mod presence;
mod receivers;
pub mod rooms;
pub mod router;
pub mod servers;
pub mod slow;

use std::sync::Arc;
use std::sync::atomic::AtomicU64;

use futures_util::future::BoxFuture;
use parking_lot::Mutex;

use althing_base::metrics::Dropped;
use althing_base::rules::copies::RemoteCopies;
use althing_proto::stanza::Stanza;

use crate::core::context::NodeContext;
use crate::core::effect::{Effect, Later};
use crate::core::own_requests::{Answer, NoAnswer};
use crate::core::pipeline;
use crate::core::pipeline::{Effects, View};
use crate::core::shared_commits::DeferrableWrites;
use messages::{in_flight, inbox, inbox_acks, turns};
use nodes::{account_events, overflow, transit};
use presence::{broadcast, probes};
use router::Origin;
pub use router::route;

/// The maximum number of effects that may follow from one effect. The rest is dropped, so that a module that answers its own
/// answers cannot cause an endless loop. The number of effects to begin with is not limited.
const MAX_CHAIN: usize = 10_000;

/// The stanzas that a node is storing or delivering.
#[derive(Default)]
pub struct RoutingState {
    /// Decides whose message is stored next.
    turns: Arc<turns::Turns>,
    /// Limits the number of messages that are being stored.
    pub permits: in_flight::StorePermits,
    /// Messages that are being stored.
    pub in_flight: Arc<in_flight::InFlight>,
    /// Decides whether receipts and the counts of streams share commits.
    pub(crate) deferrable: DeferrableWrites,
    /// Acknowledgements of receiving clients that are not stored yet.
    pub acks: inbox_acks::InboxAcks,
    /// Limits the claims of pending messages.
    pub claims: inbox::ClaimLocks,
    /// Receivers that do not keep up.
    pub slow: slow::SlowReceivers,
    /// Stanzas that are not stored, until they are delivered.
    pub transit: transit::Transit,
    /// Tasks for nodes whose link is full.
    pub overflow: overflow::Overflow,
    /// Counts the failed copies of stanzas from other nodes.
    pub remote_copies: Mutex<RemoteCopies>,
    /// The number of stanzas that this node has sent to several sessions.
    copied_stanzas: AtomicU64,
    /// Messages that are held during a database failover, and bounced if the node stops.
    bounces: failover::Bounces,
    /// Keeps the parts of a backlog in order when they are sent after a withdrawal.
    withdrawn_backlogs: tokio::sync::Mutex<()>,
}

impl NodeContext {
    /// The stanzas that this node is storing or delivering.
    pub fn routing(&self) -> &RoutingState {
        self.state()
    }
}

/// The effects that must be performed next, before all others.
pub enum Next {
    /// Effects that are already known; often none.
    Effects(Effects),
    /// Effects that the future returns.
    Wait(BoxFuture<'static, Effects>),
}

impl Next {
    /// No effects follow.
    pub(crate) const NOTHING: Next = Next::Effects(Vec::new());

    /// Waits for the effects.
    async fn resolve(self) -> Effects {
        match self {
            Next::Effects(effects) => effects,
            Next::Wait(future) => future.await,
        }
    }

    /// Appends effects to those of the result.
    fn and(self, more: Effects) -> Next {
        match self {
            routed if more.is_empty() => routed,
            Next::Effects(mut effects) => {
                effects.extend(more);
                Next::Effects(effects)
            }
            Next::Wait(future) => Next::Wait(Box::pin(async move {
                let mut effects = future.await;
                effects.extend(more);
                effects
            })),
        }
    }
}

impl From<Next> for Effects {
    fn from(next: Next) -> Self {
        match next {
            Next::Effects(effects) => effects,
            Next::Wait(future) => vec![Effect::Later(Later(future))],
        }
    }
}

/// Routes a stanza that another server or a component has sent, as [`route`] does. The stanza passes the filters, but not the
/// modules for its sender: peers are trusted with stanzas from their own domain. Errors that they send do not count as errors of
/// this server.
fn from_peer(node: &Arc<NodeContext>, stanza: Stanza, origin: Origin<'_>) -> Next {
    perform_for(node, Effect::Route(stanza), Some(origin))
}

/// Performs effects outside any session, and all effects that follow from them. If the future is dropped, the remaining effects
/// are not performed.
pub async fn drive(node: &Arc<NodeContext>, effects: Effects) {
    for effect in effects {
        if !drive_one(node, effect).await {
            return;
        }
    }
}

/// Performs one effect, and all effects that follow from it. Returns `false` if the node has lost its lease.
async fn drive_one(node: &Arc<NodeContext>, effect: Effect) -> bool {
    let mut queue = std::collections::VecDeque::from([effect]);
    for _ in 0..MAX_CHAIN {
        let Some(effect) = queue.pop_front() else { return true };
        // After a node has lost its lease, the other nodes act in its place.
        if !node.lease.holds() && !node.lease.serving().await {
            return false;
        }
        let effects = perform(node, effect).resolve().await;
        for effect in effects.into_iter().rev() {
            queue.push_front(effect);
        }
    }
    for _ in &queue {
        node.metrics.dropped(Dropped::Loop);
    }
    tracing::error!(left = queue.len(), "stanza processing loop detected: the remaining actions are dropped");
    true
}

impl Answer {
    /// Waits for the answer in a background task of this runtime, and performs the effects that `then` returns. They do not
    /// belong to a session, so effects on a session are dropped.
    pub fn then(
        self,
        node: &Arc<NodeContext>,
        then: impl FnOnce(Result<Stanza, NoAnswer>) -> Effects + Send + 'static,
    ) {
        let node = Arc::clone(node);
        tokio::spawn(async move {
            let effects = then(self.wait().await);
            drive(&node, effects).await;
        });
    }
}

/// Performs effects in a background task of this runtime.
pub fn spawn_effects(node: &Arc<NodeContext>, effects: Effects) {
    if !effects.is_empty() {
        let node = Arc::clone(node);
        tokio::spawn(async move { drive(&node, effects).await });
    }
}

fn perform(node: &Arc<NodeContext>, effect: Effect) -> Next {
    perform_for(node, effect, None)
}

fn perform_for(node: &Arc<NodeContext>, effect: Effect, peer: Option<Origin<'_>>) -> Next {
    let span = effect.span(None);
    let _in_span = span.enter();
    let view = View { node, session: None, now: node.now() };
    if !pipeline::filter(&node.modules, &effect, &view) {
        node.metrics.dropped(Dropped::Filter);
        return Next::NOTHING;
    }

    match effect {
        Effect::Route(stanza) => {
            if let Some(origin) = peer {
                return route(node, stanza, origin);
            }
            bounce::count_error(node, &stanza, None);
            return route(node, stanza, Origin::Elsewhere);
        }
        Effect::Later(Later(future)) => return Next::Wait(future),
        Effect::Background(job) => return Next::Effects(background::submit_alone(node, job)),
        Effect::Probe { from, asker, targets, here } => {
            let here = probes::ask(node, &from, asker, &targets, here);
            if !here.is_empty() {
                return Next::Effects(vec![Effect::Probe { from, asker, targets: Vec::new(), here }]);
            }
        }
        Effect::FanOut { stanza, to, hidden } => broadcast::to_accounts(node, stanza, &to, hidden.as_deref()),
        Effect::Notify { account, event } => account_events::notify(node, &account, &event),
        // The session has ended: there is no client to write to and no state to change.
        Effect::Deliver(_) | Effect::Copies(_) => node.metrics.dropped(Dropped::SessionGone),
        Effect::Session(_) => {}
        Effect::Resume(resumed) => return Next::Effects(pipeline::resume(&node.modules, &resumed, &view)),
    }
    Next::NOTHING
}
