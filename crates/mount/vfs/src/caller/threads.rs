//! Inspects the threads that send requests, through /proc.

use std::future::ready;
use std::time::Duration;
use std::{fs, io};

use futures_util::future::BoxFuture;
use rustix::fs::{AtFlags, CWD, StatxFlags, statx};

use super::{field_of, is_visible};

/// System calls that follow a path only to report what they find.
const EXAMINATIONS: &[libc::c_long] = &[
    libc::SYS_statx,
    libc::SYS_newfstatat,
    libc::SYS_faccessat,
    libc::SYS_faccessat2,
    libc::SYS_readlinkat,
    libc::SYS_getxattr,
    libc::SYS_lgetxattr,
    libc::SYS_listxattr,
    libc::SYS_llistxattr,
    #[cfg(target_arch = "x86_64")]
    libc::SYS_stat,
    #[cfg(target_arch = "x86_64")]
    libc::SYS_lstat,
    #[cfg(target_arch = "x86_64")]
    libc::SYS_access,
    #[cfg(target_arch = "x86_64")]
    libc::SYS_readlink,
];

/// System calls that rename a file.
const RENAMES: &[libc::c_long] = &[
    libc::SYS_renameat2,
    libc::SYS_renameat,
    #[cfg(target_arch = "x86_64")]
    libc::SYS_rename,
];

/// System calls that read the file whose descriptor is their first argument.
const READS: &[libc::c_long] = &[
    libc::SYS_read,
    libc::SYS_pread64,
    libc::SYS_readv,
    libc::SYS_preadv,
    libc::SYS_preadv2,
    libc::SYS_splice,
    libc::SYS_copy_file_range,
];

/// sendfile(2), which reads its second argument. The crate libc lacks its number for Arm.
const SENDFILE: libc::c_long = if cfg!(target_arch = "x86_64") { 40 } else { 71 };

/// The functions of fs/namei.c that check the permission on a directory while they have it locked.
const LOCKED_CHECKS: &[&str] = &[
    "path_openat",
    "vfs_create",
    "vfs_link",
    "vfs_mkdir",
    "vfs_mknod",
    "vfs_rename",
    "vfs_rmdir",
    "vfs_symlink",
    "vfs_unlink",
];

/// The processor time in which a thread certainly finishes with a reply.
const PROGRESS: Duration = Duration::from_millis(2);

/// The scheduling state of a thread.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ThreadState {
    /// The thread is running, or waiting for a CPU.
    pub is_runnable: bool,
    /// The CPU time that the thread has used; zero if that is not known.
    pub cpu: Duration,
}

impl ThreadState {
    /// Whether the thread has finished with a reply: it sleeps again, or has run for long enough. `first` is the CPU time that it
    /// had at the first inspection after the reply.
    pub fn has_woken(self, first: Duration) -> bool {
        !self.is_runnable || self.cpu >= first + PROGRESS
    }
}

/// The kind of system call that a thread is in.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Call {
    /// stat(2), access(2), or another call that only reports what it finds at a path.
    Examine,
    /// open(2) that can change nothing.
    OpenToRead,
    /// A call that reads from this descriptor.
    Read(u32),
    /// rename(2).
    Rename,
    /// fchown(2) that names an owner or a group.
    SetOwner,
    /// Any other call.
    Other,
    /// Not known yet, because the thread has not gone to sleep.
    Running,
}

/// What the kernel stack of a waiting thread says about its request. Each field is `false` unless the stack proves it.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Stack {
    /// The call has finished following its path, and may have a directory locked.
    pub is_past_walk: bool,
    /// The request looks up a name for which the kernel has no dentry.
    pub is_new_lookup: bool,
    /// The request checks a dentry that the kernel has.
    pub is_revalidation: bool,
    /// An overlay filesystem sends the request.
    pub is_in_overlay: bool,
}

/// A view of the threads that use a mount. Its methods must not wait for those threads.
pub trait Threads: Send + Sync {
    /// `None` if the thread has exited or is not visible.
    fn state(&self, tid: u32) -> Option<ThreadState>;

    /// The call in which a thread waits for a reply. `None` if that is not visible.
    fn call(&self, tid: u32) -> Option<Call>;

    /// The stack of a thread that sleeps until its reply. Reading it needs `CAP_SYS_ADMIN`.
    fn stack(&self, _tid: u32) -> Stack {
        Stack::default()
    }

