//! What /proc shows about the callers of a mount: their open files, their mount options, and whether they die.

use std::collections::HashMap;
use std::fs;
use std::io::ErrorKind;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use types::Ino;

/// How long the mount options of a namespace are cached. Watching its mount table would keep its mounts alive.
const OPTIONS_TTL: Duration = Duration::from_secs(1);

/// The callers of the filesystem with one device number.
pub(crate) struct Callers {
    /// As the mount table shows it.
    device: String,
    /// Whether each mount namespace keeps atimes, and when that was read.
    namespaces: Mutex<HashMap<PathBuf, (bool, Instant)>>,
}

/// The ID, the device number and the options of each mount in proc_pid_mountinfo(5).
fn mounts(table: &str) -> impl Iterator<Item = (&str, &str, &str)> {
    table.lines().filter_map(|line| {
        let mut fields = line.split(' ');
        Some((fields.next()?, fields.nth(1)?, fields.nth(2)?))
    })
}

fn read(pid: u32, name: &str) -> Option<String> {
    fs::read(format!("/proc/{pid}/{name}")).ok().map(|text| String::from_utf8_lossy(&text).into_owned())
}

/// Whether a thread exits, or SIGKILL is pending for it; see proc_pid_stat(5).
pub(crate) fn is_dying(tid: u32) -> bool {
    let Some(stat) = read(tid, "stat") else { return false };
    // The first two fields are the ID and the name, which may contain anything.
    let fields: Vec<&str> = stat.rsplit(") ").next().unwrap_or_default().split(' ').collect();
    let field = |number: usize| fields.get(number - 3).and_then(|text| text.parse().ok()).unwrap_or(0_u64);
    let (flags, pending) = (field(9), field(31));
    flags & libc::PF_EXITING as u64 != 0 || pending & 1 << (libc::SIGKILL - 1) != 0
}

impl Callers {
    pub(crate) fn new((major, minor): (u32, u32)) -> Callers {
        Callers { device: format!("{major}:{minor}"), namespaces: Mutex::default() }
    }

    /// See [`vfs::Kernel::has_open`]. It reads only proc_pid_fdinfo(5), because stat(2) could wait for this process.
    pub(crate) fn has_open(&self, pid: u32, inos: &[Ino]) -> Option<bool> {
        let mut table = None;
        for entry in fs::read_dir(format!("/proc/{pid}/fdinfo")).ok()? {
            let info = match fs::read_to_string(entry.ok()?.path()) {
                Ok(info) => info,
                Err(error) if error.kind() == ErrorKind::NotFound => continue,
                Err(_) => return None,
            };
            let field = |name| info.lines().find_map(|line| line.strip_prefix(name)).map(str::trim);
            // Before Linux 5.14 the inode is not shown, so any file of this filesystem counts.
            let ino = field("ino:").and_then(|ino| ino.parse().ok());
            if ino.is_some_and(|ino| !inos.contains(&Ino(ino))) {
                continue;
            }
            if table.is_none() {
                table = read(pid, "mountinfo");
            }
            // A mount that is not listed was detached, or is in another namespace.
            let mount = mounts(table.as_ref()?).find(|(id, ..)| Some(*id) == field("mnt_id:"));
            if mount.map_or(ino.is_some(), |(_, device, _)| device == self.device) {
                return Some(true);
            }
        }
        Some(false)
    }

    /// See [`vfs::Kernel::keeps_atimes`]. Requests do not say through which mount they came.
    pub(crate) fn keeps_atimes(&self, tid: u32) -> bool {
        let namespace = match fs::read_link(format!("/proc/{tid}/ns/mnt")) {
            Ok(namespace) => namespace,
            Err(error) => return error.kind() == ErrorKind::NotFound,
        };
        let is_fresh = |read: &Instant| read.elapsed() < OPTIONS_TTL;
        if let Some((keeps, _)) = self.namespaces.lock().get(&namespace).filter(|(_, read)| is_fresh(read)) {
            return *keeps;
        }
        let Some(table) = read(tid, "mountinfo") else { return false };
        let (keeps, mut namespaces) = (self.all_keep_atimes(&table), self.namespaces.lock());
        namespaces.retain(|_, (_, read)| is_fresh(read));
        namespaces.insert(namespace, (keeps, Instant::now()));
        keeps
    }

    fn all_keep_atimes(&self, table: &str) -> bool {
        let mut ours = mounts(table).filter(|(_, device, _)| *device == self.device).peekable();
        ours.peek().is_some()
            && ours.all(|(.., options)| options.split(',').any(|option| matches!(option, "ro" | "noatime")))
    }
}

#[cfg(test)]
mod tests {
    use std::os::fd::AsFd;
    use std::os::unix::fs::MetadataExt;

    use rustix::process::{Pid, WaitId, WaitIdOptions, waitid};

    use super::{Callers, Ino, is_dying};

    #[test]
    fn a_process_is_dying_from_its_exit_on() {
        let mut child = std::process::Command::new("true").spawn().expect("a process");
        let exited = WaitIdOptions::EXITED | WaitIdOptions::NOWAIT;
        waitid(WaitId::Pid(Pid::from_child(&child)), exited).expect("its exit");
        assert_eq!([child.id(), std::process::id(), 0].map(is_dying), [true, false, false]);
        child.wait().expect("its status");
    }

    #[test]
    fn an_open_file_is_found_by_its_filesystem_and_inode() {
        let file = tempfile::tempfile().expect("a file");
        let mount = fuse_mount::mount_of(file.as_fd()).expect("its mount");
        let row = fuse_mount::rows().expect("the table").into_iter().find(|row| row.id == mount);
        let (ino, pid) = (Ino(file.metadata().expect("its inode").ino()), std::process::id());
        let callers = Callers::new(row.expect("its row").dev);
        assert_eq!(callers.has_open(pid, &[ino]), Some(true));
        assert_eq!(Callers::new((4_000, 1)).has_open(pid, &[ino]), Some(false));
        assert_eq!(callers.has_open(1 << 23, &[ino]), None);
    }

    #[test]
    fn atimes_stay_only_if_every_mount_of_the_caller_says_so() {
        let keep = |mounts: &[(&str, &str)]| {
            let row = |(device, options): &(&str, &str)| {
                format!("3 2 {device} / /a {options} - fuse.holdfast x rw\n")
            };
            Callers::new((0, 50)).all_keep_atimes(&mounts.iter().map(row).collect::<String>())
        };
        assert!(keep(&[("0:50", "rw,noatime"), ("0:50", "ro,relatime"), ("0:51", "rw,relatime")]));
        assert!(!keep(&[("0:50", "rw,noatime"), ("0:50", "rw,relatime")]) && !keep(&[("0:51", "ro")]));
    }
}
