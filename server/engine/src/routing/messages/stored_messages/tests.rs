//! Tests with a store that is unavailable for some time.

use std::rc::Rc;
use std::sync::atomic::{AtomicU32, Ordering};

use async_trait::async_trait;
use futures_util::future::join;
use tokio::time::timeout;

use althing_base::config::HostMessages;
use althing_base::metrics::Waiting;
use althing_base::rules::own_xml::read_stanza;
use althing_cluster::lease::{Lease, LeaseTimes, boot_time};
use althing_cluster::routes::BindIndex;
use althing_proto::jid::FullJid;
use althing_proto::stream::management::Count;
use althing_proto::stream::{Framing, SessionFeatures};
use althing_storage as storage;
use althing_storage::{
    Answer, ArchiveQuery, Command, GetInboxSummary, GetStream, ReadArchive, Reply, StorageBackend, StreamKey,
};

use super::*;
use crate::core::effect::Effect;
use crate::routing::messages::turns::Sender;
use crate::routing::{Next, rooms, route};
use crate::session::bind::bind;
use crate::session::outbox::Outbox;
use crate::session::pressure::Pressure;
use crate::session::state::SessionState;
use crate::session::stream::acknowledgements::ReceivedStanzas;

/// A store that is unavailable for the first messages.
struct Failing {
    store: Arc<dyn StorageBackend>,
    failures: AtomicU32,
    /// How many changes of stream records fail.
    forgetful: AtomicU32,
}

fn fails(times: &AtomicU32) -> Result<(), StorageError> {
    let mut left = times.load(Ordering::Relaxed);
    while left > 0 {
        match times.compare_exchange(left, left - 1, Ordering::Relaxed, Ordering::Relaxed) {
            Ok(_) => return Err(StorageError::Unavailable { why: "it fails".to_owned() }),
            Err(current) => left = current,
        }
    }
    Ok(())
}

impl Failing {
    fn node(failures: u32) -> Arc<NodeContext> {
        Failing::forgetful_node(failures).0
    }

    fn forgetful_node(failures: u32) -> (Arc<NodeContext>, Arc<Failing>) {
        let mut node = crate::testing::context();
        let (store, [failures, forgetful]) =
            (Arc::clone(&node.storage.backend), [failures, 0].map(AtomicU32::new));
        let failing = Arc::new(Failing { store, failures, forgetful });
        node.storage.backend = failing.clone();
        (Arc::new(node), failing)
    }
}

#[async_trait]
impl StorageBackend for Failing {
    async fn run(&self, command: Command) -> Result<Reply, StorageError> {
        match command.innermost() {
            Command::StoreMessage(_) | Command::StoreStreamMessage(_) | Command::StoreOfflineMessage(_) => {
                fails(&self.failures)?
            }
            Command::ChangeStreams(_) => fails(&self.forgetful)?,
            _ => {}
        }
        self.store.run(command).await
    }

    async fn ask(&self, query: storage::Query) -> Result<Answer, StorageError> {
        self.store.ask(query).await
    }
}

/// A message from `jid` to `account`, which was received as the stanza that `own` guards.
async fn message(
    node: &Arc<NodeContext>,
    jid: &FullJid,
    account: &BareJid,
    own: &AckGuard,
) -> PreparedMessage {
    let xml = format!(
        "<message xmlns='jabber:client' from='{jid}' to='{account}' type='chat'><body>x</body></message>"
    );
    let stanza = Stanza::parse(xml.parse().unwrap()).unwrap();
    let permit = node.routing().permits.next(None).await.unwrap();
    PreparedMessage::new(node, &stanza, policy_of(&stanza), Some(account.clone()), (Some(own), permit))
}

/// Begins to store a message from `jid` to `account`, sent over a stream that has a record in the store.
async fn keep_one(node: &Arc<NodeContext>, jid: &FullJid, account: &BareJid) -> Arc<ReceivedStanzas> {
    for user in [&jid.to_bare(), account] {
        node.has_account(user).await;
    }
    let received = ReceivedStanzas::new(Count(0), Arc::default());
    let key = StreamKey { jid: jid.clone(), hash: [7; 32] };
    received.record(node, key, BindIndex(1), 60);
    let own = received.begin();
    own.mark_last(true);
    let plan = message(node, jid, account, &own).await;
    plan.store(node, &[], Some(own.clone()), Origin::Elsewhere);
    received
}

