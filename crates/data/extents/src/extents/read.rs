//! Reads an extent from a good copy, from its shards or from the bucket, and follows it if it has moved.
//!
//! A reader's row is stale once the extent is relocated, and its groups are stale once a slot moves to another disk. In both
//! cases the old copies are deleted, so a missing copy proves nothing until the row and the groups are known to be current.
//!
//! A following read therefore loops:
//!
//! 1. Try every slot of the extent's group that may have the data.
//! 2. On failure, ask the metadata service for the current row. If the row has changed, start again with it.
//!    If the extent was freed, report that.
//! 3. If the extent is also in the bucket, read it from there.
//! 4. If the failure is transient (a disk is unreachable, or too few slots are complete), wait for the groups
//!    to change and start again.
//! 5. Otherwise refresh the groups and read again. The error is final only if the group's slots were the same
//!    in a refresh before the read and in one after it.
//!
//! A repacked extent is read from its carrier, which is the only extent that the disks, the bucket and the cache know. A page that
//! repacking has dropped counts as freed.
//!
//! A bad copy that another copy makes up for is reported to the placement driver, which repairs it. So is a bad last
//! copy, whose files the check then names.

pub(super) mod cached;
pub(super) mod call;
mod copies;
mod current;
mod parts;
mod ranges;

use std::ops::Range;
use std::time::Duration;

use codec::{DecodeError, Frames};
use device::{Bytes, IoBuf, IoError};
use namespace::{ExtentRow, SlotState};
use store::{BucketError, DiskId, ReadError, Reader};

use self::call::Caller;
use self::copies::{Wanted, read_copies};
pub use self::current::CurrentRow;
use super::shards::read_shards;
use super::{Extents, ReadExtentError};
use crate::bucket::read_from_bucket;
use crate::placement::{BadCopy, Group, Slot, find_group};
use crate::selector::{Access, count_bucket_read};

/// What a read does with the stored bytes that it has fetched.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Delivery {
    Decoded,
    /// A whole extent is also offered to the read cache.
    DecodedAndCached,
    Stored,
}

/// Why no disk could serve a read.
struct ReadFailure {
    error: ReadExtentError,
    /// Whether the failure is transient: a good copy may be on an unreachable disk, or is still being
    /// rebuilt.
    passes: bool,
}

/// The most unreadable extents that are remembered as reported.
const REPORTED_MAX: usize = 1_024;

/// After this time such an extent is reported again, because the report may have been dropped, or the leader replaced.
const REPORT_AGAIN: Duration = Duration::from_secs(300);

