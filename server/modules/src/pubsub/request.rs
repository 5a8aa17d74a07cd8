//! A request to the nodes of an account or of a service: who sends it, and what all kinds of requests have in common.

use std::sync::Arc;

use data_encoding::HEXLOWER;

use althing_base::config::Creators;
use althing_base::rules::delivery_rules::is_of_account;
use althing_engine::core::context::NodeContext;
use althing_engine::core::pipeline::{Effects, Packet, Pass, View};
use althing_proto::form::{Form, FormKind};
use althing_proto::jid::{BareJid, Jid};
use althing_proto::ns;
use althing_proto::pubsub::{Affiliation, Event, MAX_ITEMS, NodeConfig, SubscriptionState};
use althing_proto::stanza::{IqType, Kind, Stanza, StanzaCondition, StanzaError};
use althing_proto::xml::build::{BuilderExt, ElementExt};
use althing_proto::xml::{Element, name};
use althing_storage::{
    AddedNodeOptions, FindSubscriptions, ListPubsubNodes, PubsubNode, PutPubsubNode, StorageError,
};

use super::access::{Requester, error};
use super::notify::Audience;
use super::options::{changed_options, not_acceptable};
use super::order::Order;
use super::peers::{peer, peer_check, peer_with};
use super::store::{self, StoredNode};
use super::{access, bookmarks, discovery, items, nodes, notify, options, publish, subscriptions};
use crate::vcard4;

/// How often a change is tried if others change the same node at the same time.
pub(super) const ATTEMPTS: usize = 10;

/// Why a request is not fulfilled.
#[derive(Debug)]
pub(super) enum Refused {
    Request(StanzaError),
    Storage(StorageError),
}

impl Refused {
    /// The error for the client.
    pub(super) fn into_error(self) -> StanzaError {
        match self {
            Refused::Request(error) => error,
            Refused::Storage(StorageError::UnknownUser { .. }) => StanzaCondition::ItemNotFound.into(),
            Refused::Storage(error) if is_of_client(&error) => {
                StanzaError::new(StanzaCondition::ResourceConstraint, error.to_string())
            }
            Refused::Storage(_) => StanzaCondition::InternalServerError.into(),
        }
    }
}

impl From<StanzaError> for Refused {
    fn from(error: StanzaError) -> Self {
        Refused::Request(error)
    }
}

impl From<StanzaCondition> for Refused {
    fn from(condition: StanzaCondition) -> Self {
        Refused::Request(condition.into())
    }
}

impl From<StorageError> for Refused {
    fn from(error: StorageError) -> Self {
        Refused::Storage(error)
    }
}

/// The result of a request, and what follows from it.
#[derive(Default)]
pub(super) struct Answer {
    pub(super) payload: Option<Element>,
    pub(super) effects: Effects,
}

impl From<Element> for Answer {
    fn from(payload: Element) -> Self {
        Answer { payload: Some(payload), ..Answer::default() }
    }
}

impl From<Effects> for Answer {
    fn from(effects: Effects) -> Self {
        Answer { effects, ..Answer::default() }
    }
}

/// A request, which has reached the account or service that the nodes belong to.
pub(crate) struct Request {
    pub(super) node: Arc<NodeContext>,
    pub(super) packet: Packet,
    pub(super) owner: BareJid,
    pub(super) from: Jid,
    /// Who sees the owner's presence, if the owner sends the request.
    pub(super) audience: Option<Audience>,
}

impl Request {
    /// The request in `packet`, or one that follows from it.
    pub(crate) fn new(packet: &Packet, owner: &BareJid, view: &View<'_>) -> Self {
        Request {
            node: Arc::clone(view.node),
            packet: packet.clone(),
            owner: owner.clone(),
            from: packet.stanza.from().cloned().unwrap_or_else(|| owner.clone().into()),
            // A request that only reads announces nothing.
            audience: match packet.stanza.kind() {
                Kind::Iq(IqType::Set) | Kind::Message(_) => Audience::of_session(packet, owner, view),
                _ => None,
            },
        }
    }

    /// A request that the server makes on behalf of an account.
    pub(crate) fn of_owner(node: &Arc<NodeContext>, owner: &BareJid) -> Self {
        let from = Some(owner.clone().into());
        let element = Element::bare("iq", ns::CLIENT);
        let stanza = Stanza::from_parts(Kind::Iq(IqType::Set), from, None, element);
        let view = View { node, session: None, now: node.now() };
        Request::new(&Packet::new(stanza, Pass::Account(owner.clone())), owner, &view)
    }

