//! PURE. The HTML of an invitation (XEP-0401 §5.2). Its readers may never have heard of XMPP.

use maud::{DOCTYPE, Markup, PreEscaped, html};
use qrcode::QrCode;
use qrcode::render::svg;
use time::OffsetDateTime;

use althing_proto::jid::BareJid;
use althing_proto::time::Timestamp;
use althing_storage::{Invitation, InvitationPurpose};

use super::Links;

/// The style of all pages.
pub(super) const STYLE: &str = include_str!("page.css");

/// Minimum number of characters of a password in the form.
pub(super) const MIN_PASSWORD_CHARS: usize = 8;

/// The kind of device of a visitor.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Platform {
    Android,
    Ios,
    /// Also an iPad, whose browser claims to run on a Mac.
    Mac,
    Desktop,
}

impl Platform {
    /// Guesses the platform from the header `User-Agent`. The page lists the clients of the others too.
    pub(super) fn of(agent: &str) -> Self {
        if agent.contains("Android") {
            Platform::Android
        } else if agent.contains("iPhone") || agent.contains("iPad") {
            Platform::Ios
        } else if agent.contains("Macintosh") {
            Platform::Mac
        } else {
            Platform::Desktop
        }
    }
}

/// A recommended client.
struct App {
    name: &'static str,
    devices: &'static str,
    platforms: &'static [Platform],
    sources: &'static [Source],
}

/// A place from which a client is installed.
struct Source {
    name: &'static str,
    url: &'static str,
}

const APPS: &[App] = &[
    App {
        name: "Conversations",
        devices: "Android",
        platforms: &[Platform::Android],
        sources: &[
            Source {
                name: "Google Play",
                url: "https://play.google.com/store/apps/details?id=eu.siacs.conversations",
            },
            Source { name: "F-Droid", url: "https://f-droid.org/packages/eu.siacs.conversations/" },
        ],
    },
    App {
        name: "Monal",
        devices: "iPhone, iPad and Mac",
        platforms: &[Platform::Ios, Platform::Mac],
        sources: &[
            Source { name: "App Store", url: "https://apps.apple.com/app/id317711500" },
            Source { name: "Website", url: "https://monal-im.org/" },
        ],
    },
    App {
        name: "Gajim",
        devices: "Windows and Linux",
        platforms: &[Platform::Desktop],
        sources: &[Source { name: "Download", url: "https://gajim.org/download/" }],
    },
];

/// An open invitation, for one visitor.
pub(super) struct LandingPage<'a> {
    pub(super) invitation: &'a Invitation,
    pub(super) links: &'a Links,
    pub(super) platform: Platform,
}

/// A form that the visitor has to correct.
pub(super) struct Correction<'a> {
    /// The submitted user name.
    pub(super) name: &'a str,
    /// The problem, in lower case.
    pub(super) problem: &'a str,
}

