//! Reads: the committed data that a file's map refers to, overlaid with the file's buffered writes.
//!
//! A read looks up the map, gets the extent ranges from the memory cache, read-ahead, the disks or the
//! bucket, fills holes with zeros, and copies the buffered writes over the result. If buffered writes cover
//! the whole range, it skips the map.
//!
//! A read normally holds no lock, so it checks for three races and retries:
//!
//! - A flush commits buffered writes and frees them, between the read of the map and the overlay. The read
//!   would miss those writes. After a few retries it takes the flush lock.
//! - An extent is freed after the map was read, because its range was overwritten or compacted. Extents are
//!   immutable, so this causes an error and never wrong data. The read gets the map again.
//! - On a shared mount, another mount changes the file between two parts of a long map. The file's change
//!   counter reveals that.

mod abandon;
mod chunks;
mod fetch;
mod memory_cache;
mod parts;
mod warm;

use std::ops::Range;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use extents::{Caching, ReadExtentError};
use futures_util::future::BoxFuture;
use namespace::{Answer, Attr, Lease, Query};
use types::{Errno, FILE_SIZE_MAX, Ino};

pub use self::abandon::Abandonment;
pub(crate) use self::abandon::unless_abandoned;
pub use self::chunks::Chunks;
use self::fetch::Placed;
pub(crate) use self::fetch::fetch;
pub(crate) use self::memory_cache::MemoryCache;
pub use self::memory_cache::MemoryCacheStats;
pub(crate) use self::parts::{Part, merge};
use crate::errno;
use crate::node::Node;
use crate::op::{Handle, Outcome, ReadFlags};
use crate::read_ahead::{Batch, Read};
use crate::vfs::Vfs;

/// How many segments are asked for at once.
const SEGMENTS: u32 = 256;

/// How many times a map is read again because one of its extents was freed. An attempt fails only if the same
/// range has changed again.
const MAP_TRIES: u32 = 1_000;

/// How often a shared mount reads a long map again because the file changed in between. After that, the parts may be of different
/// versions.
const CONSISTENT_TRIES: u32 = 8;

/// How many times a read restarts because a flush freed buffered writes under it, before it blocks flushes.
const READ_TRIES: u32 = 3;

/// Where a read may find its data before it asks the disks.
#[derive(Clone, Copy)]
struct Sources<'a> {
    /// The read-ahead batches that overlap its range.
    ahead: &'a [Arc<Batch>],
    caching: Caching,
    /// If the read uses the memory cache: a flag that is set when it misses there.
    has_missed: Option<&'a AtomicBool>,
}

impl Vfs {
    pub(crate) async fn read(
        &self,
        ctx: crate::Ctx,
        ino: Ino,
        handle: Handle,
        offset: u64,
        len: u32,
        flags: ReadFlags,
    ) -> Result<Outcome, Errno> {
        let node = self.node(ino);
        let size = match self.is_shared() {
            true => Box::pin(self.prepare_shared_read(&node, handle, flags)).await?,
            false => {
                let attr = self.known_attr(&node).await?;
                self.check_data(&attr, handle.reads())?;
                self.check_device_intact(ino, handle)?;
                attr.size
            }
        };
        let range = offset..offset.saturating_add(len.into());
        let uses_memory_cache = flags.uses_memory_cache && len <= memory_cache::READ_MAX;
        let (wanted, is_direct) = (range.start..range.end.min(size), flags.direct);
        let read = Read { handle, range: wanted, size, is_direct, uses_memory_cache };
        let (ahead, caching) = match flags.bypasses_cache {
            true => (Vec::new(), Caching::HitsOnly),
            false => (self.read_ahead.note(&self.volume, ino, &read).await, Caching::Use),
        };
        let has_missed = AtomicBool::new(false);
        let sources =
            Sources { ahead: &ahead, caching, has_missed: uses_memory_cache.then_some(&has_missed) };
        let mut has_flushed = false;
        let chunks = loop {
            match self.read_untorn(&node, offset, len, sources).await {
                Err(Errno::ENOSPC) => Box::pin(self.volume.until_takes_changes()).await,
                // Buffered writes may cover the unreadable bytes. After a flush, the map no longer refers to
                // those bytes.
                Err(Errno::EIO) if !has_flushed && self.arena.has_any(ino, range.clone()) => {
                    has_flushed = true;
                    Box::pin(self.flush_node(&node)).await.map_err(|_| Errno::EIO)?;
                }
                read => break read?,
            }
        };
        // The page cache would have served this read for free. Without a lease, it has asked the service for the map.
        if uses_memory_cache && !has_missed.load(Ordering::Relaxed) && self.holds_read_lease(ino) {
            self.throttle.refund_read(chunks.len() as u64);
        }
        if !flags.keeps_atime {
            self.touch(ctx, &node);
        }
        Ok(if flags.vectored { Outcome::Chunks(chunks) } else { Outcome::Bytes(chunks.into_vec()) })
    }

