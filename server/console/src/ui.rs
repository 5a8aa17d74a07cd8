//! The parts of which pages are made. All text is escaped.

use maud::{Html, html};

use althing_admin::operations::Error;
use althing_base::rules::passwords::MIN_PASSWORD_CHARS;
use althing_proto::time::Timestamp;

use crate::visit::{ORIGINAL_PREFIX, Visit};

/// The meaning of a colour.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Tone {
    Good,
    Warning,
    Bad,
    Plain,
}

impl Tone {
    pub(crate) fn class(self) -> &'static str {
        match self {
            Tone::Good => "good",
            Tone::Warning => "warning",
            Tone::Bad => "bad",
            Tone::Plain => "plain",
        }
    }
}

pub(crate) fn card(title: impl AsRef<str>, body: Html) -> Html {
    html! { section.card { h2 { (title.as_ref()) } (body) } }
}

/// A table whose rows are the cells in `rows`, or `empty` without any. A column with an empty head has buttons.
pub(crate) fn table(head: &[&str], rows: impl IntoIterator<Item = Html>, empty: Html) -> Html {
    let rows: Vec<Html> = rows.into_iter().collect();
    if rows.is_empty() {
        return empty;
    }
    html! {
        div.table tabindex="0" { table {
            thead { tr { @for name in head {
                th scope="col" { @if name.is_empty() { span.unseen { "Actions" } } @else { (name) } }
            } } }
            tbody { @for row in &rows { tr { (row) } } }
        } }
    }
}

/// Stands in place of an empty list. The hint says what to do.
pub(crate) fn empty(title: impl AsRef<str>, hint: impl AsRef<str>) -> Html {
    html! { div.empty { strong { (title.as_ref()) } p { (prose(hint.as_ref())) } } }
}

/// A text in which backticks mark commands and keys.
pub(crate) fn prose(text: &str) -> Html {
    html! { @for (index, part) in text.split('`').enumerate() { @if index % 2 == 1 { code { (part) } } @else { (part) } } }
}

/// A field that loads the page again with the parameter `name`.
pub(crate) fn search(visit: &Visit, name: &str, label: &str, filters: &Html) -> Html {
    html! {
        form.search method="get" action=(visit.path) {
            input type="search" name=(name) value=(visit.field(name)) aria-label=(label) placeholder=(label);
            (filters)
            button.quiet type="submit" { "Search" }
        }
    }
}

pub(crate) fn facts(facts: Vec<(&str, Html)>) -> Html {
    html! { dl.facts { @for (label, value) in facts { dt { (label) } dd { (value) } } } }
}

pub(crate) fn badge(tone: Tone, text: impl AsRef<str>) -> Html {
    html! { span class={ "badge " (tone.class()) } { (text.as_ref()) } }
}

pub(crate) fn notice(tone: Tone, text: impl AsRef<str>) -> Html {
    let role = if tone == Tone::Bad { "alert" } else { "status" };
    html! { p class={ "notice " (tone.class()) } role=(role) { (prose(text.as_ref())) } }
}

pub(crate) fn failure(error: &Error) -> Html {
    notice(Tone::Bad, &error.detail)
}

/// A time, which the browser shows in its own zone.
pub(crate) fn time(time: Timestamp) -> Html {
    let text = time.to_xep0082();
    html! { time datetime=(text) title=(text) { (text) } }
}

/// A key or a link, with a button that copies it.
pub(crate) fn secret(text: impl AsRef<str>) -> Html {
    html! { p.secret { code { (text.as_ref()) } button.quiet.copy type="button" { "Copy" } } }
}

/// A field that may stay empty.
pub(crate) fn input(label: &str, name: &str, kind: &str, value: impl AsRef<str>) -> Html {
    html! { label { (label) input name=(name) type=(kind) value=(value.as_ref()) autocomplete="off"; } }
}

/// Records the initial value of the field `name`, for [`Visit::edited`].
pub(crate) fn original(name: &str, value: &str) -> Html {
    html! { input type="hidden" name={ (ORIGINAL_PREFIX) (name) } value=(value); }
}

pub(crate) fn required(label: &str, name: &str, kind: &str) -> Html {
    html! { label { (label) input name=(name) type=(kind) required autocomplete="off" autocapitalize="none"; } }
}

/// A field for a new password, which may stay empty. The browser does not fill in the administrator's own.
pub(crate) fn new_password(label: &str, name: &str) -> Html {
    html! { label { (label) input name=(name) type="password" minlength=(MIN_PASSWORD_CHARS) autocomplete="new-password"; } }
}

pub(crate) fn checkbox(label: &str, name: &str, value: &str, is_checked: bool) -> Html {
    html! { label.check { input type="checkbox" name=(name) value=(value) checked[is_checked]; span { (prose(label)) } } }
}

/// A choice among pairs of value and label.
pub(crate) fn select(label: &str, name: &str, options: &[(&str, &str)], selected: &str) -> Html {
    html! {
        label { (label) select name=(name) aria-label=(label) {
            @for (value, text) in options { option value=(value) selected[*value == selected] { (text) } }
        } }
    }
}
