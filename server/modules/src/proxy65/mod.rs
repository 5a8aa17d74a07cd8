//! XEP-0065: SOCKS5 Bytestreams. The component `proxy.DOMAIN` names its host and port, and activates transfers.
//!
//! `server/net/src/proxy65.rs` serves the connections, and `streams.rs` joins them. In a cluster, each node names its own host,
//! so both parties connect to one node. The activation may arrive at another node, because clients keep the host while nodes come
//! and go. That node then asks the others.

mod streams;

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::StreamExt as _;
use futures_util::future::{BoxFuture, join_all};
use futures_util::stream::FuturesUnordered;
use minidom::Element;
use tokio::time::sleep;
use tracing::{debug, warn};

use althing_base::config::Config;
use althing_cluster::task::{ActivateBytestream, Activation};
use althing_engine::auth::policy::{Ability, allows};
use althing_engine::core::context::{NodeContext, State};
use althing_engine::core::effect::Effect;
use althing_engine::core::pipeline::Effects;
use althing_engine::routing::components::{Component, Ending, QueuedStanza, host};
use althing_proto::disco::{Identity, Info};
use althing_proto::jid::Jid;
use althing_proto::socks5::StreamHash;
use althing_proto::stanza::{IqType, Kind, Stanza, StanzaCondition, StanzaError};
use althing_proto::xml::build::BuilderExt;
use althing_proto::xml::name;

use super::{Module, Spec};
pub use streams::{Link, Output, Party, Streams, Transfer, activate_here};

/// §4.
const BYTESTREAMS: &str = "http://jabber.org/protocol/bytestreams";

/// The module.
pub(super) const MODULE: Proxy65 = Proxy65;

/// Delay before a component that has ended starts again.
const RESTART_DELAY: Duration = Duration::from_secs(1);

/// Timeout for the answer of another node to an activation.
const ACTIVATION_TIMEOUT: Duration = Duration::from_secs(3);

/// Maximum number of requests that are answered at the same time.
const MAX_PARALLEL: usize = 32;

pub(super) struct Proxy65;

impl Module for Proxy65 {
    fn spec(&self) -> Spec {
        Spec { name: "proxy65", document: "XEP-0065", version: "1.8.2", title: "SOCKS5 Bytestreams" }
    }

    fn start(&self, _config: &Config, state: &mut State) -> anyhow::Result<()> {
        state.add(Streams::default());
        Ok(())
    }
}

/// Runs the component of each domain if this node relays files, until the future is dropped.
pub async fn run(node: Arc<NodeContext>) {
    let config = Arc::clone(&node.config());
    let proxy = &config.proxy65;
    if !proxy.enabled {
        return;
    }
    let Some(listen) = proxy.listen.first() else { return };

    let port = proxy.port.unwrap_or(listen.port());
    host::for_each_domain(&node, |domain| {
        let own_domain = || idna::domain_to_ascii(&domain).unwrap_or_else(|_| domain.clone());
        let public_host = proxy.host.clone().unwrap_or_else(own_domain);
        serve(&node, domain, public_host, port)
    })
    .await;
}

/// Runs the component of `domain` while no other component is configured for its address.
async fn serve(node: &Arc<NodeContext>, domain: String, public_host: String, port: u16) {
    while node.serves(&domain) {
        let address = node.config().proxy65_service(&domain);
        if let Some(address) = address {
            let service = Service { address: address.clone(), host: public_host.clone(), port };
            match host::start(node, &address, service).await {
                Ok(component) => component.detached().await,
                Err(error) => debug!(jid = address, %error, "cannot start the file transfer proxy yet"),
            }
        }
        sleep(RESTART_DELAY).await;
    }
}

/// The component of one domain.
struct Service {
    /// Its XMPP address.
    address: String,
    /// The host at which clients reach the listener of this node.
    host: String,
    port: u16,
}

impl Service {
    /// The answer to a stanza. `None` if nobody expects one.
    async fn answer(&self, stanza: &Stanza, node: &NodeContext) -> Option<Stanza> {
        if matches!(stanza.kind(), Kind::Presence(_)) {
            return None;
        }
        let is_request = matches!(stanza.kind(), Kind::Iq(IqType::Get | IqType::Set));
        let Some(query) = stanza.payload().filter(|query| is_request && query.is("query", BYTESTREAMS))
        else {
            return stanza.error(StanzaCondition::ServiceUnavailable);
        };

        let is_user = |from: &&Jid| {
            node.serves(from.domain().as_str())
                && from.node().is_some()
                && allows(node, from, Ability::TransferFiles)
        };
        let Some(requester) = stanza.from().filter(is_user) else {
            let text = "only users with an account on this server can use the proxy";
            return stanza.error(StanzaError::new(StanzaCondition::Forbidden, text));
        };

        if stanza.kind() == Kind::Iq(IqType::Get) {
            return Some(stanza.result(Some(self.streamhost())));
        }
        match activate(node, requester, query).await {
            Ok(()) => Some(stanza.result(None)),
            Err(error) => stanza.error(error),
        }
    }

