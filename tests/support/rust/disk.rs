//! Small file systems for tests: one that can be filled, and one whose power can be cut. Needs root and `mount`.

use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, ensure};

/// A file system in memory. It is unmounted on drop.
pub struct SmallDisk(PathBuf);

impl SmallDisk {
    /// Mounts a file system with `mib` mebibytes at an existing folder. `None` if mounting is not permitted.
    ///
    /// # Errors
    /// There is no `mount` command.
    pub fn mount(place: &Path, mib: u64) -> Result<Option<SmallDisk>> {
        let disk = SmallDisk(place.to_owned());
        let size = format!("size={mib}m");
        let mounted = run("mount", &["-t", "tmpfs", "-o", &size, "tmpfs", disk.text()?]);
        Ok(mounted.is_ok().then_some(disk))
    }

    /// The mount point.
    pub fn path(&self) -> &Path {
        &self.0
    }

    /// Fills the file system up to `left_mib` mebibytes.
    ///
    /// # Errors
    /// Less space is free.
    pub fn fill(&self, left_mib: u64) -> Result<()> {
        self.clear()?;
        let filler = self.filler();
        let bytes = self.free()?.saturating_sub(left_mib << 20);
        run("fallocate", &["-l", &bytes.to_string(), filler.to_str().context("no text")?]).map(drop)
    }

    /// Takes the space that [`fill`](Self::fill) has left, to the last byte.
    ///
    /// # Errors
    /// The file cannot be written for another reason than a full disk.
    pub fn fill_rest(&self) -> Result<()> {
        let mut filler = std::fs::File::options().append(true).open(self.filler())?;
        match std::io::copy(&mut std::io::repeat(0), &mut filler) {
            Err(error) if error.kind() != std::io::ErrorKind::StorageFull => Err(error.into()),
            _ => Ok(()),
        }
    }

    /// Removes the file that fills the file system.
    ///
    /// # Errors
    /// The file cannot be removed.
    pub fn clear(&self) -> Result<()> {
        match std::fs::remove_file(self.filler()) {
            Err(error) if error.kind() != std::io::ErrorKind::NotFound => Err(error.into()),
            _ => Ok(()),
        }
    }

    fn filler(&self) -> PathBuf {
        self.0.join("filler")
    }

    fn text(&self) -> Result<&str> {
        text(&self.0)
    }

    fn free(&self) -> Result<u64> {
        let output = run("df", &["--output=avail", "-B1", self.text()?])?;
        Ok(output.lines().last().context("df says nothing")?.trim().parse()?)
    }
}

impl Drop for SmallDisk {
    fn drop(&mut self) {
        // `umount` fails if nothing was mounted. This can be ignored.
        let _ = Command::new("umount").arg("-l").arg(&self.0).stderr(std::process::Stdio::null()).status();
    }
}

/// Calls `EXT4_IOC_SHUTDOWN` (`_IOR('X', 125, __u32)`) with `EXT4_GOING_FLAGS_NOLOGFLUSH`. After it, neither data nor
/// the journal is written to the disk. It is called from Python, because a system call from Rust would need `unsafe`,
/// which the workspace does not have.
const CUT: &str = "import fcntl, os, struct, sys\n\
                   fcntl.ioctl(os.open(sys.argv[1], os.O_RDONLY), 0x8004587D, struct.pack('I', 2))";

/// An ext4 file system in a file. It stays mounted as long as the mount namespace of this process exists, so the test
/// must run below `unshare --mount`.
pub struct PowerDisk {
    image: PathBuf,
    place: PathBuf,
}

impl PowerDisk {
    /// Creates a file system with `mib` mebibytes below `directory`. `None` if mounting is not permitted.
    ///
    /// # Errors
    /// There is no `mkfs.ext4` or `mount` command, or not enough space.
    pub fn mount(directory: &Path, mib: u64) -> Result<Option<PowerDisk>> {
        let disk = PowerDisk { image: directory.join("image"), place: directory.join("disk") };
        std::fs::create_dir_all(&disk.place)?;
        std::fs::File::create(&disk.image)?.set_len(mib << 20)?;
        run("mkfs.ext4", &["-q", text(&disk.image)?])?;
        Ok(disk.mount_again().is_ok().then_some(disk))
    }

    /// The mount point.
    pub fn path(&self) -> &Path {
        &self.place
    }

    /// Simulates a power failure: data that is not synced is lost, and all later writes fail.
    ///
    /// # Errors
    /// The call fails.
    pub fn cut(&self) -> Result<()> {
        run("python3", &["-c", CUT, text(&self.place)?]).map(drop)
    }

    /// Mounts the file system again. No process may have a file open on it.
    ///
    /// # Errors
    /// The file system cannot be mounted.
    pub fn restore_power(&self) -> Result<()> {
        run("umount", &[text(&self.place)?])?;
        self.mount_again()
    }

    fn mount_again(&self) -> Result<()> {
        run("mount", &["-o", "loop", text(&self.image)?, text(&self.place)?]).map(drop)
    }
}

impl Drop for PowerDisk {
    fn drop(&mut self) {
        // `umount` fails if nothing was mounted. This can be ignored.
        let _ =
            Command::new("umount").arg("-l").arg(&self.place).stderr(std::process::Stdio::null()).status();
    }
}

fn text(path: &Path) -> Result<&str> {
    path.to_str().context("no text")
}

fn run(program: &str, arguments: &[&str]) -> Result<String> {
    let output = Command::new(program).args(arguments).output()?;
    ensure!(output.status.success(), "{program}: {}", String::from_utf8_lossy(&output.stderr));
    Ok(String::from_utf8(output.stdout)?)
}