    /// The size that the kernel has cached for a file that the thread has open. Sends no request.
    fn cached_size(&self, _tid: u32, _fd: u32) -> Option<u64> {
        None
    }

    /// Has the kernel ask for the attributes of that file. If the size changes, this then waits for the pages that are being filled.
    /// It goes on if the future is dropped.
    fn refresh_size(&self, _tid: u32, _fd: u32) -> BoxFuture<'static, ()> {
        Box::pin(ready(()))
    }
}

/// The threads of this machine.
pub struct ProcThreads;

impl Threads for ProcThreads {
    fn state(&self, tid: u32) -> Option<ThreadState> {
        if !is_visible(tid) {
            return None;
        }
        // Avoid proc_pid_stat(5): reading it blocks while the thread is in execve(2), which may itself be
        // waiting for this mount.
        let read = |name| {
            fs::read(format!("/proc/{tid}/{name}")).map(|text| String::from_utf8_lossy(&text).into_owned())
        };
        match read("status").and_then(|status| Ok((status, read("schedstat")?))) {
            Ok((status, times)) => Some(ThreadState {
                is_runnable: field_of(&status, "State")
                    .is_none_or(|state| state.trim_start().starts_with('R')),
                cpu: Duration::from_nanos(times.split(' ').next()?.parse().ok()?),
            }),
            Err(error) if is_hidden(&error) => None,
            // A lack of memory or descriptors says nothing about the thread.
            Err(_) => Some(ThreadState { is_runnable: true, cpu: Duration::ZERO }),
        }
    }

    fn call(&self, tid: u32) -> Option<Call> {
        let read = || {
            parse_call(&is_visible(tid).then(|| fs::read_to_string(format!("/proc/{tid}/syscall")))?.ok()?)
        };
        match read()? {
            // The request has often woken this thread on its caller's processor, before the caller could go to sleep.
            Call::Running => {
                std::thread::yield_now();
                read()
            }
            call => Some(call),
        }
    }

    fn stack(&self, tid: u32) -> Stack {
        let frames = is_visible(tid).then(|| fs::read_to_string(format!("/proc/{tid}/stack")));
        frames.and_then(Result::ok).map(|frames| parse_stack(&frames)).unwrap_or_default()
    }

    fn cached_size(&self, tid: u32, fd: u32) -> Option<u64> {
        size_of(tid, fd, AtFlags::STATX_DONT_SYNC)
    }

    fn refresh_size(&self, tid: u32, fd: u32) -> BoxFuture<'static, ()> {
        let refreshed = tokio::task::spawn_blocking(move || {
            // The call waits for a reply of this process, and must not keep its files open if it dies meanwhile.
            let refresh = move || {
                process::leave_file_table(None);
                size_of(tid, fd, AtFlags::STATX_FORCE_SYNC)
            };
            std::thread::Builder::new()
                .name("apart".to_string())
                .spawn(refresh)
                .map(|thread| drop(thread.join()))
        });
        Box::pin(async move { drop(refreshed.await) })
    }
}

fn size_of(tid: u32, fd: u32, flags: AtFlags) -> Option<u64> {
    Some(statx(CWD, format!("/proc/{tid}/fd/{fd}"), flags, StatxFlags::SIZE).ok()?.stx_size)
}

/// Reads proc_pid_stack(5), whose lines look like `[<0>] lookup_open.isra.0+0x1b6/0x5a0 [module]`.
fn parse_stack(frames: &str) -> Stack {
    let functions: Vec<&str> =
        frames.lines().filter_map(|frame| frame.split([' ', '.', '+']).nth(1)).collect();
    let has = |prefix: &str| functions.iter().any(|function| function.starts_with(prefix));
    Stack {
        is_past_walk: !has("link_path_walk")
            && functions.iter().any(|function| LOCKED_CHECKS.contains(function)),
        is_new_lookup: has("fuse_lookup"),
        is_revalidation: has("fuse_dentry_revalidate"),
        is_in_overlay: has("ovl_"),
    }
}

fn is_hidden(error: &io::Error) -> bool {
    matches!(error.raw_os_error(), Some(libc::ENOENT | libc::ESRCH | libc::EPERM | libc::EACCES))
}

