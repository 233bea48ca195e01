//! Drops the pages of an open file before their lease is returned.
//!
//! The kernel's invalidation waits for each page that is being filled, and readers refill pages behind it. So fills are held back
//! while it runs. If it does not finish soon it is waiting for one of them: they are then served under the old lease, and another
//! round drops just their ranges. A page that a later fill asks for is already gone, so no round waits for that one. Nor does a
//! round wait for a fill that is detached (`fill`): it begins again around that range.

use std::ops::Range;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use namespace::Lease;
use tokio::time::{Instant, sleep, sleep_until, timeout};
use types::{FILE_SIZE_MAX, Ino};
use vfs::Notice;
use vfs::ranges::overlap;

use super::{File, Pages};
use crate::mount::SharedMount;
use crate::nodeid::NodeId;

/// How long page reads are held back before the invalidation is assumed to be waiting for them.
const PATIENCE: Duration = Duration::from_millis(2);

/// How long pages are kept at least, under a read lease and under a write lease, so that their users make progress.
const READ_HOLD: Duration = Duration::from_millis(2);
pub(super) const WRITE_HOLD: Duration = Duration::from_millis(10);

/// How long a recall waits for the grant that it has overtaken.
const GRANT_WAIT: Duration = Duration::from_millis(20);

/// How long a recall waits for pages that are locked for throttled requests.
const THROTTLED_MAX: Duration = Duration::from_millis(20);

impl Pages {
    /// Waits until the pages that a lease on the inode was taken for have had their turn.
    pub(crate) async fn let_fills_finish(&self, ino: Ino) {
        let until = Instant::now() + GRANT_WAIT;
        for id in NodeId::first_of(ino) {
            while self.with_file(id, |file| file.waiting_fills > 0 && file.leased.is_none()) == Some(true)
                && Instant::now() < until
            {
                sleep(Duration::from_millis(1)).await;
            }
            let hold = |file: &mut File| {
                Some(file.leased_at? + if file.lease()? == Lease::Write { WRITE_HOLD } else { READ_HOLD })
            };
            if let Some(until) = self.with_file(id, hold).flatten().filter(|until| Instant::now() < *until) {
                sleep_until(until).await;
            }
        }
    }
}

impl SharedMount {
    /// Drops the pages that the lowered leases no longer cover, except those that may be dirty. Their return must have begun.
    pub(crate) async fn recall_clean_pages(&self, lowered: &[(Ino, Lease)]) {
        let Some(pages) = &self.pages else { return };
        let uncovered = lowered.iter().filter(|(_, keeps)| *keeps < Lease::Read);
        let mut ids: Vec<NodeId> = uncovered.flat_map(|(ino, _)| pages.leased(*ino, Lease::None)).collect();
        ids.retain(|id| pages.with_file(*id, |file| file.lease()) != Some(Some(Lease::Write)));
        self.recall_pages_of(&ids).await;
    }

    /// As [`SharedMount::recall_pages`], for several files.
    pub(crate) async fn recall_pages_of(&self, ids: &[NodeId]) {
        /// Files whose pages are dropped at once, each on a thread of its own.
        const AT_ONCE: usize = 16;
        for some in ids.chunks(AT_ONCE) {
            let recall =
                |id: &NodeId| self.vfs.throttle().unblock_pages(id.0, THROTTLED_MAX, self.recall_pages(*id));
            join_all(some.iter().map(recall)).await;
        }
    }

    /// Has the kernel write and drop all pages of a file. Later fills need a lease again.
    pub(crate) async fn recall_pages(&self, id: NodeId) {
        let Some(pages) = &self.pages else { return };
        let Some(dropping) = pages.with_file(id, |file| Arc::clone(&file.dropping)) else { return };
        let _one = dropping.lock().await;
        let begins = |file: &mut File| {
            if file.leased.is_some() {
                file.held_back = Some(Vec::new());
                file.drop_begun.notify_waiters();
            }
            file.leased.is_some()
        };

        if pages.with_file(id, begins) != Some(true) {
            return;
        }
        let mut left = Vec::from([Range { start: 0, end: FILE_SIZE_MAX }]);
        loop {
            let ranges = pages.with_file(id, |file| file.outside_fills(&left)).unwrap_or_default();
            if ranges.is_empty() {
                break;
            }
            left = self.drop_ranges(pages, id, &ranges).await;
        }
        let mut state = pages.state();
        // Removing a record cannot fail.
        let _ = state.set_lease(id, None);
        state.files.entry(id).and_modify(|file| file.held_back = None);
    }

    /// One round. Returns the ranges that were filled under the old lease meanwhile, and all of its own if it cannot finish.
    /// A page that is being filled has no write-back to wait for, because the kernel reads a page only after that has ended.
    async fn drop_ranges(&self, pages: &Pages, id: NodeId, ranges: &[Range<u64>]) -> Vec<Range<u64>> {
        let invalidated =
            (self.notify)(ranges.iter().map(|range| Notice::Pages(id.0, range.clone())).collect());
        let mut dropped = pin!(async {
            invalidated.await;
            for range in ranges {
                self.let_write_backs_finish(id, range.clone()).await;
            }
        });
        let mut served = Vec::new();
        while timeout(PATIENCE, &mut dropped).await.is_err() {
            if pages.with_file(id, |file| overlap(ranges, &file.detached)) == Some(true) {
                served.extend_from_slice(ranges);
                break;
            }
            let is_done = pages.with_file(id, |file| {
                // The invalidation ends later, and then drops pages that are current, which is harmless.
                let is_done = file.outside_fills(ranges).is_empty();
                for (range, fill) in file.held_back.iter_mut().filter(|_| !is_done).flat_map(std::mem::take) {
                    served.push(range);
                    let _ = fill.send(());
                }
                is_done
            });
            if is_done != Some(false) {
                break;
            }
        }
        served
    }
}
