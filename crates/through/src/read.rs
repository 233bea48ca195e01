//! read(2): reads the current map of the file, then the extents that it names.

use std::ops::Range;

use extents::ReadExtentError;
use futures_util::future::join_all;
use namespace::{Answer, Attr, ExtentRow, MapSegment, Query};
use types::{Errno, Ino};
use vfs::{Handle, Outcome, errno};

use crate::through::Through;

/// The most map segments of one query.
const SEGMENTS: u32 = 4_096;

/// The most extents that one call reads concurrently.
const READS: usize = 16;

/// The retries for a consistent map of a file that is changed all the time. After them, the parts may be of different versions.
const TRIES: u32 = 8;

/// How often a map is read again because one of its extents was freed. Each try loses only to another change of the same range.
const FREED_TRIES: u32 = 1_000;

/// A part of a file's map.
pub(crate) struct Map {
    /// The inline bytes at the start of the file.
    pub(crate) prefix: Vec<u8>,
    pub(crate) segments: Vec<MapSegment>,
    pub(crate) attr: Attr,
}

impl Through {
    pub(crate) async fn read(
        &self,
        ino: Ino,
        handle: Handle,
        offset: u64,
        len: u32,
    ) -> Result<Outcome, Errno> {
        if !handle.reads() {
            return Err(Errno::EBADF);
        }
        Ok(Outcome::Bytes(self.bytes(ino, offset, len.into()).await?))
    }

    /// The map of a range, at most `max` segments of it.
    pub(crate) async fn map(&self, ino: Ino, range: Range<u64>, max: u32) -> Result<Map, Errno> {
        let (volume, start, end) = (self.volume(), range.start, range.end);
        match self.ask(Query::Map { volume, ino, start, end, max }).await? {
            Answer::Inline { bytes, attr } => Ok(Map { prefix: bytes, segments: Vec::new(), attr }),
            Answer::Map { prefix, segments, attr } => Ok(Map { prefix, segments, attr }),
            other => Err(errno::of_wrong_answer(&other)),
        }
    }

    /// A consistent map of a range.
    async fn whole_map(&self, ino: Ino, range: Range<u64>) -> Result<Map, Errno> {
        let mut tries = 0;
        'again: loop {
            let mut map = self.map(ino, range.clone(), SEGMENTS).await?;
            let mut count = map.segments.len();
            while count == SEGMENTS as usize
                && let Some(last) = map.segments.last()
                && last.start + last.len < range.end
            {
                let rest = self.map(ino, last.start + last.len..range.end, SEGMENTS).await?;
                if rest.attr.change != map.attr.change && tries < TRIES {
                    tries += 1;
                    continue 'again;
                }
                count = rest.segments.len();
                map.segments.extend(rest.segments);
            }
            return Ok(map);
        }
    }

    /// The bytes of a range, up to the end of the file.
    pub(crate) async fn bytes(&self, ino: Ino, offset: u64, len: u64) -> Result<Vec<u8>, Errno> {
        let mut tries = 0;
        loop {
            let map = self.whole_map(ino, offset..offset.saturating_add(len)).await?;
            match self.read_map(&map, offset, len).await {
                Ok(bytes) => return Ok(bytes),
                // The range was overwritten or compacted after the map was read.
                Err(ReadExtentError::Freed { .. }) if tries < FREED_TRIES => tries += 1,
                Err(error) => {
                    tracing::error!(ino = ino.0, %error, "cannot read a file");
                    return Err(errno::of_read(&error));
                }
            }
        }
    }

    /// Reads a range of an extent; see [`vfs::read_extent`].
    pub(crate) async fn read_extent(
        &self,
        row: &ExtentRow,
        range: Range<u32>,
    ) -> Result<Vec<u8>, ReadExtentError> {
        vfs::read_extent(&self.extents, self.session.session(), row, range).await
    }

    async fn read_map(&self, map: &Map, offset: u64, len: u64) -> Result<Vec<u8>, ReadExtentError> {
        let end = map.attr.size.min(offset.saturating_add(len)).max(offset);
        let shown = offset..end;
        let mut bytes = vec![0; (end - offset) as usize];
        let place = |part: &Range<u64>| (part.start - offset) as usize..(part.end - offset) as usize;
        if let Some(part) = common(&(0..map.prefix.len() as u64), &shown) {
            bytes[place(&part)].copy_from_slice(&map.prefix[part.start as usize..part.end as usize]);
        }
        let parts = map.segments.iter().filter_map(|segment| {
            let (extent, from) = segment.data?;
            let part = common(&(segment.start..segment.start + segment.len), &shown)?;
            let from = from + (part.start - segment.start) as u32;
            let within = from..from + (part.end - part.start) as u32;
            Some((part, extent, within))
        });
        let parts: Vec<_> = parts.collect();
        for parts in parts.chunks(READS) {
            let reads = parts.iter().map(|(_, extent, within)| self.read_extent(extent, within.clone()));
            for ((part, ..), read) in parts.iter().zip(join_all(reads).await) {
                bytes[place(part)].copy_from_slice(&read?);
            }
        }
        Ok(bytes)
    }
}

/// The intersection of two ranges.
pub(crate) fn common(one: &Range<u64>, other: &Range<u64>) -> Option<Range<u64>> {
    let both = one.start.max(other.start)..one.end.min(other.end);
    (!both.is_empty()).then_some(both)
}
