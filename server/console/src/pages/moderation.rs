//! Reports of abuse, bans of networks, and the filter rules with their counters.

use std::collections::BTreeMap;

use futures_util::FutureExt as _;

use althing_admin::operations::reports::{CloseReport, ListReports, Report};
use althing_admin::operations::server::{AddBan, GetStatistics, ListBans, RemoveBan, StatisticsReport};
use althing_base::config::FilterRule;

use super::parts::{
    hint, listing, more, post_form, report_url, text_time, time, unknown_action, user_link, word,
};
use super::report;
use crate::prelude::*;

pub(super) const SECTION: Section = Section {
    title: "Moderation",
    path: "/console/moderation",
    needs: "list_reports",
    routes: &[
        get!("/console/moderation", show),
        post!("/console/moderation", act),
        get!("/console/report", report::show),
        post!("/console/report", report::act),
    ],
};

const LIMIT: Limit = Limit(50);
/// Maximum length of a comment or a message in the list.
const EXCERPT_CHARACTERS: usize = 120;

async fn show(visit: Visit) -> Answer {
    let visit = &visit;
    let reports =
        visit.read(ListReports { domain: None, after: visit.optional("reports"), limit: LIMIT }).await?;
    let reports = ui::card(
        "Reports",
        html! {
            (listing(&["Time", "About", "Reported by", "Reason", ""], reports.items.iter().map(|it| report_row(visit, it)), "There are no open reports. Users can file one when they block someone, and filter rules when they match."))
            (more(visit, "/console/moderation", &[], "reports", reports.next.as_deref()))
        },
    );

    // Bans and filter rules concern all domains.
    if !visit.may("list_bans") {
        return Ok(Reply::page(SECTION.title, reports));
    }

    let (bans, filters) = tokio::try_join!(
        visit.read(ListBans { after: visit.optional("bans"), limit: LIMIT }),
        filters(visit).map(Ok),
    )?;
    let ban_rows = bans.items.iter().map(|ban| {
        let lift = post_form("/console/moderation", "unban", "Lift ban")
            .hidden("network", &ban.network)
            .confirm(format!("Lift the ban on {}? Its clients will be able to connect again.", ban.network));
        html! {
            td { (ban.network) }
            td { (text_time(Some(&ban.since))) }
            td { (text_time(ban.until.as_deref())) }
            td { (ban.reason.as_deref().unwrap_or_default()) }
            td { (lift.command("althing ban remove {network}").dialog(visit)) }
        }
    });

    let durations = [("3600", "1 hour"), ("86400", "1 day"), ("604800", "7 days"), ("", "Until lifted")];
    let ban = post_form("/console/moderation", "ban", "Ban a network")
        .fields(html! {
            (ui::required("IP address or network", "network", "text")) (hint("Such as 192.0.2.0/24"))
            (ui::select("Duration", "duration_s", &durations, "86400"))
            (ui::input("Note (optional)", "reason", "text", "")) (hint("Clients do not see it."))
        })
        .confirm("Ban this address or network? All its sessions will be closed.")
        .command("althing ban add {network}")
        .options(&["--for {duration_s}s", "--reason {reason}"]);

    Ok(Reply::page(
        SECTION.title,
        html! {
            (reports)
            (ui::card("Filters", filters.unwrap_or_else(|error| ui::notice(Tone::Warning, &error.detail))))
            (ui::card("Bans", html! {
                (listing(&["Network", "Since", "Ends", "Note", ""], ban_rows, "No networks are banned. To keep one user out, disable the account."))
                (more(visit, "/console/moderation", &[], "bans", bans.next.as_deref()))
                div.actions { (ban.dialog(visit)) }
            }))
        },
    ))
}

