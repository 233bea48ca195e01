//! The sample files of a fixture: one of everything that a volume can store.

use std::fs::{self, File, FileTimes, Permissions};
use std::io::Write;
use std::os::unix::fs::{FileExt, PermissionsExt, chown, symlink};
use std::path::Path;
use std::time::{Duration, SystemTime};

use anyhow::{Context, ensure};
use rustix::fs::{CWD, FallocateFlags, FileType, Mode, XattrFlags, makedev, mknodat, setxattr};

use crate::harness::installation::MOUNT;
use crate::harness::machines::Machine;

const MIB: u64 = 1 << 20;

/// The files that [`change`] modifies.
pub const CHANGED: [&str; 2] = ["copy", "inline"];

/// Creates the directory `name` in the machine's mount, fills it, and makes it durable.
pub fn write(machine: &Machine, name: &str) -> anyhow::Result<()> {
    let dir = machine.path(MOUNT).join(name);
    fs::create_dir_all(dir.join("limited"))?;
    machine.run(&format!("holdfast quota set {MOUNT}/{name}/limited --bytes 1MiB --inodes 100"))?;
    let file = |file: &str, bytes| fs::write(dir.join(file), content(&format!("{name}/{file}"), bytes));
    file("empty", 0)?;
    file("inline", 1_000)?;
    file("extent", 70_001)?;
    file("large", 2 * MIB + 12_345)?;
    file("limited/counted", 20_000)?;
    file("deleted", 50_000)?;
    fs::create_dir(dir.join("many"))?;
    (0..20).try_for_each(|number| file(&format!("many/{number}"), number * 300))?;
    sync(machine)?;
    extents(&dir).context("write sparse, overwritten and copied files")?;
    names(&dir).context("create links and special files")?;
    attributes(&dir).context("set attributes")?;
    sync(machine)
}

/// Modifies files of a sample that an earlier release wrote, and checks that its quota is enforced.
pub fn change(machine: &Machine, name: &str) -> anyhow::Result<()> {
    let dir = machine.path(MOUNT).join(name);
    for file in CHANGED {
        let (path, patch) = (dir.join(file), content("patch", 9_000));
        let mut expected = fs::read(&path)?;
        expected.splice(500..expected.len().min(500 + patch.len()), patch.iter().copied());
        File::options().write(true).open(&path)?.write_all_at(&patch, 500)?;
        ensure!(fs::read(&path)? == expected, "{name}/{file} has the wrong content after a write");
    }
    let excess = dir.join("limited/excess");
    let mut file = File::create(&excess)?;
    let written = file.write_all(&content("excess", 2 * MIB)).and_then(|()| file.sync_all());
    let refused = written.as_ref().is_err_and(|error| error.kind() == std::io::ErrorKind::QuotaExceeded);
    ensure!(refused, "a write beyond the quota of {name}/limited returned {written:?}");
    drop(file);
    fs::remove_file(excess)?;
    sync(machine)
}

fn sync(machine: &Machine) -> anyhow::Result<()> {
    machine.run(&format!("holdfast sync {MOUNT}")).map(drop)
}

/// Text that compresses well, and in which every 256 bytes state their file and offset.
pub fn content(label: &str, bytes: u64) -> Vec<u8> {
    let lines = (0..).step_by(256).map(|offset: u64| format!("{:.<255}\n", format!("{label} {offset} ")));
    lines.flat_map(String::into_bytes).take(bytes as usize).collect()
}

fn extents(dir: &Path) -> anyhow::Result<()> {
    fs::remove_file(dir.join("deleted"))?;
    let large = File::options().read(true).write(true).open(dir.join("large"))?;
    large.write_all_at(&content("overwritten", 10_000), MIB - 5_000)?;
    large.sync_all()?;

    // The copy shares the extents of the original.
    let (copy, mut left) = (File::create(dir.join("copy"))?, large.metadata()?.len() as usize);
    while left > 0 {
        let copied = rustix::fs::copy_file_range(&large, None, &copy, None, left)?;
        ensure!(copied > 0, "copy_file_range stopped early");
        left -= copied;
    }

    let sparse = File::create(dir.join("sparse"))?;
    for offset in [0, 64 * MIB, 5 << 30] {
        sparse.write_all_at(&content(&format!("sparse at {offset}"), 16_384), offset)?;
    }
    sparse.sync_all()?;
    rustix::fs::fallocate(&sparse, FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE, 0, 8_192)?;
    sparse.set_len(6 << 30)?;
    Ok(File::options().write(true).open(dir.join("extent"))?.set_len(60_001)?)
}

fn names(dir: &Path) -> anyhow::Result<()> {
    fs::hard_link(dir.join("large"), dir.join("many/hard-link"))?;
    symlink("../large", dir.join("many/symlink"))?;
    symlink("missing/".repeat(40), dir.join("long-symlink"))?;
    fs::rename(dir.join("many/1"), dir.join("renamed ünïcode"))?;
    fs::rename(dir.join("many/2"), dir.join("n".repeat(255)))?;
    mknodat(CWD, dir.join("fifo"), FileType::Fifo, Mode::RUSR, 0)?;
    Ok(mknodat(CWD, dir.join("device"), FileType::CharacterDevice, Mode::RUSR, makedev(1, 3))?)
}

fn attributes(dir: &Path) -> anyhow::Result<()> {
    let set =
        |file: &str, name: &str, value: &[u8]| setxattr(dir.join(file), name, value, XattrFlags::empty());
    set("inline", "user.note", b"kept")?;
    set("extent", "user.large", &content("attribute", 10_000))?;
    set("many", "trusted.empty", b"")?;
    set("extent", "system.posix_acl_access", &acl())?;
    set("many", "system.posix_acl_default", &acl())?;
    fs::write(dir.join("many/inherits-acl"), "inherited")?;
    chown(dir.join("empty"), Some(1234), Some(5678))?;
    fs::set_permissions(dir.join("empty"), Permissions::from_mode(0o6751))?;
    let time = SystemTime::UNIX_EPOCH + Duration::new(1_000_000_000, 123_456_789);
    Ok(File::open(dir.join("empty"))?.set_times(FileTimes::new().set_modified(time))?)
}

/// `u::rw,u:1234:r,g::r,m::r,o::-` in the format of linux/posix_acl_xattr.h.
fn acl() -> Vec<u8> {
    let none = u32::MAX;
    let entries: [(u16, u16, u32); 5] =
        [(1, 6, none), (2, 4, 1234), (4, 4, none), (16, 4, none), (32, 0, none)];
    let mut bytes = 2_u32.to_le_bytes().to_vec();
    for (tag, permissions, id) in entries {
        bytes.extend([&tag.to_le_bytes()[..], &permissions.to_le_bytes(), &id.to_le_bytes()].concat());
    }
    bytes
}
