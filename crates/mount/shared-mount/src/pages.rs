//! The kernel's page cache on a shared mount.
//!
//! An open file has pages only under a lease. A store to a mapping sends no request, but filling the page does, so a fill needs a
//! write lease while the file is open for both reading and writing. Pages that may be dirty thus exist in one kernel only.
//!
//! The pages of a closed file need no lease: the next open keeps them only if the file has not changed.

mod fill;
mod hold;
mod recall;
mod short;
mod size;
mod write;

use std::collections::HashMap;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use meta_client::Leases;
use namespace::{Answer, Attr, Lease, WHOLE_VOLUME};
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::futures::OwnedNotified;
use tokio::sync::{Notify, oneshot};
use tokio::time::Instant;
use types::{Consistency, Errno, FILE_SIZE_MAX, Ino};
use vfs::ranges::subtract;
use vfs::{Handle, Notice};

use self::hold::Hold;
use self::write::Write;
use crate::lifetimes::Shown;
use crate::mount::SharedMount;
use crate::nodeid::NodeId;
use crate::open_files::{Fact, OpenFiles, Slot};

/// With this many fills waiting for leases or writes, read-ahead is refused. The kernel has 64 background requests, and writing
/// back pages needs some of them.
const WAITING_FILLS_MAX: u32 = 32;

/// A fill that has been refused its lease for this long checks whether the file can be read at all.
const REFUSED_LONG: Duration = Duration::from_secs(1);

/// The files of which the kernel may have pages.
pub(crate) struct Pages(Mutex<State>);

struct State {
    files: HashMap<NodeId, File>,
    table: OpenFiles,
    /// An earlier engine served the mount, so the kernel may have pages of any file.
    is_resumed: bool,
    /// Fills that wait for a lease or a write.
    waiting_fills: u32,
    writes: Vec<Write>,
    write_ended: Arc<Notify>,
}

#[derive(Default)]
struct File {
    handles: Vec<(Handle, Slot)>,
    /// The lease that covers its pages, if the kernel may have any. It is held until they are dropped.
    leased: Option<(Lease, Slot)>,
    /// When that lease was taken.
    leased_at: Option<Instant>,
    /// The kernel may have pages from before the file was opened, which no lease covers.
    has_old_pages: bool,
    /// The file's version when it was opened. No page is older.
    version: Option<u64>,
    /// The file size that the kernel is certain to know.
    size: u64,
    /// That size in the table. Without it, the next engine would announce any size as growth, which hides a truncation.
    recorded_size: Option<(u64, Slot)>,
    /// An earlier engine has had the file open, so the kernel may have any size.
    is_size_unknown: bool,
    /// Counts the fills that have reached the end of the file.
    short_fills: u64,
    /// The sizes of the notices of growth that are under way.
    growths: Vec<u64>,
    /// Fills that wait for a lease or a write.
    waiting_fills: u32,
    /// While the file's pages are being dropped: the page reads that are held back, each with a channel that allows it
    /// to use the old lease.
    held_back: Option<Vec<(Range<u64>, oneshot::Sender<()>)>>,
    /// The ranges of fills that must take a lease and read again before they are answered; see `fill` and `write`.
    detached: Vec<Range<u64>>,
    fill_detached: Arc<Notify>,
    dropping: Arc<tokio::sync::Mutex<()>>,
    /// Wakes the fills that are slow or wait for a lease when its pages begin to be dropped, which waits for them.
    drop_begun: Arc<Notify>,
    hold: Hold,
}

impl File {
    /// Whether a process may store to its pages.
    fn is_mappable(&self) -> bool {
        self.handles.iter().any(|(handle, _)| handle.is_mappable())
    }

    fn is_read(&self) -> bool {
        self.handles.iter().any(|(handle, _)| handle.reads())
    }

    fn lease(&self) -> Option<Lease> {
        self.leased.map(|(lease, _)| lease)
    }

    /// The parts of `ranges` for which no fill is held back or detached.
    fn outside_fills(&self, ranges: &[Range<u64>]) -> Vec<Range<u64>> {
        subtract(ranges, self.held_back.iter().flatten().map(|(range, _)| range).chain(&self.detached))
    }
}

