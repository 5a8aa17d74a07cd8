//! Exports rooms and shared roster groups. XEP-0227 has no elements for them, so other servers ignore them (§4).

use std::collections::BTreeMap;

use anyhow::{Context, ensure};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;

use althing_modules::archived_id;
use althing_modules::rooms::export::ExportedSettings;
use althing_modules::rooms::operator::{Membership, Mute};
use althing_modules::rooms::subscriptions::Subscription;
use althing_proto::jid::BareJid;
use althing_proto::ns;
use althing_proto::stanza_id::StanzaId;
use althing_proto::xml::build::{BuilderExt, ElementExt};
use althing_proto::xml::{Element, name};
use althing_storage::{
    ArchiveQuery, GetGroupMembers, GroupName, ListDirectoryGroups, ListGroups, ListRooms, ReadRoomArchive,
    ReadRoomRows, RoomPart,
};

use super::personal::Author;
use super::{ARCHIVE, EXTENSION, Export, result, stored};

/// A member's subscription (MucSub). Its nickname is the member's.
fn subscription_element(subscription: &Subscription) -> Element {
    let nodes = subscription.nodes.iter();
    Element::builder("subscription", EXTENSION)
        .attr(name!("owns-membership").to_owned(), subscription.owns_membership.then_some("true"))
        .attr(name!("owns-nick").to_owned(), subscription.owns_nick.then_some("true"))
        .attr(name!("muted").to_owned(), subscription.is_muted.then_some("true"))
        .append_all(
            nodes.map(|node| Element::builder("event", EXTENSION).set(name!("node"), node.uri()).build()),
        )
        .build()
}

impl Export<'_, '_> {
    /// The next room of the server. `after` is the previous result.
    pub(super) fn next_room(&mut self, after: Option<BareJid>) -> anyhow::Result<Option<BareJid>> {
        if self.listed_rooms.is_empty() {
            let page = self.store.ask(ListRooms { after })?;
            self.listed_rooms = page.rows.into_iter().rev().map(|(room, _)| room).collect();
        }
        Ok(self.listed_rooms.pop())
    }

    /// Writes all rooms, or those of one service.
    pub(super) fn all_rooms(&mut self, service: Option<&str>) -> anyhow::Result<()> {
        let mut after = None;
        while let Some(room) = self.next_room(after)? {
            if service.is_none_or(|service| room.domain().as_str() == service) {
                self.room(&room).with_context(|| format!("cannot export {room}"))?;
            }
            after = Some(room);
        }
        Ok(())
    }

    /// Writes these rooms, which must exist.
    pub(super) fn named_rooms(&mut self, rooms: &[BareJid]) -> anyhow::Result<()> {
        for room in rooms {
            let exists = self.room(room).with_context(|| format!("cannot export {room}"))?;
            ensure!(exists, "there is no room {room}: `althing room list` shows all");
        }
        Ok(())
    }

    /// Writes a room. Returns `false` if it does not exist.
    pub(super) fn room(&mut self, room: &BareJid) -> anyhow::Result<bool> {
        let row = self.store.list(ReadRoomRows::new(room, RoomPart::Settings))?.pop();
        // Only a room that moves or is restored needs its secrets.
        let is_moved = self.domain.is_some() || self.is_restore;
        let Some(settings) =
            row.map(|row| ExportedSettings::read(&row.value, is_moved)).transpose()?.flatten()
        else {
            return Ok(false);
        };
        if self.domain.is_some() && !settings.is_persistent {
            self.store.note(format_args!("not exported: the temporary room {room}"));
            return Ok(true);
        }

        self.out.start("room", EXTENSION, &[("jid", room.as_str())])?;
        settings.elements.iter().try_for_each(|element| self.out.element(element))?;
        if is_moved {
            let state = Element::builder("state", EXTENSION)
                .set(name!("secret"), STANDARD.encode(settings.secret))
                .attr(name!("managed").to_owned(), settings.is_managed.then_some("true"))
                .attr(name!("subject-author").to_owned(), settings.subject_author.map(|it| it.to_string()));
            self.out.element(&state.build())?;
        }
        for row in self.store.list(ReadRoomRows::new(room, RoomPart::Vcard))? {
            // The row has the request by which an owner has set the vCard.
            stored(&row.value)?.children().try_for_each(|vcard| self.out.element(vcard))?;
        }

        for Membership { user, affiliation, nick, reason, hats, subscription } in
            self.store.room_members(room)?
        {
            let hats = hats.iter().map(|hat| {
                Element::builder("hat", EXTENSION)
                    .set(name!("uri"), &hat.uri)
                    .set(name!("title"), &hat.title)
                    .build()
            });
            let item = Element::builder("item", ns::MUC_ADMIN)
                .set(name!("jid"), user.as_str())
                .set(name!("affiliation"), affiliation.name())
                .attr(name!("nick").to_owned(), nick)
                .append_all(reason.map(|text| Element::builder("reason", ns::MUC_ADMIN).append(text).build()))
                .append_all(hats)
                .append_all(subscription.as_ref().map(subscription_element));
            self.out.child_of("query", ns::MUC_ADMIN, &item.build())?;
        }
        self.out.end_if_open("query")?;

        for Mute { user, until } in self.store.room_mutes(room)? {
            let mute = Element::builder("mute", EXTENSION)
                .set(name!("jid"), user.as_str())
                .attr(name!("until").to_owned(), until.map(|until| until.to_xep0082()));
            self.out.element(&mute.build())?;
        }

        let mut after = None;
        while let Some(last) = self.room_archive(room, None, after)? {
            after = Some(last);
        }
        self.counts.rooms += 1;
        Ok(true)
    }

