//! The muted users of a room, and the forms that mute and unmute them.

use althing_admin::operations::rooms::{ListRoomMutes, MuteRoomUser, RoomMute, UnmuteRoomUser};

use super::parts::{hint, listing, more, time, user_link};
use super::room::{LIMIT, form};
use crate::prelude::*;

/// The field for the duration of a mute.
pub(super) fn duration_field() -> Html {
    let durations =
        [("3600", "1 hour"), ("86400", "1 day"), ("604800", "1 week"), ("", "Until it is lifted")];
    ui::select("Duration", "duration_s", &durations, "86400")
}

/// The value of [`duration_field`], in seconds.
pub(super) fn duration(visit: &Visit) -> Result<Option<u64>, Error> {
    visit.number("duration_s")
}

/// The form that mutes `user`, or else asks for the address.
pub(super) fn mute_form(room: &str, user: Option<&str>) -> Form {
    let fields = html! {
        @match user {
            Some(user) => { p { (user) " will still be able to read, but not to post." } }
            None => { (ui::required("User to mute", "user", "text")) (hint("The user's real address.")) }
        }
        (duration_field())
        (ui::input("Reason (optional)", "reason", "text", "")) (hint("Shown to the occupants."))
    };
    let mute = match user {
        Some(user) => form(room, "mute", "Mute").hidden("user", user),
        None => form(room, "mute", "Mute a user"),
    };
    mute.fields(fields)
        .command("althing room mute {room} {user}")
        .options(&["--for {duration_s}s", "--reason {reason}"])
}

pub(super) async fn card(visit: &Visit, room: &str) -> Result<Html, Error> {
    let mutes = visit
        .read(ListRoomMutes { room: room.to_owned(), after: visit.optional("mutes"), limit: LIMIT })
        .await?;
    let rows = mutes.items.iter().map(|mute| row(visit, room, mute));
    Ok(ui::card(
        "Muted users",
        html! {
            (listing(&["User", "Until", ""], rows, "Nobody is muted."))
            (more(visit, "/console/room", &["room"], "mutes", mutes.next.as_deref()))
            .actions { (mute_form(room, None).dialog(visit)) }
        },
    ))
}

fn row(visit: &Visit, room: &str, RoomMute { user, muted_until }: &RoomMute) -> Html {
    let unmute =
        form(room, "unmute", "Unmute").hidden("user", user).command("althing room unmute {room} {user}");
    html! {
        td { (user_link(visit, user)) }
        td { @if muted_until.is_some() { (time(*muted_until)) } @else { "no end" } }
        td { (unmute.button(visit)) }
    }
}

pub(super) async fn mute(visit: &Visit, room: String, user: String) -> Result<&'static str, Error> {
    let duration_s = duration(visit)?;
    visit.run(MuteRoomUser { room, user, duration_s, reason: visit.optional("reason") }).await?;
    Ok("User muted.")
}

pub(super) async fn unmute(visit: &Visit, room: String, user: String) -> Result<&'static str, Error> {
    if !visit.run(UnmuteRoomUser { room, user: user.clone() }).await?.changed {
        return Err(Error::conflict(format!("{user} is no longer muted: reload the page")));
    }
    Ok("Mute lifted.")
}
