//! A standby in another container. It keeps copies of all descriptors in case the holder exits, and never starts an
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

/// The interval between attempts to connect while no holder is running.
const LOOK: Duration = Duration::from_millis(20);

/// What a standby currently holds.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Stored {
    /// Nothing, because there is no holder or the holder has no mounts.
    Nothing,
    /// A copy of the running holder's descriptors.
    Copy,
    /// The only copy of the descriptors. If this process exits, the mounts are lost.
    All,
}

/// Runs a standby for the life of the process. It mirrors the descriptors of whichever holder listens on `socket`. If
/// the holder dies, the standby listens there itself, without starting an engine, until a new holder
/// [succeeds](HolderClient::succeed) it. `tell` is called on each change.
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
            Ok(Ended::GivenUp) => tell(Stored::Nothing),
            Ok(_) => tracing::info!("another holder has taken over the mounts"),
            Err(HoldError::AnotherHolds) => tracing::info!("another holder is already running"),
            Err(error) => tracing::error!(%error, "the standby failed and no longer holds the mounts"),
        }
    }
}

/// Mirrors the holder's descriptors, and returns them when the holder dies. Returns `None` if there is no holder, or
/// if another holder took over.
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

/// Acts as a passive holder on `socket` until a new holder takes over.
fn stand_in(socket: PathBuf, kept: FdStore) -> Result<Ended, HoldError> {
    // Nothing is ever written to this socket, so no signal stops the passive holder.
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
