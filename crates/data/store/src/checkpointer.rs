//! Checkpoints the index of an open disk, to bound recovery time and free journal segments.
//!
//! A checkpoint runs concurrently with commits, and is therefore fuzzy:
//!
//! 1. Note the LSN up to which the journal has been applied to the index. Recovery will replay from there.
//! 2. Copy the index, one shard at a time, to the checkpoint area that the superblock does not refer to. Add
//!    the placement group epochs and the bad blocks.
//! 3. Flush the disk.
//! 4. Write the superblock, which now refers to the new checkpoint.
//! 5. Free the journal segments below the noted LSN.
//!
//! A crash before step 4 leaves the old checkpoint and its journal intact. Shards that were copied later may
//! contain changes from after the noted LSN. That is safe because the index contains only durable changes,
//! and replaying a record twice has no further effect.
//!
//! A checkpoint always fits its area, because puts are rejected before the index outgrows it. Entries that are removed
//! during a checkpoint count until it is written.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use device::IoError;
use journal::{Log, Lsn};
use tokio::sync::Notify;

use crate::checkpoint::{self, SHARDS};
use crate::shared::Shared;
use crate::superblock::{CheckpointRef, OpenState, Superblock};

/// A journal of up to this many bytes replays quickly, so its replay time alone never triggers a checkpoint.
const REPLAYED: u64 = 12 << 20;

/// The signals and state shared by a driver's commit, checkpoint and pre-zeroing loops.
pub(crate) struct Beat {
    /// All journal records below this LSN are durable and applied to the index.
    pub(crate) applied: AtomicU64,
    /// Wakes the checkpoint loop.
    pub(crate) wanted: Notify,
    /// Signaled after each checkpoint attempt, which has freed journal segments or failed.
    pub(crate) freed: Notify,
    /// Wakes the pre-zeroing loop after blocks were allocated, or at shutdown.
    pub(crate) claimed: Notify,
    pub(crate) stop: AtomicBool,
    /// The size of the last checkpoint in bytes.
    checkpoint: AtomicU64,
}

impl Beat {
    pub(crate) fn new(applied: Lsn, last: &CheckpointRef) -> Beat {
        Beat {
            applied: AtomicU64::new(applied.0),
            wanted: Notify::new(),
            freed: Notify::new(),
            claimed: Notify::new(),
            stop: AtomicBool::new(false),
            checkpoint: AtomicU64::new(last.len),
        }
    }

    /// Returns whether to take a checkpoint: the journal is half full, or larger than both the last
    /// checkpoint and [`REPLAYED`]. At least two segments must be in use, so that one can be freed.
    pub(crate) fn checkpoint_is_due(&self, log: &Log) -> bool {
        let usage = log.usage();
        let much = self.checkpoint.load(Ordering::Relaxed).max(REPLAYED).min(usage.capacity / 2);
        usage.used >= much.max(2 * u64::from(log.geometry().segment_bytes))
    }
}

/// Takes checkpoints; nothing else updates the superblock of an open disk.
pub(crate) struct Checkpointer<'a> {
    pub(crate) shared: &'a Arc<Shared>,
    pub(crate) log: &'a Log,
    pub(crate) beat: &'a Beat,
    pub(crate) superblock: Superblock,
}

impl Checkpointer<'_> {
    /// Takes a checkpoint whenever one is requested and due, until the driver stops.
    pub(crate) async fn run(&mut self) -> Result<(), IoError> {
        loop {
            self.beat.wanted.notified().await;
            if self.beat.stop.load(Ordering::Acquire) {
                return Ok(());
            }
            let taken =
                if self.beat.checkpoint_is_due(self.log) { self.take(OpenState::Open).await } else { Ok(()) };
            if let Err(error) = &taken {
                self.shared.poison(error);
            }
            self.beat.freed.notify_one();
            taken?;
        }
    }

    /// Copies the index shard by shard to the inactive area while puts continue. Then points the superblock
    /// at the new checkpoint, and only afterwards frees journal segments.
    pub(crate) async fn take(&mut self, state: OpenState) -> Result<(), IoError> {
        let (shared, old) = (self.shared, self.superblock);
        let (sequence, journal_from) = (old.sequence + 1, self.beat.applied.load(Ordering::Acquire));
        let checkpoint = write_checkpoint(shared, &old, journal_from).await?;
        self.beat.checkpoint.store(checkpoint.len, Ordering::Relaxed);
        self.name(Superblock { checkpoint, sequence, state, ..old }).await?;
        self.log.free_before(Lsn(journal_from));
        shared.checkpoints.fetch_add(1, Ordering::Relaxed);
        Ok(())
    }

    /// Durably writes the superblock. On return, the previous checkpoint area may be reused if it was
    /// replaced.
    pub(crate) async fn name(&mut self, superblock: Superblock) -> Result<(), IoError> {
        let superblock = Superblock { journal_flushed: self.log.flushed_mark().0, ..superblock };
        crate::roots::write(&*self.shared.dev, &superblock).await?;
        self.superblock = superblock;
        Ok(())
    }
}

/// Durably copies the index to the area that `old` does not refer to, for the superblock that follows it.
pub(crate) async fn write_checkpoint(
    shared: &Shared,
    old: &Superblock,
    journal_from: u64,
) -> Result<CheckpointRef, IoError> {
    let slot = if old.checkpoint.len == 0 { 0 } else { 1 - old.checkpoint.slot };
    let area = shared.layout.checkpoints[slot as usize];
    let mut writer = checkpoint::Writer::new(&*shared.dev, shared.disk, area, old.sequence + 1);
    shared.index.set_being_copied(true);
    let (mut entries, share) = (shared.index.entries(), shared.index.len() as usize / SHARDS + 1);
    for shard in 0..SHARDS {
        // The index may have grown meanwhile.
        let most = if shard + 1 < SHARDS { share } else { usize::MAX };
        let entries: Vec<_> = entries.by_ref().take(most).collect();
        writer.shard(shard as u32, journal_from, &entries).await?;
    }
    let groups: Vec<_> = shared.groups().iter().map(|(id, group)| (*id, *group)).collect();
    for (id, group) in groups {
        writer.group(id, group).await?;
    }
    for run in shared.bad.runs() {
        writer.bad(run).await?;
    }
    let checkpoint = writer.finish(slot, journal_from).await?;
    shared.index.set_being_copied(false);
    shared.dev.flush().await?;
    Ok(checkpoint)
}

/// Returns the reference for a disk without a checkpoint: the index starts empty, and replay starts at
/// `journal_from`.
pub(crate) fn no_checkpoint(journal_from: Lsn) -> CheckpointRef {
    CheckpointRef { journal_from: journal_from.0, ..CheckpointRef::default() }
}
