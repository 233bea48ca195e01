//! Completes the unmounts that no engine answers.
//!
//! The last unmount of a `fuseblk` mount waits for replies, and cannot be killed. There may be no engine, or the engine may be
//! unable to resume the mount during an outage. The holder then aborts the connections. Nothing is lost by that: the mount has no
//! user left, and its buffered writes are in the arena.

use std::collections::BTreeMap;
use std::os::fd::{AsFd, OwnedFd};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use fuse_mount::ConnectionState;

use crate::fd_store::{FdStore, Name, StoredMount};

/// How often mounts are checked. An engine has this long to complete an unmount itself.
const EVERY: Duration = Duration::from_secs(1);

/// What the previous check has found of a mount.
enum Suspicion {
    /// Its connection has ended, but that of its sync file may not have.
    Ended,
    /// A thread is asking the kernel whether the mount is still in use, and sets the flag if it is not.
    Asked(JoinHandle<Arc<OwnedFd>>, Arc<AtomicBool>),
}

/// The mounts whose unmount may be stuck.
pub(crate) struct Unmounts {
    checked: Instant,
    /// With the mount's device, because its number may be used again.
    suspects: BTreeMap<u32, (Weak<OwnedFd>, Suspicion)>,
}

impl Unmounts {
    pub(crate) fn new() -> Unmounts {
        Unmounts { checked: Instant::now(), suspects: BTreeMap::new() }
    }

    /// When [`Unmounts::check`] has work next.
    pub(crate) fn due(&self, kept: &FdStore) -> Option<Instant> {
        let has_work = !self.suspects.is_empty() || kept.mounts().any(|mount| mount.place.has_block_device());
        has_work.then(|| self.checked + EVERY)
    }

    /// Checks the mounts if that is due. Never blocks. `is_served` says whether an engine serves.
    pub(crate) fn check(&mut self, kept: &FdStore, is_served: bool) {
        if self.due(kept).is_none_or(|due| Instant::now() < due) {
            return;
        }
        self.checked = Instant::now();
        let (mut earlier, mut table) = (std::mem::take(&mut self.suspects), None);
        for mount in kept.mounts().filter(|mount| mount.place.has_block_device()) {
            let Some(device) = kept.find(mount.number, Name::device()) else { continue };
            let before = earlier.remove(&mount.number).filter(|(of, _)| of.as_ptr() == Arc::as_ptr(device));
            let suspicion = match before.map(|(_, suspicion)| suspicion) {
                Some(Suspicion::Asked(thread, found)) if !thread.is_finished() => {
                    Some(Suspicion::Asked(thread, found))
                }
                Some(Suspicion::Asked(thread, found)) => {
                    drop(thread.join());
                    found.load(Ordering::Acquire).then(|| abort(kept, mount, device))
                }
                Some(Suspicion::Ended) => Some(abort(kept, mount, device)),
                None => match ConnectionState::of(device.as_fd()) {
                    Ok(ConnectionState::Ended) => Some(Suspicion::Ended),
                    // Otherwise an engine may have read the last request before it died.
                    Ok(ConnectionState::Idle) if is_served => None,
                    _ => {
                        let rows = table.get_or_insert_with(|| fuse_mount::rows().unwrap_or_default());
                        rows.iter().all(|row| row.dev != mount.place.dev).then(|| ask(device)).flatten()
                    }
                },
            };
            self.suspects
                .extend(suspicion.map(|suspicion| (mount.number, (Arc::downgrade(device), suspicion))));
        }
        // The threads of removed mounts are joined too, so that their descriptors are closed in the table of the process.
        for (number, (of, suspicion)) in earlier {
            match suspicion {
                Suspicion::Asked(thread, _) if thread.is_finished() => drop(thread.join()),
                Suspicion::Asked(..) => drop(self.suspects.insert(number, (of, suspicion))),
                Suspicion::Ended => {}
            }
        }
    }
}

fn ask(device: &OwnedFd) -> Option<Suspicion> {
    let found = Arc::new(AtomicBool::new(false));
    let (notifier, told) = (fuse_mount::notifier(device.as_fd()).ok()?, Arc::clone(&found));
    let thread = fuse_mount::stay_apart(Arc::new(notifier), move |notifier| {
        told.store(fuse_mount::is_unreferenced(notifier), Ordering::Release);
    });
    Some(Suspicion::Asked(thread.ok()?, found))
}

fn abort(kept: &FdStore, mount: &StoredMount, device: &OwnedFd) -> Suspicion {
    let sync_device = kept.find(mount.number, Name::sync_device()).map(|device| device.as_fd());
    if let Err(error) = fuse_mount::abort_connections(&mount.place, device.as_fd(), sync_device) {
        tracing::warn!(dir = %mount.place.dir.display(), %error, "cannot complete an unmount that no engine answers");
    }
    Suspicion::Ended
}
