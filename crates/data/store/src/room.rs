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
//! The preallocated ranges are not recorded on the disk. Each open queries the filesystem, because a copy of
//! the file may have different holes. Block devices and fully preallocated files have no holes, so none of
//! this affects them.

use std::ops::Range;
use std::sync::atomic::{AtomicU64, Ordering};

use device::{BlockDev, IoError};
use types::{BLOCK, Errno};

use crate::fragments::Space;
use crate::layout::{ENDS, Layout, Region};
use crate::shared::Shared;

/// The smallest preallocation step, in blocks. It fits the largest fragment plus the allocator's reserve.
const STEP_MIN: u64 = (2 << 20) / BLOCK;

/// The minimum preallocated size of a checkpoint area, in bytes.
const CHECKPOINT_MIN: u64 = 4 << 20;

/// The area for small fragments grows in steps that are smaller by this factor.
const SMALL_STEP: u64 = 4;

/// Tracks how much of a disk file is preallocated.
#[derive(Debug, Default)]
pub(crate) struct Room {
    /// The size of a preallocation step, in blocks.
    step: u64,
    /// The first block that is not preallocated, for the large-fragment and the small-fragment area.
    marks: [AtomicU64; 2],
    /// The preallocated bytes of each checkpoint area.
    index: AtomicU64,
    /// Serializes preallocation steps.
    growing: tokio::sync::Mutex<()>,
}

impl Room {
    /// Creates the state for steps of `step_bytes`. Until the file is examined, everything counts as
    /// preallocated.
    pub(crate) fn new(step_bytes: u64, layout: &Layout) -> Room {
        let index = AtomicU64::new(layout.checkpoints[0].len);
        Room { step: (step_bytes / BLOCK).max(STEP_MIN), index, ..Room::default() }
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
async fn has_room(dev: &dyn BlockDev, part: Range<u64>) -> Result<bool, IoError> {
    Ok(dev.reserved_end(part.clone())? == part.end || dev.reserve(part).await?)
}

impl Shared {
    /// Finds the preallocated ranges of the disk file, and keeps the other blocks out of allocation. Call it
    /// before the first put.
    pub(crate) async fn look_for_room(&self) -> Result<(), IoError> {
        let parts = self.alloc.parts();
        // Find the allocated ranges first, because held-back blocks look allocated in the bitmap.
        let taken = parts.each_ref().map(|part| part.start..self.alloc.taken_end(part));
        for ((part, mark), taken) in parts.iter().zip(&self.room.marks).zip(&taken) {
            let reserved =
                self.dev.reserved_end(self.bytes_of(part))?.saturating_sub(self.layout.data.at) / BLOCK;
            let from = reserved.clamp(taken.end, part.end);
            if from < part.end {
                self.alloc.hold_back(&(from..part.end));
            }
            mark.store(from, Ordering::Release);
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

    /// Preallocates another step for each fragment area that has less than half a step free.
    pub(crate) async fn grow_ahead(&self) {
        for (which, part) in self.alloc.parts().iter().enumerate() {
            let is_due = || {
                self.room.marks[which].load(Ordering::Acquire) < part.end
                    && self.alloc.free_in(part) < self.step_of(which) / 2
            };
            if is_due() {
                let _one = self.room.growing.lock().await;
                if is_due() {
                    self.grow_part(which, part).await;
                }
            }
        }
    }

    /// Preallocates another step, unless the disk has grown since the caller saw `held` unavailable blocks.
    /// Returns `false` if the disk cannot grow.
    pub(crate) async fn grow(&self, held: u64) -> bool {
        if held == 0 {
            return false;
        }
        let _one = self.room.growing.lock().await;
        if self.alloc.held() < held {
            return true;
        }
        for (which, part) in self.alloc.parts().iter().enumerate() {
            if self.grow_part(which, part).await {
                return true;
            }
        }
        false
    }

    /// How full the disk is if it grows as far as it may now.
    pub(crate) fn grown_space(&self) -> Space {
        let more = self.growth();
        let in_flight = self.in_flight().len();
        let entries = self.index_left(in_flight, self.index_bytes(self.alloc.held().saturating_sub(more)));
        self.space_of(self.alloc.free_with(more) * BLOCK, entries)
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
        held.min(self.dev.unreserved() / (BLOCK + index))
    }

    /// Returns the preallocated bytes of each checkpoint area.
    pub(crate) fn index_room_bytes(&self) -> u64 {
        self.room.index.load(Ordering::Acquire)
    }

    /// Preallocates one step for a fragment area, or a smaller one if the filesystem is nearly full. The
    /// caller must hold the `growing` lock.
    async fn grow_part(&self, which: usize, part: &Range<u64>) -> bool {
        let mark = &self.room.marks[which];
        let from = mark.load(Ordering::Acquire);
        let mut step = self.step_of(which).min(part.end - from);
        // Try only while the filesystem reports enough free space for the smallest step.
        while step > 0 && step.min(STEP_MIN) * BLOCK <= self.dev.unreserved() {
            let run = from..from + step;
            let grown = async {
                let has_index = self.make_room_for_index(self.alloc.held() - step).await?;
                Ok::<bool, IoError>(has_index && has_room(&*self.dev, self.bytes_of(&run)).await?)
            };
            match grown.await {
                Ok(true) => {
                    mark.store(run.end, Ordering::Release);
                    self.alloc.let_go(&run);
                    return true;
                }
                Ok(false) if step > STEP_MIN => step = (step / 2).max(STEP_MIN),
                Ok(false) => break,
                Err(error) => {
                    tracing::warn!(disk = %self.disk, %error, "cannot grow the disk file");
                    break;
                }
            }
        }
        false
    }

    /// Preallocates enough of both checkpoint areas for the index of a disk that still has `held` unavailable
    /// blocks.
    async fn make_room_for_index(&self, held: u64) -> Result<bool, IoError> {
        let bytes = self.index_bytes(held);
        for Region { at, .. } in self.layout.checkpoints {
            if !has_room(&*self.dev, at..at + bytes).await? {
                return Ok(false);
            }
        }
        self.room.index.store(bytes, Ordering::Release);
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
