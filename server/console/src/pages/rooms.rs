//! The list of rooms, and the form for a new one.

use althing_admin::operations::rooms::{
    ListRooms, NewRoomMember, PutRoom, RoomAffiliation, RoomOptionChanges, RoomOptions,
};

use super::parts::{hint, listing, more, post_form, room_link, unknown_action};
use crate::prelude::*;

pub(super) const SECTION: Section = Section {
    title: "Rooms",
    path: "/console/rooms",
    needs: "list_rooms",
    routes: &[
        get!("/console/rooms", show),
        post!("/console/rooms", act),
        get!("/console/room", super::room::show),
        post!("/console/room", super::room::act),
    ],
};

/// The kinds of a new room, as the options of the command.
const PRIVATE: &str = "--private";
const PUBLIC: &str = "publicroom=true membersonly=false whois=moderators";

/// Says who can enter a room. Being unlisted keeps nobody out.
fn describe_access(options: &RoomOptions) -> &'static str {
    match (options.members_only, options.has_password, options.public) {
        (true, _, false) => "private",
        (true, _, true) => "private, listed",
        (false, true, false) => "password-protected",
        (false, true, true) => "password-protected, listed",
        (false, false, false) => "open, unlisted",
        (false, false, true) => "public",
    }
}

async fn show(visit: Visit) -> Answer {
    let visit = &visit;
    let rooms =
        visit.read(ListRooms { domain: None, after: visit.optional("after"), limit: Limit(50) }).await?;
    let mut described = Vec::new();
    for room in &rooms.items {
        let options = Box::pin(room.options(&visit.node)).await?;
        described.extend(options.map(|options| (room, describe_access(&options))));
    }

    let rows = described.iter().map(|(room, access)| {
        html! {
            td { (room_link(&room.room)) }
            td { (room.name) }
            td { (access) @if !room.persistent { ", temporary" } }
            td { (room.occupants) }
            td { (room.messages) }
        }
    });
    let list = html! {
        form.search method="get" action=(url("/console/room", &[])) {
            input type="search" name="room" required aria-label="Room address" placeholder="Room address";
            button.quiet type="submit" { "Open" }
        }
        (listing(&["Room", "Name", "Kind", "Occupants", "Messages"], rows, "There are no rooms yet. Users create them in their apps, or you can create one below."))
        (more(visit, "/console/rooms", &[], "after", rooms.next.as_deref()))
    };

    let service = visit.domains("put_room").iter().find_map(|host| visit.node.config().rooms_service(host));
    let example = format!("Such as team@{}", service.unwrap_or_default());
    let create = post_form("/console/rooms", "create", "Create room")
        .fields(html! {
            (ui::required("Address", "room", "text")) (hint(&example))
            (ui::input("Name (optional)", "name", "text", ""))
            (ui::required("Owner", "owner", "text")) (hint("The owner's address. They will receive an invitation."))
            (ui::select("Kind", "kind", &[(PRIVATE, "Private: only members can join"), (PUBLIC, "Public: anyone can find and join it")], PRIVATE))
        })
        .command("althing room create {room} --owner {owner} {kind}")
        .options(&["roomname={name}"]);

    Ok(Reply::page(SECTION.title, html! { (ui::card("All rooms", list)) (create.card(visit, "New room")) }))
}

async fn act(visit: Visit) -> Answer {
    let visit = &visit;
    if visit.field("task") != "create" {
        return Err(unknown_action());
    }

    // The operation creates a private room by default.
    let mut options = RoomOptionChanges { name: visit.optional("name"), ..RoomOptionChanges::default() };
    if visit.field("kind") == PUBLIC {
        options.public = Some(true);
        options.members_only = Some(false);
        options.shows_addresses = Some(false);
    }

    let owner =
        visit.optional("owner").map(|user| NewRoomMember { user, affiliation: RoomAffiliation::Owner });
    let room = visit.field("room");
    let members = Vec::from_iter(owner);
    let stored =
        visit.run(PutRoom { room, options, members, invite: true, only_create: true, private: None }).await?;
    Ok(Reply::done(url("/console/room", &[("room", &stored.room)]), "Room created."))
}
