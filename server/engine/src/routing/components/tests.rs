//! Tests of components inside the process, on one node. `Echo` and `Recorder` exist only for these tests.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use tokio::sync::{Semaphore, mpsc};
use tokio::time::timeout;

use althing_base::config::Config;
use althing_proto::disco::{Identity, Info, Item};
use althing_proto::jid::{BareJid, Jid};
use althing_proto::stanza::{Kind, MessageType, Stanza, StanzaCondition};
use althing_proto::stream::error::StreamCondition;

use super::balance::tests::MADE;
use super::host::start;
use super::{Component, Ending, QueuedStanza, Statistic, listed, statistics};
use crate::core::context::NodeContext;
use crate::core::effect::Effect;
use crate::core::pipeline::tests::{FakeModule, NOTHING, with_modules};
use crate::core::pipeline::{At, Effects, Interest, Outcome};
use crate::routing;
use crate::routing::components::to_component;
use crate::routing::drive;

const TEST_TIMEOUT: Duration = Duration::from_mins(2);

/// Sends each message back to its sender, one for each permit.
struct Echo {
    permits: Arc<Semaphore>,
    echoed: u64,
}

#[async_trait]
impl Component for Echo {
    fn description(&self) -> Option<Info> {
        Some(Info {
            identities: vec![Identity::new("component", "generic").named("Echo")],
            features: ["urn:test:echo".to_owned()].into(),
            forms: Vec::new(),
        })
    }

    fn items(&self) -> Vec<Item> {
        vec![Item::entity(BareJid::new("hall@echo.localhost").unwrap(), Some("The hall"))]
    }

    async fn receive(
        &mut self,
        items: &mut VecDeque<QueuedStanza>,
        _: &Arc<NodeContext>,
    ) -> Result<Effects, Ending> {
        let mut effects = Effects::new();
        self.permits.acquire().await.unwrap().forget();
        if let Some(QueuedStanza { stanza, .. }) = items.pop_front()
            && let (Some(from), Some(to)) = (stanza.from(), stanza.to())
            && matches!(stanza.kind(), Kind::Message(_))
        {
            self.echoed += 1;
            effects.push(Effect::Route(stanza.with_from(to.clone()).with_to(from.clone())));
        }
        Ok(effects)
    }

    fn configure(&mut self, config: &Config) -> Result<(), Ending> {
        match config.node.name.as_str() {
            "without-echo" => Err(Ending::Error(StreamCondition::HostGone.into())),
            _ => Ok(()),
        }
    }

    fn statistics(&self) -> Vec<Statistic> {
        vec![Statistic { name: "echoed", value: self.echoed }]
    }
}

/// Passes its stanzas to the test.
struct Recorder(mpsc::UnboundedSender<QueuedStanza>);

#[async_trait]
impl Component for Recorder {
    async fn receive(
        &mut self,
        items: &mut VecDeque<QueuedStanza>,
        _: &Arc<NodeContext>,
    ) -> Result<Effects, Ending> {
        items.drain(..).for_each(|item| self.0.send(item).unwrap());
        Ok(Effects::new())
    }
}

async fn ear(node: &Arc<NodeContext>, domain: &str) -> mpsc::UnboundedReceiver<QueuedStanza> {
    let (sender, recorded) = mpsc::unbounded_channel();
    start(node, domain, Recorder(sender)).await.unwrap();
    recorded
}

/// The router looks for a component for each stanza to a foreign domain, and most of these domains have none.
#[actix_rt::test]
async fn a_domain_without_a_component_costs_no_addresses() {
    let node = Arc::new(crate::testing::context());
    let _heard = ear(&node, "ear.localhost").await;
    let made = || MADE.with(std::cell::Cell::get);
    let before = made();
    for (number, domain) in ["nowhere.example", "x.ear.localhost", "nowhere.example"].into_iter().enumerate()
    {
        assert!(
            to_component::find(&node, &message("a@localhost/r", &format!("x@{domain}"), number)).is_none()
        );
    }
    assert_eq!(made(), before);
    assert!(to_component::find(&node, &message("a@localhost/r", "x@ear.localhost", 9)).is_some());
}

