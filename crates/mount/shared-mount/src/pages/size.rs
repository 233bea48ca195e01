//! The size of an open file as the kernel knows it, and the pages that become wrong when it changes.

use std::ops::Range;

use namespace::{Attr, Lease};
use types::FILE_SIZE_MAX;
use vfs::Notice;

use super::{File, Pages, State};
use crate::mount::SharedMount;
use crate::nodeid::NodeId;
use crate::open_files::Fact;

impl State {
    /// Brings the table up to date with a file's size, if anybody reads the file.
    pub(super) fn record_size(&mut self, id: NodeId) {
        let Some(file) = self.files.get_mut(&id) else { return };
        let slot = match file.recorded_size {
            Some((size, _)) if size == file.size => return,
            Some((_, slot)) => {
                self.table.replace(slot, id, Fact::Size(file.size));
                Some(slot)
            }
            None if file.size > 0 && file.is_read() => self.table.add(id, Fact::Size(file.size)).ok(),
            None => None,
        };
        file.recorded_size = slot.map(|slot| (file.size, slot));
    }
}

impl Pages {
    /// Notes a size that the kernel takes for certain.
    pub(crate) fn note_size(&self, id: NodeId, size: u64) {
        self.resize(id, |file| file.size = size);
    }

    /// As [`Pages::with_file`], for an action that may change the size.
    pub(super) fn resize<T>(&self, id: NodeId, action: impl FnOnce(&mut File) -> T) -> Option<T> {
        let mut state = self.state();
        let result = state.files.get_mut(&id).map(action);
        state.record_size(id);
        result
    }
}

impl SharedMount {
    /// Makes sure that the kernel knows that an open file has grown. It discards the attributes of a reply that another reply or an
    /// invalidation has overtaken, and a read would then end at the old size.
    pub(crate) async fn announce_growth(&self, id: NodeId, attr: &Attr) {
        let Some(pages) = &self.pages else { return };
        let grown_from = |file: &mut File| {
            if attr.size <= file.size || !file.is_read() {
                file.size = attr.size;
            }
            Some(file.size).filter(|old| *old < attr.size)
        };
        let Some(old) = pages.resize(id, grown_from).flatten() else { return };
        // A write of this mount may not have dropped its pages yet, and they have zeros behind the old end.
        let (before, growth) = (Notice::Pages(id.0, old..attr.size), Notice::Size(id.0, attr.size));
        // The kernel's size may be larger instead, from before a truncation. A short fill would lower it, but one that these
        // notices overtake leaves a page of zeros.
        let after = Notice::Pages(id.0, attr.size..FILE_SIZE_MAX);
        if self.may_have_dirty_pages(id.ino()) {
            Box::pin(self.notify_unless_stalled(id.ino(), vec![before])).await;
            (self.notify)(vec![growth]).await;
            Box::pin(self.notify_unless_stalled(id.ino(), vec![after])).await;
        } else {
            (self.notify)(vec![before, growth, after]).await;
        }
        // Noted only now, so that no other reply relies on a notice that is still under way.
        pages.resize(id, |file| file.size = if file.size == old { attr.size } else { file.size });
    }

    /// Drops the pages that were filled while a direct write was under way. The kernel now takes the file to reach to `end`.
    ///
    /// The node IDs in `current` have no old page in the range.
    pub(crate) async fn drop_written_pages(
        &self,
        id: NodeId,
        range: Range<u64>,
        end: u64,
        current: &[NodeId],
    ) {
        let Some(pages) = &self.pages else { return };
        // A mapping may have stored bytes past the old end of the file, which must now read as zeros.
        let old_end = pages.resize(id, |file| {
            let old_end = file.size;
            file.size = old_end.max(end);
            old_end
        });
        let start = range.start.min(old_end.unwrap_or(range.start));
        let notices: Vec<_> = pages
            .leased(id.ino(), Lease::None)
            .into_iter()
            .map(|id| (id, start..if current.contains(&id) { range.start } else { range.end }))
            .filter(|(_, stale)| !stale.is_empty())
            .map(|(id, stale)| Notice::Pages(id.0, stale))
            .collect();
        if !notices.is_empty() {
            (self.notify)(notices).await;
        }
    }
}
