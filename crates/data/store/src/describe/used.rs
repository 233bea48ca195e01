//! Lists the byte ranges of a disk that hold live data or metadata.

use std::collections::BTreeMap;
use std::sync::Arc;

use device::{BlockDev, IoBuf, IoClass};
use journal::{Lsn, Recovery, Start};
use types::{BLOCK, ByteOffset, FragmentId};

use crate::checkpoint::CheckpointRecord;
use crate::disk::{journal_error, shape_of};
use crate::error::OpenError;
use crate::header::{INLINE_AT, INLINE_MAX};
use crate::index::Entry;
use crate::record::Record;
use crate::superblock::Superblock;

/// What a range of used bytes belongs to.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum UsedKind {
    /// A copy of the superblock.
    Superblock,
    /// A journal batch that recovery would replay.
    Journal,
    /// A chunk of the current checkpoint.
    Checkpoint,
    /// The header of a fragment.
    FragmentHeader,
    /// The bytes of a fragment.
    FragmentData,
}

/// A byte range that is needed to open the disk or to read a fragment.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Used {
    /// The range's disk offset in bytes.
    pub at: u64,
    /// The range's length in bytes, at least 1.
    pub len: u64,
    /// The kind of structure in the range.
    pub kind: UsedKind,
    /// The fragment that the range belongs to, if any.
    pub fragment: Option<FragmentId>,
    /// Whether the range is known to be durable. If not, and its fragment is incomplete, the next open
    /// discards the fragment.
    pub durable: bool,
}

/// Lists all used byte ranges of a disk, without padding and stale data. Fragments that no file refers to are
/// included until they are deleted.
///
/// # Errors
///
/// Fails as opening the disk would if the checkpoint or journal cannot be read.
pub async fn used(dev: Arc<dyn BlockDev>, superblock: &Superblock) -> Result<Vec<Used>, OpenError> {
    let (copies, _) = super::superblocks(&*dev).await;
    let plain = |at, len, kind| Used { at, len, kind, fragment: None, durable: true };
    let mut used: Vec<Used> = copies
        .iter()
        .filter(|copy| copy.found.is_ok())
        .map(|copy| plain(copy.at, BLOCK, UsedKind::Superblock))
        .collect();
    let mut index = BTreeMap::new();
    super::checkpoint(&*dev, superblock, |record| {
        if let CheckpointRecord::Shard(part) = record {
            index.extend(part.entries.into_iter().map(|(id, entry)| (id, (entry, true))));
        }
    })
    .await?;
    let named = &superblock.checkpoint;
    let area = superblock.layout.checkpoints[named.slot as usize];
    let mut at = 0;
    while at < named.len {
        let head = dev.read(ByteOffset(area.at + at), IoBuf::zeroed(BLOCK as usize), IoClass::Background);
        let len = u64::from(crate::checkpoint::chunk_len(&head.await?));
        used.push(plain(area.at + at, len, UsedKind::Checkpoint));
        at += len.next_multiple_of(BLOCK).max(BLOCK);
    }
    let batches = journal(dev, superblock, &mut index).await?;
    used.extend(batches.into_iter().map(|(at, len)| plain(at, len, UsedKind::Journal)));
    for (id, (entry, durable)) in index {
        let at = entry.block * BLOCK;
        let len = u64::from(entry.stored_len);
        let data = if entry.stored_len <= INLINE_MAX { at + INLINE_AT as u64 } else { at + BLOCK };
        let kind = UsedKind::FragmentHeader;
        let header = Used { at, len: INLINE_AT as u64, kind, fragment: Some(id), durable };
        used.extend([header, Used { at: data, len, kind: UsedKind::FragmentData, ..header }]);
    }
    Ok(used)
}

/// Replays the journal into `index`, and returns the disk offset and length of each batch.
async fn journal(
    dev: Arc<dyn BlockDev>,
    superblock: &Superblock,
    index: &mut BTreeMap<FragmentId, (Entry, bool)>,
) -> Result<Vec<(u64, u64)>, OpenError> {
    let shape = shape_of(&superblock.layout, superblock.disk, superblock.segment_bytes);
    let from = Lsn(superblock.checkpoint.journal_from);
    let start = Start::At { start: from, flushed: Lsn(superblock.journal_flushed) };
    let mut recovery = Recovery::read(dev, shape, start).await.map_err(journal_error)?;
    let mark = recovery.flushed();
    let mut batches = Vec::new();
    while let Some(batch) = recovery.next().await.map_err(journal_error)? {
        batches.push((shape.offset_of(batch.lsn).0, batch.used()));
        for record in batch.records() {
            match Record::decode(record.kind, record.body) {
                Ok(Record::Put { id, entry }) => {
                    index.insert(id, (entry, batch.end <= mark));
                }
                Ok(Record::Delete { id }) => {
                    index.remove(&id);
                }
                // Other records do not affect fragment locations. Undecodable records are reported when the
                // disk is opened.
                Ok(_) | Err(_) => {}
            }
        }
    }
    Ok(batches)
}
