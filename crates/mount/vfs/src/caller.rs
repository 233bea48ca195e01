//! Checks of the caller's privileges that the kernel leaves to the filesystem.
//!
//! The kernel checks permissions before it sends a request, using all of the caller's groups, capabilities
//! and mapped IDs. What remains for the filesystem is when to clear set-id bits, and whether to list extended
//! attributes that only privileged callers may see. On a mount that supports ID mapping, only requests that
//! create an inode carry a user ID. For other requests, the caller's process is looked up in /proc.

mod access;
pub(crate) mod threads;

use std::fs;
use std::sync::OnceLock;
use std::time::Duration;

use clock::Clock;
use namespace::Cred;

use crate::op::Ctx;

/// The user or group ID in a request that does not identify its caller.
pub(crate) const UNNAMED: u32 = u32::MAX;

/// Root's credentials, for commands whose permissions the kernel has already checked. That includes the
/// sticky-directory check, which depends on groups, capabilities and mapped IDs that requests do not carry.
pub(crate) const CHECKED: Cred = Cred { uid: 0, gid: 0 };

/// Capabilities by their numbers in linux/capability.h.
const CAP_FOWNER: u32 = 3;
const CAP_FSETID: u32 = 4;
const CAP_SYS_ADMIN: u32 = 21;

/// System calls that change the owner of a file.
const CHOWNS: &[libc::c_long] = &[
    libc::SYS_fchownat,
    libc::SYS_fchown,
    #[cfg(target_arch = "x86_64")]
    libc::SYS_chown,
    #[cfg(target_arch = "x86_64")]
    libc::SYS_lchown,
];

/// System calls that list extended attributes. The first number is that of listxattrat(2), and the others are those of 32-bit
/// programs.
const LISTINGS: &[libc::c_long] =
    &[libc::SYS_listxattr, libc::SYS_llistxattr, libc::SYS_flistxattr, 465, 232, 233, 234];

/// System calls that open a file.
const OPENS: &[libc::c_long] = &[
    libc::SYS_openat,
    libc::SYS_openat2,
    libc::SYS_open_by_handle_at,
    #[cfg(target_arch = "x86_64")]
    libc::SYS_open,
];

/// System calls that create a name without opening it: the callers of `filename_create` in fs/namei.c.
const CREATIONS: &[libc::c_long] = &[
    libc::SYS_mkdirat,
    libc::SYS_mknodat,
    libc::SYS_symlinkat,
    libc::SYS_linkat,
    libc::SYS_bind,
    #[cfg(target_arch = "x86_64")]
    libc::SYS_mkdir,
    #[cfg(target_arch = "x86_64")]
    libc::SYS_mknod,
    #[cfg(target_arch = "x86_64")]
    libc::SYS_symlink,
    #[cfg(target_arch = "x86_64")]
    libc::SYS_link,
];

/// System calls of asynchronous I/O.
const ASYNCHRONOUS: &[libc::c_long] = &[
    libc::SYS_io_submit,
    libc::SYS_io_uring_enter,
    // io_submit(2) of a 32-bit program.
    #[cfg(target_arch = "x86_64")]
    248,
    #[cfg(target_arch = "aarch64")]
    246,
];

/// How many times, and at what interval, /proc is polled for the system call of a caller that has not gone to
/// sleep yet. On a busy machine, or in a throttled cgroup, the caller may first have to wait long for a CPU. The
/// limit is for a caller that was killed, and no longer waits for this request.
const LOOKS: u32 = 30_000;
const LOOK: Duration = Duration::from_millis(1);

/// The most ancestors of a caller that are looked up.
const ANCESTORS_MAX: usize = 32;

/// The credentials of a process, from /proc.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
struct Process {
    /// Its filesystem user ID.
    uid: u32,
    /// Its effective capabilities as a bit mask; empty if it is in another user namespace.
    capabilities: u64,
}

impl Ctx {
    /// Whether the caller's writes keep a file's set-id bits.
    pub fn keeps_set_id(self) -> bool {
        self.has(CAP_FSETID)
    }

    /// As [`Ctx::keeps_set_id`], whatever credentials the request has. `None` if /proc does not show the caller.
    pub(crate) fn process_keeps_set_id(self) -> Option<bool> {
        Process::look(self.pid).map(|process| process.may(CAP_FSETID))
    }

    /// Whether /proc shows the caller under its ID, as long as it lives.
    pub fn is_visible(self) -> bool {
        is_visible(self.pid)
    }

