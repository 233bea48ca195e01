//! The table of a mount's open files, in memory that outlives the engine; docs/FORMATS/open-files.md has its format.
//!
//! The kernel keeps open files and their pages across a failover. The next engine must know them in order to drop the pages
//! before it returns the leases that covered them. It also keeps names and attributes, so the header says when those expire.
//! The table also lists the threads that have lately got a lifetime, because one that wakes up late extends it.

use std::fs::File;
use std::io::{self, Read, Seek};
use std::os::unix::fs::FileExt;
use std::time::Duration;

use namespace::Lease;
use tokio::time::Instant;

use types::{Errno, Ino};
use vfs::Handle;

use crate::nodeid::NodeId;

const RECORD: usize = 16;

/// The first half of the first record. The second half is the [`Expiry`].
const MAGIC: [u8; 8] = *b"HFOPENS\x01";

/// The bit of the expiry for [`Expiry::is_gated`].
const GATED: u64 = 1 << 63;

/// The bit of a caller's record for [`Caller::LifetimeEnds`].
const WOKEN: u64 = 1 << 63;

/// The facts from here on are sizes, up to the lowest handle.
const SIZE_0: u64 = 4;
const HANDLE_MIN: u64 = 1 << 60;

/// What a record says of a node ID.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Fact {
    /// It is open with this handle.
    Open(Handle),
    /// The kernel may have pages of it, under this lease.
    Pages(Lease),
    /// The kernel is certain to know this size of it.
    Size(u64),
}

/// What the table says of a thread that has lately got a lifetime.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Caller {
    /// The thread with this ID may not have woken up yet.
    Thread(u32),
    /// It has woken, and its lifetime ends at this time.
    LifetimeEnds(Instant),
}

/// One moment, by this process's clock and by the machine's.
#[derive(Clone, Copy)]
struct Origin(Instant, Duration);

impl Origin {
    fn nanos(self, at: Instant) -> u64 {
        (self.1 + at.saturating_duration_since(self.0)).as_nanos() as u64
    }

    /// An earlier time than the origin becomes the origin.
    fn instant(self, nanos: u64) -> Instant {
        self.0 + Duration::from_nanos(nanos).saturating_sub(self.1)
    }
}

/// The position of a record.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Slot(u64);

/// The table of open files, stored in memory that the holder keeps.
pub struct OpenFiles {
    memory: File,
    free: Vec<Slot>,
    /// The number of records, including the header.
    count: u64,
    found: Vec<(Slot, NodeId, Fact)>,
    callers: Vec<(Caller, Slot)>,
    origin: Origin,
    expiry: Option<Expiry>,
}

/// The time by which all names and attributes that the kernel has cached under leases will have expired.
pub(crate) struct Expiry {
    memory: File,
    origin: Origin,
    at: Instant,
    is_gated: bool,
}

impl Expiry {
    pub(crate) fn at(&self) -> Instant {
        self.at
    }

    /// Whether some of those names may have outlived their leases, behind a closed gate.
    pub(crate) fn is_gated(&self) -> bool {
        self.is_gated
    }

    pub(crate) fn set(&mut self, at: Instant, is_gated: bool) -> io::Result<()> {
        let word = self.origin.nanos(at) | if is_gated { GATED } else { 0 };
        self.memory.write_all_at(&word.to_le_bytes(), MAGIC.len() as u64)?;
        (self.at, self.is_gated) = (at, is_gated);
        Ok(())
    }
}

impl Fact {
    /// A handle always has one of its highest bits set.
    fn word(self) -> u64 {
        match self {
            Fact::Open(handle) => handle.0,
            Fact::Pages(Lease::None | Lease::Name) => 1,
            Fact::Pages(Lease::Read) => 2,
            Fact::Pages(Lease::Write) => 3,
            Fact::Size(size) => size.saturating_add(SIZE_0).min(HANDLE_MIN - 1),
        }
    }

    fn of(word: u64) -> Fact {
        match word {
            1 => Fact::Pages(Lease::None),
            2 => Fact::Pages(Lease::Read),
            3 => Fact::Pages(Lease::Write),
            SIZE_0..HANDLE_MIN => Fact::Size(word - SIZE_0),
            word => Fact::Open(Handle(word)),
        }
    }
}

