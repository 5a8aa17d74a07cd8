//! A node is cut off while it stores messages. Each message arrives once, because the client learns which ones the store has.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use async_trait::async_trait;
use futures_util::future::join;
use tokio::sync::{Mutex, MutexGuard};

use althing_cluster::lease::{Lease, LeaseTimes, boot_time};
use althing_cluster::node_id::Incarnation;
use althing_cluster::routes::command::NodeDown;
use althing_proto::stream::ResumeError;
use althing_storage::{Answer, Command, GetStream, Query, Reply, Storage, StorageBackend, StorageError};

use super::LONG;
use super::log::Log;
use super::support::{Client, Node, cluster_with, message};

const PRIVATE_XML: &str =
    "<iq type='set' id='x'><query xmlns='jabber:iq:private'><note xmlns='urn:example'>x</note></query></iq>";

/// Delays the changes of one node, or their replies, while a test holds the respective lock.
#[derive(Default)]
pub(crate) struct Delays {
    records: Mutex<()>,
    record_replies: Mutex<()>,
    message_replies: Mutex<()>,
    private_xml: Mutex<()>,
    pub(crate) claims: Mutex<()>,
    /// How many claims of pending messages were submitted.
    pub(crate) claim_count: AtomicUsize,
    /// Whether the next query for the last number of an account fails.
    fails_last_number: AtomicBool,
    /// Whether the next query of any type fails.
    pub(crate) fails_query: AtomicBool,
    /// If set, the result of the next message is unknown, and its repetition fails. The value says whether it is stored.
    unknown_result: parking_lot::Mutex<Option<bool>>,
    refuses_messages: AtomicBool,
}

impl Delays {
    /// Applies the returned delays to `storage` from now on.
    pub(crate) fn add_to(storage: &mut Storage) -> Arc<Delays> {
        let (backend, delays) = (Arc::clone(&storage.backend), Arc::default());
        storage.backend = Arc::new(DelayedStore { backend, delays: Arc::clone(&delays) });
        delays
    }
}

struct DelayedStore {
    backend: Arc<dyn StorageBackend>,
    delays: Arc<Delays>,
}

#[async_trait]
impl StorageBackend for DelayedStore {
    async fn run(&self, command: Command) -> Result<Reply, StorageError> {
        if matches!(
            command.innermost(),
            Command::StoreMessage(_) | Command::StoreStreamMessage(_) | Command::StoreOfflineMessage(_)
        ) {
            if self.delays.refuses_messages.load(Ordering::SeqCst) {
                return Err(StorageError::NoRoomInGroup);
            }
            let unknown_result = self.delays.unknown_result.lock().take();
            if let Some(is_stored) = unknown_result {
                self.delays.refuses_messages.store(true, Ordering::SeqCst);
                if is_stored {
                    self.backend.run(command).await?;
                }
                return Err(StorageError::Unknown);
            }
        }
        let (before, after) = match command.innermost() {
            Command::ChangeStreams(_) => (Some(&self.delays.records), Some(&self.delays.record_replies)),
            Command::StoreStreamMessage(_)
            | Command::StoreOfflineMessage(althing_storage::StoreOfflineMessage {
                handled: Some(_), ..
            }) => (None, Some(&self.delays.message_replies)),
            Command::PutPrivateWithQuota(_) => (Some(&self.delays.private_xml), None),
            Command::ClaimFromEnded(_) => {
                self.delays.claim_count.fetch_add(1, Ordering::SeqCst);
                (Some(&self.delays.claims), None)
            }
            _ => (None, None),
        };
        if let Some(delay) = before {
            drop(delay.lock().await);
        }
        let reply = self.backend.run(command).await;
        if let Some(delay) = after {
            drop(delay.lock().await);
        }
        reply
    }

    async fn ask(&self, query: Query) -> Result<Answer, StorageError> {
        if matches!(query, Query::GetMailboxes(_))
            && self.delays.fails_last_number.swap(false, Ordering::SeqCst)
        {
            return Err(StorageError::Busy);
        }
        if self.delays.fails_query.swap(false, Ordering::SeqCst) {
            return Err(StorageError::Busy);
        }
        self.backend.ask(query).await
    }
}

/// Bob is on the first node. Alice is on the second, which will be cut off.
struct Fixture {
    log: Arc<Log>,
    nodes: Vec<Node>,
    alice: Client,
    bob: Client,
}

