//! One list of bookmarks for all clients (XEP-0402 §5.3). New ones publish each room as an item. Older ones keep one list, either in
//! their private storage (XEP-0049), or as the only item of a node (XEP-0048 1.1).
//!
//! The items are the truth, and the list is made of them whenever a client reads it. What else older clients store, such as links
//! to web pages, stays in the private storage. Bookmarks are there only until all of them are published.

use std::collections::BTreeMap;

use tracing::debug;

use althing_proto::form::Form;
use althing_proto::jid;
use althing_proto::jid::BareJid;
use althing_proto::ns;
use althing_proto::pubsub::{AccessModel, Event, MAX_ITEMS, NodeConfig, PublishModel};
use althing_proto::stanza::{IqType, Kind, Stanza, StanzaCondition};
use althing_proto::xml::build::BuilderExt;
use althing_proto::xml::{Element, name};

use super::access::error;
use super::items::{
    new_item, not_acceptable, payload_of, private_node, publish_item, published, read_items_of,
};
use super::{Answer, Refused, Request, is_of_client};
use crate::core::own_xml;
use crate::core::pipeline::Effects;
use crate::modules::private;
use crate::storage::{
    GetPrivate, GetPubsubNode, ItemChoice, PubsubNode, RetractItems, Storage, StorageError,
};

/// XEP-0402 §3: the node; the id of an item is the address of the room.
pub(super) const NODE: &str = "urn:xmpp:bookmarks:1";
/// The features of a server that does what this file does: XEP-0402 §6 for private storage and for published lists, and XEP-0411 §2
/// for both kinds of lists.
pub(super) const COMPATIBLE: [&str; 3] =
    ["urn:xmpp:bookmarks:1#compat", "urn:xmpp:bookmarks:1#compat-pep", "urn:xmpp:bookmarks-conversion:0"];
/// XEP-0048 §3: the namespace of the list, and the node in which some clients publish it.
pub(in crate::modules) const STORAGE: &str = "storage:bookmarks";

/// XEP-0048 1.1 §3: the id of the item with the list.
const CURRENT: &str = "current";

/// The bookmarks by the address of the room.
type Rooms = BTreeMap<String, Element>;

/// PURE: a bookmark of an old client as the payload of an item. `known` is the payload until now, whose extensions stay.
fn to_item(conference: &Element, known: Option<&Element>) -> Element {
    let mut builder = Element::builder("conference", NODE);
    if let Some(title) = conference.attr("name") {
        builder = builder.set(name!("name"), title);
    }
    if matches!(conference.attr("autojoin"), Some("1" | "true")) {
        builder = builder.set(name!("autojoin"), "true");
    }
    let text = |name: &str| {
        let child = conference.get_child(name, STORAGE)?;
        Some(Element::builder(name, NODE).append(child.text()).build())
    };
    let extensions = known.and_then(|known| known.get_child("extensions", NODE)).cloned();
    builder.append_all(["nick", "password"].into_iter().filter_map(text)).append_all(extensions).build()
}

/// PURE: the payload of an item as a bookmark for old clients.
fn from_item(room: &str, item: &Element) -> Element {
    let mut builder = Element::builder("conference", STORAGE).set(name!("jid"), room);
    if let Some(title) = item.attr("name") {
        builder = builder.set(name!("name"), title);
    }
    if let Some(joins) = item.attr("autojoin") {
        builder = builder.set(name!("autojoin"), joins);
    }
    let text = |name: &str| {
        let child = item.get_child(name, NODE)?;
        Some(Element::builder(name, STORAGE).append(child.text()).build())
    };
    builder.append_all(["nick", "password"].into_iter().filter_map(text)).build()
}

/// The bookmarks in the list of an old client.
fn conferences(list: &Element) -> impl Iterator<Item = &Element> {
    list.children().filter(|child| child.is("conference", STORAGE))
}

/// PURE: what is stored for old clients: all of `list` but the bookmarks, and then `rooms`.
fn to_stored(list: Option<&Element>, rooms: impl IntoIterator<Item = Element>) -> Element {
    let others = list.into_iter().flat_map(Element::children).filter(|child| child.name() != "conference");
    let storage = Element::builder("storage", STORAGE).append_all(others.cloned()).append_all(rooms);
    Element::builder("query", ns::PRIVATE).append(storage.build()).build()
}

async fn find_node(storage: &Storage, owner: &BareJid) -> Result<Option<PubsubNode>, StorageError> {
    storage.ask(GetPubsubNode { owner: owner.clone(), node: NODE.to_owned() }).await
}

async fn rooms(storage: &Storage, owner: &BareJid) -> Result<Rooms, StorageError> {
    let all = ItemChoice::First { after: None, limit: MAX_ITEMS };
    let items = read_items_of(storage, (owner, NODE), all).await?;
    Ok(items.into_iter().filter_map(|item| Some((item.id.clone(), payload_of(&item)?))).collect())
}

