//! Recovers a disk when it is opened. The same steps run after a crash and after a clean close.
//!
//! 1. Load the index from the checkpoint, and replay the journal. Each record sets the state of its fragment,
//!    so replaying a record that the checkpoint already contains is harmless.
//! 2. Verify the *tail*: the puts above the journal's flushed mark. A put's data and its journal record share
//!    one flush, so a crash can keep the record and lose the data. Each such fragment is read in full.
//! 3. Roll back the incomplete puts, which were never acknowledged. If the put replaced a fragment that is
//!    still intact, that version is restored. Otherwise the fragment is deleted.
//! 4. Rebuild the allocator's bitmap from the index and the bad blocks. Overlapping fragments are an error.
//! 5. Repair the superblock's copies, and make the rollback durable: with one journal batch, or with a
//!    checkpoint if the batch does not fit. The new superblock has a higher incarnation and flushed mark.
//!
//! The flushed mark advances only in step 5, together with or after the rollback. If recovery is interrupted
//! before then, the next open verifies the same tail again.
//!
//! Damage or a read error ends the recovery, and `rebuild` takes over. A read error in step 2 does not show that the
//! fragment is incomplete, and rolling back could discard acknowledged data.
//!
//! A read-only open skips step 5, and rolls back only in memory.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64};

use clock::Clock;
use device::{BlockDev, Durability, IoError};
use journal::{Log, Lsn, Recovery, Room, Start};
use parking_lot::Mutex;
use tokio::sync::mpsc;
use types::{BLOCK, FragmentId, GroupId};

use crate::admission::Admission;
use crate::alloc::Allocator;
use crate::bad::BadBlocks;
use crate::checkpoint::{self, CheckpointRecord, Group};
use crate::checkpointer::{Beat, Checkpointer};
use crate::commit::Driver;
use crate::disk::{OpenOptions, RecoveryReport, journal_error, shape_of};
use crate::error::{Damage, OpenError};
use crate::fragments::ReadError;
use crate::headers::HeaderCache;
use crate::index::{Entry, Index, Run};
use crate::record::{Record, RecordError};
use crate::shared::{Op, Shared};
use crate::store::Store;
use crate::superblock::{OpenState, Superblock};

/// The state that recovery collects from the checkpoint and the journal, besides the index.
#[derive(Default)]
pub(crate) struct Replayed {
    groups: BTreeMap<GroupId, Group>,
    /// The fragments put above the journal's flushed mark, each with the entries that it replaced since its
    /// last deletion, oldest first.
    pub(crate) tail: HashMap<FragmentId, Vec<Entry>>,
    /// The runs recorded as bad, by first block. A run that a fragment still occupies is dropped from the
    /// list later.
    pub(crate) bad: BTreeMap<u64, Run>,
    records: u64,
}

impl Replayed {
    /// Takes a record of a checkpoint.
    pub(crate) fn load(&mut self, record: CheckpointRecord, index: &Index) {
        match record {
            CheckpointRecord::Shard(part) => {
                for (id, entry) in part.entries {
                    // The allocator is still empty, so a replaced entry has no blocks to free.
                    let _ = index.insert(&id, entry);
                }
            }
            CheckpointRecord::Group(id, group) => self.raise(id, group),
            CheckpointRecord::Bad(run) => _ = self.bad.insert(run.block, run),
        }
    }

    fn raise(&mut self, id: GroupId, group: Group) {
        let known = self.groups.entry(id).or_insert(group);
        if group.epoch >= known.epoch {
            *known = group;
        }
    }
}

pub(crate) async fn recover(
    dev: Arc<dyn BlockDev>,
    clock: Arc<dyn Clock>,
    found: Superblock,
    options: OpenOptions,
    stray: &[u32],
) -> Result<(Store, Driver, RecoveryReport), OpenError> {
    let index = Index::new();
    let mut replayed = Replayed::default();
    let from_checkpoint = load_checkpoint(&*dev, &found, &index, &mut replayed).await?;

    let shape = shape_of(&found.layout, found.disk, found.segment_bytes);
    let start = Start::At { start: Lsn(found.checkpoint.journal_from), flushed: Lsn(found.journal_flushed) };
    let (log, mut journal) = if options.read_only {
        (None, Recovery::read(Arc::clone(&dev), shape, start).await.map_err(journal_error)?)
    } else {
        let (log, journal) = Log::open(Arc::clone(&dev), shape, start).await.map_err(journal_error)?;
        (Some(log), journal)
    };
    replay(&mut journal, &index, &mut replayed, |_| ()).await?;

    let (queue, receiver) = mpsc::unbounded_channel();
    let shared = Arc::new(assemble(dev, clock, &found, options, index, &mut replayed, queue));
    let mut report = RecoveryReport {
        incarnation: found.incarnation,
        flushed: journal.flushed().0,
        was_closed: found.state == OpenState::Closed,
        from_checkpoint,
        replayed: replayed.records,
        verified: replayed.tail.len() as u64,
        batches_dropped: journal.dropped(),
        ..RecoveryReport::default()
    };
    let undo = verify_tail(&shared, replayed.tail, &mut report.undone).await?;
    build_bitmap(&shared)?;
    crate::rebuild::check_withheld(&shared).await?;
    report.fragments = shared.index.len();

    let mut superblock = found;
    if let Some(log) = &log {
        prepare(&shared, &found, stray).await?;
        superblock = resolve_tail(&shared, log, found, undo).await?;
        report.incarnation = superblock.incarnation;
        report.flushed = superblock.journal_flushed;
    }
    shared.count_metadata_copy(0);
    let store = Store { shared: Arc::clone(&shared), opened: superblock };
    Ok((store, Driver::new(shared, receiver, log, superblock), report))
}

