//! The caller's rights, where the kernel leaves the check to the filesystem.
//!
//! The kernel has checked permissions before a request comes, with all groups, capabilities and mapped ids of the
//! caller. Left are set-id bits that go, and names of attributes that only the privileged see. On a mount that can be
//! id-mapped only requests that make an inode name a user; for others the caller's process is looked up.

mod access;
pub(crate) mod threads;

use std::fs;
use std::sync::OnceLock;
use std::time::Duration;

use clock::Clock;
use namespace::Cred;

use crate::op::Ctx;

/// The id of a caller that the request does not name.
pub(crate) const UNNAMED: u32 = u32::MAX;

/// Credentials for what the kernel has already checked: sticky directories too, with groups, capabilities and mapped
/// ids that no request tells.
pub(crate) const CHECKED: Cred = Cred { uid: 0, gid: 0 };

/// Capabilities by their numbers in linux/capability.h.
const CAP_FOWNER: u32 = 3;
const CAP_FSETID: u32 = 4;
const CAP_SYS_ADMIN: u32 = 21;

/// `PF_KTHREAD` among the flags of proc_pid_stat(5).
const KERNEL_THREAD: u32 = 0x0020_0000;

/// System calls that change the owner of a file.
const CHOWNS: &[libc::c_long] = &[
    libc::SYS_fchownat,
    libc::SYS_fchown,
    #[cfg(target_arch = "x86_64")]
    libc::SYS_chown,
    #[cfg(target_arch = "x86_64")]
    libc::SYS_lchown,
];

/// System calls that move a name.
const RENAMES: &[libc::c_long] = &[
    libc::SYS_renameat2,
    libc::SYS_renameat,
    #[cfg(target_arch = "x86_64")]
    libc::SYS_rename,
];

/// System calls that make a name without opening it: the callers of `filename_create` in fs/namei.c.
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

/// How often it is looked what a caller waits for that is still on its way to sleep, and the interval. On a busy machine it may wait
/// for a processor meanwhile.
const LOOKS: u32 = 1_000;
const LOOK: Duration = Duration::from_millis(1);

/// The most ancestors of a caller that are looked up.
const ANCESTORS_MAX: usize = 32;

/// What /proc tells of a process.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
struct Process {
    /// With which it uses files.
    uid: u32,
    /// Those that count here, by bits.
    capabilities: u64,
}

impl Ctx {
    /// Whether set-id bits stay when the caller writes.
    pub fn keeps_set_id(self) -> bool {
        self.has(CAP_FSETID)
    }

    /// Whether the caller sees attributes that are the privileged's.
    pub fn is_admin(self) -> bool {
        self.has(CAP_SYS_ADMIN)
    }

    /// Whether the caller owns what belongs to `uid`, or may act as its owner; `None` if that cannot be seen.
    pub fn owns(self, uid: u32) -> Option<bool> {
        let process = match self.cred.uid {
            UNNAMED => Process::look(self.pid)?,
            named => return Some(named == 0 || named == uid),
        };
        if process.may(CAP_FOWNER) {
            return Some(true);
        }
        // Through an id-mapped mount another id than the stored one is the owner's, and the request does not tell
        // through which mount it came.
        let mounts = fs::read(format!("/proc/{}/mountinfo", self.pid)).ok()?;
        (!has_mapped_ids(&String::from_utf8_lossy(&mounts))).then_some(process.uid == uid)
    }

    /// Whether the caller is a thread of the kernel, such as its NFS server. The threads of io_uring belong to their processes.
    pub fn is_kernel_thread(self) -> bool {
        is_visible(self.pid)
            && fs::read_to_string(format!("/proc/{}/stat", self.pid))
                .is_ok_and(|stat| flags_of(&stat).is_some_and(|flags| flags & KERNEL_THREAD != 0))
    }

    /// Whether the caller is a thread of this process.
    pub fn is_thread_of(self, process: u32) -> bool {
        self.pid != 0 && self.pid == process
            || is_visible(self.pid)
                && fs::exists(format!("/proc/{process}/task/{}", self.pid)).unwrap_or(false)
    }

    /// The parent of the caller's process, its parent and so on, as far as they can be seen.
    pub fn ancestors(self) -> impl Iterator<Item = u32> {
        std::iter::successors(parent_of(self.pid), |pid| parent_of(*pid)).take(ANCESTORS_MAX)
    }

    /// Whether the caller waits for chown(2) or one of its kind; `None` if that cannot be seen.
    pub async fn is_in_chown(self, clock: &dyn Clock) -> Option<bool> {
        is_one_of(CHOWNS, &self.syscall(clock).await?)
    }