impl State {
    fn set_lease(&mut self, id: NodeId, lease: Option<Lease>) -> Result<(), Errno> {
        let Some(file) = self.files.get_mut(&id) else { return Ok(()) };
        let leased = lease
            .map(|lease| self.table.add(id, Fact::Pages(lease)).map(|slot| (lease, slot)))
            .transpose()?;
        if let Some((_, slot)) = std::mem::replace(&mut file.leased, leased) {
            self.table.remove(slot);
        }
        Ok(())
    }

    /// Adds a handle. Returns whether it is the file's only one.
    fn open(&mut self, id: NodeId, handle: Handle, size: u64) -> Result<bool, Errno> {
        let slot = self.table.add(id, Fact::Open(handle))?;
        let file = self
            .files
            .entry(id)
            .or_insert_with(|| File { has_old_pages: self.is_resumed, ..File::default() });
        file.handles.push((handle, slot));
        let is_first = file.handles.len() == 1;
        if is_first {
            file.size = size;
        }
        self.record_size(id);
        Ok(is_first)
    }
}

impl Pages {
    /// Takes over the open files of an earlier engine, and the leases on their pages.
    pub(crate) fn new(mut table: OpenFiles, is_resumed: bool, leases: &Leases) -> Pages {
        let mut files = HashMap::<NodeId, File>::new();
        for (slot, id, fact) in table.take_found() {
            // The engine may have died before the kernel dropped the old pages.
            let file = files.entry(id).or_default();
            (file.has_old_pages, file.is_size_unknown) = (true, true);
            match fact {
                Fact::Open(handle) => file.handles.push((handle, slot)),
                Fact::Size(size) => (file.size, file.recorded_size) = (size, Some((size, slot))),
                // There are two records for a moment when a lease changes.
                Fact::Pages(lease) if file.lease() >= Some(lease) => table.remove(slot),
                Fact::Pages(lease) => {
                    file.leased.replace((lease, slot)).into_iter().for_each(|(_, slot)| table.remove(slot));
                    if lease > Lease::None {
                        leases.inherit(id.ino(), lease);
                    }
                }
            }
        }
        let (writes, write_ended) = Default::default();
        Pages(Mutex::new(State { files, table, is_resumed, waiting_fills: 0, writes, write_ended }))
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock()
    }

    /// Notes the handle of a file that was just created.
    pub(crate) fn open_created(&self, id: NodeId, handle: Handle, attr: &Attr) -> Result<(), Errno> {
        self.state().open(id, handle, attr.size).map(drop)
    }

    pub(crate) fn close(&self, id: NodeId, handle: Handle) {
        let state = &mut *self.state();
        let Some(file) = state.files.get_mut(&id) else { return };
        let Some(at) = file.handles.iter().position(|(other, _)| *other == handle) else { return };
        let (_, slot) = file.handles.swap_remove(at);
        if let Some((_, size)) = file.recorded_size.take_if(|_| file.handles.is_empty()) {
            state.table.remove(size);
        }
        state.table.remove(slot);
        if !file.handles.is_empty() {
            return;
        }
        if file.has_old_pages {
            file.version = None;
        }
        if let Some((_, slot)) = file.leased.take() {
            file.has_old_pages = true;
            state.table.remove(slot);
        }
        if !file.has_old_pages && file.held_back.is_none() {
            state.files.remove(&id);
        }
    }

    /// The kernel has forgotten an inode, and its pages with it.
    pub(crate) fn forget(&self, id: NodeId) {
        let mut state = self.state();
        // After a failover the lookup count can reach zero while the kernel still has the inode.
        if state.files.get(&id).is_some_and(|file| file.handles.is_empty() && file.held_back.is_none()) {
            state.files.remove(&id);
        }
        state.files.entry(id).and_modify(|file| file.is_size_unknown = true);
    }

    /// Records a thread for the next engine, if the table has room.
    pub(crate) fn record_caller(&self, tid: u32) -> Option<Slot> {
        self.state().table.add_caller(tid).ok()
    }

    /// See [`OpenFiles::settle_caller`].
    pub(crate) fn settle_caller(&self, slot: Slot, end: Instant) {
        self.state().table.settle_caller(slot, end);
    }

    pub(crate) fn erase_caller(&self, slot: Slot) {
        self.state().table.remove(slot);
    }

