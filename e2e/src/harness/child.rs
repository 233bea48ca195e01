//! A child process that ends with its owner, also when a test fails early.

use std::ops::{Deref, DerefMut};
use std::path::Path;
use std::process::{Child, Command};

use anyhow::Context;
use tooling::shell;

use super::launch::{Launched, Output};

/// A running process. Dropping it sends SIGKILL and waits for the process to end.
pub struct OwnedChild(Child);

impl OwnedChild {
    /// Starts a command.
    pub fn spawn(command: &mut Command) -> anyhow::Result<OwnedChild> {
        command.spawn().map(OwnedChild).with_context(|| format!("start `{}`", shell::shown(command)))
    }

    /// Starts a command without input, and appends all that it prints to the file `log`.
    pub fn spawn_logged(command: &mut Command, log: &Path) -> anyhow::Result<OwnedChild> {
        Ok(OwnedChild(Launched::spawn(command, Output::to(log)?, Output::to(log)?)?.child))
    }
}

impl Deref for OwnedChild {
    type Target = Child;

    fn deref(&self) -> &Child {
        &self.0
    }
}

impl DerefMut for OwnedChild {
    fn deref_mut(&mut self) -> &mut Child {
        &mut self.0
    }
}

impl Drop for OwnedChild {
    fn drop(&mut self) {
        // The process may have ended already.
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

#[cfg(test)]
mod tests {
    use std::process::Command;

    use rustix::io::Errno;
    use rustix::process::{Pid, PidfdFlags, Signal, pidfd_open, pidfd_send_signal};

    use super::OwnedChild;

    #[test]
    fn a_dropped_child_is_gone() -> anyhow::Result<()> {
        let child = OwnedChild::spawn(Command::new("sleep").arg("1000"))?;
        let handle = pidfd_open(Pid::from_child(&child), PidfdFlags::empty())?;
        drop(child);
        assert_eq!(pidfd_send_signal(&handle, Signal::KILL), Err(Errno::SRCH));
        Ok(())
    }

    #[test]
    fn a_log_keeps_both_streams_of_each_start() -> anyhow::Result<()> {
        let dir = tempfile::tempdir()?;
        let log = dir.path().join("log");
        for _ in 0..2 {
            OwnedChild::spawn_logged(Command::new("sh").args(["-c", "echo a; echo b >&2"]), &log)?.wait()?;
        }
        assert_eq!(std::fs::read_to_string(log)?, "a\nb\na\nb\n");
        Ok(())
    }
}
