//! Opens a log, appends to it, and frees its segments.
//!
//! Segments have increasing sequence numbers, and number `n` occupies physical segment `n % segments`. A
//! batch never spans two segments. LSNs are never reused, so a leftover from an earlier pass around the ring
//! cannot be mistaken for a new batch.
//!
//! # Freeing segments
//!
//! A segment is reused only when both of these hold:
//!
//! - The caller no longer needs it ([`Log::free_before`]).
//! - A durable batch carries a flushed mark beyond it. Without that evidence, recovery could not tell a
//!   reused segment from one whose writes were lost.
//!
//! # Opening
//!
//! Writes from before a crash may be anywhere after the recovered end of the log. Opening therefore skips
//! every sequence number that could have been written, and durably writes an empty batch at the start of a
//! free segment. That batch links to the last recovered batch with records, so the torn tail can never
//! reappear.
//!
//! # A full log
//!
//! Ordinary appends leave two segments free. Opening takes one. The other takes the records that undo a torn
//! write, or the empty batch that allows segments to be freed. Trailing segments that contain only empty
//! batches are reused by the next open, so repeated restarts cannot fill the log.

use crate::batch::{Batch, BatchLinks, NOTHING, padded};
use crate::format::{LogGeometry, Lsn};
use crate::recovery::{OpenError, Past, Recovery, Start, blank, find};
use device::{BlockDev, Durability, IoClass, IoFuture};
use parking_lot::Mutex;
use std::collections::VecDeque;
use std::sync::Arc;
use types::BLOCK;

/// The number of segments that ordinary appends leave free: one for the next open, and one for the records
/// that recovery may write.
const RESERVE: u64 = 2;

/// An open log. It can be shared by reference, and batches are ordered as the calls to append them are.
pub struct Log {
    dev: Arc<dyn BlockDev>,
    geometry: LogGeometry,
    tail: Mutex<Tail>,
}

struct Tail {
    /// The LSN of the next batch, if it fits in the current segment.
    next: Lsn,
    previous: Lsn,
    flushed: Lsn,
    /// Sequence numbers of the segments in use, oldest first. The last one is being filled.
    live: VecDeque<u64>,
    /// The batches that are not yet known to be durable, each as its end LSN and the flushed mark in its
    /// header.
    sent: VecDeque<(Lsn, Lsn)>,
    /// The highest flushed mark stored in a batch that is itself durable.
    carried: Lsn,
    /// Recovery does not need the log below this LSN.
    needed: Lsn,
}

impl Tail {
    /// Frees the segments that are no longer needed. A segment is kept until a durable batch records that it
    /// was flushed, so that recovery can tell a reused segment from lost writes.
    fn release(&mut self, geometry: &LogGeometry) {
        let first = geometry.sequence(self.needed.min(self.carried));
        while self.live.len() > 1 && self.live.front().is_some_and(|oldest| *oldest < first) {
            self.live.pop_front();
        }
    }
}

/// Which space an append may take.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Room {
    /// Any free segment except the reserved ones.
    Ordinary,
    /// The reserved segments too, which ensure that a full log can be recovered. Use this only for a few
    /// batches, during recovery or to free space.
    Reserve,
}

/// A batch whose write has been submitted.
pub struct Append {
    /// The LSN at which the batch starts.
    pub lsn: Lsn,
    /// The LSN at which the batch ends. Pass it to [`Log::flushed`] once the batch is durable.
    pub end: Lsn,
    /// Resolves when the batch is written, or when it is durable if that was requested. See [`IoFuture`] for
    /// when the write happens without polling.
    pub written: IoFuture<()>,
}

/// Why a batch was not appended. Nothing was written.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum AppendError {
    /// No segment is free. Call [`Log::free_before`] to free some.
    #[error("the log is full: {live} of {segments} segments are in use")]
    LogFull {
        /// Segments in use.
        live: u64,
        /// The total number of segments.
        segments: u64,
    },
    /// The batch was made for a log with larger segments.
    #[error("batch length {bytes} exceeds the segment size")]
    TooLarge {
        /// The batch's size in bytes.
        bytes: u64,
    },
    /// Sequence numbers ran out.
    #[error("the log has no sequence numbers left")]
    Exhausted,
}

