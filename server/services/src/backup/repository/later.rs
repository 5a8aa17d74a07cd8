//! Reads how the rows that decide about access have changed since a point, so that its restore can keep the later refusals.
//!
//! A restored server lacks what was granted after its backup. That is no refusal, so of each later server only its own changes
//! count: those since the point from which it was restored. They are laid over the changes of the servers before it.

use std::cmp::Ordering;
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;

use althing_proto::time::Timestamp;
use althing_storage::PastRestore;
use althing_storage::embedded::backup::changes::{decode_rows, untagged_value};
use althing_storage::refusals::{LaterRows, is_compared};

use super::catalog::{Catalog, Point};
use super::names::{Entry, Kind};
use super::objects::PARALLEL_READS;
use super::overlay::{Change, Sorter};
use super::restorable::PointRows;
use crate::backup::encryption::Keys;
use crate::backup::failure::Failure;

const ROWS_PER_REPORT: u64 = 10_000;

/// What the repository has after the point that is being restored.
#[derive(Default)]
pub struct LaterState {
    /// The time of the newest point that was read; `None` if there is none.
    pub time: Option<Timestamp>,
    /// The rows that differ there.
    pub rows: LaterRows,
    /// The reason why a newer point could not be read.
    pub problem: Option<anyhow::Error>,
}

/// One reading of the later points.
struct Reader<'a> {
    restored: &'a Point,
    catalog: Catalog,
    keys: &'a Keys,
    scratch: &'a Path,
    progress: &'a mut dyn FnMut(u64, u64),
    state: LaterState,
}

impl Point {
    /// Reads as many of the later points as it can, with a temporary file in `scratch` if their changes are large. `progress` gets
    /// the bytes of a point so far, and in total.
    ///
    /// # Errors
    /// The folder or bucket is unavailable. Damage is no error, because it must not block the restore of an older point.
    pub fn read_later_state(
        &self,
        keys: &Keys,
        scratch: &Path,
        progress: &mut dyn FnMut(u64, u64),
    ) -> anyhow::Result<LaterState> {
        let catalog = match Catalog::read(Arc::clone(&self.objects), None) {
            Ok(catalog) => catalog,
            Err(error) => {
                return Ok(LaterState { problem: Some(unless_temporary(error)?), ..LaterState::default() });
            }
        };

        let mut reader =
            Reader { restored: self, catalog, keys, scratch, progress, state: LaterState::default() };
        let result = reader.read_continuation();
        reader.note(result)?;
        let ends = reader.catalog.ends_after(self).unwrap_or_else(|error| vec![Err(error)]);
        for end in ends {
            let result = end.and_then(|end| reader.read_end(&end));
            reader.note(result)?;
        }
        Ok(reader.state)
    }

    /// Passes the compared changes of each piece among `entries` to `visit`, with its entry.
    fn read_pieces(
        &self,
        entries: &[Entry],
        keys: &Keys,
        visit: &mut dyn FnMut(&Entry, Vec<Change>) -> anyhow::Result<()>,
    ) -> anyhow::Result<()> {
        let is_piece = |entry: &&Entry| matches!(entry.kind, Kind::Changes | Kind::Point);
        let pieces: Vec<Entry> = entries.iter().filter(is_piece).copied().collect();
        for batch in pieces.chunks(PARALLEL_READS) {
            // The pieces before a damaged one still count.
            let contents = match self.download(batch) {
                Ok(contents) => vec![Ok(contents)],
                Err(error) => {
                    unless_temporary(error)?;
                    batch.chunks(1).map(|piece| self.download(piece)).collect()
                }
            };
            for contents in contents {
                for (entry, content) in contents? {
                    visit(&entry, compared_changes(&self.unpack(&entry, &content, keys)?)?)?;
                }
            }
        }
        Ok(())
    }
}

/// The result is copied, because a slice would keep the whole piece in memory.
fn compared_changes(piece: &[Bytes]) -> anyhow::Result<Vec<Change>> {
    let mut changes = Vec::new();
    // A piece begins with its header.
    for frame in piece.iter().skip(1) {
        let compared = decode_rows(frame)?.into_iter().filter(|(key, _)| is_compared(key));
        changes.extend(compared.map(|(key, value)| (copy(&key), copy(&value))));
    }
    Ok(changes)
}

fn copy(bytes: &[u8]) -> Bytes {
    Bytes::copy_from_slice(bytes)
}

/// Passes on an error that a retry may fix. Continuing after it would bring back access that the repository has as revoked.
fn unless_temporary(error: anyhow::Error) -> anyhow::Result<anyhow::Error> {
    if Failure::of(&error) == Some(Failure::Temporary) { Err(error) } else { Ok(error) }
}

