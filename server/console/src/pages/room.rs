//! One room: its occupants, members and options, and its moderation.

use althing_admin::operations::rooms::{
    DestroyRoom, GetRoom, KickOccupant, ListOccupants, ListRoomMembers, Occupant, OccupantRole,
    PurgeRoomMessages, PutRoom, PutRoomMember, RemoveRoomMember, RoomAffiliation, RoomMember,
};
use althing_proto::jid;

use super::parts::{
    Names, choice, hint, listing, more, post_form, report_or, shown_once, unknown_action, user_link, word,
};
use super::{invitations, room_mutes, room_options, why};
use crate::confirmation::{self, CONFIRMED, Consequence};
use crate::prelude::*;

pub(super) const LIMIT: Limit = Limit(50);
/// The name of the consequence of a ban.
const BAN: &str = "ban";

pub(super) fn form(room: &str, action: &'static str, label: &str) -> Form {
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
    let names = Names::read(visit, members.items.iter().map(|member| member.user.as_str()).collect()).await;
    let records = Box::pin(why::card(visit, room)).await;
    let mutes = Box::pin(room_mutes::card(visit, room)).await?;

    let destroy = form(room, "destroy", "Destroy")
        .confirm(format!(
            "Destroy {room} with its members ({}) and messages ({})? You would need a backup to undo this.",
            found.members, found.messages
        ))
        .command("althing room destroy {room}");
    let mut affiliations =
        vec![("member", "Member"), ("admin", "Admin"), ("owner", "Owner"), ("outcast", "Banned")];
    affiliations.retain(|(value, _)| *value == "outcast" || visit.may_at("put_room_member", room));
    let add = form(room, "affiliate", "Set affiliation")
        .fields(html! {
            (ui::required("User", "user", "text")) (hint("An address. A ban can also be for a domain."))
            (ui::select("Affiliation", "affiliation", &affiliations, ""))
        })
        .command("althing room affiliate {room} {user} {affiliation}");
    let purge = form(room, "purge", "Remove a user's messages")
        .fields(html! {
            (ui::required("Author", "user", "text")) (hint("The user's real address. Ban the user first to prevent further posts."))
            (ui::input("Reason (optional)", "reason", "text", "")) (hint("Shown to the occupants."))
        })
        .confirm("Remove all messages by this author from the room and its archive? This cannot be undone.")
        .command("althing room purge {room} {user}")
        .options(&["--reason {reason}"]);
    let options = &found.options;
    let configure = form(room, "options", "Save options")
        .fields(room_options::fields(options))
        .command("althing room set {room} OPTION=VALUE");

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
                    ("Password", html! { @if options.has_password { "required" } @else { "none" } }),
                ]))
                .actions { (purge.dialog(visit)) (destroy.dialog(visit)) }
            }))
            (ui::card("Occupants", html! {
                (listing(&["Nickname", "Role", "Clients", ""], occupants.items.iter().map(|it| occupant_row(visit, room, it)), "The room is empty."))
                (more(visit, "/console/room", &["room"], "occupants", occupants.next.as_deref()))
            }))
            (mutes)
            (records)
            (ui::card("Members and bans", html! {
                (listing(&["User", "Name", "Affiliation", "Nickname", "Reason", ""], members.items.iter().map(|it| member_row(visit, room, it, &names)), "The room has no members. Add one below."))
                (more(visit, "/console/room", &["room"], "members", members.next.as_deref()))
            }))
            (add.card(visit, if affiliations.len() > 1 { "Add a member or a ban" } else { "Add a ban" }))
            (ui::card("Options", html! {
                @if configure.is_offered(visit) { (configure.inline(visit)) } @else { (room_options::list(options)) }
            }))
        },
    ))
}