    /// Whether the caller may see `trusted.*` extended attributes.
    pub fn is_admin(self) -> bool {
        self.has(CAP_SYS_ADMIN)
    }

    /// Whether the caller is the owner of a file that belongs to `uid`, or may act as its owner. `None` if
    /// that cannot be determined.
    pub fn owns(self, uid: u32) -> Option<bool> {
        let process = match self.cred.uid {
            UNNAMED => Process::look(self.pid)?,
            named => return Some(named == 0 || named == uid),
        };
        if process.may(CAP_FOWNER) {
            return Some(true);
        }
        // Through an ID-mapped mount the owner has a different ID than the stored one, and the request does
        // not say which mount it came through.
        let mounts = fs::read(format!("/proc/{}/mountinfo", self.pid)).ok()?;
        (!has_mapped_ids(&String::from_utf8_lossy(&mounts))).then_some(process.uid == uid)
    }

    /// Whether the caller is a thread of this process.
    pub fn is_thread_of(self, process: u32) -> bool {
        self.pid != 0 && self.pid == process
            || is_visible(self.pid)
                && fs::exists(format!("/proc/{process}/task/{}", self.pid)).unwrap_or(false)
    }

    /// The process IDs of the caller's parent, grandparent and so on, as far as /proc shows them.
    pub fn ancestors(self) -> impl Iterator<Item = u32> {
        std::iter::successors(parent_of(self.pid), |pid| parent_of(*pid)).take(ANCESTORS_MAX)
    }

    /// Whether the caller is in chown(2) or a variant of it. `None` if that cannot be determined.
    pub async fn is_in_chown(self, clock: &dyn Clock) -> Option<bool> {
        is_one_of(CHOWNS, &self.syscall(clock).await?)
    }

    /// Whether the caller is in listxattr(2) or a variant of it. `None` if that cannot be determined.
    pub(crate) async fn is_in_listxattr(self, clock: &dyn Clock) -> Option<bool> {
        is_one_of(LISTINGS, &self.syscall(clock).await?)
    }

    /// Whether the caller is in open(2) or a variant of it. `None` if that cannot be determined.
    pub(crate) async fn is_in_open(self, clock: &dyn Clock) -> Option<bool> {
        is_one_of(OPENS, &self.syscall(clock).await?)
    }

    /// Whether the caller is in mkdir(2) or another call that creates a name without opening it. A kernel or
    /// io_uring thread may be, so it counts too. `None` if that cannot be determined.
    pub async fn is_in_creation(self, clock: &dyn Clock) -> Option<bool> {
        let syscall = self.syscall(clock).await?;
        Some(is_of_kernel(&syscall) || is_one_of(CREATIONS, &syscall)?)
    }

    /// Whether the caller is in sync(2). `None` if that cannot be determined.
    pub(crate) async fn is_in_sync(self, clock: &dyn Clock) -> Option<bool> {
        is_one_of(&[libc::SYS_sync], &self.syscall(clock).await?)
    }

    /// The caller's process, and when it was started, by [`crate::since_boot`].
    pub(crate) fn process_start(self) -> Option<(u32, Duration)> {
        let process = id_in_status(self.pid, "Tgid")?;
        let stat = fs::read(format!("/proc/{process}/stat")).ok()?;
        // Field 22 of proc_pid_stat(5), in hundredths of a second. The second field is a name, which may contain anything.
        let ticks: u64 =
            String::from_utf8_lossy(&stat).rsplit_once(") ")?.1.split(' ').nth(19)?.parse().ok()?;
        Some((process, Duration::from_millis(10 * ticks)))
    }

    /// Whether a size change comes from the kernel undoing the caller's failed asynchronous write, rather
    /// than from a truncation. `None` if that cannot be determined.
    pub async fn is_rolled_back(self, clock: &dyn Clock) -> Option<bool> {
        let syscall = self.syscall(clock).await?;
        if is_of_kernel(&syscall) {
            let stack = fs::read_to_string(format!("/proc/{}/stack", self.pid)).ok()?;
            return Some(!stack.contains(" do_truncate+"));
        }
        is_one_of(ASYNCHRONOUS, &syscall)
    }

