//! The sender of one pair of domains: it claims the outbox, keeps a stream open while there is work, and retries.
//!
//! A sender whose pair moves to another node accepts nothing more, finishes what it can, and releases the outbox. The next sender
//! waits for this, so only a crash repeats stanzas.

use std::collections::HashMap;
use std::future::pending;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use tokio::sync::{mpsc, watch};
use tokio::time::{Instant, MissedTickBehavior, interval, sleep, sleep_until, timeout};
use tracing::{debug, info};

use althing_cluster::backoff::Backoff;
use althing_cluster::node_id::NodeId;
use althing_cluster::routes::NodeState;
use althing_proto::jid::Jid;
use althing_proto::stanza::{StanzaCondition, StanzaError};
use althing_proto::stream::server::Pair;
use althing_proto::time::Timestamp;
use althing_storage::{ClaimOutbox, GetOutbox, MAX_PAGE, OutboundRow, OutboxHolder, Page, ReadOutbox};

use super::failures::{self, FailedRow};
use super::link::{ConnectFailure, Connecting, Connector, FailureKind, OutgoingStream};
use super::reachability::{self, Reachability};
use super::send_queue::{Content, Entry, Lifetimes, SendQueue};
use super::senders::{
    Batch, Envelope, HANDOVER, Item, MAILBOX_BATCHES, SenderHandle, SenderStatus, Senders, host_of,
};
use super::sending;
use crate::core::context::NodeContext;
use crate::core::why::{Event, Reason};
use crate::routing::rooms::failed_answer;

/// Interval between two checks of timeouts.
const CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// The pause after the first failure. Each further pause is twice as long.
const FIRST_BACKOFF: Duration = Duration::from_secs(1);
const MAX_BACKOFF: Duration = Duration::from_mins(1);
/// A new stanza shortens the pause to this, so that no request fails without an attempt.
const BACKOFF_FOR_NEW_STANZAS: Duration = Duration::from_secs(8);
/// How long a sender without stanzas tries to reach a server that is lost.
const LOST_RETRY_TIMEOUT: Duration = Duration::from_hours(1);
/// How long a sender without work and without a stream stays, so that the next stanza needs no new claim.
const IDLE_SENDER_LIFETIME: Duration = Duration::from_secs(5);
/// How long a leaving sender continues to send, and the timeout of each later step.
const LEAVE_TIMEOUT: Duration = Duration::from_secs(2);
/// How long a sender waits for a running node to release the outbox.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(12);
/// A row that was this old when the sender began is left from an outage.
const LEFTOVER_AGE_MS: u64 = 5_000;
const STORE_RETRY_DELAY: Duration = Duration::from_millis(100);
/// Maximum size of the stanzas that are not stored, for one pair and for all pairs of a node, in bytes. From half of the first
/// on, a sender with an open stream lets batches wait.
const MAX_UNSTORED_BYTES: usize = 4 << 20;
const MAX_NODE_UNSTORED_BYTES: usize = 128 << 20;
/// The pairs of one site get one of this many parts of the node's bytes.
const SITE_PARTS: usize = 4;
/// An empty queue takes a stanza of this size whatever the other pairs use.
const SMALL_STANZA_BYTES: usize = 8 << 10;

/// The rows of a range, and the last number of the range.
type Loading = BoxFuture<'static, (Page<(u64, OutboundRow)>, u64)>;

struct Sender {
    node: Arc<NodeContext>,
    pair: Pair,
    handle: Arc<SenderHandle>,
    queue: SendQueue,
    /// The last batch of each node, with the start of its process.
    last_batches: HashMap<NodeId, (Timestamp, u64)>,
    /// The part of [`Senders::unstored_bytes`] that this sender has added.
    counted_bytes: usize,
    connecting: Option<Connecting>,
    stream: Option<OutgoingStream>,
    /// How many stanzas the current stream has confirmed.
    confirmed: u64,
    loading: Option<Loading>,
    /// The number of lost nodes whose rows are known. A node can crash between the commit of a row and its notice.
    known_losses: u64,
    /// A batch that waits for the number of the last row, after the loss of a node.
    delayed: Option<BoxFuture<'static, (Envelope, u64)>>,
    settling: Option<BoxFuture<'static, ()>>,
    failed: Vec<FailedRow>,
    /// The last failure, unless a stream was opened since.
    failure: Option<ConnectFailure>,
    /// Whether that failure ends all stanzas at once.
    is_failure_permanent: bool,
    started: Timestamp,
    /// Since when no stream is open although one is wanted.
    failing_since: Option<Instant>,
    failed_at: Instant,
    backoff: Backoff,
    retry_at: Instant,
    is_lost: bool,
    /// Whether an attempt has failed since the last stream. The other server may have restarted, and presence may have expired.
    was_unreachable: bool,
    /// When stanzas were last accepted or confirmed.
    active_at: Instant,
    /// The end of the time to finish, once the pair has moved or the node stops.
    leave_at: Option<Instant>,
}