/// Reads a line of proc_pid_syscall(5).
fn parse_call(line: &str) -> Option<Call> {
    let fields: Vec<&str> = line.split_ascii_whitespace().collect();
    let argument = |at: usize| u64::from_str_radix(fields.get(at)?.strip_prefix("0x")?, 16).ok();
    let changes = (libc::O_ACCMODE | libc::O_CREAT | libc::O_TRUNC) as u64;
    let only_reads = |at| argument(at).is_some_and(|flags| flags & changes == 0);
    let names_id = |at| argument(at).is_some_and(|id| id as u32 != u32::MAX);
    if fields == ["running"] {
        return Some(Call::Running);
    }
    Some(match fields.first()?.parse().ok()? {
        libc::SYS_fchown if names_id(2) || names_id(3) => Call::SetOwner,
        libc::SYS_openat if only_reads(3) => Call::OpenToRead,
        #[cfg(target_arch = "x86_64")]
        libc::SYS_open if only_reads(2) => Call::OpenToRead,
        SENDFILE => Call::Read(argument(2)? as u32),
        number if READS.contains(&number) => Call::Read(argument(1)? as u32),
        number if RENAMES.contains(&number) => Call::Rename,
        number if EXAMINATIONS.contains(&number) => Call::Examine,
        _ => Call::Other,
    })
}

#[cfg(test)]
mod tests {
    use super::{Call, ProcThreads, SENDFILE, Stack, Threads, parse_call, parse_stack};

    #[test]
    fn calls_that_change_nothing_are_told_apart() {
        let call =
            |number: libc::c_long, flags: i32| parse_call(&format!("{number} 0x5 0x7 {flags:#x} 0x0\n"));
        for flags in [libc::O_CREAT, libc::O_WRONLY, libc::O_RDWR, libc::O_TRUNC] {
            assert_eq!(call(libc::SYS_openat, flags), Some(Call::Other));
        }
        assert_eq!(call(libc::SYS_openat, libc::O_CLOEXEC), Some(Call::OpenToRead));
        assert_eq!(call(libc::SYS_statx, 0), Some(Call::Examine));
        assert_eq!(call(libc::SYS_renameat2, 0), Some(Call::Rename));
        assert_eq!([call(libc::SYS_pread64, 0), call(SENDFILE, 0)], [5, 7].map(|fd| Some(Call::Read(fd))));
        assert_eq!([call(libc::SYS_unlinkat, 0), call(libc::SYS_chdir, 0)], [Some(Call::Other); 2]);
        assert_eq!([parse_call("running\n"), parse_call("")], [Some(Call::Running), None]);
    }

    #[test]
    fn a_stack_shows_whether_a_permission_check_is_part_of_a_walk() {
        let stack = |functions: &str| {
            let frames: Vec<_> =
                functions.split(' ').map(|name| format!("[<0>] {name}+0x1b/0x5a [fuse]")).collect();
            parse_stack(&frames.join("\n"))
        };
        assert!(stack("fuse_permission inode_permission lookup_open.isra.0 path_openat").is_past_walk);
        assert!(stack("fuse_permission inode_permission may_delete vfs_unlink").is_past_walk);
        assert_eq!(stack("fuse_permission link_path_walk.part.0.constprop.0 path_openat"), Stack::default());
        assert_eq!(stack("fuse_permission inode_permission lookup_one_common nfsd_lookup"), Stack::default());
        let in_overlay = Stack { is_in_overlay: true, is_revalidation: true, ..Stack::default() };
        assert_eq!(stack("fuse_dentry_revalidate ovl_revalidate_real lookup_fast"), in_overlay);
        assert!(stack("fuse_lookup_name fuse_lookup __lookup_slow").is_new_lookup);
    }

    #[test]
    fn an_fchown_sets_an_owner_unless_both_ids_are_minus_one() {
        let call = |ids| parse_call(&format!("{} 0x5 {ids} 0x0\n", libc::SYS_fchown));
        assert_eq!(["0x0 0xffffffff", "0xffffffff 0x3e8"].map(call), [Some(Call::SetOwner); 2]);
        assert_eq!(call("0xffffffff 0xffffffffffffffff"), Some(Call::Other));
    }

    #[test]
    fn a_running_thread_is_told_from_one_that_does_not_exist() {
        let path = std::fs::read_link("/proc/thread-self").expect("its directory");
        let tid = path.file_name().and_then(|tid| tid.to_str()?.parse().ok()).expect("its ID");
        assert!(ProcThreads.state(tid).is_some_and(|state| state.is_runnable));
        assert_eq!([ProcThreads.state(0), ProcThreads.state(1 << 23)], [None, None]);
    }
}
