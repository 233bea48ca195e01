//! The checked-out tree: where it is, and which files belong to it.

use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::OnceLock;

use anyhow::Context;

use crate::shell;

/// The Helm chart, relative to the root.
pub const CHART: &str = "charts/holdfast";

/// The Kubernetes namespace of the manifests and of the tests' installation.
pub const NAMESPACE: &str = "holdfast-system";

/// The environment variable that names the binary under test.
pub const BINARY_VARIABLE: &str = "HOLDFAST_BINARY";

/// The environment variable by which the test runner gives each suite its own scratch directory.
pub const SCRATCH_VARIABLE: &str = "HOLDFAST_SCRATCH";

/// The root of the workspace.
pub fn root() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR")).ancestors().nth(3).expect("this crate is in crates/testing/")
}

/// Everything we build or keep between runs lies below it.
pub fn target() -> PathBuf {
    std::env::var_os("CARGO_TARGET_DIR").map_or_else(|| root().join("target"), PathBuf::from)
}

/// The deepest folder below which every test can bind its sockets, whose names have at most 107 bytes (unix(7)): pjdfstest
/// on a cluster's mount binds up to 87 bytes further down.
const SCRATCH_DEPTH_MAX: usize = 20;

/// Where tests keep their files: below the target folder, or in /var/tmp, if that lies too deep for sockets or where other users
/// cannot go, as in root's home directory. Some tests run programs as other users.
pub fn scratch() -> anyhow::Result<PathBuf> {
    if let Some(scratch) = std::env::var_os(SCRATCH_VARIABLE) {
        return Ok(scratch.into());
    }
    let target = target();
    std::fs::create_dir_all(&target).with_context(|| format!("create {}", target.display()))?;
    // One per checked-out tree, so that what a killed run left is found.
    let id = std::fs::metadata(&target).with_context(|| format!("look at {}", target.display()))?.ino();
    let whole = target.canonicalize().with_context(|| format!("resolve {}", target.display()))?;
    let is_open = |dir: &Path| std::fs::metadata(dir).is_ok_and(|found| found.mode() & 0o001 != 0);
    Ok(scratch_of(&target, id, whole.ancestors().all(is_open)))
}

fn scratch_of(target: &Path, id: u64, is_open: bool) -> PathBuf {
    let scratch = target.join("scratch");
    match is_open && scratch.as_os_str().len() <= SCRATCH_DEPTH_MAX {
        true => scratch,
        false => PathBuf::from(format!("/var/tmp/hf-{:x}", id as u32)),
    }
}

/// Set by [`crate::build::pinned_release`].
pub(crate) static PINNED_RELEASE: OnceLock<PathBuf> = OnceLock::new();

/// The binary under test: the release build, unless [`BINARY_VARIABLE`] names another.
pub fn holdfast() -> PathBuf {
    let given = std::env::var_os(BINARY_VARIABLE).map(PathBuf::from);
    given.or_else(|| PINNED_RELEASE.get().cloned()).unwrap_or_else(|| target().join("release/holdfast"))
}

/// Paths, relative to the root, of every file that is tracked or could be (neither ignored nor deleted), sorted.
pub fn files() -> anyhow::Result<Vec<PathBuf>> {
    let list = shell::read(shell::program("git").args([
        "ls-files",
        "-z",
        "--cached",
        "--others",
        "--exclude-standard",
    ]))?;
    let mut files: Vec<PathBuf> =
        list.split('\0').filter(|path| !path.is_empty()).map(PathBuf::from).collect();
    files.retain(|path| root().join(path).is_file());
    files.sort();
    files.dedup();
    Ok(files)
}

/// The text of one file of the tree, or `None` if it is not text.
pub fn text(path: &Path) -> anyhow::Result<Option<String>> {
    let bytes = std::fs::read(root().join(path)).with_context(|| format!("read {}", path.display()))?;
    Ok(String::from_utf8(bytes).ok())
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::{SCRATCH_DEPTH_MAX, scratch_of};

    #[test]
    fn tests_keep_their_files_where_sockets_can_be_bound() {
        let plain = Path::new("/hf/target");
        assert_eq!(scratch_of(plain, 7, true), Path::new("/hf/target/scratch"));
        assert_eq!(scratch_of(Path::new("/src/hf/target"), 7, true), Path::new("/var/tmp/hf-7"));
        assert_eq!(scratch_of(plain, 7, false), Path::new("/var/tmp/hf-7"));
        let deep = scratch_of(&Path::new("/src").join("a".repeat(60)).join("target"), u64::MAX, true);
        assert!(deep.as_os_str().len() <= SCRATCH_DEPTH_MAX, "{}", deep.display());
    }
}