/// Runs the sender of `pair` until it is idle, the pair moves, or the node loses its lease.
pub(super) async fn run(
    node: Arc<NodeContext>,
    pair: Pair,
    mut envelopes: mpsc::Receiver<Envelope>,
    handle: Arc<SenderHandle>,
) {
    if !node.lease.serving().await {
        return;
    }
    let holder = OutboxHolder { node: node.node_id, incarnation: node.links.incarnation() };
    let mut sender = Sender::new(Arc::clone(&node), pair, handle);
    let work = async {
        if sender.claim(holder, &mut envelopes).await {
            sender.serve(&mut envelopes).await;
        }
        drop(envelopes);
        sender.leave(holder).await;
    };
    tokio::select! {
        () = work => {}
        // Another node continues with the rows.
        () = node.lease.lost() => {}
    }
}

/// Claims the outbox when no running node holds it. Returns the number of its last row.
async fn claim(node: Arc<NodeContext>, pair: Pair, holder: OutboxHolder) -> u64 {
    let deadline = Instant::now() + RELEASE_TIMEOUT;
    let mut from = None;
    loop {
        match node.storage.run(ClaimOutbox { pair: pair.clone(), from, to: Some(holder) }).await {
            Ok(Some(last)) => return last,
            Ok(None) => {}
            Err(error) => debug!(%error, "cannot claim an outbox; retrying"),
        }
        let is_running = |other: OutboxHolder| {
            other.node != node.node_id
                && node.routes.node_state(other.node) == Some(NodeState::Up(other.incarnation))
        };
        from = loop {
            sleep(STORE_RETRY_DELAY).await;
            if let Ok(head) = node.storage.ask(GetOutbox { pair: pair.clone() }).await
                && let other = head.and_then(|head| head.holder)
                && (!other.is_some_and(is_running) || Instant::now() >= deadline)
            {
                break other;
            }
        };
    }
}

async fn load(node: Arc<NodeContext>, question: ReadOutbox) -> (Page<(u64, OutboundRow)>, u64) {
    loop {
        match node.storage.ask(question.clone()).await {
            Ok(page) => return (page, question.through),
            Err(error) => debug!(%error, "cannot read an outbox; retrying"),
        }
        sleep(STORE_RETRY_DELAY).await;
    }
}

/// The number of the last row of an outbox.
async fn last_row(node: Arc<NodeContext>, pair: Pair) -> u64 {
    loop {
        match node.storage.ask(GetOutbox { pair: pair.clone() }).await {
            Ok(head) => return head.map_or(0, |head| head.last),
            Err(error) => debug!(%error, "cannot read an outbox; retrying"),
        }
        sleep(STORE_RETRY_DELAY).await;
    }
}

/// Waits for the future in `slot` and removes it. Never returns for an empty slot.
async fn finish<T>(slot: &mut Option<BoxFuture<'static, T>>) -> T {
    let Some(future) = slot else { return pending().await };
    let output = future.await;
    *slot = None;
    output
}

/// Waits until a stream has confirmed more, or has space for a stanza that waits. Returns `false` if it has ended.
async fn stream_progress(stream: Option<&mut OutgoingStream>, wants_capacity: bool) -> bool {
    let Some(OutgoingStream { stanzas, confirmed, .. }) = stream else { return pending().await };
    tokio::select! {
        changed = confirmed.changed() => changed.is_ok(),
        // A stream that takes nothing more can still confirm.
        Ok(_) = stanzas.reserve(), if wants_capacity => true,
    }
}

