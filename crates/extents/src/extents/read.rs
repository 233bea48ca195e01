//! Reads an extent from the first slot that has a good copy, or from its shards, and follows it if it has moved.
//!
//! A reader's row is stale once the extent is relocated, and its groups are stale once a slot moves to another disk. In both
//! cases the old copies are deleted, so a missing copy proves nothing until the row and the groups are known to be current.

use std::ops::Range;

use checksum::{block_crcs, content_crc};
use codec::{DecodeError, Frames};
use device::{Bytes, IoError};
use futures_util::future::join_all;
use namespace::{ExtentRow, SlotState};
use store::{BucketError, DiskId, ReadError, Reader};
use types::ExtentId;

use super::shards::read_shards;
use super::{Extents, ReadExtentError};
use crate::bucket::read_from_bucket;
use crate::placement::{BadCopy, Group, Slot, find_group};

/// What the metadata service says about an extent now.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum CurrentRow {
    /// It is in use, and this is its row.
    Live(ExtentRow),
    /// No file refers to it any more.
    Freed,
    /// The service cannot be asked any more.
    Unknown,
}

/// The slots that have failed a read, each with its index.
pub(super) type Failed<'a> = Vec<(usize, &'a Slot, ReadExtentError)>;

/// Why no slot served a read.
struct Unread {
    error: ReadExtentError,
    /// A good copy may be on a disk that cannot be reached now, or on its way to a slot.
    passes: bool,
}

impl Extents {
    /// Reads `range` of an extent's plaintext from where `row` says it is. Mounts use [`Extents::read_following`].
    ///
    /// Every byte is what was sealed: the store compares block checksums, and a whole extent is compared with its row
    /// as well. A slot that fails is passed over while another one has the bytes. While none can be reached that may have
    /// them, and the placement says that this passes, it waits. Dropping the future is safe.
    pub async fn read(&self, row: &ExtentRow, range: Range<u32>) -> Result<Vec<u8>, ReadExtentError> {
        loop {
            let groups = self.placement.groups();
            match self.read_now(&groups, row, &range).await {
                Ok(bytes) => return Ok(bytes),
                Err(unread) if unread.passes && self.placement.changed(&groups).await => {}
                Err(unread) => return Err(unread.error),
            }
        }
    }

    /// As [`Extents::read`], but `row` and the groups may be stale. After each failure it calls `current_row`, which must ask the
    /// metadata service and no cache.
    ///
    /// It fails only if the extent cannot be read with its current row and the current groups, or was
    /// [freed](ReadExtentError::Freed).
    pub async fn read_following<T: From<Bytes>, F: Future<Output = CurrentRow>>(
        &self,
        row: &ExtentRow,
        range: Range<u32>,
        current_row: impl Fn() -> F,
    ) -> Result<T, ReadExtentError> {
        let mut row = *row;
        // The group as it was after the last refresh, if there was one for this row.
        let mut refreshed = None;
        loop {
            let groups = self.placement.groups();
            let Unread { error, passes } = match self.read_now(&groups, &row, &range).await {
                Ok(bytes) => return Ok(Bytes::from(bytes).into()),
                Err(unread) => unread,
            };
            match current_row().await {
                CurrentRow::Live(now) if now == row => {}
                CurrentRow::Live(now) => {
                    (row, refreshed) = (now, None);
                    continue;
                }
                CurrentRow::Freed => return Err(ReadExtentError::Freed { extent: row.id }),
                CurrentRow::Unknown => return Err(error),
            }
            let mut awaits_bucket = row.is_offloaded() && passes;
            if row.blob.is_some() && !row.is_offloaded() {
                match Box::pin(self.read_instead_of_disks(&groups, &row, &range)).await {
                    Ok(bytes) => return Ok(Bytes::from(bytes).into()),
                    Err(unread) => awaits_bucket = unread.passes,
                }
            }
            if awaits_bucket {
                self.placement.changed(&groups).await;
                continue;
            }
            // Without any group, the placement has not started yet. Otherwise a refresh tells whether the group exists.
            let tried = slots_of(&groups, &row);
            if passes && (tried.is_some() || groups.is_empty()) {
                if !self.placement.changed(&groups).await {
                    return Err(error);
                }
                refreshed = None;
                continue;
            }
            // The failure is final if the slots were current both before and after the read.
            self.placement.refresh().await;
            let now = slots_of(&self.placement.groups(), &row);
            if refreshed.as_ref() == Some(&tried) && now == tried {
                return Err(error);
            }
            refreshed = Some(now);
        }
    }

