//! The fragment store of a disk on another node, over RPC.

mod calls;
mod merging;
mod reads;

use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use device::{IoError, IoVec};
use heat::Temperature;
use parking_lot::Mutex;
use prost::Message as Head;
use rpc::Message;
use store::{
    Checked, DeleteError, DigestRequest, Digests, DiskId, Fetch, FetchError, FragmentInfo, FragmentStore,
    GroupUsage, ListError, Put, PutAck, PutError, ReadError, Recode, Source, Space, StoreAddress,
    StoreFuture, Verified, recode_through, through,
};
use types::{Epoch, Feature, FragmentId, GroupId};

use self::calls::{DiskLink, Wrong};
pub(crate) use self::merging::SmallReads;
use crate::agent_link::{AgentLink, LARGE};
use crate::free_space::Observed;
use crate::kind;
use crate::messages::digests::DigestsCall;
use crate::messages::reads::ReadCall;
use crate::messages::{
    CheckDone, DiskHead, FenceCall, FetchCall, FetchDone, GrowCall, GrowDone, HaveDone, HeatDone, IdsCall,
    KnownGroup, ListCall, ListDone, UsageCall, UsageDone, fragment_id,
};
use crate::mover::RemoteMover;
use crate::recode::RecodeCall;

/// The heartbeat timeout of a node during a call; heartbeats come each second. After it the caller fails over to another copy or
/// group. A disk that is only slow does not time out.
pub(crate) const SILENCE: Duration = Duration::from_millis(2500);

/// The last report of a disk by its node.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) struct Said {
    pub(crate) space: Space,
    /// The disk's space after it has grown to its limit.
    pub(crate) grown: Space,
    /// See [`FragmentStore::shortfall`]. Only the metadata service knows it.
    pub(crate) shortfall: u64,
    pub(crate) failed: bool,
    /// See [`FragmentStore::may_recover`]. Only the metadata service knows it.
    pub(crate) hung: bool,
    /// See [`FragmentStore::has_rebuilt_index`]. Only the metadata service knows it.
    pub(crate) rebuilt: bool,
    /// See [`FragmentStore::has_unread_headers`]. Only the metadata service knows it.
    pub(crate) unread_headers: bool,
    /// The highest feature level that its agent supports. It is 0 on agents, and under a leader of release 0.4.
    pub(crate) level: u32,
}

impl Said {
    pub(crate) fn in_heartbeat(disk: &DiskHead, level: u32) -> Said {
        let DiskHead { shortfall, failed, hung, rebuilt, unread_headers, .. } = *disk;
        Said {
            space: disk.space(),
            grown: disk.grown_space(),
            shortfall,
            failed,
            hung,
            rebuilt,
            unread_headers,
            level,
        }
    }
}

/// The client of a disk on another node.
pub(crate) struct RemoteStore {
    disk: DiskId,
    to: DiskLink,
    said: Arc<Mutex<Said>>,
    /// Only a client uses it.
    observed: Arc<Mutex<Observed>>,
    /// Whether a client uses this store. For a client, the disk counts as failed while its node is silent, and deletes
    /// are refused. The placement driver uses its own timeouts.
    is_for_client: bool,
    /// Whether the answer to its node's next heartbeat is to end its quarantine.
    is_needed: AtomicBool,
}

impl RemoteStore {
    pub(crate) fn new(disk: DiskId, link: Arc<AgentLink>, said: Said) -> Arc<RemoteStore> {
        Arc::new(RemoteStore::with(disk, link, said, false))
    }

    /// For a client: while the disk's node is out of reach, other disks are preferred, and copies on it do not count as bad.
    pub(crate) fn for_client(disk: DiskId, link: Arc<AgentLink>, said: Said) -> Arc<RemoteStore> {
        Arc::new(RemoteStore::with(disk, link, said, true))
    }

    fn with(disk: DiskId, link: Arc<AgentLink>, said: Said, is_for_client: bool) -> RemoteStore {
        let to = DiskLink::new(disk, link);
        let (said, is_needed) = (Arc::new(Mutex::new(said)), AtomicBool::new(false));
        RemoteStore { disk, to, said, observed: Arc::default(), is_for_client, is_needed }
    }

