//! Whom the changes of a node are announced to: those who see the owner's presence (XEP-0163 §4.1), and subscribers.
//!
//! Each node of the cluster passes a notification to those of its clients that want it (`interests.rs`). For contacts on other
//! servers, the publishing node chooses the clients (`remote_clients.rs`).

use std::collections::{BTreeSet, HashMap, HashSet};
use std::sync::Arc;

use althing_base::rules::privacy_rules::{Decision, Rules};
use althing_engine::core::context::NodeContext;
use althing_engine::core::effect::{Effect, Hidden};
use althing_engine::core::pipeline::{Effects, Packet, View};
use althing_proto::jid::{BareJid, Jid};
use althing_proto::ns;
use althing_proto::privacy::Kinds;
use althing_proto::pubsub::{AccessModel, SubscriptionState};
use althing_proto::roster::RosterItem;
use althing_proto::stanza::{MessageType, Stanza};
use althing_proto::xml::Element;
use althing_storage::{
    AddedNodeOptions, ListSubscriptions, LoadPrivacy, LoadRoster, PubsubNode, StorageError, WhichList,
};

use super::access::Requester;
use super::order::{Order, with_order};
use super::remote_clients::{self, RemoteClients};
use super::store::StoredNode;
use super::{Refused, Request};

/// The accounts that see the owner's presence, the owner's own among them.
#[derive(Debug, Clone)]
pub(super) struct Audience {
    to: Vec<BareJid>,
    hidden: Option<Box<Hidden>>,
}

impl Audience {
    /// The audience of the session's own presence. `None` if the session belongs to another user than the node.
    pub(super) fn of_session(packet: &Packet, owner: &BareJid, view: &View<'_>) -> Option<Self> {
        let session = view.session.filter(|session| session.account() == owner)?;
        match session.broadcast(packet.stanza.clone()) {
            Effect::FanOut { mut to, hidden, .. } => {
                if !to.contains(owner) {
                    to.push(owner.clone());
                }
                Some(Audience { to, hidden })
            }
            _ => None,
        }
    }

    /// Removes the accounts of other servers, and returns those of their addresses that get a notification of the node `name`.
    async fn take_remote(&mut self, node: &NodeContext, owner: &BareJid, name: &str) -> Vec<Jid> {
        if !self.to.iter().any(|user| node.is_remote(user)) {
            return Vec::new();
        }
        let mut known = RemoteClients { node, owner }.by_contact().await;
        let mut addresses = Vec::new();
        for (at, contact) in self.to.iter().enumerate().filter(|(_, user)| node.is_remote(user)) {
            let may_see = |jid: &Jid| {
                let Some(hidden) = self.hidden.as_deref() else { return true };
                hidden.subscriptions.get(at).is_none_or(|subscription| {
                    hidden.rules.decide(jid, || *subscription, Kinds::PRESENCE_OUT) == Decision::Allow
                })
            };
            let clients = known.remove(contact).unwrap_or_default();
            addresses.extend(remote_clients::addresses(contact, &clients, name, may_see));
        }
        self.retain(|user| !node.is_remote(user));
        addresses
    }

    /// Removes the accounts that do not satisfy `is_kept`.
    fn retain(&mut self, is_kept: impl Fn(&BareJid) -> bool) {
        let mut subscriptions = Vec::new();
        let known = self.hidden.as_deref().map(|hidden| hidden.subscriptions.as_slice()).unwrap_or_default();
        let mut to = Vec::new();
        let mut known = known.iter();
        for user in std::mem::take(&mut self.to) {
            let subscription = known.next();
            if is_kept(&user) {
                subscriptions.extend(subscription);
                to.push(user);
            }
        }
        self.to = to;
        if let Some(hidden) = &mut self.hidden {
            hidden.subscriptions = subscriptions;
        }
    }
}

/// The owner's roster and default privacy list, which decide about any number of users without further queries.
#[derive(Default)]
struct Relations {
    roster: HashMap<BareJid, RosterItem>,
    rules: Option<Arc<Rules>>,
}

impl Relations {
    async fn load(node: &NodeContext, owner: &BareJid) -> Result<Self, StorageError> {
        let roster = node.storage.ask(LoadRoster { owner: owner.clone() }).await?.items;
        let lists = LoadPrivacy { owner: owner.clone(), which: WhichList::Default };
        let list = node.storage.ask(lists).await?.list;
        let rules = list.and_then(|list| Rules::of(&list, &roster, &node.seen_keys)).map(Arc::new);
        Ok(Relations { roster: roster.into_iter().map(|item| (item.jid.clone(), item)).collect(), rules })
    }