impl Fixture {
    /// Also returns the delays of Alice's node.
    async fn new() -> (Fixture, Arc<Delays>) {
        let lease = Lease::new(LeaseTimes { suspend: 10 * LONG, close: 20 * LONG, down: 30 * LONG });
        lease.begin_anew();
        lease.grant(boot_time(), 10 * LONG);
        let (log, nodes) =
            cluster_with(2, |number| if number == 2 { lease.clone() } else { Lease::always() }).await;
        let (bob, alice) = (nodes[0].bind("b", "r").await, nodes[1].bind("a", "r").await);
        bob.send("<presence id='p'/>").await;
        let delays = Arc::clone(&nodes[1].delays);
        (Fixture { log, nodes, alice, bob }, delays)
    }

    async fn send(&self, number: usize) {
        self.alice.send(&message("b@localhost", "chat", number)).await;
    }

    /// Sends a message, and ends a delay when the session has seen the message.
    async fn send_and_release(&self, number: usize, delay: MutexGuard<'_, ()>) {
        let released = async {
            self.alice.session.caught_up().await;
            self.release(delay).await;
        };
        join(self.send(number), released).await;
    }

    /// Ends a delay, and waits until Alice's node has processed what was delayed.
    async fn release(&self, delay: MutexGuard<'_, ()>) {
        let lock = MutexGuard::mutex(&delay);
        drop(delay);
        // The lock is fair, and the node's runtime has one thread.
        drop(lock.lock().await);
        self.nodes[1].context.runtime.spawn(async {}).await.unwrap();
    }

    fn cut_off(&mut self) {
        self.nodes[1].stop();
        self.log.append(None, NodeDown { node: self.nodes[1].context.node_id, incarnation: Incarnation(1) });
    }

    /// Alice fails to resume her stream. She repeats the messages that were not handled, up to `last`, and sends one more. The
    /// number of a message is that of its stanza. Returns all that Bob has received.
    async fn repeat_unhandled(&mut self, stream: &str, first: usize, last: usize) -> Vec<usize> {
        self.cut_off();
        let Err(ResumeError::Unknown { handled: Some(handled) }) = self.nodes[0].resume("a", stream, 0).await
        else {
            panic!("the stream has no record");
        };
        self.alice = self.nodes[0].bind("a", "r").await;
        for number in first.max(handled.0 as usize + 1)..=last + 1 {
            self.send(number).await;
        }
        self.bob.until(&format!("id='n{}'", last + 1), 1).await;
        self.bob.ids()
    }
}

#[actix_rt::test]
async fn a_repeat_after_a_failed_resumption_has_only_messages_that_were_not_stored() {
    let (mut fixture, delays) = Fixture::new().await;
    let stream = fixture.alice.enable(200).await;
    fixture.send(1).await;
    let _lost = delays.message_replies.lock().await;
    fixture.send(2).await;
    // The third message has not reached the node.
    assert_eq!(fixture.repeat_unhandled(&stream, 1, 3).await, [1, 2, 3, 4]);
}

#[actix_rt::test]
async fn a_message_arrives_once_if_the_record_of_its_stream_is_stored_late() {
    let (mut fixture, delays) = Fixture::new().await;
    let (late, _lost) = (delays.records.lock().await, delays.message_replies.lock().await);
    let stream = fixture.alice.enable(200).await;
    fixture.send_and_release(1, late).await;
    assert_eq!(fixture.repeat_unhandled(&stream, 1, 1).await, [1, 2]);
}

#[actix_rt::test]
async fn a_message_arrives_once_if_the_record_of_its_stream_is_confirmed_late() {
    let (mut fixture, delays) = Fixture::new().await;
    let (late, _lost) = (delays.record_replies.lock().await, delays.message_replies.lock().await);
    let stream = fixture.alice.enable(200).await;
    fixture.send_and_release(1, late).await;
    fixture.send(2).await;
    assert_eq!(fixture.repeat_unhandled(&stream, 1, 2).await, [1, 2, 3]);
}

