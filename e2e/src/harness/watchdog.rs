//! Ends a run whose stage hangs, and says what waits for what: a call on a mount that is never answered has no timeout.

use std::fs;
use std::path::Path;
use std::sync::mpsc::{self, RecvTimeoutError, Sender};
use std::time::Duration;

use super::{cluster, served};
use tooling::tree;

/// Watches until it is dropped.
pub struct Watchdog {
    _alive: Sender<()>,
}

impl Watchdog {
    /// Ends this process after `limit`.
    pub fn start(stage: String, limit: Duration) -> Watchdog {
        Watchdog::with(limit, move || {
            println!(
                "{stage}: not done after {} minutes; these threads wait in the kernel:",
                limit.as_secs() / 60
            );
            waiting_threads().iter().for_each(|thread| println!("  {thread}"));
            // Threads of this process that wait for a mount would keep it from ending.
            let cleared = tree::scratch().and_then(|scratch| {
                let cleared = served::clear_all(&scratch);
                // Simulated disks would stay behind with their loop devices.
                cluster::end_disks(&scratch);
                cleared
            });
            if let Err(error) = cleared {
                println!("{error:#}");
            }
            println!("FAILED {stage}: it hangs");
            std::process::exit(1);
        })
    }

    fn with(limit: Duration, expired: impl FnOnce() + Send + 'static) -> Watchdog {
        let (alive, dropped) = mpsc::channel();
        std::thread::spawn(move || {
            if dropped.recv_timeout(limit) == Err(RecvTimeoutError::Timeout) {
                expired();
            }
        });
        Watchdog { _alive: alive }
    }
}

/// A line for each thread that waits uninterruptibly, or for the reply to a FUSE request.
fn waiting_threads() -> Vec<String> {
    let entries =
        |folder: &Path| fs::read_dir(folder).into_iter().flatten().flatten().map(|entry| entry.path());
    let threads = entries(Path::new("/proc")).flat_map(|process| entries(&process.join("task")));
    let line = |thread: std::path::PathBuf| {
        let read = |name| fs::read_to_string(thread.join(name)).unwrap_or_default();
        describe(&read("stat"), &read("stack"))
    };
    threads.filter_map(line).collect()
}

/// Id, name and kernel stack of a thread that waits so, from its files in /proc.
fn describe(stat: &str, stack: &str) -> Option<String> {
    let (thread, rest) = stat.rsplit_once(") ")?;
    let calls: Vec<&str> = stack.lines().filter_map(|line| line.split([' ', '+']).nth(1)).collect();
    let waits = rest.starts_with('D') || calls.contains(&"request_wait_answer");
    waits.then(|| format!("{thread}): {}", calls.join(" < ")))
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;
    use std::time::Duration;

    use super::{Watchdog, describe};

    #[test]
    fn it_expires_unless_it_is_dropped() {
        for (limit, expires) in [(Duration::from_millis(1), true), (Duration::from_secs(3600), false)] {
            let (tell, told) = mpsc::channel();
            let watchdog = Watchdog::with(limit, move || tell.send(()).expect("told"));
            let _kept = expires.then_some(watchdog);
            assert_eq!(told.recv().is_ok(), expires);
        }
    }

    #[test]
    fn threads_that_wait_for_a_mount_are_shown_with_their_stacks() {
        let stack = "[<0>] request_wait_answer+0x1be/0x2a0\n[<0>] fuse_perform_write+0x8e/0x110\n";
        let shown = describe("17 (a) b) S 1 17", stack);
        assert_eq!(shown.as_deref(), Some("17 (a) b): request_wait_answer < fuse_perform_write"));
        assert_eq!(describe("18 (apart) D 1 17", "").as_deref(), Some("18 (apart): "));
        assert_eq!(describe("19 (idle) S 1 17", "[<0>] do_epoll_wait+0x1/0x2\n"), None);
    }
}
