//! One room: its occupants, members and options, and its moderation.

use althing_admin::operations::rooms::{
    DestroyRoom, GetRoom, KickOccupant, ListOccupants, ListRoomMembers, Occupant, PurgeRoomMessages, PutRoom,
    PutRoomMember, RemoveRoomMember, RoomAffiliation, RoomMember, RoomOptionChanges, RoomOptions,
};

use super::parts::{choice, hint, listing, more, post_form, shown_once, unknown_action, user_link, word};
use crate::prelude::*;

const LIMIT: Limit = Limit(50);

fn form(room: &str, action: &'static str, label: &str) -> Form {
    post_form("/console/room", action, label).hidden("room", room)
}

pub(super) async fn show(visit: Visit) -> Answer {
    let visit = &visit;
    let found = visit.read(GetRoom { room: visit.field("room") }).await?;
    let room = found.room.as_str();
    let (occupants, members) = tokio::try_join!(
        visit.read(ListOccupants { room: room.to_owned(), after: visit.optional("occupants"), limit: LIMIT }),
        visit.read(ListRoomMembers { room: room.to_owned(), after: visit.optional("members"), limit: LIMIT }),
    )?;
    let destroy = form(room, "destroy", "Destroy")
        .confirm(format!("Destroy {room} with its members and its archive? This cannot be undone."))
        .command("althing room destroy {room}");
    let add = form(room, "affiliate", "Set affiliation")
        .fields(html! {
            (ui::required("User", "user", "text")) (hint("An address. A ban can also be for a domain."))
            (ui::select("Rights", "affiliation", &[("member", "Member"), ("admin", "Admin"), ("owner", "Owner"), ("outcast", "Banned")], ""))
        })
        .command("althing room affiliate {room} {user} {affiliation}");
    let purge = form(room, "purge", "Remove messages")
        .fields(html! {
            (ui::required("Author", "user", "text")) (hint("The user's real address. Ban the user first to prevent further posts."))
            (ui::input("Reason (optional)", "reason", "text", "")) (hint("Shown to the occupants."))
        })
        .confirm("Remove all messages by this user from the room? This cannot be undone.")
        .command("althing room purge {room} {user}")
        .options(&["--reason {reason}"]);
    let options = &found.options;
    Ok(Reply::page(
        room,
        html! {
            (ui::card("Room", html! {
                (ui::facts(vec![
                    ("Name", html! { (options.name) }),
                    ("Subject", html! { (found.subject) }),
                    ("Occupants", html! { (found.occupants) }),
                    ("Members", html! { (found.members) }),
                    ("Messages", html! { (found.messages) }),
                    ("Password", html! { @if options.has_password { "needed" } @else { "none" } }),
                ]))
                .actions { (destroy.dialog(visit)) }
            }))
            (ui::card("Occupants", html! {
                (listing(&["Nickname", "Role", "Clients", ""], occupants.items.iter().map(|it| occupant_row(visit, room, it)), "Nobody is in the room now."))
                (more(visit, "/console/room", &["room"], "occupants", occupants.next.as_deref()))
            }))
            (ui::card("Members and bans", html! {
                (listing(&["User", "Rights", "Nickname", "Reason", ""], members.items.iter().map(|it| member_row(visit, room, it)), "The room has no members. Add one below."))
                (more(visit, "/console/room", &["room"], "members", members.next.as_deref()))
            }))
            @if visit.may_change() { (ui::card("Add a member or a ban", add.inline(visit))) }
            (ui::card("Options", html! {
                @if visit.may_change() { (options_form(room, options).inline(visit)) } @else { (options_list(options)) }
            }))
            @if visit.may_change() { (ui::card("Remove a user's messages", purge.inline(visit))) }
        },
    ))
}

fn occupant_row(visit: &Visit, room: &str, occupant: &Occupant) -> Markup {
    let kick = form(room, "kick", "Kick")
        .hidden("nick", &occupant.nick)
        .confirm(format!("Kick {} out of the room?", occupant.nick))
        .command("althing room kick {room} {nick}");
    let ban = occupant.clients.first().and_then(|client| client.split('/').next()).map(|user| {
        form(room, "affiliate", "Ban")
            .hidden("user", user)
            .hidden("affiliation", "outcast")
            .confirm(format!("Ban {user} from the room?"))
            .command("althing room affiliate {room} {user} outcast")
    });
    html! {
        td { (occupant.nick) }
        td { (word(&occupant.role)) }
        td { @for client in &occupant.clients { div { (user_link(visit, client)) } } }
        td { .actions { (kick.dialog(visit)) @if let Some(ban) = ban { (ban.dialog(visit)) } } }
    }
}

