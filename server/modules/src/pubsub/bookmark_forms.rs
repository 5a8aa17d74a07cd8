//! PURE: converts bookmarks between the list of old clients (XEP-0048) and the items of new ones (XEP-0402), without loss.
//!
//! An item has no place for the elements and attributes that an old client has added to a bookmark, or for a second bookmark of the
//! same room. They are kept in an extension of the item, which new clients must preserve (XEP-0402 §3.4), and so go with the item.

use std::collections::HashMap;

use althing_proto::jid;
use althing_proto::ns;
use althing_proto::xml::build::ElementExt;
use althing_proto::xml::{Element, name};

use super::bookmarks::{NODE, STORAGE};

/// The namespace of the elements that wrap bookmarks of old clients.
const WRAPPER: &str = "urn:althing:bookmarks";
/// The extension of an item: what the item does not say of the room's first bookmark, and then its further bookmarks.
const REST: &str = "rest";
/// In the private storage: bookmarks without a valid address. Unwrapped bookmarks there are still to be published.
const INVALID: &str = "invalid";

/// The children that a bookmark has in both forms.
const TEXTS: [&str; 2] = ["nick", "password"];

/// The room that an address or the id of an item stands for.
pub(super) fn room_of(address: &str) -> Option<String> {
    jid::parse(address).ok().map(|room| room.to_bare().as_str().to_owned())
}

/// The bookmarks in the list of an old client.
pub(super) fn conferences(list: &Element) -> impl Iterator<Item = &Element> {
    list.children().filter(|child| child.is("conference", STORAGE))
}

/// The rooms of a list in its order, each with its bookmarks.
pub(super) fn by_room(list: &Element) -> Vec<(String, Vec<&Element>)> {
    let mut rooms = Vec::<(String, Vec<&Element>)>::new();
    let mut indexes = HashMap::new();
    for conference in conferences(list) {
        let Some(room) = conference.attr("jid").and_then(room_of) else { continue };
        let index = *indexes.entry(room.clone()).or_insert(rooms.len());
        match rooms.get_mut(index) {
            Some((_, earlier)) => earlier.push(conference),
            None => rooms.push((room, vec![conference])),
        }
    }
    rooms
}

/// Removes the content of an element, and returns its child elements.
fn take_children(element: &mut Element) -> Vec<Element> {
    element.take_nodes().into_iter().filter_map(|node| node.into_element()).collect()
}

fn append_all(element: &mut Element, children: impl IntoIterator<Item = Element>) {
    for child in children {
        element.append_child(child);
    }
}

/// The bookmarks of an old client for one room as the payload of the item `id`. `known` is the payload until now: what old clients
/// do not see of it stays.
pub(super) fn to_item(id: &str, bookmarks: &[&Element], known: Option<&Element>) -> Element {
    let mut item = known.cloned().unwrap_or_else(|| Element::bare("conference", NODE));
    let Some((first, further)) = bookmarks.split_first() else { return item };
    let mut extensions =
        item.remove_child("extensions", NODE).unwrap_or_else(|| Element::bare("extensions", NODE));
    extensions.remove_child(REST, WRAPPER);
    let mut unknown = take_children(&mut item);
    unknown.retain(|child| !TEXTS.iter().any(|name| child.is(*name, NODE)));

    let mut rest = (*first).clone();
    if rest.attr("jid") == Some(id) {
        rest.unset(name!("jid"));
    }
    match rest.unset(name!("name")) {
        Some(title) => item.set(name!("name"), title),
        None => drop(item.unset(name!("name"))),
    }
    match rest.unset(name!("autojoin")).as_deref() {
        Some("1" | "true") => item.set(name!("autojoin"), "true"),
        _ => drop(item.unset(name!("autojoin"))),
    }
    for name in TEXTS {
        if let Some(child) = rest.remove_child(name, STORAGE) {
            item.append_child(Element::builder(name, NODE).append(child.text()).build());
        }
    }
    let children = take_children(&mut rest);
    if !children.is_empty() || !further.is_empty() || rest.attrs().iter().next().is_some() {
        append_all(&mut rest, children);
        let further = further.iter().map(|bookmark| (*bookmark).clone());
        extensions.append_child(Element::builder(REST, WRAPPER).append(rest).append_all(further).build());
    }
    if extensions.children().next().is_some() {
        item.append_child(extensions);
    }
    append_all(&mut item, unknown);
    item
}

