//! The last items of nodes, for a client that comes online and for a new contact (XEP-0163 §4.3.4), and for a new subscriber
//! (XEP-0060 §6.1.7).
//!
//! Together they can be far more than the buffers of a session hold. So they are read page by page, and sent in batches.

use std::collections::hash_map::Entry;
use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use tokio::time::{sleep, timeout};
use tracing::{debug, warn};

use althing_cluster::routes::BindIndex;
use althing_engine::core::context::NodeContext;
use althing_engine::core::effect::{Effect, Later};
use althing_engine::core::pipeline::Effects;
use althing_engine::routing::messages::timestamps;
use althing_engine::session::handle::SessionHandle;
use althing_proto::jid::{BareJid, Jid};
use althing_proto::pubsub::{Event, NodeConfig, SendLast, notified_node};
use althing_proto::stanza::Stanza;
use althing_storage::{LastItem, ListPubsubNodes, NodeName, PubsubItem, ReadLastItems, StorageError};

use super::items::{event_of, load_payload};
use super::order::{self, Order};
use super::peers::{peer, peer_check, peer_with};
use super::request::with_subscription;
use super::store::{self, StoredNode};
use super::{bookmarks, profile_privacy, remote_presence};

/// Maximum number of accounts whose nodes one query reads.
const OWNERS_PER_QUERY: usize = 250;

/// A batch for a session ends when it has this size. It fits into the free half of the smallest outbox.
const SESSION_BATCH_BYTES: usize = 16 << 10;

/// How long the last items for a session may occupy a worker of the presence module. The rest is sent by a task of its own.
const WORKER_TIMEOUT: Duration = Duration::from_secs(2);

/// The delay between two batches for a new contact. The sessions can be on other nodes, so their buffers cannot be watched.
const CONTACT_BATCH_DELAY: Duration = Duration::from_millis(500);

/// After this time, no notification of an earlier change than an item is on its way any more.
const SETTLED_AFTER: Duration = Duration::from_mins(5);

/// The notification with the last item of a node, for `to`. `position` was read before the item. `None` if the item has expired or
/// was deleted meanwhile.
pub(super) async fn notification(
    stored: StoredNode<'_>,
    config: &NodeConfig,
    mut item: PubsubItem,
    position: Option<u64>,
    to: &Jid,
) -> Result<Option<Stanza>, StorageError> {
    let now = stored.context.now();
    if config.options.has_expired(item.stamp, now)
        || config.has_payloads && !load_payload(stored, &mut item).await?
    {
        return Ok(None);
    }

    let mut event = event_of(&item, config)?;
    if profile_privacy::is_profile(stored)
        && let Event::Published { payload: Some(payload), .. } = &mut event
    {
        Box::pin(profile_privacy::filter_vcard4(stored.context, stored.owner, to, vec![payload])).await?;
    }

    let message = event.message(stored.owner, stored.name);
    let message = timestamps::delayed(&message, stored.owner, item.stamp);
    let is_settled = now.since(item.stamp) > SETTLED_AFTER;
    let order = Order::of(position, config).map(|order| if is_settled { order.settled() } else { order });
    Ok(Some(order::addressed(stored.context, &message, order, to.clone())))
}

/// Whether the last item is sent to those who see the owner's presence. What a node has kept from the time when it stored items is
/// not its last one.
fn is_sent(config: &NodeConfig) -> bool {
    config.send_last == SendLast::OnSubscriptionAndPresence && config.notifies && config.persists
}

/// Reads the last items that one user may see.
struct Reader {
    node: Arc<NodeContext>,
    to: Jid,
    /// The positions of the owners, from before the current page was read.
    positions: HashMap<BareJid, u64>,
    /// The remaining queries, the next one last.
    queries: Vec<ReadLastItems>,
    page: std::vec::IntoIter<LastItem>,
}

impl Reader {
    fn new(node: &Arc<NodeContext>, to: Jid, owners: &[BareJid], nodes: &[String]) -> Self {
        let query = |owners: &[BareJid]| ReadLastItems { owners: owners.to_vec(), nodes: nodes.to_vec() };
        let queries = owners.chunks(OWNERS_PER_QUERY).rev().map(query).collect();
        Reader {
            node: Arc::clone(node),
            to,
            positions: HashMap::new(),
            queries,
            page: Vec::new().into_iter(),
        }
    }

