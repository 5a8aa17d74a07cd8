//! The backup schedule, the restorable periods, the recent runs, and a button that starts one.

use althing_admin::operations::server::{
    BackupPeriod, BackupRepository, BackupSchedule, BackupStatus, Backups, DeletedBackup, GetBackups,
    GetContinuousBackups, GetHealth, ListDeletedBackups, ListedBackup, StartBackup, describe_point_age,
};
use althing_proto::time::Timestamp;
use althing_services::conditions::Topic;
use althing_services::deployment::BackupJob;

use super::health;
use super::parts::{hint, listing, size, time};
use crate::prelude::*;

const PATH: &str = "/console/backups";
/// The width of a period with a single point, in percent of the timeline.
const MIN_BAR_PERCENT: f64 = 0.6;

pub(super) const SECTION: Section = Section {
    title: "Backups",
    path: PATH,
    needs: READ_SERVER,
    routes: &[get!("/console/backups", show), post!("/console/backups", start)],
};

async fn show(visit: Visit) -> Answer {
    let (backups, continuous, deleted, report) = tokio::join!(
        visit.read(GetBackups {}),
        visit.read(GetContinuousBackups { cached: true }),
        visit.read(ListDeletedBackups::default()),
        visit.read(GetHealth {})
    );

    // The schedule's card shows the error if the store is unavailable.
    let deleted = deleted.map(|deleted| deleted.backups).unwrap_or_default();
    let problems = health::card(&visit, "Health", &report?, |found| found.is(Topic::Backup));
    let job = BackupJob::from_environment();
    // The restore instructions matter most while the store is unavailable.
    let repository = continuous.as_ref().ok().and_then(|continuous| continuous.repository.as_ref());
    let (details, schedule) = match (&backups, &continuous) {
        (Ok(backups), Ok(_)) => (describe(backups, repository, job.as_ref()), backups.schedule.as_ref()),
        (Err(error), _) | (_, Err(error)) => (ui::notice(Tone::Warning, &error.detail), None),
    };

    let restore = if job.is_some() {
        "To restore everything, install the chart on empty volumes with `--set restore.from=NAME`. See k8s/README.md in the manual."
    } else {
        "To restore everything, run `althing init --restore LOCATION` on an empty machine. An encrypted \
         backup also needs `--identity KEY_FILE`. See docs/operators/restore.md in the manual."
    };
    let undelete = "To bring back one deleted user or room while the server runs, use `althing restore --user USER \
                    LOCATION` or `althing restore --room ROOM LOCATION`. See docs/operators/restore.md.";
    let earlier = "LOCATION is the destination above. Both commands take the newest point; add `--at TIME` for an \
                   earlier one. For the Helm chart, see k8s/README.md.";

    let body = html! {
        div id="problems" data-live { (problems) }
        div id="backups" data-live { (details) (deleted_card(&deleted)) }
        (ui::card("Restore", html! { (hint(restore)) (hint(undelete)) @if repository.is_some() { (hint(earlier)) } }))
    };
    let button = schedule.map(|schedule| start_form(schedule, repository).dialog(&visit));
    Ok(Reply::page(SECTION.title, body).actions(button.unwrap_or_default()))
}

fn start_form(schedule: &BackupSchedule, repository: Option<&BackupRepository>) -> Form {
    let BackupSchedule { destination, keep, .. } = schedule;
    let question = match repository {
        Some(_) => format!("Write a restorable point to {destination} now? Earlier points are kept."),
        None => format!(
            "Back up to {destination} now? Once the new backup is verified, all but the newest {keep} manual \
             backups will be deleted. Scheduled backups are kept."
        ),
    };
    Form::new(PATH, "Back up now").command("althing backup").fields(html! { p { (question) } })
}

fn describe(backups: &Backups, repository: Option<&BackupRepository>, job: Option<&BackupJob>) -> Html {
    let columns = ["Started", "Result", "Node", "Contents", "Location"];
    html! {
        @if let Some((repository, schedule)) = repository.zip(backups.schedule.as_ref()) {
            (continuous_card(repository, schedule)) (periods_card(repository))
        } @else {
            (schedule_card(backups, job))
        }
        (ui::card("Recent runs", html! {
            @if repository.is_some() { (hint("This list has the bases and the requested backups.")) }
            @if !backups.runs.is_empty() { (hint("Older backups in this list may have been deleted since.")) }
            (listing(&columns, backups.runs.iter().map(row), "No runs have been recorded. `althing backup FILE` makes a single backup."))
        }))
    }
}

