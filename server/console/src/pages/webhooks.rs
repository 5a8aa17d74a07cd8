//! Webhooks, with their lag and their last error.

use althing_admin::operations::webhooks::{
    AddWebhook, ListWebhooks, NewWebhookSecret, RemoveWebhook, ReplayWebhook, RotateWebhookSecret,
    SkipWebhookEvents, TestWebhook, WebhookStatus,
};

use super::parts::{hint, more, post_form, secret, shown_once, time, unknown_action, words};
use crate::prelude::*;

pub(super) const SECTION: Section = Section {
    title: "Webhooks",
    path: "/console/webhooks",
    needs: ALL,
    routes: &[get!("/console/webhooks", show), post!("/console/webhooks", act)],
};

async fn show(visit: Visit) -> Answer {
    let visit = &visit;
    let webhooks = visit.read(ListWebhooks { after: visit.optional("after"), limit: Limit(20) }).await?;
    let add = post_form("/console/webhooks", "add", "Add webhook")
        .fields(html! {
            (ui::required("URL", "url", "text"))
            (ui::required("Events", "events", "text")) (hint("Comma-separated event types or prefixes: `message.stored`, `room`, `audit` or `all`."))
            (ui::input("Name (optional)", "name", "text", "")) (hint("Defaults to the URL's host."))
        })
        .command("althing webhook add {url} --events {events}")
        .options(&["--name {name}"]);
    Ok(Reply::page(
        SECTION.title,
        html! {
            @if webhooks.items.is_empty() { section.card { (ui::empty("There are no webhooks.", "A webhook posts the server's events to your application.")) } }
            @for webhook in &webhooks.items { (ui::card(&webhook.name, describe(visit, webhook))) }
            (more(visit, "/console/webhooks", &[], "after", webhooks.next.as_deref()))
            (add.card(visit, "New webhook"))
        },
    ))
}

fn describe(visit: &Visit, webhook: &WebhookStatus) -> Html {
    let name = webhook.name.as_str();
    let form = |action, label| {
        post_form("/console/webhooks", action, label)
            .hidden("name", name)
            .command(format!("althing webhook {action} {{name}}"))
    };

    let state = html! {
        @if webhook.failing_since.is_some() { (ui::badge(Tone::Bad, "failing")) " since " (time(webhook.failing_since)) }
        @else if webhook.oldest.is_some() { (ui::badge(Tone::Warning, "catching up")) }
        @else { (ui::badge(Tone::Good, "up to date")) }
    };
    let events = html! {
        (webhook.events.join(", "))
        @if !webhook.events_off.is_empty() { " " (ui::badge(Tone::Warning, "turned off")) " " (webhook.events_off.join(", ")) }
    };
    let lag = html! {
        @if !webhook.lag_is_exact { "up to " }
        (webhook.lag) " events" @if webhook.oldest.is_some() { ", since " (time(webhook.oldest)) }
    };

    html! {
        (ui::facts(vec![
            ("State", state),
            ("URL", html! { (webhook.url) }),
            ("Events", events),
            ("Lag", lag),
            ("Last delivery", time(webhook.last_delivery)),
            ("Last error", html! { (webhook.last_error.as_deref().unwrap_or("none")) }),
            ("Events last lost", time(webhook.last_gap)),
        ]))
        .actions {
            (form("test", "Test").button(visit))
            (form("replay", "Replay").confirm("Resend all events that are still in the log? The endpoint will receive duplicates.").dialog(visit))
            @if webhook.oldest.is_some() { (form("skip", "Skip").confirm("Skip all pending events? The endpoint will not receive them.").dialog(visit)) }
            (form("rotate", "New secret").confirm("Replace the secret? The old one stays valid for 24 hours.").dialog(visit))
            (form("remove", "Remove").confirm(format!("Remove {name}? Pending events will not be sent.")).dialog(visit))
        }
    }
}

async fn act(visit: Visit) -> Answer {
    let visit = &visit;
    let name = visit.field("name");
    let here = url("/console/webhooks", &[]);
    let show_secret = |new: NewWebhookSecret| {
        let about = html! { "The endpoint for " (new.name) " checks signatures with this secret." };
        shown_once("Webhook secret", &secret(&about, &new.secret), &here)
    };

    let notice = match visit.field("task").as_str() {
        "add" => {
            let url = visit.field("url");
            let events = words(visit, "events");
            return visit
                .run(AddWebhook { url, events, name: visit.optional("name") })
                .await
                .map(show_secret);
        }
        "rotate" => return visit.run(RotateWebhookSecret { name }).await.map(show_secret),
        "test" => match visit.run(TestWebhook { name }).await?.error {
            Some(error) => {
                return Err(Error::conflict(format!("the endpoint did not accept the test: {error}")));
            }
            None => "The endpoint accepted the test.",
        },
        "replay" => {
            let position = visit.run(ReplayWebhook { name, after: None }).await?;
            if position.cursor == position.previous {
                return Ok(Reply::unchanged(here, "There are no earlier events to resend."));
            }
            "Resending events."
        }
        "skip" => {
            let position = visit.run(SkipWebhookEvents { name, count: None }).await?;
            if position.cursor == position.previous {
                return Ok(Reply::unchanged(here, "No events were pending."));
            }
            "Events skipped."
        }
        "remove" => {
            visit.run(RemoveWebhook { name }).await?;
            "Webhook removed."
        }
        _ => return Err(unknown_action()),
    };

    Ok(Reply::done(here, notice))
}