impl Reader<'_> {
    fn note(&mut self, result: anyhow::Result<()>) -> anyhow::Result<()> {
        if let Err(error) = result {
            self.state.problem = Some(unless_temporary(error)?);
        }
        Ok(())
    }

    /// Within the point's own chain, the pieces after it are enough.
    fn read_continuation(&mut self) -> anyhow::Result<()> {
        let entries = self.catalog.continuation(self.restored);
        let total = entries.iter().map(|entry| entry.size).sum();
        let mut done = 0;
        let mut incomplete = Vec::new();
        self.restored.read_pieces(&entries, self.keys, &mut |entry, changes| {
            incomplete.extend(changes.into_iter().map(|(key, value)| (key, untagged_value(&value))));
            if entry.kind == Kind::Point {
                self.state.rows.extend(incomplete.drain(..));
                self.state.time = Some(entry.time);
            }
            done += entry.size;
            (self.progress)(done, total);
            Ok(())
        })
    }

    /// Reads the last point of a server.
    fn read_end(&mut self, end: &Point) -> anyhow::Result<()> {
        if self.state.time >= Some(end.time) {
            return Ok(());
        }

        let is_other_server = end.chain.server != self.restored.chain.server;
        let source = if is_other_server { self.find_source(end)? } else { None };
        if let Some(source) = source {
            let changes = self.differences(&source, end)?;
            self.state.rows.extend(changes);
        } else {
            // Whatever this point lacks counts as refused, which errs on the safe side.
            self.state.rows = self.differences(self.restored, end)?;
            self.state.problem = None;
        }
        self.state.time = Some(end.time);
        Ok(())
    }

    /// The point from which the server of `end` was restored, if the repository has it.
    fn find_source(&self, end: &Point) -> anyhow::Result<Option<Point>> {
        // A restore writes its row before the first base, so no piece has it.
        let mut rows = PointRows::begin(end, &Sorter::new(self.scratch).finish())?;
        let mut last_restore = None;
        while let Some((key, value)) = rows.next(end, self.keys)?
            && !PastRestore::precede(&key)
        {
            last_restore = PastRestore::from_row(&key, &value).or(last_restore);
        }

        let Some(restore) = last_restore else { return Ok(None) };
        match self.catalog.find(|_, time| time == restore.backup_time) {
            Ok(source) => Ok(Some(source)),
            Err(error) => unless_temporary(error).map(|_| None),
        }
    }

    /// The rows of a point. Only the compared ones have their changes.
    fn open(&self, point: &Point) -> anyhow::Result<PointRows> {
        let mut sorter = Sorter::new(self.scratch);
        point.read_pieces(&point.path, self.keys, &mut |_, changes| sorter.add(changes))?;
        PointRows::begin(point, &sorter.finish())
    }

    /// The compared rows that differ between two points, with their values at the second.
    fn differences(&mut self, from: &Point, to: &Point) -> anyhow::Result<LaterRows> {
        let mut old_rows = self.open(from)?;
        let mut new_rows = self.open(to)?;
        let total = new_rows.bytes_left();
        let mut old = next_compared(&mut old_rows, from, self.keys)?;
        let mut new = next_compared(&mut new_rows, to, self.keys)?;

        let mut differences = LaterRows::new();
        for count in 0..=u64::MAX {
            let order = match (&old, &new) {
                (None, None) => break,
                (Some(_), None) => Ordering::Less,
                (None, Some(_)) => Ordering::Greater,
                (Some((old_key, _)), Some((new_key, _))) => old_key.cmp(new_key),
            };
            match (order, &old, &new) {
                (Ordering::Less, Some((key, _)), _) => differences.insert(copy(key), None),
                (_, _, Some((key, value))) if old != new => differences.insert(copy(key), Some(copy(value))),
                _ => None,
            };

            if order.is_le() {
                old = next_compared(&mut old_rows, from, self.keys)?;
            }
            if order.is_ge() {
                new = next_compared(&mut new_rows, to, self.keys)?;
            }
            if count % ROWS_PER_REPORT == 0 {
                (self.progress)(total - new_rows.bytes_left(), total);
            }
        }
        Ok(differences)
    }
}

fn next_compared(rows: &mut PointRows, point: &Point, keys: &Keys) -> anyhow::Result<Option<(Bytes, Bytes)>> {
    loop {
        let row = rows.next(point, keys)?;
        if row.as_ref().is_none_or(|(key, _)| is_compared(key)) {
            return Ok(row);
        }
    }
}