    /// Like [`Vfs::read_shown`], but repeats a read that a truncation has overlapped. It would pad the new map to the old size.
    async fn read_untorn(
        &self,
        node: &Node,
        offset: u64,
        len: u32,
        sources: Sources<'_>,
    ) -> Result<Chunks, Errno> {
        let mut no_truncation = None;
        loop {
            let before = node.state().truncations;
            let chunks = self.read_shown(node, offset, len, sources).await?;
            if no_truncation.is_some() || before.is_multiple_of(2) && node.state().truncations == before {
                return Ok(chunks);
            }
            no_truncation = Some(node.size.read().await);
        }
    }

    /// Reads a range of a file, including its buffered writes.
    ///
    /// A flush commits buffered writes and then frees them. A read that saw the map before the commit and the
    /// arena after the free would miss those writes, so it retries if any were freed meanwhile.
    async fn read_shown(
        &self,
        node: &Node,
        offset: u64,
        len: u32,
        sources: Sources<'_>,
    ) -> Result<Chunks, Errno> {
        for _ in 0..READ_TRIES {
            let before = node.state().mapped;
            let chunks = self.read_once(node, offset, len, sources).await?;
            if node.state().mapped == before {
                return Ok(chunks);
            }
        }
        let _no_flush = node.flush.lock().await;
        self.read_once(node, offset, len, sources).await
    }

    async fn read_once(
        &self,
        node: &Node,
        offset: u64,
        len: u32,
        sources: Sources<'_>,
    ) -> Result<Chunks, Errno> {
        if self.is_shared() && self.dirty(node).is_none() {
            return self.read_committed(node, offset, len, sources).await;
        }
        let attr = self.known_attr(node).await?;
        let dirty = self.dirty(node);
        let size = Vfs::size_shown(&attr, dirty.as_ref());
        let len = u64::from(len).min(size.saturating_sub(offset));
        if len == 0 {
            return Ok(Chunks::default());
        }
        let range = offset..offset + len;
        if dirty.is_some() && self.arena.covers(node.ino, offset, len) {
            let mut bytes = vec![0; len as usize];
            // If some of the buffered writes were freed in between, they are in the map by now.
            if self.lay_records(node, offset, &mut bytes)? == len {
                return Ok(bytes.into());
            }
        }
        let chunks = self.read_mapped(node.ino, &range, sources).await?.0.resized(len as usize);
        if dirty.is_none() || !self.arena.has_any(node.ino, range) {
            return Ok(chunks);
        }
        let mut bytes = chunks.into_vec();
        self.lay_records(node, offset, &mut bytes)?;
        Ok(bytes.into())
    }

    /// Reads a file that other mounts may be changing. The size is taken from the same answer as the map, so
    /// that the two are consistent.
    async fn read_committed(
        &self,
        node: &Node,
        offset: u64,
        len: u32,
        sources: Sources<'_>,
    ) -> Result<Chunks, Errno> {
        if self.current_attr(node).is_some_and(|attr| offset >= attr.size) {
            return Ok(Chunks::default());
        }
        let range = offset..offset + u64::from(len).min(FILE_SIZE_MAX.saturating_sub(offset));
        let (chunks, attr) = self.read_mapped(node.ino, &range, sources).await?;
        Ok(chunks.resized(attr.size.min(range.end).saturating_sub(offset) as usize))
    }

    fn lay_records(&self, node: &Node, offset: u64, bytes: &mut [u8]) -> Result<u64, Errno> {
        self.arena.overlay(node.ino, offset, bytes).map_err(|failed| errno::of_memory(&failed))
    }

    /// Fills `bytes` with the committed bytes of the file from `offset` on, and with zeros after its end.
    pub(crate) async fn read_rows(&self, ino: Ino, offset: u64, bytes: &mut [u8]) -> Result<Attr, Errno> {
        let range = offset..offset + bytes.len() as u64;
        // The type is erased, because the compiler otherwise exceeds its recursion limit in the callers of a
        // flush.
        let sources = Sources { ahead: &[], caching: Caching::HitsOnly, has_missed: None };
        let read: BoxFuture<'_, _> = Box::pin(self.read_mapped(ino, &range, sources));
        let (chunks, attr) = Abandonment::scope(None, read).await?;
        let mut filled = 0;
        for slice in chunks.slices() {
            bytes[filled..][..slice.len()].copy_from_slice(slice);
            filled += slice.len();
        }
        bytes[filled..].fill(0);
        Ok(attr)
    }

