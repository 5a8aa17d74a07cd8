//! Races between sessions: two binds of one address, and deliveries to a session that is ending.

mod live;
mod offline;
mod pace;
mod presence;
mod receipts;
mod records;
mod resumption;

use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use async_trait::async_trait;
use tokio::sync::Semaphore;

use althing_base::metrics::Waiting;
use althing_base::rules::copies::OtherReceivers;
use althing_cluster::node_id::{Incarnation, NodeId};
use althing_cluster::routes::{
    BindIndex, Bound, LocalRoutes, NodeState, Route, RouteError, RouteTable, Routes,
};
use althing_engine::core::context::NodeContext;
use althing_engine::core::effect::Effect;
use althing_engine::routing::deliver;
use althing_engine::routing::deliver::Receiver;
use althing_engine::routing::presence::broadcast;
use althing_engine::session::handle::{EndReason, Progress, SessionHandle, Work};
use althing_engine::session::outbox::Outbox;
use althing_engine::session::pressure::Pressure;
use althing_proto::jid::{BareJid, FullJid};
use althing_proto::stanza::Stanza;
use althing_proto::stream::error::StreamCondition;
use althing_proto::stream::{Framing, SessionFeatures};

async fn bind(node: &Arc<NodeContext>, resource: &str, outbox: &Rc<Outbox>) -> Arc<SessionHandle> {
    bind_as(node, &format!("b@localhost/{resource}"), outbox).await
}

async fn bind_as(node: &Arc<NodeContext>, jid: &str, outbox: &Rc<Outbox>) -> Arc<SessionHandle> {
    let jid = FullJid::new(jid).unwrap();
    let (user, resource) = (jid.to_bare(), jid.resource().to_owned());
    node.has_account(&user).await;
    althing_engine::session::bind::bind(node, &user, &resource, outbox, None, SessionFeatures::default())
        .await
        .unwrap()
        .0
}

fn outbox() -> Rc<Outbox> {
    Rc::new(Outbox::new(1_000_000, Arc::new(Pressure::new(1_000_000)), Framing::Tcp, Waiting::for_tests()))
}

/// Returns what the client would have received, after the mailbox is empty and all spawned tasks have run.
async fn written(session: &SessionHandle, outbox: &Outbox) -> String {
    for _ in 0..20 {
        tokio::task::yield_now().await;
    }
    session.advance(Work::default()).await.ok();
    outbox.close(bytes::Bytes::from_static(b"|"));
    let mut out = Vec::new();
    outbox.take(&mut out).await;
    String::from_utf8(out).unwrap()
}

/// Processes work until it is complete, as a connection does.
async fn done(session: &SessionHandle, mut work: Work) {
    while let Ok(Progress::Waiting(future, mut rest)) = session.advance(work).await {
        for effect in future.await.into_iter().rev() {
            rest.effects.push_front(effect);
        }
        work = rest;
    }
}

/// Routes whose commands take time, as with a log that several nodes share. The first bind returns some time after it is in the
/// table. The end of a session needs a permit to return, and a priority needs one to be set.
struct SlowRoutes(LocalRoutes, AtomicBool, Arc<Semaphore>, Arc<Semaphore>);

impl SlowRoutes {
    /// A node with these routes.
    fn node(priorities: &Arc<Semaphore>) -> Arc<NodeContext> {
        SlowRoutes::node_with(priorities, &Arc::new(Semaphore::new(1_000)))
    }

    fn node_with(priorities: &Arc<Semaphore>, unbinds: &Arc<Semaphore>) -> Arc<NodeContext> {
        let mut node = crate::testing::context();
        let routes = LocalRoutes::new(NodeId::new(1), Incarnation(1));
        node.routes =
            Arc::new(SlowRoutes(routes, AtomicBool::new(false), Arc::clone(priorities), Arc::clone(unbinds)));
        Arc::new(node)
    }
}

#[async_trait]
impl Routes for SlowRoutes {
    async fn bind(&self, jid: &FullJid) -> Result<Bound, RouteError> {
        let bound = self.0.bind(jid).await;
        if !self.1.swap(true, Ordering::Relaxed) {
            for _ in 0..50 {
                tokio::task::yield_now().await;
            }
        }
        bound
    }

