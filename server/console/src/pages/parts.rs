//! The parts that the pages on users, rooms and integrations share.

use std::collections::HashMap;

use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::time::{Instant, timeout_at};

pub(super) use althing_admin::control::copies::size;
use althing_admin::operations::ErrorKind;
use althing_admin::operations::users::display_names;
use althing_admin::operations::values::Time;
use althing_modules::invitations::qr_code;
use althing_proto::jid::{self, BareJid, Jid};
use althing_proto::time::Timestamp;

use crate::prelude::*;
use crate::visit::READ_TIMEOUT;

/// Number of names that are read between two checks of the deadline.
const NAMES_PER_READ: usize = 100;

/// The hidden field of a form that was sent from a report's page, with the report's id.
pub(super) const REPORT: &str = "report";

/// The account at `address`, if it is one of this server that the visitor may see.
pub(super) fn visible_account(visit: &Visit, address: &str) -> Option<BareJid> {
    let config = visit.node.config();
    let is_local = |user: &Jid| {
        user.node().is_some()
            && config.xmpp.domains.iter().any(|it| it == user.domain().as_str())
            && visit.may_at("get_user", address)
    };
    jid::parse(address).ok().filter(is_local).map(Jid::into_bare)
}

/// An address, with a link if it is that of an account that the visitor may see.
pub(super) fn user_link(visit: &Visit, address: &str) -> Html {
    match visible_account(visit, address) {
        Some(user) => html! { a href=(url("/console/user", &[("user", user.as_str())])) { (address) } },
        None => html! { (address) },
    }
}

/// The names in the profiles of the people on a page, by address.
pub(super) struct Names(HashMap<String, String>);

impl Names {
    /// Reads the names of the accounts that the visitor may see. A list is useful without them, so names that the store does
    /// not return in time are left out.
    pub(super) async fn read(visit: &Visit, addresses: Vec<&str>) -> Self {
        let users: Vec<_> =
            addresses.into_iter().filter_map(|address| visible_account(visit, address)).collect();
        let deadline = Instant::now() + READ_TIMEOUT;
        let mut names = HashMap::new();
        for users in users.chunks(NAMES_PER_READ) {
            let Ok(Ok(found)) = timeout_at(deadline, display_names(&visit.node.storage, users)).await else {
                break;
            };
            for (user, name) in users.iter().zip(found) {
                names.extend(name.map(|name| (user.to_string(), name)));
            }
        }
        Names(names)
    }

    /// Users choose their names, so each is isolated from the direction of the surrounding text.
    pub(super) fn of(&self, address: &str) -> Html {
        html! { @if let Some(name) = self.0.get(address) { bdi { (name) } } }
    }
}

pub(super) fn room_link(room: &str) -> Html {
    html! { a href=(url("/console/room", &[("room", room)])) { (room) } }
}

pub(super) fn report_url(id: &str) -> String {
    url("/console/report", &[("id", id)])
}

/// The page to which a form leads: the report from which it was sent, or else `own`.
pub(super) fn report_or(visit: &Visit, own: String) -> String {
    visit.optional(REPORT).map_or(own, |id| report_url(&id))
}

/// The links that page through one of several lists. `cursor` is its parameter, and `kept` are the others that stay.
pub(super) fn more(visit: &Visit, path: &str, kept: &[&str], cursor: &str, next: Option<&str>) -> Html {
    let values = Vec::from_iter(kept.iter().map(|name| visit.field(name)));
    let kept = Vec::from_iter(kept.iter().copied().zip(values.iter().map(String::as_str)));
    let is_first = visit.optional(cursor).is_none();
    html! {
        @if next.is_some() || !is_first {
            p.actions {
                @if !is_first { a href=(url(path, &kept)) { "First page" } }
                @if let Some(next) = next { a href=(url(path, &[&kept[..], &[(cursor, next)]].concat())) { "Next page" } }
            }
        }
    }
}

/// A table with a row for each group of cells. Without any, the first sentence of the text is a title, and the rest its hint.
pub(super) fn listing(columns: &[&str], rows: impl Iterator<Item = Html>, if_empty: &str) -> Html {
    let (title, advice) = if_empty.split_at(if_empty.find(". ").map_or(if_empty.len(), |end| end + 1));
    ui::table(columns, rows, ui::empty(title, advice.trim_start()))
}

/// A part of a page, or the reason why its data is missing.
pub(super) fn if_read<T>(data: &Result<T, Error>, part: Html) -> Html {
    data.as_ref().map_or_else(|error| ui::notice(Tone::Warning, &error.detail), |_| part)
}

pub(super) fn hint(text: &str) -> Html {
    html! { p.hint.muted { (ui::prose(text)) } }
}

/// The word that the API has for a value.
pub(super) fn word(value: &impl Serialize) -> String {
    serde_json::to_value(value).ok().and_then(|word| word.as_str().map(str::to_owned)).unwrap_or_default()
}

pub(super) fn time(time: Option<Time>) -> Html {
    time.map_or_else(|| html! { span.muted { "never" } }, |Time(time)| ui::time(time))
}

/// A time that an operation has written as text.
pub(super) fn text_time(text: Option<&str>) -> Html {
    time(text.and_then(Timestamp::from_xep0082).map(Time))
}

/// The result of a form, with a link back.
pub(super) fn shown_once(title: &str, content: &Html, back: &str) -> Reply {
    Reply::page(title, html! { section.card { (content) } p { a href=(back) { "Back" } } })
}

pub(super) fn secret(about: &Html, secret: &str) -> Html {
    html! { p { (about) " Copy it now: it will not be shown again." } (ui::secret(secret)) }
}

/// A secret link with its QR code.
pub(super) fn shared_link(about: &Html, link: &str) -> Html {
    html! {
        (secret(about, link))
        @if let Some(image) = qr_code(link) { .qr role="img" aria-label="The link as a QR code" { (image) } }
    }
}

/// One of the forms of a page, which tells them apart by the field `task`.
pub(super) fn post_form(path: &'static str, action: &str, label: &str) -> Form {
    Form::new(path, label).hidden("task", action)
}

pub(super) fn unknown_action() -> Error {
    Error::new(ErrorKind::Malformed, "the page has no such form")
}

/// The field `domain`, which is shown only if there is a choice.
pub(super) fn domain_field(visit: &Visit, permission: &str) -> Html {
    match visit.domains(permission).as_slice() {
        [only] => html! { input type="hidden" name="domain" value=(only); },
        all => ui::select(
            "Domain",
            "domain",
            &Vec::from_iter(all.iter().map(|it| (it.as_str(), it.as_str()))),
            "",
        ),
    }
}

/// The value that a field names by its word in the API.
pub(super) fn choice<T: DeserializeOwned>(visit: &Visit, name: &str) -> Result<T, Error> {
    serde_json::from_value(visit.field(name).into()).map_err(Error::invalid)
}

/// The words of a field, which spaces or commas separate.
pub(super) fn words(visit: &Visit, name: &str) -> Vec<String> {
    visit.field(name).split([' ', ',']).filter(|word| !word.is_empty()).map(str::to_owned).collect()
}