/// How full a log is.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Usage {
    /// Bytes of the segments in use.
    pub used: u64,
    /// The bytes of all segments except the reserved ones. Ordinary appends cannot use more.
    pub capacity: u64,
}

impl Log {
    /// Creates an empty log by durably zeroing the region. The new log starts at [`LogGeometry::first`].
    pub async fn format(dev: &dyn BlockDev, geometry: &LogGeometry) -> Result<(), OpenError> {
        geometry.check(dev)?;
        blank(dev, geometry).await
    }

    /// Opens a log, and returns it with a reader for the recovered batches.
    ///
    /// This flushes the recovered batches, and then durably writes an empty batch to a fresh segment whose
    /// sequence number exceeds any that could have been written. A batch that this recovery did not find
    /// therefore cannot appear in a later one. The flushed mark is unchanged: after its own recovery, the
    /// caller advances it by passing [`Log::end`] to [`Log::flushed`].
    pub async fn open(
        dev: Arc<dyn BlockDev>,
        geometry: LogGeometry,
        start: Start,
    ) -> Result<(Log, Recovery), OpenError> {
        let (recovery, past) = find(Arc::clone(&dev), geometry, start).await?;
        let disk = |source| OpenError::Disk { at: geometry.at, source };
        dev.flush().await.map_err(disk)?;
        let sequence = fresh_sequence(&geometry, &past).ok_or(OpenError::Exhausted)?;
        let lsn = geometry.begin_of(sequence);
        let place =
            BatchLinks { flushed: past.flushed, previous: past.last.unwrap_or(NOTHING), needed: past.needed };
        let opening = Batch::new(&geometry).seal(&geometry.uuid, lsn, place);
        let next = Lsn(lsn.0 + opening.len() as u64);
        let written = dev.write(geometry.offset_of(lsn), vec![opening], Durability::Durable, IoClass::Log);
        written.await.map_err(disk)?;
        let mut live = VecDeque::from(past.live);
        live.push_back(sequence);
        let tail = Mutex::new(Tail {
            next,
            previous: lsn,
            flushed: past.flushed,
            live,
            sent: VecDeque::new(),
            carried: past.flushed,
            needed: past.needed,
        });
        Ok((Log { dev, geometry, tail }, recovery))
    }

    /// Returns the log's location and segment size.
    pub fn geometry(&self) -> &LogGeometry {
        &self.geometry
    }

    /// Creates an empty batch for this log.
    pub fn batch(&self) -> Batch {
        Batch::new(&self.geometry)
    }

    /// Submits a batch after all earlier ones. Several may be in flight. After a crash, a batch is recovered
    /// only if all earlier batches are.
    ///
    /// An empty batch is called a *stamp*. It writes the mark from [`Log::flushed`] to the disk when no other
    /// batch does, so that recovery knows that the log was durable below it.
    pub fn append(&self, batch: Batch, sync: Durability, room: Room) -> Result<Append, AppendError> {
        let (bytes, stamp) = (batch.stored_bytes(), batch.is_empty());
        if bytes > u64::from(self.geometry.segment_bytes) {
            return Err(AppendError::TooLarge { bytes });
        }
        // Submit the write under the lock, so that batches reach the disk's queue in LSN order.
        let mut tail = self.tail.lock();
        let (lsn, fresh) = self.place(&tail, bytes, stamp, room)?;
        let place = BatchLinks { flushed: tail.flushed, previous: tail.previous, needed: tail.needed };
        let buf = batch.seal(&self.geometry.uuid, lsn, place);
        let end = Lsn(lsn.0 + padded(buf.len() as u32));
        if let Some(sequence) = fresh {
            tail.live.push_back(sequence);
        }
        debug_assert!(lsn >= tail.next, "LSNs are never reused");
        debug_assert!(
            tail.live.len() as u64 <= self.geometry.segments(),
            "live segments are not overwritten"
        );
        tail.next = end;
        tail.previous = lsn;
        let mark = tail.flushed;
        tail.sent.push_back((end, mark));
        let written = self.dev.write(self.geometry.offset_of(lsn), vec![buf], sync, IoClass::Log);
        drop(tail);
        Ok(Append { lsn, end, written: Box::pin(async move { written.await.map(drop) }) })
    }