    pub(super) async fn answer(&self) -> Result<Answer, Refused> {
        if matches!(self.packet.stanza.kind(), Kind::Message(_)) {
            return subscriptions::decide(self).await;
        }
        let payload = self.packet.stanza.payload();
        if payload.is_some_and(|query| query.is_ns(ns::DISCO_INFO) || query.is_ns(ns::DISCO_ITEMS)) {
            return Ok(discovery::answer(self).await?.into());
        }

        let pubsub = payload.filter(|payload| payload.name() == "pubsub");
        let pubsub = pubsub.ok_or(StanzaCondition::BadRequest)?;
        // These elements only supplement the one that names the operation.
        let is_supplement = |name| matches!(name, "publish-options" | "options" | "set");
        let wanted = pubsub.children().find(|child| !is_supplement(child.name()));
        if wanted.is_none() && pubsub.has_child("options", ns::PUBSUB) {
            // §6.3.4: subscriptions have no options that could be read or changed.
            return Err(unsupported("subscription-options"));
        }
        let wanted = wanted.ok_or(StanzaCondition::BadRequest)?;

        let is_get = self.packet.stanza.kind() == Kind::Iq(IqType::Get);
        match (is_get, pubsub.is_ns(ns::PUBSUB_OWNER), wanted.name()) {
            (true, false, "items") => items::read(self, pubsub, wanted).await,
            (false, false, "publish") => publish::publish(self, pubsub, wanted).await,
            (false, false, "retract") => items::retract(self, wanted).await,
            (false, false, "create") => nodes::create(self, pubsub, wanted).await,
            (false, false, "subscribe") => subscriptions::subscribe(self, pubsub, wanted).await,
            (false, false, "unsubscribe") => subscriptions::unsubscribe(self, wanted).await,
            (true, false, "subscriptions") => subscriptions::own(self, wanted).await,
            (true, false, "affiliations") => nodes::own_affiliations(self, wanted).await,
            (true, _, "default") => Ok(nodes::default_configuration(self, pubsub)),

            (true, true, "configure") => nodes::configuration(self, wanted).await,
            (false, true, "configure") => nodes::configure(self, wanted).await,
            (true, true, "affiliations") => nodes::affiliations(self, wanted).await,
            (false, true, "affiliations") => nodes::set_affiliations(self, wanted).await,
            (true, true, "subscriptions") => subscriptions::list(self, wanted).await,
            (false, true, "subscriptions") => subscriptions::change(self, wanted).await,
            (false, true, "purge") => items::purge(self, wanted).await,
            (false, true, "delete") => nodes::delete(self, wanted).await,
            _ => Err(error(StanzaCondition::FeatureNotImplemented, "unsupported").into()),
        }
    }

    /// Whether the nodes belong to a service, and not to an account.
    pub(super) fn is_for_service(&self) -> bool {
        self.owner.node().is_none()
    }

    /// Whether the sender owns the account that the nodes belong to.
    pub(super) fn is_from_owner(&self) -> bool {
        is_of_account(&self.from, &self.owner)
    }

    /// Whether the sender may create nodes.
    pub(super) fn may_create(&self) -> bool {
        if !self.is_for_service() {
            return self.is_from_owner();
        }
        let config = self.node.config();
        let has_account = self.from.node().is_some()
            && self.node.serves(self.from.domain().as_str())
            && !is_in_guest_domain(&self.node, &self.from);
        match config.pubsub.creators {
            Creators::Users => has_account,
            Creators::Admins => self.node.is_admin_of(&self.from.to_bare(), self.owner.domain().as_str()),
        }
    }

    /// The node with this name in the store.
    pub(super) fn stored<'a>(&'a self, name: &'a str) -> StoredNode<'a> {
        StoredNode { context: &self.node, owner: &self.owner, name }
    }

    /// A node that exists.
    pub(super) async fn find(&self, name: &str) -> Result<PubsubNode, Refused> {
        Ok(self.stored(name).find().await?.ok_or(StanzaCondition::ItemNotFound)?)
    }

    /// The sender as the owner of the node sees this user.
    pub(super) async fn requester(&self, name: &str, state: &PubsubNode) -> Result<Requester, Refused> {
        let peer = peer(&self.node, &self.owner, &self.from).await?;
        Ok(with_subscription(self.stored(name), state, peer).await?)
    }