async fn echo(node: &Arc<NodeContext>, domain: &str, permits: usize) -> Arc<Semaphore> {
    let permits = Arc::new(Semaphore::new(permits));
    start(node, domain, Echo { permits: Arc::clone(&permits), echoed: 0 }).await.unwrap();
    permits
}

fn stanza(xml: &str) -> Stanza {
    Stanza::parse(xml.parse().unwrap()).unwrap()
}

fn message(from: &str, to: &str, id: usize) -> Stanza {
    stanza(&format!("<message xmlns='jabber:client' from='{from}' to='{to}' id='{id}'><body/></message>"))
}

/// Routes a stanza, and performs the effects that follow.
async fn send(node: &Arc<NodeContext>, stanza: Stanza) {
    drive(node, routing::from_peer(node, stanza, routing::router::Origin::Elsewhere).into()).await;
}

async fn next(recorded: &mut mpsc::UnboundedReceiver<QueuedStanza>) -> Stanza {
    timeout(TEST_TIMEOUT, recorded.recv()).await.expect("nothing came").unwrap().stanza
}

/// T3, T5, T14: a stanza that arrives starts the component, and its results go through the router.
#[actix_rt::test]
async fn t3_a_component_is_driven_by_what_arrives_and_answers_through_the_router() {
    let node = Arc::new(crate::testing::context());
    echo(&node, "echo.localhost", 100).await;
    let mut recorded = ear(&node, "ear.localhost").await;
    send(&node, message("a@ear.localhost/x", "hall@echo.localhost/y", 1)).await;
    let answer = next(&mut recorded).await;
    assert_eq!(answer.from().map(Jid::as_str), Some("hall@echo.localhost/y"));
    assert_eq!(answer.to().map(Jid::as_str), Some("a@ear.localhost/x"));
}

/// T2: a slow component delays only stanzas to itself.
#[actix_rt::test]
async fn t2_a_component_that_stands_still_does_not_delay_another() {
    let node = Arc::new(crate::testing::context());
    let permits = echo(&node, "slow.localhost", 0).await;
    echo(&node, "fast.localhost", 100).await;
    let mut recorded = ear(&node, "ear.localhost").await;
    for id in 0..10 {
        send(&node, message("a@ear.localhost/x", "slow.localhost", id)).await;
        send(&node, message("a@ear.localhost/x", "fast.localhost", 100 + id)).await;
        assert_eq!(next(&mut recorded).await.id(), Some((100 + id).to_string().as_str()));
    }
    permits.add_permits(10);
    for id in 0..10 {
        assert_eq!(next(&mut recorded).await.id(), Some(id.to_string().as_str()), "in order");
    }
}

/// T6, R12: a stanza to a domain without a component returns to its sender with an error, and errors are not answered.
#[actix_rt::test]
async fn t6_what_has_no_component_goes_back_and_errors_do_not() {
    let node = Arc::new(crate::testing::context());
    let mut recorded = ear(&node, "ear.localhost").await;
    send(&node, message("a@ear.localhost/x", "nobody.localhost", 1)).await;
    let error = next(&mut recorded).await;
    assert_eq!(error.error_condition(), Some(StanzaCondition::RemoteServerNotFound));
    // An error that cannot be delivered is not answered: the next stanza is the error for the ping.
    send(
        &node,
        stanza("<message xmlns='jabber:client' type='error' from='a@ear.localhost' to='nobody.localhost'/>"),
    )
    .await;
    let ping = "<iq xmlns='jabber:client' type='get' id='p' from='a@ear.localhost' to='nobody.localhost'>\
                <ping xmlns='urn:xmpp:ping'/></iq>";
    send(&node, stanza(ping)).await;
    assert_eq!(next(&mut recorded).await.id(), Some("p"));
}

