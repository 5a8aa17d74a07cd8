//! Creates, configures and deletes nodes, and manages their affiliations (XEP-0060 §5.7, §8).

use althing_proto::form::{Form, FormKind};
use althing_proto::jid;
use althing_proto::ns;
use althing_proto::pubsub::{Affiliation, Event};
use althing_proto::stanza::{StanzaCondition, StanzaError};
use althing_proto::xml::build::BuilderExt;
use althing_proto::xml::{Element, name};
use althing_storage::{AddedNodeOptions, PubsubNode};

use super::options::changed_options;
use super::order::Order;
use super::{Answer, Refused, Request, avatars, name_of, notify};

/// The answer with one element for the node.
pub(super) fn answer(namespace: &str, child: Element) -> Answer {
    Element::builder("pubsub", namespace).append(child).build().into()
}

pub(super) fn for_node(
    namespace: &str,
    element: &str,
    node: &str,
    children: impl IntoIterator<Item = Element>,
) -> Answer {
    let element = Element::builder(element, namespace).set(name!("node"), node).append_all(children);
    answer(namespace, element.build())
}

/// The form in an element of the request.
pub(super) fn submitted(element: Option<&Element>) -> Result<Option<Form>, Refused> {
    let form = element.map(Form::find).transpose();
    let form = form.map_err(|error| StanzaError::new(StanzaCondition::NotAcceptable, error.to_string()))?;
    Ok(form.flatten())
}

/// §8.1: creates a node, with the submitted configuration if there is one. A node without a name gets a random one (§8.1.1).
pub(super) async fn create(request: &Request, pubsub: &Element, wanted: &Element) -> Result<Answer, Refused> {
    if !request.may_create() {
        return Err(StanzaCondition::Forbidden.into());
    }
    let form = submitted(pubsub.get_child("configure", ns::PUBSUB))?;
    let given = wanted.attr("node").filter(|name| !name.is_empty());
    let config = request.configured(&request.default_config(given), form.as_ref())?;
    let added = changed_options(&AddedNodeOptions::default(), form.as_ref())?;
    let name = given.map_or_else(|| request.random_name(), |name| Ok(name.to_owned()))?;
    match (request.create(&name, config, added).await?, given) {
        (true, Some(_)) => Ok(Answer::default()),
        (true, None) => Ok(for_node(ns::PUBSUB, "create", &name, [])),
        (false, _) => Err(StanzaCondition::Conflict.into()),
    }
}

/// §8.3: the configuration of a new node.
pub(super) fn default_configuration(request: &Request, pubsub: &Element) -> Answer {
    let form = request.form(&request.default_config(None), &AddedNodeOptions::default(), FormKind::Form);
    let namespace = pubsub.ns();
    answer(&namespace, Element::builder("default", namespace.as_str()).append(form).build())
}

/// §8.2: the configuration of a node.
pub(super) async fn configuration(request: &Request, wanted: &Element) -> Result<Answer, Refused> {
    let name = name_of(wanted)?;
    let state = request.find_own(name).await?;
    let added = request.stored(name).added_options().await?;
    Ok(for_node(ns::PUBSUB_OWNER, "configure", name, [request.form(&state.config, &added, FormKind::Form)]))
}

/// §8.2.4: changes the configuration.
pub(super) async fn configure(request: &Request, wanted: &Element) -> Result<Answer, Refused> {
    let name = name_of(wanted)?;
    let form = submitted(Some(wanted))?.ok_or(StanzaCondition::BadRequest)?;
    if form.kind == FormKind::Cancel {
        return Ok(Answer::default());
    }
    let change = |state: &mut PubsubNode| {
        state.config = request.configured(&state.config, Some(&form))?;
        Ok(())
    };
    let state = request.change(name, Some(&form), change).await?;
    if !state.config.notifies_config {
        return Ok(Answer::default());
    }
    let added = request.stored(name).added_options().await?;
    let form = state.config.has_payloads.then(|| request.form(&state.config, &added, FormKind::Result));
    Ok(request.announce(name, &state, Event::Configured { form }, None).await?.into())
}