impl OpenFiles {
    /// Reads the table in `memory`, or creates it if that is empty. `uptime` is the present time by a monotonic clock that all
    /// engines of the mount share.
    ///
    /// # Errors
    /// The memory cannot be read or written, or has another format.
    pub fn open(mut memory: File, uptime: Duration) -> io::Result<OpenFiles> {
        let origin = Origin(Instant::now(), uptime);
        let mut bytes = Vec::new();
        memory.rewind()?;
        memory.read_to_end(&mut bytes)?;
        if bytes.is_empty() {
            bytes = [MAGIC, [0; 8]].concat();
            memory.write_all_at(&bytes, 0)?;
        }
        let Some(expiry) = bytes.strip_prefix(&MAGIC).and_then(<[u8]>::first_chunk) else {
            return Err(io::Error::new(io::ErrorKind::InvalidData, "unsupported format version"));
        };
        let word = u64::from_le_bytes(*expiry);
        let at = origin.instant(word & !GATED);
        let expiry = Some(Expiry { memory: memory.try_clone()?, origin, at, is_gated: word & GATED != 0 });
        let (free, found, callers) = Default::default();
        let mut table = OpenFiles { memory, free, count: 1, found, callers, origin, expiry };
        for record in bytes.as_chunks::<RECORD>().0.iter().skip(1) {
            let (slot, record) = (Slot(table.count), u128::from_le_bytes(*record));
            table.count += 1;
            match (record as u64, (record >> u64::BITS) as u64) {
                (0, 0) => table.free.push(slot),
                (0, word @ WOKEN..) => {
                    table.callers.push((Caller::LifetimeEnds(origin.instant(word & !WOKEN)), slot));
                }
                (0, word) => table.callers.push((Caller::Thread(word as u32), slot)),
                (id, word) => table.found.push((slot, NodeId(Ino(id)), Fact::of(word))),
            }
        }
        Ok(table)
    }

    /// The records that an earlier engine left. The second call returns nothing.
    pub(crate) fn take_found(&mut self) -> Vec<(Slot, NodeId, Fact)> {
        std::mem::take(&mut self.found)
    }

    /// The node IDs of which the kernel may have pages, according to those records.
    pub(crate) fn files_with_pages(&self) -> Vec<NodeId> {
        self.found.iter().filter(|(.., fact)| matches!(fact, Fact::Pages(_))).map(|(_, id, _)| *id).collect()
    }

    /// The open files among these, according to those records.
    pub(crate) fn handles_of(&self, inos: &[Ino]) -> Vec<(Ino, Handle)> {
        let open = self.found.iter().filter_map(|(_, id, fact)| match fact {
            Fact::Open(handle) => Some((id.ino(), *handle)),
            _ => None,
        });
        open.filter(|(ino, _)| inos.contains(ino)).collect()
    }

    /// Removes the records of those pages.
    pub(crate) fn forget_pages(&mut self) {
        let pages: Vec<_> = self.found.extract_if(.., |(.., fact)| matches!(fact, Fact::Pages(_))).collect();
        pages.into_iter().for_each(|(slot, ..)| self.remove(slot));
    }

    /// The threads that an earlier engine has recorded. The second call returns nothing.
    pub(crate) fn take_callers(&mut self) -> Vec<(Caller, Slot)> {
        std::mem::take(&mut self.callers)
    }

    /// The header's expiry. The second call returns nothing.
    pub(crate) fn take_expiry(&mut self) -> Option<Expiry> {
        self.expiry.take()
    }

    /// Adds a record. `ENOMEM` if the table cannot grow.
    pub(crate) fn add(&mut self, id: NodeId, fact: Fact) -> Result<Slot, Errno> {
        self.add_record(id.0.0, fact.word())
    }

    /// Replaces a record.
    pub(crate) fn replace(&self, slot: Slot, id: NodeId, fact: Fact) {
        if let Err(error) = self.write(slot, id.0.0, fact.word()) {
            tracing::error!(%error, "cannot update the record of an open file");
        }
    }

