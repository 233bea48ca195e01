//! Rebuilds a damaged index from the fragments, in place of the ordinary recovery.
//!
//! 1. Salvage the intact chunks of the checkpoint, and the journal if it is whole. With the journal, the salvaged entries and
//!    deletions are current and are kept. Without it, any of them may be outdated.
//! 2. Add the fragments that `scan` finds. Those that were deleted return as garbage, which the placement driver collects.
//! 3. Write a checkpoint to the other area, and a superblock whose journal starts beyond all that was ever written.
//! 4. Zero the journal, which mends its bad sectors.
//!
//! An unreadable block may be the header of a fragment. It is withheld together with the free blocks after it, and an open that
//! can read it rebuilds again.
//!
//! Nothing that an open reads is changed before the superblock, so a crash only repeats the rebuild. A read-only open stops
//! after step 2.

use std::cmp::Reverse;
use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use std::sync::atomic::Ordering;

use clock::Clock;
use device::{BlockDev, IoError};
use journal::{Log, Lsn, Recovery, Start};
use tokio::sync::mpsc;
use types::{BLOCK, FragmentId};

use crate::checkpoint::{self, CheckpointRecord};
use crate::checkpointer::write_checkpoint;
use crate::commit::Driver;
use crate::disk::{OpenOptions, RecoveryReport, journal_error, shape_of};
use crate::error::{Damage, OpenError};
use crate::header::BLOCKS_MAX;
use crate::index::{Entry, Index, Run};
use crate::record::Record;
use crate::recovery::{self, Replayed};
use crate::scan::{Found, Scan};
use crate::shared::Shared;
use crate::store::Store;
use crate::superblock::{OpenState, Superblock};

/// The new journal starts this many segments after the last position that a superblock has recorded. Between two
/// superblocks, each attempt to open the disk advances by at most two rings.
const SEGMENTS_SKIPPED: u64 = 1 << 24;

/// What is left of the index.
struct Remains {
    index: Index,
    replayed: Replayed,
    /// The fragments that the journal has deleted.
    deleted: HashSet<FragmentId>,
    /// Whether no change is missing that came after the entries in `index` and the deletions.
    is_current: bool,
}

/// Whether a recovery has failed for a reason that a rebuild removes.
pub(crate) fn mends(error: &OpenError) -> bool {
    use Damage::{Checkpoint, Journal, Overlap, Record, Unlisted};
    matches!(
        error,
        OpenError::Damaged(Checkpoint { .. } | Journal { .. } | Record(_) | Overlap(_) | Unlisted(_))
            | OpenError::Io(IoError::Failed { op: "read", .. })
    )
}

/// Opens a disk whose recovery has failed with `cause`.
pub(crate) async fn rebuild(
    dev: Arc<dyn BlockDev>,
    clock: Arc<dyn Clock>,
    found: Superblock,
    options: OpenOptions,
    stray: &[u32],
    cause: OpenError,
) -> Result<(Store, Driver, RecoveryReport), OpenError> {
    tracing::error!(disk = %found.disk, %cause, "cannot load the index of a disk; rebuilding it from the fragments");
    let mut remains = salvage(&dev, &found).await?;
    remains.is_current &= !matches!(cause, OpenError::Damaged(Damage::Overlap(_)));
    let withheld = std::mem::take(&mut remains.replayed.bad);
    let (queue, receiver) = mpsc::unbounded_channel();
    let empty = recovery::assemble(dev, clock, &found, options, Index::new(), &mut remains.replayed, queue);
    let shared = Arc::new(Shared { is_rebuilt: true, ..empty });

    let unreadable = fill(&shared, remains).await?;
    // The scan has just read the single blocks again.
    withheld.into_values().filter(|run| run.blocks > 1).for_each(|run| _ = set_aside(&shared, run));
    let is_unknown = |block: &u64| !shared.is_taken(Run { block: *block, blocks: 1 });
    shared.has_unread_headers.store(unreadable.iter().any(is_unknown), Ordering::Relaxed);
    for block in unreadable.iter().rev() {
        if set_aside(&shared, Run { block: *block, blocks: 1 }) {
            let is_free = |block: &u64| block * BLOCK < shared.layout.data.end() && is_unknown(block);
            let blocks = (block + 1..block + u64::from(BLOCKS_MAX)).take_while(is_free).count() as u32;
            _ = blocks > 0 && set_aside(&shared, Run { block: block + 1, blocks });
        }
    }
    shared.alloc.measure_runs();
    shared.count_metadata_copy(0);

    let (log, superblock) = match shared.read_only {
        true => (None, found),
        false => save(&shared, found, stray).await.map(|(log, saved)| (Some(log), saved))?,
    };
    tracing::warn!(disk = %found.disk, fragments = shared.index.len(), "rebuilt the index of a disk");
    let report = RecoveryReport {
        incarnation: superblock.incarnation,
        flushed: superblock.journal_flushed,
        was_closed: found.state == OpenState::Closed,
        fragments: shared.index.len(),
        rebuilt_after: Some(cause),
        ..RecoveryReport::default()
    };
    let store = Store { shared: Arc::clone(&shared), opened: superblock };
    Ok((store, Driver::new(shared, receiver, log, superblock), report))
}

