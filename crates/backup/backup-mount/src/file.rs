//! An open file. Its content is its inline bytes and its ranges, with its logged writes over them.

use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use backup_format::{ChunkRef, Content, Entry, Error, Key, Keys, Slice};
use namespace::NewKind;
use parking_lot::Mutex;
use types::Ino;

use crate::error::RequestError;
use crate::read_ahead::{self, Stream};
use crate::volume::Volume;

/// The part of a file in which a search for a hole begins, and the largest one that it reads at once.
const SEARCH_BYTES_FIRST: u64 = 1 << 20;
const SEARCH_BYTES_MAX: u64 = 128 << 20;

/// Bytes of a file that are no hole.
#[derive(Clone)]
struct Piece {
    range: Range<u64>,
    /// `None` if the cluster could not read them.
    data: Option<Slice>,
}

impl Piece {
    fn at(offset: u64, data: Slice) -> Piece {
        Piece { range: offset..offset + u64::from(data.len), data: Some(data) }
    }

    /// `None` for preallocated space, which is a hole here.
    fn of(entry: &Entry) -> Option<Piece> {
        match *entry {
            Entry::Range { offset, content: Content::Data(data), .. } => Some(Piece::at(offset, data)),
            Entry::Range { offset, len, content: Content::Unreadable, .. } => {
                Some(Piece { range: offset..offset + len, data: None })
            }
            _ => None,
        }
    }

    fn clip(&self, within: &Range<u64>) -> Option<Piece> {
        let (start, end) = (self.range.start.max(within.start), self.range.end.min(within.end));
        (start < end).then(|| Piece {
            range: start..end,
            data: self.data.map(|data| data.part((start - self.range.start) as u32, (end - start) as u32)),
        })
    }
}

pub(crate) struct OpenFile {
    volume: Arc<Volume>,
    ino: Ino,
    /// Its size before and after the logged writes.
    base_size: u64,
    size: u64,
    inline: Option<Piece>,
    /// In the order in which they apply.
    logged: Vec<Piece>,
    stream: Mutex<Stream>,
}

impl OpenFile {
    pub(crate) async fn open(volume: Arc<Volume>, ino: Ino) -> Result<OpenFile, RequestError> {
        let keys = vec![Keys::only(Key::inode(ino)), Keys::only(Key::inline(ino)), Keys::logged(ino)];
        let (mut scan, mut base_size, mut inline, mut logged) =
            (volume.index.scan(keys), None, None, Vec::new());
        while let Some(entry) = scan.next().await? {
            match entry {
                Entry::Inode { attributes, .. } if attributes.kind == NewKind::File => {
                    base_size = Some(attributes.size);
                }
                Entry::Inline { data, .. } => inline = Some(Piece::at(0, data)),
                Entry::Logged { offset, data, .. } => logged.push(Piece::at(offset, data)),
                _ => {}
            }
        }
        let base_size = base_size.ok_or(RequestError::WrongType)?;
        let size = logged.iter().map(|piece| piece.range.end).fold(base_size, u64::max);
        let inline = inline.and_then(|piece| piece.clip(&(0..base_size)));
        volume.shared.open_files.fetch_add(1, Relaxed);
        Ok(OpenFile { volume, ino, base_size, size, inline, logged, stream: Mutex::default() })
    }

    /// Returns all of these bytes that lie before the end of the file, or fails.
    pub(crate) async fn read(&self, offset: u64, len: u32) -> Result<Vec<u8>, RequestError> {
        let wanted = offset.min(self.size)..offset.saturating_add(len.into()).min(self.size);
        if wanted.is_empty() {
            return Ok(Vec::new());
        }
        let mut slices = Vec::new();
        for piece in self.pieces(&wanted).await? {
            slices.push(((piece.range.start - offset) as usize, piece.data.ok_or(RequestError::Unreadable)?));
        }
        let needed: Vec<ChunkRef> = slices.iter().map(|(_, slice)| slice.chunk).collect();
        let ahead = self.read_ahead(&wanted, &needed).await;
        let tickets = self.volume.shared.chunks.request(&self.volume.reader, &needed, &ahead);
        let mut bytes = vec![0; (wanted.end - wanted.start) as usize];
        for ((at, slice), ticket) in slices.into_iter().zip(tickets) {
            let (plain, start, len) = (ticket.wait().await?, slice.start as usize, slice.len as usize);
            bytes[at..at + len].copy_from_slice(&plain[start..start + len]);
        }
        Ok(bytes)
    }

    /// `SEEK_DATA`; `None` if only a hole follows. Unreadable ranges are data, so that a copy fails there instead of storing zeros.
    pub(crate) async fn next_data(&self, offset: u64) -> Result<Option<u64>, RequestError> {
        let rest = offset..self.size;
        let others = self.inline.iter().chain(&self.logged).filter_map(|piece| piece.clip(&rest));
        let (other, mut at) = (others.map(|piece| piece.range.start).min(), offset);
        let end = other.unwrap_or(u64::MAX).min(self.base_size);
        while at < end
            && let Some(entry) = self.volume.index.range_from(self.ino, at).await?
            && let Entry::Range { offset: start, len, .. } = entry
        {
            if let Some(piece) = Piece::of(&entry) {
                return Ok(piece.clip(&(at..end)).map(|piece| piece.range.start).or(other));
            }
            at = start + len;
        }
        Ok(other)
    }

    /// `SEEK_HOLE`; `None` at the end of the file and beyond.
    pub(crate) async fn next_hole(&self, offset: u64) -> Result<Option<u64>, RequestError> {
        let (mut at, mut step) = (offset, SEARCH_BYTES_FIRST);
        while at < self.size {
            let searched = at..self.size.min(at.saturating_add(step));
            let mut pieces = self.pieces(&searched).await?;
            pieces.sort_by_key(|piece| piece.range.start);
            for piece in pieces {
                if piece.range.start <= at {
                    at = at.max(piece.range.end);
                }
            }
            if at < searched.end {
                break;
            }
            step = SEARCH_BYTES_MAX.min(4 * step);
        }
        Ok((offset < self.size).then_some(at))
    }

    /// The pieces of a part of the file. Later ones override earlier ones.
    async fn pieces(&self, within: &Range<u64>) -> Result<Vec<Piece>, Error> {
        let mut pieces = Vec::from_iter(self.inline.as_ref().and_then(|piece| piece.clip(within)));
        let stored = within.start..within.end.min(self.base_size);
        if !stored.is_empty() {
            let ranges = self.volume.index.ranges(&[(self.ino, stored)]).await?;
            pieces.extend(ranges.iter().flatten().filter_map(Piece::of));
        }
        pieces.extend(self.logged.iter().filter_map(|piece| piece.clip(within)));
        Ok(pieces)
    }

    /// The chunks to fetch together with those of a read.
    async fn read_ahead(&self, read: &Range<u64>, needed: &[ChunkRef]) -> Vec<ChunkRef> {
        let Volume { index, shared, credit, .. } = &*self.volume;
        let window = self.stream.lock().advance(read, shared.open_files.load(Relaxed));
        let ahead = match window.filter(|window| window.start < self.base_size) {
            Some(window) => read_ahead::within(index, self.ino, window, &self.stream).await,
            None if read.start == 0 && shared.chunks.lacks_any(needed) => {
                credit.across(index, self.ino, self.inline.is_some()).await
            }
            None => Vec::new(),
        };
        credit.add(read.end - read.start);
        ahead
    }
}

impl Drop for OpenFile {
    fn drop(&mut self) {
        self.volume.shared.open_files.fetch_sub(1, Relaxed);
    }
}
