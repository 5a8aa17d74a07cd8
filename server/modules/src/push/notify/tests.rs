//! Tests of the content of notifications, and of the effects of answers on registrations.

use tokio::sync::{mpsc, oneshot};

use althing_base::config;
use althing_base::rules::push::{Channel, DeviceQueue, Facts, Next, Verdict};
use althing_engine::core::effect::Effect;
use althing_engine::core::own_requests::NoAnswer;
use althing_engine::routing::drive;
use althing_proto::stanza::StanzaCondition;
use althing_proto::stanza_id::StanzaId;
use althing_proto::time::Timestamp;
use althing_storage::{
    GetPrivate, InboxDelivery, InboxQuota, ListPushBuckets, MessageOwner, PushServiceId, PutPrivate,
    PutPrivateWithQuota, RowQuota, StoreMessage,
};

use super::*;
use crate::push::direct::RESPONSE_TIMEOUT;
use crate::push::news::PLACEHOLDER;
use crate::push::owed::{Clock, scan};
use crate::push::registrations::settle;
use crate::push::xmpp::{interpret_answer, summary};
use crate::push::{
    Content, Delivery, Device, PUSH, PluginServices, Registration, provide_services, register_device,
};

/// The pubsub service does not have this node, so it refuses each notification that reaches it.
const KEY: &str = "pubsub.localhost\u{0}n";

fn message() -> Stanza {
    let xml = "<message xmlns='jabber:client' type='chat' from='bob@localhost/r' to='alice@localhost'><body>secret</body></message>";
    Stanza::parse(xml.parse().unwrap()).unwrap()
}

fn news(message: &Stanza) -> News {
    news_of(&alice(), message, RoomFacts::default())
}

async fn registered(node: &NodeContext) -> bool {
    node.storage
        .ask(GetPrivate { user: alice(), namespace: PUSH.to_owned(), key: KEY.to_owned() })
        .await
        .unwrap()
        .is_some()
}

fn alice() -> BareJid {
    BareJid::new("alice@localhost").unwrap()
}

async fn with_registration() -> (Arc<NodeContext>, Vec<u8>) {
    let node = Arc::new(crate::testing::context());
    node.has_account(&alice()).await;
    let row = Registration::default().encode().unwrap();
    let bound = RowQuota { rows: 9, bytes: 9_000 };
    node.storage
        .run(PutPrivateWithQuota {
            row: PutPrivate {
                user: alice(),
                namespace: PUSH.to_owned(),
                key: KEY.to_owned(),
                value: row.clone(),
            },
            bound,
        })
        .await
        .unwrap();
    (node, row)
}

fn error(condition: StanzaCondition) -> Result<Stanza, NoAnswer> {
    let iq = "<iq xmlns='jabber:client' type='set' id='1' from='localhost' to='push.localhost'><x xmlns='y'/></iq>";
    let iq = Stanza::parse(iq.parse().unwrap()).unwrap();
    Err(NoAnswer::Error(iq.error(condition).unwrap()))
}

#[test]
fn a_notification_says_nothing_of_a_message_unless_it_is_to() {
    let message = message();
    let says = |sender, body| {
        let config = config::Push { sender, body, ..config::Push::default() };
        String::from(&summary(&config, 3, &news(&message), true).to_element())
    };
    let plain = says(false, false);
    assert!(
        plain.contains("<value>3</value>") && !plain.contains("bob") && !plain.contains("secret"),
        "{plain}"
    );
    assert!(says(true, false).contains("bob@localhost/r") && !says(true, false).contains("secret"));
    assert!(says(false, true).contains("secret") && !says(false, true).contains("bob"));
}

#[test]
fn a_queued_alert_loses_its_text_to_a_retraction() {
    let xml = "<message xmlns='jabber:client' from='bob@localhost/r'><retract xmlns='urn:xmpp:message-retract:1' id='1'/></message>";
    let (next, has_text) =
        next_after([news(&message()), news(&Stanza::parse(xml.parse().unwrap()).unwrap())]);
    assert!(next.is_alert() && !has_text);
}

/// The notification that an XMPP service gets after these news, and whether it has its text.
fn next_after<const N: usize>(all: [News; N]) -> (News, bool) {
    let (mut collected, now) = (Vec::new(), Instant::now());
    all.into_iter().for_each(|news| collect(&mut collected, news));
    let mut queue = DeviceQueue::new(Channel::Xmpp, now);
    collected.into_iter().for_each(|news| queue.add(news, false, MAX_CONVERSATIONS, now));
    let Next::Examine(candidate) = queue.poll(now) else { panic!("nothing is due") };
    (candidate.notice, queue.decide(Facts::default(), now) == Verdict::Send { has_text: true, settles: true })
}

