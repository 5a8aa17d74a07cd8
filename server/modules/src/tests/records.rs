//! The store's records of streams: a client gets no number that would be lost with its node.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use async_trait::async_trait;
use tokio::sync::{Mutex, Notify};
use tokio::time::timeout;

use althing_cluster::routes::BindIndex;
use althing_engine::core::context::NodeContext;
use althing_engine::session::stream::acknowledgements::ReceivedStanzas;
use althing_engine::session::stream::records;
use althing_proto::jid::FullJid;
use althing_proto::stream::management::Count;
use althing_storage::{Answer, Command, GetStream, Query, Reply, StorageBackend, StorageError, StreamRecord};

/// The hash of the stream's id.
const HASH: [u8; 32] = [7; 32];

/// Longer than the store ever takes.
const TEST_TIMEOUT: Duration = Duration::from_mins(2);

/// A store that refuses the next changes, as if it had no leader, and executes none while `held` is locked.
struct Late {
    inner: Arc<dyn StorageBackend>,
    refuses: Arc<AtomicUsize>,
    held: Arc<Mutex<()>>,
    /// Releases the unhurried changes, which wait for the next ordinary one however long that takes.
    commits: Notify,
    /// Notified when an unhurried change begins to wait.
    deferred: Arc<Notify>,
}

#[async_trait]
impl StorageBackend for Late {
    async fn run(&self, command: Command) -> Result<Reply, StorageError> {
        self.commits.notify_waiters();
        if matches!(command, Command::ChangeStreams(_)) {
            let _held = self.held.lock().await;
            // The lock makes both steps atomic.
            if self.refuses.load(Ordering::SeqCst) > 0 {
                self.refuses.fetch_sub(1, Ordering::SeqCst);
                return Err(StorageError::Unavailable { why: "it has no leader".to_owned() });
            }
        }
        self.inner.run(command).await
    }

    async fn run_unhurried(&self, command: Command) -> Result<Reply, StorageError> {
        let commit = self.commits.notified();
        self.deferred.notify_one();
        commit.await;
        self.run(command).await
    }

    async fn ask(&self, query: Query) -> Result<Answer, StorageError> {
        self.inner.ask(query).await
    }
}

/// A stream on a node with such a store.
struct Stream {
    node: Arc<NodeContext>,
    jid: FullJid,
    bind: BindIndex,
    received: Arc<ReceivedStanzas>,
    /// How many changes of streams the store will refuse.
    refuses: Arc<AtomicUsize>,
    /// While this is locked, the store executes no changes of streams.
    held: Arc<Mutex<()>>,
    /// Notified when a change begins to wait for the next commit.
    deferred: Arc<Notify>,
    /// Wakes the stream's writer.
    writer: Arc<Notify>,
}

impl Stream {
    /// A stream for which the store has to create a record, while it refuses this number of changes.
    async fn recorded(refuses: usize) -> Self {
        let mut node = crate::testing::context();
        let inner = Arc::clone(&node.storage.backend);
        let (refuses, held) = (Arc::new(AtomicUsize::new(refuses)), Arc::default());
        let deferred = Arc::default();
        node.storage.backend = Arc::new(Late {
            inner,
            refuses: Arc::clone(&refuses),
            held: Arc::clone(&held),
            commits: Notify::new(),
            deferred: Arc::clone(&deferred),
        });
        let node = Arc::new(node);
        let jid = FullJid::new("a@localhost/r").unwrap();
        node.has_account(&jid.to_bare()).await;
        let bind = node.routes.bind(&jid).await.unwrap().index;
        let writer = Arc::default();
        let received = ReceivedStanzas::new(Count(0), Arc::clone(&writer));
        received.record(&node, records::key(&jid, HASH), bind, 60);
        Stream { node, jid, bind, received, refuses, held, deferred, writer }
    }

    /// A stream with a record in the store.
    async fn known() -> Self {
        let stream = Stream::recorded(0).await;
        timeout(TEST_TIMEOUT, stream.received.all_recorded()).await.expect("the record is made");
        stream
    }

    /// A stream on a busy node, whose client has asked for the acknowledgement of its first stanza. The write is waiting.
    async fn deferring() -> Self {
        let mut stream = Stream::known().await;
        // A quiet node writes immediately, so new streams ask until it is busy.
        loop {
            drop(stream.received.begin());
            assert_eq!(stream.received.answer_request(), Count(0));
            tokio::select! {
                () = stream.deferred.notified() => return stream,
                () = stream.writer.notified() => {}
            }

            stream.writer = Arc::default();
            stream.received = ReceivedStanzas::new(Count(0), Arc::clone(&stream.writer));
            let key = records::key(&stream.jid, stream.node.random().unwrap());
            stream.received.record(&stream.node, key, stream.bind, 60);
        }
    }

