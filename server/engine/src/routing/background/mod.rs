//! Runs background jobs of modules. The sender's later stanzas do not wait for them.
//!
//! Each module has a bounded queue and workers of its own, so a slow module delays no other. A job runs on the runtime that has
//! submitted it. Its effects go back to the session of the job, or are performed without a session. If the queue is full, this is
//! counted. A request or message then returns to its sender with `resource-constraint`; for any other stanza, the module's part
//! is skipped.

use std::hash::BuildHasher;
use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::time::Instant;

use futures_util::future::FutureExt;
use tokio::runtime::Handle;
use tracing::{debug, error};

use althing_base::metrics::Dropped;
use althing_proto::stanza::{IqType, Kind, MessageType, Stanza, StanzaCondition, StanzaError};

use crate::core::background::{Job, JobOwner, Next, Queue, Started};
use crate::core::context::NodeContext;
use crate::core::effect::effects_after_close;
use crate::core::pipeline::{Effects, Packet, Pass};
use crate::routing;

/// Adds a job to the queue of its module.
///
/// # Errors
/// The queue is full. The error contains the effects to perform instead.
pub fn submit(node: &Arc<NodeContext>, job: Job, home: Option<JobOwner>) -> Result<(), Effects> {
    submit_within(node, job, home, Share::All)
}

/// The part of a module's queue that a job may fill.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Share {
    All,
    Half,
}

fn submit_within(
    node: &Arc<NodeContext>,
    job: Job,
    home: Option<JobOwner>,
    share: Share,
) -> Result<(), Effects> {
    let queue = Arc::clone(&job.queue);
    let key = key(node, &job.packet);
    let urgency = job.urgency();
    let started =
        Started { job, home, runtime: Handle::current(), since: Instant::now(), losses: node.lease.losses() };

    let offered = {
        let mut schedule = queue.schedule.lock();
        match share == Share::Half && schedule.is_half_full() {
            true => Err(started),
            false => schedule.offer(key, urgency, started),
        }
    };

    match offered {
        Ok(next) => {
            queue.counts.queued(1);
            start(node, &queue, next);
            Ok(())
        }
        Err(refused) => {
            debug!(module = queue.name, "a module's queue is full");
            queue.counts.dropped();
            let text = "the server is busy: try again later";
            let error = StanzaError::new(StanzaCondition::ResourceConstraint, text);
            let answer = answer(&refused.job.packet.stanza, error);
            if answer.is_empty() {
                node.metrics.dropped(Dropped::ModuleFull);
            }
            Err(answer)
        }
    }
}

/// Adds a job that belongs to no session. Requests of other servers leave half of the queue to the users of this one.
pub(crate) fn submit_alone(node: &Arc<NodeContext>, job: Job) -> Effects {
    let stanza = &job.packet.stanza;
    let is_remote =
        matches!(stanza.kind(), Kind::Iq(_)) && stanza.from().is_some_and(|from| node.is_remote(from));
    submit_within(node, job, None, if is_remote { Share::Half } else { Share::All }).err().unwrap_or_default()
}

/// The key of a job. Jobs with the same key run in order: those of one sender to one receiver.
fn key(node: &NodeContext, packet: &Packet) -> u64 {
    let from = packet.stanza.from().map(|from| from.as_str());
    let to = match &packet.pass {
        Pass::Account(account) => Some(account.as_str()),
        _ => packet.stanza.to().map(|to| to.as_str()),
    };
    node.seen_keys.hash_one((from, to))
}

/// The error that answers a request or message in place of the module. Other stanzas get no answer.
fn answer(stanza: &Stanza, error: StanzaError) -> Effects {
    let asks = match stanza.kind() {
        Kind::Iq(kind) => matches!(kind, IqType::Get | IqType::Set),
        Kind::Message(kind) => kind != MessageType::Error,
        Kind::Presence(_) => false,
    };
    let answer = if asks { stanza.error(error) } else { None };
    answer.map(crate::core::effect::Effect::Route).into_iter().collect()
}

fn start(node: &Arc<NodeContext>, queue: &Arc<Queue>, next: Next<Started>) {
    if let Some((key, started)) = next {
        let runtime = started.runtime.clone();
        runtime.spawn(run(Arc::clone(node), Arc::clone(queue), key, started));
    }
}

async fn run(node: Arc<NodeContext>, queue: Arc<Queue>, key: u64, started: Started) {
    let Started { job, home, since, losses, .. } = started;
    let mut order_guard = OrderGuard { node: Arc::clone(&node), queue, key, is_running: true };
    let Job { packet, future, permit, .. } = job;

    // The future is not used after a panic, so this is unwind safe.
    let effects = match AssertUnwindSafe(future).catch_unwind().await {
        Ok(effects) => effects,
        Err(_) => {
            error!(
                module = order_guard.queue.name,
                "a module panicked: the stanza fails with internal-server-error"
            );
            answer(&packet.stanza, StanzaCondition::InternalServerError.into())
        }
    };
    order_guard.queue.counts.waited(since.elapsed().as_secs_f64());
    order_guard.finish_running();

    if node.lease.losses() != losses {
        // The other nodes treat this node as restarted, and its earlier sessions as ended.
        node.metrics.dropped(Dropped::SessionGone);
        return;
    }

    hand_over(&node, effects, home, order_guard).await;
    // Held until here, to limit the number of answers that a client has requested and does not read.
    drop(permit);
}

/// Gives the effects of a job to its session, or performs them if there is none. The next job with the same key waits for this,
/// but it does not wait for a client that reads slowly.
async fn hand_over(
    node: &Arc<NodeContext>,
    effects: Effects,
    home: Option<JobOwner>,
    order_guard: OrderGuard,
) {
    let Some(home) = home else { return routing::drive(node, effects).await };
    let returned = match node.sessions.get(home.index) {
        Some(session) => session.return_effects(effects, (home.sender, home.ack_guard), order_guard).await,
        None => effects,
    };
    if !returned.is_empty() {
        routing::drive(node, effects_after_close(returned, &home.jid)).await;
    }
}

/// Keeps jobs with the same key in order: the next one can run when this guard is dropped, for whatever reason.
struct OrderGuard {
    node: Arc<NodeContext>,
    queue: Arc<Queue>,
    key: u64,
    is_running: bool,
}

impl OrderGuard {
    fn finish_running(&mut self) {
        if std::mem::take(&mut self.is_running) {
            let next = self.queue.schedule.lock().ran();
            start(&self.node, &self.queue, next);
        }
    }
}

impl Drop for OrderGuard {
    fn drop(&mut self) {
        self.finish_running();
        self.queue.counts.queued(-1);
        let next = self.queue.schedule.lock().effects_returned(self.key);
        start(&self.node, &self.queue, next);
    }
}

#[cfg(test)]
mod tests;
