//! One cached directory, which stays valid while only this gateway changes it.
//!
//! The gateway applies its own changes to the cached names, and counts them. The volume counts all changes of a directory.
//! If both counts have grown by the same number since the scan, nobody else has changed a name. A change that the gateway
//! fails to count, for example after an error, looks like another client's and only causes a scan.
//!
//! The counts can be compared only while no own change is in flight, so a listing briefly closes a gate to new changes.

use std::collections::HashMap;
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use gateway::{Errno, Ino, Volume, change_count};
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::{OwnedRwLockReadGuard, RwLock};

use super::window::Window;

/// How long a listing in progress may miss names that were created after it began.
const STALE_MAX: Duration = Duration::from_secs(60);

/// How long a listing waits for changes in flight. One of them may be waiting for a client that has failed.
const GATE_WAIT: Duration = Duration::from_millis(250);

/// The names that this gateway has added since a scan began.
pub(super) type Additions = Mutex<Vec<Box<str>>>;

#[derive(Default)]
pub(super) struct Directory {
    state: Mutex<State>,
    /// Own changes hold it shared.
    gate: Arc<RwLock<()>>,
    /// Listings that miss the cache take turns, so that one scan serves them all.
    pub(super) turn: tokio::sync::Mutex<()>,
}

#[derive(Default)]
struct State {
    cached: Option<Cached>,
    own_changes: u64,
    in_flight: HashMap<Box<str>, InFlight>,
    additions: Weak<Additions>,
}

struct Cached {
    window: Window,
    version: Version,
}

/// The own changes of one name that are in flight.
#[derive(Default)]
struct InFlight {
    count: usize,
    /// Their order in the volume is unknown, so none of them may remove the name from the cache.
    has_overlapped: bool,
}

/// The state of a directory at some time.
#[derive(Clone, Copy)]
pub(super) struct Version {
    at: Instant,
    /// `Attr::change`, which never repeats.
    change: u64,
    all_changes: u64,
    /// `None` if some were in flight.
    own_changes: Option<u64>,
}

impl Version {
    fn has_only_own_changes_since(&self, old: &Version) -> bool {
        let own = self.own_changes.zip(old.own_changes).map(|(new, old)| new - old);
        self.change == old.change
            || own.is_some_and(|own| own > 0 && self.all_changes.checked_sub(old.all_changes) == Some(own))
    }
}

impl Directory {
    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }

    /// The memory and the number of the cached names.
    pub(super) fn size(&self) -> (usize, usize) {
        self.state().cached.as_ref().map_or((0, 0), |cached| (cached.window.bytes(), cached.window.len()))
    }

    /// The cached names from `start`, if they include all that existed at `began`. `change` must have been read since then.
    pub(super) fn names(
        &self,
        change: u64,
        began: Instant,
        start: &[u8],
        count: usize,
    ) -> Option<Vec<String>> {
        let mut state = self.state();
        let Cached { window, version } = state.cached.as_mut()?;
        if version.change == change {
            version.at = version.at.max(began);
        } else if version.at < began || version.at.elapsed() > STALE_MAX {
            return None;
        }
        window.names(start, count)
    }

    /// Reads the directory's present version. The cached names get it if only this gateway has changed them.
    pub(super) async fn revalidate(&self, volume: &Volume, ino: Ino) -> Result<Version, Errno> {
        let closed = tokio::time::timeout(GATE_WAIT, self.gate.write()).await.ok();
        let at = Instant::now();
        let attr = volume.getattr(ino).await?;
        let mut state = self.state();
        let own_changes = closed.is_some().then_some(state.own_changes);
        let version = Version { at, change: attr.change, all_changes: change_count(&attr), own_changes };
        if let Some(cached) = &mut state.cached
            && version.has_only_own_changes_since(&cached.version)
        {
            cached.version = version;
        }
        Ok(version)
    }

    /// Collects own additions for as long as the result lives, because a scan may miss them.
    pub(super) fn begin_scan(&self) -> Arc<Additions> {
        let additions = Arc::default();
        self.state().additions = Arc::downgrade(&additions);
        additions
    }

    /// Caches the result of a scan that began after `version` was read.
    pub(super) fn end_scan(&self, mut window: Window, version: Version, additions: Arc<Additions>) {
        let mut state = self.state();
        state.additions = Weak::new();
        for name in additions.lock().iter() {
            window.add(name, &[]);
        }
        let replaced = state.cached.replace(Cached { window, version });
        // Freeing a million names takes a while.
        drop(state);
        drop(replaced);
    }
}

/// A change of one name that this gateway is making. Dropping it leaves the change uncounted.
pub(crate) struct NameChange {
    directory: Arc<Directory>,
    /// `None` if S3 does not show the name.
    name: Option<Box<str>>,
    _gate: OwnedRwLockReadGuard<()>,
}

impl NameChange {
    pub(super) async fn begin(directory: Arc<Directory>, name: Option<Box<str>>) -> NameChange {
        let gate = directory.gate.clone().read_owned().await;
        if let Some(name) = &name {
            let mut state = directory.state();
            let in_flight = state.in_flight.entry(name.clone()).or_default();
            in_flight.has_overlapped |= in_flight.count > 0;
            in_flight.count += 1;
        }
        NameChange { directory, name, _gate: gate }
    }

    /// The name was added. Replacing a file counts as a removal and an addition.
    pub(crate) fn added(self, has_replaced: bool) {
        let mut state = self.directory.state();
        state.own_changes += 1 + u64::from(has_replaced);
        let Some(name) = &self.name else { return };
        if let Some(cached) = &mut state.cached {
            cached.window.add(name, &[]);
        }
        if let Some(additions) = state.additions.upgrade() {
            additions.lock().push(name.clone());
        }
    }

    /// The name was removed.
    pub(crate) fn removed(self) {
        let state = &mut *self.directory.state();
        state.own_changes += 1;
        if let Some((name, cached)) = self.name.as_ref().zip(state.cached.as_mut())
            && state.in_flight.get(name).is_some_and(|in_flight| !in_flight.has_overlapped)
        {
            cached.window.remove(name);
        }
    }
}

impl Drop for NameChange {
    fn drop(&mut self) {
        let mut state = self.directory.state();
        if let Some(name) = &self.name
            && let Some(in_flight) = state.in_flight.get_mut(name)
        {
            in_flight.count -= 1;
            if in_flight.count == 0 {
                state.in_flight.remove(name);
            }
        }
    }
}
