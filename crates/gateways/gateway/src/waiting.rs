//! Waiting for other mounts before an operation begins.
//!
//! An operation that has begun cannot be abandoned, and keeps its memory and its slot in the protocol for as long as a lease holder
//! delays it. A server that waits here first holds neither, or can tell the client to try again.

use std::collections::BTreeMap;
use std::time::Duration;

use namespace::{InodeUse, Lease, WHOLE_VOLUME};
use parking_lot::{Mutex, MutexGuard};
use tokio::time::{Instant, timeout_at};
use types::{Errno, Ino};

use crate::volume::Volume;

/// The most bytes of a volume's writes that begin without knowing whether they will have to wait for another mount.
const UNCHECKED_BYTES_MAX: usize = 8 << 20;

/// When one of those takes this long, it probably waits for an unresponsive holder. The longest healthy recall takes 1.1 s.
const PATIENCE: Duration = Duration::from_secs(2);

/// The running writes of a volume that may be waiting for another mount.
#[derive(Default)]
pub(crate) struct UncheckedWrites(Mutex<Writes>);

#[derive(Default)]
struct Writes {
    bytes: usize,
    last: u64,
    /// When each began, oldest first.
    began: BTreeMap<u64, Instant>,
}

/// Counts a write as running, until it is dropped.
pub struct WritePermit<'a> {
    of: &'a UncheckedWrites,
    number: u64,
    bytes: usize,
}

impl UncheckedWrites {
    fn writes(&self) -> MutexGuard<'_, Writes> {
        self.0.lock()
    }

    /// Without room, the error is the time at which the oldest began.
    fn add(&self, bytes: usize) -> Result<WritePermit<'_>, Instant> {
        let mut writes = self.writes();
        if let Some(oldest) = writes.began.values().next()
            && writes.bytes + bytes > UNCHECKED_BYTES_MAX
        {
            return Err(*oldest);
        }
        let number = writes.last + 1;
        (writes.last, writes.bytes) = (number, writes.bytes + bytes);
        writes.began.insert(number, Instant::now());
        Ok(WritePermit { of: self, number, bytes })
    }
}

impl Drop for WritePermit<'_> {
    fn drop(&mut self) {
        let mut writes = self.of.writes();
        writes.bytes -= self.bytes;
        writes.began.remove(&self.number);
    }
}

impl Volume {
    /// Waits until no other mount delays a read of `ino`.
    pub async fn wait_until_readable(&self, ino: Ino) {
        self.make_way(vec![InodeUse::read(ino), InodeUse::content(ino)], true).await;
    }

    /// Starts the recalls that an operation needs. `EAGAIN` if it would have to wait for them.
    pub async fn check_no_wait(&self, uses: Vec<InodeUse>) -> Result<(), Errno> {
        if self.make_way(uses, false).await { Ok(()) } else { Err(Errno::EAGAIN) }
    }

    /// Admits a write of `bytes`, whose caller keeps the result until the write has ended. `EAGAIN` if the write would have to wait
    /// for another mount, and too many are stuck already.
    pub async fn admit_write(&self, ino: Ino, bytes: usize) -> Result<Option<WritePermit<'_>>, Errno> {
        if self.has_lease(&InodeUse::change(ino)) {
            return Ok(None);
        }
        let deadline = match self.0.unchecked_writes.add(bytes) {
            Ok(permit) => return Ok(Some(permit)),
            Err(oldest) => oldest + PATIENCE,
        };
        let uses = || vec![InodeUse::change(ino)];
        if Instant::now() >= deadline || timeout_at(deadline, self.make_way(uses(), true)).await.is_err() {
            self.check_no_wait(uses()).await?;
        }
        Ok(None)
    }

    /// Returns whether the way is clear. The end of the session is left to the operation to report.
    async fn make_way(&self, mut uses: Vec<InodeUse>, waits: bool) -> bool {
        uses.retain(|inode_use| inode_use.ino != WHOLE_VOLUME && !self.has_lease(inode_use));
        uses.is_empty() || Box::pin(self.session().make_way(uses, waits)).await.unwrap_or(true)
    }

    fn has_lease(&self, inode_use: &InodeUse) -> bool {
        let lease = if inode_use.changes { Lease::Write } else { Lease::Read };
        let leases = self.0.mount.vfs().leases();
        (inode_use.name.is_empty() || inode_use.is_of_content())
            && leases.is_none_or(|leases| leases.holds(inode_use.ino, lease))
    }
}