impl Sender {
    fn new(node: Arc<NodeContext>, pair: Pair, handle: Arc<SenderHandle>) -> Self {
        let now = Instant::now();
        Sender {
            started: node.now(),
            known_losses: node.routes.losses(),
            node,
            pair,
            handle,
            queue: SendQueue::default(),
            last_batches: HashMap::new(),
            counted_bytes: 0,
            connecting: None,
            stream: None,
            confirmed: 0,
            loading: None,
            delayed: None,
            settling: None,
            failed: Vec::new(),
            failure: None,
            is_failure_permanent: false,
            failing_since: None,
            failed_at: now,
            backoff: Backoff::new(FIRST_BACKOFF, MAX_BACKOFF),
            retry_at: now,
            is_lost: false,
            was_unreachable: false,
            active_at: now,
            leave_at: None,
        }
    }

    fn must_leave(&self) -> bool {
        self.node.state::<Senders>().is_stopping() || host_of(&self.node, &self.pair) != self.node.node_id
    }

    /// Claims the outbox. Batches wait for this, because their stanzas follow the rows that the previous sender has left.
    /// Returns `false` if the pair has moved meanwhile.
    async fn claim(&mut self, holder: OutboxHolder, envelopes: &mut mpsc::Receiver<Envelope>) -> bool {
        let mut claiming = Box::pin(claim(Arc::clone(&self.node), self.pair.clone(), holder));
        let mut waiting = Vec::<Envelope>::new();
        let handle = Arc::clone(&self.handle);

        let last = loop {
            tokio::select! {
                last = &mut claiming => break last,
                Some(envelope) = envelopes.recv() => {
                    waiting.retain(|envelope| !envelope.taken.is_closed());
                    if envelope.batch.number == HANDOVER {
                        self.accept(envelope);
                    } else if waiting.len() < MAILBOX_BATCHES {
                        waiting.push(envelope);
                    }
                }
                () = handle.wake.notified() => {
                    if self.must_leave() {
                        return false;
                    }
                }
            }
        };

        self.queue.announce(last);
        waiting.into_iter().for_each(|envelope| self.accept(envelope));
        true
    }

    async fn serve(&mut self, envelopes: &mut mpsc::Receiver<Envelope>) {
        let mut checks = interval(CHECK_INTERVAL);
        let handle = Arc::clone(&self.handle);
        checks.set_missed_tick_behavior(MissedTickBehavior::Delay);

        loop {
            self.write();
            self.start_work();
            if self.leave_at.is_some_and(|at| Instant::now() >= at || !self.can_finish()) {
                return;
            }

            let wants_capacity = self.queue.next().is_some() && self.node.lease.holds();
            let is_congested = self.stream.is_some() && self.queue.unstored_bytes() > MAX_UNSTORED_BYTES / 2;
            let takes_batch = !is_congested && self.leave_at.is_none() && self.delayed.is_none();
            let must_check = tokio::select! {
                Some(envelope) = envelopes.recv(), if takes_batch => {
                    self.accept_after_losses(envelope);
                    false
                }
                (envelope, last) = finish(&mut self.delayed) => {
                    self.queue.announce(last);
                    self.accept(envelope);
                    false
                }
                is_open = stream_progress(self.stream.as_mut(), wants_capacity) => {
                    self.read_confirmations(is_open);
                    false
                }
                result = finish(&mut self.connecting) => {
                    self.finish_attempt(result);
                    true
                }
                (page, through) = finish(&mut self.loading) => {
                    self.queue.load(page, through, self.lifetimes());
                    self.stream.is_none()
                }
                () = finish(&mut self.settling) => false,
                () = sleep_until(self.retry_at), if self.retry_at > Instant::now() => false,
                () = handle.wake.notified() => true,
                _ = checks.tick() => true,
            };

            if must_check {
                self.check();
                if self.is_idle() && envelopes.is_empty() && self.delayed.is_none() {
                    return;
                }
                if self.leave_at.is_none() && self.must_leave() {
                    self.leave_at = Some(Instant::now() + LEAVE_TIMEOUT);
                    envelopes.close();
                    // Their nodes send these batches again, to the next sender.
                    self.delayed = None;
                    while envelopes.try_recv().is_ok() {}
                }
            }
        }
    }

