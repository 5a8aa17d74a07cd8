//! One list of bookmarks for all clients (XEP-0402 §5.3). New ones publish each room as an item. Older ones keep one list, either in
//! their private storage (XEP-0049), or as the only item of a node (XEP-0048 1.1).
//!
//! The items are the truth, and the list is made of them whenever a client reads it. What else older clients store, such as links
//! to web pages, stays in the private storage. Bookmarks are there only until all of them are published.

use std::collections::BTreeMap;

use tracing::warn;

use althing_base::rules::own_xml;
use althing_engine::core::context::NodeContext;
use althing_engine::core::pipeline::Effects;
use althing_engine::core::rights::NOTIFY_SETTINGS;
use althing_engine::routing::rooms::is_room;
use althing_proto::jid::{BareJid, FullJid};
use althing_proto::ns;
use althing_proto::pubsub::{AccessModel, Event, MAX_ITEMS, NodeConfig, PublishModel};
use althing_proto::stanza::{IqType, Kind, Stanza, StanzaCondition};
use althing_proto::xml::build::BuilderExt;
use althing_proto::xml::{Element, name};
use althing_storage::{GetPrivate, PubsubItem, PubsubNode, Storage, StorageError};

use super::access::error;
use super::bookmark_forms::{by_room, conferences, from_item, from_stored, room_of, to_item, to_stored};
use super::items::{Retraction, payload_of, read_all, retract_items};
use super::notify_setting::{ClientType, Setting};
use super::order::{Order, with_order};
use super::publish::{new_item, precondition_not_met, preconditions, private_node, publish_item, published};
use super::store::{self, StoredNode};
use super::{Answer, Refused, Request, is_of_client, names};
use crate::private;

/// XEP-0402 §3: the node; the id of an item is the address of the room.
pub(crate) const NODE: &str = "urn:xmpp:bookmarks:1";
/// The features of a server that does what this file does: XEP-0402 §6 for private storage and for published lists, and XEP-0411 §2
/// for both kinds of lists.
pub(super) const COMPATIBLE: [&str; 3] =
    ["urn:xmpp:bookmarks:1#compat", "urn:xmpp:bookmarks:1#compat-pep", "urn:xmpp:bookmarks-conversion:0"];
/// XEP-0048 §3: the namespace of the list, and the node in which some clients publish it.
pub(crate) const STORAGE: &str = "storage:bookmarks";

/// XEP-0048 1.1 §3: the id of the item with the list.
const CURRENT: &str = "current";

/// A published bookmark.
pub(super) struct Bookmark {
    /// The id of its item.
    pub(super) id: String,
    pub(super) payload: Element,
}

impl Bookmark {
    /// `None` if the item has another kind of payload.
    fn of_item(item: PubsubItem) -> Result<Option<Self>, StorageError> {
        let payload = payload_of(&item)?.filter(|payload| payload.is("conference", NODE));
        Ok(payload.map(|payload| Bookmark { id: item.id, payload }))
    }
}

/// The published bookmarks by the address of the room. Old clients neither see nor delete items that are no bookmark of a room.
async fn rooms(context: &NodeContext, owner: &BareJid) -> Result<BTreeMap<String, Bookmark>, StorageError> {
    let mut rooms = BTreeMap::new();
    for item in read_all(StoredNode { context, owner, name: NODE }).await? {
        if let Some((room, bookmark)) = room_of(&item.id).zip(Bookmark::of_item(item)?) {
            rooms.insert(room, bookmark);
        }
    }
    Ok(rooms)
}

/// The entry of [`rooms`] for one room. It parses no other payload. It has to compare all ids, because a client can spell an
/// address in many ways.
pub(super) async fn of_room(
    context: &NodeContext,
    owner: &BareJid,
    room: &BareJid,
) -> Result<Option<Bookmark>, StorageError> {
    for item in read_all(StoredNode { context, owner, name: NODE }).await?.into_iter().rev() {
        if room_of(&item.id).as_deref() == Some(room.as_str())
            && let Some(bookmark) = Bookmark::of_item(item)?
        {
            return Ok(Some(bookmark));
        }
    }
    Ok(None)
}

/// The notification settings (XEP-0492) by the address of the room. Settings for only phones or desktops are ignored.
pub(super) async fn settings(
    context: &NodeContext,
    owner: &BareJid,
) -> Result<BTreeMap<String, Setting>, StorageError> {
    let with_setting = |(room, bookmark): (String, Bookmark)| {
        Some((room, Setting::of_bookmark(&bookmark.payload, ClientType::Browser)?))
    };
    Ok(rooms(context, owner).await?.into_iter().filter_map(with_setting).collect())
}

