//! Returns write leases while the disks are away, slow or full.
//!
//! A flush for a recall gets a second. The files that are still dirty then are *marked* as stalled, and their leases are returned
//! all the same. The flush goes on in the background for as long as it takes, and each mark ends when its file is stored or
//! deleted. Meanwhile other mounts wait only for the content of those files. No write to a marked file is buffered, so its mark
//! stays true.

use std::collections::BTreeSet;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use meta_client::SessionError;
use namespace::Lease;
use parking_lot::Mutex;
use planted_bugs::Bug;
use tokio::sync::{Notify, oneshot};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};
use types::{Backoff, Ino};
use vfs::Notice;

use crate::mount::SharedMount;
use crate::nodeid::NodeId;

/// How long a flush may delay the return of a lease. The service takes a mount for late after 1.5 s.
const PATIENCE: Duration = Duration::from_secs(1);

/// The same while other files are stalled, so that a walk over many dirty files does not wait a second for each.
const STALLED_PATIENCE: Duration = Duration::from_millis(20);

/// The first and the longest pause before a failed flush is repeated.
const RETRY_FIRST: Duration = Duration::from_millis(500);
const RETRY_MAX: Duration = Duration::from_secs(4);

/// The shortest pause between two checks whether files are stored or marked.
const CHECK: Duration = Duration::from_millis(50);

/// The work that outlasts the return of its leases.
#[derive(Default)]
pub(crate) struct Stalls {
    flushes: Mutex<JoinSet<()>>,
    marked: Notify,
    /// Stalled files without a name that only other mounts may still have open.
    released: Mutex<BTreeSet<Ino>>,
}

/// Cancels the background flushes when it is dropped.
pub(crate) struct Flushing<'a>(&'a Stalls);

impl Stalls {
    pub(crate) fn begin(&self) -> Flushing<'_> {
        Flushing(self)
    }

    fn take_flushes(&self) -> JoinSet<()> {
        std::mem::take(&mut self.flushes.lock())
    }
}

impl Flushing<'_> {
    /// Waits for them instead.
    pub(crate) async fn finish(self) {
        self.0.take_flushes().join_all().await;
    }
}

impl Drop for Flushing<'_> {
    fn drop(&mut self) {
        self.0.take_flushes();
    }
}

impl SharedMount {
    /// Stores the buffered writes and the mapped pages under leases that are being returned, or marks their files.
    pub(crate) async fn store_or_mark(self: &Arc<Self>, inos: &[Ino]) -> Result<(), SessionError> {
        let logging = self.vfs.files_being_logged(inos);
        let once_logged = async {
            if logging.is_empty() {
                return Ok(());
            }
            // An intent may wait for a command slot, and those may all wait for other mounts.
            while timeout(PATIENCE, self.vfs.until_logged(&logging)).await.is_err() {
                self.vfs.withdraw_logging(&logging);
            }
            self.store_or_mark_except(&logging, &[]).await
        };
        let (others, logged) = tokio::join!(self.store_or_mark_except(inos, &logging), once_logged);
        others.and(logged)
    }

    async fn store_or_mark_except(
        self: &Arc<Self>,
        inos: &[Ino],
        except: &[Ino],
    ) -> Result<(), SessionError> {
        let mut mapped: Vec<NodeId> = inos.iter().flat_map(|ino| self.mapped_for_writing(*ino)).collect();
        mapped.retain(|id| !self.leases().is_marked(id.ino()) && !except.contains(&id.ino()));
        let (mut files, flush) = self.flush_unmarked(inos, except);
        files.extend(mapped.iter().map(|id| id.ino()));
        let mount = Arc::clone(self);
        self.finish_or_mark(&files, async move { _ = tokio::join!(flush, mount.recall_pages_of(&mapped)) })
            .await
    }

    /// The same for removed files that this mount is about to release. They may be open on another, which needs their data.
    pub(crate) async fn store_or_mark_orphans(&self, inos: &[Ino]) -> Result<(), SessionError> {
        let (files, flush) = self.flush_unmarked(inos, &[]);
        let _returning = self.leases().begin_return(files.clone());
        self.finish_or_mark(&files, flush).await?;
        self.stalls.released.lock().extend(inos.iter().filter(|ino| self.leases().is_marked(**ino)));
        Ok(())
    }

    /// Frees the writes of those stalled orphans that all other mounts have released too.
    pub(crate) async fn free_deleted_stalls(&self) {
        let released: Vec<Ino> = self.stalls.released.lock().iter().copied().collect();
        for ino in released {
            self.vfs.free_if_deleted(ino).await;
        }
        self.stalls.released.lock().retain(|ino| self.vfs.is_dirty(*ino));
    }

