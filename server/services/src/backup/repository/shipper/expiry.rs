//! Deletes the chains that [`retention`](super::retention) lets expire, and the uploaded files that no remaining chain lists.
//!
//! The points of a chain go first, so an interrupted expiry leaves nothing that looks restorable. Its start goes last, so the next
//! expiry finds the rest.
//!
//! An operator may delete a chain to make room, which leaves its files behind. A listing can be incomplete, so they are deleted only after
//! a direct request for the chain's start has confirmed that it is gone.
//!
//! A file is listed as `needed` before it is written, and is deleted only when no remaining chain lists it, or none has its
//! recipients. Some S3 servers end a listing early, so an expiry stops if two listings of a chain contradict each other. The head
//! names the starts of the 16 oldest chains for the direct requests. The writer also makes them after a failed write, so a full
//! destination recovers without a restart.
//!
//! A chain lets older ones expire only after the files that its first point lists as `missing` are copied, deleted or lost. Later
//! uploads do not count, or a full destination would keep the chains whose expiry makes room for them.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use anyhow::{Context as _, ensure};
use tracing::info;

use super::retention::{Facts, Fate, decide};
use super::{Server, Shipper};
use crate::backup::repository::chain::{ChainEnd, Damage, FileList, Start, Summary, list_entries, read_json};
use crate::backup::repository::lineage::Lineage;
use crate::backup::repository::names::{ChainName, Entry, FILE_SHARDS, FileFolder, Hash, Kind};
use crate::backup::repository::objects::Objects;
use crate::backup::repository::state::Task;
use crate::backup::s3_client::is_unanswered;

const EXPIRY_INTERVAL: Duration = Duration::from_hours(3);
/// The delay after a failure. Object Lock refuses deletions for days.
const EXPIRY_RETRY_DELAY: Duration = Duration::from_mins(10);
/// Number of objects that one step deletes.
const DELETIONS_PER_STEP: usize = 32;
/// Number of chains that the state remembers. It is stored every minute, and operators delete the oldest chains.
const MAX_KNOWN_CHAINS: usize = 16;

/// The entries that a step deletes.
#[derive(Clone, Copy)]
enum Part {
    Points,
    RowsAndChanges,
    All,
}

enum Step {
    Survey(ChainName),
    Decide,
    Strip(ChainName, Part),
    FindLists(ChainName),
    ReadList(ChainName, Entry),
    FindUnlistedFiles(FileFolder, u8),
    /// An object comes with the name of its file, if a new piece could still need that.
    Delete(Vec<(String, Option<Hash>)>),
    Report(ChainName),
    /// Nothing is left of these chains, including their files.
    Forget(Vec<ChainName>),
}

/// An expiry in progress.
#[derive(Default)]
pub(super) struct Expiry {
    steps: VecDeque<Step>,
    chains: Vec<Facts>,
    /// Number of each chain's lists of files. Some servers end a listing early, so a second one has to confirm it.
    lists: BTreeMap<ChainName, usize>,
    /// The recipients of the remaining chains. The files for all others are deleted.
    recipients: BTreeSet<Hash>,
    /// The files that the remaining chains list.
    needed: BTreeSet<Hash>,
    warning: Option<String>,
}

impl Expiry {
    /// Keeps files that a new piece needs. A restored user's files return with their old names.
    pub(super) fn spare(&mut self, files: &[Hash]) {
        self.needed.extend(files);
    }

    fn do_next(&mut self, steps: impl DoubleEndedIterator<Item = Step>) {
        steps.rev().for_each(|step| self.steps.push_front(step));
    }

    fn delete_next(&mut self, objects: &[(String, Option<Hash>)]) {
        self.do_next(objects.chunks(DELETIONS_PER_STEP).map(|objects| Step::Delete(objects.to_vec())));
    }
}

fn file_lists(lineage: &Lineage) -> impl DoubleEndedIterator<Item = Entry> {
    lineage.entries().filter(|entry| entry.kind == Kind::Files)
}