    fn allows(&self, jid: &Jid, kind: Kinds) -> bool {
        let subscription =
            || self.roster.get(&jid.to_bare()).map(|item| item.subscription).unwrap_or_default();
        self.rules.as_ref().is_none_or(|rules| rules.decide(jid, subscription, kind) == Decision::Allow)
    }

    fn groups(&self, user: &BareJid) -> Vec<String> {
        self.roster.get(user).map(|item| item.groups.clone()).unwrap_or_default()
    }

    /// The accounts that see the presence of a session with the default privacy list.
    fn audience(&self, owner: &BareJid) -> Audience {
        let single = self.rules.as_ref().filter(|rules| rules.names_resources());
        let seers = self.roster.values().filter(|item| {
            let jid = Jid::from(item.jid.clone());
            item.subscription.is_from() && (single.is_some() || self.allows(&jid, Kinds::PRESENCE_OUT))
        });
        let (mut to, subscriptions): (Vec<_>, Vec<_>) =
            seers.map(|item| (item.jid.clone(), item.subscription)).unzip();
        to.push(owner.clone());
        let hidden = single.map(|rules| Box::new(Hidden { rules: Arc::clone(rules), subscriptions }));
        Audience { to, hidden }
    }

    /// A subscriber as the owner sees this user.
    fn subscriber(&self, owner: &BareJid, jid: &Jid) -> Requester {
        let account = jid.to_bare();
        let sees = self.roster.get(&account).is_some_and(|item| item.subscription.is_from());
        Requester {
            is_owner: account == *owner,
            sees_presence: sees && self.allows(jid, Kinds::PRESENCE_OUT),
            is_blocked: !self.allows(jid, Kinds::OTHER),
            groups: self.groups(&account),
            is_subscribed: true,
            account,
        }
    }
}

/// The subscribers of a node whose `pubsub#notification_type` is `normal` (XEP-0060 §16.4.4).
struct NormalSubscribers {
    addresses: Vec<Jid>,
    /// Whether the messages must not be kept for those who are offline.
    is_presence_based: bool,
}

impl NormalSubscribers {
    /// Takes the addresses out of `subscribers` if the node has this type of notifications.
    fn take(subscribers: &mut Vec<Jid>, added: &AddedNodeOptions) -> Self {
        let addresses = if added.has_normal_notifications { std::mem::take(subscribers) } else { Vec::new() };
        NormalSubscribers { addresses, is_presence_based: added.is_presence_based }
    }

    /// The effects that send the content of `headline` to each of them. The messages have no position, because a session must not
    /// drop an event that a later one has overtaken.
    fn notify(self, node: &NodeContext, headline: &Stanza) -> Effects {
        if self.addresses.is_empty() {
            return Effects::new();
        }
        let Some(from) = headline.from() else { return Effects::new() };

        let hint = self.is_presence_based.then(|| Element::bare("no-store", ns::HINTS));
        let content = headline.element().children().cloned().chain(hint);
        let message = Stanza::message(MessageType::Normal, from.clone(), None, content);

        let (connected, others): (Vec<Jid>, Vec<Jid>) = self.addresses.into_iter().partition(|jid| {
            jid.try_as_full()
                .is_ok_and(|full| !node.serves(jid.domain().as_str()) || node.routes.locate(full).is_some())
        });
        // A normal message to an absent resource would be refused (RFC 6121 §8.5.3.2.1), so its account gets it. Apps subscribe
        // a new resource at each login, so an account that is reached through another one needs no copy.
        let reached: HashSet<BareJid> = connected.iter().map(Jid::to_bare).collect();
        let is_needed = |jid: &&Jid| {
            jid.resource().is_none() || !self.is_presence_based && !reached.contains(&jid.to_bare())
        };
        let accounts: BTreeSet<BareJid> = others.iter().filter(is_needed).map(Jid::to_bare).collect();
        let all = connected.into_iter().chain(accounts.into_iter().map(Jid::from));
        all.map(|jid| Effect::Route(message.with_to(jid))).collect()
    }
}

/// The receivers of a notification.
pub(super) struct Receivers {
    /// Accounts whose sessions get it. It is sent to each node of the cluster once.
    accounts: Audience,
    /// Other addresses.
    others: Vec<Jid>,
    /// Subscribers who get normal messages instead of headlines.
    normal: NormalSubscribers,
}

