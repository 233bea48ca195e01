//! Inspects the threads that send requests, through /proc.

use std::time::Duration;
use std::{fs, io};

use super::{CREATIONS, RENAMES, field_of, is_visible};

/// System calls that remove a name.
const REMOVALS: &[libc::c_long] = &[
    libc::SYS_unlinkat,
    #[cfg(target_arch = "x86_64")]
    libc::SYS_unlink,
    #[cfg(target_arch = "x86_64")]
    libc::SYS_rmdir,
];

/// The scheduling state of a thread.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ThreadState {
    /// The thread is running, or waiting for a CPU.
    pub is_runnable: bool,
    /// The CPU time that the thread has used; zero if that is not known.
    pub cpu: Duration,
}

/// The kind of system call that a thread is in. The first three kinds lock a directory, and Linux retries
/// them once after `ESTALE`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Call {
    /// rename(2).
    Rename,
    /// link(2).
    Link,
    /// Another call that creates or removes a name.
    OnePath,
    /// fchown(2) that names an owner or a group.
    SetOwner,
    /// Any other call.
    Other,
    /// Not known yet, because the thread has not gone to sleep.
    Running,
}

/// A view of the threads that use a mount. Its methods must not wait for those threads.
pub trait Threads: Send + Sync {
    /// `None` if the thread has exited or is not visible.
    fn state(&self, tid: u32) -> Option<ThreadState>;

    /// The call in which a thread waits for a reply. `None` if that is not visible.
    fn call(&self, tid: u32) -> Option<Call>;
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
        parse_call(&is_visible(tid).then(|| fs::read_to_string(format!("/proc/{tid}/syscall")))?.ok()?)
    }
}

fn is_hidden(error: &io::Error) -> bool {
    matches!(error.raw_os_error(), Some(libc::ENOENT | libc::ESRCH | libc::EPERM | libc::EACCES))
}

/// Reads a line of proc_pid_syscall(5).
fn parse_call(line: &str) -> Option<Call> {
    let fields: Vec<&str> = line.split_ascii_whitespace().collect();
    let argument = |at: usize| u64::from_str_radix(fields.get(at)?.strip_prefix("0x")?, 16).ok();
    let creates = |at| argument(at).is_some_and(|flags| flags & libc::O_CREAT as u64 != 0);
    let names_id = |at| argument(at).is_some_and(|id| id as u32 != u32::MAX);
    if fields == ["running"] {
        return Some(Call::Running);
    }
    Some(match fields.first()?.parse().ok()? {
        libc::SYS_linkat => Call::Link,
        libc::SYS_bind => Call::Other,
        libc::SYS_fchown if names_id(2) || names_id(3) => Call::SetOwner,
        libc::SYS_openat if creates(3) => Call::OnePath,
        // The flags of openat2(2) are in the caller's memory, so assume `O_CREAT`.
        libc::SYS_openat2 => Call::OnePath,
        #[cfg(target_arch = "x86_64")]
        libc::SYS_link => Call::Link,
        #[cfg(target_arch = "x86_64")]
        libc::SYS_open if creates(2) => Call::OnePath,
        #[cfg(target_arch = "x86_64")]
        libc::SYS_creat => Call::OnePath,
        number if RENAMES.contains(&number) => Call::Rename,
        number if CREATIONS.contains(&number) || REMOVALS.contains(&number) => Call::OnePath,
        _ => Call::Other,
    })
}

#[cfg(test)]
mod tests {
    use super::{Call, ProcThreads, Threads, parse_call};

    #[test]
    fn only_calls_that_lock_a_directory_and_are_repeated_are_told_apart() {
        let call = |number: libc::c_long, flags: i32| {
            parse_call(&format!("{number} 0xffffff9c 0x7ffd {flags:#x} 0x0\n"))
        };
        assert_eq!(call(libc::SYS_openat, libc::O_CREAT | libc::O_WRONLY), Some(Call::OnePath));
        assert_eq!(call(libc::SYS_openat, libc::O_WRONLY), Some(Call::Other));
        assert_eq!(call(libc::SYS_unlinkat, 0), Some(Call::OnePath));
        assert_eq!(call(libc::SYS_renameat2, 0), Some(Call::Rename));
        assert_eq!(call(libc::SYS_linkat, 0), Some(Call::Link));
        assert_eq!([call(libc::SYS_bind, 0), call(libc::SYS_fstat, 0)], [Some(Call::Other); 2]);
        assert_eq!([parse_call("running\n"), parse_call("")], [Some(Call::Running), None]);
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