fn occupant_row(visit: &Visit, room: &str, occupant: &Occupant) -> Html {
    let kick = form(room, "kick", "Kick")
        .hidden("nick", &occupant.nick)
        .confirm(format!("Kick {} out of the room? They can join again.", occupant.nick))
        .command("althing room kick {room} {nick}");
    let user = occupant.clients.first().and_then(|client| client.split('/').next());
    let may_be_muted = occupant.role != OccupantRole::Moderator;
    let mute = if may_be_muted { user.map(|user| room_mutes::mute_form(room, Some(user))) } else { None };
    let ban = user.map(|user| ban_form(room, user, "Ban"));
    html! {
        td { (occupant.nick) }
        td { (word(&occupant.role)) }
        td { @for client in &occupant.clients { div { (user_link(visit, client)) } } }
        td { .actions {
            @if let Some(mute) = mute { (mute.dialog(visit)) }
            (kick.dialog(visit))
            @if let Some(ban) = ban { (ban.dialog(visit)) }
        } }
    }
}

pub(super) fn ban_form(room: &str, user: &str, label: &str) -> Form {
    form(room, "affiliate", label)
        .hidden("user", user)
        .hidden("affiliation", "outcast")
        .hidden(CONFIRMED, BAN)
        .confirm(describe_ban(user))
        .command("althing room affiliate {room} {user} outcast")
}

fn member_row(visit: &Visit, room: &str, member: &RoomMember, names: &Names) -> Html {
    let is_banned = member.affiliation == RoomAffiliation::Outcast;
    let user = &member.user;
    let affiliation = word(&member.affiliation);
    let question = match is_banned {
        true => format!("Lift the ban on {user}?"),
        false => format!(
            "Remove {user} as {affiliation}? They will lose any reserved nickname, and their access if the room is members-only."
        ),
    };
    let remove = form(room, "remove", if is_banned { "Lift ban" } else { "Remove" })
        .hidden("user", user)
        .hidden("shown", &affiliation)
        .confirm(question)
        .command("althing room affiliate {room} {user} none");
    html! {
        td { (user_link(visit, &member.user)) }
        td { (names.of(&member.user)) }
        td { @if is_banned { "banned" } @else { (affiliation) } }
        td { (member.nick.as_deref().unwrap_or_default()) }
        td { (member.reason.as_deref().unwrap_or_default()) }
        td { (remove.dialog(visit)) }
    }
}

/// The current affiliation of `user`, if any.
async fn affiliation_of(visit: &Visit, room: &str, user: &str) -> Result<Option<RoomAffiliation>, Error> {
    // The operation that follows explains an invalid address.
    let Ok(user) = jid::parse(user) else { return Ok(None) };
    let user = user.into_bare();
    let mut after = None;
    loop {
        let page =
            visit.read(ListRoomMembers { room: room.to_owned(), after, limit: Limit(Limit::MAX) }).await?;
        let found =
            page.items.iter().find(|member| member.user == user.as_str()).map(|member| member.affiliation);
        if found.is_some() || page.next.is_none() {
            return Ok(found);
        }
        after = page.next;
    }
}

/// Checks a change of the user's affiliation to `new`, and returns a question if it needs confirmation.
async fn review_affiliation(
    visit: &Visit,
    new: Option<RoomAffiliation>,
    back: &str,
) -> Result<Option<Reply>, Error> {
    use RoomAffiliation::{Admin, Member, Outcast, Owner};

    let room = visit.read(GetRoom { room: visit.field("room") }).await?;
    let user = visit.field("user");
    let old = affiliation_of(visit, &room.room, &user).await?;
    // On an outdated page, "Remove" would lift a newer ban, and "Lift ban" would remove a member.
    if old.is_some() && visit.optional("shown").is_some_and(|shown| shown != word(&old)) {
        return Err(Error::conflict(format!("the affiliation of {user} has changed: reload the page")));
    }
    let mut found = Vec::from_iter(match (old, new) {
        (_, Some(Outcast)) => Some(Consequence::new(BAN, describe_ban(&user))),
        (Some(Outcast), Some(_)) => {
            Some(Consequence::new("unban", format!("The ban on {user} will be lifted.")))
        }
        (Some(Owner), Some(Admin | Member)) | (Some(Admin), Some(Member)) => {
            Some(Consequence::new("demote", format!("{user} will no longer be an {}.", word(&old))))
        }
        _ => None,
    });
    let is_leaving = matches!((old, new), (Some(Admin | Member), None | Some(Outcast)));
    // Only a room that needs no members can lose its last owner.
    if is_leaving && room.members == 1 && room.options.members_only {
        found.push(room_options::abandonment(&room));
    }
    Ok(confirmation::ask(visit, &room.room, &found, back))
}

