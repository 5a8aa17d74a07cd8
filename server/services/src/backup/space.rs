//! Finds the disk that a backup is on, and keeps it from filling the node's data disk.

use std::fs::File;
use std::io::{self, ErrorKind, Write};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use rustix::fs::{fstatvfs, statvfs};
use serde::{Deserialize, Serialize};

use althing_base::config::Config;
use althing_engine::core::context::NodeContext;

/// The top folder of the file system that `path` is on, or would be created on. This compares devices, because the table of mounts
/// also has the bind mounts of systemd's `ReadWritePaths`, which exist without the disk.
pub(super) fn mount_point_of(path: &Path) -> io::Result<PathBuf> {
    let path = std::path::absolute(path)?;
    let mut existing = path.as_path();
    while !existing.try_exists()?
        && let Some(parent) = existing.parent()
    {
        existing = parent;
    }

    let mut top = existing.canonicalize()?;
    let device = top.metadata()?.dev();
    while let Some(parent) = top.parent()
        && parent.metadata()?.dev() == device
    {
        top.pop();
    }
    Ok(top)
}

/// PURE: whether continuous backups on the data disk would copy uploaded files that are on that disk too.
pub fn would_store_uploads_twice(config: &Config) -> bool {
    config.backup.continuous
        && config.backup.files
        && config.upload.enabled
        && config.upload.bucket_url.is_none()
        && config.upload_directory().starts_with(&config.node.data_dir)
}

/// A node's data disk.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DataDisk {
    path: PathBuf,
    min_free_bytes: u64,
}

impl DataDisk {
    /// For a command, which stops shortly before the store would reject messages.
    pub fn for_command(node: &NodeContext) -> Self {
        Self::leaving(node, node.config().storage.reserve_bytes() / 4 * 5)
    }

    /// For a scheduled backup. Uploads are rejected at twice the reserve, so it leaves as much again.
    pub(super) fn for_schedule(node: &NodeContext) -> Self {
        Self::leaving(node, node.config().storage.reserve_bytes().saturating_mul(4))
    }

    fn leaving(node: &NodeContext, bytes: u64) -> Self {
        let path = node.config().node.data_dir.clone();
        let min_free_bytes = bytes.saturating_add(node.storage.engine.compaction_bytes());
        DataDisk { path: std::path::absolute(&path).unwrap_or(path), min_free_bytes }
    }

    pub(super) fn contains(&self, file: &File) -> io::Result<bool> {
        let own = file.metadata()?;
        let data = self.path.metadata()?;
        // Btrfs subvolumes and ZFS datasets have their own device numbers, but share their free space.
        Ok((own.is_file() || own.is_dir())
            && (own.dev() == data.dev() || fstatvfs(file)?.f_bavail == statvfs(&self.path)?.f_bavail))
    }
}

/// Checks the free space before each write, if the file is on the data disk.
pub(super) struct GuardedFile<'a> {
    file: &'a File,
    pub(super) disk: Option<&'a DataDisk>,
}

impl<'a> GuardedFile<'a> {
    pub(super) fn new(file: &'a File, disk: Option<&'a DataDisk>) -> Self {
        // The data directory does not exist for a command on another machine.
        GuardedFile { file, disk: disk.filter(|disk| disk.contains(file).unwrap_or(false)) }
    }
}

impl Write for GuardedFile<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if let Some(disk) = self.disk {
            let found = fstatvfs(self.file)?;
            if found.f_bavail.saturating_mul(found.f_frsize)
                < disk.min_free_bytes.saturating_add(bytes.len() as u64)
            {
                let mib = disk.min_free_bytes >> 20;
                let why = format!(
                    "it does not fit on the data disk, where {mib} MiB must stay free: write it to another disk or a bucket"
                );
                return Err(io::Error::new(ErrorKind::StorageFull, why));
            }
        }
        self.file.write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.file.flush()
    }
}
