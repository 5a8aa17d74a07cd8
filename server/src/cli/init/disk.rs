//! Finds and reads the files that the previous server's configuration names, within limits.

use std::fs;
use std::io;
use std::path::{Component, Path, PathBuf};

use althing_base::config::read_text;
use althing_base::rules::wildcard;
use althing_moving::configuration::{Files, MAX_FILE_BYTES};

/// Maximum number of paths that a pattern matches, and of files that are searched for certificates.
pub(super) const MAX_PATHS: usize = 1_000;

/// The files of this machine.
pub(super) struct Disk;

impl Files for Disk {
    fn read(&self, path: &Path) -> io::Result<String> {
        check_size(path)?;
        read_text(path)
    }

    fn find(&self, pattern: &Path) -> io::Result<Vec<PathBuf>> {
        let mut paths = vec![PathBuf::new()];
        let mut is_matched = false;
        for part in pattern.components() {
            let wanted = part.as_os_str().to_string_lossy();
            if !matches!(part, Component::Normal(_)) || !wanted.contains(['*', '?']) {
                paths.iter_mut().for_each(|path| path.push(part));
                continue;
            }

            for directory in
                std::mem::take(&mut paths).into_iter().filter(|path| !is_matched || path.is_dir())
            {
                for entry in fs::read_dir(&directory)? {
                    let name = entry?.file_name();
                    if name
                        .to_str()
                        .is_some_and(|name| !name.starts_with('.') && wildcard::matches(&wanted, name))
                    {
                        paths.push(directory.join(name));
                    }
                    if paths.len() > MAX_PATHS {
                        return Err(io::Error::other(format!("more than {MAX_PATHS} files match")));
                    }
                }
            }
            is_matched = true;
        }

        // In `*/fullchain.pem`, the wildcard also matches files, and directories without that file.
        if is_matched {
            paths.retain(|path| !fs::symlink_metadata(path).is_err_and(|error| is_absent(&error)));
        }
        paths.sort();
        Ok(paths)
    }
}

/// Whether the error only says that a path does not exist.
pub(super) fn is_absent(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::NotADirectory)
}

/// A pipe or a device could block, or never end.
pub(super) fn check_size(path: &Path) -> io::Result<()> {
    match fs::metadata(path)? {
        found if !found.is_file() => Err(io::Error::other("not a regular file")),
        found if found.len() > MAX_FILE_BYTES => {
            Err(io::Error::other(format!("larger than {} MiB", MAX_FILE_BYTES >> 20)))
        }
        _ => Ok(()),
    }
}
