//! The page with the health conditions of the last seven days.

use althing_admin::health::{HealthEpisode, HealthHistory};
use althing_admin::operations::server::GetHealthHistory;

use super::health::tone_of;
use super::parts::{hint, listing};
use crate::prelude::*;

pub(super) async fn show(visit: Visit) -> Answer {
    let history = visit.read(GetHealthHistory { since_s: Some(HealthHistory::RETENTION.as_secs()) }).await?;

    // Ongoing conditions come first, and then the latest ones.
    let mut episodes = Vec::from_iter(history.episodes.iter().rev());
    episodes.sort_by_key(|episode| episode.ended.is_some());
    let rows = episodes.into_iter().map(row);

    let body = html! {
        (listing(&["Began", "Ended", "Severity", "Problem"], rows, "No problems were recorded."))
        (coverage(&history))
    };
    Ok(Reply::page("Past problems", ui::card("The last seven days", body)))
}

fn row(HealthEpisode { condition, began, ended }: &HealthEpisode) -> Html {
    html! {
        td { (ui::time(began.0)) }
        td { @if let Some(ended) = ended { (ui::time(ended.0)) } @else { "ongoing" } }
        td { (ui::badge(tone_of(condition.severity), condition.severity.name())) }
        td { (ui::prose(&condition.summary)) }
    }
}

/// Says what the table may lack.
fn coverage(history: &HealthHistory) -> Html {
    html! {
        @for gap in history.gaps.iter().rev() {
            p.hint.muted { "No records from " (ui::time(gap.began.0)) " to " (ui::time(gap.ended.0)) "." }
        }
        @if let Some(until) = history.incomplete_until {
            p.hint.muted { "There were too many conditions to keep: some up to " (ui::time(until.0)) " are missing." }
        }
        @if !history.silent_nodes.is_empty() {
            (hint(&format!("No history from {}: not responding, or not upgraded yet.", history.silent_nodes.join(", "))))
        }
    }
}