/// R1, R7: if the store is unavailable for a moment, the message does not return to its sender. It is acknowledged after the
/// commit, which also records it as handled.
#[tokio::test]
async fn r1_r7_what_cannot_be_kept_now_is_tried_again() {
    let node = Failing::node(2);
    let jid = FullJid::new("a@localhost/x").unwrap();
    let account = BareJid::new("b@localhost").unwrap();
    let received = keep_one(&node, &jid, &account).await;
    assert_eq!(received.handled(), Count(0));
    timeout(Duration::from_secs(120), received.all_handled()).await.unwrap();
    assert_eq!(node.storage.ask(GetInboxSummary { user: account.clone() }).await.unwrap().messages, 1);
    let record = node.storage.ask(GetStream { jid: jid.clone() }).await.unwrap().unwrap();
    assert_eq!(record.handled, Count(1));
}

/// If the node loses its lease in the meantime, it sends no error and no acknowledgement. The client sends the message again on
/// another stream, and an error about the first attempt would be wrong.
#[tokio::test]
async fn r1_a_node_without_a_lease_sends_nothing_back() {
    let second = Duration::from_secs(1);
    let times = LeaseTimes { suspend: 600 * second, close: 1_200 * second, down: 1_800 * second };
    let lease = Lease::new(times);
    lease.begin_anew();
    lease.grant(boot_time(), 600 * second);
    let mut node = Arc::into_inner(Failing::node(u32::MAX)).unwrap();
    node.lease = lease.clone();
    let node = Arc::new(node);
    let jid = FullJid::new("a@localhost/x").unwrap();
    let received = keep_one(&node, &jid, &BareJid::new("b@localhost").unwrap()).await;
    lease.lose();
    // The task that stores the message holds a reference until it ends.
    let done = async {
        while Arc::strong_count(&received) > 1 {
            tokio::task::yield_now().await;
        }
    };
    timeout(Duration::from_secs(120), done).await.unwrap();
    assert_eq!(received.handled(), Count(0));
}

/// R1: the store refuses the first of two messages. Until the sender has received the error, neither counts as handled: if the
/// node fails before, the sender sends both again.
#[tokio::test]
async fn r1_no_number_covers_a_message_that_was_refused_before_its_sender_was_told() {
    let node = Arc::new(crate::testing::context());
    let jid = FullJid::new("a@localhost/x").unwrap();
    let [full, other] = ["b@localhost", "c@localhost"].map(|jid| BareJid::new(jid).unwrap());
    for user in [&jid.to_bare(), &full, &other] {
        node.has_account(user).await;
    }
    let received = ReceivedStanzas::new(Count(0), Arc::default());
    received.record(&node, StreamKey { jid: jid.clone(), hash: [7; 32] }, BindIndex(1), 60);
    let handled = async || node.storage.ask(GetStream { jid: jid.clone() }).await.unwrap().unwrap().handled;
    for (to, most) in [(&full, 0), (&other, 99)] {
        node.configure(|config| config.offline.messages = most);
        let own = received.begin();
        own.mark_last(true);
        message(&node, &jid, to, &own).await.store(&node, &[], Some(own.clone()), Origin::Elsewhere);
    }
    assert_eq!(handled().await, Count(0));
    assert_eq!(node.storage.ask(GetInboxSummary { user: other.clone() }).await.unwrap().messages, 1);
    timeout(Duration::from_secs(120), received.all_handled()).await.unwrap();
    // The next message also records the refused one as handled, because the sender has received the error.
    let own = received.begin();
    own.mark_last(true);
    message(&node, &jid, &other, &own).await.store(&node, &[], Some(own.clone()), Origin::Elsewhere);
    assert_eq!(handled().await, Count(3));
    let counted =
        [StoreResult::Stored, StoreResult::Refused].map(|what| node.metrics.stored_messages.count(what));
    assert!(counted[0].0 >= 1 && counted[0].0 == counted[0].1, "each with its time: {counted:?}");
    assert_eq!(counted[1].0, 1);
}

