//! Which nodes a client wants to be notified of (XEP-0163 §4).
//!
//! The capabilities of the client contain `NODE+notify` for each. Its presence only contains their hash (XEP-0115, XEP-0390). So the
//! server asks the client once, checks the hash, and stores the list for all clients with this hash and for all nodes of the cluster.

use std::collections::HashMap;
use std::collections::hash_map::Entry;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use tracing::{debug, warn};

use althing_base::rules::published_presence::Interests;
use althing_cluster::routes::BindIndex;
use althing_engine::core::context::NodeContext;
use althing_engine::core::effect::{Effect, Later};
use althing_engine::core::pipeline::Effects;
use althing_engine::session::handle::SessionHandle;
use althing_engine::session::state::SessionState;
use althing_proto::disco::{ClientCapabilities, Info};
use althing_proto::jid::{BareJid, FullJid, Jid};
use althing_proto::ns;
use althing_proto::pubsub::NodeConfig;
use althing_proto::stanza::{IqType, Stanza};
use althing_proto::xml::build::{BuilderExt, ElementExt};
use althing_proto::xml::{Element, name, writer};
use althing_storage::{
    ItemChoice, PublishItem, PubsubChange, PubsubItem, PutPubsubNode, ReadItems, StorageError,
};

use super::items::payload_of;
use super::{last_items, store};

/// The node of the server's own domain with the capabilities of clients. The id of an item is the hash.
const STORED: &str = "urn:althing:capabilities";

/// How many hashes are stored, and how many this node remembers. Beyond the first, the oldest is deleted; beyond the second, all are
/// read again.
const MAX_STORED: u32 = 5_000;
const MAX_REMEMBERED: usize = 1_000;

/// Maximum number of nodes that a client can ask for, and of bytes in their names. Further ones are ignored, with a warning.
const MAX_NODES: usize = 100;
const MAX_NODE_BYTES: usize = 8 << 10;

/// How long a client may take to answer.
pub(super) const DISCO_TIMEOUT: Duration = Duration::from_secs(30);

/// The ending of a feature that asks for notifications.
const NOTIFY: &str = "+notify";

/// The capabilities that this node has seen: for each hash, the nodes that clients with this hash want to hear of.
#[derive(Debug, Default)]
pub(crate) struct KnownClients {
    known: Mutex<HashMap<String, Arc<[String]>>>,
    /// The sessions that were asked and have not answered yet, each with the capabilities that it has sent since. A session is asked
    /// one question at a time.
    asked: Mutex<HashMap<BindIndex, Option<Client>>>,
}

impl KnownClients {
    fn get(&self, hash: &str) -> Option<Arc<[String]>> {
        self.known.lock().get(hash).cloned()
    }

    fn add(&self, hash: &str, nodes: Arc<[String]>) {
        let mut known = self.known.lock();
        if known.len() >= MAX_REMEMBERED {
            known.clear();
        }
        known.insert(hash.to_owned(), nodes);
    }
}

/// The nodes that a client with these features wants to hear of.
pub(super) fn wanted_nodes(jid: &FullJid, info: &Info) -> Arc<[String]> {
    let mut bytes = 0;
    let nodes = info.features.iter().filter_map(|feature| feature.strip_suffix(NOTIFY));
    let fits = nodes.clone().take(MAX_NODES).take_while(|node| {
        bytes += node.len();
        bytes <= MAX_NODE_BYTES
    });
    let wanted: Arc<[String]> = fits.map(str::to_owned).collect();
    if wanted.len() < nodes.count() {
        warn!(%jid, "a client requests notifications for too many PEP nodes: the excess nodes are ignored");
    }
    wanted
}

/// A session whose client has just sent its capabilities.
#[derive(Debug)]
struct Client {
    jid: FullJid,
    index: BindIndex,
    /// The accounts whose presence the client sees.
    contacts: Vec<BareJid>,
    capabilities: ClientCapabilities,
}