    fn is_done(&self) -> bool {
        self.page.len() == 0 && self.queries.is_empty()
    }

    /// The next notifications, until they have `bytes` together.
    async fn read_batch(&mut self, bytes: usize) -> Result<Vec<Stanza>, StorageError> {
        let mut batch = Vec::new();
        let mut used = 0;
        while used < bytes {
            let Some(LastItem { owner, name, node, item }) = self.page.next() else {
                let Some(query) = self.queries.pop() else { break };
                self.read_page(query).await?;
                continue;
            };
            let stored = StoredNode { context: &self.node, owner: &owner, name: &name };
            let position = self.positions.get(&owner).copied();
            match notification(stored, &node.config, item, position, &self.to).await {
                Ok(Some(message)) => {
                    used += message.to_bytes().len();
                    batch.push(message);
                }
                // A damaged item is reported where it is read, and must not keep the others from the client.
                Ok(None) | Err(StorageError::UnreadableXml) => {}
                Err(error) => return Err(error),
            }
        }
        Ok(batch)
    }

    async fn read_page(&mut self, query: ReadLastItems) -> Result<(), StorageError> {
        let (positions, mut found) = store::positions_and_last_items(&self.node, query.clone()).await?;
        self.positions = positions;
        self.queries.extend(query.rest(&found).into_iter().rev());
        found.retain(|last| is_sent(&last.node.config));
        if found.is_empty() {
            return Ok(());
        }

        let names = found.iter().map(|last| NodeName { owner: last.owner.clone(), node: last.name.clone() });
        let names: Vec<NodeName> = names.collect();
        let mut checks: Vec<_> = found.iter().filter_map(|last| peer_check(&last.owner, &self.to)).collect();
        checks.dedup();
        let owners: Vec<BareJid> = checks.iter().map(|check| check.owner.clone()).collect();
        let (options, policies) = store::options_and_policies(&self.node, names, checks).await?;
        let policies: HashMap<_, _> = owners.into_iter().zip(policies).collect();

        let mut readable = Vec::with_capacity(found.len());
        for (mut last, options) in found.into_iter().zip(options) {
            last.node.config.options = options;
            let peer = peer_with(&self.node, &last.owner, &self.to, policies.get(&last.owner));
            let stored = StoredNode { context: &self.node, owner: &last.owner, name: &last.name };
            if with_subscription(stored, &last.node, peer).await?.check_read(&last.node).is_ok() {
                readable.push(last);
            }
        }
        self.page = readable.into_iter();
        Ok(())
    }
}

/// The sessions that are getting last items, each with the nodes that its client has asked for since. A session has one feed at a
/// time, however often its client changes its capabilities.
#[derive(Debug, Default)]
pub(super) struct Feeds(Mutex<HashMap<BindIndex, BTreeSet<String>>>);

/// Sends a client the last items of these `nodes` of its `contacts`, as fast as it reads them.
pub(super) async fn send_to_session(
    node: &Arc<NodeContext>,
    session: Arc<SessionHandle>,
    contacts: Vec<BareJid>,
    mut nodes: Vec<String>,
) {
    match node.state::<Feeds>().0.lock().entry(session.index) {
        Entry::Occupied(mut waiting) => {
            let wanted = session.shown().interests();
            waiting.get_mut().retain(|name| wanted.nodes.contains(name));
            waiting.get_mut().extend(nodes);
            return;
        }
        Entry::Vacant(waiting) => waiting.insert(BTreeSet::new()),
    };

    let node = Arc::clone(node);
    let mut feed = Box::pin(async move {
        while !nodes.is_empty() {
            if let Err(error) = feed(&node, &session, &contacts, &nodes).await {
                warn!(
                    jid = %session.jid,
                    %error,
                    "cannot read the last PEP items of a client's contacts: some are not sent"
                );
            }
            let mut feeds = node.state::<Feeds>().0.lock();
            nodes = feeds.remove(&session.index).into_iter().flatten().collect();
            if !nodes.is_empty() {
                feeds.insert(session.index, BTreeSet::new());
            }
        }
    });

    if timeout(WORKER_TIMEOUT, &mut feed).await.is_err() {
        tokio::spawn(feed);
    }
}