/// R2: stanzas other than messages are recorded as handled later. If the store fails for a moment, the next change records them.
#[tokio::test]
async fn r2_what_could_not_be_noted_is_noted_later() {
    let (node, failing) = Failing::forgetful_node(0);
    let jid = FullJid::new("a@localhost/x").unwrap();
    node.has_account(&jid.to_bare()).await;
    let received = ReceivedStanzas::new(Count(0), Arc::default());
    received.record(&node, StreamKey { jid: jid.clone(), hash: [7; 32] }, BindIndex(1), 60);
    drop(received.begin());
    failing.forgetful.store(1, Ordering::Relaxed);
    assert!(node.records.flush(&node).await.is_err());
    assert_eq!(node.storage.ask(GetStream { jid: jid.clone() }).await.unwrap().unwrap().handled, Count(0));
    node.records.flush(&node).await.unwrap();
    assert_eq!(node.storage.ask(GetStream { jid: jid.clone() }).await.unwrap().unwrap().handled, Count(1));
}

/// An acknowledgement waits for the commit if the receiver's domain has the durability `commit`, or if the sender's has it and
/// the sender's archive stores the message. Otherwise it does not wait.
#[tokio::test]
async fn r1_an_acknowledgement_waits_where_one_of_the_owners_is_of_a_host_that_commits() {
    for (from, to, archives, waits) in [
        ("a@localhost/x", "b@localhost", true, true),
        ("a@localhost/x", "b@quick.localhost", true, true),
        ("a@quick.localhost/x", "b@localhost", true, true),
        ("a@quick.localhost/x", "b@quick.localhost", true, false),
        ("a@localhost/x", "b@quick.localhost", false, false),
        ("a@elsewhere/x", "b@quick.localhost", true, false),
    ] {
        let (node, failing) = Failing::forgetful_node(u32::MAX);
        node.configure(|config| {
            config.xmpp.domains.push("quick.localhost".to_owned());
            let quick = HostMessages { domain: "quick.localhost".to_owned(), durability: Durability::Memory };
            config.messages.hosts.push(quick);
            config.archive.enabled = archives;
        });
        let jid = FullJid::new(from).unwrap();
        let account = BareJid::new(to).unwrap();
        let received = keep_one(&node, &jid, &account).await;
        let stored = async || {
            let query = ArchiveQuery { limit: 9, ..ArchiveQuery::default() };
            node.storage
                .ask(ReadArchive { user: account.clone(), query })
                .await
                .unwrap()
                .unwrap()
                .messages
                .len()
        };
        if !waits {
            // The store still fails at this moment.
            timeout(Duration::from_secs(120), received.all_handled()).await.unwrap();
            failing.failures.store(0, Ordering::Relaxed);
            let kept = async {
                while archives && stored().await == 0 {
                    tokio::task::yield_now().await;
                }
            };
            timeout(Duration::from_secs(120), kept).await.unwrap();
            continue;
        }
        assert_eq!(received.handled(), Count(0), "{from} to {to}");
        failing.failures.store(2, Ordering::Relaxed);
        timeout(Duration::from_secs(120), received.all_handled()).await.unwrap();
        assert_eq!(stored().await, 1, "{from} to {to}");
    }
}

fn session(jid: &str, index: u64) -> SessionState {
    SessionState::new(FullJid::new(jid).unwrap(), BindIndex(index), 0, Vec::new())
}

/// Routes a chat message of this session to b@localhost.
fn chat(node: &Arc<NodeContext>, from: &SessionState, id: &str) -> Next {
    let attributes = format!("from='{}' to='b@localhost' type='chat' id='{id}'", from.jid());
    let xml = format!("<message xmlns='jabber:client' {attributes}><body>x</body></message>");
    route(node, Stanza::parse(xml.parse().unwrap()).unwrap(), Origin::Client(from))
}

/// Waits as the session does before its next stanza.
async fn complete(node: &Arc<NodeContext>, from: &SessionState, mut next: Next) {
    while let Some(effect) = next.resolve().await.pop() {
        let Effect::Route(stanza) = effect else { panic!("{effect:?}") };
        assert_eq!(stanza.kind(), Kind::Message(MessageType::Chat));
        next = route(node, stanza, Origin::Client(from));
    }
}