impl Receivers {
    /// The effects that send `message` to all receivers. Only users of this server get its `order`.
    pub(super) fn notify(self, node: &NodeContext, message: &Stanza, order: Option<Order>) -> Effects {
        let ordered = with_order(message, order);
        let route = |jid: Jid| {
            let message = if node.serves(jid.domain().as_str()) { &ordered } else { message };
            Effect::Route(message.with_to(jid))
        };
        let mut effects: Effects = self.others.into_iter().map(route).collect();
        effects.extend(self.normal.notify(node, message));
        let is_local = |user: &BareJid| node.serves(user.domain().as_str());
        let mut local = self.accounts;
        let foreign: Vec<BareJid> = local.to.iter().filter(|user| !is_local(user)).cloned().collect();
        if !foreign.is_empty() {
            local.retain(is_local);
            effects.push(Effect::FanOut { stanza: message.clone(), to: foreign, hidden: None });
        }
        if !local.to.is_empty() {
            effects.push(Effect::FanOut { stanza: ordered, to: local.to, hidden: local.hidden });
        }
        effects
    }
}

/// The subscriptions of a node, and the options that determine how they are notified.
async fn load_subscriptions(
    stored: StoredNode<'_>,
    state: &PubsubNode,
) -> Result<(Vec<(Jid, SubscriptionState)>, AddedNodeOptions), StorageError> {
    if state.subscriptions == 0 {
        return Ok(Default::default());
    }
    let subscriptions = stored.context.storage.list(ListSubscriptions::of(stored.owner, stored.name));
    futures_util::future::try_join(subscriptions, stored.added_options()).await
}

/// The subscribers of a node of a service who may read it. `with_pending`: also those whom the owner has not approved yet.
pub(super) async fn subscribers(
    node: &NodeContext,
    (service, name): (&BareJid, &str),
    state: &PubsubNode,
    with_pending: bool,
) -> Result<Receivers, StorageError> {
    let is_notified = |(jid, subscription): &(Jid, SubscriptionState)| {
        let reader = Requester { is_subscribed: true, sees_presence: true, ..Requester::new(jid.to_bare()) };
        (*subscription == SubscriptionState::Subscribed || with_pending) && reader.check_read(state).is_ok()
    };
    let (all, added) = load_subscriptions(StoredNode { context: node, owner: service, name }, state).await?;
    let mut receivers: Vec<Jid> = all.into_iter().filter(is_notified).map(|(jid, _)| jid).collect();
    let normal = NormalSubscribers::take(&mut receivers, &added);
    let (others, to): (Vec<Jid>, Vec<Jid>) = receivers.into_iter().partition(|jid| jid.resource().is_some());
    let to = to.iter().map(Jid::to_bare).collect();
    Ok(Receivers { accounts: Audience { to, hidden: None }, others, normal })
}

/// The receivers of notifications of the node `name`. `with_pending`: also users whom the owner has not approved yet.
pub(super) async fn receivers(
    request: &Request,
    name: &str,
    state: &PubsubNode,
    with_pending: bool,
) -> Result<Receivers, Refused> {
    let node = &request.node;
    let owner = &request.owner;
    if request.is_for_service() {
        return Ok(subscribers(node, (owner, name), state, with_pending).await?);
    }

    let needs_relations =
        request.audience.is_none() || state.subscriptions > 0 || state.config.access == AccessModel::Roster;
    let relations = match needs_relations {
        true => Relations::load(node, owner).await?,
        false => Relations::default(),
    };
    let mut audience = request.audience.clone().unwrap_or_else(|| relations.audience(owner));
    audience.retain(|user| {
        let is_owner = user == owner;
        let groups = relations.groups(user);
        let reader = Requester { is_owner, groups, sees_presence: true, ..Requester::new(user.clone()) };
        reader.check_read(state).is_ok()
    });

    let (subscriptions, added) = load_subscriptions(request.stored(name), state).await?;
    // Subscribers are notified whatever their clients ask for, as long as they may read the node.
    let is_notified = |(jid, subscription): &(Jid, SubscriptionState)| {
        (*subscription == SubscriptionState::Subscribed || with_pending)
            && relations.subscriber(owner, jid).check_read(state).is_ok()
    };
    let mut others: Vec<Jid> = subscriptions.into_iter().filter(is_notified).map(|(jid, _)| jid).collect();

    let known: HashSet<&str> = others.iter().map(Jid::as_str).collect();
    audience.retain(|user| !known.contains(user.as_str()));
    let mut remote = audience.take_remote(node, owner, name).await;
    remote.retain(|jid| !known.contains(jid.as_str()));
    let normal = NormalSubscribers::take(&mut others, &added);
    others.extend(remote);
    Ok(Receivers { accounts: audience, others, normal })
}
