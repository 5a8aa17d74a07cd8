//! Forms: their token, the equivalent command, and the question before what cannot be undone.

use maud::{Html, html};

use crate::visit::Visit;
use crate::{permissions, ui};

/// A form that changes something. Only the roles that may send it see it.
#[derive(Default)]
pub(crate) struct Form {
    action: &'static str,
    label: String,
    hidden: Vec<(String, String)>,
    fields: Html,
    command: String,
    options: Vec<&'static str>,
    question: Option<String>,
    back: Option<String>,
}

impl Form {
    /// A form for the route `action`, whose button has this label.
    pub(crate) fn new(action: &'static str, label: impl AsRef<str>) -> Self {
        Form { action, label: label.as_ref().to_owned(), ..Form::default() }
    }

    pub(crate) fn hidden(mut self, name: &str, value: impl AsRef<str>) -> Self {
        self.hidden.push((name.to_owned(), value.as_ref().to_owned()));
        self
    }

    pub(crate) fn fields(self, fields: Html) -> Self {
        Form { fields, ..self }
    }

    /// Sets the command that does the same. `{name}` stands for the value of a field, which is quoted for a shell.
    pub(crate) fn command(self, command: impl AsRef<str>) -> Self {
        Form { command: command.as_ref().to_owned(), ..self }
    }

    /// Sets further parts of the command. Each is shown only while its field has a value.
    pub(crate) fn options(self, options: &[&'static str]) -> Self {
        Form { options: options.to_vec(), ..self }
    }

    /// Marks a change that cannot be undone, and asks this first.
    pub(crate) fn confirm(self, question: impl AsRef<str>) -> Self {
        Form { question: Some(question.as_ref().to_owned()), ..self }
    }

    /// Adds a Cancel link to an inline form.
    pub(crate) fn cancel_to(self, back: &str) -> Self {
        Form { back: Some(back.to_owned()), ..self }
    }

    pub(crate) fn is_offered(&self, visit: &Visit) -> bool {
        let hidden =
            |name: &str| self.hidden.iter().find(|(own, _)| own == name).map(|(_, value)| value.as_str());
        let permission = permissions::of_form(self.action, hidden("task").unwrap_or_default());
        let subject = ["room", "domain", "user"].into_iter().find_map(hidden);
        !visit.hides_forms && subject.map_or_else(|| visit.may(permission), |it| visit.may_at(permission, it))
    }

    /// The form in a card of its own.
    pub(crate) fn card(&self, visit: &Visit, title: &str) -> Html {
        html! { @if self.is_offered(visit) { (ui::card(title, self.render(visit, false))) } }
    }

    /// A button that opens the form.
    pub(crate) fn dialog(&self, visit: &Visit) -> Html {
        html! {
            @if self.is_offered(visit) {
                button.quiet.danger[self.question.is_some()] type="button" aria-haspopup="dialog" { (self.label) }
                dialog aria-label=(self.label) { article { h2 { (self.label) } (self.render(visit, true)) } }
            }
        }
    }

    /// The form as a part of the page.
    pub(crate) fn inline(&self, visit: &Visit) -> Html {
        html! { @if self.is_offered(visit) { (self.render(visit, false)) } }
    }

    /// A button that acts at once, unless there is a question.
    pub(crate) fn button(&self, visit: &Visit) -> Html {
        if self.question.is_some() || !self.is_offered(visit) {
            return self.dialog(visit);
        }
        let command = self.hidden.iter().fold(self.command.clone(), |command, (name, value)| {
            command.replace(&format!("{{{name}}}"), &quote(value))
        });
        html! {
            form method="post" action=(self.action) {
                (self.hidden_fields(visit))
                button.quiet type="submit" title=(command) { (self.label) }
            }
        }
    }

    fn hidden_fields(&self, visit: &Visit) -> Html {
        html! {
            input type="hidden" name="token" value=(visit.session.token());
            @for (name, value) in &self.hidden { input type="hidden" name=(name) value=(value); }
        }
    }

    fn render(&self, visit: &Visit, is_dialog: bool) -> Html {
        // A browser that restored earlier input into a reloaded form would make it look like an edit.
        html! {
            form method="post" action=(self.action) autocomplete="off" {
                @if let Some(question) = &self.question { p { (question) } }
                (self.hidden_fields(visit))
                (self.fields)
                @if !self.command.is_empty() {
                    p.command { span.muted { "Equivalent command" } code {
                        (self.render_command(&self.command))
                        @for option in &self.options { span.option { " " (self.render_command(option)) } }
                    } }
                }
                div.actions {
                    @if is_dialog { button.quiet.cancel type="button" { "Cancel" } }
                    button.danger[self.question.is_some()] type="submit" { (self.label) }
                    @if let Some(back) = &self.back { a href=(back) { "Cancel" } }
                }
            }
        }
    }

    fn render_command(&self, command: &str) -> Html {
        let is_name =
            |name: &str| !name.is_empty() && name.chars().all(|c| c.is_ascii_lowercase() || c == '_');
        let mut parts = command.split('{');
        let first = parts.next().unwrap_or_default();
        html! {
            (first)
            @for part in parts {
                @if let Some((name, rest)) = part.split_once('}').filter(|(name, _)| is_name(name)) {
                    @if let Some((_, value)) = self.hidden.iter().find(|(own, _)| own == name) {
                        (quote(value))
                    } @else {
                        var data-field=(name) { (name.to_uppercase()) }
                    }
                    (rest)
                } @else {
                    "{" (part)
                }
            }
        }
    }
}

/// A value as one word of a POSIX shell, which is no option. Strangers choose names, and operators paste these commands.
fn quote(value: &str) -> String {
    let end_of_options = if value.starts_with('-') { "-- " } else { "" };
    match !value.is_empty() && value.chars().all(|c| c.is_ascii_alphanumeric() || "@%+=:,./_-".contains(c)) {
        true => format!("{end_of_options}{value}"),
        false => format!("{end_of_options}'{}'", value.replace('\'', "'\\''")),
    }
}
