//! Drops the kernel's pages between two sessions. Other mounts may have changed their files, and dirty ones must not be stored.
//!
//! The kernel's invalidation waits for each page that is being filled, and fills wait for the next session. Such pages have no
//! content yet, so the invalidation leaves them out, and begins again if a new fill gets in its way.
//!
//! It also waits for dirty pages to be written, which the kernel holds back while their file is being truncated. A truncation that
//! waits for the next session therefore fails if the invalidation of its file does not finish.

use std::ops::Range;
use std::time::Duration;

use futures_util::future::join_all;
use tokio::time::{Instant, timeout};
use types::{Errno, FILE_SIZE_MAX};
use vfs::ranges::subtract;
use vfs::{Notice, Op, Outcome};

use super::{Paused, Resumable};
use crate::mount::{Notify, SharedMount};
use crate::nodeid::NodeId;
use crate::open_files::OpenFiles;

/// With this many fills waiting, read-ahead is refused. The kernel has 64 background requests, and writing pages needs some.
const FILLS_MAX: usize = 32;

/// Files whose pages are dropped at once, each on a thread of its own.
const AT_ONCE: usize = 16;

/// How often an invalidation is checked for waiting for a new fill.
const CHECK: Duration = Duration::from_millis(20);

/// An invalidation that takes this long is assumed to wait for a truncation, if there is one.
const STUCK: Duration = Duration::from_secs(2);

/// Checks that an operation may wait for the next session. Returns the pages that it fills.
pub(super) fn admit(op: &Op, paused: &mut Paused) -> Result<Option<(NodeId, Range<u64>)>, Errno> {
    match *op {
        // The kernel reports this at the next msync(2), fsync(2) or close(2).
        Op::Write { ino, flags, .. } if flags.write_back => {
            paused.unwritten.insert(NodeId(ino).ino());
            Err(Errno::EIO)
        }
        Op::Read { ino, offset, len, flags, .. } if flags.fills_pages => {
            let fills = paused.calls.values().filter(|call| call.fill.is_some());
            if u64::from(len) > process::page_size() && fills.count() >= FILLS_MAX {
                // The kernel reads the page that it needs again, as a foreground request.
                return Err(Errno::EAGAIN);
            }
            Ok(Some((NodeId(ino), offset..offset + u64::from(len))))
        }
        _ => Ok(None),
    }
}

/// Whether a fill that has waited for the next session may end where lost writes were.
///
/// The invalidations have overtaken it, so the kernel would keep its old size, and show zeros up to there. After an error of its
/// read-ahead it reads the page again, and takes the size from that.
pub(super) fn may_end_in_lost_data(mount: &SharedMount, op: &Op, filled: &Outcome) -> bool {
    let Op::Read { ino, handle, len, flags, .. } = op else { return false };
    flags.fills_pages
        && filled.bytes_read().is_some_and(|read| read < *len as usize)
        && mount.vfs.has_lost_since_open(NodeId(*ino).ino(), *handle)
}

impl Resumable {
    /// Drops the pages of all open files, and removes their leases from the table, which must have been opened after
    /// [`Resumable::drain`]. The next mount then inherits none.
    #[border::boxed]
    pub async fn drop_pages(&self, table: &mut OpenFiles, notify: &Notify) {
        for some in table.files_with_pages().chunks(AT_ONCE) {
            join_all(some.iter().map(|id| self.drop_pages_of(*id, notify))).await;
        }
        table.forget_pages();
    }

    async fn drop_pages_of(&self, id: NodeId, notify: &Notify) {
        let began = Instant::now();
        loop {
            let ranges = self.outside_fills(id);
            let mut dropped = notify(ranges.iter().map(|range| Notice::Pages(id.0, range.clone())).collect());
            while self.outside_fills(id) == ranges {
                if timeout(CHECK, &mut dropped).await.is_ok() {
                    return;
                }
                if began.elapsed() >= STUCK {
                    self.refuse_truncations(id);
                }
            }
        }
    }

    fn refuse_truncations(&self, id: NodeId) {
        let mut is_any_refused = false;
        for call in self.paused.lock().calls.values_mut().filter(|call| call.truncates == Some(id)) {
            call.is_refused = true;
            is_any_refused = true;
        }
        if is_any_refused {
            self.changed.notify_waiters();
        }
    }

    /// The parts of a file for which no fill is waiting.
    fn outside_fills(&self, id: NodeId) -> Vec<Range<u64>> {
        let paused = self.paused.lock();
        let fills = paused.calls.values().filter_map(|call| call.fill.as_ref()).filter(|(of, _)| *of == id);
        subtract(&[Range { start: 0, end: FILE_SIZE_MAX }], fills.map(|(_, range)| range))
    }
}
