//! Chooses the chunks that are fetched before they are needed.
//!
//! Within a file, a window grows while the reads are sequential. Across files, a miss also fetches the files with the next inode
//! numbers, which are its neighbors in the packs. Both follow the bytes that were read before, so a single read costs little more than
//! its own chunk.

use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use backup_format::{ChunkRef, Entry, Index, Key, Keys};
use types::Ino;

/// The bounds of the largest window of a file.
const WINDOW_MIN: u64 = 1 << 20;
const WINDOW_MAX: u64 = 32 << 20;

/// The sum of the windows of all open files. The cache must keep their chunks until they are read.
const ALL_WINDOWS_MAX: u64 = 96 << 20;

/// The kernel sends several reads at once, so those of a sequential reader may arrive this far out of order.
const SLACK: u64 = 1 << 20;

/// The least and the most bytes of the following files that a miss fetches.
const ACROSS_MIN: u64 = 128 << 10;
const ACROSS_MAX: u64 = 16 << 20;

/// The most entries of the index that are visited at once.
const ENTRIES_MAX: usize = 16_384;

/// The recent reads of an open file.
#[derive(Default)]
pub(crate) struct Stream {
    /// Where they end.
    next: u64,
    /// The bytes of the sequential ones.
    streak: u64,
    /// Up to where the file has been requested.
    ahead: u64,
}

impl Stream {
    /// Records a read, and returns the part of the file to fetch now.
    pub(crate) fn advance(&mut self, read: &Range<u64>, open_files: u64) -> Option<Range<u64>> {
        let near = self.next.saturating_sub(SLACK)..=self.next.max(self.ahead).saturating_add(SLACK);
        if !near.contains(&read.start) {
            *self = Stream::default();
        }
        let largest = (ALL_WINDOWS_MAX / open_files.max(1)).clamp(WINDOW_MIN, WINDOW_MAX);
        let window = largest.min(self.streak.saturating_mul(8));
        self.streak += read.end - read.start;
        self.next = self.next.max(read.end);
        let (start, end) = (self.ahead.max(self.next), self.next.saturating_add(window));
        (start - self.next < window / 2).then(|| {
            self.ahead = end;
            start..end
        })
    }

    /// Records that a window was fetched only up to `end`, because its chunks are mostly overwritten data. It starts small again.
    fn shorten(&mut self, window: &Range<u64>, end: u64) {
        self.ahead = self.ahead.min(end);
        self.streak = end.saturating_sub(window.start) / 16;
    }
}

/// The chunks of a window of a file.
pub(crate) async fn within(
    index: &Index,
    ino: Ino,
    window: Range<u64>,
    stream: &parking_lot::Mutex<Stream>,
) -> Vec<ChunkRef> {
    // The range that crosses the end of the window belongs to the next one.
    let keys = Keys { start: Key::range(ino, window.start), end: Key::range(ino, window.end) };
    let (chunks, left_out) = chunks_of(index, keys, 2 * (window.end - window.start) + WINDOW_MIN).await;
    if let Some(Entry::Range { offset, .. }) = left_out {
        stream.lock().shorten(&window, offset);
    }
    chunks
}

/// The bytes that were read from a volume since the last read-ahead across its files.
#[derive(Default)]
pub(crate) struct Credit(AtomicU64);

impl Credit {
    pub(crate) fn add(&self, bytes: u64) {
        self.0.fetch_add(bytes, Relaxed);
    }

    /// Spends it on the chunks of this file and the following ones. Inline data has its own section of the index.
    pub(crate) async fn across(&self, index: &Index, ino: Ino, is_inline: bool) -> Vec<ChunkRef> {
        let spent = self.0.fetch_update(Relaxed, Relaxed, |bytes| (bytes >= ACROSS_MIN / 2).then_some(0));
        let Ok(credit) = spent else { return Vec::new() };
        let (own, all) = match is_inline {
            true => (Keys::inode(ino), Keys::all_inodes()),
            false => (Keys::ranges(ino), Keys::all_ranges()),
        };
        chunks_of(index, Keys { start: own.start, end: all.end }, ACROSS_MAX.min(2 * credit)).await.0
    }
}

/// The chunks of the first entries with these keys, and the first entry that a limit has left out. An error only ends the list,
/// because the read that needs the entry reports it.
async fn chunks_of(index: &Index, keys: Keys, bytes_max: u64) -> (Vec<ChunkRef>, Option<Entry>) {
    let (mut scan, mut seen) = (index.scan(vec![keys]), BTreeSet::new());
    let (mut chunks, mut bytes, mut entries) = (Vec::new(), 0, 0);
    while let Ok(Some(entry)) = scan.next().await {
        if bytes >= bytes_max || entries >= ENTRIES_MAX {
            return (chunks, Some(entry));
        }
        entries += 1;
        if let Some(slice) = entry.slice().filter(|slice| seen.insert(slice.chunk)) {
            chunks.push(slice.chunk);
            bytes += u64::from(slice.chunk.plain_len);
        }
    }
    (chunks, None)
}