    async fn unbind(&self, jid: &FullJid, index: BindIndex) -> Result<(), RouteError> {
        let unbound = self.0.unbind(jid, index).await;
        self.3.acquire().await.unwrap().forget();
        unbound
    }

    async fn set_priority(&self, jid: &FullJid, index: BindIndex, to: Option<i8>) -> Result<(), RouteError> {
        self.2.acquire().await.unwrap().forget();
        self.0.set_priority(jid, index, to).await
    }

    async fn move_to(
        &self,
        jid: &FullJid,
        index: BindIndex,
        to: (NodeId, Incarnation),
    ) -> Result<BindIndex, RouteError> {
        self.0.move_to(jid, index, to).await
    }

    async fn barrier(&self) -> Result<(), RouteError> {
        self.0.barrier().await
    }

    fn locate(&self, jid: &FullJid) -> Option<Route> {
        self.0.locate(jid)
    }

    fn visit_account(&self, jid: &BareJid, see: &mut dyn FnMut(&FullJid, &Route)) {
        self.0.visit_account(jid, see);
    }

    fn applied(&self) -> u64 {
        self.0.applied()
    }

    async fn wait_for(&self, index: u64) -> bool {
        self.0.wait_for(index).await
    }

    fn first_up(&self) -> Option<NodeId> {
        self.0.first_up()
    }

    fn node_state(&self, node: NodeId) -> Option<NodeState> {
        self.0.node_state(node)
    }

    fn locate_account(&self, jid: &BareJid) -> Vec<Route> {
        self.0.locate_account(jid)
    }

    fn sessions(&self) -> usize {
        self.0.sessions()
    }

    fn table(&self) -> RouteTable {
        self.0.table()
    }
}

/// Promise 1 of `docs/contributors/promises.md`: if two binds of one address run at the same time,
/// one session stays, and the other gets a conflict.
#[actix_rt::test]
async fn of_two_binds_at_the_same_time_one_ends_with_conflict() {
    let node = SlowRoutes::node(&Arc::new(Semaphore::new(0)));
    let (first, second) = (outbox(), outbox());
    let (_old, new) = tokio::join!(bind(&node, "r", &first), bind(&node, "r", &second));
    assert!(second.is_open());
    assert!(!first.is_open(), "two sessions own one address");
    assert_eq!(node.sessions.len(), 1);
    assert_eq!(node.routes.locate(&new.jid).unwrap().index, new.index);
    let mut out = Vec::new();
    first.take(&mut out).await;
    assert!(String::from_utf8(out).unwrap().contains("<conflict "));
}

#[actix_rt::test]
async fn a_session_that_is_bound_while_the_node_stops_ends() {
    let node = Arc::new(crate::testing::context());
    node.stopping.send_replace(true);
    let outbox = outbox();
    bind(&node, "r", &outbox).await;
    assert!(!outbox.is_open());
    assert_eq!((node.sessions.len(), node.routes.sessions()), (0, 0));
}