    fn lifetimes(&self) -> Lifetimes {
        let config = &self.node.config().federation;
        Lifetimes { join_ms: config.request_timeout_s * 1000, other_ms: config.message_timeout_s * 1000 }
    }

    /// Whether a leaving sender has work that may succeed soon.
    fn can_finish(&self) -> bool {
        !self.queue.is_empty() && (self.stream.is_some() || self.failure.is_none())
    }

    /// The size up to which the unstored stanzas of this pair may grow now. Pairs without a stream get only half of the bytes of
    /// the node and of their site, so that they cannot stop those that have one.
    fn byte_limit(&self) -> usize {
        let budget =
            if self.stream.is_some() { MAX_NODE_UNSTORED_BYTES } else { MAX_NODE_UNSTORED_BYTES / 2 };
        let of_node = self.node.state::<Senders>().unstored_bytes.load(Ordering::Relaxed);
        let of_site = self.handle.site.unstored_bytes.load(Ordering::Relaxed);
        let free = budget.saturating_sub(of_node).min((budget / SITE_PARTS).saturating_sub(of_site));
        (self.counted_bytes + free).min(MAX_UNSTORED_BYTES)
    }

    /// Accepts a batch behind the rows of lost nodes. It may have errors in the name of their sessions: a room would remove such an
    /// occupant, and then refuse its last messages.
    fn accept_after_losses(&mut self, envelope: Envelope) {
        let losses = self.node.routes.losses();
        if std::mem::replace(&mut self.known_losses, losses) == losses {
            return self.accept(envelope);
        }
        let last = last_row(Arc::clone(&self.node), self.pair.clone());
        self.delayed = Some(Box::pin(async move { (envelope, last.await) }));
    }

    fn accept(&mut self, Envelope { batch, taken }: Envelope) {
        // If nobody awaits the confirmation, the batch was abandoned or is being resent.
        if taken.send(()).is_err() {
            return;
        }
        if batch.number != HANDOVER {
            let last = self.last_batches.entry(batch.node).or_insert((batch.started, 0));
            if last.0 == batch.started && last.1 >= batch.number {
                return;
            }
            *last = (batch.started, batch.number);
        }

        let byte_limit = self.byte_limit();
        let mut refused = Vec::new();
        for item in batch.items {
            let is_full = self.queue.unstored_bytes() >= byte_limit
                && (self.queue.unstored_count() > 0 || item.size() > SMALL_STANZA_BYTES);
            match item {
                Item::Incoming => {
                    self.retry_at = self.retry_at.min(self.failed_at + FIRST_BACKOFF / 4);
                    continue;
                }
                Item::Outage { duration, is_lost } => self.continue_outage(duration, is_lost),
                Item::Stored(number) => self.queue.announce(number),
                Item::Stanza { .. } if is_full => refused.push(item),
                Item::Stanza { xml, expires, after } => self.queue.push(xml, expires, after),
            }
            self.active_at = Instant::now();
            self.retry_at = self.retry_at.min(self.failed_at + BACKOFF_FOR_NEW_STANZAS);
        }

        if !refused.is_empty() {
            failures::refuse_items(&self.node, &refused, &failures::queue_full(&self.pair));
        }
    }

    /// Continues the attempts of the previous sender, so that users learn of the loss and of the return.
    fn continue_outage(&mut self, duration: Duration, is_lost: bool) {
        if self.stream.is_some() {
            return reachability::announce(&self.node, &self.pair, Reachability::Returned);
        }
        let now = Instant::now();
        self.failing_since = Some(now.checked_sub(duration).unwrap_or(now));
        self.is_lost |= is_lost;
        self.was_unreachable = true;
    }