#[actix_rt::test]
async fn a_message_behind_a_background_job_arrives_once() {
    let (mut fixture, delays) = Fixture::new().await;
    let (late, _lost) = (delays.private_xml.lock().await, delays.message_replies.lock().await);
    let stream = fixture.alice.enable(200).await;
    fixture.alice.send(PRIVATE_XML).await;
    fixture.send_and_release(2, late).await;
    assert_eq!(fixture.repeat_unhandled(&stream, 2, 2).await, [2, 3]);
}

#[actix_rt::test]
async fn messages_pass_a_background_job_that_does_not_end() {
    const COUNT: usize = 200;
    let (mut fixture, delays) = Fixture::new().await;
    let _stuck = delays.private_xml.lock().await;
    fixture.alice.enable(200).await;
    fixture.alice.send(PRIVATE_XML).await;
    let all = async {
        for number in 0..COUNT {
            fixture.send(number).await;
        }
    };
    tokio::time::timeout(LONG, all).await.expect("only the first message waits");
    fixture.bob.until("</message>", COUNT).await;
}

#[actix_rt::test]
async fn a_node_that_has_lost_its_lease_does_not_replace_the_record_of_the_next_stream() {
    let (mut fixture, delays) = Fixture::new().await;
    let late = delays.records.lock().await;
    fixture.alice.enable(200).await;
    fixture.nodes[1].context.lease.lose();
    fixture
        .log
        .append(None, NodeDown { node: fixture.nodes[1].context.node_id, incarnation: Incarnation(1) });
    let mut next = fixture.nodes[0].bind("a", "r").await;
    next.enable(200).await;
    fixture.release(late).await;
    let record = fixture.nodes[0].context.storage.ask(GetStream { jid: next.session.jid.clone() }).await;
    assert_eq!(record.unwrap().unwrap().bind, next.session.index);
}

/// The sender's node is lost between commit and task, and no later message shows the gap.
#[actix_rt::test]
async fn the_last_message_of_a_burst_arrives_although_its_task_is_lost() {
    let (mut fixture, delays) = Fixture::new().await;
    fixture.alice.enable(200).await;
    for number in 1..20 {
        fixture.send(number).await;
    }
    fixture.bob.until("id='n19'", 1).await;
    let _lost = delays.message_replies.lock().await;
    fixture.send(20).await;
    fixture.cut_off();
    fixture.bob.until("id='n20'", 1).await;
    assert!(fixture.bob.ids().into_iter().eq(1..=20), "{:?}", fixture.bob.ids());
}

/// Without offline messages only its number shows the message, and the store does not tell it at once.
#[actix_rt::test]
async fn a_message_that_is_only_archived_arrives_although_the_senders_node_is_lost_after_the_commit() {
    let (mut fixture, delays) = Fixture::new().await;
    fixture.nodes.iter().for_each(|node| node.context.configure(|config| config.offline.enabled = false));
    fixture.alice.enable(200).await;
    fixture.send(1).await;
    fixture.bob.until("id='n1'", 1).await;
    let _lost = delays.message_replies.lock().await;
    fixture.send(2).await;
    fixture.nodes[0].delays.fails_last_number.store(true, Ordering::SeqCst);
    fixture.cut_off();
    fixture.bob.until("id='n2'", 1).await;
    assert_eq!(fixture.bob.ids(), [1, 2]);
}

#[actix_rt::test]
async fn a_stream_ends_without_a_stanza_error_if_the_result_of_its_message_is_unknown() {
    for is_stored in [true, false] {
        let (mut fixture, delays) = Fixture::new().await;
        let stream = fixture.alice.enable(200).await;
        *delays.unknown_result.lock() = Some(is_stored);
        fixture.send(1).await;
        fixture.alice.until("</stream:stream>", 1).await;
        assert!(!fixture.alice.read.contains("<message"), "{}", fixture.alice.read);
        assert_eq!(fixture.repeat_unhandled(&stream, 1, 1).await, [1, 2]);
    }
}

#[actix_rt::test]
async fn a_message_with_an_unknown_result_arrives_if_it_was_stored() {
    let (mut fixture, delays) = Fixture::new().await;
    fixture.send(1).await;
    fixture.bob.until("id='n1'", 1).await;
    *delays.unknown_result.lock() = Some(true);
    fixture.send(2).await;
    fixture.alice.until("the message may still be delivered", 1).await;
    fixture.bob.until("id='n2'", 1).await;
    assert_eq!(fixture.bob.ids(), [1, 2]);
}
