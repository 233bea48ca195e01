//! The watchdog for hung disks, whose operations neither succeed nor fail.
//!
//! Callers of a hung disk get [`IoError::Gone`], as for an unreachable node, and writers continue with other
//! copies. A disk that resumes is likely to hang again, so it is *quarantined*: it counts as failed for a while longer, and
//! serves only data that no other disk has. The placement driver ends that early if writes need the disk.
//!
//! Callers on other nodes get that error much sooner, when the disk *stalls*. They wait for a disk that they
//! need, so a false alarm costs little, and the disk is trusted as soon as it resumes.

use std::future::Future;
use std::ops::Range;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{RecvTimeoutError, Sender, channel};
use std::sync::{Arc, Weak};
use std::time::Duration;
use std::{io, thread};

use device::{FileDisk, IoError, IoVec};
use store::{
    Checked, DeleteError, DigestRequest, Digests, Fetch, FetchError, FragmentInfo, FragmentStore, GroupUsage,
    ListError, Put, PutAck, PutError, ReadError, Recode, Source, Space, StoreFuture, Verified,
};
use tokio::sync::watch;
use types::{Epoch, FragmentId, GroupId};

use crate::slow::Pace;

/// A disk is trusted again after this many watchdog ticks (five minutes) without a hang. That is sooner than
/// its slots are reassigned to other disks.
const TRUSTED_AFTER: u32 = 300;

/// A disk stalls once an operation has waited for this long, which is a little more than a node may be silent.
const STALLED_AFTER: Duration = Duration::from_secs(7);

/// A disk's hang state, as determined by its watchdog.
#[derive(Clone)]
pub(crate) struct Health {
    is_hung: watch::Receiver<bool>,
    /// Whether the disk is hung or was recently.
    has_hung: Arc<AtomicBool>,
    /// Asks the watchdog's next tick to end the quarantine.
    is_needed: Arc<AtomicBool>,
}

/// The ticks that a disk has yet to work before it is trusted again.
#[derive(Default)]
struct Quarantine(u32);

impl Quarantine {
    /// Returns whether the disk is hung or quarantined.
    fn tick(&mut self, is_hung: bool, is_needed: bool) -> bool {
        self.0 = match (is_hung, is_needed) {
            (true, _) => TRUSTED_AFTER,
            (false, true) => 0,
            (false, false) => self.0.saturating_sub(1),
        };
        self.0 > 0
    }
}

/// The thread that checks a disk for hung I/O. It exits when this is dropped.
pub(crate) struct Watchdog {
    pub(crate) health: Health,
    /// The same, but a stall counts as a hang while it lasts.
    pub(crate) health_in_cluster: Health,
    _stop: Sender<()>,
}

impl Watchdog {
    /// Starts the watchdog on its own thread, because a hung disk may block the runtime's tasks.
    pub(crate) fn start(disk: &Arc<FileDisk>, path: PathBuf) -> io::Result<Watchdog> {
        let disk: Weak<FileDisk> = Arc::downgrade(disk);
        let (stop, stopped) = channel::<()>();
        let is_needed = Arc::<AtomicBool>::default();
        let (tell, health) = Health::new(&is_needed);
        let has_hung = Arc::clone(&health.has_hung);
        let (tell_cluster, health_in_cluster) = Health::new(&is_needed);
        let is_avoided = Arc::clone(&health_in_cluster.has_hung);
        let body = move || {
            let (mut quarantine, mut pace) = (Quarantine::default(), Pace::of(&path));
            while stopped.recv_timeout(FileDisk::TICK) == Err(RecvTimeoutError::Timeout) {
                let Some((is_hung, waited, operations)) =
                    disk.upgrade().map(|disk| (disk.tick(), disk.longest_wait(), disk.take_operations()))
                else {
                    return;
                };
                let is_needed = is_needed.swap(false, Ordering::Relaxed);
                has_hung.store(quarantine.tick(is_hung, is_needed), Ordering::Relaxed);
                let stalls = waited >= STALLED_AFTER;
                pace.note(!waited.is_zero() && !stalls, operations);
                is_avoided.store(stalls || has_hung.load(Ordering::Relaxed), Ordering::Relaxed);
                if tell_cluster.send_if_modified(|now| std::mem::replace(now, stalls) != stalls) && stalls {
                    tracing::warn!(path = %path.display(), ?waited, "disk I/O has stalled");
                }
                let is_new = tell.send_if_modified(|now| std::mem::replace(now, is_hung) != is_hung);
                match (is_new, is_hung) {
                    (true, true) => {
                        tracing::error!(path = %path.display(), "disk I/O is hung; avoiding the disk")
                    }
                    (true, false) => {
                        tracing::warn!(path = %path.display(), "the hung disk is responding again")
                    }
                    _ => {}
                }
            }
        };
        thread::Builder::new().name("disk-watch".into()).spawn(body)?;
        Ok(Watchdog { health, health_in_cluster, _stop: stop })
    }
}