    /// Ends each mark as soon as its file is stored, until the session is over.
    pub(crate) async fn end_marks(&self) -> SessionError {
        loop {
            // Before the check, so that no commit is missed.
            let freed = self.vfs.until_writes_are_freed();
            let (stalled, stored): (Vec<Ino>, Vec<Ino>) =
                self.leases().marked().into_iter().partition(|ino| self.has_unstored_data(*ino));
            if !stored.is_empty()
                && let Err(error) = self.vfs.client().end_marks(&stored).await
            {
                return error;
            }
            // Nothing signals that the kernel has written its pages.
            if stalled.iter().all(|ino| !self.may_have_dirty_pages(*ino) && self.vfs.is_dirty(*ino)) {
                // Both are safe to drop, because the check follows either way. Not every commit frees memory at once.
                tokio::select! {
                    biased;
                    () = self.stalls.marked.notified() => {}
                    _ = timeout(PATIENCE, freed), if !stalled.is_empty() => {}
                }
            }
            sleep(CHECK).await;
        }
    }

    /// Sends notices that wait for a file's dirty pages to be written. A `stat` must not wait for the disks, so this ends when
    /// the file is marked: its background flush drops all pages.
    pub(crate) async fn notify_unless_stalled(&self, ino: Ino, notices: Vec<Notice>) {
        let mut sent = pin!(async { (self.notify)(notices).await });
        while !self.leases().is_marked(ino) && timeout(CHECK, &mut sent).await.is_err() {}
    }

    /// Drops the pages under a lease that has expired. Those that may be dirty are left to the return of that lease, which
    /// drops them or marks their file. Nobody else changes a marked file.
    pub(crate) async fn recall_doubtful_pages(&self, id: NodeId) {
        let (leases, ino) = (self.leases(), id.ino());
        while self.may_have_dirty_pages(ino) && leases.is_supported() && !self.is_over() {
            if !leases.is_doubtful(ino) {
                return;
            }
            sleep(CHECK).await;
        }
        self.recall_pages(id).await;
    }

    pub(crate) fn may_have_dirty_pages(&self, ino: Ino) -> bool {
        !self.mapped_for_writing(ino).is_empty()
    }

    /// The dirty files among `inos` that no background flush has yet, and a flush of them that ends only with the session.
    fn flush_unmarked(
        &self,
        inos: &[Ino],
        except: &[Ino],
    ) -> (Vec<Ino>, impl Future<Output = ()> + Send + use<>) {
        let (vfs, mut dirty) = (Arc::clone(&self.vfs), self.vfs.dirty_for_recall(inos));
        dirty.retain(|ino| !self.leases().is_marked(*ino) && !except.contains(ino));
        (dirty.clone(), async move {
            let mut backoff = Backoff::new(RETRY_FIRST, RETRY_MAX);
            while vfs.flush_files(&dirty).await.is_err() && !vfs.is_over() {
                sleep(backoff.next_pause()).await;
            }
        })
    }

    /// Awaits the `flush` of `files`. If that takes long, leaves it running and marks those that it has not stored.
    async fn finish_or_mark(
        &self,
        files: &[Ino],
        flush: impl Future<Output = ()> + Send + 'static,
    ) -> Result<(), SessionError> {
        let (leases, mut flush) = (self.leases(), Box::pin(flush));
        let patience = if leases.has_marks() { STALLED_PATIENCE } else { PATIENCE };
        if timeout(patience, &mut flush).await.is_ok() {
            return Ok(());
        }
        let (running, mut ended) = oneshot::channel::<()>();
        {
            let mut flushes = self.stalls.flushes.lock();
            while flushes.try_join_next().is_some() {}
            flushes.spawn(async move {
                flush.await;
                drop(running);
            });
        }
        let marks = || {
            let stalled =
                files.iter().filter(|ino| !leases.is_marked(**ino) && self.has_unstored_data(**ino));
            stalled.map(|ino| self.vfs.mark_of(*ino)).collect()
        };
        // A leader of release 0.3 knows no marks, but its successor may.
        while planted_bugs::is(Bug::RecallWithoutDeadline) || !self.vfs.client().mark_stalled(marks).await? {
            if timeout(PATIENCE, &mut ended).await.is_ok() {
                break;
            }
        }
        self.stalls.marked.notify_one();
        Ok(())
    }

    fn has_unstored_data(&self, ino: Ino) -> bool {
        self.may_have_dirty_pages(ino) || self.vfs.is_dirty(ino)
    }

    /// The node IDs of an inode, or of all, whose pages may be dirty.
    fn mapped_for_writing(&self, ino: Ino) -> Vec<NodeId> {
        self.pages.as_ref().map_or_else(Vec::new, |pages| pages.leased(ino, Lease::Write))
    }
}