/// The list for an old client. `stored` is the content of its private storage.
pub(in crate::modules) async fn for_old_client(
    storage: &Storage,
    owner: &BareJid,
    stored: Option<Element>,
) -> Result<Option<Element>, StorageError> {
    let list = stored.as_ref().and_then(|query| query.get_child("storage", STORAGE));
    // Bookmarks that are not all published yet are the newest list.
    let is_newest = list.is_some_and(|list| conferences(list).next().is_some());
    if is_newest || find_node(storage, owner).await?.is_none() {
        return Ok(stored);
    }
    let rooms = rooms(storage, owner).await?;
    Ok(Some(to_stored(list, rooms.iter().map(|(room, item)| from_item(room, item)))))
}

/// Publishes the bookmarks that an old client has just stored, and deletes those that it has left out.
pub(in crate::modules) async fn from_old_client(request: &Request) -> Effects {
    let published = async {
        let stored = stored_list(&request.node.storage, &request.owner).await?;
        let Some(stored) = stored else { return Ok(Effects::new()) };
        let mut effects = publish_stored(request, &stored).await?;
        effects.extend(announce_list(request).await);
        Ok::<_, Refused>(effects)
    };
    published.await.unwrap_or_else(|error| {
        debug!(jid = %request.owner, ?error, "new clients do not see the bookmarks of old ones yet");
        Effects::new()
    })
}

/// Publishes the bookmarks in the private storage, and then removes them there. If this fails, the next request tries it again.
async fn publish_stored(request: &Request, stored: &Element) -> Result<Effects, Refused> {
    let Some(list) = stored.get_child("storage", STORAGE) else { return Ok(Effects::new()) };
    let effects = publish_all(request, list).await?;
    // An old client may have stored another list since.
    if conferences(list).next().is_some()
        && stored_list(&request.node.storage, &request.owner).await?.as_ref() == Some(stored)
    {
        private::put(&request.node, &request.owner, STORAGE, &to_stored(Some(list), [])).await?;
    }
    Ok(effects)
}

async fn stored_list(storage: &Storage, owner: &BareJid) -> Result<Option<Element>, StorageError> {
    let (user, namespace) = (owner.clone(), ns::PRIVATE.to_owned());
    let stored = storage.ask(GetPrivate { user, namespace, key: STORAGE.to_owned() }).await?;
    stored.map(|xml| own_xml::read_element(&xml)).transpose()
}

/// The list as the payload of an item. `None` if the user has never had bookmarks.
async fn list(storage: &Storage, owner: &BareJid) -> Result<Option<Element>, StorageError> {
    let stored = stored_list(storage, owner).await?;
    let query = for_old_client(storage, owner, stored).await?;
    Ok(query.and_then(|query| query.get_child("storage", STORAGE).cloned()))
}

/// The notification with the list, for a client that has come online and wants it (XEP-0163 §4.3.4).
pub(super) async fn last_list(storage: &Storage, owner: &BareJid) -> Option<Stanza> {
    let list = list(storage, owner).await.ok()??;
    Some(Event::Published { id: CURRENT.to_owned(), payload: Some(list) }.message(owner, STORAGE))
}

/// Announces a change to clients that want the list (XEP-0411 §3).
async fn announce_list(request: &Request) -> Effects {
    let announced = async {
        let payload = list(&request.node.storage, &request.owner).await?;
        // The node is not stored. Only its owner may read it.
        let node = PubsubNode { config: private_node(), ..PubsubNode::default() };
        request.announce(STORAGE, &node, Event::Published { id: CURRENT.to_owned(), payload }).await
    };
    announced.await.unwrap_or_else(|error| {
        debug!(jid = %request.owner, ?error, "clients are not notified of the list of bookmarks");
        Effects::new()
    })
}

/// Answers a request for the nodes of an account. Those for bookmarks are kept in agreement.
pub(super) async fn answer(request: &Request) -> Result<Answer, Refused> {
    let is_get = request.packet.stanza.kind() == Kind::Iq(IqType::Get);
    let pubsub = request.packet.stanza.payload();
    let named = |node| pubsub?.children().find(|child| child.attr("node") == Some(node));
    if let (Some(pubsub), Some(wanted)) = (pubsub, named(STORAGE))
        && request.is_from_owner()
    {
        return match (is_get, wanted.name()) {
            (true, "items") => read_list(request).await,
            (false, "publish") => publish_list(request, pubsub, wanted).await,
            // Older clients do not need the other requests, and the node cannot be configured.
            _ => Err(error(StanzaCondition::FeatureNotImplemented, "unsupported").into()),
        };
    }
    let changes = |wanted: &Element| matches!(wanted.name(), "publish" | "retract" | "purge" | "delete");
    let is_change = !is_get && !request.is_for_service() && named(NODE).is_some_and(changes);
    let is_read = is_get && named(NODE).is_some_and(|wanted| wanted.name() == "items");
    let taken_over = match request.is_from_owner() && (is_change || is_read) {
        true => match take_over(request).await {
            // The client still sees those that are published. A change is refused, because it would be lost later.
            Err(Refused::Storage(error)) if is_read && is_of_client(&error) => {
                debug!(jid = %request.owner, %error, "new clients do not see all bookmarks of old ones");
                Effects::new()
            }
            taken_over => taken_over?,
        },
        false => Effects::new(),
    };
    let mut answer = request.answer().await?;
    answer.effects.extend(taken_over);
    if is_change {
        answer.effects.extend(announce_list(request).await);
    }
    Ok(answer)
}