    /// The caller's proc_pid_syscall(5) line. Waits until the caller sleeps, because it is not available
    /// before.
    async fn syscall(self, clock: &dyn Clock) -> Option<String> {
        if !is_visible(self.pid) {
            return None;
        }
        for _ in 0..LOOKS {
            let syscall = fs::read_to_string(format!("/proc/{}/syscall", self.pid)).ok()?;
            if syscall.trim_end() != "running" {
                return Some(syscall);
            }
            clock.sleep(LOOK).await;
        }
        None
    }

    fn has(self, capability: u32) -> bool {
        match self.cred.uid {
            UNNAMED => Process::look(self.pid).is_some_and(|process| process.may(capability)),
            named => named == 0,
        }
    }
}

/// Whether /proc shows a request's thread under this ID. The /proc of another PID namespace would show an
/// unrelated thread.
fn is_visible(tid: u32) -> bool {
    static IS_OWN: OnceLock<bool> = OnceLock::new();
    let check = || {
        let is_own = match fs::read("/proc/self/status") {
            Ok(status) => is_of_own_namespace(&String::from_utf8_lossy(&status)),
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => false,
            // A lack of memory or descriptors is temporary, so this result is not cached.
            Err(_) => return false,
        };
        if IS_OWN.set(is_own).is_ok() && !is_own {
            tracing::warn!(
                "cannot see the programs that use a mount: /proc does not belong to this PID namespace; mount one that does"
            );
        }
        is_own
    };
    tid != 0 && IS_OWN.get().copied().unwrap_or_else(check)
}

/// Whether a process is in the same PID namespace as the /proc that its `status` came from. `NSpid` lists its
/// ID in each namespace from that of /proc down to its own.
fn is_of_own_namespace(status: &str) -> bool {
    field_of(status, "NSpid").is_none_or(|ids| ids.split_ascii_whitespace().count() == 1)
}

/// The parent of a thread's process, if both can be seen.
fn parent_of(tid: u32) -> Option<u32> {
    id_in_status(tid, "PPid")
}

/// A process ID in a thread's proc_pid_status(5).
fn id_in_status(tid: u32, field: &str) -> Option<u32> {
    let status = is_visible(tid).then(|| fs::read(format!("/proc/{tid}/status")))?.ok()?;
    field_of(&String::from_utf8_lossy(&status), field)?.trim().parse().ok().filter(|id| *id != 0)
}

/// Whether a line of proc_pid_syscall(5) names one of these calls.
fn is_one_of(calls: &[libc::c_long], syscall: &str) -> Option<bool> {
    Some(calls.contains(&syscall.split(' ').next()?.parse().ok()?))
}

/// Whether a proc_pid_syscall(5) line belongs to a kernel or io_uring thread, which has no user-space stack
/// pointer.
fn is_of_kernel(syscall: &str) -> bool {
    syscall.trim_end().ends_with(" 0x0 0x0")
}

/// Whether any mount in proc_pid_mountinfo(5) is ID-mapped. The sixth field has each mount's options.
fn has_mapped_ids(mounts: &str) -> bool {
    let options = mounts.lines().filter_map(|mount| mount.split(' ').nth(5));
    options.flat_map(|options| options.split(',')).any(|option| option == "idmapped")
}

/// Whether a process is in the same user namespace as this process.
fn shares_user_namespace(pid: u32) -> bool {
    let namespace = |of: &str| fs::read_link(format!("/proc/{of}/ns/user")).ok();
    namespace("self").is_some_and(|ours| namespace(&pid.to_string()) == Some(ours))
}

/// A field of proc_pid_status(5).
fn field_of<'a>(status: &'a str, name: &str) -> Option<&'a str> {
    status.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(':'))
}

impl Process {
    /// Reads a process's credentials. `None` if /proc does not show the process.
    fn look(pid: u32) -> Option<Process> {
        if !is_visible(pid) {
            return None;
        }
        let process = Process::parse(&fs::read_to_string(format!("/proc/{pid}/status")).ok()?)?;
        // Capabilities in another user namespace grant nothing here.
        let capabilities = if shares_user_namespace(pid) { process.capabilities } else { 0 };
        Some(Process { capabilities, ..process })
    }

    fn parse(status: &str) -> Option<Process> {
        let field = |name| field_of(status, name);
        let uid = field("Uid")?.split_ascii_whitespace().nth(3)?.parse().ok()?;
        let capabilities = u64::from_str_radix(field("CapEff")?.trim(), 16).ok()?;
        Some(Process { uid, capabilities })
    }