fn describe_ban(user: &str) -> String {
    format!("{user} will be removed from the room, lose any membership, and be unable to return.")
}

pub(super) async fn act(visit: Visit) -> Answer {
    let visit = &visit;
    let room = visit.field("room");
    let user = visit.field("user");
    let here = report_or(visit, url("/console/room", &[("room", &room)]));
    let reason = visit.optional("reason");

    let notice = match visit.field("task").as_str() {
        "destroy" => {
            visit.run(DestroyRoom { room, reason }).await?;
            let notice =
                "Room destroyed. To restore a persistent room, run `althing restore --room ROOM BACKUP`.";
            return Ok(Reply::done(url("/console/rooms", &[]), notice));
        }
        "kick" => {
            visit.run(KickOccupant { room, nick: visit.raw("nick"), reason }).await?;
            "Occupant kicked."
        }
        "mute" => room_mutes::mute(visit, room, user).await?,
        "unmute" => room_mutes::unmute(visit, room, user).await?,
        "affiliate" => {
            let affiliation = choice(visit, "affiliation")?;
            if let Some(question) = review_affiliation(visit, Some(affiliation), &here).await? {
                return Ok(question);
            }

            let old = affiliation_of(visit, &room, &user).await?;
            let is_member = affiliation == RoomAffiliation::Member;
            if old == Some(affiliation) && reason.is_none() && !is_member {
                let notice = match affiliation {
                    RoomAffiliation::Outcast => "The user was already banned.",
                    _ => "The user already had this affiliation.",
                };
                return Ok(Reply::unchanged(here, notice));
            }

            // A member who is promoted knows the room already.
            let invite = matches!(old, None | Some(RoomAffiliation::Outcast));
            visit.run(PutRoomMember { room, user, affiliation, nick: None, reason, invite }).await?;
            if affiliation == RoomAffiliation::Outcast && old != Some(affiliation) {
                return Ok(invitations::after_removal(visit, &here, "Affiliation updated."));
            }
            // Setting it again approves a member who has registered alone.
            if is_member && old == Some(affiliation) {
                "Membership confirmed."
            } else {
                "Affiliation updated."
            }
        }
        "remove" => {
            if let Some(question) = review_affiliation(visit, None, &here).await? {
                return Ok(question);
            }

            let old = affiliation_of(visit, &room, &user).await?;
            if !visit.run(RemoveRoomMember { room, user, reason }).await?.changed {
                return Ok(Reply::unchanged(here, "The room had no entry for this user."));
            }
            if old.is_some_and(|old| old != RoomAffiliation::Outcast) {
                return Ok(invitations::after_removal(visit, &here, "Entry removed."));
            }
            "Entry removed."
        }
        "options" => {
            // `PutRoom` would create a room that was destroyed since the form was shown.
            let found = visit.read(GetRoom { room: room.clone() }).await?;
            let options = room_options::edits(visit)?;
            if !visit.has_edits() {
                return Ok(Reply::unchanged(here, "No option was edited."));
            }
            let consequences =
                room_options::consequences(&found, &options, visit.node.config().rooms.history);
            if let Some(question) = confirmation::ask(visit, &room, &consequences, &here) {
                return Ok(question);
            }

            visit
                .run(PutRoom {
                    room,
                    options,
                    members: Vec::new(),
                    invite: false,
                    only_create: false,
                    private: None,
                })
                .await?;
            "Options saved."
        }
        "purge" => {
            let after = visit.optional("after");
            let is_continued = after.is_some();
            let purge =
                PurgeRoomMessages { room: room.clone(), user: user.clone(), reason: reason.clone(), after };
            let purged = visit.run(purge).await?;
            let Some(next) = purged.next else {
                let is_changed = is_continued || purged.removed > 0;
                let none = "The room has no messages by this author. Enter the real address, not a nickname.";
                return Ok(Reply::done_if(is_changed, here, "Messages removed.", none));
            };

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
