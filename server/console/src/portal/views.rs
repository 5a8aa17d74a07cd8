//! The HTML of the login pages and the account page. All text is escaped.
//!
//! The web chat's catalogues translate the texts and error messages. `server/web/test/language.test.js` finds them, if each is
//! a literal on one line.

use bytes::Bytes;
use hyper::{Response, StatusCode};
use maud::{DOCTYPE, Html, html};

use althing_admin::operations::Error;
use althing_engine::auth::devices::{DeviceList, DeviceState, ListedDevice};
use althing_engine::auth::policy::{Ability, allows};
use althing_proto::jid::BareJid;
use althing_proto::sasl::{DeviceId, Secret};
use althing_proto::time::Timestamp;

use super::Exchange;
use super::account::{LOGIN_PATH, LOGOUT_PATH, PATH, Session, named_user};
use super::sign_on::{LINK_PATH, Target};
use crate::router::{HOME, page, status_of};
use crate::syntax::url;
use crate::ui::{self, Tone};

pub(super) const STYLE_PATH: &str = "/account/account.css";
pub(super) const SCRIPT_PATH: &str = "/account/account.js";
/// The value of the parameter `done` after a revocation.
pub(super) const REVOKED: &str = "revoked";

impl Exchange {
    /// The translation of a text, or else the text itself.
    fn text<'a>(&self, english: &'a str) -> &'a str {
        self.language.translate(english)
    }

    /// The translation of a text with one placeholder.
    fn text_with(&self, english: &str, name: &str, value: Html) -> Html {
        self.language.fill_english(english, &[(name, value)])
    }

    /// As [`text_with`](Self::text_with), for a title or an attribute.
    fn label_with(&self, english: &str, name: &str, value: &str) -> String {
        self.text(english).replace(&format!("{{{name}}}"), value)
    }
}

fn logo() -> Html {
    html! { img.logo src={ (PATH) "/icon.svg" } alt=""; }
}

fn document(exchange: &Exchange, title: &str, next: Option<&str>, body: &Html) -> Html {
    let base = if exchange.is_console { HOME } else { PATH };
    html! {
        (DOCTYPE)
        html.account[!exchange.is_console] lang=(exchange.language.tag()) data-copied=(exchange.text("Copied"))
            data-no-response=(exchange.text("The server did not respond. The change may or may not have been applied.")) {
            head {
                meta charset="utf-8";
                meta name="viewport" content="width=device-width, initial-scale=1";
                @if let Some(next) = next { meta http-equiv="refresh" content={ "0; url=" (next) }; }
                title { (title) }
                link rel="icon" href={ (base) "/icon.svg" };
                link rel="stylesheet" href={ (base) "/style.css" };
                @if !exchange.is_console { link rel="stylesheet" href=(STYLE_PATH); }
                script src={ (base) "/script.js" } {}
                @if !exchange.is_console { script src=(SCRIPT_PATH) {} }
            }
            body { (body) }
        }
    }
}

/// A page with a single card.
fn dialog(exchange: &Exchange, title: &str, error: Option<&Error>, body: &Html) -> Response<Bytes> {
    let card = html! {
        main.bare tabindex="-1" {
            section.card {
                @if !exchange.is_console { (logo()) }
                h1 { (title) }
                @if let Some(error) = error { (ui::notice(Tone::Bad, exchange.text(&error.detail))) }
                (body)
            }
        }
    };
    page(error.map_or(StatusCode::OK, status_of), document(exchange, title, None, &card))
}

pub(super) fn failure(exchange: &Exchange, error: &Error) -> Response<Bytes> {
    dialog(
        exchange,
        exchange.text("That did not work"),
        Some(error),
        &html! { a href=(exchange.back) { (exchange.text("Go back")) } },
    )
}

/// Leads to `path` by a new navigation, unlike a redirect.
pub(super) fn forward(exchange: &Exchange, path: &str) -> Response<Bytes> {
    let body = html! { main.bare { a href=(path) { (exchange.text("Continue")) } } };
    page(StatusCode::OK, document(exchange, exchange.text("Logging in"), Some(path), &body))
}

