//! Opens a point in a repository of continuous backups, which the restore then reads like a single file.

use std::io::{self, Read, Seek, SeekFrom};
use std::path::{Path, PathBuf};
use std::sync::mpsc;

use anyhow::ensure;
use rustix::fs::Access;

use althing_proto::time::Timestamp;
use althing_services::backup::destination::{Input, versions_hint};
use althing_services::backup::encryption::Keys;
use althing_services::backup::repository::{MissingFiles, Point, Restorable, find_point};
use althing_transfer::TimeLeft;

use super::at::At;
use crate::cli::backup::{Progress, note, share};

/// The error for `--at` with any other backup.
pub(super) const NO_REPOSITORY: &str = "--at needs the folder or bucket prefix of continuous backups (backup.continuous), and there are \
                                        none here. A single-file backup has only the time at which it was made";

/// The newest point at `location`, or the last one up to `at`. `None` if a single-file backup is meant.
pub(super) fn find(
    location: &Path,
    at: Option<At>,
    credentials_file: Option<&Path>,
) -> anyhow::Result<Option<Point>> {
    let point = find_point(location, at.map(|at| at.time), credentials_file)?;
    ensure!(point.is_some() || at.is_none(), "{NO_REPOSITORY}{}", versions_hint(location));
    Ok(point)
}

/// The first writable one of `folders`, or else the system's folder for temporary files.
pub(super) fn choose_scratch(folders: Vec<PathBuf>) -> PathBuf {
    let is_writable =
        |folder: &PathBuf| folder.is_dir() && rustix::fs::access(folder, Access::WRITE_OK).is_ok();
    folders.into_iter().find(is_writable).unwrap_or_else(std::env::temp_dir)
}

/// An open point.
pub(super) struct OpenPoint {
    /// The path or URL of its chain.
    pub(super) location: String,
    pub(super) time: Timestamp,
    pub(super) missing_files: MissingFiles,
}

/// Reads the pieces up to `point`, and returns it with its decrypted content. Changes are sorted in `scratch`.
pub(super) fn open(
    point: Point,
    keys: Keys,
    has_files: bool,
    scratch: &Path,
) -> anyhow::Result<(OpenPoint, Box<dyn Input>)> {
    for text in &point.notes {
        note(format_args!("note: {text}"));
    }
    let location = point.location();
    let time = point.time;
    let mut progress = Progress::default();
    let left = TimeLeft::begin();
    let content = Restorable::open(point, keys, has_files, scratch, &mut |done, all| {
        progress.report(|| format!("reading the changes: {}{}", share(done, all), left.suffix(done, all)));
    })?;
    let point = OpenPoint { location, time, missing_files: content.missing_files() };
    Ok((point, Box::new(ReaderThread::start(content)?)))
}

type Job = Box<dyn FnOnce(&mut Restorable) + Send>;

/// Reads a point with the permissions of the user who ran the command. Root restores a stopped server in a thread of the node's user,
/// who may be unable to open the repository's files.
struct ReaderThread(mpsc::Sender<Job>);

impl ReaderThread {
    fn start(mut content: Restorable) -> io::Result<Self> {
        let (sender, jobs) = mpsc::channel::<Job>();
        std::thread::Builder::new().name("repository".to_owned()).spawn(move || {
            for job in jobs {
                job(&mut content);
            }
        })?;
        Ok(ReaderThread(sender))
    }

    fn call<T: Send + 'static>(
        &self,
        work: impl FnOnce(&mut Restorable) -> io::Result<T> + Send + 'static,
    ) -> io::Result<T> {
        let failed = || io::Error::other("the thread that reads the repository panicked, which is a bug");
        let (reply, response) = mpsc::channel();
        let job: Job = Box::new(move |content| drop(reply.send(work(content))));
        self.0.send(job).map_err(|_| failed())?;
        response.recv().map_err(|_| failed())?
    }
}

impl Read for ReaderThread {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let mut bytes = vec![0; buffer.len()];
        let bytes = self.call(move |content| {
            let length = content.read(&mut bytes)?;
            bytes.truncate(length);
            Ok(bytes)
        })?;
        bytes.as_slice().read(buffer)
    }
}

impl Seek for ReaderThread {
    fn seek(&mut self, position: SeekFrom) -> io::Result<u64> {
        self.call(move |content| content.seek(position))
    }
}
