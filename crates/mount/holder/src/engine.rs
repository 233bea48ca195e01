//! The engine's process: started, watched, and started again after a pause.

use std::ffi::OsString;
use std::os::fd::{AsFd, AsRawFd, OwnedFd};
use std::os::unix::process::CommandExt;
use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::time::{Duration, Instant};
use std::{fmt, io};

use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::process::{
    Pid, PidfdFlags, Signal, WaitId, WaitIdOptions, pidfd_open, pidfd_send_signal, waitid,
};

use crate::{oom, socket};

/// The pause before an engine is started again that died before it served, doubled with each such death.
const PAUSE_FIRST: Duration = Duration::from_millis(100);
const PAUSE_MAX: Duration = Duration::from_secs(10);

/// What is started.
#[derive(Clone, Debug)]
pub(crate) struct Program {
    pub(crate) path: PathBuf,
    pub(crate) arguments: Vec<OsString>,
}

/// A process that runs.
pub(crate) struct Engine {
    /// If it can be seen from here.
    pub(crate) pid: Option<u32>,
    pub(crate) process: Arc<OwnedFd>,
    /// Says when it is dead: all its threads are gone but those that [stand apart](fuse_mount::apart), so nothing of it is half
    /// done in the kernel that another engine could mind.
    pub(crate) life: Arc<OwnedFd>,
    /// Whether another holder has started it.
    pub(crate) is_anothers: bool,
    pub(crate) started: Instant,
    pub(crate) serves: bool,
}

impl Engine {
    /// Starts one, in a process group of its own: signals of a terminal are for the holder, which passes them on. Its
    /// descriptor 0 is its end of the socket whose other end is answered.
    pub(crate) fn start(program: &Program) -> io::Result<(Engine, OwnedFd)> {
        let (ours, theirs) = socket::pair()?;
        let mut command = Command::new(&program.path);
        command.args(&program.arguments).stdin(Stdio::from(theirs)).process_group(0);
        let mut child = command.spawn()?;
        // If it cannot be watched it must not run: it is a child that was not waited for, so the id is its own.
        let process = Arc::new(open(child.id()).inspect_err(|_| {
            let _ = child.kill().and_then(|()| child.wait());
        })?);
        if let Err(error) = oom::offer_engine(child.id()) {
            tracing::warn!(%error, "cannot set the engine's OOM score; the OOM killer may pick another process first");
        }
        let engine = Engine {
            pid: Some(child.id()),
            is_anothers: false,
            serves: false,
            ..Engine::watch(Arc::clone(&process), process)
        };
        Ok((engine, ours))
    }

    /// Watches one that another holder has started, or this process as another program.
    pub(crate) fn watch(process: Arc<OwnedFd>, life: Arc<OwnedFd>) -> Engine {
        let pid = pid_of(&process);
        Engine { pid, process, life, is_anothers: true, started: Instant::now(), serves: true }
    }

    /// How it ended, once its death was seen or it was killed. `None`: its last thread is not gone within `patience`.
    pub(crate) fn end(&self, patience: Duration) -> Option<End> {
        let patience = Timespec { tv_sec: 0, tv_nsec: patience.subsec_nanos().into() };
        let _ = poll(&mut [PollFd::new(&self.process, PollFlags::IN)], Some(&patience)); // seen below
        match waitid(WaitId::PidFd(self.process.as_fd()), WaitIdOptions::EXITED | WaitIdOptions::NOHANG) {
            Ok(status) => status.map(|status| match (status.exit_status(), status.terminating_signal()) {
                (Some(code), _) => End::GaveUp(code),
                (_, signal) => End::Killed(signal.unwrap_or_default()),
            }),
            // It was another's child.
            Err(_) => Some(End::Unknown),
        }
    }

    /// Ends it. What it was doing is for the next one, as after any death.
    pub(crate) fn kill(&self) {
        if let Err(error) = pidfd_send_signal(self.process.as_ref(), Signal::KILL) {
            tracing::debug!(pid = self.pid, %error, "cannot send SIGKILL to the engine");
        }
    }

    /// Asks it to end. One that is dead already needs no asking.
    pub(crate) fn ask_to_end(&self) {
        if let Err(error) = pidfd_send_signal(self.process.as_ref(), Signal::TERM) {
            tracing::debug!(pid = self.pid, %error, "cannot send SIGTERM to the engine");
        }
    }
}

fn open(pid: u32) -> io::Result<OwnedFd> {
    let pid = i32::try_from(pid).ok().and_then(Pid::from_raw);
    let pid = pid.ok_or_else(|| io::Error::other("the process ID is not visible in this PID namespace"))?;
    Ok(pidfd_open(pid, PidfdFlags::empty())?)
}

/// Of a pidfd: -1 if it is dead, 0 if it cannot be seen from here.
fn pid_of(process: &OwnedFd) -> Option<u32> {
    let info = std::fs::read_to_string(format!("/proc/self/fdinfo/{}", process.as_raw_fd())).ok()?;
    let pid = info.lines().find_map(|line| line.strip_prefix("Pid:"))?.trim().parse().ok()?;
    (pid > 0).then_some(pid)
}

/// How an engine ended.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum End {
    /// By itself, with this status.
    GaveUp(i32),
    /// By this signal.
    Killed(i32),
    /// Another process reaps it, or a thread of it still waits in the kernel for its successor.
    Unknown,
}

impl End {
    /// Whether the next engine may meet the same: it gave up, or crashed.
    pub(crate) fn is_its_own(self) -> bool {
        let crashes = [Signal::ABORT, Signal::SEGV, Signal::BUS, Signal::ILL, Signal::FPE];
        match self {
            End::GaveUp(_) => true,
            End::Killed(by) => crashes.iter().any(|signal| signal.as_raw() == by),
            End::Unknown => false,
        }
    }
}

impl fmt::Display for End {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            End::GaveUp(code) => write!(f, "exit status: {code}"),
            End::Killed(signal) => write!(f, "signal: {signal}"),
            End::Unknown => f.write_str("unknown"),
        }
    }
}

/// How long to wait before the next start.
#[derive(Default)]
pub(crate) struct Pause {
    failures: u32,
}

impl Pause {
    /// After an engine that `lived` so long. One that `served` and was killed is followed at once; what one gave up at, the next one
    /// may meet too.
    pub(crate) fn next(&mut self, served: bool, gave_up: bool, lived: Duration) -> Duration {
        if served && (!gave_up || lived > PAUSE_MAX) {
            self.failures = 0;
        }
        if served && !gave_up {
            return Duration::ZERO;
        }
        let pause = PAUSE_FIRST.saturating_mul(1 << self.failures.min(10)).min(PAUSE_MAX);
        self.failures = self.failures.saturating_add(1);
        pause
    }
}

#[cfg(test)]
mod tests {
    use super::Pause;
    use std::time::Duration;

    #[test]
    fn pauses_grow_to_a_bound_and_serving_ends_them() {
        let mut pause = Pause::default();
        let mut next =
            |served, gave_up, secs| pause.next(served, gave_up, Duration::from_secs(secs)).as_millis();
        assert_eq!(next(true, false, 1), 0);
        let pauses: Vec<_> = (0..9).map(|n| next(n % 2 == 0, true, 1)).collect();
        assert_eq!(pauses, [100, 200, 400, 800, 1600, 3200, 6400, 10_000, 10_000]);
        assert_eq!(next(true, false, 1), 0);
        assert_eq!([next(false, false, 1), next(true, true, 1), next(true, true, 60)], [100, 200, 100]);
    }
}