    fn may(self, capability: u32) -> bool {
        self.capabilities >> capability & 1 != 0
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;
    use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
    use std::sync::mpsc;

    use clock::SystemClock;
    use futures_util::FutureExt;
    use namespace::Cred;

    use super::{CAP_FSETID, Process, UNNAMED, has_mapped_ids, is_of_own_namespace};
    use crate::Ctx;

    fn ctx(uid: u32, pid: u32) -> Ctx {
        Ctx { cred: Cred { uid, gid: uid }, pid, unique: 2, resent: false }
    }

    #[test]
    fn a_uid_is_root_or_not() {
        let (root, user) = (ctx(0, 0), ctx(5, 0));
        assert!(root.keeps_set_id() && root.is_admin() && !user.keeps_set_id() && !user.is_admin());
        assert_eq!([root.owns(5), user.owns(5), user.owns(6)], [Some(true), Some(true), Some(false)]);
    }

    #[test]
    fn without_a_uid_the_callers_process_is_looked_up() {
        let status = "Name:\tx\nUid:\t1\t2\t3\t4\nCapPrm:\t00000000000001ff\nCapEff:\t0000000000000010\n";
        let process = Process::parse(status).expect("a status");
        assert_eq!(process, Process { uid: 4, capabilities: 1 << CAP_FSETID });
        assert_eq!(Process::parse("Name:\tx\n"), None);
        let (unseen, this) = (ctx(UNNAMED, 0), ctx(UNNAMED, std::process::id()));
        assert!(!unseen.keeps_set_id() && !unseen.is_admin() && unseen.owns(0).is_none());
        let uid = Process::look(this.pid).expect("this process").uid;
        assert_eq!(this.owns(uid), Some(true));
    }

    #[tokio::test]
    async fn a_caller_that_still_runs_is_waited_for() {
        static MAY_SLEEP: AtomicBool = AtomicBool::new(false);
        static TURNS: AtomicU64 = AtomicU64::new(0);
        let (end, ended) = mpsc::channel::<()>();
        let (name, named) = mpsc::channel();
        let caller = std::thread::spawn(move || {
            let path = std::fs::read_link("/proc/thread-self").expect("its folder");
            name.send(path.file_name().and_then(|id| id.to_str()?.parse().ok())).expect("the test waits");
            while !MAY_SLEEP.load(Ordering::Relaxed) {
                TURNS.fetch_add(1, Ordering::Relaxed);
            }
            ended.recv().expect_err("nothing is sent");
        });
        let (pid, clock) = (named.recv().ok().flatten().expect("its number"), SystemClock::new());
        while TURNS.load(Ordering::Relaxed) < 2 {
            std::thread::yield_now();
        }
        let mut seen = pin!(ctx(0, pid).is_in_creation(&clock));
        let early = seen.as_mut().now_or_never();
        MAY_SLEEP.store(true, Ordering::Relaxed);
        assert_eq!(early, None, "nothing is known while it runs");
        assert_eq!(seen.await, Some(false));
        drop(end);
        caller.join().expect("it ends");
    }

    #[test]
    fn a_proc_of_another_pid_namespace_is_recognized() {
        let statuses = ["Pid:\t7\nNSpid:\t7\n", "Pid:\t7\n", "Pid:\t4711\nNSpid:\t4711\t7\n"];
        assert_eq!(statuses.map(is_of_own_namespace), [true, true, false]);
    }

    #[test]
    fn the_process_and_the_ancestors_of_a_thread_are_found() {
        let path = std::fs::read_link("/proc/thread-self").expect("its directory");
        let caller = ctx(0, path.file_name().and_then(|tid| tid.to_str()?.parse().ok()).expect("its ID"));
        let parent = std::os::unix::process::parent_id();
        assert!(caller.is_thread_of(std::process::id()) && !caller.is_thread_of(parent));
        assert_eq!(caller.ancestors().next(), Some(parent));
        assert!(!ctx(0, 0).is_thread_of(0) && ctx(0, 0).ancestors().next().is_none());
    }

    #[test]
    fn a_mount_with_mapped_ids_is_seen() {
        let plain = "36 35 0:98 / /idmapped rw,noatime shared:1 - fuse.holdfast idmapped rw,idmapped\n";
        let mapped = "37 35 0:98 / /b rw,relatime,idmapped master:1 - fuse.holdfast x rw\n";
        assert!(!has_mapped_ids(plain) && has_mapped_ids(&format!("{plain}{mapped}")));
        assert!(!has_mapped_ids(""));
    }
}