    /// Adds the record of a thread.
    pub(crate) fn add_caller(&mut self, tid: u32) -> Result<Slot, Errno> {
        self.add_record(0, tid.into())
    }

    /// Replaces the record of a thread that has woken with the end of its lifetime.
    pub(crate) fn settle_caller(&self, slot: Slot, end: Instant) {
        if let Err(error) = self.write(slot, 0, WOKEN | self.origin.nanos(end)) {
            tracing::error!(%error, "cannot update the record of a caller");
        }
    }

    fn add_record(&mut self, id: u64, word: u64) -> Result<Slot, Errno> {
        let slot = self.free.pop().unwrap_or(Slot(self.count));
        self.write(slot, id, word).map_err(|error| {
            tracing::error!(%error, "cannot record an open file");
            Errno::ENOMEM
        })?;
        self.count = self.count.max(slot.0 + 1);
        Ok(slot)
    }

    pub(crate) fn remove(&mut self, slot: Slot) {
        match self.write(slot, 0, 0) {
            Ok(()) => self.free.push(slot),
            Err(error) => tracing::error!(%error, "cannot remove the record of an open file"),
        }
    }

    fn write(&self, slot: Slot, id: u64, word: u64) -> io::Result<()> {
        let record = u128::from(id) | u128::from(word) << u64::BITS;
        self.memory.write_all_at(&record.to_le_bytes(), slot.0 * RECORD as u64)
    }
}

#[cfg(test)]
mod tests {
    use std::io::{Read, Seek, Write};

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn the_next_engine_finds_the_records_in_this_format() {
        let mut memory = tempfile::tempfile().expect("a file");
        let open = |memory: &File, nanos| {
            OpenFiles::open(memory.try_clone().expect("a descriptor"), Duration::from_nanos(nanos))
        };
        let (id, handle) = (NodeId(Ino(7)), Fact::Open(Handle(3 << 60 | 9)));
        let mut table = open(&memory, 100).expect("a new table");
        let mut expiry = table.take_expiry().expect("the header");
        assert_eq!(expiry.at(), Instant::now());
        expiry.set(Instant::now() + Duration::from_nanos(50), true).expect("room");
        let closed = table.add(id, handle).expect("room");
        let kept =
            [handle, Fact::Pages(Lease::Write)].map(|fact| (table.add(id, fact).expect("room"), id, fact));
        let caller = table.add_caller(5).expect("room");
        table.remove(closed);

        let mut bytes = Vec::new();
        memory.rewind().and_then(|()| memory.read_to_end(&mut bytes)).expect("its bytes");
        let words = [1 << 63 | 150, 0, 0, 7, 3 << 60 | 9, 7, 3, 0, 5].map(u64::to_le_bytes);
        assert_eq!(bytes, [&b"HFOPENS\x01"[..], words.as_flattened()].concat());
        let mut next = open(&memory, 120).expect("the table");
        assert_eq!(
            next.take_expiry().map(|expiry| (expiry.at(), expiry.is_gated())),
            Some((Instant::now() + Duration::from_nanos(30), true))
        );
        assert_eq!(next.take_found(), kept);
        assert_eq!(next.take_callers(), [(Caller::Thread(5), caller)]);
        next.settle_caller(caller, Instant::now() + Duration::from_nanos(40));
        let settled = Caller::LifetimeEnds(Instant::now() + Duration::from_nanos(10));
        assert_eq!(open(&memory, 150).expect("the table").take_callers(), [(settled, caller)]);
        assert_eq!(next.add(id, handle), Ok(closed), "a free record is used again");

        next.replace(closed, id, Fact::Size(5));
        assert_eq!(Fact::Size(5).word(), 9);
        assert_eq!(open(&memory, 120).expect("the table").take_found()[0], (closed, id, Fact::Size(5)));

        memory.rewind().and_then(|()| memory.write_all(b"HFOPENS\x02")).expect("another version");
        assert!(open(&memory, 120).is_err());
    }
}
