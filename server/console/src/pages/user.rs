//! One user: the account, what waits for it, and its sessions, devices and contacts.

use futures_util::FutureExt as _;

use althing_admin::operations::Operations;
use althing_admin::operations::contacts::{Contact, ContactSubscription, ListBlocks, ListContacts};
use althing_admin::operations::rooms::ListUserRooms;
use althing_admin::operations::sessions::{Availability, EndSessions, ListSessions, Session};
use althing_admin::operations::users::{
    CreateResetLink, DeleteUser, GetDelivery, GetOwnership, GetUser, ListDevices, OwnedItem, PushTestOutcome,
    PushTestResult, PutUser, RemovePush, RevokeDevices, TestPush, TransferOwnership, User, UserAction,
    UserDelivery, UserHold,
};
use althing_admin::operations::values::Time;
use althing_admin::operations::why::ListFindings;
use althing_engine::auth::policy::{self, Ability};
use althing_proto::jid::BareJid;

use super::parts::{
    Names, hint, if_read, listing, more, post_form, report_or, room_link, shared_link, shown_once, time,
    unknown_action, user_link, word,
};
use super::why;
use crate::prelude::*;

const LIMIT: Limit = Limit(50);

pub(super) fn state(is_disabled: bool, holds: &[UserHold], sessions: usize) -> Html {
    match (is_disabled, sessions) {
        (true, _) => ui::badge(Tone::Bad, "disabled"),
        _ if holds.iter().any(UserHold::is_suspension) => ui::badge(Tone::Warning, "suspended"),
        (false, 0) => ui::badge(Tone::Plain, "offline"),
        (false, _) => ui::badge(Tone::Good, "online"),
    }
}

/// A line for each hold, with its cause and time.
pub(super) fn hold_list(holds: &[UserHold]) -> Html {
    html! { @for hold in holds { div.muted { (hold.hold) ": " (hold.cause) ", " (time(Some(hold.since))) } } }
}

fn form(user: &str, action: &'static str, label: &str) -> Form {
    post_form("/console/user", action, label).hidden("user", user)
}

pub(super) async fn show(visit: Visit) -> Answer {
    let account = visit.read(GetUser { user: visit.field("user") }).await?;
    let binding = account.facts();
    let hides_forms = visit.may_at("disable_user", &account.user)
        && Operations::of(&visit.node)?
            .is_protected(&visit.session.caller("disable_user"), &account.user)
            .await;
    let visit = &Visit { hides_forms, ..visit };

    let user = || account.user.clone();
    let after = |name| visit.optional(name);
    // Sessions and devices are described by their nodes. The rest of the page does not depend on those.
    let (findings, records, delivery, sessions, devices, contacts, blocks, rooms) = tokio::try_join!(
        Box::pin(visit.read(ListFindings { user: user() })).map(Ok),
        Box::pin(why::card(visit, &account.user)).map(Ok),
        visit.read(GetDelivery { user: user() }),
        visit
            .read(ListSessions { domain: None, user: Some(user()), after: None, limit: Limit(Limit::MAX) })
            .map(Ok),
        visit.read(ListDevices { user: user() }).map(Ok),
        visit.read(ListContacts { user: user(), after: after("contacts"), limit: LIMIT }),
        visit.read(ListBlocks { user: user(), after: after("blocks"), limit: LIMIT }),
        visit.read(ListUserRooms { user: user(), after: after("rooms"), limit: LIMIT }),
    )?;
    let user = account.user.as_str();
    let names = Names::read(visit, vec![user]).await;

    let next = |list, next: &Option<String>| more(visit, "/console/user", &["user"], list, next.as_deref());
    let device_rows = devices.iter().flat_map(|devices| &devices.items).map(|device| {
        let needed = if device.device_password { "a new device password" } else { "to log in again" };
        let revoke = form(user, "revoke", "Revoke")
            .hidden("device", &device.id)
            .confirm(format!("Revoke this device? Its sessions and push notifications will end, and it will need {needed}."))
            .command("althing user revoke {user} {device}");
        html! {
            td { (device.name.as_deref().unwrap_or(&device.id)) @if device.device_password { " " (ui::badge(Tone::Plain, "device password")) } }
            td { (device.software.as_deref().unwrap_or_default()) }
            td { (word(&device.state)) }
            td { (time(device.last_login)) }
            td { (revoke.dialog(visit)) }
        }
    });
    let contact_rows = contacts.items.iter().map(|contact| {
        html! {
            td { (user_link(visit, &contact.contact)) }
            td { (contact.name.as_deref().unwrap_or_default()) }
            td { (contact.groups.join(", ")) }
            td { (subscription(contact)) }
        }
    });
    let room_rows =
        rooms.items.iter().map(|room| html! { td { (room_link(&room.room)) } td { (room.name) } });
    let block_rows = blocks.items.iter().map(|block| html! { td { (block.address) } });
    let session_rows =
        sessions.iter().flat_map(|sessions| &sessions.items).map(|session| session_row(visit, session));

    Ok(Reply::page(
        user,
        html! {
            (ui::card("Account", summary(visit, &account, names.of(user))))
            @if !binding.is_empty() {
                (ui::card("Single sign-on", ui::facts(binding.iter().map(|(label, text)| (*label, html! { (text) })).collect())))
            }
            (ui::card("Delivery", html! {
                @if let Ok(findings) = &findings {
                    ul { @for finding in &findings.items { li { (finding.text) } } }
                } @else { (hint("Connection status is currently unavailable.")) }
                (waiting(&delivery))
            }))
            (records)
            (ui::card("Push notifications", push(visit, user, &delivery)))
            (ui::card("Sessions", if_read(&sessions, listing(&["Resource", "Presence", "Connection", "Node", "Since", ""], session_rows, "The user is not connected."))))
            (ui::card("Devices", if_read(&devices, listing(&["Device", "Client", "State", "Last login", ""], device_rows, "No client has a login token. Clients that log in with a password appear only as sessions."))))
            (ui::card("Contacts", html! {
                (listing(&["Contact", "Name", "Groups", "Presence"], contact_rows, "The user has no contacts. Members of a shared group become each other's contacts."))
                (next("contacts", &contacts.next))
            }))
            @if !blocks.items.is_empty() {
                (ui::card("Blocked by the user", html! {
                    (listing(&["Address"], block_rows, "")) (next("blocks", &blocks.next))
                }))
            }
            (ui::card("Rooms", html! {
                (listing(&["Room", "Name"], room_rows, "The user is not a member of any room on this server."))
                (next("rooms", &rooms.next))
            }))
        },
    ))
}

