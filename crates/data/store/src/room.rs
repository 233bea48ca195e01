//! Preallocation for a growing disk: a sparse file that has its full length but only some of its blocks.
//!
//! A write to a hole can fail with `ENOSPC`, and a failed write poisons the disk. The store therefore writes
//! only to preallocated ranges:
//!
//! - The superblocks and the journal are preallocated when the disk is formatted.
//! - The areas for large and for small fragments grow separately, in steps, whenever less than half a step is
//!   free. The allocator holds back their remaining blocks.
//! - Before each step, both checkpoint areas grow in proportion, so that the index always fits.
//!
//! If the filesystem cannot provide a whole step, the step is halved, down to 2 MiB. Below that, puts fail
//! with `NoSpace` and the disk stays healthy.
//!
//! A disk can also be told to keep a share of its filesystem free. It does not grow into that share, and [`shrink`]
//! returns free blocks when other programs have used it.
//!
//! The preallocated ranges are not recorded on the disk. Each open queries the filesystem, because a copy of
//! the file may have different holes. Block devices and fully preallocated files have no holes, so none of
//! this affects them.

mod shrink;

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::atomic::{AtomicU64, Ordering};

use device::{BlockDev, IoError};
use parking_lot::Mutex;
use types::{BLOCK, Errno};

use crate::disk::OpenOptions;
use crate::fragments::Space;
use crate::layout::{ENDS, Layout, Region};
use crate::shared::Shared;

/// The smallest preallocation step, in blocks. It fits the largest fragment plus the allocator's reserve.
const STEP_MIN: u64 = (2 << 20) / BLOCK;

/// The shortest run of blocks that is worth a hole.
const HOLE_MIN: u64 = 64;

/// The minimum preallocated size of a checkpoint area, in bytes.
const CHECKPOINT_MIN: u64 = 4 << 20;

/// The area for small fragments grows in steps that are smaller by this factor.
const SMALL_STEP: u64 = 4;

/// The file stops this far above the share that it keeps free, so that small writes of others do not cross that.
const MARGIN_PER_MILLE: u16 = 5;

/// Tracks how much of a disk file is preallocated.
#[derive(Debug, Default)]
pub(crate) struct Room {
    /// The size of a preallocation step, in blocks.
    step: u64,
    /// The share of the filesystem that is left to other programs.
    keep_free_percent: u8,
    /// The start and the end of each run of held-back blocks, for the large-fragment and the small-fragment area.
    holes: [Mutex<BTreeMap<u64, u64>>; 2],
    returned: Mutex<shrink::Returned>,
    /// The preallocated bytes of each checkpoint area.
    index: AtomicU64,
    /// Serializes growing and shrinking.
    growing: tokio::sync::Mutex<()>,
}

impl Room {
    /// Until the file is examined, everything counts as preallocated.
    pub(crate) fn new(options: &OpenOptions, layout: &Layout) -> Room {
        let OpenOptions { step_bytes, keep_free_percent, .. } = *options;
        let index = AtomicU64::new(layout.checkpoints[0].len);
        Room { step: (step_bytes / BLOCK).max(STEP_MIN), keep_free_percent, index, ..Room::default() }
    }
}

/// Preallocates the superblock areas and the journal. Fails with `ENOSPC` if the filesystem is full.
pub(crate) async fn reserve_fixed(dev: &dyn BlockDev, layout: &Layout) -> Result<(), IoError> {
    let end = layout.data.end();
    for part in [0..layout.journal.end(), end..end + ENDS] {
        let (at, len) = (part.start, part.end - part.start);
        if !has_room(dev, part).await? {
            return Err(IoError::Failed { op: "reserve", at, len, errno: Errno::ENOSPC });
        }
    }
    Ok(())
}

/// Preallocates a byte range if necessary, and returns whether it is now fully preallocated.
pub(crate) async fn has_room(dev: &dyn BlockDev, part: Range<u64>) -> Result<bool, IoError> {
    Ok(dev.reserved_end(part.clone())? == part.end || dev.reserve(part).await?)
}

