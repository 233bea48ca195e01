//! Reads an extent from the first slot that has a good copy, and follows it if it has moved.
//!
//! A reader's row is stale once the extent is relocated, and its groups are stale once a slot moves to another disk. In both
//! cases the old copies are deleted, so a missing copy proves nothing until the row and the groups are known to be current.

use std::ops::Range;

use checksum::{block_crcs, content_crc};
use device::IoError;
use namespace::{ExtentRow, SlotState};
use store::{DiskId, ReadError, Verified};
use types::ExtentId;

use super::{CODEC_PLAIN, Extents, ReadExtentError};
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
    pub async fn read_following<F: Future<Output = CurrentRow>>(
        &self,
        row: &ExtentRow,
        range: Range<u32>,
        current_row: impl Fn() -> F,
    ) -> Result<Vec<u8>, ReadExtentError> {
        let mut row = *row;
        // The group as it was after the last refresh, if there was one for this row.
        let mut refreshed = None;
        loop {
            let groups = self.placement.groups();
            let Unread { error, passes } = match self.read_now(&groups, &row, &range).await {
                Ok(bytes) => return Ok(bytes),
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

    /// Asks each slot that may have the extent once.
    async fn read_now(
        &self,
        groups: &[Group],
        row: &ExtentRow,
        range: &Range<u32>,
    ) -> Result<Vec<u8>, Unread> {
        let extent = row.id;
        check_row(row, range).map_err(|error| Unread { error, passes: false })?;
        let Some(group) = find_group(groups, row.group) else {
            return Err(Unread {
                error: ReadExtentError::UnknownGroup { extent, group: row.group },
                passes: true,
            });
        };
        let mut failed = Vec::new();
        for (index, slot) in in_order(group, extent) {
            match read_copy(group, index, slot, row, range.clone()).await {
                Ok(bytes) => {
                    for (index, slot, error) in failed {
                        self.passed_over(row, index, slot, &error);
                    }
                    return Ok(bytes);
                }
                Err(error) => failed.push((index, slot, error)),
            }
        }
        // A disk that cannot be reached may come back, and have a good copy; blocks that it cannot read will not.
        let is_away = group.slots.iter().any(|slot| !slot.is_present());
        let may_return = failed.iter().any(|(_, _, error)| {
            matches!(error, ReadExtentError::Io { source, .. } if is_away || *source == IoError::Gone)
        });
        let passes = may_return || group.slots.iter().all(|slot| slot.state != SlotState::In);
        // That it is not there says least: the others may have had it.
        failed.sort_by_key(|(_, _, error)| is_missing(error));
        let error = failed.into_iter().next().map(|(_, _, error)| error);
        Err(Unread { error: error.unwrap_or(ReadExtentError::Io { extent, source: IoError::Gone }), passes })
    }

    /// Reports a copy that failed although another one served. A disk that is gone as a whole is not reported copy by copy.
    fn passed_over(&self, row: &ExtentRow, index: usize, slot: &Slot, error: &ReadExtentError) {
        if slot.store.as_ref().is_none_or(|store| store.has_failed()) {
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
fn check_row(row: &ExtentRow, range: &Range<u32>) -> Result<(), ReadExtentError> {
    let extent = row.id;
    if range.start > range.end || range.end > row.plain_len {
        return Err(ReadExtentError::OutOfRange { extent, from: range.start, to: range.end });
    }
    if row.codec != CODEC_PLAIN {
        return Err(ReadExtentError::UnknownCodec { extent, codec: row.codec });
    }
    if row.stored_len != row.plain_len {
        return Err(ReadExtentError::Damaged { extent, at: row.stored_len.min(row.plain_len), source: None });
    }
    Ok(())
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

/// Reads a range of the copy in one slot.
async fn read_copy(
    group: &Group,
    index: usize,
    slot: &Slot,
    row: &ExtentRow,
    range: Range<u32>,
) -> Result<Vec<u8>, ReadExtentError> {
    let store = slot.store.as_ref();
    let store = store.ok_or(ReadExtentError::Io { extent: row.id, source: IoError::Gone })?;
    match store.read(group.fragment(row.id, row.layout, index), range.clone()).await {
        Ok(verified) => join(row, &range, &verified),
        Err(error) => Err(read_error(row.id, range.start, error)),
    }
}

/// The bytes of `range` out of the blocks that hold it, compared with the row as far as they tell.
fn join(row: &ExtentRow, range: &Range<u32>, verified: &Verified) -> Result<Vec<u8>, ReadExtentError> {
    let damaged = ReadExtentError::Damaged { extent: row.id, at: range.start, source: None };
    let wanted = (range.end - range.start) as usize;
    let blocks = verified.blocks.iter().map(|buf| buf.len()).sum::<usize>();
    if verified.range.len() != wanted || verified.range.end > blocks {
        return Err(damaged);
    }
    let mut bytes = Vec::with_capacity(wanted);
    let mut at = 0;
    for block in &verified.blocks {
        let from = verified.range.start.clamp(at, at + block.len());
        let to = verified.range.end.clamp(at, at + block.len());
        bytes.extend_from_slice(&block[from - at..to - at]);
        at += block.len();
    }
    let whole = range.start == 0 && range.end == row.stored_len;
    if whole && content_crc(&block_crcs(&bytes)) != row.content_crc {
        return Err(damaged);
    }
    Ok(bytes)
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
