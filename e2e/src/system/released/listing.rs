//! The listing of a volume: one line for each property of each file, including checksums of all data.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::Path;

use anyhow::{Context, ensure};
use rustix::fs::{SeekFrom, lgetxattr, llistxattr, seek};
use rustix::io::Errno;

use crate::harness::installation::{MOUNT, Role, json};
use crate::harness::machines::Machine;

/// Lines of the form `PATH: PROPERTY`.
pub type Listing = BTreeSet<String>;

/// The largest value of an extended attribute, and the longest list of names.
const XATTR_BYTES_MAX: usize = 64 << 10;

/// Lists everything in the mount that the process `role` serves. Access times are left out because reading changes them.
pub fn read(machine: &Machine, role: Role) -> anyhow::Result<Listing> {
    let mut listing = Listing::new();
    walk(&machine.path(MOUNT), "", &mut listing)?;
    let quotas = json(machine, &format!("quota list --json --data {} {MOUNT}", role.data()))?;
    for quota in quotas.as_array().context("read the list of quotas")? {
        let dir = quota["dir"].as_str().context("read a quota's directory")?.trim_start_matches('/');
        if !dir.is_empty() {
            let fields = ["limit_bytes", "limit_inodes", "used_bytes", "inodes"];
            listing.insert(format!(
                "{dir}: quota {}",
                fields.map(|key| format!("{key} {}", quota[key])).join(" ")
            ));
        }
    }
    Ok(listing)
}

/// Fails with the lines in which two listings differ.
pub fn compare(expected: &Listing, found: &Listing) -> anyhow::Result<()> {
    let missing = expected.difference(found).map(|line| format!("- {line}\n"));
    let unexpected = found.difference(expected).map(|line| format!("+ {line}\n"));
    let differences: String = missing.chain(unexpected).collect();
    ensure!(differences.is_empty(), "the volume differs from its listing:\n{differences}");
    Ok(())
}

/// Adds everything below `dir`, with `prefix` before each path.
pub fn walk(dir: &Path, prefix: &str, listing: &mut Listing) -> anyhow::Result<()> {
    for entry in fs::read_dir(dir).with_context(|| format!("list /{prefix}"))? {
        let entry = entry?;
        let name = format!("{prefix}{}", entry.file_name().to_string_lossy());
        let properties = properties(&entry.path()).with_context(|| format!("read /{name}"))?;
        listing.extend(properties.into_iter().map(|property| format!("{name}: {property}")));
        if entry.file_type()?.is_dir() {
            walk(&entry.path(), &format!("{name}/"), listing)?;
        }
    }
    Ok(())
}

fn properties(path: &Path) -> anyhow::Result<Vec<String>> {
    let stat = fs::symlink_metadata(path)?;
    let (mode, uid, gid, links) = (stat.mode(), stat.uid(), stat.gid(), stat.nlink());
    let (inode, size, device) = (stat.ino(), stat.size(), stat.rdev());
    let mut lines = vec![
        format!("inode {inode} mode {mode:o} owner {uid}:{gid} links {links} size {size} device {device}"),
        format!(
            "times mtime {}.{:09} ctime {}.{:09}",
            stat.mtime(),
            stat.mtime_nsec(),
            stat.ctime(),
            stat.ctime_nsec()
        ),
    ];
    if stat.is_symlink() {
        lines.push(format!("target {}", fs::read_link(path)?.display()));
    }
    if stat.is_file() {
        lines.extend(data(&File::open(path)?)?);
    }
    let (mut names, mut value) = (vec![0; XATTR_BYTES_MAX], vec![0; XATTR_BYTES_MAX]);
    let len = llistxattr(path, &mut names[..])?;
    for name in std::str::from_utf8(&names[..len])?.split_terminator('\0') {
        let len = lgetxattr(path, name, &mut value[..])?;
        lines.push(format!("xattr {name} length {len} crc32c {:08x}", checksum::crc32c(&value[..len])));
    }
    Ok(lines)
}

/// The ranges between a file's holes, with their checksums.
fn data(file: &File) -> anyhow::Result<Vec<String>> {
    let (mut lines, mut end) = (Vec::new(), 0);
    loop {
        let start = match seek(file, SeekFrom::Data(end)) {
            Err(Errno::NXIO) => return Ok(lines),
            start => start?,
        };
        end = seek(file, SeekFrom::Hole(start))?;
        ensure!(
            end - start < 64 << 20,
            "the data at {start}..{end} is longer than any sample: a hole is lost"
        );
        let mut bytes = vec![0; (end - start) as usize];
        file.read_exact_at(&mut bytes, start)?;
        lines.push(format!("data {start}..{end} crc32c {:08x}", checksum::crc32c(&bytes)));
    }
}

#[cfg(test)]
mod tests {
    use std::fs::{self, File, FileTimes, Permissions};
    use std::os::unix::fs::PermissionsExt;
    use std::path::Path;
    use std::time::SystemTime;

    use super::{Listing, compare, walk};

    /// Checks that the comparison notices `change`, and reports a line that contains `reported`.
    fn check(change: impl FnOnce(&Path) -> std::io::Result<()>, reported: &str) {
        let dir = tempfile::tempdir().expect("create a directory");
        let file = dir.path().join("sub/file");
        fs::create_dir(dir.path().join("sub")).expect("create a subdirectory");
        fs::write(&file, "before").expect("write a file");
        let list = || {
            let mut listing = Listing::new();
            walk(dir.path(), "", &mut listing).expect("list the directory");
            listing
        };
        let before = list();
        compare(&before, &list()).expect("nothing has changed");
        change(&file).expect("change the file");
        let error = compare(&before, &list()).expect_err(reported).to_string();
        assert!(error.contains(reported), "{error}");
    }

    #[test]
    fn every_kind_of_change_is_reported() {
        check(|file| fs::write(file, "befora"), "+ sub/file: data 0..6");
        check(|file| fs::remove_file(file), "- sub/file: inode");
        check(|file| fs::write(file.with_file_name("new"), ""), "+ sub/new: inode");
        check(|file| fs::set_permissions(file, Permissions::from_mode(0o701)), "mode 100701");
        check(|file| fs::hard_link(file, file.with_file_name("link")), "links 2 size 6");
        let epoch = FileTimes::new().set_modified(SystemTime::UNIX_EPOCH);
        check(|file| File::open(file)?.set_times(epoch), "mtime 0.000000000");
    }
}
