//! The system user that runs the node. Commands that root runs leave files that this user can use.

use std::fmt;
use std::fs::{self, DirBuilder, File, Permissions};
use std::io;
use std::os::unix::fs::{DirBuilderExt, MetadataExt, PermissionsExt, fchown};
use std::path::Path;

use anyhow::{Context, anyhow};
use rustix::fs::{Access, Mode, OFlags};
use rustix::process::geteuid;

use althing_cluster::platform::{self, Credentials};

/// The user of the systemd unit, from `deploy/package/althing.sysusers`.
const SERVICE_USER: &str = "althing";

/// Files of a data directory that belong to whoever first ran the node, or first opened its store.
const FIRST_FILES: [&str; 2] = ["identity", "store.lock"];

/// A system user other than root.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct NodeUser {
    /// The number as text, if the user is not in `/etc/passwd`.
    name: String,
    uid: u32,
    gid: u32,
    /// Further groups, such as `ssl-cert`.
    groups: Vec<u32>,
}

impl NodeUser {
    /// The user of the systemd unit. `None` if it does not exist, or this process is not root.
    pub(super) fn of_service() -> Option<Self> {
        Self::named(SERVICE_USER)
    }

    /// The user with this name. `None` if it does not exist, or this process is not root.
    pub(super) fn named(name: &str) -> Option<Self> {
        geteuid().is_root().then(|| Self::find(|user| user.name == name))?
    }

    /// The user that runs the node with this data directory. `None` if that is root, or this process is not root.
    pub(super) fn of_data_dir(dir: &Path) -> Option<Self> {
        let files: Vec<_> =
            FIRST_FILES.iter().filter_map(|name| fs::symlink_metadata(dir.join(name)).ok()).collect();
        if !geteuid().is_root() || files.iter().any(|file| file.uid() == 0) {
            return None;
        }
        // A volume can belong to another user than the node that writes to it.
        let owner =
            files.into_iter().next().or_else(|| fs::metadata(dir).ok()).filter(|owner| owner.uid() != 0)?;
        let uid = owner.uid();
        let gid = owner.gid();
        let user = Self::find(|user| user.uid == uid);
        let user = user.unwrap_or(NodeUser { name: uid.to_string(), uid, gid, groups: Vec::new() });
        // An owner who cannot reach the directory runs no node there.
        user.run(|| Ok(rustix::fs::access(dir, Access::WRITE_OK)?)).is_ok().then_some(user)
    }

    /// Reads the files and not NSS, which a static binary cannot load. System users are always local.
    fn find(is_wanted: impl Fn(&NodeUser) -> bool) -> Option<Self> {
        let groups = fs::read_to_string("/etc/group").unwrap_or_default();
        fs::read_to_string("/etc/passwd")
            .ok()?
            .lines()
            .filter_map(|line| Self::parse(line, &groups))
            .find(is_wanted)
    }

    /// A line of passwd(5), with the text of group(5).
    fn parse(line: &str, groups: &str) -> Option<Self> {
        let [name, _, uid, gid, ..] = line.split(':').collect::<Vec<_>>()[..] else { return None };
        let with_user = |group: &str| match group.split(':').collect::<Vec<_>>()[..] {
            [_, _, gid, members] if members.split(',').any(|member| member == name) => gid.parse().ok(),
            _ => None,
        };
        let groups = groups.lines().filter_map(with_user).collect();
        Some(NodeUser { name: name.to_owned(), uid: uid.parse().ok()?, gid: gid.parse().ok()?, groups })
    }

    /// Whether this is the user of the systemd unit.
    pub(super) fn is_service(&self) -> bool {
        self.name == SERVICE_USER
    }

    /// Runs `work` in a thread of this user. Threads that it starts belong to the user too, and the others stay root: on Linux,
    /// each thread has its own credentials.
    ///
    /// # Errors
    /// That of `work`, or the system does not permit the change of user.
    pub(super) fn run<T: Send>(&self, work: impl FnOnce() -> anyhow::Result<T> + Send) -> anyhow::Result<T> {
        let as_user = || {
            platform::switch_thread_user(self.credentials())
                .with_context(|| format!("root cannot act as {self}"))?;
            work()
        };
        std::thread::scope(|scope| scope.spawn(as_user).join())
            .map_err(|_| anyhow!("the thread of {self} has failed"))?
    }

