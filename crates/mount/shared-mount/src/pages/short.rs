//! Fills that reach the end of the file, which must not let a read return the zeros behind it.
//!
//! The kernel pads such a fill with zeros, and a read ends at the size that the kernel has. That size can be too large after a
//! truncation. No notice lowers it. A reply does, but the kernel discards the size of any reply that a notice or another reply has
//! overtaken (`fuse_change_attributes` in fs/fuse/inode.c, `fuse_read_update_size` in fs/fuse/file.c).
//!
//! So if the kernel may have a larger size, the engine looks: it examines the file through the reader's descriptor in /proc. It has
//! the kernel ask for the attributes again until the size is right, and only then answers the fill.

use std::ops::Range;

use planted_bugs::Bug;
use tokio::time::{sleep, timeout};
use types::Errno;
use vfs::{Call, Ctx};

use super::{File, Pages};
use crate::callers::LOOK;
use crate::mount::SharedMount;
use crate::nodeid::NodeId;

/// After this many tries, which take 5 s, a notice of growth is known to have taken effect unseen, and to wait for the fill.
const GROWTH_TRIES: u32 = 50;

/// After this many, the fill fails. That unlocks its page, for which whatever keeps the kernel's size too large may be waiting.
const TRIES_MAX: u32 = 2 * GROWTH_TRIES;

/// How many times the kernel's size is inspected before a fill gives way to recalls.
const REFRESH_LOOKS: u32 = 50;

impl File {
    /// The size of the largest notice of growth that is under way.
    fn growth(&mut self) -> u64 {
        self.growths.iter().copied().max().unwrap_or(0)
    }
}

impl SharedMount {
    /// Whether a fill of `range` may be answered with data that ends at `end`. If not, it must be read again.
    ///
    /// # Errors
    /// `EAGAIN` refuses a read-ahead. The kernel then reads the page that it needs by itself. `EINTR` if the size stays in doubt.
    pub(super) async fn may_end_fill(
        &self,
        ctx: Ctx,
        id: NodeId,
        range: &Range<u64>,
        end: u64,
        tries: &mut u32,
    ) -> Result<bool, Errno> {
        let Some(pages) = &self.pages else { return Ok(true) };
        *tries += 1;
        // A write of this mount may have extended the file during the read.
        if *tries == 1 && pages.with_file(id, |file| end < file.size) == Some(true) {
            return Ok(false);
        }
        let is_doubtful = pages.resize(id, |file| {
            (file.size, file.short_fills) = (file.size.min(end), file.short_fills + 1);
            file.is_size_unknown || file.growth() > end
        });
        if is_doubtful != Some(true) && self.references.size_max(id.ino()) <= end
            || planted_bugs::is(Bug::KernelSizeUnchecked)
        {
            return Ok(true);
        }
        // Only read-ahead fills more than a page at once, and its thread need not be waiting for it.
        if range.end - range.start > process::page_size() {
            return Err(Errno::EAGAIN);
        }
        if let Some(Call::Read(fd)) = self.call_of(ctx).await
            && !self.lower_kernel_size(pages, ctx, (id, fd), range, end, *tries).await
        {
            return if *tries < TRIES_MAX { Ok(false) } else { Err(Errno::EINTR) };
        }
        // After a failover, the kernel may have the file without any lookup by this engine.
        self.references.enter_given_before(id);
        pages.with_file(id, |file| file.is_size_unknown = false);
        self.references.update_size_max(id.ino(), |_| end);
        Ok(true)
    }

    /// Brings the kernel's size of a file, which the caller has open as `fd`, down to the `end` of a fill. Returns `false` if the fill
    /// must be read again, because the file may have grown.
    async fn lower_kernel_size(
        &self,
        pages: &Pages,
        ctx: Ctx,
        (id, fd): (NodeId, u32),
        range: &Range<u64>,
        end: u64,
        tries: u32,
    ) -> bool {
        let Some(threads) = self.threads() else { return true };
        let (mut refresh, mut detached, mut largest) = (None, None, 0);
        for look in 0..2 * REFRESH_LOOKS {
            let Some(size) = threads.cached_size(ctx.pid, fd) else { return detached.is_none() };
            largest = largest.max(size);
            if size > end {
                // The request for the attributes may be waiting for a recall, and that for this page.
                if look >= REFRESH_LOOKS {
                    detached.get_or_insert_with(|| pages.detach(id, range.clone()));
                }
                // A refresh that lowers the size does not end, but waits for this page too.
                let refresh = refresh.get_or_insert_with(|| {
                    // Otherwise its request could announce a growth, which voids its own reply.
                    pages.note_size(id, size);
                    threads.refresh_size(ctx.pid, fd)
                });
                if timeout(LOOK, refresh).await.is_ok() {
                    return false;
                }
            } else if tries < GROWTH_TRIES && pages.with_file(id, File::growth) > Some(largest.max(end)) {
                // A notice from before the truncation is about to raise the size.
                sleep(LOOK).await;
            } else {
                return detached.is_none();
            }
        }
        false
    }
}
