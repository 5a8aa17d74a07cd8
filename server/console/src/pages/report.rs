//! One abuse report: its messages, their authors, and what a moderator can do about them.

use althing_admin::operations::reports::{GetReport, Report, ReportedMessage};
use althing_admin::operations::rooms::RemoveRoomMessage;
use althing_admin::operations::users::RemoveUserMessage;
use althing_engine::routing::rooms::is_room;
use althing_proto::jid::{self, Jid};

use super::parts::{
    REPORT, hint, post_form, report_url, room_link, size, time, unknown_action, user_link, visible_account,
};
use super::{room, room_mutes, user};
use crate::prelude::*;

const PATH: &str = "/console/report";

pub(super) async fn show(visit: Visit) -> Answer {
    let visit = &visit;
    let report = visit.read(GetReport { id: visit.field("id"), domain: None }).await?;

    let mut facts = vec![
        ("Time", time(Some(report.time))),
        ("Reported by", reporter(visit, &report)),
        ("About", user_link(visit, &report.about)),
    ];
    facts.extend(report.to.as_ref().map(|to| ("Sent to", user_link(visit, to))));
    facts.push(("Reason", ui::badge(Tone::Warning, &report.reason)));
    if !report.text.is_empty() {
        facts.push((if report.rule.is_some() { "Message" } else { "Comment" }, quote(&report.text)));
    }

    let missing = report.stanzas.len().saturating_sub(report.messages.len());
    let body = html! {
        (ui::card("Report", html! {
            (ui::facts(facts))
            @if missing > 0 {
                (hint(&format!(
                    "Reported messages without a copy: {missing}. The server copies only what it has archived for the \
                     reporter, and deletes the copy when the message expires or its author is erased."
                )))
            }
            @if report.messages.is_empty() { (sanctions_without_message(visit, &report)) }
        }))
        @for message in &report.messages { (message_card(visit, &report, message)) }
    };
    Ok(Reply::page(format!("Report {}", report.id), body).actions(close_form(&report).dialog(visit)))
}

pub(super) fn reporter(visit: &Visit, report: &Report) -> Html {
    html! {
        @if let Some(reporter) = &report.reporter { (user_link(visit, reporter)) }
        @if let Some(rule) = &report.rule { "the rule " code { (rule) } }
    }
}

pub(super) fn close_form(report: &Report) -> Form {
    post_form("/console/moderation", "close", "Close report")
        .hidden("id", &report.id)
        .hidden("domain", &report.domain)
        .confirm(
            "Close this report without further action? It will be permanently deleted, with its copies of messages and files.",
        )
        .command("althing report close {id}")
}

/// A user's text, with its line breaks and its own direction.
fn quote(text: &str) -> Html {
    html! { div.quote dir="auto" { (text) } }
}

fn message_card(visit: &Visit, report: &Report, message: &ReportedMessage) -> Html {
    let state = message.state.as_ref();
    let is_removed = state.is_some_and(|state| state.remaining_ids.is_empty());
    let is_author_deleted = state.is_some_and(|state| state.author_deleted);

    let author = match &message.author {
        Some(author) if is_author_deleted => {
            html! { (author) " " (ui::badge(Tone::Plain, "account deleted")) }
        }
        Some(author) => user_link(visit, author),
        None => html! { span.muted { "Unknown, or hidden because the room belongs to another domain" } },
    };
    let mut facts = vec![("Author", author)];
    if let Some(room) = &message.room {
        facts.push((
            "Room",
            html! { @if visit.may_at("get_room", room) { (room_link(room)) } @else { (room) } },
        ));
        facts.extend(message.from.split_once('/').map(|(_, nick)| ("Nickname", html! { bdi { (nick) } })));
    }
    facts.push((
        "Sent",
        html! {
            (time(Some(message.time)))
            @if is_removed { " " (ui::badge(Tone::Plain, "removed from the archive")) }
        },
    ));

    for (index, text) in message.earlier_texts.iter().enumerate() {
        facts.push((if index == 0 { "Original text" } else { "Edited to" }, quote(text)));
    }
    facts.push((if message.earlier_texts.is_empty() { "Text" } else { "Edited to" }, latest_text(message)));
    for file in state.iter().flat_map(|state| &state.files) {
        facts.push(("File", html! {
            a href=(file.url) target="_blank" rel="noreferrer" { bdi { (file.name) } } " (" (size(file.size)) ")"
        }));
    }

    // A sanction would hit the next holder of a deleted account's address.
    let author = if is_author_deleted { None } else { message.author.as_deref() };
    let title = match (&message.room, message.private) {
        (None, _) => "Chat message",
        (Some(_), true) => "Private message in a room",
        (Some(_), false) => "Room message",
    };
    ui::card(
        title,
        html! {
            (ui::facts(facts))
            .actions {
                @if !is_removed { (remove_form(report, message).dialog(visit)) }
                @if let Some(author) = author { (sanctions(visit, report, author, message.room.as_deref())) }
            }
        },
    )
}