/// Withholds a run if it is free, and the list has room.
fn set_aside(shared: &Shared, run: Run) -> bool {
    if !shared.mark(run) {
        return false;
    }
    shared.bad.suspect(run);
    let is_withheld = shared.withhold(run);
    if !is_withheld {
        shared.release(run);
    }
    is_withheld
}

/// Fails if a block that a rebuild could not read is now the header of a fragment that the index lacks.
pub(crate) async fn check_withheld(shared: &Shared) -> Result<(), OpenError> {
    for Run { block, .. } in shared.bad.runs().into_iter().filter(|run| run.blocks == 1) {
        let read = crate::describe::header_at(&*shared.dev, block).await;
        shared.has_unread_headers.fetch_or(read.is_err(), Ordering::Relaxed);
        if let Ok(Ok(header)) = read
            && (header.disk, header.block) == (shared.disk, block)
            && shared.index.get(&header.id).is_none()
        {
            return Err(OpenError::Damaged(Damage::Unlisted(header.id)));
        }
    }
    Ok(())
}

async fn salvage(dev: &Arc<dyn BlockDev>, found: &Superblock) -> Result<Remains, OpenError> {
    let (index, mut replayed, mut deleted) = (Index::new(), Replayed::default(), HashSet::new());
    let (named, areas) = (found.checkpoint, found.layout.checkpoints);
    let slot = named.slot as usize;
    checkpoint::salvage(&**dev, found.disk, areas[slot], named.len, |record| match record {
        // After a lost write, an older checkpoint shows through.
        CheckpointRecord::Shard(part) if part.lsn != named.journal_from => {}
        record => replayed.load(record, &index),
    })
    .await;
    // Fences only rise, so older ones are better than none.
    checkpoint::salvage(&**dev, found.disk, areas[1 - slot], 0, |record| {
        if !matches!(record, CheckpointRecord::Shard(_)) {
            replayed.load(record, &index);
        }
    })
    .await;

    let replay = async {
        let shape = shape_of(&found.layout, found.disk, found.segment_bytes);
        let start = Start::At { start: Lsn(named.journal_from), flushed: Lsn(found.journal_flushed) };
        let mut journal = Recovery::read(Arc::clone(dev), shape, start).await.map_err(journal_error)?;
        recovery::replay(&mut journal, &index, &mut replayed, |record| match record {
            Record::Delete { id } => _ = deleted.insert(*id),
            Record::Put { id, .. } => _ = deleted.remove(id),
            _ => {}
        })
        .await
    };
    let is_current = match replay.await {
        Ok(()) => true,
        Err(error) if mends(&error) => false,
        Err(error) => return Err(error),
    };
    Ok(Remains { index, replayed, deleted, is_current })
}