    /// Writes stanzas while the stream has space.
    fn write(&mut self) {
        while let Some(stream) = &self.stream
            && let Some(entry) = self.queue.next()
            && self.node.lease.holds()
            && stream.stanzas.capacity() > 0
        {
            let limit = stream.max_stanza_bytes;
            let fits = |bytes: &Bytes| bytes.len() <= limit;
            let replacement = || {
                let answer = entry.content.stanza().filter(sending::is_answer)?;
                Some(failed_answer(&answer, &failures::too_large(limit)).to_bytes()).filter(fits)
            };
            if let Some(bytes) = entry.content.to_bytes().filter(fits).or_else(replacement) {
                if stream.stanzas.try_send(bytes).is_err() {
                    return;
                }
                self.queue.mark_written();
            } else {
                let rejected = self.queue.reject_next();
                self.fail(rejected.into_iter().collect(), &failures::too_large(limit));
            }
        }
    }

    /// Starts to read rows, to delete rows, and to connect, as far as these are due.
    fn start_work(&mut self) {
        if self.settling.is_none() {
            self.settling = self.take_settlement();
        }
        if self.loading.is_none()
            && self.queue.finished.len() < 4 * MAX_PAGE
            && let Some((after, through)) = self.queue.wanted()
        {
            let question = ReadOutbox { pair: self.pair.clone(), after, through };
            self.loading = Some(Box::pin(load(Arc::clone(&self.node), question)));
        }
        let is_due = match self.queue.has_entries() {
            true => self.has_permanent_failure() || Instant::now() >= self.retry_at,
            false => self.failing_since.is_some() && Instant::now() >= self.retry_at,
        };
        if is_due && self.stream.is_none() && self.connecting.is_none() {
            self.connecting =
                Some(self.node.state::<Connector>().0(Arc::clone(&self.node), self.pair.clone()));
        }
        self.count_bytes(self.queue.unstored_bytes());
    }

