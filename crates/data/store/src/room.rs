//! Room for a disk that grows by itself: a file with its full length, of which its filesystem has set only parts aside.
//!
//! Nothing is written where there is no room yet. Superblocks and journal get theirs when the disk is formatted. The rest comes in steps,
//! ahead of what is used: blocks for fragments, and before them as much of both checkpoint areas as an index of so many blocks may
//! take. What has room is asked of the filesystem at each open, so nothing on the disk says it, and a copy of the file may have
//! more holes or fewer. On all other disks everything has room.

use std::ops::Range;
use std::sync::atomic::{AtomicU64, Ordering};

use device::{BlockDev, IoError};
use types::{BLOCK, Errno};

use crate::fragments::Space;
use crate::layout::{ENDS, Layout, Region};
use crate::shared::Shared;

/// The smallest step, in blocks: the largest fragment fits, and what always stays free.
const STEP_MIN: u64 = (2 << 20) / BLOCK;

/// Room for an index of few fragments, in bytes of a checkpoint area.
const CHECKPOINT_MIN: u64 = 4 << 20;

/// The steps of small fragments are this part of the others.
const SMALL_STEP: u64 = 4;

/// What of a disk has room.
#[derive(Debug, Default)]
pub(crate) struct Room {
    /// Blocks of a step.
    step: u64,
    /// Of each part of the data region: the block from which on it has none.
    marks: [AtomicU64; 2],
    /// Bytes of each checkpoint area.
    index: AtomicU64,
    /// One step at a time.
    growing: tokio::sync::Mutex<()>,
}

impl Room {
    /// For steps of so many bytes; everything has room, as far as is known.
    pub(crate) fn new(step_bytes: u64, layout: &Layout) -> Room {
        let index = AtomicU64::new(layout.checkpoints[0].len);
        Room { step: (step_bytes / BLOCK).max(STEP_MIN), index, ..Room::default() }
    }
}

/// Reserves what is written before anything grows. Fails with `ENOSPC` if there is no room.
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

/// Whether a part has room, or gets it.
async fn has_room(dev: &dyn BlockDev, part: Range<u64>) -> Result<bool, IoError> {
    Ok(dev.reserved_end(part.clone())? == part.end || dev.reserve(part).await?)
}

impl Shared {
    /// Finds out what has room, and holds back the blocks that have none. Before anything is put.
    pub(crate) async fn look_for_room(&self) -> Result<(), IoError> {
        let parts = self.alloc.parts();
        // Before anything is held back, which looks as if it were taken.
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
        // Only a copy whose holes are not those of the original has less than it needs. It is served, as far as that goes.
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

    /// Takes the next steps while there is less than half a step free for fragments of some kind.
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

    /// Takes another step, unless one was taken since `held` blocks were held back; `false` if no room is to be had.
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

    /// So many of the blocks that are held back may find room now.
    fn growth(&self) -> u64 {
        let held = self.alloc.held();
        if held == 0 {
            return 0;
        }
        // Each block of data needs its part of both checkpoint areas.
        let index = (2 * self.layout.checkpoints[0].len).div_ceil(self.alloc.blocks());
        held.min(self.dev.unreserved() / (BLOCK + index))
    }

    /// Bytes of each checkpoint area that have room.
    pub(crate) fn index_room_bytes(&self) -> u64 {
        self.room.index.load(Ordering::Acquire)
    }

    /// A step, or what is left of the room for one. The caller has the lock.
    async fn grow_part(&self, which: usize, part: &Range<u64>) -> bool {
        let mark = &self.room.marks[which];
        let from = mark.load(Ordering::Acquire);
        let mut step = self.step_of(which).min(part.end - from);
        // What is less than a step is asked for only where there may be so much.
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

    /// Has both checkpoint areas hold an index of the disk with `held` blocks held back.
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

    /// What an index may take of a checkpoint area while `held` blocks are held back: its part of the blocks.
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
