//! Writes the changes of the last minute to the current chain, and to the chain whose base is being written.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::Context as _;

use althing_proto::time::Timestamp;
use althing_storage::embedded::backup::changes::written_rows;
use althing_storage::{BackupRun, DiskFile};

use super::base::Base;
use super::files::{FileSet, list_files};
use super::{Chunks, Server, Shipper};
use crate::backup::file::{Head, Header};
use crate::backup::repository::chain::ChainEnd;
use crate::backup::repository::names::{Hash, Kind};
use crate::backup::repository::objects::Objects;
use crate::backup::repository::packing::{Packer, files_in};
use crate::backup::repository::state::Task;

const PIECE_INTERVAL: Duration = Duration::from_mins(1);

/// PURE: a hash that changes with the settings of the server.
pub(super) fn settings_hash(header: &Header) -> anyhow::Result<Hash> {
    let head = Head { made: String::new(), node: String::new(), index: None, ..header.head.clone() };
    Ok(Hash::of(&serde_json::to_vec(&Header { head, ..header.clone() })?))
}

pub(super) fn time_of(header: &Header) -> anyhow::Result<Timestamp> {
    Timestamp::from_xep0082(&header.head.made).context("the system's clock is out of range")
}

/// A piece whose last entry is still to be written.
struct Piece {
    /// The last changes.
    packer: Packer,
    has_changes: bool,
    files: Vec<DiskFile>,
}

impl<S: Server> Shipper<S> {
    pub(super) fn ship_piece(&mut self, objects: &dyn Objects) -> anyhow::Result<()> {
        let began = self.server.elapsed();
        self.check_chain(objects)?;
        self.backlog.retry_failed(began);
        if self.setup.has_pieces {
            let mut unfinished = Vec::new();
            let result = self.write_piece(objects, &mut unfinished);
            // The piece after a long outage is large. Its remains must not take the space that its retry needs.
            let _expire_with_their_chain = unfinished.iter().rev().try_for_each(|path| objects.delete(path));
            if !result? {
                return Ok(());
            }
            self.state.active_at = self.state.restorable_at.is_none().then(|| self.server.now());
            self.forget_needless_base();
        }
        self.state.pending_files = self.backlog.pending_files();
        self.set_problem(Task::Piece, None);
        self.due.insert(Task::Piece, began + PIECE_INTERVAL);
        self.search_foreign_chains(objects);
        Ok(())
    }

    /// Returns `false` if a chain had to be given up instead. `unfinished` gets the entries that no point follows after a failure.
    fn write_piece(&mut self, objects: &dyn Objects, unfinished: &mut Vec<String>) -> anyhow::Result<bool> {
        let base = self.base.as_ref().and_then(Base::chain).cloned();
        let Some(since) = self.state.chain.iter().chain(&base).map(|chain| chain.revision).min() else {
            return Ok(true);
        };

        let revision = self.swap()?;
        let Some((header, changes)) = self.server.read_changes(since)? else {
            let reason = "this node's record of changes does not go back to the last piece";
            match self.state.chain {
                Some(_) => self.end_chain(reason.to_owned()),
                None => self.abandon_base(reason),
            }
            return Ok(false);
        };
        // The previous writer's clock may be a little ahead, and a restore takes the latest time for the newest point.
        let earliest =
            self.state.chain.as_ref().map(|chain| chain.end.entry.time.after(Duration::from_millis(1)));
        let time = earliest.into_iter().fold(time_of(&header)?, Timestamp::max);
        let settings = settings_hash(&header)?;

        // The state changes only after all entries are written. Those of a failed attempt become a side branch.
        let mut current = self.state.chain.clone();
        let mut next = base;
        let mut ends: Vec<&mut ChainEnd> =
            current.iter_mut().chain(&mut next).map(|chain| &mut chain.end).collect();
        let piece = self.write_changes(objects, &mut ends, &header, changes, unfinished)?;
        unfinished.clear();
        if let Err(error) = self.ship_new_files(objects, &piece.files) {
            // The rows matter more, and may still fit.
            self.set_problem(Task::Files, Some(format!("{error:#}")));
        }
        let content = piece.packer.finish(&self.recipients)?;

        // The first base may have a million files in its queue, which only a point has to list.
        let gets_point = current.is_some() || self.is_closing_base();
        let missing = if gets_point { self.backlog.missing_files() } else { BTreeSet::new() };
        if let Some(chain) = &mut current
            && (piece.has_changes || chain.header != settings || self.is_requested)
        {
            let unlisted = missing.difference(&self.listed_missing).copied();
            list_files(objects, &mut chain.end, time, FileSet::Missing, unlisted)?;
            let settled = self.listed_missing.difference(&missing).copied();
            list_files(objects, &mut chain.end, time, FileSet::Settled, settled)?;
            chain.end.append(objects, Kind::Point, time, &content)?;
        }
        if let Some(chain) = &mut next {
            if self.is_closing_base() {
                list_files(objects, &mut chain.end, time, FileSet::Missing, missing.iter().copied())?;
                chain.end.append(objects, Kind::Point, time, &content)?;
            } else if piece.has_changes {
                chain.end.append(objects, Kind::Changes, time, &content)?;
            }
        }

        for chain in current.iter_mut().chain(&mut next) {
            chain.revision = revision;
            chain.header = settings;
        }
        let has_point =
            current.as_ref().map(|chain| chain.end) != self.state.chain.as_ref().map(|chain| chain.end);
        self.state.chain = current;
        if let Some(chain) = next {
            self.advance_base(chain, time);
        }
        if self.state.chain.is_some() {
            self.confirm_point(objects, time, has_point.then_some(missing), content.len(), piece.files.len());
        }
        Ok(true)
    }