impl Extents {
    /// Reads `range` of an extent's plaintext from the location in `row`. Mounts use
    /// [`Extents::read_cached`].
    ///
    /// All returned bytes are verified: the store checks the block checksums, and a read of a whole extent is
    /// also checked against the row. If a copy fails, another is tried. While the only disks that may have
    /// the data are temporarily unreachable, this waits. Dropping the future is safe.
    pub async fn read(&self, row: &ExtentRow, range: Range<u32>) -> Result<Vec<u8>, ReadExtentError> {
        loop {
            let groups = self.placement.groups();
            match self.read_now(&groups, row, &range, Access::Random, Delivery::Decoded).await {
                Ok(bytes) => return Ok(bytes.into()),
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
    ) -> Result<Bytes, ReadExtentError> {
        self.read_following_as(row, range, Delivery::Decoded, current_row).await
    }

    async fn read_following_as<F: Future<Output = CurrentRow>>(
        &self,
        row: &ExtentRow,
        range: Range<u32>,
        delivery: Delivery,
        current_row: impl Fn() -> F,
    ) -> Result<Bytes, ReadExtentError> {
        let mut row = *row;
        // The slots of the extent's placement group after the last refresh, if there was one for this row.
        let mut refreshed = None;
        loop {
            let groups = self.placement.groups();
            let ReadFailure { error, passes } =
                match self.read_now(&groups, &row, &range, Access::Random, delivery).await {
                    Ok(bytes) => return Ok(bytes),
                    Err(unread) => unread,
                };
            if matches!(error, ReadExtentError::Freed { .. }) {
                return Err(error);
            }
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
                match Box::pin(self.read_instead_of_disks(&groups, &row, &range, delivery)).await {
                    Ok(bytes) => return Ok(bytes),
                    Err(unread) => awaits_bucket = unread.passes,
                }
            }
            if awaits_bucket {
                self.placement.changed(&groups).await;
                continue;
            }
            // An empty group list means that the placement has not started yet, so wait. If only this group
            // is unknown, a refresh shows whether it exists.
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

    fn caller(&self, access: Access) -> Caller<'_> {
        Caller { selector: self.placement.selector(), access, volume: self.volume }
    }

    /// Asks each slot that may have the extent once.
    #[border::boxed]
    async fn read_now(
        &self,
        groups: &[Group],
        row: &ExtentRow,
        range: &Range<u32>,
        access: Access,
        delivery: Delivery,
    ) -> Result<Bytes, ReadFailure> {
        if row.is_offloaded() {
            return Box::pin(self.read_blob(row, range, Reader::Application, delivery)).await;
        }
        let frames = frames_of(row, range).map_err(|error| ReadFailure { error, passes: false })?;
        let Some(group) = find_group(groups, row.group) else {
            return Err(ReadFailure {
                error: ReadExtentError::UnknownGroup { extent: row.id, group: row.group },
                passes: true,
            });
        };
        let holder = row.holder();
        let (caller, mut wanted) =
            (self.caller(access), Wanted::new(group, &holder, stored_of(row, &frames, range)));
        fetch(caller, &mut wanted).await;
        if wanted.bytes.is_none() {
            wanted.bytes = Box::pin(parts::read_in_parts(caller, &wanted)).await;
        }
        self.finish(row, &frames, range, wanted, delivery)
    }

    /// Finishes a read from disks. It reports bad copies, and decodes the data or classifies the failure.
    fn finish(
        &self,
        row: &ExtentRow,
        frames: &Frames<'_>,
        range: &Range<u32>,
        wanted: Wanted<'_>,
        delivery: Delivery,
    ) -> Result<Bytes, ReadFailure> {
        let Wanted { group, row: holder, mut failed, bytes, .. } = wanted;
        if let Some(bytes) = bytes {
            for (index, slot, error) in failed {
                self.passed_over(holder, index, slot, &error);
            }
            return self.deliver(row, frames, range, bytes, delivery);
        }
        self.report_unreadable(holder, &failed);
        let extent = row.id;
        // An unreachable disk may return with a good copy, so that failure is transient. Unreadable blocks
        // are permanent.
        let is_away = group.slots.iter().any(|slot| !slot.is_present());
        let may_return = failed.iter().any(|(_, _, error)| {
            matches!(error, ReadExtentError::Io { source, .. } if is_away || *source == IoError::Gone)
        });
        let passes = may_return
            || group.slots.iter().filter(|slot| slot.state == SlotState::In).count() < group.needed.into();
        // Report "not found" only as a last resort, because a disk with another error may have had the copy.
        failed.sort_by_key(|(_, _, error)| is_missing(error));
        let error = failed.into_iter().next().map(|(_, _, error)| error);
        Err(ReadFailure {
            error: error.unwrap_or(ReadExtentError::Io { extent, source: IoError::Gone }),
            passes,
        })
    }

    async fn read_blob(
        &self,
        row: &ExtentRow,
        range: &Range<u32>,
        reader: Reader,
        delivery: Delivery,
    ) -> Result<Bytes, ReadFailure> {
        let frames = frames_of(row, range).map_err(|error| ReadFailure { error, passes: false })?;
        let (holder, stored) = (row.holder(), stored_of(row, &frames, range));
        count_bucket_read(stored.len());
        let read = Box::pin(read_from_bucket(self.placement.as_ref(), &holder, stored, reader));
        let bytes = budget::volume_scope(self.volume, read).await;
        let bytes = bytes.map_err(|why| ReadFailure {
            passes: matches!(why, BucketError::Unavailable(_)),
            error: ReadExtentError::Bucket { extent: row.id, why },
        })?;
        self.deliver(row, &frames, range, bytes, delivery)
    }

    fn deliver(
        &self,
        row: &ExtentRow,
        frames: &Frames<'_>,
        range: &Range<u32>,
        stored: Bytes,
        delivery: Delivery,
    ) -> Result<Bytes, ReadFailure> {
        match delivery {
            Delivery::Decoded => {}
            Delivery::DecodedAndCached => self.offer(row, &stored),
            Delivery::Stored => return Ok(stored),
        }
        self.decode(row, frames, range, stored)
    }

    /// Decodes the stored bytes into the plaintext of `range`. Uncompressed, unencrypted data is returned
    /// without copying.
    fn decode(
        &self,
        row: &ExtentRow,
        frames: &Frames<'_>,
        range: &Range<u32>,
        stored: Bytes,
    ) -> Result<Bytes, ReadFailure> {
        if frames.is_plain() && stored.len() == range.len() {
            return Ok(stored);
        }
        let mut plain = IoBuf::for_overwrite(range.len());
        let decoded = codec::decode_into(frames, self.key.get(), range, &stored, &mut plain[..range.len()]);
        decoded.and_then(|()| plain.slice(0..range.len()).ok_or(DecodeError::Damaged)).map_err(|error| {
            ReadFailure { error: decode_error(row, frames.stored(range).start, error), passes: false }
        })
    }

    /// Reads an extent from the bucket after all its disks failed to serve it, and reports their copies as
    /// bad.
    async fn read_instead_of_disks(
        &self,
        groups: &[Group],
        row: &ExtentRow,
        range: &Range<u32>,
        delivery: Delivery,
    ) -> Result<Bytes, ReadFailure> {
        let bytes = self.read_blob(row, range, Reader::Application, delivery).await?;
        for (index, slot) in find_group(groups, row.group).into_iter().flat_map(Group::present) {
            self.placement.bad_copy(BadCopy { row: row.holder(), index, disk: slot.disk });
        }
        Ok(bytes)
    }

    /// Reports the corrupt copies of an extent that could not be read. It does so rarely, because applications retry,
    /// and each report makes the leader search all disks.
    fn report_unreadable(&self, row: &ExtentRow, failed: &[(usize, &Slot, ReadExtentError)]) {
        let is_due = || {
            let (now, mut reported) = (self.placement.now().unwrap_or_default(), self.reported.lock());
            if reported.get(&row.id).is_some_and(|at| now < *at + REPORT_AGAIN) {
                return false;
            }
            if reported.len() >= REPORTED_MAX {
                reported.clear();
            }
            reported.insert(row.id, now);
            true
        };
        let corrupt = || failed.iter().filter(|(_, _, error)| is_corrupt(error));
        if corrupt().next().is_some() && is_due() {
            for (index, slot, _) in corrupt() {
                self.placement.bad_copy(BadCopy { row: *row, index: *index, disk: slot.disk });
            }
        }
    }

    /// Reports a bad copy for repair after another copy served the read. Copies on a failed disk are not
    /// reported individually.
    fn passed_over(&self, row: &ExtentRow, index: usize, slot: &Slot, error: &ReadExtentError) {
        let is_being_filled = is_missing(error) && slot.state != SlotState::In;
        if is_being_filled || slot.store.as_ref().is_none_or(|store| store.has_failed()) {
            return;
        }
        if is_missing(error) {
            // The extent was most likely moved or freed a moment ago. The placement driver checks that, and
            // logs any repair.
            tracing::debug!(extent = %row.id, disk = %slot.disk, "a copy is missing; read another copy instead");
        } else {
            tracing::warn!(extent = %row.id, disk = %slot.disk, %error, "found a bad copy; read another copy instead");
        }
        self.placement.bad_copy(BadCopy { row: *row, index, disk: slot.disk });
    }
}

/// Asks the slots of a group for a range, each of them once.
async fn fetch(caller: Caller<'_>, wanted: &mut Wanted<'_>) {
    if wanted.group.redundancy().is_coded() {
        let read = read_shards(caller, wanted.group, wanted.row, &wanted.stored, &mut wanted.failed);
        wanted.bytes = Box::pin(read).await;
    } else {
        Box::pin(read_copies(caller, std::slice::from_mut(wanted))).await;
    }
}

/// Checks that the range is within the extent, and that this release can decode it.
fn frames_of<'a>(row: &'a ExtentRow, range: &Range<u32>) -> Result<Frames<'a>, ReadExtentError> {
    if range.start > range.end || range.end > row.plain_len {
        return Err(ReadExtentError::OutOfRange { extent: row.id, from: range.start, to: range.end });
    }
    let frames = match row.packed {
        None => Frames::of(&row.codec, row.plain_len, row.stored_len),
        Some(_) if row.has(range) => Frames::whole(&row.codec, row.plain_len),
        Some(_) => return Err(ReadExtentError::Freed { extent: row.id }),
    };
    frames.map_err(|error| decode_error(row, row.stored_len.min(row.plain_len), error))
}