/// The ids of the messages that b@localhost has, once those of `sender` are stored.
async fn archived_ids(node: &NodeContext, sender: &SessionState) -> Vec<String> {
    node.routing().in_flight.wait_until_clear(Some(&sender.jid().clone().into()), None).await;
    let (user, query) =
        (BareJid::new("b@localhost").unwrap(), ArchiveQuery { limit: 250, ..ArchiveQuery::default() });
    let page = node.storage.ask(ReadArchive { user, query }).await.unwrap().unwrap();
    page.messages.iter().map(|message| read_stanza(&message.xml).unwrap().id().unwrap().to_owned()).collect()
}

#[actix_rt::test]
async fn a_quiet_user_overtakes_a_flood() {
    let (node, busy, quiet) = (Failing::node(0), session("a@localhost/x", 1), session("c@localhost/x", 2));
    node.has_account(&BareJid::new("b@localhost").unwrap()).await;
    let flood = async {
        for number in 0..200 {
            complete(&node, &busy, chat(&node, &busy, &number.to_string())).await;
        }
    };
    let one = async { assert!(matches!(chat(&node, &quiet, "quiet"), Next::Effects(_))) };
    join(flood, one).await;
    let ids = archived_ids(&node, &busy).await;
    assert_eq!(ids.len(), 201);
    assert!(ids[..100].contains(&"quiet".to_owned()), "{ids:?}");
}

#[actix_rt::test]
async fn a_message_that_waits_for_its_turn_does_not_overtake_retries() {
    let ((node, store), busy) = (Failing::forgetful_node(u32::MAX), session("a@localhost/x", 1));
    node.has_account(&BareJid::new("b@localhost").unwrap()).await;
    let sent: Vec<_> = (0..200).map(|number| number.to_string()).collect();
    for id in &sent {
        let next = chat(&node, &busy, id);
        if matches!(next, Next::Wait(_)) {
            store.failures.store(0, Ordering::Relaxed);
        }
        complete(&node, &busy, next).await;
    }
    assert_eq!(archived_ids(&node, &busy).await, sent);
}

/// If the wait ended early, the stream would ask again in a busy loop.
#[actix_rt::test]
async fn a_message_waits_for_the_retry_of_one_to_another_recipient() {
    let (node, sender) = (Failing::node(0), session("a@localhost/x", 1));
    node.has_account(&BareJid::new("b@localhost").unwrap()).await;
    let other = BareJid::new("c@localhost").unwrap();
    let retried = node.routing().in_flight.start(Some(&sender.jid().clone().into()), Some(other));
    retried.mark_retrying();
    let Next::Wait(mut routed) = chat(&node, &sender, "later") else { panic!("it overtakes the retry") };
    assert!(futures_util::FutureExt::now_or_never(&mut routed).is_none());
    drop(retried);
    assert!(routed.await.is_empty());
    assert_eq!(archived_ids(&node, &sender).await, ["later"]);
}

#[actix_rt::test]
async fn in_an_outage_a_long_burst_fails_after_one_timeout() {
    let ((node, store), busy) = (Failing::forgetful_node(u32::MAX), session("a@localhost/x", 1));
    node.has_account(&BareJid::new("b@localhost").unwrap()).await;
    tokio::time::pause();
    let start = Instant::now();
    for number in 0..500 {
        complete(&node, &busy, chat(&node, &busy, &number.to_string())).await;
    }
    assert!(archived_ids(&node, &busy).await.is_empty());
    assert_eq!(node.metrics.stored_messages.count(StoreResult::Refused).0, 500);
    assert!(
        (STORE_RETRY_TIMEOUT..2 * STORE_RETRY_TIMEOUT).contains(&start.elapsed()),
        "{:?}",
        start.elapsed()
    );

    tokio::time::advance(Duration::from_secs(2)).await;
    store.failures.store(3, Ordering::Relaxed);
    complete(&node, &busy, chat(&node, &busy, "later")).await;
    assert_eq!(archived_ids(&node, &busy).await, ["later"]);
}

