//! `althing backup list`: the restorable periods, and the recent attempts.

use std::path::{Path, PathBuf};

use anyhow::{Context as _, bail};
use clap::Args;

use althing_admin::operations::server::{
    BackupPeriod, BackupRepository, GetBackups, GetContinuousBackups, ListedBackup, describe_point_age,
};
use althing_admin::operations::values::Time;
use althing_admin::telemetry::Printable;
use althing_base::runtime::clock;
use althing_services::backup::destination::{newest_backup, open_backup, versions_hint};
use althing_services::backup::repository;
use althing_services::backup::writing::uploaded_files;

use super::credentials_file;
use crate::cli::CommonOptions;
use crate::cli::connection::Connection;
use crate::cli::console::{Format, print_next};
use crate::cli::local_time::LocalZone;

/// Arguments of `althing backup list`.
#[derive(Debug, Args)]
pub(super) struct ListArgs {
    #[command(flatten)]
    common: CommonOptions,
    /// List only the periods in this repository, without a server: a folder, or s3://BUCKET/PREFIX, using the credentials in
    /// AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or else backup.credentials_file
    #[arg(value_name = "LOCATION")]
    location: Option<PathBuf>,
}

pub(super) fn list(args: &ListArgs) -> anyhow::Result<()> {
    let format = args.common.format;
    if let Some(location) = &args.location {
        let credentials = credentials_file(args.common.config_file());
        return print_periods(format, read_periods(location, credentials.as_deref())?);
    }
    let mut node = args.common.open()?;
    if !format.json
        && let Some(repository) = read_repository(&mut node, false)?
    {
        print_repository(format, repository)?;
    }

    let zone = other_zone();
    let row = |run: ListedBackup| {
        let status = format!("{:?}", run.status).to_lowercase();
        let accounts = run.accounts.to_string();
        let problem = run.problem.unwrap_or_default();
        let mut cells = vec![run.began.0.to_xep0082(), status, accounts, mebibytes(run.bytes), run.location];
        cells.extend(zone.as_ref().map(|zone| zone.format(run.began.0)));
        cells.push(problem);
        cells
    };
    let mut head = vec!["BEGAN", "STATUS", "ACCOUNTS", "MIB", "LOCATION"];
    if zone.is_some() {
        head.push("LOCAL TIME");
    }
    head.push("PROBLEM");
    format.list(&head, node.run(&GetBackups {})?.runs, row)
}

/// The local zone, unless it equals UTC. Its columns follow the location, so that scripts find the others in the same places.
fn other_zone() -> Option<LocalZone> {
    let zone = LocalZone::load();
    (!zone.is_utc_at(clock::now())).then_some(zone)
}

/// `None` unless the backups are continuous.
pub(super) fn read_repository(
    node: &mut Connection,
    cached: bool,
) -> anyhow::Result<Option<BackupRepository>> {
    Ok(node.run(&GetContinuousBackups { cached })?.repository)
}

fn print_repository(format: Format, repository: BackupRepository) -> anyhow::Result<()> {
    let newest = match (repository.restorable_at, repository.age_s) {
        (Some(time), Some(age)) => format!("{} ({})", time.0.to_xep0082(), describe_point_age(age)),
        (Some(time), None) => format!("{} (in the future)", time.0.to_xep0082()),
        (None, _) => "none yet".to_owned(),
    };
    print_next(format_args!("Newest restorable point: {newest}"))?;
    if let Some((zone, time)) = other_zone().zip(repository.restorable_at) {
        print_next(format_args!("In local time: {}", zone.format(time.0)))?;
    }
    print_next(format_args!("Next base: {}", repository.next_base.0.to_xep0082()))?;
    if repository.pending_files > 0 {
        print_next(format_args!("Not backed up yet: {}", uploaded_files(repository.pending_files)))?;
    }
    if let Some(problem) = &repository.problem {
        print_next(format_args!("Problem: {}", Printable(problem)))?;
    }

    match repository.periods {
        None => {
            let error = repository.listing_error.unwrap_or_default();
            print_next(format_args!("\nThe restorable periods are unknown: {}", Printable(&error)))?;
        }
        Some(periods) if periods.is_empty() => {
            print_next(format_args!(
                "\nThis node finds no restorable periods in {}.",
                repository.destination
            ))?;
        }
        Some(periods) => {
            print_next("\nRestorable periods (minutes without changes add no point):")?;
            print_periods(format, periods)?;
        }
    }

    print_next("\nRecent bases and requested backups:")
}

fn print_periods(format: Format, periods: Vec<BackupPeriod>) -> anyhow::Result<()> {
    let zone = other_zone();
    let row = |period: BackupPeriod| {
        let ends = [period.from, period.until];
        let [from, until] = ends.map(|time| time.map_or("-".to_owned(), |Time(time)| time.to_xep0082()));
        let unfinished = if period.from.is_none() { "its base is not complete" } else { "" };
        let problem = period.problem.unwrap_or(unfinished.to_owned());
        let mut cells =
            vec![from, until, period.points.to_string(), mebibytes(period.bytes), period.location];
        if let Some(zone) = &zone {
            cells.extend(ends.map(|time| time.map_or("-".to_owned(), |Time(time)| zone.format(time))));
        }
        cells.push(problem);
        cells
    };

    let mut head = vec!["FROM", "UNTIL", "POINTS", "MIB", "LOCATION"];
    if zone.is_some() {
        head.extend(["LOCAL FROM", "LOCAL UNTIL"]);
    }
    head.push("PROBLEM");
    format.list(&head, periods, row)
}

fn mebibytes(bytes: u64) -> String {
    bytes.div_ceil(1 << 20).to_string()
}

/// The periods at `location`. Without any, the error says what is there instead.
fn read_periods(location: &Path, credentials_file: Option<&Path>) -> anyhow::Result<Vec<BackupPeriod>> {
    let periods =
        if location.is_file() { Vec::new() } else { repository::periods(location, credentials_file)? };
    // The name of a chain that does not exist yields an empty period.
    if periods.iter().any(|period| period.bytes > 0) {
        return Ok(periods.into_iter().map(BackupPeriod::from).collect());
    }
    let name = location.display();
    let newest = newest_backup(location, credentials_file)
        .with_context(|| format!("{name} has no continuous backups"))?;
    if newest != location {
        bail!(
            "{name} has only single-file backups, which have no periods. The newest is {}",
            newest.display()
        );
    }
    if open_backup(location, credentials_file).is_ok() {
        bail!("{name} is a file, not a repository. If it is a backup, `althing restore --check` verifies it");
    }
    bail!(
        "there are no backups in {name}. Name the folder or bucket prefix that was set as backup.destination{}",
        versions_hint(location)
    )
}