/// R12, P4: a ping to a component is routed to it, and not answered by the server's own handlers. Users, components and remote
/// domains are routed in three different ways.
#[actix_rt::test]
async fn r12_p4_the_component_is_asked_and_not_the_servers_own_handlers() {
    static PING: FakeModule = FakeModule {
        interests: const { &[Interest::iq_get("urn:xmpp:ping", At::SERVER.or(At::SERVICE))] },
        process: |packet| Outcome::reply(packet.stanza.result(None)),
        ..NOTHING
    };
    let mut node = crate::testing::context();
    with_modules(&mut node, &[&PING]);
    let node = Arc::new(node);
    let mut recorded = ear(&node, "ear.localhost").await;
    let ping = |to: &str| {
        stanza(&format!(
            "<iq xmlns='jabber:client' type='get' id='p' from='me@ear.localhost' to='{to}'>\
             <ping xmlns='urn:xmpp:ping'/></iq>"
        ))
    };
    send(&node, ping("ear.localhost")).await;
    let asked = next(&mut recorded).await;
    assert!(asked.payload().is_some_and(|ping| ping.is("ping", "urn:xmpp:ping")), "the component is asked");
    let mut ways = Vec::new();
    for to in ["localhost", "user@localhost", "example.org"] {
        send(&node, ping(to)).await;
        ways.push(next(&mut recorded).await.error_condition());
    }
    let user = Some(StanzaCondition::ServiceUnavailable);
    assert_eq!(ways, [None, user, Some(StanzaCondition::RemoteServerNotFound)]);
}

/// T8: the lane of a stanza is separate from the addresses in the stanza.
#[actix_rt::test]
async fn t8_a_letter_bears_its_lane_beside_the_stanzas_own_addresses() {
    let node = Arc::new(crate::testing::context());
    let mut recorded = ear(&node, "ear.localhost").await;
    send(&node, message("a@ear.localhost/x", "room@ear.localhost/nick", 1)).await;
    let item = timeout(TEST_TIMEOUT, recorded.recv()).await.unwrap().unwrap();
    assert_eq!(item.lane, crate::routing::components::balance::lane_of(item.stanza.from()));
    assert_eq!(item.stanza.to().map(Jid::as_str), Some("room@ear.localhost/nick"));
}

/// T13: a full inbox refuses messages with an error and drops presence, and both are counted.
#[actix_rt::test]
async fn t13_a_full_inbox_answers_messages_and_drops_presence() {
    let node = Arc::new(crate::testing::context());
    node.configure(|config| config.components.inbox_stanzas = 16);
    let permits = echo(&node, "slow.localhost", 0).await;
    let mut recorded = ear(&node, "ear.localhost").await;
    for id in 0..16 {
        send(&node, message("a@ear.localhost/x", "slow.localhost", id)).await;
    }
    send(&node, stanza("<presence xmlns='jabber:client' from='a@ear.localhost/x' to='slow.localhost'/>"))
        .await;
    send(&node, message("a@ear.localhost/x", "slow.localhost", 16)).await;
    let refused = next(&mut recorded).await;
    assert_eq!(refused.kind(), Kind::Message(MessageType::Error));
    assert_eq!(refused.error_condition(), Some(StanzaCondition::ResourceConstraint));
    permits.add_permits(100);
    for id in 0..16 {
        assert_eq!(next(&mut recorded).await.id(), Some(id.to_string().as_str()));
    }
    let numbers = statistics(&node).await;
    let (_, slow) = numbers.iter().find(|(domain, _)| domain == "slow.localhost").unwrap();
    let number = |name: &str| slow.iter().find(|number| number.name == name).map(|number| number.value);
    assert_eq!((number("stanzas_taken"), number("stanzas_refused")), (Some(16), Some(2)));
    // T17: the counter that the component keeps itself is included.
    assert_eq!(
        (number("echoed"), number("connections"), number("stanzas_waiting")),
        (Some(16), Some(1), Some(0))
    );
    // The statistics of the node contain it too, with the domain.
    let figures = crate::routing::components::all_statistics(&node).await;
    let figure = |name: &str| figures.iter().find(|figure| figure.name == name).cloned();
    let echoed = figure("component/slow.localhost/echoed").unwrap();
    assert_eq!((echoed.value, figure("component/slow.localhost/connections").unwrap().value), (16, 1));
    assert_eq!(figure("component/slow.localhost/stanzas_refused").unwrap().units, "stanzas");
}

