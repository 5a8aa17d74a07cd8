//! PURE. The HTML of an invitation (XEP-0401 §5.2) and of a link that resets a password. Its readers may never have heard of XMPP.

use maud::{DOCTYPE, Html, html};
use qrcode::QrCode;
use qrcode::render::svg;
use serde::{Deserialize, Serialize};
use time::OffsetDateTime;

use althing_base::rules::passwords::MIN_PASSWORD_CHARS;
use althing_proto::jid::BareJid;
use althing_proto::time::Timestamp;
use althing_storage::{Invitation, InvitationPurpose, ResetLink};

use super::language::Language;
use super::offer::Offer;
use super::texts::Text;
use super::{Links, Token};
use crate::mode::Mode;

/// The style of all pages.
pub(super) const STYLE: &str = include_str!("page.css");

/// Maximum number of characters of a display name, as in the web chat.
pub(super) const MAX_NAME_CHARS: usize = 100;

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
    pub(super) fn is_phone(self) -> bool {
        matches!(self, Platform::Android | Platform::Ios)
    }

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
    /// Names it and its devices.
    caption: Text,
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
        caption: Text::ForAndroid,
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
        caption: Text::ForApple,
        platforms: &[Platform::Ios, Platform::Mac],
        sources: &[
            Source { name: "App Store", url: "https://apps.apple.com/app/id317711500" },
            Source { name: "monal-im.org", url: "https://monal-im.org/" },
        ],
    },
    App {
        name: "Gajim",
        caption: Text::ForDesktop,
        platforms: &[Platform::Desktop],
        sources: &[Source { name: "gajim.org", url: "https://gajim.org/download/" }],
    },
];

/// The parts that all pages share, for one visitor.
#[derive(Clone, Copy)]
pub(super) struct Frame<'a> {
    pub(super) language: Language,
    /// The name of the server: the domain that the page is about, if it is known.
    pub(super) server: Option<&'a str>,
    pub(super) has_web_chat: bool,
    /// The mode of the domain, which decides whether apps or the web chat come first.
    pub(super) mode: Mode,
}

/// The values that the registration form keeps when it is refused.
#[derive(Serialize, Deserialize)]
pub(super) struct Entered {
    pub(super) user_name: String,
    pub(super) display_name: Option<String>,
    pub(super) is_remembered: bool,
}

/// Why the visitor gets no form.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub(super) enum Notice {
    Unknown,
    Expired,
    Used,
    Unavailable,
    BadRequest,
    /// The link does not accept the request's method.
    NoForm,
}

