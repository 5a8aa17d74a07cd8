//! Background jobs for a session, and stanzas that wait behind them because they have the same sender.

use std::collections::VecDeque;
use std::hash::BuildHasher;
use std::sync::Arc;

use tokio::sync::Semaphore;
use tokio::time::Instant;

use althing_base::metrics::Dropped;
use althing_base::rules::copies::OtherReceivers;
use althing_base::rules::occupant_presence::OccupantPresence;
use althing_proto::stanza::{Kind, Stanza};

use super::Session;
use crate::core::background::{Job, JobOwner};
use crate::core::effect::{Effect, effects_after_close};
use crate::core::pipeline::{Effects, Pass};
use crate::core::why::{self, Reason};
use crate::routing;
use crate::routing::nodes::transit;
use crate::routing::{Next, background, bounce, deliver};
use crate::session::delivery::IncomingStanza;
use crate::session::handle::JobEffects;
use crate::session::workload;

/// Most background jobs of one client at the same time. If it has more, the server does not read its socket, so that one client
/// cannot fill the queue of a module.
const MAX_BACKGROUND_JOBS: usize = 64;

/// A job of a heavy account counts as this many, so that all its sessions together cannot fill the queue either.
const HEAVY_JOB_WEIGHT: u32 = 8;

impl Session {
    /// Submits a job of the session's own client as soon as it has fewer than [`MAX_BACKGROUND_JOBS`].
    pub(crate) fn submit_for_client(&mut self, job: Job) -> Next {
        let is_heavy = self.account_rate().is_some_and(|rate| rate.is_heavy(Instant::now()));
        let weight = if is_heavy { HEAVY_JOB_WEIGHT } else { 1 };
        let permits =
            self.background_jobs.get_or_insert_with(|| Arc::new(Semaphore::new(MAX_BACKGROUND_JOBS)));
        match Arc::clone(permits).try_acquire_many_owned(weight) {
            Ok(permit) => {
                self.charge_work(workload::of_job(&job));
                Next::Effects(self.submit(job.with_permit(permit)))
            }
            Err(_) => {
                let permits = Arc::clone(permits);
                Next::Wait(Box::pin(async move {
                    // The semaphore is never closed. The next attempt takes the permit, since no other task competes for it.
                    drop(permits.acquire_many(weight).await);
                    vec![Effect::Background(job)]
                }))
            }
        }
    }

    /// Submits a job. Its result returns to this session.
    pub(crate) fn submit(&mut self, job: Job) -> Effects {
        let packet = job.packet();
        let sender = (packet.pass == Pass::Inbound).then(|| self.sender_of(&packet.stanza));
        let ack_guard = self.state.ack_guard().cloned();
        let home = JobOwner { jid: self.state.jid().clone(), index: self.state.index(), sender, ack_guard };
        if let Err(refusal) = background::submit(&self.node, job, Some(home)) {
            return refusal;
        }
        if let Some(sender) = sender {
            self.sender_queues.begin(sender);
        }
        Effects::new()
    }

    /// Performs the effects of a finished job. Returns `false`, and leaves them, if the client first has to read other data.
    pub(super) fn on_job_effects(&mut self, JobEffects { effects, sender, ack_guard }: JobEffects) -> bool {
        if sender.is_none() && self.is_client_behind() && effects.lock().iter().all(Effect::is_answer) {
            return false;
        }

        let effects = std::mem::take(&mut *effects.lock());
        if sender.is_none() {
            self.charge_work(workload::of_results(&self.node, &effects));
        }

        self.when_serving(move |session| {
            if session.check_over() {
                let effects = session.forward_deliveries(effects);
                if session.node.lease.losses() == session.losses {
                    routing::spawn_effects(&session.node, effects_after_close(effects, session.state.jid()));
                }
                return;
            }

            session.job_ack_guard = ack_guard;
            session.is_sole_recipient = true;
            session.perform_then(effects, move |session| {
                session.job_ack_guard = None;
                if let Some(sender) = sender {
                    session.sender_queues.finish_job(sender);
                    session.process_next_queued(sender);
                }
            });
        });
        true
    }

    fn sender_of(&self, stanza: &Stanza) -> u64 {
        self.node.seen_keys.hash_one(stanza.from().map(|from| from.as_str()))
    }