impl LandingPage<'_> {
    /// The page that the link opens.
    pub(super) fn page(&self) -> Markup {
        let Invitation { purpose, domain, user, expires, .. } = self.invitation;
        let inviter = self.invitation.inviter();
        let title = match inviter.and_then(|inviter| inviter.node()) {
            Some(name) => format!("{} invites you to chat", name.as_str()),
            None => "You are invited to chat".to_owned(),
        };
        let is_phone = matches!(self.platform, Platform::Android | Platform::Ios);
        let lead = html! {
            @if *purpose == InvitationPurpose::Contact {
                "Add " b { (inviter.unwrap_or(domain).as_str()) } " to your contacts. You need an XMPP account, on any server."
            } @else {
                @if let Some(user) = user {
                    "The account " b { (user.as_str()) } " is waiting for you"
                } @else {
                    "Get your own account on " b { (domain.as_str()) }
                }
                @if let Some(contact) = &self.invitation.contact {
                    ", with " b { (contact.as_str()) } " as your first contact"
                }
                "."
            }
        };
        let content = html! {
            @if let Some(code) = self.links.page.as_deref().filter(|_| !is_phone).and_then(qr_code) {
                section class="scan" {
                    div class="code" role="img" aria-label="QR code of this page" { (code) }
                    div {
                        h2 { "Continue on your phone" }
                        p { "Scan this code with its camera, or follow the steps below on this device." }
                    }
                }
            }
            // Gajim and Dino have no XEP-0445, so the link would do nothing there.
            @if self.platform == Platform::Desktop && *purpose != InvitationPurpose::Contact {
                (self.sign_up_step())
            } @else {
                (self.install_step())
                (self.accept_step())
            }
            footer { "This link works once, until " (date(*expires)) "." }
        };
        document(&title, &lead, &content)
    }

    /// The form alone, with what is wrong.
    pub(super) fn form_again(&self, correction: &Correction<'_>) -> Markup {
        let lead = html! { "Your account on " b { (self.invitation.domain.as_str()) } " was not created." };
        let content = html! {
            section {
                p class="problem" role="alert" { (correction.problem) "." }
                (self.form(correction.name))
            }
        };
        document("Please try again", &lead, &content)
    }

    /// The page after the form has created the account.
    pub(super) fn account_created(&self, user: &BareJid) -> Markup {
        let lead = html! { "Write down your address and your password." };
        let content = html! {
            (self.install_step())
            section {
                h2 { span class="step" { "2" } "Log in" }
                p { "In the app, choose to use an existing account. Enter your password and this address:" }
                p class="address" { (user.as_str()) }
            }
        };
        document("Your account is ready", &lead, &content)
    }

    fn accept_step(&self) -> Markup {
        html! {
            section {
                h2 { span class="step" { "2" } "Come back and accept" }
                a class="button main" href=(self.links.uri) { "Open in the app" }
                @if self.invitation.purpose == InvitationPurpose::Contact {
                    p class="hint" { "If nothing happens, add the address above in your app." }
                } @else {
                    details {
                        summary { "Nothing happens? Sign up here" }
                        (self.form(""))
                    }
                }
            }
        }
    }

    /// The page that follows the form recommends a client.
    fn sign_up_step(&self) -> Markup {
        html! {
            section {
                h2 { "Create your account" }
                (self.form(""))
                p class="hint" {
                    "The next page helps you to install an app. If yours accepts invitations, "
                    a href=(self.links.uri) { "open this one in the app" } " instead."
                }
            }
        }
    }

    fn install_step(&self) -> Markup {
        let (own, others): (Vec<&App>, Vec<&App>) =
            APPS.iter().partition(|app| app.platforms.contains(&self.platform));
        html! {
            section {
                h2 { span class="step" { "1" } "Install a chat app" }
                @for app in own { (offer(app)) }
                details {
                    summary { "Apps for other devices" }
                    @for app in others { (offer(app)) }
                    p class="hint" { "Any other " a href="https://xmpp.org/software/" { "XMPP app" } " works too." }
                }
            }
        }
    }

    fn form(&self, typed: &str) -> Markup {
        let prescribed = self.invitation.user.as_ref().and_then(|user| user.node()).map(|name| name.as_str());
        html! {
            form method="post" {
                label for="username" { "User name" }
                input id="username" name="username" value=(prescribed.unwrap_or(typed)) readonly[prescribed.is_some()]
                    required autocomplete="username" autocapitalize="none" spellcheck="false";
                p class="hint" { "Your address is this name with @" (self.invitation.domain.as_str()) "." }
                label for="password" { "Password" }
                input id="password" name="password" type="password" required minlength=(MIN_PASSWORD_CHARS)
                    autocomplete="new-password";
                p class="hint" { "At least " (MIN_PASSWORD_CHARS) " characters." }
                label for="repeated" { "Repeat the password" }
                input id="repeated" name="repeated" type="password" required autocomplete="new-password";
                button class="button main" { "Create account" }
            }
        }
    }
}

/// Why the visitor gets no invitation.
#[derive(Debug, Clone, Copy)]
pub(super) enum Notice {
    Unknown,
    Expired,
    Used,
    Unavailable,
    BadRequest,
}

/// The page that explains why the visitor gets no invitation, and what to do.
pub(super) fn notice(notice: Notice) -> Markup {
    let (title, text) = match notice {
        Notice::Unknown => (
            "This invitation is not valid",
            "Check that the link is complete. If it is, ask the person who invited you for a new one.",
        ),
        Notice::Expired => ("This invitation has expired", "Ask the person who invited you for a new one."),
        Notice::Used => (
            "This invitation was already used",
            "If that was you, open your chat app and log in. If not, ask the person who invited you for a new one.",
        ),
        Notice::Unavailable => {
            ("The server cannot answer now", "Please open the link again in a few minutes.")
        }
        Notice::BadRequest => ("The server cannot read this request", "Please open the link again."),
    };
    document(title, &html! { (text) }, &html! {})
}

fn document(title: &str, lead: &Markup, content: &Markup) -> Markup {
    html! {
        (DOCTYPE)
        html lang="en" {
            head {
                meta charset="utf-8";
                meta name="viewport" content="width=device-width, initial-scale=1";
                title { (title) }
                // Without an icon, browsers request one.
                link rel="icon" href="data:,";
                style { (PreEscaped(STYLE)) }
            }
            body {
                main {
                    header {
                        div class="logo" aria-hidden="true" { i {} i {} i {} }
                        h1 { (title) }
                        p { (lead) }
                    }
                    (content)
                }
            }
        }
    }
}

fn offer(app: &App) -> Markup {
    html! {
        div class="app" {
            p { b { (app.name) } " for " (app.devices) }
            div class="sources" {
                @for source in app.sources { a class="button" href=(source.url) { (source.name) } }
            }
        }
    }
}

/// The QR code of `text` as SVG. `None` if the text is too long for one.
fn qr_code(text: &str) -> Option<Markup> {
    let image = QrCode::new(text).ok()?.render::<svg::Color<'_>>().module_dimensions(1, 1).build();
    // HTML has no XML declaration.
    Some(PreEscaped(image.get(image.find("<svg")?..)?.to_owned()))
}

/// A time such as `2 January 2027, 09:30 UTC`.
fn date(time: Timestamp) -> String {
    match OffsetDateTime::from_unix_timestamp_nanos(i128::from(time.as_millis()) * 1_000_000) {
        Ok(at) => {
            format!("{} {} {}, {:02}:{:02} UTC", at.day(), at.month(), at.year(), at.hour(), at.minute())
        }
        Err(_) => time.to_xep0082(),
    }
}
