//! Begins a new chain, and writes its base from a snapshot of the store. The chain becomes the current one with its first point.

use std::time::Duration;

use anyhow::{Context as _, anyhow};
use tracing::info;

use althing_base::config::Backup;
use althing_proto::time::Timestamp;
use althing_storage::embedded::backup::changes::backed_up_rows;
use althing_storage::embedded::backup::{LARGE_PART_BYTES, split_rows};
use althing_storage::{BackupRun, DiskFile};

use super::files::{FileSet, Inventory, list_files};
use super::piece::{settings_hash, time_of};
use super::{Chunks, Duty, Server, Shipper};
use crate::backup::file::{Header, Totals};
use crate::backup::repository::chain::{ChainEnd, Start, Summary, list_entries};
use crate::backup::repository::history::server_name;
use crate::backup::repository::names::{ChainName, Hash, Kind};
use crate::backup::repository::objects::Objects;
use crate::backup::repository::packing::{Packer, files_in};
use crate::backup::repository::state::{OpenChain, State, Task};
use crate::backup::rotation::Manifest;
use crate::backup::schedule::slot_after;

/// A chain with pieces is replaced at the first `backup.time` after this age, which makes a week.
const CHAIN_AGE: Duration = Duration::from_secs((6 * 24 + 12) * 3_600);
/// How long the steps of a base may fail before it starts over.
const MAX_FAILING_TIME: Duration = Duration::from_mins(4);
/// The longest delay before a base starts over, while there is no current chain.
const MAX_URGENT_DELAY: Duration = Duration::from_mins(10);

impl State {
    /// PURE: when the next base is due. It is in the past if one was missed.
    pub fn next_base(&self, config: &Backup, now: Timestamp) -> Timestamp {
        match self.chain_began().filter(|began| !began.is_future(now)) {
            None => now,
            Some(began) if self.has_pieces() => {
                slot_after(&Backup { interval_hours: 24, ..config.clone() }, began.after(CHAIN_AGE))
            }
            Some(began) => slot_after(config, began),
        }
    }
}

/// A base that is being written.
pub(super) struct Base {
    run: BackupRun,
    inventory: Inventory,
    /// `None` until the inventory is complete.
    open: Option<OpenBase>,
    /// Since when its steps have been failing.
    failing_since: Option<Duration>,
}

struct OpenBase {
    chain: OpenChain,
    header: Header,
    /// `None` after the last rows.
    rows: Option<Chunks>,
    /// The segment that is stored next. It is kept for a retry.
    segment: Option<Segment>,
    totals: Totals,
    file_bytes: u64,
    /// Whether the chain lacks only its first point.
    is_closing: bool,
}

struct Segment {
    content: Vec<u8>,
    files: Vec<DiskFile>,
}

impl Base {
    pub(super) fn chain(&self) -> Option<&OpenChain> {
        self.open.as_ref().map(|open| &open.chain)
    }

    pub(super) fn takes_pieces(&self) -> bool {
        self.chain().is_some_and(|chain| chain.setup.has_pieces)
    }
}

impl OpenBase {
    fn has_all_rows(&self) -> bool {
        self.rows.is_none() && self.segment.is_none()
    }

    /// Reads the rows of one segment.
    fn read_segment(&mut self) -> anyhow::Result<(Packer, Vec<DiskFile>)> {
        let mut packer = Packer::new()?;
        let mut files = Vec::new();
        while !packer.is_full() {
            let Some(rows) = self.rows.as_mut().and_then(Iterator::next).transpose()? else {
                self.rows = None;
                break;
            };
            let Some(rows) = backed_up_rows(&rows)? else { continue };
            let counted = split_rows(&rows, LARGE_PART_BYTES).map_err(|why| anyhow!(why))?;
            self.totals.rows += counted.rows;
            self.totals.accounts += counted.accounts;
            self.totals.bytes += rows.len() as u64;
            if self.chain.setup.has_files {
                files.extend(files_in(&rows)?);
            }
            packer.push(&rows)?;
        }
        Ok((packer, files))
    }
}