    /// A node that exists, and the sender as its owner sees this user.
    pub(super) async fn existing_node(&self, name: &str) -> Result<(Requester, PubsubNode), Refused> {
        Ok(self.find_with_requester(name).await?.ok_or(StanzaCondition::ItemNotFound)?)
    }

    /// The same, if the node exists.
    pub(super) async fn find_with_requester(
        &self,
        name: &str,
    ) -> Result<Option<(Requester, PubsubNode)>, StorageError> {
        let found = self.stored(name).find_with(peer_check(&self.owner, &self.from)).await?;
        let Some((state, policy)) = found else { return Ok(None) };
        let peer = peer_with(&self.node, &self.owner, &self.from, policy.as_ref());
        Ok(Some((with_subscription(self.stored(name), &state, peer).await?, state)))
    }

    /// A node that the sender may configure.
    pub(super) async fn find_own(&self, name: &str) -> Result<PubsubNode, Refused> {
        let (requester, state) = self.existing_node(name).await?;
        if !requester.owns(&state) {
            requester.check_read(&state)?;
            return Err(StanzaCondition::Forbidden.into());
        }
        Ok(state)
    }

    /// A name for a node or an item that nobody else has.
    pub(super) fn random_name(&self) -> Result<String, Refused> {
        let random: [u8; 16] = self.node.random().ok_or(StanzaCondition::InternalServerError)?;
        Ok(HEXLOWER.encode(&random))
    }

    /// The nodes after `after`, sorted by name. There are no more if the list is empty.
    pub(super) async fn nodes_after(
        &self,
        after: Option<String>,
    ) -> Result<Vec<(String, PubsubNode)>, Refused> {
        let query = ListPubsubNodes { after, ..ListPubsubNodes::of(&self.owner) };
        Ok(self.node.storage.ask(query).await?.rows)
    }

    /// The configuration of a new node. Some XEPs define another one for their nodes, so it can depend on the name.
    pub(super) fn default_config(&self, name: Option<&str>) -> NodeConfig {
        if self.is_for_service() { NodeConfig::of_service() } else { account_config(name) }
    }

    /// Creates a node. Returns `false` if it exists by now.
    pub(super) async fn create(
        &self,
        name: &str,
        config: NodeConfig,
        added: Option<AddedNodeOptions>,
    ) -> Result<bool, Refused> {
        let creator = self.is_for_service().then(|| self.from.to_bare());
        let affiliations = creator.iter().map(|user| (user.clone(), Affiliation::Owner)).collect();
        self.put(name, None, PubsubNode { config, affiliations, creator, ..PubsubNode::default() }, added)
            .await
    }

    /// Writes all of a node but its items, and its added options only if they are given. Returns `false` if it is not as the sender has `seen` it.
    pub(super) async fn put(
        &self,
        name: &str,
        seen: Option<u64>,
        state: PubsubNode,
        added: Option<AddedNodeOptions>,
    ) -> Result<bool, Refused> {
        let change = PutPubsubNode {
            owner: self.owner.clone(),
            node: name.to_owned(),
            seen,
            config: state.config,
            affiliations: state.affiliations,
            creator: state.creator,
            limit: u32::try_from(self.node.config().limits.pubsub_nodes).unwrap_or(u32::MAX),
            most_items: self.most_items(),
        };
        Ok(store::put(&self.node, change, added).await?)
    }

    /// Changes a node that the sender may configure, also if others change it at the same time. The added options are taken
    /// from `form`.
    pub(super) async fn change(
        &self,
        name: &str,
        form: Option<&Form>,
        change: impl Fn(&mut PubsubNode) -> Result<(), Refused>,
    ) -> Result<PubsubNode, Refused> {
        for _ in 0..ATTEMPTS {
            let mut state = self.find_own(name).await?;
            change(&mut state)?;
            let added = match form {
                Some(_) => changed_options(&self.stored(name).added_options().await?, form)?,
                None => None,
            };
            if self.put(name, Some(state.revision), state.clone(), added).await? {
                state.revision += 1;
                self.stored(name).delete_excess(&state, self.most_items()).await;
                return Ok(state);
            }
        }
        Err(changes_too_often())
    }

