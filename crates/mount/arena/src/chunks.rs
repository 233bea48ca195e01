//! Which chunks are in use, and where the next record goes.

use budget::Share;

use crate::layout::{Geometry, PAGE};

/// The most free chunks that keep their pages.
const SPARES: usize = 16;

/// The chunks of an arena. Records are laid behind one another in the open chunk; another one is free again when no
/// record in it is live. The open one is kept: the next record goes there, and giving pages back to take them anew costs
/// more than the record.
#[derive(Debug)]
pub(crate) struct Chunks {
    geometry: Geometry,
    /// Bytes laid into each chunk; 0 for a free one.
    tails: Vec<u64>,
    /// Live records in each chunk.
    live: Vec<u32>,
    /// How far each chunk was filled before it was reused.
    stale: Vec<u64>,
    /// Free chunks without pages.
    free: Vec<u32>,
    /// Free chunks that have kept their pages. Their first state is zero.
    spares: Vec<u32>,
    open: Option<u32>,
    /// Pages behind all tails, in bytes.
    used: u64,
    /// Pages of all chunks, in bytes.
    held: u64,
    /// `held` bytes of the budget of all arenas.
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

    /// Bytes of pages that records take, freed ones in chunks with live ones included.
    pub(crate) fn used(&self) -> u64 {
        self.used
    }

    /// The most bytes of pages that records may take now.
    pub(crate) fn room(&self) -> u64 {
        self.geometry.capacity.min(self.share.room())
    }

    /// The pages count for another budget from now on, whether it has room for them or not.
    pub(crate) fn share(&mut self, mut share: Share) {
        share.hold(self.held);
        self.share = share;
    }

    /// Where a record of `size` bytes can be written, if there is room. No place is taken until [`Chunks::laid`].
    pub(crate) fn place(&mut self, size: u64) -> Option<u64> {
        let fits = |chunk: &u32| self.tails[*chunk as usize] + size <= self.geometry.stride();
        let chunk = self.open.filter(fits).or_else(|| self.spares.last().or(self.free.last()).copied())?;
        let tail = self.tails[chunk as usize];
        let held = self.held + pages(tail + size).saturating_sub(self.resident(chunk));
        // Spare pages are not for an arena that is over its share, or it would never shrink.
        let has_room = held <= self.geometry.capacity
            && self.share.try_hold(held)
            && (self.open == Some(chunk) || self.spares.is_empty() || held <= self.room());
        has_room.then(|| self.geometry.chunk_at(chunk) + tail)
    }

    /// A live record of `size` bytes was written where [`Chunks::place`] said.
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

    /// Something of at most `size` bytes may have been written where [`Chunks::place`] said: nothing is laid behind
    /// it, because a walk over the chunk would meet it.
    pub(crate) fn spoilt(&mut self, at: u64, size: u64) -> Option<u32> {
        self.laid(at, size);
        self.open = None;
        self.drop_record(at)
    }

    /// A chunk is found in use, with records in its first `tail` bytes. Nothing more is laid into it.
    pub(crate) fn found(&mut self, chunk: u32, tail: u64, live: u32) {
        self.free.retain(|free| *free != chunk);
        self.extend(chunk, tail);
        self.live[chunk as usize] = live;
    }

    /// A record is live no more. Answers its chunk if nothing is left there and nothing more will be laid there: it must
    /// be punched, then [`Chunks::punched`].
    pub(crate) fn drop_record(&mut self, at: u64) -> Option<u32> {
        let chunk = self.geometry.chunk_of(at);
        self.live[chunk as usize] -= 1;
        (!self.is_kept(at)).then_some(chunk)
    }

    /// Whether a place is in a chunk that keeps its memory.
    pub(crate) fn is_kept(&self, at: u64) -> bool {
        let chunk = self.geometry.chunk_of(at);
        self.live[chunk as usize] > 0 || self.open == Some(chunk)
    }

    /// Whether a place is in the open chunk.
    pub(crate) fn is_open(&self, at: u64) -> bool {
        self.open == Some(self.geometry.chunk_of(at))
    }

    /// Closes the open chunk if no live record is in it: it must be punched, then [`Chunks::punched`].
    pub(crate) fn retire(&mut self) -> Option<u32> {
        self.open.take_if(|open| self.live[*open as usize] == 0)
    }

    /// How many stale bytes follow the `len` bytes at `at` in their chunk.
    pub(crate) fn stale_bytes_behind(&self, at: u64, len: u64) -> u64 {
        let chunk = self.geometry.chunk_of(at);
        (self.geometry.chunk_at(chunk) + self.stale[chunk as usize]).saturating_sub(at + len)
    }

    /// Whether another free chunk should keep its pages.
    pub(crate) fn wants_spare(&self) -> bool {
        self.spares.len() < SPARES && !self.holds_too_much()
    }

    /// Whether the chunks have more pages than other arenas leave them.
    pub(crate) fn holds_too_much(&self) -> bool {
        self.held > self.room()
    }

    /// A chunk is free and keeps its pages.
    pub(crate) fn spared(&mut self, chunk: u32) {
        let tail = std::mem::take(&mut self.tails[chunk as usize]);
        self.used -= pages(tail);
        self.stale[chunk as usize] = self.stale[chunk as usize].max(tail);
        self.spares.push(chunk);
    }

    /// Takes a spare chunk: it must be punched, then [`Chunks::punched`].
    pub(crate) fn take_spare(&mut self) -> Option<u32> {
        self.spares.pop()
    }

    /// A chunk reads as zeros again.
    pub(crate) fn punched(&mut self, chunk: u32) {
        self.held -= self.resident(chunk);
        self.used -= pages(std::mem::take(&mut self.tails[chunk as usize]));
        self.stale[chunk as usize] = 0;
        self.share.hold(self.held);
        self.free.push(chunk);
    }

    /// Bytes of pages that a chunk has.
    fn resident(&self, chunk: u32) -> u64 {
        pages(self.tails[chunk as usize].max(self.stale[chunk as usize]))
    }

    fn extend(&mut self, chunk: u32, size: u64) {
        let (before, tail) = (self.resident(chunk), self.tails[chunk as usize]);
        self.tails[chunk as usize] += size;
        self.used += pages(tail + size) - pages(tail);
        self.held += self.resident(chunk) - before;
        self.share.hold(self.held);
    }
}

fn pages(bytes: u64) -> u64 {
    bytes.next_multiple_of(PAGE)
}
