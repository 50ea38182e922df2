//! What Linux says about this process. On other systems, nothing is known.

use std::fs::{File, read_to_string};
use std::path::Path;

use rustix::io::Errno;

/// The number after `name` at the start of a line.
fn field(file: impl AsRef<Path>, name: &str) -> Option<u64> {
    let text = read_to_string(file).ok()?;
    text.lines().find_map(|line| line.strip_prefix(name))?.split_whitespace().next()?.parse().ok()
}

/// Whether it cannot open a further file or connection now. Finding out touches no disk.
pub(crate) fn is_out_of_files() -> bool {
    let error = File::open("/proc/self/status").err();
    matches!(error.as_ref().and_then(Errno::from_io_error), Some(Errno::MFILE | Errno::NFILE))
}

/// The memory that it takes up.
pub(crate) fn resident_bytes() -> Option<u64> {
    field("/proc/self/status", "VmRSS:")?.checked_mul(1024)
}

/// Turns transparent huge pages off for the process. If the system refuses, they stay on.
pub(crate) fn avoid_huge_pages() {
    #[cfg(target_os = "linux")]
    let _ = rustix::thread::disable_transparent_huge_pages(true);
}

/// The memory that it may use: that of the machine, or less by the limits of its control groups.
pub(crate) fn given_bytes() -> Option<u64> {
    given_below(Path::new("/"))
}

fn given_below(root: &Path) -> Option<u64> {
    let mut bytes = field(root.join("proc/meminfo"), "MemTotal:")?.checked_mul(1024)?;
    let groups = read_to_string(root.join("proc/self/cgroup")).unwrap_or_default();
    for line in groups.lines() {
        let (mount, file, group) = match line.splitn(3, ':').collect::<Vec<_>>()[..] {
            [_, "", group] => ("sys/fs/cgroup", "memory.max", group),
            [_, "memory", group] => ("sys/fs/cgroup/memory", "memory.limit_in_bytes", group),
            _ => continue,
        };
        // A container may see its own group as the root.
        let folders = Path::new(group.trim_start_matches('/')).ancestors();
        let limits = folders.filter_map(|it| field(root.join(mount).join(it).join(file), ""));
        bytes = limits.fold(bytes, u64::min);
    }
    Some(bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_lowest_limit_on_memory_counts() {
        let root = tempfile::tempdir().unwrap();
        let with = |path: &str, text: &str| {
            let path = root.path().join(path);
            std::fs::create_dir_all(path.parent().unwrap()).unwrap();
            std::fs::write(path, text).unwrap();
            given_below(root.path())
        };
        assert_eq!(with("proc/self/cgroup", "4:memory:/docker/1\n0::/a/b\n"), None);
        assert_eq!(with("proc/meminfo", "MemTotal:   8 kB\n"), Some(8192));
        assert_eq!(with("sys/fs/cgroup/a/b/memory.max", "max\n"), Some(8192));
        assert_eq!(with("sys/fs/cgroup/a/memory.max", "5000\n"), Some(5000));
        assert_eq!(with("sys/fs/cgroup/memory/memory.limit_in_bytes", "4000\n"), Some(4000));
    }
}