impl Health {
    fn new(is_needed: &Arc<AtomicBool>) -> (watch::Sender<bool>, Health) {
        let (tell, is_hung) = watch::channel(false);
        (tell, Health { is_hung, has_hung: Arc::default(), is_needed: Arc::clone(is_needed) })
    }

    /// Returns whether the disk is hung or was recently.
    pub(crate) fn has_hung(&self) -> bool {
        self.has_hung.load(Ordering::Relaxed)
    }

    /// Waits for an operation, but returns `None` as soon as the disk hangs. The operation is then dropped,
    /// and may still take effect.
    pub(crate) async fn unless_hung<T>(&self, operation: impl Future<Output = T>) -> Option<T> {
        let mut is_hung = self.is_hung.clone();
        tokio::select! {
            biased;
            done = operation => Some(done),
            // This wait is cancel safe. If the watchdog has exited, the branch is disabled and no hang is
            // detected.
            Ok(_) = is_hung.wait_for(|is_hung| *is_hung) => None,
        }
    }
}

/// A fragment store wrapper that fails calls while its disk is hung.
pub(crate) struct Watched<S> {
    pub(crate) store: Arc<S>,
    pub(crate) health: Health,
}

impl<S: FragmentStore> Watched<S> {
    fn ask<T, E>(&self, ask: impl FnOnce(&S) -> StoreFuture<Result<T, E>>) -> StoreFuture<Result<T, E>>
    where
        T: Send + 'static,
        E: From<IoError> + Send + 'static,
    {
        self.ask_or(|| ask(&self.store), |error| Err(error.into()))
    }

    /// Calls the store. If the disk is hung, or hangs during the call, `hung` produces the result instead.
    fn ask_or<T: Send + 'static>(
        &self,
        ask: impl FnOnce() -> StoreFuture<T>,
        hung: impl FnOnce(IoError) -> T + Send + 'static,
    ) -> StoreFuture<T> {
        if *self.health.is_hung.borrow() {
            return Box::pin(std::future::ready(hung(IoError::Gone)));
        }
        let (asked, health) = (ask(), self.health.clone());
        Box::pin(async move { health.unless_hung(asked).await.unwrap_or_else(|| hung(IoError::Gone)) })
    }
}

impl<S: FragmentStore> FragmentStore for Watched<S> {
    fn put(&self, put: Put, data: IoVec) -> StoreFuture<Result<PutAck, PutError>> {
        self.ask(|store| store.put(put, data))
    }

    fn put_checksummed(&self, put: Put, data: IoVec) -> StoreFuture<Result<PutAck, PutError>> {
        self.ask(|store| store.put_checksummed(put, data))
    }

    fn replace(&self, put: Put, data: IoVec) -> StoreFuture<Result<(), PutError>> {
        self.ask(|store| store.replace(put, data))
    }

    fn fetch(
        self: Arc<Self>,
        fetch: Fetch,
        from: Arc<dyn FragmentStore>,
    ) -> StoreFuture<Result<(), FetchError>> {
        self.ask_or(|| Arc::clone(&self.store).fetch(fetch, from), |error| Err(FetchError::Put(error.into())))
    }

    fn recode(self: Arc<Self>, recode: Recode, from: Vec<Source>) -> StoreFuture<Result<(), FetchError>> {
        self.ask_or(
            || Arc::clone(&self.store).recode(recode, from),
            |error| Err(FetchError::Put(error.into())),
        )
    }

    fn fence(&self, group: GroupId, epoch: Epoch) -> StoreFuture<Result<(), IoError>> {
        self.ask(|store| store.fence(group, epoch))
    }

    fn has_failed(&self) -> bool {
        self.health.has_hung() || self.store.has_failed()
    }

    fn may_recover(&self) -> bool {
        self.health.has_hung() && !self.store.has_failed()
    }

    fn end_quarantine(&self) {
        self.health.is_needed.store(true, Ordering::Relaxed);
    }

    fn has_rebuilt_index(&self) -> bool {
        self.store.has_rebuilt_index()
    }

    fn has_unread_headers(&self) -> bool {
        self.store.has_unread_headers()
    }