impl Shared {
    /// Finds the preallocated ranges of the disk file, and keeps the other blocks out of allocation. Call it
    /// before the first put.
    pub(crate) async fn look_for_room(&self) -> Result<(), IoError> {
        let mut taken = Vec::new();
        for (part, holes) in self.alloc.parts().iter().zip(&self.room.holes) {
            let mut at = part.start;
            for run in self.hold_back_holes(part)? {
                holes.lock().insert(run.start, run.end);
                taken.push(at..run.start);
                at = run.end;
            }
            taken.push(at..part.end);
        }
        // Ranges in use lack preallocation only if the file is a sparse copy. Try to preallocate them, and
        // serve the disk even if that fails.
        let fixed = reserve_fixed(&*self.dev, &self.layout).await;
        let mut is_whole = fixed.is_ok() && self.make_room_for_index(self.alloc.held()).await?;
        for part in taken.iter().filter(|part| !part.is_empty()) {
            is_whole &= has_room(&*self.dev, self.bytes_of(part)).await?;
        }
        if !is_whole {
            tracing::warn!(disk = %self.disk, "the disk file is sparse and its filesystem is full; writes may fail");
        }
        self.grow_ahead().await;
        Ok(())
    }

    /// Holds back the free blocks in the holes of an area, and returns their runs in order.
    fn hold_back_holes(&self, part: &Range<u64>) -> Result<Vec<Range<u64>>, IoError> {
        let (mut held, mut at, base) = (Vec::new(), part.start, self.layout.data.at);
        while at < part.end {
            let rest = self.bytes_of(&(at..part.end));
            let hole = self.dev.reserved_end(rest.clone())?;
            if hole == rest.end {
                break;
            }
            at = (hole - base) / BLOCK;
            let end = (self.dev.hole_end(hole..rest.end)? - base).div_ceil(BLOCK).max(at + 1);
            while let Some(run) = self.alloc.next_free(at..end) {
                at = run.end;
                if (run.end - run.start >= HOLE_MIN || run.end == part.end) && self.alloc.hold_back(&run) {
                    held.push(run);
                }
            }
            at = end;
        }
        Ok(held)
    }

    /// Preallocates another step for each fragment area that has less than half a step free.
    pub(crate) async fn grow_ahead(&self) {
        for (which, part) in self.alloc.parts().iter().enumerate() {
            let is_due = || {
                !self.room.holes[which].lock().is_empty()
                    && self.alloc.free_in(part) < self.step_of(which) / 2
            };
            if is_due() {
                let _one = self.room.growing.lock().await;
                if is_due() {
                    self.grow_part(which, self.spare_blocks()).await;
                }
            }
        }
    }

    /// Preallocates another step, unless the disk has grown since the caller saw `held` unavailable blocks.
    /// Returns `false` if the disk cannot grow.
    pub(crate) async fn grow(&self, held: u64) -> bool {
        if held == 0 && self.alloc.held() == 0 {
            return false;
        }
        let _one = self.room.growing.lock().await;
        if self.alloc.held() < held {
            return true;
        }
        self.grow_any(self.spare_blocks()).await > 0
    }

    /// As [`Shared::grow_part`], for the first area that can grow.
    async fn grow_any(&self, most: u64) -> u64 {
        match self.grow_part(0, most).await {
            0 => self.grow_part(1, most).await,
            grown => grown,
        }
    }

    /// How many blocks the file may take from its filesystem now.
    fn spare_blocks(&self) -> u64 {
        self.dev.unreserved().min(self.free_above_share().max(0).unsigned_abs()) / BLOCK
    }

    fn free_above_share(&self) -> i64 {
        match self.room.keep_free_percent {
            0 => i64::MAX,
            percent => self.dev.free_above(u16::from(percent) * 10 + MARGIN_PER_MILLE),
        }
    }

    /// Whether the disk needs to grow, but must leave the space to other programs.
    pub(crate) fn is_cramped(&self) -> bool {
        self.alloc.held() > 0
            && self.alloc.free() < self.room.step / 2
            && self.free_above_share() < (STEP_MIN * BLOCK) as i64
    }

