//! Allocates the arena's memory in chunks, and decides where the next record goes.
//!
//! Records are appended to one *open* chunk, and memory is reclaimed a whole chunk at a time. A chunk is in
//! one of four states:
//!
//! - **Open:** being filled. It is kept even without live records, because releasing and faulting in its
//!   pages again would cost more than writing a record.
//! - **Closed:** no longer filled, but still contains live records.
//! - **Spare:** free, but keeps its pages for reuse while writes keep arriving.
//! - **Free:** its pages have been released by punching a hole, so it reads as zeros.
//!
//! Recovery follows the records from the start of each chunk until it finds a state word of zero. A spare
//! chunk still contains old records, so its first state word is zeroed, and each record written to it is
//! followed by a zero state word. Nothing is appended after a failed write, because recovery could not get
//! past it.
//!
//! `used` counts the pages up to each chunk's fill level. `held` also counts the pages that reused and spare
//! chunks keep. It is never less than `used`, and is charged to the budget that all arenas share.

use budget::Share;

use crate::layout::{Geometry, PAGE};

/// The maximum number of free chunks that keep their pages for reuse.
const SPARES: usize = 16;

/// The allocation state of an arena's chunks. Records are appended to the open chunk, and any other chunk is
/// freed when it has no live records.
#[derive(Debug)]
pub(crate) struct Chunks {
    geometry: Geometry,
    /// The bytes written to each chunk, or 0 for a free chunk.
    tails: Vec<u64>,
    /// Live records in each chunk.
    live: Vec<u32>,
    /// How far each chunk was filled before it was reused.
    stale: Vec<u64>,
    /// Free chunks without pages.
    free: Vec<u32>,
    /// Free chunks that have kept their pages. Their first state word is zero, so recovery sees them as
    /// empty.
    spares: Vec<u32>,
    open: Option<u32>,
    /// The bytes of the pages up to each chunk's fill level.
    used: u64,
    /// The bytes of all resident pages, including those of spare chunks.
    held: u64,
    /// This arena's reservation of `held` bytes in the budget that all arenas share.
    share: Share,
}

impl Chunks {
    pub(crate) fn new(geometry: Geometry) -> Chunks {
        let count = geometry.chunks();
        Chunks {
            geometry,
            tails: vec![0; count as usize],
            live: vec![0; count as usize],
            stale: vec![0; count as usize],
            free: (0..count).rev().collect(),
            spares: Vec::new(),
            open: None,
            used: 0,
            held: 0,
            share: Share::default(),
        }
    }

    /// Returns the bytes of pages that records occupy, including freed records in chunks that still have live
    /// ones.
    pub(crate) fn used(&self) -> u64 {
        self.used
    }

    /// Returns the current limit on the bytes of pages that records may occupy.
    pub(crate) fn room(&self) -> u64 {
        self.geometry.capacity.min(self.share.room())
    }

    /// Moves this arena's pages to another memory budget, even if they exceed it.
    pub(crate) fn share(&mut self, mut share: Share) {
        share.hold(self.held);
        self.share = share;
    }

    /// Returns the offset at which a record of `size` bytes can be written, if there is space. The space is
    /// not allocated until [`Chunks::laid`].
    pub(crate) fn place(&mut self, size: u64) -> Option<u64> {
        let fits = |chunk: &u32| self.tails[*chunk as usize] + size <= self.geometry.stride();
        let chunk = self.open.filter(fits).or_else(|| self.spares.last().or(self.free.last()).copied())?;
        let tail = self.tails[chunk as usize];
        let held = self.held + pages(tail + size).saturating_sub(self.resident(chunk));
        // An arena over its share of the budget may not reuse spare chunks, or it would never shrink.
        let has_room = held <= self.geometry.capacity
            && self.share.try_hold(held)
            && (self.open == Some(chunk) || self.spares.is_empty() || held <= self.room());
        has_room.then(|| self.geometry.chunk_at(chunk) + tail)
    }

    /// Records that a live record of `size` bytes was written at the offset from [`Chunks::place`].
    pub(crate) fn laid(&mut self, at: u64, size: u64) {
        let chunk = self.geometry.chunk_of(at);
        if self.open != Some(chunk) {
            assert_eq!(
                self.spares.pop().or_else(|| self.free.pop()),
                Some(chunk),
                "a record was laid into a chunk that is neither open nor free"
            );
            self.open = Some(chunk);
        }
        self.extend(chunk, size);
        self.live[chunk as usize] += 1;
    }