    /// How many items the server keeps in a node. The configuration of the node can say more, and stays as its owner has chosen
    /// it: publish options are compared with it (XEP-0060 §7.1.5), also after a change of the limit.
    pub(super) fn most_items(&self) -> u32 {
        u32::try_from(self.node.config().limits.pubsub_items).unwrap_or(MAX_ITEMS)
    }

    /// The configuration `before` with the submitted changes.
    pub(super) fn configured(&self, before: &NodeConfig, form: Option<&Form>) -> Result<NodeConfig, Refused> {
        if let Some(var) = form.and_then(|form| options::unsupported_of_node(&form.fields)) {
            let text = format!("this value of {var} is not supported: leave the option out");
            return Err(StanzaError::new(StanzaCondition::NotAcceptable, text).into());
        }
        let mut config =
            form.map_or_else(|| Ok(before.clone()), |form| before.with(form)).map_err(not_acceptable)?;
        if self.is_for_service() {
            config = config.for_service().map_err(not_acceptable)?;
        }
        Ok(config)
    }

    /// The configuration as a form, with the choices that there are.
    pub(super) fn form(&self, config: &NodeConfig, added: &AddedNodeOptions, kind: FormKind) -> Element {
        let mut form = if self.is_for_service() { config.service_form(kind) } else { config.form(kind) };
        form.fields.extend(options::form_fields(added));
        form.to_element()
    }

    /// The effects that notify all who want it of a change, which has this `position` in the order of the store.
    pub(super) async fn announce(
        &self,
        name: &str,
        state: &PubsubNode,
        event: Event,
        position: Option<u64>,
    ) -> Result<Effects, Refused> {
        let receivers = notify::receivers(self, name, state, false).await?;
        Ok(receivers.notify(
            &self.node,
            &event.message(&self.owner, name),
            Order::of(position, &state.config),
        ))
    }
}

/// Whether the user's domain offers anonymous logins (XEP-0175). The restrictions apply to its registered users too.
pub(super) fn is_in_guest_domain(node: &NodeContext, user: &Jid) -> bool {
    node.config().auth.anonymous_hosts.iter().any(|host| host == user.domain().as_str())
}

/// The error for a feature of XEP-0060 §10 that the service or the node lacks.
pub(super) fn unsupported(feature: &str) -> Refused {
    let detail = Element::builder("unsupported", ns::PUBSUB_ERRORS).set(name!("feature"), feature).build();
    StanzaError { application: Some(Box::new(detail)), ..StanzaCondition::FeatureNotImplemented.into() }
        .into()
}

pub(super) fn changes_too_often() -> Refused {
    StanzaError::new(StanzaCondition::ResourceConstraint, "the node is being changed concurrently: try again")
        .into()
}

/// The name of the node in a request.
pub(super) fn name_of(element: &Element) -> Result<&str, Refused> {
    let name = element.attr("node").filter(|name| !name.is_empty());
    Ok(name.ok_or_else(|| error(StanzaCondition::BadRequest, "nodeid-required"))?)
}

/// Adds whether the user is subscribed, if that matters for this node.
pub(super) async fn with_subscription(
    stored: StoredNode<'_>,
    state: &PubsubNode,
    mut requester: Requester,
) -> Result<Requester, StorageError> {
    if !requester.is_owner && state.subscriptions > 0 && access::depends_on_subscription(state) {
        let owner = stored.owner.clone();
        let nodes = vec![stored.name.to_owned()];
        let user = requester.account.clone();
        let own = stored.context.storage.ask(FindSubscriptions { owner, nodes, user }).await?;
        requester.is_subscribed = own.iter().any(|own| own.state == SubscriptionState::Subscribed);
    }
    Ok(requester)
}

/// Whether the client has caused the error, and not the store.
pub(super) fn is_of_client(error: &StorageError) -> bool {
    matches!(
        error,
        StorageError::UnknownUser { .. } | StorageError::Full { .. } | StorageError::TooLarge { .. }
    )
}

/// The configuration of a new node of an account.
pub(super) fn account_config(name: Option<&str>) -> NodeConfig {
    match name {
        // XEP-0402 §3: not all clients say that others must not read them.
        Some(bookmarks::NODE) => publish::private_node(),
        // XEP-0490 §4.2: Slidge creates it without a configuration.
        Some(crate::inbox::read::DISPLAYED) => publish::private_node(),
        _ => name.and_then(vcard4::node_config).unwrap_or_else(NodeConfig::of_account),
    }
}