/// Whether the first point, which ends `path`, lacks one of the `uncopied` files. If these are unknown, each missing file counts.
/// Later uploads do not count, or a full destination would keep the chains whose expiry makes room for them.
fn lacks_files(
    objects: &dyn Objects,
    chain: ChainName,
    path: &[Entry],
    uncopied: Option<&BTreeSet<Hash>>,
) -> anyhow::Result<bool> {
    if uncopied.is_some_and(BTreeSet::is_empty) {
        return Ok(false);
    }

    let after_base = path.iter().skip_while(|entry| entry.kind != Kind::Summary);
    for entry in after_base.filter(|entry| entry.kind == Kind::Files) {
        let missing = match read_json::<FileList>(objects, chain, entry) {
            Err(error) if error.is::<Damage>() => return Ok(true),
            list => list?.missing,
        };
        if missing.iter().any(|file| uncopied.is_none_or(|uncopied| uncopied.contains(file))) {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Requests the start of a chain directly.
fn is_gone(objects: &dyn Objects, start: &ChainEnd) -> anyhow::Result<bool> {
    let path = start.entry.path(start.chain);
    Ok(objects.get(&path).with_context(|| format!("cannot read {}", objects.location(&path)))?.is_none())
}

fn survey(
    objects: &dyn Objects,
    name: ChainName,
    lineage: &Lineage,
    uncopied: Option<&BTreeSet<Hash>>,
) -> anyhow::Result<Facts> {
    let first = lineage.whole_points().min_by_key(|point| point.time);
    let path = first.map(|point| lineage.path_to(&point)).transpose()?.unwrap_or_default();
    let summary = path.iter().find(|entry| entry.kind == Kind::Summary);
    let manifest = match summary.map(|entry| read_json::<Summary>(objects, name, entry)).transpose() {
        Err(error) if error.is::<Damage>() => None,
        summary => summary?.map(|summary| summary.manifest),
    };
    let has_points = lineage.points().next().is_some();
    Ok(Facts {
        name,
        has_points,
        restorable_from: first.map(|point| point.time),
        has_gap: lineage.gap().is_some(),
        has_uncopied_files: lacks_files(objects, name, &path, uncopied)?,
        manifest,
    })
}

impl<S: Server> Shipper<S> {
    pub(super) fn continue_expiry(&mut self, objects: &dyn Objects) -> anyhow::Result<()> {
        let Some(mut expiry) = self.expiry.take() else {
            let steps =
                self.own_chains(objects)?.into_iter().map(Step::Survey).chain([Step::Decide]).collect();
            self.expiry = Some(Expiry { steps, ..Expiry::default() });
            return Ok(());
        };
        let Some(step) = expiry.steps.pop_front() else {
            self.set_problem(Task::Expiry, expiry.warning);
            self.due.insert(Task::Expiry, self.server.elapsed() + EXPIRY_INTERVAL);
            return Ok(());
        };
        let result = self.run_expiry_step(objects, &mut expiry, step);
        self.expiry = Some(expiry);
        result.context("older backups cannot be deleted")
    }

    /// After a failed write: begins an expiry if a chain has been deleted, because its files may be what fills the destination.
    pub(super) fn look_for_freed_space(&mut self, objects: &dyn Objects, write_error: &anyhow::Error) {
        if is_unanswered(write_error) || objects.ensure_present().is_err() {
            return;
        }

        // The write's error is already reported, so a failed lookup only ends the search.
        let mut lookups = self.state.known_chains.iter().map(|start| is_gone(objects, start));
        if matches!(lookups.find(|gone| !matches!(gone, Ok(false))), Some(Ok(true))) {
            self.due.remove(&Task::Expiry);
        }
    }

    fn remember_chain(&mut self, chain: ChainName, lineage: &Lineage) {
        let known = &mut self.state.known_chains;
        known.retain(|start| start.chain.server == chain.server);
        if let Some(entry) = lineage.entries().find(|entry| entry.kind == Kind::Start)
            && known.iter().all(|start| start.chain != chain)
        {
            known.push(ChainEnd { chain, entry });
            known.sort_unstable_by_key(|start| start.chain.number);
            known.truncate(MAX_KNOWN_CHAINS);
        }
    }

    /// The known chains that someone else has deleted. Fails if one is only absent from the listing.
    fn removed_chains(&self, objects: &dyn Objects, listed: &[Facts]) -> anyhow::Result<Vec<ChainName>> {
        let mut removed = Vec::new();
        for start in &self.state.known_chains {
            let is_own = Some(start.chain.server) == self.state.server;
            if is_own && listed.iter().all(|chain| chain.name != start.chain) {
                ensure!(is_gone(objects, start)?, "the listing lacks {}", start.chain);
                removed.push(start.chain);
            }
        }
        Ok(removed)
    }

    fn run_expiry_step(
        &mut self,
        objects: &dyn Objects,
        expiry: &mut Expiry,
        step: Step,
    ) -> anyhow::Result<()> {
        match step {
            Step::Survey(chain) => {
                let lineage = list_entries(objects, chain)?;
                let location = objects.location(&chain.to_string());
                if let Some(current) = self.state.chain.as_ref().filter(|current| current.end.chain == chain)
                {
                    lineage.path_to(&current.end.entry).with_context(|| location.clone())?;
                } else if let Some(gap) = lineage.gap() {
                    expiry.warning =
                        Some(format!("{location} is damaged, so its later points are lost: {gap}"));
                }
                // A bucket with versions still lists the folder of a deleted chain.
                if !lineage.is_empty() {
                    expiry.lists.insert(chain, file_lists(&lineage).count());
                    // Without a current chain, the writer does not look for the files that its predecessor has left.
                    let uncopied = self.state.chain.as_ref().and_then(|_| self.backlog.uncopied_files());
                    expiry.chains.push(survey(objects, chain, &lineage, uncopied.as_ref())?);
                    self.remember_chain(chain, &lineage);
                }
            }
            Step::Decide => self.plan_expiry(objects, expiry)?,

            Step::Strip(chain, part) => {
                let lineage = list_entries(objects, chain)?;
                ensure!(
                    matches!(part, Part::Points) || lineage.points().next().is_none(),
                    "the listings of {chain} differ"
                );
                let is_deleted = |entry: &Entry| match part {
                    Part::Points => entry.kind == Kind::Point,
                    Part::RowsAndChanges => matches!(entry.kind, Kind::Rows | Kind::Changes),
                    Part::All => true,
                };
                // A crash leaves partial files. Other strangers are the operator's.
                let partial = lineage.strangers.iter().filter(|name| name.ends_with(".part"));
                let entries = lineage.entries().rev().filter(is_deleted).map(|entry| entry.path(chain));
                let paths = partial.map(|name| format!("{chain}/{name}")).chain(entries);
                expiry.delete_next(&Vec::from_iter(paths.map(|path| (path, None))));
            }

            Step::FindLists(chain) => {
                let lineage = list_entries(objects, chain)?;
                let count = file_lists(&lineage).count();
                ensure!(
                    expiry.lists.get(&chain).is_none_or(|seen| *seen <= count),
                    "the listings of {chain} differ"
                );
                // Without its start, nothing of a chain can be restored.
                if let Some(start) = lineage.entries().find(|entry| entry.kind == Kind::Start) {
                    expiry.recipients.insert(read_json::<Start>(objects, chain, &start)?.setup.recipients);
                }
                expiry.do_next(file_lists(&lineage).map(|entry| Step::ReadList(chain, entry)));
            }
            Step::ReadList(chain, entry) => {
                expiry.needed.extend(read_json::<FileList>(objects, chain, &entry)?.needed)
            }

            Step::FindUnlistedFiles(folder, shard) => {
                let is_used = folder == self.file_folder() || expiry.recipients.contains(&folder.recipients);
                let folder = folder.shard(shard);
                let mut unlisted = Vec::new();
                for object in objects.list(&folder)?.objects {
                    let file = object.name.split('.').next().and_then(Hash::parse);
                    if file.is_some_and(|file| !is_used || !expiry.needed.contains(&file)) {
                        let path = format!("{folder}/{}", object.name);
                        unlisted.push((path, if is_used { file } else { None }));
                    }
                }
                expiry.delete_next(&unlisted);
            }
            Step::Delete(doomed) => {
                // This fails if another writer has run since the plan was made.
                self.swap()?;
                for (path, _) in
                    doomed.iter().filter(|(_, file)| file.is_none_or(|file| !expiry.needed.contains(&file)))
                {
                    objects.delete(path).with_context(|| objects.location(path))?;
                }
            }

            Step::Report(chain) => {
                let path = objects.location(&chain.to_string());
                info!(path, "an expired chain of backups was deleted");
                self.server.record_deleted(path);
                // This history now begins later, so it may continue another.
                self.search_due = Duration::ZERO;
            }
            Step::Forget(chains) => self.state.known_chains.retain(|start| !chains.contains(&start.chain)),
        }
        Ok(())
    }

    fn plan_expiry(&self, objects: &dyn Objects, expiry: &mut Expiry) -> anyhow::Result<()> {
        let period =
            Duration::from_secs(self.config.keep as u64 * u64::from(self.config.interval_hours) * 3_600);
        let current = self.state.chain.as_ref().map(|chain| chain.end.chain);
        let fates = decide(&expiry.chains, current, self.server.expiry_time()?, period);
        let is_listed = |current| expiry.chains.iter().any(|chain| chain.name == current);
        ensure!(current.is_none_or(is_listed), "the listing lacks the current chain");
        let mut deleted = self.removed_chains(objects, &expiry.chains)?;

        let mut kept = Vec::new();
        let mut expired = Vec::new();
        for (chain, fate) in std::mem::take(&mut expiry.chains).into_iter().zip(fates) {
            match fate {
                Fate::Expire => {
                    expiry.steps.extend(chain.has_points.then_some(Step::Strip(chain.name, Part::Points)));
                    expired.push(chain);
                    continue;
                }
                Fate::Keep => {}
                Fate::DropRows => expiry.steps.push_back(Step::Strip(chain.name, Part::RowsAndChanges)),
                Fate::KeepAfterLoss(loss) => {
                    let location = objects.location(&chain.name.to_string());
                    expiry.warning =
                        Some(format!("{loss}, so {location} was kept. If this is intended, delete it"));
                }
            }
            kept.push(chain.name);
        }
        deleted.extend(expired.iter().map(|chain| chain.name));
        if deleted.is_empty() {
            return Ok(());
        }

        // The chain that has listed a half-written file may be among the deleted ones.
        expiry.needed.extend(self.backlog.begun_files());
        expiry.steps.extend(expired.iter().map(|chain| Step::Strip(chain.name, Part::RowsAndChanges)));
        expiry.steps.extend(kept.into_iter().map(Step::FindLists));
        for folder in objects.list("")?.folders.iter().filter_map(|name| FileFolder::parse(name)) {
            if Some(folder.server) == self.state.server {
                expiry.steps.extend((0..FILE_SHARDS).map(|shard| Step::FindUnlistedFiles(folder, shard)));
            }
        }
        for chain in expired {
            expiry.steps.push_back(Step::Strip(chain.name, Part::All));
            expiry.steps.extend(chain.has_points.then_some(Step::Report(chain.name)));
        }
        expiry.steps.push_back(Step::Forget(deleted));
        Ok(())
    }

    /// An expiry that could not even begin is retried as soon as any other task, so that its warning ends with the outage.
    pub(super) fn fail_expiry(&mut self) {
        if self.expiry.take().is_some() {
            self.due.insert(Task::Expiry, self.server.elapsed() + EXPIRY_RETRY_DELAY);
        }
    }
}