    /// Records a failed write of up to `size` bytes at the offset from [`Chunks::place`]. The chunk is
    /// closed, because recovery could not get past the partial record. Returns the chunk if it can be freed.
    pub(crate) fn spoilt(&mut self, at: u64, size: u64) -> Option<u32> {
        self.laid(at, size);
        self.open = None;
        self.drop_record(at)
    }

    /// Registers a recovered chunk with records in its first `tail` bytes. Nothing more is appended to it.
    pub(crate) fn found(&mut self, chunk: u32, tail: u64, live: u32) {
        self.free.retain(|free| *free != chunk);
        self.extend(chunk, tail);
        self.live[chunk as usize] = live;
    }

    /// Records that a record was freed. Returns its chunk if that is now empty and closed. The caller must
    /// then release its pages and call [`Chunks::punched`].
    pub(crate) fn drop_record(&mut self, at: u64) -> Option<u32> {
        let chunk = self.geometry.chunk_of(at);
        self.live[chunk as usize] -= 1;
        (!self.is_kept(at)).then_some(chunk)
    }

    /// Returns whether the chunk that contains offset `at` is open or has live records.
    pub(crate) fn is_kept(&self, at: u64) -> bool {
        let chunk = self.geometry.chunk_of(at);
        self.live[chunk as usize] > 0 || self.open == Some(chunk)
    }

    /// Returns whether offset `at` is in the chunk that is being filled.
    pub(crate) fn is_open(&self, at: u64) -> bool {
        self.open == Some(self.geometry.chunk_of(at))
    }

    /// Closes and returns the open chunk if it has no live records. The caller must then release its pages
    /// and call [`Chunks::punched`].
    pub(crate) fn retire(&mut self) -> Option<u32> {
        self.open.take_if(|open| self.live[*open as usize] == 0)
    }

    /// Returns how many bytes left over from the chunk's earlier use follow the `len` bytes at `at`.
    pub(crate) fn stale_bytes_behind(&self, at: u64, len: u64) -> u64 {
        let chunk = self.geometry.chunk_of(at);
        (self.geometry.chunk_at(chunk) + self.stale[chunk as usize]).saturating_sub(at + len)
    }

    /// Whether another free chunk should keep its pages.
    pub(crate) fn wants_spare(&self) -> bool {
        self.spares.len() < SPARES && !self.holds_too_much()
    }

    /// Returns whether the arena holds more memory than its current share of the budget.
    pub(crate) fn holds_too_much(&self) -> bool {
        self.held > self.room()
    }

    /// Marks a chunk as free, keeping its pages for reuse.
    pub(crate) fn spared(&mut self, chunk: u32) {
        let tail = std::mem::take(&mut self.tails[chunk as usize]);
        self.used -= pages(tail);
        self.stale[chunk as usize] = self.stale[chunk as usize].max(tail);
        self.spares.push(chunk);
    }

    /// Removes a spare chunk. The caller must then release its pages and call [`Chunks::punched`].
    pub(crate) fn take_spare(&mut self) -> Option<u32> {
        self.spares.pop()
    }

    /// Marks a chunk as free after its pages were released, so that it reads as zeros.
    pub(crate) fn punched(&mut self, chunk: u32) {
        self.held -= self.resident(chunk);
        self.used -= pages(std::mem::take(&mut self.tails[chunk as usize]));
        self.stale[chunk as usize] = 0;
        self.share.hold(self.held);
        self.free.push(chunk);
    }

    /// Returns the bytes of a chunk's resident pages.
    fn resident(&self, chunk: u32) -> u64 {
        pages(self.tails[chunk as usize].max(self.stale[chunk as usize]))
    }

    fn extend(&mut self, chunk: u32, size: u64) {
        let (before, tail) = (self.resident(chunk), self.tails[chunk as usize]);
        self.tails[chunk as usize] += size;
        self.used += pages(tail + size) - pages(tail);
        self.held += self.resident(chunk) - before;
        debug_assert!(self.used <= self.held, "the pages of all records are resident");
        self.share.hold(self.held);
    }
}

fn pages(bytes: u64) -> u64 {
    bytes.next_multiple_of(PAGE)
}