    /// Whether [`FragmentStore::end_quarantine`] was called since the last call of this.
    pub(crate) fn take_needed(&self) -> bool {
        self.is_needed.swap(false, Ordering::Relaxed)
    }

    /// Updates the report of its node.
    pub(crate) fn says(&self, said: Said) {
        *self.said.lock() = said;
    }

    pub(crate) fn said(&self) -> Said {
        *self.said.lock()
    }

    /// Returns a function that notes the free bytes in an answer of the agent.
    fn observer(&self) -> impl FnOnce(Option<u64>) + Send + use<> {
        let observed = self.is_for_client.then(|| Arc::clone(&self.observed));
        move |free| {
            if let Some((observed, free)) = observed.zip(free) {
                observed.lock().free = Some((free, Instant::now()));
            }
        }
    }

    /// A space figure from the last report, minus what was written to the disk since.
    fn corrected(&self, figure: fn(&Said) -> Space) -> Space {
        let (said, observed) = (self.said(), *self.observed.lock());
        let Space { total, free } = figure(&said);
        Space { total, free: free.saturating_sub(observed.shortfall(said.space, Instant::now())) }
    }

    /// The connection to its node.
    pub(crate) fn link(&self) -> &Arc<AgentLink> {
        &self.to.link
    }

    /// Sends a call, and decodes the head of the answer.
    fn ask<T: Head + Default>(
        &self,
        kind: u16,
        head: Vec<u8>,
    ) -> impl Future<Output = Result<(T, IoVec), Wrong>> + Send + use<T> {
        self.to.send(Message { kind, head, bulk: IoVec::new() }, 0)
    }

    fn ask_to_delete(&self, call: IdsCall) -> StoreFuture<Result<(), DeleteError>> {
        if self.is_for_client {
            // The node would refuse. Clients report their garbage to the metadata service instead.
            return Box::pin(std::future::ready(Err(DeleteError::Io(IoError::Gone))));
        }
        let asked = self.ask::<()>(kind::DELETE, call.encode_to_vec());
        Box::pin(async move { asked.await.map(|_| ()).map_err(Wrong::delete) })
    }
}

fn ids_call(disk: DiskId, ids: &[FragmentId]) -> IdsCall {
    let ids = ids.iter().map(|id| id.to_bytes().to_vec()).collect();
    IdsCall { disk: disk.0.to_vec(), ids, strays_of: None }
}

impl RemoteStore {
    /// Has the agent make the fragment `id`. Errors of its sources name `from`.
    ///
    /// A rebuild has many such calls in flight for each disk. They go with the large calls, so that fences and deletions pass them.
    fn ask_to_fetch(
        &self,
        kind: u16,
        call: Vec<u8>,
        id: FragmentId,
        from: FragmentId,
    ) -> StoreFuture<Result<(), FetchError>> {
        let asked = self.to.send::<FetchDone>(Message { kind, head: call, bulk: IoVec::new() }, LARGE);
        Box::pin(async move {
            let (done, _) = asked.await.map_err(|wrong| FetchError::Put(wrong.put(id)))?;
            match done {
                FetchDone { unread: Some(failure), .. } => Err(FetchError::Read(failure.read(from))),
                FetchDone { is_other: true, .. } => Err(FetchError::OtherContent(from)),
                FetchDone { .. } => Ok(()),
            }
        })
    }
}

impl FragmentStore for RemoteStore {
    fn put(&self, put: Put, data: IoVec) -> StoreFuture<Result<PutAck, PutError>> {
        let (asked, observe) = (self.to.put(kind::PUT, put, data), self.observer());
        Box::pin(async move {
            let done = asked.await?;
            observe(done.free);
            Ok(if done.already { PutAck::AlreadyHave } else { PutAck::Stored })
        })
    }

    fn replace(&self, put: Put, data: IoVec) -> StoreFuture<Result<(), PutError>> {
        let asked = self.to.put(kind::REPLACE, put, data);
        Box::pin(async move { asked.await.map(drop) })
    }