/// Called for each presence that a client broadcasts. If its capabilities are new, the returned future finds out what the client
/// wants, and sends the last items.
pub(crate) fn learn(
    node: &Arc<NodeContext>,
    session: &SessionState,
    presence: &Stanza,
) -> Option<BoxFuture<'static, Effects>> {
    let capabilities = ClientCapabilities::find(presence.element())?;
    let handle = node.sessions.get(session.index())?;
    {
        let mut latest = handle.shown().latest_capabilities();
        latest.clone_from(&capabilities.node);
        if handle.shown().interests().capabilities == *latest {
            return None;
        }
    }
    // The user's own items come first.
    let own = session.account();
    let others = session.probe_targets().filter(|contact| *contact != own);
    let contacts = std::iter::once(own).chain(others).cloned().collect();
    let jid = session.jid().clone();
    let index = session.index();
    let client = Client { jid, index, contacts, capabilities };
    Some(Box::pin(client.learn(Arc::clone(node))))
}

impl Client {
    /// Whether these are the capabilities of the client's latest presence, and not yet in force.
    fn is_pending(&self, session: &SessionHandle, latest: &str) -> bool {
        self.capabilities.node == latest && session.shown().interests().capabilities != latest
    }

    async fn learn(self, node: Arc<NodeContext>) -> Effects {
        let session = node.sessions.get(self.index);
        if !session.is_some_and(|session| self.is_pending(&session, &session.shown().latest_capabilities())) {
            return Effects::new();
        }
        let known = match &self.capabilities.hash {
            Some(hash) => find(&node, &self.jid.to_bare(), &self.jid, hash.text()).await,
            None => None,
        };
        match known {
            Some(nodes) => {
                self.use_nodes(&node, nodes).await;
                Effects::new()
            }
            None => self.ask(&node),
        }
    }

    /// Asks the client. Its answer is processed in a background task.
    fn ask(self, node: &Arc<NodeContext>) -> Effects {
        match node.state::<KnownClients>().asked.lock().entry(self.index) {
            Entry::Occupied(mut asked) => {
                asked.insert(Some(self));
                return Effects::new();
            }
            Entry::Vacant(asked) => asked.insert(None),
        };

        let server = Jid::from(own_domain(&self.jid.to_bare()));
        let query =
            Element::builder("query", ns::DISCO_INFO).set(name!("node"), &self.capabilities.node).build();
        let addresses = (server, Jid::from(self.jid.clone()));
        let Ok((iq, answer)) = node.requests.begin(addresses, IqType::Get, query, DISCO_TIMEOUT) else {
            node.state::<KnownClients>().asked.lock().remove(&self.index);
            return Effects::new();
        };

        let own = Arc::clone(node);
        answer.then(node, move |outcome| {
            let later = own.state::<KnownClients>().asked.lock().remove(&self.index).flatten();
            vec![Effect::Later(Later(Box::pin(async move {
                if let Ok(answer) = outcome {
                    self.answered(&own, &answer).await;
                }
                match later {
                    Some(later) => Box::pin(later.learn(own)).await,
                    None => Effects::new(),
                }
            })))]
        });
        vec![Effect::Route(iq)]
    }

    async fn answered(self, node: &Arc<NodeContext>, answer: &Stanza) {
        let Some(query) = answer.payload() else { return };
        let Some(info) = Info::parse(query) else { return };
        let nodes = wanted_nodes(&self.jid, &info);
        if let Some(hash) = &self.capabilities.hash {
            // XEP-0115 §5.4: a client must not decide what others with the same hash seem to support.
            if hash.is_of(query, answer.element().lang()) {
                let hash = hash.text();
                node.state::<KnownClients>().add(hash, Arc::clone(&nodes));
                try_save(node, &self.jid.to_bare(), &self.jid, hash, &nodes).await;
            } else {
                debug!(jid = %self.jid, "a client's capabilities do not match their hash");
            }
        }
        self.use_nodes(node, nodes).await;
    }

    /// From now on, the client is notified of these nodes, unless it has sent other capabilities meanwhile (XEP-0163 §4.2). It gets
    /// the last items of those that it has not asked for before.
    async fn use_nodes(self, node: &Arc<NodeContext>, nodes: Arc<[String]>) {
        let Some(session) = node.sessions.get(self.index) else { return };
        let nodes = Vec::from_iter(nodes.iter().filter(|name| session.rights.may_read_node(name)).cloned());
        let new: Vec<String> = {
            let latest = session.shown().latest_capabilities();
            if !self.is_pending(&session, &latest) {
                return;
            }
            let before = session.shown().interests();
            session.shown().set_interests(Interests { capabilities: latest.clone(), nodes: nodes.clone() });
            nodes.iter().filter(|name| !before.nodes.contains(name)).cloned().collect()
        };
        if !new.is_empty() {
            last_items::send_to_session(node, session, self.contacts, new).await;
        }
    }
}

