//! Data, read.

use std::ops::Range;
use std::sync::Arc;

use extents::ReadExtentError;
use futures_util::future::join_all;
use namespace::{Answer, Attr, ExtentRow, MapSegment, Query};
use types::{Errno, FILE_SIZE_MAX, Ino};

use crate::errno;
use crate::node::Node;
use crate::op::{Handle, Outcome, ReadFlags};
use crate::vfs::Vfs;

/// How many segments are asked for at once.
const SEGMENTS: u32 = 256;

/// How many extents are read at once for one call.
const READS: usize = 16;

/// How many segments are read ahead at once: those of a file that was written from front to back.
const AHEAD_SEGMENTS: u32 = 16;

/// How often a map is read again because one of its extents was freed. Each try loses only to another change of the same range.
const MAP_TRIES: u32 = 1_000;

/// How often a shared mount reads a long map again because the file changed in between. After that, the parts may be of different
/// versions.
const CONSISTENT_TRIES: u32 = 8;

/// How often a read starts again because records were freed under it, before it keeps them from being freed.
const READ_TRIES: u32 = 3;

impl Vfs {
    pub(crate) async fn read(
        &self,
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
                attr.size
            }
        };
        let reach = self.extent_cache.reach();
        let ahead = node.state().stream.note(offset, u64::from(len), reach.unwrap_or(0));
        // Without memory for whole extents each part is read by itself.
        let ahead = ahead.filter(|_| reach.is_some());
        if let Some(range) = ahead.clone().filter(|range| range.start < size) {
            self.read_ahead(ino, range).await;
        }
        let mut has_flushed = false;
        let bytes = loop {
            match self.read_shown(&node, offset, len, ahead.is_some()).await {
                Err(Errno::ENOSPC) => self.volume.until_takes_changes().await,
                // Buffered writes may cover the bytes that are lost. Once they are flushed, the map does not name those.
                Err(Errno::EIO)
                    if !has_flushed && self.arena.has_any(ino, offset..offset.saturating_add(len.into())) =>
                {
                    has_flushed = true;
                    Box::pin(self.flush_node(&node)).await.map_err(|_| Errno::EIO)?;
                }
                read => break read?,
            }
        };
        if !flags.keeps_atime {
            self.touch(&node);
        }
        Ok(Outcome::Bytes(bytes))
    }

    /// The bytes of a file as a caller sees them: records over rows.
    ///
    /// A flush brings records into the rows and then frees them. A read that asked the rows before and the records
    /// after would miss both, so it looks whether any were freed meanwhile.
    async fn read_shown(
        &self,
        node: &Node,
        offset: u64,
        len: u32,
        sequential: bool,
    ) -> Result<Vec<u8>, Errno> {
        for _ in 0..READ_TRIES {
            let before = node.state().mapped;
            let bytes = self.read_once(node, offset, len, sequential).await?;
            if node.state().mapped == before {
                return Ok(bytes);
            }
        }
        let _no_flush = node.flush.lock().await;
        self.read_once(node, offset, len, sequential).await
    }

    async fn read_once(
        &self,
        node: &Node,
        offset: u64,
        len: u32,
        sequential: bool,
    ) -> Result<Vec<u8>, Errno> {
        if self.is_shared() && self.dirty(node).is_none() {
            return self.read_committed(node, offset, len, sequential).await;
        }
        let attr = self.known_attr(node).await?;
        let dirty = self.dirty(node);
        let size = Vfs::size_shown(&attr, dirty.as_ref());
        let len = u64::from(len).min(size.saturating_sub(offset));
        let mut bytes = vec![0; len as usize];
        if len == 0 {
            return Ok(bytes);
        }
        let is_covered = dirty.is_some() && self.arena.covers(node.ino, offset, len);
        if !is_covered {
            self.read_mapped(node.ino, offset, &mut bytes, sequential).await?;
        }
        if dirty.is_some() && self.lay_records(node, offset, &mut bytes)? < len && is_covered {
            // Some were freed in between, which the rows have by now.
            bytes.fill(0);
            self.read_mapped(node.ino, offset, &mut bytes, sequential).await?;
            self.lay_records(node, offset, &mut bytes)?;
        }
        Ok(bytes)
    }

    /// Reads a file that other mounts may be changing. The size comes with the map, so that both are of the same moment.
    async fn read_committed(
        &self,
        node: &Node,
        offset: u64,
        len: u32,
        sequential: bool,
    ) -> Result<Vec<u8>, Errno> {
        if self.current_attr(node).is_some_and(|attr| offset >= attr.size) {
            return Ok(Vec::new());
        }
        let mut bytes = vec![0; u64::from(len).min(FILE_SIZE_MAX.saturating_sub(offset)) as usize];
        let attr = self.read_mapped(node.ino, offset, &mut bytes, sequential).await?;
        bytes.truncate(attr.size.saturating_sub(offset).min(len.into()) as usize);
        Ok(bytes)
    }

    fn lay_records(&self, node: &Node, offset: u64, bytes: &mut [u8]) -> Result<u64, Errno> {
        self.arena.overlay(node.ino, offset, bytes).map_err(|failed| errno::of_memory(&failed))
    }

    /// Fills `bytes`, which are zeros, with what the rows have of the file from `offset` on. What is behind its end
    /// stays zero.
    pub(crate) async fn read_rows(&self, ino: Ino, offset: u64, bytes: &mut [u8]) -> Result<Attr, Errno> {
        self.read_mapped(ino, offset, bytes, false).await
    }

    /// As [`Vfs::read_rows`]; extents that a sequential reader meets are read whole, for its next reads.
    async fn read_mapped(
        &self,
        ino: Ino,
        offset: u64,
        bytes: &mut [u8],
        sequential: bool,
    ) -> Result<Attr, Errno> {
        let mut tries = 0;
        loop {
            let may_retry = self.is_shared() && tries < CONSISTENT_TRIES;
            match self.read_rows_once(ino, offset, bytes, (sequential, may_retry)).await {
                Err(RowsError::Changed) => tries += 1,
                Err(RowsError::Freed(_)) if tries < MAP_TRIES => tries += 1,
                Err(RowsError::Freed(error)) => {
                    tracing::error!(ino = ino.0, %error, "cannot read a file");
                    return Err(errno::of_read(&error));
                }
                Err(RowsError::Failed(errno)) => return Err(errno),
                Ok(attr) => return Ok(attr),
            }
            bytes.fill(0);
        }
    }

    async fn read_rows_once(
        &self,
        ino: Ino,
        offset: u64,
        bytes: &mut [u8],
        (sequential, may_retry): (bool, bool),
    ) -> Result<Attr, RowsError> {
        let mut version = None;
        let end = offset + bytes.len() as u64;
        let mut at = offset;
        loop {
            let query = Query::Map { volume: self.volume.id(), ino, start: at, end, max: SEGMENTS };
            let (prefix, segments, attr) = match self.volume.ask(query).await? {
                Answer::Inline { bytes, attr } => (bytes, Vec::new(), attr),
                Answer::Map { prefix, segments, attr } => (prefix, segments, attr),
                other => return Err(RowsError::Failed(errno::of_wrong_answer(&other))),
            };
            if *version.get_or_insert(attr.change) != attr.change && may_retry {
                return Err(RowsError::Changed);
            }
            let shown = at..end.min(attr.size);
            if let Some(part) = common(&(0..prefix.len() as u64), &shown) {
                let from = &prefix[part.start as usize..part.end as usize];
                bytes[(part.start - offset) as usize..(part.end - offset) as usize].copy_from_slice(from);
            }
            let parts: Vec<Part> = segments.iter().filter_map(|segment| Part::of(segment, &shown)).collect();
            for parts in parts.chunks(READS) {
                // Each into its own piece of the buffer, so that what is kept is copied once.
                let mut rest = &mut *bytes;
                let mut taken = offset;
                let reads: Vec<_> = parts
                    .iter()
                    .map(|part| {
                        let (_, behind) = std::mem::take(&mut rest).split_at_mut((part.at - taken) as usize);
                        let (to, behind) = behind.split_at_mut(part.within.len());
                        taken = part.at + part.within.len() as u64;
                        rest = behind;
                        self.read_part(part, to, sequential)
                    })
                    .collect();
                for read in join_all(reads).await {
                    read.map_err(|error| self.not_read(ino, &error))?;
                }
            }
            match segments.last() {
                Some(last) if segments.len() == SEGMENTS as usize && last.start + last.len < end => {
                    at = last.start + last.len;
                }
                _ => return Ok(attr),
            }
        }
    }

    async fn read_part(&self, part: &Part, to: &mut [u8], sequential: bool) -> Result<(), ReadExtentError> {
        let kept = match sequential {
            true => Some(self.extent_cache.keep(&part.extent).0),
            false => self.extent_cache.find(part.extent.id),
        };
        let within = part.within.start as usize..part.within.end as usize;
        if let Some(slot) = kept {
            match slot.get(&self.volume).await {
                Ok(bytes) => to.copy_from_slice(&bytes[within]),
                // A block of it that was not asked for may be the bad one.
                Err(_) => to.copy_from_slice(&self.volume.read(&part.extent, part.within.clone()).await?),
            }
            return Ok(());
        }
        to.copy_from_slice(&self.volume.read(&part.extent, part.within.clone()).await?);
        Ok(())
    }

    /// Begins to read the extents of a range. They are not waited for, and an error is returned by the read that
    /// needs them.
    async fn read_ahead(&self, ino: Ino, range: Range<u64>) {
        let Ok(runtime) = tokio::runtime::Handle::try_current() else { return };
        if range.is_empty() {
            return;
        }
        let query = Query::Map {
            volume: self.volume.id(),
            ino,
            start: range.start,
            end: range.end,
            max: AHEAD_SEGMENTS,
        };
        let Ok(Answer::Map { segments, .. }) = self.volume.ask(query).await else { return };
        for (extent, _) in segments.iter().filter_map(|segment| segment.data) {
            let (slot, fresh) = self.extent_cache.keep(&extent);
            if fresh {
                let volume = Arc::clone(&self.volume);
                runtime.spawn(async move { slot.get(&volume).await.map(drop) });
            }
        }
    }

    fn not_read(&self, ino: Ino, error: &ReadExtentError) -> RowsError {
        if matches!(error, ReadExtentError::Freed { .. }) {
            return RowsError::Freed(Box::new(error.clone()));
        }
        tracing::error!(ino = ino.0, %error, "cannot read a file");
        RowsError::Failed(errno::of_read(error))
    }
}

/// Why the rows did not give a file's bytes.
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

/// A part of an extent that is to be read.
struct Part {
    /// Where it lies in the file.
    at: u64,
    extent: ExtentRow,
    within: Range<u32>,
}

impl Part {
    fn of(segment: &MapSegment, shown: &Range<u64>) -> Option<Part> {
        let (extent, offset) = segment.data?;
        let range = common(&(segment.start..segment.start + segment.len), shown)?;
        let from = offset + (range.start - segment.start) as u32;
        Some(Part { at: range.start, extent, within: from..from + (range.end - range.start) as u32 })
    }
}

fn common(one: &Range<u64>, other: &Range<u64>) -> Option<Range<u64>> {
    let both = one.start.max(other.start)..one.end.min(other.end);
    (!both.is_empty()).then_some(both)
}
