//! The handle of a node's store, independent of the backend.
//!
//! Bookkeeping (`Storage::run_unhurried`) waits up to 200 ms to piggyback on the node's next commit: message acknowledgements,
//! push results, login times and, on a busy node, the stream counts that `<r/>` asks for. Otherwise, under light load, it would
//! need more commits than the messages themselves. The writers of a single server and of PostgreSQL do the same. Acknowledgements
//! are committed immediately when their session ends or moves, or before its pending messages go to another device.

use std::path::Path;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};

use althing_cluster::delays::{self, Seam};
use althing_proto::jid::BareJid;
use althing_proto::stanza_id::StanzaId;
use althing_proto::time::Timestamp;
use bytes::Bytes;
use tokio::task::unconstrained;

use crate::backend::StorageBackend;
use crate::concerns::{Command, WithLifeCycle};
use crate::metered::{Meter, Work, measure, record_error};
use crate::reply::Outcome as _;
use crate::request::{Asked, Change, Paged};
use crate::{
    Deduplication, EmbeddedOptions, Engine, Handled, InboxShares, MAX_RECEIPT_BYTES, MessageChange,
    MessageOwner, OwnerOutcome, SendKey, StorageError, StoreDeduplicated, StoreMessage, StoreMessageOnce,
    StoreOfflineMessage, StoreOutbound, StoreReceipt, StoreStreamMessage, embedded, postgres, replicated,
};

/// A pending store operation for a message. Its output says for each owner whether the message was stored.
pub type StoreMessageFuture = Pin<Box<dyn Future<Output = Result<Vec<OwnerOutcome>, StorageError>> + Send>>;

/// How a message is stored.
#[derive(Debug, Clone)]
pub struct StoreOptions {
    /// The number of handled stanzas of the sender's stream, which the same change records ([`StoreStreamMessage`]).
    pub handled: Option<Handled>,
    /// If not, a store on a single node answers before the message is on disk.
    pub is_durable: bool,
    /// The shares of the inbox of an absent receiver.
    pub shares: InboxShares,
}

impl StoreOptions {
    /// Durable, without a stream and without shares.
    pub const DURABLE: StoreOptions =
        StoreOptions { handled: None, is_durable: true, shares: InboxShares::UNLIMITED };
}

/// Polls a message's future once, which queues its command.
fn take_position(
    storing: impl Future<Output = Result<Vec<OwnerOutcome>, StorageError>> + Send + 'static,
) -> StoreMessageFuture {
    // Without tokio's cooperative budget: a session handles many messages in one poll. With the budget exhausted
    // the future would yield before the message is queued, and the message would lose its position.
    let mut storing: StoreMessageFuture = Box::pin(unconstrained(storing));
    match storing.as_mut().poll(&mut Context::from_waker(Waker::noop())) {
        Poll::Ready(kept) => Box::pin(std::future::ready(kept)),
        Poll::Pending => storing,
    }
}

/// Adds the current cause to a command, and the rules of the life cycle.
fn wrap(command: Command) -> Command {
    let needs_wrapper = command.needs_life_cycle_wrapper();
    let command = command.with_current_cause();
    if needs_wrapper { WithLifeCycle::new(command).into() } else { command }
}

/// Whether the shares of an inbox apply to a message.
fn has_shares(message: &StoreMessage, shares: InboxShares) -> bool {
    let is_offline =
        |owner: &MessageOwner| owner.inbox.as_ref().is_some_and(|inbox| inbox.sessions.is_empty());
    shares != InboxShares::UNLIMITED && message.owners.iter().any(is_offline)
}

fn counts_as_receipt(message: &StoreMessage) -> bool {
    message.xml.len() <= MAX_RECEIPT_BYTES
}

/// The store of a node, independent of the backend.
#[derive(Clone)]
pub struct Storage {
    /// Makes changes and answers queries.
    pub backend: Arc<dyn StorageBackend>,
    /// The store as a whole.
    pub engine: Engine,
    meter: Option<Arc<dyn Meter>>,
}

impl Storage {
    /// A store in memory. It lives as long as this value.
    pub fn memory() -> Self {
        Self::of(Arc::new(embedded::Memory::default()), Engine::Memory)
    }

