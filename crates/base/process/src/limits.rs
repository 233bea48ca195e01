//! The cores and memory that this process may use, from its CPU affinity and its cgroups.

use std::fs::read_to_string;
use std::path::{Path, PathBuf};

/// What the machine and the cgroups allow.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Limits {
    /// The cores in the affinity mask, or the CPU limit if that is lower. A fraction is rounded down, to at least 1.
    pub cores: usize,
    /// The machine's RAM in bytes, if it is known.
    pub ram: Option<u64>,
    /// The lowest memory limit of the process's cgroup and its visible ancestors, in bytes.
    pub memory_limit: Option<u64>,
}

impl Limits {
    /// Reads the current limits. A file that cannot be read counts as no limit.
    pub fn read() -> Limits {
        let text = |path| read_to_string(path).unwrap_or_default();
        Limits {
            // The standard library considers the affinity mask and the CPU quota of both cgroup versions.
            cores: std::thread::available_parallelism().map_or(1, usize::from),
            ram: ram(&text("/proc/meminfo")),
            memory_limit: memory_limit(&text("/proc/self/cgroup"), &text("/proc/self/mountinfo"), |path| {
                read_to_string(path).ok()
            }),
        }
    }
}

fn ram(meminfo: &str) -> Option<u64> {
    let total = meminfo.lines().find_map(|line| line.strip_prefix("MemTotal:"))?;
    total.split_whitespace().next()?.parse::<u64>().ok()?.checked_mul(1024)
}

/// Cgroup v1 reports "no limit" as a number close to `i64::MAX`.
const UNLIMITED: u64 = 1 << 62;

/// Finds the lowest memory limit between the process's cgroup and the root of each mounted hierarchy. See cgroups(7).
fn memory_limit(cgroups: &str, mountinfo: &str, read: impl Fn(&Path) -> Option<String>) -> Option<u64> {
    let files = mountinfo.lines().filter_map(|mount| limit_files(cgroups, mount)).flatten();
    let limits = files.filter_map(|file| read(&file)?.trim().parse::<u64>().ok());
    limits.filter(|limit| *limit < UNLIMITED).min()
}

/// The files with the memory limits of this process under one line of mountinfo, if that is a memory hierarchy.
fn limit_files(cgroups: &str, mount: &str) -> Option<Vec<PathBuf>> {
    let has_memory = |list: &str| list.split(',').any(|name| name == "memory");
    let (place, filesystem) = mount.split_once(" - ")?;
    let (is_v2, file) = match filesystem.split(' ').collect::<Vec<_>>()[..] {
        ["cgroup2", ..] => (true, "memory.max"),
        ["cgroup", _, options] if has_memory(options) => (false, "memory.limit_in_bytes"),
        _ => return None,
    };
    let own = cgroups.lines().find_map(|line| {
        let (controllers, path) = line.split_once(':')?.1.split_once(':')?;
        (if is_v2 { controllers.is_empty() } else { has_memory(controllers) }).then_some(path)
    })?;
    let mut fields = place.split(' ').skip(3);
    let (root, mount_point) = (fields.next()?, fields.next()?);
    // A container without a cgroup namespace has only its own subtree mounted.
    let below = Path::new(own).strip_prefix(root).ok()?;
    Some(below.ancestors().map(|dir| Path::new(mount_point).join(dir).join(file)).collect())
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::{Limits, memory_limit, ram};

    fn limit(cgroups: &str, mountinfo: &str, files: &[(&str, &str)]) -> Option<u64> {
        memory_limit(cgroups, mountinfo, |path| {
            files.iter().find(|(name, _)| Path::new(name) == path).map(|(_, text)| format!("{text}\n"))
        })
    }

    #[test]
    fn the_lowest_limit_of_a_v2_cgroup_and_its_ancestors_applies() {
        let mount = "35 24 0:30 / /cg rw,nosuid shared:9 - cgroup2 cgroup2 rw,nsdelegate\n";
        let files =
            [("/cg/pod/app/memory.max", "max"), ("/cg/pod/memory.max", "1000"), ("/cg/memory.max", "3000")];
        assert_eq!(limit("0::/pod/app\n", mount, &files), Some(1000));
        assert_eq!(limit("0::/\n", mount, &files), Some(3000), "in a cgroup namespace");
        assert_eq!(limit("0::/pod/app\n", mount, &files[..1]), None);
    }

    #[test]
    fn a_v1_limit_is_found_where_only_the_subtree_is_mounted() {
        let cgroups = "5:cpu,cpuacct:/other\n4:memory:/pod/app\n0::/\n";
        let mounts = "1 0 0:1 /other /cg/cpu rw - cgroup cgroup rw,cpu,cpuacct\n\
                      2 0 0:2 /pod/app /cg/memory rw - cgroup cgroup rw,memory\n";
        let file = "/cg/memory/memory.limit_in_bytes";
        assert_eq!(
            limit(cgroups, mounts, &[(file, "4096"), ("/cg/cpu/memory.limit_in_bytes", "1")]),
            Some(4096)
        );
        assert_eq!(limit(cgroups, mounts, &[(file, "9223372036854771712")]), None);
        assert_eq!(limit("", "nonsense", &[]), None);
    }

    #[test]
    fn this_machine_has_cores_and_memory() {
        assert_eq!(ram("MemFree: 1 kB\nMemTotal:       16384 kB\n"), Some(16 << 20));
        let limits = Limits::read();
        assert!(limits.cores >= 1 && limits.ram.is_some(), "{limits:?}");
    }
}