    /// Returns the LSN for a new batch and, if the batch starts a new segment, that segment's sequence
    /// number.
    fn place(
        &self,
        tail: &Tail,
        bytes: u64,
        stamp: bool,
        room: Room,
    ) -> Result<(Lsn, Option<u64>), AppendError> {
        let current = tail.live.back().copied().unwrap_or_default();
        let used = tail.next.0 - self.geometry.begin_of(current).0;
        let fits = used + bytes <= u64::from(self.geometry.segment_bytes);
        let (live, segments) = (tail.live.len() as u64, self.geometry.segments());
        let needed = live + u64::from(!fits);
        let left = match room {
            Room::Ordinary => RESERVE,
            // An empty batch may use the last free segment, because the next open reuses a segment without
            // records.
            Room::Reserve if stamp && fits => 0,
            Room::Reserve => RESERVE - 1,
        };
        if needed + left > segments {
            return Err(AppendError::LogFull { live, segments });
        }
        if fits {
            return Ok((tail.next, None));
        }
        if current >= self.geometry.sequence_max() {
            return Err(AppendError::Exhausted);
        }
        Ok((self.geometry.begin_of(current + 1), Some(current + 1)))
    }

    /// Advances the flushed mark to `lsn`, which the next batch will record. A lower value has no effect.
    ///
    /// `lsn` must be the end of a batch that is durable along with all earlier batches: each was written
    /// durably, or had completed before the start of a flush that has finished.
    pub fn flushed(&self, lsn: Lsn) {
        let mut tail = self.tail.lock();
        assert!(lsn <= tail.next, "what was not appended cannot be durable");
        tail.flushed = tail.flushed.max(lsn);
        while let Some((_, mark)) = tail.sent.front().copied().filter(|(end, _)| *end <= lsn) {
            tail.carried = mark;
            tail.sent.pop_front();
        }
        tail.release(&self.geometry);
    }

    /// Returns the LSN below which the log is known to be durable.
    pub fn flushed_mark(&self) -> Lsn {
        self.tail.lock().flushed
    }

    /// Returns the LSN at which the last appended batch ends.
    pub fn end(&self) -> Lsn {
        self.tail.lock().next
    }

    /// Frees the segments that lie entirely below `lsn`, which must not exceed the flushed mark. Call it once
    /// the position from which recovery starts is durable.
    ///
    /// A segment is actually freed only after a durable batch records that it was flushed. An empty batch is
    /// enough; append it with [`Room::Reserve`] if the log is full.
    pub fn free_before(&self, lsn: Lsn) {
        let mut tail = self.tail.lock();
        assert!(lsn <= tail.flushed, "what is not known to be durable is still needed");
        tail.needed = tail.needed.max(lsn);
        tail.release(&self.geometry);
    }

    /// Returns the first LSN of the oldest segment in use.
    pub fn oldest(&self) -> Lsn {
        self.geometry.begin_of(self.tail.lock().live.front().copied().unwrap_or_default())
    }

    /// Returns the log's used space and capacity.
    pub fn usage(&self) -> Usage {
        let segment = u64::from(self.geometry.segment_bytes);
        let live = self.tail.lock().live.len() as u64;
        Usage { used: live * segment, capacity: (self.geometry.segments() - RESERVE) * segment }
    }
}

/// Picks the sequence number for the first segment after a restart. It maps to the physical segment after the
/// live ones, and exceeds every number that could have been written.
///
/// Each open durably writes its first batch before anything else, and sequence numbers then grow by one. The
/// writer can have entered at most a full ring of segments since the newest batch that recovery found, so a
/// lost or torn batch is at most that far ahead.
fn fresh_sequence(geometry: &LogGeometry, past: &Past) -> Option<u64> {
    let segments = geometry.segments();
    let above = past.sequence.checked_add(segments + 1)?;
    let ahead = (past.next_index + segments - geometry.ring_index(above)) % segments;
    let sequence = above.checked_add(ahead)?;
    debug_assert_eq!(
        geometry.ring_index(sequence),
        past.next_index,
        "the log continues after its live segments"
    );
    (sequence < geometry.sequence_max()).then_some(sequence)
}

const _: () = assert!(crate::batch::HEADER as u64 <= BLOCK, "a header is in one block");
