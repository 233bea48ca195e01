//! Warm-up: fetches the extents of a file range into the read cache, without decoding them.

use std::ops::Range;
use std::pin::pin;
use std::time::{Duration, Instant};

use extents::{ReadExtentError, WarmOutcome};
use futures_util::{StreamExt, stream};
use namespace::{Answer, ExtentRow, Query};
use types::{Errno, FILE_SIZE_MAX, Ino, Nanos};

use super::abandon::unless_abandoned;
use super::{MAP_TRIES, RowsError, SEGMENTS, not_read};
use crate::errno;
use crate::op::{Handle, Outcome, ReadFlags, Warmed};
use crate::throttle::Ticket;
use crate::vfs::Vfs;

/// The longest range of one request.
const LEN_MAX: u64 = 64 << 20;

/// How many extents a request fetches at once. The memory budget bounds the sum of all requests.
const AT_ONCE: usize = 16;

/// The progress of one request.
struct Warming {
    ino: Ino,
    /// What is left to do.
    range: Range<u64>,
    began: Instant,
    fetched: u64,
}

impl Vfs {
    /// Serves [`Op::Warm`](crate::Op::Warm).
    pub(crate) async fn warm(
        &self,
        ino: Ino,
        handle: Handle,
        offset: u64,
        len: u64,
        began: Nanos,
    ) -> Result<Outcome, Errno> {
        if !self.volume.extents.uses_cache() {
            return Err(self.why_uncached());
        }
        if len > LEN_MAX {
            return Err(Errno::EINVAL);
        }
        if len > 0 {
            self.prepare_warming(ino, handle).await?;
        }
        // The caller's clock is this machine's too. Unlike an age, its time stays right if the request waits or is resent.
        let age = Duration::from_nanos(self.volume.now().0.saturating_sub(began.0).max(0) as u64);
        let began = Instant::now().checked_sub(age).ok_or(Errno::EINVAL)?;
        let range = offset..offset.saturating_add(len).min(FILE_SIZE_MAX);
        let (mut warming, mut tries) = (Warming { ino, range, began, fetched: 0 }, 0);
        while !warming.range.is_empty() {
            match self.warm_segments(&mut warming).await {
                Ok(()) => {}
                Err(RowsError::Failed(Errno::ENOSPC)) => self.volume.until_takes_changes().await,
                Err(RowsError::Failed(errno)) => return Err(errno),
                Err(RowsError::Freed(_) | RowsError::Changed) if tries < MAP_TRIES => tries += 1,
                Err(RowsError::Freed(_) | RowsError::Changed) => return Err(Errno::EIO),
            }
        }
        Ok(Outcome::Warmed(Warmed { fetched: warming.fetched }))
    }

    /// Checks that the handle may read the file, and flushes its buffered writes, which have no extents yet.
    async fn prepare_warming(&self, ino: Ino, handle: Handle) -> Result<(), Errno> {
        let node = self.node(ino);
        if self.is_shared() {
            self.prepare_shared_read(&node, handle, ReadFlags::default()).await?;
        } else {
            let attr = self.known_attr(&node).await?;
            self.check_data(&attr, handle.reads())?;
        }
        self.flush_node(&node).await
    }

    /// Caches the extents of the next segments of the map.
    async fn warm_segments(&self, warming: &mut Warming) -> Result<(), RowsError> {
        let (ino, began, Range { start, end }) = (warming.ino, warming.began, warming.range.clone());
        let query = Query::Map { volume: self.volume.id(), ino, start, end, max: SEGMENTS };
        let segments = match self.volume.ask(query).await? {
            Answer::Inline { .. } => Vec::new(),
            Answer::Map { segments, .. } => segments,
            other => return Err(errno::of_wrong_answer(&other).into()),
        };
        let mut rows: Vec<ExtentRow> = segments.iter().filter_map(|segment| Some(segment.data?.0)).collect();
        rows.sort_unstable_by_key(|row| row.holder().id);
        rows.dedup_by_key(|row| row.holder().id);
        unless_abandoned(pin!(self.volume.extents.keep_warm(&rows, began))).await.ok_or(Errno::EINTR)?;
        let fetches: Vec<_> = rows.iter().map(|row| self.warm_extent(row, began)).collect();
        let mut fetches = stream::iter(fetches).buffer_unordered(AT_ONCE);
        while let Some(outcome) = unless_abandoned(pin!(fetches.next())).await.ok_or(Errno::EINTR)? {
            match outcome.map_err(|error| not_read(ino, error))? {
                (WarmOutcome::Stored, bytes) => warming.fetched += bytes,
                (WarmOutcome::AlreadyCached, _) => {}
                (WarmOutcome::NoRoom, _) => return Err(Errno::EFBIG.into()),
                (WarmOutcome::Unavailable, _) => return Err(Errno::EBUSY.into()),
                (WarmOutcome::Disabled, _) => return Err(self.why_uncached().into()),
            }
        }
        warming.range.start = match segments.last() {
            Some(last) if segments.len() == SEGMENTS as usize => last.start + last.len,
            _ => end,
        };
        Ok(())
    }

    /// Caches an extent, and also returns its stored size.
    async fn warm_extent(
        &self,
        row: &ExtentRow,
        began: Instant,
    ) -> Result<(WarmOutcome, u64), ReadExtentError> {
        let bytes = u64::from(row.stored_len);
        let ticket = match self.throttle.if_limited() {
            Some(throttle) => Some(Ticket::paid_in_background(throttle, bytes).await),
            None => None,
        };
        let _memory = self.warming.begin(bytes).await;
        let follow = || Box::pin(crate::follow::follow(&self.volume.session, row));
        let outcome = self.volume.extents.warm(row, began, follow).await?;
        if let Some(ticket) = ticket.filter(|_| matches!(outcome, WarmOutcome::AlreadyCached)) {
            ticket.refund();
        }
        Ok((outcome, bytes))
    }

    fn why_uncached(&self) -> Errno {
        if self.volume.extents.cache_stats().is_some() { Errno::EOPNOTSUPP } else { Errno::ENODEV }
    }
}