    pub(crate) fn is_open(&self, id: NodeId) -> bool {
        self.state().files.get(&id).is_some_and(|file| !file.handles.is_empty())
    }

    /// The handles of a file through which a process may store to its pages.
    pub(crate) fn mappable_handles(&self, id: NodeId) -> Vec<Handle> {
        let state = self.state();
        let handles = state.files.get(&id).into_iter().flat_map(|file| &file.handles);
        handles.map(|(handle, _)| *handle).filter(|handle| handle.is_mappable()).collect()
    }

    fn with_file<T>(&self, id: NodeId, action: impl FnOnce(&mut File) -> T) -> Option<T> {
        self.state().files.get_mut(&id).map(action)
    }

    /// The node IDs of an inode, or of all inodes, that have pages under at least this lease.
    pub(crate) fn leased(&self, ino: Ino, least: Lease) -> Vec<NodeId> {
        let files = &self.state().files;
        let is_leased = |id: &NodeId| files.get(id).is_some_and(|file| file.lease() >= Some(least));
        match ino {
            WHOLE_VOLUME => files.keys().copied().filter(is_leased).collect(),
            ino => NodeId::first_of(ino).filter(is_leased).collect(),
        }
    }

    /// Whether a process may still store to the pages of an inode, or of any.
    pub(crate) fn may_be_stored_to(&self, ino: Ino) -> bool {
        let leased = self.leased(ino, Lease::Write);
        let state = self.state();
        leased.iter().any(|id| state.files.get(id).is_some_and(File::is_mappable))
    }

    /// Lets a fill wait, unless it is read-ahead and too many fills wait already.
    fn count_waiting(
        &self,
        state: &mut State,
        id: NodeId,
        range: &Range<u64>,
    ) -> Result<WaitingFill<'_>, Errno> {
        // Only read-ahead fills more than a page at once. The kernel reads the page that it needs again, as a foreground request.
        if state.waiting_fills >= WAITING_FILLS_MAX && range.end - range.start > process::page_size() {
            return Err(Errno::EAGAIN);
        }
        state.waiting_fills += 1;
        state.files.entry(id).and_modify(|file| file.waiting_fills += 1);
        Ok(WaitingFill(self, id))
    }
}

/// Counts a fill as waiting, until it is dropped.
struct WaitingFill<'a>(&'a Pages, NodeId);

impl Drop for WaitingFill<'_> {
    fn drop(&mut self) {
        let mut state = self.0.state();
        state.waiting_fills -= 1;
        if let Some(file) = state.files.get_mut(&self.1) {
            file.waiting_fills = file.waiting_fills.saturating_sub(1);
        }
    }
}

/// What a fill waits for.
enum Wait {
    /// The end of the running invalidation, or permission to use the old lease.
    Invalidation(oneshot::Receiver<()>),
    /// A lease, or the beginning of an invalidation.
    Lease(Lease, OwnedNotified),
}

impl SharedMount {
    /// The lease that new pages of a file need.
    fn lease_for(&self, file: &File) -> Lease {
        match self.leases() {
            leases if !leases.is_supported() => Lease::None,
            _ if file.is_mappable() => Lease::Write,
            leases if leases.consistency() == Consistency::CloseToOpen => Lease::None,
            _ => Lease::Read,
        }
    }

    /// Notes a new handle, and returns whether the kernel may keep the pages that it has.
    pub(crate) async fn open_pages(
        &self,
        id: NodeId,
        handle: Handle,
        shown: &Shown,
        is_cached: bool,
    ) -> Result<bool, Errno> {
        let Some(pages) = &self.pages else { return Ok(false) };
        let (leases, ino, version) = (self.leases(), id.ino(), Some(shown.attr.version()));
        let (keeps, lacks_write_lease) = {
            let mut state = pages.state();
            let is_first = state.open(id, handle, self.references.take_certain_size(ino))?;
            let file = state.files.get_mut(&id).expect("it was just opened");
            let lease = self.lease_for(file);
            let is_covered = lease == Lease::None
                || leases.holds_for_pages(ino, lease) && leases.is_current(ino, shown.stamp);
            let is_unchanged = file.version == version;
            if is_first || lease == Lease::None {
                file.version = version;
                file.has_old_pages |= !is_unchanged && file.leased.is_some();
            }
            let lacks_write_lease = lease == Lease::Write && file.lease().is_some_and(|held| held < lease);
            let revalidates = file.has_old_pages
                && is_first
                && is_cached
                && is_covered
                && is_unchanged
                && file.held_back.is_none();
            let keeps = !file.has_old_pages || revalidates && state.set_lease(id, Some(lease)).is_ok();
            state.files.entry(id).and_modify(|file| file.has_old_pages = !keeps);
            (keeps, lacks_write_lease)
        };
        if lacks_write_lease {
            Box::pin(self.recall_pages(id)).await;
        }
        Ok(keeps)
    }