pub(super) fn trial_done(exchange: &Exchange) -> Response<Bytes> {
    dialog(
        exchange,
        exchange.text("Check complete"),
        None,
        &html! { p { (exchange.text("The result is in your terminal. You can close this tab.")) } },
    )
}

fn password_field(exchange: &Exchange) -> Html {
    html! { label { (exchange.text("Password")) input name="password" type="password" required autocomplete="current-password"; } }
}

fn hidden(name: &str, value: &str) -> Html {
    html! { input type="hidden" name=(name) value=(value); }
}

fn notice(exchange: &Exchange) -> Html {
    html! { @if exchange.fields.get("done") == REVOKED { (ui::notice(Tone::Good, exchange.text("Access was revoked."))) } }
}

pub(super) fn link(
    exchange: &Exchange,
    user: &BareJid,
    token: &str,
    error: Option<&Error>,
) -> Response<Bytes> {
    let form = html! {
        p { (exchange.text_with("The account {user} already exists. Enter its chat password once to use it with single sign-on.", "user", html! { strong { (user) } })) }
        form method="post" action={ (exchange.prefix()) (LINK_PATH) } {
            (hidden("token", token)) (password_field(exchange))
            button type="submit" { (exchange.text("Link account")) }
        }
        p.muted { (exchange.text("If this is not your account, or you have forgotten the password, ask your administrator.")) }
    };
    dialog(exchange, exchange.text("Link your account"), error, &form)
}

pub(super) fn login(exchange: &Exchange, error: Option<&Error>) -> Response<Bytes> {
    let domain =
        named_user(exchange).map_or_else(|| exchange.domain.clone(), |user| user.domain().to_string());
    let action = match exchange.fields.get("domain") {
        "" => LOGIN_PATH.to_owned(),
        _ => url(LOGIN_PATH, &[("domain", &domain)]),
    };
    let form = html! {
        (notice(exchange))
        @if exchange.node.config().oidc(&domain).is_some() {
            p { a.button href=(Target::Account.login_url(&domain)) { (exchange.text("Log in with single sign-on")) } }
        }
        form method="post" action=(action) {
            label { (exchange.text("User name")) input name="user" value=(exchange.fields.get("user")) required autocomplete="username"
                autocapitalize="none" spellcheck="false"; }
            (password_field(exchange))
            button type="submit" { (exchange.text("Log in")) }
        }
    };
    dialog(exchange, &exchange.label_with("Your account on {domain}", "domain", &domain), error, &form)
}