fn continuous_card(repository: &BackupRepository, schedule: &BackupSchedule) -> Html {
    let newest = html! {
        @if let Some(age) = repository.age_s { strong { (describe_point_age(age)) } ", " }
        @if repository.restorable_at.is_some() { (time(repository.restorable_at)) } @else { "none yet" }
    };
    let mut facts = vec![("Newest restorable point", newest)];
    if let Some(problem) = &repository.problem {
        facts.push(("Problem", ui::prose(problem)));
    }
    if repository.pending_files > 0 {
        facts.push(("Files not backed up yet", html! { (repository.pending_files) }));
    }

    let points = match repository.has_minute_points {
        true => "every minute with changes".to_owned(),
        false => format!("every {} h", schedule.interval_hours),
    };
    let kept_hours = (schedule.keep as u64).saturating_mul(schedule.interval_hours.into());
    let kept = match kept_hours {
        48.. => format!("at least {} days", kept_hours / 24),
        _ => format!("at least {kept_hours} h"),
    };

    facts.extend([
        ("Destination", html! { (repository.destination) }),
        ("New points", html! { (points) }),
        ("Next base", time(Some(repository.next_base))),
        ("Kept for", html! { (kept) }),
        ("Encrypted", html! { @if schedule.is_encrypted { "yes" } @else { "no" } }),
    ]);
    let advice = "To change these settings, edit `[backup]` in the configuration file.";
    ui::card("Continuous backups", html! { (ui::facts(facts)) (hint(advice)) })
}

fn periods_card(repository: &BackupRepository) -> Html {
    let columns = ["From", "Until", "Points", "Size", "Location"];
    let if_empty =
        "This node finds no periods in the destination. The first one begins when a base is complete.";
    let body = html! {
        @if let Some(error) = &repository.listing_error {
            (ui::notice(Tone::Warning, format!("The periods are not known yet: {error}.")))
        }
        @if let Some(periods) = &repository.periods {
            (timeline(periods))
            (listing(&columns, periods.iter().rev().map(period_row), if_empty))
            @if !periods.is_empty() {
                (hint("Minutes without changes add no point, so an idle server's last period ends before its newest \
                       restorable point. Sizes exclude uploaded files."))
            }
        }
    };
    ui::card("Restorable periods", body)
}

/// A bar for each period, on an axis from the first point to the last. It is empty with fewer than two points.
fn timeline(periods: &[BackupPeriod]) -> Html {
    let first = periods.iter().filter_map(|period| period.from).map(|time| time.0).min();
    let last = periods.iter().filter_map(|period| period.until).map(|time| time.0).max();
    let Some((first, last)) = first.zip(last).filter(|(first, last)| first < last) else { return html! {} };
    let percent =
        |time: Timestamp| time.since(first).div_duration_f64(last.since(first)) * (100.0 - MIN_BAR_PERCENT);
    html! {
        div.timeline {
            svg role="img" aria-label="Timeline of the restorable periods" {
                @for period in periods {
                    @if let Some((from, until)) = period.from.zip(period.until) {
                        @let start = percent(from.0);
                        @let width = percent(until.0) - start + MIN_BAR_PERCENT;
                        @let tone = if period.problem.is_some() { Tone::Warning } else { Tone::Good };
                        rect class=(tone.class()) x=(format!("{start:.2}%")) width=(format!("{width:.2}%")) height="100%" {}
                    }
                }
            }
            (ui::time(first)) (ui::time(last))
        }
    }
}

fn period_row(period: &BackupPeriod) -> Html {
    html! {
        @if period.from.is_some() {
            td { (time(period.from)) } td { (time(period.until)) }
        } @else {
            td colspan="2" { (ui::badge(Tone::Plain, "no complete base")) }
        }
        td { (period.points) }
        td.name { (size(period.bytes)) }
        td.value {
            (period.location)
            @if let Some(problem) = &period.problem { div { (ui::badge(Tone::Warning, "problem")) " " (ui::prose(problem)) } }
        }
    }
}

fn schedule_card(backups: &Backups, job: Option<&BackupJob>) -> Html {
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
    ui::card("Schedule", html! { (ui::facts(facts)) (hint(advice)) })
}

fn deleted_card(deleted: &[DeletedBackup]) -> Html {
    if deleted.is_empty() {
        return html! {};
    }
    let rows =
        deleted.iter().map(|old| html! { td { (time(Some(old.deleted))) } td.value { (old.location) } });
    ui::card("Deleted by rotation", listing(&["Deleted", "Location"], rows, ""))
}

fn row(run: &ListedBackup) -> Html {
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
