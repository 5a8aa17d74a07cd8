//! The memory that Linux permits this process: that of the machine, or less in a container or a systemd unit.

use std::fs;
use std::path::Path;

/// The lowest limit in bytes, from the files below `root`. `None` if there are none, as on other systems.
pub(super) fn read(root: &Path) -> Option<u64> {
    let groups = fs::read_to_string(root.join("proc/self/cgroup")).unwrap_or_default();
    groups.lines().filter_map(|line| of_cgroup(root, line)).chain(of_machine(root)).min()
}

fn of_machine(root: &Path) -> Option<u64> {
    let text = fs::read_to_string(root.join("proc/meminfo")).ok()?;
    let total = text.lines().find_map(|line| line.strip_prefix("MemTotal:"))?;
    total.split_whitespace().next()?.parse::<u64>().ok()?.checked_mul(1024)
}

/// `line` is `ID:CONTROLLERS:PATH`, without controllers in version 2 (cgroups(7)).
fn of_cgroup(root: &Path, line: &str) -> Option<u64> {
    let (controllers, path) = line.split_once(':')?.1.split_once(':')?;
    let (mount, file) = if controllers.is_empty() {
        ("sys/fs/cgroup", "memory.max")
    } else if controllers.split(',').any(|name| name == "memory") {
        ("sys/fs/cgroup/memory", "memory.limit_in_bytes")
    } else {
        return None;
    };
    // The limits of the parents apply too. In a container, the mount itself can be the group of the process.
    Path::new(path.trim_start_matches('/'))
        .ancestors()
        .filter_map(|group| fs::read_to_string(root.join(mount).join(group).join(file)).ok())
        .filter_map(|limit| limit.trim().parse::<u64>().ok())
        .min()
}

#[cfg(test)]
mod tests {
    use super::*;

    const MACHINE: (&str, &str) = ("proc/meminfo", "MemTotal:       8 kB\nMemFree:        1 kB\n");

    fn limit(files: &[(&str, &str)]) -> Option<u64> {
        let root = tempfile::tempdir().unwrap();
        for (name, text) in files {
            let path = root.path().join(name);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, text).unwrap();
        }
        read(root.path())
    }

    #[test]
    fn without_a_lower_limit_the_machine_counts() {
        assert_eq!(limit(&[]), None);
        assert_eq!(limit(&[MACHINE, ("proc/self/cgroup", "nonsense\n:\n::\n")]), Some(8192));
        for unlimited in ["max\n", "9223372036854771712\n"] {
            let files = [MACHINE, ("proc/self/cgroup", "0::/\n"), ("sys/fs/cgroup/memory.max", unlimited)];
            assert_eq!(limit(&files), Some(8192));
        }
    }

    #[test]
    fn the_limit_of_a_parent_applies() {
        let files = [
            MACHINE,
            ("proc/self/cgroup", "0::/system.slice/althing.service\n"),
            ("sys/fs/cgroup/system.slice/althing.service/memory.max", "5000\n"),
            ("sys/fs/cgroup/system.slice/memory.max", "4000\n"),
        ];
        assert_eq!(limit(&files), Some(4000));
    }

    #[test]
    fn a_container_of_version_1_has_its_group_at_the_mount() {
        let files = [
            MACHINE,
            ("proc/self/cgroup", "5:cpu,cpuacct:/docker/a\n4:memory:/docker/a\n"),
            ("sys/fs/cgroup/memory/memory.limit_in_bytes", "3000\n"),
        ];
        assert_eq!(limit(&files), Some(3000));
    }
}
