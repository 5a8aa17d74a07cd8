//! Reads and deletes items (XEP-0060 §6.5, §7.2, §8.5).

use althing_base::rules::own_xml;
use althing_engine::core::pipeline::Effects;
use althing_proto::jid::BareJid;
use althing_proto::ns;
use althing_proto::pubsub::{Event, ItemReply, MAX_ITEMS, NodeConfig};
use althing_proto::rsm;
use althing_proto::rsm::PageRequest;
use althing_proto::stanza::{StanzaCondition, StanzaError};
use althing_proto::xml::build::BuilderExt;
use althing_proto::xml::{Element, name};
use althing_storage::{
    GetAccountIds, ITEMS_PER_STEP, ItemChoice, LoadDocument, PubsubChange, PubsubItem, PubsubNode, ReadItems,
    RetractItems, StorageError,
};

use super::access::error;
use super::store::{self, StoredNode};
use super::{ATTEMPTS, Answer, Refused, Request, bookmarks, expiry, name_of, profile_privacy};

/// Maximum number of items in a page that a client asks for, and of ids in one query to the store.
pub(super) const MAX_PAGE: u32 = 200;

/// Maximum size of the payloads in one answer, in bytes. One item is always returned.
const MAX_PAGE_BYTES: usize = 1 << 20;

/// The same for a user of another server. Most servers accept 512 KiB, and each item adds its id to its payload.
const MAX_REMOTE_PAGE_BYTES: usize = 192 << 10;

/// The payload of an item that is read completely, if it has one.
pub(super) fn payload_of(item: &PubsubItem) -> Result<Option<Element>, StorageError> {
    (!item.payload.is_empty()).then(|| own_xml::read_element(&item.payload)).transpose()
}

/// §7.1.2.3: the publisher of an item, if the node names it. The resource stays private, as it does without presence.
fn publisher_of(item: &PubsubItem, config: &NodeConfig) -> Option<BareJid> {
    (config.options.reply == ItemReply::Publisher).then(|| item.publisher.to_bare())
}

/// §7.1.2: the event for an item of a node with this configuration.
pub(super) fn event_of(item: &PubsubItem, config: &NodeConfig) -> Result<Event, StorageError> {
    let payload = if config.has_payloads { payload_of(item)? } else { None };
    Ok(Event::Published { id: item.id.clone(), payload, publisher: publisher_of(item, config) })
}

/// An item in the answer to a request for items.
fn item_element(item: &PubsubItem, config: &NodeConfig) -> Result<Element, StorageError> {
    let mut element = Element::builder("item", ns::PUBSUB).set(name!("id"), &item.id);
    if let Some(publisher) = publisher_of(item, config) {
        element = element.set(name!("publisher"), publisher.as_str());
    }
    Ok(element.append_all(payload_of(item)?).build())
}

/// §6.5: reads items, all of them, the last ones, those with certain ids, or a page (§6.5.4).
pub(super) async fn read(request: &Request, pubsub: &Element, wanted: &Element) -> Result<Answer, Refused> {
    let name = name_of(wanted)?;
    let Some((requester, state)) = request.find_with_requester(name).await? else {
        // §6.5.9.11 permits the error for all nodes, but Dino never stores a bookmark after it.
        if name != bookmarks::NODE || !request.is_from_owner() {
            return Err(StanzaCondition::ItemNotFound.into());
        }
        let empty = Element::builder("items", ns::PUBSUB).set(name!("node"), name);
        return Ok(Element::builder("pubsub", ns::PUBSUB).append(empty).build().into());
    };
    requester.check_read(&state)?;
    let state = expiry::before_reading(request.stored(name), state).await?;
    let page = PageRequest::find(pubsub)
        .map_err(|error| StanzaError::new(StanzaCondition::BadRequest, error.to_string()))?;
    let last = wanted.attr("max_items").map(str::parse).transpose();
    let last: Option<u32> = last.map_err(|_| StanzaCondition::BadRequest)?;
    let ids = wanted.children().filter(|child| child.is("item", ns::PUBSUB));
    let ids: Vec<String> = ids.filter_map(|item| item.attr("id").map(str::to_owned)).collect();
    // Clients that ask for no page expect everything.
    let is_page = pubsub.get_child("set", ns::RSM).is_some();
    let limit = if is_page { page.max.unwrap_or(MAX_PAGE).min(MAX_PAGE) } else { MAX_ITEMS };
    let is_paged = ids.is_empty();
    let most = if request.node.is_remote(&request.from) { MAX_REMOTE_PAGE_BYTES } else { MAX_PAGE_BYTES };
    let found = match last {
        _ if !is_paged => read_by_ids(request.stored(name), &ids, most).await?,
        Some(last) if page == (PageRequest { max: page.max, ..PageRequest::default() }) => {
            read_page(request.stored(name), ItemChoice::Last { before: None, limit: last.min(limit) }, most)
                .await?
        }
        _ => read_page(request.stored(name), page_of(&page, limit)?, most).await?,
    };
    let mut items: Vec<Element> =
        found.iter().map(|item| item_element(item, &state.config)).collect::<Result<_, _>>()?;
    if profile_privacy::is_profile(request.stored(name)) {
        let payloads = items.iter_mut().flat_map(Element::children_mut).collect();
        Box::pin(profile_privacy::filter_vcard4(&request.node, &request.owner, &request.from, payloads))
            .await?;
    }

    let list = Element::builder("items", ns::PUBSUB).set(name!("node"), name).append_all(items).build();
    let mut answer = Element::builder("pubsub", ns::PUBSUB).append(list);
    // §6.5.4: the client has to know that there is more, even if it has not asked for a page. After the newest items
    // (§6.5.7), Movim offers older ones only then.
    let is_part = found.len() < state.items as usize;
    if is_paged && (is_part || is_page) {
        answer = answer.append(page_element(&found, &state));
    }
    Ok(answer.build().into())
}

