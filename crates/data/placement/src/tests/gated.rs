//! A disk whose copies and checks wait for a test's permission, and that counts what it lists.

use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use device::{IoError, IoVec};
use extents::memory::MemoryStore;
use store::{
    Checked, DeleteError, DigestRequest, Digests, Fetch, FetchError, FragmentInfo, FragmentStore, ListError,
    Put, PutAck, PutError, ReadError, Space, StoreFuture, Verified,
};
use tokio::sync::Semaphore;
use types::{Epoch, FragmentId, GroupId};

pub(super) struct Gated {
    pub disk: Arc<MemoryStore>,
    /// Each copy and each check takes one.
    pub permits: Arc<Semaphore>,
    pub begun: AtomicUsize,
    /// The listed fragments, and the calls for listings and digests.
    pub listed: Arc<AtomicUsize>,
    pub calls: AtomicUsize,
    has_digests: bool,
}

impl Gated {
    /// Without digests, it is like the disk of an agent of release 0.3.
    pub fn new(disk: Arc<MemoryStore>, has_digests: bool) -> Arc<Gated> {
        let (begun, listed, calls) = Default::default();
        Arc::new(Gated { disk, permits: Arc::new(Semaphore::new(0)), begun, listed, calls, has_digests })
    }

    fn after_permit<T: 'static>(&self, work: StoreFuture<T>) -> StoreFuture<T> {
        self.begun.fetch_add(1, Ordering::Relaxed);
        let permits = Arc::clone(&self.permits);
        Box::pin(async move {
            permits.acquire().await.expect("it is never closed").forget();
            work.await
        })
    }
}

impl FragmentStore for Gated {
    fn fetch(
        self: Arc<Self>,
        fetch: Fetch,
        from: Arc<dyn FragmentStore>,
    ) -> StoreFuture<Result<(), FetchError>> {
        self.after_permit(Arc::clone(&self.disk).fetch(fetch, from))
    }

    fn put(&self, put: Put, data: IoVec) -> StoreFuture<Result<PutAck, PutError>> {
        self.disk.put(put, data)
    }

    fn replace(&self, put: Put, data: IoVec) -> StoreFuture<Result<(), PutError>> {
        self.disk.replace(put, data)
    }

    fn fence(&self, group: GroupId, epoch: Epoch) -> StoreFuture<Result<(), IoError>> {
        self.disk.fence(group, epoch)
    }

    fn has_failed(&self) -> bool {
        false
    }

    fn read(&self, id: FragmentId, range: Range<u32>) -> StoreFuture<Result<Verified, ReadError>> {
        self.disk.read(id, range)
    }

    fn check(&self, id: FragmentId) -> StoreFuture<Result<Checked, ReadError>> {
        self.after_permit(self.disk.check(id))
    }

    fn have(&self, ids: Vec<FragmentId>) -> StoreFuture<Result<Vec<bool>, ListError>> {
        self.disk.have(ids)
    }

    fn list(
        &self,
        group: GroupId,
        after: Option<FragmentId>,
        max: usize,
    ) -> StoreFuture<Result<Vec<FragmentInfo>, ListError>> {
        self.calls.fetch_add(1, Ordering::Relaxed);
        let (listing, listed) = (self.disk.list(group, after, max), Arc::clone(&self.listed));
        Box::pin(
            async move { listing.await.inspect(|all| _ = listed.fetch_add(all.len(), Ordering::Relaxed)) },
        )
    }

    fn digests(&self, request: DigestRequest) -> StoreFuture<Result<Option<Digests>, ListError>> {
        self.calls.fetch_add(1, Ordering::Relaxed);
        if self.has_digests { self.disk.digests(request) } else { Box::pin(std::future::ready(Ok(None))) }
    }

    fn delete(&self, ids: Vec<FragmentId>) -> StoreFuture<Result<(), DeleteError>> {
        self.disk.delete(ids)
    }

    fn delete_strays(
        &self,
        group: GroupId,
        epoch: Epoch,
        ids: Vec<FragmentId>,
    ) -> StoreFuture<Result<(), DeleteError>> {
        self.disk.delete_strays(group, epoch, ids)
    }

    fn space(&self) -> Space {
        self.disk.space()
    }
}