async fn read_list(request: &Request) -> Result<Answer, Refused> {
    let list = list(&request.node.storage, &request.owner).await?.ok_or(StanzaCondition::ItemNotFound)?;
    let item = Element::builder("item", ns::PUBSUB).set(name!("id"), CURRENT).append(list).build();
    let items = Element::builder("items", ns::PUBSUB).set(name!("node"), STORAGE).append(item).build();
    Ok(Element::builder("pubsub", ns::PUBSUB).append(items).build().into())
}

/// Replaces the list.
async fn publish_list(request: &Request, pubsub: &Element, publish: &Element) -> Result<Answer, Refused> {
    let item = publish.get_child("item", ns::PUBSUB);
    let item = item.ok_or_else(|| error(StanzaCondition::BadRequest, "item-required"))?;
    let list = item.get_child("storage", STORAGE);
    let list = list.ok_or_else(|| error(StanzaCondition::BadRequest, "invalid-payload"))?;
    // XEP-0060 §7.1.5: a client that wants others to see the list has to know that they do not.
    let options = pubsub.get_child("publish-options", ns::PUBSUB).map(Form::find);
    let options = options.transpose().map_err(not_acceptable)?.flatten();
    let access = options.as_ref().and_then(|options| options.value("pubsub#access_model"));
    if access.is_some_and(|access| access != AccessModel::Whitelist.name()) {
        return Err(error(StanzaCondition::Conflict, "precondition-not-met").into());
    }
    // The bookmarks become items, and the rest is stored, in place of all that old clients have stored.
    let mut effects = publish_all(request, list).await?;
    private::put(&request.node, &request.owner, STORAGE, &to_stored(Some(list), [])).await?;
    effects.extend(announce_list(request).await);
    let id = item.attr("id").unwrap_or(CURRENT);
    Ok(Answer { payload: Some(published(STORAGE, id)), effects })
}

/// Makes the published bookmarks those of `list`.
async fn publish_all(request: &Request, list: &Element) -> Result<Effects, Refused> {
    // The node would delete the first ones.
    let limit = u64::from(request.most_items());
    if conferences(list).count() as u64 > limit {
        return Err(StorageError::Full { what: "items", limit }.into());
    }
    let known = rooms(&request.node.storage, &request.owner).await?;
    let (mut known, mut changed, mut effects) = (known, Vec::new(), Effects::new());
    for conference in conferences(list) {
        let Some(room) = conference.attr("jid").and_then(|room| jid::parse(room).ok()) else { continue };
        let room = room.to_bare().as_str().to_owned();
        let before = known.remove(&room);
        let item = to_item(conference, before.as_ref());
        // An old client sees only a part of a bookmark, so the visible parts are compared.
        let is_same = |before: &Element| to_item(&from_item(&room, before), Some(before)) == item;
        if !before.as_ref().is_some_and(is_same) {
            changed.push(new_item(request, room, &item));
        }
    }
    // First, because this makes room for the others.
    if !known.is_empty() {
        let gone: Vec<String> = known.into_keys().collect();
        let ids = Some(gone.clone());
        let change =
            RetractItems { owner: request.owner.clone(), node: NODE.to_owned(), ids, publisher: None };
        let _indexes: Vec<u32> = request.node.storage.run(change).await?;
        effects.extend(request.announce(NODE, &request.find(NODE).await?, Event::Retracted(gone)).await?);
    }
    if !changed.is_empty() {
        make_private(request).await?;
    }
    for item in &changed {
        effects.extend(publish_item(request, NODE, item, None, &private_node()).await?);
    }
    Ok(effects)
}

/// XEP-0411 §5: only the user may read what is copied from the private storage. The node also has to keep all of it.
async fn make_private(request: &Request) -> Result<(), Refused> {
    let Some(before) = find_node(&request.node.storage, &request.owner).await? else { return Ok(()) };
    let change = |state: &mut PubsubNode| {
        let (access, publish) = (AccessModel::Whitelist, PublishModel::Publishers);
        let config = state.config.clone();
        state.config = NodeConfig { access, publish, max_items: MAX_ITEMS, persists: true, ..config };
        state.affiliations.clear();
        Ok(())
    };
    let mut after = before.clone();
    change(&mut after)?;
    if after != before {
        request.change(NODE, change).await?;
    }
    Ok(())
}

/// Before a new client reads or changes bookmarks: publishes those that old clients have stored until now.
async fn take_over(request: &Request) -> Result<Effects, Refused> {
    let stored = stored_list(&request.node.storage, &request.owner).await?;
    let list = stored.as_ref().and_then(|query| query.get_child("storage", STORAGE));
    match (&stored, list.is_some_and(|list| conferences(list).next().is_some())) {
        (Some(stored), true) => publish_stored(request, stored).await,
        _ => Ok(Effects::new()),
    }
}