pub(super) fn account(exchange: &Exchange, session: &Session, list: &DeviceList) -> Response<Bytes> {
    let config = exchange.node.config();
    let token = hidden("token", &session.token);
    let devices = html! {
        @for listed in &list.devices { (device(exchange, listed, &token)) }
        @if list.devices.is_empty() { p.muted { (exchange.text("No device has a saved login.")) } }
        @if list.unanswered > 0 { (ui::notice(Tone::Warning, exchange.text("This list may be incomplete. Reload it in a moment."))) }
        @if !list.other_resources.is_empty() {
            p { (exchange.text("Also connected, without a saved login:")) }
            ul { @for resource in &list.other_resources { li { bdi { (resource) } } } }
        }
        details {
            summary { (exchange.text("Revoke all devices")) }
            p { (exchange.text("This ends all saved logins and device passwords, and logs you out here.")) " "
                (exchange.text("An app that has your account's own password keeps its access until that password changes.")) }
            form method="post" action="/account/revoke" {
                (token) (hidden("device", "all"))
                button.danger type="submit" { (exchange.text("Revoke all")) }
            }
        }
    };

    let new_password = html! {
        p { (exchange.text("Chat apps cannot use single sign-on, so each device gets its own password.")) }
        @if session.is_fresh(exchange.node.now()) {
            form method="post" action="/account/passwords" {
                (token)
                label { (exchange.text("Device name")) input name="name" required maxlength="60" placeholder=(exchange.text("Work phone")) autocomplete="off"; }
                button type="submit" { (exchange.text("Create password")) }
            }
        } @else {
            p { a href=(Target::Account.login_url(session.user.domain().as_str())) { (exchange.text("Log in with single sign-on to create one.")) } }
        }
    };

    let data = html! {
        p { (exchange.text("Download your profile, contacts, messages and the list of your files as an XML file.")) }
        // The script leaves a `bare` form to the browser, which saves the response.
        form.bare method="post" action="/account/export" { (token) button.quiet type="submit" { (exchange.text("Download my data")) } }
    };

    let body = html! {
        main.own {
            p.brand { (logo()) (exchange.label_with("Chat on {domain}", "domain", session.user.domain().as_str())) }
            div.title {
                h1 { (session.user) }
                form.actions id="logout" method="post" action=(LOGOUT_PATH) {
                    (token)
                    button.quiet type="submit" { (exchange.text("Log out")) }
                    @if config.web.chat { a href="/chat/" { (exchange.text("Open the chat")) } }
                }
            }
            (notice(exchange))
            (ui::card(exchange.text("Devices"), devices))
            @if allows(&exchange.node, &session.user, Ability::SingleSignOn) { (ui::card(exchange.text("Connect an app"), new_password)) }
            (ui::card(exchange.text("Your data"), data))
            (unsent_messages_dialog(exchange))
        }
    };
    page(StatusCode::OK, document(exchange, exchange.text("Your account"), None, &body))
}

/// The script opens it before a logout that would delete messages of the web chat.
fn unsent_messages_dialog(exchange: &Exchange) -> Html {
    html! {
        dialog id="unsent" aria-labelledby="unsent-title" {
            article.card {
                h2 id="unsent-title" { (exchange.text("Unsent messages")) }
                p { (exchange.text("Some messages have not been sent. Logging out deletes them.")) }
                div.actions {
                    button.quiet.cancel type="button" { (exchange.text("Cancel")) }
                    button.danger type="submit" form="logout" { (exchange.text("Log out anyway")) }
                }
            }
        }
    }
}

fn device(exchange: &Exchange, device: &ListedDevice, token: &Html) -> Html {
    let name =
        device.device.as_deref().or(device.software.as_deref()).unwrap_or(exchange.text("Unnamed device"));
    let time = |text: &Option<String>| text.as_deref().and_then(Timestamp::from_xep0082).map(ui::time);
    html! {
        form.device method="post" action="/account/revoke" {
            div {
                strong { bdi { (name) } } " "
                @if device.state == DeviceState::Connected { (ui::badge(Tone::Good, exchange.text("connected"))) }
                small.muted {
                    @if DeviceId::parse(&device.id).is_some_and(DeviceId::is_password) { (exchange.text("Device password")) " · " }
                    @if let Some(software) = device.software.as_deref().filter(|it| *it != name) { bdi { (software) } " · " }
                    @if let Some(time) = time(&device.first_login) { (exchange.text_with("Added {time}", "time", time)) }
                }
                @if let Some(time) = time(&device.last_login) { small.muted { (exchange.text_with("Last login {time}", "time", time)) } }
            }
            (token) (hidden("device", &device.id))
            button.quiet.danger type="submit" aria-label=(exchange.label_with("Revoke {name}", "name", name)) { (exchange.text("Revoke")) }
        }
    }
}

pub(super) fn device_password(exchange: &Exchange, user: &BareJid, password: &Secret) -> Response<Bytes> {
    let copy = html! { button.quiet.copy type="button" { (exchange.text("Copy")) } };
    let body = html! {
        p { (exchange.text("Enter these in your chat app. The password is shown only once.")) }
        h2 { (exchange.text("Address")) }
        p.secret { code { (user) } (copy) }
        h2 { (exchange.text("Password")) }
        p.secret { code id="device-password" { (password.expose()) } (copy) }
        a href=(PATH) { (exchange.text("Done")) }
    };
    dialog(exchange, exchange.text("Your device password"), None, &body)
}