    /// Waits until the kernel may fill this range of its page cache.
    async fn lease_pages(&self, id: NodeId, range: Range<u64>) -> Result<(), Errno> {
        let Some(pages) = &self.pages else { return Ok(()) };
        let (mut waiting, began) = (None, Instant::now());
        loop {
            let wait = {
                let state = &mut *pages.state();
                let Some(file) = state.files.get_mut(&id) else { return Ok(()) };
                // Every open that could have caused this fill has dropped them.
                file.has_old_pages = false;
                let lease = self.lease_for(file);
                if let Some(held_back) = &mut file.held_back {
                    let (sender, receiver) = oneshot::channel();
                    held_back.push((range.clone(), sender));
                    Wait::Invalidation(receiver)
                } else if file.leased.is_some() {
                    return Ok(());
                } else if lease == Lease::None || self.leases().holds_for_pages(id.ino(), lease) {
                    file.leased_at = Some(Instant::now());
                    return state.set_lease(id, Some(lease));
                } else {
                    let drop_begun = Arc::clone(&file.drop_begun).notified_owned();
                    if waiting.is_none() {
                        waiting = Some(pages.count_waiting(state, id, &range)?);
                    }
                    Wait::Lease(lease, drop_begun)
                }
            };
            match wait {
                Wait::Invalidation(released) => {
                    if released.await.is_ok() {
                        return Ok(());
                    }
                }
                Wait::Lease(..) if self.is_over() => return Err(Errno::EIO),
                // Another fill may get a lease meanwhile, whose recall may be ahead of this request at the service.
                Wait::Lease(lease, drop_begun) => tokio::select! {
                    biased;
                    acquired = self.acquire_for_pages(id.ino(), lease, began) => acquired?,
                    () = drop_begun => {}
                },
            }
        }
    }

    /// Asks once for a lease that has been needed since `began`.
    async fn acquire_for_pages(&self, ino: Ino, lease: Lease, began: Instant) -> Result<(), Errno> {
        let failed = |error| self.vfs.session_failed(&error);
        self.leases().acquire_for_pages(ino, lease).await.map_err(failed)?;
        if began.elapsed() < REFUSED_LONG || self.leases().holds(ino, lease) {
            return Ok(());
        }
        // A blocked file whose replay is overdue gets no lease.
        match self.vfs.client().read_file_head(ino).await.map_err(failed)? {
            Answer::Failed(Errno::EIO) => Err(Errno::EIO),
            _ => Ok(()),
        }
    }

    /// Drops the pages of an inode's own node ID. It waits for no detached fill: that may wait for a write, which in turn waits
    /// for the caller's write-back.
    pub(crate) async fn drop_primary_pages(&self, ino: Ino) {
        let (Some(pages), id) = (&self.pages, NodeId(ino)) else { return };
        if pages.leased(ino, Lease::None).contains(&id) {
            self.drop_around_fills(pages, id, &(0..FILE_SIZE_MAX)).await;
        }
    }

    /// Has the kernel write the dirty pages of one file, or of all.
    pub(crate) async fn write_mapped_pages(&self, id: Option<NodeId>) {
        let Some(pages) = &self.pages else { return };
        let mapped = pages.leased(id.map_or(WHOLE_VOLUME, NodeId::ino), Lease::Write);
        if !mapped.is_empty() {
            (self.notify)(mapped.iter().map(|id| Notice::Pages(id.0, 0..FILE_SIZE_MAX)).collect()).await;
        }
        for id in mapped {
            self.let_write_backs_finish(id, 0..FILE_SIZE_MAX).await;
        }
    }
}