async fn load_checkpoint(
    dev: &dyn BlockDev,
    superblock: &Superblock,
    index: &Index,
    replayed: &mut Replayed,
) -> Result<u64, OpenError> {
    let named = &superblock.checkpoint;
    let area = superblock.layout.checkpoints[named.slot as usize];
    if named.len > 0 {
        checkpoint::read(dev, superblock.disk, area, named, |record| replayed.load(record, index)).await?;
    }
    Ok(index.len())
}

/// Applies the journal's records, and shows each one to `note`.
pub(crate) async fn replay(
    journal: &mut Recovery,
    index: &Index,
    replayed: &mut Replayed,
    mut note: impl FnMut(&Record),
) -> Result<(), OpenError> {
    let mark = journal.flushed();
    while let Some(batch) = journal.next().await.map_err(journal_error)? {
        for record in batch.records() {
            let decoded = if record.flags == 0 {
                Record::decode(record.kind, record.body)
            } else {
                Err(RecordError::Malformed(record.kind))
            };
            let record = decoded.map_err(|error| match error {
                RecordError::UnknownType(_) => OpenError::NewerJournal(error),
                RecordError::Malformed(_) => OpenError::Damaged(Damage::Record(error)),
            })?;
            note(&record);
            apply(record, batch.end > mark, index, replayed)?;
            replayed.records += 1;
        }
    }
    Ok(())
}

fn apply(record: Record, in_tail: bool, index: &Index, replayed: &mut Replayed) -> Result<(), OpenError> {
    match record {
        Record::Put { id, entry } => {
            if in_tail {
                let before = replayed.tail.entry(id).or_default();
                before.extend(index.get(&id).filter(|old| *old != entry));
            }
            let _ = index.insert(&id, entry);
        }
        Record::Delete { id } => {
            replayed.tail.remove(&id);
            let _ = index.remove(&id);
        }
        Record::GroupEpoch { group, epoch, state } => replayed.raise(group, Group { epoch, state }),
        Record::BadBlocks { run } => {
            replayed.bad.insert(run.block, run);
        }
        // These types are reserved for later releases. This release cannot apply them, so it refuses the disk.
        Record::Tombstone { .. } | Record::FillCursor { .. } => {
            return Err(OpenError::NewerJournal(RecordError::UnknownType(record.encode().0)));
        }
    }
    Ok(())
}

pub(crate) fn assemble(
    dev: Arc<dyn BlockDev>,
    clock: Arc<dyn Clock>,
    superblock: &Superblock,
    options: OpenOptions,
    index: Index,
    replayed: &mut Replayed,
    queue: mpsc::UnboundedSender<Op>,
) -> Shared {
    let blocks = superblock.layout.data.len / BLOCK;
    let reserve = blocks * u64::from(options.reserve_per_mille.min(1000)) / 1000;
    let batch_bytes = superblock.segment_bytes.min(1 << 20) as usize;
    Shared {
        admission: Admission::new(options.in_flight_bytes, Arc::clone(&clock)),
        dev,
        clock,
        disk: superblock.disk,
        layout: superblock.layout,
        index,
        alloc: Allocator::new(blocks, options.allocation_shard_bytes / BLOCK, reserve),
        room: crate::room::Room::new(&options, &superblock.layout),
        bad: BadBlocks::of(std::mem::take(&mut replayed.bad).into_values()),
        headers: HeaderCache::new(options.header_cache_bytes),
        copies: crate::copy::Copies::new(options.in_flight_bytes),
        in_flight: Mutex::default(),
        groups: Mutex::new(std::mem::take(&mut replayed.groups)),
        queue,
        // A delete record takes 40 bytes, plus 24 if it needs a bad-block record.
        delete_ids_max: ((batch_bytes - 64) / 64).min(1024),
        read_only: options.read_only,
        is_rebuilt: false,
        has_unread_headers: false.into(),
        poisoned: AtomicBool::new(false),
        checkpoints: AtomicU64::new(0),
        closed: AtomicBool::new(false),
    }
}

