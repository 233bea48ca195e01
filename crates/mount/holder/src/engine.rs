//! The engine process: starting it, monitoring it, and the backoff between restarts.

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
use types::Backoff;

use crate::{oom, socket};

/// The delay before restarting an engine that crashed or never served. It doubles with each consecutive failure.
const PAUSE_FIRST: Duration = Duration::from_millis(100);
const PAUSE_MAX: Duration = Duration::from_secs(10);

/// The engine's executable and arguments.
#[derive(Clone, Debug)]
pub(crate) struct Program {
    pub(crate) path: PathBuf,
    pub(crate) arguments: Vec<OsString>,
}

/// A running engine process.
pub(crate) struct Engine {
    /// The process ID, if it is visible in this PID namespace.
    pub(crate) pid: Option<u32>,
    pub(crate) process: Arc<OwnedFd>,
    /// Becomes ready when the engine is dead. By then only its [detached threads](fuse_mount::apart) can remain, so
    /// it has no system call in progress that could disturb the next engine.
    pub(crate) life: Arc<OwnedFd>,
    /// Whether another holder started this engine.
    pub(crate) is_inherited: bool,
    pub(crate) started: Instant,
    pub(crate) serves: bool,
}

impl Engine {
    /// Starts an engine, and returns it with the holder's end of a socket whose other end is the engine's
    /// descriptor 0. The engine gets its own process group, so that terminal signals go to the holder, which forwards
    /// them.
    pub(crate) fn start(program: &Program) -> io::Result<(Engine, OwnedFd)> {
        let (ours, theirs) = socket::pair()?;
        let mut command = Command::new(&program.path);
        command.args(&program.arguments).stdin(Stdio::from(theirs)).process_group(0);
        let mut child = command.spawn()?;
        // An engine that cannot be monitored must not run. Killing by PID is safe, because the child has not been
        // reaped.
        let process = Arc::new(open(child.id()).inspect_err(|_| {
            let _ = child.kill().and_then(|()| child.wait());
        })?);
        if let Err(error) = oom::offer_engine(child.id()) {
            tracing::warn!(%error, "cannot set the engine's OOM score; the OOM killer may pick another process first");
        }
        let engine = Engine {
            pid: Some(child.id()),
            is_inherited: false,
            serves: false,
            ..Engine::watch(Arc::clone(&process), process)
        };
        Ok((engine, ours))
    }

    /// Monitors an engine that was started by another holder, or by this process before an exec.
    pub(crate) fn watch(process: Arc<OwnedFd>, life: Arc<OwnedFd>) -> Engine {
        let pid = pid_of(&process);
        Engine { pid, process, life, is_inherited: true, started: Instant::now(), serves: true }
    }

    /// Reaps an engine that has died or was killed. Returns `None` if one of its threads is still running after
    /// `patience`.
    pub(crate) fn end(&self, patience: Duration) -> Option<End> {
        let patience = Timespec { tv_sec: 0, tv_nsec: patience.subsec_nanos().into() };
        let _ = poll(&mut [PollFd::new(&self.process, PollFlags::IN)], Some(&patience)); // `waitid` checks.
        match waitid(WaitId::PidFd(self.process.as_fd()), WaitIdOptions::EXITED | WaitIdOptions::NOHANG) {
            Ok(status) => status.map(|status| match (status.exit_status(), status.terminating_signal()) {
                (Some(code), _) => End::GaveUp(code),
                (_, signal) => End::Killed(signal.unwrap_or_default()),
            }),
            // The engine is not a child of this process.
            Err(_) => Some(End::Unknown),
        }
    }

    /// Sends SIGKILL. The next engine finishes the interrupted work, as after any crash.
    pub(crate) fn kill(&self) {
        if let Err(error) = pidfd_send_signal(self.process.as_ref(), Signal::KILL) {
            tracing::debug!(pid = self.pid, %error, "cannot send SIGKILL to the engine");
        }
    }

    /// Sends SIGTERM. It is no error if the engine is already dead.
    pub(crate) fn ask_to_end(&self) {
        if let Err(error) = pidfd_send_signal(self.process.as_ref(), Signal::TERM) {
            tracing::debug!(pid = self.pid, %error, "cannot send SIGTERM to the engine");
        }
    }
}

fn open(pid: u32) -> io::Result<OwnedFd> {
    let pid = i32::try_from(pid).ok().and_then(Pid::from_raw);
    let pid = pid.ok_or_else(|| io::Error::other("the process ID is not visible in this PID namespace"))?;
    pidfd_open(pid, PidfdFlags::empty()).map_err(|error| match error {
        rustix::io::Errno::NOSYS => {
            io::Error::other("the kernel lacks pidfd_open(2); use Linux 5.10 or later")
        }
        other => other.into(),
    })
}

/// Returns the process ID of a pidfd. The kernel reports -1 for a dead process and 0 for an invisible one; both give
/// `None`.
fn pid_of(process: &OwnedFd) -> Option<u32> {
    let info = std::fs::read_to_string(format!("/proc/self/fdinfo/{}", process.as_raw_fd())).ok()?;
    let pid = info.lines().find_map(|line| line.strip_prefix("Pid:"))?.trim().parse().ok()?;
    (pid > 0).then_some(pid)
}

/// How an engine ended.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum End {
    /// The engine exited with this status.
    GaveUp(i32),
    /// The engine was killed by this signal.
    Killed(i32),
    /// The status is unknown: another process reaps the engine, or one of its threads is blocked in the kernel until
    /// the next engine serves.
    Unknown,
}

impl End {
    /// Whether the engine exited or crashed by itself, so that the next engine may fail in the same way.
    pub(crate) fn is_own_failure(self) -> bool {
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

/// The exponential backoff between engine restarts.
pub(crate) struct Pause(Backoff);

impl Default for Pause {
    fn default() -> Pause {
        Pause(Backoff::new(PAUSE_FIRST, PAUSE_MAX))
    }
}

impl Pause {
    /// Returns the delay before the next start, after an engine that ran for `lived`. An engine that served and was
    /// then killed is restarted at once. One that failed by itself (`gave_up`) is delayed, because the failure may
    /// recur.
    pub(crate) fn next(&mut self, served: bool, gave_up: bool, lived: Duration) -> Duration {
        if served && (!gave_up || lived > PAUSE_MAX) {
            self.0.reset();
        }
        if served && !gave_up {
            return Duration::ZERO;
        }
        self.0.next_pause()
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