/// Records an answer to an alert.
async fn record(node: &NodeContext, row: &[u8], answer: Result<Stanza, NoAnswer>) {
    let mut target = Registrations::read(node, &alice()).await.unwrap().into_targets().next().unwrap();
    target.registered.row = row.to_vec();
    target.record_delivery(node, &Notice::generic(Urgency::Alert), &interpret_answer(answer)).await;
}

async fn is_owed(node: &NodeContext) -> bool {
    !node.storage.ask(ListPushBuckets::share(0, 1)).await.unwrap().rows.is_empty()
}

#[tokio::test]
async fn only_an_unknown_node_ends_a_registration_at_once() {
    use StanzaCondition::{BadRequest, Forbidden, ItemNotFound, PolicyViolation, RemoteServerNotFound};
    let (node, row) = with_registration().await;
    for condition in [BadRequest, Forbidden, PolicyViolation, RemoteServerNotFound].repeat(20) {
        record(&node, &row, error(condition)).await;
    }
    record(&node, &row, Err(NoAnswer::TimedOut)).await;
    record(&node, b"an earlier registration", error(ItemNotFound)).await;
    assert!(registered(&node).await && is_owed(&node).await);
    record(&node, &row, error(ItemNotFound)).await;
    assert!(!registered(&node).await && !is_owed(&node).await);
}

/// The message is committed, and its node fails before it does anything else.
#[tokio::test]
async fn a_message_of_a_failed_node_is_notified_from_the_store() {
    let (node, _row) = with_registration().await;
    settle(&node, &alice(), Vec::new()).await.unwrap();
    wait_for_alice(&node).await;
    let at = Timestamp::from_millis;
    scan(&node, Clock { now: at(2), last_loss: at(0) }).await.unwrap();
    assert!(
        !node.state::<Pushes>().queues.is_busy(&alice(), PushServiceId::of(&alice(), KEY))
            && registered(&node).await,
        "its node may still run"
    );
    scan(&node, Clock { now: at(2), last_loss: at(2) }).await.unwrap();
    // The service refuses the notification, which removes the registration.
    let refused = async {
        while registered(&node).await || is_owed(&node).await {
            tokio::task::yield_now().await;
        }
    };
    tokio::time::timeout(RESPONSE_TIMEOUT, refused).await.expect("the service is notified");
}

#[tokio::test]
async fn who_waits_to_be_told_of_is_told_of_once() {
    let (node, _row) = with_registration().await;
    for _ in 0..3 {
        let message = message();
        notify(&node, &WaitingMessage { account: &alice(), resource: None, message: Some(&message) });
    }
    assert_eq!(node.state::<Pushes>().waiting.lock().len(), 1);
    // The service refuses it, but the notification must leave the queue anyway.
    while !node.state::<Pushes>().waiting.lock().is_empty() {
        tokio::task::yield_now().await;
    }
}

#[test]
fn an_alert_stays_one_if_a_receipt_follows_it() {
    let silent = || Notice::generic(Urgency::Silent);
    let (next, has_text) = next_after([silent(), news(&message()), silent()]);
    let form = String::from(&summary(&config::Push::default(), 0, &next, has_text).to_element());
    assert!(form.contains(PLACEHOLDER), "{form}");
}

/// A plug-in's service that passes each notification to the test, as its device and the way to accept it.
struct Service(mpsc::UnboundedSender<(String, oneshot::Sender<()>)>);

impl PluginServices for Service {
    fn has(&self, _: &NodeContext, _: &BareJid, _: &str) -> bool {
        true
    }

    fn deliver<'a>(
        &'a self,
        _: &'a Arc<NodeContext>,
        _: &'a BareJid,
        device: &'a Device,
        _: &'a Content,
    ) -> BoxFuture<'a, Delivery> {
        let (accept, accepted) = oneshot::channel();
        self.0.send((device.token.clone(), accept)).unwrap();
        Box::pin(async {
            accepted.await.map_or_else(Delivery::failed, |()| Delivery::Accepted(String::new()))
        })
    }
}