fn report_row(visit: &Visit, report: &Report) -> Html {
    let message = report.messages.first();
    let author =
        message.and_then(|message| message.author.as_ref()).filter(|author| **author != report.about);
    let text = message.and_then(|message| message.text.as_deref()).filter(|text| !text.is_empty());

    html! {
        td { (time(Some(report.time))) }
        td.value {
            (user_link(visit, &report.about))
            @if let Some(to) = &report.to { div { "to " (to) } }
            @if let Some(author) = author { div.muted { "by " (author) } }
        }
        td.value { (report::reporter(visit, report)) }
        td.value {
            (ui::badge(Tone::Warning, &report.reason)) " " bdi { (excerpt(&report.text)) }
            @if let Some(text) = text { div.muted { q dir="auto" { (excerpt(text)) } } }
        }
        td { .actions { a href=(report_url(&report.id)) { "Review" } (report::close_form(report).dialog(visit)) } }
    }
}

fn excerpt(text: &str) -> String {
    match text.char_indices().nth(EXCERPT_CHARACTERS) {
        Some((end, _)) => format!("{}…", &text[..end]),
        None => text.to_owned(),
    }
}

async fn filters(visit: &Visit) -> Result<Html, Error> {
    let config = visit.node.config().clone();
    let rules = &config.filters.rules;
    let statistics = if rules.is_empty() { None } else { Some(visit.read(GetStatistics {}).await?) };
    let rows = rules.iter().map(|rule| {
        let counts = statistics.as_ref().map(|statistics| counts(statistics, &rule.name)).unwrap_or_default();
        html! {
            td { (rule.name) }
            td { (conditions(rule)) }
            td { (word(&rule.action)) }
            td { @if counts.is_empty() { "none" } @for (result, count) in &counts { div { (result) ": " (count) } } }
        }
    });
    let hint = "There are no rules. Add `[[filters.rules]]` to the configuration to refuse, drop or report messages.";
    Ok(html! {
        (listing(&["Rule", "Conditions", "Action", "Matches"], rows, hint))
        @if let Some(statistics) = &statistics {
            p { small {
                "Counters reset when a node restarts."
                @for node in statistics.nodes.iter().filter(|node| node.figures.is_none()) { " " (node.node) " is not responding." }
            } }
        }
    })
}

/// The matches of a rule on all nodes, by result.
fn counts<'a>(statistics: &'a StatisticsReport, rule: &str) -> BTreeMap<&'a str, u64> {
    let prefix = format!("filters/{rule}/");
    let mut counts = BTreeMap::new();
    for (name, count) in statistics.nodes.iter().filter_map(|node| node.figures.as_ref()).flatten() {
        if let Some(result) = name.strip_prefix(&prefix) {
            *counts.entry(result).or_default() += count;
        }
    }
    counts
}

/// Without the URL, which can have a secret.
fn conditions(rule: &FilterRule) -> Html {
    let conditions = [
        ("from", rule.from.as_ref().map(|from| from.join(", "))),
        ("to", rule.to.as_ref().map(|to| to.join(", "))),
        ("kinds", rule.kinds.as_ref().map(|kinds| Vec::from_iter(kinds.iter().map(word)).join(", "))),
        ("relation", rule.relation.as_ref().map(word)),
        ("text", rule.text.clone()),
    ];
    html! {
        @if conditions.iter().all(|(_, value)| value.is_none()) { "all messages" }
        @for (name, value) in &conditions { @if let Some(value) = value { div { (name) " " code { (value) } } } }
    }
}

async fn act(visit: Visit) -> Answer {
    let visit = &visit;
    let network = visit.field("network");
    let notice = match visit.field("task").as_str() {
        "close" => {
            visit.run(CloseReport { id: visit.field("id"), domain: None }).await?;
            "Report closed."
        }
        "ban" => {
            let duration_s = visit.number("duration_s")?;
            let reason = visit.optional("reason");
            visit.run(AddBan { network, duration_s, reason }).await?;
            "Network banned."
        }
        "unban" => {
            visit.run(RemoveBan { network }).await?;
            "Ban lifted."
        }
        _ => return Err(unknown_action()),
    };
    Ok(Reply::done(url("/console/moderation", &[]), notice))
}
