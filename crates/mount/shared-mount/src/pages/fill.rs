//! Handles slow page cache fills, for example when the agents do not respond.
//!
//! The kernel's invalidation waits for a page that is being filled, so a slow fill would delay the return of its lease
//! indefinitely. But its pages are locked and empty, and only its reply can change that. A slow fill that blocks a
//! recall is therefore *detached* from its lease: invalidations skip its range, and the data that it reads is
//! discarded. It requests a lease again only after that read has ended, so a node that cannot reach the agents does not
//! take the lease back. The second read is never detached, or a slow disk and a busy writer could starve it.

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::sleep;
use types::Errno;
use vfs::ranges::overlap;
use vfs::{Ctx, Op, Outcome};

use super::{File, Pages};
use crate::mount::SharedMount;
use crate::nodeid::NodeId;

/// A fill that takes longer no longer delays the return of its lease. The service takes a mount for late after 1.5 s.
const SLOW_FILL: Duration = Duration::from_secs(1);

/// Keeps the range of a fill out of invalidations, until it is dropped.
pub(super) struct Detached<'a>(&'a Pages, NodeId, Range<u64>);

impl Drop for Detached<'_> {
    fn drop(&mut self) {
        self.0.with_file(self.1, |file| {
            if let Some(at) = file.detached.iter().position(|range| *range == self.2) {
                file.detached.swap_remove(at);
            }
        });
    }
}

impl Pages {
    /// Resolves when a fill that begins now is slow, and the pages of its file are being dropped.
    async fn until_fill_is_in_the_way(&self, id: NodeId) {
        sleep(SLOW_FILL).await;
        let next_drop =
            |file: &mut File| file.held_back.is_none().then(|| Arc::clone(&file.drop_begun).notified_owned());
        let begun = self.with_file(id, next_drop).flatten();
        if let Some(begun) = begun {
            begun.await;
        }
    }

    pub(super) fn detach(&self, id: NodeId, range: Range<u64>) -> Detached<'_> {
        self.with_file(id, |file| {
            file.detached.push(range.clone());
            file.fill_detached.notify_waiters();
        });
        Detached(self, id, range)
    }

    /// Resolves when a fill within these ranges is detached, or the file is forgotten.
    pub(super) async fn until_detached(&self, id: NodeId, ranges: &[Range<u64>]) {
        let next = |file: &mut File| {
            (!overlap(ranges, &file.detached)).then(|| Arc::clone(&file.fill_detached).notified_owned())
        };
        while let Some(detached) = self.with_file(id, next).flatten() {
            detached.await;
        }
    }
}

impl SharedMount {
    /// Serves `op`, a read that fills this range of the page cache.
    pub(crate) async fn fill(
        &self,
        id: NodeId,
        range: Range<u64>,
        op: Op,
        ctx: Ctx,
    ) -> Result<Outcome, Errno> {
        let Some(pages) = &self.pages else { return self.run(op, ctx).await };
        let mut tries = 0;
        loop {
            let filled = self.read_under_lease(pages, id, range.clone(), op.clone(), ctx).await?;
            let end = filled.bytes_read().map(|len| range.start + len as u64);
            let Some(end) = end.filter(|end| *end < range.end) else { return Ok(filled) };
            if Box::pin(self.may_end_fill(ctx, id, &range, end, &mut tries)).await? {
                return Ok(filled);
            }
        }
    }

    async fn read_under_lease(
        &self,
        pages: &Pages,
        id: NodeId,
        range: Range<u64>,
        op: Op,
        ctx: Ctx,
    ) -> Result<Outcome, Errno> {
        Box::pin(self.admit_fill(pages, id, range.clone())).await?;
        let mut first = Box::pin(self.read_in_turn(pages, id, op.clone(), ctx));
        tokio::select! {
            biased;
            filled = &mut first => return filled,
            () = pages.until_fill_is_in_the_way(id) => {}
        }
        let detached = pages.detach(id, range.clone());
        // An error fills no page, so it needs no lease.
        first.await?;
        drop(detached);
        Box::pin(self.admit_fill(pages, id, range)).await?;
        self.read_in_turn(pages, id, op, ctx).await
    }
}