    fn take_settlement(&mut self) -> Option<BoxFuture<'static, ()>> {
        if self.queue.finished.is_empty() && self.failed.is_empty() {
            return None;
        }
        let numbers = std::mem::take(&mut self.queue.finished);
        let failed = std::mem::take(&mut self.failed);
        Some(Box::pin(failures::settle(Arc::clone(&self.node), self.pair.clone(), numbers, failed)))
    }

    fn count_bytes(&mut self, bytes: usize) {
        if bytes != self.counted_bytes {
            self.handle.site.unstored_bytes.fetch_add(bytes, Ordering::Relaxed);
            self.handle.site.unstored_bytes.fetch_sub(self.counted_bytes, Ordering::Relaxed);
            let total = &self.node.state::<Senders>().unstored_bytes;
            total.fetch_add(bytes, Ordering::Relaxed);
            let before = total.fetch_sub(self.counted_bytes, Ordering::Relaxed);
            let now = i64::try_from(before - self.counted_bytes).unwrap_or(i64::MAX);
            self.node.metrics.servers.queued_bytes.set(now);
            self.counted_bytes = bytes;
        }
    }

    fn has_permanent_failure(&self) -> bool {
        self.failure.is_some() && self.is_failure_permanent
    }

    /// A misspelled domain fails at once. But DNS is often wrong while a server is down or moves, so its answer ends no outage.
    fn is_permanent(&self, kind: FailureKind) -> bool {
        let federation = &self.node.config().federation;
        let is_excluded = !federation.enabled || self.node.config().forbids_pair(&self.pair);
        let leftover_expiry =
            (self.started.as_millis() + federation.message_timeout_s * 1000).saturating_sub(LEFTOVER_AGE_MS);
        let is_outage = self.failing_since.is_some()
            || self.queue.has_row_that_expires_before(Timestamp::from_millis(leftover_expiry));
        matches!(kind, FailureKind::NoService | FailureKind::Forbidden) && (is_excluded || !is_outage)
    }

    fn finish_attempt(&mut self, result: Result<OutgoingStream, ConnectFailure>) {
        let outcome = result.as_ref().map_or_else(|failure| outcome_label(failure.kind), |_| "connected");
        self.node.metrics.servers.attempts.with_label_values(&[outcome]).inc();
        match result {
            Ok(stream) => {
                self.stream = Some(stream);
                self.confirmed = 0;
                self.failure = None;
                self.failing_since = None;
                if std::mem::take(&mut self.is_lost) | std::mem::take(&mut self.was_unreachable) {
                    reachability::announce(&self.node, &self.pair, Reachability::Returned);
                }
            }
            Err(failure) => {
                if self.failure.as_ref().is_none_or(|before| before.kind != failure.kind) {
                    let from = self.pair.local().as_str();
                    let to = self.pair.remote().as_str();
                    info!(from, to, reason = failure.text, "remote server is unreachable");
                }
                let local = Jid::from_parts(None, self.pair.local(), None);
                let remote = Jid::from_parts(None, self.pair.remote(), None);
                self.node
                    .record(Event::of(Reason::ServerConnectFailed, &local).to(&remote).detail(&failure.text));

                self.was_unreachable = true;
                self.back_off(failure);
            }
        }
    }

    fn back_off(&mut self, failure: ConnectFailure) {
        self.is_failure_permanent = self.is_permanent(failure.kind);
        self.failure = Some(failure);
        self.failed_at = Instant::now();
        self.retry_at = self.failed_at + self.backoff.next_delay();
        if self.has_permanent_failure() {
            let entries = self.queue.take_expired(None);
            self.fail(entries, &failures::unreachable(&self.pair, self.failure.as_ref()));
        } else {
            self.failing_since.get_or_insert(self.failed_at);
        }
    }

    fn confirm(&mut self, confirmed: u64) {
        let count = confirmed.saturating_sub(self.confirmed);
        if count > 0 {
            self.queue.confirm(count);
            self.node.metrics.servers.record_sent(count);
            self.confirmed = confirmed;
            self.active_at = Instant::now();
            self.backoff.reset();
        }
    }

    fn read_confirmations(&mut self, is_open: bool) {
        let Some(confirmed) = self.stream.as_ref().map(|stream| *stream.confirmed.borrow()) else { return };
        self.confirm(confirmed);
        if is_open {
            return;
        }
        self.stream = None;
        if let Some(entry) = self.queue.rewind() {
            let text =
                format!("{} did not acknowledge this stanza: it may not have arrived", self.pair.remote());
            self.fail(vec![entry], &StanzaError::new(StanzaCondition::RemoteServerTimeout, text));
        }
        self.back_off(ConnectFailure {
            kind: FailureKind::Unreachable,
            text: "the stream has ended".to_owned(),
        });
        if self.confirmed > 0 {
            // The stream has worked, so the next stanza need not wait.
            self.retry_at =
                self.failed_at + if self.queue.has_entries() { Duration::ZERO } else { FIRST_BACKOFF };
        }
    }

    fn fail(&mut self, entries: Vec<Entry>, error: &StanzaError) {
        let (stored, unstored): (Vec<_>, Vec<_>) = entries.into_iter().partition(|entry| entry.is_stored);
        self.failed.extend(stored.iter().filter_map(|entry| FailedRow::new(&self.node, entry, error)));
        failures::refuse_all(&self.node, unstored.iter().filter_map(|entry| entry.content.stanza()), error);
    }

    /// Applies the timeouts and a changed policy, and publishes the status.
    fn check(&mut self) {
        self.queue.announce(*self.handle.found.lock());
        let config = self.node.config();
        let is_in_use = self.stream.is_some() || self.queue.has_entries();
        if is_in_use && !self.has_permanent_failure() && config.forbids_pair(&self.pair) {
            // The next attempt begins at once, and finds the domain forbidden.
            self.read_confirmations(false);
            self.connecting = None;
            self.retry_at = Instant::now();
        }

        let is_uncertified = self.stream.as_ref().is_some_and(|stream| !stream.is_certified);
        if is_uncertified && config.federation.requires_certificate(self.pair.remote().as_str()) {
            self.read_confirmations(false);
        }
        let is_refused =
            self.failure.as_ref().is_some_and(|failure| failure.kind == FailureKind::Certificate);
        if is_refused && !config.federation.requires_certificate(self.pair.remote().as_str()) {
            // The operator has just admitted the server, and is waiting for the result.
            self.retry_at = self.retry_at.min(Instant::now());
        }

        let expired = self.queue.take_expired(Some(self.node.now()));
        if !expired.is_empty() {
            self.fail(expired, &failures::unreachable(&self.pair, self.failure.as_ref()));
        }
        let lost_after = Duration::from_secs(config.federation.lost_after_s);
        if !self.is_lost && self.failing_since.is_some_and(|since| since.elapsed() >= lost_after) {
            self.is_lost = true;
            reachability::announce(&self.node, &self.pair, Reachability::Lost);
        }
        *self.handle.status.lock() = SenderStatus {
            stream: self.stream.as_ref().map(|stream| (stream.peer.clone(), stream.authentication)),
            unstored: self.queue.unstored_count() as u64,
            failure: self.failure.as_ref().map(|failure| failure.text.clone()),
            is_lost: self.is_lost,
        };
    }

    /// Whether the sender has had no work for long enough. If the node or the site has no space for other pairs, a short time is enough.
    fn is_idle(&self) -> bool {
        let quiet = self.active_at.elapsed();
        if !self.queue.is_empty() || self.settling.is_some() || !self.queue.finished.is_empty() {
            return false;
        }
        if quiet >= IDLE_SENDER_LIFETIME
            && (self.handle.site.is_full(&self.node) || self.node.state::<Senders>().is_full(&self.node))
        {
            return true;
        }
        let config = &self.node.config().federation;
        match (&self.stream, self.failing_since) {
            (Some(_), _) => quiet >= Duration::from_secs(config.idle_timeout_s),
            (None, Some(since)) => {
                since.elapsed() >= Duration::from_secs(config.lost_after_s) + LOST_RETRY_TIMEOUT
            }
            (None, None) => quiet >= IDLE_SENDER_LIFETIME,
        }
    }

    /// Closes the stream in order, deletes the confirmed rows, passes the other stanzas on, and releases the outbox.
    async fn leave(&mut self, holder: OutboxHolder) {
        self.connecting = None;
        if let Some(OutgoingStream { stanzas, mut confirmed, .. }) = self.stream.take() {
            drop(stanzas);
            // Unconfirmed stanzas are sent again.
            let _ = timeout(LEAVE_TIMEOUT, wait_until_closed(&mut confirmed)).await;
            let count = *confirmed.borrow();
            self.confirm(count);
        }
        let settlements = [self.settling.take(), self.take_settlement()];
        let settled = async {
            for settlement in settlements.into_iter().flatten() {
                settlement.await;
            }
        };
        // Rows that are not deleted are sent again.
        let _ = timeout(LEAVE_TIMEOUT, settled).await;
        self.hand_over().await;
        let release = ClaimOutbox { pair: self.pair.clone(), from: Some(holder), to: None };
        // Otherwise the next sender takes the outbox after a timeout.
        let _ = timeout(LEAVE_TIMEOUT, self.node.storage.run(release)).await;
    }

    async fn hand_over(&mut self) {
        let item = |entry: &Entry| match &entry.content {
            Content::Xml(xml) => {
                Some(Item::Stanza { xml: xml.clone(), expires: entry.expires, after: entry.number })
            }
            Content::Copy(..) => None,
        };
        let mut items: Vec<Item> = self.queue.unstored().filter_map(item).collect();
        if let Some(since) = self.failing_since
            && (self.was_unreachable || self.is_lost)
        {
            items.push(Item::Outage { duration: since.elapsed(), is_lost: self.is_lost });
        }
        if items.is_empty() {
            return;
        }

        if host_of(&self.node, &self.pair) == self.node.node_id {
            let error = failures::unreachable(&self.pair, self.failure.as_ref());
            return failures::refuse_items(&self.node, &items, &error);
        }
        let batch = Batch::new(&self.node, self.pair.clone(), HANDOVER, items);
        sending::send_batch(&self.node, batch, LEAVE_TIMEOUT).await;
    }
}

impl Drop for Sender {
    fn drop(&mut self) {
        self.count_bytes(0);
    }
}

async fn wait_until_closed(confirmed: &mut watch::Receiver<u64>) {
    while confirmed.changed().await.is_ok() {}
}

/// The value of the label `outcome` of `althing_s2s_connection_attempts_total`.
fn outcome_label(kind: FailureKind) -> &'static str {
    match kind {
        FailureKind::NoService => "no_service",
        FailureKind::Forbidden => "forbidden",
        FailureKind::Unreachable => "unreachable",
        FailureKind::Timeout => "timeout",
        FailureKind::Tls | FailureKind::Certificate => "tls",
        FailureKind::Refused => "refused",
    }
}