    /// Reads many ranges of plaintext, and returns one result for each. It does not wait for absent disks or for the bucket; use
    /// [`Extents::read_following`] for a range that fails.
    pub async fn read_ranges(
        &self,
        ranges: &[(ExtentRow, Range<u32>)],
        _access: crate::Access,
    ) -> Vec<Result<Bytes, ReadExtentError>> {
        let groups = self.placement.groups();
        let reads = join_all(ranges.iter().map(|(row, range)| self.read_now(&groups, row, range))).await;
        reads.into_iter().map(|read| read.map(Bytes::from).map_err(|unread| unread.error)).collect()
    }

    /// Asks each slot that may have the extent once.
    async fn read_now(
        &self,
        groups: &[Group],
        row: &ExtentRow,
        range: &Range<u32>,
    ) -> Result<Vec<u8>, Unread> {
        if row.is_offloaded() {
            return Box::pin(self.read_blob(row, range)).await;
        }
        let extent = row.id;
        let frames = frames_of(row, range).map_err(|error| Unread { error, passes: false })?;
        let Some(group) = find_group(groups, row.group) else {
            return Err(Unread {
                error: ReadExtentError::UnknownGroup { extent, group: row.group },
                passes: true,
            });
        };
        let (stored, mut failed) = (frames.stored(range), Failed::new());
        let found = match group.redundancy().is_coded() {
            true => Box::pin(read_shards(group, row, &stored, &mut failed)).await,
            false => read_copies(group, row, &stored, &mut failed).await,
        };
        if let Some(bytes) = found {
            for (index, slot, error) in failed {
                self.passed_over(row, index, slot, &error);
            }
            let plain = codec::decode(&frames, self.key.get(), range, bytes);
            return plain
                .map_err(|error| Unread { error: decode_error(row, stored.start, error), passes: false });
        }
        // A disk that cannot be reached may come back, and have a good copy; blocks that it cannot read will not.
        let is_away = group.slots.iter().any(|slot| !slot.is_present());
        let may_return = failed.iter().any(|(_, _, error)| {
            matches!(error, ReadExtentError::Io { source, .. } if is_away || *source == IoError::Gone)
        });
        let passes = may_return
            || group.slots.iter().filter(|slot| slot.state == SlotState::In).count() < group.needed.into();
        // That it is not there says least: the others may have had it.
        failed.sort_by_key(|(_, _, error)| is_missing(error));
        let error = failed.into_iter().next().map(|(_, _, error)| error);
        Err(Unread { error: error.unwrap_or(ReadExtentError::Io { extent, source: IoError::Gone }), passes })
    }

    async fn read_blob(&self, row: &ExtentRow, range: &Range<u32>) -> Result<Vec<u8>, Unread> {
        let frames = frames_of(row, range).map_err(|error| Unread { error, passes: false })?;
        let stored = frames.stored(range);
        let bytes = read_from_bucket(self.placement.as_ref(), row, stored.clone(), Reader::Application).await;
        let bytes = bytes.map_err(|why| Unread {
            passes: matches!(why, BucketError::Unavailable(_)),
            error: ReadExtentError::Bucket { extent: row.id, why },
        })?;
        let plain = codec::decode(&frames, self.key.get(), range, bytes);
        plain.map_err(|error| Unread { error: decode_error(row, stored.start, error), passes: false })
    }

    /// Reads an extent from the bucket after its disks have failed, and has their copies checked.
    async fn read_instead_of_disks(
        &self,
        groups: &[Group],
        row: &ExtentRow,
        range: &Range<u32>,
    ) -> Result<Vec<u8>, Unread> {
        let bytes = self.read_blob(row, range).await?;
        for (index, slot) in find_group(groups, row.group).into_iter().flat_map(Group::present) {
            self.placement.bad_copy(BadCopy { row: *row, index, disk: slot.disk });
        }
        Ok(bytes)
    }

    /// Reports a copy that failed although another one served. A disk that is gone as a whole is not reported copy by copy.
    fn passed_over(&self, row: &ExtentRow, index: usize, slot: &Slot, error: &ReadExtentError) {
        let is_being_filled = is_missing(error) && slot.state != SlotState::In;
        if is_being_filled || slot.store.as_ref().is_none_or(|store| store.has_failed()) {
            return;
        }
        if is_missing(error) {
            // Most likely it was moved or freed a moment ago. The placement driver checks that, and logs a repair.
            tracing::debug!(extent = %row.id, disk = %slot.disk, "a copy is missing; read another copy instead");
        } else {
            tracing::warn!(extent = %row.id, disk = %slot.disk, %error, "found a bad copy; read another copy instead");
        }
        self.placement.bad_copy(BadCopy { row: *row, index, disk: slot.disk });
    }
}

