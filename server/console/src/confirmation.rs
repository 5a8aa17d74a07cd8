//! A second step for forms whose consequences depend on their input or on current data.
//!
//! Handlers work out the consequences at every submission, so one that has arisen since the question is asked about too.

use maud::html;

use crate::form::Form;
use crate::ui;
use crate::visit::{Reply, Visit};

/// The field with the names of the consequences that the operator has accepted.
pub(crate) const CONFIRMED: &str = "confirmed";

/// A loss or disclosure that a change would cause.
pub(crate) struct Consequence {
    /// Identifies it while the numbers in the text change.
    name: &'static str,
    text: String,
}

impl Consequence {
    pub(crate) fn new(name: &'static str, text: impl Into<String>) -> Self {
        Consequence { name, text: text.into() }
    }
}

/// The page that asks before changing `subject`, or `None` if all consequences have been accepted. Cancelling leads to `back`.
pub(crate) fn ask(visit: &Visit, subject: &str, consequences: &[Consequence], back: &str) -> Option<Reply> {
    let accepted = visit.all(CONFIRMED);
    if consequences.iter().all(|consequence| accepted.contains(&consequence.name)) {
        return None;
    }
    let mut form = Form::new(visit.path, "Apply the change")
        .confirm("Nothing has been changed yet. If you continue:")
        .fields(html! { ul { @for consequence in consequences { li { (consequence.text) } } } });
    for (name, value) in &visit.fields.0 {
        if name != "token" && name != CONFIRMED {
            form = form.hidden(name, value);
        }
    }
    for consequence in consequences {
        form = form.hidden(CONFIRMED, consequence.name);
    }
    Some(Reply::page("Confirm the change", ui::card(subject, form.cancel_to(back).inline(visit))))
}