    /// Continues as this user, with the right to listen on ports below 1024 as in the systemd unit. The process must have one thread.
    ///
    /// # Errors
    /// The system does not permit it.
    pub(super) fn switch_process(&self) -> io::Result<()> {
        platform::switch_process_user(self.credentials())
    }

    fn credentials(&self) -> Credentials<'_> {
        Credentials { uid: self.uid, gid: self.gid, groups: &self.groups }
    }

    /// Gives an open file or directory to this user.
    ///
    /// # Errors
    /// An error of the file system.
    pub(super) fn take(&self, file: &File) -> io::Result<()> {
        fchown(file, Some(self.uid), Some(self.gid))
    }

    /// Lets the group of this user read an open file or directory, which still belongs to root.
    ///
    /// # Errors
    /// An error of the file system.
    pub(super) fn permit_reading(&self, file: &File) -> io::Result<()> {
        let before = file.metadata()?;
        fchown(file, None, Some(self.gid))?;
        // With set-group-ID, files that an editor or `cp` creates in the directory get the group too.
        let added = if before.is_dir() { 0o2050 } else { 0o040 };
        file.set_permissions(Permissions::from_mode(before.mode() | added))
    }
}

impl fmt::Display for NodeUser {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "the user {}", self.name)
    }
}

/// Runs `work` as the user of the node with the data directory `dir`, if this process is root.
///
/// # Errors
/// See [`NodeUser::run`].
pub(super) fn as_node_user<T: Send>(
    dir: &Path,
    work: impl FnOnce() -> anyhow::Result<T> + Send,
) -> anyhow::Result<T> {
    match NodeUser::of_data_dir(dir) {
        Some(user) => user.run(work),
        None => work(),
    }
}

/// Lets the user of a directory read `file`, which root has just created there as `path`: the owner of the directory gets it, or
/// the service can read it if the directory has its group, as `/etc/althing` has.
///
/// # Errors
/// An error of the file system.
pub(super) fn share(file: &File, path: &Path) -> io::Result<()> {
    if !geteuid().is_root() {
        return Ok(());
    }
    let dir = fs::metadata(directory_of(path))?;
    if dir.uid() != 0 {
        // In some containers and on NFS, root cannot give files away. They are then as usable as its other files there.
        return fchown(file, Some(dir.uid()), Some(dir.gid())).or_else(|error| match error.kind() {
            io::ErrorKind::PermissionDenied | io::ErrorKind::InvalidInput => Ok(()),
            _ => Err(error),
        });
    }
    NodeUser::of_service()
        .filter(|user| user.gid == dir.gid())
        .map_or(Ok(()), |user| user.permit_reading(file))
}

/// Creates a directory and its parents, and shares each new one as [`share`] does.
///
/// # Errors
/// An error of the file system.
pub(super) fn create_shared_dir(dir: &Path) -> io::Result<()> {
    if dir.is_dir() {
        return Ok(());
    }
    create_shared_dir(directory_of(dir))?;
    share(&create_dir(dir, 0o777)?, dir)
}

/// Creates one directory and opens it. A link that another user has put in its place is not followed.
///
/// # Errors
/// An error of the file system.
pub(super) fn create_dir(dir: &Path, mode: u32) -> io::Result<File> {
    DirBuilder::new().mode(mode).create(dir)?;
    // With a slash at its end, a link would be followed.
    let dir = dir.components().as_path();
    Ok(rustix::fs::open(dir, OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC, Mode::empty())?.into())
}

/// The directory that contains `path`.
pub(super) fn directory_of(path: &Path) -> &Path {
    path.parent().filter(|dir| !dir.as_os_str().is_empty()).unwrap_or(Path::new("."))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_user_has_the_groups_that_list_its_whole_name() {
        let groups = "althing:x:998:\nssl-cert:x:110:postgres,althing\nother:x:111:althing2\nbroken\n";
        let user = NodeUser::parse("althing:x:999:998::/var/lib/althing:/usr/sbin/nologin", groups);
        assert_eq!(
            user,
            Some(NodeUser { name: "althing".to_owned(), uid: 999, gid: 998, groups: vec![110] })
        );
        for line in ["", "+::::::", "althing:x:many:1"] {
            assert_eq!(NodeUser::parse(line, groups), None);
        }
    }
}