    fn read(&self, id: FragmentId, range: Range<u32>) -> StoreFuture<Result<Verified, ReadError>> {
        self.ask(|store| store.read(id, range))
    }

    fn read_background(&self, id: FragmentId, range: Range<u32>) -> StoreFuture<Result<Verified, ReadError>> {
        self.ask(|store| store.read_background(id, range))
    }

    fn read_many(
        &self,
        reads: Vec<(FragmentId, Range<u32>)>,
    ) -> StoreFuture<Vec<Result<Verified, ReadError>>> {
        let count = reads.len();
        let hung = move |error: IoError| (0..count).map(|_| Err(error.clone().into())).collect();
        self.ask_or(|| self.store.read_many(reads), hung)
    }

    fn note_read(&self, id: FragmentId) {
        self.store.note_read(id);
    }

    fn temperatures(&self, ids: Vec<FragmentId>) -> StoreFuture<Result<Vec<heat::Temperature>, ListError>> {
        self.ask(|store| store.temperatures(ids))
    }

    fn check(&self, id: FragmentId) -> StoreFuture<Result<Checked, ReadError>> {
        self.ask(|store| store.check(id))
    }

    fn have(&self, ids: Vec<FragmentId>) -> StoreFuture<Result<Vec<bool>, ListError>> {
        self.ask(|store| store.have(ids))
    }

    fn list(
        &self,
        group: GroupId,
        after: Option<FragmentId>,
        max: usize,
    ) -> StoreFuture<Result<Vec<FragmentInfo>, ListError>> {
        self.ask(|store| store.list(group, after, max))
    }

    fn digests(&self, request: DigestRequest) -> StoreFuture<Result<Option<Digests>, ListError>> {
        self.ask(|store| store.digests(request))
    }

    fn usage(&self) -> StoreFuture<Result<Vec<GroupUsage>, ListError>> {
        self.ask(S::usage)
    }

    fn delete(&self, ids: Vec<FragmentId>) -> StoreFuture<Result<(), DeleteError>> {
        self.ask(|store| store.delete(ids))
    }

    fn delete_strays(
        &self,
        group: GroupId,
        epoch: Epoch,
        ids: Vec<FragmentId>,
    ) -> StoreFuture<Result<(), DeleteError>> {
        self.ask(|store| store.delete_strays(group, epoch, ids))
    }

    fn space(&self) -> Space {
        self.store.space()
    }

    fn shortfall(&self) -> u64 {
        self.store.shortfall()
    }

    fn grown_space(&self) -> Space {
        self.store.grown_space()
    }

    fn grow(&self) -> StoreFuture<bool> {
        self.ask_or(|| self.store.grow(), |_| false)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::Ordering;

    use device::IoError;
    use extents::memory::MemoryStore;
    use futures_util::future::poll_immediate;
    use store::FragmentStore;

    use super::{Health, Quarantine, TRUSTED_AFTER, Watched};

    #[test]
    fn a_quarantine_ends_after_its_time_or_when_the_disk_is_needed_and_answers() {
        let mut quarantine = Quarantine::default();
        assert!(!quarantine.tick(false, false) && quarantine.tick(true, false));
        assert!((1..TRUSTED_AFTER).all(|_| quarantine.tick(false, false)) && !quarantine.tick(false, false));
        assert!(quarantine.tick(true, true) && quarantine.tick(false, false), "it was asked while it hung");
        assert!(!quarantine.tick(false, true) && !quarantine.tick(false, false));
    }

    #[tokio::test]
    async fn callers_of_a_disk_that_hangs_get_an_error() {
        let (tell, health) = Health::new(&Default::default());
        let disk = Watched::<MemoryStore> { store: MemoryStore::new(1 << 20).into(), health: health.clone() };
        assert_eq!((disk.have(vec![]).await, disk.has_failed()), (Ok(vec![]), false));
        let mut never_ends = Box::pin(health.unless_hung(std::future::pending::<()>()));
        assert_eq!(poll_immediate(&mut never_ends).await, None);
        tell.send_replace(true);
        health.has_hung.store(true, Ordering::Relaxed);
        assert_eq!(never_ends.await, None);
        assert_eq!(disk.have(vec![]).await, Err(IoError::Gone.into()));
        assert!(disk.has_failed() && disk.may_recover());
        tell.send_replace(false);
        assert_eq!(disk.have(vec![]).await, Ok(vec![]), "it serves what is nowhere else");
        disk.end_quarantine();
        assert!(health.is_needed.load(Ordering::Relaxed));
        drop(tell);
        assert_eq!(health.unless_hung(async { 7 }).await, Some(7));
    }
}
