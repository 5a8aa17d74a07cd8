//! The restorable periods of a repository, and the choice of the point that a restore takes.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, bail, ensure};

use althing_base::runtime::clock;
use althing_proto::time::Timestamp;

use super::chain::{Listed, Start, list_chains, list_lineages, read_json};
use super::history::{histories, server_name};
use super::names::{ChainName, Entry};
use super::objects::{Objects, Repository};
use crate::backup::destination::{Destination, MAX_CLOCK_SKEW, dated_name, is_dated};
use crate::backup::s3_client::is_denied;

/// A point that is older than this, compared with the requested time, gets a note.
const EXPECTED_DISTANCE: Duration = Duration::from_mins(2);

/// The same for the newest point, compared with the present.
const EXPECTED_AGE: Duration = Duration::from_hours(2);

/// The points of one chain.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Period {
    /// The path or URL of the chain.
    pub location: String,
    /// The number of the server that wrote it. A restored server has a new one.
    pub server: String,
    /// The first and the last whole point. `None` if the base is damaged, abandoned or still being written.
    pub restorable: Option<(Timestamp, Timestamp)>,
    /// Number of whole points.
    pub points: u64,
    /// The size of its objects, without uploaded files.
    pub bytes: u64,
    /// The damage that the names and sizes of its objects show.
    pub problem: Option<String>,
}

impl Listed {
    fn problem(&self) -> Option<String> {
        let gap = self.lineage.gap().map(|gap| gap.to_string());
        let fork =
            self.lineage.fork().map(|fork| format!("it is forked: another copy of the server wrote {fork}"));
        let stranger = self.lineage.strangers.iter().find(|name| !name.ends_with(".part"));
        gap.or(fork).or(stranger.map(|name| format!("{name:?} does not belong to it")))
    }

    fn period(&self, objects: &dyn Objects) -> Period {
        let times = || self.lineage.whole_points().map(|point| point.time);
        Period {
            location: objects.location(&self.name.to_string()),
            server: server_name(self.name.server),
            restorable: times().min().zip(times().max()),
            points: times().count() as u64,
            bytes: self.lineage.entries().fold(0, |sum, entry| sum.saturating_add(entry.size)),
            problem: self.problem(),
        }
    }
}

/// A repository, or one of its chains.
pub(super) struct Catalog {
    objects: Arc<dyn Objects>,
    chains: Vec<Listed>,
}

/// A point that can be restored, as far as the listing shows.
pub struct Point {
    pub(super) objects: Arc<dyn Objects>,
    pub(super) chain: ChainName,
    pub(super) start: Start,
    /// The entries from the start to the point.
    pub(super) path: Vec<Entry>,
    /// When the store had these rows.
    pub time: Timestamp,
    /// Notes for the operator before the restore, as sentences without their full stops.
    pub notes: Vec<String>,
}

impl Point {
    /// The path or URL of its chain.
    pub fn location(&self) -> String {
        self.objects.location(&self.chain.to_string())
    }
}

/// The advice after damage.
pub(super) fn advise(last_whole: Option<Timestamp>) -> String {
    match last_whole.map(Timestamp::to_xep0082) {
        Some(time) => format!("The last whole point before that is {time}: restore it with --at {time}"),
        None => "`althing backup list LOCATION` shows the periods that can be restored".to_owned(),
    }
}

impl Catalog {
    /// Lists all chains, or `only` one.
    pub(super) fn read(objects: Arc<dyn Objects>, only: Option<ChainName>) -> anyhow::Result<Self> {
        let names = only.map_or_else(|| list_chains(&*objects), |name| Ok(vec![name]))?;
        let chains = list_lineages(&*objects, names)?;
        Ok(Catalog { objects, chains })
    }

    pub(super) fn periods(&self) -> Vec<Period> {
        self.chains.iter().map(|chain| chain.period(&*self.objects)).collect()
    }

    /// The newest point up to `at` that `is_wanted` accepts, given whether it is whole. Of two with one time, the newer chain has fewer
    /// pieces to read.
    fn newest(
        &self,
        at: Option<Timestamp>,
        is_wanted: impl Fn(&Listed, bool) -> bool,
    ) -> Option<(&Listed, Entry)> {
        let points =
            self.chains.iter().flat_map(|chain| chain.lineage.points().map(move |point| (chain, point)));
        points
            .filter(|(chain, (point, is_whole))| {
                at.is_none_or(|at| point.time <= at) && is_wanted(chain, *is_whole)
            })
            .max_by_key(|(chain, (point, is_whole))| (point.time, *is_whole, chain.name))
            .map(|(chain, (point, _))| (chain, point))
    }

