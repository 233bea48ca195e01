//! A cgroup with a memory limit, in whichever version this machine has.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::Context;

/// A group of processes with a limit of its own. It is removed when it is dropped.
pub struct MemoryGroup(PathBuf);

impl MemoryGroup {
    /// Creates an empty group whose processes may use `limit` bytes together.
    pub fn new(limit: u64) -> anyhow::Result<MemoryGroup> {
        let name = format!("holdfast-test-{}", std::process::id());
        let version_1 = Path::new("/sys/fs/cgroup/memory");
        let (folder, file) = match version_1.exists() {
            true => (version_1.join(name), "memory.limit_in_bytes"),
            false => (Path::new("/sys/fs/cgroup").join(name), "memory.max"),
        };
        fs::create_dir(&folder).with_context(|| format!("create {}", folder.display()))?;
        let group = MemoryGroup(folder);
        fs::write(group.0.join(file), limit.to_string()).context("limit the memory of a group")?;
        Ok(group)
    }

    /// Moves a process into the group.
    pub fn add(&self, pid: u32) -> anyhow::Result<()> {
        fs::write(self.0.join("cgroup.procs"), pid.to_string()).context("put a process into the group")
    }

    /// The bytes of the group's page cache that are dirty or being written back.
    pub fn unwritten_bytes(&self) -> anyhow::Result<u64> {
        let stat = fs::read_to_string(self.0.join("memory.stat")).context("read the group's statistics")?;
        let counters = stat.lines().filter_map(|line| line.split_once(' '));
        let unwritten =
            counters.filter(|(name, _)| matches!(name.trim_start_matches("file_"), "dirty" | "writeback"));
        unwritten.map(|(_, bytes)| Ok(bytes.parse::<u64>()?)).sum()
    }
}

impl Drop for MemoryGroup {
    fn drop(&mut self) {
        // Busy as long as a process is in it, which a failed test may leave.
        let _ = fs::remove_dir(&self.0);
    }
}
