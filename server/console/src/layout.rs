//! The frame of all pages.

use maud::{DOCTYPE, Html, html};

use althing_base::config::ConsoleRole;

use crate::assets::{ICON_PATH, SCRIPT_PATH, STYLE_PATH};
use crate::login::LOGOUT_PATH;
use crate::pages::SECTIONS;
use crate::router::HOME;
use crate::ui::{self, Tone};
use crate::visit::Visit;

fn document(title: &str, body: &Html) -> Html {
    html! {
        (DOCTYPE)
        html lang="en" {
            head {
                meta charset="utf-8";
                meta name="viewport" content="width=device-width, initial-scale=1";
                title { (title) " · Althing" }
                link rel="icon" href=(ICON_PATH);
                link rel="stylesheet" href=(STYLE_PATH);
                script src=(SCRIPT_PATH) {}
            }
            body { (body) }
        }
    }
}

fn title_of(role: ConsoleRole) -> &'static str {
    match role {
        ConsoleRole::Administrator => "Administrator",
        ConsoleRole::HelpDesk => "Help desk",
        ConsoleRole::Moderator => "Moderator",
        ConsoleRole::Auditor => "Auditor",
    }
}

fn brand() -> Html {
    html! { a.brand href=(HOME) { img src=(ICON_PATH) alt="" width="28" height="28"; "Althing" } }
}

/// A page for a visitor without a session. It says nothing about the server.
pub(crate) fn bare(title: &str, body: &Html) -> Html {
    document(title, &html! { main.bare { (brand()) section.card { h1 { (title) } (body) } } })
}

/// A page with the navigation, in which the section with the path `current` is marked.
pub(crate) fn full(visit: &Visit, current: &str, title: &str, actions: &Html, body: &Html) -> Html {
    let sealed = |name| {
        let notice = visit.fields.get(name);
        (!notice.is_empty() && visit.session.seal(notice) == visit.fields.get("seal")).then_some(notice)
    };
    let name = visit.node.config().node.name.clone();
    let frame = html! {
        a.skip href="#content" { "Skip to content" }
        header.side {
            (brand())
            button.quiet.menu type="button" aria-expanded="false" aria-controls="menu" { "Menu" }
            div id="menu" {
                nav aria-label="Sections" {
                    @for section in SECTIONS {
                        @if visit.may(section.needs) {
                            a href=(section.path) aria-current=[(section.path == current).then_some("page")] {
                                (section.title)
                            }
                        }
                    }
                }
                div.account {
                    strong { (visit.session.login.name) }
                    @for held in visit.session.roles.held() {
                        span.muted { (title_of(held.role)) @if let Some(domain) = &held.domain { " of " (domain) } }
                    }
                    span.muted { "on " (name) @if visit.session.login.is_read_only { ", read only" } }
                    form.actions method="post" action=(LOGOUT_PATH) {
                        input type="hidden" name="token" value=(visit.session.token());
                        button.quiet type="submit" { "Log out" }
                        button.quiet.theme type="button" { "Theme" }
                    }
                }
            }
        }
        main id="content" tabindex="-1" {
            div.title { h1 { (title) } div.actions { (actions) } }
            p.notice.warning id="stale" role="status" hidden { "The server is not responding. This page may be out of date." }
            @if let Some(notice) = sealed("done") { (ui::notice(Tone::Good, notice)) }
            @if let Some(notice) = sealed("unchanged") { (ui::notice(Tone::Warning, format!("Nothing was changed. {notice}"))) }
            (body)
        }
    };
    document(title, &frame)
}
