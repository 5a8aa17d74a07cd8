//! Subscribes users to nodes, and lets the owners approve and end subscriptions (XEP-0060 §5.6, §6.1, §6.2, §8.6, §8.8).

use althing_engine::core::effect::Effect;
use althing_engine::core::pipeline::Effects;
use althing_proto::form::{Field, Form, FormKind};
use althing_proto::jid;
use althing_proto::jid::Jid;
use althing_proto::ns;
use althing_proto::privacy::Kinds;
use althing_proto::pubsub::{AccessModel, Affiliation, Event, SendLast, SubscriptionState};
use althing_proto::stanza::{Kind, MessageType, Stanza, StanzaCondition, StanzaError};
use althing_proto::xml::build::BuilderExt;
use althing_proto::xml::{Element, name};
use althing_storage::{
    ChangeSubscriptions, CheckPeer, FindSubscriptions, ItemChoice, ListSubscriptions, PubsubNode, ReadItems,
    StorageError, Subscription,
};

use super::access::error;
use super::nodes::{answer, for_node, submitted};
use super::options::unsupported_of_subscription;
use super::request::unsupported;
use super::{
    ATTEMPTS, Answer, Refused, Request, changes_too_often, is_in_guest_domain, last_items, name_of, store,
};

/// The `FORM_TYPE` of a request to approve a subscription (§8.6).
const AUTHORIZATION: &str = "http://jabber.org/protocol/pubsub#subscribe_authorization";

/// Maximum number of subscriptions that one account can have to a node: for itself and for its resources.
const MAX_OF_ACCOUNT: usize = 20;

type Changes = Vec<(Jid, Option<SubscriptionState>)>;

fn element(namespace: &str, node: Option<&str>, jid: &Jid, state: SubscriptionState) -> Element {
    let mut builder = Element::builder("subscription", namespace);
    if let Some(node) = node {
        builder = builder.set(name!("node"), node);
    }
    builder.set(name!("jid"), jid.as_str()).set(name!("subscription"), state.name()).build()
}

impl Request {
    /// The subscriptions of a user to some nodes.
    async fn subscriptions_of(&self, user: &Jid, nodes: Vec<String>) -> Result<Vec<Subscription>, Refused> {
        let owner = self.owner.clone();
        let user = user.to_bare();
        Ok(self.node.storage.ask(FindSubscriptions { owner, nodes, user }).await?)
    }

    /// Whether `user` is another local account that accepts no messages from the sender.
    async fn is_blocked_by(&self, user: &Jid) -> Result<bool, Refused> {
        let is_local = user.node().is_some() && self.node.serves(user.domain().as_str());
        if !is_local || user.to_bare() == self.from.to_bare() {
            return Ok(false);
        }
        let policy =
            self.node.storage.ask(CheckPeer { owner: user.to_bare(), peer: self.from.clone() }).await?;
        Ok(policy.denied.meets(Kinds::inbound(Kind::Message(MessageType::Headline))))
    }

    /// Changes subscriptions. Returns `false` if the node is not as the sender has seen it.
    async fn change_subscriptions(
        &self,
        name: &str,
        seen: &PubsubNode,
        changes: Changes,
    ) -> Result<bool, Refused> {
        // Another server can make up any number of users. They leave a quarter of each limit to those of this server.
        let is_remote = self.node.is_remote(&self.from);
        let share = |limit: usize| if is_remote { limit - limit / 4 } else { limit };
        let change = ChangeSubscriptions {
            owner: self.owner.clone(),
            node: name.to_owned(),
            seen: seen.revision,
            changes,
            limit: u32::try_from(share(self.node.config().pubsub.subscriptions)).unwrap_or(u32::MAX),
            bytes: share(self.node.config().limits.pubsub_bytes) as u64,
        };
        match self.node.storage.run(change).await {
            Err(StorageError::Full { .. }) => Err(too_many()),
            other => Ok(other?),
        }
    }

    /// The last item of a node for a new subscriber (§6.1.7).
    async fn last_item(&self, name: &str, state: &PubsubNode, to: &Jid) -> Result<Effects, Refused> {
        if state.config.send_last == SendLast::Never || !state.config.persists {
            return Ok(Effects::new());
        }
        let position = store::position(&self.node, &self.owner).await?;
        let choice = ItemChoice::Last { before: None, limit: 1 };
        let read = ReadItems { owner: self.owner.clone(), node: name.to_owned(), choice };
        let Some(item) = self.node.storage.ask(read).await?.pop() else { return Ok(Effects::new()) };
        let message = last_items::notification(self.stored(name), &state.config, item, position, to).await?;
        Ok(message.map(Effect::Route).into_iter().collect())
    }

