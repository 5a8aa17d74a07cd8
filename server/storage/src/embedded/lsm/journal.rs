//! Detects that a journal has lost flushed writes.
//!
//! fjall takes the first bytes of a journal that it cannot read for a write that a crash has interrupted, and cuts the
//! file off there without an error. So each batch contains a count, which is also written to a file after each flush. If
//! that file has the higher count, flushed batches are lost. The journals are copied before fjall opens them, so that a
//! damaged one can be put back.

use std::fs::{self, File};
use std::io::{self, BufReader, Read as _, Seek as _, SeekFrom};
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};

/// The extension of journals. Their names are numbers, and fjall writes to the highest.
const JOURNAL: &str = "jnl";
/// The extensions of a complete and of an incomplete copy.
const COPY: &str = "copy";
const PARTIAL_COPY: &str = "partial";

/// How far the rows are written.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Progress {
    /// Number of batches.
    pub(super) batches: u64,
    /// fjall's sequence number of the last one. It cannot show a loss alone, because compactions drop such numbers.
    pub(super) sequence: u64,
}

impl Progress {
    /// Whether writes of `flushed` are missing. If only the count is lower, an older release has replaced the rows by a
    /// snapshot, and the count with them.
    pub(super) fn is_behind(self, flushed: Progress) -> bool {
        self.batches < flushed.batches && self.sequence < flushed.sequence
    }
}

/// The file with the progress that is known to be on disk.
pub(super) struct FlushedBatches(File);

impl FlushedBatches {
    pub(super) fn open(path: &Path) -> io::Result<Self> {
        let mut options = File::options();
        options.read(true).write(true).create(true).truncate(false).open(path).map(Self)
    }

    /// Opens the file without any progress that it has recorded before.
    pub(super) fn create(path: &Path) -> io::Result<Self> {
        let flushed = Self::open(path)?;
        flushed.record(Progress::default())?;
        Ok(flushed)
    }

    /// The recorded progress; none for a new store, and for one of an older release.
    pub(super) fn read(&self) -> io::Result<Progress> {
        let mut numbers = [[0; 8]; 2];
        match self.0.read_exact_at(numbers.as_flattened_mut(), 0) {
            Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => return Ok(Progress::default()),
            read => read?,
        }
        let [batches, sequence] = numbers.map(u64::from_be_bytes);
        Ok(Progress { batches, sequence })
    }

    /// Records the progress after a flush. The file is not synced: with an older one, only fewer losses are detected.
    pub(super) fn record(&self, Progress { batches, sequence }: Progress) -> io::Result<()> {
        self.0.write_all_at([batches, sequence].map(u64::to_be_bytes).as_flattened(), 0)
    }
}

/// The paths of the journals in `folder`, oldest first.
pub(super) fn paths(folder: &Path) -> io::Result<Vec<PathBuf>> {
    let mut paths = fs::read_dir(folder)?.map(|entry| Ok(entry?.path())).collect::<io::Result<Vec<_>>>()?;
    paths.retain(|path| path.extension().is_some_and(|extension| extension == JOURNAL));
    paths.sort_by_key(|path| path.file_stem().and_then(|name| name.to_str()?.parse::<u64>().ok()));
    Ok(paths)
}

/// The journals of a database, oldest first.
pub(super) struct Copies(Vec<Journal>);

struct Journal {
    path: PathBuf,
    /// The file that fjall cuts off. It may also delete it.
    original: File,
    /// `None` if the disk has no space for it.
    copy: Option<PathBuf>,
}

impl Copies {
    /// Copies the journals in `folder`. A copy that an interrupted start has left stays, since it is the older one.
    pub(super) fn make(folder: &Path) -> io::Result<Self> {
        for entry in fs::read_dir(folder)? {
            let path = entry?.path();
            if path.extension().is_some_and(|it| it == COPY) && !path.with_extension(JOURNAL).exists() {
                fs::remove_file(path)?;
            }
        }
        let journals = paths(folder)?.into_iter().map(|path| {
            let original = File::open(&path)?;
            Ok(Journal { copy: copy(&original, &path)?, original, path })
        });
        journals.collect::<io::Result<_>>().map(Copies)
    }

    /// Whether fjall has cut data off a journal that is not the last one. Such a journal was complete and on disk, and
    /// the count does not show the loss, because the next journal has a higher one.
    pub(super) fn is_older_journal_cut(&self) -> io::Result<bool> {
        for Journal { original, copy, .. } in self.0.iter().rev().skip(1) {
            let Some(copy) = copy else { continue };
            let mut copy = File::open(copy)?;
            copy.seek(SeekFrom::Start(original.metadata()?.len()))?;
            for byte in BufReader::new(copy).bytes() {
                if byte? != 0 {
                    return Ok(true);
                }
            }
        }
        Ok(false)
    }

    /// Replaces the journals by their copies. The database must be closed.
    pub(super) fn put_back(self) -> io::Result<()> {
        for Journal { path, copy, .. } in self.0 {
            let Some(copy) = copy else { continue };
            File::open(&copy)?.sync_all()?;
            fs::rename(copy, path)?;
        }
        Ok(())
    }

    /// Deletes the copies.
    pub(super) fn discard(self) -> io::Result<()> {
        let mut folder = None;
        for copy in self.0.into_iter().filter_map(|journal| journal.copy) {
            fs::remove_file(&copy)?;
            folder = copy.parent().map(Path::to_owned);
        }
        // A copy that returned after a power cut would be taken for that of an interrupted start.
        folder.map_or(Ok(()), |folder| File::open(folder)?.sync_all())
    }
}

/// Copies a journal and returns the path of the copy. A full disk must not prevent the start.
fn copy(original: &File, path: &Path) -> io::Result<Option<PathBuf>> {
    let partial = path.with_extension(PARTIAL_COPY);
    let copy = path.with_extension(COPY);
    if copy.exists() {
        return Ok(Some(copy));
    }
    match copy_data(original, &partial) {
        Ok(()) => fs::rename(&partial, &copy).map(|()| Some(copy)),
        Err(error) if error.kind() == io::ErrorKind::StorageFull => {
            tracing::warn!(%error, "the disk is full: opening the store's journal without a safety copy");
            fs::remove_file(&partial).or_else(|error| if partial.exists() { Err(error) } else { Ok(()) })?;
            Ok(None)
        }
        Err(error) => Err(error),
    }
}

/// Copies a file without the hole at its end: fjall creates each journal with a length of 64 MiB.
fn copy_data(mut original: &File, to: &Path) -> io::Result<()> {
    use rustix::fs::{SeekFrom as Sparse, seek};
    let mut end = 0;
    loop {
        match seek(original, Sparse::Data(end)) {
            Ok(data) => end = seek(original, Sparse::Hole(data))?,
            Err(rustix::io::Errno::NXIO) => break,
            Err(error) => return Err(error.into()),
        }
    }
    original.rewind()?;
    let mut copy = File::create(to)?;
    io::copy(&mut original.take(end), &mut copy)?;
    copy.set_len(original.metadata()?.len())
}