/// Checks that the range is within the extent, and that this release can decode it.
fn frames_of<'a>(row: &'a ExtentRow, range: &Range<u32>) -> Result<Frames<'a>, ReadExtentError> {
    if range.start > range.end || range.end > row.plain_len {
        return Err(ReadExtentError::OutOfRange { extent: row.id, from: range.start, to: range.end });
    }
    let frames = Frames::of(&row.codec, row.plain_len, row.stored_len);
    frames.map_err(|error| decode_error(row, row.stored_len.min(row.plain_len), error))
}

fn decode_error(row: &ExtentRow, at: u32, error: DecodeError) -> ReadExtentError {
    let extent = row.id;
    match error {
        DecodeError::UnknownCodec => ReadExtentError::UnknownCodec { extent, codec: row.codec.id },
        DecodeError::NoKey => ReadExtentError::NoKey { extent },
        DecodeError::Damaged => ReadExtentError::Damaged { extent, at, source: None },
    }
}

/// The disks and states of the slots of an extent's group; `None` if the group is unknown.
fn slots_of(groups: &[Group], row: &ExtentRow) -> Option<Vec<(DiskId, SlotState)>> {
    Some(find_group(groups, row.group)?.slots.iter().map(|slot| (slot.disk, slot.state)).collect())
}

fn is_missing(error: &ReadExtentError) -> bool {
    matches!(error, ReadExtentError::Damaged { source: Some(ReadError::NotFound(_)), .. })
}

/// The slots that may have an extent: those that have everything first, another one for each extent so that the disks
/// share the work; then, as a last resort, those that are being filled.
fn in_order(group: &Group, extent: ExtentId) -> Vec<(usize, &Slot)> {
    let (mut held, filling): (Vec<_>, Vec<_>) =
        group.present().partition(|(_, slot)| slot.state == SlotState::In);
    if !held.is_empty() {
        let first = (extent.counter % held.len() as u64) as usize;
        held.rotate_left(first);
    }
    held.extend(filling);
    held
}

/// A range of the stored bytes, from the first copy that has them.
async fn read_copies<'a>(
    group: &'a Group,
    row: &ExtentRow,
    range: &Range<u32>,
    failed: &mut Failed<'a>,
) -> Option<Vec<u8>> {
    for (index, slot) in in_order(group, row.id) {
        match read_fragment(group, index, row, range.clone())
            .await
            .and_then(|bytes| verified(row, range, bytes))
        {
            Ok(bytes) => return Some(bytes),
            Err(error) => failed.push((index, slot, error)),
        }
    }
    None
}

/// Reads a range of the fragment in one slot.
pub(super) async fn read_fragment(
    group: &Group,
    index: usize,
    row: &ExtentRow,
    range: Range<u32>,
) -> Result<Vec<u8>, ReadExtentError> {
    let store = group.slots[index].store.as_ref();
    let store = store.ok_or(ReadExtentError::Io { extent: row.id, source: IoError::Gone })?;
    let id = group.fragment(row.id, row.layout, index);
    store.note_read(id);
    let read = store.read(id, range.clone()).await;
    let bytes = read.map_err(|error| read_error(row.id, range.start, error))?.to_vec();
    let damaged = ReadExtentError::Damaged { extent: row.id, at: range.start, source: None };
    bytes.filter(|bytes| bytes.len() == range.len()).ok_or(damaged)
}

/// Compares a range of the stored bytes with the row, if it is all of them.
pub(super) fn verified(
    row: &ExtentRow,
    range: &Range<u32>,
    bytes: Vec<u8>,
) -> Result<Vec<u8>, ReadExtentError> {
    match *range == (0..row.stored_len) && content_crc(&block_crcs(&bytes)) != row.content_crc {
        true => Err(ReadExtentError::Damaged { extent: row.id, at: 0, source: None }),
        false => Ok(bytes),
    }
}

fn read_error(extent: ExtentId, from: u32, error: ReadError) -> ReadExtentError {
    match error {
        ReadError::Io(source) => ReadExtentError::Io { extent, source },
        ReadError::Damaged { block, .. } => {
            // Block 0 is the header, so it loses all of the fragment.
            let at = block.saturating_sub(1).saturating_mul(types::BLOCK as u32);
            ReadExtentError::Damaged { extent, at, source: Some(error) }
        }
        ReadError::NotFound(_) | ReadError::OutOfRange(_) => {
            ReadExtentError::Damaged { extent, at: from, source: Some(error) }
        }
    }
}