    /// Waits for the next acknowledgement, which must be stored.
    async fn acknowledgement(&self) -> Count {
        loop {
            if let Some(count) = self.received.take_due() {
                assert!(self.stored().await.unwrap().handled.since(count).is_some());
                return count;
            }
            timeout(TEST_TIMEOUT, self.writer.notified()).await.expect("an acknowledgement is due");
        }
    }

    async fn stored(&self) -> Option<StreamRecord> {
        self.node.storage.ask(GetStream { jid: self.jid.clone() }).await.unwrap()
    }
}

/// R1, R2: a client gets only numbers that are in the store, which has them even if the node is lost. If it asks, it gets the
/// stored number at once, and the rest as soon as it is stored.
#[tokio::test]
async fn r1_r2_a_client_is_told_no_more_than_the_store_has() {
    let stream = Stream::known().await;
    let received = &stream.received;
    let holds = stream.held.lock().await;
    drop(received.begin());
    drop(received.begin());
    assert_eq!(
        (received.handled(), received.answer_request(), received.take_due()),
        (Count(2), Count(0), None)
    );
    drop(received.begin());
    assert_eq!(received.take_due(), None);
    drop(holds);
    timeout(TEST_TIMEOUT, stream.writer.notified()).await.expect("it is told");
    let told = received.take_due().unwrap();
    assert!([Count(2), Count(3)].contains(&told), "{told:?}");
    let record = stream.stored().await.unwrap();
    assert!(record.handled.since(told).is_some(), "{told:?} was told, {:?} is stored", record.handled);
}

/// R2: a number that the store refuses is written later. The client gets it then.
#[tokio::test]
async fn r2_what_the_store_refuses_is_told_later() {
    let stream = Stream::known().await;
    let received = &stream.received;
    stream.refuses.store(1, Ordering::SeqCst);
    drop(received.begin());
    assert_eq!(received.answer_request(), Count(0));
    timeout(TEST_TIMEOUT, stream.writer.notified()).await.expect("it is told");
    assert_eq!(received.take_due(), Some(Count(1)));
    assert_eq!(stream.refuses.load(Ordering::SeqCst), 0);
    assert_eq!(stream.stored().await.unwrap().handled, Count(1));
}

#[tokio::test]
async fn a_busy_node_acknowledges_with_its_next_commit_even_if_the_write_fails_once() {
    for failures in [0, 1] {
        let stream = Stream::deferring().await;
        assert_eq!(stream.received.take_due(), None);

        stream.refuses.store(failures, Ordering::SeqCst);
        stream.node.storage.hurry().await;
        assert_eq!(stream.acknowledgement().await, Count(1));
    }
}

#[tokio::test]
async fn a_resumption_does_not_wait_for_the_next_commit() {
    let stream = Stream::deferring().await;
    timeout(TEST_TIMEOUT, stream.received.all_recorded()).await.expect("the write is hurried");
    assert_eq!(stream.acknowledgement().await, Count(1));
}

#[tokio::test(start_paused = true)]
async fn a_client_that_waits_for_each_acknowledgement_is_delayed_only_once() {
    let stream = Stream::deferring().await;
    stream.node.storage.hurry().await;
    assert_eq!(stream.acknowledgement().await, Count(1));

    for number in 2..50 {
        drop(stream.received.begin());
        stream.received.answer_request();
        assert_eq!(stream.acknowledgement().await, Count(number));
    }
}

/// R1: while the store has no record of a stream, nothing is acknowledged. The record is created as soon as that is possible.
#[tokio::test]
async fn r1_nothing_is_told_of_a_stream_that_the_store_does_not_know() {
    let stream = Stream::recorded(2).await;
    let received = &stream.received;
    for _ in 0..3 {
        drop(received.begin());
    }
    assert_eq!(
        (received.handled(), received.answer_request(), received.take_due()),
        (Count(3), Count(0), None)
    );
    timeout(TEST_TIMEOUT, stream.writer.notified()).await.expect("nothing is told");
    assert_eq!(received.take_due(), Some(Count(3)));
    let record = stream.stored().await.unwrap();
    assert_eq!((record.bind, record.handled), (stream.bind, Count(3)));
}

/// R1: if the store has no record of its stream, a client sends everything again. So an unavailable store must be an error.
#[tokio::test]
async fn r1_a_store_that_does_not_answer_does_not_say_that_nothing_is_known() {
    let stream = Stream::known().await;
    let other = [8; 32];
    assert_eq!(records::close(&stream.node, &stream.jid, &other).await, Ok(None));
    stream.refuses.store(1, Ordering::SeqCst);
    assert!(records::close(&stream.node, &stream.jid, &other).await.is_err());
}