    fn choices(&self) -> String {
        let line = |period: Period| {
            let (from, until) = period.restorable?;
            let mib = period.bytes.div_ceil(1 << 20);
            Some(format!("\n{}  {} to {}  {mib} MiB", period.location, from.to_xep0082(), until.to_xep0082()))
        };
        self.periods().into_iter().filter_map(line).collect()
    }

    /// The newest point, or the last one up to `at`.
    pub(super) fn choose(&self, at: Option<Timestamp>, now: Timestamp) -> anyhow::Result<Point> {
        let Some((chain, point)) = self.newest(at, |_, _| true) else {
            let choices = self.choices();
            ensure!(!choices.is_empty(), "there is no restorable point: no base was completed");
            bail!("there is no point at or before that time. These periods can be restored:{choices}");
        };
        let location = self.objects.location(&chain.name.to_string());
        let path = chain.lineage.path_to(&point).map_err(|gap| {
            let whole = self.newest(at, |other, is_whole| is_whole && other.name.server == chain.name.server);
            anyhow::anyhow!("{location} is damaged: {gap}. {}", advise(whole.map(|(_, point)| point.time)))
        })?;
        ensure!(
            at.is_some() || point.time <= now.after(MAX_CLOCK_SKEW),
            "the newest point is dated in the future. Choose a time with --at:{}",
            self.choices()
        );

        let start: Start =
            read_json(&*self.objects, chain.name, path.first().context("the chain is empty")?)?;
        let predecessor = self.predecessor(chain.name.server, at)?;
        let mut notes =
            Vec::from_iter(chain.problem().map(|problem| format!("{location} has a problem: {problem}")));
        if let Some(other) = predecessor {
            let other = self.objects.location(&other.to_string());
            notes.push(format!(
                "this point is from a restored or rolled-back server. The last chain of the earlier server is {other}"
            ));
        }
        if at.is_none() && now.since(point.time) > EXPECTED_AGE {
            let hours = now.since(point.time).as_secs() / 3_600;
            notes.push(format!(
                "the newest point is {hours} hours old: after it, nothing changed or no backup was written"
            ));
        }
        if let Some(at) = at.filter(|at| at.since(point.time) > EXPECTED_DISTANCE) {
            notes.push(format!(
                "the last point before {} is {}: after it, nothing changed or no backup was written",
                at.to_xep0082(),
                point.time.to_xep0082()
            ));
        }

        Ok(Point {
            objects: Arc::clone(&self.objects),
            chain: chain.name,
            start,
            path,
            time: point.time,
            notes,
        })
    }

    /// The last point of each server that is later than `point`, the newest last. Unrelated servers that share the repository
    /// are left out.
    pub(super) fn ends_after(&self, point: &Point) -> anyhow::Result<Vec<anyhow::Result<Point>>> {
        let mut all = histories(&self.chains, None);
        if let Some((newest, others)) = all.split_last()
            && newest.find_conflict(&*self.objects, others)?.is_some()
        {
            all.retain(|history| history.server() == point.chain.server);
        }

        let later = all.into_iter().filter(|history| history.last_point > point.time);
        Ok(later.map(|history| self.find(|chain, _| chain == history.last_chain)).collect())
    }

    /// The newest point that `is_wanted` accepts, given its chain and its time.
    pub(super) fn find(&self, is_wanted: impl Fn(ChainName, Timestamp) -> bool) -> anyhow::Result<Point> {
        let points =
            self.chains.iter().flat_map(|chain| chain.lineage.points().map(move |point| (chain, point)));
        let (chain, (point, _)) = points
            .filter(|(chain, (point, _))| is_wanted(chain.name, point.time))
            .max_by_key(|(_, (point, is_whole))| (point.time, *is_whole))
            .context("there is no such point")?;

        let location = self.objects.location(&chain.name.to_string());
        let path =
            chain.lineage.path_to(&point).map_err(|gap| anyhow::anyhow!("{location} is damaged: {gap}"))?;
        let start = read_json(&*self.objects, chain.name, path.first().context("the chain is empty")?)?;
        let objects = Arc::clone(&self.objects);
        Ok(Point { objects, chain: chain.name, start, path, time: point.time, notes: Vec::new() })
    }