    /// Writes all changes but the last ones to the chains, and lists their uploaded files.
    fn write_changes(
        &mut self,
        objects: &dyn Objects,
        ends: &mut [&mut ChainEnd],
        header: &Header,
        changes: Chunks,
        written: &mut Vec<String>,
    ) -> anyhow::Result<Piece> {
        let time = time_of(header)?;
        let header = serde_json::to_vec(header)?;
        let begin_entry = || {
            let mut packer = Packer::new()?;
            packer.push(&header).map(|()| packer)
        };

        let mut piece = Piece { packer: begin_entry()?, has_changes: false, files: Vec::new() };
        for chunk in changes {
            let chunk = chunk?;
            if piece.has_changes && piece.packer.is_full() {
                let content =
                    std::mem::replace(&mut piece.packer, begin_entry()?).finish(&self.recipients)?;
                for end in &mut *ends {
                    end.append(objects, Kind::Changes, time, &content)?;
                    written.push(end.entry.path(end.chain));
                }
            }
            piece.packer.push(&chunk)?;
            piece.has_changes = true;
            if self.setup.has_files {
                piece.files.extend(files_in(&written_rows(&chunk)?)?);
            }
        }

        let needed: Vec<Hash> = piece.files.iter().map(|file| Hash::of_file(file.id)).collect();
        if let Some(expiry) = &mut self.expiry {
            expiry.spare(&needed);
        }
        for end in ends {
            list_files(objects, end, time, FileSet::Needed, needed.iter().copied())?;
        }
        Ok(piece)
    }

    /// Records that the current chain has the rows as of `time`. `listed` are its missing files, if it has got a point.
    fn confirm_point(
        &mut self,
        objects: &dyn Objects,
        time: Timestamp,
        listed: Option<BTreeSet<Hash>>,
        bytes: usize,
        files: usize,
    ) {
        self.state.restorable_at = Some(time);
        if let Some(listed) = listed {
            self.listed_missing = listed;
        }
        self.backlog.forget_deleted(&self.listed_missing);

        if !self.is_requested {
            return;
        }
        let Some(chain) = self.state.chain.clone() else { return };
        let run = BackupRun {
            location: objects.location(&chain.end.chain.to_string()),
            files: files as u64,
            bytes: bytes as u64,
            ..self.begin_run()
        };
        self.unrecorded.push_back(run.clone());
        if let Some(earlier) = self.requested_run.replace(run) {
            self.end_run(earlier, None);
        }
    }
}
