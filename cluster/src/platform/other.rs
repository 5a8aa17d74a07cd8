//! The substitutes on macOS. `linux.rs` describes what each item is for.

use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};

use rustix::process::{Rlimit, geteuid};
use rustix::time::ClockId;

use super::Credentials;

/// On macOS, this clock continues while the machine sleeps.
pub(crate) const BOOT_CLOCK: ClockId = ClockId::Monotonic;

/// `OPEN_MAX` of macOS, which can refuse a higher soft limit although the hard limit is infinite.
const MAX_OPEN_FILES: u64 = 10_240;

/// There are no watches, so callers list the folder.
pub(crate) enum WriteWatch {}

impl WriteWatch {
    pub(crate) fn open(_path: &Path) -> io::Result<Option<Self>> {
        Ok(None)
    }

    pub(crate) fn written(&self) -> io::Result<Option<Vec<PathBuf>>> {
        match *self {}
    }
}

/// The system's own retransmission timeout applies.
#[cfg(not(feature = "simulated"))]
pub(crate) fn set_ack_timeout(_socket: &socket2::Socket, _timeout: std::time::Duration) -> io::Result<()> {
    Ok(())
}

/// Does nothing, because the nice value belongs to the whole process.
pub(crate) fn lower_thread_priority(_increment: i32) -> io::Result<()> {
    Ok(())
}

pub(crate) fn highest_file_limit(limit: Rlimit) -> Option<u64> {
    let highest = limit.maximum.map_or(MAX_OPEN_FILES, |hard| hard.min(MAX_OPEN_FILES));
    limit.current.map(|current| current.max(highest))
}

/// Does nothing, so the file may be read from the cache.
pub fn drop_from_cache(_file: &File) {}

/// The user of this process.
pub fn process_uid() -> Option<u32> {
    Some(geteuid().as_raw())
}

/// Always `None`.
pub fn login_uid(_process: &str) -> Option<u32> {
    None
}

/// Not supported: all threads have the same user.
///
/// # Errors
/// Always.
pub fn switch_thread_user(_user: Credentials<'_>) -> io::Result<()> {
    Err(io::Error::new(io::ErrorKind::Unsupported, "switching the user requires Linux"))
}

/// Not supported: only the systemd unit has a service user.
///
/// # Errors
/// Always.
pub fn switch_process_user(user: Credentials<'_>) -> io::Result<()> {
    switch_thread_user(user)
}