    fn fetch(
        self: Arc<Self>,
        fetch: Fetch,
        from: Arc<dyn FragmentStore>,
    ) -> StoreFuture<Result<(), FetchError>> {
        let Some(place) = from.place() else { return Box::pin(through(self, fetch, from)) };
        let call = FetchCall::new(self.disk, fetch, place).encode_to_vec();
        self.ask_to_fetch(kind::FETCH, call, fetch.id, fetch.from)
    }

    fn recode(self: Arc<Self>, recode: Recode, from: Vec<Source>) -> StoreFuture<Result<(), FetchError>> {
        match RecodeCall::new(self.disk, recode, &from).zip(from.first()) {
            Some((call, (_, first))) => {
                self.ask_to_fetch(kind::RECODE, call.encode_to_vec(), recode.id, *first)
            }
            None => Box::pin(recode_through(self, recode, from)),
        }
    }

    fn place(&self) -> Option<StoreAddress> {
        Some(StoreAddress { at: self.to.link.address()?, storage: self.to.link.storage(), disk: self.disk })
    }

    fn fence(&self, group: GroupId, epoch: Epoch) -> StoreFuture<Result<(), IoError>> {
        let call = FenceCall { disk: self.disk.0.to_vec(), group: group.0, epoch: epoch.0 };
        let asked = self.ask::<()>(kind::FENCE, call.encode_to_vec());
        Box::pin(async move { asked.await.map(|_| ()).map_err(Wrong::io) })
    }

    fn may_recover(&self) -> bool {
        self.said().hung
    }

    fn end_quarantine(&self) {
        self.is_needed.store(true, Ordering::Relaxed);
    }

    fn has_rebuilt_index(&self) -> bool {
        self.said().rebuilt
    }

    fn has_unread_headers(&self) -> bool {
        self.said().unread_headers
    }

    fn has_failed(&self) -> bool {
        self.said().failed || self.is_for_client && self.to.link.is_silent()
    }

    fn read(&self, id: FragmentId, range: Range<u32>) -> StoreFuture<Result<Verified, ReadError>> {
        // An agent treats a call with several ranges as an application's, whoever sends it.
        match self.is_for_client {
            true => self.to.read_merging((id, range)),
            false => Box::pin(self.to.read((id, range), false)),
        }
    }

    fn read_background(&self, id: FragmentId, range: Range<u32>) -> StoreFuture<Result<Verified, ReadError>> {
        Box::pin(self.to.read((id, range), true))
    }

    fn read_many(
        &self,
        reads: Vec<(FragmentId, Range<u32>)>,
    ) -> StoreFuture<Vec<Result<Verified, ReadError>>> {
        Box::pin(self.to.read_many(&reads))
    }

    fn check(&self, id: FragmentId) -> StoreFuture<Result<Checked, ReadError>> {
        let call = ReadCall::new(self.disk, &(id, 0..0), &[]);
        let asked = self.ask::<CheckDone>(kind::CHECK, call.encode_to_vec());
        Box::pin(async move {
            let (done, _) = asked.await.map_err(|wrong| wrong.read(id))?;
            Ok(Checked { stored_len: done.stored_len, content_crc: done.content_crc })
        })
    }

    fn temperatures(&self, ids: Vec<FragmentId>) -> StoreFuture<Result<Vec<Temperature>, ListError>> {
        let asked = self.ask::<HeatDone>(kind::HEAT, ids_call(self.disk, &ids).encode_to_vec());
        Box::pin(async move {
            let (done, _) = asked.await.map_err(|wrong| ListError::Io(wrong.io()))?;
            let all = [Temperature::Cold, Temperature::Warm, Temperature::Hot];
            Ok(done.temperatures.iter().map(|number| all[usize::from(*number).min(2)]).collect())
        })
    }

    fn mover(self: Arc<Self>, level: u32) -> Option<Arc<dyn store::BucketMover>> {
        // An old agent that was away while the level rose would upload plaintext, and take encrypted blobs for damaged.
        if Feature::EncryptedBlobs.is_in(level) && !Feature::EncryptedBlobs.is_in(self.said().level) {
            return None;
        }
        Some(Arc::new(RemoteMover(Arc::clone(&self.to.link))))
    }