    /// Notifies the owners of a new state of another user's subscription, if the node has `pubsub#notify_sub` (§16.4.4).
    fn notify_owners(
        &self,
        name: &str,
        state: &PubsubNode,
        jid: &Jid,
        subscription: Option<SubscriptionState>,
    ) -> Effects {
        if !state.config.options.notifies_subscriptions {
            return Effects::new();
        }
        let message =
            Event::Subscription { jid: jid.clone(), state: subscription }.message(&self.owner, name);
        let owners = state.affiliations.iter().filter(|(_, affiliation)| *affiliation == Affiliation::Owner);
        let owners = owners.map(|(user, _)| user).chain((!self.is_for_service()).then_some(&self.owner));
        let others = owners.filter(|owner| **owner != jid.to_bare());
        others.map(|owner| Effect::Route(message.with_to(owner.clone()))).collect()
    }

    /// Notifies a user of a new state of the user's own subscription (§12.13). A new subscriber gets the last item too.
    async fn notify_subscriber(
        &self,
        name: &str,
        state: &PubsubNode,
        (jid, subscription): (Jid, Option<SubscriptionState>),
    ) -> Result<Effects, Refused> {
        let event = Event::Subscription { jid: jid.clone(), state: subscription };
        let mut effects = vec![Effect::Route(event.message(&self.owner, name).with_to(jid.clone()))];
        effects.extend(self.notify_owners(name, state, &jid, subscription));
        if subscription == Some(SubscriptionState::Subscribed) {
            effects.extend(self.last_item(name, state, &jid).await?);
        }
        Ok(effects)
    }
}

/// §6.1.3.9
fn too_many() -> Refused {
    error(StanzaCondition::PolicyViolation, "too-many-subscriptions").into()
}

/// The address that a request to subscribe or unsubscribe names, if it belongs to the sender.
fn subscriber(request: &Request, wanted: &Element) -> Result<Option<Jid>, Refused> {
    let named = wanted.attr("jid").and_then(|jid| jid::parse(jid).ok());
    let named = named.ok_or_else(|| error(StanzaCondition::BadRequest, "invalid-jid"))?;
    Ok(Some(named).filter(|jid| jid.to_bare() == request.from.to_bare()))
}

/// §6.3.7: refuses options that a subscription cannot have.
fn check_options(pubsub: &Element) -> Result<(), Refused> {
    let form = submitted(pubsub.get_child("options", ns::PUBSUB))?;
    let Some(var) = form.as_ref().and_then(|form| unsupported_of_subscription(&form.fields)) else {
        return Ok(());
    };
    let text = Some(format!("this value of {var} is not supported: leave the option out"));
    Err(StanzaError { text, ..error(StanzaCondition::BadRequest, "invalid-options") }.into())
}

/// §6.1: subscribes the sender to a node.
pub(super) async fn subscribe(
    request: &Request,
    pubsub: &Element,
    wanted: &Element,
) -> Result<Answer, Refused> {
    let name = name_of(wanted)?;
    check_options(pubsub)?;
    // §6.1.3.1
    let jid = subscriber(request, wanted)?;
    let jid = jid.ok_or_else(|| error(StanzaCondition::BadRequest, "invalid-jid"))?;
    // §6.1.3.6: another user can have the name later.
    if is_in_guest_domain(&request.node, &request.from) {
        return Err(StanzaCondition::Forbidden.into());
    }

    for _ in 0..ATTEMPTS {
        let (requester, state) = request.existing_node(name).await?;
        let needs_approval = state.config.access == AccessModel::Authorize && requester.may_discover(&state);
        let subscribed = match (requester.check_read(&state), needs_approval) {
            (Ok(()), _) => SubscriptionState::Subscribed,
            (Err(_), true) => SubscriptionState::Pending,
            (Err(error), false) => return Err(error.into()),
        };

        let own = request.subscriptions_of(&request.from, vec![name.to_owned()]).await?;
        let answer = || answer(ns::PUBSUB, element(ns::PUBSUB, Some(name), &jid, subscribed));
        match own.iter().find(|own| own.jid == jid).map(|own| own.state) {
            Some(SubscriptionState::Subscribed) => return Ok(answer()),
            // §6.1.3.7
            Some(_) if subscribed == SubscriptionState::Pending => {
                return Err(error(StanzaCondition::NotAuthorized, "pending-subscription").into());
            }
            None if own.len() >= MAX_OF_ACCOUNT => return Err(too_many()),
            _ => {}
        }
        // §6.1.3.10
        if request.stored(name).added_options().await?.refuses_subscriptions {
            return Err(unsupported("subscribe"));
        }

        if request.change_subscriptions(name, &state, vec![(jid.clone(), Some(subscribed))]).await? {
            let mut effects = match subscribed {
                SubscriptionState::Subscribed => request.last_item(name, &state, &jid).await?,
                SubscriptionState::Pending => ask_owners(request, name, &state, &jid)?,
            };
            effects.extend(request.notify_owners(name, &state, &jid, Some(subscribed)));
            return Ok(Answer { effects, ..answer() });
        }
    }
    Err(changes_too_often())
}

