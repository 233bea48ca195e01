//! Time slices for a file that one mount writes while others read it.
//!
//! A reader's poll consists of several requests, and each would cost the writer a flush if the writer took its lease
//! back in between. A reader in a loop would leave the writer no time at all. So a recall waits while a new lease is in
//! use, for at most one *turn*. Turns are longer where returning a lease is slow. Only recently recalled files are
//! tracked.

use std::collections::HashMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use namespace::{Downgrade, Lease, WHOLE_VOLUME};
use parking_lot::{Mutex, MutexGuard};
use tokio::time::{Instant, sleep};
use types::Ino;
use vfs::Op;

use crate::mount::SharedMount;
use crate::nodeid::NodeId;
use crate::references::Place;

/// A turn lasts four times as long as the last return of the lease, within these bounds. The service counts recalls as contention
/// only if they come more often than the lower one allows.
const TURN_MIN: Duration = Duration::from_millis(40);
const TURN_MAX: Duration = Duration::from_millis(200);

/// A turn ends early when the file has had no request for this fraction of it.
const IDLE_DIVISOR: u32 = 12;

/// How long a file is tracked after a recall, and the most files that are tracked.
const FOLLOWED: Duration = Duration::from_secs(10);
const FILES_MAX: usize = 4_096;

/// The turns of the recently recalled files.
#[derive(Default)]
pub(crate) struct Turns {
    files: Mutex<HashMap<Ino, Turn>>,
    /// Lets requests skip the mutex on a mount without recalls.
    has_files: AtomicBool,
}

struct Turn {
    recalled: Instant,
    length: Duration,
    /// When the first request under the present lease ended.
    began: Option<Instant>,
    /// Requests in flight, and when the last one ended.
    requests: u32,
    used: Instant,
}

/// A guard that counts a request on a tracked file as in flight.
pub(crate) struct Using<'a>(&'a SharedMount, Ino, Lease);

impl Drop for Using<'_> {
    fn drop(&mut self) {
        let Using(mount, ino, needs) = *self;
        let (holds, now) = (mount.leases().holds(ino, needs), Instant::now());
        if let Some(turn) = mount.turns.files().get_mut(&ino) {
            (turn.requests, turn.used) = (turn.requests - 1, now);
            turn.began = turn.began.or(holds.then_some(now));
        }
    }
}

/// A guard that marks a lease as being returned after its turn.
pub(crate) struct Handover<'a>(&'a Turns, Ino);

impl Drop for Handover<'_> {
    fn drop(&mut self) {
        if let Some(turn) = self.0.files().get_mut(&self.1) {
            turn.length = (4 * turn.recalled.elapsed()).clamp(TURN_MIN, TURN_MAX);
        }
    }
}

impl Turns {
    fn files(&self) -> MutexGuard<'_, HashMap<Ino, Turn>> {
        self.files.lock()
    }

    /// Forgets the files that have not been recalled lately. Call it about once a second.
    pub(crate) fn trim(&self) {
        let mut files = self.files();
        files.retain(|_, turn| turn.requests > 0 || turn.recalled.elapsed() < FOLLOWED);
        self.has_files.store(!files.is_empty(), Ordering::Relaxed);
    }

    /// Whether a recall that arrived at `since` has to wait. A lease that came with a listing has had no request yet.
    fn is_in_turn(&self, ino: Ino, since: Instant) -> bool {
        let now = Instant::now();
        self.files().get(&ino).is_some_and(|turn| {
            let (began, used) = turn.began.map_or((since, since.max(turn.used)), |began| (began, turn.used));
            now < began.min(since) + turn.length
                && (turn.requests > 0 || now < used + turn.length / IDLE_DIVISOR)
        })
    }

    fn end(&self, ino: Ino) {
        let (mut files, now) = (self.files(), Instant::now());
        if files.len() < FILES_MAX || files.contains_key(&ino) {
            let turn = files.entry(ino).or_insert(Turn {
                recalled: now,
                length: TURN_MIN,
                began: None,
                requests: 0,
                used: now,
            });
            (turn.recalled, turn.began) = (now, None);
            self.has_files.store(true, Ordering::Relaxed);
        }
    }
}

impl SharedMount {
    /// Counts a request toward the turn of its file.
    pub(crate) fn use_turn(&self, id: NodeId, op: &Op) -> Option<Using<'_>> {
        if !self.turns.has_files.load(Ordering::Relaxed) {
            return None;
        }
        let (ino, needs) = match op {
            Op::Write { flags, .. } if !flags.write_back && self.leases().writes_back() => {
                (id.ino(), Lease::Write)
            }
            Op::GetAttr { .. } | Op::GetXattr { .. } | Op::Open { .. } | Op::Read { .. } => {
                (id.ino(), Lease::Read)
            }
            Op::Lookup { parent, name } => {
                (self.references.at(&Place::new(*parent, name.clone()))?.ino(), Lease::Read)
            }
            _ => return None,
        };
        self.turns.files().get_mut(&ino)?.requests += 1;
        Some(Using(self, ino, needs))
    }

    /// Waits until a recalled lease has had its turn.
    pub(crate) async fn let_turn_end(&self, Downgrade { ino, keeps, .. }: Downgrade) -> Handover<'_> {
        if let Some(pages) = &self.pages {
            pages.let_fills_finish(ino).await;
            self.hold_dataset(ino).await;
        }
        if ino == WHOLE_VOLUME {
            return Handover(&self.turns, ino);
        }
        // A reader has recalled a writer, or the reverse. Writers that compete with each other are better off without leases.
        let is_writer = self.leases().holds(ino, Lease::Write);
        let takes_turns = keeps == if is_writer { Lease::Read } else { Lease::None };
        let since = Instant::now();
        while takes_turns && self.turns.is_in_turn(ino, since) {
            sleep(Duration::from_millis(1)).await;
        }
        self.turns.end(ino);
        Handover(&self.turns, ino)
    }
}