/// Called when a client becomes unavailable. The next time, it gets the last items again.
pub(crate) fn forget(node: &NodeContext, session: &SessionState) {
    if let Some(handle) = node.sessions.get(session.index()) {
        let mut latest = handle.shown().latest_capabilities();
        latest.clear();
        handle.shown().set_interests(Interests::default());
    }
}

fn own_domain(account: &BareJid) -> BareJid {
    account.domain().to_owned().into()
}

/// The interests of clients with this hash, if any node of the cluster knows them for the domain of `account`.
pub(super) async fn find(
    node: &NodeContext,
    account: &BareJid,
    jid: &FullJid,
    hash: &str,
) -> Option<Arc<[String]>> {
    let known = node.state::<KnownClients>();
    if let Some(nodes) = known.get(hash) {
        return Some(nodes);
    }
    let choice = ItemChoice::Ids(vec![hash.to_owned()]);
    let query = ReadItems { owner: own_domain(account), node: STORED.to_owned(), choice };
    let found = node.storage.ask(query).await.and_then(|items| items.first().map_or(Ok(None), payload_of));
    let payload = found.unwrap_or_else(|error| {
        debug!(%jid, %error, "cannot read cached capabilities: querying the client");
        None
    });
    let nodes = wanted_nodes(jid, &Info::parse(&payload?)?);
    known.add(hash, Arc::clone(&nodes));
    Some(nodes)
}

/// Remembers the verified capabilities of the client `jid`. The effect stores them for the other nodes of the cluster.
pub(super) fn remember(
    node: &Arc<NodeContext>,
    account: &BareJid,
    jid: &FullJid,
    hash: &str,
    nodes: &Arc<[String]>,
) -> Effect {
    node.state::<KnownClients>().add(hash, Arc::clone(nodes));
    let node = Arc::clone(node);
    let account = account.clone();
    let jid = jid.clone();
    let hash = hash.to_owned();
    let nodes = Arc::clone(nodes);
    Effect::Later(Later(Box::pin(async move {
        try_save(&node, &account, &jid, &hash, &nodes).await;
        Effects::new()
    })))
}

async fn try_save(node: &NodeContext, account: &BareJid, jid: &FullJid, hash: &str, nodes: &[String]) {
    if let Err(error) = save(node, account, jid, hash, nodes).await {
        debug!(%error, "cannot cache capabilities: clients will be queried again");
    }
}

async fn save(
    node: &NodeContext,
    account: &BareJid,
    jid: &FullJid,
    hash: &str,
    nodes: &[String],
) -> Result<(), StorageError> {
    let owner = own_domain(account);
    let create = PutPubsubNode {
        owner: owner.clone(),
        node: STORED.to_owned(),
        seen: None,
        config: NodeConfig { max_items: MAX_STORED, ..NodeConfig::default() },
        affiliations: Vec::new(),
        creator: None,
        limit: u32::MAX,
        most_items: u32::MAX,
    };

    let features = nodes.iter().map(|node| format!("{node}{NOTIFY}")).collect();
    let info = Info { features, ..Info::default() };
    let mut payload = Vec::new();
    writer::write_element(&info.to_element(None), ns::CLIENT, &mut payload);
    let publisher = Jid::from(jid.clone());
    let stamp = node.now();
    let id = hash.to_owned();
    let payload = payload.into();
    let item = PubsubItem { id, publisher, stamp, payload, document_bytes: 0, number: 0 };
    let publish = PublishItem {
        owner,
        node: STORED.to_owned(),
        seen: 1,
        item,
        upload: None,
        limit: u64::MAX,
        most_items: u32::MAX,
    };

    let publish = PubsubChange::Publish(publish);
    if !store::change(node, publish.clone()).await?.is_done {
        node.storage.run(create).await?;
        store::change(node, publish).await?;
    }
    Ok(())
}
