//! The storage agents as one node sees them. While the node cannot reach them, its calls wait.

use std::ops::Range;
use std::sync::Arc;

use device::{IoError, IoVec};
use extents::memory::MemoryStore;
use store::{
    Checked, DeleteError, FragmentInfo, FragmentStore, ListError, Put, PutAck, PutError, ReadError, Space,
    StoreFuture, Verified,
};
use types::{Epoch, FragmentId, GroupId};

use super::World;
use super::network::Node;

pub(super) struct Agents {
    pub(super) world: Arc<World>,
    pub(super) node: Arc<Node>,
}

impl Agents {
    fn call<T: Send + 'static>(
        &self,
        work: impl FnOnce(&MemoryStore) -> StoreFuture<T> + Send + 'static,
    ) -> StoreFuture<T> {
        if self.node.reaches_agents() {
            return work(&self.world.store);
        }
        self.world.saw("calls to unreachable agents");
        let (node, store) = (Arc::clone(&self.node), Arc::clone(&self.world.store));
        Box::pin(async move {
            node.wait_for_agents().await;
            work(&store).await
        })
    }
}

impl FragmentStore for Agents {
    fn put(&self, put: Put, data: IoVec) -> StoreFuture<Result<PutAck, PutError>> {
        self.call(move |store| store.put(put, data))
    }

    fn replace(&self, put: Put, data: IoVec) -> StoreFuture<Result<(), PutError>> {
        self.call(move |store| store.replace(put, data))
    }

    fn fence(&self, group: GroupId, epoch: Epoch) -> StoreFuture<Result<(), IoError>> {
        self.call(move |store| store.fence(group, epoch))
    }

    fn has_failed(&self) -> bool {
        false
    }

    fn read(&self, id: FragmentId, range: Range<u32>) -> StoreFuture<Result<Verified, ReadError>> {
        self.call(move |store| store.read(id, range))
    }

    fn check(&self, id: FragmentId) -> StoreFuture<Result<Checked, ReadError>> {
        self.call(move |store| store.check(id))
    }

    fn have(&self, ids: Vec<FragmentId>) -> StoreFuture<Result<Vec<bool>, ListError>> {
        self.call(move |store| store.have(ids))
    }

    fn list(
        &self,
        group: GroupId,
        after: Option<FragmentId>,
        max: usize,
    ) -> StoreFuture<Result<Vec<FragmentInfo>, ListError>> {
        self.call(move |store| store.list(group, after, max))
    }

    fn delete(&self, ids: Vec<FragmentId>) -> StoreFuture<Result<(), DeleteError>> {
        self.call(move |store| store.delete(ids))
    }

    fn delete_strays(
        &self,
        group: GroupId,
        epoch: Epoch,
        ids: Vec<FragmentId>,
    ) -> StoreFuture<Result<(), DeleteError>> {
        self.call(move |store| store.delete_strays(group, epoch, ids))
    }

    fn space(&self) -> Space {
        self.world.store.space()
    }
}