/// The forms that set and clear holds.
fn hold_forms(visit: &Visit, user: &str, holds: &[UserHold]) -> Html {
    let has_operator_hold = holds.iter().any(UserHold::is_from_operator);
    let has_source_hold = holds.iter().any(UserHold::is_from_source);
    let enable = |label| form(user, "enable", label).command("althing user enable {user}");
    let enable = match (has_operator_hold, has_source_hold) {
        (_, true) if visit.may_at("clear_holds", user) => Some(enable("Enable").confirm(format!(
            "Enable {user} although the directory or identity provider refuses them? It will disable the account again unless you also restore the person there."
        ))),
        (true, true) => Some(enable("Clear the operator's hold")),
        (true, false) => Some(enable("Enable")),
        (false, _) => None,
    };
    let disable = match has_source_hold {
        true => disable_form(user, "Keep disabled").confirm(format!(
            "Keep {user} disabled, even if the directory or identity provider accepts them again?"
        )),
        false => disable_form(user, "Disable"),
    };
    html! {
        @if let Some(enable) = enable { (enable.dialog(visit)) }
        @if !has_operator_hold { (disable.dialog(visit)) }
    }
}

pub(super) fn disable_form(user: &str, label: &str) -> Form {
    form(user, "disable", label)
        .confirm(format!("Disable {user}? Their sessions will be closed, and their login tokens and reset link revoked. Their data will be kept."))
        .command("althing user disable {user}")
}

fn summary(visit: &Visit, account: &User, name: Html) -> Html {
    let holds = &account.holds;
    let user = account.user.as_str();
    let domain = user.split_once('@').map_or("", |(_, domain)| domain);
    let groups = html! {
        @if account.groups.is_empty() { "none" }
        @for group in &account.groups { a href=(url("/console/groups", &[("group", group), ("domain", domain)])) { (group) } " " }
    };

    let has_own_password =
        BareJid::new(user).is_ok_and(|user| policy::allows(&visit.node, &user, Ability::OwnPassword));
    let needs_administrator =
        holds.iter().any(UserHold::is_from_source) && !visit.may_at("clear_holds", user);
    let delete = form(user, "delete", "Delete")
        .confirm(format!("Delete {user} with their contacts, archive, pending messages, uploaded files and memberships? You would need a backup to undo this. Recipients keep this user's messages unless you run althing user erase."))
        .command("althing user delete {user}");

    html! {
        (ui::facts(vec![
            ("Name", name),
            ("State", html! { (state(account.disabled, holds, account.sessions)) (hold_list(holds)) }),
            ("Created", time(Some(account.created))),
            ("Last login", time(account.last_login)),
            ("Groups", groups),
        ]))
        @if visit.hides_forms { (hint("This account has special rights, so your role cannot change it.")) }
        @if needs_administrator { (hint("The directory or identity provider refuses this account. Restore the person there, or ask an administrator to enable the account.")) }
        .actions {
            @if !account.disabled && has_own_password {
                (form(user, "reset", "Create a password reset link").command("althing user reset-link {user}").dialog(visit))
            }
            (hold_forms(visit, user, holds))
            (delete.dialog(visit))
        }
    }
}