impl Frame<'_> {
    /// The page that explains why the visitor gets no form, and what to do.
    pub(super) fn notice(self, notice: Notice) -> Html {
        let (title, advice) = match notice {
            Notice::Unknown => (Text::Unknown, Text::UnknownAdvice),
            Notice::Expired => (Text::Expired, Text::ExpiredAdvice),
            Notice::Used => (Text::Used, Text::UsedAdvice),
            Notice::Unavailable => (Text::Unavailable, Text::UnavailableAdvice),
            Notice::BadRequest | Notice::NoForm => (Text::BadRequest, Text::BadRequestAdvice),
        };
        self.document(&self.text(title), &self.text(advice), &self.web_chat_offer("/chat/"))
    }

    /// The page after the form has created an account that is disabled.
    pub(super) fn awaits_approval(self, user: &BareJid) -> Html {
        let content = html! {
            section {
                h2 { (self.text(Text::YourAddress)) }
                p class="address" { (user.as_str()) }
                p { (self.text(Text::WriteDown)) }
            }
        };
        self.document(&self.text(Text::AwaitsApproval), &self.text(Text::LogInAfterApproval), &content)
    }

    /// The page after the form has created the account.
    pub(super) fn account_created(self, platform: Platform, user: &BareJid, device_id: Option<&str>) -> Html {
        let web_chat = self.web_chat_offer(&login_link(user, device_id));
        let content = html! {
            @if self.leads_with_web_chat() { (web_chat) }
            (self.install_step(platform))
            section {
                h2 { span class="step" { "2" } (self.text(Text::LogIn)) }
                p { (self.text(Text::UseExistingAccount)) }
                p class="address" { (user.as_str()) }
            }
            @if !self.leads_with_web_chat() { (web_chat) }
        };
        self.document(&self.text(Text::AccountReady), &self.text(Text::WriteDown), &content)
    }

    /// The page after the form has set the password.
    pub(super) fn password_set(self, user: &BareJid, device_id: Option<&str>) -> Html {
        let content = html! {
            (self.web_chat_offer(&login_link(user, device_id)))
            section {
                h2 { (self.text(Text::YourAddress)) }
                p class="address" { (user.as_str()) }
            }
        };
        self.document(&self.text(Text::PasswordChanged), &self.text(Text::EnterNewPassword), &content)
    }

    fn install_step(self, platform: Platform) -> Html {
        let (own, others): (Vec<&App>, Vec<&App>) =
            APPS.iter().partition(|app| app.platforms.contains(&platform));
        let list = html! { a href="https://xmpp.org/software/" { (self.text(Text::XmppApp)) } };
        html! {
            section {
                h2 { span class="step" { "1" } (self.text(Text::InstallApp)) }
                @for app in own { (self.offer(app)) }
                @if self.mode == Mode::Team { p class="hint" { (self.text(Text::TurnOffEncryption)) } }
                details {
                    summary { (self.text(Text::OtherDevices)) }
                    @for app in others { (self.offer(app)) }
                    p class="hint" { (self.text_with(Text::OtherApps, "link", list)) }
                }
            }
        }
    }

    fn offer(self, app: &App) -> Html {
        html! {
            div class="app" {
                p { (self.text_about(app.caption, "app", app.name)) }
                div class="sources" {
                    @for source in app.sources { a class="button" href=(source.url) { (source.name) } }
                }
            }
        }
    }

    fn leads_with_web_chat(self) -> bool {
        self.has_web_chat && self.mode == Mode::Team
    }

    /// Links to the web chat, if it is on.
    fn web_chat_offer(self, link: &str) -> Html {
        let (class, limits) = match self.mode {
            Mode::Private => ("button", Text::BrowserCannotDecrypt),
            Mode::Team => ("button main", Text::AppsMakeCalls),
        };
        html! {
            @if self.has_web_chat {
                section {
                    a class=(class) href=(link) { (self.text(Text::ChatInBrowser)) }
                    p class="hint" { (self.text(limits)) }
                }
            }
        }
    }

    fn text(self, text: Text) -> Html {
        self.language.fill(text, &[])
    }

    /// A text with one placeholder.
    fn text_with(self, text: Text, name: &str, value: Html) -> Html {
        self.language.fill(text, &[(name, value)])
    }

    /// A text whose placeholder is a name or an address in bold.
    fn text_about(self, text: Text, name: &str, value: &str) -> Html {
        self.text_with(text, name, html! { b { (value) } })
    }

    fn problem(self, problem: Text) -> Html {
        html! {
            p class="problem" role="alert" { (self.text_with(problem, "count", html! { (MIN_PASSWORD_CHARS) })) }
        }
    }

    fn password_fields(self, is_remembered: bool) -> Html {
        html! {
            label for="password" { (self.text(Text::Password)) }
            input id="password" name="password" type="password" required minlength=(MIN_PASSWORD_CHARS)
                autocomplete="new-password";
            p class="hint" { (self.text_with(Text::PasswordHint, "count", html! { (MIN_PASSWORD_CHARS) })) }
            label for="repeated" { (self.text(Text::RepeatPassword)) }
            input id="repeated" name="repeated" type="password" required autocomplete="new-password";
            @if self.has_web_chat {
                label class="check" {
                    input name="remember" type="checkbox" checked[is_remembered];
                    (self.text(Text::StayLoggedIn))
                }
            }
        }
    }

    /// Offers a client's link beside a form.
    fn app_hint(self, uri: &str) -> Html {
        self.text_with(Text::IfAppAccepts, "link", html! { a href=(uri) { (self.text(Text::OpenThisLink)) } })
    }

    /// Says until when the link works.
    fn footer(self, text: Text, expires: Timestamp) -> Html {
        let nanos = i128::from(expires.as_millis()) * 1_000_000;
        let Ok(at) = OffsetDateTime::from_unix_timestamp_nanos(nanos) else { return html! {} };
        let mut months = Text::Months.translation(self.language).split(' ');
        let month = months.nth(usize::from(u8::from(at.month())) - 1).unwrap_or_default();
        let values = [
            ("day", html! { (at.day()) }),
            ("month", html! { (month) }),
            ("year", html! { (at.year()) }),
            ("time", html! { (format!("{:02}:{:02}", at.hour(), at.minute())) }),
        ];
        html! { footer { (self.language.fill(text, &values)) } }
    }

    /// `title` has no elements.
    fn document(self, title: &Html, lead: &Html, content: &Html) -> Html {
        html! {
            (DOCTYPE)
            html lang=(self.language.tag()) {
                head {
                    meta charset="utf-8";
                    meta name="viewport" content="width=device-width, initial-scale=1";
                    title { (title) @if let Some(server) = self.server { " · " (server) } }
                    // Without an icon, browsers request one.
                    link rel="icon" href="data:,";
                    style { (Html::from_already_escaped_const(STYLE)) }
                }
                body {
                    main {
                        header {
                            div class="logo" aria-hidden="true" { i {} i {} i {} }
                            @if let Some(server) = self.server { p class="server" { (server) } }
                            h1 { (title) }
                            p { (lead) }
                        }
                        (content)
                    }
                }
            }
        }
    }
}

