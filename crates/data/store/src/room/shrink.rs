//! Returns free blocks to a filesystem that other programs have filled.
//!
//! Blocks are free only once their fragment's removal is durable, so a hole is as safe as their reuse. They are held back
//! before they are punched, and can be preallocated again only afterwards.
//!
//! Clients accept writes against the free space that they last heard of, which may have been returned since. For a while,
//! puts may therefore take that much back, even from the share of other programs.

use std::time::Duration;

use device::IoError;
use types::BLOCK;

use super::{HOLE_MIN, STEP_MIN};
use crate::shared::Shared;

/// How long returned blocks can be taken back. Clients store accepted writes within seconds, unless they are cut off.
const OWED_FOR: Duration = Duration::from_secs(3600);

/// This fraction (1/n) of a step stays free, so that deletions always make room for small writes.
const CUSHION_PART: u64 = 4;

/// The blocks that were returned lately.
#[derive(Debug, Default)]
pub(super) struct Returned {
    blocks: u64,
    until: Duration,
}

impl Shared {
    /// See [`crate::FragmentStore::shortfall`].
    pub(crate) fn shortfall(&self) -> u64 {
        self.free_above_share().min(0).unsigned_abs()
    }

    /// Returns up to one step to the filesystem, if that has less than its share free. The result is in bytes.
    pub(crate) async fn shrink(&self) -> Result<u64, IoError> {
        self.check()?;
        self.check_writable()?;
        let _one = self.room.growing.lock().await;
        let lacking = self.shortfall() / BLOCK;
        let unneeded = self.alloc.free().saturating_sub(self.room.step / CUSHION_PART);
        let (wanted, mut returned) = (lacking.min(unneeded).min(self.room.step), 0);
        for (mut rest, holes) in self.alloc.parts().into_iter().zip(&self.room.holes) {
            while wanted - returned >= HOLE_MIN {
                let Some(free) = self.alloc.next_free(rest.clone()) else { break };
                let blocks = (free.end - free.start).min(wanted - returned);
                let run = free.end - blocks..free.end;
                rest.start = free.end;
                if blocks < HOLE_MIN || !self.alloc.hold_back(&run) {
                    continue;
                }
                // If this future is dropped here, the blocks stay unavailable until the next open.
                let punched = self.dev.punch(self.bytes_of(&run)).await;
                if punched == Ok(false) {
                    self.alloc.let_go(&run);
                    return Ok(returned * BLOCK);
                }
                // After an error, any part of it may be a hole.
                holes.lock().insert(run.start, run.end);
                self.owe(blocks);
                returned += blocks;
                punched?;
            }
        }
        Ok(returned * BLOCK)
    }

    /// Preallocates some of the blocks that were returned lately. Returns whether it did.
    pub(crate) async fn take_back(&self) -> bool {
        let _one = self.room.growing.lock().await;
        self.owed() > 0 && self.grow_any(STEP_MIN).await > 0
    }

    /// Lets puts take back this many more blocks.
    pub(crate) fn owe(&self, blocks: u64) {
        let owed = Returned { blocks: self.owed() + blocks, until: self.clock.elapsed() + OWED_FOR };
        *self.room.returned.lock() = owed;
    }

    /// Any growth counts, so that puts never take the file beyond its former size.
    pub(super) fn repay(&self, blocks: u64) {
        let mut returned = self.room.returned.lock();
        returned.blocks = returned.blocks.saturating_sub(blocks);
    }

    pub(crate) fn owed(&self) -> u64 {
        let returned = self.room.returned.lock();
        if self.clock.elapsed() < returned.until { returned.blocks } else { 0 }
    }
}