fn waiting(delivery: &UserDelivery) -> Html {
    let rows = delivery.messages.iter().map(|message| {
        html! {
                td { (message.from) }
                td { (time(Some(message.time))) }
                td {
                    @match (message.sessions, message.devices) {
                        (0, 0) => "the next client",
                        (0, 1) => "one device",
                        (0, devices) => { (devices) " devices" },
                        _ => "a client's acknowledgement",
                    }
                }
                td { (time(Some(message.expires))) }
        }
    });
    html! {
        @if !delivery.messages.is_empty() {
            h3 { "Waiting messages: " (delivery.waiting) }
            (listing(&["From", "Received", "Waiting for", "Expires"], rows, ""))
            @if delivery.messages.len() < delivery.waiting as usize { p { "These are the oldest " (delivery.messages.len()) "." } }
        } @else {
            (hint("No messages are waiting."))
        }
    }
}

fn push(visit: &Visit, user: &str, delivery: &UserDelivery) -> Html {
    if !delivery.push_enabled {
        return hint("Push notifications are off. Set `push.enabled` to wake sleeping phones.");
    }

    let rows = delivery.push.iter().map(|push| {
        let remove = form(user, "remove-push", "Remove")
            .hidden("id", &push.id)
            .confirm("Remove this push registration? The app will get no notifications until it logs in and registers again.")
            .command("althing user remove-push {user} {id}");
        html! {
            td { (push.service) }
            td { (push.resource.as_deref().unwrap_or_default()) @if let Some(key) = &push.key { " (API key " (key) ")" } }
            td {
                @if push.failing_since.is_some() {
                    (ui::badge(Tone::Bad, "failing")) " since " (time(push.failing_since))
                    ". Attempts: " (push.failures) ". Next: " (time(push.retry_at))
                } @else if push.owed_since.is_some() {
                    (ui::badge(Tone::Warning, "due")) " since " (time(push.owed_since))
                } @else { (ui::badge(Tone::Good, "no failure")) }
            }
            td { (remove.dialog(visit)) }
        }
    });

    let hint = "No app has registered for push. The user can enable it in the app.";
    let test = form(user, "test-push", "Send a test notification").command("althing push test {user}");
    html! {
        (listing(&["Service", "Client", "State", ""], rows, hint))
        @if !delivery.push.is_empty() { (test.dialog(visit)) }
    }
}

fn session_row(visit: &Visit, session: &Session) -> Html {
    let kick = form(&session.user, "kick", "Kick")
        .hidden("resource", &session.resource)
        .confirm("End this session? The client can log in again.")
        .command("althing session kick {user}/{resource}");
    let tone = if session.show == Availability::Unavailable { Tone::Plain } else { Tone::Good };
    html! {
        td { (session.resource) }
        td { (ui::badge(tone, word(&session.show))) " " (session.status.as_deref().unwrap_or_default()) }
        td {
            @match session.detached {
                None => (ui::badge(Tone::Warning, "its node is not responding")),
                Some(true) => (ui::badge(Tone::Warning, "awaiting resumption")),
                Some(false) => { (session.ip.as_deref().unwrap_or_default()) " " (word(&session.transport)) },
            }
        }
        td.name { (session.node) }
        td { @if session.since.is_some() { (time(session.since)) } }
        td { (kick.dialog(visit)) }
    }
}

fn subscription(contact: &Contact) -> &'static str {
    match contact.subscription {
        _ if contact.pending_in => "awaiting the user's approval",
        _ if contact.pending_out => "awaiting the contact's approval",
        ContactSubscription::Both => "both see each other",
        ContactSubscription::To => "the user sees the contact",
        ContactSubscription::From => "the contact sees the user",
        ContactSubscription::None => "not shared",
    }
}

pub(super) async fn reset_link(visit: &Visit, user: String) -> Answer {
    let link = visit.run(CreateResetLink { user, valid_s: None }).await?;
    let expires = althing_proto::time::Timestamp::from_xep0082(&link.expires).map(Time);
    let about = html! { "With this link, " (link.user) " can choose a password. It works once, until " (time(expires)) "." };
    let content = shared_link(&about, &link.url.or(link.uri).unwrap_or_default());
    Ok(shown_once("Password link", &content, &url("/console/user", &[("user", &link.user)])))
}