async fn feed(
    node: &Arc<NodeContext>,
    session: &SessionHandle,
    contacts: &[BareJid],
    nodes: &[String],
) -> Result<(), StorageError> {
    let mut reader = Reader::new(node, session.jid.clone().into(), contacts, nodes);
    let mut batch = Vec::new();
    if nodes.iter().any(|name| name == bookmarks::STORAGE) {
        match bookmarks::last_list(node, &session.jid).await {
            Ok(list) => batch.extend(list),
            Err(error) => warn!(
                jid = %session.jid,
                %error,
                "cannot read the legacy bookmark list: it is not sent to the client"
            ),
        }
    }

    while !batch.is_empty() || !reader.is_done() {
        session.pressure().relieved().await;
        if session.pressure().is_ending() {
            debug!(jid = %session.jid, "a session ended before it received all last PEP items");
            break;
        }

        if batch.is_empty() {
            batch = reader.read_batch(SESSION_BATCH_BYTES).await?;
        }
        let wanted = session.shown().interests();
        batch.retain(|message| {
            notified_node(message).is_some_and(|name| wanted.nodes.iter().any(|own| own == name))
        });
        let effects = batch.drain(..).map(Effect::Route).collect();
        // A session that has ended returns the effects, and nobody else needs them.
        session.return_effects(effects, (None, None), ()).await;
    }
    Ok(())
}

/// The last items of an account for a contact who may see its presence from now on. Each node of the cluster passes them to those of
/// the contact's clients that want them.
pub(crate) async fn last_items_for(node: &Arc<NodeContext>, owner: &BareJid, contact: &BareJid) -> Effects {
    if node.is_remote(contact) {
        let effects = remote_presence::welcome(node, owner, contact).await;
        return effects.unwrap_or_else(|error| contact_misses_items(contact, &error));
    }
    if !node.serves(contact.domain().as_str()) {
        // A component knows what its clients want, and asks for it.
        return Effects::new();
    }

    let opened = async {
        let nodes = node.storage.list(ListPubsubNodes::of(owner)).await?.into_iter();
        let nodes = nodes.filter(|(_, state)| state.items > 0 && is_sent(&state.config));
        let nodes: Vec<String> = nodes.map(|(name, _)| name).collect();
        if nodes.is_empty() {
            return Ok(None);
        }
        Ok::<_, StorageError>(Some(Reader::new(
            node,
            contact.clone().into(),
            std::slice::from_ref(owner),
            &nodes,
        )))
    };

    match opened.await {
        Ok(Some(reader)) => batches_for_contact(reader, Duration::ZERO).await,
        Ok(None) => Effects::new(),
        Err(error) => contact_misses_items(contact, &error),
    }
}

/// The last items of these `nodes` of an account for an address of another server, if it may see the account's presence.
pub(super) async fn for_remote_address(
    node: &Arc<NodeContext>,
    owner: &BareJid,
    to: Jid,
    nodes: Vec<String>,
) -> Result<Effects, StorageError> {
    if nodes.is_empty() || !peer(node, owner, &to).await?.sees_presence {
        return Ok(Effects::new());
    }
    let reader = Reader::new(node, to, std::slice::from_ref(owner), &nodes);
    Ok(batches_for_contact(reader, Duration::ZERO).await)
}

/// After `delay`, the effects that send the next batch and then the rest.
fn batches_for_contact(mut reader: Reader, delay: Duration) -> BoxFuture<'static, Effects> {
    Box::pin(async move {
        if !delay.is_zero() {
            sleep(delay).await;
        }
        let contact = reader.to.to_bare();
        let bytes = reader.node.config().limits.mailbox_bytes / 2;
        let bytes = bytes.min(reader.node.config().limits.outbox_bytes / 2);
        let batch = match reader.read_batch(bytes).await {
            Ok(batch) => batch,
            Err(error) => return contact_misses_items(&contact, &error),
        };
        let is_remote = reader.node.is_remote(&reader.to);
        let send = |stanza| match is_remote {
            true => Effect::Route(stanza),
            false => Effect::FanOut { stanza, to: vec![contact.clone()], hidden: None },
        };
        let rest = (!reader.is_done())
            .then(|| Effect::Later(Later(batches_for_contact(reader, CONTACT_BATCH_DELAY))));
        batch.into_iter().map(send).chain(rest).collect()
    })
}

fn contact_misses_items(contact: &BareJid, error: &StorageError) -> Effects {
    warn!(jid = %contact, %error, "cannot read the last PEP items for a new contact: some are not sent");
    Effects::new()
}