/// Verifies every fragment whose put may be unacknowledged. Rolls back the incomplete ones in the index, and
/// returns the journal records for that rollback.
async fn verify_tail(
    shared: &Shared,
    tail: HashMap<FragmentId, Vec<Entry>>,
    undone: &mut Vec<FragmentId>,
) -> Result<Vec<Record>, OpenError> {
    let mut tail: Vec<_> = tail.into_iter().collect();
    tail.sort_by_key(|(id, _)| *id);
    let mut undo = Vec::new();
    for (id, mut before) in tail {
        let Some(put) = shared.index.get(&id) else { continue };
        if is_whole(shared, id, put).await? {
            continue;
        }
        undone.push(id);
        // Restore the newest earlier version that is intact. Its blocks would have been freed only after this
        // put was acknowledged.
        let mut earlier = None;
        while let Some(entry) = before.pop() {
            if is_whole(shared, id, entry).await? {
                earlier = Some(entry);
                break;
            }
        }
        undo.push(match earlier {
            Some(entry) => {
                let _ = shared.index.insert(&id, entry);
                Record::Put { id, entry }
            }
            None => {
                let _ = shared.index.remove(&id);
                Record::Delete { id }
            }
        });
    }
    Ok(undo)
}

async fn is_whole(shared: &Shared, id: FragmentId, entry: Entry) -> Result<bool, OpenError> {
    match shared.verify_fragment(id, entry).await {
        Ok(_) => Ok(true),
        // A read error does not prove that the fragment is incomplete.
        Err(ReadError::Io(error)) => Err(OpenError::Io(error)),
        Err(_) => Ok(false),
    }
}

/// Rebuilds the allocator's bitmap from the index and the bad runs alone, so that no blocks can leak.
fn build_bitmap(shared: &Shared) -> Result<(), OpenError> {
    for (id, entry) in shared.index.entries() {
        if !shared.mark(entry.run()) {
            return Err(OpenError::Damaged(Damage::Overlap(id)));
        }
    }
    for run in shared.bad.runs() {
        // A fragment still occupies this bad run, because a crash or the rollback undid its removal. The
        // index takes precedence.
        if !shared.mark(run) {
            shared.bad.forgive(run);
        }
    }
    shared.alloc.measure_runs();
    Ok(())
}

/// Readies a disk for its next superblock, whose flush also covers the signature.
pub(crate) async fn prepare(shared: &Shared, found: &Superblock, stray: &[u32]) -> Result<(), IoError> {
    shared.look_for_room().await?;
    crate::roots::heal(&*shared.dev, found, stray).await?;
    crate::signature::write(&*shared.dev, found.disk).await
}

/// Makes the rollback durable and writes a new superblock. Nothing may be acknowledged before this completes.
/// The replayed batches were already flushed when the journal was opened.
pub(crate) async fn resolve_tail(
    shared: &Arc<Shared>,
    log: &Log,
    found: Superblock,
    undo: Vec<Record>,
) -> Result<Superblock, OpenError> {
    let next = Superblock {
        incarnation: found.incarnation + 1,
        sequence: found.sequence + 1,
        state: OpenState::Open,
        ..found
    };
    let fits = undo.is_empty() || append_undo(shared, log, undo).await?;
    log.flushed(log.end());
    let beat = Beat::new(log.end(), &found.checkpoint);
    let mut roots = Checkpointer { shared, log, beat: &beat, superblock: found };
    if fits {
        roots.name(next).await?;
    } else {
        // The rollback records do not fit in the journal, so persist the corrected index with a checkpoint.
        roots.superblock = Superblock { sequence: found.sequence, ..next };
        roots.take(OpenState::Open).await?;
    }
    Ok(roots.superblock)
}

/// Writes the undo records as one batch, durably; `false` if they do not fit.
async fn append_undo(shared: &Shared, log: &Log, undo: Vec<Record>) -> Result<bool, OpenError> {
    let mut batch = log.batch();
    for record in undo {
        let (kind, body) = record.encode();
        if batch.push(kind, 0, &body).is_err() {
            return Ok(false);
        }
    }
    let Ok(append) = log.append(batch, Durability::Buffered, Room::Reserve) else { return Ok(false) };
    append.written.await?;
    shared.dev.flush().await?;
    Ok(true)
}
