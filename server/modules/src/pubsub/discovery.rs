//! Service discovery of nodes and items (XEP-0060 §5.1 to §5.5).

use tracing::warn;

use althing_engine::core::pipeline::{Packet, Pass, View};
use althing_proto::disco::{Identity, Info, Item};
use althing_proto::form::{Field, FieldKind, Form};
use althing_proto::jid::BareJid;
use althing_proto::ns;
use althing_proto::pubsub::{Affiliation, MAX_ITEMS};
use althing_proto::rsm;
use althing_proto::rsm::PageRequest;
use althing_proto::stanza::{StanzaCondition, StanzaError};
use althing_proto::xml::Element;
use althing_proto::xml::build::ElementExt;
use althing_storage::{ListPubsubNodes, PubsubNode, ReadItems, StorageError};

use super::items::{MAX_PAGE, page_element, page_of};
use super::peers::peer;
use super::{Refused, Request, expiry, options};

/// The name of a service.
pub(super) const SERVICE_NAME: &str = "Publish-Subscribe";

/// The `FORM_TYPE` of the information about a node (§5.4).
const META_DATA: &str = "http://jabber.org/protocol/pubsub#meta-data";

/// The service of the domain that is asked for its items.
pub(super) fn service(packet: &Packet, view: &View<'_>) -> Option<Item> {
    if packet.pass != Pass::Server {
        return None;
    }
    let host = packet.stanza.to()?;
    let service = view.node.config().pubsub_service(host.domain().as_str())?;
    Some(Item::entity(BareJid::new(&service).ok()?, Some(SERVICE_NAME)))
}

/// The answer to a request about a node, or for the nodes of a service.
pub(super) async fn answer(request: &Request) -> Result<Element, Refused> {
    let query = request.packet.stanza.payload().ok_or(StanzaCondition::BadRequest)?;
    match (query.attr("node"), query.is_ns(ns::DISCO_INFO)) {
        (Some(name), true) => about(request, name).await,
        (Some(name), false) => items(request, name, query).await,
        (None, _) => nodes(request, query).await,
    }
}

/// §5.3, §5.4: what a node is.
async fn about(request: &Request, name: &str) -> Result<Element, Refused> {
    let (requester, state) = request.existing_node(name).await?;
    if !requester.may_discover(&state) {
        requester.check_read(&state)?;
    }
    let mut form = meta_data(request, &state);
    form.fields.extend(options::meta_data_fields(&request.stored(name).added_options().await?));
    let info = Info {
        identities: vec![Identity::new("pubsub", "leaf")],
        features: [ns::PUBSUB, ns::DISCO_INFO, ns::DISCO_ITEMS].map(str::to_owned).into(),
        forms: vec![form],
    };
    Ok(info.to_element(Some(name)))
}

fn meta_data(request: &Request, state: &PubsubNode) -> Form {
    let config = &state.config;
    let max_items = match config.max_items {
        MAX_ITEMS => "max".to_owned(),
        number => number.to_string(),
    };
    let owners = state.affiliations.iter().filter(|(_, affiliation)| *affiliation == Affiliation::Owner);
    let owner = (!request.is_for_service()).then_some(&request.owner);
    let owners = owner.into_iter().chain(owners.map(|(user, _)| user)).map(|user| user.as_str());
    Form::result()
        .typed(META_DATA)
        .with(Field::text("pubsub#title").value(&config.title))
        .with(Field::text("pubsub#description").value(&config.description))
        .with(Field::text("pubsub#type").value(&config.payload_type))
        .with(Field::list("pubsub#access_model").value(config.access.name()))
        .with(Field::list("pubsub#publish_model").value(config.publish.name()))
        .with(Field::text("pubsub#max_items").value(max_items))
        .with(Field::new(FieldKind::JidMulti, "pubsub#owner").all(owners))
        .with(Field::text("pubsub#num_subscribers").value(state.subscriptions.to_string()))
}

fn page(query: &Element) -> Result<PageRequest, Refused> {
    let page = PageRequest::find(query);
    Ok(page.map_err(|error| StanzaError::new(StanzaCondition::BadRequest, error.to_string()))?)
}

/// §5.5: the ids of a node's items.
async fn items(request: &Request, name: &str, query: &Element) -> Result<Element, Refused> {
    let (requester, state) = request.existing_node(name).await?;
    requester.check_read(&state)?;
    let state = expiry::before_reading(request.stored(name), state).await?;
    let page = page(query)?;
    let limit = page.max.unwrap_or(MAX_PAGE).min(MAX_PAGE);
    let owner = request.owner.clone();
    let node = name.to_owned();
    let read = ReadItems { owner, node, choice: page_of(&page, limit)? };
    let found = request.node.storage.ask(read).await?;
    let listed: Vec<Item> =
        found.iter().map(|item| Item::entity(request.owner.clone(), Some(&item.id))).collect();
    let list = Item::list(Some(name), &listed);
    let is_part = found.len() < state.items as usize;
    Ok(with_page(list, query, is_part, page_element(&found, &state)))
}

/// Adds the information about the page, if the client has asked for one or if there is more.
fn with_page(mut list: Element, query: &Element, is_part: bool, page: Element) -> Element {
    if is_part || query.get_child("set", ns::RSM).is_some() {
        list.append_child(page);
    }
    list
}

fn node_item(owner: &BareJid, name: &str, state: &PubsubNode) -> Item {
    let title = Some(state.config.title.as_str()).filter(|title| !title.is_empty());
    Item::node(owner.clone(), name, title)
}

/// §5.2: the nodes of a service that the sender may know. A service can have many, so they are read page by page.
async fn nodes(request: &Request, query: &Element) -> Result<Element, Refused> {
    let page = page(query)?;
    if page.before.is_some() || page.index.is_some() {
        let text = "only forward paging is supported for nodes";
        return Err(StanzaError::new(StanzaCondition::FeatureNotImplemented, text).into());
    }
    let limit = page.max.unwrap_or(MAX_PAGE).min(MAX_PAGE) as usize;
    let requester = peer(&request.node, &request.owner, &request.from).await?;
    let mut found = Vec::new();
    let mut after = page.after;
    // One more than is returned, to know whether there are more.
    while found.len() <= limit {
        let nodes = request.nodes_after(after).await?;
        let Some((last, _)) = nodes.last() else { break };
        after = Some(last.clone());
        found.extend(nodes.into_iter().filter(|(_, state)| requester.may_discover(state)));
    }
    let is_part = found.len() > limit;
    found.truncate(limit);
    let listed: Vec<Item> =
        found.iter().map(|(name, state)| node_item(&request.owner, name, state)).collect();
    let ends = found.first().zip(found.last()).map(|((first, _), (last, _))| (first.as_str(), last.as_str()));
    Ok(with_page(Item::list(None, &listed), query, is_part, rsm::page(ends, None)))
}

/// The nodes of an account that the sender may know (XEP-0163 §5.2). Empty if the store does not answer.
pub(super) async fn nodes_of_account(request: &Request) -> Vec<Item> {
    let found = async {
        let requester = peer(&request.node, &request.owner, &request.from).await?;
        let nodes = request.node.storage.list(ListPubsubNodes::of(&request.owner)).await?;
        let known = nodes.iter().filter(|(_, state)| requester.may_discover(state));
        Ok(known.map(|(name, state)| node_item(&request.owner, name, state)).collect())
    };
    found.await.unwrap_or_else(|error: StorageError| {
        warn!(
            jid = %request.owner,
            %error,
            "cannot list an account's PEP nodes: they are omitted from service discovery"
        );
        Vec::new()
    })
}
