//! Threads with a private descriptor table, for system calls that block until a mount's requests are answered.
//!
//! The engine that serves a mount makes some of these calls itself: invalidating a name takes the lock of its directory,
//! which a caller may hold that waits for a reply, and an unmount writes dirty pages back. Such a call is uninterruptible,
//! even by SIGKILL: its thread exits only after the reply, which then the next engine has to give. If the thread shared the
//! descriptor table, all files of the dead process would stay open until then, and the holder would not see its death.

use std::io;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::sync::Arc;
use std::thread::JoinHandle;

use process::leave_file_table;

/// Runs `call` on a new thread whose descriptor table contains only `device`, and waits for it. Even if `call`
/// blocks, the files of this process are closed as soon as its other threads die.
///
/// `call` must not close, log or print anything, because all other descriptors are invalid on that thread.
pub fn apart<T: Send>(device: Option<BorrowedFd<'_>>, call: impl FnOnce() -> T + Send) -> io::Result<T> {
    std::thread::scope(|scope| {
        let thread = std::thread::Builder::new().name("apart".to_string());
        let run = || {
            leave_with(device);
            call()
        };
        let ended = thread.spawn_scoped(scope, run)?.join();
        ended.map_err(|_| io::Error::other("the thread of a blocking system call panicked"))
    })
}

/// Like [`apart`], but for a long-lived thread that runs `work`. Joining the thread returns the device, so that the
/// caller closes it in the process's own descriptor table.
pub fn stay_apart(
    device: Arc<OwnedFd>,
    work: impl FnOnce(BorrowedFd<'_>) + Send + 'static,
) -> io::Result<JoinHandle<Arc<OwnedFd>>> {
    let thread = std::thread::Builder::new().name("apart".to_string());
    thread.spawn(move || {
        leave_with(Some(device.as_fd()));
        work(device.as_fd());
        device
    })
}

fn leave_with(device: Option<BorrowedFd<'_>>) {
    leave_file_table(device);
    if device.is_some() {
        crate::teardown::outlast_namespace_on_thread();
    }
}

#[cfg(test)]
mod tests {
    use super::apart;
    use std::os::fd::{AsFd, AsRawFd};

    #[test]
    fn only_the_device_is_there_and_nothing_is_missed_here() {
        let files: Vec<_> = (0..3).map(|_| std::fs::File::open("/dev/null").expect("a file")).collect();
        let numbers = files.iter().map(AsRawFd::as_raw_fd).collect::<Vec<_>>();
        let open = |fd: &i32| std::fs::read_link(format!("/proc/thread-self/fd/{fd}")).is_ok();
        let seen = apart(Some(files[1].as_fd()), || numbers.iter().map(open).collect::<Vec<_>>());
        assert_eq!(seen.expect("a thread"), [false, true, false]);
        assert!(!apart(None, || numbers.iter().any(open)).expect("a thread"));
        assert!(numbers.iter().all(open));
    }
}