    /// Opens or creates the embedded store below `dir`, for a single server. Blocks until recovery is complete.
    ///
    /// # Errors
    /// [`StorageError::Locked`] if another process uses the store, [`StorageError::WrongVersion`] if another release
    /// created it, [`StorageError::Corrupt`] if it is damaged, [`StorageError::Io`] if the system refuses to read or
    /// write.
    pub fn open_embedded(dir: &Path, options: EmbeddedOptions) -> Result<Self, StorageError> {
        Ok(Self::of(Arc::new(embedded::Embedded::open_alone(dir, options)?), Engine::Embedded))
    }

    /// The store of a clustered node.
    pub fn replicated(store: Arc<replicated::Replicated>) -> Self {
        Self::of(store, Engine::Replicated)
    }

    /// The store in PostgreSQL. `group` is the Raft group of the store, if the node belongs to a cluster.
    pub fn postgres(database: Arc<postgres::Postgres>, group: Option<Arc<replicated::Replicated>>) -> Self {
        let backend: Arc<dyn StorageBackend> = match &group {
            Some(group) => {
                Arc::new(postgres::InCluster { database: Arc::clone(&database), group: Arc::clone(group) })
            }
            None => database.clone(),
        };
        Storage { backend, engine: Engine::Postgres { database, group }, meter: None }
    }

