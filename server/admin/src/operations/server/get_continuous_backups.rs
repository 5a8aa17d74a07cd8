//! Describes the continuous backups: their state in the store, and the periods in their repository.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::{Semaphore, oneshot};
use tokio::time::{Instant, timeout};

use althing_proto::time::Timestamp;
use althing_services::backup::continuous;
use althing_services::backup::repository::{self, Period};

use crate::operations::prelude::*;

/// How long a request waits for a listing. The API and the admin socket allow 30 seconds.
const LISTING_TIMEOUT: Duration = Duration::from_secs(15);
/// The same with `cached`. A console page allows two seconds.
const CACHED_TIMEOUT: Duration = Duration::from_secs(1);
/// The age at which `cached` starts a new listing even without a new point.
const REFRESH_AGE: Duration = Duration::from_mins(1);
/// Up to this age, `cached` returns the last listing while the next one is in progress.
const MAX_CACHED_AGE: Duration = Duration::from_mins(2);

/// Get the state of the continuous backups
///
/// Shows the newest restorable point, and lists the periods in `backup.destination` as the responding node sees it. If that takes
/// more than 15 seconds or fails, the response has the state without the periods.
#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct GetContinuousBackups {
    /// Accept periods that were listed up to two minutes ago, and wait only a second for newer ones. Use this for polling: a listing
    /// costs a bucket about ten requests for each week.
    #[serde(default)]
    pub cached: bool,
}

/// The continuous backups.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct ContinuousBackups {
    /// Null unless `backup.continuous` is set.
    pub repository: Option<BackupRepository>,
}

/// The state of a repository.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct BackupRepository {
    /// The folder or bucket.
    pub destination: String,
    /// The time up to which the data can be restored. It advances without a new point while nothing changes. Null before the first
    /// base is complete.
    pub restorable_at: Option<Time>,
    /// The seconds since then. Null if that time is missing or in the future.
    pub age_s: Option<u64>,
    /// Whether each minute with changes gets a point. False with PostgreSQL, which gets only bases.
    pub has_minute_points: bool,
    /// The number of uploaded files that are not in the repository yet.
    pub pending_files: u64,
    /// Why the server cannot write the backups, or why they need attention.
    pub problem: Option<String>,
    /// When the next base is due.
    pub next_base: Time,
    /// One item for each chain, the oldest first. Null if the destination cannot be listed.
    pub periods: Option<Vec<BackupPeriod>>,
    /// Why `periods` is null.
    pub listing_error: Option<String>,
}

/// The restorable points of one chain: a base, and the changes after it.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct BackupPeriod {
    /// The path or URL of the chain.
    pub location: String,
    /// The number of the server that wrote it. A restored server has a new one.
    pub server: String,
    /// Its first point. Null if the base is damaged, abandoned or still being written.
    pub from: Option<Time>,
    /// Its last point before any damage. Null if `from` is.
    pub until: Option<Time>,
    /// The number of restorable points.
    pub points: u64,
    /// Its size, without uploaded files.
    pub bytes: u64,
    /// The damage that the names and sizes of its objects show. `althing restore --check` also verifies their content.
    pub problem: Option<String>,
}

impl From<Period> for BackupPeriod {
    fn from(period: Period) -> Self {
        BackupPeriod {
            location: period.location,
            server: period.server,
            from: period.restorable.map(|(from, _)| Time(from)),
            until: period.restorable.map(|(_, until)| Time(until)),
            points: period.points,
            bytes: period.bytes,
            problem: period.problem,
        }
    }
}

/// PURE: the age of a point, such as "40 s ago".
pub fn describe_point_age(seconds: u64) -> String {
    match seconds {
        0..120 => format!("{seconds} s ago"),
        120..7_200 => format!("{} min ago", seconds / 60),
        7_200..172_800 => format!("{} h ago", seconds / 3_600),
        _ => format!("{} days ago", seconds / 86_400),
    }
}

impl Operation for GetContinuousBackups {
    type Output = ContinuousBackups;

    const SPEC: Spec = Spec::get("get_continuous_backups", "/v1/backups/continuous", Scope::ServerRead);

