//! Presence of contacts on other servers: finds out what their clients want, and sends them the last items (XEP-0163 §4.2, §4.3.4).
//!
//! The presence of one client to one account is processed in order, in a queue of its own, so that other servers cannot delay
//! requests. `remote_clients.rs` stores the result.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tracing::{debug, warn};

use althing_base::metrics::{Dropped, ModuleMetrics};
use althing_engine::core::background::{Capacity, Job, Queue};
use althing_engine::core::context::NodeContext;
use althing_engine::core::effect::Effect;
use althing_engine::core::pipeline::{Effects, Packet, Pass};
use althing_engine::routing::background;
use althing_engine::routing::servers::strangers::site_of;
use althing_proto::disco::{CapabilityHash, ClientCapabilities, Info};
use althing_proto::jid::{BareJid, FullJid, Jid};
use althing_proto::ns;
use althing_proto::privacy::Kinds;
use althing_proto::stanza::{IqType, Kind, PresenceType, Stanza};
use althing_proto::xml::build::{BuilderExt, ElementExt};
use althing_proto::xml::{Element, name};
use althing_storage::{CheckPeer, StorageError};

use super::remote_clients::{DEVICE_LISTS, RemoteClient, RemoteClients};
use super::{interests, last_items};

/// The bounds of the queue. After a restart, the contacts of all users answer probes at once.
const CAPACITY: Capacity = Capacity { jobs: 16_384, workers: 16 };

/// Maximum number of jobs for the domains of one [site](site_of).
const MAX_SITE_JOBS: usize = CAPACITY.jobs / 2;

/// Maximum number of clients that wait for the answer to a query for capabilities.
const MAX_WAITING_CLIENTS: usize = 10_000;

/// Maximum length of the node of capabilities, in bytes. Longer ones are ignored.
const MAX_CAPABILITIES_BYTES: usize = 1_024;

/// A client that was recorded within this time before a probe belongs to the login that has sent the probe.
const SAME_LOGIN_WINDOW: Duration = Duration::from_secs(5);

/// The state of a node.
pub(super) struct RemotePresence {
    queue: Arc<Queue>,
    queries: Mutex<Queries>,
    /// The number of jobs of each site that has some.
    site_jobs: Mutex<HashMap<String, usize>>,
}

/// Counts a job for its site until it is dropped.
struct SiteJob {
    node: Arc<NodeContext>,
    site: String,
}

impl SiteJob {
    /// `None` if the site of `from` has used up its share.
    fn begin(node: &Arc<NodeContext>, from: &Jid) -> Option<Self> {
        let site = site_of(from.domain().as_str()).to_owned();
        let mut sites = node.state::<RemotePresence>().site_jobs.lock();
        let jobs = sites.entry(site.clone()).or_default();
        if *jobs >= MAX_SITE_JOBS {
            return None;
        }
        *jobs += 1;
        Some(SiteJob { node: Arc::clone(node), site })
    }
}

impl Drop for SiteJob {
    fn drop(&mut self) {
        let mut sites = self.node.state::<RemotePresence>().site_jobs.lock();
        match sites.get_mut(&self.site) {
            Some(jobs) if *jobs > 1 => *jobs -= 1,
            _ => _ = sites.remove(&self.site),
        }
    }
}

impl Default for RemotePresence {
    fn default() -> Self {
        let queue = Arc::new(Queue::new(super::SPEC.name, CAPACITY, ModuleMetrics::default()));
        RemotePresence { queue, queries: Mutex::default(), site_jobs: Mutex::default() }
    }
}

/// The queries for capabilities that are not answered yet.
#[derive(Default)]
struct Queries {
    /// The clients that wait for each query.
    waiting: HashMap<Subject, Vec<Client>>,
    /// The number of all of them.
    clients: usize,
}

/// The subject of a query.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
enum Subject {
    /// All clients with this hash.
    Hash(String),
    /// One client, with this node of its capabilities.
    Client(FullJid, String),
}