/// The items on a page (§6.5.4). The ends of a page are numbers of items: the next page begins there even if the item is deleted or
/// published again meanwhile (XEP-0059 §2.2).
pub(super) fn page_of(page: &PageRequest, limit: u32) -> Result<ItemChoice, Refused> {
    if page.index.is_some() {
        let text = "a page of items must begin after or before an item";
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

/// The size of an item's payload.
fn payload_bytes(item: &PubsubItem) -> usize {
    item.payload.len() + item.document_bytes as usize
}

/// Completes an item whose payload is stored as a document. Returns `false` if the item was deleted or replaced meanwhile.
pub(super) async fn load_payload(
    stored: StoredNode<'_>,
    item: &mut PubsubItem,
) -> Result<bool, StorageError> {
    if item.document_bytes > 0 {
        let load = LoadDocument {
            user: stored.owner.clone(),
            document: PubsubItem::document(stored.name, &item.id),
        };
        let Some(document) = stored.context.storage.ask(load).await? else { return Ok(false) };
        (item.payload, item.document_bytes) = (document.content, 0);
    }
    Ok(true)
}

async fn ask_items(stored: StoredNode<'_>, choice: ItemChoice) -> Result<Vec<PubsubItem>, StorageError> {
    stored
        .context
        .storage
        .ask(ReadItems { owner: stored.owner.clone(), node: stored.name.to_owned(), choice })
        .await
}

/// Reads items with their complete payloads, as many as fit into one answer. Of the last items, the older ones are left out
/// (§6.5.7, XEP-0059 §2.5).
pub(super) async fn read_items(
    stored: StoredNode<'_>,
    choice: ItemChoice,
) -> Result<Vec<PubsubItem>, StorageError> {
    read_page(stored, choice, MAX_PAGE_BYTES).await
}

/// As [`read_items`], for an answer with at most `most` bytes of payloads.
async fn read_page(
    stored: StoredNode<'_>,
    choice: ItemChoice,
    most: usize,
) -> Result<Vec<PubsubItem>, StorageError> {
    let is_from_end = matches!(choice, ItemChoice::Last { .. });
    'attempts: for _ in 0..ATTEMPTS {
        let mut found = ask_items(stored, choice.clone()).await?;
        if is_from_end {
            found.reverse();
        }

        let mut taken = Vec::new();
        let mut bytes = 0;
        for mut item in found {
            bytes += payload_bytes(&item);
            if bytes > most && !taken.is_empty() {
                break;
            }
            if !load_payload(stored, &mut item).await? {
                continue 'attempts;
            }
            taken.push(item);
        }

        if is_from_end {
            taken.reverse();
        }
        return Ok(taken);
    }
    Err(StorageError::Busy)
}

/// Reads all items of a node, however large they are together.
pub(super) async fn read_all(stored: StoredNode<'_>) -> Result<Vec<PubsubItem>, StorageError> {
    let mut all: Vec<PubsubItem> = Vec::new();
    loop {
        let after = all.last().map(|item| item.number);
        let page = read_items(stored, ItemChoice::First { after, limit: MAX_ITEMS }).await?;
        if page.is_empty() {
            return Ok(all);
        }
        all.extend(page);
    }
}

/// §6.5.8: reads the items with these ids. Such an answer has no pages, and an item that is left out would seem not to exist. So the
/// request is refused if they do not fit.
async fn read_by_ids(
    stored: StoredNode<'_>,
    mut ids: &[String],
    most: usize,
) -> Result<Vec<PubsubItem>, Refused> {
    let mut all = Vec::new();
    let mut bytes = 0;
    while !ids.is_empty() {
        let asked: Vec<String> = ids.iter().take(MAX_PAGE as usize).cloned().collect();
        let found = ask_items(stored, ItemChoice::Ids(asked.clone())).await?;
        let answered = match ReadItems::may_be_incomplete(&found) {
            // The items come in the order of the ids.
            true => found.iter().fold(0, |from, item| {
                asked.iter().skip(from).position(|id| *id == item.id).map_or(asked.len(), |at| from + at + 1)
            }),
            false => asked.len(),
        };
        ids = ids.get(answered..).unwrap_or_default();

        for item in found {
            bytes += payload_bytes(&item);
            if bytes > most && !all.is_empty() {
                let text = format!("the items exceed {most} bytes in total: request fewer");
                return Err(StanzaError::new(StanzaCondition::PolicyViolation, text).into());
            }
            match item.document_bytes {
                0 => all.push(item),
                _ => all.extend(read_items(stored, ItemChoice::Ids(vec![item.id])).await?),
            }
        }
    }
    Ok(all)
}

/// Items without the payloads that are documents.
pub(super) async fn stored_items(
    request: &Request,
    name: &str,
    ids: Vec<String>,
) -> Result<Vec<PubsubItem>, Refused> {
    Ok(ask_items(request.stored(name), ItemChoice::Ids(ids)).await?)
}

/// Refuses a change of `items` if an earlier holder of the address `user` has published one of them.
pub(super) async fn check_not_inherited(
    request: &Request,
    user: &BareJid,
    items: &[PubsubItem],
) -> Result<(), Refused> {
    let oldest = items.iter().filter(|item| item.publisher.to_bare() == *user).map(|item| item.stamp).min();
    let Some(oldest) = oldest else { return Ok(()) };
    let ids = request.node.storage.ask(GetAccountIds { users: vec![user.clone()] }).await?;
    if ids.iter().any(|id| id.is_newer_than(oldest)) {
        Err(StanzaCondition::Forbidden.into())
    } else {
        Ok(())
    }
}

/// §7.2: deletes items. Owners and publishers can delete all, others only their own (§4.1).
pub(super) async fn retract(request: &Request, wanted: &Element) -> Result<Answer, Refused> {
    let name = name_of(wanted)?;
    let (requester, state) = request.existing_node(name).await?;
    if !requester.may_publish(&state) {
        requester.check_read(&state)?;
        return Err(StanzaCondition::Forbidden.into());
    }

    let ids: Vec<String> = wanted.children().filter_map(|item| item.attr("id").map(str::to_owned)).collect();
    if ids.is_empty() {
        return Err(error(StanzaCondition::BadRequest, "item-required").into());
    }

    let publisher = (!requester.may_change_all(&state)).then(|| requester.account.clone());
    let is_limited = publisher.is_some();
    let mut unchecked = if is_limited { ids.clone() } else { Vec::new() };
    while !unchecked.is_empty() {
        // One response may not hold all items.
        let items = stored_items(request, name, unchecked.clone()).await?;
        check_not_inherited(request, &requester.account, &items).await?;
        let last = items.last().and_then(|last| unchecked.iter().position(|id| *id == last.id));
        unchecked.drain(..last.map_or(unchecked.len(), |last| last + 1));
        unchecked.retain(|id| items.iter().all(|item| item.id != *id));
    }

    let notifies = matches!(wanted.attr("notify"), Some("1" | "true")) || state.config.notifies_retract;
    match retract_items(request, (name, &state), &ids, Retraction { publisher, notifies }).await? {
        Some(effects) => Ok(effects.into()),
        // §7.2.3.1
        None if is_limited && !stored_items(request, name, ids).await?.is_empty() => {
            Err(StanzaCondition::Forbidden.into())
        }
        None => Err(StanzaCondition::ItemNotFound.into()),
    }
}

/// How items are retracted.
pub(super) struct Retraction {
    /// The account whose items are deleted. `None`: those of all publishers.
    pub(super) publisher: Option<BareJid>,
    /// Whether subscribers are notified.
    pub(super) notifies: bool,
}

/// Deletes items, in steps if they are many. Returns the notifications, or `None` if none of the items existed.
pub(super) async fn retract_items(
    request: &Request,
    (name, state): (&str, &PubsubNode),
    ids: &[String],
    how: Retraction,
) -> Result<Option<Effects>, Refused> {
    let mut effects: Option<Effects> = None;
    for some in ids.chunks(ITEMS_PER_STEP as usize) {
        let owner = request.owner.clone();
        let node = name.to_owned();
        let change = RetractItems { owner, node, ids: Some(some.to_vec()), publisher: how.publisher.clone() };
        let changed = store::change(&request.node, PubsubChange::Retract(change)).await?;
        let found: Vec<String> =
            changed.retracted.iter().filter_map(|index| some.get(*index as usize).cloned()).collect();
        if found.is_empty() {
            continue;
        }
        let effects = effects.get_or_insert_default();
        if how.notifies {
            effects.extend(request.announce(name, state, Event::Retracted(found), changed.position).await?);
        }
    }
    Ok(effects)
}

/// §8.5: deletes all items.
pub(super) async fn purge(request: &Request, wanted: &Element) -> Result<Answer, Refused> {
    let name = name_of(wanted)?;
    let state = request.find_own(name).await?;
    let purged = request.stored(name).purge(&state).await?;
    match state.config.notifies_retract {
        true => Ok(request.announce(name, &state, Event::Purged, purged.position).await?.into()),
        false => Ok(Answer::default()),
    }
}
