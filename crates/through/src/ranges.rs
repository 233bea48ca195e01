//! lseek(2) with SEEK_DATA and SEEK_HOLE, fallocate(2), and copy_file_range(2), whose copies share extents.

use std::ops::Range;

use namespace::{Command, FallocateMode, Reply};
use types::{BLOCK, Errno, FILE_SIZE_MAX, Ino};
use vfs::{Ctx, Handle, Outcome, SeekTo, errno, kills_priv};

use crate::read::common;
use crate::through::Through;

/// Map segments of the first query and of later ones: data or a hole is near as a rule.
const FEW: u32 = 8;
const MANY: u32 = 4_096;

/// The most bytes of one copy. A longer one is cut short, as copy_file_range(2) allows, and its caller repeats it.
const COPY_MAX: u64 = 1 << 30;

/// A shorter copy is written as new data: sharing would cost a map row, and keep an extent alive, for few bytes.
const SHARE_MIN: u64 = 16 << 10;

/// The most bytes that one call copies as new data.
const BYTES_MAX: u64 = 256 << 10;

/// A place in an open file.
type Position = (Ino, Handle, u64);

impl Through {
    /// Written ranges are data; space that was only preallocated is a hole.
    pub(crate) async fn seek(
        &self,
        ino: Ino,
        handle: Handle,
        offset: u64,
        to: SeekTo,
    ) -> Result<Outcome, Errno> {
        if !handle.reads() && !handle.writes() {
            return Err(Errno::EBADF);
        }
        let (mut at, mut count) = (offset, FEW);
        loop {
            let map = self.map(ino, at..u64::MAX, count).await?;
            let size = map.attr.size;
            if at >= size {
                return match to {
                    // There is a virtual hole at the end of the file, see lseek(2).
                    SeekTo::Hole if offset < size => Ok(Outcome::Offset(size)),
                    _ => Err(Errno::ENXIO),
                };
            }
            let is_end = map.segments.len() < count as usize;
            let known = map.segments.last().filter(|_| !is_end).map_or(size, |last| last.start + last.len);
            let stored = map.segments.iter().filter(|segment| segment.data.is_some());
            let stored = stored.map(|segment| segment.start..segment.start + segment.len);
            let data = std::iter::once(0..map.prefix.len() as u64).chain(stored);
            let data = data.filter_map(|range| common(&range, &(at..known.min(size))));
            if let Some(found) = find(data, at, known.min(size), to) {
                return Ok(Outcome::Offset(found));
            }
            (at, count) = (known, (count * 4).min(MANY));
        }
    }

    pub(crate) async fn fallocate(
        &self,
        ctx: Ctx,
        ino: Ino,
        handle: Handle,
        mode: FallocateMode,
        range: Range<u64>,
    ) -> Result<Outcome, Errno> {
        match () {
            () if !handle.writes() => return Err(Errno::EBADF),
            () if range.is_empty() => return Err(Errno::EINVAL),
            () if range.end > FILE_SIZE_MAX => return Err(Errno::EFBIG),
            () => {}
        }
        let attr = self.attr(ino).await?;
        let kill_priv = self.kill_priv(ino, attr.mode, kills_priv(ctx, &attr)).await?;
        let (offset, len) = (range.start, range.end - range.start);
        let command = Command::Fallocate { ino, mode, offset, len, kill_priv };
        match self.call_when_there_is_room(ctx, command).await? {
            Reply::Attr(_) => Ok(Outcome::Done),
            other => Err(errno::of_wrong_reply(&other)),
        }
    }

    pub(crate) async fn copy_range(
        &self,
        ctx: Ctx,
        from: Position,
        to: Position,
        len: u64,
    ) -> Result<Outcome, Errno> {
        if !from.1.reads() || !to.1.writes() {
            return Err(Errno::EBADF);
        }
        let len = len.min(COPY_MAX).min(self.attr(from.0).await?.size.saturating_sub(from.2));
        if to.2.checked_add(len).is_none_or(|end| end > FILE_SIZE_MAX) {
            return Err(Errno::EFBIG);
        }
        let apart = from.2 + len <= to.2 || to.2 + len <= from.2;
        if from.0 == to.0 && !apart {
            return Err(Errno::EINVAL);
        }
        if len == 0 {
            return Ok(Outcome::Written(0));
        }
        let attr = self.attr(to.0).await?;
        let kill_priv = self.kill_priv(to.0, attr.mode, kills_priv(ctx, &attr)).await?;
        if len >= SHARE_MIN {
            let command = Command::CopyRange {
                from: from.0,
                from_offset: from.2,
                to: to.0,
                to_offset: to.2,
                len,
                kill_priv,
            };
            match self.call_when_there_is_room(ctx, command).await? {
                // The first bytes of one of the files are inline, and cannot be shared.
                Reply::Copied { bytes: 0, .. } => {}
                Reply::Copied { bytes, .. } => return Ok(Outcome::Written(bytes as u32)),
                other => return Err(errno::of_wrong_reply(&other)),
            }
        }
        // At most up to the end of the first block of either file, whose bytes may be inline: the rest can be shared.
        let first = |offset: u64| if offset < BLOCK { BLOCK - offset } else { BYTES_MAX };
        let bytes = self.bytes(from.0, from.2, len.min(first(from.2)).min(first(to.2))).await?;
        if bytes.is_empty() {
            return Ok(Outcome::Written(0));
        }
        self.write_at(ctx, to.0, Some(to.2), &bytes, kill_priv).await.map(Outcome::Written)
    }
}

/// The first byte of data, or of a hole, from `at` up to `end`; `data` has all data ranges there, ascending.
fn find(data: impl Iterator<Item = Range<u64>>, at: u64, end: u64, to: SeekTo) -> Option<u64> {
    let mut hole = at;
    for range in data {
        match to {
            SeekTo::Data => return Some(range.start),
            SeekTo::Hole if range.start > hole => return Some(hole),
            SeekTo::Hole => hole = hole.max(range.end),
        }
    }
    (to == SeekTo::Hole && hole < end).then_some(hole)
}

#[cfg(test)]
mod tests {
    use super::find;
    use vfs::SeekTo::{Data, Hole};

    #[test]
    fn the_first_byte_of_a_kind_is_found() {
        let data = || [10..20, 20..25, 30..40].into_iter();
        assert_eq!([find(data(), 5, 100, Data), find(data(), 5, 100, Hole)], [Some(10), Some(5)]);
        assert_eq!([find(data(), 10, 100, Hole), find(data(), 10, 40, Hole)], [Some(25), Some(25)]);
        assert_eq!(
            find(std::iter::once(10..20), 10, 20, Hole),
            None,
            "it is data up to the end of what is known"
        );
        assert_eq!(
            [find([].into_iter(), 10, 20, Data), find([].into_iter(), 10, 20, Hole)],
            [None, Some(10)]
        );
    }
}
