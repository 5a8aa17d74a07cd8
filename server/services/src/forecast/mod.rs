//! Warns weeks before a disk or a PostgreSQL table fills up. Each node keeps its own history, outside the store.
//!
//! It also warns when the store outgrows the pods' grace period, and when the embedded store is heading for a size that calls
//! for PostgreSQL.

mod copy_time;
mod final_size;
mod trend;

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use tokio::task::spawn_blocking;
use tracing::info;

use althing_base::config::{Backend, Config};
use althing_engine::core::context::NodeContext;
use althing_engine::core::jobs::{Job, Next, Scope};
use althing_storage::Engine;
use althing_storage::postgres::{MAX_TABLE_BYTES, table_sizes};
use althing_upload as upload;

use self::final_size::{FinalSize, Retention};
use self::trend::{Forecast, Trend};
use crate::conditions::{self, Condition, Severity, Topic};
use crate::{deployment, file_systems, state_file};

const NAME: &str = "forecast";
/// The [`Trends`], in the data directory.
const FILE: &str = "growth.json";
const INTERVAL: Duration = Duration::from_mins(1);
/// The interval until the database has reported its size.
const RETRY_DELAY: Duration = Duration::from_secs(1);
const DAY_MS: u64 = 86_400_000;
/// The key of the embedded store's own history.
const STORE_SUBJECT: &str = "store_size";
/// The [`Space::subject`] of the disk that holds that store.
const DATA_DISK_SUBJECT: &str = "data_growth";
/// The key of the uploaded files' own history.
const FILES_SUBJECT: &str = "file_size";
/// The [`Space::subject`] of their disk, if they have their own.
const UPLOAD_DISK_SUBJECT: &str = "upload_growth";

/// The histories, by [`Space::subject`].
type Trends = BTreeMap<String, Trend>;

/// A disk or table that can fill up.
struct Space {
    subject: String,
    /// `None` if all nodes share it.
    node: Option<String>,
    title: String,
    fix: &'static str,
    used_bytes: u64,
    /// The usage at which new data is rejected.
    capacity_bytes: u64,
}

impl Space {
    fn condition(self, forecast: Forecast) -> Condition {
        let when = match forecast.days_left {
            ..2 => "within two days".to_owned(),
            days => format!("in about {days} days"),
        };
        let title = self.title;
        let mib = forecast.bytes_per_day.div_ceil(1 << 20);
        let summary = format!("{title} will be full {when}: usage is growing by {mib} MiB a day.");
        let condition = Condition::new(Topic::Disk, Severity::Warning, summary, self.fix).about(self.subject);
        Condition { node: self.node, ..condition }
    }
}

/// Keeps the conditions up to date. Never returns.
pub async fn run(node: Arc<NodeContext>) {
    if node.config().storage.backend == Backend::Memory {
        return std::future::pending().await;
    }
    let file = node.config().node.data_dir.join(FILE);
    let mut trends: Trends = state_file::load(&file).await.unwrap_or_else(|error| {
        info!(path = %file.display(), %error, "the disk usage history cannot be read, and starts empty");
        Trends::new()
    });
    let round = async || update(&node, &mut trends, &file).await;
    Job::new(NAME, INTERVAL, Scope::EveryNode).run(&node, round).await;
}

async fn update(node: &NodeContext, trends: &mut Trends, file: &Path) -> anyhow::Result<Next> {
    let config = Arc::clone(&node.config());
    let compaction_bytes = node.storage.engine.compaction_bytes();
    let mut spaces = Vec::new();
    let mut next = Next::Interval;
    match node.storage.engine.postgres().map(|database| database.status()) {
        // An outage has its own condition, and must not resolve these.
        Some(status) if !status.is_connected => return Ok(Next::After(RETRY_DELAY)),
        Some(status) if status.bytes == 0 => next = Next::After(RETRY_DELAY),
        Some(status) => spaces = measure_database(&config, status.bytes).await?,
        None => {}
    }
    let log_bytes = node.storage.engine.log_bytes();
    spaces.extend(spawn_blocking(move || measure_disks(&config, compaction_bytes, log_bytes)).await?);

    let day = node.now().as_millis() / DAY_MS;
    let before = trends.clone();
    let mut found = Vec::new();
    let free_on = |subject: &str| {
        let disk = spaces.iter().find(|space| space.subject == subject)?;
        Some(disk.capacity_bytes.saturating_sub(disk.used_bytes))
    };
    let free_bytes = free_on(DATA_DISK_SUBJECT);
    let free_upload_bytes = free_on(UPLOAD_DISK_SUBJECT);
    for space in spaces {
        let trend = trends.entry(space.subject.clone()).or_default();
        if let Some(forecast) = trend.update(day, space.used_bytes, space.capacity_bytes) {
            found.push(space.condition(forecast));
        }
    }
    trends.retain(|_, trend| !trend.is_stale(day));
    conditions::set_part(node, Topic::Disk, NAME, found);

    // The disks' histories are saved even if the store cannot be measured.
    let checked = check_final_size(node, trends, day, free_bytes).await;
    let left_by_store = free_bytes.map(|free| free.saturating_sub(*checked.as_ref().unwrap_or(&0)));
    check_files(node, trends, day, free_upload_bytes.or(left_by_store));

    // A full or failing disk has its own condition.
    if *trends != before
        && let Err(error) = state_file::save(file, &*trends).await
    {
        info!(path = %file.display(), %error, "the disk usage history cannot be saved");
    }

    checked?;
    check_copy_time(node).await?;
    Ok(next)
}

