//! The backup schedule, the recent runs, and a button that starts one.

use althing_admin::operations::server::{
    BackupSchedule, BackupStatus, Backups, DeletedBackup, GetBackups, GetHealth, ListDeletedBackups,
    ListedBackup, StartBackup,
};
use althing_services::conditions::Topic;
use althing_services::deployment::BackupJob;

use super::health;
use super::parts::{hint, listing, size, time};
use crate::prelude::*;

const PATH: &str = "/console/backups";

pub(super) const SECTION: Section = Section {
    title: "Backups",
    path: PATH,
    needs: READ_SERVER,
    routes: &[get!("/console/backups", show), post!("/console/backups", start)],
};

async fn show(visit: Visit) -> Answer {
    let (backups, deleted, report) = tokio::join!(
        visit.read(GetBackups {}),
        visit.read(ListDeletedBackups::default()),
        visit.read(GetHealth {})
    );
    // The schedule's card shows the error if the store is unavailable.
    let deleted = deleted.map(|deleted| deleted.backups).unwrap_or_default();
    let problems = health::card(&visit, "Health", &report?, |found| found.is(Topic::Backup));
    let job = BackupJob::from_environment();
    // The restore instructions matter most while the store is unavailable.
    let (details, schedule) = match &backups {
        Ok(backups) => (describe(backups, job.as_ref()), backups.schedule.as_ref()),
        Err(error) => (ui::notice(Tone::Warning, &error.detail), None),
    };
    let restore = if job.is_some() {
        "To restore everything, install the chart on empty volumes with `--set restore.from=NAME`. See k8s/README.md in the manual."
    } else {
        "To restore everything, run `althing init --restore LOCATION` on an empty machine. An encrypted \
         backup also needs `--identity KEY_FILE`. See docs/operators/recovery.md in the manual."
    };
    let undelete = "To bring back one deleted user or room while the server runs, use `althing restore --user USER \
                    LOCATION` or `althing restore --room ROOM LOCATION`. See docs/operators/undelete.md.";
    let body = html! {
        div id="problems" data-live { (problems) }
        div id="backups" data-live { (details) (deleted_card(&deleted)) }
        (ui::card("Restore", html! { (hint(restore)) (hint(undelete)) }))
    };
    let button = schedule.map(|schedule| start_form(schedule).dialog(&visit));
    Ok(Reply::page(SECTION.title, body).actions(button.unwrap_or_default()))
}

fn start_form(BackupSchedule { destination, keep, .. }: &BackupSchedule) -> Form {
    let question = format!(
        "Back up to {destination} now? Once the new backup is verified, all but the newest {keep} manual \
         backups will be deleted. Scheduled backups are kept."
    );
    Form::new(PATH, "Back up now").command("althing backup").fields(html! { p { (question) } })
}

fn describe(backups: &Backups, job: Option<&BackupJob>) -> Markup {
    let mut facts = vec![("Last success", time(backups.last_success))];
    if let Some(schedule) = &backups.schedule {
        facts.extend(schedule.next.map(|next| ("Next backup", time(Some(next)))));
        facts.extend([
            ("Destination", html! { (schedule.destination) }),
            ("Interval", html! { (schedule.interval_hours) " h" }),
            ("Backups kept", html! { (schedule.keep) }),
            ("Encrypted", html! { @if schedule.is_encrypted { "yes" } @else { "no" } }),
        ]);
    }
    if let Some(job) = job {
        facts.extend([
            ("Kubernetes CronJob", html! { (job.name) }),
            ("Cron schedule", html! { code { (job.schedule) } " (UTC)" }),
            ("Back up now", html! { code { (job.start_command()) } }),
        ]);
    }
    let advice = match backups.schedule {
        None if job.is_some() => "To change the schedule, edit `backup` in the chart's values.",
        Some(_) => "To change the schedule, edit `[backup]` in the configuration file.",
        None => "The server has no backup schedule. Set `backup.destination` to a folder or an S3 bucket.",
    };
    let columns = ["Started", "Result", "Node", "Contents", "Location"];
    html! {
        (ui::card("Schedule", html! { (ui::facts(facts)) (hint(advice)) }))
        (ui::card("Recent runs", html! {
            @if !backups.runs.is_empty() { (hint("Older backups in this list may have been deleted since.")) }
            (listing(&columns, backups.runs.iter().map(row), "No runs have been recorded. `althing backup FILE` makes a single backup."))
        }))
    }
}

fn deleted_card(deleted: &[DeletedBackup]) -> Markup {
    if deleted.is_empty() {
        return html! {};
    }
    let rows =
        deleted.iter().map(|old| html! { td { (time(Some(old.deleted))) } td.value { (old.location) } });
    ui::card("Deleted by rotation", listing(&["Deleted", "Location"], rows, ""))
}

fn row(run: &ListedBackup) -> Markup {
    let (tone, result) = match run.status {
        BackupStatus::Running => (Tone::Plain, "running"),
        BackupStatus::Complete => (Tone::Good, "complete"),
        BackupStatus::Warning => (Tone::Warning, "warning"),
        BackupStatus::Failed => (Tone::Bad, "failed"),
    };
    let is_written = matches!(run.status, BackupStatus::Complete | BackupStatus::Warning);
    html! {
        td { (time(Some(run.began))) }
        td.value { (ui::badge(tone, result)) @if let Some(problem) = &run.problem { " " (ui::prose(problem)) } }
        td.name { (run.node) }
        td { @if is_written {
            (size(run.bytes)) @if run.is_encrypted { ", encrypted" }
            div.muted.name { "Accounts: " (run.accounts) } div.muted.name { "Files: " (run.files) }
        } }
        td.value { (run.location) }
    }
}

async fn start(visit: Visit) -> Answer {
    visit.run(StartBackup {}).await?;
    Ok(Reply::done(PATH, "Backup requested. Its result will appear under Recent runs."))
}