    fn of<S: StorageBackend + 'static>(store: Arc<S>, engine: fn(Arc<S>) -> Engine) -> Self {
        Storage { backend: store.clone(), engine: engine(store), meter: None }
    }

    /// The same store, with a meter that times reads and writes and counts failures.
    pub fn metered(self, meter: Arc<dyn Meter>) -> Self {
        Storage { meter: Some(meter), ..self }
    }

    /// Makes a change and returns its outcome. The change is durable then: it survives a crash of the process, except
    /// in the memory backend.
    ///
    /// # Errors
    /// The reason why the change was not made; [`StorageError::Unknown`] if it is unknown whether it was made.
    pub async fn run<C: Change>(&self, change: C) -> Result<C::Outcome, StorageError> {
        let made = self.backend.run(wrap(change.into()));
        C::Outcome::of_reply(measure(self.meter.as_deref(), Work::Write, made).await?)
    }

    /// As [`run`](Self::run), for bookkeeping that no client is waiting for. The change keeps its position, but starts no commit
    /// of its own for [`UNHURRIED_WAIT`](althing_cluster::store_log::UNHURRIED_WAIT): it shares the next one of this node.
    ///
    /// # Errors
    /// As [`run`](Self::run).
    pub async fn run_unhurried<C: Change>(&self, change: C) -> Result<C::Outcome, StorageError> {
        // The intended wait would look like a slow disk, so it is not timed.
        let made = self.backend.run_unhurried(wrap(change.into())).await;
        if let (Some(meter), Err(error)) = (self.meter.as_deref(), &made) {
            record_error(meter, error);
        }
        C::Outcome::of_reply(made?)
    }

    /// Starts a commit with the unhurried changes that are waiting. Their callers learn the result.
    pub async fn hurry(&self) {
        let nothing = crate::AcknowledgeMessages { messages: Vec::new() };
        let _result = self.backend.run(nothing.into()).await;
    }

    /// Answers a query. The answer never contains half of a change. It may contain a change for which
    /// [`run`](Self::run) has not returned yet.
    ///
    /// # Errors
    /// The reason why there is no answer.
    pub async fn ask<Q: Asked>(&self, question: Q) -> Result<Q::Answer, StorageError> {
        delays::pause(Seam::Store).await;
        let answer = measure(self.meter.as_deref(), Work::Read, self.backend.ask(question.into())).await?;
        let name = answer.name();
        Q::answer(answer).ok_or_else(|| wrong_answer(name))
    }

    /// As [`ask`](Self::ask), for a query that no client is waiting for. In a cluster, it waits briefly to share the node's next
    /// request to a replica, or to the leader.
    ///
    /// # Errors
    /// As [`ask`](Self::ask).
    pub async fn ask_unhurried<Q: Asked>(&self, question: Q) -> Result<Q::Answer, StorageError> {
        let Engine::Replicated(store) = &self.engine else { return self.ask(question).await };

        // The intended waits would look like a slow store, so they are not timed.
        let answer = if store.current_replica().is_none() {
            delays::pause(Seam::Store).await;
            let answer = Box::pin(store.ask_unhurried(question.into())).await;
            if let (Some(meter), Err(error)) = (self.meter.as_deref(), &answer) {
                record_error(meter, error);
            }
            answer?
        } else if store.join_next_barrier().await {
            delays::pause(Seam::Store).await;
            measure(self.meter.as_deref(), Work::Read, Box::pin(store.ask_after_barrier(question.into())))
                .await?
        } else {
            return self.ask(question).await;
        };
        let name = answer.name();
        Q::answer(answer).ok_or_else(|| wrong_answer(name))
    }

    /// Repeats a query page by page, up to its limit.
    ///
    /// # Errors
    /// As [`ask`](Self::ask).
    pub async fn list<Q: Paged>(&self, question: Q) -> Result<Vec<Q::Row>, StorageError> {
        let (mut rows, mut left): (Vec<Q::Row>, _) = (Vec::new(), question.limit());
        loop {
            let page = self.ask(question.clone().after(rows.last(), left)).await?;
            left = left.saturating_sub(page.rows.len() as u64);
            // An empty page ends the list, even if its `more` is set: there is no last row to continue from.
            let more = page.more && !page.rows.is_empty() && left > 0;
            rows.extend(page.rows);
            if !more {
                return Ok(rows);
            }
        }
    }

    /// Stores a message for all its owners in one change. The output has one result per owner, in the same order. An
    /// owner that already has a message with this id is skipped. The same change checks the owner's block list
    /// (XEP-0191), so the current list decides. When this method returns, the message has its position in the order of
    /// changes.
    ///
    /// If an inbox is full, the future fails with [`StorageError::Full`] and the message is stored for no owner.
    pub fn store_message(&self, message: StoreMessage) -> StoreMessageFuture {
        self.store_stream_message(message, StoreOptions::DURABLE)
    }

    /// As [`store_message`](Self::store_message), with options.
    pub fn store_stream_message(&self, message: StoreMessage, options: StoreOptions) -> StoreMessageFuture {
        let StoreOptions { handled, is_durable, shares } = options;
        let command = match handled {
            _ if has_shares(&message, shares) => StoreOfflineMessage { message, handled, shares }.into(),
            Some(handled) => StoreStreamMessage { message, handled }.into(),
            None => message.into(),
        };
        self.submit_message(command, is_durable)
    }

    /// As [`store_stream_message`](Self::store_stream_message), with the outcome of [`StoreDeduplicated`].
    pub fn store_deduplicated(
        &self,
        message: StoreMessage,
        options: StoreOptions,
        deduplication: Deduplication,
    ) -> StoreMessageFuture {
        let StoreOptions { handled, is_durable, shares } = options;
        let shares = has_shares(&message, shares).then_some(shares);
        self.submit_message(StoreDeduplicated { message, handled, shares, deduplication }.into(), is_durable)
    }

    /// As [`store_message`](Self::store_message), for a stanza to another server.
    pub fn store_outbound(&self, change: StoreOutbound) -> StoreMessageFuture {
        self.submit_message(change.into(), true)
    }

    /// As [`store_message`](Self::store_message), unless the request `key` has stored a message already.
    pub fn store_message_once(
        &self,
        key: SendKey,
        message: StoreMessage,
        shares: InboxShares,
    ) -> StoreMessageFuture {
        let change = match has_shares(&message, shares) {
            true => MessageChange::Offline(StoreOfflineMessage { message, handled: None, shares }),
            false => MessageChange::Plain(message),
        };
        self.submit_message(StoreMessageOnce { key, change }.into(), true)
    }

    /// As [`store_outbound`](Self::store_outbound), unless the request `key` has stored a message already.
    pub fn store_outbound_once(&self, key: SendKey, change: StoreOutbound) -> StoreMessageFuture {
        self.submit_message(StoreMessageOnce { key, change: MessageChange::Outbound(change) }.into(), true)
    }

    /// Stores a [receipt](StoreReceipt), once for each request `key`. It counts as a message if it is too large.
    pub fn store_receipt(
        &self,
        key: Option<SendKey>,
        message: StoreMessage,
        options: StoreOptions,
    ) -> StoreMessageFuture {
        if counts_as_receipt(&message) {
            let StoreOptions { handled, is_durable, shares } = options;
            return self.submit_message(StoreReceipt { message, handled, key, shares }.into(), is_durable);
        }
        match key {
            Some(key) => self.store_message_once(key, message, options.shares),
            None => self.store_stream_message(message, options),
        }
    }

    /// As [`store_receipt`](Self::store_receipt), in the node's [next commit](Self::run_unhurried).
    pub fn store_receipt_unhurried(
        &self,
        message: StoreMessage,
        options: StoreOptions,
    ) -> StoreMessageFuture {
        if !counts_as_receipt(&message) {
            return self.store_stream_message(message, options);
        }
        let (storage, StoreOptions { handled, shares, .. }) = (self.clone(), options);
        let change = StoreReceipt { message, handled, key: None, shares };
        take_position(async move { storage.run_unhurried(change).await })
    }

    fn submit_message(&self, command: Command, is_durable: bool) -> StoreMessageFuture {
        let backend = Arc::clone(&self.backend);
        let meter = self.meter.clone();
        let command = wrap(command);
        take_position(async move {
            let answered = if is_durable { backend.run(command) } else { backend.run_unflushed(command) };
            Vec::<OwnerOutcome>::of_reply(measure(meter.as_deref(), Work::Write, answered).await?)
        })
    }

    /// Waits until all earlier messages of `sender` are stored or refused.
    ///
    /// # Errors
    /// The same as for every write.
    pub async fn wait_for_messages_of(&self, sender: &BareJid) -> Result<(), StorageError> {
        // A message that no owner stores. It only takes a position behind the earlier messages of the sender.
        let id = StanzaId::from_bytes([0; StanzaId::BYTES]);
        let stamp = Timestamp::from_millis(0);
        let owner = sender.clone();
        let peer = sender.clone().into();
        let owners = vec![MessageOwner { owner, peer, outgoing: true, archive: None, inbox: None }];
        let nothing = StoreMessage { name: None, id, stamp, xml: Bytes::new(), owners };
        self.store_message(nothing).await.map(|_not| ())
    }

    /// Completes the queued writes and closes the files. Later requests fail with [`StorageError::Closed`]. In a cluster, the Raft
    /// group must have stopped before.
    ///
    /// # Errors
    /// If the last flush failed.
    pub async fn close(&self) -> Result<(), StorageError> {
        self.engine.close().await
    }
}

