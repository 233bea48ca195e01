//! A standby holder in another container: it has copies of all descriptors, should the holder end, and starts no
//! engine.

use std::os::fd::AsFd;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use crate::begin::{HoldError, Options, Start};
use crate::client::{HolderClient, HolderClientError};
use crate::fd_store::FdStore;
use crate::holder::{Ended, Holder, run};
use crate::wire::Role;

/// How often a holder is looked for where none is.
const LOOK: Duration = Duration::from_millis(20);

/// What a standby has.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Stored {
    /// Nothing: there is no holder, or it keeps no mount.
    Nothing,
    /// A copy of what a holder keeps.
    Copy,
    /// The only copy: the end of this process loses the mounts.
    All,
}

/// Keeps what the holders at `socket` keep, one after the other, for as long as the process lives. While there is none it listens
/// there in its place, never starts an engine, and gives everything to the next one that [succeeds](HolderClient::succeed) it.
/// `tell` hears of each change.
pub fn run_standby(socket: &Path, tell: impl Fn(Stored)) {
    tell(Stored::Nothing);
    loop {
        let Some(kept) = follow(socket, &tell) else {
            std::thread::sleep(LOOK);
            continue;
        };
        if kept.mounts().next().is_none() {
            tell(Stored::Nothing);
            continue;
        }
        tell(Stored::All);
        tracing::warn!(
            mounts = kept.mounts().count(),
            "the holder is gone; keeping its mounts until a new holder starts"
        );
        match stand_in(socket.to_path_buf(), kept) {
            Ok(_) => tracing::info!("another holder has taken over the mounts"),
            Err(HoldError::AnotherHolds) => tracing::info!("another holder is already running"),
            Err(error) => tracing::error!(%error, "the standby failed and no longer holds the mounts"),
        }
    }
}

/// Has what the holder keeps until that is gone. `None`: there is none, or another one came.
fn follow(socket: &Path, tell: &impl Fn(Stored)) -> Option<FdStore> {
    let mut client = HolderClient::connect(socket, Role::Standby).ok()?;
    let mut kept = client.take().ok()?;
    loop {
        tell(if kept.mounts().next().is_some() { Stored::Copy } else { Stored::Nothing });
        match client.follow(&mut kept) {
            Ok(()) => {}
            Err(HolderClientError::Gone) => return Some(kept),
            Err(HolderClientError::Succeeded) => return None,
            Err(error) => {
                tracing::warn!(%error, "cannot follow the holder; reconnecting");
                return None;
            }
        }
    }
}

/// Listens in the holder's place until another one succeeds.
fn stand_in(socket: PathBuf, kept: FdStore) -> Result<Ended, HoldError> {
    // Nothing is ever said by it: only a successor ends this.
    let (stop, _silent) = UnixStream::pair().map_err(crate::begin::system("socketpair(2)"))?;
    let options = Options {
        program: PathBuf::new(),
        arguments: Vec::new(),
        socket,
        start: Start::Resume(kept),
        items: Vec::new(),
        adopted: || {},
        hands_over: false,
        renews: false,
        upgrade: Arc::new(AtomicBool::new(false)),
    };
    run(options, Holder::passive, stop.as_fd())
}