/// A client of a contact, with the capabilities that it has sent to `owner`.
#[derive(Debug, Clone)]
struct Client {
    owner: BareJid,
    jid: FullJid,
    capabilities: ClientCapabilities,
}

/// Processes presence from another server to an account, or to one of its resources.
pub(super) fn receive(node: &Arc<NodeContext>, presence: &Stanza) {
    let (Some(from), Some(to), Kind::Presence(kind)) = (presence.from(), presence.to(), presence.kind())
    else {
        return;
    };
    if presence.element().has_child("x", ns::MUC_USER) {
        // An occupant of a room is no contact.
        return;
    }

    let own = Arc::clone(node);
    let owner = to.to_bare();
    let sender = from.clone();
    match (kind, from.try_as_full()) {
        (PresenceType::Available, Ok(jid)) => {
            let capabilities = ClientCapabilities::find(presence.element());
            let capabilities = capabilities.filter(|found| found.node.len() <= MAX_CAPABILITIES_BYTES);
            let jid = jid.clone();
            let is_negative = presence.priority().is_some_and(|priority| priority < 0);
            submit(node, from, &to.to_bare(), async move {
                arrive(&own, owner, jid, capabilities, is_negative).await
            });
        }
        (PresenceType::Unavailable, _) => {
            submit(node, from, &to.to_bare(), async move { leave(&own, &owner, &sender).await });
        }
        (PresenceType::Probe, _) => {
            submit(node, from, &to.to_bare(), async move { follow_probe(&own, &owner, sender).await });
        }
        _ => {}
    }
}

/// Queues work behind the earlier work for the same sender and account.
fn submit(
    node: &Arc<NodeContext>,
    from: &Jid,
    owner: &BareJid,
    work: impl Future<Output = Result<Effects, StorageError>> + Send + 'static,
) {
    let Some(counted) = SiteJob::begin(node, from) else {
        node.metrics.dropped(Dropped::ModuleFull);
        return;
    };

    // The queue does not keep the content of the presence, which can be large.
    let stanza = Stanza::presence(PresenceType::Available, from.clone(), Some(owner.clone().into()));
    let packet = Packet::new(stanza, Pass::Account(owner.clone()));
    let jid = from.clone();
    let work = async move {
        let _counted = counted;
        work.await.unwrap_or_else(|error| {
            warn!(
                %jid,
                %error,
                "cannot process a remote client's presence: it may miss notifications until the next one"
            );
            Effects::new()
        })
    };

    let job = Job::new(Arc::clone(&node.state::<RemotePresence>().queue), packet, Box::pin(work));
    // A full queue is counted there, and presence gets no error.
    let _ = background::submit(node, job, None);
}

