//! Decides which writable mappings share their pages with other mounts.
//!
//! Many programs map a dataset for writing and only read it. Under write leases its pages would move from mount to mount at every
//! fill. So a large file whose pages are recalled again and again, although nobody changes or locks it, is filled under a read lease.
//! That lasts until it changes.
//!
//! The kernel does not report a store to a cached page. The first stores to a shared file therefore show on other mounts only when
//! they are written back; `merge` keeps them from undoing those of others.

use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use namespace::Lease;
use tokio::time::Instant;
use types::{Consistency, Errno, Ino};

use super::{Pages, State};
use crate::mount::SharedMount;
use crate::nodeid::NodeId;
use crate::open_files::{Fact, Slot};

/// A smaller file is more likely to be shared memory than a dataset, and is quickly filled again.
const SIZE_MIN: u64 = 1 << 20;

/// A file is checked for changes after this many recalls of its pages. Sharing begins at the second check or later.
const RECALLS_PER_CHECK: u32 = 8;

/// How long it must have been unchanged by then.
const UNCHANGED_MIN: Duration = Duration::from_secs(1);

/// What is known of a file for sharing its pages.
#[derive(Default)]
pub(super) struct Sharing {
    /// Fills need only a read lease.
    pub(super) is_on: bool,
    /// The file's change counter when sharing last began. No shared page is older.
    pub(super) version: Option<(u64, Slot)>,
    /// A program has locked the file, and may rely on that to order its stores.
    pub(super) was_locked: bool,
    /// Recalls of its pages since the last check.
    recalls: u32,
    /// Its change counter at the last check, and since when it has had it.
    checked: Option<(u64, Instant)>,
    /// [`SharedMount::run_page_sharing`] is dealing with the file.
    is_tended: bool,
    /// Held while stores are merged into the file, and while a truncation overtakes them.
    pub(super) merging: Arc<tokio::sync::Mutex<()>>,
    /// The file's lease is that of a merge, and covers no pages.
    pub(super) is_merging: bool,
    /// Why acknowledged stores were lost, until a sync or a close has reported it.
    pub(super) lost: Option<Errno>,
}

impl Sharing {
    /// This mount changes the file.
    pub(super) fn end(&mut self) {
        (self.is_on, self.recalls, self.checked) = (false, 0, None);
    }

    fn is_check_due(&self) -> bool {
        self.recalls >= if self.is_on { 1 } else { RECALLS_PER_CHECK }
    }
}

impl State {
    /// Has [`SharedMount::run_page_sharing`] look at a file.
    pub(super) fn tend(&mut self, id: NodeId) {
        let Some(file) = self.files.get_mut(&id) else { return };
        if !std::mem::replace(&mut file.sharing.is_tended, true) {
            self.untended.push(id);
            self.has_untended.notify_one();
        }
    }

    /// Begins to share a file's pages, if the table of open files has room.
    fn share(&mut self, id: NodeId, version: u64) {
        let Some(file) = self.files.get_mut(&id) else { return };
        let Ok(slot) = self.table.add(id, Fact::Shared(version)) else { return };
        if let Some((_, older)) = file.sharing.version.replace((version, slot)) {
            self.table.remove(older);
        }
        file.sharing.is_on = true;
    }
}

impl Pages {
    /// Notes that another mount needs a file's pages to be dropped.
    pub(super) fn note_recall(&self, id: NodeId) {
        let state = &mut *self.state();
        let Some(file) = state.files.get_mut(&id) else { return };
        if file.is_mappable() && !file.sharing.was_locked && id.is_primary() && state.stores.is_some() {
            file.sharing.recalls += 1;
            if file.sharing.is_check_due() {
                state.tend(id);
            }
        }
    }

    /// Whether a file has pages that are shared, or were until a moment ago.
    pub(super) fn has_shared_pages(state: &State, id: NodeId) -> bool {
        state.files.get(&id).is_some_and(|file| {
            file.sharing.version.is_some() && file.lease() == Some(Lease::Read) && file.is_mappable()
        })
    }

    /// The files, or the one, that may have stores which other mounts cannot see.
    pub(super) fn with_unseen_stores(&self, only: Option<Ino>) -> Vec<NodeId> {
        let state = &*self.state();
        let may_have = |id: &NodeId| Pages::has_shared_pages(state, *id) || state.has_stores(*id);
        match only {
            Some(ino) => Some(NodeId(ino)).into_iter().filter(may_have).collect(),
            None => state.files.keys().copied().filter(may_have).collect(),
        }
    }
}

impl SharedMount {
    /// Begins and ends the sharing of pages, and merges the stores to shared ones. Never returns.
    pub(crate) async fn run_page_sharing<T>(&self) -> T {
        let Some(pages) = &self.pages else { return std::future::pending().await };
        let (has_untended, mut running) = (Arc::clone(&pages.state().has_untended), FuturesUnordered::new());
        loop {
            let untended = std::mem::take(&mut pages.state().untended);
            running.extend(untended.into_iter().map(|id| self.tend(pages, id)));
            tokio::select! {
                biased;
                Some(()) = running.next() => {}
                () = has_untended.notified() => {}
            }
        }
    }

    async fn tend(&self, pages: &Pages, id: NodeId) {
        loop {
            let must_settle = {
                let state = &mut *pages.state();
                let (has_stores, has_pages) = (state.has_stores(id), Pages::has_shared_pages(state, id));
                let Some(file) = state.files.get_mut(&id) else { return };
                let must_settle = has_stores || has_pages && !file.sharing.is_on;
                if !must_settle && !file.sharing.is_check_due() {
                    file.sharing.is_tended = false;
                    return;
                }
                must_settle
            };
            if !must_settle {
                self.check_for_changes(pages, id).await;
            } else if self.settle(id).await.is_err() {
                // The session is over.
                return;
            }
        }
    }

    async fn check_for_changes(&self, pages: &Pages, id: NodeId) {
        pages.with_file(id, |file| file.sharing.recalls = 0);
        let version =
            self.attr(id.ino()).await.ok().filter(|attr| attr.size >= SIZE_MIN).map(|attr| attr.change);
        let (state, now) = (&mut *pages.state(), Instant::now());
        let has_stores = state.has_stores(id);
        let Some(sharing) = state.files.get_mut(&id).map(|file| &mut file.sharing) else { return };
        let may_share =
            self.leases().consistency() != Consistency::Uncached && !sharing.was_locked && !has_stores;
        match sharing.checked.filter(|(checked, _)| Some(*checked) == version) {
            Some((version, since)) if may_share && !sharing.is_on && now >= since + UNCHANGED_MIN => {
                state.share(id, version)
            }
            Some(_) => {}
            None => (sharing.is_on, sharing.checked) = (false, version.map(|version| (version, now))),
        }
    }
}