/// `free_bytes` is the usable space that is left on the data disk. Returns the space that the store will still take.
async fn check_final_size(
    node: &NodeContext,
    trends: &mut Trends,
    day: u64,
    free_bytes: Option<u64>,
) -> anyhow::Result<u64> {
    let engine = &node.storage.engine;
    // A failed store has its own condition, and a restore would distort the day's lowest size.
    if engine.postgres().is_some() || engine.failure().is_some() || engine.is_restoring() {
        return Ok(0);
    }

    let bytes = engine.size_on_disk().await?;
    let trend = trends.entry(STORE_SUBJECT.to_owned()).or_default();
    trend.record(day, bytes);

    let retention = Retention::longest(&node.config());
    let forecast = trend.growth().and_then(|growth| FinalSize::of(growth, retention));
    let warning = forecast.and_then(|forecast| forecast.warning(trend.is_warning));
    trend.is_warning = warning.is_some();

    let mut found = Vec::from_iter(warning);
    if let (Some(forecast), Some(free_bytes)) = (forecast, free_bytes) {
        found.extend(forecast.disk_notice(&node.config().node.name, bytes.saturating_add(free_bytes)));
    }
    conditions::set_part(node, Topic::StoreSize, NAME, found);
    Ok(forecast.map_or(0, |forecast| forecast.remaining_bytes()))
}

/// `free_bytes` is the space that is left for uploaded files.
fn check_files(node: &NodeContext, trends: &mut Trends, day: u64, free_bytes: Option<u64>) {
    let Some(bytes) = upload::stored_bytes(node).filter(|bytes| *bytes > 0) else { return };
    let trend = trends.entry(FILES_SUBJECT.to_owned()).or_default();
    trend.record(day, bytes);

    let config = node.config();
    let forecast = trend.growth().and_then(|growth| FinalSize::of(growth, Retention::of_files(&config)));
    let notice =
        forecast.zip(free_bytes).and_then(|(forecast, free)| forecast.files_notice(&config.node.name, free));
    conditions::set_part(node, Topic::StoreSize, FILES_SUBJECT, Vec::from_iter(notice));
}

async fn check_copy_time(node: &NodeContext) -> anyhow::Result<()> {
    let engine = &node.storage.engine;
    // A single server and PostgreSQL have no replicas to fill.
    let (Some(timeout), Engine::Replicated(_)) = (deployment::copy_timeout(), engine) else { return Ok(()) };

    let found = copy_time::condition(engine.size_on_disk().await?, timeout);
    conditions::set_part(node, Topic::Replicas, NAME, Vec::from_iter(found));
    Ok(())
}

/// Blocks. A directory that does not exist is skipped.
fn measure_disks(config: &Config, compaction_bytes: u64, log_bytes: u64) -> Vec<Space> {
    let measure = |disk: &str, path: &Path, reserve: u64, fix: &'static str| {
        let stat = rustix::fs::statvfs(path).ok()?;
        let name = &config.node.name;
        let total = stat.f_blocks.saturating_mul(stat.f_frsize);
        Some(Space {
            subject: format!("{disk}_growth"),
            node: Some(name.clone()),
            title: format!("The {disk} disk of {name}"),
            fix,
            used_bytes: total.saturating_sub(stat.f_bavail.saturating_mul(stat.f_frsize)),
            capacity_bytes: total.saturating_sub(reserve).saturating_sub(compaction_bytes),
        })
    };

    let reserve = config.storage.reserve_bytes();
    let fix = "Enlarge the disk, or lower archive.retention_days or upload.expiry_days.";
    let mut spaces = Vec::from_iter(measure("data", &config.node.data_dir, reserve, fix));
    if let Some(data) = spaces.first_mut() {
        // The Raft log gives way to other data, so it cannot fill the disk.
        data.used_bytes = data.used_bytes.saturating_sub(log_bytes);
    }
    if file_systems::has_upload_disk(config) {
        let fix = "Enlarge the disk, or lower upload.expiry_days.";
        spaces.extend(measure("upload", &config.upload_directory(), reserve.saturating_mul(2), fix));
    }
    spaces
}

async fn measure_database(config: &Config, bytes: u64) -> anyhow::Result<Vec<Space>> {
    let mut spaces = vec![Space {
        subject: "database_growth".to_owned(),
        node: None,
        title: "The database's disk".to_owned(),
        fix: "Enlarge the disk and raise health.database_gib, or lower archive.retention_days.",
        used_bytes: bytes,
        capacity_bytes: match config.health.database_gib {
            0 => u64::MAX,
            gib => gib.saturating_mul(1 << 30),
        },
    }];

    // A smaller database is months from the limit, and is spared the additional connection.
    if bytes > MAX_TABLE_BYTES / 4
        && let Some(options) = config.storage.postgres()
    {
        for (table, used_bytes) in table_sizes(&options).await? {
            spaces.push(Space {
                subject: format!("{table}_growth"),
                node: None,
                title: format!("The table {table}, which PostgreSQL limits to 32 TiB,"),
                fix: "Lower archive.retention_days, or partition the table: see docs/operators/postgresql.md.",
                used_bytes,
                capacity_bytes: MAX_TABLE_BYTES,
            });
        }
    }
    Ok(spaces)
}