    /// The same for rename(2).
    pub async fn is_in_rename(self, clock: &dyn Clock) -> Option<bool> {
        is_one_of(RENAMES, &self.syscall(clock).await?)
    }

    /// The same for mkdir(2) and its kind, which a thread of io_uring may be in too.
    pub async fn is_in_creation(self, clock: &dyn Clock) -> Option<bool> {
        let syscall = self.syscall(clock).await?;
        Some(is_of_kernel(&syscall) || is_one_of(CREATIONS, &syscall)?)
    }

    /// Whether the kernel sets the size of a file in place of the caller, whose asynchronous write has failed; `None` if that cannot
    /// be seen.
    pub async fn is_rolled_back(self, clock: &dyn Clock) -> Option<bool> {
        let syscall = self.syscall(clock).await?;
        if is_of_kernel(&syscall) {
            let stack = fs::read_to_string(format!("/proc/{}/stack", self.pid)).ok()?;
            return Some(!stack.contains(" do_truncate+"));
        }
        is_one_of(ASYNCHRONOUS, &syscall)
    }

    /// The caller's proc_pid_syscall(5), once it sleeps.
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

/// Whether /proc knows a request's thread by this ID. A /proc of another PID namespace would show a stranger under it.
fn is_visible(tid: u32) -> bool {
    static IS_OWN: OnceLock<bool> = OnceLock::new();
    let check = || {
        let is_own = match fs::read("/proc/self/status") {
            Ok(status) => is_of_own_namespace(&String::from_utf8_lossy(&status)),
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => false,
            // A lack of memory or descriptors passes.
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

/// Whether a process is in the PID namespace of the /proc that shows this status. `NSpid` lists its IDs from there down to its own.
fn is_of_own_namespace(status: &str) -> bool {
    field_of(status, "NSpid").is_none_or(|ids| ids.split_ascii_whitespace().count() == 1)
}

/// The parent of a thread's process, if both can be seen.
fn parent_of(tid: u32) -> Option<u32> {
    let status = is_visible(tid).then(|| fs::read(format!("/proc/{tid}/status")))?.ok()?;
    field_of(&String::from_utf8_lossy(&status), "PPid")?.trim().parse().ok().filter(|parent| *parent != 0)
}

/// Whether a line of proc_pid_syscall(5) names one of these calls.
fn is_one_of(calls: &[libc::c_long], syscall: &str) -> Option<bool> {
    Some(calls.contains(&syscall.split(' ').next()?.parse().ok()?))
}

/// Whether it is of a thread of the kernel or of io_uring, which has no stack but the kernel's.
fn is_of_kernel(syscall: &str) -> bool {
    syscall.trim_end().ends_with(" 0x0 0x0")
}

/// The flags in proc_pid_stat(5). The thread's name, which comes before them, may contain anything.
fn flags_of(stat: &str) -> Option<u32> {
    stat.rsplit_once(')')?.1.split_ascii_whitespace().nth(6)?.parse().ok()
}

/// Whether one of these mounts is id-mapped: see proc_pid_mountinfo(5), whose sixth field has the options of each.
fn has_mapped_ids(mounts: &str) -> bool {
    let options = mounts.lines().filter_map(|mount| mount.split(' ').nth(5));
    options.flat_map(|options| options.split(',')).any(|option| option == "idmapped")
}

/// Whether a process is in the user namespace of this one.
fn shares_user_namespace(pid: u32) -> bool {
    let namespace = |of: &str| fs::read_link(format!("/proc/{of}/ns/user")).ok();
    namespace("self").is_some_and(|ours| namespace(&pid.to_string()) == Some(ours))
}

/// A field of proc_pid_status(5).
fn field_of<'a>(status: &'a str, name: &str) -> Option<&'a str> {
    status.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(':'))
}

impl Process {
    /// `None` if it is not visible from here.
    fn look(pid: u32) -> Option<Process> {
        if !is_visible(pid) {
            return None;
        }
        let process = Process::parse(&fs::read_to_string(format!("/proc/{pid}/status")).ok()?)?;
        // Capabilities in a user namespace of its own are none here.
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

    use super::{CAP_FSETID, KERNEL_THREAD, Process, UNNAMED, flags_of, has_mapped_ids, is_of_own_namespace};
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
    fn a_thread_of_the_kernel_is_told_from_a_program() {
        assert_eq!(flags_of("2 (a) b) S 0 0 0 0 -1 2129984 0 0"), Some(KERNEL_THREAD | 0x8040));
        assert!(!ctx(0, std::process::id()).is_kernel_thread() && !ctx(0, 0).is_kernel_thread());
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
