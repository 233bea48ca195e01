//! The processes and mounts that keep a mount busy.
//!
//! The search sends no request to any filesystem, so a hung mount elsewhere cannot block it. Descriptors name their
//! mount in /proc/PID/fdinfo, and mapped files name their superblock in /proc/PID/maps. A process's `cwd`, `root` and
//! `exe` links are examined with `AT_STATX_DONT_SYNC`, which FUSE and network mounts answer from their cache.

use std::fmt;
use std::fs;
use std::path::{Path, PathBuf};

use fuse_mount::{MountPoint, rows};
use rustix::fs::{AtFlags, CWD, StatxFlags, statx};
use types::Ino;

/// A process or mount that prevents an unmount.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum User {
    /// A process that has an open or mapped file, its working directory, its root or its executable on the mount.
    Process {
        /// The process ID.
        pid: u32,
        /// The process name, as ps(1) shows it.
        command: String,
        /// The path that the process uses.
        path: PathBuf,
    },
    /// Another filesystem that is mounted on or below the mount point.
    Mount {
        /// Where the other filesystem is mounted.
        path: PathBuf,
    },
}

impl fmt::Display for User {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            User::Process { pid, command, path } => {
                write!(f, "process {pid} ({command}) is using {}", path.display())
            }
            User::Mount { path } => write!(f, "another filesystem is mounted on {}", path.display()),
        }
    }
}

/// Returns the users of a mount, sorted, with one entry for each process and path. Only root sees the processes of
/// other users, and processes outside this PID namespace are not seen.
pub(crate) fn find(place: &MountPoint) -> Vec<User> {
    let rows = rows().unwrap_or_default();
    // The same superblock may be mounted elsewhere too (bind mounts); those do not keep this one busy.
    let mut users: Vec<User> = rows
        .iter()
        .filter(|row| row.parent == place.id && row.is_below(&place.dir))
        .map(|row| User::Mount { path: row.dir.clone() })
        .collect();
    let is_inside = |link: &Path| {
        statx(CWD, link, AtFlags::STATX_DONT_SYNC, StatxFlags::MNT_ID).is_ok_and(|s| s.stx_mnt_id == place.id)
    };
    users.extend(processes(place, &is_inside, &|proc| descriptors(proc, place)));
    users.sort();
    users
}

/// The processes that use any mount of the same superblock, in any mount namespace or in none.
pub(crate) fn find_in_copies(place: &MountPoint) -> Vec<User> {
    let is_inside = |link: &Path| {
        statx(CWD, link, AtFlags::STATX_DONT_SYNC, StatxFlags::empty())
            .is_ok_and(|s| (s.stx_dev_major, s.stx_dev_minor) == place.dev)
    };
    let descriptors = |proc: &Path| {
        let links = fs::read_dir(proc.join("fd")).into_iter().flatten().flatten().map(|entry| entry.path());
        links.filter(|link| is_inside(link)).filter_map(|link| fs::read_link(link).ok()).collect()
    };
    let mut users = processes(place, &is_inside, &descriptors);
    users.sort();
    users
}

/// Reports the inodes of a filesystem that any visible process has open or mapped. The mappings come last, because reading them may
/// wait for a process that waits for the filesystem.
pub(crate) fn find_open_inodes(dev: (u32, u32), found: impl FnMut(Ino)) {
    let links = directories().flat_map(|(_, proc)| fs::read_dir(proc.join("fd"))).flatten().flatten();
    let files = links.flat_map(|link| statx(CWD, link.path(), AtFlags::STATX_DONT_SYNC, StatxFlags::INO));
    let open = files.filter(|s| (s.stx_dev_major, s.stx_dev_minor) == dev).map(|s| Ino(s.stx_ino));
    open.chain(directories().flat_map(|(_, proc)| mappings(&proc, dev)).map(|(ino, _)| ino)).for_each(found);
}

/// The visible processes, each with its directory in /proc.
pub(crate) fn directories() -> impl Iterator<Item = (u32, PathBuf)> {
    let entries = fs::read_dir("/proc").into_iter().flatten().flatten();
    entries.filter_map(|entry| Some((entry.file_name().to_str()?.parse().ok()?, entry.path())))
}

fn processes(
    place: &MountPoint,
    is_inside: &dyn Fn(&Path) -> bool,
    descriptors: &dyn Fn(&Path) -> Vec<PathBuf>,
) -> Vec<User> {
    let mut users = Vec::new();
    for (pid, proc) in directories() {
        let mut paths = Vec::new();
        paths.extend(links(&proc, is_inside));
        paths.extend(descriptors(&proc));
        paths.extend(mappings(&proc, place.dev).into_iter().map(|(_, path)| path));
        paths.sort();
        paths.dedup();
        let command = fs::read_to_string(proc.join("comm")).unwrap_or_default().trim_end().to_string();
        users.extend(paths.into_iter().map(|path| User::Process { pid, command: command.clone(), path }));
    }
    users
}

fn links(proc: &Path, is_inside: &dyn Fn(&Path) -> bool) -> Vec<PathBuf> {
    ["cwd", "root", "exe"]
        .iter()
        .map(|link| proc.join(link))
        .filter(|link| is_inside(link))
        .filter_map(|link| fs::read_link(link).ok())
        .collect()
}

fn descriptors(proc: &Path, place: &MountPoint) -> Vec<PathBuf> {
    let Ok(all) = fs::read_dir(proc.join("fdinfo")) else { return Vec::new() };
    let wanted = place.id.to_string();
    all.flatten()
        .filter(|info| {
            let text = fs::read_to_string(info.path()).unwrap_or_default();
            text.lines().any(|line| line.strip_prefix("mnt_id:").is_some_and(|id| id.trim() == wanted))
        })
        .filter_map(|info| fs::read_link(proc.join("fd").join(info.file_name())).ok())
        .collect()
}

fn mappings(proc: &Path, (major, minor): (u32, u32)) -> Vec<(Ino, PathBuf)> {
    let wanted = format!("{major:02x}:{minor:02x}");
    let Ok(maps) = fs::read(proc.join("maps")) else { return Vec::new() };
    String::from_utf8_lossy(&maps)
        .lines()
        .filter_map(|line| {
            // The fields are: address, permissions, offset, device, inode and path.
            let mut fields = line.splitn(6, ' ');
            fields.nth(3).filter(|dev| *dev == wanted)?;
            let ino = Ino(fields.next()?.parse().ok()?);
            Some((ino, PathBuf::from(fields.next().unwrap_or_default().trim_start())))
        })
        .collect()
}
