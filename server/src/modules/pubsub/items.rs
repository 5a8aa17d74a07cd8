//! Publishes, reads and deletes items (XEP-0060 §6.5, §7, §8.5).

use tracing::debug;

use althing_proto::form::Form;
use althing_proto::jid::BareJid;
use althing_proto::ns;
use althing_proto::pubsub::{AccessModel, Event, MAX_ITEMS, NodeConfig, SendLast};
use althing_proto::rsm;
use althing_proto::rsm::PageRequest;
use althing_proto::stanza::{StanzaCondition, StanzaError};
use althing_proto::xml::build::BuilderExt;
use althing_proto::xml::{Element, name, writer};

use super::access::error;
use super::{ATTEMPTS, Answer, Refused, Request, avatars, changes_too_often, name_of};
use crate::core::own_xml;
use crate::core::pipeline::Effects;
use crate::storage::{
    GetPubsubNode, ItemChoice, LoadDocument, PublishItem, PubsubItem, PubsubNode, ReadItems, RetractItems,
    Storage, StorageError,
};

/// Maximum number of items in a page that a client asks for.
pub(super) const MAX_PAGE: u32 = 200;

/// Maximum size of the payloads in one answer, in bytes. One item is always returned.
const MAX_PAGE_BYTES: usize = 1 << 20;

/// §7.1: publishes an item. A node that does not exist is created, with the options as its configuration.
pub(super) async fn publish(
    request: &Request,
    pubsub: &Element,
    publish: &Element,
) -> Result<Answer, Refused> {
    let name = name_of(publish)?;
    let item = read_item(request, publish)?;
    let options = match pubsub.get_child("publish-options", ns::PUBSUB) {
        Some(options) => Form::find(options).map_err(not_acceptable)?,
        None => None,
    };
    let created = request.default_config(Some(name));
    let announced = publish_item(request, name, &item, options.as_ref(), &created).await;
    let mut effects = announced.map_err(|refused| match refused {
        // §7.1.3.4
        Refused::Storage(StorageError::TooLarge { .. }) => {
            Refused::Request(error(StanzaCondition::NotAcceptable, "payload-too-big"))
        }
        refused => refused,
    })?;
    if name == avatars::METADATA && request.is_from_owner() {
        match avatars::to_vcard(request, &item).await {
            Ok(copied) => effects.extend(copied),
            Err(error) => debug!(jid = %request.owner, ?error, "an avatar is not copied into the vCard"),
        }
    }
    Ok(Answer { payload: Some(published(name, &item.id)), effects })
}

/// The answer to a client that has published an item.
pub(super) fn published(node: &str, id: &str) -> Element {
    let item = Element::builder("item", ns::PUBSUB).set(name!("id"), id).build();
    let publish = Element::builder("publish", ns::PUBSUB).set(name!("node"), node).append(item).build();
    Element::builder("pubsub", ns::PUBSUB).append(publish).build()
}

/// Publishes an item, and returns the notifications. `created` is the configuration of a new node, to which the options are added.
pub(super) async fn publish_item(
    request: &Request,
    name: &str,
    item: &PubsubItem,
    options: Option<&Form>,
    created: &NodeConfig,
) -> Result<Effects, Refused> {
    for _ in 0..ATTEMPTS {
        let query = GetPubsubNode { owner: request.owner.clone(), node: name.to_owned() };
        let Some(state) = request.node.storage.ask(query).await? else {
            // §7.1.4
            if !request.may_create() {
                return Err(StanzaCondition::ItemNotFound.into());
            }
            request.create(name, request.configured(created, options)?).await?;
            continue;
        };
        let asker = request.asker(name, &state).await?;
        if !asker.may_publish(&state) {
            asker.check_read(&state)?;
            return Err(StanzaCondition::Forbidden.into());
        }
        // §7.1.5: the options are conditions for a node that exists.
        if options.is_some() && request.configured(&state.config, options)? != state.config {
            return Err(error(StanzaCondition::Conflict, "precondition-not-met").into());
        }
        if state.config.persists && !asker.may_change_all(&state) {
            let same = stored_items(request, name, vec![item.id.clone()]).await?;
            if same.iter().any(|old| old.publisher.to_bare() != asker.account) {
                return Err(StanzaCondition::Forbidden.into());
            }
        }
        let is_done = !state.config.persists || {
            let change = PublishItem {
                owner: request.owner.clone(),
                node: name.to_owned(),
                seen: state.revision,
                item: item.clone(),
                upload: None,
                limit: request.node.config().limits.pubsub_bytes as u64,
                most_items: request.most_items(),
            };
            request.node.storage.publish(change).await?
        };
        if is_done {
            return announce_item(request, (name, &state), item).await;
        }
    }
    Err(changes_too_often())
}

/// The configuration of a node for the owner's own clients (XEP-0223 §3), which has one item for each room, chat or
/// contact.
pub(in crate::modules) fn private_node() -> NodeConfig {
    NodeConfig {
        access: AccessModel::Whitelist,
        max_items: MAX_ITEMS,
        send_last: SendLast::Never,
        ..NodeConfig::default()
    }
}