    /// The committed bytes of a range, up to the end of the file.
    async fn read_mapped(
        &self,
        ino: Ino,
        range: &Range<u64>,
        sources: Sources<'_>,
    ) -> Result<(Chunks, Attr), Errno> {
        let mut tries = 0;
        loop {
            let may_retry = self.is_shared() && tries < CONSISTENT_TRIES;
            match self.read_mapped_once(ino, range, sources, may_retry).await {
                Err(RowsError::Changed) => tries += 1,
                Err(RowsError::Freed(_)) if tries < MAP_TRIES => tries += 1,
                Err(RowsError::Freed(error)) => {
                    tracing::error!(ino = ino.0, %error, "cannot read a file");
                    return Err(errno::of_read(&error));
                }
                Err(RowsError::Failed(errno)) => return Err(errno),
                Ok(read) => return Ok(read),
            }
        }
    }

    async fn read_mapped_once(
        &self,
        ino: Ino,
        range: &Range<u64>,
        sources: Sources<'_>,
        may_retry: bool,
    ) -> Result<(Chunks, Attr), RowsError> {
        let (mut chunks, mut version, mut at) = (Chunks::default(), None, range.start);
        loop {
            let query =
                Query::Map { volume: self.volume.id(), ino, start: at, end: range.end, max: SEGMENTS };
            let (prefix, segments, attr) = match self.volume.ask(query).await? {
                Answer::Inline { bytes, attr } => (bytes, Vec::new(), attr),
                Answer::Map { prefix, segments, attr } => (prefix, segments, attr),
                other => return Err(RowsError::Failed(errno::of_wrong_answer(&other))),
            };
            if *version.get_or_insert(attr.change) != attr.change && may_retry {
                return Err(RowsError::Changed);
            }
            // An answer with the maximum number of segments says nothing about the bytes after its last
            // segment.
            let end = match segments.last() {
                Some(last) if segments.len() == SEGMENTS as usize => range.end.min(last.start + last.len),
                _ => range.end,
            };
            let shown = at..end.min(attr.size);
            let parts: Vec<Part> = segments.iter().filter_map(|segment| Part::of(segment, &shown)).collect();
            let placed = unless_abandoned(pin!(self.fetch_parts(parts, sources))).await;
            let placed = placed.ok_or(Errno::EINTR)?;
            // Bytes that no extent contains are inline at the start of the file, and zeros elsewhere.
            let pad = |chunks: &mut Chunks, until: u64| {
                let from = (range.start + chunks.len() as u64).min(prefix.len() as u64);
                chunks.pad(until.saturating_sub(range.start) as usize, &prefix[from as usize..]);
            };
            for (at, bytes) in placed.map_err(|error| not_read(ino, error))? {
                pad(&mut chunks, at);
                chunks.push(bytes);
            }
            pad(&mut chunks, shown.end);
            if end == range.end {
                return Ok((chunks, attr));
            }
            at = end;
        }
    }

    /// Returns the bytes of `parts`, in the order of the file.
    async fn fetch_parts(
        &self,
        parts: Vec<Part>,
        sources: Sources<'_>,
    ) -> Result<Vec<Placed>, ReadExtentError> {
        let Some(has_missed) = sources.has_missed else {
            return fetch(&self.volume, parts, sources.ahead, sources.caching).await;
        };
        let cache = &self.read_ahead.memory_cache;
        let (mut placed, misses) = cache.lookup(&parts);
        if !misses.is_empty() {
            has_missed.store(true, Ordering::Relaxed);
            let fetched =
                Box::pin(fetch(&self.volume, misses.clone(), sources.ahead, sources.caching)).await?;
            cache.insert(&misses, &fetched);
            placed.extend(fetched);
            placed.sort_unstable_by_key(|(at, _)| *at);
        }
        Ok(placed)
    }

    fn holds_read_lease(&self, ino: Ino) -> bool {
        self.leases().is_some_and(|leases| leases.holds(ino, Lease::Read))
    }
}

fn not_read(ino: Ino, error: ReadExtentError) -> RowsError {
    if matches!(error, ReadExtentError::Freed { .. }) {
        return RowsError::Freed(Box::new(error));
    }
    tracing::error!(ino = ino.0, %error, "cannot read a file");
    RowsError::Failed(errno::of_read(&error))
}

/// Why a file's committed data could not be read.
enum RowsError {
    /// An extent was freed: the file was changed after its map was read.
    Freed(Box<ReadExtentError>),
    /// Another mount changed the file between two parts of its map.
    Changed,
    Failed(Errno),
}

impl From<Errno> for RowsError {
    fn from(errno: Errno) -> RowsError {
        RowsError::Failed(errno)
    }
}
