//! Two programs that compete for the lock on one file: one in the guest, and one on a mount.

use std::fs::{self, File};
use std::path::Path;
use std::time::Duration;

use anyhow::ensure;
use rustix::fs::{FlockOperation, fcntl_lock};
use rustix::io::Errno;

use crate::harness::guest::{Guest, Job};
use crate::harness::probe::PYTHON;

/// Longer than the gateway keeps the locks of a silent client.
pub const PATIENCE: Duration = Duration::from_secs(180);

/// Creates a file with eight zero bytes, and opens it on both sides.
pub fn open(guest: &Guest, mount: &Path, name: &str) -> anyhow::Result<(Client, Pod)> {
    fs::write(mount.join(name), [0; 8])?;
    let script = format!(
        "cat > /run/locker.py <<'END'\n{}END\n{PYTHON} -S /run/locker.py /mnt/{name}",
        include_str!("locker.py")
    );
    Ok((Client(guest.spawn(&script)?), Pod(File::options().read(true).write(true).open(mount.join(name))?)))
}

/// `locker.py` in the guest.
pub struct Client(pub Job);

impl Client {
    pub fn ask(&mut self, command: &str) -> anyhow::Result<String> {
        self.0.send(command)?;
        self.0.line()
    }

    pub fn expect(&mut self, command: &str, expected: &str) -> anyhow::Result<()> {
        let answer = self.ask(command)?;
        ensure!(answer == expected, "the client's {command} gave {answer} instead of {expected}");
        Ok(())
    }
}

/// The file on a FUSE mount.
pub struct Pod(pub File);

impl Pod {
    pub fn try_lock(&self) -> anyhow::Result<bool> {
        match fcntl_lock(&self.0, FlockOperation::NonBlockingLockExclusive) {
            Err(Errno::AGAIN) => Ok(false),
            outcome => Ok(outcome.map(|()| true)?),
        }
    }

    pub fn unlock(&self) -> anyhow::Result<()> {
        Ok(fcntl_lock(&self.0, FlockOperation::Unlock)?)
    }
}