/// The payload of the item `id` as bookmarks for old clients.
pub(super) fn from_item(id: &str, item: &Element) -> Vec<Element> {
    let kept = item.get_child("extensions", NODE).and_then(|extensions| extensions.get_child(REST, WRAPPER));
    let mut kept = kept.into_iter().flat_map(conferences).cloned();
    let mut first = kept.next().unwrap_or_else(|| Element::bare("conference", STORAGE));
    // A client can copy an item with its extensions for another room.
    let room = room_of(id);
    let is_for_room = |bookmark: &Element| bookmark.attr("jid").and_then(room_of) == room;
    if !is_for_room(&first) {
        first.set(name!("jid"), id);
    }
    if let Some(title) = item.attr("name") {
        first.set(name!("name"), title);
    }
    if let Some(joins) = item.attr("autojoin") {
        first.set(name!("autojoin"), joins);
    }
    let text =
        |name: &str| Some(Element::builder(name, STORAGE).append(item.get_child(name, NODE)?.text()).build());
    let own = take_children(&mut first);
    append_all(&mut first, TEXTS.into_iter().filter_map(text).chain(own));
    std::iter::once(first).chain(kept.filter(is_for_room)).collect()
}

/// A copy of the private storage `query` in which `change` has replaced the children of the list.
fn with_list(query: Option<&Element>, change: impl FnOnce(Vec<Element>) -> Vec<Element>) -> Element {
    let mut query = query.cloned().unwrap_or_else(|| Element::bare("query", ns::PRIVATE));
    if !query.has_child("storage", STORAGE) {
        query.append_child(Element::bare("storage", STORAGE));
    }
    if let Some(list) = query.get_child_mut("storage", STORAGE) {
        let children = change(take_children(list));
        append_all(list, children);
    }
    query
}

/// The rest that stays in the private storage when the bookmarks of `query` are published: all that has not become an item.
pub(super) fn to_stored(query: &Element) -> Element {
    with_list(Some(query), |children| {
        let (bookmarks, mut kept): (Vec<_>, Vec<_>) =
            children.into_iter().partition(|child| child.is("conference", STORAGE));
        let invalid =
            bookmarks.into_iter().filter(|bookmark| bookmark.attr("jid").and_then(room_of).is_none());
        kept.extend(invalid.map(|bookmark| Element::builder(INVALID, WRAPPER).append(bookmark).build()));
        kept
    })
}

/// The list for an old client: the content of its private storage, and the `bookmarks` that are made of the items.
pub(super) fn from_stored(query: Option<&Element>, bookmarks: impl IntoIterator<Item = Element>) -> Element {
    with_list(query, |children| {
        let unwrap = |mut child: Element| match child.is(INVALID, WRAPPER) {
            true => take_children(&mut child),
            false => vec![child],
        };
        children.into_iter().flat_map(unwrap).chain(bookmarks).collect()
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn query(list: &str) -> Element {
        let xml = format!(
            "<query xmlns='jabber:iq:private'><storage xmlns='storage:bookmarks'>{list}</storage></query>"
        );
        xml.parse().unwrap()
    }

    #[test]
    fn an_old_client_reads_what_it_has_stored() {
        for list in [
            "<conference jid='a@rooms' name='A' autojoin='true'><nick>N</nick><password>P</password></conference>",
            "<conference jid='a@rooms' minimize='1'><nick>N</nick><print_status>all</print_status><x xmlns='urn:x'/></conference>",
            "<conference jid='a@rooms'><nick>One</nick></conference><conference jid='a@rooms'><nick>Two</nick></conference>",
            "<conference jid='A@Rooms/nick'/>",
            "<url url='https://example.com/'/><conference xmlns='urn:x'/><conference name='Draft'/><conference jid='@'/>",
        ] {
            let stored = query(list);
            let rooms = by_room(stored.get_child("storage", STORAGE).unwrap());
            let bookmarks =
                rooms.iter().flat_map(|(id, bookmarks)| from_item(id, &to_item(id, bookmarks, None)));
            let kept = to_stored(&stored);
            assert_eq!(conferences(kept.get_child("storage", STORAGE).unwrap()).count(), 0, "{list}");
            assert_eq!(String::from(&from_stored(Some(&kept), bookmarks)), String::from(&stored));
        }
    }

    #[test]
    fn an_old_client_changes_only_what_it_sees() {
        let item = |title: &str, extension: &str| -> Element {
            let xml = format!(
                "<conference xmlns='urn:xmpp:bookmarks:1' name='{title}' rank='1'>\
                 <extensions><pinned xmlns='urn:x'/>{extension}</extensions><new xmlns='urn:y'/></conference>"
            );
            xml.parse().unwrap()
        };
        let known = item(
            "Old",
            "<rest xmlns='urn:althing:bookmarks'><conference xmlns='storage:bookmarks' a='1'/></rest>",
        );
        let stored = query("<conference jid='a@rooms' name='New'/>");
        let rooms = by_room(stored.get_child("storage", STORAGE).unwrap());
        assert_eq!(
            String::from(&to_item("a@rooms", &rooms[0].1, Some(&known))),
            String::from(&item("New", ""))
        );
    }
}
