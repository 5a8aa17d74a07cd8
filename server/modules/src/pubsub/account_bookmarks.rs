//! The bookmarks of an account (XEP-0402), as an application reads and sets them. Old and new clients are notified as if another
//! client had made the change.

use std::collections::BTreeMap;
use std::sync::Arc;

use althing_cluster::boxed;
use althing_engine::core::context::NodeContext;
use althing_engine::core::pipeline::Effects;
use althing_engine::routing;
use althing_proto::jid::BareJid;
use althing_proto::xml::build::ElementExt;
use althing_proto::xml::{Element, name};
use althing_storage::StorageError;

use super::Request;
use super::bookmark_forms::by_room;
use super::bookmarks::{NODE, STORAGE, announce_list, list, make_private, of_room, settings, take_over};
use super::items::{Retraction, retract_items};
use super::notify_setting::Setting;
use super::profile::PublishError;
use super::publish::{new_item, private_node, publish_item};

/// A bookmark as an application sees it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BookmarkFields {
    /// The user's name for the room.
    pub name: Option<String>,
    /// The user's nickname in the room.
    pub nick: Option<String>,
    /// Whether clients join the room when they log in.
    pub autojoin: bool,
}

impl BookmarkFields {
    /// Reads a bookmark in the form of new or old clients, depending on `namespace`.
    fn read(conference: &Element, namespace: &str) -> Self {
        BookmarkFields {
            name: conference.attr("name").map(str::to_owned),
            nick: conference.get_child("nick", namespace).map(Element::text),
            autojoin: matches!(conference.attr("autojoin"), Some("1" | "true")),
        }
    }
}

/// A change of a bookmark. A missing value stays as it is, and an empty text is removed.
#[derive(Debug, Default)]
pub struct BookmarkChange {
    /// The user's name for the room.
    pub name: Option<String>,
    /// The user's nickname in the room.
    pub nick: Option<String>,
    /// Whether clients join the room when they log in.
    pub autojoin: Option<bool>,
    /// Which messages of the room alert the user.
    pub notify: Option<Setting>,
}

impl BookmarkChange {
    /// The password and other clients' extensions are preserved (XEP-0402 §3.4).
    fn write(&self, conference: &mut Element) {
        if let Some(autojoin) = self.autojoin {
            conference.set(name!("autojoin"), if autojoin { "true" } else { "false" });
        }
        if let Some(setting) = self.notify {
            setting.write_to(conference);
        }
        match self.name.as_deref() {
            Some("") => drop(conference.unset(name!("name"))),
            Some(title) => conference.set(name!("name"), title),
            None => {}
        }
        let Some(nick) = self.nick.as_deref() else { return };
        // The schema puts the nickname first.
        let others = conference.take_nodes().into_iter().filter_map(|node| node.into_element());
        let nick = (!nick.is_empty()).then(|| Element::builder("nick", NODE).append(nick).build());
        for child in nick.into_iter().chain(others.filter(|child| !child.is("nick", NODE))) {
            conference.append_child(child);
        }
    }
}

/// The bookmarks of an account. Each method that changes them returns whether they are different afterwards.
pub struct AccountBookmarks(Request);

impl AccountBookmarks {
    /// The bookmarks of `owner`.
    pub fn of(node: &Arc<NodeContext>, owner: &BareJid) -> Self {
        AccountBookmarks(Request::of_owner(node, owner))
    }

    /// All bookmarks with the addresses of their rooms, including those that only old clients have stored so far.
    pub async fn all(&self) -> Result<Vec<(String, BookmarkFields)>, StorageError> {
        let Some(list) = list(&self.0.node, &self.0.owner).await? else { return Ok(Vec::new()) };
        let bookmarks = by_room(&list)
            .into_iter()
            .filter_map(|(room, found)| Some((room, BookmarkFields::read(found.first()?, STORAGE))))
            .collect();
        Ok(bookmarks)
    }

    /// The notification settings, by the address of the room.
    pub async fn notify_settings(&self) -> Result<BTreeMap<String, Setting>, StorageError> {
        settings(&self.0.node, &self.0.owner).await
    }

    /// Whether `room` has a bookmark.
    pub(crate) async fn has(&self, room: &BareJid) -> Result<bool, PublishError> {
        Ok(self.find(room).await?.is_some())
    }

    /// Adds or changes the bookmark of `room`.
    pub async fn put(&self, room: &BareJid, change: &BookmarkChange) -> Result<bool, PublishError> {
        let request = &self.0;
        let known = self.find(room).await?;
        let content = |payload: &Element| {
            (BookmarkFields::read(payload, NODE), payload.get_child("extensions", NODE).cloned())
        };
        let before = known.as_ref().map(|(_, payload)| content(payload));
        let (id, mut payload) =
            known.unwrap_or_else(|| (room.as_str().to_owned(), Element::bare("conference", NODE)));
        change.write(&mut payload);
        if before == Some(content(&payload)) {
            return Ok(false);
        }

        boxed::future(make_private(request)).await?;
        let item = new_item(request, id, Some(&payload));
        let created = private_node();
        let effects = boxed::future(publish_item(request, NODE, Some(&item), None, &created)).await?;
        self.notify(effects).await;
        Ok(true)
    }

    /// Removes the bookmark of `room`.
    pub async fn remove(&self, room: &BareJid) -> Result<bool, PublishError> {
        let request = &self.0;
        let Some((id, _)) = self.find(room).await? else { return Ok(false) };
        let state = request.find(NODE).await?;
        let ids = [id];
        let how = Retraction { publisher: None, notifies: true };
        let retracted = boxed::future(retract_items(request, (NODE, &state), &ids, how)).await?;
        let Some(effects) = retracted else { return Ok(false) };
        self.notify(effects).await;
        Ok(true)
    }

    /// The id and the payload of the item for `room`. It first publishes what old clients have stored, which would undo a change.
    async fn find(&self, room: &BareJid) -> Result<Option<(String, Element)>, PublishError> {
        let request = &self.0;
        let effects = boxed::future(take_over(request)).await?;
        boxed::future(routing::drive(&request.node, effects)).await;
        let known = of_room(&request.node, &request.owner, room).await?;
        Ok(known.map(|bookmark| (bookmark.id, bookmark.payload)))
    }

    /// Sends the notifications for new clients, and the whole list to old ones.
    async fn notify(&self, mut effects: Effects) {
        let request = &self.0;
        // Building the list is most of the work, and only the owner's sessions get it.
        if !request.node.routes.locate_account(&request.owner).is_empty() {
            effects.extend(boxed::future(announce_list(request)).await);
        }
        boxed::future(routing::drive(&request.node, effects)).await;
    }
}
