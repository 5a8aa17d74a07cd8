//! The audit log, the newest record first. Reads of diagnostic records have their own list, since each user's page is one.

use serde_json::Value;

use althing_storage::{EventCursor, EventKind};

use althing_admin::operations::Operation;
use althing_admin::operations::events::{ListEventKinds, ListEvents, SwitchEventKinds};
use althing_admin::operations::why::Explain;
use althing_services::events::{self, Bounds, Event};

use super::parts::{hint, listing, more, post_form, time, unknown_action};
use crate::prelude::*;

pub(super) const SECTION: Section = Section {
    title: "Audit log",
    path: "/console/audit",
    needs: READ_SERVER,
    routes: &[get!("/console/audit", show), post!("/console/audit", act)],
};

const PAGE_ROWS: usize = 50;
/// Maximum number of reads for one page.
const MAX_READS: usize = 24;

/// The log is read forwards, and has events of other kinds too. This reads ever larger ranges before `end`, and smaller ones if
/// a range has too many records. Returns the records, the newest first, and the number before which it has not looked.
async fn read_before(visit: &Visit, bounds: Bounds, mut end: u64) -> Result<(Vec<Event>, u64), Error> {
    let mut found = Vec::new();
    let mut width = PAGE_ROWS as u64;
    for _ in 0..MAX_READS {
        if found.len() >= PAGE_ROWS || end <= bounds.first.number {
            break;
        }
        let start = end.saturating_sub(width).max(bounds.first.number);
        let after = Some(EventCursor { number: start, ..bounds.last }.to_string());
        let kinds = Some(EventKind::Audit.name().to_owned());
        let batch =
            visit.read(ListEvents { after, kinds, domain: None, limit: Limit(Limit::MAX), wait: 0 }).await?;
        if number_of(&batch.next) < end {
            width = ((end - start) / 2).max(1);
            continue;
        }
        let is_listed =
            |event: &Event| number_of(&event.cursor) <= end && is_read(event) == visit.flag("reads");
        found.extend(batch.items.into_iter().rev().filter(is_listed));
        (end, width) = (start, width.saturating_mul(8));
    }
    if let Some(next) = found.get(PAGE_ROWS) {
        end = number_of(&next.cursor);
        found.truncate(PAGE_ROWS);
    }
    Ok((found, end))
}

fn is_read(event: &Event) -> bool {
    event.data.get("operation").is_some_and(|operation| operation == Explain::SPEC.name)
}

fn number_of(cursor: &str) -> u64 {
    cursor.parse::<EventCursor>().map_or(0, |cursor| cursor.number)
}

async fn show(visit: Visit) -> Answer {
    let visit = &visit;
    let kinds = visit.read(ListEventKinds {}).await?.items;
    let is_on = kinds.iter().any(|kind| kind.enabled && kind.name == EventKind::Audit.name());

    let bounds = events::bounds(&visit.node, EventKind::Audit.into()).await?;
    let end = visit.number("end")?.unwrap_or(u64::MAX).min(bounds.last.number);
    let (records, end) = read_before(visit, bounds, end).await?;

    let rows = records.iter().map(|event| {
        let text = |name: &str| event.data.get(name).and_then(Value::as_str).unwrap_or_default();
        let list = |name: &str| event.data.get(name).and_then(Value::as_array).into_iter().flatten();
        html! {
            td { (time(Some(event.time))) }
            td { (text("caller")) " " small { (text("role").replace('_', " ")) } }
            td { code { (text("operation")) } @for change in list("changes").filter_map(Value::as_str) { div { bdi { (change) } } } }
            td { @for target in list("targets").filter_map(Value::as_str) { div { (target) } } }
            td { (text("outcome")) }
            td.name { (text("node")) }
        }
    });
    let older = (end > bounds.first.number).then(|| end.to_string());
    let enable = post_form("/console/audit", "enable", "Turn on").command("althing events enable audit");

    let (title, other_list) = match visit.flag("reads") {
        true => ("Reads", html! { a href="/console/audit" { "Show changes" } }),
        false => (
            "Changes",
            html! { a href="/console/audit?reads=on" { "Show who has read what happened to a user or room" } },
        ),
    };
    let if_empty = match older {
        Some(_) => "Nothing was found so far. The search continues on the next page.",
        None if visit.flag("reads") => "No reads have been recorded.",
        None => "No changes have been recorded.",
    };

    Ok(Reply::page(
        SECTION.title,
        html! {
            @if !is_on {
                (ui::card("The audit log is off", html! {
                    (hint("It records who changed what through the console, the API or the command line."))
                    (enable.button(visit))
                }))
            }
            (ui::card(title, html! {
                (listing(&["Time", "Who", "Operation", "Targets", "Outcome", "Node"], rows, if_empty))
                (more(visit, "/console/audit", &["reads"], "end", older.as_deref()))
                p.actions { (other_list) }
            }))
        },
    ))
}

async fn act(visit: Visit) -> Answer {
    let visit = &visit;
    if visit.field("task") != "enable" {
        return Err(unknown_action());
    }
    visit
        .run(SwitchEventKinds { enable: vec![EventKind::Audit.name().to_owned()], disable: Vec::new() })
        .await?;
    Ok(Reply::done(url("/console/audit", &[]), "The audit log is on."))
}
