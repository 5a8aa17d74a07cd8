//! The calls on Linux.

use std::ffi::OsStr;
use std::fs::{self, File};
use std::io;
use std::mem::MaybeUninit;
use std::os::fd::OwnedFd;
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use rustix::fs::inotify::{self, CreateFlags, ReadFlags, WatchFlags};
use rustix::fs::{Advice, fadvise};
use rustix::io::Errno;
use rustix::process::{Rlimit, getpid, getpriority_process, setpriority_process};
use rustix::thread::{self, CapabilitySet, CapabilitySets, Gid, Uid};
use rustix::time::ClockId;

use super::Credentials;

/// The clock that starts with the machine, and continues while it sleeps.
pub(crate) const BOOT_CLOCK: ClockId = ClockId::Boottime;

/// Size of the buffer for inotify events in bytes, enough for about 80 files.
const EVENT_BUFFER: usize = 4_096;

/// Reports the files of a folder that were closed after writing.
pub(crate) struct WriteWatch(OwnedFd);

impl WriteWatch {
    /// Starts to watch a folder. `None` on a system without such watches.
    pub(crate) fn open(path: &Path) -> io::Result<Option<Self>> {
        let watch = inotify::init(CreateFlags::NONBLOCK | CreateFlags::CLOEXEC)?;
        inotify::add_watch(&watch, path, WatchFlags::CLOSE_WRITE)?;
        Ok(Some(WriteWatch(watch)))
    }

    /// The names of the files that were written since the last call; `None` if the kernel has dropped events.
    pub(crate) fn written(&self) -> io::Result<Option<Vec<PathBuf>>> {
        let mut buffer = [MaybeUninit::uninit(); EVENT_BUFFER];
        let mut events = inotify::Reader::new(&self.0, &mut buffer);
        let mut names = Vec::new();
        let mut is_complete = true;
        loop {
            match events.next() {
                Ok(event) => {
                    is_complete &= !event.events().contains(ReadFlags::QUEUE_OVERFLOW);
                    names.extend(event.file_name().map(|name| OsStr::from_bytes(name.to_bytes()).into()));
                }
                Err(Errno::AGAIN) => return Ok(is_complete.then_some(names)),
                Err(error) => return Err(error.into()),
            }
        }
    }
}

/// Breaks a connection whose data is not acknowledged within `timeout`.
#[cfg(not(feature = "simulated"))]
pub(crate) fn set_ack_timeout(socket: &socket2::Socket, timeout: std::time::Duration) -> io::Result<()> {
    socket.set_tcp_user_timeout(Some(timeout))
}

/// Sets the nice value of the calling thread to that of the main thread plus `increment`.
pub(crate) fn lower_thread_priority(increment: i32) -> io::Result<()> {
    let nice = getpriority_process(Some(getpid()))?;
    Ok(setpriority_process(None, nice + increment)?)
}

/// The highest soft limit for open files that the system accepts.
pub(crate) fn highest_file_limit(limit: Rlimit) -> Option<u64> {
    limit.maximum
}

/// Removes a synced file from the page cache, if its file system supports that.
pub fn drop_from_cache(file: &File) {
    let _unsupported = fadvise(file, 0, None, Advice::DontNeed);
}

/// The user of this process, even if the calling thread has switched to another one.
pub fn process_uid() -> Option<u32> {
    fs::metadata("/proc/self").ok().map(|process| process.uid())
}

/// The user whose login has started a process, even through `sudo`. `process` is a process ID, or `self`.
pub fn login_uid(process: &str) -> Option<u32> {
    let text = fs::read_to_string(format!("/proc/{process}/loginuid")).ok()?;
    // A process that no login has started has the largest number.
    text.trim().parse().ok().filter(|uid| *uid != u32::MAX)
}

/// Switches the calling thread, and the threads that it starts, to another user.
///
/// # Errors
/// The system does not permit it.
pub fn switch_thread_user(user: Credentials<'_>) -> io::Result<()> {
    let groups: Vec<Gid> = user.groups.iter().copied().map(Gid::from_raw).collect();
    thread::set_thread_groups(&groups)?;
    thread::set_thread_gid(Gid::from_raw(user.gid))?;
    Ok(thread::set_thread_uid(Uid::from_raw(user.uid))?)
}

/// Switches a process with one thread to another user, and keeps its right to listen on ports below 1024.
///
/// # Errors
/// The system does not permit it.
pub fn switch_process_user(user: Credentials<'_>) -> io::Result<()> {
    // Root in a container may lack it.
    let ports = thread::capabilities(None)?.permitted & CapabilitySet::NET_BIND_SERVICE;
    thread::set_keep_capabilities(true)?;
    switch_thread_user(user)?;
    thread::set_capabilities(
        None,
        CapabilitySets { effective: ports, permitted: ports, inheritable: ports },
    )?;
    if ports.is_empty() {
        return Ok(());
    }
    // Only ambient capabilities remain when a node starts itself again.
    Ok(thread::configure_capability_in_ambient_set(ports, true)?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn files_that_were_written_are_named_once() {
        let dir = tempfile::tempdir().unwrap();
        fs::write(dir.path().join("1"), "left by a killed process").unwrap();
        let watch = WriteWatch::open(dir.path()).unwrap().unwrap();
        assert_eq!(watch.written().unwrap(), Some(vec![]));
        // These are more events than the buffer can hold.
        let mut expected: Vec<PathBuf> = (100..400).map(|name: u32| name.to_string().into()).collect();
        for name in &expected {
            fs::write(dir.path().join(name), "a page").unwrap();
        }
        fs::remove_file(dir.path().join("100")).unwrap();
        let mut found = watch.written().unwrap().unwrap();
        found.sort();
        expected.sort();
        assert_eq!(found, expected);
        assert_eq!(watch.written().unwrap(), Some(vec![]));
    }
}