#[actix_rt::test]
async fn a_private_message_in_a_room_does_not_wait_for_other_sessions_of_its_account() {
    let mut node = crate::testing::context();
    node.add_state(rooms::ClientRates::default());
    node.add_state(rooms::requests::RoomQueues::default());
    let (node, phone) = (Arc::new(node), session("a@localhost/phone", 1));
    node.has_account(phone.account()).await;
    let desk = althing_proto::jid::parse("a@localhost/desk").unwrap();
    let _flood: Vec<_> =
        std::iter::from_fn(|| node.routing().turns.take(Sender::Account(&desk), 100).ok()).collect();
    let addresses = "from='a@localhost/phone' to='room@conference.localhost/b'";
    let xml = format!("<message xmlns='jabber:client' {addresses} type='chat'><body>x</body></message>");
    let next = route(&node, Stanza::parse(xml.parse().unwrap()).unwrap(), Origin::Client(&phone));
    assert!(matches!(next, Next::Effects(effects) if effects.is_empty()));
    assert!(node.routing().in_flight.contains(Some(&phone.jid().clone().into()), None));
}

/// A chat from a@localhost/x to a connected session of b@localhost.
struct LiveChat {
    node: Arc<NodeContext>,
    outbox: Rc<Outbox>,
    receivers: Vec<Receiver>,
}

impl LiveChat {
    async fn new() -> Self {
        let node = Arc::new(crate::testing::context());
        node.stream_secret.get_or_init(|| [7; 32]);
        let jid = FullJid::new("b@localhost/r").unwrap();
        let account = jid.to_bare();
        node.has_account(&account).await;
        node.has_account(&BareJid::new("a@localhost").unwrap()).await;

        let pressure = Arc::new(Pressure::new(1_000_000));
        let outbox = Rc::new(Outbox::new(1_000_000, pressure, Framing::Tcp, Waiting::for_tests()));
        let resource = jid.resource().to_owned();
        bind(&node, &account, &resource, &outbox, None, SessionFeatures::default()).await.unwrap();
        let receivers = Receiver::each_of_account(&node, &account).collect();
        LiveChat { node, outbox, receivers }
    }

    /// The chat, as if the server had received it `age` ago.
    async fn prepare(&self, age: Duration) -> PreparedMessage {
        let xml = "<message xmlns='jabber:client' from='a@localhost/x' to='b@localhost/r' type='chat'>\
                   <body>x</body><origin-id xmlns='urn:xmpp:sid:0' id='o'/></message>";
        let stanza = Stanza::parse(xml.parse().unwrap()).unwrap();
        let account = BareJid::new("b@localhost").ok();
        let permit = self.node.routing().permits.next(None).await.unwrap();
        let mut chat = PreparedMessage::new(&self.node, &stanza, policy_of(&stanza), account, (None, permit));
        chat.stamp = Timestamp::from_millis(chat.stamp.as_millis() - u64::try_from(age.as_millis()).unwrap());
        chat
    }

    async fn assert_arrives_with(&self, stamp: Timestamp) {
        let mut text = String::new();
        while !text.contains("</message>") {
            let mut bytes = Vec::new();
            assert!(timeout(Duration::from_secs(120), self.outbox.take(&mut bytes)).await.unwrap(), "{text}");
            text.push_str(str::from_utf8(&bytes).unwrap());
        }
        assert!(text.contains("<delay ") && text.contains(&stamp.to_xep0082()), "{text}");
    }
}

/// XEP-0203. A commit takes seconds while the store elects a leader.
#[actix_rt::test]
async fn a_chat_arrives_with_a_timestamp_after_a_slow_commit() {
    let live = LiveChat::new().await;
    let chat = live.prepare(Duration::from_secs(10)).await;
    let stamp = chat.stamp;
    chat.store(&live.node, &live.receivers, None, Origin::Elsewhere);
    live.assert_arrives_with(stamp).await;
}

/// XEP-0203. The sender's node has failed between the commit and the notification.
#[actix_rt::test]
async fn a_resent_chat_arrives_with_the_timestamp_of_its_first_attempt() {
    let live = LiveChat::new().await;
    let first = live.prepare(Duration::from_secs(10)).await;
    let command = first.message(&live.node, &recipients(&live.node, &live.receivers));
    live.node.storage.store_message(command).await.unwrap();

    live.prepare(Duration::ZERO).await.store(&live.node, &live.receivers, None, Origin::Elsewhere);
    live.assert_arrives_with(first.stamp).await;
}