/// §6.2: ends a subscription of the sender.
pub(super) async fn unsubscribe(request: &Request, wanted: &Element) -> Result<Answer, Refused> {
    let name = name_of(wanted)?;
    // §6.2.3.3
    let jid = subscriber(request, wanted)?.ok_or(StanzaCondition::Forbidden)?;
    for _ in 0..ATTEMPTS {
        let (requester, state) = request.existing_node(name).await?;
        let own = request.subscriptions_of(&request.from, vec![name.to_owned()]).await?;
        if !own.iter().any(|own| own.jid == jid) {
            requester.check_read(&state)?;
            return Err(error(StanzaCondition::UnexpectedRequest, "not-subscribed").into());
        }
        if request.change_subscriptions(name, &state, vec![(jid.clone(), None)]).await? {
            return Ok(request.notify_owners(name, &state, &jid, None).into());
        }
    }
    Err(changes_too_often())
}

/// §5.6: the sender's subscriptions to the nodes of the account or service, or to one of them.
pub(super) async fn own(request: &Request, wanted: &Element) -> Result<Answer, Refused> {
    let element = |own: Subscription| element(ns::PUBSUB, Some(&own.node), &own.jid, own.state);
    if let Some(name) = wanted.attr("node") {
        let own = request.subscriptions_of(&request.from, vec![name.to_owned()]).await?;
        return Ok(for_node(ns::PUBSUB, "subscriptions", name, own.into_iter().map(element)));
    }
    let mut found = Vec::new();
    let mut after = None;
    loop {
        let nodes = request.nodes_after(after).await?;
        let Some((last, _)) = nodes.last() else { break };
        after = Some(last.clone());
        let subscribed = nodes.into_iter().filter(|(_, state)| state.subscriptions > 0);
        let names: Vec<String> = subscribed.map(|(name, _)| name).collect();
        if !names.is_empty() {
            found.extend(request.subscriptions_of(&request.from, names).await?.into_iter().map(element));
        }
    }
    Ok(answer(ns::PUBSUB, Element::builder("subscriptions", ns::PUBSUB).append_all(found).build()))
}

/// §8.8.1: the subscriptions of a node. Pending ones are among them, so that the owner can find them again.
pub(super) async fn list(request: &Request, wanted: &Element) -> Result<Answer, Refused> {
    let name = name_of(wanted)?;
    request.find_own(name).await?;
    let all = request.node.storage.list(ListSubscriptions::of(&request.owner, name)).await?;
    let all = all.into_iter().map(|(jid, state)| element(ns::PUBSUB_OWNER, None, &jid, state));
    Ok(for_node(ns::PUBSUB_OWNER, "subscriptions", name, all))
}

