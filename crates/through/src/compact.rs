//! Compaction of small writes. Each has an extent of its own at first, because it was durable when its call returned.
//!
//! Once a second a mount checks what it has written in pieces. If a window of 1 MiB has more or emptier extents than it needs, its
//! bytes are rewritten as one, which replaces them only if none of the window's map rows has changed meanwhile.

use std::collections::BTreeSet;
use std::sync::{Mutex, MutexGuard, PoisonError};

use futures_util::future::join_all;
use namespace::{Answer, Attr, Command, Query, Reply, Scattered, Segment};
use types::{BLOCK, EXTENT_MAX, Errno, Ino};
use vfs::errno;

use crate::through::Through;

/// The most windows that are noted for compaction; further ones are left as they are.
const WINDOWS_MAX: usize = 1_024;

/// The most map rows of a window that are read.
const ROWS: u32 = 8_192;

/// A window with this many more map rows than one extent needs is compacted, whatever space that saves.
const NEEDLESS_ROWS: u32 = 32;

/// Windows that this mount has written in pieces since the last compaction: inode, and number of the MiB.
#[derive(Default)]
pub(crate) struct Pieces(Mutex<BTreeSet<(Ino, u64)>>);

impl Pieces {
    fn windows(&self) -> MutexGuard<'_, BTreeSet<(Ino, u64)>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Notes a write of `len` bytes at an offset, or without one an append to a file that now has these attributes.
    pub(crate) fn note(&self, attr: &Attr, at: Option<u64>, len: u64) {
        let mut windows = self.windows();
        // Inline data has no extent.
        if len < EXTENT_MAX / 2 && attr.size > BLOCK && windows.len() < WINDOWS_MAX {
            windows.insert((attr.ino, at.unwrap_or(attr.size.saturating_sub(len)) / EXTENT_MAX));
        }
    }
}

fn is_worth_it(window: &Scattered) -> bool {
    window.needless_rows > NEEDLESS_ROWS || window.waste >= BLOCK && 2 * window.waste >= window.bytes
}

impl Through {
    /// Compacts windows that were written in pieces since the last time.
    pub(crate) async fn compact(&self) -> Result<(), Errno> {
        let written = std::mem::take(&mut *self.pieces.windows());
        for (ino, number) in written {
            let (volume, start) = (self.volume(), number * EXTENT_MAX);
            let scattered = match self.ask(Query::Scattered { volume, ino, start, look: ROWS }).await? {
                Answer::Scattered { windows, .. } => windows,
                other => return Err(errno::of_wrong_answer(&other)),
            };
            let is_it = |window: &&Scattered| window.ino == ino && window.start / EXTENT_MAX == number;
            if let Some(window) = scattered.iter().find(is_it).filter(|window| is_worth_it(window)) {
                self.join_pieces(window).await?;
            }
        }
        Ok(())
    }

    /// Rewrites the bytes of a window as one extent, unless they are changed or removed meanwhile.
    async fn join_pieces(&self, window: &Scattered) -> Result<(), Errno> {
        let ino = window.ino;
        let map = match self.map(ino, window.start..window.end, ROWS).await {
            Err(Errno::ESTALE) => return Ok(()),
            map => map?,
        };
        let (mut from, mut reads, mut bytes) = (Vec::new(), Vec::new(), 0);
        for segment in map.segments.iter().filter(|segment| segment.start >= window.start) {
            let Some((extent, offset)) = segment.data else { continue };
            if bytes + segment.len > EXTENT_MAX {
                break;
            }
            bytes += segment.len;
            let len = segment.len as u32;
            from.push(Segment { start: segment.start, len, extent: extent.id, offset });
            reads.push(async move { self.read_extent(&extent, offset..offset + len).await });
        }
        if from.len() < 2 {
            return Ok(());
        }
        let mut plain = Vec::with_capacity(bytes as usize);
        for read in join_all(reads).await {
            // The extent was replaced since the map was read, or is damaged, which the next read(2) of the file reports.
            let Ok(read) = read else { return Ok(()) };
            plain.extend_from_slice(&read);
        }
        let Some(_room) = self.room.take(bytes, || self.extents.space()) else { return Ok(()) };
        let Ok(extent) = self.extents.seal(&plain).await else { return Ok(()) };
        let mut to: Vec<Segment> = Vec::new();
        let mut offset = 0;
        for Segment { start, len, .. } in &from {
            match to.last_mut() {
                Some(last) if last.start + u64::from(last.len) == *start => last.len += len,
                _ => to.push(Segment { start: *start, len: *len, extent: extent.id, offset }),
            }
            offset += len;
        }
        let command = Command::Rewrite { ino, from, extents: vec![extent], to };
        match self.session.session().call(command).await {
            Ok(Reply::Attr(_)) => self.extents.committed(extent.id),
            Ok(Reply::Failed(_)) => self.extents.discard(&extent).await,
            Ok(other) => return Err(errno::of_wrong_reply(&other)),
            Err(error) => {
                if errno::session_goes_on(&error) {
                    self.extents.discard(&extent).await;
                }
                return Err(self.no_answer(&error));
            }
        }
        Ok(())
    }
}