/// If a session ends, stanzas in its mailbox are not sent again to sessions that have received them too.
#[actix_rt::test]
async fn what_several_sessions_got_is_not_repeated_when_one_ends() {
    let node = Arc::new(crate::testing::context());
    let (first, second) = (outbox(), outbox());
    let ending = bind(&node, "1", &first).await;
    let staying = bind(&node, "2", &second).await;
    for session in [&ending, &staying] {
        node.routes.set_priority(&session.jid, session.index, Some(0)).await.unwrap();
    }
    let stanza = |xml: &str| Stanza::parse(xml.parse().unwrap()).unwrap();
    let message = stanza("<message xmlns='jabber:client' from='a@localhost/x' to='b@localhost'/>");
    let presence = stanza("<presence xmlns='jabber:client' from='a@localhost/x'/>");
    let gone = stanza("<presence xmlns='jabber:client' from='a@localhost/x' type='unavailable'/>");
    let alone =
        stanza("<message xmlns='jabber:client' from='a@localhost/x' to='b@localhost/1' type='chat'/>");
    let account = BareJid::new("b@localhost").unwrap();
    let receivers = Receiver::of_account(&node, &account);
    tokio::join!(ending.end(EndReason::Error(StreamCondition::Conflict.into())), async {
        deliver::deliver(&node, &message, &receivers, None).unwrap();
        deliver::deliver(&node, &alone, &receivers[..1], None).unwrap();
        broadcast::to_accounts(&node, presence, std::slice::from_ref(&account), None);
        node.routes.unbind(&ending.jid, ending.index).await.unwrap();
        broadcast::to_accounts(&node, gone, std::slice::from_ref(&account), None);
    });
    let written = written(&staying, &second).await;
    assert_eq!(written.matches("<message to='b@localhost' ").count(), 1, "{written}");
    assert_eq!(written.matches("to='b@localhost/1'").count(), 1, "as to the bare JID: {written}");
    assert_eq!(written.matches("<presence ").count(), 2, "{written}");
    let last = written.rsplit("<presence ").next().unwrap();
    assert!(last.contains("unavailable"), "a ghost: {written}");
}

/// RFC 6121 §8.5.3.2.1, for a route whose session was lost on its way to this node.
#[actix_rt::test]
async fn a_chat_for_a_session_that_never_starts_goes_to_another_resource() {
    let (node, outbox) = (Arc::new(crate::testing::context()), outbox());
    let other = bind(&node, "other", &outbox).await;
    let lost = "b@localhost/lost".parse().unwrap();
    let index = node.routes.bind(&lost).await.unwrap().index;
    node.routes.set_priority(&lost, index, Some(5)).await.unwrap();
    node.routes.set_priority(&other.jid, other.index, Some(0)).await.unwrap();
    other.caught_up().await;
    let xml = "<message xmlns='jabber:client' from='a@localhost/x' to='b@localhost/lost' type='chat'/>";
    althing_engine::routing::drive(&node, vec![Effect::Route(Stanza::parse(xml.parse().unwrap()).unwrap())])
        .await;
    node.routing().transit.wait_until_unblocked(&lost, std::time::Duration::from_secs(600)).await;
    assert_eq!(written(&other, &outbox).await.matches("to='b@localhost/lost'").count(), 1);
}

/// Together with its burst buffer, such an outbox holds about 1,000 bytes.
const TINY_OUTBOX_BYTES: usize = 64;

/// If all sessions that should receive a message end, its sender gets one error.
#[actix_rt::test]
async fn what_several_sessions_got_comes_back_when_all_of_them_end() {
    let node = Arc::new(crate::testing::context());
    let own = outbox();
    let sender = bind_as(&node, "a@localhost/x", &own).await;
    let small = || {
        let pressure = Arc::new(Pressure::new(1_000_000));
        Rc::new(Outbox::new(TINY_OUTBOX_BYTES, pressure, Framing::Tcp, Waiting::for_tests()))
    };
    let outboxes = [small(), small()];
    let (first, second) = (bind(&node, "1", &outboxes[0]).await, bind(&node, "2", &outboxes[1]).await);
    for session in [&first, &second] {
        node.routes.set_priority(&session.jid, session.index, Some(0)).await.unwrap();
    }
    let receivers = Receiver::of_account(&node, &first.jid.to_bare());
    let send = |number: usize| {
        let xml = format!(
            "<message xmlns='jabber:client' from='a@localhost/x' to='b@localhost' id='n{number}'>\
             <body>hello</body><no-store xmlns='urn:xmpp:hints'/></message>"
        );
        deliver::deliver(&node, &Stanza::parse(xml.parse().unwrap()).unwrap(), &receivers, None)
    };
    // No client reads, so both sessions are closed with most messages in their mailboxes. Then they are about to end.
    for number in 0..30 {
        assert!(send(number).is_ok());
    }
    let end = || EndReason::Error(StreamCondition::SystemShutdown.into());
    tokio::join!(first.end(end()), second.end(end()), async {
        for number in 30..33 {
            assert!(send(number).is_ok());
        }
    });
    while node.routing().transit.must_wait(&second.jid, None) {
        tokio::task::yield_now().await;
    }
    let written = written(&sender, &own).await;
    let errors: Vec<usize> =
        (0..33).map(|number| written.matches(&format!("id='n{number}'")).count()).collect();
    let fit = errors.iter().position(|count| *count > 0).unwrap();
    assert!((5..15).contains(&fit), "{written}");
    assert!(errors[fit..].iter().all(|count| *count == 1), "{errors:?}");
    assert_eq!(written.matches("<service-unavailable ").count(), 33 - fit, "{written}");
}