/// §8.4: deletes a node with its items.
pub(super) async fn delete(request: &Request, wanted: &Element) -> Result<Answer, Refused> {
    let name = name_of(wanted)?;
    let state = request.find_own(name).await?;
    let redirect = wanted.get_child("redirect", ns::PUBSUB_OWNER).and_then(|to| to.attr("uri"));
    // The subscriptions are deleted with the node.
    let receivers = notify::receivers(request, name, &state, true).await?;
    let deleted = request.stored(name).delete(&state).await?;
    if !deleted.is_done {
        return Err(StanzaCondition::ItemNotFound.into());
    }
    // Contacts would go on showing an avatar whose removal they do not learn of.
    match state.config.notifies_delete || name == avatars::METADATA && !request.is_for_service() {
        true => {
            let event = Event::Deleted { redirect: redirect.map(str::to_owned) };
            let order = Order::of(deleted.position, &state.config);
            Ok(receivers.notify(&request.node, &event.message(&request.owner, name), order).into())
        }
        false => Ok(Answer::default()),
    }
}

/// §8.9.1: the members of a node.
pub(super) async fn affiliations(request: &Request, wanted: &Element) -> Result<Answer, Refused> {
    let name = name_of(wanted)?;
    let state = request.find_own(name).await?;
    let owner = (!request.is_for_service()).then(|| (request.owner.clone(), Affiliation::Owner));
    let members = owner.iter().chain(&state.affiliations).map(|(user, affiliation)| {
        Element::builder("affiliation", ns::PUBSUB_OWNER)
            .set(name!("jid"), user.as_str())
            .set(name!("affiliation"), affiliation.name())
            .build()
    });
    Ok(for_node(ns::PUBSUB_OWNER, "affiliations", name, members))
}

/// §8.9.2: changes affiliations.
pub(super) async fn set_affiliations(request: &Request, wanted: &Element) -> Result<Answer, Refused> {
    let mut changes = Vec::new();
    for child in wanted.children() {
        let user = child.attr("jid").and_then(|user| jid::parse(user).ok()).map(|user| user.to_bare());
        let affiliation = match child.attr("affiliation") {
            Some("none") => Some(None),
            Some(name) => Affiliation::from_name(name).map(Some),
            None => None,
        };
        let (Some(user), Some(affiliation)) = (user, affiliation) else {
            return Err(StanzaCondition::BadRequest.into());
        };
        if user == request.owner {
            return Err(StanzaError::new(
                StanzaCondition::NotAcceptable,
                "the owner's affiliation cannot be changed",
            )
            .into());
        }
        changes.push((user, affiliation));
    }

    let change = |state: &mut PubsubNode| {
        for (user, affiliation) in &changes {
            state.affiliations.retain(|(member, _)| member != user);
            state.affiliations.extend(affiliation.map(|affiliation| (user.clone(), affiliation)));
        }
        let is_owned = state.affiliations.iter().any(|(_, affiliation)| *affiliation == Affiliation::Owner);
        if request.is_for_service() && !is_owned {
            let text = "a node needs an owner";
            return Err(StanzaError::new(StanzaCondition::NotAcceptable, text).into());
        }
        Ok(())
    };
    request.change(name_of(wanted)?, None, change).await?;
    Ok(Answer::default())
}

/// §5.7: the sender's affiliations with the nodes of the account or service, or with one of them.
pub(super) async fn own_affiliations(request: &Request, wanted: &Element) -> Result<Answer, Refused> {
    let requester = super::peers::peer(&request.node, &request.owner, &request.from).await?;
    let mut found = Vec::new();
    let mut add = |nodes: &[(String, PubsubNode)]| {
        let own = nodes.iter().filter_map(|(name, state)| {
            let owner = request.is_from_owner().then_some(Affiliation::Owner);
            let affiliation = owner.or_else(|| requester.affiliation(state))?;
            let element = Element::builder("affiliation", ns::PUBSUB).set(name!("node"), name);
            Some(element.set(name!("affiliation"), affiliation.name()).build())
        });
        found.extend(own);
    };

    if let Some(name) = wanted.attr("node") {
        let state = request.find(name).await?;
        if !requester.may_discover(&state) {
            requester.check_read(&state)?;
        }
        add(&[(name.to_owned(), state)]);
        return Ok(for_node(ns::PUBSUB, "affiliations", name, found));
    }

    let mut after = None;
    loop {
        let nodes = request.nodes_after(after).await?;
        let Some((last, _)) = nodes.last() else { break };
        after = Some(last.clone());
        add(&nodes);
    }
    Ok(answer(ns::PUBSUB, Element::builder("affiliations", ns::PUBSUB).append_all(found).build()))
}