/// Records an available client. Only addresses in the roster are recorded, so strangers fill nothing. A subscription is not needed
/// yet: when it is approved, the client does not send its presence again.
async fn arrive(
    node: &Arc<NodeContext>,
    owner: BareJid,
    jid: FullJid,
    capabilities: Option<ClientCapabilities>,
    is_negative: bool,
) -> Result<Effects, StorageError> {
    let rows = RemoteClients { node, owner: &owner };
    let before = rows.get(&jid).await?;
    let name = capabilities.as_ref().map(|capabilities| capabilities.node.clone()).unwrap_or_default();
    if let Some(known) = before.as_ref().filter(|known| known.capabilities == name && known.nodes.is_some()) {
        if known.is_negative != is_negative {
            rows.put(&jid, &RemoteClient { is_negative, ..known.clone() }).await?;
        }
        return Ok(Effects::new());
    }

    let judged = node.storage.ask(CheckPeer { owner: owner.clone(), peer: jid.clone().into() }).await?;
    // A request for a subscription alone creates an item that is not listed.
    if !judged.item.is_some_and(|item| item.listed) || judged.denied.meets(Kinds::OTHER) {
        return Ok(Effects::new());
    }

    let nodes = match capabilities.as_ref().map(|capabilities| &capabilities.hash) {
        None => Some(Vec::new()),
        Some(None) => None,
        Some(Some(hash)) => {
            interests::find(node, &owner, &jid, hash.text()).await.map(|nodes| nodes.to_vec())
        }
    };
    let client = RemoteClient { capabilities: name, nodes, is_negative, since: node.now() };
    match &before {
        None => rows.add(&jid, &client).await?,
        Some(known) if known.capabilities == client.capabilities && client.nodes.is_none() => {}
        Some(_) => rows.put(&jid, &client).await?,
    }

    match (client.nodes, capabilities) {
        (Some(mut nodes), _) => {
            let earlier = before.and_then(|before| before.nodes).unwrap_or_default();
            nodes.retain(|name| !earlier.contains(name));
            last_items::for_remote_address(node, &owner, jid.into(), nodes).await
        }
        (None, Some(capabilities)) => {
            let hash = capabilities.hash.as_ref().map(|hash| Subject::Hash(hash.text().to_owned()));
            let client = Client { owner, jid, capabilities };
            let subject = hash.unwrap_or_else(|| client.own_subject());
            Ok(client.ask(node, subject))
        }
        (None, None) => Ok(Effects::new()),
    }
}

/// Forgets a client. Unavailable presence from the bare JID says that the contact has none (RFC 6121 §4.3.2).
async fn leave(node: &NodeContext, owner: &BareJid, from: &Jid) -> Result<Effects, StorageError> {
    let rows = RemoteClients { node, owner };
    let ended: Vec<FullJid> = match from.try_as_full() {
        // Reading first keeps the presence of strangers out of the log of the store.
        Ok(jid) => rows.get(jid).await?.map(|_| jid.clone()).into_iter().collect(),
        Err(contact) => rows.of_contact(contact).await?.into_keys().collect(),
    };
    for jid in ended {
        rows.remove(&jid).await?;
    }
    Ok(Effects::new())
}

/// A probe shows that a client has logged in, or that its server has lost this one for a while. It gets the device lists if its
/// presence will not lead to them: because the owner gets none, or because the client seems to have been available all the time.
async fn follow_probe(node: &Arc<NodeContext>, owner: &BareJid, from: Jid) -> Result<Effects, StorageError> {
    let judged = node.storage.ask(CheckPeer { owner: owner.clone(), peer: from.clone() }).await?;
    let Some(item) = judged.item.filter(|item| item.subscription.is_from()) else {
        return Ok(Effects::new());
    };
    let mut clients = RemoteClients { node, owner }.of_contact(&from.to_bare()).await?;
    let now = node.now();
    clients.retain(|jid, client| {
        now.since(client.since) > SAME_LOGIN_WINDOW
            && (from.resource().is_none() || jid.as_str() == from.as_str())
    });
    if item.subscription.is_to() && clients.is_empty() {
        return Ok(Effects::new());
    }
    let wanted = from.try_as_full().ok().and_then(|jid| clients.remove(jid)?.nodes);
    last_items::for_remote_address(node, owner, from, wanted.unwrap_or_else(device_lists)).await
}

/// The last items for a contact who may see the owner's presence from now on.
pub(super) async fn welcome(
    node: &Arc<NodeContext>,
    owner: &BareJid,
    contact: &BareJid,
) -> Result<Effects, StorageError> {
    let clients = RemoteClients { node, owner }.of_contact(contact).await?;
    if clients.is_empty() {
        return last_items::for_remote_address(node, owner, contact.clone().into(), device_lists()).await;
    }
    let mut effects = Effects::new();
    for (jid, client) in clients {
        let nodes = client.nodes.unwrap_or_else(device_lists);
        effects.extend(last_items::for_remote_address(node, owner, jid.into(), nodes).await?);
    }
    Ok(effects)
}

fn device_lists() -> Vec<String> {
    DEVICE_LISTS.map(str::to_owned).into()
}