/// If a session ends while the store answers, the effects for others still happen.
#[actix_rt::test]
async fn effects_for_others_outlive_the_session() {
    let node = Arc::new(crate::testing::context());
    let (first, second) = (outbox(), outbox());
    let ending = bind(&node, "1", &first).await;
    let staying = bind(&node, "2", &second).await;
    let route = |xml: &str| Effect::Route(Stanza::parse(xml.parse().unwrap()).unwrap());
    let effects = [
        route("<message xmlns='jabber:client' from='b@localhost/1' to='b@localhost/2'/>"),
        route("<presence xmlns='jabber:client' from='b@localhost/1' to='b@localhost/2'/>"),
        route("<iq xmlns='jabber:client' type='result' id='1' to='b@localhost/1'/>"),
    ];
    let work = Work { effects: effects.into(), ..Work::default() };
    let (_, progress) = tokio::join!(ending.end(EndReason::ClientGone), ending.advance(work));
    assert!(matches!(progress, Ok(Progress::Ended)));
    let written = written(&staying, &second).await;
    assert_eq!(written.matches("<message ").count(), 1, "{written}");
    assert_eq!(written.matches("<presence ").count(), 0, "after the farewell: {written}");
}

/// Mailboxes are bounded in stanzas and in bytes.
#[actix_rt::test]
async fn a_full_mailbox_refuses_stanzas() {
    let node = Arc::new(crate::testing::context());
    let session = bind(&node, "r", &outbox()).await;
    let mut taken = 0;
    // No other task runs meanwhile, so the mailbox is not emptied.
    while session.deliver(message_of(10), OtherReceivers::Alone).is_ok() {
        taken += 1;
        assert!(taken < 100_000, "the mailbox is not bounded");
    }
    let session = bind(&node, "s", &outbox()).await;
    assert!(session.deliver(message_of(600_000), OtherReceivers::Alone).is_ok());
    assert!(
        session.deliver(message_of(600_000), OtherReceivers::Alone).is_err(),
        "more bytes than the bound"
    );
}

/// Stanzas that wait for a closed session are routed again when its route is removed. Before that they would return to the
/// session again and again, and keep its arbiter busy forever.
#[test]
fn a_slow_consumer_with_stanzas_behind_ends() {
    let (done, ended) = std::sync::mpsc::channel();
    std::thread::spawn(move || {
        actix_rt::System::new().block_on(async {
            let node = Arc::new(crate::testing::context());
            let small = Rc::new(Outbox::new(
                TINY_OUTBOX_BYTES,
                Arc::new(Pressure::new(1_000_000)),
                Framing::Tcp,
                Waiting::for_tests(),
            ));
            let session = bind(&node, "r", &small).await;
            for _ in 0..20 {
                session.deliver(message_of(200), OtherReceivers::Alone).unwrap();
            }
            session.end(EndReason::ClientGone).await;
            assert!(!small.is_open());
            assert_eq!((node.sessions.len(), node.routes.sessions()), (0, 0));
            done.send(()).unwrap();
        });
    });
    ended.recv_timeout(std::time::Duration::from_secs(20)).expect("the session goes in circles");
}

/// A message to `b@localhost/r` with a body of `bytes` bytes.
fn message_of(bytes: usize) -> Stanza {
    let body = "x".repeat(bytes);
    let xml = format!(
        "<message xmlns='jabber:client' from='a@localhost/x' to='b@localhost/r' type='chat'><body>{body}</body></message>"
    );
    Stanza::parse(xml.parse().unwrap()).unwrap()
}