/// The [`settings`] of this server's rooms, which is all that a session with a chat token learns of the bookmarks.
pub(super) async fn local_settings(context: &NodeContext, owner: &BareJid) -> Result<Element, StorageError> {
    let mut notify = Element::builder("notify", NOTIFY_SETTINGS);
    for (room, setting) in settings(context, owner).await? {
        if BareJid::new(&room).is_ok_and(|room| is_room(context, &room)) {
            let item = Element::builder("room", NOTIFY_SETTINGS)
                .set(name!("jid"), room)
                .set(name!("value"), setting.name());
            notify = notify.append(item.build());
        }
    }
    Ok(notify.build())
}

/// The list for an old client. `stored` is the content of its private storage.
pub(crate) async fn for_old_client(
    context: &NodeContext,
    owner: &BareJid,
    stored: Option<Element>,
) -> Result<Option<Element>, StorageError> {
    let list = stored.as_ref().and_then(|query| query.get_child("storage", STORAGE));
    // Bookmarks that are not all published yet are the newest list.
    if list.is_some_and(|list| conferences(list).next().is_some()) {
        return Ok(stored);
    }
    let node = StoredNode { context, owner, name: NODE };
    if list.is_none() && node.find().await?.is_none() {
        return Ok(stored);
    }
    let rooms = rooms(context, owner).await?;
    Ok(Some(from_stored(stored.as_ref(), rooms.values().flat_map(|room| from_item(&room.id, &room.payload)))))
}

/// Publishes the bookmarks that an old client has just stored, and deletes those that it has left out.
pub(crate) async fn from_old_client(request: &Request) -> Effects {
    let published = async {
        let stored = stored_list(&request.node.storage, &request.owner).await?;
        let Some(stored) = stored else { return Ok(Effects::new()) };
        let mut effects = publish_stored(request, &stored).await?;
        effects.extend(announce_list(request).await);
        Ok::<_, Refused>(effects)
    };
    published.await.unwrap_or_else(|error| {
        warn!(
            jid = %request.owner,
            ?error,
            "cannot convert legacy bookmarks: newer clients do not see the changes yet"
        );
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
        private::put(&request.node, &request.owner, STORAGE, &to_stored(stored)).await?;
    }
    Ok(effects)
}

async fn stored_list(storage: &Storage, owner: &BareJid) -> Result<Option<Element>, StorageError> {
    let user = owner.clone();
    let namespace = ns::PRIVATE.to_owned();
    let stored = storage.ask(GetPrivate { user, namespace, key: STORAGE.to_owned() }).await?;
    stored.map(|xml| own_xml::read_element(&xml)).transpose()
}

/// The list as the payload of an item. `None` if the user has never had bookmarks.
pub(super) async fn list(node: &NodeContext, owner: &BareJid) -> Result<Option<Element>, StorageError> {
    let stored = stored_list(&node.storage, owner).await?;
    let query = for_old_client(node, owner, stored).await?;
    Ok(query.and_then(|query| query.get_child("storage", STORAGE).cloned()))
}

/// The configuration that the node with the list behaves by. The node is not stored. Only its owner may read it.
fn list_config() -> NodeConfig {
    NodeConfig { max_items: 1, ..private_node() }
}

fn list_event(list: Option<Element>) -> Event {
    Event::Published { id: CURRENT.to_owned(), payload: list, publisher: None }
}

/// The notification with the list, for a client that has come online and wants it (XEP-0163 §4.3.4).
pub(super) async fn last_list(node: &NodeContext, client: &FullJid) -> Result<Option<Stanza>, StorageError> {
    let owner = client.to_bare();
    let position = store::position(node, &owner).await?;
    let message = list(node, &owner).await?.map(|list| list_event(Some(list)).message(&owner, STORAGE));
    Ok(message
        .map(|message| with_order(&message, Order::of(position, &list_config())).with_to(client.clone())))
}

/// Announces a change to clients that want the list (XEP-0411 §3), and to those that want only the [`local_settings`].
pub(super) async fn announce_list(request: &Request) -> Effects {
    let announced = async {
        let position = store::position(&request.node, &request.owner).await?;
        let event = list_event(list(&request.node, &request.owner).await?);
        let node = PubsubNode { config: list_config(), ..PubsubNode::default() };
        let mut effects = request.announce(STORAGE, &node, event, position).await?;

        let event = list_event(Some(local_settings(&request.node, &request.owner).await?));
        effects.extend(request.announce(NOTIFY_SETTINGS, &node, event, position).await?);
        Ok::<_, Refused>(effects)
    };
    announced.await.unwrap_or_else(|error| {
        warn!(jid = %request.owner, ?error, "cannot notify clients of a change to the bookmark list");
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
                warn!(
                    jid = %request.owner,
                    %error,
                    "cannot convert legacy bookmarks: newer clients see an incomplete list"
                );
                Effects::new()
            }
            taken_over => taken_over?,
        },
        false => Effects::new(),
    };

    let mut answer = Box::pin(names::answer(request)).await?;
    // The changes of the old client were made first, so their notifications come first.
    answer.effects.splice(0..0, taken_over);
    if is_change {
        answer.effects.extend(announce_list(request).await);
    }
    Ok(answer)
}