/// An item with this payload, which the sender of the request publishes.
pub(super) fn new_item(request: &Request, id: String, payload: &Element) -> PubsubItem {
    let mut xml = Vec::new();
    writer::write_element(payload, ns::CLIENT, &mut xml);
    let (publisher, stamp) = (request.from.clone(), request.node.now());
    PubsubItem { id, publisher, stamp, payload: xml.into(), document_bytes: 0, number: 0 }
}

/// Publishes an item to a node for the owner's own clients.
pub(in crate::modules) async fn publish_privately(
    request: &Request,
    name: &str,
    id: String,
    payload: &Element,
) -> Effects {
    let item = new_item(request, id, payload);
    publish_item(request, name, &item, None, &private_node()).await.unwrap_or_else(|error| {
        debug!(jid = %request.owner, ?error, "an item is not published for the user's other clients");
        Effects::new()
    })
}

async fn announce_item(
    request: &Request,
    (name, state): (&str, &PubsubNode),
    item: &PubsubItem,
) -> Result<Effects, Refused> {
    if !state.config.notifies {
        return Ok(Effects::new());
    }
    let payload = state.config.has_payloads.then(|| payload_of(item)).flatten();
    request.announce(name, state, Event::Published { id: item.id.clone(), payload }).await
}

/// The payload of a stored item.
pub(super) fn payload_of(item: &PubsubItem) -> Option<Element> {
    (!item.payload.is_empty()).then(|| own_xml::read_element(&item.payload)).and_then(Result::ok)
}

pub(super) fn not_acceptable(error: impl ToString) -> Refused {
    StanzaError::new(StanzaCondition::NotAcceptable, error.to_string()).into()
}

/// The item in a request to publish. It gets an id if it has none.
fn read_item(request: &Request, publish: &Element) -> Result<PubsubItem, Refused> {
    let mut items = publish.children().filter(|child| child.is("item", ns::PUBSUB));
    let item = items.next().ok_or_else(|| error(StanzaCondition::BadRequest, "item-required"))?;
    let mut payloads = item.children();
    let payload = payloads.next();
    if items.next().is_some() || payloads.next().is_some() {
        return Err(error(StanzaCondition::BadRequest, "invalid-payload").into());
    }
    let mut xml = Vec::new();
    if let Some(payload) = payload {
        writer::write_element(payload, ns::CLIENT, &mut xml);
    }
    let id = match item.attr("id").filter(|id| !id.is_empty()) {
        Some(id) => id.to_owned(),
        None => request.random_name()?,
    };
    let (publisher, stamp) = (request.from.clone(), request.node.now());
    Ok(PubsubItem { id, publisher, stamp, payload: xml.into(), document_bytes: 0, number: 0 })
}

/// §6.5: reads items, all of them, the last ones, those with certain ids, or a page (§6.5.4).
pub(super) async fn read(request: &Request, pubsub: &Element, wanted: &Element) -> Result<Answer, Refused> {
    let name = name_of(wanted)?;
    let (asker, state) = request.look(name).await?;
    asker.check_read(&state)?;
    let page = PageRequest::find(pubsub)
        .map_err(|error| StanzaError::new(StanzaCondition::BadRequest, error.to_string()))?;
    let last = wanted.attr("max_items").map(str::parse).transpose();
    let last: Option<u32> = last.map_err(|_| StanzaCondition::BadRequest)?;
    let ids = wanted.children().filter(|child| child.is("item", ns::PUBSUB));
    let ids: Vec<String> = ids.filter_map(|item| item.attr("id").map(str::to_owned)).collect();
    // Clients that ask for no page expect everything.
    let is_page = pubsub.get_child("set", ns::RSM).is_some();
    let limit = if is_page { page.max.unwrap_or(MAX_PAGE).min(MAX_PAGE) } else { MAX_ITEMS };
    let choice = match (ids.is_empty(), last) {
        (false, _) => ItemChoice::Ids(ids.into_iter().take(MAX_PAGE as usize).collect()),
        (true, Some(last)) if page == (PageRequest { max: page.max, ..PageRequest::default() }) => {
            ItemChoice::Last { before: None, limit: last.min(limit) }
        }
        (true, _) => page_of(&page, limit)?,
    };
    let is_paged = !matches!(choice, ItemChoice::Ids(_));
    let found = read_items(request, name, choice).await?;
    let items = found.iter().map(|item| {
        Element::builder("item", ns::PUBSUB).set(name!("id"), &item.id).append_all(payload_of(item)).build()
    });
    let list = Element::builder("items", ns::PUBSUB).set(name!("node"), name).append_all(items).build();
    let mut answer = Element::builder("pubsub", ns::PUBSUB).append(list);
    // The client has to know that there is more, even if it has not asked for a page.
    let is_part = found.len() < state.items as usize && last.is_none();
    if is_paged && (is_part || is_page) {
        answer = answer.append(page_element(&found, &state));
    }
    Ok(answer.build().into())
}