    async fn run(self, call: &Call<'_>) -> Result<ContinuousBackups, Error> {
        let config = call.node.config().backup.clone();
        let state = continuous::state(call.node).await?;
        let Some((state, destination)) = state.zip(config.destination.as_ref()) else {
            return Ok(ContinuousBackups { repository: None });
        };

        let request = ListingRequest {
            destination: destination.clone(),
            credentials_file: config.credentials_file.clone(),
            restorable_at: state.restorable_at,
            time: Instant::now(),
        };
        let listed = call.node.state::<PeriodLister>().periods(request, self.cached).await;

        let now = call.node.now();
        let past = state.restorable_at.filter(|time| !time.is_future(now));
        let repository = BackupRepository {
            destination: destination.display().to_string(),
            restorable_at: state.restorable_at.map(Time),
            age_s: past.map(|time| now.since(time).as_secs()),
            has_minute_points: call.node.storage.engine.records_changes(),
            pending_files: state.pending_files,
            problem: state.problem().map(str::to_owned),
            next_base: Time(state.next_base(&config, now)),
            listing_error: listed.as_ref().err().map(ToString::to_string),
            periods: listed.ok().map(|periods| periods.into_iter().map(BackupPeriod::from).collect()),
        };
        Ok(ContinuousBackups { repository: Some(repository) })
    }
}

#[derive(Debug, Clone, thiserror::Error)]
enum ListingError {
    #[error("the destination is slow or is not responding")]
    Timeout,
    #[error("{0:#}")]
    Failed(Arc<anyhow::Error>),
}

impl ListingError {
    fn failed(error: impl Into<anyhow::Error>) -> Self {
        ListingError::Failed(Arc::new(error.into()))
    }
}

#[derive(Clone)]
struct ListingRequest {
    destination: PathBuf,
    credentials_file: Option<PathBuf>,
    /// The listing includes the point for this time.
    restorable_at: Option<Timestamp>,
    time: Instant,
}

#[derive(Clone)]
struct Listing {
    request: ListingRequest,
    began: Instant,
    periods: Result<Vec<Period>, ListingError>,
}

/// Lists the repository on a separate thread, because a dead mount blocks it forever.
pub(crate) struct PeriodLister {
    /// The thread holds the only permit, so that blocked threads do not accumulate.
    permits: Arc<Semaphore>,
    last: Arc<Mutex<Option<Listing>>>,
}

impl Default for PeriodLister {
    fn default() -> Self {
        PeriodLister { permits: Arc::new(Semaphore::new(1)), last: Arc::default() }
    }
}

impl PeriodLister {
    async fn periods(&self, request: ListingRequest, cached: bool) -> Result<Vec<Period>, ListingError> {
        let limit = if cached { CACHED_TIMEOUT } else { LISTING_TIMEOUT };
        if let Ok(periods) = timeout(limit, self.list(request.clone(), cached)).await {
            return periods;
        }
        let recent = self.last_for(&request).filter(|last| cached && last.began.elapsed() < MAX_CACHED_AGE);
        recent.map_or(Err(ListingError::Timeout), |last| last.periods)
    }

    fn last_for(&self, request: &ListingRequest) -> Option<Listing> {
        self.last.lock().clone().filter(|last| last.request.destination == request.destination)
    }

    async fn list(&self, request: ListingRequest, cached: bool) -> Result<Vec<Period>, ListingError> {
        let permit = Arc::clone(&self.permits).acquire_owned().await.map_err(ListingError::failed)?;
        if let Some(last) = self.last_for(&request) {
            let is_recent =
                last.request.restorable_at == request.restorable_at && last.began.elapsed() < REFRESH_AGE;
            // Requests that have waited together share one listing.
            if last.began > request.time || (cached && is_recent) {
                return last.periods;
            }
        }

        let (reply, response) = oneshot::channel();
        let last = Arc::clone(&self.last);
        let began = Instant::now();
        let list = move || {
            let periods = repository::periods(&request.destination, request.credentials_file.as_deref())
                .map_err(ListingError::failed);
            *last.lock() = Some(Listing { request, began, periods: periods.clone() });
            drop(permit);
            let _timed_out = reply.send(periods);
        };

        std::thread::Builder::new()
            .name("backup-list".to_owned())
            .spawn(list)
            .map_err(ListingError::failed)?;
        response.await.map_err(ListingError::failed)?
    }
}
