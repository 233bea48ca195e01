//! Where a file has data and where it has holes: lseek(2) with `SEEK_DATA` and `SEEK_HOLE`.

use std::ops::Range;

use namespace::{Answer, Query};
use types::{BLOCK, Errno, Ino};

use crate::errno;
use crate::layout;
use crate::op::{Handle, Outcome, SeekTo};
use crate::vfs::Vfs;

/// How many map segments the first query asks for, and the most that later queries do. The target is usually
/// close.
const FEW: u32 = 8;
const MANY: u32 = 256;

/// The sorted ranges that contain data in a part of a file. Everything else up to `end` is a hole.
struct Part {
    data: Vec<Range<u64>>,
    end: u64,
}

impl Vfs {
    /// Finds the next data or hole. A block counts as data if any of its bytes was written. Space that was only
    /// preallocated counts as a hole.
    ///
    /// Programs rely on whole blocks: GNU tar writes a corrupt archive if a hole begins in the middle of a sector.
    pub(crate) async fn seek(
        &self,
        ino: Ino,
        handle: Handle,
        offset: u64,
        to: SeekTo,
    ) -> Result<Outcome, Errno> {
        loop {
            match self.seek_once(ino, handle, offset, to).await {
                Err(Errno::ENOSPC) => self.volume.until_takes_changes().await,
                found => return found,
            }
        }
    }

    async fn seek_once(&self, ino: Ino, handle: Handle, offset: u64, to: SeekTo) -> Result<Outcome, Errno> {
        let node = self.node(ino);
        let attr = self.known_attr(&node).await?;
        self.check_data(&attr, handle.reads() || handle.writes())?;
        // The buffered writes and the map are examined one after the other, so no flush may move data between
        // them meanwhile.
        let _no_flush = node.flush.lock().await;
        let attr = self.known_attr(&node).await?;
        let dirty = self.arena.summary(ino);
        let size = Vfs::size_shown(&attr, dirty.as_ref());
        if offset >= size {
            return Err(Errno::ENXIO);
        }
        let records = dirty.map(|dirty| self.arena.records(ino, dirty.last)).unwrap_or_default();
        let written = layout::union(records.iter().map(arena::Record::range));
        let (mut at, mut count) = (block_start(offset), FEW);
        let mut search = Search { to, from: at };
        while at < size {
            let part = self.stored_data(ino, at..size, count).await?;
            count = (count * 4).min(MANY);
            let written = written.iter().map(|range| range.start.max(at)..range.end.min(part.end));
            let data = layout::union(part.data.into_iter().chain(written));
            if let Some(found) = search.advance(&data, part.end) {
                return Ok(Outcome::Offset(found.clamp(offset, size)));
            }
            at = part.end;
        }
        match to {
            // There is an implicit hole at the end of every file.
            SeekTo::Hole => Ok(Outcome::Offset(search.from.clamp(offset, size))),
            SeekTo::Data => Err(Errno::ENXIO),
        }
    }

    /// The committed data ranges at the start of `range`, as far as `count` map segments reach.
    async fn stored_data(&self, ino: Ino, range: Range<u64>, count: u32) -> Result<Part, Errno> {
        let (at, size) = (range.start, range.end);
        let query = Query::Map { volume: self.volume.id(), ino, start: at, end: size, max: count };
        let (prefix, segments) = match self.volume.ask(query).await? {
            Answer::Inline { bytes, .. } => (bytes, Vec::new()),
            Answer::Map { prefix, segments, .. } => (prefix, segments),
            other => return Err(errno::of_wrong_answer(&other)),
        };
        let end = match segments.last() {
            Some(last) if segments.len() == count as usize => (last.start + last.len).min(size),
            _ => size,
        };
        let stored = segments.iter().filter(|segment| segment.data.is_some());
        let stored = stored.map(|segment| segment.start..segment.start + segment.len);
        let data = std::iter::once(0..prefix.len() as u64)
            .chain(stored)
            .map(|range| range.start.max(at)..range.end.min(end))
            .filter(|range| range.start < range.end)
            .collect();
        Ok(Part { data, end })
    }
}

fn block_start(offset: u64) -> u64 {
    offset / BLOCK * BLOCK
}

/// A search for the first block with data, or without any, through consecutive parts of a file.
struct Search {
    to: SeekTo,
    /// The start of the first block that may still be a hole.
    from: u64,
}

impl Search {
    /// Examines the next part, which ends at `end` and has these sorted, disjoint data ranges. Returns the start
    /// of the block if it is found.
    fn advance(&mut self, data: &[Range<u64>], end: u64) -> Option<u64> {
        if self.to == SeekTo::Data {
            return data.first().map(|range| block_start(range.start));
        }
        for range in data {
            if block_start(range.start) > self.from {
                return Some(self.from);
            }
            self.from = range.end.next_multiple_of(BLOCK);
        }
        // If the part ends inside the block, the next part may have data in it.
        (end >= self.from + BLOCK).then_some(self.from)
    }
}

#[cfg(test)]
mod tests {
    use types::BLOCK;

    use super::Search;
    use crate::op::SeekTo::{Data, Hole};

    #[test]
    fn the_first_block_of_a_kind_is_found() {
        let data = [BLOCK + 10..BLOCK + 20, 2 * BLOCK + 30..2 * BLOCK + 40, 4 * BLOCK..5 * BLOCK];
        let find = |to, from| Search { to, from }.advance(&data, 9 * BLOCK);
        assert_eq!(find(Data, 0), Some(BLOCK));
        assert_eq!(find(Hole, 0), Some(0));
        assert_eq!(find(Hole, BLOCK), Some(3 * BLOCK));
        assert_eq!(Search { to: Data, from: 0 }.advance(&[], BLOCK), None);
    }

    #[test]
    fn a_block_is_no_hole_until_all_of_it_is_examined() {
        let mut search = Search { to: Hole, from: 0 };
        assert_eq!(search.advance(&[], 100), None);
        assert_eq!(search.advance(&[200..300, 400..500], BLOCK + 1), None);
        assert_eq!(search.advance(&[], 2 * BLOCK), Some(BLOCK));
    }
}