/// The items on a page (§6.5.4). The ends of a page are numbers of items: the next page begins there even if the item is deleted or
/// published again meanwhile (XEP-0059 §2.2).
pub(super) fn page_of(page: &PageRequest, limit: u32) -> Result<ItemChoice, Refused> {
    if page.index.is_some() {
        let text = "a page of items begins after or before an item";
        return Err(StanzaError::new(StanzaCondition::FeatureNotImplemented, text).into());
    }
    let number = |end: &String| end.parse().map_err(|_| StanzaCondition::ItemNotFound);
    Ok(match &page.before {
        Some(before) => {
            let before = Some(before).filter(|before| !before.is_empty());
            ItemChoice::Last { before: before.map(number).transpose()?, limit }
        }
        None => ItemChoice::First { after: page.after.as_ref().map(number).transpose()?, limit },
    })
}

/// The information about a page of `found` items.
pub(super) fn page_element(found: &[PubsubItem], state: &PubsubNode) -> Element {
    let number = |item: &PubsubItem| item.number.to_string();
    let ends = found.first().map(number).zip(found.last().map(number));
    let ends = ends.as_ref().map(|(first, last)| (first.as_str(), last.as_str()));
    rsm::page(ends, Some(u64::from(state.items)))
}

/// Reads items with their complete payloads.
pub(super) async fn read_items(
    request: &Request,
    name: &str,
    choice: ItemChoice,
) -> Result<Vec<PubsubItem>, Refused> {
    Ok(read_items_of(&request.node.storage, (&request.owner, name), choice).await?)
}

/// As [`read_items`], for a node of `owner`.
pub(super) async fn read_items_of(
    storage: &Storage,
    (owner, name): (&BareJid, &str),
    choice: ItemChoice,
) -> Result<Vec<PubsubItem>, StorageError> {
    let query = ReadItems { owner: owner.clone(), node: name.to_owned(), choice };
    let mut found = storage.ask(query).await?;
    // Large payloads would make the answer too large: the client gets the others with the next page.
    let mut bytes = 0;
    let fits = found.iter().take_while(|item| {
        let is_first = bytes == 0;
        bytes += item.payload.len() + item.document_bytes as usize;
        is_first || bytes <= MAX_PAGE_BYTES
    });
    found.truncate(fits.count());
    for item in found.iter_mut().filter(|item| item.document_bytes > 0) {
        let document = PubsubItem::document(name, &item.id);
        let load = LoadDocument { user: owner.clone(), document };
        let document = storage.ask(load).await?;
        item.payload = document.map(|document| document.content).unwrap_or_default();
    }
    Ok(found)
}

/// Items without the payloads that are documents.
async fn stored_items(request: &Request, name: &str, ids: Vec<String>) -> Result<Vec<PubsubItem>, Refused> {
    let (owner, node) = (request.owner.clone(), name.to_owned());
    Ok(request.node.storage.ask(ReadItems { owner, node, choice: ItemChoice::Ids(ids) }).await?)
}

/// §7.2: deletes items. Owners and publishers can delete all, others only their own (§4.1).
pub(super) async fn retract(request: &Request, wanted: &Element) -> Result<Answer, Refused> {
    let name = name_of(wanted)?;
    let (asker, state) = request.look(name).await?;
    if !asker.may_publish(&state) {
        asker.check_read(&state)?;
        return Err(StanzaCondition::Forbidden.into());
    }
    let ids: Vec<String> = wanted.children().filter_map(|item| item.attr("id").map(str::to_owned)).collect();
    if ids.is_empty() {
        return Err(error(StanzaCondition::BadRequest, "item-required").into());
    }
    let publisher = (!asker.may_change_all(&state)).then(|| asker.account.clone());
    let is_limited = publisher.is_some();
    let (owner, node) = (request.owner.clone(), name.to_owned());
    let change = RetractItems { owner, node, ids: Some(ids.clone()), publisher };
    let found = request.node.storage.run(change).await?;
    let found: Vec<String> =
        found.into_iter().filter_map(|index| ids.get(usize::try_from(index).ok()?).cloned()).collect();
    if found.is_empty() {
        // §7.2.3.1
        let is_of_others = is_limited && !stored_items(request, name, ids).await?.is_empty();
        let why = if is_of_others { StanzaCondition::Forbidden } else { StanzaCondition::ItemNotFound };
        return Err(why.into());
    }
    let is_wanted = matches!(wanted.attr("notify"), Some("1" | "true")) || state.config.notifies_retract;
    if !is_wanted {
        return Ok(Answer::default());
    }
    Ok(request.announce(name, &state, Event::Retracted(found)).await?.into())
}

/// §8.5: deletes all items.
pub(super) async fn purge(request: &Request, wanted: &Element) -> Result<Answer, Refused> {
    let name = name_of(wanted)?;
    let state = request.find_own(name).await?;
    let change =
        RetractItems { owner: request.owner.clone(), node: name.to_owned(), ids: None, publisher: None };
    let _none: Vec<u32> = request.node.storage.run(change).await?;
    match state.config.notifies_retract {
        true => Ok(request.announce(name, &state, Event::Purged).await?.into()),
        false => Ok(Answer::default()),
    }
}