/// T16: a component is listed by the server domain that it is below, and answers service discovery.
#[actix_rt::test]
async fn t16_a_component_is_listed_and_tells_what_it_is() {
    let node = Arc::new(crate::testing::context());
    node.configure(|config| config.xmpp.domains = vec!["localhost".to_owned(), "example.org".to_owned()]);
    assert_eq!(listed(&node, "localhost"), []);
    echo(&node, "echo.localhost", 100).await;
    echo(&node, "echo.elsewhere", 100).await;
    let mut recorded = ear(&node, "ear.localhost").await;
    let echo = |domain: &str| (domain.to_owned(), Some("Echo".to_owned()));
    let ear = ("ear.localhost".to_owned(), None);
    assert_eq!(listed(&node, "localhost"), [ear, echo("echo.elsewhere"), echo("echo.localhost")]);
    assert_eq!(listed(&node, "example.org"), [echo("echo.elsewhere")]);
    for (query, expected) in [
        ("info", "name='Echo'"),
        ("info", "<feature var='urn:test:echo'/>"),
        ("items", "<item jid='hall@echo.localhost' name='The hall'/>"),
    ] {
        let ask = format!(
            "<iq xmlns='jabber:client' type='get' id='d' from='a@ear.localhost' to='echo.localhost'>\
             <query xmlns='http://jabber.org/protocol/disco#{query}'/></iq>"
        );
        send(&node, stanza(&ask)).await;
        let answer = String::from_utf8(next(&mut recorded).await.to_bytes().to_vec()).unwrap();
        assert!(answer.contains(expected), "{answer}");
    }
}

/// T15: a running component gets a changed configuration. It ends if it is no longer configured.
#[actix_rt::test]
async fn t15_a_component_takes_a_new_configuration_while_it_runs() {
    let node = Arc::new(crate::testing::context());
    node.configure(|config| config.components.inbox_stanzas = 16);
    let permits = echo(&node, "slow.localhost", 0).await;
    let handle = node.components().all().pop().unwrap();
    let mut recorded = ear(&node, "ear.localhost").await;
    let mut config = Config::clone(&node.config());
    config.components.inbox_stanzas = 1_000;
    node.components().configure(&Arc::new(config.clone()));
    // The component answers in order, so it has handled the configuration before.
    handle.statistics().await;
    for id in 0..100 {
        send(&node, message("a@ear.localhost/x", "slow.localhost", id)).await;
    }
    permits.add_permits(200);
    for id in 0..100 {
        assert_eq!(next(&mut recorded).await.id(), Some(id.to_string().as_str()), "none was refused");
    }
    config.node.name = "without-echo".to_owned();
    node.components().configure(&Arc::new(config));
    timeout(TEST_TIMEOUT, handle.detached()).await.expect("it still runs");
    send(&node, message("a@ear.localhost/x", "slow.localhost", 1)).await;
    assert_eq!(next(&mut recorded).await.error_condition(), Some(StanzaCondition::RemoteServerNotFound));
}

/// T7: one of two connections gets the stanzas of a sender. If it ends, the other one gets the unhandled stanzas first.
#[actix_rt::test]
async fn t7_what_a_connection_leaves_goes_to_the_other_in_order() {
    const COUNT: usize = 200;
    let node = Arc::new(crate::testing::context());
    // Both are blocked. The connection that serves the lane is the one for which stanzas are waiting.
    let permits = [echo(&node, "twin.localhost", 0).await, echo(&node, "twin.localhost", 0).await];
    let mut recorded = ear(&node, "ear.localhost").await;
    for id in 0..COUNT {
        send(&node, message("a@ear.localhost/x", "twin.localhost", id)).await;
    }
    let twins: Vec<_> =
        node.components().all().into_iter().filter(|handle| handle.domain() == "twin.localhost").collect();
    let [owner] = &twins.iter().filter(|twin| twin.inbox.waiting().0 == COUNT).collect::<Vec<_>>()[..] else {
        panic!("one connection has the whole lane");
    };
    owner.end(Ending::Error(StreamCondition::SystemShutdown.into()));
    for id in COUNT..2 * COUNT {
        send(&node, message("a@ear.localhost/x", "twin.localhost", id)).await;
        tokio::task::yield_now().await;
    }
    owner.detached().await;
    permits.iter().for_each(|permits| permits.add_permits(3 * COUNT));
    for id in 0..2 * COUNT {
        assert_eq!(next(&mut recorded).await.id(), Some(id.to_string().as_str()));
    }
}