async fn read_list(request: &Request) -> Result<Answer, Refused> {
    let list = list(&request.node, &request.owner).await?.ok_or(StanzaCondition::ItemNotFound)?;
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
    let options = preconditions(pubsub)?;
    let access = options.as_ref().and_then(|options| options.value("pubsub#access_model"));
    if access.is_some_and(|access| access != AccessModel::Whitelist.name()) {
        return Err(precondition_not_met().into());
    }
    // The bookmarks become items, and the rest is stored, in place of all that old clients have stored.
    let mut effects = publish_all(request, list).await?;
    let query = Element::builder("query", ns::PRIVATE).append(list.clone()).build();
    private::put(&request.node, &request.owner, STORAGE, &to_stored(&query)).await?;
    effects.extend(announce_list(request).await);
    let id = item.attr("id").unwrap_or(CURRENT);
    Ok(Answer { payload: Some(published(STORAGE, id)), effects })
}

/// Makes the published bookmarks those of `list`.
async fn publish_all(request: &Request, list: &Element) -> Result<Effects, Refused> {
    let listed = by_room(list);
    // The node would not keep them all.
    let limit = u64::from(request.most_items());
    if listed.len() as u64 > limit {
        return Err(StorageError::Full { what: "items", limit }.into());
    }

    let mut known = rooms(&request.node, &request.owner).await?;
    let mut changed = Vec::new();
    let mut effects = Effects::new();
    for (room, bookmarks) in listed {
        let (id, before) = known.remove(&room).map_or((room, None), |known| (known.id, Some(known.payload)));
        let item = to_item(&id, &bookmarks, before.as_ref());
        // An old client sees only a part of a bookmark, so the visible parts are compared.
        let is_same = |before: &Element| {
            to_item(&id, &from_item(&id, before).iter().collect::<Vec<_>>(), Some(before)) == item
        };
        if !before.as_ref().is_some_and(is_same) {
            changed.push(new_item(request, id, Some(&item)));
        }
    }

    // First, because this makes space for the others.
    if !known.is_empty() {
        let gone: Vec<String> = known.into_values().map(|room| room.id).collect();
        let state = request.find(NODE).await?;
        let how = Retraction { publisher: None, notifies: true };
        effects.extend(retract_items(request, (NODE, &state), &gone, how).await?.unwrap_or_default());
    }

    if !changed.is_empty() {
        make_private(request).await?;
    }
    for item in &changed {
        effects.extend(publish_item(request, NODE, Some(item), None, &private_node()).await?);
    }
    Ok(effects)
}

/// XEP-0411 §5: only the user may read what is copied from the private storage. The node also has to keep all of it.
pub(super) async fn make_private(request: &Request) -> Result<(), Refused> {
    let Some(before) = request.stored(NODE).find().await? else { return Ok(()) };
    let change = |state: &mut PubsubNode| {
        let access = AccessModel::Whitelist;
        let publish = PublishModel::Publishers;
        let config = state.config.clone();
        state.config = NodeConfig { access, publish, max_items: MAX_ITEMS, persists: true, ..config };
        state.affiliations.clear();
        Ok(())
    };
    let mut after = before.clone();
    change(&mut after)?;
    if after != before {
        request.change(NODE, None, change).await?;
    }
    Ok(())
}

/// Before a new client reads or changes bookmarks: publishes those that old clients have stored until now.
pub(super) async fn take_over(request: &Request) -> Result<Effects, Refused> {
    let stored = stored_list(&request.node.storage, &request.owner).await?;
    let list = stored.as_ref().and_then(|query| query.get_child("storage", STORAGE));
    match (&stored, list.is_some_and(|list| conferences(list).next().is_some())) {
        (Some(stored), true) => publish_stored(request, stored).await,
        _ => Ok(Effects::new()),
    }
}