/// The second step of deleting a user who is the only owner of rooms or pubsub nodes.
fn offer_transfer(visit: &Visit, user: &str, owned: &[OwnedItem], back: &str) -> Reply {
    let rows = owned.iter().map(|item| {
        html! {
            td { @if let Some(node) = &item.node { (node) " at " (item.address) } @else { (room_link(&item.address)) } }
            td { @if item.kept { "Kept without an owner" } @else { "Deleted, because no other user has access" } }
        }
    });
    let delete = form(user, "delete-owner", "Delete user")
        .fields(ui::input("New owner (optional)", "to", "text", ""))
        .confirm("Enter another user's address to transfer them before the deletion.")
        .command("althing user delete {user}")
        .options(&["--transfer-to {to}"]);
    let content = html! {
        p { "The user has not been deleted yet, and is the only owner of these rooms and pubsub nodes." }
        (listing(&["Room or node", "Without a new owner"], rows, ""))
        (delete.cancel_to(back).inline(visit))
    };
    Reply::page(format!("Delete {user}"), ui::card("Ownership", content))
}

/// Enables an account. The notice names the holds that were cleared and what may still refuse the account.
async fn enable(visit: &Visit, user: String, back: &str) -> Answer {
    let is_administrator = visit.may_at("clear_holds", &user);
    let put = PutUser {
        user,
        disabled: Some(false),
        only: Some(UserAction::Change),
        is_administrator,
        ..PutUser::default()
    };
    let stored = visit.run(put).await?;
    let holds = stored.holds;
    let cleared = holds.summary().map(|summary| format!(" ({summary})")).unwrap_or_default();
    let mut sentences = vec![match stored.changed {
        true => format!("User enabled{cleared}."),
        false => "There was no hold to clear.".to_owned(),
    }];
    sentences.extend(holds.warnings.iter().map(|warning| format!("Warning: {warning}.")));
    let notice = sentences.join(" ");
    Ok(Reply::done_if(stored.changed, back, &notice, &notice))
}

pub(super) async fn act(visit: Visit) -> Answer {
    let visit = &visit;
    let user = visit.field("user");
    let here = report_or(visit, url("/console/user", &[("user", &user)]));
    let silent = || Error::unavailable("a node is not responding, so a session may still be open: try again");

    let notice = match visit.field("task").as_str() {
        "reset" => return reset_link(visit, user).await,
        task @ ("delete" | "delete-owner") => {
            if let Some(to) = visit.optional("to") {
                visit.run(TransferOwnership { user: user.clone(), to }).await?;
            } else if task == "delete" {
                let owned = visit.run(GetOwnership { user: user.clone() }).await?.items;
                if !owned.is_empty() {
                    return Ok(offer_transfer(visit, &user, &owned, &here));
                }
            }
            let is_deleted = visit.run(DeleteUser { user }).await?.changed;
            let notice = "User deleted. To undo this, run `althing restore --user USER BACKUP`.";
            return Ok(Reply::done_if(
                is_deleted,
                url("/console/users", &[]),
                notice,
                "There is no such user.",
            ));
        }
        "enable" => return enable(visit, user, &here).await,
        "disable" => {
            let only = Some(UserAction::Change);
            if !visit.run(PutUser { user, disabled: Some(true), only, ..PutUser::default() }).await?.changed {
                return Ok(Reply::unchanged(here, "The user was already disabled."));
            }
            "User disabled."
        }
        "kick" => {
            let resource = Some(visit.raw("resource"));
            let reached = visit.run(EndSessions { user, resource, reason: None }).await?;
            if reached.sessions == 0 && reached.unanswered == 0 {
                return Ok(Reply::unchanged(here, "The session had already ended."));
            }
            (reached.unanswered == 0).then_some("Session ended.").ok_or_else(silent)?
        }
        "remove-push" => {
            if visit.run(RemovePush { user, id: Some(visit.field("id")) }).await?.removed == 0 {
                return Ok(Reply::unchanged(here, "The user has no such push registration."));
            }
            "Push registration removed."
        }
        "test-push" => {
            let results = visit.run(TestPush { user }).await?.results;
            if results.is_empty() {
                return Ok(Reply::unchanged(
                    here,
                    "No notification was sent, because the user has no push registration.",
                ));
            }
            let failed = results.iter().find(|result| result.outcome != PushTestOutcome::Delivered);
            if let Some(PushTestResult { service, response, .. }) = failed {
                return Err(Error::conflict(format!(
                    "{service} has not delivered the test notification: {response}"
                )));
            }
            "Test notification sent."
        }
        "revoke" => {
            let revoked = visit.run(RevokeDevices { user, device: Some(visit.field("device")) }).await?;
            if revoked.devices == 0 && revoked.sessions == 0 && revoked.unanswered == 0 {
                return Ok(Reply::unchanged(here, "The user has no such device."));
            }
            (revoked.unanswered == 0).then_some("Device revoked.").ok_or_else(silent)?
        }
        _ => return Err(unknown_action()),
    };

    Ok(Reply::done(here, notice))
}