fn latest_text(message: &ReportedMessage) -> Html {
    html! {
        @match &message.text {
            None => { span.muted { "It was retracted before the report." } }
            Some(text) if text.is_empty() && !message.encrypted => { span.muted { "It has no text." } }
            Some(text) => {
                @if message.encrypted { div.muted { "It is encrypted. The server can read only its unencrypted part." } }
                @if !text.is_empty() { (quote(text)) }
            }
        }
    }
}

fn remove_form(report: &Report, message: &ReportedMessage) -> Form {
    let form = |task| {
        post_form(PATH, task, "Remove message").hidden("id", &report.id).hidden("message", &message.id)
    };
    match &message.room {
        Some(room) if !message.private => form("remove-post")
            .hidden("room", room)
            .fields(html! { (ui::input("Reason (optional)", "reason", "text", "")) (hint("Shown to the occupants.")) })
            .confirm("Remove this message and its edits from the room? The report will keep its copy.")
            .command("althing room remove-message {room} {message}")
            .options(&["--reason {reason}"]),
        _ => form("remove-private")
            .hidden("user", report.reporter.as_deref().unwrap_or_default())
            .confirm("Remove this message and its edits from the archives? Devices and the report will keep their copies.")
            .command("althing user remove-message {user} {message}"),
    }
}

/// The buttons for the reported address itself. A rule also knows the room to which it has written.
fn sanctions_without_message(visit: &Visit, report: &Report) -> Html {
    let Ok(about) = jid::parse(&report.about).map(Jid::into_bare) else { return Html::default() };
    if is_room(&visit.node, &about) {
        return html! {
            @if visit.may_at("get_room", about.as_str()) { p { "Find the occupant in " (room_link(about.as_str())) "." } }
        };
    }

    let to = report.to.as_deref().and_then(|to| jid::parse(to).ok());
    let room = to.filter(|to| is_room(&visit.node, to)).map(|room| room.to_bare().to_string());
    html! { .actions { (sanctions(visit, report, about.as_str(), room.as_deref())) } }
}

/// The buttons that restrict `author` in `room` and on the server. Their forms lead back to the report.
fn sanctions(visit: &Visit, report: &Report, author: &str, room: Option<&str>) -> Html {
    let mut forms = Vec::new();
    if let Some(room) = room {
        forms.push(room_mutes::mute_form(room, Some(author)).hidden(REPORT, &report.id));
        forms.push(room::ban_form(room, author, "Ban from room").hidden(REPORT, &report.id));

        let purge = room::form(room, "purge", "Remove all their messages")
            .hidden("user", author)
            .confirm(format!(
                "Remove all messages by {author} from the room and its archive? This cannot be undone."
            ))
            .command("althing room purge {room} {user}");
        forms.push(purge.hidden(REPORT, &report.id));
    }
    if visible_account(visit, author).is_some() {
        forms.push(user::disable_form(author, "Disable account").hidden(REPORT, &report.id));
    }

    let is_remote = jid::parse(author).is_ok_and(|author| visit.node.is_remote(&author));
    html! {
        @for form in &forms { (form.dialog(visit)) }
        @if is_remote && visit.may("block_server") { a href="/console/spam" { "Block their server" } }
    }
}

pub(super) async fn act(visit: Visit) -> Answer {
    let visit = &visit;
    // The report may have been closed since the page was loaded.
    let report = visit.read(GetReport { id: visit.field("id"), domain: None }).await?;
    let is_private = match visit.field("task").as_str() {
        "remove-post" => false,
        "remove-private" => true,
        _ => return Err(unknown_action()),
    };

    let is_changed = remove_message(visit, &report, is_private).await?;
    Ok(Reply::done_if(
        is_changed,
        report_url(&report.id),
        "Message removed.",
        "The message had already been removed.",
    ))
}

/// Removes all versions of a message. Returns `false` if none was left.
async fn remove_message(visit: &Visit, report: &Report, is_private: bool) -> Result<bool, Error> {
    let id = visit.field("message");
    let message = report.messages.iter().find(|message| message.id == id && message.private == is_private);
    let message = message.ok_or_else(|| Error::not_found("the report no longer has this message"))?;
    let remaining = message.state.as_ref().map(|state| state.remaining_ids.clone()).unwrap_or_default();

    // The original goes last, because a retry finds the corrections through it.
    let mut is_changed = false;
    for id in remaining.into_iter().rev() {
        let removed = if is_private {
            visit.run(RemoveUserMessage { user: report.reporter.clone().unwrap_or_default(), id }).await?
        } else {
            let room = message.room.clone().unwrap_or_default();
            visit.run(RemoveRoomMessage { room, id, reason: visit.optional("reason") }).await?
        };
        is_changed |= removed.changed;
    }
    Ok(is_changed)
}
