//! Exports rooms and shared roster groups. XEP-0227 has no elements for them, so other servers ignore them (§4).

use anyhow::{Context, ensure};

use althing_cluster::wire;
use althing_modules::archived_id;
use althing_modules::rooms::export::settings_elements;
use althing_modules::rooms::operator::Member;
use althing_proto::jid::BareJid;
use althing_proto::ns;
use althing_proto::xml::build::{BuilderExt, ElementExt};
use althing_proto::xml::{Element, name};
use althing_storage::{
    ArchiveQuery, GetGroupMembers, ListGroups, ListRooms, ReadRoomArchive, ReadRoomRows, RoomPart,
};

use super::{ARCHIVE, EXTENSION, Export, result, stored};

impl Export<'_, '_> {
    /// Calls `visit` for each room of the server.
    pub(super) fn each_room(
        &mut self,
        mut visit: impl FnMut(&mut Self, &BareJid) -> anyhow::Result<()>,
    ) -> anyhow::Result<()> {
        let mut after = None;
        loop {
            let page = self.store.ask(ListRooms { after: after.take() })?;
            for (room, _) in page.rows {
                visit(self, &room).with_context(|| format!("cannot export {room}"))?;
                after = Some(room);
            }
            if !page.more {
                return Ok(());
            }
        }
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
        let Some(settings) = row.map(|row| settings_elements(&row.value)).transpose()?.flatten() else {
            return Ok(false);
        };
        self.out.start("room", EXTENSION, &[("jid", room.as_str())])?;
        settings.iter().try_for_each(|element| self.out.element(element))?;
        for row in self.store.list(ReadRoomRows::new(room, RoomPart::Vcard))? {
            // The row has the request by which an owner has set the vCard.
            stored(&row.value)?.children().try_for_each(|vcard| self.out.element(vcard))?;
        }
        for row in self.store.list(ReadRoomRows::new(room, RoomPart::Affiliations))? {
            let Member { user, affiliation, nick, reason, .. } = wire::decode(&row.value)?;
            let item = Element::builder("item", ns::MUC_ADMIN)
                .set(name!("jid"), user.as_str())
                .set(name!("affiliation"), affiliation.name())
                .attr(name!("nick").to_owned(), nick)
                .append_all(
                    reason.map(|text| Element::builder("reason", ns::MUC_ADMIN).append(text).build()),
                );
            self.out.child_of("query", ns::MUC_ADMIN, &item.build())?;
        }
        self.out.end_if_open("query")?;
        self.room_archive(room, None, |export, message| export.out.child_of("archive", ARCHIVE, message))?;
        self.out.end_if_open("archive")?;
        self.out.end()?;
        self.counts.rooms += 1;
        Ok(true)
    }

    /// Passes the messages of a room in the period to `write`: all, or those of `author`.
    pub(super) fn room_archive(
        &mut self,
        room: &BareJid,
        author: Option<&BareJid>,
        mut write: impl FnMut(&mut Self, &Element) -> std::io::Result<()>,
    ) -> anyhow::Result<()> {
        let mut query = ArchiveQuery { with: author.cloned().map(Into::into), ..self.period.clone() };
        loop {
            // An unknown id belongs to a message that has expired meanwhile, together with all earlier ones.
            let Ok(page) = self.store.ask(ReadRoomArchive { room: room.clone(), query: query.clone() })?
            else {
                query.after.clear();
                continue;
            };
            for message in &page.messages {
                let stanza = stored(&message.archived.xml)?;
                let id = archived_id(message.archived.id, Some(&stanza));
                let mut element = result(&id, message.archived.stamp, stanza);
                if let Some(author) = &message.author {
                    element.set(name!("author"), author.as_str());
                }
                write(self, &element)?;
            }
            self.progress.report(|| format!("{}, at {room}", self.counts));
            match page.looked.or(page.messages.last().map(|message| message.archived.id)) {
                Some(last) if !page.complete => query.after = vec![last],
                _ => return Ok(()),
            }
        }
    }

    /// Writes all shared roster groups with their members.
    pub(super) fn groups(&mut self) -> anyhow::Result<()> {
        for group in self.store.list(ListGroups { after: None, limit: u64::MAX })? {
            let Some(members) = self.store.ask(GetGroupMembers { name: group.name.clone() })? else {
                continue;
            };
            self.out.start("group", EXTENSION, &[("name", &group.name)])?;
            for member in members.iter().filter(|member| !member.is_leaving) {
                let member = Element::builder("member", EXTENSION).set(name!("jid"), member.user.as_str());
                self.out.element(&member.build())?;
            }
            self.out.end()?;
            self.counts.groups += 1;
        }
        Ok(())
    }
}
