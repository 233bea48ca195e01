//! The engines of an `up`, found whatever their parent is, and killed to their last thread.

use std::ffi::OsStr;
use std::fs;
use std::os::fd::OwnedFd;
use std::os::unix::ffi::OsStrExt;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, ensure};
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::process::{Pid, PidfdFlags, Signal, pidfd_open, pidfd_send_signal};

use crate::harness::wait::until;

/// A process that cannot be taken for another one.
pub struct Process {
    /// Its id.
    pub pid: u32,
    life: OwnedFd,
}

impl Process {
    /// Sends a signal; one that is gone needs none.
    pub fn signal(&self, signal: Signal) {
        let _ = pidfd_send_signal(&self.life, signal);
    }

    /// Sends SIGSTOP, and waits until every thread has stopped. Until then, one may still take a request.
    pub fn freeze(&self, at_most: Duration) -> anyhow::Result<()> {
        self.signal(Signal::STOP);
        until(at_most, "all threads stopped", || {
            let threads = fs::read_dir(format!("/proc/{}/task", self.pid)).context("list its threads")?;
            let mut states =
                threads.flatten().filter_map(|one| fs::read_to_string(one.path().join("status")).ok());
            Ok(states.all(|status| status.contains("State:\tT")))
        })
    }

    /// `kill -9`, and waits until its last thread is gone.
    pub fn kill(&self, at_most: Duration) -> anyhow::Result<()> {
        self.signal(Signal::KILL);
        let timeout = Timespec { tv_sec: at_most.as_secs() as i64, tv_nsec: 0 };
        let gone = poll(&mut [PollFd::new(&self.life, PollFlags::IN)], Some(&timeout));
        ensure!(gone.context("wait for its end")? == 1, "process {} survives kill -9", self.pid);
        Ok(())
    }
}

/// Every engine whose data directory is this one or lies below it, the youngest last.
pub fn engines(folder: &Path) -> Vec<Process> {
    find(|words| words.get(1).is_some_and(|word| *word == b"engine") && name_path_in(words, folder))
}

/// Every process of the program, whatever its part, that was started with a path in this folder.
pub fn below(folder: &Path) -> Vec<Process> {
    let is_ours = |program: &[u8]| {
        let name = Path::new(OsStr::from_bytes(program)).file_name();
        name.is_some_and(|name| name.as_bytes().starts_with(b"holdfast"))
    };
    find(|words| is_ours(words[0]) && name_path_in(words, folder))
}

fn name_path_in(words: &[&[u8]], folder: &Path) -> bool {
    words.iter().skip(1).any(|word| Path::new(OsStr::from_bytes(word)).starts_with(folder))
}

/// The processes with such a command line, the youngest last.
fn find(is_it: impl Fn(&[&[u8]]) -> bool) -> Vec<Process> {
    let entries = fs::read_dir("/proc").into_iter().flatten().flatten();
    let mut pids: Vec<u32> = entries.filter_map(|entry| entry.file_name().to_str()?.parse().ok()).collect();
    pids.sort_unstable();
    let is_it = |pid: &u32| {
        let line = fs::read(format!("/proc/{pid}/cmdline")).unwrap_or_default();
        is_it(&line.split(|byte| *byte == 0).collect::<Vec<_>>())
    };
    pids.into_iter().filter(is_it).filter_map(open).collect()
}

fn open(pid: u32) -> Option<Process> {
    let life = pidfd_open(Pid::from_raw(pid as i32)?, PidfdFlags::empty()).ok()?;
    Some(Process { pid, life })
}