    /// How full the disk is if it grows as far as it may now.
    pub(crate) fn grown_space(&self) -> Space {
        let more = self.growth();
        let in_flight = self.in_flight().len();
        let area = self.index_bytes(self.alloc.held().saturating_sub(more)).max(self.index_room_bytes());
        let entries = self.index_left(in_flight, area);
        let Space { total, free } = self.space_of(self.alloc.free_with(more) * BLOCK, entries);
        // What is left to other programs is not used space. An empty disk would otherwise count as nearly full, and get
        // no data that could make them clean up.
        let ceded = match self.room.keep_free_percent {
            0 => 0,
            _ => self.alloc.free_with(u64::MAX).saturating_sub(self.alloc.free_with(more)) * BLOCK,
        };
        Space { total: total.saturating_sub(ceded).max(free), free }
    }

    /// Blocks that fragments may take if the disk grows as far as it may now.
    pub(crate) fn free_when_grown(&self) -> u64 {
        self.alloc.free_with(self.growth())
    }

    /// Returns how many more blocks the filesystem could preallocate now.
    fn growth(&self) -> u64 {
        let held = self.alloc.held();
        if held == 0 {
            return 0;
        }
        // Each data block also needs its share of both checkpoint areas.
        let index = (2 * self.layout.checkpoints[0].len).div_ceil(self.alloc.blocks());
        held.min(self.spare_blocks() * BLOCK / (BLOCK + index))
    }

    /// Returns the preallocated bytes of each checkpoint area.
    pub(crate) fn index_room_bytes(&self) -> u64 {
        self.room.index.load(Ordering::Acquire)
    }

    /// Preallocates one step of at most `most` blocks for a fragment area, or a smaller one if the filesystem is nearly
    /// full. Returns the number of new blocks. The caller must hold the `growing` lock.
    async fn grow_part(&self, which: usize, most: u64) -> u64 {
        let holes = &self.room.holes[which];
        let (mut step, mut grown) = (self.step_of(which).min(most), 0);
        while grown < step {
            let Some(hole) = holes.lock().first_key_value().map(|(start, end)| *start..*end) else { break };
            let blocks = (step - grown).min(hole.end - hole.start);
            let run = hole.start..hole.start + blocks;
            if blocks < STEP_MIN && run != hole {
                break;
            }
            let reserving = async {
                let has_index = self.make_room_for_index(self.alloc.held() - blocks).await?;
                Ok::<bool, IoError>(has_index && has_room(&*self.dev, self.bytes_of(&run)).await?)
            };
            match reserving.await {
                Ok(true) => {
                    holes.lock().remove(&hole.start);
                    holes.lock().extend((run != hole).then_some((run.end, hole.end)));
                    self.alloc.let_go(&run);
                    self.repay(blocks);
                    grown += blocks;
                }
                Ok(false) if blocks > STEP_MIN => step = (blocks / 2).max(STEP_MIN),
                Ok(false) => break,
                Err(error) => {
                    tracing::warn!(disk = %self.disk, %error, "cannot grow the disk file");
                    break;
                }
            }
        }
        grown
    }

    /// Preallocates enough of both checkpoint areas for the index of a disk that still has `held` unavailable
    /// blocks.
    async fn make_room_for_index(&self, held: u64) -> Result<bool, IoError> {
        let (bytes, mut room) = (self.index_bytes(held), u64::MAX);
        for Region { at, len } in self.layout.checkpoints {
            if !has_room(&*self.dev, at..at + bytes).await? {
                return Ok(false);
            }
            // The areas do not shrink with the disk.
            room = room.min((self.dev.reserved_end(at..at + len)? - at) / BLOCK * BLOCK);
        }
        self.room.index.store(room.max(bytes), Ordering::Release);
        Ok(true)
    }

    /// Returns how many bytes of a checkpoint area the index may use while `held` blocks are unavailable. The
    /// result is proportional to the available blocks.
    fn index_bytes(&self, held: u64) -> u64 {
        let (len, blocks) = (self.layout.checkpoints[0].len, self.alloc.blocks());
        let part = (u128::from(len) * u128::from(blocks - held)).div_ceil(u128::from(blocks)) as u64;
        part.next_multiple_of(BLOCK).max(CHECKPOINT_MIN).min(len)
    }

    fn step_of(&self, which: usize) -> u64 {
        if which == 0 { self.room.step } else { (self.room.step / SMALL_STEP).max(STEP_MIN) }
    }

    fn bytes_of(&self, run: &Range<u64>) -> Range<u64> {
        let at = self.layout.data.at;
        at + run.start * BLOCK..at + run.end * BLOCK
    }
}
