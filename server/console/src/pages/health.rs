//! Health conditions on the pages. Warning colours come only from the health report, so the console agrees with `althing health`.

use althing_admin::health::HealthReport;
use althing_services::conditions::{Condition, Severity, Topic};

use crate::prelude::*;

/// The pages with details about a topic.
const DETAILS: &[(Topic, &str, &str)] = &[
    (Topic::Quorum, "/console/cluster", "View the cluster"),
    (Topic::Replicas, "/console/cluster", "View the cluster"),
    (Topic::Node, "/console/cluster", "View the cluster"),
    (Topic::Objective, "/console/health", "View past problems"),
    (Topic::Backup, "/console/backups", "View the backups"),
    (Topic::Webhook, "/console/webhooks", "View the webhooks"),
    (Topic::Plugin, "/console/plugins", "View the plug-ins"),
    (Topic::Configuration, "/console/configuration", "View the configuration"),
];

pub(super) fn tone_of(severity: Severity) -> Tone {
    match severity {
        Severity::Notice => Tone::Plain,
        Severity::Warning => Tone::Warning,
        Severity::Critical => Tone::Bad,
    }
}

/// The tone of the worst condition that concerns one of `topics`.
pub(super) fn tone(report: &HealthReport, topics: &[Topic]) -> Option<Tone> {
    let matching = report.conditions.iter().filter(|found| topics.iter().any(|topic| found.is(*topic)));
    matching.map(|found| found.severity).max().map(tone_of)
}

/// A card with the selected conditions and their fixes. It is empty if there are none.
pub(super) fn card(
    visit: &Visit,
    title: &str,
    report: &HealthReport,
    select: fn(&Condition) -> bool,
) -> Html {
    let selected: Vec<&Condition> = report.conditions.iter().filter(|found| select(found)).collect();
    if selected.is_empty() {
        return Html::default();
    }
    ui::card(title, html! { @for found in selected { (describe(visit, found)) } })
}

fn describe(visit: &Visit, found: &Condition) -> Html {
    let tone = tone_of(found.severity);
    let may_open = visit.may(ALL) || !(found.is(Topic::Webhook) || found.is(Topic::Plugin));
    let details = DETAILS.iter().find(|(topic, path, _)| may_open && found.is(*topic) && *path != visit.path);
    html! {
        div class={ "condition " (tone.class()) } {
            p { (ui::badge(tone, found.severity.name())) " " strong { (ui::prose(&found.summary)) } }
            p { (ui::prose(&found.fix)) @if let Some((_, path, label)) = details { " " a href=(path) { (label) } } }
        }
    }
}
