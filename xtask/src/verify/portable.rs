//! The kubectl plugin is built from no crate that needs Linux.
//!
//! This compiles nothing. The release workflow builds the plugin on macOS.

use tooling::shell;

use super::Findings;

/// The crates that use interfaces of Linux. Each other such crate of the workspace depends on one of them.
const LINUX_ONLY: [&str; 11] = [
    "allocator",
    "arena",
    "device",
    "fuse-mount",
    "fuser",
    "io-uring",
    "loop-device",
    "nix",
    "process",
    "rdma",
    "tree-copy",
];

/// Checks the plugin's dependencies.
pub fn check() -> anyhow::Result<Findings> {
    let tree = ["tree", "--package=plugin", "--edges=normal", "--prefix=none", "--color=never"];
    Ok(findings(&shell::read(shell::cargo().args(tree))?))
}

/// Each line of `tree` begins with the name of a crate.
fn findings(tree: &str) -> Findings {
    let is_used = |name: &&str| tree.lines().any(|line| line.split(' ').next() == Some(*name));
    let finding = |name| {
        format!("the plugin uses {name}, which needs Linux; see `cargo tree -p plugin -e normal -i {name}`")
    };
    LINUX_ONLY.into_iter().filter(is_used).map(finding).collect()
}

#[cfg(test)]
mod tests {
    use super::findings;

    #[test]
    fn only_whole_names_count() {
        assert_eq!(findings("plugin v1.0.0\ndevice-tree v1.0.0\n").len(), 0);
        assert_eq!(findings("plugin v1.0.0\nio-uring v0.7.0\nio-uring v0.7.0 (*)\n").len(), 1);
    }
}
