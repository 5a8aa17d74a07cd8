//! The streams to and from other servers, and the stanzas that wait for them.

use std::cmp::Reverse;

use althing_admin::operations::ErrorKind;
use althing_admin::operations::server::{Link, ListServers, ServersReport};

use crate::prelude::*;

pub(super) const SECTION: Section = Section {
    title: "Federation",
    path: "/console/servers",
    needs: READ_SERVER,
    routes: &[get!("/console/servers", show)],
};

async fn show(visit: Visit) -> Answer {
    let list = match visit.read(ListServers { domain: visit.optional("domain") }).await {
        Ok(report) => list(report),
        Err(error) if error.kind == ErrorKind::Conflict => {
            let advice = "Set `federation.enabled = true` to exchange messages with remote servers.";
            let body = html! { section.card { (ui::empty("Federation is disabled", advice)) } };
            return Ok(Reply::page(SECTION.title, body));
        }
        Err(error) => ui::failure(&error),
    };
    let body = html! { (ui::search(&visit, "domain", "Domain", &Html::default())) section.card id="servers" data-live { (list) } };
    Ok(Reply::page(SECTION.title, body))
}

fn waiting(link: &Link) -> u64 {
    u64::from(link.stored) + link.unstored
}

fn list(ServersReport { mut links, silent_nodes }: ServersReport) -> Html {
    links.sort_by_key(|link| Reverse((waiting(link), link.failure.is_some())));
    let head = ["Server", "Local domain", "Outgoing", "Incoming streams", "Queued stanzas", "Last failure"];
    let empty = ui::empty(
        "No streams to remote servers",
        "Streams open on demand. To test one, run `althing check domain DOMAIN`.",
    );
    html! {
        @if !silent_nodes.is_empty() {
            (ui::notice(Tone::Warning, format!("No response from {}.", silent_nodes.join(", "))))
        }
        (ui::table(&head, links.iter().take(Limit::MAX).map(row), empty))
        @if links.len() > Limit::MAX { p.muted { "These are the " (Limit::MAX) " longest queues. Search for other domains." } }
    }
}

fn row(link: &Link) -> Html {
    let outgoing = match (&link.outgoing, &link.failure) {
        (Some(stream), _) => ui::badge(Tone::Good, format!("open, by {}", stream.authentication)),
        (None, Some(_)) => ui::badge(Tone::Bad, "failing"),
        (None, None) => ui::badge(Tone::Plain, "closed"),
    };
    html! {
        td { (link.remote) } td { (link.local) } td { (outgoing) } td { (link.incoming.len()) } td { (waiting(link)) }
        td { (link.failure.as_deref().unwrap_or_default()) }
    }
}