    /// Returns the stanza if its sender has no background job here. Otherwise queues it, and counts its bytes as in the mailbox.
    pub(crate) fn queue_behind_background_jobs(&mut self, incoming: IncomingStanza) -> Option<Stanza> {
        if self.sender_queues.is_empty() {
            return Some(incoming.stanza);
        }
        let sender = self.sender_of(&incoming.stanza);
        if !self.sender_queues.contains(sender) {
            return Some(incoming.stanza);
        }
        let bytes = incoming.stanza.to_bytes().len();
        if !self.outbox.pressure().enter(bytes) {
            self.congested(&incoming);
        } else if let Some(refused) = self.sender_queues.push(sender, incoming) {
            self.outbox.pressure().leave(bytes);
            self.congested(&refused);
        }
        None
    }

    /// Applies the policy for a full mailbox (`routing/receivers.rs`) to a stanza that has already left the mailbox.
    pub(crate) fn congested(&mut self, IncomingStanza { stanza, share }: &IncomingStanza) {
        self.node.metrics.mailbox_full();
        if matches!(stanza.kind(), Kind::Presence(_)) {
            self.node.metrics.dropped(Dropped::MailboxFull);
            if !routing::servers::strangers::is_unsolicited_presence(&self.node, &self.shown, stanza)
                && !OccupantPresence::is_of_other(stanza)
                && !self.is_from_stranger(stanza)
                && let Some(session) = self.node.sessions.get(self.state.index())
            {
                deliver::close_congested(&session);
            }
        } else if share.record_failure() {
            routing::spawn_effects(&self.node, bounce::congested(&self.node, stanza));
        } else {
            self.node.metrics.dropped(Dropped::MailboxFull);
        }
    }

    /// Processes the queued stanzas of `sender` after a background job.
    pub(crate) fn process_next_queued(&mut self, sender: u64) {
        let Some(incoming) = self.sender_queues.next(sender) else { return };
        self.outbox.pressure().leave(incoming.stanza.to_bytes().len());
        let effects = self.pass_once(incoming.stanza);
        self.perform_then(effects, move |session| session.process_next_queued(sender));
    }

    /// Reroutes all queued stanzas when the session ends, like those in its mailbox.
    pub(crate) fn reroute_queued(&mut self) {
        for incoming in self.sender_queues.take_all() {
            self.outbox.pressure().leave(incoming.stanza.to_bytes().len());
            self.forward_or_reroute(incoming);
        }
        for incoming in self.take_queued_stanzas(|_| true) {
            self.forward_or_reroute(incoming);
        }
    }

    /// Handles a stanza that was left when the session ended: forwards it if the session has moved, otherwise routes it again.
    pub(crate) fn forward_or_reroute(&self, incoming: IncomingStanza) {
        if self.forward_if_moved(&incoming.stanza) {
            return;
        }
        let IncomingStanza { stanza, share } = incoming;
        let over = self.node.lease.losses() != self.losses;
        let is_outdated = matches!(stanza.kind(), Kind::Presence(_)) || self.is_from_remote_room(&stanza);
        let is_last = share.record_failure();
        if !is_last || over || is_outdated {
            // Not routed again: stanzas of a node that has lost its lease, because it must not act for its old sessions; stanzas
            // that another session has received; presence, which could arrive after the unavailable presence; and messages of a
            // room, whose error could remove the next session with this address from it.
            let reason = if over { Reason::HeldByLostNode } else { Reason::RecipientOffline };
            let event = why::Event::stanza(reason, &stanza).routine_if(!is_last || is_outdated);
            self.node.record(event.counted(Dropped::SessionGone));
            return;
        }
        transit::take_back(&self.node, self.state.jid(), self.state.index(), stanza, OtherReceivers::Alone);
    }
}

/// Maximum number of stanzas that one session queues behind background jobs. Their bytes count as in the mailbox.
pub(crate) const MAX_QUEUED_BEHIND_JOBS: usize = 256;

/// A sender with background jobs, and its later stanzas.
#[derive(Debug)]
struct Sender {
    id: u64,
    under_way: usize,
    stanzas: VecDeque<IncomingStanza>,
}

/// The stanzas of one session that wait for background jobs. Needs no memory while there are no jobs.
#[derive(Debug, Default)]
pub(crate) struct SenderQueues {
    /// Only senders with background jobs. These are few, so a search needs no index.
    senders: Vec<Sender>,
    waiting: usize,
}