/// §8.8.2: approves, adds and ends subscriptions.
pub(super) async fn change(request: &Request, wanted: &Element) -> Result<Answer, Refused> {
    let name = name_of(wanted)?;
    let mut changes = Changes::new();
    for child in wanted.children() {
        let user = child.attr("jid").and_then(|user| jid::parse(user).ok());
        let state = match child.attr("subscription") {
            Some("none") => Some(None),
            Some(name) => SubscriptionState::from_name(name).map(Some),
            None => None,
        };
        let (Some(user), Some(state)) = (user, state) else { return Err(StanzaCondition::BadRequest.into()) };
        changes.push((user, state));
    }

    for _ in 0..ATTEMPTS {
        let node = request.find_own(name).await?;
        let mut changed = Changes::new();
        for (user, state) in &changes {
            let own = request.subscriptions_of(user, vec![name.to_owned()]).await?;
            let before = own.iter().find(|own| own.jid == *user).map(|own| own.state);
            // Notifications come from the service, so they would pass the block. An error would reveal it.
            if before.is_none() && request.is_blocked_by(user).await? {
                continue;
            }
            changed.extend((before != *state).then(|| (user.clone(), *state)));
        }

        if request.change_subscriptions(name, &node, changed.clone()).await? {
            let mut effects = Effects::new();
            for change in changed {
                effects.extend(request.notify_subscriber(name, &node, change).await?);
            }
            return Ok(effects.into());
        }
    }
    Err(changes_too_often())
}

/// §8.6: asks the owners of a node to approve a subscription. The owner of an account finds it in the list of subscriptions.
fn ask_owners(request: &Request, name: &str, state: &PubsubNode, jid: &Jid) -> Result<Effects, Refused> {
    if !request.is_for_service() {
        return Ok(Effects::new());
    }
    let form = Form::ask("Subscription request")
        .instruct("Say whether this user may subscribe to the node.")
        .typed(AUTHORIZATION)
        .with(Field::text("pubsub#node").labelled("Node").value(name))
        .with(Field::jid("pubsub#subscriber_jid").labelled("User").value(jid.as_str()))
        .with(Field::flag("pubsub#allow", false).labelled("Allow the subscription"));
    let kind = MessageType::Normal;
    let body = format!("{jid} asks for a subscription to the node {name} of {}.", request.owner);
    let message = Element::builder("message", ns::CLIENT)
        .set(name!("type"), kind.name())
        .set(name!("id"), request.random_name()?)
        .append(Element::builder("body", ns::CLIENT).append(body))
        .append(form.to_element())
        .build();
    let message = Stanza::from_parts(Kind::Message(kind), Some(request.owner.clone().into()), None, message);
    let owners = state.affiliations.iter().filter(|(_, affiliation)| *affiliation == Affiliation::Owner);
    Ok(owners.map(|(owner, _)| Effect::Route(message.with_to(owner.clone()))).collect())
}

/// §8.6: the answer of an owner. The first answer counts.
pub(super) async fn decide(request: &Request) -> Result<Answer, Refused> {
    let message = &request.packet.stanza;
    if message.kind() == Kind::Message(MessageType::Error) {
        return Ok(Answer::default());
    }

    let refuse = |text: String| StanzaError::new(StanzaCondition::BadRequest, text);
    let form = Form::find(message.element()).map_err(|error| refuse(error.to_string()))?;
    let form = form.filter(|form| form.form_type() == Some(AUTHORIZATION));
    let form = form.ok_or(StanzaCondition::ServiceUnavailable)?;
    if form.kind == FormKind::Cancel {
        return Ok(Answer::default());
    }

    let name =
        form.value("pubsub#node").ok_or_else(|| error(StanzaCondition::BadRequest, "nodeid-required"))?;
    let jid = form.value("pubsub#subscriber_jid").and_then(|jid| jid::parse(jid).ok());
    let jid = jid.ok_or_else(|| error(StanzaCondition::BadRequest, "invalid-jid"))?;
    let subscription = match form.value("pubsub#allow") {
        Some("1" | "true") => Some(SubscriptionState::Subscribed),
        Some("0" | "false") => None,
        _ => return Err(refuse("pubsub#allow must be true or false".to_owned()).into()),
    };

    for _ in 0..ATTEMPTS {
        let state = request.find_own(name).await?;
        let own = request.subscriptions_of(&jid, vec![name.to_owned()]).await?;
        if !own.iter().any(|own| own.jid == jid && own.state == SubscriptionState::Pending) {
            return Ok(Answer::default());
        }
        if request.change_subscriptions(name, &state, vec![(jid.clone(), subscription)]).await? {
            return Ok(request.notify_subscriber(name, &state, (jid, subscription)).await?.into());
        }
    }
    Err(changes_too_often())
}