/// An open invitation, for one visitor.
pub(super) struct LandingPage<'a> {
    pub(super) frame: Frame<'a>,
    pub(super) invitation: &'a Invitation,
    pub(super) offer: &'a Offer,
    /// The token, if a user who already has an account can accept the invitation.
    pub(super) acceptable_token: Option<&'a Token>,
    /// Whether the link serves several people.
    pub(super) is_shared: bool,
    pub(super) links: &'a Links,
    pub(super) platform: Platform,
    /// See [`form`](super::form).
    pub(super) form_id: &'a str,
}

impl LandingPage<'_> {
    /// The page that the link opens.
    pub(super) fn page(&self) -> Html {
        let Invitation { purpose, domain, user, contact, expires, .. } = self.invitation;
        let frame = self.frame;
        let inviter = self.invitation.inviter();
        let title = match inviter.and_then(|inviter| inviter.node()) {
            Some(name) => frame.text_with(Text::InvitedBy, "name", html! { (name.as_str()) }),
            None => frame.text(Text::Invited),
        };

        let is_phone = self.platform.is_phone();
        let lead = html! {
            @if *purpose == InvitationPurpose::Contact {
                (frame.text_about(Text::AddContact, "contact", inviter.unwrap_or(domain).as_str()))
            } @else {
                @if let Some(user) = user {
                    (frame.text_about(Text::AccountWaits, "user", user.as_str()))
                } @else {
                    (frame.text_about(Text::GetAccount, "domain", domain.as_str()))
                }
                @if let Some(contact) = contact {
                    " " (frame.text_about(Text::FirstContact, "contact", contact.as_str()))
                }
                (self.names(Text::JoinsGroups, &self.offer.group_names()))
                (self.names(Text::JoinsRooms, &self.offer.room_titles()))
                (self.existing_account_offer())
            }
        };

        let is_for_contact = *purpose == InvitationPurpose::Contact;
        let scan = html! {
            @if let Some(code) = self.links.page.as_deref().filter(|_| !is_phone).and_then(qr_code) {
                section class="scan" {
                    div class="code" role="img" aria-label=(frame.text(Text::QrCode)) { (code) }
                    div {
                        h2 { (frame.text(Text::ContinueOnPhone)) }
                        p { (frame.text(Text::ScanCode)) }
                    }
                }
            }
        };
        let chat_with_inviter = html! {
            @if let Some(inviter) = inviter.filter(|_| is_for_contact) {
                (frame.web_chat_offer(&self.contact_link(inviter)))
            }
        };

        let content = html! {
            @if frame.leads_with_web_chat() && is_for_contact {
                (chat_with_inviter) (scan) (frame.install_step(self.platform)) (self.accept_step())
            } @else if frame.leads_with_web_chat() {
                (scan) (self.sign_up_step())
            } @else if self.platform == Platform::Desktop && !is_for_contact {
                // Gajim and Dino have no XEP-0445, so the link would do nothing there.
                (scan) (self.sign_up_step())
            } @else {
                (scan) (frame.install_step(self.platform)) (self.accept_step()) (chat_with_inviter)
            }
            (frame.footer(if self.is_shared { Text::SharedUntil } else { Text::WorksUntil }, *expires))
        };
        frame.document(&title, &lead, &content)
    }

    /// A line with the names of the groups or rooms, if there are any.
    fn names(&self, text: Text, names: &[&str]) -> Html {
        let list = html! {
            @for (index, name) in names.iter().enumerate() {
                @if index > 0 { ", " }
                b { bdi { (name) } }
            }
        };
        let line = self.frame.text_with(text, "names", list);
        html! { @if !names.is_empty() { span class="line" { (line) } } }
    }

    /// It precedes the form, so that a user does not create a second account.
    fn existing_account_offer(&self) -> Html {
        let frame = self.frame;
        let Some(token) = self.acceptable_token else { return html! {} };
        html! {
            span class="line hint" {
                (frame.text(Text::HaveAccount)) " "
                @if frame.has_web_chat {
                    a href=(format!("/chat/#invite={}", token.expose())) { (frame.text(Text::LogInAndAccept)) }
                } @else {
                    (frame.text(Text::AcceptInApp))
                }
            }
        }
    }

    /// The link that opens the chat with `inviter`, and offers to accept the invitation.
    fn contact_link(&self, inviter: &BareJid) -> String {
        let link = chat_link("with", inviter);
        match self.acceptable_token {
            Some(token) => format!("{link}&invite={}", token.expose()),
            None => link,
        }
    }

    /// The form alone, with the submitted values and what is wrong.
    pub(super) fn form_again(&self, entered: &Entered, problem: Text) -> Html {
        self.form_below(entered, &self.frame.problem(problem))
    }

    /// The form after a plug-in has refused the registration, with its reason.
    pub(super) fn form_after_veto(&self, entered: &Entered, reason: Option<&str>) -> Html {
        self.form_below(
            entered,
            &html! { @if let Some(reason) = reason { p class="problem" role="alert" { (reason) } } },
        )
    }

    fn form_below(&self, entered: &Entered, problem: &Html) -> Html {
        let frame = self.frame;
        let lead = frame.text_about(Text::NotCreated, "domain", self.invitation.domain.as_str());
        let content = html! { section { (problem) (self.form(entered)) } };
        frame.document(&frame.text(Text::TryAgain), &lead, &content)
    }

    fn accept_step(&self) -> Html {
        let frame = self.frame;
        let sign_up = if frame.has_web_chat { Text::SignUpForBrowser } else { Text::SignUpHere };
        html! {
            section {
                h2 { span class="step" { "2" } (frame.text(Text::ComeBack)) }
                a class="button main" href=(self.links.uri) { (frame.text(Text::OpenInApp)) }
                @if self.invitation.purpose == InvitationPurpose::Contact {
                    p class="hint" { (frame.text(Text::AddByHand)) }
                } @else {
                    details {
                        summary { (frame.text(sign_up)) }
                        @if frame.has_web_chat { p class="hint" { (frame.text(Text::BrowserCannotDecrypt)) } }
                        (self.empty_form())
                    }
                }
            }
        }
    }

    /// The page that follows the form recommends a client.
    fn sign_up_step(&self) -> Html {
        let frame = self.frame;
        let next = if frame.leads_with_web_chat() { Text::BrowserComesNext } else { Text::AppComesNext };
        html! {
            section {
                h2 { (frame.text(Text::CreateYourAccount)) }
                (self.empty_form())
                p class="hint" { (frame.text(next)) " " (frame.app_hint(&self.links.uri)) }
            }
        }
    }

    /// Unlike a computer, a phone is rarely shared, so it stays logged in by default.
    fn empty_form(&self) -> Html {
        self.form(&Entered {
            user_name: String::new(),
            display_name: None,
            is_remembered: self.platform.is_phone(),
        })
    }

    fn form(&self, entered: &Entered) -> Html {
        let frame = self.frame;
        let domain = html! { (self.invitation.domain.as_str()) };
        let prescribed = self.invitation.user.as_ref().and_then(|user| user.node()).map(|name| name.as_str());
        html! {
            form method="post" {
                input type="hidden" name="form" value=(self.form_id);
                input type="hidden" name="domain" value=(self.invitation.domain.as_str());
                label for="name" { (frame.text(Text::YourName)) }
                input id="name" name="name" value=[entered.display_name.as_deref()] maxlength=(MAX_NAME_CHARS)
                    autocomplete="name" dir="auto";
                label for="username" { (frame.text(Text::UserName)) }
                input id="username" name="username" value=(prescribed.unwrap_or(&entered.user_name))
                    readonly[prescribed.is_some()] required
                    autocomplete="username" autocapitalize="none" spellcheck="false";
                p class="hint" { (frame.text_with(Text::AddressHint, "domain", domain)) }
                (frame.password_fields(entered.is_remembered))
                button class="button main" { (frame.text(Text::CreateAccount)) }
            }
        }
    }
}