impl SenderQueues {
    /// Whether no sender has background jobs or queued stanzas.
    pub(crate) fn is_empty(&self) -> bool {
        self.senders.is_empty()
    }

    /// Records the start of a background job for a stanza of `sender`.
    pub(crate) fn begin(&mut self, sender: u64) {
        match self.of(sender) {
            Some(at) => at.under_way += 1,
            None => self.senders.push(Sender { id: sender, under_way: 1, stanzas: VecDeque::new() }),
        }
    }

    /// Whether a stanza of `sender` has to wait.
    pub(crate) fn contains(&mut self, sender: u64) -> bool {
        self.of(sender).is_some()
    }

    /// Queues a stanza behind earlier ones of its sender. Returns it if there are none, or if the queue is full.
    pub(crate) fn push(&mut self, sender: u64, incoming: IncomingStanza) -> Option<IncomingStanza> {
        if self.waiting >= MAX_QUEUED_BEHIND_JOBS {
            return Some(incoming);
        }
        let Some(at) = self.of(sender) else { return Some(incoming) };
        at.stanzas.push_back(incoming);
        self.waiting += 1;
        None
    }

    /// Records the end of a background job for `sender`.
    pub(crate) fn finish_job(&mut self, sender: u64) {
        if let Some(at) = self.of(sender) {
            at.under_way = at.under_way.saturating_sub(1);
        }
    }

    /// Removes the next stanza of `sender`, unless the sender still has a background job. Forgets the sender if there is none.
    pub(crate) fn next(&mut self, sender: u64) -> Option<IncomingStanza> {
        let at = self.of(sender)?;
        if at.under_way > 0 {
            return None;
        }
        let next = at.stanzas.pop_front();
        match next {
            Some(_) => self.waiting -= 1,
            None => self.senders.retain(|other| other.id != sender),
        }
        next
    }

    /// Removes all queued stanzas, in order for each sender.
    pub(crate) fn take_all(&mut self) -> Vec<IncomingStanza> {
        self.waiting = 0;
        std::mem::take(&mut self.senders).into_iter().flat_map(|sender| sender.stanzas).collect()
    }

    fn of(&mut self, sender: u64) -> Option<&mut Sender> {
        self.senders.iter_mut().find(|other| other.id == sender)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn incoming(id: &str) -> IncomingStanza {
        let xml = format!("<message xmlns='jabber:client' id='{id}'/>");
        IncomingStanza { stanza: Stanza::parse(xml.parse().unwrap()).unwrap(), share: OtherReceivers::Alone }
    }

    fn id(incoming: Option<IncomingStanza>) -> Option<String> {
        incoming.and_then(|incoming| incoming.stanza.id().map(str::to_owned))
    }

    #[test]
    fn a_sender_waits_until_all_of_it_is_back_and_others_do_not() {
        let mut sender_queues = SenderQueues::default();
        sender_queues.begin(1);
        sender_queues.begin(1);
        assert!(sender_queues.contains(1) && !sender_queues.contains(2));
        for name in ["a", "b"] {
            assert!(sender_queues.push(1, incoming(name)).is_none());
        }
        assert!(sender_queues.push(2, incoming("c")).is_some());
        sender_queues.finish_job(1);
        assert_eq!(id(sender_queues.next(1)), None);
        sender_queues.finish_job(1);
        assert_eq!(id(sender_queues.next(1)), Some("a".to_owned()));
        sender_queues.begin(1);
        assert_eq!(id(sender_queues.next(1)), None, "the first one is with a module now");
        sender_queues.finish_job(1);
        assert_eq!(id(sender_queues.next(1)), Some("b".to_owned()));
        assert_eq!(id(sender_queues.next(1)), None);
        assert!(sender_queues.is_empty());
    }

    #[test]
    fn what_waits_is_bounded() {
        let mut sender_queues = SenderQueues::default();
        sender_queues.begin(1);
        for _ in 0..MAX_QUEUED_BEHIND_JOBS {
            assert!(sender_queues.push(1, incoming("a")).is_none());
        }
        assert!(sender_queues.push(1, incoming("a")).is_some());
        assert_eq!(sender_queues.take_all().len(), MAX_QUEUED_BEHIND_JOBS);
        assert!(sender_queues.push(1, incoming("a")).is_some() && sender_queues.is_empty());
    }
}