impl<S: Server> Shipper<S> {
    pub(super) fn has_base_work(&self) -> bool {
        match &self.base {
            None => self.needs_base(),
            Some(Base { open: None, .. }) => true,
            // Each file is tried once before the first point.
            Some(Base { open: Some(open), .. }) => {
                !open.has_all_rows() || !(open.is_closing || self.backlog.has_work())
            }
        }
    }

    fn needs_base(&self) -> bool {
        let now = self.server.now();
        let can_write_piece = self.setup.has_pieces && self.state.chain.is_some();
        let is_requested = self.is_requested && !can_write_piece;
        match self.duty {
            Duty::Continuous => is_requested || self.state.next_base(&self.config, now) <= now,
            Duty::Request => is_requested,
            Duty::LastPoint => false,
        }
    }

    /// A failed base may have been due only by a clock that had jumped. Its warning must not last until the next weekly one.
    pub(super) fn forget_needless_base(&mut self) {
        let now = self.server.now();
        if self.base.is_none() && now < self.state.next_base(&self.config, now) {
            self.set_problem(Task::Base, None);
        }
    }

    pub(super) fn is_closing_base(&self) -> bool {
        self.base.as_ref().and_then(|base| base.open.as_ref()).is_some_and(|open| open.is_closing)
    }

    pub(super) fn continue_base(&mut self, objects: &dyn Objects) -> anyhow::Result<()> {
        let folder = self.file_folder();
        let Some(base) = &mut self.base else {
            self.own_chains(objects)?;
            if self.wait_for_restore(objects)? {
                return Ok(());
            }

            let run = self.begin_run();
            self.unrecorded.push_back(run.clone());
            let inventory = Inventory::new(self.setup.has_files);
            self.base = Some(Base { run, inventory, open: None, failing_since: None });
            self.expiry = None;
            return Ok(());
        };
        match &base.open {
            None if !base.inventory.is_complete() => base.inventory.list_next(objects, folder)?,
            None => self.open_base(objects)?,
            Some(open) if !open.has_all_rows() => self.write_segment(objects)?,
            Some(_) => self.close_base(objects)?,
        }
        self.note_base_progress();
        Ok(())
    }

    pub(super) fn note_base_progress(&mut self) {
        if let Some(base) = &mut self.base {
            base.failing_since = None;
        }
    }

    fn open_base(&mut self, objects: &dyn Objects) -> anyhow::Result<()> {
        let is_restored = self.server.was_restored()?;
        let number = self.state.last_begun.map_or(1, |last| last.number + 1);
        let name = ChainName { began: self.server.now(), server: self.file_folder().server, number };
        self.state.last_begun = Some(name);
        let revision = self.swap()?;

        let (header, rows) = self.server.read_rows()?;
        let is_encrypted = !self.recipients.keys.is_empty();
        let start = Start {
            setup: self.setup,
            domains: header.head.domains.clone(),
            is_encrypted,
            is_restored,
            predecessor: self.state.predecessor.map(server_name),
        };
        let chain = OpenChain {
            end: ChainEnd::start(objects, name, &start)?,
            destination: self.destination.clone(),
            setup: self.setup,
            revision,
            header: settings_hash(&header)?,
        };

        if self.state.chain.is_none() {
            self.backlog.clear();
        }
        let base = self.base.as_mut().context("no base is being written")?;
        base.run.location = objects.location(&name.to_string());
        info!(path = base.run.location, "writing a new base for the continuous backups");
        let totals = Totals::default();
        base.open = Some(OpenBase {
            chain,
            header,
            rows: Some(rows),
            segment: None,
            totals,
            file_bytes: 0,
            is_closing: false,
        });
        Ok(())
    }

    fn write_segment(&mut self, objects: &dyn Objects) -> anyhow::Result<()> {
        let Some(Base { open: Some(open), inventory, run, .. }) = &mut self.base else { return Ok(()) };
        if open.segment.is_none() {
            let read = open.read_segment();
            match read
                .and_then(|(packer, files)| Ok(Segment { content: packer.finish(&self.recipients)?, files }))
            {
                Ok(segment) => open.segment = Some(segment),
                // These rows cannot be read again.
                Err(error) => {
                    self.abandon_base(&format!("{error:#}"));
                    return Ok(());
                }
            }
        }

        let Some(segment) = &open.segment else { return Ok(()) };
        let now = self.server.now();
        let mut end = open.chain.end;
        list_files(
            objects,
            &mut end,
            now,
            FileSet::Needed,
            segment.files.iter().map(|file| Hash::of_file(file.id)),
        )?;
        end.append(objects, Kind::Rows, now, &segment.content)?;
        open.chain.end = end;

        run.bytes += segment.content.len() as u64;
        for file in &segment.files {
            open.totals.files += 1;
            open.file_bytes += file.size;
            if !inventory.has(*file) {
                run.bytes += file.size;
                self.backlog.push(*file);
            }
        }
        open.segment = None;
        Ok(())
    }