    /// Writes a page of the messages of a room in the period: all, or those of `author`. Returns the next value of `after`, or ends
    /// the `<room/>`.
    pub(super) fn room_archive(
        &mut self,
        room: &BareJid,
        author: Option<&Author<'_>>,
        after: Option<StanzaId>,
    ) -> anyhow::Result<Option<StanzaId>> {
        let with = author.map(|author| author.user.clone().into());
        let start = self.period.start.max(author.and_then(Author::start));
        let query = ArchiveQuery { with, start, after: Vec::from_iter(after), ..self.period.clone() };
        // An unknown id belongs to a message that has expired meanwhile, together with all earlier ones.
        let Ok(mut page) = self.store.ask(ReadRoomArchive { room: room.clone(), query })? else {
            return self.room_archive(room, author, None);
        };
        let last = page.looked.or(page.messages.last().map(|message| message.archived.id));
        page.messages.retain(|message| author.is_none_or(|author| author.has_written(message)));

        // A personal export names only the rooms in which the user has written.
        if !page.messages.is_empty() && !self.out.open.contains(&("room", EXTENSION)) {
            self.out.start("room", EXTENSION, &[("jid", room.as_str())])?;
        }
        for message in &page.messages {
            let stanza = stored(&message.archived.xml)?;
            let id = archived_id(message.archived.id, Some(&stanza));
            let mut element = result(&id, message.archived.stamp, stanza);
            if let Some(author) = &message.author {
                element.set(name!("author"), author.as_str());
            }
            self.out.child_of("archive", ARCHIVE, &element)?;
        }
        (self.progress)(&|| format!("{}, at {room}", self.counts));
        if last.is_some() && !page.complete {
            return Ok(last);
        }
        self.out.end_if_open("archive")?;
        self.out.end_if_open("room")?;
        Ok(None)
    }

    /// Writes the shared roster groups with their members: all, or those of the exported domain.
    pub(super) fn groups(&mut self) -> anyhow::Result<()> {
        let mut directories = BTreeMap::<String, Vec<String>>::new();
        for domain in self.domains() {
            for key in self.store.ask(ListDirectoryGroups { domain: domain.clone() })? {
                directories.entry(key).or_default().push(domain.clone());
            }
        }

        for group in self.store.list(ListGroups { after: None, limit: u64::MAX })? {
            let label = GroupName::from_key(&group.name);
            if label.domain.is_some_and(|domain| !self.includes(domain)) {
                continue;
            }
            let Some(members) = self.store.ask(GetGroupMembers { name: group.name.clone() })? else {
                continue;
            };
            let members = members.iter().filter(|member| !member.is_leaving).map(|member| &member.user);
            let (own, others): (Vec<&BareJid>, Vec<_>) =
                members.partition(|user| self.includes(user.domain().as_str()));
            if self.domain.is_some() && label.domain.is_none() && own.is_empty() {
                continue;
            }

            if !others.is_empty() {
                self.store.note(format_args!(
                    "not exported: the members of the group {label} in other domains ({})",
                    others.len()
                ));
            }

            let mut attributes = vec![("name", label.name)];
            attributes.extend(label.domain.map(|domain| ("domain", domain)));
            attributes.extend(self.store.is_group_visible(&group.name)?.then_some(("visible", "true")));
            self.out.start("group", EXTENSION, &attributes)?;
            let filling =
                directories.get(&group.name).into_iter().flatten().map(|it| ("directory", it.as_str()));
            for (element, jid) in filling.chain(own.iter().map(|user| ("member", user.as_str()))) {
                self.out.element(&Element::builder(element, EXTENSION).set(name!("jid"), jid).build())?;
            }
            self.out.end()?;
            self.counts.groups += 1;
        }
        Ok(())
    }
}