/// Alice with devices of these names.
struct Phones {
    node: Arc<NodeContext>,
    ids: Vec<PushServiceId>,
    notified: mpsc::UnboundedReceiver<(String, oneshot::Sender<()>)>,
}

impl Phones {
    async fn new(names: &[&str]) -> Self {
        let (node, (sender, notified)) = (Arc::new(crate::testing::context()), mpsc::unbounded_channel());
        node.has_account(&alice()).await;
        provide_services(&node, Arc::new(Service(sender)));
        let mut ids = Vec::new();
        for name in names {
            let device = Device { service: "test".to_owned(), token: (*name).to_owned(), options: [].into() };
            ids.push(register_device(&node, &alice(), &device, None, None).await.unwrap());
        }
        Phones { node, ids, notified }
    }

    async fn tell(&self) {
        let found = Registrations::read(&self.node, &alice()).await.unwrap();
        distribute(&self.node, found, &Services::All, vec![news(&message())]).await;
    }

    async fn next(&mut self) -> (String, oneshot::Sender<()>) {
        tokio::time::timeout(RESPONSE_TIMEOUT, self.notified.recv()).await.expect("a notification").unwrap()
    }

    /// Waits until a device's queue is empty, and asserts that no other notification has been sent.
    async fn expect_rest(&mut self, device: usize) {
        while self.node.state::<Pushes>().queues.is_busy(&alice(), self.ids[device])
            && self.notified.is_empty()
        {
            tokio::task::yield_now().await;
        }
        assert!(self.notified.is_empty(), "one push too many");
    }
}

/// While a service has not answered, it gets no further notification. After its answer, it gets one for all new messages.
#[tokio::test]
async fn a_service_is_told_of_more_when_it_has_answered() {
    let mut phones = Phones::new(&["only"]).await;
    phones.tell().await;
    let (_, first) = phones.next().await;
    phones.tell().await;
    phones.tell().await;
    assert!(phones.notified.is_empty(), "it has not answered");
    first.send(()).unwrap();
    phones.next().await.1.send(()).unwrap();
    phones.expect_rest(0).await;
}

/// If one of two services answers late, only this one gets a further notification. The other one already knows of all messages.
#[tokio::test]
async fn what_one_service_lacks_is_told_to_no_other() {
    let mut phones = Phones::new(&["quick", "slow"]).await;
    phones.tell().await;
    let mut first = HashMap::from([phones.next().await, phones.next().await]);
    first.remove("quick").unwrap().send(()).unwrap();
    phones.expect_rest(0).await;
    phones.tell().await;
    let (name, second) = phones.next().await;
    assert_eq!(name, "quick");
    second.send(()).unwrap();
    phones.expect_rest(0).await;
    first.remove("slow").unwrap().send(()).unwrap();
    let (name, rest) = phones.next().await;
    assert_eq!(name, "slow");
    rest.send(()).unwrap();
    phones.expect_rest(1).await;
    phones.expect_rest(0).await;
}

/// Stores a pending message for Alice.
async fn wait_for_alice(node: &NodeContext) {
    let id = StanzaId::from_bytes([1; 16]);
    let inbox = InboxDelivery {
        sessions: Vec::new(),
        expires: Timestamp::from_millis(u64::MAX),
        quota: InboxQuota { messages: 9, bytes: 9_999 },
        each_device: false,
    };
    let owner = MessageOwner {
        owner: alice(),
        peer: message().from().unwrap().clone(),
        outgoing: false,
        archive: None,
        inbox: Some(inbox),
    };
    let xml = message().to_standalone().into();
    let kept = StoreMessage { id, stamp: Timestamp::from_millis(1), xml, owners: vec![owner], name: None };
    node.storage.store_message(kept).await.unwrap();
}

/// A message for a session that has ended becomes pending. The services have not been notified of it yet.
#[tokio::test]
async fn what_comes_back_from_a_session_that_is_gone_is_told_of() {
    let (node, _row) = with_registration().await;
    let gone = alice().with_resource_str("gone").unwrap();
    let bound = node.routes.bind(&gone).await.unwrap();
    node.routes.set_priority(&gone, bound.index, Some(0)).await.unwrap();
    drive(&node, vec![Effect::Route(message())]).await;
    node.routes.unbind(&gone, bound.index).await.unwrap();
    // The service is notified. It refuses, so its registration is removed.
    while registered(&node).await {
        tokio::task::yield_now().await;
    }
}