impl Client {
    fn own_subject(&self) -> Subject {
        Subject::Client(self.jid.clone(), self.capabilities.node.clone())
    }

    /// Waits for the query about `subject`, and sends it to this client if there is none yet.
    fn ask(self, node: &Arc<NodeContext>, subject: Subject) -> Effects {
        let mut queries = node.state::<RemotePresence>().queries.lock();
        if queries.clients >= MAX_WAITING_CLIENTS {
            drop(queries);
            self.settle(node, None);
            return Effects::new();
        }
        let waiting = queries.waiting.entry(subject.clone()).or_default();
        let is_first = waiting.is_empty();
        waiting.push(self.clone());
        queries.clients += 1;
        drop(queries);
        if !is_first {
            return Effects::new();
        }

        let query =
            Element::builder("query", ns::DISCO_INFO).set(name!("node"), &self.capabilities.node).build();
        // Some clients answer only their contacts.
        let addresses = (Jid::from(self.owner.clone()), Jid::from(self.jid.clone()));
        let Ok((iq, answer)) = node.requests.begin(addresses, IqType::Get, query, interests::DISCO_TIMEOUT)
        else {
            return self.conclude(node, &subject, None);
        };
        let own = Arc::clone(node);
        answer.then(node, move |outcome| self.conclude(&own, &subject, outcome.ok().as_ref()));
        vec![Effect::Route(iq)]
    }

    /// Ends the query that this client has got. An answer counts for others only if it matches the hash (XEP-0115 §5.4). Otherwise
    /// each of them is asked itself.
    fn conclude(self, node: &Arc<NodeContext>, subject: &Subject, answer: Option<&Stanza>) -> Effects {
        let query = answer.and_then(Stanza::payload);
        let nodes = query.and_then(Info::parse).map(|info| interests::wanted_nodes(&self.jid, &info));
        let lang = answer.and_then(|answer| answer.element().lang());
        let matches = |hash: &&CapabilityHash| query.is_some_and(|query| hash.is_of(query, lang));
        let proven = self.capabilities.hash.as_ref().filter(matches).zip(nodes.clone());

        let mut effects = Effects::new();
        if let Some((hash, nodes)) = &proven {
            effects.push(interests::remember(node, &self.owner, &self.jid, hash.text(), nodes));
        } else {
            debug!(jid = %self.jid, "a client's capabilities could not be verified");
        }

        let waiting = {
            let mut queries = node.state::<RemotePresence>().queries.lock();
            let waiting = queries.waiting.remove(subject).unwrap_or_default();
            queries.clients = queries.clients.saturating_sub(waiting.len());
            waiting
        };
        for client in waiting {
            if proven.is_some() || client.jid == self.jid {
                client.settle(node, nodes.clone());
            } else {
                let subject = client.own_subject();
                effects.extend(client.ask(node, subject));
            }
        }
        effects
    }

    /// Records what the client wants, unless it has left or sent other capabilities, and sends the last items. If `nodes` are
    /// unknown, it gets the device lists, and all notifications until its next presence.
    fn settle(self, node: &Arc<NodeContext>, nodes: Option<Arc<[String]>>) {
        let own = Arc::clone(node);
        let from = Jid::from(self.jid.clone());
        let account = self.owner.clone();
        submit(node, &from, &account, async move {
            let Client { owner, jid, capabilities } = self;
            let rows = RemoteClients { node: &own, owner: &owner };
            let row = rows.get(&jid).await?;
            let Some(row) = row.filter(|row| row.capabilities == capabilities.node && row.nodes.is_none())
            else {
                return Ok(Effects::new());
            };
            let nodes = nodes.map(|nodes| nodes.to_vec());
            if nodes.is_some() {
                rows.put(&jid, &RemoteClient { nodes: nodes.clone(), ..row }).await?;
            }
            last_items::for_remote_address(&own, &owner, jid.into(), nodes.unwrap_or_else(device_lists)).await
        });
    }
}