/// Fills the empty index and the allocator. Returns the blocks that cannot be read.
async fn fill(shared: &Shared, remains: Remains) -> Result<Vec<u64>, IoError> {
    let Remains { index, replayed, deleted, is_current } = remains;
    let mut unsettled = HashSet::new();
    for (id, entry) in index.entries().take_while(|_| is_current) {
        // A put that may be torn competes with the version that it has replaced.
        let is_torn = replayed.tail.contains_key(&id) && shared.verify_fragment(id, entry).await.is_err();
        if !is_torn && shared.mark(entry.run()) {
            let _ = shared.index.insert(&id, entry);
        } else {
            unsettled.insert(id);
        }
    }
    let is_settled = |id: &FragmentId| {
        is_current && (deleted.contains(id) || index.get(id).is_some() && !unsettled.contains(id))
    };
    let (mut scan, mut damaged) = (Scan::new(shared), HashMap::<u64, u32>::new());
    while let Some(some) = scan.advance().await? {
        for found @ Found { id, entry, bad_blocks } in some {
            if is_settled(&id) {
                continue;
            }
            if let Some(entry) = shared.index.get(&id) {
                let rival = Found { id, entry, bad_blocks: damaged.get(&entry.block).copied().unwrap_or(0) };
                if !is_better(shared, found, rival, index.get(&id)).await? {
                    continue;
                }
            }
            if shared.mark(entry.run()) {
                shared.left(shared.index.insert(&id, entry));
                damaged.extend((bad_blocks > 0).then_some((entry.block, bad_blocks)));
            }
        }
    }
    // The scan misses a fragment whose header is bad, although its data may be good.
    for (id, entry) in index.entries() {
        if shared.index.get(&id).is_none() && shared.mark(entry.run()) {
            let _ = shared.index.insert(&id, entry);
        }
    }
    Ok(scan.unreadable)
}

/// Chooses between two fragments with one ID, of which the index has the `rival`. `known` is what the damaged index had.
async fn is_better(
    shared: &Shared,
    found: Found,
    rival: Found,
    known: Option<Entry>,
) -> Result<bool, IoError> {
    let crcs_of = async |one: Found| {
        let header = crate::describe::header_at(&*shared.dev, one.entry.block).await?;
        Ok::<_, IoError>(header.map(|header| header.crcs).unwrap_or_default())
    };
    let (ours, theirs) = (crcs_of(found).await?, crcs_of(rival).await?);
    let differences = ours.iter().zip(&theirs).filter(|(one, other)| one != other).count() as u32;
    // Usually a repair has left its bad copy behind. Otherwise a restore has issued the ID again, or one header is file data.
    let is_same = found.entry.stored_len == rival.entry.stored_len
        && differences <= found.bad_blocks + rival.bad_blocks;
    let rank = |Found { entry, bad_blocks, .. }: Found| {
        let is_known = bad_blocks == 0 && known.is_some_and(|known| Entry { heat: 0, ..known } == entry);
        ((!is_same).then_some((is_known, entry.epoch)), Reverse(bad_blocks))
    };
    Ok(rank(found) > rank(rival))
}

/// Makes the index durable, and opens an empty journal.
async fn save(
    shared: &Arc<Shared>,
    found: Superblock,
    stray: &[u32],
) -> Result<(Log, Superblock), OpenError> {
    let (fragments, others) = (shared.index.len(), shared.groups().len() as u64 + shared.bad.count());
    if checkpoint::bytes_needed(fragments, others) > checkpoint::capacity(found.layout.checkpoints[0].len) {
        return Err(OpenError::Damaged(Damage::TooManyFragments(fragments)));
    }
    let segment = u64::from(found.segment_bytes);
    let first = (found.journal_flushed / segment + SEGMENTS_SKIPPED).checked_mul(segment);
    let first = first.ok_or(OpenError::Damaged(Damage::JournalExhausted))?;
    recovery::prepare(shared, &found, stray).await?;
    let checkpoint = write_checkpoint(shared, &found, first).await?;
    let saved = Superblock { checkpoint, sequence: found.sequence + 1, journal_flushed: first, ..found };
    crate::roots::write(&*shared.dev, &saved).await?;

    let shape = shape_of(&found.layout, found.disk, found.segment_bytes);
    Log::format(&*shared.dev, &shape).await.map_err(journal_error)?;
    let start = Start::At { start: Lsn(first), flushed: Lsn(first) };
    let (log, _) = Log::open(Arc::clone(&shared.dev), shape, start).await.map_err(journal_error)?;
    let opened = recovery::resolve_tail(shared, &log, saved, Vec::new()).await?;
    Ok((log, opened))
}