/// The stored bytes of the extent's holder that a range of the plaintext needs.
fn stored_of(row: &ExtentRow, frames: &Frames<'_>, range: &Range<u32>) -> Range<u32> {
    let Some(packed) = row.packed else { return frames.stored(range) };
    let Range { start, end } = frames.packed(&packed.kept, range);
    packed.offset.saturating_add(start)..packed.offset.saturating_add(end)
}

fn decode_error(row: &ExtentRow, at: u32, error: DecodeError) -> ReadExtentError {
    let extent = row.id;
    match error {
        DecodeError::UnknownCodec if row.codec.is_placeholder() => {
            ReadExtentError::Damaged { extent, at: 0, source: None }
        }
        DecodeError::UnknownCodec => ReadExtentError::UnknownCodec { extent, codec: row.codec.id },
        DecodeError::NoKey => ReadExtentError::NoKey { extent },
        DecodeError::Damaged => ReadExtentError::Damaged { extent, at, source: None },
    }
}

/// The disks and states of the slots of an extent's group; `None` if the group is unknown.
fn slots_of(groups: &[Group], row: &ExtentRow) -> Option<Vec<(DiskId, SlotState)>> {
    Some(find_group(groups, row.group)?.slots.iter().map(|slot| (slot.disk, slot.state)).collect())
}

fn is_corrupt(error: &ReadExtentError) -> bool {
    has_bad_block(error) || matches!(error, ReadExtentError::Damaged { .. }) && !is_missing(error)
}

/// Whether a disk has failed on some block of the range, so that it may have the others.
fn has_bad_block(error: &ReadExtentError) -> bool {
    match error {
        ReadExtentError::Damaged { source, .. } => matches!(source, Some(ReadError::Damaged { .. })),
        // An agent answers with `EACCES` if the node has lost its session.
        ReadExtentError::Io { source: IoError::Failed { errno, .. }, .. } => *errno != types::Errno::EACCES,
        _ => false,
    }
}

fn is_missing(error: &ReadExtentError) -> bool {
    matches!(error, ReadExtentError::Damaged { source: Some(ReadError::NotFound(_)), .. })
}