    fn have(&self, ids: Vec<FragmentId>) -> StoreFuture<Result<Vec<bool>, ListError>> {
        let count = ids.len();
        let asked = self.ask::<HaveDone>(kind::HAVE, ids_call(self.disk, &ids).encode_to_vec());
        Box::pin(async move {
            let (done, _) = asked.await.map_err(|wrong| ListError::Io(wrong.io()))?;
            let right = done.have.len() == count;
            right.then_some(done.have).ok_or(ListError::Io(IoError::Gone))
        })
    }

    fn list(
        &self,
        group: GroupId,
        after: Option<FragmentId>,
        max: usize,
    ) -> StoreFuture<Result<Vec<FragmentInfo>, ListError>> {
        let call = ListCall {
            disk: self.disk.0.to_vec(),
            group: group.0,
            after: after.map(|id| id.to_bytes().to_vec()),
            max: u32::try_from(max).unwrap_or(u32::MAX),
            digests: None,
        };
        let asked = self.ask::<ListDone>(kind::LIST, call.encode_to_vec());
        Box::pin(async move {
            let (done, _) = asked.await.map_err(|wrong| ListError::Io(wrong.io()))?;
            let info = |one: crate::messages::Fragment| {
                let id = fragment_id(&one.id).map_err(|_| ListError::Io(IoError::Gone))?;
                Ok(FragmentInfo { id, stored_len: one.stored_len, epoch: Epoch(one.epoch) })
            };
            done.fragments.into_iter().map(info).collect()
        })
    }

    fn digests(&self, request: DigestRequest) -> StoreFuture<Result<Option<Digests>, ListError>> {
        let (group, digests) = (request.slot.group.0, Some(DigestsCall::new(request)));
        let call = ListCall { disk: self.disk.0.to_vec(), group, after: None, max: 0, digests };
        let asked = self.ask::<ListDone>(kind::LIST, call.encode_to_vec());
        Box::pin(async move {
            let (done, _) = asked.await.map_err(|wrong| ListError::Io(wrong.io()))?;
            done.digests.map(|digests| digests.read()).transpose().map_err(|_| ListError::Io(IoError::Gone))
        })
    }

    fn usage(&self) -> StoreFuture<Result<Vec<GroupUsage>, ListError>> {
        if !Feature::Reports.is_in(self.said().level) {
            // The agent would refuse the call, and both sides would log and count every refusal.
            return Box::pin(std::future::ready(Err(ListError::Io(IoError::Gone))));
        }
        let call = UsageCall { disk: self.disk.0.to_vec() };
        let asked = self.ask::<UsageDone>(kind::USAGE, call.encode_to_vec());
        Box::pin(async move {
            let (done, _) = asked.await.map_err(|wrong| ListError::Io(wrong.io()))?;
            Ok(done.groups.into_iter().map(GroupUsage::from).collect())
        })
    }

    fn delete(&self, ids: Vec<FragmentId>) -> StoreFuture<Result<(), DeleteError>> {
        self.ask_to_delete(ids_call(self.disk, &ids))
    }

    fn delete_strays(
        &self,
        group: GroupId,
        epoch: Epoch,
        ids: Vec<FragmentId>,
    ) -> StoreFuture<Result<(), DeleteError>> {
        let strays_of = Some(KnownGroup { group: group.0, epoch: epoch.0 });
        self.ask_to_delete(IdsCall { strays_of, ..ids_call(self.disk, &ids) })
    }

    fn space(&self) -> Space {
        self.corrected(|said| said.space)
    }

    fn shortfall(&self) -> u64 {
        self.said().shortfall
    }

    fn grown_space(&self) -> Space {
        self.corrected(|said| said.grown)
    }

    fn grow(&self) -> StoreFuture<bool> {
        let call = GrowCall { disk: self.disk.0.to_vec() };
        let asked = self.ask::<GrowDone>(kind::GROW, call.encode_to_vec());
        let (said, observe) = (Arc::clone(&self.said), self.observer());
        Box::pin(async move {
            let Ok((done, _)) = asked.await else { return false };
            observe(Some(done.free));
            if done.has_grown {
                // This value applies until the next map arrives.
                said.lock().space.free = done.free;
            }
            done.has_grown
        })
    }
}
