//! Checks this node, as `althing check` does.

use althing_admin::operations::server::check::{CheckFinding, CheckServer, Verdict};

use super::parts::word;
use crate::prelude::*;

pub(super) const SECTION: Section = Section {
    title: "Check",
    path: "/console/check",
    needs: ALL,
    routes: &[get!("/console/check", show), post!("/console/check", run)],
};

/// The words of the command, and their labels.
const PARTS: &[(&str, &str)] = &[
    ("", "Everything"),
    ("dns", "DNS"),
    ("certificates", "Certificates"),
    ("login", "Login and messaging"),
    ("websocket", "Web clients"),
    ("upload", "File upload"),
    ("calls", "Calls"),
    ("servers", "Federation"),
    ("database", "Database"),
];

fn page(visit: &Visit, results: &Html) -> Reply {
    let form = Form::new("/console/check", "Run the check")
        .fields(ui::select("What to test", "part", PARTS, &visit.field("part")))
        .command("althing check {part}");
    let about = html! {
        p.muted { "The check uses a temporary account to test client and federation connections. It can take a minute." }
        (form.inline(visit))
    };
    Reply::page(SECTION.title, html! { (results) (ui::card("Test this server", about)) })
}

async fn show(visit: Visit) -> Answer {
    Ok(page(&visit, &Html::default()))
}

async fn run(visit: Visit) -> Answer {
    let asked = Some(visit.field("part")).filter(|part| !part.is_empty());
    let part = serde_json::from_value(asked.into()).map_err(|_| Error::invalid("no such part"))?;
    let mut report = visit.run(CheckServer { part }).await?;
    while report.waiting_for.is_some() {
        report = visit.run(CheckServer { part }).await?;
    }
    if report.findings.is_empty() {
        return Err(Error::conflict(report.summary));
    }
    let head = ["Result", "Part", "Step", "Finding"];
    let results = html! {
        @if report.works { (ui::notice(Tone::Good, format!("No steps failed. {}", report.summary))) }
        @else { (ui::notice(Tone::Bad, &report.summary)) }
        @for findings in report.findings.chunk_by(|one, next| one.domain == next.domain) {
            (ui::card(&findings[0].domain, ui::table(&head, findings.iter().map(row), Html::default())))
        }
    };
    Ok(page(&visit, &results))
}

fn row(finding: &CheckFinding) -> Html {
    let tone = match finding.verdict {
        Verdict::Ok => Tone::Good,
        Verdict::Off => Tone::Plain,
        Verdict::Failed => Tone::Bad,
        _ => Tone::Warning,
    };
    html! {
        td { (ui::badge(tone, word(&finding.verdict))) } td { (word(&finding.part)) } td { (finding.step) }
        td { (finding.text) @if let Some(fix) = &finding.fix { pre { (fix) } } }
    }
}
