//! Invitations, and the link and QR code of a new one.

use althing_admin::operations::invitations::{
    CreateInvitation, Invitation, ListInvitations, RevokeInvitation,
};
use althing_modules::invitations::{is_enabled, standing};

use super::parts::{
    domain_field, hint, listing, more, post_form, shared_link, shown_once, text_time, unknown_action,
    user_link,
};
use crate::prelude::*;

pub(super) const SECTION: Section = Section {
    title: "Invitations",
    path: "/console/invitations",
    needs: "list_invitations",
    routes: &[get!("/console/invitations", show), post!("/console/invitations", act)],
};

/// Leads back to a group or room from which somebody was removed, and says what that means for its invitations.
pub(super) fn after_removal(visit: &Visit, location: &str, notice: &str) -> Reply {
    if is_enabled(&visit.node) && standing::is_supported(&visit.node) {
        return Reply::done(
            location,
            format!("{notice} Older invitation links no longer admit anyone here."),
        );
    }
    Reply::done(location, notice)
}

async fn show(visit: Visit) -> Answer {
    let visit = &visit;
    let list = ListInvitations { domain: None, after: visit.optional("after"), limit: Limit(50) };
    let invitations = visit.read(list).await?;

    let durations = [("", "Default"), ("3600", "1 hour"), ("86400", "1 day"), ("2592000", "30 days")];
    let create = post_form("/console/invitations", "create", "Create invitation")
        .fields(html! {
            (ui::input("Account name (optional)", "user", "text", "")) (hint("Leave empty to let the invitee choose."))
            (domain_field(visit, "create_invitation"))
            (ui::input("First contact (optional)", "contact", "text", "")) (hint("The address of a user."))
            (ui::input("Shared group (optional)", "group", "text", ""))
            @if visit.may("put_room_member") {
                (ui::input("Rooms (optional)", "rooms", "text", "")) (hint("Addresses, separated by commas. Invitees become members, and their apps show the rooms."))
            }
            (ui::input("Number of people (optional)", "max_uses", "number", "")) (hint("Leave empty for a link that works once."))
            (ui::select("Valid for", "valid_s", &durations, ""))
        })
        .command("althing invite --domain {domain}")
        .options(&["--user {user}", "--contact {contact}", "--group {group}", "--room {rooms}", "--max-uses {max_uses}", "--valid-for {valid_s}s"]);

    let rows = invitations.items.iter().map(|invitation| row(visit, invitation));
    Ok(Reply::page(
        SECTION.title,
        html! {
            @if visit.domains("list_invitations").iter().any(|domain| visit.node.config().settings_of(domain).invitations) { (create.card(visit, "New invitation")) }
            @else { (hint("Invitations are off. Set `invitations.enabled = true` in the configuration.")) }
            (ui::card("All invitations", html! {
                (listing(&["Id", "State", "Uses", "Account", "Invited by", "Groups and rooms", "Expires", ""], rows, "There are no invitations. An invitation lets someone create an account and choose a password."))
                (more(visit, "/console/invitations", &[], "after", invitations.next.as_deref()))
            }))
        },
    ))
}

fn row(visit: &Visit, invitation: &Invitation) -> Html {
    let Invitation { max_uses, uses, rooms, .. } = invitation;
    let is_open = invitation.state == "open";
    let only_user = if *max_uses == 1 { invitation.used_by.as_ref() } else { None };
    let revoke = post_form("/console/invitations", "revoke", "Revoke")
        .hidden("id", &invitation.id)
        .hidden("domain", &invitation.domain)
        .confirm("Revoke this invitation? Its link will stop working.")
        .command("althing invite revoke {id}");

    html! {
        td { code { (invitation.id) } }
        td { (ui::badge(if is_open { Tone::Good } else { Tone::Plain }, &invitation.state)) }
        td { (uses) " of " (max_uses) }
        td {
            @if let Some(user) = only_user { (user_link(visit, user)) }
            @else if let Some(user) = &invitation.user { (user) }
            @else if invitation.creates_account { "any name at " (invitation.domain) }
            @else { "none, only a contact" }
        }
        td { @if let Some(creator) = &invitation.creator { (user_link(visit, creator)) } @else { "an operator" } }
        td { ([invitation.groups.as_slice(), rooms.as_slice()].concat().join(", ")) }
        td { (text_time(Some(&invitation.expires))) }
        td { @if is_open { (revoke.dialog(visit)) } }
    }
}

async fn act(visit: Visit) -> Answer {
    let visit = &visit;
    let here = url("/console/invitations", &[]);
    match visit.field("task").as_str() {
        "create" => {
            let user = visit.optional("user");
            let is_full_address = user.as_ref().is_some_and(|user| user.contains('@'));
            let rooms = visit.field("rooms");
            let rooms = rooms.split([',', ' ']).filter(|room| !room.is_empty()).map(str::to_owned).collect();
            let create = CreateInvitation {
                domain: if is_full_address { None } else { visit.optional("domain") },
                user,
                contact: visit.optional("contact"),
                groups: Vec::from_iter(visit.optional("group")),
                admin_contact: Some(false),
                rooms,
                max_uses: visit.number("max_uses")?,
                valid_s: visit.number("valid_s")?,
            };

            let new = visit.run(create).await?;
            let about = html! {
                @if new.invitation.max_uses == 1 { "Send this link, or let the invitee scan the code. It works once" }
                @else { "Send this link, or let the invitees scan the code. It works for " (new.invitation.max_uses) " people" }
                ", until " (text_time(Some(&new.invitation.expires))) "."
            };
            Ok(shown_once("New invitation", &shared_link(&about, &new.url.unwrap_or(new.uri)), &here))
        }
        "revoke" => {
            visit.run(RevokeInvitation { id: visit.field("id"), domain: None }).await?;
            Ok(Reply::done(here, "Invitation revoked."))
        }
        _ => Err(unknown_action()),
    }
}
