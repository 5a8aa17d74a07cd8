//! Replaces the files and the thread of a Raft log. Jobs reach the log at the end of their flush, so a crash loses the others.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::ops::Range;
use std::path::Path;
use std::sync::Arc;
use std::{fs, io};

use openraft::RaftTypeConfig;
use parking_lot::Mutex;
use tokio::sync::mpsc;

use super::acknowledged::Acknowledged;
use super::disk::{Value, decode, encode};
use super::writer::{Job, Writer};
use super::{LogOptions, QUEUE, SegmentSize};

/// The file with the position of the log in [`LOGS`]. So a log is deleted and restored with its directory.
const FILE: &str = "log";

thread_local! {
    static LOGS: RefCell<Vec<Disk>> = RefCell::default();
}

#[derive(Clone, Default)]
struct Content {
    values: [Option<Vec<u8>>; 3],
    entries: BTreeMap<u64, Vec<u8>>,
}

#[derive(Clone, Default)]
pub(super) struct Disk(Arc<Mutex<Content>>);

pub(super) type DiskReader = Disk;

/// Copies a directory with the present content of its logs.
///
/// # Errors
/// An error of the file system.
pub fn copy_directory(from: &Path, to: &Path) -> io::Result<()> {
    fs::create_dir_all(to)?;
    for entry in fs::read_dir(from)? {
        let name = entry?.file_name();
        if from.join(&name).is_dir() {
            copy_directory(&from.join(&name), &to.join(&name))?;
        } else if name == FILE {
            *Disk::find(to)?.0.lock() = Disk::find(from)?.0.lock().clone();
        } else {
            fs::copy(from.join(&name), to.join(&name))?;
        }
    }
    Ok(())
}

pub(super) async fn write<C: RaftTypeConfig>(mut writer: Writer<C>, mut queue: mpsc::Receiver<Job<C>>) {
    let mut group = Vec::new();
    while queue.recv_many(&mut group, QUEUE).await > 0 {
        writer.gate.opened().await;
        tokio::world::flush().await;
        writer.perform(&mut group);
    }
}

impl Disk {
    pub(super) fn open(dir: &Path, _: LogOptions) -> io::Result<Self> {
        Acknowledged::lock(dir)?.resume(dir, 0)?;
        Disk::find(dir)
    }

    fn find(dir: &Path) -> io::Result<Self> {
        let file = dir.join(FILE);
        LOGS.with_borrow_mut(|logs| {
            if !file.exists() {
                fs::write(&file, encode(&logs.len())?)?;
                logs.push(Disk::default());
            }
            Ok(logs[decode::<usize>(&fs::read(file)?)?].clone())
        })
    }

    pub(super) fn reader(&self) -> DiskReader {
        self.clone()
    }

    pub(super) fn read(&self, range: Range<u64>) -> Vec<io::Result<(u64, Vec<u8>)>> {
        self.0.lock().entries.range(range).map(|(index, entry)| Ok((*index, entry.clone()))).collect()
    }

    /// Each entry is a segment of its own, and the current segment is empty.
    pub(super) fn sizes(&self) -> Vec<SegmentSize> {
        let entries = &self.0.lock().entries;
        let current = SegmentSize { last: entries.keys().next_back().copied().unwrap_or(0), bytes: 0 };
        let full =
            entries.iter().map(|(index, entry)| SegmentSize { last: *index, bytes: entry.len() as u64 });
        full.chain([current]).collect()
    }

    pub(super) fn get<T: serde::de::DeserializeOwned>(&self, value: Value) -> io::Result<Option<T>> {
        self.0.lock().values[value as usize].as_deref().map(decode).transpose()
    }

    pub(super) fn last(&self) -> io::Result<Option<(u64, Vec<u8>)>> {
        Ok(self.0.lock().entries.last_key_value().map(|(index, entry)| (*index, entry.clone())))
    }

    pub(super) fn first_gap(&self, purged: Option<u64>) -> io::Result<Option<u64>> {
        let (content, expected) = (self.0.lock(), purged.map_or(0, |index| index + 1)..);
        Ok(expected.take(content.entries.len()).find(|index| !content.entries.contains_key(index)))
    }

    pub(super) fn set(&mut self, value: Value, bytes: Option<&[u8]>) -> io::Result<()> {
        self.0.lock().values[value as usize] = bytes.map(<[u8]>::to_vec);
        Ok(())
    }

    pub(super) fn append(&mut self, rows: &[(u64, Vec<u8>)]) -> io::Result<()> {
        self.0.lock().entries.extend(rows.iter().cloned());
        Ok(())
    }

    pub(super) fn truncate(&mut self, from: u64) -> io::Result<()> {
        self.0.lock().entries.retain(|index, _| *index < from);
        Ok(())
    }

    pub(super) fn purge(&mut self, through: u64, id: &[u8]) -> io::Result<()> {
        self.0.lock().entries.retain(|index, _| *index > through);
        self.set(Value::Purged, Some(id))
    }

    // A log in memory leaves nothing to flush, to delete later, or to convert.

    pub(super) fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }

    pub(super) fn rotate(&mut self) -> io::Result<()> {
        Ok(())
    }

    pub(super) fn remove_earliest(&mut self, _: u64) -> io::Result<bool> {
        Ok(false)
    }

    pub(super) fn convert(&mut self, _: Option<u64>, _: u64) -> io::Result<()> {
        Ok(())
    }
}
