//! Pre-zeroes blocks before small puts use them.
//!
//! If a disk is a preallocated file, its filesystem journals the first write to each block, and the next
//! flush waits for that. This would nearly double the latency of a small put that is flushed alone. The
//! blocks that small puts will use next are therefore zeroed in the background. They cannot be allocated
//! meanwhile, so no data is overwritten. Blocks that were written before the disk was opened are skipped, if the
//! filesystem can tell. The same loop preallocates space for a growing disk file.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use device::{Durability, IoBuf, IoClass, IoError};
use types::{BLOCK, ByteOffset};

use crate::checkpointer::Beat;
use crate::shared::Shared;

/// The background task that pre-zeroes the blocks of an open disk.
pub(crate) struct Freshener<'a> {
    pub(crate) shared: &'a Arc<Shared>,
    pub(crate) beat: &'a Beat,
}

impl Freshener<'_> {
    /// Keeps preallocated and pre-zeroed blocks ahead of the allocator, until the driver stops.
    pub(crate) async fn run(&self) -> Result<(), IoError> {
        let is_due = self.shared.dev.geometry().first_writes_cost && !self.shared.read_only;
        while !self.beat.stop.load(Ordering::Acquire) {
            self.shared.grow_ahead().await;
            let filled = if is_due { self.fill().await } else { Ok(false) };
            if let Err(error) = &filled {
                self.shared.poison(error);
            }
            if !filled? {
                self.beat.claimed.notified().await;
            }
        }
        Ok(())
    }

    /// Zeroes the next run of unused blocks. Returns `false` if enough blocks are ready.
    async fn fill(&self) -> Result<bool, IoError> {
        let Some(run) = self.shared.alloc.take_fresh() else { return Ok(false) };
        let (at, len) = ((self.shared.first_block() + run.block) * BLOCK, u64::from(run.blocks) * BLOCK);
        if !self.shared.dev.is_written(at..at + len) {
            let zeros = vec![IoBuf::zeroed(len as usize)];
            // If this write fails or is dropped, the blocks stay reserved. That is harmless, because the store
            // has stopped.
            self.shared.dev.write(ByteOffset(at), zeros, Durability::Buffered, IoClass::Background).await?;
            // Flush now, so that the next put's flush does not have to wait for the filesystem's journal.
            self.shared.dev.flush().await?;
        }
        self.shared.alloc.give_back_fresh(run);
        Ok(true)
    }
}
