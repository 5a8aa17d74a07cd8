//! The options of a room: their form, the operator's edits, and the consequences that need confirmation.

use althing_admin::operations::rooms::{Room, RoomOptionChanges, RoomOptions};

use super::parts::{choice, word};
use crate::confirmation::Consequence;
use crate::prelude::*;

pub(super) fn fields(options: &RoomOptions) -> Html {
    let senders = [
        ("anyone", "Everybody"),
        ("participants", "Participants"),
        ("moderators", "Moderators"),
        ("nobody", "Nobody"),
    ];
    let private_messages = word(&options.private_messages);
    html! {
        (text_field("Name", "name", &options.name))
        (text_field("Description", "description", &options.description))
        (flag_field("Public: listed in the room directory", "public", options.public))
        (flag_field("Only members can join", "members_only", options.members_only))
        (flag_field("Moderated: non-members need permission to post", "moderated", options.moderated))
        (flag_field("Read-only: only owners, admins and moderators can post", "read_only", options.read_only))
        (flag_field("Messages are archived: turning this off deletes the archive", "archived", options.archived))
        (flag_field("Members can invite", "members_can_invite", options.members_can_invite))
        (flag_field("Participants can change the subject", "subject", options.participants_can_change_subject))
        (flag_field("Everyone can see real addresses", "shows_addresses", options.shows_addresses))
        (flag_field("Persistent: otherwise the room and its archive are deleted when it is empty", "persistent", options.persistent))
        (ui::original("private_messages", &private_messages))
        (ui::select("Who can send private messages", "private_messages", &senders, &private_messages))
    }
}

fn text_field(label: &str, name: &str, value: &str) -> Html {
    // Browsers strip line breaks from a text input, which would look like an edit.
    let value = value.replace(['\r', '\n'], " ");
    html! { (ui::original(name, &value)) (ui::input(label, name, "text", &value)) }
}

fn flag_field(label: &str, name: &str, is_checked: bool) -> Html {
    let value = if is_checked { "on" } else { "" };
    html! { (ui::original(name, value)) (ui::checkbox(label, name, "on", is_checked)) }
}

/// The options for a read-only session.
pub(super) fn list(options: &RoomOptions) -> Html {
    let options = serde_json::to_value(options).unwrap_or_default();
    let options = options.as_object().into_iter().flatten();
    ui::facts(options.map(|(name, value)| (name.as_str(), html! { code { (value.to_string()) } })).collect())
}

/// The options that the operator has edited. The owner may have changed the others since the page was loaded.
pub(super) fn edits(visit: &Visit) -> Result<RoomOptionChanges, Error> {
    let flag = |name: &str| visit.edited(name).map(|edit| edit.map(|value| !value.is_empty()));
    let senders = visit.edited("private_messages")?;
    Ok(RoomOptionChanges {
        name: visit.edited("name")?,
        description: visit.edited("description")?,
        public: flag("public")?,
        members_only: flag("members_only")?,
        moderated: flag("moderated")?,
        read_only: flag("read_only")?,
        archived: flag("archived")?,
        members_can_invite: flag("members_can_invite")?,
        participants_can_change_subject: flag("subject")?,
        shows_addresses: flag("shows_addresses")?,
        persistent: flag("persistent")?,
        private_messages: senders.map(|_| choice(visit, "private_messages")).transpose()?,
        ..RoomOptionChanges::default()
    })
}

/// PURE: the losses and disclosures that `edits` would cause. `history` is the value of `rooms.history`.
pub(super) fn consequences(room: &Room, edits: &RoomOptionChanges, history: usize) -> Vec<Consequence> {
    let stored = format!("Stored messages: {}.", room.messages);
    let mut found = Vec::new();

    if edits.archived == Some(false) {
        let kept = room.options.max_history.map_or(history, |own| own.min(history));
        let text = format!(
            "The archive will be permanently deleted. {stored} Kept as recent history: up to {kept}."
        );
        found.push(Consequence::new("archive", text));
    }
    if edits.persistent == Some(false) {
        let text = format!(
            "The room, its member list and its archive will be deleted when the last occupant leaves. {stored}"
        );
        found.push(Consequence::new("temporary", text));
    }

    if edits.members_only == Some(false) {
        let readers = if room.options.has_password { "Anyone with the password" } else { "Anyone" };
        let text = format!("{readers} will be able to join and read the earlier messages. {stored}");
        found.push(Consequence::new("open", text));
    }
    if edits.members_only == Some(true) {
        let text = "Non-members will be removed, and users who registered without approval will lose their membership.";
        found.push(Consequence::new("close", text));
        found.extend(room.owners.is_empty().then(|| abandonment(room)));
    }
    if edits.shows_addresses == Some(true) {
        found.push(Consequence::new("addresses", "All occupants will see each other's real addresses."));
    }

    found
}

/// The consequence of leaving a members-only room without members.
pub(super) fn abandonment(room: &Room) -> Consequence {
    let text = format!(
        "If no member is left, the room and its archive will be deleted, unless it was created in the console or \
         through the API. Stored messages: {}.",
        room.messages
    );
    Consequence::new("abandon", text)
}
