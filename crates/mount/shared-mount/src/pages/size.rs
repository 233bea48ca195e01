//! The size of an open file as the kernel knows it, and the pages that become wrong when it changes.

use std::ops::Range;

use namespace::Lease;
use types::FILE_SIZE_MAX;
use vfs::{Ctx, Notice, Op};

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

/// Lists a notice of growth as under way, until it is dropped.
struct Growth<'a>(&'a Pages, NodeId, u64);

impl Drop for Growth<'_> {
    fn drop(&mut self) {
        self.0.with_file(self.1, |file| {
            file.growths.iter().position(|size| *size == self.2).map(|at| file.growths.swap_remove(at))
        });
    }
}

impl SharedMount {
    /// Makes sure that the kernel knows that an open file has grown. It discards the attributes of a reply that another reply or an
    /// invalidation has overtaken, and a read would then end at the old size.
    pub(crate) async fn announce_growth(&self, ctx: Ctx, id: NodeId, size: u64) {
        let Some(pages) = &self.pages else { return };
        let grown_from = |file: &mut File| {
            if size <= file.size || !file.is_read() {
                file.size = size;
            }
            (file.size < size).then_some((file.size, file.short_fills))
        };
        if let Some(known) = pages.resize(id, grown_from).flatten() {
            Box::pin(self.raise_size(pages, ctx, id, known, size)).await;
        }
    }

    /// Raises the kernel's size from `old`, which it had after so many short fills.
    async fn raise_size(
        &self,
        pages: &Pages,
        ctx: Ctx,
        id: NodeId,
        (old, mut fills): (u64, u64),
        mut size: u64,
    ) {
        // A write of this mount may not have dropped its pages yet, and they have zeros behind the old end.
        self.drop_for_growth(id, old..size).await;
        // A fill that has reached the end of the file meanwhile may have seen a truncation, and its page has zeros.
        let mut begins = |file: &mut File, size| {
            let is_undisputed = std::mem::replace(&mut fills, file.short_fills) == file.short_fills;
            file.growths.extend(is_undisputed.then_some(size));
            is_undisputed
        };
        while pages.with_file(id, |file| begins(file, size)) == Some(false) {
            let Ok(shown) = self.shown(ctx, || Op::GetAttr { ino: id.ino() }).await else { return };
            size = size.min(shown.attr.size);
        }
        let growth = Growth(pages, id, size);
        self.references.update_size_max(id.ino(), |max| max.max(size));
        (self.notify)(vec![Notice::Size(id.0, size)]).await;
        drop(growth);
        // The kernel's size may be larger instead, from before a truncation, with pages of zeros from a mapping.
        self.drop_for_growth(id, size..FILE_SIZE_MAX).await;
        // Noted only now, so that no other reply relies on a notice that is still under way.
        pages.resize(id, |file| file.size = if file.size == old { size } else { file.size });
    }

    async fn drop_for_growth(&self, id: NodeId, range: Range<u64>) {
        let notices = vec![Notice::Pages(id.0, range)];
        if self.may_have_dirty_pages(id.ino()) {
            self.notify_unless_stalled(id.ino(), notices).await;
        } else {
            (self.notify)(notices).await;
        }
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