    /// The entries after `point` in its own chain, up to the last whole point that continues it.
    pub(super) fn continuation(&self, point: &Point) -> Vec<Entry> {
        let Some(chain) = self.chains.iter().find(|chain| chain.name == point.chain) else {
            return Vec::new();
        };
        let mut ends = Vec::from_iter(chain.lineage.whole_points().filter(|end| end.time > point.time));
        ends.sort_by_key(|end| std::cmp::Reverse(end.time));

        let mut paths = ends.iter().filter_map(|end| chain.lineage.path_to(end).ok());
        paths
            .find_map(|path| path.strip_prefix(point.path.as_slice()).map(<[Entry]>::to_vec))
            .unwrap_or_default()
    }

    /// The last chain of another server. Fails unless the history of `server` continues all others.
    fn predecessor(&self, server: u64, at: Option<Timestamp>) -> anyhow::Result<Option<ChainName>> {
        let (own, others): (Vec<_>, Vec<_>) =
            histories(&self.chains, at).into_iter().partition(|history| history.server() == server);
        let own = own.first().context("the chain has no point")?;
        ensure!(
            own.find_conflict(&*self.objects, &others)?.is_none(),
            "several servers have written here. Name one of these chains instead of the whole repository:{}",
            self.choices()
        );
        Ok(others.last().map(|other| other.last_chain))
    }
}

/// The repository at `path`, and the chain if `path` names one.
fn open(path: &Path, credentials_file: Option<&Path>) -> anyhow::Result<(Destination, Option<ChainName>)> {
    let destination = Destination::new(path, credentials_file)?;
    let (name, parent) = match &destination {
        Destination::Bucket(bucket) => (Some(bucket.name()), Destination::Bucket(bucket.parent())),
        Destination::Folder(_) => {
            let name = path.file_name().and_then(|name| name.to_str());
            (name, Destination::Folder(path.parent().unwrap_or(path).to_owned()))
        }
    };
    Ok(match name.and_then(ChainName::parse) {
        Some(chain) => (parent, Some(chain)),
        None => (destination, None),
    })
}

/// The chains in the repository at `path`, the oldest first.
///
/// # Errors
/// They cannot be listed.
pub fn periods(path: &Path, credentials_file: Option<&Path>) -> anyhow::Result<Vec<Period>> {
    let (destination, chain) = open(path, credentials_file)?;
    Ok(Catalog::read(Arc::new(Repository { destination, data_disk: None }), chain)?.periods())
}

/// The newest point in the repository or chain at `path`, or the last one up to `at`. `None` if there is no repository, or if no time is
/// given and a single-file backup in that place is newer. `credentials_file` has the variables for a bucket.
///
/// # Errors
/// The point is behind a gap, or the operator has to choose. The error says how to continue.
pub fn find_point(
    path: &Path,
    at: Option<Timestamp>,
    credentials_file: Option<&Path>,
) -> anyhow::Result<Option<Point>> {
    let (destination, chain) = open(path, credentials_file)?;
    let is_single_file = match &destination {
        Destination::Folder(_) => chain.is_none() && !path.is_dir(),
        Destination::Bucket(bucket) => is_dated(bucket.name()),
    };
    if is_single_file {
        return Ok(None);
    }

    let repository = Arc::new(Repository { destination, data_disk: None });
    let catalog = match Catalog::read(repository.clone(), chain) {
        // A policy that allows exactly one prefix denies a listing below an object.
        Err(error)
            if chain.is_none() && at.is_none() && is_denied(&error) && list_chains(&*repository).is_err() =>
        {
            return Ok(None);
        }
        catalog => catalog?,
    };
    if catalog.chains.is_empty() {
        return Ok(None);
    }

    if chain.is_none() && at.is_none() {
        let newest = catalog
            .newest(None, |_, _| true)
            .map(|(_, point)| dated_name(point.time.after(EXPECTED_DISTANCE)));
        if repository.destination.backups()?.pop().map(|backup| backup.name) > newest {
            return Ok(None);
        }
    }
    catalog.choose(at, clock::now()).map(Some)
}