    /// Checks that the base is whole, and has its first point written.
    fn close_base(&mut self, objects: &dyn Objects) -> anyhow::Result<()> {
        let Some(Base { open: Some(open), run, .. }) = &mut self.base else { return Ok(()) };
        let mut chain = open.chain.clone();
        if let Err(gap) = list_entries(objects, chain.end.chain)?.path_to(&chain.end.entry) {
            let reason = format!("{} is damaged: {gap}", run.location);
            self.abandon_base(&reason);
            return Ok(());
        }
        let lost_files = self.backlog.lost_files();
        let totals = Totals { files: open.totals.files.saturating_sub(lost_files), ..open.totals };
        let manifest = Manifest::new(&open.header.head, self.setup.has_files, totals, lost_files);
        let summary = serde_json::to_vec(&Summary { manifest, file_bytes: open.file_bytes })?;
        chain.end.append(objects, Kind::Summary, self.server.now(), &summary)?;

        run.accounts = totals.accounts;
        run.files = totals.files;
        if self.setup.has_pieces {
            open.chain = chain;
            open.is_closing = true;
            self.due.remove(&Task::Piece);
            return Ok(());
        }
        let time = time_of(&open.header)?;
        let mut packer = Packer::new()?;
        packer.push(&serde_json::to_vec(&open.header)?)?;
        list_files(objects, &mut chain.end, time, FileSet::Missing, self.backlog.missing_files())?;
        chain.end.append(objects, Kind::Point, time, &packer.finish(&self.recipients)?)?;
        open.is_closing = true;
        self.advance_base(chain, time);
        Ok(())
    }

    /// Records that the new chain has the changes up to `time`. If that is its first point, it becomes the current chain.
    pub(super) fn advance_base(&mut self, chain: OpenChain, time: Timestamp) {
        let Some(Base { open: Some(open), run, .. }) = &mut self.base else { return };
        if !open.is_closing {
            open.chain = chain;
            return;
        }
        let run = run.clone();
        info!(path = run.location, "the new base is written and verified");
        self.base = None;
        self.state.chain = Some(chain);
        self.state.restorable_at = Some(time);
        self.state.pending_files = self.backlog.pending_files();
        self.listed_missing = self.backlog.missing_files();
        self.backlog.forget_deleted(&self.listed_missing);
        self.base_delays.reset();
        self.due.remove(&Task::Expiry);
        self.search_due = Duration::ZERO;
        self.set_problem(Task::Base, None);
        self.end_run(run, None);
    }

    /// A base that has copied rows is retried for a while, because starting over would cost much more.
    pub(super) fn fail_base(&mut self, error: &str) {
        let now = self.server.elapsed();
        let is_hopeless = self.base.as_mut().is_none_or(|base| {
            base.open.is_none() || now >= *base.failing_since.get_or_insert(now) + MAX_FAILING_TIME
        });
        if is_hopeless {
            self.abandon_base(error);
        }
    }

    pub(super) fn abandon_base(&mut self, reason: &str) {
        if let Some(base) = self.base.take() {
            self.end_run(base.run, Some(reason));
            if base.open.is_some() {
                // Its segments may have filled the destination.
                self.due.remove(&Task::Expiry);
            }
        }
        if self.state.chain.is_none() || !self.setup.has_pieces {
            self.fail_request(reason);
        }
        let delay = self.base_delays.next_delay();
        let delay = if self.state.chain.is_some() { delay } else { delay.min(MAX_URGENT_DELAY) };
        self.due.insert(Task::Base, self.server.elapsed() + delay);
        self.set_problem(Task::Base, Some(reason.to_owned()));
    }
}