fn member_row(visit: &Visit, room: &str, member: &RoomMember) -> Markup {
    let is_banned = member.affiliation == RoomAffiliation::Outcast;
    let remove = form(room, "remove", if is_banned { "Lift ban" } else { "Remove" })
        .hidden("user", &member.user)
        .command("althing room affiliate {room} {user} none");
    html! {
        td { (user_link(visit, &member.user)) }
        td { @if is_banned { "banned" } @else { (word(&member.affiliation)) } }
        td { (member.nick.as_deref().unwrap_or_default()) }
        td { (member.reason.as_deref().unwrap_or_default()) }
        td { (remove.dialog(visit)) }
    }
}

fn options_form(room: &str, options: &RoomOptions) -> Form {
    let senders = [
        ("anyone", "Everybody"),
        ("participants", "Participants"),
        ("moderators", "Moderators"),
        ("nobody", "Nobody"),
    ];
    form(room, "options", "Save options")
        .fields(html! {
            (ui::input("Name", "name", "text", &options.name))
            (ui::input("Description", "description", "text", &options.description))
            (ui::checkbox("Public: listed in the room directory", "public", "on", options.public))
            (ui::checkbox("Only members can join", "members_only", "on", options.members_only))
            (ui::checkbox("Moderated: non-members need permission to post", "moderated", "on", options.moderated))
            (ui::checkbox("Messages are archived", "archived", "on", options.archived))
            (ui::checkbox("Members can invite", "members_can_invite", "on", options.members_can_invite))
            (ui::checkbox("Participants can change the subject", "subject", "on", options.participants_can_change_subject))
            (ui::checkbox("Everyone can see real addresses", "shows_addresses", "on", options.shows_addresses))
            (ui::checkbox("Persistent: otherwise the room and its archive are deleted when it is empty", "persistent", "on", options.persistent))
            (ui::select("Who can send private messages", "private_messages", &senders, &word(&options.private_messages)))
        })
        .command("althing room set {room} OPTION=VALUE")
}

fn options_list(options: &RoomOptions) -> Markup {
    let options = serde_json::to_value(options).unwrap_or_default();
    let options = options.as_object().into_iter().flatten();
    ui::facts(options.map(|(name, value)| (name.as_str(), html! { code { (value.to_string()) } })).collect())
}

fn changed_options(visit: &Visit) -> Result<RoomOptionChanges, Error> {
    let (text, flag) = (|name| Some(visit.field(name)), |name| Some(visit.flag(name)));
    Ok(RoomOptionChanges {
        name: text("name"),
        description: text("description"),
        public: flag("public"),
        members_only: flag("members_only"),
        moderated: flag("moderated"),
        archived: flag("archived"),
        members_can_invite: flag("members_can_invite"),
        participants_can_change_subject: flag("subject"),
        shows_addresses: flag("shows_addresses"),
        persistent: flag("persistent"),
        private_messages: Some(choice(visit, "private_messages")?),
        ..RoomOptionChanges::default()
    })
}

pub(super) async fn act(visit: Visit) -> Answer {
    let visit = &visit;
    let (room, user) = (visit.field("room"), visit.field("user"));
    let (here, reason) = (url("/console/room", &[("room", &room)]), visit.optional("reason"));
    let notice = match visit.field("task").as_str() {
        "destroy" => {
            visit.run(DestroyRoom { room, reason }).await?;
            return Ok(Reply::done(url("/console/rooms", &[]), "Room destroyed."));
        }
        "kick" => {
            visit.run(KickOccupant { room, nick: visit.raw("nick"), reason }).await?;
            "Occupant kicked."
        }
        "affiliate" => {
            let affiliation = choice(visit, "affiliation")?;
            visit.run(PutRoomMember { room, user, affiliation, nick: None, reason, invite: true }).await?;
            "Affiliation updated."
        }
        "remove" => {
            visit.run(RemoveRoomMember { room, user, reason }).await?;
            "Entry removed."
        }
        "options" => {
            // `PutRoom` would create a room that was destroyed since the form was shown.
            visit.read(GetRoom { room: room.clone() }).await?;
            let options = changed_options(visit)?;
            visit
                .run(PutRoom { room, options, members: Vec::new(), invite: false, only_create: false })
                .await?;
            "Options saved."
        }
        "purge" => {
            let after = visit.optional("after");
            let purge =
                PurgeRoomMessages { room: room.clone(), user: user.clone(), reason: reason.clone(), after };
            let purged = visit.run(purge).await?;
            let Some(next) = purged.next else { return Ok(Reply::done(here, "Messages removed.")) };
            let rest = form(&room, "purge", "Continue")
                .hidden("user", &user)
                .hidden("reason", reason.unwrap_or_default())
                .hidden("after", &next);
            let content = html! {
                p { "Messages removed: " (purged.removed) ". The older part of the archive has not been searched yet." }
                (rest.button(visit))
            };
            return Ok(shown_once("Remove messages", &content, &here));
        }
        _ => return Err(unknown_action()),
    };
    Ok(Reply::done(here, notice))
}