    /// §4.
    fn streamhost(&self) -> Element {
        let streamhost = Element::builder("streamhost", BYTESTREAMS)
            .set(name!("jid"), &self.address)
            .set(name!("host"), &self.host)
            .set(name!("port"), self.port.to_string());
        Element::builder("query", BYTESTREAMS).append(streamhost).build()
    }
}

/// Activates a transfer on the node that has its connections (§6.3.5).
async fn activate(node: &NodeContext, requester: &Jid, query: &Element) -> Result<(), StanzaError> {
    let sid = query.attr("sid").filter(|sid| !sid.is_empty());
    let (Some(sid), Some(target)) = (sid, query.get_child("activate", BYTESTREAMS)) else {
        return Err(StanzaError::new(StanzaCondition::BadRequest, "an activation needs sid and <activate/>"));
    };
    let target = Jid::new(&target.text()).map_err(|_| StanzaCondition::JidMalformed)?;

    let hash = StreamHash::new(sid, requester, &target).0;
    let answers = activate_anywhere(node, &ActivateBytestream { hash, user: requester.to_bare() }).await;

    let count = |answer: Option<Activation>| answers.iter().filter(|given| **given == answer).count();
    let (condition, text) = if count(Some(Activation::Activated)) > 0 {
        return Ok(());
    } else if count(Some(Activation::TooMany)) > 0 {
        (StanzaCondition::ResourceConstraint, "you have too many transfers: wait until one has ended")
    } else if count(Some(Activation::OneParty)) > 1 {
        warn!(
            "the clients of a file transfer have reached different nodes, so it fails: proxy65.host must \
             point to a single node"
        );
        (StanzaCondition::NotAllowed, "the two parties are connected to different nodes of the server")
    } else if count(Some(Activation::OneParty)) == 1 {
        (StanzaCondition::NotAllowed, "only one party is connected to the proxy")
    } else if count(None) > 0 {
        (StanzaCondition::InternalServerError, "a cluster node is not responding: restart the transfer")
    } else {
        (StanzaCondition::ItemNotFound, "no connection has the hash of this sid, your address and the target")
    };
    Err(StanzaError::new(condition, text))
}

/// Asks this node, then the others, until one has both connections. Returns their answers; `None` for a node that has not answered.
async fn activate_anywhere(node: &NodeContext, task: &ActivateBytestream) -> Vec<Option<Activation>> {
    let is_final = |answer| matches!(answer, Some(Activation::Activated | Activation::TooMany));
    let here = Some(activate_here(node, task));
    let mut answers = vec![here];
    if is_final(here) {
        return answers;
    }
    let others = node.nodes_up().into_iter().filter(|other| *other != node.node_id);
    let mut asked: FuturesUnordered<_> =
        others.map(|other| node.links.request(other, task.clone(), ACTIVATION_TIMEOUT)).collect();
    while let Some(reply) = asked.next().await {
        let answer = reply.ok();
        answers.push(answer);
        if is_final(answer) {
            break;
        }
    }
    answers
}

impl Component for Service {
    /// §4.
    fn description(&self) -> Option<Info> {
        Some(Info {
            identities: vec![Identity::new("proxy", "bytestreams").named("File Transfer Proxy")],
            features: [BYTESTREAMS.to_owned()].into_iter().collect(),
            forms: Vec::new(),
        })
    }

    althing_engine::async_method!(
        fn receive<'a, 'b, 'c>(
            &'a mut self,
            items: &'b mut VecDeque<QueuedStanza>,
            node: &'c Arc<NodeContext>,
        ) -> Result<Effects, Ending> {
            self.answer_queued(items, node)
        }
    );

    fn configure(&mut self, config: &Config) -> Result<(), Ending> {
        if config.proxy65_host(&self.address).is_some() { Ok(()) } else { Err(Ending::Gone(Bytes::new())) }
    }
}

impl Service {
    fn answer_queued<'a>(
        &'a mut self,
        items: &'a mut VecDeque<QueuedStanza>,
        node: &'a Arc<NodeContext>,
    ) -> BoxFuture<'a, Result<Effects, Ending>> {
        Box::pin(async move {
            let asked = items.iter().take(MAX_PARALLEL).map(|item| self.answer(&item.stanza, node));
            let answers = join_all(asked).await;
            items.drain(..answers.len());
            Ok(answers.into_iter().flatten().map(Effect::Route).collect())
        })
    }
}
