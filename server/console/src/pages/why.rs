//! The card with the records of `althing why`, on the pages of a user and of a room.

use althing_admin::operations::Operation;
use althing_admin::operations::why::{Explain, Explanation, WhyNodeState};

use super::parts::{hint, listing, time};
use crate::prelude::*;

/// Maximum number of records on a page.
const MAX_ROWS: usize = 50;

/// The card for a user or room. It is empty if the visitor's roles do not permit it.
pub(super) async fn card(visit: &Visit, subject: &str) -> Html {
    if !visit.may_at(Explain::SPEC.name, subject) {
        return Html::default();
    }

    let explain = Explain { subject: Some(subject.to_owned()), is_for_page: true, ..Explain::default() };
    let body = match visit.read(explain).await {
        Ok(explanation) => timeline(&explanation),
        Err(error) => ui::notice(Tone::Warning, &error.detail),
    };
    ui::card("What happened", body)
}

fn timeline(explanation: &Explanation) -> Html {
    let rows = explanation.records.iter().rev().take(MAX_ROWS).map(|record| {
        html! {
            td { (time(Some(record.last))) }
            td {
                bdi { (record.summary) }
                @if record.count > 1 { div.muted { (record.count) " times since " (time(Some(record.first))) } }
                @if let Some(address) = &record.address { div.muted { "from " (address) } }
            }
            td { (record.explanation) div.muted { (record.fix) } }
        }
    });

    html! {
        (listing(&["Time", "Event", "Reason"], rows, "Nothing was recorded. Logins, disconnects, calls, and delivered or refused messages appear here."))
        @if explanation.truncated || explanation.records.len() > MAX_ROWS {
            (hint("These are the newest records. Run `althing why` to see more."))
        }
        @for node in explanation.notable_nodes() {
            @if node.state == WhyNodeState::Answered && node.incomplete_until.is_none() {
                (hint(&node.text))
            } @else {
                (ui::notice(Tone::Warning, &node.text))
            }
        }
    }
}
