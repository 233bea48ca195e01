//! Keeps other users of the machine out of the files that hold names, data and keys.
//!
//! A directory or a disk file that existed before its first use has the mode that kubelet, mkfs or the umask gave it. Libraries
//! create their files with the umask, so the directories around those are the protection.

use std::fs::{self, DirBuilder, Permissions};
use std::io;
use std::os::unix::fs::{DirBuilderExt, PermissionsExt};
use std::path::Path;

/// The permissions of the group and of others.
const NOT_OWNER: u32 = 0o077;

/// Creates a directory that only its owner can enter.
pub fn create_dir(path: &Path) -> io::Result<()> {
    DirBuilder::new().mode(0o700).create(path)
}

/// Leaves a directory or a regular file to its owner alone. A device keeps the permissions that the system gives it.
///
/// A failure is only logged: the path may belong to another user, who has shared it with this process on purpose.
pub fn restrict(path: &Path) {
    let restricted = fs::metadata(path).and_then(|found| {
        let mode = found.permissions().mode() & 0o7777;
        if mode & NOT_OWNER == 0 || !(found.is_dir() || found.is_file()) {
            return Ok(());
        }
        fs::set_permissions(path, Permissions::from_mode(mode & !NOT_OWNER))
    });
    if let Err(error) = restricted {
        tracing::warn!(path = %path.display(), %error, "cannot keep other users out; run `chmod go-rwx` on it as its owner");
    }
}

/// Restricts the entries of `dir` whose names begin with one of `prefixes`.
pub fn restrict_entries(dir: &Path, prefixes: &[&str]) {
    match fs::read_dir(dir) {
        Ok(entries) => entries
            .flatten()
            .filter(|entry| {
                prefixes.iter().any(|prefix| entry.file_name().to_string_lossy().starts_with(prefix))
            })
            .for_each(|entry| restrict(&entry.path())),
        Err(error) => tracing::warn!(path = %dir.display(), %error, "cannot check who can read its entries"),
    }
}

/// Restricts a data directory. Its metadata is restricted too, because that may be a link to another filesystem, and the
/// directory may belong to another user.
pub fn restrict_data_dir(path: &Path) {
    restrict(path);
    restrict_entries(path, &["meta", "restore"]);
}

#[cfg(test)]
mod tests {
    use std::fs::{self, Permissions};
    use std::os::unix::fs::{PermissionsExt, symlink};

    use super::{restrict_data_dir, restrict_entries};

    #[test]
    fn only_what_holds_metadata_is_restricted() {
        let tmp = tempfile::tempdir().expect("a directory");
        let at = |name: &str| tmp.path().join(name);
        let private =
            ["data", "data/meta.replaced-1", "data/restore.new", "fast", "metadata", "metadata-1-ab"];
        for name in private.iter().chain(&["other"]) {
            fs::create_dir(at(name)).expect("created");
            fs::set_permissions(at(name), Permissions::from_mode(0o2775)).expect("set");
        }
        symlink(at("fast"), at("data/meta")).expect("linked");
        restrict_data_dir(&at("data"));
        restrict_entries(tmp.path(), &["metadata"]);
        let mode = |name| fs::metadata(at(name)).expect("it exists").permissions().mode() & 0o7777;
        assert_eq!((private.map(mode), mode("other")), ([0o2700; 6], 0o2775));
    }
}
