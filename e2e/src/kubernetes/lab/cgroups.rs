//! The lab's cgroups as the machine sees them, in version 1 or 2. `cgroups.sh` creates them.

use std::fs;
use std::path::Path;

use anyhow::{Context, ensure};

const ROOT: &str = "/sys/fs/cgroup";

/// The controllers without which the kubelet does not start.
const NEEDED: [&str; 4] = ["cpu", "cpuset", "memory", "pids"];

/// Returns the machine's cgroup version, or an error if a node would lack a controller.
pub fn version() -> anyhow::Result<u8> {
    version_at(Path::new(ROOT))
}

fn version_at(root: &Path) -> anyhow::Result<u8> {
    let control = root.join("cgroup.subtree_control");
    if !control.exists() {
        let missing: Vec<_> = NEEDED.into_iter().filter(|name| !root.join(name).is_dir()).collect();
        ensure!(
            missing.is_empty(),
            "the lab needs cgroup controllers that are not mounted in {}: {}; \
             `cargo xtask e2e run --kubeconfig FILE` tests any other cluster",
            root.display(),
            missing.join(", ")
        );
        return Ok(1);
    }
    let enabled = fs::read_to_string(&control).with_context(|| format!("read {}", control.display()))?;
    let missing = NEEDED.into_iter().filter(|name| !enabled.split_whitespace().any(|one| one == *name));
    let missing: Vec<_> = missing.map(|name| format!("+{name}")).collect();
    ensure!(
        missing.is_empty(),
        "the lab needs cgroup controllers that are not enabled; run `echo {} > {}`",
        missing.join(" "),
        control.display()
    );
    Ok(2)
}

/// Removes the top-level groups with this name, and returns whether none is left.
pub fn remove(name: &str) -> anyhow::Result<bool> {
    let root = Path::new(ROOT);
    let mut hierarchies = vec![root.to_owned()];
    if !root.join("cgroup.subtree_control").exists() {
        for entry in fs::read_dir(root).context("list the cgroup hierarchies")? {
            hierarchies.push(entry?.path());
        }
    }
    let mut is_left = false;
    for group in hierarchies.iter().map(|hierarchy| hierarchy.join(name)) {
        is_left |= group.exists() && remove_group(&group).is_err();
    }
    Ok(!is_left)
}

/// Removes a group after its children. Its files disappear with its directory.
fn remove_group(group: &Path) -> std::io::Result<()> {
    for entry in fs::read_dir(group)? {
        let entry = entry?;
        if entry.file_type()?.is_dir() {
            remove_group(&entry.path())?;
        }
    }
    fs::remove_dir(group)
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::{NEEDED, version_at};

    #[test]
    fn both_versions_are_detected_and_missing_controllers_are_named() {
        let dir = tempfile::tempdir().unwrap();
        let (root, control) = (dir.path(), dir.path().join("cgroup.subtree_control"));
        assert!(version_at(root).unwrap_err().to_string().contains("cpu, cpuset, memory, pids"));
        NEEDED.iter().for_each(|name| fs::create_dir(root.join(name)).unwrap());
        assert_eq!(version_at(root).unwrap(), 1);
        fs::write(&control, "cpuset memory\n").unwrap();
        assert!(version_at(root).unwrap_err().to_string().contains("echo +cpu +pids >"));
        fs::write(&control, "cpuset cpu io memory pids\n").unwrap();
        assert_eq!(version_at(root).unwrap(), 2);
    }
}