/// The error for an answer of another kind. It is compiled once, not for each kind of query.
fn wrong_answer(name: &str) -> StorageError {
    StorageError::Unavailable { why: format!("a replica's response does not match the query: {name}") }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};

    use async_trait::async_trait;

    use super::*;
    use crate::{Answer, Query, Reply};

    /// Counts the queued commands. As a queue with free capacity, it consumes one unit of the task's budget for each.
    #[derive(Default)]
    struct Queue(AtomicUsize);

    #[async_trait]
    impl StorageBackend for Queue {
        async fn run(&self, _: Command) -> Result<Reply, StorageError> {
            tokio::task::consume_budget().await;
            self.0.fetch_add(1, Ordering::Relaxed);
            std::future::pending().await
        }

        async fn ask(&self, _: Query) -> Result<Answer, StorageError> {
            Err(StorageError::Closed)
        }
    }

    /// Each message is queued at once, however many arrive in one poll.
    #[tokio::test]
    async fn each_message_has_its_position_when_it_is_submitted() {
        const MANY: usize = 1_000;
        let queue = Arc::new(Queue::default());
        let storage = Storage { backend: queue.clone(), ..Storage::memory() };
        let message = || StoreMessage {
            name: None,
            id: StanzaId::from_bytes([0; StanzaId::BYTES]),
            stamp: Timestamp::from_millis(0),
            xml: Bytes::new(),
            owners: Vec::new(),
        };
        let submissions: Vec<StoreMessageFuture> =
            (0..MANY).map(|_| storage.store_message(message())).collect();
        assert_eq!((queue.0.load(Ordering::Relaxed), submissions.len()), (MANY, MANY));
    }
}
