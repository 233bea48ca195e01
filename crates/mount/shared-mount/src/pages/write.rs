//! Orders a direct write, a copy or a punched hole with the stores to mapped pages that it overlaps.
//!
//! The kernel drops those pages before it sends the write, but a mapping can fill and change one again at once. The write-back
//! of that page would bring the old bytes back. So the pages are written and dropped once more before the write takes effect,
//! and their fills wait for it. A waiting fill is detached (`fill`), so that no invalidation waits for its locked pages.
//!
//! Pages that cannot get dirty are dropped after the write instead (`size`), so their readers do not wait.

use std::ops::Range;
use std::sync::Arc;

use namespace::{FallocateMode, Lease};
use tokio::sync::futures::OwnedNotified;
use types::{Errno, Ino};
use vfs::{Ctx, Notice, Op, Outcome};

use super::{File, Pages, WaitingFill};
use crate::mount::SharedMount;
use crate::nodeid::NodeId;
use crate::orphans::InodesLater;

impl File {
    /// Whether its pages may be dirty, or become so before they are dropped.
    fn may_get_dirty(&self) -> bool {
        self.is_mappable() || self.lease() == Some(Lease::Write)
    }
}

/// A direct write in flight.
#[derive(Clone, PartialEq, Eq)]
pub(super) struct Write {
    ino: Ino,
    range: Range<u64>,
    /// The node IDs whose pages in the range are dropped before the write.
    mapped: Vec<NodeId>,
}

/// Keeps mappings from filling the range of a write, until it is dropped.
pub(crate) struct Writing<'a> {
    pages: &'a Pages,
    write: Write,
    /// The invalidations that wait for those fills.
    blocked: Vec<InodesLater>,
}

impl Writing<'_> {
    /// Lets the fills go on. Returns the node IDs that can have no old page in the range.
    ///
    /// No invalidation may outlast the write, whose reply raises the kernel's size. A write-back that overlaps this change can
    /// send zeros for the bytes behind the old end.
    pub(crate) async fn end(mut self) -> Vec<NodeId> {
        let (mapped, blocked) = (self.write.mapped.clone(), std::mem::take(&mut self.blocked));
        drop(self);
        for invalidation in blocked {
            invalidation.await;
        }
        mapped
    }
}

impl Drop for Writing<'_> {
    fn drop(&mut self) {
        let mut state = self.pages.state();
        if let Some(at) = state.writes.iter().position(|write| *write == self.write) {
            state.writes.swap_remove(at);
        }
        state.write_ended.notify_waiters();
    }
}

impl Pages {
    /// What a fill must wait for, if a write is in its way.
    fn write_in_the_way(
        &self,
        id: NodeId,
        range: &Range<u64>,
    ) -> Result<Option<(WaitingFill<'_>, OwnedNotified)>, Errno> {
        let mut state = self.state();
        let may_get_dirty = state.files.get(&id).is_some_and(File::may_get_dirty);
        let is_in_the_way = |write: &Write| {
            let overlaps =
                write.ino == id.ino() && write.range.start < range.end && range.start < write.range.end;
            overlaps && (may_get_dirty || write.mapped.contains(&id))
        };
        if !state.writes.iter().any(is_in_the_way) {
            return Ok(None);
        }
        let ended = Arc::clone(&state.write_ended).notified_owned();
        Ok(Some((self.count_waiting(&mut state, id, range)?, ended)))
    }
}

impl SharedMount {
    /// Serves `op`, a write of the dirty pages in this range.
    pub(crate) async fn write_back(
        &self,
        ctx: Ctx,
        id: NodeId,
        range: Range<u64>,
        op: &Op,
    ) -> Result<Outcome, Errno> {
        let _running = self.vfs.throttle().write_backs().begin_on(id.0, range);
        self.write_direct(op, ctx).await
    }

    /// Waits for the write-backs of a range that have arrived. Before Linux 6.16, a page is clean as soon as its write-back has a
    /// copy of it, so an invalidation does not wait for one that `msync` or the flusher has begun.
    pub(super) async fn let_write_backs_finish(&self, id: NodeId, range: Range<u64>) {
        self.vfs.throttle().write_backs().pass_on(id.0, range).await;
    }

    /// Serves an [`Op::CopyRange`] or [`Op::Fallocate`].
    pub(crate) async fn change_range(&self, ctx: Ctx, id: NodeId, op: Op) -> Result<Outcome, Errno> {
        let writing = match op {
            Op::Fallocate { mode: FallocateMode::Allocate | FallocateMode::AllocateKeepSize, .. } => None,
            Op::Fallocate { offset, len, .. } | Op::CopyRange { to_offset: offset, len, .. } => {
                self.begin_write(id.ino(), offset..offset.saturating_add(len)).await
            }
            _ => return Err(Errno::EINVAL),
        };
        let result = self.run_with_room(op, ctx).await;
        if let Some(writing) = writing {
            writing.end().await;
        }
        result
    }

    /// Has the kernel write and drop the pages of a range that may be dirty, before a direct write changes it.
    pub(crate) async fn begin_write(&self, ino: Ino, range: Range<u64>) -> Option<Writing<'_>> {
        let pages = self.pages.as_ref()?;
        let mut writing = {
            let mut state = pages.state();
            let is_mapped = |file: &File| file.leased.is_some() && file.may_get_dirty();
            let mapped =
                NodeId::first_of(ino).filter(|id| state.files.get(id).is_some_and(is_mapped)).collect();
            let write = Write { ino, range, mapped };
            state.writes.push(write.clone());
            Writing { pages, write, blocked: Vec::new() }
        };
        for id in &writing.write.mapped {
            let blocked = Box::pin(self.drop_around_fills(pages, *id, &writing.write.range)).await;
            writing.blocked.extend(blocked);
            self.let_write_backs_finish(*id, writing.write.range.clone()).await;
        }
        Some(writing)
    }

    /// Drops the pages of a range, and begins again whenever a detached fill gets in the way. Returns the invalidations that
    /// it has left unfinished.
    pub(super) async fn drop_around_fills(
        &self,
        pages: &Pages,
        id: NodeId,
        range: &Range<u64>,
    ) -> Vec<InodesLater> {
        let mut blocked = Vec::new();
        loop {
            let ranges = pages.with_file(id, |file| file.outside_fills(std::slice::from_ref(range)));
            let Some(ranges) = ranges.filter(|ranges| !ranges.is_empty()) else { return blocked };
            let mut dropped =
                (self.notify)(ranges.iter().map(|range| Notice::Pages(id.0, range.clone())).collect());
            tokio::select! {
                biased;
                _ = &mut dropped => return blocked,
                () = pages.until_detached(id, &ranges) => blocked.push(dropped),
            }
        }
    }

    /// Waits until a fill has its lease, and no write is in its way.
    pub(super) async fn admit_fill(&self, pages: &Pages, id: NodeId, range: Range<u64>) -> Result<(), Errno> {
        loop {
            self.lease_pages(id, range.clone()).await?;
            let Some((_waiting, ended)) = pages.write_in_the_way(id, &range)? else { return Ok(()) };
            let _detached = pages.detach(id, range.clone());
            ended.await;
        }
    }
}