/// An open link that resets a password, for one visitor.
pub(super) struct ResetPage<'a> {
    pub(super) frame: Frame<'a>,
    pub(super) link: &'a ResetLink,
    /// The `xmpp:` URI, if clients can use it.
    pub(super) uri: Option<&'a str>,
    /// See [`form`](super::form).
    pub(super) form_id: &'a str,
}

impl ResetPage<'_> {
    /// The form, with what was wrong with the last attempt.
    pub(super) fn form(&self, problem: Option<Text>, is_remembered: bool) -> Html {
        let frame = self.frame;
        let content = html! {
            section {
                @if let Some(problem) = problem { (frame.problem(problem)) }
                form method="post" {
                    input type="hidden" name="form" value=(self.form_id);
                    input type="hidden" name="account" value=(self.link.user.as_str());
                    // A password manager stores the new password under this name.
                    label for="username" { (frame.text(Text::YourAddress)) }
                    input id="username" value=(self.link.user.as_str()) readonly autocomplete="username";
                    (frame.password_fields(is_remembered))
                    button class="button main" { (frame.text(Text::SetPassword)) }
                }
                @if let Some(uri) = self.uri { p class="hint" { (frame.app_hint(uri)) } }
            }
            (frame.footer(Text::WorksUntil, self.link.expires))
        };
        frame.document(&frame.text(Text::ChoosePassword), &frame.text(Text::DevicesLogOut), &content)
    }
}

/// A link to the web chat. `parameter` tells the chat whose address this is.
fn chat_link(parameter: &str, address: &BareJid) -> String {
    let address: String = form_urlencoded::byte_serialize(address.as_str().as_bytes()).collect();
    format!("/chat/#{parameter}={address}")
}

/// The link with which `user` enters the web chat. It completes the cookie of a login with the id of its device.
fn login_link(user: &BareJid, device_id: Option<&str>) -> String {
    let link = chat_link("user", user);
    match device_id {
        Some(id) => format!("{link}&device={id}"),
        None => link,
    }
}

/// The QR code of `text` as SVG. `None` if the text is too long for one.
pub fn qr_code(text: &str) -> Option<Html> {
    let image = QrCode::new(text).ok()?.render::<svg::Color<'_>>().module_dimensions(1, 1).build();
    // HTML has no XML declaration.
    Some(Html::from_already_escaped(image.get(image.find("<svg")?..)?.to_owned()))
}
